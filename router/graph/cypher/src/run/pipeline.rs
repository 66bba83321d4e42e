//! Operators at work. Rows are pulled from the last stage, by a loop and not by recursion: a stage that has none to give
//! is fed from the one before it.

use async_trait::async_trait;
use futures::future::BoxFuture;

use super::charge::Charge;
use super::choose::Choosing;
use super::context::Context;
use super::fan::Fan;
use super::far_ends::Reaching;
use super::gather::{Grouping, Sorting, Streaming};
use super::nested::Calling;
use super::row::{self, BATCH_ROWS, Row};
use super::scan::{self, Scanning};
use super::subquery::Optional;
use super::summary;
use super::test::Testing;
use super::ties::Ties;
use super::walk::Walking;
use crate::Result;
use crate::expr::Expr;
use crate::plan::{Operator, Window};
use crate::value::VALUE_BYTES;

/// The first batches before a LIMIT are as small as it, but for this. Each further one is four times as large.
const FIRST_ROWS_MIN: usize = 16;

#[async_trait]
pub trait Stage<'r>: Send {
    /// Only when `take` has given nothing.
    async fn feed(&mut self, rows: Vec<Row>, cx: &mut Context<'r>) -> Result<()>;

    /// About `size` rows at most. None: it needs more, or, once closed, it is done.
    async fn take(&mut self, size: usize, cx: &mut Context<'r>) -> Result<Vec<Row>>;

    /// Nothing more is fed.
    fn close(&mut self) {}

    /// It wants nothing more.
    fn is_full(&self) -> bool {
        false
    }

    /// When a budget ends a read, it may give the rows of what was read before it fails.
    fn allow_partial_reads(&mut self) {}
}

pub struct Pipeline<'r> {
    input: std::vec::IntoIter<Row>,
    stations: Vec<Station<'r>>,
}

struct Station<'r> {
    operator: &'r Operator,
    stage: Box<dyn Stage<'r> + 'r>,
    size: usize,
    is_closed: bool,
}

/// How many rows of a stage are wanted.
#[derive(Clone, Copy)]
pub enum Demand {
    All,
    /// Stages in between may drop rows.
    About(usize),
    AtMost(usize),
}

impl Demand {
    /// Of the stage before `operator`.
    fn before(self, operator: &Operator) -> Demand {
        match (self, operator) {
            _ if operator.blocks() => Demand::All,
            (_, Operator::Project(_) | Operator::Path(_)) | (Demand::All, _) => self,
            (Demand::About(count) | Demand::AtMost(count), _) => Demand::About(count),
        }
    }

    pub fn most(self) -> Option<usize> {
        if let Demand::AtMost(count) = self { Some(count) } else { None }
    }

    fn first_size(self) -> usize {
        match self {
            Demand::All => BATCH_ROWS,
            Demand::About(count) | Demand::AtMost(count) => count.clamp(FIRST_ROWS_MIN, BATCH_ROWS),
        }
    }
}

async fn count(expr: Option<&Expr>, cx: &mut Context<'_>) -> Result<Option<usize>> {
    let Some(expr) = expr else { return Ok(None) };
    Window::count(&cx.value(expr, &Row::new()).await?).map(Some)
}

impl<'r> Pipeline<'r> {
    pub async fn new(operators: &'r [Operator], rows: Vec<Row>, cx: &mut Context<'r>) -> Result<Self> {
        let base = if let [only] = &rows[..] { only.clone() } else { Row::new() };
        Pipeline::within(operators, rows, &base, cx).await
    }

