//! Which rows are wanted. The logic has three values, as in SQL and Cypher: what involves null is unknown, and a row
//! passes only if its filter is true.

use std::borrow::Borrow;
use std::cmp::Ordering;

use crate::{Fields, Name, Value};

#[derive(Clone, Debug, PartialEq)]
pub enum Filter {
    Compare(Name, Compare, Value),
    IsNull(Name),
    Not(Box<Filter>),
    All(Vec<Filter>),
    Any(Vec<Filter>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compare {
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    StartsWith,
}

impl Filter {
    pub fn passes(&self, fields: &Fields) -> bool {
        self.truth_of(&|name| fields.get(name).unwrap_or(&Value::Null)) == Some(true)
    }

    /// `None`: unknown.
    pub fn truth(&self, field: &impl Fn(&str) -> Value) -> Option<bool> {
        self.truth_of(field)
    }

    /// The same of values that may be borrowed: a filter may name a large one a thousand times.
    pub(crate) fn truth_of<V: Borrow<Value>>(&self, field: &impl Fn(&str) -> V) -> Option<bool> {
        match self {
            Filter::Compare(name, how, right) => how.truth(field(name).borrow(), right),
            Filter::IsNull(name) => Some(matches!(field(name).borrow(), Value::Null)),
            Filter::Not(inner) => inner.truth_of(field).map(|truth| !truth),
            Filter::All(parts) => decided_by(false, parts.iter().map(|part| part.truth_of(field))),
            Filter::Any(parts) => decided_by(true, parts.iter().map(|part| part.truth_of(field))),
        }
    }

    pub(crate) fn add_names<'a>(&'a self, names: &mut Vec<&'a str>) {
        match self {
            Filter::Compare(name, ..) | Filter::IsNull(name) => names.push(name),
            Filter::Not(inner) => inner.add_names(names),
            Filter::All(parts) | Filter::Any(parts) => parts.iter().for_each(|part| part.add_names(names)),
        }
    }
}

/// One part that is `decisive` decides; else one that is unknown leaves the whole unknown.
fn decided_by(decisive: bool, parts: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    let mut whole = Some(!decisive);
    for part in parts {
        match part {
            Some(truth) if truth == decisive => return part,
            Some(_) => {}
            None => whole = None,
        }
    }
    whole
}

impl Compare {
    fn truth(self, left: &Value, right: &Value) -> Option<bool> {
        let holds = match (self, left, right) {
            (Compare::Equal, ..) => return equal(left, right),
            (Compare::StartsWith, Value::Text(left), Value::Text(right)) => {
                return Some(left.starts_with(&**right));
            }
            (Compare::StartsWith, ..) => return None,
            (Compare::Less, ..) => Ordering::is_lt,
            (Compare::LessOrEqual, ..) => Ordering::is_le,
            (Compare::Greater, ..) => Ordering::is_gt,
            (Compare::GreaterOrEqual, ..) => Ordering::is_ge,
        };
        order(left, right).map(|order| order.is_some_and(holds))
    }
}

fn equal(left: &Value, right: &Value) -> Option<bool> {
    match (left, right) {
        (Value::Null, _) | (_, Value::Null) => None,
        (Value::List(left), Value::List(right)) if left.len() == right.len() => {
            decided_by(false, left.iter().zip(right).map(|(left, right)| equal(left, right)))
        }
        (Value::Temporal(left), Value::Temporal(right)) => Some(left == right),
        _ => Some(order(left, right) == Some(Some(Ordering::Equal))),
    }
}

/// `None`: the two cannot be compared. `Some(None)`: they are numbers, and one is NaN.
fn order(left: &Value, right: &Value) -> Option<Option<Ordering>> {
    Some(match (left, right) {
        (Value::Bool(left), Value::Bool(right)) => left.partial_cmp(right),
        (Value::Int(left), Value::Int(right)) => left.partial_cmp(right),
        (Value::Float(left), Value::Float(right)) => left.partial_cmp(right),
        (Value::Int(left), Value::Float(right)) => int_to_float(*left, *right),
        (Value::Float(left), Value::Int(right)) => int_to_float(*right, *left).map(Ordering::reverse),
        (Value::Text(left), Value::Text(right)) => left.partial_cmp(right),
        (Value::Bytes(left), Value::Bytes(right)) => left.partial_cmp(right),
        (Value::Temporal(left), Value::Temporal(right))
            if left.first() == right.first() && left.first() != Some(&0) =>
        {
            left.partial_cmp(right)
        }
        _ => return None,
    })
}

/// How they compare; exact also beyond 2^53, where several integers round to one float.
pub fn int_to_float(int: i64, float: f64) -> Option<Ordering> {
    Some((int as f64).partial_cmp(&float)?.then_with(|| i128::from(int).cmp(&(float as i128))))
}
