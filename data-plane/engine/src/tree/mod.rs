//! A tree: the ordered map of one replica, with the log position that it reflects.
//!
//! Three kinds behind one trait: `separated` (values stay in the log, an LSM index points at them), `lsm`
//! (values in the LSM tree) and `sled`.
//!
//! ## Invariants
//! - [`Tree::write`] is atomic, and has one caller at a time.
//! - Inside of `undb_vfs::without_waiting`, reads and writes that would have to wait fail and change nothing.
//! - What [`Tree::durable`] names survives a crash, together with exactly what it reflects; after a restart
//!   [`Tree::applied`] equals it, and applying the entries behind it again gives the same state.
//! - [`Tree::live_by_segment`] is exact at every moment: the sum over the index entries that point there.
//! - Position, members, state, counts, live bytes and the entries they reflect become durable in one step.
//!
//! A snapshot keeps the versions of its moment, and the values that they point at, until it is dropped; its holder bounds its age.

mod caches;
pub(crate) mod deleted;
pub mod entry;
pub(crate) mod health;
pub(crate) mod index;
mod install;
pub(crate) mod ledger;
mod lookup;
mod reader;
mod rows;
pub(crate) mod separated;
pub(crate) mod shared;
pub(crate) mod sled_tree;
mod split;
mod system;
mod upkeep;
mod value_cache;
pub(crate) mod values;

use crate::error::{EngineError, Result};
use bytes::Bytes;
use entry::{Entry, Place};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use undb_log::LogOffset;
use undb_types::{KeyRange, LogId};

pub use deleted::{DELETED_KEY_BYTES, DELETED_KEYS_MAX};
pub use lookup::Lookup;
pub use reader::{Caching, Entries, Found, PinnedTree, TreeReader};
pub use rows::RowOrder;
pub use shared::{TOTALS_DIR, TREES_DIR};
pub use split::Split;
pub(crate) use split::system_records;
pub use system::SystemChanges;

/// Which engine keeps a tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EngineKind {
    /// Values stay in the log, an LSM index points at them.
    #[default]
    Separated,
    /// Values in the LSM tree.
    Lsm,
    /// sled 0.34; experimental.
    Sled,
}

impl EngineKind {
    /// As users write it.
    pub fn name(self) -> &'static str {
        match self {
            EngineKind::Separated => "separated",
            EngineKind::Lsm => "lsm",
            EngineKind::Sled => "sled",
        }
    }

    /// True for those whose trees lie in the store's index.
    pub(crate) fn is_indexed(self) -> bool {
        self != EngineKind::Sled
    }

    pub(crate) fn code(self) -> u8 {
        match self {
            EngineKind::Separated => 1,
            EngineKind::Lsm => 2,
            EngineKind::Sled => 3,
        }
    }

    pub(crate) fn from_code(code: u8) -> Result<Self> {
        match code {
            1 => Ok(EngineKind::Separated),
            2 => Ok(EngineKind::Lsm),
            3 => Ok(EngineKind::Sled),
            other => Err(EngineError::corrupt("manifest", format!("unknown engine kind {other}"))),
        }
    }
}

/// Longest encoded key that a tree takes, in bytes (the index takes some more, which are ours).
pub const TREE_KEY_BYTES_MAX: usize = 65_534;

/// What is known of a value without reading it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordMeta {
    /// The compare-and-set token.
    pub version: u64,
    /// When it expires, in milliseconds of replicated time; 0: never.
    pub expire_at_ms: u64,
    /// What kind of value, for the layers above.
    pub kind: u32,
    /// Its length in bytes.
    pub value_len: u32,
    /// Whether it is a record or a tombstone.
    pub presence: Presence,
    /// Its position in the change stream if that is later than its version, and otherwise 0.
    pub later_position: u64,
    /// A transaction with several parts has written or deleted it, and its version is that commit's stamp.
    pub is_transactional: bool,
    /// If its last write is known to have changed no other value, this is the position of the last write that may have done so,
    /// or 1 if there was none. Otherwise it is 0. Only linked shards set it (`shard/joint.rs`).
    pub joint_position: u64,
}

impl RecordMeta {
    /// Returns the stamp of the entry that last changed this key.
    pub fn position(&self) -> u64 {
        self.version.max(self.later_position)
    }

