//! The client of UNDB.
//!
//! **What it does.** Finds a cluster at any access address, keeps routes, sends each operation to the
//! leader of the right shard, retries what may be retried, and answers with a typed result. A write
//! carries a request id, so that it happens exactly once however often it is sent; where the outcome
//! cannot be known the error is [`Error::Ambiguous`].
//!
//! **What it never does.** It decides nothing about data: no caching of values, no conflict resolution.
//!
//! ```text
//! Client ── Discover ──> access         Table ── locate(key) ──> routes (memory, last good on disk)
//!        ── Subscribe ─> router           └───── invoke: pick replica, attempt, decide, again
//!                                                   └── Session: gRPC streams to a store, batched
//! ```
//!
//! **Invariants.** Routes never go back to a lower incarnation or epoch; an update with a hole keeps the
//! last good one. A write is sent again only under the same request id. Of one client id at most 64
//! newer writes are outstanding beside the oldest, so what a shard remembers always has what may still be asked about.
//!
//! **Not atomic**: `put_many` and `mutate_many` across requests; `delete_range` as a whole; a
//! scan across pages. A [`Batch`] is, within a shard, and [`Client::transact`] is across shards and tables. [`Client::snapshot`] and
//! [`Client::read`] read any tables as of one moment. A write whose future is dropped may still be applied.
//! Repeating `delete_range` is harmless, but its count may be low.
//!
//! **Quotas.** A call waits as long as a store tells it to, if that ends before its deadline; else it ends at once with
//! [`Error::QuotaExceeded`]. **Stale reads** spread over all replicas: [`Table::reading`].
//!
//! **While the control plane is away** known tables go on. With `cache_dir` a client also starts from the
//! last good routes.
//!
//! **Where to start.** [`Client::connect`], [`Table`]; inside: `invoke.rs`, then `retry.rs` (pure) and
//! `route/table.rs` (pure).
//!
//! ```no_run
//! use undb_sdk::{Batch, Client, Expect, LockOptions, Mutation, Options};
//! # async fn example() -> Result<(), undb_sdk::Error> {
//! let client = Client::connect(Options::new(["127.0.0.1:7380"])).await?;
//! let users = client.table("default").await?;
//!
//! users.put("greeting", "hello").await?;
//! let record = users.get("greeting").await?.expect("just written");
//! assert_eq!(&record.value[..], b"hello");
//!
//! // A lost race is an ordinary outcome, not an error.
//! let swapped = users.compare_and_set("greeting", Expect::Version(record.version), "hi").await?;
//! assert!(swapped.is_applied());
//!
//! // All keys with one hash key live in one shard, so a batch on them is atomic.
//! users
//!     .write(
//!         Batch::new()
//!             .and(Mutation::put(("user:1", "name"), "Ada").when(Expect::Absent))
//!             .and(Mutation::increment(("user:1", "visits"), 1)),
//!     )
//!     .await?;
//!
//! // A lock that renews itself, and expires if this process dies.
//! let lock = users.lock("migration", LockOptions::new()).await?;
//! lock.release().await?;
//! # Ok(()) }
//! ```

/// Compiles the examples of the manual.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/develop/rust-sdk.md")]
struct Manual;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/develop/change-streams.md")]
struct ChangeStreamsManual;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/develop/transactions.md")]
struct TransactionsManual;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/develop/snapshots.md")]
struct SnapshotsManual;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/develop/locks.md")]
struct LocksManual;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/develop/tables.md")]
struct TablesManual;

mod admin;
mod bulk;
mod catalog;
mod changes;
mod client;
mod conversions;
mod counter;
mod election;
mod error;
mod export;
mod gateway;
#[doc(hidden)] // For routers, access and proxies.
pub mod groups;
#[doc(hidden)] // For proxies and tools.
pub mod hash_tags;
mod identity;
mod intercept;
mod invoke;
mod link_state;
mod lock;
#[doc(hidden)] // For proxies.
pub mod login;
mod many;
mod merged;
mod names;
mod once;
mod op;
mod options;
mod own_writes;
#[doc(hidden)] // For the routing service.
pub mod probe;
mod query;
mod quota_waits;
mod redis_values;
mod relay;
mod replicate;
mod request_id;
mod retry;
mod route;
mod scan;
mod scan_cursor;
mod session;
mod sites;
mod snapshot;
mod stale;
mod table;
mod time;
mod transaction;
mod turn;
mod window;

pub use admin::{Admin, ApplyOutcome};
pub use bulk::{BulkRecord, Loader};
pub use catalog::{TableInfo, TableOptions};
pub use changes::{ChangeBatch, ChangeCursor, ChangeEvent, ChangeKind, ChangeStream, ChangesFrom};
pub use client::Client;
pub use counter::Counter;
pub use election::{Election, Leadership};
pub use error::{Error, Kind};
pub use export::Export;
#[doc(hidden)] // For proxies.
pub use gateway::wire as gateway_wire;
pub use intercept::finish_reports;
#[doc(hidden)] // For data models.
pub use invoke::ChangeMarks;
#[doc(hidden)]
pub use link_state::LinkCopy;
pub use lock::{Lock, LockHolder, LockOptions};
pub use many::VIEW_KEYS_MAX;
#[doc(hidden)]
pub use merged::merged_writes;
#[doc(hidden)] // For proxies.
pub use once::OnceError;
pub use op::{Batch, Change, Expect, Expiry, Key, Mutation, PutOptions, Record, WriteOutcome};
pub use options::{Options, Timeouts};
#[doc(hidden)] // For proxies.
pub use own_writes::SiteSession;
pub use query::{Answer, Cut, Keys, NoSummary, Query, QueryRange, Row, Rows, SummaryAnswer, SummaryQuery};
#[doc(hidden)] // For proxies.
pub use quota_waits::limit_quota_waits;
#[doc(hidden)] // For proxies.
pub use relay::RelayEvents;
#[doc(hidden)]
pub use replicate::ReplicatedBatch;
pub use scan::{Scan, ScanOptions, Span};
#[doc(hidden)] // For proxies.
pub use snapshot::SnapshotRuns;
pub use snapshot::{Snapshot, SnapshotTable};
pub use stale::Consistency;
pub use table::{IncrementOptions, Table, Ttl};
pub use transaction::{Check, Commit, CommitOutcome, Transaction};
#[doc(hidden)] // For proxies.
pub use turn::{Turn, TurnExtent, TurnMode};
pub use undb_proto::v1::ErrorCode;
#[doc(hidden)] // For restores.
pub use undb_proto::v1::RestoreMark;
pub use undb_runtime::trace::{TraceContext, with_trace_context};
pub use undb_runtime::{TlsFiles, TlsOptions, TlsPem};
pub use undb_types::Partitioning;

/// What a result of this crate is.
pub type Result<T, E = Error> = std::result::Result<T, E>;
