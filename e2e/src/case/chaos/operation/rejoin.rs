//! What follows a forced operation: the other sites return and are repaired, and the lost writes are replayed.

use crate::case::chaos::check::{Records, describe, expires_soon, is_current, scan};
use crate::case::chaos::plan::{REPLAY, Round};
use crate::case::chaos::site::EXIT_PARTIAL;
use crate::case::chaos::workload::{Atomicity, Period, Subject};
use crate::case::chaos::world::{DATA, LEDGER, World};
use crate::case::chaos::{Result, ensure, eventually, now_ms};
use crate::harness::HarnessError;
use futures::future::try_join_all;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use undb_sdk::Key;
use undb_types::{site_of, stamp_time_ms};

/// The pages of Redis collections and their registry, which proxies remove in the background.
const INTERNAL_KINDS: [u32; 2] = [7, 8];

/// The point at which the primary's history has left that of the other sites.
pub struct Fork<'a> {
    /// What the primary had just after the forced operation.
    records: Records,
    /// The ID of the primary's site, and the time at which those records had been read.
    primary_id: u8,
    read_ms: u64,
    /// The subjects of the forced tables, with their numbers of acknowledged writes.
    survivors: Vec<(&'a Subject, u64)>,
    /// The site whose lost writes are replayed, and the period that its states are from.
    loser: usize,
    lost: Period,
    /// The loser has made the lost writes itself, and is not merely a copy that had received them.
    is_failover: bool,
}

impl<'a> Fork<'a> {
    /// Checks that every subject has its writes from before `kept_ms`, and lets the model continue from what has survived.
    pub async fn check(
        world: &'a World,
        loser: usize,
        lost: Period,
        (operation, atomicity): (&str, Atomicity),
        kept_ms: impl Fn(&Subject) -> Option<u64>,
    ) -> Result<Self> {
        let (primary, claim) = (world.primary.get(), format!("{operation} has reported what it may lose"));
        let forced = world.load.subjects.iter().filter_map(|subject| Some((subject, kept_ms(subject)?)));
        let survivors = try_join_all(forced.map(async |(subject, kept_ms)| -> Result<_> {
            subject.conclude(None)?;
            let client = world.client(primary, subject.table);
            let state = subject.expect(client, Period::since(kept_ms), &claim, atomicity).await?;
            subject.model.restart(state.clone());
            subject.model.note_forced_operation();
            Ok((subject, state))
        }))
        .await?;
        let count = survivors
            .iter()
            .filter(|(subject, state)| !subject.held(state, Period { from_ms: lost.to_ms, ..lost }))
            .count();
        world.journal.note(format_args!("{count} of {} subjects have lost writes", survivors.len()));
        if world.plan.is_active && survivors.iter().any(|(subject, _)| subject.table == LEDGER) {
            // The lost writes are merged key by key when the other site returns.
            world.load.ledger.exempt();
        }
        let survivors = survivors.into_iter().map(|(subject, _)| (subject, subject.writes.get())).collect();
        let records = scan(world, primary, DATA).await?;
        let is_failover = matches!(atomicity, Atomicity::Whole);
        Ok(Self {
            records,
            primary_id: primary as u8 + 1,
            read_ms: now_ms(),
            survivors,
            loser,
            lost,
            is_failover,
        })
    }