    /// Returns the stamp by which a cut selects this change: the version of a transaction's write, and otherwise the position.
    pub fn commit_stamp(&self) -> u64 {
        if self.is_transactional { self.version } else { self.position() }
    }

    /// Returns true for what a removed record leaves in a tracked shard. Its expiry is the end of its retention.
    pub fn is_tombstone(&self) -> bool {
        self.presence != Presence::Live
    }

    /// Returns true for a record that has neither been removed nor expired by `now_ms`.
    pub fn is_live(&self, now_ms: u64) -> bool {
        !self.is_tombstone() && !(1..=now_ms).contains(&self.expire_at_ms)
    }

    /// Returns true for a record that has expired by `now_ms`, and has not been swept.
    pub(crate) fn has_expired(&self, now_ms: u64) -> bool {
        !self.is_tombstone() && !self.is_live(now_ms)
    }

    /// Returns true if it needs the formats that only shards with stamps write.
    pub(crate) fn is_extended(&self) -> bool {
        self.is_tombstone() || self.later_position != 0 || self.is_transactional || self.joint_position != 0
    }
}

/// Whether a key holds a record, or why it holds a tombstone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Presence {
    /// A record.
    #[default]
    Live = 0,
    /// A client has deleted the record.
    Deleted = 1,
    /// The record's time to live has ended.
    Expired = 2,
}

impl Presence {
    pub(crate) fn from_code(code: u8) -> Option<Self> {
        [Self::Live, Self::Deleted, Self::Expired].get(usize::from(code)).copied()
    }
}

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// Encoded key.
    pub key: Bytes,
    /// What is known of the value.
    pub meta: RecordMeta,
    /// The value, unless only keys were asked for.
    pub value: Option<Bytes>,
}

/// One change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TreeOp {
    /// Sets a key. `meta.value_len` is taken from `value`.
    Put {
        /// Encoded key.
        key: Bytes,
        /// Version, expiry, kind.
        meta: RecordMeta,
        /// The value.
        value: Bytes,
        /// Where its value record (the checksum) begins in the log, if it has one there.
        at: Option<LogOffset>,
    },
    /// Changes what is known of a value and leaves the value; nothing happens to an absent key.
    SetMeta {
        /// Encoded key.
        key: Bytes,
        /// Version, expiry, kind.
        meta: RecordMeta,
    },
    /// Removes a key.
    Delete {
        /// Encoded key.
        key: Bytes,
    },
}

impl TreeOp {
    /// Bytes of the key, and of the value where one is written.
    pub fn user_bytes(&self) -> usize {
        match self {
            TreeOp::Put { key, value, .. } => key.len() + value.len(),
            TreeOp::SetMeta { key, .. } | TreeOp::Delete { key } => key.len(),
        }
    }
}

impl TreeOp {
    /// The key it changes.
    pub fn key(&self) -> &Bytes {
        match self {
            TreeOp::Put { key, .. } | TreeOp::SetMeta { key, .. } | TreeOp::Delete { key } => key,
        }
    }
}

/// How far a tree has applied its group's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// The last entry applied; none: a new tree.
    pub log_id: Option<LogId>,
    /// The membership as of then; opaque.
    pub membership: Bytes,
    /// The state machine's own small state; opaque.
    pub state: Bytes,
}

/// What the writer has found under a key. It hands this back, so that the tree need not search again.
#[derive(Clone, Debug, Default)]
pub struct Old {
    /// Perhaps not whole.
    entry: Option<Entry>,
    /// How often the tree's values had been moved before the look.
    moves: u64,
}

impl Old {
    /// What is known of the value; none: there is no record.
    pub fn meta(&self) -> Option<RecordMeta> {
        self.entry.as_ref().map(|entry| entry.meta)
    }
}

/// What applying one or more entries changes.
#[derive(Clone, Debug, Default)]
pub struct TreeBatch {
    /// Changes of keys, in order: of several to one key the last put or delete wins.
    pub ops: Vec<TreeOp>,
    /// Empty, or for each of `ops` what a look at its key has found since the batch before. No key comes twice then.
    pub old: Vec<Old>,
    /// Records of the state machine apart from user keys.
    pub system: SystemChanges,
    /// What is applied after it.
    pub applied: Applied,
}

