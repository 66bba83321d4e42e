//! Control partitions: which process plans for which tables (`undb_types::partition_of`).
//!
//! ```text
//! KeepWorker --> a worker, until its time is over --> the partitions are dealt out evenly, and as few change hands as can
//! no worker  --> all partitions are with the holder of the control lease
//! ```
//! Each deal has an epoch, and each partition that of the deal in which it last changed hands. An order names the
//! partitions and the deal that it was planned under (`Share`), and is fenced once one of them has changed hands since.
//! So a partition can be taken from a worker that lives, without asking it.
//!
//! A control partition is a hash of the table alone. If it included the StoreCluster, a table would change workers in the
//! middle of a migration.
//!
//! When a worker dies, the status of its tables stays as it was last known, for up to 20 seconds. A worker that hears from
//! fewer than half of the stores for 20 seconds gives up its partitions.

use super::Done;
use crate::{Feature, Reject, State};
use undb_proto::v1::{self, ErrorCode};
use undb_types::{PARTITIONS, partitions_in};

const TTL_MS_MAX: u64 = 10 * 60 * 1000;

impl State {
    pub fn workers(&self) -> &v1::ControlWorkers {
        &self.workers
    }

    /// What a process plans for, by the name that it has in leases.
    pub fn share_of(&self, owner: &str) -> v1::Share {
        let partitions = match self.workers.workers.iter().find(|w| w.owner == owner) {
            Some(worker) => worker.partitions,
            None if self.workers.workers.is_empty() && self.control_lease.owner == owner => u64::MAX,
            None => 0,
        };
        v1::Share { partitions, epoch: self.workers.epoch }
    }

    /// The workers beside the holder of the control lease.
    pub fn other_workers(&self) -> impl Iterator<Item = &v1::ControlWorker> {
        self.workers.workers.iter().filter(|w| w.owner != self.control_lease.owner)
    }

    pub(super) fn fence_share(&self, share: v1::Share) -> Result<(), Reject> {
        let epoch_of = |partition: usize| self.workers.partition_epochs.get(partition).copied().unwrap_or(0);
        match partitions_in(share.partitions).find(|partition| epoch_of(*partition) > share.epoch) {
            None => Ok(()),
            Some(partition) => {
                let message = format!(
                    "control partition {partition} has had another worker since epoch {}",
                    epoch_of(partition)
                );
                Err(Reject::new(ErrorCode::Fenced, message).by(v1::Rule::OldOrder))
            }
        }
    }

    pub(super) fn keep_worker(&mut self, op: v1::KeepWorker) -> Done {
        self.require(Feature::Motion, "running several cluster control workers")?;
        if op.owner.is_empty() || op.address.is_empty() || op.ttl_ms == 0 || op.ttl_ms > TTL_MS_MAX {
            return Err(Reject::invalid(
                "a worker needs an owner, an address and a TTL of at most ten minutes",
            ));
        }
        let mut workers = self.live_workers();
        let expires_at_ms = self.now_ms.saturating_add(op.ttl_ms);
        let is_full = workers.len() >= PARTITIONS;
        match workers.iter_mut().find(|w| w.address == op.address) {
            Some(known) if known.owner == op.owner => known.expires_at_ms = expires_at_ms,
            Some(_) => {
                return Err(Reject::conflict(format!(
                    "another worker is registered at {} until its lease expires",
                    op.address
                )));
            }
            None if is_full => {
                return Err(Reject::conflict("every control partition already has its own worker"));
            }
            None => workers.push(v1::ControlWorker {
                owner: op.owner,
                address: op.address,
                expires_at_ms,
                partitions: 0,
            }),
        }
        Ok((
            v1::MetaResult::default(),
            v1::MetaChange { workers: Some(self.deal(workers)), ..Default::default() },
        ))
    }

    /// With each renewal of the control lease: the last worker leaves nobody who would notice that it is gone.
    pub(super) fn drop_dead_workers(&mut self) -> Option<v1::ControlWorkers> {
        let live = self.live_workers();
        (live.len() < self.workers.workers.len()).then(|| self.deal(live))
    }

    fn live_workers(&self) -> Vec<v1::ControlWorker> {
        self.workers.workers.iter().filter(|w| self.now_ms < w.expires_at_ms).cloned().collect()
    }

