//! The tables that are replicated between sites: who is the primary, and how far this site is behind.

use super::Page;
use crate::web::context::Context;
use crate::web::live::objects::Link;
use crate::web::problem::Problem;
use crate::web::view::layout::heading;
use crate::web::view::list::{self, Column, List};
use crate::web::view::parts::{Badge, Tone, commands, live};
use crate::web::view::text::{clip, message, table_link};
use crate::web::view::units::{UNKNOWN, exact};
use maud::html;
use serde_json::json;

pub(super) async fn page(context: &Context) -> Result<Page, Problem> {
    context.cluster()?;
    context.params.check(&list::PARAMS)?;
    let panel = context.viewer.links().await;
    let listed =
        list().page(&context.params, panel.value.as_deref().map(Vec::as_slice).unwrap_or_default())?;
    let html = html! {
        (heading(None, html! { "Links" }, html! {}))
        section.card { (live(&panel, |_| listed.html)) }
        (commands(&[
            ("Replicate a table to another site", "undb link add TABLE --to ENDPOINT".into()),
            ("Switch the primary without losing a write", "undb link switch TABLE --to SITE".into()),
            ("See what a forced failover to this site would lose", "undb link failover TABLE".into()),
        ]))
    };
    Ok(Page { title: "Links".into(), html, json: json!({"links": panel.json(listed.json)}) })
}

fn state(link: &Link) -> Badge {
    match link.status.phase.as_str() {
        "Replicating" => Badge(Tone::Good, "Replicating"),
        "Copying" => Badge(Tone::Info, "Copying"),
        "Switching" => Badge(Tone::Info, "Switching"),
        "Removed" => Badge(Tone::Info, "Removed"),
        "Paused" => Badge(Tone::Warn, "Paused"),
        "Repairing" => Badge(Tone::Warn, "Repairing"),
        "Interrupted" => Badge(Tone::Bad, "Interrupted"),
        "ClockAhead" => Badge(Tone::Bad, "Clock ahead"),
        "NeedsRepair" => Badge(Tone::Bad, "Needs repair"),
        _ => Badge(Tone::Warn, "Pending"),
    }
}

fn list() -> List<'static, Link> {
    type C = Column<'static, Link>;
    let lag = |link: &Link| link.status.lag_ms.map(|ms| ms as f64 / 1000.0);
    let primary = |link: &Link| html! { (clip(&link.status.primary, 32)) span.muted { " in epoch " (link.status.epoch) } };
    let columns = vec![
        C::text("table", "Table", |link| &link.spec.table, |link| table_link(&link.spec.table)),
        C::state(state),
        C::text("site", "This site", |link| &link.spec.site, |link| clip(&link.spec.site, 32)),
        C::text("role", "Role", |link| &link.status.role, |link| clip(&link.status.role, 32)),
        C::text("primary", "Primary", |link| &link.status.primary, primary),
        C::number("lag", "Lag", lag, move |link| {
            lag(link).map_or(UNKNOWN.into(), |seconds| format!("{seconds:.1} s"))
        }),
        C::number(
            "conflicts",
            "Conflicts",
            |link| Some(link.status.conflicts as f64),
            |link| exact(link.status.conflicts),
        ),
        C::text("detail", "Detail", |link| &link.status.reason, |link| message(&link.status.reason))
            .wrapping(),
    ];
    List { noun: "link", sort: "state", columns }
}
