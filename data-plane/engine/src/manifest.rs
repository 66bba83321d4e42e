//! The engine's manifest: which trees and which data files there are. What it does not name is deleted at
//! open.
//!
//! ```text
//! magic "UNDBMANI" | format u32 LE = 3 or 4 | body_len u32 LE | crc32c u32 LE of format, body_len and body | body
//! body: next_generation, next_data_id
//!       count of trees { shard, replica, kind, threshold, generation }
//!       count of data files { id, bytes, record_bytes, created_ms, class }     (all varints)
//! ```
//! The file is replaced as a whole (temporary file, sync, rename, sync of the directory), and so is its second copy,
//! `MANIFEST.copy`, just before. Where one is damaged or missing the other takes its place.
//!
//! Where both are, beside existing data, the engine does not open, and nothing is deleted. Nor does it where only a
//! copy is left that does not know of all trees and files: a build without copies has run since, and wrote the other.

use crate::error::{EngineError, Result};
use crate::gc::data_file::parse_data_name;
use crate::tree::EngineKind;
use crate::tree::entry::{Input, put_varint};
use crate::tree::shared::{DATA_DIR, MANIFEST_FILE, TREES_DIR, parse_generation};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use undb_types::{GroupId, ReplicaId, ShardId};
use undb_vfs::{Fs, Lacks, read_file_twice};

const MAGIC: [u8; 8] = *b"UNDBMANI";
/// The format of a new engine. All have one layout, and say where trees are, for builds that would take them for empty: 1 has
/// an index of the `lsm-tree` crate for each, 2 one of that or of `undb-index` for each, 3 one `undb-index` for all.
pub const MANIFEST_FORMAT: u32 = 3;
/// The same as 3, once trees have been split in the index.
const SPLITS_FORMAT: u32 = 4;
const HEADER_LEN: usize = 20;

/// A tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TreeRecord {
    /// Which engine keeps it.
    pub kind: EngineKind,
    /// Values from so many bytes on are kept apart.
    pub threshold: u32,
    /// Names its content in the index, or its directory.
    pub generation: u64,
}

/// A data file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DataRecord {
    /// Its size in bytes.
    pub bytes: u64,
    /// Bytes of the records in it when it was written.
    pub record_bytes: u64,
    /// When it was written, as the garbage collector's caller told.
    pub created_ms: u64,
    /// How often its values survived a collection.
    pub class: u8,
}

/// The whole manifest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Manifest {
    /// The next number of a tree's content, never used before.
    pub next_generation: u64,
    /// The next data file id, never used before.
    pub next_data_id: u64,
    /// Trees.
    pub trees: BTreeMap<GroupId, TreeRecord>,
    /// Data files.
    pub data: BTreeMap<u64, DataRecord>,
    /// Trees may share keys of the index.
    pub has_splits: bool,
}

impl Manifest {
    /// Reads the manifest of the engine in `dir`, or its second copy, and the format that it has; none: this is a new engine.
    /// Then both are whole.
    pub fn load(fs: &dyn Fs, dir: &Path) -> Result<Option<(Manifest, u32)>> {
        let path = &dir.join(MANIFEST_FILE);
        let failed = |e| EngineError::io("read the manifest", e);
        let found = read_file_twice(fs, path, |bytes| Manifest::decode(path, bytes)).map_err(failed)?;
        let Some(found) = found.transpose()? else { return Ok(None) };
        if found.lacks == Lacks::File {
            // IMPORTANT: before anything is written. What the manifest does not name is deleted next.
            if let Some(name) = found.value.first_newer(fs, dir).map_err(failed)? {
                let detail = format!("it is corrupted or missing, and its second copy is older than {name}");
                return Err(EngineError::corrupt(path.display().to_string(), detail));
            }
            tracing::error!(path = %path.display(), "manifest is corrupted or missing; using its second \
                                                     copy");
        }
        found.settle(fs, path).map_err(failed)?;
        let format = found.bytes.get(8..12).and_then(|bytes| bytes.try_into().ok()).map(u32::from_le_bytes);
        Ok(Some((found.value, format.unwrap_or_default())))
    }

