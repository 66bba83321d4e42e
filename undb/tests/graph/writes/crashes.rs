//! A process stops before each of its writes in turn; others go on; then it dies, or wakes up.

use std::time::Duration;

use undb_graph::{GraphTable, Settings};
use undb_graph_model::{Changes, Error, Result};

use super::Do::{Delete, Put, Set};
use super::records::{Records, after};
use super::stall::{self, Run};
use super::{PATIENT, changes, world};

/// Whoever is in the way is taken for dead at once.
const HASTY: Settings = Settings { replay_after: Duration::ZERO, ..PATIENT };

/// Makes the same graph of whatever the others have left.
fn start() -> Changes {
    changes(
        &[(1, Delete), (2, Put(&[("age", 2)])), (3, Put(&[("age", 3)])), (4, Delete)],
        &[(1, 2, Delete), (2, 1, Put(&[("a", 0)])), (2, 3, Put(&[])), (4, 4, Delete)],
    )
}

fn first() -> Changes {
    changes(
        &[(1, Put(&[("age", 1)])), (2, Set(&[("a", 1), ("age", 20)])), (3, Delete), (4, Put(&[("age", 4)]))],
        &[(1, 2, Put(&[("a", 1)])), (2, 1, Set(&[("a", 1), ("b", 1)])), (2, 3, Delete), (4, 4, Put(&[]))],
    )
}

/// Deletes what [`first`] makes, and brings back what that deletes, entries too. It leaves vertex 4 to the replay.
fn later() -> Changes {
    changes(
        &[(1, Delete), (2, Set(&[("b", 2), ("age", 2)])), (3, Put(&[("age", 3)]))],
        &[(1, 2, Delete), (2, 1, Set(&[("b", 2)])), (2, 3, Put(&[("b", 2)]))],
    )
}

async fn indexed(name: &str, settings: Settings) -> GraphTable {
    let graph = GraphTable::open(world::table(name, 2).await, settings).await.expect("empty");
    graph.create_index(None, "Person".into(), "age".into()).await.expect("made");
    graph
}

async fn commit_stalling(graph: &GraphTable, writes: usize, changes: Changes) -> Run<Result<()>> {
    stall::before(graph, writes, |graph| async move { graph.commit(&changes).await }).await
}

#[tokio::test]
async fn a_commit_that_dies_at_any_step_leaves_all_or_nothing() {
    let graph = indexed("crash-commit", HASTY).await;
    let mut outcomes = [0, 0];
    for step in 1.. {
        graph.commit(&start()).await.expect("committed");
        let Run::Stalled(owner) = commit_stalling(&graph, step, first()).await else { break };
        owner.kill();
        let is_committed = Records::of(&graph).await.has_committed_intent;
        assert_eq!(graph.sweep().await, Ok(1), "step {step}");
        let wanted = if is_committed { after(&[&start(), &first()]) } else { after(&[&start()]) };
        assert_eq!(Records::whole(&graph).await.content, wanted, "step {step}");
        outcomes[usize::from(is_committed)] += 1;
    }
    assert!(outcomes[0] >= 4 && outcomes[1] >= 4, "{outcomes:?}");
    assert_eq!(Records::whole(&graph).await.content, after(&[&start(), &first()]));
}

#[tokio::test]
async fn neither_a_replay_nor_an_owner_that_wakes_up_undoes_a_later_write() {
    let graph = indexed("crash-replay", HASTY).await;
    let mut was_committed = false;
    'steps: for step in 1.. {
        for replay_step in 0.. {
            let at = format!("step {step}, of the replay {replay_step}");
            graph.commit(&start()).await.expect("committed");
            let Run::Stalled(owner) = commit_stalling(&graph, step, first()).await else {
                assert!(step > 8, "{at}");
                break 'steps;
            };
            let is_committed = Records::of(&graph).await.has_committed_intent;
            let replay = stall::before(&graph, replay_step, |graph| async move { graph.sweep().await }).await;

            graph.commit(&later()).await.expect("committed");
            graph.sweep().await.expect("swept");
            let wanted = if is_committed {
                after(&[&start(), &first(), &later()])
            } else {
                after(&[&start(), &later()])
            };
            assert_eq!(Records::whole(&graph).await.content, wanted, "{at}");

            let answer = owner.wake().await;
            assert!(
                matches!((is_committed, &answer), (true, Ok(())) | (false, Err(Error::Busy(_)))),
                "{at}: {answer:?}"
            );
            let (swept, is_last) = match replay {
                Run::Stalled(replay) => (replay.wake().await, false),
                Run::Ended(swept) => (swept, true),
            };
            assert_eq!(swept, Ok(1), "{at}");
            assert_eq!(Records::whole(&graph).await.content, wanted, "{at}, once they woke up");
            // The replay stops at each of its steps where it has all kinds of work: with claims to remove, and to apply.
            if is_last || (step != 3 && is_committed == was_committed) {
                was_committed = is_committed;
                break;
            }
        }
    }
}

