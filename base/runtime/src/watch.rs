//! Files that are read again while they are in use: certificates and tokens. A set that is half replaced
//! counts as bad.
//!
//! ```text
//! every 10 s: read --> the same as before: nothing
//!                |---> good: used from now on
//!                `---> bad: the old one stays, an error and a metric say so, once
//! ```

use crate::{Concern, Concerns, RaisedConcern, RuntimeError};
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Looks at `files` again and again, for as long as somebody holds them. Outside a tokio runtime, as in a
/// short command, nothing is watched.
pub(crate) fn keep<T: Send + Sync + 'static>(files: &Arc<T>, look: fn(Arc<T>)) {
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        // Detached: it ends with the last clone.
        runtime.spawn(again(Arc::downgrade(files), look));
    }
}

async fn again<T: Send + Sync + 'static>(files: Weak<T>, look: fn(Arc<T>)) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(files) = files.upgrade() else { return };
        let _ended = tokio::task::spawn_blocking(move || look(files)).await;
    }
}

/// Tells how looking again went.
pub(crate) struct Watch {
    what: &'static str,
    failures: metrics::Counter,
    // Leaf lock. The last problem that was logged, so that it is logged once.
    problem: Mutex<Option<(String, RaisedConcern)>>,
}

impl Watch {
    /// `what` is read; `failures` is the name of the counter.
    pub fn new(what: &'static str, failures: &'static str) -> Self {
        let failures = metrics::counter!(failures);
        // IMPORTANT: a metric that is never counted is not shown, and an alert on it would never be seen to work.
        failures.increment(0);
        Self { what, failures, problem: Mutex::default() }
    }

    /// `Ok(true)`: it has changed.
    pub fn report(&self, looked: Result<bool, RuntimeError>) {
        let mut problem = self.problem.lock();
        match looked {
            Ok(changed) => {
                let repaired = problem.take().is_some();
                if changed || repaired {
                    tracing::info!(what = self.what, changed, "read again");
                }
            }
            Err(error) => {
                self.failures.increment(1);
                let error = error.to_string();
                if problem.as_ref().is_none_or(|(known, _)| *known != error) {
                    tracing::error!(
                        what = self.what,
                        error,
                        in_status = true,
                        "reload failed; the previous version stays in use"
                    );
                    let message = format!(
                        "cannot reload its {}, and keeps using the previous version; correct the file before the \
                         process restarts ({error})",
                        self.what
                    );
                    *problem =
                        Some((error, Concerns::of_process().raise(Concern::warning(self.what, message))));
                }
            }
        }
    }
}
