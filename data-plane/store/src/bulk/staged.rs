//! The parts of loads, from their coming until they are installed or given up. All of it blocks.
//!
//! ```text
//! bulk/SHARD-ID/0, 1, ...      the parts as they came; never changed
//! bulk/SHARD-ID/pin-INDEX      empty: they stay until this replica has applied that index
//! ```
//! What the parts hold is checked when they come and kept in memory only. After a start a load that is pinned can still be
//! installed, but none can be added to or pinned: its client begins again.

use super::{Outcome, install_bytes, no_room};
use crate::disk::DiskGate;
use crate::kv::wire::{check_encoding, check_key};
use crate::kv::writer::busy;
use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_types::{KeyRange, Partitioning, VALUE_BYTES_MAX};
use undb_vfs::{Fs, write_file_atomic};

/// Of one store at a time.
const LOADS_MAX: usize = 256;
/// Of one shard. Those that were given up stay for some seconds.
const LOADS_OF_SHARD_MAX: usize = 16;
/// Each part is a file: beside so many small ones, they must have so many bytes on average.
const SMALL_PARTS_MAX: u64 = 16;
const PART_BYTES_MIN: u64 = 64 << 10;
/// What a record may have in a part beside its key and value: all lengths and numbers at their longest.
const RECORD_HEAD_BYTES_MAX: u64 = 64;
/// That work for clients at once; all but one wait for the lock.
const THREADS_MAX: usize = 8;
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

/// What the parts so far hold.
#[derive(Clone, Debug, Default)]
struct Held {
    load: v1::StagedLoad,
    first_key: Bytes,
    last_key: Bytes,
}

impl Held {
    /// With one more part, if that can be installed behind the others.
    fn and(mut self, part: &Bytes, (range, partitioning): (&KeyRange, Partitioning)) -> Outcome<Self> {
        let invalid =
            |why: String| wire_error(ErrorCode::InvalidArgument, format!("a part of a bulk load: {why}"));
        let before = self.load;
        for record in records(part.clone()) {
            let record = record.map_err(invalid)?;
            check_key(&record.key, range)?;
            check_encoding(&record.key, partitioning)?;
            if record.key <= self.last_key || record.value.len() > VALUE_BYTES_MAX {
                return Err(invalid(format!(
                    "keys must be in ascending order, and values must not exceed {VALUE_BYTES_MAX} bytes"
                )));
            }
            if self.load.keys == 0 {
                self.first_key = Bytes::copy_from_slice(&record.key);
            }
            self.load.keys += 1;
            self.load.bytes += (record.key.len() + record.value.len()) as u64;
            self.load.timed_keys += u64::from(record.expire_at_ms != 0);
            self.last_key = record.key;
        }
        // Quotas count keys and values, and the disk gets the part as it is.
        let counted = self.load.bytes - before.bytes + (self.load.keys - before.keys) * RECORD_HEAD_BYTES_MAX;
        if part.len() as u64 > counted {
            return Err(invalid("it contains bytes that belong to no record".into()));
        }
        // A copy, or it would keep the whole part in memory.
        self.last_key = Bytes::copy_from_slice(&self.last_key);
        if u64::from(self.load.parts) > SMALL_PARTS_MAX + self.load.bytes / PART_BYTES_MIN {
            return Err(invalid(format!(
                "too many small parts; each part must have at least {PART_BYTES_MIN} bytes"
            )));
        }
        self.load.parts = self.load.parts.saturating_add(1);
        self.load.crc32c = crc32c::crc32c_append(self.load.crc32c, part);
        Ok(self)
    }
}

/// One by one: a few bytes may stand for very many.
pub(super) fn records(mut part: Bytes) -> impl Iterator<Item = Result<v1::Record, String>> {
    std::iter::from_fn(move || {
        let record = (!part.is_empty()).then(|| v1::Record::decode_length_delimited(&mut part))?;
        Some(record.inspect_err(|_| part.clear()).map_err(|e| e.to_string()))
    })
}

