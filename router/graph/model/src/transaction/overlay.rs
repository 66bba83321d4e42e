//! A graph with the changes of a transaction laid over it. What the changes do not touch is read as it was asked for,
//! with its filters and limits pushed down; nothing is read of a vertex that the transaction has made.

use async_trait::async_trait;

use super::Transaction;
use super::pending::{Pending, concerns};
use crate::meaning::{changed_edge, changed_vertex, cut, is_found, is_on_step, keep, passes};
use crate::{Aggregate, Filter, Top, Value, Vertex, VertexChange, VertexId};
use crate::{Answer, Cursor, Edge, EdgeChange, Found, Graph, Lookup, Properties, Result, Step};

#[derive(Clone, Copy)]
pub struct Overlay<'a> {
    pub(super) transaction: &'a Transaction,
    pub(super) below: &'a dyn Graph,
}

/// What must be read of the edges of one vertex.
#[derive(Clone, Copy, PartialEq)]
enum Reading {
    Nothing,
    AsAsked,
    /// Changes may take away edges that are within the limit.
    Unlimited,
    /// An update may let an edge pass the filter.
    Unfiltered,
}

impl Overlay<'_> {
    pub fn transaction(&self) -> &Transaction {
        self.transaction
    }

    /// The lock is never held while the graph below is asked.
    fn look<T>(&self, at: impl FnOnce(&Pending) -> T) -> T {
        at(&self.transaction.pending.read())
    }

    /// Those that the lookup finds, of the vertices whose change concerns it.
    async fn find_changed(&self, lookup: &Lookup) -> Result<Vec<Vertex>> {
        let ids: Vec<VertexId> = self.look(|pending| {
            let is_concerned = |id: &&VertexId| {
                pending.changes.vertices.get(*id).is_some_and(|change| concerns(change, lookup))
            };
            let updated = pending.updated_for(lookup).into_iter().filter(is_concerned);
            updated.chain(pending.put_for(lookup)).cloned().collect()
        });
        self.charge(ids.len() * size_of::<Vertex>())?;
        let vertices = self.vertices(&ids, &Properties::All).await?;
        Ok(vertices.into_iter().flatten().filter(|vertex| is_found(vertex, lookup)).collect())
    }
}

