//! Many Raft groups on one log, over long-lived streams between stores.
//!
//! **What**: a [`Host`] opens [`Group`]s; each replicates opaque commands to a [`Machine`]. Messages of all
//! groups to one store share a few connections. Shards and metadata both run on it; nobody else knows
//! openraft.
//! **Not**: what a command means, where replicas should be, when to purge.
//!
//! ```text
//!  propose ──► Group ──► openraft ──► GroupLog ──► undb-log (one fsync for many groups)
//!                          │   ▲
//!                          │   └── StateMachine ──► Machine::apply (entry + where it lies in the log)
//!                          └── Network ──► Peers: one link a store and traffic ══ gRPC ══► Service ──► Group
//! ```
//!
//! Invariants:
//! - openraft hears that an append is flushed from the log's callback after the sync, and from nowhere
//!   else; votes are durable when `save_vote` returns.
//! - A command's bytes are in the log unchanged: `Log::locate(index)` is the command's place.
//! - A request of another cluster or for another store is refused before any group sees it.
//! - A replica that comes back gives no vote until the lease it may have backed is over.
//! - Reads by lease are linearizable as long as clocks run at about the same speed (`lease.rs`). A machine that was
//!   suspended asks a quorum first (`pause.rs`); one whose hypervisor stopped *all* its clocks cannot know,
//!   and may answer from before the pause for one more lease. Where that happens, use `Barrier::ReadIndex`.
//! - Time for commands (`Host::now_ms`) is what a majority of the stores says, never one clock
//!   (`neighbours.rs`).
//! - A replica whose log may have lost acknowledged entries gives no vote that could cost them (`doubt.rs`), and its
//!   leader sends them again (`transport/network/refill.rs`). It follows no leader before it has asked which vote it may
//!   have lost (`doubt/recall.rs`).
//! - A host whose disk is older than what a peer has seen of it handles no message of that peer (`rollback.rs`).
//! - A replica that was forced to continue alone refuses its previous members (`recovery.rs`).
//! - All tasks of a group run on one driver, which wakes the log's writer and each link once per turn (`driver/`).
//! - A replica has one owner at a time (`owner.rs`): openraft, or, while nothing is to be decided, the fast path (`fast_path/`).
//! - A group without work sleeps: it has no timer and sends nothing (`pulse/`).
//! - purge floor <= snapshot position <= applied, always.
//!
//! Not yet: a snapshot that goes on where it broke off (it starts over).
//!
//! Where to start: `host.rs`, then `group.rs`; the wire is in `codec.rs` and `transport/`.

// The tests' machine names this crate as others do.
#[cfg(test)]
extern crate self as undb_raft;

mod apply_gate;
mod codec;
mod config;
mod doubt;
mod driver;
mod error;
mod fast_path;
mod follow;
mod group;
mod host;
mod kinds;
mod launcher;
mod lease;
mod machine;
mod members;
mod neighbours;
mod owner;
mod pause;
mod proposals;
mod propose;
mod pulse;
mod recovery;
mod rollback;
mod room;
mod runtime;
mod shortage;
mod state_machine;
mod status;
mod storage;
mod transport;
mod view;

pub use apply_gate::ApplyHold;
pub use codec::KIND_COMMAND;
pub use config::{AddressBook, FastPath, HostOptions, LastKnown, Timing};
pub use driver::after_turn;
pub use error::RaftError;
pub use group::{COMMAND_BYTES_MAX, Group};
pub use host::Host;
pub use kinds::Member;
pub use lease::Barrier;
pub use machine::{Committed, Machine, Payload, SnapshotSource};
pub use members::first_membership;
pub use neighbours::DiskRoom;
pub use pulse::Changes;
pub use recovery::{RecoveryPoint, generation_of};
pub use rollback::{ReplicaOwner, is_rolled_back};
pub use status::{GroupStatus, GroupWatch, PeerStatus};
pub use transport::{CopyRate, CopyWork, Foreground, Service};
