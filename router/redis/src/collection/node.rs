//! The nodes of a tree, and their encoding.
//!
//! ```text
//! leaf    00 | entries...        entry: key | value
//! branch  height | children...   child: lower bound of its keys | number of entries (varint) | page number u64
//! ```
//! A key, a value or a bound is a varint length followed by its bytes. The first child's bound is ignored.

use bytes::{Buf, BufMut, Bytes};
use prost::encoding::{decode_varint, encode_varint};
use std::ops::Range;

/// A node is split when it is larger than this.
pub const PAGE_BYTES: usize = 4096;
/// A branch has at least two children after a split, so no valid tree is this tall.
const HEIGHT_MAX: u8 = 48;
/// The most entries of one tree. It keeps positions far from an overflow.
const LEN_MAX: u64 = 1 << 48;

/// A key and its value. The entries of a list have empty keys.
pub type Entry = (Bytes, Bytes);

/// The new value of a key, or `None` to remove it.
pub type Change = (Bytes, Option<Bytes>);

pub enum Node {
    Leaf(Leaf),
    Branch(Branch),
}

/// Entries stay encoded, because most commands look at one of them.
#[derive(Clone, Default)]
pub struct Leaf {
    pub len: u64,
    data: Bytes,
}

pub struct Branch {
    pub height: u8,
    pub children: Vec<Child>,
}

pub struct Child {
    pub low: Bytes,
    pub len: u64,
    pub link: Link,
}

pub enum Link {
    Stored(u64),
    Changed(Box<Node>),
}

/// Appends bytes with their length.
pub fn put_sized(out: &mut Vec<u8>, bytes: &[u8]) {
    encode_varint(bytes.len() as u64, out);
    out.put_slice(bytes);
}

/// Removes what `put_sized` has appended from the front of `input`.
pub fn take_sized<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(decode_varint(input).ok()?).ok()?;
    input.split_off(..len)
}

/// An entry of a leaf, and where it is in the leaf's data.
pub struct Slot<'a> {
    pub key: &'a [u8],
    pub value: &'a [u8],
    span: Range<usize>,
}

impl Leaf {
    pub fn slots(&self) -> impl Iterator<Item = Slot<'_>> {
        let mut rest = &self.data[..];
        std::iter::from_fn(move || {
            let start = self.data.len() - rest.len();
            let (key, value) = (take_sized(&mut rest)?, take_sized(&mut rest)?);
            Some(Slot { key, value, span: start..self.data.len() - rest.len() })
        })
    }

    pub fn entry(&self, slot: &Slot<'_>) -> Entry {
        (self.data.slice_ref(slot.key), self.data.slice_ref(slot.value))
    }

    fn offset(&self, position: u64) -> usize {
        let slot = (position < self.len).then(|| self.slots().nth(position as usize)).flatten();
        slot.map_or(self.data.len(), |slot| slot.span.start)
    }

    /// Replaces a range of positions by entries with these values and empty keys.
    pub fn splice(&mut self, range: Range<u64>, values: &[Bytes]) {
        let (start, end) = (self.offset(range.start), self.offset(range.end));
        let added: usize = values.iter().map(|value| value.len() + 4).sum();
        let mut data = Vec::with_capacity(self.data.len() - (end - start) + added);
        data.put_slice(&self.data[..start]);
        for value in values {
            put_sized(&mut data, &[]);
            put_sized(&mut data, value);
        }
        data.put_slice(&self.data[end..]);
        *self = Self { len: self.len - (range.end - range.start) + values.len() as u64, data: data.into() };
    }

    /// Applies changes, which are sorted by key and name no key twice.
    pub fn merge(&mut self, changes: &[Change]) {
        let (mut data, mut len, mut copied) = (Vec::with_capacity(self.data.len() + 64), self.len, 0);
        let mut slots = self.slots().peekable();
        for (key, value) in changes {
            while slots.next_if(|slot| slot.key < &key[..]).is_some() {}
            let at = slots.peek().map_or(self.data.len(), |slot| slot.span.start);
            data.put_slice(&self.data[copied..at]);
            copied = at;
            if let Some(replaced) = slots.next_if(|slot| slot.key == &key[..]) {
                (copied, len) = (replaced.span.end, len - 1);
            }
            if let Some(value) = value {
                put_sized(&mut data, key);
                put_sized(&mut data, value);
                len += 1;
            }
        }
        drop(slots);
        data.put_slice(&self.data[copied..]);
        *self = Self { len, data: data.into() };
    }

    /// Cuts the leaf into pieces of similar size. An entry that is larger than a page gets a piece of its own.
    fn split(&self) -> Vec<(Bytes, Node)> {
        let target = self.data.len().div_ceil(self.data.len().div_ceil(PAGE_BYTES));
        let piece = |span: Range<usize>, len: u64| Node::Leaf(Self { len, data: self.data.slice(span) });
        let (mut pieces, mut low, mut start, mut len, mut last) = (Vec::new(), Bytes::new(), 0, 0, &[][..]);
        for slot in self.slots() {
            if len > 0 && (slot.span.start - start >= target || slot.span.end - start >= PAGE_BYTES) {
                // The shortest bound that separates the two pieces keeps long members out of the branches.
                let common = last.iter().zip(slot.key).take_while(|(a, b)| a == b).count();
                let next_low = Bytes::copy_from_slice(&slot.key[..slot.key.len().min(common + 1)]);
                pieces.push((std::mem::replace(&mut low, next_low), piece(start..slot.span.start, len)));
                (start, len) = (slot.span.start, 0);
            }
            (len, last) = (len + 1, slot.key);
        }
        pieces.push((low, piece(start..self.data.len(), len)));
        pieces
    }
}

