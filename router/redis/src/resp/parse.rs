//! Commands from bytes: arrays of bulk strings, or a line of words. Incremental and bounded.

use bytes::{Buf, Bytes, BytesMut};

/// A command's words; the first is its name.
pub type Args = Vec<Bytes>;

/// What words take in memory. Many short ones are as much, and as much work, as a long one.
pub fn bytes_of(args: &[Bytes]) -> usize {
    args.iter().map(|arg| arg.len() + size_of::<Bytes>()).sum()
}

const INLINE_BYTES_MAX: usize = 64 * 1024;
const KEPT_WORDS_MAX: usize = 16;

/// What one command may hold.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    args: i64,
    bulk_bytes: i64,
    command_bytes: usize,
    texts: [&'static str; 2],
}

impl Limits {
    /// For those who have not given the token yet. Source: processMultibulkBuffer of redis-server 7.0.
    pub const STRANGER: Limits = Limits {
        args: 10,
        bulk_bytes: 16 * 1024,
        command_bytes: 64 * 1024,
        texts: ["unauthenticated multibulk length", "unauthenticated bulk length"],
    };
    /// For everybody else: room for the largest value and a little more; redis-server allows 512 MiB.
    pub const KNOWN: Limits = Limits {
        args: 1024 * 1024,
        bulk_bytes: 32 * 1024 * 1024,
        command_bytes: 64 * 1024 * 1024,
        texts: ["invalid multibulk length", "invalid bulk length"],
    };
}

/// The peer does not speak the protocol: it is told, and the connection ends.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Protocol error: {0}")]
pub struct ParseError(String);

fn bad<T>(why: impl Into<String>) -> Result<T, ParseError> {
    Err(ParseError(why.into()))
}

/// Takes commands off a connection's bytes. It goes on where it stopped, so however small the pieces are
/// in which a command comes, each byte is looked at once.
#[derive(Debug, Default)]
pub struct Parser {
    /// Of the array that has begun; its positions count from the start of the input.
    array: Option<Array>,
    /// Where each word of that array begins and ends. Its memory is kept for the next command.
    words: Vec<(usize, usize)>,
    /// So many bytes behind the current position are known to hold no line end.
    searched: usize,
}

#[derive(Debug, Default)]
struct Array {
    words_left: usize,
    at: usize,
    /// Where the word at `at` begins and ends, once its length is known.
    word: Option<(usize, usize)>,
}

impl Parser {
    /// Takes the next whole command off `input`. `None`: more bytes are needed, and what is there must stay.
    /// An empty command (a bare line end, an empty array) gives empty args.
    pub fn next(&mut self, input: &mut BytesMut, limits: Limits) -> Result<Option<Args>, ParseError> {
        match (&self.array, input.first()) {
            (Some(_), _) => {}
            (None, None) => return Ok(None),
            (None, Some(b'*')) => {
                let Some((count, at)) = self.number(input, 1, "too big mbulk count string")? else {
                    return Ok(None);
                };
                let Some(count) = count.filter(|n| *n <= limits.args) else { return bad(limits.texts[0]) };
                self.array = Some(Array { words_left: count.max(0) as usize, at, ..Array::default() });
            }
            (None, Some(_)) => return self.inline(input),
        }
        if !self.words(input, limits)? {
            return Ok(None);
        }
        let array = self.array.take().unwrap_or_default();
        let frame = input.split_to(array.at).freeze();
        let args = self.words.drain(..).map(|(start, end)| frame.slice(start..end)).collect();
        self.words.shrink_to(KEPT_WORDS_MAX);
        Ok(Some(args))
    }

