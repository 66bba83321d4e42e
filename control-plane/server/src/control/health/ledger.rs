//! What cluster control remembers about health across restarts: the roles that have run, the backup schedules, and
//! past problems. It is pure.
//!
//! These are typed events in metadata's audit log, and the ledger is the result of replaying them. A full log drops the
//! oldest entry of the author with the most entries. Each role and each schedule is an author of its own, so its latest
//! event is never dropped for other events.

use super::problem::Cause;
use std::collections::{BTreeMap, BTreeSet};
use undb_meta::State;
use undb_proto::v1::{self, ClusterEventKind as Kind};

#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The roles that have run and are not retired, as `ROLE` or `ROLE/GROUP`, and whether only the operator has run them.
    pub roles: BTreeMap<String, bool>,
    pub backups: BTreeMap<String, v1::BackupReport>,
    /// The text of each problem that has begun and not ended, by subject.
    open_problems: BTreeMap<String, String>,
    /// Oldest first.
    pub events: Vec<v1::AuditEntry>,
}

impl Ledger {
    pub fn of(state: &State) -> Self {
        Self::replay(state.audit(&v1::ReadAuditRequest {
            limit: u32::MAX,
            only_acts: true,
            ..Default::default()
        }))
    }

    fn replay(mut events: Vec<v1::AuditEntry>) -> Self {
        events.retain(|entry| entry.event.is_some());
        let mut ledger = Self::default();
        for (text, event) in events.iter().filter_map(|entry| Some((&entry.what, entry.event.as_ref()?))) {
            let subject = event.subject.clone();
            match event.kind() {
                Kind::ProblemBegan => drop(ledger.open_problems.insert(subject, text.clone())),
                Kind::ProblemEnded => drop(ledger.open_problems.remove(&subject)),
                Kind::RoleStarted => _ = ledger.roles.insert(subject, event.is_managed),
                Kind::RoleRetired => _ = ledger.roles.remove(&subject),
                Kind::BackupReported => {
                    ledger.backups.insert(subject, event.backup.clone().unwrap_or_default());
                }
                Kind::BackupRetired => drop(ledger.backups.remove(&subject)),
                Kind::ChangeBlocked | Kind::Unspecified => {}
            }
        }
        Self { events, ..ledger }
    }

    /// Returns an event for each running role that is new, or that runs outside the operator for the first time.
    pub fn role_events(&self, running: impl IntoIterator<Item = (String, bool)>) -> Vec<v1::AuditEntry> {
        let is_new = |(name, is_managed): &(String, bool)| {
            self.roles.get(name).is_none_or(|was_managed| *was_managed && !is_managed)
        };
        let started = |(name, is_managed): (String, bool)| {
            let text =
                format!("role {name} is running{}", if is_managed { " under the operator" } else { "" });
            let mut entry = event(Kind::RoleStarted, &name, &text);
            entry.event.get_or_insert_default().is_managed = is_managed;
            entry
        };
        running.into_iter().filter(is_new).map(started).collect()
    }

    /// Returns the events that bring the ledger up to date with the current problems.
    pub fn problem_events(&self, problems: &[v1::HealthProblem]) -> Vec<v1::AuditEntry> {
        let current: BTreeMap<&String, &v1::HealthProblem> =
            problems.iter().map(|p| (&p.subject, p)).collect();
        let mut events = Vec::new();
        // A store whose disk hangs and which then falls silent has not recovered.
        let troubled: BTreeSet<&str> = current.keys().filter_map(|subject| store_in(subject)).collect();
        let has_ended = |subject: &String| {
            !current.contains_key(subject) && store_in(subject).is_none_or(|id| !troubled.contains(id))
        };
        for (subject, text) in self.open_problems.iter().filter(|(subject, _)| has_ended(subject)) {
            events.push(event(Kind::ProblemEnded, subject, text));
        }
        for (subject, problem) in current {
            if problem.cause != Cause::Starting.name() && !self.open_problems.contains_key(subject) {
                let first_sentence = problem.message.split(". ").next().unwrap_or_default();
                let without_advice = first_sentence.split("; ").next().unwrap_or_default();
                events.push(event(Kind::ProblemBegan, subject, without_advice));
            }
        }
        events
    }
}

