//! BITFIELD and BITFIELD_RO, which treat a string as integers of any width at any bit offset.

use super::{READ_BYTES_MAX, checked_offset};
use crate::Failure;
use crate::command::args::{integer, parse_integer};
use crate::command::number::rewrite;
use crate::command::{Context, Outcome};
use crate::resp::Reply;
use bytes::Bytes;
use undb_types::VALUE_BYTES_MAX;

/// An integer within a string. Its most significant bit comes first.
#[derive(Clone, Copy)]
struct Field {
    is_signed: bool,
    width: usize,
    offset: usize,
}

#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy)]
enum Action {
    Get,
    Set(i64, Overflow),
    Increment(i64, Overflow),
}

/// BITFIELD key [GET type offset | SET type offset value | INCRBY type offset amount | OVERFLOW WRAP|SAT|FAIL] ...
pub async fn bitfield(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (key, operations) = (&args[1], parse(&args[2..])?);
    let Some(len) = written_len(&operations) else { return read(&cx, key, &operations).await };
    cx.update(key, |item| {
        let old = item.text()?;
        let mut value = old.as_ref().map(|old| old.value.to_vec()).unwrap_or_default();
        // As in Redis, the string grows even if every write fails with an overflow.
        value.resize(value.len().max(len), 0);
        let replies = operations.iter().map(|(field, action)| field.run(&mut value, *action)).collect();
        let is_changed = old.as_ref().is_none_or(|old| old.value != value);
        Ok((is_changed.then(|| rewrite(key, old.as_ref(), value)), Reply::Array(replies)))
    })
    .await
}

/// BITFIELD_RO key [GET type offset] ...
pub async fn bitfield_ro(cx: Context, args: Vec<Bytes>) -> Outcome {
    let operations = parse(&args[2..])?;
    if written_len(&operations).is_some() {
        return Err(Failure::new("ERR BITFIELD_RO only supports the GET subcommand"));
    }
    read(&cx, &args[1], &operations).await
}

async fn read(cx: &Context, key: &Bytes, operations: &[(Field, Action)]) -> Outcome {
    let value = cx.item(key).await?.text()?.map(|record| record.value).unwrap_or_default();
    Ok(Reply::Array(operations.iter().map(|(field, _)| Reply::Int(field.get(&value))).collect()))
}

/// Returns the length that the string needs for the writes, or `None` if there are only reads.
fn written_len(operations: &[(Field, Action)]) -> Option<usize> {
    let writes = operations.iter().filter(|(_, action)| !matches!(action, Action::Get));
    writes.map(|(field, _)| (field.offset + field.width).div_ceil(8)).max()
}

fn parse(mut words: &[Bytes]) -> Result<Vec<(Field, Action)>, Failure> {
    let (mut operations, mut overflow) = (Vec::new(), Overflow::Wrap);
    while let Some((name, rest)) = words.split_first() {
        words = match (&name.to_ascii_uppercase()[..], rest) {
            (b"GET", [kind, offset, rest @ ..]) => {
                operations.push((Field::parse(kind, offset, READ_BYTES_MAX)?, Action::Get));
                rest
            }
            (name @ (b"SET" | b"INCRBY"), [kind, offset, number, rest @ ..]) => {
                let action = if name == b"SET" { Action::Set } else { Action::Increment };
                let field = Field::parse(kind, offset, VALUE_BYTES_MAX)?;
                operations.push((field, action(integer(number)?, overflow)));
                rest
            }
            (b"OVERFLOW", [behaviour, rest @ ..]) => {
                overflow = match &behaviour.to_ascii_uppercase()[..] {
                    b"WRAP" => Overflow::Wrap,
                    b"SAT" => Overflow::Saturate,
                    b"FAIL" => Overflow::Fail,
                    _ => return Err(Failure::new("ERR Invalid OVERFLOW type specified")),
                };
                rest
            }
            _ => return Err(Failure::SYNTAX),
        };
    }
    Ok(operations)
}

impl Field {
    /// Parses a type such as `u8`, and an offset in bits or, after `#`, in multiples of the width.
    fn parse(kind: &[u8], offset: &[u8], bytes_max: usize) -> Result<Self, Failure> {
        let (is_signed, width) = match (kind.first(), kind.get(1..).and_then(parse_integer)) {
            (Some(b'i'), Some(width @ 1..=64)) => (true, width),
            (Some(b'u'), Some(width @ 1..=63)) => (false, width),
            _ => {
                return Err(Failure::new(
                    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
                ));
            }
        };
        let offset = match offset.strip_prefix(b"#") {
            Some(index) => parse_integer(index).and_then(|index| index.checked_mul(width)),
            None => parse_integer(offset),
        };
        let width = width as usize;
        Ok(Self { is_signed, width, offset: checked_offset(offset, width, bytes_max)? })
    }

    /// Runs one operation on a string that is long enough for it.
    fn run(self, value: &mut [u8], action: Action) -> Reply {
        let old = self.get(value);
        let new = match action {
            Action::Get => return Reply::Int(old),
            Action::Set(number, overflow) if self.is_signed => self.fit(number.into(), overflow),
            // Redis reinterprets a negative number as a large unsigned one, which saturates at the maximum.
            Action::Set(number, overflow) => self.fit((number as u64).into(), overflow),
            Action::Increment(amount, overflow) => self.fit(i128::from(old) + i128::from(amount), overflow),
        };
        let Some(new) = new else { return Reply::Null };
        self.set(value, new);
        Reply::Int(if matches!(action, Action::Set(..)) { old } else { new })
    }

    /// Brings a number into the range of the field.
    fn fit(self, number: i128, overflow: Overflow) -> Option<i64> {
        let count = 1i128 << self.width;
        let min = if self.is_signed { -count / 2 } else { 0 };
        let max = min + count - 1;
        match overflow {
            Overflow::Wrap => Some(((number - min).rem_euclid(count) + min) as i64),
            Overflow::Saturate => Some(number.clamp(min, max) as i64),
            Overflow::Fail => (min..=max).contains(&number).then_some(number as i64),
        }
    }

    /// Bits beyond the end of the string are zero.
    fn get(self, value: &[u8]) -> i64 {
        let bit = |at: usize| value.get(at / 8).map_or(0, |byte| i64::from(byte >> (7 - at % 8) & 1));
        let sign = if self.is_signed { -bit(self.offset) } else { 0 };
        (self.offset..self.offset + self.width).fold(sign, |number, at| number << 1 | bit(at))
    }

    fn set(self, value: &mut [u8], number: i64) {
        for (shift, at) in (self.offset..self.offset + self.width).rev().enumerate() {
            let (byte, mask) = (&mut value[at / 8], 0x80 >> (at % 8));
            *byte = if number >> shift & 1 == 1 { *byte | mask } else { *byte & !mask };
        }
    }
}
