//! Reads the changes of one other site, and writes them into this site's table.

use crate::boundary::has_reached;
use crate::channels::Traffic;
use crate::ledger::{Ledger, TOO_OLD, table_marks};
use crate::peer::Peer;
use crate::records::{is_graph, read_some, unpack, writer_of};
use crate::site::{Linked, Site, advance_watermark_ms, now_ms};
use crate::staging::{Cut, Group, Reached, Staging};
use crate::transactions::NONE_OPEN;
use crate::{Error, Result};
use futures::{FutureExt, StreamExt};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{RwLock, watch};
use tokio_util::sync::CancellationToken;
use undb_proto::v1::site_record::Presence;
use undb_proto::v1::{self, LinkRecord, SiteRecord, pull_request};
use undb_sdk::{ErrorCode, Table};
use undb_spec::LinkSite;
use undb_types::{
    Positions, RelayedVersions, Replicated, encode_key, graph_catalog, redis_kind, site_of, stamp_time_ms,
};

const CLOCK_SKEW_SECONDS: u32 = 5;
/// Responses that wait are written together, because a write takes about as long for many records as for one.
const RESPONSES_AT_ONCE: usize = 64;
const BYTES_AT_ONCE: usize = 8 << 20;
const OPENS_WITHIN: Duration = Duration::from_secs(60);
/// How often changes that wait for a clock, a seal or another stream are examined.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_secs(1);

/// How far one site has been read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress {
    /// The changes up to these positions have been written.
    pub positions: Option<Positions>,
    pub watermark_ms: u64,
    /// Only a part of some changes that belong together has been written.
    pub is_unsettled: bool,
    /// A term, and the positions at which the site was sealed in it.
    pub seal: Option<(u64, Positions)>,
    /// Why only a repair can continue.
    pub broken: String,
    /// Why the last stream ended. It is cleared when changes arrive again.
    pub failure: String,
    /// A change that is this far ahead of this site's clock is waiting.
    pub ahead_ms: u64,
    pub records: u64,
    pub conflicts: u64,
}

impl Progress {
    /// Returns true if the site is sealed in this term, and has written nothing after these positions.
    pub fn is_sealed_at(&self, term: u64, read: &Positions) -> bool {
        let seal = self.seal.as_ref().filter(|(sealed, _)| *sealed == term);
        seal.is_some_and(|(_, seal)| seal.spans().all(|(range, last)| has_reached(read, &range, last)))
    }
}

/// What the streams of one link share with each other and with their worker.
#[derive(Default)]
pub(crate) struct Inbound {
    progress: Mutex<HashMap<u8, Progress>>,
    /// A stream holds it for reading while it writes a group. A site opens only between groups.
    pub writing: RwLock<()>,
}

impl Inbound {
    pub fn progress(&self, site: u8) -> MappedMutexGuard<'_, Progress> {
        MutexGuard::map(self.progress.lock(), |all| all.entry(site).or_default())
    }
}

pub(crate) struct Pull {
    pub site: Arc<Site>,
    /// The link when the stream was started.
    pub linked: Arc<Linked>,
    /// The current link, because a stream continues through switchovers.
    pub current: watch::Receiver<Arc<Linked>>,
    pub table: Table,
    pub peer: LinkSite,
    /// The record of the other site.
    pub other: LinkRecord,
    pub inbound: Arc<Inbound>,
    /// Ends the stream, but never in the middle of a group.
    pub stop: CancellationToken,
}

/// What outlasts an interruption of the stream.
struct Received {
    ledger: Ledger,
    staging: Staging,
    /// A group that could not be written yet, and whether it is fragile. The other site may be gone, so it is kept.
    unwritten: Option<(Group, bool)>,
    is_graph: bool,
    /// The next stream skips the changes that the other site no longer has.
    skips: bool,
}

impl Pull {
    /// Runs until it is stopped or cannot continue, and leaves the reason in the progress.
    pub async fn run(self) {
        match self.receive().await {
            Err(_) if self.stop.is_cancelled() => {}
            Err(Error::Broken(why)) => self.progress().broken = why,
            Err(error) => self.progress().failure = explain(&error),
            Ok(()) => {}
        }
        self.progress().ahead_ms = 0;
    }

