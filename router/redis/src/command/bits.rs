//! Commands on the bits of a string.

mod field;

use super::args::{integer, is, parse_integer};
use super::text::{STRING_BYTES_MAX, StringEditor};
use super::{Command, Context, Outcome};
use crate::Failure;
use crate::resp::Reply;
use bytes::Bytes;
use std::ops::Range;
use undb_sdk::Expiry;
use undb_types::BATCH_BYTES_MAX;

/// Combines a source of BITOP into the result.
type Combine = fn(&mut [u8], &[u8]);

/// The commands of this module, apart from GETBIT and SETBIT.
pub fn commands() -> Vec<Command> {
    super::table::command_list! {
        "bitcount" -2 (1,1,1) Reads [ReadsValue] bitcount; "bitpos" -3 (1,1,1) Reads [ReadsValue] bitpos;
        "bitop" -4 (2,-1,1) Atomic bitop;
        "bitfield" -2 (1,1,1) Updates field::bitfield; "bitfield_ro" -2 (1,1,1) Reads [ReadsValue] field::bitfield_ro;
    }
}

/// Checks that `width` bits from `offset` on are within the longest string.
fn checked_offset(offset: Option<i64>, width: usize) -> Result<usize, Failure> {
    let offset = offset.and_then(|offset| usize::try_from(offset).ok());
    let offset = offset.filter(|offset| (offset + width - 1) / 8 < STRING_BYTES_MAX);
    offset.ok_or(Failure::new("ERR bit offset is not an integer or out of range"))
}

/// The byte of a bit, and the bit in it; the first is the highest.
fn place(word: &[u8]) -> Result<(Range<usize>, u8), Failure> {
    let offset = checked_offset(parse_integer(word), 1)?;
    Ok((bytes_of(&(offset..offset + 1)), 0x80 >> (offset % 8)))
}

/// GETBIT key offset
pub async fn getbit(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (byte, mask) = place(&args[2])?;
    let text = cx.excerpt(&args[1], &|_| vec![byte.clone()]).await?.unwrap_or_default();
    Ok(Reply::flag(text.bytes(byte)?[0] & mask != 0))
}

/// SETBIT key offset 0|1
pub async fn setbit(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (byte, mask) = place(&args[2])?;
    let on = match &args[3][..] {
        b"0" => false,
        b"1" => true,
        _ => return Err(Failure::new("ERR bit is not an integer or out of range")),
    };
    let mut editor = StringEditor::open(&cx, &args[1], vec![byte.clone()], byte.end).await?;
    let old = editor.text.bytes(byte.clone())?[0];
    let was_on = old & mask != 0;
    if was_on != on {
        editor.write(byte.start, &[old ^ mask]);
    }
    editor.save(&cx).await?;
    Ok(Reply::flag(was_on))
}

/// BITCOUNT key [start end [BYTE|BIT]]
async fn bitcount(cx: Context, args: Vec<Bytes>) -> Outcome {
    let bits = |len: usize| {
        let (start, end) = match &args[2..] {
            [] => (0, -1),
            [start, end] | [start, end, _] => (integer(start)?, integer(end)?),
            _ => return Err(Failure::SYNTAX),
        };
        if end < start && start < 0 {
            return Ok(None);
        }
        Ok(bit_range(len, start, end, unit_bits(args.get(4))?))
    };
    // Redis 7.0 checks the arguments only if the key exists.
    let Some(text) = cx.excerpt(&args[1], &|len| wanted(bits(len))).await? else { return Ok(Reply::Int(0)) };
    let Some(bits) = bits(text.len)? else { return Ok(Reply::Int(0)) };
    let mut ones = 0;
    for (start, piece) in text.pieces(bytes_of(&bits)) {
        ones += (start..).zip(piece).map(|(index, byte)| within(&bits, index, byte).count_ones()).sum::<u32>()
            as i64;
    }
    Ok(Reply::Int(ones))
}

