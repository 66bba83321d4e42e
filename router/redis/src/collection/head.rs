//! Opens and saves the top record of a collection, whose format is in `top`.

use super::node::{Node, PAGE_BYTES, put_sized};
use super::top::{Top, put_tree};
use super::tree::{Home, Tree};
use super::{Hash, KIND_HASH, KIND_LIST, KIND_PAGED_STRING, KIND_SET, KIND_SORTED_SET, KIND_STREAM};
use crate::Failure;
use crate::command::{Context, same_expiry, top};
use bytes::{BufMut, Bytes};
use undb_sdk::{Batch, Expiry, Mutation, PutOptions, Record};
use undb_types::FORMAT_LEVEL;
use undb_types::redis_kind::{RUNS_VERSION, TREE_VERSION};

/// Replaces whatever `to` holds by a copy of the collection at `from`, given its top record. It reads and writes every page.
pub async fn copy(cx: &Context, record: &Record, from: &Bytes, to: &Bytes) -> Result<(), Failure> {
    match record.kind {
        KIND_HASH => Hash::open_or_new(cx, from).await?.copy_to(to).await?.save().await,
        KIND_LIST | KIND_SET | KIND_PAGED_STRING => copy_trees::<1>(cx, record, from, to).await,
        _ => copy_trees::<2>(cx, record, from, to).await,
    }
}

async fn copy_trees<const N: usize>(
    cx: &Context,
    record: &Record,
    from: &Bytes,
    to: &Bytes,
) -> Result<(), Failure> {
    let (source, trees) = Head::of_record::<N>(cx, from, record.kind, record)?;
    let (head, mut copies) = Head::new::<N>(cx, to, record.kind)?;
    for (tree, copy) in trees.into_iter().zip(&mut copies) {
        *copy = tree.copy_to(head.home.clone()).await?;
    }
    Head { header: source.header, expiry: Some(same_expiry(record)), ..head }.save(cx, copies).await
}

/// What an open collection needs in order to save itself.
pub struct Head {
    home: Home,
    kind: u32,
    is_new: bool,
    is_registered: bool,
    /// It has pages that are not nodes of its trees.
    has_other_pages: bool,
    pub header: Bytes,
    /// Without it, a new collection gets the table's default expiry, and another one keeps its own.
    pub expiry: Option<Expiry>,
    /// The first tree gets pages once it is larger.
    pub first_root_bytes_max: usize,
}

impl Head {
    fn of(home: Home, kind: u32, is_new: bool, is_registered: bool, header: Bytes) -> Self {
        Self {
            home,
            kind,
            is_new,
            is_registered,
            has_other_pages: false,
            header,
            expiry: None,
            first_root_bytes_max: PAGE_BYTES,
        }
    }

    /// Begins a collection with `N` empty trees. Saving it replaces whatever the key holds.
    pub fn new<const N: usize>(cx: &Context, key: &Bytes, kind: u32) -> Result<(Self, [Tree; N]), Failure> {
        let home = Home { staged: cx.transaction()?, key: key.clone(), generation: rand::random() };
        let trees = std::array::from_fn(|_| Tree::new(home.clone(), vec![Node::default()], false));
        Ok((Self::of(home, kind, true, false, Bytes::new()), trees))
    }

    /// Opens the collection under a key, if there is one. Another type is an error.
    pub async fn open<const N: usize>(
        cx: &Context,
        key: &Bytes,
        kind: u32,
    ) -> Result<Option<(Self, [Tree; N])>, Failure> {
        let record = cx.keys.get(vec![top(key)], true).await?.pop().flatten();
        record.map(|record| Self::of_record(cx, key, kind, &record)).transpose()
    }

    /// Opens the collection whose top record the transaction has read.
    pub fn of_record<const N: usize>(
        cx: &Context,
        key: &Bytes,
        kind: u32,
        record: &Record,
    ) -> Result<(Self, [Tree; N]), Failure> {
        if record.kind != kind {
            return Err(Failure::WRONG_TYPE);
        } else if record.value.first().is_some_and(|version| *version > RUNS_VERSION) {
            return Err(Failure::new(
                "ERR the key was written by a newer version of the proxy; upgrade this proxy",
            ));
        }
        let Top { generation, is_registered, header, trees } =
            Top::decode(kind, &record.value).ok_or(Failure::CORRUPT_COLLECTION)?;
        let home = Home { staged: cx.transaction()?, key: key.clone(), generation };
        let may_add_runs = is_registered
            && matches!(kind, KIND_HASH | KIND_SET | KIND_SORTED_SET)
            && cx.whole.format_level() >= FORMAT_LEVEL;
        let trees = <[Vec<Node>; N]>::try_from(trees).map_err(|_| Failure::CORRUPT_COLLECTION)?;
        let trees = trees.map(|roots| Tree::new(home.clone(), roots, may_add_runs));
        Ok((Self::of(home, kind, false, is_registered, header), trees))
    }

    /// Makes a new head take the place of the key's string, if there is one, and keep its expiry.
    pub fn in_place(self) -> Self {
        Self { is_new: false, ..self }
    }

    pub fn key(&self) -> &Bytes {
        &self.home.key
    }

    pub fn home(&self) -> &Home {
        &self.home
    }

    /// Adds and removes pages that are not nodes of its trees.
    pub fn replace_pages(&mut self, added: Vec<(u64, Bytes)>, removed: Vec<u64>) -> Result<(), Failure> {
        if added.is_empty() && removed.is_empty() {
            return Ok(());
        }
        self.has_other_pages |= !added.is_empty();
        self.home.staged.replace_pages(&self.home.key, self.home.generation, added, removed)
    }

    /// Stages the collection, whose length is that of its first tree. Only a stream or a string can be empty.
    pub async fn save<const N: usize>(self, cx: &Context, trees: [Tree; N]) -> Result<(), Failure> {
        let Home { staged, key, generation } = &self.home;
        let (len, mut encoded, mut root_bytes_max) = (trees[0].len(), Vec::new(), self.first_root_bytes_max);
        let (mut has_pages, mut has_runs) = (self.has_other_pages, false);
        for tree in trees {
            let roots = tree.save(std::mem::replace(&mut root_bytes_max, PAGE_BYTES)).await?;
            put_tree(&mut encoded, &roots);
            has_pages |= roots.iter().any(|root| root.height() > 0);
            has_runs |= roots.len() > 1;
        }
        if has_pages && !self.is_registered {
            staged.register(key, *generation);
        }
        if self.is_new {
            cx.remove(key).await?;
        }
        if self.kind == KIND_HASH {
            // No client can block on a hash.
        } else if self.is_new {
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
            let mut value = Vec::with_capacity(encoded.len() + self.header.len() + 20);
            value.put_u8(if has_runs || self.kind == KIND_HASH { RUNS_VERSION } else { TREE_VERSION });
            value.put_u64(*generation);
            value.put_u64(len);
            value.put_u8((self.is_registered || has_pages).into());
            put_sized(&mut value, &self.header);
            value.put_slice(&encoded);
            let expiry = self.expiry.unwrap_or(if self.is_new { Expiry::Never } else { Expiry::Keep });
            Mutation::put_with(top(key), Bytes::from(value), PutOptions::new().kind(self.kind).expiry(expiry))
        };
        cx.keys.write(Batch::new().and(mutation)).await.map(drop)
    }
}
