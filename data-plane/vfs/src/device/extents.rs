//! Which extents are free. They are taken in rotation, which spreads wear and leaves the most time for a discard.
//!
//! ```text
//! Taken ─ given back ─▶ Stale ─ discarded ─▶ Zeros        both are free
//! ```
//! Only in memory: at an open all that no file has is stale, and discards that were still to come are forgotten.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::catalog::Catalog;
use super::damaged;
use super::disk::Disk;
use super::label::Label;
use crate::Space;

/// So much is discarded at once: many devices let a flush wait for it.
const DISCARD_BYTES: u64 = 8 << 20;
/// During a discard the kernel holds up reads through the page cache, even hits. So a rest follows, this many times as long.
const REST_FACTOR: u32 = 20;
const REST_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Extent {
    Taken,
    Stale,
    Zeros,
}

pub(super) struct Extents {
    label: Label,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    all: Vec<Extent>,
    next: usize,
    /// With those that are being discarded.
    free: usize,
    to_discard: BTreeSet<u32>,
    discarding: Range<u32>,
    is_closed: bool,
}

impl Extents {
    pub fn new(disk: &Disk, label: Label, catalog: &Catalog) -> io::Result<Extents> {
        let count = label.extents(disk) as usize;
        let all = vec![if disk.is_new { Extent::Zeros } else { Extent::Stale }; count];
        let mut state = State { all, free: count, ..State::default() };
        for (id, file) in &catalog.files {
            if file.own > file.len.min(file.extents.len() as u64 * label.extent_bytes) {
                return Err(damaged(format!("file {id} is longer than its allocated space")));
            }
            for &extent in &file.extents {
                match state.all.get_mut(extent as usize) {
                    None => return Err(damaged("it is smaller than it was")),
                    Some(Extent::Taken) => return Err(damaged(format!("extent {extent} is in two files"))),
                    Some(free) => *free = Extent::Taken,
                }
                // The rotation goes on behind the newest file.
                (state.next, state.free) = (extent as usize + 1, state.free - 1);
            }
        }
        Ok(Extents { label, state: Mutex::new(state), changed: Condvar::new() })
    }

    pub fn space(&self) -> Space {
        let (state, bytes) = (self.state.lock(), self.label.extent_bytes);
        Space { total: state.all.len() as u64 * bytes, free: state.free as u64 * bytes }
    }

    /// So many, each with what it holds, or none.
    pub fn take(&self, count: usize) -> io::Result<Vec<(u32, Extent)>> {
        let mut state = self.state.lock();
        while count > state.free - state.discarding.len() {
            if count > state.free {
                return Err(io::Error::new(
                    ErrorKind::StorageFull,
                    "the device is full; enlarge it or add a store",
                ));
            }
            // The last room is worth more than its discard.
            state.to_discard.clear();
            self.changed.wait(&mut state);
        }
        let mut taken = Vec::with_capacity(count);
        while taken.len() < count {
            let at = state.next % state.all.len();
            state.next = at + 1;
            if state.all[at] != Extent::Taken && !state.discarding.contains(&(at as u32)) {
                taken.push((at as u32, std::mem::replace(&mut state.all[at], Extent::Taken)));
                state.to_discard.remove(&(at as u32));
            }
        }
        state.free -= count;
        Ok(taken)
    }

    /// IMPORTANT: only those that no crash can give to their file again.
    pub fn give_back(&self, extents: &[u32]) {
        let mut state = self.state.lock();
        for &extent in extents {
            state.all[extent as usize] = Extent::Stale;
        }
        state.free += extents.len();
        state.to_discard.extend(extents);
        self.changed.notify_all();
    }

    /// The work of a thread of its own: whoever drops a file last may be a reader, or the writer of the log.
    pub fn discard_until_closed(&self, mut discard: impl FnMut(Range<u64>) -> bool) {
        let mut state = self.state.lock();
        while !state.is_closed {
            let Some(first) = state.to_discard.pop_first() else {
                self.changed.wait(&mut state);
                continue;
            };
            let mut end = first + 1;
            while u64::from(end - first) * self.label.extent_bytes < DISCARD_BYTES
                && state.to_discard.remove(&end)
            {
                end += 1;
            }
            state.discarding = first..end;
            let part = self.label.extent_at(first)..self.label.extent_at(end);
            let began = Instant::now();
            if MutexGuard::unlocked(&mut state, || discard(part)) {
                state.all[first as usize..end as usize].fill(Extent::Zeros);
            }
            state.discarding = 0..0;
            self.changed.notify_all();
            let rest = (began.elapsed() * REST_FACTOR).min(REST_MAX);
            self.changed.wait_while_for(&mut state, |state| !state.is_closed, rest);
        }
    }

    /// Nothing that is given back from now on is discarded.
    pub fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn discards_leave_most_of_the_time_to_readers() {
        let label = Label { id: 0, extent_bytes: DISCARD_BYTES, half_bytes: 0, is_ready: true };
        let state = Mutex::new(State { all: vec![Extent::Taken; 2], ..State::default() });
        let (extents, mut begun) = (Extents { label, state, changed: Condvar::new() }, Vec::new());
        extents.give_back(&[0, 1]);
        extents.discard_until_closed(|_| {
            begun.push(Instant::now());
            std::thread::sleep(Duration::from_millis(5));
            if begun.len() == 2 {
                extents.close();
            }
            true
        });
        assert!(begun[1] - begun[0] >= Duration::from_millis(100));
    }
}
