//! The optional parts of a ControlPlane, each a Deployment with a Service: the planner, and the link processes.
//!
//! No other part depends on them. They are therefore updated after all others, and neither their Pods nor their errors count
//! towards the conditions of the ControlPlane. They have no PodDisruptionBudget, so they never delay the drain of a node.

use super::build;
use super::desired::Desired;
use crate::apply::{self, Object, api, apply_if_changed, keep, owner_reference};
use crate::config;
use crate::ctx::Ctx;
use crate::error::Result;
use crate::workload::{
    Replicas, Role, deployment, expose, mount_site_secrets, names, narrow, network_policy, progress, refusal,
    selector, selector_text, service,
};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Service};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::ResourceExt;
use kube::api::{DeleteParams, ListParams, Preconditions};
use kube::runtime::events::EventType;
use undb_crd::ControlPlane;

const LINK_REPLICAS: u32 = 2;

/// Creates, updates or removes these parts. A change waits until `are_others_done`. A failure becomes an event.
pub(super) async fn reconcile(ctx: &Ctx, parent: &ControlPlane, desired: &Desired, are_others_done: bool) {
    let spec = &parent.spec;
    for (role, is_wanted, reason) in [
        (Role::Planner, spec.planner.is_some(), "PlannerFailed"),
        (Role::Link, spec.link.is_some(), "LinkFailed"),
    ] {
        let outcome = match is_wanted {
            true => Box::pin(deploy(ctx, parent, desired, role, are_others_done)).await,
            false => Box::pin(remove_all(ctx, parent, desired, role)).await,
        };
        match outcome {
            Ok(()) => {}
            Err(error) if error.needs_a_person() => {
                ctx.event(parent, EventType::Warning, reason, error.to_string()).await
            }
            Err(error) => {
                tracing::warn!(%error, control_plane = parent.name_any(), role = role.component(), "cannot reconcile a part")
            }
        }
    }
}

async fn deploy(
    ctx: &Ctx,
    parent: &ControlPlane,
    desired: &Desired,
    role: Role,
    are_others_done: bool,
) -> Result<()> {
    let (instance, owner) = (&desired.instance, owner_reference(parent)?);
    let existing = apply::get_ours(ctx, &deployment(instance, role, Default::default(), Replicas(0))).await?;
    let desired =
        &desired.for_workload(role, existing.as_ref().and_then(|found| Some(&found.spec.as_ref()?.template)));
    let mut front = service(instance, role, selector(instance, role));
    let mut policy = network_policy(instance, role);
    narrow(&mut policy, instance, role, &parent.spec.network_policy, &ctx.settings.namespace)?;
    let config_map = config::config_map(instance, role, &desired.config(role, ""), Some(owner.clone()));
    let config_name = config_map.name_any();
    let (mut template, mut replicas) = (build::template(desired, role, "", &config_name)?, 1);
    if role == Role::Link {
        let link = &desired.link;
        mount_site_secrets(&mut template, &link.secret_names);
        replicas = link.replicas.unwrap_or(LINK_REPLICAS);
        expose(&mut front, link.service_type, &link.service_annotations, &link.service)?;
    }
    let mut wanted = deployment(instance, role, template, Replicas(replicas));
    for metadata in [&mut front.metadata, &mut policy.metadata, &mut wanted.metadata] {
        metadata.owner_references = Some(vec![owner.clone()]);
    }
    keep(ctx, front).await?;
    keep(ctx, policy).await?;
    keep(ctx, config_map).await?;

    let is_current = existing.is_some() && !apply::stamped(wanted.clone(), existing.as_ref()).1;
    if are_others_done || is_current || existing.is_none() {
        apply_if_changed(ctx, wanted, existing.as_ref()).await?;
    }
    let Some(existing) = existing.filter(|_| is_current) else { return Ok(()) };
    if progress(&existing).is_done {
        let maps = api::<ConfigMap>(ctx, &instance.namespace).list(&of_role(desired, role)).await?.items;
        if maps.len() > 1 {
            let pods = api::<Pod>(ctx, &instance.namespace).list(&of_role(desired, role)).await?.items;
            for name in config::unused(&maps, &config_name, &pods, &[]) {
                remove::<ConfigMap>(ctx, parent, &name).await?;
            }
        }
    }
    refusal(&existing).map_or(Ok(()), Err)
}

/// Their state stays in system tables, so later Pods continue from it.
async fn remove_all(ctx: &Ctx, parent: &ControlPlane, desired: &Desired, role: Role) -> Result<()> {
    let name = names::service_name(&desired.instance.name, role);
    // The Service is created first and removed last, so one of these two exists for as long as anything is left.
    let has_pods = remove::<Deployment>(ctx, parent, &name).await?;
    if !has_pods && owned::<Service>(ctx, parent, &name).await?.is_none() {
        return Ok(());
    }
    remove::<NetworkPolicy>(ctx, parent, &name).await?;
    for map in api::<ConfigMap>(ctx, &desired.instance.namespace).list(&of_role(desired, role)).await?.items {
        remove::<ConfigMap>(ctx, parent, &map.name_any()).await?;
    }
    remove::<Service>(ctx, parent, &name).await.map(drop)
}

fn of_role(desired: &Desired, role: Role) -> ListParams {
    ListParams::default().labels(&selector_text(&selector(&desired.instance, role)))
}

async fn owned<K: Object>(ctx: &Ctx, parent: &ControlPlane, name: &str) -> Result<Option<K>> {
    let found = api::<K>(ctx, &apply::namespace(parent)?).get_opt(name).await?;
    let is_owned = |found: &K| {
        found.owner_references().iter().any(|owner| Some(&owner.uid) == parent.metadata.uid.as_ref())
    };
    Ok(found.filter(is_owned))
}

/// Deletes an object if the ControlPlane owns it, and returns whether it did.
async fn remove<K: Object>(ctx: &Ctx, parent: &ControlPlane, name: &str) -> Result<bool> {
    let Some(found) = owned::<K>(ctx, parent, name).await? else { return Ok(false) };
    let same = Preconditions { uid: found.uid(), resource_version: None };
    api::<K>(ctx, &apply::namespace(parent)?)
        .delete(name, &DeleteParams::background().preconditions(same))
        .await?;
    Ok(true)
}
