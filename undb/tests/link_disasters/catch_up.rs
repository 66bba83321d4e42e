//! The primary is lost while the standby has received only a part of one atomic change.

use super::{Event, Scenario, Stage, TestSite};
use crate::harness::{Poll, Result, must, random_text};
use serde_json::json;

/// The standby holds the parts back until the change is complete.
pub const HELD_BACK: &[Scenario] = &[
    ("moved-job", |stage| Box::pin(is_consistent(stage, Change::MoveJob, Source::Scan))),
    ("accounts", |stage| Box::pin(is_consistent(stage, Change::Graph, Source::Scan))),
    ("scanned-hash", |stage| Box::pin(is_consistent(stage, Change::Grow("hash"), Source::Scan))),
    ("streamed-hash", |stage| Box::pin(is_consistent(stage, Change::Grow("hash"), Source::Stream))),
    ("scanned-list", |stage| Box::pin(is_consistent(stage, Change::Grow("list"), Source::Scan))),
];

/// The standby lacks the memory for that, and applies each part.
pub const PARTLY_APPLIED: &[Scenario] = &[
    ("moved-job", |stage| Box::pin(is_refused(stage, Change::MoveJob))),
    ("scanned-hash", |stage| Box::pin(is_refused(stage, Change::Grow("hash")))),
    ("accepted", |stage| Box::pin(damage_can_be_accepted(stage))),
    ("forced-in-spec", |stage| Box::pin(a_refused_failover_does_not_stay_forced(stage))),
    ("removed", |stage| Box::pin(a_removal_does_not_complete_the_copy(stage))),
];

/// `Change::prepare` writes no more Redis records than this.
const PREPARED_RECORDS_MAX: u64 = 5;

/// An atomic change that a slow link delivers in several parts.
#[derive(Clone, Copy, PartialEq)]
enum Change {
    /// Moves a job between two lists, between whose keys much other data is written.
    MoveJob,
    /// Adds 2,000 elements to a value of this Redis type.
    Grow(&'static str),
    /// Permutes unique values, transfers money and adds edges, across four shards.
    Graph,
}

/// Where the primary finds the change.
#[derive(Clone, Copy, PartialEq)]
enum Source {
    /// In its recent changes.
    Stream,
    /// By a scan in key order, because a restart has discarded the recent changes.
    Scan,
}

impl Change {
    async fn prepare(self, site: &TestSite, table: &str) -> Result<()> {
        match self {
            Change::MoveJob => site.redis(table).await?.run("RPUSH a-value job").await,
            Change::Grow(kind) => site.redis(table).await?.grow(kind, "a-value", 3, 100).await,
            Change::Graph => {
                site.cypher(table, "CREATE CONSTRAINT seat FOR (a:A) REQUIRE a.seat IS UNIQUE").await?;
                site.cypher(table, "UNWIND range(0, 99) AS n CREATE (:A {n: n, seat: n, money: 100})")
                    .await
                    .map(drop)
            }
        }
    }

    /// Makes the change, and returns the new state.
    async fn make(self, site: &TestSite, table: &str) -> Result<String> {
        match self {
            Change::MoveJob => {
                let redis = site.redis(table).await?;
                redis.run("LMOVE a-value z-value LEFT RIGHT").await?;
                redis.fill("m", 200, 16_000).await?;
            }
            Change::Grow(kind) => site.redis(table).await?.grow(kind, "a-value", 2000, 1200).await?,
            Change::Graph => {
                let pads: Vec<String> = (0..100).map(|_| random_text(24_000)).collect();
                let query = "MATCH (a:A) SET a.seat = 99 - a.n, a.money = 2 * a.n + 1, a.pad = $pads[a.n] \
                             CREATE (a)-[:HAS]->(:B)";
                site.cypher_with(table, query, json!({"pads": pads})).await?;
            }
        }
        self.state(site, table).await
    }

