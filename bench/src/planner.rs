//! `planner`: the time and the memory that one plan takes at a large site, with 28 days of generated history.

use crate::Result;
use crate::engines::usage::memory_peak_bytes;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::io::Write;
use std::time::Instant;
use undb_planner::{
    Bounds, HISTORY_DAYS, History, Hour, PEAK_MARGIN, SPACE_AMPLIFICATION_DEFAULT, Series, Specs,
    StoreClusterHistory, StoreClusterSpec, StoreUsage, TableHistory, TableSpec, TableUsage, Usage, propose,
};
use undb_runtime::process::cpu_time;

const NOW: Hour = Hour(20_000 * 24);
const HOURS: u32 = HISTORY_DAYS * 24;
const ZONES: usize = 5;
const CLUSTERS: usize = 10;
/// The other StoreClusters that each table lists.
const TARGETS: usize = 3;

/// Measure the time and memory that the planner takes for one plan at a large site
#[derive(clap::Args)]
pub struct Args {
    /// Number of tables
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(10..=200_000))]
    tables: u32,
    /// Number of stores, divided among ten StoreClusters and five zones
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(50..=10_000))]
    stores: u32,
}

/// A state of the site.
struct Scene {
    name: &'static str,
    /// The tables are in the first StoreClusters, and this many.
    occupied: usize,
    /// The use of disk and of CPU, as a fraction of the whole site's.
    site_use: f64,
}

const SCENES: [Scene; 4] = [
    Scene { name: "nothing to do", occupied: CLUSTERS, site_use: 0.65 },
    Scene { name: "half of the StoreClusters are overloaded", occupied: CLUSTERS / 2, site_use: 0.5 },
    Scene { name: "all tables overload one StoreCluster", occupied: 1, site_use: 0.3 },
    Scene { name: "all StoreClusters are underused", occupied: CLUSTERS, site_use: 0.3 },
];

pub fn run(args: &Args) -> Result<()> {
    let mut out = std::io::stdout();
    writeln!(out, "{} tables, {} stores, {HISTORY_DAYS} days of hourly history\n", args.tables, args.stores)?;
    writeln!(out, "| site | steps | shortfalls | CPU s | elapsed s |\n|---|--:|--:|--:|--:|")?;
    let (tables, mut history) = tables(args.tables);
    for scene in &SCENES {
        let (usage, specs) = site(scene, &tables, &mut history, args.stores as usize);
        let (cpu, started) = (cpu_time(), Instant::now());
        let plan = propose(&usage, &history, &specs, NOW.start_ms());
        let (cpu, elapsed) = ((cpu_time() - cpu).as_secs_f64(), started.elapsed().as_secs_f64());
        writeln!(
            out,
            "| {} | {} | {} | {cpu:.2} | {elapsed:.2} |",
            scene.name,
            plan.steps.len(),
            plan.shortfalls.len()
        )?;
    }
    writeln!(out, "\nPeak memory, including the history: {} MiB", memory_peak_bytes()? >> 20)?;
    Ok(())
}

/// Tables of very different sizes that grow slowly and peak at different hours. One hour in a hundred is a gap.
fn tables(count: u32) -> (Vec<TableUsage>, History) {
    let (mut random, mut history) = (StdRng::seed_from_u64(1), History::default());
    let table = |id: u64| {
        let weight = 100_f64.powf(random.random());
        let (bytes, busy_hour) = (weight * (1_u64 << 30) as f64, random.random_range(0..24));
        let cores = (0..HOURS).map(|hour| {
            let level = if (hour + busy_hour) % 24 < 8 { 0.02 } else { 0.005 };
            (!random.random_bool(0.01)).then(|| weight * level * random.random_range(0.5..1.5))
        });
        let cpu_cores = Series::from_values(NOW.minus(HOURS), cores);
        let sizes = (0..HOURS).map(|hour| bytes * (1.0 - f64::from(HOURS - hour) * 1e-4));
        history.tables.insert(
            id,
            TableHistory {
                cpu_cores,
                live_bytes: Series::from_values(NOW.minus(HOURS), sizes),
                moved_at_ms: None,
            },
        );
        TableUsage {
            id,
            name: format!("table-{id}"),
            replication: 3,
            live_bytes: bytes as u64,
            reads_per_s: weight,
            ..Default::default()
        }
    };
    ((0..u64::from(count)).map(table).collect(), history)
}

/// Places the tables, and chooses hardware that gives the scene's use.
fn site(scene: &Scene, tables: &[TableUsage], history: &mut History, stores: usize) -> (Usage, Specs) {
    let name = |cluster: usize| format!("cluster-{}", cluster % CLUSTERS);
    let (mut usage, mut specs) =
        (Usage { tables: tables.to_vec(), stores: Vec::new(), is_lively: true }, Specs::default());
    for (at, table) in usage.tables.iter_mut().enumerate() {
        table.store_cluster = name(at % scene.occupied);
        let store_clusters = (1..=TARGETS).map(|step| name(at + step * 3)).collect();
        specs.tables.insert(table.name.clone(), TableSpec { store_clusters });
    }
    let per_store = |total: f64| total / scene.site_use / stores as f64;
    let live_bytes: f64 =
        tables.iter().map(|table| table.live_bytes as f64 * f64::from(table.replication)).sum();
    let capacity_bytes = per_store(live_bytes * SPACE_AMPLIFICATION_DEFAULT) as u64;
    // The mean load of a table is a hundredth of its weight.
    let cpu_limit_cores =
        per_store(PEAK_MARGIN * tables.iter().map(|table| table.reads_per_s * 0.01).sum::<f64>());
    for store in 0..stores {
        let (store_cluster, zone) = (name(store), (store / CLUSTERS % ZONES).to_string());
        let spec = specs.store_clusters.entry(store_cluster.clone()).or_insert_with(|| {
            let cost_per_store = Some((1 + store % CLUSTERS) as f64);
            let max_replicas = (stores / CLUSTERS * 3 / 2) as u32;
            StoreClusterSpec {
                planning: Some(Bounds { min_replicas: 3, max_replicas, cost_per_store }),
                ..Default::default()
            }
        });
        spec.replicas += 1;
        usage.stores.push(StoreUsage {
            store_cluster,
            zone,
            capacity_bytes,
            free_bytes: capacity_bytes,
            cpu_limit_cores,
            ..Default::default()
        });
    }
    for (name, spec) in &specs.store_clusters {
        let stores = Series::from_values(NOW.minus(HOURS), (0..HOURS).map(|_| f64::from(spec.replicas)));
        history.store_clusters.insert(name.clone(), StoreClusterHistory { stores, ..Default::default() });
    }
    (usage, specs)
}
