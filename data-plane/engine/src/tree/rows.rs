//! Rows out of an index: scans, and snapshots at P.

use super::entry::{Entry, Place, SYSTEM_PREFIX, USER_PREFIX, system_key, user_key};
use super::index::{Pair, Range, View};
use super::shared::Shared;
use super::{Applied, Expected, Row, RowVisitor, Rows, SinglePass, TreeSnapshot};
use crate::error::{EngineError, Result};
use crate::gc::pins::Pin;
use bytes::Bytes;
use std::collections::VecDeque;
use std::ops::{Bound, ControlFlow};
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
/// The same for callers that do not say how much they will read. Most of them read to the end of the range.
const GUESSED_BYTES: usize = 1 << 20;

/// Rows of a range. The keys and inline values that are read ahead together share one allocation.
pub struct RowIter {
    pairs: Range,
    order: RowOrder,
    /// Read, and not given out yet.
    ahead: VecDeque<Result<Row>>,
    /// The size of the last shared allocation, as a guess for the next one.
    buffer_bytes: usize,
    shared: Arc<Shared>,
    /// Keeps the values of every pointer that it meets, unless somebody else does.
    _pin: Option<Pin>,
}

impl RowIter {
    /// The rows of these index entries.
    pub fn new(pairs: Range, order: RowOrder, shared: &Arc<Shared>, pin: Option<Pin>) -> RowIter {
        RowIter {
            pairs,
            order,
            ahead: VecDeque::new(),
            buffer_bytes: 0,
            shared: Arc::clone(shared),
            _pin: pin,
        }
    }

    /// Returns what `read` makes of the next user key, its entry and its inline value.
    fn next_entry<T>(&mut self, read: impl FnOnce(&[u8], Entry, &[u8]) -> T) -> Option<Result<T>> {
        let decode = |key: &[u8], value: &[u8]| {
            let (entry, inline) = Entry::decode_head(value)?;
            Ok(read(user_part(key)?, entry, inline))
        };
        match self.order.reverse {
            true => Some(self.pairs.next_back()?.and_then(|(key, value)| decode(&key, &value))),
            false => self.pairs.next_with(decode),
        }
    }

    fn read_ahead(&mut self) {
        let Expected { rows: rows_left, bytes: bytes_left } =
            self.order.expected.unwrap_or(Expected { bytes: GUESSED_BYTES, ..AHEAD });
        let (rows_max, bytes_max) = (rows_left.clamp(1, AHEAD.rows), bytes_left.clamp(1, AHEAD.bytes));
        let (mut entries, mut bytes, mut failure) = (Vec::with_capacity(rows_max), 0, None);
        let mut buffer = Vec::with_capacity(self.buffer_bytes.min(bytes_max));
        let mut has_marker = false;
        // The caller may stop at a marker, so nothing is read beyond one.
        while entries.len() < rows_max && bytes < bytes_max && !has_marker {
            let copy = |key: &[u8], entry: Entry, inline: &[u8]| {
                buffer.extend_from_slice(key);
                buffer.extend_from_slice(inline);
                has_marker = entry.meta.deleted_keys().is_some();
                bytes += if has_marker { 0 } else { key.len() + entry.meta.value_len as usize };
                entries.push((key.len(), entry));
            };
            match self.next_entry(copy) {
                Some(Ok(())) => {}
                end => {
                    failure = end.and_then(Result::err);
                    break;
                }
            }
        }
        if let Some(left) = &mut self.order.expected {
            let rows = entries.len() - usize::from(has_marker);
            (left.rows, left.bytes) = (rows_left.saturating_sub(rows), bytes_left.saturating_sub(bytes));
        }
        self.buffer_bytes = buffer.len();
        self.queue_rows(entries, buffer.into());
        // Each error in its own place: the rows before it are good, and the caller may want no more than those.
        self.ahead.extend(failure.map(Err));
    }

