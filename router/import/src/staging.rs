//! Sends the rows of a bulk import to the stores, several shards at once.
//!
//! Nothing is committed here. The import commits its shards in key order, because resuming relies on that order.

use super::sort::{Cursor, Sorted};
use bytes::Bytes;
use std::collections::VecDeque;
use std::io;
use tokio_util::task::AbortOnDropHandle;
use undb_sdk::{BulkRecord, Loader, Table};

/// Each needs a cursor and a few parts in memory.
const SHARDS_AT_ONCE: usize = 4;

/// Why an attempt at one shard has ended.
pub enum Stop {
    Table(undb_sdk::Error),
    Sort(io::Error),
    Final(crate::failure::Failure),
}

impl From<undb_sdk::Error> for Stop {
    fn from(error: undb_sdk::Error) -> Self {
        Stop::Table(error)
    }
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Self {
        Stop::Sort(error)
    }
}

/// A loader that has been given all rows of its shard.
pub struct Staged {
    pub loader: Loader,
    pub rows: u64,
    /// The key of the last row that has not expired.
    pub last_key: Option<Bytes>,
}

/// Gives the loader its rows, and leaves the cursor after them.
pub async fn stage(table: &Table, mut loader: Loader, cursor: &mut Cursor) -> Result<Staged, Stop> {
    let (mut rows, mut last_key) = (0, None);
    while let Some(record) = next_of(&loader, cursor)? {
        if !has_expired(table, &record) {
            last_key = Some(record.key.clone());
        }
        loader.add(record).await?;
        rows += 1;
    }
    Ok(Staged { loader, rows, last_key })
}

/// Returns the next row, unless it belongs to another shard.
pub fn next_of(loader: &Loader, cursor: &mut Cursor) -> io::Result<Option<BulkRecord>> {
    if cursor.peek().is_some_and(|(key, _)| loader.takes(key)) { cursor.read() } else { Ok(None) }
}

pub fn has_expired(table: &Table, record: &BulkRecord) -> bool {
    record.expire_at_ms != 0 && record.expire_at_ms <= table.now_ms().unwrap_or(0)
}

type Task = AbortOnDropHandle<Option<(Staged, Cursor)>>;

/// Stages the next shards in the background. It tries each shard once, and leaves every difficulty to its caller.
pub struct Lookahead {
    table: Table,
    sorted: Sorted,
    /// The index of the first shard that has had no task.
    next_shard: usize,
    /// In key order, each with the key of its first row.
    tasks: VecDeque<(Bytes, Task)>,
}

impl Lookahead {
    pub fn new(table: Table, sorted: Sorted) -> Self {
        Self { table, sorted, next_shard: 0, tasks: VecDeque::new() }
    }

    /// Returns the staged shard whose first row has this key, and a cursor after its rows. Keys must not descend.
    ///
    /// Returns `None` if the shard is not empty, has been split or merged since the sort began, or could not be staged.
    pub async fn take(&mut self, key: &Bytes) -> io::Result<Option<(Staged, Cursor)>> {
        self.tasks.retain(|(first_key, _)| first_key >= key);
        self.next_shard = self.next_shard.max(self.sorted.shard_of(key).unwrap_or(0));
        while self.tasks.len() < SHARDS_AT_ONCE
            && let Some(start) = self.sorted.shard_starts().get(self.next_shard)
        {
            let cursor = self.sorted.cursor(start)?;
            let Some(first_key) = cursor.peek().map(|(key, _)| key.clone()) else { break };
            let shard = self.sorted.shard_of(&first_key).unwrap_or(self.next_shard);
            self.next_shard = shard + 1;
            if first_key >= *key {
                let start = self.sorted.shard_starts()[shard].clone();
                // Detached: its handle aborts it, and after a panic the caller stages the shard itself.
                let task = tokio::spawn(stage_if_empty(self.table.clone(), start, cursor));
                self.tasks.push_back((first_key, AbortOnDropHandle::new(task)));
            }
        }
        let is_next = self.tasks.front().is_some_and(|(first_key, _)| first_key == key);
        let Some((_, task)) = is_next.then(|| self.tasks.pop_front()).flatten() else { return Ok(None) };
        Ok(task.await.ok().flatten())
    }
}

async fn stage_if_empty(table: Table, start: Bytes, mut cursor: Cursor) -> Option<(Staged, Cursor)> {
    let loader = table.loader(&start).await.ok()?;
    let is_unchanged = loader.range().start == start && loader.takes(cursor.peek()?.0);
    if !is_unchanged || loader.found().next().await.ok()?.is_some() {
        return None;
    }
    Some((stage(&table, loader, &mut cursor).await.ok()?, cursor))
}