    /// Finds the words of the array that has begun. False: some have not come yet.
    fn words(&mut self, input: &[u8], limits: Limits) -> Result<bool, ParseError> {
        while let Some(mut array) = self.array.take_if(|array| array.words_left > 0) {
            let found = self.word(&mut array, input, limits);
            self.array = Some(array);
            if !found? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Moves the array behind its next word, if all of that is here.
    fn word(&mut self, array: &mut Array, input: &[u8], limits: Limits) -> Result<bool, ParseError> {
        let (start, end) = match array.word {
            Some(word) => word,
            None => {
                match input.get(array.at) {
                    None => return Ok(false),
                    Some(b'$') => {}
                    Some(&other) => {
                        return bad(format!("expected '$', got '{}'", char::from(other).escape_default()));
                    }
                }
                let Some((len, start)) = self.number(input, array.at + 1, "too big bulk count string")?
                else {
                    return Ok(false);
                };
                let Some(len) = len.filter(|n| (0..=limits.bulk_bytes).contains(n)) else {
                    return bad(limits.texts[1]);
                };
                let end = start + len as usize;
                if end > limits.command_bytes {
                    return bad(format!("a command holds at most {} bytes", limits.command_bytes));
                }
                *array.word.insert((start, end))
            }
        };
        match input.get(end..end + 2) {
            None => Ok(false),
            Some(b"\r\n") => {
                self.words.push((start, end));
                (array.word, array.at, array.words_left) = (None, end + 2, array.words_left - 1);
                Ok(true)
            }
            Some(_) => bad("bulk string is not followed by a line end"),
        }
    }

    /// The number on the line at `from` (`None`: it is none), and where the next line begins.
    fn number(
        &mut self,
        input: &[u8],
        from: usize,
        too_long: &str,
    ) -> Result<Option<(Option<i64>, usize)>, ParseError> {
        let Some((digits, next)) = self.line(input, from, too_long)? else { return Ok(None) };
        let number = std::str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
        Ok(Some((number, next)))
    }

    /// The line at `from` without its end, and where the next one begins.
    fn line<'a>(
        &mut self,
        input: &'a [u8],
        from: usize,
        too_long: &str,
    ) -> Result<Option<(&'a [u8], usize)>, ParseError> {
        let rest = input.get(from..).unwrap_or_default();
        let Some(newline) = rest.iter().skip(self.searched).position(|b| *b == b'\n') else {
            self.searched = rest.len();
            return if rest.len() > INLINE_BYTES_MAX { bad(too_long) } else { Ok(None) };
        };
        let newline = self.searched + newline;
        self.searched = 0;
        let end = if newline > 0 && rest[newline - 1] == b'\r' { newline - 1 } else { newline };
        Ok(Some((&rest[..end], from + newline + 1)))
    }

    fn inline(&mut self, input: &mut BytesMut) -> Result<Option<Args>, ParseError> {
        let Some((text, next)) = self.line(input, 0, "too big inline request")? else { return Ok(None) };
        let args = split_words(text)?;
        input.advance(next);
        Ok(Some(args))
    }
}

/// Words as redis-cli writes them: blanks part them; "..." with escapes and '...' keep blanks.
fn split_words(text: &[u8]) -> Result<Args, ParseError> {
    let mut args = Args::new();
    let mut rest = text;
    loop {
        while let Some(b) = rest.first().filter(|b| b.is_ascii_whitespace() || **b == 0) {
            let _ = b;
            rest = &rest[1..];
        }
        if rest.is_empty() {
            return Ok(args);
        }
        let (word, after) = take_word(rest)?;
        args.push(word.into());
        rest = after;
    }
}

fn take_word(text: &[u8]) -> Result<(Vec<u8>, &[u8]), ParseError> {
    let mut word = Vec::new();
    let mut at = 0;
    while let Some(&b) = text.get(at) {
        match b {
            b'"' | b'\'' => {
                at = quoted(text, at + 1, b, &mut word)?;
                if text.get(at).is_some_and(|next| !next.is_ascii_whitespace()) {
                    return bad("unbalanced quotes in request");
                }
            }
            b if b.is_ascii_whitespace() => break,
            b => {
                word.push(b);
                at += 1;
            }
        }
    }
    Ok((word, &text[at..]))
}

/// Reads up to the closing quote; answers where the text goes on.
fn quoted(text: &[u8], mut at: usize, quote: u8, word: &mut Vec<u8>) -> Result<usize, ParseError> {
    while let Some(&b) = text.get(at) {
        at += 1;
        if b == quote {
            return Ok(at);
        }
        if b != b'\\' {
            word.push(b);
            continue;
        }
        match (quote, text.get(at)) {
            (b'\'', Some(b'\'')) => {
                word.push(b'\'');
                at += 1;
            }
            (b'\'', _) => word.push(b'\\'),
            (_, Some(b'x')) if hex(text, at + 1).is_some() => {
                word.extend(hex(text, at + 1));
                at += 3;
            }
            (_, Some(&escaped)) => {
                word.push(match escaped {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'b' => 8,
                    b'a' => 7,
                    other => other,
                });
                at += 1;
            }
            (_, None) => break,
        }
    }
    bad("unbalanced quotes in request")
}

fn hex(text: &[u8], at: usize) -> Option<u8> {
    let digits = std::str::from_utf8(text.get(at..at + 2)?).ok()?;
    u8::from_str_radix(digits, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn all(bytes: &[u8]) -> Result<Vec<Args>, ParseError> {
        let mut input = BytesMut::from(bytes);
        let (mut parser, mut found) = (Parser::default(), Vec::new());
        while let Some(args) = parser.next(&mut input, Limits::KNOWN)? {
            found.push(args);
        }
        Ok(found)
    }

    fn wire(args: &[Vec<u8>]) -> Vec<u8> {
        let mut out = format!("*{}\r\n", args.len()).into_bytes();
        for arg in args {
            out.extend(format!("${}\r\n", arg.len()).bytes());
            out.extend(arg);
            out.extend(b"\r\n");
        }
        out
    }

    #[test]
    fn inline_words_and_quotes_are_split_as_redis_cli_writes_them() {
        let args = all(b"SET \"a b\\x41\\n\" 'it''s'\r\n");
        assert!(args.is_err(), "a quote must be followed by a blank");
        let args = all(b"  SET \"a b\\x41\\n\"  'it\\'s' plain\n\r\n").expect("valid");
        assert_eq!(args[0], vec![&b"SET"[..], b"a bA\n", b"it's", b"plain"]);
        assert!(args[1].is_empty());
    }

    #[test]
    fn what_is_not_the_protocol_is_refused_with_redis_texts() {
        let text = |bytes: &[u8]| all(bytes).expect_err("refused").to_string();
        assert_eq!(text(b"*abc\r\n"), "Protocol error: invalid multibulk length");
        assert_eq!(text(b"*1\r\n:3\r\n"), "Protocol error: expected '$', got ':'");
        assert_eq!(text(b"*1\r\n$-4\r\n"), "Protocol error: invalid bulk length");
        assert_eq!(text(b"GET \"a\r\n"), "Protocol error: unbalanced quotes in request");
        assert_eq!(text(b"*1\r\n$99999999999\r\n"), "Protocol error: invalid bulk length");
    }

    #[test]
    fn who_has_not_given_the_token_gets_little_room() {
        let refused = |bytes: &[u8]| {
            let mut input = BytesMut::from(bytes);
            Parser::default().next(&mut input, Limits::STRANGER).expect_err("refused").to_string()
        };
        assert_eq!(refused(b"*11\r\n"), "Protocol error: unauthenticated multibulk length");
        assert_eq!(refused(b"*2\r\n$16385\r\n"), "Protocol error: unauthenticated bulk length");
        let words = b"$16384\r\n".iter().copied().chain([b'x'; 16384]).chain(*b"\r\n");
        let five: Vec<u8> = b"*5\r\n".iter().copied().chain((0..5).flat_map(|_| words.clone())).collect();
        assert_eq!(refused(&five), "Protocol error: a command holds at most 65536 bytes");
    }

    #[test]
    fn a_command_in_many_pieces_is_looked_at_once() {
        let (mut parser, mut input) = (Parser::default(), BytesMut::new());
        for word in 0..2000 {
            let head = if word == 0 { &b"*2001\r\n"[..] } else { b"" };
            input.extend_from_slice(head);
            input.extend_from_slice(b"$1\r\na\r\n");
            assert_eq!(parser.next(&mut input, Limits::KNOWN), Ok(None));
            // It stands behind what has come: the next call does not look back.
            let array = parser.array.as_ref().expect("begun");
            assert_eq!((parser.words.len(), array.at), (word + 1, input.len()));
        }
        input.extend_from_slice(b"$1\r\na\r\n");
        assert_eq!(parser.next(&mut input, Limits::KNOWN).expect("valid").expect("whole").len(), 2001);
    }

    proptest! {
        #[test]
        fn commands_survive_any_cutting_of_the_stream(
            commands in prop::collection::vec(prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 1..6), 1..6),
            cuts in prop::collection::vec(1usize..50, 1..40),
        ) {
            let stream: Vec<u8> = commands.iter().flat_map(|c| wire(c)).collect();
            let mut input = BytesMut::new();
            let (mut parser, mut found) = (Parser::default(), Vec::<Args>::new());
            let mut rest = &stream[..];
            let mut cuts = cuts.into_iter().cycle();
            while !rest.is_empty() {
                let n = cuts.next().unwrap_or(1).min(rest.len());
                input.extend_from_slice(&rest[..n]);
                rest = &rest[n..];
                while let Some(args) = parser.next(&mut input, Limits::KNOWN).expect("valid") {
                    found.push(args);
                }
            }
            prop_assert_eq!(found, commands.iter().map(|c| c.iter().map(|a| Bytes::copy_from_slice(a)).collect::<Args>()).collect::<Vec<_>>());
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..400)) {
            let _ = all(&bytes);
        }
    }
}
