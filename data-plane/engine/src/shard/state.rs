//! The machine's own small state, which travels with every batch and every snapshot.
//!
//! ```text
//! version u8 = 1 | now_ms u64 | forgotten_ms u64 | keys u64 | bytes u64 | timed_keys u64
//! version u8 = 2 | the same | shape (`shape.rs`)
//! version u8 = 3 | the same | tracking (`changes/tracking.rs`) | has_shape u8 | [shape]
//! version u8 = 4 | as version 3, with the link marks (`marks.rs`) after the tracking
//! version u8 = 5 | as version 4, with marks that may be empty, and fence u64 after them
//! ```

use super::marks::StoredMarks;
use super::{Shape, Tracking};
use crate::command::{FormatError, Reader};
use bytes::{BufMut, Bytes};
use std::sync::Arc;

const STATE_FORMAT_VERSION: u8 = 1;
/// Only of shards whose shape has changed, so that older builds read all others.
const SHAPED_FORMAT_VERSION: u8 = 2;
/// Only of shards that record their changes, or once did.
const TRACKED_FORMAT_VERSION: u8 = 3;
/// Only of shards that have link marks.
const MARKED_FORMAT_VERSION: u8 = 4;
/// Only of shards that have seen a transaction with several parts.
const FENCED_FORMAT_VERSION: u8 = 5;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct State {
    /// The replicated time.
    pub now_ms: u64,
    /// The eviction watermark: the latest first attempt of any client that was forgotten.
    pub forgotten_ms: u64,
    /// Records in the tree.
    pub keys: u64,
    /// Bytes of their keys and values.
    pub bytes: u64,
    /// Of them, records with an expiry.
    pub timed_keys: u64,
    /// The state of the change stream.
    pub tracking: Option<Tracking>,
    /// How much the shard holds of other sites' changes.
    pub marks: StoredMarks,
    /// Attempts whose clock is at or below this never commit here. It is `None` until the shard sees a transaction with several
    /// parts, and implies `tracking`.
    pub fence: Option<u64>,
}

impl State {
    /// Returns the version of the entry that is being applied: its stamp, or `unstamped` if the shard was never tracked.
    pub(super) fn next_version(&mut self, unstamped: u64) -> u64 {
        self.tracking.as_mut().map_or(unstamped, |tracking| tracking.stamp(self.now_ms))
    }

    pub(super) fn encode(&self, shape: Option<&Shape>) -> Bytes {
        let shape_len = shape.map_or(0, |s| 25 + s.range.start.len() + s.range.end.len());
        let mut out =
            Vec::with_capacity(41 + self.tracking.map_or(0, |_| 83 + self.marks.bytes().len()) + shape_len);
        out.put_u8(match (self.tracking, shape) {
            (Some(_), _) if self.fence.is_some() => FENCED_FORMAT_VERSION,
            (Some(_), _) if !self.marks.is_empty() => MARKED_FORMAT_VERSION,
            (Some(_), _) => TRACKED_FORMAT_VERSION,
            (None, Some(_)) => SHAPED_FORMAT_VERSION,
            (None, None) => STATE_FORMAT_VERSION,
        });
        for field in [self.now_ms, self.forgotten_ms, self.keys, self.bytes, self.timed_keys] {
            out.put_u64_le(field);
        }
        if let Some(tracking) = &self.tracking {
            tracking.put(&mut out);
            self.marks.put_with_fence(&mut out, self.fence);
            out.put_u8(shape.is_some().into());
        }
        shape.into_iter().for_each(|shape| shape.put(&mut out));
        out.into()
    }

    /// Empty bytes are the state of a new shard.
    pub(super) fn decode(bytes: &Bytes) -> Result<(State, Option<Arc<Shape>>), FormatError> {
        if bytes.is_empty() {
            return Ok((State::default(), None));
        }
        let mut reader = Reader::new("shard state", bytes);
        reader.version(FENCED_FORMAT_VERSION)?;
        let is_tracked = bytes[0] >= TRACKED_FORMAT_VERSION;
        let state = State {
            now_ms: reader.u64()?,
            forgotten_ms: reader.u64()?,
            keys: reader.u64()?,
            bytes: reader.u64()?,
            timed_keys: reader.u64()?,
            tracking: is_tracked.then(|| Tracking::read(&mut reader)).transpose()?,
            marks: StoredMarks::read_if(bytes[0] >= MARKED_FORMAT_VERSION, &mut reader)?,
            fence: (bytes[0] == FENCED_FORMAT_VERSION).then(|| reader.u64()).transpose()?,
        };
        let has_shape =
            if is_tracked { reader.flag("shape flag")? } else { bytes[0] == SHAPED_FORMAT_VERSION };
        let shape = has_shape.then(|| Shape::read(&mut reader)).transpose()?;
        reader.end()?;
        Ok((state, shape.map(Arc::new)))
    }
}
