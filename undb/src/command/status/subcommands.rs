//! The subcommands of `undb status`: the evidence behind the verdict, and what the verdict expects.

use crate::bytes_text::span;
use crate::command::kv::io::duration;
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use serde_json::{Value, json};
use std::time::Duration;
use undb_runtime::Clock;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List every process with its version and commit
    Processes(ListArgs),
    /// List past problems and other events, oldest first
    Events(ListArgs),
    /// Report the result of a scheduled backup, so that a missing backup makes the cluster unhealthy
    Backup(BackupArgs),
    /// Stop expecting a role or a backup schedule that you have stopped on purpose
    Retire(RetireArgs),
}

#[derive(Debug, clap::Args)]
pub struct ListArgs {
    /// Print a JSON array
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Debug, clap::Args)]
pub struct BackupArgs {
    /// Name of the schedule
    #[arg(value_name = "NAME")]
    name: String,
    /// Time after a success by which the next backup must have succeeded, such as 26h
    #[arg(long, value_parser = duration, value_name = "TIME")]
    fresh_for: Duration,
    /// Report a failure with this message instead of a success
    #[arg(long, value_name = "MESSAGE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    failed: Option<String>,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Debug, clap::Args)]
pub struct RetireArgs {
    /// A role such as proxy, ROLE/GROUP for a RouterGroup, or the name of a backup schedule
    #[arg(value_name = "NAME")]
    name: String,
    /// Retire the backup schedule of this name instead of a role
    #[arg(long)]
    backup: bool,
    #[command(flatten)]
    connect: Connect,
}

pub async fn run(command: Command) -> Outcome {
    match command {
        Command::Processes(args) => {
            let titles = [
                "ROLE", "GROUP", "STATE", "VERSION", "COMMIT", "LEVEL", "UPTIME", "HOST", "ADDRESS", "DETAIL",
            ];
            list(&args, "processes", &titles, process_row).await?;
        }
        Command::Events(args) => list(&args, "events", &["TIME", "TYPE", "MESSAGE"], event_row).await?,
        Command::Backup(args) => report_backup(args).await?,
        Command::Retire(args) => {
            let kind = if args.backup { "backupreports" } else { "roles" };
            output::line(args.connect.admin()?.delete(kind, &args.name, false).await?)?;
        }
    }
    Ok(Exit::Ok)
}

async fn list(args: &ListArgs, kind: &str, titles: &[&str], row: fn(&Value) -> Vec<String>) -> Outcome<()> {
    let found = args.connect.admin()?.get(kind, "", "").await?;
    let objects: Result<Vec<Value>, _> = found.iter().map(|json| serde_json::from_str(json)).collect();
    let objects = objects.map_err(Failure::local)?;
    if args.json {
        return output::line(serde_json::to_string_pretty(&objects).unwrap_or_default());
    }
    let mut rows: Vec<Vec<String>> = vec![titles.iter().map(ToString::to_string).collect()];
    rows.extend(objects.iter().map(row));
    output::bytes(output::aligned(&rows).as_bytes())
}

fn process_row(process: &Value) -> Vec<String> {
    let field = |pointer: &str| output::field(process, pointer);
    let time = |name: &str| process["status"][name].as_f64().map_or("-".into(), |ms| span(ms / 1000.0));
    let detail = match process["status"]["state"].as_str() {
        Some("Silent") => format!("no report for {}", time("silentMs")),
        _ => field("/status/reason"),
    };
    let mut row = ["/spec/role", "/spec/group", "/status/state"].map(field).to_vec();
    row.extend(["/status/version", "/status/commit", "/status/level"].map(field));
    row.extend([time("uptimeMs"), field("/spec/host"), field("/spec/address"), detail]);
    row
}

fn event_row(event: &Value) -> Vec<String> {
    let at = event["status"]["atMs"].as_i64().and_then(chrono::DateTime::from_timestamp_millis);
    let at = at.map_or("-".into(), |at| at.format("%Y-%m-%dT%H:%M:%SZ").to_string());
    vec![at, output::field(event, "/status/type"), output::field(event, "/status/message")]
}

async fn report_backup(args: BackupArgs) -> Outcome<()> {
    let mut spec = json!({"freshForSeconds": args.fresh_for.as_secs()});
    match &args.failed {
        Some(message) => spec["error"] = json!(message),
        None => spec["succeededAtMs"] = json!(Clock::real().now_ms()),
    }
    let object = json!({"apiVersion": undb_spec::API_VERSION, "kind": "BackupReport", "metadata": {"name": args.name}, "spec": spec});
    args.connect.admin()?.apply(object.to_string(), false).await?;
    let outcome = if args.failed.is_some() { "failure" } else { "success" };
    output::line(format!("recorded a {outcome} of backup schedule {}", args.name))
}
