//! Disasters and the forced operations that end them. Each may lose only what it reports.

use super::planned::stores_of;
use super::rejoin::{Fork, rejoin};
use crate::case::Failure;
use crate::case::chaos::journal::clock;
use crate::case::chaos::plan::{Round, STAGGERED_CRASH};
use crate::case::chaos::site::{Output, Site};
use crate::case::chaos::wan::Condition;
use crate::case::chaos::workload::{Atomicity, Period, Subject};
use crate::case::chaos::world::{DATA, GRAPH, LEDGER, World};
use crate::case::chaos::{Result, check, ensure, eventually, now_ms};
use futures::future::try_join_all;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use std::collections::BTreeMap;
use std::time::Duration;
use undb_proto::v1::{RecoveryOutcome, ShardRecovery};
use undb_sdk::Key;
use undb_types::{KeyRange, LinkRole};

/// The primary crashes in stages, or it is cut off, takes some more writes, and may crash. Another site takes over, and the old primary returns.
pub async fn failover(world: &World, round: &Round, rng: &mut StdRng) -> Result {
    let (old, new) = (world.primary.get(), &world.sites[round.site]);
    let mut crashed = Vec::new();
    if round.has_staggered_crash {
        crashed = world.load.rush(crash_one_store_first(world, &world.sites[old], rng)).await;
    }
    let cut = world.wan.impair(Condition::Cut(old));
    world.journal.note(format_args!("site {} is cut off", world.sites[old].name));
    if crashed.is_empty() {
        match rng.random_range(0..4) {
            0 => {}
            1 => world.load.burst().await?,
            _ => world.load.await_progress().await?,
        }
        crashed = if rng.random() { world.sites[old].processes("") } else { Vec::new() };
        world.sites[old].kill(&crashed).await;
    }
    let paused = world.load.pause(|_| true).await;
    let stopped_ms = now_ms();
    world.is_forced.set(true);

    let (mut watermarks, mut refused) = (BTreeMap::new(), Vec::new());
    for table in &world.tables {
        match world.journal.operation("failover", force_primary(new, table)).await? {
            Some(watermark_ms) => {
                world.journal.note(format_args!("table {table} has the watermark {}", clock(watermark_ms)));
                check::not_in_future(&format!("the watermark of the failover of {table}"), watermark_ms)?;
                watermarks.insert(*table, watermark_ms);
            }
            None => {
                world
                    .journal
                    .note(format_args!("the failover of table {table} was refused during a catch-up"));
                refused.push(*table);
            }
        }
    }
    ensure(refused.is_empty() || !round.faults.is_empty(), || {
        "a failover was refused without any fault".into()
    })?;
    world.primary.set(round.site);

    let _waiting = world.load.pause(|subject| refused.contains(&subject.table)).await;
    let kept_ms = |subject: &Subject| watermarks.get(subject.table).copied();
    let lost = Period { from_ms: stopped_ms, to_ms: stopped_ms };
    let fork = Fork::check(world, old, lost, ("the failover", Atomicity::Whole), kept_ms).await?;

    // Some subjects get newer writes, which nothing may revert. The lost writes of the others can be replayed.
    let _untouched = world.load.pause(|_| rng.random()).await;
    let stranded = world.load.pause(|subject| subject.home == Some(old)).await;
    drop(paused);
    world.load.burst().await?;
    world.sites[old].revive(&crashed).await?;
    if watermarks.contains_key(DATA) {
        write_at_old_primary(world, old, round).await;
    }
    drop(cut);
    for table in refused {
        world.sites[old].run(&format!("link switch {table} --to {}", new.name)).await?;
    }
    await_demotion(world, old).await?;
    drop(stranded);
    rejoin(world, round, Some(&fork)).await
}

