//! Reaches a store through another store while the direct link is broken (docs/reference/protocol.md).
//!
//! ```text
//! direct -- a call cannot connect --> probing -- another store reaches it, and this process still does not --> detour
//!    ^------------ the store answers, or nobody reaches it --------'                                             |
//!    ^------------------------------------------------------- the store answers, or the detour fails -----------'
//! ```
//! A forwarded call is an ordinary call whose path has the prefix `/undb.v1.Forward/STORE`. The other store passes it on
//! unchanged, so its target checks the caller's own credentials. The connections of a detour are closed when it ends.
//!
//! Raft takes no detour. A replica must not count as available if it depends on a third store that may be stopped.

use super::channel::patient_channel_until;
use super::{AuthChannel, TransferProgress, auth_channel};
use crate::{Credentials, RuntimeError, backoff};
use foldhash::HashMap;
use parking_lot::Mutex;
use rand::seq::IteratorRandom;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Request, Uri};
use tower::ServiceExt;

/// The name of the service that passes calls on to other stores.
pub const FORWARD_SERVICE: &str = "undb.v1.Forward";
/// No service has this path, so a store answers it at once and without a check of credentials.
pub const PROBE_PATH: &str = "/undb.v1.Probe/Probe";
/// Marks a response that comes from the target of a forwarded call.
pub(super) const FORWARDED_HEADER: &str = "undb-forwarded";

const PROBE_TIMEOUT: Duration = Duration::from_millis(1500);
/// How often the direct link and the detour are probed while a detour is in use.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The other stores that one search tries.
const CANDIDATES_MAX: usize = 2;
/// The pauses between searches for a store that nobody reaches. All its clients search, so the pauses grow.
const PAUSE_FIRST: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(8);

/// The detours of one client or store. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Detours(Arc<Links>);

/// By the ID of the store. Leaf lock.
type Links = Mutex<HashMap<u64, Link>>;

#[derive(Debug, Default)]
struct Link {
    /// The address of the store that forwards calls, and the token that closes their connections.
    via: Option<(String, CancellationToken)>,
    is_watched: bool,
    /// The searches in a row that have found no way, and when the next one may begin.
    failures: u32,
    next_search: Option<Instant>,
}

impl Detours {
    /// Returns a new channel to a store, and the origin that a client must use on it (`with_origin`).
    pub fn channel(
        &self,
        store: u64,
        address: &str,
        credentials: Credentials,
        progress: TransferProgress,
    ) -> Result<(AuthChannel, Uri), RuntimeError> {
        let via = self.0.lock().get(&store).and_then(|link| link.via.clone());
        let Some((via, replaced)) = via else {
            return Ok((patient_channel_until(address, credentials, progress, None)?, Uri::default()));
        };
        let origin = forwarding_prefix(store).parse().expect("a name and a number are a valid path");
        Ok((patient_channel_until(&via, credentials, progress, Some(replaced))?, origin))
    }

    /// Returns true if new channels to a store lead through another store.
    pub fn is_in_use(&self, store: u64) -> bool {
        self.0.lock().get(&store).is_some_and(|link| link.via.is_some())
    }

    /// Starts a search for a detour in the background, after a call has lost its connection to a store, or got none. `stores` has the IDs and
    /// addresses of the stores that may forward calls.
    pub fn search<'a>(
        &self,
        store: u64,
        address: &str,
        credentials: Credentials,
        stores: impl Iterator<Item = (u64, &'a str)>,
    ) {
        let mut links = self.0.lock();
        let link = links.entry(store).or_default();
        if link.is_watched || link.next_search.is_some_and(|at| Instant::now() < at) {
            return;
        }
        let others = stores.filter(|(id, _)| *id != store).sample(&mut rand::rng(), CANDIDATES_MAX);
        if others.is_empty() {
            return;
        }
        link.is_watched = true;
        drop(links);
        let search =
            Search { links: Arc::downgrade(&self.0), store, address: address.to_owned(), credentials };
        // Detached: it ends with its detour, or soon after the last clone of `self` is dropped.
        tokio::spawn(search.run(others.into_iter().map(|(_, address)| address.to_owned()).collect()));
    }
}

fn forwarding_prefix(store: u64) -> String {
    format!("/{FORWARD_SERVICE}/{store}")
}

/// Finds one detour, and watches it for as long as it is needed. Dropping it ends the detour.
struct Search {
    links: Weak<Links>,
    store: u64,
    address: String,
    credentials: Credentials,
}

impl Search {
    async fn run(self, others: Vec<String>) {
        if self.reaches_directly().await {
            return self.change(|link| link.failures = 0);
        }
        for via in others {
            if !self.reaches_through(&via).await {
                continue;
            }
            self.change(|link| link.failures = 0);
            // The store may have started just now.
            if self.reaches_directly().await {
                return;
            }
            tracing::warn!(
                store = self.store,
                via,
                "cannot reach a store; sending its requests through another store"
            );
            self.change(|link| link.via = Some((via.clone(), CancellationToken::new())));
            return self.watch(&via).await;
        }
        self.change(|link| link.failures = link.failures.saturating_add(1));
    }

    async fn watch(&self, via: &str) {
        let mut has_failed = false;
        while self.links.strong_count() > 0 {
            sleep(RECHECK_INTERVAL).await;
            let (is_repaired, works) = futures::join!(self.reaches_directly(), self.reaches_through(via));
            // A busy store can miss one probe.
            if is_repaired || (std::mem::replace(&mut has_failed, !works) && !works) {
                return tracing::info!(store = self.store, is_repaired, "a detour to a store has ended");
            }
        }
    }

    async fn reaches_directly(&self) -> bool {
        self.probe(&self.address, "").await.is_some()
    }

    async fn reaches_through(&self, via: &str) -> bool {
        let headers = self.probe(via, &forwarding_prefix(self.store)).await;
        headers.is_some_and(|headers| headers.contains_key(FORWARDED_HEADER))
    }

    /// Returns the headers of whatever response arrives on a new connection.
    async fn probe(&self, address: &str, prefix: &str) -> Option<HeaderMap> {
        let channel = auth_channel(address, self.credentials.clone()).ok()?;
        let request =
            Request::post(format!("{prefix}{PROBE_PATH}")).header("content-type", "application/grpc");
        let response = timeout(PROBE_TIMEOUT, channel.oneshot(request.body(Body::empty()).ok()?)).await;
        Some(response.ok()?.ok()?.into_parts().0.headers)
    }

    fn change(&self, change: impl FnOnce(&mut Link)) {
        if let Some(links) = self.links.upgrade() {
            change(links.lock().entry(self.store).or_default());
        }
    }
}

impl Drop for Search {
    fn drop(&mut self) {
        let mut ended = None;
        self.change(|link| {
            let pause = backoff::delay(PAUSE_FIRST, PAUSE_MAX, link.failures, rand::random());
            (link.is_watched, link.next_search) = (false, Some(Instant::now() + pause));
            ended = link.via.take();
        });
        ended.inspect(|(_, replaced)| replaced.cancel());
    }
}
