//! The latest report of every process, and the problems that follow from missing reports. It is pure.
//!
//! A role is down when *none* of its processes reports, so restarts, new addresses and scaling change nothing.

use super::problem::{Cause, span};
use crate::report::{CONCERN_CHARS_MAX, CONCERNS_MAX};
use std::collections::BTreeMap;
use undb_meta::DEFAULT_NAME;
use undb_proto::v1::{self, ErrorCode, ProbeStep};
use undb_proto::wire_error;

/// Five missed reports.
pub(super) const SILENT_AFTER_MS: u64 = 15_000;
const FORGET_AFTER_MS: u64 = 600_000;
/// A longer gap between two calls of `listen` means that this process refused reports, or was paused.
const LISTENING_GAP_MS: u64 = 5_000;
const PROCESSES_PER_ROLE_MAX: usize = 5_000;
const TEXT_CHARS_MAX: usize = 250;
const KIND_CHARS_MAX: usize = 80;

/// A process's latest report.
pub(super) struct Reported {
    pub report: v1::ProcessReport,
    at_ms: u64,
}

impl Reported {
    pub fn silent_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.at_ms)
    }

    pub fn responds(&self, now_ms: u64) -> bool {
        self.silent_ms(now_ms) < SILENT_AFTER_MS
    }

    /// Returns `ROLE`, or `ROLE/GROUP` outside the default RouterGroup. Each group needs its own routers and proxies.
    pub fn role_name(&self) -> String {
        match self.report.group.as_str() {
            "" | DEFAULT_NAME => self.report.role.clone(),
            group => format!("{}/{group}", self.report.role),
        }
    }
}

/// Times are those of the monotonic clock.
#[derive(Default)]
pub(in crate::control) struct Roster {
    /// By role, and then by host and address.
    processes: BTreeMap<Cause, BTreeMap<(String, String), Reported>>,
    /// The start and the latest moment of the time in which reports were accepted without a gap.
    listening_ms: Option<(u64, u64)>,
}

impl Roster {
    /// Notes that reports are accepted now, and forgets processes that have long been silent.
    pub(super) fn listen(&mut self, now_ms: u64) {
        let unbroken =
            self.listening_ms.filter(|(_, last_ms)| now_ms.saturating_sub(*last_ms) < LISTENING_GAP_MS);
        self.listening_ms = Some((unbroken.map_or(now_ms, |(since_ms, _)| since_ms), now_ms));
        for processes in self.processes.values_mut() {
            processes.retain(|_, process| process.silent_ms(now_ms) < FORGET_AFTER_MS);
        }
    }

    pub(super) fn add(&mut self, mut report: v1::ProcessReport, now_ms: u64) -> Result<(), v1::Error> {
        let Some(role) = Cause::of_role(&report.role) else {
            return Err(wire_error(ErrorCode::InvalidArgument, "the report names no role of this version"));
        };
        let v1::ProcessReport {
            group, host, address, node, version, commit, not_ready, probe_failure, ..
        } = &mut report;
        let failure = probe_failure.as_mut().map(|failure| &mut failure.message);
        for text in [group, host, address, node, version, commit, not_ready].into_iter().chain(failure) {
            make_one_line(text, TEXT_CHARS_MAX);
        }
        report.concerns.truncate(CONCERNS_MAX);
        for concern in &mut report.concerns {
            make_one_line(&mut concern.kind, KIND_CHARS_MAX);
            make_one_line(&mut concern.message, CONCERN_CHARS_MAX);
        }
        let (processes, key) =
            (self.processes.entry(role).or_default(), (report.host.clone(), report.address.clone()));
        if processes.len() >= PROCESSES_PER_ROLE_MAX && !processes.contains_key(&key) {
            return Err(wire_error(ErrorCode::ServerBusy, "too many processes of this role have reported"));
        }
        processes.insert(key, Reported { report, at_ms: now_ms });
        Ok(())
    }

