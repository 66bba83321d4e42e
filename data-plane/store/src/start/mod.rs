//! From a configuration to a store that serves, and back.
//!
//! ```text
//! directory -> log, engine -> register and learn the level (the first time: wait for control) -> serve -> replicas -> heartbeats
//! ```

mod assemble;
mod concerns;
mod level;
mod readiness;
mod report;
mod stop;

use crate::admission::rights::keep_trust;
use crate::cluster::addresses::{Addresses, keep_addresses};
use crate::cluster::client::{Control, registration};
use crate::common::config::{CacheMode, Config, EngineConfig};
use crate::common::error::StoreError;
use crate::control::stock::InventoryService;
use crate::directory::{Directory, Identity, KeyFile, ReplicaState};
use crate::maintenance::memory::{Budgets, beside_cache_tier};
use crate::service::bulk;
use crate::service::changes::server::ChangesServer;
use crate::service::export::ExportServer;
use crate::service::forward::Forwarder;
use crate::service::kv::server::KvServer;
use crate::service::relay::RelayServer;
use crate::storage::open_files::OpenFileLimits;
use assemble::{Opened, Store, UpperLayers};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tonic::service::interceptor::InterceptedService;
use undb_engine::{Engine, EngineError, EngineOptions};
use undb_log::{Log, LogError, LogHistory, LogOptions};
use undb_proto::v1::bulk_server::BulkServer;
use undb_proto::v1::inventory_server::InventoryServer;
use undb_proto::v1::quotas_server::QuotasServer;
use undb_proto::v1::store_server::StoreServer;
use undb_raft::{FastPath, Host, HostOptions, Timing};
use undb_runtime::admin::Readiness;
use undb_runtime::rpc::{self, Routes};
use undb_runtime::{Checks, Clock, Credentials, Role, RuntimeError, Shutdown, TaskFailure, Tls};
use undb_vfs::{Fs, OsFs, OsOptions, PageCache};

/// What a store takes from the machine; tests give their own.
#[derive(Clone, Debug)]
pub struct Env {
    /// Through which all files go; none: the real ones.
    pub fs: Option<Arc<dyn Fs>>,
    /// Time for entries and expiry.
    pub clock: Clock,
}

impl Default for Env {
    fn default() -> Self {
        Self { fs: None, clock: Clock::real() }
    }
}

/// A store that serves. To stop it ends this store alone.
pub type Running = undb_runtime::Running<StoreRole>;

/// What its handle shows.
pub struct StoreRole {
    /// HOST:PORT that others dial.
    pub address: String,
    /// Given by metadata.
    pub store_id: u64,
    store: Arc<Store>,
}

impl StoreRole {
    /// What each replica here says of itself, as a JSON array: for people, and for tests that look at a
    /// cluster from outside.
    pub fn replicas_page(&self) -> impl Fn() -> String + Send + Sync + 'static {
        let store = self.store.clone();
        move || report::page(&store)
    }

    /// Returns a function that summarizes the last minute's requests. It should be called every few seconds.
    pub fn request_stats(&self) -> impl Fn() -> undb_proto::v1::RequestStats + Send + Sync + 'static {
        let meters = self.store.meters.clone();
        move || meters.window.summarize(std::time::Instant::now())
    }
}

impl Role for StoreRole {
    type Error = StoreError;

    fn outcome(&self, tasks: Result<(), TaskFailure>) -> Result<(), StoreError> {
        if let Some(fatal) = self.store.lifecycle.fatal.lock().take() {
            return Err(fatal);
        }
        tasks.map_err(|failure| StoreError::Internal(failure.to_string()))
    }
}

/// Starts a store and returns when it serves. It ends when `shutdown` begins, or by itself when it
/// cannot go on; `Running::join` says why.
pub async fn start(config: Config, shutdown: Shutdown) -> Result<Running, StoreError> {
    start_with(config, Env::default(), shutdown).await
}