#[tokio::test]
async fn a_stalled_commit_holds_up_only_its_elements_and_those_only_while_it_is_open() {
    let settings = Settings { commit_within: Duration::from_millis(50), ..PATIENT };
    let patient = indexed("crash-stuck", PATIENT).await;
    let graph = super::another(&patient, settings).await;
    let aside = changes(&[(5, Put(&[]))], &[(2, 5, Put(&[]))]);
    let mut refusals = 0;
    for step in 1.. {
        patient.commit(&start()).await.expect("committed");
        let Run::Stalled(owner) = commit_stalling(&patient, step, first()).await else { break };
        assert_eq!(graph.commit(&aside).await, Ok(()), "step {step}");
        assert_eq!(graph.sweep().await, Ok(0), "it is young");
        let is_committed = Records::of(&graph).await.has_committed_intent;
        let update = changes(&[(2, Set(&[("b", 2)]))], &[]);
        let updated = if is_committed { patient.commit(&update).await } else { graph.commit(&update).await };
        assert_eq!(owner.wake().await, Ok(()), "step {step}");
        let wanted = match updated {
            Ok(()) => after(&[&start(), &aside, &first(), &update]),
            Err(Error::Busy(_)) if !is_committed => after(&[&start(), &aside, &first()]),
            Err(other) => panic!("step {step}: {other:?}"),
        };
        refusals += usize::from(!wanted.0[&undb_graph_model::VertexId::Int(2)].properties.contains_key("b"));
        assert_eq!(Records::whole(&graph).await.content, wanted, "step {step}");
    }
    assert!(refusals > 0);
}

#[tokio::test]
async fn a_backfill_misses_no_writer_that_has_not_heard_of_it() {
    let graph = indexed("crash-unaware", PATIENT).await;
    graph.commit(&start()).await.expect("committed");
    for (name, is_in_place) in [("alone", true), ("among", false)] {
        for step in 0.. {
            let property = format!("{name}{step}");
            let pairs = [(property.as_str(), 1)];
            let vertices = [(2, Set(&pairs)), (10 + step as i64, Put(&pairs))];
            let write = changes(&vertices[..if is_in_place { 1 } else { 2 }], &[]);
            let Run::Stalled(writer) = commit_stalling(&graph, step, write).await else {
                assert!(if is_in_place { step == 1 } else { step > 4 }, "{name}: {step} writes");
                break;
            };
            assert_eq!(graph.create_index(None, "Person".into(), property.as_str().into()).await, Ok(true));
            assert_eq!(writer.wake().await, Ok(()), "{property}");
            Records::whole(&graph).await;
        }
    }
}

#[tokio::test]
async fn a_backfill_that_dies_at_any_step_is_resumed() {
    let graph = indexed("crash-backfill", PATIENT).await;
    let create = |property: String| {
        move |graph: GraphTable| async move { graph.create_index(None, "Person".into(), property.into()).await }
    };
    for step in 1.. {
        let property = format!("p{step}");
        let (old, new) = ([(property.as_str(), 1)], [(property.as_str(), 2)]);
        let all = changes(&[(1, Put(&old)), (2, Put(&old)), (3, Put(&old)), (4, Delete)], &[]);
        graph.commit(&all).await.expect("committed");
        let Run::Stalled(builder) = stall::before(&graph, step, create(property.clone())).await else {
            assert!(step > 6, "{step} writes");
            break;
        };
        builder.kill();
        graph
            .commit(&changes(&[(1, Set(&new)), (2, Set(&[("other", 1)])), (4, Put(&new))], &[]))
            .await
            .expect("done");
        // Each of four vertices costs at most three writes, and the end one. What is noted as done is not done again.
        let writes_max = 13 - (step - 1) / 3 * 3;
        let resumed = stall::before(&graph, writes_max, create(property.clone())).await;
        assert!(matches!(resumed, Run::Ended(Ok(true))), "step {step}");
        Records::whole(&graph).await;
    }
}
