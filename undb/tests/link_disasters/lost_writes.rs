//! After a failover, a repair saves exactly the writes that the standby lacked, and a replay restores them.

use super::{Scenario, Stage};
use crate::harness::{REDIS_TYPES, Result, http};
use std::collections::BTreeSet;

pub const SCENARIOS: &[Scenario] = &[
    ("one-lost", |stage| Box::pin(only_the_lost_write_is_marked(stage))),
    ("small-values", |stage| Box::pin(whole_values_are_replayed(stage, 3))),
    ("large-values", |stage| Box::pin(whole_values_are_replayed(stage, 150))),
    ("typed-values", |stage| Box::pin(types_tags_and_ttls_are_replayed(stage))),
    ("conflicts", |stage| Box::pin(newer_changes_are_kept(stage))),
    ("people", |stage| Box::pin(a_graph_is_not_replayed(stage))),
];

const EXIT_SKIPPED: i32 = 10;
/// With this size, a large value has several pages.
const ELEMENT_BYTES: usize = 200;

async fn replay(stage: &Stage<'_>, flags: &str, exit_code: i32) -> Result<()> {
    let ran = stage.west.run(&format!("link replay {0} {0}.jsonl {flags}", stage.table)).await?;
    assert_eq!(ran.code, exit_code, "replay of {} {flags}: {ran}", stage.table);
    Ok(())
}

async fn only_the_lost_write_is_marked(stage: &Stage<'_>) -> Result<()> {
    let Stage { east, west, table, .. } = *stage;
    stage.link(4, "").await?;
    let (old, new) = (east.redis(table).await?, west.redis(table).await?);
    old.fill("k", 100, 8).await?;
    old.repeat(&["SET deleted-later 1", "SET recreated 1", "DEL recreated"].map(String::from)).await?;
    west.pause(table).await?;
    old.run("SET lost 1").await?;
    let mut expected = old.values("lost").await?;

    stage.fail_over().await?;
    new.fill("k", 100, 8).await?;
    new.repeat(&["DEL deleted-later", "SET recreated 2", "SET added 2"].map(String::from)).await?;
    expected.extend(new.values("*").await?);

    stage.return_diverged().await?;
    assert_eq!(east.repair(table, west).await?, BTreeSet::from(["lost".into()]));
    for flags in ["", "--overwrite"] {
        replay(stage, flags, 0).await?;
        new.expect_values("after the replay", &expected).await?;
    }
    east.expect_copy_of(table, west).await
}

/// A lost change to a large value touches few of its records, but the replay needs all of them.
async fn whole_values_are_replayed(stage: &Stage<'_>, elements: usize) -> Result<()> {
    let Stage { east, west, table, .. } = *stage;
    stage.link(2, "").await?;
    let (old, new) = (east.redis(table).await?, west.redis(table).await?);
    for kind in REDIS_TYPES {
        for fate in ["grown", "deleted", "retyped", "expiring"] {
            old.grow(kind, &format!("{kind}-{fate}"), elements, ELEMENT_BYTES).await?;
        }
    }
    old.run("HSET hash-grown removed 1").await?;
    let replicated = old.values("*").await?;
    west.pause(table).await?;
    for (kind, other_kind) in REDIS_TYPES.into_iter().zip(REDIS_TYPES.into_iter().rev()) {
        old.grow(kind, &format!("{kind}-created"), elements, ELEMENT_BYTES).await?;
        old.grow(kind, &format!("{kind}-grown"), 1, ELEMENT_BYTES).await?;
        old.run(&format!("DEL {kind}-deleted {kind}-retyped")).await?;
        old.grow(other_kind, &format!("{kind}-retyped"), 2, ELEMENT_BYTES).await?;
        old.run(&format!("EXPIRE {kind}-expiring 100000")).await?;
    }
    old.run("HDEL hash-grown removed").await?;
    let expected = old.values("*").await?;

    stage.fail_over().await?;
    stage.return_diverged().await?;
    let changed = replicated.keys().chain(expected.keys()).cloned().collect();
    assert_eq!(east.repair(table, west).await?, changed);
    replay(stage, "--dry-run", 0).await?;
    new.expect_values("after the dry run", &replicated).await?;
    for when in ["after the replay", "after the second replay"] {
        replay(stage, "", 0).await?;
        new.expect_values(when, &expected).await?;
    }
    Ok(())
}

