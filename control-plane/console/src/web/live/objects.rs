//! The fields of the objects of `Admin::get` that pages use.

use serde::{Deserialize, Serialize};
use undb_spec::TenantResources;

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub(in crate::web) struct Object<Spec: Default, Status: Default> {
    pub metadata: Metadata,
    pub spec: Spec,
    pub status: Status,
}

pub(in crate::web) type Table = Object<TableSpec, TableStatus>;
pub(in crate::web) type Shard = Object<ShardSpec, ShardStatus>;
pub(in crate::web) type Migration = Object<MigrationSpec, MigrationStatus>;
pub(in crate::web) type Link = Object<LinkSpec, LinkStatus>;
pub(in crate::web) type Tenant = Object<TenantSpec, TenantStatus>;
pub(in crate::web) type Lease = Object<LeaseSpec, LeaseStatus>;
pub(in crate::web) type Process = Object<ProcessSpec, ProcessStatus>;
pub(in crate::web) type Requests = Object<EmptySpec, RequestStatus>;
pub(in crate::web) type Event = Object<EmptySpec, EventStatus>;
pub(in crate::web) type BackupReport = Object<EmptySpec, BackupStatus>;

impl<Spec: Default, Status: Default> Object<Spec, Status> {
    /// Returns the id of a shard or a lease, which is its name.
    pub fn id(&self) -> u64 {
        self.metadata.name.parse().unwrap_or(0)
    }
}

/// Declares structs whose fields are all optional in JSON, so that other versions of cluster control can be read.
macro_rules! records {
    ($($name:ident { $($field:ident: $type:ty,)* })*) => {$(
        #[derive(Clone, Debug, Default, Deserialize, Serialize)]
        #[serde(default, rename_all = "camelCase")]
        pub(in crate::web) struct $name { $(pub $field: $type,)* }
    )*};
}

records! {
    Metadata {
        name: String,
    }
    TableSpec {}
    TableStatus {
        table_id: u64,
        ready: bool,
        reason: String,
        shards: u64,
        shards_available: u64,
        created_at_ms: u64,
        quota: Option<QuotaStatus>,
        splits: Option<SplitStatus>,
        hot_keys: Vec<String>,
        migration: Option<MigrationStatus>,
    }
    SplitStatus {
        overdue_shards: u64,
        message: String,
    }
    QuotaStatus {
        message: String,
    }
    ShardSpec {
        table: String,
        start: String,
        end: String,
    }
    ShardStatus {
        ready: bool,
        reason: String,
        leader: Option<Leader>,
        term: Option<u64>,
        reshaping: bool,
        r#move: Option<Move>,
        live_keys: Option<u64>,
        live_bytes: Option<u64>,
        replicas: Vec<Replica>,
    }
    Leader {
        replica: u64,
        store: u64,
    }
    Move {
        from: u64,
        to: u64,
        step: String,
    }
    Replica {
        replica: u64,
        store: u64,
        role: String,
        answers: bool,
        lag_entries: Option<u64>,
        fault: String,
        store_cluster: String,
    }
    MigrationSpec {
        table: String,
        to: String,
    }
    MigrationStatus {
        phase: String,
        ready: bool,
        reason: String,
        from: String,
        percent: u32,
        left_bytes: u64,
        bytes_per_second: u64,
        seconds_left: Option<u64>,
    }
    LinkSpec {
        table: String,
        site: String,
    }
    LinkStatus {
        phase: String,
        reason: String,
        role: String,
        primary: String,
        epoch: u32,
        lag_ms: Option<u64>,
        conflicts: u64,
    }
    TenantSpec {
        limits: Option<TenantResources>,
    }
    TenantStatus {
        used: Option<TenantResources>,
    }
    EmptySpec {}
    ProcessSpec {
        role: String,
        group: String,
        host: String,
        node: String,
        address: String,
        store_id: Option<u64>,
    }
    ProcessStatus {
        state: String,
        reason: String,
        version: String,
        commit: String,
        level: u32,
        uptime_ms: Option<u64>,
        silent_ms: u64,
    }
    RequestStatus {
        unavailable: bool,
        requests_per_second: Option<f64>,
        errors_per_second: Option<f64>,
        top_error: String,
        read_p50_seconds: Option<f64>,
        read_p99_seconds: Option<f64>,
        write_p50_seconds: Option<f64>,
        write_p99_seconds: Option<f64>,
    }
    EventStatus {
        at_ms: u64,
        r#type: String,
        message: String,
    }
    BackupStatus {
        ready: bool,
        reason: String,
        succeeded_at_ms: Option<u64>,
        fresh_until_ms: u64,
    }
    LeaseSpec {
        kind: String,
        stores: Vec<u64>,
        holder: String,
    }
    LeaseStatus {
        ready: bool,
        reason: String,
        phase: String,
        phase_for_ms: u64,
        left_ms: u64,
    }
}
