//! One engine per store: its directory, its trees, and what they share.
//!
//! ```text
//! engine/ MANIFEST           which trees and data files there are; and a second copy of it
//!         index/             the index of all trees but those of sled (`tree/index/mod.rs`)
//!         trees/<shard>-<replica>-<generation>/   a tree of sled
//!         trees/totals/      the live bytes of each file as of the last flush (`tree/index/totals_file.rs`)
//!         data/<id>.data     values moved out of the log, or received in a snapshot
//!         trash/             directories being deleted
//! ```
//! Opening deletes what the manifest does not name. It opens every tree that it names, because a log segment
//! may go only when *every* tree has been counted. A damaged tree is set aside: the others serve, it is
//! refused, and until it is dropped the files of values that hold records of its group stay, because nobody
//! can say which of them it points to.
//!
//! How they die:
//! - What a tree has in the index, and a sled tree's directory, goes when the manifest names another generation or none,
//!   and its last reader is gone; else at the next open.
//! - A data file that `gc` finds dead goes out of the manifest first, then it is unlinked. Segments of the
//!   log go through `Log::delete_segment`.
//! - What lies in `trash/` goes at once, else at the next open.
//!
//! A failed sync, or an unknown outcome of a flush or of writing the manifest, poisons the whole engine; a
//! full disk does not.

use crate::error::{EngineError, Result};
use crate::gc::data_file::{data_path, parse_data_name};
use crate::gc::{GcState, Heat};
use crate::manifest::{MANIFEST_FORMAT, Manifest, TreeRecord};
pub use crate::options::EngineOptions;
use crate::store_log::StoreLog;
use crate::tree::deleted::ReadCompactionPace;
use crate::tree::health::{Damage, Health};
use crate::tree::index::{Content, convert, prepare};
use crate::tree::separated::IndexTree;
use crate::tree::shared::{
    DATA_DIR, INDEX_DIR, MANIFEST_FILE, Shared, TOTALS_DIR, TRASH_DIR, TREES_DIR, damage, side_by_side,
    trash, tree_name,
};
use crate::tree::sled_tree::SledTree;
use crate::tree::{EngineKind, Tree, create_tree_dir};
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use undb_index::{DamagedTable, LIST_FILE, Outline};
use undb_log::Log;
use undb_log::format::begun_in;
use undb_types::GroupId;
use undb_vfs::{Fs, copy_path, write_file_twice};

/// The engine of one store.
pub struct Engine {
    pub(crate) shared: Arc<Shared>,
    /// Lock rank: never held while a tree is used.
    trees: RwLock<BTreeMap<GroupId, Handle>>,
    /// Those of them that are of sled, which need upkeep one by one. Leaf lock.
    sled: Mutex<BTreeMap<GroupId, Arc<SledTree>>>,
    /// Trees that the manifest names and that could not be read at open, and why. Leaf lock.
    damaged: Mutex<BTreeMap<GroupId, Damage>>,
    /// Serialises creating and dropping of trees; taken before everything else.
    admin: Mutex<()>,
    /// Trees of the index whose callers wait for `admin` to create them, with kind and threshold. Leaf lock.
    wanted: Mutex<BTreeMap<GroupId, (EngineKind, u32)>>,
    /// The log's bytes and the number of changed trees when the log's tail was last found short enough. Leaf lock.
    tail_checked: Mutex<(u64, usize)>,
    /// Held over a compaction that reads have requested; taken before the locks of the index.
    pub(crate) read_compactions: Mutex<ReadCompactionPace>,
    /// Serialises garbage collection; taken before any tree's locks.
    pub(crate) gc: Mutex<GcState>,
    /// Leaf lock.
    pub(crate) heat: Mutex<Heat>,
    /// What may still be written to the disk, as its owner said last.
    pub(crate) free_bytes: AtomicU64,
    /// The size of the dead files that snapshot reads kept in the last step of garbage collection.
    pub(crate) retained_bytes: AtomicU64,
    /// What the log may take of a disk of its own; `u64::MAX`: it has none.
    pub(crate) log_room_bytes: AtomicU64,
}

/// A tree of either make.
#[derive(Clone)]
pub(crate) enum Handle {
    /// `separated` and `lsm`.
    Index(Arc<IndexTree>, EngineKind),
    /// `sled`.
    Sled(Arc<SledTree>),
}

