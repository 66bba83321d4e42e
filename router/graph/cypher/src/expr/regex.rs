//! The operator `=~`. A match cannot be interrupted, and its worst time is the length of the text times the size of the
//! compiled pattern: so the longer the text, the smaller the pattern must be.

use std::cell::RefCell;
use std::collections::VecDeque;

use regex::{Regex, RegexBuilder};

use super::meter::Meter;
use crate::error::{Error, Kind, Result};

/// Compiling cannot be interrupted either, and a few bytes can ask to fold the case of all of Unicode.
const PATTERN_LEN_MAX: usize = 1024;
const COMPILED_BYTES_MAX: usize = 1 << 20;
const PRODUCT_MAX: usize = 1 << 33;
const RECENT_LEN: usize = 8;

thread_local! {
    /// Patterns with the size that they were allowed. A query has few, and asks for them in every row.
    static RECENT: RefCell<VecDeque<(String, usize, Regex)>> = const { RefCell::new(VecDeque::new()) };
}

/// Whether the pattern matches all of the text.
pub fn matches(meter: &mut Meter, text: &str, pattern: &str) -> Result<bool> {
    let bytes_max = (PRODUCT_MAX / text.len().next_power_of_two()).min(COMPILED_BYTES_MAX);
    meter.touch(usize::MAX)?;
    RECENT.with_borrow_mut(|recent| {
        if let Some((.., regex)) = recent.iter().find(|(known, max, _)| known == pattern && *max <= bytes_max)
        {
            return Ok(regex.is_match(text));
        }
        let regex = compiled(pattern, bytes_max)?;
        let is_match = regex.is_match(text);
        recent.truncate(RECENT_LEN - 1);
        recent.push_front((pattern.into(), bytes_max, regex));
        Ok(is_match)
    })
}

fn compiled(pattern: &str, bytes_max: usize) -> Result<Regex> {
    let refused = |why: String| Error::new(Kind::Argument, "InvalidArgumentValue", why);
    if pattern.len() > PATTERN_LEN_MAX {
        return Err(refused(format!(
            "a regular expression can have at most {PATTERN_LEN_MAX} bytes; use IN for a list"
        )));
    }
    let mut builder = RegexBuilder::new(&format!(r"\A(?:{pattern})\z"));
    builder.size_limit(bytes_max).dfa_size_limit(COMPILED_BYTES_MAX).nest_limit(32);
    builder.build().map_err(|error| match error {
        regex::Error::CompiledTooBig(_) => {
            refused("the regular expression is too large for a string of this length; make it simpler".into())
        }
        other => refused(format!("=~ cannot use this pattern; correct it: {other}")),
    })
}
