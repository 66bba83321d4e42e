//! What all parts of one store share: who it is, its replicas, its log and engine.

use crate::compare::Witness;
use crate::config::{Config, ReadBarrier};
use crate::control::addresses::Addresses;
use crate::directory::{Descriptor, ReplicaState};
use crate::error::StoreError;
use crate::kv::barrier::BarrierGate;
use crate::kv::batcher::Bounds;
use crate::kv::locks::LockQueue;
use crate::kv::writer::{Writer, WriterParts};
use crate::meters::Meters;
use crate::parts::{Home, Intake, Lifecycle, Names, Shards};
use crate::replica::machine::{Care, ShardMachine, to_io};
use crate::replica::{Open, Replica};
use std::io;
use std::sync::Arc;
use tokio::runtime::Handle;
use undb_engine::Engine;
use undb_engine::shard::{Shard, ShardOptions};
use undb_engine::tree::EngineKind;
use undb_log::Log;
use undb_proto::v1::ErrorCode;
use undb_proto::{v1, wire_error};
use undb_raft::{Barrier, Host, RaftError};
use undb_runtime::Clock;
use undb_types::{GroupId, KeyRange, ReplicaId, ShardId};

/// Most shards in one EPOCH_NOT_MATCH.
const EPOCH_SHARDS_MAX: usize = 16;

/// The shared parts.
pub struct Store {
    pub config: Config,
    pub names: Names,
    pub home: Home,
    pub log: Log,
    pub engine: Arc<Engine>,
    pub host: Host,
    /// Of other stores.
    pub addresses: Arc<Addresses>,
    /// Judges the tickets of users.
    pub guard: Arc<undb_guard::Guard>,
    /// What rules have stopped and cluster control has not heard of. Leaf lock.
    pub stops: parking_lot::Mutex<undb_access::Stops>,
    /// Of cluster control.
    pub workers: crate::control::workers::Workers,
    pub clock: Clock,
    pub meters: Arc<Meters>,
    pub intake: Intake,
    pub readers: crate::changes::Readers,
    pub transactions: crate::kv::transaction::Transactions,
    pub shards: Shards,
    pub lifecycle: Lifecycle,
}

impl Store {
    /// This store's replica of a shard.
    pub fn replica(&self, shard: u64) -> Option<Arc<Replica>> {
        self.shards.replicas.read().get(&shard).cloned()
    }

    /// The same, if it serves.
    pub fn serving(&self, shard: u64) -> Option<Arc<Open>> {
        self.replica(shard)?.serving().ok()
    }

    /// All replicas.
    pub fn all(&self) -> Vec<Arc<Replica>> {
        self.shards.replicas.read().values().cloned().collect()
    }

    /// Why nothing can be written any more, if so. Only a restart ends that: it reads what is durable.
    pub fn poisoned(&self) -> Option<String> {
        let log = self.log.poisoned().map(|why| format!("the log is poisoned: {why}"));
        log.or_else(|| self.engine.poisoned())
    }

    /// What a rule of interception has found, unless a test has switched that rule off.
    pub fn by_rule(&self, found: Result<(), v1::Error>) -> Result<(), v1::Error> {
        match found {
            Err(refusal) if self.config.rules_off.contains(&refusal.rule()) => Ok(()),
            found => found,
        }
    }

    /// For `undb status`, if a rule has refused. Not for what the acting cluster control is refused: it tells that itself.
    pub fn note_stop(&self, refusal: &v1::Error) {
        if refusal.rule() != v1::Rule::Unspecified {
            self.stops.lock().note(v1::Place::Store, refusal.rule(), &refusal.message);
        }
    }

    /// Ends the store, saying why; the first reason counts.
    pub fn fail(&self, error: StoreError) {
        let mut fatal = self.lifecycle.fatal.lock();
        if fatal.is_none() {
            tracing::error!(store = self.names.store_id, %error, "store is exiting after a fatal error");
            *fatal = Some(error);
        }
        drop(fatal);
        self.lifecycle.shutdown.begin();
    }

