//! When the old primary of an active link returns, only its plain puts are merged.

use super::{Event, Scenario, Stage};
use crate::harness::Result;
use serde_json::json;
use std::collections::BTreeSet;

pub const SCENARIOS: &[Scenario] = &[
    ("active-puts", |stage| Box::pin(plain_puts_are_merged(stage))),
    ("active-list", |stage| Box::pin(a_value_is_not_merged(stage, "list", "LPOP jobs"))),
    ("active-hash", |stage| Box::pin(a_value_is_not_merged(stage, "hash", "HSET jobs lost 1"))),
    ("active-deleted", |stage| Box::pin(a_value_is_not_merged(stage, "zset", "DEL jobs"))),
    ("active-counter", |stage| Box::pin(increments_at_both_sites_are_not_merged(stage))),
    ("active-graph", |stage| Box::pin(a_constraint_still_holds(stage))),
];

async fn plain_puts_are_merged(stage: &Stage<'_>) -> Result<()> {
    let Stage { east, west, table, .. } = *stage;
    stage.link(1, "--active").await?;
    let (old, new) = (east.redis(table).await?, west.redis(table).await?);
    old.run("RPUSH replicated job").await?;
    west.pause(table).await?;
    for key in ["outstanding", "both"] {
        east.good(&format!("kv put --table {table} {key} east")).await?;
    }
    old.run("INCR only-at-east").await?;
    stage.fail_over().await?;
    new.run("SET both west").await?;
    new.run("RPUSH replicated another").await?;

    stage.at_east(Event::Start).await;
    west.catch_up(table).await?;
    east.expect_copy_of(table, west).await?;
    assert_eq!(new.query::<Vec<String>>("MGET outstanding both only-at-east").await?, ["east", "west", "1"]);
    assert_eq!(east.link(table).await?["status"]["role"], "Secondary");
    Ok(())
}

async fn a_value_is_not_merged(stage: &Stage<'_>, kind: &str, lost_command: &str) -> Result<()> {
    let Stage { east, west, table, .. } = *stage;
    stage.link(1, "--active").await?;
    let (old, new) = (east.redis(table).await?, west.redis(table).await?);
    old.grow(kind, "jobs", 500, 100).await?;
    west.pause(table).await?;
    old.run(lost_command).await?;
    stage.fail_over().await?;
    new.grow(kind, "jobs", 1, 100).await?;
    let expected = new.values("*").await?;

    stage.return_diverged().await?;
    assert_eq!(east.repair(table, west).await?, BTreeSet::from(["jobs".into()]));
    west.catch_up(table).await?;
    new.expect_values("after the old primary has rejoined", &expected).await?;
    east.expect_copy_of(table, west).await
}

async fn a_constraint_still_holds(stage: &Stage<'_>) -> Result<()> {
    let Stage { east, west, table, .. } = *stage;
    let merge = "MERGE (:Person {email: 'same'})";
    stage.link(4, "--active").await?;
    east.cypher(table, "CREATE CONSTRAINT email FOR (p:Person) REQUIRE p.email IS UNIQUE").await?;
    east.cypher(table, "CREATE (:Person {email: 'first'})").await?;
    west.pause(table).await?;
    east.cypher(table, merge).await?;
    stage.fail_over().await?;
    west.cypher(table, merge).await?;

    stage.return_diverged().await?;
    east.repair(table, west).await?;
    west.catch_up(table).await?;
    let emails = west.cypher(table, "MATCH (p:Person) RETURN p.email ORDER BY p.email").await?;
    assert_eq!(emails, json!([["first"], ["same"]]));
    Ok(())
}

async fn increments_at_both_sites_are_not_merged(stage: &Stage<'_>) -> Result<()> {
    let Stage { east, west, table, .. } = *stage;
    stage.link(1, "--active").await?;
    let (old, new) = (east.redis(table).await?, west.redis(table).await?);
    old.run("INCR stock").await?;
    west.pause(table).await?;
    old.run("INCRBY stock 10").await?;
    stage.fail_over().await?;
    new.run("INCRBY stock 100").await?;

    stage.return_diverged().await?;
    east.await_link(table, "the reason", |status| status["reason"].to_string().contains("the same counter"))
        .await?;
    assert_eq!(east.repair(table, west).await?, BTreeSet::from(["stock".into()]));
    west.refuses(&format!("link replay {table} {table}.jsonl"), "stock\tskipped").await?;
    assert_eq!(new.query::<u64>("GET stock").await?, 101);
    Ok(())
}
