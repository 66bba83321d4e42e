//! Which cached answers a run may use (docs/internals/snapshots.md).
//!
//! Each answer depends on one [`Topic`]. A *validation* asks the leaders which keys have changed since the previous validation, and
//! gives their topics its own number as their version. The result is a [`Generation`], which never changes afterwards. The version
//! is part of the key of a cached answer, so runs with different generations do not disturb each other.
//!
//! ## Invariants
//! - The validations of a graph run one after the other. A run uses one that began after the run had fixed its marks, and reads
//!   nothing before that validation has ended. The run's moment is the start of the validation.
//! - A run adds only the answers of its marked reads. Those have held since its marks, and therefore also during its validation.
//! - A run takes nothing of a topic that its own validation has listed, because that change may be later than its moment.
//!
//! A hit therefore has the answer that a marked read would have had in place of the validation.

use std::hash::BuildHasher;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use bytes::Bytes;
use foldhash::fast::FixedState;
use parking_lot::Mutex;
use undb_graph_model::VertexId;
use undb_sdk::{ChangeMarks, Key, Table};

use crate::layout::catalog::{catalog_key, lock_key};
use crate::layout::{self, IN, LABELS, OUT, PROPERTIES};

/// Topics share this many versions, in chunks that generations share until one of their versions changes.
const CHUNKS_LEN: usize = 128;
const CHUNK_LEN: usize = 128;
/// A run reads without the cache if a store takes longer, because it may not need that store.
const VALIDATED_WITHIN: Duration = Duration::from_millis(250);
/// After a failed validation, runs read without the cache for this multiple of the time that it took.
const PAUSE_FACTOR: u32 = 8;
const PAUSE_MIN: Duration = Duration::from_millis(50);

