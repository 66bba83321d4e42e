//! A narrow stream that shares a feed with other streams (docs/internals/change-streams.md).
//!
//! ```text
//!                     its positions have reached those of the feed
//! opened --> catching up --------------------------------------------> member of a feed
//!                 ^--------------------------------------------------------'
//!                     it was too slow, or the feed has failed
//! ```
//!
//! ## Invariants
//! - The cursor advances only past changes that are returned to the caller, and every catch-up starts from the cursor. Whatever
//!   was buffered for the stream can therefore be discarded at any time.
//! - Only the stream's own reader reports an error, so no stream fails because of other streams' keys or positions.
//! - The first watermark comes from the stream's own reader, so it is later than the opening of the stream.
//!
//! ## Shared subscriptions
//!
//! A subscription is woken by every entry of its shard, and takes its own watermarks. Thousands of them would overload a store,
//! so the narrow streams of a Rust SDK client, such as a proxy, share *feeds*. A feed is one reader of a key range, which puts
//! each change into the inboxes of the *members* that want it. The first 32 narrow streams of a client, wide streams, links and
//! backups use no feed. Neither do a user's streams, because the stores check rights and charge quotas for each subscription. A
//! proxy reads with the cluster's token, and checks a user's rights before each response.
//!
//! **Joining.** Every stream starts with a reader of its own, which delivers a snapshot or the changes after an old cursor.
//! Once this reader has a watermark, and has reached the positions that a feed had when the stream joined it, the stream drops
//! the reader. It skips the feed's changes up to its own positions. A feed is therefore never set back, and a member's cursor
//! is an ordinary cursor.
//!
//! **Leaving.** A feed never waits. It removes a member whose inbox has more than 1 MiB, and the receivers of a change for
//! which the client's 64 MiB of inboxes have no room. Once half of that memory is in use, it also removes members that have
//! left events unread for a whole watermark interval. A feed that fails removes all its members. A removed stream catches up
//! from its cursor again, and only its own reader reports an error.
//!
//! **Turns.** A client lets 64 streams catch up at a time. While all turns are in use, a catch-up ends after two seconds and
//! queues again for a turn that is twice as long. Longer turns get half of the 64, so that new streams do not wait behind slow
//! ones.
//!
//! **Ranges.** A new feed extends over its first member's shards, as far as no other feed covers them, so a quiet shard needs
//! one subscription. A feed may read 1 KiB of unwanted changes per second for each member, and 256 KiB per second at most. When
//! it is 256 KiB above that rate, it is divided at an unwanted key, and each part shrinks to the range of its members. This
//! stops once a table has 256 more feeds than shards. A feed is also divided when its shard splits, so that no member waits for
//! a shard that it does not read.

use super::catch_up::{CatchUp, CatchUpStep};
use super::feeds::{Feeds, Membership};
use super::{ChangeBatch, ChangeCursor, ChangesFrom};
use crate::redis_values::RecordView;
use crate::{Error, Result, Table};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use undb_types::KeyRange;

/// A stream is narrow if it reads at most this many shards when it is opened.
const NARROW_SHARDS_MAX: usize = 16;
/// This many narrow streams of a client have their own readers, so a client with few streams never reads other keys.
const OWN_READERS_MAX: usize = 32;
/// The most streams of a client that catch up at a time.
const CATCH_UPS_MAX: usize = 64;
/// The memory for the events that wait for all streams of a client.
const QUEUED_BYTES_MAX: usize = 64 << 20;
/// The first turn of a catch-up. Each turn that was too short doubles the next, so that even a slow connection makes progress.
const CATCH_UP_TURN_MIN: Duration = Duration::from_secs(2);
const CATCH_UP_TURN_MAX: Duration = Duration::from_secs(64);

/// The limits and the feeds of one client's narrow streams.
#[derive(Debug)]
pub(super) struct Sharing {
    own_readers: Arc<Semaphore>,
    catch_ups: Semaphore,
    /// Streams that need longer turns get only half of them, so that they do not delay new streams.
    long_catch_ups: Semaphore,
    pub queued_bytes: Arc<Semaphore>,
    /// By table id, and by whether they read raw records.
    tables: Mutex<HashMap<(u64, bool), Weak<Feeds>>>,
}

impl Default for Sharing {
    fn default() -> Self {
        Self {
            own_readers: Arc::new(Semaphore::new(OWN_READERS_MAX)),
            catch_ups: Semaphore::new(CATCH_UPS_MAX),
            long_catch_ups: Semaphore::new(CATCH_UPS_MAX / 2),
            queued_bytes: Arc::new(Semaphore::new(QUEUED_BYTES_MAX)),
            tables: Mutex::default(),
        }
    }
}

