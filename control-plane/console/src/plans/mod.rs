//! Capacity plans: proposing them and, without Kubernetes, carrying them out.
//!
//! Plans and their progress are kept in metadata, so this process can stop at any point.

mod execute;
mod propose;

use crate::Config;
use crate::usage::Usage;
use undb_planner::{Plan, StoredPlan};
use undb_proto::v1::{self, change_plan_request::Change};
use undb_runtime::Tasks;
use undb_sdk::{Admin, Error, ErrorCode, Result};

pub(crate) fn start(config: &Config, admin: Admin, usage: Usage, tasks: &Tasks) {
    if config.executes_plans {
        tasks.spawn_until_end("planner-execute", execute::keep_executing(admin.clone(), usage.clone()));
    }
    tasks.spawn_until_end("planner-propose", propose::keep_proposing(admin, usage, config.clone()));
}

/// Returns the plan of this name, or all plans with the oldest first if the name is empty.
pub async fn read(admin: &Admin, name: &str) -> Result<Vec<StoredPlan>> {
    admin.get("plans", name, "").await?.iter().map(|json| parse(json)).collect()
}

/// Stores a proposal under a new name, and returns the name. `replaces` is the unapproved plan, if there is one.
pub async fn store(admin: &Admin, proposal: &Plan, replaces: Option<&StoredPlan>) -> Result<String> {
    let name = format!("plan-{:08x}", rand::random::<u32>());
    let proposal_json = serde_json::json!(proposal).to_string();
    let replaces = replaces.map_or("", StoredPlan::name).to_owned();
    admin.change_plan(&name, Change::Propose(v1::ProposePlan { proposal_json, replaces })).await?;
    Ok(name)
}

fn parse<T: serde::de::DeserializeOwned>(json: &str) -> Result<T> {
    serde_json::from_str(json).map_err(|error| Error::Fatal {
        code: ErrorCode::Internal,
        message: format!("cluster control sent an object that this version cannot read: {error}"),
    })
}
