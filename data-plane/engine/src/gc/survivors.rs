//! Which values still live in the victims. There are two ways to find them, and a job takes the cheaper one:
//!
//! ```text
//! walk   read the victims, and ask the index for each key in them       costs by the size of the victims
//! scan   read the index of each tree that has live bytes in them        costs by the keys of these trees
//! ```
//! So with 100 million keys a job costs what it does with one million. A scan also notes the keys in the files that are next in
//! line (`notes.rs`), and the following jobs ask the index for those. The exact counts say when a walk or the notes have missed
//! something (a frame has rotted, say); that tree is scanned then.
//!
//! Learning which trees have live bytes in the victims costs a read of the index for each tree. A store with many trees therefore
//! walks first, and reads those counts only if it has found less than the store's totals say.

use super::GcReport;
use super::data_file::DataReader;
use super::notes::Notes;
use super::owners::{Owners, Trees};
use super::victim::Candidate;
use crate::command;
use crate::engine::{Engine, unless_lost};
use crate::error::Result;
use crate::tree::entry::Entry;
use crate::tree::separated::IndexTree;
use crate::tree::{Origin, SegmentRef};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use undb_types::GroupId;

/// A walk gets over so many bytes in the time that a scan takes for a key.
const BYTES_PER_KEY: u64 = 128;
/// With more trees than this, a job walks before it reads their counts.
const TREES_COUNTED_MAX: usize = 512;
/// Memory for keys that wait to be looked up.
const ASKED_BYTES_MAX: usize = 2 << 20;

/// Live values by their tree, in the order of their keys.
pub(super) type Survivors = BTreeMap<GroupId, Vec<(Bytes, Entry)>>;

impl Engine {
    pub(super) fn survivors(
        &self,
        victims: &[Candidate],
        notes: &mut Notes,
        report: &mut GcReport,
    ) -> Result<Survivors> {
        let files: BTreeSet<SegmentRef> = victims.iter().map(|victim| victim.segment).collect();
        let all = self.handles().into_iter().filter_map(|(g, h)| Some((g, Arc::clone(h.index()?))));
        let all: Trees = all.collect();
        let is_cheaper = |trees: &Trees| {
            let keys: u64 = trees.values().map(|tree| tree.keys()).sum();
            keys * BYTES_PER_KEY > victims.iter().map(|victim| victim.bytes).sum()
        };
        let mut survivors = Survivors::new();
        let walks_first = all.len() > TREES_COUNTED_MAX && is_cheaper(&all);
        if walks_first {
            report.asked_keys +=
                self.walk_all(Asking::new(&all, &all, Whose::Writer, &files, &mut survivors));
            let found_bytes: u64 = survivors.values_mut().map(sort_and_sum).sum();
            if found_bytes >= self.shared.index.totals.live_in(&files) {
                return Ok(survivors);
            }
        }
        let mut trees = Trees::new();
        for (group, tree) in &all {
            if live_in(tree, &files)? > 0 {
                trees.insert(*group, Arc::clone(tree));
            }
        }
        if walks_first || is_cheaper(&trees) {
            if !walks_first {
                report.asked_keys +=
                    self.walk_all(Asking::new(&trees, &all, Whose::Writer, &files, &mut survivors));
            }
            let mut heirs = Trees::new();
            for (group, tree) in trees.iter().filter(|(group, _)| self.shared.may_have_inherited(**group)) {
                if is_short(survivors.entry(*group).or_default(), tree, &files)? {
                    heirs.insert(*group, Arc::clone(tree));
                }
            }
            if is_cheaper(&heirs) {
                report.asked_keys +=
                    self.walk_all(Asking::new(&heirs, &heirs, Whose::Any, &files, &mut survivors));
            }
        } else {
            report.asked_keys +=
                ask_noted(notes, Asking::new(&trees, &all, Whose::Writer, &files, &mut survivors))?;
        }
        for (group, tree) in trees {
            let found = survivors.entry(group).or_default();
            if is_short(found, &tree, &files)? {
                // A tree that turns out to be damaged is asked no more, and its files are not deleted.
                *found = unless_lost(scan(group, &tree, &files, notes))?.unwrap_or_default();
                report.scanned_keys += tree.keys();
            }
        }
        Ok(survivors)
    }

    /// Returns how often a tree was asked.
    fn walk_all(&self, mut asking: Asking<'_>) -> u64 {
        for file in asking.files {
            if let Err(error) = self.walk(*file, &mut asking) {
                tracing::debug!(?file, %error, "file not read to its end: the index says what lives in it");
            }
        }
        asking.ask();
        asking.asked
    }

    fn walk(&self, file: SegmentRef, asking: &mut Asking<'_>) -> Result<()> {
        match file.origin {
            Origin::Data => DataReader::open(&*self.shared.fs, &self.shared.data_dir(), file.id)?
                .keys(|group, key| asking.add(group, key)),
            Origin::Log => self.shared.log.payloads(file.id, |group, payload| {
                command::puts(payload, |key, _| asking.add(group, key));
            }),
        }
    }
}

