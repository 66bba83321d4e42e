//! Describes the conversions of tables for the status. It is pure.

use undb_meta::State;
use undb_meta::conversion::{Need, unconverted};
use undb_proto::v1;
use undb_types::FORMAT_LEVEL;

/// The tables whose progress or problem is shown.
const NAMED_MAX: usize = 10;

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
