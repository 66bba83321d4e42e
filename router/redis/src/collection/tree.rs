//! A B+tree whose entries can be found by key and by position.
//!
//! An operation first walks the tree without changing it, and fetches the pages that the walk lacked, one level in each round.
//! A change then works on what is in memory. Nodes are split only when the tree is saved, and removed only when they are empty.
//!
//! A tree that is being filled has further roots, called runs (`runs.rs`). Its entries are those of all its roots.

mod order;
mod runs;

use super::PageId;
use super::node::{Branch, Change, Child, Entry, Link, Node, PAGE_BYTES};
use crate::Failure;
use crate::command::ANSWER_BYTES_MAX;
use crate::staged::Staged;
use bytes::Bytes;
use foldhash::HashMap;
use std::ops::Range;
use std::sync::Arc;

/// What an entry counts for in a reply, in addition to its bytes.
const ENTRY_BYTES: usize = 32;
/// Corrupt pages that refer to one page many times could make a walk endless.
const STEPS_MAX: u64 = 10_000_000;
const SMALL_PAGE_LEN_MIN: u64 = 8;
/// The root of a run is kept small, because every write of the collection rewrites it.
const RUN_ROOT_BYTES_MAX: usize = 256;

/// Where the pages of a collection are.
#[derive(Clone)]
pub struct Home {
    pub staged: Arc<Staged>,
    pub key: Bytes,
    pub generation: u64,
}

pub struct Tree {
    /// The main tree, and then its runs.
    roots: Vec<Node>,
    pages: Pages,
    may_add_runs: bool,
}

struct Pages {
    home: Home,
    loaded: HashMap<u64, Node>,
    replaced: Vec<u64>,
}

/// One read-only pass over the nodes that are in memory.
struct Walk<'a> {
    loaded: &'a HashMap<u64, Node>,
    missing: Vec<u64>,
    /// The parent of the first missing page.
    parent: Option<&'a Branch>,
    steps: u64,
    bytes: usize,
    is_corrupt: bool,
}

/// Returns the children that overlap a range of positions, each with its index and its own part of the range.
fn overlapping(branch: &Branch, range: &Range<u64>) -> Vec<(usize, Range<u64>)> {
    let (mut parts, mut start) = (Vec::new(), 0);
    for (index, child) in branch.children.iter().enumerate() {
        let part = range.start.max(start)..range.end.min(start + child.len);
        if !part.is_empty() {
            parts.push((index, part.start - start..part.end - start));
        }
        start += child.len;
    }
    parts
}

/// Groups items, which are sorted by key, by the index of their child.
fn by_child<'a, T>(branch: &Branch, items: &'a [T], key: fn(&T) -> &[u8]) -> Vec<(usize, &'a [T])> {
    let (mut groups, mut rest) = (Vec::new(), items);
    while let Some(first) = rest.first() {
        let index = branch.child_for(key(first));
        let is_inside =
            |item: &T| branch.children.get(index + 1).is_none_or(|next| key(item) < &next.low[..]);
        let (group, behind) = rest.split_at(rest.partition_point(is_inside).max(1));
        groups.push((index, group));
        rest = behind;
    }
    groups
}

/// Returns the stored children of a branch, except those with so few entries that they may hold a large value.
fn small_pages(branch: &Branch) -> impl Iterator<Item = u64> {
    branch.children.iter().filter_map(|child| match child.link {
        Link::Stored(number) if child.len >= SMALL_PAGE_LEN_MIN => Some(number),
        _ => None,
    })
}

