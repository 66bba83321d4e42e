//! What an entry has changed so far, over the tree. The tree is asked once for each key.

use crate::error::EngineError;
use crate::tree::{Old, RecordMeta, RowOrder, Tree};
use bytes::Bytes;
use foldhash::{HashMap, HashMapExt};
use smallvec::SmallVec;
use std::collections::BTreeMap;
use undb_log::LogOffset;

/// So many keys are found without a map: most entries have one.
const SEARCHED_LEN_MAX: usize = 8;
/// One delete-range steps over this many tombstones, so that no entry takes long to apply.
const SKIPPED_TOMBSTONES_MAX: usize = 64_000;

/// A key that the entry has looked at.
#[derive(Debug)]
pub(super) struct Slot {
    pub key: Bytes,
    /// What the tree holds.
    pub stored: Old,
    /// What it will hold.
    pub current: Option<Current>,
}

/// Which slot.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlotId(usize);

/// A record as it will be.
#[derive(Clone, Debug)]
pub(super) struct Current {
    pub meta: RecordMeta,
    pub value: Value,
}

#[derive(Clone, Debug)]
pub(super) enum Value {
    /// The tree's; it stays.
    Stored,
    /// A new one, and where the log has it.
    New(Bytes, Option<LogOffset>),
}

#[derive(Debug, Default)]
pub(super) struct Overlay {
    slots: Vec<Slot>,
    /// Of the slots behind the first `SEARCHED_LEN_MAX`.
    ids: HashMap<Bytes, SlotId>,
    /// The keys whose change stands for several commands. It is no part of the replicated state.
    pub skipping: Vec<Bytes>,
    /// What the command that runs has replaced.
    replaced: SmallVec<(SlotId, Option<Current>), 1>,
}

impl Overlay {
    /// With room for so many keys.
    pub(super) fn with_capacity(keys: usize) -> Overlay {
        let ids = HashMap::with_capacity(keys.saturating_sub(SEARCHED_LEN_MAX));
        Overlay { slots: Vec::with_capacity(keys), ids, skipping: Vec::new(), replaced: SmallVec::new() }
    }

    /// The slot of a key.
    pub(super) fn load(&mut self, tree: &dyn Tree, key: &Bytes) -> Result<SlotId, EngineError> {
        let near = self.slots.iter().take(SEARCHED_LEN_MAX).position(|slot| slot.key == key);
        if let Some(id) = near.map(SlotId).or_else(|| self.ids.get(key).copied()) {
            return Ok(id);
        }
        // The empty key is where a delete-range may begin; no record has it.
        let stored = if key.is_empty() { Old::default() } else { tree.look(key)? };
        let current = stored.meta().map(|meta| Current { meta, value: Value::Stored });
        let id = SlotId(self.slots.len());
        if id.0 >= SEARCHED_LEN_MAX {
            self.ids.insert(key.clone(), id);
        }
        self.slots.push(Slot { key: key.clone(), stored, current });
        Ok(id)
    }

    pub(super) fn slot(&self, id: SlotId) -> &Slot {
        &self.slots[id.0]
    }

    /// The record as the command that runs sees it, unless it has expired.
    pub(super) fn live(&self, id: SlotId, now_ms: u64) -> Option<Current> {
        self.slot(id).current.clone().filter(|current| current.meta.is_live(now_ms))
    }

    pub(super) fn set(&mut self, id: SlotId, current: Option<Current>) {
        self.replaced.push((id, std::mem::replace(&mut self.slots[id.0].current, current)));
    }

    /// Returns each change of the running command in order, as its slot and the record that the change has replaced.
    pub(super) fn replaced(&self) -> impl Iterator<Item = (SlotId, Option<RecordMeta>)> {
        self.replaced.iter().map(|(id, before)| (*id, before.as_ref().map(|before| before.meta)))
    }

    /// Completes a record that the running command has written.
    pub(super) fn set_joint_position(&mut self, id: SlotId, joint_position: u64) {
        if let Some(current) = &mut self.slots[id.0].current {
            current.meta.joint_position = joint_position;
        }
    }

    /// The command's changes become the entry's.
    pub(super) fn commit(&mut self) {
        self.replaced.clear();
    }

    /// The command changed nothing.
    pub(super) fn abort(&mut self) {
        while let Some((id, before)) = self.replaced.pop() {
            self.slots[id.0].current = before;
        }
    }

    /// The value of a slot that has a record.
    pub(super) fn value(&self, tree: &dyn Tree, id: SlotId) -> Result<Bytes, EngineError> {
        let slot = self.slot(id);
        if let Some(Current { value: Value::New(bytes, _), .. }) = &slot.current {
            return Ok(bytes.clone());
        }
        let value = tree.value_of(&slot.key, &slot.stored)?;
        value.ok_or_else(|| EngineError::corrupt("tree", "a key has a record but no value"))
    }

    /// The first `limit` keys from `start` to `end` (empty: no bound) that hold a record, expired or not, and the key
    /// at which to continue if there may be more.
    pub(super) fn keys(
        &self,
        tree: &dyn Tree,
        range: &undb_types::KeyRange,
        limit: usize,
    ) -> Result<(Vec<Bytes>, Option<Bytes>), EngineError> {
        let inside = self.slots.iter().filter(|slot| range.contains(&slot.key));
        let touched: BTreeMap<&Bytes, &Slot> = inside.map(|slot| (&slot.key, slot)).collect();
        let (mut keys, mut tombstones, mut unseen) = (Vec::new(), 0, None);
        let order = RowOrder { reverse: false, keys_only: true, expected: None };
        for row in tree.scan_with_markers(range, order)? {
            let row = row?;
            // IMPORTANT: replicas have different markers, so these only serve to have the deleted keys compacted.
            if row.meta.deleted_keys().is_some() {
                continue;
            }
            if tombstones == SKIPPED_TOMBSTONES_MAX {
                unseen = Some(row.key);
                break;
            }
            if row.meta.is_tombstone() {
                tombstones += 1;
            } else if !touched.contains_key(&row.key) {
                keys.push(row.key);
            }
            if keys.len() > limit {
                break;
            }
        }
        let has_record =
            |slot: &Slot| slot.current.as_ref().is_some_and(|current| !current.meta.is_tombstone());
        let is_seen = |key: &Bytes| unseen.as_ref().is_none_or(|unseen| key < unseen);
        let changed = touched.values().filter(|slot| has_record(slot) && is_seen(&slot.key));
        keys.extend(changed.map(|slot| slot.key.clone()));
        keys.sort_unstable();
        let next = keys.get(limit).cloned().or(unseen);
        keys.truncate(limit);
        Ok((keys, next))
    }

    /// Returns the keys that the entry has changed so far, with what they hold now.
    pub(super) fn changed(&self) -> BTreeMap<Bytes, Option<RecordMeta>> {
        let change = |slot: &Slot| {
            let meta = slot.current.as_ref().map(|current| current.meta);
            (meta != slot.stored.meta()).then(|| (slot.key.clone(), meta))
        };
        self.slots.iter().filter_map(change).collect()
    }

    /// Every key that the entry looked at, once.
    pub(super) fn into_slots(self) -> Vec<Slot> {
        self.slots
    }
}
