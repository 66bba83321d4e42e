//! Marks the writes that stand for several commands, so that change streams can say that they skip states.

use futures::future::Either;

tokio::task_local! {
    static MERGED: ();
}

/// Runs `work`. If it `is_merged`, it stores only the last state of several commands, and its writes say so.
#[doc(hidden)] // For proxies.
pub fn merged_writes<F: Future>(is_merged: bool, work: F) -> impl Future<Output = F::Output> {
    if is_merged { Either::Left(MERGED.scope((), work)) } else { Either::Right(work) }
}

pub(crate) fn is_merged() -> bool {
    MERGED.try_with(|_| ()).is_ok()
}