    /// Checks that a repair has marked exactly the hash keys with writes that the primary lacks.
    fn check_saved(&self, own: &Records, primary: &Records, file: &Path, sites: usize) -> Result {
        let text = std::fs::read_to_string(file).map_err(HarnessError::io("reading the saved writes"))?;
        let lines = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let (marked, uncertain): (Vec<Value>, Vec<Value>) = lines
            .filter(|line| line["written_here"] == true || line["maybe_lost"] == true)
            .partition(|line| line["written_here"] == true);
        // The product may be uncertain only if a third site could relay the write, and the primary has replaced it.
        for line in &uncertain {
            let is_of_line = |key: &Key| line["key"].as_str().is_some_and(|name| key.hash == name);
            let mut kept =
                primary.iter().filter(|(key, _)| is_of_line(key)).map(|(_, kept)| kept.version).peekable();
            let is_replaced = kept.peek().is_none() || kept.max() > line["version"].as_u64();
            ensure(sites > 2 && is_replaced, || {
                format!("{} is uncertain about the write of {} without a reason", file.display(), line["key"])
            })?;
        }
        let is_lost = |key: &Key| match (own.get(key), self.records.get(key)) {
            (Some(own), Some(kept)) => own.version > kept.version,
            _ => true,
        };
        let changed: BTreeSet<&[u8]> = own
            .keys()
            .chain(self.records.keys())
            .filter(|key| is_lost(key))
            .map(|key| &key.hash[..])
            .collect();
        for key in
            marked.iter().filter(|line| line["deleted"] != true).filter_map(|line| line["key"].as_str())
        {
            ensure(changed.contains(key.as_bytes()), || {
                format!("{} marks {key} as a lost write, but the primary had received it", file.display())
            })?;
        }
        // An older record that the primary lacks may merely have been deleted there.
        let newest = self.records.values().map(|record| record.version).max().unwrap_or(0);
        let kept_version = |key| self.records.get(key).map_or(newest, |kept| kept.version);
        for (key, record) in own.iter().filter(|(key, record)| record.version > kept_version(*key)) {
            let is_marked = marked
                .iter()
                .chain(&uncertain)
                .any(|line| line["key"].as_str().is_some_and(|name| key.hash == name));
            // An active site can rejoin, and receive the primary's new writes, just before its repair begins.
            let is_new_at_primary =
                site_of(record.version) == self.primary_id && stamp_time_ms(record.version) > self.read_ms;
            let needs_no_mark = expires_soon(record)
                || is_new_at_primary
                || INTERNAL_KINDS.contains(&record.kind)
                || primary.get(key) == Some(record);
            ensure(is_marked || needs_no_mark, || {
                format!(
                    "{} does not mark the lost write of {key:?}, {}",
                    file.display(),
                    describe(Some(record))
                )
            })?;
        }
        Ok(())
    }

    /// Checks a replay that keeps transactions whole. It must restore each value that no transaction has written, and must restore
    /// the others completely or not at all.
    async fn check_whole(&self, world: &World) -> Result {
        let claim = "the replay of whole transactions has ended";
        let undisputed = self.survivors.iter().filter(|(subject, writes)| {
            let is_divisible = subject.has_independent_keys && subject.has_joint_writes;
            subject.table == DATA && subject.writes.get() == *writes && !is_divisible
        });
        try_join_all(undisputed.map(async |(subject, _)| {
            let state = subject.read(world.client(world.primary.get(), DATA), claim).await?;
            let is_of_loser = self.is_failover && subject.home.is_none_or(|home| home == self.loser);
            let may_stay = subject.has_joint_writes || !is_of_loser;
            ensure(
                subject.held(&state, self.lost) || may_stay && subject.held(&state, Period::since(now_ms())),
                || format!("{claim}, but {}; the lost state is {}", subject.explain(&state), self.lost),
            )
        }))
        .await
        .map(drop)
    }

    /// Lost writes may have come back, and must have if `is_replayed`, but only to subjects without newer writes.
    async fn check_merged(&self, world: &World, claim: &str, is_replayed: bool) -> Result {
        try_join_all(self.survivors.iter().map(async |(subject, writes)| {
            let (client, present) =
                (world.client(world.primary.get(), subject.table), Period::since(now_ms()));
            let state = subject.read(client, claim).await?;
            if subject.writes.get() > *writes {
                return ensure(subject.held(&state, present), || {
                    format!("{claim}, and has reverted a newer write: {}", subject.explain(&state))
                });
            }
            let may_stay = !(is_replayed && subject.table == DATA) && subject.held(&state, present);
            ensure(may_stay || subject.held(&state, self.lost), || {
                format!("{claim}, but {}; the lost state is {}", subject.explain(&state), self.lost)
            })?;
            subject.model.restart(state);
            Ok(())
        }))
        .await
        .map(drop)
    }
}

