//! Queries at a real store, from a client that keeps to no rule.

use crate::limits::share;
use crate::support::caller::{mutation, put};
use crate::support::{Cluster, PATIENCE, START_MS};
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::kv_response::Result as Answer;
use undb_proto::v1::{self, ErrorCode};
use undb_rows::{Filter, Plan, RANGES_MAX, encode_plans, unpack};

pub fn query(cluster: &Cluster, plan: Plan, ranges: Vec<v1::QueryRange>) -> v1::QueryRequest {
    let part = v1::QueryPart { shard_id: cluster.shard.shard_id, epoch: cluster.shard.epoch, ranges };
    v1::QueryRequest { plans: encode_plans(&[plan]).expect("small"), parts: vec![part], ..Default::default() }
}

fn all(cluster: &Cluster, plan: Plan) -> v1::QueryRequest {
    query(cluster, plan, vec![v1::QueryRange::default()])
}

/// For each part, how many rows it has.
async fn ask(cluster: &Cluster, query: v1::QueryRequest) -> Result<Vec<Result<usize, ErrorCode>>, ErrorCode> {
    let (caller, store) = (cluster.caller(), cluster.nodes[0].store_id);
    let answer = caller.attempt(store, caller.header(store), Op::Query(query)).await.expect("an answer");
    let Answer::Query(answer) = answer.map_err(|error| error.code())? else { panic!("another answer") };
    let rows = |part: v1::QueryPartAnswer| match part.error {
        Some(error) => Err(error.code()),
        None => Ok(part.ranges.iter().map(|range| unpack(&range.rows).expect("rows").len()).sum()),
    };
    Ok(answer.parts.into_iter().map(rows).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_query_is_refused_and_a_wrong_part_costs_no_other() {
    let cluster = Cluster::start(1).await;
    cluster.caller().put("k", "v").await.expect("written");
    let good = all(&cluster, Plan::default());
    let with = |plans: Vec<u8>| v1::QueryRequest { plans: plans.into(), ..good.clone() };
    let over = |ranges| query(&cluster, Plan::default(), ranges);
    for (wrong, code) in [
        (with(Vec::new()), ErrorCode::InvalidArgument),
        (with(vec![9]), ErrorCode::NotSupported),
        (with([&[1, 0, 0, 0, 1][..], &[2; 100_000]].concat()), ErrorCode::TooLarge),
        (over(vec![v1::QueryRange { plan: 1, ..Default::default() }]), ErrorCode::InvalidArgument),
        (over(vec![v1::QueryRange::default(); RANGES_MAX + 1]), ErrorCode::TooLarge),
        (
            over(vec![v1::QueryRange { start: vec![1; 70_000].into(), ..Default::default() }]),
            ErrorCode::TooLarge,
        ),
        (v1::QueryRequest { consistency: 9, ..good.clone() }, ErrorCode::NotSupported),
    ] {
        assert_eq!(ask(&cluster, wrong).await, Err(code));
    }
    let part = good.parts[0].clone();
    let backwards = v1::QueryRange { start: "z".into(), end: "a".into(), ..Default::default() };
    let no_key = v1::QueryRange { is_point: true, ..Default::default() };
    let parts = vec![
        v1::QueryPart { shard_id: 999, ..part.clone() },
        v1::QueryPart { epoch: None, ..part.clone() },
        v1::QueryPart { ranges: vec![backwards, no_key], ..part.clone() },
        part,
    ];
    let wanted = vec![Err(ErrorCode::ShardNotFound), Err(ErrorCode::EpochNotMatch), Ok(0), Ok(1)];
    assert_eq!(ask(&cluster, v1::QueryRequest { parts, ..good }).await, Ok(wanted));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_pays_for_what_it_examines_however_little_it_gives() {
    let cluster = Cluster::start(1).await;
    cluster.caller().put_once("k", vec![0; 50_000], 1).await.expect("no quota yet");
    let quota = Some(v1::Quota { bytes_per_s: 100, ..Default::default() });
    let leader = Some(v1::Rates { milli_requests_per_s: 0, bytes_per_s: 100 });
    share(&cluster, v1::ShardShare { quota, leader, ..Default::default() }).await;
    let keys = all(&cluster, Plan::default());
    let values = all(&cluster, Plan { filter: Some(Filter::IsNull("field".into())), ..Plan::default() });
    assert_eq!(ask(&cluster, keys.clone()).await, Ok(vec![Ok(1)]));
    assert_eq!(ask(&cluster, values).await, Ok(vec![Ok(0)]), "the key alone has cost little");
    assert_eq!(ask(&cluster, keys).await, Ok(vec![Err(ErrorCode::QuotaExceeded)]));
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_query_saw_expire_never_shows_again() {
    let cluster = Cluster::start(1).await;
    let timed = v1::mutation::Op::Put(v1::Put { value: "v".into(), ttl_ms: 1000, ..Default::default() });
    cluster.caller().write(vec![mutation("k", timed)], None).await.expect("written");
    let rows = async || ask(&cluster, all(&cluster, Plan::default())).await;
    assert_eq!(rows().await, Ok(vec![Ok(1)]));
    cluster.clock.advance(std::time::Duration::from_millis(1500));
    assert_eq!(rows().await, Ok(vec![Ok(0)]));
    cluster.clock.set_wall_ms(START_MS);
    assert_eq!(rows().await, Ok(vec![Ok(0)]));
}

#[tokio::test(flavor = "multi_thread")]
async fn scans_and_queries_pay_for_the_deleted_keys_that_they_skip() {
    for is_query in [false, true] {
        let cluster = Cluster::start(1).await;
        let (caller, store) = (cluster.caller(), cluster.nodes[0].store_id);
        let keys = || (0..600).map(|n| format!("k{n:03}"));
        caller.write(keys().map(|key| put(&key, "v")).collect(), None).await.expect("written");
        let delete = |key: String| mutation(&key, v1::mutation::Op::Delete(Default::default()));
        caller.write(keys().take(599).map(delete).collect(), None).await.expect("deleted");
        let quota = Some(v1::Quota { bytes_per_s: 100, ..Default::default() });
        let leader = Some(v1::Rates { milli_requests_per_s: 0, bytes_per_s: 100 });
        share(&cluster, v1::ShardShare { quota, leader, ..Default::default() }).await;
        let read = || match is_query {
            true => Op::Query(all(&cluster, Plan::default())),
            false => Op::Scan(v1::ScanRequest { range: Some(Default::default()), ..Default::default() }),
        };
        match caller.attempt(store, caller.header(store), read()).await.expect("an answer") {
            Ok(Answer::Query(answer)) => assert_eq!(answer.examined, 1),
            Ok(Answer::Scan(page)) => assert_eq!((page.records.len(), page.next.len()), (1, 0)),
            other => panic!("{other:?}"),
        }
        let refused = ask(&cluster, all(&cluster, Plan::default())).await;
        assert_eq!(refused, Ok(vec![Err(ErrorCode::QuotaExceeded)]));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_stops_after_many_deleted_keys_until_the_store_has_compacted_them() {
    let cluster = Cluster::start(1).await;
    let (caller, store) = (cluster.caller(), cluster.nodes[0].store_id);
    let delete = |key: String| mutation(&key, v1::mutation::Op::Delete(Default::default()));
    for batch in 0..66 {
        let keys = || (0..1000).map(|n| format!("k{batch:02}{n:03}"));
        caller.write(keys().map(|key| put(&key, "")).collect(), None).await.expect("written");
        caller.write(keys().map(delete).collect(), None).await.expect("deleted");
    }
    caller.put("live", "v").await.expect("written");
    // The number of rows, and where to continue.
    let read = async |start| {
        let range = v1::QueryRange { start, ..Default::default() };
        let op = Op::Query(query(&cluster, Plan::default(), vec![range]));
        let answer = caller.attempt(store, caller.header(store), op).await.expect("an answer");
        let Ok(Answer::Query(mut answer)) = answer else { panic!("{answer:?}") };
        let found = answer.parts.remove(0).ranges.remove(0);
        (unpack(&found.rows).expect("rows").len(), found.next)
    };
    let (mut rows, mut next) = read(Default::default()).await;
    assert!(rows == 0 && !next.is_empty(), "{rows} rows");
    while !next.is_empty() {
        let (more, after) = read(next).await;
        (rows, next) = (rows + more, after);
    }
    assert_eq!(rows, 1);
    let compacted = async {
        while read(Default::default()).await.0 == 0 {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(PATIENCE, compacted).await.expect("one request reaches the live key");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_range_delete_pays_for_the_deleted_keys_that_it_skips() {
    let cluster = Cluster::start(1).await;
    let caller = cluster.caller();
    let keys = |prefix: char| (0..600).map(move |n| format!("{prefix}{n:03}"));
    for prefix in ['k', 'l', 'm'] {
        caller.write(keys(prefix).map(|key| put(&key, "v")).collect(), None).await.expect("written");
    }
    let delete = |key: String| mutation(&key, v1::mutation::Op::Delete(Default::default()));
    caller.write(keys('k').map(delete).collect(), None).await.expect("deleted");
    let quota = Some(v1::Quota { bytes_per_s: 100, ..Default::default() });
    let leader = Some(v1::Rates { milli_requests_per_s: 0, bytes_per_s: 100 });
    share(&cluster, v1::ShardShare { quota, leader, ..Default::default() }).await;
    let range = mutation("k", v1::mutation::Op::DeleteRange(Default::default()));
    assert_eq!(caller.write(vec![range], None).await.expect("deleted").results[0].number, 1200);
    assert_eq!(ask(&cluster, all(&cluster, Plan::default())).await, Ok(vec![Err(ErrorCode::QuotaExceeded)]));
}
