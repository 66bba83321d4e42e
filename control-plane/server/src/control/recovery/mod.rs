//! Forced recovery of shards that have lost their quorum (`undb recover`).
//!
//! ```text
//! check that the named stores are silent -> inspect the replicas of shards without a leader -> decide (`decide.rs`)
//!   -> remove the lost stores from metadata -> force the best replica of each shard
//! ```
//! The rest is ordinary repair: the planner adopts the membership that the new leader reports, adds replicas, and destroys
//! the other survivors. Nothing else is recorded, so a call that was interrupted is simply repeated.
//!
//! ## Invariants
//! - The lost stores are removed before any replica is forced, so that they exit if they ever return.
//! - A shard is forced only if every replica that is not on a lost store has been inspected.

mod decide;

use super::execute::{authority, client};
use super::shared::{Control, again, no_store};
use decide::{Decision, Found, Inspected, Surveyed};
use futures::StreamExt;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;
use undb_meta::plan::View;
use undb_proto::v1::{self, ErrorCode, RecoveryOutcome, StoreState, meta_command::Op};
use undb_proto::wire_error;

const INSPECT_WITHIN: Duration = Duration::from_secs(3);
const FORCE_WITHIN: Duration = Duration::from_secs(5);
/// No replica is forced later than this after the start of a call, so that it answers before its caller gives up.
const START_WITHIN: Duration = Duration::from_secs(5);
const SHARDS_AT_ONCE: usize = 64;
/// How often the removal of a store is proposed while metadata changes.
const ATTEMPTS_MAX: usize = 8;

impl Control {
    /// Reports the shards that have lost their quorum, and recovers them if the request is confirmed.
    pub(super) async fn force_recovery(
        &self,
        request: v1::RecoverShardsRequest,
    ) -> Result<v1::RecoverShardsResponse, v1::Error> {
        let _one_at_a_time =
            self.0.recovering.try_lock().map_err(|_| again("another recovery is running"))?;
        let (epoch, started) = (self.owned().map_err(|(error, _)| error)?, Instant::now());
        if self.awaits_stores() {
            return Err(again("cluster control has just started, and is waiting for the stores to report"));
        }
        let named = BTreeSet::from_iter(request.lost_stores);
        let state = self.0.meta.state();
        let is_removed =
            |id: &u64| state.store(*id).is_some_and(|store| store.state() == StoreState::StoreRemoved);
        self.view(&state, |view| named.iter().try_for_each(|id| refuse_running(view, *id)))?;
        let shards = self.view(&state, |view| survey(view, |id| named.contains(&id) || is_removed(&id)));
        let inspections = futures::stream::iter(shards).map(|shard| self.inspect_shard(epoch, shard));
        let decisions = decide::decide(inspections.buffered(SHARDS_AT_ONCE).collect().await);
        // A replica that still hears a leader proves that a store which is silent here is running.
        if let Some(decision) = decisions.iter().find(|decision| decision.contradicts) {
            let v1::ShardRecovery { shard_id, store_id, .. } = decision.report;
            return Err(wire_error(
                ErrorCode::Conflict,
                format!(
                    "the replica of shard {shard_id} on store {store_id} is still in contact with a majority, so a \
                     store that is named as lost is running; stop it, or repair its connection to cluster control"
                ),
            ));
        }
        let is_needed = decisions.iter().any(|decision| decision.order.is_some());
        let removed_stores: Vec<u64> = named.into_iter().filter(|id| is_needed && !is_removed(id)).collect();
        if !request.confirmed {
            let shards = decisions.into_iter().map(|decision| decision.report).collect();
            return Ok(v1::RecoverShardsResponse { shards, removed_stores, error: None });
        }
        if let Some(table) = state.table_with_hole().filter(|_| !removed_stores.is_empty()) {
            let name = &table.name;
            let message = format!(
                "the lost stores may have the keys that table {name} is missing since metadata was rebuilt; if \
                 they are lost, first run `undb meta recover --config FILE --accept-data-loss {name}`"
            );
            return Err(wire_error(ErrorCode::Conflict, message));
        }
        for id in &removed_stores {
            self.remove_lost_store(epoch, *id).await?;
        }
        let planned = decisions.iter().filter(|decision| decision.order.is_some());
        self.announce_recovery(epoch, planned.map(|decision| decision.report.shard_id).collect()).await?;
        // The first shards are always started, so that every call makes progress however long the inspection took.
        let deadline = (started + START_WITHIN).max(Instant::now() + START_WITHIN / 5);
        let forced =
            futures::stream::iter(decisions).map(|decision| self.force_shard(epoch, decision, deadline));
        let shards = forced.buffered(SHARDS_AT_ONCE).collect().await;
        Ok(v1::RecoverShardsResponse { shards, removed_stores, error: None })
    }

    async fn inspect_shard(&self, epoch: u64, mut shard: Surveyed) -> Surveyed {
        let shard_id = shard.listed().shard_id;
        let unknown = shard.replicas.iter_mut().filter(|inspected| inspected.found == Found::Pending);
        let calls = unknown.map(|inspected| async move {
            let v1::Replica { replica_id, store_id, .. } = inspected.replica;
            let request = v1::ForceReplicaRequest { shard_id, replica_id, ..Default::default() };
            inspected.found = match self.call_replica(epoch, store_id, request, INSPECT_WITHIN).await {
                Ok(answer) => Found::Answered(Box::new(answer)),
                Err(error) if error.code() == ErrorCode::ShardNotFound => Found::Missing,
                Err(error) => Found::Unknown(error.message),
            };
        });
        futures::future::join_all(calls).await;
        shard
    }

