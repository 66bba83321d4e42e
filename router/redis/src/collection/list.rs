//! A list: one tree, whose entries have empty keys and are found by position.

use super::KIND_LIST;
use super::head::Head;
use super::tree::Tree;
use crate::Failure;
use crate::command::Context;
use bytes::Bytes;
use std::ops::Range;

/// An end of a list, or of a sorted set, whose lowest score is on the left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Position 0.
    Left,
    /// The last position.
    Right,
}

impl End {
    /// Returns the positions of up to `count` entries at this end.
    pub fn positions(self, len: u64, count: u64) -> Range<u64> {
        match self {
            Self::Left => 0..count.min(len),
            Self::Right => len.saturating_sub(count)..len,
        }
    }
}

/// An open list.
pub struct List {
    head: Head,
    tree: Tree,
}

impl List {
    /// Begins an empty list. Saving it replaces whatever the key holds.
    pub fn new(cx: &Context, key: &Bytes) -> Result<Self, Failure> {
        Head::new(cx, key, KIND_LIST).map(|(head, [tree])| Self { head, tree })
    }

    /// Opens the list under a key, if there is one.
    pub async fn open(cx: &Context, key: &Bytes) -> Result<Option<Self>, Failure> {
        Ok(Head::open(cx, key, KIND_LIST).await?.map(|(head, [tree])| Self { head, tree }))
    }

    /// Opens the list under a key, or begins an empty one.
    pub async fn open_or_new(cx: &Context, key: &Bytes) -> Result<Self, Failure> {
        Self::open(cx, key).await?.map_or_else(|| Self::new(cx, key), Ok)
    }

    /// Returns the number of elements.
    pub fn len(&self) -> u64 {
        self.tree.len()
    }

    /// Returns the elements at a range of positions.
    pub async fn range(&mut self, range: Range<u64>) -> Result<Vec<Bytes>, Failure> {
        Ok(self.tree.range(range).await?.into_iter().map(|(_, element)| element).collect())
    }

    /// Inserts elements before a position, which may be the length.
    pub async fn insert(&mut self, at: u64, elements: &[Bytes]) -> Result<(), Failure> {
        self.tree.splice(at, false, elements).await
    }

    /// Adds elements at an end, one after the other.
    pub async fn push(&mut self, end: End, elements: &[Bytes]) -> Result<(), Failure> {
        match end {
            End::Left => self.insert(0, &elements.iter().rev().cloned().collect::<Vec<_>>()).await,
            End::Right => self.insert(self.len(), elements).await,
        }
    }

    /// Removes up to `count` elements at an end, and returns them with the outermost first.
    pub async fn pop(&mut self, end: End, count: u64) -> Result<Vec<Bytes>, Failure> {
        let positions = end.positions(self.len(), count);
        let mut elements = self.range(positions.clone()).await?;
        self.remove(positions).await?;
        if end == End::Right {
            elements.reverse();
        }
        Ok(elements)
    }

    /// Replaces the element at a position.
    pub async fn set(&mut self, at: u64, element: &Bytes) -> Result<(), Failure> {
        self.tree.splice(at, true, std::slice::from_ref(element)).await
    }

    /// Removes the elements at a range of positions.
    pub async fn remove(&mut self, range: Range<u64>) -> Result<(), Failure> {
        self.tree.remove(range).await
    }

    /// Stages the changes. An empty list is deleted.
    pub async fn save(self, cx: &Context) -> Result<(), Failure> {
        self.head.save(cx, [self.tree]).await
    }
}
