//! Turns the response to `ReadUsage` into the planner's input.

use crate::{Bounds, Specs, StoreClusterSpec, StoreState, StoreUsage, TableSpec, TableUsage, Usage};
use undb_proto::v1;
use undb_spec::Object;

impl From<&v1::ReadUsageResponse> for Usage {
    fn from(report: &v1::ReadUsageResponse) -> Self {
        Self {
            tables: report.tables.iter().map(table_usage).collect(),
            stores: report.stores.iter().filter_map(store_usage).collect(),
            is_lively: report.mode() == v1::Mode::Lively,
        }
    }
}

impl From<&v1::ReadUsageResponse> for Specs {
    fn from(report: &v1::ReadUsageResponse) -> Self {
        let store_cluster = |record: &v1::StoreClusterRecord| match undb_spec::parse_stored(&record.spec_json)
        {
            Ok(Object::StoreCluster(object)) => Some((record.name.clone(), (&object.spec).into())),
            _ => None,
        };
        let table = |table: &v1::TableUsage| {
            (table.name.clone(), TableSpec { store_clusters: table.planning_store_clusters.clone() })
        };
        let movable = report.tables.iter().filter(|table| !table.planning_store_clusters.is_empty());
        Self {
            store_clusters: report.store_clusters.iter().filter_map(store_cluster).collect(),
            tables: movable.map(table).collect(),
        }
    }
}

impl From<&undb_spec::StoreClusterSpec> for StoreClusterSpec {
    fn from(spec: &undb_spec::StoreClusterSpec) -> Self {
        let planning = spec.planning.map(|planning| Bounds {
            min_replicas: planning.min_replicas,
            max_replicas: planning.max_replicas,
            cost_per_store: planning.cost_per_store.map(f64::from),
        });
        Self {
            replicas: spec.replicas,
            planning,
            engine: spec.engine.kind.as_str().into(),
            paused: spec.paused,
        }
    }
}

fn table_usage(table: &v1::TableUsage) -> TableUsage {
    // A system table takes space, but its health must not hold up a plan. Neither must a table that waits for stores.
    let has_data = !table.is_system && table.state() != v1::TableState::TableCreating;
    TableUsage {
        id: table.table_id,
        name: table.name.clone(),
        store_cluster: table.store_cluster.clone(),
        replication: table.replication,
        live_bytes: table.live_bytes,
        live_keys: table.live_keys,
        reads_per_s: table.reads_per_s as f64,
        writes_per_s: table.writes_per_s as f64,
        quota_bytes: table.quota.map(|quota| quota.bytes).filter(|bytes| *bytes > 0),
        hot_keys: u32::try_from(table.hot_keys.len()).unwrap_or(u32::MAX),
        shards_unavailable: if has_data { table.shards.saturating_sub(table.shards_available) } else { 0 },
        is_incomplete: has_data && table.shards_reported < table.shards,
        is_moving: table.is_moving && !table.is_system,
        is_system: table.is_system,
    }
}

/// The CPU use is the mean since the store started. A caller that has history replaces it.
fn store_usage(store: &v1::StoreStatus) -> Option<StoreUsage> {
    let (record, stats) = (store.store.as_ref()?, store.stats.unwrap_or_default());
    let state = match record.state() {
        v1::StoreState::StoreRemoved => return None,
        v1::StoreState::StoreDraining => StoreState::Leaving,
        v1::StoreState::StoreUp if store.alive => StoreState::Up,
        _ => StoreState::Down,
    };
    Some(StoreUsage {
        store_cluster: record.store_cluster.clone(),
        zone: record.zone.clone(),
        state,
        capacity_bytes: stats.capacity_bytes,
        free_bytes: stats.free_bytes,
        disk_bytes: stats.disk_bytes,
        live_bytes: stats.live_bytes,
        trash_bytes: stats.trash_bytes,
        space_amplification_max_percent: stats.space_amplification_max_percent,
        cpu_cores: if stats.uptime_ms > 0 { stats.cpu_ms as f64 / stats.uptime_ms as f64 } else { 0.0 },
        cpu_limit_cores: stats.cpu_limit_millicores as f64 / 1000.0,
    })
}
