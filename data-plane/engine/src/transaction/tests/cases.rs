//! What the simulation does not reach: limits, links, streams, waiting, and entries with several commands.

use super::group::*;
use super::public_bugs::two_shards;
use crate::command::*;
use crate::shard::{Load, LockWait, ScanRequest, Validity};
use crate::transaction::{Coordinator, Reply, Response, Step, Transaction};
use crate::tree::Presence;
use bytes::Bytes;
use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Waker};
use undb_types::{LinkRole, Positions, Replication, SiteAccess, link_term, site_of};

fn is_ready(wait: &mut LockWait) -> bool {
    Pin::new(wait).poll(&mut Context::from_waker(Waker::noop())).is_ready()
}

fn is_applied(outcome: Outcome) -> bool {
    matches!(outcome, Outcome::Applied { .. })
}

/// Runs one attempt without faults. The first part goes to the first shard, and all others to the second.
fn commit(shards: &mut (Group, Group), client: u64, wants_results: bool, mut parts: Vec<Part>) -> Reply {
    parts.iter_mut().flat_map(|part| &mut part.indexes).zip(0..).for_each(|(index, next)| *index = next);
    let (attempt, parts) =
        (shards.0.attempt(shards.0.next_id().index), parts.into_iter().map(|part| (Bytes::new(), part)));
    let (mut coordinator, steps) = Coordinator::start(Transaction {
        request: request(client),
        attempt,
        wants_results,
        parts: parts.collect(),
    });
    let (mut steps, mut replies) = (VecDeque::from(steps), Vec::new());
    while let Some(step) = steps.pop_front() {
        match step {
            Step::Prepare { part, command, .. } => {
                steps.extend(coordinator.on_prepare(part, Response::Outcome(shards.1.run(command))))
            }
            Step::Decide { command, .. } => {
                steps.extend(coordinator.on_decide(Response::Outcome(shards.0.run(command))))
            }
            Step::Abort { command, .. } => drop(shards.1.run(command)),
            Step::Complete(completion) => {
                completion.finishes().into_iter().for_each(|(_, finish)| drop(shards.1.run(finish)));
                shards.0.run(TransactionCommand::Forget(vec![completion.record().attempt]));
            }
            Step::Reply(reply) => replies.push(reply),
        }
    }
    assert!(coordinator.is_done() && replies.len() == 1);
    for group in [&shards.0, &shards.1] {
        assert!(!group.shard().has_transactions());
        group.assert_replicas_agree();
    }
    replies.remove(0)
}

#[test]
fn results_are_returned_by_index_and_remembered_unless_they_are_large() {
    for len in [10, 5000] {
        let (mut shards, old) = (two_shards(), Bytes::from(vec![b'v'; len]));
        shards.1.write(Mutation::put("y", old.clone()));
        let parts = vec![
            writes([add("a")]),
            writes([add("x"), add("x").with_previous(), delete("y").with_previous()]),
        ];
        let Reply::Outcome(Outcome::Committed { version, results, lacks_results: false, is_repeat: false }) =
            commit(&mut shards, 1, true, parts.clone())
        else {
            panic!("not committed");
        };
        let found: Vec<_> =
            results.iter().map(|(index, result)| (*index, result.version, result.number)).collect();
        assert_eq!(found, [(0, version, 1), (1, version, 1), (2, version, 2), (3, 0, 0)]);
        let previous = |nth: usize| results[nth].1.previous.clone().expect("a record");
        assert_eq!((previous(2).meta.version, previous(3).value), (version, Some(old)));
        assert_eq!(shards.1.row("x").expect("a record").meta.version, version);
        let (lacks_results, results) = if len > 1000 { (true, Vec::new()) } else { (false, results) };
        let repeated = Outcome::Committed { version, results, lacks_results, is_repeat: true };
        assert_eq!(commit(&mut shards, 1, true, parts), Reply::Outcome(repeated));
        assert_eq!(shards.1.value("x"), Some("2".into()));
    }
}

