//! The feeds of one table. A feed is one reader of a key range, whose changes go to the narrow streams that are its members.
//!
//! A new feed covers as many keys of its first member's shards as no other feed does, so that later streams can join it. A feed
//! that receives many changes between its members' keys is divided there.
//!
//! ## Invariants
//! - A member's inbox has all changes of its keys that the feed has read since the member joined, or last emptied the inbox.
//! - A feed never waits for a member. It removes a member whose changes it cannot keep, and that stream catches up by itself.
//! - A feed reads only shards that each of its members would read, so an outage of another shard stops no member's watermark.
//! - A feed ends with its last member.

use super::openings::Openings;
use super::reader::Reader;
use super::{ChangeBatch, ChangeCursor, ChangeEvent};
use crate::Table;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::hash::Hash;
use std::sync::Arc;
use tokio::sync::{Notify, OwnedSemaphorePermit};
use tokio::task::AbortHandle;
use tokio::time::Instant;
use undb_types::{KeyRange, Positions, encode_key};

/// A member with more than this in its inbox gets no further batch.
const INBOX_BYTES_MAX: usize = 1 << 20;
/// What an event counts for in addition to its key and value.
const EVENT_BYTES: usize = 256;
/// The rate of changes that a feed may read for nobody, for each member and in total.
const UNWANTED_BYTES_PER_MEMBER_SECOND: usize = 1 << 10;
const UNWANTED_BYTES_PER_SECOND_MAX: usize = 256 << 10;
/// A feed is divided when it is this far above that rate.
const UNWANTED_BURST_BYTES: usize = 256 << 10;
/// Feeds are not divided for that reason once a table has this many more feeds than shards. Each subscription costs its store
/// some work for every write to the shard.
const EXTRA_FEEDS_MAX: usize = 256;
/// The watermark of a feed with several shards advances in small steps, which are not worth waking all members for.
const WATERMARK_STEP_MS: u64 = 200;

type FeedId = u64;
type MemberId = u64;

pub(super) struct Feeds {
    pub table: Table,
    pub openings: Arc<Openings>,
    /// Leaf lock.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    feeds: HashMap<FeedId, Feed>,
    members: HashMap<MemberId, Member>,
    last_id: u64,
}

struct Feed {
    range: KeyRange,
    cursor: ChangeCursor,
    watermark_ms: Option<u64>,
    /// The watermark for which the members were last woken.
    announced_ms: u64,
    shards: usize,
    /// The members, by the prefix that all their keys have.
    by_prefix: BTreeSet<(Bytes, MemberId)>,
    prefix_lens: BTreeSet<usize>,
    /// The bytes that were read for nobody beyond the allowed rate, as of `unwanted_at`.
    unwanted_bytes: usize,
    unwanted_at: Instant,
    task: AbortHandle,
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Member {
    feed: FeedId,
    range: KeyRange,
    inbox: Inbox,
    news: Arc<Notify>,
    /// The stream asks for the watermark when it needs it, so it is woken only for events.
    polls_progress: bool,
}

/// The events that become a member's next batch.
#[derive(Default)]
struct Inbox {
    events: Vec<Arc<QueuedEvent>>,
    bytes: usize,
    coalesced: bool,
    /// Its events were already waiting at the feed's last watermark.
    is_neglected: bool,
}

/// An event is stored once for all members that wait for it.
struct QueuedEvent {
    event: ChangeEvent,
    encoded_key: Bytes,
    memory: OwnedSemaphorePermit,
}

/// Removes the members of a feed, however its task ends.
struct RunningFeed<'a> {
    feeds: &'a Feeds,
    id: FeedId,
}

impl Drop for RunningFeed<'_> {
    fn drop(&mut self) {
        let mut state = self.feeds.state.lock();
        for member in state.member_ids(self.id) {
            state.remove_member(member);
        }
    }
}

