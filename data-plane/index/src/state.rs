//! The state of an index, and how it changes: in memory at once, on the disk by a new list of tables.
//!
//! Lock order: `compacting`, `flushing`, `list`, `writer`, `publishing`, `views`. Files are written under the first three only,
//! so writers and readers never wait for the disk.

use std::collections::{BTreeMap, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use crate::batch::Batch;
use crate::block::Version;
use crate::compact::Jobs;
use crate::error::{IndexError, Result};
use crate::filter;
use crate::list::{self, Next};
use crate::memtable::Memtable;
use crate::options::IndexOptions;
use crate::output::Written;
use crate::rewrite::Views;
use crate::shape::{Listed, Shape};
use crate::shared::{Home, table_id};
use crate::skipped::SkippedSpans;
use crate::table::Table;

/// All that a reader looks into. Never changes, but for the active memtable, which grows.
pub(crate) struct Contents {
    /// Counts the changes, so that a long scan notices that what it holds is out of date.
    pub(crate) nth: u64,
    pub(crate) active: Arc<Memtable>,
    /// The newest first.
    pub(crate) sealed: Vec<Arc<Memtable>>,
    pub(crate) shape: Arc<Shape>,
}

impl Contents {
    pub(crate) fn memtables(&self) -> impl Iterator<Item = &Arc<Memtable>> {
        [&self.active].into_iter().chain(&self.sealed)
    }

    /// The value of a key for a reader at `number`. What is newer is looked at first, so the first answer is the right one.
    pub(crate) fn get<T>(&self, key: &[u8], number: u64, read: impl Fn(&[u8]) -> T) -> Result<Option<T>> {
        for memtable in self.memtables() {
            if let Some(answer) = answer(memtable.get(key, number, &read), memtable.deleted(key, number)) {
                return Ok(answer);
            }
        }
        let hash = filter::hash(key);
        for run in self.shape.all() {
            let (version, deleted) = run.get(key, hash, number, &read)?;
            if let Some(answer) = answer(version, deleted) {
                return Ok(answer);
            }
        }
        Ok(None)
    }
}

/// What one memtable or run says of a key; none: look further.
fn answer<T>(version: Option<Version<T>>, deleted: u64) -> Option<Option<T>> {
    match version {
        // A batch deletes ranges before it writes keys, so a version with the number of the delete is there.
        Some(version) if version.number >= deleted => Some(version.value),
        None if deleted == 0 => None,
        _ => Some(None),
    }
}

/// The list on the disk.
#[derive(Default)]
struct List {
    /// Why nobody knows what it says.
    poison: Option<String>,
}

pub(crate) struct Core {
    pub(crate) home: Arc<Home>,
    pub(crate) options: IndexOptions,
    /// Tables may be written in the compressed format.
    pub(crate) compresses: AtomicBool,
    pub(crate) current: ArcSwap<Contents>,
    /// `nth` of the current contents, cheap to read.
    pub(crate) changes: AtomicU64,
    /// Readers see batches up to this number.
    pub(crate) visible: AtomicU64,
    /// Held over a batch, so that no memtable is sealed in the midst of one.
    writer: Mutex<()>,
    /// Held over a change of `current`.
    publishing: Mutex<()>,
    list: Mutex<List>,
    pub(crate) next_table: AtomicU64,
    pub(crate) next_run: AtomicU64,
    pub(crate) flushing: Mutex<()>,
    pub(crate) compacting: Mutex<Jobs>,
    /// How many there are at each number.
    pub(crate) views: Mutex<BTreeMap<u64, usize>>,
    /// Leaf lock.
    pub(crate) skipped: Mutex<SkippedSpans>,
    /// Tables that no list names, with readers that may not be done.
    dead: Mutex<Vec<Arc<Table>>>,
    /// Tables in which something cannot be read, and of which nobody was told yet.
    damaged: Mutex<Vec<Listed>>,
}

impl Core {
    /// Reads the list, opens the tables, and deletes what a crash left behind. Two reads a table: 500 at 100 million keys.
    pub(crate) fn open(home: Home, options: IndexOptions) -> Result<Core> {
        let home = Arc::new(home);
        let names = home.fs.list(&home.dir).map_err(|e| IndexError::io("list", &home.dir, e))?;
        let found: Vec<u64> = names.iter().filter_map(|name| table_id(name)).collect();
        let (shape, next) = match list::read(&home)? {
            Some(read) => {
                // IMPORTANT: before anything is built on it or deleted. A process that was killed may have renamed the list
                // and not synced its name: then a power failure would bring the older one back.
                home.fs.sync_dir(&home.dir).map_err(|e| IndexError::io("sync", &home.dir, e))?;
                read
            }
            // The list is older than the first table.
            None if !found.is_empty() => {
                return Err(IndexError::corrupt(&list::path(&home), 0, "the list of tables is missing"));
            }
            None => {
                list::write(&home, &Shape::default(), Next::default())?;
                Default::default()
            }
        };
        let damaged = shape.tables().filter(|listed| listed.table.is_lost()).cloned().collect();
        let listed: HashSet<u64> = shape.tables().map(|listed| listed.table.id).collect();
        found.iter().filter(|id| !listed.contains(id)).for_each(|id| home.delete_table(*id));
        let next_table = found.iter().map(|id| id + 1).fold(next.table, u64::max);
        Ok(Core {
            home,
            options,
            compresses: AtomicBool::new(false),
            visible: AtomicU64::new(shape.flushed),
            current: ArcSwap::from_pointee(Contents {
                nth: 0,
                active: Arc::default(),
                sealed: Vec::new(),
                shape: Arc::new(shape),
            }),
            changes: AtomicU64::new(0),
            writer: Mutex::default(),
            publishing: Mutex::default(),
            list: Mutex::default(),
            next_table: AtomicU64::new(next_table),
            next_run: AtomicU64::new(next.run.max(1)),
            flushing: Mutex::default(),
            compacting: Mutex::default(),
            views: Mutex::default(),
            skipped: Mutex::default(),
            dead: Mutex::default(),
            damaged: Mutex::new(damaged),
        })
    }

    /// `then` runs before anybody else writes or seals.
    pub(crate) fn write(&self, batch: impl FnOnce() -> Batch, then: impl FnOnce()) {
        let _writer = self.writer.lock();
        self.add(batch());
        then();
    }

    /// The caller holds `writer`.
    fn add(&self, batch: Batch) {
        if !batch.is_empty() {
            let number = self.visible.load(Ordering::Relaxed) + 1;
            self.current.load().active.add(&batch.changes, batch.ranges, number);
            self.visible.store(number, Ordering::Release);
        }
    }

    /// Adds a last batch and seals the active memtable. False if there is nothing in it.
    pub(crate) fn rotate(&self, last: impl FnOnce() -> Batch) -> bool {
        let _writer = self.writer.lock();
        self.add(last());
        if self.current.load().active.bytes() == 0 {
            return false;
        }
        self.publish(|current| Contents {
            nth: current.nth + 1,
            active: Arc::default(),
            sealed: current.memtables().cloned().collect(),
            shape: Arc::clone(&current.shape),
        });
        true
    }

    fn publish(&self, change: impl FnOnce(&Contents) -> Contents) {
        let _publishing = self.publishing.lock();
        let next = change(&self.current.load());
        let nth = next.nth;
        self.current.store(Arc::new(next));
        self.changes.store(nth, Ordering::Release);
    }

    /// The tables in which something was found that cannot be read, since this was asked last.
    pub(crate) fn take_damaged(&self) -> Vec<Listed> {
        std::mem::take(&mut *self.damaged.lock())
    }

    /// Takes note of a table that a compaction could not read. False: there is none.
    pub(crate) fn set_aside(&self, path: &Path) -> bool {
        let shape = Arc::clone(&self.current.load().shape);
        let Some(listed) = shape.tables().find(|listed| self.home.table_path(listed.table.id) == path) else {
            return false;
        };
        listed.table.set_aside(self.next_run.load(Ordering::Relaxed));
        self.damaged.lock().push(listed.clone());
        true
    }

    /// The open views. Ask only when what is to be rewritten is already chosen: a view that opens later sees all of it.
    pub(crate) fn open_views(&self) -> Views {
        Views(self.views.lock().keys().copied().collect())
    }

    /// Nobody sees less than what was true at this number.
    pub(crate) fn oldest_view(&self) -> u64 {
        // IMPORTANT: read before the views. One that opens in between is not below.
        let visible = self.visible.load(Ordering::Acquire);
        self.open_views().oldest().min(visible)
    }

    /// Refuses when the list on the disk is not known.
    pub(crate) fn check(&self) -> Result<()> {
        match &self.list.lock().poison {
            Some(reason) => Err(IndexError::Poisoned(reason.clone())),
            None => Ok(()),
        }
    }

    fn write_list(&self, list: &mut List, shape: &Shape) -> Result<()> {
        if let Some(reason) = &list.poison {
            return Err(IndexError::Poisoned(reason.clone()));
        }
        let next = Next {
            table: self.next_table.load(Ordering::Relaxed),
            run: self.next_run.load(Ordering::Relaxed),
        };
        list::write(&self.home, shape, next).inspect_err(|error| {
            if !matches!(error, IndexError::DiskFull { .. }) {
                list.poison = Some(error.to_string());
            }
        })
    }

    /// Makes new tables and a new shape durable, then visible; `flushed` memtables go. After an error nothing has changed
    /// for readers, and the written tables are deleted, unless the list on the disk may name them.
    ///
    /// Costs a step for each table: 250 at 100 million keys.
    pub(crate) fn commit(
        &self,
        written: Written<'_>,
        flushed: &[Arc<Memtable>],
        change: impl FnOnce(&Shape) -> Shape,
    ) -> Result<()> {
        let mut list = self.list.lock();
        let old = Arc::clone(&self.current.load().shape);
        let shape = change(&old);
        if !written.is_empty() {
            // IMPORTANT: before the list names them, or a crash leaves a list of tables that are not there.
            let synced = self.home.fs.order_dir(&self.home.dir);
            synced.map_err(|e| IndexError::io("sync", &self.home.dir, e))?;
        }
        let result = self.write_list(&mut list, &shape);
        if result.is_ok() || list.poison.is_some() {
            written.keep();
        }
        result?;
        let kept: HashSet<u64> = shape.tables().map(|listed| listed.table.id).collect();
        let dropped = old.tables().filter(|listed| !kept.contains(&listed.table.id));
        self.dead.lock().extend(dropped.map(|listed| Arc::clone(&listed.table)));
        let is_flushed = |memtable: &Arc<Memtable>| flushed.iter().any(|one| Arc::ptr_eq(one, memtable));
        self.publish(|current| Contents {
            nth: current.nth + 1,
            active: Arc::clone(&current.active),
            sealed: current.sealed.iter().filter(|memtable| !is_flushed(memtable)).cloned().collect(),
            shape: Arc::new(shape),
        });
        Ok(())
    }

    /// Deletes the files of tables that no list names and nobody reads.
    pub(crate) fn sweep(&self) {
        // IMPORTANT: not while the list on the disk may be an older one.
        if self.list.lock().poison.is_some() {
            return;
        }
        let mut dead = self.dead.lock();
        let (unused, used) = dead.drain(..).partition(|table| Arc::strong_count(table) == 1);
        *dead = used;
        drop(dead);
        let unused: Vec<Arc<Table>> = unused;
        unused.iter().for_each(|table| table.delete());
    }

    /// Bytes of all table files.
    pub(crate) fn disk_bytes(&self) -> u64 {
        let dead: u64 = self.dead.lock().iter().map(|table| table.len).sum();
        self.current.load().shape.bytes() + dead
    }
}
