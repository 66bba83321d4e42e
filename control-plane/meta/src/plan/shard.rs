//! One shard at a time: from nothing to replicated, and back to it after a loss.

use super::migrate::changes_factor;
use super::place::Choice;
use super::{Action, LeaderView, Lost, Planner};
use crate::state::{epoch_of, shard_of};
use undb_proto::v1::{self, Role, TableState};
use undb_types::Epoch;

impl<'a> Planner<'a> {
    pub(super) fn shards(&mut self) {
        let state = self.view.state;
        for record in self.by_urgency() {
            let Some(table) = state.table(shard_of(record).table_id) else { continue };
            // A deleted table is kept whole until its time is over: it may be wanted back, it must not hold up
            // a drain, and the gate, which counts it, must not wait for copies that nobody makes.
            let never_began =
                table.state() == TableState::TableDeleted && shard_of(record).replicas.is_empty();
            match record.bootstrapping {
                _ if table.purging || never_began => {}
                _ if record.is_hole => self.look_into(record),
                _ if crate::is_reshaping(record) => self.go_on_reshaping(record),
                true => self.bootstrap(table, record),
                false => self.keep(table, record),
            }
        }
    }

    /// Stores receive only so many copies at a time: first those of shards that have fewest left, last those that still serve.
    fn by_urgency(&self) -> Vec<&'a v1::ShardRecord> {
        let mut due = self.due_shards();
        due.sort_by_cached_key(|record| {
            let table = self.view.state.table(shard_of(record).table_id).filter(|_| !record.bootstrapping);
            let lacks = table.filter(|table| self.view.is_urgent(table, shard_of(record)));
            lacks.map_or((usize::MAX, true), |t| {
                (self.view.live_voters(record), t.state() == TableState::TableDeleted)
            })
        });
        due
    }

    /// A new shard. Everything may be asked for again until all first replicas are there, or a majority of them and the
    /// others are on stores that are away: until then no store of the shard may restart or be given up.
    fn bootstrap(&mut self, table: &v1::TableRecord, record: &v1::ShardRecord) {
        let shard = shard_of(record);
        let id = shard.shard_id;
        // Metadata was restored from when the shard was being made. It has had other members since, and those that are listed
        // may never come again.
        let actual = self.view.leader(id).and_then(|l| l.shard());
        let is_listed = |r: &v1::Replica| shard.replicas.iter().any(|l| l.replica_id == r.replica_id);
        let has_changed =
            |by: &&v1::Shard| epoch_of(by).conf > epoch_of(shard).conf || !by.replicas.iter().all(is_listed);
        if actual.is_some_and(|actual| {
            epoch_of(actual).version > epoch_of(shard).version && actual.range != shard.range
        }) {
            return self.adopt_ranges(record);
        }
        if let Some(actual) = actual.filter(has_changed) {
            let record = v1::ShardRecord { bootstrapping: false, ..self.as_reported(record, actual) };
            self.push(Action::PutShard { record }, format!("shard {id} already exists on its stores"));
            return;
        }
        if shard.replicas.is_empty() {
            if let Some(why) = self.view.may_exist(record) {
                self.plan.short.insert(table.table_id, format!("MetadataRestored: shard {id} {why}"));
                return self.wait(id, 0, format!("it {why}"));
            }
            match self.choose(record, table.replication as usize, Role::Voter) {
                Choice::Stores(stores) => {
                    let stores = self.founder_first(stores);
                    let action = Action::PlaceReplicas { record: record.clone(), stores, role: Role::Voter };
                    self.push(action, format!("shard {id} is new"));
                }
                Choice::Busy => {}
                Choice::Short(there, why) => self.note_short(table, there, &why),
            }
            return;
        }
        if !self.has_turn(shard) {
            return;
        }
        let awaited = self.awaited(shard);
        self.found(shard, &awaited);
        let all_there = awaited.iter().all(|r| self.view.report(r.store_id, r.replica_id).is_some());
        if all_there && actual.is_some() && awaited.len() > shard.replicas.len() / 2 {
            let record = v1::ShardRecord { bootstrapping: false, ..record.clone() };
            self.push(
                Action::PutShard { record },
                format!("the first replicas of shard {id} have been created"),
            );
        }
    }

    /// A shard that serves: what its leader says is written down, and what is wanted is asked for.
    fn keep(&mut self, table: &v1::TableRecord, record: &v1::ShardRecord) {
        let shard = shard_of(record);
        self.create_listed_learners(shard);
        let Some(leader) = self.view.leader(shard.shard_id) else {
            // Its keys may be another shard's, of which restored metadata does not know.
            if self.has_ended(record) {
                self.adopt_ranges(record);
            }
            return;
        };
        let Some(actual) = leader.shard() else { return };
        if leader.report.is_frozen && actual.range == shard.range {
            return self.resume_merge(record, epoch_of(actual).version);
        }
        let (wanted_epoch, epoch) = (epoch_of(shard), epoch_of(actual));
        if epoch.version > wanted_epoch.version && actual.range != shard.range {
            return self.adopt_ranges(record);
        }
        if epoch.conf > wanted_epoch.conf || epoch.version > wanted_epoch.version {
            let record = self.as_reported(record, actual);
            let reason = format!("shard {} is at epoch {}.{}", shard.shard_id, epoch.version, epoch.conf);
            self.push(Action::PutShard { record }, reason);
            return;
        }
        if !epoch.covers(wanted_epoch) {
            return; // A new leader that has not yet applied what the one before reported.
        }
        if leader.report.joint {
            let learner = learners(shard).next();
            let replicas =
                begun(&leader, actual).unwrap_or_else(|| self.wanted(table, shard, actual, &leader, learner));
            self.change(&leader, shard, epoch, replicas, "a membership change is incomplete");
            return;
        }
        // Not when a copy is missing: the gate waits for that one, so the lease would wait for itself.
        if let Some((store_id, lease)) = self.view.held_by(shard)
            && !self.view.is_urgent(table, shard)
        {
            self.hold(record, actual, &leader, store_id, lease);
            return;
        }
        if self.step_learners(table, record, actual, &leader) {
            return;
        }
        self.step_voters(table, record, actual, &leader);
    }

    /// A shard of a store under a lease keeps its members. While nothing may stop yet, learners that are
    /// still on their way are given up: the gate waits until the shard is settled.
    fn hold(
        &mut self,
        record: &v1::ShardRecord,
        actual: &v1::Shard,
        leader: &LeaderView<'_>,
        store_id: u64,
        lease: &v1::DisruptionLease,
    ) {
        let shard = shard_of(record);
        let why =
            format!("store {store_id} is under disruption lease {} of {}", lease.lease_id, lease.holder);
        let draining = lease.phase() == v1::DisruptionPhase::Draining;
        let learner = learners(shard).next();
        match learner {
            Some(_) if draining => {
                let all: Vec<_> = learners(shard).collect();
                self.unlist(record, &all, format!("{why}; a new replica would delay it"));
            }
            None if draining && self.remove_strangers(shard, actual, leader) => {}
            _ => {}
        }
        if learner.is_some() || shard.replicas.iter().any(|r| self.view.lost_replica(r).is_some()) {
            self.wait(shard.shard_id, store_id, format!("its membership cannot change now: {why}"));
        }
    }

    fn unlist(&mut self, record: &v1::ShardRecord, learners: &[v1::Replica], reason: String) {
        let mut record = record.clone();
        if let Some(shard) = record.shard.as_mut() {
            shard.replicas.retain(|r| !learners.contains(r));
        }
        self.push(Action::PutShard { record }, reason);
    }

    /// A listed learner that its store does not have yet.
    fn create_listed_learners(&mut self, shard: &v1::Shard) {
        for replica in shard.replicas.iter().filter(|r| r.role() == Role::Learner) {
            let missing = self
                .view
                .fresh(replica.store_id)
                .is_some_and(|seen| !seen.replicas.contains_key(&replica.replica_id));
            if missing {
                let action = Action::CreateReplica {
                    store_id: replica.store_id,
                    shard: shard.clone(),
                    replica_id: replica.replica_id,
                    bootstrap: false,
                };
                self.push(action, format!("a new replica of shard {}", shard.shard_id));
            }
        }
    }

    /// Brings learners in and makes them voters, one at a time. True when that is under way.
    fn step_learners(
        &mut self,
        table: &v1::TableRecord,
        record: &v1::ShardRecord,
        actual: &v1::Shard,
        leader: &LeaderView<'_>,
    ) -> bool {
        let shard = shard_of(record);
        let mut listed: Vec<v1::Replica> = learners(shard).collect();
        if listed.is_empty() {
            return self.remove_strangers(shard, actual, leader);
        }
        // The learner of the shard's move comes first, and its companions follow.
        let target = self.view.state.replica_move(shard.shard_id).map(|moved| moved.to_store_id);
        listed.sort_by_key(|r| Some(r.store_id) != target);
        let outgoing = self.replaced_by_companions(table, record);
        if self.abandon_learners(table, record, &listed, outgoing.len())
            || self.remove_strangers(shard, actual, leader)
        {
            return true;
        }
        let exists = |r: &&v1::Replica| self.view.report(r.store_id, r.replica_id).is_some();
        let joining: Vec<_> = listed.iter().filter(exists).filter(|r| !is_member(actual, r)).collect();
        if !joining.is_empty() {
            let replicas = actual.replicas.iter().chain(joining).copied().collect();
            self.change(leader, shard, epoch_of(actual), replicas, "a new replica joins");
            return true;
        }
        if let [_, companion, ..] = listed[..]
            && !self.needs_repair(table, shard)
        {
            self.promote_companion(table, record, leader, companion, &outgoing);
            return true;
        }
        // A repair takes a companion if it can, so that the move goes on.
        let ready = listed.iter().rev().filter(exists).find(|r| self.caught_up(leader, r.replica_id));
        if let Some(learner) = ready {
            let replicas = self.wanted(table, shard, actual, leader, Some(*learner));
            let kept = |id| replicas.iter().any(|r| r.replica_id == id);
            // A leader that is removed from its group steps down, and the shard would wait for an election.
            // The only voter has nobody to hand over to: its store makes the learner a voter first.
            if !kept(leader.report.replica_id) && shard.replicas.len() - listed.len() > 1 {
                self.hand_over(shard, leader, "its replica is moving to another store");
            } else if !self.awaits_checksums(table, record, leader, &replicas) {
                self.change(leader, shard, epoch_of(actual), replicas, "the new replica has caught up");
            }
        }
        true
    }

    /// Unlists the learners that cannot be made or are not needed, the last ones first. True if there are any.
    fn abandon_learners(
        &mut self,
        table: &v1::TableRecord,
        record: &v1::ShardRecord,
        listed: &[v1::Replica],
        companions_max: usize,
    ) -> bool {
        let shard = shard_of(record);
        let id = shard.shard_id;
        let voters = || shard.replicas.iter().filter(|r| r.role() == Role::Voter);
        let lost = voters().filter(|r| self.view.lost_replica(r).is_some()).count();
        let needed = (table.replication as usize).saturating_sub(voters().count()) + lost + companions_max;
        let mut useful = listed.to_vec();
        // A voter that was just replaced may be reported as a learner. It must not take the place of a companion.
        useful.retain(|r| listed.len() == 1 || self.is_at_home(table, record, r));
        useful.truncate(needed);
        let failed = listed.iter().find_map(|learner| Some((*learner, self.why_failed(id, learner)?)));
        match failed {
            Some((learner, reason)) => self.unlist(record, &[learner], reason),
            None if useful.len() < listed.len() => {
                let surplus: Vec<_> = listed.iter().filter(|r| !useful.contains(r)).copied().collect();
                self.unlist(record, &surplus, format!("shard {id} needs no more replicas"));
            }
            None => return false,
        }
        true
    }

    fn why_failed(&self, shard_id: u64, learner: &v1::Replica) -> Option<String> {
        let (view, store_id) = (&self.view, learner.store_id);
        let gone = view.lost(store_id).is_some()
            || view.lost_replica(learner) == Some(Lost::Faulty)
            || view.lease(store_id).is_some()
            || view.silent_ms(store_id) >= view.settings.disconnected_ms;
        if gone {
            return Some(format!(
                "store {store_id} became unavailable before it had received shard {shard_id}"
            ));
        }
        let is_refused = view.refuses_copies(store_id) && view.report(store_id, learner.replica_id).is_none();
        is_refused.then(|| format!("store {store_id} rejects the new replica of shard {shard_id}"))
    }

    /// Members that metadata no longer lists: learners whose placement was given up.
    fn remove_strangers(&mut self, shard: &v1::Shard, actual: &v1::Shard, leader: &LeaderView<'_>) -> bool {
        let listed = |r: &&v1::Replica| shard.replicas.iter().any(|l| l.replica_id == r.replica_id);
        let stranger = actual.replicas.iter().any(|r| r.role() == Role::Learner && !listed(&r));
        if stranger {
            let is_kept = |r: &&v1::Replica| r.role() != Role::Learner || listed(r);
            let replicas = actual.replicas.iter().filter(is_kept).copied().collect();
            self.change(leader, shard, epoch_of(actual), replicas, "a learner was abandoned");
        }
        stranger
    }

    /// Too few voters, or one on a lost store: a learner is placed. Too many: one goes.
    fn step_voters(
        &mut self,
        table: &v1::TableRecord,
        record: &v1::ShardRecord,
        actual: &v1::Shard,
        leader: &LeaderView<'_>,
    ) {
        let shard = shard_of(record);
        let voters = || shard.replicas.iter().filter(|r| r.role() == Role::Voter);
        let lost = voters().filter_map(|r| Some((self.view.lost_replica(r)?, r.store_id))).min();
        let (count, wanted) = (voters().count(), table.replication as usize);
        let reason = match lost {
            Some((why, store_id)) => format!("store {store_id} {why}"),
            None if changes_factor(table, count) => return,
            None if count < wanted => format!("{count} of {wanted} replicas exist"),
            None if count > wanted => format!("{count} replicas exist, {wanted} are wanted"),
            None => return,
        };
        // Before a learner is placed: where there is one replica too many, a lost one can simply go.
        if count > wanted {
            // IMPORTANT: while a migration lowers the factor, only that one. The others go when checksums were compared.
            let replicas = match lost.filter(|_| changes_factor(table, count)) {
                Some((_, store_id)) => voters().filter(|r| r.store_id != store_id).copied().collect(),
                None => self.wanted(table, shard, actual, leader, None),
            };
            self.change(leader, shard, epoch_of(actual), replicas, &reason);
            return;
        }
        self.place_learner(table, record, lost, &reason);
    }

    /// Writes a learner down on a store that may have it, or says what that waits for.
    fn place_learner(
        &mut self,
        table: &v1::TableRecord,
        record: &v1::ShardRecord,
        lost: Option<(Lost, u64)>,
        reason: &str,
    ) {
        let id = shard_of(record).shard_id;
        let planned = lost.filter(|(why, _)| why.is_planned()).map(|(_, store_id)| store_id);
        // A move that is written down has begun. Held, it would keep its target from a repair for as long as a freeze lasts.
        let may_wait = planned.filter(|_| !matches!(lost, Some((Lost::Moved, _))));
        if let Some(store_id) = may_wait.filter(|_| self.holds_leaving(table, shard_of(record), reason)) {
            let why = self.view.state.why_held(v1::Rule::Frozen);
            return self.wait(id, store_id, format!("{reason}; blocked: {why}"));
        }
        if let Some(store_id) = planned.filter(|id| !self.gives_more(*id)) {
            let limit = self.view.settings.moves_per_store_max;
            let text = format!("{reason}; {limit} replicas are leaving store {store_id}, the others wait");
            return self.wait(id, store_id, text);
        }
        let from = lost.map_or(0, |(_, store_id)| store_id);
        // The target of a move is only for the replica that moves. The loss of another one is more urgent,
        // and its copy may go anywhere.
        let moved = self.view.state.replica_move(id).filter(|_| matches!(lost, Some((Lost::Moved, _))));
        let choice = match moved {
            None => self.choose(record, 1, Role::Learner),
            Some(moved) => match self.choose_for_move(moved) {
                Ok(_) => Choice::Stores(self.with_companions(table, record, moved)),
                Err(why) => return self.wait(id, from, format!("{reason}: {why}")),
            },
        };
        match choice {
            Choice::Stores(stores) => {
                if let Some(store_id) = planned {
                    self.note_leaving(store_id);
                }
                let action = Action::PlaceReplicas { record: record.clone(), stores, role: Role::Learner };
                self.push(action, reason);
            }
            Choice::Busy => {
                self.wait(
                    id,
                    from,
                    format!("{reason}; every store that could take it is busy receiving other replicas"),
                );
            }
            Choice::Short(..) if self.remove_for_rebuild(shard_of(record)) => {}
            Choice::Short(..) => {
                self.note_short_of_spare(table, reason);
                self.wait(
                    id,
                    from,
                    format!("{reason}; there is no other store that can take its replica, so add a store"),
                );
            }
        }
    }

    /// Removes a voter whose data is missing or damaged, so that its own store can take the new replica. Returns false if there is
    /// none, or if the remaining voters would not be a working majority of at least two.
    fn remove_for_rebuild(&mut self, shard: &v1::Shard) -> bool {
        let Some(leader) = self.view.leader(shard.shard_id) else { return false };
        let is_useless = |r: &&v1::Replica| {
            let is_damaged =
                self.view.report(r.store_id, r.replica_id).is_some_and(|report| report.is_damaged);
            let is_missing =
                self.view.lost_replica(r) == Some(Lost::Missing) && !self.caught_up(&leader, r.replica_id);
            (is_missing || is_damaged) && self.view.may_lead(r.store_id)
        };
        let Some((useless, actual)) = shard.replicas.iter().find(is_useless).zip(leader.shard()) else {
            return false;
        };
        let rest: Vec<v1::Replica> = shard.replicas.iter().filter(|r| *r != useless).copied().collect();
        let works = |r: &&v1::Replica| {
            self.view.lost_replica(r).is_none()
                && self.caught_up(&leader, r.replica_id)
                && self.view.impairment_of(r, Some(leader)).is_none()
        };
        let is_safe = rest.iter().filter(works).count() > (rest.len() / 2).max(1);
        if is_safe {
            let reason = format!("its replica on store {} is rebuilt there", useless.store_id);
            self.change(&leader, shard, epoch_of(actual), rest, &reason);
        }
        is_safe
    }

    /// The membership that ends the change: `learner` as voter, and one lost voter gone when there
    /// would be too many. Other learners stay learners.
    fn wanted(
        &self,
        table: &v1::TableRecord,
        shard: &v1::Shard,
        actual: &v1::Shard,
        leader: &LeaderView<'_>,
        learner: Option<v1::Replica>,
    ) -> Vec<v1::Replica> {
        let joins = |r: &v1::Replica| Some(*r) == learner && is_member(actual, r);
        let voters = shard.replicas.iter().filter(|r| r.role() == Role::Voter || joins(r));
        let mut wanted: Vec<v1::Replica> =
            voters.map(|r| v1::Replica { role: Role::Voter as i32, ..*r }).collect();
        // A factor that a migration lowers meanwhile is reached by it, behind its checksums.
        let before = shard.replicas.iter().filter(|r| r.role() == Role::Voter).count();
        let kept = if changes_factor(table, before) { before } else { 0 };
        while wanted.len() > kept.max(table.replication as usize) {
            let own = |r: &v1::Replica| r.replica_id == leader.report.replica_id;
            // The most urgent loss first; nothing lost: one that is silent, and not the leader.
            let rank = |r: &v1::Replica| match self.view.lost_replica(r) {
                Some(why) => (0, Some(why)),
                None if !own(r) && !self.caught_up(leader, r.replica_id) => (1, None),
                None => (2 + u8::from(own(r)), None),
            };
            let worst = wanted.iter().enumerate().min_by_key(|(_, r)| (rank(r), r.replica_id));
            let Some((at, _)) = worst else { break };
            wanted.remove(at);
        }
        wanted.extend(learners(shard).filter(|r| Some(*r) != learner && is_member(actual, r)));
        wanted
    }

    /// The record as the leader reports it, with what metadata wants beyond it.
    fn as_reported(&self, record: &v1::ShardRecord, actual: &v1::Shard) -> v1::ShardRecord {
        let shard = shard_of(record);
        let known = |id: u64| actual.replicas.iter().any(|r| r.replica_id == id);
        let coming = shard.replicas.iter().filter(|r| r.role() == Role::Learner && !known(r.replica_id));
        // A late order may have brought in a learner that was given up. It may be destroyed, or another be listed on its store.
        let is_listed = |id: u64| shard.replicas.iter().any(|r| r.replica_id == id);
        let members = actual.replicas.iter().filter(|r| r.role() != Role::Learner || is_listed(r.replica_id));
        let replicas = members.chain(coming).copied().collect();
        let (a, b) = (epoch_of(shard), epoch_of(actual));
        let epoch = Epoch { version: a.version.max(b.version), conf: a.conf.max(b.conf) };
        let shard = v1::Shard { replicas, epoch: Some(epoch.into()), ..shard.clone() };
        v1::ShardRecord { shard: Some(shard), ..record.clone() }
    }

    pub(super) fn caught_up(&self, leader: &LeaderView<'_>, replica_id: u64) -> bool {
        let settings = self.view.settings;
        leader.has_caught_up(replica_id, settings.lag_entries_max, settings.fresh_ms())
    }

    pub(super) fn change(
        &mut self,
        leader: &LeaderView<'_>,
        shard: &v1::Shard,
        expected: Epoch,
        replicas: Vec<v1::Replica>,
        reason: &str,
    ) {
        let action =
            Action::ChangeMembers { store_id: leader.store_id, shard_id: shard.shard_id, expected, replicas };
        self.push(action, format!("shard {}: {reason}", shard.shard_id));
    }
}