impl<'a> Walk<'a> {
    fn child(&mut self, branch: &'a Branch, index: usize) -> Option<&'a Node> {
        let child = &branch.children[index];
        let node = match &child.link {
            Link::Changed(node) => Some(&**node),
            Link::Stored(number) => self.loaded.get(number).or_else(|| {
                self.missing.push(*number);
                self.parent.get_or_insert(branch);
                None
            }),
        }?;
        self.steps += 1;
        self.is_corrupt |=
            self.steps > STEPS_MAX || node.height() + 1 != branch.height || node.len() != child.len;
        (!self.is_corrupt && self.bytes <= ANSWER_BYTES_MAX).then_some(node)
    }

    fn range(&mut self, node: &'a Node, range: Range<u64>, out: &mut Vec<Entry>) {
        match node {
            Node::Leaf(leaf) => {
                for slot in leaf.slots().take(range.end as usize).skip(range.start as usize) {
                    self.bytes += slot.key.len() + slot.value.len() + ENTRY_BYTES;
                    out.push(leaf.entry(&slot));
                }
            }
            Node::Branch(branch) => {
                for (index, part) in overlapping(branch, &range) {
                    if let Some(child) = self.child(branch, index) {
                        self.range(child, part, out);
                    }
                }
            }
        }
    }

    fn rank(&mut self, node: &'a Node, key: &[u8]) -> u64 {
        match node {
            Node::Leaf(leaf) => leaf.slots().take_while(|slot| slot.key < key).count() as u64,
            Node::Branch(branch) => {
                let index = branch.child_for(key);
                let before: u64 = branch.children[..index].iter().map(|child| child.len).sum();
                before + self.child(branch, index).map_or(0, |child| self.rank(child, key))
            }
        }
    }

    fn ranks(&mut self, roots: &'a [Node], key: &[u8]) -> u64 {
        roots.iter().map(|root| self.rank(root, key)).sum()
    }

    fn find<T>(&mut self, node: &'a Node, items: &[T], key: fn(&T) -> &[u8], found: &mut impl FnMut(Entry)) {
        match node {
            Node::Leaf(leaf) => {
                let mut slots = leaf.slots().peekable();
                for wanted in items.iter().map(key) {
                    while slots.next_if(|slot| slot.key < wanted).is_some() {}
                    slots.next_if(|slot| slot.key == wanted).iter().for_each(|slot| found(leaf.entry(slot)));
                }
            }
            Node::Branch(branch) => {
                for (index, group) in by_child(branch, items, key) {
                    if let Some(child) = self.child(branch, index) {
                        self.find(child, group, key, found);
                    }
                }
            }
        }
    }

    fn everything(&mut self, node: &'a Node) {
        let Node::Branch(branch) = node else { return };
        for index in 0..branch.children.len() {
            if let Some(child) = self.child(branch, index) {
                self.everything(child);
            }
        }
    }

    /// Visits what the removal of a range needs: all its branches, and the leaves that keep some entries.
    fn outline(&mut self, node: &'a Node, range: Range<u64>) {
        let Node::Branch(branch) = node else { return };
        for (index, part) in overlapping(branch, &range) {
            let is_whole_leaf = branch.height == 1 && part == (0..branch.children[index].len);
            if !is_whole_leaf && let Some(child) = self.child(branch, index) {
                self.outline(child, part);
            }
        }
    }
}

impl Pages {
    /// Runs `change` on a child. Its page, which a walk has loaded, will be replaced.
    fn change(
        &mut self,
        child: &mut Child,
        change: impl FnOnce(&mut Self, &mut Node) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        if let Link::Stored(number) = child.link {
            child.link =
                Link::Changed(Box::new(self.loaded.remove(&number).ok_or(Failure::CORRUPT_COLLECTION)?));
            self.replaced.push(number);
        }
        if let Link::Changed(node) = &mut child.link {
            change(self, node)?;
            child.len = node.len();
        }
        Ok(())
    }

    fn change_everything(&mut self, node: &mut Node) -> Result<(), Failure> {
        let Node::Branch(branch) = node else { return Ok(()) };
        branch.children.iter_mut().try_for_each(|child| self.change(child, Self::change_everything))
    }

    fn merge(&mut self, node: &mut Node, changes: &[Change]) -> Result<(), Failure> {
        match node {
            Node::Leaf(leaf) => leaf.merge(changes),
            Node::Branch(branch) => {
                for (index, group) in by_child(branch, changes, |(key, _)| key) {
                    self.change(&mut branch.children[index], |pages, node| pages.merge(node, group))?;
                }
                branch.children.retain(|child| child.len > 0);
            }
        }
        Ok(())
    }

