//! Plan: shows the capacity plans of a control plane, passes approvals on, and carries out the approved plan.
//!
//! ```text
//! metadata --mirror--> Plan --approved, cancelled--> metadata --next_step--> StoreCluster.spec.replicas, TableMigration
//! ```
//! Metadata has the steps and the progress, so a pass that is cut off anywhere neither repeats nor skips a step. A step only
//! edits what an administrator would edit. Stores therefore stop only through the availability gate, as always.
//!
//! Plans are metadata records, and the Plan resource only mirrors them. Approvals from `kubectl`, the CLI, the console and
//! the policy then meet in one state machine, with one audit log, and plans also work without Kubernetes. The operator passes
//! an approval on only if the resource's steps equal the record's.

mod execute;
pub mod mirror;
mod reconcile;
#[cfg(test)]
mod tests;

use crate::apply::{FIELD_MANAGER, owner_reference};
use crate::control::ControlApi;
use crate::error::{Error, Result};
use crate::workload::{LABEL_COMPONENT, LABEL_MANAGED_BY};
use kube::api::ObjectMeta;
use kube::{Resource, ResourceExt};
use undb_planner::StoredPlan;
use undb_sdk::ErrorCode;

/// The controller of this kind.
pub struct Plans;

/// Returns the plan of this name, or all plans if the name is empty.
async fn stored(control: &dyn ControlApi, name: &str) -> Result<Vec<StoredPlan>> {
    let objects = match control.get("plans", name, "").await {
        // A control plane of an older release does not know the kind.
        Err(Error::Control(error))
            if [ErrorCode::NotFound, ErrorCode::InvalidArgument].contains(&error.code()) =>
        {
            Vec::new()
        }
        objects => objects?,
    };
    let unreadable = |error| {
        Error::Fatal(format!("cannot parse a plan from the control plane: {error}; upgrade the operator"))
    };
    objects.iter().map(|json| serde_json::from_str(json).map_err(unreadable)).collect()
}

/// Returns the metadata of a Plan or of a step's TableMigration, which is deleted with its owner.
fn child_metadata<K: Resource<DynamicType = ()>>(owner: &K, name: &str) -> Result<ObjectMeta> {
    let labels = [
        ("app.kubernetes.io/instance", owner.name_any()),
        (LABEL_COMPONENT, "plan".into()),
        (LABEL_MANAGED_BY, FIELD_MANAGER.into()),
    ];
    Ok(ObjectMeta {
        name: Some(name.into()),
        namespace: owner.namespace(),
        labels: Some(labels.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()),
        owner_references: Some(vec![owner_reference(owner)?]),
        ..ObjectMeta::default()
    })
}
