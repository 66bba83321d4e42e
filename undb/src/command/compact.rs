//! `undb compact store`: its index is flushed and merged into one sorted run.

use super::store_action::store_id;
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use std::time::Duration;
use undb_proto::v1::CompactionPhase;
use undb_runtime::Shutdown;
use undb_sdk::Admin;

const EXAMPLES: &str = "\
Examples:
  undb compact store 3      compact one store and wait, with progress on stderr
  undb compact --all        compact every store that is up, one after another

Stores compact automatically. A full compaction is useful before a benchmark, or after a large load
or delete, because a read then searches one sorted run instead of several.
It also compresses values now instead of in the store's next quiet hours.
The store keeps serving. It may rewrite all its data, in steps of about 64 MiB, and pauses after
each step for as long as the step took. Concurrent writes and sled tables are not
compacted. After Ctrl-C the compaction continues, and the same command waits for it again.
Restarting the store cancels it.";

const POLL: Duration = Duration::from_millis(250);

/// Compact a store's index and compress its values, for example after a large import or delete
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The word `store` and the store ID
    #[arg(required_unless_present = "all", num_args = 1..=2, value_name = "store N")]
    store: Vec<String>,
    /// Compact every store that is up, one after another
    #[arg(long, conflicts_with = "store")]
    all: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Compacts.
pub async fn run(args: Args) -> Outcome {
    let named = if args.all { None } else { Some(store_id("compact", &args.store)?) };
    let admin = args.connect.admin()?;
    let ids = match named {
        Some(id) => vec![id],
        None => stores_that_are_up(&admin).await?,
    };
    let signal = Shutdown::on_signals(Duration::ZERO);
    for id in ids {
        tokio::select! {
            ended = compact(&admin, id) => ended?,
            () = signal.begun() => {
                let why = format!(
                    "stopped waiting; the compaction continues, and `undb compact store {id}` waits for it"
                );
                return Err(Failure::new(Exit::Interrupted, why));
            }
        }
    }
    Ok(Exit::Ok)
}

async fn stores_that_are_up(admin: &Admin) -> Outcome<Vec<u64>> {
    let stores = admin.status().await?.stores.into_iter().filter(|status| status.alive);
    let ids: Vec<u64> = stores.filter_map(|status| Some(status.store?.store_id)).collect();
    if ids.is_empty() {
        return Err(Failure::new(Exit::Unavailable, "no store is up; `undb status` shows why"));
    }
    Ok(ids)
}

async fn compact(admin: &Admin, id: u64) -> Outcome<()> {
    let (mut answer, mut said) = (admin.compact_store(id).await?, String::new());
    let before = answer.index.unwrap_or_default();
    loop {
        let progress = match answer.phase() {
            CompactionPhase::CompactionFlushing => "flushing".to_owned(),
            CompactionPhase::CompactionMerging => format!("compacting, {} left", mib(answer.left_bytes)),
            CompactionPhase::CompactionDone => break,
            CompactionPhase::CompactionStopped => return Err(ended_early(id, &answer.why_stopped)),
            CompactionPhase::CompactionNone => return Err(ended_early(id, "the store was restarted")),
        };
        if progress != said {
            output::note(format_args!("store {id}: {progress}"));
            said = progress;
        }
        tokio::time::sleep(POLL).await;
        answer = admin.compaction(id).await?;
    }
    let after = answer.index.unwrap_or_default();
    let (runs, files, memory) = (after.runs, mib(after.bytes), mib(after.memtable_bytes));
    output::line(format!(
        "store {id} is compacted. Its index: sorted runs {} -> {runs}, files {} -> {files}, in memory {} -> \
         {memory}. `undb status` shows the size of all its data.",
        before.runs,
        mib(before.bytes),
        mib(before.memtable_bytes)
    ))?;
    Ok(())
}

fn ended_early(id: u64, why: &str) -> Failure {
    let next =
        format!("no data was lost; see `undb explain store {id}`, then run `undb compact store {id}` again");
    Failure::new(Exit::Unavailable, format!("the compaction of store {id} ended early: {why}; {next}"))
}

fn mib(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}
