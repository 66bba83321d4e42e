//! Opens, reopens and closes replicas: the tree, the state machine and the Raft group of each.

use super::apply::machine::{Care, ShardMachine, to_io};
use super::apply::witness::Witness;
use super::locks::LockQueue;
use super::mend::ValueRepair;
use super::read::barrier::BarrierGate;
use super::registry::ReplicaRegistry;
use super::write::batcher::Bounds;
use super::write::writer::{Writer, WriterParts};
use super::{Open, Replica};
use crate::admission::Intake;
use crate::common::config::{Config, ReadBarrier};
use crate::common::lifecycle::Lifecycle;
use crate::common::meters::Meters;
use crate::common::rules::SafetyRules;
use crate::directory::{Descriptor, ReplicaState};
use crate::protocol::Answer;
use crate::protocol::wire::raft_error;
use crate::storage::disk_gate::DiskGate;
use crate::storage::home::Home;
use crate::storage::staging::Staging;
use crate::storage::trash::Trash;
use crate::storage::{engine_kind, log_is_empty};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use undb_engine::Engine;
use undb_engine::shard::{HistoryBudget, Shard, ShardOptions};
use undb_engine::tree::Tree;
use undb_log::Log;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_raft::{Barrier, Host, RaftError};
use undb_types::{GroupId, KeyRange, ReplicaId, ShardId};

/// Opens and closes replicas. A replica refers back to it only weakly, so that a stopped store is freed.
pub struct ReplicaFactory {
    pub config: Arc<Config>,
    pub meters: Arc<Meters>,
    pub lifecycle: Arc<Lifecycle>,
    pub home: Arc<Home>,
    pub disk: Arc<DiskGate>,
    pub staging: Arc<Staging>,
    pub trash: Arc<Trash>,
    pub log: Log,
    pub engine: Arc<Engine>,
    pub host: Host,
    pub intake: Arc<Intake>,
    pub history: Arc<HistoryBudget>,
    pub rules: Arc<SafetyRules>,
    pub replicas: Arc<ReplicaRegistry>,
    pub repair: Arc<ValueRepair>,
    /// Slices that are held for comparisons.
    pub slices: Arc<Semaphore>,
}

impl ReplicaFactory {
    /// Opens what a descriptor names; a replica that cannot be opened is there, faulty.
    pub async fn open_replica(self: &Arc<Self>, descriptor: Descriptor) -> Arc<Replica> {
        let range = match descriptor.range() {
            Ok(range) => range,
            Err(why) => return Arc::new(Replica::faulty(descriptor, KeyRange::all(), why)),
        };
        if let Some(tree) = self.empty_heir(&descriptor).await {
            return Arc::new(Replica::waiting(descriptor, range, tree));
        }
        let replica = match self.open_parts(&descriptor).await {
            Ok(open) => Replica::open(descriptor, range, open),
            Err(OpenError { why, is_shortage }) => {
                tracing::error!(group = %descriptor.group(), why, in_status = true, "failed to open a replica");
                let passes = self.disk.is_full() || is_shortage;
                let replica = Replica::faulty(descriptor, range, why);
                replica.set_retry(passes);
                replica
            }
        };
        Arc::new(replica)
    }

    /// Tree, machine, group and the paths to them.
    async fn open_parts(self: &Arc<Self>, descriptor: &Descriptor) -> Result<Open, OpenError> {
        let id = descriptor.group();
        let kind = engine_kind(&descriptor.engine, &self.config)?;
        // IMPORTANT: a voter that has forgotten its votes could elect a second leader.
        if descriptor.state == ReplicaState::Started && log_is_empty(&self.log, id) {
            let why = "its Raft log is missing: the replica must be replaced";
            let refusal = crate::protocol::wire::intercepted(v1::Rule::LostLog, ErrorCode::Corruption, why);
            self.rules.note_stop(&refusal);
            self.rules.by_rule(Err(refusal)).map_err(|refusal| refusal.message)?;
        }
        let engine = self.engine.clone();
        let threshold = descriptor.threshold();
        let options = ShardOptions { version_base: descriptor.version_base };
        let (user_bytes, care) = (self.meters.user_bytes.clone(), self.care(id));
        let (is_heir, history) = (descriptor.parent.is_some(), self.history.clone());
        let notes = self.replicas.notes.clone();
        let asked = Box::new(move || notes.note(id.shard.0));
        let witness = Witness::new(self.slices.clone(), descriptor.outvoted_key(), asked);
        let machine = tokio::task::spawn_blocking(move || {
            let tree = engine.open_tree(id, kind, threshold).map_err(|e| to_io(e.into()))?;
            // IMPORTANT: before its group runs. Its own log does not have what it has inherited.
            if is_heir && tree.durable().is_none() {
                tree.flush().map_err(|e| to_io(e.into()))?;
            }
            let shard = Shard::open_with_history(tree, options, history).map_err(to_io)?;
            ShardMachine::open(shard, user_bytes, care, witness)
        });
        let machine = Arc::new(machine.await.map_err(|e| e.to_string())??);
        let group = self.host.open(id, machine.clone()).await?;
        let limits = &self.config.limits;
        let locks = LockQueue::new(machine.clone(), self.meters.clone(), self.lifecycle.closing.clone());
        let parts = WriterParts {
            locks: locks.clone(),
            tasks: self.lifecycle.tasks.clone(),
            log: self.log.clone(),
            engine: self.engine.clone(),
            host: self.host.clone(),
            disk: self.disk.clone(),
            throttle: self.intake.throttle.clone(),
            admission: self.intake.admission.clone(),
            large: self.intake.large.clone(),
            budget: self.intake.budget.clone(),
            meters: self.meters.clone(),
            bounds: Bounds {
                commands: limits.entry_commands,
                bytes: limits.entry_bytes,
                queue: limits.shard_queue,
            },
            in_flight_max: limits.entries_in_flight,
        };
        let kind = match self.config.raft.reads {
            ReadBarrier::Lease => Barrier::Lease,
            ReadBarrier::ReadIndex => Barrier::ReadIndex,
        };
        Ok(Open {
            joining: Default::default(),
            lacks_quorum: Default::default(),
            lease_holders: Default::default(),
            writer: Writer::new(group.clone(), parts, descriptor.ttl_ms, machine.options.clone()),
            barrier: BarrierGate::new(group.clone(), kind, self.lifecycle.tasks.clone()),
            stale: Default::default(),
            turns: Default::default(),
            transactions: Default::default(),
            locks,
            group,
            machine,
        })
    }

