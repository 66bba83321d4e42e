//! The keys of a memtable in their order: a B-tree of two levels. A million keys have some 10,000 leaves.
//!
//! ## Invariants
//! - No leaf is empty, and the keys ascend through all of them.
//! - `firsts[n]` is the first key of `leaves[n + 1]`.

use super::arena::{Arena, KeyAt};

/// An insert moves half a leaf, and a split half of the list of leaves.
const LEAF_LEN_MAX: usize = 128;

#[derive(Clone, Copy)]
struct Slot {
    /// The key's first 16 bytes, so that most compares need no look into other memory.
    head: [u64; 2],
    at: KeyAt,
}

/// Orders as the bytes do, as far as it goes: short keys end in zeros.
fn head(key: &[u8]) -> [u64; 2] {
    let mut bytes = [0; 16];
    let len = key.len().min(16);
    bytes[..len].copy_from_slice(&key[..len]);
    let number = u128::from_be_bytes(bytes);
    [(number >> 64) as u64, number as u64]
}

#[derive(Default)]
pub(super) struct Order {
    firsts: Vec<Slot>,
    leaves: Vec<Vec<Slot>>,
}

impl Order {
    /// The leaf, and the place in it, behind the last key that is below `key`.
    fn find(&self, arena: &Arena, key: &[u8]) -> (usize, usize) {
        let head = head(key);
        let is_below = |slot: &Slot| slot.head.cmp(&head).then_with(|| arena.key(slot.at).cmp(key)).is_lt();
        let nth = self.firsts.partition_point(is_below);
        (nth, self.leaves.get(nth).map_or(0, |leaf| leaf.partition_point(is_below)))
    }

    /// A key that it does not have.
    pub(super) fn insert(&mut self, arena: &Arena, at: KeyAt) {
        let key = arena.key(at);
        let ((nth, place), slot) = (self.find(arena, key), Slot { head: head(key), at });
        let Some(leaf) = self.leaves.get_mut(nth) else { return self.leaves.push(vec![slot]) };
        leaf.insert(place, slot);
        if leaf.len() == LEAF_LEN_MAX {
            let mut upper = Vec::with_capacity(LEAF_LEN_MAX);
            upper.extend(leaf.drain(LEAF_LEN_MAX / 2..));
            self.firsts.insert(nth, upper[0]);
            self.leaves.insert(nth + 1, upper);
        }
    }

    /// The keys at or above `key`, upwards.
    pub(super) fn at_or_above(&self, arena: &Arena, key: &[u8]) -> impl Iterator<Item = KeyAt> + use<'_> {
        let (nth, place) = self.find(arena, key);
        self.leaves[nth..].iter().flatten().skip(place).map(|slot| slot.at)
    }

    /// The keys below `key`, downwards; without one all.
    pub(super) fn below(&self, arena: &Arena, key: Option<&[u8]>) -> impl Iterator<Item = KeyAt> + use<'_> {
        let (nth, place) = key.map_or((self.leaves.len(), 0), |key| self.find(arena, key));
        let part = self.leaves.get(nth).map_or(&[][..], |leaf| &leaf[..place]);
        self.leaves[..nth].iter().flatten().chain(part).rev().map(|slot| slot.at)
    }

    /// Panics unless the invariants hold.
    #[cfg(test)]
    pub(super) fn check(&self, arena: &Arena) {
        let key = |slot: &Slot| arena.key(slot.at);
        assert!(self.leaves.iter().flatten().map(key).is_sorted_by(|a, b| a < b));
        assert!(self.leaves.iter().map(|leaf| key(&leaf[0])).skip(1).eq(self.firsts.iter().map(key)));
    }
}
