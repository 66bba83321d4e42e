//! A field of a hash, and its entry in the tree of fields.
//!
//! ```text
//! name -> flags u8 | expiry u64, if flag 1 is set | value, or if flag 2 is set: page number u64 | length u32
//! ```
//! Such a page has the value alone, without the framing of a node.

use crate::collection::node::Entry;
use bytes::{Buf, BufMut, Bytes};

const EXPIRES: u8 = 1;
const HAS_PAGE: u8 = 2;

/// A field of a hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Field {
    /// Its name.
    pub name: Bytes,
    /// Its value, which may be empty unless it was asked for.
    pub value: Bytes,
    /// The length of its value.
    pub value_len: usize,
    /// When it expires, in milliseconds since 1970, or 0.
    pub expire_at_ms: u64,
    /// The number of the page that has its value.
    pub(crate) page: Option<u64>,
}

impl Field {
    pub(crate) fn new(name: Bytes, value: Bytes, expire_at_ms: u64) -> Self {
        Self { name, value_len: value.len(), value, expire_at_ms, page: None }
    }

    /// Returns `None` if the entry is corrupt.
    pub(crate) fn decode((name, mut stored): Entry) -> Option<Self> {
        let flags = stored.try_get_u8().ok().filter(|flags| flags & !(EXPIRES | HAS_PAGE) == 0)?;
        let expire_at_ms = if flags & EXPIRES == 0 { 0 } else { stored.try_get_u64().ok()? };
        if flags & HAS_PAGE == 0 {
            return Some(Self::new(name, stored, expire_at_ms));
        }
        let (page, value_len) = (Some(stored.try_get_u64().ok()?), stored.try_get_u32().ok()? as usize);
        Some(Self { name, value: Bytes::new(), value_len, expire_at_ms, page })
    }

    /// Returns the value of its entry.
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(21 + if self.page.is_some() { 0 } else { self.value_len });
        out.put_u8(if self.expire_at_ms == 0 { 0 } else { EXPIRES } | self.page.map_or(0, |_| HAS_PAGE));
        if self.expire_at_ms != 0 {
            out.put_u64(self.expire_at_ms);
        }
        match self.page {
            Some(page) => {
                out.put_slice(&[&page.to_be_bytes()[..], &(self.value_len as u32).to_be_bytes()].concat())
            }
            None => out.put_slice(&self.value),
        }
        out.into()
    }

    /// Returns true if it has not expired at this time.
    pub(crate) fn lives_at(&self, now_ms: u64) -> bool {
        self.expire_at_ms == 0 || self.expire_at_ms > now_ms
    }
}
