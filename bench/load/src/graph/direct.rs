//! Questions put to a table by the library that the proxy uses: no Cypher, no proxy, and no cache of neighbourhoods.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use undb_graph::{Budget, GraphTable, Settings};
use undb_graph_model::{
    Changes, Direction, Edge, Error, Fields, Graph, Hops, Properties, Result, Search, Step, Value, Vertex,
    VertexChange, VertexId, hop_edges, hop_ids, hop_vertices, shortest_paths,
};
use undb_sdk::Table;

use super::question::{LENGTH_ABOVE, PATH_HOPS_MAX};
use super::social::{COMMENT, HAS_CREATOR, INDEXED, KNOWS, PERSON, REPLY_OF};
use super::{Answer, Asked, Draw, Query, Question, Returns, Social};
use crate::{Progress, TargetError};

const QUERY_PATIENCE: Duration = Duration::from_secs(120);
/// Some 200 KB of Data2.
const LOAD_VERTICES_LEN: usize = 32;
const LOAD_EDGES_LEN: usize = 1024;
const LOAD_AT_ONCE: usize = 4;
/// With pauses that grow, a minute or so.
const LOAD_TRIES: u32 = 50;

/// A table that has a network, or gets one.
pub struct Direct {
    graph: GraphTable,
}

impl From<Error> for TargetError {
    fn from(error: Error) -> Self {
        TargetError(error.to_string())
    }
}

impl Direct {
    pub async fn open(table: Table) -> Result<Direct, TargetError> {
        Ok(Direct { graph: GraphTable::open(table, Settings::default()).await? })
    }

    /// The indexes that queries in Cypher begin with. Cheapest before the load.
    pub async fn index(&self) -> Result<(), TargetError> {
        for label in INDEXED {
            self.graph.create_index(None, label.into(), "id".into()).await?;
        }
        Ok(())
    }

    /// Writes the network; a second time changes nothing. Says how many vertices and edges it has.
    pub fn load(&self, social: Social, progress: Progress) -> BoxFuture<'_, Result<u64, TargetError>> {
        Box::pin(async move {
            // A load that was stopped may have left some half done.
            self.graph.sweep().await?;
            let all = social.vertices_len() + social.edges().count() as u64;
            let vertices =
                stream::iter(social.vertices()).chunks(LOAD_VERTICES_LEN).map(|some| (some, Vec::new()));
            let edges = stream::iter(social.edges()).chunks(LOAD_EDGES_LEN).map(|some| (Vec::new(), some));
            let put = vertices.chain(edges).map(|(vertices, edges)| self.put(vertices, edges));
            let (mut written, mut done) = (std::pin::pin!(put.buffer_unordered(LOAD_AT_ONCE)), 0);
            while let Some(len) = written.try_next().await? {
                done += len;
                progress("load", done, all);
            }
            Ok(done)
        })
    }

    async fn put(&self, vertices: Vec<Vertex>, edges: Vec<Edge>) -> Result<u64> {
        let mut tries = 1;
        loop {
            match self.graph.put_all(&vertices, &edges).await {
                Err(Error::Busy(_) | Error::Unavailable(_) | Error::Ambiguous(_)) if tries < LOAD_TRIES => {}
                put => return put.map(|()| (vertices.len() + edges.len()) as u64),
            }
            tokio::time::sleep(Duration::from_millis(50) * tries).await;
            tries += 1;
        }
    }

    /// True when the last message of this network is there, and none behind it. Queries of another network would begin
    /// nowhere, and be very fast.
    pub async fn has(&self, social: Social) -> Result<bool, TargetError> {
        let end = social.vertices_len() as i64;
        let found = self.reader().vertices(&[end - 1, end].map(VertexId::Int), &Properties::None).await?;
        Ok(matches!(found[..], [Some(_), None]))
    }

    fn reader(&self) -> undb_graph::Reader {
        self.graph.reader(Budget { time: QUERY_PATIENCE, cache_age: Duration::ZERO, ..Budget::default() })
    }

    /// As `CREATE` does it.
    async fn insert(&self, vertex: &Vertex) -> Result<Answer> {
        let (labels, properties) = (vertex.labels.iter().cloned().collect(), vertex.properties.clone());
        let id = VertexId::Int(self.graph.fresh_id().await?);
        let vertices = [(id, VertexChange::Put { labels, properties, is_new: true })].into();
        self.graph.commit(&Changes { vertices, ..Changes::default() }).await?;
        Ok(Answer::default())
    }
}

impl Asked for Direct {
    fn ask<'a>(&'a self, question: Question, draw: &'a Draw) -> BoxFuture<'a, Result<Answer, TargetError>> {
        Box::pin(async move {
            let answer = match draw {
                Draw::Go { from, hops } => go(&self.reader(), question, *from, *hops).await,
                Draw::Path { from, to } => path(&self.reader(), question, [*from, *to]).await,
                Draw::Match { from, born } => friends_replies(&self.reader(), *from, *born).await,
                Draw::Insert(vertex) => self.insert(vertex).await,
            };
            match answer {
                Err(Error::Spent(_)) => Ok(Answer { is_partial: true, ..Answer::default() }),
                answer => Ok(answer?),
            }
        })
    }
}

