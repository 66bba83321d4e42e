//! Eight stores, each alone in its StoreCluster with one table of one copy: NebulaGraph has one node, and a store has one
//! index for all its tables.

use super::CASE;
use super::mode::{MIB, Mode};
use crate::case::{Failure, ask_until, say};
use crate::harness::{self, Cluster, HarnessError, Role};
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use undb_load::graph::{Direct, Doubt, Mix, Plan, Query, Question, Returns, Social, check, measure};
use undb_proto::v1::{CompactionPhase, IndexOutline, StoreStats, StoreStatus};
use undb_sdk::{Admin, Client, Options, Timeouts};

/// Names, and thresholds in bytes. Without one the engine is `lsm`: the same index, with every value in it.
pub const SEPARATIONS: [(&str, Option<u64>); SIDES] =
    [("100 B", Some(100)), ("4 KB", Some(4096)), ("not", None), ("not (control)", None)];
/// Stores of one data set.
pub const SIDES: usize = 4;
/// The one that the others are compared with.
pub const BASE: usize = 2;
/// Its twin: what this one seems to gain is the error of the method.
pub const CONTROL: usize = 3;
const MIXES: [Mix; 2] = [Mix::Data2, Mix::Data1];
/// Not that of the run: one that goes on must find the same network.
const SEED: u64 = 1;
const SHARDS: u32 = 4;
const COMPACTIONS_MAX: usize = 5;
const HEARTBEAT: Duration = Duration::from_millis(200);
const PATIENCE: Duration = Duration::from_secs(180);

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

/// A store after its load.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Shape {
    pub mix: String,
    pub separation: String,
    pub load_per_s: f64,
    pub written_bytes: u64,
    pub live_bytes: u64,
    /// As the load has left it.
    pub loaded: Files,
    /// As it is measured.
    pub compacted: Files,
}

/// Of an index.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Files {
    pub bytes: u64,
    pub len: u64,
    pub runs: u64,
}

impl From<IndexOutline> for Files {
    fn from(index: IndexOutline) -> Self {
        Self { bytes: index.bytes, len: index.files, runs: index.runs }
    }
}

pub struct Stage {
    cluster: Cluster,
    admin: Admin,
    /// In the order of `MIXES` and `SEPARATIONS`.
    sides: Vec<Side>,
    mode: Mode,
}

impl Stage {
    pub async fn start(persons: u64) -> Result<Stage, Failure> {
        let all: Vec<Kind> =
            MIXES.iter().flat_map(|mix| (0..SIDES).map(move |place| (*mix, place))).collect();
        let prepare = |role: &mut Role| {
            if let Some(number) = role.name.strip_prefix("store-").and_then(|n| n.parse::<usize>().ok()) {
                let (name, threshold) = (name(all[number - 1]), threshold_of(all[number - 1]));
                role.config +=
                    &format!("store_cluster = {name:?}\nheartbeat_ms = {}\n", HEARTBEAT.as_millis());
                role.config += &Mode::Writing.settings(threshold, persons, 0);
            } else if role.role == "control" {
                role.config += "split_bytes = 0\nsplit_requests_per_s = 0\nmerge_after_ms = 0\n";
            }
            Ok(())
        };
        let classes: Vec<String> = all.iter().map(|kind| store_cluster(*kind)).collect();
        let shape = harness::Shape { members: 1, stores: 8, tokens: None, descriptors: None };
        let cluster = Cluster::start_in_classes(shape, &classes, prepare).await?;
        // A request that is sent again for being slow would be measured twice.
        let timeouts =
            Timeouts { read: PATIENCE, write: PATIENCE, attempt: PATIENCE / 6, ..Timeouts::default() };
        let options = Options::new([cluster.endpoint()]).timeouts(timeouts);
        let admin = Admin::new(&options).map_err(HarnessError::client("reaching the admin API"))?;
        let opened = all.iter().zip(1..).map(|(kind, number)| open(&options, *kind, persons, number));
        let sides = try_join_all(opened).await?;
        Ok(Stage { cluster, admin, sides, mode: Mode::Writing })
    }