/// The records that a cached answer depends on.
#[derive(Clone, Copy, Hash)]
pub(super) enum Topic<'a> {
    /// The catalog and the graph's lock.
    Header,
    Vertex(&'a VertexId),
    /// The edges of a vertex, in its home and in its parts.
    Edges(&'a VertexId),
    /// The index entries of one value, named by [`layout::value_group`].
    Entries(&'a Bytes),
}

type Chunks = Vec<Arc<[u64; CHUNK_LEN]>>;

/// The versions of all topics after one validation.
pub(super) struct Generation {
    number: u64,
    /// The last validation that could not list the changes, which is the lowest version of any topic.
    floor: u64,
    chunks: Arc<Chunks>,
    began: Instant,
    /// The number of commits that this process had ended by then.
    commits: u64,
}

/// The validations of one graph by one client.
#[derive(Default)]
pub(super) struct Validations {
    /// The number of validations that have begun.
    begun: AtomicU64,
    /// Held during a validation.
    progress: tokio::sync::Mutex<Progress>,
    /// Leaf lock.
    latest: Mutex<Option<Arc<Generation>>>,
}

#[derive(Default)]
struct Progress {
    marks: ChangeMarks,
    paused_until: Option<Instant>,
}

impl Topic<'_> {
    fn slot(self) -> (usize, usize) {
        let hash = FixedState::default().hash_one(self) as usize;
        (hash / CHUNK_LEN % CHUNKS_LEN, hash % CHUNK_LEN)
    }

    /// Returns the slot of a record's topic, if any cached answer can depend on that record.
    fn slot_of(key: &Key) -> Option<(usize, usize)> {
        if layout::is_value_entry(key) {
            return Some(Topic::Entries(&layout::value_group(key)).slot());
        }
        match (layout::vertex_of(&key.hash), key.sort.first()) {
            (Ok(id), Some(&(LABELS | PROPERTIES))) => Some(Topic::Vertex(&id).slot()),
            (Ok(id), Some(&(OUT | IN))) => Some(Topic::Edges(&id).slot()),
            _ => (*key == catalog_key() || *key == lock_key()).then(|| Topic::Header.slot()),
        }
    }
}

impl Generation {
    /// Returns the version under which a run adds its answers about a topic.
    pub fn version(&self, topic: Topic<'_>) -> u64 {
        let (chunk, at) = topic.slot();
        self.chunks[chunk][at].max(self.floor)
    }

    /// Returns the same, unless the run must not use cached answers about the topic.
    pub fn settled_version(&self, topic: Topic<'_>) -> Option<u64> {
        Some(self.version(topic)).filter(|version| *version < self.number)
    }

    /// Returns the floor and the versions after the validation `number`, which has listed these keys.
    fn versions_after(previous: Option<&Self>, number: u64, changed: Option<&[Key]>) -> (u64, Arc<Chunks>) {
        let Some((previous, changed)) = previous.zip(changed) else {
            let unchanged = Arc::new([0; CHUNK_LEN]);
            return (number, Arc::new(vec![unchanged; CHUNKS_LEN]));
        };
        let mut chunks = previous.chunks.clone();
        for (chunk, at) in changed.iter().filter_map(Topic::slot_of) {
            Arc::make_mut(&mut Arc::make_mut(&mut chunks)[chunk])[at] = number;
        }
        (previous.floor, chunks)
    }
}

impl Validations {
    /// Returns the generation of a validation that begins after this call, or `None` if the run must do without the cache. Runs
    /// that wait for the same validation share it. Cancel safe.
    pub async fn next(&self, table: &Table, commits: &AtomicU64) -> Option<Arc<Generation>> {
        let begun = self.begun.load(SeqCst);
        let mut progress = self.progress.lock().await;
        let previous = self.latest.lock().clone();
        if previous.as_ref().is_some_and(|latest| latest.number > begun) {
            return previous;
        }
        let began = Instant::now();
        if progress.paused_until.is_some_and(|until| began < until) {
            return None;
        }
        let (number, commits) = (self.begun.fetch_add(1, SeqCst) + 1, commits.load(SeqCst));
        let listed = tokio::time::timeout(VALIDATED_WITHIN, table.recent_changes(&progress.marks)).await;
        let Ok(Ok((marks, changed))) = listed else {
            progress.paused_until = Some(Instant::now() + (began.elapsed() * PAUSE_FACTOR).max(PAUSE_MIN));
            count("failed");
            return None;
        };
        count(if changed.is_some() { "ok" } else { "reset" });
        let (floor, chunks) = Generation::versions_after(previous.as_deref(), number, changed.as_deref());
        let generation = Some(Arc::new(Generation { number, floor, chunks, began, commits }));
        progress.marks = marks;
        self.latest.lock().clone_from(&generation);
        generation
    }

    /// Returns the latest generation if it is at most this old, and has every commit of this process.
    pub fn recent(&self, age: Duration, commits: &AtomicU64) -> Option<Arc<Generation>> {
        let is_recent =
            |latest: &Arc<Generation>| latest.began.elapsed() < age && latest.commits == commits.load(SeqCst);
        self.latest.lock().clone().filter(is_recent)
    }
}

fn count(result: &'static str) {
    metrics::counter!("undb_graph_cache_validations_total", "result" => result).increment(1);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::{Index, IndexState, Side};
    use undb_graph_model::{EdgeId, Value};

    fn after(previous: Option<&Generation>, changed: Option<&[Key]>) -> Generation {
        let number = previous.map_or(1, |previous| previous.number + 1);
        let (floor, chunks) = Generation::versions_after(previous, number, changed);
        Generation { number, floor, chunks, began: Instant::now(), commits: 0 }
    }

    #[test]
    fn a_change_gives_only_its_topic_a_new_version_and_only_in_later_generations() {
        let (id, value) = (VertexId::Int(1), Value::Int(7));
        let index = Index {
            id: 3,
            name: "ages".into(),
            label: "Person".into(),
            property: "age".into(),
            state: IndexState::Ready,
            is_unique: false,
        };
        let group = layout::value_group_of(&index, &value);
        let topics = [Topic::Header, Topic::Vertex(&id), Topic::Edges(&id), Topic::Entries(&group)];
        let edge = EdgeId { from: id.clone(), edge_type: "K".into(), rank: 0, to: VertexId::Int(2) };
        let half = layout::half_key(&edge, Side::Out);
        let changes = [
            (catalog_key(), Some(0)),
            (lock_key(), Some(0)),
            (layout::labels_key(&id), Some(1)),
            (layout::properties_key(&id), Some(1)),
            (layout::in_part(&half), Some(2)),
            (half, Some(2)),
            (layout::marker_key(&id, Side::In), Some(2)),
            (layout::value_entry(&index, &value, &VertexId::Int(9)), Some(3)),
            (layout::value_entry(&index, &Value::Int(8), &id), None),
            (layout::label_entry(None, &id), None),
        ];
        let first = after(None, Some(&[]));
        assert_eq!(topics.map(|topic| first.settled_version(topic)), [None; 4]);
        let quiet = after(Some(&first), Some(&[]));
        for (key, changed) in changes {
            let listing = after(Some(&quiet), Some(std::slice::from_ref(&key)));
            let later = after(Some(&listing), Some(&[]));
            for (nth, topic) in topics.into_iter().enumerate() {
                let versions = [&quiet, &listing, &later].map(|it| it.settled_version(topic));
                let expected = if changed == Some(nth) { [Some(1), None, Some(3)] } else { [Some(1); 3] };
                assert_eq!(versions, expected, "{key:?}, topic {nth}");
            }
        }
        let reset = after(Some(&quiet), None);
        assert_eq!(topics.map(|topic| (reset.settled_version(topic), reset.version(topic))), [(None, 3); 4]);
    }
}
