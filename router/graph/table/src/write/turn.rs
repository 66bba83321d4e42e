//! Turns at busy vertices (docs/internals/turns.md). They give fairness, and no guarantee depends on them.

use std::collections::BTreeSet;

use undb_graph_model::{Changes, Direction, ReadSet, VertexChange, VertexId};
use undb_sdk::{Key, Turn, TurnMode};

use crate::GraphTable;
use crate::layout::{self, Side};

/// A larger transaction takes no turn, because it would hold up too many others.
const KEYS_MAX: usize = 256;

/// The key prefixes at which a transaction that has lost a conflict should take a turn.
///
/// A turn covers only vertices and their edges, and always all of those that its holder writes. Two holders therefore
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
}

impl GraphTable {
    /// Waits for a turn. Returns `None` if there is none to be had. The caller's commit must carry the turn.
    pub async fn take_turn(&self, keys: &TurnKeys) -> Option<Turn> {
        if keys.0.is_empty() || !self.known.uses_transactions() {
            return None;
        }
        self.table.take_turn(&keys.0, TurnMode::Exclusive).await.ok().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_graph_model::{EdgeChange, EdgeId, Fields};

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
}
