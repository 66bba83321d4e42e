//! Records that are computed from their numbers, so that any amount can be streamed and verified in little memory.

use crate::Result;
use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use std::ops::RangeInclusive;
use undb_sdk::{Key, ScanOptions, Table};

/// Keys with another prefix belong to other loads, and are not verified.
const KEY_PREFIX: &str = "row";
const KEY_BYTES: usize = 16;
/// Values are slices of a random buffer. It is much larger than any window or dictionary of a compressor.
const NOISE_BYTES_MAX: u64 = 64 << 20;
const CHUNK_BYTES: usize = 1 << 20;
/// A round of overwrites changes one in this many records.
const OVERWRITE_DIVISOR: u64 = 4;

/// The flags with which `undb import` reads [`Records::csv`].
const CSV_FLAGS: &str = "--key k --value v --format csv --encoding binary --quote none --delimiter , --header \
                         --no-null --trim=false --quiet";

/// The two sizes of records that are measured.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum RecordSize {
    /// Values of 16 to 32 KiB
    Large,
    /// 80 bytes with the key
    Small,
}

impl RecordSize {
    pub fn value_bytes(self) -> RangeInclusive<usize> {
        match self {
            RecordSize::Large => 16 << 10..=32 << 10,
            RecordSize::Small => 64..=64,
        }
    }

    /// Returns the average size of a key and its value.
    pub fn record_bytes(self) -> u64 {
        (KEY_BYTES + self.value_bytes().start().midpoint(*self.value_bytes().end())) as u64
    }

    pub fn name(self) -> &'static str {
        match self {
            RecordSize::Large => "values of 16 to 32 KiB",
            RecordSize::Small => "80 bytes",
        }
    }
}

/// The records with the numbers below `count`.
pub struct Records {
    pub count: u64,
    /// The current round of overwrites. Round 0 writes all records.
    pub round: u64,
    value_bytes: RangeInclusive<usize>,
    noise: Bytes,
}

impl Records {
    pub fn new(count: u64, value_bytes: RangeInclusive<usize>) -> Self {
        let longest = *value_bytes.end();
        let mut noise =
            vec![0; count.saturating_mul(longest as u64).min(NOISE_BYTES_MAX) as usize + longest + 1];
        SmallRng::seed_from_u64(0).fill_bytes(&mut noise);
        for byte in &mut noise {
            if matches!(*byte, b'\n' | b'\r' | b',' | b'"' | 0) {
                *byte |= 0x80;
            }
        }
        Self { count, round: 0, value_bytes, noise: noise.into() }
    }

    pub fn key(number: u64) -> String {
        format!("{KEY_PREFIX}{number:00$}", KEY_BYTES - KEY_PREFIX.len())
    }

    /// Returns the value that a record has after the current round.
    pub fn value(&self, number: u64) -> Bytes {
        let round = (0..=self.round).rfind(|round| is_written_in(number, *round)).unwrap_or(0);
        let start = mix(!draw(number, round)) as usize % (self.noise.len() - self.value_bytes.end());
        self.noise.slice(start..start + self.value_len(number))
    }

    fn value_len(&self, number: u64) -> usize {
        let (shortest, longest) = (self.value_bytes.start(), self.value_bytes.end());
        shortest + mix(number) as usize % (longest - shortest + 1)
    }

    /// Returns the size of all keys and values. Overwrites do not change it.
    pub fn bytes(&self) -> u64 {
        (0..self.count).map(|number| (KEY_BYTES + self.value_len(number)) as u64).sum()
    }

    /// Returns the numbers of the records that the current round writes.
    pub fn written(&self) -> impl Iterator<Item = u64> {
        (0..self.count).filter(|number| is_written_in(*number, self.round))
    }

    /// Returns those records as the chunks of a CSV file.
    pub fn csv(&self) -> impl Iterator<Item = Vec<u8>> {
        self.csv_of(self.written())
    }

    /// Returns `count` different record numbers, or all if there are fewer. They are spread uniformly, and depend on the seed.
    pub fn sample(&self, count: u64, seed: u64) -> impl Iterator<Item = u64> {
        let count = count.min(self.count);
        let start = move |nth: u64| (u128::from(nth) * u128::from(self.count) / u128::from(count)) as u64;
        (0..count).map(move |nth| start(nth) + draw(nth, !seed) % (start(nth + 1) - start(nth)))
    }

    /// Returns some records with their current values as the chunks of a CSV file.
    pub fn csv_of(&self, mut numbers: impl Iterator<Item = u64>) -> impl Iterator<Item = Vec<u8>> {
        let rows = std::iter::from_fn(move || {
            let mut chunk = Vec::new();
            while chunk.len() < CHUNK_BYTES {
                let Some(number) = numbers.next() else { break };
                for part in [Self::key(number).as_bytes(), b",", &self.value(number), b"\n"] {
                    chunk.extend_from_slice(part);
                }
            }
            (!chunk.is_empty()).then_some(chunk)
        });
        std::iter::once(b"k,v\n".to_vec()).chain(rows)
    }