async fn types_tags_and_ttls_are_replayed(stage: &Stage<'_>) -> Result<()> {
    let Stage { east, west, table, .. } = *stage;
    stage.link(4, "").await?;
    let (old, new) = (east.redis(table).await?, west.redis(table).await?);
    old.repeat(&["SET persisted 1 EX 100000", "SET {a}:sibling 1", "HSET user name old"].map(String::from))
        .await?;
    west.pause(table).await?;
    http(&east.http, &format!("PUT /v1/tables/{table}/kv/order"), r#"{"total": 5}"#).await?;
    for line in [
        "SET {a}:b 1",
        "RPUSH {a}:list x y",
        "SET session 1 EX 100000",
        "PERSIST persisted",
        "INCR n",
        "HSET user name new",
    ] {
        old.run(line).await?;
    }
    let kind_at = async |site: &super::TestSite| -> Result<serde_json::Value> {
        let line = site.good(&format!("kv scan --table {table} --key order --json")).await?;
        Ok(serde_json::from_str::<serde_json::Value>(&line).expect("one record")["kind"].take())
    };
    let (mut expected, kind) = (old.values("*").await?, kind_at(east).await?);
    assert!(kind.as_u64() > Some(0), "a JSON value has its own kind, not {kind}");

    stage.fail_over().await?;
    // Keys with the same hash tag share a hash key, but are separate values.
    new.run("SET {a}:sibling 2").await?;
    expected.extend(new.values("*sibling").await?);
    stage.return_diverged().await?;
    east.repair(table, west).await?;
    replay(stage, "", 0).await?;
    assert_eq!(kind_at(west).await?, kind);
    new.expect_values("after the replay", &expected).await
}

async fn newer_changes_are_kept(stage: &Stage<'_>) -> Result<()> {
    let Stage { east, west, table, .. } = *stage;
    // Each row has a replicated command, a lost one, and one that runs after the failover.
    let histories = [
        ["SET changed 1", "SET changed lost", "SET changed newer"],
        ["SET deleted 1", "SET deleted lost", "DEL deleted"],
        ["SET revived 1", "DEL revived", "SET revived newer"],
        ["PING", "SET created lost", "SET created newer"],
        ["PING", "SET transient lost", "SET transient newer"],
        ["PING", "PING", "DEL transient"],
        ["PING", "SET revoked lost", "DEL revoked"],
        ["HSET hash a 1 b 1", "HSET hash a lost", "HSET hash b newer"],
        ["HSET shrunk a 1 b 1", "HSET shrunk a lost", "HDEL shrunk b"],
        ["RPUSH list 1", "RPUSH list lost", "RPUSH list newer"],
        ["SADD set 1", "SADD set lost", "DEL set"],
        ["SET late 1", "SET late lost", "PING"],
        ["SET late-deleted 1", "SET late-deleted lost", "PING"],
        ["SET undisputed 1", "SET undisputed lost", "PING"],
    ];
    let column = |index: usize| histories.map(|row| row[index].to_owned());
    stage.link(1, "").await?;
    let (old, new) = (east.redis(table).await?, west.redis(table).await?);
    old.transaction(&column(0)).await?;
    west.pause(table).await?;
    old.transaction(&column(1)).await?;
    let lost = old.values("*").await?;

    stage.fail_over().await?;
    for line in column(2) {
        new.run(&line).await?;
    }
    stage.return_diverged().await?;
    east.repair(table, west).await?;
    new.repeat(&["SET late newer", "DEL late-deleted"].map(String::from)).await?;
    let mut expected = new.values("*").await?;
    // One transaction has made all lost writes.
    replay(stage, "", EXIT_SKIPPED).await?;
    new.expect_values("after the replay of whole transactions", &expected).await?;
    expected.insert("undisputed".into(), lost["undisputed"].clone());
    replay(stage, "--accept-damage", EXIT_SKIPPED).await?;
    new.expect_values("after the replay", &expected).await?;

    // The skipped values can be read in another table, in order to merge them by hand.
    west.table("scratch", serde_json::json!({"replication": {"factor": 1}})).await?;
    replay(stage, "--into scratch", 0).await?;
    west.redis("scratch").await?.expect_values("in another table", &lost).await?;
    new.expect_values("after the replay into another table", &expected).await?;

    new.run("DEL undisputed").await?;
    expected.remove("undisputed");
    replay(stage, "--accept-damage", EXIT_SKIPPED).await?;
    new.expect_values("after the second replay", &expected).await?;
    replay(stage, "--overwrite", 0).await?;
    new.expect_values("after --overwrite", &lost).await
}

async fn a_graph_is_not_replayed(stage: &Stage<'_>) -> Result<()> {
    let Stage { east, west, table, .. } = *stage;
    stage.link(2, "").await?;
    east.cypher(table, "CREATE (:Person {name: 'replicated'})").await?;
    west.pause(table).await?;
    east.cypher(table, "CREATE (:Person {name: 'lost'})").await?;
    stage.fail_over().await?;
    stage.return_diverged().await?;
    assert!(!east.repair(table, west).await?.is_empty());
    west.refuses(&format!("link replay {table} {table}.jsonl --overwrite"), "graph").await?;
    assert_eq!(
        west.cypher(table, "MATCH (p:Person) RETURN p.name").await?,
        serde_json::json!([["replicated"]])
    );
    Ok(())
}
