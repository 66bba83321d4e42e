//! What should be done: a pure function of metadata, what was observed, and the time.
//!
//! ```text
//!                 no replicas listed           listed, not there        all there, led
//! new shard  --> PlaceReplicas (voters) --> CreateReplica (found.rs)  --> PutShard(done) --> table READY
//!
//! a voter's store is removed, down or draining:
//!   PlaceReplicas (a learner, written down before it exists) --> CreateReplica --> ChangeMembers(+learner)
//!   --> caught up --> ChangeMembers(voter in, bad one out) --> PutShard(as the leader reports it)
//!   --> DestroyReplica of the one that is no longer listed
//! a person moves a replica, a store is drained or to be removed: the same steps, beside a copy that serves
//! ```
//! A store under a disruption lease may stop at any moment, also when the lease has expired. Nothing new
//! and no leader goes there, leaders go away from it while it may be stopped, and its shards keep their
//! members until it is back, is to be removed, or has been stopped for longer than its lease allows. Only the
//! loss of another replica does not wait: the gate waits for its repair, and would wait without end.
//!
//! Metadata lists what is wanted before anything is done about it, and the leader reports what is.
//! So each step can be repeated after a crash anywhere, and a replica that neither lists is one that
//! was removed, not one that is about to be added.
//!
//! While a lease drains, learners that are still on their way are given up, or gate and plan would wait for
//! each other. A change of members that is half done is finished as it was begun.
//!
//! What is wanted and cannot be done is a [`Wait`], which `undb explain` shows. At most `moves_per_store_max`
//! replicas enter a store at a time, and as many leave one that still serves.
//!
//! Cluster control plans only for what has changed or is due (`agenda`). Who writes a rule reads `scope` first.
//!
//! Never: destroys a replica because a record is missing. Only a record that lists others, with the leader's
//! agreement, or the tombstone of a purged table does. A replica of a shard that metadata does not know at
//! all is kept, and `undb status` says so.

mod adopt_options;
mod agenda;
mod balance;
mod companions;
mod compared;
mod connectivity;
mod destroy;
mod evacuate;
mod found;
mod gathered;
mod heard;
mod hold;
mod lost;
mod migrate;
mod moves;
mod observe;
mod options;
mod place;
mod progress;
mod purge;
mod reshape;
mod restored;
mod scope;
mod shard;
mod store;
mod table;
mod traffic;
mod view;

pub use adopt_options::UnconfirmedOptions;
pub use agenda::Agenda;
pub use balance::{balance_of_shard, balance_of_store, move_reason, size};
pub use gathered::{Gathered, Told};
pub use heard::{Heard, is_stale};
pub use hold::Held;
pub use lost::Lost;
pub use moves::{MoveStep, move_step};
pub use observe::{Observations, StoreSeen};
pub use place::first_shards;
pub use progress::{Progress, awaits_turn, progress};
pub use purge::PurgeWait;
pub use reshape::{MERGE_LEFT_BYTES_MAX, Sizes};
pub use scope::Due;
pub use view::{LeaderView, View};

use crate::State;
use scope::Scope;
use std::collections::BTreeMap;
use undb_proto::v1;
use undb_types::Epoch;

/// What the plan decides by; see the configuration of cluster control for what each means to a person.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    pub disconnected_ms: u64,
    pub down_ms: u64,
    pub suspect_ms: u64,
    pub moves_per_store_max: u32,
    pub balance_moves_per_store_max: u32,
    pub lag_entries_max: u64,
    pub leader_cooldown_ms: u64,
    pub leader_moves_max: u32,
    pub share_default_stores: bool,
    pub sizes: Sizes,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            disconnected_ms: 20_000,
            down_ms: 30 * 60 * 1000,
            suspect_ms: 60_000,
            moves_per_store_max: 4,
            balance_moves_per_store_max: 2,
            lag_entries_max: 1000,
            leader_cooldown_ms: 60_000,
            leader_moves_max: 8,
            share_default_stores: false,
            sizes: Sizes::default(),
        }
    }
}

impl Settings {
    /// A report older than this says nothing about now. More than two heartbeats of a store, which come every second,
    /// however short `disconnected_ms` is: else a healthy store would be fresh half of the time.
    pub fn fresh_ms(&self) -> u64 {
        (self.disconnected_ms / 4).max(2_500)
    }
}

/// The two times of the planner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Monotonic, as in the observations.
    pub monotonic_ms: u64,
    /// The time of metadata, for what has a deadline there; nobody's wall clock (see `clock`).
    pub wall_ms: u64,
}

