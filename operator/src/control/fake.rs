//! A control plane for tests: it answers from what a test put in, and remembers what it was asked.

mod declared;
mod plans;

pub use declared::Declared;

use super::{Connector, ControlApi, MetaMember};
use crate::error::{Error, Result};
use async_trait::async_trait;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use undb_proto::v1;
use undb_sdk::ApplyOutcome;

/// Answers and calls. Clones share both.
#[derive(Clone, Default)]
pub struct FakeControl {
    // Owner: the test and the code under it, in turn.
    state: Arc<Mutex<State>>,
}

/// What it answers.
#[derive(Default)]
pub struct State {
    /// It does not answer at all.
    pub down: bool,
    /// It takes the next object that is applied, and is down from then on.
    pub ends_at_apply: bool,
    pub status: v1::StatusResponse,
    pub leases: Vec<v1::DisruptionLease>,
    pub objects: Vec<String>,
    /// A table that somebody else creates just before the next `create_table`.
    pub rival_table: Option<String>,
    /// The namespace of the last connection.
    pub connected_namespace: String,
    /// The objects of this kind.
    pub migrations: Vec<String>,
    /// Tenants, policies, users and router groups: it keeps what it is told.
    pub declared: Declared,
    pub plans: plans::Plans,
    pub usage: v1::ReadUsageResponse,
    /// What a check says.
    pub refusal: Option<String>,
    /// Of the metadata group.
    pub members: Vec<MetaMember>,
    /// Addresses whose processes have their old disks: the group does not take them in.
    pub refuses: Vec<String>,
    /// Answers to acquire, disruption_status and release, in order; none left: done.
    pub disruptions: VecDeque<v1::DisruptionResponse>,
    /// The members of metadata, asked one by one.
    pub dialled: Option<Arc<dyn super::MembersApi>>,
    /// One line for each call.
    pub calls: Vec<String>,
}

impl FakeControl {
    /// Looks at, or changes, what it answers.
    pub fn with<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        change(&mut self.state.lock())
    }

    fn called<T>(&self, line: String, answer: impl FnOnce(&mut State) -> T) -> Result<T> {
        let mut state = self.state.lock();
        state.calls.push(line);
        if state.down {
            return Err(Error::ControlPlaneUnreachable {
                namespace: "test".into(),
                control_plane: "fake".into(),
                cause: "down".into(),
            });
        }
        Ok(answer(&mut state))
    }
}

/// As the SDK gives it: an error in the answer is one.
fn next(state: &mut State) -> Result<v1::DisruptionResponse> {
    let done = v1::DisruptionResponse { done: true, ..Default::default() };
    let response = state.disruptions.pop_front().unwrap_or(done);
    match response.error {
        Some(error) => {
            let (code, message) = (error.code(), error.message);
            Err(Error::Control(undb_sdk::Error::Rejected { code, message }))
        }
        None => Ok(response),
    }
}

#[async_trait]
impl ControlApi for FakeControl {
    async fn status(&self) -> Result<v1::StatusResponse> {
        self.called("status".into(), |s| s.status.clone())
    }

    async fn apply(&self, object_json: String) -> Result<ApplyOutcome> {
        self.called(format!("apply {object_json}"), |s| {
            s.down = s.ends_at_apply;
            s.declared.apply(&object_json);
            ApplyOutcome { result: "configured".into(), warnings: Vec::new() }
        })
    }

    async fn create_table(&self, object_json: String) -> Result<ApplyOutcome> {
        self.called(format!("create {object_json}"), |s| {
            let mut table: serde_json::Value = serde_json::from_str(&object_json).expect("JSON");
            table["status"] = serde_json::json!({
                "ready": true, "tableId": 9, "shards": 1, "shardsAvailable": 1,
                "storeCluster": table["spec"]["storeCluster"],
            });
            s.objects = vec![s.rival_table.take().unwrap_or_else(|| table.to_string())];
            ApplyOutcome { result: "created".into(), warnings: Vec::new() }
        })
    }

