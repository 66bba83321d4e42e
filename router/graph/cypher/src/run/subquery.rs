//! Operators within operators: OPTIONAL MATCH, and patterns and queries in expressions. They run once for many outer
//! rows, each tagged with its number.

use std::collections::VecDeque;

use async_trait::async_trait;
use foldhash::HashMap;
use futures::future::BoxFuture;

use super::charge::Charge;
use super::context::Context;
use super::pipeline::{Pipeline, Stage};
use super::row::{self, ELEMENT_BYTES, Row};
use crate::plan::{Gives, Operator, Subquery, Tagged};
use crate::{Result, Value};

/// The values that a subquery reads. 1 and 1.0 are equal, but may give different answers.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Key {
    values: Vec<Value>,
    /// Of each number within them.
    floats: Vec<Option<u64>>,
}

impl Key {
    pub fn new(values: &[Value]) -> Self {
        fn note(value: &Value, floats: &mut Vec<Option<u64>>) {
            match value {
                Value::Int(_) => floats.push(None),
                Value::Float(number) => floats.push(Some(number.to_bits())),
                Value::List(items) => items.iter().for_each(|item| note(item, floats)),
                Value::Map(entries) => entries.values().for_each(|item| note(item, floats)),
                _ => {}
            }
        }
        let mut floats = Vec::new();
        values.iter().for_each(|value| note(value, &mut floats));
        Key { values: values.to_vec(), floats }
    }
}

/// What the rows of one key add up to.
#[derive(Clone, Default)]
struct Sum {
    count: i64,
    items: Vec<Value>,
}

/// Puts the answer for each key into the context. Boxed, since it evaluates expressions, which have subqueries.
pub fn answer<'a, 'r>(number: usize, keys: Vec<Key>, cx: &'a mut Context<'r>) -> BoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let subquery = &cx.plan.subqueries[number];
        let at_once = if subquery.operators.iter().all(Operator::is_row_wise) { cx.batch_rows() } else { 1 };
        for keys in keys.chunks(at_once) {
            let rows = keys.iter().map(|key| row::with(&[], &subquery.reads, &key.values)).collect();
            let sums = sums(subquery, row::tagged(rows, subquery.tag), cx).await?;
            for (key, sum) in keys.iter().zip(sums) {
                let value = match subquery.gives {
                    Gives::Exists => Value::Bool(sum.count > 0),
                    Gives::Count => Value::Int(sum.count),
                    Gives::List(_) => Value::list(sum.items)?,
                    Gives::First(_) => sum.items.into_iter().next().unwrap_or_default(),
                };
                let graph = cx.graph;
                let (answers, charge) =
                    cx.answers.entry(number).or_insert_with(|| (HashMap::default(), Charge::new(graph)));
                charge.add(ELEMENT_BYTES + row::weight(&key.values) + value.weight())?;
                answers.insert(key.clone(), value);
            }
        }
        Ok(())
    })
}

async fn sums<'r>(subquery: &'r Subquery, rows: Vec<Row>, cx: &mut Context<'r>) -> Result<Vec<Sum>> {
    let (mut sums, charge) = (vec![Sum::default(); rows.len()], Charge::new(cx.graph));
    let mut pipeline = Pipeline::new(&subquery.operators, rows.clone(), cx).await?;
    while let Some(found) = pipeline.next(cx).await? {
        let (mut bytes, mut has_news, mut last) = (0, false, 0);
        for row in found {
            last = row::tag(&row, subquery.tag);
            has_news |= sums[last].count == 0;
            sums[last].count += 1;
            if let Gives::List(slot) | Gives::First(slot) = subquery.gives {
                bytes += row::get(&row, slot).weight();
                sums[last].items.push(row::get(&row, slot).clone());
            }
        }
        charge.add(bytes)?;
        // One row is enough for EXISTS. Rows come in the order of their tags, so all up to `last` are decided.
        if subquery.gives == Gives::Exists && last + 1 == rows.len() {
            break;
        } else if subquery.gives == Gives::Exists && !has_news {
            pipeline = Pipeline::new(&subquery.operators, rows[last + 1..].to_vec(), cx).await?;
        }
    }
    Ok(sums)
}

pub struct Optional<'r> {
    inner: &'r Tagged,
    pipeline: Option<Pipeline<'r>>,
    /// The rows for which nothing has come yet.
    waiting: VecDeque<Row>,
}

impl<'r> Optional<'r> {
    pub fn new(inner: &'r Tagged) -> Self {
        Optional { inner, pipeline: None, waiting: VecDeque::new() }
    }
}

#[async_trait]
impl<'r> Stage<'r> for Optional<'r> {
    async fn feed(&mut self, rows: Vec<Row>, cx: &mut Context<'r>) -> Result<()> {
        let rows = row::tagged(rows, self.inner.tag);
        self.pipeline = Some(Pipeline::new(&self.inner.operators, rows.clone(), cx).await?);
        self.waiting = rows.into();
        Ok(())
    }

    async fn take(&mut self, _: usize, cx: &mut Context<'r>) -> Result<Vec<Row>> {
        let Some(pipeline) = &mut self.pipeline else { return Ok(Vec::new()) };
        let Some(found) = pipeline.next(cx).await? else {
            self.pipeline = None;
            return Ok(std::mem::take(&mut self.waiting).into());
        };
        let (mut rows, tag) = (Vec::new(), |row: &Row| row::tag(row, self.inner.tag));
        for row in found {
            // Matches come in the order of their tags: a row that was passed over has none.
            while self.waiting.front().is_some_and(|first| tag(first) <= tag(&row)) {
                rows.extend(self.waiting.pop_front().filter(|first| tag(first) < tag(&row)));
            }
            rows.push(row);
        }
        Ok(rows)
    }
}
