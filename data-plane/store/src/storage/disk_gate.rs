//! Whether user writes still fit on the disk. The free space is measured now and then; in between,
//! what was written since is counted against it, so that a fast writer cannot run past the reserve.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use undb_raft::DiskRoom;

/// What a byte of a user's write costs at worst until the next measurement: log, index, GC, padding.
const COST_FACTOR: u64 = 3;
/// Writes are let in again when the free space exceeds the reserve by an eighth of it.
const HYSTERESIS_SHARE: u64 = 8;

/// The gate that every user write passes on its way to the log.
#[derive(Debug)]
pub struct DiskGate {
    /// Bytes that may still be written before the reserve is touched, as last measured.
    room: AtomicU64,
    /// Bytes let in since then.
    since: AtomicU64,
    /// What the last write that did not fit would have cost.
    lacked: AtomicU64,
    full: AtomicBool,
    tight: AtomicBool,
    exhausted: AtomicBool,
}

/// The gate's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// There is room.
    Let,
    /// The next measurement decides.
    Unsure,
    /// There is none.
    Full,
}

/// A measurement, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Measured {
    /// What the store may use in all.
    pub capacity: u64,
    /// What it may still use.
    pub free: u64,
}

impl Default for DiskGate {
    fn default() -> Self {
        let flag = || AtomicBool::new(false);
        Self {
            room: AtomicU64::new(u64::MAX),
            since: AtomicU64::new(0),
            lacked: AtomicU64::new(0),
            full: flag(),
            tight: flag(),
            exhausted: flag(),
        }
    }
}

impl DiskGate {
    /// Takes a measurement of each disk, with its reserve; returns true when the gate opened or closed by it. A write may end on any
    /// of them, so the fullest decides.
    pub fn measured(&self, disks: &[(Measured, u64)]) -> bool {
        let any_below =
            |limit: fn(u64) -> u64| disks.iter().any(|(disk, reserve)| disk.free <= limit(*reserve));
        let room = disks.iter().map(|(disk, reserve)| disk.free.saturating_sub(*reserve)).min();
        self.since.store(0, Ordering::Relaxed);
        self.room.store(room.unwrap_or(u64::MAX), Ordering::Relaxed);
        let was_full = self.full.load(Ordering::Relaxed);
        let full = room == Some(0) || (was_full && any_below(|reserve| reserve + reserve / HYSTERESIS_SHARE));
        self.full.store(full, Ordering::Relaxed);
        self.tight.store(any_below(|reserve| reserve.saturating_mul(2)), Ordering::Relaxed);
        self.exhausted.store(any_below(|reserve| reserve / 2), Ordering::Relaxed);
        full != was_full
    }

    /// Bytes above the reserve, as last measured.
    pub fn room_bytes(&self) -> u64 {
        self.room.load(Ordering::Relaxed)
    }

    /// Lets `bytes` of a user's write in, or says why not.
    pub fn admit(&self, bytes: u64) -> Admission {
        if self.is_full() {
            return Admission::Full;
        }
        let cost = bytes.saturating_mul(COST_FACTOR);
        let room = self.room.load(Ordering::Relaxed);
        let fits = |since: u64| since.checked_add(cost).filter(|sum| *sum <= room);
        match self.since.try_update(Ordering::Relaxed, Ordering::Relaxed, fits) {
            Ok(_) => Admission::Let,
            // Nothing was let in since the measurement: it does not fit, whatever is measured next.
            Err(0) => {
                self.lacked.store(cost, Ordering::Relaxed);
                Admission::Full
            }
            Err(_) => Admission::Unsure,
        }
    }

    /// Closes the gate at once: somebody met the end of the disk.
    pub fn close(&self) {
        self.full.store(true, Ordering::Relaxed);
    }

    /// True while user writes are refused.
    pub fn is_full(&self) -> bool {
        self.full.load(Ordering::Relaxed)
    }

    /// True while user writes are refused, or the last one that was too large still would be.
    pub fn refuses(&self) -> bool {
        self.is_full() || self.lacked.load(Ordering::Relaxed) > self.room.load(Ordering::Relaxed)
    }

