//! The health verdict. `undb status`, the metrics behind the alerts, and the console all get it from
//! [`Control::verdict`].
//!
//! ```text
//! heartbeats of stores ----> census --> shards, placement --+
//! reports of processes ----> roster --> concerns -----------+--> status::answer --> StatusResponse
//! events in metadata ------> ledger --> backups ------------+
//! ```
//!
//! ## Invariants
//! - The cluster is healthy only with evidence. A new holder of the control lease reports a problem for each store and
//!   each remembered role until it has heard from it.
//! - Only an administrator retires a role. A graceful stop of its last process is an outage like any other.
//!
//! ## Evidence
//!
//! The cluster is healthy only with all of this evidence:
//!
//! | Claim | Evidence |
//! |---|---|
//! | A new client can log in, get a route and connect to a store. | Every 3 seconds, each access process checks that it can sign tickets, asks its `routers` for a route, and opens a session at a store of that route. Three failures in a row are a problem. |
//! | Every shard is available and has all its replicas. | The heartbeats of the stores. A replica counts only while it can acknowledge writes (`undb_meta::Impairment`). |
//! | Disks and links work. | Each store reports a slow or stalled disk, the stores that it cannot reach, and the requests that it forwards. |
//! | Metadata and cluster control work. | Every member and every worker responds, and no disruption lease has expired. The cluster is not frozen. |
//! | Every role that has run still responds. | Every process reports itself every 3 seconds. A role is down when none of its processes has reported for 15 seconds. Each RouterGroup needs its own routers and proxies. |
//! | No process reports a problem of its own. | The reports include an expired certificate, a full metadata disk and a used-up disk reserve. |
//! | Links make progress. | The reports of the link processes. No link is interrupted or a minute behind, and first copies have advanced within five minutes. A paused link is a warning. |
//! | Scheduled backups make progress. | Each schedule that reports its results has a fresh backup. |
//! | The clocks are right. | The clock of every process is within 5 seconds of the cluster's time, and no shard is more than 15 seconds ahead of it. |

mod backups;
mod clock_vote;
mod cluster_time;
mod concerns;
pub(super) mod impaired;
mod ledger;
mod objects;
mod outdated;
pub(super) mod placement;
mod platform;
pub(super) mod problem;
mod requests;
mod roster;
pub(super) mod shards;

pub(super) use ledger::audit_without_events;

use super::shared::Control;
use super::status;
use crate::report::ReportSink;
use backups::BackupReportObject;
use ledger::Ledger;
use parking_lot::Mutex;
use problem::Cause;
use roster::Roster;
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use undb_meta::State;
use undb_proto::v1::{self, ClusterEventKind, ErrorCode, meta_command::Op};
use undb_proto::wire_error;
use undb_sdk::groups::named;

const MEMBERS_WITHIN: Duration = Duration::from_millis(1500);
const RECORD_INTERVAL: Duration = Duration::from_secs(1);
/// Metadata takes no more in one command. The rest follows after the next sample.
const EVENTS_PER_COMMAND_MAX: usize = 64;
const BACKUP_SCHEDULES_MAX: usize = 500;

/// All locks are leaf locks, except that the census may be locked before the roster.
#[derive(Default)]
pub(super) struct HealthState {
    roster: Mutex<Roster>,
    /// It may be locked after the roster.
    time: Mutex<cluster_time::ClusterTime>,
    /// With the incarnation and the revision of the metadata that it was read from.
    ledger: Mutex<((u32, u64), Arc<Ledger>)>,
    /// The latest sampled verdict, until its changes are recorded as events.
    unrecorded: Mutex<Option<v1::StatusResponse>>,
    /// What the operator has last reported.
    platform_warnings: Mutex<Vec<String>>,
    /// A problem for each table that only stores know (`strays`).
    pub found_tables: Mutex<Vec<v1::HealthProblem>>,
}

impl HealthState {
    /// Hands a verdict to the task that records events.
    pub fn record(&self, verdict: v1::StatusResponse) {
        *self.unrecorded.lock() = Some(verdict);
    }

