//! Writes the change streams of tables to a backup location. The last segment of a table is its only state.

use super::CLOCK_ERROR_MS;
use super::cut::ClosedCut;
use super::link::{CopyState, LinkSample};
use super::segment::{Change, Closure, Name, Segment, Source};
use super::tables::TableRecorder;
use super::times::time_text;
use crate::catalog::{self, State};
use crate::format::LinkCopy;
use crate::pace::Pacer;
use crate::{Error, Pace, Place, Result};
use futures::StreamExt;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};
use undb_runtime::{Clock, Shutdown};
use undb_sdk::{ChangeEvent, ChangeKind, ChangeStream, ChangesFrom, Client, ErrorCode, Span, Table};
use undb_types::{site_of, stamp_time_ms};

const SEGMENT_BYTES: usize = 16 << 20;
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(10);
/// How long a save waits for the list of tables, and for the state of a link.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a save waits for its cut, and how much longer for each shard.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
const CLOSE_TIMEOUT_PER_SHARD: Duration = Duration::from_micros(100);
/// The cluster's time has been corrected if it gains this much on the follower's monotonic clock between two saves.
const TIME_STEP_MS_MIN: u64 = 60_000;
/// A link that writes transactions continuously pauses between its groups, so a save looks for such a pause this often.
const SETTLED_ATTEMPTS: u32 = 32;
const SETTLED_RETRY_INTERVAL: Duration = Duration::from_millis(15);
const STALL_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Saves the changes of the named tables, or of all that record them, at least once in each `period`, until `stop` begins.
///
/// A table is followed whenever it exists and has `spec.changes`. It is an error if no named table does at first.
pub fn follow<'a>(
    client: &'a Client,
    place: &'a Place,
    tables: &'a [String],
    period: Duration,
    pace: &'a Pace,
    stop: &'a Shutdown,
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        refuse_forgotten_key(place).await?;
        let (recorder, saves) =
            (Mutex::new(TableRecorder::load(client, place).await?), watch::Sender::new(()));
        let follower = Follower { client, place, recorder, saves, pacer: Pacer::new(pace), stop };
        follower.check(tables).await?;
        let (mut running, mut followed) = (FuturesUnordered::new(), BTreeSet::new());
        let mut discovery = futures::stream::unfold(Duration::ZERO, |pause| {
            let follower = &follower;
            async move {
                tokio::time::sleep(pause).await;
                Some((follower.tracked(tables).await, DISCOVERY_INTERVAL))
            }
        })
        .boxed_local();
        // The tables are recorded before each save, so that no time becomes restorable before its tables are known.
        let mut rounds = Box::pin(async {
            loop {
                sleep(period).await;
                if let Ok(Err(error @ (Error::Storage { .. } | Error::Unencrypted { .. }))) =
                    timeout(LOOKUP_TIMEOUT, follower.tracked(tables)).await
                {
                    return error;
                }
                follower.saves.send_replace(());
            }
        });
        loop {
            tokio::select! {
                () = stop.begun() => break,
                error = &mut rounds => return Err(error),
                // Running streams do not need the control plane, so its absence is no failure.
                Some(tracked) = discovery.next() => for (name, table_id) in tracked.unwrap_or_default() {
                    if followed.insert(table_id) {
                        running.push(follower.table(name, table_id));
                    }
                },
                Some(ended) = running.next() => drop(followed.remove(&ended?)),
            }
        }
        drop((rounds, discovery));
        let _unavailable = timeout(LOOKUP_TIMEOUT, follower.tracked(tables)).await;
        while running.next().await.transpose()?.is_some() {}
        Ok(())
    })
}

/// A follower without a key must not add the names of tables to encrypted backups.
async fn refuse_forgotten_key(place: &Place) -> Result<()> {
    let mut newest_first = catalog::list(place).await?.into_iter().rev().map(|backup| backup.state);
    match newest_first.find(|state| !matches!(state, State::Deleted)) {
        Some(State::Unreadable(error @ Error::Locked { .. })) if place.key_id().is_none() => Err(error),
        _ => Ok(()),
    }
}

