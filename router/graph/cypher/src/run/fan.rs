//! The stages that make several rows of one: Seek, Expand, Shortest, Unwind, Call. Each finds what belongs to a whole
//! batch at once, but makes the rows only as they are taken.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use undb_graph_model::{self as model, Limit, VertexId};

use super::context::{Context, Wants};
use super::elements::State;
use super::pipeline::{Demand, Stage};
use super::row::{self, ELEMENT_BYTES, Row};
use super::{expand, names, shortest};
use crate::expr::{Expr, Slot};
use crate::plan::{By, Call, Operator, Seek};
use crate::{Error, Kind, List, Result, Type, Value, vertex_of_element_id};

/// For one row: the values of the new slots, for each new row in turn.
#[derive(Clone)]
enum Items {
    List(List),
    Shared(Arc<[Value]>),
    /// A part of `Fan::matches`.
    Matches(Range<usize>),
}

pub struct Fan<'r> {
    operator: &'r Operator,
    slots: Vec<Slot>,
    demand: Demand,
    queue: VecDeque<(Row, Items)>,
    /// The values that a hop has found for all rows of the queue.
    matches: Vec<Value>,
    /// Within the first of the queue.
    at: usize,
    allows_partial: bool,
    spent: Option<Limit>,
}

impl<'r> Fan<'r> {
    pub fn new(operator: &'r Operator, demand: Demand) -> Self {
        let slots = match operator {
            Operator::Seek(Seek { slot, .. }) | Operator::Unwind(slot, _) => vec![*slot],
            Operator::Expand(hop) => vec![hop.edge, hop.to],
            Operator::Shortest(it) => {
                [it.hop.edge].into_iter().chain(it.path.as_ref().map(|it| it.slot)).collect()
            }
            Operator::Call(call) => call.yields.iter().map(|(_, slot)| *slot).collect(),
            other => unreachable!("{other:?} is no stage"),
        };
        Fan {
            operator,
            slots,
            demand,
            queue: VecDeque::new(),
            matches: Vec::new(),
            at: 0,
            allows_partial: false,
            spent: None,
        }
    }
}

fn ids(seek: &Seek, value: &Value) -> Result<Vec<VertexId>> {
    let items = match value {
        Value::List(items) if seek.is_many => &items[..],
        Value::Edge(edge) if seek.by == By::Ends => {
            &[Value::from_id(&edge.id.from), Value::from_id(&edge.id.to)]
        }
        Value::Null => &[],
        other if seek.is_many || seek.by == By::Ends => {
            let wanted = if seek.is_many { "IN needs a list" } else { "a pattern needs a relationship" };
            return Err(Error::wrong_type(format!("{wanted}, not {}", other.type_name())));
        }
        one => std::slice::from_ref(one),
    };
    let id = |item: &Value| match (seek.by, item) {
        (By::ElementId, Value::Text(text)) => vertex_of_element_id(text),
        (By::ElementId, _) => None,
        _ => item.to_id(),
    };
    let mut seen = BTreeSet::new();
    Ok(items.iter().filter_map(id).filter(|id| seen.insert(id.clone())).collect())
}

async fn seek(seek: &Seek, rows: &[Row], cx: &mut Context<'_>) -> Result<Vec<Items>> {
    let asked = if seek.value.slots().is_empty() { &rows[..1] } else { rows };
    let (mut lists, mut wants, mut bytes) = (Vec::new(), Wants::default(), 0);
    let properties = cx.plan.uses[seek.slot].clone().unwrap_or_default();
    for value in cx.evaluate(&[&seek.value], asked).await? {
        let ids = ids(seek, &value)?;
        bytes += ids.len() * ELEMENT_BYTES;
        cx.hold(seek, bytes)?;
        cx.tick(value.weight() / 64).await?;
        for id in ids.iter().filter(|_| seek.is_checked) {
            cx.elements.vertices.want(id, &properties, &mut wants.vertices);
        }
        lists.push(ids);
    }
    cx.fetch(wants).await?;
    let is_there = |id: &VertexId| !seek.is_checked || cx.elements.vertices.is(id, State::There);
    let items = |ids: Vec<VertexId>| {
        ids.into_iter().filter(is_there).map(|id| Value::Vertex(row::vertex(id))).collect()
    };
    let lists: Vec<Items> = lists.into_iter().map(|ids| Items::Shared(items(ids))).collect();
    Ok(lists.iter().cycle().take(rows.len()).cloned().collect())
}

