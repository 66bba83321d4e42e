//! Validation of a commit's reads, as in the optimistic concurrency control of Silo (Tu et al., SOSP 2013).
//!
//! A commit validates once it holds all of its claims and has written its index entries. That moment is its place in
//! the serial order. Each read is repeated in this order, which must not change:
//!
//! 1. List the vertices that the index entries name, if the read is a lookup.
//! 2. Read the claims on those vertices, or in the range of the edges. Make each holder that could alter the answer
//!    finish or abort.
//! 3. Read the records, and compare the answer with the digest of the first answer.
//!
//! An earlier commit in the serial order had its entries and claims in place before step 1, and removes a claim only
//! together with writing the record. Step 2 therefore sees its claim, or step 3 sees its record. A later commit sees
//! our claims in the same way. A later commit can also finish before step 3. If it restores a value that an earlier
//! commit changed, the digests match although they did not match at our place in the order. The manual states this limit.
//!
//! An older commit aborts a younger holder at once, and a younger commit waits, so validations cannot deadlock. A
//! holder is ignored if the changes that its open intent announces leave the answer as it is. Without that, all
//! writers that scan one label would have to take turns.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::{BoxFuture, try_join_all, try_join3};
use parking_lot::Mutex;
use undb_graph_model::{
    Digest, Direction, EdgeRead, ElementId, Error, Graph, Lookup, Properties, ReadSet, Result, Step, Vertex,
    VertexChange, VertexId, VertexRead,
};
use undb_sdk::{Key, Span};

use super::commit::pauses;
use super::requests::KeyPages;
use super::resolve::vertex_after;
use crate::error::from_sdk;
use crate::layout::intent::{Effect, IntentId, Unit, claims_span};
use crate::layout::{self, CLAIM, Index, Side, announcement};
use crate::read::entry_spans;
use crate::{Budget, GraphTable, Reader};

const READS_AT_ONCE: usize = 32;
/// The number of vertices that are read and compared together.
pub(super) const VERTICES_AT_ONCE: usize = 2048;

/// Validates for one attempt of a commit.
pub(super) struct Validator<'a> {
    pub graph: &'a GraphTable,
    /// The indexes of the catalog, as read under the claims.
    indexes: &'a [Index],
    id: IntentId,
    /// When the first attempt began.
    first: Instant,
    /// Leaf lock.
    holders: Mutex<HashMap<IntentId, Arc<Holder>>>,
}

/// Another commit that has a claim on something that we read.
struct Holder {
    first_seen: Instant,
    /// A claimed vertex that is not listed here may change in any way.
    announced: HashMap<VertexId, VertexChange>,
}

impl GraphTable {
    /// The current version of each element, or 0 if it does not exist. A commit compares [`ReadSet::versions`] with these.
    pub fn versions<'a>(&'a self, elements: &'a [ElementId]) -> BoxFuture<'a, Result<Vec<u64>>> {
        Box::pin(async move {
            let places: Vec<Vec<Key>> = elements.iter().map(places_of).collect();
            let mut records = self.metas_at(&places.concat()).await?.into_iter();
            let mut versions = Vec::with_capacity(places.len());
            for keys in &places {
                let found = records.by_ref().take(keys.len()).flatten();
                versions.push(found.map(|record| record.version).max().unwrap_or(0));
            }
            Ok(versions)
        })
    }

    /// Fails with [`Error::Conflict`] if one of the reads is outdated. It claims nothing, so success promises nothing.
    pub fn validate<'a>(&'a self, reads: &'a ReadSet) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let indexes = self.indexes().await?;
            Validator::new(self, &indexes, self.new_intent_id(), Instant::now()).check(reads).await
        })
    }
}

impl<'a> Validator<'a> {
    pub fn new(graph: &'a GraphTable, indexes: &'a [Index], id: IntentId, first: Instant) -> Self {
        Self { graph, indexes, id, first, holders: Mutex::default() }
    }

    pub fn check<'b>(&'b self, reads: &'b ReadSet) -> BoxFuture<'b, Result<()>> {
        Box::pin(async move {
            if reads.is_inconsistent {
                return Err(conflict("data that this transaction read twice"));
            }
            try_join3(self.check_versions(reads), self.check_all_vertices(reads), self.check_all_edges(reads))
                .await
                .map(drop)
        })
    }

