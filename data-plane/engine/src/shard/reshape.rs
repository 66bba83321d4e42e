//! Entries that change the shape of a shard: a split, the two halves of a merge, and the end of one that is given up.
//!
//! ```text
//! split    [a ......... z) v5  ->  [a ... m) v6, and an heir [m ... z) v6 whose log begins behind this entry
//! merge    right: freeze v3 -> v4, export          left: merge, with the export in the entry, v5 -> v6
//! settle   a higher version, and not frozen: what was meant for the version before does nothing any more
//!
//! export   version u8 = 1 | now_ms u64 | forgotten_ms u64 | top u64 | rows (`transfer.rs`) | crc32c u32
//!          version u8 = 2, of a tracked shard: with its tracking after `top`, and with extended rows
//!          version u8 = 3: as version 2, with the link marks after the tracking
//!          version u8 = 4: as version 3, with marks that may be empty, and the fence of transactions (u64) after them
//! ```
//! ## Invariants
//! - Each says which version it is meant for, and is a blank entry to any other. So it may be proposed again and again.
//! - The version of a record never comes back. An heir goes on with the base and the index of its parent; a merge raises the
//!   base above all that the right shard gave out.
//! - No write runs twice. An heir gets the request ids of its parent. A merge refuses those as too old that the right shard
//!   may have run.
//! - A split, a freeze and a merge are blank entries while the shard has locks or commit records. The fence is inherited.
//! - A merge needs nothing of the right shard on this store: a replica that lags, or replays the log a year later, comes to
//!   the same state as the others.

use super::expiry::{self, index_key};
use super::marks::StoredMarks;
use super::state::State;
use super::transfer::{put_rows, read_rows};
use super::{Inner, Result, Shape, Shard, ShardError, Tracking, clients};
use crate::command::Reader;
use crate::error::EngineError;
use crate::rules::enforces;
use crate::tree::{Applied, Item, Row, Split, TREE_KEY_BYTES_MAX, Tree, TreeBatch, system_records};
use bytes::{BufMut, Bytes};
use std::cell::Cell;
use std::sync::Arc;
use undb_types::{KeyRange, LogId, VALUE_BYTES_MAX, merge_bytes, stamp_time_ms};

const EXPORT_FORMAT_VERSION: u8 = 1;
const TRACKED_EXPORT_FORMAT_VERSION: u8 = 2;
const MARKED_EXPORT_FORMAT_VERSION: u8 = 3;
const FENCED_EXPORT_FORMAT_VERSION: u8 = 4;
/// Of an export. Behind it there must be versions left for all entries to come.
const TOP_MAX: u64 = u64::MAX / 2;
/// A pass over the index takes about as long for an entry as for so many bytes of values in it.
const ENTRY_BYTES: u64 = 128;

/// What an entry does to the shape.
#[derive(Clone)]
pub struct Reshape {
    /// The version that it is meant for.
    pub from: u64,
    /// The one afterwards.
    pub to: u64,
    /// The shard's keys afterwards.
    pub range: KeyRange,
    /// What else happens.
    pub change: Change,
}

/// See the picture above.
#[derive(Clone)]
pub enum Change {
    /// The keys behind the range go to an heir.
    Split {
        /// Where the heir's keys end.
        end: Bytes,
        /// Its first members; opaque.
        membership: Bytes,
        /// Its tree; none: it has no replica here.
        heir: Option<Arc<dyn Tree>>,
    },
    /// It serves nothing any more.
    Freeze,
    /// The keys at the end of the range come from a neighbour.
    Merge {
        /// What [`Shard::export`] gave there.
        export: Bytes,
    },
    /// Nothing else.
    Settle,
}

/// A frozen shard.
struct Export {
    now_ms: u64,
    /// It may have run requests that were first made up to then.
    forgotten_ms: u64,
    /// It has given out no higher version.
    top: u64,
    tracking: Option<Tracking>,
    marks: StoredMarks,
    fence: Option<u64>,
    rows: Vec<Row>,
}

impl Shard {
    /// Its shape; none: still the first one.
    pub fn shape(&self) -> Option<Arc<Shape>> {
        self.shape.get()
    }

