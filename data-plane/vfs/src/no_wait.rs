//! Work on a thread that must not wait for a disk: it is tried, and given up at the first thing that would.
//!
//! The mode belongs to the thread, not to the call: a read passes a dozen functions of three crates that have nothing to do with it.
//! Code that may run in it reads through [`read_at`], and asks [`may_wait`] before whatever else takes long. Their refusal is an
//! error that unwinds the work like any other, and is never one that counts as damage.

use std::cell::Cell;
use std::io;

use crate::File;

const QUICK_BYTES_MAX: u64 = 256 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Waits,
    Tries,
    Refused,
}

thread_local! {
    static MODE: Cell<Mode> = const { Cell::new(Mode::Waits) };
}

/// Puts the mode back, also behind a panic.
struct Restore(Mode);

impl Drop for Restore {
    fn drop(&mut self) {
        MODE.set(self.0);
    }
}

/// What `work` gives; none: it failed because it would have had to wait.
pub fn without_waiting<T, E>(work: impl FnOnce() -> Result<T, E>) -> Option<Result<T, E>> {
    let _restore = Restore(MODE.replace(Mode::Tries));
    let result = work();
    (result.is_ok() || !was_refused()).then_some(result)
}

/// Refuses inside of [`without_waiting`].
pub fn may_wait() -> io::Result<()> {
    if MODE.get() == Mode::Waits {
        return Ok(());
    }
    MODE.set(Mode::Refused);
    Err(io::ErrorKind::WouldBlock.into())
}

/// Refuses inside of [`without_waiting`] to copy and check so many bytes: that takes long even where memory has them.
pub fn may_read(bytes: u64) -> io::Result<()> {
    if bytes > QUICK_BYTES_MAX { may_wait() } else { Ok(()) }
}

/// Returns false inside of [`without_waiting`]. Unlike [`may_wait`], it does not count as a refusal.
pub fn is_waiting_allowed() -> bool {
    MODE.get() == Mode::Waits
}

/// True when the work that runs has met a refusal: trying again is of no use.
pub fn was_refused() -> bool {
    MODE.get() == Mode::Refused
}

/// [`File::read_exact_at`]; inside of [`without_waiting`] only what is in memory.
pub fn read_at(file: &dyn File, buf: &mut [u8], offset: u64) -> io::Result<()> {
    match MODE.get() {
        Mode::Waits => file.read_exact_at(buf, offset),
        _ if file.read_from_memory(buf, offset) => Ok(()),
        _ => may_wait(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_failure_behind_a_refusal_is_none_and_the_mode_ends_with_the_work() {
        assert!(without_waiting(may_wait).is_none());
        assert_eq!(without_waiting(|| Err::<(), _>("its own")), Some(Err("its own")));
        assert_eq!(without_waiting(|| may_wait().or(Ok::<_, ()>(()))), Some(Ok(())));
        let panics = || without_waiting(|| -> io::Result<()> { panic!("an invariant") });
        assert!(std::panic::catch_unwind(panics).is_err());
        assert!(may_wait().is_ok());
    }
}
