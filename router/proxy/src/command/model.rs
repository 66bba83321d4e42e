//! How strings and hashes lie in a table.
//!
//! ```text
//! string   (key, "")                       kind 0: the value
//! typed    (key, "")                       kind 16...: the value, with a content type that HTTP gave it
//! hash     (key, "")                       kind 1: 01 | generation u64 BE | fields u64 BE
//! field    (key, 01 | generation | field)  kind 2: the value
//! ```
//! A new hash gets a new generation, so dropping one is one write however many fields it has; fields of
//! generations that no meta record names are garbage, removed after the drop and, should that have
//! been cut short, before the next hash is made under the key.
//!
//! Fields expire when their hash does: the meta record and all of them have the same expiry.
//!
//! Source: Kvrocks' encoding of complex types (metadata with a version that its subkeys carry).

use super::{ANSWER_BYTES_MAX, Contender, Context};
use crate::Failure;
use crate::collection::{KIND_STREAM, is_collection};
use bytes::{BufMut, Bytes, BytesMut};
use std::future::Future;
use std::sync::atomic::Ordering;
use undb_sdk::{Batch, ErrorCode, Expiry, Key, Mutation, PutOptions, Record, SiteSession, VIEW_KEYS_MAX};
use undb_types::redis_kind;

/// Kind of a hash's meta record.
pub const KIND_HASH: u32 = 1;
/// Kind of a field.
pub const KIND_FIELD: u32 = 2;
/// From here on kinds are strings with a content type, written over HTTP; those between belong to `collection`.
pub const FIRST_TYPED_KIND: u32 = 16;
const FIELD: u8 = 1;
const META_VERSION: u8 = 1;
/// Read at a time, before it is known how large their values are, and so that others are served in between.
pub const KEYS_MAX: usize = 256;

/// Returns true for a record that is no key of its own, such as a field of a hash or a page of a collection.
pub fn is_field(record: &Record) -> bool {
    record.kind == KIND_FIELD || redis_kind::is_internal(record.kind)
}

/// True for a record that string commands may read.
pub fn is_text(record: &Record) -> bool {
    record.kind == 0 || record.kind >= FIRST_TYPED_KIND
}

/// What TYPE says.
pub fn type_name(record: &Record) -> &'static str {
    redis_kind::type_name(record.kind).unwrap_or("string")
}

/// The key of a string, or of a hash's meta record.
pub fn top(key: &Bytes) -> Key {
    Key::new(key.clone(), Bytes::new())
}

/// What the meta record of a hash says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hash {
    /// Its fields' keys carry it.
    pub generation: u64,
    /// How many fields.
    pub len: u64,
}

impl Hash {
    /// One that was never used under any key.
    pub fn fresh() -> Self {
        Self { generation: rand::random(), len: 0 }
    }

    /// The meta record's value.
    pub fn encode(self) -> Bytes {
        let mut out = BytesMut::with_capacity(17);
        out.put_u8(META_VERSION);
        out.put_u64(self.generation);
        out.put_u64(self.len);
        out.freeze()
    }

    /// From a record of kind 1.
    pub fn decode(value: &[u8]) -> Result<Self, Failure> {
        match value {
            [META_VERSION, rest @ ..] if rest.len() == 16 => {
                let (generation, len) = rest.split_at(8);
                let number = |b: &[u8]| b.iter().fold(0, |n, b| n << 8 | u64::from(*b));
                Ok(Self { generation: number(generation), len: number(len) })
            }
            _ => Err(Failure::new("ERR the hash was written by a newer version of the proxy")),
        }
    }

    /// What the sort keys of its fields begin with.
    pub fn prefix(self) -> Bytes {
        let mut out = BytesMut::with_capacity(9);
        out.put_u8(FIELD);
        out.put_u64(self.generation);
        out.freeze()
    }

    /// A field's key.
    pub fn field(self, key: &Bytes, field: &[u8]) -> Key {
        let mut sort = BytesMut::from(&self.prefix()[..]);
        sort.extend_from_slice(field);
        Key::new(key.clone(), sort.freeze())
    }
}

/// What the sort keys of all fields of all generations begin with.
pub fn any_field() -> Bytes {
    Bytes::from_static(&[FIELD])
}

/// What the sort keys of all fields beside this one begin with.
pub fn generation_prefix(sort: &Bytes) -> Bytes {
    sort.slice(..sort.len().min(9))
}

/// The field's name in a field's sort key.
pub fn field_name(sort: &Bytes) -> Bytes {
    sort.slice_ref(field_part(sort))
}

/// The same, borrowed.
pub fn field_part(sort: &[u8]) -> &[u8] {
    &sort[sort.len().min(9)..]
}

/// What lies under a key.
#[derive(Clone, Debug)]
pub enum Item {
    /// Nothing.
    Absent,
    /// A string.
    Text(Record),
    /// A hash.
    Hash(Hash, Record),
    /// A list, set, sorted set or stream.
    Collection(Record),
}

