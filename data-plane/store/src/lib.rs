//! The process that hosts many shards: one directory, one log, one engine, many Raft groups.
//!
//! - **What**: the role `store`. It registers with cluster control, keeps the replicas it is told to
//!   keep, serves the `Kv`, `Store` and `RaftTransport` services, and looks after its disk.
//! - **What not**: it never decides where replicas live, and never deletes data because it is missing
//!   from somebody's list: only an explicit order with a covering epoch destroys a copy.
//! - **Picture**:
//! ```text
//! client --Session--> check --read---> barrier ------------> Shard (engine) --> answer
//!                       |                                       ^
//!                       +---write--> batcher -> entry -> Group -+ apply (machine)
//! control --orders--> admin        heartbeat --> control       maintain: flush, purge, gc, sweep
//! ```
//! - **Invariants**: see [`directory`] (identity before data, tombstones for ever), `batcher` (one key
//!   once an entry) and `barrier` (a read is served by a barrier that began after it came).
//! - **What ends the process**: a poisoned log or engine, and a panic in what all shards share. What is wrong
//!   with one replica costs that replica (`machine`, `mend`, `set_aside`): its group closes, heartbeats say why,
//!   control makes another, and the others go on.
//! - **Start** at [`start()`], then `kv/session.rs` for a request's way.

// For the support of the tests beside this crate, which one test inside of it uses too.
#[cfg(test)]
extern crate self as undb_store;

mod background;
mod bulk;
mod changes;
mod compare;
mod concerns;
mod config;
mod control;
pub mod directory;
mod disk;
mod error;
mod kv;
mod load;
mod meters;
mod open_files;
mod parts;
mod quota;
mod readiness;
mod relay;
mod replica;
mod report;
mod request_window;
mod reshape;
mod start;
mod stop;
mod store;

pub use config::{
    CacheMode, CompareConfig, Config, EngineConfig, LimitConfig, LogConfig, RaftConfig, ReadBarrier,
    StorageConfig,
};
pub use error::StoreError;
pub use start::{Env, Running, StoreRole, identity_of, start, start_with};
