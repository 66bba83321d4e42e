//! One replica on this store: open and serving, or faulty and why.

pub(crate) mod apply;
pub(crate) mod changed;
pub(crate) mod clock_bound;
pub(crate) mod factory;
pub(crate) mod key_fence;
pub(crate) mod lease_holders;
pub(crate) mod load;
pub(crate) mod locks;
pub(crate) mod mend;
mod middle;
pub(crate) mod opening;
pub(crate) mod read;
pub(crate) mod registry;
pub(crate) mod response;
pub(crate) mod restore_fence;
pub(crate) mod rollback;
pub(crate) mod router;
mod set_aside;
pub(crate) mod site;
pub(crate) mod successor;
pub(crate) mod transactions;
pub(crate) mod write;

use crate::directory::Descriptor;
use apply::machine::ShardMachine;
use lease_holders::LeaseHolders;
use load::Load;
use locks::LockQueue;
use middle::Middle;
use parking_lot::{Mutex, RwLock};
use read::barrier::BarrierGate;
use read::stale::StaleGate;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;
use transactions::Activity;
use undb_engine::shard::Shape;
use undb_engine::tree::Tree;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_raft::{Group, GroupStatus, Member};
use undb_types::{GroupId, KeyRange, Partitioning};
use write::turns::Turns;
use write::writer::Writer;

/// Opening a replica writes: on a disk that is still full that is not for every pass.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// A group that stops again so soon is faulty.
const REOPEN_AFTER: Duration = Duration::from_secs(600);

/// A replica that this store keeps.
pub struct Replica {
    /// Its log and tree.
    pub id: GroupId,
    /// When it was made, or found at the start.
    pub since: Instant,
    /// As it was made, or as it was when it served last. Leaf lock.
    known: RwLock<Arc<Shape>>,
    /// The bytes that it had when no key was found to split it at. Leaf lock.
    pub unsplittable_bytes: Mutex<Option<u64>>,
    pub middle: Middle,
    /// While it waits for a split: why its parent will not apply that. Leaf lock.
    pub parents_fault: Mutex<Option<String>>,
    /// It has come of a split, and has not heard of a leader yet.
    awaits_first_leader: AtomicBool,
    /// How its keys are encoded.
    pub partitioning: Partitioning,
    /// What is on disk of it. Leaf lock.
    pub descriptor: Mutex<Descriptor>,
    // Leaf lock; clones are taken out.
    serving: RwLock<Serving>,
    caught_up: AtomicBool,
    /// The last term in which it was seen to lead.
    led_term: AtomicU64,
    /// The fault may pass: a full disk.
    retry: AtomicBool,
    /// When it was opened last. Leaf lock.
    tried: Mutex<Option<Instant>>,
    /// Held while it is opened again, and while it is destroyed. Rank: before `Shards::changing`.
    pub opening: tokio::sync::Mutex<()>,
    /// Held during a forced recovery. It is taken before `opening`.
    pub forcing: tokio::sync::Mutex<()>,
    /// The last one that control has asked for (`compare/whole.rs`). Leaf lock.
    pub comparison: Mutex<Option<v1::Comparison>>,
    /// What it is asked.
    pub load: Arc<Load>,
}

#[derive(Clone)]
enum Serving {
    Open(Arc<Open>),
    Faulty(String),
    /// The right half of a split, with its tree (`reshape/heir.rs`).
    Unborn(Arc<dyn Tree>),
}

/// A replica that takes part in its group.
pub struct Open {
    /// The consensus group.
    pub group: Group,
    /// The state.
    pub machine: Arc<ShardMachine>,
    /// The write path.
    pub writer: Writer,
    /// The turns at its keys, and the writes that wait for them.
    pub turns: Turns,
    /// The requests that wait for the locks of transactions.
    pub locks: Arc<LockQueue>,
    /// What it is doing for transactions.
    pub transactions: Activity,
    /// The read path.
    pub barrier: BarrierGate,
    /// That of reads that allow staleness.
    pub stale: StaleGate,
    /// Held while a member is added, and while a bulk load is committed: that member would not have its files.
    pub joining: tokio::sync::Mutex<()>,
    /// This replica leads, but has not heard a quorum lately. The maintenance loop sets it.
    pub lacks_quorum: AtomicBool,
    /// The backups for which the shard records its changes. The lock is held while the lease starts or ends.
    pub lease_holders: tokio::sync::Mutex<LeaseHolders>,
}

