//! Functions of dates, times and durations. `undb-temporal` does the work; this file converts arguments and results.

use std::time::{SystemTime, UNIX_EPOCH};

use undb_temporal::{Field, Kind, Measure, Moment, SECOND, Temporal, Zone};

use super::{Flow, Function, INT, Run, TEXT, Type};
use crate::error::{Error, Result};
use crate::expr::Clock;
use crate::value::Value;

const TEMPORAL: &[Type] = &[Type::Temporal];
const MAP: &[Type] = &[Type::Map];
const SOURCE: &[Type] = &[Type::Text, Type::Map, Type::Temporal];

macro_rules! clock {
    ($name:expr, $kind:expr, $clock:expr) => {
        Function::new($name, &[TEXT], Type::Temporal, |run, of| current(run, $kind, $clock, of.first()))
            .optional(1)
    };
}

macro_rules! family {
    ($name:literal, $kind:expr) => {
        &[
            Function::new($name, &[SOURCE], Type::Temporal, |run, of| construct(run, $kind, of.first()))
                .optional(1),
            clock!(concat!($name, ".transaction"), $kind, Clock::Transaction),
            clock!(concat!($name, ".statement"), $kind, Clock::Statement),
            clock!(concat!($name, ".realtime"), $kind, Clock::Real),
            Function::new(concat!($name, ".truncate"), &[TEXT, TEMPORAL, MAP], Type::Temporal, |run, of| {
                truncate(run, $kind, of)
            })
            .optional(2),
        ]
    };
}

macro_rules! difference {
    ($name:literal, $measure:expr) => {
        Function::new($name, &[TEMPORAL, TEMPORAL], Type::Temporal, |_, of| {
            value(moment(&of[0])?.until(moment(&of[1])?, $measure))
        })
    };
}

pub static FAMILIES: [&[Function]; 6] = [
    family!("date", Kind::Date),
    family!("time", Kind::Time),
    family!("localtime", Kind::LocalTime),
    family!("datetime", Kind::DateTime),
    family!("localdatetime", Kind::LocalDateTime),
    &[
        Function::new("duration", &[&[Type::Text, Type::Map]], Type::Temporal, |run, of| {
            construct(run, Kind::Duration, of.first())
        }),
        difference!("duration.between", Measure::All),
        difference!("duration.inmonths", Measure::Months),
        difference!("duration.indays", Measure::Days),
        difference!("duration.inseconds", Measure::Seconds),
        Function::new("datetime.fromepoch", &[INT, INT], Type::Temporal, |_, of| {
            let instant = i128::from(of[0].int()) * SECOND + i128::from(of[1].int());
            value(Moment::at(Kind::DateTime, instant, &Zone::UTC))
        }),
        Function::new("datetime.fromepochmillis", &[INT], Type::Temporal, |_, of| {
            value(Moment::at(Kind::DateTime, i128::from(of[0].int()) * 1_000_000, &Zone::UTC))
        }),
    ],
];

fn value(result: undb_temporal::Result<impl Into<Temporal>>) -> Flow<Value> {
    Ok(Value::temporal(result.map_err(Error::from)?))
}

/// In nanoseconds since the epoch.
pub fn now(run: &Run, clock: Clock) -> i128 {
    let time: SystemTime = run.meter.host.now(clock);
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as i128)
}

fn current(run: &Run, kind: Kind, clock: Clock, zone: Option<&Value>) -> Flow<Value> {
    let zone = zone.map_or(Ok(Zone::UTC), |name| Zone::parse(name.text()));
    value(zone.and_then(|zone| Moment::at(kind, now(run, clock), &zone)))
}

fn construct(run: &Run, kind: Kind, source: Option<&Value>) -> Flow<Value> {
    match source {
        None => current(run, kind, Clock::Statement, None),
        Some(Value::Text(text)) => value(Temporal::parse(kind, text)),
        Some(Value::Map(_)) => {
            value(Temporal::from_fields(kind, &fields(source), now(run, Clock::Statement)))
        }
        Some(other) => value(moment(other)?.converted(kind)),
    }
}

/// Without a value, it truncates the current time.
fn truncate(run: &Run, kind: Kind, of: &[Value]) -> Flow<Value> {
    let source = of
        .get(1)
        .map_or_else(|| current(run, Kind::DateTime, Clock::Statement, None), |it| Ok(it.clone()))?;
    value(moment(&source)?.truncated(kind, of[0].text(), &fields(of.get(2)), now(run, Clock::Statement)))
}

fn moment(value: &Value) -> Result<&Moment> {
    value.as_moment().ok_or_else(|| {
        Error::wrong_type(format!("this function takes a date or a time, not {}", value.type_name()))
    })
}

fn fields(map: Option<&Value>) -> Vec<(&str, Field<'_>)> {
    let Some(Value::Map(entries)) = map else { return Vec::new() };
    entries.iter().map(|(name, value)| (&**name, field(value))).collect()
}

fn field(value: &Value) -> Field<'_> {
    match value {
        Value::Text(text) => Field::Text(text),
        _ => value
            .as_factor()
            .map(Field::Number)
            .or(value.as_moment().map(Field::Moment))
            .unwrap_or(Field::Other),
    }
}
