//! Graphs of format 1, as a proxy of release 0.1.2 left them below level 4 when it died during a commit.
//!
//! `intents.txt` has the graph at several moments of that commit. It had an index and the content of [`start`], and the commit was
//! [`first`]. A line has the kind of a record, and its hash key, sort key and value in hexadecimal. The file must never change.

use std::sync::Arc;

use async_trait::async_trait;
use futures::future::join_all;
use undb_graph::{GraphTable, Transport};
use undb_graph_model::{Changes, Error};
use undb_sdk::{Batch, Commit, CommitOutcome, Key, Mutation, PutOptions, Span, Table, WriteOutcome};
use undb_types::graph_catalog::{HASH, SORT, uses_transactions};

use super::Do::{Delete, Put, Set};
use super::records::{Records, after};
use super::snapshots::read_two;
use super::stall::{self, Run};
use super::{PATIENT, another, changes, world};

fn start() -> Changes {
    changes(
        &[(2, Put(&[("age", 2)])), (3, Put(&[("age", 3)]))],
        &[(2, 3, Put(&[])), (3, 2, Put(&[("a", 0)]))],
    )
}

fn first() -> Changes {
    changes(
        &[(1, Put(&[("age", 1)])), (2, Put(&[("age", 20)])), (3, Delete), (4, Put(&[("age", 4)]))],
        &[(1, 2, Put(&[("a", 1)])), (2, 3, Delete), (3, 2, Delete), (4, 4, Put(&[]))],
    )
}

/// It writes no stale entry again, because loaded records do not have the versions by which an intent names those.
fn later() -> Changes {
    changes(&[(1, Delete), (2, Set(&[("b", 2)]))], &[(1, 2, Delete), (4, 4, Set(&[("b", 2)]))])
}

struct Stored {
    /// For example "open, with claims".
    title: &'static str,
    records: &'static str,
}

fn stored_graphs() -> Vec<Stored> {
    let blocks = include_str!("intents.txt").trim().split("\n\n");
    let titled = blocks.map(|block| block.split_once('\n').expect("a title"));
    titled.map(|(title, records)| Stored { title, records }).collect()
}

fn unhex(text: &str) -> Vec<u8> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).expect("hex")).collect()
}

impl Stored {
    fn is_committed(&self) -> bool {
        self.title.starts_with("committed")
    }

    /// The commit of the intent, or nothing if it must be undone.
    fn changes(&self) -> Changes {
        if self.is_committed() { first() } else { Changes::default() }
    }

    async fn load(&self, table: &Table) -> GraphTable {
        table.delete_range(Span::All).await.expect("emptied");
        let puts = self.records.lines().map(|line| {
            let mut fields = line.split(' ');
            let options = PutOptions::new().kind(fields.next().expect("a kind").parse().expect("a number"));
            let [hash, sort, value] = [(); 3].map(|()| unhex(fields.next().unwrap_or_default()));
            table.write(Batch::new().and(Mutation::put_with(Key::new(hash, sort), value, options)))
        });
        assert!(join_all(puts).await.iter().all(Result::is_ok));
        GraphTable::open(table.clone(), PATIENT).await.expect("a graph")
    }
}

async fn is_converted(table: &Table) -> bool {
    uses_transactions(&table.get(Key::new(HASH, SORT)).await.expect("read").expect("a catalog").value)
}

#[tokio::test]
async fn the_first_read_or_write_finishes_a_committed_intent_and_undoes_an_open_one() {
    let (table, all) = (world::table("intents-settled", 2).await, stored_graphs());
    assert!([true, false].iter().all(|it| all.iter().any(|stored| stored.is_committed() == *it)));
    for stored in all {
        let (graph, title) = (stored.load(&table).await, stored.title);
        let ages = if stored.is_committed() { [Some(1), Some(20)] } else { [None, Some(2)] };
        assert_eq!(read_two(&graph, async |_| {}).await.ages, ages, "{title}");
        assert_eq!(Records::whole(&graph).await.content, after(&[&start(), &stored.changes()]), "{title}");

        let graph = stored.load(&table).await;
        assert_eq!(graph.commit(&later()).await, Ok(()), "{title}");
        let wanted = after(&[&start(), &stored.changes(), &later()]);
        assert_eq!(Records::whole(&graph).await.content, wanted, "{title}");
        assert!(is_converted(&table).await, "{title}");
    }
}

#[tokio::test]
async fn a_conversion_that_stalls_at_any_step_undoes_no_later_write() {
    let table = world::table("intents-stalled", 2).await;
    let stored = stored_graphs().into_iter().find(Stored::is_committed).expect("a committed intent");
    for step in 0.. {
        let graph = stored.load(&table).await;
        let Run::Stalled(slow) = stall::before(&graph, step, |it| async move { it.sweep().await }).await
        else {
            return assert!(step >= 5, "{step} writes");
        };
        assert_eq!(another(&graph, PATIENT).await.commit(&later()).await, Ok(()), "step {step}");
        assert_eq!(slow.wake().await, Ok(0), "step {step}");
        assert_eq!(
            Records::whole(&graph).await.content,
            after(&[&start(), &first(), &later()]),
            "step {step}"
        );
    }
}

/// Passes batches, and no transactions.
struct NoTransactions;

#[async_trait]
impl Transport for NoTransactions {
    async fn write(&self, table: &Table, batch: Batch) -> undb_sdk::Result<WriteOutcome> {
        table.write(batch).await
    }

    async fn commit(&self, _: Commit) -> undb_sdk::Result<CommitOutcome> {
        Err(undb_sdk::Error::Ambiguous { reason: "a test".into() })
    }
}

#[tokio::test]
async fn a_new_graph_has_the_newest_format_and_a_failed_conversion_fails_the_write() {
    let (table, failing) = (world::table("intents-failed", 1).await, Arc::new(NoTransactions));
    let new = GraphTable::open(table.clone(), PATIENT).await.expect("empty").through(failing.clone());
    new.fresh_id().await.expect("the table is a graph now");
    assert!(is_converted(&table).await);

    let old = stored_graphs()[0].load(&table).await.through(failing);
    let outcome = old.commit(&later()).await;
    assert!(matches!(outcome, Err(Error::Unavailable(_))), "{outcome:?}");
    assert_eq!(Records::of(&old).await.content, after(&[&start()]));
}
