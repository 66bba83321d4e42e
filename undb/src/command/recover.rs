//! `undb meta recover`: the way back when most metadata members have lost their disks, or all.

use super::run::role::server_failed;
use crate::bytes_text::{escaped, to_base64};
use crate::exit::{Exit, Failure, Outcome, exit_of};
use crate::output;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use undb_proto::v1::{self, ErrorCode};
use undb_runtime::config;
use undb_server::{meta, routing};

const EXAMPLES: &str = "\
Examples (run them on the machine of a running member):
  undb meta recover --config meta.toml          dry run: report what may be lost
  undb meta recover --config meta.toml --yes    perform the recovery

Use the same file and environment as for `undb run meta --config FILE`. On Kubernetes:
  kubectl -n undb exec undb-meta-0 -- /undb meta recover --config /etc/undb/config.toml

If a member still has its disk, run the command on that member, which keeps all of its metadata.

If no member has its disk, start the members with empty directories and run the command on any of
them. Without a SQL copy (cold backup), also set `begun_file` so that they wait. The metadata is
rebuilt from the SQL copy, the last state seen by cluster control (leave it running) and the stores.
Key ranges that no store has are reported as holes. A hole closes when its store returns. To give
up the data instead, run this on the leader after the recovery:
  undb meta recover --config meta.toml --accept-data-loss users --yes

The recovered member immediately serves as the only member. Add the others, with empty directories,
using `undb meta add`. The full procedure is in docs/operate/disaster-recovery.md.

Exit code 7: refused, because a majority of members still have their disks, another member has newer
metadata, or a finding in the report requires --reason.";

/// A long log takes its time.
const WITHIN: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(500);
/// Of each kind, in the report for people.
const DETAILS_SHOWN_MAX: usize = 20;

/// Recover the metadata after most or all members have lost their disks
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Configuration file of the running member
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Perform the recovery; without this flag the command is a dry run
    #[arg(long)]
    yes: bool,
    /// Override a refusal; the reason is recorded in the member's log
    #[arg(long, value_name = "WHY")]
    reason: Option<String>,
    /// Address of a store that the SQL copy does not list; one is enough to discover the others
    #[arg(long, value_name = "HOST:PORT")]
    store: Vec<String>,
    /// A router's `last_good_file`, which may list shards whose stores are missing
    #[arg(long, value_name = "FILE")]
    routes: Vec<PathBuf>,
    /// A table of release 1, if the report says that its key layout is unknown
    #[arg(long, value_name = "TABLE")]
    without_hash_tags: Vec<String>,
    /// After recovery, replace this table's missing key ranges (holes) with empty shards
    #[arg(long, value_name = "TABLE", conflicts_with_all = ["store", "routes", "without_hash_tags"])]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    accept_data_loss: Option<String>,
    /// Print the full report as one JSON object
    #[arg(long)]
    json: bool,
}

/// Says what may be lost, and with `--yes` does it.
pub async fn run(args: Args) -> Outcome {
    let config: meta::Config = config::load(&args.config)?;
    let member = meta::Own::of(&config).map_err(server_failed)?;
    let before = member.status().await.map_or(0, |status| status.incarnation);
    let request = v1::RecoverMetaRequest {
        confirmed: args.yes,
        reason: args.reason.unwrap_or_default(),
        stores: args.store,
        without_hash_tags: args.without_hash_tags,
        mirrors: args.routes.iter().map(|file| read_routes(file)).collect::<Outcome<_>>()?,
        accept_data_loss: args.accept_data_loss.clone().unwrap_or_default(),
        ..Default::default()
    };
    output::note(format_args!(
        "the member at {} is collecting the cluster's state; unresponsive processes delay this by some \
         seconds",
        member.address()
    ));
    let report = member.recover(request).await.map_err(refused)?;
    if !args.json {
        show(&report)?;
    }
    let end = match (args.yes, args.accept_data_loss) {
        (false, _) => "Nothing was changed. Run the same command with --yes to proceed.".into(),
        (true, Some(table)) => format!("Done: `undb get table {table}` shows when the new shards are ready."),
        (true, None) => {
            format!(
                "Done: metadata is available again, with member {} as the only member.",
                serves(&member, before).await?
            )
        }
    };
    output::line(if args.json { as_json(&report, args.yes).to_string() } else { end })?;
    Ok(Exit::Ok)
}

fn read_routes(file: &Path) -> Outcome<v1::LastGoodRoutes> {
    let bytes = std::fs::read(file).map_err(|error| Failure::file(file, &error))?;
    routing::read_routes(&bytes, file).map_err(|_| {
        Failure::invalid(format!(
            "{} is not a routes file that this build can read; omit it from --routes",
            file.display()
        ))
    })
}

/// Waits until the member leads in an incarnation after `before`, and says its id.
async fn serves(member: &meta::Own, before: u32) -> Outcome<u64> {
    let begun = Instant::now();
    while begun.elapsed() < WITHIN {
        let now = member.status().await.unwrap_or_default();
        if now.incarnation > before && now.leader_member_id != 0 {
            return Ok(now.member_id);
        }
        tokio::time::sleep(POLL).await;
    }
    let message = format!("the member at {} is not serving yet; check its log", member.address());
    Err(Failure::new(Exit::Unavailable, message))
}

fn show(report: &v1::RecoverMetaResponse) -> Outcome<()> {
    for kind in report.details.chunk_by(|a, b| a.kind == b.kind) {
        for finding in kind.iter().take(DETAILS_SHOWN_MAX) {
            let keys =
                finding.range.as_ref().map(|range| format!("table {}, {}: ", finding.table, keys(range)));
            output::line(format!("{}: {}{}", finding.kind, keys.unwrap_or_default(), finding.message))?;
        }
        if kind.len() > DETAILS_SHOWN_MAX {
            let more = kind.len() - DETAILS_SHOWN_MAX;
            output::line(format!("{}: and {more} more; use --json to list all", kind[0].kind))?;
        }
    }
    report.findings.iter().try_for_each(output::line)
}

fn keys(range: &v1::KeyRange) -> String {
    let bound =
        |key: &[u8], open: &str| if key.is_empty() { open.into() } else { format!("`{}`", escaped(key)) };
    format!("keys from {} to {}", bound(&range.start, "the start"), bound(&range.end, "the end"))
}

fn as_json(report: &v1::RecoverMetaResponse, done: bool) -> serde_json::Value {
    let finding = |finding: &v1::Finding| {
        let range = finding.range.as_ref();
        let range =
            range.map(|r| json!({"startBase64": to_base64(&r.start), "endBase64": to_base64(&r.end)}));
        json!({
            "kind": finding.kind, "table": finding.table, "shardId": finding.shard_id, "range": range,
            "storeIds": finding.store_ids, "message": finding.message,
        })
    };
    let findings: Vec<_> = report.details.iter().map(finding).collect();
    json!({"done": done, "summary": report.findings, "findings": findings})
}

fn refused(error: v1::Error) -> Failure {
    let exit = match error.code() {
        ErrorCode::Conflict => Exit::Condition,
        code => exit_of(code),
    };
    Failure::new(exit, error.message)
}
