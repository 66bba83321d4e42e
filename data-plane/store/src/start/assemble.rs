//! Builds the parts of a store, and gives each one the parts that it uses.
//!
//! A part can hold only parts that were built before it, so their `Arc`s form no cycle.

use crate::admission::Intake;
use crate::admission::budget::Budget;
use crate::admission::large::Large;
use crate::admission::quota::throttled::ThrottledTables;
use crate::admission::rights::Authorizer;
use crate::cluster::addresses::Addresses;
use crate::cluster::authority::AuthorityCheck;
use crate::cluster::workers::Workers;
use crate::common::config::Config;
use crate::common::error::StoreError;
use crate::common::lifecycle::Lifecycle;
use crate::common::meters::Meters;
use crate::common::names::Names;
use crate::common::rules::SafetyRules;
use crate::control::admin::AdminService;
use crate::control::heartbeat::HeartbeatSender;
use crate::control::listing::ReplicaLister;
use crate::control::quotas::QuotaService;
use crate::control::recovery::ForcedRecovery;
use crate::control::replica_admin::ReplicaAdmin;
use crate::control::reshape::Resharder;
use crate::control::shard_admin::ShardAdmin;
use crate::control::stats::StatsCollector;
use crate::control::stock::Inventory;
use crate::directory::{Directory, Identity};
use crate::maintenance::PurgeState;
use crate::maintenance::collect::GarbageCollector;
use crate::maintenance::compact::ManualCompactor;
use crate::maintenance::compare::ConsistencyChecker;
use crate::maintenance::disk_health::DiskHealth;
use crate::maintenance::maintain::EngineMaintenance;
use crate::maintenance::memory::{Budgets, MemoryController};
use crate::maintenance::tend::{LOOKS_MAX, ReplicaTicker};
use crate::maintenance::watchdog::Watchdog;
use crate::replica::apply::witness::SLICES_MAX;
use crate::replica::clock_bound::ClockBound;
use crate::replica::factory::ReplicaFactory;
use crate::replica::load::LoadMonitor;
use crate::replica::mend::ValueRepair;
use crate::replica::opening::ReplicaLoader;
use crate::replica::registry::ReplicaRegistry;
use crate::replica::response::repeats::{REPEAT_LOOKUPS_MAX, Repeats};
use crate::replica::rollback::RollbackRepair;
use crate::replica::router::ReplicaRouter;
use crate::service::bulk::BulkLoader;
use crate::service::bulk::upkeep::StagingCleaner;
use crate::service::changes::lease::BackupLeases;
use crate::service::changes::{ChangeBoundsReader, ChangeFeeds, Readers};
use crate::service::export::Exporter;
use crate::service::kv::arrival::ArrivalChecks;
use crate::service::kv::range_deletion::RangeDeleter;
use crate::service::kv::read::ReadExecutor;
use crate::service::kv::session::KvService;
use crate::service::relay::{Relays, STREAMS_MAX};
use crate::service::snapshot::SnapshotService;
use crate::service::snapshot::coordinator::SnapshotCoordinator;
use crate::service::snapshot::participant::SnapshotParticipant;
use crate::service::snapshot::sessions::SnapshotSessions;
use crate::service::snapshot::views::PinnedViews;
use crate::service::transaction::home::CommitScheduler;
use crate::service::transaction::resolve::LockResolver;
use crate::service::transaction::route::{LOOKUPS_MAX, StepSender};
use crate::service::transaction::step::TransactionParticipant;
use crate::storage::disk_gate::DiskGate;
use crate::storage::disks::DiskMonitor;
use crate::storage::home::Home;
use crate::storage::key_rotation::KeyRotation;
use crate::storage::level::{LevelTracker, RecordedLevels};
use crate::storage::staging::Staging;
use crate::storage::trash::{Trash, TrashCollector};
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::sync::Semaphore;
use undb_engine::Engine;
use undb_guard::Guard;
use undb_log::Log;
use undb_raft::Host;
use undb_relay::Memory;
use undb_runtime::{Clock, Shutdown};

/// Scans that read at once: each may hold a page of 8 MiB and one record more.
const SCANS_MAX: usize = 16;

