//! Bounds of what a client may send.

/// Longest encoded key, in bytes: more does not fit into a store's index.
pub const KEY_BYTES_MAX: usize = 65_534;
/// Largest value, in bytes.
pub const VALUE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Most mutations in one atomic batch.
pub const BATCH_LEN_MAX: usize = 1000;
/// Most mutations in the commit of a Redis transaction or script.
pub const LARGE_BATCH_LEN_MAX: usize = 50_000;
/// Most bytes of keys and values in one atomic batch that has more than one mutation.
pub const BATCH_BYTES_MAX: usize = 8 * 1024 * 1024;
/// The most parts of one transaction. A part is at most one large batch for one shard.
pub const TRANSACTION_PARTS_MAX: usize = 256;
/// The most shards of a table whose recent changes a client may ask for.
pub const RECENT_CHANGES_SHARDS_MAX: usize = 256;
/// The most bytes of keys and values in the mutations and checks of one transaction.
pub const TRANSACTION_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The most records that one transaction writes or checks. A check counts as its records, and at least as one.
pub const TRANSACTION_RECORDS_MAX: usize = 250_000;
/// Most bytes of a shard that is merged into its left neighbour: all of it goes into one log entry.
pub const MERGE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// What so many records with so many bytes of keys and values count for against [`MERGE_BYTES_MAX`].
pub fn merge_bytes(keys: u64, bytes: u64) -> u64 {
    bytes.saturating_add(keys.saturating_mul(28))
}
