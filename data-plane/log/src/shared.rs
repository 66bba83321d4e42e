//! What the callers and the writer share, and how a log is opened.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::thread::ThreadId;

use undb_types::GroupId;
use undb_vfs::{File, Foreground, Fs, Locked, OpenHow, is_disk_full};

use crate::counters::Counters;
use crate::files::Files;
use crate::format::{COLD_IDS, Footer};
use crate::lock::{Condvar, Mutex};
use crate::recover::{Recovered, recover};
use crate::reserve::Reserve;
use crate::segment_io::{AT_ONCE, FirstBytes, footer_bytes, open_to_write, seal, sync, write_again};
use crate::spares::Spares;
use crate::state::{Segment, State};
use crate::unconfirmed::Unconfirmed;
use crate::{IsCold, LogError, LogOptions};

/// A frame smaller than this could not hold a vote.
const FRAME_BYTES_MIN: usize = 4 << 10;
/// Frames that fit into a segment at least.
const FRAMES_MIN: u64 = 4;

pub(crate) struct Shared {
    pub log_id: u64,
    /// Leaf lock, never held over I/O: async threads take it.
    pub state: Mutex<State>,
    /// The writer waits here for something to do.
    pub work: Condvar,
    /// Callers wait here for `durable_seq` to rise.
    pub durable: Condvar,
    /// Appends wait here for the queue to get shorter.
    pub room: Condvar,
    pub foreground: Arc<Foreground>,
    pub files: Files,
    pub reserve: Reserve,
    pub spares: Spares,
    pub counters: Counters,
    pub options: LogOptions,
    /// Leaf lock; now and then held while a small file is written.
    pub unconfirmed: Mutex<Unconfirmed>,
    pub writer_thread: OnceLock<ThreadId>,
    pub is_cold: OnceLock<IsCold>,
    _lock: Box<dyn Send + Sync>,
}

/// A log, with the segment that its writer goes on with.
type Opened = (Arc<Shared>, u64, Arc<dyn File>);

impl Shared {
    pub fn preallocate_bytes(&self) -> u64 {
        if self.options.preallocate { self.options.segment_bytes } else { 0 }
    }

    /// Opens or creates a log; gives the segment that its writer goes on with.
    pub fn open(fs: Arc<dyn Fs>, dir: &Path, mut options: LogOptions) -> Result<Opened, LogError> {
        options.segment_bytes = options.segment_bytes.max(FRAMES_MIN * FRAME_BYTES_MIN as u64);
        let frame_bytes_max = usize::try_from(options.segment_bytes / FRAMES_MIN).unwrap_or(usize::MAX);
        options.frame_bytes_max = options.frame_bytes_max.clamp(FRAME_BYTES_MIN, frame_bytes_max);
        make_dir(&*fs, dir)?;
        let lock = take_lock(&*fs, dir)?;
        // IMPORTANT: nothing is changed before all of this has succeeded.
        let found = recover(&*fs, dir)?;
        let spares = Spares::open(fs.clone(), dir).map_err(LogError::io("delete the spare files of", dir))?;
        let counters = Counters::new(&options.store);
        let files = Files::new(fs.clone(), dir.to_owned(), options.open_files_max);
        let margin = 2 * options.frame_bytes_max as u64;
        let reserve = Reserve::open(fs, dir.to_owned(), options.reserve_bytes, margin);
        let mut opening = Opening { files, reserve, counters, options };
        let unconfirmed = opening.note_cut(&found)?;
        let (state, segment, file) = opening.begin(found)?;
        let Opening { files, reserve, counters, options } = opening;
        let shared = Arc::new(Shared {
            log_id: state.active.header.log_id,
            state: Mutex::new(state),
            work: Condvar::new(),
            durable: Condvar::new(),
            room: Condvar::new(),
            foreground: Arc::default(),
            files,
            reserve,
            spares,
            counters,
            options,
            unconfirmed: Mutex::new(unconfirmed),
            writer_thread: OnceLock::new(),
            is_cold: OnceLock::new(),
            _lock: lock,
        });
        Ok((shared, segment, file))
    }
}

fn make_dir(fs: &dyn Fs, dir: &Path) -> Result<(), LogError> {
    let is_there = fs.exists(dir).map_err(LogError::io("look for", dir))?;
    // With a segment in it, it was made durable before.
    if is_there && fs.list(dir).map_err(LogError::io("list", dir))?.iter().any(|name| name != "LOCK") {
        return Ok(());
    }
    undb_vfs::create_dir(fs, dir).map_err(LogError::io("create", dir))
}

fn take_lock(fs: &dyn Fs, dir: &Path) -> Result<Box<dyn Send + Sync>, LogError> {
    let path = dir.join("LOCK");
    fs.lock(&path).map_err(|error| match error.get_ref().and_then(|e| e.downcast_ref::<Locked>()) {
        Some(locked) => LogError::InUse(locked.clone()),
        None => LogError::io("lock", path)(error),
    })
}

/// A random number without a dependency: the standard library seeds its hashers with one.
pub(crate) fn random_id() -> u64 {
    use std::hash::{BuildHasher, Hasher};
    std::hash::RandomState::new().build_hasher().finish()
}

struct Opening {
    files: Files,
    reserve: Reserve,
    counters: Counters,
    options: LogOptions,
}

