//! The words of UNDB: ids, keys, epochs. Everybody imports this crate; it imports nobody.
//!
//! Never: I/O, async, clocks, wire formats.

pub mod graph_catalog;
pub mod hash_tag;
mod id;
mod key;
mod key_prefixes;
mod level;
mod limit;
mod link;
mod link_gaps;
mod link_marks;
mod log_id;
mod partition;
mod positions;
mod rate_limit;
pub mod redis_kind;
mod stamp;
mod text;

pub use id::{ReplicaId, ShardId, StoreId, TableId};
pub use key::{
    KeyError, KeyRange, Partitioning, decode_key, encode_key, encode_keys, hash_key_start, hash_split_points,
    is_encoded_key, key_prefix, prefix_end, shortest_separator, split_point,
};
pub use key_prefixes::KeyPrefixes;
pub use level::{FORMAT_LEVEL, LEVEL, MIN_SERVING_LEVEL};
pub use limit::{
    BATCH_BYTES_MAX, BATCH_LEN_MAX, KEY_BYTES_MAX, LARGE_BATCH_LEN_MAX, MERGE_BYTES_MAX,
    RECENT_CHANGES_SHARDS_MAX, TRANSACTION_BYTES_MAX, TRANSACTION_PARTS_MAX, TRANSACTION_RECORDS_MAX,
    VALUE_BYTES_MAX, merge_bytes,
};
pub use link::{
    ERASED_VERSION, LinkRole, Replicated, Replication, SITE_ID_MAX, SiteAccess, link_term, site_of,
    term_epoch,
};
pub use link_gaps::WriteGaps;
pub use link_marks::{LinkMark, LinkMarks, MarkStep, MarkUpdate, RelayedVersions};
pub use log_id::{Epoch, GroupId, LogId};
pub use partition::{PARTITIONS, partition_of, partitions_in};
pub use positions::{POSITION_SPANS_MAX, Positions};
pub use rate_limit::RateLimit;
pub use stamp::{SHARD_AHEAD_MS_MAX, STAMP_MAX, first_stamp_at, next_stamp, stamp_time_ms};
pub use text::counted;

/// The token with which a restore reads a table under any fence. The tokens of real fences are higher.
pub const RESTORE_INSPECTION: u64 = 1;
/// The fence of a table that is about to be purged. No client has this token.
pub const PURGE_FENCE: u64 = u64::MAX;
