//! Functions of numbers, of chance and of the clock.

use std::f64::consts;

use rand::RngExt;

use super::{Flow, Function, Gives, INT, NUMBER, Run, Type, out_of_range};
use crate::expr::Clock;
use crate::expr::operator::overflow;
use crate::value::Value;

pub static PLUS: Function =
    Function::new("+", &[NUMBER], Type::Any, |_, of| Ok(of[0].clone())).giving(Gives::AsFirst);

pub static MINUS: Function = Function::new("-", &[NUMBER], Type::Any, |_, of| match of[0] {
    Value::Int(number) => Ok(number.checked_neg().ok_or_else(|| overflow(format!("-({number})")))?.into()),
    _ => Ok((-of[0].float()).into()),
})
.giving(Gives::AsFirst);

macro_rules! of_float {
    ($name:literal, $function:expr) => {
        Function::new($name, &[NUMBER], Type::Float, |_, of| Ok(Value::Float($function(of[0].float()))))
    };
}

pub static ALL: &[Function] = &[
    Function::new("abs", &[NUMBER], Type::Any, |_, of| match of[0] {
        Value::Int(number) => {
            Ok(number.checked_abs().ok_or_else(|| overflow(format!("abs({number})")))?.into())
        }
        _ => Ok(of[0].float().abs().into()),
    })
    .giving(Gives::AsFirst),
    Function::new("sign", &[NUMBER], Type::Int, |_, of| {
        Ok(Value::Int(i64::from(of[0].float() > 0.0) - i64::from(of[0].float() < 0.0)))
    }),
    Function::new("isnan", &[NUMBER], Type::Bool, |_, of| Ok(of[0].float().is_nan().into())),
    Function::new("round", &[NUMBER, INT], Type::Float, round).optional(1),
    of_float!("ceil", f64::ceil),
    of_float!("floor", f64::floor),
    of_float!("sqrt", f64::sqrt),
    of_float!("exp", f64::exp),
    of_float!("log", f64::ln),
    of_float!("log10", f64::log10),
    of_float!("sin", f64::sin),
    of_float!("cos", f64::cos),
    of_float!("tan", f64::tan),
    of_float!("cot", cot),
    of_float!("asin", f64::asin),
    of_float!("acos", f64::acos),
    of_float!("atan", f64::atan),
    of_float!("haversin", haversin),
    of_float!("degrees", f64::to_degrees),
    of_float!("radians", f64::to_radians),
    Function::new("atan2", &[NUMBER, NUMBER], Type::Float, |_, of| {
        Ok(of[0].float().atan2(of[1].float()).into())
    }),
    Function::new("pi", &[], Type::Float, |_, _| Ok(consts::PI.into())),
    Function::new("e", &[], Type::Float, |_, _| Ok(consts::E.into())),
    Function::new("rand", &[], Type::Float, |run, _| Ok(run.random().random::<f64>().into())),
    Function::new("randomuuid", &[], Type::Text, uuid),
    Function::new("timestamp", &[], Type::Int, |run, _| Ok(now_ms(run).into())),
];

fn now_ms(run: &Run) -> i64 {
    (super::temporal::now(run, Clock::Statement) / 1_000_000) as i64
}

fn cot(angle: f64) -> f64 {
    1.0 / angle.tan()
}

fn haversin(angle: f64) -> f64 {
    (1.0 - angle.cos()) / 2.0
}

/// As Neo4j: a half goes up to a whole number, but away from zero to a number of places.
fn round(_: &mut Run, of: &[Value]) -> Flow<Value> {
    let (number, places) = (of[0].float(), of.get(1).map_or(0, Value::int));
    let shifted =
        |number: f64, by: i64| format!("{number}e{by}").parse::<f64>().ok().filter(|it| it.is_finite());
    let rounded = match places {
        ..0 => return Err(out_of_range("round() cannot take fewer than 0 places; divide first").into()),
        0 => Some(if number - number.floor() == 0.5 { number.ceil() + 0.0 } else { number.round() }),
        // The point is moved in the decimal digits: 1.005 * 100 is less than 100.5.
        _ => shifted(number, places).and_then(|number| shifted(number.round(), -places)),
    };
    Ok(rounded.unwrap_or(number).into())
}

/// Of version 4. The seed of an evaluation has only 64 bits; with the time mixed in, two must also share a millisecond.
fn uuid(run: &mut Run, _: &[Value]) -> Flow<Value> {
    run.meter.make(36)?;
    let bits = run.random().random::<u128>() ^ (now_ms(run) as u128);
    let hex = format!("{:032x}", (bits & !(0xf << 76) & !(0x3 << 62)) | (0x4 << 76) | (0x2 << 62));
    Ok([&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-").into())
}
