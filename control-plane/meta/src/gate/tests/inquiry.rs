//! From the answers of stores to a decision.

use super::*;
use crate::gate::inquiry::leader_report;

/// Stores 1 to 8; a shard on 1, 2, 3 and one on 4, 5, 6, each led by its last store.
struct World {
    state: State,
    shards: Vec<u64>,
    /// What each store answers; one that is not here does not.
    answers: BTreeMap<u64, v1::ListReplicasResponse>,
    calls: Vec<Call>,
}

impl World {
    fn new() -> Self {
        let mut state = cluster(8);
        raise_level(&mut state);
        let shards = table(&mut state, "t", 2, &[vec![1, 2, 3], vec![4, 5, 6]]);
        let mut answers: BTreeMap<u64, v1::ListReplicasResponse> =
            (1..=8).map(|id| (id, Default::default())).collect();
        for shard in state.shards().map(shard_of) {
            for replica in &shard.replicas {
                answers.entry(replica.store_id).or_default().replicas.push(report(shard, replica.replica_id));
            }
        }
        Self { state, shards, answers, calls: Vec::new() }
    }

    fn said(&mut self, store_id: u64) -> &mut v1::ListReplicasResponse {
        self.answers.get_mut(&store_id).expect("it answers")
    }

    fn call(&mut self, inquiry: &mut Inquiry, calls: Vec<Call>, at_ms: u64) {
        for call in calls {
            if let Some(answer) = self.answers.get(&call.store_id) {
                inquiry.note(&self.state, &settings(), &call, at_ms, answer);
            }
            self.calls.push(call);
        }
    }

    /// `between`: what happens between the two rounds.
    fn decide(
        &mut self,
        store_id: u64,
        stopped: &[u64],
        between: impl FnOnce(&mut Self),
    ) -> Result<v1::GateDecision, Reason> {
        let question =
            Question { kind: DisruptionKind::Restart, stores: [store_id].into(), step: Step::Acquire };
        let mut inquiry = Inquiry::new(&question, 1_000);
        let calls = inquiry.first_calls(&self.state);
        self.call(&mut inquiry, calls, 1_000);
        between(self);
        let calls = inquiry.second_calls(&self.state);
        self.call(&mut inquiry, calls, 1_250);
        stopped.iter().for_each(|id| inquiry.note_stopped(*id, 1_300));
        let now = Now { monotonic_ms: 1_300, wall_ms: 1_300 };
        match decide(&self.state, inquiry.observations(), &settings(), now, &question) {
            Decision::Granted(decision) => Ok(decision),
            Decision::Denied(denial) => Err(denial.blocking[0].reason),
        }
    }

    fn restart(&mut self, store_id: u64) -> Result<(), Reason> {
        self.decide(store_id, &[], |_| {}).map(|_| ())
    }
}

fn report(shard: &v1::Shard, replica_id: u64) -> v1::ReplicaReport {
    let is_leader = shard.replicas.last().is_some_and(|r| r.replica_id == replica_id);
    let peer = |r: &v1::Replica| v1::PeerProgress { replica_id: r.replica_id, ..Default::default() };
    let peers = shard.replicas.iter().filter(|_| is_leader).map(peer).collect();
    v1::ReplicaReport {
        shard: Some(shard.clone()),
        replica_id,
        term: 4,
        is_leader,
        peers,
        ..Default::default()
    }
}

#[test]
fn only_the_stores_of_the_shards_concerned_are_called_and_their_leaders_twice() {
    let mut world = World::new();
    assert!(world.decide(1, &[], |_| {}).expect("all is well").scoped);
    let only = Some(BTreeSet::from([world.shards[0]]));
    let calls: Vec<_> = world.calls.into_iter().map(|call| (call.store_id, call.shards)).collect();
    assert_eq!(calls, [(1, None), (2, only.clone()), (3, only.clone()), (3, only)]);
}