/// One thing to do. Each is idempotent and checked again by whoever does it.
#[derive(Clone, Debug, PartialEq)]
pub struct Task {
    pub action: Action,
    /// Why, for a person.
    pub reason: String,
}

/// What is to be done.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Write replicas with new ids into a shard's record, before they exist.
    PlaceReplicas { record: v1::ShardRecord, stores: Vec<u64>, role: v1::Role },
    /// Compare-and-set of a shard's record.
    PutShard { record: v1::ShardRecord },
    /// Make a replica that the record lists.
    CreateReplica { store_id: u64, shard: v1::Shard, replica_id: u64, bootstrap: bool },
    /// Ask the leader for another membership.
    ChangeMembers { store_id: u64, shard_id: u64, expected: Epoch, replicas: Vec<v1::Replica> },
    /// Ask the leader to hand over.
    TransferLeader { store_id: u64, shard_id: u64, to_replica_id: u64 },
    /// Write down that a replica is to move, for balance.
    Balance(v1::Balance),
    /// Put a replica that is no longer wanted into the trash.
    DestroyReplica { store_id: u64, shard_id: u64, replica_id: u64, epoch: Epoch },
    /// Say whether a table is ready, and if not why.
    SetTable { table_id: u64, state: v1::TableState, condition: String, expected_revision: u64 },
    /// Write down that a store that is drained holds nothing, or that one whose place was taken is gone.
    SetStore(v1::SetStoreState),
    /// Write down for how long a store has been silent, for whoever owns the control lease next.
    NoteSilence(v1::NoteSilence),
    /// Write down that a deleted table's time is over. Nothing of it is destroyed before.
    BeginPurge(v1::BeginPurge),
    /// Leave only tombstones of a deleted table.
    PurgeTable { table_id: u64 },
    /// Write down a step of a split or a merge.
    Reshape(v1::ReshapeShard),
    /// Have a store do one.
    OrderReshape { store_id: u64, replica_id: u64, request: v1::ReshapeRequest },
    /// A move that a person asked for is over.
    EndMove { shard_id: u64, from_replica_id: u64 },
    /// Write down a step of a table that moves; shard 0: one of the table as a whole.
    StepMigration { shard_id: u64, op: v1::StepMigration },
    /// Ask the leader to compare checksums.
    CompareReplicas { store_id: u64, request: v1::CompareReplicasRequest },
    /// Tell the leader the changed options of its table.
    SetOptions { store_id: u64, request: v1::SetOptionsRequest },
    /// Record the newer options that the shards of this table have.
    AdoptOptions(Box<v1::TableRecord>),
    /// Write down that the cluster freezes itself, or ends that.
    Intercept(v1::Intercept),
}

/// What an action works on; two actions on one subject never run at the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Subject {
    Shard(u64),
    Replica(u64),
    Table(u64),
    Move(u64),
    Store(u64),
    Cluster,
}

impl Action {
    pub fn subject(&self) -> Subject {
        match self {
            Self::PlaceReplicas { record, .. } | Self::PutShard { record } => {
                Subject::Shard(crate::state::shard_of(record).shard_id)
            }
            Self::ChangeMembers { shard_id, .. } | Self::TransferLeader { shard_id, .. } => {
                Subject::Shard(*shard_id)
            }
            Self::CreateReplica { replica_id, .. } | Self::DestroyReplica { replica_id, .. } => {
                Subject::Replica(*replica_id)
            }
            Self::SetTable { table_id, .. } | Self::PurgeTable { table_id } => Subject::Table(*table_id),
            Self::Reshape(op) => Subject::Shard(op.shard_id),
            // Not the shard: all stores prepare at once, and a leader that hangs must not hold up the next one while keys are
            // frozen. Each order names its version, so two at a time do no harm.
            Self::OrderReshape { replica_id, .. } => Subject::Replica(*replica_id),
            Self::Balance(op) => Subject::Shard(op.shard_id),
            Self::BeginPurge(op) => Subject::Table(op.table_id),
            Self::SetStore(op) => Subject::Store(op.store_id),
            Self::NoteSilence(op) => Subject::Store(op.store_id),
            Self::EndMove { shard_id, .. } => Subject::Move(*shard_id),
            Self::StepMigration { shard_id: 0, op } => Subject::Table(op.table_id),
            Self::StepMigration { shard_id, .. } => Subject::Move(*shard_id),
            Self::CompareReplicas { request, .. } => Subject::Shard(request.shard_id),
            Self::SetOptions { request, .. } => Subject::Shard(request.shard_id),
            Self::AdoptOptions(table) => Subject::Table(table.table_id),
            Self::Intercept(_) => Subject::Cluster,
        }
    }

