//! replicas/SHARD-REPLICA.json: one replica on this store. Format version 1.
//!
//! Written before anything of the replica exists, rewritten when it has log entries, and kept for
//! ever as a tombstone when it is destroyed: a replica id is never used again, and a late
//! CreateReplica must not bring back a voter that has forgotten its votes.
//!
//! There is no second copy: one that is damaged costs its replica (`set_aside.rs`), which its peers have too. One
//! that a newer build wrote is whole, and so is its replica: the store does not start.

use super::sealed;
use crate::common::error::StoreError;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use undb_proto::v1;
use undb_types::{GroupId, KeyRange, ReplicaId, ShardId};
use undb_vfs::Fs;

const FORMAT_VERSION: u32 = 1;

/// Where a replica is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaState {
    /// Made, but its log may still be empty.
    Created,
    /// Its log has entries: from here an empty log is a fault.
    Started,
    /// The id is spent.
    Destroyed,
}

/// What a store must know of a replica before its tree and log are opened.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Descriptor {
    /// Layout of this file.
    pub format_version: u32,
    /// The shard.
    pub shard_id: u64,
    /// This store's copy of it.
    pub replica_id: u64,
    /// The table.
    pub table_id: u64,
    /// First key; base 16. This and the next three are as it was made: its log may have changed them since.
    pub start: String,
    /// First key behind; base 16; empty: none.
    pub end: String,
    /// Version of the range.
    pub epoch_version: u64,
    /// Base of the versions of its records.
    pub version_base: u64,
    /// Name of the table when the replica was made.
    pub table_name: String,
    /// Time to live of records that name none, in ms, when the replica was made; 0: for ever.
    pub ttl_ms: u64,
    /// separated | lsm | sled | device.
    pub engine: String,
    /// Values from this size on are separated, in bytes.
    pub threshold_bytes: u64,
    /// True when keys carry a hash prefix.
    pub hash: bool,
    /// Whether the table uses Redis hash tags. It is kept only for a rebuild of the metadata, and older builds ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hash_tags: Option<bool>,
    /// Where it is in its life.
    pub state: ReplicaState,
    /// In hex, the first key of the slice on which all other replicas have outvoted this one. Older builds ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outvoted_from: Option<String>,
    /// Of a tombstone whose tree is kept for a while (`trash.rs`). Older builds pass over it, and remove the tree.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trash: Option<Trashed>,
    /// Of the right half of a split.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<Parent>,
}

/// The replica on the same store whose keys one gets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parent {
    /// Its shard.
    pub shard_id: u64,
    /// Its id.
    pub replica_id: u64,
    /// The first members of the new shard: replica and store.
    pub members: Vec<(u64, u64)>,
}

/// What a tombstone says of a tree that is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trashed {
    /// By this store's clock.
    pub until_ms: u64,
    /// Of its keys and values.
    pub bytes: u64,
}

impl Descriptor {
    /// From cluster control's order.
    pub fn from_wire(shard: &v1::Shard, replica_id: u64, table: &v1::TableOptions) -> Self {
        let range = shard.range.clone().unwrap_or_default();
        Self {
            format_version: FORMAT_VERSION,
            shard_id: shard.shard_id,
            replica_id,
            table_id: shard.table_id,
            start: to_hex(&range.start),
            end: to_hex(&range.end),
            epoch_version: shard.epoch.map_or(0, |e| e.version),
            version_base: shard.version_base,
            table_name: table.name.clone(),
            ttl_ms: table.ttl_ms,
            engine: table.engine.clone(),
            threshold_bytes: table.threshold_bytes,
            hash: table.partitioning == v1::Partitioning::Hash as i32,
            state: ReplicaState::Created,
            hash_tags: None,
            outvoted_from: None,
            trash: None,
            parent: None,
        }
    }

    /// Of a replica of which only the name is known.
    pub fn unknown(group: GroupId) -> Self {
        let shard = v1::Shard { shard_id: group.shard.0, ..Default::default() };
        Self::from_wire(&shard, group.replica.0, &v1::TableOptions::default())
    }

    /// Its log and tree.
    pub fn group(&self) -> GroupId {
        GroupId { shard: ShardId(self.shard_id), replica: ReplicaId(self.replica_id) }
    }

    /// `threshold_bytes`, as the engine takes it.
    pub fn threshold(&self) -> u32 {
        u32::try_from(self.threshold_bytes).unwrap_or(u32::MAX)
    }

    /// The same with other keys.
    pub fn with_range(self, range: &KeyRange) -> Self {
        Self { start: to_hex(&range.start), end: to_hex(&range.end), ..self }
    }

    /// Returns the key of `outvoted_from`.
    pub fn outvoted_key(&self) -> Option<bytes::Bytes> {
        self.outvoted_from.as_deref().map(|hex| from_hex(hex).unwrap_or_default().into())
    }

