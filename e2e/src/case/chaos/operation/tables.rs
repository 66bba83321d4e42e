//! Operations on whole tables: moves to another StoreCluster, and deleting and recreating a table.

use super::planned::{settled_shards, stores_of};
use crate::case::chaos::plan::Round;
use crate::case::chaos::site::{EXIT_NOT_FOUND, SPARE_STORE_CLUSTER, STORE_CLUSTER, Site, manifest};
use crate::case::chaos::world::World;
use crate::case::chaos::{Result, ensure, eventually};
use futures::future::try_join_all;
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::json;
use std::time::Duration;
use undb_sdk::{Client, Commit, Expect, LockOptions, Mutation, Span, Table};

const LIVES: u64 = 3;
const LOCK_TTL: Duration = Duration::from_secs(5);

/// Moves every table to the spare stores, which have another engine, and back.
pub async fn move_tables(world: &World, round: &Round) -> Result {
    let site = &world.sites[round.site];
    for (to, prefix) in [(SPARE_STORE_CLUSTER, "spare"), (STORE_CLUSTER, "store")] {
        let moves = world.tables.iter().map(|table| move_table(site, table, to, prefix, round.number));
        try_join_all(moves).await?;
        world.journal.note(format_args!("the tables are in StoreCluster {to}"));
    }
    Ok(())
}

/// The names of the destination's processes begin with `prefix`.
async fn move_table(site: &Site, table: &str, to: &str, prefix: &str, round: usize) -> Result {
    let name = format!("{table}-to-{to}-{round}");
    let migration = manifest("TableMigration", &name, json!({"table": table, "to": to}));
    eventually("the start of a move", async || site.admin.apply(&migration, false).await).await?;
    eventually(&format!("table {table} to move to {to}"), async || {
        let status = site.objects("migrations", &name, "").await?.pop().unwrap_or_default()["status"].take();
        if status["phase"] != "Done" {
            return Err(status.to_string());
        }
        let ids: Vec<u64> = site.processes(prefix).iter().filter_map(|name| site.store_id(name)).collect();
        let shards = settled_shards(site, table).await?;
        let left = shards.iter().find(|shard| stores_of(shard).iter().any(|id| !ids.contains(id)));
        left.map_or(Ok(()), |shard| Err(format!("the move is done, but a shard has not arrived: {shard}")))
    })
    .await
}

/// Creates and deletes a table several times under one name. Each time, the table must be empty, its fencing tokens must be greater
/// than before, and no old version may match. A commit whose home is in that table must survive in another table.
pub async fn recreate(world: &World, round: &Round, rng: &mut StdRng) -> Result {
    let site = &world.sites[round.site];
    let [name, other] = ["recreated", "survivor"].map(|name| format!("{name}-{}", round.number));
    let (mut last_token, mut versions) = (0, Vec::new());
    for life in 1..=LIVES {
        // The first table is created first, so that it is the home of a commit by both its ID and its name.
        create(world, round.site, &name).await?;
        create(world, round.site, &other).await?;
        let [table, survivor] = open(site, [&name, &other]).await?;
        let count = eventually("a scan of the new table", async || table.count(Span::All).await).await?;
        ensure(count == 0, || format!("table {name} has {count} records when it is created"))?;

        let version =
            eventually("a write", async || table.put("record", life.to_string()).await).await?.version;
        for old in &versions {
            let swap = async || table.compare_and_set("record", Expect::Version(*old), "stale").await;
            ensure(!eventually("a conditional write", swap).await?.is_applied(), || {
                format!("version {old} of an earlier table {name} matches a record of the new table")
            })?;
        }
        versions.push(version);
        for _ in 0..2 {
            let lock =
                eventually("a lock", async || table.lock("lock", LockOptions::new().ttl(LOCK_TTL)).await)
                    .await?;
            ensure(lock.token() > last_token, || {
                format!("table {name} gives the fencing token {} after {last_token}", lock.token())
            })?;
            last_token = lock.token();
        }

        let key = format!("life-{life}");
        let write = |commit: Commit, table| commit.write(table, Mutation::put(&key, "committed"));
        let commit = async || [&table, &survivor].into_iter().fold(Commit::new(), write).run().await;
        while !eventually("a commit across tables", &commit).await?.is_committed() {}
        delete(site, &name, rng.random()).await?;
        let record = eventually("a read of the other table", async || survivor.get(&key).await).await?;
        ensure(record.is_some(), || {
            format!("deleting table {name} has discarded a commit in table {other}")
        })?;
    }
    delete(site, &other, true).await?;
    undelete_older_table(world, round).await
}

/// Undeletes a table after a newer one has had its name. A client that has used the newer table must find the older one.
async fn undelete_older_table(world: &World, round: &Round) -> Result {
    let (site, name) = (&world.sites[round.site], format!("undeleted-{}", round.number));
    let client = eventually("a client", async || Client::connect(site.options.clone()).await).await?;
    for (value, purges) in [("older", false), ("newer", true)] {
        create(world, round.site, &name).await?;
        eventually("a write", async || client.table(&name).await?.put("record", value).await).await?;
        delete(site, &name, purges).await?;
    }
    eventually("the undeletion", async || site.admin.undelete(&name).await).await?;
    let read = async || client.table(&name).await?.get("record").await;
    let record = eventually("a read of the undeleted table", read).await?;
    ensure(record.as_ref().is_some_and(|record| record.value == "older"), || {
        format!("the undeleted table {name} has the record {record:?}")
    })?;
    delete(site, &name, true).await
}

pub(super) fn table_manifest(world: &World, site: usize, name: &str) -> String {
    let spec = json!({
        "storeCluster": STORE_CLUSTER, "replication": {"factor": world.plan.sites[site].factor},
        "partitioning": {"type": "hash", "shards": 2},
    });
    manifest("Table", name, spec)
}

async fn create(world: &World, site: usize, name: &str) -> Result {
    let object = table_manifest(world, site, name);
    eventually("a new table", async || world.sites[site].admin.apply(&object, false).await).await.map(drop)
}

/// Opens tables with a new client, which has no route of an earlier table.
pub(super) async fn open(site: &Site, names: [&str; 2]) -> Result<[Table; 2]> {
    eventually(&format!("the tables {names:?} to open"), async || {
        let client = Client::connect(site.options.clone()).await?;
        Ok::<_, undb_sdk::Error>([client.table(names[0]).await?, client.table(names[1]).await?])
    })
    .await
}

/// Deletes a table, and waits until new clients cannot open it. Unless it `purges`, the data is kept for `undb undelete`.
pub(super) async fn delete(site: &Site, name: &str, purges: bool) -> Result {
    let command = format!("delete table {name}{}", if purges { " --now" } else { "" });
    site.run_or(&command, |output| output.code == EXIT_NOT_FOUND).await?;
    eventually(&format!("the route of table {name} to go"), async || {
        let client = Client::connect(site.options.clone()).await.map_err(|error| error.to_string())?;
        match client.table(name).await {
            Err(error) if error.kind() == undb_sdk::Kind::Reject => Ok(()),
            opened => Err(format!("opening it returns {:?}", opened.map(drop))),
        }
    })
    .await
}
