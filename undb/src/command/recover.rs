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
Examples, on the machine of a member, while it runs:
  undb meta recover --config meta.toml          says what may be lost; changes nothing
  undb meta recover --config meta.toml --yes    does it
FILE is the one that `undb run meta --config FILE` has, with the same environment; on Kubernetes:
  kubectl -n undb exec undb-meta-0 -- /undb meta recover --config /etc/undb/config.toml

Where a member still has its disk, give the command there: it keeps all that it knows.
Where none has, start them with empty directories (without a cold backup also with a `begun_file`,
so that they wait) and give it on any: metadata is rebuilt from the cold backup, from what cluster
control last saw (leave it running), and from what the stores have.
Keys that no store has are holes. They close when their store comes back; to give them
up instead, afterwards and on the leader:
  undb meta recover --config meta.toml --accept-data-loss users --yes

The member goes on at once as the only one. Then `undb meta add` takes in the others, with empty
directories. docs/recovery.md has the whole way.
Exit code 7: refused, because a majority still has its disks, another member knows more, or what the
report names needs --reason.";

/// A long log takes its time.
const WITHIN: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(500);
/// Of each kind, in the report for people.
const DETAILS_SHOWN_MAX: usize = 20;

/// Bring metadata back when most of its members have lost their disks, or all
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The file with which the member runs
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Do it; without this it only says what would happen
    #[arg(long)]
    yes: bool,
    /// Do it although it is refused, and why; the member's log keeps that
    #[arg(long, value_name = "WHY")]
    reason: Option<String>,
    /// A store to ask that the cold backup does not name; one is enough, since it names the others
    #[arg(long, value_name = "HOST:PORT")]
    store: Vec<String>,
    /// A router's `last_good_file`: it may remember shards whose stores are missing
    #[arg(long, value_name = "FILE")]
    routes: Vec<PathBuf>,
    /// Once metadata is back: make empty shards for the holes of this table
    #[arg(long, value_name = "TABLE", conflicts_with_all = ["store", "routes"])]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    accept_data_loss: Option<String>,
    /// The report as one JSON object, with every finding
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
        mirrors: args.routes.iter().map(|file| read_routes(file)).collect::<Outcome<_>>()?,
        accept_data_loss: args.accept_data_loss.clone().unwrap_or_default(),
        ..Default::default()
    };
    output::note(format_args!(
        "the member at {} asks who has what; silent ones take seconds",
        member.address()
    ));
    let report = member.recover(request).await.map_err(refused)?;
    if !args.json {
        show(&report)?;
    }
    let end = match (args.yes, args.accept_data_loss) {
        (false, _) => "Nothing was changed. Give the same command with --yes to do it.".into(),
        (true, Some(table)) => format!("Done: `undb get table {table}` says when its new shards are ready."),
        (true, None) => {
            format!("Done: metadata serves again, with member {} alone.", serves(&member, before).await?)
        }
    };
    output::line(if args.json { as_json(&report, args.yes).to_string() } else { end })?;
    Ok(Exit::Ok)
}

fn read_routes(file: &Path) -> Outcome<v1::LastGoodRoutes> {
    let bytes = std::fs::read(file).map_err(|error| Failure::file(file, &error))?;
    routing::read_routes(&bytes, file).map_err(|_| {
        Failure::invalid(format!(
            "{} is no file of routes that this build can read; leave it out",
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
    let message = format!("the member at {} does not serve yet; its log says why", member.address());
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
            output::line(format!("{}: and {more} more; --json has all", kind[0].kind))?;
        }
    }
    report.findings.iter().try_for_each(output::line)
}

fn keys(range: &v1::KeyRange) -> String {
    let bound =
        |key: &[u8], open: &str| if key.is_empty() { open.into() } else { format!("`{}`", escaped(key)) };
    format!("keys from {} to {}", bound(&range.start, "the first"), bound(&range.end, "the last"))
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
