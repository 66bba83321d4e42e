//! A connected client and what its tables share.

use arc_swap::ArcSwap;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::Instant;
use tonic::transport::Uri;
use undb_proto::v1::Rule;
use undb_runtime::{Clock, Credentials, RuntimeError, rpc};

use crate::admin::Admin;
use crate::gateway::Gateway;
use crate::intercept::Intercepts;
use crate::login::{Access, Deputy, Issued, Login, credentials};
use crate::retry::{Breaker, Budget};
use crate::route::{Cache, Discovery, LiveRoute, Resolved, RouteTable, discover, resolve, subscribe};
use crate::session::Session;
use crate::time::ClusterTime;
use crate::{Error, Options, Result, Table};

/// A connection to a cluster. Cheap to clone; all clones share routes and streams.
#[derive(Clone, Debug)]
pub struct Client {
    pub(crate) core: Arc<Core>,
}

/// What all tables of a client share.
#[derive(Debug)]
pub(crate) struct Core {
    pub options: Options,
    /// For routers and stores. Those of a user have no token: each call shows a ticket.
    pub credentials: Credentials,
    pub access: Arc<Access>,
    /// None: it is no user.
    pub login: Option<Arc<Login>>,
    /// Set if all calls go through a gateway.
    pub gateway: Option<Gateway>,
    pub time: Arc<ClusterTime>,
    pub cache: Cache,
    pub discovery: ArcSwap<Discovery>,
    pub tables_changed: Arc<Notify>,
    pub intercepts: Arc<Intercepts>,
    /// In the order of `options.sites`.
    pub sites: Arc<[crate::sites::OtherSite]>,
    pub change_calls: crate::changes::ChangeCalls,
    pub attached_snapshots: crate::snapshot::AttachedSnapshots,
    pub detours: rpc::Detours,
    // All leaf locks, none held with another.
    pub budget: Mutex<Budget>,
    sessions: Mutex<HashMap<u64, Arc<Session>>>,
    tables: Mutex<HashMap<String, Arc<LiveRoute>>>,
    routers: Mutex<HashMap<String, rpc::AuthChannel>>,
    /// Of routers whose last call has failed.
    breakers: Mutex<HashMap<String, Breaker>>,
    tasks: Mutex<Vec<AbortHandle>>,
    rediscovering: tokio::sync::Mutex<Option<Instant>>,
}

impl Drop for Core {
    fn drop(&mut self) {
        self.tasks.lock().iter().for_each(AbortHandle::abort);
        crate::intercept::report_remaining(self);
    }
}

impl Client {
    /// Finds the cluster at any of the endpoints. With a route cache it also starts while none answers.
    pub async fn connect(options: Options) -> Result<Client> {
        Self::start(options).await
    }

