//! The files of loads, from the first part until they are installed or given up. All of it blocks.
//!
//! ```text
//! bulk/SHARD-ID/rows, seal     the rows as the engine stages them; large values are in its data files already
//! bulk/SHARD-ID/0, 1, ...      instead, if a cluster below level 4 has pinned the load: the parts as they came
//! bulk/SHARD-ID/pin-INDEX      empty: the files stay until this replica has applied that index
//! ```
//! A load is durable once it is pinned. What the parts hold is checked when they come and kept in memory only. After a start
//! a load that is pinned can still be installed, but none can be added to or pinned: its client begins again.

pub(crate) mod entry;
mod part;

use super::disk_gate::DiskGate;
use crate::protocol::Answer;
use crate::protocol::wire::busy;
use bytes::Bytes;
use parking_lot::Mutex;
use part::{Held, records};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;
use undb_engine::shard::{RowStager, StagedRows};
use undb_engine::{Engine, EngineError};
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_types::{GroupId, KeyRange, Partitioning};
use undb_vfs::{Fs, write_file_atomic};

/// Of one store at a time.
const LOADS_MAX: usize = 256;
/// Of one shard. Those that were given up stay for some seconds.
const LOADS_OF_SHARD_MAX: usize = 16;
/// That work for clients at once.
const THREADS_MAX: usize = 8;
/// Beside its key and value, with room for an expiry.
const INDEX_BYTES_PER_KEY: u64 = 128;
const PIN: &str = "pin-";

/// Of a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    pub shard: u64,
    pub load_id: u64,
}

/// What keeps a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kept {
    /// 0: it has none.
    pub pin: u64,
    pub touched: Instant,
}

/// The replica that a part is for.
pub(crate) struct Destination<'a> {
    pub group: GroupId,
    pub keys: (&'a KeyRange, Partitioning),
}

/// A load in the store's list.
struct Listed {
    kept: Kept,
    /// It can no longer be added to or pinned: it is of an earlier run, a write has failed, or it is being removed.
    is_closed: bool,
    /// The space that its install needs, once it is pinned.
    promised_bytes: u64,
    /// Held while its files change. Lock rank: before the list, the engine and the file system.
    contents: Arc<Mutex<Contents>>,
}

#[derive(Default)]
struct Contents {
    /// `None` if the load is closed.
    held: Option<Held>,
    form: Form,
    /// The size of the values that are in data files already.
    separated_bytes: u64,
}

/// How a load is stored.
#[derive(Default)]
enum Form {
    #[default]
    Parts,
    Staging(Box<RowStager>),
    Sealed(Arc<StagedRows>),
}

impl Contents {
    /// Returns the space that an install needs in addition to the staged files.
    fn install_bytes(&self, load: &v1::StagedLoad) -> u64 {
        load.bytes - self.separated_bytes + load.keys * INDEX_BYTES_PER_KEY
    }

    fn suits(&self, group: GroupId) -> bool {
        match &self.form {
            Form::Parts => true,
            Form::Staging(stager) => stager.group() == group,
            Form::Sealed(rows) => rows.group() == group,
        }
    }
}

/// The loads of one store.
pub struct Staging {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    disk: Arc<DiskGate>,
    engine: Arc<Engine>,
    /// Leaf lock, never held across I/O.
    loads: Mutex<BTreeMap<Name, Listed>>,
    /// A load has begun.
    pub begun: Notify,
    pub permits: Arc<Semaphore>,
}

