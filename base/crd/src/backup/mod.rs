//! Backup, BackupSchedule and Restore. Only Kubernetes has them; elsewhere `undb backup` and `undb restore` do the same work.

pub(super) mod schema;

use super::{Condition, Time};
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use undb_spec::is_default;
use undb_spec::job::KeepSpec;
use undb_spec::{ByteSize, ControlPlaneRef, EncryptionSpec, PodTemplate, ResourcesSpec};

/// What is backed up, and where to.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "undb.io",
    version = "v1alpha1",
    kind = "Backup",
    plural = "backups",
    shortname = "ubk",
    category = "undb",
    namespaced,
    derive = "PartialEq",
    status = "BackupStatus"
)]
#[serde(rename_all = "camelCase")]
pub struct BackupSpec {
    /// By name; unset: all that the ControlPlane has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tables: Vec<String>,
    /// Where it is written.
    pub to: PlaceSpec,
    /// It shares no file with earlier backups of its place; unset: it writes only what has changed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub full: bool,
    /// For so long after it began it counts for the condition ThreeTwoOne of its Tables; unset: two days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fresh_for_seconds: Option<u64>,
    /// Of keys and values; unset: as fast as it goes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<ByteSize>,
    /// Which ControlPlane; unset: the oldest of the namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control_plane_ref: Option<ControlPlaneRef>,
    /// CPU and memory of the Job's Pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourcesSpec>,
    /// What else that Pod should have, for example a serviceAccountName that has a role in the cloud.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_template: Option<PodTemplate>,
}

/// Where backups lie: on a volume or in an object store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PlaceSpec {
    /// A PersistentVolumeClaim of this namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim_name: Option<String>,
    /// s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// A folder on the volume, or below the URL; unset: the top.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// A Secret whose keys become the environment of the Job: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION,
    /// AWS_ENDPOINT and their likes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_name: Option<String>,
    /// Its first key encrypts a new backup, and any opens older ones; unset: backups are in the clear.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<EncryptionSpec>,
    /// Your word that it outlives the site of this cluster, for the condition ThreeTwoOne; unset: it does not.
    #[serde(default, skip_serializing_if = "is_default")]
    pub elsewhere: bool,
}

/// What is.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupStatus {
    /// The generation of the spec that this status is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// What its Jobs have done.
    #[serde(flatten)]
    pub run: RunStatus,
    /// What it has added to its place.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub written_bytes: Option<u64>,
    /// The same, for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub written: Option<String>,
    /// Whose tables it has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub control_plane: Option<String>,
    /// A table with a higher id is younger than it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub table_id_max: Option<u64>,
    /// Tables that could not be read, and are not in it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lacking_count: Option<u64>,
    /// The first ten of them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lacking: Vec<String>,
    /// Of a schedule's Backup: ids of earlier ones whose data has gone by the policy.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pruned: Vec<String>,
    /// Why that policy could not be carried out. This backup is good all the same.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prune_error: Option<String>,
    /// Ready (it is whole), Reconciling, Stalled.
    pub conditions: Vec<Condition>,
}

/// When Backups are made, and which stay.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "undb.io",
    version = "v1alpha1",
    kind = "BackupSchedule",
    plural = "backupschedules",
    shortname = "ubs",
    category = "undb",
    namespaced,
    derive = "PartialEq",
    status = "BackupScheduleStatus"
)]
#[serde(rename_all = "camelCase")]
pub struct BackupScheduleSpec {
    /// As cron has it, in UTC: minute, hour, day, month, day of the week; or @hourly, @daily, @weekly, @monthly. The first
    /// Backup is made at once.
    pub schedule: String,
    /// No Backup is begun while it is true; one that runs goes on.
    #[serde(default, skip_serializing_if = "is_default")]
    pub suspend: bool,
    /// Which stay. After each backup the others are deleted, data and objects.
    pub keep: KeepSpec,
    /// What each Backup is. They lie in the folder NAMESPACE/NAME of its place, which belongs to this schedule alone.
    pub backup: BackupSpec,
}

/// What is.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupScheduleStatus {
    /// The generation of the spec that this status is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The time for which its last Backup was made.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_schedule_time: Option<Time>,
    /// When the next is due; unset while it is suspended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_schedule_time: Option<Time>,
    /// Its Backup that has not ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub active: Option<String>,
    /// Its newest Backup that is whole.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_successful: Option<String>,
    /// When that began.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_successful_time: Option<Time>,
    /// Its Backups that can be restored.
    pub kept: u32,
    /// Ready (the last Backup is whole, and the policy was carried out), Reconciling, Stalled.
    pub conditions: Vec<Condition>,
}

/// What is brought back, and as what. A table is made, or must be empty: nothing is overwritten.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "undb.io",
    version = "v1alpha1",
    kind = "Restore",
    plural = "restores",
    shortname = "urs",
    category = "undb",
    namespaced,
    derive = "PartialEq",
    status = "RestoreStatus"
)]
#[serde(rename_all = "camelCase")]
pub struct RestoreSpec {
    /// Which backup.
    pub from: SourceSpec,
    /// By their names in the backup; unset: all that it has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tables: Vec<String>,
    /// Another name, for one table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new_name: Option<String>,
    /// Of a table that is made; unset: as its spec says, or more if it has outgrown that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shards: Option<u32>,
    /// Of a table that is made; unset: as it was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store_cluster: Option<String>,
    /// Of a table that is made; unset: as it was.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication_factor: Option<u32>,
    /// Of keys and values; unset: as fast as it goes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<ByteSize>,
    /// Which ControlPlane; unset: the oldest of the namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control_plane_ref: Option<ControlPlaneRef>,
    /// CPU and memory of the Job's Pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourcesSpec>,
    /// What else that Pod should have, for example a serviceAccountName that has a role in the cloud.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_template: Option<PodTemplate>,
}

/// A backup: by its object, or by its place and id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SourceSpec {
    /// A Backup of this namespace. If it still runs, it is waited for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// A place, also one that another cluster wrote. It is only read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<PlaceSpec>,
    /// Of the backup in that place. One that is not there is answered with the newest that are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
}

/// What is.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RestoreStatus {
    /// The generation of the spec that this status is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// What its Jobs have done.
    #[serde(flatten)]
    pub run: RunStatus,
    /// Its tables were found absent or empty. From then on, records of the backup in them are taken for its own work.
    #[serde(skip_serializing_if = "is_default")]
    pub checked: bool,
    /// Ready (its tables may be used), Reconciling, Stalled.
    pub conditions: Vec<Condition>,
}

/// What Backups and Restores report alike.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RunStatus {
    /// Pending, Checking (a Restore), Running; at its end Completed, Partial (the backup lacks tables) or Failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub phase: Option<String>,
    /// How it stands; of a failure also what to do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The id of the backup in its place, as `undb backup list` shows it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_id: Option<String>,
    /// Pods that its Job has begun. Each goes on where the last was cut off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempts: Option<u32>,
    /// When it began.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Time>,
    /// When it ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub completed_at: Option<Time>,
    /// How many tables.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tables: Option<u64>,
    /// How many records.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub records: Option<u64>,
    /// Of their keys and values.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// The same, for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<String>,
    /// Bytes of keys and values a second, for people.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub speed: Option<String>,
}
