//! One attempt to open a snapshot, at the leader of its first shard. After a failure, the client makes the next attempt.
//!
//! ```text
//! Ready    finds the leaders; each passes its barrier, and commits a tick if a record is due
//! Hold     each leader stops applying, pins a view, and reports its locks and commit records; then the same for outside homes
//!          -- the snapshot's moment --
//! Release  each leader resumes, confirms that it had not moved and still leads, and overlays its committed locks
//! ```
//! A first attempt skips Ready if the coordinator's own shards do not need it. Writers wait only from Hold to Release.

use super::participant::{HOLD_MAX, SnapshotParticipant, ids_of, lock_id};
use crate::cluster::addresses::Addresses;
use crate::common::lifecycle::Lifecycle;
use crate::common::names::Names;
use crate::protocol::Answer;
use crate::service::transaction::peers::unexpected_response;
use crate::service::transaction::route::StepSender;
use foldhash::HashMap;
use futures::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::snapshot_request::Action;
use undb_proto::v1::snapshot_step::Kind;
use undb_proto::v1::{self, ErrorCode, SnapshotShard, SnapshotStep, kv_response};
use undb_proto::wire_error;
use undb_types::KeyRange;

/// The hold of a first attempt. It doubles with each further attempt.
const HOLD_FIRST: Duration = Duration::from_millis(50);
const DISCARDED_WITHIN: Duration = Duration::from_secs(1);

/// Shards by the store that is believed to lead them.
type ByStore = BTreeMap<u64, Vec<SnapshotShard>>;

/// Why an attempt has failed.
#[derive(Clone)]
pub(super) struct Failed {
    pub table_id: u64,
    pub error: v1::Error,
}

/// Sends the steps of snapshots to the stores.
pub struct SnapshotCoordinator {
    pub names: Arc<Names>,
    pub lifecycle: Arc<Lifecycle>,
    pub addresses: Arc<Addresses>,
    pub steps: Arc<StepSender>,
    pub participant: Arc<SnapshotParticipant>,
}

impl SnapshotCoordinator {
    /// Returns where the views are. The response lacks only its id.
    pub(super) async fn open(
        self: &Arc<Self>,
        opening: v1::OpenSnapshot,
        deadline: Instant,
    ) -> Result<v1::SnapshotResponse, Failed> {
        let mut leaders = by_store(opening.shards);
        let own = leaders.get(&self.names.store_id);
        let needs_ready = opening.attempt > 0 || !own.is_some_and(|own| self.participant.is_ready(own));
        if needs_ready {
            leaders = self.ready(leaders, deadline).await?;
        }
        let hold = HOLD_FIRST.saturating_mul(1 << opening.attempt.min(8)).min(HOLD_MAX);
        let step = SnapshotStep {
            view_id: rand::random(),
            hold_ms: hold.as_millis() as u32,
            is_ready: needs_ready,
            ..Default::default()
        };
        let mut homes = ByStore::new();
        if let Err(failed) = self.hold_and_release(&leaders, &mut homes, &step, deadline).await {
            self.discard(step.view_id, leaders.into_keys().chain(homes.into_keys()).collect());
            return Err(failed);
        }
        let location = |store_id: &u64| v1::StoreLocation {
            store_id: *store_id,
            address: self.addresses.member(&self.names, *store_id).address,
        };
        let stores = leaders.keys().map(location).collect();
        let mut shards: Vec<_> = leaders.into_values().flatten().collect();
        shards
            .iter_mut()
            .flat_map(|shard| &mut shard.address)
            .for_each(|address| address.store_ids.truncate(1));
        Ok(v1::SnapshotResponse { view_id: step.view_id, shards, stores, ..Default::default() })
    }

    /// Returns the shards by their confirmed leaders. Each store of a shard is tried at most once.
    async fn ready(&self, mut left: ByStore, deadline: Instant) -> Result<ByStore, Failed> {
        let (mut ready, mut tried) = (Vec::new(), HashMap::<u64, Vec<u64>>::default());
        while !left.is_empty() {
            let answers = self.ask_each(&left, Kind::Ready, &SnapshotStep::default(), deadline).await;
            let mut again = Vec::new();
            for ((store_id, shards), answer) in left.into_iter().zip(answers) {
                let refusals = answer.as_ref().map_or(&[][..], |response| &response.refusals);
                let errors: HashMap<_, _> = refusals.iter().map(|one| (one.shard_id, &one.error)).collect();
                for mut shard in shards {
                    let (table_id, shard_id) = ids_of(&shard);
                    let Some(error) = answer.as_ref().err().or_else(|| errors.get(&shard_id)?.as_ref())
                    else {
                        ready.push(shard);
                        continue;
                    };
                    let tried = tried.entry(shard_id).or_default();
                    tried.push(store_id);
                    if !try_elsewhere(&mut shard, error, tried) || Instant::now() >= deadline {
                        return Err(Failed { table_id, error: error.clone() });
                    }
                    again.push(shard);
                }
            }
            left = by_store(again);
        }
        Ok(by_store(ready))
    }

