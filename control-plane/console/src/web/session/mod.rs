//! Who is viewing: login sessions, which are held in memory only.

pub(super) mod guard;
pub(super) mod login;

use super::App;
use super::live::{Connect, Viewer};
use super::problem::Problem;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode, header};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use undb_access::token_hash;
use undb_runtime::listen::{Peer, Standing};

const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);
const TOKENS_MAX: usize = 1_000;
/// A further login with the same token ends its oldest session.
const SESSIONS_PER_TOKEN_MAX: usize = 64;
/// Bounds the connections that unauthenticated clients can make the console open.
const CONCURRENT_LOGINS_MAX: usize = 8;
const TOKEN_BYTES_MAX: usize = 8 << 10;

/// A viewer, and the secret that its forms must send if it logged in with the form.
#[derive(Clone)]
pub(super) struct Session {
    pub viewer: Arc<Viewer>,
    pub form_token: Option<String>,
}

pub(super) struct Sessions {
    connect: Connect,
    logins: Semaphore,
    state: Mutex<State>,
}

/// The maps are keyed by the hashes of secrets, so the time that a lookup takes reveals nothing about them.
#[derive(Default)]
struct State {
    anonymous: Option<Arc<Viewer>>,
    by_token: HashMap<Bytes, (Arc<Viewer>, Instant)>,
    by_cookie: HashMap<Bytes, (Session, Instant)>,
}

impl Sessions {
    pub fn new(connect: Connect) -> Self {
        Self { connect, logins: Semaphore::new(CONCURRENT_LOGINS_MAX), state: Mutex::default() }
    }

    fn state(&self) -> parking_lot::MutexGuard<'_, State> {
        let mut state = self.state.lock();
        state.by_token.retain(|_, (_, used)| used.elapsed() < SESSION_LIFETIME);
        state.by_cookie.retain(|_, (_, began)| began.elapsed() < SESSION_LIFETIME);
        state
    }

    fn anonymous(&self) -> Result<Arc<Viewer>, Problem> {
        let mut state = self.state();
        match &state.anonymous {
            Some(viewer) => Ok(viewer.clone()),
            None => Ok(state.anonymous.insert(Arc::new(Viewer::anonymous(&self.connect)?)).clone()),
        }
    }

    /// Returns the viewer of a token that the cluster accepts, or last accepted before an outage.
    async fn verify(&self, token: &str, peer: Option<&Peer>) -> Result<Arc<Viewer>, Problem> {
        if peer.is_some_and(Peer::is_guessing) {
            return Err(Problem::unavailable(
                "Too many invalid tokens were sent on this connection. Reconnect.",
            ));
        }
        let verified = self.viewer_of(token).await;
        if let (Err(problem), Some(peer)) = (&verified, peer)
            && problem.status == StatusCode::UNAUTHORIZED
        {
            peer.has_guessed();
        }
        verified
    }

    async fn viewer_of(&self, token: &str) -> Result<Arc<Viewer>, Problem> {
        // IMPORTANT: a call with an empty token would be authenticated by the planner's own certificate.
        if token.is_empty() || token.len() > TOKEN_BYTES_MAX || !token.bytes().all(|b| b.is_ascii_graphic()) {
            return Err(Problem::unauthenticated("That is not a token. Paste one line of a token file."));
        }
        let hash = token_hash(token);
        let known = self.state().by_token.get(&hash).map(|(viewer, _)| viewer.clone());
        let (viewer, _permit) = match known {
            Some(viewer) => (viewer, None),
            None => {
                let permit = self.logins.acquire().await.ok();
                (Arc::new(Viewer::with_token(&self.connect, token).await?), permit)
            }
        };
        viewer.rights().await.inspect_err(|problem| self.forget_if_refused(&viewer, problem))?;
        let mut state = self.state();
        if state.by_token.len() >= TOKENS_MAX && !state.by_token.contains_key(&hash) {
            return Err(Problem::unavailable(format!(
                "The limit of {TOKENS_MAX} logged-in tokens is reached."
            )));
        }
        let entry = state.by_token.entry(hash).or_insert((viewer, Instant::now()));
        entry.1 = Instant::now();
        Ok(entry.0.clone())
    }

    /// Begins a session, and returns the value of its cookie.
    fn begin(&self, viewer: Arc<Viewer>) -> String {
        let mut state = self.state();
        let same = || state.by_cookie.iter().filter(|(_, (other, _))| Arc::ptr_eq(&other.viewer, &viewer));
        let oldest = same().min_by_key(|(_, (_, began))| *began).map(|(hash, _)| hash.clone());
        if let Some(oldest) = oldest.filter(|_| same().count() >= SESSIONS_PER_TOKEN_MAX) {
            state.by_cookie.remove(&oldest);
        }
        let (cookie, session) = (secret(), Session { viewer, form_token: Some(secret()) });
        state.by_cookie.insert(token_hash(&cookie), (session, Instant::now()));
        cookie
    }

    fn find(&self, cookie: &str) -> Option<Session> {
        self.state().by_cookie.get(&token_hash(cookie)).map(|(session, _)| session.clone())
    }

    /// Ends a session. The token is dropped from memory with its last session.
    fn end(&self, cookie: &str) {
        let mut state = self.state();
        let Some((ended, _)) = state.by_cookie.remove(&token_hash(cookie)) else { return };
        if !state.by_cookie.values().any(|(session, _)| Arc::ptr_eq(&session.viewer, &ended.viewer)) {
            state.by_token.retain(|_, (viewer, _)| !Arc::ptr_eq(viewer, &ended.viewer));
        }
    }

    /// Ends all sessions of a viewer if `problem` says that the cluster has refused its token.
    pub fn forget_if_refused(&self, viewer: &Arc<Viewer>, problem: &Problem) {
        if problem.status == StatusCode::UNAUTHORIZED {
            let mut state = self.state();
            state.by_token.retain(|_, (other, _)| !Arc::ptr_eq(other, viewer));
            state.by_cookie.retain(|_, (session, _)| !Arc::ptr_eq(&session.viewer, viewer));
        }
    }
}