    async fn force_shard(&self, epoch: u64, decision: Decision, deadline: Instant) -> v1::ShardRecovery {
        let Decision { mut report, order, .. } = decision;
        if order.is_none() || Instant::now() >= deadline {
            return report;
        }
        let v1::ShardRecovery { shard_id, store_id, replica_id, .. } = report;
        let request = v1::ForceReplicaRequest { shard_id, replica_id, order, authority: None };
        match self.call_replica(epoch, store_id, request, FORCE_WITHIN).await {
            Ok(_) => {
                tracing::warn!(
                    shard = shard_id,
                    store = store_id,
                    loss = report.message,
                    "shard recovered by force"
                );
                report.set_outcome(RecoveryOutcome::RecoveryDone);
            }
            Err(error) => {
                report.message = format!("{}; the last attempt failed: {}", report.message, error.message)
            }
        }
        report
    }

    async fn call_replica(
        &self,
        epoch: u64,
        store_id: u64,
        request: v1::ForceReplicaRequest,
        limit: Duration,
    ) -> Result<v1::ForceReplicaResponse, v1::Error> {
        let unavailable = |why: &str| wire_error(ErrorCode::Unavailable, why);
        let mut client = client(self, store_id).map_err(|error| unavailable(&error.to_string()))?;
        let request =
            v1::ForceReplicaRequest { authority: Some(authority(self, epoch, store_id)), ..request };
        let mut answer = match tokio::time::timeout(limit, client.force_replica(request)).await {
            Ok(Ok(answer)) => answer.into_inner(),
            Ok(Err(status)) => return Err(unavailable(status.message())),
            Err(_) => return Err(unavailable("the call timed out")),
        };
        answer.error.take().map_or(Ok(answer), Err)
    }

    /// Removes a store without asking the availability gate, which would refuse.
    async fn remove_lost_store(&self, epoch: u64, store_id: u64) -> Result<(), v1::Error> {
        for _ in 0..ATTEMPTS_MAX {
            let state = self.0.meta.state();
            self.view(&state, |view| refuse_running(view, store_id))?;
            let op = v1::SetStoreState {
                store_id,
                state: StoreState::StoreRemoved as i32,
                expected_revision: state.store(store_id).map_or(0, |store| store.revision),
                lost: Some(undb_meta::gate::granted(&state, self.now())),
                emptied: false,
            };
            match self.0.meta.propose(epoch, Op::SetStoreState(op)).await {
                Ok(_) => {
                    tracing::warn!(store = store_id, "store removed for a forced recovery");
                    return Ok(());
                }
                Err(error) if error.code() == ErrorCode::Conflict => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(again("metadata kept changing while the lost stores were removed; try again"))
    }
}

/// Refuses a store that does not exist, or that has not been silent for long enough to count as disconnected.
fn refuse_running(view: &View<'_>, id: u64) -> Result<(), v1::Error> {
    let store = view.state.store(id).ok_or_else(|| no_store(id))?;
    let (silent_ms, required_ms) = (view.silent_ms(id), view.settings.disconnected_ms);
    if store.state() == StoreState::StoreRemoved || silent_ms >= required_ms {
        return Ok(());
    }
    if view.is_fresh(id) {
        let message =
            format!("store {id} is running, so it is not lost; check the IDs with `undb get stores`");
        return Err(wire_error(ErrorCode::Conflict, message));
    }
    let message = format!(
        "store {id} has been silent for {} s, and must be silent for {} s before it can be declared lost; try \
         again then",
        silent_ms / 1000,
        required_ms.div_ceil(1000)
    );
    Err(wire_error(ErrorCode::Conflict, message))
}

/// Lists the shards that have no leader with a majority, by table and in key order.
fn survey(view: &View<'_>, is_lost: impl Fn(u64) -> bool) -> Vec<Surveyed> {
    let mut surveyed = Vec::new();
    for table in view.state.tables().filter(|table| !table.purging) {
        // The range that the nearest leader on the left serves, which metadata may not have adopted yet.
        let mut served_on_left = None;
        for record in view.table_shards(table.table_id) {
            let Some(shard) = record.shard.as_ref().filter(|_| !record.is_hole && !record.bootstrapping)
            else {
                continue;
            };
            if let Some(leader) = view.serving_leader(shard.shard_id) {
                served_on_left = leader.shard().cloned();
                continue;
            }
            let found = |store_id: u64| match (is_lost(store_id), view.is_fresh(store_id)) {
                (true, _) => Found::Lost,
                (false, true) => Found::Pending,
                (false, false) => Found::Unknown("it does not send heartbeats".into()),
            };
            let reports = view.observations.reports_of(shard.shard_id);
            surveyed.push(Surveyed {
                table: table.name.clone(),
                record: (*record).clone(),
                replicas: shard
                    .replicas
                    .iter()
                    .map(|r| Inspected { replica: *r, found: found(r.store_id) })
                    .collect(),
                committed_index: reports.map(|(_, report)| report.committed_index).max().unwrap_or(0),
                served_on_left: served_on_left.clone(),
            });
        }
    }
    surveyed
}
