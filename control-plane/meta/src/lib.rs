//! What is true (the records of metadata) and what should be done about it (the plan).
//!
//! ```text
//!  MetaCommand --apply--> State --image/change--> mirrors (control, router, access)
//!                           |
//!  observations --gate::decide(state, observations, question, now)--> granted, or who blocks
//!  heartbeats --> Observations --plan(state, observations, now)--> tasks with reasons
//! ```
//!
//! `State` is authoritative and small: stores, store clusters, tables, shards, the control lease.
//! Who leads a shard, how loaded a store is and when it was last heard of is soft state: it lives in
//! [`plan::Observations`] of cluster control and is never written down here. Only of a store's silence a few steps are,
//! so that a dead store is given up though control begins anew meanwhile.
//!
//! Never: I/O, clocks, randomness, async. Time comes inside the command and never goes back.
//!
//! ## Invariants (`State::check`)
//! - ids are handed out once: every id in a record is below `next_id`;
//! - uuids are unique, addresses are unique among stores that are not removed;
//! - names of tables that are not deleted are unique;
//! - the shards of a table cover all keys, without holes or overlaps;
//! - a shard's replicas lie on distinct stores, and no replica id occurs twice;
//! - epochs never go back; a removed store never returns; a purged shard never returns;
//! - what is destroyed was written down here first (`destruction`);
//! - a store is under one disruption lease at most; a lease goes only with proof or with its replicas.
//!
//! Where to start: a command -> `apply/`; a file or a wire form -> `image`; a copy -> `mirror`;
//! what cluster control will do -> `plan/`; whether a store may be stopped -> `gate/`; whose clock counts
//! -> `clock`; when data may go -> `destruction`; a table that moves -> `migration`; when all of it is lost -> `cold`,
//! `rebuild/`; what is held back -> `intercept`; who may do what -> `rights/`; how much a tenant may have ->
//! `tenant_limits`.

mod apply;
mod check;
pub mod clock;
pub mod cold;
mod concerned;
pub mod conversion;
pub mod destruction;
mod error;
mod feature;
pub mod gate;
mod id_map;
mod image;
mod impairment;
mod index;
pub mod intercept;
pub mod migration;
mod mirror;
mod name_map;
pub mod plan;
pub mod quota;
pub mod rebuild;
mod reported_options;
mod restore;
mod rights;
mod roll_group;
mod room;
mod route_number;
pub mod splits;
mod state;
mod tenant_limits;

pub use apply::log_marks::is_later_mark;
pub use apply::{DECISION_MS_MAX, GIVEN_UP, era, is_reshaping};
pub use error::{ImageError, Reject};
use feature::Feature;
pub use id_map::IdMap;
pub use image::{FORMAT_VERSION, ImageParts, join_parts};
pub use impairment::Impairment;
pub use index::Changed;
pub use name_map::NameMap;
pub use restore::restore_fence;
pub use rights::Identity;
pub use roll_group::{ROLL_GROUPS_MAX, RollGroup, roll_group};
pub use route_number::route_number;
pub use state::{Applied, State, TABLE_RETENTION_MS};
pub use tenant_limits::TenantUsage;

/// Name of the store cluster and of the table that exist from the start.
pub const DEFAULT_NAME: &str = "default";