struct Follower<'a> {
    client: &'a Client,
    place: &'a Place,
    recorder: Mutex<TableRecorder>,
    /// Tells every table to save its segment.
    saves: watch::Sender<()>,
    pacer: Pacer<'a>,
    stop: &'a Shutdown,
}

/// A table's stream, and the segment that is being collected.
struct Open {
    table: Table,
    stream: ChangeStream,
    segment: Segment,
    bytes: usize,
    /// When the segment's first and last changes from other sites arrived.
    arrivals_ms: Option<(u64, u64)>,
    /// The state of the link at the last save.
    sampled: Option<CopyState>,
    /// The cluster's time at the last save.
    saved_at: Option<(Instant, u64)>,
    /// Whether the last save found a wrong clock.
    has_wrong_clock: bool,
}

impl Follower<'_> {
    /// Records which tables exist, and returns the ids of the wanted tables that record their changes.
    async fn tracked(&self, wanted: &[String]) -> Result<BTreeMap<String, u64>> {
        let tables = self.recorder.lock().await.update(self.client, self.place, wanted).await?;
        let tracked = tables.into_iter().filter(|table| table.object["spec"]["changes"].is_object());
        Ok(tracked.map(|table| (table.name, table.table_id)).collect())
    }

    async fn check(&self, wanted: &[String]) -> Result<()> {
        let tracked = self.tracked(wanted).await?;
        if wanted.is_empty() && tracked.is_empty() {
            self.pacer.warn("no table has `spec.changes` yet, so there are no changes to save".into());
        }
        for name in wanted.iter().filter(|name| !tracked.contains_key(*name)) {
            let why = format!(
                "table {name:?} does not exist, or does not record its changes; set `spec.changes: {{}}` in its \
                 Table and apply that"
            );
            if tracked.is_empty() {
                return Err(Error::Invalid(why));
            }
            self.pacer.warn(why);
        }
        Ok(())
    }

    /// Follows one table until its stream ends, and returns its id. Only a failure of the location ends the other tables too.
    async fn table(&self, name: String, table_id: u64) -> Result<u64> {
        let source = Source { cluster_id: self.client.cluster_id(), table_id };
        let followed = tokio::select! {
            () = self.stop.begun() => return Ok(table_id),
            opened = self.open(&name, &source) => opened,
        };
        match async { self.copy(followed?, &source).await }.await {
            Err(Error::Cluster(error)) => {
                self.pacer.warn(format!("table {name} is not being followed: {error}"))
            }
            other => other?,
        }
        Ok(table_id)
    }

    async fn open(&self, name: &str, source: &Source) -> Result<Open> {
        let table = self.client.table(name).await?.with_stored_keys();
        if table.id() != source.table_id {
            return Err(undb_sdk::Error::TableNotFound { table: name.into() }.into());
        }
        let last = source.list(self.place).await?.segments.pop();
        let sequence = last.as_ref().map_or(0, |last| last.name.sequence) + 1;
        if let Some(last) = last {
            let (_, _, cursor) = last.read(self.place).await?;
            match table.changes(Span::All, ChangesFrom::Cursor(cursor)).await {
                Err(error) if error.code() == ErrorCode::CursorExpired => self.pacer.warn(format!(
                    "table {name} no longer has all changes since {}; later times can be restored only from a \
                     newer backup",
                    time_text(last.name.to_ms)
                )),
                stream => return Ok(self.begin(table.clone(), stream?, sequence, last.name.to_ms)),
            }
        }
        let since_ms = self.newest_backup_ms(source).await?.saturating_sub(CLOCK_ERROR_MS);
        let stream = table.changes(Span::All, ChangesFrom::KnownSinceMs(since_ms)).await?;
        let from_ms = last_position_ms(&stream);
        Ok(self.begin(table, stream, sequence, from_ms))
    }

    /// A new stream begins before the newest backup, which need not be taken again then. A follower without a key must also not
    /// add plain changes to encrypted backups.
    async fn newest_backup_ms(&self, source: &Source) -> Result<u64> {
        for backup in catalog::list(self.place).await?.into_iter().rev() {
            match backup.state {
                State::Unreadable(error @ Error::Locked { .. }) if self.place.key_id().is_none() => {
                    return Err(error);
                }
                State::Whole(head, _) | State::Unfinished(head) if source.name_in(&head).is_some() => {
                    return Ok(head.begun_ms);
                }
                _ => {}
            }
        }
        Ok(Clock::real().now_ms())
    }

    fn begin(&self, table: Table, stream: ChangeStream, sequence: u64, from_ms: u64) -> Open {
        self.pacer.say(format!("following table {} from {}", table.name(), time_text(from_ms)));
        let segment = segment_at(&stream, sequence, from_ms);
        Open {
            table,
            stream,
            segment,
            bytes: 0,
            arrivals_ms: None,
            sampled: None,
            saved_at: None,
            has_wrong_clock: false,
        }
    }

    async fn copy(&self, mut open: Open, source: &Source) -> Result<()> {
        let mut saves = self.saves.subscribe();
        let mut advanced = Instant::now();
        let ended = loop {
            let before = open.bytes;
            tokio::select! {
                () = self.stop.begun() => break Ok(()),
                _ = saves.changed() => {}
                read = open.read() => match read {
                    Err(error) => break Err(error),
                    Ok(()) => {
                        self.pacer.pass((open.bytes - before) as u64).await;
                        if open.bytes < SEGMENT_BYTES {
                            continue;
                        }
                    }
                },
            }
            let Name { from_ms, to_ms, .. } = open.segment.name;
            if to_ms > from_ms {
                advanced = Instant::now();
            } else if advanced.elapsed() >= STALL_WARNING_INTERVAL {
                advanced = Instant::now();
                self.pacer.warn(format!(
                    "table {} can be restored only up to {}: its stream is catching up, or a shard is unavailable",
                    open.table.name(),
                    time_text(to_ms)
                ));
            }
            let before = open.bytes;
            if let Err(error) = open.close_cut().await {
                break Err(error);
            }
            let closing_bytes = open.bytes - before;
            open.save(self, source).await?;
            self.pacer.pass(closing_bytes as u64).await;
        };
        let ended = match ended {
            Ok(()) => open.close_cut().await,
            failed => failed,
        };
        // The last changes before a table was deleted are the ones that are needed most.
        if matches!(ended, Ok(()) | Err(Error::Cluster(_))) {
            open.save(self, source).await?;
        }
        ended
    }
}

