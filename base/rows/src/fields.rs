//! The fields of a row as a value. A field is passed over without decoding it.
//!
//! ```text
//! fields   nothing, or: 01, then (name value)* in the order of the names
//! value    00 null (only in lists) | 01 false | 02 true | 03 zigzag | 04 f64 little-endian
//!          | 05 len text | 06 len bytes | 07 len value* | 08 len temporal
//! ```
//!
//! Builds below cluster level 3 reject a value of type 08 as malformed.

use bytes::Bytes;

use crate::coding::{
    put_bytes, put_number, take_byte, take_bytes, take_exactly, take_number, take_text, text,
};
use crate::error::{Error, Result};
use crate::{Fields, Value};

/// Of lists in lists, and of filters in filters.
pub const DEPTH_MAX: usize = 32;
/// Fields and items of lists in one value: decoded, each takes 40 times the one byte that it may have.
pub const ITEMS_MAX: usize = 1 << 18;

pub(crate) const FORMAT: u8 = 1;
pub(crate) const NULL: u8 = 0;
const FALSE: u8 = 1;
const TRUE: u8 = 2;
const INT: u8 = 3;
const FLOAT: u8 = 4;
const TEXT: u8 = 5;
const BYTES: u8 = 6;
const LIST: u8 = 7;
const TEMPORAL: u8 = 8;

/// Without fields it is empty. Those that are null are left out.
pub fn encode_fields(fields: &Fields) -> Result<Bytes> {
    let (mut out, mut room) = (Vec::new(), Room::of_value());
    for (name, value) in fields.iter().filter(|(_, value)| !matches!(value, Value::Null)) {
        if out.is_empty() {
            out.push(FORMAT);
        }
        put_bytes(&mut out, name.as_bytes());
        put_value(&mut out, value, &mut room, 0)?;
    }
    Ok(out.into())
}

pub fn decode_fields(value: &[u8]) -> Result<Fields> {
    let (mut fields, mut room) = (Fields::new(), Room::of_value());
    each_field(value, |name, mut value| {
        fields.insert(name.into(), take_value(&mut value, &mut room, 0)?);
        Ok(())
    })?;
    Ok(fields)
}

/// How many more items may come.
pub(crate) struct Room {
    pub items: usize,
    pub too_many: &'static str,
}

impl Room {
    pub fn of_value() -> Self {
        Room { items: ITEMS_MAX, too_many: "a value has more than 262,144 fields and list items" }
    }

    pub fn enter(&mut self, depth: usize) -> Result<()> {
        if depth > DEPTH_MAX {
            return Err(Error::TooLarge("lists or filters nest more than 32 deep"));
        }
        self.items = self.items.checked_sub(1).ok_or(Error::TooLarge(self.too_many))?;
        Ok(())
    }
}

/// Every name with the bytes of its value.
pub(crate) fn each_field<'a>(
    mut rest: &'a [u8],
    mut visit: impl FnMut(&'a str, &'a [u8]) -> Result<()>,
) -> Result<()> {
    match rest.split_off_first() {
        None | Some(&FORMAT) => {}
        Some(other) => return Err(Error::Unknown(*other)),
    }
    let (mut last, mut room) = (None, Room::of_value());
    while !rest.is_empty() {
        room.enter(0)?;
        let name = take_text(&mut rest)?;
        if last.replace(name).is_some_and(|last| last >= name) {
            return Err(Error::Malformed("field names are not sorted"));
        }
        let whole = rest;
        match take_byte(&mut rest)? {
            FALSE | TRUE => {}
            INT => _ = take_number(&mut rest)?,
            FLOAT => _ = take_exactly(&mut rest, 8)?,
            TEXT | BYTES | LIST | TEMPORAL => _ = take_bytes(&mut rest)?,
            _ => return Err(Error::Malformed("a field has an unknown type")),
        }
        visit(name, &whole[..whole.len() - rest.len()])?;
    }
    Ok(())
}

pub(crate) fn put_value(out: &mut Vec<u8>, value: &Value, room: &mut Room, depth: usize) -> Result<()> {
    room.enter(depth)?;
    let mut put = |tag: u8, bytes: &[u8]| {
        out.push(tag);
        put_bytes(out, bytes);
    };
    match value {
        Value::Text(text) => put(TEXT, text.as_bytes()),
        Value::Bytes(bytes) => put(BYTES, bytes),
        Value::Temporal(bytes) => put(TEMPORAL, bytes),
        Value::List(items) => {
            let mut inner = Vec::new();
            items.iter().try_for_each(|item| put_value(&mut inner, item, room, depth + 1))?;
            put(LIST, &inner);
        }
        Value::Null => out.push(NULL),
        Value::Bool(truth) => out.push(if *truth { TRUE } else { FALSE }),
        Value::Int(int) => {
            out.push(INT);
            put_number(out, ((int << 1) ^ (int >> 63)) as u64);
        }
        Value::Float(float) => {
            out.push(FLOAT);
            out.extend(float.to_le_bytes());
        }
    }
    Ok(())
}

pub(crate) fn take_value(rest: &mut &[u8], room: &mut Room, depth: usize) -> Result<Value> {
    room.enter(depth)?;
    Ok(match take_byte(rest)? {
        NULL => Value::Null,
        FALSE => Value::Bool(false),
        TRUE => Value::Bool(true),
        INT => take_number(rest).map(|zigzag| Value::Int((zigzag >> 1) as i64 ^ -((zigzag & 1) as i64)))?,
        FLOAT => {
            let bits = take_exactly(rest, 8)?.iter().rfold(0, |bits, byte| bits << 8 | u64::from(*byte));
            Value::Float(f64::from_bits(bits))
        }
        TEXT => Value::Text(text(take_bytes(rest)?)?.into()),
        BYTES => Value::Bytes(Bytes::copy_from_slice(take_bytes(rest)?)),
        TEMPORAL => Value::Temporal(take_bytes(rest)?.into()),
        LIST => {
            let (mut inner, mut items) = (take_bytes(rest)?, Vec::new());
            while !inner.is_empty() {
                items.push(take_value(&mut inner, room, depth + 1)?);
            }
            Value::List(items)
        }
        _ => return Err(Error::Malformed("a value has an unknown type")),
    })
}
