//! Finds outdated processes of the roles that metadata does not see: proxies, graph proxies, planners and link processes.

use super::problem::Cause;
use super::roster::{Reported, Roster};
use super::{Control, is_needed};
use std::collections::BTreeMap;
use undb_meta::State;

const ROLES: [Cause; 4] = [Cause::Proxy, Cause::Graph, Cause::Planner, Cause::Link];
const NAMED_MAX: usize = 10;

impl Control {
    /// Returns a line for each such process that keeps the cluster below `level`.
    pub(in crate::control) fn process_level_holders(&self, state: &State, level: u32) -> Vec<String> {
        if state.cluster().level.max(state.cluster().level_coming) >= level {
            return Vec::new();
        }
        let ledger = self.0.health.ledger(state);
        // After a full stop, no role is waited for, because its processes may themselves wait until the cluster serves.
        let expected = ledger.roles.keys().filter(|name| state.is_serving() && is_needed(state, name));
        holders(&self.0.health.roster.lock(), expected, level, self.monotonic_ms())
    }

    /// Returns a warning for each such process that was started with a build below the cluster's level.
    pub(super) fn outdated_process_warnings(&self, state: &State) -> Vec<String> {
        let level = state.cluster().level;
        let outdated = below(&self.0.health.roster.lock(), level, self.monotonic_ms());
        outdated.iter().map(|line| format!("{line}, below the cluster's level {level}; upgrade it")).collect()
    }

    /// Returns true if the cluster has a proxy, which can survey and convert tables.
    pub(in crate::control) fn has_proxy(&self) -> bool {
        let now_ms = self.monotonic_ms();
        self.is_embedded() || self.0.health.roster.lock().of(Cause::Proxy).any(|proxy| proxy.responds(now_ms))
    }

    /// Returns true if this process is part of `undb dev`, whose roles have one build.
    pub(in crate::control) fn is_embedded(&self) -> bool {
        self.0.health.roster.lock().all().any(|process| process.report.is_embedded)
    }
}

/// An `expected` role of which no process reports holds the level too, because its reports may only be failing to arrive.
fn holders<'a>(
    roster: &Roster,
    expected: impl Iterator<Item = &'a String>,
    level: u32,
    now_ms: u64,
) -> Vec<String> {
    let responding: BTreeMap<String, u32> = roster.responding(now_ms);
    let is_of_roles = |name: &str| {
        name.split('/').next().and_then(Cause::of_role).is_some_and(|role| ROLES.contains(&role))
    };
    let silent = expected.filter(|name| is_of_roles(name) && !responding.contains_key(*name));
    let unknown = silent.map(|name| {
        format!("no {name} process reports its level; start one, or run `undb status retire {name}`")
    });
    below(roster, level, now_ms).into_iter().chain(unknown).collect()
}

fn below(roster: &Roster, level: u32, now_ms: u64) -> Vec<String> {
    let is_outdated = |process: &&Reported| process.responds(now_ms) && process.report.level < level;
    let mut outdated = ROLES.into_iter().flat_map(|role| roster.of(role)).filter(is_outdated);
    let describe = |process: &Reported| {
        let (role, report) = (process.role_name(), &process.report);
        format!("the {role} process at {} on {} is at level {}", report.address, report.host, report.level)
    };
    let mut lines: Vec<String> = outdated.by_ref().take(NAMED_MAX).map(describe).collect();
    let more = outdated.count();
    lines.extend((more > 0).then(|| format!("each of {more} more processes is at an older level")));
    lines
}

#[cfg(test)]
mod tests {
    use super::super::roster::SILENT_AFTER_MS;
    use super::*;
    use undb_proto::v1;
    use undb_types::LEVEL;

    #[test]
    fn an_old_or_unheard_role_holds_the_level_until_it_is_replaced() {
        let (mut roster, expected) = (Roster::default(), ["access", "link"].map(String::from));
        let mut report = |role: &str, address: &str, level: u32, now_ms: u64| {
            let (role, address, host) = (role.into(), address.into(), "h".into());
            roster
                .add(v1::ProcessReport { role, address, host, level, ..Default::default() }, now_ms)
                .expect("a role");
            holders(&roster, expected.iter(), LEVEL, now_ms)
        };
        let unheard = "no link process reports its level; start one, or run `undb status retire link`";
        assert_eq!(report("proxy", "a:1", LEVEL, 0), [unheard]);
        assert_eq!(report("link", "a:2", LEVEL, 0), [""; 0]);
        for role in ["proxy", "graph", "planner", "link"] {
            let old = format!("the {role} process at a:3 on h is at level {}", LEVEL - 1);
            assert_eq!(report(role, "a:3", LEVEL - 1, 0), [old]);
            assert_eq!(report(role, "a:3", LEVEL, 0), [""; 0], "it was restarted with the new build");
        }
        assert_eq!(report("proxy", "a:4", LEVEL - 1, 0).len(), 1);
        assert_eq!(report("link", "a:2", LEVEL, SILENT_AFTER_MS), [""; 0], "the old proxy has stopped");
    }
}