    /// Makes rows of entries with their key lengths. `buffer` has the key and then the inline value of each entry.
    fn queue_rows(&mut self, entries: Vec<(usize, Entry)>, mut buffer: Bytes) {
        let (mut separated, mut positions) = (Vec::new(), Vec::new());
        self.ahead.reserve(entries.len());
        for (key_len, entry) in entries {
            let mut row = Row { key: buffer.split_to(key_len), meta: entry.meta, value: None };
            if entry.pointer().is_some() {
                positions.push(self.ahead.len());
                separated.push((row.key.clone(), entry));
            } else {
                row.value = Some(buffer.split_to(row.meta.value_len as usize));
            }
            self.ahead.push_back(Ok(row));
        }
        let values = self.shared.values.read_all(self.pairs.group(), &separated);
        for ((position, (key, entry)), value) in positions.into_iter().zip(separated).zip(values) {
            self.ahead[position] = value.map(|value| Row { key, meta: entry.meta, value: Some(value) });
        }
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
            return self.next_entry(|key, entry, _| Row {
                key: Bytes::copy_from_slice(key),
                meta: entry.meta,
                value: None,
            });
        }
        if self.ahead.is_empty() {
            self.read_ahead();
        }
        self.ahead.pop_front()
    }
}

/// Lends out the rows of an unused [`RowIter`]. Inline values are not copied, unless they follow a value that is still to be read.
pub struct IndexPass(pub RowIter);

impl SinglePass for IndexPass {
    fn visit(self: Box<Self>, visitor: &mut RowVisitor<'_>) -> Result<()> {
        let IndexPass(mut rows) = *self;
        let keys_only = rows.order.keys_only;
        // A row with a separated value, and the rows after it. Their values are read together.
        let mut waiting: Vec<(Bytes, Entry)> = Vec::new();
        let mut waiting_bytes = 0;
        loop {
            let step = rows.next_entry(|key, mut entry, inline| {
                if keys_only {
                    return visitor(key, &entry.meta, &[]);
                }
                if let Place::Inline(value) = &mut entry.place {
                    if waiting.is_empty() {
                        return visitor(key, &entry.meta, inline);
                    }
                    *value = Bytes::copy_from_slice(inline);
                }
                waiting_bytes += key.len() + entry.meta.value_len as usize;
                waiting.push((Bytes::copy_from_slice(key), entry));
                ControlFlow::Continue(())
            });
            let has_more = matches!(step, Some(Ok(ControlFlow::Continue(()))));
            if has_more && waiting.len() < AHEAD.rows && waiting_bytes < GUESSED_BYTES {
                continue;
            }
            // The waiting rows come before an error of the index, because the visitor may stop at one of them.
            let values = rows.shared.values.read_all_once(rows.pairs.group(), &waiting);
            for ((key, entry), value) in waiting.drain(..).zip(values) {
                let value = value?;
                if visitor(&key, &entry.meta, &value).is_break() {
                    return Ok(());
                }
            }
            if !has_more {
                return step.transpose().map(drop);
            }
            waiting_bytes = 0;
        }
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
        self.rows_ahead(start_after, Expected { rows: usize::MAX, bytes: usize::MAX })
    }

    fn rows_ahead(&self, start_after: Option<&[u8]>, expected: Expected) -> Result<Rows<'_>> {
        let (low, high) = user_bounds_after(start_after);
        let order = RowOrder { reverse: false, keys_only: false, expected: Some(expected) };
        let rows = RowIter::new(self.view.range(low, high), order, &self.shared, None);
        // A value that cannot be read may have been overwritten since P. Nobody mends that one: P must move on.
        Ok(Box::new(rows.map(|row| row.inspect_err(|_| self.shared.index.want_flush()))))
    }

    fn system(&self, start_after: Option<&[u8]>, limit: usize) -> Result<Vec<(Bytes, Bytes)>> {
        let (low, high) = system_bounds(b"", start_after);
        system_rows(self.view.range(low, high), limit)
    }
}
