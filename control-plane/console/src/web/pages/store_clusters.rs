//! The list of StoreClusters, and one StoreCluster: how full, how busy and how even it is.

use super::stores::{self, StoreRow, StoreTotals};
use super::tables::{self, TableRow, TableTotals};
use super::{Page, forecasts, store};
use crate::usage::{Outlook, Subject};
use crate::web::charts::{TimeRange, line};
use crate::web::context::{Cluster, Context};
use crate::web::params::encoded;
use crate::web::problem::Problem;
use crate::web::view::layout::heading;
use crate::web::view::list::{self, Column, List};
use crate::web::view::parts::{Badge, Tone, card, card_with, fact, meter, tile};
use crate::web::view::text::{clip, store_cluster_link};
use crate::web::view::units::{UNKNOWN, Unit, exact, percent};
use maud::{Markup, html};
use serde::Serialize;
use serde_json::json;
use std::collections::BTreeMap;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct StoreClusterRow<'a> {
    name: &'a str,
    state: Badge,
    stores: StoreTotals,
    tables: TableTotals,
    full: Option<Outlook>,
}

fn rows<'a>(
    cluster: &Cluster<'a>,
    stores: &[StoreRow<'a>],
    tables: &[TableRow<'a>],
) -> Vec<StoreClusterRow<'a>> {
    let sampled = cluster.sample.into_iter().flat_map(|sample| &sample.store_clusters);
    let mut members: BTreeMap<&str, (Vec<&StoreRow>, Vec<&TableRow>)> =
        sampled.map(|one| (one.name.as_str(), Default::default())).collect();
    for store in stores {
        members.entry(store.store_cluster).or_default().0.push(store);
    }
    for table in tables {
        members.entry(table.store_cluster).or_default().1.push(table);
    }
    let mut rows = Vec::new();
    for (name, (stores, tables)) in members {
        let state = match () {
            () if tables.iter().any(|table| table.shards_available < table.shards) => {
                Badge(Tone::Bad, "Unavailable")
            }
            () if stores.iter().any(|store| store.state.0 >= Tone::Warn) => Badge(Tone::Warn, "Degraded"),
            () if tables.iter().any(|table| table.shards_under_replicated > 0) => {
                Badge(Tone::Warn, "Degraded")
            }
            () => Badge(Tone::Good, "Healthy"),
        };
        let full = cluster.forecasts.store_cluster(name).map(|forecast| forecast.full);
        rows.push(StoreClusterRow {
            name,
            state,
            stores: StoreTotals::of(stores),
            tables: TableTotals::of(tables),
            full,
        });
    }
    rows
}

pub(super) fn list(context: &Context) -> Result<Page, Problem> {
    type C<'a> = Column<'a, StoreClusterRow<'a>>;
    let cluster = context.cluster()?;
    context.params.check(&list::PARAMS)?;
    let rows = rows(&cluster, &stores::rows(&cluster), &tables::rows(context));
    let number = |value: Option<u64>| value.map(|value| value as f64);
    let up =
        |row: &StoreClusterRow| format!("{} of {}", exact(row.stores.stores_up), exact(row.stores.stores));
    let size = |row: &StoreClusterRow| row.tables.figure(Unit::Bytes, row.tables.live_bytes);
    let requests = |row: &StoreClusterRow| row.tables.figure(Unit::PerSecond, row.tables.requests());
    let full = |row: &StoreClusterRow| row.full.map_or_else(|| html! { (UNKNOWN) }, forecasts::outlook);
    let columns = vec![
        C::text("name", "StoreCluster", |row| row.name, |row| store_cluster_link(row.name, true)),
        C::state(|row| row.state),
        C::number("stores", "Stores up", |row| Some(row.stores.stores as f64), up),
        C::number("tables", "Tables", |row| Some(row.tables.tables as f64), |row| exact(row.tables.tables)),
        C::number("size", "Live data", move |row| number(row.tables.live_bytes), size),
        C::number("requests", "Requests", move |row| number(row.tables.requests()), requests),
        C::number("cpu", "CPU", |row| row.stores.cpu_used, |row| meter(row.stores.cpu_used)),
        C::number("disk", "Disk", |row| row.stores.disk_used(), |row| meter(row.stores.disk_used())),
        C::number("full", "80% full", |row| row.full.and_then(forecasts::days), full).ascending(),
    ];
    let listed = List { noun: "StoreCluster", sort: "state", columns }.page(&context.params, &rows)?;
    let html = html! { (heading(None, html! { "StoreClusters" }, html! {})) section.card { (listed.html) } };
    Ok(Page { title: "StoreClusters".into(), html, json: json!({"storeClusters": listed.json}) })
}

pub(super) async fn page(context: &Context, name: &str) -> Result<Page, Problem> {
    let cluster = context.cluster()?;
    context.params.check(&[&list::PARAMS[..], &["range"]].concat())?;
    let range = TimeRange::of_history(&context.params)?;
    let (mut stores, mut tables) = (stores::rows(&cluster), tables::rows(context));
    stores.retain(|store| store.store_cluster == name);
    tables.retain(|table| table.store_cluster == name);
    let row = rows(&cluster, &stores, &tables).into_iter().find(|row| row.name == name);
    let row =
        row.ok_or_else(|| Problem::not_found("No store or table belongs to a StoreCluster of this name."))?;
    let history = context.history(Subject::StoreCluster(name.to_owned()), range.span_ms).await?;
    let charts = line::grid(&store::charts(&history));
    let listed = stores::list().without("storecluster").page(&context.params, &stores)?;
    let largest = tables::list(context).without("storecluster").top(&tables, 10);
    let forecast = cluster.forecasts.store_cluster(name);
    let html = html! {
        (heading(Some(("/storeclusters", "StoreClusters")), html! { (clip(name, 64)) (row.state) }, range.switch))
        dl.tiles {
            (row.stores.up_tile())
            (row.tables.tiles())
            (tile("CPU used", row.stores.cpu_used.map_or_else(|| UNKNOWN.to_owned(), percent), "mean of its stores"))
            (row.stores.disk_tile())
        }
        (charts.html)
        div.columns { (forecasts::of_store_cluster(forecast)) (balance(&stores)) }
        (card("Stores", listed.html))
        (card_with("Largest tables", html! { a href={ "/tables?q=" (encoded(name)) } { "All tables" } }, largest.html))
    };
    let json = json!({
        "storeCluster": row, "forecast": forecast, "charts": charts.json, "stores": listed.json,
        "largestTables": largest.json,
    });
    Ok(Page { title: name.to_owned(), html, json })
}

/// Shows the lowest and the highest figure among the stores that are up.
fn balance(stores: &[StoreRow]) -> Markup {
    let spread = |label: &str, unit: Unit, value: fn(&StoreRow) -> Option<u64>| {
        let values = || stores.iter().filter(|store| store.is_up).filter_map(value);
        let (low, high) = (unit.of(values().min()), unit.of(values().max()));
        fact(label, if low == high { low } else { format!("{low} to {high}") })
    };
    card(
        "Balance, per store",
        html! {
            dl.facts {
                (spread("Replicas", Unit::Count, |store| Some(store.replicas)))
                (spread("Leaders", Unit::Count, |store| Some(store.leaders)))
                (spread("Requests", Unit::PerSecond, |store| store.requests_per_second))
                (spread("Disk used", Unit::Bytes, |store| store.disk_bytes))
            }
        },
    )
}
