//! An ordered map on disk, without a log of its own: the index of a store.
//!
//! What: keys of up to 64 KiB and values of up to some MiB in a log-structured merge tree. Batches that readers see as a
//! whole, views of one moment, scans in both directions, range deletes that cost one record. One [`Index`] may hold thousands
//! of ranges of keys and a hundred million keys.
//!
//! Never: a log (what was not flushed is lost with the process: callers have one), threads (callers run [`Index::flush_sealed`]
//! and [`Index::compact`]), async, a clock; knows what a key or a value means.
//!
//! ```text
//!   write ──> active memtable ──rotate──> sealed memtables ──flush_sealed──> a run of tables ─┐
//!                                                                                              │ compact: alike together,
//!   get, range, view: newest first ──> memtables ──> runs ──> last level                       │ at last into the last level
//!                                                                  └───────────────────────────┘
//! ```
//!
//! ## Invariants
//! - Every batch has a number; a reader sees what is not above its own. Newer data of a key always lies above older.
//! - A table is durable before the list names it; its file is deleted after the list that drops it is durable and the last
//!   reader is gone.
//! - Open views need no memtable and no table: whatever is rewritten keeps the versions that they see, and no others.
//! - Memory is bounded by memtables and the block cache; outside of it stay some hundred bytes and the range deletes of each
//!   table.
//! - Bytes from the disk are checked before they are believed: a right value or an error that names file and offset.
//! - A table that is damaged or gone costs the keys that it had, and nothing else: the index opens, and is flushed and compacted.
//!
//! ## Ingestion
//! [`Index::ingest`] writes sorted pairs for an empty range of keys directly as tables, and adds those in one step (`ingest.rs`).
//!
//! ## Filters
//! Tables have filter blocks on the disk. The newest tables also have one faster filter of all their keys in memory, which
//! [`Index::restore_filter`] rebuilds after an open (`whole_filters.rs`).
//!
//! ## Deleted keys
//! A scan [with markers](Range::with_markers) does bounded work in each step, and reports where it skips many deleted keys.
//! [`Index::compact_skipped`] removes them (`compact_range.rs`).
//!
//! ## Compression
//! After [`Index::enable_compression`], merges compress data blocks (`table/compressor.rs`), and [`Index::compress_table`]
//! rewrites tables that no merge reaches. Flushes never compress. The block cache holds decompressed blocks, and compactions are
//! planned by uncompressed sizes.
//!
//! ## Files, and how they die
//! - `INDEX` and `INDEX.copy`: the list of tables, replaced as a whole (`list.rs`). Written when the index is created; never
//!   deleted.
//! - `0000000000000042.tbl`: a table, never changed (`table/mod.rs`). Deleted when no list names it and nobody reads it, when the
//!   flush, compaction or ingestion that wrote it fails, or at the next open.
//! - `INDEX.tmp`, `INDEX.copy.tmp`: a list in the making; the next one replaces it.
//!
//! ## What it costs at 100 million keys of 16 bytes with values of 50
//! - In memory beside the cache: 250 tables, 100 KB.
//! - A flush: what is in the memtables, and a list of 20 KiB, twice. A step of compaction: 64 MiB written, and no more
//!   than 256 MiB read.
//! - In all each byte is written five times (`plan.rs`).
//! - A point read: a filter for each of some six runs, and one data block.
//!
//! ## Where to start
//! [`Index`], then `state.rs` (the state and how it changes), `rewrite.rs` (what is kept), `compact.rs`.

mod batch;
mod block;
mod coding;
mod compact;
mod compact_range;
mod compress_tables;
pub mod compression;
mod deletes;
mod error;
mod filter;
mod flush;
mod index;
mod ingest;
mod list;
mod memtable;
mod merge;
mod options;
mod output;
mod plan;
mod rewrite;
mod shape;
mod shared;
mod skipped;
mod state;
mod table;
mod view;
mod whole_filters;

pub use batch::{Batch, KEY_BYTES_MAX, VALUE_BYTES_MAX};
pub use compact::FullCompaction;
pub use error::{IndexError, Result};
pub use index::{DamagedTable, Index, Outline};
pub use ingest::{Ingestion, WhileCompacting};
pub use list::LIST_FILE;
pub use options::IndexOptions;
pub use shared::IndexShared;
pub use skipped::DELETED_PER_MARKER;
pub use view::{Pair, Range, View};
