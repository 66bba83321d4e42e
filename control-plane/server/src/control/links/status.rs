//! How a link stands, from its record and the latest report of a link process.

use super::{LinkReports, linked};
use crate::control::health::problem::{Cause, some_of, span};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use undb_meta::State;
use undb_meta::plan::View;
use undb_proto::v1::peer_report::State as PeerState;
use undb_proto::v1::{self, LinkRecord, LinkStage};
use undb_spec::{LinkProgress, Object, PeerProgress, TableLink};
use undb_types::{LinkRole, SiteAccess, site_of, term_epoch};

/// `undb status` reports a link that is further behind.
const LAG_PROBLEM_MS: u64 = 60_000;
const COPY_STALL: Duration = Duration::from_secs(300);
const UNSETTLED: &str = "this site cannot take over until it has caught up, and has a consistent copy again";
const NO_PROCESS: &str =
    "no link process has reported; start one with `undb run link`, or set spec.link in the ControlPlane";

/// Returns the link with this name, or all links. A removed link is listed for as long as it keeps its table read-only.
pub(in crate::control) fn objects(view: &View<'_>, reports: &LinkReports, name: &str) -> Vec<Value> {
    let wanted = listed(view.state, name);
    let object = |(table, link, object): (&v1::TableRecord, &LinkRecord, TableLink)| {
        let mut status = progress(link, &object, reports.of(table.table_id));
        let lacks_role = |shard: &&v1::ShardRecord| {
            shard.shard.as_ref().is_some_and(|shard| view.lacks_options(table, shard.shard_id))
        };
        if status.ready && view.state.table_shards(table.table_id).iter().any(lacks_role) {
            (status.phase, status.ready) = ("Switching".into(), false);
            status.reason = "not every shard has confirmed its role yet".into();
        }
        json!(TableLink { status: Some(json!(status)), ..object })
    };
    wanted.map(object).collect()
}

/// Returns the problems of the links that need attention. Links that have stopped for the same reason share one.
pub(in crate::control) fn problems(state: &State, reports: &LinkReports) -> Vec<v1::HealthProblem> {
    let mut stopped: BTreeMap<(String, String), Vec<String>> = BTreeMap::new();
    let problem = |(table, link, object): (&v1::TableRecord, &LinkRecord, TableLink)| {
        let status = progress(link, &object, reports.of(table.table_id));
        let is_unsettled = reports.of(table.table_id).is_some_and(|report| report.is_unsettled);
        let behind = status.peers.iter().find(|peer| peer.peer_lag_ms > Some(LAG_PROBLEM_MS));
        let message = match (status.phase.as_str(), status.lag_ms) {
            ("Copying" | "Paused", _) if is_unsettled => Some(format!("link {}: {UNSETTLED}", link.name)),
            ("Replicating", _) if let Some(peer) = behind => {
                let seconds = peer.peer_lag_ms.unwrap_or(0) / 1000;
                Some(format!("link {} is {seconds} s behind at site {}", link.name, peer.site))
            }
            ("Replicating", Some(lag_ms)) if lag_ms > LAG_PROBLEM_MS => {
                Some(format!("link {} is {} s behind", link.name, lag_ms / 1000))
            }
            ("Replicating" | "Copying" | "Paused" | "Removed", _) => None,
            (phase, _) => {
                stopped.entry((phase.to_owned(), status.reason.clone())).or_default().push(link.name.clone());
                None
            }
        };
        Some(Cause::Link.problem(format!("link {}", link.name), message?))
    };
    let mut problems: Vec<v1::HealthProblem> = listed(state, "").filter_map(problem).collect();
    for ((phase, reason), names) in stopped {
        let (links, verb) = (some_of("link", &names), if names.len() == 1 { "is" } else { "are" });
        let message = format!("{links} {verb} in the phase {phase}: {reason}");
        problems.push(Cause::Link.problem(format!("link {}", names[0]), message));
    }
    if let Some(idle) = reports.copies_idle_for().filter(|idle| *idle >= COPY_STALL) {
        let message = format!(
            "no link that is copying has received a record for {}; see `undb get links`, and the log of the link process",
            span(idle.as_millis() as u64)
        );
        problems.push(Cause::Link.problem("link copies", message));
    }
    problems
}

