//! Runs the real planner and its execution checks every hour for 180 days, and approves every plan.
//!
//! Each trace is the load of one table, and is repeated as needed. The table grows in proportion to its load. Stores are
//! modelled: data and load spread evenly over them, and a step takes as long as the plan says.
//!
//! ## Scenarios and measures
//!
//! The run begins after 28 days of warm-up. The stores have 1 TiB and 8 cores each in three zones. Each series of the Microsoft
//! set is the load of one table, which starts at 1 TiB and grows in proportion to its load. A short series is repeated in whole
//! weeks, which makes it easier to predict. A scenario has eight runs: one for each table, and one with all tables and two
//! StoreClusters.
//!
//! An hour is *over the CPU* if the loss of a store would overload a StoreCluster. Store-days are compared with two fixed sizes
//! of a single StoreCluster. Both are chosen in hindsight, and stay within 80% of their disk with one store lost. The size of
//! *equal risk* may have as many hours over the CPU as the plans had, and the size that is *always enough* has none.

use std::collections::BTreeMap;
use undb_planner::{
    Action, Approval, Bounds, DISK_USE_MAX, Decision, HISTORY_DAYS, HORIZON_DAYS, History, Hour, Plan,
    Progress, SPACE_AMPLIFICATION_DEFAULT, Series, Specs, StepKind, StoreClusterSpec, StoreUsage, TableSpec,
    TableUsage, Usage, next_step, propose, space_amplification,
};

pub const DAYS: u32 = 180;
/// The planner has full history when the 180 days start.
const WARM_UP_HOURS: u32 = HISTORY_DAYS * 24;
const START: Hour = Hour(20_000 * 24);
const ZONES: u32 = 3;
const REPLICATION: u32 = 3;
const STORE_BYTES: f64 = (1_u64 << 40) as f64;
const STORE_CORES: f64 = 8.0;
/// A table's size when the warm-up ends.
const TABLE_BYTES: f64 = (1_u64 << 40) as f64;
/// With more tables than this, each is smaller, so that a thousand stores stay enough.
const FULL_SIZE_TABLES_MAX: f64 = 4.0;
/// The StoreClusters with their cost per store. Tables start in the first, and every second table may also use the second.
const CLUSTERS: [(&str, f64); 2] = [("premium", 2.0), ("standard", 1.0)];

/// The saving depends on which resource decides the size, so each is simulated separately.
pub const SCENARIOS: [Scenario; 3] = [
    Scenario { name: "Disk-bound", growth: 4.0, peak_cores: 16.0 },
    Scenario { name: "Mixed", growth: 4.0, peak_cores: 128.0 },
    Scenario { name: "CPU-bound", growth: 1.0, peak_cores: 256.0 },
];

/// How a trace becomes a table.
pub struct Scenario {
    pub name: &'static str,
    /// The factor by which a table of even load grows in the 180 days.
    pub growth: f64,
    /// The load of a table in its busiest hour. Scaling by the mean instead would give a trace of rare bursts more load
    /// than any StoreCluster can serve.
    pub peak_cores: f64,
}

/// The whole weeks of a trace, or its whole days if it is shorter, scaled to a mean of 1.
pub struct Workload {
    /// The load continues unchanged through a gap.
    load: Vec<f64>,
    is_reported: Vec<bool>,
    peak: f64,
}

/// What happened in the 180 days.
#[derive(Debug, Default)]
pub struct Outcome {
    /// Scale-outs, moves and scale-ins.
    pub steps: [u32; 3],
    pub undone: u32,
    /// The highest fraction of any StoreCluster's disks that was in use.
    pub disk_use_max: f64,
    /// The hours in which some StoreCluster would have been overloaded after the loss of a store.
    pub hours_over_cpu: u32,
    pub store_days: f64,
    /// For the smallest constant size, chosen in hindsight, that has enough disk and CPU in every hour with one store lost.
    pub fixed_store_days: f64,
    /// The same, if the constant size may have as many hours over its CPU as the plans had.
    pub equal_risk_store_days: f64,
}

