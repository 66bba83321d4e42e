//! The schedule of faults and of operations that make replicas leave the fast path.

use super::clients::Clients;
use super::cluster::Cluster;
use super::network::{Condition, Route};
use super::{SECOND, Step};
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use undb_types::ShardId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Crash,
    /// All stores crash at once.
    PowerFailure,
    Freeze,
    HungSyncs,
    /// Such a crash usually finds writes that are not synced.
    HungSyncsThenCrash,
    FailedSyncs,
    FullDisk,
    StuckApplies,
    /// All routes to and from the store are blocked.
    Isolation,
    /// The routes either to or from the store are blocked.
    OneWayIsolation,
    /// The routes between the store and one other store are blocked.
    BrokenLink,
    /// The stores are divided into two random sides.
    Partition,
    SlowNetwork,
    LossyNetwork,
}

/// The kinds of fault, with their weights.
const KINDS: [(Kind, u32); 14] = [
    (Kind::Crash, 4),
    (Kind::PowerFailure, 1),
    (Kind::Freeze, 2),
    (Kind::HungSyncs, 6),
    (Kind::HungSyncsThenCrash, 6),
    (Kind::FailedSyncs, 1),
    (Kind::FullDisk, 4),
    (Kind::StuckApplies, 4),
    (Kind::Isolation, 4),
    (Kind::OneWayIsolation, 3),
    (Kind::BrokenLink, 5),
    (Kind::Partition, 2),
    (Kind::SlowNetwork, 3),
    (Kind::LossyNetwork, 4),
];

#[derive(Debug)]
struct Fault {
    kind: Kind,
    store: u64,
    routes: Vec<Route>,
    until: Step,
}

/// A fault that strikes a store while one of its replicas enters or leaves the fast path.
#[derive(Clone, Copy)]
enum Ambush {
    Waiting,
    Due { store: u64, at: Step },
}

pub(super) struct Faults {
    random: SmallRng,
    active: Vec<Fault>,
    ambush: Option<Ambush>,
}

impl Faults {
    pub fn new(seed: u64) -> Self {
        Self { random: SmallRng::seed_from_u64(seed), active: Vec::new(), ambush: None }
    }

    /// Ends the faults that are due, and may begin another fault or an operation.
    pub fn step(&mut self, cluster: &mut Cluster, clients: &mut Clients) {
        self.end_until(cluster, cluster.now);
        let shard = *cluster.shards.keys().choose(&mut self.random).expect("a shard");
        match self.random.random_range(0..8 * SECOND) {
            0..6 => {
                let store = self.choose_store(cluster, shard);
                self.begin(cluster, store);
            }
            6..9 => self.ambush = self.ambush.or(Some(Ambush::Waiting)),
            9..14 => {
                cluster.note(format!("shard {}: leave_fast_path", shard.0));
                clients.leave_fast_path(cluster, shard);
            }
            14..16 => {
                cluster.note(format!("shard {}: transfer", shard.0));
                clients.transfer_leader(cluster, shard);
            }
            16..22 => {
                cluster.note(format!("shard {}: purge", shard.0));
                clients.purge(cluster, shard);
            }
            22 => clients.begin_move(cluster, shard),
            _ => {}
        }
        self.continue_ambush(cluster);
    }

    /// Ends all faults, and restarts the stores on which a full disk has stopped a replica.
    pub fn heal(&mut self, cluster: &mut Cluster) {
        self.ambush = None;
        self.end_until(cluster, Step::MAX);
        let replicas = cluster.shards.keys().flat_map(|shard| cluster.running(*shard));
        let stopped = replicas.filter(|replica| replica.group.has_stopped_for_shortage());
        for store in stopped.map(|replica| replica.store).collect::<Vec<_>>() {
            cluster.crash(store);
            cluster.restart(store);
        }
    }

    /// Chooses the store of a group's leader in half of the cases.
    fn choose_store(&mut self, cluster: &Cluster, shard: ShardId) -> u64 {
        let any = *cluster.stores.keys().choose(&mut self.random).expect("a store");
        let prefers_leader: bool = self.random.random();
        cluster.leader(shard).filter(|_| prefers_leader).map_or(any, |leader| leader.store)
    }