    /// Sets or clears `outvoted_from`.
    pub fn set_outvoted_key(&mut self, key: Option<&[u8]>) {
        self.outvoted_from = key.map(to_hex);
    }

    /// The keys that it was made for.
    pub fn range(&self) -> Result<KeyRange, String> {
        Ok(KeyRange { start: from_hex(&self.start)?.into(), end: from_hex(&self.end)?.into() })
    }
}

/// What the folder of descriptors holds.
#[derive(Debug, Default)]
pub struct Descriptors {
    /// Tombstones included.
    pub whole: Vec<Descriptor>,
    /// Those that cannot be read, and why.
    pub damaged: Vec<(GroupId, String)>,
}

/// The folder of descriptors.
#[derive(Clone)]
pub struct Replicas {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
}

impl Replicas {
    pub(super) fn new(fs: Arc<dyn Fs>, dir: PathBuf) -> Self {
        Self { fs, dir }
    }

    fn path(&self, group: GroupId) -> PathBuf {
        self.dir.join(format!("{}-{}.json", group.shard, group.replica))
    }

    /// Writes one, durably.
    pub fn write(&self, descriptor: &Descriptor) -> Result<(), StoreError> {
        let path = self.path(descriptor.group());
        let bytes = sealed::encode(descriptor)?;
        undb_vfs::write_file_atomic(&*self.fs, &path, &bytes)
            .map_err(|source| StoreError::Io { path, source })
    }

    /// All of them. A damaged one does not keep the others from being read.
    pub fn read_all(&self) -> Result<Descriptors, StoreError> {
        let at = |source| StoreError::Io { path: self.dir.clone(), source };
        // IMPORTANT: a process that was killed may have renamed one and not synced its name. After a power failure a replica
        // that was destroyed since would be back, without its log.
        self.fs.sync_dir(&self.dir).map_err(at)?;
        let mut names = self.fs.list(&self.dir).map_err(at)?;
        names.retain(|name| name.ends_with(".json"));
        names.sort();
        let mut all = Descriptors::default();
        for name in names {
            match (self.read(&name), group_of(&name)) {
                (Ok(descriptor), _) => all.whole.push(descriptor),
                (Err(StoreError::Corrupt { path, detail }), Some(group)) => {
                    all.damaged.push((group, format!("{} is corrupted: {detail}", path.display())));
                }
                (Err(error), _) => return Err(error),
            }
        }
        Ok(all)
    }

    fn read(&self, name: &str) -> Result<Descriptor, StoreError> {
        let path = self.dir.join(name);
        let bytes = match undb_vfs::read_file(&*self.fs, &path) {
            Ok(bytes) => bytes,
            Err(error) if undb_vfs::is_unreadable(&error) => {
                return Err(StoreError::Corrupt { path, detail: error.to_string() });
            }
            Err(source) => return Err(StoreError::Io { path, source }),
        };
        let descriptor = decode(&path, &bytes)?;
        // Older builds wrote no checksum; the name is a second witness.
        if group_of(name).is_some_and(|group| group != descriptor.group()) {
            let detail = format!("it describes replica {}", descriptor.group());
            return Err(StoreError::Corrupt { path, detail });
        }
        Ok(descriptor)
    }
}

fn decode(path: &Path, bytes: &[u8]) -> Result<Descriptor, StoreError> {
    let (found, known) = (sealed::format_version(path, bytes)?, FORMAT_VERSION);
    match found > known {
        // Whoever knows a newer format writes checksums: without one the number itself has rotted.
        true if sealed::has_checksum(bytes) => {
            Err(StoreError::NewerFormat { path: path.to_path_buf(), found, known })
        }
        true => {
            Err(StoreError::Corrupt { path: path.to_path_buf(), detail: format!("format version {found}") })
        }
        false => sealed::decode(path, bytes),
    }
}

/// The replica that a file is of, by its name.
fn group_of(name: &str) -> Option<GroupId> {
    let (shard, replica) = name.strip_suffix(".json")?.split_once('-')?;
    Some(GroupId { shard: ShardId(shard.parse().ok()?), replica: ReplicaId(replica.parse().ok()?) })
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|b| format!("{b:02x}")).collect()
}