impl Workload {
    /// `None` if the trace is shorter than a day, or has no load.
    pub fn new(trace: &Series) -> Option<Self> {
        let hours = trace.end().since(trace.start()) as usize;
        let hours = hours - hours % if hours >= 7 * 24 { 7 * 24 } else { 24 };
        let mut latest = 0.0;
        let filled = |(_, value): (Hour, Option<f64>)| {
            latest = value.unwrap_or(latest);
            (latest, value.is_some())
        };
        let used = (WARM_UP_HOURS + DAYS * 24) as usize;
        let (load, is_reported): (Vec<f64>, Vec<bool>) =
            trace.iter().take(hours.min(used)).map(filled).unzip();
        let mean = load.iter().sum::<f64>() / load.len() as f64;
        let peak = load.iter().copied().fold(0.0, f64::max) / mean;
        (mean > 0.0).then(|| Self {
            load: load.iter().map(|value| value / mean).collect(),
            is_reported,
            peak,
        })
    }
}

impl Outcome {
    /// The fraction of store-days saved, compared with the size of equal risk and with the size that is always enough.
    pub fn saved(&self) -> [f64; 2] {
        [self.equal_risk_store_days, self.fixed_store_days].map(|fixed| 1.0 - self.store_days / fixed)
    }
}

pub fn simulate(workloads: &[&Workload], scenario: &Scenario) -> Outcome {
    let mut world = World::new(workloads, scenario);
    (0..WARM_UP_HOURS).for_each(|_| world.pass_hour());
    world.provision();
    let (mut outcome, mut running, mut totals) = (Outcome::default(), None, Vec::new());
    for _ in 0..DAYS * 24 {
        running = world.operate(running, &mut outcome);
        world.pass_hour();
        let loads = world.loads();
        let disk_use = |load: &Load| load.disk_bytes / (f64::from(load.stores_holding) * STORE_BYTES);
        outcome.disk_use_max = loads.iter().map(disk_use).fold(outcome.disk_use_max, f64::max);
        outcome.hours_over_cpu +=
            u32::from(loads.iter().any(|load| is_overloaded(load.cores, load.stores_holding)));
        outcome.store_days += loads.iter().map(|load| f64::from(load.stores_paid)).sum::<f64>() / 24.0;
        let live_bytes: f64 = world.usage.tables.iter().map(|table| table.live_bytes as f64).sum();
        totals.push((live_bytes * f64::from(REPLICATION) * world.amplification(), world.cores.iter().sum()));
    }
    outcome.fixed_store_days = f64::from(fixed_size(&totals, 0) * DAYS);
    outcome.equal_risk_store_days = f64::from(fixed_size(&totals, outcome.hours_over_cpu) * DAYS);
    outcome
}

/// `totals` has the disk bytes and the cores of each hour.
fn fixed_size(totals: &[(f64, f64)], hours_over_cpu: u32) -> u32 {
    let disk_bytes = totals.iter().map(|(bytes, _)| *bytes).fold(0.0, f64::max);
    let is_enough = |stores: u32| {
        disk_bytes <= DISK_USE_MAX * STORE_BYTES * f64::from((stores - 1).max(REPLICATION))
            && totals.iter().filter(|(_, cores)| is_overloaded(*cores, stores)).count()
                <= hours_over_cpu as usize
    };
    let mut stores = ZONES;
    while !is_enough(stores) {
        stores += ZONES;
    }
    stores
}

fn is_overloaded(cores: f64, stores: u32) -> bool {
    cores > f64::from(stores - 1) * STORE_CORES
}

/// A plan that is being carried out.
struct Running {
    plan: Plan,
    progress: Progress,
}

/// The load of one StoreCluster in one hour.
struct Load {
    disk_bytes: f64,
    cores: f64,
    /// While a StoreCluster is scaled, the smaller number of stores holds the data, and the larger number is paid for.
    stores_holding: u32,
    stores_paid: u32,
}

