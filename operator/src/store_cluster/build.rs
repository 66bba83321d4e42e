//! The objects of a StoreCluster: what it owns as a whole, and per store the Store, its volume claims, its
//! fence and its Pod. Pure.

use super::desired::Desired;
use super::observe::{REPLACES, REPLACES_NAME, ZONE};
use super::{keys, volumes};
use crate::apply::owner_reference;
use crate::error::{Error, Result};
use crate::fence;
use crate::workload::{Data, LABEL_STORE, Role, RolePod, names, selector};
use k8s_openapi::api::core::v1::{
    Affinity, DownwardAPIVolumeFile, DownwardAPIVolumeSource, ObjectFieldSelector, PersistentVolumeClaim,
    Pod, PodAffinityTerm, PodAntiAffinity, PodSpec, TopologySpreadConstraint, Volume, VolumeMount,
    WeightedPodAffinityTerm,
};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::ResourceExt;
use kube::api::ObjectMeta;
use std::collections::BTreeMap;
use undb_crd::{Store, StoreCluster, StoreSpec};
use undb_spec::VolumeRetention;

/// The container of every role.
pub const CONTAINER: &str = "undb";
/// What a Pod is told of itself while it runs.
pub const POD_DIR: &str = "/etc/undb-pod";
/// In it, where a store reads its zone: filled in once its Pod has a node.
pub const ZONE_FILE: &str = "zone";
/// The volume that holds the zone file.
pub const POD_VOLUME: &str = "pod";

/// The name of store number `ordinal`.
pub fn store_name(parent: &StoreCluster, ordinal: u32) -> String {
    format!("{}-{ordinal}", parent.name_any())
}

/// A Store; its number makes its name, so that making it twice collides.
pub fn store(
    parent: &StoreCluster,
    desired: &Desired,
    ordinal: u32,
    replaces: Option<&Store>,
) -> Result<Store> {
    let name = store_name(parent, ordinal);
    let spec = StoreSpec {
        store_cluster: parent.name_any(),
        ordinal,
        template_hash: desired.template_hash.clone(),
        ..StoreSpec::default()
    };
    let mut store = Store::new(&name, spec);
    store.metadata.namespace = parent.namespace();
    store.metadata.labels = Some(names::store_labels(&desired.instance, &name));
    store.metadata.owner_references = Some(vec![owner_reference(parent)?]);
    if let Some(old) = replaces {
        store.metadata.annotations = Some(BTreeMap::from([
            (REPLACES.to_owned(), old.uid().unwrap_or_default()),
            (REPLACES_NAME.to_owned(), old.name_any()),
        ]));
    }
    Ok(store)
}

fn metadata(store: &Store, desired: &Desired, name: String) -> ObjectMeta {
    ObjectMeta {
        name: Some(name),
        namespace: store.namespace(),
        labels: Some(names::store_labels(&desired.instance, &store.name_any())),
        ..ObjectMeta::default()
    }
}

/// The volumes of a store. They have an owner only if they are to go with the StoreCluster.
pub fn claims(parent: &StoreCluster, store: &Store, desired: &Desired) -> Result<Vec<PersistentVolumeClaim>> {
    let owners = claim_owners(parent)?;
    let claim = |(name, spec)| {
        let metadata = ObjectMeta { owner_references: owners.clone(), ..metadata(store, desired, name) };
        PersistentVolumeClaim { metadata, spec: Some(spec), status: None }
    };
    Ok(volumes::claims(&desired.storage, &store.name_any()).into_iter().map(claim).collect())
}

/// Who owns the volumes, by `whenDeleted`. Never the Store: it would take its volume with it.
pub fn claim_owners(
    parent: &StoreCluster,
) -> Result<Option<Vec<k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference>>> {
    let policy = parent.spec.persistent_volume_claim_retention_policy.when_deleted;
    let mut owner = owner_reference(parent)?;
    owner.controller = None;
    owner.block_owner_deletion = None;
    Ok((policy == VolumeRetention::Delete).then(|| vec![owner]))
}

/// The fence of a store, closed.
pub fn fence(store: &Store, desired: &Desired) -> Result<PodDisruptionBudget> {
    let mut metadata = metadata(store, desired, store.name_any());
    metadata.owner_references = Some(vec![owner_reference(store)?]);
    Ok(fence::closed(metadata))
}

/// How the Pods are spread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Spread<'a> {
    /// The node label of zones.
    pub label: &'a str,
    /// Whether the scheduler must keep the zones even. That is only for a store without a volume: the scheduler would
    /// not let a store return to its volume while another zone has fewer stores.
    pub is_strict: bool,
}

