//! Two transactions compete. The first stops before one of its writes, and then dies or continues.
//!
//! With `UNDB_LONG`, a staged commit stops at every write, on two shards. By default, it stops on each side of its commit point.

use futures::future::join_all;
use undb_cypher::{Parameters, Statement, Value};
use undb_graph::{Budget, GraphTable, Settings};
use undb_graph_model::{Changes, Error, ReadSet, Recorder, Result, SchemaFault, Transaction};
use undb_sdk::{Key, TurnMode};

use super::records::Records;
use super::stall::{self, Run};
use super::{PATIENCE, PATIENT, world};

const CLEAR: &str = "MATCH (n) DETACH DELETE n";
const TWO_NODES: &str = "CREATE (:N {id: 1, n: 10}), (:N {id: 2, n: 10})";
const LINK: &str = "MATCH (a:N {id: 1}), (b:N {id: 2}) MERGE (a)-[:TO]->(b)";
const DELETE: &str = "MATCH (b:N {id: 2}) DETACH DELETE b";
const COUNT_EDGES: &str = "MATCH (:N {id: 1})-[r]->() RETURN count(r)";
const COUNT_LINKS: &str = "MATCH (:N {id: 1})-[r:TO]->() RETURN count(r)";

#[derive(Clone, Copy, PartialEq)]
enum Setup {
    Plain,
    /// `id` has a uniqueness constraint.
    Unique,
    /// Both nodes are supernodes, so a new edge is stored in their parts.
    Supernodes,
}

struct Race {
    name: &'static str,
    setup: Setup,
    /// The number of writes that a staged `first` makes before its commit point, on a table with one shard.
    commit_step: usize,
    first: &'static str,
    second: &'static str,
    check: &'static str,
    /// The result of `check` if both transactions finish, and if only the second does.
    results: [i64; 2],
}

const RACES: [Race; 11] = [
    Race {
        name: "increment",
        setup: Setup::Plain,
        commit_step: 1,
        first: "MATCH (a:N {id: 1}) SET a.n = a.n + 1",
        second: "MATCH (a:N {id: 1}) SET a.n = a.n + 2",
        check: "MATCH (a:N {id: 1}) RETURN a.n",
        results: [13, 12],
    },
    Race {
        name: "transfer",
        setup: Setup::Unique,
        commit_step: 1,
        first: "MATCH (a:N {id: 1}), (b:N {id: 2}) SET a.n = a.n - 1, b.n = b.n + 1",
        second: "MATCH (a:N {id: 1}), (b:N {id: 2}) SET a.n = a.n + 5, b.n = b.n - 5",
        check: "MATCH (a:N {id: 1}), (b:N {id: 2}) RETURN 100 * a.n + b.n",
        results: [1406, 1505],
    },
    Race {
        name: "write-skew",
        setup: Setup::Plain,
        commit_step: 1,
        first: "MATCH (a:N {id: 1}), (b:N {id: 2}) WHERE a.n + b.n = 20 SET a.n = 0",
        second: "MATCH (a:N {id: 1}), (b:N {id: 2}) WHERE a.n + b.n = 20 SET b.n = 0",
        check: "MATCH (a:N) RETURN sum(a.n)",
        results: [10, 10],
    },
    Race {
        name: "merge-edge",
        setup: Setup::Plain,
        commit_step: 1,
        first: LINK,
        second: LINK,
        check: COUNT_EDGES,
        results: [1, 1],
    },
    Race {
        name: "link-delete",
        setup: Setup::Plain,
        commit_step: 1,
        first: LINK,
        second: DELETE,
        check: COUNT_EDGES,
        results: [0, 0],
    },
    Race {
        name: "delete-link",
        setup: Setup::Plain,
        commit_step: 1,
        first: DELETE,
        second: LINK,
        check: COUNT_EDGES,
        results: [0, 1],
    },
    Race {
        name: "merge-edge-supernode",
        setup: Setup::Supernodes,
        commit_step: 1,
        first: LINK,
        second: LINK,
        check: COUNT_LINKS,
        results: [1, 1],
    },
    Race {
        name: "link-delete-supernode",
        setup: Setup::Supernodes,
        commit_step: 1,
        first: LINK,
        second: DELETE,
        check: COUNT_EDGES,
        results: [0, 0],
    },
    Race {
        name: "merge-node",
        setup: Setup::Plain,
        commit_step: 2,
        first: "MERGE (:N {id: 3})",
        second: "MERGE (:N {id: 3})",
        check: "MATCH (a:N {id: 3}) RETURN count(a)",
        results: [1, 1],
    },
    Race {
        name: "merge-unique",
        setup: Setup::Unique,
        commit_step: 2,
        first: "MERGE (a:N {id: 3}) SET a.n = coalesce(a.n, 0) + 1",
        second: "MERGE (a:N {id: 3}) SET a.n = coalesce(a.n, 0) + 1",
        check: "MATCH (a:N {id: 3}) RETURN 100 * count(a) + sum(a.n)",
        results: [102, 101],
    },
    Race {
        name: "create-unique",
        setup: Setup::Unique,
        commit_step: 2,
        first: "CREATE (:N {id: 3})",
        second: "CREATE (:N {id: 3.0})",
        check: "MATCH (a:N {id: 3}) RETURN count(a)",
        results: [1, 1],
    },
];

