//! The operators between two values.

use std::cmp::Ordering;

use super::eval::Run;
use super::{Flow, Type, regex};
use crate::error::{Error, Kind, Result};
use crate::value::{VALUE_BYTES, Value};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Binary {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    In,
    StartsWith,
    EndsWith,
    Contains,
    Matches,
    Xor,
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    Power,
    Concat,
    Index,
}

impl Binary {
    pub(super) fn apply(self, run: &mut Run, left: &Value, right: &Value) -> Flow<Value> {
        if self == Binary::Index {
            return index(run, left, right);
        }
        run.meter.touch(left.weight() + right.weight())?;
        let ordered = |holds: fn(Ordering) -> bool| left.compare(right).map(|order| order.is_some_and(holds));
        let texts = if let (Value::Text(left), Value::Text(right)) = (left, right) {
            Some((&**left, &**right))
        } else {
            None
        };
        let truth = match self {
            Binary::Equal => left.equals(right),
            Binary::NotEqual => left.equals(right).map(|is_equal| !is_equal),
            Binary::Less => ordered(Ordering::is_lt),
            Binary::LessOrEqual => ordered(Ordering::is_le),
            Binary::Greater => ordered(Ordering::is_gt),
            Binary::GreaterOrEqual => ordered(Ordering::is_ge),
            Binary::In => is_in(left, right)?,
            Binary::StartsWith => texts.map(|(text, part)| text.starts_with(part)),
            Binary::EndsWith => texts.map(|(text, part)| text.ends_with(part)),
            Binary::Contains => texts.map(|(text, part)| text.contains(part)),
            Binary::Matches => {
                texts.map(|(text, by)| regex::matches(&mut run.meter, text, by)).transpose()?
            }
            Binary::Xor => left.truth()?.zip(right.truth()?).map(|(left, right)| left != right),
            _ if left.is_null() || right.is_null() => None,
            Binary::Add if left.number().is_none() || right.number().is_none() => {
                return self
                    .on_temporals(left, right)
                    .map_or_else(|| self.join(run, left, right), |sum| Ok(sum?));
            }
            Binary::Concat => return self.join(run, left, right),
            _ => return Ok(self.calculate(left, right)?),
        };
        Ok(truth.into())
    }

    /// Of its result, if its operands are these.
    pub(super) fn gives(self, left: Type, right: Type) -> Type {
        match (self, left, right) {
            (Binary::Index, ..) => left.item(),
            (Binary::Power, ..) => Type::Float,
            (Binary::Add | Binary::Concat, Type::List(_), Type::List(_)) => Type::common([left, right]),
            (Binary::Add | Binary::Concat, Type::List(_), _) | (Binary::Add, _, Type::List(_)) => Type::LIST,
            (Binary::Add | Binary::Concat, Type::Text, Type::Text) => Type::Text,
            (Binary::Add | Binary::Concat, ..) if !left.is_number() || !right.is_number() => Type::Any,
            (Binary::Subtract, ..) if left.may_be(Type::Temporal) && right.may_be(Type::Temporal) => {
                Type::Any
            }
            (Binary::Multiply | Binary::Divide, ..) if left.may_be(Type::Temporal) => Type::Any,
            (Binary::Multiply, ..) if right.may_be(Type::Temporal) => Type::Any,
            _ if self == Binary::Add || self.takes_numbers() => match (left, right) {
                (Type::Int, Type::Int) => Type::Int,
                (Type::Float, _) | (_, Type::Float) => Type::Float,
                _ => Type::Number,
            },
            _ => Type::Bool,
        }
    }

    pub(super) fn takes_numbers(self) -> bool {
        matches!(
            self,
            Binary::Subtract | Binary::Multiply | Binary::Divide | Binary::Remainder | Binary::Power
        )
    }

    pub(super) fn is_comparison(self) -> bool {
        use Binary::{Equal, Greater, GreaterOrEqual, Less, LessOrEqual, NotEqual};
        matches!(self, Equal | NotEqual | Less | LessOrEqual | Greater | GreaterOrEqual)
    }

