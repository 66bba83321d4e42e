//! Tells whether all reads of a query were of one moment. The stores keep no old versions, so this is known only afterwards.
//!
//! There are two proofs. The cheap one is that no shard of the query has applied anything since before the query began.
//! It costs one request for each shard, whatever the query has read. The other is that the checks of the query's reads
//! have held throughout (`checks.rs`), which writes to other keys do not disturb. Reads wait for the locks of a transaction,
//! so with either proof the query has seen all of that transaction or nothing.
//!
//! A staged commit takes many transactions. It shows in the graph's lock, and in the version of the catalog.
//!
//! ## Confirming a read
//!
//! Checks for every read would cost a traversal one request for each vertex, instead of one for each store. A read therefore
//! first runs without them, and then asks each of its shards for its applied log index. If the process had seen the same
//! indexes before the read began, nothing has changed in between. Otherwise a small read runs again with checks, and the
//! leaders confirm that these have held throughout. A large read runs again without them.
//!
//! Both proofs need the catalog's version to be unchanged, and no commit to be staged. A read never takes a lock or a turn.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;
use undb_graph_model::Result;
use undb_sdk::{Key, Keys, Query, Span, Table};

use super::Reader;
use crate::error::from_sdk;
use crate::layout::catalog::{STAGED, catalog_key, lock_key};

/// Splits and merges retire shards, whose marks would otherwise stay for ever.
const MARKS_MAX: usize = 200_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// All reads were of one moment.
    Snapshot,
    /// The graph may have changed between two reads.
    Unconfirmed,
    /// The cluster is below level 4, where no read can be confirmed.
    Unsupported,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Marked {
    /// The mark is the version of the catalog.
    Catalog,
    /// The mark is the applied index of the shard with this id.
    Shard(u64),
}

/// The last marks that a process has seen in one table, each with the time since which it has known it. Leaf lock.
#[derive(Default)]
pub(crate) struct Marks(Mutex<HashMap<Marked, (u64, Instant)>>);

impl Marks {
    /// Notes a mark that was read by `now`. Returns true if it was already the same at `began`. A mark never comes back.
    fn is_unchanged(&self, marked: Marked, mark: u64, began: Instant, now: Instant) -> bool {
        let mut marks = self.0.lock();
        if let Some((known, since)) = marks.get(&marked)
            && *known == mark
        {
            return *since < began;
        }
        if marks.len() >= MARKS_MAX {
            marks.clear();
        }
        marks.insert(marked, (mark, now));
        false
    }
}

/// The shards that a query has read.
pub(super) struct Footprint {
    began: Instant,
    /// One key of each shard, by its encoding. Leaf lock.
    keys: Mutex<BTreeMap<Bytes, Key>>,
}

impl Footprint {
    /// To be called after the answer, when the routes are at least as new as the shards that gave it.
    pub fn add(&self, table: &Table, query: &Query) {
        let (mut keys, partitioning) = (self.keys.lock(), table.partitioning());
        let mut last = None;
        for range in &query.ranges {
            let hash = match &range.keys {
                Keys::One(Key { hash, .. })
                | Keys::Span(Span::Within(hash, _) | Span::SortBetween(hash, ..)) => hash,
                Keys::Span(span) => unreachable!("a graph reads within hash keys, not {span:?}"),
            };
            if last.replace(hash) == Some(hash) {
                continue;
            }
            let key = Key::new(hash.clone(), Bytes::new());
            let encoded = key.encode(partitioning).expect("the query has encoded it");
            let neighbours =
                [keys.range(..encoded.clone()).next_back(), keys.range(encoded.clone()..).next()];
            if !neighbours.into_iter().flatten().any(|(_, other)| table.same_shard(other, &key)) {
                keys.insert(encoded, key);
            }
        }
    }
}

impl Reader {
    /// Prepares a new reader for [`Reader::isolation`]. Checks make its reads more expensive, but tolerate writes to other keys.
    pub fn confirmable(mut self, with_checks: bool) -> Self {
        self.footprint = Some(Footprint { began: Instant::now(), keys: Mutex::default() });
        if with_checks {
            self.graph = self.graph.checking(Arc::default());
        }
        self
    }

    /// To be called once, after the last read of a [`confirmable`](Self::confirmable) reader that has not used the cache.
    pub async fn isolation(&self) -> Result<Isolation> {
        let Some(Footprint { began, keys }) = &self.footprint else { return Ok(Isolation::Unconfirmed) };
        let mut keys: Vec<Key> = std::mem::take(&mut *keys.lock()).into_values().collect();
        if keys.is_empty() {
            return Ok(Isolation::Snapshot);
        }
        let (graph, table) = (&self.graph, &self.graph.table);
        let checks =
            graph.checks.as_ref().filter(|checks| !checks.is_outdated()).and_then(|checks| checks.take());
        if !graph.upgrade().await? {
            let is_empty = table.meta(catalog_key()).await.map_err(from_sdk)?.is_none();
            return Ok(if is_empty { Isolation::Snapshot } else { Isolation::Unsupported });
        }
        // These come first, so that they share a request and therefore a view.
        keys.splice(..0, [catalog_key(), lock_key()]);
        let held = async {
            match &checks {
                Some(checks) => table.unchanged(checks).await,
                None => Ok(None),
            }
        };
        let (found, held) =
            futures::future::try_join(table.meta_checked(keys), held).await.map_err(from_sdk)?;
        let [(catalog, _), (lock, _), shards @ ..] = &found[..] else { return Ok(Isolation::Unconfirmed) };
        let (marks, now) = (&graph.known.marks, Instant::now());
        let version = catalog.as_ref().map_or(0, |catalog| catalog.version);
        let is_whole = marks.is_unchanged(Marked::Catalog, version, *began, now)
            && lock.as_ref().is_none_or(|lock| lock.kind != STAGED);
        let mut is_quiet = true;
        for (_, check) in shards {
            let (id, index) = (check.wire().shard_id, check.wire().index);
            // The index is 0 while the shard is in the middle of a slow write.
            is_quiet &= id != 0 && index != 0 && marks.is_unchanged(Marked::Shard(id), index, *began, now);
        }
        let is_snapshot = is_whole && (is_quiet || held == Some(true));
        Ok(if is_snapshot { Isolation::Snapshot } else { Isolation::Unconfirmed })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_mark_counts_only_if_it_was_known_before_the_query_began() {
        let (marks, start) = (Marks::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        let query =
            |shard, index, began, now| marks.is_unchanged(Marked::Shard(shard), index, at(began), at(now));
        assert!(!query(1, 7, 0, 10), "nothing was known");
        assert!(!query(1, 7, 5, 20), "it began before the index was known");
        assert!(query(1, 7, 15, 30));
        assert!(!query(2, 7, 35, 40), "another shard");
        assert!(!query(1, 8, 45, 50), "the shard has changed");
        assert!(query(1, 8, 55, 60));
    }
}
