//! The primary is cut off and keeps taking writes, while another site is forced to take over.

use super::{CASE, NAMES, World};
use crate::case::{Failure, say};
use crate::harness::HarnessError;
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use undb_runtime::Clock;
use undb_sdk::Key;

const TABLE: &str = "failed-over";

pub(super) async fn run(world: &World) -> Result<String, Failure> {
    world.link(TABLE, "Standby").await?;
    let (old, is_over) = (world.open(world.sites[0].options.clone(), TABLE).await?, AtomicBool::new(false));
    let write = async {
        let mut acknowledged = Vec::new();
        for key in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)).map(|n| format!("k{n}")) {
            if old.put(&key, key.clone()).await.is_ok() {
                acknowledged.push((key, Clock::real().now_ms()));
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        acknowledged
    };
    let fail_over = async {
        tokio::time::sleep(Duration::from_secs(6)).await;
        // The third site hears the old primary for longer than the new one does.
        world.wan.cut([(0, 1), (2, 1)]);
        tokio::time::sleep(Duration::from_secs(1)).await;
        world.wan.isolate(1, NAMES.len());
        let began = Instant::now();
        let said = world.command(1, &["failover", TABLE, "--yes"]).await;
        is_over.store(true, Ordering::Relaxed);
        said.map(|said| (said, began.elapsed()))
    };
    let (acknowledged, failed_over) = tokio::join!(write, fail_over);
    let (said, took) = failed_over?;
    say(CASE, said.trim());
    let status =
        world.until(1, TABLE, "the watermark", |status| status["failoverWatermarkMs"].is_u64()).await?;
    let (watermark_ms, survived) =
        (status["failoverWatermarkMs"].as_u64().unwrap_or(0), world.content(1, TABLE).await?);
    let lost: Vec<_> =
        acknowledged.iter().filter(|(key, _)| !survived.contains_key(&Key::from(key))).collect();
    if let Some((key, at_ms)) = lost.iter().find(|(_, at_ms)| *at_ms < watermark_ms) {
        return Err(Failure::Found(format!(
            "{key} was acknowledged at {at_ms}, before the watermark {watermark_ms}, and is lost"
        )));
    }
    if lost.is_empty() || acknowledged.first().is_none_or(|(_, at_ms)| *at_ms >= watermark_ms) {
        return Err(Failure::Found(format!(
            "the failover has shown nothing: {} lost, watermark {watermark_ms}",
            lost.len()
        )));
    }
    let new = world.open(world.following(0), TABLE).await?;
    world.wan.heal();
    for site in [2, 0] {
        world
            .until(site, TABLE, "NeedsRepair", |status| {
                status["phase"] == "NeedsRepair" && status["role"] == "Standby"
            })
            .await?;
        new.put(format!("after-{site}"), "v")
            .await
            .map_err(HarnessError::client("writing to the new primary"))?;
        let file = world.secrets.path().join(format!("lost-{site}"));
        say(
            CASE,
            world
                .command(site, &["repair", TABLE, "--from", NAMES[1], "--save", &file.display().to_string()])
                .await?
                .trim(),
        );
    }
    let saved = std::fs::read_to_string(world.secrets.path().join("lost-0"))
        .map_err(HarnessError::io("reading the saved writes"))?;
    let saved = saved
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok())
        .filter(|line| line["written_here"] == true);
    let saved: BTreeSet<String> = saved.filter_map(|line| line["value"].as_str().map(String::from)).collect();
    if let Some((key, _)) = lost.iter().find(|(key, _)| !saved.contains(key)) {
        return Err(Failure::Found(format!(
            "{key} was lost in the failover, and the repair has not saved it"
        )));
    }
    world.settled(TABLE, 1).await?;
    if world.identical(TABLE).await?.len() != survived.len() + 2 {
        return Err(Failure::Found("lost writes have come back after the repair".into()));
    }
    Ok(format!("failover in {took:.1?}, {} writes after the watermark lost and saved", lost.len()))
}
