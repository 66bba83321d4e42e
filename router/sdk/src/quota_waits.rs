//! Gives the requests of one command a common deadline for their waits at a rate limit.

use std::time::Duration;
use tokio::time::Instant;

tokio::task_local! {
    static BEGAN: Instant;
}

/// Runs `work`, whose calls wait for a quota only until the read timeout has passed since now. Calls that need not wait are not
/// limited, so large work on a table without a quota can take longer.
#[doc(hidden)] // For proxies.
pub fn limit_quota_waits<F: Future>(work: F) -> impl Future<Output = F::Output> {
    BEGAN.scope(Instant::now(), work)
}

/// Returns false if the current work must not wait this long for a quota.
pub(crate) fn allows(wait: Duration, timeout: Duration) -> bool {
    BEGAN.try_with(|began| began.elapsed() + wait < timeout).unwrap_or(true)
}