/// Builds a struct in an `Arc`. A field without a value gets a clone of the variable with its name.
macro_rules! part {
    ($part:ident { $($field:ident $(: $value:expr)?),* $(,)? }) => {
        Arc::new($part { $($field: part!(@value $field $(, $value)?)),* })
    };
    (@value $field:ident) => { $field.clone() };
    (@value $field:ident, $value:expr) => { $value };
}

/// What a store has opened before its parts are built.
pub(super) struct Opened {
    pub config: Config,
    pub budgets: Budgets,
    pub clock: Clock,
    pub directory: Directory,
    pub log: Log,
    pub engine: Arc<Engine>,
    pub host: Host,
    pub addresses: Arc<Addresses>,
    pub address: String,
}

/// Owns the parts up to the replica layer. It is used only to start, observe and stop the store, and no part refers to it.
pub(super) struct Store {
    pub config: Arc<Config>,
    pub names: Arc<Names>,
    pub clock: Clock,
    pub meters: Arc<Meters>,
    pub lifecycle: Arc<Lifecycle>,
    pub home: Arc<Home>,
    pub level_tracker: Arc<LevelTracker>,
    pub disk: Arc<DiskGate>,
    pub staging: Arc<Staging>,
    pub trash: Arc<Trash>,
    pub log: Log,
    pub engine: Arc<Engine>,
    pub host: Host,
    pub addresses: Arc<Addresses>,
    pub workers: Arc<Workers>,
    pub guard: Arc<Guard>,
    pub intake: Arc<Intake>,
    pub throttled: Arc<ThrottledTables>,
    pub readers: Arc<Readers>,
    pub rules: Arc<SafetyRules>,
    pub disks: Arc<DiskMonitor>,
    pub authorizer: Arc<Authorizer>,
    pub replicas: Arc<ReplicaRegistry>,
    pub router: Arc<ReplicaRouter>,
    pub repair: Arc<ValueRepair>,
    pub factory: Arc<ReplicaFactory>,
    pub loader: Arc<ReplicaLoader>,
    pub rollback: Arc<RollbackRepair>,
    pub clock_bound: Arc<ClockBound>,
    pub load: Arc<LoadMonitor>,
    pub repeats: Arc<Repeats>,
}

impl Store {
    pub fn assemble(opened: Opened, shutdown: Shutdown) -> Result<Self, StoreError> {
        let Opened { config, budgets, clock, directory, log, engine, host, addresses, address } = opened;
        let Identity { cluster_id, uuid, store_id, .. } = directory.identity.clone();
        let label = if config.label.is_empty() { store_id.to_string() } else { config.label.clone() };
        let config = Arc::new(config);
        let meters = Arc::new(Meters::new(&label, host.copy_rate().clone()));
        let names = Arc::new(Names { cluster_id, store_id, uuid, address, label });
        let lifecycle = Arc::new(Lifecycle::new(store_id, shutdown));
        let guard = Arc::new(crate::admission::rights::recall(&*directory.fs, &directory.path));
        let disk = Arc::new(DiskGate::default());
        let staging =
            Arc::new(Staging::open(directory.fs.clone(), &directory.path, disk.clone(), engine.clone()));
        let levels = RecordedLevels::of(&directory.identity);
        let home = Arc::new(home_of(directory)?);
        let level_tracker = part!(LevelTracker { home, recorded: Mutex::new(levels) });
        let intake = Arc::new(intake_within(budgets.request_bytes));
        let readers = Arc::new(Readers::new(&intake.budget));
        let history = &readers.history;
        let trash = Arc::new(Trash::default());
        let workers = Arc::new(Workers::default());
        let throttled = Arc::new(ThrottledTables::default());
        let rules = part!(SafetyRules { config, stops: Default::default() });
        let disks = part!(DiskMonitor { config, names, lifecycle, home, disk, log, engine });
        let authorizer = part!(Authorizer { guard });
        let replicas = part!(ReplicaRegistry {
            meters,
            lifecycle,
            host,
            by_shard: Default::default(),
            tombstones: Default::default(),
            changing: std::array::from_fn(|_| Default::default()),
            notes: Default::default()
        });
        let router = part!(ReplicaRouter { names, lifecycle, rules, authorizer, replicas });
        let repair = part!(ValueRepair { names, clock, lifecycle, engine, intake, replicas });
        let factory = part!(ReplicaFactory {
            config,
            meters,
            lifecycle,
            home,
            disk,
            staging,
            trash,
            log,
            engine,
            host,
            intake,
            history,
            rules,
            replicas,
            repair,
            slices: Arc::new(Semaphore::new(SLICES_MAX))
        });
        let loader = part!(ReplicaLoader { config, meters, lifecycle, home, log, engine, replicas, factory });
        let rollback = part!(RollbackRepair { lifecycle, host, replicas, factory });
        let clock_bound = part!(ClockBound { clock, host });
        let load = part!(LoadMonitor { names, lifecycle, throttled, replicas, asked: Default::default() });
        let repeats = part!(Repeats {
            lifecycle,
            intake,
            replicas,
            large_answers: Default::default(),
            lookups: Arc::new(Semaphore::new(REPEAT_LOOKUPS_MAX))
        });
        Ok(Self {
            config,
            names,
            clock,
            meters,
            lifecycle,
            home,
            level_tracker,
            disk,
            staging,
            trash,
            log,
            engine,
            host,
            addresses,
            workers,
            guard,
            intake,
            throttled,
            readers,
            rules,
            disks,
            authorizer,
            replicas,
            router,
            repair,
            factory,
            loader,
            rollback,
            clock_bound,
            load,
            repeats,
        })
    }
}

