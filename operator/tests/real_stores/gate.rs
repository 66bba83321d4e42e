//! A control plane that knows the stores of the StoreCluster `web` and lets each of them stop.

use async_trait::async_trait;
use std::sync::Arc;
use undb_operator::control::{Connector, ControlApi, MetaMember};
use undb_operator::error::{Error, Result};
use undb_operator::workload::names;
use undb_proto::v1;
use undb_sdk::ApplyOutcome;

#[derive(Clone)]
pub struct OpenGate {
    pub namespace: String,
}

fn unexpected<T>() -> Result<T> {
    Err(Error::Fatal("these tests do not expect this call".into()))
}

fn granted() -> Result<v1::DisruptionResponse> {
    Ok(v1::DisruptionResponse { done: true, lease: Some(Default::default()), ..Default::default() })
}

#[async_trait]
impl Connector for OpenGate {
    async fn connect(&self, _: &str, _: &str) -> Result<Arc<dyn ControlApi>> {
        Ok(Arc::new(self.clone()))
    }
}

#[async_trait]
impl ControlApi for OpenGate {
    async fn status(&self) -> Result<v1::StatusResponse> {
        let store = |ordinal: u64| {
            let address = names::store_address(&format!("web-{ordinal}"), "web", &self.namespace);
            let record = v1::StoreRecord { store_id: ordinal + 1, address, ..Default::default() };
            v1::StoreStatus { store: Some(record), alive: true, replicas: 1, ..Default::default() }
        };
        Ok(v1::StatusResponse { stores: (0..4).map(store).collect(), ..Default::default() })
    }

    async fn apply(&self, _: String) -> Result<ApplyOutcome> {
        Ok(ApplyOutcome { result: "unchanged".into(), warnings: Vec::new() })
    }

    async fn check(&self, _: String) -> Result<()> {
        unexpected()
    }

    async fn get(&self, _: &str, _: &str, _: &str) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    async fn delete(&self, _: &str, _: &str, _: bool) -> Result<String> {
        unexpected()
    }

    async fn acquire(&self, _: v1::AcquireDisruptionRequest) -> Result<v1::DisruptionResponse> {
        granted()
    }

    async fn disruption_status(&self, _: v1::DisruptionStatusRequest) -> Result<v1::DisruptionResponse> {
        granted()
    }

    async fn release(&self, _: u64, _: u64) -> Result<v1::DisruptionResponse> {
        granted()
    }

    async fn list(&self) -> Result<Vec<v1::DisruptionLease>> {
        Ok(Vec::new())
    }

    async fn plan_rollout(&self, _: v1::PlanRolloutRequest) -> Result<v1::PlanRolloutResponse> {
        Ok(Default::default())
    }

    async fn set_store(&self, _: u64, _: v1::StoreAction, _: bool) -> Result<v1::SetStoreResponse> {
        unexpected()
    }

    async fn meta_members(&self) -> Result<Vec<MetaMember>> {
        unexpected()
    }

    async fn change_meta_members(&self, _: u64, _: &str) -> Result<()> {
        unexpected()
    }
}
