//! What a batch changes, and the exact counts it leaves. They are counted first and taken over with the batch, so that one that
//! cannot be counted changes nothing.
//!
//! Garbage is counted here, at apply time, by looking the old entry up; compaction counts nothing.

use super::entry::{Counts, Entry, Place, Pointer};
use super::{Origin, RecordMeta, SegmentRef, TREE_KEY_BYTES_MAX, TreeOp};
use crate::error::{EngineError, Result};
use crate::record::record_len;
use bytes::Bytes;
use smallvec::SmallVec;
use std::collections::{BTreeMap, HashMap};
use undb_log::LogOffset;

/// What becomes of one key.
#[derive(Clone, Debug)]
pub struct KeyChange {
    /// The key.
    pub key: Bytes,
    /// Before.
    pub old: Option<Entry>,
    /// After.
    pub new: Option<Entry>,
}

/// Folds operations into one change per key, in order of first touch.
pub fn fold(
    ops: &[TreeOp],
    threshold: u32,
    mut lookup: impl FnMut(&[u8]) -> Result<Option<Entry>>,
) -> Result<Vec<KeyChange>> {
    let mut changes: Vec<KeyChange> = Vec::with_capacity(ops.len());
    let mut place_of: HashMap<&Bytes, usize> = HashMap::with_capacity(ops.len());
    for op in ops {
        let key = op.key();
        check_key(key)?;
        match place_of.get(key) {
            Some(&at) => changes[at].new = entry_after(op, changes[at].new.as_ref(), threshold),
            None => {
                place_of.insert(key, changes.len());
                changes.push(KeyChange::of(op, lookup(key)?, threshold));
            }
        }
    }
    changes.retain(|change| change.old != change.new);
    Ok(changes)
}

impl KeyChange {
    /// What one operation makes of an entry.
    pub fn of(op: &TreeOp, old: Option<Entry>, threshold: u32) -> KeyChange {
        KeyChange { key: op.key().clone(), new: entry_after(op, old.as_ref(), threshold), old }
    }
}

fn entry_after(op: &TreeOp, before: Option<&Entry>, threshold: u32) -> Option<Entry> {
    match op {
        TreeOp::Put { key, meta, value, at } => Some(entry_of(key, *meta, value, *at, threshold)),
        TreeOp::SetMeta { meta, .. } => before.map(|entry| Entry {
            meta: RecordMeta { value_len: entry.meta.value_len, ..*meta },
            place: entry.place.clone(),
        }),
        TreeOp::Delete { .. } => None,
    }
}

/// Refuses a key that the index cannot hold.
pub fn check_key(key: &[u8]) -> Result<()> {
    if key.is_empty() || key.len() > TREE_KEY_BYTES_MAX {
        return Err(EngineError::KeyLength { len: key.len(), max: TREE_KEY_BYTES_MAX });
    }
    Ok(())
}

fn entry_of(key: &[u8], meta: RecordMeta, value: &Bytes, at: Option<LogOffset>, threshold: u32) -> Entry {
    let value_len = u32::try_from(value.len()).expect("values are bounded far below 4 GiB");
    let meta = RecordMeta { value_len, ..meta };
    let place = match at {
        // An empty value has nothing to point at.
        Some(at) if value_len >= threshold.max(1) => Place::At(Pointer {
            segment: SegmentRef { origin: Origin::Log, id: at.segment },
            offset: at.offset,
            record_len: u32::try_from(record_len(key.len(), value.len())).expect("bounded likewise"),
        }),
        _ => Place::Inline(value.clone()),
    };
    Entry { meta, place }
}

/// Live record bytes by file, without zeroes.
pub type LiveBytes = BTreeMap<SegmentRef, u64>;

/// All exact counts of a tree. It is in memory only while the tree is installed, split or checked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ledger {
    /// Keys and bytes.
    pub counts: Counts,
    /// Live record bytes by file.
    pub live: LiveBytes,
}

/// The counts of a tree after some changes.
#[derive(Debug)]
pub struct Counted {
    /// Keys and bytes.
    pub counts: Counts,
    /// For the files that the changes touch, in the order of the files. One put touches at most two.
    pub live: SmallVec<(SegmentRef, LiveChange), 2>,
}

/// How the live bytes of a tree in one file change.
#[derive(Clone, Copy, Debug)]
pub struct LiveChange {
    /// Before the changes.
    pub before: u64,
    /// After the changes.
    pub after: u64,
}