/// A stream's place in a feed. Dropping it leaves the feed.
pub(super) struct Membership {
    feeds: Arc<Feeds>,
    id: MemberId,
    news: Arc<Notify>,
}

impl Drop for Membership {
    fn drop(&mut self) {
        self.feeds.state.lock().remove_member(self.id);
    }
}

impl Membership {
    /// Returns false if the feed has removed this member.
    pub fn is_current(&self) -> bool {
        self.feeds.state.lock().members.contains_key(&self.id)
    }

    /// Waits for the changes after `positions`, advances the positions, and returns the changes with the feed's watermark.
    ///
    /// It returns `None` if the feed has removed this member. Dropping the future loses nothing.
    pub async fn next(&self, positions: &mut Positions) -> Option<(ChangeBatch, Option<u64>)> {
        self.news.notified().await;
        self.advance(positions, |member| Some(std::mem::take(&mut member.inbox)))
    }

    /// Makes `next` return only for events.
    pub fn wake_only_for_events(&self) {
        if let Some(member) = self.feeds.state.lock().members.get_mut(&self.id) {
            member.polls_progress = true;
        }
    }

    /// Advances the positions and returns the watermark, unless events are waiting.
    pub fn poll_progress(&self, positions: &mut Positions) -> Option<u64> {
        self.advance(positions, |member| member.inbox.events.is_empty().then(Inbox::default))?.1
    }

    /// The inbox and the feed's positions are read under one lock, so that the positions cover no later event.
    fn advance(
        &self,
        positions: &mut Positions,
        take_inbox: impl FnOnce(&mut Member) -> Option<Inbox>,
    ) -> Option<(ChangeBatch, Option<u64>)> {
        let mut guard = self.feeds.state.lock();
        let state = &mut *guard;
        let member = state.members.get_mut(&self.id)?;
        let (inbox, feed) = (take_inbox(member)?, state.feeds.get(&member.feed)?);
        let (reached, watermark_ms) = (feed.cursor.positions.within(&member.range)?, feed.watermark_ms);
        drop(guard);
        // The stream's own reader may have been ahead of the feed.
        let is_new = |queued: &&Arc<QueuedEvent>| {
            positions.get(&queued.encoded_key).is_some_and(|position| queued.event.position > position)
        };
        let events: Vec<_> = inbox.events.iter().filter(is_new).map(|queued| queued.event.clone()).collect();
        for (range, position) in spans_behind(positions, &reached) {
            positions.set(&range, position);
        }
        let is_scanned = inbox.coalesced && !events.is_empty();
        Some((ChangeBatch { events, is_scanned, ..Default::default() }, watermark_ms))
    }
}

impl Feeds {
    pub fn new(table: Table) -> Self {
        Self { table, openings: Arc::default(), state: Mutex::default() }
    }

    /// Joins a feed that covers a range. The member gets the changes after the returned positions.
    pub fn join_existing(self: &Arc<Self>, range: &KeyRange) -> Option<(Membership, Positions)> {
        let mut state = self.state.lock();
        let (feed, since) = state.covering(range, &shard_bounds(&self.table, range))?;
        Some((self.add_member(&mut state, feed, range.clone()), since))
    }

    /// Like `join_existing`, but starts a feed at the cursor if there is none.
    pub fn join(self: &Arc<Self>, cursor: &ChangeCursor) -> (Membership, Positions) {
        let range = cursor.positions.range();
        let bounds = shard_bounds(&self.table, &range);
        let mut state = self.state.lock();
        let (feed, since) = state.covering(&range, &bounds).unwrap_or_else(|| {
            // The added keys are in the same shards as the first and the last key, so the same positions are valid for them.
            let KeyRange { start, end } = state.widened(&range, &bounds);
            let mut starts: Vec<_> = cursor.positions.spans().map(|(span, at)| (span.start, at)).collect();
            starts[0].0 = start;
            let positions = Positions::from_starts(starts, end).unwrap_or_else(|| cursor.positions.clone());
            let feed = self.start_feed(&mut state, ChangeCursor { positions, ..cursor.clone() });
            (feed, cursor.positions.clone())
        });
        (self.add_member(&mut state, feed, range), since)
    }

