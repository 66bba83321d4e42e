//! Turns at busy vertices and at scanned labels (docs/internals/turns.md). They give fairness, and no guarantee depends on them.
//!
//! ## Contention
//!
//! A lookup without an index checks every vertex of its label. Of several concurrent commits that scan a label and also change
//! it, only one could succeed. Such a commit therefore waits for a turn at the label before it validates, and keeps it until it
//! is answered. This turn is at a key without a record, so it holds up only other such commits. Writers that do not scan can
//! still fail its checks. A commit never waits for a label while it holds a turn at vertices.
//!
//! After a failed check or a conflict, a commit takes a turn at the vertices and edges that it writes, and at those that it has
//! read, if they have at most 256 key prefixes. The proxy holds that turn while it repeats an auto-commit statement. Turns
//! cover no index entries, because their writers would then wait for each other's turns. After five failed checks, or five
//! seconds of retries, the commit takes the graph's lock, under which it cannot lose. Those seconds start again after its first
//! wait for that lock, so that one slow holder does not drive all other writers to the lock.

use std::collections::BTreeSet;

use undb_graph_model::{Changes, Direction, ReadSet, VertexChange, VertexId};
use undb_sdk::{Key, Turn, TurnMode};

use crate::GraphTable;
use crate::layout::{self, Index, Side};
use crate::read::is_served_by;

/// A larger transaction takes no turn, because it would hold up too many others.
const KEYS_MAX: usize = 256;

/// The key prefixes at which a transaction that has lost a conflict should take a turn.
///
/// This turn covers only vertices and their edges, and always all of those that its holder writes. Two holders therefore
/// never wait for each other when they commit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TurnKeys(Vec<Key>);

impl TurnKeys {
    pub fn of(changes: &Changes, reads: &ReadSet) -> Self {
        let read_len = reads.vertices.values().map(|read| read.digests.len()).sum::<usize>()
            + reads.edges.values().map(|read| read.digests.len()).sum::<usize>();
        if changes.vertices.len() + 2 * changes.edges.len() > KEYS_MAX {
            return Self::default();
        }
        let is_old =
            |id: &VertexId| !matches!(changes.vertices.get(id), Some(VertexChange::Put { is_new: true, .. }));
        let edges = |id: &VertexId, side| Key::new(layout::home(id), layout::edges_prefix(side, None));
        let mut keys: BTreeSet<Key> =
            changes.vertices.keys().filter(|id| is_old(id)).map(layout::labels_key).collect();
        for id in changes.edges.keys() {
            let ends = [(&id.from, Side::Out), (&id.to, Side::In)];
            keys.extend(ends.into_iter().filter(|(end, _)| is_old(end)).map(|(end, side)| edges(end, side)));
        }
        if keys.len() + read_len <= KEYS_MAX {
            keys.extend(reads.vertices.values().flat_map(|read| read.digests.keys()).map(layout::labels_key));
            for read in reads.edges.values() {
                for (side, other) in [(Side::Out, Direction::In), (Side::In, Direction::Out)] {
                    if read.step.direction != other {
                        keys.extend(read.digests.keys().map(|id| edges(id, side)));
                    }
                }
            }
        }
        Self(keys.into_iter().collect())
    }

    /// The labels that a transaction scans without an index, and in which it also creates a vertex or changes one that it
    /// has found. A scan checks every vertex of its label, so only one of several concurrent such commits could succeed.
    fn of_labels(changes: &Changes, reads: &ReadSet, indexes: &[Index]) -> Self {
        if changes.vertices.len().max(reads.vertices.len()) > KEYS_MAX {
            return Self::default();
        }
        let mut keys = BTreeSet::new();
        for read in reads.vertices.values() {
            let label = read.lookup.labels.first();
            let is_in_scan = |(id, change): (&VertexId, &VertexChange)| match change {
                VertexChange::Put { labels, .. } => label.is_none_or(|label| labels.contains(label)),
                VertexChange::Update { .. } | VertexChange::Delete => read.digests.contains_key(id),
            };
            if read.is_complete
                && !is_served_by(&read.lookup, indexes)
                && changes.vertices.iter().any(is_in_scan)
            {
                keys.insert(layout::label_turn_key(label.map(|label| &**label)));
            }
        }
        Self(keys.into_iter().collect())
    }
}

