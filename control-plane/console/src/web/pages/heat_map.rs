//! The heat map of one table: which keys are hot, and since when.

use super::Page;
use crate::usage::{HeatLoad, HeatMap};
use crate::web::charts::{TimeRange, heat};
use crate::web::context::Context;
use crate::web::problem::Problem;
use crate::web::view::layout::heading;
use crate::web::view::list::{Column, List};
use crate::web::view::parts::{Tone, bar, card, card_with, empty, other_params, switch};
use crate::web::view::text::{bound, clip, key_range, message, shard_link, table_link};
use crate::web::view::units::{Unit, counted, duration, time};
use maud::{Markup, html};
use serde::Serialize;
use serde_json::json;
use std::cmp::Reverse;
use std::time::Duration;
use undb_proto::v1;

/// Heat is recorded for this many tables.
const CHOICES_MAX: usize = 100;

type Measure = fn(&HeatLoad) -> f32;

const METRICS: [(&str, &str, Unit, Measure); 4] = [
    ("requests", "Requests", Unit::PerSecond, |load| load.reads_per_s + load.writes_per_s),
    ("reads", "Reads", Unit::PerSecond, |load| load.reads_per_s),
    ("writes", "Writes", Unit::PerSecond, |load| load.writes_per_s),
    ("bytes", "Bytes", Unit::BytesPerSecond, |load| load.bytes_per_s),
];

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RangeRow {
    start: String,
    end: String,
    first_shard: u64,
    shards: u32,
    load: f64,
}

pub(super) async fn page(context: &Context) -> Result<Page, Problem> {
    let params = &context.params;
    params.check(&["table", "metric", "range"])?;
    let range = TimeRange::of_heat_map(params)?;
    let metric = params.choice("metric", &METRICS.map(|metric| metric.0))?.unwrap_or(0);
    let (_, title, unit, measure) = METRICS[metric];
    let mut busiest: Vec<&v1::TableUsage> = context.tables().collect();
    busiest.sort_by_key(|table| Reverse(table.reads_per_s + table.writes_per_s));
    busiest.truncate(CHOICES_MAX);
    let named = params.get("table").map(|name| context.table(name)).transpose()?;
    let Some(table) = named.or(busiest.first().copied()) else {
        let html = html! { (heading(None, html! { "Heat map" }, html! {})) section.card { (empty("There are no tables.")) } };
        return Ok(Page { title: "Heat map".into(), html, json: json!({"table": null}) });
    };
    let map = context.heat(table.table_id, range.span_ms, heat::COLUMNS_MAX).await?;
    let key = |key: &[u8]| bound(table.partitioning(), key);
    let chart = heat::render(&map, measure, unit, key);
    let (newest_ms, ranges) = newest_ranges(&map, measure, key).unwrap_or_default();
    let hottest = list(&table.name, title, unit, ranges.iter().map(|range| range.load).sum()).top(&ranges, 8);
    let html = html! {
        (heading(None, html! { "Heat map" }, range.switch))
        div.controls {
            (chooser(context, &table.name, &busiest))
            (switch(params, "metric", &METRICS.map(|metric| (metric.0, metric.1)), metric))
        }
        section.card {
            header {
                h2 { (title) " by key range of " (table_link(&table.name)) }
                span.muted { (duration(Duration::from_millis(map.step_ms))) " per column · UTC" }
            }
            @if let Some(error) = &map.error { p.stale { "Stored history is unavailable: " (message(error)) } }
            @if map.columns.iter().any(Option::is_some) { (chart.html) } @else {
                (empty("No load was recorded for this table in this period. Only the 100 busiest tables are recorded."))
            }
        }
        @if !ranges.is_empty() {
            (card_with("Hottest ranges", html! { span.muted { (time(newest_ms, "%Y-%m-%d %H:%M UTC")) } }, hottest.html))
        }
        @if !table.hot_keys.is_empty() {
            (card("Hot keys", html! { ul.lines { @for line in &table.hot_keys { li { (message(line)) } } } }))
        }
    };
    let json = json!({"table": table.name, "heatMap": chart.json, "hottestRanges": hottest.json, "hotKeys": table.hot_keys});
    Ok(Page { title: format!("Heat map of {}", table.name), html, json })
}

fn chooser(context: &Context, current: &str, busiest: &[&v1::TableUsage]) -> Markup {
    let mut names: Vec<&str> = busiest.iter().map(|table| table.name.as_str()).chain([current]).collect();
    names.sort_unstable();
    names.dedup();
    html! {
        form.controls {
            (other_params(&context.params, &["table"]))
            select name="table" aria-label="Table" {
                @for name in names { option value=(name) selected[name == current] { (clip(name, 64)) } }
            }
            button.button { "Show" }
        }
    }
}

/// Returns the time and the ranges of the newest column that has data.
fn newest_ranges(
    map: &HeatMap,
    measure: Measure,
    key: impl Fn(&[u8]) -> String,
) -> Option<(u64, Vec<RangeRow>)> {
    let (at, column) = map.columns.iter().enumerate().rev().find_map(|(at, c)| Some((at, c.as_ref()?)))?;
    let rows = column.ranges.iter().zip(&column.loads).enumerate().filter_map(|(at, (range, load))| {
        Some(RangeRow {
            start: key(&range.start),
            end: column.ranges.get(at + 1).map(|next| key(&next.start)).unwrap_or_default(),
            first_shard: range.first_shard_id,
            shards: range.shards,
            load: measure(load.as_ref()?).into(),
        })
    });
    Some((map.from_ms + at as u64 * map.step_ms, rows.collect()))
}

fn list<'a>(table: &'a str, title: &'static str, unit: Unit, total: f64) -> List<'a, RangeRow> {
    type C<'a> = Column<'a, RangeRow>;
    let shards = move |row: &RangeRow| {
        html! {
            (shard_link(row.first_shard, table))
            @if row.shards > 1 { span.muted { " and " (counted(u64::from(row.shards - 1), "other")) } }
        }
    };
    let columns = vec![
        C::id("Shard", |row| row.first_shard, shards),
        C::text("keys", "Keys", |row| &row.start, |row| key_range(&row.start, &row.end, 40)),
        C::number("load", title, |row| Some(row.load), move |row| unit.format(row.load)),
        C::number(
            "share",
            "Share",
            |row| Some(row.load),
            move |row| bar(row.load / total.max(1.0), Tone::Info),
        ),
    ];
    List { noun: "range", sort: "load", columns }
}
