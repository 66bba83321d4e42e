//! The log's face.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use bytes::Bytes;
use smallvec::SmallVec;
use undb_types::{GroupId, LogId};
use undb_vfs::{Foreground, Fs};

use crate::entry::{
    Done, ENTRY_BYTES_MAX, Entry, GroupState, IsCold, LogCounters, LogOffset, VOTE_BYTES_MAX,
};
use crate::files::Files;
use crate::format::Record;
use crate::lock::{Mutex, MutexGuard};
use crate::shared::Shared;
use crate::state::State;
use crate::writer::{Writer, Written};
use crate::{LogError, LogOptions};

/// The log of one store. Clones share it; it is closed with the last of them.
///
/// Writing calls return at once and are ordered among themselves: what is called first is durable first and
/// is called back first. Their effect is visible to reads at once.
#[derive(Clone)]
pub struct Log(Arc<Handle>);

struct Handle {
    shared: Arc<Shared>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl std::fmt::Debug for Log {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Log").field("dir", &self.0.shared.files.dir).finish_non_exhaustive()
    }
}

impl Log {
    /// Opens the log in `dir`, or creates it. Fails without having changed anything when what is there is
    /// damaged, foreign, newer or in use.
    pub fn open(fs: Arc<dyn Fs>, dir: &Path, options: LogOptions) -> Result<Log, LogError> {
        let (shared, segment, file) = Shared::open(fs, dir, options)?;
        let writer = Writer {
            shared: shared.clone(),
            main: Written { segment, file, is_recycled: false },
            cold: None,
        };
        let thread = std::thread::Builder::new()
            .name("undb-log".into())
            .spawn(move || writer.run())
            .map_err(LogError::io("start the writer of", dir))?;
        let _ = shared.writer_thread.set(thread.thread().id());
        Ok(Log(Arc::new(Handle { shared, thread: Mutex::new(Some(thread)) })))
    }

