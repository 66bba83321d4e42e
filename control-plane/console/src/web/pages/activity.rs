//! What is moving or restarting now, and who changed what.

use super::{Page, shards};
use crate::web::context::Context;
use crate::web::live::Panel;
use crate::web::live::objects::{Lease, Migration, MigrationStatus, Shard};
use crate::web::problem::Problem;
use crate::web::view::layout::heading;
use crate::web::view::list::{self, Column, List, Rendered};
use crate::web::view::parts::{Badge, Tone, bar, card, card_with, empty, live};
use crate::web::view::text::{clip, message, shard_link, store_link, table_link};
use crate::web::view::units::{Unit, duration, exact, time};
use futures::future::OptionFuture;
use maud::html;
use serde::Serialize;
use serde_json::{Value, json};
use std::time::Duration;
use undb_proto::v1;

/// The value of the `view` parameter and the title of each section.
const SECTIONS: [(&str, &str); 4] = [
    ("migrations", "Table migrations"),
    ("moves", "Replica moves"),
    ("leases", "Disruption leases"),
    ("audit", "Audit log"),
];
const SUMMARY_ROWS: usize = 10;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct MoveRow<'a> {
    shard: u64,
    table: &'a str,
    from_store: u64,
    to_store: u64,
    step: &'a str,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct AuditRow<'a> {
    at_ms: u64,
    is_refusal: bool,
    count: u64,
    who: &'a str,
    from: &'a str,
    what: &'a str,
    result: &'a str,
}

/// Without `view`, the page shows the first rows of every section. With it, it shows one section as a full list.
pub(super) async fn page(context: &Context) -> Result<Page, Problem> {
    context.cluster()?;
    let view = context.params.choice("view", &SECTIONS.map(|section| section.0))?;
    let known = [&["view"][..], if view.is_some() { &list::PARAMS[..] } else { &[] }].concat();
    context.params.check(&known)?;
    let (viewer, shows) = (&context.viewer, |section: usize| view.is_none_or(|view| view == section));
    let can_list_shards = shards::cluster_shards(context).is_none_or(|count| count <= shards::SHARDS_MAX);
    let (migrations, shards, leases, audit) = tokio::join!(
        OptionFuture::from(shows(0).then(|| viewer.migrations())),
        OptionFuture::from((shows(1) && can_list_shards).then(|| viewer.shards(""))),
        OptionFuture::from(shows(2).then(|| viewer.leases())),
        OptionFuture::from(shows(3).then(|| viewer.audit())),
    );
    let mut sections = Sections { context, is_summary: view.is_none(), html: Vec::new(), json: json!({}) };
    if let Some(panel) = &migrations {
        sections.add(0, panel, migration_list(), panel.items())?;
    }
    if let Some(panel) = &shards {
        sections.add(1, panel, move_list(), &Vec::from_iter(panel.items().iter().filter_map(move_row)))?;
    } else if shows(1) {
        let text = "In a cluster of this size, moves are shown in each table's list of shards.";
        sections.html.push(card(SECTIONS[1].1, empty(text)));
        sections.json[SECTIONS[1].0] = json!({"data": null, "error": text});
    }
    if let Some(panel) = &leases {
        sections.add(2, panel, lease_list(), panel.items())?;
    }
    if let Some(panel) = &audit {
        sections.add(3, panel, audit_list(), &Vec::from_iter(panel.items().iter().rev().map(audit_row)))?;
    }
    let html = html! {
        (heading(view.map(|_| ("/activity", "All activity")), html! { "Activity" }, html! {}))
        @for section in &sections.html { (section) }
    };
    Ok(Page { title: "Activity".into(), html, json: sections.json })
}

struct Sections<'a> {
    context: &'a Context,
    is_summary: bool,
    html: Vec<maud::Markup>,
    json: Value,
}

impl Sections<'_> {
    fn add<T, R: Serialize>(
        &mut self,
        section: usize,
        panel: &Panel<T>,
        list: List<R>,
        rows: &[R],
    ) -> Result<(), Problem> {
        let (view, title) = SECTIONS[section];
        let Rendered { html, json } = if self.is_summary {
            list.top(rows, SUMMARY_ROWS)
        } else {
            list.page(&self.context.params, rows)?
        };
        let more = html! {
            @if self.is_summary && !rows.is_empty() { a href={ "/activity?view=" (view) } { "Search all " (exact(rows.len() as u64)) } }
        };
        self.html.push(card_with(title, more, live(panel, |_| html)));
        self.json[view] = panel.json(json);
        Ok(())
    }
}

/// Says what a migration waits for, or how much is left and how fast it goes.
pub(super) fn progress(status: &MigrationStatus) -> String {
    let mut left = format!("{} left", Unit::Bytes.of(status.left_bytes));
    if status.bytes_per_second > 0 {
        left += &format!(" at {}/s", Unit::Bytes.of(status.bytes_per_second));
    }
    match status.seconds_left {
        _ if status.ready || !status.reason.is_empty() => status.reason.clone(),
        Some(seconds) => format!("{left}, about {}", duration(Duration::from_secs(seconds))),
        None => left,
    }
}

