//! The checks of all reads through one [`GraphTable`] handle.
//!
//! A pushdown query returns no checks, so its keys and ranges are first read with checks and without values. If those
//! checks hold later, their records have not changed in between. The query can still see a record that came and went, so
//! each row must be among the checked records. Its answer is then the answer at any later moment at which the checks hold.
//!
//! A commit with writes does not read a range of entries that it has found empty. It only checks that the range is empty.
//!
//! Both records of a vertex are always written together, so the check of its labels also covers its properties.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use undb_sdk::{Answer, Check, Key, Keys, Query, Record, Result, ScanOptions, Span, Table};

use crate::GraphTable;
use crate::layout::{self, PROPERTIES};

pub(crate) const CHECKED_RECORDS_MAX: usize = 50_000;
/// A range can cost a request.
const CHECKED_RANGES_MAX: usize = 4096;
const SCANS_AT_ONCE: usize = 64;
const PAGE_LEN: u32 = 2000;

/// Its lock is a leaf lock.
#[derive(Default)]
pub(crate) struct Checks(Mutex<State>);

/// IMPORTANT: a key or range is listed only once its check has been read, because concurrent reads rely on that check.
#[derive(Default)]
struct State {
    checks: Vec<Check>,
    /// With the version of the record, if there is one.
    points: HashMap<Key, Option<u64>>,
    /// The hash key and the prefix of each range.
    ranges: HashSet<(Bytes, Bytes)>,
    /// The records that the checks of ranges have counted.
    in_ranges: HashSet<Key>,
    records: usize,
    scans: usize,
    /// A read has seen something else than its check.
    is_outdated: bool,
    /// The checks are for a commit with writes, which passes through the shards' logs in any case.
    has_writes: bool,
}

impl State {
    /// Reads go on beyond the limits, but without checks.
    fn is_too_large(&self) -> bool {
        self.records > CHECKED_RECORDS_MAX || self.scans > CHECKED_RANGES_MAX
    }

    fn add_point(&mut self, key: Key, version: Option<u64>, check: Check) {
        if is_covered_by_labels(&key) {
            return;
        }
        if let Some(earlier) = self.points.get(&key) {
            self.is_outdated |= *earlier != version;
            return;
        }
        self.points.insert(key, version);
        self.checks.push(check);
        self.records += 1;
    }

    fn add_page(&mut self, keys: Vec<Key>, check: Check) {
        self.records += keys.len().max(1);
        self.in_ranges.extend(keys);
        self.checks.push(check);
    }

    fn note_row(&mut self, key: &Key) {
        let is_checked = matches!(self.points.get(key), Some(Some(_))) || self.in_ranges.contains(key);
        self.is_outdated |= !is_checked && !is_covered_by_labels(key) && !self.is_too_large();
    }

    /// Returns the keys and ranges of a query that need a check, or nothing if they would exceed the limits.
    fn unchecked(&mut self, query: &Query) -> (Vec<Key>, Vec<Span>) {
        let (mut keys, mut spans) = (Vec::new(), Vec::new());
        for range in &query.ranges {
            match &range.keys {
                Keys::One(key) if is_covered_by_labels(key) || self.points.contains_key(key) => {}
                Keys::One(key) => keys.push(key.clone()),
                Keys::Span(Span::Within(hash, prefix))
                    if self.ranges.contains(&(hash.clone(), prefix.clone())) => {}
                Keys::Span(span) => spans.push(span.clone()),
            }
        }
        self.scans += spans.len();
        if self.is_too_large() { Default::default() } else { (keys, spans) }
    }
}

fn is_covered_by_labels(key: &Key) -> bool {
    layout::is_home(&key.hash) && key.sort[..] == [PROPERTIES]
}

impl Checks {
    pub fn for_commit(has_writes: bool) -> Self {
        Self(Mutex::new(State { has_writes, ..State::default() }))
    }

    /// Returns true if it is worth looking for empty ranges among this many. Their checks can be confirmed only through
    /// the log, which a commit without writes otherwise avoids.
    pub fn wants_empty_ranges(&self, len: usize) -> bool {
        let state = self.0.lock();
        state.has_writes && len > 0 && state.scans + len <= CHECKED_RANGES_MAX
    }

    /// Adds the checks of earlier reads.
    pub fn extend(&self, earlier: &[Check]) {
        let mut state = self.0.lock();
        state.records += earlier.len();
        state.checks.extend_from_slice(earlier);
    }

    pub fn add_empty_range(&self, check: Check) {
        let mut state = self.0.lock();
        state.scans += 1;
        state.add_page(Vec::new(), check);
    }

    /// Returns true if the checks do not vouch for the reads, even if they hold.
    pub fn is_outdated(&self) -> bool {
        self.0.lock().is_outdated
    }

    /// Ends the collection. Returns `None` if the reads exceeded the limits.
    pub fn take(&self) -> Option<Vec<Check>> {
        let state = std::mem::take(&mut *self.0.lock());
        (!state.is_too_large()).then_some(state.checks)
    }