#[test]
fn a_follower_counts_only_by_its_own_word_too() {
    let denied = |change: fn(&mut World)| {
        let mut world = World::new();
        change(&mut world);
        world.restart(1).expect_err("its leader alone says that it is well")
    };
    assert_eq!(denied(|w| drop(w.answers.remove(&2))), Reason::StoreSilent(2));
    assert_eq!(denied(|w| w.said(2).replicas.clear()), Reason::StoreDown(2));
    assert_eq!(denied(|w| w.said(2).replicas[0].fault = "rot".into()), Reason::StoreDown(2));
    assert_eq!(denied(|w| w.said(2).store.get_or_insert_default().stopping = true), Reason::StoreDown(2));
    assert!(matches!(denied(|w| w.said(2).replicas[0].catching_up = true), Reason::ReplicaLagging(_)));
    assert!(matches!(denied(|w| w.said(2).replicas[0].is_unborn = true), Reason::ReplicaLagging(_)));
    assert_eq!(denied(|w| w.said(2).replicas[0].term = 5), Reason::NoLeaderKnown);
}

#[test]
fn a_leader_that_falls_or_ends_between_its_two_reports_lets_no_store_go() {
    assert!(World::new().decide(1, &[], |w| drop(w.answers.remove(&3))).is_err());
    assert!(World::new().decide(1, &[], |w| w.said(3).replicas[0].is_leader = false).is_err());
    let ends = |w: &mut World| w.said(3).store.get_or_insert_default().stopping = true;
    assert_eq!(World::new().decide(1, &[], ends), Err(Reason::StoreDown(3)));
}

#[test]
fn that_a_store_does_not_run_is_believed_of_who_sees_it_unless_it_answers() {
    let mut world = World::new();
    world.answers.remove(&2);
    world.said(3).replicas[0].peers.iter_mut().for_each(|peer| peer.last_ack_ms_ago = u64::MAX);
    assert!(world.decide(1, &[1], |_| {}).is_err(), "it answers");
    world.answers.remove(&1);
    assert!(world.restart(1).is_err(), "silence alone says nothing");
    assert!(world.decide(1, &[1], |_| {}).is_ok());
}

#[test]
fn a_replica_that_metadata_does_not_list_blocks_until_its_leader_says_that_it_is_no_member() {
    let mut world = World::new();
    let left_over = v1::ReplicaReport { replica_id: 999, ..world.said(4).replicas[0].clone() };
    world.said(7).replicas.push(left_over);
    assert_eq!(world.restart(7), Ok(()));
    let member = v1::Replica { replica_id: 999, store_id: 7, role: v1::Role::Voter as i32 };
    world.said(6).replicas[0].shard.as_mut().expect("whole").replicas.push(member);
    assert_eq!(world.restart(7), Err(Reason::ConfigChangeInProgress));
    world.answers.remove(&6);
    assert_eq!(world.restart(7), Err(Reason::NoLeaderKnown));
}

#[test]
fn a_shard_that_metadata_does_not_know_blocks_while_its_table_lives() {
    let mut world = World::new();
    let mut child = world.said(1).replicas[0].clone();
    (child.replica_id, child.shard.as_mut().expect("whole").shard_id) = (999, 998);
    world.said(1).replicas.push(child);
    assert_eq!(world.restart(1), Err(Reason::UnknownShard(1)));
    world.said(1).replicas[1].shard.as_mut().expect("whole").table_id = 997;
    assert_eq!(world.restart(1), Ok(()));
}

#[test]
fn a_shard_blocks_from_when_its_split_is_planned() {
    let mut world = World::new();
    reshape(&mut world.state, world.shards[0], Reshape::BeginSplit("0000".into())).expect("at rest");
    assert_eq!(world.restart(1), Err(Reason::RangeChangeInProgress));
    assert_eq!(world.restart(4), Ok(()));
}

#[test]
fn both_halves_of_a_joint_configuration_are_taken_over_and_a_lone_joint_one_is_a_change() {
    let joint = v1::ReplicaReport {
        joint: true,
        voters_outgoing: vec![1, 2, 3],
        voters_incoming: vec![2, 3, 4],
        ..World::new().said(3).replicas[0].clone()
    };
    let taken = leader_report(&joint, 5).expect("a leader");
    assert_eq!(taken.voters, BTreeSet::from([1, 2, 3]));
    assert_eq!((taken.incoming, taken.changing), (Some(BTreeSet::from([2, 3, 4])), false));
    let lone = leader_report(&v1::ReplicaReport { voters_incoming: Vec::new(), ..joint.clone() }, 5);
    assert!(lone.expect("a leader").changing);
    let pending = v1::ReplicaReport { change_pending: true, ..joint };
    assert!(leader_report(&pending, 5).expect("a leader").changing);
}
