//! `undb bench graph`: a social network, its queries, and the loop that times them.
//!
//! ```text
//! Social ──▶ CSV and a mapping, or a table          Question + Draw ──▶ Asked: Direct | Bolt ──▶ Answer
//! ```
//! Everything follows from a seed and a number: the n-th vertex and the n-th query are the same on every machine. An
//! answer has a digest that does not depend on who gave it, so that two servers or two engines can be shown to agree.

mod bolt;
mod check;
mod churn;
mod csv;
mod dice;
mod direct;
mod measure;
mod question;
mod scan;
mod social;

pub use bolt::{Bolt, BoltFailure, BoltOptions};
pub use check::{Doubt, check};
pub use churn::Churn;
pub use csv::Written;
pub use direct::Direct;
pub use measure::{Measured, Plan, Report, measure};
pub use question::{Answer, Asked, Draw, Over, Query, Question, Returns};
pub use scan::{Events, ScanReport};
pub use social::{INDEXED, Mix, Social};
