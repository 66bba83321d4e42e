//! The stages that read nothing by themselves: those that pass rows on at once, and those that first gather all.

use std::cmp::Ordering;
use std::mem;

use async_trait::async_trait;
use foldhash::{HashMap, HashSet};

use super::charge::Charge;
use super::context::{Context, Wants};
use super::pipeline::Stage;
use super::row::{self, BATCH_ROWS, Row};
use super::ties::Ties;
use crate::expr::{Accumulator, Expr, Slot};
use crate::plan::{Group, Operator, SortKey};
use crate::{Result, Value};

/// So many rows are sorted without a look at the clock.
const RUN_ROWS: usize = 256;

/// Filter, Project, Path, Distinct, Slice.
pub struct Streaming<'r> {
    operator: &'r Operator,
    rows: std::vec::IntoIter<Row>,
    seen: HashSet<Vec<Value>>,
    skip: usize,
    limit: Option<usize>,
    charge: Charge<'r>,
}

impl<'r> Streaming<'r> {
    pub fn new(operator: &'r Operator, skip: usize, limit: Option<usize>, charge: Charge<'r>) -> Self {
        Streaming { operator, rows: Default::default(), seen: HashSet::default(), skip, limit, charge }
    }

    async fn distinct(&mut self, slots: &[Slot], rows: Vec<Row>, cx: &mut Context<'r>) -> Result<Vec<Row>> {
        let mut kept = Vec::new();
        for row in rows {
            let key = row::values(&row, slots);
            let bytes = row::weight(&key);
            if self.seen.insert(key) {
                self.charge.add(bytes)?;
                kept.push(row);
            }
            cx.tick(bytes / 256).await?;
        }
        Ok(kept)
    }
}

pub async fn filter(condition: &Expr, rows: Vec<Row>, cx: &mut Context<'_>) -> Result<Vec<Row>> {
    let mut kept = Vec::new();
    for (truth, row) in cx.evaluate(&[condition], &rows).await?.into_iter().zip(rows) {
        kept.extend((truth.truth()? == Some(true)).then_some(row));
    }
    Ok(kept)
}

#[async_trait]
impl<'r> Stage<'r> for Streaming<'r> {
    async fn feed(&mut self, mut rows: Vec<Row>, cx: &mut Context<'r>) -> Result<()> {
        match self.operator {
            Operator::Filter(condition) => rows = filter(condition, rows, cx).await?,
            Operator::Distinct(slots) => rows = self.distinct(slots, rows, cx).await?,
            Operator::Project(items) => {
                let exprs: Vec<&Expr> = items.iter().map(|(_, expr)| expr).collect();
                let width = items.last().map_or(0, |(slot, _)| slot + 1);
                cx.hold(self.operator, rows.len() * width * size_of::<Value>())?;
                let mut values = cx.evaluate(&exprs, &rows).await?.into_iter();
                for row in &mut rows {
                    row.reserve_exact(width.saturating_sub(row.len()));
                    items.iter().zip(&mut values).for_each(|((slot, _), value)| row::set(row, *slot, value));
                }
            }
            Operator::Path(path) => {
                let mut bytes = 0;
                for row in &mut rows {
                    bytes += row::add_path(row, path);
                    cx.hold(path, bytes)?;
                }
            }
            _ => {
                self.skip -= rows.drain(..self.skip.min(rows.len())).len();
                if let Some(left) = &mut self.limit {
                    rows.truncate(*left);
                    *left -= rows.len();
                }
            }
        }
        self.rows = rows.into_iter();
        Ok(())
    }

    async fn take(&mut self, size: usize, _: &mut Context<'r>) -> Result<Vec<Row>> {
        Ok(self.rows.by_ref().take(size).collect())
    }

    fn is_full(&self) -> bool {
        self.limit == Some(0)
    }
}

/// A row with its [`Ties::rank`].
type Ranked = (u64, Row);

