//! A linked table fails over while its hashes are converted, and the new primary finishes the conversion.

use super::{EAST, SitePair, kill_site};
use crate::harness::{HarnessError, PATIENCE, Poll, RedisValue, Result, Site, ensure};
use serde_json::json;
use std::collections::BTreeMap;
use undb_sdk::{Client, Options, ScanOptions};
use undb_types::redis_kind;

const TABLE: &str = "profiles";
/// The sweep takes several seconds for this many hashes.
const HASHES: usize = 6000;
const FIELDS_OF_A_HASH: usize = 3;

/// The values that the table had before the upgrade.
pub struct OldHashes(BTreeMap<String, RedisValue>);

impl OldHashes {
    /// Creates and links the table while both sites run the release. Every second hash has a TTL.
    pub async fn write([east, west]: &[Site; 2]) -> Result<Self> {
        east.table(TABLE, json!({"partitioning": {"type": "hash", "shards": 2}})).await?;
        let redis = east.redis(TABLE).await?;
        let fields = (0..HASHES).map(|n| format!("HSET user:{n} id {n} name user-{n} plan free"));
        let ttls = (0..HASHES).step_by(2).map(|n| format!("EXPIRE user:{n} 86400"));
        for lines in fields.chain(ttls).collect::<Vec<_>>().chunks(100) {
            redis.repeat(lines).await?;
        }
        east.repeat(&format!("link add {TABLE} --to {}", west.api)).await?;
        Ok(Self(redis.values("*").await?))
    }

    /// Fails unless the table is still wholly in the old form, as it must be while one site runs the release.
    pub async fn expect_unconverted(site: &Site) -> Result<()> {
        let left = old_fields(site).await?;
        ensure!(left == HASHES * FIELDS_OF_A_HASH, "{TABLE} converts before both sites have the new level");
        Ok(())
    }

    /// Kills east as soon as west has the first converted hashes. Both sites must have just been upgraded.
    pub async fn fail_over(self, SitePair { clusters, sites }: &mut SitePair) -> Result<()> {
        let [east, west] = &*sites;
        await_old_fields(west, "the first converted hashes", |left| left < HASHES * FIELDS_OF_A_HASH).await?;
        kill_site(&mut clusters[EAST]);
        ensure!(old_fields(west).await? > 0, "{TABLE} was converted before the failover; use more hashes");
        west.good(&format!("link failover {TABLE} --yes")).await?;
        west.redis(TABLE).await?.expect_values("during the conversion", &self.0).await?;

        clusters[EAST].wait_ready().await?;
        east.await_phase(TABLE, "NeedsRepair").await?;
        east.repair(TABLE, west).await?;
        await_old_fields(west, "the end of the conversion", |left| left == 0).await?;
        west.redis(TABLE).await?.expect_values("after the conversion", &self.0).await?;
        east.expect_copy_of(TABLE, west).await
    }
}

async fn await_old_fields(site: &Site, what: &str, holds: impl Fn(usize) -> bool) -> Result<()> {
    let poll = Poll::new(format!("{what} at {}", site.name)).within(2 * PATIENCE);
    loop {
        let left = old_fields(site).await?;
        if holds(left) {
            return Ok(());
        }
        poll.pause(format!("{left} fields have the old form")).await?;
    }
}

/// Counts the fields that are still separate records at a site.
async fn old_fields(site: &Site) -> Result<usize> {
    let failed = || HarnessError::client(format!("scanning table {TABLE} at {}", site.name));
    let client = Client::connect(Options::new([&site.api]).with_raw_records()).await.map_err(failed())?;
    let table = client.table(TABLE).await.map_err(failed())?.at_this_site();
    let (mut scan, mut count) = (table.scan(ScanOptions::all().keys_only()).map_err(failed())?, 0);
    while let Some((_, record)) = scan.next().await.map_err(failed())? {
        count += usize::from(record.kind == redis_kind::FIELD);
    }
    Ok(count)
}
