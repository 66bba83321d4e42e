//! Commits through the stores' transactions, and staged commits.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use async_trait::async_trait;
use futures::future::{join, join_all};
use undb_cypher::Value;
use undb_graph::{GraphTable, Transport};
use undb_graph_model::{Error, Graph, Properties, Recorder, VertexId};
use undb_sdk::{Batch, Commit, CommitOutcome, ErrorCode, Key, Table, WriteOutcome};

use super::Do::{Delete, Put, Set};
use super::isolation::{commit_unqueued, execute, reset, run};
use super::records::{Records, after};
use super::snapshots::{BUDGET, open_pinned, read_two};
use super::{HASTY, PATIENT, another, changes, refusal, world};

/// Interferes with the transactions of one commit, by their numbers.
#[derive(Default)]
struct Interfering {
    count: AtomicUsize,
    /// Statements that are committed just before the first transaction.
    meanwhile: Option<(GraphTable, &'static [&'static str])>,
    /// This many transactions are refused as too large.
    too_large: usize,
    /// From this number on, no transaction is sent.
    dies_at: Option<usize>,
}

#[async_trait]
impl Transport for Interfering {
    async fn write(&self, table: &Table, batch: Batch) -> undb_sdk::Result<WriteOutcome> {
        table.write(batch).await
    }

    async fn commit(&self, commit: Commit) -> undb_sdk::Result<CommitOutcome> {
        let number = self.count.fetch_add(1, SeqCst);
        if number < self.too_large {
            return Err(undb_sdk::Error::Rejected { code: ErrorCode::TooLarge, message: "a test".into() });
        }
        if self.dies_at.is_some_and(|first| number >= first) {
            return Err(undb_sdk::Error::Ambiguous { reason: "a test".into() });
        }
        if let Some((graph, statements)) = self.meanwhile.clone().filter(|_| number == 0) {
            // A query's future is not `Send`.
            let runtime = tokio::runtime::Handle::current();
            let others = tokio::task::spawn_blocking(move || {
                statements.iter().for_each(|text| runtime.block_on(execute(&graph, text)).expect(text));
            });
            others.await.expect("no panic");
        }
        commit.run().await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_after_validation_fails_the_checks_but_only_a_used_value_fails_the_commit() {
    let graph = world::graph("transactions-checks", PATIENT).await;
    let cases: [(&[&str], bool, usize); 4] = [
        (&[], true, 1),
        (&["MATCH (b:N {id: 2}) SET b.unused = 1"], true, 2),
        (&["MATCH (b:N {id: 2}) SET b.n = 0", "MATCH (b:N {id: 2}) SET b.n = 10"], true, 2),
        (&["MATCH (b:N {id: 2}) SET b.n = 0"], false, 1),
    ];
    for (meanwhile, commits, transactions) in cases {
        reset(&graph).await;
        let (changes, reads, _) = run(&graph, "MATCH (a:N {id: 1}), (b:N {id: 2}) SET a.n = a.n + b.n").await;
        let transport =
            Arc::new(Interfering { meanwhile: Some((graph.clone(), meanwhile)), ..Interfering::default() });
        let outcome = commit_unqueued(&graph.clone().through(transport.clone()), &changes, &reads).await;
        assert!(
            matches!((&outcome, commits), (Ok(()), true) | (Err(Error::Conflict(_)), false)),
            "{meanwhile:?}: {outcome:?}"
        );
        assert_eq!(transport.count.load(SeqCst), transactions, "{meanwhile:?}");
    }
}

#[tokio::test]
async fn writers_that_scan_one_label_do_not_fail_each_others_checks() {
    let graph = world::graph("transactions-scans", PATIENT).await;
    execute(&graph, "UNWIND range(1, 4) AS id CREATE (:N {id: id, n: 0})").await.expect("committed");
    // An election or a stall can end a turn, so one round without a failed check is enough.
    for round in 1..=20 {
        let mut pending = Vec::new();
        for id in 1..=4 {
            pending.push(run(&graph, &format!("MATCH (a:N {{id: {id}}}) SET a.n = a.n + 1")).await);
        }
        let transport = Arc::new(Interfering::default());
        let counted = graph.clone().through(transport.clone());
        let commits = pending.iter().map(|(changes, reads, _)| counted.commit_if_unchanged(changes, reads));
        let outcomes = join_all(commits).await;
        assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
        assert_eq!(run(&graph, "MATCH (a:N) RETURN sum(a.n)").await.2, [[Value::Int(4 * round)]]);
        if transport.count.load(SeqCst) == pending.len() {
            return;
        }
    }
    panic!("a check has failed in every round");
}

#[tokio::test]
async fn a_commit_beyond_the_stores_limits_is_all_or_nothing_wherever_it_stops() {
    let graph = world::graph("transactions-staged", PATIENT).await;
    graph.create_index(None, "Person".into(), "age".into()).await.expect("made");
    let hasty = another(&graph, HASTY).await;
    let start = changes(&[(1, Put(&[("age", 1)])), (2, Delete), (3, Put(&[]))], &[(1, 2, Delete)]);
    let large =
        changes(&[(1, Set(&[("age", 2)])), (2, Put(&[("age", 3)])), (3, Delete)], &[(1, 2, Put(&[]))]);
    // Transaction 0 has checks, 1 holds the lock, 2 is the commit point, and the others apply the writes.
    for dies_at in 2.. {
        graph.commit(&start).await.expect("committed");
        let transport = Interfering { too_large: 2, dies_at: Some(dies_at), ..Interfering::default() };
        let outcome = graph.clone().through(Arc::new(transport)).commit(&large).await;
        assert!(matches!(outcome, Ok(()) | Err(Error::Ambiguous(_))), "{outcome:?}");
        let is_unfinished = dies_at > 2 && outcome.is_err();
        if is_unfinished {
            let reader = graph.query_runs(BUDGET).expect("a table").reader(None);
            assert!(reader.vertices(&[VertexId::Int(1)], &Properties::All).await.is_err(), "{dies_at}");
            assert!(matches!(open_pinned(&graph).await, Err(Error::Conflict(_))), "{dies_at}");
        }
        let (read, swept) = join(read_two(&graph, async |_| {}), hasty.sweep()).await;
        let ages = if dies_at > 2 { [Some(2), Some(3)] } else { [Some(1), None] };
        assert_eq!(read.ages, ages, "{dies_at}");
        assert_eq!(swept, Ok(usize::from(is_unfinished)), "{dies_at}");
        let records = Records::whole(&graph).await;
        assert_eq!(records.content, if dies_at > 2 { after(&[&start, &large]) } else { after(&[&start]) });
        if outcome.is_ok() {
            assert!(dies_at > 3 && records.entries.len() == 6, "{dies_at}: {:?}", records.entries);
            break;
        }
    }
    let under_lock = Arc::new(Interfering { too_large: 1, ..Interfering::default() });
    assert_eq!(graph.clone().through(under_lock).commit(&start).await, Ok(()));
    assert_eq!(graph.table().get(Key::new(&b"g"[..], vec![5])).await.expect("read"), None);
    assert_eq!(Records::whole(&graph).await.content, after(&[&start]));
}

#[tokio::test]
async fn a_commit_without_changes_is_refused_if_its_reads_cannot_be_validated() {
    let graph = world::graph("transactions-unvalidated", PATIENT).await;
    graph.commit(&changes(&[(1, Put(&[]))], &[])).await.expect("committed");
    let recorder = Recorder::default();
    recorder.abandon();
    let outcome = graph.commit_if_unchanged(&changes(&[], &[]), &recorder.take()).await;
    assert!(refusal(outcome).contains("read too much"));
}
