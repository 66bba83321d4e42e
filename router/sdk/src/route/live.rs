//! The current route of one table, shared by all its handles.
//!
//! Stores teach it too: a refusal names the leader or the shards, and whoever answers is the leader.
//! What a router says is held while it is in doubt (`probe`); calls go on by the route that there is.

use arc_swap::ArcSwap;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::{self, ErrorCode, Rule};

use super::table::{Refused, RouteTable, Version, version_of};
use super::{Cache, Resolved, resolve};
use crate::client::Core;
use crate::probe::Doubt;
use crate::request_id::RequestIds;
use crate::{Error, Result};

/// Routers are not asked more often than this for one table, give or take half.
const REFRESH_INTERVAL: Duration = Duration::from_millis(200);

/// What a router has said, and stores are to bear out.
#[derive(Debug)]
enum Offer {
    Route(Box<RouteTable>),
    /// There is no such table, of which this version was known then.
    Absence(Version),
}

/// One probe at a time; of what comes meanwhile only the last counts.
#[derive(Debug, Default)]
struct Held {
    next: Option<(Offer, Doubt)>,
    is_probing: bool,
}

/// A table's route and how it is renewed.
#[derive(Debug)]
pub(crate) struct LiveRoute {
    pub name: String,
    current: ArcSwap<RouteTable>,
    // Serialises changes of `current` and deletions. Leaf lock.
    changing: Mutex<()>,
    // When the last refresh ended; held while one runs, so that one asks for all.
    refreshing: tokio::sync::Mutex<Option<Instant>>,
    refresh_runs: AtomicBool,
    // Leaf lock.
    held: Mutex<Held>,
    gone: AtomicBool,
    /// Here, so that they go with the table.
    pub request_ids: Arc<RequestIds>,
    /// The same table at the other sites of the client.
    pub elsewhere: crate::sites::Elsewhere,
    /// This client's writes that may not have been replicated between sites.
    pub client_writes: crate::own_writes::SharedWrites,
    /// How far this site and the primary are known to have received each other's writes.
    pub watermarks: crate::own_writes::Watermarks,
    pub tagged_search: crate::hash_tags::Search,
    /// Set if a gateway serves the table. The route then has one shard without replicas.
    pub described: Option<crate::gateway::Described>,
    /// It says where the views of a snapshot are, and never changes.
    pub is_frozen: bool,
    /// The result of `RouteTable::leader_stores`, and the route that it is for. Leaf lock.
    leader_stores: Mutex<(Weak<RouteTable>, Arc<[u64]>)>,
}

impl LiveRoute {
    pub fn new(table: RouteTable) -> Self {
        Self {
            name: table.name.clone(),
            current: ArcSwap::from_pointee(table),
            changing: Mutex::new(()),
            refreshing: tokio::sync::Mutex::new(None),
            refresh_runs: AtomicBool::new(false),
            held: Mutex::default(),
            gone: AtomicBool::new(false),
            request_ids: RequestIds::new(rand::random::<u64>),
            elsewhere: Default::default(),
            client_writes: Default::default(),
            watermarks: Default::default(),
            tagged_search: Default::default(),
            described: None,
            is_frozen: false,
            leader_stores: Mutex::default(),
        }
    }

    /// Returns the route of a table that a gateway serves.
    pub fn described(table: RouteTable, described: crate::gateway::Described) -> Self {
        Self { described: Some(described), ..Self::new(table) }
    }

    /// Returns the route of a table in a pinned snapshot.
    pub fn frozen(table: RouteTable) -> Self {
        Self { is_frozen: true, ..Self::new(table) }
    }

    pub fn current(&self) -> Arc<RouteTable> {
        self.current.load_full()
    }

    /// Like `current().key_conversion`, at a lower cost, because every call asks for it.
    pub fn key_conversion(&self) -> u64 {
        self.current.load().key_conversion
    }

    /// Returns the stores that lead the shards of a route. They are listed only once for each change of the route.
    pub fn leader_stores(&self, routes: &Arc<RouteTable>) -> Arc<[u64]> {
        let mut known = self.leader_stores.lock();
        if known.0.as_ptr() != Arc::as_ptr(routes) {
            *known = (Arc::downgrade(routes), routes.leader_stores().into());
        }
        known.1.clone()
    }

    /// True when a router said that the table is no more.
    pub fn is_gone(&self) -> bool {
        self.gone.load(Ordering::Relaxed)
    }

    pub fn set_gone(&self) {
        let _changing = self.changing.lock();
        self.gone.store(true, Ordering::Relaxed);
    }