/// The loads of one store.
pub struct Staging {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    disk: Arc<DiskGate>,
    /// What they hold; none: they are of an earlier run. Held while files change. Rank: before the file system.
    loads: Mutex<BTreeMap<Name, (Kept, Option<Held>)>>,
    /// A load has begun.
    pub(super) begun: Notify,
    pub(super) turns: Arc<Semaphore>,
}

impl Staging {
    /// In a store's directory.
    pub fn new(fs: Arc<dyn Fs>, home: &std::path::Path, disk: Arc<DiskGate>) -> Self {
        let turns = Arc::new(Semaphore::new(THREADS_MAX));
        Self { fs, disk, turns, dir: home.join("bulk"), loads: Mutex::default(), begun: Notify::new() }
    }

    fn path(&self, name: Name) -> PathBuf {
        self.dir.join(format!("{}-{}", name.shard, name.load_id))
    }

    /// Takes the next part, durably; one that it has is not looked at. `may_have` judges all parts so far.
    pub(super) fn add(
        &self,
        name: Name,
        number: u32,
        part: &Bytes,
        keys: (&KeyRange, Partitioning),
        may_have: impl FnOnce(&v1::StagedLoad) -> Outcome,
    ) -> Outcome {
        let (mut loads, path) = (self.loads.lock(), self.path(name));
        let of_shard = loads.keys().filter(|other| other.shard == name.shard).count();
        let held = match loads.get(&name) {
            Some((_, Some(held))) if number < held.load.parts => return Ok(()),
            Some((kept, Some(held))) if number == held.load.parts && kept.pin == 0 => held.clone(),
            None if number == 0 && (loads.len() >= LOADS_MAX || of_shard >= LOADS_OF_SHARD_MAX) => {
                return Err(busy("too many bulk loads are in progress", 1000));
            }
            // IMPORTANT: one of an earlier run may be pinned, and not be known yet.
            None if number == 0 && !self.fs.exists(&path).map_err(failed)? => Held::default(),
            _ => return Err(not_there()),
        };
        let next = held.clone().and(part, keys)?;
        may_have(&next.load)?;
        let kept = Kept { pin: 0, touched: Instant::now() };
        // Before the files, so that what a failure leaves is removed.
        loads.insert(name, (kept, Some(held)));
        self.begun.notify_one();
        if number == 0 {
            undb_vfs::create_dir(&*self.fs, &path).map_err(failed)?;
        }
        write_file_atomic(&*self.fs, &path.join(number.to_string()), part).map_err(failed)?;
        loads.insert(name, (kept, Some(next)));
        Ok(())
    }

    /// What a load holds, if it has so many parts and lies in this range.
    pub(super) fn whole(&self, name: Name, parts: u32, range: &KeyRange) -> Outcome<v1::StagedLoad> {
        let held = self.loads.lock().get(&name).and_then(|(_, held)| held.clone());
        let fits = |held: &Held| {
            held.load.parts == parts && range.contains(&held.first_key) && range.contains(&held.last_key)
        };
        held.filter(fits)
            .map(|held| v1::StagedLoad { load_id: name.load_id, ..held.load })
            .ok_or_else(not_there)
    }

    /// Keeps a load until its index is applied here, also over a crash; if this is the same load, and it can be installed.
    pub(super) fn pin(&self, shard: u64, load: &v1::StagedLoad) -> Outcome {
        let (mut loads, name) = (self.loads.lock(), Name { shard, load_id: load.load_id });
        let others = loads.iter().filter(|(other, (kept, _))| other.shard != shard && kept.pin > 0);
        let promised: u64 =
            others.filter_map(|(_, (_, held))| Some(install_bytes(&held.as_ref()?.load))).sum();
        let Some((kept, Some(held))) = loads.get_mut(&name) else { return Err(not_there()) };
        if (v1::StagedLoad { load_id: load.load_id, index: load.index, ..held.load }) != *load {
            return Err(not_there());
        }
        // The disk may have filled since the parts came, and an install that meets its end stops the replica.
        let spare = self.disk.room_bytes().checked_sub(install_bytes(load)).ok_or_else(no_room)?;
        if promised > spare {
            return Err(busy(
                "a store is installing other loads, and has no space for all of them at once",
                1000,
            ));
        }
        // The highest counts: the question of a leader that is gone may come late.
        *kept = Kept { pin: kept.pin.max(load.index), touched: Instant::now() };
        write_file_atomic(&*self.fs, &self.path(name).join(format!("{PIN}{}", load.index)), &[])
            .map_err(failed)
    }