fn home_of(directory: Directory) -> Result<Home, StoreError> {
    Ok(Home {
        dir: directory.path.clone(),
        fs: directory.fs.clone(),
        cache: directory.cache.clone(),
        descriptors: directory.replicas(),
        authority: Mutex::new(directory.authority()?),
        admitting: Mutex::default(),
        directory: Mutex::new(Some(directory)),
    })
}

fn intake_within(request_bytes: u64) -> Intake {
    Intake {
        budget: Budget::new(request_bytes),
        waiting: Budget::new(request_bytes / 2),
        held_up: crate::service::kv::server::room_for_held_up(request_bytes),
        scans: Semaphore::new(SCANS_MAX),
        large: Large::default(),
        throttle: Arc::default(),
        admission: Arc::default(),
    }
}

/// The parts above the replica layer. The gRPC server and the background tasks own them once the store runs.
pub(super) struct UpperLayers {
    pub services: ServiceLayer,
    pub maintenance: MaintenanceLayer,
    pub commands: ControlLayer,
}

impl UpperLayers {
    pub fn assemble(store: &Store) -> Self {
        let services = ServiceLayer::assemble(store);
        let maintenance = MaintenanceLayer::assemble(store, &services);
        let commands = ControlLayer::assemble(store, &services, &maintenance);
        Self { services, maintenance, commands }
    }
}

/// The parts that serve clients.
pub(super) struct ServiceLayer {
    pub lock_resolver: Arc<LockResolver>,
    pub leases: Arc<BackupLeases>,
    pub feeds: Arc<ChangeFeeds>,
    pub kv: Arc<KvService>,
    pub exporter: Arc<Exporter>,
    pub relays: Arc<Relays>,
    pub bulk: Arc<BulkLoader>,
    pub cleaner: Arc<StagingCleaner>,
}