    fn start(options: Options) -> BoxFuture<'static, Result<Client>> {
        Box::pin(async move {
            let credentials = options.credentials()?;
            if options.use_gateway {
                return Self::start_with_gateway(options, credentials).await;
            }
            let cache = Cache::open(options.cache_dir.as_deref()).await;
            let found = discover(&options, &credentials, Instant::now() + options.timeouts.connect).await;
            let response = match (found, cache.discovery()) {
                (Ok(response), known) => {
                    if let Some(known) = known.filter(|k| k.cluster_id != response.cluster_id) {
                        return Err(Error::invalid(format!(
                            "the route cache belongs to cluster {}, not to {}: use another cache directory",
                            known.cluster_id, response.cluster_id
                        )));
                    }
                    cache.save_discovery(&response);
                    response
                }
                (Err(error @ Error::Unreachable { .. }), Some(known)) => {
                    tracing::warn!(%error, "starting from the route cache");
                    known
                }
                (Err(error), _) => return Err(error),
            };
            for groups in [cache.groups(), response.groups.clone()] {
                crate::route::take_groups(&options, &cache, groups);
            }
            let access = Arc::new(Access::new(options.endpoints.clone(), credentials.clone(), cache.clone()));
            let log_in = |user| Login::new(access.clone(), Default::default(), user);
            let login = options.user(&response)?.map(log_in);
            options.sites.iter().try_for_each(|site| site.credentials().map(drop))?;
            let core = Arc::new(Core::new(options, access, login, Discovery::from(&response)));
            core.turn_to_own_group();
            // Detached: the core aborts it when the last client is dropped.
            let task = tokio::spawn(subscribe(Arc::downgrade(&core)));
            core.tasks.lock().push(task.abort_handle());
            if let Some(login) = core.login.clone() {
                // Detached: likewise.
                let task = tokio::spawn(login.keep_fresh(core.tables_changed.clone()));
                core.tasks.lock().push(task.abort_handle());
            }
            Ok(Client { core })
        })
    }

    async fn start_with_gateway(options: Options, credentials: Credentials) -> Result<Client> {
        let (gateway, cluster) = Gateway::connect(&options, &credentials).await?;
        let access = Arc::new(Access::new(Vec::new(), credentials, Cache::open(None).await));
        let discovery = Discovery { cluster_id: cluster.cluster_id, incarnation: 0, routers: Vec::new() };
        let mut core = Core::new(options, access, None, discovery);
        core.time = gateway.time.clone();
        core.gateway = Some(gateway);
        Ok(Client { core: Arc::new(core) })
    }

    /// The cluster's id.
    pub fn cluster_id(&self) -> String {
        self.core.discovery.load().cluster_id.clone()
    }

    /// True when it is a user, who sees only what its policies allow; false with a token of the cluster.
    pub fn is_user(&self) -> bool {
        self.core.gateway.as_ref().map_or(self.core.login.is_some(), |gateway| gateway.is_user)
    }

    /// A table by name. Fails with `TableNotFound` when there is none.
    pub async fn table(&self, name: impl AsRef<str>) -> Result<Table> {
        let table = self.open_here(name.as_ref()).await?;
        table.await_other_sites().await;
        Ok(table)
    }

    pub(crate) async fn open_here(&self, name: &str) -> Result<Table> {
        if let Some(route) = self.core.open_table(name).filter(|route| !route.is_gone()) {
            return Ok(Table::new(self.core.clone(), route));
        }
        // Boxed, because a proxy finds the open table above for each command.
        let route = Box::pin(async {
            match &self.core.gateway {
                Some(gateway) => {
                    Ok(self.core.share(gateway.open(name, self.core.options.timeouts.connect).await?))
                }
                None => self.core.open(name).await,
            }
        });
        Ok(Table::new(self.core.clone(), route.await?))
    }

    /// The calls that change what exists.
    pub fn admin(&self) -> Admin {
        Admin::of(&self.core.options, self.core.access.secret.clone())
    }

    /// For proxies, which log their clients in.
    #[doc(hidden)]
    pub fn deputy(&self) -> Deputy {
        Deputy(self.core.clone())
    }
}

impl Core {
    fn new(options: Options, access: Arc<Access>, login: Option<Arc<Login>>, discovery: Discovery) -> Self {
        Self {
            sites: options.sites.iter().map(|_| Default::default()).collect(),
            options,
            credentials: match login {
                Some(_) => Credentials::new(Default::default(), access.secret.tls.clone()),
                None => access.secret.clone(),
            },
            cache: access.cache.clone(),
            access,
            login,
            gateway: None,
            time: Arc::new(ClusterTime::new(Clock::real())),
            discovery: ArcSwap::from_pointee(discovery),
            tables_changed: Arc::new(Notify::new()),
            budget: Mutex::new(Budget::new(std::time::Instant::now())),
            sessions: Mutex::default(),
            tables: Mutex::default(),
            routers: Mutex::default(),
            breakers: Mutex::default(),
            intercepts: Arc::default(),
            change_calls: Default::default(),
            attached_snapshots: Default::default(),
            detours: Default::default(),
            tasks: Mutex::default(),
            rediscovering: tokio::sync::Mutex::default(),
        }
    }

    /// Refuses a call that a gateway does not offer.
    pub fn require_direct_routing(&self) -> Result<()> {
        let message = "a gateway does not offer this call; connect to the access service with `Options::new`";
        match self.gateway {
            Some(_) => Err(Error::Rejected { code: crate::ErrorCode::NotSupported, message: message.into() }),
            None => Ok(()),
        }
    }

    /// Two calls may open a table at once. All its handles share the first route, and what it learns.
    fn share(&self, route: LiveRoute) -> Arc<LiveRoute> {
        let (route, mut tables) = (Arc::new(route), self.tables.lock());
        let slot = tables.entry(route.name.clone()).or_insert_with(|| route.clone());
        // A gateway's route has no subscription, so its earlier handles do not depend on this entry.
        if slot.is_gone() && self.gateway.is_some() {
            *slot = route;
        }
        slot.clone()
    }

