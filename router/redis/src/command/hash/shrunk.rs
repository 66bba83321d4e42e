//! Reads a hash that was large and is small now by the names of its fields.
//!
//! Until the store has compacted them, a scan of such a hash steps over all its deleted fields. Reads by name do not. The names are
//! only a guess from the last scan: they are the whole hash if all of them exist and the header counts as many.

use super::SMALL_LEN_MAX;
use crate::Failure;
use crate::command::Context;
use crate::command::model::{Hash, HashFormat, Item, top, value_bytes};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::HashMap;
use undb_sdk::Key;

const HASHES_MAX: usize = 1024;
/// The most bytes of names that are remembered for one hash.
const NAME_BYTES_MAX: usize = 4096;

/// The names that the last scans have found, by generation.
#[derive(Default)]
pub struct ShrunkHashes(Mutex<HashMap<u64, Vec<Bytes>>>);

fn has_shrunk(hash: Hash) -> bool {
    hash.format != HashFormat::ExpiringFields && hash.len <= SMALL_LEN_MAX
}

/// Remembers the names that a scan has found, if the hash has shrunk.
pub fn remember(cx: &Context, hash: Hash, fields: &[(Bytes, Bytes)]) {
    if !has_shrunk(hash) || fields.iter().map(|(name, _)| name.len()).sum::<usize>() > NAME_BYTES_MAX {
        return;
    }
    let mut known = cx.collections.shrunk_hashes.0.lock();
    if known.len() >= HASHES_MAX {
        known.clear();
    }
    known.insert(hash.generation, fields.iter().map(|(name, _)| Bytes::copy_from_slice(name)).collect());
}

/// Returns all fields of the hash that `item` describes, or `None` if it must be scanned.
pub async fn read(
    cx: &Context,
    key: &Bytes,
    item: &Item,
    values: bool,
) -> Result<Option<Vec<(Bytes, Bytes)>>, Failure> {
    let Some(hash) = item.hash()?.filter(|hash| has_shrunk(*hash) && !cx.is_staged()) else {
        return Ok(None);
    };
    let names = cx.collections.shrunk_hashes.0.lock().get(&hash.generation).cloned();
    let Some(names) = names.filter(|names| names.len() as u64 == hash.len) else { return Ok(None) };
    let keys: Vec<Key> = names.iter().map(|name| hash.field(key, name)).chain([top(key)]).collect();
    // If the failure lasts, the scan reports it.
    let Ok(mut found) = cx.keys.get_atomic(keys, values).await else { return Ok(None) };
    if found.pop().flatten().map(|header| header.version) != item.version() {
        return Ok(None);
    }
    cx.count(value_bytes(&found))?;
    Ok(names.into_iter().zip(found).map(|(name, record)| Some((name, record?.value))).collect())
}