impl Open {
    /// Adds the next batch to the segment. Dropping the future loses nothing.
    async fn read(&mut self) -> Result<()> {
        let batch = self.stream.next().await?;
        let name = &mut self.segment.name;
        let newest_ms = batch.events.iter().map(|event| event.time_ms()).max();
        let newest_ms = newest_ms.filter(|_| batch.is_scanned);
        self.segment.coalesced_ms =
            self.segment.coalesced_ms.max(newest_ms.map_or(0, |newest_ms| newest_ms + 1));
        if let Some(newest_ms) = newest_ms.filter(|newest_ms| *newest_ms > name.to_ms) {
            name.add_gap(name.to_ms, newest_ms + 1);
        }
        let (site, is_only_writer) = self.table.link_site();
        // A coalesced change may have replaced an arrival at any time since the watermark.
        let hides_arrivals = batch.is_scanned && !is_only_writer;
        for event in batch.events.iter().filter(|event| hides_arrivals || is_from_other_site(event, site)) {
            let since_ms = if batch.is_scanned { name.to_ms } else { event.time_ms() };
            let (first_ms, last_ms) = self.arrivals_ms.unwrap_or((since_ms, 0));
            self.arrivals_ms = Some((first_ms.min(since_ms), last_ms.max(event.time_ms())));
        }
        name.to_ms = name.to_ms.max(self.stream.watermark_ms().unwrap_or(0));
        for event in batch.events {
            let change = Change::of(event, self.table.partitioning())?;
            self.bytes += change.bytes();
            self.segment.changes.push(change);
        }
        Ok(())
    }

