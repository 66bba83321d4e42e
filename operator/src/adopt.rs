//! Gives objects their owner back after `kubectl delete --cascade=orphan`, or after a restore with new UIDs.
//!
//! Only one object of a kind and name exists in a namespace. A reference to that kind and name with another UID is
//! therefore a reference to an owner that no longer exists.
//!
//! Never: adopts an object that is being deleted or has any other owner, or adopts for an owner that is being deleted.

use crate::apply::{self, FIELD_MANAGER, Object, api};
use crate::ctx::Ctx;
use crate::error::{Error, Result};
use crate::workload::{CONTAINER, LABEL_CONTROL_PLANE};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams};
use kube::core::Status;
use kube::{Api, ResourceExt};
use serde_json::json;

pub fn is_owned_by<K: Object>(object: &K, owner: &OwnerReference) -> bool {
    object.owner_references().iter().any(|found| found.uid == owner.uid)
}

/// Returns an owner of the object that is neither `owner` nor a predecessor with its name.
pub fn other_owner<'a, K: Object>(object: &'a K, owner: &OwnerReference) -> Option<&'a OwnerReference> {
    let group = |of: &OwnerReference| of.api_version.split_once('/').map(|(group, _)| group.to_owned());
    let is_other = |found: &&OwnerReference| {
        found.kind != owner.kind || found.name != owner.name || group(found) != group(owner)
    };
    object.owner_references().iter().find(is_other)
}

/// Whether `owner` should adopt the object. The caller has checked the object's labels.
pub fn is_orphan<K: Object>(object: &K, owner: &OwnerReference) -> bool {
    object.meta().deletion_timestamp.is_none()
        && !is_owned_by(object, owner)
        && other_owner(object, owner).is_none()
}

/// Makes `owner` the only owner of an orphan. An object that has changed since it was read waits for the next pass.
///
/// Fails like [`require_owner`].
pub async fn adopt<K: Object>(ctx: &Ctx, object: &K, owner: &OwnerReference) -> Result<()> {
    if !is_orphan(object, owner) {
        return Ok(());
    }
    let namespace = apply::namespace(object)?;
    Box::pin(require_owner(ctx, &namespace, owner)).await?;
    let (name, objects) = (object.name_any(), api::<K>(ctx, &namespace));
    let body =
        json!({"metadata": {"resourceVersion": object.resource_version(), "ownerReferences": [owner]}});
    let params = PatchParams { field_manager: Some(FIELD_MANAGER.into()), ..PatchParams::default() };
    let patched = objects.patch(&name, &params, &Patch::Merge(&body)).await;
    match patched.map_err(|error| Error::of_write::<K>(&name, error)) {
        Err(error) if error.is_not_found() || error.is_conflict() => Ok(()),
        outcome => outcome.map(|_| ()),
    }
}

/// Fails with a conflict, which ends the pass, if an owner that was read earlier has gone or is being deleted.
///
/// IMPORTANT: call this after the orphans were read. They may be the result of a deletion that began during this pass, and
/// the garbage collector would delete them if they got their owner back.
pub async fn require_owner(ctx: &Ctx, namespace: &str, owner: &OwnerReference) -> Result<()> {
    let (group, version) = owner.api_version.split_once('/').unwrap_or(("", owner.api_version.as_str()));
    let kind = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, &owner.kind));
    let owners: Api<DynamicObject> = Api::namespaced_with(ctx.client.clone(), namespace, &kind);
    let now = owners.get_opt(&owner.name).await?.map(|now| now.metadata);
    if now.is_some_and(|now| now.uid.as_ref() == Some(&owner.uid) && now.deletion_timestamp.is_none()) {
        return Ok(());
    }
    let message = format!("{} {} was deleted while it was being reconciled", owner.kind, owner.name);
    Err(kube::Error::Api(Status::failure(&message, "Conflict").with_code(409).boxed()).into())
}

/// Returns whether [`require_owner`] succeeds for this owner.
pub async fn can_adopt<K: Object>(ctx: &Ctx, owner: &K) -> Result<bool> {
    let (namespace, reference) = (apply::namespace(owner)?, apply::owner_reference(owner)?);
    match require_owner(ctx, &namespace, &reference).await {
        Err(error) if error.is_conflict() => Ok(false),
        outcome => outcome.map(|()| true),
    }
}

/// Returns the image of a workload that a former resource has left behind, so that its Pods keep that image.
pub async fn running_image<K: Object>(ctx: &Ctx, namespace: &str, name: &str) -> Result<Option<String>> {
    let found = api::<K>(ctx, namespace).get_opt(name).await?;
    let ours = json!(found.filter(|workload| workload.labels().contains_key(LABEL_CONTROL_PLANE)));
    let mut containers = ours["spec"]["template"]["spec"]["containers"].as_array().into_iter().flatten();
    Ok(containers
        .find(|container| container["name"] == CONTAINER)
        .and_then(|own| own["image"].as_str())
        .map(String::from))
}
