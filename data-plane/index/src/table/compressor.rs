//! Compresses the data blocks of a table while it is written.
//!
//! A block of 4 KiB is too small to compress well alone, and a larger one would slow down point reads. So blocks share a
//! dictionary, which is a sample of earlier blocks and is stored as a block itself. The dictionary is replaced every few MiB,
//! because neighbouring keys have similar values and one table holds the keys of many shards.

use zstd::bulk::Compressor;

use super::format::{CompressedHead, Handle, PLAIN_BYTES_MAX};

const LEVEL: i32 = 3;
/// For data that hardly compresses. A search for matches finds little there, so this level saves almost as much in half the time.
const FAST_LEVEL: i32 = 1;
/// Data hardly compresses if its dictionary shrinks by less than one byte in this many.
const POOR_SAVING_DIVISOR: usize = 4;
/// Smaller entries are mostly pointers to values. They take little of the disk, and are read by every request.
pub(super) const LARGE_ENTRY_BYTES: usize = 64;
/// A block is stored compressed if that saves at least one byte in this many.
const SAVING_DIVISOR: usize = 8;
/// The same for [`Compress::LargeSavings`].
const LARGE_SAVING_DIVISOR: usize = 3;
/// After each block that does not compress, twice as many blocks are skipped, up to this number.
const SKIPPED_MAX: u32 = 64;
/// Compressed blocks from one dictionary to the next.
const DICTIONARY_EVERY: usize = 1024;
/// A dictionary consists of every fourth of this many compressed blocks.
const SAMPLED_BLOCKS: usize = 32;
const SAMPLE_STRIDE: usize = 4;
/// The most that one block contributes to a dictionary.
const SAMPLE_BYTES_MAX: usize = 5 << 10;

/// Which data blocks of a new table are compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Compress {
    Nothing,
    /// Blocks whose entries have [`LARGE_ENTRY_BYTES`] on average.
    LargeEntries,
    /// Of those, only blocks that shrink by a third. For ingestion, where compression costs more than all the other work.
    LargeSavings,
    Everything,
}

/// The compression state of one table.
pub(super) struct BlockCompressor {
    which: Compress,
    /// Created for the first block that is tried, and for each dictionary.
    zstd: Option<Compressor<'static>>,
    dictionary: Handle,
    sample: Vec<u8>,
    compressed_blocks: usize,
    /// Blocks that are still to be skipped, and how many the last failure skipped.
    skipping: u32,
    skipped: u32,
}

impl BlockCompressor {
    pub(super) fn new(which: Compress) -> Option<BlockCompressor> {
        (which != Compress::Nothing).then(|| BlockCompressor {
            which,
            zstd: None,
            dictionary: Handle::default(),
            sample: Vec::new(),
            compressed_blocks: 0,
            skipping: 0,
            skipped: 0,
        })
    }

    /// Returns false if a later rewrite may compress blocks that this compressor leaves as they are.
    pub(super) fn is_thorough(&self) -> bool {
        self.which != Compress::LargeSavings
    }

    /// If a new dictionary is due, gives it to `store` with its compressed form, and uses it from now on.
    pub(super) fn renew_dictionary(&mut self, store: impl FnOnce(&[u8], Option<&[u8]>) -> Handle) {
        if self.compressed_blocks % DICTIONARY_EVERY != SAMPLED_BLOCKS || self.sample.is_empty() {
            return;
        }
        // It begins like every block, with a zero, so zstd takes it for raw content that needs no parsing.
        let sample = std::mem::take(&mut self.sample);
        let frame = zstd::bulk::compress(&sample, LEVEL).ok();
        let level = frame.as_ref().map_or(LEVEL, |frame| level_for(sample.len(), frame.len()));
        let Ok(zstd) = Compressor::with_dictionary(level, &sample) else { return };
        let compressed = frame.and_then(|frame| encode(&sample, Handle::default(), &frame, SAVING_DIVISOR));
        self.dictionary = store(&sample, compressed.as_deref());
        self.zstd = Some(zstd);
    }

