//! Shards that are ahead of the time, and the requests of `undb clock` (docs/internals/clocks.md).
//!
//! ## Shards that are ahead
//!
//! - A transaction, a cut or a write in causal order is refused if it would move a shard more than 15 seconds beyond both the
//!   present and the shard's own clock.
//! - Shards that are ahead are not merged.
//! - A link does not report a stored watermark that is in the future.
//! - `undb backup follow` marks the times up to a future stamp as a gap, and also those that a forward correction skips.

use super::census::Census;
use super::health::problem::{Cause, some_of, span};
use super::shared::Control;
use serde::Deserialize;
use undb_meta::plan::View;
use undb_proto::v1::{self, ErrorCode, meta_command::Op};
use undb_proto::wire_error;
use undb_types::{SHARD_AHEAD_MS_MAX, STAMP_MAX, first_stamp_at, stamp_time_ms};

/// A shard that is ahead only counts its stamps up. This covers the writes that it takes after its last report.
const FLOOR_MARGIN_MS: u64 = 2_000;

/// The highest clocks that the replicas of a table have reported.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct ShardClocks {
    /// The replicated time, by which records expire.
    time_ms: u64,
    stamp: u64,
    /// The shard whose time or stamp is the latest.
    shard_id: u64,
}

impl ShardClocks {
    /// It includes the last reports of silent stores, because these clocks never go back.
    pub fn of(view: &View<'_>, table_id: u64) -> Self {
        let mut highest = Self::default();
        for shard in view.table_shards(table_id).iter().flat_map(|record| &record.shard) {
            for (_, report) in view.observations.reports_of(shard.shard_id) {
                highest.add(Self { time_ms: report.time_ms, stamp: report.stamp, shard_id: shard.shard_id });
            }
        }
        highest
    }

    fn add(&mut self, other: Self) {
        if other.latest_ms() > self.latest_ms() {
            self.shard_id = other.shard_id;
        }
        (self.time_ms, self.stamp) = (self.time_ms.max(other.time_ms), self.stamp.max(other.stamp));
    }

    fn latest_ms(&self) -> u64 {
        self.time_ms.max(stamp_time_ms(self.stamp))
    }
}

/// Returns what the next table with this table's name must exceed, in addition to the time.
pub(super) fn version_floor(view: &View<'_>, table_id: u64) -> u64 {
    let stamp = ShardClocks::of(view, table_id).stamp.clamp(1, STAMP_MAX);
    let is_ahead = stamp_time_ms(stamp) > view.clock_ms();
    if is_ahead { stamp + first_stamp_at(FLOOR_MARGIN_MS) } else { stamp }
}

/// Returns one problem for all tables that have a shard ahead of the cluster's time.
pub(super) fn ahead_problem(census: &Census, now_ms: u64) -> Option<v1::HealthProblem> {
    let tables = census.tables.values().map(|table| (table.usage.name.as_str(), table.clocks));
    describe_ahead(tables.collect(), now_ms)
}

fn describe_ahead(mut tables: Vec<(&str, ShardClocks)>, now_ms: u64) -> Option<v1::HealthProblem> {
    let limit_ms = now_ms.saturating_add(SHARD_AHEAD_MS_MAX);
    tables.retain(|(_, clocks)| clocks.latest_ms() > limit_ms);
    let (_, furthest) = tables.iter().max_by_key(|(_, clocks)| clocks.latest_ms())?;
    let expires_late = tables.iter().any(|(_, clocks)| clocks.time_ms > limit_ms);
    let message = format!(
        "a wrong clock has left shards of {} ahead of the time (shard {} by {}), so {}transactions with other shards \
         are refused, and these times cannot be restored; wait until the time has caught up, or copy the data as \
         docs/operate/runbooks/wrong-clock.md describes",
        some_of("table", tables.iter().map(|(name, _)| name)),
        furthest.shard_id,
        span(furthest.latest_ms() - now_ms),
        if expires_late { "new records expire late, " } else { "" },
    );
    Some(Cause::Clock.problem("shards ahead", message))
}

#[derive(Deserialize)]
#[serde(tag = "kind")]
enum ClockRequest {
    ClockCorrection,
    VersionReset { metadata: Named },
}

#[derive(Deserialize)]
struct Named {
    name: String,
}

impl Control {
    /// Returns `None` if the object is neither a `ClockCorrection` nor a `VersionReset`.
    pub(super) async fn apply_clock_request(
        &self,
        epoch: u64,
        request: &v1::ApplyRequest,
    ) -> Option<Result<String, v1::Error>> {
        Some(match serde_json::from_str(&request.object_json).ok()? {
            ClockRequest::ClockCorrection => self.accept_wall_clocks(request.dry_run),
            ClockRequest::VersionReset { .. } if request.dry_run => {
                Err(wire_error(ErrorCode::NotSupported, "resetting versions has no dry run"))
            }
            ClockRequest::VersionReset { metadata: Named { name } } => {
                let done = format!(
                    "the next table {name} takes its versions from the present time; its fencing tokens can be lower \
                     than earlier ones"
                );
                let reset = self.0.meta.propose(epoch, Op::ResetVersions(v1::ResetVersions { name })).await;
                reset.map(|_| done).map_err(v1::Error::from)
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_whose_time_or_stamps_are_ahead_are_reported_until_the_time_has_caught_up() {
        const NOW: u64 = 1_700_000_000_000;
        const LATER: u64 = NOW + 8 * 3_600_000;
        let clocks = |time_ms, stamp, shard_id| ShardClocks { time_ms, stamp, shard_id };
        let mut expiring = clocks(NOW, 1, 4);
        expiring.add(clocks(LATER, 1, 5));
        let (fine, stamped) =
            (clocks(NOW + 3_000, first_stamp_at(NOW), 3), clocks(NOW, first_stamp_at(LATER), 6));
        let message = |tables, now_ms| describe_ahead(tables, now_ms).map(|problem| problem.message);

        let found = message(vec![("a", fine), ("b", expiring)], NOW).expect("a problem");
        assert!(
            found.contains("table b ahead of the time (shard 5 by 8 h), so new records expire late"),
            "{found}"
        );
        let found = message(vec![("c", stamped)], NOW).expect("a problem");
        assert!(found.contains("table c ahead of the time (shard 6 by 8 h), so transactions"), "{found}");
        assert_eq!(message(vec![("a", fine), ("b", expiring), ("c", stamped)], LATER), None);
    }
}
