//! Tests of the order of turns and writes, and of their time limits.

use super::*;
use proptest::prelude::*;

const PATIENCE: Duration = Duration::from_millis(500);
/// The id of the only long turn.
const LONG: u64 = u64::MAX;
const NOTHING: [&str; 0] = [];

/// A queue whose turns and writes are known by small numbers, with a clock.
struct Shard {
    queue: TurnQueue<u64, u64, u64>,
    now: Instant,
    passed: HashMap<u64, u64>,
}

fn keys(names: &str) -> Vec<Bytes> {
    names.split_whitespace().map(|name| Bytes::copy_from_slice(name.as_bytes())).collect()
}

impl Shard {
    fn new() -> Self {
        Self { queue: TurnQueue::default(), now: Instant::now(), passed: HashMap::default() }
    }

    fn events(&mut self) -> Vec<String> {
        let events = std::mem::take(&mut self.queue.changes).events;
        let describe = |event| match event {
            Event::Pass { write, number, .. } => {
                self.passed.insert(write, number);
                format!("pass {write}")
            }
            Event::Refuse(write) => format!("refuse {write}"),
            Event::Supersede(write) => format!("supersede {write}"),
            Event::Answer(turn, Status::Held { .. }) => format!("held {turn}"),
            Event::Answer(turn, Status::Waiting) => format!("waiting {turn}"),
            Event::Answer(turn, Status::None) => format!("none {turn}"),
        };
        events.into_iter().map(describe).collect()
    }

    fn ask_as(&mut self, id: u64, names: &str, is_shared: bool) -> Vec<String> {
        let prefixes = Prefixes::new(keys(names), Default::default());
        let request = TurnRequest {
            id,
            prefixes,
            is_shared,
            is_long: id == LONG,
            session: 1,
            answer_by: self.now + PATIENCE,
        };
        self.queue.ask(request, id, id, self.now);
        self.events()
    }

    fn ask(&mut self, id: u64, names: &str) -> Vec<String> {
        self.ask_as(id, names, false)
    }

    fn write(&mut self, id: u64, names: &str, turn: u64) -> Vec<String> {
        let request =
            WriteRequest { keys: keys(names), id: Some((1, id)), turn, answer_by: self.now + PATIENCE };
        self.queue.write(request, id, self.now);
        self.events()
    }

    fn finish(&mut self, id: u64) -> Vec<String> {
        self.queue.finish(self.passed[&id], self.now);
        self.events()
    }

    fn release(&mut self, id: u64) -> Vec<String> {
        self.queue.release(id, self.now);
        self.events()
    }

    fn wait(&mut self, time: Duration) -> Vec<String> {
        self.now += time;
        self.queue.expire(self.now, |_| false);
        self.events()
    }
}

#[test]
fn turns_and_writes_go_in_order_of_arrival_and_other_keys_do_not_wait() {
    let mut shard = Shard::new();
    assert_eq!(shard.ask(1, "a b"), ["held 1"]);
    assert_eq!(shard.write(2, "a1", 0), NOTHING);
    assert_eq!(shard.ask(3, "a"), NOTHING);
    assert_eq!(shard.write(4, "a2", 0), NOTHING);
    assert_eq!(shard.write(5, "c", 0), ["pass 5"]);
    assert_eq!(shard.ask(6, "d"), ["held 6"]);
    assert_eq!(shard.write(7, "a1 d", 1), ["pass 7"], "a holder never waits");
    assert_eq!(shard.write(8, "a1", 3), NOTHING, "a turn that is not granted gives no priority");
    assert_eq!(shard.release(1), ["pass 2"]);
    assert_eq!(shard.finish(2), ["held 3"]);
    assert_eq!(shard.release(3), ["pass 4", "pass 8"]);
}

#[test]
fn the_first_turn_waits_for_the_writes_that_were_only_counted() {
    let mut shard = Shard::new();
    assert!(shard.queue.admit_untracked());
    assert_eq!(shard.ask(1, "a"), NOTHING);
    assert!(!shard.queue.admit_untracked());
    let now = shard.now;
    shard.queue.finish_untracked(|| now);
    assert_eq!(shard.events(), ["held 1"]);
    shard.release(1);
    assert!(shard.queue.admit_untracked());
}

#[test]
fn a_refused_write_and_a_waiting_turn_keep_their_places_until_they_lapse() {
    for returns in [true, false] {
        let mut shard = Shard::new();
        shard.ask(1, "a");
        shard.write(2, "a", 0);
        assert_eq!(shard.write(2, "a", 0), ["supersede 2"]);
        shard.ask(3, "a");
        assert_eq!(shard.wait(PATIENCE), ["waiting 3", "refuse 2"]);
        assert_eq!(shard.release(1), NOTHING);
        assert_eq!(shard.wait(LEASE - PATIENCE / 2), NOTHING);
        assert_eq!(shard.ask(3, "a"), NOTHING);
        if returns {
            assert_eq!(shard.write(2, "a", 0), ["pass 2"]);
            assert_eq!(shard.finish(2), ["held 3"]);
        } else {
            assert_eq!(shard.wait(PATIENCE / 2), ["held 3"]);
        }
    }
}

