//! Updates that are in doubt (`undb_sdk::probe`): the last good route is served until stores bear the next one out.
//!
//! A table is probed as soon as it is held, and then every few seconds for as long as it is. Whatever metadata says of it
//! meanwhile is compared with the last good route anew, so an update that is put right needs no probe. Nor does one that a
//! person lets through (`undb allow`).

use super::Routing;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_meta::IdMap;
use undb_proto::v1;
use undb_runtime::{Clock, Credentials};
use undb_sdk::probe::{Doubt, Outline};

const AGAIN_AFTER: Duration = Duration::from_secs(3);
const LOOK_EVERY: Duration = Duration::from_secs(1);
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

/// Whose turn it is, by key.
#[derive(Default)]
struct Turns {
    /// Since when it waits for its first probe.
    new: HashMap<u64, Instant>,
    refused_at: HashMap<u64, Instant>,
    running: HashSet<u64>,
}

impl Turns {
    /// Those that are probed now. The newest first: a right update must not wait behind tables whose stores are silent.
    fn take<V>(&mut self, held: &IdMap<V>, now: Instant) -> Vec<u64> {
        self.refused_at.retain(|key, _| held.contains_key(key));
        self.new.retain(|key, _| held.contains_key(key));
        let mut due = Vec::new();
        for key in held.keys().copied().filter(|key| !self.running.contains(key)) {
            match self.refused_at.get(&key) {
                None => due.push((None, Reverse(*self.new.entry(key).or_insert(now)), key)),
                Some(at) if now - *at >= AGAIN_AFTER => due.push((Some(*at), Reverse(now), key)),
                Some(_) => {}
            }
        }
        due.sort_unstable();
        let free = PROBES_MAX - self.running.len();
        let keys: Vec<u64> = due.into_iter().take(free).map(|(_, _, key)| key).collect();
        self.running.extend(&keys);
        keys
    }

    /// True when it was refused, and not before.
    fn end(&mut self, key: u64, is_cleared: bool, now: Instant) -> bool {
        self.running.remove(&key);
        self.new.remove(&key);
        if is_cleared {
            self.refused_at.remove(&key);
            return false;
        }
        self.refused_at.insert(key, now).is_none()
    }
}

/// Names as many tables as fit into a report, and counts the others.
fn describe_held(mut tables: Vec<&str>) -> String {
    const NAMES_BYTES_MAX: usize = 170;
    tables.sort_unstable();
    let mut bytes = 0;
    let fits = |name: &&&str| {
        bytes += name.len() + 2;
        bytes <= NAMES_BYTES_MAX
    };
    let (named, others) = tables.split_at(tables.iter().take_while(fits).count());
    let noun = if tables.len() == 1 { "table" } else { "tables" };
    let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
    format!(
        "the last good route of {noun} {}{more} is served; the stores have not confirmed the new route",
        named.join(", ")
    )
}

/// Ends with the process.
pub(super) async fn probe(routing: Routing, credentials: Credentials) {
    let publisher = &routing.0.publisher;
    let mut routes = publisher.follow();
    let (mut turns, mut probes) = (Turns::default(), FuturesUnordered::new());
    loop {
        let now = routes.borrow_and_update().clone();
        metrics::gauge!("undb_router_held_tables").set(now.held.len() as f64);
        // From the mirror: a pass changes no route, so nobody is woken for it.
        let state = routing.0.meta.state();
        if let Some((key, held)) = now.let_through(state.open_passes(Clock::real().now_ms())) {
            let table = now.routes.get(&key).map(|route| route.name.clone());
            tracing::info!(table, rule = held.doubt.rule.name(), "route update let through by a person");
            publisher.clear(key, &held);
            continue;
        }
        for key in turns.take(&now.held, Instant::now()) {
            probes.push(ask(key, now.held[&key].clone(), now.cluster_id.clone(), credentials.clone()));
        }
        let (key, held, is_cleared) = tokio::select! {
            Some(answer) = probes.next() => answer,
            changed = routes.changed() => if changed.is_ok() { continue } else { return },
            () = tokio::time::sleep(LOOK_EVERY) => continue,
        };
        let is_first_refusal = turns.end(key, is_cleared, Instant::now());
        if is_cleared {
            publisher.clear(key, &held);
        } else if let Some(route) = now.routes.get(&key).filter(|_| now.held.contains_key(&key)) {
            let (table, rule) = (&route.name, held.doubt.rule);
            let tables = now.held.iter().filter(|(_, other)| other.doubt.rule == rule);
            let what = describe_held(
                tables.filter_map(|(key, _)| Some(now.routes.get(key)?.name.as_str())).collect(),
            );
            if is_first_refusal {
                now.stops.note(rule, &what);
                tracing::warn!(
                    table,
                    rule = rule.name(),
                    "route update blocked: the stores have not confirmed it"
                );
            } else {
                now.stops.note_again(rule, what);
            }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_update_is_probed_as_soon_as_one_probe_ends_however_many_tables_wait() {
        let (mut turns, began) = (Turns::default(), Instant::now());
        let mut held: IdMap<()> = (0..1000).map(|key| (key, ())).collect();
        assert_eq!(turns.take(&held, began).len(), PROBES_MAX);
        held.insert(5000, ());
        let later = began + AGAIN_AFTER;
        assert!(turns.take(&held, later).is_empty());
        assert!(turns.end(0, false, later));
        assert_eq!(turns.take(&held, later), [5000]);
        turns.end(5000, true, later);
        let held = IdMap::from_iter([(0, ())]);
        assert!(turns.take(&held, later).is_empty(), "it was refused a moment ago");
        assert_eq!(turns.take(&held, later + AGAIN_AFTER), [0]);
    }

    #[test]
    fn a_report_names_or_counts_every_held_table() {
        assert!(describe_held(vec!["b", "a"]).contains("of tables a, b is served"));
        let many = describe_held(vec!["a-table-with-a-long-name"; 100]);
        assert!(many.contains("-name and 94 more is served") && many.len() <= 300, "{many}");
    }
}
