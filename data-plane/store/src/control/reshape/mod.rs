//! Splits and merges, as cluster control orders them step by step. Each step may come again, late, or to a new leader.
//!
//! ```text
//! split   every store: prepare (an heir without a group)  ->  leader: one entry  ->  every store: the heir opens (heir.rs)
//! merge   left leader  --freeze-->  right leader: one entry  --its records-->  left leader: one entry with them
//! settle  leader: one entry, after which neither of the two can happen any more, and the shard serves
//! ```
//! What the entries do is the engine's (`undb_engine::shard::Reshape`).
//!
//! ## Invariants
//! - A leader serves no read from proposing a split or a freeze until it has applied that. Its lease says only that it has
//!   applied what it acknowledged: a follower may be faster, and the keys be written in their next shard meanwhile.
//! - A split is for one membership, of which every replica has its heir. Under another it is a blank entry.
//! - A replica without an heir deletes the right half. So the leader does not take the order's word for them, and asks.
//! - Only cluster control thaws a frozen shard, when it has seen that the merge cannot happen any more.

mod heir;

use crate::cluster::addresses::Addresses;
use crate::common::config::Config;
use crate::common::lifecycle::Lifecycle;
use crate::common::names::Names;
use crate::protocol::wire::{CLOCK_SKEW_MS, raft_error};
use crate::replica::apply::chunk::Envelope;
use crate::replica::apply::reshape::{self};
use crate::replica::factory::ReplicaFactory;
use crate::replica::registry::ReplicaRegistry;
use crate::replica::{Open, Replica};
use crate::storage::disk_gate::DiskGate;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use undb_engine::command::Command;
use undb_engine::shard::{Shape, Shard, ShardError, check_export};
use undb_proto::v1::reshape_entry::Change;
use undb_proto::v1::reshape_request::Step;
use undb_proto::v1::store_client::StoreClient;
use undb_proto::v1::{self, ErrorCode, ReshapeResponse};
use undb_proto::wire_error;
use undb_raft::Host;
use undb_runtime::rpc;
use undb_types::{KeyRange, MERGE_BYTES_MAX, hash_key_start, merge_bytes, shortest_separator};

/// For the right shard's leader to freeze it and answer.
const FREEZE_WITHIN: Duration = Duration::from_secs(10);

type Answer<T = ReshapeResponse> = Result<T, v1::Error>;

fn conflict(message: impl Into<String>) -> v1::Error {
    wire_error(ErrorCode::Conflict, message.into())
}

fn no_neighbour(order: &v1::MergeOrder) -> v1::Error {
    conflict(format!("store {} has no shard {} that is the right neighbour", order.store_id, order.shard_id))
}

/// A replica that leads, with its shape when the order came.
struct Leading {
    replica: Arc<Replica>,
    open: Arc<Open>,
    shape: Arc<Shape>,
}

/// Executes the steps of splits and merges.
pub struct Resharder {
    pub config: Arc<Config>,
    pub names: Arc<Names>,
    pub lifecycle: Arc<Lifecycle>,
    pub disk: Arc<DiskGate>,
    pub host: Host,
    pub addresses: Arc<Addresses>,
    pub replicas: Arc<ReplicaRegistry>,
    pub factory: Arc<ReplicaFactory>,
    /// Held during the search for the middle of a shard.
    pub searching: tokio::sync::Mutex<()>,
}

