//! Marked, cached and pinned readers in the seeded simulation, among its transactions, splits, merges, restarts and expiries.
//!
//! They draw from the world's random numbers, so they have runs of their own. The seeds in `simulation.rs` stay as they are.

use super::history::{KEYS, Operation, Writes};
use super::simulation::{World, decoded};
use super::snapshot_clients::{ACCESSES, Access, MarkedReader, Opening, Refusal, values};
use crate::command::Command;
use crate::rules::REMOVED;
use crate::tree::Row;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

/// What the runs must contain, or they would show nothing.
const EVENTS: [&str; 8] = [
    "cache hits",
    "marked reads",
    "refused marked reads",
    "pinned snapshots",
    "failed openings",
    "snapshots with committed locks",
    "snapshots with outside homes",
    "snapshots that outlive a split or merge",
];

/// Every record that the readers of one run were given.
type Returned = Rc<RefCell<Vec<Row>>>;

/// What a client keeps between its cached runs.
#[derive(Default)]
struct Cache {
    /// By group.
    marks: BTreeMap<u64, u64>,
    /// The answer to a marked read of each key, which has one row or none.
    rows: BTreeMap<usize, Vec<Row>>,
}

impl World {
    fn spans(&self) -> Vec<Range<usize>> {
        let span = |_| {
            let start = self.below(KEYS as u64) as usize;
            start..KEYS.min(start + self.choose(&[1, 1, 2, 3]))
        };
        (0..self.choose::<usize>(&[1, 2, 3])).map(span).collect()
    }

    fn owners(&self) -> Vec<u64> {
        (0..KEYS).map(|key| self.owner(key)).collect()
    }

    async fn read_marked(&self, returned: &Returned) {
        // The mark may be older than the call.
        let reader = MarkedReader::begin();
        self.sleep(self.below(20)).await;
        let (call, mut end, mut reads) = (self.id(), None, Vec::new());
        for span in self.spans() {
            let (keys, rows) = loop {
                let keys = span.start..self.at(span.start, |group| span.end.min(decoded(&group.range.end)));
                let access = self.choose(&ACCESSES);
                match self.at(keys.start, |group| reader.read(group, &keys, access)) {
                    Ok(rows) => break (keys, rows),
                    Err(Refusal::Locked) => self.sleep(10).await,
                    Err(Refusal::Expired) => return self.count("refused marked reads"),
                }
            };
            // The snapshot's moment precedes its first result.
            end = end.or_else(|| Some(self.id()));
            reads.extend(values(keys, &rows));
            returned.borrow_mut().extend(rows);
            self.sleep(self.below(30)).await;
        }
        self.count("marked reads");
        let end = end.expect("at least one read");
        self.history.borrow_mut().push(Operation { call, end, reads, writes: Writes::new() });
    }

    /// Asks each shard in turn what has changed. Returns false if a split or a merge has come between.
    async fn validate_cache(&self, cache: &mut Cache) -> bool {
        let owners = self.owners();
        for key in (0..KEYS).filter(|key| *key == 0 || owners[*key] != owners[key - 1]) {
            self.sleep(self.below(10)).await;
            if self.owners() != owners {
                return false;
            }
            let mark = cache.marks.entry(owners[key]).or_default();
            let changed;
            (*mark, changed) = self.at(key, |group| group.shard().outdated_since(*mark));
            match changed {
                Some(keys) => keys.iter().for_each(|key| drop(cache.rows.remove(&decoded(key)))),
                None => cache.rows.clear(),
            }
        }
        true
    }

    async fn read_cached(&self, cache: &mut Cache) {
        let (call, reader, mut reads) = (self.id(), MarkedReader::begin(), Vec::new());
        if !self.validate_cache(cache).await {
            return;
        }
        let end = self.id();
        for key in self.spans().into_iter().flatten() {
            let rows = match cache.rows.get(&key) {
                Some(rows) => {
                    self.count("cache hits");
                    rows.clone()
                }
                None => {
                    self.sleep(self.below(5)).await;
                    let Ok(rows) = self.at(key, |group| reader.read(group, &(key..key + 1), Access::Get))
                    else {
                        return;
                    };
                    rows
                }
            };
            reads.extend(values(key..key + 1, &rows));
            if rows.iter().all(|row| row.meta.expire_at_ms == 0) {
                cache.rows.insert(key, rows);
            }
        }
        self.history.borrow_mut().push(Operation { call, end, reads, writes: Writes::new() });
    }

    async fn hold_owners(&self, opening: &mut Opening, keys: &[usize]) {
        for key in keys {
            if !opening.covers(*key) {
                self.sleep(self.below(5)).await;
                self.at(*key, |group| opening.hold(group, 0));
            }
        }
    }

