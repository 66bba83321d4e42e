//! All that is in memory, changed under one lock. No I/O happens here.
//!
//! ```text
//!   append, vote, purge ... ──> open frame ──> queue ──> (writer) in flight ──> file
//!                                                              │ fdatasync
//!                                                              └──> durable_seq, callbacks
//! ```
//! ## Invariants
//! - Records are added to frames in the order in which they change the groups: a checkpoint taken when a new
//!   frame is begun is the sum of all frames before it.
//! - `queue` and `open` hold frames of consecutive numbers and places, with cold ones between.
//! - A segment's `live` is the number of locations in `groups` that point into it, or that it names.

mod cold;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use foldhash::{HashMap, HashSet};
use undb_types::{GroupId, LogId};

use crate::active::{Active, Begin};
use crate::entry::{Done, Entry, LogOffset};
use crate::format::{CLASS_MIXED, Footer, ORIGIN_LOG, Record, RunStart, SegmentHeader, begun_in};
use crate::frame::{Answer, Frame, FrameBuilder};
use crate::gather::Gather;
use crate::group::{Group, Location};
use crate::recover::count_run;
use crate::{LogError, LogOptions};

/// Directory bytes that an entry takes at most, beyond its payload, with its share of a run's head.
const ENTRY_OVERHEAD_MAX: usize = 80;
/// What a cached payload takes beside its bytes.
const CACHE_OVERHEAD: usize = 64;

pub(crate) struct State {
    pub segment_bytes: u64,
    pub frame_bytes_max: usize,
    pub cache_bytes_max: usize,
    cold_bytes_min: u64,
    pub now_ms: fn() -> u64,

    /// Looked into a dozen times for each entry.
    pub groups: HashMap<GroupId, Group>,
    /// Since the log was opened: late calls must not bring a group back.
    pub dropped: HashSet<GroupId>,
    pub segments: BTreeMap<u64, Segment>,
    pub active: Active,
    cold: Option<Active>,
    mix: cold::Mix,
    /// Payload bytes of a commit, on average over the last main segment.
    pub commit_bytes: u64,
    pub durable_seq: u64,
    /// The last frame that was found when the log was opened.
    pub inherited_seq: u64,

    queue: VecDeque<Job>,
    pub gather: Gather,
    /// Frames that the writer took and has not synced.
    pub in_flight: Vec<Arc<Frame>>,
    /// Payload bytes in `open`, `queue` and `in_flight`.
    pub queued_bytes: usize,
    /// The last frame has records, and no later one says that it was synced.
    pub unproven: bool,
    /// Groups whose `committed` changed since it was last put into a frame.
    committed_dirty: BTreeSet<GroupId>,

    /// Cached payloads, oldest first: group, index, length.
    cache_order: VecDeque<(GroupId, u64, usize)>,
    pub cache_bytes: usize,

    /// The disk is full and the reserve is used.
    pub full: bool,
    /// The writer waits for room: what is queued is not durable before somebody frees some.
    pub stands: bool,
    pub closing: bool,
    /// The writer thread is gone: nobody calls back any more.
    pub ended: bool,
    pub poisoned: Option<String>,
}

pub(crate) struct Segment {
    pub bytes: u64,
    pub sealed: bool,
    pub deleting: bool,
    pub live: u64,
    /// The frame with the record that took the last live entry away.
    pub dead_seq: u64,
    pub pins: u32,
    pub class: u8,
    pub created_ms: u64,
}

enum Job {
    Frame(FrameBuilder),
    Roll(Box<Roll>),
    BeginCold(Box<Begin>),
    SealCold(Footer),
    Call(Answer),
    Probe(Answer),
}

/// What the writer does next.
pub(crate) enum Work {
    /// A complete frame to write, and who waits for it.
    Frame(Arc<Frame>, Vec<Answer>),
    Roll(Box<Roll>),
    BeginCold(Box<Begin>),
    SealCold(Footer),
    /// Somebody waits for what came before.
    Call(Answer),
    /// A sync that only tests the disk.
    Probe(Answer),
}

/// The end of one segment and the beginning of the next.
pub(crate) struct Roll {
    pub seal: Footer,
    pub begin: Begin,
}

impl Segment {
    pub fn new(bytes: u64, sealed: bool, header: &SegmentHeader) -> Self {
        Segment {
            bytes,
            sealed,
            deleting: false,
            live: 0,
            dead_seq: 0,
            pins: 0,
            class: header.class,
            created_ms: header.created_ms,
        }
    }

    pub fn purgeable(&self, durable_seq: u64) -> bool {
        self.sealed && self.live == 0 && self.dead_seq <= durable_seq
    }
}