    fn progress(&self) -> MappedMutexGuard<'_, Progress> {
        self.inbound.progress(self.peer.id)
    }

    fn is_needed(&self) -> bool {
        !self.current.borrow().needs_nothing_of(self.peer.id)
    }

    async fn receive(&self) -> Result<()> {
        let opening = Ledger::open(&self.site, self.linked.clone(), self.table.clone(), &self.other);
        let Some(ledger) = self.stop.run_until_cancelled(opening).await.transpose()? else {
            return Ok(());
        };
        self.publish(&ledger);
        let (staging, is_graph) = (Staging::new(self.site.staging.clone()), is_graph(&self.table).await?);
        let mut received = Received { ledger, staging, unwritten: None, is_graph, skips: false };
        while let Err(error) = self.follow(&mut received).await {
            match &error {
                Error::Broken(_) if !self.is_needed() && !received.skips => {
                    received.skips = true;
                    continue;
                }
                Error::Broken(_) => return Err(error),
                Error::Cluster(refusal) if refusal.code() == ErrorCode::Conflict => return Err(error),
                _ => self.progress().failure = explain(&error),
            }
            if self.stop.run_until_cancelled(tokio::time::sleep(RETRY)).await.is_none() {
                break;
            }
        }
        Ok(())
    }

    fn request(&self, peer: &Peer, received: &Received) -> v1::PullRequest {
        let (own, LinkRecord { origin, data_term, joined_ms, .. }) = (&self.linked.record, &self.other);
        let from = match received.staging.read().or(received.ledger.reached.as_ref()) {
            _ if received.skips => pull_request::From::Oldest(v1::Empty {}),
            Some(reached) => pull_request::From::Cursor(reached.cursor.to_string()),
            None if self.linked.is_ready() => pull_request::From::TimeMs(own.read_from_ms.max(*joined_ms)),
            None => pull_request::From::Start(v1::Empty {}),
        };
        v1::PullRequest {
            call: Some(peer.call.clone()),
            from: Some(from),
            origin: *origin,
            data_term: *data_term,
            joined_ms: *joined_ms,
            own_from_ms: match () {
                () if !self.linked.is_ready() => 0,
                () if self.current.borrow().omits_lost_writes() => own.joined_ms,
                () => own.joined_ms.max(own.recovered_ms),
            },
            bytes_per_second: self.linked.spec.bytes_per_second.map_or(0, |rate| rate.bytes()),
            wants_boundaries: true,
        }
    }

    /// Reads one stream. It returns `Ok` when it is stopped.
    async fn follow(&self, received: &mut Received) -> Result<()> {
        self.write_unwritten(received).await?;
        let peer = Peer::new(&self.linked, &self.peer, &self.site.channels, Traffic::Streams)?;
        let (mut client, request) = (peer.client(), self.request(&peer, received));
        let opened = self.stop.run_until_cancelled(peer.answer(OPENS_WITHIN, client.pull(request))).await;
        let Some(mut responses) = opened.transpose()? else { return Ok(()) };
        let counter = metrics::counter!("undb_link_received_bytes_total", &self.labels());
        loop {
            let mut next = tokio::select! {
                biased;
                () = self.stop.cancelled() => return Ok(()),
                response = responses.next() => Some(response),
                () = tokio::time::sleep(POLL_INTERVAL), if received.staging.at_boundary().is_some() => None,
            };
            let (mut count, mut bytes, mut ended) = (0, 0, None);
            while let Some(response) = next.take() {
                match response {
                    Some(Ok(response)) => {
                        counter.increment((response.records.len() + response.cursor.len()) as u64);
                        (count, bytes) = (count + 1, bytes + response.records_len as usize);
                        self.stage(received, &response)?;
                    }
                    Some(Err(status)) => ended = Some(peer.failed(&status)),
                    None => ended = Some(Error::Unreachable("it has ended the stream".into())),
                }
                if ended.is_none() && count < RESPONSES_AT_ONCE && bytes < BYTES_AT_ONCE {
                    next = responses.next().now_or_never();
                }
            }
            self.write_staged(received).await?;
            ended.map_or(Ok(()), Err)?;
            self.progress().failure.clear();
        }
    }

    fn stage(&self, received: &mut Received, response: &v1::PullResponse) -> Result<()> {
        let records = unpack(response)?;
        received.is_graph |= records.iter().any(|record| {
            record.value.starts_with(graph_catalog::MAGIC)
                && record.key
                    == encode_key(self.table.partitioning(), graph_catalog::HASH, graph_catalog::SORT)
        });
        let cursor = (!response.cursor.is_empty()).then(|| response.cursor.parse()).transpose()?;
        received.skips &= cursor.is_none();
        let reached = cursor.map(|cursor| Reached { cursor, watermark_ms: response.watermark_ms });
        let open_from = response.boundary().then(|| response.open_from.unwrap_or(NONE_OPEN));
        received.staging.push(records, reached, open_from, response.scanned_to);
        Ok(())
    }

    async fn write_staged(&self, received: &mut Received) -> Result<()> {
        received.unwritten = self.take_complete(received);
        self.write_unwritten(received).await?;
        let Received { ledger, staging, is_graph, .. } = received;
        // Holding changes back protects nothing in a table that is inconsistent already.
        if staging.is_full() || (staging.is_behind() && (ledger.is_unsettled || ledger.is_first_copy())) {
            let group = staging.take_all();
            let is_fragile = self.is_fragile(&group, *is_graph);
            received.unwritten = Some((group, is_fragile));
        }
        self.write_unwritten(received).await
    }

    fn take_complete(&self, received: &mut Received) -> Option<(Group, bool)> {
        let (linked, is_graph) = (self.current.borrow().clone(), received.is_graph);
        let (records, reached) = received.staging.at_boundary()?;
        let is_sealed = self.progress().is_sealed_at(linked.record.term, reached.cursor.positions());
        let cut = match () {
            () if is_sealed => Cut::AtSeal,
            () if is_graph => Cut::AtWatermark,
            () => Cut::BeforeOpenTransactions,
        };
        // A primary has the complete writes of all its predecessors.
        let is_primary = site_of(linked.record.term) == self.peer.id && linked.record.former_primaries == 0;
        let may_wait = linked.is_ready() && !is_primary;
        let own = records.iter().take_while(|_| may_wait).filter(|record| {
            writer_of(record.version) == self.peer.id && self.needs_primary(record, is_graph)
        });
        let last_own = own.map(|record| record.version).max().unwrap_or(0);
        let must_wait = |record: &SiteRecord| {
            may_wait
                && record.position != 0
                && record.version > last_own
                && stamp_time_ms(record.version) >= linked.record.joined_ms
                && self.needs_primary(record, is_graph)
                && linked.spec.peers().any(|site| site.id == writer_of(record.version))
                && !self.came_whole(record, linked.record.term)
        };
        let group = received.staging.take_complete(cut, must_wait)?;
        let is_fragile = self.is_fragile(&group, is_graph);
        Some((group, is_fragile))
    }

    /// Returns true for a write that only a primary makes. It may depend on other records.
    fn needs_primary(&self, record: &SiteRecord, is_graph: bool) -> bool {
        record.presence() != Presence::Expired
            && (!self.linked.record.is_active || is_graph || redis_kind::is_composite(record.kind))
    }

    /// Returns true for a relayed record that the stream of its writer has passed.
    fn came_directly(&self, record: &SiteRecord) -> bool {
        let writer = writer_of(record.version);
        writer != self.peer.id
            && self.inbound.progress(writer).positions.as_ref().and_then(|read| read.get(&record.key))
                >= Some(record.version)
    }

    /// Returns true if the stream of its writer has also delivered the transaction of a relayed record. A position does not show that,
    /// because a shard can apply its part after writes with higher versions.
    fn came_whole(&self, record: &SiteRecord, term: u64) -> bool {
        self.came_directly(record) && {
            let writer = self.inbound.progress(writer_of(record.version));
            writer.watermark_ms > stamp_time_ms(record.version)
                || writer.positions.as_ref().is_some_and(|read| writer.is_sealed_at(term, read))
        }
    }

    /// Returns the highest versions of the relayed records that the streams of their writers have not passed.
    fn relayed(&self, records: &[SiteRecord], is_graph: bool) -> RelayedVersions {
        let not_relayed = [0, self.peer.id, self.linked.record.site as u8];
        let mut relayed = RelayedVersions::default();
        for record in records {
            if !not_relayed.contains(&writer_of(record.version)) && !self.came_directly(record) {
                let is_dependent = self.needs_primary(record, is_graph);
                let highest = if is_dependent { &mut relayed.dependent } else { &mut relayed.plain };
                *highest = record.version.max(*highest);
            }
        }
        relayed
    }

    fn is_fragile(&self, group: &Group, is_graph: bool) -> bool {
        let is_primary = self.current.borrow().may_be_primary(self.peer.id);
        group
            .records
            .iter()
            .any(|record| (is_primary || self.needs_primary(record, is_graph)) && !self.came_directly(record))
    }

    async fn write_unwritten(&self, received: &mut Received) -> Result<()> {
        let Received { ledger, unwritten: Some((group, is_fragile)), is_graph, .. } = received else {
            return Ok(());
        };
        let newest = group.records.iter().map(|record| record.version).max().unwrap_or(0);
        let watermark_ms = group.reached.as_ref().map_or(0, |reached| reached.watermark_ms);
        self.stop.run_until_cancelled(self.await_time(stamp_time_ms(newest).max(watermark_ms))).await;
        let latest = latest_changes(&self.table, &group.records).await?;
        let writing = self.inbound.writing.read().await;
        if self.stop.is_cancelled() {
            return Ok(());
        }
        ledger.note_relayed(self.relayed(&group.records, *is_graph));
        let written = ledger.write(group, &latest, *is_fragile).await;
        if written.is_ok() {
            self.publish(ledger);
        }
        drop(writing);
        if written.is_err() && ledger.is_unsettled {
            // A group that was refused as a whole, for example by a full disk, has damaged nothing.
            let is_settled = table_marks(&self.table).await.is_ok_and(|marks| !marks.is_unsettled());
            self.progress().is_unsettled = !is_settled;
        }
        let outcomes = written?;
        received.unwritten = None;
        self.count(&outcomes);
        match outcomes.iter().any(|(_, outcome)| *outcome == Replicated::TooOld) && self.is_needed() {
            true => Err(Error::Broken(TOO_OLD.into())),
            false => Ok(()),
        }
    }

    fn publish(&self, ledger: &Ledger) {
        let mut progress = self.progress();
        progress.positions = ledger.reached.as_ref().map(|reached| reached.cursor.positions().clone());
        progress.watermark_ms = if ledger.reached.is_some() {
            advance_watermark_ms(progress.watermark_ms, ledger.watermark_ms())
        } else {
            0
        };
        progress.is_unsettled = ledger.is_unsettled;
    }

    fn labels(&self) -> [(&'static str, String); 2] {
        [("table", self.linked.spec.table.clone()), ("site", self.peer.name.clone())]
    }

    fn count(&self, outcomes: &[(u64, Replicated)]) {
        let applied = outcomes.iter().filter(|(_, outcome)| *outcome == Replicated::Applied).count() as u64;
        let has_lost = |(version, outcome): &&(u64, Replicated)| {
            *outcome == Replicated::Superseded
                && self.linked.record.is_active
                && site_of(*version) == self.peer.id
        };
        let conflicts = outcomes.iter().filter(has_lost).count() as u64;
        metrics::counter!("undb_link_records_total", &self.labels()).increment(applied);
        metrics::counter!("undb_link_conflicts_total", &self.labels()).increment(conflicts);
        let mut progress = self.progress();
        progress.records += applied;
        progress.conflicts += conflicts;
    }

    /// Holds back a change from the future, which would drag this site's stamps along, and a watermark that cannot be true yet.
    async fn await_time(&self, time_ms: u64) {
        loop {
            let skew_seconds =
                self.current.borrow().spec.max_clock_skew_seconds.unwrap_or(CLOCK_SKEW_SECONDS);
            let ahead_ms = Some(time_ms.saturating_sub(self.table.now_ms().unwrap_or_else(now_ms)))
                .filter(|ms| *ms > u64::from(skew_seconds) * 1000);
            self.progress().ahead_ms = ahead_ms.unwrap_or(0);
            if ahead_ms.is_none() {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Says which site an error comes from, because it is shown next to the other site's name.
pub(crate) fn explain(error: &Error) -> String {
    match error {
        Error::Cluster(error) => format!("this site cannot store its changes: {error}"),
        error => error.to_string(),
    }
}

/// Returns the last change of each key in key order, and supplies the values of those that only changed an expiry.
async fn latest_changes(table: &Table, records: &[SiteRecord]) -> Result<Vec<SiteRecord>> {
    let supply = |record: &mut SiteRecord, previous: &SiteRecord| {
        (record.value, record.keeps_value) = (previous.value.clone(), false);
        if previous.version == 0 || previous.presence() != Presence::Live {
            record.set_presence(Presence::Expired);
        }
    };
    let mut latest = records.to_vec();
    latest.sort_by(|a, b| a.key.cmp(&b.key).then(b.version.cmp(&a.version)));
    latest.dedup_by(|earlier, last| {
        if earlier.key == last.key && last.keeps_value && !earlier.keeps_value {
            supply(last, earlier);
        }
        earlier.key == last.key
    });
    let lacking: Vec<usize> = (0..latest.len()).filter(|at| latest[*at].keeps_value).collect();
    let (keys, mut done): (Vec<_>, _) = (lacking.iter().map(|at| latest[*at].key.clone()).collect(), 0);
    while done < keys.len() {
        for previous in read_some(table, &keys[done..], false).await? {
            supply(&mut latest[lacking[done]], &previous);
            done += 1;
        }
    }
    Ok(latest)
}
