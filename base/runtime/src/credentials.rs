//! What a process shows where it connects, and what it asks of those who connect to it.
//!
//! | what is called | client's token | administrators' token | with TLS a certificate |
//! |---|---|---|---|
//! | Kv, Access, Router | opens it | opens it | if there is no token |
//! | Admin | no | opens it | if there is no token |
//! | Meta, Control, Store, RaftTransport | no | opens it | also needed |
//!
//! A role has both tokens or neither.

use crate::listen::{Peer, Standing};
use crate::token::sent;
use crate::{Bearer, Concern, Concerns, RuntimeError, Tls, TokenCheck, Tokens, Unlogged};
use std::path::Path;
use tonic::service::Interceptor;
use tonic::{Request, Status};

/// Shown with every connection that a process makes: the token, and with TLS the certificate.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    /// The token.
    pub bearer: Bearer,
    /// None: connections are plain.
    pub tls: Option<Tls>,
}

impl Credentials {
    /// A token over TLS, if there is one.
    pub fn new(bearer: Bearer, tls: Option<Tls>) -> Self {
        Self { bearer, tls }
    }
}

impl From<Bearer> for Credentials {
    fn from(bearer: Bearer) -> Self {
        Self { bearer, tls: None }
    }
}

/// The tokens that a role of the cluster knows.
#[derive(Clone, Debug, Default)]
pub struct RoleTokens {
    /// Opens tables.
    pub client: Option<Tokens>,
    /// Opens everything.
    pub admin: Option<Tokens>,
}

impl RoleTokens {
    /// Reads `token_file` and `admin_token_file` of a configuration.
    pub fn open(client: Option<&Path>, admin: Option<&Path>) -> Result<Self, RuntimeError> {
        let open = |file: Option<&Path>| file.map(Tokens::open).transpose();
        Ok(Self { client: open(client)?, admin: open(admin)? })
    }

    /// Refuses tokens with which applications would be administrators.
    ///
    /// The administrators' file may also hold the client token, because a cluster that has one token needs that overlap to get
    /// its second without a failed request.
    pub fn validate(&self) -> Result<(), RuntimeError> {
        let problem = match (&self.client, &self.admin) {
            (Some(_), None) => "admin_token_file is not set",
            (None, Some(_)) => "token_file is not set",
            (Some(client), Some(admin)) if admin.is_subset_of(client) => {
                "admin_token_file holds only the client token"
            }
            _ => return Ok(()),
        };
        Err(RuntimeError::OneToken { problem })
    }

    /// Returns a warning while the administrators' file accepts a client token.
    pub fn overlap(&self) -> Option<Concern> {
        let overlaps = self.client.as_ref()?.overlaps(self.admin.as_ref()?);
        overlaps.then(|| Concern::warning("shared token", SHARED_TOKEN))
    }

    /// What this role shows to others: they ask for the administrator's token.
    pub fn shown(&self) -> Bearer {
        self.admin.clone().or_else(|| self.client.clone()).into()
    }
}

/// What a role asks of callers, by what they want of it.
#[derive(Clone, Debug)]
pub struct Checks {
    /// Reading and writing tables, and finding them.
    pub client: CallCheck,
    /// Changing and showing the cluster itself.
    pub admin: CallCheck,
    /// What only the cluster's own processes call: the same, and with TLS a certificate of its CA.
    pub internal: CallCheck,
}

impl Checks {
    /// For a listener with `tls`, if any.
    pub fn new(tokens: &RoleTokens, tls: Option<&Tls>) -> Result<Self, RuntimeError> {
        tokens.validate()?;
        // A metric that is never counted is not shown.
        metrics::counter!(TOKENS_REFUSED).increment(0);
        let watched = tokens.clone();
        Concerns::of_process().watch(move || Vec::from_iter(watched.overlap()));
        let RoleTokens { client, admin } = tokens.clone();
        let clients = TokenCheck::any(client.into_iter().chain(admin.clone()));
        let admins = TokenCheck::any(admin);
        // Where no token says who calls, a certificate must.
        let instead = tls.is_some() && !clients.is_on();
        let check = |tokens: &TokenCheck, needs_certificate, standing| CallCheck {
            tokens: tokens.clone(),
            clients: clients.clone(),
            needs_certificate,
            standing,
        };
        Ok(Self {
            client: check(&clients, instead, Standing::Client),
            admin: check(&admins, instead, Standing::Client),
            internal: check(&admins, tls.is_some(), Standing::Peer),
        })
    }
}

/// One of the three checks.
#[derive(Clone, Debug)]
pub struct CallCheck {
    tokens: TokenCheck,
    /// To tell a client that asks for too much from a stranger.
    clients: TokenCheck,
    needs_certificate: bool,
    standing: Standing,
}

impl CallCheck {
    /// False: a call without a token passes.
    pub fn asks_for_token(&self) -> bool {
        self.tokens.is_on()
    }
}

impl Interceptor for CallCheck {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        let peer = request.extensions().get::<Peer>();
        // One packet can bring thousands of calls, before the connection has ended.
        if peer.is_some_and(Peer::is_guessing) {
            return Err(Status::unavailable(GUESSING));
        }
        if let Err(refused) = self.tokens.check(request.metadata()) {
            let Some(token) = sent(request.metadata()) else { return Err(refused) };
            if self.clients.matches(token) {
                return Err(Status::permission_denied(FOR_ADMINISTRATORS));
            }
            count_guess(peer);
            return Err(refused);
        }
        if self.needs_certificate && !peer.is_some_and(|peer| peer.has_certificate) {
            return Err(Status::unauthenticated(NEEDS_CERTIFICATE));
        }
        if let Some(peer) = peer {
            // From now on its connection is kept.
            peer.let_in(self.standing).map_err(|full| Status::unavailable(full.to_string()))?;
        }
        Ok(request)
    }
}

