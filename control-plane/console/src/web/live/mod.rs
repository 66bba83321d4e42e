//! Admin calls on behalf of a viewer, with a deadline and a fallback to the last answer.

mod cache;
pub(super) mod objects;
mod viewer;

pub(super) use cache::Panel;
pub(super) use viewer::{Rights, Viewer};

use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use undb_proto::v1::{self, change_plan_request::Change};
use undb_sdk::{Admin, Options, Result};

/// The access service reports why cluster control is unavailable after 15 s. No page waits this long.
const CALL_TIMEOUT: Duration = Duration::from_secs(16);

/// The admin calls that the console makes, as in [`Admin`]. Only `change_plan` changes the cluster.
pub trait AdminCalls: Send + Sync {
    /// Returns the health of the cluster.
    fn status(&self) -> BoxFuture<'_, Result<v1::StatusResponse>>;
    /// Returns objects as JSON.
    fn get<'a>(&'a self, kind: &'a str, name: &'a str, table: &'a str) -> BoxFuture<'a, Result<Vec<String>>>;
    /// Returns the lines of `undb explain`.
    fn explain<'a>(&'a self, kind: &'a str, name: &'a str) -> BoxFuture<'a, Result<Vec<String>>>;
    /// Asks the availability gate, in a dry run, whether a store may restart.
    fn may_stop(&self, store_id: u64) -> BoxFuture<'_, Result<v1::DisruptionResponse>>;
    /// Returns the newest entries of the audit log, oldest first.
    fn audit(&self, limit: u32) -> BoxFuture<'_, Result<Vec<v1::AuditEntry>>>;
    /// Approves or cancels a capacity plan.
    fn change_plan<'a>(&'a self, name: &'a str, change: Change) -> BoxFuture<'a, Result<bool>>;
}

/// Returns a client that sends the given token, or none.
pub type Connect = Arc<dyn Fn(Option<&str>) -> Result<Arc<dyn AdminCalls>> + Send + Sync>;

pub(super) fn through_sdk(mut options: Options) -> Connect {
    // IMPORTANT: a token file takes precedence over a token, and would give its rights to every viewer.
    options.token_file = None;
    options.timeouts.admin = CALL_TIMEOUT;
    Arc::new(move |token: Option<&str>| {
        let admin = Admin::new(&options.clone().token(token.map(str::to_owned)))?;
        Ok(Arc::new(admin) as Arc<dyn AdminCalls>)
    })
}

impl AdminCalls for Admin {
    fn status(&self) -> BoxFuture<'_, Result<v1::StatusResponse>> {
        Box::pin(Admin::status(self))
    }

    fn get<'a>(&'a self, kind: &'a str, name: &'a str, table: &'a str) -> BoxFuture<'a, Result<Vec<String>>> {
        Box::pin(Admin::get(self, kind, name, table))
    }

    fn explain<'a>(&'a self, kind: &'a str, name: &'a str) -> BoxFuture<'a, Result<Vec<String>>> {
        Box::pin(Admin::explain(self, kind, name))
    }

    fn may_stop(&self, store_id: u64) -> BoxFuture<'_, Result<v1::DisruptionResponse>> {
        Box::pin(self.acquire_disruption(v1::AcquireDisruptionRequest {
            kind: v1::DisruptionKind::Restart as i32,
            stores: vec![store_id],
            holder: "console dry run".into(),
            dry_run: true,
            ..Default::default()
        }))
    }

    fn audit(&self, limit: u32) -> BoxFuture<'_, Result<Vec<v1::AuditEntry>>> {
        Box::pin(self.read_audit(v1::ReadAuditRequest { limit, ..Default::default() }))
    }

    fn change_plan<'a>(&'a self, name: &'a str, change: Change) -> BoxFuture<'a, Result<bool>> {
        Box::pin(Admin::change_plan(self, name, change))
    }
}
