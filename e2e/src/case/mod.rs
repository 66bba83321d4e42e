//! The cases. Each answers with its figure, or with what it found wrong.

pub mod access;
pub mod backup;
pub mod clocks;
pub mod cold_clients;
pub mod frozen;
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
pub mod lost_disk;
pub mod memory;
pub mod moving;
pub mod recover;
pub mod redis_diff;
pub mod redis_suite;
pub mod tenants;
pub mod upgrade;

use crate::harness::HarnessError;
use crate::k8s::case as k8s;
use std::time::{Duration, Instant};

/// Without work for so long, every group sleeps.
const ASLEEP_AFTER: Duration = Duration::from_secs(3);

/// What every case is given.
#[derive(Clone, Copy, Debug)]
pub struct Run {
    /// How long it works.
    pub duration: Duration,
    /// Decides everything random that the case itself decides.
    pub seed: u64,
    /// Of the table of kill9, frozen and memory-shards.
    pub shards: u32,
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

/// A case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Case {
    /// Separate processes under writes and with groups asleep, one killed with -9 every 1-3 s: nothing acknowledged is lost, and the history is linearizable
    Kill9,
    /// Leaders are frozen for longer than their lease while others write, and asked as they thaw: no read is stale, by lease or by read index
    Frozen,
    /// The Debian package index, imported with an interruption, every value compared with the source
    Import,
    /// Source 001's curve: rows a second of `undb import graph` over concurrency, batch size and shards, in 6 minutes (below 60 --seconds, its extreme only): nothing crashes, the automatic mode is within 10 % of the best
    GraphImport,
    /// Only when it is named: the same graph and queries in UNDB and in Neo4j Community (Maven, Java 17), over Bolt, in 5 minutes (below 60 --seconds, a small one): the answers are equal
    GraphNeo4j,
    /// 2 GB (34 MB for each of --seconds; below 10, 4 MB) are backed up under load to a directory and to S3, with increments, and restored into an empty cluster with other shards: every key is equal
    Backup,
    /// Every store loses its disk in turn and comes back empty: nothing acknowledged is lost, and nobody helps
    LostDisk,
    /// All metadata members and a store lose their disks under load (50 tables, 500 shards; below 60 --seconds, 12): rebuilt from PostgreSQL and the stores, nothing acknowledged is lost
    Recover,
    /// The cluster freezes itself, a held change is let through, everything restarts while the control plane is away, metadata forgets a table: nothing acknowledged is lost
    Intercept,
    /// A thousand clients (below 60 --seconds, 16 for each) open a table of 10,000 shards at once, also after a restart of router and metadata: none reaches metadata, and the router's memory is bounded
    ColdClients,
    /// Two tenants and their users by SDK, redis-cli and HTTP; a token is revoked and a policy withdrawn under load; all restarts without the control plane: each gets its own and no more
    Access,
    /// The clock of each process in turn jumps a year ahead and back: nothing goes early, and nobody is stopped
    Clocks,
    /// Random commands against redis-server and the proxy, the answers compared
    RedisDiff,
    /// Redis's own tests, from Debian's source package, against the proxy: passed, failed and not supported
    RedisSuite,
    /// Neo4j's drivers for Python, JavaScript and Go run the first examples of their READMEs, unchanged, against `undb dev`
    GraphDrivers,
    /// Graph proxies are killed with -9 under writers: every acknowledged transaction is whole, every other whole or absent after the sweep
    GraphCrash,
    /// Thousands of idle, slow and half-open connections and noise at every port, then a greedy client: others are served throughout
    Hostile,
    /// Router groups: a tenant holds 10,000 connections and loops on one core, and another's p99 on the other rises by less than 10 % (below 60 --seconds 300, and no verdict); a remap fails no request
    Tenants,
    /// Stores in control groups of 512 MiB, values of 100 B to 16 MiB, 40 MB for each of --seconds: none is killed in load, scan, recovery, GC or snapshot
    Memory,
    /// Stores with 512 MiB and 2 MiB for each of --shards get these while they run, and all are written evenly: budgets shrink, none is killed, and asleep only pings are sent
    MemoryShards,
    /// A table of 2 GB (33 MB for each of --seconds) goes from sled to separated on other stores under load: no request fails, checksums are equal
    Move,
    /// Source, target, control and metadata's leader are killed, frozen and cut off at each step of a table's move (120 faults; below 60 --seconds, 4): linearizable, one outcome
    MoveFaults,
    /// A table of one shard is loaded (6 MiB for each of --seconds) until it has split ten times, while stores go from 3 to 5: no request fails, bytes end within 15 %
    Grow,
    /// Leader, follower, control and metadata's leader are killed, frozen and cut off at each step of splits and merges (96 faults; below 60 --seconds, 4): linearizable, one outcome
    SplitFaults,
    /// A shard with as many records as one ever has (17,000 for each of --seconds) is split, then its leader is killed: the split stops writes for less long
    SplitPause,
    /// The tables of source 000: graph queries with values separated at 100 B, at 4 KB and not, through page cache, block cache and direct reads; --seconds is the time of it all, and a run that was stopped goes on
    GraphTables,
    /// This version beside the one before (UNDB_BEFORE_BIN, or built from UNDB_BEFORE_REVISION): mixed, taken back, upgraded, and then the new features work
    Upgrade,
    /// Kubernetes: an empty cluster, one `helm install`, ready, `helm test`
    K8sInstall,
    /// Kubernetes: the examples apply, wrong manifests are refused with the messages of the docs
    K8sManifests,
    /// Kubernetes: a Pod imports the Debian package index and reads it back, through SDK and RESP
    K8sData,
    /// Kubernetes: scale, roll, drain and a bad image under load: no failed request, at most one replica unavailable
    K8sLoad,
    /// Kubernetes: which store may stop depends on its shards; a control run without the gate must fail
    K8sGate,
    /// Kubernetes: machines die, come back, stay away, are cut off; a Pod is deleted
    K8sMachine,
    /// Kubernetes: the operator is killed all the time, sleeps past its lease, its webhook is away
    K8sOperator,
    /// Kubernetes: metadata and control are gone while stores serve
    K8sControl,
    /// Kubernetes: all volumes of metadata are deleted under load; after a person has said so the operator brings it back, without SQL and from PostgreSQL
    K8sRecover,
    /// Stores with volumes for log and values, and a cache: written, restarted, read, deleted.
    K8sTiers,
    /// Kubernetes: a table moves under load, by a TableMigration and by an edited Table, with the operator killed and a node drained; 2 GB, or below 120 --seconds a short form
    K8sMove,
    /// Kubernetes: a Backup and a Restore whose Pods are killed, every key compared; a BackupSchedule with an increment and a prune; ThreeTwoOne
    K8sBackup,
    /// Kubernetes: a Pod reads its table and no other by its ServiceAccount and by its Secret; a withdrawn policy holds within 10 s; a tenant has its own Router
    K8sAccess,
    /// Kubernetes: graph proxies come and go with `spec.graph` of a Router, and serve Bolt to who has the token
    K8sGraph,
    /// Kubernetes: upgrade, uninstall, reinstall, delete everything
    K8sLifecycle,
    /// Kubernetes: a user's everyday changes under load: pause, resources, labels, Router, cordon and drain, certificates, tables; only what must restart does
    K8sChanges,
    /// Kubernetes: all of it in a few minutes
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
    pub async fn run(self, run: Run) -> Result<String, Failure> {
        match self {
            Case::Kill9 => kill9::run(run).await,
            Case::Frozen => frozen::run(run).await,
            Case::Import => import::run(run).await,
            Case::GraphImport => graph_import::run(run).await,
            Case::GraphNeo4j => graph_neo4j::run(run).await,
            Case::Backup => backup::run(run).await,
            Case::LostDisk => lost_disk::run(run).await,
            Case::Recover => recover::run(run).await,
            Case::Intercept => intercept::run(run).await,
            Case::ColdClients => cold_clients::run(run).await,
            Case::Access => access::run(run).await,
            Case::Clocks => clocks::run(run).await,
            Case::RedisDiff => redis_diff::run(run).await,
            Case::RedisSuite => redis_suite::run(run).await,
            Case::GraphDrivers => graph_drivers::run(run).await,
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
            Case::Upgrade => upgrade::run(run).await,
            Case::K8sInstall => k8s::install::run(run).await,
            Case::K8sManifests => k8s::manifests::run(run).await,
            Case::K8sData => k8s::data::run(run).await,
            Case::K8sLoad => k8s::load::run(run).await,
            Case::K8sGate => k8s::gate::run(run).await,
            Case::K8sMachine => k8s::machine::run(run).await,
            Case::K8sOperator => k8s::operator::run(run).await,
            Case::K8sControl => k8s::control::run(run).await,
            Case::K8sRecover => k8s::recover::run(run).await,
            Case::K8sTiers => k8s::tiers::run(run).await,
            Case::K8sAccess => k8s::access::run(run).await,
            Case::K8sGraph => k8s::graph::run(run).await,
            Case::K8sMove => k8s::moves::run(run).await,
            Case::K8sBackup => k8s::backup::run(run).await,
            Case::K8sLifecycle => k8s::lifecycle::run(run).await,
            Case::K8sChanges => k8s::changes::run(run).await,
            Case::K8sShort => k8s::short::run(run).await,
        }
    }
}

/// Asks again after each `poll`; a failure has the last reason.
async fn ask_until<T>(
    what: &str,
    patience: Duration,
    poll: Duration,
    mut ask: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T, Failure> {
    let deadline = Instant::now() + patience;
    loop {
        match ask().await {
            Ok(found) => return Ok(found),
            Err(why) if Instant::now() >= deadline => {
                return Err(Failure::Found(format!("waited {patience:?} for {what}: {why}")));
            }
            Err(_) => tokio::time::sleep(poll).await,
        }
    }
}

/// A line of progress.
pub(crate) fn say(case: &str, text: impl std::fmt::Display) {
    println!("{case}: {text}");
}
