//! What is left of a query, and what it has found. Pure.
//!
//! ## Invariants
//! - Of each range, all before `left.start` is done, and nothing behind it. Only an answer moves that on, so whatever fails is
//!   simply asked again, of the shard that has the key then.
//! - A sample is the rows with the lowest draws, in whatever pieces they have come.
//! - A summary takes the partial result of an answer in the same step that moves its ranges on, so it has each row once.

use bytes::Bytes;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use undb_proto::v1;
use undb_rows::{PARTS_MAX, Partial, Picked, RANGES_MAX, encode_plans, unpack};
use undb_types::{KeyRange, Partitioning, decode_key};

use super::{Answer, Cut, Keys, Query, QueryRange, Row, Rows};
use crate::route::{RouteTable, ShardRoute};
use crate::table::{smaller_end, unfit};
use crate::{Error, Key, Result};

/// Of the keys in one request.
const KEYS_BYTES_MAX: usize = 2 << 20;
const WINDOW_MIN: usize = 256;
/// One thread of a store reads all shards of a request, and a summary usually reads whole shards.
const SUMMARY_REQUESTS_PER_STORE: usize = 2;

pub(crate) struct Work<'a> {
    query: &'a Query,
    partitioning: Partitioning,
    plans: Bytes,
    ranges: Vec<Range>,
    /// Those that were not done when the round began.
    open: Vec<usize>,
    /// By store, how many ranges it is asked for. Fewer where it gets to few: the others are sent in vain.
    windows: HashMap<u64, usize>,
    seen: HashSet<Bytes>,
    rows: u64,
    bytes: u64,
    examined: u64,
    requests: u32,
    summary: Option<Summarizing>,
}

/// The state of a query whose rows are reduced to a summary.
pub(super) struct Summarizing {
    pub partial: Partial,
    /// What the summary of one request may keep.
    pub bytes_max: u32,
    pub examined_per_request: Option<u32>,
}

#[derive(Default)]
struct Range {
    /// None: it is done. Of a point only the start counts.
    left: Option<KeyRange>,
    plan: usize,
    is_point: bool,
    /// What is left of it.
    limit: Option<u32>,
    is_sample: bool,
    draw_below: Option<u64>,
    rows: Vec<Picked>,
    misfits: u64,
    first_misfit: Option<Bytes>,
}

/// What one store is asked in one round: by shard, the numbers of ranges.
#[derive(Default)]
pub(crate) struct Batch {
    pub parts: BTreeMap<u64, (Arc<ShardRoute>, Vec<usize>)>,
    ranges: usize,
    bytes: usize,
}

impl<'a> Work<'a> {
    pub fn new(query: &'a Query, partitioning: Partitioning) -> Result<Self> {
        let plans =
            encode_plans(&query.plans).map_err(|e| Error::invalid(format!("the plans of the query: {e}")))?;
        let ranges = query.ranges.iter().map(|asked| Range::new(query, asked, partitioning));
        Ok(Work {
            query,
            partitioning,
            plans,
            ranges: ranges.collect::<Result<_>>()?,
            open: (0..query.ranges.len()).collect(),
            windows: HashMap::new(),
            seen: HashSet::new(),
            rows: 0,
            bytes: 0,
            examined: 0,
            requests: 0,
            summary: None,
        })
    }

    /// Sends an encoded summary in place of the plans. Spans are divided at the shards' boundaries, so that all shards are
    /// read at once. Outdated routes only make that division less even.
    pub(super) fn summarize(&mut self, encoded: Bytes, summary: Summarizing, routes: &RouteTable) {
        for range in std::mem::take(&mut self.ranges) {
            let Some(mut left) = range.left.clone().filter(|_| !range.is_point) else {
                self.ranges.push(range);
                continue;
            };
            loop {
                let end = smaller_end(&left.end, &routes.locate(&left.start).range.end);
                let start = std::mem::replace(&mut left.start, end.clone());
                self.ranges.push(Range { left: Some(KeyRange { start, end }), ..Range::default() });
                if left.start == left.end {
                    break;
                }
            }
        }
        (self.plans, self.summary, self.open) = (encoded, Some(summary), (0..self.ranges.len()).collect());
    }

    pub(super) fn take_partial(&mut self) -> Option<Partial> {
        self.summary.take().map(|summary| summary.partial)
    }

    pub fn is_done(&mut self) -> bool {
        if self.summary.as_ref().is_some_and(|summary| summary.partial.refusal().is_some()) {
            self.open.clear();
        }
        self.open.retain(|nth| self.ranges[*nth].left.is_some());
        self.open.is_empty()
    }

    /// The bound that is reached.
    pub fn cut(&self) -> Option<Cut> {
        self.room().into_iter().find(|(_, room)| *room == Some(0)).map(|(cut, _)| cut)
    }

    fn room(&self) -> [(Cut, Option<u64>); 3] {
        let room = |max: Option<u64>, spent| max.map(|max| max.saturating_sub(spent));
        [
            (Cut::Rows, room(self.query.rows_max, self.rows)),
            (Cut::Bytes, room(self.query.bytes_max, self.bytes)),
            (Cut::Examined, room(self.query.examined_max, self.examined)),
        ]
    }

