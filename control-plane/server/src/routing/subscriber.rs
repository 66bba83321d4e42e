//! One subscriber: what it was sent last, and what it is due.
//!
//! A subscriber that is slow is not queued for: when there is room again it gets the difference to what
//! is true then. Of whole routes one waits for it at a time. So each costs the same memory however far behind it is.

use super::Routing;
use super::build::delta;
use super::encoded::IN_UPDATE;
use super::publish::{Published, key};
use super::rights::Shown;
use super::stay::Stay;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::mpsc;
use tonic::{Status, Streaming};
use undb_proto::v1::{self, ErrorCode, route_update::Update};
use undb_proto::wire_error;
use undb_runtime::Clock;
use undb_runtime::rpc::spliced::Spliced;

type Updates = mpsc::Sender<Result<Spliced, Status>>;

static SUBSCRIBERS: AtomicUsize = AtomicUsize::new(0);
/// Names of tables that all subscribers have given.
static TABLES: AtomicUsize = AtomicUsize::new(0);
const TABLES_MAX: usize = 1_000_000;
/// Of one subscriber.
const OWN_TABLES_MAX: usize = 16_384;
/// No table has one as long.
const NAME_BYTES_MAX: usize = 253;

/// What a subscriber has of a table.
#[derive(Clone)]
enum Has {
    /// Nothing, or something that we cannot build on.
    Nothing,
    /// It says that it has this version, from here or from another routing process.
    Version(v1::RouteVersion),
    /// It was sent this, with this flag.
    Sent(Arc<v1::TableRoute>, bool),
    /// It was told why there is none.
    Error(ErrorCode),
}

pub(super) struct Subscriber {
    routing: Routing,
    updates: Updates,
    tables: BTreeMap<String, Has>,
    /// The routes when its tables were last looked at; none: it has named others since.
    looked_at: Option<Published>,
    counted: Counted,
    shown: Shown,
    stay: Stay,
}

/// Takes a subscriber and its tables off the counts however it ends.
#[derive(Default)]
struct Counted {
    tables: usize,
}

impl Counted {
    /// Why it may not have these tables.
    fn refuse(&mut self, asked: &[v1::KnownTable]) -> Option<v1::Error> {
        if asked.iter().any(|known| known.table.len() > NAME_BYTES_MAX) {
            let message = format!("a table name must not exceed {NAME_BYTES_MAX} bytes");
            return Some(wire_error(ErrorCode::InvalidArgument, message));
        }
        let tables = asked.len();
        if tables > OWN_TABLES_MAX {
            let message =
                format!("{tables} tables requested; a subscription can have at most {OWN_TABLES_MAX}");
            return Some(wire_error(ErrorCode::TooLarge, message));
        }
        let others = TABLES.fetch_add(tables, Ordering::Relaxed) - self.tables;
        TABLES.fetch_sub(std::mem::replace(&mut self.tables, tables), Ordering::Relaxed);
        (others + tables > TABLES_MAX).then(|| {
            let message = "this router has reached its limit of table subscriptions; try another router";
            wire_error(ErrorCode::ServerBusy, message)
        })
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        TABLES.fetch_sub(self.tables, Ordering::Relaxed);
        let left = SUBSCRIBERS.fetch_sub(1, Ordering::Relaxed) - 1;
        metrics::gauge!("undb_router_subscribers").set(left as f64);
    }
}

impl Subscriber {
    /// `None`: there are too many.
    pub fn new(routing: Routing, updates: Updates, shown: Shown) -> Option<Self> {
        let count = SUBSCRIBERS.fetch_add(1, Ordering::Relaxed) + 1;
        let counted = Counted::default();
        metrics::gauge!("undb_router_subscribers").set(count as f64);
        (count <= routing.0.config.subscribers_max).then(|| Self {
            stay: Stay::new(routing.0.door.clone(), None),
            routing,
            updates,
            tables: BTreeMap::new(),
            looked_at: None,
            counted,
            shown,
        })
    }

