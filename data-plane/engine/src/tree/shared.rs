//! What the trees of one store share.

use super::caches::CacheSizes;
use super::index::StoreIndex;
use super::values::Values;
use crate::error::{EngineError, Result};
use crate::gc::data_file::{DataHead, DataWriter, data_path};
use crate::gc::pins::Pins;
use crate::manifest::{DataRecord, Manifest, TreeRecord};
use crate::options::EngineOptions;
use crate::store_log::StoreLog;
use parking_lot::Mutex;
use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use undb_types::GroupId;
use undb_vfs::{Fs, is_unreadable, write_file_twice};

/// What the trees of one store share.
pub struct Shared {
    /// The file system.
    pub fs: Arc<dyn Fs>,
    /// The engine's directory.
    pub dir: PathBuf,
    /// Settings, as it was opened.
    pub options: EngineOptions,
    /// That of the settings, until it is changed.
    pub memtable_bytes: AtomicU64,
    /// As the settings have them, and as they are. Held while they are changed; taken alone.
    pub(super) cache_sizes: Mutex<(CacheSizes, CacheSizes)>,
    /// The store's log.
    pub log: StoreLog,
    /// Values by pointer.
    pub values: Values,
    /// The index of all trees but those of sled.
    pub index: Arc<StoreIndex>,
    /// Who may still read old pointers.
    pub pins: Pins,
    /// Data files whose pointers are not all in their tree yet; lock rank: behind the manifest's, never across I/O.
    unfinished: Mutex<BTreeSet<u64>>,
    /// What there is; lock rank: before the locks of trees and of the index.
    manifest: Mutex<Manifest>,
    /// Of its data files. That lock is held over syncs, and a heartbeat must not wait for those.
    data_bytes: AtomicU64,
    /// Directories that nobody names any more, with their last users.
    doomed: Mutex<Vec<Doomed>>,
    /// The open trees that have turned out to be damaged, so that nobody needs to ask thousands. Leaf lock.
    pub suspects: Arc<Mutex<BTreeSet<GroupId>>>,
    /// Why nothing may be written any more.
    poison: Mutex<Option<String>>,
}

impl Shared {
    /// Over an engine directory whose manifest was read. Opens the index, or makes it.
    pub fn open(
        fs: Arc<dyn Fs>,
        dir: &Path,
        log: StoreLog,
        options: EngineOptions,
        manifest: Manifest,
    ) -> Result<Arc<Shared>> {
        let data_dir = dir.join(DATA_DIR);
        let indexed = manifest.trees.values().filter(|tree| tree.kind.is_indexed());
        let live = indexed.map(|tree| tree.generation).collect();
        Ok(Arc::new(Shared {
            values: Values::new(Arc::clone(&fs), log.clone(), &data_dir, &options),
            index: Arc::new(StoreIndex::open(&fs, dir, &options, live, manifest.has_splits)?),
            fs,
            dir: dir.into(),
            memtable_bytes: options.memtable_bytes.into(),
            cache_sizes: Mutex::new((CacheSizes::of(&options), CacheSizes::of(&options))),
            options,
            log,
            pins: Pins::default(),
            unfinished: Mutex::default(),
            data_bytes: data_bytes(&manifest).into(),
            manifest: Mutex::new(manifest),
            doomed: Mutex::default(),
            suspects: Arc::default(),
            poison: Mutex::default(),
        }))
    }

