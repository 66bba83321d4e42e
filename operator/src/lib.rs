//! The Kubernetes operator: custom resources in, control-plane operations out.
//!
//! ```text
//! observe (cluster, control plane) --> plan (pure) --> act (one disruptive step at most) --> status
//! ```
//! Never: stops, drains or removes a Pod unless the control plane's gate granted it.
//!
//! What restarts a store or a metadata member is a hash of what users set, never what a new operator renders
//! differently. The Pods of the other roles roll with their templates.
//!
//! A ControlPlane that is made again over the same volumes is the same cluster. So its keys, its token and
//! the cluster's id (`NAME-identity`) have no owner, unless `whenDeleted: Delete`. A Pod of metadata whose
//! process runs goes by eviction only. `undb.io/rotate-ca` on a ControlPlane asks for another authority.
//! `status.version` is the tag of the image, once every process runs it.
//!
//! A Router or StoreCluster without an image begins with that of its ControlPlane and keeps it, until
//! `spec.databaseImage` gives it another (`control_plane::upgrade`). An image that is named is taken at once.
//!
//! Known limits: stores of one node share a lease only within a StoreCluster. Labels, annotations and
//! tolerations of a `podTemplate` reach new Pods only.
//!
//! Where to look: what every controller does -> `driver`; stores -> `store_cluster`; moves -> `migration`; capacity plans -> `plan`;
//! backups -> `backup`; who runs controllers ->
//! `elector`; in which order a budget is opened -> `permit`; `kubectl drain` -> `webhook`;
//! Tables in other namespaces than their database -> `table::team`;
//! tenants and policies -> `access`; what holds a deleted object -> `finalizer`; objects that lost their owner -> `adopt`;
//! leases of the gate -> `gate`; a store's disruption budget -> `fence`; the tests' API server -> `testing`.

pub mod access;
pub mod admission;
mod adopt;
pub mod apply;
pub mod backup;
pub mod certs;
pub mod cli;
mod client;
pub mod conditions;
pub mod config;
pub mod control;
pub mod control_plane;
pub mod crds;
pub mod ctx;
pub mod declared;
pub mod definitions;
mod drift;
pub mod driver;
pub mod elector;
pub mod error;
pub mod fence;
pub mod finalizer;
pub mod gate;
pub mod link;
pub mod migration;
pub mod permit;
pub mod plan;
pub mod read;
pub mod router;
pub mod run;
#[cfg(test)]
mod scenarios;
pub mod scope;
pub mod store_cluster;
pub mod table;
pub mod telemetry;
#[cfg(test)]
pub(crate) mod testing;
pub mod webhook;
pub mod workload;