impl Handle {
    /// A tree that was never there.
    fn create(shared: &Arc<Shared>, group: GroupId, record: TreeRecord) -> Result<Handle> {
        if record.kind.is_indexed() {
            return Ok(Handle::over(
                shared,
                group,
                record,
                Content::create(&shared.index, group, record.generation),
            ));
        }
        create_tree_dir(&*shared.fs, &shared.tree_dir(group, record.generation))?;
        Ok(Handle::Sled(Arc::new(SledTree::open(shared, group, record.generation)?)))
    }

    fn over(shared: &Arc<Shared>, group: GroupId, record: TreeRecord, content: Content) -> Handle {
        let tree = IndexTree::new(shared, group, record.kind, record.threshold, content);
        Handle::Index(Arc::new(tree), record.kind)
    }

    fn kind(&self) -> EngineKind {
        match self {
            Handle::Index(_, kind) => *kind,
            Handle::Sled(_) => EngineKind::Sled,
        }
    }

    pub(crate) fn tree(&self) -> Arc<dyn Tree> {
        match self {
            Handle::Index(tree, _) => Arc::clone(tree) as _,
            Handle::Sled(tree) => Arc::clone(tree) as _,
        }
    }

    fn health(&self) -> &Health {
        match self {
            Handle::Index(tree, _) => &tree.health,
            Handle::Sled(tree) => tree.health(),
        }
    }

    fn sled(&self) -> Option<Arc<SledTree>> {
        match self {
            Handle::Index(..) => None,
            Handle::Sled(tree) => Some(Arc::clone(tree)),
        }
    }

    pub(crate) fn index(&self) -> Option<&Arc<IndexTree>> {
        match self {
            Handle::Index(tree, _) => Some(tree),
            Handle::Sled(_) => None,
        }
    }
}

/// What a store has on disk and in memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EngineStats {
    /// Bytes of changes in memory.
    pub memtable_bytes: u64,
    /// Bytes of index files.
    pub index_bytes: u64,
    /// Bytes of index files written since the process started; sled's are not counted.
    pub index_written_bytes: u64,
    /// Bytes of data files.
    pub data_bytes: u64,
    /// Counts of one tree's live bytes in one file that were read from the index since the engine was opened.
    pub count_reads: u64,
    /// Deleted keys that reads for clients have skipped since the engine was opened, as far as markers have reported them.
    pub skipped_keys: u64,
    /// Of the index; sled's files are not in it.
    pub outline: Outline,
}

impl Engine {
    /// Opens or creates the engine in `dir`, with every tree in it.
    pub fn open(fs: Arc<dyn Fs>, dir: &Path, log: Log, options: EngineOptions) -> Result<Arc<Engine>> {
        let (manifest, format) = open_dir(&*fs, dir)?;
        let is_older = format < MANIFEST_FORMAT;
        if is_older {
            prepare(&*fs, dir, &manifest)?;
        }
        let trees = manifest.trees.clone();
        let shared = Shared::open(fs, dir, StoreLog::new(log), options, manifest)?;
        if is_older {
            convert(&shared)?;
        }
        let (handles, damaged) = open_trees(&shared, &trees)?;
        shared.index.save_opened_totals()?;
        delete_converted(&shared, &trees, &handles)?;
        tracing::info!(trees = handles.len(), damaged = damaged.len(), "engine opened");
        Ok(Arc::new(Engine {
            shared,
            sled: Mutex::new(handles.iter().filter_map(|(group, h)| Some((*group, h.sled()?))).collect()),
            trees: RwLock::new(handles),
            damaged: Mutex::new(damaged),
            admin: Mutex::default(),
            wanted: Mutex::default(),
            tail_checked: Mutex::default(),
            read_compactions: Mutex::default(),
            gc: Mutex::default(),
            heat: Mutex::default(),
            free_bytes: AtomicU64::new(u64::MAX),
            retained_bytes: AtomicU64::new(0),
            log_room_bytes: AtomicU64::new(u64::MAX),
        }))
    }