impl State {
    /// A log whose next frame begins a new segment; `begin` must be called before anything else.
    pub fn new(log_id: u64, incarnation: u64, next_seq: u64, options: &LogOptions) -> Self {
        let (origin, class) = (ORIGIN_LOG, CLASS_MIXED);
        let before = SegmentHeader {
            log_id,
            segment: 0,
            incarnation,
            first_seq: next_seq,
            created_ms: 0,
            origin,
            class,
        };
        State {
            segment_bytes: options.segment_bytes,
            frame_bytes_max: options.frame_bytes_max,
            cache_bytes_max: options.cache_bytes,
            cold_bytes_min: options.cold_bytes_min,
            now_ms: options.now_ms,
            groups: HashMap::default(),
            dropped: HashSet::default(),
            segments: BTreeMap::new(),
            active: Active::new(before),
            cold: None,
            mix: cold::Mix::default(),
            commit_bytes: 0,
            durable_seq: next_seq - 1,
            inherited_seq: next_seq - 1,
            queue: VecDeque::new(),
            gather: Gather::default(),
            in_flight: Vec::new(),
            queued_bytes: 0,
            unproven: false,
            committed_dirty: BTreeSet::new(),
            cache_order: VecDeque::new(),
            cache_bytes: 0,
            full: false,
            stands: false,
            closing: false,
            ended: false,
            poisoned: None,
        }
    }

    /// Why nothing can be written any more, if so.
    pub fn refusal(&self) -> Option<LogError> {
        match &self.poisoned {
            Some(why) => Some(LogError::Poisoned(why.clone())),
            None => (self.closing || self.ended).then_some(LogError::Closed),
        }
    }

    pub fn has_work(&self) -> bool {
        self.active.open.is_some() || !self.queue.is_empty()
    }

    /// Every location must have been counted: for groups found at open.
    pub fn adopt(&mut self, groups: BTreeMap<GroupId, Group>) {
        for id in groups.values().flat_map(|group| &group.entries).flat_map(Location::segments) {
            self.segments.entry(id).and_modify(|segment| segment.live += 1);
        }
        self.groups = groups.into_iter().collect();
    }

    /// Begins a main segment: the next frames are placed in it.
    pub fn begin(&mut self, segment: u64) -> Begin {
        let (first_seq, created_ms, class) = (self.active.next_seq, (self.now_ms)(), self.next_class());
        if class == CLASS_MIXED {
            self.end_cold();
        }
        let header = SegmentHeader { segment, first_seq, created_ms, class, ..self.active.header };
        self.active = Active::new(header);
        let groups = BTreeMap::from_iter(&self.groups).into_iter();
        let begin = self.active.begin(groups.map(|(id, group)| Record::Checkpoint(*id, group.checkpoint())));
        // The checkpoint has just said it.
        self.committed_dirty.clear();
        self.segments.insert(segment, Segment::new(self.active.next_offset, false, &header));
        begin
    }

    /// How long a frame that begins now may get.
    fn frame_len_max(&self) -> usize {
        let room = self.segment_bytes.saturating_sub(self.active.next_offset);
        usize::try_from(room).map_or(self.frame_bytes_max, |room| room.min(self.frame_bytes_max))
    }

    /// The frame that takes `bytes` more, if it can; else a new one, in a new segment if need be.
    fn frame(&mut self, bytes: usize) -> &mut FrameBuilder {
        let len_max = self.frame_len_max();
        if self.active.open.as_ref().is_some_and(|frame| frame.has_records() && frame.len() + bytes > len_max)
        {
            self.close_frame();
        }
        if self.active.open.is_none() && self.active.is_full(bytes, self.segment_bytes) {
            self.roll();
        }
        self.active.frame()
    }

    /// No frame may be open.
    fn roll(&mut self) {
        let seal = self.active.footer();
        let begin = self.begin(self.active.id() + 1);
        self.queue.push_back(Job::Roll(Box::new(Roll { seal, begin })));
    }

    /// Seals the main and the cold segment before they are full, unless the main one is empty.
    pub fn end_segment(&mut self) {
        if self.active.frames > 0 {
            self.close_frame();
            self.end_cold();
            self.roll();
        }
    }

    fn close_frame(&mut self) {
        let Some(frame) = &mut self.active.open else { return };
        for group in std::mem::take(&mut self.committed_dirty) {
            if let Some(state) = self.groups.get(&group) {
                frame.record(&Record::Committed(group, state.committed));
            }
        }
        // IMPORTANT: before the frame that names its payloads, so that no sync comes between them the wrong way round.
        self.close_cold_frame();
        if let Some(frame) = self.active.close_frame() {
            self.queue_frame(frame);
        }
    }