    async fn get_many(
        &self,
        table: &Table,
        keys: Vec<Key>,
        with_values: bool,
    ) -> Result<Vec<Option<Record>>> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let found = match with_values {
            true => table.get_checked(keys.clone()).await?,
            false => table.meta_checked(keys.clone()).await?,
        };
        let (mut state, mut records) = (self.0.lock(), Vec::with_capacity(keys.len()));
        for (key, (record, check)) in keys.into_iter().zip(found) {
            state.add_point(key, record.as_ref().map(|record| record.version), check);
            records.push(record);
        }
        Ok(records)
    }

    async fn scan(&self, table: &Table, span: Span) -> Result<()> {
        let mut scan = table.scan(ScanOptions::over(span.clone()).keys_only().page_len(PAGE_LEN))?;
        while !self.0.lock().is_too_large() {
            let Some((records, check)) = scan.next_page_checked().await? else { break };
            self.0.lock().add_page(records.into_iter().map(|(key, _)| key).collect(), check);
        }
        if let Span::Within(hash, prefix) = span {
            self.0.lock().ranges.insert((hash, prefix));
        }
        Ok(())
    }

    async fn query(&self, table: &Table, query: &Query) -> Result<Answer> {
        let (keys, spans) = self.0.lock().unchecked(query);
        let mut scans = Vec::with_capacity(spans.len());
        for span in spans {
            scans.push(self.scan(table, span));
        }
        let scans = stream::iter(scans).buffer_unordered(SCANS_AT_ONCE).try_collect::<()>();
        futures::future::try_join(self.get_many(table, keys, false), scans).await?;
        let answer = table.query(query).await?;
        let mut state = self.0.lock();
        answer.ranges.iter().flat_map(|range| &range.rows).for_each(|row| state.note_row(&row.key));
        Ok(answer)
    }
}

impl GraphTable {
    pub(crate) fn checking(&self, checks: Arc<Checks>) -> Self {
        Self { checks: Some(checks), ..self.clone() }
    }

    pub(crate) async fn get_many(&self, keys: Vec<Key>, with_values: bool) -> Result<Vec<Option<Record>>> {
        match &self.checks {
            Some(checks) => checks.get_many(&self.table, keys, with_values).await,
            None if with_values => self.table.get_many(keys).await,
            None => self.table.meta_many(keys).await,
        }
    }

    pub(crate) fn query<'a>(&'a self, query: &'a Query) -> futures::future::BoxFuture<'a, Result<Answer>> {
        Box::pin(async move {
            match &self.checks {
                Some(checks) => checks.query(&self.table, query).await,
                None => self.table.query(query).await,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_graph_model::VertexId;
    use undb_sdk::QueryRange;

    fn check() -> Check {
        Check::from_wire(1, Default::default())
    }

    fn labels(id: i64) -> Key {
        layout::labels_key(&VertexId::Int(id))
    }

    #[test]
    fn a_record_that_came_or_changed_after_its_check_outdates_the_reads() {
        let is_outdated_after = |read: &dyn Fn(&mut State)| {
            let mut state = State::default();
            state.add_point(labels(1), Some(7), check());
            state.add_point(labels(2), None, check());
            state.add_page(vec![labels(3)], check());
            read(&mut state);
            state.is_outdated
        };
        let rows = [1, 2, 3, 4].map(|id| is_outdated_after(&|state| state.note_row(&labels(id))));
        assert_eq!(rows, [false, true, false, true]);
        let versions = [Some(7), Some(8), None];
        let gets =
            versions.map(|version| is_outdated_after(&|state| state.add_point(labels(1), version, check())));
        assert_eq!(gets, [false, true, true]);
    }

    #[test]
    fn only_a_commit_with_writes_skips_empty_ranges_and_only_within_the_limit() {
        assert!(!Checks::for_commit(false).wants_empty_ranges(1));
        let checks = Checks::for_commit(true);
        assert!(checks.wants_empty_ranges(CHECKED_RANGES_MAX));
        checks.add_empty_range(check());
        assert!(!checks.wants_empty_ranges(CHECKED_RANGES_MAX));
        assert_eq!(checks.take(), Some(vec![check()]));
    }

    #[test]
    fn a_query_checks_only_what_is_new_and_nothing_beyond_the_limits() {
        let checks = Checks::default();
        checks.0.lock().add_point(labels(1), Some(7), check());
        let points = [labels(1), layout::properties_key(&VertexId::Int(2)), labels(2)].map(Keys::One);
        let keys = points.into_iter().chain(layout::label_spans(None).into_iter().map(Keys::Span));
        let query = Query { ranges: keys.map(|keys| QueryRange::new(0, keys)).collect(), ..Query::default() };
        for _ in 0..CHECKED_RANGES_MAX / 64 {
            assert_eq!(checks.0.lock().unchecked(&query), (vec![labels(2)], layout::label_spans(None)));
        }
        assert_eq!(checks.0.lock().unchecked(&query), (Vec::new(), Vec::new()));
        assert_eq!(checks.take(), None);
    }
}
