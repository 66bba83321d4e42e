//! The total order of values, which is that of Cypher's `ORDER BY`, as bytes that compare in the same way.
//!
//! ```text
//! lists < dates and times < bytes < text < booleans < numbers < NaN < null
//! ```
//! No encoding is a prefix of another, so several values can follow each other, and inverting the bytes reverses the order.

use crate::{Refusal, Value};

const END: u8 = 0;
const LIST: u8 = 1;
const TEMPORAL: u8 = 2;
const BYTES: u8 = 3;
const TEXT: u8 = 4;
const BOOL: u8 = 5;
const NUMBER: u8 = 6;
const NAN: u8 = 7;
const NULL: u8 = 8;

pub(crate) fn push_order(out: &mut Vec<u8>, value: &Value, is_descending: bool) -> Result<(), Refusal> {
    let start = out.len();
    push_ascending(out, value)?;
    if is_descending {
        out[start..].iter_mut().for_each(|byte| *byte = !*byte);
    }
    Ok(())
}

fn push_ascending(out: &mut Vec<u8>, value: &Value) -> Result<(), Refusal> {
    match value {
        Value::Null => out.push(NULL),
        Value::Bool(truth) => out.extend([BOOL, u8::from(*truth)]),
        Value::Float(float) if float.is_nan() => out.push(NAN),
        Value::Float(float) => push_number(out, *float, 0),
        Value::Int(int) => push_number(out, *int as f64, (i128::from(*int) - *int as f64 as i128) as i16),
        Value::Text(text) => push_string(out, TEXT, text.as_bytes()),
        Value::Bytes(bytes) => push_string(out, BYTES, bytes),
        // The five types of dates and times are numbered in their order. Durations have type 0.
        Value::Temporal(bytes) if matches!(bytes.first(), Some(1..=5)) => push_string(out, TEMPORAL, bytes),
        Value::Temporal(_) => return Err(Refusal::Unordered),
        Value::List(items) => {
            out.push(LIST);
            items.iter().try_for_each(|item| push_ascending(out, item))?;
            out.push(END);
        }
    }
    Ok(())
}

/// `excess` is the distance of an integer from the nearest float, which is at most 512.
fn push_number(out: &mut Vec<u8>, nearest: f64, excess: i16) {
    // The addition turns a negative zero into zero.
    let bits = (nearest + 0.0).to_bits();
    out.push(NUMBER);
    out.extend((if bits >> 63 == 1 { !bits } else { bits | 1 << 63 }).to_be_bytes());
    out.extend((excess as u16 ^ 1 << 15).to_be_bytes());
}

fn push_string(out: &mut Vec<u8>, tag: u8, bytes: &[u8]) {
    out.push(tag);
    for &byte in bytes {
        if byte <= 1 { out.extend([1, byte + 1]) } else { out.push(byte) }
    }
    out.push(END);
}