impl Resharder {
    /// One step. The caller has checked the authority, and does not drop this half way.
    pub async fn reshape(self: &Arc<Self>, request: v1::ReshapeRequest) -> Answer {
        let v1::ReshapeRequest { authority, shard_id, version, step } = request;
        let unknown = || wire_error(ErrorCode::NotSupported, "this store does not support the step");
        let leading = || {
            let (replica, open) = self.replicas.leading(shard_id)?;
            Ok::<_, v1::Error>(Leading { shape: replica.shape(), replica, open })
        };
        let done = match step.ok_or_else(unknown)? {
            Step::FindMiddle(_) => {
                return self.unless_closing(leading()?.middle(&self.searching)).await?;
            }
            Step::Freeze(_) => return leading()?.freeze(version).await,
            Step::Prepare(heir) => self.prepare_heir(shard_id, version, &heir).await,
            Step::Split(heir) => self.split(&leading()?, version, &heir).await,
            Step::Merge(order) => self.merge(&leading()?, version, &order, authority).await,
            Step::Settle(_) => leading()?.settle(version).await,
        };
        // The next step waits for what this store says.
        self.lifecycle.beat_now.notify_one();
        done.map(|()| ReshapeResponse::default())
    }

    /// For long reads, which change nothing: the store does not wait for them to end.
    pub async fn unless_closing<T>(&self, read: impl Future<Output = T>) -> Answer<T> {
        let done = self.lifecycle.closing.run_until_cancelled(read).await;
        done.ok_or_else(|| wire_error(ErrorCode::Unavailable, "the store is stopping"))
    }

    async fn split(self: &Arc<Self>, parent: &Leading, version: u64, heir: &v1::Shard) -> Answer<()> {
        parent.expect(version)?;
        let theirs = heir::range_of(&parent.shape, heir)?;
        let range = KeyRange { start: parent.shape.range.start.clone(), end: theirs.start };
        let split = parent.split_entry(heir, theirs.end)?;
        let entry = parent.entry(version + 1, range.clone(), Change::Split(split.clone()));
        self.check_heirs(&parent.open, &entry).await?;
        let drain = parent.open.drain_transactions().await?;
        parent.propose(version + 1, range, Change::Split(split)).await?;
        drop(drain);
        // Followers hear of a commit with the next entry, and their heirs cannot vote before.
        let soon = tokio::time::Instant::now() + Duration::from_millis(self.config.raft.election_min_ms);
        let tell = parent.open.writer.write(Command::tick(), soon);
        let (_told, ()) = tokio::join!(tell, self.lead_heir(heir.shard_id));
        Ok(())
    }

    async fn merge(
        &self,
        left: &Leading,
        version: u64,
        order: &v1::MergeOrder,
        authority: Option<v1::Authority>,
    ) -> Answer<()> {
        left.expect(version)?;
        let merged = async {
            if self.disk.is_tight() || !left.open.group.quorum_has_room() {
                return Err(wire_error(
                    ErrorCode::DiskFull,
                    "a merge rewrites both shards, and there is not enough disk space",
                ));
            }
            let _drain = left.open.drain_transactions().await?;
            let right = self.fetch_frozen(left, order, authority).await?;
            let (ours, theirs) = (&left.shape.range, KeyRange::from(right.range.unwrap_or_default()));
            if !left.ends_at(&theirs.start) {
                return Err(no_neighbour(order));
            }
            let latest_ms = check_export(&right.export, &theirs)
                .map_err(|e| wire_error(ErrorCode::Corruption, e.to_string()))?;
            // Both get the later time. One that a wrong clock has put ahead would end the other's records early.
            if latest_ms.max(left.open.latest_time_ms()) > self.host.now_ms().saturating_add(CLOCK_SKEW_MS) {
                return Err(conflict("one of the shards has a timestamp from a clock that was ahead"));
            }
            // Above both, or clients would not take it for news.
            let to = version.max(order.version.saturating_add(1)).saturating_add(1);
            let range = KeyRange { start: ours.start.clone(), end: theirs.end };
            left.propose(to, range, Change::Merge(right.export)).await
        };
        let Err(error) = merged.await else { return Ok(()) };
        // The right one may be frozen, and stays so until control sees this.
        let _control_asks_too = left.settle(version + 1).await;
        Err(error)
    }

