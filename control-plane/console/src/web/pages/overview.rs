//! The overview: whether the cluster is healthy, how busy it is, and what runs out first.

use super::stores::{self, StoreTotals};
use super::tables::{self, TableRow, TableTotals};
use super::{Page, forecasts, health, plans, requests};
use crate::usage::{Metric, Subject};
use crate::web::charts::TimeRange;
use crate::web::charts::line::{self, Chart};
use crate::web::context::Context;
use crate::web::problem::Problem;
use crate::web::view::layout::heading;
use crate::web::view::list::List;
use crate::web::view::parts::{card_with, tile};
use crate::web::view::text::clip;
use crate::web::view::units::{Unit, exact};
use futures::future::{OptionFuture, try_join_all};
use maud::{Markup, html};
use serde_json::json;
use std::cmp::Reverse;

/// The number of colours for lines.
const LINES_MAX: usize = 5;
const ROWS_MAX: usize = 5;

pub(super) async fn page(context: &Context) -> Result<Page, Problem> {
    context.params.check(&["range"])?;
    let range = TimeRange::of_history(&context.params)?;
    let rows = tables::rows(context);
    let charts = line::grid(&charts(context, &rows, range.span_ms).await?);
    let health = health::render(context);
    let mut totals = TableTotals::of(&rows);
    let cluster = context.cluster().ok();
    if let Some(status) = cluster.as_ref().and_then(|cluster| cluster.status.value.as_ref()) {
        (totals.shards, totals.shards_available) = (status.shards, status.shards_available);
        (totals.tables, totals.shards_under_replicated) = (status.tables, status.shards_under_replicated);
    }
    let status = cluster.as_ref().and_then(|cluster| cluster.status.value.clone());
    let panels = context
        .is_administrator()
        .then(|| futures::future::join(context.viewer.plans(), context.viewer.store_requests()));
    let (plans, by_store) = OptionFuture::from(panels).await.unzip();
    let plans = plans.and_then(|panel| panel.value);
    let stores = cluster.map(|cluster| StoreTotals::of(&stores::rows(&cluster)));
    let limits = forecasts::list(context).top(&forecasts::rows(context), ROWS_MAX);
    let busiest = List { sort: "requests", ..tables::list(context) }.top(&rows, ROWS_MAX);
    let html = html! {
        (heading(None, html! { "Overview" }, range.switch))
        @if let Some(status) = &status {
            p.muted.identity {
                "Cluster " code { (clip(&status.cluster_id, 64)) }
                @if !status.version.is_empty() { " · version " (super::processes::version_and_commit(&status.version, &status.commit)) }
                " · level " (status.level) " · " a href="/processes" { "processes" } " · " a href="/events" { "events" }
            }
        }
        (health.html)
        @if let Some(plans) = &plans { (plans::open_plan(plans)) }
        dl.tiles {
            @if let Some(stores) = &stores { (stores.up_tile()) }
            (shards_tile(&totals))
            (totals.tiles())
            @if let Some(stores) = &stores { (stores.disk_tile()) }
        }
        @if let Some(panel) = by_store.as_ref().filter(|panel| panel.failure.is_none()) { (requests::tiles(panel.items().iter(), "stores")) }
        (charts.html)
        (card_with("What runs out first", html! { a href="/forecasts" { "All forecasts" } }, limits.html))
        (card_with("Busiest tables", html! { a href="/tables?sort=requests" { "All tables" } }, busiest.html))
    };
    let json = json!({
        "health": health.json, "stores": stores, "tables": totals, "charts": charts.json,
        "forecasts": limits.json, "busiestTables": busiest.json,
        "cluster": status.map(|status| json!({"id": status.cluster_id, "version": status.version, "commit": status.commit, "level": status.level})),
    });
    Ok(Page { title: "Overview".into(), html, json })
}

/// An administrator gets a line for each of the largest StoreClusters, and a user for each of its largest tables.
async fn charts(context: &Context, tables: &[TableRow<'_>], span_ms: u64) -> Result<Vec<Chart>, Problem> {
    let mut subjects: Vec<(u64, &str, Subject)> = match context.cluster() {
        Ok(cluster) => (cluster.sample.iter().flat_map(|sample| &sample.store_clusters))
            .map(|one| {
                (one.store_ids.len() as u64, one.name.as_str(), Subject::StoreCluster(one.name.clone()))
            })
            .collect(),
        Err(_) => tables.iter().map(|t| (t.live_bytes.unwrap_or(0), t.name, Subject::Table(t.id))).collect(),
    };
    subjects.sort_by_key(|subject| Reverse(subject.0));
    subjects.truncate(LINES_MAX);
    let histories = subjects.iter().map(|subject| context.history(subject.2.clone(), span_ms));
    let histories = try_join_all(histories.collect::<Vec<_>>()).await?;
    if histories.is_empty() {
        return Ok(Vec::new());
    }
    let chart = |title, unit, metric| {
        let lines = subjects.iter().zip(&histories);
        lines
            .fold(Chart::new(title, unit), |chart, (subject, history)| chart.line(subject.1, history, metric))
    };
    Ok(vec![
        chart("Requests", Unit::PerSecond, Metric::RequestsPerSecond),
        chart("Live data", Unit::Bytes, Metric::LiveBytes),
    ])
}

fn shards_tile(totals: &TableTotals) -> Markup {
    let value = html! { (Unit::Count.of(totals.shards_available)) span.muted { " of " (Unit::Count.of(totals.shards)) } };
    tile("Shards available", value, format!("{} under-replicated", exact(totals.shards_under_replicated)))
}
