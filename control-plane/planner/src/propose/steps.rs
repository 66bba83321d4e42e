//! Turns the changes in a model into ordered steps.
//!
//! Scale-outs come first, because they are quick and make room for moves. Scale-ins come last, because moves make room for
//! them. So no step takes a StoreCluster beyond the use that it has before or after the plan.
//!
//! Durations assume a copy rate of 16 MiB/s for each store, below which only very busy stores fall. A plan sets no bandwidth
//! limit, so its steps are faster on other stores.

use super::window::{QuietHours, WINDOW_HOURS};
use crate::model::{Cluster, Model, RULE, SAVING};
use crate::text::percent;
use crate::{Action, Effect, HORIZON_DAYS, Move, Scale, Step};

const DAY_SECONDS: u64 = 24 * 3600;
const WINDOW_SECONDS: u64 = WINDOW_HOURS as u64 * 3600;
/// Stores adapt their copy rate to their clients, and only very busy ones fall below this. Estimates use it, because a step
/// that relieves a StoreCluster must end in time under load.
const STORE_BYTES_PER_SECOND_MIN: u64 = 16 << 20;
/// A shorter move is not worth waiting for a window.
const WINDOW_MOVE_SECONDS_MIN: u64 = 300;

/// Why a plan was made.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Purpose {
    Relieve,
    Save,
    Retire,
}

/// Rewinds the model and replays its changes, which leaves it as it was.
pub(super) fn steps(model: &mut Model<'_>, purpose: Purpose) -> Vec<Step> {
    let moves: Vec<(usize, usize)> =
        model.moved.iter().map(|table| (*table, model.tables[*table].cluster)).collect();
    moves.iter().rev().for_each(|(table, _)| model.undo_move(*table));
    let rewind = |cluster: &mut Cluster<'_>| std::mem::replace(&mut cluster.stores, cluster.origin_stores);
    let sizes: Vec<u32> = model.clusters.iter_mut().map(rewind).collect();
    let problems: Vec<Option<String>> = model.clusters.iter().map(problem).collect();

    let mut steps = Vec::new();
    for (index, cluster) in model.clusters.iter_mut().enumerate() {
        if sizes[index] > cluster.stores {
            let for_moves =
                || format!("StoreCluster {} needs room for the tables that move to it.", cluster.name);
            let reason = problems[index].clone().unwrap_or_else(for_moves);
            steps.push(scale_step(cluster, sizes[index], reason));
        }
    }
    let mut schedule = Schedule::new(model, &moves, total_seconds(&steps));
    for (table, target) in moves {
        let source = model.tables[table].origin;
        let (from, to) = (model.clusters[source].name, model.clusters[target].name);
        let reason = match purpose {
            Purpose::Relieve => problems[source].clone().unwrap_or_default(),
            Purpose::Save => {
                format!("The table costs less in StoreCluster {to}, and {from} then needs fewer stores.")
            }
            Purpose::Retire => format!("StoreCluster {from} is being retired."),
        };
        steps.push(move_step(model, &mut schedule, table, target, reason));
    }
    for (cluster, stores) in model.clusters.iter_mut().zip(sizes) {
        if stores < cluster.stores {
            let reason = format!(
                "With fewer stores and one of them lost, StoreCluster {} stays within {}% of its disk and {}% of its CPU for {HORIZON_DAYS} days.",
                cluster.name,
                percent(SAVING.disk),
                percent(SAVING.cpu)
            );
            steps.push(scale_step(cluster, stores, reason));
        }
    }
    steps
}

/// How a StoreCluster breaks the capacity rule, if it does.
fn problem(cluster: &Cluster<'_>) -> Option<String> {
    let (need, stores) = (cluster.demand.need(), cluster.stores);
    (!cluster.fits(&need, stores, RULE)).then(|| {
        let excess = cluster.describe_excess(&need, stores);
        if need.bytes == cluster.demand.need_now().bytes || cluster.use_of(&need, stores).disk <= RULE.disk {
            format!("StoreCluster {} {excess}.", cluster.name)
        } else {
            format!("Within {HORIZON_DAYS} days, StoreCluster {} {excess}.", cluster.name)
        }
    })
}

