//! Connects a ControlPlane to the health verdict of cluster control.
//!
//! The operator retires a role when it removes the role's last Deployment, unless the role has also run elsewhere. It
//! recognizes its own processes by the environment variable `UNDB_MANAGED_BY`.

use crate::apply::api;
use crate::conditions::{Condition, Status};
use crate::control::ControlApi;
use crate::ctx::Ctx;
use crate::error::Result;
use crate::workload::{LABEL_COMPONENT, LABEL_CONTROL_PLANE, Role};
use k8s_openapi::api::apps::v1::Deployment;
use kube::ResourceExt;
use kube::api::ListParams;
use kube::runtime::events::EventType;
use undb_crd::ControlPlane;
use undb_proto::v1::HealthProblem;

/// These causes end without an administrator.
const TRANSIENT: [&str; 2] = ["maintenance", "starting"];
/// The roles that a user can remove. Access and the default group's routers are always needed.
const REMOVABLE: [Role; 5] = [Role::GroupRouting, Role::Proxy, Role::Graph, Role::Planner, Role::Link];
const SUBJECTS_MAX: usize = 5;

/// Returns the condition that follows from the verdict, or from its absence. It names only the subjects, because the
/// messages change every second.
pub(super) fn degraded(problems: Option<&[HealthProblem]>) -> Condition {
    let Some(problems) = problems else {
        let message = "cluster control does not answer, so the health of the cluster is unknown";
        return Condition::new("Degraded", Status::Unknown, "ControlPlaneUnreachable", message);
    };
    let lasting = problems.iter().filter(|problem| !TRANSIENT.contains(&problem.cause.as_str()));
    let subjects: Vec<&str> = lasting.take(SUBJECTS_MAX).map(|problem| problem.subject.as_str()).collect();
    if subjects.is_empty() {
        return Condition::new("Degraded", false, "AsExpected", "");
    }
    let message =
        format!("the cluster is not healthy ({}); `kubectl undb status` says why", subjects.join(", "));
    Condition::new("Degraded", true, "ClusterUnhealthy", message)
}

/// Tells cluster control to stop expecting the silent roles that only the operator has run, and no longer runs.
pub(super) async fn retire_removed_roles(
    ctx: &Ctx,
    namespace: &str,
    parent: &ControlPlane,
    control: &dyn ControlApi,
    problems: &[HealthProblem],
) -> Result<()> {
    let mut silent: Vec<&str> = problems.iter().map(|problem| problem.managed_role.as_str()).collect();
    silent.retain(|name| !name.is_empty());
    if silent.is_empty() {
        return Ok(());
    }
    let ours = ListParams::default().labels(&format!("{LABEL_CONTROL_PLANE}={}", parent.name_any()));
    let deployments = api::<Deployment>(ctx, namespace).list(&ours).await?.items;
    for name in silent.into_iter().filter(|name| is_removed(name, &deployments)) {
        control.delete("roles", name, false).await?;
        let note = format!("the cluster no longer expects the role {name}, because no Deployment runs it");
        ctx.event(parent, EventType::Normal, "RoleRetired", note).await;
    }
    Ok(())
}

/// `name` is `ROLE`, or `ROLE/GROUP` for a Router with tenants.
fn is_removed(name: &str, deployments: &[Deployment]) -> bool {
    let (role, group) = name.split_once('/').map_or((name, None), |(role, group)| (role, Some(group)));
    let Some(role) = REMOVABLE.into_iter().find(|known| known.argument() == role) else { return false };
    let of_role = |role: Role| {
        let has_role = move |found: &&Deployment| {
            found.labels().get(LABEL_COMPONENT).is_some_and(|component| component == role.component())
        };
        deployments.iter().filter(has_role)
    };
    let instance = |found: &Deployment| found.labels().get("app.kubernetes.io/instance").cloned();
    let group_of = |found: &Deployment| {
        let is_of_router = !matches!(role, Role::Planner | Role::Link);
        let has_tenants = of_role(Role::GroupRouting).any(|routing| instance(routing) == instance(found));
        instance(found).filter(|_| is_of_router && has_tenants)
    };
    let has_pods = |found: &Deployment| found.spec.as_ref().is_some_and(|spec| spec.replicas != Some(0));
    (role != Role::GroupRouting || group.is_some())
        && !of_role(role).any(|found| has_pods(found) && group_of(found).as_deref() == group)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::{Instance, Replicas, deployment};

    #[test]
    fn only_a_role_that_no_deployment_runs_is_removed() {
        let run = |name: &str, role, replicas| {
            let instance =
                Instance { namespace: "ns".into(), name: name.into(), control_plane: "undb".into() };
            deployment(&instance, role, Default::default(), Replicas(replicas))
        };
        let deployments = [
            run("shop", Role::GroupRouting, 1),
            run("shop", Role::Proxy, 1),
            run("shared", Role::Graph, 1),
            run("shared", Role::Proxy, 0),
            run("undb", Role::Planner, 1),
        ];
        let mut names = vec![
            "access",
            "router",
            "router/shop",
            "router/old",
            "proxy",
            "proxy/shop",
            "graph",
            "graph/shop",
            "planner",
            "link",
        ];
        names.retain(|name| is_removed(name, &deployments));
        assert_eq!(names, ["router/old", "proxy", "graph/shop", "link"]);
    }
}
