//! Compares what the product claims with the model.

use super::journal::clock;
use super::site::{Site, watermark_ms};
use super::workload::{Atomicity, Period, Subject};
use super::world::{LEDGER, World};
use super::{POLL, Result, ensure, eventually, now_ms};
use crate::case::Failure;
use crate::harness::HarnessError;
use futures::TryStreamExt;
use futures::future::try_join_all;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use undb_sdk::{Key, Record, ScanOptions};

const SHOWN_MAX: usize = 5;
/// Sites expire a record independently, so a record is not compared this close to its expiry.
const EXPIRY_MARGIN_MS: u64 = 5000;
/// The product's time may be this far ahead of the test's.
const AHEAD_MS_MAX: u64 = 5000;

pub type Records = BTreeMap<Key, Record>;

/// Waits until the product reports health. Every value must then match the model, and every copy must match the primary.
pub async fn everything(world: &World) -> Result {
    try_join_all(world.sites.iter().map(Site::await_health)).await?;
    let _paused = world.load.pause(|_| true).await;
    let paused_ms = now_ms();
    let copied = try_join_all(world.tables.iter().map(|table| copies(world, table)));
    tokio::try_join!(copied, try_join_all(world.sites.iter().map(replicas_catch_up)))?;
    let values = world.load.subjects.iter().map(|subject| value(world, subject));
    tokio::try_join!(try_join_all(values), world.mirror.check(world), world.watchers.check(world))?;
    world.is_forced.set(false);
    world.checked_ms.set(paused_ms);
    if world.load.ledger.is_started.get() {
        try_join_all(world.sites.iter().map(no_locks)).await?;
    }
    world.sites.iter().try_for_each(no_panics)
}

/// A site that reports health must have no replica or metadata member that stays behind its leader.
async fn replicas_catch_up(site: &Site) -> Result {
    // Background work keeps writing, so they need not all be current at the same moment.
    let mut current = BTreeSet::new();
    eventually(
        &format!("every replica to catch up after site {} has reported health", site.name),
        async || {
            let mut behind = Vec::new();
            let mut note = |name: String, is_current: bool, state: String| match is_current {
                true => drop(current.insert(name)),
                false if current.contains(&name) => {}
                false => behind.push(format!("{name}: {state}")),
            };
            for shard in site.objects("shards", "", "").await? {
                for replica in shard["status"]["replicas"].as_array().into_iter().flatten() {
                    let is_current =
                        replica["lagEntries"] == 0 && replica["answers"] == true && replica["fault"] == "";
                    let name = format!("replica {} of table {}", replica["replica"], shard["spec"]["table"]);
                    note(name, is_current, replica.to_string());
                }
            }
            for member in site.admin.meta_members().await.map_err(|error| error.to_string())?.members {
                note(
                    format!("metadata member {}", member.member_id),
                    member.behind_entries == 0,
                    format!("{member:?}"),
                );
            }
            if behind.is_empty() { Ok(()) } else { Err(behind.join("; ")) }
        },
    )
    .await
}

/// The product must not vouch for a time that has not come yet.
pub fn not_in_future(what: &str, time_ms: u64) -> Result {
    let ahead_ms = time_ms.saturating_sub(now_ms());
    ensure(ahead_ms <= AHEAD_MS_MAX, || format!("{what} is {} s in the future", ahead_ms / 1000))
}

/// Checks a subject whose clients are paused, and lets its model continue from its state.
async fn value(world: &World, subject: &Subject) -> Result {
    let (client, claim) = (world.client(world.primary.get(), subject.table), "the sites are healthy");
    let period = Period::since(now_ms());
    let state = subject.read(client, claim).await?;
    // A wrong history explains more than the state that it has left.
    subject.conclude(None)?;
    subject.check(&state, period, claim, Atomicity::Whole)?;
    subject.conclude(Some(&state))?;
    subject.model.restart(state);
    Ok(())
}

/// Checks the transactions since the end of the last round.
pub async fn transactions(world: &World) -> Result {
    let _paused = world.load.pause(|_| true).await;
    let ledgers = world.load.subjects.iter().filter(|subject| subject.table == LEDGER);
    try_join_all(ledgers.map(|subject| value(world, subject))).await?;
    try_join_all(world.sites.iter().map(no_locks)).await.map(drop)
}

/// Without clients, the stores must resolve every lock and drop every commit record.
pub async fn no_locks(site: &Site) -> Result {
    let what = format!("the last lock and commit record of site {} to go", site.name);
    eventually(&what, async || site.cluster.lock().await.expect_no_locks().await).await
}

