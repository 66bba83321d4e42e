//! One step of garbage collection: delete what is dead, then move what is alive if the space budget asks for it.

pub(super) mod compress;
mod spill;

use super::budget::{SpaceBudget, Usage};
use super::victim::{Candidate, choose};
use super::{GcReport, GcState};
use crate::engine::Engine;
use crate::error::Result;
use crate::gc::data_file::{DataReader, data_path};
use crate::manifest::DataRecord;
use crate::tree::{Origin, SegmentRef};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;
use undb_log::format::begun_in;
use undb_types::GroupId;

/// Spare files of the log. Two also above the cap, where a small store always is.
const SPARES_MIN: u64 = 2;
const SPARES_MAX: u64 = 8;
/// A headroom of fewer files says nothing about how far behind collection is: garbage comes a file at a time.
const HEADROOM_FILES_MIN: u64 = 6;
/// One scan of the index looks for the victims of so many jobs.
const JOBS_AHEAD: u64 = 16;
/// While writers wait, more age than this is no reason to rewrite a file that is nearly full.
const BEHIND_AGE_MAX: Duration = Duration::from_secs(600);

/// A file of values, and what is alive in it.
#[derive(Clone, Copy, Debug)]
struct FileState {
    file: Candidate,
    /// Nothing is appended to it any more.
    sealed: bool,
    /// Nobody but live values needs it.
    collectable: bool,
    /// A crash could bring back pointers into it.
    is_held: bool,
}

impl FileState {
    fn is_dying(&self) -> bool {
        self.collectable && self.file.live_bytes == 0
    }

    fn is_dead(&self) -> bool {
        self.is_dying() && !self.is_held
    }
}

impl Engine {
    /// Deletes dead files; above the space budget also does one job of moving live values.
    pub fn gc_step(&self, now_ms: u64) -> Result<GcReport> {
        let mut state = self.gc.lock();
        self.observe_tide(&mut state, now_ms);
        let is_urgent = state.is_behind || self.is_disk_tight() || !self.log_shares_disk();
        let (report, yielded) = self.shared.log.in_background(is_urgent, || self.collect(&mut state, now_ms));
        let mut report = GcReport { yielded, load: state.tide.load(), ..report? };
        state.is_behind = report.is_behind();
        state.compress.report_to(&mut report);
        Ok(report)
    }

    fn observe_tide(&self, state: &mut GcState, now_ms: u64) {
        state.tide.observe(now_ms, self.shared.log.payload_bytes(), self.shared.log.segment_bytes());
    }

    fn collect(&self, state: &mut GcState, now_ms: u64) -> Result<GcReport> {
        let mut report = GcReport::default();
        self.shared.check_poison()?;
        self.shared.sweep_doomed()?;
        let mut files = self.delete_dead(state, now_ms, &mut report)?;
        self.heat.lock().fit(usage(files.iter()).live_bytes);
        let waits_for_flush = files.iter().any(|f| f.is_dying() && !f.is_dead());
        if waits_for_flush && self.budget(state, &files).excess_bytes() > 0 {
            self.shared.flush()?;
            files = self.delete_dead(state, now_ms, &mut report)?;
        }
        let budget = self.budget(state, &files);
        let victims = self.victims(state, &files, &budget);
        if !victims.is_empty() {
            // Spare files give way to the copies.
            self.keep_spares(state, &budget, victims.iter().map(|victim| victim.live_bytes).sum());
            self.relocate(state, &victims, now_ms, &mut report)?;
            let emptied: u64 = victims.iter().map(|victim| victim.bytes).sum();
            report.freed_bytes += emptied.saturating_sub(report.moved_bytes);
            state.emptied.extend(victims.iter().map(|victim| victim.segment));
            files = self.delete_dead(state, now_ms, &mut report)?;
        }
        self.conclude(&self.budget(state, &files), &files, &mut report);
        self.spill(state, &files, now_ms, &mut report)?;
        Ok(report)
    }

