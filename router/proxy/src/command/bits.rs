//! Commands on the bits of a string.

mod field;

use super::args::{integer, is, parse_integer};
use super::model::{put_text, top};
use super::number::rewrite;
use super::{Command, Context, Outcome};
use crate::Failure;
use crate::resp::Reply;
use bytes::{Bytes, BytesMut};
use std::ops::RangeInclusive;
use undb_sdk::{Expiry, Mutation};
use undb_types::VALUE_BYTES_MAX;

/// Redis's limit of a string. A read may name any bit below it, although no value is that long.
const READ_BYTES_MAX: usize = 512 << 20;

/// Combines a source of BITOP into the result.
type Combine = fn(&mut [u8], &[u8]);

/// The commands of this module, apart from GETBIT and SETBIT.
pub fn commands() -> Vec<Command> {
    super::table::command_list! {
        "bitcount" -2 (1,1,1) Reads bitcount; "bitpos" -3 (1,1,1) Reads bitpos;
        "bitop" -4 (2,-1,1) Atomic bitop;
        "bitfield" -2 (1,1,1) Updates field::bitfield; "bitfield_ro" -2 (1,1,1) Reads field::bitfield_ro;
    }
}

/// Checks that `width` bits from `offset` on are within the first `bytes_max` bytes.
fn checked_offset(offset: Option<i64>, width: usize, bytes_max: usize) -> Result<usize, Failure> {
    let offset = offset.and_then(|offset| usize::try_from(offset).ok());
    let offset = offset.filter(|offset| (offset + width - 1) / 8 < bytes_max);
    offset.ok_or(Failure::new("ERR bit offset is not an integer or out of range"))
}

/// The byte of a bit, and the bit in it; the first is the highest.
fn place(word: &[u8], bytes_max: usize) -> Result<(usize, u8), Failure> {
    let offset = checked_offset(parse_integer(word), 1, bytes_max)?;
    Ok((offset / 8, 0x80 >> (offset % 8)))
}

/// GETBIT key offset
pub async fn getbit(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (byte, mask) = place(&args[2], READ_BYTES_MAX)?;
    let value = cx.item(&args[1]).await?.text()?.map(|r| r.value).unwrap_or_default();
    Ok(Reply::flag(value.get(byte).is_some_and(|b| b & mask != 0)))
}

/// SETBIT key offset 0|1
pub async fn setbit(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (byte, mask) = place(&args[2], VALUE_BYTES_MAX)?;
    let on = match &args[3][..] {
        b"0" => false,
        b"1" => true,
        _ => return Err(Failure::new("ERR bit is not an integer or out of range")),
    };
    let key = &args[1];
    cx.update(key, |item| {
        let record = item.text()?;
        let mut value = record.as_ref().map_or_else(BytesMut::new, |r| BytesMut::from(&r.value[..]));
        value.resize(value.len().max(byte + 1), 0);
        let old = value[byte] & mask != 0;
        value[byte] = if on { value[byte] | mask } else { value[byte] & !mask };
        Ok((Some(rewrite(key, record.as_ref(), value.freeze())), Reply::flag(old)))
    })
    .await
}

/// BITCOUNT key [start end [BYTE|BIT]]
async fn bitcount(cx: Context, args: Vec<Bytes>) -> Outcome {
    // Redis 7.0 checks the arguments only if the key exists.
    let Some(record) = cx.item(&args[1]).await?.text()? else { return Ok(Reply::Int(0)) };
    let (start, end) = match &args[2..] {
        [] => (0, -1),
        [start, end] | [start, end, _] => (integer(start)?, integer(end)?),
        _ => return Err(Failure::SYNTAX),
    };
    if end < start && start < 0 {
        return Ok(Reply::Int(0));
    }
    let Some(bits) = bit_range(record.value.len(), start, end, unit_bits(args.get(4))?) else {
        return Ok(Reply::Int(0));
    };
    let ones = bytes_within(&record.value, &bits, 0).map(|byte| i64::from(byte.count_ones()));
    Ok(Reply::Int(ones.sum()))
}

