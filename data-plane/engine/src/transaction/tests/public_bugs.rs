//! Bugs that other systems have had. A test's name ends with the bug's id.

use super::group::*;
use crate::command::*;
use crate::shard::Validity;
use crate::transaction::{Coordinator, Reply, Response, Step, Transaction};
use bytes::Bytes;
use undb_types::{LARGE_BATCH_LEN_MAX, LinkRole};

pub fn two_shards() -> (Group, Group) {
    (Group::new(1, "a", "m"), Group::new(2, "m", ""))
}

#[test]
fn a_prepare_that_arrives_after_its_abort_is_resolved_by_its_shard_tikv_1649() {
    let (mut home, mut other) = two_shards();
    let attempt = home.attempt(1);
    assert_eq!(other.run(finish(&attempt, None)), Outcome::Done);
    other.lock(&attempt, writes([add("x")]));
    other.fail_over();
    let found = other.shard().locks().remove(0).attempt;
    assert_eq!(home.run(ask(&found)), Outcome::Decided(None));
    other.run(finish(&found, None));
    assert_eq!((other.value("x"), other.shard().has_transactions()), (None, false));
}

#[test]
fn a_prepare_that_is_repeated_after_the_commit_is_not_applied_tidb_43540() {
    let (mut home, mut other) = two_shards();
    let attempt = home.attempt(1);
    let receipt = other.lock(&attempt, writes([add("x")]));
    assert_eq!(other.lock(&attempt, writes([add("x")])), receipt);
    let commit = home.commit(&attempt, writes([add("a")]), receipt);
    other.run_all(&[finish(&attempt, Some(commit)), finish(&attempt, Some(commit))]);
    assert!(other.lock(&attempt, writes([add("x")])) > commit.stamp);
    assert_eq!(home.run(ask(&attempt)), Outcome::Decided(Some(commit)));
    other.run(finish(&attempt, Some(commit)));
    assert_eq!((home.value("a"), other.value("x")), (Some("1".into()), Some("1".into())));
}

#[test]
fn an_aborted_attempt_never_commits_after_its_home_is_merged_away_cockroach_36318() {
    let (mut left, mut home) = two_shards();
    let attempt = home.attempt(1);
    assert_eq!(home.run(ask(&attempt)), Outcome::Decided(None));
    assert!(left.merge(&mut home));
    assert!(matches!(home.run(ask(&attempt)), Outcome::Rejected { code: RejectCode::Reshaped, .. }));
    assert_eq!(left.run(decide(&attempt, writes([add("x")]), 7)), Outcome::AttemptFenced);
    let mut heir = left.split(3, "k").expect("a split");
    assert_eq!(heir.run(decide(&attempt, writes([add("x")]), 7)), Outcome::AttemptFenced);
    heir.commit(&heir.attempt(2), writes([add("x")]), 7);
    assert_eq!(heir.value("x"), Some("1".into()));
}

#[test]
fn a_split_between_prepare_and_finish_loses_no_row_yugabyte_30555() {
    let (mut home, mut other) = two_shards();
    let attempt = home.attempt(1);
    let receipt = other.lock(&attempt, writes([add("n"), add("x")]));
    let commit = home.commit(&attempt, Part::default(), receipt);
    assert!(other.split(3, "p").is_none() && home.split(3, "c").is_none());
    other.run(finish(&attempt, Some(commit)));
    let heir = other.split(3, "p").expect("a split");
    assert_eq!((other.value("n"), heir.value("x")), (Some("1".into()), Some("1".into())));
    [other, heir].iter().for_each(Group::assert_replicas_agree);
}

