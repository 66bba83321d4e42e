//! Presents the changes of Redis values to an application: as events of their keys, without values.
//!
//! Every write of a list, set, sorted set, stream or paged string rewrites its top record, and so does every change of a hash's
//! length. Overwriting a field does not, so such a write must be reported as a put of the hash. A field can also belong to a hash that
//! is gone or does not exist yet. It is therefore reported only if the hash's current top record names its generation. If that is
//! not the case, an event of the top record itself tells the reader about the key.

use crate::admission::audience::is_redis_top;
use crate::protocol::wire::row_to_wire;
use bytes::Bytes;
use foldhash::HashMap;
use undb_engine::tree::Row;
use undb_proto::v1::{self, change_event::Kind};
use undb_types::redis_kind::{FIELD, GENERATION, HASH, is_part, owner, parts_prefix};
use undb_types::{KeyRange, Partitioning};

/// A write of a field that no event of its hash stands for.
pub(super) struct FieldWrite {
    /// The index of its event.
    index: usize,
    /// The key of the hash's top record.
    pub top: Bytes,
    /// The event also stands for earlier writes of the same hash.
    skips_states: bool,
}

/// Returns the latest such write of each hash in `range`, in the order of the hashes' keys.
pub(super) fn field_writes(
    events: &[v1::ChangeEvent],
    partitioning: Partitioning,
    range: &KeyRange,
) -> Vec<FieldWrite> {
    let (mut top_positions, mut latest) = (HashMap::default(), HashMap::<&[u8], FieldWrite>::default());
    for (index, event) in events.iter().enumerate().filter(|(_, event)| event.kind() == Kind::Put) {
        let Some(record) = &event.record else { continue };
        if record.kind == HASH {
            top_positions.insert(&record.key[..], event.position);
        } else if record.kind == FIELD
            && let Some(top) = owner(partitioning, &record.key, FIELD).filter(|top| range.contains(top))
        {
            let first = || FieldWrite { index, top: record.key.slice_ref(top), skips_states: false };
            let write = latest.entry(&record.key[..top.len() + GENERATION.end]).or_insert_with(first);
            let position = events[write.index].position;
            write.skips_states |= position != event.position;
            if position < event.position {
                write.index = index;
            }
        }
    }
    let is_unreported = |write: &FieldWrite| {
        top_positions.get(&write.top[..]).is_none_or(|position| *position < events[write.index].position)
    };
    let mut writes: Vec<_> = latest.into_values().filter(is_unreported).collect();
    writes.sort_unstable_by(|a, b| a.top.cmp(&b.top));
    writes
}

/// Turns the writes of fields into puts of their hashes, if those are live. `tops` has the current top record for each write.
pub(super) fn report_as_hashes(
    events: &mut [v1::ChangeEvent],
    writes: Vec<FieldWrite>,
    tops: Vec<Option<Row>>,
) {
    for (write, top) in writes.into_iter().zip(tops) {
        let event = &mut events[write.index];
        let (Some(field), Some(top)) = (&mut event.record, top) else { continue };
        let top = row_to_wire(top, write.top);
        let generation = parts_prefix(HASH, &top.value).filter(|_| top.kind == HASH);
        if generation.is_some_and(|generation| field.key[top.key.len()..].starts_with(&generation)) {
            *field = v1::Record { version: field.version, ..top };
            event.skips_states |= write.skips_states;
        }
    }
}

/// Removes the events of parts, and the values of top records. An error would stop a stream at that position for ever.
pub(super) fn hide_stored_forms(events: &mut Vec<v1::ChangeEvent>, partitioning: Partitioning) {
    events.retain_mut(|event| {
        let Some(record) = &mut event.record else { return true };
        if is_redis_top(record.kind, &record.value) {
            record.value = Bytes::new();
        }
        !is_part(partitioning, &record.key, record.kind)
    });
}
