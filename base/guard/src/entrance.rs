//! Who is let in at a service for clients: whoever has a token of the cluster, or a ticket.

use crate::Guard;
use std::net::IpAddr;
use std::sync::Arc;
use tonic::service::Interceptor;
use tonic::{Code, Extensions, Request, Status};
use undb_access::{CLIENT, Pass, Refusal, UNKNOWN, is_ticket, ticket_of_text};
use undb_runtime::listen::{Peer, Standing};
use undb_runtime::{CallCheck, bearer_of};

/// Who calls. That a user was let in opens nothing: the service must ask its pass.
#[derive(Clone, Debug)]
pub struct Caller {
    /// The ticket that it came in with; none: it has the powers of the clients' token.
    pub pass: Option<Arc<Pass>>,
    /// For the audit log.
    pub from: Option<IpAddr>,
}

impl Caller {
    /// As the entrance has found it. A service without one serves nobody.
    pub fn of(extensions: &Extensions) -> Result<Self, Status> {
        extensions
            .get::<Self>()
            .cloned()
            .ok_or_else(|| Status::internal("the caller has not been authenticated"))
    }

    /// None: it has a token of the cluster.
    pub fn tenant(&self) -> Option<&str> {
        self.pass.as_ref().map(|pass| pass.ticket().tenant.as_str())
    }
}

/// Puts a [`Caller`] into every call that it lets through.
#[derive(Clone)]
pub struct Entrance {
    tokens: CallCheck,
    guard: Arc<Guard>,
    seat: Option<Arc<Seat>>,
}

/// Counts a connection for a tenant. False: it is not to stay.
type Seat = dyn Fn(&str, &Peer) -> bool + Send + Sync;

impl Entrance {
    /// `tokens` judges whoever shows no ticket.
    pub fn new(tokens: CallCheck, guard: Arc<Guard>) -> Self {
        Self { tokens, guard, seat: None }
    }

    /// Whatever it calls, a user's connection for which `seat` has no room stays a stranger's, and makes room for others.
    pub fn seating(self, seat: impl Fn(&str, &Peer) -> bool + Send + Sync + 'static) -> Self {
        Self { seat: Some(Arc::new(seat)), ..self }
    }

    fn user(&self, text: &str, peer: Option<&Peer>) -> Result<Arc<Pass>, Status> {
        if peer.is_some_and(Peer::is_guessing) {
            return Err(Status::unavailable("too many forged access tokens were sent on this connection"));
        }
        let from = peer.map(|peer| peer.address.ip());
        let pass = self.guard.verify(&ticket_of_text(text).unwrap_or_default(), from).map_err(|refused| {
            if let Some(peer) = peer.filter(|_| !refused.is_stale()) {
                peer.has_guessed();
            }
            Status::unauthenticated(refused.to_string())
        })?;
        let is_seated =
            |peer: &&Peer| self.seat.as_ref().is_none_or(|seat| seat(&pass.ticket().tenant, peer));
        if let Some(peer) = peer.filter(is_seated) {
            peer.let_in(Standing::Client).map_err(|full| Status::unavailable(full.to_string()))?;
        }
        Ok(pass)
    }
}

impl Interceptor for Entrance {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        let peer = request.extensions().get::<Peer>();
        let from = peer.map(|peer| peer.address.ip());
        let ticket = bearer_of(request.metadata()).filter(|token| is_ticket(token));
        let pass = ticket.map(|text| self.user(text, peer)).transpose()?;
        let mut request = match pass {
            Some(_) => request,
            None => self.tokens.call(request).inspect_err(|status| {
                if status.code() == Code::Unauthenticated {
                    self.guard.note_stranger(
                        from,
                        "connect",
                        "neither a cluster token nor a signed access token",
                    );
                }
            })?,
        };
        request.extensions_mut().insert(Caller { pass, from });
        Ok(request)
    }
}

/// `check` of a service for the cluster's own processes. Whom it turns away is told to `note`, for the audit log.
pub fn noting(mut check: CallCheck, note: impl Fn(Refusal<'_>) + Clone) -> impl Interceptor + Clone {
    move |request: Request<()>| {
        let from = request.extensions().get::<Peer>().map(|peer| peer.address.ip());
        check.call(request).inspect_err(|status| {
            let who = match status.code() {
                Code::Unauthenticated => UNKNOWN,
                Code::PermissionDenied => CLIENT,
                _ => return,
            };
            note(Refusal {
                tenant: "",
                who,
                from,
                what: "call as a process of the cluster",
                why: status.message(),
            });
        })
    }
}