    /// Reads on until the segment has every change that was committed before its watermark. Only a failed stream is an error.
    async fn close_cut(&mut self) -> Result<()> {
        let Name { from_ms, to_ms, .. } = self.segment.name;
        if to_ms == from_ms {
            return Ok(());
        }
        let patience = CLOSE_TIMEOUT + CLOSE_TIMEOUT_PER_SHARD * self.table.shard_count() as u32;
        if self.table.link_site().1 {
            let closure = timeout(patience, self.read_cut(to_ms)).await.unwrap_or(Ok(Closure::Pending))?;
            self.segment.set_closure(closure);
        } else {
            self.segment.settled = timeout(patience, self.read_to_settled()).await.unwrap_or(Ok(None))?;
        }
        // The watermark may have advanced meanwhile. The later times belong to the next segment.
        self.segment.name.to_ms = to_ms;
        Ok(())
    }

    async fn read_cut(&mut self, time_ms: u64) -> Result<Closure> {
        let (mut closing, mut closed) =
            (pin!(ClosedCut::close(self.table.clone(), time_ms)), None::<ClosedCut>);
        while !closed.as_mut().is_some_and(|closed| closed.is_reached(&self.stream)) {
            if self.bytes >= 2 * SEGMENT_BYTES {
                return Ok(Closure::Pending);
            }
            tokio::select! {
                outcome = &mut closing, if closed.is_none() => match outcome {
                    Ok(cut) => closed = Some(cut),
                    Err(Error::Cluster(error))
                        if error.code() == ErrorCode::PermissionDenied =>
                    {
                        return Ok(Closure::Unsupported);
                    }
                    Err(_) => return Ok(Closure::Pending),
                },
                read = self.read() => read?,
            }
        }
        Ok(Closure::Closed)
    }

    /// Reads on until the segment has a state of a linked table with only whole transactions, and returns the cursor of that state.
    async fn read_to_settled(&mut self) -> Result<Option<String>> {
        for _ in 0..SETTLED_ATTEMPTS {
            let Ok(found) = self.table.settled_positions().await else { break };
            let Some(positions) = found else {
                sleep(SETTLED_RETRY_INTERVAL).await;
                continue;
            };
            let (mut wanted, coalesced_ms) = (ClosedCut::at(&positions), self.segment.coalesced_ms);
            while !wanted.is_reached(&self.stream) {
                if self.bytes >= 2 * SEGMENT_BYTES {
                    return Ok(None);
                }
                self.read().await?;
            }
            // A scan may have given a later state of a key instead of its state at these positions.
            if self.segment.coalesced_ms == coalesced_ms {
                let mut cursor = self.stream.cursor().clone();
                positions.spans().for_each(|(range, position)| cursor.rewind(&range, position));
                return Ok(Some(cursor.to_string()));
            }
        }
        Ok(None)
    }

    async fn copy_state(&self, client: &Client) -> CopyState {
        if self.table.link_site().0 == 0 {
            return CopyState::OnlyWriter;
        }
        match timeout(LOOKUP_TIMEOUT, client.link_copy(self.table.name())).await {
            Ok(Ok(Some(copy))) if copy.is_complete => {
                CopyState::Complete(LinkCopy { watermark_ms: copy.watermark_ms, generation: copy.generation })
            }
            // A primary stays restorable without the control plane, and after the table was deleted.
            Err(_) | Ok(Err(_) | Ok(None)) if self.table.link_site().1 => CopyState::OnlyWriter,
            _ => CopyState::Incomplete,
        }
    }

    /// IMPORTANT: the sample is saved before its segment, because a segment without one counts as that of the only writer.
    async fn save_sample(&mut self, follower: &Follower<'_>, source: &Source) -> Result<()> {
        let Follower { client, place, pacer, .. } = follower;
        let state = self.copy_state(client).await;
        let (before, arrivals_ms) = (self.sampled.replace(state), self.arrivals_ms.take());
        match (before, state) {
            (Some(CopyState::OnlyWriter), CopyState::OnlyWriter) if arrivals_ms.is_none() => return Ok(()),
            (None | Some(CopyState::OnlyWriter), CopyState::Complete(_)) => pacer.warn(format!(
                "other sites write to table {}; times at which their writes are on the way can be restored only \
                 with --as-received",
                self.table.name()
            )),
            (_, CopyState::Incomplete) if before != Some(state) => pacer.warn(format!(
                "this site's copy of table {} is incomplete or unavailable; the times until it is complete cannot \
                 be restored",
                self.table.name()
            )),
            _ => {}
        }
        let Name { from_ms, to_ms, last_ms, .. } = self.segment.name;
        let time_ms = self.table.now_ms().unwrap_or_else(|| Clock::real().now_ms()).max(last_ms);
        place
            .mark(&source.sample_path(&LinkSample {
                time_ms,
                state,
                segment_ms: (from_ms, to_ms),
                arrivals_ms,
            }))
            .await
    }

