//! Replica 1 of three; replica N is on store N. Times are in ms, with the default timing.

use super::*;
use std::sync::LazyLock;

static BEGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
static VOTERS: LazyLock<[BTreeSet<u64>; 1]> = LazyLock::new(|| [BTreeSet::from([1, 2, 3])]);
const ONE: LeaderId = LeaderId { term: 4, node_id: 1 };
const TWO: LeaderId = LeaderId { term: 4, node_id: 2 };

fn at(ms: u64) -> Instant {
    *BEGIN + Duration::from_millis(ms)
}

fn answers(since: u64, alive: u64) -> Sight {
    Sight::Answers { since: at(since), alive: at(alive) }
}

fn peer(replica: u64, sight: Sight) -> Peer {
    Peer { replica, store: replica, sight, has_all: true }
}

fn leading(second: Sight, third: Sight) -> Leading<'static> {
    Leading { id: ONE, configs: &*VOTERS, commit: Some(9), peers: vec![peer(2, second), peer(3, third)] }
}

fn ack(replica: u64, ms: u64) -> Ack {
    Ack { replica, leader: ONE, sent: at(ms), commit: Some(9) }
}

/// Both followers answered at 100, and it has slept since 200.
fn sleeping_leader() -> Memory {
    let mut memory = Memory::new(1, Timing::default(), at(0));
    [2, 3].into_iter().for_each(|replica| memory.acknowledge(ack(replica, 100)));
    assert_eq!(memory.look_leading(&leading(answers(0, 0), answers(0, 0)), at(200), 0.0), Step::Sleep);
    memory.take_alarm();
    memory
}

fn following(sight: Sight) -> Following {
    Following { vote: TWO, leader: Some(peer(2, sight)), is_voter: true, is_alone: false }
}

fn sleeping_follower() -> Memory {
    let mut memory = Memory::new(1, Timing::default(), at(0));
    memory.may_stand = true;
    assert_eq!(memory.look_following(&following(answers(0, 0)), at(100), 0.5), Step::Ask);
    memory.trust(TWO, at(100));
    assert_eq!(memory.look_following(&following(answers(0, 0)), at(200), 0.5), Step::Sleep);
    memory
}

#[test]
fn a_leader_sleeps_only_when_each_follower_has_all_knows_the_commit_and_is_vouched_for() {
    let well = answers(0, 60_000);
    let step = |view: Leading| sleeping_leader().look_leading(&view, at(60_000), 0.0);
    assert_eq!(step(leading(well, well)), Step::Sleep);
    assert_eq!(step(Leading { commit: Some(10), ..leading(well, well) }), Step::Heartbeat);
    let peers = vec![peer(2, well), Peer { has_all: false, ..peer(3, well) }];
    assert_eq!(step(Leading { peers, ..leading(well, well) }), Step::Heartbeat);
    assert_eq!(step(leading(well, answers(50_000, 60_000))), Step::Heartbeat, "its store has started again");
    assert_eq!(step(leading(well, Sight::Unknown)), Step::Heartbeat, "an older build");
    assert_eq!(step(leading(well, Sight::Silent)), Step::Sleep, "a dead store is not called in vain");
    assert_eq!(step(leading(Sight::Silent, Sight::Silent)), Step::Heartbeat);
}

#[test]
fn a_commit_waits_a_while_for_a_write_that_tells_of_it() {
    let (mut memory, view) =
        (sleeping_leader(), Leading { commit: Some(10), ..leading(answers(0, 0), answers(0, 0)) });
    memory.announce_after = Duration::from_millis(1_500);
    assert_eq!(memory.look_leading(&view, at(1_500), 0.0), Step::Sleep);
    assert_eq!(memory.announce_at, Some(at(1_600)));
    assert_eq!(memory.look_leading(&view, at(1_600), 0.0), Step::Heartbeat);
    assert_eq!(
        memory.look_leading(&view, at(2_900), 0.0),
        Step::Heartbeat,
        "to wait was no loss of the quorum"
    );
}

#[test]
fn a_store_vouches_for_an_answer_until_it_raises_an_alarm() {
    let (mut memory, third) = (sleeping_leader(), peer(3, answers(0, 60_000)));
    assert_eq!(memory.vouched_until(ONE, &third), Some(at(60_000)));
    memory.hear_alarm(2, at(60_000));
    assert_eq!(memory.vouched_until(ONE, &third), Some(at(60_000)), "that was another store");
    memory.hear_alarm(3, at(60_000));
    assert_eq!(memory.vouched_until(ONE, &third), None);
    memory.acknowledge(ack(3, 59_999));
    assert_eq!(memory.vouched_until(ONE, &third), None, "it may have answered that before the alarm");
}

