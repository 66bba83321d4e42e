//! Carries out the approved plan of a cluster that has no operator. It moves tables, but cannot start or stop stores.

use crate::usage::Usage;
use std::collections::BTreeMap;
use std::time::Duration;
use undb_planner::{Action, Decision, MigrationState, Scale, StoredPlan, next_step};
use undb_proto::v1::change_plan_request::Change;
use undb_sdk::{Admin, ErrorCode, Result};
use undb_spec::{MigrationProgress, Object, TableMigration};

const INTERVAL: Duration = Duration::from_secs(3);

pub(super) async fn keep_executing(admin: Admin, usage: Usage) {
    let (mut last_error, mut _raised) = (None, None);
    loop {
        tokio::time::sleep(INTERVAL).await;
        // The sampler reports an outage.
        if usage.latest().error.is_some() {
            continue;
        }
        let error = advance(&admin).await.err().map(|error| error.to_string());
        if error.is_some() && error != last_error {
            tracing::warn!(error, "cannot carry out capacity plans");
        }
        _raised = error.as_ref().map(|error| {
            let message = format!("cannot carry out capacity plans; see `undb get plans` ({error})");
            undb_runtime::Concerns::of_process()
                .raise(undb_runtime::Concern::warning("capacity plans", message))
        });
        last_error = error;
    }
}

async fn advance(admin: &Admin) -> Result<()> {
    let plans = super::read(admin, "").await?;
    let Some(plan) = plans.iter().find(|plan| plan.status.phase.is_active()) else { return Ok(()) };
    let progress = plan.progress(migrations(admin, plan).await?);
    let report = admin.read_usage(0).await?;
    let decision = next_step(&plan.spec.proposal, &progress, &(&report).into(), &(&report).into());
    let Decision::Start { step } = decision else { return record(admin, plan, &decision).await };
    let outcome = match &plan.spec.proposal.steps[step].action {
        Action::Scale(scale) => Decision::Waiting { step, reason: instructions(scale) },
        Action::Move(change) => {
            record(admin, plan, &decision).await?;
            let migration =
                TableMigration::new(TableMigration::KIND, &plan.migration_name(step), change.migration());
            match admin.apply(Object::TableMigration(migration).to_json(), false).await {
                Ok(_) => Decision::Running { step },
                Err(error) if error.kind() == undb_sdk::Kind::Reject => {
                    Decision::Stale { step, reason: format!("the move was refused: {error}") }
                }
                Err(error) => return Err(error),
            }
        }
    };
    record(admin, plan, &outcome).await
}

fn instructions(Scale { store_cluster, from, to }: &Scale) -> String {
    let change = if to > from { "start" } else { "drain and remove" };
    format!(
        "set spec.replicas of StoreCluster {store_cluster} to {to} with `undb set`, and {change} {}",
        undb_types::counted(u64::from(from.abs_diff(*to)), "store")
    )
}

async fn record(admin: &Admin, plan: &StoredPlan, decision: &Decision) -> Result<()> {
    let Some(progress) = plan.report(decision) else { return Ok(()) };
    admin.change_plan(plan.name(), Change::Progress(progress)).await.map(drop)
}

async fn migrations(admin: &Admin, plan: &StoredPlan) -> Result<BTreeMap<usize, MigrationState>> {
    #[derive(serde::Deserialize)]
    struct Migration {
        status: MigrationProgress,
    }
    let mut states = BTreeMap::new();
    for (step, change) in plan.started_moves() {
        let found = match admin.get("migrations", &plan.migration_name(step), &change.table).await {
            Err(error) if error.code() == ErrorCode::NotFound => continue,
            found => found?,
        };
        if let Some(json) = found.last() {
            states.insert(step, super::parse::<Migration>(json)?.status.phase.into());
        }
    }
    Ok(states)
}
