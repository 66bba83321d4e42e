//! Matches Lua patterns. Lua's own matcher can take exponential time without reaching the instruction hook, and has no limit
//! on its recursion, so one call could hold a thread forever or crash the process. This one accounts for each step.

use crate::native::Call;
use mlua::{MultiValue, Value};

const CAPTURES_MAX: usize = 32;
const DEPTH_MAX: usize = 1000;

#[derive(Clone, Copy, PartialEq)]
enum Capture {
    Open(usize),
    Closed(usize, usize),
    /// An empty pair of parentheses, which captures its position.
    Position(usize),
}

pub struct Matcher<'a> {
    call: &'a Call<'a>,
    text: &'a [u8],
    pattern: &'a [u8],
    captures: Vec<Capture>,
}

/// The offset at which a match ends, or `None` if there is no match.
type End = mlua::Result<Option<usize>>;

impl<'a> Matcher<'a> {
    /// In Lua 5.1, a zero byte ends a pattern.
    pub fn new(call: &'a Call<'a>, text: &'a [u8], pattern: &'a [u8]) -> Self {
        let pattern = &pattern[..memchr::memchr(0, pattern).unwrap_or(pattern.len())];
        Self { call, text, pattern, captures: Vec::new() }
    }

    /// Returns the start and end of the first match at `from` or, unless it is anchored, after it.
    pub fn search(&mut self, from: usize, anchored: bool) -> mlua::Result<Option<(usize, usize)>> {
        for start in (from..=self.text.len()).take(if anchored { 1 } else { usize::MAX }) {
            self.captures.clear();
            if let Some(end) = self.rest(start, self.pattern, 0)? {
                return Ok(Some((start, end)));
            }
        }
        Ok(None)
    }

    /// Returns a capture of the last match, counted from 0. Without captures, the first one is the whole match.
    pub fn capture(&self, index: usize, whole: (usize, usize)) -> mlua::Result<Value> {
        let (start, end) = match self.captures.get(index) {
            Some(&Capture::Closed(start, end)) => (start, end),
            Some(&Capture::Position(at)) => return Ok(Value::Integer(at as i64 + 1)),
            Some(Capture::Open(_)) => return Err(self.call.error("unfinished capture")),
            None if index == 0 => whole,
            None => return Err(self.call.error("invalid capture index")),
        };
        self.call.spend((end - start) / 64)?;
        self.call.lua.create_string(&self.text[start..end]).map(Value::String)
    }

    /// Returns the captures of the last match, and at least `count_min` values.
    pub fn captures(&self, whole: (usize, usize), count_min: usize) -> mlua::Result<MultiValue> {
        (0..self.captures.len().max(count_min)).map(|index| self.capture(index, whole)).collect()
    }

