//! How index blocks and values share their memory. Pure.
//!
//! With large values the whole index is a small part of its cache. Values get what it cannot use. Small values are stored in the
//! index and never enter the value cache, so the index gets what that cache leaves empty. A cache that needs its own share gets it
//! back.

use crate::options::EngineOptions;

/// Each cache lends its memory in this many steps, so that not every flush or read changes both. It never lends the last one.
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

    /// Divides the same sum by demand. A cache that is off stays off.
    pub fn divide(self, demand: CacheDemand, current: CacheSizes) -> Self {
        if self.block_bytes == 0 || self.value_bytes == 0 {
            return self;
        }
        // Twice: blocks of tables that were merged away leave only as others come.
        let for_blocks = steps_above(2 * demand.index_bytes, self.block_bytes);
        // The value cache grows when it is half full, and shrinks only when it is less than a quarter full, because filters that
        // lose their memory have to be rebuilt.
        let [least, most] = [2, 4].map(|factor| steps_above(factor * demand.value_bytes, self.value_bytes));
        let for_values = current.value_bytes.clamp(least, most).min(self.value_bytes);
        let sum = self.block_bytes + self.value_bytes;
        let block_bytes = for_blocks.min(sum - for_values);
        Self { block_bytes, value_bytes: sum - block_bytes }
    }
}

/// What the two caches could hold now.
#[derive(Clone, Copy)]
pub struct CacheDemand {
    /// The size of the index without compression.
    pub index_bytes: u64,
    /// What the value cache needs for the values that were read.
    pub value_bytes: u64,
}

/// The smallest number of whole steps of a share that is more than `bytes`, in bytes.
fn steps_above(bytes: u64, share_bytes: u64) -> u64 {
    (bytes + 1).next_multiple_of(share_bytes.div_ceil(STEPS))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HUGE: u64 = 1 << 40;

    fn sizes(block_bytes: u64, value_bytes: u64) -> CacheSizes {
        CacheSizes { block_bytes, value_bytes }
    }

    fn demand(index_bytes: u64, value_bytes: u64) -> CacheDemand {
        CacheDemand { index_bytes, value_bytes }
    }

    #[test]
    fn values_get_what_the_index_cannot_use_until_it_grows() {
        let set = sizes(800, 800);
        assert_eq!(set.divide(demand(0, 0), set), sizes(100, 1500));
        assert_eq!(set.divide(demand(120, 1500), sizes(100, 1500)), sizes(300, 1300));
        assert_eq!(set.divide(demand(HUGE, 1300), sizes(300, 1300)), set);
    }

    #[test]
    fn the_index_gets_what_values_leave_empty_until_they_come() {
        let mut current = sizes(800, 800);
        assert_eq!(current.divide(demand(470, 0), current), sizes(1000, 600));
        let steps =
            [(0, 100), (49, 100), (50, 200), (49, 200), (200, 500), (500, 800), (180, 800), (20, 100)];
        for (held_bytes, value_bytes) in steps {
            current = sizes(800, 800).divide(demand(HUGE, held_bytes), current);
            assert_eq!(current, sizes(1600 - value_bytes, value_bytes), "{held_bytes} bytes of values");
        }
    }

    #[test]
    fn a_cache_that_is_off_neither_lends_nor_borrows() {
        for set in [sizes(800, 0), sizes(0, 800)] {
            assert_eq!([0, HUGE].map(|index_bytes| set.divide(demand(index_bytes, 0), set)), [set; 2]);
        }
    }
}