/// Exact counts of a tree.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TreeStats {
    /// Keys.
    pub keys: u64,
    /// Bytes of keys and values.
    pub live_bytes: u64,
}

/// Which kind of file a value lies in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Origin {
    /// A segment of the log.
    Log,
    /// A data file.
    Data,
}

/// A file that values lie in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentRef {
    /// Its kind; each has ids of its own.
    pub origin: Origin,
    /// Its id, never used again.
    pub id: u64,
}

/// One thing of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// A key with its value.
    Row(Row),
    /// A key whose value is in a data file already. The [`StagedRows`](crate::shard::StagedRows) that it came from must
    /// outlive the install.
    Staged(Bytes, RecordMeta, entry::Pointer),
    /// A system record.
    System(Bytes, Bytes),
}

/// Whether the value of a record is to be read.
pub type Wants<'a> = dyn FnMut(&RecordMeta) -> bool + 'a;

/// How much of a scan its caller is going to take: it ends at the first of the two.
#[derive(Clone, Copy, Debug)]
pub struct Expected {
    /// Rows.
    pub rows: usize,
    /// Bytes of their keys and values.
    pub bytes: usize,
}

/// Rows, in order.
pub type Rows<'a> = Box<dyn Iterator<Item = Result<Row>> + Send + 'a>;

/// Borrows the key, the metadata and the value of a row. The value is empty if only keys were asked for.
pub type RowVisitor<'a> = dyn FnMut(&[u8], &RecordMeta, &[u8]) -> ControlFlow<()> + 'a;

/// Rows that are read once and are not kept, as for a checksum.
pub trait SinglePass: Send {
    /// Calls `visitor` for each row in key order, until it breaks or a row cannot be read.
    fn visit(self: Box<Self>, visitor: &mut RowVisitor<'_>) -> Result<()>;
}

impl<I: Iterator<Item = Result<Row>> + Send> SinglePass for I {
    fn visit(self: Box<Self>, visitor: &mut RowVisitor<'_>) -> Result<()> {
        for row in self {
            let row = row?;
            if visitor(&row.key, &row.meta, row.value.as_deref().unwrap_or_default()).is_break() {
                break;
            }
        }
        Ok(())
    }
}

/// A frozen, durable view of a tree. Values it can reach stay readable until it is dropped.
pub trait TreeSnapshot: Send + Sync {
    /// What it reflects.
    fn applied(&self) -> Applied;
    /// Rows with their values in key order, from behind `start_after`.
    fn rows(&self, start_after: Option<&[u8]>) -> Result<Rows<'_>>;
    /// The same rows, of which no more are read ahead than `expected`.
    fn rows_ahead(&self, start_after: Option<&[u8]>, _expected: Expected) -> Result<Rows<'_>> {
        self.rows(start_after)
    }
    /// The first `limit` system records in key order, from behind `start_after`.
    fn system(&self, start_after: Option<&[u8]>, limit: usize) -> Result<Vec<(Bytes, Bytes)>>;
}