struct World<'a> {
    workloads: &'a [&'a Workload],
    table_peak_cores: f64,
    /// The growth of a table in an hour of mean load.
    table_bytes_per_hour: f64,
    now: Hour,
    /// The load of each table in the last hour.
    cores: Vec<f64>,
    /// The stores of each StoreCluster, which follow its spec when a step ends.
    stores: BTreeMap<String, u32>,
    /// The step in progress, and its end.
    step: Option<(Action, Hour)>,
    /// The latest step of each table and StoreCluster, and its end.
    latest_steps: BTreeMap<String, (Action, Hour)>,
    usage: Usage,
    history: History,
    specs: Specs,
}

impl<'a> World<'a> {
    fn new(workloads: &'a [&'a Workload], scenario: &Scenario) -> Self {
        let (mut usage, mut specs) = (Usage { is_lively: true, ..Usage::default() }, Specs::default());
        let clusters = &CLUSTERS[..workloads.len().min(2)];
        for (name, cost) in clusters {
            let planning =
                Some(Bounds { min_replicas: ZONES, max_replicas: 999, cost_per_store: Some(*cost) });
            specs.store_clusters.insert(
                name.to_string(),
                StoreClusterSpec { replicas: ZONES, planning, ..Default::default() },
            );
        }
        let scale = (FULL_SIZE_TABLES_MAX / workloads.len() as f64).min(1.0);
        let table_bytes_per_hour = scale * TABLE_BYTES * (scenario.growth - 1.0) / f64::from(DAYS * 24);
        for id in 0..workloads.len() as u64 {
            let name = format!("table-{id}");
            let allowed = clusters.iter().take(1 + id as usize % 2).map(|(name, _)| name.to_string());
            specs.tables.insert(name.clone(), TableSpec { store_clusters: allowed.collect() });
            let live_bytes = (scale * TABLE_BYTES - table_bytes_per_hour * f64::from(WARM_UP_HOURS)) as u64;
            let store_cluster = clusters[0].0.into();
            usage.tables.push(TableUsage {
                id,
                name,
                store_cluster,
                replication: REPLICATION,
                live_bytes,
                ..Default::default()
            });
        }
        Self {
            workloads,
            table_peak_cores: scale * scenario.peak_cores,
            table_bytes_per_hour,
            now: START,
            cores: vec![0.0; workloads.len()],
            stores: clusters.iter().map(|(name, _)| (name.to_string(), ZONES)).collect(),
            step: None,
            latest_steps: BTreeMap::new(),
            usage,
            history: History::default(),
            specs,
        }
    }

    /// Garbage collection makes the space amplification a sawtooth from 1.2 to 1.6.
    fn amplification(&self) -> f64 {
        1.2 + 0.4 * f64::from(self.now.0 % 31) / 30.0
    }

    fn pass_hour(&mut self) {
        let (hour, elapsed) = (self.now, self.now.since(START) as usize);
        for ((table, workload), cores) in
            self.usage.tables.iter_mut().zip(self.workloads).zip(&mut self.cores)
        {
            let at = elapsed % workload.load.len();
            *cores = workload.load[at] / workload.peak * self.table_peak_cores;
            table.live_bytes += (workload.load[at] * self.table_bytes_per_hour) as u64;
            table.reads_per_s = *cores * 1000.0;
            if workload.is_reported[at] {
                let history = self.history.tables.entry(table.id).or_default();
                history.cpu_cores.set(hour, *cores);
                history.live_bytes.set(hour, table.live_bytes as f64);
            }
        }
        self.now = hour.plus(1);
        if let Some((action, _)) = self.step.take_if(|(_, end)| *end <= self.now) {
            self.finish(action);
        }
        self.report_stores();
        for (name, stores) in &self.stores {
            let Some(store) = self.usage.stores.iter().find(|store| store.store_cluster == *name) else {
                continue;
            };
            let history = self.history.store_clusters.entry(name.clone()).or_default();
            history.stores.set(hour, f64::from(*stores));
            let measured =
                space_amplification(store.live_bytes, store.disk_bytes, 1, SPACE_AMPLIFICATION_DEFAULT);
            history.space_amplification.set(hour, measured);
        }
    }

    /// Gives each StoreCluster the size that the planner asks for, as if it had had that size during the warm-up.
    fn provision(&mut self) {
        let specs = Specs { tables: BTreeMap::new(), ..self.specs.clone() };
        for step in propose(&self.usage, &self.history, &specs, self.now.start_ms()).steps {
            let Action::Scale(scale) = step.action else { continue };
            self.specs.store_clusters.entry(scale.store_cluster.clone()).or_default().replicas = scale.to;
            self.history.store_clusters.entry(scale.store_cluster.clone()).or_default().stores =
                Series::from_values(START, (0..WARM_UP_HOURS).map(|_| f64::from(scale.to)));
            self.stores.insert(scale.store_cluster, scale.to);
        }
        self.report_stores();
    }

    /// One round of the planner and the operator.
    fn operate(&mut self, running: Option<Running>, outcome: &mut Outcome) -> Option<Running> {
        let mut running = running.unwrap_or_else(|| Running {
            plan: propose(&self.usage, &self.history, &self.specs, self.now.start_ms()),
            progress: Progress { approval: Approval::Approved, ..Progress::default() },
        });
        let (progress, steps) = (&mut running.progress, &running.plan.steps);
        let decision = next_step(&running.plan, progress, &self.usage, &self.specs);
        progress.steps_started = progress.steps_started.max(decision.steps_started());
        progress.waiting_seconds =
            if matches!(decision, Decision::Waiting { .. }) { progress.waiting_seconds + 3600 } else { 0 };
        match decision {
            Decision::Start { step } => {
                self.start(&steps[step].action, steps[step].duration_seconds, outcome)
            }
            Decision::Running { .. } | Decision::Waiting { .. } => {}
            Decision::Done | Decision::Stale { .. } | Decision::Cancelled => return None,
        }
        Some(running)
    }

    fn start(&mut self, action: &Action, duration_seconds: u64, outcome: &mut Outcome) {
        let mut begin = self.now;
        match action {
            Action::Scale(scale) => {
                self.specs.store_clusters.entry(scale.store_cluster.clone()).or_default().replicas = scale.to
            }
            Action::Move(change) => {
                let table = &mut self.usage.tables[change.table_id as usize];
                (table.store_cluster, table.is_moving) = (change.to.clone(), true);
                let opens = change.window.as_ref().and_then(|window| window.get(..2)?.parse::<u32>().ok());
                begin = begin.plus(opens.map_or(0, |opens| (opens + 24 - begin.0 % 24) % 24));
            }
        }
        let recent = self
            .latest_steps
            .get(subject(action))
            .filter(|(_, end)| self.now.since(*end) < HORIZON_DAYS * 24);
        outcome.undone += u32::from(recent.is_some_and(|(earlier, _)| undoes(action, earlier)));
        outcome.steps[match action.kind() {
            StepKind::ScaleOut => 0,
            StepKind::Move => 1,
            StepKind::ScaleIn => 2,
        }] += 1;
        self.step = Some((action.clone(), begin.plus(duration_seconds.div_ceil(3600) as u32)));
    }

    fn finish(&mut self, action: Action) {
        match &action {
            Action::Scale(scale) => *self.stores.entry(scale.store_cluster.clone()).or_default() = scale.to,
            Action::Move(change) => {
                self.usage.tables[change.table_id as usize].is_moving = false;
                self.history.tables.entry(change.table_id).or_default().moved_at_ms =
                    Some(self.now.start_ms());
            }
        }
        self.latest_steps.insert(subject(&action).into(), (action, self.now));
    }

    /// In the order of `stores`. A table that is moving loads both of its StoreClusters in full.
    fn loads(&self) -> Vec<Load> {
        let load = |(name, stores): (&String, &u32)| {
            let is_leaving = |table: &TableUsage| matches!(&self.step, Some((Action::Move(change), _)) if change.table_id == table.id && change.from == *name);
            let tables =
                self.usage.tables.iter().filter(|table| table.store_cluster == *name || is_leaving(table));
            let live_bytes: f64 = tables.clone().map(|table| table.live_bytes as f64).sum();
            let desired = self.specs.store_clusters[name].replicas;
            Load {
                disk_bytes: live_bytes * f64::from(REPLICATION) * self.amplification(),
                cores: tables.map(|table| self.cores[table.id as usize]).sum(),
                stores_holding: desired.min(*stores),
                stores_paid: desired.max(*stores),
            }
        };
        self.stores.iter().map(load).collect()
    }

    fn report_stores(&mut self) {
        let mut reports = Vec::new();
        for ((name, stores), load) in self.stores.iter().zip(self.loads()) {
            let disk_bytes = load.disk_bytes / f64::from(*stores);
            reports.extend((0..*stores).map(|store| StoreUsage {
                store_cluster: name.clone(),
                zone: (store % ZONES).to_string(),
                capacity_bytes: STORE_BYTES as u64,
                free_bytes: (STORE_BYTES - disk_bytes).ceil() as u64,
                disk_bytes: disk_bytes as u64,
                live_bytes: (disk_bytes / self.amplification()) as u64,
                cpu_cores: (load.cores / f64::from(*stores)).min(STORE_CORES),
                cpu_limit_cores: STORE_CORES,
                ..StoreUsage::default()
            }));
        }
        self.usage.stores = reports;
    }
}

