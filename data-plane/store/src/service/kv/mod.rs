//! The `Kv` service. `server.rs` decodes messages, `session.rs` dispatches their requests, and `arrival.rs` checks each one.

pub(crate) mod arrival;
mod get_batch;
mod name_pattern;
mod pinned;
mod query;
pub(crate) mod range_deletion;
pub(crate) mod read;
pub(crate) mod server;
pub(crate) mod session;
mod site_writes;