    fn add_member(self: &Arc<Self>, state: &mut State, feed: FeedId, range: KeyRange) -> Membership {
        let (id, news) = (state.new_id(), Arc::<Notify>::default());
        let member =
            Member { feed, range, inbox: Inbox::default(), news: news.clone(), polls_progress: false };
        state.members.insert(id, member);
        state.assign(id, feed);
        Membership { feeds: self.clone(), id, news }
    }

    fn start_feed(self: &Arc<Self>, state: &mut State, cursor: ChangeCursor) -> FeedId {
        let (id, range) = (state.new_id(), cursor.positions.range());
        // Detached: the feed aborts it when its last member leaves.
        let task = tokio::spawn(self.clone().read(id, cursor.clone()));
        let feed = Feed {
            shards: shards_touched(&self.table, &range),
            range,
            cursor,
            watermark_ms: None,
            announced_ms: 0,
            by_prefix: BTreeSet::new(),
            prefix_lens: BTreeSet::new(),
            unwanted_bytes: 0,
            unwanted_at: Instant::now(),
            task: task.abort_handle(),
        };
        state.feeds.insert(id, feed);
        id
    }

    async fn read(self: Arc<Self>, id: FeedId, cursor: ChangeCursor) {
        let _running = RunningFeed { feeds: &self, id };
        let mut reader = Reader::new(self.table.clone(), cursor, false);
        // The members' own readers report an error, if it concerns them.
        while let Ok(batch) = reader.next().await {
            self.distribute(id, batch, &reader);
        }
    }

    /// Gives a batch to the members of a feed, and divides the feed if that has become necessary.
    fn distribute(self: &Arc<Self>, id: FeedId, batch: ChangeBatch, reader: &Reader) {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        let Some(feed) = state.feeds.get_mut(&id) else { return };
        let (partitioning, mut busy_key) = (self.table.partitioning(), None);
        let (mut deliveries, mut removed) = (HashMap::<MemberId, Vec<_>>::new(), Vec::new());
        feed.forgive_unwanted(Instant::now());
        for event in batch.events {
            let key = encode_key(partitioning, &event.key.hash, &event.key.sort);
            let bytes = EVENT_BYTES + 2 * key.len() + event.record.value.len();
            let wants = |id: &MemberId| state.members.get(id).is_some_and(|one| one.range.contains(&key));
            let receivers: Vec<_> = feed.candidates(&key).filter(wants).collect();
            if receivers.is_empty() {
                feed.unwanted_bytes += bytes;
                if feed.unwanted_bytes > UNWANTED_BURST_BYTES {
                    (feed.unwanted_bytes, busy_key) = (0, Some(key));
                }
            } else if let Some(queued) = self.queue(event, key, bytes) {
                for member in receivers {
                    deliveries.entry(member).or_default().push(queued.clone());
                }
            } else {
                removed.extend(receivers);
            }
        }
        for (id, events) in deliveries {
            if state.members.get_mut(&id).is_some_and(|member| !member.deliver(events, batch.is_scanned)) {
                removed.push(id);
            }
        }
        feed.cursor.positions = reader.cursor().positions.clone();
        feed.watermark_ms = reader.watermark_ms();
        if let Some(time_ms) = feed.watermark_ms.filter(|ms| *ms >= feed.announced_ms + WATERMARK_STEP_MS) {
            feed.announced_ms = time_ms;
            // Streams that are not read must not keep the memory from the others.
            let is_memory_short = self.table.core.change_calls.sharing.is_memory_short();
            for (_, id) in &feed.by_prefix {
                let Some(member) = state.members.get_mut(id) else { continue };
                if member.inbox.is_neglected && is_memory_short {
                    removed.push(*id);
                }
                member.inbox.is_neglected = !member.inbox.events.is_empty();
                if !member.polls_progress {
                    member.news.notify_one();
                }
            }
        }
        let shards = shards_touched(&self.table, &feed.range);
        let was_split = shards > std::mem::replace(&mut feed.shards, shards);
        for member in removed {
            state.remove_member(member);
        }
        let may_add_feed = state.feeds.len() < self.table.shard_count() + EXTRA_FEEDS_MAX;
        if was_split {
            self.divide(state, id, |range| shard_bounds(&self.table, range));
        } else if let Some(key) = busy_key.filter(|_| may_add_feed) {
            self.divide(state, id, |range| range.start > key);
        }
    }

