//! The shards of a table in key order, and the search for the shard of a key.

use super::ShardRoute;
use std::ops::Deref;
use std::sync::Arc;

/// Shards in key order.
#[derive(Clone, Debug)]
pub(super) struct Shards {
    routes: Vec<Arc<ShardRoute>>,
    /// The `head` of each shard's first key. A search among these touches a few cache lines, instead of two for each step.
    heads: Arc<[u64]>,
}

/// Returns the first eight bytes of a key, padded with zeros. A larger key never has a smaller head.
fn head(key: &[u8]) -> u64 {
    let (mut bytes, len) = ([0; 8], key.len().min(8));
    bytes[..len].copy_from_slice(&key[..len]);
    u64::from_be_bytes(bytes)
}

impl Shards {
    /// Replaces a shard by one with the same range.
    pub fn replace(&mut self, index: usize, shard: ShardRoute) {
        debug_assert_eq!(self.routes[index].range, shard.range);
        self.routes[index] = Arc::new(shard);
    }

    /// Returns how many shards begin at or before `key`.
    pub fn count_up_to(&self, key: &[u8]) -> usize {
        let head = head(key);
        let end = self.heads.partition_point(|other| *other <= head);
        if self.heads[..end].last() != Some(&head) {
            return end;
        }
        let start = self.heads[..end].partition_point(|other| *other < head);
        start + self.routes[start..end].partition_point(|shard| shard.range.start <= key)
    }
}

impl From<Vec<Arc<ShardRoute>>> for Shards {
    fn from(routes: Vec<Arc<ShardRoute>>) -> Self {
        Self { heads: routes.iter().map(|shard| head(&shard.range.start)).collect(), routes }
    }
}

impl Deref for Shards {
    type Target = [Arc<ShardRoute>];

    fn deref(&self) -> &Self::Target {
        &self.routes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_proto::v1;

    #[test]
    fn keys_that_share_their_first_bytes_or_end_in_zeros_are_told_apart() {
        let keys =
            ["", "\0", "a", "a\0", "a\0\0\0\0\0\0\0\0", "customer", "customer:1", "customer:2", "d", "e"];
        for every in 1..4 {
            let starts: Vec<&str> = keys.iter().copied().step_by(every).collect();
            let shard = |start: &&'static str| {
                let range = Some(v1::KeyRange { start: (*start).into(), ..Default::default() });
                Arc::new(ShardRoute::new(v1::Shard { range, ..Default::default() }, 0, 0))
            };
            let shards = Shards::from(starts.iter().map(shard).collect::<Vec<_>>());
            for key in keys {
                let expected = starts.iter().filter(|start| **start <= key).count();
                assert_eq!(shards.count_up_to(key.as_bytes()), expected, "{key:?} among {starts:?}");
            }
        }
    }
}