    fn remove(&mut self, node: &mut Node, range: Range<u64>) -> Result<(), Failure> {
        match node {
            Node::Leaf(leaf) => leaf.splice(range, &[]),
            Node::Branch(branch) => {
                for (index, part) in overlapping(branch, &range) {
                    let child = &mut branch.children[index];
                    match child.link {
                        Link::Stored(number) if branch.height == 1 && part == (0..child.len) => {
                            self.replaced.push(number);
                            child.len = 0;
                        }
                        _ => self.change(child, |pages, node| pages.remove(node, part))?,
                    }
                }
                branch.children.retain(|child| child.len > 0);
            }
        }
        Ok(())
    }

    /// Replaces `removed` entries, which is none or one, at a position. The values go to the leaf that has that position.
    fn splice(&mut self, node: &mut Node, at: u64, removed: u64, values: &[Bytes]) -> Result<(), Failure> {
        match node {
            Node::Leaf(leaf) => leaf.splice(at..at + removed, values),
            Node::Branch(branch) => {
                let last = branch.children.len() - 1;
                let at_end = (last, branch.children[last].len);
                let found = overlapping(branch, &(at..at + 1)).pop();
                let (index, at) = found.map_or(at_end, |(index, part)| (index, part.start));
                self.change(&mut branch.children[index], |pages, node| {
                    pages.splice(node, at, removed, values)
                })?;
            }
        }
        Ok(())
    }
}

/// Writes a node as one or more pages, and returns the children that refer to them.
fn store(mut node: Node, low: Bytes, added: &mut Vec<(u64, Bytes)>) -> Vec<Child> {
    store_children(&mut node, added);
    let mut first_low = Some(low);
    let child = |(low, piece): (Bytes, Node)| {
        let number = rand::random();
        added.push((number, piece.encode()));
        Child { low: first_low.take().unwrap_or(low), len: piece.len(), link: Link::Stored(number) }
    };
    node.split().into_iter().map(child).collect()
}

fn store_children(node: &mut Node, added: &mut Vec<(u64, Bytes)>) {
    let Node::Branch(branch) = node else { return };
    let count = branch.children.len();
    for child in std::mem::replace(&mut branch.children, Vec::with_capacity(count + 1)) {
        match child.link {
            Link::Stored(_) => branch.children.push(child),
            Link::Changed(node) => branch.children.extend(store(*node, child.low, added)),
        }
    }
}

impl Tree {
    /// There must be at least one root.
    pub fn new(home: Home, roots: Vec<Node>, may_add_runs: bool) -> Self {
        Self { roots, pages: Pages { home, loaded: HashMap::default(), replaced: Vec::new() }, may_add_runs }
    }

    pub fn len(&self) -> u64 {
        self.roots.iter().map(Node::len).sum()
    }

    /// Returns the size of its entries if they are in one leaf.
    pub fn flat_bytes(&self) -> Option<usize> {
        match &self.roots[..] {
            [leaf @ Node::Leaf(_)] => Some(leaf.bytes()),
            _ => None,
        }
    }

    /// Frees the pages that it has read, for a caller that passes through a large tree.
    pub fn forget_pages(&mut self) {
        self.pages.loaded.clear();
    }

    /// Repeats a walk until it has found all its pages in memory.
    async fn read<T>(
        &mut self,
        visit: impl for<'a> Fn(&mut Walk<'a>, &'a [Node]) -> T,
    ) -> Result<T, Failure> {
        loop {
            let Home { staged, key, generation } = &self.pages.home;
            let id = |number: u64| PageId { generation: *generation, number };
            let (missing, ids, ahead) = {
                let loaded = &self.pages.loaded;
                let mut walk =
                    Walk { loaded, missing: Vec::new(), parent: None, steps: 0, bytes: 0, is_corrupt: false };
                let found = visit(&mut walk, &self.roots);
                if walk.is_corrupt {
                    return Err(Failure::CORRUPT_COLLECTION);
                } else if walk.bytes > ANSWER_BYTES_MAX {
                    return Err(Failure::too_much("one command"));
                } else if walk.missing.is_empty() {
                    return Ok(found);
                }
                walk.missing.sort_unstable();
                walk.missing.dedup();
                let ids: Vec<PageId> = walk.missing.iter().copied().map(id).collect();
                let siblings = walk.parent.into_iter().flat_map(small_pages).map(id);
                let ahead = staged.plan_read_ahead(key, &ids, siblings);
                (walk.missing, ids, ahead)
            };
            if !ahead.is_empty() {
                let _fails_again_if_needed = staged.read_pages(key, &ahead).await;
            }
            for (number, page) in missing.into_iter().zip(staged.read_pages(key, &ids).await?) {
                self.pages.loaded.insert(number, Node::decode(&page).ok_or(Failure::CORRUPT_COLLECTION)?);
            }
        }
    }