    /// Returns `None` if the client's memory for events is in use.
    fn queue(&self, mut event: ChangeEvent, encoded_key: Bytes, bytes: usize) -> Option<Arc<QueuedEvent>> {
        let memory = self.table.core.change_calls.sharing.queued_bytes.clone();
        let memory = memory.try_acquire_many_owned(bytes.try_into().ok()?).ok()?;
        // Without a copy, the value would keep its whole response alive.
        event.record.value = Bytes::copy_from_slice(&event.record.value);
        Some(Arc::new(QueuedEvent { event, encoded_key, memory }))
    }

    /// Replaces a feed with one for each group of its members. Each covers only the keys from its first member to its last.
    fn divide<G: Eq + Hash>(self: &Arc<Self>, state: &mut State, id: FeedId, group: impl Fn(&KeyRange) -> G) {
        let Some(old) = state.feeds.remove(&id) else { return };
        let mut groups = HashMap::<G, (KeyRange, Vec<MemberId>)>::new();
        for (_, id) in &old.by_prefix {
            let Some(Member { range, .. }) = state.members.get(id) else { continue };
            let (all, ids) = groups.entry(group(range)).or_insert_with(|| (range.clone(), Vec::new()));
            *all = hull(all, range);
            ids.push(*id);
        }
        for (range, ids) in groups.into_values() {
            let positions = old.cursor.positions.within(&range).expect("a feed covers its members");
            let feed = self.start_feed(state, ChangeCursor { positions, ..old.cursor.clone() });
            for member in ids {
                state.assign(member, feed);
            }
        }
    }
}

impl State {
    fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Returns a feed that covers `range` and stays within `bounds`, with its positions for that range.
    fn covering(&self, range: &KeyRange, bounds: &KeyRange) -> Option<(FeedId, Positions)> {
        let fits = |feed: &Feed| feed.range.covers(range) && bounds.covers(&feed.range);
        let (id, feed) = self.feeds.iter().find(|(_, feed)| fits(feed))?;
        Some((*id, feed.cursor.positions.within(range)?))
    }

    /// Extends a range on both sides, up to the next feed within the same shards, or else to their bounds.
    fn widened(&self, range: &KeyRange, shards: &KeyRange) -> KeyRange {
        let mut bounds = shards.clone();
        for taken in self.feeds.values().map(|feed| &feed.range).filter(|taken| shards.covers(taken)) {
            if taken.start < range.start {
                let start = if taken.contains(&range.start) { &range.start } else { &taken.end };
                bounds.start = bounds.start.max(start.clone());
            }
            if !range.end.is_empty() && (taken.end.is_empty() || taken.end > range.end) {
                let end = taken.start.clone().max(range.end.clone());
                bounds = bounds.intersect(&KeyRange { start: Bytes::new(), end });
            }
        }
        bounds
    }

    fn assign(&mut self, id: MemberId, feed_id: FeedId) {
        if let (Some(member), Some(feed)) = (self.members.get_mut(&id), self.feeds.get_mut(&feed_id)) {
            let prefix = common_prefix(&member.range);
            member.feed = feed_id;
            feed.prefix_lens.insert(prefix.len());
            feed.by_prefix.insert((prefix, id));
        }
    }