    /// The commit has claimed these elements, so their versions cannot change after this check.
    async fn check_versions(&self, reads: &ReadSet) -> Result<()> {
        let elements: Vec<ElementId> = reads.versions.keys().cloned().collect();
        let versions = self.graph.versions(&elements).await?;
        match reads.versions.iter().zip(versions).find(|((_, before), now)| *before != now) {
            Some(((ElementId::Vertex(id), _), _)) => Err(conflict(&format!("node {id}"))),
            Some(((ElementId::Edge(id), _), _)) => {
                Err(conflict(&format!("a relationship of node {}", id.from)))
            }
            None => Ok(()),
        }
    }

    async fn check_all_vertices(&self, reads: &ReadSet) -> Result<()> {
        let all: Vec<&VertexRead> = reads.vertices.values().collect();
        for some in all.chunks(READS_AT_ONCE) {
            let mut checks = Vec::new();
            for read in some {
                checks.push(self.check_vertices(read));
            }
            try_join_all(checks).await?;
        }
        Ok(())
    }

    async fn check_vertices(&self, read: &VertexRead) -> Result<()> {
        let mut unlisted: BTreeSet<&VertexId> = read.digests.keys().collect();
        if read.is_complete {
            let mut pages = KeyPages::new(entry_spans(&read.lookup, self.indexes));
            while let Some(entries) = pages.next(&self.graph.table).await? {
                let ids: Vec<VertexId> = entries.iter().map(layout::entry_vertex).collect::<Result<_>>()?;
                self.compare_vertices(read, &ids).await?;
                for id in &ids {
                    unlisted.remove(id);
                }
            }
        }
        let unlisted: Vec<VertexId> = unlisted.into_iter().cloned().collect();
        self.compare_vertices(read, &unlisted).await
    }

    async fn compare_vertices(&self, read: &VertexRead, ids: &[VertexId]) -> Result<()> {
        for ids in ids.chunks(VERTICES_AT_ONCE) {
            for (id, vertex) in ids.iter().zip(self.settled_matches(&read.lookup, ids).await?) {
                let before = read.digests.get(id).copied().unwrap_or(Digest::ABSENT);
                if Digest::of_vertex(vertex.as_ref()) != before {
                    return Err(conflict(&format!("node {id}")));
                }
            }
        }
        Ok(())
    }

