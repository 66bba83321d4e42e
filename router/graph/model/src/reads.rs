//! The read set of a transaction: each request that it made to the graph, with a digest of the answer.
//!
//! A commit repeats these requests and compares the digests. A request names only the properties that the statement
//! uses, so a concurrent change to another property is not a conflict.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;

use async_trait::async_trait;
use parking_lot::Mutex;

use crate::meaning::{hash, is_found, keep};
use crate::{Answer, Cursor, Edge, ElementId, Fields, Found, Graph, Lookup, Properties, Result, Step};
use crate::{Vertex, VertexId};

/// The approximate memory of one digest or version in its map, excluding text.
const ENTRY_BYTES: usize = 64;
/// The approximate memory of one request with the first node of its map, excluding its values.
const REQUEST_BYTES: usize = 512;

/// Identifies an answer by its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest(u64);

#[derive(Debug, Default)]
pub struct ReadSet {
    /// By the hash of the request.
    pub vertices: HashMap<u64, VertexRead>,
    /// By the hash of the request.
    pub edges: HashMap<u64, EdgeRead>,
    /// The version that each element had when the transaction first changed it.
    pub versions: BTreeMap<ElementId, u64>,
    /// One request was answered in two different ways, so at least one answer is outdated.
    pub is_inconsistent: bool,
    /// The reads exceeded [`ReadSet::BYTES_MAX`] and were dropped, so they cannot be validated.
    pub is_too_large: bool,
    bytes: usize,
}

/// A lookup. A read by ID is an incomplete lookup without conditions.
#[derive(Debug)]
pub struct VertexRead {
    pub lookup: Lookup,
    pub digests: BTreeMap<VertexId, Digest>,
    /// The last page was read, so the transaction also relies on there being no other matching vertex.
    pub is_complete: bool,
}

/// One step, with a digest of the edges of each vertex that it started from.
#[derive(Debug)]
pub struct EdgeRead {
    pub step: Step,
    pub digests: BTreeMap<VertexId, Digest>,
}

/// Collects the read set of one transaction across its statements.
#[derive(Debug, Default)]
pub struct Recorder(Mutex<ReadSet>);

/// A graph whose answers are added to a [`Recorder`]. It does not forward requests for far ends, aggregates or top
/// vertices, because a commit validates the edges and vertices that those are computed from.
pub struct Recording<'a> {
    recorder: &'a Recorder,
    below: &'a dyn Graph,
}

impl Digest {
    /// The vertex does not exist, or does not match the lookup.
    pub const ABSENT: Digest = Digest(0);

    pub fn of_vertex(vertex: Option<&Vertex>) -> Digest {
        vertex.map_or(Digest::ABSENT, |it| Digest(hash(&(&it.labels, fields_hash(&it.properties)))))
    }

    /// The digest of what `lookup` would return for a vertex that is given with all of its properties.
    pub fn of_match(lookup: &Lookup, vertex: Option<Vertex>) -> Digest {
        let mut vertex = vertex.filter(|vertex| is_found(vertex, lookup));
        vertex.iter_mut().for_each(|vertex| keep(&mut vertex.properties, &lookup.properties));
        Digest::of_vertex(vertex.as_ref())
    }

    /// The order of the edges does not matter.
    pub fn of_edges(edges: &[Edge]) -> Digest {
        let hashes = edges.iter().map(|edge| hash(&(&edge.id, fields_hash(&edge.properties))));
        Digest(hashes.fold(0, u64::wrapping_add))
    }
}

impl ReadSet {
    pub const BYTES_MAX: usize = 128 << 20;

    /// Whether there is nothing to validate.
    pub fn is_empty(&self) -> bool {
        self.bytes == 0 && !self.is_too_large
    }

    fn add_vertices<'a>(
        &mut self,
        lookup: &Lookup,
        request: Request,
        answers: impl Iterator<Item = (&'a VertexId, Digest)>,
        is_last_page: bool,
    ) {
        let read = self.vertices.entry(request.hash).or_insert_with(|| {
            self.bytes += request.bytes;
            VertexRead { lookup: lookup.clone(), digests: BTreeMap::new(), is_complete: false }
        });
        for (id, digest) in answers {
            self.is_inconsistent |= read.is_complete && !read.digests.contains_key(id);
            self.is_inconsistent |= !add_digest(&mut read.digests, id, digest, &mut self.bytes);
        }
        read.is_complete |= is_last_page;
    }

    fn add_edges<'a>(&mut self, step: &Step, answers: impl Iterator<Item = (&'a VertexId, Digest)>) {
        let request = Request::of(step);
        let read = self.edges.entry(request.hash).or_insert_with(|| {
            self.bytes += request.bytes;
            EdgeRead { step: step.clone(), digests: BTreeMap::new() }
        });
        for (id, digest) in answers {
            self.is_inconsistent |= !add_digest(&mut read.digests, id, digest, &mut self.bytes);
        }
    }
}

impl Recorder {
    pub fn over<'a>(&'a self, graph: &'a dyn Graph) -> Recording<'a> {
        Recording { recorder: self, below: graph }
    }

    /// Keeps the first version that is given for each element.
    pub fn add_versions(&self, versions: impl IntoIterator<Item = (ElementId, u64)>) {
        self.record(|reads| {
            for (element, version) in versions {
                reads.bytes += 2 * ENTRY_BYTES;
                reads.versions.entry(element).or_insert(version);
            }
        });
    }