    /// EPOCH_NOT_MATCH with the shards of a table here, from the first key of a range on: a client takes them only if they leave
    /// no hole in what it knows. Costs a pass over the replicas, and comes once for each client and split.
    pub fn epoch_error(&self, table_id: u64, range: &KeyRange) -> v1::Error {
        let of_table = self.all().into_iter().filter(|r| r.descriptor.lock().table_id == table_id);
        let mut shapes: Vec<_> = of_table.map(|replica| (replica.shape(), replica)).collect();
        shapes.sort_by_key(|(shape, _)| (shape.range.start.clone(), std::cmp::Reverse(shape.version)));
        // The one that has the first key, and those behind it.
        let first = shapes.iter().position(|(shape, _)| shape.range.contains(&range.start)).unwrap_or(0);
        let mut shards: Vec<v1::Shard> = Vec::new();
        for shard in shapes[first..].iter().filter_map(|(_, replica)| replica.route()).take(EPOCH_SHARDS_MAX)
        {
            // Replicas apply at their own pace, so two may claim one key. The higher version is the later word.
            let (ours, version) =
                (KeyRange::from(shard.range.clone().unwrap_or_default()), version_of(&shard));
            let overlaps =
                |last: &v1::Shard| !ours.intersect(&last.range.clone().unwrap_or_default().into()).is_empty();
            shards.pop_if(|last| overlaps(last) && version_of(last) < version);
            if !shards.last().is_some_and(overlaps) {
                shards.push(shard);
            }
        }
        v1::Error { shards, ..wire_error(ErrorCode::EpochNotMatch, "the shard's range has changed") }
    }

    /// For a request to a shard that is being merged. Its left neighbour may be here, and have its keys already.
    pub fn frozen_error(&self, replica: &Replica) -> v1::Error {
        let table_id = replica.descriptor.lock().table_id;
        let error = self.epoch_error(table_id, &replica.shape().range);
        let is_merged = !error.shards.iter().any(|shard| shard.shard_id == replica.id.shard.0);
        if is_merged { error } else { v1::Error { retry_after_ms: 20, ..crate::kv::wire::reshaping() } }
    }

