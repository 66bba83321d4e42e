//! The parts `zipf`, `light` and `overload`. They share a cluster with many tables of one shard.

use super::attempts::FailedAttempts;
use super::cluster::{Cluster, DEFAULT_SETTINGS, STORES, open_tables};
use super::runner::{Runner, System, Track, load};
use super::table::{Findings, Row, Unit, median};
use super::tables_target::TablesTarget;
use super::throttled::{DURATION_FACTOR, OVERLOAD_FACTOR};
use super::{Args, Part, Programs, busy, cpu, say};
use crate::Result;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use undb_load::{Draw, Plan, Workload};

/// The light load on many tables is compared with the same load on one table of this many shards.
const FEW_SHARDS: u32 = 12;

/// The cluster of one program, and the names of its tables.
struct Deployment {
    system: System,
    cluster: Rc<Cluster>,
    tables: Vec<String>,
}

/// Starts a cluster for each program below `dir`, and adds the rows.
pub async fn run(
    args: &Args,
    programs: &Programs,
    attempts: &FailedAttempts,
    dir: &Path,
    findings: &mut Findings,
) -> Result<()> {
    let mut all = Vec::new();
    for (system, program, home) in programs.each(dir) {
        let cluster = Rc::new(Cluster::start(program, &home, DEFAULT_SETTINGS).await?);
        let tables = cluster.create_tables(&vec![1; args.tables.into()], STORES).await?;
        cluster.wait_balanced().await?;
        all.push(Deployment { system, cluster, tables });
    }
    let measure = async {
        if args.wants(&[Part::Zipf, Part::Light]) {
            zipf_and_light(args, &all, dir, findings).await?;
        }
        if args.wants(&[Part::Overload]) {
            let pids: Vec<u32> = all.iter().flat_map(|deployment| deployment.cluster.pids()).collect();
            for deployment in &all {
                overload(args, deployment, &pids, attempts, findings).await?;
            }
        }
        Ok(())
    };
    let exit = futures::future::select_all(all.iter().map(|deployment| Box::pin(deployment.cluster.watch())));
    tokio::select! {
        measured = measure => measured,
        (failure, ..) = exit => failure,
    }
}

async fn zipf_and_light(args: &Args, all: &[Deployment], dir: &Path, findings: &mut Findings) -> Result<()> {
    let (has_zipf, has_light) = (args.wants(&[Part::Zipf]), args.wants(&[Part::Light]));
    let mut runners = Vec::new();
    for Deployment { system, cluster, tables } in all {
        let tables = open_tables(&cluster.client, tables).await?;
        runners.push(Runner::zipf_tables(*system, cluster, tables, args.keys));
        if has_light {
            runners.push(Runner::table(*system, cluster, FEW_SHARDS, args.keys).await?);
        }
    }
    if has_zipf && !args.no_peers {
        runners.push(Runner::etcd(args, dir).await?);
    }
    let mut track = Track::fill(args, &runners, findings).await;
    for round in args.each_round() {
        for runner in runners.iter_mut().filter(|runner| has_zipf && runner.shards.is_none()) {
            track.writes(runner, round).await?;
        }
        for runner in runners.iter_mut().filter(|runner| has_light && runner.system != System::Etcd) {
            // Without the warm-up, the turn would mostly measure how quiescent groups wake.
            track.latency(runner, args.light_rate.into(), args.duration(), round).await?;
        }
    }
    findings.rows.extend(busy::write_rows(&runners));
    let what = format!("median latency of {} writes/s", args.light_rate);
    let row = |runner: &Runner| Row::relative(&what, &runner.name, &runner.p50_ms, None, Unit::Milliseconds);
    findings.rows.extend(runners.iter().filter_map(row));
    let with_writes = runners.into_iter().filter(|runner| !runner.writes.per_s.is_empty());
    findings.writes.extend(with_writes.map(|runner| (runner.name, runner.writes)));
    Ok(())
}