/// The same with files and time of the caller's.
pub fn start_with(
    mut config: Config,
    env: Env,
    shutdown: Shutdown,
) -> BoxFuture<'static, Result<Running, StoreError>> {
    Box::pin(async move {
        config.validate()?;
        let fast_path = fast_path(config.raft.fast_path)?;
        if let Some(file) = &config.zone_file {
            config.zone = crate::cluster::zone::wait_for(file).await?;
        }
        let refuse = |e: RuntimeError| StoreError::Config(e.to_string());
        let tokens = config.tokens().map_err(refuse)?;
        let tls = config.tls.as_ref().map(Tls::open_server).transpose().map_err(refuse)?;
        let checks = Checks::new(&tokens, tls.as_ref()).map_err(refuse)?;
        let credentials = Credentials::new(tokens.shown(), tls.clone());
        let shutdown = shutdown.child();
        let (config, budgets, mut directory, log, history, engine) = open_disk(config, &env).await?;
        let listener = listen(&config.listen).await?;
        let address = advertised(&config, &listener)?;
        let control = Arc::new(Control::new(&config.control, credentials.clone()).map_err(refuse)?);
        let (fs, dir) = (directory.fs.clone(), directory.path.clone());
        let addresses = tokio::task::spawn_blocking(move || Addresses::read(&*fs, &dir)).await;
        let addresses = Arc::new(addresses.map_err(|e| StoreError::Internal(e.to_string()))?);
        let recalled = control.recall(&directory.identity).await;
        let is_elsewhere = recalled.address.is_some_and(|registered| registered != address);
        // IMPORTANT: before a replica is opened. A copy of a directory has the votes of another store, which control asks.
        if !directory.identity.registered() || directory.identity.has_moved(&address) || is_elsewhere {
            let is_rolled_back = undb_raft::is_rolled_back(&history, recalled.log_mark);
            directory =
                register_first(&config, directory, &control, &address, is_rolled_back, &shutdown).await?;
        }
        let directory = level::await_serving_level(&config, directory, &control, &address, &shutdown).await?;
        engine.keep_cold_apart();
        engine.enable_compression();
        let identity = directory.identity.clone();
        let raft = &config.raft;
        let ms = Duration::from_millis;
        let host_options = HostOptions {
            cluster_id: identity.cluster_id.clone(),
            store: identity.store_id,
            log: log.clone(),
            addresses: addresses.clone(),
            timing: Timing {
                heartbeat: ms(raft.heartbeat_ms),
                election_min: ms(raft.election_min_ms),
                election_max: ms(raft.election_max_ms),
                sleeps: true,
                fast_path,
                ..Timing::default()
            },
            snapshot_bytes_per_s: raft.snapshot_bytes_per_s,
            credentials,
        };
        let host =
            Host::start_with(host_options, env.clock.clone()).map_err(|e| StoreError::Raft(e.to_string()))?;
        host.guard_against_rollback(history);
        let opened =
            Opened { config, budgets, clock: env.clock, directory, log, engine, host, addresses, address };
        let store = Arc::new(Store::assemble(opened, shutdown)?);
        let layers = UpperLayers::assemble(&store);
        let found = store.loader.find_replicas().await?;
        store.rollback.check_before_opening(recalled.log_mark, &found).await;
        let ended = serve(&store, &layers, listener, tls, checks);
        if let Err(error) = store.loader.open_found(found).await {
            store.lifecycle.shutdown.begin();
            store.stop_in_order(ended).await;
            return Err(error);
        }
        look_after(&store, layers, control, identity, ended);
        tracing::info!(
            store = store.names.store_id,
            address = store.names.address,
            replicas = store.replicas.by_shard.read().len(),
            "store serves"
        );
        Ok(running(store))
    })
}

fn running(store: Arc<Store>) -> Running {
    let role = StoreRole {
        address: store.names.address.clone(),
        store_id: store.names.store_id,
        store: store.clone(),
    };
    let (tasks, readiness) = (store.lifecycle.tasks.clone(), Readiness::default());
    store.watch_concerns();
    let concerns = store.lifecycle.concerns.clone();
    readiness.register("store", move || store.readiness());
    Running::new(role, tasks, readiness).with_concerns(concerns)
}

