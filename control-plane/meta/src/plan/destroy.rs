//! Replicas that must go. Each for a positive reason: a record of the same shard that lists others,
//! in agreement with its leader; a table whose time is over; the tombstone of a purged one.

use super::{Action, Due, Planner};
use crate::destruction::is_of_table;
use crate::state::{epoch_of, shard_of};
use undb_proto::v1;
use undb_types::Epoch;

impl Planner<'_> {
    pub(super) fn destroy(&mut self) {
        let observations = self.view.observations;
        let reports: Vec<_> = self.scope.shards.iter().flat_map(|id| observations.reports_of(*id)).collect();
        for (store_id, report) in reports {
            if self.view.is_fresh(store_id)
                && let Some((epoch, reason)) = self.unwanted(report)
            {
                let (shard_id, replica_id) =
                    (report.shard.as_ref().map_or(0, |s| s.shard_id), report.replica_id);
                // No record leads from this replica to its shard.
                self.again(Due::Shard(shard_id), 0);
                self.push(Action::DestroyReplica { store_id, shard_id, replica_id, epoch }, reason);
            }
        }
    }

    fn unwanted(&self, report: &v1::ReplicaReport) -> Option<(Epoch, String)> {
        let theirs = report.shard.as_ref()?;
        let id = theirs.shard_id;
        if self.view.state.is_purged(id) {
            return Some((
                epoch_of(theirs),
                format!("shard {id} was merged, was never created, or its table was purged"),
            ));
        }
        let record = self.view.state.shard(id)?;
        let shard = shard_of(record);
        let table = self.view.state.table(shard.table_id)?;
        if table.purging && is_of_table(theirs, shard) {
            let epoch = newest(epoch_of(shard), epoch_of(theirs));
            return Some((epoch, format!("table {} was deleted", table.name)));
        }
        let listed = |s: &v1::Shard| s.replicas.iter().any(|r| r.replica_id == report.replica_id);
        if record.bootstrapping || listed(shard) || report.is_leader {
            return None;
        }
        let actual = self.view.leader(id)?.shard()?;
        let (epoch, own) = (epoch_of(shard), epoch_of(theirs));
        // IMPORTANT: a record or a leader that is older than this replica's own configuration says nothing
        // about it. Metadata may have been restored from an older copy. Nor does one of the same age, while the replica knows
        // itself as a member: each change of members counts, so that would be another group of the same name.
        let is_later = |by: Epoch| by.covers(own) && (by.conf > own.conf || !listed(theirs));
        let agreed = !listed(actual) && is_later(epoch_of(actual)) && is_later(epoch);
        agreed.then(|| (epoch, format!("shard {id} has had different members since conf {}", epoch.conf)))
    }
}

fn newest(a: Epoch, b: Epoch) -> Epoch {
    Epoch { version: a.version.max(b.version), conf: a.conf.max(b.conf) }
}
