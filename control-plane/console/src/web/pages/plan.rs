//! One capacity plan: its steps with their reasons and effects, and the form that approves or cancels it.

use super::Page;
use super::plans::{address, badge, findings_card, total_bytes};
use crate::web::App;
use crate::web::context::Context;
use crate::web::params::Params;
use crate::web::problem::Problem;
use crate::web::session;
use crate::web::view::layout::heading;
use crate::web::view::parts::{Badge, Tone, card_with, commands, fact, live, meter, notice, tile};
use crate::web::view::text::{clip, message, shell_word, store_cluster_link, table_link};
use crate::web::view::units::{Unit, duration, time};
use axum::extract::{Path, State};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Redirect, Response};
use bytes::Bytes;
use maud::{Markup, html};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use undb_access::token_hash;
use undb_planner::{Action, Effect, PlanPhase, Step, StoredPlan};
use undb_proto::v1::{self, change_plan_request::Change};

pub(super) async fn page(context: &Context, name: &str) -> Result<Page, Problem> {
    context.cluster()?;
    context.params.check(&[])?;
    let panel = context.viewer.plans().await;
    let plan = panel.value.iter().flat_map(|plans| plans.iter()).find(|plan| plan.name() == name);
    let plan = plan.ok_or_else(|| match &panel.failure {
        Some(failure) => Problem::unavailable(format!("The plans cannot be read: {}.", failure.message)),
        None => Problem::not_found("There is no plan of this name. Only the last 20 plans are kept."),
    })?;
    let (proposal, status) = (&plan.spec.proposal, &plan.status);
    let seconds = proposal.steps.iter().map(|step| step.duration_seconds).fold(0, u64::saturating_add);
    let title = html! { (clip(name, 64)) " " (badge(status.phase)) };
    let shell_name = shell_word(name);
    let html = html! {
        (heading(Some(("/plans", "Plans")), title, form(context, plan)))
        (live(&panel, |_| html! {}))
        @if !status.reason.is_empty() { (notice(badge(status.phase).0, message(&status.reason))) }
        dl.tiles {
            (tile("Steps", proposal.steps.len(), format!("{} started", status.steps_started)))
            (tile("To copy", Unit::Bytes.of(total_bytes(proposal)), "all replicas"))
            (tile("Duration", duration(Duration::from_secs(seconds)), "estimated time to copy"))
            (tile("Proposed", time(proposal.created_ms, "%H:%M"), time(proposal.created_ms, "%Y-%m-%d, UTC")))
        }
        @for (at, step) in proposal.steps.iter().enumerate() { (step_card(plan, at, step)) }
        @if !proposal.shortfalls.is_empty() || !proposal.advice.is_empty() {
            (findings_card("What the steps do not solve", proposal))
        }
        @if status.phase == PlanPhase::Proposed {
            (commands(&[
                ("Approve", format!("undb plan approve {shell_name}")),
                ("Print the edits for Git", format!("undb plan show {shell_name} --edits")),
            ]))
        }
    };
    Ok(Page { title: name.to_owned(), html, json: json!({"plan": panel.json(json!(plan))}) })
}

/// Handles the form. The change is made with the viewer's own token, so the cluster decides and records who made it.
pub(in crate::web) async fn decide(
    State(app): State<Arc<App>>,
    Path(path): Path<String>,
    request: Parts,
    body: Bytes,
) -> Response {
    let outcome = async {
        let session = session::identify(&app, &request).await?;
        let name = path.strip_prefix("plans/").ok_or_else(Problem::no_page)?;
        let form = Params::parse(&body);
        if session
            .form_token
            .is_some_and(|token| form.get("form_token").map(token_hash) != Some(token_hash(&token)))
        {
            return Err(Problem::forbidden(
                "The form belongs to another session. Reload the page, and try again.",
            ));
        }
        let change = match form.get("decision") {
            Some("approve") => Change::Approve(v1::Empty {}),
            Some("cancel") => Change::Cancel(v1::Empty {}),
            _ => return Err(Problem::bad_request("The field `decision` must be `approve` or `cancel`.")),
        };
        session.viewer.change_plan(name, change).await?;
        Ok(Redirect::to(&address(name)))
    };
    outcome.await.map_or_else(|problem: Problem| problem.respond(false, None), IntoResponse::into_response)
}

fn form(context: &Context, plan: &StoredPlan) -> Markup {
    html! {
        @if !plan.status.phase.has_ended() {
            form.controls method="post" action=(address(plan.name())) {
                @if let Some(token) = &context.form_token { input type="hidden" name="form_token" value=(token); }
                @if !plan.spec.approved { button.button.primary name="decision" value="approve" { "Approve" } }
                button.button name="decision" value="cancel" { "Cancel plan" }
            }
        }
    }
}

fn step_card(plan: &StoredPlan, at: usize, step: &Step) -> Markup {
    let body = html! {
        p { (message(&step.reason)) }
        dl.facts {
            @if let Action::Move(change) = &step.action {
                (fact("Table", table_link(&change.table)))
                (fact("Window (UTC)", change.window.as_deref().map_or("any time".into(), |window| clip(window, 32))))
                @if change.bytes_per_second > 0 {
                    (fact("Rate limit", format!("{}/s", Unit::Bytes.of(change.bytes_per_second))))
                }
            }
            (fact("To copy", Unit::Bytes.of(step.bytes)))
            (fact("Duration", duration(Duration::from_secs(step.duration_seconds))))
        }
        div.scroll tabindex="0" {
            table {
                thead { tr { @for title in ["Use in 14 days, with one store lost", "Stores", "Disk", "Peak CPU"] { th scope="col" { (title) } } } }
                tbody { @for effect in &step.effects { (effect_row(effect)) } }
            }
        }
    };
    let title = format!("Step {}: {}", at + 1, clip(&step.action.to_string(), 200));
    card_with(&title, html! { @if let Some(badge) = step_badge(plan, at) { (badge) } }, body)
}

fn effect_row(Effect { store_cluster, before, after }: &Effect) -> Markup {
    let used = |percent: Option<u32>| meter(percent.map(|percent| f64::from(percent) / 100.0));
    html! {
        tr {
            td { (store_cluster_link(store_cluster, true)) }
            td { (before.stores) @if after.stores != before.stores { " → " (after.stores) } }
            td { (used(before.disk_percent)) span.arrow { "→" } (used(after.disk_percent)) }
            td { (used(before.cpu_percent)) span.arrow { "→" } (used(after.cpu_percent)) }
        }
    }
}

fn step_badge(plan: &StoredPlan, at: usize) -> Option<Badge> {
    let (phase, started) = (plan.status.phase, plan.status.steps_started as usize);
    match phase {
        PlanPhase::Done => Some(Badge(Tone::Good, "Done")),
        PlanPhase::Waiting if at < started => Some(Badge(Tone::Good, "Done")),
        PlanPhase::Waiting if at == started => Some(badge(phase)),
        _ if at + 1 < started => Some(Badge(Tone::Good, "Done")),
        _ if at < started => Some(Badge(Tone::Info, "Started")),
        _ => None,
    }
}
