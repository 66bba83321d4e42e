//! Bulk load: sorted records become the content of an empty shard, and the log carries only a few bytes that name them.
//!
//! ```text
//! client --Stage, part by part--> every replica: checked, and written to files (storage/staging)
//! client --Commit--> leader, with all applied up to N: every replica *pins* its files for N+1 --> entry --> each installs its own
//! afterwards (upkeep.rs): the log is purged through the entry, and the files go
//! ```
//! ## Invariants
//! - The entry does something only at the index that it names. So nothing has come between the leader's look and the entry: no
//!   write, no split, no other leader, no change of members. Else it is blank, and the client asks again with the same files.
//! - It is proposed only when every member, learners too, has the same parts on its disk and room to install them, and will keep
//!   them until it has applied that index. One that lags or crashes from then on installs them later, or gets a snapshot.
//! - A later member gets a snapshot: none is added before the leader has purged the entry. Should it meet the entry all the same,
//!   under a next leader that has not, or should a file have rotted, that replica stops with nothing changed, and control makes another.
//! - All records get the version of the entry.

mod quota;
pub(crate) mod upkeep;

use crate::admission::Intake;
use crate::admission::rights::Authorizer;
use crate::common::lifecycle::Lifecycle;
use crate::common::names::Names;
use crate::common::rules::SafetyRules;
use crate::protocol::check::{check_store, epoch_matches};
use crate::protocol::wire::{busy, raft_error};
use crate::replica::registry::ReplicaRegistry;
use crate::replica::site::check_read;
use crate::replica::{Open, Replica};
use crate::storage::disk_gate::{Admission, DiskGate};
use crate::storage::staging::entry::{self};
use crate::storage::staging::{Destination, Name, Staging, no_room};
use crate::storage::trash::Trash;
use futures::future::try_join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Request, Response, Status};
use undb_access::Verb;
use undb_engine::shard::ShardError;
use undb_guard::Caller;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_raft::{CopyWork, GroupStatus, Host, Member};

/// The largest record, and a part's worth of others before it.
pub const PART_BYTES_MAX: usize = undb_types::VALUE_BYTES_MAX + (5 << 20);
/// As the TTL of a load: records without an expiry get none, whatever the table's default says.
const NEVER: u64 = u64::MAX;
const PIN_WITHIN: Duration = Duration::from_secs(5);
/// The longest that the copy rate delays the answer to a part. Clients wait for a minute.
const PACED_FOR_MAX: Duration = Duration::from_secs(15);

type Outcome<T = ()> = Result<T, v1::Error>;

/// Stages and commits bulk loads.
pub struct BulkLoader {
    pub names: Arc<Names>,
    pub lifecycle: Arc<Lifecycle>,
    pub disk: Arc<DiskGate>,
    pub staging: Arc<Staging>,
    pub trash: Arc<Trash>,
    pub host: Host,
    pub intake: Arc<Intake>,
    pub rules: Arc<SafetyRules>,
    pub authorizer: Arc<Authorizer>,
    pub replicas: Arc<ReplicaRegistry>,
}

/// The service `Bulk`.
pub struct BulkService {
    pub(crate) bulk: Arc<BulkLoader>,
}

#[tonic::async_trait]
impl v1::bulk_server::Bulk for BulkService {
    async fn stage(&self, request: Request<v1::StageRequest>) -> Result<Response<v1::Outcome>, Status> {
        let caller = Caller::of(request.extensions())?;
        Ok(Response::new(v1::Outcome { error: self.bulk.stage(request.into_inner(), &caller).await.err() }))
    }

    async fn commit(&self, request: Request<v1::CommitLoadRequest>) -> Result<Response<v1::Outcome>, Status> {
        let caller = Caller::of(request.extensions())?;
        Ok(Response::new(v1::Outcome {
            error: self.bulk.commit_load(request.into_inner(), &caller).await.err(),
        }))
    }
}

