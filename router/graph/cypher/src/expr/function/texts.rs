//! Functions of strings. Places and lengths count characters, not bytes.

use super::{Flow, Function, INT, Run, TEXT, Type, out_of_range};
use crate::error::Result;
use crate::expr::Item;
use crate::value::{VALUE_BYTES, Value};

pub static ALL: &[Function] = &[
    Function::new("tolower", &[TEXT], Type::Text, |run, of| recased(run, of[0].text(), str::to_lowercase)),
    Function::new("lower", &[TEXT], Type::Text, |run, of| recased(run, of[0].text(), str::to_lowercase)),
    Function::new("toupper", &[TEXT], Type::Text, |run, of| recased(run, of[0].text(), str::to_uppercase)),
    Function::new("upper", &[TEXT], Type::Text, |run, of| recased(run, of[0].text(), str::to_uppercase)),
    Function::new("trim", &[TEXT], Type::Text, |run, of| copied(run, of[0].text().trim())),
    Function::new("ltrim", &[TEXT], Type::Text, |run, of| copied(run, of[0].text().trim_start())),
    Function::new("rtrim", &[TEXT], Type::Text, |run, of| copied(run, of[0].text().trim_end())),
    Function::new("left", &[TEXT, INT], Type::Text, |run, of| {
        copied(run, cut(of[0].text(), count(&of[1])?).0)
    }),
    Function::new("right", &[TEXT, INT], Type::Text, |run, of| {
        let text = of[0].text();
        copied(run, cut(text, text.chars().count().saturating_sub(count(&of[1])?)).1)
    }),
    Function::new("substring", &[TEXT, INT, INT], Type::Text, |run, of| {
        let rest = cut(of[0].text(), count(&of[1])?).1;
        copied(run, cut(rest, of.get(2).map_or(Ok(usize::MAX), count)?).0)
    })
    .optional(1),
    Function::new("replace", &[TEXT, TEXT, TEXT], Type::Text, replace),
    Function::new("split", &[TEXT, TEXT], Type::List(Item::Text), split),
];

fn copied(run: &mut Run, text: &str) -> Flow<Value> {
    run.meter.make(text.len())?;
    Ok(text.into())
}

fn recased(run: &mut Run, text: &str, recase: fn(&str) -> String) -> Flow<Value> {
    // In another case a letter may be three.
    run.meter.make(text.len() * if text.is_ascii() { 1 } else { 3 })?;
    Ok(recase(text).into())
}

fn count(of: &Value) -> Result<usize> {
    usize::try_from(of.int())
        .map_err(|_| out_of_range(format!("a position or length in a string cannot be {of}")))
}

/// The first so many characters, and the rest.
fn cut(text: &str, count: usize) -> (&str, &str) {
    text.split_at(text.char_indices().nth(count).map_or(text.len(), |(place, _)| place))
}

fn replace(run: &mut Run, of: &[Value]) -> Flow<Value> {
    let (text, old, new) = (of[0].text(), of[1].text(), of[2].text());
    run.meter.make(text.matches(old).count().saturating_mul(new.len()).saturating_add(text.len()))?;
    Ok(text.replace(old, new).into())
}

fn split(run: &mut Run, of: &[Value]) -> Flow<Value> {
    let (text, separator) = (of[0].text(), of[1].text());
    let parts = text.split(separator).filter(|part| !separator.is_empty() || !part.is_empty());
    run.meter.make(parts.clone().count() * 2 * VALUE_BYTES + text.len())?;
    Ok(Value::list(parts.map(Value::from).collect())?)
}
