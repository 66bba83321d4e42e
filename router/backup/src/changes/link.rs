//! The times that the saved changes of a linked table cover. Pure.
//!
//! Changes are saved in the order in which they arrived at the follower's site, and a link can skip intermediate states of a key.
//! The site's state at a time T is therefore the table's state at T only if:
//! - the copy was complete from before T until its watermark had passed T, and
//! - nothing arrived from another site between T and that moment.
//!
//! The follower samples the link before it saves a segment, and stores the sample in the name of an empty file.
//!
//! With `--as-received`, batches and transactions are whole: if the link was writing, the restore ends at the last whole
//! state that the follower recorded, usually at most one `--interval` earlier, and names the time from which changes are left
//! out. It is refused if there is no such state, for example at the primary of an active link that was never idle.

use crate::format::{LinkCopy, TableDone};

const PREFIX: &str = "link-";

/// What a time means for a table that other sites write to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TimeBasis {
    /// The result has every write that any site acknowledged before the time.
    #[default]
    Exact,
    /// The result is what the follower's site had received by the time.
    AsReceived,
}

/// The state of a site's copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CopyState {
    /// No other site writes to the table.
    OnlyWriter,
    Complete(LinkCopy),
    /// The copy is incomplete, or its state is unknown.
    Incomplete,
}

/// The state of the link just after a segment was read. A site that stays the only writer saves just its first sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LinkSample {
    /// A time at which the state had been read.
    pub time_ms: u64,
    pub state: CopyState,
    /// The stream's watermarks before and after the segment.
    pub segment_ms: (u64, u64),
    /// When the segment's first and last changes from other sites arrived.
    pub arrivals_ms: Option<(u64, u64)>,
}

impl LinkSample {
    pub fn file_name(&self) -> String {
        let (code, LinkCopy { watermark_ms, generation }) = match self.state {
            CopyState::OnlyWriter => (0, LinkCopy::default()),
            CopyState::Complete(copy) => (1, copy),
            CopyState::Incomplete => (2, LinkCopy::default()),
        };
        let ((from, to), (first, last)) = (self.segment_ms, self.arrivals_ms.unwrap_or_default());
        format!("{PREFIX}{}-{code}-{generation}-{watermark_ms}-{from}-{to}-{first}-{last}", self.time_ms)
    }

    pub fn parse(name: &str) -> Option<Self> {
        let [time_ms, code, generation, watermark_ms, from, to, first, last] =
            super::segment::numbers(name, PREFIX)?;
        let state = match code {
            0 => CopyState::OnlyWriter,
            1 => CopyState::Complete(LinkCopy { watermark_ms, generation }),
            _ => CopyState::Incomplete,
        };
        Some(Self {
            time_ms,
            state,
            segment_ms: (from, to),
            arrivals_ms: (last > 0).then_some((first, last)),
        })
    }
}

/// Returns the spans strictly inside which a backup cannot be restored because of the table's link.
///
/// The samples are in the order of their times, and the changes are saved up to `saved_ms`.
pub(super) fn gaps(
    table: &TableDone,
    samples: &[LinkSample],
    saved_ms: u64,
    basis: TimeBasis,
) -> Vec<(u64, u64)> {
    use CopyState::{Complete, Incomplete, OnlyWriter};
    let is_exact = basis == TimeBasis::Exact;
    let limit = |state, covered_ms| if state == OnlyWriter { u64::MAX } else { covered_ms };
    let (mut state, mut sampled_ms) = (table.link_copy.map_or(OnlyWriter, Complete), table.last_moment_ms);
    let mut covered_ms = table.link_copy.filter(|_| is_exact).map_or(sampled_ms, |copy| copy.watermark_ms);
    // `history` has the value of `covered_ms` from each time on.
    let (mut history, mut gaps, mut limit_ms) = (vec![(0, covered_ms)], Vec::new(), limit(state, covered_ms));
    for sample in samples.iter().filter(|sample| sample.time_ms > table.last_moment_ms) {
        let (from_ms, to_ms) = sample.segment_ms;
        if state == OnlyWriter && from_ms > covered_ms {
            covered_ms = from_ms;
            history.push((from_ms, covered_ms));
        }
        let is_unbroken = match (state, sample.state) {
            (OnlyWriter, OnlyWriter) => true,
            // A segment without a sample may have any arrivals.
            (Complete(before), Complete(after)) => {
                before.generation == after.generation && from_ms <= sampled_ms
            }
            _ => false,
        };
        if !is_unbroken {
            gaps.push((covered_ms, sample.time_ms));
            limit_ms = limit_ms.min(covered_ms);
        }
        if let Some((first_ms, last_ms)) = sample.arrivals_ms.filter(|_| is_exact) {
            let before = history.iter().rfind(|(time_ms, _)| *time_ms <= first_ms);
            gaps.push((before.map_or(0, |(_, covered_ms)| *covered_ms), last_ms.saturating_add(1)));
        }
        covered_ms = covered_ms.max(match sample.state {
            Complete(copy) if is_exact => copy.watermark_ms.min(sample.time_ms),
            Complete(_) | OnlyWriter => to_ms,
            Incomplete => 0,
        });
        history.push((sample.time_ms.saturating_add(1), covered_ms));
        (state, sampled_ms) = (sample.state, sampled_ms.max(to_ms));
        // Until the stream has passed a sample, the arrivals before that sample are not all known.
        if !is_exact || sample.time_ms < saved_ms {
            limit_ms = limit(state, covered_ms);
        }
    }
    gaps.push((limit_ms, u64::MAX));
    gaps
}