/// Kills one store, and the rest of its site a moment later, so that the other shards replicate for longer. Returns all names.
async fn crash_one_store_first(world: &World, site: &Site, rng: &mut StdRng) -> Vec<String> {
    let stores = site.processes("store");
    let first = &stores[rng.random_range(0..stores.len())];
    tokio::time::sleep(Duration::from_secs(2)).await;
    world.journal.note(format_args!("  fault: {STAGGERED_CRASH} {} {first}", site.name));
    site.kill(std::slice::from_ref(first)).await;
    tokio::time::sleep(Duration::from_millis(rng.random_range(300..1500))).await;
    let mut names = site.processes("");
    names.retain(|name| name != first);
    site.kill(&names).await;
    names.push(first.clone());
    names
}

/// The old primary takes writes until it hears of the failover. Such a write must be merged, or saved by the repair.
async fn write_at_old_primary(world: &World, old: usize, round: &Round) {
    let key = format!("written-after-failover-{}", round.number + 1);
    let written = world.client(old, DATA).table.at_this_site().put(&key, "late").await;
    world.journal.note(format_args!("the old primary answers a write of {key} with {written:?}"));
}

/// Waits until no shard of the old primary serves as the primary. The manual keeps that site's clients stopped until then.
async fn await_demotion(world: &World, old: usize) -> Result {
    for table in &world.tables {
        let table = world.client(old, table).table.at_this_site();
        eventually("the old primary to hear of the failover", async || {
            let shards =
                table.change_bounds(&KeyRange::all(), false).await.map_err(|error| error.to_string())?;
            let mut roles = shards.iter().map(|(_, bounds)| LinkRole::from(bounds.link.unwrap_or_default()));
            roles.find(|role| role.access.is_primary()).map_or(Ok(()), |role| Err(format!("{role:?}")))
        })
        .await?;
    }
    Ok(())
}

/// Returns the watermark, or `None` if the site refuses because a failover would damage the table.
async fn force_primary(site: &Site, table: &str) -> Result<Option<u64>> {
    let is_refusal = |output: &Output| output.text.contains("--accept-damage");
    let output = site.run_or(&format!("link failover {table} --yes"), is_refusal).await?;
    if output.code != 0 {
        return Ok(None);
    }
    let link = eventually("the status of the link", async || site.link(table).await).await?;
    let printed =
        output.text.split_whitespace().find_map(|word| chrono::DateTime::parse_from_rfc3339(word).ok());
    // Without a watermark, the product claims that nothing was lost.
    let stated_ms = link["failoverWatermarkMs"].as_u64().unwrap_or_else(now_ms);
    Ok(Some(stated_ms.max(printed.map_or(0, |time| time.timestamp_millis().cast_unsigned()))))
}

