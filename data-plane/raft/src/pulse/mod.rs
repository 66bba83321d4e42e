//! When a group sends heartbeats, stands for election, or sleeps. openraft's own timer is off: it would send heartbeats in
//! every idle group.
//!
//! ```text
//!  anything that the group does ──┐                       ┌── heartbeat, election, "do you lead?"
//!  a read that wants its lease ───┼─► awake ─► pacemaker ─┤   (`rules.rs` decides)
//!  a pair: silence, restart, alarm┘     ▲                 └── asleep: no timer, no message
//!                                       └── not settled yet ──┘
//! ```
//! Stores watch each other once a *pair* (`pairs.rs`), and a store raises an *alarm* for a shard when its replica stops being what
//! others took it for: it closes, stops, changes its vote, hands its leadership over, or loses its quorum. So what a replica has
//! answered once still holds as long as its store answers and raises no alarm: the store *vouches* for it.
//!
//! ## Invariants
//! - An answer is vouched for only if its question was sent while the pair was watched, and after the last alarm.
//! - Vouching decides who sleeps and who stands, never who may read or who is elected: a lease rests on the acknowledgements of
//!   the group itself (`lease.rs`), and openraft judges votes. A mistake here costs time, not data.
//! - A group in which nothing has changed sends its heartbeats in a list for each store (`lists.rs`). The answers count as
//!   acknowledgements, because each comes with a promise not to vote (`promise.rs`).
//! - A peer that cannot be watched (an older build, a host that does not sleep) is never vouched for, and gets plain Raft.
//!
//! ## Cost
//! A sleeping group: nothing, apart from one timer after a write. One that is awake: a look of a few microseconds, one to four times a heartbeat. A pair: one message each
//! way every other heartbeat, whatever the number of its groups.

mod announcements;
mod awake;
mod election;
mod lists;
mod pacemaker;
mod pairs;
mod promise;
mod rules;
mod stalls;

pub(crate) use awake::Awake;
pub use awake::Changes;
pub(crate) use lists::answer_list;
pub(crate) use pacemaker::{following, is_alone, leading, run};
pub(crate) use pairs::Pairs;
pub(crate) use promise::Candidacy;
pub(crate) use rules::{Ack, Memory};

use crate::config::Timing;
use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::Wake;
use tokio::sync::Notify;
use tokio::time::Instant;
use undb_types::GroupId;

/// What the pacemaker, the network and the readers of one group share.
pub(crate) struct Pulse {
    pub id: GroupId,
    pub pairs: Arc<Pairs>,
    awake: Arc<Awake>,
    /// It is in the list of `awake`.
    is_listed: AtomicBool,
    /// The group has not taken what the pacemaker told it last. One that stands still gets no more.
    is_busy: AtomicBool,
    /// Its election waits for its turn, or is under way.
    is_standing: AtomicBool,
    /// Voters that have not given their vote in that election.
    pub refusals: AtomicUsize,
    /// Signals that a wait for a silent store may have to end: a purge is due, or the leader or the members have changed.
    pub replans: Notify,
    /// Counts the owners that the replica has had. A client sends only for the owner that has made it.
    pub owner_epoch: AtomicU64,
    // Rank: after the group's metrics and after `Pairs`.
    memory: Mutex<Memory>,
}

impl Pulse {
    pub fn new(id: GroupId, timing: Timing, pairs: Arc<Pairs>, awake: Arc<Awake>) -> Arc<Self> {
        let memory = Mutex::new(Memory::new(id.replica.0, timing, Instant::now()));
        Arc::new(Self {
            id,
            pairs,
            awake,
            is_listed: AtomicBool::new(false),
            is_busy: AtomicBool::new(false),
            is_standing: AtomicBool::new(false),
            refusals: AtomicUsize::new(0),
            replans: Notify::new(),
            owner_epoch: AtomicU64::new(0),
            memory,
        })
    }

    pub fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock()
    }

    /// Changes what is remembered, and has the pacemaker look at it.
    pub fn change<T>(self: &Arc<Self>, change: impl FnOnce(&mut Memory) -> T) -> T {
        let changed = change(&mut self.memory());
        self.wake_by_ref();
        changed
    }

    /// Ends the waits for silent stores that hold up a purge up to here.
    pub fn want_purge(&self, index: u64) {
        let mut memory = self.memory();
        memory.purge_index = memory.purge_index.max(Some(index));
        drop(memory);
        self.replans.notify_waiters();
    }

    /// Ends the work of the clients that the replica's previous owner has left behind.
    pub fn retire_clients(&self) {
        self.owner_epoch.fetch_add(1, Ordering::SeqCst);
        self.replans.notify_waiters();
    }

    /// Keeps the group awake until the write has its outcome. openraft tells nothing while it waits for a disk that hangs, so
    /// without this it would look settled, and its followers would go on trusting it.
    pub fn begin_write(self: &Arc<Self>) -> Writing {
        self.change(|memory| memory.writes += 1);
        Writing(self.clone())
    }
}

/// A write that has no outcome yet.
pub(crate) struct Writing(Arc<Pulse>);

impl Drop for Writing {
    fn drop(&mut self) {
        self.0.memory().writes -= 1;
    }
}

/// A sleeping group leaves this waker with openraft's metrics, which change with everything that it does. So no path into
/// openraft has to remember to wake it.
impl Wake for Pulse {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.awake.add(self);
    }
}