    pub fn sides(&self, mix: Mix) -> &[Side; SIDES] {
        &self.sides.as_chunks::<SIDES>().0[usize::from(mix != MIXES[0])]
    }

    pub fn end<T>(self, found: Result<T, Failure>) -> Result<T, Failure> {
        self.cluster.end(CASE, found)
    }

    /// One after the other.
    pub async fn load(&mut self) -> Result<Vec<Shape>, Failure> {
        let mut rates = Vec::new();
        for side in &self.sides {
            let began = Instant::now();
            let rows = side.graph.load(side.social, Arc::new(|_, _, _| {})).await;
            let rows = rows.map_err(|error| Failure::Found(format!("loading {}: {error}", side.name)))?;
            rates.push(rows as f64 / began.elapsed().as_secs_f64());
            say(CASE, format_args!("{}: {rows} vertices and edges in {:.1?}", side.name, began.elapsed()));
        }
        // Counters begin anew with a restart.
        let loaded = self.settle().await?;
        self.enter(Mode::Page).await?;
        let (stats, compacted) = (self.stats().await?, self.indexes().await?);
        let mut shapes = Vec::new();
        for (nth, side) in self.sides.iter_mut().enumerate() {
            side.live_bytes = stats[nth].live_bytes;
            shapes.push(Shape {
                mix: format!("{:?}", side.social.mix),
                separation: SEPARATIONS[nth % SIDES].0.into(),
                load_per_s: rates[nth],
                written_bytes: written(&loaded[nth]),
                live_bytes: side.live_bytes,
                loaded: loaded[nth].index.unwrap_or_default().into(),
                compacted: compacted[nth].into(),
            });
        }
        let is_apart =
            |shape: &Shape| 2 * shape.compacted.bytes <= shapes[BASE].compacted.bytes && shape.live_bytes > 0;
        if !shapes[..BASE].iter().all(is_apart) {
            return Err(Failure::Found(format!(
                "large values are not where the tables would say: {shapes:?}"
            )));
        }
        Ok(shapes)
    }

    /// Restarts the stores with other settings, which empties their caches.
    pub async fn enter(&mut self, mode: Mode) -> Result<(), Failure> {
        if self.mode == mode {
            return Ok(());
        }
        let began = Instant::now();
        self.mode = mode;
        self.restart().await?;
        self.prepare().await?;
        say(
            CASE,
            format_args!("{}: restarted, compacted and warm after {:.1?}", mode.name(), began.elapsed()),
        );
        Ok(())
    }

    /// Gives all indexes the same shape: else the tables would show which store happens to have fewer sorted runs.
    pub async fn prepare(&self) -> Result<(), Failure> {
        // Garbage collection may begin at any time, and leaves the new places of values in the memtable.
        for _ in 0..COMPACTIONS_MAX {
            self.settle().await?;
            try_join_all(self.store_ids().await?.into_iter().map(|id| compact(&self.admin, id))).await?;
            if self.is_compacted().await? {
                self.warm().await;
                return Ok(());
            }
        }
        Err(Failure::Found(format!("the indexes do not stay compacted: {:?}", self.indexes().await?)))
    }

    /// Each index is one sorted run, with next to nothing in memory.
    pub async fn is_compacted(&self) -> Result<bool, Failure> {
        Ok(self.indexes().await?.iter().all(|index| index.runs == 1 && index.memtable_bytes < MIB / 8))
    }

