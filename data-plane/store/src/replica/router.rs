//! What a session looks up once for all requests of a message: the time, each shard and each shard's read lease.
//!
//! ## Invariants
//! - All requests of a message arrived before any of this was looked up. A lease that held at that moment therefore makes all
//!   of the message's reads linearizable.
//! - A shard's range can change after any lookup, so the engine checks it again when it reads or applies.
//! - Rights and quotas are still checked for each request.

use super::registry::ReplicaRegistry;
use super::{Open, Replica};
use crate::admission::rights::Authorizer;
use crate::common::lifecycle::Lifecycle;
use crate::common::names::Names;
use crate::common::rules::SafetyRules;
use crate::protocol::Answer;
use crate::protocol::check::{check_store, epoch_matches};
use foldhash::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::time::Instant;
use undb_access::Verb;
use undb_engine::shard::Shape;
use undb_guard::Caller;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_types::KeyRange;

/// A store that is starting may still open the replica that is asked for.
const OPENS_AGAIN_MS: u32 = 100;

/// The state of the message that a session is reading.
pub(crate) struct Message {
    pub received: Instant,
    /// An earlier request of the message has named this cluster.
    names_cluster: bool,
    shards: HashMap<u64, Target>,
}

/// A replica as it was when the first request for it was read.
pub(crate) struct Target {
    pub replica: Arc<Replica>,
    pub shape: Arc<Shape>,
    pub table_id: u64,
    /// The state whose lease held. A replica that is opened again has another state, which may be older.
    leased: Option<Arc<Open>>,
}

/// Finds the replica that a request's header names, and checks the table, the epoch and the key range.
pub struct ReplicaRouter {
    pub names: Arc<Names>,
    pub lifecycle: Arc<Lifecycle>,
    pub rules: Arc<SafetyRules>,
    pub authorizer: Arc<Authorizer>,
    pub replicas: Arc<ReplicaRegistry>,
}

impl Message {
    pub fn new() -> Self {
        Self { received: Instant::now(), names_cluster: false, shards: HashMap::default() }
    }

    /// Checks that a request is for this cluster and store. It may omit the cluster if an earlier request has named it.
    pub fn check_store(&mut self, router: &ReplicaRouter, header: &v1::Header) -> Result<(), v1::Error> {
        let is_short = self.names_cluster && header.cluster_id.is_empty();
        let expected = if is_short { "" } else { &router.names.cluster_id };
        self.names_cluster |= header.cluster_id == expected;
        check_store(header, expected, router.names.store_id)
    }

    /// Returns the replica that a request is for.
    pub fn target(&mut self, router: &ReplicaRouter, shard_id: u64) -> Result<&mut Target, v1::Error> {
        Ok(match self.shards.entry(shard_id) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => unknown.insert(Target::find(router, shard_id)?),
        })
    }

    /// Forgets the replicas before the session waits, so that it keeps none alive and sees changes afterwards.
    pub fn forget_shards(&mut self) {
        self.shards.clear();
    }
}

impl Target {
    pub fn find(router: &ReplicaRouter, shard_id: u64) -> Result<Self, v1::Error> {
        // IMPORTANT: read first. A client that probes a route takes a refusal without a retry delay for a denial.
        let has_opened = router.lifecycle.has_opened.load(Ordering::Acquire);
        let replica = router.replicas.get(shard_id).ok_or_else(|| {
            let message = format!("shard {shard_id} is not on this store");
            let retry_after_ms = if has_opened { 0 } else { OPENS_AGAIN_MS };
            v1::Error { retry_after_ms, ..wire_error(ErrorCode::ShardNotFound, message) }
        })?;
        let table_id = replica.descriptor.lock().table_id;
        Ok(Self { shape: replica.shape(), replica, table_id, leased: None })
    }

    /// Checks that the caller may use the table, and that the request's epoch and keys fit the shard.
    pub fn check(
        &self,
        router: &ReplicaRouter,
        header: &v1::Header,
        caller: &Caller,
        fits: impl FnOnce(&KeyRange) -> bool,
    ) -> Result<(), v1::Error> {
        let Self { replica, shape, table_id, .. } = self;
        router.authorizer.allow_table(caller, *table_id)?;
        let is_right = epoch_matches(header, *table_id, shape.version);
        // Not NOT_LEADER, after which clients wait as for a failover.
        if is_right && replica.elects_first_leader() {
            return Err(crate::protocol::wire::reshaping());
        }
        if is_right && shape.is_frozen {
            return Err(router.replicas.frozen_error(replica));
        }
        if !is_right || !fits(&shape.range) {
            return Err(router.replicas.epoch_error(*table_id, &shape.range));
        }
        replica.refuse_if_outvoted()
    }

    /// Returns true if the shard's read barrier was open at some time since the message arrived.
    pub fn has_lease(&mut self, open: &Arc<Open>) -> bool {
        if !self.leased.as_ref().is_some_and(|leased| Arc::ptr_eq(leased, open)) {
            self.leased = open.barrier.is_passed().then(|| open.clone());
        }
        self.leased.is_some()
    }
}

impl ReplicaRouter {
    /// Returns the replica that a request is for, if the request fits it.
    pub fn replica_for(
        &self,
        header: &v1::Header,
        caller: &Caller,
        fits: impl FnOnce(&KeyRange) -> bool,
    ) -> Result<Arc<Replica>, v1::Error> {
        let target = Target::find(self, header.shard_id)?;
        target.check(self, header, caller, fits)?;
        Ok(target.replica)
    }

    /// The replica that a call means, if the call fits it.
    pub fn to_stream(&self, header: &v1::Header, caller: &Caller, range: &KeyRange) -> Answer<Arc<Replica>> {
        check_store(header, &self.names.cluster_id, self.names.store_id)
            .inspect_err(|error| self.rules.note_stop(error))?;
        if range.is_empty() {
            return Err(wire_error(
                ErrorCode::InvalidArgument,
                "the range of an export ends before it begins",
            ));
        }
        let replica = self.replicas.get(header.shard_id).ok_or_else(|| {
            wire_error(ErrorCode::ShardNotFound, format!("shard {} is not on this store", header.shard_id))
        })?;
        let (table_id, shape) = (replica.descriptor.lock().table_id, replica.shape());
        self.authorizer.allow_table(caller, table_id)?;
        self.authorizer.allow_range(caller, Verb::Read, range)?;
        if !epoch_matches(header, table_id, shape.version) || !shape.serves_all(range) {
            return Err(self.replicas.epoch_error(table_id, &shape.range));
        }
        replica.refuse_if_outvoted()?;
        Ok(replica)
    }
}
