//! The functions that make one value of many rows. All of them pass over null.

use foldhash::HashSet;
use open_cypher::ast::visit::{Visitor, walk_expr};
use open_cypher::ast::{self, ExprKind, SetQuantifier};
use undb_graph_model::{self as model, Name};

use super::function::{check_count, out_of_range};
use super::lower::{function_name, lower_aggregated};
use super::{Binary, Expr, Host, Scope, Type};
use crate::error::{Error, Result};
use crate::value::{VALUE_BYTES, Value};

#[derive(Clone, Debug, PartialEq)]
pub struct Aggregate {
    /// None for `count(*)`.
    pub arguments: Vec<Expr>,
    pub of: Type,
    how: How,
    is_distinct: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum How {
    Count,
    Collect,
    Min,
    Max,
    Sum,
    Mean,
    SampleDeviation,
    PopulationDeviation,
    ContinuousPercentile,
    DiscretePercentile,
}

const NAMES: [(&str, How); 10] = [
    ("count", How::Count),
    ("collect", How::Collect),
    ("min", How::Min),
    ("max", How::Max),
    ("sum", How::Sum),
    ("avg", How::Mean),
    ("stdev", How::SampleDeviation),
    ("stdevp", How::PopulationDeviation),
    ("percentilecont", How::ContinuousPercentile),
    ("percentiledisc", How::DiscretePercentile),
];

/// An aggregate, on the rows of one group.
#[derive(Debug)]
pub struct Accumulator {
    how: How,
    seen: Option<HashSet<Value>>,
    count: i64,
    /// The least, the greatest, the sum, or which percentile is wanted.
    value: Value,
    kept: Vec<Value>,
    /// For a mean, which must not overflow as integers do.
    sum: f64,
    /// After Welford, since a sum of squares loses the digits that matter.
    mean: f64,
    squared_distances: f64,
}

pub fn is_aggregate(expr: &ast::Expr) -> bool {
    called(expr).is_some()
}

/// Those of a subquery are its own.
pub fn has_aggregate(expr: &ast::Expr) -> bool {
    struct Search(bool);
    impl<'a> Visitor<'a> for Search {
        fn visit_expr(&mut self, expr: &'a ast::Expr) {
            self.0 |= is_aggregate(expr);
            if !self.0 && !matches!(expr.kind, ExprKind::Subquery(_)) {
                walk_expr(self, expr);
            }
        }
    }
    let mut search = Search(false);
    search.visit_expr(expr);
    search.0
}

fn called(expr: &ast::Expr) -> Option<(&'static str, How, &ast::FunctionInvocation)> {
    let ExprKind::Function(call) = &expr.kind else { return None };
    let name = function_name(call);
    NAMES.iter().find(|(known, _)| *known == name).map(|(name, how)| (*name, *how, call))
}

impl How {
    fn takes_numbers(self) -> bool {
        !matches!(self, How::Count | How::Collect | How::Min | How::Max)
    }

    fn takes_durations(self) -> bool {
        matches!(self, How::Sum | How::Mean)
    }

    fn is_percentile(self) -> bool {
        matches!(self, How::ContinuousPercentile | How::DiscretePercentile)
    }
}

impl Aggregate {
    pub fn lower(call: &ast::Expr, scope: &mut dyn Scope) -> Result<Aggregate> {
        Aggregate::lowered(call, scope).map_err(|error| error.at(call.span))
    }

    fn lowered(call: &ast::Expr, scope: &mut dyn Scope) -> Result<Aggregate> {
        let (name, how, call) = called(call).ok_or_else(|| Error::unsupported("this aggregate"))?;
        let is_distinct = call.quantifier.as_ref().is_some_and(|it| it.kind == SetQuantifier::Distinct);
        let count = if how.is_percentile() { 2 } else { 1 };
        check_count(name, call.arguments.len(), count..=count)?;
        let written = call.arguments.iter().filter(|it| how != How::Count || it.kind != ExprKind::Wildcard);
        let arguments = written.map(|it| lower_aggregated(it, scope)).collect::<Result<Vec<_>>>()?;
        if arguments.iter().any(Expr::is_random) {
            let text =
                format!("{name}() cannot take a random value; assign the value to a variable in WITH first");
            return Err(Error::syntax("NonConstantExpression", text));
        }
        let mut numbers = arguments.iter().filter(|_| how.takes_numbers());
        let wanted: &[Type] =
            if how.takes_durations() { &[Type::Number, Type::Temporal] } else { &[Type::Number] };
        if let Some(text) = numbers.find_map(|it| it.of.misfit(wanted, format_args!("{name}()"))) {
            return Err(Error::syntax("InvalidArgumentType", text));
        }
        let first = arguments.first().map_or(Type::Any, |first| first.of);
        let of = match how {
            How::Count => Type::Int,
            How::Collect => first.list(),
            How::Min | How::Max => first,
            How::Sum | How::Mean if first.may_be(Type::Temporal) => Type::Any,
            How::Sum | How::DiscretePercentile => Type::Number,
            _ => Type::Float,
        };
        Ok(Aggregate { arguments, of, how, is_distinct })
    }

