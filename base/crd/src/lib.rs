//! The same specs as custom resources, those that only Kubernetes has, and what the operator reports.
//! They are a crate of their own, so that the servers do not compile the Kubernetes libraries.
//!
//! ```text
//! StoreClusterSpec, TableSpec (also `undb apply`) --+
//! ControlPlaneSpec, RouterSpec, StoreSpec ----------+--kube derive--> types --> crds/*.yaml
//! ```
//! What is committed is made from the types, and tests say when it differs; UPDATE=1 writes it:
//! ```text
//! types --> crds.rs: made structural, with rules.rs and columns.rs --> definitions
//! definitions --> crds/, and copies in both charts
//!             |-> docs/reference/crds.md
//!             '-> charts/undb/values.schema.json
//! ```
//! What `undb apply` allows and Kubernetes does not: long names, since Pods are named after objects; storage
//! without a size, and storage that grows. Defaults are written into the object by the API server, so an
//! immutable field is always there to be compared. Sizes are compared as amounts: `1Gi` and `1024Mi` are the
//! same.
//!
//! Never: decisions. A status holds what was seen, not what is to be done.

mod access;
mod backup;
mod columns;
mod control_plane;
mod convert;
pub mod crds;
mod link;
mod memory;
mod migration;
mod network;
mod plan;
mod router;
mod rules;
mod service;
mod shared;
mod store;
mod store_cluster;
mod table;
mod upgrade;

pub use access::{AccessPolicy, AccessPolicySpec, DeclaredStatus, Tenant, TenantSpec, TenantStatus};
pub use backup::{
    Backup, BackupSchedule, BackupScheduleSpec, BackupScheduleStatus, BackupSpec, BackupStatus, PlaceSpec,
    Restore, RestoreSpec, RestoreStatus, RunStatus, SourceSpec,
};
pub use control_plane::{
    CertificateSpec, ColdBackupSpec, ComponentSpec, ControlPlane, ControlPlaneSpec, ControlPlaneStatus,
    ControlPlaneVolumeRetentionSpec, IssuerRef, KeyType, MemberStatus, MetadataSpec, MetadataStorageSpec,
    PlannerSpec, RecoveryStatus, TlsSpec, TokenReviewSpec, TokensSpec, TuningSpec,
};
pub use convert::{partial_pod_template, resource_requirements};
pub use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
pub use link::{LinkProcessSpec, OtherSiteSpec, TableLinkStatus};
pub use migration::{TableMigrationStatus, TablePlace};
pub use network::{NetworkPeer, NetworkPolicySpec, RouterNetworkPolicySpec};
pub use plan::PlanStatus;
pub use router::{ProxySpec, ProxyTlsSpec, Router, RouterSpec, RouterStatus, RoutingSpec, ServiceType};
pub use service::{IpFamily, IpFamilyPolicy, ServiceOptions, TrafficPolicy};
pub use shared::{Plan, StoreCluster, Table, TableLink, TableMigration};
pub use store::{Store, StoreSpec, StoreStatus};
pub use store_cluster::{BlockedBy, LeaseStatus, ShardCounts, StoreClusterStatus};
pub use table::{LastPlace, TableMove, TableStatus};
pub use undb_spec::{StoreClusterSpec, TableSpec};
pub use upgrade::UpgradeStatus;
