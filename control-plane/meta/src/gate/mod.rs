//! Whether stores may be stopped: one pure predicate for every disruption.
//!
//! ```text
//! metadata (shards, tables, stores, leases) --.
//!                                             +--> decide --> Granted | Denied{who blocks, why, since when}
//! observations (what stores answer when asked)'
//! ```
//! It is asked twice for one disruption: to acquire the lease ([`Step::Acquire`]; then leaders are moved
//! away) and before anything stops ([`Step::Stop`]). Both answers carry the revision that they are true
//! of, and the state machine takes them only while nothing that concerns these stores has changed.
//!
//! For every shard with a replica on the stores asked for, all of this must be known to hold:
//! - its leader reported lately, and nobody names a newer term;
//! - its configuration is the one of metadata and is not changing, unless the joint change under way is
//!   the one that moves the replica away; it neither splits nor merges;
//! - in each half of its configuration, voters on other stores that serve, that have caught up as the
//!   leader said twice, and that are under no other lease (expired ones included), are a quorum and at
//!   least the table's `min_available`; to acquire, also a quorum of whichever stay when the table is to have fewer;
//! - those voters can acknowledge writes (`impairment`), and one of them reaches enough of the others to lead;
//! - to stop: the leader is on another store, by its own report; REMOVE: no replica is left.
//!
//! A replica that a store has and metadata does not list blocks until its leader says that it is no member. One of a
//! shard that metadata does not know, as the child of a split, blocks while its table lives.
//!
//! A RESTART may also stop a store of which it is known that it takes part in nothing, when no shard
//! that is available stops being so. REMOVE also needs a target for each replica, and to stop the store's own
//! word that it holds none (`destruction`).
//!
//! Before a stop, every voter that counts must have spoken since the lease was granted: one that stood still
//! already when the lease was asked for lets nothing stop. The second question also sees what became of a
//! transfer or a change of members that control had sent just before the lease was granted.
//!
//! A table of one copy has no other voter, so it blocks (`SingleReplicaTable`), unless its `minAvailable` is
//! 0: then its store may go for a RESTART.
//!
//! A denial names up to ten shards, and why.
//!
//! Never: guesses. What is not known blocks.
//!
//! Where to start: the rules of one shard -> `shard`; whom to ask -> `inquiry`; what was seen -> `observe`; that a
//! store is back -> `proven`; room for what is moved -> `target`; which stores can go together -> `waves`.

mod inquiry;
mod observe;
mod proven;
mod shard;
mod target;
#[cfg(test)]
mod tests;
mod waves;

pub use inquiry::{Call, Inquiry};
pub use observe::{LeaderReport, Observations, Progress, ShardSeen, StoreSeen};
pub use proven::{proven_up, some_proven_up};
pub use waves::{Roll, Wave, Waves, waves};

use crate::concerned::shards_on;
use crate::destruction::StoreHolds;
use crate::plan::Now;
use crate::state::{range_of, shard_of};
use crate::{Impairment, State};
use std::collections::{BTreeMap, BTreeSet};
use undb_proto::v1::{self, DisruptionKind, StoreState};

/// How many blocking shards an answer names.
pub const BLOCKING_MAX: usize = 10;

/// What the gate decides by.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// A report or an acknowledgement that is older says nothing about now.
    pub fresh_ms: u64,
    /// A voter that lacks more entries of the leader's log has not caught up.
    pub lag_entries_max: u64,
    /// Tables of a store cluster without stores are placed on those of `default`.
    pub share_default_stores: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self { fresh_ms: 2_000, lag_entries_max: 1000, share_default_stores: false }
    }
}

/// What is asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Question {
    pub kind: DisruptionKind,
    pub stores: BTreeSet<u64>,
    pub step: Step,
}

/// How far the disruption is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// It asks for its lease.
    Acquire,
    /// It has this lease and asks for SAFE_TO_STOP.
    Stop { lease_id: u64 },
}

impl Question {
    /// May the stores of this lease be stopped now?
    pub fn stop(lease: &v1::DisruptionLease) -> Self {
        let step = Step::Stop { lease_id: lease.lease_id };
        Self { kind: lease.kind(), stores: lease.stores.iter().copied().collect(), step }
    }
}

/// The answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// To be proposed with this; only good for a moment and for this revision.
    Granted(v1::GateDecision),
    Denied(Denial),
}

