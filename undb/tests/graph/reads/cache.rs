//! The cache of a process, while another process writes. A validation that is late makes a run miss, so hits are awaited.

use std::time::Duration;

use futures::future::join_all;
use undb_graph::{Budget, GraphTable, Reader, Settings, Shared, SharedOptions, Statistics};
use undb_graph_model::{
    Answer, Changes, Compare, Cursor, Edge, EdgeChange, Error, Filter, Found, Graph, Limit, Lookup,
    Properties, Result, Step, Value, Vertex, VertexChange, VertexId,
};
use undb_test_support::eventually;

use super::{HUB, budget, edge, ring};

/// Opens the graph as another process with a cache would.
async fn with_cache(graph: &GraphTable, shared: &Shared) -> GraphTable {
    GraphTable::open(graph.table().clone(), Settings::default()).await.expect("a graph").sharing(shared)
}

async fn run<T>(
    graph: &GraphTable,
    budget: Budget,
    read: impl AsyncFn(&Reader) -> Result<T>,
) -> (T, Statistics) {
    let mut runs = graph.query_runs(budget).expect("a table");
    loop {
        let reader = runs.reader(None);
        let result = read(&reader).await;
        if runs.conclude().await.expect("concluded") {
            return (result.expect("read"), reader.statistics());
        }
    }
}

/// Makes each call a query of its own, so that later calls use what earlier ones have cached.
pub struct RunForEachCall(pub GraphTable);

/// Like [`run`], but its future is `Send`.
macro_rules! in_a_run {
    ($graph:expr, $reader:ident => $read:expr) => {{
        let mut runs = $graph.query_runs(budget())?;
        loop {
            let $reader = runs.reader(None);
            let result = $read.await;
            if runs.conclude().await? {
                break result;
            }
        }
    }};
}

#[async_trait::async_trait]
impl Graph for RunForEachCall {
    async fn vertices(&self, ids: &[VertexId], properties: &Properties) -> Result<Vec<Option<Vertex>>> {
        in_a_run!(self.0, reader => reader.vertices(ids, properties))
    }

    async fn edges(&self, from: &[VertexId], step: &Step) -> Result<Vec<Vec<Edge>>> {
        in_a_run!(self.0, reader => reader.edges(from, step))
    }

    async fn far_ends(&self, from: &[VertexId], step: &Step) -> Result<Answer<Vec<VertexId>>> {
        in_a_run!(self.0, reader => reader.far_ends(from, step))
    }

    async fn find(&self, lookup: &Lookup, from: Option<Cursor>) -> Result<Found> {
        in_a_run!(self.0, reader => reader.find(lookup, from.clone()))
    }

    async fn fresh_id(&self) -> Result<i64> {
        self.0.fresh_id().await
    }

    fn charge(&self, _: usize) -> Result<()> {
        Ok(())
    }
}

/// Every run must give `expected`. Returns once a run has needed no read.
async fn warm_up<T: PartialEq + std::fmt::Debug>(
    graph: &GraphTable,
    budget: Budget,
    read: impl AsyncFn(&Reader) -> Result<T>,
    expected: T,
) {
    eventually("a run from the cache", async || {
        let (found, statistics) = run(graph, budget, &read).await;
        assert_eq!(found, expected);
        if statistics.requests == 0 && statistics.cache_hits > 0 {
            Ok(())
        } else {
            Err(format!("{statistics:?}"))
        }
    })
    .await;
}

fn account(id: i64, balance: i64) -> Vertex {
    let properties = [("balance".into(), Value::Int(balance))].into();
    Vertex { id: VertexId::Int(id), labels: ["Account".into()].into(), properties }
}

/// Reads one answer of each kind: the number of the hub's edges and far ends, its balance, and the accounts with the balance 7.
async fn each_kind(reader: &Reader) -> Result<(usize, usize, Option<Value>, Vec<VertexId>)> {
    let sevens = Lookup {
        labels: vec!["Account".into()],
        equal: vec![("balance".into(), Value::Int(7))],
        ..Lookup::default()
    };
    let mut found: Vec<_> = reader.find(&sevens, None).await?.vertices.into_iter().map(|it| it.id).collect();
    found.sort();
    let hub = reader.vertices(&HUB, &Properties::All).await?.pop().flatten();
    let edges = reader.edges(&HUB, &Step::default()).await?[0].len();
    let ends = reader.far_ends(&HUB, &Step::default()).await?.whole()?.len();
    Ok((edges, ends, hub.and_then(|mut hub| hub.properties.remove("balance")), found))
}

#[tokio::test]
async fn every_run_sees_what_another_process_has_written() {
    let writer = ring("cache-writes", 20, 4).await;
    writer.put_all(&[account(0, 1), account(1, 7)], &[]).await.expect("written");
    writer.create_index(Some("balances".into()), "Account".into(), "balance".into()).await.expect("made");
    let (graph, ids) = (with_cache(&writer, &Shared::default()).await, |ids: &[i64]| {
        ids.iter().copied().map(VertexId::Int).collect::<Vec<_>>()
    });
    warm_up(&graph, budget(), each_kind, (4, 4, Some(Value::Int(1)), ids(&[1]))).await;

    writer.put_all(&[account(0, 7)], &[edge(0, 15)]).await.expect("written");
    warm_up(&graph, budget(), each_kind, (5, 5, Some(Value::Int(7)), ids(&[0, 1]))).await;

    let deletes = Changes {
        vertices: [(HUB[0].clone(), VertexChange::Delete)].into(),
        edges: [(edge(0, 1).id, EdgeChange::Delete)].into(),
    };
    writer.commit(&deletes).await.expect("written");
    warm_up(&graph, budget(), each_kind, (4, 4, None, ids(&[1]))).await;

    assert_eq!(writer.drop_index("balances").await, Ok(true));
    writer.put_all(&[account(2, 7)], &[]).await.expect("written");
    assert_eq!(run(&graph, budget(), each_kind).await.0, (4, 4, None, ids(&[1, 2])));
}

