//! What the Redis commands need of a table, so that they can be tested without a cluster.

use crate::Failure;
use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use std::sync::Arc;
use std::time::Duration;
use undb_sdk::{Batch, Check, Consistency, Key, Mutation, Record, TurnExtent, TurnMode, WriteOutcome};
use undb_types::KeyPrefixes;

pub use undb_proto::v1::validate_request::Marks;

/// When the keys of one call are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moments {
    /// Each is read at any moment during the call.
    Any,
    /// All are read as they were when the call began. A key fails with `SNAPSHOT_EXPIRED` if it may have changed lately.
    One,
}

/// A record met by a walk over the keys.
#[derive(Clone, Debug)]
pub struct Found {
    /// Its key.
    pub key: Key,
    /// The record, without its value where only keys were asked for.
    pub record: Record,
}

/// A page of records, and where to go on; none: the end.
pub type Walked = (Vec<Found>, Option<Bytes>);

/// The keys of a range, and the checks that cover the range.
pub type CheckedKeys = (Vec<Key>, Vec<Check>);

/// What a call answers, later.
pub type Answer<'a, T> = BoxFuture<'a, Result<T, Failure>>;

/// Records of a whole table.
#[derive(Clone, Debug, Default)]
pub struct Walk {
    /// Where a walk before has ended; none: the beginning.
    pub from: Option<Bytes>,
    /// What their hash keys begin with; only range tables can look for that.
    pub prefix: Bytes,
    /// With their values.
    pub values: bool,
    /// A page that ends among the fields or pages of a key may be continued after all of them.
    pub skips_parts: bool,
    /// The walk may leave out everything but the top records whose names match this pattern of KEYS.
    pub pattern: Option<Bytes>,
}

impl Walk {
    /// All keys without values.
    pub fn keys(from: Option<Bytes>) -> Self {
        Self { from, ..Self::default() }
    }

    /// Like `keys`, for a caller that needs only the top records.
    pub fn tops(from: Option<Bytes>) -> Self {
        Self { from, skips_parts: true, ..Self::default() }
    }
}

/// Records of one hash key.
#[derive(Clone, Debug)]
pub struct Fields {
    /// The hash key.
    pub hash: Bytes,
    /// What their sort keys begin with.
    pub prefix: Bytes,
    /// The first sort key; none: the first of all.
    pub from: Option<Bytes>,
    /// With their values.
    pub values: bool,
}

/// Identifies a table and a user within this process. The user is 0 for a client with the proxy's own rights.
pub type Scope = (usize, usize);

/// A turn at the leader of some keys. Other writes to them wait until it is dropped, or until its first conditional write.
pub struct Turn {
    /// The table for the holder's writes. A write through any other handle waits for the turn.
    pub keys: Arc<dyn Keyspace>,
    /// Others were using the keys when it was requested.
    pub was_contended: bool,
    /// The leader ends it after this time.
    pub length: Duration,
    /// It does not cover the keys that its user may only read, because it is long.
    pub omits_read_only_keys: bool,
    /// Ends the turn when it is dropped.
    pub _guard: Box<dyn Send + Sync>,
}

impl Turn {
    /// Returns how long a leader lets such a turn last.
    pub fn length(mode: TurnMode, extent: &TurnExtent) -> Duration {
        Duration::from_secs(if extent.is_long && mode == TurnMode::Exclusive { 60 } else { 8 })
    }
}

