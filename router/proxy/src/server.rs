//! Accepts Redis connections.

use crate::Failure;
use crate::bus::{Buses, Connector};
use crate::clients::Clients;
use crate::collection::Collector;
use crate::command::Resources;
use crate::connection::Connection;
use crate::key_counts::KeyCounts;
use crate::keyspace::Keyspace;
use crate::logins::Logins;
use crate::room::Room;
use crate::session::Session;
use crate::statistics::Statistics;
use crate::tables::Tables;
use crate::users::{Users, Who};
use crate::watchers::WatcherLimits;
use futures::future::BoxFuture;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use undb_runtime::listen::{self, Listener};
use undb_runtime::{Shutdown, Tasks, TokenCheck};
use undb_sdk::groups::{DEFAULT_GROUP, Door, Host};
use undb_sdk::{Client, ErrorCode};

/// Finds a table by its name.
pub type Opener = Box<dyn Fn(String) -> BoxFuture<'static, Result<Arc<dyn Keyspace>, Failure>> + Send + Sync>;

/// What all connections share.
pub struct Shared {
    /// What clients must know.
    pub token: TokenCheck,
    /// Who may come in without it; unset: nobody.
    pub users: OnceLock<Arc<Users>>,
    /// What is served.
    pub tables: Tables,
    /// Wrong tokens.
    pub logins: Arc<Logins>,
    /// The links to the relays of tables.
    pub buses: Buses,
    /// Removes the pages of deleted collections.
    pub collector: Arc<Collector>,
    /// The Redis connections.
    pub clients: Clients,
    /// The counters of INFO.
    pub statistics: Statistics,
    /// The numbers of keys in INFO.
    pub key_counts: KeyCounts,
    /// Identifies this run of the proxy, in 40 hexadecimal digits.
    pub run_id: String,
    /// When this process began.
    pub started_ms: u64,
    /// Most connections at one time.
    pub connections_max: usize,
    /// Which tenants are served, and how much of all this each may take.
    pub door: Arc<Door>,
    /// The limits for change streams over HTTP and gRPC.
    pub watchers: WatcherLimits,
    /// Opens, renews and closes snapshots. It is `None` if the tables are not those of a cluster.
    pub client: Option<Client>,
    pub(crate) resources: Resources,
    open: Opener,
    connections: AtomicUsize,
    next_id: AtomicU64,
}

impl std::ops::Deref for Shared {
    type Target = Resources;

    fn deref(&self) -> &Resources {
        &self.resources
    }
}

impl Shared {
    /// For tables that `open` finds.
    pub fn new(token: TokenCheck, tables: Tables, connections_max: usize, room: Room, open: Opener) -> Self {
        let resources = Resources::new(room);
        Self {
            token,
            users: OnceLock::new(),
            tables,
            logins: Arc::default(),
            buses: Buses::new(Connector::in_process()),
            collector: Arc::default(),
            clients: Clients::default(),
            statistics: Statistics::default(),
            key_counts: KeyCounts::default(),
            run_id: format!("{:032x}{:08x}", rand::random::<u128>(), rand::random::<u32>()),
            started_ms: resources.clock.now_ms(),
            connections_max,
            door: Door::new(Host::Proxy(DEFAULT_GROUP.into())),
            watchers: WatcherLimits::new(undb_runtime::memory_bytes()),
            client: None,
            resources,
            open,
            connections: AtomicUsize::new(0),
            next_id: AtomicU64::new(1),
        }
    }

    /// For the tenants of this door.
    pub fn behind(self, door: Arc<Door>) -> Self {
        Self { door, ..self }
    }

    /// Exchanges messages with other proxies through the relays that `connector` reaches.
    pub fn with_relays(self, connector: Connector) -> Self {
        Self { buses: Buses::new(connector), ..self }
    }

    /// Serves snapshots through the client that opens its tables.
    pub fn with_client(self, client: Client) -> Self {
        Self { client: Some(client), ..self }
    }

    /// Clients now.
    pub fn connections(&self) -> usize {
        self.connections.load(Ordering::Relaxed)
    }

