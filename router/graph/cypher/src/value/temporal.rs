//! Dates, times and durations as values, and the operators on them.

use std::sync::Arc;

use undb_temporal::{Component, Duration, Moment, Number, Temporal};

use super::Value;
use crate::error::{Error, Kind, Result};
use crate::expr::Binary;

impl Value {
    pub fn temporal(temporal: impl Into<Temporal>) -> Value {
        Value::Temporal(Arc::new(temporal.into()))
    }

    pub(crate) fn as_moment(&self) -> Option<&Moment> {
        let Value::Temporal(temporal) = self else { return None };
        if let Temporal::Moment(moment) = &**temporal { Some(moment) } else { None }
    }

    pub(crate) fn as_duration(&self) -> Option<&Duration> {
        let Value::Temporal(temporal) = self else { return None };
        if let Temporal::Duration(duration) = &**temporal { Some(duration) } else { None }
    }

    pub(crate) fn as_factor(&self) -> Option<Number> {
        match self {
            Value::Int(number) => Some(Number::Int(*number)),
            Value::Float(number) => Some(Number::Float(*number)),
            _ => None,
        }
    }
}

impl Binary {
    /// Returns `None` if the operator has no temporal meaning for these operands.
    pub(crate) fn on_temporals(self, left: &Value, right: &Value) -> Option<Result<Value>> {
        let result = match (self, left.as_duration(), right.as_duration()) {
            (Binary::Add, _, Some(duration)) => plus(left, duration)?,
            (Binary::Add, Some(duration), _) => plus(right, duration)?,
            (Binary::Subtract, _, Some(duration)) => match duration.negated() {
                Ok(negated) => plus(left, &negated)?,
                Err(error) => Err(error),
            },
            (Binary::Multiply, Some(duration), _) => duration.times(right.as_factor()?).map(Value::temporal),
            (Binary::Multiply, _, Some(duration)) => duration.times(left.as_factor()?).map(Value::temporal),
            (Binary::Divide, Some(duration), _) => {
                duration.divided_by(right.as_factor()?).map(Value::temporal)
            }
            _ => return None,
        };
        Some(result.map_err(Error::from))
    }
}

fn plus(value: &Value, duration: &Duration) -> Option<undb_temporal::Result<Value>> {
    match value.as_moment() {
        Some(moment) => Some(moment.plus(duration).map(Value::temporal)),
        None => Some(value.as_duration()?.plus(duration).map(Value::temporal)),
    }
}

impl From<Component> for Value {
    fn from(component: Component) -> Self {
        match component {
            Component::Int(number) => number.into(),
            Component::Text(text) => text.into(),
        }
    }
}

impl From<undb_temporal::Error> for Error {
    fn from(error: undb_temporal::Error) -> Self {
        match error {
            undb_temporal::Error::Invalid(text) => Error::new(Kind::Argument, "InvalidArgumentValue", text),
            undb_temporal::Error::Overflow => {
                Error::new(Kind::Arithmetic, "TemporalOverflow", error.to_string())
            }
            undb_temporal::Error::Undecodable => undb_graph_model::Error::Damaged(error.to_string()).into(),
        }
    }
}