    /// Takes a snapshot if it fits.
    pub fn take_snapshot(self: &Arc<Self>, route: v1::TableRoute, core: &Arc<Core>) -> Result<(), Refused> {
        let taken = self.offer(core, |now| now.with_snapshot(route));
        // Not of deltas: one that comes after the snapshot which had it is no more than late.
        if taken == Err(Refused::Older) {
            self.note(core, Rule::GoesBack);
        }
        taken
    }

    /// Takes a delta if it fits.
    pub fn take_delta(self: &Arc<Self>, delta: v1::RouteDelta, core: &Arc<Core>) -> Result<(), Refused> {
        self.offer(core, |now| now.with_delta(delta))
    }

    /// The table is gone once its stores say so too.
    pub fn take_absence(self: &Arc<Self>, core: &Arc<Core>) {
        let now = self.current();
        if let Some(doubt) = Doubt::of(&now.outline(), None).filter(|_| !self.is_gone()) {
            self.hold(core, Offer::Absence(now.version), doubt);
        }
    }

    /// Learns from a store. True: it was news.
    pub fn learn_shards(&self, shards: &[v1::Shard]) -> bool {
        self.learn(|now| now.with_shards(shards))
    }

    /// Learns from a store. True: it was news.
    pub fn learn_leader(&self, shard: u64, replica: u64, term: u64) -> bool {
        self.learn(|now| now.with_leader(shard, replica, term))
    }

    /// Learns that a store leads, because it answered.
    pub fn prove_leader(&self, shard: u64, store: u64) {
        self.learn(|now| now.with_proven_leader(shard, store));
    }

    fn offer(
        self: &Arc<Self>,
        core: &Arc<Core>,
        next: impl FnOnce(&RouteTable) -> Result<RouteTable, Refused>,
    ) -> Result<(), Refused> {
        let mut held = None;
        let taken = self.change(&core.cache, |now| {
            let next = next(now)?;
            // Of a table that is gone nothing can be lost.
            let doubt = Doubt::of(&now.outline(), Some(&next.outline())).filter(|_| !self.is_gone());
            let Some(doubt) = doubt else { return Ok(next) };
            held = Some((next, doubt));
            Err(Refused::Held)
        });
        match (held, taken) {
            (Some((next, doubt)), _) => {
                // Stores that are lost for good bear nothing out, and the others must still be found.
                self.learn(|now| now.with_addresses_of(&next));
                self.hold(core, Offer::Route(Box::new(next)), doubt);
            }
            (None, Err(Refused::Hole)) => self.note(core, Rule::Hole),
            (None, Err(Refused::Empty)) => self.note(core, Rule::EmptiesTable),
            _ => {}
        }
        taken
    }

    /// What stores do not bear out is dropped. It comes again with the router's next digest, or when a call fails.
    fn hold(self: &Arc<Self>, core: &Arc<Core>, offer: Offer, doubt: Doubt) {
        let mut held = self.held.lock();
        held.next = Some((offer, doubt));
        if std::mem::replace(&mut held.is_probing, true) {
            return;
        }
        let (route, core) = (self.clone(), core.clone());
        // Detached: nobody waits for it, and each probe ends with its answers or their timeout.
        tokio::spawn(async move {
            while let Some((offer, doubt)) = route.next_held() {
                let cluster_id = core.discovery.load().cluster_id.clone();
                let issued = core.login.as_ref().and_then(|login| login.held(&route.name));
                let credentials = crate::login::credentials(&core.credentials, issued.as_deref());
                let is_let_through = core.intercepts.lets_through(doubt.rule, &route.name);
                if is_let_through || doubt.is_cleared(&cluster_id, &credentials).await {
                    route.take_cleared(offer, &core.cache);
                } else {
                    route.note(&core, doubt.rule);
                    tracing::warn!(
                        table = route.name,
                        rule = doubt.rule.name(),
                        "route update blocked by a safety check"
                    );
                }
            }
        });
    }

    fn note(&self, core: &Core, rule: Rule) {
        core.intercepts.note(rule, &format!("the last good route of table {} is kept", self.name));
    }

    fn next_held(&self) -> Option<(Offer, Doubt)> {
        let mut held = self.held.lock();
        held.is_probing = held.next.is_some();
        held.next.take()
    }

    /// Unless something newer was taken meanwhile, or the table was deleted.
    fn take_cleared(&self, offer: Offer, cache: &Cache) {
        match offer {
            Offer::Route(next) => {
                let _overtaken = self.change(cache, |now| match self.is_gone() {
                    true => Err(Refused::Older),
                    false => now.with_snapshot(next.to_snapshot()),
                });
            }
            Offer::Absence(version) => {
                let _changing = self.changing.lock();
                if self.current.load().version == version {
                    self.gone.store(true, Ordering::Relaxed);
                    cache.forget_route(&self.name);
                }
            }
        }
    }

