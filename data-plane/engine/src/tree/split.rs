//! A tree gives the keys from some key on to another one, its heir.
//!
//! Trees of the index copy nothing: the heir gets a share of the same keys (`index/share.rs`). That costs one pass over the
//! entries that change hands, to count what lives where. Small values are in these entries, so the pass may read hundreds of
//! megabytes: it is made ahead, beside the writes. All other trees copy both halves.
//!
//! ## Invariants
//! - After a crash the keys are the heir's, or still the tree's, or both have them. Never neither.
//! - Live bytes change hands and do not change: garbage collection never sees lower totals than before.

use super::entry::Entry;
use super::index::{Content, Filling, Pair, Range};
use super::ledger::{KeyChange, Ledger};
use super::rows::{user_bounds, user_part};
use super::separated::IndexTree;
use super::{Applied, Item, Tree};
use crate::error::{EngineError, Result};
use bytes::Bytes;
use parking_lot::Mutex;
use std::any::Any;
use std::sync::Arc;
use undb_types::KeyRange;

/// System records that are read at once.
const SYSTEM_PAGE: usize = 256;

/// What a split needs.
pub struct Split<'a> {
    /// The first key that leaves.
    pub at: &'a Bytes,
    /// Gets the keys, unless it has applied something already. Else they are deleted.
    pub heir: Option<&'a dyn Tree>,
    /// The heir's system records. Read to their end before `applied` is asked.
    pub system: &'a mut dyn Iterator<Item = Result<(Bytes, Bytes)>>,
    /// What the tree and its heir reflect afterwards, when so many keys of so many bytes leave. Asked just before they do.
    pub applied: &'a dyn Fn(u64, u64) -> (Applied, Applied),
}

impl<'a> Split<'a> {
    fn leaving(&self) -> KeyRange {
        KeyRange { start: self.at.clone(), end: Bytes::new() }
    }

    fn empty_heir(&self) -> Option<&'a dyn Tree> {
        self.heir.filter(|heir| heir.applied().log_id.is_none())
    }
}

/// All system records of a tree whose keys begin with `prefix`, a page at a time.
pub fn system_records<'a, T: Tree + ?Sized>(
    tree: &'a T,
    prefix: &'a [u8],
) -> impl Iterator<Item = Result<(Bytes, Bytes)>> + 'a {
    let mut next = Some(None::<Bytes>);
    let pages = std::iter::from_fn(move || {
        let page = tree.scan_system(prefix, next.take()?.as_deref(), SYSTEM_PAGE);
        next = page.as_ref().ok().and_then(|page| page.last()).map(|(key, _)| Some(key.clone()));
        Some(page)
    });
    pages.flat_map(|page| match page {
        Ok(page) => page.into_iter().map(Ok).collect(),
        Err(error) => vec![Err(error)],
    })
}

/// For any two trees. Blocks for as long as it takes to write both halves anew.
pub(super) fn by_copying<T: Tree + ?Sized>(tree: &T, split: Split<'_>) -> Result<()> {
    let (leaving, heir) = (split.leaving(), split.empty_heir());
    let (mut keys, mut bytes) = (0, 0);
    for row in tree.scan(&leaving, false, true)? {
        let row = row?;
        (keys, bytes) = (keys + 1, bytes + row.key.len() as u64 + u64::from(row.meta.value_len));
    }
    let system: Vec<_> = split.system.collect::<Result<_>>()?;
    let (own, heirs) = (split.applied)(keys, bytes);
    let rows = |range| Ok::<_, EngineError>(tree.scan(range, false, false)?.map(|row| row.map(Item::Row)));
    // IMPORTANT: the heir first.
    if let Some(heir) = heir {
        let system = system.into_iter().map(|(key, value)| Ok(Item::System(key, value)));
        match heir.install(heirs, &mut system.chain(rows(&leaving)?)) {
            Ok(()) | Err(EngineError::Gone(_)) => {}
            Err(error) => return Err(error),
        }
    }
    let system = system_records(tree, b"").map(|record| record.map(|(key, value)| Item::System(key, value)));
    let staying = KeyRange { start: Bytes::new(), end: split.at.clone() };
    tree.install(own, &mut system.chain(rows(&staying)?))
}

/// Counts for a split to come. Only in memory: without them the split counts by itself, and comes to the same.
pub(super) struct CountAhead {
    at: Bytes,
    /// The keys from `at` on, as they were when the pass began. Locked while it runs; none: it has failed.
    right_then: Arc<Mutex<Option<Ledger>>>,
    /// The entries that have been written there since. Two sums can follow the writes before the pass is over.
    added: Ledger,
    /// The entries that have been replaced or deleted there since.
    removed: Ledger,
    /// The pass ends when this is dropped.
    _wanted: Arc<()>,
}

