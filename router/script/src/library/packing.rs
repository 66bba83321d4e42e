//! The `struct` library, which packs values as C structures. Sizes are those of a 64-bit little-endian machine.

use crate::native::{Call, Natives};
use mlua::{LuaString, MultiValue, Table, Value};

const INTEGER_BYTES_MAX: usize = 32;
/// Lua's stack holds no more results.
const RESULTS_MAX: usize = 8000;

pub fn library(natives: Natives) -> mlua::Result<Table> {
    let library = natives.lua.create_table()?;
    natives.add(&library, "pack", pack)?;
    natives.add(&library, "unpack", unpack)?;
    natives.add(&library, "size", size)?;
    Ok(library)
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Signed,
    Unsigned,
    Float,
    Padding,
    /// A string of a fixed size. With the size 0, it is as long as the argument, or as the previous result says.
    Chars,
    /// A string that ends with a zero byte.
    Terminated,
}

struct Field {
    kind: Kind,
    size: usize,
    /// The number of bytes before the field that align it.
    gap: usize,
}

struct Format<'a> {
    call: &'a Call<'a>,
    rest: &'a [u8],
    big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn new(call: &'a Call<'a>, text: &'a [u8]) -> Self {
        Self { call, rest: text, big_endian: false, alignment: 1 }
    }

    /// Returns the next field, which follows `offset` bytes.
    fn field(&mut self, offset: usize) -> mlua::Result<Option<Field>> {
        while let Some(&option @ 1..) = self.rest.split_off_first() {
            self.call.spend(1)?;
            let integer = if option.is_ascii_lowercase() { Kind::Signed } else { Kind::Unsigned };
            let (kind, size) = match option {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => (integer, self.integer_size()?),
                b'f' => (Kind::Float, 4),
                b'd' => (Kind::Float, 8),
                b'x' => (Kind::Padding, 1),
                b'c' => (Kind::Chars, self.number(1)?),
                b's' => (Kind::Terminated, 0),
                _ => {
                    self.control(option)?;
                    continue;
                }
            };
            let unit = if kind == Kind::Chars { 1 } else { size.clamp(1, self.alignment) };
            return Ok(Some(Field { kind, size, gap: (unit - (offset & (unit - 1))) & (unit - 1) }));
        }
        Ok(None)
    }

    fn control(&mut self, option: u8) -> mlua::Result<()> {
        match option {
            b' ' => {}
            b'<' | b'>' => self.big_endian = option == b'>',
            b'!' => {
                self.alignment = self.number(8)?;
                if !self.alignment.is_power_of_two() {
                    return Err(self
                        .call
                        .error(format_args!("alignment {} is not a power of 2", self.alignment)));
                }
            }
            _ => {
                return Err(self
                    .call
                    .bad_argument(1, format_args!("invalid format option '{}'", char::from(option))));
            }
        }
        Ok(())
    }

    fn integer_size(&mut self) -> mlua::Result<usize> {
        match self.number(4)? {
            size @ ..=INTEGER_BYTES_MAX => Ok(size),
            size => Err(self
                .call
                .error(format_args!("integral size {size} is larger than limit of {INTEGER_BYTES_MAX}"))),
        }
    }

    fn number(&mut self, default: usize) -> mlua::Result<usize> {
        let (digits, rest) =
            self.rest.split_at(self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
        self.rest = rest;
        if digits.is_empty() {
            return Ok(default);
        }
        let number = digits
            .iter()
            .try_fold(0i32, |sum, digit| sum.checked_mul(10)?.checked_add(i32::from(digit - b'0')));
        number.map(|number| number as usize).ok_or_else(|| self.call.error("integral size overflow"))
    }

    fn write(&self, bits: u64, size: usize, out: &mut Vec<u8>) -> mlua::Result<()> {
        let mut bytes = [0; INTEGER_BYTES_MAX];
        bytes[..8].copy_from_slice(&bits.to_le_bytes());
        if self.big_endian {
            bytes[..size].reverse();
        }
        self.call.append(out, &bytes[..size])
    }

    fn read(&self, bytes: &[u8]) -> u64 {
        let shift_in = |sum: u64, byte: &u8| sum << 8 | u64::from(*byte);
        if self.big_endian { bytes.iter().fold(0, shift_in) } else { bytes.iter().rfold(0, shift_in) }
    }
}

