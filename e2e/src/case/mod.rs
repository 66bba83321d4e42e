//! The cases. Each answers with its figure, or with what it found wrong.

pub mod access;
pub mod backup;
pub mod changes;
pub mod chaos;
pub mod clocks;
pub mod cold_clients;
pub mod frozen;
pub mod full_load;
pub mod graph_bank;
pub mod graph_crash;
pub mod graph_drivers;
pub mod graph_import;
pub mod graph_neo4j;
pub mod graph_tables;
pub mod growing;
pub mod hostile;
mod hurt;
pub mod import;
pub mod intercept;
pub mod kill9;
pub mod links;
pub mod lost_disk;
pub mod memory;
pub mod monitoring;
pub mod moving;
pub mod recover;
pub mod redis_busy;
pub mod redis_diff;
pub mod redis_jobs;
mod redis_order;
mod redis_parts;
pub mod redis_suite;
pub mod sdks;
pub mod sites;
pub mod snapshot_hold;
pub mod tenants;
pub mod upgrade;

use crate::harness::{HarnessError, Poll, TimedOut};
use crate::k8s::case as k8s;
use std::time::Duration;

/// Without work for so long, every group sleeps.
const ASLEEP_AFTER: Duration = Duration::from_secs(3);

/// What every case is given.
#[derive(Clone, Copy, Debug)]
pub struct Run {
    /// How long it works.
    pub duration: Duration,
    /// Decides everything random that the case itself decides.
    pub seed: u64,
    /// Of the table of kill9, frozen, full-load and memory-shards.
    pub shards: u32,
}

/// The flags that only one case takes.
#[derive(Debug, clap::Args)]
#[group(skip)]
pub struct Options {
    #[command(flatten)]
    chaos: chaos::Options,
    #[command(flatten)]
    graph_neo4j: graph_neo4j::Options,
    #[command(flatten)]
    redis_busy: redis_busy::Options,
    #[command(flatten)]
    snapshot_hold: snapshot_hold::Options,
}

/// How a case ended without a figure.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// What it was there to find.
    #[error("{0}")]
    Found(String),
    /// It could not do its work.
    #[error(transparent)]
    Harness(#[from] HarnessError),
    /// This machine lacks something; the text says what to do.
    #[error("{0}")]
    Missing(String),
}

impl From<TimedOut> for Failure {
    fn from(timed_out: TimedOut) -> Self {
        Failure::Found(timed_out.to_string())
    }
}

