//! What a StoreCluster's spec comes to, once its ControlPlane is known: the image, the addresses, the
//! hash of what a Pod must be restarted for.

use super::volumes::{self, Sizes};
use crate::control_plane::upgrade;
use crate::error::{Error, Result};
use crate::workload::{DATA_VOLUME, Instance, Restart, Role, names, restart_hash};
use kube::ResourceExt;
use serde::Serialize;
use serde_json::Value;
use undb_crd::{ControlPlane, StoreCluster};
use undb_spec::{CacheTierSpec, EncryptionSpec, EngineSpec, ServerSettings, StorageSpec, is_default};

/// Resolved.
#[derive(Clone, Debug, PartialEq)]
pub struct Desired {
    pub instance: Instance,
    pub image: String,
    pub has_tls: bool,
    pub has_ipv6: bool,
    /// The user's, as JSON.
    pub resources: Option<Value>,
    pub pod_template: Option<Value>,
    pub storage: StorageSpec,
    /// The sizes in the spec when an operator first recorded them. Earlier releases allowed no others.
    pub initial_sizes: Sizes,
    pub encryption: Option<EncryptionSpec>,
    pub template_hash: String,
}

/// What of the spec ends in the configuration file.
#[derive(Serialize)]
struct Settings<'a> {
    engine: &'a EngineSpec,
    /// The initial size, so that volume growth does not change the hash.
    capacity: Option<u64>,
    control_plane: &'a str,
    /// Left out when unset, or stores from before it would restart. The other tiers can only grow.
    #[serde(skip_serializing_if = "Option::is_none")]
    cache: Option<&'a CacheTierSpec>,
    /// Another Secret is another volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    encryption: Option<&'a EncryptionSpec>,
    #[serde(skip_serializing_if = "Option::is_none")]
    restarted_at: Option<&'a String>,
    #[serde(skip_serializing_if = "is_default")]
    server: ServerSettings,
}

/// The image that is named or kept, else that of the ControlPlane. It is kept in the status, so that an
/// upgrade of the operator restarts nothing.
pub fn image(own: Option<String>, control_plane: &ControlPlane, default_image: &str) -> Result<String> {
    let status = || control_plane.status.as_ref().and_then(|status| status.image.clone());
    let found = own.or_else(status).or_else(|| control_plane.spec.image.clone());
    let found = found.or_else(|| control_plane.spec.database_image.clone());
    let found = found.unwrap_or_else(|| default_image.to_owned());
    if found.is_empty() {
        let problem = "is not set, and the operator was started without UNDB_IMAGE";
        return Err(Error::invalid("spec.image", problem));
    }
    Ok(found)
}

/// From the spec and its ControlPlane. Pure.
pub fn resolve(parent: &StoreCluster, control_plane: &ControlPlane, default_image: &str) -> Result<Desired> {
    let spec = &parent.spec;
    let kept = parent.status.as_ref().and_then(|s| s.image.clone());
    let due = upgrade::due_image(control_plane, upgrade::STORE_CLUSTER);
    crate::config::settings::check(Role::Store, &spec.settings)?;
    let image = image(spec.image.clone().or(due).or(kept), control_plane, default_image)?;
    let json = |value: serde_json::Result<Value>, field: &str| {
        value.map_err(|e| Error::invalid(field, e.to_string()))
    };
    let resources =
        spec.resources.as_ref().map(|r| json(serde_json::to_value(r), "spec.resources")).transpose()?;
    let pod_template =
        spec.pod_template.as_ref().map(|t| json(serde_json::to_value(t), "spec.podTemplate")).transpose()?;
    let control_plane_name = control_plane.name_any();
    let storage = spec.storage.clone().unwrap_or_default();
    let recorded = parent.status.as_ref().map(|status| status.initial_volume_bytes.clone());
    let initial_sizes =
        recorded.filter(|sizes| !sizes.is_empty()).unwrap_or_else(|| volumes::sizes(&storage));
    // By name, not by uid: a ControlPlane that is made again over the same data restarts no store.
    let settings = Settings {
        engine: &spec.engine,
        capacity: initial_sizes.get(DATA_VOLUME).copied(),
        control_plane: &control_plane_name,
        cache: storage.cache.as_ref(),
        encryption: spec.encryption.as_ref(),
        restarted_at: parent.annotations().get(crate::workload::ANNOTATION_RESTART),
        server: spec.settings.clone(),
    };
    let has_tls = control_plane.spec.tls.enabled;
    let template_hash = restart_hash(&Restart {
        image: &image,
        resources: resources.as_ref(),
        pod_template: pod_template.as_ref(),
        tls: has_tls,
        settings,
    });
    let instance = Instance {
        namespace: crate::apply::namespace(parent)?,
        name: parent.name_any(),
        control_plane: control_plane_name,
    };
    let encryption = spec.encryption.clone();
    Ok(Desired {
        instance,
        image,
        has_tls,
        has_ipv6: false,
        resources,
        pod_template,
        storage,
        initial_sizes,
        encryption,
        template_hash,
    })
}

