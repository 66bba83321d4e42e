//! Counts rows that deserve a remark in the summary, and remembers keys in bounded memory.

use std::collections::HashSet;
use undb_terminal::bytes_text::counted;

/// A set of this many hashes takes 72 MiB.
const KEYS_MAX: usize = 7_000_000;

/// The hashes of the first keys of an import.
#[derive(Debug, Default)]
pub struct SeenKeys {
    hashes: HashSet<u64>,
    is_incomplete: bool,
}

impl SeenKeys {
    /// Returns true if the key is known to have been inserted before.
    pub fn insert(&mut self, hash: u64) -> bool {
        self.insert_up_to(hash, KEYS_MAX)
    }

    fn insert_up_to(&mut self, hash: u64, keys_max: usize) -> bool {
        if self.hashes.len() < keys_max {
            return !self.hashes.insert(hash);
        }
        let is_known = self.hashes.contains(&hash);
        self.is_incomplete |= !is_known;
        is_known
    }

    /// Returns true if the key is known to have been inserted.
    pub fn contains(&self, hash: u64) -> bool {
        self.hashes.contains(&hash)
    }

    /// True if the key is certain not to have been inserted.
    pub fn lacks(&self, hash: u64) -> bool {
        !self.is_incomplete && !self.hashes.contains(&hash)
    }
}

/// A number of rows, and where the first of them is.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    pub count: u64,
    first: String,
}

impl Tally {
    pub fn add(&mut self, place: impl FnOnce() -> String) {
        if self.count == 0 {
            self.first = place();
        }
        self.count += 1;
    }

    /// For example, "2 rows `happened` (first at a.csv:3)".
    pub fn sentence(&self, noun: &str, happened: &str) -> Option<String> {
        (self.count > 0)
            .then(|| format!("{} {happened} (first at {})", counted(self.count, noun), self.first))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_set_stops_growing() {
        let mut seen = SeenKeys::default();
        assert_eq!([1, 2, 1].map(|hash| seen.insert_up_to(hash, 2)), [false, false, true]);
        assert!(seen.lacks(3));
        assert_eq!([3, 3, 2].map(|hash| seen.insert_up_to(hash, 2)), [false, false, true]);
        assert!(!seen.lacks(3));
    }
}
