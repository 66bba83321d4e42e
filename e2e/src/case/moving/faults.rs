//! The table goes there and back by edits of its `spec.storeCluster`, and at a step of a replica's move its source, its target,
//! control or metadata's leader is killed, frozen or cut off. The clients are those of `kill9`: nothing acknowledged is lost,
//! the history is linearizable, and in the end the table is in one place. Shards are split on the way.
//!
//! The shortest run hurts each party once; one of a minute, each in each way. The seed says where that begins, and at which
//! steps.

use super::{FULL_SECONDS, NEW, OLD, check_arrived, objects, start, status, table, wait_until_over};
use crate::case::kill9::Witnesses;
use crate::case::{Failure, Run, say};
use crate::harness::{Cluster, HarnessError, Network, Shape, apply, wait_for_table};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use undb_sdk::{Admin, Options};

const CASE: &str = "move-faults";
const SHAPE: Shape = Shape { members: 3, stores: 6, tokens: None, descriptors: None };
const TABLE: &str = "hurt";
/// More than move at a time: one that waits is split before each fault, until they are twice as many.
const SHARDS: u64 = 5;
const PARTIES: [Party; 4] = [Party::Source, Party::Target, Party::Control, Party::MetadataLeader];
pub(in crate::case) const FAULTS: [Fault; 3] = [Fault::Kill, Fault::Freeze, Fault::CutOff];
/// Words of `status.move.step`.
const STEPS: [&str; 7] =
    ["not placed", "created", "joining", "catching up", "compared", "changing", "removed"];
/// Some steps are over before anybody sees them: then any will do.
const STEP_WITHIN: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
enum Party {
    Source,
    Target,
    Control,
    MetadataLeader,
}

#[derive(Clone, Copy, Debug)]
pub(in crate::case) enum Fault {
    Kill,
    Freeze,
    CutOff,
}

struct Stage<'a> {
    cluster: &'a mut Cluster,
    network: &'a Network,
    /// Of processes, by address.
    names: BTreeMap<String, String>,
    options: Options,
    admin: Admin,
    /// Where the table was sent last, and how often it was sent.
    class: &'static str,
    moves: u64,
}

/// Runs the case.
pub async fn run(run: Run) -> Result<String, Failure> {
    let network = Network::default();
    let (mut cluster, names) = start(SHAPE, Some(&network)).await?;
    let options = Options::new([cluster.endpoint()]);
    let admin = Admin::new(&options).map_err(HarnessError::client("reaching the admin API"))?;
    let stage =
        Stage { cluster: &mut cluster, network: &network, names, options, admin, class: OLD, moves: 0 };
    let found = stage.work(run).await;
    if found.is_err() {
        say(CASE, format_args!("logs and data are kept in {}", cluster.keep().display()));
    }
    found
}

