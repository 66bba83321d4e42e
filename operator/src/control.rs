//! What the operator asks a control plane: one narrow trait, the SDK behind it, and a fake for tests.
//!
//! ```text
//! Connector.connect(namespace, name) --> ControlApi --> undb_sdk::Admin at <name>-access.<namespace>.svc
//!    (Secrets <name>-token, <name>-tls; kept until they change)
//! ```
//! No answer is an error, never a default: who asks treats it as unknown.

mod connector;
#[cfg(test)]
pub mod fake;
mod members;
mod ungated;

pub use connector::{AdminApi, KubeConnector};
pub use members::MembersApi;
pub use ungated::Ungated;

use crate::error::Result;
use async_trait::async_trait;
use std::sync::Arc;
use undb_proto::v1;
use undb_sdk::ApplyOutcome;

/// The calls. All are idempotent.
#[async_trait]
pub trait ControlApi: Send + Sync {
    /// Stores, members, and whether all is fine.
    async fn status(&self) -> Result<v1::StatusResponse>;
    /// Creates or changes an object {apiVersion, kind, metadata, spec}.
    async fn apply(&self, object_json: String) -> Result<ApplyOutcome>;
    /// Creates a table, and never changes one that exists. A stand-in for the gate need not implement it.
    async fn create_table(&self, _object_json: String) -> Result<ApplyOutcome> {
        Err(crate::error::Error::Fatal("this control plane creates no tables".into()))
    }
    /// Whether it would be taken; nothing is changed.
    async fn check(&self, object_json: String) -> Result<()>;
    /// Objects of a kind (tables, stores, shards, storeclusters) with their status, as JSON.
    async fn get(&self, kind: &str, name: &str, table: &str) -> Result<Vec<String>>;
    async fn delete(&self, kind: &str, name: &str, now: bool) -> Result<String>;
    /// Makes a user, or adds or revokes a token. Those that only stand in for the gate need not know it.
    async fn change_access(&self, _: v1::change_access_request::Change) -> Result<()> {
        Err(crate::error::Error::Fatal("this control plane has no users".into()))
    }
    /// Returns the size and load of every table and store. A stand-in for the gate need not implement it.
    async fn read_usage(&self) -> Result<v1::ReadUsageResponse> {
        Err(crate::error::Error::Fatal("this control plane reports no usage".into()))
    }
    /// Approves or cancels a capacity plan, or records its progress. A stand-in for the gate need not implement it.
    async fn change_plan(&self, _name: &str, _: v1::change_plan_request::Change) -> Result<()> {
        Err(crate::error::Error::Fatal("this control plane has no plans".into()))
    }
    /// May these stores go down? A denial is an answer.
    async fn acquire(&self, request: v1::AcquireDisruptionRequest) -> Result<v1::DisruptionResponse>;
    /// Looks at a lease, keeps it alive, moves it on.
    async fn disruption_status(&self, request: v1::DisruptionStatusRequest)
    -> Result<v1::DisruptionResponse>;
    /// Gives a lease back.
    async fn release(&self, lease_id: u64, token: u64) -> Result<v1::DisruptionResponse>;
    /// All leases.
    async fn list(&self) -> Result<Vec<v1::DisruptionLease>>;
    /// Which of some stores could restart together.
    async fn plan_rollout(&self, request: v1::PlanRolloutRequest) -> Result<v1::PlanRolloutResponse>;
    /// Cordons, drains, removes a store.
    async fn set_store(
        &self,
        store_id: u64,
        action: v1::StoreAction,
        lost: bool,
    ) -> Result<v1::SetStoreResponse>;
    /// The members of the metadata group.
    async fn meta_members(&self) -> Result<Vec<MetaMember>>;
    /// Takes out the member of this id (0: none) and takes in the process that waits with an empty disk at this
    /// address (empty: none). Done, or an error that says what it waits for; asked again, it goes on.
    async fn change_meta_members(&self, remove: u64, add: &str) -> Result<()>;
}

/// A member of the metadata group, as the group knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetaMember {
    /// Never given to another disk.
    pub id: u64,
    pub address: String,
    /// The process at its address has another, empty disk.
    pub is_lost: bool,
    /// It does not vote, because its addition or its removal is incomplete.
    pub is_learner: bool,
}

/// Finds a control plane by its name.
#[async_trait]
pub trait Connector: Send + Sync {
    /// Cheap when it was asked before; the connection itself is made by the first call.
    async fn connect(&self, namespace: &str, control_plane: &str) -> Result<Arc<dyn ControlApi>>;

    /// Its members of metadata, for when that does not serve.
    async fn members(&self, _namespace: &str, control_plane: &str) -> Result<Arc<dyn MembersApi>> {
        Err(crate::error::Error::Fatal(format!(
            "this connector cannot query the metadata members of {control_plane}"
        )))
    }
}
