//! Operations that may lose nothing. The clients and the check at the end of the round verify that.

use crate::case::chaos::check::{compare_copy, scan};
use crate::case::chaos::site::Site;
use crate::case::chaos::world::{DATA, LEDGER, World};
use crate::case::chaos::{Result, eventually};
use crate::case::growing::is_at_rest;
use crate::harness::binary;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use serde_json::Value;

/// Returns the shards of a table in key order, unless one of them is changing.
pub async fn settled_shards(site: &Site, table: &str) -> Result<Vec<Value>, String> {
    let shards = site.objects("shards", "", table).await?;
    match shards.iter().find(|shard| !is_at_rest(shard)) {
        Some(shard) => Err(shard.to_string()),
        None if shards.is_empty() => Err("the table has no shards".into()),
        None => Ok(shards),
    }
}

fn shard_id(shard: &Value) -> u64 {
    shard["metadata"]["name"].as_str().and_then(|name| name.parse().ok()).unwrap_or(0)
}

pub fn stores_of(shard: &Value) -> Vec<u64> {
    let replicas = shard["status"]["replicas"].as_array().into_iter().flatten();
    replicas.filter_map(|replica| replica["store"].as_u64()).collect()
}

/// Repeats an order until the number of shards changes, because a fault can make cluster control abandon it.
async fn reshape(
    site: &Site,
    table: &str,
    mut order: impl AsyncFnMut(&[Value]) -> undb_sdk::Result<()>,
) -> Result {
    let mut before = None;
    eventually(&format!("a split or merge of table {table}"), async || {
        let shards = settled_shards(site, table).await?;
        if *before.get_or_insert(shards.len()) != shards.len() {
            return Ok(());
        }
        Err(format!("the last order returned {:?}", order(&shards).await))
    })
    .await
}

async fn split_table(site: &Site, table: &str, rng: &mut StdRng) -> Result {
    reshape(site, table, async |shards| {
        // The shards of the ledger have too few records to have a middle. An order with a key of another shard is refused.
        let key = (table == LEDGER).then(|| format!("split-{}", rng.random::<u32>()).into());
        site.admin.split_shard(shards.choose(rng).map_or(0, shard_id), key).await.map(drop)
    })
    .await
}

pub async fn split(world: &World, site: usize, rng: &mut StdRng) -> Result {
    for table in &world.tables {
        split_table(&world.sites[site], table, rng).await?;
    }
    Ok(())
}

pub async fn merge(world: &World, site: usize, rng: &mut StdRng) -> Result {
    let site = &world.sites[site];
    for table in &world.tables {
        // The halves of a split are small and on the same stores, so at least they can be merged.
        split_table(site, table, rng).await?;
        reshape(site, table, async |shards| {
            site.admin.merge_shard(shards[1..].choose(rng).map_or(0, shard_id)).await
        })
        .await?;
    }
    Ok(())
}

pub async fn move_replica(world: &World, site: usize, rng: &mut StdRng) -> Result {
    for table in world.tables.iter().filter(|table| [DATA, LEDGER].contains(table)) {
        move_replica_of(&world.sites[site], table, rng).await?;
    }
    Ok(())
}

async fn move_replica_of(site: &Site, table: &str, rng: &mut StdRng) -> Result {
    let (nth, mut target) = (rng.random_range(0..1000), None);
    eventually("a replica to move", async || {
        let shards = settled_shards(site, table).await?;
        let shard = &shards[nth % shards.len()];
        let used = stores_of(shard);
        if target.is_some_and(|store| used.contains(&store)) {
            return Ok(());
        }
        target = site
            .processes("store")
            .iter()
            .filter_map(|name| site.store_id(name))
            .filter(|id| !used.contains(id))
            .choose(rng);
        let (from, to) = used.choose(rng).zip(target).ok_or("no store is free")?;
        Err(format!(
            "the last order returned {:?}",
            site.admin.move_replica(shard_id(shard), *from, to).await
        ))
    })
    .await
}

pub async fn switchover(world: &World, to: usize) -> Result {
    world.sites[world.primary.get()].run(&format!("link switch --all --to {}", world.sites[to].name)).await?;
    world.primary.set(to);
    Ok(())
}

/// `link verify` may fail under load and faults. If it succeeds, the site must have all earlier writes.
pub async fn verify(world: &World, site: usize) -> Result {
    let primary = world.primary.get();
    let command = format!("link verify {DATA} --with {}", world.sites[primary].name);
    let before = scan(world, primary, DATA).await?;
    let output = world.sites[site].attempt(&command).await?;
    if output.code == 0 {
        let (copy, after) = (scan(world, site, DATA).await?, scan(world, primary, DATA).await?);
        return compare_copy(&output.text, &before, &copy, &after);
    }
    let _paused = world.load.pause(|_| true).await;
    eventually("an idle table to be verified", async || world.sites[site].run(&command).await).await
}

/// Restarts one process after the other with the new binary.
pub async fn upgrade(world: &World, number: usize) -> Result {
    let (site, program) = (&world.sites[number], binary()?);
    // The proxies of the other sites go first, because they must read the formats of this site's new level.
    for other in world.others(number) {
        upgrade_process(&world.sites[other], "proxy").await?;
    }
    let roles = ["meta", "control", "router", "access", "store", "spare", "link", "proxy", "graph"];
    for name in roles.map(|role| site.processes(role)).concat() {
        upgrade_process(site, &name).await?;
    }
    site.program.replace(program);
    Ok(())
}

async fn upgrade_process(site: &Site, name: &str) -> Result {
    let ready = async || {
        let process = site.process(name).await;
        if process.is_ready().await { Ok(process) } else { Err("it is not ready") }
    };
    let mut process = eventually(&format!("{name} before its upgrade"), &ready).await?;
    process.stop().await?;
    process.start_as(&binary()?, site.env(name)?)?;
    drop(process);
    eventually(&format!("{name} after its upgrade"), &ready).await.map(drop)
}