async fn copies(world: &World, table: &'static str) -> Result {
    if world.sites.len() == 1 {
        return Ok(());
    }
    let primary = world.primary.get();
    let (before, time_ms) = (scan(world, primary, table).await?, now_ms());
    for site in &world.sites {
        let link = eventually(&format!("link {table} at site {} to catch up", site.name), async || {
            let link = site.link(table).await?;
            if is_current(world, &link, time_ms) { Ok(link) } else { Err(link.to_string()) }
        })
        .await?;
        not_in_future(&format!("the watermark of link {table} at site {}", site.name), watermark_ms(&link))?;
    }
    for site in world.others(primary) {
        let claim = format!(
            "link {table} at site {} is replicating and past {}",
            world.sites[site].name,
            clock(time_ms)
        );
        compare_copy(&claim, &before, &scan(world, site, table).await?, &scan(world, primary, table).await?)?;
    }
    Ok(())
}

/// Returns whether a link's status claims that its site has every write from before `time_ms`.
pub fn is_current(world: &World, link: &Value, time_ms: u64) -> bool {
    let is_only_writer = link["role"] == "Primary" && !world.plan.is_active;
    link["ready"] == true
        && link["primary"] == world.sites[world.primary.get()].name
        && (is_only_writer || watermark_ms(link) > time_ms)
}

/// Returns the records that one site stores.
pub async fn scan(world: &World, site: usize, table: &'static str) -> Result<Records> {
    let what = format!("a scan of table {table} at site {}", world.sites[site].name);
    let table = world.client(site, table).table.at_this_site();
    eventually(&what, async || table.scan(ScanOptions::all())?.into_stream().try_collect::<Records>().await)
        .await
}

pub fn expires_soon(record: &Record) -> bool {
    (1..now_ms() + EXPIRY_MARGIN_MS).contains(&record.expire_at_ms)
}

/// Checks a copy that claims to have everything in `before`. The source may be in use, so it was read again `after` the copy.
pub fn compare_copy(claim: &str, before: &Records, copy: &Records, after: &Records) -> Result {
    let newest = before.values().map(|record| record.version).max().unwrap_or(0);
    let differs = |key: &&Key| match (before.get(key), copy.get(key), after.get(key)) {
        (old, copied, _) if old.into_iter().chain(copied).any(expires_soon) => false,
        (Some(old), copied, Some(new)) if old == new => copied != Some(old),
        (Some(old), Some(copied), _) => copied.version < old.version,
        // A newer record can have been written and deleted between the two reads of the source.
        (None, Some(copied), None) => copied.version <= newest || before == after,
        _ => false,
    };
    let keys: BTreeSet<&Key> = before.keys().chain(copy.keys()).filter(differs).collect();
    ensure(keys.is_empty(), || {
        let shown = keys.iter().take(SHOWN_MAX).map(|key| {
            format!(
                "\n  {key:?}: {} at the source, {} in the copy",
                describe(before.get(key)),
                describe(copy.get(key))
            )
        });
        format!("{claim}, but {} of {} records differ{}", keys.len(), before.len(), shown.collect::<String>())
    })
}

pub fn describe(record: Option<&Record>) -> String {
    record.map_or("no record".into(), |Record { version, kind, value, .. }| {
        let time = clock(undb_types::stamp_time_ms(*version));
        format!("version {version} ({time}, kind {kind}, {} bytes)", value.len())
    })
}

/// Returns when a process has exited although nothing has killed it.
pub async fn watch_processes(world: &World) -> Failure {
    loop {
        tokio::time::sleep(POLL).await;
        for site in &world.sites {
            for process in site.cluster.lock().await.processes() {
                if let Some(status) = process.ended().filter(|_| !site.is_down(&process.name)) {
                    return process.failed(&format!("of site {} has ended with {status}", site.name)).into();
                }
            }
        }
    }
}

pub fn no_panics(site: &Site) -> Result {
    site.addresses.keys().try_for_each(|name| {
        let path = site.dir.join(format!("{name}.log"));
        let log = std::fs::read(&path).map_err(HarnessError::io("reading a log"))?;
        ensure(!String::from_utf8_lossy(&log).contains("panicked"), || {
            format!("{} has a panic", path.display())
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_may_be_ahead_but_not_stale_incomplete_or_undeleted() {
        let records = |versions: [u64; 2]| -> Records {
            let present = ["a", "b"].into_iter().zip(versions).filter(|(_, version)| *version > 0);
            present.map(|(key, version)| (key.into(), Record { version, ..Record::default() })).collect()
        };
        let passes =
            |before, copy, after| compare_copy("", &records(before), &records(copy), &records(after)).is_ok();
        assert!(passes([5, 6], [5, 7], [5, 8]));
        assert!(!passes([5, 6], [5, 4], [5, 8]));
        assert!(!passes([5, 6], [0, 6], [5, 6]));
        assert!(!passes([0, 6], [5, 6], [0, 8]));
        assert!(!passes([0, 6], [7, 6], [0, 6]));
    }
}
