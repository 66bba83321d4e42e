//! What stands before the admin calls: it holds users to the tables that they administer, and writes acts to the audit log.
//!
//! Invariant: a call is for administrators only, unless `acts.rs` says what of it a user may ask.

use super::acts::{Answer, Asked};
use super::caller::{Caller, Callers, from_of};
use crate::audit::Act;
use tonic::{Request, Response, Status};
use undb_access::{ADMINISTRATOR, Refusal};
use undb_proto::v1::admin_server::Admin;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_runtime::listen::Peer;

/// In the metadata of a call that access passes on: it is written down there, with who has asked.
pub(super) const PASSED_ON: &str = "undb-passed-on";

/// `A`, guarded. Its calls must have passed `Callers::before`.
pub(crate) struct Guard<A> {
    callers: Callers,
    inner: A,
}

/// What is known of a call before it is answered.
struct Call {
    caller: Caller,
    /// None: it changes nothing.
    act: Option<Act>,
}

impl<A: Admin> Guard<A> {
    pub fn new(callers: &Callers, inner: A) -> Self {
        Self { callers: callers.clone(), inner }
    }

    fn admit<Q: Asked>(&self, name: &str, request: &Request<Q>, caller: Caller) -> Result<Call, v1::Error> {
        let (asked, from) = (request.get_ref(), from_of(request));
        let (tenant, who) =
            caller.user().map_or(("", ADMINISTRATOR), |user| (&user.tenant[..], &user.subject[..]));
        let verdict = caller.user().map_or(Ok(()), |user| asked.allows(&self.callers.meta.state(), user));
        let act = asked.act();
        if let Err(why) = verdict {
            let what = act.unwrap_or_else(|| name.replace('_', " "));
            self.callers.audit.refuse(Refusal { tenant, who, from, what: &what, why });
            let message = format!("{who} may not {what}: {why}; `undb access whoami` shows its rights");
            return Err(wire_error(ErrorCode::PermissionDenied, message));
        }
        let is_passed_on = caller.user().is_none() && request.metadata().contains_key(PASSED_ON);
        let entry = act.filter(|_| !is_passed_on).map(|what| v1::AuditEntry {
            tenant: tenant.into(),
            who: who.into(),
            from: from.map(|address| address.to_string()).unwrap_or_default(),
            what,
            ..Default::default()
        });
        Ok(Call { caller, act: entry.map(|entry| self.callers.audit.begin(entry)) })
    }
}

/// `result`: none where nothing has changed.
async fn write_down(act: Act, result: Result<Option<String>, v1::Error>) {
    match result {
        Ok(Some(result)) => act.done(result).await,
        Ok(None) => act.changed_nothing(),
        // The caller asks again.
        Err(error) if error.code() == ErrorCode::NotLeader || error.retry_after_ms > 0 => {
            act.changed_nothing()
        }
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
