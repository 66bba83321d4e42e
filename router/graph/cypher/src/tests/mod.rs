//! What the TCK does not ask: the cost of queries, hostile ones, and random ones against a second opinion.

mod calls;
mod choices;
mod everyday;
mod filters;
mod hostile;
mod memory;
mod random;
mod statements;
mod steps;
mod summaries;

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::task::Poll;

use async_trait::async_trait;
use futures::executor::block_on;
use undb_graph_model::{
    self as model, Changes, Cursor, Edge, EdgeChange, EdgeId, Fields, Found, Graph, Limit,
};
use undb_graph_model::{Lookup, MemoryGraph, Properties, Step, Transaction, Vertex, VertexChange, VertexId};

use crate::{Answer, Parameters, Result, Statement, prepare};

/// A graph that notes the calls to it.
#[derive(Default)]
struct Watched {
    graph: MemoryGraph,
    is_indexed: bool,
    /// Of calls.
    budget: Option<usize>,
    calls: Mutex<Vec<Call>>,
    /// If it is set, only this property has an index.
    only_index: Option<&'static str>,
    /// It computes aggregates and top vertices.
    summarises: bool,
    /// The calls that are waiting, and how often a call began while none was.
    waiting: AtomicUsize,
    rounds: AtomicUsize,
}

#[derive(Clone, Debug, PartialEq)]
enum Call {
    Vertices(usize, Properties),
    Edges(usize, Step),
    FarEnds(usize),
    Find(Lookup),
    Summary,
}

impl Watched {
    fn put_vertex(&mut self, id: i64, labels: &[&str], properties: &[(&str, i64)]) {
        let labels = labels.iter().map(|label| (*label).into()).collect();
        let change = VertexChange::Put { labels, properties: fields(properties), is_new: false };
        self.graph.apply(&Changes { vertices: [(VertexId::Int(id), change)].into(), ..Changes::default() });
    }

    fn put_edge(&mut self, [from, rank, to]: [i64; 3], edge_type: &str, properties: &[(&str, i64)]) {
        let id =
            EdgeId { from: VertexId::Int(from), edge_type: edge_type.into(), rank, to: VertexId::Int(to) };
        let change = EdgeChange::Put { properties: fields(properties), is_new: false };
        self.graph.apply(&Changes { edges: [(id, change)].into(), ..Changes::default() });
    }

    /// Commits. `calls` are then those of this query.
    fn run_with(&mut self, text: &str, parameters: &Parameters) -> Result<Answer> {
        fn sendable<T: Send>(future: T) -> T {
            future
        }
        (self.calls, self.waiting, self.rounds) = Default::default();
        let Statement::Query(query) = prepare(text)? else { panic!("{text} is no query") };
        let transaction = Transaction::default();
        let answer = block_on(sendable(query.run(&transaction.over(self), parameters)))?;
        self.graph.apply(&transaction.into_changes());
        Ok(answer)
    }

    fn run(&mut self, text: &str) -> Result<Answer> {
        self.run_with(text, &Parameters::new())
    }

    #[track_caller]
    fn rows(&mut self, text: &str) -> Vec<String> {
        let answer = self.run(text).unwrap_or_else(|error| panic!("{text}: {error}"));
        assert_eq!(answer.partial, None, "{text}");
        answer
            .rows
            .iter()
            .map(|row| row.iter().map(|it| it.to_string()).collect::<Vec<_>>().join(" "))
            .collect()
    }

    fn calls(&self) -> Vec<Call> {
        self.calls.lock().expect("no test panics under it").clone()
    }

    fn rounds(&self) -> usize {
        self.rounds.load(Relaxed)
    }

    /// Yields once, so that concurrent calls share a round.
    async fn note(&self, call: Call) -> model::Result<()> {
        if matches!(call, Call::Vertices(0, _)) {
            return Ok(());
        }
        if self.waiting.fetch_add(1, Relaxed) == 0 {
            self.rounds.fetch_add(1, Relaxed);
        }
        let mut has_yielded = false;
        std::future::poll_fn(|task| {
            task.waker().wake_by_ref();
            if std::mem::replace(&mut has_yielded, true) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        self.waiting.fetch_sub(1, Relaxed);
        let mut calls = self.calls.lock().expect("no test panics under it");
        calls.push(call);
        if self.budget.is_some_and(|most| calls.len() > most) {
            Err(model::Error::Spent(Limit::Edges))
        } else {
            Ok(())
        }
    }
}

fn fields(properties: &[(&str, i64)]) -> Fields {
    properties.iter().map(|(name, value)| ((*name).into(), model::Value::Int(*value))).collect()
}

#[async_trait]
impl Graph for Watched {
    async fn unlabeled_vertices(
        &self,
        ids: &[VertexId],
        properties: &Properties,
    ) -> model::Result<Vec<Option<Vertex>>> {
        let mut found = self.vertices(ids, properties).await?;
        found.iter_mut().flatten().for_each(|vertex| vertex.labels.clear());
        Ok(found)
    }

    async fn vertices(
        &self,
        ids: &[VertexId],
        properties: &Properties,
    ) -> model::Result<Vec<Option<Vertex>>> {
        self.note(Call::Vertices(ids.len(), properties.clone())).await?;
        self.graph.vertices(ids, properties).await
    }

    async fn edges(&self, from: &[VertexId], step: &Step) -> model::Result<Vec<Vec<Edge>>> {
        self.note(Call::Edges(from.len(), step.clone())).await?;
        self.graph.edges(from, step).await
    }

    async fn find(&self, lookup: &Lookup, from: Option<Cursor>) -> model::Result<Found> {
        self.note(Call::Find(lookup.clone())).await?;
        self.graph.find(lookup, from).await
    }

    /// A spent budget leaves the far ends of the first vertex.
    async fn far_ends(&self, from: &[VertexId], step: &Step) -> model::Result<model::Answer<Vec<VertexId>>> {
        let spent = self.note(Call::FarEnds(from.len())).await.err().map(|_| Limit::Edges);
        let answer = self.graph.far_ends(if spent.is_some() { &from[..1] } else { from }, step).await?;
        Ok(model::Answer { spent, ..answer })
    }

    async fn aggregate(
        &self,
        lookup: &Lookup,
        aggregates: &[model::Aggregate],
    ) -> model::Result<Option<Vec<model::Value>>> {
        if !self.summarises {
            return Ok(None);
        }
        self.note(Call::Summary).await?;
        Ok(Some(summaries::aggregate(&self.graph, lookup, aggregates).await))
    }

    async fn top(&self, lookup: &Lookup, top: &model::Top) -> model::Result<Option<Vec<Vertex>>> {
        if !self.summarises {
            return Ok(None);
        }
        self.note(Call::Summary).await?;
        Ok(Some(summaries::top(&self.graph, lookup, top).await))
    }

    async fn is_indexed(&self, lookup: &Lookup) -> model::Result<bool> {
        Ok(self.is_indexed || lookup.equal.iter().any(|(name, _)| Some(&**name) == self.only_index))
    }

    async fn fresh_id(&self) -> model::Result<i64> {
        self.graph.fresh_id().await
    }

    fn charge(&self, bytes: usize) -> model::Result<()> {
        self.graph.charge(bytes)
    }

    fn release(&self, bytes: usize) {
        self.graph.release(bytes);
    }

    fn bytes_left(&self) -> usize {
        self.graph.bytes_left()
    }
}