/// BITPOS key 0|1 [start [end [BYTE|BIT]]]
async fn bitpos(cx: Context, args: Vec<Bytes>) -> Outcome {
    let wants_zero = match integer(&args[2])? {
        bit @ (0 | 1) => bit == 0,
        _ => return Err(Failure::new("ERR The bit argument must be 1 or 0.")),
    };
    let Some(record) = cx.item(&args[1]).await?.text()? else {
        return Ok(Reply::Int(if wants_zero { 0 } else { -1 }));
    };
    if args.len() > 6 {
        return Err(Failure::SYNTAX);
    }
    let start = args.get(3).map_or(Ok(0), |word| integer(word))?;
    let unit = unit_bits(args.get(5))?;
    let end = args.get(4).map(|word| integer(word)).transpose()?;
    let Some(bits) = bit_range(record.value.len(), start, end.unwrap_or(-1), unit) else {
        return Ok(Reply::Int(-1));
    };
    let mut bytes =
        (bits.start() / 8..).zip(bytes_within(&record.value, &bits, if wants_zero { 0xff } else { 0 }));
    Ok(Reply::Int(match bytes.find(|(_, byte)| *byte != 0) {
        Some((index, byte)) => index as i64 * 8 + i64::from(byte.leading_zeros()),
        // Without an end, the string counts as padded with zeros.
        None if wants_zero && end.is_none() => *bits.end() as i64 + 1,
        None => -1,
    }))
}

fn unit_bits(word: Option<&Bytes>) -> Result<i64, Failure> {
    match word {
        Some(word) if is(word, "BIT") => Ok(1),
        Some(word) if !is(word, "BYTE") => Err(Failure::SYNTAX),
        _ => Ok(8),
    }
}

/// Converts an inclusive range of units, in which negative numbers count from the end, to a range of existing bits.
fn bit_range(len: usize, start: i64, end: i64, unit_bits: i64) -> Option<RangeInclusive<usize>> {
    let units = len as i64 * 8 / unit_bits;
    let absolute = |at: i64| if at < 0 { (units + at).max(0) } else { at };
    let (start, end) = (absolute(start), absolute(end).min(units - 1));
    (start <= end).then(|| (start * unit_bits) as usize..=((end + 1) * unit_bits - 1) as usize)
}

/// Returns the bytes that hold a range of bits. Each is XORed with `flip`, and the bits outside the range are cleared.
fn bytes_within(value: &[u8], bits: &RangeInclusive<usize>, flip: u8) -> impl Iterator<Item = u8> {
    let bytes = &value[bits.start() / 8..=bits.end() / 8];
    let (first_mask, last_mask) = (0xff >> (bits.start() % 8), 0xff << (7 - bits.end() % 8));
    bytes.iter().enumerate().map(move |(index, byte)| {
        let first = if index == 0 { first_mask } else { 0xff };
        let last = if index + 1 == bytes.len() { last_mask } else { 0xff };
        (byte ^ flip) & first & last
    })
}

/// BITOP AND|OR|XOR|NOT destination key [key ...]
async fn bitop(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (destination, keys) = (&args[2], &args[3..]);
    let (initial, combine): (u8, Combine) = match &args[1].to_ascii_uppercase()[..] {
        b"AND" => (0xff, |result, source| apply(result, source, |a, b| a & b)),
        b"OR" => (0, |result, source| apply(result, source, |a, b| a | b)),
        b"XOR" => (0, |result, source| apply(result, source, |a, b| a ^ b)),
        b"NOT" if keys.len() == 1 => (0, |result, source| apply(result, source, |_, b| !b)),
        b"NOT" => return Err(Failure::new("ERR BITOP NOT must be called with a single source key.")),
        _ => return Err(Failure::SYNTAX),
    };
    let mut sources = Vec::new();
    for record in cx.records(keys, top, true).await? {
        sources.push(cx.item_of(record)?.text()?.map(|r| r.value).unwrap_or_default());
    }
    let mut result = vec![initial; sources.iter().map(Bytes::len).max().unwrap_or(0)];
    sources.iter().for_each(|source| combine(&mut result, source));
    if initial == 0xff {
        // A shorter source counts as padded with zeros, which affects only AND.
        let shortest = sources.iter().map(Bytes::len).min().unwrap_or(0);
        result[shortest..].fill(0);
    }
    let (len, result) = (result.len() as i64, Bytes::from(result));
    let write = if len == 0 {
        Mutation::delete(top(destination))
    } else {
        put_text(destination, result, Expiry::Never)
    };
    cx.update(destination, |_| Ok((Some(write.clone()), Reply::Int(len)))).await
}

fn apply(result: &mut [u8], source: &[u8], operation: impl Fn(u8, u8) -> u8) {
    result.iter_mut().zip(source).for_each(|(a, b)| *a = operation(*a, *b));
}