    /// A tree or data file in `dir` whose number this manifest has not given away yet.
    fn first_newer(&self, fs: &dyn Fs, dir: &Path) -> io::Result<Option<String>> {
        type Number = fn(&str) -> Option<u64>;
        let parts = [
            (TREES_DIR, self.next_generation, parse_generation as Number),
            (DATA_DIR, self.next_data_id, parse_data_name),
        ];
        for (part, next, number) in parts {
            let names = if fs.exists(&dir.join(part))? { fs.list(&dir.join(part))? } else { Vec::new() };
            if let Some(name) = names.iter().find(|name| number(name).is_some_and(|number| number >= next)) {
                return Ok(Some(format!("{part}/{name}")));
            }
        }
        Ok(None)
    }

    /// Encodes it.
    pub fn encode(&self) -> Vec<u8> {
        self.encode_as(if self.has_splits { SPLITS_FORMAT } else { MANIFEST_FORMAT })
    }

    /// Encodes it as a build of `format` does; tests make old directories with it.
    pub fn encode_as(&self, format: u32) -> Vec<u8> {
        let mut body = vec![];
        put_varint(&mut body, self.next_generation);
        put_varint(&mut body, self.next_data_id);
        put_varint(&mut body, self.trees.len() as u64);
        for (group, tree) in &self.trees {
            let numbers = [
                group.shard.0,
                group.replica.0,
                tree.kind.code().into(),
                tree.threshold.into(),
                tree.generation,
            ];
            numbers.into_iter().for_each(|n| put_varint(&mut body, n));
        }
        put_varint(&mut body, self.data.len() as u64);
        for (id, data) in &self.data {
            let numbers = [*id, data.bytes, data.record_bytes, data.created_ms, data.class.into()];
            numbers.into_iter().for_each(|n| put_varint(&mut body, n));
        }
        let mut out = MAGIC.to_vec();
        out.extend_from_slice(&format.to_le_bytes());
        out.extend_from_slice(&u32::try_from(body.len()).expect("a manifest is small").to_le_bytes());
        out.extend_from_slice(&checksum(format, &out[8..], &body).to_le_bytes());
        out.extend_from_slice(&body);
        out
    }

    /// Decodes it; `path` is for messages.
    pub fn decode(path: &Path, bytes: &[u8]) -> Result<Manifest> {
        let bad = |detail: &str| EngineError::corrupt(path.display().to_string(), detail);
        let word = |at: usize| -> Result<u32> {
            let word =
                bytes.get(at..at + 4).and_then(|b| b.try_into().ok()).ok_or_else(|| bad("truncated"))?;
            Ok(u32::from_le_bytes(word))
        };
        if bytes.get(..8) != Some(&MAGIC[..]) {
            return Err(bad("not a manifest"));
        }
        let found = word(8)?;
        if found == 0 {
            return Err(bad("format 0"));
        }
        if found > SPLITS_FORMAT {
            return Err(EngineError::NewerFormat { path: path.into(), found, supported: SPLITS_FORMAT });
        }
        let body = bytes.get(HEADER_LEN..).ok_or_else(|| bad("truncated"))?;
        if body.len() != word(12)? as usize || checksum(found, &bytes[8..16], body) != word(16)? {
            return Err(bad("checksum differs"));
        }
        Ok(Manifest { has_splits: found >= SPLITS_FORMAT, ..Self::decode_body(Input(body))? })
    }

    fn decode_body(mut input: Input<'_>) -> Result<Manifest> {
        let mut manifest = Manifest {
            next_generation: input.varint()?,
            next_data_id: input.varint()?,
            ..Default::default()
        };
        for _ in 0..input.varint()? {
            let group = GroupId { shard: ShardId(input.varint()?), replica: ReplicaId(input.varint()?) };
            let kind = EngineKind::from_code(input.byte()?)?;
            let tree = TreeRecord { kind, threshold: input.varint_u32()?, generation: input.varint()? };
            manifest.trees.insert(group, tree);
        }
        for _ in 0..input.varint()? {
            let id = input.varint()?;
            let (bytes, record_bytes) = (input.varint()?, input.varint()?);
            let data = DataRecord { bytes, record_bytes, created_ms: input.varint()?, class: input.byte()? };
            manifest.data.insert(id, data);
        }
        input.end()?;
        Ok(manifest)
    }
}

