//! Six stores, each alone in its StoreCluster with one table of one copy: the source has one node, and a store has one
//! index for all its tables.

use super::CASE;
use crate::case::{Failure, ask_until, say};
use crate::harness::{self, Cluster, HarnessError, Role};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use undb_bench::graph::{Direct, Doubt, Mix, Plan, Query, Question, Returns, Social, check, measure};
use undb_proto::v1::StoreStats;
use undb_sdk::{Admin, Client, Options, Timeouts};

/// Names, and thresholds in bytes. Without one the engine is `lsm`: the same index, with every value in it.
pub const SEPARATIONS: [(&str, Option<u64>); 3] = [("100 B", Some(100)), ("4 KB", Some(4096)), ("not", None)];
const MIXES: [Mix; 2] = [Mix::Data2, Mix::Data1];
/// Not that of the run: one that goes on must find the same network.
const SEED: u64 = 1;
const SHARDS: u32 = 4;
const RESTARTS_MAX: usize = 3;
const MIB: u64 = 1 << 20;
const HEARTBEAT: Duration = Duration::from_millis(200);
const PATIENCE: Duration = Duration::from_secs(180);

/// How the stores are set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    Page,
    Block,
    Direct,
    /// For loads and inserts.
    Writing,
}

impl Mode {
    pub fn name(self) -> &'static str {
        match self {
            Mode::Page => "page cache",
            Mode::Block => "block cache",
            Mode::Direct => "direct",
            Mode::Writing => "writing",
        }
    }

    /// The end of a store's file. A quarter each of the engine's memory is for blocks, for values, and for a memtable.
    fn settings(self, threshold: Option<u64>, persons: u64, live_bytes: u64) -> String {
        let (cache, memory_bytes, log_cache_bytes) = match self {
            // No engine does without a cache of blocks, but 256 KiB are next to none.
            Mode::Page => ("page", MIB, MIB),
            Mode::Direct => ("direct", MIB, MIB),
            // A third of the data either way: without separation the cache of values stays empty.
            Mode::Block => ("block", live_bytes / 3 * if threshold.is_some() { 2 } else { 4 }, MIB),
            // A memtable is a thirtieth of Data2, so that the index has to compact.
            Mode::Writing => ("block", persons * 10_000, 64 * MIB),
        };
        // Small segments: the one that is written is not read directly, and a small graph would lie all in it.
        format!(
            "\n[engine]\ncache = {cache:?}\nmemory_bytes = {}\n\n[log]\ncache_bytes = {log_cache_bytes}\n\
             segment_bytes = {}\n\n[compare]\ninterval_ms = 0\n",
            memory_bytes.max(MIB),
            8 * MIB
        )
    }
}

/// One store and its table.
pub struct Side {
    /// Of the StoreCluster and of the table.
    pub name: String,
    pub social: Social,
    pub graph: Arc<Direct>,
    threshold: Option<u64>,
    process: String,
    process_id: u32,
    live_bytes: u64,
}

impl Side {
    pub fn plan(&self, question: Question) -> Plan {
        let (warm_up, duration) = (Duration::ZERO, Duration::MAX);
        Plan { social: self.social, question, concurrency: 8, warm_up, duration, draws: 0..1 }
    }

    /// What the kernel has fetched from the disk for its process.
    pub fn read_bytes(&self) -> u64 {
        let counters = std::fs::read_to_string(format!("/proc/{}/io", self.process_id)).unwrap_or_default();
        counters.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse().ok()).unwrap_or(0)
    }
}

/// A store after its load, flushed and compacted.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Shape {
    pub mix: String,
    pub separation: String,
    pub load_per_s: f64,
    pub written_bytes: u64,
    pub live_bytes: u64,
    pub index_bytes: u64,
    pub files: u64,
    pub runs: u64,
}

pub struct Stage {
    cluster: Cluster,
    admin: Admin,
    /// In the order of `MIXES` and `SEPARATIONS`.
    sides: [[Side; 3]; 2],
    mode: Mode,
}

