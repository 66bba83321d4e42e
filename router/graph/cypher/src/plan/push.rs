//! Which conditions the graph can test in our place. One is dropped here only if it means the same there.

use std::collections::BTreeSet;

use undb_graph_model::{self as model, Compare, Filter, Name};

use super::{By, Pushed, Term};
use crate::Value;
use crate::expr::{Binary, Expr, Labels, Op, Slot};

/// Of one read, and the parts of each: a store refuses a large filter.
pub const CONDITIONS_MAX: usize = 4;
const PARTS_MAX: usize = 14;
const DEPTH_MAX: usize = 3;

/// One conjunct.
pub struct Condition {
    pub expr: Expr,
    pub slots: BTreeSet<Slot>,
    pub is_random: bool,
    pub has_subquery: bool,
    pub size: usize,
}

impl Condition {
    pub fn new(expr: Expr) -> Self {
        let (mut has_subquery, mut size) = (false, 0);
        expr.walk(&mut |part| {
            has_subquery |= matches!(part.op, Op::Subquery { .. });
            size += 1;
        });
        Condition { slots: expr.slots(), is_random: expr.is_random(), has_subquery, size, expr }
    }

    /// `n:Label`
    pub fn label(&self, slot: Slot) -> Option<&Name> {
        match &self.expr.op {
            Op::HasLabels(vertex, Labels::Name(label)) if vertex.op == Op::Slot(slot) => Some(label),
            _ => None,
        }
    }

    /// `n.key = value`, where the value needs none of the `open` slots.
    pub fn equality(&self, slot: Slot, open: &BTreeSet<Slot>) -> Option<(&Name, &Expr)> {
        let (name, how, value) = comparison(&self.expr, slot)?;
        (how == Compare::Equal && !self.is_random && value.slots().is_disjoint(open)).then_some((name, value))
    }

    /// The terms of `n.key IN list`, or of an `OR` of such conditions and equalities. They need no `open` slot.
    pub fn terms(&self, slot: Slot, open: &BTreeSet<Slot>) -> Option<Vec<Term>> {
        if self.is_random
            || self.has_subquery
            || !matches!(self.expr.op, Op::Or(_) | Op::Binary(Binary::In, ..))
        {
            return None;
        }
        let (mut terms, mut parts) = (Vec::new(), vec![&self.expr]);
        while let Some(part) = parts.pop() {
            let (name, value, is_list) = match &part.op {
                Op::Or(inner) => {
                    parts.extend(inner.iter().rev());
                    continue;
                }
                Op::Binary(Binary::In, left, right) => (property(left, slot)?, &**right, true),
                _ => {
                    let (name, _, value) = comparison(part, slot).filter(|it| it.1 == Compare::Equal)?;
                    (name, value, false)
                }
            };
            if !value.slots().is_disjoint(open) {
                return None;
            }
            terms.push(Term { property: name.clone(), value: value.clone(), is_list });
        }
        Some(terms)
    }

    /// `id(n) = value` or `id(n) IN values`; and whether it is the second.
    pub fn id(&self, slot: Slot, open: &BTreeSet<Slot>) -> Option<(By, bool, &Expr)> {
        let by = |expr: &Expr| match &expr.op {
            Op::Call(function, arguments) if arguments.first().is_some_and(|it| it.op == Op::Slot(slot)) => {
                [("id", By::Id), ("elementid", By::ElementId)].into_iter().find(|it| it.0 == function.name)
            }
            _ => None,
        };
        let ((_, by), is_many, value) = match &self.expr.op {
            Op::Binary(Binary::Equal, left, right) if by(left).is_none() => (by(right)?, false, left),
            Op::Binary(Binary::Equal, left, right) => (by(left)?, false, right),
            Op::Binary(Binary::In, left, right) => (by(left)?, true, right),
            _ => return None,
        };
        (!self.is_random && value.slots().is_disjoint(open)).then_some((by, is_many, value))
    }
}

/// It has one value for the whole statement.
pub fn is_fixed(value: &Expr) -> bool {
    value.slots().is_empty() && !value.is_random()
}

/// Takes what the graph can test of the element in `slot`.
pub fn take(conditions: &mut Vec<Condition>, slot: Slot) -> Pushed {
    let mut pushed = Pushed::default();
    conditions.retain(|condition| {
        if pushed.filters.len() + pushed.compares.len() == CONDITIONS_MAX || !condition.slots.contains(&slot)
        {
            return true;
        }
        if let Some(filter) = filter(&condition.expr, slot, DEPTH_MAX).filter(|it| size(it) <= PARTS_MAX) {
            pushed.filters.push(filter);
            return false;
        }
        let Some((name, how, value)) = comparison(&condition.expr, slot).filter(|it| is_fixed(it.2)) else {
            return true;
        };
        pushed.compares.push((name.clone(), how, value.clone()));
        // The value may turn out to be a list, which Cypher can order and a filter cannot.
        !matches!(how, Compare::Equal | Compare::StartsWith)
    });
    pushed
}