    /// What the machine of a replica may ask for. Called on threads that may block.
    fn care(self: &Arc<Self>, id: GroupId) -> Care {
        let (factory, engine) = (Arc::downgrade(self), self.engine.clone());
        let mend = move |keys| {
            // While it is being opened there is no group yet through which to ask.
            let replica =
                factory.upgrade().and_then(|factory| factory.replicas.get(id.shard.0).map(|r| (factory, r)));
            let Some((factory, replica)) = replica.filter(|(_, replica)| replica.id == id) else {
                return false;
            };
            let Ok(open) = replica.serving() else { return false };
            Handle::try_current()
                .is_ok_and(|runtime| runtime.block_on(factory.repair.mend(&replica, &open, keys)))
        };
        let trees = self.engine.clone();
        let heir = move |split: &v1::SplitEntry| {
            let ours = split.heirs.iter().find(|pair| pair.parent == id.replica.0)?;
            trees.tree(GroupId { shard: ShardId(split.shard_id), replica: ReplicaId(ours.heir) })
        };
        let factory = Arc::downgrade(self);
        let has_heir = move |entry: &v1::ReshapeEntry| {
            factory.upgrade().is_some_and(|factory| factory.replicas.has_heir(id, entry))
        };
        let (factory, runtime) = (Arc::downgrade(self), Handle::current());
        let reshaped = move |right: Option<u64>| {
            let Some(factory) = factory.upgrade() else { return };
            factory.replicas.notes.note(id.shard.0);
            let Some(heir) = right.and_then(|shard| factory.replicas.get(shard)) else { return };
            let _inside = runtime.enter();
            let tasks = factory.lifecycle.tasks.clone();
            tasks.spawn("open heir", async move {
                factory.open_heir(&heir).await;
            });
        };
        Care {
            mend: Box::new(mend),
            abandon: Box::new(move || engine.abandon(id)),
            heir: Box::new(heir),
            has_heir: Box::new(has_heir),
            reshaped: Box::new(reshaped),
            staged: (self.staging.clone(), id),
            engine: self.engine.clone(),
        }
    }

    pub async fn open_again(self: &Arc<Self>, replica: &Arc<Replica>) -> Result<(), String> {
        self.open_again_after(replica, std::future::ready(Ok(()))).await
    }

    /// Closes a replica, does something that needs it closed, and opens it whatever came of that.
    pub async fn open_again_after(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        meanwhile: impl Future<Output = Result<(), undb_raft::RaftError>>,
    ) -> Result<(), String> {
        // Not `changing`: applying again what was not flushed may take long, and orders for other replicas go on.
        let _one_at_a_time = replica.opening.lock().await;
        if self.replicas.get(replica.id.shard.0).is_none_or(|there| !Arc::ptr_eq(&there, replica)) {
            return Ok(());
        }
        let descriptor = replica.descriptor.lock().clone();
        self.host.close(replica.id).await.map_err(|e| e.to_string())?;
        let done = meanwhile.await;
        replica.reopen(self.open_parts(&descriptor).await.map_err(|error| error.why)?);
        self.replicas.notes.note(replica.id.shard.0);
        tracing::info!(group = %replica.id, "replica serves again");
        done.map_err(|e| e.to_string())
    }

    pub async fn make_replica(self: &Arc<Self>, descriptor: Descriptor) -> Result<Arc<Replica>, v1::Error> {
        // The descriptor first: what has no descriptor is garbage of a crash, and may go.
        self.home.write_descriptor(descriptor.clone()).await?;
        let replica = self.open_replica(descriptor).await;
        self.replicas.insert(replica.clone());
        tracing::info!(group = %replica.id, "replica created");
        Ok(replica)
    }