    fn change(
        &self,
        cache: &Cache,
        next: impl FnOnce(&RouteTable) -> Result<RouteTable, Refused>,
    ) -> Result<(), Refused> {
        let _changing = self.changing.lock();
        let result = next(&self.current.load());
        let label = if result.is_ok() { "taken" } else { "refused" };
        metrics::counter!("undb_sdk_route_updates_total", "result" => label).increment(1);
        let table = result?;
        cache.save_route(|| table.to_snapshot());
        self.current.store(Arc::new(table));
        self.gone.store(false, Ordering::Relaxed);
        Ok(())
    }

    fn learn(&self, next: impl FnOnce(&RouteTable) -> Option<RouteTable>) -> bool {
        let _changing = self.changing.lock();
        let news = next(&self.current.load());
        let is_news = news.is_some();
        if let Some(table) = news {
            self.current.store(Arc::new(table));
        }
        is_news
    }

    /// Asks a router, unless somebody did since `since`. A router that is away is no error: what is known
    /// goes on being used.
    pub fn refresh<'a>(
        self: &'a Arc<Self>,
        core: &'a Arc<Core>,
        since: Instant,
    ) -> BoxFuture<'a, Result<()>> {
        self.ask_router(core, since, false)
    }

    /// With `needs_new_route`, an unchanged route does not bring a deleted table back, because its router may lag.
    fn ask_router<'a>(
        self: &'a Arc<Self>,
        core: &'a Arc<Core>,
        since: Instant,
        needs_new_route: bool,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if self.is_frozen {
                return Ok(());
            }
            let mut last = self.refreshing.lock().await;
            if let Some(ended) = *last {
                if ended >= since {
                    return self.check();
                }
                // One call at a time is not enough. While leaders move, calls without a pause between them would
                // overload the routers (tikv/pd#6556).
                let spread = 0.5 + rand::random::<f64>();
                tokio::time::sleep_until(ended + REFRESH_INTERVAL.mul_f64(spread)).await;
            }
            let (known, was_gone) = (self.current().version, self.is_gone());
            match resolve(core, &self.name, Some(known), Duration::default).await {
                Ok(Resolved::Same) if needs_new_route => {}
                Ok(Resolved::Route(route)) if needs_new_route && version_of(&route.version) <= known => {}
                Ok(Resolved::Route(route)) => {
                    if let Err(refused) = self.take_snapshot(route, core) {
                        tracing::debug!(table = self.name, %refused, "route not taken");
                    }
                }
                Ok(Resolved::Absent) => self.take_absence(core),
                Ok(Resolved::Same) => self.gone.store(false, Ordering::Relaxed),
                Err(error) if error.code() == ErrorCode::TableNotFound => self.set_gone(),
                Err(error) => {
                    self.note(core, Rule::NoRouter);
                    tracing::debug!(table = self.name, %error, "route refresh failed");
                }
            }
            if was_gone && !self.is_gone() {
                // The router of the subscription may never have seen this table, and would then not announce its deletion.
                core.tables_changed.notify_one();
            }
            *last = Some(Instant::now());
            drop(last);
            self.check()
        })
    }

    /// The same in the background, once at a time.
    pub fn refresh_soon(self: &Arc<Self>, core: &Arc<Core>) {
        if self.refresh_runs.swap(true, Ordering::AcqRel) {
            return;
        }
        let (route, core) = (self.clone(), core.clone());
        // Detached: nobody waits for it, and it ends with one answer or its timeout.
        tokio::spawn(async move {
            let _ = route.refresh(&core, Instant::now()).await;
            route.refresh_runs.store(false, Ordering::Release);
        });
    }

    /// Takes the route of a table that has been created under the name of this deleted one, if there is such a table. The
    /// subscription may announce it later.
    pub async fn follow_name(self: &Arc<Self>, core: &Arc<Core>) {
        if self.is_gone() {
            let _is_still_gone = self.ask_router(core, Instant::now(), true).await;
        }
    }

    fn check(&self) -> Result<()> {
        if self.is_gone() { Err(Error::TableNotFound { table: self.name.clone() }) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::two_shards;
    use super::*;

    #[tokio::test]
    async fn a_probe_that_ends_after_a_deletion_does_not_bring_the_table_back() {
        let live = LiveRoute::new(two_shards());
        live.set_gone();
        live.take_cleared(Offer::Route(Box::new(two_shards())), &Cache::open(None).await);
        assert!(live.is_gone());
    }
}