    /// Until the subscriber or the server is gone.
    pub async fn run(mut self, mut requests: Streaming<v1::SubscribeRequest>, stay: Stay) {
        self.stay = stay;
        let mut routes = self.routing.0.publisher.follow();
        let shutdown = self.routing.0.tasks.shutdown().clone();
        let every = Duration::from_millis(self.routing.0.config.digest_interval_ms);
        let mut digests = tokio::time::interval_at(tokio::time::Instant::now() + every, every);
        loop {
            let now = routes.borrow_and_update().clone();
            if !self.shown.is_current() || !self.send_group_news().await || !self.send_due(now).await {
                return;
            }
            tokio::select! {
                () = shutdown.begun() => return,
                () = self.updates.closed() => return,
                () = self.stay.over() => {}
                changed = routes.changed() => if changed.is_err() { return },
                _ = digests.tick() => if !self.send_digests().await { return },
                request = requests.message() => match request {
                    Ok(Some(request)) => if !self.take(request).await { return },
                    Ok(None) | Err(_) => return,
                },
            }
        }
    }

    /// False: it was sent on to another group, or is gone.
    async fn send_group_news(&mut self) -> bool {
        let Some(update) = self.stay.due(tokio::time::Instant::now()) else { return true };
        let stays = !matches!(update, Update::Goaway(_));
        metrics::counter!("undb_router_goaways_total").increment(u64::from(!stays));
        self.send(String::new(), update).await && stays
    }

    /// Waits until its tenant may ask again.
    async fn await_turn(&mut self, request: &v1::SubscribeRequest) -> Option<v1::Error> {
        match self.stay.asks(request) {
            Ok(wait) if wait.is_zero() => {}
            Ok(wait) => tokio::select! {
                () = tokio::time::sleep(wait) => {}
                () = self.updates.closed() => {}
                () = self.routing.0.tasks.shutdown().begun() => {}
            },
            Err(error) => return Some(error),
        }
        None
    }

    /// The tables that it wants from now on.
    async fn take(&mut self, request: v1::SubscribeRequest) -> bool {
        let refused = self.await_turn(&request).await.or(self.routing.wrong_cluster(&request.cluster_id));
        let refused = refused.or_else(|| self.counted.refuse(&request.tables));
        if let Some(error) = refused.or_else(|| self.shown.take(&request.tables).err()) {
            let _gone = self.send(String::new(), Update::Error(error)).await;
            return false;
        }
        let old = std::mem::take(&mut self.tables);
        self.looked_at = None;
        for wanted in request.tables {
            let has = match (wanted.known, old.get(&wanted.table)) {
                (None, _) => Has::Nothing,
                (Some(known), Some(Has::Sent(sent, stale))) if sent.version == Some(known) => {
                    Has::Sent(sent.clone(), *stale)
                }
                (Some(known), _) => Has::Version(known),
            };
            self.tables.insert(wanted.table, has);
        }
        true
    }

    /// Its tables of which there may be news.
    fn names_due(&self, now: &Published) -> Vec<String> {
        let Some(old) = self.looked_at.as_ref().filter(|old| old.tables_changed == now.tables_changed) else {
            return self.tables.keys().cloned().collect();
        };
        let changed = now.routes.changed_since(&old.routes);
        let routes = changed.iter().filter_map(|key| now.routes.get(key).or_else(|| old.routes.get(key)));
        routes.filter(|route| self.tables.contains_key(&route.name)).map(|route| route.name.clone()).collect()
    }