    /// Where data files lie.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.join(DATA_DIR)
    }

    /// Where a generation of a tree lies.
    pub fn tree_dir(&self, group: GroupId, generation: u64) -> PathBuf {
        self.dir.join(TREES_DIR).join(tree_name(group, generation))
    }

    /// A copy of the manifest.
    pub fn manifest(&self) -> Manifest {
        self.manifest.lock().clone()
    }

    /// The manifest's record of a tree.
    pub fn tree_record(&self, group: GroupId) -> Option<TreeRecord> {
        self.manifest.lock().trees.get(&group).copied()
    }

    /// All data files that exist now have a lower id.
    pub fn next_data_id(&self) -> u64 {
        self.manifest.lock().next_data_id
    }

    /// Bytes of all data files.
    pub fn data_bytes(&self) -> u64 {
        self.data_bytes.load(Ordering::Relaxed)
    }

    /// Changes the manifest durably, or not at all.
    pub fn change_manifest(&self, change: impl FnOnce(&mut Manifest)) -> Result<()> {
        self.check_poison()?;
        let mut manifest = self.manifest.lock();
        let mut next = manifest.clone();
        change(&mut next);
        let written = write_file_twice(&*self.fs, &self.dir.join(MANIFEST_FILE), &next.encode());
        if let Err(source) = written {
            // What is on disk is not known now: the rename may have happened and its sync failed.
            return Err(self.poison_unless_full(EngineError::io("write the manifest", source)));
        }
        self.data_bytes.store(data_bytes(&next), Ordering::Relaxed);
        *manifest = next;
        Ok(())
    }

    /// IMPORTANT: before the first split. Builds that know no shares would delete an heir's keys with its parent.
    pub fn note_splits(&self) -> Result<()> {
        let is_noted = self.manifest.lock().has_splits;
        if is_noted { Ok(()) } else { self.change_manifest(|manifest| manifest.has_splits = true) }
    }

    /// True when a tree may point to records that were written for another one.
    pub fn may_have_inherited(&self, group: GroupId) -> bool {
        let generation = self.manifest.lock().trees.get(&group).map(|tree| tree.generation);
        generation.is_some_and(|generation| self.index.may_have_inherited(generation))
    }

    /// A number for a tree's content that no other will ever have, whenever the power fails: what is written under it before
    /// the manifest names it may be found again.
    pub fn reserve_generation(&self) -> Result<u64> {
        let mut reserved = 0;
        self.change_manifest(|manifest| {
            reserved = manifest.next_generation;
            manifest.next_generation += 1;
        })?;
        Ok(reserved)
    }

    /// A number for a tree that was never used. Nothing may be written under it before the manifest names it, but for a
    /// directory.
    pub fn next_generation(&self) -> u64 {
        let mut manifest = self.manifest.lock();
        let generation = manifest.next_generation;
        manifest.next_generation += 1;
        generation
    }

    /// The data files, and which of them are protected because pointers into them are still to come.
    ///
    /// IMPORTANT: one moment for both. Read one after the other, a file that is committed in between looks like
    /// one that is finished and that nobody points into: garbage collection would delete values just installed.
    pub fn data_files(&self) -> (BTreeMap<u64, DataRecord>, BTreeSet<u64>) {
        let manifest = self.manifest.lock();
        let unfinished = self.unfinished.lock();
        (manifest.data.clone(), unfinished.clone())
    }

    /// Begins a data file. It is protected from deletion until `finished`.
    pub fn create_data(&self, head: impl FnOnce(u64) -> DataHead) -> Result<(u64, DataWriter)> {
        let id = {
            let mut manifest = self.manifest.lock();
            let id = manifest.next_data_id;
            manifest.next_data_id += 1;
            id
        };
        self.unfinished.lock().insert(id);
        match DataWriter::create(&*self.fs, &self.data_dir(), head(id)) {
            Ok(writer) => Ok((id, writer)),
            Err(error) => {
                self.finished([id]);
                Err(error)
            }
        }
    }

    /// Protects data files of an earlier process from deletion until `finished`. Returns false if one of them is gone.
    pub fn protect(&self, ids: &[u64]) -> bool {
        let manifest = self.manifest.lock();
        self.unfinished.lock().extend(ids);
        ids.iter().all(|id| manifest.data.contains_key(id))
    }

    /// Makes written data files durable under their names, and known.
    pub fn commit_data(&self, files: &[(u64, DataRecord)], also: impl FnOnce(&mut Manifest)) -> Result<()> {
        if !files.is_empty() {
            let synced = self.fs.sync_dir(&self.data_dir());
            synced.map_err(|e| self.poison_unless_full(EngineError::io("sync the data directory", e)))?;
        }
        self.change_manifest(|manifest| {
            manifest.data.extend(files.iter().copied());
            also(manifest);
        })
    }

    /// Makes the manifest name another content of a tree, with the data files that came for it.
    pub fn switch(&self, Switch { group, from, to }: Switch, files: &[(u64, DataRecord)]) -> Result<()> {
        let mut is_named = false;
        self.commit_data(files, |manifest| {
            // IMPORTANT: not if the tree was dropped. Another one may have taken its place, and keeps what it has.
            let record = manifest.trees.get_mut(&group).filter(|record| record.generation == from);
            if let Some(record) = record {
                record.generation = to;
                is_named = true;
            }
        })?;
        if is_named { Ok(()) } else { Err(EngineError::Gone(group)) }
    }

    /// Ends the protection of data files: the pointers into them are in their tree, or whoever wrote them failed.
    /// What was never committed is deleted at once, so that failures that repeat do not fill the disk.
    pub fn finished(&self, ids: impl IntoIterator<Item = u64>) {
        for id in ids {
            let committed = self.manifest.lock().data.contains_key(&id);
            // IMPORTANT: after a failed switch the manifest on disk may be the new one, which names the file.
            if !committed && self.check_poison().is_ok() {
                self.discard(id);
            }
            self.unfinished.lock().remove(&id);
        }
    }

    fn discard(&self, id: u64) {
        match self.fs.remove_file(&data_path(&self.data_dir(), id)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                tracing::warn!(id, %error, "failed to delete an abandoned data file; it is removed at the \
                                            next start");
            }
            _ => {}
        }
    }

    /// A tree directory that the manifest does not name any more: deleted once `user` is gone.
    pub fn doom(&self, dir: PathBuf, user: Weak<dyn Any + Send + Sync>) {
        self.doomed.lock().push(Doomed { dir, user });
    }

    /// The directory of a tree that could not be made: nobody uses it.
    pub fn doom_unused(&self, dir: PathBuf) {
        self.doom(dir, Weak::<()>::new() as _);
    }

    /// Deletes the doomed directories that nobody uses, by way of the trash. Returns how many wait.
    pub fn sweep_doomed(&self) -> Result<usize> {
        // IMPORTANT: after a failed switch nobody knows which generation the manifest on disk names. The next open
        // reads it, and deletes the other.
        self.check_poison()?;
        let (free, waiting): (Vec<_>, Vec<_>) =
            std::mem::take(&mut *self.doomed.lock()).into_iter().partition(|d| d.user.strong_count() == 0);
        let count = waiting.len();
        self.doomed.lock().extend(waiting);
        for doomed in free {
            trash(&*self.fs, &self.dir, &doomed.dir)?;
        }
        Ok(count)
    }

    /// Refuses when poisoned.
    pub fn check_poison(&self) -> Result<()> {
        match &*self.poison.lock() {
            Some(reason) => Err(EngineError::Poisoned(reason.clone())),
            None => Ok(()),
        }
    }

    /// Poisons the engine, except for want of space: any other error leaves the disk in a state that is not known.
    pub fn poison_unless_full(&self, error: EngineError) -> EngineError {
        if !matches!(error, EngineError::DiskFull { .. } | EngineError::Poisoned(_)) {
            let mut poison = self.poison.lock();
            if poison.is_none() {
                tracing::error!(error = %error, "engine poisoned");
                *poison = Some(error.to_string());
            }
        }
        error
    }
}