    /// A restore selects changes by their stamps. It is wrong for the times in which a shard's stamps are ahead, and for those that
    /// a correction of the cluster's time has skipped.
    fn leave_out_wrong_times(&mut self, follower: &Follower<'_>) {
        let (cluster_ms, name) = (self.table.now_ms(), &mut self.segment.name);
        let before = std::mem::replace(&mut self.saved_at, cluster_ms.map(|now_ms| (Instant::now(), now_ms)));
        let expected_ms = before.map(|(at, then_ms)| then_ms + at.elapsed().as_millis() as u64);
        let stepped_to_ms =
            cluster_ms.filter(|now_ms| expected_ms.is_some_and(|ms| *now_ms > ms + TIME_STEP_MS_MIN));
        // A delayed response makes the cluster's time seem early, so this machine's clock must agree.
        let now_ms = cluster_ms.unwrap_or(0).max(Clock::real().now_ms());
        let ahead_ms = Some(name.last_ms).filter(|last_ms| *last_ms > now_ms + Clock::OFFSET_MS_MAX);
        let until_ms = ahead_ms.max(stepped_to_ms);
        let is_new = !std::mem::replace(&mut self.has_wrong_clock, until_ms.is_some());
        let Some(until_ms) = until_ms else { return };
        name.add_gap(name.from_ms.min(now_ms), until_ms + 1);
        if is_new {
            follower.pacer.warn(format!(
                "table {} cannot be restored to the times from {} to {}, because a clock was wrong; see `undb status`",
                self.table.name(),
                time_text(name.gap_from_ms),
                time_text(until_ms)
            ));
        }
    }

    async fn save(&mut self, follower: &Follower<'_>, source: &Source) -> Result<()> {
        let newest_change = self.segment.changes.iter().map(|change| stamp_time_ms(change.position));
        self.segment.name.last_ms =
            newest_change.fold(self.segment.name.to_ms.max(last_position_ms(&self.stream)), u64::max);
        self.leave_out_wrong_times(follower);
        let name = self.segment.name;
        if self.segment.changes.is_empty() && name.to_ms == name.from_ms && !self.has_wrong_clock {
            return Ok(());
        }
        let mut next = segment_at(&self.stream, name.sequence + 1, name.to_ms);
        next.name.to_ms = name.to_ms.max(self.stream.watermark_ms().unwrap_or(0));
        if !self.table.link_site().1 {
            self.segment.set_closure(Closure::Unsupported);
            self.segment.settled.get_or_insert_default();
        }
        self.segment.after = next.before.clone();
        self.save_sample(follower, source).await?;
        source.write(follower.place, &self.segment).await?;
        (self.segment, self.bytes) = (next, 0);
        Ok(())
    }
}

/// A local write has its position as its version, unless it is transactional, with this site's id in it. Records expire at every site by themselves.
fn is_from_other_site(event: &ChangeEvent, site: u8) -> bool {
    let version = event.record.version;
    let has_other_id = site != 0 && ![0, site].contains(&site_of(version));
    event.kind != ChangeKind::Expire && !event.is_transactional && (event.position != version || has_other_id)
}

fn segment_at(stream: &ChangeStream, sequence: u64, from_ms: u64) -> Segment {
    let name = Name { sequence, from_ms, to_ms: from_ms, ..Name::default() };
    Segment {
        name,
        before: stream.cursor().to_string(),
        closure: Closure::Pending.into(),
        ..Segment::default()
    }
}

fn last_position_ms(stream: &ChangeStream) -> u64 {
    stamp_time_ms(stream.cursor().positions().spans().map(|(_, position)| position).max().unwrap_or(0))
}
