//! A client's most recent request ids, packed in memory.
//!
//! A client numbers its writes consecutively and its clock advances in small steps, so the difference between two ids takes
//! two to four bytes, where an id takes sixteen. Any ids can be stored; unrelated ones take up to twenty bytes.

use std::collections::VecDeque;

/// The sequence number of a request and the time of its first attempt.
pub(super) type Stamp = (u64, u64);

const MORE: u8 = 0x80;
/// Two varints.
const STEP_BYTES_MAX: usize = 20;

/// A double-ended queue of stamps, oldest first.
#[derive(Debug, Default)]
pub(super) struct RecentIds {
    oldest: Stamp,
    newest: Stamp,
    len: usize,
    /// The difference from each stamp to the next, as two zigzag varints.
    steps: VecDeque<u8>,
}

impl RecentIds {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn heap_bytes(&self) -> u64 {
        self.steps.capacity() as u64
    }

    pub fn push_back(&mut self, stamp: Stamp) {
        match self.len {
            0 => self.oldest = stamp,
            _ => {
                let (bytes, len) = encode_step(self.newest, stamp);
                self.steps.extend(&bytes[..len]);
            }
        }
        (self.newest, self.len) = (stamp, self.len + 1);
    }

    pub fn push_front(&mut self, stamp: Stamp) {
        match self.len {
            0 => self.newest = stamp,
            _ => {
                let (bytes, len) = encode_step(stamp, self.oldest);
                bytes[..len].iter().rev().for_each(|byte| self.steps.push_front(*byte));
            }
        }
        (self.oldest, self.len) = (stamp, self.len + 1);
    }

    pub fn pop_front(&mut self) -> Option<Stamp> {
        self.len = self.len.checked_sub(1)?;
        let next = step_forward(self.oldest, &mut std::iter::from_fn(|| self.steps.pop_front()));
        Some(std::mem::replace(&mut self.oldest, next))
    }

    pub fn pop_back(&mut self) -> Option<Stamp> {
        self.len = self.len.checked_sub(1)?;
        let (ms, seq) = (self.pop_last_difference(), self.pop_last_difference());
        let previous = (self.newest.0.wrapping_sub(seq), self.newest.1.wrapping_sub(ms));
        Some(std::mem::replace(&mut self.newest, previous))
    }

    fn pop_last_difference(&mut self) -> u64 {
        let mut zigzag = u64::from(self.steps.pop_back().unwrap_or(0));
        while let Some(byte) = self.steps.back().copied().filter(|byte| byte & MORE != 0) {
            zigzag = (zigzag << 7) | u64::from(byte & !MORE);
            self.steps.pop_back();
        }
        from_zigzag(zigzag)
    }

    pub fn iter(&self) -> impl Iterator<Item = Stamp> {
        let mut bytes = self.steps.iter().copied();
        let next = move |stamp: &Stamp| Some(step_forward(*stamp, &mut bytes));
        std::iter::successors(Some(self.oldest), next).take(self.len)
    }
}

fn encode_step(from: Stamp, to: Stamp) -> ([u8; STEP_BYTES_MAX], usize) {
    let (mut bytes, mut len) = ([0; STEP_BYTES_MAX], 0);
    for difference in [to.0.wrapping_sub(from.0), to.1.wrapping_sub(from.1)] {
        let mut zigzag = (difference << 1) ^ (difference >> 63).wrapping_neg();
        while zigzag >= u64::from(MORE) {
            bytes[len] = zigzag as u8 | MORE;
            (zigzag, len) = (zigzag >> 7, len + 1);
        }
        bytes[len] = zigzag as u8;
        len += 1;
    }
    (bytes, len)
}

/// The stamp after `from`. Without bytes, the difference is zero.
fn step_forward(from: Stamp, bytes: &mut impl Iterator<Item = u8>) -> Stamp {
    let mut difference = || {
        let mut zigzag = 0;
        for (byte, shift) in bytes.by_ref().zip((0..u64::BITS).step_by(7)) {
            zigzag |= u64::from(byte & !MORE) << shift;
            if byte & MORE == 0 {
                break;
            }
        }
        from_zigzag(zigzag)
    };
    (from.0.wrapping_add(difference()), from.1.wrapping_add(difference()))
}

fn from_zigzag(zigzag: u64) -> u64 {
    (zigzag >> 1) ^ (zigzag & 1).wrapping_neg()
}