/// Returns the configuration too, cut to the disks that were found.
async fn open_disk(
    mut config: Config,
    env: &Env,
) -> Result<(Config, Budgets, Directory, Log, LogHistory, Arc<Engine>), StoreError> {
    let (fs, memory_bytes) = (env.fs.clone(), undb_runtime::memory_bytes());
    let EngineConfig { cache, disk_bytes_per_s, .. } = config.engine;
    let page_cache = match cache {
        CacheMode::Page => PageCache::Always,
        CacheMode::Block => PageCache::ExceptOverwrites,
        CacheMode::Direct => PageCache::Never,
    };
    let options = OsOptions { page_cache, bytes_per_s: disk_bytes_per_s };
    let fs = fs.unwrap_or_else(|| Arc::new(OsFs::with(&config.dir, options)));
    let opened = tokio::task::spawn_blocking(move || {
        let key_file = config.encryption_key_file.as_deref().map(KeyFile::read).transpose()?;
        let mut directory = Directory::open(fs, &config.dir)?;
        directory.refuse_duplicate()?;
        directory.unlock(key_file.as_ref())?;
        directory.attach(&config.storage, options)?;
        let descriptors = directory.replicas().read_all()?.whole;
        let replicas = descriptors.iter().filter(|d| d.state != ReplicaState::Destroyed).count();
        directory.attach_cache(&config, Budgets::fit(&config, memory_bytes, replicas).engine_bytes);
        let budgets =
            Budgets::fit(&config, beside_cache_tier(directory.cache.as_deref(), memory_bytes), replicas);
        let fs = directory.fs.clone();
        let capacity =
            config.fit_log(&*fs).map_err(|source| StoreError::Io { path: directory.log(), source })?;
        let data_file_bytes_max = config
            .data_file_bytes_max(&*fs)
            .map_err(|source| StoreError::Io { path: directory.engine(), source })?;
        let open_files = OpenFileLimits::of_process();
        let log_options = LogOptions {
            // Below ours, so that a user's write is refused before it can stop a replica.
            reserve_bytes: (config.reserve_bytes(capacity) / 2).min(LogOptions::default().reserve_bytes),
            segment_bytes: config.log.segment_bytes,
            cold_bytes_min: config.log.cold_bytes_min,
            gather_max: Duration::from_micros(config.log.gather_us),
            cache_bytes: budgets.log_bytes as usize,
            open_files_max: open_files.segments,
            store: config.label.clone(),
            ..LogOptions::default()
        };
        let log =
            Log::open(fs.clone(), &directory.log(), log_options).map_err(|e| log_failed(&config.dir, e))?;
        let history = LogHistory::open(&log).map_err(|e| log_failed(&config.dir, e))?;
        let sized = budgets.of_engine(&config, directory.cache.as_deref());
        let options = EngineOptions {
            log_tail_bytes_max: config.log.retained_bytes / 2,
            data_file_bytes: sized.data_file_bytes.min(data_file_bytes_max),
            index_files_open_max: open_files.index_files,
            data_files_open_max: open_files.data_files,
            space_amplification_max: config.engine.space_amplification_max,
            ..sized
        };
        let engine = Engine::open(fs, &directory.engine(), log.clone(), options)
            .map_err(|e| engine_failed(&config.dir, e))?;
        Ok((config, budgets, directory, log, history, engine))
    });
    opened.await.map_err(|e| StoreError::Internal(e.to_string()))?
}

fn log_failed(dir: &Path, error: LogError) -> StoreError {
    match error {
        LogError::Corrupt { segment, offset, what } => StoreError::Damaged {
            path: dir.to_path_buf(),
            detail: format!("log segment {segment} at offset {offset}: {what}"),
        },
        LogError::NewerFormat { path, found, supported } => {
            StoreError::NewerFormat { path, found, known: supported }
        }
        other => StoreError::Log(other.to_string()),
    }
}