    /// What may still be written to the disk. The less it is, the less garbage is left there. At open: no bound.
    pub fn set_free_bytes(&self, bytes: u64) {
        self.free_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns the size of the dead files that the last step had to keep for snapshot reads.
    pub fn retained_bytes(&self) -> u64 {
        self.retained_bytes.load(Ordering::Relaxed)
    }

    /// The space amplification cap with which the engine was opened.
    pub fn space_amplification_max(&self) -> f64 {
        self.shared.options.space_amplification_max
    }

    pub(crate) fn is_disk_tight(&self) -> bool {
        self.free_bytes.load(Ordering::Relaxed) < self.shared.options.relocate_bytes_max
    }

    fn victims(&self, state: &mut GcState, files: &[FileState], budget: &SpaceBudget) -> Vec<Candidate> {
        let mended = movable(state, files).map(|f| f.file).find(|file| state.mended.contains(&file.segment));
        // It frees next to nothing, so it waits while space is short.
        if let Some(file) = mended.filter(|_| !state.is_behind && !self.is_disk_tight()) {
            return vec![file];
        }
        if budget.debt_bytes() == 0 {
            return Vec::new();
        }
        let options = &self.shared.options;
        let job_bytes = budget.job_bytes().max(options.data_file_bytes).min(options.relocate_bytes_max);
        // Victims that a reader keeps have freed nothing yet. More copies would only use up the reserve.
        let is_pinned = |f: &FileState| f.is_dead() && !state.undeletable.contains(&f.file.segment);
        if budget.free_bytes < options.relocate_bytes_max && files.iter().any(is_pinned) {
            return Vec::new();
        }
        let candidates = movable(state, files).filter(|f| self.has_room_for(f)).map(|f| f.file);
        let age_max = if state.is_behind { BEHIND_AGE_MAX } else { Duration::MAX };
        let in_line = choose(candidates.collect(), JOBS_AHEAD * job_bytes, age_max);
        state.notes.keep_for(in_line.iter().map(|file| file.segment).collect());
        // On a full disk: one victim at a time, whose copies the reserve has room for.
        choose(in_line, job_bytes.min(budget.free_bytes.max(1)), age_max)
    }

    /// As many as fit below the cap beside `more_bytes`. None where they would be of no use, or are missed.
    fn keep_spares(&self, state: &GcState, budget: &SpaceBudget, more_bytes: u64) {
        let segment_bytes = self.shared.log.segment_bytes();
        let fit =
            (budget.room_bytes().saturating_sub(more_bytes) / segment_bytes).clamp(SPARES_MIN, SPARES_MAX);
        let is_tight = budget.free_bytes < 4 * SPARES_MAX * segment_bytes;
        let is_compacted = state.compress.is_just_compacted(self.shared.log.payload_bytes(), segment_bytes);
        self.shared.log.keep_spares(if budget.is_idle || is_compacted || is_tight {
            0
        } else {
            fit as usize
        });
    }

    fn conclude(&self, budget: &SpaceBudget, files: &[FileState], report: &mut GcReport) {
        report.space_amplification = usage(files.iter().filter(|f| f.sealed)).amplification();
        report.files = files.len() as u64;
        report.logged_bytes = self.shared.log.payload_bytes();
        let headroom = budget.headroom_bytes().max(HEADROOM_FILES_MIN * self.shared.log.segment_bytes());
        // What is done because there is time for it slows nobody who comes.
        report.pressure =
            SpaceBudget { is_idle: false, ebb: 0.0, ..*budget }.debt_bytes() as f64 / headroom as f64;
        let is_retained = |f: &FileState| f.file.segment.origin == Origin::Log && f.sealed && !f.collectable;
        report.wants_purge = budget.excess_bytes() > 0 && files.iter().any(is_retained);
    }

    /// What is alive where. Costs a step for each file, and nothing for a tree.
    fn survey(&self, gc: &mut GcState, now_ms: u64) -> Result<Vec<FileState>> {
        let totals = &self.shared.index.totals;
        if !totals.are_exact() {
            self.recount_totals()?;
        }
        // IMPORTANT: the files first, then the totals. A file that is finished has all the pointers it will ever
        // get, so from here on its live bytes only fall.
        let mut files = self.files(gc, now_ms);
        let (live, held) = totals.read();
        // IMPORTANT: asked behind the counts: a tree whose damage is found meanwhile may have counted wrongly.
        let damaged: BTreeSet<GroupId> = self.damaged().into_iter().map(|(group, _)| group).collect();
        gc.inherited_until.retain(|group, _| damaged.contains(group));
        for group in damaged.iter().filter(|group| self.shared.may_have_inherited(**group)) {
            let log = || self.shared.log.segments().last().map_or(0, |segment| begun_in(segment.id));
            gc.inherited_until.entry(*group).or_insert_with(|| (log(), self.shared.next_data_id()));
        }
        for state in &mut files {
            state.file.live_bytes = live.get(&state.file.segment).copied().unwrap_or(0);
            state.is_held = held.contains(&state.file.segment);
            state.collectable = state.collectable && !self.may_hold(gc, state.file.segment, &damaged);
        }
        Ok(files)
    }

    /// All files of values, without their live bytes.
    fn files(&self, gc: &mut GcState, now_ms: u64) -> Vec<FileState> {
        let listing_at = self.shared.pins.moment();
        let (mut data, unfinished) = self.shared.data_files();
        let segments = self.shared.log.segments();
        // IMPORTANT: with the unfinished files, because a view may already point into them.
        let of_data = data.keys().chain(&unfinished).map(|id| SegmentRef { origin: Origin::Data, id: *id });
        let listed = of_data.chain(segments.iter().map(|s| SegmentRef { origin: Origin::Log, id: s.id }));
        gc.absent_at =
            listed.map(|file| (file, gc.absent_at.get(&file).copied().unwrap_or(gc.listed_at))).collect();
        gc.listed_at = listing_at;
        // A file that still waits for its pointers is no garbage. Counted as such, a large bulk load would slow all writers.
        data.retain(|id, _| !unfinished.contains(id));
        let log = segments.into_iter().map(|s| {
            let segment = SegmentRef { origin: Origin::Log, id: s.id };
            // One that is written has its whole size from the beginning.
            let bytes = if s.sealed { s.bytes } else { s.bytes.max(self.shared.log.segment_bytes()) };
            let age_ms = u64::try_from(s.age.as_millis()).unwrap_or(u64::MAX);
            let file = Candidate { segment, bytes, record_bytes: bytes, live_bytes: 0, age_ms, class: 0 };
            FileState { file, sealed: s.sealed, collectable: s.purgeable, is_held: false }
        });
        let data = data.into_iter().map(|(id, DataRecord { bytes, record_bytes, created_ms, class })| {
            let segment = SegmentRef { origin: Origin::Data, id };
            // An install knows no time. Taken for ancient, its files would be rewritten however full they are.
            let since_ms =
                if created_ms == 0 { *gc.first_seen.entry(segment).or_insert(now_ms) } else { created_ms };
            let age_ms = now_ms.saturating_sub(since_ms);
            let file = Candidate { segment, bytes, record_bytes, live_bytes: 0, age_ms, class };
            FileState { file, sealed: true, collectable: true, is_held: false }
        });
        log.chain(data).collect()
    }

    /// True when a file may hold a value of a damaged tree. Nobody knows what such a tree points to, so the file stays
    /// until the tree is dropped. A tree points only to records of its own group, and every file says whose it holds.
    /// The heir of a split points to those of its ancestors too, which may be in any older file.
    fn may_hold(&self, gc: &mut GcState, segment: SegmentRef, damaged: &BTreeSet<GroupId>) -> bool {
        if damaged.is_empty() {
            gc.groups_in.clear();
            return false;
        }
        let is_older = |(log, data): &(u64, u64)| {
            if segment.origin == Origin::Log { begun_in(segment.id) <= *log } else { segment.id <= *data }
        };
        if gc.inherited_until.values().any(is_older) {
            return true;
        }
        let groups = gc.groups_in.entry(segment).or_insert_with(|| match self.groups_in(segment) {
            Ok(groups) => Some(groups),
            Err(error) => {
                tracing::warn!(?segment, %error, "cannot determine which trees have values in a file; \
                                                  keeping the file");
                None
            }
        });
        groups.as_ref().is_none_or(|groups| !groups.is_disjoint(damaged))
    }

    fn groups_in(&self, segment: SegmentRef) -> Result<BTreeSet<GroupId>> {
        match segment.origin {
            Origin::Log => self.shared.log.groups_in(segment.id),
            Origin::Data => {
                let file = DataReader::open(&*self.shared.fs, &self.shared.data_dir(), segment.id)?;
                Ok(file.sections()?.into_iter().map(|section| section.group).collect())
            }
        }
    }

    fn budget(&self, state: &GcState, files: &[FileState]) -> SpaceBudget {
        let (values, index_bytes) = (usage(files.iter()), self.shared.index.disk_bytes());
        let free_bytes =
            self.free_bytes.load(Ordering::Relaxed).saturating_add(self.shared.log.spare_bytes());
        // Small values live in the index. Taken for overhead, they would keep a store above its cap for ever. Too many are
        // counted where data files are compressed, which still keeps the cap to what users have written.
        let inline_bytes =
            self.shared.index.totals.user_bytes().saturating_sub(values.live_bytes).min(index_bytes);
        // IMPORTANT: they earn the others no garbage on a full disk.
        let inline_bytes = inline_bytes.min(free_bytes / 2);
        SpaceBudget {
            all: Usage {
                file_bytes: values.file_bytes + index_bytes,
                live_bytes: values.live_bytes + inline_bytes,
            },
            movable: usage(movable(state, files)),
            dying_bytes: usage(files.iter().filter(|f| f.is_dying())).file_bytes,
            free_bytes,
            segment_bytes: self.shared.log.segment_bytes(),
            is_idle: state.tide.is_idle(),
            ebb: state.tide.ebb(),
            day_bytes: state.tide.day_bytes(),
            amplification_max: self.shared.options.space_amplification_max,
        }
    }

    /// Returns the files that are left.
    fn delete_dead(&self, state: &mut GcState, now_ms: u64, report: &mut GcReport) -> Result<Vec<FileState>> {
        let (dead, mut left): (Vec<_>, Vec<_>) =
            self.survey(state, now_ms)?.into_iter().partition(FileState::is_dead);
        self.keep_spares(state, &self.budget(state, &left), 0);
        let (mut data, mut retained_bytes) = (Vec::new(), 0);
        for file in dead {
            let Candidate { segment, bytes, .. } = file.file;
            // A reader that began before the file was first found dead may still come to it.
            let moment = *state.dying.entry(segment).or_insert_with(|| self.shared.pins.moment());
            let absent = state.absent_at.get(&segment).copied().unwrap_or(0);
            match segment.origin {
                _ if self.shared.pins.retain(absent, moment) => {
                    retained_bytes +=
                        if self.shared.pins.retain_for_snapshot(absent, moment) { bytes } else { 0 };
                    left.push(file);
                }
                Origin::Data => data.push((segment, bytes)),
                Origin::Log if self.delete_segment(state, segment) => {
                    report.record_deleted(state, segment, bytes)
                }
                Origin::Log => left.push(file),
            }
        }
        self.retained_bytes.store(retained_bytes, Ordering::Relaxed);
        if !data.is_empty() {
            self.delete_data(state, data, report)?;
        }
        Ok(left)
    }

    /// False: it stays for now.
    fn delete_segment(&self, state: &mut GcState, segment: SegmentRef) -> bool {
        self.shared.log.delete(segment.id).unwrap_or_else(|error| {
            if state.undeletable.insert(segment) {
                tracing::error!(?segment, %error, "failed to delete an obsolete file");
            }
            false
        })
    }

    fn delete_data(
        &self,
        state: &mut GcState,
        data: Vec<(SegmentRef, u64)>,
        report: &mut GcReport,
    ) -> Result<()> {
        // IMPORTANT: out of the manifest first. A file that it names and that is not there would be corruption.
        self.shared.change_manifest(|manifest| {
            data.iter().for_each(|(segment, _)| {
                manifest.data.remove(&segment.id);
            });
        })?;
        for (segment, bytes) in data {
            self.shared.values.forget(segment.id);
            let path = data_path(&self.shared.data_dir(), segment.id);
            match self.shared.fs.remove_file_in_steps(&path) {
                Ok(()) => report.record_deleted(state, segment, bytes),
                // Nobody names it any more, so the next open deletes it.
                Err(error) => {
                    tracing::error!(?segment, %error, "failed to delete an obsolete file; it is removed at \
                                                       the next start")
                }
            }
        }
        Ok(())
    }
}

/// The files from which values may be moved.
fn movable<'a>(state: &'a GcState, files: &'a [FileState]) -> impl Iterator<Item = &'a FileState> {
    files.iter().filter(|f| f.collectable && !f.is_dying() && !state.unreadable.contains(&f.file.segment))
}

fn usage<'a>(files: impl Iterator<Item = &'a FileState>) -> Usage {
    files.fold(Usage::default(), |sum, FileState { file, .. }| Usage {
        file_bytes: sum.file_bytes + file.bytes,
        live_bytes: sum.live_bytes + file.live_bytes,
    })
}