    fn ledger(&self, state: &State) -> Arc<Ledger> {
        let (version, mut cached) = ((state.cluster().incarnation, state.revision()), self.ledger.lock());
        if cached.0 != version {
            *cached = (version, Arc::new(Ledger::of(state)));
        }
        cached.1.clone()
    }
}

/// A RouterGroup that does not exist has no tenants, so its processes are not needed.
fn is_needed(state: &State, role_name: &str) -> bool {
    role_name.split_once('/').is_none_or(|(_, group)| named(state.router_groups(), group).is_some())
}

impl Control {
    /// Returns the verdict. The caller has checked that this process holds the control lease.
    pub(super) async fn verdict(&self) -> v1::StatusResponse {
        // Without a leader the members are unknown, which is reported as a problem of its own.
        let members = tokio::time::timeout(MEMBERS_WITHIN, self.0.meta.members());
        let (meta, members) = tokio::join!(self.0.meta.meta_status(), members);
        let (state, members) = (self.0.meta.state(), members.unwrap_or_default());
        let ledger = self.0.health.ledger(&state);
        let (backup_problems, backup_warnings) = backups::judge(&ledger.backups, self.0.clock.now_ms());
        let mut status = self.settled_view(&state, |view| {
            let (mut census, roster) = (self.0.census.lock(), self.0.health.roster.lock());
            let now_ms = self.monotonic_ms();
            census.set_nodes(roster.stores().into_iter().map(|(id, store)| (id, store.report.node.as_str())));
            let mut expected = ledger.roles.clone();
            expected.retain(|name, _| is_needed(&state, name));
            let has_silent_stores = view.part().any(|store| !view.is_fresh(store.store_id));
            let mut others = self.0.gather.problems(&state);
            others.extend(roster.problems(&expected, has_silent_stores, now_ms));
            let processes = roster.responding(now_ms).into_iter().collect();
            let builds = roster.builds(now_ms);
            let mut warnings = Vec::from_iter(metadata_warning(&roster, members.members.len(), now_ms));
            let (reported_problems, reported_warnings) = concerns::lines(&roster, now_ms);
            others.extend(reported_problems);
            warnings.extend(reported_warnings);
            drop(roster);
            others.extend(self.reused_id_problem().map(|line| Cause::Store.problem("reused store ID", line)));
            others.extend(super::links::problems(&state, &self.0.links.lock()));
            warnings.extend(super::links::paused_warning(&state, &self.0.links.lock()));
            others.extend(backup_problems);
            others.extend(self.0.health.found_tables.lock().iter().cloned());
            others.extend(self.clock_problems(view, &mut census));
            let mut status = status::answer(view, &mut census, meta, &members, others);
            status.warnings.extend(warnings.into_iter().chain(backup_warnings));
            v1::StatusResponse { processes, builds, ..status }
        });
        status
            .level_holders
            .splice(..0, self.process_level_holders(&state, super::level::next_level(&state)));
        self.0.surveys.lock().describe(&state, &mut status);
        status.warnings.extend(self.outdated_process_warnings(&state));
        status.warnings.extend(self.0.health.platform_warnings.lock().clone());
        status.notes.extend(super::links::summary(&state));
        self.tell_interception(&state, &mut status);
        if !self.0.asks_for_token && !state.policies().is_empty() {
            status.warnings.push(status::POLICIES_WITHOUT_TOKENS.into());
        }
        status
    }

    /// Counts the responding processes by role name.
    pub(super) fn responding_roles(&self) -> std::collections::BTreeMap<String, u32> {
        self.0.health.roster.lock().responding(self.monotonic_ms())
    }

