//! Reads the headers of many segments concurrently.
//!
//! A store with terabytes has tens of thousands of segments. One read after the other would spend the start waiting for the
//! disk's latency.

use std::path::Path;

use crate::LogError;

const THREADS_MAX: usize = 16;
/// Fewer segments than this are not worth a thread.
const SEGMENTS_PER_THREAD_MIN: usize = 128;

/// Calls `read` for each segment, and returns the results in the order of `ids`, or the first error in that order.
pub(super) fn read_each<T: Send>(
    dir: &Path,
    ids: &[u64],
    read: impl Fn(u64) -> Result<T, LogError> + Sync,
) -> Result<Vec<T>, LogError> {
    let read_all = |ids: &[u64]| ids.iter().map(|id| read(*id)).collect::<Result<Vec<T>, LogError>>();
    if ids.len() <= SEGMENTS_PER_THREAD_MIN {
        return read_all(ids);
    }
    let per_thread = ids.len().div_ceil(THREADS_MAX).max(SEGMENTS_PER_THREAD_MIN);
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for ids in ids.chunks(per_thread) {
            let builder = std::thread::Builder::new().name("undb-log-open".into());
            let thread = builder.spawn_scoped(scope, move || read_all(ids));
            threads.push(thread.map_err(LogError::io("start a reader of", dir))?);
        }
        let mut results = Vec::with_capacity(ids.len());
        for thread in threads {
            results.extend(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
        }
        Ok(results)
    })
}
