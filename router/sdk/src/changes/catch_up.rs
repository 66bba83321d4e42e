//! Reads a narrow stream's changes with a reader of its own, until the stream can join a feed.
//!
//! Only a few streams of a client catch up at a time, because each reader costs buffers here and a subscription in a store. The
//! reader runs in a task, which ends its turn even if nobody reads the stream.

use super::feeds::{Feeds, Membership};
use super::reader::Reader;
use super::{ChangeBatch, ChangeCursor};
use crate::{Error, ErrorCode, Result};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

/// A batch, with the stream's position after it.
pub(super) struct ReadBatch {
    pub batch: ChangeBatch,
    pub cursor: ChangeCursor,
    pub watermark_ms: Option<u64>,
}

pub(super) enum CatchUpStep {
    Read(ReadBatch),
    /// The feed has all changes after the last batch.
    Joined(Membership),
    /// The stream must queue for another turn.
    TurnEnded,
}

/// Passes one batch at a time from the task to the stream. Unlike a channel, it lets the task take a batch back.
#[derive(Default)]
struct Handover {
    slot: Mutex<Option<ReadBatch>>,
    filled: Notify,
    taken: Notify,
}

impl Handover {
    /// Waits until the batch has been taken, unless it has no events. The next batch then replaces it.
    async fn give(&self, read: ReadBatch) {
        let has_events = !read.batch.events.is_empty();
        *self.slot.lock() = Some(read);
        self.filled.notify_one();
        while has_events && self.slot.lock().is_some() {
            self.taken.notified().await;
        }
    }

    fn take(&self) -> Option<ReadBatch> {
        let read = self.slot.lock().take()?;
        self.taken.notify_one();
        Some(read)
    }
}

pub(super) struct CatchUp {
    handover: Arc<Handover>,
    task: JoinHandle<Result<CatchUpStep>>,
    /// The result of the task, which follows the last batch.
    end: Option<Box<Result<CatchUpStep>>>,
}

impl Drop for CatchUp {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl CatchUp {
    /// Queues for a turn, which ends after `turn` if all turns are in use.
    pub fn start(feeds: Arc<Feeds>, cursor: ChangeCursor, turn: Duration) -> Self {
        let handover = Arc::<Handover>::default();
        let giving = handover.clone();
        // Detached: dropping the catch-up aborts it, and `next` reports a panic.
        let task = tokio::spawn(async move {
            let queues = feeds.table.core.change_calls.sharing.catch_up_queues(turn);
            let mut permits = Vec::new();
            for queue in &queues {
                permits.push(queue.acquire().await);
            }
            let turn_ends = async {
                tokio::time::sleep(turn).await;
                while queues.iter().all(|queue| queue.available_permits() > 0) {
                    tokio::time::sleep(turn).await;
                }
            };
            tokio::select! {
                // The box keeps the task small while it waits for its turn.
                joined = Box::pin(read_until_joined(&feeds, cursor, &giving)) => joined.map(CatchUpStep::Joined),
                () = turn_ends => {
                    giving.slot.lock().take_if(|read| !read.batch.events.is_empty());
                    Ok(CatchUpStep::TurnEnded)
                }
            }
        });
        Self { handover, task, end: None }
    }

    /// Dropping the future loses nothing. It must not be called again after any result other than a batch.
    pub async fn next(&mut self) -> Result<CatchUpStep> {
        loop {
            if let Some(read) = self.handover.take() {
                return Ok(CatchUpStep::Read(read));
            }
            if let Some(end) = self.end.take() {
                return *end;
            }
            tokio::select! {
                () = self.handover.filled.notified() => {}
                end = &mut self.task => {
                    let lost = |message| Err(Error::Fatal { code: ErrorCode::Internal, message });
                    self.end = Some(Box::new(end.unwrap_or_else(|error| lost(error.to_string()))));
                }
            }
        }
    }
}

async fn read_until_joined(
    feeds: &Arc<Feeds>,
    cursor: ChangeCursor,
    handover: &Handover,
) -> Result<Membership> {
    // A stream that joins before it subscribes has usually reached the feed with its first watermark.
    let mut joined = feeds.join_existing(&cursor.positions.range());
    let mut reader = Reader::new(feeds.table.clone(), cursor, false);
    loop {
        let batch = reader.next().await?;
        let watermark_ms = reader.watermark_ms();
        handover.give(ReadBatch { batch, cursor: reader.cursor().clone(), watermark_ms }).await;
        if watermark_ms.is_some() {
            let (membership, since) = joined
                .filter(|(membership, _)| membership.is_current())
                .unwrap_or_else(|| feeds.join(reader.cursor()));
            if super::feeds::spans_behind(&reader.cursor().positions, &since).is_empty() {
                return Ok(membership);
            }
            joined = Some((membership, since));
        }
    }
}
