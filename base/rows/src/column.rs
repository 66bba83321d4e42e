//! Columns of a key: their bytes order as they do, and each says where it ends. So the first columns of a key are a range.
//!
//! ```text
//! 0          20
//! above 0    20 + n, then its n lowest bytes, the highest first
//! below 0    1F - n, then its n lowest bytes; n is that of -1 - int
//! text       30, its bytes with 00 as 01 01 and 01 as 01 02, then 00
//! ```

use std::sync::Arc;

use crate::coding::{take_byte, take_exactly, text};
use crate::error::{Error, Result};

const ZERO: u8 = 0x20;
const MINUS_ONE: u8 = 0x1F;
const TEXT: u8 = 0x30;
const ESCAPE: u8 = 1;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Column {
    Int(i64),
    Text(Arc<str>),
}

pub fn push_int(key: &mut Vec<u8>, int: i64) {
    let len = int_len(int);
    key.push(if int < 0 { MINUS_ONE - len } else { ZERO + len });
    key.extend_from_slice(&int.to_be_bytes()[usize::from(8 - len)..]);
}

pub fn push_text(key: &mut Vec<u8>, text: &str) {
    key.push(TEXT);
    for byte in text.bytes() {
        if byte <= ESCAPE { key.extend([ESCAPE, byte + 1]) } else { key.push(byte) }
    }
    key.push(0);
}

impl Column {
    pub fn push(&self, key: &mut Vec<u8>) {
        match self {
            Column::Int(int) => push_int(key, *int),
            Column::Text(text) => push_text(key, text),
        }
    }

    /// The first column of `key`, which then begins behind it.
    pub fn take(key: &mut &[u8]) -> Result<Column> {
        Ok(match take_raw(key)? {
            Raw::Int(int) => Column::Int(int),
            Raw::Escaped(text) if !text.as_bytes().contains(&ESCAPE) => Column::Text(text.into()),
            Raw::Escaped(text) => Column::Text(unescaped(text).into()),
        })
    }
}

/// The bytes of the first column, checked as [`Column::take`] does, without allocating.
pub(crate) fn skip<'a>(key: &mut &'a [u8]) -> Result<&'a [u8]> {
    let whole = *key;
    take_raw(key)?;
    Ok(&whole[..whole.len() - key.len()])
}

enum Raw<'a> {
    Int(i64),
    Escaped(&'a str),
}

fn int_len(int: i64) -> u8 {
    let magnitude = if int < 0 { !int } else { int };
    8 - (magnitude.leading_zeros() / 8) as u8
}

fn take_raw<'a>(key: &mut &'a [u8]) -> Result<Raw<'a>> {
    let (len, sign) = match take_byte(key)? {
        TEXT => return take_escaped(key).map(Raw::Escaped),
        tag @ ZERO..=0x28 => (tag - ZERO, 0),
        tag @ 0x17..=MINUS_ONE => (MINUS_ONE - tag, -1),
        _ => return Err(Error::Malformed("a key column is neither an integer nor a string")),
    };
    let int = take_exactly(key, len.into())?.iter().fold(sign, |int: i64, byte| int << 8 | i64::from(*byte));
    // Else two keys would be the same row.
    if int_len(int) != len || (int < 0) != (sign < 0) {
        return Err(Error::Malformed("an integer in a key is not in its shortest form"));
    }
    Ok(Raw::Int(int))
}

fn take_escaped<'a>(key: &mut &'a [u8]) -> Result<&'a str> {
    let mut len = 0;
    loop {
        match key[len..] {
            [0, ..] => return text(&take_exactly(key, len + 1)?[..len]),
            [ESCAPE, 1 | 2, ..] => len += 2,
            [] | [ESCAPE, ..] => {
                return Err(Error::Malformed("a string in a key is unterminated or has an invalid escape"));
            }
            _ => len += 1,
        }
    }
}

fn unescaped(text: &str) -> String {
    let (mut chars, mut plain) = (text.chars(), String::with_capacity(text.len()));
    while let Some(next) = chars.next() {
        let is_zero = next == '\u{1}' && chars.next() == Some('\u{1}');
        plain.push(if is_zero { '\0' } else { next });
    }
    plain
}