/// Asks the trees for the keys that earlier scans have noted in the victims. Returns how often a tree was asked.
fn ask_noted(notes: &Notes, mut asking: Asking<'_>) -> Result<u64> {
    let (trees, files) = (asking.trees, asking.files);
    for (group, tree) in trees {
        let unnoted = files.iter().copied().filter(|file| notes.keys(*file, *group).is_none());
        // Not a tree that will be scanned anyway: values that die meanwhile could hide from the counts what is missing.
        if live_in(tree, &unnoted.collect())? == 0 {
            let keys = files.iter().filter_map(|file| notes.keys(*file, *group)).flatten();
            keys.for_each(|key| asking.add(*group, key));
        }
    }
    asking.ask();
    Ok(asking.asked)
}

/// What a tree has in these files, in the order of its keys.
fn scan(
    group: GroupId,
    tree: &IndexTree,
    files: &BTreeSet<SegmentRef>,
    notes: &mut Notes,
) -> Result<Vec<(Bytes, Entry)>> {
    let wanted: BTreeSet<SegmentRef> = notes.begin(group).chain(files.iter().copied()).collect();
    let mut found = Vec::new();
    tree.each_in(&wanted, |key, entry| match entry.pointer() {
        Some(at) if !files.contains(&at.segment) => notes.note(at.segment, group, key),
        _ => found.push((key, entry)),
    })?;
    Ok(found)
}

/// A tree whose counts cannot be read is damaged. It is left alone, and its files are not deleted.
fn live_in(tree: &IndexTree, files: &BTreeSet<SegmentRef>) -> Result<u64> {
    Ok(unless_lost(tree.live_in(files))?.unwrap_or(0))
}

/// Puts what was found in order, and returns the bytes of its records.
fn sort_and_sum(found: &mut Vec<(Bytes, Entry)>) -> u64 {
    found.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
    found.dedup_by(|(a, _), (b, _)| a == b);
    found.iter().filter_map(|(_, entry)| entry.pointer()).map(|pointer| u64::from(pointer.record_len)).sum()
}

/// Puts what was found in order. True when the tree has more in these files.
fn is_short(found: &mut Vec<(Bytes, Entry)>, tree: &IndexTree, files: &BTreeSet<SegmentRef>) -> Result<bool> {
    // Counted again: what was overwritten during the walk is not missed.
    Ok(sort_and_sum(found) < live_in(tree, files)?)
}

/// Which tree is asked for a key.
#[derive(Clone, Copy)]
enum Whose {
    /// The one that it was written for, or the heir that has its range now.
    Writer,
    /// In each space, the one that has its range. For heirs whose ancestor has been dropped or replaced.
    Any,
}

/// Asks the index for many keys at a time: in their order, so that neighbours share a block, and a hot key only once.
struct Asking<'a> {
    trees: &'a Trees,
    owners: Owners,
    /// How often a tree has been asked.
    asked: u64,
    whose: Whose,
    files: &'a BTreeSet<SegmentRef>,
    keys: Vec<(GroupId, Vec<u8>)>,
    keys_bytes: usize,
    found: &'a mut Survivors,
}

impl<'a> Asking<'a> {
    fn new(
        trees: &'a Trees,
        writers: &Trees,
        whose: Whose,
        files: &'a BTreeSet<SegmentRef>,
        found: &'a mut Survivors,
    ) -> Self {
        let owners = Owners::among(trees, writers);
        Asking { trees, owners, asked: 0, whose, files, keys: Vec::new(), keys_bytes: 0, found }
    }

    fn add(&mut self, group: GroupId, key: &[u8]) {
        self.keys.push((group, key.to_vec()));
        self.keys_bytes += key.len() + size_of::<(GroupId, Vec<u8>)>();
        if self.keys_bytes >= ASKED_BYTES_MAX {
            self.ask();
        }
    }

    fn ask(&mut self) {
        let mut compared = 0u64;
        self.keys.sort_unstable_by(|a, b| {
            // The whole sort takes milliseconds, and a look at the clock as long as a comparison.
            compared += 1;
            if compared.is_multiple_of(1024) {
                undb_vfs::yield_cpu();
            }
            a.cmp(b)
        });
        self.keys.dedup();
        self.keys_bytes = 0;
        for (group, key) in self.keys.drain(..) {
            undb_vfs::yield_cpu();
            let ask = |owner: GroupId| {
                let Some(tree) = self.trees.get(&owner) else { return };
                self.asked += 1;
                // An index that cannot be read is met again by the scan, which takes note of it.
                if let Ok(Some(entry)) = tree.entry(&key)
                    && entry.pointer().is_some_and(|at| self.files.contains(&at.segment))
                {
                    self.found.entry(owner).or_default().push((Bytes::copy_from_slice(&key), entry));
                }
            };
            match self.whose {
                Whose::Writer => self.owners.of(group, &key).into_iter().for_each(ask),
                Whose::Any => self.owners.in_each_space(&key).for_each(ask),
            }
        }
    }
}
