//! A set: one tree, whose keys are 48 bits of a member's hash followed by the member.
//!
//! The hash is the cursor of a scan, so the cursor is below 2^53 and needs no state in any proxy.

use super::KIND_SET;
use super::head::Head;
use super::node::Entry;
use super::tree::Tree;
use crate::Failure;
use crate::command::Context;
use bytes::Bytes;
use std::ops::Range;
use xxhash_rust::xxh3::xxh3_64;

const HASH_BYTES: usize = 6;

/// Returns the key of a member in a tree that is ordered by hash.
pub(super) fn hashed(member: &[u8]) -> Bytes {
    [&xxh3_64(member).to_be_bytes()[..HASH_BYTES], member].concat().into()
}

/// Returns the member in a key of `hashed`.
pub(super) fn unhashed(key: &Bytes) -> Bytes {
    key.slice(key.len().min(HASH_BYTES)..)
}

/// Returns about `count` entries from a cursor on, and the next cursor, which is 0 at the end.
pub(super) async fn scan(tree: &mut Tree, cursor: u64, count: u64) -> Result<(Vec<Entry>, u64), Failure> {
    let prefix = |hash: u64| hash.to_be_bytes()[8 - HASH_BYTES..].to_vec();
    let cursor_end = 1 << (8 * HASH_BYTES);
    let start = if cursor < cursor_end { tree.rank(&prefix(cursor)).await? } else { tree.len() };
    let mut entries = tree.range(start..start + count).await?;
    let Some((last, _)) = entries.last() else { return Ok((entries, 0)) };
    // Members with one hash must be returned together, because no cursor is between them.
    let next = last.iter().take(HASH_BYTES).fold(0, |hash, byte| hash << 8 | u64::from(*byte)) + 1;
    let end = if next < cursor_end { tree.rank(&prefix(next)).await? } else { tree.len() };
    entries.extend(tree.range(start + count..end).await?);
    Ok((entries, if end == tree.len() { 0 } else { next }))
}

/// An open set.
pub struct Set {
    head: Head,
    tree: Tree,
}

fn members(entries: Vec<Entry>) -> Vec<Bytes> {
    entries.iter().map(|(key, _)| unhashed(key)).collect()
}

impl Set {
    /// Begins an empty set. Saving it replaces whatever the key holds.
    pub fn new(cx: &Context, key: &Bytes) -> Result<Self, Failure> {
        Head::new(cx, key, KIND_SET).map(|(head, [tree])| Self { head, tree })
    }

    /// Opens the set under a key, if there is one.
    pub async fn open(cx: &Context, key: &Bytes) -> Result<Option<Self>, Failure> {
        Ok(Head::open(cx, key, KIND_SET).await?.map(|(head, [tree])| Self { head, tree }))
    }

    /// Opens the set under a key, or begins an empty one.
    pub async fn open_or_new(cx: &Context, key: &Bytes) -> Result<Self, Failure> {
        Self::open(cx, key).await?.map_or_else(|| Self::new(cx, key), Ok)
    }

    /// Returns the number of members.
    pub fn len(&self) -> u64 {
        self.tree.len()
    }

    /// Returns all members.
    pub async fn members(&mut self) -> Result<Vec<Bytes>, Failure> {
        self.range(0..self.len()).await
    }

    /// Returns the members in a range of the set's own order.
    pub async fn range(&mut self, positions: Range<u64>) -> Result<Vec<Bytes>, Failure> {
        Ok(members(self.tree.unordered(&[positions]).await?))
    }

    /// Returns the members at some positions of the set's own order.
    pub async fn at(&mut self, positions: &[u64]) -> Result<Vec<Bytes>, Failure> {
        Ok(members(self.tree.sample(positions).await?))
    }

    /// Returns about `count` members from a cursor on, and the next cursor, which is 0 at the end.
    pub async fn scan(&mut self, cursor: u64, count: u64) -> Result<(Vec<Bytes>, u64), Failure> {
        scan(&mut self.tree, cursor, count).await.map(|(entries, next)| (members(entries), next))
    }

    /// Tells for each candidate whether it is a member.
    pub async fn contains(&mut self, candidates: &[Bytes]) -> Result<Vec<bool>, Failure> {
        let keys: Vec<Bytes> = candidates.iter().map(|member| hashed(member)).collect();
        Ok(self.tree.get(&keys).await?.iter().map(Option::is_some).collect())
    }

    /// Adds members, and returns how many of them are new.
    pub async fn add(&mut self, members: &[Bytes]) -> Result<u64, Failure> {
        self.change(members, true).await
    }

    /// Removes members, and returns how many of them were there.
    pub async fn remove(&mut self, members: &[Bytes]) -> Result<u64, Failure> {
        self.change(members, false).await
    }

    async fn change(&mut self, members: &[Bytes], is_added: bool) -> Result<u64, Failure> {
        let (before, keys) = (self.len(), members.iter().map(|member| hashed(member)).collect::<Vec<_>>());
        let found = self.tree.get(&keys).await?;
        let differing = keys.into_iter().zip(found).filter(|(_, found)| found.is_some() != is_added);
        self.tree.apply(differing.map(|(key, _)| (key, is_added.then(Bytes::new))).collect()).await?;
        Ok(before.abs_diff(self.len()))
    }

    /// Stages the changes. An empty set is deleted.
    pub async fn save(self, cx: &Context) -> Result<(), Failure> {
        self.head.save(cx, [self.tree]).await
    }
}
