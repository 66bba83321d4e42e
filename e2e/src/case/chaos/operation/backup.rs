//! Backups at any site, and their restores. Whatever is reported as complete must match the model.

use crate::case::chaos::journal::clock;
use crate::case::chaos::plan::Round;
use crate::case::chaos::site::{EXIT_NOT_FOUND, Output, Site, watermark_ms};
use crate::case::chaos::workload::{Atomicity, Period};
use crate::case::chaos::world::{GRAPH, LEDGER, World};
use crate::case::chaos::{POLL, Result, check, ensure, eventually, now_ms};
use crate::harness::HarnessError;
use futures::future::try_join_all;
use rand::RngExt;
use rand::rngs::StdRng;
use std::fs::File;
use std::time::Duration;

/// `restore --at` goes by the stores' clocks, which may differ from the test's by this much.
const CLOCK_ERROR_MS: u64 = 100;

/// Each site has one location, so that later backups are incremental.
fn location(site: &Site) -> String {
    site.dir.join("backups").display().to_string()
}

fn receives_writes(world: &World, site: usize) -> bool {
    site != world.primary.get() || world.plan.is_active
}

/// Returns true if the backups of this round must be consistent cuts, unless a fault prevents that.
pub fn promises_cut(world: &World, round: &Round) -> bool {
    !receives_writes(world, round.site)
}

fn selection(world: &World) -> String {
    world.tables.iter().map(|table| format!(" --table {table}")).collect()
}

/// A site may refuse a backup, or call it partial, for as long as its copy is incomplete.
async fn back_up(world: &World, site: &Site) -> Result {
    let command = format!("backup create {} --quiet{}", location(site), selection(world));
    world
        .journal
        .operation("backup", eventually("a complete backup", async || site.run(&command).await))
        .await
}

pub async fn back_up_and_restore(world: &World, round: &Round, rng: &mut StdRng) -> Result {
    let (site, mut from_ms) = (&world.sites[round.site], now_ms());
    if receives_writes(world, round.site) {
        for table in &world.tables {
            let claimed_ms = site.link(table).await.map_or(0, |link| watermark_ms(&link));
            from_ms = from_ms.min(claimed_ms.max(world.checked_ms.get()));
        }
    }
    back_up(world, site).await?;
    let period = Period { from_ms, to_ms: now_ms() };
    site.run(&format!("backup verify {} --quiet", location(site))).await?;
    for table in &world.tables {
        restore(world, round, table, ("restore", "latest"), period, rng).await?;
    }
    Ok(())
}

pub async fn restore_at(world: &World, round: &Round, rng: &mut StdRng) -> Result {
    let site = &world.sites[round.site];
    let follow = || {
        let log = File::options().create(true).append(true).open(site.dir.join("follow.log"))?;
        let command = format!("backup follow {} --interval 1{}", location(site), selection(world));
        site.command(&command).stdout(log.try_clone()?).stderr(log).spawn()
    };
    let mut follower = follow().map_err(HarnessError::io("starting undb backup follow"))?;
    back_up(world, site).await?;
    let backed_up_ms = now_ms();
    world.journal.operation("backup-follow", tokio::time::sleep(Duration::from_secs(6))).await;
    for table in &world.tables {
        // No time is exact while writes of other sites are on their way.
        let paused = world.load.pause(|_| receives_writes(world, round.site)).await;
        let (time_ms, last_ms) = eventually("a time that can be restored", async || {
            // It exits if a fault keeps it from starting.
            if !matches!(follower.try_wait(), Ok(None)) {
                follower = follow().map_err(|error| error.to_string())?;
            }
            tokio::time::sleep(2 * POLL).await;
            let listed = site.attempt(&format!("backup list {} --times", location(site))).await;
            let listed = listed.map_err(|failure| failure.to_string())?.text;
            let period = restorable(&listed, table).find(|period| period.to_ms > backed_up_ms + 1000);
            period
                .map(|period| {
                    (rng.random_range(period.from_ms.max(backed_up_ms)..=period.to_ms), period.to_ms)
                })
                .ok_or(listed)
        })
        .await?;
        drop(paused);
        check::not_in_future(&format!("the last restorable time of {table}"), last_ms)?;
        world.load.await_progress().await?;
        world.journal.note(format_args!("table {table} can be restored to {}", clock(time_ms)));
        let period = Period { from_ms: time_ms - CLOCK_ERROR_MS, to_ms: time_ms + CLOCK_ERROR_MS };
        restore(world, round, table, ("restore-at", &format!("--at {time_ms}")), period, rng).await?;
    }
    Ok(())
}

