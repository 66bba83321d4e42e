//! Verify, repair, backups, clients and the status notice differences that versions and cursors do not show.

use super::{Scenario, Stage};
use crate::harness::{Result, must, unused_address};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;
use undb_proto::v1::{self, LinkStage, change_link_request::Change};
use undb_sdk::{Client, Options, ScanOptions};
use undb_types::{Replication, encode_key, first_stamp_at, stamp_time_ms};

pub const SCENARIOS: &[Scenario] = &[
    ("equal-versions", |stage| Box::pin(equal_versions_are_not_equal_values(stage))),
    ("hot-keys", |stage| Box::pin(changing_keys_are_not_called_equal(stage))),
    ("restored", |stage| Box::pin(a_standby_follows_a_restored_primary(stage))),
    ("half-repaired", |stage| Box::pin(a_removal_does_not_end_a_repair(stage))),
    ("two-primaries", |stage| Box::pin(a_new_client_asks_the_other_site_first(stage, ""))),
    ("two-active-primaries", |stage| Box::pin(a_new_client_asks_the_other_site_first(stage, "--active"))),
    ("skewed-graph", |stage| Box::pin(a_graph_write_follows_what_it_has_read(stage))),
];

/// Before a table is tracked, its versions are log indexes, which two sites can share by chance.
async fn equal_versions_are_not_equal_values(stage: &Stage<'_>) -> Result<()> {
    let Stage { east, west, table, .. } = *stage;
    let sites = json!([
        {"name": "east", "id": 1, "endpoint": east.link_address},
        {"name": "west", "id": 2, "endpoint": west.link_address},
    ]);
    for site in [east, west] {
        site.table(table, json!({"replication": {"factor": 1}})).await?;
        site.good(&format!("kv put --table {table} price {}", site.name)).await?;
        site.table(table, json!({"replication": {"factor": 1}, "changes": {}})).await?;
        let spec = json!({"table": table, "site": site.name, "primary": {"site": "east", "epoch": 1}, "sites": sites});
        site.apply("TableLink", table, spec).await?;
    }
    west.await_link(table, "the advice to repair", |status| status["reason"].to_string().contains("repair"))
        .await?;
    west.refuses(&format!("link verify {table}"), "").await?;
    assert_eq!(west.repair(table, east).await?, BTreeSet::from(["price".into()]));
    assert!(west.saved(table)?.iter().any(|line| line["value"] == "west"));
    assert_eq!(west.good(&format!("kv get --table {table} price --stale-ms any")).await?.trim(), "east");
    west.expect_copy_of(table, east).await
}

