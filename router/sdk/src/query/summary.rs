//! Queries that return aggregates or top rows. The stores summarize their own records, and the client merges the results.

use std::time::Instant;
use undb_rows::{
    Aggregate, Goal, Partial, Plan, Refusal, SUMMARY_BYTES_MAX, Selection, Summary, Top, TopRow, Value,
    Wanted, encode_summary,
};
use undb_types::decode_key;

use super::work::{Summarizing, Work};
use super::{Cut, Keys, Query, QueryRange, Row};
use crate::table::unfit;
use crate::{Error, Key, Result, SnapshotTable, Table};

/// The rows that [`Table::aggregate`] and [`Table::top`] summarize, and the bounds of that work.
#[derive(Clone, Debug, Default)]
pub struct SummaryQuery {
    /// Which records are rows.
    pub selection: Selection,
    /// Where to look. A record that is in several of these counts once for each.
    pub keys: Vec<Keys>,
    /// Lowers the limit of 4 MiB on what is kept of top rows, minimums and maximums.
    pub bytes_max: Option<u64>,
    /// The most records that the stores examine in all.
    pub examined_max: Option<u64>,
    /// Lowers the number of records that one request examines. It does not change the result.
    pub examined_per_request: Option<u32>,
    /// When the query ends at the latest.
    pub until: Option<Instant>,
    /// Leaves out the records that do not decode as the selection says, and counts them in [`SummaryAnswer::misfits`]. Without it,
    /// such a record fails the query with the code `WRONG_KIND`.
    pub accepts_misfits: bool,
}

/// The result of a [`SummaryQuery`], and its cost.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct SummaryAnswer<T> {
    /// The summary of all selected rows, or the reason why there is none.
    pub result: Result<T, NoSummary>,
    /// The records that were left out because they, or their siblings, do not decode as the selection says.
    pub misfits: u64,
    /// One of those records.
    pub first_misfit: Option<Key>,
    /// The records that the stores have examined.
    pub examined: u64,
    /// The requests to stores, including failed ones.
    pub requests: u32,
}

/// Why a [`SummaryQuery`] has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NoSummary {
    /// The values of the rows allow none.
    #[error(transparent)]
    Refused(Refusal),
    /// A bound was reached first.
    #[error(
        "the query reached a bound ({0:?}) before it had read all rows; raise the bound or read fewer keys"
    )]
    Cut(Cut),
}

impl Table {
    /// Computes up to 16 aggregates in the stores, and returns one value for each. The sum of no values is 0, and their
    /// minimum and maximum are null. Rights, consistency and retries are those of [`Table::query`].
    pub async fn aggregate(
        &self,
        query: &SummaryQuery,
        aggregates: &[Aggregate],
    ) -> Result<SummaryAnswer<Vec<Value>>> {
        let goal = Goal::Aggregates(aggregates.to_vec());
        self.summarize(query, goal, |partial| partial.into_values().map_err(|_| unfit())).await
    }

    /// Returns the first rows of an order, at most 10,000. Rows that tie are in the order of a scan.
    pub async fn top(
        &self,
        query: &SummaryQuery,
        top: &Top,
        wanted: Wanted,
    ) -> Result<SummaryAnswer<Vec<Row>>> {
        let partitioning = self.partitioning();
        let row = |TopRow { key, version, value }| {
            let (hash, sort) = decode_key(partitioning, &key).map_err(|_| unfit())?;
            Ok(Row { key: Key { hash, sort }, value, version, draw: 0 })
        };
        let finish = |partial: Partial| match partial.into_rows() {
            Ok(rows) => rows.into_iter().map(row).collect::<Result<Vec<_>>>().map(Ok),
            Err(refusal) => Ok(Err(refusal)),
        };
        self.summarize(query, Goal::Top(top.clone(), wanted), finish).await
    }

    async fn summarize<T>(
        &self,
        asked: &SummaryQuery,
        goal: Goal,
        finish: impl FnOnce(Partial) -> Result<Result<T, Refusal>>,
    ) -> Result<SummaryAnswer<T>> {
        self.core.require_direct_routing()?;
        let invalid = |error| Error::invalid(format!("the summary of the query: {error}"));
        let summary = Summary::new(asked.selection.clone(), goal).map_err(invalid)?;
        let query = Query {
            plans: vec![Plan::default()],
            ranges: asked.keys.iter().map(|keys| QueryRange::new(0, keys.clone())).collect(),
            examined_max: asked.examined_max,
            until: asked.until,
            accepts_misfits: asked.accepts_misfits,
            ..Query::default()
        };
        // In a request, 0 means no bound.
        let bytes_max = asked.bytes_max.unwrap_or(u64::MAX).clamp(1, SUMMARY_BYTES_MAX as u64) as u32;
        let summarizing = Summarizing {
            partial: Partial::new(&summary, bytes_max as usize),
            bytes_max,
            examined_per_request: asked.examined_per_request,
        };
        let mut work = Work::new(&query, self.partitioning())?;
        work.summarize(encode_summary(&summary).map_err(invalid)?, summarizing, &self.route.current());
        let cut = self.complete(&query, &mut work).await?.filter(|_| !work.is_done());
        let result = match cut {
            Some(cut) => Err(NoSummary::Cut(cut)),
            None => finish(work.take_partial().ok_or_else(unfit)?)?.map_err(NoSummary::Refused),
        };
        let answer = query.refuse_misfits(self.name(), work.answer(cut)?)?;
        Ok(SummaryAnswer {
            result,
            misfits: answer.ranges.iter().map(|rows| rows.misfits).sum(),
            first_misfit: answer.ranges.into_iter().find_map(|rows| rows.first_misfit),
            examined: answer.examined,
            requests: answer.requests,
        })
    }
}

impl SnapshotTable {
    /// Works like [`Table::aggregate`].
    pub async fn aggregate(
        &self,
        query: &SummaryQuery,
        aggregates: &[Aggregate],
    ) -> Result<SummaryAnswer<Vec<Value>>> {
        self.0.aggregate(query, aggregates).await
    }

    /// Works like [`Table::top`].
    pub async fn top(
        &self,
        query: &SummaryQuery,
        top: &Top,
        wanted: Wanted,
    ) -> Result<SummaryAnswer<Vec<Row>>> {
        self.0.top(query, top, wanted).await
    }
}
