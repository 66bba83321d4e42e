//! The time on which the processes of the cluster agree, and the clocks that differ from it (docs/internals/clocks.md). It is pure.
//!
//! ## Invariants
//! - A process that has just started cannot outvote one whose clock the cluster has confirmed.
//! - Proxies have no vote, because they need only the client token.
//! - Wall clocks that jump move the agreed time only when an administrator accepts the jump.
//!
//! ## The agreed time
//!
//! A process is *confirmed* once it has received an agreed time. Stores and the processes of the control plane vote. The
//! cluster's time is the first of these that exists:
//!
//! 1. The time that an administrator has accepted in the last 15 seconds.
//! 2. The median of the confirmed processes whose wall clocks agree with their time.
//! 3. The median of all confirmed processes.
//! 4. After a cold start, the time of most stores, if cluster control or metadata agrees with it.
//!
//! | The process receives | It then uses |
//! |---|---|
//! | An agreed time with which its wall clock agrees | Its wall clock. This is how the correction of one machine takes effect. |
//! | Another agreed time, and is not confirmed | That time. |
//! | Another agreed time, and is confirmed | Its own time. Cluster control alone cannot move a running store. |
//! | No agreed time, and is not confirmed | The earlier of its own time and that of the control plane. |

use super::problem::{Cause, some_of, span};
use super::roster::Roster;
use undb_proto::v1;
use undb_runtime::Clock;

/// Every process reports several times while an accepted time is announced.
const ANNOUNCE_MS: u64 = 15_000;
/// A vote reads the reports of all processes, so a large cluster must not hold one for each report.
const VOTE_LASTS_MS: u64 = 100;

/// The clocks of one responding process, extrapolated to the present.
#[derive(Clone, Copy)]
pub(super) struct ClockReading<'a> {
    report: &'a v1::ProcessReport,
    wall_ms: u64,
    time_ms: u64,
    is_confirmed: bool,
}

impl ClockReading<'_> {
    fn is_store(&self) -> bool {
        self.report.role == "store"
    }

    fn is_control_plane(&self) -> bool {
        matches!(self.report.role.as_str(), "meta" | "control" | "router" | "access")
    }

    fn name(&self) -> String {
        let v1::ProcessReport { role, id, host, address, .. } = self.report;
        match self.is_store() {
            true => format!("store {id} on {host}"),
            false => format!("{role} {address} on {host}"),
        }
    }
}

/// Returns the readings of the processes that respond. Those of older releases report no clock.
pub(super) fn readings(roster: &Roster, monotonic_ms: u64) -> Vec<ClockReading<'_>> {
    let readings = roster.responding_processes(monotonic_ms).filter_map(|process| {
        let (clock, age_ms) = (process.report.clock?, process.silent_ms(monotonic_ms));
        Some(ClockReading {
            report: &process.report,
            wall_ms: clock.wall_ms.saturating_add(age_ms),
            time_ms: clock.time_ms.saturating_add(age_ms),
            is_confirmed: clock.is_confirmed,
        })
    });
    readings.collect()
}

/// What cluster control knows apart from the readings.
#[derive(Clone, Copy)]
pub(super) struct LocalTimes {
    pub monotonic_ms: u64,
    pub own_ms: u64,
    pub metadata_ms: u64,
    /// The stores of the cluster, whether they respond or not.
    pub store_count: usize,
}

/// The state that outlasts one vote.
#[derive(Default)]
pub(super) struct ClusterTime {
    /// The time that an administrator has accepted, and the monotonic time of that moment.
    accepted: Option<(u64, u64)>,
    /// The same for the last vote that has agreed on a time.
    voted: Option<(u64, u64)>,
}

