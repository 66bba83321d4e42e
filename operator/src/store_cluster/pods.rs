//! Creates the Pods of stores, and the ConfigMaps that they read.
//!
//! A store's configuration depends on its volumes. A volume that a CSI driver can expand is a file system of its own,
//! so the store uses all of it and sees an expansion immediately. Any other volume may be a directory on a shared disk.
//! There the store is limited to the size of its claim. Stores with equal limits share a ConfigMap.

use super::admission::Admission;
use super::build::{self, Spread};
use super::desired::Desired;
use super::model::ClaimSeen;
use super::observe::Children;
use super::volumes::{self, Sizes};
use super::{claims, nodes};
use crate::adopt;
use crate::apply::{self, api, owner_reference};
use crate::config::{self, Place, StoreSettings};
use crate::ctx::Ctx;
use crate::error::{Error, Result};
use crate::workload::{LABEL_STORE_CLUSTER, Role, names};
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use k8s_openapi::api::storage::v1::{CSIDriver, StorageClass};
use kube::api::{DeleteParams, ListParams};
use kube::{Api, ResourceExt};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::OnceCell;
use undb_crd::{Store, StoreCluster};

/// A quota counts a deleted Pod for a moment longer, so its successor may be refused at first.
const CREATE_TRIES: u32 = 8;
const CREATE_PAUSE: Duration = Duration::from_millis(250);

/// The Pods of one StoreCluster, during one pass.
pub struct Pods<'a> {
    pub ctx: &'a Ctx,
    pub parent: &'a StoreCluster,
    pub desired: &'a Desired,
    pub children: &'a Children,
    pub place: Place<'a>,
    pub cache: Cache,
}

/// What a pass asks the API server at most once.
#[derive(Default)]
pub struct Cache {
    is_expandable: Mutex<BTreeMap<String, bool>>,
    is_every_zone_up: OnceCell<bool>,
    /// The names of the ConfigMaps that are known to exist.
    config_maps: Mutex<BTreeSet<String>>,
    admission: Admission,
}

