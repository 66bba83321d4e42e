//! One response to `ReadUsage`, and the values that history takes from it.

use super::frame::{Frame, Metric, Subject};
use super::heat::HeatColumn;
use std::collections::BTreeMap;
use undb_planner::{highest_cap, request_cost, space_amplification, table_cpu_cores};
use undb_proto::v1;

/// The usage of the cluster at one time.
#[derive(Debug)]
pub struct Sample {
    pub at_ms: u64,
    pub cluster_id: String,
    /// The tables of users, sorted by id. Their `heat` is empty.
    pub tables: Vec<v1::TableUsage>,
    /// Sorted by store id.
    pub stores: Vec<v1::StoreStatus>,
    /// The CPU use of each store since the previous sample, where it is known.
    pub store_cpu_cores: BTreeMap<u64, f64>,
    /// The StoreClusters that have tables or stores, sorted by name.
    pub store_clusters: Vec<StoreClusterUsage>,
}

/// The tables and stores of a StoreCluster. One without stores of its own shares those of `default`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StoreClusterUsage {
    pub name: String,
    pub table_ids: Vec<u64>,
    pub store_ids: Vec<u64>,
}

impl Sample {
    /// Returns the sample and its frame. `previous` is `None` after a gap.
    pub(super) fn new(response: v1::ReadUsageResponse, previous: Option<&Sample>) -> (Self, Frame) {
        let v1::ReadUsageResponse { cluster_id, now_ms: at_ms, mut tables, mut stores, .. } = response;
        tables.retain(|table| !table.is_system);
        tables.sort_by_key(|table| table.table_id);
        stores.sort_by_key(store_id);
        let mut heat = BTreeMap::new();
        for table in tables.iter_mut().filter(|table| !table.heat.is_empty()) {
            heat.insert(table.table_id, HeatColumn::from_report(&std::mem::take(&mut table.heat)));
        }
        let cpu = |store: &v1::StoreStatus| {
            let id = store_id(store);
            Some((id, cpu_cores(current_stats(previous?.store(id)?)?, current_stats(store)?)?))
        };
        let (store_cpu_cores, store_clusters) =
            (stores.iter().filter_map(cpu).collect(), group(&tables, &stores));
        let sample = Self { at_ms, cluster_id, tables, stores, store_cpu_cores, store_clusters };
        let from_ms = previous.map_or(at_ms, |previous| previous.at_ms.saturating_add(1).min(at_ms));
        let frame = Frame { from_ms, until_ms: at_ms.saturating_add(1), rows: sample.rows(), heat };
        (sample, frame)
    }

    /// Returns the table with this id.
    pub fn table(&self, table_id: u64) -> Option<&v1::TableUsage> {
        self.tables.get(self.tables.binary_search_by_key(&table_id, |table| table.table_id).ok()?)
    }

    /// Returns the store with this id.
    pub fn store(&self, id: u64) -> Option<&v1::StoreStatus> {
        self.stores.get(self.stores.binary_search_by_key(&id, store_id).ok()?)
    }

    /// Returns the tables that are placed on the stores of a StoreCluster.
    pub(super) fn tables_on(&self, store_cluster: &StoreClusterUsage) -> Vec<&v1::TableUsage> {
        let is_shared = store_cluster.name == "default";
        let is_placed = |other: &&StoreClusterUsage| {
            other.name == store_cluster.name || (is_shared && other.store_ids.is_empty())
        };
        let ids = self.store_clusters.iter().filter(is_placed).flat_map(|other| &other.table_ids);
        ids.filter_map(|id| self.table(*id)).collect()
    }

    fn rows(&self) -> Vec<(Subject, super::frame::Values)> {
        let mut rows = Vec::with_capacity(self.tables.len() + self.stores.len() + self.store_clusters.len());
        let cpu_cores = self.table_cpu_cores();
        for table in &self.tables {
            rows.push(Subject::Table(table.table_id).row(|metric| match metric {
                Metric::CpuCores => cpu_cores.get(&table.table_id).copied(),
                _ => table_value(table, metric),
            }));
        }
        for store in &self.stores {
            rows.push(Subject::Store(store_id(store)).row(|metric| self.store_value(store, metric)));
        }
        for store_cluster in &self.store_clusters {
            let subject = Subject::StoreCluster(store_cluster.name.clone());
            rows.push(subject.row(|metric| self.store_cluster_value(store_cluster, metric)));
        }
        rows
    }

    /// Divides the CPU use of each StoreCluster among its tables.
    fn table_cpu_cores(&self) -> BTreeMap<u64, f64> {
        let cost = |table: &v1::TableUsage| {
            request_cost(table.reads_per_s as f64, table.writes_per_s as f64, table.replication)
        };
        let mut shares = BTreeMap::new();
        for store_cluster in &self.store_clusters {
            let Some(cores) = self.store_cluster_value(store_cluster, Metric::CpuCores) else { continue };
            let tables = self.tables_on(store_cluster);
            let total: f64 = tables.iter().copied().map(cost).sum();
            let complete = tables.into_iter().filter(|table| is_complete(table));
            shares.extend(complete.map(|table| (table.table_id, table_cpu_cores(cores, cost(table), total))));
        }
        shares
    }

