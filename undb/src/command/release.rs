//! `undb release lease`: ends a disruption lease whose holder is gone, once its stores are proven up.

use super::store_action::lines;
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use std::time::{Duration, Instant};
use undb_proto::v1::{DisruptionPhase, DisruptionStatusRequest};
use undb_runtime::Clock;

const EXAMPLES: &str = "\
Example:
  undb release lease 17    `undb get leases` lists the IDs

Only an expired lease can be released; the holder of an active lease releases it itself.
Exit code 7: one of the lease's stores is not confirmed to be up, or one of its shards has not
caught up. Nothing else was changed.";

/// Two heartbeats after the lease says that its stores are back, and some more.
const WITHIN: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_secs(1);

/// Release an expired disruption lease whose holder is no longer running
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The word `lease`
    kind: String,
    /// Lease ID
    lease: u64,
    #[command(flatten)]
    connect: Connect,
}

/// Releases by the rules of the gate.
pub async fn run(args: Args) -> Outcome {
    let id = args.lease;
    if !matches!(&args.kind[..], "lease" | "leases") {
        return Err(Failure::usage(format!("`{}` cannot be released; only a lease can", args.kind)));
    }
    let admin = args.connect.admin()?;
    let Some(lease) = admin.list_disruptions().await?.into_iter().find(|l| l.lease_id == id) else {
        let message = format!("there is no disruption lease {id}; `undb get leases` lists them");
        return Err(Failure::new(Exit::NotFound, message));
    };
    // Its holder may be about to stop a store, and counts on the lease.
    let left_ms = lease.expires_at_ms.saturating_sub(Clock::real().now_ms());
    if left_ms > 0 {
        let message = format!(
            "disruption lease {id} is kept alive by {}; it expires in {} s unless it is renewed",
            lease.holder,
            left_ms.div_ceil(1000)
        );
        return Err(Failure::new(Exit::Condition, message));
    }
    if lease.phase() != DisruptionPhase::CatchingUp {
        let wanted = DisruptionPhase::CatchingUp as i32;
        let request =
            DisruptionStatusRequest { lease_id: id, token: lease.token, wanted, ..Default::default() };
        admin.disruption_status(request).await?;
    }
    let begun = Instant::now();
    loop {
        let answer = admin.release_disruption(id, lease.token).await?;
        if answer.done {
            output::line(format!(
                "disruption lease {id} was released; its stores can receive leaders and replicas again"
            ))?;
            return Ok(Exit::Ok);
        }
        if begun.elapsed() >= WITHIN {
            let message = format!(
                "cannot release disruption lease {id}: its stores are not confirmed to be up. Start \
                 them, or run `undb remove store N --lost` if a disk is lost. {}",
                answer.refusal
            );
            return Err(Failure::new(Exit::Condition, message + &lines(&answer.blocking)));
        }
        tokio::time::sleep(POLL).await;
    }
}
