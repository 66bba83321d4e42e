//! Commands that add.

mod extended;

use super::args::{integer, parse_integer};
use super::model::top;
use super::{Context, Outcome};
use crate::Failure;
use crate::resp::Reply;
use bytes::Bytes;
use extended::Extended;
use undb_sdk::{Expiry, Mutation, PutOptions, Record};

/// INCR key
pub async fn incr(cx: Context, args: Vec<Bytes>) -> Outcome {
    add(cx, &args[1], 1).await
}

/// DECR key
pub async fn decr(cx: Context, args: Vec<Bytes>) -> Outcome {
    add(cx, &args[1], -1).await
}

/// INCRBY key amount
pub async fn incrby(cx: Context, args: Vec<Bytes>) -> Outcome {
    let by = integer(&args[2])?;
    add(cx, &args[1], by).await
}

/// DECRBY key amount
pub async fn decrby(cx: Context, args: Vec<Bytes>) -> Outcome {
    let by = integer(&args[2])?.checked_neg().ok_or(Failure::new("ERR decrement would overflow"))?;
    add(cx, &args[1], by).await
}

/// Outside a transaction the store adds, exactly once and without a read.
async fn add(cx: Context, key: &Bytes, by: i64) -> Outcome {
    if cx.is_staged() {
        return add_in_transaction(cx, key.clone(), by).await;
    }
    let name = key.clone();
    cx.job(key, move |cx| add_in_transaction(cx, name.clone(), by)).run_as_increment(by).await
}

async fn add_in_transaction(cx: Context, key: Bytes, by: i64) -> Outcome {
    let key = &key;
    cx.update(key, |item| {
        let old = item.text()?;
        let number =
            old.as_ref().map_or(Some(0), |r| parse_integer(&r.value)).ok_or(Failure::NOT_AN_INTEGER)?;
        let sum = number.checked_add(by).ok_or(Failure::OVERFLOW)?;
        Ok((Some(rewrite(key, old.as_ref(), sum.to_string())), Reply::Int(sum)))
    })
    .await
}

/// INCRBYFLOAT key amount
pub async fn incrbyfloat(cx: Context, args: Vec<Bytes>) -> Outcome {
    let key = &args[1];
    cx.update(key, |item| {
        // As in Redis, the type is checked before the number.
        let old = item.text()?;
        let text = add_float(old.as_ref().map(|r| r.value.clone()), &args[2], Failure::NOT_A_FLOAT)?;
        Ok((Some(rewrite(key, old.as_ref(), text.clone())), Reply::Bulk(text)))
    })
    .await
}

/// Returns a write that changes a string, and keeps its expiry and its HTTP content type.
pub fn rewrite(key: &Bytes, old: Option<&Record>, value: impl Into<Bytes>) -> Mutation {
    let options = PutOptions::new().kind(old.map_or(0, |old| old.kind)).expiry(Expiry::Keep);
    Mutation::put_with(top(key), value, options)
}

/// Checks the increment of HINCRBYFLOAT, which Redis does before it looks at the key.
pub fn check_increment(by: &[u8]) -> Result<(), Failure> {
    match Extended::parse(by).ok_or(Failure::NOT_A_FLOAT)? {
        Extended::Finite(_) => Ok(()),
        Extended::Infinite => Err(Failure::new("ERR value is NaN or Infinity")),
    }
}

/// Adds two numbers that are given as text. `not_a_float` is the error if `old` is not a number.
pub fn add_float(old: Option<Bytes>, by: &[u8], not_a_float: Failure) -> Result<Bytes, Failure> {
    let old = old.map_or(Some(Extended::ZERO), |text| Extended::parse(&text)).ok_or(not_a_float)?;
    let sum = old.checked_add(Extended::parse(by).ok_or(Failure::NOT_A_FLOAT)?);
    Ok(sum.ok_or(Failure::new("ERR increment would produce NaN or Infinity"))?.text().into())
}
