//! Forecasts of load and size, and capacity plans, as pure functions.
//!
//! Nothing here reads a clock, a file or the network, so the same input always gives the same result.
//!
//! The *capacity rule*: for the next 14 days, and with its largest store lost, a StoreCluster needs at most 80 % of its
//! disk, and its peak load fits its CPU. [`propose`] returns the steps that restore the rule or, if it holds, steps that
//! save cost. [`review`] decides whether an unapproved plan is still good, and [`next_step`] drives an approved plan.
//!
//! ```text
//! series.rs   hourly values, in which missing history is a gap and never a zero
//! forecast/   load by hour, the peak to provide for, growth in size, and the time until a limit
//! input.rs    what the planner is told: usage, history and specs
//! report.rs   that input, from the response to `ReadUsage`
//! plan.rs     what it answers: steps, shortfalls and advice
//! resource.rs a stored plan, with its approval and progress
//! model/      the demand and capacity of each StoreCluster, under a placement that can be changed
//! propose/    the search for steps
//! execute/    the checks on a plan that has been proposed
//! ```
//!
//! An unapproved plan stays for a day while it is needed and sufficient, and is then superseded. A plan has at most 32 steps,
//! one plan is open at a time, and the last 20 are kept.

mod error;
mod execute;
mod forecast;
mod input;
mod model;
mod plan;
mod propose;
mod report;
mod resource;
mod series;
mod text;

pub use error::Error;
pub use execute::{Approval, Decision, MigrationState, Progress, Review, next_step, review};
pub use forecast::*;
pub use input::*;
pub use plan::*;
pub use propose::{propose, propose_retirement};
pub use resource::{PlanPhase, PlanSpec, PlanStatus, StoredPlan};
pub use series::{Hour, Series};