    /// Applies a committed entry that changes the shape, under the rules of [`Shard::apply`]. Blocks.
    pub fn reshape(&self, id: LogId, reshape: &Reshape) -> Result<()> {
        let mut inner = self.inner.lock();
        let Some(applied) = self.position_before(&inner, id)? else { return Ok(()) };
        let (applied, held) = (Applied { log_id: Some(id), ..applied }, self.locks.stats());
        let must_wait = (held.locks > 0 && enforces("drain_locks"))
            || (held.commit_records > 0 && enforces("drain_records"));
        if must_wait && !matches!(reshape.change, Change::Settle) {
            return Ok(self.tree.write(TreeBatch { applied, ..TreeBatch::default() })?);
        }
        self.reshape_at(&mut inner, applied, reshape)
    }

    /// Completes a forced recovery in one write: the shard continues at a later log position with new members, and goes
    /// from its shape `own` to `shape`. Records outside the new range are deleted. The cursors of readers expire,
    /// because they may have seen changes that are now lost. Locks and commit records stay. The fence is raised, because the lost
    /// entries may have aborted attempts. Blocks.
    pub fn recover(
        &self,
        id: LogId,
        membership: Bytes,
        own: &Shape,
        shape: &Shape,
        now_ms: u64,
    ) -> Result<()> {
        let mut inner = self.inner.lock();
        if let Some(why) = &inner.poisoned {
            return Err(ShardError::Poisoned(why.clone()));
        }
        let change = if shape.range.intersect(&own.range) != own.range {
            Change::Split { end: own.range.end.clone(), membership: Bytes::new(), heir: None }
        } else if shape.is_frozen {
            Change::Freeze
        } else {
            Change::Settle
        };
        let reshape = Reshape { from: own.version, to: shape.version, range: shape.range.clone(), change };
        if let State { tracking: Some(tracking), marks, fence, .. } = &mut inner.state {
            let kept = tracking.clock;
            tracking.restart(now_ms);
            *fence = fence.map(|fence| tracking.clock.max(fence.saturating_add(1)));
            marks.change(|marks| marks.roll_back(&shape.range, kept, tracking.floor));
        }
        let applied = Applied { log_id: Some(id), membership, ..self.tree.applied() };
        let done = self.reshape_at(&mut inner, applied, &reshape);
        self.history.reset(inner.state.tracking);
        done
    }

    fn reshape_at(&self, inner: &mut Inner, applied: Applied, reshape: &Reshape) -> Result<()> {
        if inner.shape.as_ref().is_some_and(|shape| shape.version != reshape.from) {
            return Ok(self.tree.write(TreeBatch { applied, ..TreeBatch::default() })?);
        }
        let shape = Shape {
            range: reshape.range.clone(),
            version: reshape.to,
            version_base: self.version_base(inner),
            is_frozen: matches!(reshape.change, Change::Freeze),
        };
        let _pending = self.recent.announce_all();
        let (mut gap, index) = (None, applied.log_id.map_or(0, |id| id.index));
        let done = match &reshape.change {
            Change::Split { end, membership, heir } => {
                let range = KeyRange { start: shape.range.end.clone(), end: end.clone() };
                let heirs = Shape { range, ..shape };
                // Nobody's entry: any leader's comes behind it.
                let log_id = Some(LogId { term: 0, leader: 0, index });
                let first = Applied { log_id, membership: membership.clone(), state: Bytes::new() };
                self.split(&inner.state, (applied, &shape), (first, &heirs), heir.as_deref())
            }
            Change::Merge { export } => {
                self.merge(inner.state.clone(), applied, shape, export).map(|found| gap = found)
            }
            Change::Freeze | Change::Settle => {
                self.tree.expect_split(None)?;
                let applied = Applied { state: inner.state.encode(Some(&shape)), ..applied };
                self.tree.write(TreeBatch { applied, ..TreeBatch::default() }).map_err(Into::into)
            }
        };
        self.first_expiry.forget();
        let done = done.and_then(|()| {
            let read = State::decode(&self.tree.applied().state);
            (inner.state, inner.shape) = read.inspect_err(|e| inner.poisoned = Some(e.to_string()))?;
            inner.names = super::names::NameCount::new(inner.state.keys);
            self.key_marks.clear();
            self.removals.written(index, false);
            Ok(())
        });
        self.publish(inner);
        self.shape.end_change(inner.shape.clone());
        self.history.reshaped(inner.state.tracking, gap);
        done
    }