impl BulkLoader {
    async fn stage(self: &Arc<Self>, request: v1::StageRequest, caller: &Caller) -> Outcome {
        let replica = self.to_load(&request.header.unwrap_or_default(), caller)?;
        let bytes = request.part.len() as u64;
        let held = self
            .intake
            .budget
            .take(bytes)
            .ok_or_else(|| busy("the store's request memory is all in use", 500))?;
        self.check_room(bytes)?;
        let name = Name { shard: replica.id.shard.0, load_id: request.load_id };
        let staging = self.with_permit(move |bulk| {
            let _held = held;
            let shape = replica.shape();
            let to = Destination { group: replica.id, keys: (&shape.range, replica.partitioning) };
            // On every replica: an install that meets a full disk stops it, and the leader knows only its own.
            let may_have = |load: &v1::StagedLoad, install_bytes: u64| {
                quota::check_table(&replica, load.bytes)?;
                match (bytes + install_bytes).saturating_sub(bulk.disk.room_bytes()) {
                    0 => Ok(()),
                    lacking if bulk.trash.give_way(lacking) => Err(busy("the trash is being emptied", 1000)),
                    _ => Err(no_room()),
                }
            };
            bulk.staging.add(name, (request.number, &request.part), &to, may_have)
        });
        let rows = staging.await?;
        // The client sends its next part after the answer. Meanwhile this one takes no memory.
        let _is_overdue =
            timeout(PACED_FOR_MAX, self.host.copy_rate().take(CopyWork::Load, bytes, rows)).await;
        Ok(())
    }

    async fn commit_load(self: &Arc<Self>, request: v1::CommitLoadRequest, caller: &Caller) -> Outcome {
        let header = request.header.unwrap_or_default();
        let replica = self.to_load(&header, caller)?;
        let (open, name) = (replica.serving()?, Name { shard: header.shard_id, load_id: request.load_id });
        let _no_new_member =
            open.joining.try_lock().map_err(|_| busy("the shard's members are changing", 200))?;
        open.barrier.pass().await.map_err(raft_error)?;
        open.locks.await_none_below(u64::MAX, tokio::time::Instant::now() + PIN_WITHIN).await?;
        // IMPORTANT: the place first. What is looked at from here on is as of that entry, or the load's entry is blank.
        let status = open.group.status();
        let applied = status.applied.map(|id| id.index).filter(|index| Some(*index) == status.last_index);
        let index = applied.ok_or_else(|| busy("the shard is being written", 200))? + 1;
        self.to_load(&header, caller)?;
        crate::replica::restore_fence::check(&open, header.restore_fence)?;
        check_read(&open, v1::Consistency::Linearizable, v1::SiteRule::Primary)?;
        if !is_empty_for_load(&open).await? {
            let is_tracked = open.machine.shard().tracking().is_some();
            let or_tombstones = if is_tracked { ", or tombstones of deleted records" } else { "" };
            let message = format!("shard {} has records{or_tombstones}", name.shard);
            return Err(wire_error(ErrorCode::AlreadyExists, message));
        }
        let range = replica.shape().range.clone();
        let load = self.with_permit(move |bulk| bulk.staging.whole(name, request.parts, &range)).await?;
        let load = v1::StagedLoad { index, ..load };
        let _asking = self.await_share(&replica, load.bytes).await?;
        if !open.group.quorum_has_room() {
            return Err(no_room());
        }
        self.pin_everywhere(&open, &status, load).await?;
        let (now_ms, first_ttl_ms) = (self.host.now_ms(), replica.descriptor.lock().ttl_ms);
        let default_ttl_ms = open.machine.options.lock().ttl_ms_or(first_ttl_ms);
        let ttl_ms = [request.ttl_ms, default_ttl_ms].into_iter().find(|ttl_ms| *ttl_ms > 0);
        let expire_at_ms =
            ttl_ms.filter(|ttl_ms| *ttl_ms != NEVER).map_or(0, |ttl_ms| now_ms.saturating_add(ttl_ms));
        let entry = entry::encode(&v1::LoadEntry { load: Some(load), now_ms, expire_at_ms });
        let (_, answer) = open.group.propose(entry).await.map_err(raft_error)?;
        open.group.announce_commit();
        if answer != entry::YES {
            return Err(busy("something else was written to the shard first", 200));
        }
        // Whoever has loaded a table looks at its size next, and cluster control knows that only from heartbeats.
        self.replicas.notes.note(name.shard);
        self.lifecycle.beat_now.notify_one();
        tracing::info!(group = %replica.id, keys = load.keys, bytes = load.bytes, "bulk load installed");
        Ok(())
    }

