//! From the sources to what is served, in one place and one order.
//!
//! Only routes that somebody has asked for are made and held. One is made again when something in it has changed, at the
//! cost of its table's shards; with 100,000 shards of which nothing changes, nothing is done.

use super::Routing;
use super::build::{is_whole, table_route, with_addresses};
use super::held::Held;
use super::leaders::with_those_of;
use super::stops::Stops;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use undb_meta::{IdMap, State};
use undb_proto::v1::{self, ErrorCode, Rule, TableState};
use undb_proto::wire_error;

/// Long, since only what is held is among the last good routes: a job that runs every night must find its table there.
const UNASKED_MAX: Duration = Duration::from_secs(48 * 3600);
const FORGET_EVERY: Duration = Duration::from_secs(600);

/// The routes at one time. Cheap to copy.
#[derive(Clone, Debug, Default)]
pub(super) struct Published {
    pub cluster_id: String,
    pub incarnation: u32,
    /// By `key` of the table's name.
    pub routes: IdMap<Arc<v1::TableRoute>>,
    /// By the same key: what would replace a route, and is in doubt.
    pub held: IdMap<Arc<Held>>,
    /// Who serves which tenant.
    pub groups: Arc<v1::RouterGroups>,
    /// There was a source once, or a last-good file.
    pub begun: bool,
    /// Metadata is not followed now.
    pub stale: bool,
    /// Rises when a table may have come or gone, which `routes` says only of those that it holds.
    pub tables_changed: u64,
    /// What the routes were made from.
    pub state: Arc<State>,
    pub leaders: IdMap<v1::LeaderInfo>,
    /// The same in all copies.
    pub stops: Stops,
}

pub(super) fn key(table: &str) -> u64 {
    xxhash_rust::xxh3::xxh3_64(table.as_bytes())
}

impl Published {
    /// The route of a table, or why there is none.
    pub fn find(&self, table: &str) -> Result<Arc<v1::TableRoute>, v1::Error> {
        // Every client needs a route, so this keeps proxies, links and the planner from serving too.
        crate::error::require_serving(&self.state)?;
        if let Some(route) = self.kept(table).cloned().or_else(|| self.make(table, None).map(Arc::new)) {
            return Ok(route);
        }
        if let Some(v1::TableRecord { condition, .. }) = self.state.live_table(table) {
            let why = if condition.is_empty() { "its replicas are being created" } else { condition };
            let error = wire_error(ErrorCode::Unavailable, format!("table {table} is not ready: {why}"));
            return Err(v1::Error { retry_after_ms: 100, ..error });
        }
        if !self.begun || self.stale {
            let message = format!("table {table} is not known to this router, and metadata is unavailable");
            return Err(v1::Error { retry_after_ms: 200, ..wire_error(ErrorCode::Unavailable, message) });
        }
        // A client that has a route believes a deletion at once, and a mere absence only when the stores agree.
        let rule =
            if self.state.deleted_table(table).is_some() { Rule::Unspecified } else { Rule::EmptiesTable };
        Err(rule.refusal(ErrorCode::TableNotFound, format!("there is no table {table}")))
    }

    /// A route as it is sent now.
    pub fn as_sent(&self, route: &v1::TableRoute) -> v1::TableRoute {
        v1::TableRoute { stale: self.stale, ..route.clone() }
    }