#[test]
fn a_refusal_of_any_part_is_remembered_and_changes_nothing() {
    let (mut shards, large) = (two_shards(), Bytes::from(vec![b'v'; 5000]));
    shards.1.write(Mutation::put("y", large.clone()));
    let parts = vec![
        writes([add("a")]),
        writes([add("x")]),
        writes([delete("y").when(Condition::Absent).with_previous()]),
    ];
    for value in [Some(large), None] {
        let Reply::Outcome(Outcome::ConditionFailed { failed: 2, current: Some(current) }) =
            commit(&mut shards, 1, false, parts.clone())
        else {
            panic!("the condition holds");
        };
        assert_eq!(current.value, value);
        // A retry now finds that the condition holds, and gets the remembered refusal, which has no large value.
        shards.1.write(delete("y"));
    }
    shards.1.write(Mutation::put("y", "text"));
    let parts = vec![writes([add("a")]), writes([add("y")])];
    let rejected = commit(&mut shards, 2, false, parts.clone());
    assert!(matches!(rejected, Reply::Outcome(Outcome::Rejected { code: RejectCode::NotAnInteger, .. })));
    let stale = part(vec![Check { count: 1, ..shards.0.check("a") }], Vec::new());
    assert_eq!(
        commit(&mut shards, 3, false, vec![stale, writes([add("y")])]),
        Reply::Outcome(Outcome::Conflict)
    );
    shards.1.write(delete("y"));
    assert_eq!(commit(&mut shards, 2, false, parts), rejected);
    let twice = commit(&mut shards, 4, false, vec![Part::default(), writes([add("x")]), writes([add("x")])]);
    assert!(matches!(twice, Reply::Outcome(Outcome::Rejected { code: RejectCode::Invalid, .. })));
    assert_eq!((shards.0.shard().stats().keys, shards.1.shard().stats().keys), (0, 0));
}

#[test]
fn a_transaction_with_one_part_is_one_entry_and_leaves_the_state_in_its_old_format() {
    let mut shards = two_shards();
    let (next, parts) =
        (shards.0.next_id(), vec![part(vec![shards.0.check_range("a", "c")], vec![add("a")])]);
    let committed = Outcome::Committed {
        version: next.index,
        results: Vec::new(),
        lacks_results: false,
        is_repeat: false,
    };
    assert_eq!(commit(&mut shards, 1, false, parts.clone()), Reply::Outcome(committed));
    assert_eq!(commit(&mut shards, 2, false, parts), Reply::Outcome(Outcome::Conflict));
    assert_eq!(shards.0.shard().applied().state[0], 2);
}

#[test]
fn an_older_attempt_waits_and_a_younger_one_releases_its_locks() {
    let home = two_shards().0;
    let start = |number| {
        let parts = vec![(Bytes::new(), Part::default()); 4];
        let transaction =
            Transaction { request: None, attempt: home.attempt(number), wants_results: false, parts };
        Coordinator::start(transaction).0
    };
    let (middle, prepared) =
        (holder(&home.attempt(2)), Response::Outcome(Outcome::Prepared { receipt: 8, results: Vec::new() }));
    let locked = Response::Outcome(Outcome::Locked(middle));
    assert!(matches!(
        start(1).on_prepare(2, locked.clone())[..],
        [Step::Prepare { part: 2, after: Some(_), .. }]
    ));
    let mut younger = start(3);
    assert_eq!(younger.on_prepare(1, prepared.clone()), []);
    let abort = Step::Abort { part: 1, command: finish(&home.attempt(3), None) };
    assert_eq!(
        younger.on_prepare(2, locked),
        [abort, Step::Reply(Reply::Retry { blocked: Some((2, middle)) })]
    );
    assert!(!younger.is_done());
    assert!(
        matches!(younger.on_prepare(3, prepared)[..], [Step::Abort { part: 3, .. }]) && younger.is_done()
    );
}