pub fn pod(store: &Store, desired: &Desired, config_map: &str, spread: Spread<'_>) -> Result<Pod> {
    let name = store.name_any();
    let token_secret = names::token_secret(&desired.instance.control_plane);
    let tls_secret = names::tls_secret(&desired.instance.control_plane);
    let role_pod = RolePod {
        instance: &desired.instance,
        role: Role::Store,
        image: &desired.image,
        config_map,
        token_secret: &token_secret,
        tls_secret: desired.has_tls.then_some(tls_secret.as_str()),
        allows_plaintext: !desired.has_tls,
        resources: desired.resources.as_ref(),
        data: Data::Claim(names::store_claim(&name)),
        pod_template: desired.pod_template.as_ref(),
        template_hash: &desired.template_hash,
        store: Some(&name),
        has_ipv6: desired.has_ipv6,
    };
    let template = role_pod.template().map_err(|e| Error::invalid(e.path, e.problem))?;
    let mut metadata = template.metadata.unwrap_or_default();
    metadata.name = Some(name.clone());
    metadata.namespace = store.namespace();
    metadata.owner_references = Some(vec![owner_reference(store)?]);
    let mut spec = template.spec.unwrap_or_default();
    volumes::add_to(&mut spec, &desired.storage, &name);
    if let Some(encryption) = &desired.encryption {
        keys::add_to(&mut spec, encryption);
    }
    // Only with both of them a Pod without a StatefulSet has a name in DNS, by which others dial its store.
    spec.hostname = Some(name);
    spec.subdomain = Some(names::stores_service(&desired.instance.name));
    add_zone_file(&mut spec);
    add_placement(&mut spec, desired, spread);
    Ok(Pod { metadata, spec: Some(spec), status: None })
}

/// The zone is known when the Pod has a node, which is after it was made: a file that fills in later.
pub fn add_zone_file(spec: &mut PodSpec) {
    // Not a variable of the environment: those are read when the container is made, and never again.
    let file = DownwardAPIVolumeFile {
        path: ZONE_FILE.into(),
        field_ref: Some(ObjectFieldSelector {
            field_path: format!("metadata.annotations['{ZONE}']"),
            api_version: None,
        }),
        ..DownwardAPIVolumeFile::default()
    };
    spec.volumes.get_or_insert_default().push(Volume {
        name: POD_VOLUME.into(),
        downward_api: Some(DownwardAPIVolumeSource { items: Some(vec![file]), default_mode: Some(0o444) }),
        ..Volume::default()
    });
    for container in spec.containers.iter_mut().filter(|c| c.name == CONTAINER) {
        container.volume_mounts.get_or_insert_default().push(VolumeMount {
            name: POD_VOLUME.into(),
            mount_path: POD_DIR.into(),
            read_only: Some(true),
            ..VolumeMount::default()
        });
    }
}

/// Spreads stores over zones, and over hosts where that is possible.
fn add_placement(spec: &mut PodSpec, desired: &Desired, spread: Spread<'_>) {
    let peers = LabelSelector {
        match_labels: Some(selector(&desired.instance, Role::Store)),
        ..LabelSelector::default()
    };
    let constraint = TopologySpreadConstraint {
        max_skew: 1,
        topology_key: spread.label.to_owned(),
        when_unsatisfiable: if spread.is_strict { "DoNotSchedule" } else { "ScheduleAnyway" }.into(),
        label_selector: Some(peers.clone()),
        // A zone whose nodes take no store by their taints has none too few.
        node_taints_policy: Some("Honor".into()),
        ..TopologySpreadConstraint::default()
    };
    let constraints = spec.topology_spread_constraints.get_or_insert_default();
    if !constraints.iter().any(|c| c.topology_key == constraint.topology_key) {
        constraints.push(constraint);
    }
    let apart = WeightedPodAffinityTerm {
        weight: 100,
        pod_affinity_term: PodAffinityTerm {
            topology_key: "kubernetes.io/hostname".into(),
            label_selector: Some(peers),
            ..PodAffinityTerm::default()
        },
    };
    let affinity: &mut Affinity = spec.affinity.get_or_insert_default();
    let anti: &mut PodAntiAffinity = affinity.pod_anti_affinity.get_or_insert_default();
    anti.preferred_during_scheduling_ignored_during_execution.get_or_insert_default().push(apart);
}

/// Whether the operator, and not the user's template, gave this Pod a strict spread over `label`.
pub fn has_strict_spread(pod: &Pod, desired: &Desired, label: &str) -> bool {
    let theirs =
        desired.pod_template.as_ref().and_then(|t| t["spec"]["topologySpreadConstraints"].as_array());
    let mut constraints = pod.spec.iter().flat_map(|spec| spec.topology_spread_constraints.iter().flatten());
    constraints.any(|c| c.topology_key == label && c.when_unsatisfiable == "DoNotSchedule")
        && !theirs.into_iter().flatten().any(|constraint| constraint["topologyKey"] == label)
}

/// Which ConfigMap a Pod reads.
pub fn config_maps_of(pod: &Pod) -> Vec<String> {
    let volumes = pod.spec.iter().flat_map(|s| s.volumes.iter().flatten());
    let projected = volumes.flat_map(|v| v.projected.iter().flat_map(|p| p.sources.iter().flatten()));
    projected.filter_map(|s| s.config_map.as_ref().map(|c| c.name.clone())).collect()
}

/// Selects the Pods of all stores, as one line.
pub fn selector_text(desired: &Desired, store: Option<&str>) -> String {
    let mut labels = selector(&desired.instance, Role::Store);
    if let Some(store) = store {
        labels.insert(LABEL_STORE.into(), store.into());
    }
    let pairs: Vec<String> = labels.iter().map(|(k, v)| format!("{k}={v}")).collect();
    pairs.join(",")
}