/// The ordered map of one replica.
pub trait Tree: std::any::Any + Send + Sync {
    /// What has been applied.
    fn applied(&self) -> Applied;
    /// P: what would be applied after a crash now.
    fn durable(&self) -> Option<LogId>;
    /// A key with its value.
    fn get(&self, key: &[u8]) -> Result<Option<Row>>;
    /// The rows of some keys as of one moment: all of a batch or nothing of it. `wants` says of each record whether its
    /// value is read.
    fn get_all(&self, keys: &[Bytes], wants: &mut Wants<'_>) -> Result<Vec<Option<Row>>>;
    /// Works like [`Tree::get_all`], but may leave values for [`Tree::read_values`] to read.
    fn look_up(&self, keys: &[Bytes], wants: &mut Wants<'_>) -> Result<Lookup> {
        self.get_all(keys, wants).map(Lookup::complete)
    }
    /// Reads the values of this tree's lookups together, and returns the result of each lookup in order. It blocks.
    fn read_values(&self, lookups: Vec<Lookup>) -> Vec<Result<Vec<Option<Row>>>> {
        lookups.into_iter().map(|lookup| Ok(lookup.rows)).collect()
    }
    /// What is known of a key's value; never reads the value.
    fn meta(&self, key: &[u8]) -> Result<Option<RecordMeta>>;
    /// The same for the writer, before it changes the key.
    fn look(&self, key: &[u8]) -> Result<Old> {
        let entry = self.meta(key)?.map(|meta| Entry { meta, place: Place::Inline(Bytes::new()) });
        Ok(Old { entry, moves: 0 })
    }
    /// The value of a key that the writer has looked at since its last batch.
    fn value_of(&self, key: &[u8], _old: &Old) -> Result<Option<Bytes>> {
        Ok(self.get(key)?.and_then(|row| row.value))
    }
    /// The rows of a range as of now; `keys_only` reads no values.
    fn scan(&self, range: &KeyRange, reverse: bool, keys_only: bool) -> Result<Rows<'static>>;
    /// The same rows for a client. There may be [markers](RecordMeta::deleted_keys) among them, so that no step takes long.
    fn scan_with_markers(&self, range: &KeyRange, order: RowOrder) -> Result<Rows<'static>> {
        self.scan(range, order.reverse, order.keys_only)
    }
    /// The rows of a forward [`Tree::scan`], for a caller that keeps none of them and will not read them again soon.
    fn scan_once(&self, range: &KeyRange, keys_only: bool) -> Result<Box<dyn SinglePass>> {
        Ok(Box::new(self.scan(range, false, keys_only)?))
    }
    /// For many small reads.
    fn reader(&self) -> Result<Box<dyn TreeReader + '_>> {
        Ok(Box::new(reader::Plain(self)))
    }
    /// Returns a reader of this moment for a snapshot, or `None` if the engine keeps no old versions. It never waits.
    fn pin(&self) -> Result<Option<Box<dyn PinnedTree>>> {
        Ok(None)
    }
    /// A system record.
    fn system(&self, key: &[u8]) -> Result<Option<Bytes>>;
    /// The first `limit` system records, in key order, whose keys begin with `prefix`. The expiry index lives
    /// there, so callers page; the next page begins behind `start_after`.
    fn scan_system(
        &self,
        prefix: &[u8],
        start_after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>>;
    /// Applies a batch as a whole. The caller sees to it that there is one writer.
    fn write(&self, batch: TreeBatch) -> Result<()>;
    /// Makes all that is applied durable; returns the new P. Trees that share an index are flushed together: one that was
    /// taken along has nothing to do.
    fn flush(&self) -> Result<Option<LogId>>;
    /// A view at P. Trees of the index flush nothing for it; those of sled flush first.
    fn snapshot(&self) -> Result<Arc<dyn TreeSnapshot>>;
    /// Replaces the whole content, atomically and durably. Rows come in key order.
    fn install(&self, applied: Applied, items: &mut dyn Iterator<Item = Result<Item>>) -> Result<()>;
    /// Reads now, beside the writer, what a split at this key would read while the writer waits. Blocks until that is done,
    /// also when an earlier call does it. None: no split is expected any more.
    fn expect_split(&self, _at: Option<&Bytes>) -> Result<()> {
        Ok(())
    }
    /// Gives away the keys from some key on, as one batch of the writer. The heir is durable after its next flush.
    fn split(&self, split: Split<'_>) -> Result<()> {
        split::by_copying(self, split)
    }
    /// Exact counts.
    fn stats(&self) -> TreeStats;
    /// Live record bytes by value segment. This reads a record of the index for each segment.
    fn live_by_segment(&self) -> Result<BTreeMap<SegmentRef, u64>> {
        Ok(BTreeMap::new())
    }
}

/// Creates the directory of a tree and makes its name durable (the crates that fill it sync only what is inside).
pub(crate) fn create_tree_dir(fs: &dyn undb_vfs::Fs, dir: &std::path::Path) -> Result<()> {
    let failed = |e| EngineError::io("create a tree's directory", e);
    fs.create_dir_all(dir).map_err(failed)?;
    match dir.parent() {
        Some(parent) => fs.sync_dir(parent).map_err(failed),
        None => Ok(()),
    }
}