/// Runs a statement without committing it.
pub async fn run(graph: &GraphTable, text: &str) -> (Changes, ReadSet, Vec<Vec<Value>>) {
    let Ok(Statement::Query(query)) = undb_cypher::prepare(text) else { panic!("not a query: {text}") };
    let reader = graph.reader(Budget { time: PATIENCE, ..Budget::default() });
    let (transaction, recorder) = (Transaction::default(), Recorder::default());
    let answer = query.run(&transaction.over(&recorder.over(&reader)), &Parameters::new()).await.expect(text);
    (transaction.into_changes(), recorder.take(), answer.rows)
}

/// Runs and commits a statement, and repeats it after a transient error, as a client would.
pub async fn execute(graph: &GraphTable, text: &str) -> Result<()> {
    for _ in 0..5 {
        let (changes, reads, _) = run(graph, text).await;
        match graph.commit_if_unchanged(&changes, &reads).await {
            Err(Error::Conflict(_) | Error::Busy(_)) => {}
            outcome => return outcome,
        }
    }
    panic!("{text} keeps failing without a competitor");
}

async fn commit_stalling(graph: &GraphTable, writes: usize, text: &str) -> Run<Result<()>> {
    let (changes, reads, _) = run(graph, text).await;
    stall::before(graph, writes, |graph| async move { graph.commit_if_unchanged(&changes, &reads).await })
        .await
}

/// Commits with a turn, as a repeated statement does. It then takes no turn at a label, so that other scans can overtake it.
pub async fn commit_unqueued(graph: &GraphTable, changes: &Changes, reads: &ReadSet) -> Result<()> {
    let unused = [Key::new(&b"unused"[..], vec![0])];
    let turn = graph.table().take_turn(&unused, TurnMode::Exclusive).await.ok().flatten();
    graph.commit_in_turn(changes, reads, turn).await
}

pub async fn reset(graph: &GraphTable) {
    for text in [CLEAR, TWO_NODES] {
        execute(graph, text).await.expect(text);
    }
}

async fn add_constraint(graph: GraphTable) -> Result<()> {
    graph.create_constraint(Some("ids".into()), "N".into(), "id".into()).await
}

fn is_violation(outcome: &Result<()>) -> bool {
    matches!(outcome, Err(Error::Schema(SchemaFault::Violation, _)))
}

async fn race_at_each_step(race: &Race) {
    let is_long = world::size(false, true);
    let table = world::table(&format!("race-{}", race.name), world::size(1, 2)).await;
    let spread_edges = if race.setup == Setup::Supernodes { 0 } else { PATIENT.spread_edges };
    let graph = GraphTable::open(table, Settings { spread_edges, ..PATIENT }).await.expect("empty");
    if race.setup == Setup::Unique {
        add_constraint(graph.clone()).await.expect("created");
    }
    let is_allowed =
        |outcome: &Result<()>| outcome.is_ok() || race.name == "create-unique" && is_violation(outcome);
    for step in world::size(race.commit_step..race.commit_step + 2, 0..usize::MAX) {
        let is_past_commit = step > race.commit_step;
        for dies in world::size(vec![is_past_commit], vec![false, true]) {
            let at = format!("{}, step {step}, dies: {dies}", race.name);
            reset(&graph).await;
            if race.setup == Setup::Supernodes {
                let crowd = "MATCH (a:N {id: 1}), (b:N {id: 2}) CREATE (a)-[:OTHER]->(b)";
                execute(&graph, crowd).await.expect(crowd);
            }
            let ((changes, reads, _), owner) = (run(&graph, race.first).await, graph.clone());
            let commit =
                |gate| async move { stall::staging(owner, gate).commit_if_unchanged(&changes, &reads).await };
            let Run::Stalled(first) = stall::through_gate(step, commit).await else {
                return assert!(step >= 2 && is_past_commit, "{at}");
            };
            let was_committed = Records::of(&graph).await.is_staged;
            assert!(is_long || was_committed == is_past_commit, "{at}");
            stall::recover(&graph).await;
            let second = execute(&graph, race.second).await;
            assert!(is_allowed(&second), "{at}: {second:?}");
            if dies {
                first.kill();
            } else {
                let outcome = match first.wake().await {
                    Err(Error::Conflict(_) | Error::Busy(_)) if !was_committed => {
                        execute(&graph, race.first).await
                    }
                    outcome => outcome,
                };
                assert!(is_allowed(&outcome), "{at}: {outcome:?}");
            }
            let wanted = race.results[usize::from(dies && !was_committed)];
            assert_eq!(run(&graph, race.check).await.2, [[Value::Int(wanted)]], "{at}");
            let Records { content: (vertices, edges), markers, .. } = Records::whole(&graph).await;
            assert_eq!(markers > 0, race.setup == Setup::Supernodes, "{at}");
            assert!(
                edges.keys().all(|id| vertices.contains_key(&id.from) && vertices.contains_key(&id.to)),
                "{at}"
            );
        }
    }
}