    pub fn sign(self) -> &'static str {
        match self {
            Binary::Equal => "=",
            Binary::NotEqual => "<>",
            Binary::Less => "<",
            Binary::LessOrEqual => "<=",
            Binary::Greater => ">",
            Binary::GreaterOrEqual => ">=",
            Binary::In => "IN",
            Binary::StartsWith => "STARTS WITH",
            Binary::EndsWith => "ENDS WITH",
            Binary::Contains => "CONTAINS",
            Binary::Matches => "=~",
            Binary::Xor => "XOR",
            Binary::Add => "+",
            Binary::Subtract => "-",
            Binary::Multiply => "*",
            Binary::Divide => "/",
            Binary::Remainder => "%",
            Binary::Power => "^",
            Binary::Concat => "||",
            Binary::Index => "[]",
        }
    }

    pub(super) fn calculate(self, left: &Value, right: &Value) -> Result<Value> {
        if let (Value::Int(left), Value::Int(right), false) = (left, right, self == Binary::Power) {
            return self.on_integers(*left, *right).map(Value::Int);
        }
        let Some((a, b)) = left.number().zip(right.number()) else {
            return self.on_temporals(left, right).unwrap_or_else(|| Err(self.misfit(left, right)));
        };
        Ok(Value::Float(match self {
            Binary::Add => a + b,
            Binary::Subtract => a - b,
            Binary::Multiply => a * b,
            Binary::Divide => a / b,
            Binary::Remainder => a % b,
            _ => a.powf(b),
        }))
    }

    fn on_integers(self, left: i64, right: i64) -> Result<i64> {
        let result = match self {
            Binary::Add => left.checked_add(right),
            Binary::Subtract => left.checked_sub(right),
            Binary::Multiply => left.checked_mul(right),
            _ if right == 0 => {
                let text = format!("{left} {} 0 divides by zero; leave that case out with CASE", self.sign());
                return Err(Error::new(Kind::Arithmetic, "DivisionByZero", text));
            }
            Binary::Divide => left.checked_div(right),
            _ => Some(left.wrapping_rem(right)),
        };
        result.ok_or_else(|| overflow(format!("{left} {} {right}", self.sign())))
    }

    /// `+` also takes an item for a list, and a number or a boolean for a string; `||` does not.
    fn join(self, run: &mut Run, left: &Value, right: &Value) -> Flow<Value> {
        let types = [Type::of(left), Type::of(right)];
        let are = |wanted: Type| match self {
            Binary::Add => types.contains(&wanted),
            _ => types == [wanted; 2],
        };
        if are(Type::LIST) {
            let parts = [left, right].map(|part| match part {
                Value::List(items) => &items[..],
                item => std::slice::from_ref(item),
            });
            run.meter.make((parts[0].len() + parts[1].len()) * VALUE_BYTES)?;
            return Ok(Value::list(parts.concat())?);
        }
        match (are(Type::Text), left.as_text(), right.as_text()) {
            (true, Some(left), Some(right)) => {
                run.meter.make(left.len() + right.len())?;
                Ok([&*left, &*right].concat().into())
            }
            _ => Err(self.misfit(left, right).into()),
        }
    }

    fn misfit(self, left: &Value, right: &Value) -> Error {
        let advice = match (left, right) {
            (Value::Temporal(_), _) | (_, Value::Temporal(_)) => "use duration() or duration.between()",
            _ => "convert one, as with toInteger()",
        };
        let (sign, left, right) = (self.sign(), left.type_name(), right.type_name());
        Error::wrong_type(format!("{sign} does not take {left} and {right}; {advice}"))
    }
}

pub fn overflow(of: String) -> Error {
    let text = format!("{of} does not fit an integer of 64 bits; calculate with floats");
    Error::new(Kind::Arithmetic, "IntegerOverflow", text)
}

fn is_in(item: &Value, list: &Value) -> Result<Option<bool>> {
    let items = match list {
        Value::List(items) => items,
        Value::Null => return Ok(None),
        other => return Err(Error::wrong_type(format!("IN takes a list, not {}", other.type_name()))),
    };
    let mut whole = Some(false);
    for other in items.iter() {
        match item.equals(other) {
            Some(true) => return Ok(Some(true)),
            Some(false) => {}
            None => whole = None,
        }
    }
    Ok(whole)
}

fn index(run: &mut Run, of: &Value, index: &Value) -> Flow<Value> {
    let (detail, wanted) = match (of, index) {
        (Value::Null, _) | (_, Value::Null) => return Ok(Value::Null),
        (Value::List(items), Value::Int(place)) => {
            let place = if *place < 0 { place + items.len() as i64 } else { *place };
            return Ok(usize::try_from(place).ok().and_then(|place| items.get(place)).cloned().into());
        }
        (Value::Map(_) | Value::Vertex(_) | Value::Edge(_), Value::Text(name)) => {
            return run.property(of, name);
        }
        (Value::List(_), _) => ("ListElementAccessByNonInteger", "an integer"),
        (Value::Map(_) | Value::Vertex(_) | Value::Edge(_), _) => ("MapElementAccessByNonString", "a string"),
        _ => {
            return Err(Error::wrong_type(format!("[] takes a list or a map, not {}", of.type_name())).into());
        }
    };
    let text = format!("the index of {} must be {wanted}, not {}", of.type_name(), index.type_name());
    Err(Error::new(Kind::Type, detail, text).into())
}
