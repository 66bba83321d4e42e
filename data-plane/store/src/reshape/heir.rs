//! The replica that gets the right half of a split. It is made before the split is proposed, so that the split itself creates
//! no file, and a crash at any moment leaves a replica like any other.
//!
//! ```text
//! prepared: descriptor, empty tree, no group --the parent applies the split--> flushed --> open, with the keys
//!                                            --the parent has had a snapshot from behind it, or is gone--> open and empty;
//!                                                                                       its leader sends it a snapshot
//! ```
//! ## Invariants
//! - Its group does not run while its parent may still apply the split. It would be sent a snapshot of what it is about to get.
//! - What it has inherited is durable before it votes or takes an entry: its own log cannot bring that back.

use super::{Answer, conflict, entry};
use crate::directory::{Descriptor, Parent, ReplicaState};
use crate::replica::{Open, Replica};
use crate::store::{Store, engine_kind};
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;
use undb_engine::shard::Shape;
use undb_engine::tree::Tree;
use undb_proto::v1::ErrorCode;
use undb_proto::{v1, wire_error};
use undb_types::{GroupId, KeyRange, ReplicaId, ShardId};

/// Between two attempts of an heir to be elected. The others are flushing meanwhile.
const STAND_AGAIN_AFTER: Duration = Duration::from_millis(10);
/// A replica that is away holds up a split for so long, and no write.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// Half of the time after which cluster control gives a split up. Requests wait for what is not counted by then.
const COUNT_WITHIN: Duration = Duration::from_secs(30);
/// On disk sled takes up to so many times what it holds.
const SLED_OVERHEAD: u64 = 2;
const YES: Bytes = Bytes::from_static(b"y");
const NO: Bytes = Bytes::from_static(b"n");

/// To a leader that shows the entry of a split before it proposes it.
pub(crate) fn answer(has_heir: impl Fn(&v1::ReshapeEntry) -> bool, question: &Bytes) -> Bytes {
    if entry::decode(question).is_ok_and(|entry| has_heir(&entry)) { YES } else { NO }
}

/// The keys of an heir, if they are the end of its parent's and not all of them.
pub(super) fn range_of(parent: &Shape, heir: &v1::Shard) -> Answer<KeyRange> {
    let theirs = KeyRange::from(heir.range.clone().unwrap_or_default());
    match theirs.end == parent.range.end && theirs.start > parent.range.start && !theirs.is_empty() {
        true => Ok(theirs),
        false => Err(wire_error(ErrorCode::InvalidArgument, "the key to split at is not inside the shard")),
    }
}

impl Store {
    /// Makes the heir of this store's replica of a shard, with the same engine and options.
    pub(super) async fn prepare_heir(
        self: &Arc<Self>,
        shard_id: u64,
        version: u64,
        heir: &v1::Shard,
    ) -> Answer<()> {
        let ours = heir.replicas.iter().find(|r| r.store_id == self.names.store_id && r.replica_id != 0);
        let replica_id =
            ours.ok_or_else(|| conflict("the new shard has no replica on this store"))?.replica_id;
        let id = GroupId { shard: ShardId(heir.shard_id), replica: ReplicaId(replica_id) };
        // IMPORTANT: before the heir is there, since the split is ordered then. And before the lock, which other shards share.
        self.unless_closing(self.count_ahead(shard_id, version, heir)).await?;
        let _one_at_a_time = self.shards.changing(heir.shard_id).lock().await;
        match self.replica(heir.shard_id) {
            Some(there) if there.id == id => return Ok(()),
            None if !self.shards.tombstones.lock().contains(&id) => {}
            _ => return Err(conflict(format!("replica {id} can no longer be created on this store"))),
        }
        let parent = self
            .replica(shard_id)
            .ok_or_else(|| conflict(format!("shard {shard_id} is not on this store")))?;
        let bytes = parent.serving()?.machine.shard().stats().bytes;
        // Here and not when the split is applied: a full disk would then stop every replica of the shard.
        let is_copied = parent.descriptor.lock().engine == "sled";
        if is_copied && self.intake.disk.room_bytes() / SLED_OVERHEAD < bytes {
            let message = format!(
                "splitting shard {shard_id} needs a copy of it because it uses the sled engine, and there \
                 is not enough disk space"
            );
            return Err(wire_error(ErrorCode::DiskFull, message));
        }
        let shape = parent.shape();
        if shape.version != version {
            return Err(conflict(format!(
                "this replica of shard {shard_id} is at version {}",
                shape.version
            )));
        }
        let range = range_of(&shape, heir)?;
        let members = heir.replicas.iter().map(|r| (r.replica_id, r.store_id)).collect();
        let descriptor = Descriptor {
            shard_id: heir.shard_id,
            replica_id,
            epoch_version: version.saturating_add(1),
            state: ReplicaState::Created,
            parent: Some(Parent { shard_id, replica_id: parent.id.replica.0, members }),
            ..parent.descriptor.lock().clone()
        };
        self.make_replica(descriptor.with_range(&range))
            .await?
            .fault()
            .map_or(Ok(()), |why| Err(conflict(why)))
    }