    /// Notes in `homes` which further stores it has held.
    async fn hold_and_release(
        &self,
        leaders: &ByStore,
        homes: &mut ByStore,
        step: &SnapshotStep,
        deadline: Instant,
    ) -> Result<(), Failed> {
        let held = all_accepted(leaders, self.ask_each(leaders, Kind::Hold, step, deadline).await)?;
        *homes = by_store(outside_homes(leaders, held.iter().flat_map(|response| &response.locks)));
        let held_homes = all_accepted(homes, self.ask_each(homes, Kind::HoldHomes, step, deadline).await);
        let held_homes = held_homes.map_err(|failed| unreachable_home(leaders, failed))?;
        let committed = held.iter().chain(&held_homes).flat_map(|response| &response.committed);
        let committed: HashMap<_, _> =
            committed.filter_map(|part| Some((lock_id(part.id?), *part))).collect();
        let mut decisions: BTreeMap<u64, Vec<_>> =
            homes.keys().map(|store_id| (*store_id, Vec::new())).collect();
        for (store_id, response) in leaders.keys().zip(&held) {
            let decided = response.locks.iter().filter_map(|lock| committed.get(&lock_id(lock.id?)).copied());
            decisions.insert(*store_id, decided.collect());
        }
        let release = |(store_id, committed)| async move {
            // One shard of the store's Hold tells it that it must have views.
            let shards = leaders.get(&store_id).map(|shards| shards[..1].to_vec()).unwrap_or_default();
            let release = SnapshotStep { kind: Kind::Release.into(), committed, shards, ..step.clone() };
            self.ask(store_id, Action::Step(release), deadline).await.map_err(|error| {
                match leaders.get(&store_id) {
                    Some(shards) => Failed { table_id: ids_of(&shards[0]).0, error },
                    None => unreachable_home(leaders, Failed { table_id: 0, error }),
                }
            })
        };
        join_all(decisions.into_iter().map(release))
            .await
            .into_iter()
            .try_for_each(|released| released.map(drop))
    }

    /// Drops the views and holds at these stores, without waiting. A store that misses this does so when their time is over.
    pub(super) fn discard(self: &Arc<Self>, view_id: u64, store_ids: Vec<u64>) {
        let coordinator = self.clone();
        self.lifecycle.spawn_until_closing("discard snapshot", async move {
            let _is_done =
                coordinator.tell(Kind::Discard, view_id, &store_ids, Instant::now() + DISCARDED_WITHIN).await;
        });
    }

    /// Sends a step without shards to some stores, and returns their answers.
    pub(super) async fn tell(
        &self,
        kind: Kind,
        view_id: u64,
        store_ids: &[u64],
        deadline: Instant,
    ) -> Vec<Answer<v1::SnapshotResponse>> {
        let step = || Action::Step(SnapshotStep { kind: kind.into(), view_id, ..Default::default() });
        join_all(store_ids.iter().map(|store_id| self.ask(*store_id, step(), deadline))).await
    }

    /// Returns the answers in the order of the stores.
    async fn ask_each(
        &self,
        stores: &ByStore,
        kind: Kind,
        step: &SnapshotStep,
        deadline: Instant,
    ) -> Vec<Answer<v1::SnapshotResponse>> {
        let ask = |(store_id, shards): (&u64, &Vec<SnapshotShard>)| {
            let step = SnapshotStep { kind: kind.into(), shards: shards.clone(), ..step.clone() };
            self.ask(*store_id, Action::Step(step), deadline)
        };
        join_all(stores.iter().map(ask)).await
    }

    /// Sends a request to a store. Only a step may be sent to this store itself.
    pub(super) async fn ask(
        &self,
        store_id: u64,
        action: Action,
        deadline: Instant,
    ) -> Answer<v1::SnapshotResponse> {
        let action = match action {
            Action::Step(step) if store_id == self.names.store_id => {
                return self.participant.serve_step(step, deadline).await;
            }
            action => Some(action),
        };
        let header = v1::Header {
            cluster_id: self.names.cluster_id.clone(),
            store_id,
            // The store's own answer says more than a timeout here.
            deadline_ms: (deadline.saturating_duration_since(Instant::now()).as_millis() as u32 / 8 * 7)
                .max(1),
            ..Default::default()
        };
        match self.steps.call_store(header, Op::Snapshot(v1::SnapshotRequest { action }), deadline).await {
            Ok(kv_response::Result::Snapshot(response)) => Ok(response),
            Ok(_) => Err(unexpected_response(store_id)),
            Err(error) => Err(error),
        }
    }
}

fn by_store(shards: Vec<SnapshotShard>) -> ByStore {
    let mut stores = ByStore::new();
    for shard in shards {
        let leader = shard.address.as_ref().and_then(|address| address.store_ids.first().copied());
        stores.entry(leader.unwrap_or(0)).or_default().push(shard);
    }
    stores
}

/// Makes the next store of a shard its first. Returns false if another store would not help, or none is left.
fn try_elsewhere(shard: &mut SnapshotShard, error: &v1::Error, tried: &[u64]) -> bool {
    use ErrorCode::{NotLeader, ShardNotFound, StoreMismatch, Unavailable};
    let Some(address) = &mut shard.address else { return false };
    address.store_ids.insert(0, error.leader_store_id);
    address.store_ids.retain(|id| *id != 0 && !tried.contains(id));
    matches!(error.code(), NotLeader | ShardNotFound | StoreMismatch | Unavailable)
        && !address.store_ids.is_empty()
}