impl Stage {
    pub async fn start(persons: u64) -> Result<Stage, Failure> {
        let all: Vec<_> =
            MIXES.iter().flat_map(|mix| SEPARATIONS.map(|(_, threshold)| (*mix, threshold))).collect();
        let prepare = |role: &mut Role| {
            if let Some(number) = role.name.strip_prefix("store-").and_then(|n| n.parse::<usize>().ok()) {
                let (name, threshold) = (name(all[number - 1]), all[number - 1].1);
                role.config +=
                    &format!("store_cluster = {name:?}\nheartbeat_ms = {}\n", HEARTBEAT.as_millis());
                role.config += &Mode::Writing.settings(threshold, persons, 0);
            } else if role.role == "control" {
                role.config += "split_bytes = 0\nsplit_requests_per_s = 0\nmerge_after_ms = 0\n";
            }
            Ok(())
        };
        let classes: Vec<String> = all.iter().map(|kind| store_cluster(*kind)).collect();
        let shape = harness::Shape { members: 1, stores: 6, tokens: None, descriptors: None };
        let cluster = Cluster::start_in_classes(shape, &classes, prepare).await?;
        // A request that is sent again for being slow would be measured twice.
        let timeouts =
            Timeouts { read: PATIENCE, write: PATIENCE, attempt: PATIENCE / 6, ..Timeouts::default() };
        let options = Options::new([cluster.endpoint()]).timeouts(timeouts);
        let admin = Admin::new(&options).map_err(HarnessError::client("reaching the admin API"))?;
        let side = |nth: usize| open(&options, all[nth], persons, nth + 1);
        let (a, b, c, d, e, f) = tokio::try_join!(side(0), side(1), side(2), side(3), side(4), side(5))?;
        Ok(Stage { cluster, admin, sides: [[a, b, c], [d, e, f]], mode: Mode::Writing })
    }

    pub fn sides(&self, mix: Mix) -> &[Side; 3] {
        &self.sides[usize::from(mix != MIXES[0])]
    }

    pub fn end<T>(self, found: Result<T, Failure>) -> Result<T, Failure> {
        self.cluster.end(CASE, found)
    }

    /// One after the other.
    pub async fn load(&mut self) -> Result<Vec<Shape>, Failure> {
        let mut rates = Vec::new();
        for side in self.sides.as_flattened() {
            let began = Instant::now();
            let rows = side.graph.load(side.social, Arc::new(|_, _, _| {})).await;
            let rows = rows.map_err(|error| Failure::Found(format!("loading {}: {error}", side.name)))?;
            rates.push(rows as f64 / began.elapsed().as_secs_f64());
            say(CASE, format_args!("{}: {rows} vertices and edges in {:.1?}", side.name, began.elapsed()));
        }
        // Counters begin anew with a restart; the memtables are in the index only after it.
        let before = self.settle().await?;
        self.enter(Mode::Page).await?;
        let after = self.stats().await?;
        let mut shapes = Vec::new();
        for (nth, side) in self.sides.as_flattened_mut().iter_mut().enumerate() {
            let index = after[nth].index.unwrap_or_default();
            side.live_bytes = after[nth].live_bytes;
            shapes.push(Shape {
                mix: format!("{:?}", side.social.mix),
                separation: SEPARATIONS[nth % 3].0.into(),
                load_per_s: rates[nth],
                written_bytes: written(&before[nth]),
                live_bytes: side.live_bytes,
                index_bytes: index.bytes,
                files: index.files,
                runs: index.runs,
            });
        }
        if shapes[..2]
            .iter()
            .any(|shape| 2 * shape.index_bytes > shapes[2].index_bytes || shape.live_bytes == 0)
        {
            return Err(Failure::Found(format!(
                "large values are not where the tables would say: {shapes:?}"
            )));
        }
        Ok(shapes)
    }

    /// Restarts the stores with other settings, which flushes their memtables and empties their caches.
    pub async fn enter(&mut self, mode: Mode) -> Result<(), Failure> {
        if self.mode == mode {
            return Ok(());
        }
        let began = Instant::now();
        self.mode = mode;
        // Garbage collection may begin with the restart, and leaves the new places of values in the memtable.
        for _ in 0..RESTARTS_MAX {
            self.restart().await?;
            let stats = self.settle().await?;
            let most = stats.iter().filter_map(|stats| Some(stats.index?.memtable_bytes)).max();
            if most < Some(MIB / 8) {
                break;
            }
            say(CASE, format_args!("{}: a memtable has {} bytes", mode.name(), most.unwrap_or(0)));
        }
        self.warm().await;
        say(CASE, format_args!("{}: restarted and warm after {:.1?}", mode.name(), began.elapsed()));
        Ok(())
    }

    async fn restart(&mut self) -> Result<(), Failure> {
        let (mode, dir) = (self.mode, self.cluster.dir().to_owned());
        for side in self.sides.as_flattened_mut() {
            let path = dir.join(format!("{}.toml", side.process));
            let old = std::fs::read_to_string(&path).map_err(HarnessError::io("reading a configuration"))?;
            let settings = mode.settings(side.threshold, side.social.persons, side.live_bytes);
            let new = format!("{}{settings}", old.split("\n[engine]").next().unwrap_or_default());
            std::fs::write(&path, new).map_err(HarnessError::io("writing a configuration"))?;
            for process in self.cluster.processes().iter_mut().filter(|process| process.name == side.process)
            {
                process.stop().await?;
                process.start()?;
                side.process_id = process.id().unwrap_or_default();
            }
        }
        Ok(self.cluster.wait_ready().await?)
    }

