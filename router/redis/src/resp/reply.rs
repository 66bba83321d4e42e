//! Answers, and how each version of the protocol writes them.

use bytes::{Bytes, BytesMut};
use std::borrow::Cow;
use std::fmt::{Display, Write};

/// Which version the client asked for with HELLO.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// The default.
    #[default]
    Resp2,
    /// Maps, nulls and doubles have types of their own.
    Resp3,
}

/// One answer.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// `+OK`
    Simple(&'static str),
    /// `-ERR ...`; the text begins with its code word.
    Error(Cow<'static, str>),
    /// `:1`
    Int(i64),
    /// `$3`
    Bulk(Bytes),
    /// No value.
    Null,
    /// A list.
    Array(Vec<Reply>),
    /// No list: EXEC that did nothing.
    NullArray,
    /// Pairs: a flat array in version 2.
    Map(Vec<(Reply, Reply)>),
    /// Pairs of which one may come twice: a flat array in version 2, else an array of arrays.
    Pairs(Vec<(Reply, Reply)>),
    /// Text for people: a bulk string in version 2.
    Text(String),
    /// A simple string that is not known in advance.
    Status(String),
    /// A score: a bulk string in version 2.
    Double(f64),
    /// 1 or 0 in version 2.
    Bool(bool),
    /// Decimal digits: a bulk string in version 2.
    BigNumber(String),
    /// Distinct members: an array in version 2.
    Set(Vec<Reply>),
    /// A message that no command has asked for: an array in version 2.
    Push(Vec<Reply>),
    /// Several replies in a row.
    Frames(Vec<Reply>),
    /// A map, which is an array of arrays of two in version 2.
    Nested(Vec<(Reply, Reply)>),
}

/// Formats a number as Redis 7.0 does, with C's `%.17g`.
pub fn double_text(number: f64) -> String {
    let scientific = format!("{number:.16e}");
    let Some((digits, Ok(exponent))) =
        scientific.split_once('e').map(|(digits, exponent)| (digits, exponent.parse::<i32>()))
    else {
        return scientific.to_ascii_lowercase();
    };
    let trimmed = |text: &str| {
        if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text }.to_owned()
    };
    match exponent {
        -4..17 => trimmed(&format!("{number:.*}", (16 - exponent) as usize)),
        _ => format!("{}e{exponent:+03}", trimmed(digits)),
    }
}

impl Reply {
    /// `+OK`
    pub const OK: Reply = Reply::Simple("OK");

    /// An error with its code word.
    pub fn error(text: impl Into<Cow<'static, str>>) -> Self {
        Reply::Error(text.into())
    }

    /// A bulk string of the text.
    pub fn text(text: &str) -> Self {
        Reply::Bulk(Bytes::copy_from_slice(text.as_bytes()))
    }

    /// A value or none.
    pub fn maybe(value: Option<Bytes>) -> Self {
        value.map_or(Reply::Null, Reply::Bulk)
    }

    /// 1 or 0.
    pub fn flag(yes: bool) -> Self {
        Reply::Int(i64::from(yes))
    }

    /// What it takes in memory; on the wire it is hardly more.
    pub fn bytes(&self) -> usize {
        let inside = match self {
            Reply::Simple(_)
            | Reply::Int(_)
            | Reply::Double(_)
            | Reply::Bool(_)
            | Reply::Null
            | Reply::NullArray => 0,
            Reply::Error(text) => text.len(),
            Reply::Bulk(bytes) => bytes.len(),
            Reply::Text(text) | Reply::Status(text) | Reply::BigNumber(text) => text.len(),
            Reply::Array(items) | Reply::Set(items) | Reply::Push(items) | Reply::Frames(items) => {
                items.iter().map(Reply::bytes).sum()
            }
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Nested(pairs) => {
                pairs.iter().map(|(key, value)| key.bytes() + value.bytes()).sum()
            }
        };
        size_of::<Self>() + inside
    }