    /// The same function of a property, if a graph can compute it.
    pub fn of_property(&self, name: &Name) -> Option<model::Aggregate> {
        match self.how {
            How::Min => Some(model::Aggregate::Min(name.clone())),
            How::Max => Some(model::Aggregate::Max(name.clone())),
            How::Count if !self.is_distinct => Some(model::Aggregate::CountOf(name.clone())),
            How::Sum if !self.is_distinct => Some(model::Aggregate::Sum(name.clone())),
            _ => None,
        }
    }

    /// Returns true if the result is made of all the values at once.
    pub fn keeps_values(&self) -> bool {
        self.how == How::Collect || self.how.is_percentile()
    }

    pub fn start(&self) -> Accumulator {
        Accumulator {
            how: self.how,
            seen: self.is_distinct.then(HashSet::default),
            count: 0,
            value: if self.how == How::Sum { Value::Int(0) } else { Value::Null },
            kept: Vec::new(),
            sum: 0.0,
            mean: 0.0,
            squared_distances: 0.0,
        }
    }
}

impl Accumulator {
    /// Charges for what it keeps.
    pub fn add(&mut self, arguments: &[Value], host: &dyn Host) -> Result<()> {
        if let Some(share) = arguments.get(1) {
            if !share.number().is_some_and(|share| (0.0..=1.0).contains(&share)) {
                return Err(out_of_range("a percentile must be a number from 0.0 to 1.0"));
            }
            self.value = share.clone();
        }
        let value = arguments.first().unwrap_or(&Value::Bool(true));
        if value.is_null() || self.seen.as_ref().is_some_and(|seen| seen.contains(value)) {
            return Ok(());
        }
        let is_duration = self.how.takes_durations() && value.as_duration().is_some();
        if self.how.takes_durations() && self.count > 0 && is_duration != self.value.as_duration().is_some() {
            return Err(Error::wrong_type("sum() and avg() take either numbers or durations, but not both"));
        }
        if self.how.takes_numbers() && value.number().is_none() && !is_duration {
            return Err(Error::wrong_type(format!(
                "this aggregate takes numbers, not {}",
                value.type_name()
            )));
        }
        if let Some(seen) = &mut self.seen {
            host.charge(VALUE_BYTES + value.weight())?;
            seen.insert(value.clone());
        }
        self.count += 1;
        self.take(value, host)
    }

    fn take(&mut self, value: &Value, host: &dyn Host) -> Result<()> {
        match self.how {
            How::Count => {}
            How::Min if self.count > 1 && *value >= self.value => {}
            How::Max if self.count > 1 && *value <= self.value => {}
            How::Min | How::Max => {
                if value.weight() > self.value.weight() {
                    host.charge(value.weight() - self.value.weight())?;
                }
                self.value = value.clone();
            }
            How::Sum | How::Mean if self.count == 1 && value.as_duration().is_some() => {
                self.value = value.clone()
            }
            How::Mean if value.as_duration().is_none() => self.sum += value.number().unwrap_or_default(),
            How::Sum | How::Mean => self.value = Binary::Add.calculate(&self.value, value)?,
            How::SampleDeviation | How::PopulationDeviation => {
                let number = value.number().unwrap_or_default();
                let distance = number - self.mean;
                self.mean += distance / self.count as f64;
                self.squared_distances += distance * (number - self.mean);
            }
            How::Collect | How::ContinuousPercentile | How::DiscretePercentile => {
                host.charge(value.weight())?;
                self.kept.push(value.clone());
            }
        }
        Ok(())
    }

    pub fn finish(mut self) -> Result<Value> {
        let count = self.count as f64;
        Ok(match self.how {
            How::Count => self.count.into(),
            How::Collect => Value::list(self.kept)?,
            How::Min | How::Max | How::Sum => self.value,
            How::Mean if !self.value.is_null() => {
                Binary::Divide.calculate(&self.value, &self.count.into())?
            }
            How::Mean => (self.count > 0).then(|| self.sum / count).into(),
            How::SampleDeviation => (self.squared_distances / (count - 1.0).max(1.0)).sqrt().into(),
            How::PopulationDeviation => (self.squared_distances / count.max(1.0)).sqrt().into(),
            How::ContinuousPercentile | How::DiscretePercentile => self.percentile().into(),
        })
    }

    fn percentile(&mut self) -> Option<Value> {
        self.kept.sort_unstable();
        let (share, count) = (self.value.number()?, self.count as f64);
        if self.how == How::DiscretePercentile {
            return self.kept.get(((share * count).ceil() as usize).saturating_sub(1)).cloned();
        }
        let place = share * (count - 1.0);
        let below = self.kept.get(place.floor() as usize)?.number()?;
        let above = self.kept.get(place.ceil() as usize)?.number()?;
        Some(if above == below { below } else { below + place.fract() * (above - below) }.into())
    }
}
