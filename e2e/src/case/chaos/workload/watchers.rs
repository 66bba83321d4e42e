//! Keys with one writer each, and narrow change streams of these keys that share feeds.
//!
//! A watcher must get every acknowledged write in order. It may skip a write only where the manual allows that: before a change that
//! is coalesced or has come through a link, and in a round with a forced operation. It must always end with the record of its site.

use super::client::{Client, Reply};
use super::records::id_of;
use super::timeline::{Timeline, Value};
use super::{State, Subject};
use crate::case::Failure;
use crate::case::chaos::check::{Records, compare_copy, scan};
use crate::case::chaos::plan::Plan;
use crate::case::chaos::world::{DATA, World};
use crate::case::chaos::{POLL, Result, ensure, eventually, now_ms};
use crate::case::kill9::value::{decode, encode};
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use rand::rngs::StdRng;
use std::cell::RefCell;
use undb_sdk::{ChangeEvent, ChangeKind, ChangeStream, ChangesFrom, ErrorCode, Span, Table};
use undb_types::{KeyRange, site_of};

pub const NAME: &str = "watchers";
/// They are spread over the shards of a range table too.
const KEYS: [&str; 6] = ["a-watched", "b-watched", "e-watched", "f-watched", "w-watched", "x-watched"];
const WATCHERS_PER_KEY: usize = 3;
/// The first narrow streams of a client share no feed.
const OWN_READERS: usize = 32;

struct WatchedKey(&'static str);

pub fn subjects(_: &Plan) -> Vec<Subject> {
    // During a switchover of an active link, the next primary takes a plain put before the previous one has arrived. It then
    // never stores the older value, so its watchers cannot receive it.
    let subject =
        |key| Subject { runs_at_primary: false, ..Subject::new(key, 2000, Timeline::new(WatchedKey(key))) };
    KEYS.into_iter().map(subject).collect()
}

impl Value for WatchedKey {
    type Write = u64;

    fn choose(&self, _: &State, id: u64, _: &mut StdRng) -> u64 {
        id
    }

    fn apply(&self, state: &mut State, id: &u64) {
        *state = vec![*id];
    }

    async fn write(&self, client: &Client, id: &u64) -> Reply {
        Ok(client.primary.put(self.0, encode(*id, 0)).await.map(drop)?)
    }

    async fn read(&self, client: &Client) -> Reply<State> {
        client.primary.get(self.0).await?.iter().map(id_of).collect()
    }
}

/// A write that a watcher has received.
#[derive(Debug)]
struct Received {
    id: u64,
    /// The stream need not have reported the writes just before it.
    may_skip: bool,
}

#[derive(Default)]
struct Watcher {
    copy: Records,
    position: u64,
    watermark_ms: u64,
    /// The writes since the last check.
    received: Vec<Received>,
}

/// The watchers of each key.
#[derive(Default)]
pub struct Watchers([[RefCell<Watcher>; WATCHERS_PER_KEY]; KEYS.len()]);

/// Returns the watched site, and its table.
fn source(world: &World) -> Option<(usize, Table)> {
    let site = world.plan.seed as usize % world.sites.len();
    world.plan.workloads.contains(&NAME).then(|| (site, world.client(site, DATA).table.at_this_site()))
}

impl Watchers {
    /// Ends only with a finding.
    pub async fn run(&self, world: &World) -> Failure {
        let Some((site, table)) = source(world) else { return std::future::pending().await };
        let _unread =
            join_all((0..OWN_READERS).map(|_| open(world, &table, "unwatched", ChangesFrom::Now))).await;
        let mut running = FuturesUnordered::new();
        for (key, watchers) in KEYS.into_iter().zip(&self.0) {
            for (nth, watcher) in watchers.iter().enumerate() {
                running.push(Follower { world, site, table: &table, key, watcher, resumes: nth == 0 }.run());
            }
        }
        running.next().await.expect("every key has watchers")
    }

    /// Checks the writes since the last check. Their clients must be paused, and the links must have caught up.
    pub async fn check(&self, world: &World) -> Result {
        let Some((site, table)) = source(world) else { return Ok(()) };
        // This takes every cursor past a forced recovery of another shard, which would otherwise expire it in a later merge.
        let all = KeyRange::all();
        eventually("the shards' clocks", async || table.change_bounds(&all, true).await).await?;
        let (before, time_ms) = (scan(world, site, DATA).await?, now_ms());
        for (key, watchers) in KEYS.into_iter().zip(&self.0) {
            let has_passed = || watchers.iter().all(|watcher| watcher.borrow().watermark_ms > time_ms);
            let what = format!("the watermarks of the watchers of {key}");
            eventually(&what, async || has_passed().then_some(()).ok_or("one is behind")).await?;
        }
        let take = |watcher: &RefCell<Watcher>| {
            let mut watcher = watcher.borrow_mut();
            (watcher.copy.clone(), std::mem::take(&mut watcher.received))
        };
        let results = self.0.each_ref().map(|watchers| watchers.each_ref().map(take));
        let after = scan(world, site, DATA).await?;
        let subjects = world.load.subjects.iter().filter(|subject| subject.workload == NAME);
        for (subject, results) in subjects.zip(results) {
            let (key, acknowledged) = (&subject.key, subject.model.take_acknowledged());
            let [before, after] = [&before, &after].map(|records| -> Records {
                let of_key = records.iter().filter(|(found, _)| found.hash == *key);
                of_key.map(|(found, record)| (found.clone(), record.clone())).collect()
            });
            for (copy, received) in results {
                compare_copy(&format!("a watcher of {key} is current"), &before, &copy, &after)?;
                ensure(world.is_forced.get() || is_complete(&acknowledged, &received), || {
                    format!("{key} had the writes {acknowledged:?}, but a watcher received {received:?}")
                })?;
            }
        }
        Ok(())
    }
}

/// Returns true if the acknowledged writes, whose IDs ascend, have arrived in order or were skipped for a reason.
///
/// Any other write had an unknown outcome, and can arrive at any time.
fn is_complete(acknowledged: &[u64], received: &[Received]) -> bool {
    let is_acknowledged = |write: &Received| acknowledged.contains(&write.id);
    let has_arrived = |id: &u64| {
        let previous = received.iter().rposition(|write| is_acknowledged(write) && write.id < *id);
        let next = received.iter().position(|write| is_acknowledged(write) && write.id > *id);
        let between = previous.map_or(0, |at| at + 1)..next.map_or(received.len(), |at| at + 1);
        received[between].iter().any(|write| write.id == *id || write.may_skip)
    };
    received.iter().filter(|write| is_acknowledged(write)).is_sorted_by_key(|write| write.id)
        && acknowledged.iter().all(has_arrived)
}

/// Fails only if the cursor has expired. If the stream cannot be opened for another reason, its watermark shows that.
async fn open(
    world: &World,
    table: &Table,
    key: &'static str,
    from: ChangesFrom,
) -> undb_sdk::Result<ChangeStream> {
    loop {
        match table.changes(Span::Within(key.into(), "".into()), from.clone()).await {
            Err(error) if error.code() != ErrorCode::CursorExpired => {
                world.journal.detail(format_args!("a watcher of {key} cannot open its stream: {error}"));
            }
            opened => return opened,
        }
        tokio::time::sleep(3 * POLL).await;
    }
}

/// Reads the stream of one watcher.
struct Follower<'a> {
    world: &'a World,
    site: usize,
    table: &'a Table,
    key: &'static str,
    watcher: &'a RefCell<Watcher>,
    /// It resumes from its cursor after every change, so that streams also join feeds during faults.
    resumes: bool,
}

