//! The objects of a ControlPlane. Pure.

use super::desired::{Desired, goes_with_the_object};
use crate::apply::owner_reference;
use crate::error::{Error, Result};
use crate::store_cluster::keys;
use crate::workload::{
    BEGUN, CONTAINER, DATA_VOLUME, Data, Replicas, Role, RolePod, budget, deployment, headless_service,
    labels, names, narrow, network_policy, selector, service,
};
use k8s_openapi::api::apps::v1::{
    Deployment, StatefulSet, StatefulSetPersistentVolumeClaimRetentionPolicy, StatefulSetSpec,
    StatefulSetUpdateStrategy,
};
use k8s_openapi::api::core::v1::{
    ConfigMap, EnvVar, PersistentVolumeClaim, PersistentVolumeClaimSpec, PodTemplateSpec, Service,
    VolumeResourceRequirements,
};
use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicyPeer};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta, OwnerReference};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use std::collections::BTreeMap;
use undb_crd::ControlPlane;

/// The key of the id in the identity's ConfigMap.
pub const CLUSTER_ID: &str = "cluster-id";
/// The variable with which cluster control keeps the cluster level as it is.
const HOLD_LEVEL: &str = "UNDB_HOLD_LEVEL";

/// Owner of what goes with the data: none, unless data goes with the object.
pub fn data_owner(parent: &ControlPlane) -> Result<Option<OwnerReference>> {
    match goes_with_the_object(parent) {
        true => owner_reference(parent).map(Some),
        false => Ok(None),
    }
}

/// Whose data this is, kept as long as the data: a ControlPlane that is made again over the same
/// volumes must come back as the same.
pub fn identity(parent: &ControlPlane, desired: &Desired, cluster_id: &str) -> Result<ConfigMap> {
    let data = (CLUSTER_ID.to_string(), cluster_id.to_string());
    beside_data(parent, desired, names::identity(&desired.instance.name), data)
}

/// Says to metadata's members that an empty disk is a lost one.
pub fn begun(parent: &ControlPlane, desired: &Desired) -> Result<ConfigMap> {
    let why = "metadata has begun; delete this only to begin anew, without any of it".to_string();
    beside_data(parent, desired, names::begun(&desired.instance.name), (BEGUN.to_string(), why))
}

fn beside_data(
    parent: &ControlPlane,
    desired: &Desired,
    name: String,
    data: (String, String),
) -> Result<ConfigMap> {
    Ok(ConfigMap {
        metadata: ObjectMeta {
            name: Some(name),
            namespace: Some(desired.instance.namespace.clone()),
            labels: Some(labels(&desired.instance, Role::Meta)),
            owner_references: data_owner(parent)?.map(|owner| vec![owner]),
            ..ObjectMeta::default()
        },
        immutable: Some(true),
        data: Some(BTreeMap::from([data])),
        ..ConfigMap::default()
    })
}

/// The Pods of a role.
pub fn template(
    desired: &Desired,
    role: Role,
    cluster_id: &str,
    config_map: &str,
) -> Result<PodTemplateSpec> {
    let (token, tls) =
        (names::token_secret(&desired.instance.name), names::tls_secret(&desired.instance.name));
    let mut pod_template = desired.pod_template.clone();
    desired.platform.add_to(&mut pod_template, Some(role));
    RolePod {
        instance: &desired.instance,
        role,
        image: &desired.image,
        config_map,
        token_secret: &token,
        tls_secret: desired.has_tls.then_some(tls.as_str()),
        allows_plaintext: !desired.has_tls && desired.declares_plaintext,
        resources: desired.resources(role),
        data: if role == Role::Meta { Data::Template } else { Data::None },
        pod_template: pod_template.as_ref(),
        template_hash: &desired.template_hash(role, cluster_id),
        store: None,
        has_ipv6: desired.platform.has_ipv6,
    }
    .template()
    .map_err(|error| Error::invalid(error.path, error.problem))
}

/// The members of metadata. Nothing but the operator restarts them: `OnDelete`.
pub fn metadata(
    parent: &ControlPlane,
    desired: &Desired,
    mut template: PodTemplateSpec,
) -> Result<StatefulSet> {
    if let (Some(encryption), Some(pod)) = (&desired.encryption, &mut template.spec) {
        keys::add_to(pod, encryption);
    }
    let storage = &parent.spec.metadata.storage;
    let claim = PersistentVolumeClaim {
        metadata: ObjectMeta {
            name: Some(DATA_VOLUME.into()),
            labels: Some(selector(&desired.instance, Role::Meta)),
            ..ObjectMeta::default()
        },
        spec: Some(PersistentVolumeClaimSpec {
            access_modes: Some(vec!["ReadWriteOnce".into()]),
            storage_class_name: storage.class.clone(),
            resources: Some(VolumeResourceRequirements {
                requests: Some(BTreeMap::from([("storage".to_string(), Quantity(storage.size.to_string()))])),
                limits: None,
            }),
            ..PersistentVolumeClaimSpec::default()
        }),
        status: None,
    };
    let when_deleted = if goes_with_the_object(parent) { "Delete" } else { "Retain" };
    let mut set = stateful_set(parent, desired, Role::Meta, desired.members, template)?;
    let spec = set.spec.get_or_insert_default();
    // Kubernetes would restart them by number, whoever leads, and also while a store is down on purpose.
    spec.update_strategy =
        Some(StatefulSetUpdateStrategy { type_: Some("OnDelete".into()), rolling_update: None });
    spec.volume_claim_templates = Some(vec![claim]);
    spec.persistent_volume_claim_retention_policy = Some(StatefulSetPersistentVolumeClaimRetentionPolicy {
        when_deleted: Some(when_deleted.into()),
        when_scaled: Some("Retain".into()),
    });
    Ok(set)
}