/// Repairs every site that asks for it, until all links are current. Without a fork, the primary has lost nothing.
pub async fn rejoin(world: &World, round: &Round, fork: Option<&Fork<'_>>) -> Result {
    let (began_ms, mut lost_writes) = (now_ms(), None);
    let first = fork.map_or(round.site, |fork| fork.loser);
    for table in world.tables.iter().filter(|_| world.sites.len() > 1) {
        let mut repaired = vec![world.primary.get()];
        while let Some(site) = world
            .journal
            .operation("rejoin", next_to_repair(world, table, first, &repaired, began_ms))
            .await?
        {
            let saved = repair(world, round, site, table, fork.filter(|_| *table == DATA)).await?;
            repaired.push(site);
            if site == first && *table == DATA {
                lost_writes = Some(saved);
            }
        }
    }
    let Some(fork) = fork else { return Ok(()) };
    let _paused = world.load.pause(|_| true).await;
    if world.plan.is_active {
        fork.check_merged(world, "the old site has rejoined", false).await?;
    }
    match lost_writes.filter(|_| world.plan.allows(REPLAY)) {
        Some((file, lost)) => replay(world, fork, &file, &lost).await,
        None => Ok(()),
    }
}

/// `lost` has the records of the repaired site from before its repair.
async fn replay(world: &World, fork: &Fork<'_>, file: &Path, lost: &Records) -> Result {
    let primary = world.primary.get();
    let run = async |flags: &str| {
        let command = format!("link replay {DATA} {} {flags}", file.display());
        world.sites[primary].run_or(&command, |output| output.code == EXIT_PARTIAL).await?;
        scan(world, primary, DATA).await
    };
    let before = scan(world, primary, DATA).await?;
    for (key, record) in run("--dry-run").await? {
        ensure(before.get(&key) == Some(&record) || INTERNAL_KINDS.contains(&record.kind), || {
            format!("the dry run of a replay has written {key:?}")
        })?;
    }
    let mut after = world.journal.operation(REPLAY, run("")).await?;
    // Older releases always decide for each key, as this flag does. The remaining checks are about those decisions.
    if world.sites[primary].run_or("link replay --help", |_| true).await?.text.contains("--accept-damage") {
        fork.check_whole(world).await?;
        after = run("--accept-damage").await?;
    }
    for subject in world.load.subjects.iter().filter(|subject| subject.has_independent_keys) {
        for key in before.keys().chain(lost.keys()).chain(after.keys()).filter(|key| key.hash == subject.key)
        {
            let version = |records: &Records| records.get(key).map(|record| record.version);
            let is_due = version(&before) == version(&fork.records) && version(lost) > version(&before);
            let (expected, found) = (if is_due { lost } else { &before }.get(key), after.get(key));
            ensure(expected.map(|record| &record.value) == found.map(|record| &record.value), || {
                format!("after the replay, {key:?} does not have the value of {}", describe(expected))
            })?;
        }
        subject.model.restart(subject.read(world.client(primary, DATA), "the replay has ended").await?);
    }
    fork.check_merged(world, "the replay has ended", true).await
}

/// Waits until a site needs its first repair, or until no site needs one.
async fn next_to_repair(
    world: &World,
    table: &str,
    first: usize,
    repaired: &[usize],
    time_ms: u64,
) -> Result<Option<usize>> {
    eventually(&format!("link {table} to replicate or to ask for a repair"), async || {
        let mut waiting = Vec::new();
        for site in [first].into_iter().chain(world.others(first)) {
            let link = world.sites[site].link(table).await?;
            if link["phase"] == "NeedsRepair" && !repaired.contains(&site) {
                return Ok(Some(site));
            }
            if !is_current(world, &link, time_ms) {
                waiting.push(format!("site {}: {link}", world.sites[site].name));
            }
        }
        if waiting.is_empty() { Ok(None) } else { Err(waiting.join("\n")) }
    })
    .await
}

/// Returns the file with the replaced records, and all records that the site had.
async fn repair(
    world: &World,
    round: &Round,
    site: usize,
    table: &'static str,
    fork: Option<&Fork<'_>>,
) -> Result<(PathBuf, Records)> {
    let primary = world.primary.get();
    let file = world.sites[site].dir.join(format!("lost-{table}-{}.jsonl", round.number + 1));
    let command =
        format!("link repair {table} --from {} --save {}", world.sites[primary].name, file.display());
    let own = scan(world, site, table).await?;
    world.journal.operation("repair", world.sites[site].run(&command)).await?;
    if let Some(fork) = fork {
        fork.check_saved(&own, &scan(world, primary, table).await?, &file, world.sites.len())?;
    }
    Ok((file, own))
}
