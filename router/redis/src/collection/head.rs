//! The top record of a collection.
//!
//! ```text
//! 01 | generation u64 | length u64 | registered u8 | header | root...
//! ```
//! The header and each root are a varint length followed by bytes. Only a stream and a string have a header. `registered` is 1
//! once the generation is in the collector's registry.

use super::node::{Node, PAGE_BYTES, put_sized, take_sized};
use super::tree::{Home, Tree};
use super::{KIND_LIST, KIND_PAGED_STRING, KIND_SET, KIND_STREAM};
use crate::Failure;
use crate::command::{Context, top};
use bytes::{Buf, BufMut, Bytes};
use undb_sdk::{Batch, Expiry, Mutation, PutOptions, Record};

pub(super) const VERSION: u8 = 1;

/// Returns true for the top record of a list, set, sorted set, stream or paged string.
pub fn is_collection(record: &Record) -> bool {
    undb_types::redis_kind::has_pages(record.kind)
}

/// Returns the generation and the length that a top record states.
pub(super) fn summary(record: &Record) -> Option<(u64, u64)> {
    let mut rest = record.value.strip_prefix(&[VERSION]).filter(|_| is_collection(record))?;
    Some((rest.try_get_u64().ok()?, rest.try_get_u64().ok()?))
}

/// Returns the length of a collection from its top record, which must have its value.
pub fn len_of(record: &Record) -> Option<u64> {
    summary(record).map(|(_, len)| len)
}

/// Returns true if the write that turns one top record into another adds no element to the collection. The consumer groups of a
/// stream may grow, because its workers must take entries before they can remove them.
pub fn only_drains(old: &Record, new: &Record) -> bool {
    let Some(((old_generation, old_len), (generation, len))) = summary(old).zip(summary(new)) else {
        return false;
    };
    // The header of a stream changes with each entry that is added.
    fn header(record: &Record) -> Option<&[u8]> {
        take_sized(&mut record.value.get(18..)?)
    }
    let is_same_stream =
        new.kind == KIND_STREAM && generation == old_generation && header(new) == header(old);
    len < old_len || is_same_stream || new.value == old.value
}

/// Estimates the size of a collection's pages from its top record, assuming that they are two thirds full.
pub fn estimate_bytes(record: &Record) -> u64 {
    const PAGE: u64 = PAGE_BYTES as u64 * 2 / 3;
    const CHILDREN: u64 = PAGE / 14;
    let mut rest = record.value.get(18..).unwrap_or_default();
    let roots = std::iter::from_fn(|| take_sized(&mut rest)).skip(1);
    let leaves = |root: &[u8]| match Node::decode(&record.value.slice_ref(root)) {
        Some(Node::Branch(branch)) => {
            CHILDREN.saturating_pow(u32::from(branch.height) - 1).saturating_mul(branch.children.len() as u64)
        }
        _ => 0,
    };
    roots.map(|root| leaves(root).min(1 << 40) * PAGE).sum()
}

/// Replaces whatever `to` holds by a copy of the collection of this kind at `from`. It reads and writes every page.
pub async fn copy(cx: &Context, kind: u32, from: &Bytes, to: &Bytes) -> Result<(), Failure> {
    match kind {
        KIND_LIST | KIND_SET | KIND_PAGED_STRING => copy_trees::<1>(cx, kind, from, to).await,
        _ => copy_trees::<2>(cx, kind, from, to).await,
    }
}

async fn copy_trees<const N: usize>(
    cx: &Context,
    kind: u32,
    from: &Bytes,
    to: &Bytes,
) -> Result<(), Failure> {
    let (source, trees) = Head::open::<N>(cx, from, kind).await?.ok_or(Failure::NO_SUCH_KEY)?;
    let (head, mut copies) = Head::new::<N>(cx, to, kind)?;
    for (tree, copy) in trees.into_iter().zip(&mut copies) {
        *copy = tree.copy_to(head.home.clone()).await?;
    }
    Head { header: source.header, ..head }.save(cx, copies).await
}

/// What an open collection needs in order to save itself.
pub struct Head {
    home: Home,
    kind: u32,
    is_new: bool,
    is_registered: bool,
    pub header: Bytes,
}