impl Item {
    /// From its top record.
    pub fn from_record(record: Option<Record>) -> Result<Self, Failure> {
        match record {
            None => Ok(Item::Absent),
            Some(record) if record.kind == KIND_HASH => Ok(Item::Hash(Hash::decode(&record.value)?, record)),
            Some(record) if is_text(&record) => Ok(Item::Text(record)),
            Some(record) if is_collection(&record) => Ok(Item::Collection(record)),
            // A type of a newer proxy, or of somebody who uses the SDK.
            Some(_) => Err(Failure::WRONG_TYPE),
        }
    }

    /// Of the record; none where there is none.
    pub fn version(&self) -> Option<u64> {
        match self {
            Item::Absent => None,
            Item::Text(record) | Item::Hash(_, record) | Item::Collection(record) => Some(record.version),
        }
    }

    /// True for a hash whose fields are those of `hash`.
    pub fn is_generation(&self, hash: Hash) -> bool {
        matches!(self, Item::Hash(now, _) if now.generation == hash.generation)
    }

    /// The string, or none; a hash is the wrong type.
    pub fn text(self) -> Result<Option<Record>, Failure> {
        match self {
            Item::Absent => Ok(None),
            Item::Text(record) => Ok(Some(record)),
            Item::Hash(..) | Item::Collection(_) => Err(Failure::WRONG_TYPE),
        }
    }

    /// The hash, or none; a string is the wrong type.
    pub fn hash(&self) -> Result<Option<Hash>, Failure> {
        match self {
            Item::Absent => Ok(None),
            Item::Hash(hash, _) => Ok(Some(*hash)),
            Item::Text(_) | Item::Collection(_) => Err(Failure::WRONG_TYPE),
        }
    }
}

impl Context {
    /// Returns true if the stores accept batches of more than 1,000 mutations, which came at the same level as collections.
    pub async fn takes_large_batches(&self) -> bool {
        self.whole.admit_collections().await.is_ok()
    }

    /// What lies under a key, with its value.
    pub async fn item(&self, key: &Bytes) -> Result<Item, Failure> {
        let mut found = self.keys.get(vec![top(key)], true).await?;
        self.item_of(found.pop().flatten())
    }

    /// Interprets the top record of a key.
    pub fn item_of(&self, record: Option<Record>) -> Result<Item, Failure> {
        let item = Item::from_record(record)?;
        if matches!(item, Item::Hash(..)) {
            self.met_hashes.store(true, Ordering::Relaxed);
        }
        Ok(item)
    }

    /// The top records without their values; of at most `KEYS_MAX` keys, for all are asked for at once.
    pub async fn heads(&self, keys: &[Bytes]) -> Result<Vec<Option<Record>>, Failure> {
        self.keys.get(keys.iter().map(top).collect(), false).await
    }

    /// The hash under a key, if it is one. Reads no value of a string.
    pub async fn hash_at(&self, key: &Bytes) -> Result<Option<Hash>, Failure> {
        Ok(self.hashes_at(std::slice::from_ref(key)).await?.pop().map(|(_, hash)| hash))
    }

    /// Deletes a key of any type.
    pub async fn remove(&self, key: &Bytes) -> Result<(), Failure> {
        let delete = self.keys.write(Batch::new().and(Mutation::delete(top(key))));
        self.overwrite(std::slice::from_ref(key), delete).await.map(drop)
    }

    /// The hashes among some keys. Reads no values of strings. The keys are about to be replaced or deleted, so clients that are
    /// blocked on a stream among them are woken when the transaction commits.
    pub async fn hashes_at(&self, keys: &[Bytes]) -> Result<Vec<(Bytes, Hash)>, Failure> {
        let mut hashes = Vec::new();
        for part in keys.chunks(KEYS_MAX) {
            for (key, head) in part.iter().zip(self.heads(part).await?) {
                if self.staged.is_some() && head.as_ref().is_some_and(|record| record.kind == KIND_STREAM) {
                    self.wake(key);
                }
                if head.is_some_and(|record| record.kind == KIND_HASH)
                    && let Item::Hash(hash, _) = self.item(key).await?
                {
                    hashes.push((key.clone(), hash));
                }
            }
        }
        Ok(hashes)
    }

    /// Runs a write of strings that looks at nothing, and removes the fields of hashes that they replace.
    pub async fn overwrite<T>(
        &self,
        keys: &[Bytes],
        write: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        self.give_way(keys).await;
        let write = async {
            let written = write.await;
            // A key may have held a stream with blocked readers. Telling the other proxies would cost every SET a message, so
            // their readers find out at their periodic check.
            if !self.is_staged() {
                self.bus.wake_locally(keys);
            }
            written
        };
        // Caches without a hash pay nothing. What another proxy made is removed at last when it expires, or when the
        // next hash is made under its key.
        if !self.is_staged() && !self.met_hashes.load(Ordering::Relaxed) {
            return write.await;
        }
        let (hashes, written) = if self.is_staged() {
            (self.hashes_at(keys).await, write.await)
        } else {
            // Side by side, for this is the way of most writes. The read is faster, as a rule; what it misses is
            // removed before the next hash is made under the key.
            // The read belongs to no session, so that a plain write never waits for the primary site.
            futures::future::join(SiteSession::union([]).scope(self.hashes_at(keys)), write).await
        };
        let written = written?;
        for (key, hash) in hashes.unwrap_or_default() {
            self.drop_generation(&key, hash).await;
        }
        Ok(written)
    }