impl Staging {
    /// Finds the loads of earlier runs in a store's directory.
    ///
    /// IMPORTANT: before the engine collects garbage. Until then nothing protects the data files of a pinned load.
    pub fn open(fs: Arc<dyn Fs>, home: &Path, disk: Arc<DiskGate>, engine: Arc<Engine>) -> Self {
        let (dir, permits) = (home.join("bulk"), Arc::new(Semaphore::new(THREADS_MAX)));
        let staging = Self { fs, dir, disk, engine, permits, loads: Mutex::default(), begun: Notify::new() };
        // A load that is not found costs at most its replica, which stops at the load's entry with nothing changed.
        let names =
            staging.names_on_disk().inspect_err(|error| tracing::error!(%error, "cannot list bulk loads"));
        for name in names.unwrap_or_default() {
            if let Err(error) = staging.find(name) {
                tracing::error!(shard = name.shard, %error, "cannot list the files of a bulk load");
            }
        }
        staging
    }

    fn names_on_disk(&self) -> io::Result<Vec<Name>> {
        let found = if self.fs.exists(&self.dir)? { self.fs.list(&self.dir)? } else { Vec::new() };
        let named = |text: &String| {
            let (shard, load_id) = text.split_once('-')?;
            Some(Name { shard: shard.parse().ok()?, load_id: load_id.parse().ok()? })
        };
        Ok(found.iter().filter_map(named).collect())
    }

    fn find(&self, name: Name) -> io::Result<()> {
        let files = self.fs.list(&self.path(name))?;
        let pin = files.iter().filter_map(|file| file.strip_prefix(PIN)?.parse().ok()).max().unwrap_or(0);
        let rows = self.engine.find_staged_rows(&self.path(name)).unwrap_or_else(|error| {
            tracing::error!(shard = name.shard, %error, "cannot read a staged bulk load");
            None
        });
        let form = rows.map_or(Form::Parts, |rows| Form::Sealed(Arc::new(rows)));
        let contents = Arc::new(Mutex::new(Contents { form, ..Contents::default() }));
        let kept = Kept { pin, touched: Instant::now() };
        self.loads.lock().insert(name, Listed { kept, is_closed: true, promised_bytes: 0, contents });
        Ok(())
    }

    fn path(&self, name: Name) -> PathBuf {
        self.dir.join(format!("{}-{}", name.shard, name.load_id))
    }

    fn contents(&self, name: Name) -> Option<Arc<Mutex<Contents>>> {
        self.loads.lock().get(&name).map(|listed| listed.contents.clone())
    }

    /// Returns the contents of a load, and lists the load if this is its first part.
    fn contents_for_part(&self, name: Name, number: u32) -> Answer<Arc<Mutex<Contents>>> {
        let mut loads = self.loads.lock();
        if let Some(listed) = loads.get(&name) {
            return Ok(listed.contents.clone());
        }
        if number > 0 {
            return Err(not_there());
        }
        let of_shard = loads.keys().filter(|other| other.shard == name.shard).count();
        if loads.len() >= LOADS_MAX || of_shard >= LOADS_OF_SHARD_MAX {
            return Err(busy("too many bulk loads are in progress", 1000));
        }
        let contents = Arc::new(Mutex::new(Contents { held: Some(Held::default()), ..Contents::default() }));
        let kept = Kept { pin: 0, touched: Instant::now() };
        loads.insert(name, Listed { kept, is_closed: false, promised_bytes: 0, contents: contents.clone() });
        self.begun.notify_one();
        Ok(contents)
    }

    /// The caller holds the lock of the load's contents, and has seen that it is not closed.
    fn change<T>(&self, name: Name, change: impl FnOnce(&mut Listed) -> T) -> Option<T> {
        self.loads.lock().get_mut(&name).map(change)
    }

    /// Upkeep removes the files of a closed load as soon as no pin needs them.
    fn close(&self, name: Name, contents: &mut Contents) {
        contents.held = None;
        self.change(name, |listed| listed.is_closed = true);
    }

    /// Takes the next part; one that it has is not looked at. `may_have` judges all parts so far, and the space that
    /// their install needs. It works in background mode, and returns the number of new rows.
    pub fn add(
        &self,
        name: Name,
        part: (u32, &[u8]),
        to: &Destination<'_>,
        may_have: impl FnOnce(&v1::StagedLoad, u64) -> Answer,
    ) -> Answer<u64> {
        self.engine.run_transfer(|| self.check_and_write(name, part, to, may_have))
    }

