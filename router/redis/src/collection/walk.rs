//! Visits the trees of a collection in order, with only a few pages in memory. The caller reads the pages.

use super::node::{Entry, Link, Node, take_sized};
use crate::Failure;
use bytes::Bytes;
use std::collections::VecDeque;

/// Where the header begins in a top record, whose format is described in `head`.
const HEADER: usize = 18;

/// The index of a tree, and one of its entries.
pub type TreeEntry = (usize, Entry);

enum Visit {
    Node(Node),
    /// The number of a page, and how many entries are below it.
    Page(u64, u64),
}

/// The position in the trees of one version of a collection.
pub struct Walk {
    /// What remains, in order, each with the index of its tree.
    pending: VecDeque<(usize, Visit)>,
    /// The header of the top record.
    pub header: Bytes,
}

impl Walk {
    /// Begins at the roots of a top record.
    pub fn new(head: &Bytes) -> Option<Self> {
        let (mut rest, mut pending) = (head.get(HEADER..)?, VecDeque::new());
        let header = head.slice_ref(take_sized(&mut rest)?);
        while !rest.is_empty() {
            let root = Node::decode(&head.slice_ref(take_sized(&mut rest)?))?;
            pending.push_back((pending.len(), Visit::Node(root)));
        }
        Some(Self { pending, header })
    }

    /// Returns the entries up to the next page that has not been read.
    pub fn entries(&mut self) -> Vec<TreeEntry> {
        let mut entries = Vec::new();
        while let Some((tree, visit)) = self.pending.pop_front() {
            match visit {
                Visit::Node(Node::Leaf(leaf)) => {
                    entries.extend(leaf.slots().map(|slot| (tree, leaf.entry(&slot))))
                }
                Visit::Node(Node::Branch(branch)) => {
                    for child in branch.children.into_iter().rev() {
                        let visit = match child.link {
                            Link::Stored(number) => Visit::Page(number, child.len),
                            Link::Changed(node) => Visit::Node(*node),
                        };
                        self.pending.push_front((tree, visit));
                    }
                }
                page @ Visit::Page(..) => {
                    self.pending.push_front((tree, page));
                    break;
                }
            }
        }
        entries
    }

    /// Returns the numbers of the next pages, each with whether it has a single entry. Only such a page can be large.
    pub fn next_pages(&self, count_max: usize) -> Vec<(u64, bool)> {
        let page = |(_, visit): &(usize, Visit)| match visit {
            Visit::Page(number, len) => Some((*number, *len == 1)),
            Visit::Node(_) => None,
        };
        self.pending.iter().map_while(page).take(count_max).collect()
    }

    /// Takes the content of the first pages of [`Walk::next_pages`].
    pub fn supply<'a>(&mut self, pages: impl Iterator<Item = &'a Bytes>) -> Result<(), Failure> {
        for ((_, visit), page) in self.pending.iter_mut().zip(pages) {
            let fits = |node: &Node| matches!(visit, Visit::Page(_, len) if *len == node.len());
            *visit = Visit::Node(Node::decode(page).filter(fits).ok_or(Failure::CORRUPT_COLLECTION)?);
        }
        Ok(())
    }
}