    fn member_ids(&self, feed: FeedId) -> Vec<MemberId> {
        self.feeds.get(&feed).into_iter().flat_map(|feed| &feed.by_prefix).map(|(_, id)| *id).collect()
    }

    fn remove_member(&mut self, id: MemberId) {
        let Some(member) = self.members.remove(&id) else { return };
        member.news.notify_one();
        let Some(feed) = self.feeds.get_mut(&member.feed) else { return };
        feed.by_prefix.remove(&(common_prefix(&member.range), id));
        if feed.by_prefix.is_empty() {
            self.feeds.remove(&member.feed);
        }
    }
}

impl Feed {
    /// Returns the members whose ranges can contain a key.
    fn candidates(&self, key: &Bytes) -> impl Iterator<Item = MemberId> {
        let prefixes = self.prefix_lens.range(..=key.len()).map(|len| key.slice(..*len));
        prefixes
            .flat_map(|prefix| self.by_prefix.range((prefix.clone(), 0)..=(prefix, MemberId::MAX)))
            .map(|(_, id)| *id)
    }

    fn forgive_unwanted(&mut self, now: Instant) {
        let rate = UNWANTED_BYTES_PER_SECOND_MAX.min(self.by_prefix.len() * UNWANTED_BYTES_PER_MEMBER_SECOND);
        let elapsed = now - std::mem::replace(&mut self.unwanted_at, now);
        let allowed = (elapsed.as_secs_f64() * rate as f64) as usize;
        self.unwanted_bytes = self.unwanted_bytes.saturating_sub(allowed);
    }
}

impl Member {
    /// Returns false if the inbox is full. A coalesced batch needs an empty inbox, because it must not be joined with another.
    fn deliver(&mut self, events: Vec<Arc<QueuedEvent>>, coalesced: bool) -> bool {
        let inbox = &mut self.inbox;
        if !inbox.events.is_empty() && (coalesced || inbox.coalesced || inbox.bytes > INBOX_BYTES_MAX) {
            return false;
        }
        inbox.bytes += events.iter().map(|queued| queued.memory.num_permits()).sum::<usize>();
        inbox.coalesced = coalesced;
        inbox.events.extend(events);
        self.news.notify_one();
        true
    }
}

/// Returns the keys for which `positions` is below `target`, with their positions in `target`.
pub(super) fn spans_behind(positions: &Positions, target: &Positions) -> Vec<(KeyRange, u64)> {
    let mut behind = Vec::new();
    for (range, wanted) in target.spans() {
        let Some(own) = positions.within(&range) else { continue };
        behind.extend(own.spans().filter(|(_, at)| *at < wanted).map(|(range, _)| (range, wanted)));
    }
    behind
}

/// Counts the shards that have keys of a range, as far as the client knows.
pub(super) fn shards_touched(table: &Table, range: &KeyRange) -> usize {
    let routes = table.route.current();
    let shards = routes.shards();
    let up_to_first = shards.partition_point(|shard| shard.range.start <= range.start);
    let up_to_last = shards.partition_point(|shard| range.end.is_empty() || shard.range.start < range.end);
    1 + up_to_last.saturating_sub(up_to_first)
}

/// Returns all keys of those shards.
pub(super) fn shard_bounds(table: &Table, range: &KeyRange) -> KeyRange {
    let routes = table.route.current();
    hull(&routes.locate(&range.start).range, &routes.locate_before(&range.end).range)
}

/// Returns the smallest range that covers both.
fn hull(a: &KeyRange, b: &KeyRange) -> KeyRange {
    let end = if a.end.is_empty() || b.end.is_empty() { Bytes::new() } else { (&a.end).max(&b.end).clone() };
    KeyRange { start: (&a.start).min(&b.start).clone(), end }
}

/// Returns a prefix that every key of a range has.
fn common_prefix(range: &KeyRange) -> Bytes {
    range.start.slice(..range.start.iter().zip(range.end.iter()).take_while(|(a, b)| a == b).count())
}
