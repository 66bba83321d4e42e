//! The cluster that is measured: three stores and a control plane, with a client and queries about its leaders.

mod fast_path;
mod objects;
mod stores;

pub use fast_path::FastPathCounts;
pub use objects::open_tables;

use super::{VALUE_BYTES, say};
use crate::Result;
use crate::servers::peers::Redis;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::io::AsyncWriteExt;
use undb_proto::v1::{StoreStats, StoreStatus};
use undb_sdk::{Client, Options, Table};
use undb_test_support::roles::{self, Addresses};
use undb_test_support::{Env, Process, Ran, Role, Setup, Shape};

pub const STORES: usize = 3;
/// A table cannot be created with more shards.
const TABLE_SHARDS_MAX: u32 = 1024;
/// For whatever is waited for. A slow build shall get a bad figure, not none.
pub const PATIENCE: Duration = Duration::from_secs(300);
/// Stores report every second, and cluster control plans as often.
const BALANCE_INTERVAL: Duration = Duration::from_millis(2500);
const BALANCE_PATIENCE: Duration = Duration::from_secs(60);
/// Longer than the time between two reports of a store, and than a group stays awake.
pub const STILL: Duration = Duration::from_secs(4);
const ASK_INTERVAL: Duration = Duration::from_millis(500);

pub const DEFAULT_SETTINGS: &str = "";

/// Returns settings with which the cache of one store holds the values of `keys` records.
pub fn settings_to_cache(keys: u64) -> String {
    // Values get a quarter of the engine's memory. The other factor is for the cache's overhead and uneven partitions.
    let bytes = keys.saturating_mul(4 * 2 * VALUE_BYTES as u64).clamp(256 << 20, 1 << 40);
    format!("[engine]\nmemory_bytes = {bytes}\n")
}

/// For each shard id, the highest term of its replicas, and whether a replica leads in that term.
pub type Leaders = HashMap<u64, (u64, bool)>;

/// A replica in a store's `/replicas`.
#[derive(serde::Deserialize)]
struct Replica {
    shard: u64,
    term: u64,
    is_leader: bool,
}

async fn replicas_of(store: &Process) -> Result<Vec<Replica>> {
    let page = store.page("/replicas").await.ok_or_else(|| store.failed("does not serve /replicas"))?;
    Ok(serde_json::from_str(&page)?)
}

fn is_store(process: &&Process) -> bool {
    process.name.starts_with("store")
}

/// The stores with which a cluster starts.
pub struct Stores<'a> {
    pub count: usize,
    /// TOML that is appended to each store's configuration.
    pub settings: &'a str,
    /// A command for the shell that becomes a store, whose program and arguments are `"$0" "$@"`.
    pub prelude: Option<String>,
}

/// Its processes end when it is dropped.
pub struct Cluster {
    pub client: Client,
    processes: undb_test_support::Cluster,
    program: PathBuf,
}

impl Cluster {
    /// Below `dir`; returns when all are ready. `store_settings` is TOML that is appended to each store's configuration.
    pub async fn start(program: &str, dir: &Path, store_settings: &str) -> Result<Self> {
        Self::start_with(program, dir, Stores { count: STORES, settings: store_settings, prelude: None })
            .await
    }

    /// Like `start`, with other stores than the usual three.
    pub async fn start_with(program: &str, dir: &Path, stores: Stores<'_>) -> Result<Self> {
        let program = PathBuf::from(program);
        let shape = Shape { members: 1, stores: stores.count as u64, tokens: None, descriptors: None };
        let setup =
            Setup { program: Some(&program), parent_dir: Some(dir), without_proxy: true, ..Setup::default() };
        let prepare = |role: &mut Role| {
            // Benchmarks measure the default timings, not the short ones of tests.
            if let Some(tuning) = role.config.find("[tuning]") {
                role.config.truncate(tuning);
                role.config += &format!("[tuning]\nstores_expected = {}\n", stores.count);
            }
            if role.role == "store" {
                role.config += stores.settings;
                role.limits.extend(stores.prelude.clone());
            }
            Ok(Env::new())
        };
        let processes = undb_test_support::Cluster::launch(shape, setup, prepare).await?;
        let mut options = Options::new([processes.endpoint()]);
        (options.timeouts.connect, options.timeouts.read, options.timeouts.write) =
            (PATIENCE, PATIENCE, PATIENCE);
        let cluster = Self { client: Client::connect(options).await?, processes, program };
        say(format_args!(
            "pids: stores {:?}, meta, control, router, access {:?}, load {}; files in {}",
            cluster.store_pids(),
            cluster.control_plane_pids(),
            std::process::id(),
            cluster.processes.dir().display()
        ));
        Ok(cluster)
    }