impl Head {
    /// Begins a collection with `N` empty trees. Saving it replaces whatever the key holds.
    pub fn new<const N: usize>(cx: &Context, key: &Bytes, kind: u32) -> Result<(Self, [Tree; N]), Failure> {
        let home = Home { staged: cx.transaction()?, key: key.clone(), generation: rand::random() };
        let trees = std::array::from_fn(|_| Tree::new(home.clone(), Node::default()));
        Ok((Self { home, kind, is_new: true, is_registered: false, header: Bytes::new() }, trees))
    }

    /// Opens the collection under a key, if there is one. Another type is an error.
    pub async fn open<const N: usize>(
        cx: &Context,
        key: &Bytes,
        kind: u32,
    ) -> Result<Option<(Self, [Tree; N])>, Failure> {
        let Some(record) = cx.keys.get(vec![top(key)], true).await?.pop().flatten() else { return Ok(None) };
        if record.kind != kind {
            return Err(Failure::WRONG_TYPE);
        } else if record.value.first().is_some_and(|version| *version > VERSION) {
            return Err(Failure::new(
                "ERR the key was written by a newer version of the proxy; upgrade this proxy",
            ));
        }
        let staged = cx.transaction()?;
        let decode = || {
            let home = Home { staged, key: key.clone(), generation: summary(&record)?.0 };
            let (registered, mut rest) = record.value.get(17..)?.split_first()?;
            let mut next = || take_sized(&mut rest).map(|bytes| record.value.slice_ref(bytes));
            let header = next()?;
            let trees = (0..N).map(|_| Some(Tree::new(home.clone(), Node::decode(&next()?)?)));
            let trees = trees.collect::<Option<Vec<Tree>>>()?.try_into().ok()?;
            Some((Self { home, kind, is_new: false, is_registered: *registered == 1, header }, trees))
        };
        decode().map(Some).ok_or(Failure::CORRUPT_COLLECTION)
    }

    /// Makes a new head take the place of the key's string, if there is one, and keep its expiry.
    pub fn in_place(self) -> Self {
        Self { is_new: false, ..self }
    }

    pub fn key(&self) -> &Bytes {
        &self.home.key
    }

    /// Stages the collection, whose length is that of its first tree. Only a stream or a string can be empty.
    pub async fn save<const N: usize>(mut self, cx: &Context, trees: [Tree; N]) -> Result<(), Failure> {
        let Home { staged, key, generation } = &self.home;
        let (len, mut roots) = (trees[0].len(), Vec::new());
        for tree in trees {
            let (root, has_pages) = tree.save().await?;
            put_sized(&mut roots, &root);
            if has_pages && !std::mem::replace(&mut self.is_registered, true) {
                staged.register(key, *generation);
            }
        }
        if self.is_new {
            cx.remove(key).await?;
            // Clients block only on keys that do not exist, or on streams.
            cx.wake(key);
        } else if self.kind != KIND_STREAM && cx.bus.has_waiter(key) {
            // The clients that an earlier write has woken are still being served, and this write must wait for them too.
            let old = cx.keys.get(vec![top(key)], true).await?.pop().flatten();
            if old.as_ref().and_then(super::len_of).is_some_and(|old| old < len) {
                cx.wake(key);
            }
        }
        let mutation = if len == 0 && !matches!(self.kind, KIND_STREAM | KIND_PAGED_STRING) {
            Mutation::delete(top(key))
        } else {
            let mut value = Vec::with_capacity(roots.len() + self.header.len() + 20);
            value.put_u8(VERSION);
            value.put_u64(*generation);
            value.put_u64(len);
            value.put_u8(self.is_registered.into());
            put_sized(&mut value, &self.header);
            value.put_slice(&roots);
            let expiry = if self.is_new { Expiry::Never } else { Expiry::Keep };
            Mutation::put_with(top(key), Bytes::from(value), PutOptions::new().kind(self.kind).expiry(expiry))
        };
        cx.keys.write(Batch::new().and(mutation)).await.map(drop)
    }
}