/// Returns the ID of the store that the subject of a problem ends with.
fn store_in(subject: &str) -> Option<&str> {
    subject.rsplit_once("store ").map(|(_, id)| id)
}

pub(super) fn event(kind: Kind, subject: &str, text: &str) -> v1::AuditEntry {
    let who = match kind {
        Kind::RoleStarted | Kind::RoleRetired => format!("(role {subject})"),
        Kind::BackupReported | Kind::BackupRetired => format!("(backup {subject})"),
        _ => "(cluster)".to_owned(),
    };
    v1::AuditEntry {
        place: "control".into(),
        who,
        what: text.into(),
        // The log merges consecutive entries whose texts are equal, so the kind must be among the texts.
        result: kind_name(kind).into(),
        event: Some(v1::ClusterEvent { kind: kind as i32, subject: subject.into(), ..Default::default() }),
        ..Default::default()
    }
}

pub(super) fn kind_name(kind: Kind) -> &'static str {
    match kind {
        Kind::ProblemBegan => "Problem",
        Kind::ProblemEnded => "Resolved",
        Kind::RoleStarted => "Started",
        Kind::RoleRetired | Kind::BackupRetired => "Retired",
        Kind::BackupReported => "Backup",
        Kind::ChangeBlocked => "Blocked",
        Kind::Unspecified => "Unknown",
    }
}

/// Returns the acts and refusals that `request` asks for, without the events.
pub(in crate::control) fn audit_without_events(
    state: &State,
    request: v1::ReadAuditRequest,
) -> Vec<v1::AuditEntry> {
    const LIMIT_DEFAULT: usize = 100;
    let limit = if request.limit == 0 { LIMIT_DEFAULT } else { request.limit as usize };
    let mut entries = state.audit(&v1::ReadAuditRequest { limit: u32::MAX, ..request });
    entries.retain(|entry| entry.event.is_none());
    entries.split_off(entries.len().saturating_sub(limit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_that_has_run_outside_the_operator_stays_unmanaged() {
        let mut log: Vec<v1::AuditEntry> = Vec::new();
        let mut observe = |is_managed: bool| {
            log.extend(Ledger::replay(log.clone()).role_events([("proxy".to_owned(), is_managed)]));
            (Ledger::replay(log.clone()).roles["proxy"], log.len())
        };
        assert_eq!(
            [true, true, false, true].map(&mut observe),
            [(true, 1), (true, 1), (false, 2), (false, 2)]
        );
    }

    #[test]
    fn a_problem_begins_and_ends_once_even_if_its_text_or_the_holder_changes() {
        let mut log: Vec<v1::AuditEntry> = Vec::new();
        let mut observe = |problems: &[v1::HealthProblem]| -> Vec<String> {
            let events = Ledger::replay(log.clone()).problem_events(problems);
            log.extend(events.clone());
            events.iter().map(|entry| format!("{}: {}", entry.result, entry.what)).collect()
        };
        assert!(observe(&[Cause::Starting.problem("store 2", "no heartbeat yet")]).is_empty());
        assert_eq!(
            observe(&[Cause::Store.problem("store 2", "down for 5 s; start it")]),
            ["Problem: down for 5 s"]
        );
        assert!(observe(&[Cause::Store.problem("store 2", "down for 9 s; start it")]).is_empty());
        assert!(observe(&[Cause::Starting.problem("store 2", "no heartbeat yet")]).is_empty());
        assert_eq!(observe(&[]), ["Resolved: down for 5 s"]);
        assert!(observe(&[]).is_empty());
        assert_eq!(observe(&[Cause::Store.problem("disk of store 2", "it hangs")]), ["Problem: it hangs"]);
        assert_eq!(observe(&[Cause::Store.problem("store 2", "down")]), ["Problem: down"]);
        assert_eq!(observe(&[]), ["Resolved: it hangs", "Resolved: down"]);
    }
}
