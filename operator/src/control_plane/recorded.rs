//! Keeps the choices in a ControlPlane's status when that status is lost, as after an orphaning deletion or a restore.
//!
//! Without them, the operator would release the hold on the cluster level, or stop members that still vote. The
//! members' Service keeps a copy, because it survives whenever the Pods do.

use super::desired::{Desired, MEMBERS};
use crate::adopt;
use crate::apply::api;
use crate::ctx::Ctx;
use crate::driver::Subject;
use crate::error::Result;
use crate::workload::{LABEL_CONTROL_PLANE, Role, names};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Service;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};
use undb_crd::{ControlPlane, UpgradeStatus};

/// On the members' Service: [`Choices`] as JSON.
const CHOICES: &str = "undb.io/recorded-status";

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Choices {
    upgrade: Option<UpgradeStatus>,
    metadata_replicas: Option<u32>,
    metadata_shrinking_to: Option<u32>,
}

/// Writes the choices into the Service that is about to be applied.
pub(super) fn record(service: &mut Service, parent: &ControlPlane, desired: &Desired) {
    let choices = Choices {
        upgrade: desired.upgrade.clone().map(|upgrade| UpgradeStatus { message: String::new(), ..upgrade }),
        metadata_replicas: Some(desired.members),
        metadata_shrinking_to: parent.status.as_ref().and_then(|status| status.metadata_shrinking_to),
    };
    service.annotations_mut().insert(CHOICES.into(), serde_json::json!(choices).to_string());
}

/// Copies the image and the recorded choices into a ControlPlane that has made none yet.
pub(super) async fn inherit(ctx: &Ctx, subject: &mut Subject<ControlPlane>) -> Result<()> {
    if subject.object.status.as_ref().is_some_and(|status| status.image.is_some()) {
        return Ok(());
    }
    let (namespace, name) = (&subject.namespace, names::service_name(&subject.name, Role::Meta));
    let Some(image) = adopt::running_image::<StatefulSet>(ctx, namespace, &name).await? else {
        return Ok(());
    };
    let service = api::<Service>(ctx, namespace).get_opt(&name).await?;
    let ours = service.filter(|service| service.labels().contains_key(LABEL_CONTROL_PLANE));
    let recorded = ours.and_then(|service| serde_json::from_str(service.annotations().get(CHOICES)?).ok());
    let mut choices: Choices = recorded.unwrap_or_default();
    // An earlier operator has recorded nothing.
    if choices.metadata_replicas.is_none() {
        let set = api::<StatefulSet>(ctx, namespace).get_opt(&name).await?;
        choices.metadata_replicas = set.and_then(|set| u32::try_from(set.spec?.replicas?).ok());
    }
    let status = subject.object.status.get_or_insert_default();
    status.image = Some(image);
    status.upgrade = choices.upgrade;
    status.metadata_replicas = choices.metadata_replicas.filter(|count| MEMBERS.contains(count));
    status.metadata_shrinking_to = choices.metadata_shrinking_to.filter(|count| MEMBERS.contains(count));
    Ok(())
}
