//! The questions that need no Cypher: vertices, neighbours, k hops, shortest paths, a sub-graph.

use super::asked::{Asked, Object, wrong};
use super::shown::{self, Show, Shown};
use crate::dispatch::move_to_own_thread;
use crate::error::Result;
use crate::retry::Retries;
use crate::room::Buffer;
use crate::service::{Caller, Opened, Service};
use crate::snapshot::SnapshotRead;
use crate::work::{Terms, count_partial, refuse_unwanted_partial};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::Value as Json;
use std::sync::Arc;
use undb_graph::{Reader, Statistics};
use undb_graph_model::{
    self as model, Answer, Direction, Graph, Hops, Limit, Properties, Search, Step, VertexId, Wanted,
};

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Returns {
    #[default]
    Ids,
    Vertices,
    Edges,
    Paths,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Way {
    Out,
    In,
    Both,
}

pub enum Question {
    Vertices(Vec<VertexId>, Properties),
    Neighbours(Vec<VertexId>, Step),
    Hops(Vec<VertexId>, Hops, Returns, Properties),
    Path([VertexId; 2], Search),
    Subgraph(Vec<VertexId>, Hops, Properties),
}

impl Question {
    pub fn parse(what: &str, mut asked: Asked) -> Result<Self> {
        let question = match what {
            "vertices" => Self::Vertices(
                asked.ids("ids")?,
                properties(&mut asked, "properties")?.unwrap_or(Properties::All),
            ),
            "neighbours" => Self::Neighbours(asked.ids("from")?, step(&mut asked)?),
            "hops" => {
                let (from, max) = (asked.ids("from")?, asked.need("max")?);
                let (min, ends) = (asked.take("min")?.unwrap_or(max), wanted(&mut asked, "ends")?);
                let hops = Hops { ends, ..hops(&mut asked, min, max)? };
                let returns = asked.take("return")?.unwrap_or_default();
                Self::Hops(
                    from,
                    hops,
                    returns,
                    properties(&mut asked, "properties")?.unwrap_or(Properties::All),
                )
            }
            "path" => {
                let (ends, max) =
                    ([asked.id("from")?, asked.id("to")?], asked.take("max")?.unwrap_or(u32::MAX));
                let (through, paths_max) =
                    (wanted(&mut asked, "through")?, asked.take("limit")?.unwrap_or(1));
                Self::Path(ends, Search { through, paths_max, ..Search::one(step(&mut asked)?, max) })
            }
            "subgraph" => {
                let (from, max) = (asked.ids("from")?, asked.need("max")?);
                Self::Subgraph(
                    from,
                    hops(&mut asked, 0, max)?,
                    properties(&mut asked, "properties")?.unwrap_or(Properties::All),
                )
            }
            _ => return Err(super::no_such_path()),
        };
        asked.finish().map(|()| question)
    }

    pub async fn answer(
        self,
        service: &Service,
        caller: &Caller,
        opened: &Opened,
        terms: Terms,
    ) -> Result<Bytes> {
        let (question, mut retries) = (Arc::new(self), Retries::new(&terms));
        let mut read = SnapshotRead::new(opened, terms.budget)?;
        loop {
            let (question, out) = (question.clone(), Buffer::new(service.share(caller), terms.budget.bytes));
            let run = |reader: Arc<Reader>| async move {
                move_to_own_thread().await;
                question.run(&reader, out).await
            };
            match read.attempt(service, caller, opened, run).await {
                Ok(None) => {}
                Ok(Some((partial, statistics, out))) => {
                    refuse_unwanted_partial(partial, terms.takes_partial)?;
                    count_partial(partial);
                    return shown::end(partial, statistics, out);
                }
                Err(failure) => {
                    retries.after(&service.conflict_queues, failure).await?;
                    read = SnapshotRead::new(opened, terms.budget)?;
                }
            }
        }
    }

    async fn run(&self, graph: &Reader, mut out: Buffer) -> Result<(Option<Limit>, Statistics, Buffer)> {
        let partial = match self {
            Self::Vertices(ids, properties) => {
                show("vertices", graph.some_vertices(ids, properties).await?, &mut out)?
            }
            Self::Neighbours(from, step) => {
                show("edges", model::neighbours(graph, from, step).await?, &mut out)?
            }
            Self::Hops(from, hops, Returns::Ids, _) => {
                show("ids", model::hop_ids(graph, from, hops).await?, &mut out)?
            }
            Self::Hops(from, hops, Returns::Vertices, properties) => {
                show("vertices", model::hop_vertices(graph, from, hops, properties).await?, &mut out)?
            }
            Self::Hops(from, hops, Returns::Edges, _) => {
                show("edges", model::hop_edges(graph, from, hops).await?, &mut out)?
            }
            Self::Hops(from, hops, Returns::Paths, _) => {
                show("paths", model::hop_paths(graph, from, hops).await?, &mut out)?
            }
            Self::Path([from, to], search) => {
                show("paths", model::shortest_paths(graph, from, to, search).await?, &mut out)?
            }
            Self::Subgraph(from, hops, properties) => {
                let Answer { found, spent } = model::subgraph(graph, from, hops, properties).await?;
                shown::field("vertices", &Shown(&found.vertices), &mut out)?;
                show("edges", Answer { found: found.edges, spent }, &mut out)?
            }
        };
        Ok((partial, graph.statistics(), out))
    }
}

fn show(name: &str, answer: Answer<impl Show>, out: &mut Buffer) -> Result<Option<Limit>> {
    shown::field(name, &Shown(&answer.found), out).map(|()| answer.spent)
}

fn properties(asked: &mut Asked, name: &'static str) -> Result<Option<Properties>> {
    let of = |json| match json {
        Json::Bool(true) => Ok(Properties::All),
        Json::Bool(false) => Ok(Properties::None),
        names => serde_json::from_value(names)
            .map(Properties::Named)
            .map_err(|_| wrong(format!("{name} must be true, false, or a list of names"))),
    };
    asked.take(name)?.map(of).transpose()
}

fn step(asked: &mut Asked) -> Result<Step> {
    let direction = match asked.take("direction")? {
        None | Some(Way::Out) => Direction::Out,
        Some(Way::In) => Direction::In,
        Some(Way::Both) => Direction::Both,
    };
    Ok(Step {
        direction,
        types: asked.take("types")?.unwrap_or_default(),
        filter: asked.filter()?,
        properties: properties(asked, "edge_properties")?.unwrap_or_default(),
        limit: asked.take("limit_each")?,
        sample: asked.take("sample_seed")?,
    })
}

fn hops(asked: &mut Asked, min: u32, max: u32) -> Result<Hops> {
    Ok(Hops {
        through: wanted(asked, "through")?,
        limit: asked.take("limit")?,
        ..Hops::between(min, max, step(asked)?)
    })
}

fn wanted(asked: &mut Asked, name: &'static str) -> Result<Wanted> {
    let mut asked = Asked::new(asked.take::<Object>(name)?.unwrap_or_default());
    let wanted = Wanted { labels: asked.take("labels")?.unwrap_or_default(), filter: asked.filter()? };
    asked.finish().map(|()| wanted)
}
