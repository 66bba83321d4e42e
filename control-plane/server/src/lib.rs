//! The four roles that decide and tell, as servers: metadata, cluster control, routing and access.
//!
//! ```text
//! stores --Register, Heartbeat--> control --Propose--> meta members (Raft group, shard 0)
//!   ^                              |  |                      | Watch: snapshot, then changes
//!   '--Create/Destroy/Change/Move--'  '--WatchLeaders--.     v
//!                                                      '-> routing --Resolve, Subscribe--> SDK
//! tools --Admin--> access --forward--> control          access <--Discover-- SDK
//! ```
//! Each role is `Config` + `start(config, shutdown)`; [`embedded`] runs one of each on one listener.
//!
//! Never: data of tables. Decisions are pure and live in `undb-meta`; here is only the I/O around.
//!
//! Where to look: what is true -> `meta`; who decides and does -> `control`; what clients are told
//! -> `routing`, which users know as the role `router`; where they begin -> `access`; a copy of metadata in a process -> `client`.

pub mod access;
mod audit;
pub mod client;
pub mod control;
pub mod embedded;
mod error;
pub mod meta;
pub mod report;
pub mod routing;
mod running;
mod sealed;

pub use error::ServerError;
pub use running::{Running, ServerRole};

/// Counts a change that a rule has stopped; `place` is `control` or `router`.
fn count_intercepted(place: &'static str, rule: undb_proto::v1::Rule) {
    if rule != undb_proto::v1::Rule::Unspecified {
        metrics::counter!("undb_intercepted_changes_total", "place" => place, "rule" => rule.name())
            .increment(1);
    }
}