impl Replica {
    /// One that serves.
    pub fn open(descriptor: Descriptor, range: KeyRange, open: Open) -> Self {
        Self::new(descriptor, range, Serving::Open(Arc::new(open)))
    }

    /// One that does not, and why.
    pub fn faulty(descriptor: Descriptor, range: KeyRange, why: String) -> Self {
        Self::new(descriptor, range, Serving::Faulty(why))
    }

    /// One that waits for a split.
    pub fn waiting(descriptor: Descriptor, range: KeyRange, tree: Arc<dyn Tree>) -> Self {
        Self::new(descriptor, range, Serving::Unborn(tree))
    }

    fn new(descriptor: Descriptor, range: KeyRange, serving: Serving) -> Self {
        let (version, version_base) = (descriptor.epoch_version, descriptor.version_base);
        Self {
            id: descriptor.group(),
            since: Instant::now(),
            known: RwLock::new(Arc::new(Shape { range, version, version_base, is_frozen: false })),
            unsplittable_bytes: Mutex::default(),
            middle: Default::default(),
            parents_fault: Mutex::default(),
            awaits_first_leader: AtomicBool::new(matches!(serving, Serving::Unborn(_))),
            partitioning: if descriptor.hash { Partitioning::Hash } else { Partitioning::Range },
            descriptor: Mutex::new(descriptor),
            serving: RwLock::new(serving),
            caught_up: AtomicBool::new(false),
            led_term: AtomicU64::new(0),
            retry: AtomicBool::new(false),
            tried: Mutex::default(),
            opening: tokio::sync::Mutex::default(),
            forcing: tokio::sync::Mutex::default(),
            comparison: Mutex::default(),
            load: Arc::default(),
        }
    }

    /// What serves it, or the refusal of one that does not.
    pub fn serving(&self) -> Result<Arc<Open>, v1::Error> {
        match &*self.serving.read() {
            Serving::Open(open) => Ok(open.clone()),
            Serving::Faulty(why) => Err(wire_error(ErrorCode::Unavailable, why.clone())),
            Serving::Unborn(_) => Err(crate::protocol::wire::reshaping()),
        }
    }

    /// Refuses clients if all other replicas have outvoted this one. That includes writes, whose results depend on its records.
    pub fn refuse_if_outvoted(&self) -> Result<(), v1::Error> {
        let open = match &*self.serving.read() {
            Serving::Open(open) if open.machine.witness.is_outvoted() => open.clone(),
            _ => return Ok(()),
        };
        if open.group.leads() {
            let why = "this replica differs from all others, and is handing its leadership over";
            return Err(wire_error(ErrorCode::NotLeader, why));
        }
        Err(crate::protocol::wire::raft_error(open.group.not_leader()))
    }

    /// True while the right half of a split has its first election, which takes moments.
    pub fn elects_first_leader(&self) -> bool {
        if !self.awaits_first_leader.load(Ordering::Relaxed) {
            return false;
        }
        let elects =
            self.serving().map_or(self.unborn().is_some(), |open| open.group.status().leader.is_none());
        self.awaits_first_leader.fetch_and(elects, Ordering::Relaxed) && elects
    }

    /// Its tree, while it waits for a split.
    pub fn unborn(&self) -> Option<Arc<dyn Tree>> {
        match &*self.serving.read() {
            Serving::Unborn(tree) => Some(tree.clone()),
            Serving::Open(_) | Serving::Faulty(_) => None,
        }
    }

    /// Its keys and the version of that, as far as it has applied its log.
    pub fn shape(&self) -> Arc<Shape> {
        let applied = match &*self.serving.read() {
            Serving::Open(open) => open.machine.shard().shape(),
            Serving::Faulty(_) | Serving::Unborn(_) => None,
        };
        applied.unwrap_or_else(|| self.known.read().clone())
    }

    /// Why it does not serve.
    pub fn fault(&self) -> Option<String> {
        match &*self.serving.read() {
            Serving::Open(_) | Serving::Unborn(_) => None,
            Serving::Faulty(why) => Some(why.clone()),
        }
    }

