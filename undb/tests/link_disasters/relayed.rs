//! A third site has relayed some of the old primary's last writes to the new primary.

use super::Event;
use crate::harness::{Poll, Result, Site, TempDev, must, unused_address};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;

const TABLE: &str = "relayed";

async fn start(name: &'static str, dir: &Path) -> Result<(TempDev, Site)> {
    let dev = TempDev::start_with(&["--stores", "1", "--link", &unused_address()?]).await?;
    let site = Site::new(name, &dev.api, &dev.resp, dir)?;
    Ok((dev, site))
}

async fn await_value(site: &Site, key: &str) -> Result<()> {
    let command = format!("kv get --table {TABLE} {key} --stale-ms any");
    Ok(Poll::new("a write to arrive").run(async || site.good(&command).await.map(drop)).await?)
}

async fn pause(site: &Site) -> Result<()> {
    let now_ms = undb_runtime::Clock::real().now_ms();
    let has_passed =
        |status: &Value| (0..2).all(|at| status["peers"][at]["watermarkMs"].as_u64() > Some(now_ms));
    site.await_link(TABLE, "the watermarks", has_passed).await?;
    site.pause(TABLE).await
}

async fn fail_over_after_a_relay(dir: &Path) -> Result<()> {
    let ((mut east_dev, east), (_west_dev, west), (_south_dev, south)) =
        tokio::try_join!(start("east", dir), start("west", dir), start("south", dir))?;
    east.table(TABLE, json!({"replication": {"factor": 1}})).await?;
    east.link_active(TABLE, &west, &south).await?;

    let old = east.redis(TABLE).await?;
    pause(&west).await?;
    for key in ["relayed-overwritten", "relayed-deleted", "relayed"] {
        old.run(&format!("SET {key} east")).await?;
    }
    pause(&south).await?;
    for command in ["SET lost-overwritten east", "SET lost east", "RPUSH lost-list east"] {
        old.run(command).await?;
    }
    Event::Kill.apply_to(&mut east_dev).await?;
    west.good(&format!("link resume {TABLE}")).await?;
    await_value(&west, "relayed").await?;
    west.good(&format!("link failover {TABLE} --yes")).await?;
    let new = west.redis(TABLE).await?;
    for command in ["SET relayed-overwritten west", "DEL relayed-deleted", "SET lost-overwritten west"] {
        new.run(command).await?;
    }

    Event::Start.apply_to(&mut east_dev).await?;
    east.await_phase(TABLE, "NeedsRepair").await?;
    south.good(&format!("link resume {TABLE}")).await?;
    let names_the_primary =
        |status: &Value| status["reason"].to_string().contains("--from west --save FILE` at site east");
    south.await_link(TABLE, "the advice", names_the_primary).await?;
    assert_eq!(
        east.repair(TABLE, &west).await?,
        BTreeSet::from(["lost", "lost-list", "lost-overwritten"].map(String::from))
    );
    let uncertain = east.saved(TABLE)?.into_iter().filter(|line| line["maybe_lost"] == true);
    let uncertain: Vec<Value> = uncertain.map(|mut line| line["key"].take()).collect();
    assert_eq!(uncertain, ["relayed-deleted", "relayed-overwritten"]);

    west.refuses(&format!("link replay {TABLE} {TABLE}.jsonl"), "relayed-overwritten\tskipped").await?;
    let found: Vec<Option<String>> =
        new.query("MGET relayed relayed-overwritten relayed-deleted lost lost-overwritten").await?;
    let expected = [Some("east"), Some("west"), None, Some("east"), Some("west")];
    assert_eq!(found, expected.map(|value| value.map(String::from)));
    Ok(())
}

/// In the gate, the link's `fork::` tests classify relayed writes. `chaos` checks every repair among three sites.
#[tokio::test]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn a_write_that_a_third_site_may_have_relayed_is_not_called_lost() {
    let dir = tempfile::tempdir().expect("temp dir");
    must(fail_over_after_a_relay(dir.path()).await);
}