    /// What other stores, and the groups here, are told.
    pub fn room(&self) -> DiskRoom {
        match (self.exhausted.load(Ordering::Relaxed), self.is_full()) {
            (true, _) => DiskRoom::Exhausted,
            (false, true) => DiskRoom::Scarce,
            (false, false) => DiskRoom::Enough,
        }
    }

    /// True when the free space comes near the reserve: what is kept for convenience should go.
    pub fn is_tight(&self) -> bool {
        self.tight.load(Ordering::Relaxed) || self.is_full()
    }

    /// True when so much was let in, or written for others' leaders, that a new measurement is due before the
    /// regular one.
    pub fn is_due(&self, written: u64) -> bool {
        self.since.load(Ordering::Relaxed).max(written) > self.room.load(Ordering::Relaxed) / 4
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_are_refused_before_the_reserve_is_touched() {
        let gate = DiskGate::default();
        assert_eq!(gate.admit(1 << 40), Admission::Let);
        gate.measured(&[(Measured { capacity: 1000, free: 400 }, 100)]);
        assert_eq!(gate.admit(50), Admission::Let);
        assert!(gate.is_due(0) && !DiskGate::default().is_due(1 << 40));
        assert_eq!(gate.admit(50), Admission::Let);
        assert_eq!(gate.admit(50), Admission::Unsure, "300 bytes of room, 300 spoken for");
        gate.measured(&[(Measured { capacity: 1000, free: 200 }, 100)]);
        assert_eq!(gate.admit(50), Admission::Full, "100 bytes of room, measured just now");
        assert!(gate.refuses() && !gate.is_full(), "cluster control hears of it although smaller ones pass");
        gate.measured(&[(Measured { capacity: 1000, free: 250 }, 100)]);
        assert!(!gate.refuses());
    }

    #[test]
    fn without_the_gate_writes_would_leave_no_room_for_a_vote() {
        const DISK_BYTES: u64 = 1 << 20;
        let may_vote = |is_gated: bool| {
            let dir = tempfile::tempdir().expect("a directory");
            let (fs, gate) = (undb_vfs::SimFs::new(dir.path()), DiskGate::default());
            fs.set_quota(Some(DISK_BYTES));
            let write =
                |name: String| undb_vfs::write_file_atomic(&fs, &dir.path().join(name), &[1; 16 << 10]);
            for n in 0.. {
                let free = DISK_BYTES.saturating_sub(fs.used());
                gate.measured(&[(Measured { capacity: DISK_BYTES, free }, DISK_BYTES / 10)]);
                if (is_gated && gate.admit(16 << 10) != Admission::Let) || write(format!("{n}")).is_err() {
                    break;
                }
            }
            write("vote".into()).is_ok()
        };
        assert_eq!((may_vote(true), may_vote(false)), (true, false));
    }

    #[test]
    fn a_follower_takes_entries_into_its_reserve_but_not_through_it() {
        let gate = DiskGate::default();
        let room = |free| {
            gate.measured(&[(Measured { capacity: 1000, free }, 100)]);
            (gate.room(), gate.is_tight())
        };
        assert_eq!(room(300), (DiskRoom::Enough, false));
        assert_eq!(room(200), (DiskRoom::Enough, true));
        assert_eq!(room(100), (DiskRoom::Scarce, true));
        assert_eq!(room(50), (DiskRoom::Exhausted, true));
    }

    #[test]
    fn a_full_disk_opens_again_only_with_some_slack() {
        let gate = DiskGate::default();
        assert!(gate.measured(&[(Measured { capacity: 1000, free: 80 }, 80)]));
        assert_eq!(gate.admit(0), Admission::Full);
        assert!(!gate.measured(&[(Measured { capacity: 1000, free: 85 }, 80)]));
        assert!(gate.measured(&[(Measured { capacity: 1000, free: 95 }, 80)]));
        assert_eq!(gate.admit(1), Admission::Let);
    }
}