impl Follower<'_> {
    async fn run(self) -> Failure {
        loop {
            let error = match self.follow().await {
                Ok(finding) => return finding,
                Err(error) => error,
            };
            if error.code() != ErrorCode::CursorExpired || !self.world.is_forced.get() {
                return Failure::Found(format!("the stream of a watcher of {} has ended: {error}", self.key));
            }
            self.watcher.take();
        }
    }

    /// Reads from the start until a change is wrong or the stream fails.
    async fn follow(&self) -> undb_sdk::Result<Failure> {
        let mut stream = open(self.world, self.table, self.key, ChangesFrom::Start).await?;
        loop {
            let batch = stream.next().await?;
            if let Some(finding) =
                batch.events.iter().find_map(|event| self.accept(event, batch.coalesced).err())
            {
                return Ok(finding);
            }
            if let Some(watermark_ms) = stream.watermark_ms() {
                self.watcher.borrow_mut().watermark_ms = watermark_ms;
            }
            if self.resumes && !batch.events.is_empty() {
                let from = ChangesFrom::Cursor(stream.cursor().clone());
                drop(stream);
                stream = open(self.world, self.table, self.key, from).await?;
            }
        }
    }

    fn accept(&self, event: &ChangeEvent, coalesced: bool) -> Result {
        let mut watcher = self.watcher.borrow_mut();
        let (previous, id) = (watcher.position, decode(&event.record.value));
        // The repair of a link deletes a record whose first write was lost.
        let is_intact = event.kind == ChangeKind::Delete || id.is_some();
        ensure(event.key.hash == self.key && event.position > previous && is_intact, || {
            format!("a watcher of {} received {event:?} after the position {previous}", self.key)
        })?;
        watcher.position = event.position;
        watcher.copy.clear();
        if let Some(id) = id {
            let is_linked =
                self.world.sites.len() > 1 && usize::from(site_of(event.record.version)) != self.site + 1;
            watcher.received.push(Received { id, may_skip: coalesced || is_linked });
            watcher.copy.insert(event.key.clone(), event.record.clone());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_may_be_missing_only_directly_before_a_change_that_may_skip() {
        let passes = |ids: &[u64], skipping: u64| {
            let received: Vec<_> =
                ids.iter().map(|id| Received { id: *id, may_skip: *id == skipping }).collect();
            is_complete(&[2, 4, 6], &received)
        };
        assert!(passes(&[2, 4, 3, 6, 1], 0) && passes(&[2, 6], 6) && passes(&[2, 4, 5], 5));
        assert!(!passes(&[2, 6], 0) && !passes(&[2, 6], 2) && !passes(&[4, 6], 6) && !passes(&[2, 4], 4));
        assert!(!passes(&[4, 2, 6], 4));
    }
}
