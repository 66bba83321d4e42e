//! Counts buffered writes as the kernel sends them to the disk: a page costs its whole size each time that it is written back,
//! however many writes have changed it since the last time.
//!
//! Only one run of adjacent pages is tracked, because writers append. A write elsewhere ends the run as a sync does. The
//! kernel's own periodic writeback is not seen, so a page that is still filled half a minute later is counted once too few.

use std::ops::Range;

use parking_lot::Mutex;

use crate::counters::{FileMeter, padding_bytes};

/// The usual block of a file system. With larger memory pages, the kernel still writes only the blocks that have changed.
const PAGE_BYTES: u64 = 4096;

/// The bytes that a handle has written since their pages were last written back. Leaf lock.
#[derive(Debug, Default)]
pub(super) struct DirtyPages(Mutex<Range<u64>>);

impl DirtyPages {
    /// Counts the bytes of a write that are not dirty yet. Their padding is counted when the run ends.
    pub fn wrote(&self, part: Range<u64>, meter: &FileMeter) {
        if part.is_empty() {
            return;
        }
        let mut run = self.0.lock();
        let pages = pages_of(&run);
        if run.is_empty() || part.start > pages.end || part.end < pages.start {
            end_run(&mut run, meter);
            *run = part.start..part.start;
        }
        let joined = run.start.min(part.start)..run.end.max(part.end);
        meter.wrote((run.start - joined.start) + (joined.end - run.end));
        *run = joined;
    }

    /// Ends the run if the kernel begins to write back its last page, which the next append would make dirty again.
    pub fn written_back(&self, part: Range<u64>, meter: &FileMeter) {
        let mut run = self.0.lock();
        let end = pages_of(&run).end;
        if part.start < end && part.end > end.saturating_sub(PAGE_BYTES) {
            end_run(&mut run, meter);
        }
    }
}

fn pages_of(run: &Range<u64>) -> Range<u64> {
    run.start - run.start % PAGE_BYTES..run.end.next_multiple_of(PAGE_BYTES)
}

fn end_run(run: &mut Range<u64>, meter: &FileMeter) {
    meter.padded(padding_bytes(&std::mem::take(run), PAGE_BYTES));
}
