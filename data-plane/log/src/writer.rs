//! The one thread that writes: it takes what queued while the last sync ran, writes it, syncs once, calls
//! back.
//!
//! - A failed sync, or a failed write other than for want of room, poisons the log for ever: nothing that
//!   waits or comes later is acknowledged.
//! - Want of file descriptors is no failure of what was written: the writer waits until there are some.
//! - Want of room gives up the spare files, then the reserve in steps, and tries again. If there is still none the writer
//!   waits until there is. Plain appends are refused meanwhile and change nothing; Raft's appends, votes, purges, drops and
//!   deletes go on. Plain appends are taken again as soon as the reserve is whole.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use undb_vfs::{File, is_disk_full, is_out_of_descriptors};

use crate::LogError;
use crate::active::Begin;
use crate::format::{Footer, end_marker, is_cold};
use crate::frame::{Answer, Frame};
use crate::gather::WAIT_FACTOR;
use crate::lock::MutexGuard;
use crate::segment_io::{AT_ONCE, FirstBytes, HowToSync, WITH_NAME, footer_bytes, seal, sync};
use crate::shared::Shared;
use crate::state::{Roll, State, Work};

/// How often a full disk is tried again, unless a delete says that it is worth it.
const FULL_RETRY: Duration = Duration::from_millis(100);

pub(crate) struct Writer {
    pub shared: Arc<Shared>,
    pub main: Written,
    pub cold: Option<Written>,
}

/// A segment's file while it is written.
pub(crate) struct Written {
    pub segment: u64,
    pub file: Arc<dyn File>,
    /// The file has the bytes of an older segment behind its frames.
    pub is_recycled: bool,
}

impl Written {
    fn sync_serves(&self, other: &Written) -> io::Result<bool> {
        let disk = other.file.lacks_only_flush_of()?;
        Ok(disk.is_some() && disk == self.file.lacks_only_flush_of()?)
    }
}

/// What is written and not synced, and who waits for it.
#[derive(Default)]
struct Pending {
    frames: Vec<Arc<Frame>>,
    answers: Vec<Answer>,
}

/// Ends the log if the thread ends in whatever way: nobody may wait for a thread that is gone.
struct EndGuard(Arc<Shared>);

impl Drop for EndGuard {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        if std::thread::panicking() {
            state.poisoned.get_or_insert_with(|| "the log writer panicked".to_owned());
        }
        let left = state.take();
        state.ended = true;
        let error = state.refusal().unwrap_or(LogError::Closed);
        drop(state);
        self.0.foreground.end();
        self.0.durable.notify_all();
        self.0.room.notify_all();
        fail(answers_of(left), &error);
    }
}

fn answers_of(works: Vec<Work>) -> Vec<Answer> {
    let answers = works.into_iter().flat_map(|work| match work {
        Work::Frame(_, answers) => answers,
        Work::Roll(_) | Work::BeginCold(_) | Work::SealCold(_) => Vec::new(),
        Work::Call(answer) | Work::Probe(answer) => vec![answer],
    });
    answers.collect()
}

fn fail(answers: Vec<Answer>, error: &LogError) {
    for answer in answers {
        (answer.done)(Err(answer.error.unwrap_or_else(|| error.clone()).into()));
    }
}

impl Writer {
    pub fn run(mut self) {
        let _end = EndGuard(self.shared.clone());
        let mut gather_until = Instant::now();
        loop {
            let (works, refusal) = {
                let mut state = self.shared.state.lock();
                while !state.has_work() && !state.closing {
                    self.wait_for_work(&mut state);
                }
                let queued_bytes = state.queued_bytes;
                if let Some(wait) = state.gather.wait(gather_until, Instant::now(), queued_bytes) {
                    self.shared.work.wait_for(&mut state, wait);
                }
                // At the end, what is saved lazily gets a frame of its own.
                if !state.has_work() && !state.write_lazy() && !state.end_cold() {
                    break;
                }
                (state.take(), state.poisoned.clone())
            };
            if let Some(why) = refusal {
                fail(answers_of(works), &LogError::Poisoned(why));
                continue;
            }
            let began = Instant::now();
            self.turn(works);
            self.shared.counters.end_operation();
            gather_until =
                Instant::now() + (began.elapsed() * WAIT_FACTOR).min(self.shared.options.gather_max);
        }
        self.finish();
    }

