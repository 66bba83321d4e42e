//! The records by which tools recognize a table that holds a graph, and a moment at which it has no partial commit.

/// The hash key of the catalog.
pub const HASH: &[u8] = b"g";
/// The sort key of the catalog.
pub const SORT: &[u8] = &[0];
/// The catalog's value begins with these bytes.
pub const MAGIC: &[u8] = b"undb-graph";
/// The sort key of the lock of the whole graph, which has the catalog's hash key.
pub const LOCK_SORT: &[u8] = &[5];
/// The lock has this kind while a large commit is decided, but applied only in part.
pub const STAGED_KIND: u32 = 1;

/// Returns true if a catalog says that the graph's commits are transactions of the stores. Format 3 ends with that flag.
pub fn uses_transactions(catalog: &[u8]) -> bool {
    matches!(catalog.strip_prefix(MAGIC), Some([3, .., 1]))
}
