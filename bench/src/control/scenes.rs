//! Virtual time, and what happens in it. Workers run in turn; each second they hear every store, and plan while there is
//! something to do.

use super::Size;
use super::metadata::{COPIES, Metadata, ZONES};
use super::worker::{Spent, Worker};
use super::world::World;
use crate::Result;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use std::time::Duration;
use undb_meta::plan::Settings;
use undb_server::control::HealthSampler;

/// Not half an hour: the wait for it would be most of what is measured.
pub const DOWN_S: u64 = 30;
const RENEW_EVERY_S: u64 = 3;
/// The driver rests for 20 ms between two, and four times as long as one took.
const ROUNDS_PER_S_MAX: u64 = 20;
const PATIENCE_S: u64 = 3600;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scene {
    Quiet,
    Zone,
    /// Drawn by chance: some shards lose their majority, and nothing can be done for them.
    ThirdOfStores,
    /// A zone, and while it is repaired the older half of the workers, with the holder of the control lease.
    HalfOfWorkers,
}

#[derive(Debug, Default)]
pub struct Outcome {
    pub seconds: u64,
    pub repaired: usize,
    pub without_majority: usize,
    /// The CPU time of the busiest worker, and the rest of all together.
    pub spent: Spent,
    pub proposals: u64,
    /// From the loss of workers until the others had all partitions.
    pub taken_over_s: Option<u64>,
}

struct Cluster {
    metadata: Metadata,
    world: World,
    workers: Vec<Worker>,
    dead: Vec<Worker>,
    second: u64,
    rounds_per_s: u64,
}

pub fn play(scene: Scene, size: Size, workers: usize) -> Result<Outcome> {
    let mut cluster = Cluster::settled(size, workers)?;
    let (began, proposals) = (cluster.second, cluster.metadata.proposals);
    let mut outcome = match scene {
        Scene::Quiet => (0..60).try_for_each(|_| cluster.tick().map(drop)).map(|()| Outcome::default())?,
        _ => cluster.repair(scene)?,
    };
    (outcome.seconds, outcome.proposals) = (cluster.second - began, cluster.metadata.proposals - proposals);
    for Spent { cpu, decisions, shards_looked_at, bytes } in
        cluster.workers.iter().chain(&cluster.dead).map(|w| w.spent)
    {
        let all = &mut outcome.spent;
        (all.cpu, all.decisions) = (all.cpu.max(cpu), all.decisions + decisions);
        (all.shards_looked_at, all.bytes) = (all.shards_looked_at + shards_looked_at, all.bytes + bytes);
    }
    let mut broken = cluster.world.violations.into_iter().chain(cluster.metadata.state.check());
    broken.next().map_or(Ok(outcome), |first| Err(first.into()))
}

/// Returns the CPU time of a sample that must count every table, and of the next sample if no table has changed.
pub fn sampling(size: Size) -> Result<[Duration; 2]> {
    let (mut cluster, mut sampler) = (Cluster::settled(size, 1)?, HealthSampler::default());
    let first = cluster.workers[0].sample(&mut sampler, cluster.second * 1000);
    (0..5).try_for_each(|_| cluster.tick().map(drop))?;
    Ok([first, cluster.workers[0].sample(&mut sampler, cluster.second * 1000)])
}

impl Cluster {
    /// All workers have heard everything, and have found nothing to do for a while.
    fn settled(size: Size, workers: usize) -> Result<Self> {
        let metadata = Metadata::new(size)?;
        let settings = Settings { down_ms: DOWN_S * 1000, ..Settings::default() };
        let workers =
            (0..workers).map(|n| Worker::new(format!("control-{n}"), settings.clone(), &metadata)).collect();
        let mut cluster = Self {
            world: World::of(&metadata.state),
            metadata,
            workers,
            dead: Vec::new(),
            second: 0,
            rounds_per_s: ROUNDS_PER_S_MAX,
        };
        let mut calm_s = 0;
        while calm_s < 12 {
            calm_s = if cluster.tick()? { 0 } else { calm_s + 1 };
        }
        cluster.workers.iter_mut().for_each(|worker| worker.spent = Spent::default());
        Ok(cluster)
    }

