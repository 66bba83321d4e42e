//! What crashes and backups leave, and a repair puts right.

use undb_graph::layout::{self, IN, OUT, Side};
use undb_graph::{GraphTable, Repaired, Settings};
use undb_graph_model::{Edge, Fields, VertexId};
use undb_sdk::{Key, Record, ScanOptions};

use super::Do::{Delete, Put, Set};
use super::records::{Records, after};
use super::stall::{self, Run};
use super::{PATIENT, another, changes, edge_id, person, world};

async fn indexed(name: &str, settings: Settings) -> GraphTable {
    let graph = GraphTable::open(world::table(name, 1).await, settings).await.expect("empty");
    graph.create_index(None, "Person".into(), "age".into()).await.expect("made");
    graph
}

async fn records_where(graph: &GraphTable, is_wanted: impl Fn(&Key) -> bool) -> Vec<(Key, Record)> {
    let (mut scan, mut records) = (graph.table().scan(ScanOptions::all()).expect("a scan"), Vec::new());
    while let Some(page) = scan.next_page().await.expect("a page") {
        records.extend(page.into_iter().filter(|(key, _)| is_wanted(key)));
    }
    records
}

#[tokio::test]
async fn entries_of_a_dead_commit_are_removed_and_those_of_a_live_one_stay() {
    let graph = indexed("repair-entries", PATIENT).await;
    let start = changes(&[(1, Put(&[("age", 1)])), (2, Delete)], &[]);
    let mut removed = 0;
    for step in 1.. {
        for dies in [true, false] {
            graph.commit(&start).await.expect("committed");
            let write = changes(&[(1, Set(&[("age", 10)])), (2, Put(&[("age", 2)]))], &[]);
            let Run::Stalled(owner) = stall::staged_before(&graph, step, write).await else {
                assert_eq!(removed, 4, "one commit has died between its entries and its decision");
                return;
            };
            if dies {
                owner.kill();
                stall::recover(&graph).await;
                removed += graph.repair().await.expect("repaired").entries_removed;
            } else {
                let (repaired, committed) = tokio::join!(graph.repair(), owner.wake());
                assert_eq!((repaired.map(drop), committed), (Ok(()), Ok(())), "step {step}");
                // The repair may have written an entry again that the commit had just removed, but has removed no live one.
                assert_eq!(graph.repair().await.expect("repaired").entries_added, 0, "step {step}");
            }
            let records = Records::whole(&graph).await;
            assert_eq!(records.entries.len(), 3 * records.content.0.len(), "step {step}");
        }
    }
}

#[tokio::test]
async fn an_entry_that_is_needed_again_outlives_a_slow_repair() {
    let graph = indexed("repair-slow", PATIENT).await;
    let put = changes(&[(1, Put(&[("age", 1)]))], &[]);
    graph.commit(&put).await.expect("committed");
    for key in [layout::labels_key(&VertexId::Int(1)), layout::properties_key(&VertexId::Int(1))] {
        graph.table().delete(key).await.expect("deleted");
    }
    let Run::Stalled(repair) = stall::before(&graph, 0, |graph| async move { graph.repair().await }).await
    else {
        panic!("it has found nothing stale");
    };
    graph.commit(&put).await.expect("committed");
    repair.wake().await.expect("repaired");
    assert_eq!(Records::whole(&graph).await.content, after(&[&put]));
}

#[tokio::test]
async fn a_graph_whose_shards_are_of_different_moments_is_made_to_agree() {
    let settings = Settings { spread_edges: 4, ..PATIENT };
    let graph = indexed("repair-backup", settings).await;
    let start =
        changes(&[(1, Put(&[("age", 1)])), (2, Put(&[]))], &[(1, 2, Put(&[("a", 1)])), (2, 3, Put(&[]))]);
    graph.commit(&start).await.expect("committed");
    // As if they lay in one shard, which the backup has as of now: entries, the catalog, and the halves at home targets.
    let is_behind = |key: &Key| match key.hash[0] {
        b'l' | b'x' | b'g' => true,
        b'v' => key.sort[0] == IN || key.sort[..] == [OUT],
        _ => false,
    };
    let old = records_where(&graph, is_behind).await;

    let later = changes(
        &[(1, Set(&[("age", 2)])), (3, Put(&[("age", 3)]))],
        &[(1, 2, Set(&[("a", 2)])), (2, 3, Delete), (3, 1, Put(&[]))],
    );
    graph.commit(&later).await.expect("committed");
    graph.put_all(&[person(9, &[])], &[]).await.expect("put");
    for others in [10..15, 15..17] {
        let edges: Vec<Edge> =
            others.map(|from| Edge { id: edge_id(from, 9), properties: Fields::new() }).collect();
        graph.put_all(&[], &edges).await.expect("put");
    }
    let wanted = Records::whole(&graph).await;
    assert_eq!((wanted.in_parts, wanted.markers), (2, 2));

    for (key, _) in records_where(&graph, is_behind).await {
        graph.table().delete(key).await.expect("deleted");
    }
    for (key, record) in old {
        graph.table().put(key, record.value).await.expect("restored");
    }
    let restored = another(&graph, PATIENT).await;
    let repaired = restored.repair().await.expect("repaired");
    assert_eq!(repaired, Repaired { entries_added: 6, entries_removed: 1, edges: 8 });
    let found = Records::whole(&restored).await;
    assert_eq!((found.content, found.entries), (wanted.content, wanted.entries));
    let marker = layout::marker_key(&VertexId::Int(9), Side::In);
    assert!(restored.table().get(marker).await.expect("read").is_some());
    assert_eq!(restored.repair().await, Ok(Repaired::default()));
}