/// IMPORTANT: of the format, too. With a flipped bit it would be an older one, and the index would be made anew from directories
/// that are gone. Up to format 2 that made no difference, and only the body was summed.
fn checksum(format: u32, format_and_len: &[u8], body: &[u8]) -> u32 {
    let head = if format > 2 { crc32c::crc32c(format_and_len) } else { 0 };
    crc32c::crc32c_append(head, body)
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_vfs::{OsFs, write_file_twice};

    #[test]
    fn the_manifest_of_two_terabytes_is_a_hundredth_of_a_data_file() {
        let bytes = crate::EngineOptions::default().data_file_bytes;
        let group = |n: u64| GroupId { shard: ShardId(90_000 + n), replica: ReplicaId(900_000 + n) };
        let tree =
            |n: u64| TreeRecord { kind: EngineKind::Separated, threshold: 1024, generation: 50_000 + n };
        let file = DataRecord { bytes, record_bytes: bytes, created_ms: 1_800_000_000_000, class: 2 };
        let manifest = Manifest {
            trees: (0..5500).map(|n| (group(n), tree(n))).collect(),
            data: (0..32_000).map(|n| (1_000_000 + n, file)).collect(),
            ..Manifest::default()
        };
        let len = manifest.encode().len() as u64;
        assert!(len < bytes / 100, "{len} bytes");
    }

    fn manifest() -> Manifest {
        let group = GroupId { shard: ShardId(300), replica: ReplicaId(7) };
        let tree = TreeRecord { kind: EngineKind::Separated, threshold: 1024, generation: 9 };
        let data =
            DataRecord { bytes: 1 << 26, record_bytes: 1 << 25, created_ms: 1_700_000_000_000, class: 2 };
        Manifest {
            has_splits: false,
            next_generation: 10,
            next_data_id: 5,
            trees: [(group, tree)].into(),
            data: [(4, data)].into(),
        }
    }

    #[test]
    fn a_manifest_decodes_to_what_was_encoded() {
        for manifest in [Manifest::default(), manifest()] {
            assert_eq!(
                Manifest::decode(Path::new("m"), &manifest.encode()).expect("our own encoding"),
                manifest
            );
        }
    }

    #[test]
    fn a_second_copy_that_is_older_than_a_tree_or_file_is_refused_and_changes_nothing() {
        let names = [
            ("trees/300-7-9", false),
            ("trees/300-7-10", true),
            ("data/0000000000000004.data", false),
            ("data/0000000000000005.data", true),
            ("data/not-ours", false),
        ];
        for (name, is_newer) in names {
            let dir = tempfile::tempdir().expect("dir");
            let (fs, path) = (OsFs::default(), dir.path().join(MANIFEST_FILE));
            std::fs::create_dir_all(dir.path().join(name)).expect("made");
            write_file_twice(&fs, &path, &manifest().encode()).expect("written");
            std::fs::write(&path, b"rotten").expect("spoilt");
            assert_eq!(Manifest::load(&fs, dir.path()).is_err(), is_newer, "{name}");
            assert_eq!(std::fs::read(&path).expect("read") == b"rotten", is_newer, "{name}");
        }
    }

    #[test]
    fn any_flipped_bit_is_an_error() {
        let good = manifest().encode();
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(Manifest::decode(Path::new("m"), &bad).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn a_newer_format_names_both_versions() {
        let mut newer = manifest().encode();
        newer[8] = 9;
        let refused = Manifest::decode(Path::new("m"), &newer).expect_err("newer");
        assert!(matches!(refused, EngineError::NewerFormat { found: 9, supported: SPLITS_FORMAT, .. }));
    }
}