    /// The ticket for a table; none: it is no user.
    pub async fn ticket(&self, table: &str) -> Result<Option<Arc<Issued>>> {
        match &self.login {
            Some(login) => login.ticket(table).await.map(Some),
            None => Ok(None),
        }
    }

    /// What to make of the error of a call that came in with a ticket. If that was refused, the next call has a new one, and
    /// the error says to try again; or access says why there is none.
    pub async fn after_refusal(&self, shown: Option<Arc<Issued>>, error: Error) -> Error {
        let (Some(login), Some(shown)) = (&self.login, shown) else { return error };
        if error.code() != crate::ErrorCode::Unauthenticated {
            return error;
        }
        let table = shown.says.table.clone();
        match login.renew(&table, Some(shown)).await {
            Ok(_) => Error::Unavailable { code: crate::ErrorCode::Unavailable, message: error.to_string() },
            Err(error) => error,
        }
    }

    fn open<'a>(self: &'a Arc<Self>, name: &'a str) -> BoxFuture<'a, Result<Arc<LiveRoute>>> {
        Box::pin(async move {
            let deadline = Instant::now() + self.options.timeouts.connect;
            let mut round = 0;
            let route = loop {
                // Many who ask for a large route share the router's line. Were each to give up after the same time and ask again,
                // none would ever get it.
                let longest = std::time::Duration::from_secs(1 << (2 * u32::min(round, 3)));
                let patience = move || longest.min(deadline.saturating_duration_since(Instant::now()));
                let error = match resolve(self, name, None, patience).await {
                    Ok(Resolved::Route(route)) => break route,
                    Ok(Resolved::Absent) => Error::TableNotFound { table: name.to_owned() },
                    Ok(Resolved::Same) => Error::invalid(
                        "a router answered 'not modified' although the client has no route yet",
                    ),
                    Err(error) => error,
                };
                if error.kind() != undb_proto::ErrorKind::Retry {
                    return Err(error);
                }
                if let Some(known) = self.cache.route(name) {
                    self.intercepts.note(
                        Rule::NoRouter,
                        &format!("the route of table {name} is from the cache: {error}"),
                    );
                    tracing::warn!(table = name, %error, "using the cached route");
                    break known;
                }
                let pause = crate::retry::backoff(round + 4, rand::random());
                round += 1;
                if Instant::now() + pause >= deadline {
                    return Err(error);
                }
                tokio::time::sleep(pause).await;
            };
            let table = RouteTable::from_snapshot(route)
                .map_err(|refused| Error::invalid(format!("the route of table {name:?}: {refused}")))?;
            self.cache.save_route(|| table.to_snapshot());
            let opened = LiveRoute::new(table);
            let (table, live) = (opened.current(), self.share(opened));
            if live.is_gone() && live.take_snapshot(table.to_snapshot(), self).is_err() {
                return Err(Error::TableNotFound { table: name.to_owned() });
            }
            self.tables_changed.notify_one();
            Ok(live)
        })
    }

    pub fn open_table(&self, name: &str) -> Option<Arc<LiveRoute>> {
        self.tables.lock().get(name).cloned()
    }

    /// Forgets the deleted tables that have no handle, and returns all others.
    pub fn open_tables(&self) -> Vec<Arc<LiveRoute>> {
        let mut tables = self.tables.lock();
        tables.retain(|_, route| !route.is_gone() || Arc::strong_count(route) > 1);
        tables.values().cloned().collect()
    }

    /// The table is no more. Handles to it find out with their next call.
    ///
    /// IMPORTANT: their route stays subscribed. They follow the name to a later table, and must hear of its deletion too,
    /// because the stores still serve a deleted table while its data is retained.
    pub fn close_table(&self, name: &str) {
        let mut tables = self.tables.lock();
        if let Some(route) = tables.get(name) {
            route.set_gone();
            if self.gateway.is_some() || Arc::strong_count(route) == 1 {
                tables.remove(name);
            }
        }
        drop(tables);
        self.cache.forget_route(name);
    }

