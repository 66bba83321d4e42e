//! Replaces a whole stored value atomically, on the condition that nobody has changed it since it was read.

use super::{ImportError, Importer, is_redis_top};
use crate::Failure;
use crate::collection::ScannedCollection;
use crate::command::{Hash, Job, KIND_HASH, Work};
use crate::layout::named;
use crate::resp::Reply;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::sync::Arc;
use undb_sdk::{Batch, Expect, Expiry, Key, Mutation, PutOptions, Record, ScanOptions, Span, Table};
use undb_types::BATCH_LEN_MAX;

/// The fields of a hash are written in batches of about this size, and the last batch has the top record.
const FIELD_BATCH_BYTES: usize = 1 << 20;

/// The records of one value, with the keys under which they are stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredValue {
    /// The key of the top record.
    pub key: Key,
    /// The top record, or `None` if there is no value.
    pub top: Option<Record>,
    /// The fields or pages, in key order.
    pub parts: Vec<(Key, Record)>,
}

fn options_of(record: &Record) -> PutOptions {
    let expiry = if record.expire_at_ms == 0 { Expiry::Forever } else { Expiry::AtMs(record.expire_at_ms) };
    PutOptions::new().kind(record.kind).expiry(expiry)
}

impl StoredValue {
    /// Reads a value. It leaves out pages, which never change.
    pub fn read(table: &Table, key: Key) -> BoxFuture<'_, undb_sdk::Result<Self>> {
        Box::pin(async move {
            let mut value = Self { top: table.get(key.clone()).await?, key, parts: Vec::new() };
            if let Some(hash) = value.hash() {
                let mut scan = table.scan(ScanOptions::over(value.fields_span(hash)))?;
                while let Some(page) = scan.next_page().await? {
                    value.parts.extend(page);
                }
            }
            Ok(value)
        })
    }

    /// Returns the version of each record, which is 0 for an absent top record.
    pub fn versions(&self) -> Vec<(Key, u64)> {
        let parts = self.parts.iter().map(|(key, part)| (key.clone(), part.version));
        std::iter::once((self.key.clone(), self.top.as_ref().map_or(0, |top| top.version)))
            .chain(parts)
            .collect()
    }

    /// Returns false if a field or a page is missing.
    pub fn is_complete(&self) -> bool {
        match (self.hash(), self.redis_top()) {
            (Some(hash), _) => self.fields().count() as u64 == hash.len,
            (None, Some(_)) => self.collection().is_some(),
            (None, None) => true,
        }
    }

    /// Returns true if clients cannot tell two values apart.
    pub fn has_content_of(&self, other: &Self) -> bool {
        let summary = |value: &Self| value.top.as_ref().map(|top| (top.kind, top.expire_at_ms));
        summary(self) == summary(other)
            && match (self.redis_top(), other.redis_top()) {
                (Some(own), Some(_)) if own.kind == KIND_HASH => self.fields().eq(other.fields()),
                (Some(own), Some(theirs)) => ScannedCollection::has_same_roots(&own.value, &theirs.value),
                _ => self.top.as_ref().map(|top| &top.value) == other.top.as_ref().map(|top| &top.value),
            }
    }

    fn redis_top(&self) -> Option<&Record> {
        self.top.as_ref().filter(|top| is_redis_top(&self.key, top.kind, &top.value))
    }

    fn hash(&self) -> Option<Hash> {
        Hash::decode(&self.redis_top().filter(|top| top.kind == KIND_HASH)?.value).ok()
    }

    fn collection(&self) -> Option<ScannedCollection> {
        let top = self.redis_top().filter(|top| top.kind != KIND_HASH)?;
        let pages = self.parts.iter().map(|(key, page)| (named(key.clone()), page.value.clone())).collect();
        ScannedCollection::assemble(&named(self.key.clone()).hash, top.value.clone(), pages)
    }

    fn field_key(&self, hash: Hash, name: &[u8]) -> Key {
        Key::new(self.key.hash.clone(), [&self.key.sort[..], &hash.prefix(), name].concat())
    }

    fn fields_span(&self, hash: Hash) -> Span {
        Span::Within(self.key.hash.clone(), self.field_key(hash, b"").sort)
    }

    /// Returns the names and values of a hash's fields.
    fn fields(&self) -> impl Iterator<Item = (&[u8], &Bytes)> {
        let prefix = self.hash().map(|hash| self.field_key(hash, b"").sort);
        self.parts
            .iter()
            .filter_map(move |(key, field)| Some((key.sort.strip_prefix(prefix.as_deref()?)?, &field.value)))
    }
}

