//! An open device: the catalog in memory, and the way of its changes into the journal, in the order in which they were made.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use super::catalog::{Catalog, Change, DIRECTORY, Layout};
use super::disk::Disk;
use super::extents::{Extent, Extents};
use super::file::Node;
use super::journal::Journal;
use super::label::Label;
use super::{DeviceAccess, DeviceOptions};
use crate::counters::FileMeter;

pub(super) struct Volume {
    pub disk: Arc<Disk>,
    pub label: Label,
    pub extents: Arc<Extents>,
    /// Counts the writes of the journal.
    overhead: FileMeter,
    journal: Mutex<Journal>,
    names: Mutex<Names>,
    discarder: Option<JoinHandle<()>>,
}

struct Names {
    catalog: Catalog,
    /// Changes that the catalog has and the journal lacks.
    batch: Vec<u8>,
    /// So many changes of the disk must be durable before the batch.
    batch_needs: u64,
    /// The files that it ends. IMPORTANT: their extents are free only behind its commit.
    batch_ends: Vec<Arc<Node>>,
    /// Keeps the extents of every file of the catalog.
    nodes: HashMap<u64, Arc<Node>>,
    last_id: u64,
}

impl Volume {
    pub fn open(disk: Disk, options: &DeviceOptions, overhead: FileMeter) -> io::Result<Volume> {
        let (label, disk) = (Label::find(&disk, options)?, Arc::new(disk));
        let (mut journal, changes) =
            if label.is_ready { Journal::read(&disk, label)? } else { (Journal::new(label), Vec::new()) };
        let catalog = Catalog::decode(&changes, label.name_bytes_max())?;
        let extents = Arc::new(Extents::new(&disk, label, &catalog)?);
        if options.access != DeviceAccess::ReadOnly {
            // IMPORTANT: a process that was killed may not have flushed the half that was read, and the other is overwritten now.
            disk.flush()?;
            label.settle(&disk)?;
            journal.turn();
            overhead.wrote(journal.append(&disk, &catalog.encode())? as u64);
            Label { is_ready: true, ..label }.settle(&disk)?;
        }
        let discarder = disk.locked.is_some().then(|| {
            let (extents, disk) = (extents.clone(), disk.clone());
            std::thread::Builder::new()
                .name("undb-discard".into())
                .spawn(move || extents.discard_until_closed(|part| disk.discard(part)))
        });
        let discarder = discarder.transpose()?;
        let nodes =
            catalog.files.iter().map(|(&id, file)| (id, Node::new(id, file.clone(), &extents))).collect();
        let last_id = catalog.files.last_key_value().map_or(DIRECTORY, |(id, _)| *id);
        let names = Mutex::new(Names {
            catalog,
            batch: Vec::new(),
            batch_needs: 0,
            batch_ends: Vec::new(),
            nodes,
            last_id,
        });
        Ok(Volume { disk, label, extents, overhead, journal: Mutex::new(journal), names, discarder })
    }

    pub fn catalog(&self) -> MappedMutexGuard<'_, Catalog> {
        MutexGuard::map(self.names.lock(), |names| &mut names.catalog)
    }

    pub fn node(&self, name: &Path) -> io::Result<Arc<Node>> {
        let names = self.names.lock();
        Ok(names.nodes.get(&names.catalog.id(name)?).ok_or(ErrorKind::IsADirectory)?.clone())
    }

    pub fn create(&self, name: PathBuf) -> io::Result<Arc<Node>> {
        let mut names = self.names.lock();
        names.last_id += 1;
        let id = names.last_id;
        names.apply(&Change::Create { name, id })?;
        let node = Node::new(id, Layout::default(), &self.extents);
        names.nodes.insert(id, node.clone());
        Ok(node)
    }

    /// Extents for so many bytes, or none.
    pub fn take(&self, bytes: u64) -> io::Result<Vec<(u32, Extent)>> {
        let take = || self.extents.take(bytes.div_ceil(self.label.extent_bytes) as usize);
        // A file that was replaced keeps its room until the next commit.
        take().or_else(|_| self.commit().and_then(|()| take()))
    }

    /// A file that owns its extents as they are.
    pub fn create_unwiped(&self, name: PathBuf, len: u64) -> io::Result<()> {
        let taken = self.take(len)?;
        let extents: Vec<u32> = taken.into_iter().map(|(extent, _)| extent).collect();
        let node = self.create(name).inspect_err(|_| self.extents.give_back(&extents))?;
        node.own(Layout { len, own: len, extents });
        Ok(())
    }

    /// Durable after the next commit. A removal is committed at once: its caller counts on the room.
    pub fn change(&self, change: &Change) -> io::Result<()> {
        self.disk.check_writable()?;
        let mut names = self.names.lock();
        names.apply(change)?;
        if matches!(change, Change::Sync { .. }) {
            names.batch_needs = self.disk.changes();
        }
        drop(names);
        if matches!(change, Change::Remove { .. }) { self.commit() } else { Ok(()) }
    }

    /// Makes all changes so far durable.
    pub fn commit(&self) -> io::Result<()> {
        let mut journal = self.journal.lock();
        // IMPORTANT: under that lock. Another thread may have taken our changes along, and failed.
        self.disk.check_writable()?;
        let mut names = self.names.lock();
        let mut batch = std::mem::take(&mut names.batch);
        if batch.is_empty() {
            return Ok(());
        }
        if !journal.has_room(&batch) {
            journal.turn();
            batch = names.catalog.encode();
        }
        let (needs, ended) = (names.batch_needs, names.batch_ends.len());
        drop(names);
        // IMPORTANT: before the journal calls bytes or zeros a file's own, or a crash shows those of the extent's last file instead.
        self.disk.flush_first(needs)?;
        self.overhead.wrote(journal.append(&self.disk, &batch)? as u64);
        self.overhead.synced();
        // IMPORTANT: not after a failure, or the extents of files that a restart brings back would be discarded.
        self.names.lock().batch_ends.drain(..ended);
        Ok(())
    }
}

impl Names {
    fn apply(&mut self, change: &Change) -> io::Result<()> {
        let gone = self.catalog.apply(change)?;
        change.encode(&mut self.batch);
        self.batch_ends.extend(gone.iter().filter_map(|id| self.nodes.remove(id)));
        Ok(())
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // IMPORTANT: before the nodes are dropped, which give back the extents of files that live on.
        self.extents.close();
        if let Some(discarder) = self.discarder.take() {
            let _ = discarder.join();
        }
    }
}