/// Who blocks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Denial {
    /// What is wrong with the question or its stores; empty when only shards block.
    pub refusal: String,
    /// The first [`BLOCKING_MAX`] shards that block, by id.
    pub blocking: Vec<Blocking>,
    /// How many block.
    pub blocking_count: usize,
}

/// A shard that blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocking {
    pub shard_id: u64,
    pub table: String,
    pub range: v1::KeyRange,
    pub reason: Reason,
    /// Wall time since when it does, as far as it was seen; none: as long as table and placement are so.
    pub since_ms: Option<u64>,
}

impl Blocking {
    fn of(state: &State, record: &v1::ShardRecord, reason: Reason) -> Self {
        let shard = shard_of(record);
        let (start, end) = range_of(record);
        Self {
            shard_id: shard.shard_id,
            table: state.table(shard.table_id).map(|t| t.name.clone()).unwrap_or_default(),
            range: v1::KeyRange { start: start.to_vec().into(), end: end.to_vec().into() },
            reason,
            since_ms: None,
        }
    }
}

/// Why a shard blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Reason {
    #[error("its first replicas are being created")]
    BeingCreated,
    #[error("it has no known leader")]
    NoLeaderKnown,
    #[error("its leader has not reported recently")]
    StaleObservation,
    #[error("its membership is changing")]
    ConfigChangeInProgress,
    #[error("it is being split or merged")]
    RangeChangeInProgress,
    #[error("store {0} has a replica of it, but the shard is not in the metadata")]
    UnknownShard(u64),
    #[error("replica {0} has not caught up")]
    ReplicaLagging(u64),
    #[error(transparent)]
    Impaired(Impairment),
    #[error("store {0} has not sent a heartbeat recently")]
    StoreSilent(u64),
    #[error("store {0} does not serve it")]
    StoreDown(u64),
    #[error("store {0} is under another disruption lease")]
    UnderLease(u64),
    #[error("{remaining} voters would remain, {needed} are needed")]
    TooFewVoters { remaining: usize, needed: usize },
    #[error(
        "its table has only one replica; set replication.minAvailable to 0 to accept downtime during \
         planned restarts"
    )]
    SingleReplicaTable,
    #[error("its leader is still on store {0}")]
    LeaderStillHere(u64),
    #[error("a replica is still on store {0}")]
    ReplicaStillHere(u64),
    #[error("there is no store to move its replica to")]
    NoTarget,
}

impl Reason {
    /// One word, for machines.
    pub fn word(&self) -> &'static str {
        match self {
            Self::BeingCreated => "BeingCreated",
            Self::NoLeaderKnown => "NoLeaderKnown",
            Self::StaleObservation => "StaleObservation",
            Self::ConfigChangeInProgress => "ConfigChangeInProgress",
            Self::RangeChangeInProgress => "RangeChangeInProgress",
            Self::UnknownShard(_) => "UnknownShard",
            Self::ReplicaLagging(_) | Self::Impaired(Impairment::NotAcknowledging(_)) => "ReplicaLagging",
            Self::Impaired(Impairment::DiskStalled(_)) => "DiskStalled",
            Self::Impaired(Impairment::LinkBroken { .. }) => "LinkBroken",
            Self::StoreSilent(_) => "StoreSilent",
            Self::StoreDown(_) => "StoreDown",
            Self::UnderLease(_) => "UnderLease",
            Self::TooFewVoters { .. } => "TooFewVoters",
            Self::SingleReplicaTable => "SingleReplicaTable",
            Self::LeaderStillHere(_) => "LeaderStillHere",
            Self::ReplicaStillHere(_) => "ReplicaStillHere",
            Self::NoTarget => "NoTarget",
        }
    }
}

/// May these stores be disrupted?
pub fn decide(
    state: &State,
    observations: &Observations,
    settings: &Settings,
    now: Now,
    question: &Question,
) -> Decision {
    Gate::new(state, observations, settings, now, question).decide()
}

/// A yes, of this moment and this revision.
pub fn granted(state: &State, now: Now) -> v1::GateDecision {
    v1::GateDecision { revision: state.revision(), at_ms: now.wall_ms, scoped: true }
}

