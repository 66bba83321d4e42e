//! The budgets of a store, cut to what its process may use (docs/engine.md, "Memory").

use crate::config::Config;

/// For the program itself and for what is on its way: messages of clients and peers, frames of the log, entries that are applied,
/// snapshots, a job of garbage collection. Each of these holds a few of the largest values, however small the store is.
const UNDER_WAY_BYTES: u64 = 272 << 20;
/// What a replica can come to take. An idle one has an eighth of it, but openraft gives each group queues for thousands of commands,
/// and one that is written to goes round through all their pages.
const REPLICA_BYTES: u64 = 1700 << 10;

/// Makes all budgets smaller by the same factor, if they do not fit into `limit_bytes` beside the replicas that are there at
/// the start. Those that come later count from the next start on.
pub fn fit(config: &mut Config, limit_bytes: u64, replicas: usize) {
    let fixed_bytes = UNDER_WAY_BYTES + replicas as u64 * REPLICA_BYTES;
    // An eighth is for the allocator and the kernel. Where the largest values cannot pass anyway, small ones get a quarter.
    let room_bytes = (limit_bytes / 8 * 7).saturating_sub(fixed_bytes).max(limit_bytes / 4);
    let budgets =
        [&mut config.engine.memory_bytes, &mut config.request_memory_bytes, &mut config.log.cache_bytes];
    let wanted: u128 = budgets.iter().map(|bytes| u128::from(**bytes)).sum();
    if wanted <= u128::from(room_bytes) {
        return;
    }
    let [engine_bytes, request_bytes, log_bytes] = budgets.map(|bytes| {
        *bytes = (u128::from(*bytes) * u128::from(room_bytes) / wanted) as u64;
        *bytes
    });
    tracing::info!(limit_bytes, engine_bytes, request_bytes, log_bytes, "budgets cut to the memory limit");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mib_within(limit_bytes: u64) -> [u64; 3] {
        mib_beside(limit_bytes, 0)
    }

    fn mib_beside(limit_bytes: u64, replicas: usize) -> [u64; 3] {
        let mut config = Config::new("store", Vec::new());
        fit(&mut config, limit_bytes, replicas);
        [config.engine.memory_bytes, config.request_memory_bytes, config.log.cache_bytes]
            .map(|bytes| bytes >> 20)
    }

    #[test]
    fn budgets_are_cut_alike_and_only_where_they_do_not_fit() {
        assert_eq!(mib_within(u64::MAX), [256, 256, 64]);
        assert_eq!(mib_within(1 << 30), [256, 256, 64]);
        assert_eq!(mib_within(512 << 20), [78, 78, 19]);
        assert_eq!(mib_within(128 << 20), [14, 14, 3]);
    }

    #[test]
    fn a_thousand_replicas_take_their_memory_from_the_budgets() {
        assert_eq!(mib_beside(1 << 30, 300), [113, 113, 28]);
        assert_eq!(mib_beside(4 << 30, 1000), [256, 256, 64]);
    }
}
