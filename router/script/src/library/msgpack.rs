//! The `cmsgpack` library.

use super::NESTING_MAX;
use crate::native::{Call, Natives};
use mlua::{MultiValue, Table, Value};
use rmp::{Marker, encode};

/// Deeper tables are packed as nil, which is how Redis ends cycles.
const PACK_DEPTH_MAX: usize = 16;
/// Lua's stack holds no more results.
const RESULTS_MAX: usize = 8000;

pub fn library(natives: Natives) -> mlua::Result<Table> {
    let library =
        natives.lua.create_table_from([("_NAME", "cmsgpack"), ("_VERSION", "lua-cmsgpack 0.4.0")])?;
    natives.add(&library, "pack", |call| {
        if call.args.is_empty() {
            return Err(call.bad_argument(0, "MessagePack pack needs input."));
        }
        let mut out = Vec::new();
        call.args.iter().try_for_each(|value| pack(call, &mut out, value, 0))?;
        call.lua.create_string(out)
    })?;
    natives.add(&library, "unpack", |call| unpack(call, 0, 0))?;
    natives.add(&library, "unpack_one", |call| unpack(call, 1, call.integer_or(2, 0)?))?;
    natives.add(&library, "unpack_limit", |call| unpack(call, call.integer(2)?, call.integer_or(3, 0)?))?;
    Ok(library)
}

fn pack(call: &Call, out: &mut Vec<u8>, value: &Value, depth: usize) -> mlua::Result<()> {
    // Writing to a vector cannot fail. `append` checks its size after each value.
    let _ = match *value {
        Value::String(ref string) => {
            let bytes = string.as_bytes();
            let _ = encode::write_str_len(out, bytes.len() as u32);
            return call.append(out, &bytes);
        }
        Value::Table(ref table) if depth < PACK_DEPTH_MAX => return pack_table(call, out, table, depth + 1),
        Value::Boolean(value) => encode::write_bool(out, value).is_ok(),
        Value::Integer(number) => encode::write_sint(out, number).is_ok(),
        Value::Number(0.0) => encode::write_sint(out, 0).is_ok(),
        Value::Number(number) if f64::from(number as f32) == number => {
            encode::write_f32(out, number as f32).is_ok()
        }
        Value::Number(number) => encode::write_f64(out, number).is_ok(),
        _ => encode::write_nil(out).is_ok(),
    };
    call.append(out, &[])
}

fn pack_table(call: &Call, out: &mut Vec<u8>, table: &Table, depth: usize) -> mlua::Result<()> {
    let (mut count, mut largest_index) = (0u32, Some(0));
    for pair in table.pairs::<Value, Value>() {
        call.spend(1)?;
        count += 1;
        largest_index = match pair?.0 {
            Value::Integer(index @ 1..) => largest_index.map(|largest| index.max(largest)),
            _ => None,
        };
    }
    if largest_index == Some(i64::from(count)) {
        let _ = encode::write_array_len(out, count);
        (1..=count).try_for_each(|index| pack(call, out, &table.raw_get(index)?, depth))?;
    } else {
        let _ = encode::write_map_len(out, count);
        for pair in table.pairs::<Value, Value>() {
            let (key, value) = pair?;
            pack(call, out, &key, depth)?;
            pack(call, out, &value, depth)?;
        }
    }
    call.append(out, &[])
}

