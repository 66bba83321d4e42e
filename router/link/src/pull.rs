//! Reads the changes of one other site, and writes them into this site's table.

use crate::collections::phases;
use crate::peer::Peer;
use crate::records::unpack;
use crate::site::{Linked, now_ms};
use crate::{Error, Result};
use futures::StreamExt;
use parking_lot::Mutex;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use undb_proto::v1::{self, LinkBookmark, LinkRecord, SiteRecord, pull_request};
use undb_sdk::{ErrorCode, Table};
use undb_types::{Replicated, Replication, site_of, stamp_time_ms};

const CLOCK_SKEW_SECONDS: u32 = 5;
/// Responses that wait are written together, because a write takes about as long for many records as for one.
const RESPONSES_AT_ONCE: usize = 64;
const WRITE_BYTES: usize = 8 << 20;
const OPENS_WITHIN: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_millis(100);
/// The shards get a new fence within about this time.
const FENCE_ATTEMPTS: u32 = 50;

/// How far one site has been read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress {
    pub bookmark: LinkBookmark,
    /// Why the last stream ended. It is cleared when changes arrive again.
    pub failure: String,
    /// A change that is this far ahead of this site's clock is waiting.
    pub ahead_ms: u64,
    pub records: u64,
    pub conflicts: u64,
}

pub(crate) struct Pull {
    pub linked: Arc<Linked>,
    pub table: Table,
    pub peer: Peer,
    /// The record of the other site.
    pub other: LinkRecord,
    pub progress: Arc<Mutex<Progress>>,
}

impl Pull {
    /// Runs until the stream fails, and leaves the reason in the progress.
    pub async fn run(self) {
        let cursor = Some(self.progress.lock().bookmark.cursor.clone()).filter(|cursor| !cursor.is_empty());
        let from = match cursor {
            Some(cursor) => pull_request::From::Cursor(cursor),
            None if self.linked.is_ready() => {
                pull_request::From::TimeMs(self.other.joined_ms.max(self.linked.record.read_from_ms))
            }
            None => pull_request::From::Start(v1::Empty {}),
        };
        let Err(mut error) = self.follow(from).await;
        if matches!(error, Error::Broken(_)) && self.is_only_writer() {
            Err(error) = self.follow(pull_request::From::Oldest(v1::Empty {})).await;
        }
        let mut progress = self.progress.lock();
        match error {
            Error::Broken(why) => progress.bookmark.broken = why,
            error => progress.failure = error.to_string(),
        }
    }

    /// The standbys of such a site have nothing that it lacks, so it need not mind what it has missed of them.
    fn is_only_writer(&self) -> bool {
        self.linked.is_primary() && !self.linked.record.is_active
    }

    async fn follow(&self, from: pull_request::From) -> Result<Infallible> {
        let LinkRecord { origin, data_term, joined_ms, .. } = self.other;
        let request = v1::PullRequest {
            call: Some(self.peer.call.clone()),
            from: Some(from),
            origin,
            data_term,
            joined_ms,
            own_from_ms: if self.linked.is_ready() { self.linked.record.joined_ms } else { 0 },
            bytes_per_second: self.linked.spec.bytes_per_second.map_or(0, |rate| rate.bytes()),
        };
        let responses = self.peer.answer(OPENS_WITHIN, self.peer.client.clone().pull(request)).await?;
        let mut responses = responses.ready_chunks(RESPONSES_AT_ONCE);
        let received = metrics::counter!("undb_link_received_bytes_total", &self.labels());
        while let Some(ready) = responses.next().await {
            let (mut records, mut bytes, mut reached) = (Vec::new(), 0, None);
            for response in ready {
                let response = response.map_err(|status| self.peer.failed(&status))?;
                received.increment((response.records.len() + response.cursor.len()) as u64);
                records.extend(unpack(&response)?);
                bytes += response.records_len as usize;
                if !response.cursor.is_empty() {
                    reached = Some((response.cursor, response.watermark_ms));
                }
                if bytes >= WRITE_BYTES {
                    self.write(std::mem::take(&mut records)).await?;
                    bytes = 0;
                }
            }
            self.write(records).await?;
            let mut progress = self.progress.lock();
            progress.failure.clear();
            if let Some((cursor, watermark_ms)) = reached {
                progress.bookmark.cursor = cursor;
                progress.bookmark.watermark_ms = progress.bookmark.watermark_ms.max(watermark_ms);
            }
        }
        Err(Error::Unreachable("it has ended the stream".into()))
    }

    fn labels(&self) -> [(&'static str, String); 2] {
        [("table", self.linked.spec.table.clone()), ("site", self.peer.site.name.clone())]
    }

    async fn write(&self, mut records: Vec<SiteRecord>) -> Result<()> {
        let Some(newest) = records.iter().map(|record| record.version).max() else { return Ok(()) };
        self.await_time(stamp_time_ms(newest)).await;
        records.sort_by(|a, b| a.key.cmp(&b.key).then(b.version.cmp(&a.version)));
        records.dedup_by(|later, first| later.key == first.key);
        for phase in phases(records).iter().filter(|phase| !phase.is_empty()) {
            self.write_sorted(phase).await?;
        }
        Ok(())
    }

    async fn write_sorted(&self, records: &[SiteRecord]) -> Result<()> {
        let rule = if self.linked.is_ready() { Replication::Follow } else { Replication::Copy };
        let outcomes = replicate(&self.table, records, self.linked.record.fence, rule).await?;
        if outcomes.contains(&Replicated::TooOld) && !self.is_only_writer() {
            return Err(Error::Broken(
                "it has sent a write that is older than the deletes which this site remembers".into(),
            ));
        }
        let applied = outcomes.iter().filter(|outcome| **outcome == Replicated::Applied).count() as u64;
        let has_lost = |(record, outcome): &(&SiteRecord, &Replicated)| {
            **outcome == Replicated::Superseded
                && self.linked.record.is_active
                && site_of(record.version) == self.peer.site.id
        };
        let conflicts = records.iter().zip(&outcomes).filter(has_lost).count() as u64;
        metrics::counter!("undb_link_records_total", &self.labels()).increment(applied);
        metrics::counter!("undb_link_conflicts_total", &self.labels()).increment(conflicts);
        let mut progress = self.progress.lock();
        progress.records += applied;
        progress.conflicts += conflicts;
        Ok(())
    }

    /// Holds back a change from the future, which would drag this site's stamps along.
    async fn await_time(&self, time_ms: u64) {
        let skew_ms = u64::from(self.linked.spec.max_clock_skew_seconds.unwrap_or(CLOCK_SKEW_SECONDS)) * 1000;
        loop {
            let ahead_ms = Some(time_ms.saturating_sub(self.table.now_ms().unwrap_or_else(now_ms)))
                .filter(|ms| *ms > skew_ms);
            self.progress.lock().ahead_ms = ahead_ms.unwrap_or(0);
            if ahead_ms.is_none() {
                return;
            }
            tokio::time::sleep(RETRY).await;
        }
    }
}

/// Writes records, and waits a little for shards that do not have the fence yet.
pub(crate) async fn replicate(
    table: &Table,
    records: &[SiteRecord],
    fence: u64,
    rule: Replication,
) -> Result<Vec<Replicated>> {
    let mut attempts = 1;
    loop {
        match table.replicate(records, fence, rule).await {
            Err(error) if error.code() == ErrorCode::Conflict && attempts < FENCE_ATTEMPTS => attempts += 1,
            written => return Ok(written?),
        }
        tokio::time::sleep(RETRY).await;
    }
}