impl Stage<'_> {
    async fn work(mut self, run: Run) -> Result<String, Failure> {
        let mut rng = StdRng::seed_from_u64(run.seed);
        apply(&self.options, &table(TABLE, OLD, SHARDS)).await?;
        let table = wait_for_table(&self.options, TABLE).await?;
        let witnesses = Witnesses::start(CASE, &self.options, TABLE, &table, &mut rng).await?;
        let faults = self.hurt_for(run.duration, &mut rng).await;
        let stopped = witnesses.stop().await?;
        let faults = faults?;
        check_arrived(&self.admin, TABLE, self.class).await?;
        let verdict = stopped.judge(&table).await?;
        let splits = objects(&self.admin, "shards", TABLE).await?.len() as u64 - SHARDS;
        Ok(format!(
            "{} moves with equal checksums and one outcome, {splits} splits, {faults} faults, {verdict}",
            self.moves
        ))
    }

    /// Gives the number of faults, once the last move is over.
    async fn hurt_for(&mut self, duration: Duration, rng: &mut StdRng) -> Result<usize, Failure> {
        let (end, first, mut faults) = (Instant::now() + duration, rng.random_range(0..12), 0);
        let ways = if duration.as_secs() >= FULL_SECONDS { FAULTS.len() } else { 1 };
        while faults < PARTIES.len() * ways || Instant::now() < end {
            let turn = first + faults;
            let (party, fault) = (PARTIES[turn % PARTIES.len()], FAULTS[turn % FAULTS.len()]);
            self.split_one().await?;
            // Asked before, so that the fault follows the step at once.
            let names = self.names_by_party().await?;
            let moved = self.wait_for_step(STEPS[rng.random_range(0..STEPS.len())]).await?;
            let key = match party {
                Party::Source => moved["from"].to_string(),
                Party::Target => moved["to"].to_string(),
                Party::Control | Party::MetadataLeader => format!("{party:?}"),
            };
            // Metadata elects just now.
            let Some(name) = names.get(&key) else { continue };
            say(CASE, format_args!("{fault:?} of {party:?} ({name}) while {}", moved["step"]));
            // Shorter and longer than an election, and than the lease of control.
            hurt(self.cluster, self.network, name, fault, Duration::from_millis(rng.random_range(500..4000)))
                .await?;
            faults += 1;
        }
        wait_until_over(&self.admin, CASE, TABLE).await?;
        Ok(faults)
    }

    async fn split_one(&self) -> Result<(), Failure> {
        let shards = objects(&self.admin, "shards", TABLE).await?;
        let waits = shards
            .iter()
            .rfind(|shard| shard["status"]["move"].is_null() && shards.len() < 2 * SHARDS as usize);
        if let Some(id) = waits.and_then(|shard| shard["metadata"]["name"].as_str()?.parse().ok()) {
            // Refused if its turn to move has just come.
            let _not_now = self.admin.split_shard(id, None).await;
        }
        Ok(())
    }

    /// Names of processes: of stores by their ids, of the other parties by what they are called here.
    async fn names_by_party(&self) -> Result<BTreeMap<String, String>, Failure> {
        let status = self.admin.status().await.map_err(HarnessError::client("asking for the status"))?;
        let stores =
            status.stores.into_iter().filter_map(|s| s.store).map(|s| (s.store_id.to_string(), s.address));
        let leader = status.meta.map(|meta| (format!("{:?}", Party::MetadataLeader), meta.leader_address));
        let named =
            stores.chain(leader).filter_map(|(key, address)| Some((key, self.names.get(&address)?.clone())));
        Ok(named.chain([(format!("{:?}", Party::Control), "control".to_owned())]).collect())
    }

    /// The move of a replica that is at this step. A table that has arrived is sent back.
    async fn wait_for_step(&mut self, step: &str) -> Result<Value, Failure> {
        let began = Instant::now();
        while began.elapsed() < super::PATIENCE {
            let shards = objects(&self.admin, "shards", TABLE).await?;
            let mut moves = shards
                .iter()
                .map(|shard| &shard["status"]["move"])
                .filter(|moved| !moved.is_null())
                .peekable();
            if moves.peek().is_none() && status(&self.admin, TABLE).await?["ready"] != false {
                check_arrived(&self.admin, TABLE, self.class).await?;
                (self.class, self.moves) = (if self.class == OLD { NEW } else { OLD }, self.moves + 1);
                apply(&self.options, &table(TABLE, self.class, SHARDS)).await?;
            }
            let is_at = |moved: &&Value| moved["step"].as_str().is_some_and(|text| text.contains(step));
            if let Some(moved) = moves.find(|moved| is_at(moved) || began.elapsed() > STEP_WITHIN) {
                return Ok(moved.clone());
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Err(Failure::Found(format!("no replica moves: {}", status(&self.admin, TABLE).await?)))
    }
}

/// Returns when every process is ready again.
pub(in crate::case) async fn hurt(
    cluster: &mut Cluster,
    network: &Network,
    name: &str,
    fault: Fault,
    lasts: Duration,
) -> Result<(), Failure> {
    let process = cluster.processes().iter_mut().find(|process| process.name == name);
    let process = process.ok_or_else(|| HarnessError::Other(format!("there is no process {name}")))?;
    match fault {
        Fault::Kill => process.kill(),
        Fault::Freeze => process.freeze().await?,
        Fault::CutOff => network.cut_off(name, process.id().unwrap_or(0)),
    }
    tokio::time::sleep(lasts).await;
    match fault {
        Fault::Kill => process.start()?,
        Fault::Freeze => process.thaw()?,
        Fault::CutOff => network.heal(),
    }
    for process in cluster.processes() {
        // Also finds those that have ended by themselves.
        process.wait_ready().await?;
    }
    Ok(())
}