impl Importer {
    /// Replaces `current` by `wanted`, which must be complete. Returns false, and changes nothing, unless the records in
    /// `unchanged` still have these versions. The first of them must be the top record.
    pub fn swap<'a>(
        &'a self,
        current: &'a StoredValue,
        wanted: &'a StoredValue,
        unchanged: Vec<(Key, u64)>,
    ) -> BoxFuture<'a, Result<bool, ImportError>> {
        Box::pin(async move {
            if let (Some(collection), Some(top)) = (wanted.collection(), &wanted.top) {
                return Ok(self.swap_collection(&wanted.key, collection, options_of(top), unchanged).await?);
            }
            let table = self.keys.table().ok_or(Failure::WRONG_TYPE)?.at_primary();
            Ok(swap_records(&table, current, wanted, unchanged).await.map_err(Failure::from)?)
        })
    }

    async fn swap_collection(
        &self,
        top: &Key,
        collection: ScannedCollection,
        options: PutOptions,
        unchanged: Vec<(Key, u64)>,
    ) -> Result<bool, Failure> {
        let (cx, name) = self.locate(top).ok_or(Failure::WRONG_TYPE)?;
        let (keys, shared) = (vec![(name.clone(), false)], Arc::new((name, collection, options, unchanged)));
        let work: Work = Box::new(move |cx| {
            let shared = shared.clone();
            Box::pin(async move {
                let (name, collection, options, unchanged) = &*shared;
                let found =
                    cx.keys.get(unchanged.iter().map(|(key, _)| named(key.clone())).collect(), false).await?;
                if found.iter().zip(unchanged).any(|(record, (_, version))| {
                    record.as_ref().map_or(0, |record| record.version) != *version
                }) {
                    return Ok(Reply::Null);
                }
                let staged = cx.transaction()?;
                collection.replace(&cx, name, options.clone()).await.map_err(|failure| staged.fail(failure))
            })
        });
        Ok(!matches!(Job::new(cx.at_primary_if(true), keys, work).run().await?, Reply::Null))
    }
}

/// A hash gets a new generation, so its fields are invisible until the top record names them.
async fn swap_records(
    table: &Table,
    current: &StoredValue,
    wanted: &StoredValue,
    unchanged: Vec<(Key, u64)>,
) -> undb_sdk::Result<bool> {
    let hash = wanted.hash().map(|hash| Hash { len: hash.len, ..Hash::fresh() });
    let (mut batch, mut bytes, mut written) = (Batch::new(), 0, Vec::new());
    if let (Some(hash), Some(top)) = (hash, &wanted.top) {
        for (name, value) in wanted.fields().collect::<Vec<_>>() {
            let key = wanted.field_key(hash, name);
            bytes += key.hash.len() + key.sort.len() + value.len();
            batch.push(Mutation::put_with(
                key.clone(),
                value.clone(),
                options_of(top).kind(undb_types::redis_kind::FIELD),
            ));
            if bytes >= FIELD_BATCH_BYTES || batch.len() == BATCH_LEN_MAX {
                table.write(std::mem::take(&mut batch)).await?;
                // Another client may take these fields for garbage.
                written.push(Mutation::check(key, Expect::Present));
                bytes = 0;
            }
        }
    }
    let mut top = Some(match &wanted.top {
        Some(top) => Mutation::put_with(
            wanted.key.clone(),
            hash.map_or_else(|| top.value.clone(), Hash::encode),
            options_of(top),
        ),
        None => Mutation::delete(wanted.key.clone()),
    });
    for (key, version) in unchanged {
        let expect = if version == 0 { Expect::Absent } else { Expect::Version(version) };
        batch.push(
            top.take().map_or_else(|| Mutation::check(key, expect.clone()), |top| top.when(expect.clone())),
        );
    }
    written.into_iter().for_each(|check| batch.push(check));
    let is_applied = table.write_large(batch).await?.is_applied();
    if let Some(unused) = if is_applied { current.hash() } else { hash } {
        table.delete_range(wanted.fields_span(unused)).await?;
    }
    Ok(is_applied)
}
