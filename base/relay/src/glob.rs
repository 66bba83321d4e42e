//! Glob patterns as in KEYS: `*`, `?`, `[a-z]`, `[^a]`, and `\` before a special byte.
//!
//! Whoever asks writes both the pattern and the keys, so matching must not take long for any of them: all
//! positions of the pattern at which the text may stand are followed at once, one bit each. A byte of text
//! costs one step a 64 elements of pattern, whatever they are.
//!
//! Source: the Shift-And algorithm (Baeza-Yates and Gonnet 1992), with `*` as a position that stays.

/// The longest pattern.
pub const PATTERN_BYTES_MAX: usize = 1024;

/// A pattern was longer than [`PATTERN_BYTES_MAX`].
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("a pattern holds at most {PATTERN_BYTES_MAX} bytes")]
pub struct PatternTooLong;

/// A pattern, ready to be matched.
#[derive(Clone, Debug)]
pub struct Glob {
    /// For each byte the elements that take it, one bit each: 256 times `words` words.
    takes: Vec<u64>,
    /// The elements that are `*`.
    stars: Vec<u64>,
    words: usize,
    elements: usize,
}

impl Glob {
    /// Reads a pattern.
    pub fn new(pattern: &[u8]) -> Result<Self, PatternTooLong> {
        if pattern.len() > PATTERN_BYTES_MAX {
            return Err(PatternTooLong);
        }
        // One position more than elements: behind the last one.
        let words = pattern.len() / 64 + 1;
        let mut glob = Self { takes: vec![0; 256 * words], stars: vec![0; words], words, elements: 0 };
        let mut rest = pattern;
        while let Some(&first) = rest.first() {
            let used = match (first, &rest[1..]) {
                (b'*', more) => {
                    let at = glob.elements;
                    glob.stars[at / 64] |= 1 << (at % 64);
                    1 + more.iter().take_while(|b| **b == b'*').count()
                }
                (b'?', _) => {
                    (0..=255).for_each(|byte| glob.take(byte));
                    1
                }
                (b'\\', [escaped, ..]) => {
                    glob.take(*escaped);
                    2
                }
                (b'[', class) => 1 + glob.class(class),
                (literal, _) => {
                    glob.take(literal);
                    1
                }
            };
            glob.elements += 1;
            rest = &rest[used.min(rest.len())..];
        }
        Ok(glob)
    }

    fn take(&mut self, byte: u8) {
        self.takes[usize::from(byte) * self.words + self.elements / 64] |= 1 << (self.elements % 64);
    }

    /// A class behind its `[`; answers how long it is, with its `]` where there is one.
    fn class(&mut self, class: &[u8]) -> usize {
        let negated = class.first() == Some(&b'^');
        let mut at = usize::from(negated);
        let mut found = [false; 256];
        while let Some(&low) = class.get(at).filter(|b| **b != b']') {
            let (from, to, used) = match (low, class.get(at + 1), class.get(at + 2)) {
                (b'\\', Some(&escaped), _) => (escaped, escaped, 2),
                (_, Some(b'-'), Some(&high)) => (low.min(high), low.max(high), 3),
                _ => (low, low, 1),
            };
            found[usize::from(from)..=usize::from(to)].fill(true);
            at += used;
        }
        (0..=255u8).filter(|byte| found[usize::from(*byte)] != negated).for_each(|byte| self.take(byte));
        at + 1
    }

    /// How long it takes to match so many bytes; one is a few instructions.
    pub fn steps(&self, bytes: usize) -> usize {
        self.words * bytes
    }

    /// True when the whole text fits.
    pub fn matches(&self, text: &[u8]) -> bool {
        let mut at = vec![0u64; self.words];
        at[0] = 1;
        self.pass_stars(&mut at);
        for byte in text {
            let takes = &self.takes[usize::from(*byte) * self.words..][..self.words];
            let (mut carry, mut any) = (0, 0);
            for (word, (takes, star)) in at.iter_mut().zip(takes.iter().zip(&self.stars)) {
                let taken = *word & takes;
                *word = taken << 1 | carry | *word & star;
                carry = taken >> 63;
                any |= *word;
            }
            if any == 0 {
                return false;
            }
            self.pass_stars(&mut at);
        }
        at[self.elements / 64] >> (self.elements % 64) & 1 == 1
    }

    /// A star also takes nothing. No two stand side by side, so one step is enough.
    fn pass_stars(&self, at: &mut [u64]) {
        let mut carry = 0;
        for (word, star) in at.iter_mut().zip(&self.stars) {
            let passed = *word & star;
            *word |= passed << 1 | carry;
            carry = passed >> 63;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn matches(pattern: &[u8], text: &[u8]) -> bool {
        Glob::new(pattern).expect("short").matches(text)
    }

    #[test]
    fn globs_match_as_in_redis() {
        for (pattern, text, want) in [
            ("*", "", true),
            ("a*c", "abbbc", true),
            ("a*c", "abbbd", false),
            ("h?llo", "hello", true),
            ("h[ae]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-b]llo", "hbllo", true),
            ("\\*", "*", true),
            ("\\*", "x", false),
            ("*a*b*", "xxaxxb", true),
            ("a**b", "ab", true),
            ("[abc", "a", true),
            ("a\\", "a\\", true),
            ("", "a", false),
            ("", "", true),
        ] {
            assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), want, "{pattern} on {text}");
        }
    }

    #[test]
    fn a_long_pattern_is_refused_and_the_worst_short_one_takes_no_longer_than_others() {
        assert!(Glob::new(&[b'a'; 1025]).is_err());
        // With backtracking this takes longer than anybody waits.
        let worst = "a*".repeat(511) + "b";
        assert!(!matches(worst.as_bytes(), &[b'a'; 64 * 1024]));
    }

    /// The definition, for short words.
    fn plain(pattern: &[u8], text: &[u8]) -> bool {
        match (pattern, text) {
            ([], _) => text.is_empty(),
            ([b'*', rest @ ..], _) => (0..=text.len()).any(|skip| plain(rest, &text[skip..])),
            ([b'?', rest @ ..], [_, behind @ ..]) => plain(rest, behind),
            ([literal, rest @ ..], [byte, behind @ ..]) => literal == byte && plain(rest, behind),
            _ => false,
        }
    }

    proptest! {
        #[test]
        fn all_positions_at_once_find_what_trying_each_finds(
            pattern in "[ab?*]{0,9}", long in 0usize..3, text in "[ab]{0,12}",
        ) {
            // Behind a word's border the bits must be carried over.
            let head = "a".repeat(long * 60);
            let (pattern, text) = (head.clone() + &pattern, head + &text);
            prop_assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), plain(pattern.as_bytes(), text.as_bytes()));
        }
    }
}
