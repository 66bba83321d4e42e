//! The parser of `cjson.decode`. Unlike a strict JSON parser, it accepts any bytes in strings and every number of C's `strtod`.

use super::{JsonOptions, NESTING_MAX};
use crate::native::Call;
use mlua::Value;

pub fn parse(call: &Call, text: &[u8], options: JsonOptions) -> mlua::Result<Value> {
    if text.len() >= 2 && text[..2].contains(&0) {
        return Err(call.error("JSON parser does not support UTF-16 or UTF-32"));
    }
    let mut parser = Parser { call, text, options, at: 0, token_start: 0 };
    let first = parser.token();
    let value = parser.value(first, 0)?;
    match parser.token() {
        Token::End => Ok(value),
        other => Err(parser.unexpected("the end", &other)),
    }
}

enum Token {
    Punctuation(u8),
    String(Vec<u8>),
    Number(f64),
    Boolean(bool),
    Null,
    End,
    Invalid(&'static str),
}

struct Parser<'a> {
    call: &'a Call<'a>,
    text: &'a [u8],
    options: JsonOptions,
    at: usize,
    token_start: usize,
}

impl Parser<'_> {
    fn value(&mut self, token: Token, depth: i64) -> mlua::Result<Value> {
        self.call.spend(1)?;
        match token {
            Token::String(bytes) => self.call.lua.create_string(bytes).map(Value::String),
            Token::Number(number) => Ok(Value::Number(number)),
            Token::Boolean(value) => Ok(Value::Boolean(value)),
            Token::Null => Ok(Value::NULL),
            Token::Punctuation(b'{') => self.container(b'}', depth + 1),
            Token::Punctuation(b'[') => self.container(b']', depth + 1),
            other => Err(self.unexpected("value", &other)),
        }
    }

    fn container(&mut self, close: u8, depth: i64) -> mlua::Result<Value> {
        if depth > self.options.decode_depth.min(NESTING_MAX) {
            let at = self.at;
            return Err(self
                .call
                .error(format_args!("Found too many nested data structures ({depth}) at character {at}")));
        }
        let table = self.call.lua.create_table()?;
        let mut token = self.token();
        if matches!(token, Token::Punctuation(found) if found == close) {
            return Ok(Value::Table(table));
        }
        for index in 1.. {
            if close == b']' {
                table.raw_seti(index, self.value(token, depth)?)?;
            } else {
                let key = self.key(token)?;
                let first = self.token();
                table.raw_set(key, self.value(first, depth)?)?;
            }
            match self.token() {
                Token::Punctuation(b',') => token = self.token(),
                Token::Punctuation(found) if found == close => break,
                other if close == b']' => return Err(self.unexpected("comma or array end", &other)),
                other => return Err(self.unexpected("comma or object end", &other)),
            }
        }
        Ok(Value::Table(table))
    }

    /// Reads an object's key and the colon after it.
    fn key(&mut self, token: Token) -> mlua::Result<mlua::LuaString> {
        let Token::String(key) = token else { return Err(self.unexpected("object key string", &token)) };
        match self.token() {
            Token::Punctuation(b':') => self.call.lua.create_string(key),
            other => Err(self.unexpected("colon", &other)),
        }
    }

    /// A zero byte ends the text, as it does in C.
    fn peek(&self, ahead: usize) -> u8 {
        self.text.get(self.at + ahead).copied().unwrap_or(0)
    }

    fn token(&mut self) -> Token {
        while matches!(self.peek(0), b' ' | b'\t' | b'\n' | b'\r') {
            self.at += 1;
        }
        self.token_start = self.at;
        let rest = &self.text[self.at..];
        let lenient = self.options.decode_invalid == 1;
        let (token, len) = match self.peek(0) {
            0 => (Token::End, 0),
            byte @ (b'{' | b'}' | b'[' | b']' | b',' | b':') => (Token::Punctuation(byte), 1),
            b'"' => return self.string(),
            b'-' | b'0'..=b'9' if !lenient && is_beyond_json(rest) => (Token::Invalid("invalid number"), 0),
            b'-' | b'0'..=b'9' => number(rest),
            _ if rest.starts_with(b"true") => (Token::Boolean(true), 4),
            _ if rest.starts_with(b"false") => (Token::Boolean(false), 5),
            _ if rest.starts_with(b"null") => (Token::Null, 4),
            _ if lenient && is_beyond_json(rest) => number(rest),
            _ => (Token::Invalid("invalid token"), 0),
        };
        self.at += len;
        token
    }

    fn string(&mut self) -> Token {
        let mut bytes = Vec::new();
        self.at += 1;
        let problem = loop {
            let (byte, len) = match (self.peek(0), self.peek(1)) {
                (b'"', _) => {
                    self.at += 1;
                    return Token::String(bytes);
                }
                (0, _) => break "unexpected end of string",
                (b'\\', b'u') => {
                    let Some(character) = self.unicode_escape() else { break "invalid unicode escape code" };
                    bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
                    self.at += 6 * character.len_utf16();
                    continue;
                }
                (b'\\', byte @ (b'"' | b'\\' | b'/')) => (byte, 2),
                (b'\\', b'b') => (8, 2),
                (b'\\', b'f') => (12, 2),
                (b'\\', b't') => (b'\t', 2),
                (b'\\', b'n') => (b'\n', 2),
                (b'\\', b'r') => (b'\r', 2),
                (b'\\', _) => break "invalid escape code",
                (byte, _) => (byte, 1),
            };
            bytes.push(byte);
            self.at += len;
        };
        self.token_start = self.at;
        Token::Invalid(problem)
    }

    fn unicode_escape(&self) -> Option<char> {
        let unit = |ahead: usize| {
            let digits = self.text.get(self.at + ahead..self.at + ahead + 6)?.strip_prefix(b"\\u")?;
            digits
                .iter()
                .try_fold(0u16, |sum, digit| Some(sum * 16 + char::from(*digit).to_digit(16)? as u16))
        };
        char::decode_utf16([unit(0)?].into_iter().chain(unit(6))).next()?.ok()
    }

    fn unexpected(&self, expected: &str, token: &Token) -> mlua::Error {
        let found = match token {
            Token::Punctuation(b'{') => "T_OBJ_BEGIN",
            Token::Punctuation(b'}') => "T_OBJ_END",
            Token::Punctuation(b'[') => "T_ARR_BEGIN",
            Token::Punctuation(b']') => "T_ARR_END",
            Token::Punctuation(b':') => "T_COLON",
            Token::Punctuation(_) => "T_COMMA",
            Token::String(_) => "T_STRING",
            Token::Number(_) => "T_NUMBER",
            Token::Boolean(_) => "T_BOOLEAN",
            Token::Null => "T_NULL",
            Token::End => "T_END",
            Token::Invalid(problem) => problem,
        };
        self.call.error(format_args!(
            "Expected {expected} but found {found} at character {}",
            self.token_start + 1
        ))
    }
}

