//! Reads through the cache: what it has is charged to the budgets as if it had been read, and the rest is read in one round.

use std::any::Any;
use std::fmt::Debug;
use std::sync::Arc;

use foldhash::HashSet;
use undb_graph_model::{Answer, Edge, Filter, Properties, Result, Step, Vertex, VertexId};

use super::Reader;
use super::cache::CachedAnswers;
use super::edges::{edge_bytes, id_bytes};
use super::generation::Topic;
use super::pages::answer;
use super::vertices::vertex_bytes;

/// What the cache has for one vertex.
trait Cacheable: Any + Send + Sync {
    fn topic(id: &VertexId) -> Topic<'_>;
    /// How many edges it counts for in a budget.
    fn edges_len(&self) -> usize;
    fn bytes(&self, id: &VertexId) -> usize;
}

impl Cacheable for Option<Vertex> {
    fn topic(id: &VertexId) -> Topic<'_> {
        Topic::Vertex(id)
    }

    fn edges_len(&self) -> usize {
        0
    }

    fn bytes(&self, _: &VertexId) -> usize {
        self.as_ref().map_or(0, vertex_bytes)
    }
}

impl Cacheable for Vec<Edge> {
    fn topic(id: &VertexId) -> Topic<'_> {
        Topic::Edges(id)
    }

    fn edges_len(&self) -> usize {
        self.len()
    }

    fn bytes(&self, id: &VertexId) -> usize {
        self.iter().map(|edge| edge_bytes(edge.id.other(id), &edge.properties)).sum()
    }
}

/// The far ends of a vertex's edges.
impl Cacheable for Vec<VertexId> {
    fn topic(id: &VertexId) -> Topic<'_> {
        Topic::Edges(id)
    }

    fn edges_len(&self) -> usize {
        self.len()
    }

    fn bytes(&self, _: &VertexId) -> usize {
        self.iter().map(id_bytes).sum()
    }
}

impl Reader {
    /// Returns `None` if this read does not use the cache.
    pub(super) async fn cached_answers(
        &self,
        question: &(impl Debug + Sync),
    ) -> Result<Option<CachedAnswers<'_>>> {
        let Some(run) = &self.run else { return Ok(None) };
        let generation = self.in_time(run.generation()).await?;
        Ok(generation.map(|generation| CachedAnswers::new(&self.graph.shared, generation, question)))
    }

    /// Returns true if all reads so far were marked reads of the run's snapshot, so that their answers may be cached.
    pub(super) fn may_cache(&self) -> bool {
        self.run.as_ref().is_some_and(|run| run.fault().is_none())
    }

    pub(super) fn count_lookups(&self, hits: usize, misses: usize) {
        self.meter.count(|statistics| statistics.cache_hits += hits as u64);
        self.meter.count_cache_misses(misses as u64);
        if misses > 0 {
            metrics::gauge!("undb_graph_cache_bytes").set(self.graph.shared.cache_bytes() as f64);
        }
    }

    pub(super) async fn cached_vertices(
        &self,
        ids: &[VertexId],
        properties: &Properties,
        filter: Option<Filter>,
    ) -> Result<Answer<Vec<Option<Vertex>>>> {
        let Some(cache) = self.cached_answers(&("vertices", properties, &filter)).await? else {
            return self.read_vertices(ids, properties, filter).await;
        };
        let mut found = vec![None; ids.len()];
        let (missed, places) =
            self.take_hits(&cache, ids, |at, vertex: &Option<Vertex>| found[at] = vertex.clone())?;
        let read = self.read_vertices(&missed, properties, filter).await?;
        self.add_misses(&cache, &missed, &read);
        places.into_iter().zip(read.found).for_each(|(at, vertex)| found[at] = vertex);
        Ok(Answer { found, spent: read.spent })
    }

    pub(super) async fn cached_edges(
        &self,
        from: &[VertexId],
        step: &Step,
    ) -> Result<Answer<Vec<Vec<Edge>>>> {
        let Some(cache) = self.cached_answers(&("edges", step)).await? else {
            return self.read_edges(from, step).await;
        };
        let mut found = vec![Vec::new(); from.len()];
        let (missed, places) =
            self.take_hits(&cache, from, |at, edges: &Vec<Edge>| found[at].clone_from(edges))?;
        let read = self.read_edges(&missed, step).await?;
        self.add_misses(&cache, &missed, &read);
        places.into_iter().zip(read.found).for_each(|(at, edges)| found[at] = edges);
        Ok(Answer { found, spent: read.spent })
    }

    /// Returns the far ends in no order, and possibly with duplicates. The step has no limit.
    pub(super) async fn cached_far_ends(
        &self,
        from: &[VertexId],
        step: &Step,
    ) -> Result<Answer<Vec<VertexId>>> {
        let question = ("far ends", step.direction, &step.types, &step.filter);
        let Some(cache) = self.cached_answers(&question).await? else {
            let mut found = Vec::new();
            let ended = self.read_far_ends(from, step, true, &mut |_, far| found.push(far)).await;
            return answer(found, ended);
        };
        let mut found = HashSet::default();
        let (missed, _) = self.take_hits(&cache, from, |_, ends: &Vec<VertexId>| {
            ends.iter().for_each(|end| _ = found.insert(end.clone()));
        })?;
        // The cache needs all ends of each vertex, so the stores must not deduplicate them.
        let mut lists = vec![Vec::new(); missed.len()];
        let ended = self.read_far_ends(&missed, step, false, &mut |at, far| lists[at].push(far)).await;
        let read = answer(lists, ended)?;
        self.add_misses(&cache, &missed, &read);
        found.extend(read.found.into_iter().flatten());
        Ok(Answer { found: found.into_iter().collect(), spent: read.spent })
    }

    /// Gives `take` each cached answer with its place in `ids`. Returns the other IDs and their places.
    fn take_hits<T: Cacheable>(
        &self,
        cache: &CachedAnswers<'_>,
        ids: &[VertexId],
        mut take: impl FnMut(usize, &T),
    ) -> Result<(Vec<VertexId>, Vec<usize>)> {
        let (edges_left, bytes_left) = (self.meter.edges_left(), self.meter.bytes_left());
        let (mut edges, mut bytes, mut missed, mut places) = (0, 0, Vec::new(), Vec::new());
        for (at, id) in ids.iter().enumerate() {
            // What a budget has no room for is read instead, as far as it goes.
            let fits = |(hit, more): &(Arc<T>, usize)| {
                edges + hit.edges_len() as u64 <= edges_left && (bytes + more) as u64 <= bytes_left
            };
            match cache.get(T::topic(id)).filter(fits) {
                Some((hit, more)) => {
                    (edges, bytes) = (edges + hit.edges_len() as u64, bytes + more);
                    take(at, &hit);
                }
                None => {
                    missed.push(id.clone());
                    places.push(at);
                }
            }
        }
        self.count_lookups(ids.len() - missed.len(), missed.len());
        self.meter.look_at(edges)?;
        self.meter.keep(bytes)?;
        Ok((missed, places))
    }

    fn add_misses<T: Cacheable + Clone>(
        &self,
        cache: &CachedAnswers<'_>,
        ids: &[VertexId],
        read: &Answer<Vec<T>>,
    ) {
        if read.spent.is_none() && self.may_cache() {
            for (id, answer) in ids.iter().zip(&read.found) {
                cache.add(T::topic(id), Arc::new(answer.clone()), size_of::<T>() + answer.bytes(id));
            }
        }
    }
}
