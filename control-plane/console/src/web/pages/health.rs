//! The verdict at the top of the overview: whether all is well, and if not, why and what to do.

use super::outage;
use crate::web::context::Context;
use crate::web::live::Rights;
use crate::web::live::objects::Table;
use crate::web::view::list::Rendered;
use crate::web::view::parts::Tone;
use crate::web::view::text::{linked_message, message};
use crate::web::view::units::{counted, duration, exact};
use maud::html;
use serde_json::json;
use std::collections::BTreeMap;
use undb_proto::v1;

const LINES_SHOWN: usize = 6;
const LINES_MAX: usize = 60;
/// The start of the notes about safety checks. They are routine, so they come last and are folded away.
const BLOCKED: &str = "blocked by ";
const NOTE: &str = "Note: ";

struct Verdict {
    tone: Tone,
    title: String,
    summary: String,
    problems: Vec<String>,
    warnings: Vec<String>,
    notes: Vec<String>,
}

pub(super) fn render(context: &Context) -> Rendered {
    let (last, age) = match &context.rights {
        Rights::Administrator(status) => (status.value.as_deref().map(of_cluster), status.age),
        Rights::User(tables) => (tables.value.as_deref().map(of_tables), tables.age),
    };
    let mut verdict = match (outage(context), last) {
        (None, Some(verdict)) => verdict,
        (cause, last) => {
            let known = match &last {
                Some(last) => format!("The last known state is from {} ago: {}.", duration(age), last.title),
                None => "The state of the cluster is unknown.".to_owned(),
            };
            let advice = "Check the access, control and metadata processes. Connected clients can still read and \
                          write, but failed stores are not repaired meanwhile.";
            let mut problems = vec![format!("Cause: {}", cause.unwrap_or("unknown")), advice.to_owned()];
            problems.extend(last.into_iter().flat_map(|last| last.problems));
            let title = "The control plane does not answer".to_owned();
            Verdict {
                tone: Tone::Bad,
                title,
                summary: known,
                problems,
                warnings: Vec::new(),
                notes: Vec::new(),
            }
        }
    };
    verdict.notes.splice(..0, context.history_error().map(str::to_owned));
    verdict.problems.truncate(LINES_MAX);
    verdict.notes.truncate(LINES_MAX);
    verdict.warnings.truncate(LINES_MAX);
    let labelled = [(&verdict.problems, ""), (&verdict.warnings, "Warning: "), (&verdict.notes, NOTE)];
    let lines: Vec<(&String, &str)> =
        labelled.into_iter().flat_map(|(lines, label)| lines.iter().map(move |line| (line, label))).collect();
    let is_routine = |(line, label): &&(&String, &str)| *label == NOTE && line.starts_with(BLOCKED);
    let urgent = lines.iter().take_while(|line| !is_routine(line)).count();
    let (shown, more) = lines.split_at(urgent.min(LINES_SHOWN));
    let list = |lines: &[(&String, &str)]| {
        html! {
            ul.lines {
                @for (line, label) in lines {
                    li {
                        @if !label.is_empty() { span.muted { (label) } }
                        @if context.is_administrator() { (linked_message(line)) } @else { (message(line)) }
                    }
                }
            }
        }
    };
    let icon = if verdict.tone == Tone::Good { "M3 8.5l3.5 3.5L13 4.5" } else { "M8 2.5V9M8 13v.01" };
    let html = html! {
        section class={ "verdict " (verdict.tone.class()) } {
            svg viewBox="0 0 16 16" aria-hidden="true" { path d=(icon) {} }
            h2 { (verdict.title) }
            div {
                p { (verdict.summary) }
                @if !shown.is_empty() { (list(shown)) }
                @if !more.is_empty() { details { summary { "Details (" (more.len()) ")" } (list(more)) } }
            }
        }
    };
    let json = json!({
        "healthy": verdict.tone == Tone::Good, "title": verdict.title, "summary": verdict.summary,
        "problems": verdict.problems, "warnings": verdict.warnings, "notes": verdict.notes,
    });
    Rendered { html, json }
}

fn of_cluster(status: &v1::StatusResponse) -> Verdict {
    let unavailable = status.shards.saturating_sub(status.shards_available);
    let (tone, title, summary) = if unavailable > 0 {
        (Tone::Bad, unavailable_title(unavailable, status.shards), "Requests for their keys fail.")
    } else if status.causes.iter().any(|problem| problem.is_outage) {
        (Tone::Bad, "Some clients cannot be served".to_owned(), "All shards are available.")
    } else if !status.healthy {
        (Tone::Warn, "The cluster needs attention".to_owned(), "All shards are available.")
    } else {
        (
            Tone::Good,
            "The cluster is healthy".to_owned(),
            "All shards are available, and every expected role responds.",
        )
    };
    let mut notes = status.notes.clone();
    if matches!(status.mode(), v1::Mode::Steady | v1::Mode::Frozen) {
        let mode = status.mode().name();
        notes
            .insert(0, format!("the mode is `{mode}`, so rebalancing is off; `undb mode lively` resumes it"));
    }
    notes.extend(status.level_holders.iter().map(|holder| format!("the upgrade is not finalized: {holder}")));
    // An older cluster control, which sends no version, has only the list of the last hour.
    let blocked = if status.version.is_empty() { &status.intercepted } else { &status.blocked };
    notes.extend(blocked.iter().map(|line| format!("{BLOCKED}{line}")));
    let (problems, warnings) = (status.problems.clone(), status.warnings.clone());
    Verdict { tone, title, summary: summary.to_owned(), problems, warnings, notes }
}

fn of_tables(tables: &BTreeMap<u64, Table>) -> Verdict {
    let (mut shards, mut available, mut problems, mut notes) = (0, 0, Vec::new(), Vec::new());
    for Table { metadata, status, .. } in tables.values() {
        (shards, available) = (shards + status.shards, available + status.shards_available);
        let line = |text: &str| (!text.is_empty()).then(|| format!("table {}: {text}", metadata.name));
        problems.extend(line(&status.reason));
        notes.extend(status.quota.as_ref().and_then(|quota| line(&quota.message)));
    }
    let (tone, title) = if available < shards {
        (Tone::Bad, unavailable_title(shards - available, shards))
    } else if !problems.is_empty() {
        (Tone::Warn, "Your tables need attention".to_owned())
    } else if tables.is_empty() {
        (Tone::Info, "You have no tables".to_owned())
    } else {
        (Tone::Good, "Your tables are healthy".to_owned())
    };
    let summary = format!("Your policies grant the admin role on {}.", counted(tables.len() as u64, "table"));
    Verdict { tone, title, summary, problems, warnings: Vec::new(), notes }
}

fn unavailable_title(unavailable: u64, shards: u64) -> String {
    let verb = if unavailable == 1 { "is" } else { "are" };
    format!("{} of {} {verb} unavailable", exact(unavailable), counted(shards, "shard"))
}