    /// Stores are lost; until every shard that has a majority left has all its copies again.
    fn repair(&mut self, scene: Scene) -> Result<Outcome> {
        let stores = self.world.stores.keys().copied();
        let lost: Vec<u64> = match scene {
            Scene::ThirdOfStores => stores.sample(&mut StdRng::seed_from_u64(1), self.world.stores.len() / 3),
            _ => stores.filter(|id| id % ZONES == 0).collect(),
        };
        let (mut broken, hopeless): (Vec<u64>, Vec<u64>) =
            self.world.lose(&lost).into_iter().partition(|id| self.world.has_majority(*id));
        let mut outcome =
            Outcome { repaired: broken.len(), without_majority: hopeless.len(), ..Outcome::default() };
        let mut killed_at = None;
        if scene == Scene::HalfOfWorkers {
            // Or a small repair would be over within the second in which it begins.
            self.rounds_per_s = 3;
        }
        while !broken.is_empty() {
            self.tick()?;
            broken.retain(|id| !self.world.is_whole(&self.metadata.state, *id, COPIES));
            let is_begun =
                self.metadata.state.shards_with_learner().next().is_some() || broken.len() < outcome.repaired;
            if scene == Scene::HalfOfWorkers && killed_at.is_none() && is_begun {
                self.dead.extend(self.workers.drain(..self.workers.len() / 2));
                (killed_at, self.rounds_per_s) = (Some(self.second), ROUNDS_PER_S_MAX);
            }
            if self.workers.iter().fold(0, |all, worker| all | worker.partitions()) == u64::MAX {
                outcome.taken_over_s = outcome.taken_over_s.or(killed_at.map(|at| self.second - at));
            }
        }
        Ok(outcome)
    }

    /// One second. True when anybody had something to do.
    fn tick(&mut self) -> Result<bool> {
        let now_ms = self.second * 1000;
        if self.second >= PATIENCE_S {
            return Err(
                format!("cluster control has not come to an end in {PATIENCE_S} virtual seconds").into()
            );
        }
        if self.second.is_multiple_of(RENEW_EVERY_S) {
            self.workers.iter().try_for_each(|worker| worker.renew(&mut self.metadata, now_ms))?;
        }
        self.second += 1;
        self.workers.iter_mut().try_for_each(|worker| worker.hear(&self.world, &self.metadata, now_ms))?;
        self.world.stores.values_mut().for_each(|store| store.changed.clear());
        let (mut busy, mut was_busy) = (vec![true; self.workers.len()], false);
        for round in 0..self.rounds_per_s {
            let now_ms = now_ms + 1 + round * 1000 / ROUNDS_PER_S_MAX;
            for (worker, is_busy) in self.workers.iter_mut().zip(&mut busy).filter(|(_, is_busy)| **is_busy) {
                *is_busy = worker.round(&mut self.world, &mut self.metadata, now_ms)?;
                was_busy |= *is_busy;
            }
        }
        Ok(was_busy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: Size = Size { shards: 600, tables: 150, stores: 30 };

    fn played(scene: Scene, size: Size, workers: usize) -> Outcome {
        play(scene, size, workers).expect("nothing is broken, and it comes to an end")
    }

    #[test]
    fn a_quiet_minute_looks_at_as_many_shards_and_sends_as_much_with_ten_times_the_shards() {
        let [few, many] =
            [SIZE, Size { shards: 6000, tables: 1500, ..SIZE }].map(|size| played(Scene::Quiet, size, 1));
        assert_eq!((few.spent.decisions, many.spent.decisions), (0, 0));
        assert_eq!(
            (few.spent.shards_looked_at, few.proposals),
            (many.spent.shards_looked_at, many.proposals)
        );
        assert!(many.spent.bytes <= few.spent.bytes * 11 / 10, "{few:?} {many:?}");
        assert!(few.spent.bytes / 60 / SIZE.stores < 200, "no answer has the address book: {few:?}");
    }

    #[test]
    fn four_workers_repair_a_zone_with_no_more_decisions_than_one() {
        let [one, four] = [1, 4].map(|workers| played(Scene::Zone, SIZE, workers));
        assert_eq!((one.repaired, four.repaired, four.without_majority), (360, 360, 0));
        assert!(four.spent.decisions <= one.spent.decisions * 11 / 10, "{one:?} {four:?}");
    }

    #[test]
    fn after_the_loss_of_a_third_of_the_stores_shards_without_a_majority_hold_up_no_others() {
        let outcome = played(Scene::ThirdOfStores, SIZE, 2);
        assert!(outcome.repaired > 0 && outcome.without_majority > 0, "{outcome:?}");
    }

    #[test]
    fn the_repair_that_half_of_the_workers_have_begun_is_finished_by_the_others() {
        let outcome = played(Scene::HalfOfWorkers, SIZE, 4);
        assert!(outcome.repaired == 360 && outcome.taken_over_s.is_some_and(|s| s > 0), "{outcome:?}");
    }
}
