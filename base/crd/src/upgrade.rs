//! What the operator reports of an upgrade by `spec.databaseImage`, and the rules that refuse an unsafe change.

use super::rules::{Rule, rule};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(super) const RULES: &[Rule] = &[rule(
    "ControlPlane",
    "spec",
    "!has(self.finalizedImage) || has(self.databaseImage)",
    "finalizedImage finalizes an upgrade by databaseImage; set databaseImage, or remove finalizedImage",
)
.field(".finalizedImage")];

/// The rules that depend on the status, which no manifest can set.
pub(super) const STATUS_RULES: &[Rule] = &[
    rule(
        "ControlPlane",
        "",
        "!has(self.spec.databaseImage) || (has(oldSelf.spec.databaseImage) && self.spec.databaseImage == oldSelf.spec.databaseImage) || !has(oldSelf.status) || !has(oldSelf.status.upgrade) || !has(oldSelf.status.upgrade.retiredImages) || !(self.spec.databaseImage in oldSelf.status.upgrade.retiredImages)",
        "the upgrade from this image was finalized, so it may be unable to read the data; restore a backup into a new database instead",
    )
    .field(".spec.databaseImage"),
    rule(
        "ControlPlane",
        "",
        "has(self.spec.databaseImage) || !has(oldSelf.spec.databaseImage) || !has(oldSelf.status) || !has(oldSelf.status.upgrade) || !has(oldSelf.status.upgrade.images) || oldSelf.status.upgrade.images.size() < 2",
        "an upgrade is in progress; finalize it with finalizedImage, or roll back by setting databaseImage to the previous image",
    )
    .field(".spec.databaseImage"),
];

/// The progress of an upgrade or a rollback.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct UpgradeStatus {
    /// The image that the database runs, or is changing to.
    pub image: String,
    /// Upgrading, RollingBack, AwaitingFinalization, Finalizing or Complete.
    pub phase: String,
    /// What the operator is waiting for, or what to do next.
    pub message: String,
    /// The kinds of resource whose turn has come to run the image.
    pub due_kinds: Vec<String>,
    /// The last finalized image, followed by those that were tried since. The cluster level is held while there are
    /// several.
    pub images: Vec<String>,
    /// The most recent images to which the database can no longer roll back.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(max = 512)))]
    pub retired_images: Vec<String>,
}
