//! An entry's overlay to one tree batch, with the expiry index and the counts kept in step.

use super::expiry::index_key;
use super::overlay::{Current, Slot, Value};
use super::state::State;
use crate::error::EngineError;
use crate::tree::{RecordMeta, SystemChanges, TreeBatch, TreeOp};

pub(super) fn batch(
    slots: Vec<Slot>,
    mut system: SystemChanges,
    state: &mut State,
) -> Result<TreeBatch, EngineError> {
    let (mut ops, mut old) = (Vec::with_capacity(slots.len()), Vec::with_capacity(slots.len()));
    for Slot { key, stored, current } in slots {
        let (before, now) = (stored.meta(), current.as_ref().map(|current| current.meta));
        count(state, &key, before, now)?;
        index(&mut system, &key, before, now);
        ops.push(match current {
            Some(Current { meta, value: Value::New(value, at) }) => TreeOp::Put { key, meta, value, at },
            _ if before == now => continue,
            Some(Current { meta, value: Value::Stored }) => TreeOp::SetMeta { key, meta },
            None => TreeOp::Delete { key },
        });
        old.push(stored);
    }
    Ok(TreeBatch { ops, old, system, applied: Default::default() })
}

/// An error means that the counts were wrong before. They may have come from a peer, in a snapshot, so this is the
/// replica's fault and not the program's.
fn count(
    state: &mut State,
    key: &[u8],
    stored: Option<RecordMeta>,
    now: Option<RecordMeta>,
) -> Result<(), EngineError> {
    let bytes = |meta: RecordMeta| key.len() as u64 + u64::from(meta.value_len);
    let timed = |meta: RecordMeta| u64::from(meta.expire_at_ms != 0);
    if let Some(meta) = now {
        state.keys = state.keys.saturating_add(1);
        state.bytes = state.bytes.saturating_add(bytes(meta));
        state.timed_keys = state.timed_keys.saturating_add(timed(meta));
    }
    if let Some(meta) = stored {
        let less = |count: u64, by: u64| {
            let lacking =
                || EngineError::corrupt("shard state", "its counts lack a record that the tree holds");
            count.checked_sub(by).ok_or_else(lacking)
        };
        state.keys = less(state.keys, 1)?;
        state.bytes = less(state.bytes, bytes(meta))?;
        state.timed_keys = less(state.timed_keys, timed(meta))?;
    }
    Ok(())
}

fn index(system: &mut SystemChanges, key: &[u8], stored: Option<RecordMeta>, now: Option<RecordMeta>) {
    let expiry = |meta: Option<RecordMeta>| meta.map_or(0, |meta| meta.expire_at_ms);
    let (before, after) = (expiry(stored), expiry(now));
    if before == after {
        return;
    }
    if before != 0 {
        system.remove(&index_key(before, key));
    }
    if after != 0 {
        system.put(&index_key(after, key), key);
    }
}