    /// The index of expiries keeps what it has of keys that leave. A sweep finds nothing behind these, and removes them.
    fn split(
        &self,
        state: &State,
        own: (Applied, &Shape),
        heirs: (Applied, &Shape),
        heir: Option<&dyn Tree>,
    ) -> Result<()> {
        let (tree, leaving, timed_keys) = (self.tree.as_ref(), &heirs.1.range, Cell::new(0));
        let all = KeyRange { start: own.1.range.start.clone(), end: leaving.end.clone() };
        let timed = expiries(tree, state.timed_keys, &all, leaving)?;
        let timed = timed.inspect(|_| timed_keys.set(timed_keys.get() + 1));
        let applied = |keys, bytes| {
            self.shape.begin_change();
            let moved = State {
                keys,
                bytes,
                timed_keys: timed_keys.get(),
                marks: state.marks.within(leaving),
                fence: state.fence.filter(|_| enforces("inherit_fence")),
                ..*state
            };
            let left = State {
                keys: state.keys.saturating_sub(keys),
                bytes: state.bytes.saturating_sub(bytes),
                timed_keys: state.timed_keys.saturating_sub(moved.timed_keys),
                marks: state.marks.within(&own.1.range),
                ..*state
            };
            let with = |(applied, shape): &(Applied, &Shape), state: State| Applied {
                state: state.encode(Some(shape)),
                ..applied.clone()
            };
            (with(&own, left), with(&heirs, moved))
        };
        let system = &mut system_records(tree, clients::PREFIX).chain(timed);
        Ok(tree.split(Split { at: &leaving.start, heir, system, applied: &applied })?)
    }

    /// Rewrites the whole tree, so it is only for small shards. Returns the keys whose earlier changes are missing from the
    /// history, with the position of the last such change.
    fn merge(
        &self,
        mut state: State,
        applied: Applied,
        mut shape: Shape,
        export: &Bytes,
    ) -> Result<Option<(KeyRange, u64)>> {
        let mut right = Export::decode(export)?;
        let role = |tracking: Option<Tracking>| tracking.unwrap_or_default().link;
        let own_role = role(state.tracking);
        state.now_ms = state.now_ms.max(right.now_ms);
        if enforces("merge_too_old") {
            state.forgotten_ms = state.forgotten_ms.max(right.forgotten_ms);
        }
        state.fence = state.fence.max(right.fence.filter(|_| enforces("inherit_fence")));
        let index = applied.log_id.map_or(0, |id| id.index);
        let top = right.top.max(shape.version_base + index);
        state.tracking = Tracking::merged(state.tracking, right.tracking, top, state.now_ms);
        state.marks.follow_role(own_role, role(state.tracking));
        right.marks.follow_role(role(right.tracking), role(state.tracking));
        state.marks.change(|marks| marks.merge(&right.marks.get()));
        if state.tracking.is_none() {
            shape.version_base = top - index;
        }
        // Before its first change of shape, a shard does not know where its own keys end.
        let own_end = self.shape().map(|own| own.range.end.clone());
        let gap = state.tracking.map(|merged| match right.tracking.filter(Tracking::is_on) {
            Some(right) => {
                (KeyRange { start: own_end.unwrap_or_default(), end: Bytes::new() }, right.changed)
            }
            None => (KeyRange::all(), merged.changed),
        });
        let expiries: Vec<_> = right.rows.iter().filter_map(expiry_of).collect();
        state.keys += right.rows.len() as u64;
        state.bytes +=
            right.rows.iter().map(|row| row.key.len() as u64 + u64::from(row.meta.value_len)).sum::<u64>();
        state.timed_keys += expiries.len() as u64;
        let tree = self.tree.as_ref();
        let system = system_records(tree, b"").chain(expiries.into_iter().map(Ok));
        let system = system.map(|record| record.map(|(key, value)| Item::System(key, value)));
        let rows = tree.scan(&KeyRange::all(), false, false)?.chain(right.rows.into_iter().map(Ok));
        let applied = Applied { state: state.encode(Some(&shape)), ..applied };
        tree.install(applied, &mut system.chain(rows.map(|row| row.map(Item::Row))))?;
        Ok(gap)
    }

