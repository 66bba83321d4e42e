//! The part `throttled`: writes to the largest table while a cgroup limits all stores together to half a core.
//!
//! Each round has three turns: full load without the limit, which gives the CPU per write; the same load with the limit; and
//! overload with the limit. The client has the SDK's default timeouts.

use super::attempts::FailedAttempts;
use super::cluster::{Cluster, DEFAULT_SETTINGS, Leaders};
use super::cpu::{self, Meter};
use super::runner::load;
use super::table::{Findings, Row, median, ratio, shards_shown};
use super::tables_target::TablesTarget;
use super::{Args, say};
use crate::Result;
use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use undb_load::control_group::{self, ControlGroup};
use undb_load::{Draw, Plan, Workload};

const CORES: f64 = 0.5;
const BYSTANDER_SHARDS: u32 = 16;
/// A limited turn lasts this many times `--seconds`, so that several election timeouts pass.
pub const DURATION_FACTOR: u32 = 3;
/// Overload has this many times `--in-flight` concurrent requests.
pub const OVERLOAD_FACTOR: usize = 32;

/// The results of one turn with the limit.
struct Turn {
    per_s: f64,
    lost_leaders: u64,
    lost_bystander_leaders: u64,
    busy_attempts: u64,
    timed_out_attempts: u64,
    succeeded_calls: u64,
    failed_calls: u64,
    p50_ms: f64,
    p99_ms: f64,
}

struct Throttled<'a> {
    cluster: &'a Cluster,
    group: &'a ControlGroup,
    attempts: &'a FailedAttempts,
    target: Arc<TablesTarget>,
    bystander_shards: HashSet<u64>,
}

/// Starts a cluster below `dir` and adds its rows, or adds a note if cgroups cannot be used.
pub async fn run(
    args: &Args,
    program: &str,
    attempts: &FailedAttempts,
    dir: &Path,
    findings: &mut Findings,
) -> Result<()> {
    // The group is declared before the cluster, so that it is empty when it is removed.
    let group = match ControlGroup::create_for_cpu(Path::new(control_group::ROOT)) {
        Ok(group) => group,
        Err(error) => {
            findings.notes.push(format!(
                "the part `throttled` was skipped: cannot create a cgroup with a CPU quota in {}: {error}; run it as \
                 root on a machine with writable cgroups",
                control_group::ROOT
            ));
            return Ok(());
        }
    };
    let cluster = Cluster::start(program, dir, DEFAULT_SETTINGS).await?;
    for pid in cluster.store_pids() {
        group
            .add(pid)
            .map_err(|error| format!("cannot move a store into {}: {error}", group.path().display()))?;
    }
    cluster.named_table("bystander", BYSTANDER_SHARDS).await?;
    let bystander_shards = cluster.leaders().await?.into_keys().collect();
    let shards = args.largest_size();
    let (table, client) = (cluster.table(shards).await?, cluster.client_with_default_timeouts().await?);
    let target = Arc::new(TablesTarget::new(vec![client.table(table.name()).await?], Draw::Uniform));
    cluster.wait_balanced().await?;
    say(format_args!("throttled: writing {} keys", args.keys));
    findings.note_errors("before throttling", &load(&target, &args.plan(Workload::Load, 0)).fill(None).await);

    let throttled = Throttled { cluster: &cluster, group: &group, attempts, target, bystander_shards };
    let (mut predicted_per_s, mut full, mut overload) = (Vec::new(), Vec::new(), Vec::new());
    for round in args.each_round() {
        let plan = args.plan(Workload::Load, round);
        predicted_per_s.push(throttled.predict(&plan, findings).await?);
        let plan = Plan { duration: plan.duration * DURATION_FACTOR, ..plan };
        full.push(throttled.turn(&plan).await?);
        overload.push(
            throttled.turn(&Plan { threads: plan.threads.saturating_mul(OVERLOAD_FACTOR), ..plan }).await?,
        );
    }
    for (turns, factor) in [(full, 1), (overload, OVERLOAD_FACTOR)] {
        let load = format!(
            "half a core, {}, {} in flight",
            shards_shown(shards),
            args.in_flight.saturating_mul(factor)
        );
        findings.rows.extend(rows(&load, &turns, &predicted_per_s));
    }
    Ok(())
}