fn scale_step(cluster: &mut Cluster<'_>, to: u32, reason: String) -> Step {
    let (from, before) = (cluster.stores, cluster.utilization());
    cluster.stores = to;
    let changed = from.abs_diff(to);
    let live_bytes: f64 = cluster.demand.need_now().bytes.iter().sum();
    let bytes = (live_bytes * f64::from(changed) / f64::from(from.max(to))) as u64;
    // New stores fill at the same time, as fast as the old stores can send. Stores are removed one at a time.
    let parallel = if to > from { changed.min(from) } else { 1 };
    Step {
        action: Action::Scale(Scale { store_cluster: cluster.name.into(), from, to }),
        reason,
        bytes,
        duration_seconds: bytes.div_ceil(STORE_BYTES_PER_SECOND_MIN * u64::from(parallel)),
        effects: vec![Effect { store_cluster: cluster.name.into(), before, after: cluster.utilization() }],
    }
}

fn move_step(
    model: &mut Model<'_>,
    schedule: &mut Schedule,
    table: usize,
    target: usize,
    reason: String,
) -> Step {
    let (usage, source) = (model.tables[table].usage, model.tables[table].origin);
    let (window, duration_seconds) = schedule.next(model, table, target);
    let before = [source, target].map(|cluster| model.clusters[cluster].utilization());
    model.move_table(table, target);
    let effect = |(cluster, before): (usize, _)| {
        let cluster = &model.clusters[cluster];
        Effect { store_cluster: cluster.name.into(), before, after: cluster.utilization() }
    };
    Step {
        action: Action::Move(Move {
            table: usage.name.clone(),
            table_id: usage.id,
            from: usage.store_cluster.clone(),
            to: model.clusters[target].name.into(),
            window,
            // Stores protect their clients themselves, and with a limit they would compare each shard three times.
            bytes_per_second: 0,
        }),
        reason,
        bytes: model.tables[table].replicated_bytes(),
        duration_seconds,
        effects: [source, target].into_iter().zip(before).map(effect).collect(),
    }
}

/// Gives moves their windows. Steps run one after another, so a window also delays the later moves. Either all moves may
/// therefore wait for their windows, or none may.
struct Schedule {
    quiet_hours: QuietHours,
    has_time: bool,
}

impl Schedule {
    fn new(model: &Model<'_>, moves: &[(usize, usize)], start_seconds: u64) -> Self {
        let mut schedule = Self { quiet_hours: QuietHours::default(), has_time: true };
        let mut elapsed = start_seconds;
        schedule.has_time = moves.iter().all(|(table, target)| {
            let (window, seconds) = schedule.next(model, *table, *target);
            let wait = if window.is_some() { DAY_SECONDS - WINDOW_SECONDS } else { 0 };
            elapsed = elapsed.saturating_add(seconds).saturating_add(wait);
            elapsed as f64 <= seconds_until_full(&model.clusters[model.tables[*table].origin])
        });
        schedule
    }

    /// The window and the duration of a move.
    fn next(&mut self, model: &Model<'_>, table: usize, target: usize) -> (Option<String>, u64) {
        let seconds = model.tables[table].replicated_bytes().div_ceil(move_rate(model, table, target));
        let may_wait = self.has_time && seconds >= WINDOW_MOVE_SECONDS_MIN;
        let window =
            may_wait.then(|| self.quiet_hours.window(model, [model.tables[table].origin, target])).flatten();
        let nights = if window.is_some() { (seconds - 1) / WINDOW_SECONDS } else { 0 };
        (window, seconds + nights * (DAY_SECONDS - WINDOW_SECONDS))
    }
}

fn move_rate(model: &Model<'_>, table: usize, target: usize) -> u64 {
    let stores = model.clusters[model.tables[table].origin].stores.min(model.clusters[target].stores);
    STORE_BYTES_PER_SECOND_MIN * u64::from(stores.max(1))
}

/// The time until the disk use reaches its limit, if it keeps rising as it does within the horizon.
fn seconds_until_full(cluster: &Cluster<'_>) -> f64 {
    let [now, ahead] = [cluster.demand.need_now(), cluster.demand.need()]
        .map(|need| cluster.use_of(&need, cluster.stores).disk);
    if now >= RULE.disk {
        return 0.0;
    }
    (RULE.disk - now) / (ahead - now).max(f64::MIN_POSITIVE) * f64::from(HORIZON_DAYS) * DAY_SECONDS as f64
}

fn total_seconds(steps: &[Step]) -> u64 {
    steps.iter().map(|step| step.duration_seconds).fold(0, u64::saturating_add)
}