/// A case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Case {
    /// Combines the workloads, operations and faults that the seed chooses, at one to three sites. Checks every value, snapshot, copy and backup against a model. Needs Go and Python
    Chaos,
    /// Runs transfers, write skew and phantoms through every interface while stores, the proxy and the control plane are killed. Checks the histories with Porcupine, that restores are consistent cuts, and how long locks outlive a killed store. Needs Go
    Transactions,
    /// Holds a snapshot for ten minutes (--hold-seconds) under overwrites, garbage collection, splits and a table move. Checks its records and the disk bound, and that an abandoned snapshot ends
    SnapshotHold,
    /// Kills a process with SIGKILL every 1-3 s under writes, with some shards quiescent. Checks that no acknowledged write is lost and the history is linearizable
    Kill9,
    /// Pauses leaders for longer than their lease while others write, and reads from them as they resume. Checks that no lease read or read-index read is stale
    Frozen,
    /// Writes to --shards shards as fast as the stores allow, without a CPU limit and then on half a core each. Checks that the cluster stays healthy and no leader moves. Needs root
    FullLoad,
    /// Imports the Debian package index with an interruption, and compares every value with the source
    Import,
    /// Measures `undb import graph` across concurrency, batch size and shards in 6 minutes (only the extreme setting if --seconds is below 60). Checks that nothing crashes and the automatic mode is within 10% of the best
    GraphImport,
    /// Measures graph queries over Bolt in UNDB, Neo4j Community and the release in UNDB_BEFORE_BIN, and checks that the results are equal. Takes about 25 minutes for all --parts (small graphs if --seconds is below 10), needs Maven and Java 25, and runs only when named
    GraphNeo4j,
    /// Takes full and incremental backups of 2 GB (34 MB times --seconds; 4 MB if that is below 10) under load, to a directory and to S3. Restores them into an empty cluster with different shards, and compares every key
    Backup,
    /// Wipes the disk of each store in turn. Checks that the cluster repairs itself and no acknowledged write is lost
    LostDisk,
    /// Reads change streams while leaders with different clocks hand over, and catches up with 1,000 shards although the stream breaks every 2 s
    Changes,
    /// Links three clusters in network namespaces, 50 ms apart: switchovers with each role killed at each step (a few if --seconds is below 60), partitions, a forced failover, and active-active with skewed clocks. Needs root
    Sites,
    /// Forces a shard recovery at a standby and at a primary, and fails over to a standby with full disks. Checks that each site reports the truth and every write is kept. Needs root
    LinkRecovery,
    /// Links, switches over and fails over 1,000 tables (17 times --seconds if that is below 60) with --all. Checks that a table that is still copying blocks no other
    LinkTables,
    /// Upgrades the two sites of links from the latest release at different times, in both orders. Checks replication, switchovers, failovers and repairs at each stage, and a failover during a conversion
    LinkUpgrade,
    /// The conformance suite of the Rust, Go, Python and Java clients: a list of behaviours, then a shared workload while leaders and proxies are killed, shards split, the table moves and sites switch over (only the behaviours if --seconds is below 5). Needs Go, Python, Java and Maven
    Sdks,
    /// Installs the Go, Python and Java SDKs outside the checkout, imports the Debian package index with each (2,000 packages if --seconds is below 60), and runs the Java, TypeScript, grpcurl and OpenAPI examples
    SdkExamples,
    /// Wipes all metadata members and one store under load (50 tables, 500 shards; 12 if --seconds is below 60), and recovers from PostgreSQL and the stores. Checks that no acknowledged write is lost
    Recover,
    /// Exercises the safety checks: an automatic freeze, an override, a full restart without the control plane, and a table missing from metadata. Checks that no acknowledged write is lost
    Intercept,
    /// Opens a table of 10,000 shards from 1,000 clients at once (16 times --seconds if that is below 60), also after the router and metadata restart. Checks that no client reaches metadata and the router's memory is bounded
    ColdClients,
    /// Runs two tenants through the SDK, redis-cli and HTTP, revokes a token and a policy under load, and restarts everything without the control plane. Checks that each user has exactly the granted access
    Access,
    /// Moves each process's clock a year forward and back. Checks that nothing expires early and no process is stopped
    Clocks,
    /// Runs transactions, scripts and large commands through two proxies while other clients write the same keys. Checks that nobody starves, no write is lost, and the cost follows the change
    RedisBusy,
    /// Sends random commands to redis-server and to the proxy, and compares the replies
    RedisDiff,
    /// Runs 10,000 jobs each with Celery, BullMQ and Sidekiq (fewer if --seconds is below 60) through two proxies, while stores and a proxy are killed. Checks that no acknowledged job is lost. Needs pip, npm and Sidekiq
    RedisJobs,
    /// Runs Redis's own tests, from Debian's source package, against the proxy. Counts passed, failed and unsupported tests
    RedisSuite,
    /// Runs the unchanged README examples of Neo4j's Python, JavaScript and Go drivers against `undb dev`
    GraphDrivers,
    /// Kills graph proxies with SIGKILL under writes. Checks that acknowledged transactions are complete, and that others are complete or absent after the sweep
    GraphCrash,
    /// Eight clients transfer between accounts through two graph proxies, which are killed with SIGKILL. Checks that every balance is exact, also in reads from the cache
    GraphBank,
    /// Sends thousands of idle, slow and half-open connections and garbage to every port, then adds a greedy client. Checks that other clients are served throughout
    Hostile,
    /// Has one tenant hold 10,000 connections and saturate one core. Checks that p99 latency in another router group rises by less than 10% (300 connections and no check if --seconds is below 60), and that remapping a tenant fails no request
    Tenants,
    /// Writes values of 100 B to 16 MiB (40 MB times --seconds) to stores in 512 MiB cgroups. Checks that no store is OOM-killed during load, scan, recovery, GC or snapshots
    Memory,
    /// Adds --shards evenly written shards to running stores that have 512 MiB plus 512 KiB per shard. Checks that memory budgets shrink, no store is OOM-killed, and quiescent shards send only pings
    MemoryShards,
    /// Moves a 2 GB table (33 MB times --seconds) from sled stores to separated stores under load. Checks that no request fails and the checksums match
    Move,
    /// Kills, pauses and partitions the source, the target, control and the metadata leader at each step of a table move (132 faults; 4 if --seconds is below 60). Checks linearizability and a single outcome
    MoveFaults,
    /// Loads a one-shard table (6 MiB times --seconds) until it has split ten times, while stores grow from 3 to 5. Checks that no request fails and the stores' sizes end within 15%
    Grow,
    /// Kills, pauses and partitions a leader, a follower, control and the metadata leader at each step of splits and merges (96 faults; 4 if --seconds is below 60). Checks linearizability and a single outcome
    SplitFaults,
    /// Splits a shard with the maximum number of records (17,000 times --seconds), then kills its leader. Checks that the split pauses writes for less time than the failover
    SplitPause,
    /// Measures graph queries with key-value separation at 100 B, at 4 KB and off, using the page cache, the block cache and direct reads. --seconds is the total time, and an interrupted run resumes
    GraphTables,
    /// Has Prometheus scrape a cluster with the shipped rules, for about 10 minutes. Checks that a rolling update fires no alert, that faults page in time, and that every dashboard query returns data
    Monitoring,
    /// Runs this version with the latest release (UNDB_BEFORE_BIN, or built from UNDB_BEFORE_REVISION): mixed, rolled back, then upgraded. Checks that no request fails
    Upgrade,
    /// Kubernetes: runs `helm install` on an empty cluster, waits until it is ready, and runs `helm test`
    K8sInstall,
    /// Kubernetes: applies the examples, and checks that invalid manifests are rejected with the documented messages
    K8sManifests,
    /// Kubernetes: imports the Debian package index from a Pod, and reads it back through the SDK and RESP
    K8sData,
    /// Kubernetes: scaling, a rolling update, a node drain and a bad image under load. Checks that no request fails and at most one replica per shard is unavailable
    K8sLoad,
    /// Kubernetes: checks that a store may stop only when its shards allow it, and that the same run fails without the availability gate
    K8sGate,
    /// Kubernetes: checks that a rolling update waits beside a store that is cut off from its peers, and that its status says why
    K8sCutOff,
    /// Kubernetes: nodes crash, return, stay down and are partitioned, and a Pod is deleted
    K8sMachine,
    /// Kubernetes: the operator is killed repeatedly and paused past its lease, and its webhook is unavailable
    K8sOperator,
    /// Kubernetes: checks that stores keep serving while metadata and control are down
    K8sControl,
    /// Kubernetes: deletes all metadata volumes under load, and checks that the operator recovers after approval, with and without PostgreSQL
    K8sRecover,
    /// Kubernetes: writes to, restarts, reads from and deletes stores that have log, value and cache volumes
    K8sTiers,
    /// Kubernetes: moves a table under load, by a TableMigration and by editing the Table, while the operator is killed and a node is drained (2 GB; a short form if --seconds is below 120)
    K8sMove,
    /// A capacity plan is proposed, approved and carried out under load, while the operator is killed.
    K8sPlan,
    /// Kubernetes: kills the Pods of a Backup and a Restore, and compares every key. Also checks a BackupSchedule's increments and retention, and ThreeTwoOne
    K8sBackup,
    /// Kubernetes: a BackupSchedule saves changes continuously, and a Restore goes back to a time
    K8sRestoreAt,
    /// Kubernetes: two installations are linked with kubectl, and switch over and back under a Redis client
    K8sSites,
    /// Kubernetes: a failover, then a repair of more than 64 MiB and its replay through `kubectl undb`
    K8sRepair,
    /// Kubernetes: checks that a Pod can read only its own table, by ServiceAccount and by Secret, that revoking a policy takes effect within 10 s, and that a tenant gets its own Router
    K8sAccess,
    /// Kubernetes: checks that two namespaces share a database with different limits, and that neither can read or change the other's tables
    K8sTeams,
    /// Kubernetes: checks that graph proxies follow `spec.graph` of a Router, and serve Bolt to clients that have the token
    K8sGraph,
    /// Kubernetes: upgrades, uninstalls, reinstalls and deletes everything
    K8sLifecycle,
    /// Kubernetes: makes everyday changes under load (pause, resources, labels, Router, cordon and drain, certificates, tables). Checks that only the affected Pods restart
    K8sChanges,
    /// Kubernetes: under load, upgrades from the latest release with one field and rolls back, resizes metadata, rotates the tokens, and adopts orphaned objects
    K8sUpgrade,
    /// Kubernetes: a short version of the whole suite, in a few minutes
    K8sShort,
}

