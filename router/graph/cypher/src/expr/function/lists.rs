//! Functions of lists.

use super::{ANY, Flow, Function, Gives, INT, LIST, Run, Type, out_of_range};
use crate::error::{Error, Kind};
use crate::expr::Item;
use crate::value::{VALUE_BYTES, Value};

/// `list[from..to]`.
pub static SLICE: Function =
    Function::new("slice", &[LIST, INT, INT], Type::Any, slice).giving(Gives::AsFirst);

pub static ALL: &[Function] = &[
    Function::new("size", &[&[Type::LIST, Type::Text, Type::Bytes]], Type::Int, |_, of| {
        Ok(size(&of[0]).into())
    }),
    Function::new("isempty", &[&[Type::LIST, Type::Text, Type::Map]], Type::Bool, |_, of| {
        Ok((size(&of[0]) == 0).into())
    }),
    Function::new("head", &[LIST], Type::Any, |_, of| Ok(of[0].items().first().cloned().into()))
        .giving(Gives::ItemOfFirst),
    Function::new("last", &[LIST], Type::Any, |_, of| Ok(of[0].items().last().cloned().into()))
        .giving(Gives::ItemOfFirst),
    Function::new("tail", &[LIST], Type::Any, |run, of| list(run, of[0].items().iter().skip(1).cloned()))
        .giving(Gives::AsFirst),
    Function::new("reverse", &[&[Type::LIST, Type::Text]], Type::Any, reverse).giving(Gives::AsFirst),
    // The TCK wants arguments of another type refused only when the query runs.
    Function::new("range", &[ANY, ANY, ANY], Type::List(Item::Int), range).optional(1),
];

fn list(run: &mut Run, items: impl ExactSizeIterator<Item = Value>) -> Flow<Value> {
    run.meter.make(items.len().saturating_mul(VALUE_BYTES))?;
    Ok(Value::list(items.collect())?)
}

fn size(of: &Value) -> i64 {
    let size = match of {
        Value::Text(text) => text.chars().count(),
        Value::Bytes(bytes) => bytes.len(),
        Value::Map(map) => map.len(),
        other => other.items().len(),
    };
    size as i64
}

fn slice(run: &mut Run, of: &[Value]) -> Flow<Value> {
    let (items, len) = (of[0].items(), size(&of[0]));
    let place = |place: i64| (if place < 0 { place + len } else { place }).clamp(0, len) as usize;
    list(run, items.get(place(of[1].int())..place(of[2].int())).unwrap_or_default().iter().cloned())
}

fn reverse(run: &mut Run, of: &[Value]) -> Flow<Value> {
    let Value::Text(text) = &of[0] else { return list(run, of[0].items().iter().rev().cloned()) };
    run.meter.make(text.len())?;
    Ok(text.chars().rev().collect::<String>().into())
}

fn range(run: &mut Run, of: &[Value]) -> Flow<Value> {
    if let Some(other) = of.iter().find(|argument| !matches!(argument, Value::Int(_))) {
        let text = format!("range() takes integers, not {}; use toInteger()", other.type_name());
        return Err(Error::new(Kind::Argument, "InvalidArgumentType", text).into());
    }
    let [first, last, step] = [of[0].int(), of[1].int(), of.get(2).map_or(1, Value::int)].map(i128::from);
    if step == 0 {
        return Err(out_of_range("the step of range() cannot be 0").into());
    }
    let len = if (last - first).signum() == -step.signum() { 0 } else { (last - first) / step + 1 };
    let places = 0..usize::try_from(len).unwrap_or(usize::MAX);
    list(run, places.map(|place| Value::Int((first + place as i128 * step) as i64)))
}