fn data_bytes(manifest: &Manifest) -> u64 {
    manifest.data.values().map(|file| file.bytes).sum()
}

/// Which content of a tree takes the place of which.
pub struct Switch {
    /// Whose.
    pub group: GroupId,
    /// The number of the old one.
    pub from: u64,
    /// That of the new one.
    pub to: u64,
}

struct Doomed {
    dir: PathBuf,
    user: Weak<dyn Any + Send + Sync>,
}

/// What went wrong with the tree in `dir`. A file that is gone, or that the disk does not give any more, is damage of the tree;
/// all else may pass.
pub fn damage(dir: &Path, error: EngineError) -> EngineError {
    match error {
        EngineError::Io { what, source }
            if source.kind() == std::io::ErrorKind::NotFound || is_unreadable(&source) =>
        {
            EngineError::corrupt(dir.display().to_string(), format!("{what}: {source}"))
        }
        other => other,
    }
}

/// Trees that are worked on at the same time when a store starts. Each waits for the disk.
const WORKERS_MAX: usize = 16;

/// Does the same work for many trees. The first failure ends it: the store does not start, so the others need not either.
pub fn side_by_side<T: Send, R: Send>(items: Vec<T>, work: impl Fn(T) -> Result<R> + Sync) -> Result<Vec<R>> {
    let workers = WORKERS_MAX.min(items.len());
    let (waiting, done, failure) = (Mutex::new(items), Mutex::new(Vec::new()), Mutex::new(None));
    let next = || waiting.lock().pop();
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                while let Some(item) = next() {
                    match work(item) {
                        Ok(result) => done.lock().push(result),
                        Err(error) => {
                            waiting.lock().clear();
                            failure.lock().get_or_insert(error);
                        }
                    }
                }
            });
        }
    });
    match failure.into_inner() {
        Some(error) => Err(error),
        None => Ok(done.into_inner()),
    }
}