#[test]
fn a_write_without_time_to_wait_is_refused_at_once_and_keeps_its_place() {
    let mut shard = Shard::new();
    let hurry = |shard: &mut Shard| {
        let request = WriteRequest { keys: keys("a"), id: Some((1, 2)), turn: 0, answer_by: shard.now };
        shard.queue.write(request, 2, shard.now);
        shard.events()
    };
    shard.ask(1, "a");
    assert_eq!(hurry(&mut shard), ["refuse 2"]);
    shard.ask(3, "a");
    assert_eq!(hurry(&mut shard), ["refuse 2"]);
    assert_eq!(shard.release(1), NOTHING);
    assert_eq!(hurry(&mut shard), ["pass 2"]);
    assert_eq!(shard.finish(2), ["held 3"]);
}

#[test]
fn a_turn_ends_without_renewal_with_its_session_and_at_the_limit() {
    let mut shard = Shard::new();
    shard.ask(1, "a");
    shard.wait(LEASE);
    assert_eq!(shard.ask(1, ""), ["none 1"]);
    shard.ask(2, "a");
    shard.queue.expire(shard.now, |holder| *holder == 2);
    assert!(shard.queue.is_idle());
    shard.ask(3, "a");
    let began = shard.now;
    while shard.ask(3, "") == ["held 3"] {
        shard.wait(LEASE / 2);
    }
    assert_eq!(shard.now - began, HOLD_MAX);
}

#[test]
fn no_sequence_of_turns_holds_a_write_beyond_the_limit() {
    let mut shard = Shard::new();
    let began = shard.now;
    loop {
        for id in 1..=3 {
            shard.ask(id, "a");
        }
        if shard.write(9, "a", 0) == ["pass 9"] || shard.wait(PATIENCE).contains(&"pass 9".into()) {
            break;
        }
    }
    assert_eq!(shard.now - began, HOLD_MAX);
}

#[test]
fn a_long_turn_holds_a_write_until_its_own_limit() {
    let mut shard = Shard::new();
    let began = shard.now;
    loop {
        shard.ask(LONG, "a");
        if shard.write(9, "a", 0) == ["pass 9"] || shard.wait(PATIENCE).contains(&"pass 9".into()) {
            break;
        }
    }
    assert_eq!(shard.now - began, LONG_HOLD_MAX);
}

#[test]
fn shared_turns_overlap_and_leave_writers_half_of_the_time() {
    let mut shard = Shard::new();
    assert_eq!(shard.ask_as(1, "a", true), ["held 1"]);
    assert_eq!(shard.ask_as(2, "a", true), ["held 2"]);
    assert_eq!(shard.write(3, "a", 0), NOTHING);
    shard.release(1);
    assert_eq!(shard.release(2), ["pass 3"]);
    shard.finish(3);
    let mut held = 0;
    for id in 10..410 {
        held += usize::from(shard.ask_as(id, "a", true) == [format!("held {id}")]);
        shard.wait(Duration::from_millis(100));
        shard.release(id);
    }
    assert_eq!(held, 200);
}

#[test]
fn a_session_gets_a_limited_number_of_turns_and_a_former_leader_answers_all() {
    let mut shard = Shard::new();
    for id in 1..=SESSION_TURNS_MAX as u64 {
        shard.ask(id, "a");
    }
    assert_eq!(shard.ask(999, "b"), ["none 999"]);
    shard.write(1000, "a", 0);
    shard.queue.clear(shard.now);
    let events = shard.events();
    assert_eq!((events.len(), events.last()), (SESSION_TURNS_MAX, Some(&"refuse 1000".to_owned())));
    assert!(shard.queue.is_idle());
}

proptest! {
    #[test]
    fn everything_gets_through_and_never_beside_a_conflicting_turn(
        arrivals in prop::collection::vec((any::<bool>(), "[abc] [abc]", any::<bool>()), 1..30),
    ) {
        let (mut shard, mut running, mut done) = (Shard::new(), Vec::<usize>::new(), 0);
        let mut next = 0;
        while done < arrivals.len() {
            let events = match arrivals.get(next).filter(|(.., is_early)| *is_early || running.is_empty()) {
                Some((is_turn, names, _)) => {
                    next += 1;
                    if *is_turn { shard.ask(next as u64, names) } else { shard.write(next as u64, names, 0) }
                }
                None => {
                    prop_assert!(!running.is_empty(), "deadlock");
                    let id = running.remove(0);
                    done += 1;
                    if arrivals[id - 1].0 { shard.release(id as u64) } else { shard.finish(id as u64) }
                }
            };
            for event in events {
                let id: usize = event[5..].parse().expect("a grant or a pass");
                let (is_turn, names, _) = &arrivals[id - 1];
                for (is_other_turn, others, _) in running.iter().map(|other| &arrivals[other - 1]) {
                    let overlaps = keys(names).iter().any(|key| keys(others).contains(key));
                    prop_assert!(!(overlaps && (*is_turn || *is_other_turn)));
                }
                running.push(id);
            }
        }
        prop_assert!(shard.queue.is_idle() && shard.queue.writes.is_empty());
    }
}
