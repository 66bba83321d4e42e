//! A site to plan for. Its stores are small enough that the space amplification is the default of 1.6.

use undb_planner::*;

pub const GIB: u64 = 1 << 30;
pub const DAY_MS: u64 = 24 * 3_600_000;
/// Midnight in UTC.
pub const NOW: Hour = Hour(20_000 * 24);
pub const NOW_MS: u64 = 20_000 * DAY_MS;
/// With three replicas, 100 GiB of live bytes fill one such disk.
pub const DISK_BYTES: u64 = 480 * GIB;
pub const CORES: f64 = 6.0;

#[derive(Clone, Debug)]
pub struct Site {
    pub usage: Usage,
    pub history: History,
    pub specs: Specs,
}

/// 28 days that end now. The function gets the hours since their start.
pub fn month(value: impl FnMut(u32) -> f64) -> Series {
    Series::from_values(NOW.minus(672), (0..672).map(value))
}

/// `cores` from the given hour of each day for six hours, and nothing otherwise.
pub fn busy_from(start: u32, cores: f64) -> impl Fn(u32) -> f64 {
    move |hour| if (hour + 24 - start) % 24 < 6 { cores } else { 0.0 }
}

pub fn actions(plan: &Plan) -> Vec<String> {
    plan.steps.iter().map(|step| step.action.to_string()).collect()
}

impl Site {
    pub fn new() -> Self {
        Self {
            usage: Usage { is_lively: true, ..Usage::default() },
            history: History::default(),
            specs: Specs::default(),
        }
    }

    /// Adds a StoreCluster in one zone, with 28 days of history and without bounds.
    pub fn cluster(mut self, name: &str, stores: u32) -> Self {
        let spec =
            StoreClusterSpec { replicas: stores, engine: "separated".into(), ..StoreClusterSpec::default() };
        self.specs.store_clusters.insert(name.into(), spec);
        let history =
            StoreClusterHistory { stores: month(|_| stores.into()), ..StoreClusterHistory::default() };
        self.history.store_clusters.insert(name.into(), history);
        let store = StoreUsage {
            store_cluster: name.into(),
            capacity_bytes: DISK_BYTES,
            free_bytes: DISK_BYTES,
            cpu_limit_cores: CORES,
            ..StoreUsage::default()
        };
        self.usage.stores.extend(std::iter::repeat_n(store, stores as usize));
        self
    }

    pub fn bounds(mut self, name: &str, min_replicas: u32, max_replicas: u32, cost: f64) -> Self {
        self.spec(name).planning = Some(Bounds { min_replicas, max_replicas, cost_per_store: Some(cost) });
        self
    }

    pub fn zones(mut self, name: &str, zones: usize) -> Self {
        self.stores(name).enumerate().for_each(|(at, store)| store.zone = format!("zone-{}", at % zones));
        self
    }

    /// Adds an idle table of constant size, with three replicas and 28 days of history.
    pub fn table(mut self, name: &str, cluster: &str, gib: u64, allowed: &[&str]) -> Self {
        let (id, live_bytes) = (self.usage.tables.len() as u64 + 1, gib * GIB);
        self.usage.tables.push(TableUsage {
            id,
            name: name.into(),
            store_cluster: cluster.into(),
            replication: 3,
            live_bytes,
            ..TableUsage::default()
        });
        let history = TableHistory {
            cpu_cores: month(|_| 0.0),
            live_bytes: month(|_| live_bytes as f64),
            moved_at_ms: None,
        };
        self.history.tables.insert(id, history);
        let store_clusters = allowed.iter().map(|name| name.to_string()).collect();
        self.specs.tables.insert(name.into(), TableSpec { store_clusters });
        self
    }

    pub fn growth(mut self, name: &str, gib_per_day: f64) -> Self {
        let size = self.usage_of(name).live_bytes as f64;
        self.history_of(name).live_bytes =
            month(|hour| size - f64::from(671 - hour) / 24.0 * gib_per_day * GIB as f64);
        self
    }

    pub fn load(mut self, name: &str, cores: impl FnMut(u32) -> f64) -> Self {
        self.history_of(name).cpu_cores = month(cores);
        self
    }

    pub fn spec(&mut self, name: &str) -> &mut StoreClusterSpec {
        self.specs.store_clusters.get_mut(name).expect("a StoreCluster")
    }

    pub fn stores(&mut self, name: &str) -> impl Iterator<Item = &mut StoreUsage> {
        self.usage.stores.iter_mut().filter(move |store| store.store_cluster == name)
    }

    pub fn usage_of(&mut self, name: &str) -> &mut TableUsage {
        self.usage.tables.iter_mut().find(|table| table.name == name).expect("a table")
    }

    pub fn history_of(&mut self, name: &str) -> &mut TableHistory {
        let id = self.usage_of(name).id;
        self.history.tables.entry(id).or_default()
    }

    pub fn propose(&self) -> Plan {
        propose(&self.usage, &self.history, &self.specs, NOW_MS)
    }

    pub fn retire(&self, name: &str) -> Result<Plan, Error> {
        propose_retirement(&self.usage, &self.history, &self.specs, NOW_MS, name)
    }

    pub fn review(&self, plan: &Plan) -> Review {
        review(plan, &self.usage, &self.history, &self.specs, NOW_MS + 1)
    }

    pub fn next_step(&self, plan: &Plan, progress: &Progress) -> Decision {
        next_step(plan, progress, &self.usage, &self.specs)
    }

    /// Edits the spec, as the operator does.
    pub fn start(&mut self, action: &Action) {
        match action {
            Action::Scale(scale) => self.spec(&scale.store_cluster).replicas = scale.to,
            Action::Move(change) => {
                let table = self.usage_of(&change.table);
                (table.store_cluster, table.is_moving) = (change.to.clone(), true);
            }
        }
    }

    /// Lets the cluster follow the edited spec. Stores come and go so that the zones stay even.
    pub fn finish(&mut self, action: &Action) {
        match action {
            Action::Move(change) => self.usage_of(&change.table).is_moving = false,
            Action::Scale(Scale { store_cluster: name, from, to }) => {
                for _ in 0..from.abs_diff(*to) {
                    let stores = &mut self.usage.stores;
                    let beside = |at: &usize| {
                        stores
                            .iter()
                            .filter(|store| store.store_cluster == *name && store.zone == stores[*at].zone)
                            .count()
                    };
                    let own = (0..stores.len()).filter(|at| stores[*at].store_cluster == *name);
                    if to > from {
                        let store = stores[own.min_by_key(beside).expect("a store")].clone();
                        stores.push(store);
                    } else {
                        let at = own.max_by_key(beside).expect("a store");
                        stores.remove(at);
                    }
                }
            }
        }
    }
}
