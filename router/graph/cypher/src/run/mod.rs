//! Runs a plan.
//!
//! ```text
//!  rows ─ pipeline (reads, pulled in batches) ─ all rows ─ write ─ pipeline ─ ... ─ fill in elements ─ answer
//! ```
//! A write takes all rows before it and is done before any read after it starts. So no read meets the writes of a later
//! clause, and LIMIT never cuts a write short.

mod adjacency;
mod charge;
mod choose;
mod context;
mod elements;
mod expand;
mod fan;
mod far_ends;
mod fill;
mod gather;
mod merge;
mod names;
mod nested;
mod pipeline;
mod row;
mod scan;
mod shortest;
mod subquery;
mod summary;
mod test;
mod ties;
mod walk;
mod write;

use foldhash::HashSet;
use undb_graph_model::{self as model, Overlay};

use crate::plan::{Branch, Plan};
use crate::{Answer, Error, Kind, Parameters, Result, Value};
use charge::STEP_BYTES;
use context::Context;
use row::Row;
use write::Writer;

pub async fn run(plan: &Plan, graph: &Overlay<'_>, parameters: &Parameters) -> Result<Answer> {
    if let Some(name) = plan.parameters.iter().find(|name| !parameters.contains_key(*name)) {
        let text = format!("the parameter ${name} has no value: send one with the query");
        return Err(Error::new(Kind::ParameterMissing, "MissingParameter", text));
    }
    let cx = Context::new(plan, *graph, parameters);
    let mut run = Run { cx, writer: Writer::default(), rows: Vec::new(), seen: HashSet::default() };
    let partial = match run.branches().await {
        Ok(()) => None,
        // What has come out is true. But no rows from a count or a sort would be taken for its result.
        Err(Error { kind: Kind::Graph(model::Error::Spent(limit)), .. })
            if !plan.writes && (!plan.blocks() || !run.rows.is_empty()) =>
        {
            Some(limit)
        }
        Err(error) => return Err(error),
    };
    Ok(Answer { columns: plan.columns.clone(), rows: run.rows, counters: run.writer.counters, partial })
}

struct Run<'r> {
    cx: Context<'r>,
    writer: Writer,
    rows: Vec<Vec<Value>>,
    /// For UNION.
    seen: HashSet<Vec<Value>>,
}

impl<'r> Run<'r> {
    async fn branches(&mut self) -> Result<()> {
        for branch in &self.cx.plan.branches {
            self.branch(branch).await?;
            self.cx.release_peaks();
        }
        self.writer.finish(&mut self.cx).await
    }

    async fn branch(&mut self, branch: &'r Branch) -> Result<()> {
        let mut pipeline = self.writer.run(&branch.operators, &Row::new(), &mut self.cx).await?;
        pipeline.allow_partial_reads();
        while let Some(rows) = pipeline.next(&mut self.cx).await? {
            if !branch.columns.is_empty() {
                self.answer(rows.iter().map(|row| row::values(row, &branch.columns)).collect()).await?;
            }
        }
        Ok(())
    }

    async fn answer(&mut self, mut rows: Vec<Vec<Value>>) -> Result<()> {
        if self.cx.plan.is_distinct {
            self.cx.charge(rows.iter().map(|row| row::weight(row)).sum())?;
            rows.retain(|row| self.seen.insert(row.clone()));
        }
        fill::load(&rows, &mut self.cx).await?;
        let mut uncharged = 0;
        for row in rows {
            let row = row
                .into_iter()
                .map(|value| fill::filled(value, &self.cx.elements))
                .collect::<Result<Vec<_>>>()?;
            let bytes = row::weight(&row);
            uncharged += bytes;
            if uncharged >= STEP_BYTES {
                self.cx.charge(std::mem::take(&mut uncharged))?;
            }
            self.rows.push(row);
            self.cx.tick(bytes / 256).await?;
        }
        self.cx.charge(uncharged)
    }
}