async fn go(graph: &dyn Graph, question: Question, from: i64, hops: u32) -> Result<Answer> {
    let (from, hops) = ([VertexId::Int(from)], Hops::exactly(hops, step(question)));
    let Question { query, returns, .. } = question;
    let mut answer = Answer::default();
    let spent = match returns {
        Returns::Ids => {
            let ids = hop_ids(graph, &from, &hops).await?;
            ids.found.iter().for_each(|id| answer.add(query, &[number(id)]));
            ids.spent
        }
        Returns::Edge => {
            let edges = hop_edges(graph, &from, &hops).await?;
            for Edge { id, properties } in &edges.found {
                answer.add(query, &row(&[&id.from, &id.to], properties, returns));
            }
            edges.spent
        }
        Returns::Small | Returns::Large => {
            let vertices = hop_vertices(graph, &from, &hops, &wanted(returns)).await?;
            for Vertex { id, properties, .. } in &vertices.found {
                answer.add(query, &row(&[id], properties, returns));
            }
            vertices.spent
        }
    };
    Ok(Answer { is_partial: spent.is_some(), ..answer })
}

async fn path(graph: &dyn Graph, question: Question, ends: [i64; 2]) -> Result<Answer> {
    let [from, to] = ends.map(VertexId::Int);
    let paths = shortest_paths(graph, &from, &to, &Search::one(step(question), PATH_HOPS_MAX)).await?;
    let mut answer = Answer { is_partial: paths.spent.is_some(), ..Answer::default() };
    for path in &paths.found {
        if matches!(question.returns, Returns::Small | Returns::Large) {
            graph.vertices(&path.vertices, &wanted(question.returns)).await?;
        }
        answer.add(question.query, &[Value::Int(path.edges.len() as i64)]);
    }
    Ok(answer)
}

/// `Query::Match`, planned by hand.
async fn friends_replies(graph: &dyn Graph, from: i64, born: i64) -> Result<Answer> {
    let known = edges_of(graph, &[VertexId::Int(from)], KNOWS, Direction::Out).await?;
    let known: Vec<VertexId> = known.into_iter().map(|edge| edge.id.to).collect();
    let friends = at_least(graph, &known, PERSON, ("birthday", born)).await?;
    let created = edges_of(graph, &friends, HAS_CREATOR, Direction::In).await?;
    let messages: Vec<VertexId> = created.iter().map(|edge| edge.id.from.clone()).collect();
    let comments = at_least(graph, &messages, COMMENT, ("length", LENGTH_ABOVE + 1)).await?;
    let replies = edges_of(graph, &comments, REPLY_OF, Direction::Out).await?;
    let mut answer = Answer::default();
    answer.add(Query::Match, &distinct(&created, &replies));
    Ok(answer)
}

async fn edges_of(
    graph: &dyn Graph,
    ends: &[VertexId],
    edge_type: &str,
    direction: Direction,
) -> Result<Vec<Edge>> {
    let edges =
        graph.edges(ends, &Step { direction, types: vec![edge_type.into()], ..Step::default() }).await?;
    Ok(edges.into_iter().flatten().collect())
}

/// How many writers, comments, and messages that were replied to.
fn distinct(created: &[Edge], replies: &[Edge]) -> [Value; 3] {
    let comments: BTreeSet<_> = replies.iter().map(|edge| &edge.id.from).collect();
    let writers = created.iter().filter(|edge| comments.contains(&edge.id.from)).map(|edge| &edge.id.to);
    let replied: BTreeSet<_> = replies.iter().map(|edge| &edge.id.to).collect();
    [writers.collect::<BTreeSet<_>>().len(), comments.len(), replied.len()].map(|len| Value::Int(len as i64))
}

/// Those of `ids` that have the label, and in a property at least so much.
async fn at_least(
    graph: &dyn Graph,
    ids: &[VertexId],
    label: &str,
    least: (&str, i64),
) -> Result<Vec<VertexId>> {
    let (name, least) = least;
    let vertices = graph.vertices(ids, &Properties::Named(vec![name.into()])).await?;
    let passes = |vertex: &Vertex| {
        vertex.labels.contains(label)
            && matches!(vertex.properties.get(name), Some(Value::Int(n)) if *n >= least)
    };
    Ok(vertices.into_iter().flatten().filter(passes).map(|vertex| vertex.id).collect())
}

fn step(question: Question) -> Step {
    let properties = if question.returns == Returns::Edge { wanted(Returns::Edge) } else { Properties::None };
    Step { types: vec![question.over.edge_type().into()], properties, ..Step::default() }
}

fn wanted(returns: Returns) -> Properties {
    Properties::Named(returns.properties().iter().map(|name| (*name).into()).collect())
}

fn row(ids: &[&VertexId], properties: &Fields, returns: Returns) -> Vec<Value> {
    let values =
        returns.properties().iter().map(|name| properties.get(*name).cloned().unwrap_or(Value::Null));
    ids.iter().map(|id| number(id)).chain(values).collect()
}

/// What the property `id` says, without reading it.
fn number(id: &VertexId) -> Value {
    match id {
        VertexId::Int(number) => Value::Int(*number),
        VertexId::Text(text) => Value::Text(text.clone()),
    }
}