/// One store falls behind, and then two others lose their disks.
pub async fn recover_shards(world: &World, round: &Round, rng: &mut StdRng) -> Result {
    let (site, is_primary) = (&world.sites[round.site], round.site == world.primary.get());
    let mut stores = site.processes("store");
    // The three stores must share a shard, or nothing would be lost.
    eventually("the stores of a shard", async || {
        let shards = site.objects("shards", "", DATA).await?;
        stores.shuffle(rng);
        let ids: Vec<u64> = stores[..3].iter().filter_map(|name| site.store_id(name)).collect();
        let is_shared = shards.iter().map(stores_of).any(|used| ids.iter().all(|id| used.contains(id)));
        if is_shared { Ok(()) } else { Err(format!("no shard is on the stores {ids:?}")) }
    })
    .await?;
    let (behind, lost) = (&stores[..1], &stores[1..3]);
    let ids: Option<Vec<u64>> = lost.iter().map(|name| site.store_id(name)).collect();
    let ids = ids.ok_or_else(|| Failure::Found(format!("one of {lost:?} has no ID")))?;
    site.kill(behind).await;
    world.load.burst().await?;
    tokio::time::sleep(Duration::from_millis(rng.random_range(1000..6000))).await;
    world.is_forced.set(true);
    site.destroy(lost).await?;
    world.journal.note(format_args!("{behind:?} is behind, and {lost:?} are lost"));
    site.revive(behind).await?;
    let paused = world.load.pause(|_| is_primary).await;
    let stopped_ms = now_ms();
    let report = world.journal.operation("shard-recovery", force_shards(world, site, &ids)).await?;
    site.revive(lost).await?;
    if !is_primary {
        return rejoin(world, round, None).await;
    }
    let kept_ms = |subject: &Subject| {
        if subject.table == LEDGER {
            // A forced shard can lose any step of a transaction, so the time of its last write promises nothing.
            return report.iter().any(|shard| shard.table == LEDGER).then_some(0);
        }
        let key =
            Key::from(&subject.key).encode(world.client(round.site, subject.table).table.partitioning());
        let has_key = |shard: &ShardRecovery| {
            key.as_ref()
                .is_ok_and(|key| KeyRange::from(shard.range.clone().unwrap_or_default()).contains(key))
        };
        let forced = report
            .iter()
            .filter(|shard| shard.table == subject.table && (subject.table == GRAPH || has_key(shard)));
        Some(forced.map(|shard| shard.last_write_ms).min().unwrap_or(stopped_ms))
    };
    // Another site has whatever had reached it.
    let (other, reached) =
        ((round.site + 1) % world.sites.len(), Period { from_ms: world.checked_ms.get(), to_ms: stopped_ms });
    let fork = Fork::check(world, other, reached, ("the recovery", Atomicity::PerShard), kept_ms).await?;
    let _untouched = world.load.pause(|_| rng.random()).await;
    drop(paused);
    world.load.burst().await?;
    rejoin(world, round, Some(&fork)).await
}

/// Returns what the dry run has reported about the shards that were forced.
async fn force_shards(world: &World, site: &Site, lost: &[u64]) -> Result<Vec<ShardRecovery>> {
    let mut report = eventually("the dry run of the recovery", async || {
        let report =
            site.admin.recover_shards(lost.to_vec(), false).await.map_err(|error| error.to_string())?;
        match report.shards.iter().find(|shard| shard.outcome() == RecoveryOutcome::RecoveryBlocked) {
            Some(shard) => Err(shard.message.clone()),
            None => Ok(report.shards),
        }
    })
    .await?;
    world.journal.detail(format_args!("{report:?}"));
    let command = format!("recover --lost-stores {},{} --yes", lost[0], lost[1]);
    eventually("the recovery", async || site.run(&command).await).await?;
    report.retain(|shard| shard.outcome() == RecoveryOutcome::RecoveryPlanned);
    Ok(report)
}

/// All metadata members lose their disks, and the metadata is rebuilt. No record may be lost.
pub async fn recover_metadata(world: &World, site: usize) -> Result {
    let site = &world.sites[site];
    let members = site.processes("meta");
    let specs = async || {
        let objects =
            try_join_all(world.tables.iter().map(|table| site.objects("tables", table, ""))).await?;
        Ok::<Vec<_>, String>(objects.iter().flatten().map(|table| table["spec"].clone()).collect())
    };
    let declared = eventually("the tables", &specs).await?;
    site.destroy(&members).await?;
    site.revive(&members).await?;
    eventually("the recovery of the metadata", async || {
        let output = site.attempt("meta recover --config meta-1.toml --yes").await?;
        // A fault can interrupt the command after it has taken effect.
        let is_done = output.code == 0 || site.attempt("meta members --timeout 2").await?.code == 0;
        ensure(is_done, || output.text)
    })
    .await?;
    for member in &members[1..] {
        site.run(&format!("meta add {}", site.addresses[member])).await?;
    }
    site.run("mode lively --reason recovered").await?;
    let recovered = eventually("the recovered tables", &specs).await?;
    ensure(recovered == declared, || format!("the tables were {declared:?}, and are now {recovered:?}"))
}