#[test]
fn a_follower_that_is_stuck_grows_old_though_its_store_answers() {
    let mut memory = sleeping_leader();
    let view = |ms| Leading { commit: Some(10), ..leading(answers(0, ms), answers(0, ms)) };
    for ms in [60_000, 61_000] {
        assert_eq!(memory.look_leading(&view(ms), at(ms), 0.0), Step::Heartbeat);
        assert_eq!(memory.vouched_until(ONE, &view(ms).peers[0]), Some(at(60_000)));
    }
}

#[test]
fn a_leader_without_a_quorum_raises_one_alarm_and_is_quiet_half_of_the_time() {
    let mut memory = sleeping_leader();
    memory.want_quorum(at(60_000));
    let mut look = |ms| {
        let step = memory.look_leading(&leading(answers(0, ms), answers(0, ms)), at(ms), 0.0);
        (step, memory.take_alarm(), memory.leads_as(ONE))
    };
    assert_eq!(look(60_000), (Step::Heartbeat, false, true), "to have slept is no loss of the quorum");
    assert_eq!(look(60_100), (Step::Wait, false, true));
    assert_eq!(look(62_000), (Step::Wait, true, false));
    assert_eq!(look(65_900), (Step::Wait, false, false));
    assert_eq!(look(66_000), (Step::Heartbeat, false, false));
}

#[test]
fn a_leader_that_is_stuck_in_a_write_falters_though_it_looks_settled() {
    let (mut memory, view) = (sleeping_leader(), leading(answers(0, 0), answers(0, 0)));
    memory.writes = 1;
    assert_eq!(memory.look_leading(&view, at(60_000), 0.0), Step::Heartbeat);
    memory.look_leading(&view, at(62_000), 0.0);
    assert!(memory.take_alarm() && memory.falters_as(ONE));
}

#[test]
fn a_leader_that_hands_over_or_votes_has_a_successor_and_a_later_leadership_has_none() {
    let later = LeaderId { term: 6, node_id: 1 };
    let helps: [fn(&mut Memory); 2] =
        [|m| m.hand_over(ONE, 3), |m| m.grant(LeaderId { term: 5, node_id: 3 })];
    for help in helps {
        let mut memory = sleeping_leader();
        help(&mut memory);
        assert_eq!((memory.successor(ONE), memory.successor(later)), (Some(3), None));
        assert_eq!(memory.look_leading(&leading(answers(0, 0), answers(0, 0)), at(300), 0.0), Step::Wait);
        assert!(memory.take_alarm());
    }
}

#[test]
fn a_quorum_is_a_majority_of_each_half_and_of_this_leaders_answers() {
    let mut memory = Memory::new(1, Timing::default(), at(0));
    [(2, 500), (3, 400), (4, 300), (5, 200)].into_iter().for_each(|(r, ms)| memory.acknowledge(ack(r, ms)));
    let acked = |leader, halves: &[&[u64]]| {
        let configs: Vec<_> = halves.iter().map(|half| half.iter().copied().collect()).collect();
        memory.quorum_acked(leader, &configs, at(900))
    };
    assert_eq!(acked(ONE, &[&[1]]), Some(at(900)));
    assert_eq!(acked(ONE, &[&[1, 2, 3]]), Some(at(500)));
    assert_eq!(acked(ONE, &[&[1, 2, 3, 4]]), Some(at(400)));
    assert_eq!(acked(ONE, &[&[1, 2, 3], &[3, 4, 5]]), Some(at(300)));
    assert_eq!(acked(ONE, &[&[1, 2, 3], &[5, 6, 7]]), None);
    assert_eq!(acked(LeaderId { term: 5, node_id: 1 }, &[&[1, 2, 3]]), None);
}

