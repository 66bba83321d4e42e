//! The list of stores.

use super::Page;
use crate::web::context::{Cluster, Context};
use crate::web::problem::Problem;
use crate::web::view::layout::heading;
use crate::web::view::list::{self, Column, List};
use crate::web::view::parts::{Badge, Tone, fraction, meter, tile};
use crate::web::view::text::{clip, store_cluster_link, store_link};
use crate::web::view::units::{UNKNOWN, Unit, counted, exact, percent};
use maud::{Markup, html};
use serde::Serialize;
use serde_json::json;
use undb_proto::v1;

/// A store that is down keeps its last disk figures, but has no load.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct StoreRow<'a> {
    pub id: u64,
    pub state: Badge,
    pub is_up: bool,
    pub silent_ms: u64,
    pub address: &'a str,
    pub zone: &'a str,
    pub store_cluster: &'a str,
    pub replicas: u64,
    pub leaders: u64,
    pub disk_bytes: Option<u64>,
    pub free_bytes: Option<u64>,
    pub capacity_bytes: Option<u64>,
    pub memory_bytes: Option<u64>,
    pub cpu_cores: Option<f64>,
    pub cpu_limit_cores: Option<f64>,
    pub requests_per_second: Option<u64>,
}

impl StoreRow<'_> {
    pub fn disk_used(&self) -> Option<f64> {
        fraction(self.disk_bytes?, self.capacity_bytes?)
    }

    pub fn cpu_used(&self) -> Option<f64> {
        Some(self.cpu_cores? / self.cpu_limit_cores?)
    }
}

/// The sums over several stores.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct StoreTotals {
    pub stores: u64,
    pub stores_up: u64,
    pub disk_bytes: u64,
    pub capacity_bytes: u64,
    /// The mean over the stores whose use is known.
    pub cpu_used: Option<f64>,
}

impl StoreTotals {
    pub fn of<'r, 'a: 'r>(rows: impl IntoIterator<Item = &'r StoreRow<'a>>) -> Self {
        let rows: Vec<&StoreRow> = rows.into_iter().collect();
        let cpu: Vec<f64> = rows.iter().filter_map(|row| row.cpu_used()).collect();
        Self {
            stores: rows.len() as u64,
            stores_up: rows.iter().filter(|row| row.is_up).count() as u64,
            disk_bytes: rows.iter().filter_map(|row| row.disk_bytes).sum(),
            capacity_bytes: rows.iter().filter_map(|row| row.capacity_bytes).sum(),
            cpu_used: (!cpu.is_empty()).then(|| cpu.iter().sum::<f64>() / cpu.len() as f64),
        }
    }

    pub fn disk_used(&self) -> Option<f64> {
        fraction(self.disk_bytes, self.capacity_bytes)
    }

    pub fn up_tile(&self) -> Markup {
        let value = html! { (exact(self.stores_up)) span.muted { " of " (exact(self.stores)) } };
        tile("Stores up", value, format!("{} down", counted(self.stores - self.stores_up, "store")))
    }

    pub fn disk_tile(&self) -> Markup {
        match self.disk_used() {
            Some(used) => {
                let detail = format!("{} of {}", percent(used), Unit::Bytes.of(self.capacity_bytes));
                tile("Disk used", Unit::Bytes.of(self.disk_bytes), detail)
            }
            None => tile("Disk used", UNKNOWN, ""),
        }
    }
}

pub(super) fn page(context: &Context) -> Result<Page, Problem> {
    let cluster = context.cluster()?;
    context.params.check(&list::PARAMS)?;
    let listed = list().page(&context.params, &rows(&cluster))?;
    let html = html! { (heading(None, html! { "Stores" }, html! {})) section.card { (listed.html) } };
    Ok(Page { title: "Stores".into(), html, json: json!({"stores": listed.json}) })
}

pub(super) fn rows<'a>(cluster: &Cluster<'a>) -> Vec<StoreRow<'a>> {
    let row = |status: &'a v1::StoreStatus| {
        let record = status.store.as_ref()?;
        let (stats, current) = (status.stats, status.stats.filter(|_| status.alive));
        let state = match record.state() {
            _ if !status.alive => Badge(Tone::Bad, "Down"),
            _ if stats.is_some_and(|stats| stats.disk_full) => Badge(Tone::Bad, "Disk full"),
            _ if stats.is_some_and(|stats| stats.disk_slow) => Badge(Tone::Warn, "Slow disk"),
            v1::StoreState::StoreDraining => Badge(Tone::Info, "Draining"),
            v1::StoreState::StoreCordoned => Badge(Tone::Info, "Cordoned"),
            _ => Badge(Tone::Good, "Up"),
        };
        let millicores = stats.map(|stats| stats.cpu_limit_millicores).filter(|limit| *limit > 0);
        Some(StoreRow {
            id: record.store_id,
            state,
            is_up: status.alive,
            silent_ms: status.silent_ms,
            address: &record.address,
            zone: &record.zone,
            store_cluster: if record.store_cluster.is_empty() { "default" } else { &record.store_cluster },
            replicas: status.replicas,
            leaders: status.leaders,
            disk_bytes: stats.map(|stats| stats.disk_bytes),
            free_bytes: stats.map(|stats| stats.free_bytes),
            // Other files on the same file system reduce what the store can use.
            capacity_bytes: stats
                .map(|stats| stats.capacity_bytes.min(stats.disk_bytes.saturating_add(stats.free_bytes))),
            memory_bytes: current.map(|stats| stats.memory_bytes),
            cpu_cores: current
                .and(cluster.sample)
                .and_then(|s| s.store_cpu_cores.get(&record.store_id).copied()),
            cpu_limit_cores: millicores.map(|limit| limit as f64 / 1000.0),
            requests_per_second: current.map(|stats| stats.load_per_s),
        })
    };
    cluster.stores.iter().filter_map(row).collect()
}

pub(super) fn list<'a>() -> List<'a, StoreRow<'a>> {
    type C<'a> = Column<'a, StoreRow<'a>>;
    let measured = |name, title, unit: Unit, value: fn(&StoreRow<'a>) -> Option<u64>| {
        C::number(name, title, move |row| value(row).map(|v| v as f64), move |row| unit.of(value(row)))
    };
    let columns = vec![
        C::id("Store", |row| row.id, |row| store_link(row.id, true)),
        C::state(|row| row.state),
        C::text(
            "address",
            "Address",
            |row| row.address,
            |row| html! { a href={ "/stores/" (row.id) } { (clip(row.address, 32)) } },
        ),
        C::text(
            "storecluster",
            "StoreCluster",
            |row| row.store_cluster,
            |row| store_cluster_link(row.store_cluster, true),
        ),
        C::text(
            "zone",
            "Zone",
            |row| row.zone,
            |row| clip(if row.zone.is_empty() { UNKNOWN } else { row.zone }, 32),
        ),
        measured("replicas", "Replicas", Unit::Count, |row| Some(row.replicas)),
        measured("leaders", "Leaders", Unit::Count, |row| Some(row.leaders)),
        measured("requests", "Requests", Unit::PerSecond, |row| row.requests_per_second),
        C::number("cpu", "CPU", StoreRow::cpu_used, |row| meter(row.cpu_used())),
        C::number("disk", "Disk", StoreRow::disk_used, |row| meter(row.disk_used())),
    ];
    List { noun: "store", sort: "state", columns }
}