    fn queue_frame(&mut self, builder: FrameBuilder) {
        self.segments
            .entry(builder.frame.place.segment)
            .and_modify(|segment| segment.bytes = builder.frame.end());
        self.queue.push_back(Job::Frame(builder));
    }

    /// Everything that is to be written, in order. The frames stay readable in `in_flight`.
    pub fn take(&mut self) -> Vec<Work> {
        self.close_frame();
        self.gather.took(self.queued_bytes);
        let mut works = Vec::with_capacity(self.queue.len());
        for job in self.queue.drain(..) {
            works.push(match job {
                Job::Roll(roll) => Work::Roll(roll),
                Job::BeginCold(begin) => Work::BeginCold(begin),
                Job::SealCold(footer) => Work::SealCold(footer),
                Job::Call(answer) => Work::Call(answer),
                Job::Probe(answer) => Work::Probe(answer),
                Job::Frame(frame) => {
                    self.unproven = frame.has_records();
                    let (frame, answers) = frame.finish(self.durable_seq);
                    let frame = Arc::new(frame);
                    self.in_flight.push(frame.clone());
                    Work::Frame(frame, answers)
                }
            });
        }
        works
    }

    /// Adds a record and gives the number of its frame.
    pub fn record(&mut self, record: &Record, bytes: usize) -> u64 {
        let frame = self.frame(bytes + ENTRY_OVERHEAD_MAX);
        frame.record(record);
        frame.frame.place.seq
    }

    /// `done` is called when everything so far is durable.
    pub fn on_durable(&mut self, done: Done) {
        self.answer(Answer { done, error: None });
    }

    /// `done` is called with an error, in its turn.
    pub fn refuse(&mut self, done: Done, error: LogError) {
        self.answer(Answer { done, error: Some(error) });
    }

    /// Queues a sync that only tests the disk.
    pub fn probe(&mut self, done: Done) {
        self.queue.push_back(Job::Probe(Answer { done, error: None }));
    }

    fn answer(&mut self, answer: Answer) {
        self.gather.came();
        match &mut self.active.open {
            Some(frame) => frame.dones.push(answer),
            None => self.queue.push_back(Job::Call(answer)),
        }
    }

    /// Puts entries into frames; `crcs` and `cold` are of their payloads. The caller has checked that they fit on.
    pub fn append(&mut self, id: GroupId, mut entries: &[Entry], mut crcs: &[u32], mut cold: &[bool]) {
        if let Some(first) = entries.first() {
            // What is replaced counts until the frame with the first new entry is durable: its segment must not go
            // before.
            let index = first.id.index;
            let seq = self.frame(first.payload.len() + ENTRY_OVERHEAD_MAX).frame.place.seq;
            self.cut(id, seq, |group, gone| group.truncate_from(index, gone));
        }
        while let Some((first, others)) = entries.split_first() {
            let mut bytes = self.frame(first.payload.len() + ENTRY_OVERHEAD_MAX).len();
            let len_max = self.frame_len_max();
            bytes += first.payload.len() + ENTRY_OVERHEAD_MAX;
            let joins = |next: &&Entry| {
                bytes += next.payload.len() + ENTRY_OVERHEAD_MAX;
                (next.id.term, next.id.leader) == (first.id.term, first.id.leader) && bytes <= len_max
            };
            let alike = others
                .iter()
                .zip(&cold[1..])
                .map_while(|(next, is_cold)| (*is_cold == cold[0]).then_some(next));
            let len = 1 + alike.take_while(joins).count();
            self.append_run(id, &entries[..len], crcs, cold[0]);
            (entries, crcs, cold) = (&entries[len..], &crcs[len..], &cold[len..]);
        }
        self.evict();
    }

