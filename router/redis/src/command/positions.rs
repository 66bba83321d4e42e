//! Arguments that the commands on collections share: indexes, counts and lists of keys.

use super::args::{integer, is, parse_integer};
use crate::Failure;
use crate::collection::End;
use crate::resp::Reply;
use bytes::Bytes;
use std::ops::Range;

/// The most members that one command draws with repetition.
const DRAWS_MAX: u64 = 1_000_000;

/// Returns a length or position as a reply.
pub fn number(number: u64) -> Reply {
    Reply::Int(number as i64)
}

/// Returns an array of bulk strings.
pub fn bulks(values: Vec<Bytes>) -> Reply {
    Reply::Array(values.into_iter().map(Reply::Bulk).collect())
}

/// Returns the positions from index `start` to index `stop`, both included. A negative index counts from the end.
pub fn between(start: i64, stop: i64, len: u64) -> Range<u64> {
    let position = |index: i64| if index < 0 { index + len as i64 } else { index };
    let (start, end) = (position(start).max(0), position(stop).saturating_add(1).min(len as i64));
    if start < end { start as u64..end as u64 } else { 0..0 }
}

/// Parses an integer of at least `min`, or fails with the message.
pub fn at_least(word: &[u8], min: i64, message: &'static str) -> Result<u64, Failure> {
    parse_integer(word)
        .filter(|number| *number >= min)
        .map(|number| number as u64)
        .ok_or(Failure::new(message))
}

/// Parses the count of a pop.
pub fn pop_count(word: &[u8]) -> Result<u64, Failure> {
    at_least(word, 0, "ERR value is out of range, must be positive")
}

/// Parses the name of an end. `names` has the left one first.
pub fn end(word: &[u8], names: [&str; 2]) -> Result<End, Failure> {
    names
        .into_iter()
        .zip([End::Left, End::Right])
        .find(|(name, _)| is(word, name))
        .map(|(_, end)| end)
        .ok_or(Failure::SYNTAX)
}

/// Parses `numkeys key [key ...] END [COUNT count]`.
pub fn multi_pop(words: &[Bytes], names: [&str; 2]) -> Result<(Vec<Bytes>, End, u64), Failure> {
    let key_count = at_least(&words[0], 1, "ERR numkeys should be greater than 0")?;
    let Some((keys, [side, options @ ..])) = words[1..].split_at_checked(key_count as usize) else {
        return Err(Failure::SYNTAX);
    };
    let side = end(side, names)?;
    let count = match options {
        [] => 1,
        [word, count, rest @ ..] if is(word, "COUNT") => {
            let count = at_least(count, 1, "ERR count should be greater than 0")?;
            rest.is_empty().then_some(count).ok_or(Failure::SYNTAX)?
        }
        _ => return Err(Failure::SYNTAX),
    };
    Ok((keys.to_vec(), side, count))
}

/// Parses the count of SRANDMEMBER or ZRANDMEMBER.
pub fn draw_count(word: &[u8]) -> Result<i64, Failure> {
    let count = integer(word)?;
    if count < 0 && count.unsigned_abs() > DRAWS_MAX {
        return Err(Failure::new(format!(
            "ERR value is out of range, at most {DRAWS_MAX} members can be drawn"
        )));
    }
    Ok(count)
}

/// Returns random positions below `len`. They are distinct unless the count is negative.
pub fn draw(count: i64, len: u64) -> Result<Vec<u64>, Failure> {
    if count < 0 {
        return Ok((0..count.unsigned_abs())
            .filter(|_| len > 0)
            .map(|_| rand::random_range(0..len))
            .collect());
    }
    let count = len.min(count as u64);
    if count > 2 * DRAWS_MAX {
        return Err(Failure::too_much("one command"));
    }
    let drawn = rand::seq::index::sample(&mut rand::rng(), len as usize, count as usize);
    Ok(drawn.into_iter().map(|position| position as u64).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_are_clamped_to_the_collection() {
        let cases =
            [(0, -1, 0..5), (-2, 99, 3..5), (-99, 0, 0..1), (3, 2, 0..0), (5, 9, 0..0), (0, -6, 0..0)];
        for (start, stop, positions) in cases.into_iter().chain([(i64::MIN, i64::MAX, 0..5)]) {
            assert_eq!(between(start, stop, 5), positions, "{start} {stop}");
        }
    }
}