    async fn check(&self, object_json: String) -> Result<()> {
        let refused =
            |message| Error::Control(undb_sdk::Error::Rejected { code: v1::ErrorCode::Conflict, message });
        self.called(format!("check {object_json}"), |s| s.refusal.clone().map(refused).map_or(Ok(()), Err))?
    }

    async fn get(&self, kind: &str, name: &str, table: &str) -> Result<Vec<String>> {
        self.called(format!("get {kind} {name} {table}"), |s| {
            if Declared::KINDS.contains(&kind) {
                return s.declared.get(kind, name);
            }
            if kind == "plans" {
                return s.plans.get(name);
            }
            if kind == "migrations" { s.migrations.clone() } else { s.objects.clone() }
        })
    }

    async fn delete(&self, kind: &str, name: &str, now: bool) -> Result<String> {
        self.called(format!("delete {kind} {name} now={now}"), |s| {
            s.declared.0.remove(&(kind.to_owned(), name.to_owned()));
            String::new()
        })
    }

    async fn change_access(&self, change: v1::change_access_request::Change) -> Result<()> {
        self.called("change access".into(), |s| s.declared.change(change))
    }

    async fn read_usage(&self) -> Result<v1::ReadUsageResponse> {
        self.called("read usage".into(), |s| s.usage.clone())
    }

    async fn change_plan(&self, name: &str, change: v1::change_plan_request::Change) -> Result<()> {
        self.called(format!("change plan {name}"), |s| s.plans.change(name, change))?
    }

    async fn acquire(&self, request: v1::AcquireDisruptionRequest) -> Result<v1::DisruptionResponse> {
        let line = format!("acquire {:?} {:?} {}", request.kind(), request.stores, request.holder);
        self.called(line, next)?
    }

    async fn disruption_status(
        &self,
        request: v1::DisruptionStatusRequest,
    ) -> Result<v1::DisruptionResponse> {
        self.called(format!("lease {} {:?}", request.lease_id, request.wanted()), next)?
    }

    async fn release(&self, lease_id: u64, _token: u64) -> Result<v1::DisruptionResponse> {
        self.called(format!("release {lease_id}"), next)?
    }

    async fn list(&self) -> Result<Vec<v1::DisruptionLease>> {
        self.called("list".into(), |s| s.leases.clone())
    }

    async fn plan_rollout(&self, request: v1::PlanRolloutRequest) -> Result<v1::PlanRolloutResponse> {
        self.called(format!("plan_rollout {:?}", request.stores), |_| Default::default())
    }

    async fn set_store(
        &self,
        store_id: u64,
        action: v1::StoreAction,
        lost: bool,
    ) -> Result<v1::SetStoreResponse> {
        self.called(format!("set_store {store_id} {action:?} lost={lost}"), |_| Default::default())
    }

    async fn meta_members(&self) -> Result<Vec<MetaMember>> {
        self.called("members".into(), |s| s.members.clone())
    }

    async fn change_meta_members(&self, remove: u64, add: &str) -> Result<()> {
        self.called(format!("change members -{remove} +{add}"), |s| {
            if s.refuses.iter().any(|address| address == add) {
                let (code, message) = (v1::ErrorCode::Conflict, "it has its old disk".into());
                return Err(Error::Control(undb_sdk::Error::Rejected { code, message }));
            }
            s.members.retain(|member| member.id != remove);
            if !add.is_empty() {
                let id = s.members.iter().map(|member| member.id).max().unwrap_or(0).max(remove) + 1;
                s.members.push(MetaMember { id, address: add.into(), ..Default::default() });
            }
            Ok(())
        })?
    }
}

#[async_trait]
impl Connector for FakeControl {
    async fn connect(&self, namespace: &str, _control_plane: &str) -> Result<Arc<dyn ControlApi>> {
        self.with(|state| state.connected_namespace = namespace.into());
        Ok(Arc::new(self.clone()))
    }

    async fn members(&self, _namespace: &str, _control_plane: &str) -> Result<Arc<dyn super::MembersApi>> {
        self.with(|state| state.dialled.clone()).ok_or_else(|| Error::Fatal("no member answers".into()))
    }
}