impl GraphTable {
    /// Waits for a turn. Returns `None` if there is none to be had. The caller's commit must carry the turn.
    pub async fn take_turn(&self, keys: &TurnKeys) -> Option<Turn> {
        if keys.0.is_empty() {
            return None;
        }
        self.table.take_turn(&keys.0, TurnMode::Exclusive).await.ok().flatten()
    }

    /// Waits for the other commits that scan and change the same labels. The caller keeps the turn until its commit is
    /// answered. The commit does not carry it, because a Prepare would end it before the other shards have the writes.
    pub(super) async fn take_label_turn(&self, changes: &Changes, reads: &ReadSet) -> Option<Turn> {
        let view = self.view_to_write().await.ok()?;
        self.take_turn(&TurnKeys::of_labels(changes, reads, &view.catalog.indexes)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::IndexState;
    use undb_graph_model::{Digest, EdgeChange, EdgeId, Fields, Lookup, Value, VertexRead};

    #[test]
    fn a_turn_covers_all_existing_vertices_that_are_written_or_nothing() {
        let [old, new] = [1, 2].map(VertexId::Int);
        let edge = |rank| {
            (EdgeId { from: old.clone(), edge_type: "TO".into(), rank, to: new.clone() }, EdgeChange::Delete)
        };
        let created = VertexChange::Put { labels: Vec::new(), properties: Fields::new(), is_new: true };
        let vertices = [(old.clone(), VertexChange::Delete), (new.clone(), created)].into();
        let mut changes = Changes { vertices, edges: [edge(0)].into() };
        let wanted = vec![layout::labels_key(&old), Key::new(layout::home(&old), vec![layout::OUT])];
        assert_eq!(TurnKeys::of(&changes, &ReadSet::default()), TurnKeys(wanted));
        changes.edges.extend((0..KEYS_MAX as i64).map(edge));
        assert_eq!(TurnKeys::of(&changes, &ReadSet::default()), TurnKeys::default());
    }

    #[test]
    fn only_a_transaction_that_changes_what_it_scans_queues_for_the_label() {
        let queues = |id: i64, change: VertexChange, is_complete: bool, indexes: &[Index]| {
            let equal = vec![("id".into(), Value::Int(1))];
            let lookup = Lookup { labels: vec!["N".into()], equal, ..Lookup::default() };
            let digests = [(VertexId::Int(1), Digest::ABSENT)].into();
            let mut reads = ReadSet::default();
            reads.vertices.insert(0, VertexRead { lookup, digests, is_complete });
            let changes = Changes { vertices: [(VertexId::Int(id), change)].into(), ..Changes::default() };
            TurnKeys::of_labels(&changes, &reads, indexes).0 == [layout::label_turn_key(Some("N"))]
        };
        let create = |label: &str| VertexChange::Put {
            labels: vec![label.into()],
            properties: Fields::new(),
            is_new: true,
        };
        assert!(queues(1, VertexChange::Delete, true, &[]));
        assert!(queues(2, create("N"), true, &[]));
        assert!(!queues(2, VertexChange::Delete, true, &[]), "the scan has not found it");
        assert!(!queues(2, create("Other"), true, &[]));
        assert!(
            !queues(1, VertexChange::Delete, false, &[]),
            "only the vertices that were found are checked"
        );
        let index = Index {
            id: 1,
            name: "ids".into(),
            label: "N".into(),
            property: "id".into(),
            state: IndexState::Ready,
            is_unique: false,
        };
        assert!(!queues(1, VertexChange::Delete, true, &[index]));
    }
}
