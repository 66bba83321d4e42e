//! `sites`: what change streams and links cost, and how far a standby is behind.
//!
//! ```text
//! tracking.rs   one cluster: writes to a tracked and an untracked table, and a reader that stalls
//! linked.rs     two clusters: lag, the pause in a switchover, and the time of a failover
//! ```

mod linked;
mod tracking;

use crate::Result;
use crate::servers::program::Program;
use crate::shards::cluster::{Cluster, PATIENCE};
use serde_json::{Value, json};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use undb_load::{Draw, Load, Plan, Tally, UndbTarget, Workload};
use undb_sdk::{ChangesFrom, Client, Span, Table};

const SHARDS: u32 = 64;
const VALUE_BYTES: usize = 1024;
const KEYS: u64 = 65_536;
const WRITERS: usize = 64;

/// Change streams and replication between two sites, for 64 shards and values of 1 KiB
///
/// Each site has three stores. All processes and the load share this machine's disk and processors.
#[derive(clap::Args)]
pub struct Args {
    /// Parts to measure
    #[arg(long, value_delimiter = ',', value_enum, default_value = "tracking,stalled,linked")]
    parts: Vec<Part>,
    /// Turns of each table in `tracking`, and switchovers in `linked`
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Duration of a turn; the lag is measured for this long times the rounds
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Writes per second in `linked` [default: half of the highest rate that the standby keeps up with]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    #[command(flatten)]
    undb: Program,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Part {
    Tracking,
    Stalled,
    Linked,
}

/// Prints a Markdown table, row by row.
pub async fn run(args: Args, dir: &Path) -> Result<()> {
    let program = args.undb.find()?;
    println!("| | Measured |\n|---|---|");
    for part in &args.parts {
        let dir = tempfile::tempdir_in(dir)?;
        match part {
            Part::Tracking => tracking::cost(&args, &program, dir.path()).await?,
            Part::Stalled => tracking::stalled_reader(&program, dir.path()).await?,
            Part::Linked => linked::measure(&args, &program, dir.path()).await?,
        }
    }
    Ok(())
}

fn row(what: &str, measured: impl std::fmt::Display) {
    println!("| {what} | {measured} |");
}

async fn apply(cluster: &Cluster, kind: &str, name: &str, spec: Value) -> Result<()> {
    let object =
        json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec});
    cluster.client.admin().apply(object.to_string(), false).await?;
    Ok(())
}

pub async fn tracked_table(cluster: &Cluster, name: &str, shards: u32) -> Result<Table> {
    let table = cluster.named_table(name, shards).await?;
    apply(cluster, "Table", name, json!({"partitioning": {"type": "hash", "shards": shards}, "changes": {}}))
        .await?;
    // A stream opens only when every shard is tracked.
    let began = Instant::now();
    while let Err(error) = table.changes(Span::All, ChangesFrom::Now).await {
        if began.elapsed() > PATIENCE {
            return Err(error.into());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(table)
}

fn writes(client: &Client, table: &Table) -> Arc<Load<UndbTarget>> {
    let plan = Plan {
        workload: Workload::Load,
        keys: KEYS,
        draw: Draw::Uniform,
        value_bytes: VALUE_BYTES,
        threads: WRITERS,
        duration: Duration::ZERO,
        load_duration_max: None,
        rate: None,
        load_first: false,
        seed: 1,
    };
    Load::new(Arc::new(UndbTarget::new(client.clone(), table.clone())), &plan, Arc::new(|_, _, _| {}))
}

/// Returns the number of writes, and their rate.
async fn completed(work: impl Future<Output = Tally>) -> Result<(f64, f64)> {
    let (began, tally) = (Instant::now(), work.await);
    match &tally.error {
        Some(error) => Err(format!("{} writes failed, one of them with: {error}", tally.errors).into()),
        None => Ok((tally.done() as f64, tally.done() as f64 / began.elapsed().as_secs_f64())),
    }
}

fn quantile(samples: &mut [f64], share: f64) -> f64 {
    samples.sort_by(f64::total_cmp);
    samples
        .get((samples.len().saturating_sub(1) as f64 * share).round() as usize)
        .copied()
        .unwrap_or(f64::NAN)
}
