//! Scripted tests of the fast path: one for each rule, and for each assumption about openraft.
//!
//! The replicas run with a timing in which no lease, promise or election timeout ends (`harness.rs`). Only the script starts
//! an election, so a slow machine delays a test but cannot change its outcome.

#[path = "../../tests/support/mod.rs"]
#[allow(clippy::duplicate_mod)]
mod support;

mod faults;
mod harness;

mod contract;
mod differential;
mod entering;
mod failures;
mod follower;
mod leader;
mod purging;
mod quorum;
mod reelection;
mod repair;
mod resending;
mod takeover;
mod votes;
mod vouching;
