//! A recorder notices answers that contradict each other.

use undb_graph_model::*;

use crate::transaction::now;

fn with_person(graph: &MemoryGraph, id: i64, age: i64, size: i64) -> MemoryGraph {
    let properties = [("age".into(), Value::Int(age)), ("size".into(), Value::Int(size))].into();
    let put = VertexChange::Put { labels: vec!["Person".into()], properties, is_new: false };
    let mut graph = graph.clone();
    graph.apply(&Changes { vertices: [(VertexId::Int(id), put)].into(), ..Changes::default() });
    graph
}

#[test]
fn a_repeated_lookup_is_inconsistent_only_if_its_answer_differs() {
    let properties = Properties::Named(vec!["age".into()]);
    let lookup = Lookup { labels: vec!["Person".into()], properties, ..Lookup::default() };
    let before = with_person(&MemoryGraph::default(), 1, 30, 170);
    for (id, age, size, differs) in [(1, 30, 180, false), (1, 31, 170, true), (2, 30, 170, true)] {
        let recorder = Recorder::default();
        now(recorder.over(&before).find(&lookup, None));
        now(recorder.over(&with_person(&before, id, age, size)).find(&lookup, None));
        assert_eq!(recorder.take().is_inconsistent, differs, "{id}, {age}, {size}");
        assert!(recorder.take().is_empty());
    }
    let recorder = Recorder::default();
    now(recorder.over(&before).find(&lookup, None));
    now(recorder.over(&MemoryGraph::default()).find(&lookup, None));
    assert!(recorder.take().is_inconsistent, "the second answer lacks the vertex");
}

#[test]
fn an_oversized_read_set_is_dropped_but_not_taken_for_empty() {
    let (graph, recorder) = (MemoryGraph::default(), Recorder::default());
    let id = VertexId::Text("x".repeat(ReadSet::BYTES_MAX / 8).into());
    for number in 0..8 {
        let properties = Properties::Named(vec![number.to_string().into()]);
        now(recorder.over(&graph).vertices(std::slice::from_ref(&id), &properties));
    }
    let reads = recorder.take();
    assert!(reads.is_too_large && reads.vertices.is_empty() && !reads.is_empty());
}
