//! Applies [`Mutation::WHOLE_VALUES`]: a field or page can change only if its value is gone at the end of the command, and a hash
//! that is replaced or deleted loses its fields in the same command.
//!
//! A shard does not know its table's partitioning, so keys are interpreted in both ways.

use super::run::{Run, Stop, reject};
use crate::command::{AttemptId, Mutation, Op, RejectCode};
use crate::tree::RowOrder;
use bytes::Bytes;
use undb_types::redis_kind::{self, BOOKKEEPING, FIELD, HASH, PAGE};
use undb_types::{KeyRange, Partitioning, prefix_end};

const PARTITIONINGS: [Partitioning; 2] = [Partitioning::Range, Partitioning::Hash];
/// The length of the header of a hash that is not in the collector's registry. The header of any other hash has one more byte.
const UNREGISTERED_HEADER_BYTES: u32 = 17;
/// One command examines this many bytes of fields' keys, so that no entry takes long to apply.
const FIELDS_BYTES_MAX: usize = 8 << 20;
/// What a field counts as in addition to its key.
const FIELD_COST_BYTES: usize = 64;

/// The records of Redis values that a command is about to change.
#[derive(Default)]
pub(super) struct AffectedValues {
    /// Keys with their kinds.
    parts: Vec<(Bytes, u32)>,
    /// The keys of hashes whose fields the collector would not remove, with what follows them in the keys of those fields.
    hashes: Vec<(Bytes, Vec<u8>)>,
}

pub(super) fn is_hidden(key: &[u8], kind: u32) -> bool {
    PARTITIONINGS.into_iter().any(|partitioning| redis_kind::is_hidden(partitioning, key, kind))
}

pub(super) fn refuse_damage<T>(kind: u32) -> Result<T, Stop> {
    let message = format!(
        "the record has kind {kind} and belongs to a Redis value, which this write would damage; use a Redis client"
    );
    reject(RejectCode::WrongKind, message)
}

impl Run<'_> {
    /// Must be called before the mutations run.
    pub(super) fn affected_values(&mut self, mutations: &[Mutation]) -> Result<AffectedValues, Stop> {
        let mut affected = AffectedValues::default();
        for Mutation { key, op, unless_kinds, .. } in mutations {
            if unless_kinds & Mutation::WHOLE_VALUES == 0
                || !matches!(op, Op::Put { .. } | Op::Delete | Op::SetExpiry(_))
            {
                continue;
            }
            match self.live_kind(key)? {
                kind @ (FIELD | PAGE) => affected.parts.push((key.clone(), kind)),
                BOOKKEEPING if is_hidden(key, BOOKKEEPING) => return refuse_damage(BOOKKEEPING),
                HASH if !matches!(op, Op::SetExpiry(_)) => self.note_removed_header(key, &mut affected)?,
                HASH if self.hash_header(key)?.is_some() => return refuse_damage(HASH),
                _ => {}
            }
        }
        Ok(affected)
    }

    /// Notes the fields that removing this key would leave behind.
    pub(super) fn note_removed_header(
        &mut self,
        key: &Bytes,
        affected: &mut AffectedValues,
    ) -> Result<(), Stop> {
        if let Some((prefix, UNREGISTERED_HEADER_BYTES)) = self.hash_header(key)? {
            affected.hashes.push((key.clone(), prefix));
        }
        Ok(())
    }

    /// Must be called after the mutations have run. Returns how many fields it has removed, and stops at a field that another
    /// attempt than `own` has locked.
    pub(super) fn keep_values_whole(
        &mut self,
        affected: AffectedValues,
        own: Option<AttemptId>,
    ) -> Result<i64, Stop> {
        for (key, kind) in affected.parts {
            if self.has_live_owner(&key, kind)? {
                return refuse_damage(kind);
            }
        }
        let (mut bytes, mut removed) = (0, 0);
        for (top, generation) in affected.hashes {
            // A later mutation of the command may have put the same hash back.
            if self.hash_header(&top)?.is_some_and(|(current, _)| current == generation) {
                continue;
            }
            let prefix = Bytes::from([&top[..], &generation[..]].concat());
            let (range, mut keys) = (KeyRange { end: prefix_end(&prefix), start: prefix }, Vec::new());
            let order = RowOrder { reverse: false, keys_only: true, expected: None };
            for row in self.tree.scan_with_markers(&range, order)? {
                let row = row?;
                // Replicas have different markers, so these must not count.
                if row.meta.deleted_keys().is_some() {
                    continue;
                }
                bytes += FIELD_COST_BYTES + row.key.len();
                // The fields that stay are freed by the table's conversion.
                if bytes > FIELDS_BYTES_MAX {
                    break;
                }
                keys.push(row.key);
            }
            for key in keys {
                if self.live_kind(&key)? == FIELD && self.may_remove(&key, own)? {
                    let slot = self.overlay.load(self.tree, &key)?;
                    self.delete(slot);
                    removed += 1;
                }
            }
        }
        Ok(removed)
    }

    /// Returns true if a record is a field or page, and its key holds a value of a type that has such parts.
    pub(super) fn has_live_owner(&mut self, key: &Bytes, kind: u32) -> Result<bool, Stop> {
        for top in
            PARTITIONINGS.into_iter().filter_map(|partitioning| redis_kind::owner(partitioning, key, kind))
        {
            let top_kind = self.live_kind(&key.slice_ref(top))?;
            let is_owner = match (kind, top_kind) {
                (FIELD, HASH) => true,
                // A replica of level 5 knows no hash with pages, so the pages beside a header must stay unprotected.
                (PAGE, HASH) => self.hash_header(&key.slice_ref(top))?.is_none(),
                _ => kind == PAGE && redis_kind::has_pages(top_kind),
            };
            if is_owner {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns 0 if the key has no live record.
    pub(super) fn live_kind(&mut self, key: &Bytes) -> Result<u32, Stop> {
        let slot = self.overlay.load(self.tree, key)?;
        Ok(self.overlay.live(slot, self.state.now_ms).map_or(0, |current| current.meta.kind))
    }

    /// If a key holds a hash, returns what follows it in the keys of the fields, and the length of the header.
    fn hash_header(&mut self, key: &Bytes) -> Result<Option<(Vec<u8>, u32)>, Stop> {
        let slot = self.overlay.load(self.tree, key)?;
        let meta = self.overlay.live(slot, self.state.now_ms).map(|current| current.meta).unwrap_or_default();
        // Such a short value is in the index, so every replica can read it.
        if meta.kind != HASH
            || !(UNREGISTERED_HEADER_BYTES..=UNREGISTERED_HEADER_BYTES + 1).contains(&meta.value_len)
        {
            return Ok(None);
        }
        let value = self.overlay.value(self.tree, slot)?;
        Ok(redis_kind::parts_prefix(HASH, &value).map(|prefix| (prefix, meta.value_len)))
    }
}