    /// All of a shard that is frozen at this version, for its left neighbour's log; none: it is not, or has more than
    /// `bytes_max`. Blocks.
    pub fn export(&self, version: u64, bytes_max: u64) -> Result<Option<Bytes>> {
        let inner = self.inner.lock();
        let is_frozen = inner.shape.as_ref().is_some_and(|shape| shape.is_frozen && shape.version == version);
        if !is_frozen || merge_bytes(inner.state.keys, inner.state.bytes) > bytes_max {
            return Ok(None);
        }
        // Only a forced recovery freezes such a shard.
        if self.has_transactions() && enforces("drain_locks") && enforces("drain_records") {
            return Ok(None);
        }
        let unstamped = self.version_base(&inner) + self.tree.applied().log_id.map_or(0, |id| id.index);
        let export = Export {
            now_ms: inner.state.now_ms,
            forgotten_ms: inner.state.forgotten_ms.max(inner.clients.latest_ms()),
            top: inner.state.tracking.map_or(unstamped, |tracking| tracking.clock),
            tracking: inner.state.tracking,
            marks: inner.state.marks.clone(),
            fence: inner.state.fence,
            rows: self.tree.scan(&KeyRange::all(), false, false)?.collect::<Result<_, EngineError>>()?,
        };
        Ok(Some(export.encode()))
    }

    /// Returns the shortest split point that is near the middle of the shard's bytes, or else the nearest one. `boundary`
    /// returns the prefix of the keys that must stay together with a key, and `separator` a split point between two such
    /// prefixes. It usually reads half of the index.
    pub fn middle(
        &self,
        boundary: impl Fn(&Bytes) -> Option<Bytes>,
        separator: impl Fn(&[u8], &[u8]) -> Bytes,
    ) -> Result<Option<Bytes>> {
        let stats = self.stats();
        let half = merge_bytes(stats.keys, stats.bytes) / 2;
        // Neighbouring keys often differ only at their ends, so the exact middle would reveal a whole key.
        let tolerance = half / 16;
        let (mut before, mut group, mut best) = (0, None::<Bytes>, None::<((u64, usize, u64), Bytes)>);
        for row in self.tree.scan(&KeyRange::all(), false, true)? {
            let row = row?;
            let is_new = group.as_ref().is_none_or(|group| !row.key.starts_with(group));
            if let Some(begin) = is_new.then(|| boundary(&row.key)).flatten() {
                let off = half.abs_diff(before);
                if let Some(left) = &group {
                    let point = separator(left, &begin);
                    let rank = (off.saturating_sub(tolerance), point.len(), off);
                    if best.as_ref().is_none_or(|(best, _)| rank < *best) {
                        best = Some((rank, point));
                    }
                }
                if before >= half + tolerance && best.is_some() {
                    break;
                }
                group = Some(begin);
            }
            before += merge_bytes(1, row.key.len() as u64 + u64::from(row.meta.value_len));
        }
        Ok(best.map(|(_, key)| key))
    }
}

type Records<'a> = Box<dyn Iterator<Item = Result<(Bytes, Bytes), EngineError>> + 'a>;

/// What the index of expiries must have for the keys that leave, by the way that reads less. Both give the same records.
fn expiries<'a>(
    tree: &'a dyn Tree,
    timed_keys: u64,
    all: &'a KeyRange,
    leaving: &'a KeyRange,
) -> Result<Records<'a>> {
    if timed_keys == 0 {
        return Ok(Box::new(std::iter::empty()));
    }
    let indexed = |range: &'a KeyRange| {
        system_records(tree, expiry::PREFIX)
            .filter(move |record| record.as_ref().map_or(true, |(_, key)| range.contains(key)))
    };
    let stats = tree.stats();
    let inline_bytes = stats.live_bytes.saturating_sub(tree.live_by_segment()?.values().sum());
    let is_less = 2 * timed_keys * ENTRY_BYTES < (stats.keys * ENTRY_BYTES + inline_bytes) / 2;
    // IMPORTANT: the index lacks none, but it may have too many: of keys that left once, and came back by a merge.
    if is_less && indexed(all).try_fold(0, |count, record| record.map(|_| count + 1))? == timed_keys {
        return Ok(Box::new(indexed(leaving)));
    }
    let rows = tree.scan(leaving, false, true)?;
    Ok(Box::new(rows.filter_map(|row| row.map(|row| expiry_of(&row)).transpose())))
}

fn expiry_of(row: &Row) -> Option<(Bytes, Bytes)> {
    let at_ms = Some(row.meta.expire_at_ms).filter(|at_ms| *at_ms != 0)?;
    Some((Bytes::copy_from_slice(&index_key(at_ms, &row.key)), row.key.clone()))
}