    /// A part of a load that is pinned.
    pub(super) fn read(&self, name: Name, number: u32) -> io::Result<Bytes> {
        undb_vfs::read_file(&*self.fs, &self.path(name).join(number.to_string())).map(Bytes::from)
    }

    /// Finds the loads of earlier runs.
    pub(super) fn find(&self) -> io::Result<()> {
        let mut loads = self.loads.lock();
        let found = if self.fs.exists(&self.dir)? { self.fs.list(&self.dir)? } else { Vec::new() };
        let named = |text: &String| {
            let (shard, load_id) = text.split_once('-')?;
            Some(Name { shard: shard.parse().ok()?, load_id: load_id.parse().ok()? })
        };
        for name in found.iter().filter_map(named) {
            let files = self.fs.list(&self.path(name))?;
            let pin = files.iter().filter_map(|file| file.strip_prefix(PIN)?.parse().ok()).max().unwrap_or(0);
            loads.entry(name).or_insert((Kept { pin, touched: Instant::now() }, None));
        }
        Ok(())
    }

    /// All of them, and whether each is of an earlier run.
    pub(super) fn all(&self) -> Vec<(Name, Kept, bool)> {
        self.loads.lock().iter().map(|(name, (kept, held))| (*name, *kept, held.is_none())).collect()
    }

    /// Unless it was pinned or added to since it was `seen`.
    pub(super) fn remove(&self, name: Name, seen: Kept) -> io::Result<()> {
        let mut loads = self.loads.lock();
        let Some((_, held)) = loads.get_mut(&name).filter(|(kept, _)| *kept == seen) else { return Ok(()) };
        // IMPORTANT: first. If only some files go, it must not be pinned again.
        *held = None;
        if self.fs.exists(&self.path(name))? {
            self.fs.remove_dir_all(&self.path(name))?;
        }
        loads.remove(&name);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::Measured;

    #[test]
    fn loads_of_several_shards_are_not_promised_the_same_room() {
        let (dir, disk) = (tempfile::tempdir().expect("a directory"), Arc::new(DiskGate::default()));
        let staging = Staging::new(Arc::new(undb_vfs::SimFs::new(dir.path())), dir.path(), disk.clone());
        let key = undb_types::encode_key(Partitioning::Range, b"k", b"");
        let record = v1::Record { key, value: vec![0; 1000].into(), ..Default::default() };
        let (part, all) =
            (record.encode_length_delimited_to_vec().into(), KeyRange::from(v1::KeyRange::default()));
        let pin = |shard| {
            let name = Name { shard, load_id: 1 };
            staging.add(name, 0, &part, (&all, Partitioning::Range), |_| Ok(())).expect("staged");
            let load = v1::StagedLoad { index: 7, ..staging.whole(name, 1, &all).expect("whole") };
            staging.pin(shard, &load).map_err(|error| error.code())
        };
        disk.measured(&[(Measured { capacity: 10_000, free: 2000 }, 0)]);
        assert_eq!([pin(1), pin(2), pin(1)], [Ok(()), Err(ErrorCode::ServerBusy), Ok(())]);
        disk.measured(&[(Measured { capacity: 10_000, free: 3000 }, 0)]);
        assert_eq!(pin(2), Ok(()));
    }
}
