//! From heartbeats that say only what has changed to whole ones, which is all that plan and status see.
//!
//! ## Invariants
//! - Changes are laid on the very heartbeat that they follow, or on none: then the store sends a whole one.
//! - No age is kept. In a report that is not said again, a sleeping follower has acknowledged when its store last
//!   answered the leader's; any other follower, and one whose store does not answer, never has.

use std::collections::{BTreeMap, BTreeSet};
use undb_proto::v1;

/// The number and the reports of each store's last heartbeat.
#[derive(Debug, Default)]
pub(super) struct Kept(BTreeMap<u64, (u64, Vec<v1::ReplicaReport>)>);

impl Kept {
    /// A whole heartbeat that was accepted.
    pub fn keep(&mut self, heartbeat: &v1::HeartbeatRequest) {
        if heartbeat.number == 0 {
            self.0.remove(&heartbeat.store_id);
        } else {
            self.0.insert(heartbeat.store_id, (heartbeat.number, heartbeat.replicas.clone()));
        }
    }

    /// Uses up what was kept.
    pub fn whole(&mut self, changes: v1::HeartbeatChangesRequest) -> Option<v1::HeartbeatRequest> {
        let mut heartbeat = changes.heartbeat?;
        self.0.get(&heartbeat.store_id).filter(|(number, _)| *number == changes.since_number)?;
        let (_, mut replicas) = self.0.remove(&heartbeat.store_id)?;
        let outdated: BTreeSet<u64> =
            heartbeat.replicas.iter().map(shard_id).chain(changes.gone_shard_ids).collect();
        replicas.retain(|report| !outdated.contains(&shard_id(report)));
        for peer in replicas.iter_mut().flat_map(|report| &mut report.peers) {
            let pair =
                changes.pair_ms_ago.get(&peer.asleep_on_store_id).filter(|_| peer.asleep_on_store_id != 0);
            peer.last_ack_ms_ago = pair.copied().unwrap_or(u64::MAX);
        }
        replicas.append(&mut heartbeat.replicas);
        Some(v1::HeartbeatRequest { replicas, ..heartbeat })
    }
}

fn shard_id(report: &v1::ReplicaReport) -> u64 {
    report.shard.as_ref().map_or(0, |shard| shard.shard_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(shard_id: u64, term: u64) -> v1::ReplicaReport {
        let shard = Some(v1::Shard { shard_id, ..Default::default() });
        v1::ReplicaReport { shard, term, ..Default::default() }
    }

    fn beat(number: u64, replicas: Vec<v1::ReplicaReport>) -> v1::HeartbeatRequest {
        v1::HeartbeatRequest { store_id: 1, number, replicas, ..Default::default() }
    }

    fn changes(since_number: u64, replicas: Vec<v1::ReplicaReport>) -> v1::HeartbeatChangesRequest {
        let heartbeat = Some(beat(since_number + 1, replicas));
        v1::HeartbeatChangesRequest { heartbeat, since_number, ..Default::default() }
    }

    #[test]
    fn what_is_not_named_stays_and_what_is_named_is_replaced_or_goes() {
        let mut kept = Kept::default();
        kept.keep(&beat(5, vec![report(1, 1), report(2, 1), report(3, 1)]));
        let said = changes(5, vec![report(2, 2), report(4, 1)]);
        let whole = kept.whole(v1::HeartbeatChangesRequest { gone_shard_ids: vec![3], ..said });
        assert_eq!(whole, Some(beat(6, vec![report(1, 1), report(2, 2), report(4, 1)])));
    }

    #[test]
    fn changes_behind_a_heartbeat_that_was_lost_or_overtaken_are_not_taken() {
        let mut kept = Kept::default();
        assert_eq!(kept.whole(changes(5, Vec::new())), None, "another owner has it");
        kept.keep(&beat(5, vec![report(1, 1)]));
        assert_eq!(kept.whole(changes(6, Vec::new())), None, "one is missing");
        assert_eq!(kept.whole(changes(4, Vec::new())), None, "it is late");
        kept.keep(&beat(0, Vec::new()));
        assert_eq!(kept.whole(changes(5, Vec::new())), None, "an older build runs there now");
    }

    #[test]
    fn only_a_sleeping_follower_on_a_store_that_answers_goes_on_acknowledging() {
        let peer = |asleep_on_store_id| v1::PeerProgress {
            asleep_on_store_id,
            last_ack_ms_ago: 7,
            ..Default::default()
        };
        let leader =
            |shard_id| v1::ReplicaReport { peers: vec![peer(2), peer(3), peer(0)], ..report(shard_id, 1) };
        let mut kept = Kept::default();
        kept.keep(&beat(5, vec![leader(1)]));
        let pair_ms_ago = [(2, 300), (0, 1)].into();
        let whole = kept.whole(v1::HeartbeatChangesRequest { pair_ms_ago, ..changes(5, vec![leader(2)]) });
        let ages = |report: &v1::ReplicaReport| report.peers.iter().map(|p| p.last_ack_ms_ago).collect();
        let ages: Vec<Vec<u64>> = whole.expect("it follows").replicas.iter().map(ages).collect();
        assert_eq!(ages, [[300, u64::MAX, u64::MAX], [7, 7, 7]]);
    }
}