    /// Opens what a descriptor names; a replica that cannot be opened is there, faulty.
    pub async fn open_replica(self: &Arc<Self>, mut descriptor: Descriptor) -> Arc<Replica> {
        // On the disk too: when the setting comes back, an old verdict could stop a second replica of the shard.
        if !self.config.compare.set_aside
            && descriptor.set_aside.take().is_some()
            && let Err(error) = self.write_descriptor(descriptor.clone()).await
        {
            tracing::warn!(
                group = %descriptor.group(),
                error = error.message,
                "failed to write the replica descriptor"
            );
        }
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
                let passes = self.intake.disk.is_full() || is_shortage;
                let replica = Replica::faulty(descriptor, range, why);
                replica.set_retry(passes);
                replica
            }
        };
        Arc::new(replica)
    }

    /// Tree, machine, group and the paths to them.
    pub async fn open_parts(self: &Arc<Self>, descriptor: &Descriptor) -> Result<Open, OpenError> {
        if let Some(why) = &descriptor.set_aside {
            return Err(why.clone().into());
        }
        let id = descriptor.group();
        let kind = engine_kind(&descriptor.engine, &self.config)?;
        // IMPORTANT: a voter that has forgotten its votes could elect a second leader.
        if descriptor.state == ReplicaState::Started && log_is_empty(&self.log, id) {
            let why = "its Raft log is missing: the replica must be replaced";
            let refusal = crate::kv::wire::intercepted(v1::Rule::LostLog, ErrorCode::Corruption, why);
            self.note_stop(&refusal);
            self.by_rule(Err(refusal)).map_err(|refusal| refusal.message)?;
        }
        let engine = self.engine.clone();
        let threshold = descriptor.threshold();
        let options = ShardOptions { version_base: descriptor.version_base };
        let (user_bytes, care) = (self.meters.user_bytes.clone(), self.care(id));
        let (is_heir, history) = (descriptor.parent.is_some(), self.readers.history.clone());
        let notes = self.shards.notes.clone();
        let asked = Box::new(move || notes.note(id.shard.0));
        let witness = Witness::new(self.shards.slices.clone(), &self.config.compare, asked);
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
            level: self.home.level.clone(),
            disk: self.intake.disk.clone(),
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
        let (store, engine) = (Arc::downgrade(self), self.engine.clone());
        let mend = move |keys| {
            // While it is being opened there is no group yet through which to ask.
            let replica = store.upgrade().and_then(|store| store.replica(id.shard.0).map(|r| (store, r)));
            let Some((store, replica)) = replica.filter(|(_, replica)| replica.id == id) else {
                return false;
            };
            let Ok(open) = replica.serving() else { return false };
            Handle::try_current().is_ok_and(|runtime| runtime.block_on(store.mend(&replica, &open, keys)))
        };
        let trees = self.engine.clone();
        let heir = move |split: &v1::SplitEntry| {
            let ours = split.heirs.iter().find(|pair| pair.parent == id.replica.0)?;
            trees.tree(GroupId { shard: ShardId(split.shard_id), replica: ReplicaId(ours.heir) })
        };
        let store = Arc::downgrade(self);
        let has_heir =
            move |entry: &v1::ReshapeEntry| store.upgrade().is_some_and(|store| store.has_heir(id, entry));
        let (store, runtime) = (Arc::downgrade(self), Handle::current());
        let reshaped = move |right: Option<u64>| {
            let Some(store) = store.upgrade() else { return };
            store.shards.notes.note(id.shard.0);
            let Some(heir) = right.and_then(|shard| store.replica(shard)) else { return };
            let _inside = runtime.enter();
            let tasks = store.lifecycle.tasks.clone();
            tasks.spawn("open heir", async move {
                store.open_heir(&heir).await;
            });
        };
        Care {
            mend: Box::new(mend),
            abandon: Box::new(move || engine.abandon(id)),
            heir: Box::new(heir),
            has_heir: Box::new(has_heir),
            reshaped: Box::new(reshaped),
            staged: (self.home.staging.clone(), id),
        }
    }

    /// Takes a replica out of service; the others go on, and control hears of it.
    pub fn quarantine(self: &Arc<Self>, replica: &Arc<Replica>, why: &str) {
        if replica.fault().is_some() {
            return;
        }
        replica.quarantine(why);
        self.shards.notes.note(replica.id.shard.0);
        tracing::error!(group = %replica.id, why, in_status = true, "replica quarantined");
        self.meters.quarantined.increment(1);
        let (host, id) = (self.host.clone(), replica.id);
        self.lifecycle.tasks.spawn("close group", async move {
            if let Err(error) = host.close(id).await {
                tracing::warn!(group = %id, %error, "failed to close a Raft group");
            }
        });
    }
}

fn version_of(shard: &v1::Shard) -> u64 {
    shard.epoch.map_or(0, |epoch| epoch.version)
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

/// The tree of the engine that users write as `name` (empty: the default), or why this store cannot have it.
pub fn engine_kind(name: &str, config: &Config) -> Result<EngineKind, String> {
    let known = [EngineKind::Separated, EngineKind::Lsm, EngineKind::Sled];
    match (name, &config.storage.device) {
        ("", _) => Ok(EngineKind::default()),
        ("device", Some(_)) => Ok(EngineKind::Separated),
        ("device", None) => Err(
            "engine device needs stores with storage.device, and this store has none; start new stores with \
             that setting"
                .into(),
        ),
        ("sled", _) if config.encryption_key_file.is_some() => Err(
            "engine sled writes its own files, so they would not be encrypted; use another engine, or use \
             stores without encryption_key_file"
                .into(),
        ),
        ("sled", Some(_)) => Err("engine sled needs a file system; use stores without storage.device".into()),
        _ => {
            let found = known.into_iter().find(|kind| kind.name() == name);
            found.ok_or_else(|| format!("engine {name:?} is not known to this release"))
        }
    }
}

/// True when a group has neither entries nor a vote in the log.
pub fn log_is_empty(log: &Log, id: GroupId) -> bool {
    let state = log.state(id);
    state.last.is_none() && state.purged.is_none() && state.vote.is_none()
}
