//! The four ways in which openCypher compares. Equality (`=`) and comparability (`<`) may be unknown; equivalence
//! (`DISTINCT`, grouping) and orderability (`ORDER BY`) are total, and are `Eq` and `Ord` here.

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};

use undb_rows::int_to_float;

use super::{Path, Value};

impl Value {
    /// `None`: unknown.
    pub fn equals(&self, other: &Value) -> Option<bool> {
        match (self, other) {
            (Value::Null, _) | (_, Value::Null) => None,
            (Value::List(left), Value::List(right)) if left.len() == right.len() => {
                all_equal(left.iter().zip(right.iter()))
            }
            (Value::Map(left), Value::Map(right)) if left.keys().eq(right.keys()) => {
                all_equal(left.values().zip(right.values()))
            }
            (Value::List(_) | Value::Map(_), _) => Some(false),
            _ => Some(!self.is_nan() && self == other),
        }
    }

    /// `None`: unknown. `Some(None)`: they are numbers and one is NaN, so that each comparison is false.
    pub(crate) fn compare(&self, other: &Value) -> Option<Option<Ordering>> {
        match (self, other) {
            (Value::List(left), Value::List(right)) => {
                let orders = left.iter().zip(right.iter()).map(|(left, right)| left.compare(right));
                let mut deciding = orders.filter(|order| *order != Some(Some(Ordering::Equal)));
                deciding.next().unwrap_or(Some(Some(left.len().cmp(&right.len()))))
            }
            (Value::Int(_) | Value::Float(_), Value::Int(_) | Value::Float(_)) => {
                Some((!self.is_nan() && !other.is_nan()).then(|| self.cmp(other)))
            }
            (Value::Bool(_), Value::Bool(_))
            | (Value::Text(_), Value::Text(_))
            | (Value::Bytes(_), Value::Bytes(_)) => Some(Some(self.cmp(other))),
            (Value::Temporal(left), Value::Temporal(right)) => {
                (left.kind() == right.kind() && self.as_duration().is_none()).then(|| Some(left.cmp(right)))
            }
            _ => None,
        }
    }

    fn is_nan(&self) -> bool {
        matches!(self, Value::Float(number) if number.is_nan())
    }

    /// Where values of its type come in an order.
    fn place(&self) -> u8 {
        match self {
            Value::Map(_) => 0,
            Value::Vertex(_) => 1,
            Value::Edge(_) => 2,
            Value::List(_) => 3,
            Value::Path(_) => 4,
            Value::Temporal(_) => 5,
            Value::Bytes(_) => 6,
            Value::Text(_) => 7,
            Value::Bool(_) => 8,
            Value::Float(number) if number.is_nan() => 10,
            Value::Int(_) | Value::Float(_) => 9,
            Value::Null => 11,
        }
    }
}

fn all_equal<'a>(pairs: impl Iterator<Item = (&'a Value, &'a Value)>) -> Option<bool> {
    let mut whole = Some(true);
    for (left, right) in pairs {
        match left.equals(right) {
            Some(false) => return Some(false),
            Some(true) => {}
            None => whole = None,
        }
    }
    whole
}

impl Ord for Value {
    fn cmp(&self, other: &Value) -> Ordering {
        let within_type = match (self, other) {
            (Value::Bool(left), Value::Bool(right)) => left.partial_cmp(right),
            (Value::Int(left), Value::Int(right)) => left.partial_cmp(right),
            (Value::Float(left), Value::Float(right)) => left.partial_cmp(right),
            (Value::Int(left), Value::Float(right)) => int_to_float(*left, *right),
            (Value::Float(left), Value::Int(right)) => int_to_float(*right, *left).map(Ordering::reverse),
            (Value::Text(left), Value::Text(right)) => left.partial_cmp(right),
            (Value::Bytes(left), Value::Bytes(right)) => left.partial_cmp(right),
            (Value::Temporal(left), Value::Temporal(right)) => left.partial_cmp(right),
            (Value::List(left), Value::List(right)) => Some(left.iter().cmp(right.iter())),
            (Value::Map(left), Value::Map(right)) => {
                let keys = left.len().cmp(&right.len()).then_with(|| left.keys().cmp(right.keys()));
                Some(keys.then_with(|| left.values().cmp(right.values())))
            }
            (Value::Vertex(left), Value::Vertex(right)) => left.id.partial_cmp(&right.id),
            (Value::Edge(left), Value::Edge(right)) => left.id.partial_cmp(&right.id),
            (Value::Path(left), Value::Path(right)) => Some(ids(left).cmp(ids(right))),
            _ => None,
        };
        within_type.unwrap_or_else(|| self.place().cmp(&other.place()))
    }
}

impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Value) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Value) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Value {}

impl Hash for Value {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.place().hash(state);
        match self {
            Value::Null => {}
            Value::Bool(truth) => truth.hash(state),
            Value::Int(number) => number.hash(state),
            Value::Float(number) if number.is_nan() => {}
            Value::Float(number) => whole(*number).unwrap_or(number.to_bits() as i64).hash(state),
            Value::Text(text) => text.hash(state),
            Value::Bytes(bytes) => bytes.hash(state),
            Value::Temporal(temporal) => temporal.hash(state),
            Value::List(items) => items[..].hash(state),
            Value::Map(entries) => (**entries).hash(state),
            Value::Vertex(vertex) => vertex.id.hash(state),
            Value::Edge(edge) => edge.id.hash(state),
            Value::Path(path) => ids(path).for_each(|ids| ids.hash(state)),
        }
    }
}

fn ids(path: &Path) -> impl Iterator<Item = impl Ord + Hash> {
    let onward = |place: usize| path.edges.get(place).map(|edge| &edge.id);
    path.vertices.iter().enumerate().map(move |(place, vertex)| (&vertex.id, onward(place)))
}

/// The integer that is equal to it.
pub fn whole(float: f64) -> Option<i64> {
    (int_to_float(float as i64, float) == Some(Ordering::Equal)).then_some(float as i64)
}

#[cfg(test)]
mod tests {
    use std::hash::{BuildHasher, RandomState};

    use super::*;

    #[test]
    fn numbers_are_ordered_exactly_and_equivalent_ones_hash_alike() {
        let big = 1i64 << 53;
        let rising: [&[Value]; 9] = [
            &[f64::NEG_INFINITY.into()],
            &[i64::MIN.into(), (i64::MIN as f64).into()],
            &[0.into(), 0.0.into(), (-0.0).into()],
            &[big.into(), (big as f64).into()],
            &[(big + 1).into()],
            &[i64::MAX.into()],
            &[(i64::MAX as f64).into()],
            &[f64::NAN.into(), (-f64::NAN).into()],
            &[Value::Null],
        ];
        let all =
            || rising.iter().enumerate().flat_map(|(place, same)| same.iter().map(move |it| (place, it)));
        let hasher = RandomState::new();
        for ((left_place, left), (right_place, right)) in all().flat_map(|it| all().map(move |to| (it, to))) {
            assert_eq!(left.cmp(right), left_place.cmp(&right_place), "{left} and {right}");
            assert!(left != right || hasher.hash_one(left) == hasher.hash_one(right), "{left} and {right}");
        }
    }
}
