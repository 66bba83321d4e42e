//! Runs `CALL { }` and FOREACH. A subquery that writes runs for one row at a time, and sees the writes of the rows before
//! it. One that only reads is a stage of a pipeline, and runs for a whole batch where that gives the same result.

use std::collections::{HashSet, VecDeque};

use async_trait::async_trait;
use futures::future::BoxFuture;

use super::context::Context;
use super::pipeline::{Pipeline, Stage};
use super::row::{self, Row};
use super::write::Writer;
use crate::plan::{Nested, Operator, Write};
use crate::{Result, Value};

impl Writer {
    /// Runs the operators for one row up to their last write, and returns the pipeline of the operators after it. It is
    /// boxed because subqueries call it again.
    pub fn run<'a, 'r>(
        &'a mut self,
        operators: &'r [Operator],
        input: &'a Row,
        cx: &'a mut Context<'r>,
    ) -> BoxFuture<'a, Result<Pipeline<'r>>> {
        Box::pin(async move {
            let (mut rows, mut start) = (vec![input.clone()], 0);
            for (at, operator) in operators.iter().enumerate().filter(|(_, it)| it.runs_alone()) {
                if start < at {
                    rows = Pipeline::within(&operators[start..at], rows, input, cx).await?.all(cx).await?;
                }
                rows = match operator {
                    Operator::Write(write) => self.write(write, rows, cx).await?,
                    Operator::Nested(nested) => self.row_by_row(nested, rows, cx).await?,
                    other => unreachable!("{other:?} is a stage"),
                };
                start = at + 1;
            }
            Pipeline::within(&operators[start..], rows, input, cx).await
        })
    }

    async fn row_by_row<'r>(
        &mut self,
        nested: &'r Nested,
        rows: Vec<Row>,
        cx: &mut Context<'r>,
    ) -> Result<Vec<Row>> {
        self.prefetch(nested, &rows, cx).await?;
        let mut joined: Vec<Row> = Vec::new();
        for outer in rows {
            let (before, mut seen) = (joined.len(), HashSet::new());
            for branch in &nested.branches {
                let mut pipeline = self.run(&branch.operators, &outer, cx).await?;
                while let Some(found) = pipeline.next(cx).await? {
                    for values in
                        found.iter().filter(|_| nested.returns).map(|it| row::values(it, &branch.columns))
                    {
                        if !nested.is_distinct || seen.insert(values.clone()) {
                            let row = row::with(&outer, &nested.outputs, &values);
                            cx.charge(row::added_bytes(&row, Some(&outer)))?;
                            joined.push(row);
                        }
                    }
                }
            }
            if !nested.returns || nested.is_optional && joined.len() == before {
                joined.push(outer);
            }
        }
        Ok(joined)
    }

    /// Reads at once what the subquery will need of the outer variables, which would otherwise cost a read for each row.
    async fn prefetch(&self, nested: &Nested, rows: &[Row], cx: &mut Context<'_>) -> Result<()> {
        for operator in nested.branches.iter().flat_map(|branch| &branch.operators) {
            match operator {
                Operator::Unwind(_, expr) | Operator::Filter(expr) => cx.warm(&[expr], rows).await?,
                Operator::Write(Write::Set(assignments)) => self.warm(assignments, rows, cx).await?,
                _ => {}
            }
        }
        Ok(())
    }
}

/// The stage of a subquery that only reads.
pub struct Calling<'r> {
    nested: &'r Nested,
    waiting: VecDeque<Row>,
    /// The outer rows for which the subquery is running, tagged with their positions.
    outer: Vec<Row>,
    /// The number of the branch that is running, and its pipeline.
    running: Option<(usize, Pipeline<'r>)>,
    /// What UNION has returned for the current outer row, and its size.
    seen: HashSet<Vec<Value>>,
    seen_bytes: usize,
}

impl<'r> Calling<'r> {
    pub fn new(nested: &'r Nested) -> Self {
        let (waiting, outer, seen) = Default::default();
        Calling { nested, waiting, outer, running: None, seen, seen_bytes: 0 }
    }

    /// Starts the next branch, or the first branch for the next rows. Returns false if no rows are left.
    async fn advance(&mut self, cx: &mut Context<'r>) -> Result<bool> {
        let branches = &self.nested.branches;
        let next = self.running.take().map(|(number, _)| number + 1).filter(|next| *next < branches.len());
        if next.is_none() {
            if self.waiting.is_empty() {
                return Ok(false);
            }
            let is_batched =
                matches!(&branches[..], [only] if only.operators.iter().all(Operator::is_row_wise));
            let count = if is_batched { self.waiting.len() } else { 1 };
            self.outer = row::tagged(self.waiting.drain(..count).collect(), self.nested.tag);
            (self.seen, self.seen_bytes) = Default::default();
        }
        let number = next.unwrap_or(0);
        self.running =
            Some((number, Pipeline::new(&branches[number].operators, self.outer.clone(), cx).await?));
        Ok(true)
    }
}

#[async_trait]
impl<'r> Stage<'r> for Calling<'r> {
    async fn feed(&mut self, rows: Vec<Row>, _: &mut Context<'r>) -> Result<()> {
        self.waiting.extend(rows);
        Ok(())
    }

    async fn take(&mut self, size: usize, cx: &mut Context<'r>) -> Result<Vec<Row>> {
        let (nested, mut rows, mut bytes) = (self.nested, Vec::<Row>::new(), 0);
        while rows.len() < size {
            let found = match &mut self.running {
                Some((number, pipeline)) => pipeline.next(cx).await?.map(|found| (*number, found)),
                None => None,
            };
            let Some((number, found)) = found else {
                if self.advance(cx).await? {
                    continue;
                }
                break;
            };
            for inner in found {
                let values = row::values(&inner, &nested.branches[number].columns);
                if nested.is_distinct {
                    if !self.seen.insert(values.clone()) {
                        continue;
                    }
                    self.seen_bytes += row::weight(&values);
                }
                // The values outlive the pipeline that has charged for them.
                let outer = &self.outer[row::tag(&inner, nested.tag)];
                let row = row::with(outer, &nested.outputs, &values);
                bytes += row::added_bytes(&row, rows.last().or(Some(outer)));
                rows.push(row);
            }
            cx.hold(&nested.outputs, self.seen_bytes + bytes)?;
        }
        Ok(rows)
    }
}
