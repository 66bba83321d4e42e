//! Workers of control that get no heartbeat: they ask, as the real ones do, and do not reach every store.

use super::*;

pub(super) fn asks(decider: usize) -> bool {
    decider >= 2
}

impl Model {
    /// What it knows is what it is told for this question.
    pub(super) fn inquire(&mut self, decider: usize, question: &Question) {
        if !asks(decider) {
            return;
        }
        let (mirror, now_ms) = (self.deciders[decider].mirror.clone(), self.now_ms());
        let mut inquiry = Inquiry::new(question, now_ms - 250);
        for at_ms in [now_ms - 250, now_ms] {
            let calls =
                if at_ms < now_ms { inquiry.first_calls(&mirror) } else { inquiry.second_calls(&mirror) };
            for call in calls {
                if self.truth.up.contains(&call.store_id)
                    && self.reaches(decider, call.store_id)
                    && self.chance(95)
                {
                    inquiry.note(&mirror, &settings(), &call, at_ms, &self.answer(call.store_id));
                }
            }
        }
        for store_id in &question.stores {
            if !self.truth.up.contains(store_id) && self.chance(50) {
                inquiry.note_stopped(*store_id, now_ms);
            }
        }
        self.deciders[decider].seen = inquiry.observations().clone();
    }

    fn answer(&self, store_id: u64) -> v1::ListReplicasResponse {
        let report = |(shard_id, config): (&u64, &Config)| {
            let (replica_id, _) = config.stores.iter().find(|(_, on)| **on == store_id)?;
            Some(self.report(*shard_id, config, *replica_id))
        };
        let store = Some(v1::StoreWord {
            stopping: false,
            capacity_bytes: 1000,
            free_bytes: 500,
            is_disk_stalled: false,
        });
        v1::ListReplicasResponse {
            replicas: self.truth.configs.iter().filter_map(report).collect(),
            store,
            ..Default::default()
        }
    }

    fn report(&self, shard_id: u64, config: &Config, replica_id: u64) -> v1::ReplicaReport {
        let group = &self.groups[&shard_id];
        let member = |(id, store_id): (&u64, &u64)| {
            let role = if config.halves().any(|half| half.contains(id)) {
                v1::Role::Voter
            } else {
                v1::Role::Learner
            };
            v1::Replica { replica_id: *id, store_id: *store_id, role: role as i32 }
        };
        let peer = |id: &u64| v1::PeerProgress {
            replica_id: *id,
            match_index: if self.truth.near.contains(id) { 5000 } else { 100 },
            last_ack_ms_ago: group.silent.get(id).copied().unwrap_or(1000) * TICK_MS,
            ..Default::default()
        };
        let shard = v1::Shard {
            shard_id,
            table_id: config.table_id,
            epoch: Some(v1::Epoch { version: config.version, conf: config.conf }),
            replicas: config.stores.iter().map(member).collect(),
            ..Default::default()
        };
        v1::ReplicaReport {
            shard: Some(shard),
            replica_id,
            term: group.term,
            is_leader: self.truth.leaders.get(&shard_id) == Some(&replica_id),
            last_index: 5000,
            peers: config.stores.keys().map(peer).collect(),
            joint: config.incoming.is_some(),
            voters_outgoing: config.voters.iter().copied().collect(),
            voters_incoming: config.incoming.iter().flatten().copied().collect(),
            ..Default::default()
        }
    }
}
