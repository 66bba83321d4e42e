//! The part `overview`: a short selection from `proxy`, `reads` and `single` that shows what a request costs.
//!
//! With `--baseline PATH`, it also compares one shard's CPU time per write, latency and memory with those of another build.

use super::runner::Runner;
use super::table::Findings;
use super::{Args, Programs, busy, proxy, single};
use crate::Result;
use std::path::Path;

/// Adds the rows. To save time, the baseline runs only in `single`, because the other parts have peers to compare with.
pub async fn run(args: &Args, programs: &Programs, dir: &Path, findings: &mut Findings) -> Result<()> {
    let [proxy_dir, reads_dir, single_dir] = ["proxy", "reads", "single"].map(|name| dir.join(name));
    [&proxy_dir, &reads_dir, &single_dir].into_iter().try_for_each(std::fs::create_dir)?;
    let without_baseline = Programs { undb: programs.undb.clone(), baseline: None };
    proxy::run(args, &without_baseline, &proxy_dir, findings).await?;

    let mut sizes = vec![args.shards.first().copied().unwrap_or(1), args.largest_size()];
    sizes.dedup();
    let mut runners = busy::cached_tables(args, &without_baseline, &sizes, &reads_dir).await?;
    if !args.no_peers {
        runners.push(Runner::redis(args, &reads_dir).await?);
    }
    busy::compare_reads(args, runners, findings).await?;

    single::run(args, programs, &single_dir, findings).await
}
