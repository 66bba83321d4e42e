//! The machine's own small state, which travels with every batch and every snapshot.
//!
//! ```text
//! version u8 = 1 | now_ms u64 | forgotten_ms u64 | keys u64 | bytes u64 | timed_keys u64
//! version u8 = 2 | the same | shape (`shape.rs`)
//! ```

use super::Shape;
use crate::command::{FormatError, Reader};
use bytes::{BufMut, Bytes};
use std::sync::Arc;

const STATE_FORMAT_VERSION: u8 = 1;
/// Only of shards whose shape has changed, so that older builds read all others.
const SHAPED_FORMAT_VERSION: u8 = 2;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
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
}

impl State {
    pub(super) fn encode(&self, shape: Option<&Shape>) -> Bytes {
        let mut out =
            Vec::with_capacity(41 + shape.map_or(0, |s| 25 + s.range.start.len() + s.range.end.len()));
        out.put_u8(if shape.is_some() { SHAPED_FORMAT_VERSION } else { STATE_FORMAT_VERSION });
        for field in [self.now_ms, self.forgotten_ms, self.keys, self.bytes, self.timed_keys] {
            out.put_u64_le(field);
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
        let has_shape = bytes[0] >= SHAPED_FORMAT_VERSION;
        reader.version(if has_shape { SHAPED_FORMAT_VERSION } else { STATE_FORMAT_VERSION })?;
        let state = State {
            now_ms: reader.u64()?,
            forgotten_ms: reader.u64()?,
            keys: reader.u64()?,
            bytes: reader.u64()?,
            timed_keys: reader.u64()?,
        };
        let shape = has_shape.then(|| Shape::read(&mut reader)).transpose()?;
        reader.end()?;
        Ok((state, shape.map(Arc::new)))
    }
}
