//! How much of the disk a store may take, and what follows from that for garbage collection. Pure.
//!
//! ```text
//!   live values                         | garbage, the log's tail, the index   | headroom |
//!   ------------------------------------+--------------------------------------+----------+--> bytes on the disk
//!                                                            collection begins ^      cap ^
//! ```
//! Everything on the disk counts against the cap. The headroom holds the copies of a job, and what is written while it runs.
//! Nothing is moved before it is reached: garbage that is left alone grows for free, so that later less must be moved.

/// The headroom, in segments of the log, and the least and the most that it is of the space above the live values.
const HEADROOM_SEGMENTS: u64 = 11;
const HEADROOM_SHARE_MIN: f64 = 0.04;
const HEADROOM_SHARE_MAX: f64 = 0.1;
/// The part of that space that garbage may always take. Tail and index of a small store are larger than all of that space, and
/// rewriting files that are nearly full would not change that.
const GARBAGE_SHARE_MIN: f64 = 0.65;
/// The part of it that a store keeps when nobody writes, and at least at low tide, so that the next busy hour begins with room.
const IDLE_SHARE: f64 = 0.5;
/// Garbage for each live byte on a disk that is nearly full. Less would cost more than ten writes for each of a user.
const SLACK_MIN: f64 = 0.1;
/// A disk with little room lowers the allowance from which quiet hours slide down, but not below this. A lower target would be
/// reached only by copying files that are nearly full.
const SLIDE_START_MIN: f64 = 0.6;
/// Jobs whose copies fit into the headroom.
const JOBS_IN_HEADROOM: u64 = 5;

/// Bytes of some files, and of the live values in them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Of the files.
    pub file_bytes: u64,
    /// Of the live records.
    pub live_bytes: u64,
}

impl Usage {
    /// File bytes per live byte.
    pub fn amplification(&self) -> f64 {
        if self.file_bytes == 0 { 1.0 } else { self.file_bytes as f64 / self.live_bytes as f64 }
    }

    fn above(&self, slack: f64) -> u64 {
        (self.file_bytes as f64 - self.live_bytes as f64 * (1.0 + slack)) as u64
    }
}

/// The space of a store at one moment.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SpaceBudget {
    /// All files: log, data files, index.
    pub all: Usage,
    /// Those from which values may be moved.
    pub movable: Usage,
    /// Of files without live values, which wait for a flush or a reader. Moving others does not make them go sooner.
    pub dying_bytes: u64,
    /// What may still be written to the disk.
    pub free_bytes: u64,
    /// Of a segment of the log: garbage comes and goes in such steps.
    pub segment_bytes: u64,
    /// Next to nothing has been written for minutes.
    pub is_idle: bool,
    /// How far the write rate is below its daily peak: 0 in busy hours, 1 at low tide (`tide.rs`).
    pub ebb: f64,
    /// Bytes written in the last day.
    pub day_bytes: u64,
    /// The cap, in bytes on the disk per live byte, while there is room and work.
    pub amplification_max: f64,
}

impl SpaceBudget {
    /// Bytes that may lie on the disk beside each live one.
    fn slack(&self) -> f64 {
        // Half of what would be free without any garbage: the other half is for live values to grow into.
        let room = ((self.movable.above(0.0) + self.dying_bytes) as f64 + self.free_bytes as f64) / 2.0;
        let affordable = (room / self.all.live_bytes.max(1) as f64).max(SLACK_MIN);
        // Sliding down from a cap that the disk cannot hold would free nothing before the busy hours.
        let busy = (self.amplification_max - 1.0).min(affordable.max(SLIDE_START_MIN));
        let reserve_max = busy * (1.0 - IDLE_SHARE);
        // A lower target costs more copies, so quiet hours free no more than a day's writes will fill.
        let needed = self.day_bytes as f64 / self.all.live_bytes.max(1) as f64;
        let wanted = busy - if self.is_idle { reserve_max } else { self.ebb * needed.min(reserve_max) };
        wanted.min(affordable)
    }

    fn headroom_share(&self) -> f64 {
        let slack_bytes = (self.all.live_bytes as f64 * self.slack()).max(1.0);
        ((HEADROOM_SEGMENTS * self.segment_bytes) as f64 / slack_bytes)
            .clamp(HEADROOM_SHARE_MIN, HEADROOM_SHARE_MAX)
    }

    /// Between the beginning of collection and the cap.
    pub fn headroom_bytes(&self) -> u64 {
        (self.all.live_bytes as f64 * self.slack() * self.headroom_share()) as u64
    }

    /// What lies in the headroom and above it.
    pub fn excess_bytes(&self) -> u64 {
        self.all.above(self.slack() * (1.0 - self.headroom_share()))
    }

    /// The part of that which is to be freed by moving values.
    pub fn debt_bytes(&self) -> u64 {
        let garbage = self.movable.above(self.slack() * GARBAGE_SHARE_MIN);
        self.excess_bytes().saturating_sub(self.dying_bytes).min(garbage)
    }

    /// What one job should free, and copy at most. Above the cap there is no peak to avoid, and large jobs are cheaper.
    pub fn job_bytes(&self) -> u64 {
        (self.headroom_bytes() / JOBS_IN_HEADROOM)
            .max(self.debt_bytes().saturating_sub(self.headroom_bytes()))
    }

