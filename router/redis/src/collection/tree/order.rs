//! Finds a range of positions in the common order of several trees, and reads only the pages near it.
//!
//! Each subtree is a block with known bounds and a known length. The blocks that must lie before or after the range are dropped,
//! and the tallest of the others are replaced by their children, until only leaves remain.

use super::{ENTRY_BYTES, Walk};
use crate::collection::node::{Branch, Entry, Node};
use std::ops::Range;

/// An upper bound of keys. `Above` follows all keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum High<'a> {
    Key(&'a [u8]),
    Above,
}

#[derive(Clone, Copy)]
enum Place<'a> {
    Root(&'a Node),
    Child(&'a Branch, usize),
}

/// A subtree whose keys are from `low` up to, but not including, `high`.
struct Block<'a> {
    low: &'a [u8],
    high: High<'a>,
    len: u64,
    height: u8,
    place: Place<'a>,
}

/// Returns the last of some blocks before which there are at most `len` entries.
fn last_within<'a, 'b>(blocks: impl Iterator<Item = &'b Block<'a>>, len: u64) -> Option<&'b Block<'a>> {
    let mut before = 0;
    let is_within = |block: &&Block<'_>| {
        before += block.len;
        before - block.len <= len
    };
    blocks.take_while(is_within).last()
}

/// Drops the blocks that cannot overlap the range, and shifts the range to the positions among the others.
fn narrow(blocks: &mut Vec<Block<'_>>, range: &mut Range<u64>) {
    let after = blocks.iter().map(|block| block.len).sum::<u64>().saturating_sub(range.end);
    blocks.sort_by_key(|block| block.high);
    let high = last_within(blocks.iter().rev(), after).map_or(High::Above, |block| block.high);
    blocks.sort_by_key(|block| block.low);
    let low = High::Key(last_within(blocks.iter(), range.start).map_or(&[][..], |block| block.low));
    let skipped: u64 = blocks.iter().filter(|block| block.high <= low).map(|block| block.len).sum();
    blocks.retain(|block| block.high > low && High::Key(block.low) < high);
    *range = range.start.saturating_sub(skipped)..range.end.saturating_sub(skipped);
}

impl<'a> Walk<'a> {
    fn node_at(&mut self, place: Place<'a>) -> Option<&'a Node> {
        match place {
            Place::Root(node) => Some(node),
            Place::Child(branch, index) => self.child(branch, index),
        }
    }

    fn add_children(&mut self, parent: &Block<'a>, out: &mut Vec<Block<'a>>) {
        let Some(Node::Branch(branch)) = self.node_at(parent.place) else { return };
        out.extend(branch.children.iter().enumerate().map(|(index, child)| Block {
            low: if index == 0 { parent.low } else { &child.low },
            high: branch.children.get(index + 1).map_or(parent.high, |next| High::Key(&next.low)),
            len: child.len,
            height: branch.height - 1,
            place: Place::Child(branch, index),
        }));
    }

    pub(super) fn ordered_range(&mut self, roots: &'a [Node], mut range: Range<u64>) -> Vec<Entry> {
        let block = |root: &'a Node| Block {
            low: &[],
            high: High::Above,
            len: root.len(),
            height: root.height(),
            place: Place::Root(root),
        };
        let mut blocks: Vec<Block<'a>> = roots.iter().map(block).collect();
        while let Some(height @ 1..) = blocks.iter().map(|block| block.height).max() {
            let tallest: Vec<_> = blocks.extract_if(.., |block| block.height == height).collect();
            tallest.iter().for_each(|parent| self.add_children(parent, &mut blocks));
            if !self.missing.is_empty() {
                return Vec::new();
            }
            narrow(&mut blocks, &mut range);
        }
        let mut slots = Vec::new();
        for block in blocks {
            if let Some(Node::Leaf(leaf)) = self.node_at(block.place) {
                slots.extend(leaf.slots().map(|slot| (leaf, slot)));
            }
        }
        if !self.missing.is_empty() {
            return Vec::new();
        }
        slots.sort_by_key(|(_, slot)| slot.key);
        let wanted = slots.iter().take(range.end as usize).skip(range.start as usize);
        let entries: Vec<Entry> = wanted.map(|(leaf, slot)| leaf.entry(slot)).collect();
        self.bytes += entries.iter().map(|(key, value)| key.len() + value.len() + ENTRY_BYTES).sum::<usize>();
        entries
    }
}