    /// Returns `None` for the kinds that are not about health.
    pub(super) fn health_objects(&self, kind: &str) -> Option<Vec<Value>> {
        let (state, health, now_ms) = (self.0.meta.state(), &self.0.health, self.monotonic_ms());
        Some(match kind {
            "processes" => {
                self.settled_view(&state, |view| objects::processes(view, &health.roster.lock(), now_ms))
            }
            "storerequests" => {
                self.settled_view(&state, |view| requests::by_store(view, &health.roster.lock(), now_ms))
            }
            "tablerequests" => self.settled_view(&state, |view| {
                let mut census = self.0.census.lock();
                census.update(view);
                requests::by_table(&census, &health.roster.lock(), now_ms)
            }),
            "events" => objects::events(&health.ledger(&state)),
            "backupreports" => objects::backup_reports(&health.ledger(&state), self.0.clock.now_ms()),
            _ => return None,
        })
    }

    /// Returns `None` if the object is no `PlatformReport`.
    pub(super) fn apply_platform_report(&self, request: &v1::ApplyRequest) -> Option<Result<(), v1::Error>> {
        Some(platform::parse(&request.object_json)?.map(|warnings| {
            if !request.dry_run {
                *self.0.health.platform_warnings.lock() = warnings;
            }
        }))
    }

    /// Returns `None` if the object is no `BackupReport`.
    pub(super) async fn apply_backup_report(
        &self,
        request: &v1::ApplyRequest,
    ) -> Option<Result<&'static str, v1::Error>> {
        Some(match BackupReportObject::parse(&request.object_json)? {
            Ok(object) => self.save_backup_report(object, request.dry_run).await,
            Err(error) => Err(error),
        })
    }

    async fn save_backup_report(
        &self,
        object: BackupReportObject,
        dry_run: bool,
    ) -> Result<&'static str, v1::Error> {
        let (state, name, now_ms) = (self.0.meta.state(), &object.metadata.name, self.0.clock.now_ms());
        let ledger = self.0.health.ledger(&state);
        let known = ledger.backups.get(name);
        let report = object.applied_to(known, now_ms);
        let result = match known {
            Some(known) if *known == report => return Ok("unchanged"),
            Some(_) => "configured",
            None if ledger.backups.len() < BACKUP_SCHEDULES_MAX => "created",
            None => {
                let message = format!(
                    "at most {BACKUP_SCHEDULES_MAX} backup schedules can report; use one name for all runs of a \
                     schedule, and remove old names with `undb status retire --backup NAME`"
                );
                return Err(wire_error(ErrorCode::TooLarge, message));
            }
        };
        let text = match (report.error.as_str(), report.succeeded_at_ms) {
            ("", 0) => format!("backup schedule {name} has not run yet"),
            ("", _) => format!("backup schedule {name} succeeded"),
            (error, _) => format!("backup schedule {name} failed: {error}"),
        };
        let mut entry = ledger::event(ClusterEventKind::BackupReported, name, &text);
        // The log would merge two reports whose texts are equal, and keep the times of the first.
        entry.from = format!("{} {}", report.succeeded_at_ms, report.fresh_until_ms);
        entry.event.get_or_insert_default().backup = Some(report);
        if !dry_run {
            self.write_events(vec![entry]).await?;
        }
        Ok(result)
    }

    /// Retires a role or a backup schedule. Returns `None` for other kinds.
    pub(super) async fn retire(&self, kind: &str, name: &str) -> Option<Result<String, v1::Error>> {
        let ledger = self.0.health.ledger(&self.0.meta.state());
        let (kind, noun, known): (ClusterEventKind, &str, Vec<&str>) = match kind {
            "roles" => {
                (ClusterEventKind::RoleRetired, "role", ledger.roles.keys().map(String::as_str).collect())
            }
            "backupreports" => (
                ClusterEventKind::BackupRetired,
                "backup schedule",
                ledger.backups.keys().map(String::as_str).collect(),
            ),
            _ => return None,
        };
        if !known.contains(&name) {
            let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
            let message =
                format!("the verdict does not expect the {noun} {name:.127}; it expects {known:.300}");
            return Some(Err(wire_error(ErrorCode::NotFound, message)));
        }
        if kind == ClusterEventKind::RoleRetired {
            self.0.health.roster.lock().forget(name);
        }
        // An earlier sample would record the absence of what is retired as a new problem.
        *self.0.health.unrecorded.lock() = None;
        let text = format!("{noun} {name} is retired");
        let written = self.write_events(vec![ledger::event(kind, name, &text)]).await;
        Some(written.map(|()| format!("{text}; it is expected again as soon as it reports")))
    }

    async fn write_events(&self, mut entries: Vec<v1::AuditEntry>) -> Result<(), v1::Error> {
        entries.truncate(EVENTS_PER_COMMAND_MAX);
        self.0.meta.propose(0, Op::NoteAudit(v1::NoteAudit { entries })).await?;
        Ok(())
    }

    /// Returns what has changed since the last call. `blocked` has the safety checks that were blocking then.
    fn new_events(&self, blocked: &mut BTreeSet<String>) -> Vec<v1::AuditEntry> {
        let (state, health, now_ms) = (self.0.meta.state(), &self.0.health, self.monotonic_ms());
        health.roster.lock().listen(now_ms);
        if !state.is_serving() {
            return Vec::new();
        }
        let (ledger, running) = (health.ledger(&state), health.roster.lock().roles_to_remember(now_ms));
        let mut events = ledger.role_events(running.into_iter().filter(|(name, _)| is_needed(&state, name)));
        let Some(verdict) = health.unrecorded.lock().take() else { return events };
        events.extend(ledger.problem_events(&verdict.causes));
        let of_workers = self.0.gather.intercepted(&state);
        let recent = self.0.stopped.lock().merged(&of_workers, now_ms, super::stopped::RECENT_MS);
        let before = std::mem::take(blocked);
        for entry in recent {
            let subject = format!("{} ({})", entry.rule().name(), entry.place().name());
            if !before.contains(&subject) {
                events.push(ledger::event(
                    ClusterEventKind::ChangeBlocked,
                    &subject,
                    &format!("{subject}: {}", entry.what),
                ));
            }
            blocked.insert(subject);
        }
        events
    }
}