impl Pods<'_> {
    /// Creates the Pod of a store, unless one of its claims or its PodDisruptionBudget is missing or not ours.
    pub async fn create(&self, store: &Store) -> Result<()> {
        let name = store.name_any();
        let mut found = self.children.claims_of(&name).to_vec();
        for claim in build::claims(self.parent, store, self.desired)? {
            if !self.children.has_claim(&name, &claim.name_any()) {
                found.push(self.require(&claim, "PersistentVolumeClaim").await?);
            }
        }
        if !self.children.fences.contains_key(&name) {
            self.require(&build::fence(store, self.desired)?, "PodDisruptionBudget").await?;
        }
        let claims = claims::seen(&found, store, self.desired);
        let is_strict = !claims.iter().any(|claim| claim.is_bound) && self.is_every_zone_up().await?;
        let pod = self.prepare(store, &claims, is_strict).await?;
        let had_pod = store.status.as_ref().is_some_and(|status| status.pod_uid.is_some());
        let mut tries_left = if had_pod { CREATE_TRIES } else { 0 };
        loop {
            match apply::create(self.ctx, &pod).await {
                Err(Error::Refused { .. }) if tries_left > 0 => tries_left -= 1,
                outcome => return outcome,
            }
            tokio::time::sleep(CREATE_PAUSE).await;
        }
    }

    /// Fails if the store's next Pod could not be created. `ahead` other stores get their next Pod first.
    pub async fn check_next(&self, store: &Store, ahead: usize) -> Result<()> {
        let name = store.name_any();
        let Some(old) = self.children.pods.get(&name) else { return Ok(()) };
        let claims = claims::seen(self.children.claims_of(&name), store, self.desired);
        let new = self.prepare(store, &claims, false).await?;
        self.cache.admission.check(self.ctx, old, &new, ahead).await
    }

    /// Recreates a deleted ConfigMap that a Pod reads, and deletes those that no Pod reads or is about to read.
    pub async fn tidy_config_maps(&self) -> Result<()> {
        let maps = api::<ConfigMap>(self.ctx, self.place.namespace);
        let ours = ListParams::default().labels(&format!("{LABEL_STORE_CLUSTER}={}", self.parent.name_any()));
        let prefix = names::config_prefix(&self.desired.instance.name, Role::Store);
        let listed = maps.list(&ours).await?.items;
        let found: BTreeSet<String> =
            listed.iter().map(ResourceExt::name_any).filter(|name| name.starts_with(&prefix)).collect();
        self.cache.config_maps.lock().extend(found.iter().cloned());
        let owner = owner_reference(self.parent)?;
        for map in &listed {
            let is_orphan = found.contains(&map.name_any()) && adopt::is_orphan(map, &owner);
            if is_orphan && adopt::can_adopt(self.ctx, self.parent).await? {
                adopt::adopt(self.ctx, map, &owner).await?;
            }
        }

        let pods = &self.children.pods;
        let mut needed: BTreeSet<String> = pods.values().flat_map(build::config_maps_of).collect();
        let limits_of =
            |pod: &Pod| claims::limits_of(pod).unwrap_or_else(|| self.desired.initial_sizes.clone());
        let current: BTreeSet<Sizes> = pods.values().map(limits_of).collect();
        for limits in current {
            let map = self.config_map(&limits)?;
            if needed.contains(&map.name_any()) {
                self.ensure(&map).await?;
            }
        }
        if found.is_subset(&needed) {
            return Ok(());
        }
        let mut next = BTreeSet::new();
        for store in &self.children.stores {
            let claims = claims::seen(self.children.claims_of(&store.name_any()), store, self.desired);
            next.insert(self.limits(&claims).await?);
        }
        for limits in next {
            needed.insert(self.config_map(&limits)?.name_any());
        }
        for name in found.difference(&needed) {
            self.cache.config_maps.lock().remove(name);
            let _gone = maps.delete(name, &DeleteParams::default()).await;
        }
        Ok(())
    }

    async fn require<K: apply::Object>(&self, wanted: &K, what: &'static str) -> Result<K> {
        let found = apply::get_ours(self.ctx, wanted).await?;
        let remedy = "the operator will retry".into();
        found.ok_or_else(|| Error::Missing { what, name: wanted.name_any(), remedy })
    }

    async fn is_every_zone_up(&self) -> Result<bool> {
        let read = || nodes::is_every_zone_up(self.ctx, &self.parent.spec.topology.spread);
        self.cache.is_every_zone_up.get_or_try_init(read).await.copied()
    }

    /// Builds a store's Pod, and creates its ConfigMap.
    async fn prepare(&self, store: &Store, claims: &[ClaimSeen], is_strict: bool) -> Result<Pod> {
        let limits = self.limits(claims).await?;
        let map = self.config_map(&limits)?;
        let spread = Spread { label: &self.parent.spec.topology.spread, is_strict };
        let mut pod = build::pod(store, self.desired, &map.name_any(), spread)?;
        pod.annotations_mut().insert(claims::LIMITS.into(), serde_json::json!(limits).to_string());
        self.ensure(&map).await?;
        Ok(pod)
    }

    async fn ensure(&self, map: &ConfigMap) -> Result<()> {
        let is_there = self.cache.config_maps.lock().contains(&map.name_any());
        if !is_there {
            apply::create(self.ctx, map).await?;
            self.cache.config_maps.lock().insert(map.name_any());
        }
        Ok(())
    }

    fn config_map(&self, limits: &Sizes) -> Result<ConfigMap> {
        let settings = StoreSettings {
            store_cluster: &self.desired.instance.name,
            engine: &self.parent.spec.engine,
            storage: &volumes::limited_to(&self.desired.storage, limits),
            encryption: self.desired.encryption.as_ref(),
            memory_bytes: self.desired.memory_bytes(),
        };
        let text = config::store(&self.place, &settings);
        Ok(config::config_map(
            &self.desired.instance,
            Role::Store,
            &text,
            Some(owner_reference(self.parent)?),
        ))
    }

    async fn limits(&self, claims: &[ClaimSeen]) -> Result<Sizes> {
        let mut limits = volumes::sizes(&self.desired.storage);
        for claim in claims {
            // A store measures a block device only when it starts.
            if claim.volume != volumes::DEVICE && self.is_expandable(claim.class.as_deref()).await? {
                limits.remove(&claim.volume);
            } else {
                limits.insert(claim.volume.clone(), claim.bytes());
            }
        }
        Ok(limits)
    }

    async fn is_expandable(&self, class: Option<&str>) -> Result<bool> {
        let Some(class) = class.filter(|class| !class.is_empty()) else { return Ok(false) };
        let known = self.cache.is_expandable.lock().get(class).copied();
        if let Some(known) = known {
            return Ok(known);
        }
        let found = match is_expanded_by_csi(self.ctx, class).await {
            // Without the permission the store keeps its limit, which is always safe.
            Err(error) if error.code() == Some(403) => false,
            found => found?,
        };
        self.cache.is_expandable.lock().insert(class.to_owned(), found);
        Ok(found)
    }
}

async fn is_expanded_by_csi(ctx: &Ctx, class: &str) -> Result<bool> {
    let class = Api::<StorageClass>::all(ctx.client.clone()).get_opt(class).await?;
    // The name of a CSI driver has no slash, unlike those of other provisioners.
    let class = class.filter(|c| c.allow_volume_expansion == Some(true) && !c.provisioner.contains('/'));
    let Some(class) = class else { return Ok(false) };
    Ok(Api::<CSIDriver>::all(ctx.client.clone()).get_opt(&class.provisioner).await?.is_some())
}
