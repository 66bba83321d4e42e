//! Commits on stores that are slow, silent, full, split or killed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use async_trait::async_trait;
use futures::future::join_all;
use serde_json::{Value, json};
use undb_graph::{CHANGES_LEN_MAX, GraphTable, Transport};
use undb_graph_model::{Changes, Error, Result};
use undb_proto::v1::Rule;
use undb_sdk::{
    Admin, Batch, Client, Commit, CommitOutcome, ErrorCode, Key, Options, Span, Table, Timeouts, WriteOutcome,
};

use super::Do::{self, Delete, Put};
use super::isolation::{execute, run};
use super::records::{Records, after};
use super::stall::{self, Run, Stalled, WRITES_TO_DECIDE};
use super::{PATIENCE, PATIENT, another, changes, world};
use crate::harness::roles::Roles;
use crate::harness::store::{eventually, healthy, start_cluster};

/// Ten persons from `first` on, each with an edge to the next.
fn ring(first: i64, what: Do) -> Changes {
    let vertices: Vec<_> = (first..first + 10).map(|id| (id, what)).collect();
    let edges: Vec<_> = (0..10).map(|at| (first + at, first + (at + 1) % 10, what)).collect();
    changes(&vertices, &edges)
}

/// Counts the mutations that are under way.
#[derive(Default)]
struct Counting {
    now: AtomicUsize,
    most: AtomicUsize,
}

