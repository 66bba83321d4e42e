//! Asks the stores for the bounds at which a table's narrow streams begin.
//!
//! Each request costs its shard a log entry. Only a few are sent at a time, and the streams that wait for the same shards share one.
//!
//! ## Invariants
//! - A stream gets the answer to a request that was sent after its opening began, so the clock covers every earlier write.

use super::feeds::shard_bounds;
use super::locate::Located;
use crate::{Error, ErrorCode, Result, Table};
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use undb_types::KeyRange;

/// The most requests of a table that are in flight at a time.
const REQUESTS_MAX: usize = 16;
/// A request that takes longer, as when its shard is unavailable, no longer delays other requests.
const REQUEST_TURN: Duration = Duration::from_secs(1);

type Answer = Result<Arc<Vec<Located>>>;
type Request = Shared<BoxFuture<'static, Answer>>;

pub(super) struct Openings {
    turns: Semaphore,
    /// The requests that have not been sent yet, by the keys of their shards. Leaf lock.
    unsent: Mutex<HashMap<KeyRange, Request>>,
}

impl Default for Openings {
    fn default() -> Self {
        Self { turns: Semaphore::new(REQUESTS_MAX), unsent: Mutex::default() }
    }
}

impl Openings {
    /// Returns the shards of a range with all their keys. After a split, it can also return shards outside the range.
    pub async fn locate(self: &Arc<Self>, table: &Table, range: &KeyRange) -> Answer {
        loop {
            let bounds = shard_bounds(table, range);
            let answer = self.join_request(table, &bounds).await;
            // After a split, the error can come from a shard that this stream does not read.
            if answer.is_ok() || shard_bounds(table, range) == bounds {
                return answer;
            }
        }
    }

    fn join_request(self: &Arc<Self>, table: &Table, bounds: &KeyRange) -> Request {
        let start = || {
            // Detached: it ends within the read timeout, and a panic becomes the answer.
            let task = tokio::spawn(self.clone().send(table.clone(), bounds.clone()));
            let answer = task.map(|ended| match ended {
                Ok(answer) => answer,
                Err(error) => Err(Error::Fatal { code: ErrorCode::Internal, message: error.to_string() }),
            });
            answer.boxed().shared()
        };
        self.unsent.lock().entry(bounds.clone()).or_insert_with(start).clone()
    }

    async fn send(self: Arc<Self>, table: Table, bounds: KeyRange) -> Answer {
        let turn = self.turns.acquire().await;
        self.unsent.lock().remove(&bounds);
        let mut locating = table.locate_all(&bounds, true).boxed();
        let early = timeout(REQUEST_TURN, &mut locating).await;
        drop(turn);
        let shards = match early {
            Ok(shards) => shards?,
            Err(_) => locating.await?,
        };
        Ok(Arc::new(shards))
    }
}