    /// Returns the entries at a range of positions.
    pub async fn range(&mut self, range: Range<u64>) -> Result<Vec<Entry>, Failure> {
        if self.roots.len() == 1 || range.is_empty() || range.start >= self.len() {
            return self.unordered(&[range]).await;
        }
        self.read(|walk, roots| walk.ordered_range(roots, range.clone())).await
    }

    /// Returns the entries at several ranges of positions, one range after the other. These positions count through one run after
    /// the other, which is cheaper than the order of the keys.
    pub async fn unordered(&mut self, ranges: &[Range<u64>]) -> Result<Vec<Entry>, Failure> {
        self.read(|walk, roots| {
            let (mut found, lens) = (Vec::new(), roots.iter().map(Node::len).collect::<Vec<u64>>());
            for range in ranges {
                let mut start = 0;
                for (root, len) in roots.iter().zip(&lens) {
                    let part = range.start.saturating_sub(start)..range.end.saturating_sub(start).min(*len);
                    if !part.is_empty() && walk.bytes <= ANSWER_BYTES_MAX {
                        walk.range(root, part, &mut found);
                    }
                    start += len;
                }
            }
            found
        })
        .await
    }

    /// Returns the entries at some positions of `unordered`, in that order.
    pub async fn sample(&mut self, positions: &[u64]) -> Result<Vec<Entry>, Failure> {
        let mut sorted = positions.to_vec();
        sorted.sort_unstable();
        sorted.dedup();
        let ranges = sorted.chunk_by(|a, b| a + 1 == *b).map(|run| run[0]..run[0] + run.len() as u64);
        let entries = self.unordered(&ranges.collect::<Vec<_>>()).await?;
        Ok(positions.iter().filter_map(|at| entries.get(sorted.binary_search(at).ok()?).cloned()).collect())
    }

    /// Returns the number of entries with a smaller key.
    pub async fn rank(&mut self, key: &[u8]) -> Result<u64, Failure> {
        self.read(|walk, roots| walk.ranks(roots, key)).await
    }

    /// Returns the positions of the keys from `start` up to, but not including, `end`.
    pub async fn between(&mut self, start: &[u8], end: &[u8]) -> Result<Range<u64>, Failure> {
        let (start, end) =
            self.read(|walk, roots| (walk.ranks(roots, start), walk.ranks(roots, end))).await?;
        Ok(start..end.max(start))
    }

    /// Returns the values of the keys that exist, each with the index of its root.
    async fn find<T: Sync>(
        &mut self,
        sorted: &[T],
        key: fn(&T) -> &[u8],
    ) -> Result<HashMap<Bytes, (usize, Bytes)>, Failure> {
        self.read(|walk, roots| {
            let mut found = HashMap::default();
            for (index, root) in roots.iter().enumerate() {
                walk.find(root, sorted, key, &mut |(key, value)| drop(found.insert(key, (index, value))));
            }
            found
        })
        .await
    }