    /// Stops serving for good, or until it is opened again; what waits is refused.
    pub fn quarantine(&self, why: &str) {
        let shape = self.shape();
        *self.known.write() = shape;
        let before = std::mem::replace(&mut *self.serving.write(), Serving::Faulty(why.to_string()));
        if let Serving::Open(open) = before {
            open.writer.refuse_all(&wire_error(ErrorCode::Unavailable, why));
        }
    }

    /// Says whether its fault may pass by itself.
    pub fn set_retry(&self, retry: bool) {
        self.retry.store(retry, Ordering::Relaxed);
    }

    /// True while it is faulty and that may pass by itself.
    pub fn may_pass(&self) -> bool {
        self.retry.load(Ordering::Relaxed) && self.serving().is_err()
    }

    /// True once for each term in which it leads.
    pub fn begins_to_lead(&self, term: u64) -> bool {
        self.led_term.swap(term, Ordering::Relaxed) != term
    }

    /// True when opening it again makes sense now; then it counts as tried.
    pub fn retry(&self) -> bool {
        if !self.retry.load(Ordering::Relaxed) {
            return false;
        }
        let mut tried = self.tried.lock();
        let due = tried.is_none_or(|at| at.elapsed() >= RETRY_AFTER);
        if due {
            *tried = Some(Instant::now());
        }
        due
    }

    /// Serves again; what waited for the group before is refused.
    pub fn reopen(&self, open: Open) {
        let before = std::mem::replace(&mut *self.serving.write(), Serving::Open(Arc::new(open)));
        if let Serving::Open(open) = before {
            open.writer
                .refuse_all(&wire_error(ErrorCode::RecoveryInProgress, "the replica was opened again"));
        }
    }

    /// True when a group that stopped may be opened again before anybody is told: not if that was tried lately.
    pub fn may_reopen(&self) -> bool {
        let mut tried = self.tried.lock();
        let may = tried.is_none_or(|at| at.elapsed() >= REOPEN_AFTER);
        *tried = Some(Instant::now());
        may
    }

    /// True once it has been as far as its group was known to be, since the start.
    pub fn caught_up(&self) -> bool {
        if self.caught_up.load(Ordering::Relaxed) {
            return true;
        }
        let Ok(open) = self.serving() else { return false };
        self.has_caught_up(&open.group.status())
    }

    /// IMPORTANT: what is committed here is no measure, a replica that lacks a million entries has applied
    /// all of that; nor is the leader of the last vote. What a leader said since the start is.
    fn has_caught_up(&self, status: &GroupStatus) -> bool {
        let committed = status.cluster_committed.map(|id| id.index);
        let reached = committed.is_some() && status.applied.map(|id| id.index) >= committed;
        self.caught_up.fetch_or(reached, Ordering::Relaxed) || reached
    }

    /// The shard as this replica has applied it.
    pub fn shard(&self) -> v1::Shard {
        match self.serving() {
            Ok(open) => self.shard_at(open.machine.conf(), &open.group.status()),
            Err(_) => self.shard_with(0, Vec::new()),
        }
    }

    /// The same for a client; none: it has nothing yet, and may be for a split that never happens.
    pub fn route(&self) -> Option<v1::Shard> {
        let Some(tree) = self.unborn() else {
            return Some(self.shard()).filter(|shard| !shard.replicas.is_empty());
        };
        tree.applied().log_id?;
        let voter =
            |(replica_id, store_id)| v1::Replica { replica_id, store_id, role: v1::Role::Voter as i32 };
        let members = self.descriptor.lock().parent.clone()?.members;
        Some(self.shard_with(1, members.into_iter().map(voter).collect()))
    }

    fn shard_at(&self, conf: u64, status: &GroupStatus) -> v1::Shard {
        let member = |role: v1::Role| {
            move |(id, m): (&u64, &Member)| v1::Replica {
                replica_id: *id,
                store_id: m.store,
                role: role as i32,
            }
        };
        let voters = status.voters.iter().map(member(v1::Role::Voter));
        let learners = status.learners.iter().map(member(v1::Role::Learner));
        self.shard_with(conf, voters.chain(learners).collect())
    }

