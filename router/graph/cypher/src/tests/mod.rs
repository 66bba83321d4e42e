//! What the TCK does not ask: the cost of queries, hostile ones, and random ones against a second opinion.

mod calls;
mod choices;
mod everyday;
mod hostile;
mod memory;
mod random;
mod statements;

use std::sync::Mutex;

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
}

#[derive(Clone, Debug, PartialEq)]
enum Call {
    Vertices(usize, Properties),
    Edges(usize, Step),
    Find(Lookup),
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
        self.calls = Mutex::default();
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

    fn note(&self, call: Call) -> model::Result<()> {
        if matches!(call, Call::Vertices(0, _)) {
            return Ok(());
        }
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
    async fn vertices(
        &self,
        ids: &[VertexId],
        properties: &Properties,
    ) -> model::Result<Vec<Option<Vertex>>> {
        self.note(Call::Vertices(ids.len(), properties.clone()))?;
        self.graph.vertices(ids, properties).await
    }

    async fn edges(&self, from: &[VertexId], step: &Step) -> model::Result<Vec<Vec<Edge>>> {
        self.note(Call::Edges(from.len(), step.clone()))?;
        self.graph.edges(from, step).await
    }

    async fn find(&self, lookup: &Lookup, from: Option<Cursor>) -> model::Result<Found> {
        self.note(Call::Find(lookup.clone()))?;
        self.graph.find(lookup, from).await
    }

    async fn is_indexed(&self, _: &Lookup) -> model::Result<bool> {
        Ok(self.is_indexed)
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
