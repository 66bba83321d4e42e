//! Checks the status of PodDisruptionBudgets as a managed cluster and the standard alerts do.

use crate::harness::Result;
use crate::k8s::{Stage, state};
use serde_json::{Value, json};
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(120);

/// Whether a budget passes the upgrade check of AKS, allows a disruption now, and raises neither
/// `KubePdbNotEnoughHealthyPods` nor OpenShift's `PodDisruptionBudgetAtLimit`.
pub(super) fn is_permissive(budget: &Value) -> bool {
    let count = |name: &str| budget["status"][name].as_i64().unwrap_or(0);
    budget["metadata"]["generation"] == count("observedGeneration")
        && budget["spec"]["maxUnavailable"] != 0
        && budget["spec"]["minAvailable"].as_i64().is_none_or(|minimum| minimum < count("expectedPods"))
        && count("currentHealthy") > count("desiredHealthy")
        && count("disruptionsAllowed") > 0
}

/// Waits until the budgets of all roles and of the operator are permissive.
pub(super) async fn all_permissive(stage: &Stage) -> Result<()> {
    until_all(stage, "every budget allows a disruption", &["pdb"], is_permissive).await
}

/// Waits until no store's budget allows a disruption.
pub(super) async fn stores_blocking(stage: &Stage) -> Result<()> {
    let is_blocking = |budget: &Value| budget["status"]["desiredHealthy"] == 1;
    until_all(stage, "the stores' budgets block", &["pdb", "-l", "undb.io/store"], is_blocking).await
}

async fn until_all(stage: &Stage, what: &str, query: &[&str], holds: fn(&Value) -> bool) -> Result<()> {
    let ask = || async {
        let budgets = stage.kube.list(query).await?;
        Ok(match budgets.iter().find(|budget| !holds(budget)) {
            Some(budget) => Err(format!("{}: {} {}", state::name(budget), budget["spec"], budget["status"])),
            None if budgets.is_empty() => Err("there is no budget".to_owned()),
            None => Ok(()),
        })
    };
    stage.kube.until(what, WAIT, ask).await
}

/// After an uninstall, the admission policy refuses to evict a store. The evictions are dry runs.
///
/// Helm deletes the webhook's configuration first. An operator that notices this before it stops makes the budgets blocking
/// instead, which protects the stores too. It then removes the label that the policy selects, so the second check restores that
/// label. Admission comes before the budgets, so the policy must then be what refuses.
pub(super) async fn protected_without_operator(stage: &Stage, pod: &str) -> Result<()> {
    let by_policy = "no UNDB operator manages this store";
    let ask = || async {
        let answer = stage.kube.evict(pod, true).await?.text();
        let refusals = [by_policy, "would violate the pod's disruption budget"];
        Ok(if refusals.iter().any(|refusal| answer.contains(refusal)) { Ok(()) } else { Err(answer) })
    };
    stage.kube.until("the eviction of a store is refused", WAIT, ask).await?;

    let label = json!({"metadata": {"labels": {"undb.io/protected-by": stage.kube.namespace}}});
    let ask = || async {
        // An operator that is still stopping may remove the label once more.
        stage.kube.patch("stores.undb.io", pod, &label).await?;
        let answer = stage.kube.evict(pod, true).await?.text();
        Ok(if answer.contains(by_policy) { Ok(()) } else { Err(answer) })
    };
    stage.kube.until("the admission policy refuses the eviction of a store", WAIT, ask).await
}