    /// A table, as far as it is this client's.
    pub async fn open_for(&self, who: &Who, name: &str) -> Result<Arc<dyn Keyspace>, Failure> {
        Ok(crate::users::confine(who, name, self.open_whole(who, name).await?))
    }

    /// A table on which the client has some right; no command gets it before [`Who::confine`].
    pub async fn open_whole(&self, who: &Who, name: &str) -> Result<Arc<dyn Keyspace>, Failure> {
        // First: whether there is such a table is no business of others.
        if who.user.is_some() {
            // Boxed, so that the commands of other clients stay small.
            Box::pin(who.may_open(name)).await?;
        }
        let keys = (self.open)(name.to_owned()).await?;
        Collector::watch(&self.collector, name, keys.clone());
        Ok(keys)
    }

    /// Shows the collector the tables that the configuration names, because an SDK can delete their values before any client of
    /// this proxy has used them.
    pub async fn watch_listed_tables(self: Arc<Self>) {
        for name in self.tables.numbered() {
            if let Err(failure) = self.open_whole(&Who::default(), name).await {
                tracing::debug!(table = name, reason = %failure.0, "the collector visits a table only after its first use");
            }
        }
    }

    /// Like `open_whole`, but refuses a table that this proxy does not serve.
    pub async fn open_served(&self, who: &Who, name: &str) -> Result<Arc<dyn Keyspace>, Failure> {
        if !self.tables.serves(name) {
            let message = format!(
                "NOPERM this proxy does not serve the table {name:?}; it is not in its setting `tables`"
            );
            return Err(Failure(message.into(), ErrorCode::PermissionDenied, None));
        }
        self.open_whole(who, name).await
    }

    /// Returns the stores' time in milliseconds since 1970, or this machine's until a store has answered.
    pub fn now_ms(&self, table: &undb_sdk::Table) -> u64 {
        table.now_ms().unwrap_or_else(|| self.clock.now_ms())
    }

    /// Who must be asked about this secret; none: `token` judges it.
    pub fn users_for(&self, secret: &str) -> Option<&Arc<Users>> {
        self.users.get().filter(|_| undb_front::is_of_user(&self.token, secret))
    }

    /// For the audit log.
    pub fn note_wrong_token(&self, from: Option<IpAddr>) {
        if let Some(users) = self.users.get() {
            users.note_stranger(from, "wrong token");
        }
    }
}

/// Serves until the end begins; commands under way are answered first.
pub async fn serve(mut listener: Listener, shared: Arc<Shared>, tasks: Tasks) {
    loop {
        tokio::select! {
            stream = listener.accept() => {
                // Its own task: a panic in one client's command costs that connection.
                tasks.spawn("resp connection", talk(stream, shared.clone(), tasks.shutdown().clone()));
            }
            () = tasks.shutdown().begun() => return,
        }
    }
}

/// One of the clients there are, however its connection ends.
pub struct Counted(Arc<Shared>);

impl Counted {
    /// None: there are as many as may be.
    pub fn new(shared: &Arc<Shared>) -> Option<Self> {
        metrics::gauge!("undb_proxy_connections").increment(1.0);
        let before = shared.connections.fetch_add(1, Ordering::Relaxed);
        if before >= shared.connections_max {
            shared.statistics.rejected_connections.add(1);
        }
        // Made in any case, so that its end subtracts again.
        let counted = Self(shared.clone());
        (before < shared.connections_max).then_some(counted)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        metrics::gauge!("undb_proxy_connections").decrement(1.0);
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

async fn talk(stream: listen::Connection, shared: Arc<Shared>, shutdown: Shutdown) {
    let id = shared.next_id.fetch_add(1, Ordering::Relaxed);
    let peer = Some(stream.peer().clone());
    let mut session = Session::new(shared.clone(), id);
    session.set_addresses(stream.peer().address, stream.local_address().ok());
    shared.statistics.connections.add(1);
    if let Err(error) = Connection::new(stream, peer, session, shared).run(shutdown).await {
        tracing::debug!(%error, "connection ended");
    }
}