pub(super) fn learners(shard: &v1::Shard) -> impl Iterator<Item = v1::Replica> + '_ {
    shard.replicas.iter().filter(|r| r.role() == Role::Learner).copied()
}

pub(super) fn is_member(actual: &v1::Shard, replica: &v1::Replica) -> bool {
    actual.replicas.iter().any(|r| r.replica_id == replica.replica_id)
}

/// The membership that a joint one leads to: what was begun is finished, whatever is wanted by now.
fn begun(leader: &LeaderView<'_>, actual: &v1::Shard) -> Option<Vec<v1::Replica>> {
    let (incoming, outgoing) = (&leader.report.voters_incoming, &leader.report.voters_outgoing);
    let known = |id: &u64| actual.replicas.iter().any(|r| r.replica_id == *id);
    if incoming.is_empty() || !incoming.iter().all(known) {
        return None;
    }
    let kept = |r: &&v1::Replica| {
        incoming.contains(&r.replica_id) || r.role() == Role::Learner && !outgoing.contains(&r.replica_id)
    };
    let role = |r: &v1::Replica| match incoming.contains(&r.replica_id) {
        true => Role::Voter as i32,
        false => r.role,
    };
    Some(actual.replicas.iter().filter(kept).map(|r| v1::Replica { role: role(r), ..*r }).collect())
}