/// Holds the index of all trees but those of sled.
pub const INDEX_DIR: &str = "index";
/// Holds the data files.
pub const DATA_DIR: &str = "data";
/// Moves a directory to the trash and deletes it there. Whatever is left by a crash is deleted at open.
pub fn trash(fs: &dyn Fs, engine_dir: &Path, dir: &Path) -> Result<()> {
    let failed = |e| EngineError::io("delete a tree", e);
    let Some(name) = dir.file_name() else { return Ok(()) };
    if !fs.exists(dir).map_err(failed)? {
        return Ok(());
    }
    let target = engine_dir.join(TRASH_DIR).join(name);
    if fs.exists(&target).map_err(failed)? {
        fs.remove_dir_all(&target).map_err(failed)?;
    }
    fs.rename(dir, &target).map_err(failed)?;
    fs.remove_dir_all(&target).map_err(failed)
}

/// Holds one directory per tree and generation, of sled trees only, and [`TOTALS_DIR`].
pub const TREES_DIR: &str = "trees";
/// Holds the checkpoint of the store's live bytes (`index/totals_file.rs`).
pub const TOTALS_DIR: &str = "totals";
/// Holds what waits to be deleted.
pub const TRASH_DIR: &str = "trash";
/// The manifest.
pub const MANIFEST_FILE: &str = "MANIFEST";

/// The directory name of a tree's generation.
pub fn tree_name(group: GroupId, generation: u64) -> String {
    format!("{}-{}-{generation}", group.shard, group.replica)
}

/// The generation in such a name.
pub fn parse_generation(name: &str) -> Option<u64> {
    name.rsplit_once('-')?.1.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_log::{Log, LogOptions};
    use undb_vfs::OsFs;

    #[test]
    fn a_file_that_is_committed_while_files_are_listed_is_listed_as_protected() {
        let root = tempfile::tempdir().expect("dir");
        let fs: Arc<dyn Fs> = Arc::new(OsFs::default());
        let options = LogOptions { segment_bytes: 1 << 16, preallocate: false, ..LogOptions::default() };
        let log = Log::open(Arc::clone(&fs), &root.path().join("log"), options).expect("log");
        let manifest = Manifest::default();
        let (options, log) = (EngineOptions::default(), StoreLog::new(log));
        let shared = Shared::open(fs, root.path(), log, options, manifest.clone()).expect("opens");
        let mut manifest = shared.manifest.lock();
        let (data, unfinished) = std::thread::scope(|scope| {
            let (begun, begins) = std::sync::mpsc::channel();
            let shared = &shared;
            let listing = scope.spawn(move || {
                begun.send(()).expect("somebody waits");
                shared.data_files()
            });
            begins.recv().expect("it begins");
            // It stands at the manifest now, or will: an install commits a file before it gets there.
            for _ in 0..1000 {
                std::thread::yield_now();
            }
            shared.unfinished.lock().insert(7);
            manifest.data.insert(7, DataRecord { bytes: 1, record_bytes: 1, created_ms: 0, class: 0 });
            drop(manifest);
            listing.join().expect("lists")
        });
        assert!(data.contains_key(&7) && unfinished.contains(&7));
    }
}
