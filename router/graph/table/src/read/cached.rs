//! Reads through the cache: what it has is charged to the budgets as if it had been read, and the rest is read in one round.

use std::fmt::Debug;
use std::sync::Arc;

use foldhash::HashSet;
use undb_graph_model::{Answer, Edge, Filter, Name, Properties, Result, Step, Value, Vertex, VertexId};

use super::Reader;
use super::cache::{Cached, CachedAnswers};
use super::edges::{edge_bytes, id_bytes};
use super::generation::Topic;
use super::pages::answer;
use super::vertices::{VertexParts, vertex_bytes};

/// The vertices whose answers the cache lacks, and their places among all that were asked for.
struct Missed {
    ids: Vec<VertexId>,
    places: Vec<usize>,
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
        parts: VertexParts<'_>,
    ) -> Result<Answer<Vec<Option<Vertex>>>> {
        self.map_vertices(ids, parts, |id, items| Some(unpack(id, items?)), |vertex| vertex).await
    }

    /// Tests a cached vertex in place, without making a [`Vertex`] of it.
    pub(super) async fn cached_passing(
        &self,
        ids: &[VertexId],
        properties: &Properties,
        filter: &Filter,
    ) -> Result<Answer<Vec<bool>>> {
        let of_hit = |_: &VertexId, items: Option<&[(Name, Value)]>| {
            let item = |name: &str| items.unwrap_or_default().iter().find(|item| &*item.0 == name);
            filter.truth(&|name| item(name).map_or(Value::Null, |item| item.1.clone())) == Some(true)
        };
        let of_read =
            |vertex: Option<Vertex>| filter.passes(&vertex.map(|it| it.properties).unwrap_or_default());
        self.map_vertices(ids, VertexParts { has_labels: false, properties, filter: None }, of_hit, of_read)
            .await
    }

    /// Returns what `of_hit` makes of each cached vertex, and what `of_read` makes of each other one.
    async fn map_vertices<T: Clone + Default>(
        &self,
        ids: &[VertexId],
        parts: VertexParts<'_>,
        of_hit: impl Fn(&VertexId, Option<&[(Name, Value)]>) -> T,
        of_read: impl Fn(Option<Vertex>) -> T,
    ) -> Result<Answer<Vec<T>>> {
        let Some(cache) = self.cached_answers(&parts).await? else {
            let Answer { found, spent } = self.read_vertices(ids, parts).await?;
            return Ok(Answer { found: found.into_iter().map(of_read).collect(), spent });
        };
        let mut found = vec![T::default(); ids.len()];
        let missed = self.take_hits(
            &cache,
            ids,
            |id| Topic::Vertex(id),
            |at, hit| {
                if let Cached::Vertex(items) = hit {
                    found[at] = of_hit(&ids[at], items.as_deref());
                }
            },
        )?;
        let (read, mut names) = (self.read_vertices(&missed.ids, parts).await?, HashSet::default());
        let is_kept = read.spent.is_none() && self.may_cache();
        for (at, vertex) in missed.places.into_iter().zip(read.found) {
            if is_kept {
                let packed = Cached::Vertex(vertex.as_ref().map(|vertex| pack(vertex, &mut names)));
                cache.add(Topic::Vertex(&ids[at]), packed, vertex.as_ref().map_or(0, vertex_bytes));
            }
            found[at] = of_read(vertex);
        }
        Ok(Answer { found, spent: read.spent })
    }

    pub(super) async fn cached_edges(
        &self,
        from: &[VertexId],
        step: &Step,
    ) -> Result<Answer<Vec<Vec<Edge>>>> {
        let Some(cache) = self.cached_answers(step).await? else { return self.read_edges(from, step).await };
        let mut found = vec![Vec::new(); from.len()];
        let missed = self.take_hits(
            &cache,
            from,
            |id| Topic::Edges(id),
            |at, hit| {
                if let Cached::Edges(edges) = hit {
                    found[at] = edges.to_vec();
                }
            },
        )?;
        let read = self.read_edges(&missed.ids, step).await?;
        let is_kept = read.spent.is_none() && self.may_cache();
        for (at, edges) in missed.places.into_iter().zip(read.found) {
            if is_kept {
                let bytes =
                    edges.iter().map(|edge| edge_bytes(edge.id.other(&from[at]), &edge.properties)).sum();
                cache.add(Topic::Edges(&from[at]), Cached::Edges(edges[..].into()), bytes);
            }
            found[at] = edges;
        }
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
        let missed = self.take_hits(
            &cache,
            from,
            |id| Topic::Edges(id),
            |_, hit| {
                if let Cached::Ids(ends) = hit {
                    ends.iter().for_each(|end| _ = found.insert(end.clone()));
                }
            },
        )?;
        // The cache needs all ends of each vertex, so the stores must not deduplicate them.
        let mut lists = vec![Vec::new(); missed.ids.len()];
        let ended = self.read_far_ends(&missed.ids, step, false, &mut |at, far| lists[at].push(far)).await;
        let is_kept = ended.is_ok() && self.may_cache();
        for (id, ends) in missed.ids.iter().zip(lists) {
            if is_kept {
                cache.add(Topic::Edges(id), Cached::Ids(ends[..].into()), ends.iter().map(id_bytes).sum());
            }
            found.extend(ends);
        }
        answer(found.into_iter().collect(), ended)
    }

    /// Gives `take` each cached answer with its place in `ids`.
    fn take_hits(
        &self,
        cache: &CachedAnswers<'_>,
        ids: &[VertexId],
        topic: fn(&VertexId) -> Topic<'_>,
        mut take: impl FnMut(usize, &Cached),
    ) -> Result<Missed> {
        let (edges_left, bytes_left) = (self.meter.edges_left(), self.meter.bytes_left());
        let (mut edges, mut bytes, mut missed) = (0, 0, Missed { ids: Vec::new(), places: Vec::new() });
        for (at, id) in ids.iter().enumerate() {
            // What a budget has no room for is read instead, as far as it goes.
            let fits = |(hit, more): &(Cached, usize)| {
                edges + edges_len(hit) <= edges_left && (bytes + more) as u64 <= bytes_left
            };
            match cache.get(topic(id)).filter(fits) {
                Some((hit, more)) => {
                    (edges, bytes) = (edges + edges_len(&hit), bytes + more);
                    take(at, &hit);
                }
                None => {
                    missed.ids.push(id.clone());
                    missed.places.push(at);
                }
            }
        }
        self.count_lookups(ids.len() - missed.ids.len(), missed.ids.len());
        self.meter.look_at(edges)?;
        self.meter.keep(bytes)?;
        Ok(missed)
    }
}

fn edges_len(hit: &Cached) -> u64 {
    match hit {
        Cached::Edges(edges) => edges.len() as u64,
        Cached::Ids(ends) => ends.len() as u64,
        Cached::Vertex(_) | Cached::Schema(_) => 0,
    }
}

/// The vertices of one read share their `names`.
fn pack(vertex: &Vertex, names: &mut HashSet<Name>) -> Arc<[(Name, Value)]> {
    let labels = vertex.labels.iter().map(|label| (label, &Value::Null));
    let item = |(name, value): (&Name, &Value)| {
        let name = names.get(name).unwrap_or(name).clone();
        names.insert(name.clone());
        (name, value.clone())
    };
    labels.chain(&vertex.properties).map(item).collect()
}

fn unpack(id: &VertexId, items: &[(Name, Value)]) -> Vertex {
    let mut vertex = Vertex { id: id.clone(), labels: Default::default(), properties: Default::default() };
    for (name, value) in items {
        match value {
            Value::Null => _ = vertex.labels.insert(name.clone()),
            _ => _ = vertex.properties.insert(name.clone(), value.clone()),
        }
    }
    vertex
}
