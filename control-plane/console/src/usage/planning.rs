//! Lends the history to the planner, and keeps the planner's latest findings for the console.

use super::Usage;
use std::sync::Arc;
use undb_planner::{History, Plan, Specs};
use undb_proto::v1;

/// The result of the latest attempt to propose a plan.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// The latest proposal. It has shortfalls and advice even if it has no steps, and so was not stored.
    pub proposal: Option<Arc<Plan>>,
    /// The reason why the last attempt failed, if it did.
    pub error: Option<String>,
}

impl Usage {
    /// Calls `plan` with the usage and specs of `report`, the history, and the time of `report`.
    pub async fn plan_with<T: Send + 'static>(
        &self,
        report: v1::ReadUsageResponse,
        plan: impl FnOnce(&undb_planner::Usage, &History, &Specs, u64) -> T + Send + 'static,
    ) -> T {
        super::tasks::blocking(self, move |this| {
            let (mut usage, specs) = (undb_planner::Usage::from(&report), Specs::from(&report));
            let mut forecaster = this.0.forecaster.lock();
            forecaster.use_recent_cpu(&mut usage.stores);
            forecaster.lend_history(&report.tables, |history| plan(&usage, history, &specs, report.now_ms))
        })
        .await
    }

    /// Returns the result of the latest attempt to propose a plan.
    pub fn findings(&self) -> Findings {
        self.0.current.lock().findings.clone()
    }

    /// Keeps a proposal for the console.
    pub fn set_proposal(&self, proposal: Plan) {
        self.0.current.lock().findings.proposal = Some(Arc::new(proposal));
    }

    pub(crate) fn set_plan_error(&self, message: Option<String>) {
        self.0.current.lock().findings.error = message;
    }
}