    /// The tree of a replica; created if there is none. A damaged one stays refused until it is dropped.
    ///
    /// One that is there costs no file operation. Those that are asked for while the manifest is written share its next write.
    pub fn open_tree(&self, group: GroupId, kind: EngineKind, threshold: u32) -> Result<Arc<dyn Tree>> {
        if let Some(tree) = self.known_tree(group, kind, threshold)? {
            return Ok(tree);
        }
        if kind.is_indexed() {
            self.wanted.lock().insert(group, (kind, threshold));
        }
        let _admin = self.admin.lock();
        self.wanted.lock().remove(&group);
        if let Some(tree) = self.known_tree(group, kind, threshold)? {
            return Ok(tree);
        }
        // If this fails, each of the others tries for itself.
        let mut wanted = std::mem::take(&mut *self.wanted.lock());
        wanted.retain(|other, _| self.handle(*other).is_none() && !self.damaged.lock().contains_key(other));
        wanted.insert(group, (kind, threshold));
        self.create_trees(wanted)?;
        self.known_tree(group, kind, threshold)?.ok_or(EngineError::NoTree(group))
    }

    /// The tree of a replica, if there is one that is not damaged.
    pub fn tree(&self, group: GroupId) -> Option<Arc<dyn Tree>> {
        self.handle(group).filter(|handle| handle.health().damage().is_none()).map(|handle| handle.tree())
    }

    fn known_tree(&self, group: GroupId, kind: EngineKind, threshold: u32) -> Result<Option<Arc<dyn Tree>>> {
        let Some(handle) = self.handle(group) else {
            return self.damaged.lock().get(&group).cloned().map_or(Ok(None), |damage| Err(damage.into()));
        };
        if handle.kind() != kind {
            let (found, asked) = (handle.kind().name(), kind.name());
            return Err(EngineError::KindDiffers { group, found, asked });
        }
        if let Some(damage) = handle.health().damage() {
            return Err(damage.into());
        }
        if let Handle::Index(tree, _) = &handle {
            tree.set_threshold(threshold);
        }
        Ok(Some(handle.tree()))
    }

    /// All or none. The caller holds `admin`.
    fn create_trees(&self, wanted: BTreeMap<GroupId, (EngineKind, u32)>) -> Result<()> {
        let shared = &self.shared;
        let record = |(kind, threshold)| TreeRecord { kind, threshold, generation: shared.next_generation() };
        let records: Vec<_> = wanted.into_iter().map(|(group, wish)| (group, record(wish))).collect();
        let made: Result<Vec<_>> =
            records.iter().map(|(group, record)| Handle::create(shared, *group, *record)).collect();
        let named = made.and_then(|handles| {
            shared.change_manifest(|manifest| manifest.trees.extend(records.iter().copied()))?;
            Ok(handles)
        });
        // A full disk is asked again and again: what was begun must not stay.
        let dirs = records.iter().map(|(group, record)| shared.tree_dir(*group, record.generation));
        let handles = named.inspect_err(|_| dirs.for_each(|dir| shared.doom_unused(dir)))?;
        for ((group, record), handle) in records.into_iter().zip(handles) {
            self.sled.lock().extend(handle.sled().map(|tree| (group, tree)));
            self.trees.write().insert(group, handle);
            tracing::info!(%group, kind = record.kind.name(), "tree created");
        }
        Ok(())
    }

    /// Runs a blocking part of a planned copy, a comparison, a backup or a bulk load in background mode, so that commits go first.
    pub fn run_transfer<T>(&self, work: impl FnOnce() -> T) -> T {
        self.shared.log.run_transfer(work)
    }

    /// Makes durable what a replica's tree has applied.
    pub fn flush_tree(&self, group: GroupId) -> Result<()> {
        self.handle(group).ok_or(EngineError::NoTree(group))?.tree().flush().map(drop)
    }

    /// Removes a replica's tree, durably. Nothing happens when there is none.
    pub fn drop_tree(&self, group: GroupId) -> Result<()> {
        let _admin = self.admin.lock();
        let Some(record) = self.shared.tree_record(group) else { return Ok(()) };
        // IMPORTANT: the manifest first. From here on a crash finishes the work at the next open.
        self.shared.change_manifest(|manifest| {
            manifest.trees.remove(&group);
        })?;
        let handle = self.trees.write().remove(&group);
        self.sled.lock().remove(&group);
        self.damaged.lock().remove(&group);
        self.shared.suspects.lock().remove(&group);
        let dir = self.shared.tree_dir(group, record.generation);
        match handle {
            Some(Handle::Index(tree, _)) => tree.retire(),
            Some(Handle::Sled(tree)) => self.shared.doom(dir, tree.retire() as _),
            None => {
                if record.kind.is_indexed() {
                    self.shared.index.uncount_unopened(record.generation);
                    self.shared.index.forget(record.generation);
                }
                trash(&*self.shared.fs, &self.shared.dir, &dir)?;
            }
        }
        tracing::info!(%group, "tree dropped");
        self.shared.sweep_doomed().map(|_| ())
    }