    /// From here an empty log is a fault. Only under `changing`.
    pub async fn mark_started(&self, replica: &Arc<Replica>) -> Answer {
        let descriptor = {
            let mut descriptor = replica.descriptor.lock();
            descriptor.state = ReplicaState::Started;
            descriptor.clone()
        };
        self.home.write_descriptor(descriptor).await
    }

    /// Closes a destroyed replica and removes its data, or leaves its tree to the trash. Also ends what a crash cut off.
    pub async fn bury(&self, tombstone: &Descriptor) -> Answer {
        let id = tombstone.group();
        let internal = |message: String| wire_error(ErrorCode::Internal, message);
        self.host.close(id).await.map_err(raft_error)?;
        let (engine, log) = (self.engine.clone(), self.log.clone());
        let is_kept = tombstone.trash.is_some();
        let buried = tokio::task::spawn_blocking(move || {
            // What is not flushed would be gone with its log. A tree that cannot be flushed is not kept.
            let is_kept = is_kept && engine.run_transfer(|| engine.flush_tree(id)).is_ok();
            if !is_kept {
                engine.drop_tree(id).map_err(|e| e.to_string())?;
            }
            let (sender, receiver) = std::sync::mpsc::channel();
            log.drop_group(
                id,
                Box::new(move |done| {
                    let _gone = sender.send(done);
                }),
            );
            receiver.recv().map_err(|e| e.to_string())?.map(|()| is_kept).map_err(|e| e.to_string())
        });
        if buried.await.map_err(|e| internal(e.to_string()))?.map_err(internal)? {
            self.trash.note(tombstone);
        }
        Ok(())
    }

    /// The tree of an heir that has nothing yet, made if it is not there; none: it is no such replica, or does not open.
    async fn empty_heir(&self, descriptor: &Descriptor) -> Option<Arc<dyn Tree>> {
        descriptor.parent.as_ref()?;
        let (engine, kind) = (self.engine.clone(), engine_kind(&descriptor.engine, &self.config).ok()?);
        let (id, threshold) = (descriptor.group(), descriptor.threshold());
        let tree =
            tokio::task::spawn_blocking(move || engine.open_tree(id, kind, threshold)).await.ok()?.ok()?;
        tree.applied().log_id.is_none().then_some(tree)
    }

    /// Opens an heir if its time has come. True: it is none that waits any more.
    pub async fn open_heir(self: &Arc<Self>, heir: &Arc<Replica>) -> bool {
        let _one_at_a_time = heir.opening.lock().await;
        let is_here = self.replicas.get(heir.id.shard.0).is_some_and(|there| Arc::ptr_eq(&there, heir));
        let Some(tree) = heir.unborn().filter(|_| is_here) else { return true };
        let descriptor = heir.descriptor.lock().clone();
        if tree.applied().log_id.is_none() && !self.has_parent_passed(heir, &descriptor).await {
            return false;
        }
        match self.open_parts(&descriptor).await {
            Ok(open) => heir.reopen(open),
            Err(error) => {
                heir.set_retry(self.disk.is_full() || error.is_shortage);
                self.replicas.quarantine(heir, &error.why);
            }
        }
        self.replicas.notes.note(heir.id.shard.0);
        true
    }

    /// True when the parent will never apply the split from now on.
    async fn has_parent_passed(&self, replica: &Replica, heir: &Descriptor) -> bool {
        let Some(parent) = heir.parent.as_ref().filter(|_| self.lifecycle.has_opened.load(Ordering::Acquire))
        else {
            return false;
        };
        // One that is being destroyed may still be applying.
        let _not_half_gone = self.replicas.changing(parent.shard_id).lock().await;
        let there =
            self.replicas.get(parent.shard_id).filter(|there| there.id.replica.0 == parent.replica_id);
        let fault = there.as_ref().filter(|there| !there.may_pass()).and_then(|there| there.fault());
        let fault =
            fault.map(|why| format!("the replica that it was to be split from does not serve: {why}"));
        if std::mem::replace(&mut *replica.parents_fault.lock(), fault.clone()) != fault {
            self.replicas.notes.note(heir.shard_id);
        }
        there.is_none_or(|there| there.serving().is_ok() && there.shape().version >= heir.epoch_version)
    }
}

/// Why a replica could not be opened.
pub struct OpenError {
    pub why: String,
    /// True if disk space or file descriptors have run out, so that a later attempt may succeed.
    pub is_shortage: bool,
}

impl From<String> for OpenError {
    fn from(why: String) -> Self {
        Self { why, is_shortage: false }
    }
}

impl From<io::Error> for OpenError {
    fn from(error: io::Error) -> Self {
        Self { why: error.to_string(), is_shortage: undb_vfs::is_shortage(&error) }
    }
}

impl From<RaftError> for OpenError {
    fn from(error: RaftError) -> Self {
        Self { why: error.to_string(), is_shortage: matches!(error, RaftError::Shortage(_)) }
    }
}
