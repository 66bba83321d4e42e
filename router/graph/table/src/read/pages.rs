//! Reads any number of ranges within the budgets: in one round of requests if the answers fit a page, else in more.

use undb_graph_model::{Answer, Error, Limit, Result};
use undb_rows::Plan;
use undb_sdk::{Cut, Query, QueryRange, Row};

use super::Reader;
use super::shared::Page;
use crate::error::from_sdk;

const PAGE_BYTES_FIRST: u64 = 1 << 20;
const PAGE_BYTES_FOR_A_RANGE: u64 = 32 << 10;
const PAGE_BYTES_MAX: u64 = 64 << 20;
/// Beside keys and values: as a message, and decoded.
const ROW_BYTES: u64 = 192;
const RANGE_BYTES: u64 = 384;

/// Ranges are made when their turn comes: a list of all could be larger than their answers.
pub(super) struct Ranges<'a> {
    pub plans: &'a [Plan],
    pub len: usize,
    pub make: &'a (dyn Fn(usize) -> QueryRange + Sync),
    pub of: Records,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Records {
    Edges,
    Vertices,
}

/// Gets each row with the number of its range, those of one range in their order. Charges what it keeps.
pub(super) type Take<'a> = dyn FnMut(usize, Row) -> Result<()> + Send + 'a;

impl Reader {
    /// After [`Error::Spent`], `take` has got what there was room for.
    pub(super) async fn read(&self, ranges: Ranges<'_>, take: &mut Take<'_>) -> Result<()> {
        let mut wanted_bytes = PAGE_BYTES_FIRST + PAGE_BYTES_FOR_A_RANGE * ranges.len as u64;
        let mut query = Query { plans: ranges.plans.to_vec(), ..Query::default() };
        let (mut numbers, mut made) = (Vec::new(), 0);
        while made < ranges.len || !numbers.is_empty() {
            wanted_bytes = wanted_bytes.min(PAGE_BYTES_MAX);
            let page = self.meter.page(wanted_bytes)?;
            while made < ranges.len && (numbers.len() as u64) < page.bytes / 4 / RANGE_BYTES {
                numbers.push(made);
                query.ranges.push((ranges.make)(made));
                made += 1;
            }
            let edges_left = (ranges.of == Records::Edges).then(|| self.meter.edges_left());
            // One more tells a budget that is just enough from one that is not.
            query.examined_max = edges_left.map(|left| left.saturating_add(1));
            let answer = self.ask(&mut query, &page).await?;
            let (looked_at, mut rows_left) =
                (self.count_edges(&answer, ranges.of), edges_left.unwrap_or(u64::MAX));
            let asked = std::mem::take(&mut numbers).into_iter().zip(std::mem::take(&mut query.ranges));
            for ((number, mut range), rows) in asked.zip(answer.ranges) {
                for row in rows.rows {
                    if ranges.of == Records::Edges && !is_marker(&row) {
                        rows_left = rows_left.checked_sub(1).ok_or(Error::Spent(Limit::Edges))?;
                        // A sample that is cut begins anew; who takes its rows keeps the lowest draws of all.
                        range.limit = range.limit.map(|limit| limit.saturating_sub(u32::from(row.draw == 0)));
                    }
                    take(number, row)?;
                }
                if rows.next.is_some() && range.limit != Some(0) {
                    numbers.push(number);
                    query.ranges.push(QueryRange { resume: rows.next, ..range });
                }
            }
            looked_at?;
            if answer.cut == Some(Cut::Time) {
                return Err(self.meter.spent(Limit::Time));
            }
            wanted_bytes *= 4;
        }
        Ok(())
    }

    /// One round, whose answer fits `page`.
    pub(super) async fn ask(&self, query: &mut Query, page: &Page<'_>) -> Result<undb_sdk::Answer> {
        query.rows_max = Some(page.bytes / 2 / ROW_BYTES);
        query.bytes_max = Some(page.bytes / 4);
        query.until = Some(self.meter.until);
        // They are reported below, as damage to the graph.
        query.accepts_misfits = true;
        let answer = match &self.run {
            Some(run) => self.in_time(run.query(query)).await?,
            None => self.graph.query(query).await.map_err(from_sdk)?,
        };
        self.meter.count(|statistics| {
            statistics.requests += u64::from(answer.requests);
            statistics.rows_read += answer.examined;
            statistics.rows_sent += answer.ranges.iter().map(|rows| rows.rows.len() as u64).sum::<u64>();
        });
        if answer.ranges.iter().any(|rows| rows.misfits > 0) {
            return Err(self.damaged());
        }
        Ok(answer)
    }

    pub(super) fn damaged(&self) -> Error {
        Error::Damaged(format!(
            "table {:?} has a record that is not valid graph data; only graph proxies and graph imports \
             may write to it",
            self.graph.table.name()
        ))
    }

    fn count_edges(&self, answer: &undb_sdk::Answer, of: Records) -> Result<()> {
        if of != Records::Edges {
            return Ok(());
        }
        let markers = answer.ranges.iter().filter(|rows| rows.rows.first().is_some_and(is_marker)).count();
        self.meter.look_at(answer.examined.saturating_sub(markers as u64))
    }
}

/// Of a row among edges: it says that its vertex is spread.
pub(super) fn is_marker(row: &Row) -> bool {
    row.key.sort.len() == 1
}

/// What was `found` by a read that ended so.
pub(super) fn answer<T>(found: T, ended: Result<()>) -> Result<Answer<T>> {
    match ended {
        Err(Error::Spent(limit)) => Ok(Answer { found, spent: Some(limit) }),
        other => other.map(|()| Answer { found, spent: None }),
    }
}
