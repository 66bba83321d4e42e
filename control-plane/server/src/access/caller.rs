//! Who calls: found out from the headers and the connection, before a byte of the message is read.
//!
//! ```text
//! a user's token ------------- its hash in the mirror --------> that user, or refused
//! a ServiceAccount's token --- TokenReview, then a policy ----> that subject, or refused
//! no token, a certificate that a policy names ----------------> that subject
//! anything else -------------- the tokens of the cluster -----> Cluster, or refused
//! ```

use super::discover::Limits;
use super::review::Reviewer;
use crate::audit::Audit;
use crate::client::MetaClient;
use futures::future::BoxFuture;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::metadata::MetadataMap;
use tonic::server::NamedService;
use tonic::service::Interceptor;
use tonic::{Code, Request, Status};
use undb_access::{ADMINISTRATOR, CLIENT, Refusal, UNKNOWN, is_service_account_token, user_of_token};
use undb_meta::Identity;
use undb_runtime::listen::{Peer, Standing};
use undb_runtime::{CallCheck, Tasks};

/// Before a token is called wrong. It slows who guesses, and one that was made a moment ago reaches the mirror.
const SECOND_LOOK_AFTER: Duration = Duration::from_millis(200);
const WRONG: &str =
    "the token is unknown, expired or revoked; create a new one with `undb access token USER`";
const STARTING: &str = "metadata has not been loaded yet, so nobody can log in; check that the metadata \
                        members and cluster control are running";
const GUESSING: &str = "too many invalid tokens were sent on this connection; reconnect with a valid token";
const NO_REVIEW: &str = "ServiceAccount tokens are not accepted here; set [kubernetes] in the \
                         configuration of the access service";
const NOT_REVIEWED: &str = "Kubernetes does not accept the token; use a projected token with the audience \
                            that the access service expects";

/// In the extensions of every call that has passed [`Identified`].
#[derive(Clone, Debug)]
pub(crate) enum Caller {
    /// Has the token of the cluster that this service asks for.
    Cluster,
    User(Identity),
}

impl Caller {
    /// Without one nothing is allowed.
    pub fn of<T>(request: &Request<T>) -> Result<Self, Status> {
        let caller = request.extensions().get::<Self>().cloned();
        caller.ok_or_else(|| Status::internal("the caller has not been authenticated"))
    }

    /// Of who makes an admin call, as the audit log has them.
    pub fn tenant_and_name(&self) -> (&str, &str) {
        self.user().map_or(("", ADMINISTRATOR), |user| (&user.tenant[..], &user.subject[..]))
    }

    pub fn user(&self) -> Option<&Identity> {
        match self {
            Self::Cluster => None,
            Self::User(user) => Some(user),
        }
    }
}

/// The address that a call comes from.
pub(super) fn from_of<T>(request: &Request<T>) -> Option<IpAddr> {
    request.extensions().get::<Peer>().map(|peer| peer.address.ip())
}

/// What tells callers apart.
#[derive(Clone)]
pub(crate) struct Callers {
    pub meta: MetaClient,
    pub audit: Audit,
    pub reviewer: Option<Arc<Reviewer>>,
    pub(super) limits: Limits,
}

impl Callers {
    /// Without Kubernetes. `place` is that of the audit log.
    pub fn start(place: &'static str, meta: MetaClient, tasks: &Tasks) -> Self {
        let limits = Limits::new(meta.clone());
        Self { audit: Audit::start(place, meta.clone(), tasks), meta, reviewer: None, limits }
    }

    /// `service`, for users and for whoever passes `check`.
    pub fn before<S>(&self, service: S, check: &CallCheck) -> Identified<S> {
        Identified { callers: self.clone(), check: check.clone(), service }
    }