    /// Nothing of this tree is read or written any more until the process starts again: somebody panicked while
    /// using it, so its memory may be wrong. What is durable of it stays, and keeps its values.
    pub fn abandon(&self, group: GroupId) {
        if let Some(handle) = self.handle(group) {
            handle.health().abandon("abandoned after a panic");
        }
    }

    /// The replicas that have a tree, readable or not.
    pub fn groups(&self) -> Vec<GroupId> {
        self.trees.read().keys().chain(self.damaged.lock().keys()).copied().collect()
    }

    /// The trees that cannot be read or written, and why: found when the engine was opened, or since. Repair them from
    /// peers, then drop them.
    pub fn damaged(&self) -> Vec<(GroupId, String)> {
        let mut damaged = self.damaged.lock().clone();
        let suspects = self.shared.suspects.lock().clone().into_iter();
        damaged.extend(suspects.filter_map(|group| Some((group, self.handle(group)?.health().damage()?))));
        damaged.into_iter().map(|(group, d)| (group, format!("{}: {}", d.what, d.detail))).collect()
    }

    pub(crate) fn handle(&self, group: GroupId) -> Option<Handle> {
        self.trees.read().get(&group).cloned()
    }

    pub(crate) fn handles(&self) -> Vec<(GroupId, Handle)> {
        self.trees.read().iter().map(|(group, handle)| (*group, handle.clone())).collect()
    }

    /// Sums the live bytes of all trees again, while they are written. Returns false if the totals were wrong although they
    /// were thought to be exact. The caller holds `gc`.
    pub(crate) fn recount_totals(&self) -> Result<bool> {
        let totals = &self.shared.index.totals;
        let handles = {
            // IMPORTANT: a tree that is being created must either be listed here or join the recount by itself.
            let _admin = self.admin.lock();
            totals.begin_recount();
            self.handles()
        };
        // A tree whose counts cannot be read is damaged from now on, which keeps its files.
        let mut trees = handles.iter().filter_map(|(_, handle)| handle.index());
        let added = trees.try_for_each(|tree| unless_lost(tree.add_to_recount()).map(drop));
        added.inspect_err(|_| totals.cancel_recount())?;
        Ok(totals.finish_recount() || !self.damaged().is_empty())
    }

    fn sled_trees(&self) -> Vec<Arc<SledTree>> {
        self.sled.lock().values().cloned().collect()
    }

    /// One round of background work: flushes by size and by log tail, and merges. True: there is more to do at once.
    pub fn maintain(&self) -> Result<bool> {
        self.flush_due()?;
        self.merge_step()
    }

    /// The first half of it, which never rests.
    pub fn flush_due(&self) -> Result<()> {
        self.shared.sweep_doomed()?;
        self.release_log()?;
        self.shared.maintain_memory()?;
        self.note_damage();
        self.flush_sled()
    }

    /// The second half: it restores one filter of the index, and takes one step of merging. True: there is more to do.
    pub fn merge_step(&self) -> Result<bool> {
        // In every step, because merges may never end under steady writes. It is never urgent, so it always yields to commits.
        let has_restored = self.shared.log.in_background(false, || self.shared.index.restore_filter()).0;
        let is_urgent = self.are_merges_behind() || self.is_disk_tight();
        let has_merged = self.shared.log.in_background(is_urgent, || self.shared.maintain_index()).0?;
        let has_more = has_restored || has_merged;
        self.note_damage();
        // Between the steps of a long merge too, or writers would have to flush.
        if has_more {
            self.shared.maintain_memory()?;
        }
        Ok(has_more)
    }

    /// Flushes if the log's tail is too long. It gets longer only when the log grows, or another tree begins to change.
    fn release_log(&self) -> Result<()> {
        // A check visits every changed tree, so the log's growth counts in steps of a small part of the limit.
        let step_bytes = (self.shared.options.log_tail_bytes_max / 64).max(1);
        let now = (self.shared.log.payload_bytes() / step_bytes, self.shared.index.changed_len());
        if *self.tail_checked.lock() == now {
            return Ok(());
        }
        let bytes = self.log_tail_bytes();
        if bytes > self.shared.options.log_tail_bytes_max {
            tracing::info!(bytes, "flush to release the log");
            return self.shared.flush();
        }
        *self.tail_checked.lock() = now;
        Ok(())
    }