    async fn state(self, site: &TestSite, table: &str) -> Result<String> {
        if self != Change::Graph {
            let redis = site.redis(table).await?;
            return Ok(format!("{:?}", [redis.value("a-value").await?, redis.value("z-value").await?]));
        }
        let accounts = "MATCH (a:A) RETURN count(DISTINCT a.seat), sum(a.money), sum(a.n * a.seat)";
        let edges = "MATCH (:A)-[:HAS]->(b) RETURN b:B, count(*)";
        Ok(format!("{} {}", site.cypher(table, accounts).await?, site.cypher(table, edges).await?))
    }
}

/// Waits until the first part of the change has arrived. Returns the states before and after the change.
async fn begin_catch_up(stage: &Stage<'_>, change: Change, source: Source) -> Result<[String; 2]> {
    let Stage { east, west, table, .. } = *stage;
    stage.link(if change == Change::Graph { 4 } else { 1 }, "").await?;
    change.prepare(east, table).await?;
    let before = change.state(east, table).await?;
    if source == Source::Stream {
        stage.at_east(Event::Restart).await;
    }
    west.pause(table).await?;
    let after = change.make(east, table).await?;
    assert_ne!(before, after);
    if source == Source::Scan {
        stage.at_east(Event::Restart).await;
    }
    stage.at_east(Event::Nothing).await;
    let so_far = west.received_bytes(table).await?;
    west.resume_at(table, "64Ki").await?;
    let poll = Poll::new("the first part of the change").every(std::time::Duration::from_millis(500));
    while west.received_bytes(table).await? < so_far + (64 << 10) {
        poll.pause(&west.link(table).await?["status"]).await?;
    }
    Ok([before, after])
}

async fn is_consistent(stage: &Stage<'_>, change: Change, source: Source) -> Result<()> {
    let Stage { west, table, .. } = *stage;
    let states = begin_catch_up(stage, change, source).await?;
    stage.at_east(Event::Kill).await;
    west.good(&format!("link failover {table} --yes")).await?;
    let found = change.state(west, table).await?;
    assert!(states.contains(&found), "{table} has {found}, but the primary only ever had {states:?}");
    Ok(())
}

/// Kills the primary once the standby has applied a part of the change, and checks that a failover is refused. Returns the
/// state after the change.
async fn tear(stage: &Stage<'_>, change: Change) -> Result<String> {
    let Stage { west, table, .. } = *stage;
    let [_, after] = begin_catch_up(stage, change, Source::Scan).await?;
    let has_more =
        |status: &serde_json::Value| status["peers"][0]["records"].as_u64() > Some(PREPARED_RECORDS_MAX);
    west.await_link(table, "the first records", has_more).await?;
    stage.at_east(Event::Kill).await;
    west.refuses(&format!("link failover {table} --yes"), "--accept-damage").await?;
    let is_reported = |status: &serde_json::Value| {
        status["phase"] == "Interrupted" && status["reason"].to_string().contains("cannot take over")
    };
    assert_eq!(west.await_link(table, "both problems", is_reported).await?["status"]["role"], "Standby");
    Ok(after)
}

async fn is_refused(stage: &Stage<'_>, change: Change) -> Result<()> {
    let Stage { west, table, .. } = *stage;
    let after = tear(stage, change).await?;

    // The refusal has changed nothing, so the catch-up can finish, and then a failover is safe.
    west.resume_at(table, "1Gi").await?;
    stage.at_east(Event::Start).await;
    west.catch_up(table).await?;
    stage.at_east(Event::Kill).await;
    west.good(&format!("link failover {table} --yes")).await?;
    assert_eq!(change.state(west, table).await?, after);
    Ok(())
}

async fn damage_can_be_accepted(stage: &Stage<'_>) -> Result<()> {
    let Stage { west, table, .. } = *stage;
    tear(stage, Change::MoveJob).await?;
    west.good(&format!("link failover {table} --yes --accept-damage")).await?;
    west.good(&format!("kv put --table {table} after failover")).await?;
    stage.return_diverged().await
}

/// On Kubernetes, `force` stays in the TableLink after the refusal.
async fn a_refused_failover_does_not_stay_forced(stage: &Stage<'_>) -> Result<()> {
    let Stage { west, table, .. } = *stage;
    let after = tear(stage, Change::MoveJob).await?;
    let mut spec = west.link(table).await?["spec"].take();
    spec["primary"] = json!({"site": "west", "epoch": 2, "force": true});
    west.apply("TableLink", table, spec).await?;
    west.await_link(table, "the refusal", |status| status["reason"].to_string().contains("was refused"))
        .await?;

    west.resume_at(table, "1Gi").await?;
    stage.at_east(Event::Start).await;
    let link = west.await_link(table, "the switchover", |status| status["role"] == "Primary").await?;
    assert!(link["status"]["failoverWatermarkMs"].is_null(), "the failover was forced: {link}");
    assert_eq!(Change::MoveJob.state(west, table).await?, after);
    Ok(())
}

async fn a_removal_does_not_complete_the_copy(stage: &Stage<'_>) -> Result<()> {
    let Stage { west, table, .. } = *stage;
    tear(stage, Change::MoveJob).await?;
    west.good(&format!("link remove {table}")).await?;
    let poll = Poll::new("the last report of the link process to expire");
    while must(west.admin.linked_table(table).await).is_some_and(|linked| linked.report.is_some()) {
        poll.pause("it is still listed").await?;
    }
    west.refuses(&format!("backup create ./backups --table {table}"), "when its link was removed").await?;
    west.refuses(&format!("link remove {table} --writable"), "may hold parts of values").await?;
    west.good(&format!("link remove {table} --writable --accept-damage")).await?;
    Ok(())
}