#[async_trait]
impl Transport for Counting {
    async fn write(&self, table: &Table, batch: Batch) -> undb_sdk::Result<WriteOutcome> {
        let len = batch.len();
        self.most.fetch_max(self.now.fetch_add(len, SeqCst) + len, SeqCst);
        let outcome = table.write(batch).await;
        self.now.fetch_sub(len, SeqCst);
        outcome
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_of_a_large_commit_waits_behind_all_the_others() {
    let (counting, len) = (Arc::new(Counting::default()), world::size(4000, CHANGES_LEN_MAX as i64));
    let graph = stall::staging(world::graph("stores-large", PATIENT).await, counting.clone());
    let vertices: Vec<_> = (0..len).map(|id| (id, Put(&[]))).collect();
    assert_eq!(graph.commit(&changes(&vertices, &[])).await, Ok(()));
    let most = counting.most.load(SeqCst);
    assert!((2000..=8000).contains(&most), "{most}");
    // Labels, properties and two entries of each; the catalog and the last id.
    assert_eq!(graph.table().count(Span::All).await.expect("counted"), 4 * len as u64 + 2);
}

/// One write happens, and its answer is lost.
struct Losing {
    number: usize,
    count: AtomicUsize,
}

impl Losing {
    async fn send<T>(&self, request: impl Future<Output = undb_sdk::Result<T>>) -> undb_sdk::Result<T> {
        let is_lost = self.count.fetch_add(1, SeqCst) == self.number;
        let outcome = request.await;
        if is_lost {
            Err(undb_sdk::Error::Ambiguous { reason: "the store is silent".into() })
        } else {
            outcome
        }
    }
}

#[async_trait]
impl Transport for Losing {
    async fn write(&self, table: &Table, batch: Batch) -> undb_sdk::Result<WriteOutcome> {
        self.send(table.write(batch)).await
    }

    async fn commit(&self, commit: Commit) -> undb_sdk::Result<CommitOutcome> {
        self.send(commit.run()).await
    }
}

#[tokio::test]
async fn the_error_of_a_lost_answer_says_one_thing_and_that_is_true() {
    let graph = GraphTable::open(world::table("stores-silent", 1).await, PATIENT).await.expect("empty");
    let write = ring(0, Put(&[]));
    let staged = ["unchanged", "unchanged", "unknown", "is committed", "is committed", ""];
    for (is_staged, answers) in [(false, &["unknown", ""][..]), (true, &staged[..])] {
        for (number, answer) in answers.iter().enumerate() {
            graph.commit(&ring(0, Delete)).await.expect("committed");
            let (writer, losing) =
                (another(&graph, PATIENT).await, Arc::new(Losing { number, count: 0.into() }));
            let writer = if is_staged { stall::staging(writer, losing) } else { writer.through(losing) };
            let outcome = writer.commit(&write).await;
            stall::recover(&graph).await;
            let is_unchanged = matches!(outcome, Err(Error::Unavailable(_)));
            let wanted = if is_unchanged { after(&[]) } else { after(&[&write]) };
            assert_eq!(Records::whole(&graph).await.content, wanted, "write {number}: {outcome:?}");
            let text = outcome.err().map(|error| error.to_string()).unwrap_or_default();
            let words = ["unchanged", "unknown", "is committed", "may have been"];
            let said: String = words.into_iter().filter(|word| text.contains(word)).collect();
            assert_eq!(said, *answer, "staged: {is_staged}, write {number}");
        }
    }
}

#[tokio::test]
async fn a_graph_at_its_quota_takes_removals_finishes_what_is_committed_and_refuses_the_rest() {
    let graph = GraphTable::open(world::table("stores-full", 1).await, PATIENT).await.expect("empty");
    let [kept, gone, late] = [0, 10, 20].map(|first| ring(first, Put(&[("a", 1), ("b", 1), ("c", 1)])));
    for changes in [&kept, &gone] {
        graph.commit(changes).await.expect("committed");
    }
    graph.create_index(Some("index".into()), "Person".into(), "a".into()).await.expect("made");
    graph.create_constraint(Some("constraint".into()), "Person".into(), "d".into()).await.expect("made");
    let committed = stalled(stall::staged_before(&graph, WRITES_TO_DECIDE, late.clone()).await);
    assert!(Records::of(&graph).await.is_staged);

    let client = world::client().await;
    let spec = json!({"partitioning": {"type": "hash", "shards": 1}, "quota": {"bytes": "1Ki"}});
    let table = json!({"apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": "stores-full"}, "spec": spec});
    eventually("the quota", async || {
        let admin = client.admin();
        let allowed = admin.allow(Rule::QuotaBelowUse, "stores-full", "a test", "to see it full").await;
        allowed.map_err(|error| error.to_string())?;
        admin.apply(table.to_string(), false).await.map_err(|error| error.to_string())
    })
    .await;
    let is_full = |outcome: &Result<()>| matches!(outcome, Err(Error::Invalid(why)) if why.contains("quota"));
    eventually("a full table", async || match graph.table().put(Key::new("g", "probe"), "").await {
        Err(error) if error.code() == ErrorCode::TableFull => Ok(()),
        outcome => Err(format!("{outcome:?}")),
    })
    .await;

    assert_eq!(committed.wake().await, Ok(()));
    assert_eq!(graph.commit(&ring(10, Delete)).await, Ok(()));
    assert!(is_full(&graph.commit(&changes(&[(0, Delete), (99, Put(&[]))], &[])).await));
    assert_eq!(Records::whole(&graph).await.content, after(&[&kept, &late]));

    assert!(is_full(&execute(&graph, "MATCH (n) REMOVE n.a SET n.e = 1").await));
    let (removal, _, _) = run(&graph, "MATCH (n)-[r]->() REMOVE n.c, r.c").await;
    let staged = stall::staged_before(&graph, usize::MAX, removal).await;
    assert!(matches!(staged, Run::Ended(Ok(()))), "a staged removal");
    for text in ["MATCH (n)-[r]->() REMOVE n.b, r.b", "MATCH (n) WHERE id(n) < 5 DETACH DELETE n"] {
        assert_eq!(execute(&graph, text).await, Ok(()), "{text}");
    }
    assert_eq!(
        (graph.drop_index("index").await, graph.drop_constraint("constraint").await),
        (Ok(true), Ok(true))
    );
    assert_eq!(
        execute(&graph, "MATCH (n) OPTIONAL MATCH (n)-[r]->() REMOVE n:Person SET n = {}, r.a = null").await,
        Ok(())
    );
    let Records { content: (vertices, edges), entries, .. } = Records::whole(&graph).await;
    assert!(vertices.values().all(|vertex| vertex.labels.is_empty() && vertex.properties.is_empty()));
    assert!(edges.values().all(|properties| properties.is_empty()));
    assert_eq!((vertices.len(), edges.len(), entries.len()), (15, 14, 15));
}

fn stalled(run: Run<Result<()>>) -> Stalled<Result<()>> {
    match run {
        Run::Stalled(owner) => owner,
        Run::Ended(outcome) => panic!("it has ended: {outcome:?}"),
    }
}

/// Stalls two transactions that have read their checks, and a staged commit that is decided. Each deletes a ring and makes
/// another, which is added to `made`.
async fn commits_under_way(graph: &GraphTable, made: &mut Vec<Changes>) -> Vec<Stalled<Result<()>>> {
    let mut owners = Vec::new();
    for is_staged in [false, false, true] {
        let first = 20 * made.len() as i64;
        graph.commit(&ring(first, Put(&[]))).await.expect("committed");
        let (mut both, new) = (ring(first, Delete), ring(first + 10, Put(&[("a", 1)])));
        both.vertices.extend(new.vertices.clone());
        both.edges.extend(new.edges.clone());
        made.push(new);
        // Each shard takes one write of index entries.
        let writes = WRITES_TO_DECIDE + graph.table().shard_count() - 1;
        owners.push(stalled(match is_staged {
            true => stall::staged_before(graph, writes, both).await,
            false => stall::before(graph, 0, |graph| async move { graph.commit(&both).await }).await,
        }));
    }
    owners
}

async fn all_end_whole(graph: &GraphTable, owners: Vec<Stalled<Result<()>>>, made: &[Changes]) {
    let outcomes = join_all(owners.into_iter().map(Stalled::wake)).await;
    assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
    let records = Records::whole(graph).await;
    assert!(records.content == after(&made.iter().collect::<Vec<_>>()));
    assert_eq!(records.entries.len(), 2 * records.content.0.len());
}

fn id_of(object: &Value) -> u64 {
    object["metadata"]["name"].as_str().and_then(|id| id.parse().ok()).expect("an id")
}

async fn shards(admin: &Admin, len: usize) -> Vec<Value> {
    eventually("shards with leaders", async || {
        let all = admin.get("shards", "", "graph").await.map_err(|error| error.to_string())?;
        let shards: Vec<Value> = all.iter().map(|json| json.parse().expect("JSON")).collect();
        let are_led = shards.iter().all(|shard| shard["status"]["leader"]["store"].is_u64());
        if shards.len() == len && are_led { Ok(shards) } else { Err(all.concat()) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commits_under_way_outlive_a_split_and_the_death_of_a_store() {
    let dir = tempfile::tempdir().expect("temp dir");
    let (control, admin, _) = start_cluster(dir.path(), 600_000, 0).await;
    let (api, mut roles) = (control.address.to_string(), Roles::new());
    let mut names = BTreeMap::<u64, String>::new();
    for number in 1..=3 {
        let name = format!("store-{number}");
        let config =
            format!("dir = {:?}\nlisten = \"127.0.0.1:0\"\ncontrol = [{api:?}]\n", roles.file(&name));
        roles.write(&format!("{name}.toml"), &(config + "heartbeat_ms = 200\n"));
        roles.start(&name);
        let id = eventually("a new store", async || {
            let all = admin.get("stores", "", "").await.map_err(|error| error.to_string())?;
            let mut ids = all.iter().map(|json| id_of(&json.parse().expect("JSON")));
            ids.find(|id| !names.contains_key(id)).ok_or_else(String::new)
        })
        .await;
        names.insert(id, name);
    }
    let spec = json!({"partitioning": {"type": "hash", "shards": 1}});
    let table = json!({"apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": "graph"}, "spec": spec});
    eventually("the table", async || admin.apply(table.to_string(), false).await.map_err(|e| e.to_string()))
        .await;
    healthy(&admin).await;
    // No attempt is given up: that would leave a doubt which a split makes final, and the commit would rightly fail.
    let timeouts =
        Timeouts { connect: PATIENCE, read: PATIENCE, write: PATIENCE, attempt: PATIENCE, admin: PATIENCE };
    let client = Client::connect(Options::new([api]).timeouts(timeouts)).await.expect("connected");
    let table = eventually("a route", async || client.table("graph").await.map_err(|e| e.to_string())).await;
    let (graph, mut made) = (GraphTable::open(table, PATIENT).await.expect("empty"), Vec::new());

    let owners = commits_under_way(&graph, &mut made).await;
    let shard = id_of(&shards(&admin, 1).await[0]);
    eventually("a split", async || admin.split_shard(shard, None).await.map_err(|e| e.to_string())).await;
    shards(&admin, 2).await;
    all_end_whole(&graph, owners, &made).await;

    let owners = commits_under_way(&graph, &mut made).await;
    healthy(&admin).await;
    let leader = shards(&admin, 2).await[0]["status"]["leader"]["store"].as_u64().expect("a leader");
    roles.kill(&names[&leader]);
    all_end_whole(&graph, owners, &made).await;
}