#[tokio::test]
async fn competing_commits_are_serializable_wherever_a_staged_one_stops() {
    join_all(RACES.iter().map(race_at_each_step)).await;
}

/// The second transaction commits after the first has validated its reads, and before the stores have seen its checks.
async fn race_through_the_stores(race: &Race) {
    let table = world::table(&format!("store-race-{}", race.name), 2).await;
    let spread_edges = if race.setup == Setup::Supernodes { 0 } else { PATIENT.spread_edges };
    let graph = GraphTable::open(table, Settings { spread_edges, ..PATIENT }).await.expect("empty");
    if race.setup == Setup::Unique {
        add_constraint(graph.clone()).await.expect("created");
    }
    reset(&graph).await;
    if race.setup == Setup::Supernodes {
        let crowd = "MATCH (a:N {id: 1}), (b:N {id: 2}) CREATE (a)-[:OTHER]->(b)";
        execute(&graph, crowd).await.expect(crowd);
    }
    let (changes, reads, _) = run(&graph, race.first).await;
    let commit = |graph: GraphTable| async move { commit_unqueued(&graph, &changes, &reads).await };
    let Run::Stalled(first) = stall::before(&graph, 0, commit).await else { panic!("{}", race.name) };
    assert_eq!(execute(&graph, race.second).await, Ok(()), "{}", race.name);
    let outcome = first.wake().await;
    if race.name == "create-unique" {
        assert!(is_violation(&outcome), "{outcome:?}");
    } else {
        assert!(matches!(outcome, Err(Error::Conflict(_))), "{}: {outcome:?}", race.name);
        assert_eq!(execute(&graph, race.first).await, Ok(()), "{}", race.name);
    }
    assert_eq!(run(&graph, race.check).await.2, [[Value::Int(race.results[0])]], "{}", race.name);
    let (vertices, edges) = Records::whole(&graph).await.content;
    assert!(edges.keys().all(|id| vertices.contains_key(&id.from) && vertices.contains_key(&id.to)));
}

#[tokio::test]
async fn competing_transactions_of_the_stores_are_serializable() {
    join_all(RACES.iter().map(race_through_the_stores)).await;
}

#[tokio::test]
async fn a_commit_in_progress_holds_up_no_scan_whose_answer_it_leaves_alone() {
    let graph = world::graph("isolation-apart", PATIENT).await;
    reset(&graph).await;
    let (changes, reads, _) = run(&graph, "MATCH (a:N {id: 1}) SET a.n = a.n + 1 CREATE (:N {id: 9})").await;
    let commit = |graph: GraphTable| async move { commit_unqueued(&graph, &changes, &reads).await };
    let Run::Stalled(first) = stall::before(&graph, 0, commit).await else { panic!("it did not write") };
    let (changes, reads, _) = run(&graph, "MATCH (b:N {id: 2}) SET b.n = b.n + 1").await;
    assert_eq!(graph.commit_if_unchanged(&changes, &reads).await, Ok(()));
    assert_eq!(first.wake().await, Ok(()));
    assert_eq!(
        run(&graph, "MATCH (a:N) RETURN count(a), sum(a.n)").await.2,
        [[Value::Int(3), Value::Int(22)]]
    );
}

