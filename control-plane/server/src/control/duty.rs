//! What this process works on: as the holder of the control lease, as a worker with partitions, or both.
//!
//! The holder answers people, registers stores, keeps the gate and writes down what concerns stores. Shards and tables are
//! planned by the worker of their partition, or by the holder while there are no workers (`undb_meta`, `apply/workers.rs`).
//! Being a worker costs one proposal in a third of `lease_ttl_ms`.
//!
//! A worker that is out of touch with the stores stops asking, and its partitions go to the others. That is safe also where the
//! stores are to blame: the holder can do everything, and gives up its lease only as `takeover` describes.

use super::execute::{authority, client};
use super::shared::Control;
use crate::error::CallError;
use futures::future::join_all;
use std::time::Duration;
use tokio::time::Instant;
use undb_meta::destruction::is_superseded;
use undb_meta::plan::View;
use undb_proto::v1::{self, meta_command::Op};

/// Stores that a worker calls with each renewal, to see that it can.
const CALLED_MAX: usize = 3;
/// A worker that has given up tries again after so many times `disconnected_ms`. Each try holds its tables up.
const REST_TIMES: u32 = 30;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Duty {
    /// The epoch of the control lease, whoever holds it.
    pub lease: u64,
    pub share: v1::Share,
    pub is_holder: bool,
}

impl Control {
    /// None: it stands by.
    pub(super) fn duty(&self) -> Option<Duty> {
        let (state, owner) = (self.0.meta.state(), self.0.lease.owner());
        let share = state.share_of(owner);
        let is_named = state.control_lease().owner == owner;
        if let Some(lease) = self.0.lease.held().filter(|_| is_named) {
            return Some(Duty { lease, share, is_holder: true });
        }
        let works = !is_named && share.partitions != 0 && Instant::now() < *self.0.worker_until.lock();
        works.then(|| Duty { lease: state.control_lease().epoch, share, is_holder: false })
    }

    /// The same process, whose orders are fenced once a partition of this share has changed hands.
    pub(super) fn planning_for(&self, share: v1::Share) -> Self {
        Self(self.0.clone(), Some(share))
    }

    /// The share that its orders name.
    pub(super) fn share(&self) -> Option<v1::Share> {
        self.1
    }

    /// Proposes what was planned.
    pub(super) async fn propose(&self, lease: u64, op: Op) -> Result<v1::MetaResult, CallError> {
        self.0.meta.propose_for(lease, self.1, op).await
    }
}

/// Asks to be a worker, and to stay one; never returns.
pub(super) async fn keep(control: Control) {
    let (lease, ttl_ms) = (&control.0.lease, control.0.tuning.lease_ttl_ms);
    let ttl = Duration::from_millis(ttl_ms);
    let disconnected_ms = control.0.tuning.disconnected_ms;
    // In rounds, not by the clock: while metadata is away there are none, and stores are refused.
    let (mut bad_rounds, bad_rounds_max) = (0, (disconnected_ms / (ttl_ms / 3)).max(3));
    for round in 0..usize::MAX {
        let op = v1::KeepWorker { owner: lease.owner().into(), address: lease.address().into(), ttl_ms };
        let asked = Instant::now();
        match control.0.meta.propose(0, Op::KeepWorker(op)).await {
            Ok(_) => *control.0.worker_until.lock() = asked + ttl,
            Err(error) => tracing::debug!(%error, "no worker now"),
        }
        let (problem, ()) = tokio::join!(out_of_touch(&control, round, ttl / 3), tokio::time::sleep(ttl / 3));
        bad_rounds = if problem.is_some() { bad_rounds + 1 } else { 0 };
        if let Some(problem) = problem.filter(|_| bad_rounds >= bad_rounds_max) {
            tracing::error!(
                problem,
                address = lease.address(),
                "this worker released its control partitions"
            );
            tokio::time::sleep(Duration::from_millis(disconnected_ms).saturating_mul(REST_TIMES)).await;
            bad_rounds = 0;
        }
    }
}

/// Why this worker can do nothing for its partitions, if so.
async fn out_of_touch(control: &Control, round: usize, within: Duration) -> Option<&'static str> {
    let duty = control.duty().filter(|duty| !duty.is_holder)?;
    let (heard, expected) = control.planning_for(duty.share).view(&control.0.meta.state(), heard_stores);
    if heard.len() * 2 < expected {
        return Some("most stores cannot reach this worker; check its `advertise` setting and the network");
    }
    cannot_call(control, duty.lease, &heard, round, within).await.then_some(
        "this worker cannot reach any store; check the stores' `advertise` settings and the network",
    )
}

/// Calls a few of the stores, which differ from round to round. Returns true if there are any, and none of them answers.
pub(super) async fn cannot_call(
    control: &Control,
    lease: u64,
    stores: &[u64],
    round: usize,
    within: Duration,
) -> bool {
    let answers = async |store_id: u64| {
        let Ok(mut client) = client(control, store_id) else { return false };
        let request = v1::ListReplicasRequest {
            authority: Some(authority(control, lease, store_id)),
            only: Some(v1::ShardIds::default()),
            ..Default::default()
        };
        matches!(tokio::time::timeout(within, client.list_replicas(request)).await, Ok(Ok(_)))
    };
    let Some(first) = (round * CALLED_MAX).checked_rem(stores.len()) else { return false };
    let called = stores.iter().cycle().skip(first).take(CALLED_MAX.min(stores.len()));
    !join_all(called.map(|id| answers(*id))).await.contains(&true)
}

/// Those that it hears, and how many it should: all of which the holder has not written down that they are silent.
pub(super) fn heard_stores(view: &View<'_>) -> (Vec<u64>, usize) {
    let expected = || view.state.stores().filter(is_expected).map(|store| store.store_id);
    (expected().filter(|id| view.is_fresh(*id)).collect(), expected().count())
}

/// Returns true if a store should be sending heartbeats.
pub(super) fn is_expected(store: &&v1::StoreRecord) -> bool {
    store.state() != v1::StoreState::StoreRemoved && !is_superseded(store) && store.silent_ms == 0
}