fn engine_failed(dir: &Path, error: EngineError) -> StoreError {
    match error {
        EngineError::Corrupt { what, detail } => {
            StoreError::Damaged { path: dir.to_path_buf(), detail: format!("{what}: {detail}") }
        }
        EngineError::NewerFormat { path, found, supported } => {
            StoreError::NewerFormat { path, found, known: supported }
        }
        other => StoreError::Engine(other.to_string()),
    }
}

async fn listen(address: &str) -> Result<TcpListener, StoreError> {
    TcpListener::bind(address)
        .await
        .map_err(|source| StoreError::Listen { address: address.to_string(), source })
}

fn advertised(config: &Config, listener: &TcpListener) -> Result<String, StoreError> {
    if !config.advertise.is_empty() {
        return Ok(config.advertise.clone());
    }
    let bound = listener
        .local_addr()
        .map_err(|source| StoreError::Listen { address: config.listen.clone(), source })?;
    if bound.ip().is_unspecified() {
        let message = "advertise: name the address that other processes connect to, because `listen` is on \
                       all interfaces";
        return Err(StoreError::Config(message.into()));
    }
    Ok(bound.to_string())
}

/// A new store has no id until control gives it one; one that has moved waits until control lets it in.
async fn register_first(
    config: &Config,
    mut directory: Directory,
    control: &Control,
    address: &str,
    is_rolled_back: bool,
    shutdown: &Shutdown,
) -> Result<Directory, StoreError> {
    let is_new = !directory.identity.registered();
    let request = registration(&directory.identity, config, address, is_new, directory.authority()?);
    let request = undb_proto::v1::RegisterStoreRequest { is_rolled_back, ..request };
    let answer = match control.register_until(request, &config.dir, shutdown).await {
        Err(refusal @ StoreError::Duplicate { .. }) => {
            let marked = tokio::task::spawn_blocking(move || directory.mark_duplicate()).await;
            marked.map_err(|e| StoreError::Internal(e.to_string()))??;
            return Err(refusal);
        }
        answer => answer?,
    };
    let store_id = answer.store.map_or(0, |s| s.store_id);
    if store_id == 0 || answer.cluster_id.is_empty() {
        return Err(StoreError::Refused("its response has no store id or no cluster id".into()));
    }
    let address = address.to_owned();
    let adopted = tokio::task::spawn_blocking(move || {
        directory.adopt(&answer.cluster_id, store_id, &address)?;
        Ok(directory)
    });
    adopted.await.map_err(|e| StoreError::Internal(e.to_string()))?
}

/// Clients and peers are served from here on, each replica as soon as it is open. Returns what ends that.
fn serve(
    store: &Store,
    layers: &UpperLayers,
    listener: TcpListener,
    tls: Option<Tls>,
    checks: Checks,
) -> Shutdown {
    let UpperLayers { services, maintenance, commands } = layers;
    let kv = KvServer { kv: services.kv.clone() };
    let changes = ChangesServer { feeds: services.feeds.clone() };
    let admin = StoreServer::from_arc(commands.admin.clone());
    let quotas = QuotasServer::from_arc(commands.quotas.clone());
    let inventory = InventoryServer::new(InventoryService { inventory: commands.inventory.clone() });
    let bulk = BulkServer::new(bulk::BulkService { bulk: services.bulk.clone() })
        .max_decoding_message_size(bulk::PART_BYTES_MAX);
    let forwarder = Forwarder::new(store.host.clone(), store.addresses.clone(), &store.lifecycle.concerns);
    let entrance = crate::admission::seats::entrance(&store.config, &store.guard, checks.client);
    let guard = store.guard.clone();
    let internal = undb_guard::noting(checks.internal, move |refusal| guard.note(refusal));
    let routes = Routes::new(InterceptedService::new(kv, entrance.clone()))
        .add_service(InterceptedService::new(ExportServer::new(services.exporter.clone()), entrance.clone()))
        .add_service(InterceptedService::new(changes, entrance.clone()))
        .add_service(InterceptedService::new(RelayServer(services.relays.clone()), entrance.clone()))
        .add_service(InterceptedService::new(forwarder, entrance.clone()))
        .add_service(InterceptedService::new(bulk, entrance))
        .add_service(InterceptedService::new(admin, internal.clone()))
        .add_service(InterceptedService::new(inventory, internal.clone()))
        .add_service(InterceptedService::new(quotas, internal.clone()))
        .add_service(InterceptedService::new(store.host.service(), internal));
    // The server outlives the beginning of the end: leaders move away while it serves.
    let ended = Shutdown::new(Duration::from_millis(store.config.stop_deadline_ms));
    store.lifecycle.tasks.spawn_critical("rpc", rpc::serve_over(listener, tls, routes, ended.clone()));
    store.lifecycle.tasks.spawn_lasting("watch", maintenance.watchdog.clone().watch());
    store.lifecycle.tasks.spawn_lasting("upkeep", maintenance.upkeep.clone().upkeep());
    ended
}