impl Throttled<'_> {
    /// Returns the writes per second that the limit would allow at the CPU per write without a limit.
    async fn predict(&self, plan: &Plan, findings: &mut Findings) -> Result<f64> {
        cpu::calm(&self.cluster.pids()).await?;
        let stores = Meter::start(&self.cluster.store_pids())?;
        let tally = load(&self.target, plan).closed(plan.duration).await;
        let seconds_per_write = stores.seconds()?.iter().sum::<f64>() / tally.done() as f64;
        findings.note_errors("without a CPU limit", &tally);
        say(format_args!(
            "without a limit: {:.1} us of CPU per write in the stores",
            seconds_per_write * 1e6
        ));
        Ok(CORES / seconds_per_write)
    }

    async fn turn(&self, plan: &Plan) -> Result<Turn> {
        cpu::calm(&self.cluster.pids()).await?;
        let before = self.cluster.leaders().await?;
        self.attempts.take();
        self.target.take_writes();
        self.group.limit_cpu(Some(CORES))?;
        let (load, stores) = (load(&self.target, plan), Meter::start(&self.cluster.store_pids())?);
        let (tally, (writes, shares)) = tokio::join!(load.closed(plan.duration), async {
            tokio::time::sleep(plan.duration).await;
            (self.target.take_writes(), stores.shares())
        });
        self.group.limit_cpu(None)?;
        let [busy_attempts, timed_out_attempts, _] = self.attempts.take();
        let lost = lost_leaders(&before, &self.cluster.leaders().await?);
        let lost_bystander_leaders = lost.intersection(&self.bystander_shards).count() as u64;
        let [p50_ms, p99_ms] =
            [0.5, 0.99].map(|quantile| tally.write.value_at_quantile(quantile) as f64 / 1e3);
        let turn = Turn {
            per_s: writes as f64 / plan.duration.as_secs_f64(),
            lost_leaders: lost.len() as u64 - lost_bystander_leaders,
            lost_bystander_leaders,
            busy_attempts,
            timed_out_attempts,
            succeeded_calls: tally.done(),
            failed_calls: tally.errors,
            p50_ms,
            p99_ms,
        };
        say(format_args!(
            "{} in flight on {:.2} cores: {:.0} writes/s, p50 {p50_ms:.0} and p99 {p99_ms:.0} ms, {} leaders lost; \
             {busy_attempts} attempts were refused as busy and {timed_out_attempts} timed out; {} calls failed{}",
            plan.threads,
            shares?.iter().sum::<f64>(),
            turn.per_s,
            lost.len(),
            tally.errors,
            tally.error.map(|error| format!(", for example with {error}")).unwrap_or_default()
        ));
        if !lost.is_empty() {
            // Cluster control moves leaders back, which must not count as losses of the next turn.
            self.cluster.wait_balanced().await?;
        }
        Ok(turn)
    }
}

/// Returns the shards that are in another term than before, or that have no leader.
pub fn lost_leaders(before: &Leaders, after: &Leaders) -> HashSet<u64> {
    let is_kept = |shard: &u64, term: u64| after.get(shard) == Some(&(term, true));
    before.iter().filter(|(shard, (term, _))| !is_kept(shard, *term)).map(|(shard, _)| *shard).collect()
}

/// Counts are sums over all rounds, because a median would hide a single loss.
fn rows(load: &str, turns: &[Turn], predicted_per_s: &[f64]) -> Vec<Row> {
    let sum = |field: fn(&Turn) -> u64| turns.iter().map(field).sum::<u64>();
    let each = |field: fn(&Turn) -> f64| turns.iter().map(field).collect::<Vec<_>>();
    let middle = |values: &[f64]| median(values).unwrap_or_default();
    let (lost, lost_bystanders) = (sum(|turn| turn.lost_leaders), sum(|turn| turn.lost_bystander_leaders));
    let per_s = each(|turn| turn.per_s);
    let percent = 100.0 * ratio(&per_s, predicted_per_s).unwrap_or_default();
    vec![
        Row::new(
            format!("{load}: leaders lost in all rounds"),
            format!("{lost}, and {lost_bystanders} in an idle table"),
        ),
        Row::new(
            format!("{load}: writes/s / what the CPU share predicts"),
            format!("{percent:.0} % = {:.0} / {:.0}", middle(&per_s), middle(predicted_per_s)),
        ),
        Row::new(
            format!("{load}: failed attempts in all rounds"),
            format!(
                "{} busy, {} timed out",
                sum(|turn| turn.busy_attempts),
                sum(|turn| turn.timed_out_attempts)
            ),
        ),
        Row::new(
            format!("{load}: calls in all rounds, with retries"),
            format!(
                "{} succeeded, {} failed",
                sum(|turn| turn.succeeded_calls),
                sum(|turn| turn.failed_calls)
            ),
        ),
        Row::new(
            format!("{load}: latency of the calls that succeeded"),
            format!(
                "p50 {:.0}, p99 {:.0} ms",
                middle(&each(|turn| turn.p50_ms)),
                middle(&each(|turn| turn.p99_ms))
            ),
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_is_lost_by_a_new_term_or_by_stepping_down() {
        let before: Leaders = (1..=4).map(|shard| (shard, (5, true))).collect();
        let after = Leaders::from([(1, (5, true)), (2, (6, true)), (3, (5, false))]);
        assert_eq!(lost_leaders(&before, &after), HashSet::from([2, 3, 4]));
    }
}
