//! The plans of the fake control plane, which are kept by the real state machine of metadata.

use crate::error::{Error, Result};
use undb_planner::StoredPlan;
use undb_proto::v1::{self, change_plan_request::Change, meta_command::Op};

pub struct Plans(undb_meta::State);

impl Default for Plans {
    fn default() -> Self {
        let image = v1::MetaImage {
            format_version: undb_meta::FORMAT_VERSION,
            cluster: Some(v1::ClusterRecord {
                cluster_id: "c".into(),
                level: undb_types::LEVEL,
                ..Default::default()
            }),
            control_lease: Some(v1::ControlLease { epoch: 1, ..Default::default() }),
            ..Default::default()
        };
        Self(undb_meta::State::from_image(image).expect("a valid image"))
    }
}

impl Plans {
    pub fn change(&mut self, name: &str, change: Change) -> Result<()> {
        let op = Op::ChangePlan(v1::ChangePlanRequest { name: name.into(), change: Some(change) });
        let applied = self.0.apply(v1::MetaCommand { control_lease: 1, op: Some(op), ..Default::default() });
        applied.map(drop).map_err(|reject| {
            Error::Control(undb_sdk::Error::Rejected { code: reject.code, message: reject.message })
        })
    }

    pub fn get(&self, name: &str) -> Vec<String> {
        let named = self.0.plans().filter(|plan| name.is_empty() || plan.name == name);
        named
            .map(|plan| serde_json::json!(StoredPlan::from_record(plan, 0).expect("a plan")).to_string())
            .collect()
    }
}
