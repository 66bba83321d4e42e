//! A table of a cluster, for the commands.

use crate::Failure;
use crate::command::is_field;
use crate::keyspace::{
    Answer, CheckedKeys, Fields, Found, Keyspace, Marks, Moments, Scope, Turn, Walk, Walked, behind,
};
use crate::layout::{named, placed};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_sdk::{Batch, Check, Commit, CommitOutcome, Consistency, Error, Key, Mutation, Record};
use undb_sdk::{
    ErrorCode, Partitioning, ScanOptions, SnapshotRuns, Span, Table, TurnExtent, TurnMode, WriteOutcome,
};
use undb_types::{KeyPrefixes, TRANSACTION_RECORDS_MAX};
use xxhash_rust::xxh3::xxh3_64_with_seed;

const CHECKED_PAGE_LEN: u32 = 1000;
/// The SDK repeats an opening whose holds keep failing until the read timeout. After this time, a command takes a turn instead.
const PINNED_WITHIN: Duration = Duration::from_secs(2);

fn found(page: Vec<(Key, Record)>) -> Vec<Found> {
    page.into_iter().map(|(key, record)| Found { key, record }).collect()
}

/// Returns the key with which all parts of a hash or collection begin, if this record is one of them.
fn parts_beside(key: &Key, record: &Record) -> Option<Key> {
    let Key { hash, sort } = named(key.clone());
    let is_tagged = sort != key.sort;
    let parts = Key::new(hash, sort.slice(..sort.len().min(1)));
    (is_field(record) && !sort.is_empty()).then(|| if is_tagged { placed(parts) } else { parts })
}

/// Returns what all stored keys that match a walk's pattern begin with. In a table with hash tags they can be anywhere.
fn seekable_prefix(table: &Table, walk: &Walk) -> Option<Bytes> {
    let pattern = walk
        .pattern
        .as_ref()
        .filter(|_| table.partitioning() == Partitioning::Range && !table.hash_tags())?;
    let prefix =
        pattern.slice(..pattern.iter().position(|byte| b"*?[\\".contains(byte)).unwrap_or(pattern.len()));
    let range = Span::Prefix(prefix.clone()).encode(Partitioning::Range).ok()?;
    // A client may change its pattern during a scan.
    walk.from.as_ref().is_none_or(|from| range.contains(from)).then_some(prefix)
}

impl Keyspace for Table {
    fn now_ms(&self) -> Option<u64> {
        Table::now_ms(self)
    }

    fn at_primary(&self) -> Option<Arc<dyn Keyspace>> {
        self.is_active_active().then(|| Arc::new(Table::at_primary(self)) as Arc<dyn Keyspace>)
    }

    fn reading(&self, consistency: Consistency) -> Option<Arc<dyn Keyspace>> {
        Some(Arc::new(Table::reading(self, consistency)))
    }

    fn table(&self) -> Option<Table> {
        Some(self.clone())
    }

    fn format_level(&self) -> u32 {
        Table::format_level(self)
    }

