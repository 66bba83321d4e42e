//! Backup, BackupSchedule and Restore. Only Kubernetes has them; elsewhere `undb backup` and `undb restore` do the same work.

pub(super) mod schema;

use super::{Condition, Time};
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use undb_spec::is_default;
use undb_spec::job::KeepSpec;
use undb_spec::{ByteSize, ControlPlaneRef, EncryptionSpec, PodTemplate, ResourcesSpec};

/// The tables to back up, and the backup location.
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
    /// Names of the tables to back up. Default: all tables of the ControlPlane.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tables: Vec<String>,
    /// The backup location.
    pub to: PlaceSpec,
    /// Takes a full backup, which shares no files with earlier ones. Default: incremental.
    #[serde(default, skip_serializing_if = "is_default")]
    pub full: bool,
    /// Accepts a backup that is not one consistent cut, as that of a standby or an active-active table never is. Default:
    /// such a Backup is Partial.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_inconsistent: bool,
    /// Backs up tables on encrypted stores without `to.encryption`. Default: such a Backup fails.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_unencrypted: bool,
    /// How long after its start the backup counts toward the ThreeTwoOne condition of its Tables. Default: two days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fresh_for_seconds: Option<u64>,
    /// Rate limit for keys and values. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<ByteSize>,
    /// The ControlPlane to use. Default: the oldest in the namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control_plane_ref: Option<ControlPlaneRef>,
    /// CPU and memory of the Job's Pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourcesSpec>,
    /// Additions to the Job's Pod, such as a serviceAccountName with a cloud role. Only labels and the scheduling and
    /// security fields are allowed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_template: Option<PodTemplate>,
}

/// A backup location: a volume or an object store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PlaceSpec {
    /// A PersistentVolumeClaim in this namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim_name: Option<String>,
    /// s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// A directory on the volume or below the URL. Default: the root.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// A Secret with the object store's settings, such as AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and
    /// AWS_ENDPOINT.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_name: Option<String>,
    /// Encryption keys. The first key encrypts new backups, and any key can decrypt older ones. Default: no
    /// encryption.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<EncryptionSpec>,
    /// Declares the location off-site, for the ThreeTwoOne condition. Nothing verifies this. Default: false.
    #[serde(default, skip_serializing_if = "is_default")]
    pub elsewhere: bool,
}

/// Observed state of the Backup.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupStatus {
    /// The spec generation that this status describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// What its Jobs have done.
    #[serde(flatten)]
    pub run: RunStatus,
    /// Bytes added to the backup location.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub written_bytes: Option<u64>,
    /// `writtenBytes` in human-readable form.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub written: Option<String>,
    /// The ControlPlane that was backed up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub control_plane: Option<String>,
    /// Tables with a higher id were created after the backup started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub table_id_max: Option<u64>,
    /// Number of tables that could not be read and are missing from the backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lacking_count: Option<u64>,
    /// The first ten missing tables.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub lacking: Vec<String>,
    /// For a scheduled Backup, ids of earlier backups that the retention policy deleted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pruned: Vec<String>,
    /// Why the retention policy could not be applied. This backup is still valid.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prune_error: Option<String>,
    /// Ready (the backup is complete), Reconciling, Stalled.
    pub conditions: Vec<Condition>,
}

/// When Backups are created, and which are kept.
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
    /// A five-field cron expression in UTC, or @hourly, @daily, @weekly or @monthly. The first Backup starts
    /// immediately.
    pub schedule: String,
    /// Stops new Backups from starting. A running Backup continues.
    #[serde(default, skip_serializing_if = "is_default")]
    pub suspend: bool,
    /// Also saves the changes of the tables that have `spec.changes`, so that a Restore can name a time. This
    /// continues while the schedule is suspended.
    #[serde(default, skip_serializing_if = "is_default")]
    pub continuous: bool,
    /// Retention policy. After each backup, the data and objects of backups that no rule keeps are deleted.
    pub keep: KeepSpec,
    /// The spec of each Backup. Backups are stored in the directory NAMESPACE/NAME of the location, which only this
    /// schedule may use.
    pub backup: BackupSpec,
}

