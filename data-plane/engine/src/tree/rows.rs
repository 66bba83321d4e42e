//! Rows out of an index: scans, and snapshots at P.

use super::entry::{Entry, SYSTEM_PREFIX, USER_PREFIX, system_key, user_key};
use super::index::{Pair, Range, View};
use super::shared::Shared;
use super::{Applied, Expected, Row, Rows, TreeSnapshot};
use crate::error::{EngineError, Result};
use crate::gc::pins::Pin;
use bytes::Bytes;
use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;
use undb_types::{KeyRange, prefix_end};

/// Bounds in the index.
pub type Bounds = (Bound<Vec<u8>>, Bound<Vec<u8>>);

/// The index bounds of a range of user keys.
pub fn user_bounds(range: &KeyRange) -> Bounds {
    let high = if range.end.is_empty() { vec![USER_PREFIX[0] + 1] } else { user_key(&range.end) };
    (Bound::Included(user_key(&range.start)), Bound::Excluded(high))
}

/// The index bounds of all user keys, from behind a key.
pub fn user_bounds_after(start_after: Option<&[u8]>) -> Bounds {
    let (low, high) = user_bounds(&KeyRange::all());
    (start_after.map_or(low, |key| Bound::Excluded(user_key(key))), high)
}

/// The index bounds of the system records with a prefix, from behind a key.
pub fn system_bounds(prefix: &[u8], start_after: Option<&[u8]>) -> Bounds {
    let first = system_key(prefix);
    let high = prefix_end(&first).to_vec();
    let low = match start_after.map(system_key) {
        Some(after) if after >= first => Bound::Excluded(after),
        _ => Bound::Included(first),
    };
    (low, Bound::Excluded(high))
}

/// Reads the first system records out of a range of pairs.
pub fn system_rows(pairs: Range, limit: usize) -> Result<Vec<(Bytes, Bytes)>> {
    let strip = |pair: Result<Pair>| {
        let (key, value) = pair?;
        let key = key.strip_prefix(&SYSTEM_PREFIX[..]).unwrap_or(&key);
        Ok((Bytes::copy_from_slice(key), Bytes::copy_from_slice(&value)))
    };
    pairs.take(limit).map(strip).collect()
}

/// Which end, and whether with values.
#[derive(Clone, Copy, Debug)]
pub struct RowOrder {
    /// From the last key on.
    pub reverse: bool,
    /// Read no values.
    pub keys_only: bool,
    /// What is still to be read ahead, if that is known. Behind that, values are read one by one.
    pub expected: Option<Expected>,
}

/// Values that are fetched together: enough to keep a disk busy, and little memory beside a page.
const AHEAD: Expected = Expected { rows: 256, bytes: 4 << 20 };
/// The same where the caller may stop at any row, as a snapshot does after each chunk: what was read ahead is lost then.
const GUESSED_BYTES: usize = 256 << 10;

/// Rows of a range.
pub struct RowIter {
    pairs: Range,
    order: RowOrder,
    /// Read, and not given out yet.
    ahead: VecDeque<Result<Row>>,
    shared: Arc<Shared>,
    /// Keeps the values of every pointer that it meets, unless somebody else does.
    _pin: Option<Pin>,
}

impl RowIter {
    /// The rows of these index entries.
    pub fn new(pairs: Range, order: RowOrder, shared: &Arc<Shared>, pin: Option<Pin>) -> RowIter {
        RowIter { pairs, order, ahead: VecDeque::new(), shared: Arc::clone(shared), _pin: pin }
    }

    fn next_entry(&mut self) -> Option<Result<(Bytes, Entry)>> {
        let pair = if self.order.reverse { self.pairs.next_back() } else { self.pairs.next() }?;
        Some(
            pair.and_then(|(key, value)| {
                Ok((Bytes::copy_from_slice(user_part(&key)?), Entry::decode(&value)?))
            }),
        )
    }

    fn read_ahead(&mut self) {
        let Expected { rows: rows_left, bytes: bytes_left } =
            self.order.expected.unwrap_or(Expected { bytes: GUESSED_BYTES, ..AHEAD });
        let (mut entries, mut bytes, mut failure) = (Vec::new(), 0, None);
        while entries.len() < rows_left.clamp(1, AHEAD.rows) && bytes < bytes_left.clamp(1, AHEAD.bytes) {
            match self.next_entry() {
                Some(Ok((key, entry))) => {
                    bytes += key.len() + entry.meta.value_len as usize;
                    entries.push((key, entry));
                }
                end => {
                    failure = end.and_then(Result::err);
                    break;
                }
            }
        }
        if let Some(left) = &mut self.order.expected {
            (left.rows, left.bytes) =
                (rows_left.saturating_sub(entries.len()), bytes_left.saturating_sub(bytes));
        }
        let values = self.shared.values.read_all(self.pairs.group(), &entries);
        let rows = entries.into_iter().zip(values);
        // Each error in its own place: the rows before it are good, and the caller may want no more than those.
        self.ahead
            .extend(rows.map(|((key, entry), value)| Ok(Row { key, meta: entry.meta, value: Some(value?) })));
        self.ahead.extend(failure.map(Err));
    }
}

/// The user key in an index key.
pub fn user_part(index_key: &[u8]) -> Result<&[u8]> {
    index_key.strip_prefix(&USER_PREFIX[..]).ok_or_else(|| EngineError::corrupt("index", "not a user key"))
}

impl Iterator for RowIter {
    type Item = Result<Row>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.order.keys_only {
            return Some(self.next_entry()?.map(|(key, entry)| Row { key, meta: entry.meta, value: None }));
        }
        if self.ahead.is_empty() {
            self.read_ahead();
        }
        self.ahead.pop_front()
    }
}

/// A view of an index at P.
pub struct IndexSnapshot {
    pub(super) applied: Applied,
    pub(super) view: View,
    pub(super) shared: Arc<Shared>,
    // Dropped last: the view's pointers are readable as long as it is.
    pub(super) _pin: Pin,
}

impl TreeSnapshot for IndexSnapshot {
    fn applied(&self) -> Applied {
        self.applied.clone()
    }

    fn rows(&self, start_after: Option<&[u8]>) -> Result<Rows<'_>> {
        let (low, high) = user_bounds_after(start_after);
        let order = RowOrder { reverse: false, keys_only: false, expected: None };
        let rows = RowIter::new(self.view.range(low, high), order, &self.shared, None);
        // A value that cannot be read may have been overwritten since P. Nobody mends that one: P must move on.
        Ok(Box::new(rows.map(|row| row.inspect_err(|_| self.shared.index.want_flush()))))
    }

    fn system(&self, start_after: Option<&[u8]>, limit: usize) -> Result<Vec<(Bytes, Bytes)>> {
        let (low, high) = system_bounds(b"", start_after);
        system_rows(self.view.range(low, high), limit)
    }
}