/// Returns all values if `limit` and `offset` are 0. Otherwise the first result is the next offset, or -1 at the end.
fn unpack(call: &Call, limit: i64, offset: i64) -> mlua::Result<MultiValue> {
    let input = call.string(1)?.as_bytes();
    let len = input.len();
    if offset < 0 || limit < 0 {
        return Err(
            call.error(format_args!("Invalid request to unpack with offset of {offset} and limit of {len}."))
        );
    }
    let Some(rest) = input.get(offset as usize..) else {
        return Err(call.error(format_args!("Start offset {offset} greater than input length {len}.")));
    };
    let everything = limit == 0 && offset == 0;
    let (mut unpacker, mut results) = (Unpacker { call, rest }, MultiValue::new());
    while !unpacker.rest.is_empty() && (everything || (results.len() as i64) < limit) {
        if results.len() == RESULTS_MAX {
            return Err(mlua::Error::StackError);
        }
        results.push_back(unpacker.value(0)?);
    }
    if !everything {
        let left = unpacker.rest.len();
        results.push_front(Value::Integer(if left == 0 { -1 } else { (len - left) as i64 }));
    }
    Ok(results)
}

struct Unpacker<'a> {
    call: &'a Call<'a>,
    rest: &'a [u8],
}

impl<'a> Unpacker<'a> {
    fn value(&mut self, depth: i64) -> mlua::Result<Value> {
        self.call.spend(1)?;
        if depth > NESTING_MAX {
            return Err(self
                .call
                .error(format_args!("Input is nested more than {NESTING_MAX} levels deep.")));
        }
        let marker = Marker::from_u8(self.take(1)?[0]);
        // This is the number itself, or the length of a string, array or map.
        let operand = match marker {
            Marker::FixPos(small)
            | Marker::FixStr(small)
            | Marker::FixArray(small)
            | Marker::FixMap(small) => small.into(),
            Marker::FixNeg(small) => small as u64,
            Marker::U8 | Marker::I8 | Marker::Str8 => self.big_endian(1)?,
            Marker::U16 | Marker::I16 | Marker::Str16 | Marker::Array16 | Marker::Map16 => {
                self.big_endian(2)?
            }
            Marker::U32 | Marker::I32 | Marker::F32 | Marker::Str32 | Marker::Array32 | Marker::Map32 => {
                self.big_endian(4)?
            }
            Marker::U64 | Marker::I64 | Marker::F64 => self.big_endian(8)?,
            _ => 0,
        };
        Ok(match marker {
            Marker::Null => Value::Nil,
            Marker::True => Value::Boolean(true),
            Marker::False => Value::Boolean(false),
            Marker::FixPos(_) | Marker::U8 | Marker::U16 | Marker::U32 | Marker::U64 => {
                Value::Number(operand as f64)
            }
            Marker::FixNeg(_) | Marker::I8 => Value::Number((operand as i8).into()),
            Marker::I16 => Value::Number((operand as i16).into()),
            Marker::I32 => Value::Number((operand as i32).into()),
            Marker::I64 => Value::Number(operand as i64 as f64),
            Marker::F32 => Value::Number(f32::from_bits(operand as u32).into()),
            Marker::F64 => Value::Number(f64::from_bits(operand)),
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => {
                Value::String(self.call.lua.create_string(self.take(operand as usize)?)?)
            }
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => self.array(operand, depth + 1)?,
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => self.map(operand, depth + 1)?,
            // Redis knows neither binary strings nor extensions.
            _ => return Err(self.call.error("Bad data format in input.")),
        })
    }

    fn array(&mut self, len: u64, depth: i64) -> mlua::Result<Value> {
        let table = self.call.lua.create_table()?;
        for index in 1..=len as usize {
            table.raw_seti(index, self.value(depth)?)?;
        }
        Ok(Value::Table(table))
    }

    fn map(&mut self, len: u64, depth: i64) -> mlua::Result<Value> {
        let table = self.call.lua.create_table()?;
        for _ in 0..len {
            table.raw_set(self.value(depth)?, self.value(depth)?)?;
        }
        Ok(Value::Table(table))
    }

    fn big_endian(&mut self, len: usize) -> mlua::Result<u64> {
        Ok(self.take(len)?.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
    }

    fn take(&mut self, len: usize) -> mlua::Result<&'a [u8]> {
        self.rest.split_off(..len).ok_or_else(|| self.call.error("Missing bytes in input."))
    }
}
