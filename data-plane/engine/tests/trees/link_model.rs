//! The conflict rule of active-active tables, with three sites, skewed clocks, partitions, replays and sweeps.
//!
//! A model states the rule in a few lines. With all its parts, sites converge or a link stops, and real shards do exactly what
//! the model does. Without any one part, some seed fails.

use crate::trees::links::{NOW_MS, RETENTION_MS, foreign, open, order, replicate, rows};
use crate::trees::reshape::Replica;
use crate::trees::world::{Case, World};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use undb_engine::command::{Command, Expiry, Foreign, Mutation, Op, Outcome};
use undb_engine::tree::{Presence, RecordMeta, Row};
use undb_types::{KeyRange, Partitioning, Positions, Replicated, SiteAccess, next_stamp};

const SKEW_MS: [u64; 3] = [40, 40, 0];
const TTL_MS: u64 = 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    StampsNameTheSite,
    ClockFollowsForeignVersions,
    HigherVersionWins,
    DeleteAlwaysLeavesTombstone,
    ExpiryLeavesTombstone,
    ExpiryKeepsVersion,
    CursorsRespectTheFloor,
    LatePutsAreRefused,
}

/// The kind of a record stands for its value.
type Records = BTreeMap<u8, RecordMeta>;

#[derive(Clone, Copy)]
enum Write {
    Put { value: u32, ttl_ms: u64 },
    Delete,
}

trait Site {
    /// Returns the version of the write.
    fn write(&mut self, now_ms: u64, key: u8, write: Write) -> u64;
    fn sweep(&mut self, now_ms: u64);
    /// Returns the changes after a position and the next position, or `None` if the cursor has expired.
    fn changes(&self, position: u64) -> Option<(Records, u64)>;
    /// Returns false if the record is refused as too old.
    fn apply(&mut self, now_ms: u64, key: u8, record: RecordMeta) -> bool;
    fn records(&self) -> Records;
}

struct Model {
    id: u64,
    without: Option<Rule>,
    records: Records,
    clock: u64,
    floor: u64,
    discarded: u64,
}

impl Model {
    fn new(id: u64, without: Option<Rule>) -> Self {
        let mut model = Self { id, without, records: Records::new(), clock: 0, floor: 0, discarded: 0 };
        model.floor = model.stamp(NOW_MS);
        model
    }

    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn stamp(&mut self, now_ms: u64) -> u64 {
        self.clock =
            next_stamp(self.clock, now_ms) | if self.has(Rule::StampsNameTheSite) { self.id } else { 0 };
        self.clock
    }
}

impl Site for Model {
    fn write(&mut self, now_ms: u64, key: u8, write: Write) -> u64 {
        let (version, before) = (self.stamp(now_ms), self.records.get(&key).copied());
        let record = match write {
            Write::Put { value, ttl_ms } => RecordMeta {
                version,
                kind: value,
                expire_at_ms: if ttl_ms == 0 { 0 } else { now_ms + ttl_ms },
                ..RecordMeta::default()
            },
            Write::Delete if before.is_none() && !self.has(Rule::DeleteAlwaysLeavesTombstone) => {
                return version;
            }
            Write::Delete => {
                let kind = before.unwrap_or_default().kind;
                RecordMeta {
                    version,
                    kind,
                    expire_at_ms: now_ms + RETENTION_MS,
                    presence: Presence::Deleted,
                    ..RecordMeta::default()
                }
            }
        };
        self.records.insert(key, record);
        version
    }

    fn sweep(&mut self, now_ms: u64) {
        let stamp = self.stamp(now_ms);
        for (key, record) in
            self.records.clone().into_iter().filter(|(_, record)| (1..=now_ms).contains(&record.expire_at_ms))
        {
            self.records.remove(&key);
            if record.is_tombstone() {
                (self.floor, self.discarded) =
                    (self.floor.max(record.position()), self.discarded.max(record.version));
            } else if self.has(Rule::ExpiryLeavesTombstone) {
                let version = if self.has(Rule::ExpiryKeepsVersion) { record.version } else { stamp };
                let (presence, expire_at_ms) = (Presence::Expired, now_ms + RETENTION_MS);
                self.records.insert(
                    key,
                    RecordMeta { version, later_position: stamp, presence, expire_at_ms, ..record },
                );
            }
        }
    }

    fn changes(&self, position: u64) -> Option<(Records, u64)> {
        let changed = self.records.clone().into_iter().filter(|(_, record)| record.position() > position);
        (position == 0 || position >= self.floor || !self.has(Rule::CursorsRespectTheFloor))
            .then(|| (changed.collect(), self.clock))
    }

