//! Every process that reports to cluster control, with its version and commit.

use super::Page;
use crate::web::context::Context;
use crate::web::live::objects::Process;
use crate::web::problem::Problem;
use crate::web::view::layout::heading;
use crate::web::view::list::{self, Column, List};
use crate::web::view::parts::{Badge, Tone, commands, live, tile};
use crate::web::view::text::{clip, message, store_link};
use crate::web::view::units::{UNKNOWN, duration};
use maud::{Markup, html};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(super) async fn page(context: &Context) -> Result<Page, Problem> {
    context.cluster()?;
    context.params.check(&list::PARAMS)?;
    let panel = context.viewer.processes().await;
    let listed = list().page(&context.params, panel.items())?;
    let html = html! {
        (heading(None, html! { "Processes" }, html! {}))
        @if !panel.items().is_empty() { (tiles(panel.items())) }
        section.card { (live(&panel, |_| listed.html)) }
        (commands(&[("Stop expecting a role whose processes you have stopped", "undb status retire ROLE".into())]))
    };
    Ok(Page { title: "Processes".into(), html, json: json!({"processes": panel.json(listed.json)}) })
}

/// Renders the number of responding processes of each role, and their versions.
fn tiles(processes: &[Process]) -> Markup {
    let mut by_role: BTreeMap<&str, Vec<&Process>> = BTreeMap::new();
    for process in processes {
        let responding = by_role.entry(&process.spec.role).or_default();
        responding.extend(Some(process).filter(|process| process.status.state != "Silent"));
    }
    html! {
        dl.tiles.compact {
            @for (role, responding) in by_role {
                @let versions = BTreeSet::from_iter(responding.iter().map(|process| version(process)));
                @let detail = if versions.is_empty() { "none responds".into() } else { Vec::from_iter(versions).join("; ") };
                (tile(&clip(role, 20), responding.len(), clip(&detail, 80)))
            }
        }
    }
}

fn version(process: &Process) -> String {
    let version = if process.status.version.is_empty() { "unknown" } else { &process.status.version };
    format!("{}, level {}", version_and_commit(version, &process.status.commit), process.status.level)
}

/// A store of version 0.1.0 is listed without a commit.
pub(super) fn version_and_commit(version: &str, commit: &str) -> String {
    match commit {
        "" => clip(version, 20),
        _ => format!("{} (commit {})", clip(version, 20), clip(commit, 20)),
    }
}

fn state(process: &Process) -> Badge {
    match process.status.state.as_str() {
        "Up" => Badge(Tone::Good, "Up"),
        "NotReady" => Badge(Tone::Warn, "Not ready"),
        _ => Badge(Tone::Bad, "Silent"),
    }
}

fn list() -> List<'static, Process> {
    type C = Column<'static, Process>;
    let span = |ms: u64| duration(Duration::from_millis(ms));
    let role = |process: &Process| {
        html! {
            (clip(&process.spec.role, 20))
            @if let Some(id) = process.spec.store_id { " " (store_link(id, true)) }
            @if !["", "default"].contains(&process.spec.group.as_str()) { span.muted { " of group " (clip(&process.spec.group, 32)) } }
        }
    };
    let detail = move |process: &Process| match process.status.state.as_str() {
        "Silent" => html! { "No report for " (span(process.status.silent_ms)) },
        _ => message(&process.status.reason),
    };
    let columns = vec![
        C::text("role", "Role", |p| &p.spec.role, role),
        C::state(state),
        C::text("version", "Version", |p| &p.status.version, version),
        C::text("host", "Host", |p| &p.spec.host, |p| clip(&p.spec.host, 32)),
        C::text("node", "Node", |p| &p.spec.node, |p| clip(&p.spec.node, 32)),
        C::text("address", "Address", |p| &p.spec.address, |p| clip(&p.spec.address, 32)),
        C::number(
            "uptime",
            "Uptime",
            |p| p.status.uptime_ms.map(|ms| ms as f64),
            move |p| p.status.uptime_ms.map_or(UNKNOWN.into(), span),
        ),
        C::text("detail", "Detail", |p| &p.status.reason, detail).wrapping(),
    ];
    List { noun: "instance", sort: "state", columns }
}