    fn store_value(&self, store: &v1::StoreStatus, metric: Metric) -> Option<f64> {
        let stats = current_stats(store)?;
        match metric {
            Metric::LiveBytes => Some(stats.live_bytes as f64),
            Metric::DiskBytes => Some(stats.disk_bytes as f64),
            Metric::CapacityBytes => Some(stats.capacity_bytes as f64),
            Metric::CpuCores => self.store_cpu_cores.get(&store_id(store)).copied(),
            Metric::CpuLimitCores => cpu_limit_cores(stats),
            Metric::MemoryBytes => Some(stats.memory_bytes as f64),
            Metric::RequestsPerSecond => Some(stats.load_per_s as f64),
            _ => None,
        }
    }

    /// Returns a sum, or `None` if a part of it is unknown.
    fn store_cluster_value(&self, store_cluster: &StoreClusterUsage, metric: Metric) -> Option<f64> {
        let stores = || store_cluster.store_ids.iter().filter_map(|id| self.store(*id));
        match metric {
            Metric::LiveBytes | Metric::ReadsPerSecond | Metric::WritesPerSecond => {
                let tables = self.tables_on(store_cluster).into_iter();
                let created = tables.filter(|table| table.state() != v1::TableState::TableCreating);
                // A sum of no floats would be minus zero.
                created.map(|table| table_value(table, metric)).try_fold(0.0, |sum, value| Some(sum + value?))
            }
            Metric::Stores => Some(store_cluster.store_ids.len() as f64),
            _ if !stores().any(|store| store.alive) => None,
            Metric::SpaceAmplification => {
                let stats = || stores().filter_map(current_stats);
                let live_bytes = stats().map(|stats| stats.live_bytes).sum();
                let disk_bytes =
                    stats().map(|stats| stats.disk_bytes.saturating_sub(stats.trash_bytes)).sum();
                let cap = highest_cap(stats().map(|stats| stats.space_amplification_max_percent));
                Some(space_amplification(live_bytes, disk_bytes, stats().count(), cap))
            }
            // The disk of a store that is down stays as it was last reported, but the store uses neither CPU nor memory.
            Metric::DiskBytes => stores().map(|store| Some(store.stats?.disk_bytes as f64)).sum(),
            Metric::CapacityBytes => stores().map(|store| Some(store.stats?.capacity_bytes as f64)).sum(),
            _ => stores().filter(|store| store.alive).map(|store| self.store_value(store, metric)).sum(),
        }
    }
}

fn store_id(store: &v1::StoreStatus) -> u64 {
    store.store.as_ref().map_or(0, |record| record.store_id)
}

fn current_stats(store: &v1::StoreStatus) -> Option<&v1::StoreStats> {
    store.stats.as_ref().filter(|_| store.alive)
}

/// Returns `None` for a store of an older version.
pub(super) fn cpu_limit_cores(stats: &v1::StoreStats) -> Option<f64> {
    (stats.cpu_limit_millicores > 0).then(|| stats.cpu_limit_millicores as f64 / 1000.0)
}

/// Returns `None` if the store has restarted, has not reported again, or runs an older version.
fn cpu_cores(before: &v1::StoreStats, now: &v1::StoreStats) -> Option<f64> {
    let elapsed_ms =
        now.uptime_ms.checked_sub(before.uptime_ms).filter(|ms| *ms > 0 && before.uptime_ms > 0)?;
    Some(now.cpu_ms.checked_sub(before.cpu_ms)? as f64 / elapsed_ms as f64)
}

/// Returns whether every shard of the table has reported.
pub(super) fn is_complete(table: &v1::TableUsage) -> bool {
    table.shards > 0 && table.shards_reported >= table.shards
}

fn table_value(table: &v1::TableUsage, metric: Metric) -> Option<f64> {
    let value = match metric {
        Metric::LiveBytes => table.live_bytes,
        Metric::LiveKeys => table.live_keys,
        Metric::ReadsPerSecond => table.reads_per_s,
        Metric::WritesPerSecond => table.writes_per_s,
        Metric::BytesPerSecond => table.bytes_per_s,
        Metric::WriteBytesPerSecond => table.write_bytes_per_s,
        Metric::RefusedPerSecond => table.refused_per_s,
        _ => return None,
    };
    is_complete(table).then_some(value as f64)
}

fn group(tables: &[v1::TableUsage], stores: &[v1::StoreStatus]) -> Vec<StoreClusterUsage> {
    let mut groups = BTreeMap::<&str, StoreClusterUsage>::new();
    for table in tables {
        groups.entry(&table.store_cluster).or_default().table_ids.push(table.table_id);
    }
    for store in stores.iter().filter_map(|store| store.store.as_ref()) {
        groups.entry(&store.store_cluster).or_default().store_ids.push(store.store_id);
    }
    groups.into_iter().map(|(name, group)| StoreClusterUsage { name: name.into(), ..group }).collect()
}
