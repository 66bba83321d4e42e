//! One viewer's last answers.
//!
//! A call runs in its own task, and at most once at a time. A page waits until the call is [`DEADLINE`] old, and then
//! shows the last answer with its age. The call continues, so a slow answer or a late error reaches the next page.
//!
//! Answers that are expensive for cluster control, such as explanations, are reused for one second per 2,000 shards in the
//! cluster, up to 50 seconds.

use crate::web::problem::Problem;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::any::Any;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use undb_proto::v1::ErrorCode;
use undb_sdk::{Error, Kind};

pub(super) const DEADLINE: Duration = Duration::from_secs(2);
/// A failed call is not repeated sooner.
const RETRY_AFTER: Duration = Duration::from_secs(2);
const ENTRIES_MAX: usize = 64;
const BYTES_MAX: usize = 16 << 20;
const PENDING_MAX: usize = 32;
/// The key of the answer that proves the viewer's rights. It is never evicted.
pub(super) const RIGHTS: &str = "rights";

/// The data of one part of a page.
pub(in crate::web) struct Panel<T> {
    /// The last answer. A refusal discards it.
    pub value: Option<Arc<T>>,
    pub age: Duration,
    /// Why there is no current answer.
    pub failure: Option<Failure>,
}

#[derive(Clone, Debug)]
pub(in crate::web) struct Failure {
    pub code: ErrorCode,
    pub message: String,
}

impl Failure {
    fn unavailable(message: &str) -> Self {
        Self { code: ErrorCode::Unavailable, message: message.to_owned() }
    }
}

impl<T> Panel<T> {
    pub fn with_value<U>(&self, value: U) -> Panel<U> {
        Panel { value: Some(Arc::new(value)), age: self.age, failure: self.failure.clone() }
    }

    pub fn or_not_found(self, problem: impl FnOnce() -> Problem) -> Result<Self, Problem> {
        match self.failure.as_ref().map(|failure| failure.code) {
            Some(ErrorCode::NotFound | ErrorCode::TableNotFound) => Err(problem()),
            _ => Ok(self),
        }
    }

    /// Returns `data` with the age and the error of this panel.
    pub fn json(&self, data: Value) -> Value {
        json!({
            "data": self.value.as_ref().map(|_| data),
            "ageSeconds": self.value.as_ref().map(|_| self.age.as_secs()),
            "error": self.failure.as_ref().map(|failure| &failure.message),
        })
    }
}

impl<T> Panel<Vec<T>> {
    /// Returns the last answer, or nothing.
    pub fn items(&self) -> &[T] {
        self.value.as_deref().map(Vec::as_slice).unwrap_or_default()
    }
}

/// How long an answer is reused, and how long a page waits for a new one.
#[derive(Clone, Copy)]
pub(super) struct Timing {
    pub fresh_for: Duration,
    pub wait: Duration,
}

#[derive(Clone, Default)]
pub(super) struct Cache(Arc<Mutex<HashMap<String, Entry>>>);

struct Entry {
    last: Option<(Arc<dyn Any + Send + Sync>, Instant)>,
    bytes: usize,
    failure: Option<Failure>,
    fresh_until: Instant,
    /// When the running call began, and a channel that closes when it ends.
    pending: Option<(Instant, watch::Receiver<()>)>,
    used: Instant,
}

impl Entry {
    fn running(&self) -> Option<&(Instant, watch::Receiver<()>)> {
        self.pending.as_ref().filter(|(_, ended)| ended.has_changed().is_ok())
    }
}

impl Cache {
    /// Returns the answer for `key`, running `call` if it is due. The call returns a value and its size in bytes.
    pub async fn fetch<T: Send + Sync + 'static>(
        &self,
        key: String,
        timing: Timing,
        call: impl Future<Output = Result<(T, usize), Error>> + Send + 'static,
    ) -> Panel<T> {
        let is_current = match self.start(&key, timing.fresh_for, call) {
            Progress::Fresh => true,
            Progress::Refused => false,
            Progress::Running(began, mut ended) => {
                let deadline = (began + DEADLINE).min(Instant::now() + timing.wait);
                tokio::time::timeout_at(deadline, ended.changed()).await.is_ok()
            }
        };
        let entries = self.0.lock();
        let entry = entries.get(&key);
        let last = entry.and_then(|entry| entry.last.clone());
        let age = last.as_ref().map_or(Duration::ZERO, |(_, at)| at.elapsed());
        let value = last.and_then(|(value, _)| value.downcast().ok());
        let is_late = !is_current || value.is_none();
        let late = || is_late.then(|| Failure::unavailable("cluster control has not answered in time"));
        Panel { failure: entry.and_then(|entry| entry.failure.clone()).or_else(late), value, age }
    }

    fn start<T: Send + Sync + 'static>(
        &self,
        key: &str,
        fresh_for: Duration,
        call: impl Future<Output = Result<(T, usize), Error>> + Send + 'static,
    ) -> Progress {
        let (now, mut entries) = (Instant::now(), self.0.lock());
        let pending = entries.values().filter_map(Entry::running).count();
        if let Some(entry) = entries.get_mut(key) {
            entry.used = now;
            if let Some((began, ended)) = entry.running() {
                return Progress::Running(*began, ended.clone());
            }
            if now < entry.fresh_until {
                return Progress::Fresh;
            }
        }
        if pending >= PENDING_MAX && key != RIGHTS {
            return Progress::Refused;
        }
        let (running, ended) = watch::channel(());
        let empty = Entry { last: None, bytes: 0, failure: None, fresh_until: now, pending: None, used: now };
        entries.entry(key.to_owned()).or_insert(empty).pending = Some((now, ended.clone()));
        let (cache, key) = (self.clone(), key.to_owned());
        // Detached: the call must outlive the page that started it, and the SDK's timeout ends it.
        tokio::spawn(async move {
            cache.finish(&key, fresh_for, call.await);
            drop(running);
        });
        Progress::Running(now, ended)
    }

    fn finish<T: Send + Sync + 'static>(
        &self,
        key: &str,
        fresh_for: Duration,
        result: Result<(T, usize), Error>,
    ) {
        let (now, mut entries) = (Instant::now(), self.0.lock());
        let Some(entry) = entries.get_mut(key) else { return };
        match result {
            Ok((value, bytes)) => {
                entry.last = Some((Arc::new(value), now));
                (entry.bytes, entry.failure, entry.fresh_until) = (bytes, None, now + fresh_for);
            }
            Err(error) => {
                if error.kind() == Kind::Reject {
                    (entry.last, entry.bytes) = (None, 0);
                }
                entry.failure = Some(Failure { code: error.code(), message: error.to_string() });
                entry.fresh_until = now + RETRY_AFTER;
            }
        }
        while entries.len() > ENTRIES_MAX || entries.values().map(|e| e.bytes).sum::<usize>() > BYTES_MAX {
            let idle = entries.iter().filter(|(name, entry)| *name != RIGHTS && entry.running().is_none());
            let Some(oldest) = idle.min_by_key(|(_, entry)| entry.used).map(|(name, _)| name.clone()) else {
                break;
            };
            entries.remove(&oldest);
        }
    }
}

enum Progress {
    Fresh,
    /// The viewer has too many calls running.
    Refused,
    Running(Instant, watch::Receiver<()>),
}
