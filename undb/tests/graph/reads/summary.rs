//! Aggregates and top vertices that the stores compute for a graph.

use undb_graph::{Settings, layout};
use undb_graph_model::{
    Aggregate, Compare, Filter, Graph, Lookup, Properties, SortField, Top, Value, Vertex, VertexId,
};
use undb_sdk::Key;

use super::{budget, edge, world};

fn vertex(id: i64, label: &str, at: Value) -> Vertex {
    Vertex { id: VertexId::Int(id), labels: [label.into()].into(), properties: [("at".into(), at)].into() }
}

fn of(label: &str) -> Lookup {
    Lookup { labels: vec![label.into()], properties: Properties::All, ..Lookup::default() }
}

#[tokio::test]
async fn summaries_ignore_stale_entries_and_are_declined_if_they_would_be_slow_or_inexact() {
    let graph = world::graph("reads-summaries", Settings::default()).await;
    let events: Vec<Vertex> = (0..600).map(|id| vertex(id, "Event", Value::Int(id))).collect();
    let notes = (600..1200).map(|id| vertex(id, "Note", Value::Text("late".into())));
    let all: Vec<Vertex> = events.iter().cloned().chain(notes).collect();
    graph.put_all(&all, &(1..50).map(|to| edge(0, to)).collect::<Vec<_>>()).await.expect("written");
    // An interrupted commit of an earlier release leaves entries like these: without a vertex, and without the label.
    for key in [layout::labels_key(&VertexId::Int(599)), layout::properties_key(&VertexId::Int(599))] {
        graph.table().delete(key).await.expect("deleted");
    }
    let labels = |id| -> Key { layout::labels_key(&VertexId::Int(id)) };
    let of_note = graph.table().get(labels(600)).await.expect("read").expect("there").value;
    graph.table().put(labels(598), of_note).await.expect("written");

    let (reader, at) = (graph.reader(budget()), || "at".into());
    let aggregates = [Aggregate::Count, Aggregate::Sum(at()), Aggregate::Min(at()), Aggregate::Max(at())];
    let ints = |ints: &[i64]| Ok(Some(ints.iter().copied().map(Value::Int).collect()));
    assert_eq!(reader.aggregate(&of("Event"), &aggregates).await, ints(&[598, 597 * 598 / 2, 0, 597]));
    assert_eq!(reader.aggregate(&of("Event"), &aggregates[..1]).await, ints(&[598]));
    assert_eq!(reader.aggregate(&Lookup::default(), &aggregates[..1]).await, ints(&[1199]));
    let early = Lookup { filter: Some(Filter::Compare(at(), Compare::Less, Value::Int(3))), ..of("Event") };
    assert_eq!(reader.aggregate(&early, &aggregates).await, ints(&[3, 3, 0, 2]));
    let last = Top { by: vec![SortField { name: at(), is_descending: true }], len: 2 };
    assert_eq!(
        reader.top(&of("Event"), &last).await,
        Ok(Some(vec![events[597].clone(), events[596].clone()]))
    );
    assert_eq!(reader.statistics().rows_sent, 4, "only the two records of each top vertex");

    assert_eq!(reader.aggregate(&of("Note"), &aggregates).await, Ok(None), "a sum of texts");
    assert_eq!(reader.aggregate(&of("Rare"), &aggregates).await, Ok(None));
    graph.create_index(None, "Event".into(), at()).await.expect("made");
    let indexed = Lookup { equal: vec![(at(), Value::Int(5))], ..of("Event") };
    assert_eq!(reader.aggregate(&indexed, &aggregates).await, Ok(None));
}