impl Counts {
    fn add(&mut self, key: &[u8], entry: &Entry) {
        self.keys += 1;
        self.live_bytes += user_bytes(key, entry);
    }

    fn remove(&mut self, key: &[u8], entry: &Entry) -> Result<()> {
        self.keys = less(self.keys, 1)?;
        self.live_bytes = less(self.live_bytes, user_bytes(key, entry))?;
        Ok(())
    }
}

fn user_bytes(key: &[u8], entry: &Entry) -> u64 {
    key.len() as u64 + u64::from(entry.meta.value_len)
}

impl Counted {
    /// Counts what changes do to a tree with these counts. `live_in` is asked once for each file whose live bytes change.
    /// A count that would fall below zero is reported as corruption.
    pub fn of<'a>(
        counts: Counts,
        changes: impl IntoIterator<Item = &'a KeyChange>,
        live_in: impl Fn(SegmentRef) -> Result<u64>,
    ) -> Result<Counted> {
        let mut counted = Counted { counts, live: SmallVec::new() };
        for KeyChange { key, old, new } in changes {
            if let Some(old) = old {
                counted.counts.remove(key, old)?;
            }
            if let Some(new) = new {
                counted.counts.add(key, new);
            }
            let [from, to] = [old, new].map(|entry| entry.as_ref().and_then(Entry::pointer));
            if from == to {
                continue;
            }
            if let Some(pointer) = from {
                let live = counted.live_after(pointer.segment, &live_in)?;
                *live = less(*live, pointer.record_len.into())?;
            }
            if let Some(pointer) = to {
                *counted.live_after(pointer.segment, &live_in)? += u64::from(pointer.record_len);
            }
        }
        Ok(counted)
    }

    fn live_after(
        &mut self,
        file: SegmentRef,
        live_in: impl Fn(SegmentRef) -> Result<u64>,
    ) -> Result<&mut u64> {
        let at = match self.live.binary_search_by_key(&file, |(file, _)| *file) {
            Ok(at) => at,
            Err(at) => {
                let before = live_in(file)?;
                self.live.insert(at, (file, LiveChange { before, after: before }));
                at
            }
        };
        Ok(&mut self.live[at].1.after)
    }
}

impl Ledger {
    /// Counts what changes do. An error means that the counts were wrong before.
    pub fn count<'a>(&self, changes: impl IntoIterator<Item = &'a KeyChange>) -> Result<Counted> {
        Counted::of(self.counts, changes, |file| Ok(self.live_in(file)))
    }

    /// The counts without some that are among them.
    pub fn without(&self, part: &Ledger) -> Result<Counted> {
        let counts = Counts {
            keys: less(self.counts.keys, part.counts.keys)?,
            live_bytes: less(self.counts.live_bytes, part.counts.live_bytes)?,
        };
        let left = |(file, bytes): (&SegmentRef, &u64)| {
            let before = self.live_in(*file);
            Ok((*file, LiveChange { before, after: less(before, *bytes)? }))
        };
        Ok(Counted { counts, live: part.live.iter().map(left).collect::<Result<_>>()? })
    }

    /// The change that gives an empty tree these counts.
    pub fn as_change(&self) -> Counted {
        let live = self.live.iter().map(|(file, bytes)| (*file, LiveChange { before: 0, after: *bytes }));
        Counted { counts: self.counts, live: live.collect() }
    }

    fn live_in(&self, file: SegmentRef) -> u64 {
        self.live.get(&file).copied().unwrap_or(0)
    }

    /// Takes over what was counted on it.
    pub fn accept(&mut self, Counted { counts, live }: Counted) {
        self.counts = counts;
        for (file, change) in live {
            set_live(&mut self.live, file, change.after);
        }
    }

    /// Counts one more entry.
    pub fn add(&mut self, key: &[u8], entry: &Entry) {
        self.counts.add(key, entry);
        if let Some(pointer) = entry.pointer() {
            *self.live.entry(pointer.segment).or_default() += u64::from(pointer.record_len);
        }
    }

    /// Counts the entries of another ledger too.
    pub fn add_all(&mut self, other: &Ledger) {
        self.counts.keys += other.counts.keys;
        self.counts.live_bytes += other.counts.live_bytes;
        other.live.iter().for_each(|(file, bytes)| *self.live.entry(*file).or_default() += bytes);
    }

    /// Counts one change.
    pub fn record(&mut self, change: &KeyChange) -> Result<()> {
        let counted = self.count([change])?;
        self.accept(counted);
        Ok(())
    }
}

