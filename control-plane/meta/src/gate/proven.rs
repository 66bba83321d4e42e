//! That the stores of a lease are back, so that it may end.

use super::{BLOCKING_MAX, Blocking, Decision, Denial, Gate, Observations, Question, Reason, Settings};
use crate::State;
use crate::concerned::shards_on;
use crate::impairment::StoreConditions;
use crate::plan::Now;
use crate::state::shard_of;
use undb_proto::v1::{self, DisruptionPhase, Role};

/// How far the clocks of metadata and of the decider may differ.
const CLOCK_SKEW_MS: u64 = 2_000;

/// Are the stores of a lease that says CATCHING_UP up, with every voter on them caught up, by words that
/// were said after it said so? Older ones may be from before the stop.
pub fn proven_up(
    state: &State,
    observations: &Observations,
    settings: &Settings,
    now: Now,
    lease: &v1::DisruptionLease,
) -> Decision {
    let question = Question::stop(lease);
    let gate = Gate::new(state, observations, settings, now, &question);
    if lease.phase() != DisruptionPhase::CatchingUp {
        let refusal = format!("disruption lease {} is not in phase CATCHING_UP", lease.lease_id);
        return Decision::Denied(Denial { refusal, ..Denial::default() });
    }
    // The lease's time is of another clock.
    let phase_since_ms = lease.phase_since_ms.saturating_add(CLOCK_SKEW_MS);
    if now.wall_ms < phase_since_ms {
        let refusal = "the lease entered CATCHING_UP too recently".into();
        return Decision::Denied(Denial { refusal, ..Denial::default() });
    }
    // A decider that began later has heard nothing but later words.
    let after_ms = now.monotonic_ms.saturating_sub(now.wall_ms - phase_since_ms);
    let mut blocking: Vec<Blocking> = Vec::new();
    for record in shards_on(state, &question.stores).into_values() {
        let voters = shard_of(record).replicas.iter().filter(|r| r.role() == Role::Voter);
        let mut here = voters.filter(|r| question.stores.contains(&r.store_id));
        let back = here.try_for_each(|r| {
            gate.check_back(record, r, after_ms).map_err(|cause| gate.explain_lag(record, r.store_id, cause))
        });
        blocking.extend(back.err().map(|cause| gate.describe(record, cause)));
    }
    if blocking.is_empty() {
        return Decision::Granted(super::granted(state, now));
    }
    let blocking_count = blocking.len();
    blocking.truncate(BLOCKING_MAX);
    Decision::Denied(Denial { refusal: String::new(), blocking, blocking_count })
}

/// Those of its stores that are proven up each by itself, if there are any: they may leave the lease.
pub fn some_proven_up(
    state: &State,
    observations: &Observations,
    settings: &Settings,
    now: Now,
    lease: &v1::DisruptionLease,
) -> Option<(Vec<u64>, v1::GateDecision)> {
    let is_back = |id: &u64| {
        let alone = v1::DisruptionLease { stores: vec![*id], ..lease.clone() };
        state.replica_count(*id) > 0
            && matches!(proven_up(state, observations, settings, now, &alone), Decision::Granted(_))
    };
    let back: Vec<u64> = lease.stores.iter().copied().filter(is_back).collect();
    (!back.is_empty()).then(|| (back, super::granted(state, now)))
}

impl Gate<'_> {
    /// Names the disk or the link that keeps a replica from catching up, because waiting does not cure those.
    fn explain_lag(&self, record: &v1::ShardRecord, store_id: u64, cause: super::Cause) -> super::Cause {
        let leader = self.leader(record).ok().and_then(|led| led.report.store_id());
        match (cause, self.seen.impairment(store_id, leader, false)) {
            ((Reason::ReplicaLagging(_), since_ms), Some(impairment)) => {
                (Reason::Impaired(impairment), since_ms)
            }
            _ => cause,
        }
    }

    fn check_back(
        &self,
        record: &v1::ShardRecord,
        replica: &v1::Replica,
        after_ms: u64,
    ) -> Result<(), super::Cause> {
        let (store_id, replica_id) = (replica.store_id, replica.replica_id);
        self.check_serves(store_id, replica_id)?;
        if self.seen.store(store_id).is_none_or(|s| s.at_ms < after_ms) {
            return Err((Reason::StoreSilent(store_id), None));
        }
        let led = self.leader(record)?;
        // The older one of the leader's two reports: if even that is from after the return, both are.
        let before = led.seen.before.as_ref().map_or(0, |b| b.at_ms);
        if before < after_ms || led.report.stores.get(&replica_id) != Some(&store_id) {
            return Err((Reason::StaleObservation, Some(led.report.at_ms)));
        }
        if !self.caught_up(&led, replica_id) {
            let since = led.seen.behind_since.get(&replica_id).copied();
            return Err((Reason::ReplicaLagging(replica_id), since));
        }
        Ok(())
    }
}