/// The rules that tests switch off one by one, to see that the tests notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    Fresh,
    LeaderKnown,
    Unchanging,
    BothHalves,
    Quorum,
    MinAvailable,
    StoreServes,
    CaughtUp,
    SeenTwice,
    OtherLeases,
    LeaderElsewhere,
    NothingLost,
}

/// A question with all that it is judged by.
struct Gate<'a> {
    state: &'a State,
    seen: &'a Observations,
    settings: &'a Settings,
    now: Now,
    question: &'a Question,
    /// Stores that may be down under a lease, but for those that are asked for under their own.
    leased: BTreeSet<u64>,
    /// What was said before says nothing about now. Before a stop that is all that was said before its lease
    /// was granted: a voter that stood still already when it was asked for can not have spoken since.
    fresh_ms: u64,
    #[cfg(test)]
    off: Option<Rule>,
}

impl<'a> Gate<'a> {
    fn new(
        state: &'a State,
        seen: &'a Observations,
        settings: &'a Settings,
        now: Now,
        question: &'a Question,
    ) -> Self {
        let own = match question.step {
            Step::Acquire => None,
            Step::Stop { lease_id } => state.disruption_lease(lease_id),
        };
        let since_ms = own.map_or(u64::MAX, |l| now.wall_ms.saturating_sub(l.granted_at_ms));
        let own_id = own.map(|l| l.lease_id);
        // Of a lease over several stores one may be asked for alone, when its disk is lost. The others may stop still.
        let leased = state.disruption_leases().flat_map(|lease| {
            let is_asked = move |id: &u64| Some(lease.lease_id) == own_id && question.stores.contains(id);
            lease.stores.iter().copied().filter(move |id| !is_asked(id))
        });
        let leased = leased.collect();
        Self {
            state,
            seen,
            settings,
            now,
            question,
            leased,
            fresh_ms: settings.fresh_ms.min(since_ms),
            #[cfg(test)]
            off: None,
        }
    }

    #[cfg(test)]
    fn applies(&self, rule: Rule) -> bool {
        self.off != Some(rule)
    }

    #[cfg(not(test))]
    fn applies(&self, _: Rule) -> bool {
        true
    }

    fn decide(&self) -> Decision {
        if let Some(refusal) = self.refuse_stores() {
            return Decision::Denied(Denial { refusal, ..Denial::default() });
        }
        let listed = shards_on(self.state, &self.question.stores);
        let mut unlisted = self.unlisted();
        unlisted.retain(|shard_id, _| !listed.contains_key(shard_id));
        let concerned = listed.values().chain(unlisted.values());
        let mut blocking: Vec<Blocking> = concerned.filter_map(|s| self.blocking(s)).collect();
        blocking.extend(self.unknown());
        blocking.sort_by_key(|b| b.shard_id);
        // Last, because it looks at every store.
        if blocking.is_empty()
            && self.question.kind == DisruptionKind::Remove
            && self.question.step == Step::Acquire
        {
            let homeless = target::without_target(self);
            blocking.extend(homeless.iter().map(|s| self.describe(s, (Reason::NoTarget, None))));
        }
        if blocking.is_empty() {
            if let Some(refusal) = self.refuse_unless_emptied() {
                return Decision::Denied(Denial { refusal, ..Denial::default() });
            }
            // Metadata could not tell that a shard which it does not list here is concerned.
            return Decision::Granted(v1::GateDecision {
                scoped: unlisted.is_empty(),
                ..granted(self.state, self.now)
            });
        }
        let blocking_count = blocking.len();
        blocking.truncate(BLOCKING_MAX);
        Decision::Denied(Denial { refusal: String::new(), blocking, blocking_count })
    }

    /// What makes the question senseless, whatever the shards say.
    fn refuse_stores(&self) -> Option<String> {
        if self.question.stores.is_empty() || self.question.kind == DisruptionKind::Unspecified {
            return Some("a disruption needs a kind and at least one store".into());
        }
        for id in &self.question.stores {
            match self.state.store(*id).map(v1::StoreRecord::state) {
                None => return Some(format!("there is no store {id}")),
                // One that was removed under its lease is still asked for, so that the lease comes to its end.
                Some(StoreState::StoreRemoved) if self.question.step == Step::Acquire => {
                    return Some(format!("store {id} was permanently removed"));
                }
                Some(_) => {}
            }
            if self.leased.contains(id) && self.applies(Rule::OtherLeases) {
                return Some(format!("store {id} is under another disruption lease"));
            }
        }
        match self.question.step {
            Step::Stop { lease_id } if self.state.disruption_lease(lease_id).is_none() => {
                Some(format!("there is no disruption lease {lease_id}"))
            }
            _ => None,
        }
    }

