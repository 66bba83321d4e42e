//! One table: its state, history and forecast.

use super::tables::{TableRow, TableTotals};
use super::{Page, activity, forecasts, requests};
use crate::usage::{History, Metric, Subject};
use crate::web::charts::TimeRange;
use crate::web::charts::line::{self, Chart};
use crate::web::context::Context;
use crate::web::live::objects::TableStatus;
use crate::web::params::encoded;
use crate::web::problem::Problem;
use crate::web::view::layout::heading;
use crate::web::view::parts::{Tone, card, commands, empty, explanation, fact, live, notice, tile};
use crate::web::view::text::{clip, message, shell_word, store_cluster_link};
use crate::web::view::units::{Unit, counted, exact, time};
use futures::future::OptionFuture;
use maud::{Markup, html};
use serde_json::json;
use undb_proto::v1;

pub(super) async fn page(context: &Context, name: &str) -> Result<Page, Problem> {
    context.params.check(&["range"])?;
    let range = TimeRange::of_history(&context.params)?;
    let sampled = context.table(name).ok();
    let history = sampled.map(|table| context.history(Subject::Table(table.table_id), range.span_ms));
    let explained = context.is_administrator().then(|| context.viewer.explain("table", name.to_owned()));
    // Only administrators may list the requests by table.
    let by_table = context.is_administrator().then(|| context.viewer.table_requests());
    let (current, history, explained, by_table) = tokio::join!(
        context.live_table(name),
        OptionFuture::from(history),
        OptionFuture::from(explained),
        OptionFuture::from(by_table),
    );
    let current = current?;
    // The last sample may have an earlier table of the same name.
    let is_same = |table: &&v1::TableUsage| {
        current.value.as_ref().is_none_or(|now| now.status.table_id == table.table_id)
    };
    let sampled = sampled.filter(is_same);
    let history = history.transpose()?.filter(|_| sampled.is_some());
    let charts = line::grid(&history.as_ref().map(charts).unwrap_or_default());
    let row = sampled.map(|table| TableRow::of(context, table));
    let forecast = sampled.and_then(|table| context.table_forecast(table.table_id));
    let title = html! { (clip(name, 64)) @if let Some(row) = &row { (row.state) } };
    let controls = html! {
        div.controls {
            a.button href={ "/keys?table=" (encoded(name)) } { "Keys" }
            a.button href={ "/heatmap?table=" (encoded(name)) } { "Heat map" }
            a.button href={ "/shards?table=" (encoded(name)) } { "Shards" }
            (range.switch)
        }
    };
    let word = shell_word(name);
    let mut actions = vec![("Show its spec and status", format!("undb describe table {word}"))];
    if context.is_administrator() {
        actions
            .push(("Move it to another StoreCluster", format!("undb move table {word} --to STORECLUSTER")));
    }
    let html = html! {
        (heading(Some(("/tables", "Tables")), title, controls))
        (live(&current, |table| notices(&table.status)))
        @if let Some((table, row)) = sampled.zip(row.as_ref()) {
            (tiles(table, row))
            @if let Some(panel) = by_table.as_ref().filter(|panel| panel.failure.is_none()) {
                (requests::tiles(panel.items().iter().filter(|other| other.metadata.name == name), "tables"))
            }
            (charts.html)
            div.columns {
                (forecasts::of_table(forecast))
                (details(context, table, current.value.as_ref().map(|table| table.status.created_at_ms)))
            }
        } @else {
            (card("History", empty("This table is not in the last sample. Its history begins with the next one.")))
        }
        div.columns {
            @if let Some(explained) = &explained { (explanation(explained)) }
            (commands(&actions))
        }
    };
    let json = json!({
        "table": row, "status": current.json(json!(current.value.as_ref().map(|table| &table.status))),
        "forecast": forecast, "charts": charts.json,
        "explanation": explained.map(|panel| panel.json(json!(panel.value))),
    });
    Ok(Page { title: name.to_owned(), html, json })
}

fn charts(history: &History) -> Vec<Chart> {
    vec![
        Chart::new("Requests", Unit::PerSecond)
            .line("Reads", history, Metric::ReadsPerSecond)
            .line("Writes", history, Metric::WritesPerSecond)
            .line("Throttled", history, Metric::RefusedPerSecond),
        Chart::new("Throughput", Unit::BytesPerSecond)
            .line("Read and written", history, Metric::BytesPerSecond)
            .line("Written", history, Metric::WriteBytesPerSecond),
        Chart::new("Size", Unit::Bytes).line("Live data", history, Metric::LiveBytes),
        Chart::new("Keys", Unit::Count).line("Live keys", history, Metric::LiveKeys),
    ]
}

fn notices(status: &TableStatus) -> Markup {
    let quota = status.quota.as_ref().map_or("", |quota| &quota.message);
    html! {
        @if !status.reason.is_empty() { (notice(if status.ready { Tone::Warn } else { Tone::Bad }, message(&status.reason))) }
        @if !quota.is_empty() { (notice(Tone::Warn, html! { b { "Quota: " } (message(quota)) })) }
        @if let Some(splits) = &status.splits {
            (notice(if splits.overdue_shards > 0 { Tone::Warn } else { Tone::Info }, html! { b { "Splits: " } (message(&splits.message)) }))
        }
        @if let Some(migration) = &status.migration {
            (notice(Tone::Info, html! { b { "Migration: " } (migration.percent) "% done. " (message(&activity::progress(migration))) }))
        }
        @for hot_key in &status.hot_keys { (notice(Tone::Info, html! { b { "Hot key: " } (message(hot_key)) })) }
    }
}

fn tiles(table: &v1::TableUsage, row: &TableRow) -> Markup {
    let shards = html! { (exact(row.shards_available)) span.muted { " of " (exact(row.shards)) } };
    html! {
        dl.tiles {
            (tile("Size", row.figure(Unit::Bytes, row.live_bytes), "of one replica"))
            (tile("Keys", row.figure(Unit::Count, row.live_keys), ""))
            (TableTotals::of([row]).requests_tile())
            (tile("Throughput", row.figure(Unit::BytesPerSecond, row.live_bytes.and(Some(table.bytes_per_s))), "read and written"))
            (tile("Shards available", shards, format!("{} under-replicated", exact(row.shards_under_replicated))))
        }
    }
}

fn details(context: &Context, table: &v1::TableUsage, created_at_ms: Option<u64>) -> Markup {
    let quota = table.quota.unwrap_or_default();
    card(
        "Details",
        html! {
            dl.facts {
                (fact("StoreCluster", store_cluster_link(&table.store_cluster, context.is_administrator())))
                (fact("Replication", counted(table.replication.into(), "replica")))
                (fact("Partitioning", if table.partitioning() == v1::Partitioning::Hash { "hash" } else { "range" }))
                @if !table.engine.is_empty() { (fact("Engine", &table.engine)) }
                @if let Some(at_ms) = created_at_ms { (fact("Created (UTC)", time(at_ms, "%Y-%m-%d %H:%M"))) }
                @if quota.requests_per_s > 0 { (fact("Request quota", Unit::PerSecond.of(quota.requests_per_s))) }
                @if quota.bytes_per_s > 0 { (fact("Throughput quota", Unit::BytesPerSecond.of(quota.bytes_per_s))) }
            }
        },
    )
}