fn count_guess(peer: Option<&Peer>) {
    static UNLOGGED: Unlogged = Unlogged::new();
    metrics::counter!(TOKENS_REFUSED).increment(1);
    if let Some(peer) = peer {
        peer.has_guessed();
    }
    if let Some(count) = UNLOGGED.due() {
        let from = peer.map(|peer| peer.address);
        tracing::warn!(
            count,
            ?from,
            "rejected calls with an invalid token; a client is guessing tokens or using an old one"
        );
    }
}

const TOKENS_REFUSED: &str = "undb_rpc_tokens_refused_total";
const SHARED_TOKEN: &str = "accepts the client token from administrators too, so applications can delete \
                            tables; make another token the first line on every machine, and then remove that \
                            token from admin_token_file";
const FOR_ADMINISTRATORS: &str = "the client token gives access to tables only; for this call, pass the \
                                  administrators' token (the servers' admin_token_file, or DIR/admin-token of \
                                  `undb dev`) with --token-file FILE or UNDB_TOKEN. A proxy accepts only the token of a \
                                  user with the role admin";
const GUESSING: &str = "too many invalid tokens were sent on this connection; reconnect with a valid token";
const NEEDS_CERTIFICATE: &str = "this service requires a client certificate signed by the cluster's CA; \
                                 set cert_file and key_file in the caller's [tls] section (undb: \
                                 --cert-file and --cert-key-file)";

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Code;

    fn call(check: &CallCheck, token: Option<&str>, has_certificate: bool) -> Result<(), Code> {
        let mut request = Bearer::new(token).expect("visible").call(Request::new(())).expect("adds only");
        request.extensions_mut().insert(Peer::for_test(([127, 0, 0, 1], 1).into(), has_certificate));
        check.clone().call(request).map(|_| ()).map_err(|status| status.code())
    }

    fn tokens(client: &str, admin: &str) -> RoleTokens {
        RoleTokens { client: Tokens::fixed(client), admin: Tokens::fixed(admin) }
    }

    #[test]
    fn the_clients_token_opens_tables_and_nothing_else() {
        let checks = Checks::new(&tokens("for-clients", "for-admins"), None).expect("two tokens");
        assert_eq!(call(&checks.client, Some("for-clients"), false), Ok(()));
        for check in [&checks.admin, &checks.internal] {
            assert_eq!(call(check, Some("for-clients"), true), Err(Code::PermissionDenied));
        }
        for check in [&checks.client, &checks.admin, &checks.internal] {
            assert_eq!(call(check, Some("for-admins"), false), Ok(()));
            assert_eq!(call(check, Some("for-nobody"), true), Err(Code::Unauthenticated));
            assert_eq!(call(check, None, true), Err(Code::Unauthenticated));
        }
    }

    #[test]
    fn who_keeps_guessing_is_not_listened_to_any_more() {
        let mut check = Checks::new(&tokens("for-clients", "for-admins"), None).expect("two tokens").admin;
        let peer = Peer::for_test(([127, 0, 0, 1], 1).into(), false);
        let mut call = |token: &str| {
            let mut request =
                Bearer::new(Some(token)).expect("visible").call(Request::new(())).expect("adds");
            request.extensions_mut().insert(peer.clone());
            check.call(request).map(|_| ()).map_err(|status| status.code())
        };
        for _ in 0..20 {
            assert_eq!(call("for-clients"), Err(Code::PermissionDenied), "a client does not guess");
        }
        let guesses = (0..1000).filter(|n| call(&format!("guess-{n}")) == Err(Code::Unauthenticated)).count();
        assert_eq!(guesses, 10);
        assert_eq!(call("for-admins"), Err(Code::Unavailable), "also when it has found the token");
    }

    #[test]
    fn one_token_is_refused_and_an_overlap_is_a_warning_until_it_ends() {
        for (client, admin) in [("only-one", ""), ("", "only-one"), ("only-one", "only-one")] {
            let refused = Checks::new(&tokens(client, admin), None);
            assert!(matches!(refused, Err(RuntimeError::OneToken { .. })), "{client}, {admin}");
        }
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, "for-clients\nfor-admins\n").expect("written");
        let admin = Tokens::open(file.path()).expect("two lines");
        let both = RoleTokens { client: Tokens::fixed("for-clients"), admin: Some(admin.clone()) };
        assert!(both.validate().is_ok() && both.overlap().is_some());
        std::fs::write(&file, "for-admins\n").expect("written");
        admin.reload().expect("one line");
        assert_eq!(both.overlap(), None);
    }

    #[test]
    fn only_a_peer_with_a_certificate_passes_where_one_is_needed() {
        let open = Checks::new(&RoleTokens::default(), None).expect("no tokens");
        assert_eq!(call(&open.internal, None, false), Ok(()));
        let check = CallCheck { needs_certificate: true, ..open.internal };
        assert_eq!(call(&check, None, true), Ok(()));
        assert_eq!(call(&check, None, false), Err(Code::Unauthenticated));
    }
}
