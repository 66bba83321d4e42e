//! The search for a plan. Each part changes a [`Model`], and `steps.rs` turns the changes into steps.
//!
//! ```text
//! relieve.rs    restores the capacity rule       steps.rs      orders and describes the steps
//! save.rs       saves cost                       window.rs     chooses the quiet hours for a move
//! retire.rs     empties a StoreCluster           shortfall.rs  reports what is still lacking
//! target.rs     chooses where a table goes       advice.rs     reports findings that have no step
//! ```
//!
//! ## What is proposed
//!
//! Once an hour, first ten minutes after it starts, and at `undb plan propose`, the planner does this:
//!
//! 1. Where the rule breaks, it moves tables to StoreClusters that have room, and then adds stores evenly across zones. It
//!    replays 28 days of hourly load, so tables that peak at different hours end up together.
//! 2. If the rule holds everywhere, it looks for savings. It moves tables and removes stores only if that saves a tenth of
//!    the cost and leaves the disk under 60% and the CPU under 70%. This needs 28 days of history. Unless the rule breaks, a
//!    table that has moved stays for 14 days, and a StoreCluster that was scaled keeps its size for 28.
//! 3. It reports what no step can solve as a *shortfall*, and gives *advice* on quotas, hot keys, engines and idle tables.

mod advice;
mod relieve;
mod retire;
mod save;
mod shortfall;
mod steps;
mod target;
mod window;

use crate::model::Model;
use crate::{ADVICE_MAX, Error, History, Plan, Specs, Usage};
use steps::Purpose;

/// Proposes the steps that restore the capacity rule or, if there are none, steps that save cost.
///
/// A plan never has both kinds, so that an optional step cannot delay the approval or the execution of a necessary step.
pub fn propose(usage: &Usage, history: &History, specs: &Specs, now_ms: u64) -> Plan {
    let mut model = Model::new(usage, history, specs, now_ms);
    relieve::relieve(&mut model);
    let purpose = if model.step_count() > 0 { Purpose::Relieve } else { Purpose::Save };
    if purpose == Purpose::Save {
        save::save(&mut model);
    }
    let mut advice = advice::advice(&model);
    let advice_omitted = advice.len().saturating_sub(ADVICE_MAX) as u64;
    advice.truncate(ADVICE_MAX);
    let steps = steps::steps(&mut model, purpose);
    let shortfalls = model.clusters.iter().filter_map(shortfall::shortfall).collect();
    Plan { created_ms: now_ms, retires: None, steps, shortfalls, advice, advice_omitted }
}

/// Proposes the steps that move every table out of a StoreCluster, which an administrator can then delete.
pub fn propose_retirement(
    usage: &Usage,
    history: &History,
    specs: &Specs,
    now_ms: u64,
    store_cluster: &str,
) -> Result<Plan, Error> {
    let mut model = Model::new(usage, history, specs, now_ms);
    let source =
        model.cluster_named(store_cluster).ok_or_else(|| Error::UnknownStoreCluster(store_cluster.into()))?;
    let shortfalls = retire::retire(&mut model, source).into_iter().collect();
    let steps = steps::steps(&mut model, Purpose::Retire);
    Ok(Plan { created_ms: now_ms, retires: Some(store_cluster.into()), steps, shortfalls, ..Plan::default() })
}
