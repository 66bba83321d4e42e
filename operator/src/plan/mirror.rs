//! Creates a Plan for each plan of a control plane, and deletes the Plans that the control plane no longer keeps.

use crate::apply::{self, api};
use crate::ctx::Ctx;
use crate::error::Result;
use crate::read::{self, Named};
use crate::scope::{self, Scope};
use futures::StreamExt;
use kube::ResourceExt;
use kube::api::{DeleteParams, Preconditions};
use kube::runtime::controller::Action;
use kube::runtime::{Controller, watcher};
use std::sync::Arc;
use std::time::Duration;
use undb_crd::{ControlPlane, Plan};
use undb_planner::PlanSpec;
use undb_runtime::Shutdown;
use undb_spec::ControlPlaneRef;

/// Metadata cannot be watched from here.
const INTERVAL: Duration = Duration::from_secs(15);

/// Mirrors the plans of every ControlPlane until shutdown.
pub async fn run(ctx: Arc<Ctx>, shutdown: Shutdown) -> Result<()> {
    let one_scope = |namespace| {
        let (control_planes, shutdown) =
            (Scope::new(&ctx, namespace).named::<ControlPlane>(), shutdown.clone());
        let pass = |control_plane: Arc<Named<ControlPlane>>, ctx: Arc<Ctx>| async move {
            Box::pin(mirror(&ctx, &control_plane)).await.map(|()| Action::requeue(INTERVAL))
        };
        Controller::new(control_planes, watcher::Config::default())
            .graceful_shutdown_on(async move { shutdown.begun().await })
            .run(pass, |_, _, _| Action::requeue(INTERVAL), ctx.clone())
            .for_each(|done| async move {
                if let Err(error) = done {
                    tracing::warn!(?error, "cannot mirror capacity plans");
                }
            })
    };
    scope::each(&ctx, one_scope).await;
    Ok(())
}

pub(super) async fn mirror(ctx: &Ctx, control_plane: &Named<ControlPlane>) -> Result<()> {
    if control_plane.metadata.deletion_timestamp.is_some() {
        return Ok(());
    }
    let (namespace, name) = (apply::namespace(control_plane)?, control_plane.name_any());
    let stored = async { super::stored(ctx.control.connect(&namespace, &name).await?.as_ref(), "").await };
    // The status of the ControlPlane reports why it cannot be reached.
    let Ok(stored) = stored.await else { return Ok(()) };
    let existing = read::named::<Plan>(ctx, &namespace).await?;
    for plan in stored.iter().filter(|plan| existing.iter().all(|found| found.name_any() != plan.name())) {
        let spec =
            PlanSpec { control_plane_ref: Some(ControlPlaneRef { name: name.clone() }), ..plan.spec.clone() };
        let metadata = super::child_metadata(control_plane, plan.name())?;
        apply::create(ctx, &Plan { metadata, spec, status: None }).await?;
    }
    let is_dropped = |found: &&Named<Plan>| {
        found.owner_references().iter().any(|owner| Some(&owner.uid) == control_plane.metadata.uid.as_ref())
            && stored.iter().all(|plan| plan.name() != found.name_any())
    };
    for found in existing.iter().filter(is_dropped) {
        let same = DeleteParams::background()
            .preconditions(Preconditions { uid: found.uid(), resource_version: None });
        api::<Plan>(ctx, &namespace).delete(&found.name_any(), &same).await?;
    }
    Ok(())
}