    /// The way to a store; a new one when its address changed.
    pub fn session(&self, store: u64, address: &str) -> Arc<Session> {
        let mut sessions = self.sessions.lock();
        if let Some(known) = sessions.get(&store).filter(|s| s.address == address) {
            return known.clone();
        }
        let (time, intercepts) = (self.time.clone(), self.intercepts.clone());
        let session = Arc::new(Session::new(
            store,
            address.to_owned(),
            self.credentials.clone(),
            self.detours.clone(),
            time,
            intercepts,
        ));
        sessions.insert(store, session.clone());
        session
    }

    /// Returns a new connection to a store, and the origin for its client.
    pub fn store_channel(
        &self,
        store: u64,
        address: &str,
    ) -> std::result::Result<(rpc::AuthChannel, Uri), RuntimeError> {
        self.detours.channel(store, address, self.credentials.clone(), Default::default())
    }

    /// Looks for another store that forwards calls, after one could not connect to `store`.
    pub fn search_detour(&self, routes: &RouteTable, store: u64, issued: Option<&Issued>) {
        if let Some(address) = routes.address(store) {
            self.detours.search(store, address, credentials(&self.credentials, issued), routes.addresses());
        }
    }

    /// True while calls should avoid a store.
    pub fn is_avoided(&self, store: u64) -> bool {
        let session = self.sessions.lock().get(&store).cloned();
        session.is_some_and(|s| s.is_avoided())
    }

    pub fn router_channel(&self, address: &str) -> Result<rpc::AuthChannel> {
        let mut routers = self.routers.lock();
        if let Some(channel) = routers.get(address) {
            return Ok(channel.clone());
        }
        let channel = rpc::auth_channel(address, self.credentials.clone())
            .map_err(|e| Error::Unreachable { addresses: vec![address.into()], cause: e.to_string() })?;
        routers.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }

    /// Those that are known to be silent come last. They are not left out: no other may be there.
    pub fn in_order_of_asking<'a>(&self, routers: &'a [String]) -> Vec<&'a String> {
        let (breakers, now) = (self.breakers.lock(), std::time::Instant::now());
        let mut routers: Vec<&String> = routers.iter().collect();
        routers
            .sort_by_key(|router| breakers.get(router.as_str()).is_some_and(|breaker| breaker.is_open(now)));
        routers
    }

    pub fn router_has_answered(&self, router: &str) {
        self.breakers.lock().remove(router);
    }

    pub fn router_was_silent(&self, router: &str) {
        let has_opened =
            self.breakers.lock().entry(router.to_owned()).or_default().failure(std::time::Instant::now());
        if has_opened {
            self.intercepts.note(Rule::SilentRouter, &format!("the router at {router} does not answer"));
        }
    }

    /// A connection that nobody uses any more would count for its tenant at the old group for ever.
    pub fn leave_other_routers(&self) {
        let discovery = self.discovery.load();
        self.routers.lock().retain(|address, _| discovery.routers.contains(address));
        self.breakers.lock().retain(|address, _| discovery.routers.contains(address));
    }

    /// Finds out anew who routes; at most one caller asks, and not more than once a second.
    pub fn rediscover(&self, deadline: Instant) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let mut last = self.rediscovering.lock().await;
            if last.is_some_and(|at| at.elapsed() < std::time::Duration::from_secs(1)) {
                return Ok(());
            }
            let found = discover(&self.options, &self.access.secret, deadline).await;
            *last = Some(Instant::now());
            let response = found?;
            let next = Discovery::from(&response);
            let known = self.discovery.load_full();
            let same_cluster = next.cluster_id == known.cluster_id;
            if same_cluster && next.incarnation >= known.incarnation {
                self.cache.save_discovery(&response);
                self.discovery.store(Arc::new(next));
                crate::route::take_groups(&self.options, &self.cache, response.groups);
                self.turn_to_own_group();
                self.leave_other_routers();
            } else {
                let what = format!(
                    "the access service reports cluster {} with incarnation {}",
                    next.cluster_id, next.incarnation
                );
                self.intercepts.note(if same_cluster { Rule::GoesBack } else { Rule::OtherCluster }, &what);
                tracing::warn!(
                    cluster = next.cluster_id,
                    incarnation = next.incarnation,
                    "rejected a discovery response from another cluster or an older incarnation"
                );
            }
            Ok(())
        })
    }
}