/// The loops that need all replicas to be here: control would take one that a heartbeat does not name for lost.
fn look_after(
    store: &Arc<Store>,
    layers: UpperLayers,
    control: Arc<Control>,
    identity: Identity,
    ended: Shutdown,
) {
    let UpperLayers { services, maintenance, commands } = layers;
    let Store { addresses, guard, home, lifecycle, .. } = &**store;
    let loops: [(&str, BoxFuture<'static, ()>); _] = [
        (
            "heartbeats to workers",
            commands.heartbeat.clone().beat_to_workers(control.clone(), ended.clone()).boxed(),
        ),
        ("transactions", services.lock_resolver.clone().resolve_transactions(control.clone()).boxed()),
        ("heartbeats", commands.heartbeat.clone().heartbeats(control, identity, ended.clone()).boxed()),
        ("older disk", store.rollback.clone().repair_losses().boxed()),
        ("tend", maintenance.ticker.clone().tend().boxed()),
        ("memory", maintenance.memory_controller.clone().keep_within_memory().boxed()),
        ("snapshots", services.kv.snapshots.clone().sweep().boxed()),
        ("weigh", store.load.clone().weigh().boxed()),
        ("shares", commands.quotas.clone().keep_shares().boxed()),
        ("addresses", keep_addresses(addresses.clone(), home.clone(), lifecycle.clone()).boxed()),
        ("trust", keep_trust(guard.clone(), home.clone(), lifecycle.clone()).boxed()),
        ("loads", services.cleaner.clone().keep_loads().boxed()),
        ("collect", maintenance.collector.clone().collect().boxed()),
        ("compare", maintenance.checker.clone().compare().boxed()),
        ("disk health", maintenance.disk_health.clone().watch_disk().boxed()),
        ("backup leases", services.leases.clone().expire_backup_leases().boxed()),
        ("trash", maintenance.trash_collector.clone().empty_trash().boxed()),
        ("stop", store.clone().stop_in_order(ended).boxed()),
    ];
    for (name, run) in loops {
        store.lifecycle.tasks.spawn_lasting(name, run);
    }
    if let Some(path) = &store.config.encryption_key_file {
        store.lifecycle.tasks.spawn_lasting("keys", maintenance.keys.clone().follow_key_file(path.clone()));
    }
}

/// Reads who a store is without starting it, for tools.
pub fn identity_of(fs: Arc<dyn Fs>, dir: &Path) -> Result<Option<Identity>, StoreError> {
    crate::directory::read_identity(&*fs, dir)
}

/// `UNDB_FAST_PATH` overrides the setting, so that any test suite can run in each mode.
fn fast_path(is_enabled: bool) -> Result<FastPath, StoreError> {
    let configured = if is_enabled { FastPath::On } else { FastPath::Off };
    Ok(FastPath::from_environment().map_err(StoreError::Config)?.unwrap_or(configured))
}

#[cfg(test)]
mod tests;