    /// `base` has the variables around a subquery, which an aggregate of no rows must keep.
    pub async fn within(
        operators: &'r [Operator],
        mut rows: Vec<Row>,
        base: &Row,
        cx: &mut Context<'r>,
    ) -> Result<Self> {
        let (mut stations, mut demand) = (Vec::new(), Demand::All);
        let mut pages = if rows.is_empty() { Vec::new() } else { scan::first_pages(operators, cx).await? };
        // How many rows are wanted of the first sort.
        let mut top = None;
        for (at, operator) in operators.iter().enumerate().rev() {
            let (mut before, charge) = (demand.before(operator), Charge::new(cx.graph));
            let stage: Box<dyn Stage<'r> + 'r> = match operator {
                Operator::Scan(scan) if !scan.choices.is_empty() => Box::new(Choosing::new(scan, charge)),
                Operator::Scan(scan) => {
                    Box::new(Scanning::new(scan, if at < pages.len() { pages.pop() } else { None }))
                }
                Operator::FarEnds(it) => Box::new(Reaching::new(it, matches!(demand, Demand::All), cx)),
                Operator::Walk(hop, length) => Box::new(Walking::new(hop, *length, charge)),
                Operator::Test(test) => Box::new(Testing::new(test, charge)),
                Operator::Optional(inner) => Box::new(Optional::new(inner)),
                Operator::Nested(nested) => Box::new(Calling::new(nested)),
                Operator::Group(group) => Box::new(Grouping::new(group, base.clone(), charge)),
                Operator::Sort(keys) => {
                    top = demand.most();
                    Box::new(Sorting::new(keys, Ties::after(&operators[..at]), top))
                }
                Operator::Slice(window) => {
                    let skip = count(window.skip.as_ref(), cx).await?.unwrap_or(0);
                    let limit = count(window.limit.as_ref(), cx).await?;
                    before = limit.map_or(before, |limit| Demand::AtMost(limit.saturating_add(skip)));
                    Box::new(Streaming::new(operator, skip, limit, charge))
                }
                Operator::Filter(_) | Operator::Project(_) | Operator::Path(_) | Operator::Distinct(_) => {
                    Box::new(Streaming::new(operator, 0, None, charge))
                }
                _ => Box::new(Fan::new(operator, demand)),
            };
            stations.push(Station { operator, stage, size: demand.first_size(), is_closed: false });
            demand = before;
        }
        stations.reverse();
        if let Some((replaced, summary)) = summary::read(operators, top, cx).await? {
            stations.drain(..replaced);
            rows = summary;
        }
        cx.tick(1 + stations.len()).await?;
        Ok(Pipeline { input: rows.into_iter(), stations })
    }

    /// Only where nothing concludes from a row that it lacks: not under OPTIONAL MATCH, MERGE or a subquery.
    pub fn allow_partial_reads(&mut self) {
        self.stations.iter_mut().for_each(|station| station.stage.allow_partial_reads());
    }

    /// Boxed, since stages have pipelines of their own.
    pub fn next<'a>(&'a mut self, cx: &'a mut Context<'r>) -> BoxFuture<'a, Result<Option<Vec<Row>>>> {
        Box::pin(async move {
            // The number of stages that the rows at hand have passed.
            let mut at = self.stations.len();
            loop {
                let rows = match at.checked_sub(1).map(|before| &mut self.stations[before]) {
                    None => self.input.by_ref().take(cx.batch_rows()).collect(),
                    Some(station) => {
                        let rows = station.take(cx).await?;
                        if rows.is_empty() && !station.is_closed && !station.stage.is_full() {
                            at -= 1;
                            continue;
                        }
                        rows
                    }
                };
                let Some(station) = self.stations.get_mut(at) else {
                    return Ok(Some(rows).filter(|rows| !rows.is_empty()));
                };
                station.is_closed = rows.is_empty() || at == 0 && self.input.len() == 0;
                if !rows.is_empty() {
                    station.stage.feed(rows, cx).await?;
                }
                if station.is_closed {
                    station.stage.close();
                }
                at += 1;
            }
        })
    }

    pub async fn all(mut self, cx: &mut Context<'r>) -> Result<Vec<Row>> {
        let mut all: Vec<Row> = Vec::new();
        while let Some(rows) = self.next(cx).await? {
            let mut bytes = 0;
            for row in rows {
                bytes += row::added_bytes(&row, all.last());
                all.push(row);
            }
            cx.charge(bytes)?;
        }
        Ok(all)
    }
}

impl<'r> Station<'r> {
    async fn take(&mut self, cx: &mut Context<'r>) -> Result<Vec<Row>> {
        cx.sweep();
        let rows = self.stage.take(self.size.min(cx.batch_rows()), cx).await?;
        if !rows.is_empty() {
            self.size = (self.size * 4).min(BATCH_ROWS);
        }
        let values: usize = rows.iter().map(Vec::len).sum();
        cx.hold(self.operator, values * VALUE_BYTES)?;
        cx.tick(1 + rows.len() + values / 16).await?;
        Ok(rows)
    }
}
