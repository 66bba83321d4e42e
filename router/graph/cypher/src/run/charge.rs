//! Bytes that count against a query's budget for as long as they are held.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use undb_graph_model::{Graph, Overlay};

use crate::Result;

/// A charge reads the clock and takes a lock, so smaller amounts are collected until they reach this size.
pub const STEP_BYTES: usize = 4 << 10;

/// Returns its bytes to the budget when it is dropped. Whoever keeps a value for longer must charge for it again.
pub struct Charge<'r> {
    graph: Overlay<'r>,
    bytes: AtomicUsize,
    /// Added, but not yet charged to the graph. It is less than [`STEP_BYTES`].
    uncharged: AtomicUsize,
}

impl<'r> Charge<'r> {
    pub fn new(graph: Overlay<'r>) -> Self {
        Charge { graph, bytes: AtomicUsize::new(0), uncharged: AtomicUsize::new(0) }
    }

    /// Adding no bytes checks the time budget.
    pub fn add(&self, bytes: usize) -> Result<()> {
        let sum = self.uncharged.load(Relaxed).saturating_add(bytes);
        if bytes > 0 && sum < STEP_BYTES {
            self.uncharged.store(sum, Relaxed);
            return Ok(());
        }
        self.graph.charge(sum)?;
        self.bytes.fetch_add(sum, Relaxed);
        self.uncharged.store(0, Relaxed);
        Ok(())
    }

    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed) + self.uncharged.load(Relaxed)
    }

    /// Returns how many bytes were released.
    pub fn clear(&mut self) -> usize {
        *self.uncharged.get_mut() = 0;
        let bytes = std::mem::take(self.bytes.get_mut());
        if bytes > 0 {
            self.graph.release(bytes);
        }
        bytes
    }
}

impl Drop for Charge<'_> {
    fn drop(&mut self) {
        self.clear();
    }
}

/// Runs reads, which the graph charges for as their answers arrive, and then releases that charge. The caller charges
/// for the elements that it keeps. No other part of the query may run meanwhile, so concurrent reads share one call.
pub async fn released_after<T>(graph: &dyn Graph, reads: impl Future<Output = T>) -> T {
    let left = graph.bytes_left();
    let answer = reads.await;
    graph.release(left.saturating_sub(graph.bytes_left()));
    answer
}