#[async_trait]
impl Graph for Overlay<'_> {
    async fn vertices(&self, ids: &[VertexId], properties: &Properties) -> Result<Vec<Option<Vertex>>> {
        if self.transaction.is_empty() {
            return self.below.vertices(ids, properties).await;
        }
        let is_read: Vec<bool> = self.look(|pending| {
            let changes = ids.iter().map(|id| pending.changes.vertices.get(id));
            changes.map(|change| matches!(change, None | Some(VertexChange::Update { .. }))).collect()
        });
        let asked: Vec<_> =
            ids.iter().zip(&is_read).filter(|(_, is)| **is).map(|(id, _)| id.clone()).collect();
        let read =
            if asked.is_empty() { Vec::new() } else { self.below.vertices(&asked, properties).await? };
        let mut read = read.into_iter();
        Ok(self.look(|pending| {
            let now = |(id, is_read): (&VertexId, bool)| {
                let before = if is_read { read.next().flatten() } else { None };
                let Some(change) = pending.changes.vertices.get(id) else { return before };
                let mut vertex = changed_vertex(id, before, change)?;
                keep(&mut vertex.properties, properties);
                Some(vertex)
            };
            ids.iter().zip(is_read).map(now).collect()
        }))
    }

    async fn unlabeled_vertices(
        &self,
        ids: &[VertexId],
        properties: &Properties,
    ) -> Result<Vec<Option<Vertex>>> {
        match self.transaction.is_empty() {
            true => self.below.unlabeled_vertices(ids, properties).await,
            false => self.vertices(ids, properties).await,
        }
    }

    async fn passing(&self, ids: &[VertexId], properties: &Properties, filter: &Filter) -> Result<Vec<bool>> {
        match self.transaction.is_empty() {
            true => self.below.passing(ids, properties, filter).await,
            false => Ok(crate::graph::passing(self.vertices(ids, properties).await?, filter)),
        }
    }

    async fn edges(&self, from: &[VertexId], step: &Step) -> Result<Vec<Vec<Edge>>> {
        if self.transaction.is_empty() {
            return self.below.edges(from, step).await;
        }
        let readings: Vec<_> =
            self.look(|pending| from.iter().map(|id| reading(pending, id, step)).collect());
        let unlimited = Step { limit: None, sample: None, ..step.clone() };
        let unfiltered = Step { filter: None, properties: Properties::All, ..unlimited.clone() };
        let mut edges = vec![Vec::new(); from.len()];
        for (how, step) in
            [(Reading::AsAsked, step), (Reading::Unlimited, &unlimited), (Reading::Unfiltered, &unfiltered)]
        {
            let places: Vec<usize> = (0..from.len()).filter(|place| readings[*place] == how).collect();
            let ids: Vec<VertexId> = places.iter().map(|place| from[*place].clone()).collect();
            let read = if ids.is_empty() { Vec::new() } else { self.below.edges(&ids, step).await? };
            places.into_iter().zip(read).for_each(|(place, read)| edges[place] = read);
        }
        for ((id, how), edges) in from.iter().zip(readings).zip(&mut edges) {
            let looked_at = self.look(|pending| change_edges(pending, id, step, how, edges));
            self.charge(looked_at * size_of::<Edge>())?;
        }
        Ok(edges)
    }

    /// What the changes add comes with the last page.
    async fn find(&self, lookup: &Lookup, from: Option<Cursor>) -> Result<Found> {
        if self.transaction.is_empty() {
            return self.below.find(lookup, from).await;
        }
        let Found { vertices, next } = self.below.find(lookup, from).await?;
        let mut vertices: Vec<Vertex> = self.look(|pending| {
            let now = |vertex: Vertex| match pending.changes.vertices.get_key_value(&vertex.id) {
                None => Some(vertex),
                Some((_, change)) if concerns(change, lookup) => None,
                Some((id, change)) => changed_vertex(id, Some(vertex), change),
            };
            vertices.into_iter().filter_map(now).collect()
        });
        if next.is_none() {
            vertices.extend(self.find_changed(lookup).await?);
        }
        vertices.iter_mut().for_each(|vertex| keep(&mut vertex.properties, &lookup.properties));
        Ok(Found { vertices, next })
    }

    async fn is_indexed(&self, lookup: &Lookup) -> Result<bool> {
        self.below.is_indexed(lookup).await
    }

    /// Changes cannot be applied to a summary, so a transaction that has any gets none.
    async fn aggregate(&self, lookup: &Lookup, aggregates: &[Aggregate]) -> Result<Option<Vec<Value>>> {
        if self.transaction.is_empty() { self.below.aggregate(lookup, aggregates).await } else { Ok(None) }
    }

    async fn top(&self, lookup: &Lookup, top: &Top) -> Result<Option<Vec<Vertex>>> {
        if self.transaction.is_empty() { self.below.top(lookup, top).await } else { Ok(None) }
    }

    fn tie_rank(&self, id: &VertexId) -> u64 {
        self.below.tie_rank(id)
    }

    async fn fresh_id(&self) -> Result<i64> {
        self.below.fresh_id().await
    }

    fn charge(&self, bytes: usize) -> Result<()> {
        self.below.charge(bytes)
    }

    fn release(&self, bytes: usize) {
        self.below.release(bytes);
    }

    fn bytes_left(&self) -> usize {
        self.below.bytes_left()
    }

    /// With changes, an answer is all or nothing: they cannot be laid over a part of one.
    async fn some_vertices(
        &self,
        ids: &[VertexId],
        properties: &Properties,
    ) -> Result<Answer<Vec<Option<Vertex>>>> {
        if self.transaction.is_empty() {
            return self.below.some_vertices(ids, properties).await;
        }
        Answer::of(self.vertices(ids, properties).await, || vec![None; ids.len()])
    }

    async fn some_edges(&self, from: &[VertexId], step: &Step) -> Result<Answer<Vec<Vec<Edge>>>> {
        if self.transaction.is_empty() {
            return self.below.some_edges(from, step).await;
        }
        Answer::of(self.edges(from, step).await, || vec![Vec::new(); from.len()])
    }

    async fn far_ends(&self, from: &[VertexId], step: &Step) -> Result<Answer<Vec<VertexId>>> {
        if self.transaction.is_empty() {
            return self.below.far_ends(from, step).await;
        }
        let Answer { found, spent } = self.some_edges(from, step).await?;
        Ok(Answer { found: crate::traverse::far_ends(from, &found), spent })
    }
}

fn reading(pending: &Pending, from: &VertexId, step: &Step) -> Reading {
    if matches!(pending.changes.vertices.get(from), Some(VertexChange::Put { is_new: true, .. })) {
        return Reading::Nothing;
    }
    let mut reading = Reading::AsAsked;
    for (_, change) in pending.edges_at(from).filter(|(id, _)| is_on_step(id, from, step)) {
        match change {
            EdgeChange::Update { .. } if step.filter.is_some() => return Reading::Unfiltered,
            EdgeChange::Update { .. } => {}
            EdgeChange::Put { is_new: true, .. } if step.sample.is_none() => {}
            _ if step.limit.is_some() => reading = Reading::Unlimited,
            _ => {}
        }
    }
    reading
}

/// Makes of the edges that were read those that the step gives now. Gives how many it has added.
fn change_edges(
    pending: &Pending,
    from: &VertexId,
    step: &Step,
    how: Reading,
    edges: &mut Vec<Edge>,
) -> usize {
    let mut changes = pending.edges_at(from).filter(|(id, _)| is_on_step(id, from, step)).peekable();
    if changes.peek().is_none() {
        return 0;
    }
    let now = |edge: Edge| match pending.changes.edges.get_key_value(&edge.id) {
        None => Some(edge),
        Some((id, change @ EdgeChange::Update { .. })) => changed_edge(id, Some(edge), change),
        Some(_) => None,
    };
    *edges = std::mem::take(edges).into_iter().filter_map(now).collect();
    if how == Reading::Unfiltered {
        edges.retain(|edge| passes(&step.filter, &edge.properties));
    }
    let kept = edges.len();
    let put = changes.filter_map(|(id, change)| changed_edge(id, None, change));
    edges.extend(put.filter(|edge| passes(&step.filter, &edge.properties)));
    let added = edges.len() - kept;
    cut(edges, step);
    added
}