/// The result of one turn of `overload`.
struct Turn {
    per_s: f64,
    /// Those that were refused as busy, timed out, and failed otherwise.
    failed_attempts: [u64; 3],
    succeeded_calls: u64,
    failed_calls: u64,
    ambiguous_calls: u64,
    p99_ms: f64,
}

async fn overload(
    args: &Args,
    deployment: &Deployment,
    all_pids: &[u32],
    attempts: &FailedAttempts,
    findings: &mut Findings,
) -> Result<()> {
    let client = deployment.cluster.client_with_default_timeouts().await?;
    let target = Arc::new(TablesTarget::new(open_tables(&client, &deployment.tables).await?, Draw::Uniform));
    let name = deployment.system.label(&format!("{} tables", args.tables));
    let turn = async |plan: Plan| {
        cpu::calm(all_pids).await?;
        attempts.take();
        target.take_writes();
        let load = load(&target, &plan);
        let (tally, writes) = tokio::join!(load.closed(plan.duration), async {
            tokio::time::sleep(plan.duration).await;
            target.take_writes()
        });
        let turn = Turn {
            per_s: writes as f64 / plan.duration.as_secs_f64(),
            failed_attempts: attempts.take(),
            succeeded_calls: tally.done(),
            failed_calls: tally.errors,
            ambiguous_calls: target.take_ambiguous_writes(),
            p99_ms: tally.write.value_at_quantile(0.99) as f64 / 1e3,
        };
        say(format_args!(
            "{name}, {} in flight: {:.0} writes/s; attempts that were busy, timed out, failed otherwise: {:?}; {} calls failed{}",
            plan.threads,
            turn.per_s,
            turn.failed_attempts,
            tally.errors,
            tally.error.map(|error| format!(", for example with {error}")).unwrap_or_default()
        ));
        Result::<Turn>::Ok(turn)
    };
    let threads = args.in_flight.saturating_mul(OVERLOAD_FACTOR);
    let (mut usual_per_s, mut turns) = (Vec::new(), Vec::new());
    for round in args.each_round() {
        let plan = Plan { duration: args.duration() * DURATION_FACTOR, ..args.plan(Workload::Load, round) };
        usual_per_s.push(turn(plan.clone()).await?.per_s);
        turns.push(turn(Plan { threads, ..plan }).await?);
    }
    let per_s: Vec<f64> = turns.iter().map(|turn| turn.per_s).collect();
    let what = format!("writes/s with {threads} in flight");
    let usual = (&*format!("with {}", args.in_flight), &*usual_per_s);
    findings.rows.extend(Row::relative(&what, &name, &per_s, Some(usual), Unit::Rate));
    findings.rows.extend(failure_rows(&format!("{name}, {threads} in flight"), &turns));
    Ok(())
}

/// Counts are sums over all rounds.
fn failure_rows(load: &str, turns: &[Turn]) -> [Row; 4] {
    let sum = |field: fn(&Turn) -> u64| turns.iter().map(field).sum::<u64>();
    let [busy, timed_out, other]: [u64; 3] =
        std::array::from_fn(|kind| turns.iter().map(|turn| turn.failed_attempts[kind]).sum());
    let share = match busy + timed_out {
        0 => "none was refused or timed out".into(),
        both => format!("{:.0} %", 100.0 * timed_out as f64 / both as f64),
    };
    let p99_ms = median(&turns.iter().map(|turn| turn.p99_ms).collect::<Vec<_>>()).unwrap_or_default();
    let calls = format!(
        "{} succeeded, {} failed, {} of them ambiguous",
        sum(|turn| turn.succeeded_calls),
        sum(|turn| turn.failed_calls),
        sum(|turn| turn.ambiguous_calls)
    );
    [
        ("failed attempts", format!("{busy} busy, {timed_out} timed out, {other} other")),
        ("timed out / (busy + timed out)", share),
        ("calls, with retries", calls),
        ("p99 of the calls that succeeded", format!("{p99_ms:.0} ms")),
    ]
    .map(|(what, shown)| Row::new(format!("{load}: {what}"), shown))
}
