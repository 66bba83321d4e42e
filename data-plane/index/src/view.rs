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
use crate::skipped::Markers;
use crate::state::{Contents, Core};

/// A key and its value.
pub type Pair = (Bytes, Bytes);

/// The value that a scan returns for an entry if that entry is a marker.
type MarkerValue = Option<&'static [u8]>;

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
    markers: Option<Markers>,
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
        Range { view, low, high, front: None, back: None, markers: None, is_done }
    }

    /// Makes the range return one of every [`DELETED_PER_MARKER`](crate::DELETED_PER_MARKER) deleted keys as a *marker*: a pair
    /// with this value. No step then skips more deleted keys than that, and a caller can stop at a marker and resume there.
    pub fn with_markers(self, value: &'static [u8]) -> Range {
        Range { markers: Some(Markers::new(value)), ..self }
    }

    /// The next pair whose value is wanted. Those before it cost no allocation.
    pub fn next_where(&mut self, wants: impl Fn(&[u8]) -> bool) -> Option<Result<Pair>> {
        self.step_forward(wants, |entry, marker| {
            let value = marker.map(Bytes::from_static).or_else(|| entry.owned_value());
            (Bytes::copy_from_slice(entry.key()), value.unwrap_or_default())
        })
    }

    /// Returns what `read` makes of the next key and value, which it borrows. Costs no allocation.
    pub fn next_with<T>(&mut self, read: impl FnOnce(&[u8], &[u8]) -> T) -> Option<Result<T>> {
        self.step_forward(
            |_| true,
            |entry, marker| read(entry.key(), marker.or(entry.value()).unwrap_or_default()),
        )
    }

    /// `read` gets the entry, and the value that replaces the entry's own if it is a marker.
    fn step_forward<T>(
        &mut self,
        wants: impl Fn(&[u8]) -> bool,
        read: impl FnOnce(&Source, MarkerValue) -> T,
    ) -> Option<Result<T>> {
        self.step(|Range { view, low, high, front, markers, .. }| {
            let scan = Scan::refresh(front, view, Direction::Forward, low, high.as_deref())?;
            let Some((entry, marker)) = scan.next(view, high.as_deref(), wants, markers)? else {
                return Ok(None);
            };
            // What was given is not given again, by neither end.
            low.clear();
            low.extend_from_slice(entry.key());
            let item = read(entry, marker);
            scan.skip(low)?;
            low.push(0);
            Ok(Some(item))
        })
    }

    fn step_back(&mut self) -> Option<Result<Pair>> {
        self.step(|Range { view, low, high, back, markers, .. }| {
            let scan = Scan::refresh(back, view, Direction::Backward, low, high.as_deref())?;
            let Some((key, value)) = scan.next_back(view, low, markers)? else { return Ok(None) };
            let high = high.get_or_insert_default();
            high.clear();
            high.extend_from_slice(&key);
            Ok(Some((key, value)))
        })
    }

    /// Ends the range when `find` fails or finds nothing.
    fn step<T>(&mut self, find: impl FnOnce(&mut Range) -> Result<Option<T>>) -> Option<Result<T>> {
        if self.is_done {
            return None;
        }
        let found = find(self);
        self.is_done = !matches!(found, Ok(Some(_)));
        found.transpose()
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
        self.step_back()
    }
}

impl Scan {
    /// Returns the scan in `slot`, after opening a new one if there is none or the contents have changed.
    fn refresh<'a>(
        slot: &'a mut Option<Scan>,
        view: &View,
        direction: Direction,
        low: &[u8],
        high: Option<&[u8]>,
    ) -> Result<&'a mut Scan> {
        let changes = view.core.changes.load(Ordering::Relaxed);
        slot.take_if(|scan| scan.nth < changes);
        match slot {
            Some(scan) => Ok(scan),
            none => Ok(none.insert(Scan::open(view, direction, low, high)?)),
        }
    }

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

    /// Moves to the next key below `high` with a wanted value, or to the next marker, whose value it then returns too.
    fn next(
        &mut self,
        view: &View,
        high: Option<&[u8]>,
        wants: impl Fn(&[u8]) -> bool,
        markers: &mut Option<Markers>,
    ) -> Result<Option<(&Source, MarkerValue)>> {
        let number = view.number;
        let mut hidden: Vec<u8> = Vec::new();
        let mut hides = false;
        while let Some(entry) = self.merge.top() {
            let key = entry.key();
            if high.is_some_and(|high| key >= high) {
                return Ok(None);
            }
            if entry.number() <= number && !(hides && *hidden == *key) {
                let deleted = newer_delete(&self.deletes, key, entry.number(), number);
                let value = entry.value().filter(|_| deleted.is_none());
                let marker =
                    markers.as_mut().and_then(|markers| markers.count(key, value.is_some(), &view.core));
                if marker.is_some() || value.is_some_and(&wants) {
                    return Ok(self.merge.top().map(|entry| (entry, marker)));
                }
                // Its older versions do not count.
                hides = true;
                hidden.clear();
                hidden.extend_from_slice(key);
                if let Some((deleted, end)) = deleted
                    && self.merge.skip(end, deleted)?
                {
                    continue;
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
    fn next_back(&mut self, view: &View, low: &[u8], markers: &mut Option<Markers>) -> Result<Option<Pair>> {
        let number = view.number;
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
            let marker =
                markers.as_mut().and_then(|markers| markers.count(&key, value.is_some(), &view.core));
            if let Some(value) = value.or(marker.map(Bytes::from_static)) {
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
