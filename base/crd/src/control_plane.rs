//! ControlPlane: metadata, cluster control and access of one UNDB.

use super::{Condition, Time};
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use undb_spec::is_default;
use undb_spec::{ByteSize, EncryptionSpec, PodTemplate, ResourcesSpec, VolumeRetention};

/// What is wanted of a control plane.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "undb.io",
    version = "v1alpha1",
    kind = "ControlPlane",
    plural = "controlplanes",
    shortname = "ucp",
    category = "undb",
    namespaced,
    derive = "PartialEq",
    status = "ControlPlaneStatus"
)]
#[serde(rename_all = "camelCase")]
pub struct ControlPlaneSpec {
    /// The container image; unset: what the operator had when the first Pod began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// The members that keep metadata.
    #[serde(default)]
    pub metadata: MetadataSpec,
    /// The processes that place and repair shards; one of them leads, and three or more share the tables.
    #[serde(default)]
    pub control: ComponentSpec,
    /// The processes that clients and the operator ask.
    #[serde(default)]
    pub access: ComponentSpec,
    /// Lets Pods log in with tokens of their ServiceAccounts, for the audience `NAME-access.NAMESPACE.svc`; unset: they cannot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_review: Option<TokenReviewSpec>,
    /// Certificates between all processes and for clients.
    #[serde(default)]
    pub tls: TlsSpec,
    /// What else the Pods should have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_template: Option<PodTemplate>,
    /// What happens to the volumes of the members.
    #[serde(default, skip_serializing_if = "is_default")]
    pub persistent_volume_claim_retention_policy: ControlPlaneVolumeRetentionSpec,
    /// What cluster control decides by.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tuning: TuningSpec,
    /// The operator changes nothing while it is true; unset: false.
    #[serde(default, skip_serializing_if = "is_default")]
    pub paused: bool,
}

/// The members that keep metadata.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MetadataSpec {
    /// 1, 3 or 5; it cannot be changed later yet.
    #[serde(default = "default_members")]
    pub replicas: u32,
    /// The volume of each.
    #[serde(default)]
    pub storage: MetadataStorageSpec,
    /// CPU and memory of each.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourcesSpec>,
    /// Where what people have declared is kept too, for the day when all volumes are lost; unset: nowhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cold_backup: Option<ColdBackupSpec>,
    /// Encrypts what the members keep on their volumes; it cannot be added or taken away later; unset: nothing is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<EncryptionSpec>,
}

/// A PostgreSQL database, or a schema, for this ControlPlane alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ColdBackupSpec {
    /// A Secret of this namespace with `postgres://USER@HOST:PORT/DATABASE`. The password is in the URL, or in the entry
    /// `password`. Another URL restarts the members one by one, another password none.
    pub secret_name: String,
    /// The entry with the URL.
    #[serde(default = "default_url_key")]
    pub key: String,
}

fn default_url_key() -> String {
    "url".into()
}

fn default_members() -> u32 {
    3
}

impl Default for MetadataSpec {
    fn default() -> Self {
        let storage = MetadataStorageSpec::default();
        Self { replicas: default_members(), storage, resources: None, cold_backup: None, encryption: None }
    }
}

/// The volume of a member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MetadataStorageSpec {
    /// Its size; it cannot be changed later yet.
    #[serde(default = "default_member_size")]
    pub size: ByteSize,
    /// The StorageClass; unset: the cluster's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
}

fn default_member_size() -> ByteSize {
    ByteSize(1 << 30)
}

impl Default for MetadataStorageSpec {
    fn default() -> Self {
        Self { size: default_member_size(), class: None }
    }
}

/// Some processes that keep nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ComponentSpec {
    /// How many.
    #[serde(default = "default_component_replicas")]
    pub replicas: u32,
    /// CPU and memory of each.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourcesSpec>,
}

pub(super) fn default_component_replicas() -> u32 {
    2
}

impl Default for ComponentSpec {
    fn default() -> Self {
        Self { replicas: default_component_replicas(), resources: None }
    }
}

/// How access finds out whose a token is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TokenReviewSpec {
    /// The ServiceAccount of the access Pods; it must be allowed to create TokenReviews.
    #[schemars(length(min = 1, max = 253))]
    pub service_account_name: String,
}

/// Certificates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TlsSpec {
    /// Whether processes speak TLS, with certificates that the operator makes and renews.
    #[serde(default = "yes")]
    pub enabled: bool,
}

fn yes() -> bool {
    true
}

impl Default for TlsSpec {
    fn default() -> Self {
        Self { enabled: true }
    }
}

/// What happens to the volumes of members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ControlPlaneVolumeRetentionSpec {
    /// Whether they stay when the ControlPlane is deleted.
    #[serde(default)]
    pub when_deleted: VolumeRetention,
}

/// What cluster control decides by. Unset: the control plane's own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TuningSpec {
    /// Whether replicas move by themselves for balance, zones and roll groups; unset: they do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub balance_replicas: Option<bool>,
    /// Seconds of silence until nothing new is placed on it; unset: 20.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disconnected_seconds: Option<u32>,
    /// Seconds of silence until its replicas are made again elsewhere; unset: 1800.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub down_seconds: Option<u32>,
    /// Whether the processes of control share the tables, or one does everything and the others stand by; unset: three or
    /// more share them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shares_work: Option<bool>,
}

/// What is.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ControlPlaneStatus {
    /// The generation of the spec that this status is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The image in use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// The tag of the image, once every process runs it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Identity of this UNDB; stores of another one are refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster_id: Option<String>,
    /// Where clients ask: HOST:PORT inside the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The Secret with what a client needs: endpoint, token, ca.crt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_secret: Option<String>,
    /// Members of metadata that are caught up.
    pub ready_members: u32,
    /// All members of metadata.
    pub members: Vec<MemberStatus>,
    /// Control processes that are ready.
    pub control_ready_replicas: u32,
    /// Access processes that are ready.
    pub access_ready_replicas: u32,
    /// How much cluster control does by itself: lively, steady or frozen; unset: nobody can tell.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mode: Option<String>,
    /// For how long the cold backup has been behind, in steps of ten; unset: there is none, or nobody can tell.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cold_backup_lag_seconds: Option<u64>,
    /// Of the last time that all volumes of metadata were lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovery: Option<RecoveryStatus>,
    /// Ready, Reconciling, Stalled, Degraded; ColdBackupCurrent if there is one; MetadataLost once it was.
    pub conditions: Vec<Condition>,
}

/// A loss of all metadata, and what a recovery would make of it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RecoveryStatus {
    /// When the report was made, the last time that metadata was seen lost. An older Table is never made anew, empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reported_at: Option<Time>,
    /// What the annotation `undb.io/recover` must say. It is of this loss and this report; unset: there is nothing to approve.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// What speaks against a recovery now. Who approves it accepts that.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub doubts: Vec<String>,
    /// Ranges of keys that no store had.
    pub holes: u32,
    /// What the dry run has found, for a person.
    pub report: Vec<String>,
}

/// A member of metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct MemberStatus {
    /// Its Pod.
    pub name: String,
    /// Its id in the group.
    pub member_id: u64,
    /// Whether it is caught up.
    pub ready: bool,
    /// Whether it leads.
    pub leader: bool,
    /// The image that it runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
}