impl ClusterTime {
    /// Returns the agreed time, if there is one.
    pub fn agreed_ms(&self, readings: &[ClockReading<'_>], local: LocalTimes) -> Option<u64> {
        if let Some((time_ms, at_ms)) = self.accepted
            && local.monotonic_ms < at_ms + ANNOUNCE_MS
        {
            return Some(time_ms.saturating_add(local.monotonic_ms.saturating_sub(at_ms)));
        }
        let confirmed =
            || readings.iter().filter(|one| one.is_confirmed && (one.is_store() || one.is_control_plane()));
        // A machine that was paused sees its corrected wall clock as a jump, so clocks without one count first.
        let steady = confirmed().filter(|one| Clock::agree(one.wall_ms, one.time_ms));
        let after_cold_start = || {
            let stores = readings.iter().filter(|one| one.is_store()).map(|one| one.time_ms);
            majority(stores.collect(), local.store_count)
                .filter(|ms| Clock::agree(*ms, local.own_ms) || Clock::agree(*ms, local.metadata_ms))
        };
        median(steady.map(|one| one.time_ms).collect())
            .or_else(|| median(confirmed().map(|one| one.time_ms).collect()))
            .or_else(after_cold_start)
    }

    /// Like `agreed_ms`, and keeps the result for `recently_agreed_ms`.
    pub fn vote(&mut self, readings: &[ClockReading<'_>], local: LocalTimes) -> Option<u64> {
        self.voted = self.agreed_ms(readings, local).map(|time_ms| (time_ms, local.monotonic_ms));
        self.voted.map(|(time_ms, _)| time_ms)
    }

    /// Returns the agreed time without a vote, if there was one a moment ago.
    pub fn recently_agreed_ms(&self, monotonic_ms: u64) -> Option<u64> {
        let (time_ms, at_ms) = self.voted?;
        let age_ms = monotonic_ms.checked_sub(at_ms).filter(|age_ms| *age_ms < VOTE_LASTS_MS)?;
        Some(time_ms.saturating_add(age_ms))
    }

    /// Returns the time with which clocks and shards are compared.
    pub fn reference_ms(&self, readings: &[ClockReading<'_>], local: LocalTimes) -> u64 {
        let of_all = || median(readings.iter().map(|one| one.time_ms).collect());
        self.agreed_ms(readings, local).or_else(of_all).unwrap_or(local.own_ms)
    }

    /// Announces this time as the agreed one.
    pub fn accept(&mut self, time_ms: u64, monotonic_ms: u64) {
        (self.accepted, self.voted) = (Some((time_ms, monotonic_ms)), None);
    }
}

/// Returns the time that the wall clocks of most stores and of most control plane processes show, if they agree.
pub(super) fn wall_time_ms(readings: &[ClockReading<'_>], store_count: usize) -> Option<u64> {
    let stores: Vec<u64> = readings.iter().filter(|one| one.is_store()).map(|one| one.wall_ms).collect();
    let others: Vec<u64> =
        readings.iter().filter(|one| one.is_control_plane()).map(|one| one.wall_ms).collect();
    let other_count = others.len();
    let of_control_plane = majority(others, other_count)?;
    majority(stores, store_count).filter(|ms| Clock::agree(*ms, of_control_plane))
}

/// Returns one problem for the wall clocks that are ahead of `now_ms`, and one for those that are behind.
pub(super) fn problems(
    readings: &[ClockReading<'_>],
    now_ms: u64,
    store_count: usize,
) -> Vec<v1::HealthProblem> {
    let advice = match wall_time_ms(readings, store_count).is_some_and(|ms| !Clock::agree(ms, now_ms)) {
        true => "correct the clocks, or run `undb clock accept` if they are right",
        false => "synchronize the clocks of these machines",
    };
    let problem = |(is_ahead, direction): (bool, &str)| {
        let is_wrong = |one: &&ClockReading<'_>| {
            !Clock::agree(one.wall_ms, now_ms) && (one.wall_ms > now_ms) == is_ahead
        };
        let mut wrong: Vec<_> = readings.iter().filter(is_wrong).collect();
        wrong.sort_by_key(|one| !one.is_store());
        // Rounded, so that a clock that is set by a whole hour is not described as one of 59 minutes.
        let offset = span(wrong.iter().map(|one| one.wall_ms.abs_diff(now_ms)).max()?.saturating_add(500));
        let names = wrong.iter().map(|one| one.name());
        let subject = match wrong.len() {
            1 => format!("the clock of {} is", wrong[0].name()),
            _ => format!("the clocks of {} are up to", some_of("server", names)),
        };
        let message = format!("{subject} {offset} {direction} the cluster's time; {advice}");
        Some(Cause::Clock.problem(if is_ahead { "clocks ahead" } else { "clocks behind" }, message))
    };
    [(true, "ahead of"), (false, "behind")].into_iter().filter_map(problem).collect()
}

/// Of two middle times it returns the earlier, which expires nothing early.
fn median(mut times_ms: Vec<u64>) -> Option<u64> {
    let middle = times_ms.len().checked_sub(1)? / 2;
    Some(*times_ms.select_nth_unstable(middle).1)
}

/// Returns the median if more than half of `count` clocks agree with it.
fn majority(times_ms: Vec<u64>, count: usize) -> Option<u64> {
    let middle_ms = median(times_ms.clone())?;
    (2 * times_ms.iter().filter(|ms| Clock::agree(**ms, middle_ms)).count() > count).then_some(middle_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_700_000_000_000;
    const LATER: u64 = NOW + 3_600_000;
    const LOCAL: LocalTimes = LocalTimes { monotonic_ms: 0, own_ms: NOW, metadata_ms: NOW, store_count: 3 };

    #[test]
    fn a_vote_answers_the_reports_of_the_next_moment() {
        let (mut time, roster) = (ClusterTime::default(), roster(&[("store", 3, NOW, NOW, true)]));
        assert_eq!(time.vote(&readings(&roster, 0), LOCAL), Some(NOW));
        assert_eq!([40, VOTE_LASTS_MS].map(|ms| time.recently_agreed_ms(ms)), [Some(NOW + 40), None]);
        time.accept(LATER, 1);
        assert_eq!(time.recently_agreed_ms(2), None);
    }

    /// Each row is a role, its number of processes, their wall clock, their time, and whether that is confirmed.
    fn roster(rows: &[(&str, usize, u64, u64, bool)]) -> Roster {
        let (mut roster, mut id) = (Roster::default(), 0);
        for &(role, count, wall_ms, time_ms, is_confirmed) in rows {
            for _ in 0..count {
                id += 1;
                let clock = Some(v1::ProcessClock { wall_ms, time_ms, is_confirmed });
                let (role, host, address) = (role.into(), "h".into(), format!("h:{id}"));
                let report = v1::ProcessReport { role, host, address, id, clock, ..Default::default() };
                roster.add(report, 0).expect("a known role");
            }
        }
        roster
    }

    fn agreed(rows: &[(&str, usize, u64, u64, bool)]) -> Option<u64> {
        ClusterTime::default().agreed_ms(&readings(&roster(rows), 0), LOCAL)
    }

    #[test]
    fn jumps_restarts_and_proxies_do_not_move_the_agreed_time() {
        assert_eq!(agreed(&[("store", 3, LATER, NOW, true), ("meta", 3, LATER, NOW, true)]), Some(NOW));
        assert_eq!(agreed(&[("store", 3, LATER, LATER, false), ("control", 1, NOW, NOW, true)]), Some(NOW));
        assert_eq!(agreed(&[("store", 1, NOW, NOW, true), ("proxy", 9, LATER, LATER, true)]), Some(NOW));
    }

    #[test]
    fn a_clock_that_has_not_jumped_outvotes_a_paused_machine() {
        assert_eq!(agreed(&[("store", 1, LATER, LATER, true), ("meta", 3, LATER, NOW, true)]), Some(LATER));
    }

    #[test]
    fn after_a_cold_start_most_stores_must_agree_with_the_control_plane() {
        assert_eq!(agreed(&[("store", 1, NOW, NOW, false)]), None);
        assert_eq!(agreed(&[("store", 2, NOW, NOW, false), ("store", 1, LATER, LATER, false)]), Some(NOW));
        assert_eq!(agreed(&[("store", 3, LATER, LATER, false)]), None);
    }

    #[test]
    fn wrong_clocks_are_named_until_their_jump_is_accepted() {
        let messages = |roster: &Roster, time: &ClusterTime| -> Vec<String> {
            let readings = readings(roster, 0);
            let found = problems(&readings, time.reference_ms(&readings, LOCAL), 3);
            found.into_iter().map(|problem| problem.message).collect()
        };
        let mut time = ClusterTime::default();
        let one = roster(&[("store", 3, NOW, NOW, true), ("proxy", 1, NOW - 60_000, NOW, true)]);
        let expected = "the clock of proxy h:4 on h is 60 s behind the cluster's time; synchronize the clocks of these machines";
        assert_eq!(messages(&one, &time), [expected]);
        let stores_only = roster(&[("store", 3, LATER, NOW, true), ("control", 1, NOW, NOW, true)]);
        assert_eq!(wall_time_ms(&readings(&stores_only, 0), 3), None);

        let all = roster(&[("store", 3, LATER, NOW, true), ("control", 1, LATER, NOW, true)]);
        let found = messages(&all, &time);
        assert!(found[0].contains("60 min ahead of") && found[0].contains("undb clock accept"), "{found:?}");
        time.accept(wall_time_ms(&readings(&all, 0), 3).expect("the wall clocks agree"), 0);
        assert!(messages(&all, &time).is_empty());
    }
}