    fn check_and_write(
        &self,
        name: Name,
        (number, part): (u32, &[u8]),
        to: &Destination<'_>,
        may_have: impl FnOnce(&v1::StagedLoad, u64) -> Answer,
    ) -> Answer<u64> {
        let contents = self.contents_for_part(name, number)?;
        let mut contents = contents.lock();
        let held = contents.held.as_ref().ok_or_else(not_there)?;
        if number < held.load.parts {
            return Ok(0);
        }
        let keys_before = held.load.keys;
        let is_pinned = self.change(name, |listed| listed.kept.pin > 0) != Some(false);
        let is_sealed = matches!(contents.form, Form::Sealed(_));
        if number > held.load.parts || is_pinned || is_sealed || !contents.suits(to.group) {
            return Err(not_there());
        }
        let next = held.and(part, to.keys).and_then(|next| {
            may_have(&next.load, contents.install_bytes(&next.load))?;
            // IMPORTANT: a load of an earlier run that could not be listed may be pinned.
            if number == 0 && self.fs.exists(&self.path(name)).map_err(failed)? {
                return Err(not_there());
            }
            Ok(next)
        });
        if next.is_err() && number == 0 {
            // It has no files, and must not take the place of another load.
            contents.held = None;
            self.loads.lock().remove(&name);
        }
        let next = next?;
        if let Err(error) = self.write(name, (number, part), to, &mut contents) {
            self.close(name, &mut contents);
            return Err(error);
        }
        let rows = next.load.keys - keys_before;
        contents.held = Some(next);
        self.change(name, |listed| listed.kept.touched = Instant::now());
        Ok(rows)
    }

    fn write(
        &self,
        name: Name,
        (number, part): (u32, &[u8]),
        to: &Destination<'_>,
        contents: &mut Contents,
    ) -> Answer {
        let path = self.path(name);
        if number == 0 {
            undb_vfs::create_dir(&*self.fs, &path).map_err(failed)?;
            let stager = self.engine.stage_rows(to.group, &path).map_err(engine_failed)?;
            contents.form = Form::Staging(Box::new(stager));
        }
        let Form::Staging(stager) = &mut contents.form else { return Err(not_there()) };
        // The check has decoded every record, so none is dropped here.
        stager.add(records(part).flatten()).map_err(engine_failed)?;
        contents.separated_bytes = stager.separated_bytes();
        Ok(())
    }

    /// What a load holds, if it has so many parts and lies in this range.
    pub fn whole(&self, name: Name, parts: u32, range: &KeyRange) -> Answer<v1::StagedLoad> {
        let held = self.contents(name).and_then(|contents| contents.lock().held.clone());
        let fits = |held: &Held| {
            held.load.parts == parts && range.contains(&held.first_key) && range.contains(&held.last_key)
        };
        held.filter(fits)
            .map(|held| v1::StagedLoad { load_id: name.load_id, ..held.load })
            .ok_or_else(not_there)
    }

    /// Keeps a load until its index is applied here, also over a crash; if this is the same load, and it can be installed.
    pub fn pin(&self, group: GroupId, load: &v1::StagedLoad) -> Answer {
        let name = Name { shard: group.shard.0, load_id: load.load_id };
        let contents = self.contents(name).ok_or_else(not_there)?;
        let mut contents = contents.lock();
        let is_same =
            |held: &Held| v1::StagedLoad { load_id: load.load_id, index: load.index, ..held.load } == *load;
        if !contents.held.as_ref().is_some_and(is_same) || !contents.suits(group) {
            return Err(not_there());
        }
        if let Form::Staging(stager) = &mut contents.form {
            match stager.seal() {
                Ok(rows) => contents.form = Form::Sealed(Arc::new(rows)),
                Err(error) => {
                    self.close(name, &mut contents);
                    return Err(engine_failed(error));
                }
            }
        }
        self.promise(name, load.index, contents.install_bytes(load))?;
        write_file_atomic(&*self.fs, &self.path(name).join(format!("{PIN}{}", load.index)), &[])
            .map_err(failed)
    }

