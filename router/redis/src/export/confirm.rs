//! Proves without a snapshot that the fields of a hash in the old form were read at one moment.
//!
//! A version never comes back, so a record that has the same version in two linearizable reads has not changed in between. A field
//! that comes or goes changes the top record.
//!
//! That is not enough at a secondary site, whose link can write one change of a hash in several commands. The moment must there be
//! that of a [whole read](Table::get_whole), at which the link has left no change half written.

use super::ReadError;
use crate::collection::{Header, KIND_HASH, is_old_hash};
use bytes::Bytes;
use futures::future::try_join_all;
use std::collections::BTreeSet;
use undb_sdk::{Key, Record, Result, ScanOptions, Span, Table, VIEW_KEYS_MAX};
use undb_types::redis_kind;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const SECOND_PASS_PAGE_LEN: u32 = 10_000;
/// The fields of a hash that is read in one request have at most this size together.
const SMALL_HASH_BYTES_MAX: u64 = 1 << 20;

/// The number of the fields that a pass has read, and a checksum of their names and versions.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct FieldsSeen {
    pub count: u64,
    checksum: u64,
}

impl FieldsSeen {
    pub fn add(&mut self, fields: &[(Key, Record)]) {
        self.count += fields.len() as u64;
        for (key, record) in fields {
            self.checksum = xxh3_64_with_seed(&key.sort, self.checksum ^ record.version);
        }
    }
}

/// Fails with [`ReadError::Changed`] unless a hash still has this version of its top record, and the fields of the first pass.
pub(super) async fn confirm_fields(
    table: &Table,
    key: &Key,
    top_version: u64,
    fields: Span,
    first_pass: FieldsSeen,
) -> Result<(), ReadError> {
    confirm_top(table, key, top_version).await?;
    let mut scan = table.scan(ScanOptions::over(fields).keys_only().page_len(SECOND_PASS_PAGE_LEN))?;
    let mut second_pass = FieldsSeen::default();
    while let Some(page) = scan.next_page().await? {
        second_pass.add(&page);
    }
    if second_pass != first_pass {
        return Err(ReadError::Changed);
    }
    // Both passes can miss a field that a link has added after the top record, and has deleted again since.
    confirm_top(table, key, top_version).await
}

async fn confirm_top(table: &Table, key: &Key, version: u64) -> Result<(), ReadError> {
    let now = if table.is_at_secondary_site() {
        table.get_whole([key.clone()], false).await?.pop().flatten()
    } else {
        table.meta(key).await?
    };
    now.filter(|now| now.version == version).map(drop).ok_or(ReadError::Changed)
}

/// Returns the hash keys under which this page of a scan may show a part of a change of a hash. Only a secondary site has any.
pub async fn unconfirmed_hashes(table: &Table, page: &[(Key, Record)]) -> Result<BTreeSet<Bytes>> {
    if !table.is_at_secondary_site() {
        return Ok(BTreeSet::new());
    }
    let hashes: BTreeSet<&Bytes> =
        page.iter().filter(|(_, record)| is_old_hash(record)).map(|(key, _)| &key.hash).collect();
    let records: Vec<&(Key, Record)> = page
        .iter()
        .filter(|(key, record)| {
            hashes.contains(&key.hash) && matches!(record.kind, KIND_HASH | redis_kind::FIELD)
        })
        .collect();
    // A whole read of more keys would wait until none of them changes.
    let mut reads = Vec::new();
    for part in records.chunks(VIEW_KEYS_MAX) {
        reads.push(table.get_whole(part.iter().map(|(key, _)| key.clone()).collect::<Vec<_>>(), false));
    }
    let versions = try_join_all(reads).await?.into_iter().flatten().map(|now| now.map(|now| now.version));
    let changed = records.into_iter().zip(versions).filter(|((_, record), now)| *now != Some(record.version));
    Ok(changed.map(|((key, _), _)| key.hash.clone()).collect())
}

/// Reads a key for another attempt, and returns its record and the records that follow it at the same moment.
///
/// No turn holds up a link. A secondary site therefore reads a small hash in one whole read, which new values of its fields cannot spoil.
pub async fn read_again(table: &Table, key: &Key) -> Result<Option<(Record, Vec<(Key, Record)>)>> {
    let Some(top) = table.get(key).await? else { return Ok(None) };
    let is_small_hash = top.kind == KIND_HASH
        && Header::decode(&top.value).is_some_and(|hash| hash.len < VIEW_KEYS_MAX as u64);
    let Some(prefix) =
        super::parts_prefix(key, &top).filter(|_| is_small_hash && table.is_at_secondary_site())
    else {
        return Ok(Some((top, Vec::new())));
    };
    let options =
        ScanOptions::over(Span::Within(key.hash.clone(), prefix)).keys_only().limit(VIEW_KEYS_MAX - 1);
    let fields = table.scan(options)?.next_page().await?.unwrap_or_default();
    if fields.iter().map(|(_, field)| u64::from(field.value_len)).sum::<u64>() > SMALL_HASH_BYTES_MAX {
        return Ok(Some((top, Vec::new())));
    }
    let keys: Vec<Key> = fields.into_iter().map(|(key, _)| key).chain([key.clone()]).collect();
    let mut records = table.get_whole(keys.clone(), true).await?;
    let Some(top) = records.pop().flatten() else { return Ok(None) };
    Ok(Some((top, keys.into_iter().zip(records).filter_map(|(key, field)| Some((key, field?))).collect())))
}