    /// A word for metrics and logs.
    pub fn name(&self) -> &'static str {
        match self {
            Self::PlaceReplicas { .. } => "place_replicas",
            Self::PutShard { .. } => "put_shard",
            Self::CreateReplica { .. } => "create_replica",
            Self::ChangeMembers { .. } => "change_members",
            Self::TransferLeader { .. } => "transfer_leader",
            Self::Balance(_) => "balance",
            Self::DestroyReplica { .. } => "destroy_replica",
            Self::SetTable { .. } => "set_table",
            Self::SetStore(_) => "set_store",
            Self::NoteSilence(_) => "note_silence",
            Self::BeginPurge(_) => "begin_purge",
            Self::PurgeTable { .. } => "purge_table",
            Self::Reshape(_) => "reshape",
            Self::OrderReshape { .. } => "order_reshape",
            Self::EndMove { .. } => "end_move",
            Self::StepMigration { .. } => "step_migration",
            Self::CompareReplicas { .. } => "compare_replicas",
            Self::SetOptions { .. } => "set_options",
            Self::AdoptOptions(_) => "adopt_options",
            Self::Intercept(_) => "set_mode",
        }
    }
}

/// What should be done, and what cannot be done now.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// Most urgent first.
    pub tasks: Vec<Task>,
    /// What is wanted of a shard and waits, and for what.
    pub waits: Vec<Wait>,
    /// Tables that wait for stores, by id, and how they say so.
    pub short: BTreeMap<u64, String>,
    /// What rules hold back.
    pub held: Vec<Held>,
}

/// Something that is wanted and cannot be done now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    pub shard_id: u64,
    /// The store that it is about: one that leaders or replicas are to leave, or 0.
    pub store_id: u64,
    /// What waits for what, for a person.
    pub reason: String,
}

/// Everything that should be done now, most urgent first.
pub fn plan(state: &State, observations: &Observations, settings: &Settings, now: Now) -> Vec<Task> {
    plan_and_waits(state, observations, settings, now).tasks
}

/// The same, with what waits. It looks at every shard; an [`Agenda`] does not.
pub fn plan_and_waits(state: &State, observations: &Observations, settings: &Settings, now: Now) -> Plan {
    let view = View::new(state, observations, settings, now);
    let (scope, traffic) = (Scope::whole(&view), traffic::Traffic::count(&view));
    plan_within(view, scope, &traffic).0
}

/// All rules, in the order of their urgency.
fn plan_within(view: View<'_>, scope: Scope, traffic: &traffic::Traffic) -> (Plan, Scope) {
    let (load, led) = (place::Load::new(traffic), evacuate::led(&view));
    let mut planner = Planner {
        mode: view.state.mode(),
        unforced_left: view.state.unforced_left(view.now.wall_ms),
        view,
        scope,
        load,
        offers: BTreeMap::new(),
        led,
        founding: BTreeMap::new(),
        strays: BTreeMap::new(),
        plan: Plan::default(),
    };
    planner.mind_mode();
    planner.evacuate();
    planner.shards();
    planner.moves();
    planner.options();
    planner.reshapes();
    planner.migrations();
    planner.stores();
    planner.tables();
    planner.begin_purges();
    planner.destroy();
    planner.balance();
    planner.silences();
    planner.note_patience();
    (planner.plan, planner.scope)
}

/// A plan in the making.
struct Planner<'a> {
    view: View<'a>,
    mode: v1::Mode,
    /// Of this minute's budget, less what this plan has begun.
    unforced_left: usize,
    scope: Scope,
    load: place::Load,
    /// By StoreCluster, and in it by store; made when a shard of it needs a place.
    offers: BTreeMap<&'a str, Vec<place::Offer<'a>>>,
    /// Shards led by each store, those included that this plan moves.
    led: BTreeMap<u64, u64>,
    /// New shards without a leader that this plan has come past, by table.
    founding: BTreeMap<u64, usize>,
    /// What may close holes, by table; made when one of them is looked into.
    strays: BTreeMap<u64, Vec<v1::Shard>>,
    plan: Plan,
}

impl Planner<'_> {
    fn push(&mut self, action: Action, reason: impl Into<String>) {
        let reason = reason.into();
        if !self.holds(&action, &reason) {
            self.plan.tasks.push(Task { action, reason });
        }
    }

    fn wait(&mut self, shard_id: u64, store_id: u64, reason: impl Into<String>) {
        self.plan.waits.push(Wait { shard_id, store_id, reason: reason.into() });
    }
}