    /// Forgets the processes of a role. Those that still run report again.
    pub(super) fn forget(&mut self, role_name: &str) {
        for processes in self.processes.values_mut() {
            processes.retain(|_, process| process.role_name() != role_name);
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Reported> {
        self.processes.values().flat_map(BTreeMap::values)
    }

    pub(super) fn of(&self, role: Cause) -> impl Iterator<Item = &Reported> {
        self.processes.get(&role).into_iter().flat_map(BTreeMap::values)
    }

    /// Returns the processes that respond. A store that has restarted at another address counts once.
    pub(super) fn responding_processes(&self, now_ms: u64) -> impl Iterator<Item = &Reported> {
        let others = self.all().filter(|process| process.report.role != Cause::Store.name());
        self.stores().into_values().chain(others).filter(move |process| process.responds(now_ms))
    }

    /// Returns the latest report of each store, which may have had several addresses.
    pub(super) fn stores(&self) -> BTreeMap<u64, &Reported> {
        let mut stores: Vec<&Reported> = self.of(Cause::Store).collect();
        stores.sort_by_key(|store| store.at_ms);
        stores.into_iter().map(|store| (store.report.id, store)).collect()
    }

    /// Counts the responding processes by role name.
    pub(super) fn responding(&self, now_ms: u64) -> BTreeMap<String, u32> {
        let mut counts = BTreeMap::new();
        for process in self.all().filter(|process| process.responds(now_ms)) {
            *counts.entry(process.role_name()).or_default() += 1;
        }
        counts
    }

    /// Counts the responding processes by version and commit, and then by role name.
    pub(super) fn builds(&self, now_ms: u64) -> Vec<v1::BuildStatus> {
        let mut builds = BTreeMap::new();
        for process in self.all().filter(|process| process.responds(now_ms)) {
            let v1::ProcessReport { version, commit, .. } = &process.report;
            let build = builds.entry((version, commit)).or_insert_with(|| v1::BuildStatus {
                version: version.clone(),
                commit: commit.clone(),
                ..Default::default()
            });
            *build.processes.entry(process.role_name()).or_default() += 1;
        }
        builds.into_values().collect()
    }

    /// Returns the processes of the roles that must be remembered. Metadata, control and stores have evidence of their own.
    fn of_remembered_roles(&self) -> impl Iterator<Item = &Reported> {
        let roles = [Cause::Router, Cause::Access, Cause::Proxy, Cause::Graph, Cause::Planner, Cause::Link];
        roles.into_iter().flat_map(|role| self.of(role)).filter(|process| !process.report.is_embedded)
    }

    /// Returns the responding roles that must be remembered, and whether the operator runs all their processes.
    pub(super) fn roles_to_remember(&self, now_ms: u64) -> BTreeMap<String, bool> {
        let mut roles = BTreeMap::new();
        for process in self.of_remembered_roles().filter(|process| process.responds(now_ms)) {
            *roles.entry(process.role_name()).or_insert(true) &= process.report.is_managed;
        }
        roles
    }

    /// Returns the problems of the `expected` roles and of new clients. `has_silent_stores` explains a failure to reach one.
    pub(super) fn problems(
        &self,
        expected: &BTreeMap<String, bool>,
        has_silent_stores: bool,
        now_ms: u64,
    ) -> Vec<v1::HealthProblem> {
        let responding = self.responding(now_ms);
        let is_missing = |name: &str| expected.contains_key(name) && !responding.contains_key(name);
        let mut problems = Vec::new();
        for (name, is_managed) in expected.iter().filter(|(name, _)| is_missing(name)) {
            let role = Cause::of_role(name.split('/').next().unwrap_or_default());
            // The other roles report through access, so nothing is known about them while it is down.
            let is_known =
                |role: &Cause| matches!(role, Cause::Router | Cause::Access) || !is_missing("access");
            problems.extend(role.filter(is_known).map(|role| v1::HealthProblem {
                managed_role: if *is_managed { name.clone() } else { String::new() },
                ..self.missing_role(role, name, now_ms)
            }));
        }
        let is_explained = |step: ProbeStep| match step {
            ProbeStep::Route => is_missing("router"),
            ProbeStep::Store => has_silent_stores,
            ProbeStep::Login | ProbeStep::Unspecified => false,
        };
        let probes = self.of(Cause::Access).filter(|access| access.responds(now_ms));
        let failures = probes.filter_map(|access| access.report.probe_failure.as_ref());
        let by_step: BTreeMap<ProbeStep, &str> =
            failures.map(|failure| (failure.step(), failure.message.as_str())).collect();
        problems.extend(by_step.into_iter().filter(|(step, _)| !is_explained(*step)).map(failed_probe));
        problems
    }

    fn missing_role(&self, role: Cause, name: &str, now_ms: u64) -> v1::HealthProblem {
        let listened_ms = match self.listening_ms {
            Some((since_ms, last_ms)) if now_ms.saturating_sub(last_ms) < LISTENING_GAP_MS => {
                now_ms.saturating_sub(since_ms)
            }
            _ => 0,
        };
        let subject = format!("role {name}");
        if listened_ms < SILENT_AFTER_MS {
            let message = format!(
                "no {name} process has reported since cluster control took over {} ago; wait a few seconds",
                span(listened_ms)
            );
            return Cause::Starting.problem(subject, message);
        }
        let of_role = self.of(role).filter(|process| process.role_name() == name);
        let silent_ms = of_role.map(|process| process.silent_ms(now_ms)).min().unwrap_or(listened_ms);
        let effect = match role {
            Cause::Router => "new clients get no route",
            Cause::Access => "new clients cannot connect",
            Cause::Proxy => "Redis, HTTP and gateway clients cannot connect",
            Cause::Graph => "graph clients cannot connect",
            Cause::Link => "no table is replicated between sites",
            _ => "usage is not recorded",
        };
        let message = format!(
            "no {name} process has responded for {}, so {effect}; start one, or run `undb status retire {name}` \
             if you stopped the role on purpose",
            span(silent_ms)
        );
        v1::HealthProblem {
            is_outage: !matches!(role, Cause::Planner | Cause::Link),
            ..role.problem(subject, message)
        }
    }
}

fn make_one_line(text: &mut String, chars_max: usize) {
    *text = text.chars().take(chars_max).map(|c| if c.is_control() { ' ' } else { c }).collect();
}

fn failed_probe((step, why): (ProbeStep, &str)) -> v1::HealthProblem {
    match step {
        ProbeStep::Route => Cause::Router.outage(
            "role router",
            format!(
                "new clients get no route, because no router answers ({why}); start a router, or correct \
                 `routers` in the configuration of access"
            ),
        ),
        ProbeStep::Store => Cause::Store.outage(
            "store addresses",
            format!(
                "new clients cannot connect to stores that are running ({why}); check the stores' `advertise` \
                 addresses, their certificates and the network"
            ),
        ),
        ProbeStep::Login | ProbeStep::Unspecified => Cause::Access
            .outage("login", format!("users cannot log in at an access process ({why}); see its log")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(role: &str, port: u16) -> v1::ProcessReport {
        v1::ProcessReport { role: role.into(), address: format!("h:{port}"), ..Default::default() }
    }

    /// Lets the processes report each second, and returns the cause and the subject of each problem at the end.
    fn run(roster: &mut Roster, seconds: std::ops::Range<u64>, reports: &[v1::ProcessReport]) -> Vec<String> {
        let now_ms = (seconds.end - 1) * 1000;
        for at_ms in seconds.map(|second| second * 1000) {
            roster.listen(at_ms);
            reports.iter().for_each(|report| roster.add(report.clone(), at_ms).expect("a known role"));
        }
        let expected = ["router", "access", "proxy"].map(|name| (name.to_owned(), false)).into();
        roster
            .problems(&expected, false, now_ms)
            .iter()
            .map(|p| format!("{}: {}", p.cause, p.subject))
            .collect()
    }

    #[test]
    fn a_role_is_down_only_when_all_its_processes_are_silent() {
        let (mut roster, [router, access]) = (Roster::default(), [report("router", 1), report("access", 2)]);
        assert!(run(&mut roster, 0..20, &[router.clone(), access.clone(), report("proxy", 3)]).is_empty());
        assert!(run(&mut roster, 20..30, &[router.clone(), access.clone()]).is_empty(), "a restart");
        assert!(run(&mut roster, 30..60, &[router.clone(), access.clone(), report("proxy", 4)]).is_empty());
        let of_group = v1::ProcessReport { group: "shop".into(), ..report("proxy", 5) };
        assert_eq!(run(&mut roster, 60..76, &[router.clone(), access, of_group]), ["proxy: role proxy"]);
        assert_eq!(run(&mut roster, 76..92, &[router]), ["access: role access"]);
    }

    #[test]
    fn builds_of_one_version_are_counted_by_commit_and_only_while_they_respond() {
        let mut roster = Roster::default();
        for (port, commit, at_ms) in [(1, "old", 0), (2, "a", 9_000), (3, "b", 9_000), (4, "b", 9_000)] {
            let (version, commit) = ("1.0.0".to_owned(), commit.to_owned());
            let report = v1::ProcessReport { version, commit, ..report("store", port) };
            roster.add(report, at_ms).expect("a known role");
        }
        let builds = roster.builds(SILENT_AFTER_MS);
        let counts = builds.iter().map(|build| (build.commit.as_str(), build.processes["store"]));
        assert_eq!(Vec::from_iter(counts), [("a", 1), ("b", 2)]);
    }

    #[test]
    fn a_new_or_paused_holder_is_not_healthy_without_evidence_and_blames_no_role_early() {
        let (mut roster, running) = (Roster::default(), [report("access", 2), report("proxy", 3)]);
        assert_eq!(run(&mut roster, 0..3, &running), ["starting: role router"]);
        assert_eq!(run(&mut roster, 3..16, &running), ["router: role router"]);
        assert_eq!(run(&mut roster, 60..61, &running), ["starting: role router"]);
    }

    #[test]
    fn a_failed_probe_is_one_problem_even_if_the_router_is_also_silent() {
        let probe_failure = Some(v1::ProbeFailure { step: ProbeStep::Route as i32, message: "x".into() });
        let running = [v1::ProcessReport { probe_failure, ..report("access", 2) }, report("proxy", 3)];
        let mut roster = Roster::default();
        roster.add(report("router", 1), 0).expect("a known role");
        assert_eq!(run(&mut roster, 0..5, &running), ["router: role router"]);
        assert_eq!(run(&mut roster, 5..20, &running), ["router: role router"]);
    }
}