    /// Bytes of the log behind the oldest position that a flush of the index would move on. It may count too few above the limit.
    fn log_tail_bytes(&self) -> u64 {
        let behind = self.shared.index.changed().into_iter().filter_map(|content| {
            let (group, durable) = content.behind()?;
            self.shared.log.segment_behind(group, durable)
        });
        let Some(first) = behind.min() else { return 0 };
        let newest = self.shared.log.newest_segments(self.shared.options.log_tail_bytes_max);
        newest.into_iter().filter(|s| begun_in(s.id) > first).map(|s| s.bytes).sum()
    }

    /// A damaged table costs the trees whose keys cannot be read there.
    fn note_damage(&self) {
        let tables = self.shared.index.take_damaged();
        if !tables.is_empty() {
            self.handles().iter().filter_map(|(_, h)| h.index()).for_each(|tree| tree.note_damage(&tables));
        }
    }

    fn flush_sled(&self) -> Result<()> {
        // One that cannot be flushed must not hide the others.
        for tree in self.sled_trees().iter().filter(|tree| tree.health().damage().is_none()) {
            unless_lost(tree.health().guard(|| tree.flush()))?;
        }
        Ok(())
    }

    /// Makes everything applied durable; for a clean stop.
    pub fn flush_all(&self) -> Result<()> {
        self.shared.flush()?;
        self.flush_sled()
    }

    /// Why nothing may be written any more, if so.
    pub fn poisoned(&self) -> Option<String> {
        self.shared.check_poison().err().map(|e| e.to_string())
    }

    /// What the store has on disk and in memory. Costs nothing for a tree, but for those of sled.
    pub fn stats(&self) -> EngineStats {
        let index = &self.shared.index;
        let sled_bytes: u64 = self.sled_trees().iter().map(|tree| tree.disk_bytes()).sum();
        EngineStats {
            memtable_bytes: index.memtable_bytes(),
            index_bytes: index.disk_bytes() + sled_bytes,
            index_written_bytes: index.written_bytes(),
            data_bytes: self.shared.data_bytes(),
            count_reads: index.count_reads.load(Ordering::Relaxed),
            skipped_keys: index.skipped_keys(),
            outline: index.outline(),
        }
    }
}

type Handles = BTreeMap<GroupId, Handle>;

/// Opens the trees that the manifest names, and sets those aside that are damaged.
fn open_trees(
    shared: &Arc<Shared>,
    trees: &BTreeMap<GroupId, TreeRecord>,
) -> Result<(Handles, BTreeMap<GroupId, Damage>)> {
    let tables = shared.index.take_damaged();
    let trees = trees.iter().map(|(group, record)| (*group, *record)).collect();
    let opened = side_by_side(trees, |(group, record)| match open_known(shared, group, record, &tables) {
        Err(EngineError::Corrupt { what, detail }) => {
            tracing::error!(%group, what, detail, "corrupted tree quarantined");
            Ok((group, Err(Damage { what, detail })))
        }
        opened => Ok((group, Ok(opened?))),
    })?;
    let (mut handles, mut damaged) = (BTreeMap::new(), BTreeMap::new());
    for (group, opened) in opened {
        match opened {
            Ok(handle) => drop(handles.insert(group, handle)),
            Err(damage) => drop(damaged.insert(group, damage)),
        }
    }
    Ok((handles, damaged))
}

/// Opens a tree that the manifest names. What is missing of it is damage: made anew it would be empty.
fn open_known(
    shared: &Arc<Shared>,
    group: GroupId,
    record: TreeRecord,
    tables: &[DamagedTable],
) -> Result<Handle> {
    if record.kind.is_indexed() {
        let content = Content::open(&shared.index, group, record.generation)?;
        return match content.damage_in(tables) {
            Some(error) => Err(error),
            None => Ok(Handle::over(shared, group, record, content)),
        };
    }
    let dir = shared.tree_dir(group, record.generation);
    if !shared.fs.exists(&dir).map_err(|e| EngineError::io("open a tree", e))? {
        return Err(EngineError::corrupt(dir.display().to_string(), "the tree's directory is missing"));
    }
    let tree = SledTree::open(shared, group, record.generation).map_err(|e| damage(&dir, e))?;
    Ok(Handle::Sled(Arc::new(tree)))
}

