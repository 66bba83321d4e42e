//! Reading as of one moment: views, and scans in both directions.
//!
//! A view is a number. It keeps no memtable and no table alive: flushes and compactions keep the versions that it sees. A scan
//! does hold what it reads, and takes the newer memtables and tables as soon as there are some.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use crate::deletes::RangeDeletes;
use crate::error::Result;
use crate::merge::{Direction, Merge, Reads, Source};
use crate::state::{Contents, Core};

/// A key and its value.
pub type Pair = (Bytes, Bytes);

/// The index as of one moment, until dropped.
pub struct View {
    core: Arc<Core>,
    number: u64,
}

impl View {
    pub(crate) fn open(core: &Arc<Core>) -> View {
        let mut views = core.views.lock();
        // IMPORTANT: under the lock. Whoever rewrites asks for the views after it has chosen what to rewrite, so a view that
        // it does not meet is not below anything that it hides.
        let number = core.visible.load(Ordering::Acquire);
        *views.entry(number).or_default() += 1;
        View { core: Arc::clone(core), number }
    }

    /// The caller holds `flushing`: no table has anything newer, so no compaction has hidden what this sees.
    pub(crate) fn of_tables(core: &Arc<Core>) -> View {
        let number = core.current.load().shape.flushed;
        *core.views.lock().entry(number).or_default() += 1;
        View { core: Arc::clone(core), number }
    }

    /// The value of a key as of the view.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.get_with(key, Bytes::copy_from_slice)
    }

    /// What `read` makes of it, where it lies. That must be quick, and must not use this index.
    pub fn get_with<T>(&self, key: &[u8], read: impl Fn(&[u8]) -> T) -> Result<Option<T>> {
        self.core.current.load().get(key, self.number, read)
    }

    /// The pairs of a range as of the view, which may be dropped before.
    pub fn range(&self, low: Bound<&[u8]>, high: Bound<&[u8]>) -> Range {
        Range::new(self.clone(), low, high)
    }
}

impl Clone for View {
    fn clone(&self) -> View {
        *self.core.views.lock().entry(self.number).or_default() += 1;
        View { core: Arc::clone(&self.core), number: self.number }
    }
}

impl Drop for View {
    fn drop(&mut self) {
        let mut views = self.core.views.lock();
        if let Some(count) = views.get_mut(&self.number) {
            *count -= 1;
            if *count == 0 {
                views.remove(&self.number);
            }
        }
    }
}

/// Pairs in key order, from both ends. Ends after an error.
pub struct Range {
    view: View,
    /// The first key that is left.
    low: Vec<u8>,
    /// What is left is below.
    high: Option<Vec<u8>>,
    front: Option<Scan>,
    back: Option<Scan>,
    is_done: bool,
}

/// One end of a range, on its way.
struct Scan {
    merge: Merge,
    /// Of all that is merged, if they matter here.
    deletes: Vec<RangeDeletes>,
    /// Which contents it reads.
    nth: u64,
}

impl Range {
    pub(crate) fn new(view: View, low: Bound<&[u8]>, high: Bound<&[u8]>) -> Range {
        // The key that follows `key` at once.
        let behind = |key: &[u8]| [key, &[0]].concat();
        let low = match low {
            Bound::Included(key) => key.to_vec(),
            Bound::Excluded(key) => behind(key),
            Bound::Unbounded => Vec::new(),
        };
        let high = match high {
            Bound::Included(key) => Some(behind(key)),
            Bound::Excluded(key) => Some(key.to_vec()),
            Bound::Unbounded => None,
        };
        let is_done = high.as_ref().is_some_and(|high| *high <= low);
        Range { view, low, high, front: None, back: None, is_done }
    }

    /// The next pair whose value is wanted. Those before it cost no allocation.
    pub fn next_where(&mut self, wants: impl Fn(&[u8]) -> bool) -> Option<Result<Pair>> {
        self.step(Direction::Forward, wants)
    }

    fn step(&mut self, direction: Direction, wants: impl Fn(&[u8]) -> bool) -> Option<Result<Pair>> {
        if self.is_done {
            return None;
        }
        let found = self.find(direction, wants);
        match &found {
            Ok(Some((key, _))) => self.shrink(direction, key),
            _ => self.is_done = true,
        }
        found.transpose()
    }

    /// What was given is not given again, by neither end.
    fn shrink(&mut self, direction: Direction, key: &[u8]) {
        let bound = match direction {
            Direction::Forward => &mut self.low,
            Direction::Backward => self.high.get_or_insert_default(),
        };
        bound.clear();
        bound.extend_from_slice(key);
        if direction == Direction::Forward {
            bound.push(0);
        }
    }

