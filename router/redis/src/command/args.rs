//! Words of a command as numbers and options.

use crate::Failure;
use std::time::Duration;
use undb_sdk::Expiry;

/// True when `word` is `option`, whatever its case.
pub fn is(word: &[u8], option: &str) -> bool {
    word.eq_ignore_ascii_case(option.as_bytes())
}

/// A word for a message.
pub fn shown(word: &[u8]) -> String {
    String::from_utf8_lossy(word).into_owned()
}

/// A decimal i64, as strict as Redis: no blanks, no plus, no leading zeros.
pub fn integer(word: &[u8]) -> Result<i64, Failure> {
    parse_integer(word).ok_or(Failure::NOT_AN_INTEGER)
}

/// The same, without the error.
pub fn parse_integer(word: &[u8]) -> Option<i64> {
    let digits = word.strip_prefix(b"-").unwrap_or(word);
    let canonical = match digits {
        [b'0'] => digits.len() == word.len(),
        [b'1'..=b'9', rest @ ..] => rest.iter().all(u8::is_ascii_digit),
        _ => false,
    };
    if canonical { std::str::from_utf8(word).ok()?.parse().ok() } else { None }
}

/// A finite number.
pub fn float(word: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(word).ok()?;
    if text.is_empty() || text.starts_with(|c: char| c.is_whitespace()) || text.ends_with(char::is_whitespace)
    {
        return None;
    }
    text.parse::<f64>().ok().filter(|n| !n.is_nan())
}

/// When something expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Seconds from now, or since 1970.
    Seconds,
    /// The same in ms.
    Millis,
}

/// The absolute time of an expiry, in ms; a relative one counts from `base_ms`.
pub fn expire_at(word: &[u8], unit: Unit, base_ms: u64, command: &str) -> Result<i64, Failure> {
    let n = integer(word)?;
    let invalid = || Failure::new(format!("ERR invalid expire time in '{command}' command"));
    let ms = match unit {
        Unit::Seconds => n.checked_mul(1000).ok_or_else(invalid)?,
        Unit::Millis => n,
    };
    ms.checked_add(base_ms as i64).ok_or_else(invalid)
}

/// What the store is told of an expiry that counts from `base_ms`, or is absolute where that is 0.
///
/// IMPORTANT: a relative one stays so. With the absolute time by the clock of a proxy that is behind, a lock would
/// be free before its time, and two clients would hold it.
pub fn expiry(at_ms: i64, base_ms: u64) -> Expiry {
    match u64::try_from(at_ms.saturating_sub(base_ms as i64)) {
        Ok(ms) if ms > 0 && base_ms > 0 => Expiry::After(Duration::from_millis(ms)),
        Ok(ms) if ms > 0 => Expiry::AtMs(ms),
        // Long ago by every clock: the store removes the record at once.
        _ => Expiry::AtMs(1),
    }
}

/// The same where only the future is allowed (SET, SETEX, GETEX).
pub fn expire_in_future(word: &[u8], unit: Unit, base_ms: u64, command: &str) -> Result<Expiry, Failure> {
    if integer(word)? <= 0 {
        return Err(Failure::new(format!("ERR invalid expire time in '{command}' command")));
    }
    Ok(expiry(expire_at(word, unit, base_ms, command)?, base_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_as_strict_as_redis() {
        for (text, want) in [("0", Some(0)), ("-7", Some(-7)), ("9223372036854775807", Some(i64::MAX))] {
            assert_eq!(parse_integer(text.as_bytes()), want);
        }
        for text in ["", "+1", " 1", "1 ", "01", "-0", "9223372036854775808", "1.0", "0x1"] {
            assert_eq!(parse_integer(text.as_bytes()), None, "{text:?}");
        }
    }
}
