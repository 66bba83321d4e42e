//! Turns the concerns that processes report into lines of the verdict, one for each role and kind. It is pure.
//!
//! A condition that lasts, such as a certificate, token or key file that cannot be read again, a missing cache tier or a
//! halted table move, is a warning until it ends. Any other logged error, such as corruption that was repaired, is a warning
//! for an hour or until the process restarts. Processes of one role share a line for each cause.

use super::problem::{Cause, some_of};
use super::roster::Roster;
use std::collections::BTreeMap;
use undb_proto::v1;

const WARNINGS_MAX: usize = 20;

/// Returns the problems and the warnings of the processes that respond.
pub(super) fn lines(roster: &Roster, now_ms: u64) -> (Vec<v1::HealthProblem>, Vec<String>) {
    let mut groups: BTreeMap<(Cause, &str, bool), (&str, Vec<&v1::ProcessReport>)> = BTreeMap::new();
    for report in roster.responding_processes(now_ms).map(|process| &process.report) {
        let Some(role) = Cause::of_role(&report.role) else { continue };
        for concern in &report.concerns {
            let group = groups.entry((role, &concern.kind, concern.is_problem));
            group.or_insert((&concern.message, Vec::new())).1.push(report);
        }
    }
    let (mut problems, mut warnings) = (Vec::new(), Vec::new());
    for ((role, kind, is_problem), (message, reports)) in groups {
        let line = describe(role, message, &reports);
        match is_problem {
            true => problems.push(role.problem(format!("{kind} ({})", role.name()), line)),
            false => warnings.push(line),
        }
    }
    if warnings.len() > WARNINGS_MAX {
        let more = warnings.split_off(WARNINGS_MAX).len();
        warnings.push(format!("... and {more} more warnings of processes; see their logs"));
    }
    (problems, warnings)
}

/// `message` is that of the first report.
fn describe(role: Cause, message: &str, reports: &[&v1::ProcessReport]) -> String {
    let (noun, mut names): (String, Vec<String>) = match role {
        Cause::Store => ("store".into(), reports.iter().map(|report| report.id.to_string()).collect()),
        _ => {
            let name = |report: &&v1::ProcessReport| format!("{} on {}", report.address, report.host);
            (format!("{} server", role.name()), reports.iter().map(name).collect())
        }
    };
    let others = names.split_off(1);
    let also = match others.is_empty() {
        true => String::new(),
        false => format!(" (also reported by {})", some_of(&noun, others)),
    };
    format!("{}: {message}{also}", some_of(&noun, names))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::health::roster::SILENT_AFTER_MS;

    fn store(id: u64, kinds: impl IntoIterator<Item = String>, is_problem: bool) -> v1::ProcessReport {
        let concern = |kind| v1::ProcessConcern { kind, message: format!("broken at {id}"), is_problem };
        let concerns = kinds.into_iter().map(concern).collect();
        v1::ProcessReport {
            role: "store".into(),
            id,
            address: format!("s{id}"),
            concerns,
            ..Default::default()
        }
    }

    #[test]
    fn a_thousand_stores_with_one_concern_are_one_line_that_ends_with_their_reports() {
        let mut roster = Roster::default();
        for id in 1..=1000 {
            roster.add(store(id, ["key".to_owned()], true), 0).expect("a known role");
        }
        let (problems, warnings) = lines(&roster, 0);
        let expected = "store 1: broken at 1 (also reported by 999 stores (2, 3, 4 and 996 more))";
        assert_eq!((problems, warnings), (vec![Cause::Store.problem("key (store)", expected)], Vec::new()));
        roster.add(store(7, ["key".to_owned()], false), SILENT_AFTER_MS).expect("a known role");
        assert_eq!(lines(&roster, SILENT_AFTER_MS), (Vec::new(), vec!["store 7: broken at 7".to_owned()]));
        let restarted = v1::ProcessReport { address: "elsewhere".into(), ..store(7, [], false) };
        roster.add(restarted, SILENT_AFTER_MS + 1).expect("a known role");
        assert_eq!(lines(&roster, SILENT_AFTER_MS + 1), (Vec::new(), Vec::new()));
    }

    #[test]
    fn the_warnings_are_bounded_whatever_processes_report() {
        let mut roster = Roster::default();
        for id in 1..=10 {
            roster.add(store(id, (0..100).map(|n| format!("{id}-{n}")), false), 0).expect("a known role");
        }
        let (_, warnings) = lines(&roster, 0);
        let more = 10 * crate::report::CONCERNS_MAX - WARNINGS_MAX;
        assert_eq!(
            warnings[WARNINGS_MAX..],
            [format!("... and {more} more warnings of processes; see their logs")]
        );
    }
}