/// Returns a warning if links are paused.
pub(in crate::control) fn paused_warning(state: &State, reports: &LinkReports) -> Option<String> {
    let is_paused = |(table, _): &(&v1::TableRecord, &LinkRecord)| {
        let mut peers = reports.of(table.table_id).into_iter().flat_map(|report| &report.peers);
        peers.any(|peer| peer.state() == PeerState::Paused)
    };
    let names: Vec<&String> = linked(state).filter(is_paused).map(|(_, link)| &link.name).collect();
    (!names.is_empty()).then(|| {
        format!(
            "this site receives no changes through the paused {}; unset spec.paused",
            some_of("link", names)
        )
    })
}

/// Returns the line of `undb status` that counts the links, if there are any.
pub(in crate::control) fn summary(state: &State) -> Option<String> {
    let links: Vec<_> = linked(state).filter(|(_, link)| link.stage() != LinkStage::Removed).collect();
    let primaries =
        links.iter().filter(|(_, link)| link.role.is_some() && role(link).access.is_primary()).count();
    (!links.is_empty()).then(|| {
        format!(
            "tables linked to other sites: {}; this site is the primary of {primaries}; see `undb get links`",
            links.len()
        )
    })
}

fn listed<'a>(
    state: &'a State,
    name: &str,
) -> impl Iterator<Item = (&'a v1::TableRecord, &'a LinkRecord, TableLink)> {
    let is_listed = |link: &LinkRecord| link.stage() != LinkStage::Removed || !role(link).access.is_primary();
    linked(state)
        .filter(move |(_, link)| is_listed(link) && (name.is_empty() || link.name == name))
        .filter_map(|(table, link)| match undb_spec::parse_stored(&link.spec_json) {
            Ok(Object::TableLink(object)) => Some((table, link, object)),
            _ => None,
        })
}

fn role(link: &LinkRecord) -> LinkRole {
    link.role.unwrap_or_default().into()
}

fn progress(link: &LinkRecord, object: &TableLink, report: Option<&v1::LinkReport>) -> LinkProgress {
    let peers = report.map_or(&[][..], |report| &report.peers);
    let (phase, reason) = phase(link, object, report);
    let peer = |peer: &v1::PeerReport| PeerProgress {
        site: peer.site.clone(),
        state: state_name(peer.state()).into(),
        reason: peer.reason.clone(),
        watermark_ms: Some(peer.watermark_ms).filter(|ms| *ms > 0),
        lag_ms: peer.lag_ms,
        peer_lag_ms: peer.peer_lag_ms,
        records: peer.records,
    };
    let role = match role(link).access {
        _ if link.role.is_none() => "",
        SiteAccess::Primary | SiteAccess::ActivePrimary => "Primary",
        SiteAccess::Standby => "Standby",
        SiteAccess::ActiveSecondary => "Secondary",
    };
    LinkProgress {
        phase: phase.into(),
        ready: phase == "Replicating",
        reason,
        role: role.into(),
        primary: object.spec.site_name(site_of(link.term)),
        epoch: term_epoch(link.term),
        lag_ms: peers.iter().filter_map(|peer| peer.lag_ms).max(),
        conflicts: peers.iter().map(|peer| peer.conflicts).sum(),
        failover_watermark_ms: Some(link.failover_watermark_ms).filter(|ms| *ms > 0),
        peers: peers.iter().map(peer).collect(),
    }
}

