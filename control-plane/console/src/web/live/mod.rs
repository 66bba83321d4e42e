//! Admin calls on behalf of a viewer, with a deadline and a fallback to the last answer.

mod cache;
pub(super) mod objects;
mod records;
mod viewer;

pub(super) use cache::Panel;
pub use records::{RecordPage, RecordQuery};
pub(super) use viewer::{Rights, Viewer};

use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use undb_proto::v1::{self, change_plan_request::Change};
use undb_sdk::{Admin, Error, Options, Result};

/// The access service reports why cluster control is unavailable after 15 s. No page waits this long.
const CALL_TIMEOUT: Duration = Duration::from_secs(16);
const ACCESS_TIMEOUT: Duration = Duration::from_secs(3);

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
    /// Reads one page of a table. A source that has only admin calls refuses.
    fn records(&self, _query: RecordQuery) -> BoxFuture<'_, Result<RecordPage>> {
        let (code, message) = (v1::ErrorCode::NotSupported, "this console cannot read tables".into());
        Box::pin(std::future::ready(Err(Error::Rejected { code, message })))
    }
}

/// Returns a client that sends the given token, or none.
pub type Connect = Arc<dyn Fn(Option<&str>) -> Result<Arc<dyn AdminCalls>> + Send + Sync>;

pub(super) fn through_sdk(mut options: Options) -> Connect {
    // IMPORTANT: a token file takes precedence over a token, and would give its rights to every viewer.
    options.token_file = None;
    options.timeouts.admin = CALL_TIMEOUT;
    Arc::new(move |token: Option<&str>| {
        let options = options.clone().token(token.map(str::to_owned));
        Ok(Arc::new(SdkCalls { admin: Admin::new(&options)?, options }) as Arc<dyn AdminCalls>)
    })
}

struct SdkCalls {
    admin: Admin,
    options: Options,
}

impl SdkCalls {
    /// Names access if it is the role that is down. Access itself names cluster control and metadata.
    async fn status_or_cause(&self) -> Result<v1::StatusResponse> {
        let error = match self.admin.status().await {
            Err(error @ (Error::Unreachable { .. } | Error::DeadlineExceeded { .. })) => error,
            other => return other,
        };
        match tokio::time::timeout(ACCESS_TIMEOUT, self.admin.log_in("")).await {
            Err(_) | Ok(Err(Error::Unreachable { .. })) => Err(Error::Unavailable {
                code: v1::ErrorCode::Unavailable,
                message: format!("no access process answers: {error}"),
            }),
            Ok(_) => Err(error),
        }
    }
}

impl AdminCalls for SdkCalls {
    fn status(&self) -> BoxFuture<'_, Result<v1::StatusResponse>> {
        Box::pin(self.status_or_cause())
    }

    fn records(&self, query: RecordQuery) -> BoxFuture<'_, Result<RecordPage>> {
        Box::pin(records::read(self.options.clone(), query))
    }

    fn get<'a>(&'a self, kind: &'a str, name: &'a str, table: &'a str) -> BoxFuture<'a, Result<Vec<String>>> {
        Box::pin(self.admin.get(kind, name, table))
    }

    fn explain<'a>(&'a self, kind: &'a str, name: &'a str) -> BoxFuture<'a, Result<Vec<String>>> {
        Box::pin(self.admin.explain(kind, name))
    }

    fn may_stop(&self, store_id: u64) -> BoxFuture<'_, Result<v1::DisruptionResponse>> {
        Box::pin(self.admin.acquire_disruption(v1::AcquireDisruptionRequest {
            kind: v1::DisruptionKind::Restart as i32,
            stores: vec![store_id],
            holder: "console dry run".into(),
            dry_run: true,
            ..Default::default()
        }))
    }

    fn audit(&self, limit: u32) -> BoxFuture<'_, Result<Vec<v1::AuditEntry>>> {
        Box::pin(self.admin.read_audit(v1::ReadAuditRequest { limit, ..Default::default() }))
    }

    fn change_plan<'a>(&'a self, name: &'a str, change: Change) -> BoxFuture<'a, Result<bool>> {
        Box::pin(self.admin.change_plan(name, change))
    }
}