fn starts_with_word(text: &[u8], word: &str) -> bool {
    text.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes()))
}

/// Returns true for the start of a number that C accepts and JSON does not.
fn is_beyond_json(text: &[u8]) -> bool {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    text.starts_with(b"+")
        || matches!(digits, [b'0', b'0'..=b'9' | b'x' | b'X', ..])
        || starts_with_word(digits, "inf")
        || starts_with_word(digits, "nan")
}

/// Reads the longest number at the start of the text, and returns it with its length.
fn number(text: &[u8]) -> (Token, usize) {
    let skip_sign = |at: usize| at + usize::from(matches!(text.get(at), Some(b'+' | b'-')));
    let skip_digits = |at: usize| at + text[at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let start = skip_sign(0);
    if starts_with_word(&text[start..], "0x") && text.get(start + 2).is_some_and(u8::is_ascii_hexdigit) {
        let digits = text[start + 2..].iter().map_while(|byte| char::from(*byte).to_digit(16));
        let (value, end) =
            digits.fold((0.0, start + 2), |(sum, end), digit| (sum * 16.0 + f64::from(digit), end + 1));
        return (Token::Number(if text[0] == b'-' { -value } else { value }), end);
    }
    let mut end = skip_digits(start);
    if text.get(end) == Some(&b'.') {
        end = skip_digits(end + 1);
    }
    if matches!(text.get(end), Some(b'e' | b'E'))
        && text.get(skip_sign(end + 1)).is_some_and(u8::is_ascii_digit)
    {
        end = skip_digits(skip_sign(end + 1));
    }
    if let Some(word) =
        ["infinity", "inf", "nan"].into_iter().find(|word| starts_with_word(&text[start..], word))
    {
        end = start + word.len();
    }
    match str::from_utf8(&text[..end]).ok().and_then(|digits| digits.parse().ok()) {
        Some(value) => (Token::Number(value), end),
        None => (Token::Invalid("invalid number"), 0),
    }
}