    async fn fetch_frozen(
        &self,
        left: &Leading,
        order: &v1::MergeOrder,
        authority: Option<v1::Authority>,
    ) -> Answer {
        let away =
            |why: String| wire_error(ErrorCode::Unavailable, format!("store {}: {why}", order.store_id));
        let channel = rpc::auth_channel(
            &self.addresses.member(&self.names, order.store_id).address,
            self.host.credentials(),
        );
        let mut client = StoreClient::new(channel.map_err(|e| away(e.to_string()))?)
            .max_decoding_message_size(rpc::MESSAGE_BYTES_MAX);
        let authority = authority.map(|ours| v1::Authority { store_id: order.store_id, ..ours });
        let (shard_id, version) = (order.shard_id, order.version);
        let until = tokio::time::Instant::now() + FREEZE_WITHIN;
        // IMPORTANT: first. What is frozen serves nothing, and an export does not say of which table it is.
        let list = v1::ListReplicasRequest { authority: authority.clone(), shard_id, ..Default::default() };
        let listed = tokio::time::timeout_at(until, client.list_replicas(list)).await;
        let listed = listed.map_err(|e| away(e.to_string()))?.map_err(|e| away(e.to_string()))?.into_inner();
        let table_id = left.replica.descriptor.lock().table_id;
        let is_neighbour = |shard: &v1::Shard| {
            (shard.shard_id, shard.table_id) == (shard_id, table_id)
                && shard.range.as_ref().is_some_and(|range| left.ends_at(&range.start))
        };
        if !listed.replicas.iter().flat_map(|report| &report.shard).any(is_neighbour) {
            return Err(listed.error.unwrap_or_else(|| no_neighbour(order)));
        }
        let request =
            v1::ReshapeRequest { authority, shard_id, version, step: Some(Step::Freeze(v1::Empty {})) };
        let answer = tokio::time::timeout_at(until, client.reshape(request)).await;
        let answer = answer.map_err(|e| away(e.to_string()))?.map_err(|e| away(e.to_string()))?.into_inner();
        answer.error.clone().map_or(Ok(answer), Err)
    }
}

impl Leading {
    fn expect(&self, version: u64) -> Answer<()> {
        let is_right = self.shape.version == version && !self.shape.is_frozen && version < u64::MAX;
        if is_right { Ok(()) } else { Err(self.other_version()) }
    }

    fn ends_at(&self, key: &Bytes) -> bool {
        !key.is_empty() && self.shape.range.end == key
    }

    fn expect_now(&self, version: u64) -> Answer<()> {
        if self.replica.shape().version == version { Ok(()) } else { Err(self.other_version()) }
    }

    fn other_version(&self) -> v1::Error {
        let message = format!("the shard is at version {}", self.replica.shape().version);
        v1::Error { shards: vec![self.replica.shard()], ..wire_error(ErrorCode::EpochNotMatch, message) }
    }

    fn split_entry(&self, heir: &v1::Shard, end: Bytes) -> Answer<v1::SplitEntry> {
        // IMPORTANT: before the members are read. Should they change in between, the entry does nothing.
        let conf = self.open.machine.conf();
        let status = self.open.group.status();
        let (mut heirs, mut voters) = (Vec::new(), BTreeMap::new());
        for (parent, member) in &status.voters {
            if let Some(replica) = heir.replicas.iter().find(|r| r.store_id == member.store) {
                heirs.push(v1::HeirReplica { parent: *parent, heir: replica.replica_id });
                voters.insert(replica.replica_id, member.clone());
            }
        }
        let are_the_same = voters.len() == heir.replicas.len() && voters.len() == status.voters.len();
        if status.joint || !status.config_committed || !are_the_same {
            return Err(conflict("the members of the shard have changed since the split was planned"));
        }
        let options = *self.open.machine.options.lock();
        let membership =
            Envelope { conf: 1, membership: undb_raft::first_membership(voters), options }.encode();
        Ok(v1::SplitEntry { conf, shard_id: heir.shard_id, end, membership, heirs })
    }

    fn entry(&self, to: u64, range: KeyRange, change: Change) -> v1::ReshapeEntry {
        v1::ReshapeEntry { from: self.shape.version, to, range: Some(range.into()), change: Some(change) }
    }

