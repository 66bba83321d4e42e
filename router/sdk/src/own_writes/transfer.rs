//! Finds out whether writes have reached the other site, and brings local writes to the primary ahead of the link.

use super::recent::WriteMark;
use super::{OwnWrites, Site};
use crate::invoke::{Anchor, Unanswered};
use crate::route::ShardRoute;
use crate::table::unfit;
use crate::{Error, ErrorCode, Result, Table};
use bytes::Bytes;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::{self, SiteRule, kv_request, kv_response};
use undb_types::{BATCH_LEN_MAX, KeyRange, Positions, site_of, stamp_time_ms};

const POLL_PAUSE_MIN: Duration = Duration::from_millis(2);
const POLL_PAUSE_MAX: Duration = Duration::from_millis(200);
/// The client's estimate of its site's time is trusted to within this margin.
const TIME_MARGIN_MS: u64 = 1000;
/// Limits the size of a request for records.
const KEY_BYTES_MAX: usize = 1 << 20;

/// The watermarks that the shards of a table have reported in one term, for the writes of each [`Site`].
#[derive(Debug, Default)]
pub(crate) struct Watermarks(Mutex<Option<(u64, [Positions; 2])>>);

impl Watermarks {
    fn with<T>(&self, term: u64, from: Site, visit: impl FnOnce(&mut Positions) -> T) -> T {
        let mut known = self.0.lock();
        known.take_if(|(known_term, _)| *known_term != term);
        let (_, by_site) =
            known.get_or_insert_with(|| (term, [(); 2].map(|()| Positions::new(KeyRange::all(), 0))));
        visit(&mut by_site[from as usize])
    }
}