    async fn send_due(&mut self, mut now: Published) -> bool {
        let mut names = self.names_due(&now);
        names.retain(|name| self.shown.opens(name));
        self.looked_at = Some(now.clone());
        for name in names {
            if !now.routes.contains_key(&key(&name)) {
                self.routing.0.publisher.hold(&name);
                now = self.routing.0.publisher.now();
            }
            let has = self.tables.get(&name).cloned().unwrap_or(Has::Nothing);
            let (update, next) = match now.find(&name) {
                Ok(route) => match due(&now, &has, &route) {
                    Some(Due::Delta(delta)) => (Update::Delta(delta), Has::Sent(route, now.stale)),
                    Some(Due::Whole) => {
                        if !self.send_whole(&now, &route).await {
                            return false;
                        }
                        self.tables.insert(name, Has::Sent(route, now.stale));
                        continue;
                    }
                    None => {
                        self.tables.insert(name, Has::Sent(route, now.stale));
                        continue;
                    }
                },
                Err(error) => {
                    let code = error.code();
                    // Only that a table is gone is news; that it is not ready yet is not.
                    if code != ErrorCode::TableNotFound
                        || matches!(has, Has::Error(sent_code) if sent_code == code)
                    {
                        continue;
                    }
                    (Update::Error(error), Has::Error(code))
                }
            };
            self.tables.insert(name.clone(), next);
            if !self.send(name, update).await {
                return false;
            }
        }
        true
    }

    async fn send_digests(&self) -> bool {
        let tables = self.tables.iter().filter(|(table, _)| self.shown.opens(table));
        tables.clone().for_each(|(table, _)| self.routing.0.publisher.hold(table));
        let digests = tables.filter_map(|(table, has)| match has {
            Has::Sent(route, _) => {
                Some(v1::TableDigest { table: table.clone(), version: route.version, digest: route.digest })
            }
            _ => None,
        });
        let is_own =
            |pass: &&v1::Pass| self.tables.contains_key(&pass.route_of) && self.shown.opens(&pass.route_of);
        let state = self.routing.0.meta.state();
        let passes = state.open_passes(Clock::real().now_ms()).filter(is_own).cloned().collect();
        let digests = v1::RouteDigests { digests: digests.collect(), passes };
        self.send(String::new(), Update::Digests(digests)).await
    }

    async fn send(&self, table: String, update: Update) -> bool {
        let kind = match &update {
            Update::Snapshot(_) => "snapshot",
            Update::Delta(_) => "delta",
            Update::Digests(_) => "digests",
            Update::Goaway(_) => "goaway",
            Update::Groups(_) => "groups",
            Update::Error(_) => "error",
        };
        metrics::counter!("undb_router_updates_total", "kind" => kind).increment(1);
        let message = Spliced::plain(&v1::RouteUpdate { update: Some(update), table });
        self.updates.send(Ok(message)).await.is_ok()
    }

    async fn send_whole(&self, now: &Published, route: &Arc<v1::TableRoute>) -> bool {
        metrics::counter!("undb_router_updates_total", "kind" => "snapshot").increment(1);
        self.stay.gets(route);
        let rest = v1::RouteUpdate { update: None, table: route.name.clone() };
        let message = Spliced::with_field(&rest, IN_UPDATE, self.routing.0.encoded.of(now, route));
        // Whoever asks for whole routes again and again, and does not read, is sent none while one waits.
        let Ok(mut places) = self.updates.reserve_many(self.updates.max_capacity()).await else {
            return false;
        };
        if let Some(place) = places.next() {
            place.send(Ok(message));
        }
        true
    }
}

enum Due {
    Whole,
    Delta(v1::RouteDelta),
}

/// What brings a subscriber from what it has to `route`; `None`: nothing.
fn due(now: &Published, has: &Has, route: &Arc<v1::TableRoute>) -> Option<Due> {
    match has {
        // While an update is held, the route gets new addresses under its old version.
        Has::Version(known) if Some(*known) == route.version && !now.held.contains_key(&key(&route.name)) => {
            None
        }
        Has::Sent(sent, _) if sent.version == route.version => {
            (sent.digest != route.digest).then_some(Due::Whole)
        }
        Has::Sent(sent, _) => Some(delta(sent, route).map_or(Due::Whole, Due::Delta)),
        Has::Version(_) | Has::Nothing | Has::Error(_) => Some(Due::Whole),
    }
}