    fn find(&mut self, direction: Direction, wants: impl Fn(&[u8]) -> bool) -> Result<Option<Pair>> {
        let slot = match direction {
            Direction::Forward => &mut self.front,
            Direction::Backward => &mut self.back,
        };
        let changes = self.view.core.changes.load(Ordering::Relaxed);
        let scan = match slot.take().filter(|scan| scan.nth >= changes) {
            Some(scan) => scan,
            None => Scan::open(&self.view, direction, &self.low, self.high.as_deref())?,
        };
        let scan = slot.insert(scan);
        match direction {
            Direction::Forward => scan.next(self.view.number, self.high.as_deref(), wants),
            Direction::Backward => scan.next_back(self.view.number, &self.low),
        }
    }
}

impl Iterator for Range {
    type Item = Result<Pair>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_where(|_| true)
    }
}

impl DoubleEndedIterator for Range {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.step(Direction::Backward, |_| true)
    }
}

impl Scan {
    fn open(view: &View, direction: Direction, low: &[u8], high: Option<&[u8]>) -> Result<Scan> {
        let contents = view.core.current.load_full();
        let runs = contents.shape.all().filter(|run| !run.tables_within(low, high).is_empty());
        let runs = runs.map(|run| Source::run_within(run, Reads::Some, low, high));
        let memtables = contents.memtables().map(|memtable| Source::memtable(memtable, vec![view.number]));
        let sources = memtables.chain(runs).collect();
        let merge = match direction {
            Direction::Forward => Merge::forward(sources, low)?,
            Direction::Backward => Merge::backward(sources, high)?,
        };
        Ok(Scan { merge, deletes: deletes_of(&contents, low, high), nth: contents.nth })
    }

    /// The next key below `high` with a wanted value, as a reader at `number` sees it.
    fn next(
        &mut self,
        number: u64,
        high: Option<&[u8]>,
        wants: impl Fn(&[u8]) -> bool,
    ) -> Result<Option<Pair>> {
        let mut hidden: Vec<u8> = Vec::new();
        let mut hides = false;
        while let Some(entry) = self.merge.top() {
            let key = entry.key();
            if high.is_some_and(|high| key >= high) {
                return Ok(None);
            }
            if entry.number() <= number && !(hides && *hidden == *key) {
                let deleted = newer_delete(&self.deletes, key, entry.number(), number);
                let is_wanted = deleted.is_none() && entry.value().is_some_and(&wants);
                match is_wanted.then(|| entry.owned_value()).flatten() {
                    Some(value) => {
                        let key = Bytes::copy_from_slice(key);
                        self.skip(&key)?;
                        return Ok(Some((key, value)));
                    }
                    // Its older versions do not count.
                    None => {
                        hides = true;
                        hidden.clear();
                        hidden.extend_from_slice(key);
                        if let Some((deleted, end)) = deleted
                            && self.merge.skip(end, deleted)?
                        {
                            continue;
                        }
                    }
                }
            }
            self.merge.advance()?;
        }
        Ok(None)
    }

    /// Goes behind the versions of a key.
    fn skip(&mut self, key: &[u8]) -> Result<()> {
        while self.merge.top().is_some_and(|entry| entry.key() == key) {
            self.merge.advance()?;
        }
        Ok(())
    }

    /// The next key from `low` on, downwards. The versions of a key come from the oldest up.
    fn next_back(&mut self, number: u64, low: &[u8]) -> Result<Option<Pair>> {
        loop {
            let Some(key) = self.merge.top().map(|entry| Bytes::copy_from_slice(entry.key())) else {
                return Ok(None);
            };
            if *key < *low {
                return Ok(None);
            }
            let mut value = None;
            while let Some(entry) = self.merge.top().filter(|entry| entry.key() == key) {
                if entry.number() <= number {
                    let deleted = newer_delete(&self.deletes, &key, entry.number(), number);
                    value = entry.owned_value().filter(|_| deleted.is_none());
                }
                self.merge.advance()?;
            }
            if let Some(value) = value {
                return Ok(Some((key, value)));
            }
        }
    }
}

/// A range delete that hides a version from a reader at `number`, and where it ends.
fn newer_delete<'a>(
    deletes: &'a [RangeDeletes],
    key: &[u8],
    version: u64,
    number: u64,
) -> Option<(u64, &'a [u8])> {
    let newest = deletes.iter().filter_map(|deletes| deletes.newest_until(key, number));
    newest.filter(|(deleted, _)| *deleted > version).max()
}

/// The range deletes that reach into a range: a search for each memtable, and for each table in the range of the runs that
/// have some.
fn deletes_of(contents: &Contents, low: &[u8], high: Option<&[u8]>) -> Vec<RangeDeletes> {
    let memtables = contents.memtables().map(|memtable| memtable.deletes(low, high));
    let runs = contents.shape.runs.iter().map(|run| run.deletes(low, high));
    memtables.chain(runs).filter(|pieces| !pieces.is_empty()).map(RangeDeletes::of).collect()
}