fn metadata_warning(roster: &Roster, member_count: usize, now_ms: u64) -> Option<String> {
    let members = roster.of(Cause::Meta).filter(|member| member.responds(now_ms));
    let nodes: Vec<&str> = members.map(|member| member.report.node.as_str()).collect();
    // While members are missing or being replaced, the reports do not describe the group.
    if nodes.len() != member_count {
        return None;
    }
    placement::metadata_warning(&nodes, roster.all().map(|process| process.report.node.as_str()))
}

#[tonic::async_trait]
impl ReportSink for Control {
    async fn accept(&self, report: v1::ProcessReport) -> v1::ProcessReportResponse {
        if let Err((error, owner_address)) = self.owned() {
            return v1::ProcessReportResponse { error: Some(error), owner_address, ..Default::default() };
        }
        if let Some(error) = self.wrong_cluster(&report.cluster_id) {
            return v1::ProcessReportResponse { error: Some(error), ..Default::default() };
        }
        let error = self.0.health.roster.lock().add(report, self.monotonic_ms()).err();
        v1::ProcessReportResponse { error, ..self.time_response() }
    }

    async fn survey(&self, request: v1::SurveyRequest) -> Result<v1::SurveyResponse, v1::Error> {
        self.owned().map_err(|(error, _)| error)?;
        Ok(self.0.surveys.lock().exchange(&self.0.meta.state(), request, self.monotonic_ms()))
    }
}

/// Records new roles, and the beginning and end of problems, while this process holds the control lease. It never returns.
pub(super) async fn keep(control: Control) {
    let mut blocked = BTreeSet::new();
    loop {
        tokio::time::sleep(RECORD_INTERVAL).await;
        if control.0.lease.held().is_none() {
            *control.0.health.unrecorded.lock() = None;
            continue;
        }
        let events = control.new_events(&mut blocked);
        if !events.is_empty()
            && let Err(error) = control.write_events(events).await
        {
            tracing::debug!(error = error.message, "cluster events not recorded");
        }
    }
}
