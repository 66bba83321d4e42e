//! One store's part in the rounds that open a snapshot. Each step covers all shards of the snapshot that the store leads.

use super::views::{PinnedView, PinnedViews};
use crate::admission::budget::{Budget, Permit};
use crate::common::lifecycle::Lifecycle;
use crate::protocol::Answer;
use crate::protocol::route::Route;
use crate::protocol::wire::{busy, reshaping};
use crate::replica::load::LoadMonitor;
use crate::replica::read::stale::Freshness;
use crate::replica::read::{pass, require_leader, tick};
use crate::replica::registry::ReplicaRegistry;
use crate::replica::router::{ReplicaRouter, Target};
use crate::replica::site::check_read;
use crate::replica::{Open, Replica, restore_fence};
use foldhash::HashMap;
use futures::future::{join_all, try_join_all};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};
use undb_engine::command::{AttemptId, Commit, LockId};
use undb_engine::shard::{PinError, ShardPin};
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::snapshot_step::Kind;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_raft::{ApplyHold, Host};
use undb_types::KeyRange;

/// No hold lasts longer, whatever its coordinator asks for.
pub(super) const HOLD_MAX: Duration = Duration::from_millis(400);
/// Pins whose coordinator has sent no Release are dropped after this time.
const RELEASED_WITHIN: Duration = Duration::from_secs(10);

/// A shard that this store leads, and the keys that the snapshot needs of it.
struct Led {
    replica: Arc<Replica>,
    open: Arc<Open>,
    table_id: u64,
    range: KeyRange,
}

/// A shard between Hold and Release.
struct Pinned {
    led: Led,
    pin: ShardPin,
    /// Pays for the locks of a shard that gets a view. A home has none.
    memory: Option<Permit>,
}

/// What one Hold has done.
pub struct Held {
    shards: Vec<Pinned>,
    holds: Vec<ApplyHold>,
    /// Stops the timer that would end the holds and drop the pins.
    _timer: DropGuard,
}

/// Serves the steps of a coordinator.
pub struct SnapshotParticipant {
    pub lifecycle: Arc<Lifecycle>,
    pub host: Host,
    pub replicas: Arc<ReplicaRegistry>,
    pub router: Arc<ReplicaRouter>,
    pub load: Arc<LoadMonitor>,
    pub views: Arc<PinnedViews>,
    /// The part of the memory for requests that the locks of views may take.
    pub memory: Budget,
    /// By view id. Only the locks of apply gates are taken under it.
    pub held: Mutex<HashMap<u64, Vec<Held>>>,
}

impl SnapshotParticipant {
    /// Serves a step. What is wrong with single shards is reported in the response's refusals.
    pub async fn serve_step(
        self: &Arc<Self>,
        step: v1::SnapshotStep,
        deadline: Instant,
    ) -> Answer<v1::SnapshotResponse> {
        match step.kind() {
            Kind::Ready => return self.ready(&step.shards, deadline).await,
            Kind::Hold | Kind::HoldHomes => return self.hold(&step).await,
            Kind::Release => self.release(&step, deadline).await?,
            // The response names the view if it was read recently.
            Kind::Extend => {
                let view_id = if self.views.extend(step.view_id)? { step.view_id } else { 0 };
                return Ok(v1::SnapshotResponse { view_id, ..Default::default() });
            }
            Kind::Discard => {
                let _held = self.held.lock().remove(&step.view_id);
                self.views.discard(step.view_id);
            }
            Kind::Unspecified => {
                return Err(wire_error(
                    ErrorCode::NotSupported,
                    "this store does not know that step of a snapshot",
                ));
            }
        }
        Ok(v1::SnapshotResponse::default())
    }

    /// Returns true if this store leads these shards, and a Hold needs no Ready before it.
    pub(super) fn is_ready(&self, shards: &[v1::SnapshotShard]) -> bool {
        let now_ms = self.host.now_ms();
        shards.iter().all(|shard| self.find(shard).and_then(|led| led.check_ready(Some(now_ms))).is_ok())
    }

    fn find(&self, shard: &v1::SnapshotShard) -> Answer<Led> {
        let (table_id, shard_id) = ids_of(shard);
        let range = KeyRange::from(shard.range.clone().unwrap_or_default());
        let Target { replica, shape, table_id: own_table_id, .. } = Target::find(&self.router, shard_id)?;
        if own_table_id != table_id || !shape.range.covers(&range) {
            return Err(self.replicas.epoch_error(table_id, &range));
        }
        if shape.is_frozen {
            return Err(self.replicas.frozen_error(&replica));
        }
        let open = replica.serving()?;
        require_leader(&open)?;
        Ok(Led { replica, open, table_id, range })
    }