fn phase(link: &LinkRecord, object: &TableLink, report: Option<&v1::LinkReport>) -> (&'static str, String) {
    let table = &object.spec.table;
    let repair = format!("run `undb link repair {table} --from SITE --save FILE` at this site");
    let report = match (link.stage(), report) {
        (LinkStage::Removed, _) => {
            return (
                "Removed",
                format!("the table stays read-only until `undb link remove {table} --writable`"),
            );
        }
        (LinkStage::NeedsRepair, _) if link.data_term < link.forced_term => {
            let site = object.spec.site_name(site_of(link.forced_term));
            let why = format!(
                "there was a forced failover to site {site}, which may lack writes that this site has"
            );
            let why = match report.filter(|report| !report.waits_for.is_empty()) {
                Some(report) => format!("{why} ({})", report.waits_for),
                None => why,
            };
            return ("NeedsRepair", format!("{why}; {}", repair.replace("SITE", &site)));
        }
        (LinkStage::NeedsRepair, _) => return ("NeedsRepair", format!("the table was not empty; {repair}")),
        (LinkStage::Repairing, _) => {
            return ("Repairing", format!("unless a repair is running, {repair}"));
        }
        (LinkStage::Pending, None) => return ("Pending", NO_PROCESS.into()),
        (_, None) => return ("Interrupted", NO_PROCESS.into()),
        (LinkStage::Pending, Some(report)) => return ("Pending", report.waits_for.clone()),
        (_, Some(report)) => report,
    };
    let worst = report.peers.iter().max_by_key(|peer| (peer.state() != PeerState::Replicating, peer.state));
    let (state, reason) = match worst {
        Some(peer) if peer.reason.is_empty() => (peer.state(), report.waits_for.clone()),
        Some(peer) => (peer.state(), format!("site {}: {}", peer.site, peer.reason)),
        None if !report.waits_for.is_empty() => (PeerState::Interrupted, report.waits_for.clone()),
        None => (PeerState::Replicating, String::new()),
    };
    let stopped = report.peers.iter().filter(|peer| peer.peer_state() >= PeerState::Interrupted);
    let (state, reason) = match stopped.max_by_key(|peer| peer.peer_state) {
        _ if state >= PeerState::Paused => (state, reason),
        Some(peer) => {
            let (site, own) = (&peer.site, &object.spec.site);
            (
                peer.peer_state(),
                format!(
                    "site {site} receives no changes, and reports about site {own}: {}",
                    peer.peer_reason
                ),
            )
        }
        None if report.is_unsettled => (PeerState::Copying, UNSETTLED.into()),
        None => (state, reason),
    };
    // Whatever else is wrong, an administrator must learn that a failover would be refused.
    let reason = match report.is_unsettled && state > PeerState::Copying {
        true => format!("{reason}; {UNSETTLED}"),
        false => reason,
    };
    let is_switching =
        link.former_primaries != 0 || (role(link).is_named_primary() && link.opened_term != link.term);
    match state {
        PeerState::NeedsRepair if is_switching && report.is_unsettled => {
            ("NeedsRepair", format!("{reason}; {}", report.waits_for))
        }
        PeerState::NeedsRepair => ("NeedsRepair", reason),
        _ if link.stage() == LinkStage::Ready && is_switching => {
            let primary = object.spec.site_name(site_of(link.term));
            let elsewhere = format!("site {primary} has not taken over yet; `undb get links` there says why");
            (
                "Switching",
                [report.waits_for.clone(), reason]
                    .into_iter()
                    .find(|why| !why.is_empty())
                    .unwrap_or(elsewhere),
            )
        }
        PeerState::Waiting => ("Copying", reason),
        PeerState::Replicating if link.stage() != LinkStage::Ready => ("Copying", reason),
        state => (state_name(state), reason),
    }
}

fn state_name(state: PeerState) -> &'static str {
    match state {
        PeerState::Waiting => "Waiting",
        PeerState::Copying => "Copying",
        PeerState::Replicating => "Replicating",
        PeerState::Paused => "Paused",
        PeerState::Interrupted => "Interrupted",
        PeerState::ClockAhead => "ClockAhead",
        PeerState::NeedsRepair => "NeedsRepair",
    }
}
