//! Records seen as rows: how a data model lays them out, and what a store filters beside the data (docs/develop/pushdown.md).
//!
//! **What it does.** Encodes the [`Fields`] of a value and the [`Column`]s of a sort key. A [`Plan`] says how records decode
//! into rows and which are wanted; an [`Evaluation`] runs plans over whatever gives it [`Records`]. It can also
//! reduce the rows of a [`Summary`] to a [`Partial`] result.
//!
//! **What it never does.** I/O, clocks, or any model's own code.
//!
//! **Invariants.** No bytes make it panic, or nest deeper than [`DEPTH_MAX`]. A plan that needs no value asks for none. A
//! record that does not fit its layout is counted. Where a range is cut changes neither its rows nor its sample.

mod coding;
mod column;
mod error;
mod evaluate;
mod fields;
mod filter;
mod order;
mod packed;
mod partial;
mod plan;
mod prepared;
mod summary;
mod value;
mod wire;

pub use column::{Column, push_int, push_text};
pub use error::Error;
pub use evaluate::{Ask, Bounds, Evaluation, Outcome, Record, Records, Spent, SummaryRecords};
pub use fields::{DEPTH_MAX, ITEMS_MAX, decode_fields, encode_fields};
pub use filter::{Compare, Filter, int_to_float};
pub use packed::{Picked, pack, unpack};
pub use partial::{Partial, Refusal, TopRow};
pub use plan::{Layout, Plan, Source, Wanted};
pub use summary::{
    Aggregate, Goal, SUMMARY_BYTES_MAX, SUMMARY_FIELDS_MAX, Selection, Sibling, SortField, Summary,
    TOP_LEN_MAX, Top,
};
pub use value::{Fields, Name, Value};
pub use wire::{
    PARTS_MAX, PLANS_MAX, RANGES_MAX, decode_plans, decode_summary, encode_plans, encode_summary,
};
