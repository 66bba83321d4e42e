//! The cache of hot neighbourhoods: the whole answer of one step at one vertex, for queries that allow an age.
//!
//! A write does not look for entries; it counts up a number that stands for its vertex (and some others). An entry has
//! the number from *before* its read, so it is void also if the write came while it was being read.

use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Instant;

use quick_cache::Weighter;
use quick_cache::sync::Cache;
use undb_graph_model::{Answer, Edge, Result, Step, VertexId};

use super::Reader;
use super::edges::edge_bytes;
use super::pages::answer;

const WRITE_COUNTERS: usize = 1 << 15;
/// Beside its edges, its step and its vertex's text.
const ENTRY_BYTES: usize = 192;

pub(super) struct Neighbourhoods {
    entries: Cache<Key, Entry, ByBytes>,
    writes: Vec<AtomicU64>,
    hasher: std::hash::RandomState,
    openings: AtomicU64,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Key {
    opening: u64,
    vertex: VertexId,
    /// Written out: a filter may have floats, which have no hash.
    step: Arc<str>,
}

#[derive(Clone)]
struct Entry {
    edges: Arc<[Edge]>,
    bytes: usize,
    asked_at: Instant,
    writes: u64,
}

#[derive(Clone)]
struct ByBytes;

impl Weighter<Key, Entry> for ByBytes {
    fn weight(&self, key: &Key, entry: &Entry) -> u64 {
        let text = if let VertexId::Text(text) = &key.vertex { text.len() } else { 0 };
        (ENTRY_BYTES + key.step.len() + text + entry.bytes) as u64
    }
}

impl Neighbourhoods {
    pub fn new(bytes_max: u64) -> Self {
        Self {
            entries: Cache::with_weighter((bytes_max / 4096).clamp(1, 1 << 20) as usize, bytes_max, ByBytes),
            writes: (0..WRITE_COUNTERS).map(|_| AtomicU64::new(0)).collect(),
            hasher: Default::default(),
            openings: AtomicU64::new(0),
        }
    }

    pub fn open(&self) -> u64 {
        self.openings.fetch_add(1, SeqCst)
    }

    pub fn bytes(&self) -> u64 {
        self.entries.weight()
    }

    pub fn forget(&self, vertex: &VertexId) {
        self.writes_of(vertex).fetch_add(1, SeqCst);
    }

    fn writes_of(&self, vertex: &VertexId) -> &AtomicU64 {
        &self.writes[self.hasher.hash_one(vertex) as usize % WRITE_COUNTERS]
    }
}

impl Reader {
    pub(super) async fn cached_edges(
        &self,
        from: &[VertexId],
        step: &Step,
    ) -> Result<Answer<Vec<Vec<Edge>>>> {
        let mut found = vec![Vec::new(); from.len()];
        let ended = self.fill_through_cache(from, step, &mut found).await;
        answer(found, ended)
    }

    async fn fill_through_cache(
        &self,
        from: &[VertexId],
        step: &Step,
        found: &mut [Vec<Edge>],
    ) -> Result<()> {
        self.meter.check_time()?;
        let (cache, opening) = (&self.graph.shared.cache, self.graph.shared.opening);
        let (written_out, asked_at): (Arc<str>, _) = (format!("{step:?}").into(), Instant::now());
        let key = |vertex: &VertexId| Key { opening, vertex: vertex.clone(), step: written_out.clone() };
        let (mut missed, mut places) = (Vec::new(), Vec::new());
        for (at, vertex) in from.iter().enumerate() {
            // Each hashes the step, whose filter may have megabytes.
            self.meter.check_time()?;
            let writes = cache.writes_of(vertex).load(SeqCst);
            let is_young =
                |entry: &Entry| asked_at.duration_since(entry.asked_at) <= self.meter.budget.cache_age;
            let hit =
                cache.entries.get(&key(vertex)).filter(|entry| entry.writes == writes && is_young(entry));
            // What a budget has no room for is read, as far as it goes.
            match hit.filter(|entry| self.meter.has_room(entry.edges.len() as u64, entry.bytes as u64)) {
                Some(entry) => {
                    self.meter.look_at(entry.edges.len() as u64)?;
                    self.meter.keep(entry.bytes)?;
                    found[at] = entry.edges.to_vec();
                }
                None => {
                    missed.push(vertex.clone());
                    places.push((at, writes));
                }
            }
        }
        let hits = (from.len() - missed.len()) as u64;
        self.meter.count(|statistics| statistics.cache_hits += hits);
        metrics::counter!("undb_graph_cache_lookups_total", "result" => "hit").increment(hits);
        metrics::counter!("undb_graph_cache_lookups_total", "result" => "miss")
            .increment(missed.len() as u64);

        let Answer { found: read, spent } = self.read_edges(&missed, step).await?;
        for ((at, writes), edges) in places.into_iter().zip(read) {
            let bytes: usize =
                edges.iter().map(|edge| edge_bytes(edge.id.other(&from[at]), &edge.properties)).sum();
            if spent.is_none() && bytes as u64 <= cache.entries.shard_capacity() {
                cache
                    .entries
                    .insert(key(&from[at]), Entry { edges: edges[..].into(), bytes, asked_at, writes });
            }
            found[at] = edges;
        }
        metrics::gauge!("undb_graph_cache_bytes").set(cache.bytes() as f64);
        Answer { found: (), spent }.whole()
    }
}