    /// An update that is held, and that one of these passes is for; with its key.
    pub fn let_through<'a>(
        &self,
        mut passes: impl Iterator<Item = &'a v1::Pass>,
    ) -> Option<(u64, Arc<Held>)> {
        passes.find_map(|pass| {
            let key = key(&self.kept(&pass.route_of)?.name);
            self.held.get(&key).filter(|held| held.doubt.rule == pass.rule()).map(|held| (key, held.clone()))
        })
    }

    fn kept(&self, table: &str) -> Option<&Arc<v1::TableRoute>> {
        self.routes.get(&key(table)).filter(|route| route.name == table)
    }

    /// `known`: the last good route, if that is of the same cluster.
    fn make(&self, table: &str, known: Option<&Arc<v1::TableRoute>>) -> Option<v1::TableRoute> {
        let table = self.state.live_table(table).filter(|t| t.state() == TableState::TableReady)?;
        metrics::counter!("undb_router_routes_made_total").increment(1);
        // A router that has just read its file has heard of no leader yet, and they are not lost for that.
        let is_same = |known: &&Arc<v1::TableRoute>| {
            known.version.is_some_and(|v| v.incarnation == self.incarnation)
                && known.table_id == table.table_id
        };
        let leaders = match known.filter(is_same) {
            Some(known) => with_those_of(&self.leaders, known),
            None => self.leaders.clone(),
        };
        Some(table_route(&self.state, &leaders, table, &self.state.table_shards(table.table_id)))
    }

    /// Follows the sources. True when what is served has changed.
    fn advance(&mut self, state: Arc<State>, leaders: IdMap<v1::LeaderInfo>, following: bool) -> bool {
        let cluster = state.cluster();
        if cluster.cluster_id.is_empty() {
            // No source yet: the last good routes stay.
            return self.begun && !std::mem::replace(&mut self.stale, true);
        }
        let same_cluster = self.cluster_id == cluster.cluster_id;
        if same_cluster && cluster.incarnation < self.incarnation {
            let what = format!(
                "metadata has incarnation {}, but the routes have incarnation {}",
                cluster.incarnation, self.incarnation
            );
            self.stops.note(Rule::GoesBack, &what);
            return false;
        }
        let old = self.clone();
        (self.cluster_id, self.incarnation) = (cluster.cluster_id.clone(), cluster.incarnation);
        (self.state, self.leaders, self.begun, self.stale) = (state, leaders, true, !following);
        let changed = self.state.changed_since(&old.state);
        let is_anew = old.state.cluster().incarnation != self.incarnation || !same_cluster;
        let has_new_level = old.state.is_serving() != self.state.is_serving();
        self.tables_changed +=
            u64::from(is_anew || has_new_level || !changed.tables.is_empty() || old.stale != self.stale);
        let keys = if is_anew { old.routes.keys().copied().collect() } else { self.keys_of(&changed, &old) };
        self.groups = self.state.router_groups().clone();
        let mut is_other =
            self.tables_changed != old.tables_changed || self.groups.revision != old.groups.revision;
        for (key, known) in keys.into_iter().filter_map(|key| Some((key, old.routes.get(&key)?))) {
            let last_good = same_cluster.then_some(known);
            let next = self.make(&known.name, last_good).map(|new| chosen(last_good, new, &self.stops));
            self.held.remove(&key);
            if next.as_ref().is_some_and(|next| Arc::ptr_eq(next, known)) {
                continue;
            }
            let is_checked = same_cluster && (next.is_some() || !self.accounts_for(known));
            match is_checked.then(|| Held::of(known, next.as_ref())).flatten() {
                Some(held) => self.hold_back(key, known, held),
                None => self.replace(key, next),
            }
            is_other = true;
        }
        is_other
    }

    /// True when metadata says why a table has no route: it has its record, or tombstones of its shards.
    fn accounts_for(&self, known: &v1::TableRoute) -> bool {
        let mut shards = known.shards.iter().filter_map(|shard| shard.shard.as_ref());
        self.state.table(known.table_id).is_some() || shards.all(|shard| self.state.is_purged(shard.shard_id))
    }

    /// All but the addresses of stores: those that are lost for good bear nothing out, and the others must still be found.
    fn hold_back(&mut self, key: u64, known: &v1::TableRoute, mut held: Held) {
        if let Some(route) = held.next.as_ref().and_then(|next| with_addresses(known, next)) {
            held = Held::of(&route, held.next.as_ref()).unwrap_or(held);
            self.routes.insert(key, Arc::new(route));
        }
        self.held.insert(key, Arc::new(held));
    }

    fn replace(&mut self, key: u64, next: Option<Arc<v1::TableRoute>>) {
        match next {
            Some(route) => self.routes.insert(key, route),
            None => drop(self.routes.remove(&key)),
        }
    }

    /// Of the tables in whose routes something may have changed.
    fn keys_of(&self, changed: &undb_meta::Changed, old: &Self) -> BTreeSet<u64> {
        let led = self.leaders.changed_since(&old.leaders);
        let shards = changed.shards.iter().chain(&led).filter_map(|id| self.state.shard(*id));
        let shards = shards.chain(changed.stores.iter().flat_map(|id| self.state.shards_on(*id)));
        let ids: BTreeSet<u64> = shards
            .filter_map(|r| Some(r.shard.as_ref()?.table_id))
            .chain(changed.tables.iter().copied())
            .collect();
        let tables = ids.into_iter().filter_map(|id| self.state.table(id).or_else(|| old.state.table(id)));
        tables.map(|table| key(&table.name)).collect()
    }
}

/// The current routes.
pub(super) struct Publisher {
    current: watch::Sender<Published>,
    // Leaf lock. When each route that is held was last asked for.
    asked: Mutex<HashMap<u64, Instant>>,
}

