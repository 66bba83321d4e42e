//! Faults at exact steps. Cluster control is stopped at a step by a trap (`harness/network.rs`); then one of those who take part
//! is killed, frozen or cut off, for shorter or longer than an election and than the lease of control.
//!
//! A full run hurts each party in each way at each step. A short one hurts each party once, and the seed says where and how.

use super::moving::{FULL_SECONDS, objects};
use super::{Failure, Run, say};
use crate::harness::{Cluster, HarnessError, Network, Process};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;
use undb_sdk::Admin;

const FAULTS: [Fault; 3] = [Fault::Kill, Fault::Freeze, Fault::CutOff];
const PARTIES: usize = 4;
const ASKED_WITHIN: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    Kill,
    Freeze,
    CutOff,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Party {
    /// Its name for people, and where a shard's status has its id.
    Store(&'static str, &'static str),
    /// One that does not lead the shard.
    Follower,
    Control,
    MetadataLeader,
}

/// One fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Turn {
    /// Words of the line that a process logs at that step.
    pub step: &'static str,
    pub party: Party,
    pub fault: Fault,
}

/// The faults of a run.
pub(super) fn turns(steps: &[&'static str], parties: [Party; PARTIES], run: Run) -> Vec<Turn> {
    let ways = PARTIES * FAULTS.len();
    let all = ways * steps.len();
    // Neighbours differ in all three, so that a short run sees several steps.
    let turn = |n: usize| Turn {
        step: steps[(n / ways + n % ways) % steps.len()],
        party: parties[n % PARTIES],
        fault: FAULTS[n % FAULTS.len()],
    };
    let count = if run.duration.as_secs() >= FULL_SECONDS { all } else { PARTIES };
    (0..all).cycle().skip((run.seed % all as u64) as usize).take(count).map(turn).collect()
}

/// A cluster whose processes are reached through relays.
pub(super) struct Victims<'a> {
    case: &'static str,
    cluster: &'a mut Cluster,
    pub network: &'a Network,
    pub admin: Admin,
    /// Of processes, by address.
    names: BTreeMap<String, String>,
    /// As of when the trap was set: control asks metadata for it.
    status: undb_proto::v1::StatusResponse,
    pub rng: StdRng,
}

impl<'a> Victims<'a> {
    pub fn new(
        case: &'static str,
        cluster: &'a mut Cluster,
        network: &'a Network,
        names: BTreeMap<String, String>,
        seed: u64,
    ) -> Result<Self, Failure> {
        let options = undb_sdk::Options::new([cluster.endpoint()]);
        let admin = Admin::new(&options).map_err(HarnessError::client("reaching the admin API"))?;
        let (status, rng) = (Default::default(), StdRng::seed_from_u64(seed));
        Ok(Self { case, cluster, network, admin, names, status, rng })
    }

    /// From now on control is stopped at this step.
    pub async fn set_trap(&mut self, turn: Turn) -> Result<(), Failure> {
        self.status = self.admin.status().await.map_err(HarnessError::client("asking for the status"))?;
        let control = process(self.cluster, "control")?.id().unwrap_or(0);
        Ok(self.network.set_trap(self.cluster.dir(), turn.step, control)?)
    }

    /// Once the trap has sprung; returns when every process is ready again. False: the party is not there just now.
    pub async fn hurt(&mut self, turn: Turn, table: &str, shard_id: u64) -> Result<bool, Failure> {
        // Control answers only as long as its lease lasts.
        let shards = tokio::time::timeout(ASKED_WITHIN, objects(&self.admin, "shards", table)).await;
        let shards = shards.unwrap_or(Ok(Vec::new()))?;
        let shard = shards.iter().find(|shard| shard["metadata"]["name"] == shard_id.to_string().as_str());
        let Some(name) = self.name_of(turn.party, shard.map_or(&Value::Null, |shard| &shard["status"]))
        else {
            self.network.heal();
            return Ok(false);
        };
        // Half of the faults come before what control has sent arrives, the others while that is being done.
        let is_under_way = self.rng.random();
        if is_under_way {
            self.network.heal();
            tokio::time::sleep(Duration::from_micros(self.rng.random_range(0..5000))).await;
        }
        let process = process(self.cluster, &name)?;
        match turn.fault {
            Fault::Kill => process.kill(),
            Fault::Freeze => process.freeze().await?,
            Fault::CutOff => self.network.cut_off(&name, process.id().unwrap_or(0)),
        }
        if turn.fault != Fault::CutOff {
            self.network.heal();
        }
        let (Turn { step, party, fault }, when) = (turn, if is_under_way { "just after" } else { "at" });
        let party = if let Party::Store(party, _) = party { party.into() } else { format!("{party:?}") };
        say(self.case, format_args!("{fault:?} of {party} ({name}) {when} `{step}`"));
        tokio::time::sleep(Duration::from_millis(self.rng.random_range(500..4000))).await;
        match fault {
            Fault::Kill => process.start()?,
            Fault::Freeze => process.thaw()?,
            Fault::CutOff => self.network.heal(),
        }
        for process in self.cluster.processes() {
            // Also finds those that have ended by themselves.
            process.wait_ready().await?;
        }
        Ok(true)
    }

    fn name_of(&self, party: Party, shard: &Value) -> Option<String> {
        let mut stores = self.status.stores.iter().filter_map(|store| store.store.as_ref());
        let address = match party {
            Party::Store(_, path) => {
                let id = shard.pointer(path)?.as_u64()?;
                &stores.find(|store| store.store_id == id)?.address
            }
            Party::Follower => {
                let leader = shard["leader"]["store"].as_u64()?;
                &stores.find(|store| store.store_id != leader)?.address
            }
            Party::Control => return Some("control".into()),
            Party::MetadataLeader => &self.status.meta.as_ref()?.leader_address,
        };
        self.names.get(address).cloned()
    }
}

fn process<'a>(cluster: &'a mut Cluster, name: &str) -> Result<&'a mut Process, HarnessError> {
    let process = cluster.processes().iter_mut().find(|process| process.name == name);
    process.ok_or_else(|| HarnessError::Other(format!("there is no process {name}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn a_full_run_hurts_each_party_in_each_way_at_each_step_and_a_short_one_each_party() {
        let parties = [Party::Store("a", "/a"), Party::Follower, Party::Control, Party::MetadataLeader];
        let of = |seconds, seed| {
            let run = Run { duration: Duration::from_secs(seconds), seed, shards: 1 };
            turns(&["1", "2", "3", "4", "5", "6", "7", "8"], parties, run)
        };
        for seed in [0, 11, 95, u64::MAX] {
            assert_eq!(BTreeSet::from_iter(of(FULL_SECONDS, seed)).len(), 4 * 3 * 8);
            assert_eq!(BTreeSet::from_iter(of(1, seed).iter().map(|turn| turn.party)).len(), 4);
        }
    }
}