/// Parses the output of `undb backup list --times`.
fn restorable(listed: &str, table: &str) -> impl Iterator<Item = Period> {
    listed.lines().filter(move |line| line.split_whitespace().any(|word| word == table)).filter_map(|line| {
        let times =
            line.split_whitespace().filter_map(|word| chrono::DateTime::parse_from_rfc3339(word).ok());
        let mut times = times.map(|time| time.timestamp_millis().cast_unsigned());
        Some(Period { from_ms: times.next()?, to_ms: times.next()? })
    })
}

/// Returns whether a restore claims to be a consistent cut. Without faults, it must if no other site writes to its source.
fn is_cut(world: &World, round: &Round, output: &Output) -> Result<bool> {
    let [is_cut, is_no_cut] =
        ["one consistent cut at", "NOT a consistent cut"].map(|words| output.text.contains(words));
    ensure(is_cut != is_no_cut, || {
        format!("a restore does not say whether it is consistent: {}", output.text)
    })?;
    world.journal.note(if is_cut { "it claims to be a consistent cut" } else { "it is no consistent cut" });
    if !is_cut && promises_cut(world, round) {
        ensure(!round.faults.is_empty(), || {
            format!("without any fault, a restore is no cut: {}", output.text)
        })?;
        world.owes_cut.set(true);
    }
    Ok(is_cut)
}

/// Restores a table under a new name at any site. Every subject must have a state from `period` there.
async fn restore(
    world: &World,
    round: &Round,
    table: &str,
    (step, source): (&str, &str),
    period: Period,
    rng: &mut StdRng,
) -> Result {
    let (target, name) =
        (rng.random_range(0..world.sites.len()), format!("restored-{table}-{}", round.number + 1));
    let (site, factor) = (&world.sites[target], world.plan.sites[target].factor);
    let has_transactions = [LEDGER, GRAPH].contains(&table);
    let command = format!(
        "restore {} {source} --table {table} --as {name} --replication {factor} --quiet",
        location(&world.sites[round.site])
    );
    let restore = async {
        match site.attempt(&command).await? {
            output @ Output { code: 0, .. } => Ok(output),
            _ => site.run_or(&format!("{command} --resume"), |_| false).await,
        }
    };
    let output = world.journal.operation(step, restore).await?;
    let claims_cut = has_transactions && is_cut(world, round, &output)?;
    let (period, atomicity) = match table == LEDGER && has_transactions && !claims_cut {
        true => {
            (Period { from_ms: period.from_ms.min(world.checked_ms.get()), ..period }, Atomicity::PerShard)
        }
        false => (period, Atomicity::Whole),
    };
    let (client, claim) = (world.connect(target, &name).await?, format!("`restore {source}` is complete"));
    let needs_repair = table == GRAPH && !claims_cut;
    if needs_repair {
        eventually("the repair of the graph", async || client.cypher("CALL undb.repair()").await).await?;
    }
    let subjects = world.load.subjects.iter().filter(|subject| subject.table == table);
    if needs_repair && promises_cut(world, round) {
        // The graph was being written, so it may have a part of a transaction. The round is repeated without faults.
        try_join_all(subjects.map(|subject| subject.read(&client, &claim))).await?;
    } else {
        try_join_all(subjects.map(|subject| subject.expect(&client, period, &claim, atomicity))).await?;
    }
    site.run_or(&format!("delete table {name} --now"), |output| output.code == EXIT_NOT_FOUND).await.map(drop)
}