impl Sharing {
    /// Returns a permit if another narrow stream may have a reader of its own.
    pub fn own_reader(&self) -> Option<OwnedSemaphorePermit> {
        self.own_readers.clone().try_acquire_owned().ok()
    }

    /// Returns the queues in which a catch-up waits for a turn of this length, in order.
    pub fn catch_up_queues(&self, turn: Duration) -> Vec<&Semaphore> {
        let long = (turn > CATCH_UP_TURN_MIN).then_some(&self.long_catch_ups);
        long.into_iter().chain([&self.catch_ups]).collect()
    }

    pub fn is_memory_short(&self) -> bool {
        self.queued_bytes.available_permits() < QUEUED_BYTES_MAX / 2
    }

    fn feeds_of(&self, table: &Table, table_id: u64) -> Arc<Feeds> {
        let (mut tables, key) = (self.tables.lock(), (table_id, table.records == RecordView::Raw));
        // A handle that has seen its table deleted must not serve a newer handle.
        let has_same_route = |feeds: &Arc<Feeds>| Arc::ptr_eq(&feeds.table.route, &table.route);
        tables.get(&key).and_then(Weak::upgrade).filter(has_same_route).unwrap_or_else(|| {
            let feeds = Arc::new(Feeds::new(table.clone()));
            tables.retain(|_, feeds| feeds.strong_count() > 0);
            tables.insert(key, Arc::downgrade(&feeds));
            feeds
        })
    }
}

pub(super) fn is_narrow(table: &Table, range: &KeyRange) -> bool {
    super::feeds::shards_touched(table, range) <= NARROW_SHARDS_MAX
}

enum Phase {
    /// The next call starts a catch-up.
    Detached,
    CatchingUp(CatchUp),
    Member(Membership),
    Failed(Error),
}

pub(super) struct NarrowStream {
    feeds: Arc<Feeds>,
    cursor: ChangeCursor,
    watermark_ms: Option<u64>,
    phase: Phase,
    next_turn: Duration,
    /// The caller asks for progress, so a feed need not wake the stream for it.
    polls_progress: bool,
}

impl NarrowStream {
    pub async fn open(table: &Table, range: &KeyRange, from: &ChangesFrom) -> Result<Self> {
        let sharing = &table.core.change_calls.sharing;
        let feeds = sharing.feeds_of(table, table.id());
        let cursor = table.first_cursor(range, from, Some(&feeds.openings)).await?;
        Ok(Self {
            // The table may have been created again in the meantime.
            feeds: sharing.feeds_of(table, cursor.table_id),
            cursor,
            watermark_ms: None,
            phase: Phase::Detached,
            next_turn: CATCH_UP_TURN_MIN,
            polls_progress: false,
        })
    }

    pub fn cursor(&self) -> &ChangeCursor {
        &self.cursor
    }

    pub fn watermark_ms(&self) -> Option<u64> {
        self.watermark_ms
    }

    pub fn poll_progress(&mut self) {
        self.polls_progress = true;
        if let Phase::Member(membership) = &self.phase {
            membership.wake_only_for_events();
            self.watermark_ms = self.watermark_ms.max(membership.poll_progress(&mut self.cursor.positions));
        }
    }

    pub async fn next(&mut self) -> Result<ChangeBatch> {
        loop {
            self.phase = match &mut self.phase {
                Phase::Failed(error) => return Err(error.clone()),
                Phase::Detached => {
                    Phase::CatchingUp(CatchUp::start(self.feeds.clone(), self.cursor.clone(), self.next_turn))
                }
                Phase::CatchingUp(catch_up) => match catch_up.next().await {
                    Ok(CatchUpStep::Read(read)) => {
                        self.cursor = read.cursor;
                        self.watermark_ms = self.watermark_ms.max(read.watermark_ms);
                        return Ok(read.batch);
                    }
                    Ok(CatchUpStep::Joined(membership)) => {
                        self.next_turn = CATCH_UP_TURN_MIN;
                        if self.polls_progress {
                            membership.wake_only_for_events();
                        }
                        Phase::Member(membership)
                    }
                    Ok(CatchUpStep::TurnEnded) => {
                        self.next_turn = CATCH_UP_TURN_MAX.min(2 * self.next_turn);
                        Phase::Detached
                    }
                    Err(error) => Phase::Failed(error),
                },
                Phase::Member(membership) => match membership.next(&mut self.cursor.positions).await {
                    Some((batch, watermark_ms)) => {
                        self.watermark_ms = self.watermark_ms.max(watermark_ms);
                        return Ok(batch);
                    }
                    None => Phase::Detached,
                },
            };
        }
    }
}