    fn apply(&mut self, now_ms: u64, key: u8, mut record: RecordMeta) -> bool {
        let (stamp, own) = (self.stamp(now_ms), self.records.get(&key));
        if own.is_some_and(|own| {
            own.version == record.version
                || (own.version > record.version && self.has(Rule::HigherVersionWins))
        }) {
            return true;
        }
        let may_revive = !record.is_tombstone()
            && record.version <= self.discarded
            && own.is_none_or(RecordMeta::is_tombstone);
        if may_revive && self.has(Rule::LatePutsAreRefused) {
            return false;
        }
        if self.has(Rule::ClockFollowsForeignVersions) {
            self.clock = self.clock.max(record.version);
        }
        if record.is_tombstone() {
            record.expire_at_ms = now_ms + RETENTION_MS;
        }
        self.records.insert(
            key,
            RecordMeta { later_position: if stamp > record.version { stamp } else { 0 }, ..record },
        );
        true
    }

    fn records(&self) -> Records {
        self.records.clone()
    }
}

fn records_of(rows: Vec<Row>) -> Records {
    rows.into_iter().map(|row| (row.key[0], row.meta)).collect()
}

impl Site for Replica<'_> {
    fn write(&mut self, now_ms: u64, key: u8, write: Write) -> u64 {
        let op = match write {
            Write::Put { value, ttl_ms } => Op::Put {
                value: Default::default(),
                kind: value,
                expiry: if ttl_ms == 0 { Expiry::Never } else { Expiry::TtlMs(ttl_ms) },
            },
            Write::Delete => Op::Delete,
        };
        self.run_at(now_ms, &[Command::write(vec![Mutation::new(vec![key], op)])]).expect("applied");
        self.shard.tracking().expect("tracked").clock
    }

    fn sweep(&mut self, now_ms: u64) {
        self.run_at(now_ms, &[Command::sweep()]).expect("applied");
    }

    fn changes(&self, position: u64) -> Option<(Records, u64)> {
        let (mut feed, mut rows) =
            (self.shard.feed(Positions::new(KeyRange::all(), position)).ok()?, Vec::new());
        while self.shard.follow(&mut feed, 1 << 20).is_behind {
            rows.extend(self.shard.catch_up(&mut feed, Partitioning::Range, 1 << 20).ok()?);
        }
        Some((records_of(rows), feed.positions().lowest()))
    }

    fn apply(&mut self, now_ms: u64, key: u8, record: RecordMeta) -> bool {
        let RecordMeta { version, expire_at_ms, kind, presence, .. } = record;
        let mutation =
            replicate(vec![key], Foreign { expire_at_ms, kind, presence, ..foreign(version, None) });
        match &self.run_at(now_ms, &[Command::write(vec![mutation])]).expect("applied")[0] {
            Outcome::Applied { results } => results[0].number != Replicated::TooOld as i64,
            other => panic!("{other:?}"),
        }
    }

    fn records(&self) -> Records {
        records_of(rows(self).expect("readable"))
    }
}

/// How a history has ended: with the records of all sites, and whether a link has stopped.
type Ending = (Vec<Records>, bool);

struct History<S> {
    sites: Vec<S>,
    now_ms: u64,
    /// By the reading site, and the site that is read.
    cursors: [[u64; 3]; 3],
    /// The highest version that each site has seen of each key.
    seen: BTreeMap<(usize, u8), u64>,
    /// The write with the highest version: its value unless it is a delete, and its expiry.
    winners: BTreeMap<u8, (u64, Option<u32>, u64)>,
}

impl<S: Site> History<S> {
    /// Returns false if the link has stopped.
    fn deliver(&mut self, to: usize, records: Records) -> bool {
        records.into_iter().all(|(key, record)| {
            let seen = self.seen.entry((to, key)).or_default();
            *seen = record.version.max(*seen);
            self.sites[to].apply(self.now_ms + SKEW_MS[to], key, record)
        })
    }

    fn pull(&mut self, to: usize, from: usize) -> Option<Records> {
        let (records, cursor) = self.sites[from].changes(self.cursors[to][from])?;
        self.cursors[to][from] = cursor;
        self.deliver(to, records.clone()).then_some(records)
    }

    fn write(&mut self, site: usize, key: u8, write: Write) -> Result<(), &'static str> {
        let now_ms = self.now_ms + SKEW_MS[site];
        let version = self.sites[site].write(now_ms, key, write);
        let outcome = match write {
            Write::Put { value, ttl_ms } => {
                (version, Some(value), if ttl_ms == 0 { u64::MAX } else { now_ms + ttl_ms })
            }
            Write::Delete => (version, None, 0),
        };
        let winner = self.winners.entry(key).or_insert(outcome);
        *winner = outcome.max(*winner);
        if self.seen.insert((site, key), version) < Some(version) {
            Ok(())
        } else {
            Err("a write lost against one that its site had seen")
        }
    }

    fn ending(&self, has_stopped: bool) -> Ending {
        (self.sites.iter().map(Site::records).collect(), has_stopped)
    }
}