#[tokio::test]
async fn a_refused_commit_leaves_no_index_entries() {
    let graph = world::graph("isolation-entries", PATIENT).await;
    add_constraint(graph.clone()).await.expect("created");
    reset(&graph).await;
    let (changes, reads, _) = run(&graph, "MERGE (:N {id: 3})").await;
    execute(&graph, "MERGE (:N {id: 3})").await.expect("committed");
    let entries = Records::whole(&graph).await.entries;
    assert!(matches!(graph.commit_if_unchanged(&changes, &reads).await, Err(Error::Conflict(_))));
    assert!(is_violation(&execute(&graph, "MATCH (a:N {id: 1}) SET a.id = 2").await));
    assert_eq!(Records::whole(&graph).await.entries, entries);
}

#[tokio::test]
async fn a_merge_is_never_a_violation_while_others_merge_and_delete_its_node() {
    const MERGE: &str = "MERGE (:N {id: 1})";
    let graph = world::graph("isolation-merge", PATIENT).await;
    add_constraint(graph.clone()).await.expect("created");
    let client = async |text: &str| {
        for _ in 0..world::size(30, 300) {
            let (changes, reads, _) = run(&graph, text).await;
            let outcome = graph.commit_if_unchanged(&changes, &reads).await;
            assert!(
                matches!(outcome, Ok(()) | Err(Error::Conflict(_) | Error::Busy(_))),
                "{text}: {outcome:?}"
            );
        }
    };
    join_all([MERGE, MERGE, MERGE, CLEAR].map(client)).await;
}

#[tokio::test]
async fn a_constraint_and_a_concurrent_duplicate_never_both_succeed() {
    const DUPLICATE: &str = "CREATE (:N {id: 2})";
    let graph = GraphTable::open(world::table("isolation-create", 2).await, PATIENT).await.expect("empty");
    let mut outcomes = [0, 0];
    for builder_stalls in [true, false] {
        for step in 0.. {
            graph.drop_constraint("ids").await.expect("dropped");
            reset(&graph).await;
            let (created, written) = if builder_stalls {
                let Run::Stalled(builder) = stall::before(&graph, step, add_constraint).await else { break };
                let written = execute(&graph, DUPLICATE).await;
                (builder.wake().await, written)
            } else {
                let Run::Stalled(writer) = commit_stalling(&graph, step, DUPLICATE).await else { break };
                (add_constraint(graph.clone()).await, writer.wake().await)
            };
            let at = format!("builder stalls: {builder_stalls}, step {step}: {created:?}, {written:?}");
            let has_failed = matches!(created, Err(Error::Schema(SchemaFault::DuplicatesExist, _)));
            assert!(created.is_ok() && is_violation(&written) || has_failed && written.is_ok(), "{at}");
            assert_eq!(graph.indexes().await.expect("read").len(), usize::from(created.is_ok()), "{at}");
            outcomes[usize::from(has_failed)] += 1;
        }
    }
    assert!(outcomes[0] >= 2 && outcomes[1] >= 2, "{outcomes:?}");
}

#[tokio::test]
async fn a_builder_that_found_duplicates_keeps_the_constraint_that_another_has_created_since() {
    /// The declaration, and two writes of the backfill for each of the two nodes.
    const WRITES_BEFORE_REMOVAL: usize = 5;
    let graph = GraphTable::open(world::table("isolation-builders", 1).await, PATIENT).await.expect("empty");
    for (step, is_created) in [(WRITES_BEFORE_REMOVAL + 1, false), (WRITES_BEFORE_REMOVAL, true)] {
        for text in [CLEAR, "CREATE (:N {id: 1}), (:N {id: 1, n: 0})"] {
            execute(&graph, text).await.expect(text);
        }
        let Run::Stalled(first) = stall::before(&graph, step, add_constraint).await else {
            panic!("too few writes")
        };
        execute(&graph, "MATCH (a:N {n: 0}) DELETE a").await.expect("committed");
        assert_eq!(add_constraint(graph.clone()).await.is_ok(), is_created, "step {step}");
        assert_eq!(first.wake().await.is_ok(), is_created, "step {step}");
        assert_eq!(is_violation(&execute(&graph, "CREATE (:N {id: 1})").await), is_created, "step {step}");
    }
}

#[tokio::test]
async fn an_interrupted_constraint_is_resumed_and_still_checks_existing_data() {
    let graph = GraphTable::open(world::table("isolation-resume", 2).await, PATIENT).await.expect("empty");
    execute(&graph, "CREATE (:N {id: 1}), (:N {id: 1})").await.expect("committed");
    let Run::Stalled(builder) = stall::before(&graph, 2, add_constraint).await else {
        panic!("too few writes")
    };
    builder.kill();
    let resumed = graph.create_index(None, "N".into(), "id".into()).await;
    assert!(matches!(resumed, Err(Error::Schema(SchemaFault::DuplicatesExist, _))), "{resumed:?}");
    assert_eq!(graph.indexes().await, Ok(Vec::new()));
}