    /// A store that is stopped to be removed may lose its disk at once: it says itself that it holds nothing.
    fn refuse_unless_emptied(&self) -> Option<String> {
        if self.question.kind != DisruptionKind::Remove || self.question.step == Step::Acquire {
            return None;
        }
        let reported = |id: u64| {
            let seen = self.seen.store(id).filter(|s| s.serving && !self.is_old(s.at_ms, 0));
            seen.map(|s| s.held.clone())
        };
        self.question.stores.iter().find_map(|id| {
            let store = self.state.store(*id);
            let refusal = StoreHolds::of(self.state, *id, reported(*id)).refusal(*id);
            // Written down first: its word ends with its process, and nobody could remove it after that.
            let is_unwritten = store.is_some_and(|s| s.state() == StoreState::StoreDraining && !s.emptied);
            refusal.or_else(|| is_unwritten.then(|| format!("store {id} is still being recorded as empty")))
        })
    }

    /// Shards that are on the stores asked for by their leader's word, or by that of the store where no leader says
    /// otherwise: metadata may be behind either.
    fn unlisted(&self) -> BTreeMap<u64, &'a v1::ShardRecord> {
        let asked = |store_id: &u64| self.question.stores.contains(store_id);
        let named = |seen: &ShardSeen| seen.leader.as_ref().is_some_and(|l| l.stores.values().any(asked));
        let by_leader =
            self.seen.shards().filter(|(_, seen)| named(seen)).filter_map(|(id, _)| self.state.shard(id));
        let by_store = self.reported().filter_map(|(_, shard_id, _)| self.state.shard(shard_id));
        let unled = by_store.filter(|record| self.leader(record).is_err());
        by_leader.chain(unled).map(|record| (shard_of(record).shard_id, record)).collect()
    }

    /// Replicas of shards that metadata does not know yet. Where it does not know the table either, nobody reads them.
    fn unknown(&self) -> impl Iterator<Item = Blocking> {
        let is_unknown = |id: u64| self.state.shard(id).is_none() && !self.state.is_purged(id);
        let unknown = self.reported().filter(move |(_, shard_id, _)| is_unknown(*shard_id));
        unknown.filter_map(|(store_id, shard_id, table_id)| {
            let table = self.state.table(table_id).filter(|t| t.state() != v1::TableState::TableDeleted)?;
            let (table, reason) = (table.name.clone(), Reason::UnknownShard(store_id));
            Some(Blocking { shard_id, table, range: v1::KeyRange::default(), reason, since_ms: None })
        })
    }

    /// (store, shard, table) of what the stores asked for say that they have.
    fn reported(&self) -> impl Iterator<Item = (u64, u64, u64)> {
        let seen = self.question.stores.iter().filter_map(|id| Some((*id, self.seen.store(*id)?)));
        seen.flat_map(|(id, seen)| seen.tables.iter().map(move |(shard, table)| (id, *shard, *table)))
    }

    fn blocking(&self, record: &v1::ShardRecord) -> Option<Blocking> {
        let cause = self.judge(record).err()?;
        Some(self.describe(record, cause))
    }

    fn describe(&self, record: &v1::ShardRecord, (reason, since): Cause) -> Blocking {
        Blocking {
            since_ms: since.map(|at_ms| self.wall_ms(at_ms)),
            ..Blocking::of(self.state, record, reason)
        }
    }

    /// The wall time of a time of the observations.
    fn wall_ms(&self, at_ms: u64) -> u64 {
        self.now.wall_ms.saturating_sub(self.now.monotonic_ms.saturating_sub(at_ms))
    }

    fn is_old(&self, at_ms: u64, age_ms: u64) -> bool {
        let age_ms = self.now.monotonic_ms.saturating_sub(at_ms).saturating_add(age_ms);
        age_ms > self.fresh_ms && self.applies(Rule::Fresh)
    }
}

/// A reason, and since when (monotonic).
type Cause = (Reason, Option<u64>);