    /// Steps 2 and 3: what the lookup finds among `ids`, once no commit in progress can alter that.
    pub fn settled_matches<'b>(
        &'b self,
        lookup: &'b Lookup,
        ids: &'b [VertexId],
    ) -> BoxFuture<'b, Result<Vec<Option<Vertex>>>> {
        Box::pin(async move {
            let units: Vec<Unit> =
                ids.iter().map(|id| Unit::new(layout::labels_key(id), Effect::Nothing)).collect();
            for (id, held) in self.graph.holders(&units).await? {
                if id != self.id && self.may_alter(id, &held, lookup).await? {
                    self.settle_holder(id, held).await?;
                }
            }
            self.reader().matches(lookup, ids).await
        })
    }

    async fn may_alter(&self, holder: IntentId, held: &[Unit], lookup: &Lookup) -> Result<bool> {
        let holder = self.holder(holder).await?;
        let ids: Vec<VertexId> =
            held.iter().map(|unit| layout::vertex_of(&unit.hash)).collect::<Result<_>>()?;
        if !ids.iter().all(|id| holder.announced.contains_key(id)) {
            return Ok(true);
        }
        let vertices = self.reader().vertices(&ids, &Properties::All).await?;
        Ok(ids.iter().zip(vertices).any(|(id, before)| {
            let after = vertex_after(id, &holder.announced[id], before.clone());
            Digest::of_match(lookup, before) != Digest::of_match(lookup, after)
        }))
    }

    async fn check_all_edges(&self, reads: &ReadSet) -> Result<()> {
        let all: Vec<&EdgeRead> = reads.edges.values().collect();
        for some in all.chunks(READS_AT_ONCE) {
            let mut checks = Vec::new();
            for read in some {
                checks.push(self.check_edges(read));
            }
            try_join_all(checks).await?;
        }
        Ok(())
    }

    async fn check_edges(&self, read: &EdgeRead) -> Result<()> {
        let all: Vec<VertexId> = read.digests.keys().cloned().collect();
        for from in all.chunks(VERTICES_AT_ONCE) {
            self.settle_edge_holders(from, &read.step).await?;
            let edges = self.reader().edges(from, &read.step).await?;
            for (id, edges) in from.iter().zip(edges) {
                if Digest::of_edges(&edges) != read.digests[id] {
                    return Err(conflict(&format!("the relationships of node {id}")));
                }
            }
        }
        Ok(())
    }

    /// Step 2 for edges. The claim in a supernode's home can be removed before the edge is written to its part, so the
    /// claims in the parts count too. A vertex has its marker before any writer claims one of its parts.
    async fn settle_edge_holders(&self, from: &[VertexId], step: &Step) -> Result<()> {
        let mut pages = KeyPages::new(Vec::new());
        for id in from {
            pages.add(edge_claim_spans(&layout::home(id), step));
            pages.add(vec![layout::marker_span(id)]);
        }
        while let Some(keys) = pages.next(&self.graph.table).await? {
            let mut units = Vec::new();
            for key in keys {
                if key.sort.first() == Some(&CLAIM) {
                    units.push(Unit::of_claim(key));
                    continue;
                }
                for part in layout::parts(&layout::vertex_of(&key.hash)?) {
                    pages.add(edge_claim_spans(&part, step));
                }
            }
            for (id, held) in self.graph.holders(&units).await? {
                if id != self.id {
                    self.settle_holder(id, held).await?;
                }
            }
        }
        Ok(())
    }

    /// Returns when the holder has written the `held` records, or never will.
    async fn settle_holder(&self, id: IntentId, held: Vec<Unit>) -> Result<()> {
        let (graph, mut backoff) = (self.graph, pauses());
        while graph.is_open(id).await? {
            if self.id < id || self.holder(id).await?.first_seen.elapsed() >= graph.settings.replay_after {
                graph.abort(id).await?;
                break;
            }
            graph.check_time(self.first)?;
            tokio::time::sleep(backoff.next_delay()).await;
        }
        graph.take_over(id, held).await
    }

    async fn holder(&self, id: IntentId) -> Result<Arc<Holder>> {
        let known = self.holders.lock().get(&id).cloned();
        if let Some(holder) = known {
            return Ok(holder);
        }
        let announced = match self.graph.table.get(id.key()).await.map_err(from_sdk)? {
            Some(intent) => announcement::decode(&intent.value)?,
            None => HashMap::new(),
        };
        let holder = Arc::new(Holder { first_seen: Instant::now(), announced });
        Ok(self.holders.lock().entry(id).or_insert(holder).clone())
    }

    /// The transaction has already read the same data within its budgets. Each reader frees its memory when dropped.
    fn reader(&self) -> Reader {
        let time = self.graph.settings.commit_within;
        self.graph.reader(Budget {
            edges: u64::MAX >> 1,
            bytes: u64::MAX >> 1,
            time,
            cache_age: Duration::ZERO,
        })
    }
}

/// Fails with [`Error::Conflict`] if a lookup would have had another answer with this vertex, which has all its properties.
pub(super) fn check_reads_against(reads: &ReadSet, vertex: &Vertex) -> Result<()> {
    for read in reads.vertices.values() {
        let before = read.digests.get(&vertex.id).copied().or(read.is_complete.then_some(Digest::ABSENT));
        if before.is_some_and(|before| before != Digest::of_match(&read.lookup, Some(vertex.clone()))) {
            return Err(conflict(&format!("node {}", vertex.id)));
        }
    }
    Ok(())
}

fn conflict(what: &str) -> Error {
    Error::Conflict(format!(
        "a concurrent transaction changed {what}; nothing was written: run the transaction again"
    ))
}

/// The keys at which the record that carries the element's version can be stored.
fn places_of(element: &ElementId) -> Vec<Key> {
    match element {
        ElementId::Vertex(id) => vec![layout::labels_key(id)],
        ElementId::Edge(id) => {
            let half = layout::half_key(id, Side::Out);
            vec![layout::in_part(&half), half]
        }
    }
}

/// The claims on the step's edges in one home or part of a vertex.
fn edge_claim_spans(hash: &Bytes, step: &Step) -> Vec<Span> {
    let sides: &[Side] = match step.direction {
        Direction::Out => &[Side::Out],
        Direction::In => &[Side::In],
        Direction::Both => &[Side::Out, Side::In],
    };
    let mut types: Vec<Option<&str>> = step.types.iter().map(|name| Some(&**name)).collect();
    if types.is_empty() {
        types.push(None);
    }
    let mut spans = Vec::new();
    for side in sides {
        for edge_type in &types {
            spans.push(claims_span(hash.clone(), &layout::edges_prefix(*side, *edge_type)));
        }
    }
    spans
}
