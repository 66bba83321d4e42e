//! The work that a store does without a request: flushes, purges, garbage collection, expiry and memory limits.

pub(crate) mod agenda;
pub(crate) mod changed;
mod collect;
pub(crate) mod compact;
mod maintain;
pub(crate) mod memory;
mod request_ids;
pub(crate) mod retention;
mod slow;
mod tend;