    fn state_mut(&self) -> MutexGuard<'_, State> {
        self.0.shared.state.lock()
    }

    pub(crate) fn files(&self) -> &Files {
        &self.0.shared.files
    }

    pub(crate) fn inherited_frame(&self) -> u64 {
        self.state_mut().inherited_seq
    }

    pub(crate) fn durable_frame(&self) -> u64 {
        self.state_mut().durable_seq
    }

    /// Groups that have a state or entries, ascending.
    pub fn groups(&self) -> Vec<GroupId> {
        let mut groups: Vec<GroupId> = self.state_mut().groups.keys().copied().collect();
        groups.sort_unstable();
        groups
    }

    /// What a group's log holds; a group that was never written has nothing.
    pub fn state(&self, group: GroupId) -> GroupState {
        self.state_mut().groups.get(&group).map(|group| group.state()).unwrap_or_default()
    }

    /// Appends entries that follow the group's last one, or replace it and those behind the first of them.
    ///
    /// Readable at once; `done` is called when synced. Waits while too much is queued. On a full disk it is
    /// refused with [`LogError::DiskFull`] and nothing is changed.
    pub fn append(&self, group: GroupId, entries: Vec<Entry>, done: Done) {
        if self.is_full() {
            self.check_space();
        }
        self.queue_append(group, entries, done, false)
            .into_iter()
            .for_each(|state| self.notify_writer(state));
    }

    /// Appends as [`Log::append`] does, but leaves an idle writer asleep, so that the appends of several groups share one
    /// sync. Call [`Log::wake_writer`] after the last of them.
    ///
    /// A full disk does not refuse it, because the reserve pays. The caller decides beforehand what is worth that.
    pub fn append_without_waking(&self, group: GroupId, entries: Vec<Entry>, done: Done) {
        drop(self.queue_append(group, entries, done, true));
    }

    /// Makes the writer sync the appends that are queued.
    pub fn wake_writer(&self) {
        self.notify_writer(self.state_mut());
    }

    /// Returns the locked state, unless the append was refused.
    fn queue_append(
        &self,
        group: GroupId,
        entries: Vec<Entry>,
        done: Done,
        may_use_reserve: bool,
    ) -> Option<MutexGuard<'_, State>> {
        // Outside the lock: this is most of the work.
        let crcs: SmallVec<u32, 8> = entries.iter().map(|entry| crc32c::crc32c(&entry.payload)).collect();
        let is_cold =
            |entry: &Entry| self.0.shared.is_cold.get().is_some_and(|is_cold| is_cold(group, &entry.payload));
        let cold: SmallVec<bool, 8> = entries.iter().map(is_cold).collect();
        let mut state = self.wait_for_queue();
        if let Some(error) = self.refuse_append(&state, group, &entries, may_use_reserve) {
            self.refuse(state, done, error);
            return None;
        }
        state.append(group, &entries, &crcs, &cold);
        state.on_durable(done);
        Some(state)
    }

    /// From the next segment on, cold payloads go to segments of their own where that pays. Only the first call counts.
    pub fn keep_cold_apart(&self, is_cold: IsCold) {
        self.0.shared.is_cold.get_or_init(|| is_cold);
    }

    /// True while commits are so large that entries should be all hot or all cold.
    pub fn has_large_commits(&self) -> bool {
        self.state_mut().commit_bytes / 2 > self.0.shared.options.cold_bytes_min
    }

    /// Saves a vote.
    pub fn save_vote(&self, group: GroupId, vote: Bytes, done: Done) {
        let mut state = self.state_mut();
        if vote.len() > VOTE_BYTES_MAX {
            let error = LogError::TooLarge { what: "vote", bytes: vote.len(), max: VOTE_BYTES_MAX };
            return self.refuse(state, done, error);
        }
        if let Some(error) = refuse_group(&state, group) {
            return self.refuse(state, done, error);
        }
        state.record(&Record::Vote(group, vote.clone()), vote.len());
        state.groups.entry(group).or_default().vote = Some(vote);
        self.enqueue(state, done);
    }

    /// Saves what is committed with whatever is written next; costs no sync of its own.
    pub fn save_committed(&self, group: GroupId, id: Option<LogId>) {
        let mut state = self.state_mut();
        if refuse_group(&state, group).is_none() {
            state.set_committed(group, id);
        }
    }

    /// Removes the entries behind `last`; `None`: all.
    pub fn truncate_after(&self, group: GroupId, last: Option<LogId>, done: Done) {
        let mut state = self.state_mut();
        if let Some(error) = refuse_group(&state, group) {
            return self.refuse(state, done, error);
        }
        let from = last.map_or(0, |last| last.index.saturating_add(1));
        if state.groups.get(&group).is_some_and(|group| group.end() > from) {
            let seq = state.record(&Record::Truncate(group, last), 0);
            state.cut(group, seq, |group, gone| {
                group.truncate_from(from, gone);
                if let Some(last) = last {
                    group.name_last(last);
                }
            });
        }
        self.enqueue(state, done);
    }

    /// Declares the entries up to `upto` not needed any more. Their bytes stay until the segment is deleted.
    pub fn purge(&self, group: GroupId, upto: LogId, done: Done) {
        let mut state = self.state_mut();
        if let Some(error) = refuse_group(&state, group) {
            return self.refuse(state, done, error);
        }
        let purged = state.groups.get(&group).and_then(|group| group.purged);
        if purged.is_none_or(|purged| purged.index < upto.index) {
            let seq = state.record(&Record::Purge(group, upto), 0);
            state.cut(group, seq, |group, gone| group.purge(upto, gone));
            state.evict();
        }
        self.enqueue(state, done);
    }

    /// Forgets a group. Its id must never be used again.
    pub fn drop_group(&self, group: GroupId, done: Done) {
        let mut state = self.state_mut();
        if let Some(error) = state.refusal() {
            return self.refuse(state, done, error);
        }
        if state.groups.contains_key(&group) {
            let seq = state.record(&Record::Drop(group), 0);
            state.remove_group(group, seq);
            state.evict();
        } else {
            state.dropped.insert(group);
        }
        self.enqueue(state, done);
        self.confirm(group);
    }

    /// True while the group's log may lack entries, or a vote, that were acknowledged as durable: at this open or an
    /// earlier one the tail of the log was cut, and nothing could prove that a crash had torn it.
    ///
    /// Such a replica must neither vote nor stand for election: with one lagging peer it could elect a leader that
    /// misses a committed write. It may take entries and snapshots. Once a leader has brought it up to an index that
    /// was committed after this open, call [`Log::confirm`]. When power fails everywhere, every replica of a group may
    /// be in this state; then the longest log among *all* its voters (not a quorum) holds whatever was committed.
    ///
    /// A group whose first record was in what was cut is not known here; its owner's records say that it had begun.
    pub fn is_unconfirmed(&self, group: GroupId) -> bool {
        self.0.shared.unconfirmed.lock().contains(group)
    }

    /// True while the group may lack entries that had certainly been acknowledged: a part of the last segment had
    /// rotted when it was opened. It is unconfirmed too; but no quorum makes up for what only this log may have had.
    pub fn has_forgotten(&self, group: GroupId) -> bool {
        self.0.shared.unconfirmed.lock().has_forgotten(group)
    }

    /// Records that these groups [have forgotten](Log::has_forgotten) entries, because another process has proved it. They
    /// count as such even after an error, but only until the log is closed.
    pub fn mark_forgotten(&self, groups: &BTreeSet<GroupId>) -> Result<(), LogError> {
        let Files { fs, dir, .. } = self.files();
        let added = self.0.shared.unconfirmed.lock().add_forgotten(&**fs, dir, groups);
        added.map_err(LogError::io("record the lost entries of", dir))
    }

    /// The same for its last vote, which may have rotted also where all its entries are there.
    pub fn has_forgotten_vote(&self, group: GroupId) -> bool {
        self.0.shared.unconfirmed.lock().has_forgotten_vote(group)
    }

    /// True when entries of the group were in a part of the log that had rotted when it was opened. Reading them fails.
    pub fn has_lost_entries(&self, group: GroupId) -> bool {
        self.state_mut().groups.get(&group).is_some_and(|group| group.has_lost)
    }

    /// A leader has vouched for the group's log: it counts again. Now and then this writes a small file.
    pub fn confirm(&self, group: GroupId) {
        let Files { fs, dir, .. } = &self.0.shared.files;
        self.0.shared.unconfirmed.lock().remove(&**fs, dir, group);
    }

    /// Where an entry's payload lies, or will lie once written.
    pub fn locate(&self, group: GroupId, index: u64) -> Option<LogOffset> {
        Some(self.state_mut().groups.get(&group)?.get(index)?.offset())
    }

    /// The main segment that was being written when an entry came. It never falls from one entry of a group to the next.
    pub fn segment_of(&self, group: GroupId, index: u64) -> Option<u64> {
        Some(self.state_mut().groups.get(&group)?.get(index)?.named_in())
    }

    /// The id of an entry, as far as memory knows: no file is read.
    pub fn id_at(&self, group: GroupId, index: u64) -> Option<LogId> {
        self.state_mut().groups.get(&group)?.get(index)?.known_id(index)
    }

    /// The highest index that is durable, purged ones included. A rotated memtable is flushed only when the
    /// log is durable through its last entry.
    pub fn durable_index(&self, group: GroupId) -> Option<u64> {
        let state = self.state_mut();
        let group = state.groups.get(&group)?;
        group.durable.max(group.purged.map(|purged| purged.index))
    }

    /// Waits until an entry that was appended is durable. Not to be called from a [`Done`]. While the disk has no room for
    /// it that is an error, and the entry stays queued: who waits may be the one who would free some.
    pub fn wait_durable(&self, id: GroupId, index: u64) -> Result<(), LogError> {
        let mut state = self.state_mut();
        loop {
            let group = state.groups.get(&id).ok_or(LogError::NoEntry { group: id, index })?;
            if group.durable.max(group.purged.map(|purged| purged.index)) >= Some(index) {
                return Ok(());
            }
            if group.end() <= index {
                return Err(LogError::NoEntry { group: id, index });
            }
            if let Some(why) = &state.poisoned {
                return Err(LogError::Poisoned(why.clone()));
            }
            if state.ended {
                return Err(LogError::Closed);
            }
            if state.stands {
                return Err(LogError::DiskFull { dir: self.0.shared.files.dir.clone() });
            }
            self.0.shared.durable.wait(&mut state);
        }
    }

    /// Waits until everything so far is durable, what is saved lazily included.
    pub fn flush(&self) -> Result<(), LogError> {
        let (sender, receiver) = std::sync::mpsc::sync_channel(1);
        let mut state = self.state_mut();
        state.write_lazy();
        let done: Done = Box::new(move |result| drop(sender.send(result)));
        match state.refusal() {
            Some(error) => self.refuse(state, done, error),
            None => self.enqueue(state, done),
        }
        match receiver.recv() {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(LogError::of(&error).cloned().unwrap_or(LogError::Closed)),
            Err(_) => Err(LogError::Closed),
        }
    }

    /// Starts a new segment and waits until the current one is sealed, so that its values can be moved. On a full disk the
    /// current segment stays.
    pub fn end_segment(&self) -> Result<(), LogError> {
        let mut state = self.state_mut();
        if state.refusal().is_none() && !state.full {
            state.end_segment();
        }
        drop(state);
        self.flush()
    }

    /// Why nothing is acknowledged any more, if so.
    pub fn poisoned(&self) -> Option<String> {
        self.state_mut().poisoned.clone()
    }

    /// Returns true while the reserve is in use, and [`Log::append`] is therefore refused.
    pub fn is_full(&self) -> bool {
        self.state_mut().full
    }

    /// Returns true if what is left of the reserve is needed for starts and elections.
    pub fn is_reserve_low(&self) -> bool {
        self.0.shared.reserve.is_low() || self.state_mut().stands
    }

    /// Gives up a part of the reserve if the disk is almost full, and takes it back when there is space. It blocks.
    pub fn check_space(&self) {
        let shared = &self.0.shared;
        if let Err(error) = shared.reserve.adjust() {
            tracing::debug!(%error, "failed to resize the reserve");
        }
        let mut state = shared.state.lock();
        let is_full = !shared.reserve.is_whole() || state.stands;
        let has_changed = std::mem::replace(&mut state.full, is_full) != is_full;
        drop(state);
        if has_changed {
            shared.counters.full(is_full);
            tracing::info!(is_in_use = is_full, "the state of the log's reserve has changed");
        }
    }

    /// Keeps so many bytes of entries in memory from now on.
    pub fn set_cache_bytes(&self, bytes: usize) {
        let mut state = self.state_mut();
        state.cache_bytes_max = bytes;
        state.evict();
    }

    /// For work on the same disk that is to let commits go first. None: they are so large that the disk's bandwidth is the limit, and
    /// work that yields only falls behind.
    pub fn foreground(&self) -> Option<&Arc<Foreground>> {
        const SMALL_COMMIT_BYTES: u64 = 192 << 10;
        (self.state_mut().recent_commit_bytes() < SMALL_COMMIT_BYTES).then_some(&self.0.shared.foreground)
    }

    /// Totals since the log was opened.
    pub fn counters(&self) -> LogCounters {
        self.0.shared.counters.read()
    }

    /// Returns how long the write or sync that is in progress has taken so far. It is zero if there is none.
    pub fn operation_age(&self) -> std::time::Duration {
        self.0.shared.counters.operation_age()
    }

    /// Syncs the current segment although nothing was appended, which reveals a hung or failed disk under an idle log.
    /// The sync is not in [`Log::counters`].
    pub fn probe_disk(&self, done: Done) {
        let mut state = self.0.shared.state.lock();
        if let Some(refusal) = state.refusal() {
            drop(state);
            return done(Err(refusal.into()));
        }
        state.probe(done);
        drop(state);
        self.0.shared.work.notify_one();
    }

    /// Writes what is queued, seals the segment and ends the writer. Dropping the last clone does the same.
    pub fn close(self) {
        self.0.close();
    }

    fn wait_for_queue(&self) -> MutexGuard<'_, State> {
        let shared = &self.0.shared;
        let mut state = shared.state.lock();
        // The writer's callbacks may append; it must not wait for itself.
        let may_wait = || shared.writer_thread.get() != Some(&std::thread::current().id());
        while state.queued_bytes > shared.options.queue_bytes_max
            && may_wait()
            && state.refusal().is_none()
            && !state.full
        {
            // The caller may have filled the queue without waking the writer.
            shared.work.notify_one();
            shared.room.wait(&mut state);
        }
        state
    }

    fn refuse_append(
        &self,
        state: &State,
        id: GroupId,
        entries: &[Entry],
        may_use_reserve: bool,
    ) -> Option<LogError> {
        if let Some(error) = refuse_group(state, id) {
            return Some(error);
        }
        if state.full && !may_use_reserve {
            return Some(LogError::DiskFull { dir: self.0.shared.files.dir.clone() });
        }
        let large = entries.iter().map(|entry| entry.payload.len()).find(|len| *len > ENTRY_BYTES_MAX);
        if let Some(bytes) = large {
            return Some(LogError::TooLarge { what: "entry", bytes, max: ENTRY_BYTES_MAX });
        }
        // All before the first one is taken: a refused append changes nothing.
        let mut last = None;
        for index in entries.iter().map(|entry| entry.id.index) {
            let follows = match last {
                None => state.groups.get(&id).is_none_or(|group| group.accepts(index)),
                Some(last) => Some(index) == u64::checked_add(last, 1),
            };
            if !follows {
                let group_last = state.groups.get(&id).and_then(|group| group.last()).map(|id| id.index);
                return Some(LogError::Gap { group: id, index, last: last.or(group_last) });
            }
            last = Some(index);
        }
        None
    }

    fn enqueue(&self, mut state: MutexGuard<'_, State>, done: Done) {
        state.on_durable(done);
        self.notify_writer(state);
    }

    fn notify_writer(&self, state: MutexGuard<'_, State>) {
        if state.gather.wants_more(state.queued_bytes) {
            return;
        }
        drop(state);
        self.0.shared.work.notify_one();
    }

    fn refuse(&self, mut state: MutexGuard<'_, State>, done: Done, error: LogError) {
        if state.ended {
            drop(state);
            return done(Err(error.into()));
        }
        state.refuse(done, error);
        drop(state);
        self.0.shared.work.notify_one();
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.0.shared
    }
}

fn refuse_group(state: &State, group: GroupId) -> Option<LogError> {
    let refusal = state.refusal();
    refusal.or_else(|| state.dropped.contains(&group).then_some(LogError::Dropped { group }))
}

impl Handle {
    fn close(&self) {
        self.shared.state.lock().closing = true;
        self.shared.work.notify_one();
        self.shared.room.notify_all();
        let thread = self.thread.lock().take();
        if let Some(thread) = thread
            && thread.thread().id() != std::thread::current().id()
        {
            // A panic there has poisoned the log and was reported by the panic hook.
            let _ = thread.join();
        }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.close();
    }
}
