//! Reads the objects that an approved plan changes, and starts its next step if that is due.

use crate::apply::{self, FIELD_MANAGER, api};
use crate::control::ControlApi;
use crate::ctx::Ctx;
use crate::driver::Subject;
use crate::error::{Error, Result};
use crate::read;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use undb_crd::{Plan, StoreCluster, Table, TableMigration};
use undb_planner::{Action, Decision, MigrationState, Move, Specs, StoredPlan, TableSpec, next_step};
use undb_proto::v1::change_plan_request::Change;
use undb_spec::MigrationPhase;

pub(super) async fn advance(
    ctx: &Ctx,
    subject: &Subject<Plan>,
    control: &dyn ControlApi,
    plan: &StoredPlan,
) -> Result<()> {
    let record = async |decision: &Decision| match plan.report(decision) {
        Some(progress) => control.change_plan(plan.name(), Change::Progress(progress)).await,
        None => Ok(()),
    };
    // The order matters: what is read later must not be older than the progress.
    let progress = plan.progress(migrations(ctx, subject, plan).await?);
    let (specs, store_clusters) = specs(ctx, subject, plan).await?;
    let usage = (&control.read_usage().await?).into();
    let decision = next_step(&plan.spec.proposal, &progress, &usage, &specs);
    record(&decision).await?;
    let Decision::Start { step } = decision else { return Ok(()) };
    match &plan.spec.proposal.steps[step].action {
        Action::Scale(scale) => {
            let Some(found) = store_clusters.get(&scale.store_cluster) else { return Ok(()) };
            set_replicas(ctx, found, scale.to).await?;
        }
        Action::Move(change) => apply::create(ctx, &migration(subject, plan, step, change)?).await?,
    }
    record(&Decision::Running { step }).await
}

/// Changes exactly the version that was read, so a concurrent edit is never overwritten.
async fn set_replicas(ctx: &Ctx, found: &StoreCluster, replicas: u32) -> Result<()> {
    let metadata = json!({"uid": found.uid(), "resourceVersion": found.resource_version()});
    let body = json!({"metadata": metadata, "spec": {"replicas": replicas}});
    let params = PatchParams { field_manager: Some(FIELD_MANAGER.into()), ..PatchParams::default() };
    let (name, store_clusters) = (found.name_any(), api::<StoreCluster>(ctx, &apply::namespace(found)?));
    let patched = store_clusters.patch(&name, &params, &Patch::Merge(&body)).await;
    patched.map(drop).map_err(|error| Error::of_write::<StoreCluster>(&name, error))
}

fn migration(
    subject: &Subject<Plan>,
    plan: &StoredPlan,
    step: usize,
    change: &Move,
) -> Result<TableMigration> {
    let metadata = super::child_metadata(&subject.object, &plan.migration_name(step))?;
    Ok(TableMigration { metadata, spec: change.migration(), status: None })
}

async fn migrations(
    ctx: &Ctx,
    subject: &Subject<Plan>,
    plan: &StoredPlan,
) -> Result<BTreeMap<usize, MigrationState>> {
    let mut states = BTreeMap::new();
    for (step, change) in Vec::from_iter(plan.started_moves()) {
        let Some(found) = apply::get_ours(ctx, &migration(subject, plan, step, change)?).await? else {
            continue;
        };
        // Pending is the operator's own phase, for a migration that the control plane does not have yet.
        let phase = found
            .status
            .and_then(|status| serde_json::from_value::<MigrationPhase>(status.phase?.into()).ok());
        states.insert(step, phase.map_or(MigrationState::Running, MigrationState::from));
    }
    Ok(states)
}

/// Reads the StoreClusters and Tables that the steps name. One that is being deleted, or that belongs to another ControlPlane,
/// counts as absent.
async fn specs(
    ctx: &Ctx,
    subject: &Subject<Plan>,
    plan: &StoredPlan,
) -> Result<(Specs, BTreeMap<String, StoreCluster>)> {
    let (mut wanted, mut specs, mut store_clusters) = (BTreeSet::new(), Specs::default(), BTreeMap::new());
    for step in &plan.spec.proposal.steps {
        match &step.action {
            Action::Scale(scale) => _ = wanted.insert(&scale.store_cluster),
            Action::Move(change) => {
                wanted.insert(&change.to);
                if let Some(table) = api::<Table>(ctx, &subject.namespace).get_opt(&change.table).await?
                    && table.metadata.deletion_timestamp.is_none()
                    && crate::table::team::namespace_of(&table).is_none()
                    && is_same_cluster(
                        ctx,
                        subject,
                        table.spec.control_plane_ref.as_ref().map(|named| named.name.as_str()),
                    )
                    .await?
                {
                    let store_clusters = table.spec.planning.unwrap_or_default().store_clusters;
                    specs.tables.insert(change.table.clone(), TableSpec { store_clusters });
                }
            }
        }
    }
    for name in wanted {
        if let Some(found) = api::<StoreCluster>(ctx, &subject.namespace).get_opt(name).await?
            && found.metadata.deletion_timestamp.is_none()
            && is_same_cluster(
                ctx,
                subject,
                found.spec.control_plane_ref.as_ref().map(|named| named.name.as_str()),
            )
            .await?
        {
            specs.store_clusters.insert(name.clone(), (&found.spec).into());
            store_clusters.insert(name.clone(), found);
        }
    }
    Ok((specs, store_clusters))
}

async fn is_same_cluster(ctx: &Ctx, subject: &Subject<Plan>, reference: Option<&str>) -> Result<bool> {
    let name = match reference {
        Some(reference) => reference.to_owned(),
        None => read::control_plane(ctx, &subject.namespace, None).await?.name_any(),
    };
    Ok(name == subject.control_plane()?.name_any())
}
