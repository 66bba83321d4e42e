//! Busy keys and large values through two proxies: nobody starves, no write is lost, and the cost follows the change.
//!
//! The checks share one cluster and run in sequence. They count replies, records and log bytes, and never measure time.

mod blocked;
mod cost;
mod fairness;
mod order;
mod stage;

use super::{Failure, say};
use crate::harness::{Cluster, Result, Shape};
use clap::ValueEnum;
use futures::FutureExt;
use stage::Stage;
use std::time::Instant;

const CASE: &str = "redis-busy";
const SHAPE: Shape = Shape { members: 1, stores: 3, tokens: None, descriptors: None };

/// The flags that only this case takes.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Options of redis-busy")]
#[group(id = "redis-busy")]
pub struct Options {
    /// Run only these checks
    #[arg(long, value_name = "CHECK", value_delimiter = ',', value_enum)]
    only: Vec<Check>,
}

/// The checks run in this order. The first needs an empty table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Check {
    DeletedKeys,
    PipelineOrder,
    ExpireCost,
    SetbitCost,
    SdkIncrements,
    BlockedPriority,
    BlockedReader,
    StreamLag,
    CounterDrain,
    SdkWriter,
    Expire,
    Bystander,
    QueueScript,
    Rename,
    LargeHgetall,
    LargeHset,
    HotKeys,
    KilledExpire,
    UnavailableShard,
}

impl Check {
    /// Returns what the check has counted.
    async fn run(self, stage: &mut Stage<'_>) -> Result<String> {
        let check = match self {
            Check::DeletedKeys => cost::deleted_keys(stage).boxed_local(),
            Check::PipelineOrder => order::pipelines(stage).boxed_local(),
            Check::ExpireCost => cost::expire(stage).boxed_local(),
            Check::SetbitCost => cost::setbit(stage).boxed_local(),
            Check::SdkIncrements => cost::sdk_increments(stage).boxed_local(),
            Check::BlockedPriority => blocked::priority(stage).boxed_local(),
            Check::BlockedReader => blocked::reader(stage).boxed_local(),
            Check::StreamLag => blocked::stream_lag(stage).boxed_local(),
            Check::CounterDrain => fairness::counter_drain(stage).boxed_local(),
            Check::SdkWriter => fairness::sdk_writer(stage).boxed_local(),
            Check::Expire => fairness::expire(stage).boxed_local(),
            Check::Bystander => fairness::bystander(stage).boxed_local(),
            Check::QueueScript => fairness::queue_script(stage).boxed_local(),
            Check::Rename => fairness::rename(stage).boxed_local(),
            Check::LargeHgetall => fairness::large_hgetall(stage).boxed_local(),
            Check::LargeHset => fairness::large_hset(stage).boxed_local(),
            Check::HotKeys => fairness::hot_keys(stage).boxed_local(),
            Check::KilledExpire => fairness::killed_expire(stage).boxed_local(),
            Check::UnavailableShard => order::unavailable_shard(stage).boxed_local(),
        };
        check.await
    }
}

/// Runs the case. It takes as long as its checks do, whatever the duration.
pub async fn run(options: &Options) -> Result<String, Failure> {
    let mut cluster = Cluster::start_changed(SHAPE, |role| {
        if role.name == "proxy" {
            role.config += "tables = [\"default\", \"*\"]\n";
        }
    })
    .await?;
    let found = run_checks(&mut cluster, options).await;
    cluster.end(CASE, found)
}

async fn run_checks(cluster: &mut Cluster, options: &Options) -> Result<String, Failure> {
    let mut stage = Stage::new(cluster).await?;
    let is_selected = |check: &&Check| options.only.is_empty() || options.only.contains(check);
    let (mut passed, mut failed) = (0, Vec::new());
    for check in Check::value_variants().iter().filter(is_selected) {
        let name = check.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default();
        let began = Instant::now();
        let result = check.run(&mut stage).await;
        let seconds = began.elapsed().as_secs_f64();
        match result {
            Ok(figure) => {
                say(CASE, format_args!("{name:<17}{seconds:>5.1} s  passed: {figure}"));
                passed += 1;
            }
            Err(error) => {
                say(CASE, format_args!("{name:<17}{seconds:>5.1} s  FAILED: {error}"));
                failed.push(name);
            }
        }
        stage.restart_killed_processes().await?;
    }
    if failed.is_empty() {
        return Ok(format!("{passed} checks passed through two proxies"));
    }
    Err(Failure::Found(format!("{passed} checks passed; repeat the others with --only {}", failed.join(","))))
}
