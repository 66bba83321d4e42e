//! Visits the trees of a collection, with only a few pages in memory. The caller reads the pages.
//!
//! Each run follows the main tree that it belongs to, so only the entries of a list, stream or string are in order.

use super::node::{Entry, Link, Node};
use super::top::Top;
use super::{Field, KIND_HASH};
use crate::Failure;
use bytes::Bytes;
use std::collections::VecDeque;

/// The index of a tree, and one of its entries. The entry of a hash's field has its value, even if a page holds that.
pub type TreeEntry = (usize, Entry);

enum Visit {
    Node(Node),
    /// The number of a page, and how many entries are below it.
    Page(u64, u64),
    Entry(Entry),
    /// The number of the page with a field's value, and the field.
    Value(u64, Field),
}

/// The position in the trees of one version of a collection.
pub struct Walk {
    /// What remains, in order, each with the index of its tree.
    pending: VecDeque<(usize, Visit)>,
    is_hash: bool,
    /// The header of the top record.
    pub header: Bytes,
}

fn visit_of(entry: Entry) -> Visit {
    match Field::decode(entry.clone()) {
        Some(field @ Field { page: Some(number), .. }) => Visit::Value(number, field),
        _ => Visit::Entry(entry),
    }
}

impl Walk {
    /// Begins at the roots of a top record.
    pub fn new(kind: u32, head: &Bytes) -> Option<Self> {
        let Top { header, trees, .. } = Top::decode(kind, head)?;
        let of_tree =
            |(tree, roots): (usize, Vec<Node>)| roots.into_iter().map(move |root| (tree, Visit::Node(root)));
        Some(Self {
            pending: trees.into_iter().enumerate().flat_map(of_tree).collect(),
            is_hash: kind == KIND_HASH,
            header,
        })
    }

    /// Returns the entries up to the next page that has not been read.
    pub fn entries(&mut self) -> Vec<TreeEntry> {
        let mut entries = Vec::new();
        while let Some((tree, visit)) = self.pending.pop_front() {
            let inside: Vec<Visit> = match visit {
                Visit::Entry(entry) => {
                    entries.push((tree, entry));
                    continue;
                }
                Visit::Node(Node::Leaf(leaf)) if self.is_hash && tree == 0 => {
                    leaf.slots().map(|slot| visit_of(leaf.entry(&slot))).collect()
                }
                Visit::Node(Node::Leaf(leaf)) => {
                    leaf.slots().map(|slot| Visit::Entry(leaf.entry(&slot))).collect()
                }
                Visit::Node(Node::Branch(branch)) => {
                    let visit = |link, len| match link {
                        Link::Stored(number) => Visit::Page(number, len),
                        Link::Changed(node) => Visit::Node(*node),
                    };
                    branch.children.into_iter().map(|child| visit(child.link, child.len)).collect()
                }
                page @ (Visit::Page(..) | Visit::Value(..)) => {
                    self.pending.push_front((tree, page));
                    break;
                }
            };
            inside.into_iter().rev().for_each(|visit| self.pending.push_front((tree, visit)));
        }
        entries
    }

    /// Returns the numbers of the next pages, each with whether it has a single entry. Only such a page can be large.
    pub fn next_pages(&self, count_max: usize) -> Vec<(u64, bool)> {
        let page = |(_, visit): &(usize, Visit)| match visit {
            Visit::Page(number, len) => Some(Some((*number, *len == 1))),
            Visit::Value(number, _) => Some(Some((*number, true))),
            Visit::Entry(_) => Some(None),
            Visit::Node(_) => None,
        };
        self.pending.iter().map_while(page).flatten().take(count_max).collect()
    }

    /// Takes the content of the first pages of [`Walk::next_pages`].
    pub fn supply<'a>(&mut self, pages: impl Iterator<Item = &'a Bytes>) -> Result<(), Failure> {
        let unread = self.pending.iter_mut().filter(|(_, visit)| !matches!(visit, Visit::Entry(_)));
        for ((_, visit), page) in unread.zip(pages) {
            let read = match visit {
                Visit::Page(_, len) => Node::decode(page).filter(|node| node.len() == *len).map(Visit::Node),
                Visit::Value(_, field) if field.value_len == page.len() => {
                    let whole = Field::new(field.name.clone(), page.clone(), field.expire_at_ms);
                    Some(Visit::Entry((whole.name.clone(), whole.encode())))
                }
                _ => None,
            };
            *visit = read.ok_or(Failure::CORRUPT_COLLECTION)?;
        }
        Ok(())
    }
}
