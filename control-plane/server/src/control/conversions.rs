//! Begins the conversions of tables, and describes them for the status (docs/internals/conversions.md).

use super::shared::Control;
use futures::future::join_all;
use std::time::Duration;
use undb_meta::State;
use undb_meta::conversion::{Need, needs_key_search, unconverted};
use undb_proto::v1::conversion_step::Step;
use undb_proto::v1::{self, meta_command::Op};
use undb_types::FORMAT_LEVEL;

const INTERVAL: Duration = Duration::from_millis(200);
/// A table's scans wait from its first step until it has been searched, so only this many tables are in that state at once.
const UNSEARCHED_MAX: usize = 16;
/// A table whose search takes longer no longer delays the others.
const SEARCH_WITHIN_MS: u64 = 60_000;
/// The tables whose progress or problem is shown.
const NAMED_MAX: usize = 10;

/// Never returns. Without a proxy no conversion begins, because nobody could finish it.
pub(super) async fn keep(control: Control) {
    let mut settled_revision = None;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(epoch) = control.0.lease.held().filter(|_| control.has_proxy()) else { continue };
        let state = control.0.meta.state();
        if settled_revision == Some(state.revision()) {
            continue;
        }
        let mut steps: Vec<_> = unconverted(&state).filter_map(first_step).collect();
        settled_revision = steps.is_empty().then(|| state.revision());
        // A step sends the shards new options.
        steps.retain(|(table_id, _)| control.confirm_options(*table_id).is_ok());
        steps.truncate(UNSEARCHED_MAX.saturating_sub(recent_searches(&state)));
        drop(state);
        let propose = |(table_id, step)| {
            control
                .0
                .meta
                .propose(epoch, Op::StepConversion(v1::ConversionStep { table_id, step: Some(step) }))
        };
        // A step that fails is taken again in the next round.
        join_all(steps.into_iter().map(propose)).await;
    }
}

fn recent_searches(state: &State) -> usize {
    let now_ms = undb_runtime::Clock::real().now_ms();
    let formats = state.tables().filter(|table| needs_key_search(table)).flat_map(|table| &table.format);
    formats.filter(|format| format.key_fence_ms.abs_diff(now_ms) < SEARCH_WITHIN_MS).count()
}

fn first_step((table, need): (&v1::TableRecord, Need)) -> Option<(u64, Step)> {
    match need {
        Need::Begin => Some((table.table_id, Step::Begin(v1::Empty {}))),
        Need::AllowSweep => Some((table.table_id, Step::AllowSweep(v1::Empty {}))),
        Need::Link | Need::Sweep { .. } => None,
    }
}

/// Adds notes about the progress, and a warning for each table in which a sweep has left a value unconverted.
pub(super) fn describe(state: &State, now_ms: u64, status: &mut v1::StatusResponse) {
    let (mut count, mut linked, mut sweeps, mut problems) = (0, 0, Vec::new(), Vec::new());
    for (table, need) in unconverted(state) {
        (count, linked) = (count + 1, linked + usize::from(need == Need::Link));
        let Some(format) = &table.format else { continue };
        let name = &table.name;
        if let Some(progress) = format.progress.as_ref().filter(|_| format.claimed_until_ms > now_ms) {
            let v1::SweepProgress { examined, converted, .. } = progress;
            sweeps.push(format!(
                "converting table {name}: {examined} records examined, {converted} values converted"
            ));
        }
        if !format.last_problem.is_empty() {
            problems.push(format!(
                "table {name} is not converted completely, and is tried again: {}",
                format.last_problem
            ));
        }
    }
    if count == 0 {
        return;
    }
    let tables = if count == 1 { "1 table has".to_owned() } else { format!("{count} tables have") };
    let waiting = match linked {
        0 => String::new(),
        _ => format!(
            "; {linked} of them are linked, and wait until every site has that level and has caught up"
        ),
    };
    status.notes.push(format!(
        "{tables} yet to be converted to format level {FORMAT_LEVEL}, which the proxies do online{waiting}"
    ));
    status.notes.extend(sweeps.into_iter().take(NAMED_MAX));
    status.warnings.extend(problems.into_iter().take(NAMED_MAX));
}