    /// Waits. When the log has come to rest, makes work of its own: the proof that its last frame was synced.
    fn wait_for_work(&self, state: &mut MutexGuard<'_, State>) {
        if !state.unproven || state.poisoned.is_some() {
            return self.shared.work.wait(state);
        }
        let idle = self.shared.work.wait_for(state, self.shared.options.prove_after).timed_out();
        if idle && !state.has_work() && !state.closing {
            state.prove();
        }
    }

    /// Writes and syncs one turn's work, or poisons the log.
    fn turn(&mut self, works: Vec<Work>) {
        let mut pending = Pending::default();
        let mut works = works.into_iter();
        let mut result = Ok(());
        for work in works.by_ref() {
            self.shared.foreground.begin();
            self.shared.counters.begin_operation();
            result = match work {
                Work::Frame(frame, answers) => {
                    pending.answers.extend(answers);
                    let written = self.write(&frame);
                    pending.frames.push(frame);
                    written
                }
                // IMPORTANT: a footer says that every frame before it is synced.
                Work::Roll(roll) => self.sync(&mut pending).and_then(|()| self.roll(*roll)),
                Work::SealCold(footer) => self.sync(&mut pending).and_then(|()| self.seal_cold(&footer)),
                Work::BeginCold(begin) => self.begin(*begin).map(|cold| self.cold = Some(cold)),
                Work::Call(answer) => {
                    pending.answers.push(answer);
                    Ok(())
                }
                // IMPORTANT: the kernel reports a failed write only once, so no other thread may sync this file.
                Work::Probe(answer) => {
                    pending.answers.push(answer);
                    self.main.file.sync_data()
                }
            };
            if result.is_err() {
                break;
            }
        }
        if let Err(error) = result.and_then(|()| self.sync(&mut pending)) {
            pending.answers.extend(answers_of(works.collect()));
            self.poison(&error, pending.answers);
        }
    }

    fn written(&self, segment: u64) -> &Written {
        if is_cold(segment) {
            self.cold.as_ref().expect("its beginning was queued before")
        } else {
            &self.main
        }
    }

    fn write(&self, frame: &Frame) -> io::Result<()> {
        let Written { segment, file, is_recycled } = self.written(frame.place.segment);
        let marker = end_marker(self.shared.log_id, *segment, frame.end());
        let parts: Vec<&[u8]> = frame.parts().chain(is_recycled.then_some(&marker[..])).collect();
        self.with_room(|| file.write_parts_at(&parts, frame.place.offset))?;
        self.shared.files.tail_is_written(*segment, frame.end());
        self.shared.counters.wrote(frame.len());
        self.shared.counters.frame(frame.entries(), frame.payload_bytes);
        Ok(())
    }

    fn sync(&mut self, pending: &mut Pending) -> io::Result<()> {
        let frames = std::mem::take(&mut pending.frames);
        if let Some(last) = frames.last() {
            let last_of =
                |written: &Written| frames.iter().rfind(|frame| frame.place.segment == written.segment);
            if let Some(cold) = self.cold.as_ref().filter(|cold| last_of(cold).is_some())
                // IMPORTANT: only a flush for a later write has surely begun after the cold one ended.
                && (is_cold(last.place.segment) || !self.main.sync_serves(cold)?)
            {
                sync(&*cold.file, &self.shared.counters)?;
            }
            let main_seq = last_of(&self.main).map(|last| last.place.seq);
            if main_seq.is_some() {
                sync(&*self.main.file, &self.shared.counters)?;
            }
            self.shared.state.lock().synced(main_seq.unwrap_or(0), &frames);
            self.shared.durable.notify_all();
            self.shared.room.notify_all();
        }
        self.shared.foreground.end();
        for answer in pending.answers.drain(..) {
            (answer.done)(match answer.error {
                None => Ok(()),
                Some(error) => Err(error.into()),
            });
        }
        Ok(())
    }

    fn roll(&mut self, roll: Roll) -> io::Result<()> {
        let bytes = self.seal(&roll.seal, WITH_NAME)?;
        let mark_seq = roll.begin.mark.frame.place.seq;
        self.main = self.begin(roll.begin)?;
        // IMPORTANT: only now may the old segment be deleted: the new one's checkpoint stands for it.
        self.sealed(roll.seal.segment, bytes);
        self.shared.state.lock().synced(mark_seq, &[]);
        Ok(())
    }

