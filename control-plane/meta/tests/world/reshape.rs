//! What stores do when they are told to split and merge. Each entry is committed at once or not at all.

use super::{Group, World, epoch};
use undb_proto::v1::{self, reshape_request::Step};

impl World {
    /// False: refused.
    pub fn reshape(&mut self, store_id: u64, request: &v1::ReshapeRequest) -> bool {
        let (id, version) = (request.shard_id, request.version);
        let Some(now) = self.groups.get(&id).map(|group| epoch(&group.shard).0) else { return false };
        match request.step.as_ref().expect("a step") {
            Step::Prepare(heir) if now == version => {
                let ours =
                    heir.replicas.iter().find(|r| r.store_id == store_id).expect("meant for this store");
                self.unborn.insert(ours.replica_id);
                self.create_replica(store_id, heir, ours.replica_id, false)
            }
            _ if !self.commits(store_id, id) => false,
            Step::Settle(_) => {
                if now < version {
                    self.set_shape(id, version, None);
                    self.frozen.remove(&id);
                }
                true
            }
            _ if now != version => false,
            Step::Split(heir) => self.split(id, heir),
            Step::Merge(order) => self.freeze(order) && self.merge(id, order),
            Step::FindMiddle(_) => true,
            Step::Prepare(_) | Step::Freeze(_) => unreachable!("not from control"),
        }
    }

    fn commits(&self, store_id: u64, shard_id: u64) -> bool {
        let Some(group) = self.groups.get(&shard_id) else { return false };
        let there: Vec<_> = group.shard.replicas.iter().filter(|r| self.holds(r)).collect();
        there.len() * 2 > group.shard.replicas.len()
            && there.iter().any(|r| (r.replica_id, r.store_id) == (group.leader, store_id))
    }

    fn set_shape(&mut self, shard_id: u64, version: u64, end: Option<bytes::Bytes>) {
        let shard = &mut self.groups.get_mut(&shard_id).expect("a group").shard;
        shard.epoch.get_or_insert_default().version = version;
        end.into_iter().for_each(|end| shard.range.get_or_insert_default().end = end);
    }

    fn split(&mut self, parent: u64, heir: &v1::Shard) -> bool {
        if heir.replicas.iter().any(|r| !self.unborn.remove(&r.replica_id)) {
            self.violations.push(format!("shard {parent} was split, and a replica was not prepared"));
        }
        self.set_shape(parent, epoch(heir).0, heir.range.clone().map(|range| range.start));
        let doomed = self.groups[&parent].doomed;
        self.groups.insert(heir.shard_id, Group { doomed, ..Group::new(heir.clone()) });
        true
    }

    /// The first half of a merge, which may be the only one.
    pub fn freeze(&mut self, order: &v1::MergeOrder) -> bool {
        if !self.commits(order.store_id, order.shard_id) {
            return false;
        }
        if epoch(&self.groups[&order.shard_id].shard).0 == order.version {
            self.set_shape(order.shard_id, order.version + 1, None);
            self.frozen.insert(order.shard_id);
        }
        self.frozen.contains(&order.shard_id)
            && epoch(&self.groups[&order.shard_id].shard).0 == order.version + 1
    }

    fn merge(&mut self, left: u64, order: &v1::MergeOrder) -> bool {
        let right = self.groups.get_mut(&order.shard_id).expect("frozen");
        right.doomed = true;
        let end = right.shard.range.clone().map(|range| range.end);
        self.set_shape(left, epoch(&self.groups[&left].shard).0.max(order.version + 1) + 1, end);
        true
    }

    /// Keys that two groups serve.
    pub fn has_two_owners(&self) -> bool {
        let serving =
            self.groups.iter().filter(|(id, _)| !self.frozen.contains(id)).map(|(_, group)| &group.shard);
        let mut ranges: Vec<_> =
            serving.filter_map(|s| s.range.clone().map(|r| (s.table_id, r.start, r.end))).collect();
        ranges.sort();
        ranges.windows(2).any(|two| two[0].0 == two[1].0 && (two[0].2.is_empty() || two[1].1 < two[0].2))
    }
}
