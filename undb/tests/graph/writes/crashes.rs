//! A process stops before each of its writes in turn; others go on; then it dies, or wakes up.

use std::time::Duration;

use undb_graph::{GraphTable, Settings};
use undb_graph_model::{Changes, Error};
use undb_test_support::eventually;

use super::Do::{Delete, Put, Set};
use super::records::{Records, after};
use super::stall::{self, Run};
use super::{HASTY, PATIENT, another, changes, world};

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

async fn indexed(name: &str) -> GraphTable {
    let graph = GraphTable::open(world::table(name, 2).await, PATIENT).await.expect("empty");
    graph.create_index(None, "Person".into(), "age".into()).await.expect("made");
    graph
}

#[tokio::test]
async fn a_commit_that_dies_at_any_step_leaves_all_or_nothing() {
    let graph = indexed("crash-commit").await;
    let mut outcomes = [0, 0];
    for step in 0.. {
        graph.commit(&start()).await.expect("committed");
        let Run::Stalled(owner) = stall::staged_before(&graph, step, first()).await else { break };
        owner.kill();
        let is_committed = Records::of(&graph).await.is_staged;
        assert_eq!(stall::recover(&graph).await, usize::from(is_committed), "step {step}");
        let wanted = if is_committed { after(&[&start(), &first()]) } else { after(&[&start()]) };
        assert_eq!(Records::whole(&graph).await.content, wanted, "step {step}");
        outcomes[usize::from(is_committed)] += 1;
    }
    assert!(outcomes[0] >= 3 && outcomes[1] >= 3, "{outcomes:?}");
    assert_eq!(Records::whole(&graph).await.content, after(&[&start(), &first()]));
}

#[tokio::test]
async fn neither_a_replay_nor_an_owner_that_wakes_up_undoes_a_later_write() {
    let graph = indexed("crash-replay").await;
    let mut stalled_replays = 0;
    'steps: for step in 1.. {
        for replay_step in 0.. {
            let at = format!("step {step}, of the replay {replay_step}");
            graph.commit(&start()).await.expect("committed");
            let Run::Stalled(owner) = stall::staged_before(&graph, step, first()).await else { break 'steps };
            let is_committed = Records::of(&graph).await.is_staged;
            let sweeper = another(&graph, HASTY).await;
            let replay = stall::before(&sweeper, replay_step, |it| async move { it.sweep().await }).await;

            stall::recover(&graph).await;
            graph.commit(&later()).await.expect("committed");
            assert_eq!(owner.wake().await, Ok(()), "{at}");
            let (swept, is_last) = match replay {
                Run::Stalled(replay) => (replay.wake().await, false),
                Run::Ended(swept) => (swept, true),
            };
            assert_eq!(swept, Ok(usize::from(is_committed)), "{at}");
            // An owner that has lost the lock before its decision starts again, after the later commit.
            let [one, two] = if is_committed { [first(), later()] } else { [later(), first()] };
            assert_eq!(Records::whole(&graph).await.content, after(&[&start(), &one, &two]), "{at}");
            if is_last {
                break;
            }
            stalled_replays += 1;
        }
    }
    assert!(stalled_replays >= 3, "{stalled_replays}");
}

#[tokio::test]
async fn a_stalled_commit_holds_up_others_only_while_it_has_the_lock() {
    let graph = indexed("crash-stuck").await;
    let impatient = another(&graph, Settings { commit_within: Duration::from_millis(50), ..PATIENT }).await;
    let update = changes(&[(2, Set(&[("b", 2)]))], &[]);
    graph.commit(&start()).await.expect("committed");
    let commit = |graph: GraphTable| async move { graph.commit(&first()).await };
    let Run::Stalled(owner) = stall::before(&graph, 0, commit).await else { panic!("it did not write") };
    assert_eq!(graph.commit(&update).await, Ok(()));
    assert_eq!(owner.wake().await, Ok(()));
    assert_eq!(Records::whole(&graph).await.content, after(&[&start(), &update, &first()]));

    for step in 1.. {
        graph.commit(&start()).await.expect("committed");
        let Run::Stalled(owner) = stall::staged_before(&graph, step, first()).await else {
            return assert!(step > 4, "{step} writes");
        };
        assert_eq!(impatient.sweep().await, Ok(0), "it is young");
        let refused = impatient.commit(&update).await;
        assert!(matches!(refused, Err(Error::Busy(_))), "step {step}: {refused:?}");
        assert_eq!(owner.wake().await, Ok(()), "step {step}");
        assert_eq!(Records::whole(&graph).await.content, after(&[&start(), &first()]), "step {step}");
    }
}

#[tokio::test]
async fn a_backfill_misses_no_writer_that_has_not_heard_of_it() {
    let graph = indexed("crash-unaware").await;
    graph.commit(&start()).await.expect("committed");
    for is_staged in [false, true] {
        for step in 0.. {
            let property = format!("{is_staged}{step}");
            let pairs = [(property.as_str(), 1)];
            let id = 10 + 100 * i64::from(is_staged) + step as i64;
            let write = changes(&[(2, Set(&pairs)), (id, Put(&pairs))], &[]);
            let writer = match is_staged {
                true => stall::staged_before(&graph, step, write).await,
                false => stall::before(&graph, step, |graph| async move { graph.commit(&write).await }).await,
            };
            let Run::Stalled(writer) = writer else {
                assert!(step > if is_staged { 4 } else { 0 }, "{property}");
                break;
            };
            let create = graph.create_index(None, "Person".into(), property.as_str().into());
            let outcomes = if is_staged {
                // The builder waits for the holder of the lock.
                let wake = async {
                    eventually("the declaration of the index", async || {
                        let indexes = graph.indexes().await.expect("read");
                        indexes.iter().find(|it| *it.property == *property).map(drop).ok_or_else(String::new)
                    })
                    .await;
                    writer.wake().await
                };
                tokio::join!(create, wake)
            } else {
                (create.await, writer.wake().await)
            };
            assert_eq!(outcomes, (Ok(true), Ok(())), "{property}");
            Records::whole(&graph).await;
        }
    }
}

#[tokio::test]
async fn a_backfill_that_dies_at_any_step_is_resumed() {
    let graph = indexed("crash-backfill").await;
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
        // Each of four vertices costs at most two writes, and the end one. What is noted as done is not done again.
        let writes_max = 9 - (step - 1) / 2 * 2;
        let resumed = stall::before(&graph, writes_max, create(property.clone())).await;
        assert!(matches!(resumed, Run::Ended(Ok(true))), "step {step}");
        Records::whole(&graph).await;
    }
}
