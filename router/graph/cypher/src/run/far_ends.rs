//! The stage of [`FarEnds`]: a breadth-first search on IDs, with one read for each level of many start vertices.

use std::mem;

use async_trait::async_trait;
use foldhash::HashSet;
use undb_graph_model::{self as model, Answer, Graph, Limit, Properties, Step, VertexId, id_heap_bytes};

use super::charge::{Charge, released_after};
use super::context::Context;
use super::expand;
use super::pipeline::Stage;
use super::row::{self, BATCH_ROWS, Row};
use crate::Result;
use crate::plan::{FarEnds, Length};

/// If all rows are wanted, a search waits for this many start vertices or for the end of the input.
const STARTS_AT_ONCE: usize = 4 * BATCH_ROWS;

pub struct Reaching<'r> {
    plan: &'r FarEnds,
    length: Length,
    /// The start vertices of the next search, and how many of them it waits for.
    starts: Vec<VertexId>,
    starts_min: usize,
    /// The vertices whose edges the current search reads next, and their distance from its start vertices.
    frontier: Vec<VertexId>,
    distance: usize,
    /// What the current search has reached, if it can have several levels.
    reached: HashSet<VertexId>,
    /// The vertices that have yet to become rows.
    ready: std::vec::IntoIter<VertexId>,
    /// What all searches have given, if the plan is distinct.
    given: HashSet<VertexId>,
    /// For the current search, and for `given`.
    search_charge: Charge<'r>,
    given_charge: Charge<'r>,
    allows_partial: bool,
    spent: Option<Limit>,
}

/// The memory of these IDs in a set that is half full.
pub fn bytes_of(ids: &[VertexId]) -> usize {
    2 * size_of_val(ids) + ids.iter().map(id_heap_bytes).sum::<usize>()
}

impl<'r> Reaching<'r> {
    pub fn new(plan: &'r FarEnds, wants_all: bool, cx: &Context<'r>) -> Self {
        Reaching {
            plan,
            length: plan.length.unwrap_or(Length { min: 1, max: 1 }),
            starts: Vec::new(),
            starts_min: if wants_all { STARTS_AT_ONCE } else { 1 },
            frontier: Vec::new(),
            distance: 0,
            reached: HashSet::default(),
            ready: Default::default(),
            given: HashSet::default(),
            search_charge: Charge::new(cx.graph),
            given_charge: Charge::new(cx.graph),
            allows_partial: false,
            spent: None,
        }
    }

    fn begin_search(&mut self) -> Result<()> {
        let mut starts = mem::take(&mut self.starts);
        starts.sort_unstable();
        starts.dedup();
        (self.distance, self.reached) = (0, HashSet::default());
        self.search_charge.clear();
        if self.length.min == 0 {
            return self.arrive(starts);
        }
        if self.length.max > 0 {
            self.frontier = starts;
        }
        Ok(())
    }

    async fn read_level(&mut self, cx: &mut Context<'r>) -> Result<()> {
        let from = mem::take(&mut self.frontier);
        let Some(step) = expand::step(&self.plan.hop, cx).await? else { return Ok(()) };
        let step = Step { properties: Properties::None, ..step };
        let Answer { found, spent } = released_after(&cx.graph, cx.graph.far_ends(&from, &step)).await?;
        if let Some(limit) = spent.filter(|_| !self.allows_partial) {
            return Err(model::Error::Spent(limit).into());
        }
        self.spent = spent;
        self.distance += 1;
        cx.tick(1 + found.len() / 4).await?;
        self.arrive(found)
    }

    /// Takes the distinct vertices at the current distance.
    fn arrive(&mut self, mut ids: Vec<VertexId>) -> Result<()> {
        if self.plan.length.is_some() {
            ids.retain(|id| self.reached.insert(id.clone()));
        }
        self.search_charge.add(bytes_of(&ids))?;
        if self.distance < self.length.max {
            self.frontier = ids.clone();
        }
        if self.plan.is_distinct {
            self.given.reserve(ids.len().saturating_sub(self.given.len()));
            ids.retain(|id| self.given.insert(id.clone()));
            self.given_charge.add(bytes_of(&ids))?;
        }
        self.ready = ids.into_iter();
        Ok(())
    }
}

#[async_trait]
impl<'r> Stage<'r> for Reaching<'r> {
    async fn feed(&mut self, rows: Vec<Row>, cx: &mut Context<'r>) -> Result<()> {
        for row in &rows {
            self.starts.extend(row::vertex_id(row, self.plan.hop.from)?.cloned());
        }
        cx.hold(self.plan, bytes_of(&self.starts))
    }

    async fn take(&mut self, size: usize, cx: &mut Context<'r>) -> Result<Vec<Row>> {
        while self.ready.len() == 0 {
            if let Some(limit) = self.spent {
                return Err(model::Error::Spent(limit).into());
            } else if !self.frontier.is_empty() {
                self.read_level(cx).await?;
            } else if self.starts.len() >= self.starts_min {
                self.begin_search()?;
            } else {
                return Ok(Vec::new());
            }
        }
        let mut bytes = 0;
        let row = |id| {
            let mut row = Row::new();
            row::set(&mut row, self.plan.hop.to, cx.elements.bare_vertex(id, &mut bytes));
            row
        };
        let rows = self.ready.by_ref().take(size).map(row).collect();
        cx.charge(bytes)?;
        Ok(rows)
    }

    fn close(&mut self) {
        self.starts_min = 1;
    }

    fn allow_partial_reads(&mut self) {
        self.allows_partial = true;
    }
}