fn subject(action: &Action) -> &str {
    match action {
        Action::Scale(scale) => &scale.store_cluster,
        Action::Move(change) => &change.table,
    }
}

/// Whether `action` goes against an `earlier` action on the same subject, even in part.
fn undoes(action: &Action, earlier: &Action) -> bool {
    match (action, earlier) {
        (Action::Move(change), Action::Move(earlier)) => change.to == earlier.from,
        _ => action.kind() != earlier.kind(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fixed_size_may_be_overloaded_as_often_as_the_planned_one() {
        let totals = [(0.0, 10.0), (3.0 * STORE_BYTES, 10.0), (0.0, 100.0)];
        assert_eq!([0, 1].map(|hours| fixed_size(&totals, hours)), [15, 6]);
    }

    #[test]
    fn a_workload_repeats_whole_weeks_and_continues_through_gaps() {
        let trace = Series::from_values(Hour(0), (0..200).map(|hour| (hour != 5).then_some(7.0)));
        let workload = Workload::new(&trace).expect("a workload");
        assert_eq!((workload.load, workload.is_reported[5]), (vec![1.0; 168], false));
        assert!(Workload::new(&Series::from_values(Hour(0), [1.0; 23])).is_none());
        assert!(Workload::new(&Series::from_values(Hour(0), [0.0; 48])).is_none());
    }

    #[test]
    fn rare_bursts_are_scaled_to_a_load_that_a_store_cluster_can_serve() {
        let load = (0..7 * 24).map(|hour| if hour == 30 { 1e6 } else { 1.0 });
        let workload = Workload::new(&Series::from_values(Hour(0), load)).expect("a workload");
        let outcome = simulate(&[&workload], &SCENARIOS[2]);
        // 256 cores take 32 stores and a spare. The planner adds its margin of a fifth.
        let stores = [outcome.equal_risk_store_days, outcome.store_days].map(|days| days / f64::from(DAYS));
        assert_eq!((stores, outcome.hours_over_cpu), ([33.0, 42.0], 0));
    }

    #[test]
    fn a_scale_out_soon_after_a_scale_in_counts_as_undone() {
        // The load is high in the warm-up, low for 33 days, and then high again.
        let load = (0..30 * 7 * 24).map(|hour| if (28 * 24..61 * 24).contains(&hour) { 1.0 } else { 10.0 });
        let workload = Workload::new(&Series::from_values(Hour(0), load)).expect("a workload");
        let outcome = simulate(&[&workload], &SCENARIOS[2]);
        assert_eq!((outcome.steps, outcome.undone), ([1, 0, 1], 1), "{outcome:?}");
    }
}
