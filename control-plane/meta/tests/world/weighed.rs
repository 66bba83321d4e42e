//! The cluster under test with shards that have bytes and load, planned as control plans: by what has changed.

use super::run::Run;
use rand::RngExt;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use undb_meta::DEFAULT_NAME;
use undb_meta::plan::{Action, Agenda, Plan};
use undb_proto::v1::{self, meta_command::Op};

pub struct Weighed {
    pub run: Run,
    pub agenda: Agenda,
    /// By shard; none: 0.
    pub bytes: BTreeMap<u64, u64>,
    /// Reads a second, by shard.
    pub load: BTreeMap<u64, u64>,
    /// By store; none: it does not say.
    pub capacity: BTreeMap<u64, u64>,
    /// Stores that say that their disks are slow.
    pub slow: Vec<u64>,
    /// Load is reported wrong by up to so much, and the load of a store so late.
    pub noise_percent: u64,
    pub delay_s: usize,
    served: VecDeque<BTreeMap<u64, u64>>,
    /// What was begun for balance, in order.
    pub moves: Vec<v1::Balance>,
    pub transfers: usize,
    pub plan: Plan,
}

impl Weighed {
    /// A store for each of `zones`.
    pub fn new(seed: u64, zones: &[&str]) -> Self {
        Self::of(Run::new(seed), zones)
    }

    pub fn of(run: Run, zones: &[&str]) -> Self {
        let mut weighed = Self {
            run,
            agenda: Agenda::default(),
            bytes: BTreeMap::new(),
            load: BTreeMap::new(),
            slow: Vec::new(),
            capacity: BTreeMap::new(),
            noise_percent: 0,
            delay_s: 0,
            served: VecDeque::new(),
            moves: Vec::new(),
            transfers: 0,
            plan: Plan::default(),
        };
        zones.iter().for_each(|zone| _ = weighed.add_store(zone));
        weighed
    }

    pub fn add_store(&mut self, zone: &str) -> u64 {
        let run = &mut self.run;
        run.addresses += 1;
        let op = v1::RegisterStore {
            uuid: format!("u{}", run.addresses),
            address: format!("h{}:1", run.addresses),
            zone: zone.into(),
            store_cluster: DEFAULT_NAME.into(),
            empty: true,
            ..Default::default()
        };
        let id = run.apply(Op::RegisterStore(op)).store.expect("registered").store_id;
        run.world.add_store(id);
        run.seen.registered(id, run.now_ms, run.settings.disconnected_ms);
        id
    }

    /// Gives its shards, once they serve.
    pub fn create_table(&mut self, name: &str, shards: u32) -> Vec<u64> {
        let before = self.shards();
        self.run.create_table(name, shards);
        self.settle(10);
        self.shards().into_iter().filter(|id| !before.contains(id)).collect()
    }

    pub fn settle(&mut self, seconds: u64) {
        (0..seconds).for_each(|_| self.second());
    }

    /// How many replicas and leaders are moved in so long.
    pub fn moved_in(&mut self, seconds: u64) -> usize {
        let before = self.moves.len() + self.transfers;
        self.settle(seconds);
        self.moves.len() + self.transfers - before
    }

    pub fn second(&mut self) {
        self.run.now_ms += 1000;
        self.run.world.tick();
        self.report();
        let run = &mut self.run;
        self.plan = self.agenda.plan(&run.state, &run.seen, &run.settings, run.now());
        let mut taken = BTreeSet::new();
        for task in self.plan.tasks.iter().filter(|task| taken.insert(task.action.subject())) {
            match task.action {
                Action::Balance(op) => self.moves.push(op),
                Action::TransferLeader { .. } => self.transfers += 1,
                _ => {}
            }
            run.execute(task.clone());
        }
    }

    fn report(&mut self) {
        let mut served = BTreeMap::new();
        for id in self.stores().into_iter().filter(|id| self.run.world.stores[id].up).collect::<Vec<_>>() {
            let mut reports = self.run.world.reports(id);
            for report in &mut reports {
                let shard_id = report.shard.as_ref().map_or(0, |shard| shard.shard_id);
                report.live_bytes =
                    self.bytes.get(&shard_id).copied().filter(|_| report.last_index > 0).unwrap_or(0);
                let percent =
                    self.run.random.random_range(100 - self.noise_percent..=100 + self.noise_percent);
                let reads =
                    self.load.get(&shard_id).filter(|_| report.is_leader).map(|load| load * percent / 100);
                report.load = reads.map(|reads_per_s| v1::ShardLoad { reads_per_s, ..Default::default() });
                *served.entry(id).or_default() += reads.unwrap_or(0);
            }
            let live_bytes = reports.iter().map(|report| report.live_bytes).sum();
            let said = if self.delay_s == 0 { Some(&served) } else { self.served.front() };
            let capacity_bytes = self.capacity.get(&id).copied().unwrap_or(0);
            let run = &mut self.run;
            run.seen.note_report(id, run.now_ms, run.settings.disconnected_ms, reports).stats =
                v1::StoreStats {
                    live_bytes,
                    load_per_s: said.and_then(|said| said.get(&id)).copied().unwrap_or(0),
                    capacity_bytes,
                    disk_slow: self.slow.contains(&id),
                    free_bytes: capacity_bytes.saturating_sub(live_bytes),
                    ..Default::default()
                };
        }
        self.served.push_back(served);
        self.served.drain(..self.served.len().saturating_sub(self.delay_s));
    }

    pub fn stores(&self) -> Vec<u64> {
        self.run.world.stores.keys().copied().collect()
    }

    pub fn shards(&self) -> Vec<u64> {
        self.run.world.groups.keys().copied().collect()
    }

    pub fn stores_of(&self, shard_id: u64) -> Vec<u64> {
        self.run.world.groups[&shard_id].shard.replicas.iter().map(|r| r.store_id).collect()
    }

    pub fn leader_of(&self, shard_id: u64) -> u64 {
        let group = &self.run.world.groups[&shard_id];
        group.shard.replicas.iter().find(|r| r.replica_id == group.leader).map_or(0, |r| r.store_id)
    }

    /// For each store, the sum over the shards that it holds.
    pub fn held(&self, weight: impl Fn(u64) -> u64) -> Vec<u64> {
        self.run
            .world
            .stores
            .values()
            .map(|store| store.replicas.values().map(|id| weight(*id)).sum())
            .collect()
    }

    /// The same over those that it leads.
    pub fn led(&self, weight: impl Fn(u64) -> u64) -> Vec<u64> {
        let led =
            |store| self.shards().into_iter().filter(|id| self.leader_of(*id) == store).map(&weight).sum();
        self.stores().into_iter().map(led).collect()
    }

    pub fn bytes_by_store(&self) -> Vec<u64> {
        self.held(|id| self.bytes.get(&id).copied().unwrap_or(0))
    }

    pub fn load_by_store(&self) -> Vec<u64> {
        self.led(|id| self.load.get(&id).copied().unwrap_or(0))
    }
}