#[test]
fn a_sleeping_follower_stands_soon_when_its_leaders_store_is_gone_and_later_after_an_alarm() {
    let well = answers(0, 60_000);
    assert_eq!(sleeping_follower().look_following(&following(well), at(60_400), 0.0), Step::Sleep);
    for sight in [Sight::Silent, answers(61_000, 61_000)] {
        let mut memory = sleeping_follower();
        assert_ne!(memory.look_following(&following(sight), at(62_000), 0.0), Step::Stand);
        assert_ne!(memory.look_following(&following(sight), at(62_400), 0.0), Step::Stand);
        assert_eq!(memory.look_following(&following(sight), at(62_500), 0.0), Step::Stand);
    }
    // Who was handed the leadership gets its time.
    let mut memory = sleeping_follower();
    memory.hear_alarm(2, at(60_000));
    assert_eq!(memory.look_following(&following(well), at(60_100), 0.0), Step::Ask);
    assert_eq!(memory.look_following(&following(well), at(62_500), 0.0), Step::Stand);
}

#[test]
fn nobody_stands_who_may_not_and_an_election_gets_its_time() {
    let (mut memory, dead) = (sleeping_follower(), following(Sight::Silent));
    memory.may_stand = false;
    assert_eq!(memory.look_following(&dead, at(5_000), 0.0), Step::Wait);
    assert_eq!(memory.look_following(&dead, at(9_000), 0.0), Step::Wait);
    memory.may_stand = true;
    memory.note_stood(at(9_000), 0.0);
    assert_eq!(memory.look_following(&dead, at(9_900), 0.0), Step::Wait);
    assert_eq!(memory.look_following(&dead, at(10_000), 0.0), Step::Stand);
    assert_eq!(memory.look_following(&Following { is_voter: false, ..dead }, at(20_000), 0.0), Step::Sleep);
}

#[test]
fn no_heartbeat_goes_beside_a_write_unless_that_is_late_or_a_follower_is_in_doubt() {
    let step = |third, ms| {
        let mut memory = sleeping_leader();
        memory.writes = 1;
        memory.look_leading(&leading(answers(0, 0), third), at(ms), 0.0)
    };
    assert_eq!(step(answers(0, 0), 600), Step::Wait);
    assert_eq!(step(answers(0, 0), 1_100), Step::Heartbeat);
    assert_eq!(step(Sight::Unknown, 600), Step::Heartbeat);
}

#[test]
fn an_unanswered_heartbeat_is_repeated_later_while_the_stores_answer() {
    for (third, repeated_ms) in [(answers(0, 0), 60_700), (Sight::Unknown, 60_300)] {
        let (mut memory, view) = (sleeping_leader(), leading(answers(0, 0), third));
        memory.want_quorum(at(60_000));
        let sent = (60_000..=60_700)
            .step_by(100)
            .filter(|ms| memory.look_leading(&view, at(*ms), 0.0) == Step::Heartbeat);
        assert_eq!(sent.take(2).collect::<Vec<_>>(), [60_000, repeated_ms]);
    }
}

#[test]
fn a_heartbeat_goes_in_a_list_only_if_nothing_has_changed() {
    let well = answers(0, 0);
    let may_list = |change: fn(&mut Memory), view: &Leading| {
        let mut memory = sleeping_leader();
        memory.want_renewal(at(100));
        change(&mut memory);
        assert_eq!(memory.look_leading(view, at(1_000), 0.0), Step::Heartbeat);
        memory.may_list(view)
    };
    assert!(may_list(|_| {}, &leading(well, well)));
    assert!(may_list(|_| {}, &leading(well, Sight::Silent)));
    assert!(!may_list(|_| {}, &leading(Sight::Silent, Sight::Silent)));
    assert!(!may_list(|_| {}, &leading(well, Sight::Unknown)));
    assert!(!may_list(|_| {}, &Leading { commit: Some(10), ..leading(well, well) }));
    let peers = vec![peer(2, well), Peer { has_all: false, ..peer(3, well) }];
    assert!(!may_list(|_| {}, &Leading { peers, ..leading(well, well) }));
    assert!(!may_list(|memory| memory.writes = 1, &leading(well, well)));
    assert!(!may_list(|memory| memory.want_quorum(at(900)), &leading(well, well)));
    assert!(!may_list(Memory::note_list_refused, &leading(well, well)));
}

#[test]
fn who_noticed_a_death_before_the_others_asks_again_soon() {
    let (mut memory, dead) = (sleeping_follower(), following(Sight::Silent));
    memory.look_following(&dead, at(60_000), 0.0);
    memory.note_stood(at(60_100), 0.9);
    assert_eq!(memory.look_following(&dead, at(60_500), 0.0), Step::Wait);
    assert_eq!(memory.look_following(&dead, at(60_600), 0.0), Step::Stand);
}