impl ServiceLayer {
    fn assemble(store: &Store) -> Self {
        let Store { config, names, clock, meters, lifecycle, disk, staging, .. } = store;
        let Store { trash, host, addresses, guard, intake, throttled, readers, rules, .. } = store;
        let Store { authorizer, replicas, router, repair, clock_bound, load, repeats, .. } = store;
        let checks =
            part!(ArrivalChecks { host, throttled, authorizer, replicas, router, clock_bound, load });
        let engine = &store.engine;
        let views =
            part!(PinnedViews { names, disk, engine, authorizer, repair, load, state: Default::default() });
        let reader = part!(ReadExecutor { lifecycle, host, intake, authorizer, router, repair, load, views });
        let deleter = part!(RangeDeleter { host, repair });
        let participant = part!(TransactionParticipant { replicas, router, clock_bound, load });
        let steps = part!(StepSender {
            names,
            lifecycle,
            host,
            addresses,
            participant,
            peers: Default::default(),
            detours: Default::default(),
            leaders: Default::default(),
            control: Default::default(),
            key_lookups: Semaphore::new(LOOKUPS_MAX)
        });
        let lock_resolver = part!(LockResolver { meters, lifecycle, replicas, steps });
        let scheduler = part!(CommitScheduler {
            names,
            clock,
            meters,
            lifecycle,
            host,
            intake,
            throttled,
            clock_bound,
            participant,
            steps,
            lock_resolver
        });
        let leases = part!(BackupLeases { lifecycle, disk, host, replicas });
        let feeds = part!(ChangeFeeds {
            names,
            clock,
            meters,
            lifecycle,
            host,
            guard,
            readers,
            replicas,
            router,
            repair,
            load
        });
        let bounds = part!(ChangeBoundsReader { readers, repair, clock_bound, leases });
        let snapshots = snapshot_service(store, &views, &steps);
        let kv = part!(KvService {
            config,
            meters,
            lifecycle,
            host,
            guard,
            intake,
            rules,
            repeats,
            checks,
            reader,
            deleter,
            participant,
            scheduler,
            bounds,
            snapshots
        });
        let exporter = part!(Exporter {
            config,
            names,
            lifecycle,
            disk,
            host,
            intake,
            authorizer,
            router,
            repair,
            load
        });
        let relays = part!(Relays {
            names,
            lifecycle,
            replicas,
            memory: Memory::new(undb_runtime::memory_bytes()),
            streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            hubs: Default::default()
        });
        let bulk = part!(BulkLoader {
            names,
            lifecycle,
            disk,
            staging,
            trash,
            host,
            intake,
            rules,
            authorizer,
            replicas
        });
        let cleaner = part!(StagingCleaner { lifecycle, disk, staging, replicas });
        Self { lock_resolver, leases, feeds, kv, exporter, relays, bulk, cleaner }
    }
}

fn snapshot_service(
    store: &Store,
    views: &Arc<PinnedViews>,
    steps: &Arc<StepSender>,
) -> Arc<SnapshotService> {
    let Store { names, lifecycle, host, addresses, intake, replicas, router, load, .. } = store;
    let participant = part!(SnapshotParticipant {
        lifecycle,
        host,
        replicas,
        router,
        load,
        views,
        memory: intake.budget.part(0),
        held: Default::default()
    });
    let coordinator = part!(SnapshotCoordinator { names, lifecycle, addresses, steps, participant });
    let sessions =
        part!(SnapshotSessions { coordinator, waiting: Default::default(), sessions: Default::default() });
    part!(SnapshotService { router, participant, sessions })
}

/// The parts that work in the background.
pub(super) struct MaintenanceLayer {
    pub keys: Arc<KeyRotation>,
    pub trash_collector: Arc<TrashCollector>,
    pub watchdog: Arc<Watchdog>,
    pub compactor: Arc<ManualCompactor>,
    pub upkeep: Arc<EngineMaintenance>,
    pub collector: Arc<GarbageCollector>,
    pub checker: Arc<ConsistencyChecker>,
    pub ticker: Arc<ReplicaTicker>,
    pub memory_controller: Arc<MemoryController>,
    pub disk_health: Arc<DiskHealth>,
}

