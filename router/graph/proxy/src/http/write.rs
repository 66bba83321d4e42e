//! Vertices and edges by their ids, put and deleted in one commit.

use super::asked::{Asked, Object, id, wrong};
use crate::dispatch::move_to_own_thread;
use crate::error::{Code, Result};
use crate::retry::Retries;
use crate::service::{Caller, Opened, Service};
use crate::work::Terms;
use bytes::Bytes;
use serde_json::{Value as Json, json};
use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::Arc;
use std::time::Duration;
use undb_access::Verb;
use undb_graph::{Budget, Reader};
use undb_graph_model::{
    Changes, Direction, EdgeChange, EdgeId, Graph, Properties, ReadSet, Recorder, Step, VertexChange,
    VertexId,
};

/// The numbers from here on are those that CREATE gives.
const FRESH_IDS: i64 = 1 << 52;
/// About what an edge that is deleted needs until its commit is over.
const EDGE_BYTES: usize = 256;

pub async fn write(
    service: &Service,
    caller: &Caller,
    opened: &Opened,
    mut asked: Asked,
    terms: Terms,
) -> Result<Bytes> {
    service.allow(caller, &opened.name, Verb::Write).await?;
    let checks_endpoints: bool = asked.take("check_endpoints")?.unwrap_or_default();
    let (changes, mut retries) = (parse(asked)?, Retries::new(&terms));
    loop {
        match attempt(service, caller, opened, changes.clone(), checks_endpoints, terms.budget, &mut retries)
            .await
        {
            Err(failure) => retries.after(&service.conflict_queues, failure).await?,
            answered => return answered,
        }
    }
}

/// Fails with a conflict if, in the meantime, a vertex that it deletes gets another edge or an endpoint is deleted.
/// A missing endpoint is an error with `checks_endpoints`. Otherwise it is created empty, so that no edge dangles.
async fn attempt(
    service: &Service,
    caller: &Caller,
    opened: &Opened,
    mut changes: Changes,
    checks_endpoints: bool,
    budget: Budget,
    retries: &mut Retries,
) -> Result<Bytes> {
    let (mut reads, mut held) = (ReadSet::default(), service.share(caller));
    let deleted = changes.vertices.iter().filter(|(_, change)| **change == VertexChange::Delete);
    let deleted: Vec<VertexId> = deleted.map(|(id, _)| id.clone()).collect();
    let (required, named) = (changes.other_endpoints(), changes.vertices.len());
    if !deleted.is_empty() || !required.is_empty() {
        let step = Step { direction: Direction::Both, ..Step::default() };
        let find = |reader: Arc<Reader>| async move {
            move_to_own_thread().await;
            let (reader, recorder) = (&*reader, Recorder::default());
            let found = recorder.over(reader).vertices(&required, &Properties::None).await?;
            let missing: Vec<VertexId> = required
                .into_iter()
                .zip(found)
                .filter_map(|(id, found)| found.is_none().then_some(id))
                .collect();
            if let Some(id) = missing.first().filter(|_| checks_endpoints) {
                return Err(Code::NO_ELEMENT.says(format!(
                    "the vertex {id} of an edge does not exist; nothing was written: write the vertex first, or in \
                     the same request"
                )));
            }
            let edges = recorder.over(reader).edges(&deleted, &step).await?;
            Ok((missing, edges, recorder.take()))
        };
        let (missing, edges, recorded) =
            service.read(caller, opened, Budget { cache_age: Duration::ZERO, ..budget }, find).await?;
        reads = recorded;
        let empty = VertexChange::Put { labels: Vec::new(), properties: Default::default(), is_new: false };
        changes.vertices.extend(missing.into_iter().map(|id| (id, empty.clone())));
        changes.edges.extend(edges.into_iter().flatten().map(|edge| (edge.id, EdgeChange::Delete)));
    }
    held.set(changes.edges.len() * EDGE_BYTES)?;
    let answer = json!({"vertices": named, "edges": changes.edges.len()});
    service.commit(caller, opened, changes, reads, held, Some(retries)).await?;
    Ok(format!("{answer}\n").into())
}

fn parse(mut asked: Asked) -> Result<Changes> {
    let mut changes = Changes::default();
    let mut each =
        |name| asked.take::<Vec<Object>>(name).map(|all| all.unwrap_or_default().into_iter().map(Asked::new));
    for mut vertex in each("vertices")? {
        let (id, labels) = (vertex.id("id")?, vertex.take("labels")?.unwrap_or_default());
        let put = VertexChange::Put { labels, properties: vertex.properties()?, is_new: false };
        if !add_once(&mut changes.vertices, id.clone(), put) {
            return Err(wrong(format!(
                "vertices: the vertex {id} is listed twice with different contents; merge the two, or change one ID"
            )));
        }
        vertex.finish()?;
    }
    for mut edge in each("edges")? {
        let (id, put) =
            (edge_id(&mut edge)?, EdgeChange::Put { properties: edge.properties()?, is_new: false });
        if !add_once(&mut changes.edges, id.clone(), put) {
            return Err(wrong(format!(
                "edges: the {:?} edge from {} to {} is listed twice with different properties; merge the two, or give \
                 each its own rank",
                id.edge_type, id.from, id.to
            )));
        }
        edge.finish()?;
    }
    let mut is_both = false;
    for mut edge in each("delete_edges")? {
        let before = changes.edges.insert(edge_id(&mut edge)?, EdgeChange::Delete);
        is_both |= matches!(before, Some(EdgeChange::Put { .. }));
        edge.finish()?;
    }
    for vertex in asked.take::<Vec<Json>>("delete_vertices")?.unwrap_or_default() {
        let before = changes.vertices.insert(id("delete_vertices", &vertex)?, VertexChange::Delete);
        is_both |= matches!(before, Some(VertexChange::Put { .. }));
    }
    asked.finish()?;
    let is_deleted = |id: &VertexId| changes.vertices.get(id) == Some(&VertexChange::Delete);
    let mut written = changes.edges.iter().filter(|(_, change)| **change != EdgeChange::Delete);
    if is_both || written.any(|(id, _)| is_deleted(&id.from) || is_deleted(&id.to)) {
        return Err(wrong(
            "this request writes an element that it also deletes, or an edge of a vertex that it deletes; \
             split it into two requests",
        ));
    }
    let is_fresh = |id: &VertexId| matches!(id, VertexId::Int(FRESH_IDS..));
    let vertex = changes.vertices.iter().any(|(id, change)| is_fresh(id) && *change != VertexChange::Delete);
    if vertex
        || changes.edges.iter().any(|(id, change)| id.rank >= FRESH_IDS && *change != EdgeChange::Delete)
    {
        return Err(wrong(
            "ids and ranks of 2^52 and above are reserved for CREATE; choose a smaller one, or change the \
             element with SET",
        ));
    }
    Ok(changes)
}

/// Returns false if the element already has a different change, which this one would overwrite.
fn add_once<K: Ord, V: PartialEq>(changes: &mut BTreeMap<K, V>, id: K, change: V) -> bool {
    match changes.entry(id) {
        Entry::Occupied(earlier) => *earlier.get() == change,
        Entry::Vacant(place) => {
            place.insert(change);
            true
        }
    }
}

fn edge_id(edge: &mut Asked) -> Result<EdgeId> {
    let (from, edge_type) = (edge.id("from")?, edge.need("type")?);
    Ok(EdgeId { from, edge_type, rank: edge.take("rank")?.unwrap_or_default(), to: edge.id("to")? })
}