impl OwnWrites<'_> {
    /// Returns true if a watermark that the client already knows shows that a write has arrived.
    pub(super) fn is_known_to_have_arrived(&self, from: Site, range: &KeyRange, mark: WriteMark) -> bool {
        let known = self.table.route.watermarks.with(self.link.term, from, |known| known.within(range));
        known.is_none_or(|known| known.lowest() > mark.time_ms)
    }

    /// Returns `None` if the other site has the writes of `from` up to a mark. Otherwise returns the position that its first
    /// lagging shard has reached.
    pub(super) async fn lagging_position(
        &self,
        from: Site,
        range: &KeyRange,
        mark: WriteMark,
    ) -> Result<Option<u64>> {
        let (receiver, source) = match from {
            Site::Local => (Site::Primary, self.link.site),
            Site::Primary => (Site::Local, site_of(self.link.term)),
        };
        let (mut rest, request) =
            (range.clone(), v1::SiteWritesRequest { source_site: source.into(), ..Default::default() });
        while !self.is_known_to_have_arrived(from, &rest, mark) {
            let (answer, shard) = self.ask(receiver, &rest, &request).await?;
            self.table
                .route
                .watermarks
                .with(self.link.term, from, |known| known.set(&shard, answer.received_ms));
            let is_source = receiver == Site::Primary && site_of(answer.term) == source;
            let has_position = answer.received_position >= mark.position && !mark.is_commit;
            if !has_position && answer.received_ms <= mark.time_ms && !is_source {
                return Ok(Some(answer.received_position));
            }
            if shard.covers(&rest) {
                break;
            }
            rest.start = shard.end;
        }
        Ok(None)
    }

    /// Waits until the link has delivered the writes of `from` up to a mark.
    pub(super) async fn await_link(&self, from: Site, range: &KeyRange, mark: WriteMark) -> Result<()> {
        let mut pause = POLL_PAUSE_MIN;
        while self.lagging_position(from, range, mark).await?.is_some() {
            self.pause(pause, "the link has not delivered it in time").await?;
            pause = POLL_PAUSE_MAX.min(2 * pause);
        }
        Ok(())
    }

    /// Waits until a local write to a hash key gets a higher version than a write at the primary, so that it wins everywhere.
    pub(super) async fn await_clock(&self, range: &KeyRange, mark: WriteMark) -> Result<()> {
        if self.table.now_ms() > Some(stamp_time_ms(mark.position) + TIME_MARGIN_MS) {
            return Ok(());
        }
        while let (answer, _) = self.ask(Site::Local, range, &Default::default()).await?
            && answer.next_version <= mark.position
        {
            let behind = Duration::from_millis(stamp_time_ms(mark.position - answer.next_version) + 1);
            self.pause(behind, "the clock of this site is too far behind that of the primary").await?;
        }
        Ok(())
    }

    /// Sleeps, or fails if that would leave too little time for the call itself.
    async fn pause(&self, pause: Duration, reason: &str) -> Result<()> {
        if Instant::now() + pause + POLL_PAUSE_MAX >= self.deadline {
            return Err(Error::Unavailable { code: ErrorCode::Unavailable, message: reason.into() });
        }
        tokio::time::sleep(pause).await;
        Ok(())
    }

    /// Copies records of one hash key to the primary: the given keys, or else all that have changed after a position. They
    /// keep their versions, so the link's own copy changes nothing later. If the primary refuses them, it waits for the link.
    pub(super) async fn forward(
        &self,
        range: &KeyRange,
        keys: &[Bytes],
        after: u64,
        mark: WriteMark,
    ) -> Result<()> {
        let primary = self.table.other_site(SiteRule::Primary, Default::default());
        let is_user = |table: &Table| table.core.login.is_some();
        if !is_user(self.table) && !primary.as_deref().is_some_and(is_user) {
            match self.copy(range.clone(), keys, after).await {
                Err(error) if matches!(error.code(), ErrorCode::Conflict | ErrorCode::PermissionDenied) => {}
                copied => return copied,
            }
        }
        self.await_link(Site::Local, range, mark).await
    }

    async fn copy(&self, mut rest: KeyRange, keys: &[Bytes], after: u64) -> Result<()> {
        let longest = keys.iter().map(Bytes::len).max().unwrap_or(1);
        loop {
            let mut left = keys.iter().skip_while(|key| **key < rest.start).cloned();
            let keys = left.by_ref().take(BATCH_LEN_MAX.min(KEY_BYTES_MAX / longest)).collect();
            let unasked = left.next();
            let request = v1::SiteWritesRequest { records_after: Some(after), keys, ..Default::default() };
            let (answer, _) = self.ask(Site::Local, &rest, &request).await?;
            self.write_at_primary(answer.records, answer.term).await?;
            match Some(answer.next).filter(|next| !next.is_empty()).or(unasked) {
                Some(next) => rest.start = next,
                None => return Ok(()),
            }
        }
    }

    /// It needs no request id, because a repeat changes nothing.
    async fn write_at_primary(&self, records: Vec<v1::SiteRecord>, forwarded_term: u64) -> Result<()> {
        let mutation = |mut record: v1::SiteRecord| {
            let key = std::mem::take(&mut record.key);
            let replicate = v1::Replicate { record: Some(record), forwarded_term, ..Default::default() };
            v1::Mutation { key, op: Some(v1::mutation::Op::Replicate(replicate)), ..Default::default() }
        };
        let mutations: Vec<_> = records.into_iter().map(mutation).collect();
        let Some(anchor) = mutations.first().map(|first| Anchor::At(first.key.clone())) else {
            return Ok(());
        };
        let op =
            |_: &ShardRoute| Some(kv_request::Op::Write(v1::WriteRequest { mutations: mutations.clone() }));
        self.call(Site::Primary, "forward").run(&anchor, &op).await.map(drop).map_err(Unanswered::into_error)
    }

    /// Asks the first shard of a range, and also returns that shard's keys.
    async fn ask(
        &self,
        site: Site,
        range: &KeyRange,
        request: &v1::SiteWritesRequest,
    ) -> Result<(v1::SiteWritesResponse, KeyRange)> {
        let op = |shard: &ShardRoute| {
            let range = Some(range.intersect(&shard.range).into());
            Some(kv_request::Op::SiteWrites(v1::SiteWritesRequest { range, ..request.clone() }))
        };
        let (call, anchor) = (self.call(site, "site_writes"), Anchor::At(range.start.clone()));
        match call.run(&anchor, &op).await.map_err(Unanswered::into_error)? {
            (kv_response::Result::SiteWrites(answer), shard) => Ok((answer, shard.range.clone())),
            _ => Err(unfit()),
        }
    }

    fn call(&self, site: Site, name: &'static str) -> crate::invoke::Call<'_> {
        let mut call = self.table.call(name, Duration::ZERO);
        call.sites = if site == Site::Primary { SiteRule::Primary } else { SiteRule::Any };
        call.deadline = self.deadline;
        call
    }
}