#[test]
fn every_read_reports_the_exclusive_locks_in_what_it_has_passed() {
    let (home, mut group) = two_shards();
    ["n", "p", "r"].into_iter().for_each(|key| drop(group.write(add(key))));
    let (attempt, read) = (home.attempt(1), group.check("n"));
    group.lock(&attempt, part(vec![read], vec![add("q")]));
    let (shard, lock) = (group.shard(), Some(holder(&attempt)));
    assert_eq!((group.get("n").locked, group.get("q").locked), (None, lock));
    let page = |reverse, limit| {
        shard.scan(&ScanRequest { reverse, limit, ..scan("m", "") }, NOW_MS).expect("a page").locked
    };
    assert_eq!([page(false, 1), page(false, 2), page(true, 1), page(true, 2)], [None, lock, None, lock]);
    let query = |rows| {
        let read =
            shard.read_many(NOW_MS, |_| true, |reader, _| Ok(reader.range(&group.range)?.take(rows).count()));
        read.expect("readable").1.locked
    };
    assert_eq!([query(0), query(2), query(3), query(9)], [None, None, lock, lock]);
    let view = |start| shard.view(&scan(start, "").range, NOW_MS).expect("a view").has_locks;
    assert!(view("q") && !view("r"));
}

#[test]
fn a_read_reports_a_lock_that_is_released_after_its_view_but_none_that_comes_later() {
    let (home, group) = two_shards();
    let (shard, attempt) = (group.shard(), home.attempt(1));
    let read_during = |command: Command| {
        let read = shard.read_many(
            NOW_MS,
            |_| true,
            |reader, _| {
                shard.apply_unanswered(group.entry(&[command]))?;
                Ok(reader.find(&"x".into())?)
            },
        );
        read.expect("readable").1.locked
    };
    assert_eq!(read_during(prepare(&attempt, writes([add("x")]))), None);
    assert_eq!(read_during(finish(&attempt, None)), Some(holder(&attempt)));
    assert_eq!(read_during(Command::tick()), None);
}

#[test]
fn no_write_passes_a_lock_and_a_locked_write_is_not_remembered() {
    let (home, mut group) = two_shards();
    let link = LinkRole { site: 1, access: SiteAccess::ActivePrimary, term: link_term(1, 1), fence: 1 };
    let attempt = home.attempt(1);
    group.lock(&attempt, writes([add("x"), Mutation::new("y", Op::Check).when(Condition::Absent)]));
    assert!(
        !group.shard().load(group.next_id(), Load::default(), &mut std::iter::empty()).expect("no error")
    );
    group.track(link);
    let (presence, rule) = (Presence::Deleted, Replication::Force);
    let foreign =
        Foreign { value: Bytes::new(), version: 9, expire_at_ms: 0, kind: 0, presence, rule, fence: 1 };
    let once = Command { request: request(1), ..Command::write(vec![add("n"), add("y")]) };
    for mutation in [
        Mutation::new("y", Op::Replicate(Box::new(foreign))),
        Mutation::new("w", Op::DeleteRange { end: "xx".into() }),
        Mutation::new("x", Op::Check),
    ] {
        assert_eq!(group.write(mutation), Outcome::Locked(holder(&attempt)));
    }
    assert!(is_applied(group.write(Mutation::new("y", Op::Check))));
    assert!(is_applied(group.write(Mutation::new("m", Op::DeleteRange { end: "x".into() }))));
    let (mut released, mut changed) =
        (group.shard().released(&holder(&attempt)), group.shard().transactions_changed());
    assert!(!is_ready(&mut released) && !is_ready(&mut changed));
    assert_eq!(
        group.run_all(&[finish(&attempt, None), once.clone()]),
        [Outcome::Done, Outcome::Locked(holder(&attempt))]
    );
    assert!(
        is_ready(&mut released)
            && is_ready(&mut changed)
            && is_ready(&mut group.shard().released(&holder(&attempt)))
    );
    assert!(is_applied(group.run(once)));
    assert_eq!(group.value("n"), Some("1".into()));
}