pub fn property(expr: &Expr, slot: Slot) -> Option<&Name> {
    match &expr.op {
        Op::Property(element, name) if element.op == Op::Slot(slot) => Some(name),
        _ => None,
    }
}

/// With the property on the left.
fn comparison(expr: &Expr, slot: Slot) -> Option<(&Name, Compare, &Expr)> {
    let Op::Binary(binary, left, right) = &expr.op else { return None };
    let (how, mirrored) = match binary {
        Binary::Equal => (Compare::Equal, Some(Compare::Equal)),
        Binary::Less => (Compare::Less, Some(Compare::Greater)),
        Binary::LessOrEqual => (Compare::LessOrEqual, Some(Compare::GreaterOrEqual)),
        Binary::Greater => (Compare::Greater, Some(Compare::Less)),
        Binary::GreaterOrEqual => (Compare::GreaterOrEqual, Some(Compare::LessOrEqual)),
        Binary::StartsWith => (Compare::StartsWith, None),
        _ => return None,
    };
    match property(left, slot) {
        Some(name) => Some((name, how, right)),
        None => Some((property(right, slot)?, mirrored?, left)),
    }
}

/// Of properties and constants. Both logics have the same three values, so NOT and OR carry over.
fn filter(expr: &Expr, slot: Slot, depth: usize) -> Option<Filter> {
    let inner = |expr| filter(expr, slot, depth.checked_sub(1)?);
    let compare = |name: &Name, how, value: &Value| Some(Filter::Compare(name.clone(), how, scalar(value)?));
    match &expr.op {
        Op::And(parts) => parts.iter().map(inner).collect::<Option<_>>().map(Filter::All),
        Op::Or(parts) => parts.iter().map(inner).collect::<Option<_>>().map(Filter::Any),
        Op::Not(part) => Some(Filter::Not(Box::new(inner(part)?))),
        Op::IsNull(part) => Some(Filter::IsNull(property(part, slot)?.clone())),
        Op::Binary(Binary::NotEqual, left, right) => {
            Some(Filter::Not(Box::new(compare(property(left, slot)?, Compare::Equal, constant(right)?)?)))
        }
        Op::Binary(Binary::In, left, right) => {
            let (name, Value::List(items)) = (property(left, slot)?, constant(right)?) else { return None };
            items
                .iter()
                .map(|item| compare(name, Compare::Equal, item))
                .collect::<Option<_>>()
                .map(Filter::Any)
        }
        _ => comparison(expr, slot).and_then(|(name, how, value)| compare(name, how, constant(value)?)),
    }
}

fn constant(expr: &Expr) -> Option<&Value> {
    if let Op::Constant(value) = &expr.op { Some(value) } else { None }
}

fn scalar(value: &Value) -> Option<model::Value> {
    let is_scalar = matches!(
        value,
        Value::Bool(_) | Value::Int(_) | Value::Float(_) | Value::Text(_) | Value::Temporal(_)
    );
    is_scalar.then(|| value.to_property().ok())?
}

fn size(filter: &Filter) -> usize {
    match filter {
        Filter::Not(part) => 1 + size(part),
        Filter::All(parts) | Filter::Any(parts) => 1 + parts.iter().map(size).sum::<usize>(),
        _ => 1,
    }
}

impl Pushed {
    /// `values` are those of `compares`. The outer `None`: nothing can pass.
    pub fn filter(&self, values: &[Value]) -> Option<Option<Filter>> {
        let mut parts = self.filters.clone();
        for ((name, how, _), value) in self.compares.iter().zip(values) {
            let value = match how {
                Compare::Equal => Some(Self::comparable(value)?),
                Compare::StartsWith => Some(scalar(value)?),
                _ => scalar(value),
            };
            parts.extend(value.map(|value| Filter::Compare(name.clone(), *how, value)));
        }
        Some(if parts.len() > 1 { Some(Filter::All(parts)) } else { parts.pop() })
    }

    /// Whether `condition` consists only of comparisons that are in `compares`.
    pub fn has_compares_of(&self, condition: &Expr, slot: Slot) -> bool {
        let parts = if let Op::And(parts) = &condition.op { parts } else { std::slice::from_ref(condition) };
        parts.iter().all(|part| {
            let compare = comparison(part, slot);
            self.compares.iter().any(|(name, how, value)| compare == Some((name, *how, value)))
        })
    }

    /// Whether [`Pushed::filter`] tests all of `compares` for these values.
    pub fn is_exact(&self, values: &[Value]) -> bool {
        let mut compares = self.compares.iter().zip(values);
        compares.all(|((_, how, _), value)| *how == Compare::Equal || scalar(value).is_some())
    }

    /// `None`: no property equals it.
    pub fn comparable(value: &Value) -> Option<model::Value> {
        match value {
            Value::List(items) => {
                items.iter().map(Self::comparable).collect::<Option<_>>().map(model::Value::List)
            }
            _ if value.equals(value) == Some(true) => value.to_property().ok(),
            _ => None,
        }
    }
}
