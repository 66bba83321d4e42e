//! Keeps the cost of filling a collection in proportion to what is added.
//!
//! A batch of scattered keys would rewrite one leaf for each key. Such keys instead go to a *run*: a further tree beside the main
//! one. Each key is in exactly one of the trees, and is changed or removed there, so a rank is a sum and nothing marks deletions.
//!
//! The last run is a buffer in the top record. A run that has outgrown it is merged into the next larger tree once it is more than
//! half as long, so each entry is rewritten a logarithmic number of times. A run that is too large to be merged by one command is
//! kept below a quarter of the next tree, by moving one range of keys at a time.

use super::{Tree, Walk, by_child};
use crate::Failure;
use crate::collection::node::{Change, Link, Node, PAGE_BYTES};
use std::cmp::Reverse;

/// The most bytes of the run that stays in the top record.
pub const BUFFER_BYTES: usize = 2048;
/// A larger entry fills much of the page that it rewrites.
const ENTRY_BYTES_MAX: usize = 1100;
/// Adding in place is preferred while it writes at most this multiple of what is added.
const AMPLIFICATION_MAX: usize = 4;
/// A transaction may replace this many pages of a collection before that gets its first run.
const PAGES_BEFORE_RUNS: usize = 8;
/// One merge moves this much, or twice what its command adds.
const MERGE_BYTES: usize = 1 << 20;
const MERGE_LEN_MAX: usize = 32_768;
/// The most leaves that one merge rewrites.
const MERGE_LEAVES_MAX: usize = 2048;
/// A transaction with this many bytes of new pages leaves merges to later ones.
const MERGING_BYTES_MAX: usize = 16 << 20;

fn size((key, value): &Change) -> usize {
    key.len() + value.as_ref().map_or(0, |value| value.len()) + 2
}

impl<'a> Walk<'a> {
    /// Collects the stored leaves to which sorted keys belong, without reading them.
    fn leaves(&mut self, node: &'a Node, changes: &[Change], out: &mut Vec<u64>) {
        let Node::Branch(branch) = node else { return };
        for (index, group) in by_child(branch, changes, |(key, _)| key) {
            match branch.children[index].link {
                Link::Stored(number) if branch.height == 1 => out.push(number),
                _ => self.child(branch, index).into_iter().for_each(|child| self.leaves(child, group, out)),
            }
        }
    }
}

impl Tree {
    /// Applies sorted changes to the trees that have their keys, and adds the new keys where that is cheapest.
    pub(super) async fn apply_with_runs(&mut self, changes: Vec<Change>) -> Result<(), Failure> {
        let found = self.find(&changes, |(key, _)| key).await?;
        let (mut of_trees, mut new) = (vec![Vec::new(); self.roots.len()], Vec::new());
        for change in changes {
            match found.get(&change.0) {
                Some((tree, _)) => of_trees[*tree].push(change),
                None if change.1.is_none() => {}
                None if size(&change) > ENTRY_BYTES_MAX => of_trees[0].push(change),
                None => new.push(change),
            }
        }
        let bytes: usize = new.iter().map(size).sum();
        if !self.may_add_runs || new.is_empty() || self.is_cheap_in_place(&new, bytes).await? {
            of_trees[0].append(&mut new);
            of_trees[0].sort_by(|(a, _), (b, _)| a.cmp(b));
        }
        for (root, changes) in self.roots.iter_mut().zip(of_trees).filter(|(_, changes)| !changes.is_empty())
        {
            self.pages.merge(root, &changes)?;
        }
        self.drop_empty_trees();
        if new.is_empty() {
            return Ok(());
        }
        if !self.has_buffer() {
            self.roots.push(Node::default());
        }
        let last = self.roots.len() - 1;
        self.pages.merge(&mut self.roots[last], &new)?;
        if self.has_buffer() || self.pages.home.staged.new_page_bytes() > MERGING_BYTES_MAX {
            return Ok(());
        }
        let step_len = (MERGE_BYTES / (bytes / new.len())).min(MERGE_LEN_MAX).max(2 * new.len());
        Box::pin(self.merge_runs(step_len as u64, MERGE_LEAVES_MAX.max(new.len()))).await
    }

    pub(super) fn has_buffer(&self) -> bool {
        matches!(&self.roots[1..], [.., last @ Node::Leaf(_)] if last.bytes() <= BUFFER_BYTES)
    }

    /// Returns the number of pages that adding these keys to a tree would write, and that the transaction does not write anyway.
    async fn cost(&mut self, tree: usize, new: &[Change]) -> Result<usize, Failure> {
        let leaves = self.read(|walk, roots| {
            let mut leaves = Vec::new();
            walk.leaves(&roots[tree], new, &mut leaves);
            leaves
        });
        let (leaves, home) = (leaves.await?, &self.pages.home);
        Ok(home.staged.count_stored_pages(home.generation, &leaves))
    }

    async fn is_cheap_in_place(&mut self, new: &[Change], bytes: usize) -> Result<bool, Failure> {
        let (pages, home) = (self.cost(0, new).await?, &self.pages.home);
        Ok(pages * PAGE_BYTES <= AMPLIFICATION_MAX * bytes
            || (self.roots.len() == 1
                && pages + home.staged.replaced_pages(home.generation) <= PAGES_BEFORE_RUNS))
    }

    async fn merge_runs(&mut self, step_len: u64, leaves_max: usize) -> Result<(), Failure> {
        self.roots.sort_by_key(|root| Reverse(root.len()));
        for run in (1..self.roots.len()).rev() {
            let len = self.roots[run].len();
            let ratio = if len <= step_len { 2 } else { 4 };
            if len * ratio > self.roots[run - 1].len() {
                self.merge_part(run, len.min(step_len), leaves_max).await?;
            }
        }
        self.drop_empty_trees();
        Ok(())
    }

    /// Moves up to `len` neighbouring entries of a run to the tree before it.
    async fn merge_part(&mut self, run: usize, len: u64, leaves_max: usize) -> Result<(), Failure> {
        let start = rand::random_range(0..=self.roots[run].len() - len);
        let entries = self.read(|walk, roots| {
            let mut entries = Vec::new();
            walk.range(&roots[run], start..start + len, &mut entries);
            entries
        });
        let mut moved: Vec<Change> =
            entries.await?.into_iter().map(|(key, value)| (key, Some(value))).collect();
        while self.cost(run - 1, &moved).await? > leaves_max {
            moved.truncate(moved.len() / 2);
        }
        self.read(|walk, roots| walk.find(&roots[run - 1], &moved, |(key, _)| key, &mut |_| {})).await?;
        self.pages.merge(&mut self.roots[run - 1], &moved)?;
        self.pages.remove(&mut self.roots[run], start..start + moved.len() as u64)
    }
}
