//! The keys of a memtable with their versions, one behind the other in large blocks. In memory only.
//!
//! ```text
//! key       newest version u64 | length u64 | bytes
//! version   jump u64 | span u64 | number u64 | older version u64 | length u64 | bytes      for a length: TOMBSTONE, or LARGE + which
//! ```
//! `jump` is the version that is `span` older. With it an old reader finds its own among n in O(log n) steps, while writers wait
//! (Myers, "An applicative random-access stack", 1983).

use bytes::Bytes;

use super::packed::Value;

/// Four of the longest keys: little is lost at the end of a block.
const BLOCK_BYTES: usize = 260 << 10;
const WORD_BYTES: usize = 8;
const NO_VERSION: u64 = u64::MAX;
const TOMBSTONE: u64 = u64::MAX;
const LARGE: u64 = 1 << 32;
/// What a large value takes beside its bytes.
const LARGE_OVERHEAD_BYTES: usize = 96;

/// Where a key lies.
#[derive(Clone, Copy)]
pub(super) struct KeyAt(u64);

#[derive(Default)]
pub(super) struct Arena {
    blocks: Vec<Vec<u8>>,
    large: Vec<Bytes>,
    used_bytes: usize,
}

impl Arena {
    pub(super) fn used_bytes(&self) -> usize {
        self.used_bytes
    }

    /// It has no version yet.
    pub(super) fn add_key(&mut self, key: &[u8]) -> KeyAt {
        KeyAt(self.append([NO_VERSION, key.len() as u64], key))
    }

    /// No version of the key has a higher number.
    pub(super) fn add_version(&mut self, key: KeyAt, number: u64, value: Value<'_>) {
        let (len, bytes) = match value {
            Value::Tombstone => (TOMBSTONE, &[][..]),
            Value::Small(bytes) => (bytes.len() as u64, bytes),
            Value::Large(bytes) => {
                self.used_bytes += bytes.len() + LARGE_OVERHEAD_BYTES;
                self.large.push(bytes.clone());
                (LARGE + self.large.len() as u64 - 1, &[][..])
            }
        };
        let ([older], _) = self.read(key.0);
        let [jump, span] = self.long_jump(older).unwrap_or([older, 1]);
        let newest = self.append([jump, span, number, older, len], bytes);
        let (block, offset) = split(key.0);
        self.blocks[block][offset..][..WORD_BYTES].copy_from_slice(&newest.to_ne_bytes());
    }

    pub(super) fn key(&self, key: KeyAt) -> &[u8] {
        let ([_, len], rest) = self.read(key.0);
        &rest[..len as usize]
    }

    /// The last that was added with a number up to `reader`, and that number.
    pub(super) fn version(&self, key: KeyAt, reader: u64) -> Option<(u64, Value<'_>)> {
        let ([mut at], _) = self.read(key.0);
        loop {
            let ([jump, _, number, older, len], rest) = self.read_version(at)?;
            if number <= reader {
                let value = match len {
                    TOMBSTONE => Value::Tombstone,
                    LARGE.. => Value::Large(&self.large[(len - LARGE) as usize]),
                    _ => Value::Small(&rest[..len as usize]),
                };
                return Some((number, value));
            }
            let is_too_young = self.read_version(jump).is_some_and(|([_, _, number], _)| number > reader);
            at = if is_too_young { jump } else { older };
        }
    }

    /// For the version behind `older`: two jumps of one span make one.
    fn long_jump(&self, older: u64) -> Option<[u64; 2]> {
        let ([jump, span], _) = self.read_version(older)?;
        let ([further, further_span], _) = self.read_version(jump)?;
        (span == further_span).then_some([further, 2 * span + 1])
    }

    fn read_version<const N: usize>(&self, at: u64) -> Option<([u64; N], &[u8])> {
        (at != NO_VERSION).then(|| self.read(at))
    }

    fn append<const N: usize>(&mut self, words: [u64; N], bytes: &[u8]) -> u64 {
        let len = N * WORD_BYTES + bytes.len();
        if self.blocks.last().is_none_or(|block| block.len() + len > BLOCK_BYTES) {
            self.used_bytes += self.blocks.last().map_or(0, |block| BLOCK_BYTES - block.len());
            self.blocks.push(Vec::with_capacity(BLOCK_BYTES));
        }
        let nth = self.blocks.len() - 1;
        let block = &mut self.blocks[nth];
        let at = (nth as u64) << 32 | block.len() as u64;
        block.extend_from_slice(words.map(u64::to_ne_bytes).as_flattened());
        block.extend_from_slice(bytes);
        self.used_bytes += len;
        at
    }

    fn read<const N: usize>(&self, at: u64) -> ([u64; N], &[u8]) {
        let (block, offset) = split(at);
        let (words, rest) = self.blocks[block][offset..].split_at(N * WORD_BYTES);
        let (words, _) = words.as_chunks();
        (std::array::from_fn(|nth| u64::from_ne_bytes(words[nth])), rest)
    }
}

/// The block, and the offset in it.
fn split(at: u64) -> (usize, usize) {
    ((at >> 32) as usize, at as u32 as usize)
}