    /// Only saves time: whatever goes wrong here, the next steps meet it again.
    async fn count_ahead(&self, shard_id: u64, version: u64, heir: &v1::Shard) {
        let Some(parent) = self.replica(shard_id).filter(|parent| parent.shape().version == version) else {
            return;
        };
        let (Ok(open), Ok(range)) = (parent.serving(), range_of(&parent.shape(), heir)) else { return };
        let tree = Arc::clone(open.machine.shard().tree());
        let counted = tokio::task::spawn_blocking(move || tree.expect_split(Some(&range.start)));
        let _or_not = tokio::time::timeout(COUNT_WITHIN, counted).await;
    }

    /// True when a replica waits here for just this split of that parent.
    pub(crate) fn has_heir(&self, parent: GroupId, entry: &v1::ReshapeEntry) -> bool {
        let Some(v1::reshape_entry::Change::Split(split)) = &entry.change else { return false };
        let Some(heir) = self.replica(split.shard_id) else { return false };
        let descriptor = heir.descriptor.lock().clone();
        split.heirs.contains(&v1::HeirReplica { parent: parent.replica.0, heir: heir.id.replica.0 })
            && descriptor.parent.is_some_and(|of| of.shard_id == parent.shard.0)
            && descriptor.epoch_version == entry.to
            && heir.unborn().is_some()
    }

    /// Refuses a split unless the leader and a majority have their heirs, and nobody says that it has none.
    pub(super) async fn check_heirs(&self, parent: &Open, entry: &v1::ReshapeEntry) -> Answer<()> {
        let (status, question) = (parent.group.status(), entry::encode(entry));
        let others = status.voters.iter().filter(|(id, _)| **id != status.replica);
        let asked: Vec<_> = others
            .map(|(id, member)| parent.group.ask(*id, member, question.clone(), ANSWER_WITHIN))
            .collect();
        let answers: Vec<Bytes> = futures::future::join_all(asked).await.into_iter().flatten().collect();
        let are_there = self.has_heir(parent.group.id(), entry)
            && answers.iter().all(|answer| *answer == YES)
            && 1 + answers.len() > status.voters.len() / 2;
        if are_there { Ok(()) } else { Err(conflict("not every replica is prepared for the split")) }
    }

    /// The tree of an heir that has nothing yet, made if it is not there; none: it is no such replica, or does not open.
    pub(crate) async fn empty_heir(&self, descriptor: &Descriptor) -> Option<Arc<dyn Tree>> {
        descriptor.parent.as_ref()?;
        let (engine, kind) = (self.engine.clone(), engine_kind(&descriptor.engine, &self.config).ok()?);
        let (id, threshold) = (descriptor.group(), descriptor.threshold());
        let tree =
            tokio::task::spawn_blocking(move || engine.open_tree(id, kind, threshold)).await.ok()?.ok()?;
        tree.applied().log_id.is_none().then_some(tree)
    }

    /// Opens an heir if its time has come. True: it is none that waits any more.
    pub(crate) async fn open_heir(self: &Arc<Self>, heir: &Arc<Replica>) -> bool {
        let _one_at_a_time = heir.opening.lock().await;
        let is_here = self.replica(heir.id.shard.0).is_some_and(|there| Arc::ptr_eq(&there, heir));
        let Some(tree) = heir.unborn().filter(|_| is_here) else { return true };
        let descriptor = heir.descriptor.lock().clone();
        if tree.applied().log_id.is_none() && !self.has_parent_passed(heir, &descriptor).await {
            return false;
        }
        match self.open_parts(&descriptor).await {
            Ok(open) => heir.reopen(open),
            Err(error) => {
                heir.set_retry(self.intake.disk.is_full() || error.is_shortage);
                self.quarantine(heir, &error.why);
            }
        }
        self.shards.notes.note(heir.id.shard.0);
        true
    }

    /// True when the parent will never apply the split from now on.
    async fn has_parent_passed(&self, replica: &Replica, heir: &Descriptor) -> bool {
        let Some(parent) = heir.parent.as_ref().filter(|_| self.lifecycle.has_opened.load(Ordering::Acquire))
        else {
            return false;
        };
        // One that is being destroyed may still be applying.
        let _not_half_gone = self.shards.changing(parent.shard_id).lock().await;
        let there = self.replica(parent.shard_id).filter(|there| there.id.replica.0 == parent.replica_id);
        let fault = there.as_ref().filter(|there| !there.may_pass()).and_then(|there| there.fault());
        let fault =
            fault.map(|why| format!("the replica that it was to be split from does not serve: {why}"));
        if std::mem::replace(&mut *replica.parents_fault.lock(), fault.clone()) != fault {
            self.shards.notes.note(heir.shard_id);
        }
        there.is_none_or(|there| there.serving().is_ok() && there.shape().version >= heir.epoch_version)
    }

    /// The heir of a leader stands at once, and does not wait for a timer: its keys have no leader until then.
    pub(super) async fn lead_heir(self: &Arc<Self>, shard_id: u64) {
        let Some(heir) = self.replica(shard_id) else { return };
        self.open_heir(&heir).await;
        let Ok(open) = heir.serving() else { return };
        let until = Instant::now() + Duration::from_millis(self.config.raft.election_min_ms);
        while open.group.status().leader.is_none() && Instant::now() < until {
            open.group.stand().await;
            let _not_yet =
                open.group.watch().wait_for("an election", STAND_AGAIN_AFTER, |s| s.leader.is_some()).await;
        }
    }
}
