//! Many small reads of one tree: keys first, and then the values of those that are wanted, together.
//!
//! A scan pins files, opens a view and reads ahead by itself. A reader does the first two once for thousands of ranges, and
//! leaves the third to its caller.

use super::entry::{Entry, Place, USER_PREFIX};
use super::index::{Pair, Range, View};
use super::rows::{user_bounds, user_part};
use super::shared::Shared;
use super::{Row, Tree};
use crate::error::Result;
use crate::gc::pins::Pin;
use bytes::Bytes;
use std::sync::Arc;
use undb_types::KeyRange;

/// A key, and where its value is.
pub type Found = (Bytes, Entry);

/// In key order.
pub type Entries = Box<dyn Iterator<Item = Result<Found>>>;

/// Whether values that are read stay in the cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caching {
    /// As those of gets.
    Keep,
    /// As those of scans.
    Pass,
}

/// Of a tree in the index it reads one moment, and keeps files from being deleted: its holder bounds its age.
pub trait TreeReader {
    /// Reads no separated value.
    fn find(&self, key: &Bytes) -> Result<Option<Found>>;
    /// Reads no separated value. There may be [markers](super::RecordMeta::deleted_keys) among the entries.
    fn range(&self, range: &KeyRange) -> Result<Entries>;
    /// One for each.
    fn values(&self, found: &[Found], caching: Caching) -> Result<Vec<Bytes>>;
}

/// A reader of one moment that outlives every change of its tree, including its removal.
pub trait PinnedTree: TreeReader + Send + Sync {
    /// Works like [`TreeReader::range`], from the last key to the first.
    fn range_back(&self, range: &KeyRange) -> Result<Entries>;
}

pub(super) struct IndexReader {
    pub view: View,
    pub shared: Arc<Shared>,
    // Dropped last: the view's pointers are readable as long as it is.
    pub _pin: Pin,
}

impl IndexReader {
    fn entries<I>(&self, range: &KeyRange, order: impl FnOnce(Range) -> I) -> Entries
    where
        I: Iterator<Item = Result<Pair>> + 'static,
    {
        if range.is_empty() {
            return Box::new(std::iter::empty());
        }
        let found = |pair: Result<Pair>| -> Result<Found> {
            let (mut key, value) = pair?;
            user_part(&key)?;
            Ok((key.split_off(USER_PREFIX.len()), Entry::decode(&value)?))
        };
        let (low, high) = user_bounds(range);
        Box::new(order(self.view.range(low, high).with_markers()).map(found))
    }
}

impl PinnedTree for IndexReader {
    fn range_back(&self, range: &KeyRange) -> Result<Entries> {
        Ok(self.entries(range, Iterator::rev))
    }
}

impl TreeReader for IndexReader {
    fn find(&self, key: &Bytes) -> Result<Option<Found>> {
        Ok(self.view.get_user(key)?.map(|entry| (key.clone(), entry)))
    }

    fn range(&self, range: &KeyRange) -> Result<Entries> {
        Ok(self.entries(range, |pairs| pairs))
    }

    fn values(&self, found: &[Found], caching: Caching) -> Result<Vec<Bytes>> {
        if !undb_vfs::is_waiting_allowed() {
            let read = |(key, entry): &Found| self.shared.values.read(self.view.group(), key, entry);
            return found.iter().map(read).collect();
        }
        let values = match caching {
            Caching::Keep => self.shared.values.read_all_cached(self.view.group(), found),
            Caching::Pass => self.shared.values.read_all(self.view.group(), found),
        };
        values.into_iter().collect()
    }
}

/// Of a tree that has its values with its keys. Each range is of a moment of its own.
pub(super) struct Plain<'a, T: ?Sized>(pub &'a T);

impl<T: Tree + ?Sized> TreeReader for Plain<'_, T> {
    fn find(&self, key: &Bytes) -> Result<Option<Found>> {
        Ok(self.0.get(key)?.map(inline))
    }

    fn range(&self, range: &KeyRange) -> Result<Entries> {
        Ok(Box::new(self.0.scan(range, false, false)?.map(|row| row.map(inline))))
    }

    fn values(&self, found: &[Found], _: Caching) -> Result<Vec<Bytes>> {
        let value = |(_, entry): &Found| match &entry.place {
            Place::Inline(value) => Ok(value.clone()),
            Place::At(_) => unreachable!("this reader finds no pointers"),
        };
        found.iter().map(value).collect()
    }
}

fn inline(row: Row) -> Found {
    (row.key, Entry { meta: row.meta, place: Place::Inline(row.value.unwrap_or_default()) })
}
