//! Restores the capacity rule, worst StoreCluster first. The means are tried in this order:
//!
//! 1. Move tables to StoreClusters that have room.
//! 2. Add stores.
//! 3. As a last resort, also move tables that have moved recently, and add stores to the targets.

use super::target::{Terms, best_target, undo_needless_moves};
use crate::STEPS_MAX;
use crate::model::{Cluster, Model, RULE, TOLERANCE};

/// Every move costs some attention, as if it copied this many more bytes.
const MOVE_OVERHEAD_BYTES: f64 = (64 << 20) as f64;

pub(super) fn relieve(model: &mut Model<'_>) {
    let excesses = model.clusters.iter().map(Cluster::rule_excess).enumerate();
    let mut broken: Vec<(usize, f64)> = excesses.filter(|(_, excess)| *excess > 0.0).collect();
    broken.sort_by(|a, b| b.1.total_cmp(&a.1));
    for (rank, (source, _)) in broken.iter().enumerate() {
        if model.step_count() >= STEPS_MAX {
            break;
        }
        // Moves leave a step for each StoreCluster that may still have to scale out, so that none holds up the rest.
        let steps_max = |model: &Model<'_>| {
            let waiting = broken[rank..].iter().map(|(index, _)| &model.clusters[*index]);
            let reserved =
                waiting.filter(|cluster| !cluster.is_scaled() && !cluster.larger_sizes().is_empty());
            STEPS_MAX.saturating_sub(reserved.count())
        };
        let first_move = model.moved.len();
        for is_last_resort in [false, true] {
            move_tables(model, *source, steps_max(model), is_last_resort);
            let cluster = &mut model.clusters[*source];
            cluster.stores = cluster.size_for(RULE);
        }
        undo_needless_moves(model, first_move, RULE);
    }
}

fn move_tables(model: &mut Model<'_>, source: usize, steps_max: usize, is_last_resort: bool) {
    let is_candidate = |index: &usize| {
        let table = &model.tables[*index];
        table.cluster == source && !table.targets.is_empty() && (is_last_resort || !table.is_resting)
    };
    let mut candidates: Vec<usize> =
        model.clusters[source].origin_tables.iter().copied().filter(is_candidate).collect();
    let terms = Terms { limits: RULE, may_scale: is_last_resort };
    while model.clusters[source].rule_excess() > 0.0 && model.step_count() < steps_max {
        let steps_left = steps_max - model.step_count();
        let useful = rank(model, source, &mut candidates, steps_left);
        let with_target = |(at, table): (usize, &usize)| {
            Some((at, best_target(model, *table, steps_left, |_, _| Some(terms))?))
        };
        let Some((at, target)) = candidates[..useful].iter().enumerate().find_map(with_target) else { break };
        target.apply(model, candidates[at]);
        // Targets only get fuller, so a table that found no room will not find any later.
        candidates.drain(..=at);
    }
}

/// Sorts the candidates best first, and returns how many of them give any relief.
///
/// The best table gives the most relief per copied byte. Tables that are too small to restore the rule within the remaining
/// steps come last, largest relief first.
fn rank(model: &Model<'_>, source: usize, candidates: &mut Vec<usize>, steps_left: usize) -> usize {
    let cluster = &model.clusters[source];
    let excess = cluster.rule_excess();
    let score = |index: &usize| {
        let table = &model.tables[*index];
        let relief = excess - cluster.excess(&cluster.demand.need_without(table), cluster.stores, RULE);
        if relief <= excess * TOLERANCE {
            (2, 0.0, *index)
        } else if relief * steps_left as f64 >= excess {
            (0, relief / (table.replicated_bytes() as f64 + MOVE_OVERHEAD_BYTES), *index)
        } else {
            (1, relief, *index)
        }
    };
    let mut scores: Vec<(u8, f64, usize)> = candidates.iter().map(score).collect();
    scores.sort_by(|a, b| a.0.cmp(&b.0).then(b.1.total_cmp(&a.1)).then(a.2.cmp(&b.2)));
    *candidates = scores.iter().map(|(_, _, index)| *index).collect();
    scores.partition_point(|(class, _, _)| *class < 2)
}