async fn unwind(list: &Expr, rows: &[Row], cx: &mut Context<'_>) -> Result<Vec<Items>> {
    let items = |value| match value {
        Value::List(list) => Items::List(list),
        Value::Null => Items::Shared(Arc::default()),
        one => Items::Shared([one].into()),
    };
    Ok(cx.evaluate(&[list], rows).await?.into_iter().map(items).collect())
}

async fn call(call: &Call, rows: &[Row], cx: &mut Context<'_>) -> Result<Vec<Items>> {
    let (procedure, exprs) = (&call.procedure, call.arguments.iter().collect::<Vec<_>>());
    let mut values = cx.evaluate(&exprs, rows).await?.into_iter();
    let listed = match procedure.lists().filter(|_| !rows.is_empty()) {
        Some(which) => Some(names::read(which, cx).await?),
        None => None,
    };
    let (mut all, mut bytes) = (Vec::new(), 0);
    for _ in rows {
        let argument = |((name, of), value): (&(model::Name, Type), Value)| match (of, value) {
            (Type::Float, Value::Int(number)) => Ok(Value::Float(number as f64)),
            (_, value) if Type::of(&value).may_be(*of) => Ok(value),
            (_, value) => {
                let text = format!(
                    "`{name}` of {} must be {}, not {}",
                    procedure.name,
                    of.name(),
                    value.type_name()
                );
                Err(Error::new(Kind::Type, "InvalidArgumentType", text))
            }
        };
        let arguments = procedure.inputs.iter().zip(&mut values).map(argument).collect::<Result<Vec<_>>>()?;
        let results = (procedure.call)(listed.as_ref().unwrap_or(&arguments))?;
        // Without a new slot, a null stands for each row. A procedure without outputs lets its row pass once.
        let items: Arc<[Value]> = match (&procedure.outputs[..], &call.yields[..]) {
            ([], _) => [Value::Null].into(),
            (_, []) => vec![Value::Null; results.len()].into(),
            (_, yields) => {
                results.iter().flat_map(|it| yields.iter().map(|(at, _)| row::get(it, *at).clone())).collect()
            }
        };
        bytes += row::weight(&items);
        cx.hold(call, bytes)?;
        all.push(Items::Shared(items));
    }
    Ok(all)
}

#[async_trait]
impl<'r> Stage<'r> for Fan<'r> {
    async fn feed(&mut self, rows: Vec<Row>, cx: &mut Context<'r>) -> Result<()> {
        cx.sweep();
        let items = match self.operator {
            Operator::Seek(it) => seek(it, &rows, cx).await?,
            Operator::Expand(hop) => {
                let found = expand::find(hop, &rows, self.demand, cx).await?;
                if let Some(limit) = found.spent.filter(|_| !self.allows_partial) {
                    return Err(model::Error::Spent(limit).into());
                }
                (self.spent, self.matches) = (found.spent, found.found.values);
                found.found.ranges.into_iter().map(Items::Matches).collect()
            }
            Operator::Shortest(it) => {
                shortest::find(it, &rows, cx).await?.into_iter().map(Items::Shared).collect()
            }
            Operator::Unwind(_, list) => unwind(list, &rows, cx).await?,
            Operator::Call(it) => call(it, &rows, cx).await?,
            other => unreachable!("{other:?} is no stage"),
        };
        self.queue = rows.into_iter().zip(items).collect();
        Ok(())
    }

    async fn take(&mut self, size: usize, cx: &mut Context<'r>) -> Result<Vec<Row>> {
        let others = if let Operator::Expand(hop) = self.operator { &hop.others[..] } else { &[] };
        let (mut rows, width) = (Vec::new(), self.slots.len().max(1));
        while rows.len() < size
            && let Some((row, items)) = self.queue.front_mut()
        {
            let items = match items {
                Items::List(items) => &items[..],
                Items::Shared(items) => items,
                Items::Matches(range) => &self.matches[range.clone()],
            };
            let Some(values) = items.get(self.at..self.at + width) else {
                self.queue.pop_front();
                self.at = 0;
                continue;
            };
            self.at += width;
            match &values[0] {
                Value::Edge(edge) if row::has_edge(row, others, &edge.id) => cx.tick(1).await?,
                _ if self.at == items.len() => {
                    rows.push(row::extended(std::mem::take(row), &self.slots, values))
                }
                _ => rows.push(row::with(row, &self.slots, values)),
            }
        }
        if self.queue.is_empty() {
            self.matches = Vec::new();
        }
        match self.spent {
            Some(limit) if rows.is_empty() => Err(model::Error::Spent(limit).into()),
            _ => Ok(rows),
        }
    }

    fn allow_partial_reads(&mut self) {
        self.allows_partial = true;
    }
}
