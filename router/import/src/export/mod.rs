//! Writes a table or a graph in the formats that `undb import` reads.
//!
//! ```text
//! records.rs  Selection --pages--> json.rs, csv.rs or undb-rdb --> destination.rs
//!                 `-> undb_redis::export --batches--> spool --^
//! graph/      scan --> lines of vertices and edges -------------^
//! snapshot.rs the pinned snapshot that both read
//! ends.rs     the marks on the first and the last record, with which an import detects a truncated file
//! ```
//! **Invariants.** Memory holds one page of a scan and one batch of a Redis value. A Redis value is written completely or not at
//! all. A file gets its name only when it is complete.
//!
//! The module knows no flags, exit codes or terminal.

pub(crate) mod csv;
mod destination;
pub(crate) mod ends;
pub mod graph;
mod json;
mod records;
mod snapshot;

pub use destination::Destination;
pub use json::record_json;
pub use records::{Format, Options, Summary, write_records};
pub use snapshot::PinnedTable;
pub use undb_rdb::StreamEncoding;

/// The field, or the additional CSV column, that is [`LITERAL`] in each record of a table with literal keys.
pub(crate) const NAMING: &str = "naming";
pub(crate) const LITERAL: &str = "literal";

/// Is told how many bytes of the table have been read, and how many keys or elements have been written.
pub type OnProgress<'a> = &'a dyn Fn(u64, u64);

/// Why an export has stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Table(#[from] undb_sdk::Error),
    /// The snapshot of the whole table could not be opened.
    #[error(transparent)]
    Snapshot(undb_sdk::Error),
    #[error(transparent)]
    Graph(#[from] undb_graph_model::Error),
    #[error(transparent)]
    Write(#[from] std::io::Error),
    #[error(transparent)]
    Incomplete(Omission),
}

/// Something that an export cannot include.
#[derive(Debug, thiserror::Error)]
pub enum Omission {
    #[error("key `{0}` has a sort key, which an RDB file cannot hold")]
    SortKey(String),
    #[error("key `{0}` has a content type or another record kind, which an RDB file cannot hold")]
    Kind(String),
    #[error(
        "key `{0}` is stored both under its hash tag and literally, but an RDB file can hold only the former"
    )]
    SameName(String),
    #[error(
        "the stream `{0}` has a field or value of 16,378 or 2,097,146 bytes, which Redis versions encode differently, and \
         the wrong encoding crashes the server"
    )]
    StreamEncoding(String),
    #[error("the Redis value `{0}` changed during each attempt to read it")]
    Changing(String),
    #[error("the Redis value `{0}` is corrupt or incomplete")]
    Corrupt(String),
    #[error("finding the keys with a hash tag needs the right to read the whole table")]
    TaggedKeys,
}

/// The size of a record as the table counts it, approximately.
fn stored_bytes((key, record): &(undb_sdk::Key, undb_sdk::Record)) -> u64 {
    (key.hash.len() + key.sort.len() + record.value.len()) as u64
}