/// A table as the commands see it. Every call is linearizable by itself.
pub trait Keyspace: Send + Sync + 'static {
    /// What time it is for the stores, in ms since 1970: records expire by it. None: they have not said it, or never do.
    fn now_ms(&self) -> Option<u64>;

    /// Returns the same table with all calls at its primary site, or `None` unless several sites take writes.
    fn at_primary(&self) -> Option<Arc<dyn Keyspace>> {
        None
    }

    /// The same table, but that its reads may be stale; none: it has no other replicas to ask.
    fn reading(&self, _consistency: Consistency) -> Option<Arc<dyn Keyspace>> {
        None
    }

    /// Returns true while keys are stored under their hash tags.
    fn uses_hash_tags(&self) -> bool {
        false
    }

    /// Returns the same table with `wrap` applied below its hash tags, or `None` if it has none.
    fn below_tags(
        &self,
        _wrap: &dyn Fn(Arc<dyn Keyspace>) -> Arc<dyn Keyspace>,
    ) -> Option<Arc<dyn Keyspace>> {
        None
    }

    /// Returns the same handle, with its turn, but without a user's restrictions. Returns `None` if it has no restrictions.
    fn unconfined(&self) -> Option<Arc<dyn Keyspace>> {
        None
    }

    /// The table of the cluster behind it, without any check of a user's rights.
    fn table(&self) -> Option<undb_sdk::Table> {
        None
    }

    /// Like `table`, for calls that only a cluster can serve.
    fn sdk_table(&self) -> Result<undb_sdk::Table, Failure> {
        let unsupported = || {
            Failure(
                "ERR this table does not support the request".into(),
                undb_sdk::ErrorCode::NotSupported,
                None,
            )
        };
        self.table().ok_or_else(unsupported)
    }

    /// Returns the level whose stored forms writers may use.
    fn format_level(&self) -> u32 {
        self.table().map_or(undb_types::FORMAT_LEVEL, |table| table.format_level())
    }

    /// Returns the number of keys in a snapshot, or `None` if they must be counted by a walk.
    fn count_names(&self) -> Answer<'_, Option<u64>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    /// Returns whose view of which table this is. Commands of one scope may share a transaction.
    fn scope(&self) -> Scope {
        (std::ptr::from_ref(self).addr(), 0)
    }

    /// Waits for a turn at the records that begin with these keys. Returns `None` if the caller must continue without one.
    fn take_turn(
        self: Arc<Self>,
        _keys: Vec<Key>,
        _mode: TurnMode,
        _extent: TurnExtent,
    ) -> BoxFuture<'static, Option<Turn>> {
        Box::pin(std::future::ready(None))
    }

    /// Pins the shards of these keys, or the whole table if there are none. The result is read-only, and the snapshot ends with it.
    fn pin(&self, _keys: Vec<Key>) -> Answer<'_, Arc<dyn Keyspace>> {
        Box::pin(std::future::ready(Err(Failure::CANNOT_PIN)))
    }

    /// Returns true if all reads are of one moment, so that none needs to be checked.
    fn is_at_snapshot(&self) -> bool {
        false
    }

    /// Reads or discards the marks of some keys, which change with every write. A mark is 0 if the table keeps none.
    fn marks(&self, keys: Vec<Key>, _action: Marks) -> Answer<'_, Vec<u32>> {
        Box::pin(std::future::ready(Ok(vec![0; keys.len()])))
    }

    /// A number for the shard of each key, as they lie now.
    fn shards(&self, keys: &[Key]) -> Vec<usize>;

    /// The records of `keys`, in their order.
    fn get(&self, keys: Vec<Key>, values: bool) -> Answer<'_, Vec<Option<Record>>>;

    /// Reads each key with its value. Each has its own result.
    fn get_each(
        &self,
        keys: Vec<Key>,
        moments: Moments,
    ) -> BoxFuture<'_, Vec<Result<Option<Record>, Failure>>> {
        let get = move |key| async move {
            let record = self.get(vec![key], true).await?.pop().flatten();
            let unproved =
                || Failure("ERR the table keeps no marks".into(), undb_sdk::ErrorCode::SnapshotExpired, None);
            if moments == Moments::Any { Ok(record) } else { Err(unproved()) }
        };
        Box::pin(join_all(keys.into_iter().map(get)))
    }

    /// Like `get` with values, and true if they are as they were at one moment.
    fn view(&self, keys: Vec<Key>) -> Answer<'_, (Vec<Option<Record>>, bool)>;

    /// Applies all mutations or none.
    fn write(&self, batch: Batch) -> Answer<'_, WriteOutcome>;

    /// Returns records of any shards as they were at one moment.
    fn get_atomic(&self, keys: Vec<Key>, values: bool) -> Answer<'_, Vec<Option<Record>>>;

    /// Like `get_atomic`, but a site that receives the table through a link answers from its own copy, or refuses.
    fn get_whole(&self, keys: Vec<Key>, values: bool) -> Answer<'_, Vec<Option<Record>>> {
        self.get_atomic(keys, values)
    }

    /// Like `write` for any shards. A check that fails is reported as a failed condition whose
    /// index is the length of the batch.
    fn write_atomic(&self, batch: Batch, checks: Vec<Check>) -> Answer<'_, WriteOutcome>;

    /// Returns the table of the cluster, and the batch that `write_atomic` would send to it, for a commit with other tables.
    fn stored_batch(&self, batch: Batch) -> Answer<'_, (undb_sdk::Table, Batch)> {
        Box::pin(std::future::ready(self.sdk_table().map(|table| (table, batch))))
    }

    /// Each mutation by itself; plain puts of one shard travel, and happen, together.
    fn write_each(&self, mutations: Vec<Mutation>) -> Answer<'_, Vec<WriteOutcome>>;

    /// Up to `limit` records, and the sort key to go on from; none: the end. A page is only empty at the
    /// end, and never much longer in bytes than its longest record.
    fn fields(&self, fields: Fields, limit: usize) -> Answer<'_, Walked>;

    /// Removes the records of one hash key whose sort keys begin with `prefix`. Not atomic.
    fn drop_fields(&self, hash: Bytes, prefix: Bytes) -> Answer<'_, ()>;

    /// About `limit` records in the table's order, and where to go on; none: the end.
    fn walk(&self, walk: Walk, limit: usize) -> Answer<'_, Walked>;

    /// Returns all keys between two positions of a walk, and checks that fail once a record there has changed. The checks may
    /// ignore the records outside `filter`.
    fn walk_checked(
        &self,
        from: Option<Bytes>,
        until: Option<Bytes>,
        filter: Option<KeyPrefixes>,
    ) -> Answer<'_, CheckedKeys>;

    /// Removes everything. Not atomic.
    fn clear(&self) -> Answer<'_, ()>;
}

/// The smallest sort key behind this one.
pub fn behind(sort: &[u8]) -> Bytes {
    [sort, &[0]].concat().into()
}
