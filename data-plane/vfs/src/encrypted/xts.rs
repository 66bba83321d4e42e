//! AES-256 in XTS mode (IEEE 1619) over units of 512 bytes, as dm-crypt has it, for any whole blocks of a unit.
//!
//! Not CTR: the log writes over its end marks and its torn tails, and two texts under one key stream give each other away.
//! In XTS each block of 16 bytes stands alone, so a torn write leaves blocks that are old or new, as it does without it.
//!
//! A block of zeros on the disk was never written, and reads as zeros: by them the log knows that nothing was cut off.

use aes::cipher::{BlockCipherDecrypt, BlockCipherEncrypt, KeyInit};
use aes::{Aes256, Block};

/// Bytes that are encrypted together.
pub(crate) const BLOCK: usize = 16;
const UNIT_BLOCKS: usize = 32;
const UNWRITTEN: [u8; BLOCK] = [0; BLOCK];

/// The cipher of one file.
pub(crate) struct Xts {
    blocks: Aes256,
    tweaks: Aes256,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    Encrypt,
    Decrypt,
}

impl std::fmt::Debug for Xts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Xts")
    }
}

impl Xts {
    pub fn new([blocks, tweaks]: &[[u8; 32]; 2]) -> Self {
        Self { blocks: Aes256::new(blocks.into()), tweaks: Aes256::new(tweaks.into()) }
    }

    /// Whole blocks that begin at `offset` of their file.
    pub fn encrypt(&self, bytes: &mut [u8], offset: u64) {
        self.apply(bytes, offset, Way::Encrypt);
    }

    /// The other way.
    pub fn decrypt(&self, bytes: &mut [u8], offset: u64) {
        self.apply(bytes, offset, Way::Decrypt);
    }

    fn apply(&self, bytes: &mut [u8], offset: u64, way: Way) {
        let (mut blocks, rest) = bytes.as_chunks_mut::<BLOCK>();
        assert!(rest.is_empty() && offset.is_multiple_of(BLOCK as u64), "no whole blocks at {offset}");
        let mut index = offset / BLOCK as u64;
        while !blocks.is_empty() {
            let len = blocks.len().min(UNIT_BLOCKS - index as usize % UNIT_BLOCKS);
            let (unit, behind) = blocks.split_at_mut(len);
            if way == Way::Encrypt || unit.iter().any(|block| *block != UNWRITTEN) {
                self.apply_in_unit(unit, index, way);
            }
            (blocks, index) = (behind, index + len as u64);
        }
    }

    /// All at once: the processor works on eight blocks side by side.
    fn apply_in_unit(&self, blocks: &mut [[u8; BLOCK]], index: u64, way: Way) {
        let mut tweak = self.tweak_of(index);
        let (mut tweaks, mut masked) = ([0; UNIT_BLOCKS], [Block::from(UNWRITTEN); UNIT_BLOCKS]);
        for (i, block) in blocks.iter().enumerate() {
            (tweaks[i], masked[i]) = (tweak, xor(*block, tweak).into());
            tweak = double(tweak);
        }
        match way {
            Way::Encrypt => self.blocks.encrypt_blocks(&mut masked[..blocks.len()]),
            Way::Decrypt => self.blocks.decrypt_blocks(&mut masked[..blocks.len()]),
        }
        for (i, block) in blocks.iter_mut().enumerate() {
            if way == Way::Encrypt || *block != UNWRITTEN {
                *block = xor(masked[i].into(), tweaks[i]);
            }
        }
    }

    fn tweak_of(&self, index: u64) -> u128 {
        let mut unit = Block::from(u128::from(index / UNIT_BLOCKS as u64).to_le_bytes());
        self.tweaks.encrypt_block(&mut unit);
        (0..index % UNIT_BLOCKS as u64).fold(u128::from_le_bytes(unit.into()), |tweak, _| double(tweak))
    }
}

fn xor(block: [u8; BLOCK], tweak: u128) -> [u8; BLOCK] {
    (u128::from_le_bytes(block) ^ tweak).to_le_bytes()
}

/// Times x in GF(2^128), without a branch on the secret.
fn double(tweak: u128) -> u128 {
    (tweak << 1) ^ ((tweak >> 127).wrapping_neg() & 0x87)
}

#[cfg(test)]
mod tests {
    use super::super::keys::{from_hex, to_hex};
    use super::*;

    #[test]
    fn any_blocks_of_a_unit_are_those_of_vector_10_of_the_standard() {
        let key = |hex| from_hex(hex).expect("base 16").try_into().expect("32 bytes");
        let xts = Xts::new(&[
            key("2718281828459045235360287471352662497757247093699959574966967627"),
            key("3141592653589793238462643383279502884197169399375105820974944592"),
        ]);
        let (plain, at): (Vec<u8>, u64) = ((0..512).map(|i| i as u8).collect(), 0xff * 512);
        let mut whole = plain.clone();
        xts.encrypt(&mut whole, at);
        assert_eq!(to_hex(&whole[..16]), "1c3b3a102f770386e4836c99e370cf9b");
        assert_eq!(to_hex(&whole[496..]), "c4f36ffda9fcea70b9c6e693e148c151");
        for from in (0..512).step_by(BLOCK) {
            let mut part = whole[from..].to_vec();
            xts.decrypt(&mut part, at + from as u64);
            assert_eq!(part, plain[from..]);
        }
    }
}
