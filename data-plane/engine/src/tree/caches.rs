//! How index blocks and values share their memory. Pure.
//!
//! With large values the whole index is a small part of its cache. Values get what it cannot use.

use crate::options::EngineOptions;

/// The index gets its cache in so many steps, so that not every flush changes both.
const STEPS: u64 = 8;

/// Bytes of the two caches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CacheSizes {
    pub block_bytes: u64,
    pub value_bytes: u64,
}

impl CacheSizes {
    pub fn of(options: &EngineOptions) -> Self {
        Self { block_bytes: options.block_cache_bytes, value_bytes: options.value_cache_bytes }
    }

    /// The same sum, beside an index of this size. A cache of values that is off stays so.
    pub fn beside(self, index_bytes: u64) -> Self {
        // Twice: blocks of tables that were merged away leave only as others come.
        let wanted = (2 * index_bytes + 1).next_multiple_of(self.block_bytes.div_ceil(STEPS).max(1));
        let lent = if self.value_bytes == 0 { 0 } else { self.block_bytes.saturating_sub(wanted) };
        Self { block_bytes: self.block_bytes - lent, value_bytes: self.value_bytes + lent }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_get_what_the_index_cannot_use_until_it_grows() {
        let sizes = |block_bytes, value_bytes| CacheSizes { block_bytes, value_bytes };
        assert_eq!(sizes(800, 800).beside(0), sizes(100, 1500));
        assert_eq!(sizes(800, 800).beside(120), sizes(300, 1300));
        assert_eq!(sizes(800, 800).beside(1 << 40), sizes(800, 800));
        assert_eq!(sizes(800, 0).beside(0), sizes(800, 0));
        assert_eq!(sizes(0, 800).beside(0), sizes(0, 800));
    }
}
