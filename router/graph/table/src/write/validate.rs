//! Validation of a commit's reads. Each read is repeated, and its answer is compared with the digest of the first answer.
//!
//! The caller keeps the repeated answers current until its commit: through the checks of its [`GraphTable`], or by holding
//! the graph's lock.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::{BoxFuture, try_join_all, try_join3};
use undb_graph_model::{
    Digest, EdgeRead, ElementId, Error, Graph, Lookup, ReadSet, Result, Vertex, VertexId, VertexRead,
};
use undb_sdk::Key;

use super::requests::KeyPages;
use crate::layout::{self, Index, Side};
use crate::read::entry_spans;
use crate::{Budget, GraphTable, Reader};

const READS_AT_ONCE: usize = 32;
/// The number of vertices that are read and compared together.
pub(super) const VERTICES_AT_ONCE: usize = 2048;

/// Validates for one attempt of a commit.
pub(super) struct Validator<'a> {
    pub graph: &'a GraphTable,
    /// The indexes of the catalog that the commit uses.
    indexes: &'a [Index],
}

impl GraphTable {
    /// The transaction has already read the same data within its budgets. Each reader frees its memory when dropped.
    pub(super) fn unlimited_reader(&self) -> Reader {
        let time = self.settings.commit_within;
        self.reader(Budget { edges: u64::MAX >> 1, bytes: u64::MAX >> 1, time, cache_age: Duration::ZERO })
    }

    /// What the lookup finds among `ids`.
    pub(super) fn matches<'a>(
        &'a self,
        lookup: &'a Lookup,
        ids: &'a [VertexId],
    ) -> BoxFuture<'a, Result<Vec<Option<Vertex>>>> {
        Box::pin(async move { self.unlimited_reader().matches(lookup, ids).await })
    }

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

    /// Fails with [`Error::Conflict`] if one of the reads is outdated. It locks nothing, so success promises nothing.
    pub fn validate<'a>(&'a self, reads: &'a ReadSet) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let indexes = self.indexes().await?;
            Validator::new(self, &indexes).check(reads).await
        })
    }
}

impl<'a> Validator<'a> {
    pub fn new(graph: &'a GraphTable, indexes: &'a [Index]) -> Self {
        Self { graph, indexes }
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
            let spans = self.graph.skip_empty(entry_spans(&read.lookup, self.indexes)).await?;
            let mut pages = KeyPages::new(spans);
            while let Some(entries) = pages.next(self.graph).await? {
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
            for (id, vertex) in ids.iter().zip(self.graph.matches(&read.lookup, ids).await?) {
                let before = read.digests.get(id).copied().unwrap_or(Digest::ABSENT);
                if Digest::of_vertex(vertex.as_ref()) != before {
                    return Err(conflict(&format!("node {id}")));
                }
            }
        }
        Ok(())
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
            let edges = self.graph.unlimited_reader().edges(from, &read.step).await?;
            for (id, edges) in from.iter().zip(edges) {
                if Digest::of_edges(&edges) != read.digests[id] {
                    return Err(conflict(&format!("the relationships of node {id}")));
                }
            }
        }
        Ok(())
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