    /// Records of one hash tag with their values, as they were at one moment.
    pub async fn view(&self, keys: &[Key]) -> Result<Vec<Option<Record>>, Failure> {
        if keys.len() <= VIEW_KEYS_MAX {
            match self.keys.view(keys.to_vec()).await {
                Ok((found, true)) => {
                    self.count(value_bytes(&found))?;
                    return Ok(found);
                }
                // They lie in several shards: a table without hash tags, or one that is just being split.
                Ok((_, false)) => {}
                // A store reads so many bytes for one request.
                Err(Failure(_, ErrorCode::TooLarge)) => {}
                Err(failure) => return Err(failure),
            }
        }
        let versions = |found: &[Option<Record>]| -> Vec<u64> {
            found.iter().map(|record| record.as_ref().map_or(0, |record| record.version)).collect()
        };
        let mut names: Vec<Bytes> = keys.iter().map(|key| key.hash.clone()).collect();
        names.dedup();
        let mut contender = Contender::reader();
        loop {
            let found = self.records(keys, Key::clone, true).await?;
            // Unchanged from the last read of the one round to the first of the next.
            if versions(&found) == versions(&self.records(keys, Key::clone, false).await?) {
                return Ok(found);
            }
            contender.lost(self, &names).await?;
        }
    }

    /// Records with their values, as many as one client may have in memory.
    pub async fn records<T>(
        &self,
        of: &[T],
        key: impl Fn(&T) -> Key,
        values: bool,
    ) -> Result<Vec<Option<Record>>, Failure> {
        let mut found = Vec::with_capacity(of.len());
        let (mut bytes, mut at_once) = (0, KEYS_MAX);
        while found.len() < of.len() {
            let next = of[found.len()..].iter().take(at_once).map(&key).collect();
            let part = match self.keys.get(next, values).await {
                // A store reads so many bytes for one request.
                Err(Failure(_, ErrorCode::TooLarge)) if at_once > 1 => {
                    at_once /= 4;
                    continue;
                }
                part => part?,
            };
            if values {
                bytes += value_bytes(&part);
                self.count(bytes)?;
            }
            found.extend(part);
        }
        Ok(found)
    }

    /// So much was read for the answer.
    fn count(&self, bytes: usize) -> Result<(), Failure> {
        if bytes > ANSWER_BYTES_MAX {
            return Err(Failure::too_much("one command"));
        }
        self.unwritten.grow_to(bytes)
    }

    /// Removes the fields of a generation, unless the key still has it. Best effort: what is left is
    /// removed before the next hash is made under the key.
    pub async fn drop_generation(&self, key: &Bytes, hash: Hash) {
        // A write may not have been applied, or the hash may have been made after it. Once a generation is not
        // named any more, it never is again.
        match self.clone().at_primary_if(true).item(key).await {
            Ok(item) if !item.is_generation(hash) => {}
            _ => return,
        }
        if let Err(failure) = self.keys.drop_fields(key.clone(), hash.prefix()).await {
            tracing::debug!(reason = %failure.0, "fields of a dropped hash are left to be swept");
        }
    }

    /// Reads a key, and writes what `decide` returns beside the answer, if anything. It must run in a transaction.
    pub async fn update<T>(
        &self,
        key: &Bytes,
        decide: impl FnOnce(Item) -> Result<(Option<Mutation>, T), Failure>,
    ) -> Result<T, Failure> {
        self.transaction()?;
        let item = self.item(key).await?;
        let replaced = item.hash().ok().flatten();
        let (mutation, answer) = decide(item)?;
        if let Some(mutation) = mutation {
            self.keys.write(Batch::new().and(mutation)).await?;
            if let Some(hash) = replaced {
                self.drop_generation(key, hash).await;
            }
        }
        Ok(answer)
    }
}

fn value_bytes(found: &[Option<Record>]) -> usize {
    found.iter().flatten().map(|record| record.value.len()).sum()
}

/// The expiry of a record, for another that must vanish with it.
pub fn same_expiry(record: &Record) -> Expiry {
    match record.expire_at_ms {
        0 => Expiry::Forever,
        at => Expiry::AtMs(at),
    }
}

/// A put of a string that keeps or sets an expiry.
pub fn put_text(key: &Bytes, value: impl Into<Bytes>, expiry: Expiry) -> Mutation {
    Mutation::put_with(top(key), value, PutOptions::new().expiry(expiry))
}
