//! The `Inventory` service: all that this store knows of the cluster, for whoever rebuilds metadata that is lost.

use crate::cluster::addresses::Addresses;
use crate::common::config::Config;
use crate::common::lifecycle::Lifecycle;
use crate::common::names::Names;
use crate::replica::Replica;
use crate::replica::apply::options::is_leased;
use crate::replica::registry::ReplicaRegistry;
use crate::storage::home::Home;
use crate::storage::level::LevelTracker;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tonic::{Request, Response, Status};
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_runtime::Clock;

/// Lists the store's replicas and what it knows about the cluster.
pub struct Inventory {
    pub config: Arc<Config>,
    pub names: Arc<Names>,
    pub clock: Clock,
    pub lifecycle: Arc<Lifecycle>,
    pub home: Arc<Home>,
    pub level_tracker: Arc<LevelTracker>,
    pub addresses: Arc<Addresses>,
    pub replicas: Arc<ReplicaRegistry>,
}

/// The service.
pub struct InventoryService {
    pub(crate) inventory: Arc<Inventory>,
}

#[tonic::async_trait]
impl v1::inventory_server::Inventory for InventoryService {
    async fn take_stock(&self, _request: Request<v1::Empty>) -> Result<Response<v1::Stock>, Status> {
        let inventory = self.inventory.clone();
        let taken = tokio::task::spawn_blocking(move || inventory.stock()).await;
        taken.map(Response::new).map_err(|error| Status::internal(error.to_string()))
    }
}

impl Inventory {
    /// Blocks.
    fn stock(&self) -> v1::Stock {
        let has_opened = self.lifecycle.has_opened.load(Ordering::Acquire);
        let replicas = self.replicas.all().iter().map(|replica| stocked(replica)).collect();
        // IMPORTANT: one before they are gathered, the other after. Replicas that are not open would look lost.
        if !has_opened || self.lifecycle.closing.is_cancelled() {
            let error =
                Some(wire_error(ErrorCode::RecoveryInProgress, "the store is starting or shutting down"));
            return v1::Stock { error, ..Default::default() };
        }
        let seen = *self.home.authority.lock();
        let (addresses, seen_revision) = self.addresses.all();
        v1::Stock {
            error: None,
            cluster_id: self.names.cluster_id.clone(),
            store_id: self.names.store_id,
            uuid: self.names.uuid.clone(),
            address: self.names.address.clone(),
            zone: self.config.zone.clone(),
            store_cluster: self.config.store_cluster.clone(),
            seen_incarnation: seen.incarnation,
            seen_control_lease: seen.control_lease,
            seen_revision,
            level_kept: self.level_tracker.kept(),
            clock_ms: self.clock.now_ms(),
            addresses,
            replicas,
        }
    }
}

fn stocked(replica: &Replica) -> v1::StockedReplica {
    let mut report = replica.report();
    // Also where its parent has a fault, which heartbeats say instead: its split may never have happened.
    report.is_unborn |= replica.unborn().is_some();
    let applied = replica.serving().map(|open| *open.machine.options.lock()).unwrap_or_default();
    report.options_revision = applied.revision;
    report.options = replica.serving().ok().and_then(|open| applied.reported(open.machine.shard()));
    let tracking = replica.serving().ok().and_then(|open| open.machine.shard().tracking());
    let tracking = tracking.filter(|tracking| !is_leased(tracking));
    let made = replica.descriptor.lock().clone();
    let partitioning = if made.hash { v1::Partitioning::Hash } else { v1::Partitioning::Range };
    let options = v1::TableOptions {
        name: made.table_name,
        ttl_ms: applied.ttl_ms_or(made.ttl_ms),
        restore_fence: applied.restore_fence,
        engine: made.engine,
        threshold_bytes: made.threshold_bytes,
        partitioning: partitioning as i32,
        change_retention_ms: tracking.map_or(0, |tracking| tracking.retention_ms),
    };
    v1::StockedReplica { report: Some(report), options: Some(options), hash_tags: made.hash_tags }
}