async fn changing_keys_are_not_called_equal(stage: &Stage<'_>) -> Result<()> {
    let Stage { east, west, table, .. } = *stage;
    stage.link(1, "").await?;
    west.pause(table).await?;
    let (redis, verify) = (east.redis(table).await?, format!("link verify {table}"));
    redis.fill("hot", 20, 8).await?;
    let keep_writing = async {
        loop {
            if let Err(error) = redis.fill("hot", 20, 8).await {
                return error;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    let verify_at_both = futures::future::try_join(east.refuses(&verify, ""), west.refuses(&verify, ""));
    tokio::select! {
        error = keep_writing => return Err(error),
        refused = verify_at_both => refused?,
    };
    west.good(&format!("link resume {table}")).await?;
    west.expect_copy_of(table, east).await
}

async fn a_standby_follows_a_restored_primary(stage: &Stage<'_>) -> Result<()> {
    let Stage { east, west, table, .. } = *stage;
    stage.link(1, "").await?;
    east.good(&format!("kv put --table {table} k good")).await?;
    east.good(&format!("backup create ./backups --table {table}")).await?;
    east.redis(table).await?.run("MSET k bad extra bad").await?;
    west.catch_up(table).await?;
    let spec = east.link(table).await?["spec"].take();
    east.good(&format!("delete table {table}")).await?;
    east.good(&format!("restore ./backups latest --table {table}")).await?;
    // An outdated manifest must not lead to the advice to discard the restored table.
    let mut outdated = spec.clone();
    outdated["primary"]["site"] = "west".into();
    east.apply("TableLink", table, outdated).await?;
    east.await_link(table, "the current primary", |status| {
        status["reason"].to_string().contains("site east in epoch 1")
    })
    .await?;
    east.apply("TableLink", table, spec).await?;

    west.await_link(table, "the advice to repair", |status| status["reason"].to_string().contains("repair"))
        .await?;
    west.await_problem(table).await?;
    west.repair(table, east).await?;
    east.repeat(&format!("kv put --table {table} later good")).await?;
    west.expect_copy_of(table, east).await?;
    assert_eq!(
        west.good(&format!("kv scan --table {table} --stale-ms any")).await?,
        "k\tgood\nlater\tgood\n"
    );
    east.await_phase(table, "Replicating").await
}

async fn a_removal_does_not_end_a_repair(stage: &Stage<'_>) -> Result<()> {
    let Stage { east, west, table, .. } = *stage;
    stage.link(1, "").await?;
    east.good(&format!("kv put --table {table} k v")).await?;
    west.catch_up(table).await?;
    // This is the first step of a repair, which is then interrupted.
    let linked = must(west.admin.linked_table(table).await).expect("a link");
    let (fence, change) =
        (linked.link.expect("a link").fence, Some(Change::Enter(LinkStage::Repairing.into())));
    must(west.admin.change_link(v1::ChangeLinkRequest { table_id: linked.table_id, fence, change }).await);
    west.good(&format!("link remove {table}")).await?;
    west.refuses(&format!("backup create ./repairs --table {table}"), "when its link was removed")
        .await
        .map(drop)
}

/// The old primary cannot hear of the failover, but the client can reach both sites.
async fn a_new_client_asks_the_other_site_first(stage: &Stage<'_>, flags: &str) -> Result<()> {
    let Stage { east, west, table, .. } = *stage;
    stage.link(1, flags).await?;
    east.good(&format!("kv put --table {table} k old")).await?;
    west.catch_up(table).await?;
    for (site, other) in [(east, 1), (west, 0)] {
        let mut spec = site.link(table).await?["spec"].take();
        spec["sites"][other]["endpoint"] = unused_address()?.into();
        site.apply("TableLink", table, spec).await?;
        site.await_phase(table, "Interrupted").await?;
    }
    west.good(&format!("link failover {table} --yes")).await?;
    west.good(&format!("kv put --table {table} k new")).await?;
    assert_eq!(east.link(table).await?["status"]["role"], "Primary");

    // On a busy machine, the other site may need longer than a client waits for it.
    for _ in 0..5 {
        let client = must(Client::connect(Options::new([&east.api]).site(Options::new([&west.api]))).await);
        if must(must(client.table(table).await).get("k").await).is_some_and(|record| record.value == "new") {
            return Ok(());
        }
    }
    panic!("the first read of every new client was served by the old primary");
}

/// A link cuts a graph at one time, so a shard whose clock is ahead must not reverse the order of dependent writes.
async fn a_graph_write_follows_what_it_has_read(stage: &Stage<'_>) -> Result<()> {
    let Stage { east, table, .. } = *stage;
    stage.link(4, "").await?;
    east.cypher(table, "UNWIND range(1, 40) AS n CREATE (:A {n: n})").await?;
    let handle = must(must(Client::connect(Options::new([&east.api])).await).table(table).await);
    let versions = async || {
        let (mut scan, mut versions) = (must(handle.scan(ScanOptions::all())), BTreeSet::new());
        while let Some((_, record)) = must(scan.next().await) {
            versions.insert(record.version);
        }
        versions
    };
    let before = versions().await;

    // A tombstone from a site with a fast clock moves the clock of one shard, as far as other shards may follow it.
    let ahead_ms = undb_runtime::Clock::real().now_ms() + undb_types::SHARD_AHEAD_MS_MAX - 1_000;
    let tombstone = v1::SiteRecord {
        key: encode_key(handle.partitioning(), b"unrelated", b""),
        version: first_stamp_at(ahead_ms) | 2,
        presence: v1::site_record::Presence::Deleted.into(),
        ..Default::default()
    };
    let fence =
        must(east.admin.linked_table(table).await).and_then(|linked| linked.link).expect("a link").fence;
    must(handle.replicate(&[tombstone], fence, Replication::Follow).await);

    east.cypher(table, "MATCH (a:A) SET a.n = a.n + 1").await?;
    let written: Vec<u64> =
        versions().await.difference(&before).map(|version| stamp_time_ms(*version)).collect();
    assert!(
        !written.is_empty() && written.iter().all(|ms| *ms >= ahead_ms),
        "{written:?} must follow {ahead_ms}"
    );
    Ok(())
}