/// Notes the live bytes of a segment; none of them are no entry.
pub fn set_live(live: &mut LiveBytes, segment: SegmentRef, bytes: u64) {
    if bytes == 0 {
        live.remove(&segment);
    } else {
        live.insert(segment, bytes);
    }
}

fn less(count: u64, by: u64) -> Result<u64> {
    count.checked_sub(by).ok_or_else(|| EngineError::corrupt("live counts", format!("{count} less {by}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: &'static [u8], value: &'static [u8], at: Option<u64>) -> TreeOp {
        let at = at.map(|offset| LogOffset { segment: 1, offset });
        let (key, value) = (Bytes::from_static(key), Bytes::from_static(value));
        TreeOp::Put { key, meta: RecordMeta { version: 9, ..Default::default() }, value, at }
    }

    #[test]
    fn the_last_operation_on_a_key_wins_and_set_meta_keeps_the_value() {
        let meta = RecordMeta { version: 10, expire_at_ms: 5, value_len: 999, ..RecordMeta::default() };
        let ops = vec![
            put(b"a", b"first", None),
            put(b"a", b"last", None),
            TreeOp::SetMeta { key: Bytes::from_static(b"a"), meta },
            put(b"b", b"x", None),
            TreeOp::Delete { key: Bytes::from_static(b"b") },
            TreeOp::SetMeta { key: Bytes::from_static(b"absent"), meta },
        ];
        let changes = fold(&ops, 100, |_| Ok(None)).expect("fold");
        assert_eq!(changes.len(), 1);
        let entry = changes[0].new.as_ref().expect("a put");
        assert_eq!(entry.place, Place::Inline(Bytes::from_static(b"last")));
        assert_eq!(entry.meta, RecordMeta { value_len: 4, ..meta });
    }

    #[test]
    fn values_from_the_threshold_on_stay_where_they_are() {
        for (threshold, pointed) in [(0, true), (4, true), (5, true), (6, false), (u32::MAX, false)] {
            let changes = fold(&[put(b"a", b"value", Some(7))], threshold, |_| Ok(None)).expect("fold");
            let entry = changes[0].new.as_ref().expect("a put");
            assert_eq!(entry.pointer().is_some(), pointed, "threshold {threshold}");
        }
        let changes = fold(&[put(b"a", b"", Some(7))], 0, |_| Ok(None)).expect("fold");
        assert!(changes[0].new.as_ref().expect("a put").pointer().is_none(), "an empty value is inline");
    }

    #[test]
    fn counts_follow_overwrites_and_deletes_exactly() {
        let mut ledger = Ledger::default();
        let first = fold(&[put(b"a", b"value", Some(0))], 1, |_| Ok(None)).expect("fold");
        ledger.record(&first[0]).expect("count");
        let segment = SegmentRef { origin: Origin::Log, id: 1 };
        assert_eq!(ledger.live.get(&segment), Some(&18));
        assert_eq!(ledger.counts, Counts { keys: 1, live_bytes: 6 });
        let delete = vec![TreeOp::Delete { key: Bytes::from_static(b"a") }];
        let gone = fold(&delete, 1, |_| Ok(first[0].new.clone())).expect("fold");
        ledger.record(&gone[0]).expect("count");
        assert!(ledger.live.is_empty());
        assert_eq!(ledger.counts, Counts::default());
        assert!(ledger.record(&gone[0]).is_err(), "a second release is noticed");
        assert_eq!(ledger.counts, Counts::default(), "and changes nothing");
    }

    #[test]
    fn empty_and_oversized_keys_are_refused() {
        for key in [Bytes::new(), Bytes::from(vec![b'k'; TREE_KEY_BYTES_MAX + 1])] {
            let refused = fold(&[TreeOp::Delete { key }], 1, |_| Ok(None));
            assert!(matches!(refused, Err(EngineError::KeyLength { .. })));
        }
        let longest = Bytes::from(vec![b'k'; TREE_KEY_BYTES_MAX]);
        assert!(fold(&[TreeOp::Delete { key: longest }], 1, |_| Ok(None)).is_ok());
    }
}