/// Deletes the directories that trees had before they shared an index. That of a tree that could not be read stays until it is
/// dropped.
fn delete_converted(shared: &Shared, trees: &BTreeMap<GroupId, TreeRecord>, handles: &Handles) -> Result<()> {
    let trees_dir = shared.dir.join(TREES_DIR);
    let found = shared.fs.list(&trees_dir).map_err(|e| EngineError::io("list the trees", e))?;
    let found: BTreeSet<String> = found.into_iter().collect();
    let indexed = trees.iter().filter(|(group, tree)| tree.kind.is_indexed() && handles.contains_key(group));
    let names = indexed.map(|(group, tree)| tree_name(*group, tree.generation));
    for name in names.filter(|name| found.contains(name)) {
        trash(&*shared.fs, &shared.dir, &trees_dir.join(name))?;
    }
    Ok(())
}

/// A tree that was dropped meanwhile needs no background work, and one that is damaged does not keep the others from
/// theirs.
pub(crate) fn unless_lost<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(EngineError::Gone(_) | EngineError::Corrupt { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Reads the manifest and deletes what it does not name. Also returns the format that it had.
fn open_dir(fs: &dyn Fs, dir: &Path) -> Result<(Manifest, u32)> {
    let failed = |e| EngineError::io("open the engine's directory", e);
    let path = dir.join(MANIFEST_FILE);
    let known = Manifest::load(fs, dir)?;
    for part in [DATA_DIR, TREES_DIR, TRASH_DIR] {
        if known.is_some() && !fs.exists(&dir.join(part)).map_err(failed)? && part != TRASH_DIR {
            return Err(EngineError::corrupt(
                dir.display().to_string(),
                format!("the directory {part} is missing"),
            ));
        }
        fs.create_dir_all(&dir.join(part)).map_err(failed)?;
    }
    // IMPORTANT: before anything is deleted. A process that was killed may have renamed the manifest and not synced its name.
    fs.sync_dir(dir).map_err(failed)?;
    let Some((manifest, format)) = known else {
        for part in [DATA_DIR, TREES_DIR, INDEX_DIR].map(|part| dir.join(part)) {
            if fs.exists(&part).map_err(failed)? && !fs.list(&part).map_err(failed)?.is_empty() {
                let detail = "no manifest, but data: refusing to treat the data as garbage";
                return Err(EngineError::corrupt(path.display().to_string(), detail));
            }
        }
        let manifest = Manifest { next_generation: 1, next_data_id: 1, ..Default::default() };
        write_file_twice(fs, &path, &manifest.encode()).map_err(failed)?;
        return Ok((manifest, MANIFEST_FORMAT));
    };
    let list = dir.join(INDEX_DIR).join(LIST_FILE);
    let has_list = fs.exists(&list).map_err(failed)? || fs.exists(&copy_path(&list)).map_err(failed)?;
    let has_trees = manifest.trees.values().any(|tree| tree.kind.is_indexed());
    if format >= MANIFEST_FORMAT && has_trees && !has_list {
        // Made anew it would be empty.
        return Err(EngineError::corrupt(list.display().to_string(), "the index of the trees is missing"));
    }
    sweep(fs, dir, &manifest)?;
    Ok((manifest, format))
}

fn sweep(fs: &dyn Fs, dir: &Path, manifest: &Manifest) -> Result<()> {
    let failed = |e| EngineError::io("sweep the engine's directory", e);
    for name in fs.list(&dir.join(TRASH_DIR)).map_err(failed)? {
        fs.remove_dir_all(&dir.join(TRASH_DIR).join(name)).map_err(failed)?;
    }
    let named: BTreeSet<String> = manifest.trees.iter().map(|(g, t)| tree_name(*g, t.generation)).collect();
    for name in fs.list(&dir.join(TREES_DIR)).map_err(failed)? {
        if !named.contains(&name) && name != TOTALS_DIR {
            trash(fs, dir, &dir.join(TREES_DIR).join(name))?;
        }
    }
    let data_dir = dir.join(DATA_DIR);
    for name in fs.list(&data_dir).map_err(failed)? {
        // A name that is not ours is left alone.
        if let Some(id) = parse_data_name(&name).filter(|id| !manifest.data.contains_key(id)) {
            fs.remove_file(&data_path(&data_dir, id)).map_err(failed)?;
        }
    }
    for part in [TREES_DIR, DATA_DIR] {
        fs.sync_dir(&dir.join(part)).map_err(failed)?;
    }
    Ok(())
}
