//! `undb drain store`: its replicas and leaders move to other stores.

use super::store_action::{set, store_id};
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use std::time::{Duration, Instant};
use undb_proto::v1::{SetStoreResponse, StoreAction, StoreState};
use undb_runtime::Shutdown;
use undb_sdk::Admin;

const EXAMPLES: &str = "\
Examples:
  undb drain store 3                       start the drain; run it again to see what is left
  undb drain store 3 --wait                wait until the store is empty
  undb drain store 3 --wait --within 600   wait at most ten minutes, then exit with code 13
  undb uncordon store 3                    cancel the drain
  undb remove store 3                      permanently remove the empty store

If no other store can take the remaining replicas, --wait exits with code 3; with --within it keeps
waiting for such a store. The drain continues until it is cancelled, even after Ctrl-C.";

const POLL: Duration = Duration::from_secs(1);
/// While nothing moves, the reason is asked for this often. A store that only starts again is back by then.
const ASK_INTERVAL: Duration = Duration::from_secs(10);

/// Move all replicas and leaders off a store
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The word `store` and the store ID
    #[arg(required = true, num_args = 1..=2, value_name = "store N")]
    store: Vec<String>,
    /// Wait until the store is empty, with progress on stderr
    #[arg(long)]
    wait: bool,
    /// Maximum time to wait; the drain continues afterwards
    #[arg(long, value_name = "SECONDS", requires = "wait")]
    within: Option<u64>,
    #[command(flatten)]
    connect: Connect,
}

/// Drains.
pub async fn run(args: Args) -> Outcome {
    let id = store_id("drain", &args.store)?;
    let admin = args.connect.admin()?;
    let mut answer = set(&admin, id, StoreAction::StoreDrain, false).await?;
    if args.wait && answer.replicas_left > 0 {
        let signal = Shutdown::on_signals(Duration::ZERO);
        answer = tokio::select! {
            ended = emptied(&admin, id, answer, args.within.map(Duration::from_secs)) => ended?,
            () = signal.begun() => return Err(goes_on(Exit::Interrupted, id, "stopped waiting")),
        };
    }
    output::line(answer.message)?;
    Ok(Exit::Ok)
}

/// Follows the drain until the store holds nothing.
async fn emptied(
    admin: &Admin,
    id: u64,
    mut answer: SetStoreResponse,
    within: Option<Duration>,
) -> Outcome<SetStoreResponse> {
    let begun = Instant::now();
    let mut asked = begun;
    output::note(&answer.message);
    loop {
        tokio::time::sleep(POLL).await;
        let moved = replicas_left(admin, id).await? != u64::from(answer.replicas_left);
        let late = within.is_some_and(|within| begun.elapsed() >= within);
        if !moved && !late && asked.elapsed() < ASK_INTERVAL {
            continue;
        }
        let before = std::mem::replace(&mut answer, set(admin, id, StoreAction::StoreDrain, false).await?);
        asked = Instant::now();
        if answer.replicas_left == 0 {
            return Ok(answer);
        }
        if late {
            return Err(goes_on(Exit::Unhealthy, id, &answer.message));
        }
        if !moved && !answer.blocked.is_empty() && within.is_none() {
            let is_news = answer.message != before.message;
            let why: &str = if is_news { &answer.message } else { "the drain is blocked" };
            return Err(goes_on(Exit::Unavailable, id, why));
        }
        if answer.message != before.message {
            output::note(&answer.message);
        }
    }
}

/// As the cluster's status has it: to drain it again would undo what somebody has cancelled meanwhile.
async fn replicas_left(admin: &Admin, id: u64) -> Outcome<u64> {
    let status = admin.status().await?;
    let of_store = |s: &&undb_proto::v1::StoreStatus| s.store.as_ref().is_some_and(|s| s.store_id == id);
    let found = status.stores.iter().find(of_store);
    let state = found.and_then(|s| s.store.as_ref()).map(|s| s.state());
    match (found, state) {
        (Some(found), Some(StoreState::StoreDraining)) => Ok(found.replicas),
        _ => {
            Err(Failure::new(Exit::Condition, format!("the drain of store {id} was cancelled while waiting")))
        }
    }
}

fn goes_on(exit: Exit, id: u64, why: &str) -> Failure {
    let next = format!(
        "`undb explain store {id}` shows what it is waiting for, and `undb uncordon store {id}` \
         cancels it"
    );
    Failure::new(exit, format!("{why}; the drain remains active: {next}"))
}
