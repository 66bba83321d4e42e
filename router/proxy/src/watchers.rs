//! The limits for the change streams that a proxy serves over HTTP and gRPC.
//!
//! A watcher has one response at a time in the proxy's memory, and takes no events from its stream until that response has left.
//! Large responses also share a budget, so that a change which thousands of watchers receive is not copied for all of them at
//! once. A response that its client does not take soon returns its share. From then on, only the proxy's `Room` counts it.
//!
//! Idle watchers share a rate of progress messages. Without that limit, thousands of them could keep the proxy so busy that new
//! streams never catch up.
//!
//! A proxy ends a stream with `SERVER_BUSY` if a response above 4 KiB waits ten seconds for memory, if 256 MiB of responses
//! are waiting, or if the proxy is short of memory. The SDKs resume automatically.
//!
//! A watcher without changes gets its cursor and watermark every second. A proxy with more than 2,000 watchers lengthens that
//! interval in proportion, to five seconds for 10,000. Changes are not delayed.

use crate::Failure;
use crate::room::Room;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use undb_front::{MemoryPool, Reservation};
use undb_sdk::ErrorCode;

/// A proxy serves one watcher for each of this many bytes of its memory limit, up to `WATCHERS_MAX`.
const MEMORY_BYTES_PER_WATCHER: u64 = 32 << 10;
const WATCHERS_MAX: u64 = 32_768;
/// The most watchers that read too many shards to share their subscriptions.
const WIDE_WATCHERS_MAX: usize = 32;
/// The budget of the responses that are larger than `SMALL_RESPONSE_BYTES`.
const RESPONSES_BYTES_MAX: usize = 64 << 20;
const SMALL_RESPONSE_BYTES: usize = 4 << 10;
/// No response takes more of the budget, or keeps its share for longer. `Room` limits larger responses.
const RESPONSE_SHARE_BYTES_MAX: usize = 1 << 20;
const RESPONSE_SHARE_TIME: Duration = Duration::from_secs(2);
/// The responses that wait for the budget may take a quarter of the memory limit, within these bounds.
const WAITING_BYTES_MIN: u64 = 64 << 20;
const WAITING_BYTES_MAX: u64 = 256 << 20;
const WAITING_TIMEOUT: Duration = Duration::from_secs(10);
/// A client that takes nothing for this long loses its stream.
pub const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The shortest time between two progress messages of a watcher.
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// The most progress messages that all idle watchers together get in that time.
const IDLE_PROGRESS_MESSAGES_MAX: u32 = 2000;

/// A response's share of the budget, which its watcher can take back.
type BudgetShare = Mutex<Option<Reservation>>;

/// What all watchers of a proxy share.
pub struct WatcherLimits {
    watchers_max: usize,
    watchers: Arc<Semaphore>,
    wide_watchers: Arc<Semaphore>,
    responses: Arc<MemoryPool>,
    /// Responses get their shares in the order in which they lock this.
    response_queue: tokio::sync::Mutex<()>,
    waiting_responses: Arc<MemoryPool>,
}

/// Counts one watcher until it is dropped.
pub struct WatcherPermit {
    _watcher: OwnedSemaphorePermit,
    wide: Option<OwnedSemaphorePermit>,
    responses: Arc<Semaphore>,
    last_share: Mutex<Weak<BudgetShare>>,
}

/// Counts one response. It must be dropped when the response has left the process.
pub struct ResponsePermit {
    _response: OwnedSemaphorePermit,
    share: Arc<BudgetShare>,
}

fn busy(message: &str) -> Failure {
    Failure(format!("BUSY {message}").into(), ErrorCode::ServerBusy, None)
}

impl WatcherLimits {
    /// Creates the limits of a process that may use this much memory.
    pub fn new(memory_bytes: u64) -> Self {
        let watchers_max = (memory_bytes / MEMORY_BYTES_PER_WATCHER).min(WATCHERS_MAX) as usize;
        Self {
            watchers_max,
            watchers: Arc::new(Semaphore::new(watchers_max)),
            wide_watchers: Arc::new(Semaphore::new(WIDE_WATCHERS_MAX)),
            // The last response is admitted while the pool is still within its limit.
            responses: MemoryPool::new(RESPONSES_BYTES_MAX - RESPONSE_SHARE_BYTES_MAX),
            response_queue: tokio::sync::Mutex::default(),
            waiting_responses: MemoryPool::new(
                (memory_bytes / 4).clamp(WAITING_BYTES_MIN, WAITING_BYTES_MAX) as usize,
            ),
        }
    }

