//! Shards are split and merged all the time, and a moment after one has begun its leader, a follower, control or metadata's
//! leader is killed, frozen or cut off. The clients are those of `kill9`: nothing acknowledged is lost, no increment counts
//! twice, the history is linearizable, and in the end every shard serves.
//!
//! The shortest run hurts each party once; twelve faults are each party in each way.

use super::{TABLE, is_at_rest, pause};
use crate::case::kill9::Witnesses;
use crate::case::moving::faults::{FAULTS, hurt};
use crate::case::moving::objects;
use crate::case::{Failure, Run, say};
use crate::harness::{Cluster, HarnessError, Network, Role, Shape, hash_table};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use undb_sdk::{Admin, Options};

const CASE: &str = "split-faults";
const SHAPE: Shape = Shape { members: 3, stores: 3, tokens: None, descriptors: None };
const PARTIES: [Party; 4] = [Party::Leader, Party::Follower, Party::Control, Party::MetadataLeader];
const SHARDS_MAX: usize = 6;

#[derive(Clone, Copy, Debug)]
enum Party {
    Leader,
    Follower,
    Control,
    MetadataLeader,
}

struct Stage<'a> {
    cluster: &'a mut Cluster,
    network: &'a Network,
    /// Of processes, by address.
    names: BTreeMap<String, String>,
    admin: Admin,
    rng: StdRng,
    splits: u64,
    merges: u64,
    given_up: u64,
    /// Of those without a fault.
    longest: Duration,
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
    let stage = Stage {
        cluster: &mut cluster,
        network: &network,
        names: names.into_inner(),
        admin: Admin::new(&options).map_err(HarnessError::client("reaching the admin API"))?,
        rng: StdRng::seed_from_u64(run.seed),
        splits: 0,
        merges: 0,
        given_up: 0,
        longest: Duration::ZERO,
    };
    let found = stage.work(&options, run.duration).await;
    if found.is_err() {
        say(CASE, format_args!("logs and data are kept in {}", cluster.keep().display()));
    }
    found
}

impl Stage<'_> {
    async fn work(mut self, options: &Options, duration: Duration) -> Result<String, Failure> {
        let table = hash_table(options, TABLE, 1).await?;
        let witnesses = Witnesses::start(CASE, options, TABLE, &table, &mut self.rng).await?;
        let faults = self.hurt_for(duration).await;
        let stopped = witnesses.stop().await?;
        let (faults, verdict) = (faults?, stopped.judge(&table).await?);
        let Self { splits, merges, given_up, longest, .. } = self;
        Ok(format!(
            "{splits} splits, {merges} merges (up to {longest:.1?} each), {given_up} given up, {faults} faults, {verdict}"
        ))
    }

    async fn hurt_for(&mut self, duration: Duration) -> Result<usize, Failure> {
        let (end, first, mut faults) = (Instant::now() + duration, self.rng.random_range(0..12), 0);
        while faults < PARTIES.len() || self.splits.min(self.merges) == 0 || Instant::now() < end {
            if self.given_up > 4 * (self.splits.min(self.merges) + 5) {
                return Err(Failure::Found(format!("{} splits and merges were given up", self.given_up)));
            }
            let (before, _) = self.begin().await?;
            let began = Instant::now();
            self.count(before).await?;
            // Faults come at any moment of what this has taken.
            let took = began.elapsed();
            self.longest = self.longest.max(took);
            let turn = first + faults;
            let (party, fault) = (PARTIES[turn % PARTIES.len()], FAULTS[turn % FAULTS.len()]);
            let status = self.admin.status().await.map_err(HarnessError::client("asking for the status"))?;
            let (before, shard) = self.begin().await?;
            if let Some(name) = self.name_of(party, &shard, status) {
                let after = took.min(Duration::from_secs(1)).mul_f64(self.rng.random());
                tokio::time::sleep(after).await;
                say(CASE, format_args!("{fault:?} of {party:?} ({name}) after {after:.0?}"));
                let lasts = Duration::from_millis(self.rng.random_range(500..4000));
                hurt(self.cluster, self.network, &name, fault, lasts).await?;
                faults += 1;
            }
            self.count(before).await?;
        }
        Ok(faults)
    }

    /// Begins a split or a merge. Gives the number of shards before it, and the one that it is about.
    async fn begin(&mut self) -> Result<(usize, Value), Failure> {
        let began = Instant::now();
        loop {
            let mut shards = self.at_rest().await?;
            let (count, at) = (shards.len(), self.rng.random_range(0..shards.len()));
            let id = shards[at]["metadata"]["name"].as_str().and_then(|id| id.parse().ok()).unwrap_or(0);
            let begun = match at > 0 && (count >= SHARDS_MAX || self.rng.random_bool(0.7)) {
                true => self.admin.merge_shard(id).await,
                false => self.admin.split_shard(id, None).await.map(drop),
            };
            match begun {
                Ok(()) => return Ok((count, shards.swap_remove(at))),
                // It has one hash key, or is too large for a merge.
                Err(error) => pause(&self.admin, began, &format!("nothing begins: {error}")).await?,
            }
        }
    }

    /// Waits for the outcome.
    async fn count(&mut self, before: usize) -> Result<(), Failure> {
        match self.at_rest().await?.len().cmp(&before) {
            std::cmp::Ordering::Greater => self.splits += 1,
            std::cmp::Ordering::Less => self.merges += 1,
            std::cmp::Ordering::Equal => self.given_up += 1,
        }
        Ok(())
    }

    async fn at_rest(&self) -> Result<Vec<Value>, Failure> {
        let began = Instant::now();
        loop {
            match objects(&self.admin, "shards", TABLE).await {
                Ok(shards) if !shards.is_empty() && shards.iter().all(is_at_rest) => return Ok(shards),
                found => pause(&self.admin, began, &format!("shards do not come to rest: {found:?}")).await?,
            }
        }
    }

    /// None: there is none just now.
    fn name_of(&self, party: Party, shard: &Value, status: undb_proto::v1::StatusResponse) -> Option<String> {
        let leader = shard["status"]["leader"]["store"].as_u64()?;
        let mut stores = status.stores.into_iter().filter_map(|store| store.store);
        let address = match party {
            Party::Leader => stores.find(|store| store.store_id == leader)?.address,
            Party::Follower => stores.find(|store| store.store_id != leader)?.address,
            Party::Control => return Some("control".into()),
            Party::MetadataLeader => status.meta?.leader_address,
        };
        self.names.get(&address).cloned()
    }
}
