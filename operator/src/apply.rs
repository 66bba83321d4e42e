//! Writes: server-side apply with one field manager, owners, hashes, and a status only when it changed.
//!
//! Never: changes or adopts an object that only has the name of one of ours (`check_ours`).

use crate::backup::LABEL_SCHEDULE;
use crate::ctx::Ctx;
use crate::drift::has_drifted;
use crate::error::{Error, Result};
use crate::workload::{LABEL_COMPONENT, LABEL_STORE};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::{Api, Patch, PatchParams, PostParams};
use kube::core::NamespaceResourceScope;
use kube::{Resource, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::fmt::Debug;

/// Who owns the fields that we write.
pub const FIELD_MANAGER: &str = "undb-operator";
/// On children: the hash of what was applied, so that what has not changed is not written.
pub const APPLIED_HASH: &str = "undb.io/applied-hash";

/// Namespaced objects of a type that is known when compiling.
pub trait Object:
    Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned + Serialize
{
}
impl<K> Object for K where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + Clone
        + Debug
        + DeserializeOwned
        + Serialize
{
}

/// The objects of a kind in a namespace, read and written without a cache.
pub fn api<K: Object>(ctx: &Ctx, namespace: &str) -> Api<K> {
    Api::namespaced(ctx.client.clone(), namespace)
}

/// Where an object is; ours all have a namespace.
pub fn namespace<K: Resource>(object: &K) -> Result<String> {
    object.meta().namespace.clone().ok_or_else(|| Error::invalid("metadata.namespace", "is missing"))
}

/// The labels that say which resource an object was created for, and as what. Every release has set them.
const IDENTITY: [&str; 4] = ["app.kubernetes.io/instance", LABEL_COMPONENT, LABEL_STORE, LABEL_SCHEDULE];

fn identity<K: Object>(object: &K) -> impl Iterator<Item = (&String, &String)> {
    IDENTITY.iter().filter_map(|key| object.labels().get_key_value(*key))
}

/// Whether `found` was created as `wanted`: it has the same identifying labels, or the same owner.
///
/// Labels are enough because volumes, keys and the cluster's id outlive their resource and have no owner.
pub fn is_ours<K: Object>(found: &K, wanted: &K) -> bool {
    let has_labels = identity(wanted).next().is_some()
        && identity(wanted).all(|(key, value)| found.labels().get(key) == Some(value));
    let is_owner = |owner: &OwnerReference| found.owner_references().iter().any(|o| o.uid == owner.uid);
    has_labels || wanted.owner_references().iter().any(is_owner)
}

/// Fails with [`Error::NotOurs`] unless `found`, which has the name of `wanted`, is ours.
pub fn check_ours<K: Object>(found: &K, wanted: &K) -> Result<()> {
    if is_ours(found, wanted) {
        return Ok(());
    }
    let labels: Vec<String> = identity(wanted).map(|(key, value)| format!("{key}={value}")).collect();
    Err(Error::NotOurs { kind: K::kind(&()).into_owned(), name: found.name_any(), labels: labels.join(" ") })
}

/// Reads the object that has the name of `wanted`, and fails if it is not ours.
pub async fn get_ours<K: Object>(ctx: &Ctx, wanted: &K) -> Result<Option<K>> {
    let found = api::<K>(ctx, &namespace(wanted)?).get_opt(&wanted.name_any()).await?;
    found.as_ref().map_or(Ok(()), |found| check_ours(found, wanted))?;
    Ok(found)
}

/// Creates the object. One that exists already counts as created only if it is ours.
pub async fn create<K: Object>(ctx: &Ctx, object: &K) -> Result<()> {
    let params = PostParams { field_manager: Some(FIELD_MANAGER.into()), dry_run: false };
    let created = api::<K>(ctx, &namespace(object)?).create(&params, &labelled(ctx, object.clone())).await;
    match created.map_err(|error| Error::of_write::<K>(&object.name_any(), error)) {
        // If it has gone in the meantime, the conflict makes the caller look again.
        Err(error) if error.is_conflict() => get_ours(ctx, object).await?.map(|_| ()).ok_or(error),
        outcome => outcome.map(|_| ()),
    }
}

/// Makes the object what is given, and takes over the fields that it names. Fails if it is not ours.
pub async fn server_side_apply<K: Object>(ctx: &Ctx, object: &K) -> Result<K> {
    get_ours(ctx, object).await?;
    force_apply(ctx, &labelled(ctx, object.clone())).await
}

/// Adds the common labels that the operator was started with.
pub fn labelled<K: Object>(ctx: &Ctx, mut object: K) -> K {
    for (key, value) in &ctx.settings.platform.common_labels {
        object.labels_mut().entry(key.clone()).or_insert_with(|| value.clone());
    }
    object
}

async fn force_apply<K: Object>(ctx: &Ctx, object: &K) -> Result<K> {
    let mut body = serde_json::to_value(object).map_err(kube::Error::SerdeError)?;
    body["apiVersion"] = Value::String(K::api_version(&()).into_owned());
    body["kind"] = Value::String(K::kind(&()).into_owned());
    let params = PatchParams::apply(FIELD_MANAGER).force();
    let patch = Patch::Apply(&body);
    let name = object.name_any();
    let applied = api::<K>(ctx, &namespace(object)?).patch(&name, &params, &patch).await;
    applied.map_err(|error| Error::of_write::<K>(&name, error))
}

/// The same, but nothing is written when `existing` was made from the same content and has not drifted.
pub async fn apply_if_changed<K: Object>(ctx: &Ctx, object: K, existing: Option<&K>) -> Result<()> {
    existing.map_or(Ok(()), |found| check_ours(found, &object))?;
    let (object, is_new) = stamped(object, existing);
    let object = labelled(ctx, object);
    if !is_new && existing.is_some_and(|found| !has_drifted(found, &object)) {
        return Ok(());
    }
    // An apply would keep a reference that a restore has written, and an object cannot have two controllers.
    // It would also give an orphan back to an owner whose deletion began during this pass.
    if let (Some(found), [owner]) = (existing, object.owner_references()) {
        crate::adopt::adopt(ctx, found, owner).await?;
    }
    match force_apply(ctx, &object).await {
        // An apply keeps the list items of other managers, and one of those can clash with ours: a Service port whose
        // number was edited has the name of the port that is restored. A merge patch replaces whole lists.
        Err(Error::Refused { .. }) if !is_new => {
            let (name, whole) = (object.name_any(), json!(object));
            let body =
                json!({"metadata": {"uid": existing.and_then(ResourceExt::uid)}, "spec": whole["spec"]});
            let params = PatchParams { field_manager: Some(FIELD_MANAGER.into()), ..PatchParams::default() };
            let merged =
                api::<K>(ctx, &namespace(&object)?).patch(&name, &params, &Patch::Merge(&body)).await;
            merged.map_err(|error| Error::of_write::<K>(&name, error))?;
            force_apply(ctx, &object).await.map(|_| ())
        }
        outcome => outcome.map(|_| ()),
    }
}

/// The same, for an object that has not been read yet.
pub async fn keep<K: Object>(ctx: &Ctx, object: K) -> Result<()> {
    let existing = api::<K>(ctx, &namespace(&object)?).get_opt(&object.name_any()).await?;
    apply_if_changed(ctx, object, existing.as_ref()).await
}

/// The object with the hash of its content, and whether `existing` has another one.
pub fn stamped<K: Object>(mut object: K, existing: Option<&K>) -> (K, bool) {
    let wanted = hash(&object);
    let found = existing.and_then(|e| e.annotations().get(APPLIED_HASH));
    let is_new = found != Some(&wanted);
    object.annotations_mut().insert(APPLIED_HASH.into(), wanted);
    (object, is_new)
}

/// The controlling owner: children go with it, and its controller hears of them.
pub fn owner_reference<K: Resource<DynamicType = ()>>(parent: &K) -> Result<OwnerReference> {
    parent.controller_owner_ref(&()).ok_or_else(|| {
        Error::invalid("metadata.uid", "is missing: the object was not read from the API server")
    })
}

/// 16 hexadecimal digits of a content; the order of an object's fields does not matter.
pub fn hash(content: &impl Serialize) -> String {
    // A Value keeps its fields sorted.
    let value = serde_json::to_value(content).unwrap_or(Value::Null);
    format!("{:016x}", xxhash_rust::xxh3::xxh3_64(value.to_string().as_bytes()))
}

/// Writes the status if it differs from what the object was read with. True: it was written.
pub async fn patch_status<K: Object, S: Serialize>(
    ctx: &Ctx,
    object: &K,
    current: Option<&S>,
    status: &S,
) -> Result<bool> {
    let wanted = serde_json::to_value(status).map_err(kube::Error::SerdeError)?;
    let found = current.map(serde_json::to_value).transpose().map_err(kube::Error::SerdeError)?;
    if found.as_ref() == Some(&wanted) {
        return Ok(false);
    }
    let body = json!({
        "apiVersion": K::api_version(&()),
        "kind": K::kind(&()),
        // The uid, so that an object of the same name that came later does not get it.
        "metadata": {"name": object.name_any(), "uid": object.uid()},
        "status": wanted,
    });
    let params = PatchParams::apply(FIELD_MANAGER).force();
    let api = api::<K>(ctx, &namespace(object)?);
    api.patch_status(&object.name_any(), &params, &Patch::Apply(&body)).await?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::ConfigMap;

    fn config_map(key: &str) -> ConfigMap {
        let mut object = ConfigMap::default();
        object.meta_mut().name = Some("a".into());
        object.data = Some([(key.to_owned(), "1".to_owned())].into());
        object
    }

    #[test]
    fn what_was_applied_before_is_not_applied_again() {
        let (first, is_new) = stamped(config_map("a"), None);
        assert!(is_new);
        assert!(!stamped(config_map("a"), Some(&first)).1);
        assert!(stamped(config_map("b"), Some(&first)).1);
    }

    #[test]
    fn only_our_labels_or_our_owner_make_an_object_ours() {
        let with = |metadata: Value| -> ConfigMap {
            serde_json::from_value(json!({"metadata": metadata})).expect("a ConfigMap")
        };
        let labels =
            |component: &str| json!({"app.kubernetes.io/instance": "shop", LABEL_COMPONENT: component});
        let owners = |uid: &str| json!([{"apiVersion": "v1", "kind": "K", "name": "shop", "uid": uid}]);
        let wanted = with(json!({"labels": labels("meta"), "ownerReferences": owners("1")}));
        assert!(is_ours(&with(json!({"labels": labels("meta")})), &wanted));
        assert!(is_ours(&with(json!({"ownerReferences": owners("1")})), &wanted));
        assert!(!is_ours(&with(json!({"labels": labels("store"), "ownerReferences": owners("2")})), &wanted));
        assert!(!is_ours(&with(json!({})), &with(json!({}))));
        let theirs = with(json!({"name": "shop-x", "labels": {"app.kubernetes.io/instance": "shop"}}));
        let error = check_ours(&theirs, &wanted).expect_err("not ours");
        assert!(error.needs_a_person() && error.to_string().starts_with("ConfigMap shop-x already exists"));
    }

    #[test]
    fn a_hash_does_not_depend_on_the_order_of_fields() {
        assert_eq!(hash(&json!({"a": 1, "b": 2})), hash(&json!({"b": 2, "a": 1})));
        assert_ne!(hash(&json!({"a": 1})), hash(&json!({"a": 2})));
    }
}
