//! How fast something large must come in while others wait for the room that it holds: one rule for gRPC, HTTP and
//! the Redis protocol. A few senders that trickle would stop everybody's large writes otherwise.

use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

const SILENT_MAX: Duration = Duration::from_secs(3);
/// What the SDK reckons with.
const BYTES_PER_SECOND: f64 = 1048576.0;
const LOOKS_EVERY: Duration = Duration::from_secs(1);

/// The time that a sender has left. Bytes earn more, but it cannot be saved up for a long silence.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    slow_at: Instant,
}

impl Pace {
    /// The rule, for messages and documents.
    pub const RULE: &str = "1 MiB per second, with no pause of 3 s";

    /// Of a sender that begins now.
    pub fn begin() -> Self {
        Self { slow_at: Instant::now() + SILENT_MAX }
    }

    /// So many bytes have come.
    pub fn received(&mut self, len: usize) {
        self.excuse(Duration::from_secs_f64(len as f64 / BYTES_PER_SECOND));
    }

    /// This time does not count, for example because we did not read.
    pub fn excuse(&mut self, time: Duration) {
        self.slow_at = (self.slow_at + time).min(Instant::now() + SILENT_MAX);
    }

    /// Waits for the sender's next bytes. None: it is too slow, and room is short. What is here already is always taken.
    pub async fn wait<T>(self, next: impl Future<Output = T>, is_short: impl Fn() -> bool) -> Option<T> {
        let (mut next, mut until) = (pin!(next), self.slow_at);
        loop {
            match timeout_at(until, &mut next).await {
                Ok(next) => return Some(next),
                Err(_) if is_short() => return None,
                Err(_) => until = Instant::now() + LOOKS_EVERY,
            }
        }
    }
}