impl Desired {
    /// Where the stores register.
    pub fn control_endpoint(&self) -> String {
        names::control_endpoint(&self.instance.control_plane, &self.instance.namespace)
    }

    /// The memory that a store's container may use.
    pub fn memory_bytes(&self) -> Option<u64> {
        let resources = crate::workload::parse_resources(self.resources.as_ref()?).ok()?;
        crate::workload::memory_limit_bytes(&resources)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_store_cluster_without_tiers_is_hashed_as_before_there_were_any() {
        let settings = Settings {
            engine: &EngineSpec::default(),
            capacity: None,
            control_plane: "undb",
            cache: None,
            encryption: None,
            restarted_at: None,
            server: ServerSettings::default(),
        };
        let before = r#"{"engine":{"type":"separated","separation":{"threshold":"1Ki"}},"capacity":null,"control_plane":"undb"}"#;
        assert_eq!(serde_json::to_string(&settings).expect("JSON"), before);
    }

    #[test]
    fn without_an_image_stores_begin_with_that_of_their_control_plane_and_keep_it() {
        let resolved = |status: serde_json::Value, image: Option<&str>, default_image: &str| {
            let parent = json!({"apiVersion": "undb.io/v1alpha1", "kind": "StoreCluster",
                "metadata": {"name": "main", "namespace": "ns"}, "spec": {"replicas": 3}, "status": status});
            let control_plane = json!({"apiVersion": "undb.io/v1alpha1", "kind": "ControlPlane",
                "metadata": {"name": "undb", "namespace": "ns"}, "spec": {}, "status": {"image": image}});
            let parent = serde_json::from_value(parent).expect("a StoreCluster");
            let control_plane = serde_json::from_value(control_plane).expect("a ControlPlane");
            resolve(&parent, &control_plane, default_image).map(|desired| desired.image)
        };
        let of = |status, image| resolved(status, Some(image), "undb:default").expect("a desired");
        assert_eq!(of(json!({}), "undb:2"), "undb:2");
        assert_eq!(of(json!({"image": "undb:2"}), "undb:3"), "undb:2");
        let refused = resolved(json!({}), None, "").expect_err("no Pod has an empty one");
        assert!(refused.to_string().contains("UNDB_IMAGE"), "{refused}");
    }

    #[test]
    fn a_control_plane_that_was_made_again_restarts_no_store() {
        let parent = json!({"apiVersion": "undb.io/v1alpha1", "kind": "StoreCluster",
            "metadata": {"name": "main", "namespace": "ns"}, "spec": {"replicas": 3}});
        let parent: StoreCluster = serde_json::from_value(parent).expect("a StoreCluster");
        let desired = |uid: &str| {
            let control_plane = json!({"apiVersion": "undb.io/v1alpha1", "kind": "ControlPlane",
                "metadata": {"name": "undb", "namespace": "ns", "uid": uid}, "spec": {}});
            let control_plane = serde_json::from_value(control_plane).expect("a ControlPlane");
            resolve(&parent, &control_plane, "undb:1").expect("a desired")
        };
        assert_eq!(desired("one"), desired("another"), "its identity is in the data, and not in its uid");
    }
}
