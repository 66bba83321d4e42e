//! The list of tables, from the last sample.

use super::{Page, forecasts};
use crate::web::context::Context;
use crate::web::problem::Problem;
use crate::web::view::layout::heading;
use crate::web::view::list::{self, Column, List};
use crate::web::view::parts::{Badge, Tone, fraction, meter, tile};
use crate::web::view::text::{store_cluster_link, table_link};
use crate::web::view::units::{UNKNOWN, Unit, counted, exact};
use maud::{Markup, html};
use serde::Serialize;
use serde_json::json;
use undb_proto::v1;

/// The figures are absent if no shard has reported, and are lower bounds if only some have.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct TableRow<'a> {
    pub id: u64,
    pub name: &'a str,
    pub state: Badge,
    pub store_cluster: &'a str,
    pub shards: u64,
    pub shards_available: u64,
    pub shards_under_replicated: u64,
    pub is_complete: bool,
    pub live_bytes: Option<u64>,
    pub live_keys: Option<u64>,
    pub reads_per_second: Option<u64>,
    pub writes_per_second: Option<u64>,
    pub quota_bytes: Option<u64>,
    pub growth_bytes_per_day: Option<f64>,
}

impl<'a> TableRow<'a> {
    pub fn of(context: &Context, table: &'a v1::TableUsage) -> Self {
        let known = |value: u64| (table.shards_reported > 0).then_some(value);
        let quota_bytes = table.quota.map(|quota| quota.bytes).filter(|bytes| *bytes > 0);
        let state = match () {
            () if table.state() == v1::TableState::TableCreating => Badge(Tone::Info, "Creating"),
            () if table.shards_available < table.shards => Badge(Tone::Bad, "Unavailable"),
            () if quota_bytes.is_some_and(|quota| table.live_bytes >= quota) => Badge(Tone::Bad, "Full"),
            () if table.shards_under_replicated > 0 => Badge(Tone::Warn, "Under-replicated"),
            () if table.refused_per_s > 0 => Badge(Tone::Warn, "Throttled"),
            () if table.is_moving => Badge(Tone::Info, "Moving"),
            () => Badge(Tone::Good, "Ready"),
        };
        let growth = context.table_forecast(table.table_id).and_then(|forecast| forecast.growth.as_ref());
        Self {
            id: table.table_id,
            name: &table.name,
            state,
            store_cluster: &table.store_cluster,
            shards: table.shards,
            shards_available: table.shards_available,
            shards_under_replicated: table.shards_under_replicated,
            is_complete: table.shards_reported >= table.shards,
            live_bytes: known(table.live_bytes),
            live_keys: known(table.live_keys),
            reads_per_second: known(table.reads_per_s),
            writes_per_second: known(table.writes_per_s),
            quota_bytes,
            growth_bytes_per_day: forecasts::per_day(growth),
        }
    }

    pub fn requests(&self) -> Option<u64> {
        Some(self.reads_per_second? + self.writes_per_second?)
    }

    fn quota_used(&self) -> Option<f64> {
        fraction(self.live_bytes?, self.quota_bytes?)
    }

    pub fn figure(&self, unit: Unit, value: Option<u64>) -> String {
        figure(unit, value, self.is_complete)
    }
}

fn figure(unit: Unit, value: Option<u64>, is_complete: bool) -> String {
    match value {
        Some(_) if is_complete => unit.of(value),
        Some(1..) => format!("≥ {}", unit.of(value)),
        _ => UNKNOWN.to_owned(),
    }
}

/// The sums over several tables.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct TableTotals {
    pub tables: u64,
    pub shards: u64,
    pub shards_available: u64,
    pub shards_under_replicated: u64,
    pub is_complete: bool,
    pub live_bytes: Option<u64>,
    pub reads_per_second: Option<u64>,
    pub writes_per_second: Option<u64>,
}

impl TableTotals {
    pub fn of<'r, 'a: 'r>(rows: impl IntoIterator<Item = &'r TableRow<'a>>) -> Self {
        let add =
            |sum: &mut Option<u64>, value: Option<u64>| *sum = value.map(|v| v + sum.unwrap_or(0)).or(*sum);
        let mut totals = Self { is_complete: true, ..Self::default() };
        for row in rows {
            totals.tables += 1;
            totals.shards += row.shards;
            totals.shards_available += row.shards_available;
            totals.shards_under_replicated += row.shards_under_replicated;
            totals.is_complete &= row.is_complete;
            add(&mut totals.live_bytes, row.live_bytes);
            add(&mut totals.reads_per_second, row.reads_per_second);
            add(&mut totals.writes_per_second, row.writes_per_second);
        }
        totals
    }

    pub fn requests(&self) -> Option<u64> {
        Some(self.reads_per_second? + self.writes_per_second?)
    }

    pub fn figure(&self, unit: Unit, value: Option<u64>) -> String {
        figure(unit, value, self.is_complete)
    }

    pub fn requests_tile(&self) -> Markup {
        let [reads, writes] =
            [self.reads_per_second, self.writes_per_second].map(|v| self.figure(Unit::Count, v));
        tile(
            "Requests",
            self.figure(Unit::PerSecond, self.requests()),
            format!("{reads} reads, {writes} writes"),
        )
    }

    pub fn tiles(&self) -> Markup {
        let tables = format!("in {}", counted(self.tables, "table"));
        html! { (self.requests_tile()) (tile("Live data", self.figure(Unit::Bytes, self.live_bytes), tables)) }
    }
}

pub(super) fn page(context: &Context) -> Result<Page, Problem> {
    context.params.check(&list::PARAMS)?;
    let listed = list(context).page(&context.params, &rows(context))?;
    let html = html! { (heading(None, html! { "Tables" }, html! {})) section.card { (listed.html) } };
    Ok(Page { title: "Tables".into(), html, json: json!({"tables": listed.json}) })
}

pub(super) fn rows(context: &Context) -> Vec<TableRow<'_>> {
    context.tables().map(|table| TableRow::of(context, table)).collect()
}

pub(super) fn list<'a>(context: &Context) -> List<'a, TableRow<'a>> {
    type C<'a> = Column<'a, TableRow<'a>>;
    let is_administrator = context.is_administrator();
    let measured = |name, title, unit: Unit, value: fn(&TableRow<'a>) -> Option<u64>| {
        C::number(
            name,
            title,
            move |row| value(row).map(|v| v as f64),
            move |row| row.figure(unit, value(row)),
        )
    };
    let store_cluster = move |row: &TableRow<'a>| store_cluster_link(row.store_cluster, is_administrator);
    let columns = vec![
        C::text("name", "Table", |row| row.name, |row| table_link(row.name)),
        C::state(|row| row.state),
        C::text("storecluster", "StoreCluster", |row| row.store_cluster, store_cluster),
        C::number("shards", "Shards", |row| Some(row.shards as f64), |row| exact(row.shards)),
        measured("size", "Size", Unit::Bytes, |row| row.live_bytes),
        measured("keys", "Keys", Unit::Count, |row| row.live_keys),
        measured("requests", "Requests", Unit::PerSecond, TableRow::requests),
        measured("writes", "Writes", Unit::PerSecond, |row| row.writes_per_second),
        C::number(
            "growth",
            "Growth",
            |row| row.growth_bytes_per_day,
            |row| forecasts::growth(row.growth_bytes_per_day),
        ),
        C::number("quota", "Quota used", TableRow::quota_used, |row| meter(row.quota_used())),
    ];
    List { noun: "table", sort: "size", columns }
}
