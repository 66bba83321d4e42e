//! File descriptors: sockets and files come out of one number.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::sync::OnceLock;

/// What the system allows a process where nobody set a limit. macOS can refuse more than OPEN_MAX.
const WITHOUT_LIMIT: u64 = if cfg!(target_os = "macos") { 10_240 } else { 1 << 20 };

/// Raises the soft limit of open files to the hard one, and says what it is now. The soft limit is 1,024 in
/// many places for the sake of programs that use `select`; none of ours does. The first call counts.
pub fn raise_descriptor_limit() -> u64 {
    static NOW: OnceLock<u64> = OnceLock::new();
    *NOW.get_or_init(|| {
        let before = getrlimit(Resource::Nofile);
        let hard = before.maximum.unwrap_or(WITHOUT_LIMIT);
        let raised = Rlimit { current: Some(hard), maximum: before.maximum };
        match setrlimit(Resource::Nofile, raised) {
            Ok(()) => hard,
            Err(error) => {
                let soft = before.current.unwrap_or(hard);
                tracing::warn!(%error, soft, hard, "failed to raise the limit of open files");
                soft
            }
        }
    })
}