    /// Returns the process of a store, counted from 0.
    pub fn store(&mut self, index: usize) -> Result<&mut Process> {
        Ok(self.processes.process(&format!("store-{}", index + 1))?)
    }

    /// Runs the measured program as a client of this cluster, with `input` as its standard input.
    pub async fn run_command(&self, args: &[&str], input: impl IntoIterator<Item = Vec<u8>>) -> Result<()> {
        let mut command = tokio::process::Command::from(undb_test_support::command_for(&self.program));
        command.args(args).env("UNDB_ENDPOINT", self.endpoint()).current_dir(self.processes.dir());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn()?;
        let mut stdin = child.stdin.take().expect("it is piped");
        let feed = async move {
            for chunk in input {
                stdin.write_all(&chunk).await?;
            }
            std::io::Result::Ok(())
        };
        let (fed, output) = tokio::join!(feed, child.wait_with_output());
        match Ran::from(output?) {
            Ran { code: 0, .. } => Ok(fed?),
            failed => Err(format!("`undb {}` ended with {failed}", args.join(" ")).into()),
        }
    }

    /// Fails as soon as one of the processes has exited without being killed by this program. It never succeeds.
    pub async fn watch<T>(&self) -> Result<T> {
        let is_zombie = |pid: u32| {
            std::fs::read_to_string(format!("/proc/{pid}/status"))
                .is_ok_and(|text| text.contains("State:\tZ"))
        };
        loop {
            if let Some(process) = self.processes.iter().find(|process| process.id().is_some_and(is_zombie)) {
                return Err(process.failed("has exited, or was killed for lack of memory").into());
            }
            tokio::time::sleep(ASK_INTERVAL).await;
        }
    }

    /// Returns the sum of a counter over all stores.
    pub async fn counter(&self, name: &str) -> Result<u64> {
        let mut sum = 0;
        for store in self.stores() {
            sum +=
                store.counter(name).await.ok_or_else(|| store.failed(&format!("does not report {name}")))?;
        }
        Ok(sum)
    }

    fn stores(&self) -> impl Iterator<Item = &Process> {
        self.processes.iter().filter(is_store)
    }

    /// Leaves out the stores that this program has killed or stopped.
    fn running_stores(&self) -> impl Iterator<Item = &Process> {
        self.stores().filter(|store| store.id().is_some())
    }

    pub fn store_pids(&self) -> Vec<u32> {
        self.stores().filter_map(Process::id).collect()
    }

    pub fn control_plane_pids(&self) -> Vec<u32> {
        self.processes.iter().filter(|process| !is_store(process)).filter_map(Process::id).collect()
    }

    pub fn pids(&self) -> Vec<u32> {
        [self.store_pids(), self.control_plane_pids()].concat()
    }

    pub async fn client_with_default_timeouts(&self) -> Result<Client> {
        Ok(Client::connect(Options::new([self.endpoint()])).await?)
    }

    /// Returns the address of its access server.
    pub fn endpoint(&self) -> &str {
        self.processes.endpoint()
    }

    /// Starts a link process, and returns its address.
    pub async fn start_link(&mut self) -> Result<String> {
        Ok(self.processes.add_link().await?)
    }

    /// Starts a graph proxy whose default table is `graph`, and returns its Bolt address.
    pub async fn start_graph_proxy(&mut self, name: &str) -> Result<String> {
        Ok(self.processes.add_graph(name, |_| {}).await?.bolt)
    }

    /// Starts a proxy in `dir` that serves `table` as Redis database 0.
    pub async fn start_proxy(&self, table: &Table, dir: &Path) -> Result<Redis> {
        self.start_proxy_with(table, dir, DEFAULT_SETTINGS).await
    }

    /// Like `start_proxy`, with TOML that is appended to the configuration.
    pub async fn start_proxy_with(&self, table: &Table, dir: &Path, settings: &str) -> Result<Redis> {
        let mut role = roles::proxy(&Addresses { access: self.endpoint().into(), ..Addresses::pick(0)? })?;
        role.config += &format!("tables = [{:?}]\n{settings}", table.name());
        std::fs::create_dir_all(dir)?;
        let mut process = role.process(&self.program, dir)?;
        process.start()?;
        Ok(Redis::connect(process, role.listen.parse::<std::net::SocketAddr>()?.port()).await?)
    }