/// The members of cluster control.
pub fn control(
    parent: &ControlPlane,
    desired: &Desired,
    mut template: PodTemplateSpec,
) -> Result<StatefulSet> {
    if desired.upgrade.as_ref().is_some_and(super::upgrade::holds_level) {
        let containers = template.spec.iter_mut().flat_map(|pod| &mut pod.containers);
        for container in containers.filter(|container| container.name == CONTAINER) {
            let env = container.env.get_or_insert_default();
            env.retain(|variable| variable.name != HOLD_LEVEL);
            env.push(EnvVar { name: HOLD_LEVEL.into(), value: Some("1".into()), value_from: None });
        }
    }
    let mut set = stateful_set(parent, desired, Role::Control, parent.spec.control.replicas, template)?;
    let spec = set.spec.get_or_insert_default();
    spec.update_strategy =
        Some(StatefulSetUpdateStrategy { type_: Some("RollingUpdate".into()), rolling_update: None });
    Ok(set)
}

/// Where clients begin.
pub fn access(parent: &ControlPlane, desired: &Desired, mut template: PodTemplateSpec) -> Result<Deployment> {
    if let (Some(reviewer), Some(pod)) = (&desired.token_reviewer, &mut template.spec) {
        pod.service_account_name = Some(reviewer.clone());
        pod.automount_service_account_token = Some(true);
    }
    let mut object =
        deployment(&desired.instance, Role::Access, template, Replicas(parent.spec.access.replicas));
    object.metadata.owner_references = Some(vec![owner_reference(parent)?]);
    Ok(object)
}

fn stateful_set(
    parent: &ControlPlane,
    desired: &Desired,
    role: Role,
    replicas: u32,
    template: PodTemplateSpec,
) -> Result<StatefulSet> {
    let name = names::service_name(&desired.instance.name, role);
    Ok(StatefulSet {
        metadata: ObjectMeta {
            name: Some(name.clone()),
            namespace: Some(desired.instance.namespace.clone()),
            labels: Some(labels(&desired.instance, role)),
            owner_references: Some(vec![owner_reference(parent)?]),
            ..ObjectMeta::default()
        },
        spec: Some(StatefulSetSpec {
            service_name: Some(name),
            replicas: Some(i32::try_from(replicas).unwrap_or(i32::MAX)),
            // A group that starts after all its members were away needs them at the same time.
            pod_management_policy: Some("Parallel".into()),
            selector: LabelSelector {
                match_labels: Some(selector(&desired.instance, role)),
                ..LabelSelector::default()
            },
            revision_history_limit: Some(2),
            template,
            ..StatefulSetSpec::default()
        }),
        status: None,
    })
}

/// How the parts are reached.
pub fn services(parent: &ControlPlane, desired: &Desired) -> Result<Vec<Service>> {
    let routing = names::routing_of_control_plane(&desired.instance.name);
    let mut of_members = headless_service(&desired.instance, Role::Meta);
    super::recorded::record(&mut of_members, parent, desired);
    let mut all = vec![
        of_members,
        headless_service(&desired.instance, Role::Control),
        service(&desired.instance, Role::Access, selector(&desired.instance, Role::Access)),
        service(&desired.instance, Role::Routing, routing),
    ];
    for object in &mut all {
        object.metadata.owner_references = Some(vec![owner_reference(parent)?]);
    }
    Ok(all)
}

/// How many of a part may be away on purpose. No member may be evicted while one would lose its volume that way.
pub fn budgets(
    parent: &ControlPlane,
    desired: &Desired,
    is_volume_at_risk: bool,
) -> Result<Vec<PodDisruptionBudget>> {
    let mut of_members = budget(&desired.instance, Role::Meta);
    if is_volume_at_risk {
        of_members.spec.get_or_insert_default().max_unavailable = Some(IntOrString::Int(0));
    }
    let mut all =
        vec![of_members, budget(&desired.instance, Role::Control), budget(&desired.instance, Role::Access)];
    for object in &mut all {
        object.metadata.owner_references = Some(vec![owner_reference(parent)?]);
    }
    Ok(all)
}

/// Who may connect to a part. The operator, in its namespace, asks the members of metadata itself when they do not serve.
pub fn policies(parent: &ControlPlane, desired: &Desired, operator: &str) -> Result<Vec<NetworkPolicy>> {
    let roles = [Role::Meta, Role::Control, Role::Access];
    let mut all = roles.map(|role| network_policy(&desired.instance, role)).to_vec();
    let only = |key: &str, value: &str| {
        let match_labels = Some(BTreeMap::from([(key.to_owned(), value.to_owned())]));
        Some(LabelSelector { match_labels, ..LabelSelector::default() })
    };
    let of_meta = all.first_mut().and_then(|policy| policy.spec.as_mut()?.ingress.as_mut()?.first_mut());
    if let Some(rule) = of_meta {
        rule.from.get_or_insert_default().push(NetworkPolicyPeer {
            namespace_selector: only("kubernetes.io/metadata.name", operator),
            pod_selector: only("app.kubernetes.io/name", "undb-operator"),
            ip_block: None,
        });
    }
    for (object, role) in all.iter_mut().zip(roles) {
        narrow(object, &desired.instance, role, &parent.spec.network_policy, operator)?;
        object.metadata.owner_references = Some(vec![owner_reference(parent)?]);
    }
    Ok(all)
}
