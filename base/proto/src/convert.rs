//! Conversions between wire messages and the words.

use crate::v1;
use undb_types::{Epoch, KeyPrefixes, KeyRange, Positions};

impl From<Epoch> for v1::Epoch {
    fn from(e: Epoch) -> Self {
        Self { version: e.version, conf: e.conf }
    }
}

impl From<v1::Epoch> for Epoch {
    fn from(e: v1::Epoch) -> Self {
        Self { version: e.version, conf: e.conf }
    }
}

impl From<KeyRange> for v1::KeyRange {
    fn from(r: KeyRange) -> Self {
        Self { start: r.start, end: r.end }
    }
}

impl From<v1::KeyRange> for KeyRange {
    fn from(r: v1::KeyRange) -> Self {
        Self { start: r.start, end: r.end }
    }
}

impl From<&KeyPrefixes> for v1::KeyPrefixes {
    fn from(set: &KeyPrefixes) -> Self {
        Self { offset: set.offset().into(), prefixes: set.prefixes().to_vec() }
    }
}

impl v1::Check {
    /// Returns what its keys and prefixes count against the limits of a transaction.
    pub fn key_bytes(&self) -> usize {
        let prefixes = self.filter.iter().flat_map(|filter| &filter.prefixes);
        self.start.len()
            + self.end.len()
            + prefixes.map(|prefix| size_of_val(prefix) + prefix.len()).sum::<usize>()
    }
}

impl From<&Positions> for v1::ChangePositions {
    fn from(positions: &Positions) -> Self {
        let span =
            |(range, position): (KeyRange, u64)| v1::change_positions::Span { start: range.start, position };
        Self { spans: positions.spans().map(span).collect(), end: positions.range().end }
    }
}

impl v1::ChangePositions {
    /// Returns `None` unless there are spans, and they are in key order. The keys are copied out of their message.
    pub fn to_positions(&self) -> Option<Positions> {
        let starts = self.spans.iter().map(|span| (span.start.to_vec().into(), span.position));
        Positions::from_starts(starts.collect(), self.end.to_vec().into())
    }
}

/// An error with a code and a message and nothing else; callers fill in the hints they have.
pub fn wire_error(code: v1::ErrorCode, message: impl Into<String>) -> v1::Error {
    v1::Error { code: code as i32, message: message.into(), ..Default::default() }
}

impl v1::Rule {
    /// As people and metrics name it: `goes_back`.
    pub fn name(self) -> String {
        self.as_str_name().trim_start_matches("RULE_").to_ascii_lowercase()
    }

    /// An error that says that this rule has stopped a change.
    pub fn refusal(self, code: v1::ErrorCode, message: impl Into<String>) -> v1::Error {
        v1::Error { rule: self as i32, ..wire_error(code, message) }
    }
}

impl v1::Place {
    /// As people and metrics name it: `router`.
    pub fn name(self) -> String {
        self.as_str_name().trim_start_matches("PLACE_").to_ascii_lowercase()
    }
}

impl v1::Mode {
    /// As people name it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unspecified | Self::Lively => "lively",
            Self::Steady => "steady",
            Self::Frozen => "frozen",
        }
    }
}

/// What a caller does about an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// Ask somebody else: refresh the route.
    Redirect,
    /// The same call may succeed later.
    Retry,
    /// It may have been applied.
    Unknown,
    /// The same call will fail again.
    Reject,
    /// A person must act.
    Fatal,
}

impl v1::ErrorCode {
    /// The class that decides a caller's behaviour; the numbers of the codes are grouped by it.
    pub fn kind(self) -> ErrorKind {
        match self as i32 {
            1..=19 => ErrorKind::Redirect,
            20..=39 => ErrorKind::Retry,
            40..=59 => ErrorKind::Unknown,
            60..=89 => ErrorKind::Reject,
            _ => ErrorKind::Fatal,
        }
    }
}
