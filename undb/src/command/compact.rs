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
  undb compact store 3      waits until it is done, with the progress on stderr
  undb compact --all        every store that is up, one after the other

Stores compact by themselves, as far as that pays. Ask for all of it before a measurement, or after
a large load or delete: a read then looks into one sorted run, not into several.
The store goes on serving. It may write its whole index anew, in steps of some 64 MiB, and rests as
long as it has worked. What is written meanwhile is left out, and so are separated values and sled.
After Ctrl-C it goes on, and the same command waits for it again. A restart of the store ends it.";

const POLL: Duration = Duration::from_millis(250);

/// Merge the index of a store into one sorted run
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// store and its number
    #[arg(required_unless_present = "all", num_args = 1..=2, value_name = "store N")]
    store: Vec<String>,
    /// Every store that is up, one after the other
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
                let why = format!("stopped waiting; store {id} goes on: `undb compact store {id}` waits for it");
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
        return Err(Failure::new(Exit::Unavailable, "no store is up; `undb status` says why"));
    }
    Ok(ids)
}

async fn compact(admin: &Admin, id: u64) -> Outcome<()> {
    let (mut answer, mut said) = (admin.compact_store(id).await?, String::new());
    let before = answer.index.unwrap_or_default();
    loop {
        let progress = match answer.phase() {
            CompactionPhase::CompactionFlushing => "flushing".to_owned(),
            CompactionPhase::CompactionMerging => format!("merging, {} left", mib(answer.left_bytes)),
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
        "store {id} is compacted: sorted runs {} -> {runs}, files {} -> {files}, in memory {} -> {memory}",
        before.runs,
        mib(before.bytes),
        mib(before.memtable_bytes)
    ))?;
    Ok(())
}

fn ended_early(id: u64, why: &str) -> Failure {
    let next =
        format!("nothing is lost; see `undb explain store {id}`, then run `undb compact store {id}` again");
    Failure::new(Exit::Unavailable, format!("the compaction of store {id} has ended early: {why}; {next}"))
}

fn mib(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}
