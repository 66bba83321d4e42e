//! Hashes, lists, sets, sorted sets, streams and paged strings, as B+trees that count their entries.
//!
//! ```text
//! top record  (key, "")                              kind 1, 3 to 6 and 9: see `top`; it holds the roots of the trees
//! page        (key, 03 | generation u64 | id u64)    kind 7: one node of a tree; see `node`
//! ```
//! A small collection is its top record alone. A page never changes: a write adds new pages, removes those that they replace,
//! and is conditional on the top record's version. That version therefore identifies the whole collection, and a cached page
//! needs no validation.
//!
//! Pages have no expiry. Deleting or replacing a collection, or changing its TTL, touches only the top record, and `collector`
//! removes the pages later.
//!
//! All types work inside a transaction (`staged`): open one, change it, and save it.
//!
//! ## Why trees
//!
//! One record for each member would write fewer bytes. The trees have these advantages:
//!
//! - A rank, an index or a count takes logarithmic time, as in Redis.
//! - A small collection is one record, so a script can fetch all its keys in one request.
//! - One version covers a whole collection, so `WATCH` and transactions work at any size.
//! - A cached page is never out of date. A proxy keeps 16 MiB of them, and reads only the top record to learn which are
//!   current.
//! - A write of any size is atomic. New pages that do not fit into its batch are written first, when nothing refers to them.
//!
//! A reader that misses a page has been overtaken by a write, and starts again with the pages that it already has. Nodes are
//! removed when they become empty, and are not merged. A collection that has lost most of its members at random therefore keeps
//! more pages than it needs.

mod cache;
mod collector;
mod hash;
mod head;
mod list;
mod node;
mod rdb;
mod scanned;
mod set;
mod sorted_set;
mod stream;
mod string;
mod top;
mod tree;
mod walk;

pub use cache::{PageCache, PageId};
pub use collector::{Collector, REGISTRY, collect, register, unregister};
pub use hash::{
    FIRST_GENERATION_WRITTEN_AHEAD, Header, HeaderState, any_field, is_old_hash, is_orphaned_field,
};
pub use hash::{Field, FieldChange, Hash, has_expiring_fields, key_expiry};
pub use head::copy;
pub use list::{End, List};
pub(crate) use rdb::{RdbPieces, hash_value};
pub use scanned::ScannedCollection;
pub use set::Set;
pub use sorted_set::{Scored, SortedSet};
pub use stream::{Group, GroupState, Pending, Stream, StreamEntry, StreamId};
pub use string::{CHUNK_BYTES, PagedString};
pub use top::{estimate_bytes, is_collection, len_of, only_drains};
pub(crate) use walk::{TreeEntry, Walk};

use undb_types::redis_kind;

/// The kind of a hash's top record.
pub const KIND_HASH: u32 = redis_kind::HASH;
/// The kind of a list's top record.
pub const KIND_LIST: u32 = redis_kind::LIST;
/// The kind of a set's top record.
pub const KIND_SET: u32 = redis_kind::SET;
/// The kind of a sorted set's top record.
pub const KIND_SORTED_SET: u32 = redis_kind::SORTED_SET;
/// The kind of a stream's top record.
pub const KIND_STREAM: u32 = redis_kind::STREAM;
/// The kind of a page.
pub const KIND_PAGE: u32 = redis_kind::PAGE;
/// The kind of an entry in the collector's registry.
pub const KIND_REGISTRY: u32 = redis_kind::BOOKKEEPING;
/// The kind of a paged string's top record.
pub const KIND_PAGED_STRING: u32 = redis_kind::PAGED_STRING;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kinds_are_those_that_other_crates_know() {
        let names = [KIND_LIST, KIND_SET, KIND_SORTED_SET, KIND_STREAM].map(redis_kind::type_name);
        assert_eq!(names, ["list", "set", "zset", "stream"].map(Some));
    }
}
