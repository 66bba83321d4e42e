//! Random numbers that are the same with every build and on every machine, which those of `rand` do not promise.
//! Source: SplitMix64 (Steele, Lea and Flood, 2014).

use std::ops::Range;

/// Nothing here needs quotes in CSV.
const LETTERS: &[u8; 64] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-";

pub struct Dice(u64);

impl Dice {
    /// For the `nth` thing of some `purpose`, so that each can be made without those before it.
    pub fn new(seed: u64, purpose: &str, nth: u64) -> Dice {
        let base = xxhash_rust::xxh3::xxh3_64_with_seed(purpose.as_bytes(), seed);
        Dice(xxhash_rust::xxh3::xxh3_64_with_seed(&nth.to_le_bytes(), base))
    }

    fn roll(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }

    pub fn below(&mut self, end: u64) -> u64 {
        ((u128::from(self.roll()) * u128::from(end)) >> 64) as u64
    }

    pub fn within(&mut self, range: Range<u64>) -> u64 {
        range.start + self.below(range.end - range.start)
    }

    /// Above 0, and at most 1.
    pub fn fraction(&mut self) -> f64 {
        ((self.roll() >> 11) + 1) as f64 / (1u64 << 53) as f64
    }

    pub fn text(&mut self, bytes: usize) -> String {
        let mut text = String::with_capacity(bytes + 8);
        while text.len() < bytes {
            text.extend(self.roll().to_le_bytes().map(|byte| char::from(LETTERS[usize::from(byte % 64)])));
        }
        text.truncate(bytes);
        text
    }
}