impl Publisher {
    /// Begins with the last good routes, if there are any.
    pub fn new(last_good: Option<Published>) -> Self {
        Self { current: watch::Sender::new(last_good.unwrap_or_default()), asked: Mutex::default() }
    }

    pub fn now(&self) -> Published {
        self.current.borrow().clone()
    }

    pub fn follow(&self) -> watch::Receiver<Published> {
        self.current.subscribe()
    }

    /// From now on the route of this table is held, if it has one.
    pub fn hold(&self, table: &str) {
        let is_missing = |now: &Published| !now.routes.contains_key(&key(table));
        if is_missing(&self.current.borrow()) {
            // Asked again: of a thousand clients that start together one makes it.
            self.current.send_if_modified(|now| {
                let made = is_missing(now).then(|| now.make(table, None)).flatten();
                made.map(|route| now.routes.insert(key(table), Arc::new(route))).is_some()
            });
        }
        if !is_missing(&self.current.borrow()) {
            self.asked.lock().insert(key(table), Instant::now());
        }
    }

    /// Stores have borne out what was held.
    pub fn clear(&self, key: u64, probed: &Held) {
        self.current.send_if_modified(|now| {
            // Else metadata has put it right meanwhile.
            let Some(latest) = now.held.remove(&key) else { return false };
            if !now.routes.contains_key(&key) {
                return true;
            }
            // What has come since is compared with what was borne out: while leaders change, a probe is never of the latest.
            let held = match (&probed.next, &latest.next) {
                (Some(probed), next) => Held::of(probed, next.as_ref()),
                (None, _) => None,
            };
            now.replace(key, if held.is_some() { probed.next.clone() } else { latest.next.clone() });
            if let Some(held) = held {
                now.held.insert(key, Arc::new(held));
            }
            true
        });
    }

    fn forget_unasked(&self, at: Instant) {
        let now = self.now();
        let mut asked = self.asked.lock();
        asked.retain(|key, _| now.routes.contains_key(key));
        // While metadata is away what is forgotten could not be made again.
        let mut is_unasked = |key: u64| !now.stale && at - *asked.entry(key).or_insert(at) >= UNASKED_MAX;
        let unasked: Vec<u64> = now.routes.keys().copied().filter(|key| is_unasked(*key)).collect();
        drop(asked);
        self.current.send_if_modified(|now| {
            for key in &unasked {
                now.routes.remove(key);
                now.held.remove(key);
            }
            !unasked.is_empty()
        });
    }
}

/// Follows every change of a source. Ends with the process.
pub(super) async fn publish(routing: Routing) {
    let publisher = &routing.0.publisher;
    let mut seen = routing.0.meta.seen();
    let mut leaders = routing.0.leaders.follow();
    let coalesce = Duration::from_millis(routing.0.config.coalesce_ms);
    let mut forget = tokio::time::interval(FORGET_EVERY);
    loop {
        let following = seen.borrow_and_update().following;
        leaders.borrow_and_update();
        let (state, led) = (routing.0.meta.state(), routing.0.leaders.now());
        publisher.current.send_if_modified(|now| {
            let is_other = now.advance(state, led, following);
            // Before subscribers are woken, who ask the door.
            routing.0.door.follow(&now.groups);
            is_other
        });
        metrics::gauge!("undb_router_tables").set(publisher.now().routes.len() as f64);
        tokio::select! {
            changed = seen.changed() => if changed.is_err() { return },
            changed = leaders.changed() => if changed.is_err() { return },
            at = forget.tick() => publisher.forget_unasked(at),
        }
        // When a store fails, many shards elect leaders within moments. Clients get them in one update.
        tokio::time::sleep(coalesce).await;
    }
}

/// The old route when the new one says nothing new, or would take something back.
fn chosen(known: Option<&Arc<v1::TableRoute>>, new: v1::TableRoute, stops: &Stops) -> Arc<v1::TableRoute> {
    let Some(known) = known else { return Arc::new(new) };
    let rank = |r: &v1::TableRoute| r.version.map_or((0, 0), |v| (v.incarnation, v.version));
    if rank(&new) <= rank(known) {
        if rank(&new) < rank(known) {
            stops.note(Rule::GoesBack, &format!("metadata has an older route of table {}", new.name));
        }
        return known.clone();
    }
    if !is_whole(&new) {
        // Also one without shards: no person can let a route through that leaves keys without one.
        stops.note(Rule::Hole, &format!("the shards of table {} do not cover its whole key range", new.name));
        tracing::error!(table = new.name, in_status = true, "rejected a route with a gap in its key ranges");
        return known.clone();
    }
    Arc::new(new)
}

#[cfg(test)]
mod tests;
