//! What has happened to the cluster: problems that began and ended, roles, backups and blocked changes.

use super::Page;
use crate::web::context::Context;
use crate::web::live::objects::Event;
use crate::web::problem::Problem;
use crate::web::view::layout::heading;
use crate::web::view::list::{self, Column, List};
use crate::web::view::parts::{Badge, Tone, live};
use crate::web::view::text::message;
use crate::web::view::units::time;
use maud::html;
use serde_json::json;

pub(super) async fn page(context: &Context) -> Result<Page, Problem> {
    context.cluster()?;
    context.params.check(&list::PARAMS)?;
    let panel = context.viewer.events().await;
    let listed = list().page(&context.params, panel.items().iter().rev())?;
    let html = html! {
        (heading(None, html! { "Events" }, html! { a.button href="/activity?view=audit" { "Audit log" } }))
        section.card { (live(&panel, |_| listed.html)) }
    };
    Ok(Page { title: "Events".into(), html, json: json!({"events": panel.json(listed.json)}) })
}

fn state(event: &Event) -> Badge {
    match event.status.r#type.as_str() {
        "Problem" => Badge(Tone::Bad, "Problem"),
        "Resolved" => Badge(Tone::Good, "Resolved"),
        "Blocked" => Badge(Tone::Warn, "Blocked"),
        "Started" => Badge(Tone::Info, "Started"),
        "Retired" => Badge(Tone::Info, "Retired"),
        "Backup" => Badge(Tone::Info, "Backup"),
        _ => Badge(Tone::Info, "Other"),
    }
}

fn list() -> List<'static, Event> {
    type C = Column<'static, Event>;
    let at = |event: &Event| time(event.status.at_ms, "%Y-%m-%d %H:%M:%S");
    let columns = vec![
        C::number("time", "Time (UTC)", |event| Some(event.status.at_ms as f64), at).left_aligned(),
        C::state(state),
        C::text("what", "What", |event| &event.status.message, |event| message(&event.status.message))
            .wrapping(),
    ];
    List { noun: "event", sort: "time", columns }
}
