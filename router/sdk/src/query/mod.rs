//! Queries: many ranges of a table, filtered beside the data (docs/develop/pushdown.md). `work.rs` (pure) knows what is left of each
//! range; `invoke/query.rs` asks the stores for it.

mod summary;
mod work;

use bytes::Bytes;
use std::time::Instant;
use undb_rows::Plan;

use crate::{Error, ErrorCode, Key, Result, Span};

pub use summary::{NoSummary, SummaryAnswer, SummaryQuery};
pub(crate) use work::{Batch, Work};

/// What [`crate::Table::query`] asks. Its bounds end it with what it has found, not with an error; each store that is asked
/// may go one row beyond them.
#[derive(Clone, Debug, Default)]
pub struct Query {
    /// At most 16.
    pub plans: Vec<Plan>,
    /// Any number.
    pub ranges: Vec<QueryRange>,
    /// Of the whole answer.
    pub rows_max: Option<u64>,
    /// Of the whole answer: keys, values, and 16 a row.
    pub bytes_max: Option<u64>,
    /// Records that the stores look at.
    pub examined_max: Option<u64>,
    /// When it ends at the latest.
    pub until: Option<Instant>,
    /// Leaves out the records that do not decode as their plan says, and counts them in [`Rows::misfits`]. Without it, such a record
    /// fails the query with the code `WRONG_KIND`.
    pub accepts_misfits: bool,
}

/// Some keys, and what is asked of them.
#[derive(Clone, Debug)]
pub struct QueryRange {
    /// Its place in [`Query::plans`].
    pub plan: usize,
    /// Which.
    pub keys: Keys,
    /// At most so many rows that pass the filter: the first, or a sample if the plan says so.
    pub limit: Option<u32>,
    /// Go on at a [`Rows::next`]. Limit, sample and distinct begin anew.
    pub resume: Option<Bytes>,
}

impl Query {
    /// Fails if an answer from `table` has left out a record that it could not decode, unless the query accepts that.
    pub(crate) fn refuse_misfits(&self, table: &str, answer: Answer) -> Result<Answer> {
        let misfit = answer.ranges.iter().find_map(|rows| rows.first_misfit.as_ref());
        let Some(key) = misfit.filter(|_| !self.accepts_misfits) else { return Ok(answer) };
        let message = format!(
            "the record with the key `{}` and the sort key `{}` in table {table:?} does not decode as the query's layout says, \
             so the result would be incomplete; correct or delete the record, or set `accepts_misfits` to leave such records out",
            key.hash.escape_ascii(),
            key.sort.escape_ascii(),
        );
        Err(Error::Rejected { code: ErrorCode::WrongKind, message })
    }
}

impl QueryRange {
    /// Without a limit.
    pub fn new(plan: usize, keys: Keys) -> Self {
        Self { plan, keys, limit: None, resume: None }
    }

    /// With this limit.
    pub fn limit(self, limit: Option<u32>) -> Self {
        Self { limit, ..self }
    }
}

/// The keys of a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Keys {
    /// Costs less than a span of one key.
    One(Key),
    /// One that has several shards is read from one after the other.
    Span(Span),
}

/// What a query has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answer {
    /// As [`Query::ranges`].
    pub ranges: Vec<Rows>,
    /// The bound that has ended it; then some ranges have a `next`.
    pub cut: Option<Cut>,
    /// As [`Query::examined_max`] counts.
    pub examined: u64,
    /// As [`Query::bytes_max`] counts.
    pub bytes: u64,
    /// To stores, those in vain too.
    pub requests: u32,
}

/// One of the bounds of a [`Query`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    Rows,
    Bytes,
    Examined,
    Time,
}

/// What one range has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rows {
    /// In key order.
    pub rows: Vec<Row>,
    /// It was cut here: rows, and a sample too, are of the keys before.
    pub next: Option<Bytes>,
    /// With [`Query::accepts_misfits`], the records that do not decode as the plan says.
    pub misfits: u64,
    /// One of them.
    pub first_misfit: Option<Key>,
}

/// Its bytes are slices of an answer: who keeps a few rows for long copies them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// Whole.
    pub key: Key,
    /// What the plan wants of the value; [`undb_rows::decode_fields`] reads fields.
    pub value: Bytes,
    /// The token for compare-and-set.
    pub version: u64,
    /// A sample is the rows with the lowest draws: so the samples of several ranges make one. 0: it is of none.
    pub draw: u64,
}
