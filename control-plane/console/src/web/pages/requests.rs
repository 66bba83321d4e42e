//! The latency and the errors of client requests in the last minute, by store and by table.

use super::Page;
use crate::web::context::Context;
use crate::web::live::objects::{RequestStatus, Requests};
use crate::web::problem::Problem;
use crate::web::view::layout::heading;
use crate::web::view::list::{self, Column, List};
use crate::web::view::parts::{Badge, Tone, live, switch, tile};
use crate::web::view::text::{clip, store_link, table_link};
use crate::web::view::units::{UNKNOWN, Unit};
use maud::{Markup, html};
use serde_json::json;

const VIEWS: [(&str, &str); 2] = [("stores", "By store"), ("tables", "By table")];
const BY_STORE: &str = "Each store measures the requests of the last minute, from their arrival to its response. Errors \
                        exclude redirects to a new leader.";
const BY_TABLE: &str = "Only tables that are in use or unavailable are listed. Each row has the table's requests of the \
                        last minute at all stores. A store reports at most 200 tables, and prefers those with errors.";

pub(super) async fn page(context: &Context) -> Result<Page, Problem> {
    context.cluster()?;
    context.params.check(&[&["view"][..], &list::PARAMS].concat())?;
    let view = context.params.choice("view", &VIEWS.map(|view| view.0))?.unwrap_or(0);
    let is_by_store = view == 0;
    let panel = if is_by_store {
        context.viewer.store_requests().await
    } else {
        context.viewer.table_requests().await
    };
    let listed = list(is_by_store).page(&context.params, panel.items())?;
    let html = html! {
        (heading(None, html! { "Requests" }, switch(&context.params, "view", &VIEWS, view)))
        section.card { (live(&panel, |_| listed.html)) }
        p.muted { (if is_by_store { BY_STORE } else { BY_TABLE }) }
    };
    Ok(Page { title: "Requests".into(), html, json: json!({"requests": panel.json(listed.json)}) })
}

/// Renders the highest latency and the sum of the errors of some stores or tables.
pub(super) fn tiles<'a>(rows: impl Iterator<Item = &'a Requests> + Clone, view: &str) -> Markup {
    let known =
        |value: fn(&RequestStatus) -> Option<f64>| rows.clone().filter_map(move |row| value(&row.status));
    let link = |text: &str| html! { a href={ "/requests?view=" (view) } { (text) } };
    let scope = if rows.clone().count() <= 1 { "last minute" } else { "slowest store" };
    html! {
        dl.tiles {
            (tile("Read latency (p99)", latency(known(|status| status.read_p99_seconds).reduce(f64::max)), link(scope)))
            (tile("Write latency (p99)", latency(known(|status| status.write_p99_seconds).reduce(f64::max)), link(scope)))
            (tile("Errors", Unit::PerSecond.or_unknown(known(|status| status.errors_per_second).reduce(|a, b| a + b)), link("refused requests")))
        }
    }
}

fn latency(seconds: Option<f64>) -> String {
    match seconds {
        None => UNKNOWN.to_owned(),
        Some(seconds) if seconds >= 0.9995 => format!("{} s", Unit::Count.format(seconds)),
        Some(seconds) => format!("{} ms", Unit::Count.format(seconds * 1000.0)),
    }
}

fn state(row: &Requests) -> Badge {
    match (row.status.unavailable, row.status.errors_per_second) {
        (true, _) => Badge(Tone::Bad, "Unavailable"),
        (false, None) => Badge(Tone::Info, "Not measured"),
        (false, Some(errors)) if errors > 0.0 => Badge(Tone::Warn, "Errors"),
        (false, Some(_)) => Badge(Tone::Good, "Serving"),
    }
}

fn list(is_by_store: bool) -> List<'static, Requests> {
    type C = Column<'static, Requests>;
    let rate = |name, title, value: fn(&RequestStatus) -> Option<f64>| {
        C::number(
            name,
            title,
            move |row| value(&row.status),
            move |row| Unit::PerSecond.or_unknown(value(&row.status)),
        )
    };
    let timed = |name, title, value: fn(&RequestStatus) -> Option<f64>| {
        C::number(name, title, move |row| value(&row.status), move |row| latency(value(&row.status)))
    };
    // Both views have the same column names, so that the switch between them can keep the order.
    let columns = vec![
        match is_by_store {
            true => C::text("name", "Store", |row| &row.metadata.name, |row| store_link(row.id(), true)),
            false => C::text("name", "Table", |row| &row.metadata.name, |row| table_link(&row.metadata.name)),
        },
        C::state(state),
        rate("requests", "Requests", |status| status.requests_per_second),
        timed("read50", "Read p50", |status| status.read_p50_seconds),
        timed("read99", "Read p99", |status| status.read_p99_seconds),
        timed("write50", "Write p50", |status| status.write_p50_seconds),
        timed("write99", "Write p99", |status| status.write_p99_seconds),
        rate("errors", "Errors", |status| status.errors_per_second),
        C::text(
            "error",
            "Most frequent error",
            |row| &row.status.top_error,
            |row| clip(&row.status.top_error, 32),
        ),
    ];
    List { noun: if is_by_store { "store" } else { "table" }, sort: "read99", columns }
}
