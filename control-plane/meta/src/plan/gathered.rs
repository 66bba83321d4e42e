//! What all workers have heard, put together for whoever answers people. It is fetched when somebody asks, and costs
//! what has changed since somebody last did. Nothing is planned by it.

use super::{Observations, StoreSeen};
use std::collections::{BTreeMap, BTreeSet};
use undb_proto::v1;

/// Of one answer.
const SHARDS_MAX: usize = 2000;

/// A worker's side: what it has told.
#[derive(Debug, Default)]
pub struct Told {
    /// Of the last answer.
    number: u64,
    observations: Observations,
    due: BTreeSet<u64>,
}

impl Told {
    /// What has changed since the answer of this number; after any other than the last, all of it anew.
    pub fn tell(&mut self, seen: &Observations, since_number: u64) -> v1::ListReportsResponse {
        let anew = since_number == 0 || since_number != self.number;
        if anew {
            *self = Self { number: self.number, ..Self::default() };
        }
        self.due.extend(seen.shards_changed_since(&self.observations));
        (self.observations, self.number) = (seen.clone(), self.number + 1);
        let of_shard = |shard_id| {
            let (store_ids, reports) =
                seen.reports_of(shard_id).map(|(id, report)| (id, report.clone())).unzip();
            v1::ShardReports { shard_id, store_ids, reports }
        };
        let shards = std::iter::from_fn(|| self.due.pop_first()).take(SHARDS_MAX).map(of_shard).collect();
        v1::ListReportsResponse {
            number: self.number,
            anew,
            shards,
            more: !self.due.is_empty(),
            ..Default::default()
        }
    }
}

/// The side of the holder of the control lease, for as long as the partitions stay with their workers.
#[derive(Debug, Default)]
pub struct Gathered {
    /// Only the reports of it are true.
    all: Observations,
    own: Observations,
    /// By worker: the number of its last answer, and the shards that it has told of.
    workers: BTreeMap<String, (u64, BTreeSet<u64>)>,
}

impl Gathered {
    /// What to ask a worker with; 0: nothing is known of it.
    pub fn number_of(&self, worker: &str) -> u64 {
        self.workers.get(worker).map_or(0, |(number, _)| *number)
    }

    pub fn take(&mut self, worker: &str, answer: v1::ListReportsResponse) {
        if answer.anew {
            self.forget(worker);
        }
        let (number, shard_ids) = self.workers.entry(worker.to_owned()).or_default();
        *number = answer.number;
        for shard in answer.shards {
            match shard.reports.is_empty() {
                true => shard_ids.remove(&shard.shard_id),
                false => shard_ids.insert(shard.shard_id),
            };
            self.all.set_shard(shard.shard_id, shard.store_ids.into_iter().zip(shard.reports));
        }
    }

    /// It does not answer: what it said is not about now.
    pub fn forget(&mut self, worker: &str) {
        for shard_id in self.workers.remove(worker).unwrap_or_default().1 {
            self.all.set_shard(shard_id, std::iter::empty());
        }
    }

    /// The stores as this process hears them, with the reports of all workers.
    pub fn with(&mut self, own: &Observations) -> Observations {
        for shard_id in own.shards_changed_since(&self.own) {
            self.all.set_shard(shard_id, own.reports_of(shard_id).map(|(id, report)| (id, report.clone())));
        }
        self.own = own.clone();
        let with_all = |(id, seen): (&u64, &StoreSeen)| {
            let all = self.all.store(*id).cloned().unwrap_or_default();
            let held = seen.replicas_left_out.saturating_add(seen.replicas.len() as u64);
            let replicas_left_out = held.saturating_sub(all.replicas.len() as u64);
            (*id, StoreSeen { replicas: all.replicas, led: all.led, replicas_left_out, ..seen.clone() })
        };
        let mut whole = own.clone();
        whole.stores = own.stores.iter().map(with_all).collect();
        (whole.holders, whole.by_table, whole.left_out) =
            (self.all.holders.clone(), self.all.by_table.clone(), 0);
        whole
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn say(seen: &mut Observations, shard_ids: std::ops::Range<u64>) -> &mut StoreSeen {
        let report = |shard_id| v1::ReplicaReport {
            shard: Some(v1::Shard { shard_id, ..Default::default() }),
            replica_id: shard_id,
            ..Default::default()
        };
        seen.note_report(1, 1, 1000, shard_ids.map(report).collect())
    }

    #[test]
    fn reports_of_other_workers_come_in_parts_then_as_they_change_and_are_missed_while_they_are_not_there() {
        let (mut own, mut theirs) = (Observations::new(0), Observations::new(0));
        say(&mut own, 1..3).replicas_left_out = 2500;
        say(&mut theirs, 10..2510);
        let (mut told, mut gathered) = (Told::default(), Gathered::default());
        let mut fetch = |gathered: &mut Gathered, theirs: &Observations| {
            let answer = told.tell(theirs, gathered.number_of("w"));
            let size = (answer.shards.len(), answer.more);
            gathered.take("w", answer);
            size
        };
        let held = |gathered: &mut Gathered| {
            gathered.with(&own).store(1).map(|seen| (seen.replicas.len(), seen.replicas_left_out))
        };
        assert_eq!((fetch(&mut gathered, &theirs), held(&mut gathered)), ((2000, true), Some((2002, 500))));
        assert_eq!((fetch(&mut gathered, &theirs), held(&mut gathered)), ((500, false), Some((2502, 0))));
        say(&mut theirs, 11..2511);
        assert_eq!(fetch(&mut gathered, &theirs), (2, false));
        assert_eq!([10, 2510].map(|id| gathered.with(&own).reports_of(id).count()), [0, 1]);
        gathered.forget("w");
        assert_eq!(held(&mut gathered), Some((2, 2500)));
        assert_eq!(fetch(&mut gathered, &theirs), (2000, true));
    }
}