/// Returns the highest watermark that the follower's site is known to have had at a time, if other sites wrote then.
pub(super) fn watermark_at(table: &TableDone, samples: &[LinkSample], time_ms: u64) -> Option<u64> {
    match samples.iter().rfind(|sample| (table.last_moment_ms..=time_ms).contains(&sample.time_ms)) {
        None => table.link_copy.map(|copy| copy.watermark_ms),
        Some(LinkSample { state: CopyState::Complete(copy), .. }) => Some(copy.watermark_ms),
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::CopyState::{Incomplete, OnlyWriter};
    use super::*;
    use crate::changes::times::without_gaps;

    fn complete(generation: u64, watermark_ms: u64) -> CopyState {
        CopyState::Complete(LinkCopy { watermark_ms, generation })
    }

    /// Returns the sample of a segment of 10 ms that ends just before `time_ms`.
    fn at(time_ms: u64, state: CopyState) -> LinkSample {
        LinkSample { time_ms, state, segment_ms: (time_ms - 11, time_ms - 1), arrivals_ms: None }
    }

    /// Returns the exact times and the times as received, for a backup at 10 ms.
    fn times(backup: CopyState, samples: &[LinkSample], saved_ms: u64) -> [String; 2] {
        let link_copy = if let CopyState::Complete(copy) = backup { Some(copy) } else { None };
        let table = TableDone { last_moment_ms: 10, link_copy, ..TableDone::default() };
        [TimeBasis::Exact, TimeBasis::AsReceived]
            .map(|basis| format!("{:?}", without_gaps(11..=saved_ms, gaps(&table, samples, saved_ms, basis))))
    }

    #[test]
    fn the_name_of_a_sample_is_the_golden_one() {
        let sample = LinkSample { arrivals_ms: Some((12, 13)), ..at(20, complete(7, 18)) };
        assert_eq!(sample.file_name(), "link-20-1-7-18-9-19-12-13");
        for sample in [sample, at(20, OnlyWriter), at(20, Incomplete)] {
            assert_eq!(LinkSample::parse(&sample.file_name()), Some(sample));
        }
    }

    #[test]
    fn times_at_which_writes_were_on_their_way_are_not_exact() {
        let late = LinkSample { arrivals_ms: Some((33, 35)), ..at(40, complete(1, 38)) };
        let samples = [at(20, complete(1, 18)), at(30, complete(1, 18)), late, at(50, complete(1, 48))];
        assert_eq!(times(complete(1, 8), &samples[..2], 29), ["[11..=18]", "[11..=29]"]);
        assert_eq!(times(complete(1, 8), &samples, 49), ["[11..=18, 36..=38]", "[11..=49]"]);
        assert_eq!(times(OnlyWriter, &[at(50, OnlyWriter)], 49), ["[11..=49]"; 2]);
    }

    #[test]
    fn a_repair_or_a_missing_sample_leaves_a_gap() {
        let expected = ["[11..=18, 40..=48]", "[11..=19, 40..=49]"];
        let around = |generation| {
            vec![at(20, complete(1, 18)), at(40, complete(generation, 38)), at(50, complete(generation, 48))]
        };
        assert_eq!(times(complete(1, 8), &around(1), 55), expected);
        let mut repaired = around(2);
        repaired.insert(1, at(30, Incomplete));
        assert_eq!(times(complete(1, 8), &repaired, 55), expected);
        let unseen = [at(20, complete(1, 18)), at(30, complete(2, 28))];
        assert_eq!(times(complete(1, 8), &unseen, 35), ["[11..=18]", "[11..=19]"]);
        assert_eq!(times(complete(1, 8), &[], 55), ["[]"; 2]);
    }

    #[test]
    fn a_failover_leaves_out_the_times_of_lost_writes() {
        let promoted = [at(20, complete(1, 15)), at(30, complete(1, 15)), at(40, OnlyWriter)];
        assert_eq!(times(complete(1, 8), &promoted, 90), ["[11..=15, 40..=90]", "[11..=29, 40..=90]"]);
        assert_eq!(times(OnlyWriter, &[at(70, Incomplete), at(80, Incomplete)], 79), ["[11..=59]"; 2]);
    }
}
