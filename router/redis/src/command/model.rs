//! How strings and hashes lie in a table.
//!
//! ```text
//! string   (key, "")                       kind 0: the value
//! typed    (key, "")                       kind 16...: the value, with a content type that HTTP gave it
//! hash     (key, "")                       kind 1: 01 | generation u64 BE | fields u64 BE
//! large    (key, "")                       kind 1: 02 | generation u64 BE | fields u64 BE | state u8 (0 registered, 1 converting, 2 copying)
//! field    (key, 01 | generation | field)  kind 2: the value
//! ```
//! A new hash gets a new generation, so dropping one is one write however many fields it has. Fields of a generation that no
//! meta record names are garbage. `HashFormat` says how they are removed when the hash expires.
//!
//! Source: Kvrocks' encoding of complex types (metadata with a version that its subkeys carry).

use super::{ANSWER_BYTES_MAX, Contender, Context};
use crate::Failure;
use crate::collection::{KIND_PAGED_STRING, KIND_STREAM, is_collection};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use undb_sdk::{Batch, ErrorCode, Expiry, Key, Mutation, PutOptions, Record, VIEW_KEYS_MAX};
use undb_types::redis_kind;

/// Kind of a hash's meta record.
pub const KIND_HASH: u32 = redis_kind::HASH;
/// Kind of a field.
pub const KIND_FIELD: u32 = redis_kind::FIELD;
/// From here on kinds are strings with a content type, written over HTTP; those between belong to `collection`.
pub const FIRST_TYPED_KIND: u32 = 16;
const FIELD: u8 = 1;
/// Generations from this one on have fields that are written before their meta record, so only the collector may take those
/// fields for garbage.
pub const FIRST_GENERATION_WRITTEN_AHEAD: u64 = 0xffff << 48;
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

/// Returns true for the top record of a string that is stored in pages.
pub fn is_paged_string(record: &Record) -> bool {
    record.kind == KIND_PAGED_STRING
}

/// What TYPE says.
pub fn type_name(record: &Record) -> &'static str {
    redis_kind::type_name(record.kind).unwrap_or("string")
}

/// The key of a string, or of a hash's meta record.
pub fn top(key: &Bytes) -> Key {
    Key::new(key.clone(), Bytes::new())
}

/// How the fields of a hash are removed when it expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HashFormat {
    /// Each field has the expiry of the hash. Small hashes have this format, and so do large ones that an earlier
    /// release wrote, or that a user without rights to the registry imported.
    ExpiringFields,
    /// The hash is becoming `Registered`. Its older fields may still have its expiry, which must therefore not change yet.
    Converting,
    /// The fields never expire, and the generation is in the collector's registry.
    Registered,
    /// Like `Registered`, but every write of a field also rewrites the meta record, so that a copier notices it.
    Copying,
}

/// What the meta record of a hash says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hash {
    /// Its fields' keys carry it.
    pub generation: u64,
    /// How many fields.
    pub len: u64,
    /// How its fields expire.
    pub format: HashFormat,
}

impl Hash {
    /// Returns an empty hash of a generation.
    pub fn empty(generation: u64) -> Self {
        Self { generation, len: 0, format: HashFormat::ExpiringFields }
    }

    /// One that was never used under any key.
    pub fn fresh() -> Self {
        Self::empty(rand::random_range(0..FIRST_GENERATION_WRITTEN_AHEAD))
    }

    /// Returns an empty, registered hash whose fields may be written before its meta record.
    pub fn written_ahead() -> Self {
        let generation = rand::random_range(FIRST_GENERATION_WRITTEN_AHEAD..=u64::MAX);
        Self { generation, len: 0, format: HashFormat::Registered }
    }

    /// Returns the expiry for the fields that are written while the hash has this one.
    pub fn field_expiry(self, of_hash: Expiry) -> Expiry {
        if self.format == HashFormat::ExpiringFields { of_hash } else { Expiry::Forever }
    }

    /// The meta record's value.
    pub fn encode(self) -> Bytes {
        let (version, end): (u8, &[u8]) = match self.format {
            HashFormat::ExpiringFields => (1, &[]),
            HashFormat::Converting => (2, &[1]),
            HashFormat::Registered => (2, &[0]),
            HashFormat::Copying => (2, &[2]),
        };
        [&[version][..], &self.generation.to_be_bytes(), &self.len.to_be_bytes(), end].concat().into()
    }

    /// From a record of kind 1.
    pub fn decode(value: &[u8]) -> Result<Self, Failure> {
        let format = match (value.first(), value.get(17..)) {
            (Some(1), Some([])) => HashFormat::ExpiringFields,
            (Some(2), Some([1])) => HashFormat::Converting,
            (Some(2), Some([0])) => HashFormat::Registered,
            (Some(2), Some([2])) => HashFormat::Copying,
            _ => return Err(Failure::new("ERR the hash was written by a newer version of the proxy")),
        };
        let mut numbers = &value[1..];
        Ok(Self { generation: numbers.get_u64(), len: numbers.get_u64(), format })
    }