    /// Returns the values of keys, in the order of the keys.
    pub async fn get(&mut self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, Failure> {
        let mut sorted = keys.to_vec();
        sorted.sort_unstable();
        let found = self.find(&sorted, |key| key).await?;
        Ok(keys.iter().map(|key| found.get(key).map(|(_, value)| value.clone())).collect())
    }

    /// Sets and removes keys. Of several changes of one key, the last one counts.
    pub async fn apply(&mut self, mut changes: Vec<Change>) -> Result<(), Failure> {
        changes.reverse();
        changes.sort_by(|(a, _), (b, _)| a.cmp(b));
        changes.dedup_by(|(a, _), (b, _)| a == b);
        if self.roots.len() > 1 || (self.may_add_runs && self.roots[0].height() > 0) {
            return Box::pin(self.apply_with_runs(changes)).await;
        } else if self.roots[0].height() > 0 {
            self.find(&changes, |(key, _)| key).await?;
        }
        self.pages.merge(&mut self.roots[0], &changes)?;
        self.drop_empty_trees();
        Ok(())
    }

    /// Removes the entries at a range of positions. Without runs, it reads no leaf that it removes as a whole.
    pub async fn remove(&mut self, range: Range<u64>) -> Result<(), Failure> {
        let range = range.start..range.end.min(self.len());
        if self.roots.len() > 1 {
            let removed = self.range(range).await?;
            self.apply(removed.into_iter().map(|(key, _)| (key, None)).collect()).await?;
        } else if !range.is_empty() {
            self.read(|walk, roots| walk.outline(&roots[0], range.clone())).await?;
            self.pages.remove(&mut self.roots[0], range)?;
            self.drop_empty_trees();
        }
        Ok(())
    }

    /// Inserts values with empty keys before a position, which may be the end. With `replace`, they replace the entry there.
    pub async fn splice(&mut self, at: u64, replace: bool, values: &[Bytes]) -> Result<(), Failure> {
        let len = self.len();
        let neighbour = at.min(len.saturating_sub(1));
        self.range(neighbour..neighbour + 1).await?;
        self.pages.splice(&mut self.roots[0], at.min(len), u64::from(replace && at < len), values)
    }

    /// Returns a tree with the same entries, all of whose pages are yet to be written.
    pub async fn copy_to(mut self, home: Home) -> Result<Self, Failure> {
        self.read(|walk, roots| roots.iter().for_each(|root| walk.everything(root))).await?;
        self.roots.iter_mut().try_for_each(|root| self.pages.change_everything(root))?;
        Ok(Self::new(home, self.roots, false))
    }

    fn drop_empty_trees(&mut self) {
        self.roots.retain(|root| root.len() > 0);
        if self.roots.is_empty() {
            self.roots.push(Node::default());
        }
    }

    /// Replaces a root that has one small child by that child, so that a collection that shrinks becomes one record again.
    async fn lower_root(&mut self) -> Result<(), Failure> {
        while matches!(&self.roots[0], Node::Branch(branch) if branch.children.len() == 1) {
            let is_small = self.read(|walk, roots| match &roots[0] {
                Node::Branch(branch) => walk.child(branch, 0).is_some_and(|only| only.bytes() <= PAGE_BYTES),
                Node::Leaf(_) => false,
            });
            let (true, Node::Branch(branch)) = (is_small.await?, &mut self.roots[0]) else { break };
            let mut only = Node::default();
            self.pages.change(&mut branch.children[0], |_, node| {
                std::mem::swap(node, &mut only);
                Ok(())
            })?;
            self.roots[0] = only;
        }
        Ok(())
    }

    /// Hands the changed pages to the transaction. The main root may stay a leaf up to `leaf_bytes_max`.
    pub async fn stage_pages(&mut self, leaf_bytes_max: usize) -> Result<(), Failure> {
        if !self.pages.replaced.is_empty() {
            self.lower_root().await?;
        }
        let (mut added, buffer) = (Vec::new(), self.has_buffer().then(|| self.roots.len() - 1));
        for (index, root) in self.roots.iter_mut().enumerate().filter(|(index, _)| Some(*index) != buffer) {
            store_children(root, &mut added);
            while root.is_overfull(match (index, root.height()) {
                (0, 0) => leaf_bytes_max,
                (0, _) => PAGE_BYTES,
                _ => RUN_ROOT_BYTES_MAX,
            }) {
                let height = root.height() + 1;
                *root = Node::Branch(Branch {
                    height,
                    children: store(std::mem::take(root), Bytes::new(), &mut added),
                });
            }
        }
        self.pages.loaded.clear();
        let Home { staged, key, generation } = &self.pages.home;
        staged.replace_pages(key, *generation, added, std::mem::take(&mut self.pages.replaced))
    }

    /// Stages the changed pages, and returns the roots.
    pub async fn save(mut self, leaf_bytes_max: usize) -> Result<Vec<Node>, Failure> {
        self.stage_pages(leaf_bytes_max).await.map(|()| self.roots)
    }
}