#[tokio::test]
async fn concurrent_runs_see_whole_commits_and_all_that_were_acknowledged() {
    const COMMITS: i64 = 40;
    let writer = ring("cache-concurrent", 20, 1).await;
    let graph = with_cache(&writer, &Shared::default()).await;
    let acknowledged = std::cell::Cell::new(0);
    let write = async |balance: i64| {
        writer.put_all(&[0, 1, 2, 3].map(|id| account(id, balance)), &[]).await.expect("written");
        acknowledged.set(balance);
    };
    write(0).await;
    // Each vertex has a call of its own, so that hits and reads mix.
    let balances = async |reader: &Reader, first: i64| {
        let mut balances = Vec::new();
        for id in (first..first + 3).map(|id| VertexId::Int(id % 4)) {
            let found = reader.vertices(&[id], &Properties::All).await?.pop().flatten();
            let Value::Int(balance) = found.expect("there").properties["balance"] else {
                panic!("no number")
            };
            balances.push(balance);
        }
        Ok(balances)
    };
    let read = async |first: i64| {
        while acknowledged.get() < COMMITS {
            let before = acknowledged.get();
            let (found, _) = run(&graph, budget(), async |reader| balances(reader, first).await).await;
            assert!(found[0] >= before && found.iter().all(|it| *it == found[0]), "{found:?} after {before}");
        }
    };
    let writes = async {
        for balance in 1..=COMMITS {
            write(balance).await;
        }
    };
    tokio::join!(writes, join_all([0, 1, 2].map(read)));
    warm_up(&graph, budget(), async |reader| balances(reader, 0).await, vec![COMMITS; 3]).await;
}

#[tokio::test]
async fn the_cache_keeps_to_its_bytes_to_budgets_to_clients_and_to_the_age_that_a_query_allows() {
    let shared = Shared::new(SharedOptions { memory_bytes: 1 << 30, cache_bytes: 64 << 10 });
    let writer = ring("cache-bounds", 200, 4).await;
    let (graph, step) = (with_cache(&writer, &shared).await, Step::default());
    let degree = async |reader: &Reader| Ok(reader.edges(&HUB, &step).await?[0].len());
    let within_two = async |reader: &Reader| Ok(reader.some_edges(&HUB, &step).await?.spent);
    let short = Budget { edges: 2, ..budget() };
    assert_eq!(run(&graph, short, within_two).await.0, Some(Limit::Edges));
    warm_up(&graph, budget(), degree, 4).await;
    assert_eq!(run(&graph, short, within_two).await.0, Some(Limit::Edges));
    let first = Step { limit: Some(1), ..Step::default() };
    assert_eq!(
        run(&graph, budget(), async |reader| Ok(reader.edges(&HUB, &first).await?[0].len())).await.0,
        1
    );
    assert_eq!(
        run(&graph.on(graph.table().clone()), budget(), degree).await.1.cache_hits,
        0,
        "another client"
    );

    let aged = Budget { cache_age: Duration::MAX, ..budget() };
    warm_up(&graph, aged, degree, 4).await;
    writer.put_all(&[], &[edge(0, 50)]).await.expect("written");
    assert_eq!(run(&graph, aged, degree).await.0, 4, "another process has written it");
    graph.put_all(&[], &[edge(0, 51)]).await.expect("written");
    assert_eq!(run(&graph, aged, degree).await.0, 6, "this process has written");

    let all: Vec<VertexId> = (0..200).map(VertexId::Int).collect();
    run(&graph, budget(), async |reader| reader.edges(&all, &step).await).await;
    assert!((1..=64 << 10).contains(&shared.cache_bytes()), "{}", shared.cache_bytes());

    warm_up(&graph, budget(), degree, 6).await;
    super::world::client().await.delete_table("cache-bounds").await.expect("deleted");
    eventually("the deletion", async || {
        graph.table().get("k").await.err().ok_or("it still answers".to_owned())
    })
    .await;
    let read = degree(&graph.query_runs(budget()).expect("a table").reader(None)).await;
    assert!(matches!(read, Err(Error::NotFound(_))), "{read:?}");
}

#[tokio::test]
async fn a_filter_is_tested_on_cached_vertices_and_sees_their_changes() {
    let writer = ring("cache-filters", 20, 1).await;
    writer.put_all(&[account(0, 1), account(1, 7)], &[]).await.expect("written");
    let graph = with_cache(&writer, &Shared::default()).await;
    let (ids, named) = ([0, 1, 999].map(VertexId::Int), Properties::Named(vec!["balance".into()]));
    let rich = Filter::Compare("balance".into(), Compare::Greater, Value::Int(5));
    let filter = Filter::Any(vec![rich, Filter::IsNull("balance".into())]);
    let passing = async |reader: &Reader| reader.passing(&ids, &named, &filter).await;
    warm_up(&graph, budget(), passing, vec![false, true, true]).await;

    writer.put_all(&[account(0, 9), account(1, 2), account(999, 3)], &[]).await.expect("written");
    warm_up(&graph, budget(), passing, vec![true, false, false]).await;
}
