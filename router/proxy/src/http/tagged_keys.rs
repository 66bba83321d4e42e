//! The second part of a prefix scan, which finds the keys that a hash tag has put elsewhere in the table.
//!
//! The key `user:{2}:cart` is stored under `2`, outside the range of the prefix `user:` (see `layout`).
//!
//! | The prefix has | The search reads |
//! |---|---|
//! | A whole tag, as in `user:{2}:` | Only the matching keys of that tag |
//! | An open tag, as in `user:{2` | The keys, without values, of the hash keys that begin like the tag |
//! | No tag, as in `user:` | The keys, without values, of the whole table |
//!
//! One request reads a bounded number of keys. Unless the client has asked for all tagged keys, the scan then ends with a
//! warning, and scans of that table skip the search for a while.

use super::checked::ScanReader;
use crate::Failure;
use crate::keyspace::{Fields, Found, Keyspace, Moments, Walk};
use crate::layout::{named, placed};
use crate::selection::TagPrefix;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;
use undb_sdk::Key;
use undb_types::{Partitioning, encode_key, key_prefix, redis_kind};

/// One request reads at most this many keys, in at most this many calls to the stores.
pub(super) const KEYS_MAX: usize = 100_000;
const READS_MAX: usize = 64;
const READ_LEN: usize = 10_000;
/// A page ends after this many matches, or this many bytes of values.
const MATCHES_MAX: usize = 1000;
const PAGE_BYTES: usize = 1 << 20;
const SKIP_FOR: Duration = Duration::from_secs(600);

/// The tables in which a search of the whole table has lately reached its bound. Leaf lock.
#[derive(Default)]
pub(super) struct LargeTables(Mutex<HashMap<String, Instant>>);

impl LargeTables {
    pub fn contains(&self, table: &str) -> bool {
        self.0.lock().get(table).is_some_and(|since| since.elapsed() < SKIP_FOR)
    }

    pub fn insert(&self, table: &str) {
        let mut tables = self.0.lock();
        tables.retain(|_, since| since.elapsed() < SKIP_FOR);
        tables.insert(table.to_owned(), Instant::now());
    }
}

/// The search for the tagged keys with one prefix.
pub(super) struct Search {
    prefix: Bytes,
    /// What the tags of these keys begin with.
    pub tag: Bytes,
    /// The prefix contains the whole tag.
    is_whole_tag: bool,
}

/// What one request has found.
#[derive(Default)]
pub(super) struct Matches {
    pub found: Vec<Found>,
    /// Where the search continues, unless it is complete.
    pub next: Option<Bytes>,
    /// The search has stopped at its bound, and not because the page is full.
    pub is_cut_short: bool,
}

impl Search {
    /// Returns `None` if the prefix's own range has all keys that begin with it.
    pub fn of(prefix: &Bytes) -> Option<Self> {
        TagPrefix::of(prefix).map(|tag| Self {
            prefix: prefix.clone(),
            tag: tag.bytes,
            is_whole_tag: tag.is_whole,
        })
    }

    pub fn reads_whole_table(&self) -> bool {
        self.tag.is_empty()
    }

    /// Returns up to `limit` keys under their Redis names.
    pub async fn page(
        &self,
        reader: &mut ScanReader,
        from: Option<Bytes>,
        limit: usize,
        values: bool,
    ) -> Result<Matches, Failure> {
        let mut matches = match self.is_whole_tag {
            true => self.within_tag(reader, from, limit, values).await?,
            false => self.among_tags(reader, from, limit.min(MATCHES_MAX), values).await?,
        };
        matches.found =
            matches.found.into_iter().map(|found| Found { key: named(found.key), ..found }).collect();
        Ok(matches)
    }

    fn is_match(&self, found: &Found) -> bool {
        // The first part of the scan has covered the hash keys that begin with the prefix.
        !found.key.hash.starts_with(&self.prefix)
            && !redis_kind::is_internal(found.record.kind)
            && named(found.key.clone()).hash.starts_with(&self.prefix)
    }

    async fn within_tag(
        &self,
        reader: &mut ScanReader,
        from: Option<Bytes>,
        limit: usize,
        values: bool,
    ) -> Result<Matches, Failure> {
        // The sort key of a tagged key is one marker byte, followed by the encoded name.
        let prefix =
            placed(Key::new(self.prefix.clone(), "")).sort.slice(..1 + key_prefix(&self.prefix).len());
        let fields = Fields {
            hash: self.tag.clone(),
            from: from.map(|from| from.max(prefix.clone())),
            prefix,
            values,
        };
        let (mut found, next) = reader.fields(fields, limit).await?;
        found.retain(|found| self.is_match(found));
        Ok(Matches { found, next, is_cut_short: false })
    }

    async fn among_tags(
        &self,
        reader: &mut ScanReader,
        from: Option<Bytes>,
        limit: usize,
        values: bool,
    ) -> Result<Matches, Failure> {
        let first = key_prefix(&self.tag);
        let mut matches = Matches { next: from.map(|from| from.max(first)), ..Matches::default() };
        let (mut keys, mut reads) = (0, 0);
        loop {
            let walk = Walk { from: matches.next.take(), prefix: self.tag.clone(), ..Walk::default() };
            let (page, next) = reader.walk(walk, READ_LEN).await?;
            (keys, reads, matches.next) = (keys + page.len(), reads + 1, next);
            matches.found.extend(page.into_iter().filter(|found| self.is_match(found)));
            if matches.found.len() >= limit || matches.next.is_none() {
                break;
            }
            if keys >= KEYS_MAX || reads >= READS_MAX {
                matches.is_cut_short = true;
                break;
            }
        }
        matches.cut_at(limit);
        if values {
            // The checks of the ranges cover these later reads too.
            matches.read_values(&*reader.stored).await?;
        }
        Ok(matches)
    }
}

impl Matches {
    /// Leaves the matches from `len` on to the next page.
    fn cut_at(&mut self, len: usize) {
        if let Some(Found { key, .. }) = self.found.get(len) {
            self.next = Some(encode_key(Partitioning::Range, &key.hash, &key.sort));
            self.is_cut_short = false;
            self.found.truncate(len);
        }
    }

    async fn read_values(&mut self, stored: &dyn Keyspace) -> Result<(), Failure> {
        let mut bytes = 0;
        let fits = |found: &&Found| {
            let has_room = bytes < PAGE_BYTES;
            bytes += found.record.value_len as usize;
            has_room
        };
        let len = self.found.iter().take_while(fits).count();
        self.cut_at(len);
        let keys: Vec<Key> = self.found.drain(..).map(|found| found.key).collect();
        for (key, record) in keys.iter().zip(stored.get_each(keys.clone(), Moments::Any).await) {
            self.found.extend(record?.map(|record| Found { key: key.clone(), record }));
        }
        Ok(())
    }
}
