//! What a key holds, and the reads that all commands share.
//!
//! ```text
//! string      (key, "")    kind 0: the value
//! typed       (key, "")    kind 16 and above: the value, with a content type that HTTP gave it
//! collection  (key, "")    kinds 1, 3 to 6 and 9: see `collection`
//! ```

use super::{ANSWER_BYTES_MAX, Contender, Context};
use crate::Failure;
use crate::collection::{KIND_PAGED_STRING, is_collection};
use bytes::{Buf, Bytes};
use undb_sdk::{Batch, ErrorCode, Expiry, Key, Mutation, PutOptions, Record, VIEW_KEYS_MAX};
use undb_types::redis_kind;

/// From here on kinds are strings with a content type, written over HTTP; those between belong to `collection`.
pub const FIRST_TYPED_KIND: u32 = 16;
/// Read at a time, before it is known how large their values are, and so that others are served in between.
pub const KEYS_MAX: usize = 256;

/// Returns true for a record that is no key of its own, such as a field of a hash or a page of a collection.
pub fn is_field(record: &Record) -> bool {
    record.kind == redis_kind::FIELD || redis_kind::is_internal(record.kind)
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

/// Returns the key of a top record.
pub fn top(key: &Bytes) -> Key {
    Key::new(key.clone(), Bytes::new())
}

/// Returns the generation in the sort key of a field or a page.
pub fn generation_in(sort: &[u8]) -> Option<u64> {
    sort.get(1..)?.try_get_u64().ok()
}

/// What lies under a key.
#[derive(Clone, Debug)]
pub enum Item {
    /// Nothing.
    Absent,
    /// A string.
    Text(Record),
    /// A hash, list, set, sorted set, stream or paged string.
    Collection(Record),
}

impl Item {
    /// From its top record.
    pub fn from_record(record: Option<Record>) -> Result<Self, Failure> {
        match record {
            None => Ok(Item::Absent),
            Some(record) if is_text(&record) => Ok(Item::Text(record)),
            Some(record) if is_collection(&record) => Ok(Item::Collection(record)),
            // A type of a newer proxy, or of somebody who uses the SDK.
            Some(_) => Err(Failure::WRONG_TYPE),
        }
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
            Item::Collection(_) => Err(Failure::WRONG_TYPE),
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

    /// Deletes a key of any type.
    pub async fn remove(&self, key: &Bytes) -> Result<(), Failure> {
        self.overwrite(vec![Mutation::delete(top(key))]).await.map(drop)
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
        let (mutation, answer) = decide(item)?;
        if let Some(mutation) = mutation {
            self.keys.write(Batch::new().and(mutation)).await?;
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