    /// The compressed form of a block, or `None` if the block is to be stored as it is.
    pub(super) fn compress(&mut self, block: &[u8], entries: usize) -> Option<Vec<u8>> {
        let has_small_entries = block.len() < entries * LARGE_ENTRY_BYTES;
        if (has_small_entries && self.which != Compress::Everything) || block.len() > PLAIN_BYTES_MAX {
            return None;
        }
        if self.skipping > 0 {
            self.skipping -= 1;
            return None;
        }
        if self.zstd.is_none() {
            self.zstd = Compressor::new(LEVEL).ok();
        }
        let frame = self.zstd.as_mut()?.compress(block).ok()?;
        let divisor = if self.is_thorough() { SAVING_DIVISOR } else { LARGE_SAVING_DIVISOR };
        let Some(compressed) = encode(block, self.dictionary, &frame, divisor) else {
            self.skipped = (2 * self.skipped + 1).min(SKIPPED_MAX);
            self.skipping = self.skipped - 1;
            return None;
        };
        let nth = self.compressed_blocks % DICTIONARY_EVERY;
        if nth < SAMPLED_BLOCKS && nth.is_multiple_of(SAMPLE_STRIDE) {
            self.sample.extend_from_slice(&block[..block.len().min(SAMPLE_BYTES_MAX)]);
        }
        self.compressed_blocks += 1;
        self.skipped = 0;
        Some(compressed)
    }
}

/// Chooses the level for the blocks that follow a sample, from the sample's length before and after compression.
fn level_for(plain_len: usize, compressed_len: usize) -> i32 {
    if compressed_len > plain_len - plain_len / POOR_SAVING_DIVISOR { FAST_LEVEL } else { LEVEL }
}

/// A compressed block, if it saves enough.
fn encode(plain: &[u8], dictionary: Handle, frame: &[u8], divisor: usize) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(frame.len() + 16);
    CompressedHead { plain_len: plain.len(), dictionary }.encode(&mut out);
    out.extend_from_slice(frame);
    (out.len() < plain.len() - plain.len() / divisor).then_some(out)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{Rng, SeedableRng};

    #[test]
    fn few_incompressible_blocks_are_tried_and_compression_resumes_after_them() {
        let mut compressor = BlockCompressor::new(Compress::LargeEntries).expect("enabled");
        let (mut random, mut tried) = (vec![0; 4096], 0);
        rand::rngs::StdRng::seed_from_u64(1).fill_bytes(&mut random);
        for _ in 0..1000 {
            tried += u32::from(compressor.skipping == 0);
            assert_eq!(compressor.compress(&random, 4), None);
        }
        assert!(tried < 25, "{tried} blocks were tried");
        let compressed = (0..100).filter_map(|_| compressor.compress(&[7; 4096], 4)).count();
        assert!(compressed >= 100 - SKIPPED_MAX as usize, "{compressed} blocks were compressed");
    }

    #[test]
    fn blocks_that_hardly_compress_are_still_compressed_and_read_back_with_a_dictionary() {
        use crate::compression::{Dictionary, decompress};
        let mut compressor = BlockCompressor::new(Compress::LargeEntries).expect("enabled");
        let (mut rng, mut dictionary) = (rand::rngs::StdRng::seed_from_u64(1), Vec::new());
        for _ in 0..2 * SAMPLED_BLOCKS {
            compressor.renew_dictionary(|plain, compressed| {
                assert_eq!(level_for(plain.len(), compressed.expect("it shrinks").len()), FAST_LEVEL);
                dictionary = plain.to_vec();
                Handle::default()
            });
            let mut block = vec![0; 4096];
            rng.fill_bytes(&mut block[700..]);
            let compressed = compressor.compress(&block, 4).expect("it shrinks");
            let (_, frame) = CompressedHead::decode(&compressed).expect("a header");
            assert_eq!(decompress(frame, block.len(), Dictionary::Bytes(&dictionary)), Ok(block));
        }
        assert!(!dictionary.is_empty());
        assert_eq!(level_for(4096, 2048), LEVEL);
    }

    #[test]
    fn blocks_of_small_entries_are_compressed_only_on_request() {
        let compresses =
            |which| BlockCompressor::new(which).and_then(|mut new| new.compress(&[7; 4096], 100)).is_some();
        let all = [Compress::Nothing, Compress::LargeEntries, Compress::Everything];
        assert_eq!(all.map(compresses), [false, false, true]);
    }
}