    /// Notes a pin in memory, if the disk has space for this install and for those of the other shards.
    fn promise(&self, name: Name, index: u64, install_bytes: u64) -> Answer {
        let mut loads = self.loads.lock();
        let others = loads.iter().filter(|(other, _)| other.shard != name.shard);
        let promised: u64 = others.map(|(_, listed)| listed.promised_bytes).sum();
        // The disk may have filled since the parts came, and an install that meets its end stops the replica.
        let spare = self.disk.room_bytes().checked_sub(install_bytes).ok_or_else(no_room)?;
        if promised > spare {
            return Err(busy(
                "a store is installing other loads, and has no space for all of them at once",
                1000,
            ));
        }
        let listed = loads.get_mut(&name).ok_or_else(not_there)?;
        // The highest counts: the question of a leader that is gone may come late.
        listed.kept = Kept { pin: listed.kept.pin.max(index), touched: Instant::now() };
        listed.promised_bytes = install_bytes;
        Ok(())
    }

    /// Returns the rows of a pinned load, unless it is stored as parts.
    pub fn sealed(&self, name: Name) -> Option<Arc<StagedRows>> {
        match &self.contents(name)?.lock().form {
            Form::Sealed(rows) => Some(rows.clone()),
            _ => None,
        }
    }

    /// Reads a part of a pinned load that is stored as parts.
    pub fn read(&self, name: Name, number: u32) -> io::Result<Bytes> {
        undb_vfs::read_file(&*self.fs, &self.path(name).join(number.to_string())).map(Bytes::from)
    }

    /// All of them, and whether each is closed. It does not block.
    pub fn all(&self) -> Vec<(Name, Kept, bool)> {
        self.loads.lock().iter().map(|(name, listed)| (*name, listed.kept, listed.is_closed)).collect()
    }

    /// Unless it was pinned or added to since it was `seen`.
    pub fn remove(&self, name: Name, seen: Kept) -> io::Result<()> {
        let Some(locked) = self.contents(name) else { return Ok(()) };
        let mut contents = locked.lock();
        if self.change(name, |listed| listed.kept == seen && Arc::ptr_eq(&listed.contents, &locked))
            != Some(true)
        {
            return Ok(());
        }
        // IMPORTANT: first. If only some files go, it must not be pinned again.
        self.close(name, &mut contents);
        // Sealed data files are left to garbage collection, which keeps them if an install has adopted them.
        if let Form::Staging(stager) = std::mem::take(&mut contents.form) {
            stager.discard();
        }
        if self.fs.exists(&self.path(name))? {
            self.fs.remove_dir_all(&self.path(name))?;
        }
        self.loads.lock().remove(&name);
        Ok(())
    }
}

pub(super) fn not_there() -> v1::Error {
    let message = "a replica does not have this load: the replica is new, or its store has restarted; \
                   start the load again";
    wire_error(ErrorCode::NotFound, message)
}

fn failed(error: io::Error) -> v1::Error {
    let code = if undb_vfs::is_disk_full(&error) { ErrorCode::DiskFull } else { ErrorCode::Unavailable };
    wire_error(code, format!("a part of a bulk load was not written: {error}"))
}

fn engine_failed(error: EngineError) -> v1::Error {
    failed(match error {
        EngineError::Io { source, .. } => source,
        EngineError::DiskFull { .. } => io::Error::new(io::ErrorKind::StorageFull, error),
        other => io::Error::other(other),
    })
}

pub(crate) fn no_room() -> v1::Error {
    let message = "a store has too little space for the load, which temporarily needs up to twice its size; \
                   add disk space, stores or shards";
    wire_error(ErrorCode::DiskFull, message)
}

#[cfg(test)]
mod tests;