pub struct Sorting<'r> {
    keys: &'r Vec<SortKey>,
    ties: Ties<'r>,
    /// Only so many of the first rows are wanted.
    top: usize,
    rows: Vec<Ranked>,
    bytes: usize,
    is_closed: bool,
    sorted: std::vec::IntoIter<Ranked>,
}

impl<'r> Sorting<'r> {
    pub fn new(keys: &'r Vec<SortKey>, ties: Ties<'r>, top: Option<usize>) -> Self {
        let top = top.unwrap_or(usize::MAX);
        Sorting { keys, ties, top, rows: Vec::new(), bytes: 0, is_closed: false, sorted: Default::default() }
    }

    /// Keys count in full, shared or not: that bounds the time between two looks at the clock.
    fn weigh(&self, from: usize) -> usize {
        let weigh = |at: usize| {
            let keys = self.keys.iter().map(|key| row::get(&self.rows[at].1, key.slot).weight()).sum();
            row::added_bytes(&self.rows[at].1, at.checked_sub(1).map(|before| &self.rows[before].1)).max(keys)
        };
        (from..self.rows.len()).map(weigh).sum()
    }

    fn compare(&self, (left_rank, left): &Ranked, (right_rank, right): &Ranked) -> Ordering {
        let order = |key: &SortKey| {
            let order = row::get(left, key.slot).cmp(row::get(right, key.slot));
            if key.is_descending { order.reverse() } else { order }
        };
        let by_keys = self.keys.iter().map(order).find(|order| order.is_ne());
        by_keys.unwrap_or_else(|| left_rank.cmp(right_rank).then_with(|| self.ties.compare(left, right)))
    }

    /// Stable. Short runs are sorted and then merged, since the library's sort of all rows could not be ended.
    async fn sort(&mut self, cx: &mut Context<'r>) -> Result<()> {
        let row_steps = 1 + self.bytes / self.rows.len().max(1) / 256;
        let (mut rows, mut runs) = (mem::take(&mut self.rows).into_iter(), Vec::new());
        while rows.len() > 0 {
            let mut run: Vec<Ranked> = rows.by_ref().take(RUN_ROWS).collect();
            run.sort_by(|left, right| self.compare(left, right));
            run.truncate(self.top);
            runs.push(run);
            cx.tick(RUN_ROWS * row_steps).await?;
        }
        drop(rows);
        while runs.len() > 1 {
            let mut pairs = mem::take(&mut runs).into_iter();
            while let Some(left) = pairs.next() {
                let right = pairs.next().unwrap_or_default();
                runs.push(self.merge([left, right], row_steps, cx).await?);
            }
        }
        self.rows = runs.pop().unwrap_or_default();
        Ok(())
    }

    async fn merge(
        &mut self,
        runs: [Vec<Ranked>; 2],
        row_steps: usize,
        cx: &mut Context<'r>,
    ) -> Result<Vec<Ranked>> {
        let len = self.top.min(runs[0].len() + runs[1].len());
        let ([mut left, mut right], mut merged) = (runs.map(Vec::into_iter), Vec::with_capacity(len));
        for _ in 0..len {
            let takes_right = match (left.as_slice(), right.as_slice()) {
                ([first, ..], [second, ..]) => self.compare(first, second).is_gt(),
                (rest, _) => rest.is_empty(),
            };
            merged.extend(if takes_right { right.next() } else { left.next() });
            cx.tick(row_steps).await?;
        }
        Ok(merged)
    }
}