    /// Returns when it is applied here, or this replica leads no more. Fails if another change has overtaken it, which makes
    /// its entry a no-op.
    async fn propose(&self, to: u64, range: KeyRange, change: Change) -> Answer<()> {
        let _no_reads = match change {
            Change::Split(_) | Change::Freeze(_) => Some(self.open.barrier.close().await),
            Change::Merge(_) | Change::Settle(_) => None,
        };
        let (began, name) = (tokio::time::Instant::now(), reshape::name(&change));
        let (settles, freezes) = (matches!(change, Change::Settle(_)), matches!(change, Change::Freeze(_)));
        let entry = reshape::encode(&self.entry(to, range.clone(), change));
        self.open.group.propose(entry).await.map_err(raft_error)?;
        // The right half of a split has no quorum until a follower has applied the entry.
        self.open.group.announce_commit();
        let shape = self.replica.shape();
        let has_taken_effect = match settles {
            true => shape.version >= to,
            false => shape.version == to && shape.range == range && shape.is_frozen == freezes,
        };
        if !has_taken_effect {
            return Err(self.other_version());
        }
        let (shard, took_ms) = (self.replica.id.shard.0, began.elapsed().as_millis() as u64);
        tracing::info!(shard, change = name, version = to, took_ms, "change of shape applied");
        Ok(())
    }

    async fn settle(&self, version: u64) -> Answer<()> {
        if self.shape.version >= version {
            return Ok(());
        }
        self.propose(version, self.shape.range.clone(), Change::Settle(v1::Empty {})).await
    }

    async fn freeze(&self, version: u64) -> Answer {
        let too_large = || conflict(format!("it has more than {} MiB", MERGE_BYTES_MAX >> 20));
        let frozen = version.saturating_add(1);
        if self.shape.version == version {
            let stats = self.open.machine.shard().stats();
            if merge_bytes(stats.keys, stats.bytes) > MERGE_BYTES_MAX {
                return Err(too_large());
            }
            let _drain = self.open.drain_transactions().await?;
            self.propose(frozen, self.shape.range.clone(), Change::Freeze(v1::Empty {})).await?;
        }
        self.expect_now(frozen)?;
        let range = Some(self.replica.shape().range.clone().into());
        let export = self.read(move |shard| shard.export(frozen, MERGE_BYTES_MAX)).await?;
        Ok(ReshapeResponse { export: export.ok_or_else(too_large)?, range, ..Default::default() })
    }

    async fn middle(&self, searching: &tokio::sync::Mutex<()>) -> Answer {
        let none = || {
            conflict(
                "it is empty, or all its records have the same hash key; a shard can be split only between \
                 hash keys",
            )
        };
        let bytes = self.open.machine.shard().stats().bytes;
        let partitioning = self.replica.partitioning;
        let boundary = move |key: &Bytes| hash_key_start(partitioning, key).map(Bytes::copy_from_slice);
        let separator = move |left: &[u8], right: &[u8]| shortest_separator(partitioning, left, right);
        let search = async {
            // The shards of a hashed table are too large all at once. This spaces their splits by what one pass takes.
            let _one_at_a_time = searching.lock().await;
            self.read(move |shard| shard.middle(boundary, separator)).await
        };
        let key = self.replica.middle.find(self.shape.version, search).await?;
        *self.replica.unsplittable_bytes.lock() = key.is_none().then_some(bytes);
        Ok(ReshapeResponse { key: key.ok_or_else(none)?, ..Default::default() })
    }

    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Shard) -> Result<T, ShardError> + Send + 'static,
    ) -> Answer<T> {
        let machine = self.open.machine.clone();
        let found = tokio::task::spawn_blocking(move || machine.noting_damage(read(machine.shard()))).await;
        let failed = |why: String| wire_error(ErrorCode::Unavailable, why);
        found.map_err(|e| failed(e.to_string()))?.map_err(|e| failed(e.to_string()))
    }
}
