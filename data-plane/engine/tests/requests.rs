//! What one request may cost, and what it is answered when it comes again.

use crate::support;
use crate::support::world::{MemHome, World};
use undb_engine::command::*;
use undb_engine::shard::*;
use undb_types::{BATCH_LEN_MAX, KeyRange, LARGE_BATCH_LEN_MAX};

const NOW: u64 = 1_700_000_000_000;

fn world() -> World {
    World::new(Box::new(MemHome::default()))
}

#[test]
fn a_repeated_batch_gets_its_first_answer_however_long_it_is() {
    let puts = |len: usize| (0..len).map(|n| Mutation::put(n.to_string(), "v")).collect::<Vec<_>>();
    let count = |n: usize| Op::Increment { by: n as i64, initial: 0, ttl_ms: 0 };
    let counts = (0..BATCH_LEN_MAX).map(|n| Mutation::new(format!("n{n}"), count(n))).collect();
    let mut w = world();
    let mut first = Vec::new();
    for (seq, mutations) in (1..).zip([puts(60), puts(LARGE_BATCH_LEN_MAX), counts]) {
        let request = Some(RequestId { client: 5, seq, first_attempt_ms: NOW });
        let command = Command { request, action: Action::Write(mutations) };
        let outcome = w.command(NOW, command.clone());
        assert!(matches!(outcome, Outcome::Applied { .. }), "{outcome:?}");
        first.push((command, outcome));
    }
    for _ in 0..2 {
        for (command, outcome) in &first {
            assert_eq!(w.command(NOW, command.clone()), *outcome);
        }
        w.flush();
        w.reopen();
        // And elsewhere, after a snapshot.
        w.move_into(Box::new(MemHome::default()));
    }
}

#[test]
fn a_scan_over_expired_records_reads_only_so_much_and_goes_on() {
    let mut w = world();
    for n in 0..20u8 {
        let op = Op::Put { value: vec![n; 1 << 20].into(), kind: 0, expiry: Expiry::TtlMs(1000) };
        w.write(NOW, Mutation::new(vec![b'a', n], op));
    }
    w.write(NOW, Mutation::put("b", "live"));
    for reverse in [false, true] {
        let (mut range, mut pages, mut found) = (KeyRange::all(), 0, 0);
        loop {
            let request = ScanRequest { range: range.clone(), reverse, ..Default::default() };
            let page = w.shard().scan(&request, NOW + 5000).expect("readable");
            pages += 1;
            found += page.rows.len();
            match page.next {
                Some(next) if reverse => range.end = next,
                Some(next) => range.start = next,
                None => break,
            }
        }
        assert_eq!((found, pages), (1, 3), "reverse: {reverse}");
    }
}

#[test]
fn a_replica_that_is_stuck_decides_as_the_others_did() {
    let swap = || Command::write(vec![Mutation::put("k", "new").when(Condition::Value("old".into()))]);
    let (mut one, mut other) = (world(), world());
    for w in [&mut one, &mut other] {
        w.write(NOW, Mutation::put("k", "old"));
    }
    assert!(matches!(one.command(NOW, swap()), Outcome::Applied { .. }));
    assert_eq!((one.shard().verdicts(0), one.shard().verdicts(1)), (vec![], vec![true]));
    // It could see for itself; that it does not shows that it reads nothing.
    other.shard().believe(1, vec![false]);
    assert!(matches!(other.command(NOW, swap()), Outcome::ConditionFailed { .. }));
    assert_eq!((other.shard().verdicts(1), other.shard().stuck_at()), (vec![false], None));
    assert!(matches!(other.command(NOW, swap()), Outcome::Applied { .. }), "of that one entry only");
}

#[test]
fn conditions_answers_and_counts_share_one_look_at_a_key() {
    let tree = std::sync::Arc::new(support::mem_tree::MemTree::open(Default::default()));
    let shard = Shard::open(tree.clone(), ShardOptions::default()).expect("opens");
    // More keys than are found without a map.
    let puts = || (0..20).map(|n| Mutation::put(format!("k{n}"), "v"));
    let swaps = puts().map(|put| Mutation { return_previous: true, ..put.when(Condition::Present) });
    let commands = [Command::write(puts().collect()), Command::write(swaps.collect())];
    for index in 1..=2 {
        let body = Payload::Commands(encode(EntryHeader { now_ms: NOW, ..Default::default() }, &commands));
        let id = undb_types::LogId { term: 1, leader: 1, index };
        shard.apply(AppliedEntry { id, body, at: None }).expect("applies");
        assert_eq!(std::mem::take(&mut *tree.looks.lock()), 20);
    }
}