#[test]
fn locked_expired_records_block_reads_and_are_swept_only_after_their_release() {
    let (home, mut group) = two_shards();
    group.run(Command::write((0..9).map(|n| timed(format!("p{n}"))).collect()));
    let (attempt, read) = (home.attempt(1), group.check_range("p", "q"));
    group.lock(&attempt, part(vec![read], Vec::new()));
    group.now_ms += 1;
    group.run(Command::write(["x", "y", "z"].map(timed).into()));
    assert!(group.row("p1").is_some());
    group.now_ms += 10;
    let sweep = |limit| Command { request: None, action: Action::Sweep { limit } };
    assert_eq!(group.run(sweep(2)), Outcome::Swept { removed: 2, more: true });
    assert_eq!(group.run(sweep(2)), Outcome::Swept { removed: 1, more: false });
    let lock = holder(&attempt);
    assert_eq!((group.get("p1").locked, group.get("pp").locked), (Some(lock), None));
    assert_eq!(group.shard().scan(&scan("p", "q"), group.now_ms).expect("a page").locked, Some(lock));
    let nothing = Check { start: "p".into(), end: "q".into(), ..Check::default() };
    assert_eq!(group.run(prepare(&home.attempt(2), part(vec![nothing], Vec::new()))), Outcome::Locked(lock));
    group.run(finish(&attempt, None));
    assert!(group.shard().sweep_due(group.now_ms).expect("readable"));
    assert_eq!(group.run(sweep(20)), Outcome::Swept { removed: 9, more: false });
}

#[test]
fn a_filtered_check_fails_only_after_a_change_of_a_key_in_its_filter() {
    for (change, holds) in [
        (add("pb1"), true),
        (add("pb2"), true),
        (delete("pb1"), true),
        (add("pa1"), false),
        (add("ra2"), false),
        (delete("pa1"), false),
    ] {
        let mut group = two_shards().1;
        group.run(Command::write(vec![add("pa1"), add("pb1")]));
        let (basis, request) = (group.shard().check_basis(group.id), scan("p", "s"));
        let page = group.shard().scan(&request, group.now_ms).expect("a page");
        let check = basis.of_page(&request, &page, Some(undb_types::KeyPrefixes::new(1, vec!["a".into()])));
        group.write(change.clone());
        assert_eq!(group.validity(&check) != Validity::Changed(0), holds, "{change:?}");
        let outcome = group.run(prepare(&group.attempt(1), part(vec![check], Vec::new())));
        assert_eq!(outcome != Outcome::Conflict, holds, "{change:?}: {outcome:?}");
        group.assert_replicas_agree();
    }
}

#[test]
fn the_checks_of_a_command_fail_once_their_filters_have_left_out_too_many_records() {
    let mut group = two_shards().1;
    let other_key = |n| Mutation { key: format!("pb{n}").into(), ..add("pb") };
    group.run(Command::write((0..1000).map(other_key).collect()));
    let filter = Some(undb_types::KeyPrefixes::new(1, vec!["a".into()]));
    let check = Check { start: "p".into(), end: "s".into(), filter, ..Check::default() };
    let checks = vec![check; 501];
    let validation = group.shard().validate(group.id, &checks, group.now_ms).expect("readable");
    assert_eq!(validation.validity, Validity::Changed(500));
    assert_eq!(group.run(prepare(&group.attempt(1), part(checks, Vec::new()))), Outcome::Conflict);
}

#[test]
fn a_record_that_expires_between_two_parts_of_one_attempt_is_a_conflict() {
    let mut group = two_shards().1;
    group.write(timed("x"));
    for (number, conflicts) in [(1, true), (2, false)] {
        let attempt = group.attempt(number);
        let receipt = group.lock(&attempt, part(vec![group.check_range("w", "y")], Vec::new()));
        group.now_ms += 10;
        let outcome = group.run(decide(&attempt, writes([add("x")]), receipt));
        assert_eq!(outcome == Outcome::Conflict, conflicts, "{outcome:?}");
        group.run(finish(&attempt, None));
    }
    assert_eq!(group.value("x"), Some("1".into()));
}