#[async_trait]
impl<'r> Stage<'r> for Sorting<'r> {
    async fn feed(&mut self, rows: Vec<Row>, cx: &mut Context<'r>) -> Result<()> {
        let from = self.rows.len();
        self.rows.extend(rows.into_iter().map(|row| (self.ties.rank(&row, &cx.graph), row)));
        self.bytes += self.weigh(from);
        cx.hold(self.keys, self.bytes)?;
        if self.rows.len() >= self.top.saturating_mul(2).max(BATCH_ROWS) {
            self.sort(cx).await?;
            self.bytes = self.weigh(0);
        }
        Ok(())
    }

    async fn take(&mut self, size: usize, cx: &mut Context<'r>) -> Result<Vec<Row>> {
        if self.is_closed && !self.rows.is_empty() {
            self.sort(cx).await?;
            self.sorted = mem::take(&mut self.rows).into_iter();
        }
        Ok(self.sorted.by_ref().take(size).map(|(_, row)| row).collect())
    }

    fn close(&mut self) {
        self.is_closed = true;
    }
}

pub struct Grouping<'r> {
    group: &'r Group,
    /// The row for aggregates of no rows. In a subquery it has the variables around it.
    base: Row,
    numbers: HashMap<Vec<Value>, usize>,
    groups: Vec<(Row, Vec<Accumulator>)>,
    done: std::vec::IntoIter<(Row, Vec<Accumulator>)>,
    charge: Charge<'r>,
}

impl<'r> Grouping<'r> {
    pub fn new(group: &'r Group, base: Row, charge: Charge<'r>) -> Self {
        Grouping {
            group,
            base,
            numbers: HashMap::default(),
            groups: Vec::new(),
            done: Default::default(),
            charge,
        }
    }

    fn open(&mut self, row: Row) {
        self.groups.push((row, self.group.aggregates.iter().map(|it| it.aggregate.start()).collect()));
    }

    /// Gives the steps that it took.
    fn add(
        &mut self,
        row: Row,
        mut arguments: &[Value],
        wants: &mut Wants,
        cx: &Context<'r>,
    ) -> Result<usize> {
        let key = row::values(&row, &self.group.keys);
        let (key_bytes, count) = (row::weight(&key), self.groups.len());
        let number = if key.is_empty() { 0 } else { *self.numbers.entry(key).or_insert(count) };
        if number == count {
            let accumulators = self.group.aggregates.len() * size_of::<Accumulator>();
            self.charge
                .add(key_bytes + accumulators + row::added_bytes(&row, self.groups.last().map(|it| &it.0)))?;
            self.open(row);
        }
        let steps = (key_bytes + row::weight(arguments)) / 256;
        for (accumulator, it) in self.groups[number].1.iter_mut().zip(&self.group.aggregates) {
            let own;
            (own, arguments) = arguments.split_at(it.aggregate.arguments.len());
            cx.ask(wants, &self.charge, 0, |host| accumulator.add(own, host)).0?;
        }
        Ok(steps)
    }
}

#[async_trait]
impl<'r> Stage<'r> for Grouping<'r> {
    async fn feed(&mut self, rows: Vec<Row>, cx: &mut Context<'r>) -> Result<()> {
        let exprs: Vec<&Expr> = self.group.aggregates.iter().flat_map(|it| &it.aggregate.arguments).collect();
        let values = cx.evaluate(&exprs, &rows).await?;
        let mut wants = Wants::default();
        for (at, row) in rows.into_iter().enumerate() {
            let steps = self.add(row, &values[at * exprs.len()..][..exprs.len()], &mut wants, cx)?;
            cx.tick(steps).await?;
        }
        Ok(())
    }

    async fn take(&mut self, size: usize, _: &mut Context<'r>) -> Result<Vec<Row>> {
        let finish = |(mut row, accumulators): (Row, Vec<Accumulator>)| {
            for (accumulator, it) in accumulators.into_iter().zip(&self.group.aggregates) {
                row::set(&mut row, it.slot, accumulator.finish()?);
            }
            Ok(row)
        };
        self.done.by_ref().take(size).map(finish).collect()
    }

    fn close(&mut self) {
        if self.groups.is_empty() && self.group.keys.is_empty() {
            let base = mem::take(&mut self.base);
            self.open(base);
        }
        self.numbers = HashMap::default();
        self.done = mem::take(&mut self.groups).into_iter();
    }
}