    fn seal_cold(&mut self, footer: &Footer) -> io::Result<()> {
        let bytes = self.seal(footer, AT_ONCE)?;
        self.cold = None;
        // IMPORTANT: readers lose the writer's handle before the file can become another segment.
        self.shared.files.begin_tail(footer.segment + 1, 0, None);
        self.sealed(footer.segment, bytes);
        Ok(())
    }

    fn sealed(&self, id: u64, bytes: u64) {
        self.shared.files.forget(id);
        self.shared
            .state
            .lock()
            .segments
            .entry(id)
            .and_modify(|segment| (segment.sealed, segment.bytes) = (true, bytes));
    }

    fn begin(&self, begin: Begin) -> io::Result<Written> {
        let (first, shared) = (FirstBytes::new(begin), &self.shared);
        let preallocate = shared.preallocate_bytes();
        let (file, is_recycled) =
            self.with_room(|| match shared.spares.take(first.segment, preallocate)? {
                Some(spare) => {
                    let written = first.write_over(&spare, &shared.files, &shared.counters);
                    Ok((written.inspect_err(|_| shared.spares.delete(&spare))?, true))
                }
                None => Ok((first.write(&shared.files, preallocate, &shared.counters)?, false)),
            })?;
        shared.files.begin_tail(first.segment, first.end, is_recycled.then(|| file.clone()));
        tracing::debug!(segment = first.segment, "log segment begun");
        Ok(Written { segment: first.segment, file, is_recycled })
    }

    fn seal(&self, footer: &Footer, how: HowToSync) -> io::Result<u64> {
        self.shared.foreground.begin();
        let (bytes, at) = footer_bytes(footer, self.shared.log_id);
        self.with_room(|| seal(&*self.written(footer.segment).file, &bytes, at, how, &self.shared.counters))
    }

    /// Runs an operation again until the disk has room for it, and the process a descriptor. When the log is
    /// closed meanwhile it fails.
    fn with_room<T>(&self, mut operation: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let mut has_warned = false;
        loop {
            let error = match operation() {
                Err(error) if is_disk_full(&error) => error,
                Err(error) if is_out_of_descriptors(&error) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        tracing::error!(%error, "out of file descriptors, so log writes are waiting; raise \
                                                 the limit of open files");
                    }
                    let mut state = self.shared.state.lock();
                    if state.closing {
                        return Err(error);
                    }
                    self.shared.work.wait_for(&mut state, FULL_RETRY);
                    continue;
                }
                result => return result,
            };
            if self.shared.spares.keep(0) {
                continue;
            }
            let mut state = self.shared.state.lock();
            if !state.full {
                tracing::warn!("disk full; appends are rejected until space is freed");
                state.full = true;
                self.shared.counters.full(true);
            }
            // IMPORTANT: appends are refused by now, or they would take the room that this gives to votes and purges.
            drop(state);
            if self.shared.reserve.release_step() {
                continue;
            }
            let mut state = self.shared.state.lock();
            if state.closing {
                return Err(error);
            }
            state.stands = true;
            self.shared.room.notify_all();
            self.shared.durable.notify_all();
            self.shared.work.wait_for(&mut state, FULL_RETRY);
            state.stands = false;
        }
    }

    fn poison(&self, error: &io::Error, answers: Vec<Answer>) {
        let or_cold = self.cold.as_ref().map(|cold| format!(" or {}", cold.segment)).unwrap_or_default();
        let why = format!("segment {}{or_cold}: {error}", self.main.segment);
        tracing::error!(segment = self.main.segment, error = %error, "log poisoned");
        let mut state = self.shared.state.lock();
        let why = state.poisoned.get_or_insert(why).clone();
        drop(state);
        self.shared.foreground.end();
        self.shared.durable.notify_all();
        self.shared.room.notify_all();
        fail(answers, &LogError::Poisoned(why));
    }

    /// Seals the last segment, so that the next open need not verify it frame by frame.
    fn finish(&mut self) {
        let footer = {
            let state = self.shared.state.lock();
            if state.poisoned.is_some() {
                return;
            }
            state.active.footer()
        };
        if let Err(error) = self.seal(&footer, AT_ONCE) {
            self.poison(&error, Vec::new());
        }
    }
}
