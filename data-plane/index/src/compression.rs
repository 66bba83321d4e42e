//! zstd helpers that the index shares with the engine: bounded decompression, and sampling a file to see whether it compresses.

use parking_lot::Mutex;
use zstd::zstd_safe::{self, DCtx, DDict};

/// A file is rewritten only if a sample of it shrinks by at least this share.
pub const SAVING_MIN: f64 = 0.2;

const SAMPLE_SPANS: u64 = 16;
const SAMPLE_SPAN_BYTES: u64 = 4 << 10;

/// Creating a context costs more than decompressing a block, so a few are kept. Each takes about 100 KiB.
static CONTEXTS: Mutex<Vec<DCtx<'static>>> = Mutex::new(Vec::new());
const CONTEXTS_MAX: usize = 16;

/// The dictionary that a frame was compressed with.
#[derive(Clone, Copy)]
pub enum Dictionary<'a> {
    /// Its bytes; empty if the frame has no dictionary.
    Bytes(&'a [u8]),
    /// A dictionary that was parsed in advance.
    Prepared(&'a DDict<'static>),
}

/// Decompresses a frame that must hold exactly `len` bytes. The output never grows beyond `len`.
pub fn decompress(frame: &[u8], len: usize, dictionary: Dictionary<'_>) -> Result<Vec<u8>, &'static str> {
    const WRONG_LENGTH: &str = "the compressed data has an unexpected length";
    if zstd_safe::get_frame_content_size(frame).ok().flatten() != Some(len as u64) {
        return Err(WRONG_LENGTH);
    }
    let kept = CONTEXTS.lock().pop();
    let mut context = kept.unwrap_or_else(DCtx::create);
    let mut plain = Vec::with_capacity(len);
    let result = match dictionary {
        Dictionary::Bytes(bytes) => context.decompress_using_dict(&mut plain, frame, bytes),
        Dictionary::Prepared(prepared) => context.decompress_using_ddict(&mut plain, frame, prepared),
    };
    if result.map_err(zstd_safe::get_error_name)? != len {
        return Err(WRONG_LENGTH);
    }
    let mut contexts = CONTEXTS.lock();
    if contexts.len() < CONTEXTS_MAX {
        contexts.push(context);
    }
    Ok(plain)
}

/// True if a sample of a file shrinks by [`SAVING_MIN`]. `read` takes an offset and a length, and is asked for at most 64 KiB in
/// total, from evenly spaced places.
pub fn file_compresses<B: AsRef<[u8]>, E>(
    file_len: u64,
    mut read: impl FnMut(u64, usize) -> Result<B, E>,
) -> Result<bool, E> {
    let stride = file_len / SAMPLE_SPANS;
    let mut sample = Vec::new();
    for nth in 0..SAMPLE_SPANS {
        sample.extend_from_slice(read(nth * stride, stride.min(SAMPLE_SPAN_BYTES) as usize)?.as_ref());
    }
    let shrinks = |frame: Vec<u8>| (frame.len() as f64) < sample.len() as f64 * (1.0 - SAVING_MIN);
    Ok(zstd::bulk::compress(&sample, 1).is_ok_and(shrinks))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{Rng, SeedableRng};

    #[test]
    fn a_frame_of_another_length_or_with_flipped_bits_never_exceeds_its_bound() {
        let plain = b"a line of text, and a line of text".repeat(20);
        let frame = zstd::bulk::compress(&plain, 3).expect("compresses");
        let none = Dictionary::Bytes(&[]);
        assert_eq!(decompress(&frame, plain.len(), none).as_ref(), Ok(&plain));
        for len in [0, plain.len() - 1, plain.len() + 1, usize::MAX] {
            assert!(decompress(&frame, len, none).is_err(), "{len}");
        }
        assert!(decompress(&frame.repeat(2), plain.len(), none).is_err());
        for bit in 0..frame.len() * 8 {
            let mut bad = frame.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(decompress(&bad, plain.len(), none).ok().is_none_or(|bytes| bytes.len() == plain.len()));
        }
    }

    #[test]
    fn random_bytes_do_not_compress_however_short_the_file_is() {
        let compresses = |file: &[u8]| {
            file_compresses(file.len() as u64, |at, len| file.get(at as usize..at as usize + len).ok_or(at))
        };
        let mut random = vec![0; 200_000];
        rand::rngs::StdRng::seed_from_u64(1).fill_bytes(&mut random);
        for len in [0, 15, 5_000, 200_000] {
            assert_eq!(compresses(&random[..len]), Ok(false), "{len}");
        }
        assert_eq!(compresses(&b"some text ".repeat(1000)), Ok(true));
    }
}