    async fn ready(&self, shards: &[v1::SnapshotShard], deadline: Instant) -> Answer<v1::SnapshotResponse> {
        self.views.check_room(&shards.iter().map(|shard| ids_of(shard).0).collect())?;
        let now_ms = self.host.now_ms();
        let ready = |shard| async move {
            let Led { open, .. } = self.find(shard)?;
            pass(&open, Freshness::Now, deadline).await?;
            if open.machine.shard().needs_tick_at(now_ms) {
                tick(&open, deadline).await?;
            }
            match open.group.next_hold_at() {
                Some(at) if at < deadline => sleep_until(at).await,
                Some(at) => return Err(held_too_often(at)),
                None => {}
            }
            Ok(())
        };
        let results = join_all(shards.iter().map(ready)).await;
        let refusals =
            shards.iter().zip(results).filter_map(|(shard, result)| Some(refusal(shard, result.err()?)));
        Ok(v1::SnapshotResponse { refusals: refusals.collect(), ..Default::default() })
    }

    async fn hold(self: &Arc<Self>, step: &v1::SnapshotStep) -> Answer<v1::SnapshotResponse> {
        let gets_views = step.kind() == Kind::Hold;
        if gets_views {
            self.views.check_room(&step.shards.iter().map(|shard| ids_of(shard).0).collect())?;
        }
        let refused = |shard, error| {
            Ok(v1::SnapshotResponse { refusals: vec![refusal(shard, error)], ..Default::default() })
        };
        let tick_ms = (gets_views && !step.is_ready).then(|| self.host.now_ms());
        let mut shards = Vec::with_capacity(step.shards.len());
        for shard in &step.shards {
            match self.find(shard).and_then(|led| self.admit(led, gets_views, tick_ms)) {
                Ok(led) => shards.push(led),
                Err(error) => return refused(shard, error),
            }
        }
        let ends = Instant::now() + Duration::from_millis(step.hold_ms.into()).min(HOLD_MAX);
        let holds: Vec<_> = shards.iter().map(|led| led.open.group.hold_applies()).collect();
        let (mut pinned, mut response) = (Vec::with_capacity(shards.len()), v1::SnapshotResponse::default());
        for ((led, hold), shard) in shards.into_iter().zip(&holds).zip(&step.shards) {
            // If an entry takes too long, the pin fails.
            let _is_settled = timeout_at(ends, hold.settled()).await;
            match self.pin(led, gets_views) {
                Ok(one) => {
                    one.report(&mut response);
                    pinned.push(one);
                }
                Err(error) => return refused(shard, error),
            }
        }
        let timer = CancellationToken::new();
        let held = Held { shards: pinned, holds, _timer: timer.clone().drop_guard() };
        self.held.lock().entry(step.view_id).or_default().push(held);
        let ending = self.clone().end_holds_at(step.view_id, ends);
        self.lifecycle
            .tasks
            .spawn("snapshot hold", async move { timer.run_until_cancelled(ending).await.unwrap_or(()) });
        Ok(response)
    }

    /// Ends the holds of a coordinator that is late, and later drops the pins of one that is gone.
    async fn end_holds_at(self: Arc<Self>, view_id: u64, ends: Instant) {
        sleep_until(ends).await;
        self.held.lock().get_mut(&view_id).into_iter().flatten().for_each(|held| held.holds.clear());
        self.lifecycle.closing.run_until_cancelled(tokio::time::sleep(RELEASED_WITHIN)).await;
        let _held = self.held.lock().remove(&view_id);
    }

    /// Checks a shard before it is held, and charges one read for a view.
    fn admit(&self, led: Led, gets_view: bool, tick_ms: Option<u64>) -> Answer<Led> {
        led.check_ready(tick_ms)?;
        if gets_view {
            self.load.watch(&led.replica);
            led.replica.load.admit_pinned(&Op::Snapshot(v1::SnapshotRequest::default()))?.found(0);
        }
        Ok(led)
    }

    fn pin(&self, led: Led, gets_view: bool) -> Answer<Pinned> {
        let pin = led.open.machine.shard().pin().map_err(pin_error)?;
        if pin.shape.as_ref().is_some_and(|shape| !shape.serves_all(&led.range)) {
            return Err(reshaping());
        }
        if !gets_view {
            return Ok(Pinned { led, pin, memory: None });
        }
        if !pin.has_view() {
            return Err(pin_error(PinError::Unsupported));
        }
        check_read(&led.open, v1::Consistency::Linearizable, v1::SiteRule::Primary)?;
        restore_fence::check(&led.open, 0)?;
        let memory = match pin.locks().map(|lock| lock.bytes).sum() {
            0 => Some(self.memory.nothing()),
            bytes => self.memory.take(bytes),
        };
        let memory = memory.ok_or_else(|| busy("the store's request memory is all in use", 50))?;
        Ok(Pinned { led, pin, memory: Some(memory) })
    }