impl CountAhead {
    /// The tree's counts take these changes.
    pub(super) fn follow(&mut self, changes: &[KeyChange]) {
        for KeyChange { key, old, new } in changes.iter().filter(|change| change.key >= self.at) {
            old.iter().for_each(|entry| self.removed.add(key, entry));
            new.iter().for_each(|entry| self.added.add(key, entry));
        }
    }

    /// The counts of the keys from `at` on. Waits for the pass; none: it has failed.
    fn right_now(self) -> Result<Option<Ledger>> {
        let Some(mut right) = self.right_then.lock().take() else { return Ok(None) };
        right.add_all(&self.added);
        right.accept(right.without(&self.removed)?);
        Ok(Some(right))
    }
}

/// See [`Tree::expect_split`].
pub(super) fn count_ahead(tree: &IndexTree, at: Option<&Bytes>) -> Result<()> {
    let mut ahead = tree.writer.lock();
    if let Some(same) = ahead.as_ref().filter(|ahead| Some(&ahead.at) == at) {
        let pass = Arc::clone(&same.right_then);
        drop(ahead);
        drop(pass.lock());
        return Ok(());
    }
    *ahead = None;
    let Some(at) = at else { return Ok(()) };
    tree.check_usable()?;
    let (content, pass) = (tree.content(), Arc::new(Mutex::new(None)));
    let mut right_then = pass.lock();
    // IMPORTANT: under the writer's lock, so that each write is either seen by the pass or followed.
    let pairs = pairs_from(&content, at);
    let (added, removed) = Default::default();
    let _wanted = Arc::new(());
    let wanted = Arc::downgrade(&_wanted);
    *ahead = Some(CountAhead { at: at.clone(), right_then: Arc::clone(&pass), added, removed, _wanted });
    drop(ahead);
    // What it has counted when it breaks off is seen by nobody.
    let pairs = pairs.take_while(|_| wanted.strong_count() > 0);
    *right_then = Some(count(pairs).map_err(|e| tree.health.misread(e))?);
    Ok(())
}

/// For a tree of the index.
pub(super) fn in_place(tree: &IndexTree, split: Split<'_>) -> Result<()> {
    tree.check_usable()?;
    let heir = match split.empty_heir().map(|heir| (heir as &dyn Any).downcast_ref::<IndexTree>()) {
        Some(None) => return by_copying(tree, split),
        heir => heir.flatten(),
    };
    match heir {
        Some(heir) => prepare(heir, split.system)?,
        None => {
            for record in split.system {
                record?;
            }
        }
    }
    // Garbage collection must not move a value between the count and the change.
    let mut ahead = tree.writer.lock();
    let _heirs = heir.map(|heir| heir.writer.lock());
    tree.check_usable()?;
    let content = tree.content();
    let whole = content.ledger().map_err(|e| tree.health.misread(e))?;
    let counted = ahead.take().filter(|ahead| ahead.at == split.at).map_or(Ok(None), CountAhead::right_now);
    let moved = match counted.map_err(|e| tree.health.failed(&tree.shared, e))? {
        Some(moved) => moved,
        None => count(pairs_from(&content, split.at)).map_err(|e| tree.health.misread(e))?,
    };
    let left = whole.without(&moved).map_err(|e| tree.health.failed(&tree.shared, e))?;
    let (own, heirs) = (split.applied)(moved.counts.keys, moved.counts.live_bytes);
    match heir.filter(|heir| !heir.is_dropped()).map(IndexTree::content) {
        Some(heir) => {
            let inherited = moved.as_change();
            content.hand_over(split.at, &heir, |state, heirs_state| {
                heir.accept(heirs_state, &inherited);
                content.accept(state, &left);
                (state.applied, heirs_state.applied) = (own, heirs);
            });
        }
        None => content.delete_from(split.at, |state| {
            content.accept(state, &left);
            state.applied = own;
        }),
    }
    Ok(())
}

/// All that may be done twice.
fn prepare(heir: &IndexTree, system: &mut dyn Iterator<Item = Result<(Bytes, Bytes)>>) -> Result<()> {
    heir.shared.note_splits()?;
    let mut filling = Filling::urgent(&heir.shared, heir.content());
    for record in system {
        let (key, value) = record?;
        filling.add(&[&super::entry::SYSTEM_PREFIX, &key], &[&value])?;
    }
    filling.write()
}

fn pairs_from(content: &Arc<Content>, at: &Bytes) -> Range {
    let (low, high) = user_bounds(&KeyRange { start: at.clone(), end: Bytes::new() });
    content.range(low, high)
}

fn count(pairs: impl Iterator<Item = Result<Pair>>) -> Result<Ledger> {
    let mut ledger = Ledger::default();
    for pair in pairs {
        let (key, value) = pair?;
        ledger.add(user_part(&key)?, &Entry::decode(&value)?);
    }
    Ok(ledger)
}