    /// Puts entries of one term into the open frame, which has room for their payloads too.
    fn append_run(&mut self, id: GroupId, run: &[Entry], crcs: &[u32], is_cold: bool) {
        let Some(LogId { term, leader, index }) = run.first().map(|first| first.id) else { return };
        let (start, count) = (RunStart { group: id, term, leader, index }, run.len() as u64);
        let total: usize = run.iter().map(|entry| entry.payload.len()).sum();
        *(if is_cold { &mut self.mix.cold_bytes } else { &mut self.mix.hot_bytes }) += total as u64;
        let cold = is_cold
            .then(|| self.put_cold(&start, run, crcs, total + run.len() * ENTRY_OVERHEAD_MAX))
            .flatten();
        let frame = self.active.frame();
        let LogOffset { segment, mut offset } = frame.run(&start, run, crcs, cold);
        let (place, group) = (frame.frame.place, self.groups.entry(id).or_default());
        let lag = (place.segment - begun_in(segment)) as u32;
        for (entry, crc) in run.iter().zip(crcs.iter().copied()) {
            let len = entry.payload.len();
            self.cache_order.push_back((id, entry.id.index, len));
            let at = Location { segment, offset, len: len as u32, crc, term, leader, kind: entry.kind, lag };
            group.push(entry.id.index, at, entry.payload.clone());
            offset += len as u64;
        }
        // One note a run: a frame is durable as a whole.
        group.pending.push_back((place.seq, index + (count - 1)));
        self.cache_bytes += total + run.len() * CACHE_OVERHEAD;
        self.queued_bytes += total;
        count_run(&mut self.active.groups, id, index, count, total as u64);
        for id in [place.segment].into_iter().chain(cold.map(|at| at.segment)) {
            self.segments.entry(id).and_modify(|segment| segment.live += count);
        }
    }

    /// Changes a group by `change`, which reports each entry that it removes; `seq` is the frame that says so.
    pub fn cut<T>(
        &mut self,
        id: GroupId,
        seq: u64,
        change: impl FnOnce(&mut Group, &mut dyn FnMut(&Location)) -> T,
    ) -> T {
        let segments = &mut self.segments;
        let mut gone = |at: &Location| {
            for id in at.segments() {
                segments
                    .entry(id)
                    .and_modify(|segment| (segment.live, segment.dead_seq) = (segment.live - 1, seq));
            }
        };
        change(self.groups.entry(id).or_default(), &mut gone)
    }

    /// Forgets a group and its entries.
    pub fn remove_group(&mut self, id: GroupId, seq: u64) {
        self.cut(id, seq, |group, gone| group.truncate_from(0, gone));
        self.groups.remove(&id);
        self.committed_dirty.remove(&id);
        self.dropped.insert(id);
    }

    pub fn set_committed(&mut self, id: GroupId, committed: Option<LogId>) {
        let group = self.groups.entry(id).or_default();
        if group.committed != committed {
            group.committed = committed;
            self.committed_dirty.insert(id);
        }
    }

    /// Puts what is saved lazily into a frame; true if there was something.
    pub fn write_lazy(&mut self) -> bool {
        if !self.committed_dirty.is_empty() {
            self.frame(ENTRY_OVERHEAD_MAX);
        }
        self.active.open.is_some()
    }

    /// Begins a frame for what its header says: all before it is synced.
    pub fn prove(&mut self) {
        self.frame(0);
    }

    /// Drops cached payloads over the budget, oldest first. Those that are not in a file yet can still be
    /// read from their frame.
    pub fn evict(&mut self) {
        while let Some((id, index, len)) = self.cache_order.front().copied() {
            let group = self.groups.get_mut(&id);
            // Replaced and purged entries have left their group's cache before.
            let cached = group.filter(|group| group.cached_from() == index && !group.cache.is_empty());
            if cached.is_some() && self.cache_bytes <= self.cache_bytes_max {
                break;
            }
            if let Some(group) = cached {
                group.cache.pop_front();
            }
            self.cache_order.pop_front();
            self.cache_bytes -= len + CACHE_OVERHEAD;
        }
    }

    /// Everything up to main frame `seq` is synced; `frames` were the first in flight.
    pub fn synced(&mut self, seq: u64, frames: &[Arc<Frame>]) {
        self.durable_seq = self.durable_seq.max(seq);
        self.gather.synced();
        self.in_flight.drain(..frames.len());
        for frame in frames {
            self.queued_bytes -= frame.payload_bytes;
            for id in &frame.groups {
                if let Some(group) = self.groups.get_mut(id) {
                    group.durable_through(seq);
                }
            }
        }
        self.evict();
    }

    /// Bytes that are not in a file yet, in their pieces.
    pub fn unwritten(&self, segment: u64, offset: u64, len: usize) -> Option<Vec<Bytes>> {
        let queued = self.queue.iter().filter_map(|job| match job {
            Job::Frame(builder) => Some(&builder.frame),
            _ => None,
        });
        let in_flight = self.in_flight.iter().map(|frame| &**frame);
        let open = self
            .cold
            .iter()
            .chain([&self.active])
            .flat_map(|active| &active.open)
            .map(|builder| &builder.frame);
        in_flight.chain(queued).chain(open).find_map(|frame| frame.slices(segment, offset, len))
    }
}