impl MaintenanceLayer {
    fn assemble(store: &Store, services: &ServiceLayer) -> Self {
        let Store { config, names, clock, meters, lifecycle, home, disk, trash, .. } = store;
        let Store { log, engine, host, intake, disks, replicas, repair, factory, .. } = store;
        let ServiceLayer { feeds, .. } = services;
        let purges = Arc::new(PurgeState::default());
        let keys = part!(KeyRotation { names, lifecycle, home });
        let trash_collector = part!(TrashCollector { names, clock, lifecycle, disk, trash, engine });
        let watchdog = part!(Watchdog { names, lifecycle, disk, log, engine, host, intake, disks });
        let compactor = part!(ManualCompactor {
            names,
            clock,
            lifecycle,
            log,
            engine,
            purges,
            replicas,
            compaction: Default::default()
        });
        let upkeep = part!(EngineMaintenance {
            config,
            names,
            clock,
            meters,
            lifecycle,
            disk,
            log,
            engine,
            purges,
            disks,
            replicas,
            compactor,
            merges: Default::default()
        });
        let collector = part!(GarbageCollector {
            config,
            names,
            clock,
            meters,
            lifecycle,
            disk,
            log,
            engine,
            intake,
            purges,
            disks,
            replicas,
            repair,
            compactor
        });
        let checker = part!(ConsistencyChecker { config, names, clock, lifecycle, home, host, replicas });
        let ticker = part!(ReplicaTicker {
            config,
            names,
            lifecycle,
            disk,
            log,
            engine,
            host,
            purges,
            replicas,
            repair,
            factory,
            checker,
            looks: Semaphore::new(LOOKS_MAX)
        });
        let memory_controller =
            part!(MemoryController { config, names, lifecycle, home, log, engine, intake, replicas, feeds });
        let disk_health = part!(DiskHealth { config, names, lifecycle, disk, log, host, replicas });
        Self {
            keys,
            trash_collector,
            watchdog,
            compactor,
            upkeep,
            collector,
            checker,
            ticker,
            memory_controller,
            disk_health,
        }
    }
}

/// The parts that execute the commands of cluster control and report to it.
pub(super) struct ControlLayer {
    pub heartbeat: Arc<HeartbeatSender>,
    pub admin: Arc<AdminService>,
    pub quotas: Arc<QuotaService>,
    pub inventory: Arc<Inventory>,
}

impl ControlLayer {
    fn assemble(store: &Store, services: &ServiceLayer, maintenance: &MaintenanceLayer) -> Self {
        let Store { config, names, clock, meters, lifecycle, home, level_tracker, disk, .. } = store;
        let Store { trash, log, engine, host, addresses, workers, guard, rules, .. } = store;
        let Store { disks, replicas, factory, .. } = store;
        let ServiceLayer { cleaner, .. } = services;
        let MaintenanceLayer { compactor, checker, .. } = maintenance;
        let authority = part!(AuthorityCheck { names, lifecycle, home, workers, rules });
        let stats = part!(StatsCollector {
            config,
            meters,
            lifecycle,
            home,
            level_tracker,
            disk,
            trash,
            log,
            engine,
            disks,
            views: services.kv.reader.views.clone()
        });
        let heartbeat = part!(HeartbeatSender {
            config,
            names,
            clock,
            lifecycle,
            home,
            host,
            addresses,
            workers,
            guard,
            rules,
            replicas,
            authority,
            level_tracker,
            stats
        });
        let lister = part!(ReplicaLister { config, lifecycle, host, disks, replicas });
        let shard_admin =
            part!(ShardAdmin { config, names, log, host, addresses, rules, replicas, cleaner, authority });
        let replica_admin = part!(ReplicaAdmin {
            config,
            names,
            clock,
            lifecycle,
            home,
            disk,
            trash,
            log,
            host,
            addresses,
            rules,
            replicas,
            factory,
            authority,
            arrivals: Default::default()
        });
        let recovery =
            part!(ForcedRecovery { config, names, lifecycle, log, host, addresses, replicas, factory });
        let resharder = part!(Resharder {
            config,
            names,
            lifecycle,
            disk,
            host,
            addresses,
            replicas,
            factory,
            searching: Default::default()
        });
        let admin = part!(AdminService {
            lifecycle,
            replicas,
            compactor,
            checker,
            authority,
            lister,
            shard_admin,
            replica_admin,
            recovery,
            resharder
        });
        let quotas =
            part!(QuotaService { lifecycle, home, replicas, authority, shares_changed: Default::default() });
        let inventory =
            part!(Inventory { config, names, clock, lifecycle, home, level_tracker, addresses, replicas });
        Self { heartbeat, admin, quotas, inventory }
    }
}