fn play<S: Site>(sites: Vec<S>, seed: u64) -> Result<Ending, &'static str> {
    let mut history = History {
        sites,
        now_ms: NOW_MS,
        cursors: [[0; 3]; 3],
        seen: BTreeMap::new(),
        winners: BTreeMap::new(),
    };
    let (mut random, mut replays) = (StdRng::seed_from_u64(seed), Vec::<(usize, Records)>::new());
    let pairs = || (0..3).flat_map(|to| (0..3).map(move |from| (to, from))).filter(|(to, from)| to != from);
    pairs().for_each(|(to, from)| drop(history.pull(to, from)));
    // One site hears nothing for a while, and in every other history, time moves fast enough for tombstones to be discarded.
    let (deaf, leap_ms) = (random.random_range(0..4), if seed.is_multiple_of(2) { 20 } else { 600 });
    for value in 16..80 {
        let (site, key) = (random.random_range(0..3), random.random_range(1..5));
        match random.random_range(0..12) {
            0..3 => {
                history.write(site, key, Write::Put { value, ttl_ms: TTL_MS * random.random_range(0..2) })?
            }
            3 => history.write(site, key, Write::Delete)?,
            4..6 => history.sites[site].sweep(history.now_ms + SKEW_MS[site]),
            6..8 => history.now_ms += random.random_range(0..leap_ms),
            8 if !replays.is_empty() => {
                let (to, records) = replays[random.random_range(0..replays.len())].clone();
                if !history.deliver(to, records) {
                    return Ok(history.ending(true));
                }
            }
            _ if site == deaf => {}
            _ => match history.pull(site, (site + random.random_range(1..3)) % 3) {
                Some(records) => replays.push((site, records)),
                None => return Ok(history.ending(true)),
            },
        }
        let is_outdated = |(key, record): &(u8, RecordMeta)| {
            record.is_live(history.now_ms + SKEW_MS[site])
                && Some(&record.version) < history.seen.get(&(site, *key))
        };
        if history.sites[site].records().into_iter().any(|record| is_outdated(&record)) {
            return Err("a site went back to an older record");
        }
    }
    if !pairs().chain(pairs()).all(|(to, from)| history.pull(to, from).is_some()) {
        return Ok(history.ending(true));
    }
    let end_ms = history.now_ms + SKEW_MS[0];
    let expected = history
        .winners
        .iter()
        .filter(|(_, winner)| winner.2 > end_ms)
        .filter_map(|(key, winner)| Some((*key, winner.1?)));
    let expected: Vec<(u8, u32)> = expected.collect();
    let is_right = |site: &S| {
        site.records()
            .iter()
            .filter(|(_, record)| record.is_live(end_ms))
            .map(|(key, record)| (*key, record.kind))
            .eq(expected.clone())
    };
    if history.sites.iter().all(is_right) {
        Ok(history.ending(false))
    } else {
        Err("a site does not end with the last writes")
    }
}

fn play_model(without: Option<Rule>, seed: u64) -> Result<Ending, &'static str> {
    play((1..=3).map(|id| Model::new(id, without)).collect(), seed)
}

#[test]
fn sites_converge_or_a_link_stops_and_every_part_of_the_rule_is_needed() {
    const SEEDS: u64 = 2000;
    let stops = (0..SEEDS)
        .filter(|seed| play_model(None, *seed).unwrap_or_else(|why| panic!("seed {seed}: {why}")).1)
        .count();
    assert!((1..SEEDS as usize / 2).contains(&stops), "{stops} histories ended with a stopped link");
    use Rule::*;
    for rule in [
        StampsNameTheSite,
        ClockFollowsForeignVersions,
        HigherVersionWins,
        DeleteAlwaysLeavesTombstone,
        ExpiryLeavesTombstone,
        ExpiryKeepsVersion,
        CursorsRespectTheFloor,
        LatePutsAreRefused,
    ] {
        assert!((0..SEEDS).any(|seed| play_model(Some(rule), seed).is_err()), "no history needs {rule:?}");
    }
}

#[test]
fn shards_do_what_the_model_does() {
    let world = World::new();
    for seed in 0..60 {
        let _case = Case(format!("seed {seed}"));
        let shard = |site: u8| {
            let replica = open(&world, 3 * seed + u64::from(site)).expect("opened");
            let access = if site == 1 { SiteAccess::ActivePrimary } else { SiteAccess::ActiveSecondary };
            order(&replica, 1, site, access).expect("applied");
            replica
        };
        assert_eq!(play((1..=3).map(shard).collect(), seed), play_model(None, seed));
    }
}
