//! Records a client's hold on the automatic splits of a table.
//!
//! The hold goes directly to metadata, so it does not depend on cluster control. A user needs the right to write some of
//! the table's keys, because the hold is permanent. A proxy names the user for whom it asks.
//!
//! A user causes a hold only with an operation on keys that it may all write, or with an allowed write, and the audit log
//! names that user.

use super::caller::{Caller, from_of};
use super::guard::{asker, passed_on};
use super::login::Login;
use tonic::{Request, Response, Status};
use undb_access::Refusal;
use undb_meta::splits;
use undb_proto::v1::{self, AccessRole, ErrorCode, meta_command::Op};
use undb_proto::wire_error;
use undb_runtime::listen::Peer;

pub(super) struct SplitHolds(pub Login);

impl SplitHolds {
    async fn record(&self, request: Request<v1::HoldSplitsRequest>, caller: Caller) -> Result<(), v1::Error> {
        let Login { callers, limits, .. } = &self.0;
        let (asked, peer) = (request.get_ref(), request.extensions().get::<Peer>());
        let _pass = limits.enter(caller.user().map(|user| user.tenant.as_str()), peer).await?;
        let state = callers.meta.state();
        if let Some(user) = caller.user() {
            self.0.require_rights(&state, user, &asked.table, from_of(&request))?;
            if state.rules_on(user, &asked.table).iter().all(|rule| rule.role() == AccessRole::Read) {
                let ((tenant, who), why) = (caller.tenant_and_name(), "it may only read");
                let what = format!("hold the splits of table {:.63}", asked.table);
                callers.audit.refuse(Refusal { tenant, who, from: from_of(&request), what: &what, why });
                let message =
                    format!("{who} may not {what}: {why}; ask an administrator to set splitPolicy: Never");
                return Err(wire_error(ErrorCode::PermissionDenied, message));
            }
        }
        let missing =
            || wire_error(ErrorCode::TableNotFound, format!("there is no table {:.63}", asked.table));
        let known = state.live_table(&asked.table).filter(|table| table.table_id == asked.table_id);
        if !known.ok_or_else(missing)?.has_split_hold {
            callers.meta.propose(0, Op::HoldSplits(asked.clone())).await?;
            // Failures are left out of the audit log, because clients repeat the call throughout an outage.
            let what = format!("hold the automatic splits of table {}", asked.table);
            let entry = passed_on(&request, &caller).unwrap_or_else(|| asker(&request, &caller));
            callers.audit.begin(v1::AuditEntry { what, ..entry }).done("done".into()).await;
        }
        let state = callers.meta.state();
        let table = state.table(asked.table_id).ok_or_else(missing)?;
        if !splits::hold_is_in_effect(table, state.shards_of_table(table.table_id)) {
            let message =
                format!("a split of table {} began before the hold, and has not ended yet", table.name);
            return Err(wire_error(ErrorCode::Splitting, message));
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl v1::splits_server::Splits for SplitHolds {
    async fn hold(
        &self,
        request: Request<v1::HoldSplitsRequest>,
    ) -> Result<Response<v1::HoldSplitsResponse>, Status> {
        let caller = Caller::of(&request)?;
        Ok(Response::new(v1::HoldSplitsResponse { error: self.record(request, caller).await.err() }))
    }
}