    fn shard_with(&self, conf: u64, replicas: Vec<v1::Replica>) -> v1::Shard {
        let shape = self.shape();
        let descriptor = self.descriptor.lock();
        v1::Shard {
            shard_id: descriptor.shard_id,
            table_id: descriptor.table_id,
            range: Some(shape.range.clone().into()),
            epoch: Some(v1::Epoch { version: shape.version, conf }),
            replicas,
            version_base: descriptor.version_base,
        }
    }

    /// What it says of itself in heartbeats.
    pub fn report(&self) -> v1::ReplicaReport {
        let replica_id = self.id.replica.0;
        let open = match self.serving() {
            Ok(open) => open,
            Err(_) => {
                let (shard, fault) = (
                    Some(self.shard()),
                    self.fault().or_else(|| self.parents_fault.lock().clone()).unwrap_or_default(),
                );
                // It may have opened this moment, and is then said to be a little younger than it is.
                let (is_unborn, catching_up) = (fault.is_empty(), fault.is_empty());
                return v1::ReplicaReport {
                    shard,
                    replica_id,
                    is_damaged: !fault.is_empty() && !self.may_pass(),
                    fault,
                    is_unborn,
                    catching_up,
                    ..Default::default()
                };
            }
        };
        let status = open.group.status();
        // IMPORTANT: before the counts, or a load that ends in between would be in neither.
        let loading_bytes = open.machine.loading_bytes();
        let stats = open.machine.shard().stats();
        let options = *open.machine.options.lock();
        let shard = self.shard_at(open.machine.conf(), &status);
        // IMPORTANT: after the options. A purge relies on a report with its fence to show every earlier commit record.
        let (participant_table_ids, home_table_ids) =
            if status.is_leader { open.transaction_partners(shard.table_id) } else { Default::default() };
        let (has_forgotten, has_diverged) = (open.group.has_forgotten(), open.group.has_diverged());
        v1::ReplicaReport {
            shard: Some(shard),
            replica_id,
            term: status.term,
            leader_replica_id: status.leader.unwrap_or(0),
            last_index: status.last_index.unwrap_or(0),
            committed_index: status.committed.map_or(0, |id| id.index),
            applied_index: status.applied.map_or(0, |id| id.index),
            is_leader: status.is_leader,
            peers: peers(&status),
            joint: status.joint,
            is_unborn: false,
            // To find that out takes a pass over all of it.
            is_unsplittable: self
                .unsplittable_bytes
                .lock()
                .is_some_and(|then| stats.bytes.abs_diff(then) <= then / 16),
            is_frozen: self.shape().is_frozen,
            live_keys: stats.keys,
            live_bytes: stats.bytes.max(loading_bytes),
            load: self.load.said(),
            share: self.load.share(),
            locks: open.transactions.report(),
            participant_table_ids,
            home_table_ids,
            time_ms: stats.now_ms,
            stamp: open.machine.shard().attempt_clock(),
            voters_outgoing: half(&status, 0),
            voters_incoming: half(&status, 1),
            change_pending: status.is_leader && !status.config_committed,
            catching_up: !self.has_caught_up(&status) || has_forgotten || has_diverged,
            has_forgotten,
            has_diverged,
            is_outvoted: open.machine.witness.is_outvoted(),
            has_differing_checksums: status.is_leader && open.machine.witness.has_difference(),
            comparison: self.comparison.lock().clone().filter(|_| status.is_leader),
            options_revision: options.revision,
            options: status.is_leader.then(|| options.reported(open.machine.shard())).flatten(),
            // Said at once; whether it can be opened again shows later.
            fault: status.fatal.unwrap_or_default(),
            is_damaged: false,
        }
    }
}

/// One half of a joint configuration; empty when it is not joint.
fn half(status: &GroupStatus, which: usize) -> Vec<u64> {
    let joint = status.configs.get(which).filter(|_| status.joint);
    joint.map(|voters| voters.iter().copied().collect()).unwrap_or_default()
}

fn peers(status: &GroupStatus) -> Vec<v1::PeerProgress> {
    let progress = |peer: &undb_raft::PeerStatus| v1::PeerProgress {
        replica_id: peer.replica,
        match_index: peer.matched.unwrap_or(0),
        last_ack_ms_ago: peer.ack_age.map_or(u64::MAX, |age| age.as_millis() as u64),
        asleep_on_store_id: if peer.is_asleep { peer.store } else { 0 },
        is_stalled: peer.is_stalled,
    };
    status.peers.iter().map(progress).collect()
}
