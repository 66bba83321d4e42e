//! Tables that are restored or made anew under a process, and values that no request to a store can hold.

use undb_graph::{Budget, GraphTable};
use undb_graph_model::{
    Changes, EdgeChange, EdgeId, Error, Graph, Lookup, Properties, Result, SchemaFault, Value, Vertex,
    VertexChange, VertexId,
};
use undb_sdk::{Key, Span};

use super::records::Records;
use super::{PATIENT, another, edge_id, fields, person, world};

/// A vertex or an edge, as `CREATE` makes it.
async fn create(graph: &GraphTable, is_edge: bool, number: i64) -> Result<()> {
    let (id, properties) = (graph.fresh_id().await?, fields(&[("number", number)]));
    let mut changes = Changes::default();
    if is_edge {
        let id = EdgeId { rank: id, ..edge_id(1, 2) };
        changes.edges.insert(id, EdgeChange::Put { properties, is_new: true });
    } else {
        let put = VertexChange::Put { labels: Vec::new(), properties, is_new: true };
        changes.vertices.insert(VertexId::Int(id), put);
    }
    graph.commit(&changes).await
}

async fn find(graph: &GraphTable, name: &str, value: Value, properties: Properties) -> Vec<Vertex> {
    let (labels, equal) = (vec!["Person".into()], vec![(name.into(), value)]);
    let lookup = Lookup { labels, equal, filter: None, properties };
    let reader = graph.reader(Budget { time: world::PATIENCE, ..Budget::default() });
    let found = reader.find(&lookup, None).await.expect("looked up");
    assert_eq!(found.next, None);
    found.vertices
}

#[tokio::test]
async fn a_backup_that_is_behind_with_its_ids_has_nothing_overwritten() {
    let first = world::graph("anew-ids", PATIENT).await;
    first.fresh_id().await.expect("the table is a graph now");
    let last_id = Key::new(&b"g"[..], vec![2]);
    for is_edge in [false, true] {
        let backup = first.table().get(last_id.clone()).await.expect("read").expect("there").value;
        let graph = another(&first, PATIENT).await;
        for number in 0..3 {
            create(&graph, is_edge, number).await.expect("made");
        }
        graph.table().put(last_id.clone(), backup).await.expect("restored");
        let restored = another(&first, PATIENT).await;
        // After a first commit, a process assumes that its IDs are unused, and leaves the check to the stores.
        restored.put_all(&[person(1, &[])], &[]).await.expect("put");
        let before = Records::whole(&first).await.content;
        assert!(matches!(create(&restored, is_edge, 3).await, Err(Error::Unavailable(_))));
        assert_eq!(Records::whole(&first).await.content, before);
        assert_eq!(create(&restored, is_edge, 3).await, Ok(()), "one refusal is enough");
    }
    let (vertices, edges) = Records::whole(&first).await.content;
    assert_eq!((vertices.len(), edges.len()), (5, 4));
}

#[tokio::test]
async fn a_commit_that_assumes_an_outdated_catalog_keeps_the_new_index_and_constraint() {
    let (graph, name) = (world::graph("anew-catalog", PATIENT).await, || "Person".into());
    graph.put_all(&[person(1, &[])], &[]).await.expect("put");
    let (other, ada) = (another(&graph, PATIENT).await, [person(2, &[("age", 36), ("seat", 1)])]);
    other.create_index(None, name(), "age".into()).await.expect("made");
    graph.put_all(&ada, &[]).await.expect("put");
    assert_eq!(find(&other, "age", Value::Int(36), Properties::All).await, ada);

    other.create_constraint(None, name(), "seat".into()).await.expect("made");
    let refused = graph.put_all(&[person(3, &[("seat", 1)])], &[]).await;
    assert!(matches!(refused, Err(Error::Schema(SchemaFault::Violation, _))), "{refused:?}");
}

#[tokio::test]
async fn an_index_of_an_earlier_graph_hides_no_vertex() {
    let (old, ada) = (world::graph("anew-index", PATIENT).await, [person(1, &[("age", 36), ("size", 1)])]);
    old.create_index(None, "Person".into(), "age".into()).await.expect("made");
    assert_eq!(find(&old, "age", Value::Int(36), Properties::All).await, []);

    old.table().delete_range(Span::All).await.expect("emptied");
    let new = another(&old, PATIENT).await;
    new.create_index(None, "Person".into(), "size".into()).await.expect("made");
    new.put_all(&ada, &[]).await.expect("put");
    assert_eq!(find(&old, "age", Value::Int(36), Properties::All).await, ada);
}

#[tokio::test]
async fn a_vertex_is_found_by_a_value_that_no_request_can_hold() {
    let graph = world::graph("anew-large", PATIENT).await;
    let list = |item| Value::List(vec![Value::Int(item); 9000]);
    let mut persons = [person(1, &[("age", 1)]), person(2, &[("age", 2)])];
    for (item, person) in (1..).zip(&mut persons) {
        person.properties.insert("list".into(), list(item));
    }
    graph.put_all(&persons, &[]).await.expect("put");
    assert_eq!(find(&graph, "list", list(1), Properties::None).await, [person(1, &[])]);
    graph.create_index(None, "Person".into(), "list".into()).await.expect("made");
    let age = Properties::Named(vec!["age".into()]);
    assert_eq!(find(&graph, "list", list(2), age).await, [person(2, &[("age", 2)])]);
}
