//! The entries of indexes: keys without values. A label lies in 64 hash keys, by the ids of its vertices; an index of a
//! property in 256, of which each value has 16. Every vertex has an entry under no label, so that listing vertices
//! reads no edges.

use bytes::Bytes;
use undb_graph_model::{Result, Value, VertexId};
use undb_rows::push_text;
use undb_sdk::{Key, Span};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::{ENTRY, Index, IndexState, home, whole_id, with_id};
use crate::error::damaged;

const OF_LABEL: u8 = b'l';
const OF_VALUE: u8 = b'x';
/// No record has this sort key.
const NO_RECORD: u8 = 0;
const LABEL_BUCKETS: u64 = 64;
const VALUE_BUCKETS: u64 = 16;

/// Where the entries of a label lie; of `None`, those of all vertices.
pub fn label_spans(label: Option<&str>) -> Vec<Span> {
    (0..LABEL_BUCKETS)
        .map(|bucket| Span::Within(label_hash(label, bucket), Bytes::from_static(&[ENTRY])))
        .collect()
}

/// Where the entries of a value lie, and of any other with the same digest.
pub fn value_spans(index: &Index, value: &Value) -> Vec<Span> {
    let digest = digest(value);
    let span = |bucket| Span::Within(value_hash(index, slot(digest, bucket)), value_prefix(digest).into());
    (0..VALUE_BUCKETS).map(span).collect()
}

pub(crate) fn index_spans(index: &Index) -> Vec<Span> {
    (0..=u8::MAX).map(|slot| Span::Within(value_hash(index, slot), Bytes::new())).collect()
}

/// The spans of the entries whose value's digest begins with `prefix`.
pub(crate) fn digest_spans(index: &Index, prefix: &[u8]) -> Vec<Span> {
    let sort = Bytes::from([&[ENTRY][..], prefix].concat());
    (0..=u8::MAX).map(|slot| Span::Within(value_hash(index, slot), sort.clone())).collect()
}

/// The index and the digest of a [`value_entry`], which all entries of one value share.
pub(crate) fn value_group(entry: &Key) -> Bytes {
    entry.hash.iter().skip(2).chain(entry.sort.iter().skip(1).take(size_of::<u64>())).copied().collect()
}

/// Returns the [`value_group`] of the entries of a value.
pub(crate) fn value_group_of(index: &Index, value: &Value) -> Bytes {
    [&index.id.to_be_bytes()[..], &digest(value).to_be_bytes()[..]].concat().into()
}

pub(crate) fn is_value_entry(key: &Key) -> bool {
    key.hash.first() == Some(&OF_VALUE)
}

pub(crate) fn label_entry(label: Option<&str>, id: &VertexId) -> Key {
    Key::new(label_hash(label, xxh3_64(&home(id)) % LABEL_BUCKETS), with_id(vec![ENTRY], id))
}

/// The key that stands for a label in a turn. Nothing is stored there, so that turn holds up no write.
pub(crate) fn label_turn_key(label: Option<&str>) -> Key {
    Key::new(label_hash(label, 0), vec![NO_RECORD])
}

pub(crate) fn value_entry(index: &Index, value: &Value, id: &VertexId) -> Key {
    let digest = digest(value);
    let slot = slot(digest, xxh3_64(&home(id)) % VALUE_BUCKETS);
    Key::new(value_hash(index, slot), with_id(value_prefix(digest), id))
}

/// The vertex that an entry names.
pub fn entry_vertex(key: &Key) -> Result<VertexId> {
    match (key.hash.first(), &key.sort[..]) {
        (Some(&OF_LABEL), [ENTRY, id @ ..]) | (Some(&OF_VALUE), [ENTRY, _, _, _, _, _, _, _, _, id @ ..]) => {
            whole_id(id)
        }
        _ => Err(damaged("an entry of an index")),
    }
}

/// True for an entry of a label, of all vertices, or of one of these indexes that is ready.
pub(crate) fn is_ready_entry(key: &Key, indexes: &[Index]) -> bool {
    match &key.hash[..] {
        [OF_LABEL, ..] => true,
        [OF_VALUE, slot, ..] => indexes
            .iter()
            .any(|index| index.state == IndexState::Ready && key.hash == value_hash(index, *slot)),
        _ => false,
    }
}

fn label_hash(label: Option<&str>, bucket: u64) -> Bytes {
    let mut hash = vec![OF_LABEL, bucket as u8];
    if let Some(label) = label {
        push_text(&mut hash, label);
    }
    hash.into()
}

fn slot(digest: u64, bucket: u64) -> u8 {
    digest.wrapping_add(bucket) as u8
}

fn value_hash(index: &Index, slot: u8) -> Bytes {
    [&[OF_VALUE, slot][..], &index.id.to_be_bytes()[..]].concat().into()
}

fn value_prefix(digest: u64) -> Vec<u8> {
    [&[ENTRY][..], &digest.to_be_bytes()[..]].concat()
}

/// The same for values that a filter calls equal.
fn digest(value: &Value) -> u64 {
    let mut hasher = Xxh3::new();
    let mut add = |tag: u8, word: u64, bytes: &[u8]| {
        hasher.update(&[tag]);
        hasher.update(&word.to_be_bytes());
        hasher.update(bytes);
    };
    let mut left = vec![value];
    while let Some(value) = left.pop() {
        match value {
            Value::Null => add(0, 0, &[]),
            Value::Bool(truth) => add(1, u64::from(*truth), &[]),
            Value::Int(int) => add(2, *int as u64, &[]),
            Value::Float(float) if is_int(*float) => add(2, *float as i64 as u64, &[]),
            Value::Float(float) => add(3, float.to_bits(), &[]),
            Value::Text(text) => add(4, text.len() as u64, text.as_bytes()),
            Value::Bytes(bytes) => add(5, bytes.len() as u64, &bytes[..]),
            Value::Temporal(bytes) => add(7, bytes.len() as u64, bytes),
            Value::List(items) => {
                add(6, items.len() as u64, &[]);
                left.extend(items);
            }
        }
    }
    hasher.digest()
}

fn is_int(float: f64) -> bool {
    let end = -(i64::MIN as f64);
    float.fract() == 0.0 && (-end..end).contains(&float)
}