fn pack(call: &Call) -> mlua::Result<LuaString> {
    let text = call.string(1)?.as_bytes();
    let (mut format, mut out, mut arg) = (Format::new(call, &text), Vec::new(), 1);
    while let Some(Field { kind, size, gap }) = format.field(out.len())? {
        format.write(0, gap, &mut out)?;
        arg += usize::from(kind != Kind::Padding);
        let bits = match kind {
            Kind::Padding => 0,
            Kind::Signed | Kind::Unsigned => match call.number(arg)? {
                negative @ ..0.0 => negative as i64 as u64,
                number => number as u64,
            },
            Kind::Float if size == 4 => (call.number(arg)? as f32).to_bits().into(),
            Kind::Float => call.number(arg)?.to_bits(),
            Kind::Chars | Kind::Terminated => {
                let string = call.string(arg)?.as_bytes();
                let part = if size == 0 { Some(&string[..]) } else { string.get(..size) };
                call.append(&mut out, part.ok_or_else(|| call.bad_argument(arg + 1, "string too short"))?)?;
                format.write(0, usize::from(kind == Kind::Terminated), &mut out)?;
                continue;
            }
        };
        format.write(bits, size, &mut out)?;
    }
    call.lua.create_string(out)
}

fn unpack(call: &Call) -> mlua::Result<MultiValue> {
    let (text, input) = (call.string(1)?.as_bytes(), call.string(2)?.as_bytes());
    let mut offset = match call.integer_or(3, 1)? {
        position @ 1.. => position as usize - 1,
        _ => return Err(call.bad_argument(3, "offset must be 1 or greater")),
    };
    let too_short = || call.bad_argument(2, "data string too short");
    let (mut format, mut results) = (Format::new(call, &text), MultiValue::new());
    while let Some(Field { kind, mut size, gap }) = format.field(offset)? {
        if results.len() == RESULTS_MAX {
            return Err(mlua::Error::StackError);
        }
        offset += gap;
        let rest = input.get(offset..).ok_or_else(too_short)?;
        if kind == Kind::Chars && size == 0 {
            let previous = call.lua.coerce_number(results.pop_back().unwrap_or(Value::Nil))?;
            let previous = previous.ok_or_else(|| call.error("format 'c0' needs a previous size"))?;
            size = if previous < 0.0 { usize::MAX } else { previous as usize };
        } else if kind == Kind::Terminated {
            size = 1 + memchr::memchr(0, rest).ok_or_else(|| call.error("unfinished string in data"))?;
        }
        let bytes = rest.get(..size).ok_or_else(too_short)?;
        offset += size;
        results.push_back(match kind {
            Kind::Padding => continue,
            Kind::Unsigned => Value::Number(format.read(bytes) as f64),
            Kind::Signed => {
                let unused_bits = 64 - 8 * size.clamp(1, 8);
                Value::Number(((format.read(bytes) << unused_bits) as i64 >> unused_bits) as f64)
            }
            Kind::Float if size == 4 => Value::Number(f32::from_bits(format.read(bytes) as u32).into()),
            Kind::Float => Value::Number(f64::from_bits(format.read(bytes))),
            Kind::Chars => Value::String(call.lua.create_string(bytes)?),
            Kind::Terminated => Value::String(call.lua.create_string(&bytes[..size - 1])?),
        });
    }
    results.push_back(Value::Number(offset as f64 + 1.0));
    Ok(results)
}

fn size(call: &Call) -> mlua::Result<usize> {
    let text = call.string(1)?.as_bytes();
    let (mut format, mut total) = (Format::new(call, &text), 0);
    while let Some(Field { kind, size, gap }) = format.field(total)? {
        match (kind, size) {
            (Kind::Terminated, _) => return Err(call.bad_argument(1, "option 's' has no fixed size")),
            (Kind::Chars, 0) => return Err(call.bad_argument(1, "option 'c0' has no fixed size")),
            _ => total += gap + size,
        }
    }
    Ok(total)
}
