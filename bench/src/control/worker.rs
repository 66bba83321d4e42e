//! One process of cluster control: its mirror, what it has heard and its agenda, as in `undb-server`. What is waiting and calling
//! there is done on the spot here.

use super::metadata::Metadata;
use super::world::{Beat, Link, World};
use crate::Result;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use undb_meta::State;
use undb_meta::plan::{Action, Agenda, Heard, Now, Observations, Settings, Task, View};
use undb_proto::v1::{self, meta_command::Op};
use undb_runtime::thread_cpu_time;
use undb_server::control::HealthSampler;

/// As the driver has them.
const CALLS_MAX: usize = 128;
const LEASE_MS: u64 = 10_000;

pub struct Worker {
    name: String,
    settings: Settings,
    mirror: State,
    /// Changes of metadata that the mirror has.
    absorbed: usize,
    /// Its share, and whether it holds the control lease.
    duty: (v1::Share, bool),
    heard: Heard,
    agenda: Agenda,
    /// The stores' ends, by store.
    links: BTreeMap<u64, Link>,
    pub spent: Spent,
}

/// Since somebody last took it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Spent {
    pub cpu: Duration,
    /// Tasks that were done.
    pub decisions: u64,
    pub shards_looked_at: u64,
    /// Of heartbeats and their answers.
    pub bytes: u64,
}

impl Worker {
    pub fn new(name: String, settings: Settings, metadata: &Metadata) -> Self {
        let (mirror, absorbed) = (metadata.state.clone(), metadata.changes.len());
        let (duty, heard, agenda, links, spent) = Default::default();
        Self { name, settings, mirror, absorbed, duty, heard, agenda, links, spent }
    }

    /// Asks for the control lease, which one gets, and to be a worker.
    pub fn renew(&self, metadata: &mut Metadata, now_ms: u64) -> Result<()> {
        let (owner, address, ttl_ms) = (self.name.clone(), self.name.clone(), LEASE_MS);
        let lease = v1::AcquireControlLease { owner: owner.clone(), address: address.clone(), ttl_ms };
        let _held_by_another = metadata.propose(now_ms, None, Op::AcquireControlLease(lease));
        metadata.propose(now_ms, None, Op::KeepWorker(v1::KeepWorker { owner, address, ttl_ms }))?;
        Ok(())
    }

    /// Takes a heartbeat of every store that lives.
    pub fn hear(&mut self, world: &World, metadata: &Metadata, now_ms: u64) -> Result<()> {
        self.follow(metadata, now_ms)?;
        let partitions = self.duty.0.partitions;
        let mut beats = Vec::new();
        for (id, _) in world.stores.iter().filter(|(_, store)| !store.is_down) {
            beats.push(match world.beat(*id, self.links.entry(*id).or_default(), partitions) {
                Beat::Whole(beat) => (*id, true, beat.encode_to_vec()),
                Beat::Changes(changes) => (*id, false, changes.encode_to_vec()),
            });
        }
        let answers = self.measured(|worker| {
            let take = |(_, is_whole, bytes): &(u64, bool, Vec<u8>)| match is_whole {
                true => worker.answer(Beat::Whole(Message::decode(&bytes[..])?), now_ms),
                false => worker.answer(Beat::Changes(Message::decode(&bytes[..])?), now_ms),
            };
            beats.iter().map(take).collect::<Result<Vec<Vec<u8>>>>()
        })?;
        for ((id, _, bytes), answer) in beats.iter().zip(answers) {
            self.spent.bytes += (bytes.len() + answer.len()) as u64;
            self.links.entry(*id).or_default().answered(&Message::decode(&answer[..])?);
        }
        Ok(())
    }

    fn answer(&mut self, beat: Beat, now_ms: u64) -> Result<Vec<u8>> {
        let head = match &beat {
            Beat::Whole(beat) => beat,
            Beat::Changes(changes) => changes.heartbeat.as_ref().ok_or("changes without a heartbeat")?,
        };
        let mut answer = v1::HeartbeatResponse { kept_number: head.number, ..Default::default() };
        if self.duty.1 {
            (answer.stores, answer.stores_revision) = self.mirror.stores_since(head.stores_revision);
            answer.other_workers = self.mirror.other_workers().cloned().collect();
            answer.partition_epochs = self.mirror.workers().partition_epochs.clone();
        }
        let is_taken = match beat {
            Beat::Whole(beat) => self.heard.whole(beat, now_ms, &self.settings),
            Beat::Changes(changes) => self.heard.changes(changes, now_ms, &self.settings),
        };
        answer.kept_number *= u64::from(is_taken);
        Ok(answer.encode_to_vec())
    }

    /// Plans and does it. True when there was something to do.
    pub fn round(&mut self, world: &mut World, metadata: &mut Metadata, now_ms: u64) -> Result<bool> {
        self.follow(metadata, now_ms)?;
        let tasks = self.measured(|worker| {
            let now = Now { monotonic_ms: now_ms, wall_ms: now_ms };
            worker.agenda.plan(&worker.mirror, &worker.heard.observations, &worker.settings, now).tasks
        });
        self.spent.shards_looked_at += self.agenda.looked_at() as u64;
        let is_busy = !tasks.is_empty() || self.agenda.has_more();
        let (mut taken, mut calls, mut writes) = (BTreeSet::new(), Vec::new(), Vec::new());
        for task in tasks.into_iter().filter(|task| taken.insert(task.action.subject())) {
            match (command(&task.action), &task.action) {
                (Some(op), _) => {
                    self.spent.decisions += u64::from(metadata.propose(now_ms, Some(self.duty.0), op).is_ok())
                }
                (None, Action::PlaceReplicas { .. } | Action::PutShard { .. }) => writes.push(task.action),
                (None, _) => calls.push(task),
            }
        }
        self.write(metadata, writes, now_ms)?;
        calls.truncate(CALLS_MAX);
        self.call(world, &calls, now_ms)?;
        Ok(is_busy)
    }

