//! Transactions across the shards and tables of real stores.

#[path = "transactions/client.rs"]
pub mod client;
#[path = "transactions/clocks.rs"]
mod clocks;
#[path = "transactions/failures.rs"]
mod failures;
#[path = "transactions/gate.rs"]
pub mod gate;
#[path = "transactions/quotas.rs"]
pub mod quotas;
#[path = "transactions/repeats.rs"]
mod repeats;
#[path = "transactions/reshape.rs"]
mod reshape;
#[path = "transactions/waiting.rs"]
mod waiting;

use crate::support::Cluster;
use crate::support::caller::{mutation, put};
use client::{Commit, add, at, caller, check_of, number, part, settled, shard, two_shards, writes};
use undb_proto::v1::commit_response::Outcome;
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::kv_response::Result as Answer;
use undb_proto::v1::validate_response::Verdict;
use undb_proto::v1::{self, ErrorCode};

fn delete(key: &str) -> v1::Mutation {
    mutation(key, v1::mutation::Op::Delete(v1::Delete {}))
}

async fn check_of_all(cluster: &Cluster, shard: &v1::Shard) -> v1::Check {
    let scan = v1::ScanRequest { range: shard.range.clone(), wants_check: true, ..Default::default() };
    caller(cluster, shard).scan(scan).await.check.expect("a check")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_over_shards_and_tables_applies_once_with_one_version() {
    let cluster = Cluster::start(3).await;
    let home = cluster.shard.clone();
    let left = shard(&cluster, (6, 21), ("", "m"), &[0, 1, 2]).await;
    let right = shard(&cluster, (6, 22), ("m", ""), &[1]).await;
    caller(&cluster, &right).put("x", "40").await.expect("written");
    let previous = v1::Mutation { return_previous: true, ..add("x", 2) };
    let large = vec![7; 64 << 10];
    let parts = vec![
        writes(&home, vec![add("a", 1)]),
        writes(&right, vec![previous]),
        writes(&left, vec![put("b", large.clone())]),
        writes(&home, vec![add("c", 3)]),
        writes(&right, vec![add("y", 4)]),
    ];
    let commit = Commit::new(&cluster, parts);
    let response = commit.run().await.expect("committed");
    assert_eq!(response.outcome(), Outcome::Committed);
    assert_eq!(response.results.iter().map(|result| result.number).collect::<Vec<_>>(), [1, 42, 0, 3, 4]);
    assert!(response.results.iter().all(|result| result.version == response.version), "{response:?}");
    assert_eq!(response.results[1].previous.as_ref().expect("the previous record").value, "40");
    assert_eq!(commit.run().await, Ok(response.clone()), "a retry gets the same answer");
    for (shard, key, value) in [(&home, "a", &b"1"[..]), (&left, "b", &large), (&right, "x", b"42")] {
        let record = caller(&cluster, shard).get(key).await.expect("a record");
        assert_eq!((&record.value[..], record.version), (value, response.version));
    }
    settled(&cluster, cluster.leader().await, &home).await;
    settled(&cluster, 1, &right).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_check_or_condition_changes_no_shard() {
    let (cluster, home, participant) = two_shards().await;
    let (stale_home, stale) =
        (check_of(&cluster, &home, "b").await, check_of(&cluster, &participant, "y").await);
    caller(&cluster, &home).put("b", "text").await.expect("written");
    caller(&cluster, &participant).put("y", "text").await.expect("written");
    let commit = |ours, theirs, last| {
        let parts =
            vec![part(&home, ours, vec![add("a", 1)]), part(&participant, theirs, vec![add("x", 1), last])];
        Commit::new(&cluster, parts)
    };
    assert_eq!(commit(vec![stale_home.clone()], vec![], delete("z")).outcome().await, Ok(Outcome::Conflict));
    assert_eq!(commit(vec![], vec![stale], delete("z")).outcome().await, Ok(Outcome::Conflict));
    let alone = Commit::new(&cluster, vec![part(&home, vec![stale_home], vec![add("a", 1)])]);
    assert_eq!(alone.outcome().await, Ok(Outcome::Conflict));
    let absent = Some(v1::Condition { want: Some(v1::condition::Want::Absent(v1::Empty {})) });
    let failed =
        commit(vec![], vec![], v1::Mutation { condition: absent, return_previous: true, ..delete("y") })
            .run()
            .await
            .expect("ran");
    assert_eq!((failed.outcome(), failed.failed), (Outcome::ConditionFailed, 2));
    assert_eq!(failed.results[0].previous.as_ref().expect("the record").value, "text");
    assert_eq!(commit(vec![], vec![], add("y", 1)).outcome().await, Err(ErrorCode::NotAnInteger));
    assert_eq!((number(&cluster, &home, "a").await, number(&cluster, &participant, "x").await), (0, 0));
}

/// scalardb#65.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_transactions_that_find_a_range_empty_only_one_inserts() {
    let (cluster, home, participant) = two_shards().await;
    let empty = check_of_all(&cluster, &participant).await;
    let insert = |anchor, key| {
        let second = part(&participant, vec![empty.clone()], vec![put(key, "v")]);
        Commit::new(&cluster, vec![writes(&home, vec![put(anchor, "v")]), second])
    };
    let (first, second) = (insert("a", "x"), insert("b", "y"));
    let mut outcomes = <[_; 2]>::from(tokio::join!(first.outcome(), second.outcome()));
    outcomes.sort();
    assert_eq!(outcomes, [Ok(Outcome::Committed), Ok(Outcome::Conflict)]);
    assert_eq!(check_of_all(&cluster, &participant).await.count, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_scan_that_reaches_its_limit_conflicts_only_up_to_its_last_record() {
    use Outcome::{Committed, Conflict};
    let (cluster, home, participant) = two_shards().await;
    let plain = caller(&cluster, &participant);
    plain.put("s", "v").await.expect("written");
    // The first two cases have no record beyond the page. Each case leaves its key behind.
    for (reverse, limit, written, outcome) in [
        (false, 1, "v", Committed),
        (true, 2, "p", Committed),
        (false, 1, "q", Committed),
        (true, 1, "u", Committed),
        (false, 1, "p", Conflict),
        (true, 1, "v", Conflict),
        (false, 1, "o", Conflict),
        (true, 1, "w", Conflict),
        (false, 99, "z", Conflict),
        (true, 99, "n", Conflict),
    ] {
        let range = participant.range.clone();
        let page = plain
            .scan(v1::ScanRequest { range, reverse, limit, wants_check: true, ..Default::default() })
            .await;
        assert_eq!(page.next.is_empty(), page.records.len() < limit as usize);
        plain.put(written, "v").await.expect("written");
        let checked = part(&participant, vec![page.check.expect("a check")], vec![]);
        let commit = Commit::new(&cluster, vec![writes(&home, vec![add("a", 1)]), checked]);
        assert_eq!(commit.outcome().await, Ok(outcome), "reverse: {reverse}, limit: {limit}, key: {written}");
    }
}

/// redis#9068: a checked record expires, and has not been removed yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn validation_notices_changes_expiry_and_a_record_that_came_and_went() {
    // With a second store, a message that is under way when the clock advances would bring the old time back.
    let cluster = Cluster::start(1).await;
    let home = shard(&cluster, (6, 21), ("", "m"), &[0]).await;
    let participant = shard(&cluster, (6, 22), ("m", ""), &[0]).await;
    let plain = caller(&cluster, &participant);
    let verdict = async |check: &v1::Check| match plain
        .call(Op::Validate(v1::ValidateRequest { checks: vec![check.clone()], marks: 0 }), None)
        .await
    {
        Ok(Answer::Validate(response)) => response.verdict(),
        other => panic!("{other:?}"),
    };
    let brief = v1::mutation::Op::Put(v1::Put { ttl_ms: 500, ..Default::default() });
    plain.write(vec![mutation("x", brief)], None).await.expect("written");
    let (record, absent) =
        (check_of(&cluster, &participant, "x").await, check_of(&cluster, &participant, "y").await);
    assert_eq!((verdict(&record).await, verdict(&absent).await), (Verdict::Unchanged, Verdict::Unchanged));
    assert_eq!(verdict(&v1::Check { shard_id: 0, ..absent.clone() }).await, Verdict::Unknown);
    plain.put("y", "v").await.expect("written");
    assert_eq!(verdict(&absent).await, Verdict::Changed);
    plain.write(vec![delete("y")], None).await.expect("written");
    assert_eq!(verdict(&absent).await, Verdict::Unknown);
    cluster.clock.advance(std::time::Duration::from_millis(600));
    let parts = vec![writes(&home, vec![add("a", 1)]), part(&participant, vec![record.clone()], vec![])];
    assert_eq!(Commit::new(&cluster, parts).outcome().await, Ok(Outcome::Conflict));
    assert_eq!(verdict(&record).await, Verdict::Changed);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_malformed_or_oversized_transaction_is_refused_whole() {
    let (cluster, home, participant) = two_shards().await;
    type Spoil = fn(&mut Vec<v1::TransactionPart>);
    let invalid = ErrorCode::InvalidArgument;
    let cases: [(&str, ErrorCode, Spoil); _] = [
        ("wrong anchor", invalid, |parts| parts.swap(0, 1)),
        ("repeated index", invalid, |parts| parts[1].indexes[0] = 0),
        ("missing index", invalid, |parts| parts[1].indexes.clear()),
        ("no address", invalid, |parts| parts[1].shard = None),
        ("key outside its part", invalid, |parts| parts[1].mutations[0].key = at("b")),
        ("key in two parts", invalid, |parts| {
            parts.push(v1::TransactionPart { indexes: vec![2], ..parts[1].clone() })
        }),
        ("range delete", invalid, |parts| {
            parts[1].mutations[0].op = Some(v1::mutation::Op::DeleteRange(v1::DeleteRange::default()));
        }),
        ("too many records", ErrorCode::TooLarge, |parts| {
            parts[1].checks.push(v1::Check { start: at("n"), count: 250_000, ..Default::default() });
        }),
        ("too many parts", ErrorCode::TooLarge, |parts| parts.resize(257, parts[1].clone())),
    ];
    for (case, code, spoil) in cases {
        let parts = vec![writes(&home, vec![add("a", 1)]), writes(&participant, vec![add("x", 1)])];
        let mut commit = Commit::new(&cluster, parts);
        spoil(&mut commit.request.parts);
        assert_eq!(commit.outcome().await, Err(code), "{case}");
    }
    assert_eq!((number(&cluster, &home, "a").await, number(&cluster, &participant, "x").await), (0, 0));
}

/// cockroach#48790: one entry removes all locks of a part.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_transaction_that_aborts_frees_its_keys_in_one_entry() {
    let (cluster, home, participant) = two_shards().await;
    let stale = check_of(&cluster, &home, "a").await;
    caller(&cluster, &home).put("a", "1").await.expect("written");
    let before = check_of(&cluster, &participant, "x0").await.index;
    let many = (0..5000).map(|n| put(&format!("x{n}"), "1")).collect();
    let parts = vec![part(&home, vec![stale], vec![add("a", 1)]), writes(&participant, many)];
    assert_eq!(Commit::new(&cluster, parts).outcome().await, Ok(Outcome::Conflict));
    let after = check_of(&cluster, &participant, "x0").await;
    assert!(after.count == 0 && after.index <= before + 4, "{after:?} after {before}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_participant_refuses_the_whole_transaction_but_finishes_what_it_has_prepared() {
    let (cluster, home, participant) = two_shards().await;
    let gate = gate::Gate::start(&cluster, &participant, gate::Point::AfterPrepare).await;
    let commit = |shard, last| {
        Commit::new(&cluster, vec![writes(&home, vec![add("a", 1)]), writes(shard, vec![last])])
    };
    let prepared = commit(&gate.shard, add("x", 1));
    let first = prepared.begin(cluster.nodes[0].store_id);
    gate.reached().await;
    quotas::set_share(&cluster, &participant, quotas::full()).await;
    gate.open();
    first.await.expect("no panic");
    assert_eq!(number(&cluster, &participant, "x").await, 1);
    assert_eq!(commit(&participant, put("y", "v")).outcome().await, Err(ErrorCode::TableFull));
    assert_eq!(commit(&participant, delete("x")).outcome().await, Ok(Outcome::Committed));
    assert_eq!(number(&cluster, &home, "a").await, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_filter_is_refused_everywhere_if_its_offset_is_too_large() {
    let cluster = Cluster::start(1).await;
    cluster.leader().await;
    let filter = |offset| Some(v1::KeyPrefixes { offset, prefixes: vec!["a".into()] });
    let check = v1::Check { start: at("b"), filter: filter(256), ..Default::default() };
    let commit = Commit::new(&cluster, vec![part(&cluster.shard, vec![check], vec![add("a", 1)])]);
    assert_eq!(commit.outcome().await, Err(ErrorCode::InvalidArgument));
    let scan = |offset| v1::ScanRequest {
        range: cluster.shard.range.clone(),
        wants_check: true,
        check_filter: filter(offset),
        ..Default::default()
    };
    let turn = v1::TurnRequest { id: 1, filter: filter(256), ..Default::default() };
    for op in [Op::Scan(scan(256)), Op::Turn(turn)] {
        let error = cluster.caller().call(op, None).await.expect_err("it is refused");
        assert!(
            error.code() == ErrorCode::InvalidArgument && error.message.contains("at most 255"),
            "{error:?}"
        );
    }
}
