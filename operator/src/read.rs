//! Reads objects of ours, also those that a newer version wrote.
//!
//! ```text
//! a field that this version does not know     kept, handed on, and told once a change
//! a value that it cannot read                 this object stands still and says so; others go on
//! ```
//! Watches read metadata only (`scope`), so that no object can end the watch of its kind.

use crate::apply::Object;
use crate::conditions::{self, Condition};
use crate::ctx::Ctx;
use crate::error::{Error, Result};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition as ApiCondition;
use kube::api::{ApiResource, DynamicObject, ListParams, Patch, PatchParams};
use kube::core::PartialObjectMeta;
use kube::runtime::events::EventType;
use kube::{Api, ResourceExt};
use serde_json::{Value, json};
use undb_crd::{ControlPlane, crds};

/// An object with nothing but its metadata, which every version reads alike.
pub type Named<K> = PartialObjectMeta<K>;

/// Fields of a newer version: their path from the root, and their value.
pub type Newer = Vec<(Vec<String>, Value)>;

/// An object as this version reads it, and what else stands in it.
#[derive(Clone, Debug)]
pub struct Read<K> {
    pub object: K,
    pub newer: Newer,
}

/// One object, from the API server itself. None: it is not there.
pub async fn read<K: Object>(ctx: &Ctx, namespace: &str, name: &str) -> Result<Option<Read<K>>> {
    let resource = ApiResource::erase::<K>(&());
    let api: Api<DynamicObject> = Api::namespaced_with(ctx.client.clone(), namespace, &resource);
    let Some(found) = api.get_opt(name).await? else { return Ok(None) };
    // Not as a `K` at once: what a newer version wrote may not be one, and its status must say so.
    let raw = serde_json::to_value(&found).map_err(kube::Error::SerdeError)?;
    let newer: Newer =
        crds::unknown(&resource.kind, &raw).into_iter().map(|field| (field.path, field.value)).collect();
    match serde_json::from_value::<K>(raw.clone()) {
        Ok(object) => {
            if !newer.is_empty() && is_changed(&raw) {
                warn_of_newer(ctx, &object, &newer).await;
            }
            Ok(Some(Read { object, newer }))
        }
        Err(error) => {
            let problem = format!(
                "this version of the operator cannot parse the object: {error}; upgrade the \
                 operator, or use only values that it supports"
            );
            let error = Error::invalid("spec", problem);
            report(ctx, &api, &raw, &error).await;
            Err(error)
        }
    }
}

/// Since a pass reported on it.
fn is_changed(raw: &Value) -> bool {
    raw["metadata"]["generation"] != raw["status"]["observedGeneration"]
}

async fn warn_of_newer<K: Object>(ctx: &Ctx, object: &K, newer: &Newer) {
    let names: Vec<String> = newer.iter().map(|(path, _)| path.join(".")).collect();
    let note = format!(
        "{}: unknown to this version of the operator; preserved, but ignored until the operator is upgraded",
        names.join(", ")
    );
    tracing::warn!(object = object.name_any(), fields = ?names, "unknown fields; upgrade the operator");
    ctx.event(object, EventType::Warning, "UnknownFields", note).await;
}

/// Its other conditions and the rest of its status stay as they are.
async fn report(ctx: &Ctx, api: &Api<DynamicObject>, raw: &Value, error: &Error) {
    let before: Vec<ApiCondition> =
        serde_json::from_value(raw["status"]["conditions"].clone()).unwrap_or_default();
    let generation = raw["metadata"]["generation"].as_i64();
    let mut now = before.clone();
    for condition in [
        Condition::new("Ready", false, error.reason(), error.to_string()),
        Condition::new("Reconciling", false, error.reason(), error.to_string()),
        Condition::new("Stalled", true, error.reason(), error.to_string()),
    ] {
        conditions::set(&mut now, condition, generation, ctx.clock.now_ms());
    }
    if now == before {
        return;
    }
    // Merged, not applied: an apply would remove what it does not name, which is the rest of the status.
    let body = json!({"metadata": {"uid": raw["metadata"]["uid"]}, "status": {"conditions": now}});
    let name = raw["metadata"]["name"].as_str().unwrap_or_default();
    if let Err(error) = api.patch_status(name, &PatchParams::default(), &Patch::Merge(&body)).await {
        tracing::debug!(%error, "status not written");
    }
}

/// Which ControlPlane a reference, or its absence, means.
pub async fn control_plane(ctx: &Ctx, namespace: &str, reference: Option<&str>) -> Result<ControlPlane> {
    let name = match reference {
        Some(name) => name.to_owned(),
        None => default_control_plane(ctx, namespace).await?,
    };
    let found = crate::apply::api::<ControlPlane>(ctx, namespace).get_opt(&name).await?;
    found.ok_or_else(|| no_control_plane(namespace, &name))
}

/// Returns the name of the oldest ControlPlane, so that a second one in the namespace takes over nothing.
pub async fn default_control_plane(ctx: &Ctx, namespace: &str) -> Result<String> {
    let all = named::<ControlPlane>(ctx, namespace).await?;
    let age = |found: &&Named<ControlPlane>| (found.creation_timestamp(), found.name_any());
    Ok(all.iter().min_by_key(age).map_or_else(|| "undb".into(), ResourceExt::name_any))
}

/// Accesses the objects of a kind as JSON, which cannot fail on what a newer version wrote. `None` means all namespaces.
pub fn untyped<K: Object>(ctx: &Ctx, namespace: Option<&str>) -> Api<DynamicObject> {
    let resource = ApiResource::erase::<K>(&());
    match namespace {
        Some(namespace) => Api::namespaced_with(ctx.client.clone(), namespace, &resource),
        None => Api::all_with(ctx.client.clone(), &resource),
    }
}

pub fn no_control_plane(namespace: &str, name: &str) -> Error {
    Error::Missing {
        what: "ControlPlane",
        name: format!("{namespace}/{name}"),
        remedy: "create it, or name another one in spec.controlPlaneRef".into(),
    }
}

/// The objects of a kind in a namespace, without what a newer version may have written into them.
pub async fn named<K: Object>(ctx: &Ctx, namespace: &str) -> Result<Vec<Named<K>>> {
    let api: Api<Named<K>> = Api::namespaced(ctx.client.clone(), namespace);
    Ok(api.list(&ListParams::default()).await?.items)
}

/// As a watch hands an object to a reconcile.
#[cfg(test)]
pub fn by_name<K: Object>(object: &K) -> std::sync::Arc<Named<K>> {
    use kube::core::PartialObjectMetaExt;
    std::sync::Arc::new(object.meta().clone().into_response_partial())
}