    /// Appends its bytes.
    pub fn write(&self, protocol: Protocol, out: &mut BytesMut) {
        match self {
            Reply::Simple(text) => line(out, b'+', text.as_bytes()),
            Reply::Error(text) => line(out, b'-', one_line(text).as_bytes()),
            Reply::Int(n) => number_line(out, b':', n),
            Reply::Bulk(bytes) => bulk(out, bytes),
            Reply::Null if protocol == Protocol::Resp3 => out.extend_from_slice(b"_\r\n"),
            Reply::Null => out.extend_from_slice(b"$-1\r\n"),
            Reply::NullArray if protocol == Protocol::Resp3 => out.extend_from_slice(b"_\r\n"),
            Reply::NullArray => out.extend_from_slice(b"*-1\r\n"),
            Reply::Status(text) => line(out, b'+', one_line(text).as_bytes()),
            Reply::Double(number) if protocol == Protocol::Resp3 => {
                line(out, b',', double_text(*number).as_bytes())
            }
            Reply::Double(number) => bulk(out, double_text(*number).as_bytes()),
            Reply::Bool(is_true) if protocol == Protocol::Resp3 => {
                line(out, b'#', if *is_true { b"t" } else { b"f" })
            }
            Reply::Bool(is_true) => Reply::flag(*is_true).write(protocol, out),
            Reply::BigNumber(digits) if protocol == Protocol::Resp3 => {
                line(out, b'(', one_line(digits).as_bytes())
            }
            Reply::BigNumber(digits) => bulk(out, digits.as_bytes()),
            Reply::Array(items) | Reply::Set(items) | Reply::Push(items) | Reply::Frames(items) => {
                match (self, protocol) {
                    (Reply::Frames(_), _) => {}
                    (Reply::Set(_), Protocol::Resp3) => head(out, b'~', items.len()),
                    (Reply::Push(_), Protocol::Resp3) => head(out, b'>', items.len()),
                    _ => head(out, b'*', items.len()),
                }
                items.iter().for_each(|item| item.write(protocol, out));
            }
            Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::Nested(pairs) => {
                let is_nested = matches!(
                    (self, protocol),
                    (Reply::Pairs(_), Protocol::Resp3) | (Reply::Nested(_), Protocol::Resp2)
                );
                match protocol {
                    _ if is_nested => head(out, b'*', pairs.len()),
                    Protocol::Resp3 => head(out, b'%', pairs.len()),
                    Protocol::Resp2 => head(out, b'*', pairs.len() * 2),
                }
                for (key, value) in pairs {
                    if is_nested {
                        head(out, b'*', 2);
                    }
                    key.write(protocol, out);
                    value.write(protocol, out);
                }
            }
            Reply::Text(text) if protocol == Protocol::Resp3 => {
                head(out, b'=', text.len() + 4);
                out.extend_from_slice(b"txt:");
                out.extend_from_slice(text.as_bytes());
                out.extend_from_slice(b"\r\n");
            }
            Reply::Text(text) => bulk(out, text.as_bytes()),
        }
    }
}

/// A line end inside an error would be read as the next reply.
fn one_line(text: &str) -> Cow<'_, str> {
    if text.contains(['\r', '\n']) {
        Cow::Owned(text.replace(['\r', '\n'], " "))
    } else {
        Cow::Borrowed(text)
    }
}

fn line(out: &mut BytesMut, kind: u8, text: &[u8]) {
    out.extend_from_slice(&[kind]);
    out.extend_from_slice(text);
    out.extend_from_slice(b"\r\n");
}

fn head(out: &mut BytesMut, kind: u8, len: usize) {
    number_line(out, kind, len);
}

fn number_line(out: &mut BytesMut, kind: u8, number: impl Display) {
    out.extend_from_slice(&[kind]);
    let _cannot_fail = write!(out, "{number}\r\n");
}

fn bulk(out: &mut BytesMut, bytes: &[u8]) {
    head(out, b'$', bytes.len());
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(reply: &Reply, protocol: Protocol) -> String {
        let mut out = BytesMut::new();
        reply.write(protocol, &mut out);
        String::from_utf8_lossy(&out).into_owned()
    }

    #[test]
    fn each_version_writes_maps_nulls_and_text_in_its_way() {
        let map = Reply::Map(vec![(Reply::text("a"), Reply::Int(1)), (Reply::text("b"), Reply::Null)]);
        assert_eq!(written(&map, Protocol::Resp2), "*4\r\n$1\r\na\r\n:1\r\n$1\r\nb\r\n$-1\r\n");
        assert_eq!(written(&map, Protocol::Resp3), "%2\r\n$1\r\na\r\n:1\r\n$1\r\nb\r\n_\r\n");
        assert_eq!(written(&Reply::Text("hi".into()), Protocol::Resp3), "=6\r\ntxt:hi\r\n");
        assert_eq!(written(&Reply::error("ERR a\r\nb"), Protocol::Resp2), "-ERR a  b\r\n");
    }

    #[test]
    fn scores_are_written_as_redis_writes_them() {
        let cases =
            [(0.0, "0"), (100.0, "100"), (1.1, "1.1000000000000001"), (-0.0001, "-0.0001"), (1e17, "1e+17")];
        for (score, text) in cases.into_iter().chain([(1.5e-5, "1.5e-05"), (f64::NEG_INFINITY, "-inf")]) {
            assert_eq!(double_text(score), text);
        }
    }
}