fn from_hex(text: &str) -> Result<Vec<u8>, String> {
    let digit = |c: u8| (c as char).to_digit(16).map(|d| d as u8);
    let (pairs, rest) = text.as_bytes().as_chunks::<2>();
    if !rest.is_empty() {
        return Err(format!("odd number of hexadecimal digits in {text:?}"));
    }
    pairs
        .iter()
        .map(|[a, b]| digit(*a).zip(digit(*b)).map(|(a, b)| a << 4 | b))
        .collect::<Option<_>>()
        .ok_or_else(|| format!("not hexadecimal: {text:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn descriptor() -> Descriptor {
        let shard = v1::Shard {
            shard_id: 3,
            table_id: 2,
            range: Some(v1::KeyRange { start: b"a\x00".as_slice().into(), end: b"\xff".as_slice().into() }),
            epoch: Some(v1::Epoch { version: 4, conf: 5 }),
            replicas: vec![],
            version_base: 1000,
        };
        let table = v1::TableOptions { name: "t".into(), engine: "lsm".into(), ..Default::default() };
        Descriptor::from_wire(&shard, 9, &table)
    }

    #[test]
    fn a_descriptor_reads_back_as_it_was_written() {
        let dir = tempfile::tempdir().expect("tempdir");
        let replicas = Replicas::new(Arc::new(undb_vfs::OsFs::new(dir.path())), dir.path().to_path_buf());
        let mut one = descriptor();
        replicas.write(&one).expect("written");
        one.state = ReplicaState::Destroyed;
        replicas.write(&one).expect("rewritten");
        let all = replicas.read_all().expect("read");
        assert_eq!((all.whole, all.damaged), (vec![one], vec![]));
    }

    #[test]
    fn a_descriptor_that_was_read_survives_a_power_failure_also_when_its_writer_was_killed() {
        for seed in 0..16 {
            let dir = tempfile::tempdir().expect("tempdir");
            let replicas =
                |fs: &undb_vfs::SimFs| Replicas::new(Arc::new(fs.clone()), dir.path().to_path_buf());
            let fs = undb_vfs::SimFs::new(dir.path());
            let mut one = descriptor();
            replicas(&fs).write(&one).expect("written");
            one.state = ReplicaState::Destroyed;
            // Created, written, synced and renamed; then its name would be synced.
            fs.crash_at(fs.ops() + 4);
            replicas(&fs).write(&one).expect_err("killed");
            let fs = fs.kill();
            assert_eq!(replicas(&fs).read_all().expect("read").whole, [one.clone()]);
            fs.crash(seed);
            let fs = undb_vfs::SimFs::new(dir.path());
            assert_eq!(replicas(&fs).read_all().expect("read").whole, [one], "seed {seed}");
        }
    }

    #[test]
    fn a_flipped_bit_costs_one_descriptor_and_none_is_believed_that_changed() {
        let dir = tempfile::tempdir().expect("tempdir");
        let replicas = Replicas::new(Arc::new(undb_vfs::OsFs::new(dir.path())), dir.path().to_path_buf());
        let (one, mut other) = (descriptor(), descriptor());
        other.shard_id += 1;
        replicas.write(&one).expect("written");
        replicas.write(&other).expect("written");
        let path = replicas.path(one.group());
        let good = std::fs::read(&path).expect("read");
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1 << (at % 8);
            std::fs::write(&path, bad).expect("write");
            let all = replicas.read_all().expect("the others are read");
            assert!(all.whole.contains(&other), "byte {at}");
            match &all.damaged[..] {
                [] => assert!(all.whole.contains(&one), "byte {at}"),
                [(group, _)] => assert!(*group == one.group() && all.whole.len() == 1, "byte {at}"),
                more => panic!("{more:?}"),
            }
        }
        // As an older build wrote it.
        std::fs::write(&path, serde_json::to_vec_pretty(&one).expect("json")).expect("write");
        assert_eq!(replicas.read_all().expect("read").whole, vec![one, other]);
    }

    #[test]
    fn the_layout_of_a_newer_build_is_refused_and_not_taken_for_damage() {
        let dir = tempfile::tempdir().expect("tempdir");
        let replicas = Replicas::new(Arc::new(undb_vfs::OsFs::new(dir.path())), dir.path().to_path_buf());
        let path = replicas.path(descriptor().group());
        let mut with_new_state = serde_json::to_value(descriptor()).expect("json");
        with_new_state["state"] = "moving".into();
        let other_fields = serde_json::json!({ "format_version": 2, "replica": "3-9" });
        for newer in [with_new_state, other_fields] {
            std::fs::write(&path, sealed::encode(&newer).expect("encoded")).expect("write");
            let refused = replicas.read_all().expect_err("a store that does not know it does not start");
            assert_eq!(refused.exit_code(), 12, "{refused}");
        }
    }

    #[test]
    fn ranges_keep_every_byte_and_bad_digits_are_an_error() {
        let range = descriptor().range().expect("base 16");
        assert_eq!((&range.start[..], &range.end[..]), (&b"a\x00"[..], &b"\xff"[..]));
        assert!(from_hex("abc").is_err());
        assert!(from_hex("zz").is_err());
    }

    #[test]
    fn the_format_is_the_golden_one() {
        let text = serde_json::to_string(&descriptor()).expect("json");
        assert_eq!(
            text,
            r#"{"format_version":1,"shard_id":3,"replica_id":9,"table_id":2,"start":"6100","end":"ff","epoch_version":4,"version_base":1000,"table_name":"t","ttl_ms":0,"engine":"lsm","threshold_bytes":0,"hash":false,"state":"created"}"#
        );
    }
}