    /// The source's machine has more memory than data, and its caches are full.
    async fn warm(&self) {
        for side in self.sides.as_flattened() {
            if matches!(self.mode, Mode::Page | Mode::Block) {
                read_through(&self.cluster.dir().join(&side.process));
            }
            let is_cached = self.mode == Mode::Block && side.social.mix == Mix::Data2;
            // Without a cache to fill, a few: they make the connection.
            let lens = if is_cached { [3 * side.social.persons, side.social.persons] } else { [2, 2] };
            for (returns, len) in [Returns::Large, Returns::Small].into_iter().zip(lens) {
                let draws = u64::MAX - len..u64::MAX;
                measure(side.graph.clone(), &Plan { draws, ..side.plan(Question::new(Query::Go1, returns)) })
                    .await;
            }
        }
    }

    /// Waits until every shard has a leader, and no store compacts or moves values any more.
    pub async fn settle(&self) -> Result<Vec<StoreStats>, Failure> {
        let work = |stats: &[StoreStats]| -> Vec<_> {
            stats.iter().map(|stats| (stats.index_bytes, stats.relocated_bytes, stats.live_bytes)).collect()
        };
        let ask = async || {
            let before = self.stats().await.map_err(|failure| failure.to_string())?;
            tokio::time::sleep(HEARTBEAT * 3 / 2).await;
            for side in self.sides.as_flattened() {
                let doubts = check(&self.admin, &side.name).await.map_err(|error| error.to_string())?;
                if let Some(doubt) = doubts.iter().find(|doubt| !matches!(doubt, Doubt::InMemory { .. })) {
                    return Err(doubt.to_string());
                }
            }
            let after = self.stats().await.map_err(|failure| failure.to_string())?;
            if work(&before) == work(&after) { Ok(after) } else { Err("stores still write".to_owned()) }
        };
        ask_until("the stores to rest", PATIENCE, Duration::from_millis(20), ask).await
    }

    pub async fn written_bytes(&self, mix: Mix) -> Result<[u64; 3], Failure> {
        let (stats, first) = (self.stats().await?, 3 * usize::from(mix != MIXES[0]));
        Ok(std::array::from_fn(|side| written(&stats[first + side])))
    }

    /// Of all sides, as of their last heartbeats.
    async fn stats(&self) -> Result<Vec<StoreStats>, Failure> {
        let status = self.admin.status().await.map_err(HarnessError::client("asking for the status"))?;
        let of = |side: &Side| {
            let mut stores = status.stores.iter();
            let store =
                stores.find(|one| one.store.as_ref().is_some_and(|store| store.store_cluster == side.name));
            store.and_then(|store| store.stats).unwrap_or_default()
        };
        Ok(self.sides.as_flattened().iter().map(of).collect())
    }
}

/// A data set and a threshold.
type Kind = (Mix, Option<u64>);

fn name((mix, threshold): Kind) -> String {
    format!("{mix:?}-{}", threshold.map_or("lsm".into(), |bytes| bytes.to_string())).to_lowercase()
}

fn object(kind: &str, name: &str, spec: Value) -> String {
    json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec})
        .to_string()
}

fn store_cluster(kind: Kind) -> String {
    let engine = match kind.1 {
        Some(threshold) => json!({"type": "separated", "separation": {"threshold": threshold}}),
        None => json!({"type": "lsm"}),
    };
    object("StoreCluster", &name(kind), json!({"replicas": 1, "engine": engine}))
}

/// Makes the table of the store with this number.
async fn open(options: &Options, kind: Kind, persons: u64, number: usize) -> Result<Side, Failure> {
    let name = name(kind);
    let partitioning = json!({"type": "hash", "shards": SHARDS});
    let spec = json!({"storeCluster": name, "replication": {"factor": 1}, "partitioning": partitioning});
    harness::apply(options, &object("Table", &name, spec)).await?;
    let graph = ask_until(&format!("table {name}"), PATIENCE, Duration::from_millis(100), async || {
        let table = async { Client::connect(options.clone()).await?.table(&name).await };
        Direct::open(table.await.map_err(|error| error.to_string())?).await.map_err(|error| error.0)
    })
    .await?;
    let (social, process) = (Social { persons, mix: kind.0, seed: SEED }, format!("store-{number}"));
    Ok(Side {
        name,
        social,
        graph: Arc::new(graph),
        threshold: kind.1,
        process,
        process_id: 0,
        live_bytes: 0,
    })
}

/// `other_bytes` has those of the index in it.
fn written(stats: &StoreStats) -> u64 {
    stats.log_bytes + stats.relocated_bytes + stats.other_bytes
}

/// Into the page cache. A file that has gone meanwhile is not missed.
fn read_through(dir: &Path) {
    for path in std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
        if path.is_dir() {
            read_through(&path);
        } else if let Ok(mut file) = std::fs::File::open(&path) {
            let _ = std::io::copy(&mut file, &mut std::io::sink());
        }
    }
}
