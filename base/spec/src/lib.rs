//! What a user writes: StoreClusters, Tables and TableMigrations, as YAML or JSON, with the rules beside the fields.
//!
//! ```text
//! text --parse_yaml/parse_json--> Parsed { object, warnings } --to_json--> the wire, metadata
//!           |                                  ^ changes(old, new): what an update may do
//!           v
//!       SpecError: file, line, column, field path, what to do
//! ```
//! The operator takes the same text. Fields that mean something only on Kubernetes are accepted and
//! answered with a warning, so that one file serves both. A field that nobody knows is an error in a file,
//! and kept with a warning everywhere else: `unknown` says why.
//!
//! Never: I/O, other crates of ours. To add a field: the struct in `table` or `store_cluster`, its
//! rule in `check`, whether it may change in `change`, and whether a manifest may drop it in `removal`.

mod access;
mod advice;
mod assignment;
mod change;
mod check;
mod error;
pub mod job;
mod kubernetes;
mod link;
mod manifest;
mod migration;
mod normalize;
mod parse;
mod planning;
mod quantity;
mod removal;
mod router_group;
mod store_cluster;
mod table;
mod tenant_resources;
mod tree;
mod unavailable;
pub mod unknown;
mod wording;
mod yaml;

pub use access::{
    AccessPolicy, AccessPolicySpec, AccessRole, AccessRule, Subject, Tenant, TenantSpec, WHICH_KEYS,
    check_name, matches_table,
};
pub use assignment::{Assignment, assign};
pub use change::{Change, changes, differences};
pub use error::{Problem, SpecError, Violation};
pub use kubernetes::{
    Amount, ControlPlaneRef, DisruptionPolicySpec, EvictionWebhook, OnTimeout, PodMetadata, PodTemplate,
    ReplacementMode, ReplacementPolicySpec, ResourcesSpec, ServerSettings, TableControlPlaneRef,
    TopologySpec, UpdateStrategySpec, UpdateStrategyType, VolumeRetention, VolumeRetentionSpec, is_default,
};
pub use link::{LinkMode, LinkPrimary, LinkProgress, LinkSite, PeerProgress, TableLink, TableLinkSpec};
pub use manifest::{API_VERSION, Manifest, Metadata, Object, Parsed};
pub use migration::{MigrationPhase, MigrationProgress, TableMigration, TableMigrationSpec, Window};
pub use normalize::normalize_yaml;
pub use parse::{parse_json, parse_stored, parse_yaml};
pub use planning::{StoreClusterPlanning, TablePlanning};
pub use quantity::{ByteSize, QuantityError};
pub use router_group::{RouterGroup, RouterGroupSpec, TenantLimits};
pub use store_cluster::{
    CacheMode, CacheTierSpec, EncryptionSpec, EngineSpec, EngineType, SeparationSpec, StorageSpec,
    StoreCluster, StoreClusterSpec, TierSpec,
};
pub use table::{
    ChangesSpec, DeletionPolicy, PartitioningSpec, PartitioningType, QuotaSpec, RESTORED_AT, RESTORED_FROM,
    RESTORING, ReplicationSpec, SYSTEM_TABLE, SplitPolicy, TEAM_NAMESPACE, Table, TableSpec,
};
pub use tenant_resources::{TenantResource, TenantResources};
pub use unavailable::MaxUnavailable;
pub use wording::{paste_hint, toml_cause, yaml_cause};
pub use yaml::yaml_options;
