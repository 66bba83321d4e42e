//! The cache of decoded answers that all graphs of a process share. `generation.rs` decides which of them a run may use.

use std::fmt::Debug;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use quick_cache::Weighter;
use quick_cache::sync::Cache;
use undb_graph_model::{Edge, Name, Value, VertexId, id_heap_bytes, value_bytes};

use super::generation::{Generation, Topic};
use super::run::Schema;
use super::shared::Shared;

/// The memory of an entry, in addition to its answer and the text of its vertex's ID.
const ENTRY_BYTES: usize = 192;

/// An answer in one allocation, because a hit spends most of its time waiting for memory.
#[derive(Clone)]
pub(super) enum Cached {
    /// Its labels and properties. A label has the value null, which no property has.
    Vertex(Option<Arc<[(Name, Value)]>>),
    Edges(Arc<[Edge]>),
    Ids(Arc<[VertexId]>),
    Schema(Arc<Schema>),
}

pub(super) struct Answers {
    entries: Cache<Key, Entry, ByBytes>,
    /// It has a random key, so that nobody can make two questions with the same digest.
    hasher: RandomState,
    openings: AtomicU64,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Key {
    opening: u64,
    question: u64,
    version: u64,
    vertex: Option<VertexId>,
}

#[derive(Clone)]
struct Entry {
    answer: Cached,
    /// What it counts for in a query's budget.
    bytes: usize,
}

#[derive(Clone)]
struct ByBytes;

impl Weighter<Key, Entry> for ByBytes {
    fn weight(&self, key: &Key, entry: &Entry) -> u64 {
        let bytes = match &entry.answer {
            Cached::Vertex(Some(items)) => {
                size_of_val(&items[..])
                    + items.iter().map(|(name, value)| name.len() + value_bytes(value)).sum::<usize>()
            }
            _ => entry.bytes,
        };
        (ENTRY_BYTES + key.vertex.as_ref().map_or(0, id_heap_bytes) + bytes) as u64
    }
}

impl Answers {
    pub fn new(bytes_max: u64) -> Self {
        Self {
            entries: Cache::with_weighter((bytes_max / 512).clamp(1, 1 << 20) as usize, bytes_max, ByBytes),
            hasher: RandomState::new(),
            openings: AtomicU64::new(0),
        }
    }

    pub fn open(&self) -> u64 {
        self.openings.fetch_add(1, SeqCst)
    }

    pub fn is_enabled(&self) -> bool {
        self.entries.capacity() > 0
    }

    pub fn bytes(&self) -> u64 {
        self.entries.weight()
    }
}

/// The answers to one question, as one run sees them.
pub(super) struct CachedAnswers<'a> {
    shared: &'a Shared,
    generation: &'a Generation,
    question: u64,
}

impl<'a> CachedAnswers<'a> {
    /// `question` must tell apart all that the answers depend on, except for their vertex.
    pub fn new(shared: &'a Shared, generation: &'a Generation, question: &impl Debug) -> Self {
        // Filters contain floats, so they have no `Hash`.
        Self { shared, generation, question: shared.cache.hasher.hash_one(format!("{question:?}")) }
    }

    /// Returns an answer, and what it counts for in a budget.
    pub fn get(&self, topic: Topic<'_>) -> Option<(Cached, usize)> {
        let key = self.key(topic, self.generation.settled_version(topic)?);
        self.shared.cache.entries.get(&key).map(|entry| (entry.answer, entry.bytes))
    }

    /// Adds the complete answer of a marked read.
    pub fn add(&self, topic: Topic<'_>, answer: Cached, bytes: usize) {
        let key = self.key(topic, self.generation.version(topic));
        self.shared.cache.entries.insert(key, Entry { answer, bytes });
    }

    fn key(&self, topic: Topic<'_>, version: u64) -> Key {
        let vertex = match topic {
            Topic::Vertex(id) | Topic::Edges(id) => Some(id.clone()),
            Topic::Header | Topic::Entries(_) => None,
        };
        Key { opening: self.shared.opening, question: self.question, version, vertex }
    }
}
