//! The format of a collection's top record.
//!
//! ```text
//! version u8 | generation u64 | length u64 | registered u8 | header | tree...
//! tree: root, or FF | root | root...
//! ```
//! The header, each tree, and each root after FF are a varint length followed by bytes. `registered` is 1 once the generation is in
//! the collector's registry. FF introduces a tree with runs. The version is 3 for a hash and for a collection with runs, and
//! otherwise 1.

use super::KIND_STREAM;
use super::node::{Node, PAGE_BYTES, put_sized, take_sized};
use bytes::{Buf, Bytes};
use undb_sdk::Record;
use undb_types::redis_kind::{self, GENERATION};

/// The offset of the flag `registered`.
pub(super) const REGISTERED: usize = 17;
/// No node has this height.
const HAS_RUNS: u8 = 0xff;

/// A decoded top record.
pub(super) struct Top {
    pub generation: u64,
    pub is_registered: bool,
    pub header: Bytes,
    /// The roots of each tree.
    pub trees: Vec<Vec<Node>>,
}

impl Top {
    /// Returns `None` unless the value has this format.
    pub fn decode(kind: u32, value: &Bytes) -> Option<Self> {
        let generation = value.get(GENERATION).filter(|_| redis_kind::has_roots(kind, value))?.get_u64();
        let (registered, mut rest) = value.get(REGISTERED..)?.split_first()?;
        let (header, mut trees) = (value.slice_ref(take_sized(&mut rest)?), Vec::with_capacity(2));
        while !rest.is_empty() || trees.is_empty() {
            trees.push(decode_roots(&value.slice_ref(take_sized(&mut rest)?))?);
        }
        Some(Self { generation, is_registered: *registered == 1, header, trees })
    }
}

fn decode_roots(tree: &Bytes) -> Option<Vec<Node>> {
    let Some(mut rest) = tree.strip_prefix(&[HAS_RUNS]) else { return Some(vec![Node::decode(tree)?]) };
    let mut roots = Vec::new();
    while !rest.is_empty() || roots.is_empty() {
        roots.push(Node::decode(&tree.slice_ref(take_sized(&mut rest)?))?);
    }
    Some(roots)
}

/// Appends a tree, given its roots.
pub(super) fn put_tree(out: &mut Vec<u8>, roots: &[Node]) {
    if let [root] = roots {
        return put_sized(out, &root.encode());
    }
    let mut tree = vec![HAS_RUNS];
    roots.iter().for_each(|root| put_sized(&mut tree, &root.encode()));
    put_sized(out, &tree);
}

/// Returns true for the top record of a hash, list, set, sorted set, stream or paged string.
pub fn is_collection(record: &Record) -> bool {
    redis_kind::has_pages(record.kind)
}

/// Returns the generation and the length that a top record states. The header of an old hash has them in the same places.
pub(super) fn summary(record: &Record) -> Option<(u64, u64)> {
    let is_known = redis_kind::has_roots(record.kind, &record.value)
        || redis_kind::is_hash_header(record.kind, &record.value);
    let mut rest = record.value.get(GENERATION.start..).filter(|_| is_known)?;
    Some((rest.try_get_u64().ok()?, rest.try_get_u64().ok()?))
}

/// Returns the length of a collection from its top record, which must have its value. It includes the expired fields of a hash.
pub fn len_of(record: &Record) -> Option<u64> {
    summary(record).map(|(_, len)| len)
}

/// Returns true if the write that turns one top record into another adds no element to the collection. The consumer groups of a
/// stream may grow, because its workers must take entries before they can remove them.
pub fn only_drains(old: &Record, new: &Record) -> bool {
    let Some(((old_generation, old_len), (generation, len))) = summary(old).zip(summary(new)) else {
        return false;
    };
    // The header of a stream changes with each entry that is added.
    fn header(record: &Record) -> Option<&[u8]> {
        take_sized(&mut record.value.get(REGISTERED + 1..)?)
    }
    let has_same_entries = match redis_kind::is_hash_header(new.kind, &new.value) {
        true => len == old_len,
        false => new.kind == KIND_STREAM && header(new) == header(old),
    };
    len < old_len || (has_same_entries && generation == old_generation) || new.value == old.value
}

/// Estimates the size of a collection's pages from its top record, assuming that they are two thirds full.
pub fn estimate_bytes(record: &Record) -> u64 {
    const PAGE: u64 = PAGE_BYTES as u64 * 2 / 3;
    const CHILDREN: u64 = PAGE / 14;
    let leaves = |root: &Node| match root {
        Node::Branch(branch) => {
            CHILDREN.saturating_pow(u32::from(branch.height) - 1).saturating_mul(branch.children.len() as u64)
        }
        Node::Leaf(_) => 0,
    };
    let trees = Top::decode(record.kind, &record.value).map(|top| top.trees).unwrap_or_default();
    trees.iter().flatten().map(|root| leaves(root).min(root.len()).min(1 << 40) * PAGE).sum()
}
