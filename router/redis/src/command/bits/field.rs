//! BITFIELD and BITFIELD_RO, which treat a string as integers of any width at any bit offset.

use super::{bytes_of, checked_offset};
use crate::Failure;
use crate::command::args::{integer, parse_integer};
use crate::command::text::StringEditor;
use crate::command::{Context, Outcome};
use crate::resp::Reply;
use bytes::Bytes;
use std::ops::Range;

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
    // As in Redis, the string grows even if every write fails with an overflow.
    let mut editor = StringEditor::open(&cx, key, ranges(&operations), len).await?;
    let mut replies = Vec::with_capacity(operations.len());
    for (field, action) in operations {
        let old = editor.text.bytes(field.bytes())?;
        let mut new = old.to_vec();
        replies.push(field.within_bytes().run(&mut new, action));
        if old != new {
            editor.write(field.bytes().start, &new);
        }
    }
    editor.save(&cx).await?;
    Ok(Reply::Array(replies))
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
    let text = cx.excerpt(key, &|_| ranges(operations)).await?.unwrap_or_default();
    let get =
        |(field, _): &(Field, Action)| Ok(Reply::Int(field.within_bytes().get(&text.bytes(field.bytes())?)));
    Ok(Reply::Array(operations.iter().map(get).collect::<Result<_, Failure>>()?))
}

fn ranges(operations: &[(Field, Action)]) -> Vec<Range<usize>> {
    operations.iter().map(|(field, _)| field.bytes()).collect()
}

/// Returns the length that the string needs for the writes, or `None` if there are only reads.
fn written_len(operations: &[(Field, Action)]) -> Option<usize> {
    let writes = operations.iter().filter(|(_, action)| !matches!(action, Action::Get));
    writes.map(|(field, _)| field.bytes().end).max()
}

fn parse(mut words: &[Bytes]) -> Result<Vec<(Field, Action)>, Failure> {
    let (mut operations, mut overflow) = (Vec::new(), Overflow::Wrap);
    while let Some((name, rest)) = words.split_first() {
        words = match (&name.to_ascii_uppercase()[..], rest) {
            (b"GET", [kind, offset, rest @ ..]) => {
                operations.push((Field::parse(kind, offset)?, Action::Get));
                rest
            }
            (name @ (b"SET" | b"INCRBY"), [kind, offset, number, rest @ ..]) => {
                let action = if name == b"SET" { Action::Set } else { Action::Increment };
                let field = Field::parse(kind, offset)?;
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
    fn parse(kind: &[u8], offset: &[u8]) -> Result<Self, Failure> {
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
        Ok(Self { is_signed, width, offset: checked_offset(offset, width)? })
    }

    fn bytes(self) -> Range<usize> {
        bytes_of(&(self.offset..self.offset + self.width))
    }

    /// Returns the same field in a string that consists only of its `bytes`.
    fn within_bytes(self) -> Self {
        Self { offset: self.offset % 8, ..self }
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
