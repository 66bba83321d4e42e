//! The table goes there and back by edits of its `spec.storeCluster`, and at a step of a replica's move its source, its target,
//! control or metadata's leader is hurt (`../hurt.rs`). The clients are those of `kill9`: nothing acknowledged is lost,
//! the history is linearizable, and in the end the table is in one place. Shards are split on the way.

use super::{NEW, OLD, check_arrived, objects, start, status, table, wait_until_over};
use crate::case::hurt::{Party, Turn, Victims, turns};
use crate::case::kill9::Witnesses;
use crate::case::{Failure, Run};
use crate::harness::{Network, Shape, apply, wait_for_table};
use std::time::{Duration, Instant};
use undb_sdk::Options;

const CASE: &str = "move-faults";
const SHAPE: Shape = Shape { members: 3, stores: 6, tokens: None, descriptors: None };
const TABLE: &str = "hurt";
/// More than move at a time: one that waits is split before each fault, until they are twice as many.
const SHARDS: u64 = 5;
/// A leader's replica moves last, so on a busy machine its step can be minutes away once the table has grown.
const STEP_PATIENCE: Duration = Duration::from_secs(600);
const PARTIES: [Party; 4] = [
    Party::Store("Source", "/move/from"),
    Party::Store("Target", "/move/to"),
    Party::Control,
    Party::MetadataLeader,
];
/// All that control does for one shard, in order.
const STEPS: [&str; 11] = [
    "gets a replica on store",
    "place_replicas",
    "create_replica",
    "a new replica joins",
    "compare_replicas",
    "are equal",
    "the new replica has equal checksums",
    "its replica is moving to another store",
    "the new replica has caught up",
    "is at epoch",
    "destroy_replica",
];

struct Stage<'a> {
    victims: Victims<'a>,
    options: Options,
    /// How often the table was sent away.
    moves: u64,
}

/// Runs the case.
pub async fn run(run: Run) -> Result<String, Failure> {
    let network = Network::default();
    let (mut cluster, names) = start(SHAPE, Some(&network)).await?;
    let options = Options::new([cluster.endpoint()]);
    let victims = Victims::new(CASE, &mut cluster, &network, names, run.seed)?;
    let found = Stage { victims, options, moves: 0 }.work(run).await;
    cluster.end(CASE, found)
}

impl Stage<'_> {
    async fn work(mut self, run: Run) -> Result<String, Failure> {
        apply(&self.options, &table(TABLE, OLD, SHARDS)).await?;
        let table = wait_for_table(&self.options, TABLE).await?;
        let witnesses = Witnesses::start(CASE, &self.options, TABLE, &table, &mut self.victims.rng).await?;
        let turns = turns(&STEPS, PARTIES, run);
        let hurt = self.hurt_in(&turns).await;
        let stopped = witnesses.stop().await?;
        hurt?;
        let admin = &self.victims.admin;
        check_arrived(admin, TABLE, self.class()).await?;
        let verdict = stopped.judge(&table).await?;
        let splits = objects(admin, "shards", TABLE).await?.len() as u64 - SHARDS;
        let (moves, faults) = (self.moves, turns.len());
        Ok(format!(
            "{moves} moves with equal checksums and one outcome, {splits} splits, {faults} faults, {verdict}"
        ))
    }

    /// Where the table was sent last.
    fn class(&self) -> &'static str {
        if self.moves.is_multiple_of(2) { OLD } else { NEW }
    }

    /// Returns once the last move is over.
    async fn hurt_in(&mut self, turns: &[Turn]) -> Result<(), Failure> {
        let network = self.victims.network;
        for turn in turns {
            self.split_one().await?;
            let began = Instant::now();
            loop {
                self.victims.set_trap(*turn).await?;
                let line = tokio::select! {
                    line = network.sprung() => line,
                    failed = self.keep_moving(began, turn.step) => return failed,
                };
                if self.victims.hurt(*turn, TABLE, shard_in(&line)).await? {
                    break;
                }
            }
        }
        wait_until_over(&self.victims.admin, CASE, TABLE).await.map(drop)
    }

    async fn split_one(&self) -> Result<(), Failure> {
        let shards = objects(&self.victims.admin, "shards", TABLE).await?;
        let waits = shards
            .iter()
            .rfind(|shard| shard["status"]["move"].is_null() && shards.len() < 2 * SHARDS as usize);
        if let Some(id) = waits.and_then(|shard| shard["metadata"]["name"].as_str()?.parse().ok()) {
            // Refused if its turn to move has just come.
            let _not_now = self.victims.admin.split_shard(id, None).await;
        }
        Ok(())
    }

    /// Sends the table back whenever it has arrived. Ends only by a failure; may be dropped at any moment.
    async fn keep_moving(&mut self, began: Instant, step: &str) -> Result<(), Failure> {
        // An edit that was dropped half way.
        apply(&self.options, &table(TABLE, self.class(), SHARDS)).await?;
        while began.elapsed() < STEP_PATIENCE {
            if status(&self.victims.admin, TABLE).await?["ready"] != false {
                check_arrived(&self.victims.admin, TABLE, self.class()).await?;
                self.moves += 1;
                apply(&self.options, &table(TABLE, self.class(), SHARDS)).await?;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let status = status(&self.victims.admin, TABLE).await?;
        Err(Failure::Found(format!("no replica comes to the step `{step}`: {status}")))
    }
}

/// That a line of control's log is about: the one in its reason, or else its id.
fn shard_in(line: &str) -> u64 {
    let behind = |words| line.split_once(words)?.1.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok();
    behind("shard ").or_else(|| behind(" id=")).unwrap_or(0)
}
