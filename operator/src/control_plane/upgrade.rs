//! Upgrades a whole database by `spec.databaseImage`. Pure.
//!
//! ```text
//! Upgrading     ControlPlane, StoreClusters, Routers --> AwaitingFinalization --> Finalizing --> Complete
//! RollingBack   Routers, StoreClusters, ControlPlane ---------------------------------------> Complete
//! ```
//! The ControlPlane's status says whose turn has come, and each controller then changes its own Pods as for any new image.
//!
//! Invariants: cluster control gets the hold on the level in the same template as the new image. The hold ends only
//! after the status has recorded that the earlier images are retired, or after a complete rollback.

use crate::error::{Error, Result};
use undb_crd::{ControlPlane, UpgradeStatus};
use undb_types::MIN_SERVING_LEVEL;

pub(crate) const CONTROL_PLANE: &str = "ControlPlane";
pub(crate) const STORE_CLUSTER: &str = "StoreCluster";
pub(crate) const ROUTER: &str = "Router";

/// The reason of the ControlPlane's conditions while [`refuse_roll`] applies.
pub(super) const LEVEL_TOO_LOW: &str = "LevelTooLow";

const UPGRADING: &str = "Upgrading";
const ROLLING_BACK: &str = "RollingBack";
const AWAITING_FINALIZATION: &str = "AwaitingFinalization";
const FINALIZING: &str = "Finalizing";
const COMPLETE: &str = "Complete";
/// The bound of `retiredImages` in the CRD.
const RETIRED_MAX: usize = 32;

/// What each part of the database still lacks. `None` means that it is done.
#[derive(Debug, Default)]
pub(super) struct Pending {
    pub control_plane: Option<String>,
    pub store_clusters: Option<String>,
    pub routers: Option<String>,
    pub level: Option<String>,
}

pub(super) fn holds_level(upgrade: &UpgradeStatus) -> bool {
    upgrade.images.len() > 1
}

pub(super) fn is_rollback(upgrade: &UpgradeStatus) -> bool {
    upgrade.images.last() != Some(&upgrade.image)
}

/// Whether Pods are still changing their image.
pub(super) fn is_rolling(upgrade: &UpgradeStatus) -> bool {
    [UPGRADING, ROLLING_BACK].contains(&upgrade.phase.as_str())
}

/// Whether the operator still has something to do.
pub(super) fn is_in_progress(upgrade: &UpgradeStatus) -> bool {
    is_rolling(upgrade) || upgrade.phase == FINALIZING
}

/// The image that resources of this kind must run, once their turn has come.
pub(super) fn image_for(upgrade: &UpgradeStatus, kind: &str) -> Option<String> {
    upgrade.due_kinds.iter().any(|due| due == kind).then(|| upgrade.image.clone())
}

/// The same, as the ControlPlane has published it.
pub(crate) fn due_image(control_plane: &ControlPlane, kind: &str) -> Option<String> {
    image_for(control_plane.status.as_ref()?.upgrade.as_ref()?, kind)
}

fn order(upgrade: &UpgradeStatus) -> [&'static str; 3] {
    if is_rollback(upgrade) {
        [ROUTER, STORE_CLUSTER, CONTROL_PLANE]
    } else {
        [CONTROL_PLANE, STORE_CLUSTER, ROUTER]
    }
}

/// Returns the recorded state, with any change of `spec.databaseImage`.
pub(super) fn begin(parent: &ControlPlane) -> Result<Option<UpgradeStatus>> {
    let recorded = parent.status.as_ref().and_then(|status| status.upgrade.clone());
    // Removing the field never finalizes an upgrade.
    let Some(image) = &parent.spec.database_image else { return Ok(recorded.filter(holds_level)) };
    let mut upgrade = recorded.unwrap_or_default();
    if upgrade.image == *image {
        return Ok(Some(upgrade));
    }
    if upgrade.retired_images.contains(image) {
        let problem = format!(
            "the upgrade from {image} was finalized, so it may be unable to read the data; set the field back to {}",
            upgrade.image
        );
        return Err(Error::invalid("spec.databaseImage", problem));
    }
    if !holds_level(&upgrade) {
        upgrade.images = parent.status.iter().filter_map(|status| status.image.clone()).collect();
    }
    if !upgrade.images.contains(image) {
        upgrade.images.push(image.clone());
    }
    upgrade.image.clone_from(image);
    upgrade.phase = if is_rollback(&upgrade) { ROLLING_BACK } else { UPGRADING }.into();
    upgrade.due_kinds = vec![order(&upgrade)[0].into()];
    upgrade.message = String::new();
    Ok(Some(upgrade))
}

/// Returns why no metadata member is restarted with a new image, which stops the whole upgrade before anything has changed.
/// Stores of this version would wait for each other, while the gate lets only one wave of them restart.
pub(super) fn refuse_roll(level: u32, upgrade: Option<&UpgradeStatus>) -> Option<String> {
    (level < MIN_SERVING_LEVEL && !upgrade.is_some_and(is_rollback)).then(|| {
        format!(
            "the cluster is at level {level}, and a rolling upgrade needs level {MIN_SERVING_LEVEL}. Either set the \
             previous image again, upgrade to version 0.1.2 with that version's operator, and finalize; or upgrade \
             with a full stop, as docs/operate/upgrades/below-level-5.md describes"
        )
    })
}

/// Returns the state for the next pass.
pub(super) fn advance(
    mut upgrade: UpgradeStatus,
    finalized_image: Option<&str>,
    pending: &Pending,
) -> UpgradeStatus {
    if is_rolling(&upgrade) {
        for kind in order(&upgrade) {
            if image_for(&upgrade, kind).is_none() {
                upgrade.due_kinds.push(kind.into());
            }
            let lacking = match kind {
                CONTROL_PLANE => &pending.control_plane,
                STORE_CLUSTER => &pending.store_clusters,
                _ => &pending.routers,
            };
            if let Some(message) = lacking.clone() {
                return UpgradeStatus { message, ..upgrade };
            }
        }
        while upgrade.images.last().is_some_and(|last| *last != upgrade.image) {
            upgrade.images.pop();
        }
    }
    let image = upgrade.image.clone();
    let unfinished = pending.control_plane.clone().or_else(|| pending.level.clone());
    let (phase, message) = match unfinished.filter(|_| upgrade.phase == FINALIZING) {
        Some(message) => (FINALIZING, message),
        None if !holds_level(&upgrade) => (COMPLETE, format!("the database runs {image}")),
        None if finalized_image == Some(&image) => {
            let earlier = std::mem::replace(&mut upgrade.images, vec![image.clone()]);
            upgrade.retired_images.extend(earlier.into_iter().filter(|earlier| *earlier != image));
            upgrade.retired_images.drain(..upgrade.retired_images.len().saturating_sub(RETIRED_MAX));
            (FINALIZING, "cluster control restarts without the hold on the cluster level".into())
        }
        None => (
            AWAITING_FINALIZATION,
            format!(
                "the database runs {image}, and the cluster level is held. Set spec.finalizedImage to {image} to \
                 finalize, or set spec.databaseImage to {} to roll back",
                upgrade.images[0]
            ),
        ),
    };
    UpgradeStatus { phase: phase.into(), message, ..upgrade }
}
