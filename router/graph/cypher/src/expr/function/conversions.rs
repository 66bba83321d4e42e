//! From one type to another. A string that cannot be read gives null.

use std::collections::BTreeSet;

use undb_temporal::Kind;

use super::{ANY, Flow, Function, LIST, Run, Type};
use crate::expr::Item;
use crate::value::Value;
use crate::{Error, Kind as ErrorKind};

const PLAIN: &[Type] = &[Type::Bool, Type::Number, Type::Text];

pub static ALL: &[Function] = &[
    Function::new("toboolean", &[&[Type::Bool, Type::Int, Type::Text]], Type::Bool, |_, of| {
        Ok(boolean(&of[0]))
    }),
    Function::new("tointeger", &[PLAIN], Type::Int, |_, of| fitting_integer(&of[0])),
    Function::new("tofloat", &[&[Type::Number, Type::Text]], Type::Float, |_, of| Ok(float(&of[0]))),
    Function::new(
        "tostring",
        &[&[Type::Bool, Type::Number, Type::Text, Type::Temporal]],
        Type::Text,
        |_, of| Ok(text(&of[0])),
    ),
    Function::new("tobooleanornull", &[ANY], Type::Bool, |_, of| Ok(boolean(&of[0]))),
    Function::new("tointegerornull", &[ANY], Type::Int, |_, of| Ok(integer(&of[0]))),
    Function::new("tofloatornull", &[ANY], Type::Float, |_, of| Ok(float(&of[0]))),
    Function::new("tostringornull", &[ANY], Type::Text, |_, of| Ok(text(&of[0]))),
    Function::new("tobooleanlist", &[LIST], Type::List(Item::Bool), |run, of| each(run, &of[0], boolean)),
    Function::new("tointegerlist", &[LIST], Type::List(Item::Int), |run, of| each(run, &of[0], integer)),
    Function::new("tofloatlist", &[LIST], Type::List(Item::Float), |run, of| each(run, &of[0], float)),
    Function::new("tostringlist", &[LIST], Type::List(Item::Text), |run, of| each(run, &of[0], text)),
    Function::new("nullif", &[ANY, ANY], Type::Any, |_, of| {
        Ok(if of[0].equals(&of[1]) == Some(true) { Value::Null } else { of[0].clone() })
    })
    .on_null(),
    Function::new("valuetype", &[ANY], Type::Text, |_, of| Ok(value_type(&of[..1]).into())).on_null(),
];

/// The narrowest type that all of the values have, in the notation of Neo4j.
fn value_type(values: &[Value]) -> String {
    let suffix = if values.iter().any(Value::is_null) { "" } else { " NOT NULL" };
    let types: BTreeSet<(u8, String)> = values.iter().filter_map(ranked_type).collect();
    if types.is_empty() {
        return if values.is_empty() { "NOTHING" } else { "NULL" }.to_owned();
    }
    types.into_iter().map(|(_, name)| name + suffix).collect::<Vec<_>>().join(" | ")
}

/// The position of the value's type in a union of types, and its name.
fn ranked_type(value: &Value) -> Option<(u8, String)> {
    let (rank, name) = match value {
        Value::Null => return None,
        Value::Bool(_) => (0, "BOOLEAN"),
        Value::Text(_) => (1, "STRING"),
        Value::Int(_) => (2, "INTEGER"),
        Value::Float(_) => (3, "FLOAT"),
        Value::Temporal(temporal) => match temporal.kind() {
            Kind::Date => (4, "DATE"),
            Kind::LocalTime => (5, "LOCAL TIME"),
            Kind::Time => (6, "ZONED TIME"),
            Kind::LocalDateTime => (7, "LOCAL DATETIME"),
            Kind::DateTime => (8, "ZONED DATETIME"),
            Kind::Duration => (9, "DURATION"),
        },
        Value::Vertex(_) => (10, "NODE"),
        Value::Edge(_) => (11, "RELATIONSHIP"),
        Value::Map(_) => (12, "MAP"),
        Value::Bytes(_) => (13, "LIST<INTEGER NOT NULL>"),
        Value::List(items) => return Some((13, format!("LIST<{}>", value_type(items)))),
        Value::Path(_) => (14, "PATH"),
    };
    Some((rank, name.to_owned()))
}

fn boolean(value: &Value) -> Value {
    match value {
        Value::Bool(_) => value.clone(),
        Value::Int(number) => (*number != 0).into(),
        Value::Text(text) if text.trim().eq_ignore_ascii_case("true") => true.into(),
        Value::Text(text) if text.trim().eq_ignore_ascii_case("false") => false.into(),
        _ => Value::Null,
    }
}

/// Fails for a number that does not fit, because a write would store a null as no property at all.
fn fitting_integer(value: &Value) -> Flow<Value> {
    let converted = integer(value);
    if converted.is_null() && matches!(float(value), Value::Float(number) if number.is_finite()) {
        let text = "the argument of toInteger() does not fit in 64 bits; use toFloat(), or toIntegerOrNull() to get null";
        return Err(Error::new(ErrorKind::Arithmetic, "IntegerOverflow", text).into());
    }
    Ok(converted)
}

/// Null also for what does not fit.
fn integer(value: &Value) -> Value {
    match value {
        Value::Bool(truth) => i64::from(*truth).into(),
        Value::Int(_) => value.clone(),
        Value::Float(number) => i64::try_from(*number as i128).ok().filter(|_| !number.is_nan()).into(),
        Value::Text(text) => text.trim().parse().map_or_else(|_| integer(&float(value)), Value::Int),
        _ => Value::Null,
    }
}

fn float(value: &Value) -> Value {
    match value {
        // Rust also reads "inf" and "nan", in any case; in a column of names these are no numbers.
        Value::Text(text) => {
            let text = text.trim();
            let is_number =
                !text.ends_with(char::is_alphabetic) || matches!(text, "NaN" | "Infinity" | "-Infinity");
            text.parse::<f64>().ok().filter(|_| is_number).into()
        }
        other => other.number().into(),
    }
}

fn text(value: &Value) -> Value {
    value.as_text().map_or(Value::Null, Value::Text)
}

fn each(run: &mut Run, list: &Value, convert: fn(&Value) -> Value) -> Flow<Value> {
    run.meter.make(list.weight())?;
    Ok(Value::list(list.items().iter().map(convert).collect())?)
}