    fn continue_ambush(&mut self, cluster: &mut Cluster) {
        if let Some(Ambush::Waiting) = self.ambush
            && let Some(store) = cluster.in_transition.iter().choose(&mut self.random)
        {
            let delay = *[0, 0, 0, 1, 2, 3, 4, 6, 8, 12].choose(&mut self.random).expect("a delay");
            self.ambush = Some(Ambush::Due { store: *store, at: cluster.now + delay });
        }
        if let Some(Ambush::Due { store, at }) = self.ambush
            && at <= cluster.now
        {
            self.ambush = None;
            cluster.count("faults during a change of owner");
            match self.random.random() {
                true => self.inject(cluster, Kind::Crash, store),
                false => self.begin(cluster, store),
            }
        }
    }

    fn begin(&mut self, cluster: &mut Cluster, store: u64) {
        let (kind, _) = *KINDS.choose_weighted(&mut self.random, |(_, weight)| *weight).expect("a kind");
        self.inject(cluster, kind, store);
    }

    fn inject(&mut self, cluster: &mut Cluster, kind: Kind, store: u64) {
        let stores: Vec<u64> = cluster.stores.keys().copied().collect();
        if kind == Kind::PowerFailure {
            return stores.into_iter().for_each(|store| self.inject(cluster, Kind::Crash, store));
        }
        let longest = *[SECOND / 4, 2 * SECOND, 4 * SECOND].choose(&mut self.random).expect("a duration");
        let until = cluster.now + self.random.random_range(1..longest);
        let fault = Fault { kind, store, routes: self.routes(kind, store, &stores), until };
        let condition = match kind {
            Kind::SlowNetwork => Condition::Slow(4 << self.random.random_range(0..6)),
            Kind::LossyNetwork => Condition::Lossy,
            _ if self.random.random() => Condition::Cut,
            _ => Condition::Stalled,
        };
        match fault.routes.is_empty() {
            true => cluster.note(format!("begin {kind:?} on store {store}")),
            false => {
                cluster.note(format!("begin {kind:?} of store {store}: {condition:?} {:?}", fault.routes))
            }
        }
        cluster.count(&format!("faults: {kind:?}"));
        fault.routes.iter().for_each(|route| cluster.network.set_condition(*route, Some(condition)));
        match (kind, cluster.process(store)) {
            (Kind::Crash, _) => cluster.crash(store),
            (Kind::FailedSyncs, Some(process)) => process.disk.fail_syncs(),
            _ => fault.set_active(cluster, true),
        }
        self.active.push(fault);
    }

    fn routes(&mut self, kind: Kind, store: u64, stores: &[u64]) -> Vec<Route> {
        let other =
            *stores.iter().filter(|other| **other != store).choose(&mut self.random).expect("a store");
        let (is_outgoing, sides): (bool, u64) = self.random.random();
        let is_affected = |&(from, to): &Route| match kind {
            Kind::Isolation | Kind::SlowNetwork => from == store || to == store,
            Kind::OneWayIsolation => store == if is_outgoing { from } else { to },
            Kind::BrokenLink => (from, to) == (store, other) || (from, to) == (other, store),
            Kind::Partition => (sides >> from) & 1 != (sides >> to) & 1,
            Kind::LossyNetwork => true,
            _ => false,
        };
        let all = stores.iter().flat_map(|from| stores.iter().map(|to| (*from, *to)));
        all.filter(|(from, to)| from != to).filter(is_affected).collect()
    }

    /// Where two faults overlap, the end of the first also ends the overlap.
    fn end_until(&mut self, cluster: &mut Cluster, until: Step) {
        for fault in self.active.extract_if(.., |fault| fault.until <= until) {
            cluster.note(format!("end {:?} on store {}", fault.kind, fault.store));
            fault.routes.iter().for_each(|route| cluster.network.set_condition(*route, None));
            fault.set_active(cluster, false);
            let ends_in_crash = matches!(fault.kind, Kind::FailedSyncs | Kind::HungSyncsThenCrash);
            if ends_in_crash {
                cluster.crash(fault.store);
            }
            if ends_in_crash || fault.kind == Kind::Crash {
                cluster.restart(fault.store);
            }
        }
    }
}

impl Fault {
    /// Switches a fault of a running process on or off.
    fn set_active(&self, cluster: &mut Cluster, is_active: bool) {
        let Some(process) = cluster.process(self.store) else { return };
        match self.kind {
            Kind::Freeze => process.is_frozen = is_active,
            Kind::HungSyncs | Kind::HungSyncsThenCrash => process.disk.is_hung = is_active,
            Kind::FullDisk => process.disk.set_full(is_active),
            Kind::StuckApplies => process.applies.set_closed(is_active),
            _ => {}
        }
    }
}