    /// Adds the reads of a statement that were recorded separately, because the statement might have been repeated.
    pub fn add_statement(&self, statement: ReadSet) {
        self.record(|reads| {
            if statement.is_too_large {
                *reads = statement;
                return;
            }
            reads.is_inconsistent |= statement.is_inconsistent;
            for (hash, VertexRead { lookup, digests, is_complete }) in statement.vertices {
                let earlier = reads.vertices.get(&hash).filter(|_| is_complete);
                reads.is_inconsistent |= earlier.is_some_and(|read| digests.len() < read.digests.len());
                let answers = digests.iter().map(|(id, digest)| (id, *digest));
                reads.add_vertices(&lookup, Request { hash, ..Request::of(&lookup) }, answers, is_complete);
            }
            for EdgeRead { step, digests } in statement.edges.into_values() {
                reads.add_edges(&step, digests.iter().map(|(id, digest)| (id, *digest)));
            }
        });
    }

    /// The approximate memory of the read set.
    pub fn bytes(&self) -> usize {
        self.0.lock().bytes
    }

    /// Returns true if nothing has been read.
    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Returns true if the reads have been dropped, so that no commit can validate them.
    pub fn is_too_large(&self) -> bool {
        self.0.lock().is_too_large
    }

    /// Drops the reads for lack of memory. The transaction is then treated like any other that has read too much.
    pub fn abandon(&self) {
        *self.0.lock() = ReadSet { is_too_large: true, ..ReadSet::default() };
    }

    /// Returns the read set, and starts an empty one.
    pub fn take(&self) -> ReadSet {
        std::mem::take(&mut *self.0.lock())
    }

    /// Too many reads are not an error here, because the transaction may never write.
    fn record(&self, add: impl FnOnce(&mut ReadSet)) {
        let mut reads = self.0.lock();
        if !reads.is_too_large {
            add(&mut reads);
        }
        if reads.bytes > ReadSet::BYTES_MAX {
            *reads = ReadSet { is_too_large: true, ..ReadSet::default() };
        }
    }
}

#[async_trait]
impl Graph for Recording<'_> {
    async fn vertices(&self, ids: &[VertexId], properties: &Properties) -> Result<Vec<Option<Vertex>>> {
        let found = self.below.vertices(ids, properties).await?;
        let lookup = Lookup { properties: properties.clone(), ..Lookup::default() };
        let answers = ids.iter().zip(found.iter().map(|vertex| Digest::of_vertex(vertex.as_ref())));
        self.recorder.record(|reads| reads.add_vertices(&lookup, Request::of(properties), answers, false));
        Ok(found)
    }

    async fn edges(&self, from: &[VertexId], step: &Step) -> Result<Vec<Vec<Edge>>> {
        self.some_edges(from, step).await?.whole()
    }

    async fn find(&self, lookup: &Lookup, from: Option<Cursor>) -> Result<Found> {
        let (is_first_page, request) = (from.is_none(), Request::of(lookup));
        let found = self.below.find(lookup, from).await?;
        let answers = found.vertices.iter().map(|vertex| (&vertex.id, Digest::of_vertex(Some(vertex))));
        self.recorder.record(|reads| {
            // A complete answer lacks a vertex that an earlier answer had.
            let earlier = reads.vertices.get(&request.hash).filter(|_| is_first_page && found.next.is_none());
            reads.is_inconsistent |= earlier.is_some_and(|read| found.vertices.len() < read.digests.len());
            reads.add_vertices(lookup, request, answers, found.next.is_none());
        });
        Ok(found)
    }

    async fn is_indexed(&self, lookup: &Lookup) -> Result<bool> {
        self.below.is_indexed(lookup).await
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

    /// An answer that a budget cut short cannot be repeated, so it is not recorded.
    async fn some_edges(&self, from: &[VertexId], step: &Step) -> Result<Answer<Vec<Vec<Edge>>>> {
        let answer = self.below.some_edges(from, step).await?;
        if answer.spent.is_none() {
            let answers = from.iter().zip(answer.found.iter().map(|edges| Digest::of_edges(edges)));
            self.recorder.record(|reads| reads.add_edges(step, answers));
        }
        Ok(answer)
    }
}

/// The identity and the approximate memory of a request.
struct Request {
    hash: u64,
    bytes: usize,
}

impl Request {
    /// Requests contain floats, so they have no `Hash`. Their debug text is just as distinct.
    fn of(request: &impl Debug) -> Request {
        let text = format!("{request:?}");
        Request { hash: hash(&text), bytes: REQUEST_BYTES + text.len() }
    }
}

/// Returns false if the vertex already has another digest.
fn add_digest(
    digests: &mut BTreeMap<VertexId, Digest>,
    id: &VertexId,
    digest: Digest,
    bytes: &mut usize,
) -> bool {
    match digests.entry(id.clone()) {
        Entry::Occupied(known) => *known.get() == digest,
        Entry::Vacant(place) => {
            *bytes += ENTRY_BYTES + if let VertexId::Text(text) = id { text.len() } else { 0 };
            place.insert(digest);
            true
        }
    }
}

fn fields_hash(fields: &Fields) -> u64 {
    // Properties that were read from a graph can always be encoded.
    hash(&undb_rows::encode_fields(fields).ok())
}
