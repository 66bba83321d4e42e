//! More writes than a store can commit.

use crate::support::caller::put;
use crate::support::{Caller, Cluster};
use futures::future::join_all;
use parking_lot::Mutex;
use std::time::Duration;
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::kv_response::Result as Answer;
use undb_proto::v1::{self, ErrorCode};
use undb_vfs::OpKind;

/// Adds shards to the only store, each of a table of its own, and returns a caller for each once it has a leader.
async fn more_tables(cluster: &mut Cluster, count: u64) -> Vec<Caller> {
    let mut callers = Vec::new();
    for id in 100..100 + count {
        (cluster.shard.shard_id, cluster.shard.table_id) = (id, id);
        cluster.create(0, 101, true).await.expect("created");
        callers.push(cluster.caller());
    }
    for caller in &callers {
        caller.put("first", "v").await.expect("written");
    }
    callers
}

/// One attempt of a put to the shard of `table`, over the connection of `client`.
async fn attempt(
    client: &Caller,
    table: &Caller,
    key: String,
    deadline_ms: u32,
) -> Result<Answer, v1::Error> {
    let header = v1::Header { deadline_ms, ..table.header(1) };
    let write = Op::Write(v1::WriteRequest { mutations: vec![put(&key, "v")] });
    client.attempt(1, header, write).await.expect("the connection stays")
}

async fn count_keys(table: &Caller) -> usize {
    let range = Some(v1::KeyRange::default());
    table.scan(v1::ScanRequest { range, ..Default::default() }).await.records.len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_overloaded_store_refuses_the_excess_in_time_and_still_serves_a_modest_client() {
    let mut cluster = Cluster::start_tuned(1, |config| {
        (config.limits.entry_commands, config.limits.entries_in_flight) = (1, 1);
    })
    .await;
    let mut tables = more_tables(&mut cluster, 9).await;
    let (modest, greedy) = (tables.pop().expect("a table"), cluster.caller());
    let burst = async |name: &str, deadline_ms| {
        let writes = (0..800).map(|n| attempt(&greedy, &tables[n % 8], format!("{name}{n}"), deadline_ms));
        join_all(writes).await
    };
    assert!(burst("healthy", 45_000).await.iter().all(Result::is_ok), "a healthy store takes a burst");

    // Each shard now commits about three writes a second.
    cluster.nodes[0].fs.watch(|kind, _| {
        if kind == OpKind::Sync {
            std::thread::sleep(Duration::from_millis(300));
        }
    });
    let modestly = async {
        for n in 0..4 {
            attempt(&modest, &modest, n.to_string(), 45_000).await.expect("it is within its share");
        }
    };
    let (outcomes, ()) = tokio::join!(burst("overloaded", 6000), modestly);
    cluster.nodes[0].fs.heal();

    let errors: Vec<_> = outcomes.iter().filter_map(|outcome| outcome.as_ref().err()).collect();
    let unknown = errors.iter().filter(|error| error.code() != ErrorCode::ServerBusy).count();
    let for_overload = errors.iter().filter(|error| error.store_is_overloaded).count();
    assert!(
        for_overload > 400 && unknown * 10 <= errors.len(),
        "{for_overload}, {unknown} of {}",
        errors.len()
    );
    let stored = join_all(tables.iter().map(count_keys)).await.into_iter().sum::<usize>() - 8 - 800;
    let acknowledged = 800 - errors.len();
    assert!((acknowledged..=acknowledged + unknown).contains(&stored), "a refused write is never applied");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_is_read_during_a_disk_stall_and_none_of_its_writes_is_refused() {
    let cluster = Cluster::start_tuned(1, |config| config.limits.session_requests = 4).await;
    let caller = cluster.caller();
    caller.put("first", "v").await.expect("written");
    let (stall, stall_ends) = std::sync::mpsc::channel::<()>();
    let stall_ends = Mutex::new(stall_ends);
    cluster.nodes[0].fs.watch(move |kind, _| {
        if kind == OpKind::Sync {
            let _ended = stall_ends.lock().recv();
        }
    });
    let writes = join_all((0..30).map(|n| attempt(&caller, &caller, n.to_string(), 45_000)));
    let behind_them = async {
        let header = v1::Header { shard_id: 999, ..caller.header(1) };
        let answer = caller.attempt(1, header, Op::Get(v1::GetRequest::default())).await;
        drop(stall);
        answer.expect("the session still reads").expect_err("there is no such shard")
    };
    let (outcomes, _refusal) = tokio::join!(biased; writes, behind_them);
    assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_backlog_of_a_hot_key_is_refused_for_its_shard_alone() {
    let cluster = Cluster::start_tuned(1, |config| config.limits.entries_in_flight = 1).await;
    let caller = cluster.caller();
    caller.put("first", "v").await.expect("written");
    cluster.nodes[0].fs.watch(|kind, _| {
        if kind == OpKind::Sync {
            std::thread::sleep(Duration::from_millis(20));
        }
    });
    let outcomes = join_all((0..400).map(|_| attempt(&caller, &caller, "hot".into(), 2400))).await;
    let errors: Vec<_> = outcomes.into_iter().filter_map(Result::err).collect();
    let refused = errors.iter().filter(|error| error.code() == ErrorCode::ServerBusy).count();
    assert!(refused > 200 && refused * 10 >= errors.len() * 9, "{refused} of {}", errors.len());
    assert!(errors.iter().all(|error| !error.store_is_overloaded));
}
