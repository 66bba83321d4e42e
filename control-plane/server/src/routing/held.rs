//! Updates that are in doubt (`undb_sdk::probe`): the last good route is served until stores bear the next one out.
//!
//! A table is probed as soon as it is held, and then every few seconds for as long as it is. Whatever metadata says of it
//! meanwhile is compared with the last good route anew, so an update that is put right needs no probe.

use super::Routing;
use futures::StreamExt;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1;
use undb_runtime::Credentials;
use undb_sdk::probe::{Doubt, Outline};

const AGAIN_AFTER: Duration = Duration::from_secs(3);
/// After a recovery of metadata every table may be in doubt, and each probe makes connections.
const PROBES_MAX: usize = 16;

/// What metadata says of a table, and is not served yet.
#[derive(Clone, Debug)]
pub(super) struct Held {
    /// None: there is no such table.
    pub next: Option<Arc<v1::TableRoute>>,
    pub doubt: Doubt,
}

impl Held {
    /// None: there is no doubt.
    pub fn of(known: &v1::TableRoute, next: Option<&Arc<v1::TableRoute>>) -> Option<Self> {
        let outline = next.map(|next| Outline::from(&**next));
        let doubt = Doubt::of(&Outline::from(known), outline.as_ref())?;
        Some(Self { next: next.cloned(), doubt })
    }
}

/// Ends with the process.
pub(super) async fn probe(routing: Routing, credentials: Credentials) {
    let publisher = &routing.0.publisher;
    let mut routes = publisher.follow();
    let mut refused_at: HashMap<u64, Instant> = HashMap::new();
    loop {
        let now = routes.borrow_and_update().clone();
        metrics::gauge!("undb_router_held_tables").set(now.held.len() as f64);
        refused_at.retain(|key, _| now.held.contains_key(key));
        let mut probes = Vec::new();
        for (key, held) in now.held.iter() {
            if refused_at.get(key).is_none_or(|at| at.elapsed() >= AGAIN_AFTER) {
                probes.push(ask(*key, held.clone(), now.cluster_id.clone(), credentials.clone()));
            }
        }
        let mut answers = futures::stream::iter(probes).buffer_unordered(PROBES_MAX);
        while let Some((key, held, is_cleared)) = answers.next().await {
            if is_cleared {
                publisher.clear(key, &held);
            } else if refused_at.insert(key, Instant::now()).is_none() {
                crate::count_intercepted("router", held.doubt.rule);
                let table = now.routes.get(&key).map(|route| route.name.clone());
                tracing::error!(
                    table,
                    rule = held.doubt.rule.name(),
                    "route update held; metadata and stores disagree"
                );
            }
        }
        drop(now);
        tokio::select! {
            changed = routes.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(AGAIN_AFTER) => {}
        }
    }
}

async fn ask(
    key: u64,
    held: Arc<Held>,
    cluster_id: String,
    credentials: Credentials,
) -> (u64, Arc<Held>, bool) {
    let is_cleared = held.doubt.is_cleared(&cluster_id, &credentials).await;
    (key, held, is_cleared)
}
