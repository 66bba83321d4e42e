//! `undb status`: what is where, is it fine, and if not why and what to do.

mod subcommands;

use crate::bytes_text::{size, span};
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use undb_proto::v1;
use undb_sdk::{Admin, Error};

const ACCESS_TIMEOUT: Duration = Duration::from_secs(3);

const EXAMPLES: &str = "\
Examples:
  undb status
  undb status --json | jq .problems
  undb status processes                          list every process with its version and commit
  undb status backup nightly --fresh-for 26h     run this after each scheduled backup
  undb status retire graph                       after you have stopped the last graph proxy
Healthy means that a new client can log in, get a route and reach its shards, that every role which
has run still responds, and that links and reported backup schedules make progress.
`level` is the cluster version, which enables new features once every process supports them.
`mode` limits automatic data movement; see `undb help mode`.
Exit code 13: the cluster is reachable but not healthy.";

/// Show the health of the cluster and any problems
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, args_conflicts_with_subcommands = true)]
pub struct Args {
    #[command(subcommand)]
    command: Option<subcommands::Command>,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Prints the status; the exit code says whether all is fine.
pub async fn run(args: Args) -> Outcome {
    if let Some(command) = args.command {
        return subcommands::run(command).await;
    }
    let status = match args.connect.admin()?.status().await {
        Ok(status) => status,
        Err(error) => return Err(without_verdict(&args.connect, error).await),
    };
    let healthy = status.healthy;
    if args.json {
        output::line(serde_json::to_string_pretty(&as_json(&status)).unwrap_or_default())?;
    } else {
        output::bytes(as_text(&status).as_bytes())?;
    }
    Ok(if healthy { Exit::Ok } else { Exit::Unhealthy })
}

/// Names the role that is down. Access does that for cluster control and metadata, if access itself answers.
async fn without_verdict(connect: &Connect, error: Error) -> Failure {
    let is_access_down = match &error {
        Error::Unreachable { .. } => true,
        Error::DeadlineExceeded { .. } => !access_answers(connect).await,
        Error::Unavailable { .. } => false,
        _ => return error.into(),
    };
    let (failure, cause) =
        (Failure::from(error), if is_access_down { "no access process answers: " } else { "" });
    Failure::new(failure.exit, format!("not healthy: {cause}{}", failure.message))
}

async fn access_answers(connect: &Connect) -> bool {
    let Some(admin) = connect.options().ok().and_then(|options| Admin::new(&options).ok()) else {
        return false;
    };
    let answer = tokio::time::timeout(ACCESS_TIMEOUT, admin.log_in("")).await;
    answer.is_ok_and(|answer| !matches!(answer, Err(Error::Unreachable { .. })))
}

fn as_text(s: &v1::StatusResponse) -> String {
    let mut out = format!("cluster   {}\n", s.cluster_id);
    out.push_str(&format!("state     {}\n", if s.healthy { "healthy" } else { "not healthy" }));
    for problem in &s.problems {
        out.push_str(&format!("  - {}\n", output::one_line(problem)));
    }
    for warning in &s.warnings {
        out.push_str(&format!("warning   {}\n", output::one_line(warning)));
    }
    if !s.processes.is_empty() {
        out.push_str(&format!("processes {}\n", role_counts(&s.processes)));
    }
    out.push_str(&version_lines(&s.builds));
    if let Some(meta) = &s.meta {
        out.push_str(&format!(
            "metadata  {} member{}, leader {} ({}), revision {}\n",
            meta.members.len(),
            if meta.members.len() == 1 { "" } else { "s" },
            meta.leader_member_id,
            meta.leader_address,
            meta.revision
        ));
    }
    out.push_str(&level_lines(s));
    out.push_str(&mode_lines(s));
    out.push_str(&format!("tables    {}\n", s.tables));
    for note in &s.notes {
        out.push_str(&format!("  - {}\n", output::one_line(note)));
    }
    out.push_str(&format!(
        "shards    {} of {} available, {} under-replicated\n",
        s.shards_available, s.shards, s.shards_under_replicated
    ));
    out.push_str(&format!(
        "stores    {} of {} alive\n",
        s.stores.iter().filter(|s| s.alive).count(),
        s.stores.len()
    ));
    let mut rows = vec![
        ["  STORE", "ALIVE", "ZONE", "REPLICAS", "LEADERS", "LIVE", "DISK", "FREE", "ADDRESS"]
            .map(String::from)
            .to_vec(),
    ];
    for store in &s.stores {
        rows.push(store_row(store));
    }
    out.push_str(&output::aligned(&rows));
    out
}

fn role_counts<'a>(processes: impl IntoIterator<Item = (&'a String, &'a u32)>) -> String {
    let counts = BTreeMap::from_iter(processes).into_iter().map(|(role, count)| format!("{count} {role}"));
    output::one_line(&Vec::from_iter(counts).join(", "))
}

/// Returns one line for each build that runs, with the number of its processes.
fn version_lines(builds: &[v1::BuildStatus]) -> String {
    let line = |build: &v1::BuildStatus| {
        let name = output::one_line(&format!("{} (commit {})", build.version, build.commit));
        format!("version   {name}: {}\n", role_counts(&build.processes))
    };
    builds.iter().map(line).collect()
}

fn level_lines(s: &v1::StatusResponse) -> String {
    if s.level >= s.level_wanted {
        return format!("level     {} (cluster version; all features are enabled)\n", s.level);
    }
    let why = if s.level_holders.is_empty() {
        "the upgrade is being finalized"
    } else if s.level < undb_types::MIN_SERVING_LEVEL {
        "the cluster serves no clients until these are resolved:"
    } else {
        "new features stay disabled until these are resolved:"
    };
    let holders: String = s.level_holders.iter().map(|holder| format!("  - {holder}\n")).collect();
    format!("level     {} of {} (cluster version); {why}\n{holders}", s.level, s.level_wanted)
}