    async fn restart(&mut self) -> Result<(), Failure> {
        let (mode, dir) = (self.mode, self.cluster.dir().to_owned());
        for side in &mut self.sides {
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

    /// NebulaGraph's machine has more memory than data. Ours may take back pages that were not used for a while.
    pub fn fill_page_cache(&self) {
        if matches!(self.mode, Mode::Page | Mode::Block) {
            let measured = self.sides(Mix::Data2).iter();
            measured.for_each(|side| read_through(&self.cluster.dir().join(&side.process)));
        }
    }

    /// NebulaGraph's caches are full.
    async fn warm(&self) {
        self.fill_page_cache();
        for side in &self.sides {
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
            for side in &self.sides {
                let doubts = check(&self.admin, &side.name).await.map_err(|error| error.to_string())?;
                let ends_by_itself =
                    |doubt: &&Doubt| !matches!(doubt, Doubt::InMemory { .. } | Doubt::Runs { .. });
                if let Some(doubt) = doubts.iter().find(ends_by_itself) {
                    return Err(doubt.to_string());
                }
            }
            let after = self.stats().await.map_err(|failure| failure.to_string())?;
            if work(&before) == work(&after) { Ok(after) } else { Err("stores still write".to_owned()) }
        };
        ask_until("the stores to rest", PATIENCE, Duration::from_millis(20), ask).await
    }

    pub async fn written_bytes(&self, mix: Mix) -> Result<[u64; SIDES], Failure> {
        let (stats, first) = (self.stats().await?, SIDES * usize::from(mix != MIXES[0]));
        Ok(std::array::from_fn(|side| written(&stats[first + side])))
    }

    /// Of all sides, as of now.
    async fn indexes(&self) -> Result<Vec<IndexOutline>, Failure> {
        let asked = self.store_ids().await?.into_iter().map(|id| self.admin.compaction(id));
        let answers = try_join_all(asked).await.map_err(HarnessError::client("asking for the indexes"))?;
        Ok(answers.into_iter().map(|answer| answer.index.unwrap_or_default()).collect())
    }

    /// Of all sides, as of their last heartbeats.
    async fn stats(&self) -> Result<Vec<StoreStats>, Failure> {
        Ok(self.stores().await?.into_iter().map(|status| status.stats.unwrap_or_default()).collect())
    }

    async fn store_ids(&self) -> Result<Vec<u64>, Failure> {
        Ok(self.stores().await?.into_iter().map(|status| status.store.unwrap_or_default().store_id).collect())
    }

    async fn stores(&self) -> Result<Vec<StoreStatus>, Failure> {
        let status = self.admin.status().await.map_err(HarnessError::client("asking for the status"))?;
        let of = |side: &Side| {
            let mut stores = status.stores.iter();
            let store =
                stores.find(|one| one.store.as_ref().is_some_and(|store| store.store_cluster == side.name));
            store.cloned().unwrap_or_default()
        };
        Ok(self.sides.iter().map(of).collect())
    }
}

/// As `undb compact store` does.
async fn compact(admin: &Admin, id: u64) -> Result<(), Failure> {
    admin.compact_store(id).await.map_err(HarnessError::client("asking for a compaction"))?;
    ask_until(&format!("store {id} to compact"), PATIENCE, Duration::from_millis(100), async || {
        let answer = admin.compaction(id).await.map_err(|error| error.to_string())?;
        if answer.phase() == CompactionPhase::CompactionDone { Ok(()) } else { Err(format!("{answer:?}")) }
    })
    .await
}

/// A data set and a place in `SEPARATIONS`.
type Kind = (Mix, usize);

fn threshold_of((_, place): Kind) -> Option<u64> {
    SEPARATIONS[place].1
}

fn name(kind: Kind) -> String {
    let lsm = if kind.1 == CONTROL { "control" } else { "lsm" };
    format!("{:?}-{}", kind.0, threshold_of(kind).map_or(lsm.into(), |bytes| bytes.to_string()))
        .to_lowercase()
}

fn object(kind: &str, name: &str, spec: Value) -> String {
    json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec})
        .to_string()
}

fn store_cluster(kind: Kind) -> String {
    let engine = match threshold_of(kind) {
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
        threshold: threshold_of(kind),
        process,
        process_id: 0,
        live_bytes: 0,
    })
}

fn written(stats: &StoreStats) -> u64 {
    stats.log_bytes + stats.index_bytes + stats.relocated_bytes + stats.other_bytes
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
