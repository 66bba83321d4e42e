//! Finds the BackupSchedules that would write encrypted tables to a location without a key.
//!
//! `undb` refuses such a backup, but the previous release does not. So the schedules say it in their status, and the database
//! does not change its image while it has any.

use crate::apply::api;
use crate::ctx::Ctx;
use crate::error::{Error, Result};
use crate::read;
use kube::ResourceExt;
use kube::api::ListParams;
use undb_crd::{BackupSchedule, BackupSpec, StoreCluster, Table};
use undb_spec::ControlPlaneRef;

pub(super) const REMEDY: &str = "set spec.backup.to.encryption, or spec.backup.allowUnencrypted";

/// The encrypted StoreClusters of a namespace.
pub(super) struct EncryptedStores<'a> {
    ctx: &'a Ctx,
    namespace: &'a str,
    /// The ControlPlane of the resources that name none.
    unnamed: String,
    clusters: Vec<StoreCluster>,
}

impl<'a> EncryptedStores<'a> {
    /// Returns `None` if there are none.
    pub async fn find(ctx: &'a Ctx, namespace: &'a str) -> Result<Option<Self>> {
        let mut clusters = api::<StoreCluster>(ctx, namespace).list(&ListParams::default()).await?.items;
        clusters.retain(|cluster| cluster.spec.encryption.is_some());
        if clusters.is_empty() {
            return Ok(None);
        }
        Ok(Some(Self {
            ctx,
            namespace,
            unnamed: read::default_control_plane(ctx, namespace).await?,
            clusters,
        }))
    }

    fn control_plane<'r>(&'r self, reference: &'r Option<ControlPlaneRef>) -> &'r str {
        reference.as_ref().map_or(&self.unnamed, |named| &named.name)
    }

    /// Returns true if a backup may write a table of these StoreClusters in plaintext, without having been allowed to.
    pub async fn are_exposed_by(&self, backup: &BackupSpec) -> Result<bool> {
        let database = self.control_plane(&backup.control_plane_ref);
        let own = self
            .clusters
            .iter()
            .filter(|cluster| self.control_plane(&cluster.spec.control_plane_ref) == database);
        let names: Vec<String> = own.map(ResourceExt::name_any).collect();
        if backup.allow_unencrypted || backup.to.encryption.is_some() || names.is_empty() {
            return Ok(false);
        }
        for name in &backup.tables {
            // A table without a resource in this namespace, such as that of a team, may be in any StoreCluster.
            let table = api::<Table>(self.ctx, self.namespace).get_opt(name).await?;
            if table.is_none_or(|table| names.contains(&table.spec.store_cluster)) {
                return Ok(true);
            }
        }
        Ok(backup.tables.is_empty())
    }
}

/// Fails if a new image would stop BackupSchedules of this ControlPlane.
pub(crate) async fn check_schedules(ctx: &Ctx, namespace: &str, control_plane: &str) -> Result<()> {
    let Some(stores) = EncryptedStores::find(ctx, namespace).await? else { return Ok(()) };
    let mut names = Vec::new();
    for schedule in api::<BackupSchedule>(ctx, namespace).list(&ListParams::default()).await?.items {
        let backup = &schedule.spec.backup;
        if stores.control_plane(&backup.control_plane_ref) == control_plane
            && stores.are_exposed_by(backup).await?
        {
            names.push(schedule.name_any());
        }
    }
    if names.is_empty() {
        return Ok(());
    }
    let problem = format!(
        "the upgrade waits, because the new image refuses to back up encrypted tables without a key; in each of these \
         BackupSchedules, {REMEDY}: {}",
        names.join(", ")
    );
    Err(Error::invalid("spec.databaseImage", problem))
}