    /// The next round, by store. `choose` is asked once for each shard; none: it has to wait.
    pub fn batches(
        &self,
        routes: &RouteTable,
        mut choose: impl FnMut(&ShardRoute) -> Option<u64>,
    ) -> Vec<(u64, Batch)> {
        let (mut batches, mut stores, mut passed_over) = (BTreeMap::<u64, Batch>::new(), HashMap::new(), 0);
        for &nth in &self.open {
            let Some(left) = &self.ranges[nth].left else { continue };
            let shard = routes.locate(&left.start);
            let Some(store) = *stores.entry(shard.id).or_insert_with(|| choose(shard)) else { continue };
            let batch = batches.entry(store).or_default();
            if batch.ranges >= self.windows.get(&store).copied().unwrap_or(RANGES_MAX)
                || batch.bytes >= KEYS_BYTES_MAX
                || batch.parts.len() >= PARTS_MAX
            {
                // Else each of many rounds would look at all of a million ranges.
                passed_over += 1;
                if passed_over > RANGES_MAX {
                    break;
                }
                continue;
            }
            batch.ranges += 1;
            batch.bytes += left.start.len() + left.end.len().max(shard.range.end.len());
            batch.parts.entry(shard.id).or_insert_with(|| (shard.clone(), Vec::new())).1.push(nth);
        }
        let per_store = if self.summary.is_some() { SUMMARY_REQUESTS_PER_STORE } else { 1 };
        let divided = |(store, batch): (u64, Batch)| batch.divide(per_store).map(move |batch| (store, batch));
        batches.into_iter().flat_map(divided).collect()
    }

    /// The request for a batch, which is one of so many that share what is left of the bounds.
    pub fn request(&mut self, batch: &Batch, batches: usize) -> v1::QueryRequest {
        self.requests += 1;
        let share = |room: u64| u32::try_from(room.div_ceil(batches as u64)).unwrap_or(u32::MAX);
        let [rows_max, mut bytes_max, mut examined_max] = self.room().map(|(_, room)| room.map_or(0, share));
        if let Some(summary) = &self.summary {
            bytes_max = summary.bytes_max;
            let bounds = [examined_max, summary.examined_per_request.unwrap_or(0)];
            examined_max = bounds.into_iter().filter(|bound| *bound > 0).min().unwrap_or(0);
        }
        let part = |(shard, ranges): &(Arc<ShardRoute>, Vec<usize>)| v1::QueryPart {
            shard_id: shard.id,
            epoch: Some(shard.epoch.into()),
            ranges: ranges.iter().map(|nth| self.piece(*nth, shard)).collect(),
        };
        let (plans, parts) = (self.plans.clone(), batch.parts.values().map(part).collect());
        v1::QueryRequest { plans, parts, rows_max, bytes_max, examined_max, ..Default::default() }
    }

    fn piece(&self, nth: usize, shard: &ShardRoute) -> v1::QueryRange {
        let range = &self.ranges[nth];
        let KeyRange { start, end } = range.left.clone().unwrap_or_default();
        let is_point = range.is_point;
        let end = if is_point { Bytes::new() } else { smaller_end(&end, &shard.range.end) };
        let (plan, limit, draw_below) = (range.plan as u32, range.limit, range.draw_below);
        v1::QueryRange { start, end, is_point, plan, limit, draw_below }
    }

    /// Takes what a store has found. For each part, why it was refused.
    pub fn take(
        &mut self,
        store: u64,
        batch: &Batch,
        response: v1::QueryResponse,
    ) -> Result<Vec<Option<v1::Error>>> {
        if response.parts.len() != batch.parts.len() {
            return Err(unfit());
        }
        self.examined = self.examined.saturating_add(response.examined);
        let (mut errors, mut begun, mut served) = (Vec::new(), 0_usize, 0_usize);
        for ((shard, ranges), answer) in batch.parts.values().zip(response.parts) {
            if answer.error.is_none() {
                (begun, served) = (begun + answer.ranges.len(), served + ranges.len());
                for (nth, found) in ranges.iter().zip(answer.ranges) {
                    self.take_rows(*nth, &shard.range, found)?;
                }
            }
            errors.push(answer.error);
        }
        if begun == 0 && served > 0 {
            return Err(unfit());
        }
        if begun < served || self.windows.contains_key(&store) {
            self.windows.insert(store, (4 * begun).clamp(WINDOW_MIN, RANGES_MAX));
        }
        Ok(errors)
    }