    /// Returns the time after which a watcher without changes gets its next progress message.
    pub fn idle_progress_interval(&self) -> Duration {
        let watchers = (self.watchers_max - self.watchers.available_permits()) as u32;
        PROGRESS_INTERVAL.max(PROGRESS_INTERVAL * watchers / IDLE_PROGRESS_MESSAGES_MAX)
    }

    /// Admits a watcher before its stream is opened.
    pub fn admit(&self) -> Result<WatcherPermit, Failure> {
        let watcher = self.watchers.clone().try_acquire_owned().map_err(|_| {
            let max = self.watchers_max;
            busy(&format!("this proxy already serves {max} change streams; close one, or add proxies"))
        })?;
        let responses = Arc::new(Semaphore::new(1));
        Ok(WatcherPermit { _watcher: watcher, wide: None, responses, last_share: Mutex::default() })
    }

    /// Admits a watcher whose stream has turned out to be wide.
    pub fn admit_wide(&self, watcher: &mut WatcherPermit) -> Result<(), Failure> {
        let wide = self.wide_watchers.clone().try_acquire_owned().map_err(|_| {
            busy(&format!(
                "this proxy already serves {WIDE_WATCHERS_MAX} change streams that read many shards; watch fewer \
                 keys, close one, or add proxies"
            ))
        })?;
        watcher.wide = Some(wide);
        Ok(())
    }

    /// Waits until the budget has room for a response of this size.
    pub async fn admit_response(
        &self,
        response: &ResponsePermit,
        bytes: usize,
        room: &Room,
    ) -> Result<(), Failure> {
        if bytes <= SMALL_RESPONSE_BYTES {
            return Ok(());
        }
        let full = || {
            busy("this proxy holds too much data that its clients have not read; resume from the last cursor")
        };
        let _waiting = self.waiting_responses.reserve(bytes);
        if room.is_short() || self.waiting_responses.is_over_limit() {
            return Err(full());
        }
        let share = async {
            let _first = self.response_queue.lock().await;
            self.responses.until_within_limit().await;
            self.responses.reserve(bytes.min(RESPONSE_SHARE_BYTES_MAX))
        };
        // The box keeps the state of this wait out of every idle watcher.
        let share = Box::pin(timeout(WAITING_TIMEOUT, share)).await.map_err(|_| full())?;
        *response.share.lock() = Some(share);
        Ok(())
    }
}

impl WatcherPermit {
    /// Waits until the previous response has left. It returns `None` if the client has stopped reading.
    pub async fn next_response(&self) -> Option<ResponsePermit> {
        for patience in [RESPONSE_SHARE_TIME, STALL_TIMEOUT - RESPONSE_SHARE_TIME] {
            if let Ok(Ok(response)) = timeout(patience, self.responses.clone().acquire_owned()).await {
                let share = Arc::<BudgetShare>::default();
                *self.last_share.lock() = Arc::downgrade(&share);
                return Some(ResponsePermit { _response: response, share });
            }
            self.return_share();
        }
        None
    }

    fn return_share(&self) {
        if let Some(share) = self.last_share.lock().upgrade() {
            *share.lock() = None;
        }
    }
}

impl Drop for WatcherPermit {
    fn drop(&mut self) {
        self.return_share();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_watchers_share_a_rate_of_progress_messages() {
        let limits = WatcherLimits::new(u64::MAX);
        let interval_ms = |count: usize| {
            let _watchers: Vec<_> = (0..count).map(|_| limits.admit().expect("admitted")).collect();
            limits.idle_progress_interval().as_millis()
        };
        assert_eq!([10_000, 2000, 1].map(interval_ms), [5000, 1000, 1000]);
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_watchers_hold_the_budget_only_briefly_and_never_delay_small_responses() {
        const MEMORY_BYTES: u64 = 64 << 20;
        const LARGE: usize = RESPONSE_SHARE_BYTES_MAX;
        let (limits, room) = (WatcherLimits::new(MEMORY_BYTES), Room::new(MEMORY_BYTES));
        let watchers: Vec<_> = std::iter::from_fn(|| limits.admit().ok()).collect();
        assert_eq!(watchers.len(), 2048);
        let send = async |watcher: &WatcherPermit, bytes| {
            let response = watcher.next_response().await?;
            limits.admit_response(&response, bytes, &room).await.ok().map(|()| response)
        };
        let mut unread = Vec::new();
        for watcher in &watchers[1..=RESPONSES_BYTES_MAX / LARGE] {
            unread.push(send(watcher, LARGE).await.expect("the budget has room"));
        }
        assert!(send(&watchers[0], SMALL_RESPONSE_BYTES).await.is_some());
        assert!(send(&watchers[0], LARGE).await.is_none());
        let (stalled, other) = tokio::join!(send(&watchers[1], 1), send(&watchers[0], LARGE));
        assert!(stalled.is_none() && other.is_some());
    }
}