    /// Makes one attempt in the rounds Ready, Hold and Release.
    async fn open_pinned(self: &Rc<Self>, keys: &[usize]) -> Option<Opening> {
        for key in keys {
            if self.at(*key, |group| group.shard().needs_tick_at(group.now_ms)) {
                self.apply(*key, Command::tick());
            }
        }
        let mut opening = Opening::default();
        self.hold_owners(&mut opening, keys).await;
        let homes = opening.outside_homes();
        self.hold_owners(&mut opening, &homes).await;
        for (nth, key) in opening.first_keys().into_iter().enumerate() {
            self.sleep(self.below(3)).await;
            if !self.at(key, |group| opening.release(nth, group)) {
                self.count("failed openings");
                return None;
            }
        }
        if !homes.is_empty() {
            self.count("snapshots with outside homes");
        }
        Some(opening)
    }

    async fn read_pinned(self: &Rc<Self>, returned: &Returned) {
        let spans = self.spans();
        let keys: Vec<usize> = spans.iter().flat_map(Range::clone).collect();
        let (call, opening) = loop {
            let call = self.id();
            if let Some(opening) = self.open_pinned(&keys).await {
                break (call, opening);
            }
        };
        self.count("pinned snapshots");
        if opening.has_committed_locks() {
            self.count("snapshots with committed locks");
        }
        let (end, snapshot, owners, mut reads) = (self.id(), opening.resolve(), self.owners(), Vec::new());
        for span in spans {
            self.sleep(self.below(300)).await;
            let rows = snapshot.read(&span, self.choose(&ACCESSES));
            reads.extend(values(span, &rows));
            returned.borrow_mut().extend(rows);
        }
        if owners != self.owners() {
            self.count("snapshots that outlive a split or merge");
        }
        self.history.borrow_mut().push(Operation { call, end, reads, writes: Writes::new() });
    }

    fn add_snapshot_readers(self: &Rc<Self>, returned: &Returned) {
        for _ in 0..4 {
            let (of_marked, of_pinned) = (Rc::clone(returned), Rc::clone(returned));
            self.spawn(self.below(500), async move |world| world.read_marked(&of_marked).await);
            self.spawn(self.below(500), async move |world| world.read_pinned(&of_pinned).await);
        }
        self.spawn(0, async |world| {
            let mut cache = Cache::default();
            for _ in 0..8 {
                world.read_cached(&mut cache).await;
                world.sleep(world.below(80)).await;
            }
        });
        for _ in 0..self.choose::<usize>(&[0, 3]) {
            self.spawn(self.below(500), async |world| world.elect_somewhere());
        }
        for _ in 0..self.choose::<usize>(&[0, 40]) {
            self.spawn(self.below(500), async |world| world.age_somewhere());
        }
        // An earlier marked read has made the first shards list their changes.
        for key in 0..KEYS {
            self.at(key, |group| group.shard().changed_since(0));
        }
    }

    fn elect_somewhere(&self) {
        self.at(self.below(KEYS as u64) as usize, |group| {
            group.elect();
            group.catch_up(0);
            group.catch_up(1);
        });
    }

    fn age_somewhere(&self) {
        self.at(self.below(KEYS as u64) as usize, |group| group.shard().age_recent_changes());
    }

    /// Returns true if a shard has stored this value with this version and expiry, before or after it was read.
    fn has_stored(&self, row: &Row) -> bool {
        let state =
            |row: &Row| (row.meta.version, row.meta.expire_at_ms, row.meta.presence, row.value.clone());
        self.changes.borrow()[decoded(&row.key)].iter().any(|stored| state(stored) == state(row))
    }
}

#[test]
fn no_snapshot_is_wrong_in_any_run() {
    let seeds: u64 =
        std::env::var("UNDB_TRANSACTION_SEEDS").map_or(200, |seeds| seeds.parse().expect("a number"));
    let mut counts = BTreeMap::<&str, u64>::new();
    for seed in 0..seeds {
        let (world, returned) = (World::new(seed), Returned::default());
        world.add_snapshot_readers(&returned);
        assert_eq!(world.run(), Ok(()), "seed {seed}: {:#?}", world.history.borrow());
        for row in returned.take() {
            assert!(world.has_stored(&row), "seed {seed}: no shard has stored {row:?}");
        }
        for (what, count) in world.counts.take() {
            *counts.entry(what).or_default() += count;
        }
    }
    println!("{counts:?}");
    assert!(
        EVENTS.iter().all(|event| counts.get(event).is_some_and(|count| *count >= seeds / 50)),
        "{counts:?}"
    );
}

#[test]
fn a_cache_that_ignores_locks_is_wrong_in_some_run() {
    REMOVED.set("locks_outdate_caches");
    let is_wrong = |seed| {
        let world = World::new(seed);
        world.add_snapshot_readers(&Returned::default());
        world.run().is_err()
    };
    assert!((0..2000).any(is_wrong));
}
