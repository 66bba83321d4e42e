//! What stands before the admin calls: it holds users to the tables that they administer, and writes acts to the audit log.
//!
//! ## Invariants
//! - A call is for administrators only, unless `acts.rs` says what of it a user may ask.
//! - An act is written down by the process that carries it out, and nothing that a caller sends prevents that.
//!
//! ## Writing the audit log
//!
//! - An event is written before the caller gets its answer, and appears in the process's own log as `administrative act`. If
//!   the metadata service cannot take it, it waits in memory (up to 1,000 events, 100 per tenant) and is dated when written. If
//!   the caller disconnects, the event is queued with an unknown result. If cluster control crashes before writing it, the
//!   access service records the attempt as a refusal.
//! - Identical refusals within an hour form one entry with a count. A process records 31 distinct refusals per second, 8 per
//!   subject, and only counts the rest.

use super::acts::{Answer, Asked};
use super::caller::{Caller, Callers, from_of};
use crate::audit::Act;
use prost::Message;
use tonic::{Request, Response, Status};
use undb_access::Refusal;
use undb_proto::v1::admin_server::Admin;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_runtime::listen::Peer;

/// In the metadata of a call that access passes on: who has asked there, as a `v1::AuditEntry`.
pub(super) const ASKED_BY: &str = "undb-asked-by-bin";

/// The calls that work while the cluster's level is too low to serve: those that show what holds it back, and that remove
/// lost stores and members.
const AT_ANY_LEVEL: [&str; 7] =
    ["status", "get", "list_disruptions", "read_audit", "set_store", "meta_members", "change_meta_members"];

/// `A`, guarded. Its calls must have passed `Callers::before`.
pub(crate) struct Guard<A> {
    callers: Callers,
    inner: A,
    /// False: it passes calls on to a process that does.
    writes_acts: bool,
}

/// What is known of a call before it is answered.
struct Call {
    caller: Caller,
    /// None: it changes nothing.
    act: Option<Act>,
}

impl<A: Admin> Guard<A> {
    /// Before what carries calls out.
    pub fn new(callers: &Callers, inner: A) -> Self {
        Self { callers: callers.clone(), inner, writes_acts: true }
    }

    /// Before what passes them on.
    pub(super) fn passing_on(callers: &Callers, inner: A) -> Self {
        Self { writes_acts: false, ..Self::new(callers, inner) }
    }

    fn admit<Q: Asked>(&self, name: &str, request: &Request<Q>, caller: Caller) -> Result<Call, v1::Error> {
        let (asked, from) = (request.get_ref(), from_of(request));
        let (tenant, who) = caller.tenant_and_name();
        let verdict = caller.user().map_or(Ok(()), |user| asked.allows(&self.callers.meta.state(), user));
        if let Err(why) = verdict {
            let what = asked.act().unwrap_or_else(|| name.replace('_', " "));
            self.callers.audit.refuse(Refusal { tenant, who, from, what: &what, why });
            let message =
                format!("{who} may not {what}: {why}; `undb access whoami` shows the caller's permissions");
            return Err(wire_error(ErrorCode::PermissionDenied, message));
        }
        if self.writes_acts && !AT_ANY_LEVEL.contains(&name) {
            crate::error::require_serving(&self.callers.meta.state())?;
        }
        let act = self.writes_acts.then(|| asked.act()).flatten().map(|what| {
            let entry = passed_on(request, &caller).unwrap_or_else(|| asker(request, &caller));
            self.callers.audit.begin(v1::AuditEntry { what, ..entry })
        });
        Ok(Call { caller, act })
    }
}

/// Who calls this process, and from where.
pub(super) fn asker<Q>(request: &Request<Q>, caller: &Caller) -> v1::AuditEntry {
    let (tenant, who) = caller.tenant_and_name();
    let from = from_of(request).map(|address| address.to_string()).unwrap_or_default();
    v1::AuditEntry { tenant: tenant.into(), who: who.into(), from, ..Default::default() }
}

/// Who has called access, by its word. Anybody with the administrators' token could say the same, so the entry also has the
/// address that this word comes from.
pub(super) fn passed_on<Q>(request: &Request<Q>, caller: &Caller) -> Option<v1::AuditEntry> {
    let said = request.metadata().get_bin(ASKED_BY).filter(|_| caller.user().is_none())?;
    let v1::AuditEntry { tenant, who, from, .. } = v1::AuditEntry::decode(said.to_bytes().ok()?).ok()?;
    let from = format!("{from:.45} by {}", from_of(request)?);
    Some(v1::AuditEntry { place: "access".into(), tenant, who, from, ..Default::default() })
}

/// `result`: none where nothing has changed.
async fn write_down(act: Act, result: Result<Option<String>, v1::Error>) {
    match result {
        Ok(Some(result)) => act.done(result).await,
        Ok(None) => act.changed_nothing(),
        // The caller asks another process.
        Err(error) if error.code() == ErrorCode::NotLeader => act.changed_nothing(),
        Err(error) => act.failed(error.message),
    }
}

macro_rules! guard {
    ($($call:ident: $request:ident -> $response:ident;)*) => {
        #[tonic::async_trait]
        impl<A: Admin> Admin for Guard<A> {
            $(async fn $call(&self, request: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                let (caller, peer) = (Caller::of(&request)?, request.extensions().get::<Peer>().cloned());
                let tenant = caller.user().map(|user| user.tenant.as_str());
                let turn = self.callers.limits.enter(tenant, peer.as_ref()).await;
                let admitted = turn.and_then(|pass| Ok((pass, self.admit(stringify!($call), &request, caller)?)));
                let (_pass, Call { caller, act }) = match admitted {
                    Ok(call) => call,
                    Err(error) => return Ok(Response::new(v1::$response { error: Some(error), ..Default::default() })),
                };
                let mut response = self.inner.$call(request).await?.into_inner();
                if let Some(act) = act {
                    let result = response.error.clone().map_or_else(|| Ok(response.result()), Err);
                    write_down(act, result).await;
                }
                if let Some(user) = caller.user() {
                    response.confine(&self.callers.meta.state(), user);
                }
                Ok(Response::new(response))
            })*
        }
    };
}

admin_calls!(guard);