    fn deal(&mut self, mut workers: Vec<v1::ControlWorker>) -> v1::ControlWorkers {
        // The oldest get the odd ones: they have them already.
        let count = workers.len();
        let due = |at: usize| (PARTITIONS / count + usize::from(at < PARTITIONS % count)) as u32;
        let mut kept = 0;
        for (at, worker) in workers.iter_mut().enumerate() {
            while worker.partitions.count_ones() > due(at) {
                worker.partitions &= worker.partitions - 1;
            }
            kept |= worker.partitions;
        }
        let mut free = partitions_in(!kept);
        for (at, worker) in workers.iter_mut().enumerate() {
            let lacking = (due(at) - worker.partitions.count_ones()) as usize;
            free.by_ref().take(lacking).for_each(|partition| worker.partitions |= 1 << partition);
        }
        let record = &mut self.workers;
        record.workers = workers;
        if kept != u64::MAX {
            record.epoch += 1;
            record.partition_epochs.resize(PARTITIONS, 0);
            partitions_in(!kept).for_each(|partition| record.partition_epochs[partition] = record.epoch);
        }
        record.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_proto::v1::meta_command::Op;

    fn cluster(level: u32) -> State {
        let cluster = v1::ClusterRecord { cluster_id: "c".into(), next_id: 1, level, ..Default::default() };
        let mut state = State { cluster, ..State::default() };
        renew(&mut state, 0);
        state
    }

    fn run(state: &mut State, now_ms: u64, share: Option<v1::Share>, op: Op) -> Result<(), ErrorCode> {
        let mut mirror = state.clone();
        let command = v1::MetaCommand { now_ms, control_lease: 1, share, op: Some(op) };
        let applied = state.apply(command).map_err(|reject| reject.code)?;
        mirror.absorb(applied.revision, applied.change);
        assert_eq!(mirror.workers, state.workers);
        assert_eq!(State::from_image(state.image()).as_ref(), Ok(&*state));
        Ok(())
    }

    fn renew(state: &mut State, now_ms: u64) {
        let op = v1::AcquireControlLease { owner: "a".into(), address: "a:1".into(), ttl_ms: 100 };
        run(state, now_ms, None, Op::AcquireControlLease(op)).expect("nobody else asks");
    }

    fn keep(state: &mut State, now_ms: u64, owner: &str) -> Result<(), ErrorCode> {
        let op = v1::KeepWorker { owner: owner.into(), address: format!("{owner}:1"), ttl_ms: 100 };
        run(state, now_ms, None, Op::KeepWorker(op))
    }

    fn write(state: &mut State, share: v1::Share) -> Result<(), ErrorCode> {
        run(state, 0, Some(share), Op::AllocateIds(v1::AllocateIds { count: 1 }))
    }

    #[test]
    fn partitions_are_dealt_out_evenly_and_only_those_of_a_newcomer_change_hands() {
        let mut state = cluster(undb_types::LEVEL);
        for count in 1..=PARTITIONS {
            keep(&mut state, 0, &count.to_string()).expect("there is room");
            let v1::ControlWorkers { workers, epoch, partition_epochs } = &state.workers;
            let sizes = || workers.iter().map(|w| w.partitions.count_ones() as usize);
            assert_eq!(workers.iter().fold(0, |all, w| all | w.partitions), u64::MAX);
            assert!(
                sizes().sum::<usize>() == PARTITIONS && sizes().all(|size| size - PARTITIONS / count <= 1)
            );
            assert_eq!(partition_epochs.iter().filter(|at| *at == epoch).count(), PARTITIONS / count);
        }
        assert_eq!(keep(&mut state, 0, "one more"), Err(ErrorCode::Conflict));
    }

    #[test]
    fn who_has_lost_a_partition_is_fenced_and_who_has_only_gained_is_not() {
        let mut state = cluster(undb_types::LEVEL);
        let alone = state.share_of("a");
        assert_eq!((alone.partitions, write(&mut state, alone)), (u64::MAX, Ok(())));
        ["a", "b", "c"].into_iter().for_each(|owner| keep(&mut state, 0, owner).expect("there is room"));
        assert_eq!(write(&mut state, alone), Err(ErrorCode::Fenced));
        let (b, c) = (state.share_of("b"), state.share_of("c"));
        for now_ms in [60, 120] {
            ["a", "b"].into_iter().for_each(|owner| keep(&mut state, now_ms, owner).expect("renewed"));
        }
        assert_eq!((write(&mut state, b), write(&mut state, c)), (Ok(()), Err(ErrorCode::Fenced)));
        assert_eq!(state.share_of("c").partitions, 0);
        renew(&mut state, 1000);
        assert_eq!(state.share_of("a").partitions, u64::MAX, "all workers are gone");
        assert_eq!(write(&mut state, b), Err(ErrorCode::Fenced));
    }

    #[test]
    fn below_the_level_there_are_no_workers() {
        let mut state = cluster(0);
        assert_eq!(keep(&mut state, 0, "b"), Err(ErrorCode::NotSupported));
        assert_eq!((state.share_of("a").partitions, state.image().workers), (u64::MAX, None));
    }
}