    /// Matches the rest of the pattern at an offset.
    fn rest(&mut self, mut at: usize, mut pattern: &[u8], depth: usize) -> End {
        if depth > DEPTH_MAX {
            return Err(self.call.error("pattern too complex"));
        }
        let depth = depth + 1;
        loop {
            self.call.spend(1)?;
            let (end, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'(', b')', rest @ ..] => return self.open(Capture::Position(at), at, rest, depth),
                [b'(', rest @ ..] => return self.open(Capture::Open(at), at, rest, depth),
                [b')', rest @ ..] => return self.close(at, rest, depth),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(at, *open, *close)?, rest),
                [b'%', b'b', ..] => return Err(self.call.error("unbalanced pattern")),
                [b'%', b'f', rest @ ..] => self.frontier(at, rest)?,
                [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.back_reference(at, *digit)?, rest),
                _ => {
                    let (class, rest) = self.split_class(pattern)?;
                    match rest {
                        [b'*', rest @ ..] => return self.longest(at, 0, class, rest, depth),
                        [b'+', rest @ ..] => return self.longest(at, 1, class, rest, depth),
                        [b'-', rest @ ..] => return self.shortest(at, class, rest, depth),
                        [b'?', rest @ ..] => {
                            if self.accepts(at, class)?
                                && let Some(end) = self.rest(at + 1, rest, depth)?
                            {
                                return Ok(Some(end));
                            }
                            (Some(at), rest)
                        }
                        _ => (self.accepts(at, class)?.then_some(at + 1), rest),
                    }
                }
            };
            let Some(end) = end else { return Ok(None) };
            (at, pattern) = (end, rest);
        }
    }

    fn longest(&mut self, at: usize, count_min: usize, class: &[u8], rest: &[u8], depth: usize) -> End {
        let mut last = at;
        while self.accepts(last, class)? {
            last += 1;
        }
        for next in (at + count_min..=last).rev() {
            if let Some(end) = self.rest(next, rest, depth)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    fn shortest(&mut self, mut at: usize, class: &[u8], rest: &[u8], depth: usize) -> End {
        loop {
            let end = self.rest(at, rest, depth)?;
            if end.is_some() || !self.accepts(at, class)? {
                return Ok(end);
            }
            at += 1;
        }
    }

    fn open(&mut self, capture: Capture, at: usize, rest: &[u8], depth: usize) -> End {
        if self.captures.len() == CAPTURES_MAX {
            return Err(self.call.error("too many captures"));
        }
        self.captures.push(capture);
        let end = self.rest(at, rest, depth)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    fn close(&mut self, at: usize, rest: &[u8], depth: usize) -> End {
        let innermost = self.captures.iter().enumerate().rev().find_map(|(index, capture)| match capture {
            Capture::Open(start) => Some((index, *start)),
            _ => None,
        });
        let (index, start) = innermost.ok_or_else(|| self.call.error("invalid pattern capture"))?;
        self.captures[index] = Capture::Closed(start, at);
        let end = self.rest(at, rest, depth)?;
        if end.is_none() {
            self.captures[index] = Capture::Open(start);
        }
        Ok(end)
    }

    fn balanced(&self, at: usize, open: u8, close: u8) -> End {
        if self.text.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut unclosed = 1usize;
        for (offset, byte) in self.text.iter().enumerate().skip(at + 1) {
            self.call.spend(1)?;
            unclosed = if *byte == close { unclosed - 1 } else { unclosed + usize::from(*byte == open) };
            if unclosed == 0 {
                return Ok(Some(offset + 1));
            }
        }
        Ok(None)
    }

    fn frontier<'p>(&self, at: usize, pattern: &'p [u8]) -> mlua::Result<(Option<usize>, &'p [u8])> {
        if !pattern.starts_with(b"[") {
            return Err(self.call.error("missing '[' after '%f' in pattern"));
        }
        let (class, rest) = self.split_class(pattern)?;
        let [before, after] =
            [at.wrapping_sub(1), at].map(|at| in_class(self.text.get(at).copied().unwrap_or(0), class));
        Ok(((!before && after).then_some(at), rest))
    }

    fn back_reference(&self, at: usize, digit: u8) -> End {
        match self.captures.get(usize::from(digit.wrapping_sub(b'1'))) {
            Some(&Capture::Closed(start, end)) => {
                self.call.spend((end - start) / 64)?;
                Ok(self.text[at..].starts_with(&self.text[start..end]).then_some(at + end - start))
            }
            Some(Capture::Position(_)) => Ok(None),
            _ => Err(self.call.error("invalid capture index")),
        }
    }

    /// Splits off the part of a pattern that matches one byte.
    fn split_class<'p>(&self, pattern: &'p [u8]) -> mlua::Result<(&'p [u8], &'p [u8])> {
        let len = match pattern {
            [b'%'] => return Err(self.call.error("malformed pattern (ends with '%')")),
            [b'%', ..] => 2,
            [b'[', ..] => {
                // The first member can be a closing bracket.
                let mut at = 1 + usize::from(pattern.get(1) == Some(&b'^'));
                loop {
                    let byte =
                        pattern.get(at).ok_or_else(|| self.call.error("malformed pattern (missing ']')"))?;
                    at += 1 + usize::from(*byte == b'%');
                    if pattern.get(at) == Some(&b']') {
                        break at + 1;
                    }
                }
            }
            _ => 1,
        };
        self.call.spend(len)?;
        Ok(pattern.split_at(len))
    }

    fn accepts(&self, at: usize, class: &[u8]) -> mlua::Result<bool> {
        self.call.spend(class.len())?;
        Ok(self.text.get(at).is_some_and(|byte| in_class(*byte, class)))
    }
}

fn in_class(byte: u8, class: &[u8]) -> bool {
    match class {
        [b'.'] => true,
        [b'%', name] => in_named_class(byte, *name),
        [b'[', b'^', members @ ..] => !in_set(byte, members),
        [b'[', members @ ..] => in_set(byte, members),
        _ => class == [byte],
    }
}

/// The members include the closing bracket.
fn in_set(byte: u8, mut members: &[u8]) -> bool {
    loop {
        let (found, len) = match *members {
            [] | [_] => return false,
            [b'%', name, ..] => (in_named_class(byte, name), 2),
            [low, b'-', high, _, ..] => ((low..=high).contains(&byte), 3),
            [member, ..] => (member == byte, 1),
        };
        if found {
            return true;
        }
        members = &members[len..];
    }
}

fn in_named_class(byte: u8, name: u8) -> bool {
    let found = match name.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => byte.is_ascii_whitespace() || byte == 11,
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return byte == name,
    };
    found == name.is_ascii_lowercase()
}
