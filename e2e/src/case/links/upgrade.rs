//! Links that the last release created keep working while their sites are upgraded at different times.

use super::conversion::OldHashes;
use super::{EAST, SitePair, WEST, kill_site};
use crate::case::upgrade::before;
use crate::case::{Failure, Run, say};
use crate::harness::{Env, LATEST_RELEASE, Poll, REDIS_TYPES, Result, Site, binary, ensure};
use serde_json::json;
use std::collections::BTreeSet;

const CASE: &str = "link-upgrade";
/// This link is switched over and back at every stage.
const STANDBY: &str = "orders";
const ACTIVE: &str = "carts";
/// This link is paused from before the first upgrade until after the second, so it resumes from the release's cursor.
const PAUSED: &str = "archive";
/// This link fails over while the sites run different versions.
const MIXED: &str = "sessions";

/// Upgrades the primary first, and then, with new sites, the standby first. It takes a fixed time.
pub async fn run(_: Run) -> Result<String, Failure> {
    let old = before::program(LATEST_RELEASE)?;
    for order in [[EAST, WEST], [WEST, EAST]] {
        let mut pair = SitePair::start(Some(&old), None).await?;
        let result = upgrade_in_order(&mut pair, order).await;
        pair.end(CASE, result)?;
    }
    Ok(format!(
        "five links were upgraded to level {} in both orders, and the sites stayed equal",
        undb_types::LEVEL
    ))
}

async fn upgrade_in_order(pair: &mut SitePair, [first, second]: [usize; 2]) -> Result<()> {
    let [east, west] = &pair.sites;
    for (table, flags) in [(STANDBY, ""), (ACTIVE, "--active"), (PAUSED, ""), (MIXED, "")] {
        east.table(table, json!({"partitioning": {"type": "hash", "shards": 2}})).await?;
        write(east, table).await?;
        east.repeat(&format!("link add {table} --to {} {flags}", west.api)).await?;
    }
    west.pause(PAUSED).await?;
    write(east, PAUSED).await?;
    let old_hashes = OldHashes::write(&pair.sites).await?;

    // The other site's proxy goes first, because it must read the formats of the new level.
    let proxy = pair.clusters[second].process("proxy")?;
    proxy.stop().await?;
    proxy.start_as(&binary()?, Env::new())?;
    proxy.wait_ready().await?;

    upgrade(pair, first).await?;
    exercise(&pair.sites).await?;
    let lost = lose_a_write(pair, MIXED).await?;
    ensure!(lost.contains("lost"), "between different versions, the repair marked only {lost:?}");

    OldHashes::expect_unconverted(&pair.sites[EAST]).await?;

    upgrade(pair, second).await?;
    say(CASE, "failing over during a conversion");
    old_hashes.fail_over(pair).await?;
    exercise(&pair.sites).await?;
    let [east, west] = &pair.sites;
    west.good(&format!("link resume {PAUSED}")).await?;
    west.expect_copy_of(PAUSED, east).await?;
    write(west, MIXED).await?;
    east.expect_copy_of(MIXED, west).await?;

    let lost = lose_a_write(pair, PAUSED).await?;
    ensure!(lost == BTreeSet::from(["lost".into()]), "one write was lost, but the repair marked {lost:?}");
    let west = &pair.sites[WEST];
    west.good(&format!("link replay {PAUSED} {PAUSED}.jsonl")).await?;
    west.good(&format!("kv get --table {PAUSED} lost")).await.map(drop)
}

/// Overwrites, adds and deletes strings, and extends a value of every type.
async fn write(site: &Site, table: &str) -> Result<()> {
    let redis = site.redis(table).await?;
    redis.fill("k", 20, 8).await?;
    let round: u32 = redis.query("INCR round").await?;
    redis.repeat(&[format!("SET round{round} 1"), format!("DEL round{}", round - 1)]).await?;
    for kind in REDIS_TYPES {
        redis.grow(kind, kind, 50, 200).await?;
    }
    Ok(())
}

/// Restarts the processes of one site with this version, with writes in between, and waits for the new cluster level.
async fn upgrade(SitePair { clusters, sites }: &mut SitePair, site: usize) -> Result<()> {
    say(CASE, format_args!("upgrading {}", sites[site].name));
    for process in clusters[site].processes() {
        process.stop().await?;
        process.start_as(&binary()?, Env::new())?;
        process.wait_ready().await?;
        let prefix = format!("{}-{}-", sites[site].name, process.name);
        sites[EAST].redis(STANDBY).await?.fill(&prefix, 3, 8).await?;
        sites[WEST].redis(ACTIVE).await?.fill(&prefix, 3, 8).await?;
    }
    sites[site].program = binary()?;
    let has_risen = async || {
        let status = sites[site].admin.status().await.map_err(|error| error.to_string())?;
        if status.level == undb_types::LEVEL { Ok(()) } else { Err(status.level_holders.join("; ")) }
    };
    Ok(Poll::new("the new cluster level").run(has_risen).await?)
}

/// Replicates and switches over in both directions and both modes.
async fn exercise([east, west]: &[Site; 2]) -> Result<()> {
    let there_and_back = async |table: &str| {
        for (primary, other) in [(east, west), (west, east)] {
            if table == ACTIVE {
                other.redis(table).await?.fill(other.name, 10, 8).await?;
                primary.catch_up(table).await?;
            }
            write(primary, table).await?;
            let expected = primary.redis(table).await?.values("*").await?;
            primary.good(&format!("link switch {table} --to {} --wait 120", other.name)).await?;
            other.await_phase(table, "Replicating").await?;
            other.redis(table).await?.expect_values("after a switchover", &expected).await?;
            primary.expect_copy_of(table, other).await?;
        }
        Ok(())
    };
    tokio::try_join!(there_and_back(STANDBY), there_and_back(ACTIVE)).map(drop)
}

/// Fails a table over to west without east's last write, and repairs east. Returns the keys that are marked as lost.
async fn lose_a_write(SitePair { clusters, sites }: &mut SitePair, table: &str) -> Result<BTreeSet<String>> {
    say(CASE, format_args!("failing over {table}"));
    let [east, west] = &*sites;
    let replicated = east.redis(table).await?.values("*").await?;
    west.pause(table).await?;
    east.good(&format!("kv put --table {table} lost 1")).await?;
    kill_site(&mut clusters[EAST]);
    west.good(&format!("link resume {table}")).await?;
    west.good(&format!("link failover {table} --yes")).await?;
    west.redis(table).await?.expect_values("after the failover", &replicated).await?;
    write(west, table).await?;
    clusters[EAST].wait_ready().await?;
    east.await_phase(table, "NeedsRepair").await?;
    let lost = east.repair(table, west).await?;
    east.expect_copy_of(table, west).await?;
    Ok(lost)
}
