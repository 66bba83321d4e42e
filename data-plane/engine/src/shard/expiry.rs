//! The expiry index: one system record per record that expires, ordered by when.
//!
//! ```text
//! 'x' | expire_at_ms u64 BE | xxh3_128(key) BE  ->  key
//! ```
//! The hash keeps index keys short however long the key is; the value says which key is meant.
//!
//! Sweeps remove from its front, and what they remove leaves tombstones until a compaction. [`FirstExpiry`]
//! remembers where the index begins, so that nobody steps over them again.
//!
//! A sweep is a replicated command over this index, not a scan of each replica's own. A record here goes with
//! the expiry that it stands for: overwritten, removed, prolonged or swept.

use crate::command::FormatError;
use crate::tree::SystemChanges;
use bytes::{BufMut, Bytes};
use parking_lot::Mutex;

/// What the keys of the index begin with.
pub(super) const PREFIX: &[u8] = b"x";

pub(super) fn index_key(expire_at_ms: u64, key: &[u8]) -> [u8; 25] {
    let mut bytes = [0; 25];
    let mut out = &mut bytes[..];
    out.put_slice(PREFIX);
    out.put_u64(expire_at_ms);
    out.put_u128(xxhash_rust::xxh3::xxh3_128(key));
    bytes
}

/// Behind this key lies everything that expires from then on.
pub(super) fn start_key(expire_at_ms: u64) -> Bytes {
    let mut out = Vec::with_capacity(9);
    out.put_slice(PREFIX);
    out.put_u64(expire_at_ms);
    out.into()
}

/// When the record behind an index key expires.
pub(super) fn expire_at_ms(index_key: &[u8]) -> Result<u64, FormatError> {
    let what = "expiry index key";
    let bytes = index_key.get(PREFIX.len()..).and_then(|rest| rest.first_chunk::<8>());
    bytes.map(|b| u64::from_be_bytes(*b)).ok_or(FormatError::Short { what, at: index_key.len() })
}

/// The earliest expiry that system records add to the index; `u64::MAX`: none.
pub(super) fn first_added(system: &SystemChanges) -> Result<u64, FormatError> {
    let mut first_ms = u64::MAX;
    for (key, value) in system.iter() {
        if value.is_some() && key.starts_with(PREFIX) {
            first_ms = first_ms.min(expire_at_ms(key)?);
        }
    }
    Ok(first_ms)
}

/// True when a record with this expiry is gone at `now_ms`.
pub(super) fn expired(expire_at_ms: u64, now_ms: u64) -> bool {
    expire_at_ms != 0 && expire_at_ms <= now_ms
}

/// A lower bound of the earliest expiry in the index; 0: not known. In memory only.
///
/// The one writer changes the index, and readers look at it meanwhile: what a look finds counts together with what was
/// added since it began.
#[derive(Debug, Default)]
pub(super) struct FirstExpiry(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    from_ms: u64,
    /// The earliest that was added since the latest look began.
    added_ms: u64,
    look: u64,
}

/// A look at the index that has begun.
pub(super) struct Look {
    pub from_ms: u64,
    number: u64,
}

impl FirstExpiry {
    pub(super) fn get(&self) -> u64 {
        self.0.lock().from_ms
    }

    /// Begins to look for the first entry.
    pub(super) fn look(&self) -> Look {
        let mut known = self.0.lock();
        known.look += 1;
        known.added_ms = u64::MAX;
        Look { from_ms: known.from_ms, number: known.look }
    }

    /// The look found its first entry here; `u64::MAX`: none.
    pub(super) fn found(&self, look: Look, first_ms: u64) {
        let mut known = self.0.lock();
        if known.look == look.number {
            known.from_ms = first_ms.min(known.added_ms);
        }
    }

    /// By the writer, after its write: everything before `swept_ms` is gone, and `added_ms` is the earliest that came.
    ///
    /// IMPORTANT: not before the write. A look in between would miss the entry and forget that it was added.
    pub(super) fn written(&self, swept_ms: u64, added_ms: u64) {
        let mut known = self.0.lock();
        known.from_ms = known.from_ms.max(swept_ms).min(added_ms);
        known.added_ms = known.added_ms.min(added_ms);
    }

    /// The index is another one now.
    pub(super) fn forget(&self) {
        let mut known = self.0.lock();
        let look = known.look + 1;
        *known = Known { look, ..Known::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expiry_that_is_added_during_a_look_is_not_forgotten() {
        let first = FirstExpiry::default();
        let look = first.look();
        first.written(0, 50);
        first.found(look, 100);
        assert_eq!(first.get(), 50);
        let (older, newer) = (first.look(), first.look());
        first.written(0, 70);
        first.found(newer, 100);
        first.found(older, 100);
        assert_eq!(first.get(), 70);
        let look = first.look();
        first.forget();
        first.found(look, 100);
        assert_eq!(first.get(), 0);
        first.written(200, u64::MAX);
        assert_eq!(first.get(), 200);
    }
}