fn migration_list() -> List<'static, Migration> {
    type C = Column<'static, Migration>;
    let state = |migration: &Migration| match migration.status.phase.as_str() {
        "Halted" => Badge(Tone::Bad, "Halted"),
        "Paused" => Badge(Tone::Warn, "Paused"),
        "Returning" => Badge(Tone::Info, "Returning"),
        "Cancelled" => Badge(Tone::Good, "Cancelled"),
        "Superseded" => Badge(Tone::Good, "Superseded"),
        _ if migration.status.ready => Badge(Tone::Good, "Done"),
        _ => Badge(Tone::Info, "Moving"),
    };
    let done = |migration: &Migration| f64::from(migration.status.percent) / 100.0;
    let columns = vec![
        C::text("table", "Table", |m| &m.spec.table, |m| table_link(&m.spec.table)),
        C::state(state),
        C::text("name", "Name", |m| &m.metadata.name, |m| clip(&m.metadata.name, 32)),
        C::text("from", "From", |m| &m.status.from, |m| clip(&m.status.from, 32)),
        C::text("to", "To", |m| &m.spec.to, |m| clip(&m.spec.to, 32)),
        C::number("progress", "Progress", move |m| Some(done(m)), move |m| bar(done(m), Tone::Info)),
        C::text("detail", "Detail", |m| &m.status.reason, |m| message(&progress(&m.status))).wrapping(),
    ];
    List { noun: "migration", sort: "state", columns }
}

fn move_row(shard: &Shard) -> Option<MoveRow<'_>> {
    let moving = shard.status.r#move.as_ref()?;
    Some(MoveRow {
        shard: shard.id(),
        table: &shard.spec.table,
        from_store: moving.from,
        to_store: moving.to,
        step: &moving.step,
    })
}

fn move_list<'a>() -> List<'a, MoveRow<'a>> {
    type C<'a> = Column<'a, MoveRow<'a>>;
    let store = |name, title, id: fn(&MoveRow<'a>) -> u64| {
        C::number(name, title, move |row| Some(id(row) as f64), move |row| store_link(id(row), true))
            .ascending()
            .left_aligned()
    };
    let columns = vec![
        C::id("Shard", |row| row.shard, |row| shard_link(row.shard, row.table)),
        C::text("table", "Table", |row| row.table, |row| table_link(row.table)),
        store("from", "From store", |row| row.from_store),
        store("to", "To store", |row| row.to_store),
        C::text("step", "Step", |row| row.step, |row| message(row.step)).wrapping(),
    ];
    List { noun: "move", sort: "id", columns }
}

fn lease_list() -> List<'static, Lease> {
    type C = Column<'static, Lease>;
    let span = |ms: u64| duration(Duration::from_millis(ms));
    let words = |name: &str| clip(name, 32).to_lowercase().replace('_', " ");
    let stores = |lease: &Lease| {
        let (shown, more) = lease.spec.stores.split_at(lease.spec.stores.len().min(8));
        html! {
            span.replicas { @for id in shown { span { (store_link(*id, true)) } } }
            @if !more.is_empty() { span.muted { "and " (more.len()) " more" } }
        }
    };
    let columns = vec![
        C::id("Lease", Lease::id, Lease::id),
        C::state(
            |lease| {
                if lease.status.ready { Badge(Tone::Info, "Active") } else { Badge(Tone::Bad, "Expired") }
            },
        ),
        C::text("kind", "Kind", |lease| &lease.spec.kind, move |lease| words(&lease.spec.kind)),
        C::number("stores", "Stores", |lease| Some(lease.spec.stores.len() as f64), stores).left_aligned(),
        C::text("holder", "Holder", |lease| &lease.spec.holder, |lease| clip(&lease.spec.holder, 64)),
        C::text(
            "phase",
            "Phase",
            |l| &l.status.phase,
            move |l| format!("{} for {}", words(&l.status.phase), span(l.status.phase_for_ms)),
        ),
        C::number(
            "expires",
            "Expires in",
            |lease| Some(lease.status.left_ms as f64),
            move |lease| span(lease.status.left_ms),
        ),
    ];
    List { noun: "lease", sort: "state", columns }
}

pub(super) fn audit_row(entry: &v1::AuditEntry) -> AuditRow<'_> {
    let v1::AuditEntry { last_ms, is_refusal, count, who, from, what, result, .. } = entry;
    AuditRow { at_ms: *last_ms, is_refusal: *is_refusal, count: *count, who, from, what, result }
}

pub(super) fn audit_list<'a>() -> List<'a, AuditRow<'a>> {
    type C<'a> = Column<'a, AuditRow<'a>>;
    let what = |row: &AuditRow| html! { (clip(row.what, 200)) @if row.count > 1 { span.muted { " (" (exact(row.count)) " times)" } } };
    let columns = vec![
        C::number(
            "time",
            "Time (UTC)",
            |row| Some(row.at_ms as f64),
            |row| time(row.at_ms, "%Y-%m-%d %H:%M:%S"),
        )
        .left_aligned(),
        C::state(
            |row| if row.is_refusal { Badge(Tone::Warn, "Refused") } else { Badge(Tone::Info, "Action") },
        ),
        C::text("who", "Who", |row| row.who, |row| clip(row.who, 40)),
        C::text("from", "From", |row| row.from, |row| clip(row.from, 40)),
        C::text("what", "What", |row| row.what, what).wrapping(),
        C::text("result", "Result", |row| row.result, |row| clip(row.result, 200)).wrapping(),
    ];
    List { noun: "audit event", sort: "time", columns }
}
