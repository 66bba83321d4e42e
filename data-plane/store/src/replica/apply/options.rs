//! The options of a table that can change, as replicated state of each of its shards.
//!
//! ```text
//! control --SetOptions--> leader --one entry--> each replica, in its envelope (`chunk.rs`): flushed with P, sent in snapshots
//! entry     0x81 | revision u64 LE | ttl_ms u64 LE           lists of commands begin with their version, which is lower
//!           of a tracked table also: | change_retention_ms u64 LE | now_ms u64 LE | the role of its link (`LinkRole`)
//! fenced    0x82 | revision u64 LE | ttl_ms u64 LE | restore_fence u64 LE | the same for a tracked table
//! names     0x83 | as 0x82, for a shard with the key fence; the restore fence may be 0                          level 6
//! lease     any of these with the shard's present options | change_retention_ms u64 LE | now_ms u64 LE       level 4
//! ```
//! So a replica that was away has them before it can lead. Until the first such entry, those in its descriptor hold.
//!
//! IMPORTANT: nothing that is *applied* depends on the TTL. The leader writes the default TTL into each entry, so replicas
//! cannot differ by when they heard of a change. The retention of changes and the role in a link do affect what is applied, so
//! the entry hands them to the engine, which keeps them in the shard's state.

use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;
use std::sync::Arc;
use undb_engine::shard::{Tracking, TrackingOrder};
use undb_proto::v1;
use undb_types::LinkRole;

const MARK: u8 = 0x81;
const LAST_MARK: u8 = 0x83;
/// The retention under a backup lease (`changes/lease.rs`). No table has it, because a spec gives whole seconds.
const LEASE_RETENTION_MS: u64 = 24 * 3600 * 1000 + 1;

/// As of one change of the table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// Of metadata. 0: they were never changed.
    pub revision: u64,
    /// Of records that name none; 0: for ever.
    pub ttl_ms: u64,
    /// The token of the restore that has exclusive use of the shard, or 0 (`replica/restore_fence.rs`).
    pub restore_fence: u64,
    /// Ordinary requests may not use keys that are stored under a hash tag (`replica/key_fence.rs`).
    pub has_key_fence: bool,
}

/// What a replica has applied; its machine writes it, its writer reads it. Leaf lock.
pub type AppliedOptions = Arc<Mutex<Options>>;

impl Options {
    /// Returns the number of the shortest encoding that can hold these options, from 0 to 2.
    pub fn form(&self) -> u8 {
        if self.has_key_fence { 2 } else { u8::from(self.restore_fence != 0) }
    }

    pub fn put(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.revision);
        out.put_u64_le(self.ttl_ms);
        if self.form() > 0 {
            out.put_u64_le(self.restore_fence);
        }
    }

    pub fn take(bytes: &mut Bytes, form: u8) -> Option<Self> {
        let (revision, ttl_ms) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u64_le().ok()?);
        let restore_fence = if form > 0 { bytes.try_get_u64_le().ok()? } else { 0 };
        Some(Self { revision, ttl_ms, restore_fence, has_key_fence: form == 2 })
    }

    pub fn entry(&self) -> Bytes {
        let mut out = vec![MARK + self.form()];
        self.put(&mut out);
        out.into()
    }

    /// Returns the entry that starts or ends the recording of changes under a backup lease.
    pub fn lease_entry(&self, is_leased: bool, now_ms: u64) -> Bytes {
        let retention_ms = if is_leased { LEASE_RETENTION_MS } else { 0 };
        [&self.entry()[..], &retention_ms.to_le_bytes(), &now_ms.to_le_bytes()].concat().into()
    }

    /// None: it is another kind of entry. What a newer build adds behind is passed over.
    pub fn of_entry(payload: &Bytes) -> Option<Self> {
        let mark = payload.first().filter(|mark| (MARK..=LAST_MARK).contains(mark))?;
        Self::take(&mut payload.slice(1..), mark - MARK)
    }

    /// Returns the options for a report. Read `self` before the call, so that the shard's state is at least as new.
    pub fn reported(&self, shard: &undb_engine::shard::Shard) -> Option<v1::ReportedOptions> {
        (self.revision > 0).then(|| {
            let tracking = shard.tracking().filter(|tracking| !is_leased(tracking)).unwrap_or_default();
            let link = (tracking.link != LinkRole::default()).then(|| tracking.link.into());
            v1::ReportedOptions {
                ttl_ms: self.ttl_ms,
                change_retention_ms: tracking.retention_ms,
                link,
                restore_fence: self.restore_fence,
            }
        })
    }

    /// An order may come late.
    pub fn newest(self, other: Self) -> Self {
        let has_key_fence = self.has_key_fence || other.has_key_fence;
        if other.revision > self.revision { Self { has_key_fence, ..other } } else { self }
    }

    /// `first_ms`: what the replica was made with.
    pub fn ttl_ms_or(&self, first_ms: u64) -> u64 {
        if self.revision == 0 { first_ms } else { self.ttl_ms }
    }
}

