//! The puts of an import, while another writer changes an endpoint.

use super::stall::{self, Run};
use super::{Do, PATIENT, changes, edge_id, person, world};
use undb_graph::{GraphTable, MissingEndpoints};
use undb_graph_model::{Edge, Error, Fields, Result, VertexId};

async fn put_edge(graph: GraphTable) -> Result<usize> {
    let (edges, mut created) = ([Edge { id: edge_id(1, 2), properties: Fields::new() }], 0);
    graph.put_with(&[], &edges, MissingEndpoints::Create, &mut created).await?;
    Ok(created)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_imported_edge_conflicts_with_the_deletion_or_creation_of_its_endpoint() {
    let graph = world::graph("writes-endpoints", PATIENT).await;
    graph.put_all(&[person(1, &[])], &[]).await.expect("put");
    for change in [Do::Put(&[]), Do::Delete] {
        let Run::Stalled(import) = stall::before(&graph, 0, put_edge).await else {
            panic!("it did not write")
        };
        graph.commit(&changes(&[(2, change)], &[])).await.expect("committed");
        let outcome = import.wake().await;
        assert!(matches!(outcome, Err(Error::Conflict(_))), "{outcome:?}");
    }
    assert_eq!(put_edge(graph.clone()).await, Ok(1));
    assert_eq!(graph.ids(None, 10).await.expect("read").len(), 2);
    assert_eq!(graph.ids(Some("Person"), 10).await.expect("read"), [VertexId::Int(1)]);
}
