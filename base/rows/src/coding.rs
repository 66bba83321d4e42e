//! Numbers and byte strings, as all formats here have them: LEB128, and a length before the bytes.

use crate::error::{Error, Result};

const CUT_OFF: Error = Error::Malformed("it is truncated");

pub fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

pub fn take_byte(rest: &mut &[u8]) -> Result<u8> {
    rest.split_off_first().copied().ok_or(CUT_OFF)
}

pub fn take_exactly<'a>(rest: &mut &'a [u8], len: usize) -> Result<&'a [u8]> {
    rest.split_off(..len).ok_or(CUT_OFF)
}

pub fn take_number(rest: &mut &[u8]) -> Result<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = take_byte(rest)?;
        if shift == 63 && byte > 1 {
            break;
        }
        number |= u64::from(byte & 0x7F) << shift;
        if byte < 0x80 {
            return Ok(number);
        }
    }
    Err(Error::Malformed("a number has more than 64 bits"))
}

pub fn take_bytes<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8]> {
    let len = usize::try_from(take_number(rest)?).map_err(|_| CUT_OFF)?;
    take_exactly(rest, len)
}

pub fn take_text<'a>(rest: &mut &'a [u8]) -> Result<&'a str> {
    text(take_bytes(rest)?)
}

pub fn text(bytes: &[u8]) -> Result<&str> {
    std::str::from_utf8(bytes).map_err(|_| Error::Malformed("a string is not valid UTF-8"))
}