impl Export {
    fn encode(&self) -> Bytes {
        let mut out = vec![match self.tracking {
            None => EXPORT_FORMAT_VERSION,
            Some(_) if self.fence.is_some() => FENCED_EXPORT_FORMAT_VERSION,
            Some(_) if self.marks.is_empty() => TRACKED_EXPORT_FORMAT_VERSION,
            Some(_) => MARKED_EXPORT_FORMAT_VERSION,
        }];
        [self.now_ms, self.forgotten_ms, self.top].into_iter().for_each(|number| out.put_u64_le(number));
        self.tracking.iter().for_each(|tracking| tracking.put(&mut out));
        self.marks.put_with_fence(&mut out, self.fence);
        put_rows(&mut out, &self.rows, self.tracking.is_some());
        out.put_u32_le(crc32c::crc32c(&out));
        out.into()
    }

    fn decode(bytes: &Bytes) -> Result<Export> {
        let whole =
            bytes.split_last_chunk().filter(|(body, crc)| crc32c::crc32c(body) == u32::from_le_bytes(**crc));
        let (body, _) = whole.ok_or_else(|| ShardError::Snapshot("an export's checksum differs".into()))?;
        let body = bytes.slice_ref(body);
        let mut reader = Reader::new("export of a shard", &body);
        reader.version(FENCED_EXPORT_FORMAT_VERSION)?;
        let (now_ms, forgotten_ms, top) = (reader.u64()?, reader.u64()?, reader.u64()?);
        let is_tracked = body[0] >= TRACKED_EXPORT_FORMAT_VERSION;
        let tracking = is_tracked.then(|| Tracking::read(&mut reader)).transpose()?;
        let marks = StoredMarks::read_if(body[0] >= MARKED_EXPORT_FORMAT_VERSION, &mut reader)?;
        let fence = (body[0] == FENCED_EXPORT_FORMAT_VERSION).then(|| reader.u64()).transpose()?;
        let row = |item| if let Item::Row(row) = item { Some(row) } else { None };
        let rows = read_rows(&reader.rest(), is_tracked)?.into_iter().filter_map(row).collect();
        Ok(Export { now_ms, forgotten_ms, top, tracking, marks, fence, rows })
    }
}

/// Refuses an export that no replica could apply, or whose keys are not in this range and in order. For whoever is about to
/// put it into a log. Gives the latest time that it brings along.
pub fn check_export(export: &Bytes, range: &KeyRange) -> Result<u64> {
    let Export { rows, now_ms, forgotten_ms, top, tracking, fence, .. } = Export::decode(export)?;
    let can_be_held = |row: &Row| {
        (1..=TREE_KEY_BYTES_MAX).contains(&row.key.len())
            && row.meta.value_len as usize <= VALUE_BYTES_MAX
            && row.meta.position() <= top
    };
    let has_later_stamp = tracking.is_some_and(|t| t.clock.max(t.floor).max(t.changed) > top);
    if top.max(fence.unwrap_or(0)) > TOP_MAX || has_later_stamp || !rows.iter().all(can_be_held) {
        return Err(ShardError::Snapshot(
            "an export has a key, a value or a version that no shard can hold".into(),
        ));
    }
    let fits = rows.is_sorted_by(|a, b| a.key < b.key) && rows.iter().all(|row| range.contains(&row.key));
    fits.then_some(now_ms.max(forgotten_ms).max(stamp_time_ms(top)))
        .ok_or_else(|| ShardError::Snapshot("an export has keys of another range".into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::RecordMeta;

    #[test]
    fn an_export_that_would_stop_every_replica_or_bring_versions_back_gets_into_no_log() {
        let is_taken = |key_len: usize, version: u64, top: u64| {
            let meta = RecordMeta { version, expire_at_ms: 0, kind: 0, value_len: 0, ..Default::default() };
            let rows = vec![Row { key: vec![b'k'; key_len].into(), meta, value: None }];
            check_export(
                &Export {
                    tracking: None,
                    marks: StoredMarks::default(),
                    fence: None,
                    now_ms: 0,
                    forgotten_ms: 0,
                    top,
                    rows,
                }
                .encode(),
                &KeyRange::all(),
            )
            .is_ok()
        };
        assert!(is_taken(TREE_KEY_BYTES_MAX, 7, 7));
        let wrong = [(TREE_KEY_BYTES_MAX + 1, 7, 7), (0, 7, 7), (1, 8, 7), (1, 7, u64::MAX)];
        assert_eq!(wrong.map(|(key_len, version, top)| is_taken(key_len, version, top)), [false; 4]);
    }
}