    /// The replica that a call means, if the call fits it.
    fn to_load(&self, header: &v1::Header, caller: &Caller) -> Outcome<Arc<Replica>> {
        check_store(header, &self.names.cluster_id, self.names.store_id)
            .inspect_err(|error| self.rules.note_stop(error))?;
        let replica = self.replicas.get(header.shard_id).ok_or_else(|| {
            wire_error(ErrorCode::ShardNotFound, format!("shard {} is not on this store", header.shard_id))
        })?;
        let (table_id, shape) = (replica.descriptor.lock().table_id, replica.shape());
        self.authorizer.allow_table(caller, table_id)?;
        // A load is the whole content of its shard.
        self.authorizer.allow_range(caller, Verb::Write, &shape.range)?;
        if shape.is_frozen || !epoch_matches(header, table_id, shape.version) {
            return Err(self.replicas.epoch_error(table_id, &shape.range));
        }
        Ok(replica)
    }

    /// Blocking work that a client has asked for, on few threads at a time.
    ///
    /// IMPORTANT: a call takes its permit when its message is whole. Before, a client that sends nothing would keep it for ever, and
    /// calls that wait unread would use up the window that those with a permit need on the same connection.
    async fn with_permit<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Outcome<T> + Send + 'static,
    ) -> Outcome<T> {
        let (permit, bulk) = (self.staging.permits.clone().acquire_owned().await, self.clone());
        on_thread(move || {
            let _permit = permit;
            work(&bulk)
        })
        .await
    }

    /// For a part. Not for a whole load, whose room its pins see to: the gate would ask for three times as much, and after a refusal
    /// tell control that the disk is full until there is.
    fn check_room(&self, bytes: u64) -> Outcome {
        match self.disk.admit(bytes) {
            Admission::Let => Ok(()),
            Admission::Unsure => Err(busy("free space is being measured", 200)),
            Admission::Full => Err(no_room()),
        }
    }

    /// Here first: a leader that has a pin of its own sees to it that the log moves on, and all pins end (`upkeep.rs`).
    async fn pin_everywhere(
        self: &Arc<Self>,
        open: &Open,
        status: &GroupStatus,
        load: v1::StagedLoad,
    ) -> Outcome {
        let group = open.group.id();
        self.with_permit(move |bulk| bulk.staging.pin(group, &load)).await?;
        let others = status.voters.iter().chain(&status.learners).filter(|(id, _)| **id != status.replica);
        let asked: Vec<_> = others.map(|(id, member)| pin_at(open, *id, member, load)).collect();
        try_join_all(asked).await.map(drop)
    }
}

async fn pin_at(open: &Open, replica: u64, member: &Member, load: v1::StagedLoad) -> Outcome {
    match open.group.ask(replica, member, entry::encode(&load), PIN_WITHIN).await {
        Ok(answer) if answer == entry::YES => Ok(()),
        Ok(answer) => Err(entry::refusal(answer)),
        Err(error) => {
            let message = format!(
                "a bulk load needs every replica, and store {} does not answer: {error}",
                member.store
            );
            Err(wire_error(ErrorCode::Unavailable, message))
        }
    }
}

async fn on_thread<T: Send + 'static>(work: impl FnOnce() -> Outcome<T> + Send + 'static) -> Outcome<T> {
    tokio::task::spawn_blocking(work)
        .await
        .unwrap_or_else(|e| Err(wire_error(ErrorCode::Internal, e.to_string())))
}

/// Returns true if a shard has nothing that a load must keep.
async fn is_empty_for_load(open: &Open) -> Outcome<bool> {
    if open.machine.shard().stats().keys == 0 {
        return Ok(true);
    }
    let machine = open.machine.clone();
    let unreadable = |error: ShardError| wire_error(ErrorCode::Unavailable, error.to_string());
    on_thread(move || machine.shard().is_empty_for_load().map_err(unreadable)).await
}
