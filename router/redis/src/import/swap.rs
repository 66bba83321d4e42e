//! Replaces whole stored values atomically, on the condition that nobody has changed them since they were read.

use super::{ImportError, Importer, is_redis_top};
use crate::Failure;
use crate::collection::{Header, KIND_HASH, ScannedCollection};
use crate::command::{Job, Work};
use crate::layout::{named, placed};
use crate::resp::Reply;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::sync::Arc;
use undb_sdk::{
    Batch, ErrorCode, Expect, Expiry, Key, Mutation, PutOptions, Record, ScanOptions, Span, Table,
};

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

/// The replacement of one value.
#[derive(Clone, Debug)]
pub struct Swap<'a> {
    /// The value as it was read.
    pub current: StoredValue,
    /// The new value, which must be complete.
    pub wanted: &'a StoredValue,
    /// The records that must still have these versions. The first of them must be the top record.
    pub unchanged: Vec<(Key, u64)>,
}

/// A collection that replaces the value at a stored key, with the options of its top record.
type NewCollection = (Key, ScannedCollection, PutOptions);

fn expect(version: u64) -> Expect {
    if version == 0 { Expect::Absent } else { Expect::Version(version) }
}

fn options_of(record: &Record) -> PutOptions {
    let expiry = if record.expire_at_ms == 0 { Expiry::Forever } else { Expiry::AtMs(record.expire_at_ms) };
    PutOptions::new().kind(record.kind).expiry(expiry)
}

impl StoredValue {
    /// Reads a value. It leaves out pages, which never change.
    pub fn read(table: &Table, key: Key) -> BoxFuture<'_, undb_sdk::Result<Self>> {
        Box::pin(async move {
            let table = table.reading_raw();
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
        self.redis_top().is_none() || self.collection().is_some()
    }

    /// Returns true if clients cannot tell two values apart.
    pub fn has_content_of(&self, other: &Self) -> bool {
        let summary = |value: &Self| value.top.as_ref().map(|top| (top.kind, top.expire_at_ms));
        summary(self) == summary(other)
            && match (self.redis_top(), other.redis_top()) {
                (Some(_), Some(_)) if self.hash().is_some() && other.hash().is_some() => {
                    self.fields().eq(other.fields())
                }
                (Some(own), Some(theirs)) => ScannedCollection::has_same_roots(&own.value, &theirs.value),
                _ => self.top.as_ref().map(|top| &top.value) == other.top.as_ref().map(|top| &top.value),
            }
    }

    fn redis_top(&self) -> Option<&Record> {
        self.top.as_ref().filter(|top| is_redis_top(&self.key, top.kind, &top.value))
    }

    /// Returns the header of a hash in the old form.
    fn hash(&self) -> Option<Header> {
        Header::decode(&self.redis_top().filter(|top| top.kind == KIND_HASH)?.value)
    }

    fn collection(&self) -> Option<ScannedCollection> {
        let top = self.redis_top()?;
        let pages = self.parts.iter().map(|(key, page)| (named(key.clone()), page.value.clone())).collect();
        ScannedCollection::assemble(&named(self.key.clone()).hash, top.kind, top.value.clone(), pages)
    }

    fn field_key(&self, hash: Header, name: &[u8]) -> Key {
        Key::new(self.key.hash.clone(), [&self.key.sort[..], &hash.prefix(), name].concat())
    }

    fn fields_span(&self, hash: Header) -> Span {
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
    /// Replaces all these values in one write. Returns false, and changes nothing, unless all their records are `unchanged`.
    pub fn swap<'a>(&'a self, swaps: &'a [Swap<'a>]) -> BoxFuture<'a, Result<bool, ImportError>> {
        Box::pin(async move {
            let table = self.keys.table().ok_or(Failure::WRONG_TYPE)?.at_primary();
            let (mut records, mut collections) = (Vec::new(), Vec::new());
            for swap @ Swap { wanted, unchanged, .. } in swaps {
                if let (Some(collection), Some(top)) = (wanted.collection(), &wanted.top) {
                    records.extend(
                        unchanged.iter().map(|(key, version)| Mutation::check(key, expect(*version))),
                    );
                    collections.push((wanted.key.clone(), collection, options_of(top)));
                } else {
                    add_records(swap, &mut records);
                }
            }
            if !collections.is_empty() {
                return Ok(self.write_with_collections(records, collections).await?);
            }
            Ok(table.write_atomic(records.into_iter().collect()).await.map_err(Failure::from)?.is_applied())
        })
    }

    /// Commits records and collections as a Redis transaction, which registers the pages with the collector.
    async fn write_with_collections(
        &self,
        records: Vec<Mutation>,
        collections: Vec<NewCollection>,
    ) -> Result<bool, Failure> {
        // A transaction names its keys either all by their hash tags, or all literally.
        let is_literal = |key: &Key| placed(named(key.clone())) != *key;
        let is_tagged = !records.iter().any(|mutation| is_literal(mutation.key()));
        if !is_tagged && collections.iter().any(|(key, ..)| !key.sort.is_empty()) {
            let message = "ERR one transaction cannot have both tagged keys and keys with literal braces";
            return Err(Failure(message.into(), ErrorCode::InvalidArgument, None));
        }
        let name = |key: Key| if is_tagged { named(key) } else { key };
        let records: Batch = records.into_iter().map(|mutation| mutation.map_key(name)).collect();
        let collections: Vec<NewCollection> = collections
            .into_iter()
            .map(|(key, collection, options)| (name(key), collection, options))
            .collect();
        let keys = collections.iter().map(|(key, ..)| (key.hash.clone(), false)).collect();
        let shared = Arc::new((records, collections));
        let work: Work = Box::new(move |cx| {
            let shared = shared.clone();
            Box::pin(async move {
                let ((records, collections), staged) = (&*shared, cx.transaction()?);
                if !cx.keys.write(records.clone()).await?.is_applied() {
                    return Ok(Reply::Null);
                }
                for (key, collection, options) in collections {
                    let replaced = collection.replace(&cx, &key.hash, options.clone()).await;
                    replaced.map_err(|failure| staged.fail(failure))?;
                }
                Ok(Reply::OK)
            })
        });
        Ok(!matches!(Job::new(self.context_for(is_tagged), keys, work).run().await?, Reply::Null))
    }
}

/// Adds the mutations that replace a value by one that is no collection.
fn add_records(Swap { wanted, unchanged, .. }: &Swap<'_>, records: &mut Vec<Mutation>) {
    let mut top = Some(match &wanted.top {
        Some(top) => Mutation::put_with(wanted.key.clone(), top.value.clone(), options_of(top)),
        None => Mutation::delete(wanted.key.clone()),
    });
    for (key, version) in unchanged {
        records.push(match top.take() {
            Some(top) => top.when(expect(*version)),
            None => Mutation::check(key, expect(*version)),
        });
    }
}