    /// In one transaction. Nobody else writes these records, so none is refused.
    fn write(&mut self, metadata: &mut Metadata, actions: Vec<Action>, now_ms: u64) -> Result<()> {
        let new = |action: &Action| {
            if let Action::PlaceReplicas { stores, .. } = action { stores.len() as u32 } else { 0 }
        };
        let (count, share) = (actions.iter().map(new).sum(), Some(self.duty.0));
        let mut ids = match count {
            0 => 0..,
            count => metadata.propose(now_ms, share, Op::AllocateIds(v1::AllocateIds { count }))?.first_id..,
        };
        let record = |action| match action {
            Action::PlaceReplicas { mut record, stores, role } => {
                let replica =
                    |(store_id, replica_id)| v1::Replica { replica_id, store_id, role: role as i32 };
                record.shard.as_mut()?.replicas.extend(stores.into_iter().zip(&mut ids).map(replica));
                Some(record)
            }
            Action::PutShard { record } => Some(record),
            _ => None,
        };
        let shards: Vec<_> = actions.into_iter().filter_map(record).collect();
        if !shards.is_empty() {
            self.spent.decisions += shards.len() as u64;
            metadata.propose(now_ms, share, Op::PutShards(v1::PutShards { shards }))?;
        }
        Ok(())
    }

    /// After each call its store is asked about the shard.
    fn call(&mut self, world: &mut World, tasks: &[Task], now_ms: u64) -> Result<()> {
        let mut answers = Vec::new();
        for Task { action, reason } in tasks {
            let unknown = || format!("the simulation cannot {}: {reason}", action.name());
            let (asked, shard_id) = world.obey(action).ok_or_else(unknown)?;
            if let Action::TransferLeader { to_replica_id, .. } = action {
                self.heard.observations.note_transfer(
                    shard_id,
                    *to_replica_id,
                    reason,
                    now_ms,
                    &self.settings,
                );
            }
            for store_id in asked {
                let replicas = Vec::from_iter(world.report(store_id, shard_id));
                answers.push((
                    store_id,
                    v1::ListReplicasResponse { replicas, shard_id, ..Default::default() }.encode_to_vec(),
                ));
            }
        }
        self.spent.decisions += tasks.len() as u64;
        self.measured(|worker| {
            for (store_id, bytes) in answers {
                worker.heard.listed(store_id, Message::decode(&bytes[..])?, now_ms, &worker.settings);
            }
            Ok(())
        })
    }

    /// Every worker mirrors all of metadata: this is the part that more workers do not make smaller.
    fn follow(&mut self, metadata: &Metadata, now_ms: u64) -> Result<()> {
        self.measured(|worker| {
            for (revision, bytes) in
                &metadata.changes[std::mem::replace(&mut worker.absorbed, metadata.changes.len())..]
            {
                worker.mirror.absorb(*revision, Message::decode(bytes.clone())?);
            }
            let duty =
                (worker.mirror.share_of(&worker.name), worker.mirror.control_lease().owner == worker.name);
            let before = std::mem::replace(&mut worker.duty, duty);
            if (before.0.partitions, before.1) != (duty.0.partitions, duty.1) {
                worker.heard = Heard::new(
                    Observations::following(&worker.mirror, now_ms).of_partitions(duty.0.partitions),
                );
                worker.links.clear();
            }
            if before != duty {
                worker.agenda = if duty.1 { Agenda::default() } else { Agenda::beside_holder() };
            }
            Ok(())
        })
    }

    /// Samples the cluster's health for the metrics, and returns the CPU time that this took.
    pub fn sample(&self, sampler: &mut HealthSampler, now_ms: u64) -> Duration {
        let (before, now) = (thread_cpu_time(), Now { monotonic_ms: now_ms, wall_ms: now_ms });
        sampler.sample(&View::new(&self.mirror, &self.heard.observations, &self.settings, now));
        thread_cpu_time().saturating_sub(before)
    }

    pub fn partitions(&self) -> u64 {
        self.duty.0.partitions
    }

    fn measured<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let before = thread_cpu_time();
        let outcome = work(self);
        self.spent.cpu += thread_cpu_time().saturating_sub(before);
        outcome
    }
}

/// Of an action that is a command to metadata by itself.
fn command(action: &Action) -> Option<Op> {
    Some(match action.clone() {
        Action::SetTable { table_id, state, condition, expected_revision } => {
            Op::SetTableState(v1::SetTableState {
                table_id,
                state: state as i32,
                condition,
                expected_revision,
            })
        }
        Action::EndMove { shard_id, from_replica_id } => {
            Op::EndMove(v1::EndMove { shard_id, from_replica_id })
        }
        Action::NoteSilence(op) => Op::NoteSilence(op),
        Action::Balance(op) => Op::Balance(op),
        Action::Intercept(op) => Op::Intercept(op),
        _ => return None,
    })
}
