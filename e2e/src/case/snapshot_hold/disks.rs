//! Measures what the snapshot costs the stores that had the table when it opened, by their metrics and by their files.

use super::{Result, SOURCE_STORES, VALUE_BYTES, WRITTEN, ensure, eventually};
use crate::case::Failure;
use crate::harness::{Cluster, HarnessError, Process};
use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub const MIB: u64 = 1 << 20;
/// A store learns that a file is newer than a snapshot at its next step of garbage collection. It may therefore also retain the
/// few log segments that begin before that step.
const SLACK_BYTES: u64 = 4 * MIB;
/// What a store needs without any snapshot: the values, the garbage that its cap allows, the copies of one step of garbage collection,
/// and the tail of the log.
const WORKING_BYTES: u64 = 4 * WRITTEN.end * VALUE_BYTES as u64;

const RETAINED: &str = "undb_store_gc_retained_bytes";
const SNAPSHOTS: &str = "undb_store_snapshots";
/// The bytes that a store has logged, that its garbage collection has moved, and that it has deleted.
const TRAFFIC: [&str; 3] =
    ["undb_log_payload_bytes_total", "undb_store_gc_moved_bytes_total", "undb_store_gc_deleted_bytes_total"];

/// The size of a store's files, without the log's constant reserve.
#[derive(Default)]
struct Usage {
    bytes: u64,
    /// The part that is in deleted log segments, which wait to be used again.
    spare_bytes: u64,
}

impl Usage {
    fn add(&mut self, dir: &Path) -> std::io::Result<()> {
        for entry in std::fs::read_dir(dir)?.flatten() {
            // The file may have been deleted since it was listed.
            let (path, Ok(file)) = (entry.path(), entry.metadata()) else { continue };
            if file.is_dir() {
                self.add(&path).or_else(|error| if path.exists() { Err(error) } else { Ok(()) })?;
            } else if !path.ends_with("log/reserve") {
                let bytes = file.len().max(file.blocks() * 512);
                self.bytes += bytes;
                self.spare_bytes += if path.extension().is_some_and(|it| it == "spare") { bytes } else { 0 };
            }
        }
        Ok(())
    }

    fn of(dir: &Path) -> Result<Self> {
        let mut usage = Self::default();
        for part in ["log", "engine"] {
            usage.add(&dir.join(part)).map_err(HarnessError::io("measuring a store's files"))?;
        }
        Ok(usage)
    }

    fn used_bytes(&self) -> u64 {
        self.bytes - self.spare_bytes
    }
}

struct Store<'a> {
    process: &'a Process,
    dir: PathBuf,
    opening_bytes: u64,
    opening_traffic: [u64; 3],
    retained_bytes_max: u64,
    disk_bytes_max: u64,
}

pub struct Disks<'a> {
    cluster: &'a Cluster,
    stores: Vec<Store<'a>>,
}

async fn metric(store: &Process, name: &str) -> Result<u64> {
    Ok(store.counter(name).await.ok_or_else(|| store.failed(&format!("does not report {name}")))?)
}

async fn traffic(store: &Process) -> Result<[u64; 3]> {
    let mut bytes = [0; 3];
    for (bytes, name) in bytes.iter_mut().zip(TRAFFIC) {
        *bytes = metric(store, name).await?;
    }
    Ok(bytes)
}

impl<'a> Disks<'a> {
    /// Call it after the snapshot has opened, and before the next write.
    pub async fn at_opening(cluster: &'a Cluster) -> Result<Self> {
        let mut stores = Vec::new();
        for process in cluster.iter().filter(|process| SOURCE_STORES.contains(&process.name.as_str())) {
            let dir = cluster.dir().join(&process.name);
            let (opening_bytes, opening_traffic) = (Usage::of(&dir)?.used_bytes(), traffic(process).await?);
            stores.push(Store {
                process,
                dir,
                opening_bytes,
                opening_traffic,
                retained_bytes_max: 0,
                disk_bytes_max: 0,
            });
        }
        Ok(Self { cluster, stores })
    }