/// Returns true if a shard records its changes only for a backup.
pub fn is_leased(tracking: &Tracking) -> bool {
    tracking.retention_ms == LEASE_RETENTION_MS
}

/// Returns true for an entry of [`Options::lease_entry`], which takes effect although its revision is not new.
pub fn is_lease_entry(payload: &Bytes) -> bool {
    Options::of_entry(payload).is_some_and(|options| payload.len() == options.lease_entry(false, 0).len())
}

/// Appends the order to record changes to an entry of options. Other tables keep the shorter entry.
pub(crate) fn with_tracking(entry: Bytes, order: TrackingOrder) -> Bytes {
    match order.retention_ms {
        0 => entry,
        retention_ms => {
            [&entry[..], &retention_ms.to_le_bytes(), &order.now_ms.to_le_bytes(), &order.link.to_bytes()]
                .concat()
                .into()
        }
    }
}

/// Returns what an entry of options says about recording changes.
pub fn tracking_of_entry(payload: &Bytes) -> TrackingOrder {
    let options = Options::of_entry(payload).unwrap_or_default();
    let mut rest = payload.get(options.entry().len()..).unwrap_or_default();
    let mut number = || rest.try_get_u64_le().unwrap_or(0);
    let (retention_ms, now_ms) = (number(), number());
    let revision = options.revision;
    TrackingOrder { retention_ms, now_ms, revision, link: LinkRole::from_bytes(rest).unwrap_or_default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fenced_entry_is_the_golden_one_and_keeps_its_tracking_order() {
        let options = Options { revision: 3, ttl_ms: 4, restore_fence: 5, has_key_fence: false };
        assert_eq!(&options.entry()[..], b"\x82\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0");
        let order = TrackingOrder { retention_ms: 6, now_ms: 7, revision: 3, ..Default::default() };
        let entry = with_tracking(options.entry(), order);
        assert_eq!((Options::of_entry(&entry), tracking_of_entry(&entry)), (Some(options), order));
    }

    #[test]
    fn a_lease_entry_is_the_golden_one_and_differs_from_every_order_of_control() {
        let options = Options { revision: 3, ttl_ms: 4, restore_fence: 0, has_key_fence: false };
        let golden = b"\x81\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x01\x5c\x26\x05\0\0\0\0\x07\0\0\0\0\0\0\0";
        assert_eq!(&options.lease_entry(true, 7)[..], golden);
        for (is_leased, retention_ms) in [(true, LEASE_RETENTION_MS), (false, 0)] {
            let order = TrackingOrder { retention_ms, now_ms: 7, revision: 3, ..Default::default() };
            let entry = options.lease_entry(is_leased, 7);
            assert!(is_lease_entry(&entry) && tracking_of_entry(&entry) == order);
            assert!(!is_lease_entry(&with_tracking(options.entry(), order)));
        }
    }

    #[test]
    fn the_entry_is_the_golden_one_and_no_other_is_taken_for_it() {
        let options = Options { revision: 3, ttl_ms: 0x0102, restore_fence: 0, has_key_fence: false };
        assert_eq!(&options.entry()[..], b"\x81\x03\0\0\0\0\0\0\0\x02\x01\0\0\0\0\0\0");
        assert_eq!(Options::of_entry(&options.entry()), Some(options));
        for other in [Bytes::new(), options.entry().slice(..9), Bytes::from_static(&[1; 17])] {
            assert_eq!(Options::of_entry(&other), None);
        }
    }
}
