//! The list of shards, of one table or of a whole cluster that is small enough.

use super::tables::{self, TableRow};
use super::{Page, shard};
use crate::web::context::Context;
use crate::web::live::objects::{Replica, Shard};
use crate::web::params::encoded;
use crate::web::problem::Problem;
use crate::web::view::layout::heading;
use crate::web::view::list::{self, Column, List};
use crate::web::view::parts::{Badge, Tone, live, notice};
use crate::web::view::text::{clip, key_range, message, shard_link, store_link, table_link};
use crate::web::view::units::{Unit, exact};
use maud::{Markup, html};
use serde_json::json;

/// Cluster control returns shards in one answer, which takes time and memory in proportion to their number.
pub(super) const SHARDS_MAX: u64 = 10_000;

pub(super) async fn page(context: &Context) -> Result<Page, Problem> {
    let params = &context.params;
    params.check(&[&list::PARAMS[..], &["table", "store", "id"]].concat())?;
    if let Some(id) = params.positive_number("id")? {
        return shard::render(context, id).await;
    }
    let (table, store) = (params.get("table"), params.positive_number("store")?);
    let (count, failure) = match table {
        Some(name) => {
            let found = context.live_table(name).await?;
            let count = found.value.map(|table| table.status.shards);
            (count.or(context.table(name).ok().map(|table| table.shards)), found.failure)
        }
        None => (cluster_shards(context), None),
    };
    let title = html! {
        "Shards"
        @if let Some(name) = table { " of " (table_link(name)) }
        @if let Some(id) = store { " on store " (store_link(id, context.is_administrator())) }
    };
    let parent = (table.is_some() || store.is_some()).then_some(("/shards", "All shards"));
    let top = heading(parent, title, finder(context, table));
    let (body, json) = match (count, table) {
        (Some(..=SHARDS_MAX), _) => {
            let panel = context.viewer.shards(table.unwrap_or_default()).await;
            let is_on_store =
                |shard: &&Shard| store.is_none_or(|id| shard.status.replicas.iter().any(|r| r.store == id));
            let list = if table.is_some() { list(context).without("table") } else { list(context) };
            let listed =
                list.page(params, panel.value.iter().flat_map(|all| all.iter()).filter(is_on_store))?;
            (
                html! { section.card { (live(&panel, |_| listed.html)) } },
                json!({"shards": panel.json(listed.json)}),
            )
        }
        (_, None) => {
            let listed = by_table(store).page(params, &tables::rows(context))?;
            let body =
                html! { p.muted { "Choose a table to list its shards." } section.card { (listed.html) } };
            (body, json!({"tables": listed.json}))
        }
        (_, Some(_)) => {
            let error = failure.filter(|_| count.is_none()).map_or_else(too_many, |failure| failure.message);
            (notice(Tone::Warn, message(&error)), json!({"shards": {"data": null, "error": error}}))
        }
    };
    Ok(Page { title: "Shards".into(), html: html! { (top) (body) }, json })
}

/// Returns the number of shards in the cluster, if the viewer may list them all.
pub(super) fn cluster_shards(context: &Context) -> Option<u64> {
    context.cluster().ok()?.status.value.as_ref().map(|status| status.shards)
}

pub(super) fn too_many() -> String {
    format!("The console lists at most {} shards at once. Use `undb get shards`.", exact(SHARDS_MAX))
}

/// Renders the form that opens a shard by its id. Users can only look within a table.
fn finder(context: &Context, table: Option<&str>) -> Markup {
    html! {
        @if context.is_administrator() || table.is_some() {
            form.controls {
                @if let Some(name) = table { input type="hidden" name="table" value=(name); }
                input name="id" inputmode="numeric" size="10" placeholder="Shard id" aria-label="Shard id" required;
                button.button { "Open" }
            }
        }
    }
}

pub(super) fn state(shard: &Shard) -> Badge {
    let status = &shard.status;
    let all_answer = status.replicas.iter().all(|replica| replica.answers);
    match () {
        () if !status.ready && status.replicas.is_empty() => Badge(Tone::Warn, "Not placed"),
        () if !status.ready => Badge(Tone::Bad, "Unavailable"),
        () if !status.reason.is_empty() => Badge(Tone::Warn, "Under-replicated"),
        () if status.r#move.is_some() => Badge(Tone::Info, "Moving"),
        () if status.reshaping => Badge(Tone::Info, "Splitting or merging"),
        () if !all_answer => Badge(Tone::Warn, "Replica down"),
        () => Badge(Tone::Good, "Healthy"),
    }
}

pub(super) fn is_leader(shard: &Shard, replica: &Replica) -> bool {
    shard.status.leader.as_ref().is_some_and(|leader| leader.replica == replica.replica)
}

fn list(context: &Context) -> List<'static, Shard> {
    type C = Column<'static, Shard>;
    let is_administrator = context.is_administrator();
    let stores = move |shard: &Shard| {
        html! {
            span.replicas {
                @for replica in &shard.status.replicas {
                    @let role = match replica.answers {
                        true => is_leader(shard, replica).then_some("leader"),
                        false => Some("down"),
                    };
                    span class=[role] title=[role] { (store_link(replica.store, is_administrator)) }
                }
            }
        }
    };
    let leader = |shard: &Shard| shard.status.leader.as_ref().map(|leader| leader.store as f64);
    let columns = vec![
        C::id("Shard", Shard::id, |shard| shard_link(shard.id(), &shard.spec.table)),
        C::state(state),
        C::text("table", "Table", |shard| &shard.spec.table, |shard| table_link(&shard.spec.table)),
        C::text(
            "start",
            "Key range",
            |shard| &shard.spec.start,
            |shard| key_range(&shard.spec.start, &shard.spec.end, 24),
        ),
        C::number("leader", "Stores", leader, stores).ascending().left_aligned(),
        C::number(
            "size",
            "Size",
            |shard| shard.status.live_bytes.map(|v| v as f64),
            |shard| Unit::Bytes.of(shard.status.live_bytes),
        ),
        C::number(
            "keys",
            "Keys",
            |shard| shard.status.live_keys.map(|v| v as f64),
            |shard| Unit::Count.of(shard.status.live_keys),
        ),
    ];
    List { noun: "shard", sort: "state", columns }
}

fn by_table<'a>(store: Option<u64>) -> List<'a, TableRow<'a>> {
    type C<'a> = Column<'a, TableRow<'a>>;
    let count = |name, title, value: fn(&TableRow<'a>) -> u64| {
        C::number(name, title, move |row| Some(value(row) as f64), move |row| exact(value(row)))
    };
    let link = move |row: &TableRow<'a>| {
        html! { a href={ "/shards?table=" (encoded(row.name)) @if let Some(id) = store { "&store=" (id) } } { (clip(row.name, 64)) } }
    };
    let columns = vec![
        C::text("name", "Table", |row| row.name, link),
        C::state(|row| row.state),
        count("shards", "Shards", |row| row.shards),
        count("unavailable", "Unavailable", |row| row.shards.saturating_sub(row.shards_available)),
        count("underreplicated", "Under-replicated", |row| row.shards_under_replicated),
    ];
    List { noun: "table", sort: "state", columns }
}
