//! Gives the reports of the roster to `cluster_time.rs`, for the answers to processes, the verdict and `undb clock accept`.

use super::cluster_time::{self, ClockReading, ClusterTime, LocalTimes};
use super::problem::span;
use crate::control::census::Census;
use crate::control::clocks;
use crate::control::shared::Control;
use undb_meta::destruction::is_superseded;
use undb_meta::plan::View;
use undb_proto::v1::{self, ErrorCode, StoreState};
use undb_proto::wire_error;
use undb_runtime::Clock;

impl Control {
    fn with_clocks<T>(&self, read: impl FnOnce(&mut ClusterTime, &[ClockReading<'_>], LocalTimes) -> T) -> T {
        let is_member =
            |store: &&v1::StoreRecord| store.state() != StoreState::StoreRemoved && !is_superseded(store);
        let store_count = self.0.meta.state().stores().filter(is_member).count();
        let roster = self.0.health.roster.lock();
        let (now, own_ms) = (self.now(), self.0.clock.now_ms());
        let local =
            LocalTimes { monotonic_ms: now.monotonic_ms, own_ms, metadata_ms: now.wall_ms, store_count };
        read(&mut self.0.health.time.lock(), &cluster_time::readings(&roster, local.monotonic_ms), local)
    }

    /// Returns the part of the answer to a report that tells the time.
    pub(super) fn time_response(&self) -> v1::ProcessReportResponse {
        let recent_ms = self.0.health.time.lock().recently_agreed_ms(self.monotonic_ms());
        if let Some(time_ms) = recent_ms {
            return v1::ProcessReportResponse { time_ms, is_time_agreed: true, ..Default::default() };
        }
        self.with_clocks(|time, readings, local| {
            let agreed_ms = time.vote(readings, local);
            let time_ms = agreed_ms.unwrap_or(local.own_ms.max(local.metadata_ms));
            v1::ProcessReportResponse { time_ms, is_time_agreed: agreed_ms.is_some(), ..Default::default() }
        })
    }

    /// Returns the problems of wrong clocks, and of shards that are ahead.
    pub(super) fn clock_problems(&self, view: &View<'_>, census: &mut Census) -> Vec<v1::HealthProblem> {
        census.update(view);
        let (now_ms, mut problems) = self.with_clocks(|time, readings, local| {
            let now_ms = time.reference_ms(readings, local);
            (now_ms, cluster_time::problems(readings, now_ms, local.store_count))
        });
        problems.extend(clocks::ahead_problem(census, now_ms));
        problems
    }

    /// Makes the time of the wall clocks the cluster's time, and returns what that changes.
    pub(in crate::control) fn accept_wall_clocks(&self, dry_run: bool) -> Result<String, v1::Error> {
        self.with_clocks(|time, readings, local| {
            let Some(wall_ms) = cluster_time::wall_time_ms(readings, local.store_count) else {
                let message = "cannot accept the clocks: most stores and most control plane processes must be running, and \
                               their clocks must agree; `undb status` names the others";
                return Err(wire_error(ErrorCode::Conflict, message));
            };
            let (now_ms, is_agreed) = (time.reference_ms(readings, local), time.agreed_ms(readings, local).is_some());
            if is_agreed && Clock::agree(wall_ms, now_ms) {
                return Ok("the cluster's time already agrees with the clocks".into());
            }
            let step = span(wall_ms.abs_diff(now_ms).saturating_add(500));
            if !dry_run {
                tracing::warn!(from_ms = now_ms, to_ms = wall_ms, "an administrator has accepted a jump of the clocks");
                time.accept(wall_ms, local.monotonic_ms);
            }
            let verb = if dry_run { "would move" } else { "moves" };
            Ok(match wall_ms > now_ms {
                true => format!("the cluster's time {verb} forward by {step}; records that are due by then expire"),
                false => format!("the cluster's time {verb} back by {step}; shards that were written stay ahead of it"),
            })
        })
    }
}
