//! What this process works on: as the holder of the control lease, as a worker with partitions, or both.
//!
//! The holder answers people, registers stores, keeps the gate and writes down what concerns stores. Shards and tables are
//! planned by the worker of their partition, or by the holder while there are no workers (`undb_meta`, `apply/workers.rs`).
//! Being a worker costs one proposal in a third of `lease_ttl_ms`.

use super::shared::Control;
use crate::error::CallError;
use std::time::Duration;
use tokio::time::Instant;
use undb_meta::Feature;
use undb_proto::v1::{self, meta_command::Op};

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

    /// What its orders name. Older builds do not know the field, and where they may run there are no workers.
    pub(super) fn share(&self) -> Option<v1::Share> {
        self.1.filter(|_| self.0.meta.state().allows(Feature::Motion))
    }

    /// Proposes what was planned.
    pub(super) async fn propose(&self, lease: u64, op: Op) -> Result<v1::MetaResult, CallError> {
        self.0.meta.propose_for(lease, self.share(), op).await
    }
}

/// Asks to be a worker, and to stay one; never returns.
pub(super) async fn keep(control: Control) {
    let (lease, ttl_ms) = (&control.0.lease, control.0.tuning.lease_ttl_ms);
    let ttl = Duration::from_millis(ttl_ms);
    loop {
        if control.0.meta.ready().await.allows(Feature::Motion) {
            let op = v1::KeepWorker { owner: lease.owner().into(), address: lease.address().into(), ttl_ms };
            let asked = Instant::now();
            match control.0.meta.propose(0, Op::KeepWorker(op)).await {
                Ok(_) => *control.0.worker_until.lock() = asked + ttl,
                Err(error) => tracing::debug!(%error, "no worker now"),
            }
        }
        tokio::time::sleep(ttl / 3).await;
    }
}
