//! A HyperLogLog with Redis's hash function, estimator and string format.
//!
//! ```text
//! header   "HYLL" | encoding (0 dense, 1 sparse) | 3 unused bytes | cached estimate u64 LE, stale if its top bit is set
//! dense    16,384 registers of 6 bits, starting at the least significant bit of each byte
//! sparse   00nnnnnn            n + 1 registers are zero
//!          01nnnnnn nnnnnnnn   n + 1 registers are zero
//!          1vvvvvnn            n + 1 registers hold v + 1
//! ```
//! The estimator is from Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog sketches" (2017).

use crate::Failure;

const INDEX_BITS: u32 = 14;
const REGISTERS: usize = 1 << INDEX_BITS;
/// The bits of a hash that remain after the register's index.
const RANK_BITS: usize = 64 - INDEX_BITS as usize;
const MAGIC: &[u8] = b"HYLL";
const HEADER_BYTES: usize = 16;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const DENSE_BYTES: usize = REGISTERS * 6 / 8;
/// Redis's default of `hll-sparse-max-bytes`, which includes the header.
const SPARSE_BYTES_MAX: usize = 3000;
const SPARSE_RANK_MAX: u8 = 32;

/// The registers of a HyperLogLog.
pub struct Sketch {
    registers: Vec<u8>,
    /// A dense sketch never becomes sparse again.
    is_dense: bool,
}

impl Sketch {
    pub fn empty() -> Self {
        Self { registers: vec![0; REGISTERS], is_dense: false }
    }

    pub fn decode(string: &[u8]) -> Result<Self, Failure> {
        let parts = string.split_at_checked(HEADER_BYTES).filter(|(header, _)| header.starts_with(MAGIC));
        match parts.map(|(header, body)| (header[MAGIC.len()], body)) {
            Some((DENSE, body)) if body.len() == DENSE_BYTES => {
                let mut registers = Vec::with_capacity(REGISTERS);
                for &[a, b, c] in body.as_chunks::<3>().0 {
                    registers.extend_from_slice(&[
                        a & 63,
                        (a >> 6 | b << 2) & 63,
                        (b >> 4 | c << 4) & 63,
                        c >> 2,
                    ]);
                }
                Ok(Self { registers, is_dense: true })
            }
            Some((SPARSE, body)) => match decode_sparse(body) {
                Some(registers) => Ok(Self { registers, is_dense: false }),
                None => Err(Failure::new("INVALIDOBJ Corrupted HLL object detected")),
            },
            _ => Err(Failure::new("WRONGTYPE Key is not a valid HyperLogLog string value.")),
        }
    }

    /// Returns the string, with its cached estimate marked as stale.
    pub fn encode(&self) -> Vec<u8> {
        let header = |encoding: u8| [MAGIC, &[encoding, 0, 0, 0], &(1u64 << 63).to_le_bytes()].concat();
        if !self.is_dense
            && let Some(sparse) = self.append_sparse(header(SPARSE))
        {
            return sparse;
        }
        let mut dense = header(DENSE);
        for &[a, b, c, d] in self.registers.as_chunks::<4>().0 {
            dense.extend_from_slice(&[a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2]);
        }
        dense
    }

    /// Returns `None` if the registers do not fit the sparse encoding.
    fn append_sparse(&self, mut string: Vec<u8>) -> Option<Vec<u8>> {
        for run in self.registers.chunk_by(|a, b| a == b) {
            match (run[0], run.len() - 1) {
                (0, more @ 0..64) => string.push(more as u8),
                (0, more) => string.extend_from_slice(&(0x4000 | more as u16).to_be_bytes()),
                (rank @ 1..=SPARSE_RANK_MAX, _) => {
                    string.extend(run.chunks(4).map(|part| 0x80 | (rank - 1) << 2 | (part.len() as u8 - 1)));
                }
                _ => return None,
            }
        }
        (string.len() <= SPARSE_BYTES_MAX).then_some(string)
    }

    /// Adds an element, and returns true if a register changed.
    pub fn add(&mut self, element: &[u8]) -> bool {
        let hash = murmur_hash_64a(element);
        let register = &mut self.registers[hash as usize % REGISTERS];
        let rank = (hash >> INDEX_BITS | 1 << RANK_BITS).trailing_zeros() as u8 + 1;
        let is_higher = rank > *register;
        *register = rank.max(*register);
        is_higher
    }

    pub fn merge(&mut self, other: &Self) {
        self.is_dense |= other.is_dense;
        self.registers.iter_mut().zip(&other.registers).for_each(|(own, other)| *own = (*own).max(*other));
    }

    /// Estimates the number of distinct elements.
    pub fn estimate(&self) -> i64 {
        let mut histogram = [0u32; 64];
        self.registers.iter().for_each(|rank| histogram[usize::from(*rank)] += 1);
        let (m, count) = (REGISTERS as f64, |rank: usize| f64::from(histogram[rank]));
        let saturated = m * tau((m - count(RANK_BITS + 1)) / m);
        let sum = (1..=RANK_BITS).rev().fold(saturated, |sum, rank| (sum + count(rank)) * 0.5);
        let alpha = 0.5 * std::f64::consts::LOG2_E;
        (alpha * m * m / (sum + m * sigma(count(0) / m))).round() as i64
    }
}

fn decode_sparse(mut body: &[u8]) -> Option<Vec<u8>> {
    let mut registers = Vec::with_capacity(REGISTERS);
    while let Some(&code) = body.split_off_first() {
        let (rank, more) = match code {
            0x00..=0x3f => (0, usize::from(code)),
            0x40..=0x7f => (0, usize::from(code & 0x3f) << 8 | usize::from(*body.split_off_first()?)),
            _ => ((code >> 2 & 0x1f) + 1, usize::from(code & 3)),
        };
        let len = Some(registers.len() + more + 1).filter(|len| *len <= REGISTERS)?;
        registers.resize(len, rank);
    }
    (registers.len() == REGISTERS).then_some(registers)
}

/// The paper's correction for registers that are zero: `x + sum of x^(2^k) * 2^(k-1)` for k from 1.
fn sigma(x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let (mut sum, mut power, mut weight) = (x, x * x, 1.0);
    while sum + power * weight != sum {
        (sum, power, weight) = (sum + power * weight, power * power, weight * 2.0);
    }
    sum
}

/// The paper's correction for saturated registers: `(1 - x - sum of (1 - x^(2^-k))^2 * 2^-k) / 3` for k from 1.
fn tau(x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let (mut sum, mut root, mut weight) = (1.0 - x, x.sqrt(), 0.5);
    while sum - (1.0 - root).powi(2) * weight != sum {
        (sum, root, weight) = (sum - (1.0 - root).powi(2) * weight, root.sqrt(), weight * 0.5);
    }
    sum / 3.0
}

/// Austin Appleby's MurmurHash64A, with the seed that Redis uses.
fn murmur_hash_64a(bytes: &[u8]) -> u64 {
    const SEED: u64 = 0xadc8_3b19;
    const FACTOR: u64 = 0xc6a4_a793_5bd1_e995;
    let mix = |n: u64| n ^ n >> 47;
    let (words, tail) = bytes.as_chunks::<8>();
    let mut hash = SEED ^ (bytes.len() as u64).wrapping_mul(FACTOR);
    for word in words {
        let word = mix(u64::from_le_bytes(*word).wrapping_mul(FACTOR)).wrapping_mul(FACTOR);
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    if !tail.is_empty() {
        let word = tail.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte));
        hash = (hash ^ word).wrapping_mul(FACTOR);
    }
    mix(mix(hash).wrapping_mul(FACTOR))
}