    /// Whose secret it is. Refusals are written down.
    pub(super) async fn by_secret(&self, secret: &str, from: Option<IpAddr>) -> Result<Identity, Status> {
        let is_begun = self.meta.seen().borrow().begun;
        // Metadata that has lost all knows no token, and a client that is told no gives up its tickets.
        let is_lost = self.meta.state().cluster().cluster_id.is_empty();
        // Rebuilt, it has no time until cluster control runs, and every token that has expired would count again.
        if !is_begun || is_lost || self.meta.state().access_time_ms() == 0 {
            return Err(Status::unavailable(STARTING));
        }
        let refuse = |who: &str, what: &str, status: Status| {
            self.audit.refuse(Refusal { tenant: "", who, from, what, why: status.message() });
            status
        };
        if is_service_account_token(secret) {
            let wrong =
                |why: &str| refuse(UNKNOWN, "log in as a ServiceAccount", Status::unauthenticated(why));
            let reviewer = self.reviewer.as_ref().ok_or_else(|| wrong(NO_REVIEW))?;
            let subject = reviewer.subject(secret, from).await.map_err(Status::unavailable)?;
            let subject = subject.ok_or_else(|| wrong(NOT_REVIEWED))?;
            return self.meta.state().named_subject(&subject).ok_or_else(|| {
                let why =
                    format!("no AccessPolicy names {subject}; add it to the subjects of an AccessPolicy");
                refuse(&subject, "log in", Status::permission_denied(why))
            });
        }
        if let Some(user) = self.meta.state().user_by_token(secret) {
            return Ok(user);
        }
        tokio::time::sleep(SECOND_LOOK_AFTER).await;
        let state = self.meta.state();
        state.user_by_token(secret).ok_or_else(|| {
            // Only a name that exists: nothing else of what a stranger sends is kept.
            let named = user_of_token(secret).filter(|name| state.users().contains_key(name));
            let what = named.map_or("log in".into(), |name| format!("log in as {name}"));
            refuse(UNKNOWN, &what, Status::unauthenticated(WRONG))
        })
    }

    async fn identify(&self, head: Request<()>, mut check: CallCheck, what: &str) -> Result<Caller, Status> {
        let (peer, from) = (head.extensions().get::<Peer>().cloned(), from_of(&head));
        let bearer = head.metadata().get("authorization").and_then(|value| value.to_str().ok());
        let token = bearer.and_then(|value| value.strip_prefix("Bearer ")).map(str::to_owned);
        if peer.as_ref().is_some_and(Peer::is_guessing) {
            return Err(Status::unavailable(GUESSING));
        }
        let certified =
            peer.as_ref().and_then(|peer| peer.certificate_name.clone()).filter(|_| token.is_none());
        let user = match token.filter(|token| undb_access::is_user_secret(token)) {
            Some(secret) => Some(self.by_secret(&secret, from).await.inspect_err(|status| {
                if let Some(peer) = peer.as_ref().filter(|_| status.code() == Code::Unauthenticated) {
                    peer.has_guessed();
                }
            })?),
            None => {
                certified.as_ref().and_then(|name| self.meta.state().named_subject(&format!("cert:{name}")))
            }
        };
        if let Some(user) = user {
            // Whatever it calls. Beyond its tenant's limit a connection stays a stranger's, and makes room for others.
            let seated = peer.filter(|peer| self.limits.seat(&user.tenant, peer));
            let entered = seated.map_or(Ok(()), |peer| peer.let_in(Standing::Client));
            return entered
                .map(|()| Caller::User(user))
                .map_err(|full| Status::unavailable(full.to_string()));
        }
        let Err(status) = check.call(head) else { return Ok(Caller::Cluster) };
        let who = match (status.code(), certified) {
            (Code::Unauthenticated, Some(_)) if !self.meta.seen().borrow().begun => {
                return Err(Status::unavailable(STARTING));
            }
            (Code::Unauthenticated, Some(name)) => format!("cert:{name}"),
            (Code::Unauthenticated, None) => UNKNOWN.to_owned(),
            (Code::PermissionDenied, _) => CLIENT.to_owned(),
            _ => return Err(status),
        };
        self.audit.refuse(Refusal { tenant: "", who: &who, from, what, why: status.message() });
        Err(status)
    }
}

/// A service whose calls all have a [`Caller`]. Not an interceptor, because a review is waited for.
#[derive(Clone)]
pub(crate) struct Identified<S> {
    callers: Callers,
    check: CallCheck,
    service: S,
}

impl<S> Service<http::Request<Body>> for Identified<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Future: Send>,
    S: NamedService + Clone + Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let Self { callers, check, mut service } = std::mem::replace(self, self.clone());
        let metadata = MetadataMap::from_headers(request.headers().clone());
        let head = Request::from_parts(metadata, request.extensions().clone(), ());
        Box::pin(async move {
            let what = format!("call {}", S::NAME);
            match callers.identify(head, check, &what).await {
                Ok(caller) => request.extensions_mut().insert(caller),
                Err(status) => return Ok(status.into_http()),
            };
            service.call(request).await
        })
    }
}

impl<S: NamedService> NamedService for Identified<S> {
    const NAME: &'static str = S::NAME;
}
