//! Random operations beside a model: batches, range deletes, views, flushes, compactions, ingestions, reopens.

use std::ops::Bound;

use crate::support::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use undb_index::{Index, View, WhileCompacting};

/// Some fill a block alone; many are the beginning of others.
fn key_of(n: usize) -> Vec<u8> {
    format!("{:03}{}", n, "k".repeat(n % 7 * 60)).into_bytes()
}

const KEYS: usize = 300;

fn random_change(rng: &mut StdRng, step: usize) -> Change {
    let key = rng.random_range(0..KEYS);
    match rng.random_range(0..100) {
        0..30 => Change::Delete(key_of(key)),
        30..32 => Change::DeleteRange(key_of(key), key_of(key + rng.random_range(0..80))),
        _ => Change::Put(key_of(key), format!("{step}{}", "v".repeat(step % 90)).into_bytes()),
    }
}

struct World {
    dir: tempfile::TempDir,
    index: Index,
    model: Model,
    /// What was sealed last, and what was flushed last.
    sealed: Model,
    durable: Model,
    views: Vec<(View, Model)>,
    ingestions: usize,
}

impl World {
    fn step(&mut self, rng: &mut StdRng, step: usize) {
        match rng.random_range(0..1000) {
            0..40 => {
                if self.index.rotate() {
                    self.sealed = self.model.clone();
                }
            }
            40..70 => {
                self.index.flush_sealed().expect("flush");
                self.durable = self.sealed.clone();
            }
            70..140 => {
                self.index.restore_filter();
                self.index.compact().expect("compact");
            }
            140..160 => self.views.push((self.index.view(), self.model.clone())),
            160..180 if !self.views.is_empty() => {
                let (view, model) = self.views.swap_remove(rng.random_range(0..self.views.len()));
                assert_holds(&view, &model);
            }
            180..183 => self.reopen(),
            183..200 => self.compare(rng),
            200..203 => _ = self.index.begin_full(),
            203..240 => _ = self.index.step_full().expect("a step"),
            240..255 => self.ingest(rng, step),
            255..265 => self.overwrite_any(rng),
            _ => {
                let changes: Vec<_> = (0..rng.random_range(1..5)).map(|_| random_change(rng, step)).collect();
                apply(&self.index, &mut self.model, &changes);
            }
        }
    }

    /// Fills a range that was never used, between the other keys and in the middle of a flush and a step of compaction.
    fn ingest(&mut self, rng: &mut StdRng, step: usize) {
        let prefix = format!("{:03}z{step:04}", rng.random_range(0..KEYS));
        let key = |n: usize| format!("{prefix}{n:03}").into_bytes();
        let Some(mut ingestion) = self.index.ingest(&key(0), &key(999)) else { return };
        let count = if rng.random_bool(0.3) { 60 } else { 3 };
        let pairs: Model = (0..count).map(|n| (key(n), format!("{n:090}").into_bytes())).collect();
        pairs.iter().for_each(|(key, value)| ingestion.add(key, value).expect("in order"));
        if rng.random_bool(0.3) {
            self.index.flush_sealed().expect("flush");
            self.durable = self.sealed.clone();
            self.index.compact().expect("compact");
        }
        ingestion.finish(WhileCompacting::Wait).expect("ingests");
        self.ingestions += 1;
        for model in [&mut self.model, &mut self.sealed, &mut self.durable] {
            model.extend(pairs.clone());
        }
        // An open view may see all of the pairs or none.
        for (view, model) in &mut self.views {
            if view.get(&key(0)).expect("get").is_some() {
                model.extend(pairs.clone());
            }
        }
    }

    /// Overwrites or deletes an existing key, which may have been ingested.
    fn overwrite_any(&mut self, rng: &mut StdRng) {
        let nth = rng.random_range(0..=self.model.len());
        let Some(key) = self.model.keys().nth(nth).cloned() else { return };
        let change = if rng.random_bool(0.5) { Change::Delete(key) } else { Change::Put(key, "new".into()) };
        apply(&self.index, &mut self.model, &[change]);
    }

    fn reopen(&mut self) {
        self.views.clear();
        self.index = open(os(), self.dir.path()).expect("opens");
        self.model = self.durable.clone();
        self.sealed = self.durable.clone();
        assert_holds(&self.index.view(), &self.model);
    }

    /// A part of the keys, read from both ends at once; and single keys.
    fn compare(&self, rng: &mut StdRng) {
        let low = key_of(rng.random_range(0..KEYS));
        let high = [&low[..], b"z"].concat().max(key_of(rng.random_range(0..KEYS)));
        let bounds = (Bound::Excluded(&low[..]), Bound::Included(&high[..]));
        let mut scan = self.index.range(bounds.0, bounds.1);
        let (mut front, mut back) = (Vec::new(), Vec::new());
        while let Some(pair) = scan.next() {
            front.push(pair.expect("a pair"));
            if rng.random_bool(0.5) {
                back.extend(scan.next_back().map(|pair| pair.expect("a pair")));
            }
        }
        assert!(scan.next_back().is_none());
        front.extend(back.into_iter().rev());
        let expected = self.model.range::<[u8], _>(bounds);
        assert!(
            front
                .iter()
                .map(|(key, value)| (&key[..], &value[..]))
                .eq(expected.map(|(k, v)| (&k[..], &v[..])))
        );
        for n in 0..KEYS {
            let key = key_of(n);
            assert_eq!(self.index.get(&key).expect("get").as_deref(), self.model.get(&key).map(|v| &v[..]));
        }
    }
}

#[test]
fn an_index_does_what_a_sorted_map_does_lsm_tree_316() {
    for seed in seeds(12) {
        let mut rng = StdRng::seed_from_u64(seed);
        let dir = fast_dir();
        let index = open(os(), dir.path()).expect("opens");
        let (model, sealed, durable) = Default::default();
        let mut world = World { dir, index, model, sealed, durable, views: Vec::new(), ingestions: 0 };
        for step in 0..4_000 {
            world.step(&mut rng, step);
        }
        assert!(world.ingestions > 10, "only {} ingestions", world.ingestions);
        world.compare(&mut rng);
        flush(&world.index);
        settle(&world.index);
        compact_fully(&world.index).expect("compacts");
        assert_eq!(world.index.runs(), 0, "above the last level");
        for (view, model) in world.views.drain(..) {
            assert_holds(&view, &model);
        }
        assert_holds(&world.index.view(), &world.model);
    }
}
