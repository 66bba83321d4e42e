//! Where the keys of a content lie once it has been split, or has come of a split.
//!
//! ```text
//! before   [content 3: records, system | keys a ........................ z]  [content 9: nothing]
//! after    [content 3: records, system | keys a ... m of 3 | m ... z of 9 ]  [content 9: records, system]
//!
//! 00 'K':  format u8 = 1 | space u64 LE | start | end        (u32 LE length, bytes)
//! ```
//! No key moves. Shares of one space never overlap, and a share never grows: what needs more keys gets a new content.

use super::content::prefix;
use crate::command::{FormatError, Reader, put_bytes};
use crate::error::{EngineError, Result};
use crate::tree::entry::USER_PREFIX;
use crate::tree::rows::Bounds;
use bytes::{BufMut, Bytes};
use std::ops::Bound;
use undb_types::KeyRange;

const FORMAT_VERSION: u8 = 1;

/// Index keys from the first up to, not including, the second.
pub type Span = (Vec<u8>, Vec<u8>);

/// Some of the keys behind the number of a content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Share {
    /// The content that first had them. It may be gone.
    pub space: u64,
    /// Which.
    pub range: KeyRange,
    prefix: Vec<u8>,
}

impl Share {
    /// These keys of that content.
    pub fn new(space: u64, range: KeyRange) -> Share {
        Share { space, range, prefix: prefix(space) }
    }

    /// The keys before `at`, and the others.
    pub fn split(&self, at: &Bytes) -> (Share, Share) {
        let part = |start, end| Share::new(self.space, self.range.intersect(&KeyRange { start, end }));
        (part(Bytes::new(), at.clone()), part(at.clone(), Bytes::new()))
    }

    pub(super) fn prefix(&self) -> &[u8] {
        &self.prefix
    }

    /// Where they lie in the index.
    pub fn span(&self) -> Span {
        let key = |key: &[u8]| [&self.prefix[..], &USER_PREFIX, key].concat();
        let end = &self.range.end;
        (key(&self.range.start), if end.is_empty() { prefix(self.space + 1) } else { key(end) })
    }

    /// Bounds of user keys as a content knows them, in the index and within this share.
    pub(super) fn bounds(&self, low: Bound<Vec<u8>>, high: Bound<Vec<u8>>) -> Bounds {
        let ((first, end), place) = (self.span(), |key: Vec<u8>| [&self.prefix[..], &key].concat());
        let low = match low.map(place) {
            Bound::Included(key) if key >= first => Bound::Included(key),
            Bound::Excluded(key) if key >= first => Bound::Excluded(key),
            _ => Bound::Included(first.clone()),
        };
        let high = match high.map(place) {
            Bound::Included(key) if key < end => Bound::Included(key),
            Bound::Excluded(key) if key < end => Bound::Excluded(key),
            _ => Bound::Excluded(end),
        };
        match super::is_empty(&low, &high) {
            true => (Bound::Included(first.clone()), Bound::Excluded(first)),
            false => (low, high),
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = vec![FORMAT_VERSION];
        out.put_u64_le(self.space);
        put_bytes(&mut out, &self.range.start);
        put_bytes(&mut out, &self.range.end);
        out
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Share> {
        // A copy: the range must not keep a block of the index in memory.
        let bytes = Bytes::copy_from_slice(bytes);
        let read = || -> Result<Share, FormatError> {
            let mut reader = Reader::new("share of keys", &bytes);
            reader.version(FORMAT_VERSION)?;
            let space = reader.u64()?;
            if space == u64::MAX {
                return Err(reader.bad("space", space, 8));
            }
            let range = KeyRange { start: reader.bytes()?, end: reader.bytes()? };
            reader.end().map(|()| Share::new(space, range))
        };
        read().map_err(|error| EngineError::corrupt("index", error.to_string()))
    }
}

/// What a content has in the index.
#[derive(Clone, Debug)]
pub enum Holding {
    /// All behind its number.
    Whole,
    /// Its own records, and these keys.
    Shared(std::sync::Arc<Share>),
    /// Its own records. Which keys cannot be read, so none that nobody else claims may be deleted.
    Unknown,
}

impl Holding {
    /// Where that is, for the content with this number.
    pub(super) fn spans(&self, generation: u64) -> Vec<Span> {
        let records = || (prefix(generation), [&prefix(generation)[..], &USER_PREFIX].concat());
        match self {
            Holding::Whole => vec![(prefix(generation), prefix(generation + 1))],
            Holding::Shared(share) => vec![records(), share.span()],
            Holding::Unknown => vec![records()],
        }
    }
}