    async fn release(&self, step: &v1::SnapshotStep, deadline: Instant) -> Answer {
        let held = self.held.lock().remove(&step.view_id).ok_or_else(moved_on)?;
        let is_still = |one: &Pinned| one.led.open.machine.shard().is_still_at(&one.pin);
        let pinned = || held.iter().flat_map(|held| &held.shards);
        // The timer may have dropped the Hold before a late HoldHomes arrived.
        let has_lost_views = !step.shards.is_empty() && pinned().all(|one| one.memory.is_none());
        if has_lost_views || !pinned().all(is_still) {
            return Err(moved_on());
        }
        // This ends the holds, so writers do not wait for the barriers.
        let shards: Vec<Pinned> = held.into_iter().flat_map(|held| held.shards).collect();
        // IMPORTANT: the barrier follows the snapshot's moment. A deposed leader can be held, and applies nothing either.
        try_join_all(shards.iter().map(|one| pass(&one.led.open, Freshness::Now, deadline))).await?;
        if !shards.iter().all(|one| one.led.open.machine.shard().has_leadership_of(&one.pin)) {
            return Err(moved_on());
        }
        let decision = |part: &v1::CommittedPart| {
            Some((lock_id(part.id?), Commit { stamp: part.stamp, receipt: part.receipt }))
        };
        let decisions: HashMap<LockId, Commit> = step.committed.iter().filter_map(decision).collect();
        let mut views = HashMap::default();
        for Pinned { led: Led { replica, open, table_id, range, .. }, pin, memory } in shards {
            let Some(memory) = memory else { continue };
            let view = PinnedView {
                records: pin.resolve(|lock| decisions.get(&lock).copied()).map_err(pin_error)?,
                table_id,
                range,
                partitioning: replica.partitioning,
                replica: Arc::downgrade(&replica),
                load: replica.load.clone(),
                _memory: memory,
                had_key_fence: open.machine.key_fence.is_raised(),
            };
            views.insert(replica.id.shard.0, Arc::new(view));
        }
        if views.is_empty() { Ok(()) } else { self.views.insert(step.view_id, views) }
    }
}

impl Led {
    /// Refuses a shard that must not be held yet, or that has a record which expires by `tick_ms` without a tick.
    fn check_ready(&self, tick_ms: Option<u64>) -> Answer {
        if let Some(at) = self.open.group.next_hold_at() {
            return Err(held_too_often(at));
        }
        match tick_ms.is_some_and(|now_ms| self.open.machine.shard().needs_tick_at(now_ms)) {
            true => Err(busy("a shard must commit the time before it is pinned", 0)),
            false => Ok(()),
        }
    }
}

impl Pinned {
    /// Adds the shard's commit records, and the locks of a view, to the answer to Hold.
    fn report(&self, response: &mut v1::SnapshotResponse) {
        for record in &self.pin.commit_records {
            response.committed.extend(record.participants.iter().map(|participant| v1::CommittedPart {
                id: Some(part_id(LockId { attempt: record.attempt, part: participant.part })),
                receipt: participant.receipt,
                stamp: record.stamp,
            }));
        }
        response.locks.extend(self.pin.locks().filter(|_| self.memory.is_some()).map(|lock| v1::HeldLock {
            id: Some(part_id(lock.id)),
            home: Route::decode(lock.attempt.home.clone()).map(|route| route.address),
            anchor: lock.attempt.anchor.clone(),
        }));
    }
}

/// Returns the ids of a shard's table and of the shard.
pub(super) fn ids_of(shard: &v1::SnapshotShard) -> (u64, u64) {
    shard.address.as_ref().map_or((0, 0), |address| (address.table_id, address.shard_id))
}

fn part_id(lock: LockId) -> v1::PartId {
    v1::PartId { clock: lock.attempt.clock, nonce: lock.attempt.nonce, part: lock.part }
}

pub(super) fn lock_id(id: v1::PartId) -> LockId {
    LockId { attempt: AttemptId { clock: id.clock, nonce: id.nonce }, part: id.part }
}

fn refusal(shard: &v1::SnapshotShard, error: v1::Error) -> v1::ShardRefusal {
    v1::ShardRefusal { shard_id: ids_of(shard).1, error: Some(error) }
}

fn moved_on() -> v1::Error {
    busy(
        "a shard has changed while the snapshot was opened, because a store was slow or a leader has changed",
        0,
    )
}

fn held_too_often(until: Instant) -> v1::Error {
    let wait_ms = until.saturating_duration_since(Instant::now()).as_millis();
    busy("snapshots may delay a shard's writes for only a tenth of the time; open fewer", wait_ms as u32)
}

fn pin_error(error: PinError) -> v1::Error {
    match error {
        PinError::Busy => busy("a shard is applying a long entry", 0),
        PinError::Unsupported => wire_error(
            ErrorCode::NotSupported,
            "the engine sled cannot keep a snapshot; move the table to a StoreCluster with another engine",
        ),
        PinError::Shard(error) => wire_error(ErrorCode::Unavailable, error.to_string()),
    }
}
