//! Requests that meet the locks of a transaction.

use super::client::{Commit, add, at, caller, check_of, number, part, settled, shard, two_shards, writes};
use super::gate::{Gate, Point};
use crate::support::caller::{mutation, put};
use crate::support::{Cluster, START_MS};
use undb_proto::v1::commit_response::Outcome;
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::kv_response::Result as Answer;
use undb_proto::v1::{self, Consistency, ErrorCode};
use undb_rows::{Plan, encode_plans, unpack};

/// Sends one attempt with a short deadline to a shard with one replica.
pub async fn hasty(cluster: &Cluster, shard: &v1::Shard, op: Op) -> Result<Answer, ErrorCode> {
    let (caller, store) = (caller(cluster, shard), shard.replicas[0].store_id);
    let header = v1::Header { deadline_ms: 1200, ..caller.header(store) };
    caller.attempt(store, header, op).await.expect("an answer").map_err(|error| error.code())
}

fn get(key: &'static str, consistency: Consistency) -> Op {
    let (keys, consistency) = (vec![key.into()], consistency as i32);
    Op::Get(v1::GetRequest { keys, consistency, staleness_ms: 60_000, ..Default::default() })
}

fn write(mutation: v1::Mutation) -> Op {
    Op::Write(v1::WriteRequest { mutations: vec![mutation] })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_requests_wait_for_locks_and_are_never_left_in_doubt() {
    let (cluster, home, participant) = two_shards().await;
    let gate = Gate::start(&cluster, &participant, Point::AfterPrepare).await;
    caller(&cluster, &participant).put("x", "10").await.expect("written");
    let shared = check_of(&cluster, &participant, "r").await;
    let parts = vec![writes(&home, vec![add("a", 1)]), part(&gate.shard, vec![shared], vec![add("x", 1)])];
    Commit::new(&cluster, parts).begin(cluster.nodes[0].store_id);
    gate.reached().await;

    let range = Some(v1::KeyRange { start: at("m"), end: at("z") });
    let delete = v1::mutation::Op::DeleteRange(v1::DeleteRange { end: at("z") });
    let busy = Err(ErrorCode::ServerBusy);
    let cases = [
        (get("x", Consistency::Linearizable), busy),
        (get("x", Consistency::BoundedStale), busy),
        (Op::Scan(v1::ScanRequest { range, ..Default::default() }), busy),
        (write(add("x", 100)), busy),
        (write(put("r", "0")), busy),
        (write(mutation("w", delete)), busy),
        (get("x", Consistency::Any), Ok(())),
        (get("r", Consistency::Linearizable), Ok(())),
        (write(put("o", "0")), Ok(())),
    ];
    let run = async |(op, expected): (Op, Result<(), ErrorCode>)| {
        assert_eq!(hasty(&cluster, &participant, op.clone()).await.map(drop), expected, "{op:?}");
    };
    futures::future::join_all(cases.map(run)).await;

    let patient = caller(&cluster, &participant);
    let release = async {
        cluster.control.next_heartbeat().await;
        gate.open();
    };
    let (written, ()) = tokio::join!(patient.write(vec![add("x", 100)], None), release);
    assert_eq!(written.expect("written").results[0].number, 111);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_query_waits_for_the_locks_in_its_range() {
    let (cluster, home, participant) = two_shards().await;
    let gate = Gate::start(&cluster, &participant, Point::AfterPrepare).await;
    let parts = vec![writes(&home, vec![add("a", 1)]), writes(&gate.shard, vec![add("x", 1)])];
    let commit = Commit::new(&cluster, parts);
    commit.begin(cluster.nodes[0].store_id);
    gate.reached().await;

    let rows = async |start: &str| {
        let ranges = vec![v1::QueryRange { start: at(start), ..Default::default() }];
        let parts = vec![v1::QueryPart { shard_id: participant.shard_id, epoch: participant.epoch, ranges }];
        let plans = encode_plans(&[Plan::default()]).expect("small");
        let query = v1::QueryRequest { plans, parts, ..Default::default() };
        let Answer::Query(answer) = hasty(&cluster, &participant, Op::Query(query)).await? else {
            panic!("another answer")
        };
        match &answer.parts[0].error {
            Some(error) => Err(error.code()),
            None => Ok(unpack(&answer.parts[0].ranges[0].rows).expect("rows").len()),
        }
    };
    assert_eq!(tokio::join!(rows("m"), rows("y")), (Err(ErrorCode::ServerBusy), Ok(0)));
    gate.open();
    assert_eq!(commit.outcome().await, Ok(Outcome::Committed));
    settled(&cluster, 1, &participant).await;
    assert_eq!(rows("m").await, Ok(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_that_lock_in_opposite_orders_and_plain_writes_all_get_through() {
    let (cluster, left, right) = two_shards().await;
    let other = shard(&cluster, (7, 23), ("", ""), &[0]).await;
    let client = async |n: usize| {
        for _ in 0..6 {
            // The homes differ, so one transaction locks the key that another needs for its decision.
            let mut parts = vec![writes(&right, vec![add("x", 1)]), writes(&other, vec![add("k", 1)])];
            match n % 3 {
                0 => parts.insert(0, writes(&left, vec![add("a", 1)])),
                1 => {}
                _ => {
                    caller(&cluster, &right).write(vec![add("x", 1)], None).await.expect("written");
                    continue;
                }
            }
            assert_eq!(Commit::new(&cluster, parts).outcome().await, Ok(Outcome::Committed));
        }
    };
    futures::future::join_all((0..6).map(client)).await;
    let (a, x) = (number(&cluster, &left, "a").await, number(&cluster, &right, "x").await);
    assert_eq!((a, x, number(&cluster, &other, "k").await), (12, 36, 24));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_part_waits_for_a_turn_unless_it_carries_it() {
    let (cluster, home, participant) = two_shards().await;
    let turn = |id| Op::Turn(v1::TurnRequest { id, prefixes: vec!["x".into()], ..Default::default() });
    let is_held = async |id| {
        let answer = caller(&cluster, &participant).call(turn(id), None).await;
        matches!(answer, Ok(Answer::Turn(turn)) if turn.state() == v1::turn_response::State::Held)
    };
    let holder = caller(&cluster, &participant);
    holder.call(turn(7), None).await.expect("a turn");
    let parts =
        |value| vec![writes(&home, vec![put("a", value)]), writes(&participant, vec![put("x", value)])];
    let stranger = Commit::new(&cluster, parts("2"));
    let mut own = Commit::new(&cluster, parts("1"));
    own.request.parts[1].turn = 7;
    let later = async {
        cluster.control.next_heartbeat().await;
        own.run().await
    };
    let (second, first) = tokio::join!(stranger.run(), later);
    assert!(first.expect("committed").version < second.expect("committed").version);
    assert_eq!(number(&cluster, &participant, "x").await, 2);
    assert!(is_held(8).await, "the part has ended its turn");
}

async fn set_options(
    cluster: &Cluster,
    i: usize,
    shard: &v1::Shard,
    revision: u64,
    link: Option<v1::LinkRole>,
) {
    let request = v1::SetOptionsRequest {
        authority: cluster.authority(cluster.nodes[i].store_id),
        shard_id: shard.shard_id,
        revision,
        change_retention_ms: 3_600_000,
        link,
        ..Default::default()
    };
    assert_eq!(cluster.admin(i).set_options(request).await.expect("an answer").into_inner().error, None);
}

async fn bounds(cluster: &Cluster, shard: &v1::Shard, close_cut: u64) -> Result<v1::ChangeBounds, ErrorCode> {
    let asked = v1::ChangeBoundsRequest { range: shard.range.clone(), close_cut, ..Default::default() };
    match hasty(cluster, shard, Op::ChangeBounds(asked)).await? {
        Answer::ChangeBounds(bounds) => Ok(bounds),
        other => panic!("{other:?}"),
    }
}

/// tikv#10215: no watermark passes a lock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watermarks_and_cuts_stay_below_a_lock() {
    let (cluster, home, participant) = two_shards().await;
    set_options(&cluster, 1, &participant, 1, None).await;
    let position = bounds(&cluster, &participant, 0).await.expect("bounds").clock;
    let gate = Gate::start(&cluster, &participant, Point::AfterPrepare).await;
    let parts = vec![writes(&home, vec![add("a", 1)]), writes(&gate.shard, vec![add("x", 1)])];
    let commit = Commit::new(&cluster, parts);
    commit.begin(cluster.nodes[0].store_id);
    gate.reached().await;
    cluster.clock.advance(std::time::Duration::from_millis(900));
    let cut = undb_types::next_stamp(0, START_MS + 900);
    assert_eq!(bounds(&cluster, &participant, cut).await, Err(ErrorCode::ServerBusy));

    let span = v1::change_positions::Span { start: at("m"), position };
    let request = v1::ChangesRequest {
        header: Some(caller(&cluster, &participant).header(cluster.nodes[1].store_id)),
        positions: Some(v1::ChangePositions { spans: vec![span], end: Default::default() }),
        ..Default::default()
    };
    let channel = undb_runtime::rpc::channel(&cluster.nodes[1].address).expect("an address");
    let requests = futures::StreamExt::chain(futures::stream::iter([request]), futures::stream::pending());
    let mut client = v1::changes_client::ChangesClient::new(channel);
    let mut changes = client.read(requests).await.expect("a stream").into_inner();
    let mut next = async || changes.message().await.expect("no error").expect("a message");
    let first = next().await;
    assert!(first.events.is_empty() && (1..=START_MS).contains(&first.resolved_ms), "{first:?}");

    gate.open();
    let version = commit.run().await.expect("committed").version;
    let event = loop {
        if let Some(event) = next().await.events.pop() {
            break event;
        }
    };
    assert_eq!((event.is_transactional, event.record.map(|record| record.version)), (true, Some(version)));
    let closed = bounds(&cluster, &participant, cut).await.expect("closed");
    assert!(closed.closed_cut == cut && closed.clock > cut && closed.clock >= event.position, "{closed:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_linked_table_commits_alone_and_its_seal_completes_only_without_locks() {
    let (cluster, home, participant) = two_shards().await;
    let other = shard(&cluster, (7, 23), ("", ""), &[0]).await;
    let role = |access, term| Some(v1::LinkRole { site: 1, access, term, fence: 1 });
    set_options(&cluster, 0, &home, 1, role(0, 9)).await;
    set_options(&cluster, 1, &participant, 1, role(0, 9)).await;
    let parts = |second| vec![writes(&home, vec![add("a", 1)]), writes(second, vec![add("x", 1)])];
    assert_eq!(Commit::new(&cluster, parts(&other)).outcome().await, Err(ErrorCode::InvalidArgument));

    let gate = Gate::start(&cluster, &participant, Point::AfterPrepare).await;
    let commit = Commit::new(&cluster, parts(&gate.shard));
    let first = commit.begin(cluster.nodes[0].store_id);
    gate.reached().await;
    set_options(&cluster, 1, &participant, 2, role(1, 18)).await;
    assert_eq!(bounds(&cluster, &participant, 0).await, Err(ErrorCode::ServerBusy));
    gate.open();
    let Ok(Some(Ok(Answer::Commit(v1::CommitResponse { version: version @ 1.., .. })))) = first.await else {
        panic!("the prepared transaction has not committed");
    };
    assert!(bounds(&cluster, &participant, 0).await.expect("sealed").changed >= version);
    settled(&cluster, 1, &participant).await;
    assert_eq!(Commit::new(&cluster, parts(&participant)).outcome().await, Err(ErrorCode::NotPrimary));
    assert_eq!(number(&cluster, &home, "a").await, 1);
}
