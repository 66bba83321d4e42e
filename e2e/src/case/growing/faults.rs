//! Shards are split and merged, and at a step of that the shard's leader, a follower, control or metadata's leader is hurt
//! (`../hurt.rs`). The clients are those of `kill9`: nothing acknowledged is lost, no increment counts twice, the history is
//! linearizable, and in the end every shard serves.

use super::{TABLE, is_at_rest, pause};
use crate::case::hurt::{Party, Turn, Victims, turns};
use crate::case::kill9::Witnesses;
use crate::case::moving::objects;
use crate::case::{Failure, Run, say};
use crate::harness::{Cluster, Network, Role, Shape, hash_table};
use rand::RngExt;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Instant;
use undb_sdk::Options;

const CASE: &str = "split-faults";
const SHAPE: Shape = Shape { members: 3, stores: 3, tokens: None, descriptors: None };
const PARTIES: [Party; 4] =
    [Party::Store("Leader", "/leader/store"), Party::Follower, Party::Control, Party::MetadataLeader];
/// In order: those of a split, then those of a merge. `change=` is logged by the leader that has applied it.
const STEPS: [&str; 8] = [
    "is to be split",
    "every replica is prepared",
    "change=\"split\"",
    "has been split",
    "is to be merged",
    "change=\"freeze\"",
    "change=\"merge\"",
    "has the keys of shard",
];
const SHARDS_MAX: usize = 6;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Split,
    Merge,
}

#[derive(Clone, Copy)]
struct Order {
    change: Change,
    shard_id: u64,
    /// Of the shard that keeps its id.
    kept_id: u64,
}

struct Stage<'a> {
    victims: Victims<'a>,
    splits: u64,
    merges: u64,
    given_up: u64,
}

/// Runs the case.
pub async fn run(run: Run) -> Result<String, Failure> {
    let (network, names) = (Network::default(), parking_lot::Mutex::new(BTreeMap::new()));
    let relay = |role: &mut Role| {
        names.lock().insert(role.listen.clone(), role.name.clone());
        network.relay(role)
    };
    let mut cluster = Cluster::start_in_classes(SHAPE, &[], relay).await?;
    let options = Options::new([cluster.endpoint()]);
    let victims = Victims::new(CASE, &mut cluster, &network, names.into_inner(), run.seed)?;
    let found = Stage { victims, splits: 0, merges: 0, given_up: 0 }.work(&options, run).await;
    cluster.end(CASE, found)
}

impl Stage<'_> {
    async fn work(mut self, options: &Options, run: Run) -> Result<String, Failure> {
        let table = hash_table(options, TABLE, 1).await?;
        let witnesses = Witnesses::start(CASE, options, TABLE, &table, &mut self.victims.rng).await?;
        let turns = turns(&STEPS, PARTIES, run);
        let hurt = self.hurt_in(&turns).await;
        let stopped = witnesses.stop().await?;
        hurt?;
        let (faults, verdict) = (turns.len(), stopped.judge(&table).await?);
        let Self { splits, merges, given_up, .. } = self;
        Ok(format!("{splits} splits, {merges} merges, {given_up} given up, {faults} faults, {verdict}"))
    }

    async fn hurt_in(&mut self, turns: &[Turn]) -> Result<(), Failure> {
        for turn in turns {
            let began = Instant::now();
            while !self.hurt(*turn).await? {
                pause(&self.victims.admin, began, &format!("no shard comes to the step `{}`", turn.step))
                    .await?;
            }
        }
        // Whatever the faults have left, both can still be done.
        for change in [Change::Split, Change::Merge] {
            let began = Instant::now();
            while !self.undisturbed(change).await? {
                self.make_smaller().await?;
                pause(&self.victims.admin, began, "splits or merges are given up without a fault").await?;
            }
        }
        Ok(())
    }

    /// False: it did not come to that.
    async fn hurt(&mut self, turn: Turn) -> Result<bool, Failure> {
        let change = if STEPS[..4].contains(&turn.step) { Change::Split } else { Change::Merge };
        if change == Change::Split && self.at_rest().await?.len() >= SHARDS_MAX {
            self.undisturbed(Change::Merge).await?;
        }
        let (shards, network) = (self.at_rest().await?, self.victims.network);
        self.victims.set_trap(turn).await?;
        let order = self.choose(change, &shards);
        // The trap may spring before the order is answered: control writes the audit log first, and that call is held too.
        let is_sprung = tokio::select! {
            biased;
            _ = network.sprung() => true,
            is_begun = self.carry_out(order) => {
                if !is_begun? {
                    network.heal();
                    return self.make_smaller().await.map(|()| false);
                }
                false
            }
        };
        let is_hurt = match order {
            Some(order) if is_sprung => self.victims.hurt(turn, TABLE, order.kept_id).await?,
            _ => false,
        };
        network.heal();
        self.count(shards.len()).await?;
        Ok(is_hurt)
    }

    /// The table grows all the time, and only small shards are merged.
    async fn make_smaller(&mut self) -> Result<(), Failure> {
        self.undisturbed(Change::Split).await.map(drop)
    }

    /// True when it has happened.
    async fn undisturbed(&mut self, change: Change) -> Result<bool, Failure> {
        let shards = self.at_rest().await?;
        let order = self.choose(change, &shards);
        Ok(self.carry_out(order).await? && self.count(shards.len()).await?)
    }

    /// None: there is nothing to merge.
    fn choose(&mut self, change: Change, shards: &[Value]) -> Option<Order> {
        let id = |at: usize| shards.get(at)?["metadata"]["name"].as_str()?.parse().ok();
        let (at, kept_at) = match change {
            Change::Split => {
                let at = self.victims.rng.random_range(0..shards.len());
                (at, at)
            }
            Change::Merge => {
                let right = (1..shards.len()).min_by_key(|at| shards[*at]["status"]["liveBytes"].as_u64())?;
                (right, right - 1)
            }
        };
        Some(Order { change, shard_id: id(at)?, kept_id: id(kept_at)? })
    }

    /// Waits until it is over. False: it was refused.
    async fn carry_out(&self, order: Option<Order>) -> Result<bool, Failure> {
        let Some(Order { change, shard_id, .. }) = order else { return Ok(false) };
        let begun = match change {
            Change::Split => self.victims.admin.split_shard(shard_id, None).await.map(drop),
            Change::Merge => self.victims.admin.merge_shard(shard_id).await,
        };
        match begun {
            Ok(()) => self.at_rest().await.map(|_| true),
            Err(error) => {
                say(CASE, error);
                Ok(false)
            }
        }
    }

    /// Waits for the outcome. False: it was given up.
    async fn count(&mut self, before: usize) -> Result<bool, Failure> {
        let now = self.at_rest().await?.len();
        match now.cmp(&before) {
            std::cmp::Ordering::Greater => self.splits += 1,
            std::cmp::Ordering::Less => self.merges += 1,
            std::cmp::Ordering::Equal => self.given_up += 1,
        }
        Ok(now != before)
    }

    async fn at_rest(&self) -> Result<Vec<Value>, Failure> {
        let (began, admin) = (Instant::now(), &self.victims.admin);
        loop {
            match objects(admin, "shards", TABLE).await {
                Ok(shards) if !shards.is_empty() && shards.iter().all(is_at_rest) => return Ok(shards),
                found => pause(admin, began, &format!("shards do not come to rest: {found:?}")).await?,
            }
        }
    }
}