    /// Checks the bounds.
    pub async fn check(&mut self) -> Result {
        for store in &mut self.stores {
            let (process, had) = (store.process, store.opening_bytes);
            let retained = metric(process, RETAINED).await?;
            let disk = Usage::of(&store.dir)?.bytes;
            ensure(retained <= had + SLACK_BYTES && disk <= had + WORKING_BYTES, || {
                format!(
                    "{} had {had} bytes when the snapshot opened and needs up to {WORKING_BYTES} for its work, but it retains \
                     {retained} and has {disk}",
                    process.name
                )
            })?;
            store.retained_bytes_max = store.retained_bytes_max.max(retained);
            store.disk_bytes_max = store.disk_bytes_max.max(disk);
        }
        Ok(())
    }

    /// Fails unless the bounds were put to the test: a store that retains files has logged more than it had, and has collected garbage.
    pub async fn describe_collection(&self) -> Result<String> {
        let store = self.stores.iter().max_by_key(|store| store.retained_bytes_max);
        let store = store.filter(|store| store.retained_bytes_max > 0);
        let store = store.ok_or_else(|| Failure::Found(format!("{RETAINED} has always been 0")))?;
        let now = traffic(store.process).await?;
        let [logged, moved, deleted] = [0, 1, 2].map(|at| now[at].saturating_sub(store.opening_traffic[at]));
        let text = format!(
            "{} logged {} MiB, and its garbage collection moved {} MiB and deleted {} MiB",
            store.process.name,
            logged / MIB,
            moved / MIB,
            deleted / MIB
        );
        ensure(logged > store.opening_bytes && moved > 0 && deleted > 0, || {
            format!("too little has happened: {text}")
        })?;
        Ok(text)
    }

    /// Runs `close`, and waits until the files that the stores retained are gone. Returns their size.
    pub async fn await_release(&self, close: impl Future<Output = Result<(), HarnessError>>) -> Result<u64> {
        let mut before = Vec::new();
        for store in &self.stores {
            before.push((metric(store.process, RETAINED).await?, Usage::of(&store.dir)?.used_bytes()));
        }
        close.await?;
        self.await_snapshots(false).await?;
        for (store, &(retained, used)) in self.stores.iter().zip(&before) {
            let what =
                format!("{} to free the {retained} of its {used} bytes that it retained", store.process.name);
            eventually(&what, async || {
                let left = metric(store.process, RETAINED).await.map_err(|failure| failure.to_string())?;
                let now = Usage::of(&store.dir).map_err(|failure| failure.to_string())?.used_bytes();
                let is_freed = left == 0 && now + retained <= used + SLACK_BYTES;
                if is_freed { Ok(()) } else { Err(format!("it retains {left} and has {now}")) }
            })
            .await?;
        }
        Ok(before.iter().map(|(retained, _)| retained).sum())
    }

    /// Waits until any store of the cluster reports a snapshot, or until none does.
    pub async fn await_snapshots(&self, wants_some: bool) -> Result {
        let what = if wants_some { "a store to report a snapshot" } else { "the last snapshot to end" };
        eventually(what, async || {
            let mut count = 0;
            for store in self.cluster.iter().filter(|process| process.name.starts_with("store")) {
                count += metric(store, SNAPSHOTS).await.map_err(|failure| failure.to_string())?;
            }
            if (count > 0) == wants_some { Ok(()) } else { Err(format!("{SNAPSHOTS} adds up to {count}")) }
        })
        .await
    }
}

impl fmt::Display for Disks<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mib =
            |field: fn(&Store<'_>) -> u64| Vec::from_iter(self.stores.iter().map(|store| field(store) / MIB));
        write!(
            f,
            "the stores had {:?} MiB at the opening, and since then have retained at most {:?} and used at most {:?}",
            mib(|store| store.opening_bytes),
            mib(|store| store.retained_bytes_max),
            mib(|store| store.disk_bytes_max)
        )
    }
}
