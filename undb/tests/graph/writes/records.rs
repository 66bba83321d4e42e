//! All records of a graph's table, read without the graph's reader.

use std::collections::{BTreeMap, BTreeSet};

use undb_graph::layout::{self, CLAIM, IN, LABELS, OUT, PROPERTIES};
use undb_graph::{GraphTable, IndexState};
use undb_graph_model::{Changes, EdgeId, Fields, MemoryGraph, Vertex, VertexId};
use undb_sdk::{Key, ScanOptions, Span};
use undb_types::graph_catalog::{LOCK_SORT, STAGED_KIND};

/// Vertices, and edges by their halves at the source.
pub type Content = (BTreeMap<VertexId, Vertex>, BTreeMap<EdgeId, Fields>);

#[derive(Default)]
pub struct Records {
    pub content: Content,
    pub entries: BTreeSet<Key>,
    pub in_parts: usize,
    pub markers: usize,
    /// A large commit is decided, and not yet finished.
    pub is_staged: bool,
    /// The graph's lock, claims and intents.
    pub under_way: usize,
    in_halves: BTreeMap<EdgeId, Fields>,
}

/// What these commits make of an empty graph.
pub fn after(commits: &[&Changes]) -> Content {
    let mut graph = MemoryGraph::default();
    commits.iter().for_each(|changes| graph.apply(changes));
    let vertices = graph.all_vertices().map(|vertex| (vertex.id.clone(), vertex.clone())).collect();
    let edges = graph.all_edges().map(|edge| (edge.id.clone(), edge.properties.clone())).collect();
    (vertices, edges)
}

impl Records {
    /// Of a graph at rest: halves agree, no entry is missing, nothing is left of any commit.
    pub async fn whole(graph: &GraphTable) -> Records {
        let records = Records::of(graph).await;
        assert_eq!(records.under_way, 0, "a lock, a claim or an intent is left");
        assert_eq!(records.content.1, records.in_halves, "halves differ");
        let indexes = graph.indexes().await.expect("a catalog");
        for Vertex { id, labels, properties } in records.content.0.values() {
            let mut wanted = vec![layout::label_spans(None)];
            wanted.extend(labels.iter().map(|label| layout::label_spans(Some(&**label))));
            for index in
                indexes.iter().filter(|it| it.state == IndexState::Ready && labels.contains(&it.label))
            {
                wanted.extend(properties.get(&index.property).map(|value| layout::value_spans(index, value)));
            }
            for spans in wanted {
                assert_eq!(
                    spans.iter().filter(|span| records.names(span, id)).count(),
                    1,
                    "entries of {id:?}"
                );
            }
        }
        records
    }

    pub async fn of(graph: &GraphTable) -> Records {
        let (mut scan, mut records) =
            (graph.table().scan(ScanOptions::all()).expect("a scan"), Records::default());
        while let Some((key, record)) = scan.next().await.expect("a page") {
            match (key.hash[0], key.sort[0]) {
                (b'g', _) if key.sort == LOCK_SORT => {
                    records.under_way += 1;
                    records.is_staged = record.kind == STAGED_KIND;
                }
                (b'g', _) => {}
                (b'l' | b'x', _) => _ = records.entries.insert(key),
                (b't', _) | (_, CLAIM) => records.under_way += 1,
                _ => records.add(&key, &record.value),
            }
        }
        records
    }

    fn add(&mut self, key: &Key, value: &[u8]) {
        let id = layout::vertex_of(&key.hash).expect("of a vertex");
        let properties = || layout::decode_properties(value).expect("properties");
        match key.sort[..] {
            [LABELS] => {
                let labels = layout::decode_labels(value).expect("labels");
                self.content.0.insert(id.clone(), Vertex { id, labels, properties: Fields::new() });
            }
            [PROPERTIES] => {
                self.content.0.get_mut(&id).expect("its labels come first").properties = properties()
            }
            [OUT | IN] => self.markers += 1,
            _ => {
                let halves = if key.sort[0] == OUT { &mut self.content.1 } else { &mut self.in_halves };
                let twin = halves.insert(layout::edge_of(&id, &key.sort).expect("of an edge"), properties());
                assert_eq!(twin, None, "a half lies in two places: {key:?}");
                self.in_parts += usize::from(key.hash != layout::home(&id));
            }
        }
    }

    fn names(&self, span: &Span, id: &VertexId) -> bool {
        let Span::Within(hash, prefix) = span else { panic!("not of one hash key: {span:?}") };
        self.entries
            .range(Key::new(hash.clone(), prefix.clone())..)
            .take_while(|key| key.hash == *hash && key.sort.starts_with(prefix))
            .any(|key| layout::entry_vertex(key).as_ref() == Ok(id))
    }
}
