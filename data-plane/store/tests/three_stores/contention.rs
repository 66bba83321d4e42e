//! Keys that many clients write: turns, and increments that share commits.

use super::{increment, put, request_id, when};
use crate::support::{Caller, Cluster, PATIENCE};
use futures::future::join_all;
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::kv_response::Result as Answer;
use undb_proto::v1::turn_response::State;
use undb_proto::v1::{self, ErrorCode};

/// Takes or renews a turn at the key `k`.
async fn take_turn(caller: &Caller, id: u64) {
    let request = v1::TurnRequest { id, prefixes: vec!["k".into()], ..Default::default() };
    loop {
        match caller.call(Op::Turn(request.clone()), None).await.expect("an answer") {
            Answer::Turn(turn) if turn.state() == State::Held => return,
            Answer::Turn(turn) if turn.state() == State::Waiting => {}
            other => panic!("no turn: {other:?}"),
        }
    }
}

async fn write(
    caller: &Caller,
    header: v1::Header,
    mutation: v1::Mutation,
) -> Result<v1::WriteResponse, ErrorCode> {
    let op = Op::Write(v1::WriteRequest { mutations: vec![mutation] });
    match caller.attempt(header.store_id, header, op).await.expect("an answer") {
        Ok(Answer::Write(response)) => Ok(response),
        Err(error) => Err(error.code()),
        Ok(other) => panic!("a write was answered with {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_turn_holds_other_writes_to_its_keys_until_its_commit_or_the_end_of_its_holder() {
    let cluster = Cluster::start(1).await;
    let (holder, other) = (cluster.caller(), cluster.caller());
    other.put("k", "1").await.expect("written");
    let header = other.header(cluster.nodes[0].store_id);

    take_turn(&holder, 5).await;
    let version = holder.get("k").await.expect("a record").version;
    let hurried = v1::Header { deadline_ms: 100, request_id: request_id(1), ..header.clone() };
    assert_eq!(write(&other, hurried, increment("k", 1)).await, Err(ErrorCode::ServerBusy));
    take_turn(&holder, 5).await;
    let commit = async {
        // This write follows the held one in its session, and overtakes it.
        other.put("unrelated", "v").await.expect("written");
        let swap = when(put("k", "10"), v1::condition::Want::Version(version));
        write(&holder, v1::Header { turn: 5, ends_turn: true, ..header.clone() }, swap).await
    };
    let (held, commit) = tokio::join!(biased; other.write(vec![increment("k", 1)], request_id(1)), commit);
    assert!(commit.expect("an answer").applied);
    assert_eq!(held.expect("applied").results[0].number, 11);

    take_turn(&holder, 6).await;
    drop(holder);
    assert_eq!(
        other.write(vec![increment("k", 1)], request_id(2)).await.expect("applied").results[0].number,
        12
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn increments_without_versions_share_entries_and_are_each_applied_once() {
    let cluster = Cluster::start(1).await;
    let caller = cluster.caller();
    let before = caller.put("n", "0").await.expect("written").results[0].version;
    let deadline_ms = PATIENCE.as_millis() as u32 / 2;
    let header = v1::Header { omits_versions: true, deadline_ms, ..caller.header(cluster.nodes[0].store_id) };
    let add = async |client| {
        let request_id = request_id(1).map(|id| v1::RequestId { client, ..id });
        let response = write(&caller, v1::Header { request_id, ..header.clone() }, increment("n", 1)).await;
        let result = &response.expect("applied").results[0];
        assert_eq!(result.version, 0);
        result.number
    };
    let mut sums = join_all((1..=200).map(&add)).await;
    // The versions of an untracked shard count its log entries.
    let entries = caller.get("n").await.expect("a record").version - before;
    assert!(entries <= 50, "{entries} entries");
    assert_eq!(join_all((1..=200).map(&add)).await, sums, "a retry gets its first answer");
    sums.sort_unstable();
    assert_eq!(sums, (1..=200).collect::<Vec<_>>());
    assert_eq!(caller.get("n").await.expect("a record").value, "200");
}