impl Opening {
    /// IMPORTANT: before the tail is cut. Behind the cut nothing says any more that there was something.
    fn note_cut(&self, found: &Recovered) -> Result<Unconfirmed, LogError> {
        let (fs, dir) = (&*self.files.fs, &self.files.dir);
        let known: BTreeSet<GroupId> = found.groups.keys().copied().collect();
        let failed = LogError::io("read the unconfirmed groups of", dir);
        let mut unconfirmed = Unconfirmed::read(fs, dir, &known).map_err(failed)?;
        if !found.unconfirmed.is_empty() {
            let last = found.next_segment - 1;
            self.with_room("note what is lost of", last, |_| {
                unconfirmed.add_forgotten_votes(fs, dir, &found.forgotten_votes)?;
                unconfirmed.add(fs, dir, &found.unconfirmed, &found.forgotten)
            })?;
        }
        Ok(unconfirmed)
    }

    /// Cuts the tail, begins a new segment with a raised incarnation, and removes what is left over.
    fn begin(&mut self, found: Recovered) -> Result<(State, u64, Arc<dyn File>), LogError> {
        let log_id = found.log_id.unwrap_or_else(random_id);
        let mut state = State::new(log_id, found.incarnation + 1, found.next_seq, &self.options);
        if let Some((segment, end)) = &found.cut {
            tracing::warn!(
                segment,
                offset = end.offset,
                why = end.why,
                "truncated a torn write at the end of the log"
            );
        }
        let mut empty = Vec::new();
        for segment in &found.segments {
            let id = segment.header.segment;
            if !segment.has_entries {
                empty.push(id);
            }
            state.segments.insert(id, Segment::new(segment.bytes, true, &segment.header));
        }
        state.adopt(found.groups);
        // IMPORTANT: before the footer of the last main segment, which says that these are durable too.
        for (id, parts) in &found.cold_unproven {
            self.with_room("sync", *id, |this| this.make_durable(*id, parts))?;
        }
        self.end_last(&mut state, found.unsealed.as_ref(), &found.unproven)?;
        // IMPORTANT: a torn beginning goes before the next segment comes: it is recognized by being the last.
        self.remove(&found.torn)?;
        let first = FirstBytes::new(state.begin(found.next_segment));
        let preallocate = if self.options.preallocate { self.options.segment_bytes } else { 0 };
        let file = self.with_room("begin", first.segment, |this| {
            first.write(&this.files, preallocate, &this.counters)
        })?;
        state.durable_seq = first.mark_seq;
        self.files.begin_tail(first.segment, first.end, None);
        self.files.begin_tail(first.segment + COLD_IDS, 0, None);
        self.remove(&empty)?;
        state.segments.retain(|id, _| !empty.contains(id));
        self.reserve.adjust().map_err(LogError::io("reserve space in", &self.files.dir))?;
        state.full = !self.reserve.is_whole();
        self.counters.full(state.full);
        Ok((state, first.segment, file))
    }

    /// Makes durable what was found in the last segment, and seals it.
    ///
    /// IMPORTANT: after a kill -9 all of it, the footer included, may be in the page cache only; the next
    /// segment's existence will say that it is durable. If a sync had failed before, the kernel takes those pages for
    /// clean and the next sync passes over them: only what is written again is written at all.
    fn end_last(
        &self,
        state: &mut State,
        unsealed: Option<&Footer>,
        unproven: &Range<u64>,
    ) -> Result<(), LogError> {
        let footer = unsealed.map(|footer| footer_bytes(footer, state.active.header.log_id));
        let Some((&id, last)) = state.segments.range_mut(..COLD_IDS).next_back() else { return Ok(()) };
        last.bytes = self.with_room("seal", id, |this| {
            let file = this.make_durable(id, std::slice::from_ref(unproven))?;
            match &footer {
                Some((bytes, at)) => seal(&*file, bytes, *at, AT_ONCE, &this.counters),
                None => file.len(),
            }
        })?;
        Ok(())
    }

    fn make_durable(&self, segment: u64, parts: &[Range<u64>]) -> std::io::Result<Arc<dyn File>> {
        let file = open_to_write(&*self.files.fs, &self.files.path(segment), OpenHow::Write, segment)?;
        parts.iter().try_for_each(|part| write_again(&*file, part))?;
        sync(&*file, &self.counters).map(|()| file)
    }

    fn remove(&self, segments: &[u64]) -> Result<(), LogError> {
        for segment in segments {
            let path = self.files.path(*segment);
            self.files.fs.remove_file(&path).map_err(LogError::io("remove", path))?;
        }
        match segments.is_empty() {
            true => Ok(()),
            false => self.files.fs.sync_dir(&self.files.dir).map_err(LogError::io("sync", &self.files.dir)),
        }
    }

    /// Runs an operation; on a full disk it is repeated after each step of the reserve that is given up.
    fn with_room<T>(
        &self,
        action: &'static str,
        segment: u64,
        mut operation: impl FnMut(&Self) -> std::io::Result<T>,
    ) -> Result<T, LogError> {
        let mut result = operation(self);
        while result.as_ref().is_err_and(is_disk_full) && self.reserve.release_step() {
            result = operation(self);
        }
        result.map_err(|error| match is_disk_full(&error) {
            true => LogError::DiskFull { dir: self.files.dir.clone() },
            false => LogError::io(action, self.files.path(segment))(error),
        })
    }
}