/// Returns the responses if every store has accepted all its shards.
fn all_accepted(
    stores: &ByStore,
    answers: Vec<Answer<v1::SnapshotResponse>>,
) -> Result<Vec<v1::SnapshotResponse>, Failed> {
    let accepted = |(shards, answer): (&Vec<SnapshotShard>, Answer<v1::SnapshotResponse>)| {
        let mut response = answer.map_err(|error| Failed { table_id: ids_of(&shards[0]).0, error })?;
        let Some(refusal) = response.refusals.pop() else { return Ok(response) };
        let ids = shards.iter().map(ids_of).find(|(_, shard_id)| *shard_id == refusal.shard_id);
        Err(Failed {
            table_id: ids.map_or(0, |(table_id, _)| table_id),
            error: refusal.error.unwrap_or_default(),
        })
    };
    stores.values().zip(answers).map(accepted).collect()
}

/// Returns the homes of the locks whose anchors no shard of the snapshot has. Each comes once, with a range that has all its anchors.
fn outside_homes<'a>(held: &ByStore, locks: impl Iterator<Item = &'a v1::HeldLock>) -> Vec<SnapshotShard> {
    let mut locks = locks.peekable();
    if locks.peek().is_none() {
        return Vec::new();
    }
    let range_of = |shard: &SnapshotShard| {
        let range = KeyRange::from(shard.range.clone().unwrap_or_default());
        ((ids_of(shard).0, range.start.clone()), range)
    };
    let covered: BTreeMap<_, _> = held.values().flatten().map(range_of).collect();
    let mut homes = BTreeMap::<u64, (v1::ShardAddress, KeyRange)>::new();
    for v1::HeldLock { home, anchor, .. } in locks {
        let home = home.clone().unwrap_or_default();
        let before = covered.range(..=(home.table_id, anchor.clone())).next_back();
        if !before.is_some_and(|((table_id, _), range)| *table_id == home.table_id && range.contains(anchor))
        {
            let own = KeyRange { start: anchor.clone(), end: [&anchor[..], &[0]].concat().into() };
            let (_, range) = homes.entry(home.shard_id).or_insert((home, own.clone()));
            *range =
                KeyRange { start: own.start.min(range.start.clone()), end: own.end.max(range.end.clone()) };
        }
    }
    let shard = |(address, range): (_, KeyRange)| SnapshotShard {
        address: Some(address),
        range: Some(range.into()),
        ..Default::default()
    };
    homes.into_values().map(shard).collect()
}

/// The client knows nothing of the home's table. It tries again, because the lock will be resolved.
fn unreachable_home(leaders: &ByStore, failed: Failed) -> Failed {
    let message =
        format!("the shard that decides an unfinished transaction cannot be held: {}", failed.error.message);
    let table_id = leaders.values().flatten().next().map_or(0, |shard| ids_of(shard).0);
    Failed { table_id, error: wire_error(ErrorCode::ServerBusy, message) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(table_id: u64) -> Option<v1::ShardAddress> {
        Some(v1::ShardAddress { table_id, shard_id: 6 + table_id, epoch: None, store_ids: vec![1, 2, 3] })
    }

    #[test]
    fn a_home_is_outside_unless_a_held_range_of_its_table_has_the_anchor() {
        let range = Some(v1::KeyRange { start: "c".into(), end: "m".into() });
        let held = by_store(vec![SnapshotShard { address: address(1), range, ..Default::default() }]);
        let locks = [(1, "c"), (1, "l"), (1, "b"), (1, "m"), (2, "d"), (2, "d")].map(|(table_id, anchor)| {
            v1::HeldLock { id: None, home: address(table_id), anchor: anchor.into() }
        });
        let homes = outside_homes(&held, locks.iter());
        let found: Vec<_> = homes.iter().map(|home| (ids_of(home).0, home.range.clone())).collect();
        let range = |start: &'static str, end: &'static str| {
            Some(v1::KeyRange { start: start.into(), end: end.into() })
        };
        assert_eq!(found, [(1, range("b", "m\0")), (2, range("d", "d\0"))]);
        assert!(outside_homes(&held, locks[..2].iter()).is_empty());
    }

    #[test]
    fn the_named_leader_is_tried_next_and_no_store_twice() {
        let mut shard = SnapshotShard { address: address(1), ..Default::default() };
        let hint = |leader_store_id| v1::Error { leader_store_id, ..wire_error(ErrorCode::NotLeader, "") };
        assert!(try_elsewhere(&mut shard, &hint(3), &[1]));
        assert_eq!(shard.address.as_ref().expect("an address").store_ids[0], 3);
        assert!(try_elsewhere(&mut shard, &hint(1), &[1, 3]));
        assert_eq!(shard.address.as_ref().expect("an address").store_ids, [2]);
        assert!(!try_elsewhere(&mut shard, &hint(0), &[1, 3, 2]));
    }
}
