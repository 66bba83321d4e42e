//! Glob patterns. They are implemented in the relay's crate, because stores match channels against them too.

use crate::Failure;
pub use undb_relay::glob::Glob;
#[cfg(test)]
pub use undb_relay::glob::PATTERN_BYTES_MAX;
use undb_relay::glob::PatternTooLong;

impl From<PatternTooLong> for Failure {
    fn from(error: PatternTooLong) -> Self {
        Failure::new(format!("ERR {error}"))
    }
}
