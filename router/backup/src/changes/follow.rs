//! Writes the change streams of tables to a backup location. The last segment of a table is its only state.

use super::CLOCK_ERROR_MS;
use super::segment::{Change, Name, Segment, Source};
use super::times::time_text;
use crate::catalog::{self, State};
use crate::pace::Pacer;
use crate::{Error, Pace, Place, Result};
use futures::StreamExt;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use tokio::time::{MissedTickBehavior, interval};
use undb_runtime::{Clock, Shutdown};
use undb_sdk::{ChangeStream, ChangesFrom, Client, ErrorCode, Span, Table};
use undb_types::stamp_time_ms;

const SEGMENT_BYTES: usize = 16 << 20;
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(10);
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
        let follower = Follower { client, place, period, pacer: Pacer::new(pace), stop };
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
        loop {
            tokio::select! {
                () = stop.begun() => break,
                // Running streams do not need the control plane, so its absence is no failure.
                Some(tracked) = discovery.next() => for (name, table_id) in tracked.unwrap_or_default() {
                    if followed.insert(table_id) {
                        running.push(follower.table(name, table_id));
                    }
                },
                Some(ended) = running.next() => drop(followed.remove(&ended?)),
            }
        }
        while running.next().await.transpose()?.is_some() {}
        Ok(())
    })
}

struct Follower<'a> {
    client: &'a Client,
    place: &'a Place,
    period: Duration,
    pacer: Pacer<'a>,
    stop: &'a Shutdown,
}

/// A table's stream, and the segment that is being collected.
struct Open {
    table: Table,
    stream: ChangeStream,
    segment: Segment,
    bytes: usize,
}

impl Follower<'_> {
    /// Returns the ids of the wanted tables that record their changes.
    async fn tracked(&self, wanted: &[String]) -> Result<BTreeMap<String, u64>> {
        let tracked = |json: &String| {
            let table: Value = serde_json::from_str(json).ok()?;
            let name = table["metadata"]["name"].as_str()?.to_owned();
            let is_wanted =
                table["spec"]["changes"].is_object() && (wanted.is_empty() || wanted.contains(&name));
            Some((name, table["status"]["tableId"].as_u64().filter(|_| is_wanted)?))
        };
        Ok(self.client.admin().get("tables", "", "").await?.iter().filter_map(tracked).collect())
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
        let table = self.client.table(name).await?;
        if table.id() != source.table_id {
            return Err(undb_sdk::Error::TableNotFound { table: name.into() }.into());
        }
        let last = source.list(self.place).await?.pop();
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
        Open { table, stream, segment, bytes: 0 }
    }

    async fn copy(&self, mut open: Open, source: &Source) -> Result<()> {
        let mut saves = interval(self.period);
        saves.set_missed_tick_behavior(MissedTickBehavior::Delay);
        saves.reset();
        let mut advanced = Instant::now();
        let ended = loop {
            let before = open.bytes;
            tokio::select! {
                () = self.stop.begun() => break Ok(()),
                _ = saves.tick() => {}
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
            open.save(self.place, source).await?;
        };
        // The last changes before a table was deleted are the ones that are needed most.
        if matches!(ended, Ok(()) | Err(Error::Cluster(_))) {
            open.save(self.place, source).await?;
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
        if let Some(newest_ms) = newest_ms.filter(|newest_ms| batch.coalesced && *newest_ms > name.to_ms) {
            if name.gap_to_ms == 0 {
                name.gap_from_ms = name.to_ms;
            }
            name.gap_to_ms = name.gap_to_ms.max(newest_ms + 1);
        }
        name.to_ms = name.to_ms.max(self.stream.watermark_ms().unwrap_or(0));
        for event in batch.events {
            let change = Change::of(event, self.table.partitioning())?;
            self.bytes += change.bytes();
            self.segment.changes.push(change);
        }
        Ok(())
    }

    async fn save(&mut self, place: &Place, source: &Source) -> Result<()> {
        let name = self.segment.name;
        if self.segment.changes.is_empty() && name.to_ms == name.from_ms {
            return Ok(());
        }
        let next = segment_at(&self.stream, name.sequence + 1, name.to_ms);
        self.segment.after = next.before.clone();
        let newest_change = self.segment.changes.iter().map(|change| stamp_time_ms(change.position));
        self.segment.name.last_ms =
            newest_change.fold(name.to_ms.max(last_position_ms(&self.stream)), u64::max);
        source.write(place, &self.segment).await?;
        (self.segment, self.bytes) = (next, 0);
        Ok(())
    }
}

fn segment_at(stream: &ChangeStream, sequence: u64, from_ms: u64) -> Segment {
    let name = Name { sequence, from_ms, to_ms: from_ms, ..Name::default() };
    Segment { name, before: stream.cursor().to_string(), ..Segment::default() }
}

fn last_position_ms(stream: &ChangeStream) -> u64 {
    stamp_time_ms(stream.cursor().positions().spans().map(|(_, position)| position).max().unwrap_or(0))
}
