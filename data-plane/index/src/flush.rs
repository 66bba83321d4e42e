//! A flush: all sealed memtables become one run. Costs what is in them, however large the index is.

use std::sync::atomic::Ordering;

use crate::error::Result;
use crate::merge::{Merge, Source};
use crate::output::Output;
use crate::rewrite::{Level, Limit, rewrite};
use crate::shape::{Run, Shape};
use crate::state::Core;
use crate::table::Compress;

impl Core {
    /// Makes all sealed memtables durable in one step. After an error they are still there.
    pub(crate) fn flush_sealed(&self) -> Result<()> {
        let _one = self.flushing.lock();
        let sealed = self.current.load().sealed.clone();
        let Some(newest) = sealed.first() else { return Ok(()) };
        self.check()?;
        // After the memtables are chosen: a view that opens now sees all that is in them.
        let views = self.open_views();
        let pieces = sealed.iter().flat_map(|memtable| memtable.deletes(&[], None));
        let deletes = views.thin(pieces.collect());
        let source = |memtable| Source::memtable(memtable, [&views.0[..], &[u64::MAX]].concat());
        let mut merge = Merge::forward(sealed.iter().map(source).collect(), &[])?;
        // Writers may be waiting for this flush, and its table is soon merged, so it is not compressed.
        let mut output =
            Output::new(&self.home, &self.next_table, self.options, deletes.clone(), Compress::Nothing);
        let limit = Limit { high: None, bytes: u64::MAX };
        rewrite(&mut merge, &deletes, &views, Level::Upper, limit, &mut output)?;
        drop(merge);
        let written = output.finish(None)?;
        let run = Run::new(self.next_run.fetch_add(1, Ordering::Relaxed), written.listed());
        self.commit(written, &sealed, |current| {
            let runs = [run].into_iter().chain(current.runs.iter().cloned());
            Shape {
                runs: runs.filter(|run| !run.tables.is_empty()).collect(),
                last: current.last.clone(),
                flushed: newest.newest(),
            }
        })?;
        self.sweep();
        Ok(())
    }
}