    /// Returns the put of its meta record.
    pub fn put(self, key: &Bytes, expiry: Expiry) -> Mutation {
        Mutation::put_with(top(key), self.encode(), PutOptions::new().kind(KIND_HASH).expiry(expiry))
    }

    /// Returns the put of a field.
    pub fn put_field(self, key: &Bytes, name: &[u8], value: Bytes, expiry: Expiry) -> Mutation {
        Mutation::put_with(self.field(key, name), value, PutOptions::new().kind(KIND_FIELD).expiry(expiry))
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

/// Returns the generation in the sort key of a field or a page.
pub fn generation_in(sort: &[u8]) -> Option<u64> {
    sort.get(1..)?.try_get_u64().ok()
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
    /// A list, set, sorted set, stream or paged string.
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

    /// Returns true for a string that is stored in pages.
    pub fn is_paged_string(&self) -> bool {
        matches!(self, Item::Collection(record) if is_paged_string(record))
    }

    /// Returns the string of one record, if the key exists. For a string that may be paged, use `Context::text`.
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
    /// What lies under a key, with its value.
    pub async fn item(&self, key: &Bytes) -> Result<Item, Failure> {
        let mut found = self.keys.get(vec![top(key)], true).await?;
        Item::from_record(found.pop().flatten())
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
        self.overwrite(vec![Mutation::delete(top(key))]).await.map(drop)
    }

    /// The hashes among some keys. Reads no values of strings. The keys are about to be replaced or deleted, so clients that are
    /// blocked on a stream among them are woken when the transaction commits.
    pub async fn hashes_at(&self, keys: &[Bytes]) -> Result<Vec<(Bytes, Hash)>, Failure> {
        let mut hashes = Vec::new();
        for part in keys.chunks(KEYS_MAX) {
            let mut names = Vec::new();
            for (key, head) in part.iter().zip(self.heads(part).await?) {
                match head.map(|record| record.kind) {
                    Some(KIND_STREAM) if self.is_staged() => self.wake(key),
                    Some(KIND_HASH) => names.push(key),
                    _ => {}
                }
            }
            if names.is_empty() {
                continue;
            }
            let tops: Vec<Key> = names.iter().copied().map(top).collect();
            for (key, record) in names.into_iter().zip(self.keys.get(tops, true).await?) {
                if let Item::Hash(hash, _) = Item::from_record(record)? {
                    hashes.push((key.clone(), hash));
                }
            }
        }
        Ok(hashes)
    }

    /// Records with their values, as they were at one moment.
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
                Err(Failure(_, ErrorCode::TooLarge, _)) => {}
                Err(failure) => return Err(failure),
            }
        }
        let mut names: Vec<Bytes> = keys.iter().map(|key| key.hash.clone()).collect();
        names.dedup();
        let mut contender = Contender::reader();
        loop {
            let attempt = contender.context(self).try_view(keys).await;
            if let Some(found) = contender.unless_expired(attempt)? {
                return Ok(found);
            }
            contender.lost(self, &names).await?;
        }
    }

    /// Reads records in several requests. Returns `None` if one has changed meanwhile.
    async fn try_view(&self, keys: &[Key]) -> Result<Option<Vec<Option<Record>>>, Failure> {
        let found = self.records(keys, Key::clone, true).await?;
        // Unchanged from the last read of the one round to the first of the next.
        let is_one_moment = self.is_at_snapshot()
            || versions(&found) == versions(&self.records(keys, Key::clone, false).await?);
        Ok(is_one_moment.then_some(found))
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
                Err(Failure(_, ErrorCode::TooLarge, _)) if at_once > 1 => {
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
    pub(super) fn count(&self, bytes: usize) -> Result<(), Failure> {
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
    /// A paged string is read as a whole.
    pub async fn update<T>(
        &self,
        key: &Bytes,
        decide: impl FnOnce(Item) -> Result<(Option<Mutation>, T), Failure>,
    ) -> Result<T, Failure> {
        self.transaction()?;
        let mut item = self.item(key).await?;
        if item.is_paged_string() {
            item = self.text(key).await?.map_or(Item::Absent, Item::Text);
        }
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

/// Returns the size of the values that were read.
pub fn value_bytes(found: &[Option<Record>]) -> usize {
    found.iter().flatten().map(|record| record.value.len()).sum()
}

/// Returns the version of each record that was read, or 0 if there was none.
pub fn versions(found: &[Option<Record>]) -> Vec<u64> {
    found.iter().map(|record| record.as_ref().map_or(0, |record| record.version)).collect()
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
