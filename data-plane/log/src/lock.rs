//! The lock of what all groups share.
//!
//! Panics unwind, and whoever works on one replica catches its own. parking_lot's locks do not poison, so the next
//! one to take this would find a state that was left half way through a change, and all groups would go on with it.
//! So a panic while it is held ends the process: a restart recovers what is durable.

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use parking_lot::WaitTimeoutResult;

#[derive(Debug)]
pub(crate) struct Mutex<T>(parking_lot::Mutex<T>);

pub(crate) struct MutexGuard<'a, T> {
    guard: parking_lot::MutexGuard<'a, T>,
    /// It was taken by a destructor while its thread unwound from something else.
    unwound: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Condvar(parking_lot::Condvar);

impl<T> Mutex<T> {
    pub fn new(value: T) -> Self {
        Self(parking_lot::Mutex::new(value))
    }

    pub fn lock(&self) -> MutexGuard<'_, T> {
        MutexGuard { unwound: std::thread::panicking(), guard: self.0.lock() }
    }
}

impl<T> Drop for MutexGuard<'_, T> {
    fn drop(&mut self) {
        if !self.unwound && std::thread::panicking() {
            tracing::error!("panic while holding a store-wide lock; aborting the process");
            std::process::abort();
        }
    }
}

impl<T> Deref for MutexGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.guard
    }
}

impl<T> DerefMut for MutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.guard
    }
}

impl Condvar {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
        self.0.wait(&mut guard.guard);
    }

    pub fn wait_for<T>(&self, guard: &mut MutexGuard<'_, T>, timeout: Duration) -> WaitTimeoutResult {
        self.0.wait_for(&mut guard.guard, timeout)
    }

    pub fn notify_one(&self) {
        self.0.notify_one();
    }

    pub fn notify_all(&self) {
        self.0.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHILD: &str = "UNDB_TEST_PANICS_UNDER_A_LOCK";

    #[test]
    fn a_panic_under_the_lock_ends_the_process() {
        if std::env::var_os(CHILD).is_some() {
            let lock = Mutex::new(1);
            let caught = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                let held = lock.lock();
                assert_eq!(*held, 2, "an invariant");
            }));
            unreachable!("it was caught: {}", caught.is_err());
        }
        let name = "lock::tests::a_panic_under_the_lock_ends_the_process";
        let exe = std::env::current_exe().expect("the test's binary");
        let child = std::process::Command::new(exe).args(["--exact", name]).env(CHILD, "1").output();
        let status = child.expect("it runs").status;
        // A test that fails exits with a code; a process that aborts is ended by a signal.
        assert_eq!(status.code(), None, "{status}");
    }
}