impl Case {
    /// Needs a Kubernetes cluster.
    pub fn is_kubernetes(self) -> bool {
        clap::ValueEnum::to_possible_value(&self).is_some_and(|case| case.get_name().starts_with("k8s-"))
    }

    /// Is among those that run when none is named.
    pub fn runs_unnamed(self) -> bool {
        !self.is_kubernetes() && self != Case::GraphNeo4j
    }

    /// Runs it; the answer is its last line.
    pub async fn run(self, run: Run, options: &Options) -> Result<String, Failure> {
        match self {
            Case::Chaos => chaos::run(run, &options.chaos).await,
            Case::Transactions => chaos::transactions::run(run).await,
            Case::SnapshotHold => snapshot_hold::run(run, &options.snapshot_hold).await,
            Case::Kill9 => kill9::run(run).await,
            Case::Frozen => frozen::run(run).await,
            Case::FullLoad => full_load::run(run).await,
            Case::Import => import::run(run).await,
            Case::GraphImport => graph_import::run(run).await,
            Case::GraphNeo4j => graph_neo4j::run(run, &options.graph_neo4j).await,
            Case::Backup => backup::run(run).await,
            Case::LostDisk => lost_disk::run(run).await,
            Case::Changes => changes::run(run).await,
            Case::Sites => sites::run(run).await,
            Case::LinkRecovery => links::recovery::run(run).await,
            Case::LinkTables => links::tables::run(run).await,
            Case::LinkUpgrade => links::upgrade::run(run).await,
            Case::Sdks => sdks::run(run).await,
            Case::SdkExamples => sdks::examples::run(run).await,
            Case::Recover => recover::run(run).await,
            Case::Intercept => intercept::run(run).await,
            Case::ColdClients => cold_clients::run(run).await,
            Case::Access => access::run(run).await,
            Case::Clocks => clocks::run(run).await,
            Case::RedisBusy => redis_busy::run(&options.redis_busy).await,
            Case::RedisDiff => redis_diff::run(run).await,
            Case::RedisJobs => redis_jobs::run(run).await,
            Case::RedisSuite => redis_suite::run(run).await,
            Case::GraphDrivers => graph_drivers::run(run).await,
            Case::GraphBank => graph_bank::run(run).await,
            Case::GraphCrash => graph_crash::run(run).await,
            Case::Hostile => hostile::run(run).await,
            Case::Tenants => tenants::run(run).await,
            Case::Memory => memory::run(run).await,
            Case::MemoryShards => memory::shards::run(run).await,
            Case::Grow => growing::run(run).await,
            Case::SplitFaults => growing::faults::run(run).await,
            Case::SplitPause => growing::pause::run(run).await,
            Case::Move => moving::run(run).await,
            Case::MoveFaults => moving::faults::run(run).await,
            Case::GraphTables => graph_tables::run(run).await,
            Case::Monitoring => monitoring::run(run).await,
            Case::Upgrade => upgrade::run(run).await,
            Case::K8sInstall => k8s::install::run(run).await,
            Case::K8sManifests => k8s::manifests::run(run).await,
            Case::K8sData => k8s::data::run(run).await,
            Case::K8sLoad => k8s::load::run(run).await,
            Case::K8sGate => k8s::gate::run(run).await,
            Case::K8sCutOff => k8s::cut_off::run(run).await,
            Case::K8sMachine => k8s::machine::run(run).await,
            Case::K8sOperator => k8s::operator::run(run).await,
            Case::K8sControl => k8s::control::run(run).await,
            Case::K8sRecover => k8s::recover::run(run).await,
            Case::K8sTiers => k8s::tiers::run(run).await,
            Case::K8sAccess => k8s::access::run(run).await,
            Case::K8sTeams => k8s::teams::run(run).await,
            Case::K8sGraph => k8s::graph::run(run).await,
            Case::K8sMove => k8s::moves::run(run).await,
            Case::K8sPlan => k8s::plan::run(run).await,
            Case::K8sBackup => k8s::backup::run(run).await,
            Case::K8sRestoreAt => k8s::restore_at::run(run).await,
            Case::K8sSites => k8s::sites::run(run).await,
            Case::K8sRepair => k8s::repair::run().await,
            Case::K8sLifecycle => k8s::lifecycle::run(run).await,
            Case::K8sChanges => k8s::changes::run(run).await,
            Case::K8sUpgrade => k8s::upgrade::run(run).await,
            Case::K8sShort => k8s::short::run(run).await,
        }
    }
}

/// Asks again after each `poll`; a failure has the last reason.
async fn ask_until<T>(
    what: &str,
    patience: Duration,
    poll: Duration,
    ask: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T, Failure> {
    Ok(Poll::new(what).within(patience).every(poll).run(ask).await?)
}

/// A line of progress.
pub(crate) fn say(case: &str, text: impl std::fmt::Display) {
    println!("{case}: {text}");
}