impl Branch {
    /// Returns the index of the child whose range has this key.
    pub fn child_for(&self, key: &[u8]) -> usize {
        self.children.get(1..).unwrap_or_default().partition_point(|child| &child.low[..] <= key)
    }

    fn split(self, count: usize) -> Vec<(Bytes, Node)> {
        let (total, mut children) = (self.children.len(), self.children.into_iter());
        let count = count.min(total / 2).max(1);
        let piece = |index: usize| {
            let len = total * (index + 1) / count - total * index / count;
            let children: Vec<Child> = children.by_ref().take(len).collect();
            let low = children.first().map(|first| first.low.clone()).unwrap_or_default();
            (low, Node::Branch(Self { height: self.height, children }))
        };
        (0..count).map(piece).collect()
    }
}

impl Default for Node {
    fn default() -> Self {
        Self::Leaf(Leaf::default())
    }
}

impl Node {
    pub fn len(&self) -> u64 {
        match self {
            Self::Leaf(leaf) => leaf.len,
            Self::Branch(branch) => branch.children.iter().map(|child| child.len).sum(),
        }
    }

    pub fn height(&self) -> u8 {
        match self {
            Self::Leaf(_) => 0,
            Self::Branch(branch) => branch.height,
        }
    }

    /// Returns the approximate size of the encoded node.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Leaf(leaf) => leaf.data.len(),
            Self::Branch(branch) => branch.children.iter().map(|child| child.low.len() + 11).sum(),
        }
    }

    /// Returns true if the node is too large for the root of a tree, and one more level would make the root smaller.
    pub fn is_overfull(&self, bytes_max: usize) -> bool {
        self.bytes() > bytes_max && !matches!(self, Self::Branch(branch) if branch.children.len() < 4)
    }

    /// Returns pieces that fit into pages, each with a lower bound of its keys. The first bound is meaningless.
    pub fn split(self) -> Vec<(Bytes, Node)> {
        let bytes = self.bytes();
        match self {
            Self::Leaf(leaf) if bytes > PAGE_BYTES => leaf.split(),
            Self::Branch(branch) if bytes > PAGE_BYTES => branch.split(bytes.div_ceil(PAGE_BYTES)),
            node => vec![(Bytes::new(), node)],
        }
    }

    /// All children must be stored.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.bytes() + 32);
        out.put_u8(self.height());
        match self {
            Self::Leaf(leaf) => out.put_slice(&leaf.data),
            Self::Branch(branch) => {
                for (index, child) in branch.children.iter().enumerate() {
                    let Link::Stored(number) = child.link else {
                        unreachable!("a tree stores children first")
                    };
                    put_sized(&mut out, if index == 0 { &[] } else { &child.low });
                    encode_varint(child.len, &mut out);
                    out.put_u64(number);
                }
            }
        }
        out.into()
    }

    /// Returns `None` if the bytes are corrupt.
    pub fn decode(page: &Bytes) -> Option<Self> {
        let (&height, mut rest) = page.split_first()?;
        if height == 0 {
            let mut leaf = Leaf { len: 0, data: page.slice(1..) };
            let (len, end) = leaf.slots().fold((0, 0), |(len, _), slot| (len + 1, slot.span.end));
            leaf.len = len;
            return (end == rest.len()).then_some(Self::Leaf(leaf));
        }
        let (mut children, mut total) = (Vec::with_capacity(rest.len() / 10), 0);
        while !rest.is_empty() {
            let low = page.slice_ref(take_sized(&mut rest)?);
            let len = decode_varint(&mut rest).ok().filter(|len| (1..=LEN_MAX - total).contains(len))?;
            total += len;
            children.push(Child { low, len, link: Link::Stored(rest.try_get_u64().ok()?) });
        }
        (height <= HEIGHT_MAX && !children.is_empty()).then_some(Self::Branch(Branch { height, children }))
    }
}