/// Observed state of the BackupSchedule.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupScheduleStatus {
    /// The spec generation that this status describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The scheduled time of the latest Backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_schedule_time: Option<Time>,
    /// When the next Backup is due. Unset while suspended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_schedule_time: Option<Time>,
    /// The Backup in progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub active: Option<String>,
    /// The newest complete Backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_successful: Option<String>,
    /// When that Backup started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_successful_time: Option<Time>,
    /// Number of restorable Backups.
    pub kept: u32,
    /// Ready (the last Backup is complete and retention was applied), Reconciling, Stalled, and Continuous (the Pod
    /// that saves changes is running).
    pub conditions: Vec<Condition>,
}

/// The backup and tables to restore. Each target table must be absent or empty.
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
    /// The backup to restore.
    pub from: SourceSpec,
    /// Table names as they are in the backup. Default: all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tables: Vec<String>,
    /// Restores a single table under this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new_name: Option<String>,
    /// Number of shards of a newly created table. Default: as in its spec, or more if the table has outgrown that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shards: Option<u32>,
    /// StoreCluster of a newly created table. Default: as in the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store_cluster: Option<String>,
    /// Replication factor of a newly created table. Default: as in the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication_factor: Option<u32>,
    /// Restores an encrypted backup of encrypted stores to unencrypted stores. Default: such a Restore fails.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_unencrypted: bool,
    /// Accepts data that is not one consistent cut. Default: such a Restore fails.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_inconsistent: bool,
    /// Rate limit for keys and values. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<ByteSize>,
    /// The ControlPlane to use. Default: the oldest in the namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control_plane_ref: Option<ControlPlaneRef>,
    /// CPU and memory of the Job's Pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourcesSpec>,
    /// Additions to the Job's Pod, with the same restrictions as in a Backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_template: Option<PodTemplate>,
}

/// A backup, by its object or by its place and id; or a time, with a schedule or a place.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SourceSpec {
    /// A Backup in this namespace. If it is still running, the Restore waits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// A backup location, with the same fields as `to` of a Backup. It is only read, and may belong to another
    /// cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<PlaceSpec>,
    /// The backup's id in that location. If it is not found, the error lists the newest ids.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// A BackupSchedule in this namespace that has `continuous: true`. Requires `time`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
    /// Restores the state at this time, such as 2027-01-31T12:00:00Z, from the backups and saved changes of `schedule`
    /// or `place`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time: Option<Time>,
    /// With `time`, accepts what the backed-up site of a linked table had received by then, even if writes of other
    /// sites were still on their way.
    #[serde(default, skip_serializing_if = "is_default")]
    pub as_received: bool,
}

/// Observed state of the Restore.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RestoreStatus {
    /// The spec generation that this status describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// What its Jobs have done.
    #[serde(flatten)]
    pub run: RunStatus,
    /// The target tables were found absent or empty. From then on, records that match the backup count as already
    /// restored.
    #[serde(skip_serializing_if = "is_default")]
    pub checked: bool,
    /// The last value of the annotation `undb.io/resume` that the operator has seen. A new value resumes a failed
    /// Restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resumed_for: Option<String>,
    /// Ready (the tables can be used), Reconciling, Stalled.
    pub conditions: Vec<Condition>,
}

/// What Backups and Restores report alike.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RunStatus {
    /// Pending, Checking (Restore only) or Running; finally Completed, Partial (tables are missing from the backup,
    /// or a Backup is not a consistent cut) or Failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub phase: Option<String>,
    /// Current progress or, after a failure, what to do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The backup's id, as shown by `undb backup list`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_id: Option<String>,
    /// Number of Pods that the Job started. Each resumes where the previous one stopped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempts: Option<u32>,
    /// Start time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Time>,
    /// End time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub completed_at: Option<Time>,
    /// Number of tables.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tables: Option<u64>,
    /// Number of records.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub records: Option<u64>,
    /// Total size of keys and values.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// `bytes` in human-readable form.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<String>,
    /// Throughput in human-readable form.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub speed: Option<String>,
    /// Whether all tables are one consistent cut, which has each transaction completely or not at all. If this is
    /// false, `message` says why.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consistent: Option<bool>,
    /// The time of the consistent cut.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consistent_at: Option<Time>,
}
