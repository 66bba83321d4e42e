//! Splits a hash table before a large import, so that all stores can take part from the first row on.

use bytes::Buf;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use undb_sdk::{Admin, Kind, Partitioning, Table};
use undb_terminal::output;
use undb_types::hash_split_points;

/// Up to this many shards, each gets a small part of the input, because they can be written in parallel.
const SMALL_SHARDS_MAX: u64 = 8;
const SMALL_SHARD_BYTES: u64 = 32 << 20;
/// It is half of the smallest size at which a shard splits.
const LARGE_SHARD_BYTES: u64 = 256 << 20;
const SHARDS_MAX: u64 = 1024;
/// How long the splits that double the number of shards may take.
const ROUND_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Returns a power of two.
fn shards_for(input_bytes: u64) -> u64 {
    let small = input_bytes.div_ceil(SMALL_SHARD_BYTES).min(SMALL_SHARDS_MAX);
    small.max(input_bytes.div_ceil(LARGE_SHARD_BYTES)).clamp(1, SHARDS_MAX).next_power_of_two()
}

/// Splits a table by the size of the input files. If that fails, the table splits automatically during the import instead.
pub async fn split_for(admin: &Admin, table: &Table, files: &[PathBuf]) {
    let wanted =
        shards_for(files.iter().filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum());
    let can_split = table.partitioning() == Partitioning::Hash
        && !table.splits_blocked()
        && table.format_level() >= undb_types::FORMAT_LEVEL;
    let mut shards = table.shard_count() as u64;
    while can_split && shards.is_power_of_two() && shards < wanted {
        shards *= 2;
        let why = match timeout(ROUND_TIMEOUT, split_into(admin, table, shards)).await {
            Ok(Ok(())) => continue,
            Ok(Err(error)) => error.to_string(),
            Err(_) => "it took too long".into(),
        };
        return output::note(format_args!(
            "table {} was not split for the import, which goes on: {why}",
            table.name()
        ));
    }
}

/// Adds the boundaries that divide the hashes into a number of equal parts.
async fn split_into(admin: &Admin, table: &Table, shards: u64) -> undb_sdk::Result<()> {
    loop {
        let ranges = table.shard_ranges();
        let mut missing = hash_split_points(shards as u32);
        missing.retain(|point| ranges.binary_search_by(|range| range.start.cmp(point)).is_err());
        if missing.is_empty() {
            return Ok(());
        }
        for mut point in missing {
            match admin.split_at_hash(table, point.get_u64()).await {
                // The shard is being split already, or the route is behind.
                Err(error) if error.kind() == Kind::Retry || is_race(error.code()) => {}
                begun => begun?,
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn is_race(code: undb_sdk::ErrorCode) -> bool {
    matches!(code, undb_sdk::ErrorCode::Conflict | undb_sdk::ErrorCode::InvalidArgument)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_number_of_shards_grows_with_the_input() {
        let shards =
            [0, 32, 33, 100, 2048, 2049, 1 << 30].map(|mebibytes| super::shards_for(mebibytes << 20));
        assert_eq!(shards, [1, 1, 2, 4, 8, 16, 1024]);
    }
}
