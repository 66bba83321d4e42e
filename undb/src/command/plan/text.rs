//! A plan as text, and as edits of manifests.

use crate::bytes_text::size;
use crate::command::move_table::about;
use crate::output::{aligned, one_line};
use serde_json::{Value, json};
use undb_planner::{Action, Effect, Plan, PlanPhase, Step, StoredPlan};
use undb_spec::API_VERSION;

pub(super) fn stored(plan: &StoredPlan) -> String {
    let (name, status) = (plan.name(), &plan.status);
    let state = match status.phase {
        PlanPhase::Proposed => format!("; to have it carried out, run `undb plan approve {name}`"),
        PlanPhase::Approved => {
            "; it waits for the operator or, without Kubernetes, for `undb run planner`".into()
        }
        _ if status.reason.is_empty() => String::new(),
        _ => format!("; {}", one_line(&status.reason)),
    };
    format!("{name}: {}{state}\n\n{}", status.phase.as_str(), proposal(&plan.spec.proposal))
}

pub(super) fn proposal(plan: &Plan) -> String {
    let mut parts: Vec<String> =
        plan.steps.iter().enumerate().map(|(at, step)| step_text(at, step)).collect();
    parts.push(match (plan.steps.is_empty(), plan.shortfalls.is_empty()) {
        (true, true) => "No step is needed.\n".into(),
        (true, false) => "No step is possible.\n".into(),
        (false, _) => "DISK and PEAK-CPU are the use in 14 days, with the largest store lost.\n".into(),
    });
    parts.extend(
        plan.shortfalls.iter().map(|shortfall| format!("Shortfall: {}\n", one_line(&shortfall.message))),
    );
    let mut advice: String =
        plan.advice.iter().map(|advice| format!("Advice: {}\n", one_line(&advice.message))).collect();
    if plan.advice_omitted > 0 {
        advice += &format!("and {} more\n", plan.advice_omitted);
    }
    parts.extend((!advice.is_empty()).then_some(advice));
    parts.join("\n")
}

fn step_text(at: usize, step: &Step) -> String {
    let pace = match &step.action {
        Action::Scale(_) => String::new(),
        Action::Move(change) => {
            let window =
                change.window.as_ref().map(|window| format!(", during {window} UTC")).unwrap_or_default();
            match change.bytes_per_second {
                0 => window,
                limit => format!(", at up to {}/s{window}", size(limit)),
            }
        }
    };
    let mut rows = vec![["STORECLUSTER", "STORES", "DISK", "PEAK-CPU"].map(str::to_owned).to_vec()];
    rows.extend(step.effects.iter().map(effect_row));
    let effects: String = aligned(&rows).lines().map(|line| format!("   {line}\n")).collect();
    let cost = format!("It copies {} in {}{pace}.", size(step.bytes), about(step.duration_seconds));
    let [action, reason, cost] = [&step.action.to_string(), &step.reason, &cost].map(|text| one_line(text));
    format!("{}. {action}\n   {reason}\n   {cost}\n{effects}", at + 1)
}

fn effect_row(Effect { store_cluster, before, after }: &Effect) -> Vec<String> {
    let change =
        |before: String, after: String| if before == after { before } else { format!("{before} -> {after}") };
    let percent = |percent: Option<u32>| percent.map_or("-".into(), |percent| format!("{percent}%"));
    vec![
        store_cluster.clone(),
        change(before.stores.to_string(), after.stores.to_string()),
        change(percent(before.disk_percent), percent(after.disk_percent)),
        change(percent(before.cpu_percent), percent(after.cpu_percent)),
    ]
}

/// Returns one partial manifest for each step, in the order of the steps.
pub(super) fn edits(plan: &Plan) -> Vec<Value> {
    let edit = |step: &Step| {
        let (kind, name, spec) = match &step.action {
            Action::Scale(scale) => ("StoreCluster", &scale.store_cluster, json!({"replicas": scale.to})),
            Action::Move(change) => ("Table", &change.table, json!({"storeCluster": change.to})),
        };
        json!({"apiVersion": API_VERSION, "kind": kind, "metadata": {"name": name}, "spec": spec})
    };
    plan.steps.iter().map(edit).collect()
}
