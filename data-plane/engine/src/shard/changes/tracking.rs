//! The replicated state of a shard that records its changes, or once did, or has taken part in a transaction.
//!
//! ```text
//! retention_ms u64 | clock u64 | floor u64 | changed u64 | discarded u64 | revision u64 | link (`LinkRole`)
//! ```

use crate::command::{FormatError, Reader};
use crate::tree::{Presence, RecordMeta};
use bytes::BufMut;
use undb_types::{LinkRole, next_stamp};

/// A shard keeps this state for good, so that its versions never return to lower numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tracking {
    /// How long tombstones are kept. 0 means that changes are no longer recorded.
    pub retention_ms: u64,
    /// The stamp of the latest entry.
    pub clock: u64,
    /// Deletes before this position may have left no trace, so a reader cannot resume from there.
    pub floor: u64,
    /// No record has changed after this position.
    pub changed: u64,
    /// The highest version of any tombstone that has been removed.
    pub discarded: u64,
    /// The revision of the order that set the retention and the link.
    pub revision: u64,
    /// This site's part in the table's link.
    pub link: LinkRole,
}

/// A log entry's order to record changes, or to stop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrackingOrder {
    /// How long tombstones are kept. 0 stops the recording.
    pub retention_ms: u64,
    /// The leader's time.
    pub now_ms: u64,
    /// An order below the shard's revision changes nothing. A merge can bring a newer one than the shard was sent.
    pub revision: u64,
    /// This site's part in the table's link.
    pub link: LinkRole,
}

impl Tracking {
    /// Returns true if changes are recorded.
    pub fn is_on(&self) -> bool {
        self.retention_ms > 0
    }

    /// Returns the state after an order. `top` is the highest version that the shard may have given out without stamps.
    pub(crate) fn after(before: Option<Self>, order: TrackingOrder, top: u64) -> Option<Self> {
        if before.is_none() && order.retention_ms == 0 {
            return None;
        }
        let before = before.unwrap_or(Self { clock: top, ..Self::default() });
        if order.revision < before.revision {
            return Some(before);
        }
        let TrackingOrder { retention_ms, revision, link, .. } = order;
        let mut tracking = Self { retention_ms, revision, link, ..before };
        if tracking.is_on() && !before.is_on() {
            tracking.restart(order.now_ms);
        }
        Some(tracking)
    }

    /// Returns the state after a merge. The newer order wins, so that keys which were sealed never take writes again.
    pub(crate) fn merged(left: Option<Self>, right: Option<Self>, top: u64, now_ms: u64) -> Option<Self> {
        left.or(right)?;
        let (left, right) = (left.unwrap_or_default(), right.unwrap_or_default());
        let mut merged = Self {
            clock: left.clock.max(right.clock).max(top),
            floor: left.floor.max(right.floor),
            changed: left.changed.max(right.changed),
            discarded: left.discarded.max(right.discarded),
            ..if right.revision > left.revision { right } else { left }
        };
        if !right.is_on() || (merged.is_on() && !left.is_on()) {
            merged.restart(now_ms);
        }
        Some(merged)
    }

    /// Advances the clock, and returns the stamp of the entry that is being applied.
    pub(crate) fn stamp(&mut self, now_ms: u64) -> u64 {
        self.clock = next_stamp(self.clock, now_ms) | u64::from(self.link.site);
        self.clock
    }

    /// Invalidates all earlier positions, because changes before this moment may be missing.
    pub(crate) fn restart(&mut self, now_ms: u64) {
        self.floor = self.stamp(now_ms);
        self.changed = self.floor;
    }

    /// Returns the tombstone that the entry with this stamp leaves in place of a record.
    ///
    /// An expired record keeps its version, because its expiry is not a new write.
    pub(crate) fn tombstone(
        &self,
        record: &RecordMeta,
        has_expired: bool,
        stamp: u64,
        now_ms: u64,
    ) -> RecordMeta {
        let expire_at_ms = now_ms.saturating_add(self.retention_ms);
        let (presence, version, later_position, joint_position) = match has_expired {
            true => (Presence::Expired, record.version, stamp, record.joint_position),
            false => (Presence::Deleted, stamp, 0, 0),
        };
        RecordMeta {
            version,
            expire_at_ms,
            kind: record.kind,
            presence,
            later_position,
            joint_position,
            ..RecordMeta::default()
        }
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        for field in [self.retention_ms, self.clock, self.floor, self.changed, self.discarded, self.revision]
        {
            out.put_u64_le(field);
        }
        out.put_slice(&self.link.to_bytes());
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, FormatError> {
        Ok(Self {
            retention_ms: reader.u64()?,
            clock: reader.u64()?,
            floor: reader.u64()?,
            changed: reader.u64()?,
            discarded: reader.u64()?,
            revision: reader.u64()?,
            link: LinkRole::from_bytes(&reader.take(LinkRole::BYTES)?)
                .ok_or_else(|| reader.bad("link role", 0, LinkRole::BYTES))?,
        })
    }
}
