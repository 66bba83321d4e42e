//! Conditions that need an administrator. Each process sends them to cluster control, which adds them to the health verdict.
//!
//! | The condition | Call | It ends |
//! |---|---|---|
//! | can be read from some state | [`Concerns::watch`] | when the source stops returning it |
//! | has an owner | [`Concerns::raise`] | when the owner drops the [`RaisedConcern`] |
//! | is a mistake in the configuration | [`Concerns::warn_until_restart`] | with the process |
//! | is a failure that repeats | [`Concerns::note`] | when it has not been noted for a while |
//! | is only logged | `tracing::error!` | an hour after it was last logged |
//!
//! The last row needs no call, because `telemetry` notes every error that is logged. A log statement whose condition is
//! already in the verdict has the field `in_status = true`, and is then not listed a second time.
//!
//! Each role has its own [`Concerns`], because tests run several clusters in one process.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;

static OF_PROCESS: OnceLock<Concerns> = OnceLock::new();

/// One condition that needs an administrator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Concern {
    /// A short fixed phrase, such as `expired certificate`. The verdict has one line for each role and kind.
    pub kind: &'static str,
    /// Says what is wrong, and after a semicolon what to do. The verdict adds the name of the process.
    pub message: String,
    /// A problem makes the cluster unhealthy, and a warning does not.
    pub is_problem: bool,
}

impl Concern {
    /// Returns a concern that makes the cluster unhealthy.
    pub fn problem(kind: &'static str, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), is_problem: true }
    }

    /// Returns a concern that leaves the cluster healthy.
    pub fn warning(kind: &'static str, message: impl Into<String>) -> Self {
        Self { kind, message: message.into(), is_problem: false }
    }
}

type Source = Arc<dyn Fn() -> Vec<Concern> + Send + Sync>;

#[derive(Default)]
struct State {
    sources: Vec<Source>,
    raised: BTreeMap<u64, Concern>,
    next_id: u64,
    /// By kind, with the time at which each ends.
    noted: BTreeMap<&'static str, (Concern, Instant)>,
}

/// The concerns of one role, or of the process. Clones share them.
#[derive(Clone, Default)]
pub struct Concerns {
    // Leaf lock. Sources run outside it, and nothing is logged under it.
    state: Arc<Mutex<State>>,
}

impl std::fmt::Debug for Concerns {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Concerns")
    }
}

impl Concerns {
    /// Returns the concerns that belong to no single role, such as those about certificates and file descriptors.
    ///
    /// They are discarded unless the program has called `telemetry::init`, so tests do not see one another's.
    pub fn of_process() -> Self {
        OF_PROCESS.get().cloned().unwrap_or_default()
    }

    /// Starts to keep the concerns of the process.
    pub(crate) fn keep_for_process() -> Self {
        OF_PROCESS.get_or_init(Self::default).clone()
    }

    /// Adds a source that is called every few seconds on a blocking thread. It must not own these concerns.
    pub fn watch(&self, source: impl Fn() -> Vec<Concern> + Send + Sync + 'static) {
        self.state.lock().sources.push(Arc::new(source));
    }

    /// Lists the concern until the result is dropped.
    pub fn raise(&self, concern: Concern) -> RaisedConcern {
        let mut state = self.state.lock();
        state.next_id += 1;
        let id = state.next_id;
        state.raised.insert(id, concern);
        RaisedConcern { concerns: self.clone(), id }
    }

    /// Lists a warning of this process for as long as it runs.
    pub fn warn_until_restart(kind: &'static str, message: impl Into<String>) {
        std::mem::forget(Self::of_process().raise(Concern::warning(kind, message)));
    }

    /// Lists the concern for `duration`, in place of the one of its kind that was noted before.
    pub fn note(&self, concern: Concern, duration: Duration) {
        self.state.lock().noted.insert(concern.kind, (concern, Instant::now() + duration));
    }

    /// Returns the current concerns, one of each kind, with the problems first.
    pub fn list(&self) -> Vec<Concern> {
        let (mut state, now) = (self.state.lock(), Instant::now());
        state.noted.retain(|_, (_, until)| now < *until);
        let noted = state.noted.values().map(|(concern, _)| concern);
        let kept: Vec<Concern> = state.raised.values().chain(noted).cloned().collect();
        let sources = state.sources.clone();
        drop(state);
        let mut all: Vec<Concern> = sources.iter().flat_map(|source| source()).chain(kept).collect();
        all.sort_by_key(|concern| (!concern.is_problem, concern.kind));
        all.dedup_by_key(|concern| (concern.is_problem, concern.kind));
        all
    }
}

/// Keeps a concern listed until it is dropped.
#[derive(Debug)]
#[must_use = "the concern ends when this is dropped"]
pub struct RaisedConcern {
    concerns: Concerns,
    id: u64,
}

impl Drop for RaisedConcern {
    fn drop(&mut self) {
        self.concerns.state.lock().raised.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, Ordering};

    #[tokio::test(start_paused = true)]
    async fn each_concern_ends_with_its_condition() {
        let (concerns, is_broken) = (Concerns::default(), Arc::new(AtomicBool::new(true)));
        let kinds = || Vec::from_iter(concerns.list().into_iter().map(|concern| concern.kind));
        let state = is_broken.clone();
        concerns.watch(move || {
            Vec::from_iter(state.load(Ordering::Relaxed).then(|| Concern::problem("watched", "")))
        });
        let [first, second] = [(); 2].map(|()| concerns.raise(Concern::warning("raised", "")));
        concerns.note(Concern::warning("noted", ""), Duration::from_secs(10));
        assert_eq!(kinds(), ["watched", "noted", "raised"]);
        is_broken.store(false, Ordering::Relaxed);
        drop(first);
        assert_eq!(kinds(), ["noted", "raised"]);
        drop(second);
        tokio::time::advance(Duration::from_secs(10)).await;
        assert_eq!(kinds(), [""; 0]);
    }
}