/// BITPOS key 0|1 [start [end [BYTE|BIT]]]
async fn bitpos(cx: Context, args: Vec<Bytes>) -> Outcome {
    let wants_zero = match integer(&args[2])? {
        bit @ (0 | 1) => bit == 0,
        _ => return Err(Failure::new("ERR The bit argument must be 1 or 0.")),
    };
    let bits = |len: usize| {
        if args.len() > 6 {
            return Err(Failure::SYNTAX);
        }
        let start = args.get(3).map_or(Ok(0), |word| integer(word))?;
        let unit = unit_bits(args.get(5))?;
        Ok(bit_range(len, start, args.get(4).map_or(Ok(-1), |word| integer(word))?, unit))
    };
    let Some(text) = cx.excerpt(&args[1], &|len| wanted(bits(len))).await? else {
        return Ok(Reply::Int(if wants_zero { 0 } else { -1 }));
    };
    let Some(bits) = bits(text.len)? else { return Ok(Reply::Int(-1)) };
    let first_in = |(index, byte): (usize, u8)| {
        let found = within(&bits, index, if wants_zero { !byte } else { byte });
        (found != 0).then(|| index as i64 * 8 + i64::from(found.leading_zeros()))
    };
    let (bytes, mut next) = (bytes_of(&bits), bits.start / 8);
    for (start, piece) in text.pieces(bytes.clone()) {
        if wants_zero && start > next {
            break;
        }
        next = start + piece.len();
        if let Some(position) = (start..).zip(piece).find_map(first_in) {
            return Ok(Reply::Int(position));
        }
    }
    // The bytes between the pieces are zero. Without an end, the string also counts as padded with zeros.
    let in_gap = bytes.contains(&next).then_some((next, 0)).and_then(first_in);
    Ok(Reply::Int(in_gap.unwrap_or(if wants_zero && args.len() < 5 { bits.end as i64 } else { -1 })))
}

fn unit_bits(word: Option<&Bytes>) -> Result<i64, Failure> {
    match word {
        Some(word) if is(word, "BIT") => Ok(1),
        Some(word) if !is(word, "BYTE") => Err(Failure::SYNTAX),
        _ => Ok(8),
    }
}

/// Converts an inclusive range of units, in which negative numbers count from the end, to a range of existing bits.
fn bit_range(len: usize, start: i64, end: i64, unit_bits: i64) -> Option<Range<usize>> {
    let units = len as i64 * 8 / unit_bits;
    let absolute = |at: i64| if at < 0 { (units + at).max(0) } else { at };
    let (start, end) = (absolute(start), absolute(end).min(units - 1));
    (start <= end).then(|| (start * unit_bits) as usize..((end + 1) * unit_bits) as usize)
}

/// Returns the bytes that hold a range of bits.
fn bytes_of(bits: &Range<usize>) -> Range<usize> {
    bits.start / 8..bits.end.div_ceil(8)
}

/// Returns the bytes to read for a range of bits, which may be empty or invalid.
fn wanted(bits: Result<Option<Range<usize>>, Failure>) -> Vec<Range<usize>> {
    bits.iter().flatten().map(bytes_of).collect()
}

/// Clears the bits of the byte at `index` that are outside a range.
fn within(bits: &Range<usize>, index: usize, byte: u8) -> u8 {
    let first = if index == bits.start / 8 { 0xff >> (bits.start % 8) } else { 0xff };
    let last = if index == (bits.end - 1) / 8 { 0xff << (7 - (bits.end - 1) % 8) } else { 0xff };
    byte & first & last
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
    let sources: Vec<Bytes> = cx
        .texts(keys)
        .await?
        .into_iter()
        .map(|text| text.map(|text| text.value).unwrap_or_default())
        .collect();
    let mut result = vec![initial; sources.iter().map(Bytes::len).max().unwrap_or(0)];
    sources.iter().for_each(|source| combine(&mut result, source));
    if initial == 0xff {
        // A shorter source counts as padded with zeros, which affects only AND.
        let shortest = sources.iter().map(Bytes::len).min().unwrap_or(0);
        result[shortest..].fill(0);
    }
    let len = result.len();
    if len == 0 {
        cx.remove(destination).await?;
    } else {
        // A longer value would not fit into one batch with the checks of the sources.
        cx.put_string(destination, result.into(), Expiry::Never, BATCH_BYTES_MAX - (64 << 10)).await?;
    }
    Ok(Reply::Int(len as i64))
}

fn apply(result: &mut [u8], source: &[u8], operation: impl Fn(u8, u8) -> u8) {
    result.iter_mut().zip(source).for_each(|(a, b)| *a = operation(*a, *b));
}
