//! The stage of [`Test`]. It keeps one truth value for each vertex instead of its properties.

use async_trait::async_trait;
use foldhash::HashMap;
use undb_graph_model::{Filter, Graph, VertexId};

use super::charge::{Charge, released_after};
use super::context::Context;
use super::far_ends::bytes_of;
use super::gather;
use super::pipeline::Stage;
use super::row::{self, Row};
use crate::Result;
use crate::expr::Expr;
use crate::plan::Test;

pub struct Testing<'r> {
    test: &'r Test,
    rows: std::vec::IntoIter<Row>,
    /// The place of each tested vertex in `passes`.
    places: HashMap<VertexId, usize>,
    passes: Vec<bool>,
    charge: Charge<'r>,
}

impl<'r> Testing<'r> {
    pub fn new(test: &'r Test, charge: Charge<'r>) -> Self {
        Testing { test, rows: Default::default(), places: HashMap::default(), passes: Vec::new(), charge }
    }

    /// Returns `None` if the condition must be evaluated, or if that reads other properties of the vertex in the same round.
    async fn filter(&self, cx: &mut Context<'r>) -> Result<Option<Filter>> {
        let Test { slot, pushed, .. } = self.test;
        if cx.plan.uses[*slot].is_some() {
            return Ok(None);
        }
        let compared: Vec<&Expr> = pushed.compares.iter().map(|(_, _, value)| value).collect();
        let values = cx.evaluate(&compared, &[Row::new()]).await?;
        Ok(pushed.filter(&values).flatten().filter(|_| pushed.is_exact(&values)))
    }

    async fn passing(
        &mut self,
        filter: &Filter,
        mut rows: Vec<Row>,
        cx: &mut Context<'r>,
    ) -> Result<Vec<Row>> {
        if self.charge.bytes() > cx.slack_bytes() {
            (self.places, self.passes) = Default::default();
            self.charge.clear();
        }
        let (mut ids, mut places) = (Vec::with_capacity(rows.len()), Vec::with_capacity(rows.len()));
        self.places.reserve(rows.len());
        for row in &rows {
            let place = |id: &VertexId| {
                *self.places.entry(id.clone()).or_insert_with(|| {
                    ids.push(id.clone());
                    self.passes.len() + ids.len() - 1
                })
            };
            places.push(row::vertex_id(row, self.test.slot)?.map(place));
        }
        if !ids.is_empty() {
            self.charge.add(2 * bytes_of(&ids))?;
            let graph = cx.graph;
            self.passes
                .extend(released_after(&graph, graph.passing(&ids, &self.test.properties, filter)).await?);
        }
        let mut places = places.into_iter();
        rows.retain(|_| places.next().flatten().is_some_and(|place| self.passes[place]));
        Ok(rows)
    }
}

#[async_trait]
impl<'r> Stage<'r> for Testing<'r> {
    async fn feed(&mut self, rows: Vec<Row>, cx: &mut Context<'r>) -> Result<()> {
        cx.tick(rows.len()).await?;
        let rows = match self.filter(cx).await? {
            Some(filter) => self.passing(&filter, rows, cx).await?,
            None => gather::filter(&self.test.condition, rows, cx).await?,
        };
        self.rows = rows.into_iter();
        Ok(())
    }

    async fn take(&mut self, size: usize, _: &mut Context<'r>) -> Result<Vec<Row>> {
        Ok(self.rows.by_ref().take(size).collect())
    }
}