#[test]
fn validation_is_unknown_only_if_a_record_may_have_come_and_gone() {
    let (key, mut group) = ("n\0\x01key", two_shards().1);
    group.run(Command::write(vec![add("other\0\x01"), timed("n\0\x01old")]));
    group.now_ms += 10;
    group.run(Command::tick());
    let read = |group: &Group| {
        [group.check(key), group.check_range("n\0\x01", "n\0\x02"), group.check_range("n", "o")]
    };
    let checks = read(&group);
    let validity = |group: &Group, checks: &[Check; 3]| checks.each_ref().map(|check| group.validity(check));
    group.run(Command::sweep());
    assert_eq!(validity(&group, &checks), [Validity::Unchanged; 3]);
    group.write(delete("other\0\x01"));
    assert_eq!(validity(&group, &checks), [Validity::Unchanged, Validity::Unchanged, Validity::Unknown]);
    group.write(add(key));
    assert_eq!(validity(&group, &checks), [Validity::Changed(0); 3]);
    group.write(delete(key));
    assert_eq!(validity(&group, &checks), [Validity::Unknown; 3]);

    let checks = read(&group);
    group.write(timed(key));
    group.now_ms += 10;
    for command in [Command::tick(), Command::sweep()] {
        group.run(command);
        assert_eq!(validity(&group, &checks), [Validity::Unknown; 3]);
    }

    let checks = read(&group);
    assert_eq!(group.validity(&Check { shard_id: 9, ..checks[0].clone() }), Validity::Unknown);
    group.split(3, "nn").expect("a split");
    assert_eq!(validity(&group, &checks), [Validity::Unknown, Validity::Unknown, Validity::Changed(0)]);
    assert_eq!(group.run(prepare(&group.attempt(1), part(checks.into(), Vec::new()))), Outcome::Conflict);
}

#[test]
fn commands_of_one_entry_see_each_other_and_never_give_a_version_twice() {
    let (mut home, mut group) = two_shards();
    home.now_ms += 5000;
    let (first, second, empty) = (home.attempt(1), home.attempt(2), group.check_range("p", "q"));
    let outcomes = group.run_all(&[
        Command::write(vec![add("p1"), add("x")]),
        prepare(&second, part(vec![empty], Vec::new())),
        prepare(&first, writes([add("x")])),
        Command::write(vec![add("x")]),
    ]);
    let [
        Outcome::Applied { results },
        Outcome::Conflict,
        Outcome::Prepared { receipt, .. },
        Outcome::Locked(_),
    ] = &outcomes[..]
    else {
        panic!("{outcomes:?}");
    };
    let outcomes = home.run_all(&[decide(&first, Part::default(), *receipt), ask(&first)]);
    let Outcome::Decided(Some(commit)) = outcomes[1] else { panic!("{outcomes:?}") };
    group.run_all(&[finish(&first, Some(commit)), Command::write(vec![add("y")])]);
    let (x, y) = (group.row("x").expect("a record"), group.row("y").expect("a record"));
    assert_eq!((x.value, x.meta.version), (Some("2".into()), commit.stamp));
    assert!(results[1].version < *receipt && *receipt < commit.stamp && commit.stamp < x.meta.position());
    assert!(y.meta.version >= x.meta.position());
}

#[test]
fn an_entry_that_fails_leaves_the_locks_and_records_as_they_were() {
    let (home, mut group) = two_shards();
    let (held, new, decided) = (home.attempt(1), home.attempt(2), group.attempt(3));
    let receipt = group.lock(&held, writes([add("x")]));
    let commit = Some(Commit { stamp: receipt + 8, receipt });
    let commands =
        [finish(&held, commit), prepare(&new, writes([add("y")])), decide(&decided, Part::default(), 8)];
    let before = group.shard().locks();
    *group.replicas[0].tree.fails_once.lock() = true;
    assert!(group.shard().apply(group.entry(&commands)).is_err());
    assert_eq!(
        (group.shard().locks(), group.shard().commit_records(), group.row("y")),
        (before, Vec::new(), None)
    );
    assert_eq!(group.check("y").index, 0, "the write of an entry has begun and not ended");
    group.run_all(&commands);
    assert_eq!(group.check("x").index + 1, group.next_id().index);
    assert_eq!(group.value("x"), Some("1".into()));
    group.assert_replicas_agree();
}