    fn count_names(&self) -> Answer<'_, Option<u64>> {
        Box::pin(async move { Ok(Table::count_names(self).await?) })
    }

    fn scope(&self) -> Scope {
        // The id alone is not enough, because another site may give it to another table.
        (xxh3_64_with_seed(self.name().as_bytes(), self.id()) as usize, 0)
    }

    fn take_turn(
        self: Arc<Self>,
        keys: Vec<Key>,
        mode: TurnMode,
        extent: TurnExtent,
    ) -> BoxFuture<'static, Option<Turn>> {
        Box::pin(async move {
            // If the shard has a lasting problem, the attempt that follows reports it.
            let turn = self.take_extended_turn(&keys, mode, &extent).await.ok()??;
            let (keys, was_contended) = (Arc::new(turn.table().clone()), turn.was_contended());
            Some(Turn {
                keys,
                was_contended,
                length: Turn::length(mode, &extent),
                omits_read_only_keys: false,
                _guard: Box::new(turn),
            })
        })
    }

    fn pin(&self, keys: Vec<Key>) -> Answer<'_, Arc<dyn Keyspace>> {
        Box::pin(async move {
            if self.at_serving_site().is_at_secondary_site() {
                return Err(Failure::CANNOT_PIN);
            }
            let hurried = self.clone().with_deadline(Some(Instant::now() + PINNED_WITHIN));
            let mut runs = SnapshotRuns::of_keys(&hurried, keys)?.pinned();
            let snapshot = runs.next().await?;
            Ok(Arc::new(self.at(&snapshot)?) as Arc<dyn Keyspace>)
        })
    }

    fn is_at_snapshot(&self) -> bool {
        Table::is_at_snapshot(self)
    }

    fn marks(&self, keys: Vec<Key>, action: Marks) -> Answer<'_, Vec<u32>> {
        Box::pin(async move {
            match Table::marks(self, &keys, action).await.map_err(Failure::from) {
                // A standby site keeps no marks.
                Err(Failure(_, ErrorCode::NotPrimary, _)) => Ok(vec![0; keys.len()]),
                marks => marks,
            }
        })
    }

    fn shards(&self, keys: &[Key]) -> Vec<usize> {
        // Shards are ranges: in the table's order, the keys of one are neighbours.
        let encoded = |key: &Key| key.encode(self.partitioning()).unwrap_or_default();
        let mut order: Vec<(Bytes, usize)> = keys.iter().map(encoded).zip(0..).collect();
        order.sort_unstable();
        let (mut shards, mut last) = (vec![0; keys.len()], 0);
        for pair in order.windows(2) {
            let [before, key] = [pair[0].1, pair[1].1];
            last += usize::from(!self.same_shard(&keys[before], &keys[key]));
            shards[key] = last;
        }
        shards
    }

    fn get(&self, keys: Vec<Key>, values: bool) -> Answer<'_, Vec<Option<Record>>> {
        Box::pin(
            async move { Ok(if values { self.get_many(keys).await? } else { self.meta_many(keys).await? }) },
        )
    }

    fn get_each(
        &self,
        keys: Vec<Key>,
        moments: Moments,
    ) -> BoxFuture<'_, Vec<Result<Option<Record>, Failure>>> {
        Box::pin(async move {
            let found = match moments {
                Moments::One if keys.len() > 1 => self.get_each_unchanged(keys).await,
                _ => Table::get_each(self, keys).await,
            };
            found.into_iter().map(|found| found.map_err(Failure::from)).collect()
        })
    }

    fn view(&self, keys: Vec<Key>) -> Answer<'_, (Vec<Option<Record>>, bool)> {
        Box::pin(async move {
            let (records, is_one_view) = self.view_large(keys).await?;
            Ok((records, is_one_view || Table::is_at_snapshot(self)))
        })
    }

    fn write(&self, batch: Batch) -> Answer<'_, WriteOutcome> {
        Box::pin(async move { Ok(self.write_large(batch).await?) })
    }

    fn get_atomic(&self, keys: Vec<Key>, values: bool) -> Answer<'_, Vec<Option<Record>>> {
        if Table::is_at_snapshot(self) {
            return Keyspace::get(self, keys, values);
        }
        Box::pin(async move { Ok(Table::get_atomic(self, keys, values).await?) })
    }

    fn get_whole(&self, keys: Vec<Key>, values: bool) -> Answer<'_, Vec<Option<Record>>> {
        if Table::is_at_snapshot(self) {
            return Keyspace::get(self, keys, values);
        }
        Box::pin(async move { Ok(Table::get_whole(self, keys, values).await?) })
    }

    fn write_atomic(&self, batch: Batch, checks: Vec<Check>) -> Answer<'_, WriteOutcome> {
        if checks.is_empty() {
            return Box::pin(async move { Ok(Table::write_atomic(self, batch).await?) });
        }
        Box::pin(async move {
            let (mut commit, len) = (Commit::new().with_results(), batch.len());
            commit = checks.into_iter().fold(commit, |commit, check| commit.check(self, check));
            commit = batch.into_iter().fold(commit, |commit, mutation| commit.write(self, mutation));
            Ok(match commit.run().await? {
                CommitOutcome::Committed { changes, .. } => WriteOutcome::Applied(changes),
                CommitOutcome::ConditionFailed { index, current } => {
                    WriteOutcome::ConditionFailed { index, current }
                }
                CommitOutcome::Conflict => WriteOutcome::ConditionFailed { index: len, current: None },
            })
        })
    }

    fn write_each(&self, mutations: Vec<Mutation>) -> Answer<'_, Vec<WriteOutcome>> {
        Box::pin(async move {
            let outcomes = self.mutate_many(mutations).await;
            outcomes.into_iter().map(|one| one.map_err(Failure::from)).collect()
        })
    }

    fn fields(&self, fields: Fields, limit: usize) -> Answer<'_, Walked> {
        Box::pin(async move {
            let end = Some(undb_types::prefix_end(&fields.prefix)).filter(|end| !end.is_empty());
            let span = Span::SortBetween(fields.hash, fields.from.unwrap_or(fields.prefix), end);
            let mut options = ScanOptions::over(span).page_len(limit as u32);
            if !fields.values {
                options = options.keys_only();
            }
            let (mut scan, mut has_skipped_page) = (self.scan(options)?, false);
            while let Some(page) = scan.next_page().await? {
                if let Some((last, _)) = page.last() {
                    // Callers assume that a single page without a continuation was read at one moment.
                    let next = (has_skipped_page || scan.position().is_some()).then(|| behind(&last.sort));
                    return Ok((found(page), next));
                }
                has_skipped_page = true;
            }
            Ok((Vec::new(), None))
        })
    }

    fn drop_fields(&self, hash: Bytes, prefix: Bytes) -> Answer<'_, ()> {
        Box::pin(async move {
            self.delete_range(Span::Within(hash, prefix)).await?;
            Ok(())
        })
    }

    fn walk(&self, walk: Walk, limit: usize) -> Answer<'_, Walked> {
        Box::pin(async move {
            let prefix = seekable_prefix(self, &walk).unwrap_or(walk.prefix);
            let mut options = ScanOptions::prefix(prefix).page_len(limit as u32).names_like(walk.pattern);
            if !walk.values {
                options = options.keys_only();
            }
            if let Some(cursor) = walk.from {
                options = options.resume(cursor);
            }
            let mut scan = self.scan(options)?;
            let page = scan.next_page().await?.unwrap_or_default();
            let mut next = scan.position();
            if let (Some(next), Some((key, record))) = (&mut next, page.last())
                && walk.skips_parts
                && let Some(parts) = parts_beside(key, record)
            {
                *next = undb_types::prefix_end(&parts.encode(self.partitioning())?).max(next.clone());
            }
            Ok((found(page), next))
        })
    }

    fn walk_checked(
        &self,
        from: Option<Bytes>,
        until: Option<Bytes>,
        filter: Option<KeyPrefixes>,
    ) -> Answer<'_, CheckedKeys> {
        Box::pin(async move {
            let options = ScanOptions::all().keys_only().page_len(CHECKED_PAGE_LEN).check_only(filter);
            let mut scan = self.scan(from.into_iter().fold(options, ScanOptions::resume))?;
            let is_inside = |position: Bytes| until.as_ref().is_none_or(|until| position < *until);
            let (mut keys, mut checks) = (Vec::new(), Vec::new());
            while let Some((page, check)) = scan.next_page_checked().await? {
                checks.push(check);
                for (key, _) in page {
                    if is_inside(key.encode(self.partitioning())?) {
                        keys.push(key);
                    }
                }
                if keys.len() > TRANSACTION_RECORDS_MAX {
                    let what = "records that a transaction lists before it creates a key";
                    return Err(
                        Error::TooLarge { what, size: keys.len(), max: TRANSACTION_RECORDS_MAX }.into()
                    );
                }
                if !scan.position().is_some_and(is_inside) {
                    break;
                }
            }
            Ok((keys, checks))
        })
    }

    fn clear(&self) -> Answer<'_, ()> {
        Box::pin(async move {
            self.delete_range(Span::All).await?;
            Ok(())
        })
    }
}
