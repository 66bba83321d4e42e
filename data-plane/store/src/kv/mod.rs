//! The `Kv` service: sessions, reads, writes. And `Export`, the long read of a backup.

pub(crate) mod admission;
pub(crate) mod barrier;
pub(crate) mod batcher;
pub(crate) mod budget;
mod causal;
pub(crate) mod check;
mod clock_bound;
mod connection;
mod export;
mod kind_guards;
pub(crate) mod large;
pub(crate) mod locks;
mod message;
mod query;
mod read;
mod reply;
pub mod restore_fence;
mod retries;
pub(crate) mod rights;
pub(crate) mod seats;
mod server;
mod session;
pub mod site;
mod site_writes;
pub(crate) mod stale;
pub(crate) mod transaction;
pub(crate) mod turns;
pub(crate) mod wire;
mod write;
mod write_limit;
pub(crate) mod writer;

pub use export::ExportServer;
pub use server::KvServer;
pub(crate) use server::room_for_held_up;