    fn take_rows(&mut self, nth: usize, shard: &KeyRange, found: v1::QueryRows) -> Result<()> {
        let range = &mut self.ranges[nth];
        let rows = match &mut self.summary {
            Some(summary) if !found.rows.is_empty() => {
                summary.partial.merge(&found.rows).map(|()| Vec::new())
            }
            _ => unpack(&found.rows),
        };
        let mut rows = rows.map_err(|_| unfit())?;
        if !range.is_sample {
            rows.retain(|row| is_first(&mut self.seen, row));
        }
        self.rows += rows.len() as u64;
        self.bytes += rows.iter().map(|row| row.bytes() as u64).sum::<u64>();
        if range.rows.is_empty() {
            range.rows = rows
        } else {
            range.rows.append(&mut rows)
        }
        for row in range.pushed_out() {
            self.rows -= 1;
            self.bytes -= row.bytes() as u64;
        }
        range.misfits += u64::from(found.misfits);
        if found.misfits > 0 {
            range.first_misfit.get_or_insert(found.first_misfit);
        }
        let is_full = range.limit.is_some_and(|limit| found.passed >= limit);
        range.limit = range.limit.map(|limit| limit.saturating_sub(found.passed));
        let is_span = !range.is_point;
        range.left = range.left.take().and_then(|left| match found.next.is_empty() {
            false => Some(KeyRange { start: found.next, end: left.end }),
            true if is_span && !is_full && !shard.end.is_empty() => {
                Some(KeyRange { start: shard.end.clone(), end: left.end }).filter(|rest| !rest.is_empty())
            }
            true => None,
        });
        Ok(())
    }

    pub fn answer(mut self, cut: Option<Cut>) -> Result<Answer> {
        let cut = cut.filter(|_| !self.is_done());
        let mut ranges = Vec::with_capacity(self.ranges.len());
        for mut range in self.ranges {
            if range.is_sample {
                range.rows.retain(|row| is_first(&mut self.seen, row));
            }
            // A key that is malformed is shown as it is.
            let key = |key: Bytes| decode_key(self.partitioning, &key).unwrap_or((key, Bytes::new()));
            ranges.push(Rows {
                rows: keyed(self.partitioning, range.rows)?,
                next: range.left.map(|left| left.start),
                misfits: range.misfits,
                first_misfit: range.first_misfit.map(key).map(|(hash, sort)| Key { hash, sort }),
            });
        }
        Ok(Answer { ranges, cut, examined: self.examined, bytes: self.bytes, requests: self.requests })
    }
}

impl Batch {
    /// Deals the shards out to at most `count` batches.
    fn divide(mut self, count: usize) -> impl Iterator<Item = Batch> {
        let mut others = Vec::new();
        for left in (2..=count.min(self.parts.len())).rev() {
            let share = self.parts.len() / left;
            let parts = std::iter::from_fn(|| self.parts.pop_last()).take(share).collect();
            others.push(Batch { parts, ..Batch::default() });
        }
        std::iter::once(self).chain(others)
    }
}

impl Range {
    fn new(query: &Query, asked: &QueryRange, partitioning: Partitioning) -> Result<Self> {
        let Some(plan) = query.plans.get(asked.plan) else {
            let message =
                format!("a range names plan {}, and the query has {}", asked.plan, query.plans.len());
            return Err(Error::invalid(message));
        };
        let left = match &asked.keys {
            Keys::One(key) => KeyRange { start: key.encode(partitioning)?, end: Bytes::new() },
            Keys::Span(span) => {
                let KeyRange { start, end } = span.encode(partitioning)?;
                KeyRange { start: start.max(asked.resume.clone().unwrap_or_default()), end }
            }
        };
        let is_sample = plan.sample.is_some() && asked.limit.is_some_and(|limit| limit > 0);
        Ok(Range {
            left: (!left.is_empty()).then_some(left),
            plan: asked.plan,
            is_point: matches!(asked.keys, Keys::One(_)),
            limit: asked.limit,
            is_sample,
            ..Range::default()
        })
    }

    /// Takes out the rows that its sample has no room for.
    fn pushed_out(&mut self) -> Vec<Picked> {
        let Some(limit) = self.limit.filter(|_| self.is_sample) else { return Vec::new() };
        let mut draws: Vec<u64> = self.rows.iter().map(|row| row.draw).filter(|draw| *draw > 0).collect();
        let Some(place) = (limit as usize).checked_sub(1).filter(|place| *place < draws.len()) else {
            return Vec::new();
        };
        let last = *draws.select_nth_unstable(place).1;
        self.draw_below = Some(last);
        self.rows.extract_if(.., |row| row.draw > last).collect()
    }
}

fn is_first(seen: &mut HashSet<Bytes>, row: &Picked) -> bool {
    row.identity.is_empty() || seen.insert(row.identity.clone())
}

/// A hash key is decoded once for all its rows.
fn keyed(partitioning: Partitioning, rows: Vec<Picked>) -> Result<Vec<Row>> {
    let (mut keyed, mut encoded, mut hash) = (Vec::with_capacity(rows.len()), Bytes::new(), Bytes::new());
    for Picked { hash_part, sort, value, version, draw, .. } in rows {
        if hash_part != encoded {
            hash = decode_key(partitioning, &hash_part).map_err(|_| unfit())?.0;
            encoded = hash_part;
        }
        keyed.push(Row { key: Key { hash: hash.clone(), sort }, value, version, draw });
    }
    Ok(keyed)
}
