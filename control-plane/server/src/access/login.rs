//! Logging in: a caller that is known gets a ticket, made from the mirror alone. So it works while metadata is away, and
//! no login reaches metadata.

use super::caller::{Caller, Callers, from_of};
use super::discover::Limits;
use bytes::Bytes;
use std::net::IpAddr;
use tonic::{Code, Request, Response, Status};
use undb_access::{Refusal, TICKET_BYTES_MAX, UNKNOWN};
use undb_meta::{Identity, State};
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_runtime::listen::Peer;

const RENEW_AFTER_MS_MIN: u64 = 1000;
/// Of the rules that a person is shown.
const RULES_MAX: usize = 1000;

#[derive(Clone)]
pub(super) struct Login {
    pub callers: Callers,
    pub limits: Limits,
    pub ticket_ms: u64,
}

impl Login {
    fn log_in(
        &self,
        who: &Identity,
        table: &str,
        from: Option<IpAddr>,
    ) -> Result<v1::LoginResponse, v1::Error> {
        let state = self.callers.meta.state();
        self.require_rights(&state, who, table, from)?;
        let missing = || wire_error(ErrorCode::TableNotFound, format!("there is no table {table}"));
        let record = if table.is_empty() { None } else { Some(state.live_table(table).ok_or_else(missing)?) };
        let ticket = state.ticket(who, record, self.ticket_ms);
        // At random, so that clients that began together do not come back together.
        let life_ms = ticket.expires_at_ms.saturating_sub(ticket.issued_at_ms);
        let renew_after_ms = rand::random_range(life_ms / 3..=life_ms / 2).max(RENEW_AFTER_MS_MIN);
        Ok(v1::LoginResponse { ticket: sign(&state, &ticket)?, renew_after_ms, ..Default::default() })
    }

    /// Asked before the table is looked for: whether there is one is nothing that others learn.
    pub(super) fn require_rights(
        &self,
        state: &State,
        who: &Identity,
        table: &str,
        from: Option<IpAddr>,
    ) -> Result<(), v1::Error> {
        if table.is_empty() || !state.rules_on(who, table).is_empty() {
            return Ok(());
        }
        let what = format!("open table {table:.63}");
        let (tenant, subject) = (who.tenant.as_str(), who.subject.as_str());
        self.callers.audit.refuse(Refusal {
            tenant,
            who: subject,
            from,
            what: &what,
            why: "no policy allows it",
        });
        let message = format!(
            "{subject} of tenant {tenant} may not {what}; check its permissions with `undb access whoami`, \
             and grant more with an AccessPolicy"
        );
        Err(wire_error(ErrorCode::PermissionDenied, message))
    }

    /// The client of a proxy.
    async fn client(&self, asked: &v1::LoginRequest, from: Option<IpAddr>) -> Result<Identity, v1::Error> {
        let who = self.callers.by_secret(&asked.secret, from).await.map_err(|status| {
            let code = match status.code() {
                Code::Unauthenticated => ErrorCode::Unauthenticated,
                Code::PermissionDenied => ErrorCode::PermissionDenied,
                _ => ErrorCode::Unavailable,
            };
            wire_error(code, status.message())
        })?;
        if asked.user.is_empty() || asked.user == who.subject {
            return Ok(who);
        }
        let (what, why) =
            (format!("log in with a token of {}", who.subject), "the token belongs to another user");
        self.callers.audit.refuse(Refusal { tenant: &who.tenant, who: UNKNOWN, from, what: &what, why });
        Err(wire_error(ErrorCode::Unauthenticated, format!("{why}; give that user's name, or omit the name")))
    }