    /// A new table, each shard with a leader.
    pub async fn table(&self, shards: u32) -> Result<Table> {
        self.named_table(&format!("shards-{shards}"), shards).await
    }

    /// Creates as few tables of equal size as can have this many shards together.
    pub async fn tables_with_shards(&self, shards: u32) -> Result<Vec<Table>> {
        let (count, mut tables) = (shards.div_ceil(TABLE_SHARDS_MAX), Vec::new());
        for nth in 0..count {
            tables.push(self.named_table(&format!("shards-{shards}-{nth}"), (shards + nth) / count).await?);
        }
        Ok(tables)
    }

    pub async fn named_table(&self, name: &str, shards: u32) -> Result<Table> {
        undb_load::make_table(&self.client.admin(), name, shards).await?;
        say(format_args!("table {name} is ready"));
        Ok(self.client.table(name).await?)
    }

    /// Asks the stores themselves, because cluster control learns of elections late when the stores are overloaded.
    pub async fn leaders(&self) -> Result<Leaders> {
        let mut leaders = Leaders::new();
        for store in self.running_stores() {
            for replica in replicas_of(store).await? {
                let known = leaders.entry(replica.shard).or_default();
                *known = (*known).max((replica.term, replica.is_leader));
            }
        }
        Ok(leaders)
    }

    /// Asks a store how many shards it leads.
    pub async fn leader_count(&self, index: usize) -> Result<usize> {
        let store = self.stores().nth(index).ok_or("the cluster has no such store")?;
        Ok(replicas_of(store).await?.iter().filter(|replica| replica.is_leader).count())
    }

    /// What cluster control knows of the stores, in their order here.
    pub async fn status(&self) -> Result<Vec<StoreStatus>> {
        let known = self.client.admin().status().await?.stores;
        let of = |store: &Process| {
            let address = self.processes.address_of(&store.name).unwrap_or_default();
            let at_address =
                |status: &&StoreStatus| status.store.as_ref().is_some_and(|s| s.address == address);
            // A store that has replaced another one has the higher id.
            let found = known.iter().filter(at_address).max_by_key(|status| store_id(status));
            found.cloned().ok_or_else(|| format!("cluster control knows no store at {address}").into())
        };
        self.stores().map(of).collect()
    }

    /// How many shards of a table each store leads.
    pub async fn led(&self, table: &Table) -> Result<Vec<usize>> {
        let mut leaders = Vec::new();
        for shard in self.client.admin().get("shards", "", table.name()).await? {
            leaders.extend(
                serde_json::from_str::<serde_json::Value>(&shard)?["status"]["leader"]["store"].as_u64(),
            );
        }
        let count = |status: &StoreStatus| leaders.iter().filter(|id| **id == store_id(status)).count();
        Ok(self.status().await?.iter().map(count).collect())
    }

    /// Returns the sum of a statistic over all stores, as of their last reports.
    pub async fn total(&self, field: fn(StoreStats) -> u64) -> Result<u64> {
        Ok(self.status().await?.iter().filter_map(|store| store.stats).map(field).sum())
    }

    /// Waits until flushes, compaction and garbage collection write nothing more. Returns false if the time ends first.
    pub async fn wait_still(&self, patience: Duration) -> Result<bool> {
        let (since, mut before) = (Instant::now(), None);
        while since.elapsed() < patience {
            let now = self.total(|stats| stats.log_bytes + stats.index_bytes + stats.relocated_bytes).await?;
            if before.replace(now) == Some(now) {
                return Ok(true);
            }
            tokio::time::sleep(STILL).await;
        }
        Ok(false)
    }

    /// Waits until cluster control has spread the leaders.
    pub async fn wait_balanced(&self) -> Result<()> {
        let (since, mut before) = (Instant::now(), Vec::new());
        loop {
            let leaders: Vec<u64> = self.status().await?.iter().map(|status| status.leaders).collect();
            if leaders == before || since.elapsed() > BALANCE_PATIENCE {
                say(format_args!("the stores lead {leaders:?} shards"));
                return Ok(());
            }
            before = leaders;
            tokio::time::sleep(BALANCE_INTERVAL).await;
        }
    }
}

pub fn store_id(status: &StoreStatus) -> u64 {
    status.store.as_ref().map_or(0, |store| store.store_id)
}