#[test]
fn an_unknown_decide_is_no_failure_and_aborts_nothing_tidb_21355() {
    let attempt = two_shards().0.attempt(1);
    let parts = vec![(Bytes::new(), writes([add("a")])), (Bytes::new(), writes([add("x")]))];
    let (mut coordinator, _) =
        Coordinator::start(Transaction { request: request(1), attempt, wants_results: false, parts });
    let steps =
        coordinator.on_prepare(1, Response::Outcome(Outcome::Prepared { receipt: 8, results: Vec::new() }));
    assert!(matches!(steps[..], [Step::Decide { .. }]));
    assert_eq!(coordinator.on_decide(Response::Unknown), [Step::Reply(Reply::Unknown)]);
    assert!(coordinator.is_done() && coordinator.on_decide(Response::Refused).is_empty());
}

#[test]
fn only_one_of_two_inserts_into_an_empty_range_commits_scalardb_65() {
    let (mut home, mut other) = two_shards();
    let (first, second, empty) = (home.attempt(1), home.attempt(2), other.check_range("p", "q"));
    let insert = |key| part(vec![empty.clone()], vec![add(key)]);
    let receipt = other.lock(&first, insert("p1"));
    assert_eq!(other.run(prepare(&second, insert("p2"))), Outcome::Locked(holder(&first)));
    assert_eq!(other.write(add("p3")), Outcome::Locked(holder(&first)));
    other.run(finish(&first, Some(home.commit(&first, Part::default(), receipt))));
    assert_eq!(other.run(prepare(&second, insert("p2"))), Outcome::Conflict);
}

#[test]
fn a_checked_key_that_has_expired_but_is_not_swept_is_a_conflict_redis_9068() {
    let (home, mut other) = two_shards();
    other.write(timed("x"));
    let check = other.check("x");
    other.now_ms += 10;
    assert_eq!(
        other.run(prepare(&home.attempt(1), part(vec![check.clone()], Vec::new()))),
        Outcome::Conflict
    );
    assert_eq!((other.validity(&check), other.shard().stats().keys), (Validity::Changed(0), 1));
}

#[test]
fn an_abort_of_100_000_records_takes_one_entry_and_reads_none_of_them_cockroach_48790() {
    let (home, mut other) = two_shards();
    let attempt = home.attempt(1);
    let locks = [1, 2].map(|number| {
        let part = writes((0..LARGE_BATCH_LEN_MAX).map(|n| Mutation::put(format!("x{n:05}-{number}"), "v")));
        other.run(TransactionCommand::Prepare(Prepare {
            attempt: attempt.clone(),
            number,
            part,
            wants_results: false,
        }));
        LockId { attempt: attempt.id, part: number }
    });
    other.fail_over();
    assert_eq!(other.shard().locks().iter().map(|lock| lock.exclusive_keys).sum::<usize>(), 100_000);
    assert_eq!(other.write(add("x49999-1")), Outcome::Locked(holder(&attempt)));
    other.run_all(&locks.map(|lock| TransactionCommand::Finish { lock, commit: None }.into()));
    assert_eq!(*other.replicas[0].tree.looks.lock(), 0);
    assert!(matches!(other.write(add("x49999-1")), Outcome::Applied { .. }));
    assert_eq!(other.shard().tree().scan_system(b"l", None, 1).expect("readable"), []);
}

#[test]
fn no_watermark_passes_a_lock_when_its_shard_is_to_merge_tikv_10215() {
    for is_left in [true, false] {
        let (mut left, mut right) = two_shards();
        [&mut left, &mut right].into_iter().for_each(|group| group.track(LinkRole::default()));
        let (attempt, key) = (left.attempt(1), if is_left { "b" } else { "x" });
        let receipt = if is_left { &mut left } else { &mut right }.lock(&attempt, writes([add(key)]));
        assert!(!left.merge(&mut right));
        let locked = if is_left { &mut left } else { &mut right };
        locked.run(TransactionCommand::RaiseClock { above: receipt + 1_000_000 });
        let resolved = locked.shard().resolved();
        assert_eq!((resolved.stamp, resolved.oldest_receipt), (receipt, Some(receipt)));
        locked.run(finish(&attempt, None));
        assert!(left.merge(&mut right));
        assert!(left.shard().resolved().stamp > receipt + 1_000_000);
    }
}