/// Of decisions only the last; `undb mode` has all.
fn mode_lines(s: &v1::StatusResponse) -> String {
    let decided = s.decisions.last().map(|line| format!("  - {line}\n"));
    let stopped = s.blocked.iter().map(|line| format!("  - blocked by {}\n", output::one_line(line)));
    let meaning = match s.mode() {
        v1::Mode::Unspecified | v1::Mode::Lively => "normal operation",
        v1::Mode::Steady => "no automatic rebalancing, splits or merges",
        v1::Mode::Frozen => "repairs only",
    };
    let details: String = decided.into_iter().chain(stopped).collect();
    format!("mode      {} ({meaning})\n{details}", s.mode().name())
}

fn store_row(s: &v1::StoreStatus) -> Vec<String> {
    let record = s.store.clone().unwrap_or_default();
    let stats = s.stats.unwrap_or_default();
    let alive = if s.alive {
        "yes".into()
    } else {
        format!("no, last seen {} ago", span(s.silent_ms as f64 / 1000.0))
    };
    let zone = if record.zone.is_empty() { "-".into() } else { record.zone };
    vec![
        format!("  {}", record.store_id),
        alive,
        zone,
        s.replicas.to_string(),
        s.leaders.to_string(),
        size(stats.live_bytes),
        size(stats.disk_bytes),
        size(stats.free_bytes),
        record.address,
    ]
}

fn as_json(s: &v1::StatusResponse) -> Value {
    let stores: Vec<Value> = s.stores.iter().map(store_json).collect();
    let meta = s.meta.as_ref().map(|m| {
        json!({
            "leaderMemberId": m.leader_member_id, "leaderAddress": m.leader_address, "term": m.term,
            "appliedIndex": m.applied_index, "revision": m.revision,
            "members": m.members.iter().map(|m| json!({
                "memberId": m.member_id, "address": m.address, "voter": m.voter})).collect::<Vec<_>>(),
        })
    });
    let cause = |p: &v1::HealthProblem| json!({"cause": p.cause, "subject": p.subject, "message": p.message, "outage": p.is_outage});
    let build = |b: &v1::BuildStatus| json!({"version": b.version, "commit": b.commit, "processes": BTreeMap::from_iter(&b.processes)});
    json!({
        "clusterId": s.cluster_id, "healthy": s.healthy, "problems": s.problems, "notes": s.notes, "meta": meta,
        "tables": s.tables, "shards": s.shards, "shardsAvailable": s.shards_available,
        "shardsUnderReplicated": s.shards_under_replicated, "stores": stores,
        "level": s.level, "levelWanted": s.level_wanted, "levelHolders": s.level_holders,
        "mode": s.mode().name(), "intercepted": s.intercepted, "decisions": s.decisions,
        "causes": Vec::from_iter(s.causes.iter().map(cause)), "warnings": s.warnings, "blocked": s.blocked,
        "version": s.version, "commit": s.commit, "processes": BTreeMap::from_iter(&s.processes),
        "builds": Vec::from_iter(s.builds.iter().map(build)),
    })
}

fn store_json(s: &v1::StoreStatus) -> Value {
    let record = s.store.clone().unwrap_or_default();
    let stats = s.stats.unwrap_or_default();
    json!({
        "storeId": record.store_id, "uuid": record.uuid, "address": record.address, "zone": record.zone,
        "storeCluster": record.store_cluster, "alive": s.alive, "silentMs": s.silent_ms,
        "replicas": s.replicas, "leaders": s.leaders, "stats": stats_json(&stats),
    })
}

/// The counters of a store as JSON, with the names of the wire in camel case.
pub fn stats_json(s: &v1::StoreStats) -> Value {
    json!({
        "userBytes": s.user_bytes, "logBytes": s.log_bytes, "indexBytes": s.index_bytes,
        "relocatedBytes": s.relocated_bytes, "otherBytes": s.other_bytes, "liveBytes": s.live_bytes,
        "diskBytes": s.disk_bytes, "capacityBytes": s.capacity_bytes, "freeBytes": s.free_bytes,
        "reads": s.reads, "writes": s.writes, "memoryBytes": s.memory_bytes, "segments": s.segments,
        "diskFull": s.disk_full,
        "index": s.index.map(|index| json!({
            "memtableBytes": index.memtable_bytes, "bytes": index.bytes, "files": index.files, "runs": index.runs,
            "isMerging": index.is_merging,
        })),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_of_a_rolling_update_says_which_processes_run_which_build() {
        let build = |version: &str, commit: &str, roles: &[(&str, u32)]| v1::BuildStatus {
            version: version.into(),
            commit: commit.into(),
            processes: roles.iter().map(|(role, count)| (role.to_string(), *count)).collect(),
        };
        let builds = vec![
            build("1.0.0", "ffffffff", &[("store", 2)]),
            build("1.0.1", "0123abcd", &[("store", 1), ("meta", 3)]),
        ];
        assert_eq!(
            version_lines(&builds),
            "version   1.0.0 (commit ffffffff): 2 store\nversion   1.0.1 (commit 0123abcd): 3 meta, 1 store\n"
        );
        let status = v1::StatusResponse { builds, ..Default::default() };
        let listed = json!({"version": "1.0.1", "commit": "0123abcd", "processes": {"meta": 3, "store": 1}});
        assert_eq!(as_json(&status)["builds"][1], listed);
    }
}
