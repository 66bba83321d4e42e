//! The list of capacity plans, and the findings that no step addresses.

use super::Page;
use crate::web::context::Context;
use crate::web::params::encoded;
use crate::web::problem::Problem;
use crate::web::view::layout::heading;
use crate::web::view::list::{self, Column, List};
use crate::web::view::parts::{Badge, Tone, card, commands, empty, live, notice};
use crate::web::view::text::{clip, message};
use crate::web::view::units::{Unit, exact, time};
use maud::{Markup, html};
use serde::Serialize;
use serde_json::json;
use undb_planner::{Plan, PlanPhase, StoredPlan};

const NO_PLAN: &str = "No plan has been proposed. A plan scales only StoreClusters, and moves only tables, that have \
                       `spec.planning`.";

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Row<'a> {
    name: &'a str,
    state: Badge,
    created_ms: u64,
    steps: String,
    bytes: u64,
}

pub(super) async fn page(context: &Context) -> Result<Page, Problem> {
    let findings = context.findings()?;
    context.params.check(&list::PARAMS)?;
    let panel = context.viewer.plans().await;
    let plans = panel.value.as_deref().map(Vec::as_slice).unwrap_or_default();
    let rows: Vec<Row> = plans.iter().map(row).collect();
    let listed = plan_list().page(&context.params, &rows)?;
    let html = html! {
        (heading(None, html! { "Plans" }, html! {}))
        @if let Some(error) = &findings.error {
            (notice(Tone::Warn, html! { b { "The planner cannot propose plans." } " Cause: " (message(error)) }))
        }
        (open_plan(plans))
        (card("Capacity plans", live(&panel, |_| if rows.is_empty() { empty(NO_PLAN) } else { listed.html })))
        @match &findings.proposal {
            Some(proposal) => (findings_card(&format!("Findings at {} UTC", time(proposal.created_ms, "%H:%M")), proposal)),
            None => (card("Findings", empty("The planner makes its first analysis after ten samples."))),
        }
        (commands(&[
            ("Propose a plan now", "undb plan propose".into()),
            ("Empty a StoreCluster", "undb plan propose --retire STORECLUSTER".into()),
        ]))
    };
    let json = json!({"plans": panel.json(listed.json), "proposal": findings.proposal.as_deref(), "error": findings.error});
    Ok(Page { title: "Plans".into(), html, json })
}

/// Points to the plan that awaits approval or is being carried out, if there is one.
pub(super) fn open_plan(plans: &[StoredPlan]) -> Markup {
    let Some(plan) = plans.iter().find(|plan| !plan.status.phase.has_ended()) else { return html! {} };
    let (tone, title) = match plan.spec.approved {
        true => (Tone::Info, "A capacity plan is being carried out."),
        false => (Tone::Warn, "A capacity plan awaits approval."),
    };
    notice(
        tone,
        html! { b { (title) } " " (link(plan.name())) ": " (clip(&plan.spec.proposal.summary(), 300)) },
    )
}

/// Renders the shortfalls and the advice of a proposal.
pub(super) fn findings_card(title: &str, proposal: &Plan) -> Markup {
    if proposal.shortfalls.is_empty() && proposal.advice.is_empty() {
        return card(title, empty("There are no shortfalls, and there is no advice."));
    }
    card(
        title,
        html! {
            ul.lines {
                @for shortfall in &proposal.shortfalls { li { (Badge(Tone::Bad, "Shortfall")) " " (message(&shortfall.message)) } }
                @for advice in &proposal.advice { li { (Badge(Tone::Info, "Advice")) " " (message(&advice.message)) } }
                @if proposal.advice_omitted > 0 { li.muted { "and " (exact(proposal.advice_omitted)) " more" } }
            }
        },
    )
}

pub(super) fn badge(phase: PlanPhase) -> Badge {
    let tone = match phase {
        PlanPhase::Done => Tone::Good,
        PlanPhase::Proposed | PlanPhase::Waiting | PlanPhase::Stale => Tone::Warn,
        PlanPhase::Approved | PlanPhase::Running | PlanPhase::Cancelled | PlanPhase::Superseded => Tone::Info,
    };
    Badge(tone, phase.as_str())
}

pub(super) fn address(name: &str) -> String {
    format!("/plans/{}", encoded(name))
}

pub(super) fn total_bytes(proposal: &Plan) -> u64 {
    proposal.steps.iter().map(|step| step.bytes).fold(0, u64::saturating_add)
}

fn link(name: &str) -> Markup {
    html! { a href=(address(name)) { (clip(name, 64)) } }
}

fn row(plan: &StoredPlan) -> Row<'_> {
    let proposal = &plan.spec.proposal;
    Row {
        name: plan.name(),
        state: badge(plan.status.phase),
        created_ms: proposal.created_ms,
        steps: proposal.summary(),
        bytes: total_bytes(proposal),
    }
}

fn plan_list<'a>() -> List<'a, Row<'a>> {
    type C<'a> = Column<'a, Row<'a>>;
    let proposed = |row: &Row| time(row.created_ms, "%Y-%m-%d %H:%M");
    let columns = vec![
        C::text("name", "Plan", |row| row.name, |row| link(row.name)),
        C::state(|row| row.state),
        C::number("time", "Proposed (UTC)", |row| Some(row.created_ms as f64), proposed).left_aligned(),
        C::text("steps", "Steps", |row| &row.steps, |row| clip(&row.steps, 300)).wrapping(),
        C::number("bytes", "To copy", |row| Some(row.bytes as f64), |row| Unit::Bytes.of(row.bytes)),
    ];
    List { noun: "plan", sort: "time", columns }
}