#[test]
fn a_sealed_shard_finishes_its_locks_and_its_stream_has_the_commit_stamp() {
    let mut shards = two_shards();
    let (home, group) = &mut shards;
    let primary = LinkRole { site: 3, access: SiteAccess::Primary, term: link_term(1, 3), fence: 1 };
    [&mut *home, &mut *group].into_iter().for_each(|group| group.track(primary));
    group.write(add("y"));
    let (attempt, positions) =
        (home.attempt(1), Positions::new(group.range.clone(), group.shard().resolved().position));
    let receipt = group.lock(&attempt, writes([add("x"), delete("y"), delete("z")]));
    let commit_of_part = home.commit(&attempt, writes([add("a")]), receipt);
    group.track(LinkRole { access: SiteAccess::Standby, term: link_term(2, 1), ..primary });
    assert_eq!(group.shard().resolved().oldest_receipt, Some(receipt));
    group.run(finish(&attempt, Some(commit_of_part)));
    home.run(TransactionCommand::Forget(vec![attempt.id]));
    let stamp = commit_of_part.stamp;
    assert!(site_of(stamp) == 3 && home.row("a").expect("a record").meta.is_transactional);

    let followed =
        group.shard().follow(&mut group.shard().feed(positions.clone()).expect("a feed"), 1 << 20).rows;
    group.fail_over();
    let mut feed = group.shard().feed(positions).expect("a feed");
    assert_eq!(
        group.shard().catch_up(&mut feed, undb_types::Partitioning::Range, 1 << 20).expect("rows"),
        followed
    );
    let events: Vec<_> = followed
        .iter()
        .map(|row| (row.meta.presence, row.meta.commit_stamp(), row.meta.position() > stamp))
        .collect();
    assert_eq!(events, [(Presence::Live, stamp, true), (Presence::Deleted, stamp, true)]);

    let parts = vec![writes([add("a")]), writes([add("x")])];
    assert!(matches!(commit(&mut shards, 1, false, parts.clone()), Reply::PartFailed { part: 1, .. }));
    shards.1.track(primary);
    shards.0.track(LinkRole { access: SiteAccess::Standby, ..primary });
    let refused = commit(&mut shards, 1, false, parts.clone());
    assert!(matches!(refused, Reply::Outcome(Outcome::Rejected { code: RejectCode::NotPrimaryYet, .. })));
    shards.0.track(primary);
    assert!(matches!(commit(&mut shards, 1, false, parts), Reply::Outcome(Outcome::Committed { .. })));
}

#[test]
fn a_forced_recovery_raises_the_fence_and_keeps_the_locks() {
    let mut group = two_shards().1;
    group.lock(&group.attempt(1), writes([add("x")]));
    let (attempt, shape) = (group.attempt(2), group.shard().shape().expect("a shape"));
    let id = group.next_id();
    for replica in &group.replicas {
        replica.shard.recover(id, Bytes::new(), &shape, &shape, NOW_MS + 100).expect("recovered");
    }
    assert_eq!(group.run(decide(&attempt, Part::default(), 8)), Outcome::AttemptFenced);
    assert_eq!(group.shard().locks().len(), 1);
    group.commit(&group.attempt(3), Part::default(), 8);
}

#[test]
fn a_tracked_view_keeps_the_records_whose_ttl_can_still_be_extended() {
    let (home, mut group) = two_shards();
    let viewed = |group: &Group| {
        let mut view = group.shard().view(&group.range, NOW_MS + 1000).expect("a view");
        view.next_page(1 << 20).expect("a page").unwrap_or_default().iter().any(|row| row.key == "x")
    };
    group.write(timed("x"));
    assert!(!viewed(&group), "an untracked shard uses the reader's clock");
    group.track(LinkRole::default());
    assert!(viewed(&group), "an entry with an earlier time may be on its way");

    let attempt = home.attempt(1);
    group.lock(&attempt, writes([Mutation::new("x", Op::SetExpiry(NewExpiry::Never))]));
    group.now_ms += 100;
    group.run(Command::tick());
    assert!(viewed(&group), "the transaction may still commit");
    group.run(finish(&attempt, None));
    assert!(!viewed(&group));
}