    /// What spare files may take. Not all that is left below the cap: the index grows, and merges of it need room.
    pub fn room_bytes(&self) -> u64 {
        (self.all.live_bytes as f64 * (1.0 + self.slack() * (1.0 - self.headroom_share() / 2.0))
            - self.all.file_bytes as f64) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 1000 live bytes in files of this size, and so many bytes of tail and index.
    fn budget(file_bytes: u64, other_bytes: u64) -> SpaceBudget {
        SpaceBudget {
            all: Usage { file_bytes: file_bytes + other_bytes, live_bytes: 1000 },
            movable: Usage { file_bytes, live_bytes: 1000 },
            dying_bytes: 0,
            free_bytes: u64::MAX,
            segment_bytes: 100,
            is_idle: false,
            ebb: 0.0,
            day_bytes: 0,
            amplification_max: 2.0,
        }
    }

    #[test]
    fn collection_begins_below_the_cap_and_tail_and_index_count() {
        assert_eq!(budget(1900, 0).debt_bytes(), 0);
        assert_eq!((budget(1920, 0).debt_bytes(), budget(1920, 0).room_bytes()), (20, 30));
        assert_eq!(budget(1800, 150).debt_bytes(), 50);
    }

    const CAPS: [f64; 4] = [1.3, 1.6, 2.0, 3.0];
    const LARGE_DISK: u64 = 1 << 40;

    /// For each of [`CAPS`], the size at which 1000 live bytes on this disk start to be collected, rounded down to 5 bytes.
    fn starts(disk_bytes: u64, change: fn(SpaceBudget) -> SpaceBudget) -> [u64; 4] {
        CAPS.map(|amplification_max| {
            let has_debt = |file_bytes: &u64| {
                let free_bytes = disk_bytes.saturating_sub(*file_bytes);
                change(SpaceBudget { amplification_max, free_bytes, ..budget(*file_bytes, 0) }).debt_bytes()
                    > 0
            };
            (1000..4000).find(has_debt).expect("collection starts") / 5 * 5
        })
    }

    fn idle(budget: SpaceBudget) -> SpaceBudget {
        SpaceBudget { is_idle: true, ..budget }
    }

    #[test]
    fn the_busy_quiet_and_idle_targets_follow_the_cap() {
        assert_eq!(starts(LARGE_DISK, |busy| busy), [1270, 1540, 1900, 2800]);
        let quiet = |busy| SpaceBudget { ebb: 1.0, day_bytes: 100, ..busy };
        assert_eq!(starts(LARGE_DISK, quiet), [1180, 1450, 1810, 2710]);
        assert_eq!(starts(LARGE_DISK, idle), [1135, 1270, 1450, 1900]);
    }

    /// Writers are slowed by the share of the headroom that the debt takes.
    #[test]
    fn the_debt_fills_the_headroom_exactly_at_every_cap() {
        for amplification_max in CAPS {
            let full = SpaceBudget { amplification_max, ..budget((1000.0 * amplification_max) as u64, 0) };
            assert!(
                full.debt_bytes() >= 29 && full.debt_bytes().abs_diff(full.headroom_bytes()) <= 1,
                "{full:?}"
            );
        }
    }

    /// Placement, the disk alerts and the disk gate rely on this, because they see only the free space.
    #[test]
    fn a_filling_disk_has_the_same_budget_at_every_cap() {
        assert_eq!(starts(2000, |busy| busy), [1270, 1450, 1450, 1450]);
        assert_eq!(starts(1500, |busy| busy), [1225; 4]);
        assert_eq!(starts(1100, |busy| busy), [1090; 4]);
    }

    #[test]
    fn quiet_hours_free_space_under_a_cap_that_the_disk_cannot_hold() {
        assert_eq!(starts(3000, |busy| busy), [1270, 1540, 1900, 1900]);
        assert_eq!(starts(3000, idle), [1135, 1270, 1450, 1450]);
        assert_eq!(starts(2000, idle), [1135, 1270, 1270, 1270]);
    }

    #[test]
    fn a_large_store_comes_closer_to_its_cap() {
        let headroom = |segment_bytes| SpaceBudget { segment_bytes, ..budget(1900, 0) }.headroom_bytes();
        assert_eq!([100, 5, 1].map(headroom), [100, 55, 40]);
    }

    #[test]
    fn a_tail_larger_than_the_data_does_not_have_full_files_rewritten() {
        assert_eq!(budget(1600, 9000).debt_bytes(), 0);
        assert_eq!(budget(1700, 9000).debt_bytes(), 50);
    }

    #[test]
    fn dead_files_that_a_reader_keeps_cause_no_moves() {
        let budget = SpaceBudget { dying_bytes: 500, ..budget(1900, 500) };
        assert_eq!((budget.excess_bytes(), budget.debt_bytes()), (500, 0));
    }

    #[test]
    fn a_full_disk_gives_up_its_garbage_also_beside_a_large_index() {
        assert!(SpaceBudget { free_bytes: 0, ..budget(1300, 5000) }.debt_bytes() > 150);
    }

    #[test]
    fn quiet_hours_free_what_a_day_writes_but_no_more_than_an_idle_store_does() {
        let debt = |ebb, day_bytes| SpaceBudget { ebb, day_bytes, ..budget(1900, 0) }.debt_bytes();
        assert_eq!([debt(0.0, 250), debt(1.0, 0)], [0, 0]);
        assert!(0 < debt(0.5, 250) && debt(0.5, 250) < debt(1.0, 250) && debt(1.0, 250) <= 250);
        assert_eq!(debt(1.0, 9000), SpaceBudget { is_idle: true, ..budget(1900, 0) }.debt_bytes());
    }

    #[test]
    fn the_cap_falls_with_free_space_and_when_nobody_writes() {
        let debt = |free_bytes| SpaceBudget { free_bytes, ..budget(1800, 0) }.debt_bytes();
        assert!(debt(2000) == 0 && debt(400) > 0 && debt(0) > debt(400));
        assert_eq!(SpaceBudget { free_bytes: 0, ..budget(1050, 0) }.debt_bytes(), 0);
        assert_eq!(SpaceBudget { is_idle: true, ..budget(1800, 0) }.debt_bytes(), 350);
    }
}