    async fn answer(
        &self,
        request: Request<v1::LoginRequest>,
        caller: Caller,
    ) -> Result<v1::LoginResponse, v1::Error> {
        let (peer, mut from) = (request.extensions().get::<Peer>().cloned(), from_of(&request));
        let asked = request.into_inner();
        let who = match caller {
            Caller::Cluster if asked.secret.is_empty() => return Ok(v1::LoginResponse::default()),
            Caller::User(user) if asked.secret.is_empty() => user,
            Caller::Cluster => {
                from = asked.from.parse().ok().or(from);
                self.client(&asked, from).await?
            }
            // Only a proxy with a token of the cluster is trusted to slow its own clients down.
            Caller::User(_) => self.client(&asked, from).await.inspect_err(|error| {
                if let Some(peer) = peer.as_ref().filter(|_| error.code() == ErrorCode::Unauthenticated) {
                    peer.has_guessed();
                }
            })?,
        };
        // The connection of a proxy is of no tenant.
        let _pass =
            self.limits.enter(Some(&who.tenant), peer.as_ref().filter(|_| asked.secret.is_empty())).await?;
        let mut response = self.log_in(&who, &asked.table, from)?;
        if asked.table.is_empty() {
            let state = self.callers.meta.state();
            response.rules = state.rules_of(&who).take(RULES_MAX).cloned().collect();
            response.tenant_tables =
                state.tenants().get(&who.tenant).map(|t| t.tables.clone()).unwrap_or_default();
        }
        Ok(response)
    }
}

fn sign(state: &State, ticket: &v1::Ticket) -> Result<Bytes, v1::Error> {
    let signer = state.signer().ok_or_else(|| {
        let message = "there is no key yet for signing access tokens; check that cluster control is running";
        v1::Error { retry_after_ms: 200, ..wire_error(ErrorCode::Unavailable, message) }
    })?;
    signer.sign(ticket).ok_or_else(|| {
        let message = format!(
            "the key prefixes granted to {} in table {} do not fit in a signed access token of \
             {TICKET_BYTES_MAX} bytes; use fewer or shorter prefixes",
            ticket.subject, ticket.table
        );
        wire_error(ErrorCode::PermissionDenied, message)
    })
}

#[tonic::async_trait]
impl v1::tickets_server::Tickets for Login {
    async fn login(&self, request: Request<v1::LoginRequest>) -> Result<Response<v1::LoginResponse>, Status> {
        let caller = Caller::of(&request)?;
        let answer = self.answer(request, caller).await;
        let outcome = if answer.is_ok() { "accepted" } else { "refused" };
        metrics::counter!("undb_access_logins_total", "outcome" => outcome).increment(1);
        Ok(Response::new(
            answer.unwrap_or_else(|error| v1::LoginResponse { error: Some(error), ..Default::default() }),
        ))
    }

    async fn report_refusals(
        &self,
        request: Request<v1::ReportRefusalsRequest>,
    ) -> Result<Response<v1::Empty>, Status> {
        if Caller::of(&request)?.user().is_some() {
            return Err(Status::permission_denied("writing to the audit log requires a cluster token"));
        }
        self.callers.audit.tell("proxy", &request.get_ref().refusals);
        Ok(Response::new(v1::Empty {}))
    }
}

/// Discover, and for a user its ticket.
pub(super) struct WithTicket<A>(pub Login, pub A);

#[tonic::async_trait]
impl<A: v1::access_server::Access> v1::access_server::Access for WithTicket<A> {
    async fn discover(
        &self,
        request: Request<v1::DiscoverRequest>,
    ) -> Result<Response<v1::DiscoverResponse>, Status> {
        let Self(login, inner) = self;
        let Caller::User(who) = Caller::of(&request)? else { return inner.discover(request).await };
        let from = from_of(&request);
        let allowed = login.require_rights(&login.callers.meta.state(), &who, &request.get_ref().table, from);
        let refused =
            |error| Ok(Response::new(v1::DiscoverResponse { error: Some(error), ..Default::default() }));
        if let Err(error) = allowed {
            return refused(error);
        }
        // First, so that a tenant over its limits costs no signature.
        let found = inner.discover(request).await?.into_inner();
        if let Some(error) = found.error {
            return refused(error);
        }
        match login.log_in(&who, "", from) {
            Ok(logged_in) => Ok(Response::new(v1::DiscoverResponse { ticket: logged_in.ticket, ..found })),
            Err(error) => refused(error),
        }
    }
}