    /// Scans tables that together must hold each record once, and compares every value.
    pub async fn verify(&self, tables: &[Table]) -> Result<()> {
        let mut audit = Audit::new(self);
        for table in tables {
            let mut scan = table.scan(ScanOptions::all())?;
            while let Some(page) = scan.next_page().await? {
                page.iter().try_for_each(|(key, record)| audit.check(key, &record.value))?;
            }
        }
        audit.finish()
    }
}

/// Returns the arguments of `undb` that import a CSV file of records, or the standard input for `-`.
pub fn import_args<'a>(table: &'a str, file: &'a str) -> Vec<&'a str> {
    ["import", "--table", table, file].into_iter().chain(CSV_FLAGS.split_whitespace()).collect()
}

/// Compares the records of a scan with the expected ones.
struct Audit<'a> {
    records: &'a Records,
    is_seen: Vec<bool>,
}

impl<'a> Audit<'a> {
    fn new(records: &'a Records) -> Self {
        Self { records, is_seen: vec![false; records.count as usize] }
    }

    /// The record's key is the sort key if there is one, and otherwise the hash key.
    fn check(&mut self, key: &Key, value: &[u8]) -> Result<()> {
        let name = String::from_utf8_lossy(if key.sort.is_empty() { &key.hash } else { &key.sort });
        let Some(digits) = name.strip_prefix(KEY_PREFIX) else { return Ok(()) };
        let problem = match digits.parse::<u64>().ok().filter(|number| *number < self.records.count) {
            None => "was never written",
            Some(number) if std::mem::replace(&mut self.is_seen[number as usize], true) => {
                "was returned twice"
            }
            Some(number) if self.records.value(number) != value => "has a wrong value",
            Some(_) => return Ok(()),
        };
        Err(format!("the record {name} {problem}").into())
    }

    fn finish(self) -> Result<()> {
        let Some(first) = self.is_seen.iter().position(|is_seen| !is_seen) else { return Ok(()) };
        let missing = self.is_seen.iter().filter(|is_seen| !**is_seen).count();
        Err(format!("{missing} records are missing, such as {}", Records::key(first as u64)).into())
    }
}

fn is_written_in(number: u64, round: u64) -> bool {
    round == 0 || draw(number, round).is_multiple_of(OVERWRITE_DIVISOR)
}

fn draw(number: u64, round: u64) -> u64 {
    mix(mix(round) ^ number)
}

fn mix(number: u64) -> u64 {
    SmallRng::seed_from_u64(number).next_u64()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

    fn import(records: &Records, rows: &mut Rows) {
        let csv: Vec<u8> = records.csv().flatten().collect();
        for line in csv.split(|byte| *byte == b'\n').skip(1).filter(|line| !line.is_empty()) {
            rows.insert(line[..KEY_BYTES].to_vec(), line[KEY_BYTES + 1..].to_vec());
        }
    }

    fn audit<'a>(records: &Records, rows: impl IntoIterator<Item = (&'a Vec<u8>, &'a Vec<u8>)>) -> String {
        let mut audit = Audit::new(records);
        let checked = rows.into_iter().try_for_each(|(key, value)| audit.check(&Key::from((key, "")), value));
        checked.and_then(|()| audit.finish()).map_or_else(|error| error.to_string(), |()| "intact".into())
    }

    #[test]
    fn samples_have_the_same_size_and_different_records() {
        let records = Records::new(1_000, 8..=8);
        let [first, second] = [0, 1].map(|seed| records.sample(30, seed).collect::<Vec<_>>());
        assert_ne!(first, second);
        for sample in [first, second] {
            assert_eq!(sample.len(), 30);
            assert!(sample.is_sorted_by(|a, b| a < b));
            assert!(sample[0] < 34 && (966..1_000).contains(&sample[29]));
        }
        assert!(records.sample(2_000, 0).eq(0..1_000));
    }

    #[test]
    fn verification_finds_missing_repeated_and_stale_records() {
        let (mut records, mut rows) = (Records::new(400, 20..=90), Rows::new());
        import(&records, &mut rows);
        assert_eq!(
            rows.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum::<u64>(),
            records.bytes()
        );
        assert_eq!(audit(&records, &rows), "intact");
        assert_eq!(audit(&records, rows.iter().skip(2)), "2 records are missing, such as row0000000000000");
        assert!(audit(&records, rows.iter().chain(&rows)).ends_with("was returned twice"));
        for round in 1..=2 {
            records.round = round;
            assert!((70..130).contains(&records.written().count()));
            assert!(audit(&records, &rows).ends_with("has a wrong value"));
            import(&records, &mut rows);
            assert_eq!(audit(&records, &rows), "intact");
        }
        rows.insert(Records::key(400).into(), Vec::new());
        assert!(audit(&records, &rows).ends_with("was never written"));
    }
}
