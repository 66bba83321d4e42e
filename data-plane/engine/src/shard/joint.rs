//! Notes in the records of a linked shard when they were last written together with another value.
//!
//! After a failover, a replay must not apply a part of a lost transaction, but should apply every lost value that no transaction has
//! touched. Versions do not show the difference, because unrelated commands share the version of their log entry, and a later write
//! replaces the version of a transaction. The history of changes does not survive a restart.
//!
//! A *joint write* is a command that changes several values. A command that changes only one value gives its records the position of
//! their last joint write. Any other write leaves that position at 0, which means that the write itself may be joint. Records of older
//! levels and of other sites are therefore never mistaken for independent ones.

use super::overlay::SlotId;
use super::run::Run;
use crate::tree::{Presence, RecordMeta};
use bytes::Bytes;
use smallvec::SmallVec;
use undb_types::redis_kind;

/// The joint position of a key that has had no joint write. It is lower than every stamp.
const NEVER_JOINT: u64 = 1;

impl Run<'_> {
    /// Sets the joint positions of the records that the running command has written, if they belong to one value.
    pub(super) fn set_joint_positions(&mut self) {
        let is_linked = self.state.tracking.is_some_and(|tracking| tracking.link.site != 0);
        if !self.sets_joint_positions || !is_linked {
            return;
        }
        let mut written: SmallVec<(SlotId, u64), 2> = SmallVec::new();
        let mut records: SmallVec<(&Bytes, u32), 2> = SmallVec::new();
        for (id, before) in self.overlay.replaced() {
            let slot = self.overlay.slot(id);
            let Some(meta) = slot.current.as_ref().map(|current| current.meta) else { return };
            // Every write to a page changes its top record too, and an expiry is not a write.
            if redis_kind::is_internal(meta.kind) || meta.presence == Presence::Expired {
                continue;
            }
            if meta.is_transactional || meta.version != self.version {
                return;
            }
            written.push((id, before.map_or(NEVER_JOINT, last_joint_position)));
            records.push((&slot.key, meta.kind));
        }
        if !is_one_value(&records) {
            return;
        }
        drop(records);
        // If the command has written a key twice, its first write has replaced the earlier record.
        for (id, joint_position) in written.into_iter().rev() {
            self.overlay.set_joint_position(id, joint_position);
        }
    }
}

fn last_joint_position(record: RecordMeta) -> u64 {
    if record.joint_position == 0 { record.position().max(NEVER_JOINT) } else { record.joint_position }
}

/// Returns true if these keys and kinds are one record, or the top record of a Redis hash with some of its fields.
fn is_one_value(records: &[(&Bytes, u32)]) -> bool {
    let top = records.iter().find(|(_, kind)| *kind != redis_kind::FIELD).or(records.first());
    let Some(&(top, top_kind)) = top else { return false };
    let is_field = |key: &[u8], kind: u32| {
        let has_prefix = key.strip_prefix(&top[..]).is_some_and(|rest| rest.first() == Some(&1));
        kind == redis_kind::FIELD && top_kind != redis_kind::FIELD && has_prefix
    };
    records.iter().all(|&(key, kind)| key == top || is_field(key, kind))
}
