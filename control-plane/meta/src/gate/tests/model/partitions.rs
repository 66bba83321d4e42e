//! Workers of control are cut off from metadata, or from some stores, and go on acting on what they know.
//!
//! In half of the worlds they hold the control lease and their partitions by the real commands: the gate is asked by who
//! believes that it holds the lease, a move is begun by who believes that it has the table, and metadata fences them. In the
//! others all four decide at once and nobody is fenced, which is more than can happen.

use super::*;

/// Of the control lease and of a worker.
const TTL_MS: u64 = 4 * TICK_MS;

/// What a worker does not reach, and until which tick.
#[derive(Default)]
pub(super) struct Cut {
    metadata_until: u64,
    stores: BTreeSet<u64>,
    stores_until: u64,
}

/// A command on its way, with the authority that its worker believed to have.
pub(super) struct Sent {
    pub(super) arrives: u64,
    pub(super) control_lease: u64,
    pub(super) share: Option<v1::Share>,
    pub(super) op: Op,
}

fn owner(decider: usize) -> String {
    format!("worker {decider}")
}

impl Model {
    pub(super) fn reaches_metadata(&self, decider: usize) -> bool {
        self.tick >= self.deciders[decider].cut.metadata_until
    }

    pub(super) fn reaches(&self, decider: usize, store_id: u64) -> bool {
        let cut = &self.deciders[decider].cut;
        self.tick >= cut.stores_until || !cut.stores.contains(&store_id)
    }

    pub(super) fn networks_part(&mut self, decider: usize) {
        let until = self.tick + self.random.random_range(2..15_u64);
        if self.chance(2) {
            self.deciders[decider].cut.metadata_until = until;
        } else if self.chance(2) {
            let count = self.random.random_range(1..=3);
            let stores = self.state.stores().map(|s| s.store_id).sample(&mut self.random, count);
            let cut = &mut self.deciders[decider].cut;
            (cut.stores, cut.stores_until) = (stores.into_iter().collect(), until);
        }
    }

    pub(super) fn renew(&mut self, decider: usize) {
        if !self.is_fenced || !self.reaches_metadata(decider) || !self.tick.is_multiple_of(2) {
            return;
        }
        let (owner, address, ttl_ms) = (owner(decider), owner(decider), TTL_MS);
        let before = (self.state.control_lease().epoch, self.state.workers().epoch);
        let worker = v1::KeepWorker { owner: owner.clone(), address: address.clone(), ttl_ms };
        self.apply(Op::KeepWorker(worker)).expect("the level allows it");
        let _held = self.apply(Op::AcquireControlLease(v1::AcquireControlLease { owner, address, ttl_ms }));
        if self.state.control_lease().epoch > before.0 {
            self.count("control lease changed hands");
        }
        if self.state.workers().epoch > before.1 {
            self.count("partitions changed hands");
        }
    }

    /// It has no clock that tells it otherwise, as after a pause of its machine.
    pub(super) fn believes_to_hold(&self, decider: usize) -> bool {
        self.deciders[decider].mirror.control_lease().owner == owner(decider)
    }

    /// The last of those that believe to have this table.
    pub(super) fn worker_of(&self, table_id: u64) -> Option<usize> {
        let has_it =
            |decider: &usize| self.share(*decider).partitions & undb_types::partition_of(table_id) != 0;
        (0..self.deciders.len()).rfind(|decider| !self.is_fenced || has_it(decider))
    }

    fn share(&self, decider: usize) -> v1::Share {
        self.deciders[decider].mirror.share_of(&owner(decider))
    }

    pub(super) fn send(&mut self, decider: usize, arrives: u64, op: Op) {
        let control_lease = self.deciders[decider].mirror.control_lease().epoch;
        let share = (self.is_fenced && matches!(op, Op::PutShards(_))).then(|| self.share(decider));
        self.deciders[decider].pending.push(Sent { arrives, control_lease, share, op });
    }

    /// None: refused.
    pub(super) fn deliver(&mut self, sent: Sent) -> Option<v1::MetaResult> {
        let Sent { control_lease, share, op, .. } = sent;
        let is_deposed = control_lease != self.state.control_lease().epoch;
        let command = v1::MetaCommand { now_ms: self.now_ms(), control_lease, share, op: Some(op) };
        let done = self.state.apply(command);
        assert_eq!(self.state.check(), Vec::<String>::new());
        match &done {
            Ok(_) if is_deposed => {
                self.wrong = Some(format!("tick {}: a deposed worker was obeyed", self.tick))
            }
            Err(reject) if reject.code == v1::ErrorCode::Fenced => {
                self.count(if is_deposed { "fenced by the control lease" } else { "fenced by a partition" })
            }
            _ => {}
        }
        done.ok().map(|applied| applied.result)
    }

    /// What goes on while a question about these stores is answered, whichever way.
    pub(super) fn count_circumstances(&mut self, decider: usize, stores: &BTreeSet<u64>) {
        let here =
            || self.truth.configs.iter().filter(|(_, c)| c.stores.values().any(|id| stores.contains(id)));
        let records = || here().filter_map(|(id, _)| self.state.shard(*id));
        let circumstances = [
            ("asked during a split", records().any(|record| record.split.is_some())),
            ("asked during a merge", records().any(|record| record.merge.is_some())),
            ("asked during a migration", here().any(|(_, c)| self.migrations.contains_key(&c.table_id))),
            ("asked during a cut-over", here().any(|(_, config)| config.incoming.is_some())),
            ("asked while cut off from metadata", !self.reaches_metadata(decider)),
            (
                "asked while cut off from stores",
                self.state.stores().any(|s| !self.reaches(decider, s.store_id)),
            ),
        ];
        circumstances.into_iter().filter(|(_, is_so)| *is_so).for_each(|(what, _)| self.count(what));
    }
}