/// Identifies the viewer of a request by its `Authorization` header or its cookie.
pub(super) async fn identify(app: &App, request: &Parts) -> Result<Session, Problem> {
    let peer = request.extensions.get::<Peer>();
    let bearer = header_text(&request.headers, header::AUTHORIZATION).and_then(|h| h.strip_prefix("Bearer "));
    let session = match bearer {
        _ if !app.requires_login => Session { viewer: app.sessions.anonymous()?, form_token: None },
        Some(token) => Session { viewer: app.sessions.verify(token, peer).await?, form_token: None },
        None => cookie(&request.headers).and_then(|cookie| app.sessions.find(cookie)).ok_or_else(|| {
            Problem::unauthenticated("Log in, or send the header `Authorization: Bearer TOKEN`.")
        })?,
    };
    let admitted = peer.map_or(Ok(()), |peer| peer.let_in(Standing::Client));
    admitted.map(|()| session).map_err(|full| Problem::unavailable(full.to_string()))
}

fn header_text(headers: &HeaderMap, name: impl header::AsHeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

/// Browsers share cookies among the ports of a host, so the name includes the port.
fn cookie_name(headers: &HeaderMap) -> String {
    let port =
        header_text(headers, header::HOST).and_then(|host| host.rsplit_once(':')?.1.parse::<u16>().ok());
    format!("undb_session_{}", port.unwrap_or(0))
}

fn cookie(headers: &HeaderMap) -> Option<&str> {
    let prefix = format!("{}=", cookie_name(headers));
    let lines =
        headers.get_all(header::COOKIE).iter().filter_map(|line| str::from_utf8(line.as_bytes()).ok());
    lines.flat_map(|line| line.split(';')).find_map(|pair| pair.trim().strip_prefix(prefix.as_str()))
}

/// Returns 256 bits from a cryptographically secure generator.
fn secret() -> String {
    format!("{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>())
}
