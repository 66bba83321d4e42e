//! The live bytes of each file, summed over all trees. Garbage collection decides by these totals alone.
//!
//! ## Invariants
//! - The totals are the sum of the counts of their *members*, which are contents. A batch changes its content and the totals
//!   under the index's writer lock, so a checkpoint that is taken when the index is sealed agrees with the sealed index.
//! - Every content that the manifest names is a member, unless its tree is damaged. Garbage collection keeps the files of a
//!   damaged tree by other means.
//! - A file in which a batch has released bytes is *held* until that batch is durable. A file without live bytes that is not
//!   held therefore has no pointers into it after a crash either.
//! - During a recount, every member of the recounted sums is also a member of the current ones. A content joins, changes and
//!   leaves under its tree's writer lock, and one that has left is never added again.
//! - If a content leaves and its counts cannot be read, the totals are too high. They are then not saved, and are recounted.

use super::counts::NewestFiles;
use super::totals_file::Checkpoint;
use crate::tree::SegmentRef;
use crate::tree::ledger::{Counted, LiveBytes, LiveChange, set_live};
use foldhash::HashMap;
use parking_lot::Mutex;
use std::collections::BTreeSet;

/// The totals of a store. Leaf lock.
#[derive(Debug, Default)]
pub struct Totals(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    sums: Sums,
    /// While a recount runs: the sums of the contents that it has reached. They follow all changes too.
    recounted: Option<Sums>,
    /// Files in which bytes were released since the index was last sealed.
    released: BTreeSet<SegmentRef>,
    /// The same for batches that are sealed and not yet durable.
    released_in_sealed: BTreeSet<SegmentRef>,
    newest: NewestFiles,
}

#[derive(Debug, Default)]
struct Sums {
    live: LiveBytes,
    /// The bytes of keys and values of each member, by its generation.
    members: HashMap<u64, u64>,
    user_bytes: u64,
    is_inexact: bool,
}

impl Sums {
    fn add(&mut self, generation: u64, user_bytes: u64, live: &LiveBytes) {
        if self.members.contains_key(&generation) {
            return;
        }
        self.members.insert(generation, user_bytes);
        self.user_bytes += user_bytes;
        live.iter().for_each(|(file, bytes)| *self.live.entry(*file).or_default() += bytes);
    }

    fn remove(&mut self, generation: u64, live: Option<&LiveBytes>) {
        let Some(user_bytes) = self.members.remove(&generation) else { return };
        self.user_bytes -= user_bytes;
        self.is_inexact |= live.is_none();
        for (file, bytes) in live.into_iter().flatten() {
            self.change(*file, LiveChange { before: *bytes, after: 0 });
        }
    }

    /// Returns false if the content is not a member.
    fn set_user_bytes(&mut self, generation: u64, bytes: u64) -> bool {
        let Some(member) = self.members.get_mut(&generation) else { return false };
        self.user_bytes = self.user_bytes + bytes - std::mem::replace(member, bytes);
        true
    }

    fn follow(&mut self, generation: u64, counted: &Counted) {
        if self.set_user_bytes(generation, counted.counts.live_bytes) {
            counted.live.iter().for_each(|(file, change)| self.change(*file, *change));
        }
    }

    fn change(&mut self, file: SegmentRef, LiveChange { before, after }: LiveChange) {
        let live = self.live.get_mut(&file);
        let Some(others) = live.as_deref().copied().unwrap_or(0).checked_sub(before) else {
            self.is_inexact = true;
            return;
        };
        match live {
            Some(live) if others + after > 0 => *live = others + after,
            _ => set_live(&mut self.live, file, others + after),
        }
    }
}

impl State {
    fn all_sums(&mut self) -> impl Iterator<Item = &mut Sums> {
        std::iter::once(&mut self.sums).chain(&mut self.recounted)
    }

    fn checkpoint(&self, pairs_above: u64) -> Option<Checkpoint> {
        let Sums { live, members, is_inexact, .. } = &self.sums;
        (!is_inexact && live.len() as u64 * members.len() as u64 > pairs_above).then(|| Checkpoint {
            generations: BTreeSet::from_iter(members.keys().copied()).into_iter().collect(),
            live: live.iter().map(|(file, bytes)| (*file, *bytes)).collect(),
        })
    }
}

impl Totals {
    pub(super) fn from_checkpoint(checkpoint: Checkpoint) -> Totals {
        let mut state = State::default();
        checkpoint.live.iter().for_each(|(file, _)| state.newest.include(*file));
        state.sums.live = checkpoint.live.into_iter().collect();
        state.sums.members = checkpoint.generations.into_iter().map(|generation| (generation, 0)).collect();
        Totals(Mutex::new(state))
    }

    /// Returns the live bytes of all files and the files that are held, as of one moment.
    pub fn read(&self) -> (LiveBytes, BTreeSet<SegmentRef>) {
        let state = self.0.lock();
        (state.sums.live.clone(), &state.released | &state.released_in_sealed)
    }

    /// The live bytes in these files.
    pub fn live_in(&self, files: &BTreeSet<SegmentRef>) -> u64 {
        let state = self.0.lock();
        files.iter().filter_map(|file| state.sums.live.get(file)).sum()
    }

    /// The bytes of all keys and values, wherever they are stored.
    pub fn user_bytes(&self) -> u64 {
        self.0.lock().sums.user_bytes
    }

    /// False when a recount is needed.
    pub fn are_exact(&self) -> bool {
        !self.0.lock().sums.is_inexact
    }

    pub(super) fn newest(&self) -> NewestFiles {
        self.0.lock().newest
    }

    pub(super) fn has_member(&self, generation: u64) -> bool {
        self.0.lock().sums.members.contains_key(&generation)
    }

    /// Supplies what a checkpoint lacks. Returns false if the content was not a member of the checkpoint.
    pub(super) fn resume(&self, generation: u64, user_bytes: u64) -> bool {
        self.0.lock().sums.set_user_bytes(generation, user_bytes)
    }

    /// Makes a content a member, unless it is one already. It must not be written meanwhile.
    pub fn add(&self, generation: u64, user_bytes: u64, live: &LiveBytes) {
        let mut state = self.0.lock();
        live.keys().for_each(|file| state.newest.include(*file));
        state.all_sums().for_each(|sums| sums.add(generation, user_bytes, live));
    }

    /// Removes a content that the manifest no longer names. `live` is `None` if its counts cannot be read.
    pub(super) fn remove(&self, generation: u64, live: Option<&LiveBytes>) {
        self.0.lock().all_sums().for_each(|sums| sums.remove(generation, live));
    }

    /// Follows a batch of a content. The caller holds the index's writer.
    pub(super) fn follow(&self, generation: u64, counted: &Counted) {
        let mut state = self.0.lock();
        state.all_sums().for_each(|sums| sums.follow(generation, counted));
        for (file, change) in &counted.live {
            if change.after < change.before {
                state.released.insert(*file);
            }
        }
    }

    /// The index is being sealed, and the caller holds its writer.
    pub(super) fn seal(&self) {
        let state = &mut *self.0.lock();
        state.released_in_sealed.append(&mut state.released);
    }

    /// Everything that was sealed is durable.
    pub(super) fn settle(&self) {
        self.0.lock().released_in_sealed.clear();
    }

    /// Returns `None` if the totals are inexact, or if members times files are at most `pairs_above`.
    pub(super) fn checkpoint(&self, pairs_above: u64) -> Option<Checkpoint> {
        self.0.lock().checkpoint(pairs_above)
    }

    /// Begins a recount. Each content must be passed to [`add`](Self::add) before it ends.
    pub fn begin_recount(&self) {
        self.0.lock().recounted = Some(Sums::default());
    }

    /// Ends a recount that has failed.
    pub fn cancel_recount(&self) {
        self.0.lock().recounted = None;
    }

    /// Replaces the totals by the recounted ones. Returns false if both were thought to be exact, and differ.
    pub fn finish_recount(&self) -> bool {
        let mut state = self.0.lock();
        let Some(recounted) = state.recounted.take() else { return true };
        let old = std::mem::replace(&mut state.sums, recounted);
        old.is_inexact || state.sums.is_inexact || old.live == state.sums.live
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::Origin;

    /// Leaving takes two steps, between which the counts are read. A recount takes four, of which one reaches the leaving content.
    #[test]
    fn a_content_that_leaves_at_any_moment_of_a_recount_leaves_no_live_bytes_behind() {
        let live = |id| LiveBytes::from([(SegmentRef { origin: Origin::Log, id }, 100)]);
        let moments = (0..=4).flat_map(|asks| (asks..=4).map(move |removes| (asks, removes)));
        // Leaving holds the tree's writer lock, so step 1 of the recount cannot come between its two steps.
        let moments = moments.filter(|(asks, removes)| *asks > 1 || *removes <= 1);
        for ((asks, removes), is_readable) in moments.flat_map(|moment| [(moment, true), (moment, false)]) {
            let totals = Totals::default();
            (1..=2).for_each(|generation| totals.add(generation, 1, &live(generation)));
            for step in 0..=4 {
                if step == asks {
                    assert!(totals.has_member(1));
                }
                if step == removes {
                    totals.remove(1, is_readable.then(|| live(1)).as_ref());
                }
                match step {
                    0 => totals.begin_recount(),
                    // A dropped tree is not added.
                    1 if step < asks => totals.add(1, 1, &live(1)),
                    2 => totals.add(2, 1, &live(2)),
                    3 => assert!(totals.finish_recount()),
                    _ => {}
                }
            }
            let is_right = totals.read().0 == live(2);
            assert_eq!(totals.are_exact(), is_right, "{asks} {removes} {is_readable}");
            assert!(is_right || !is_readable, "{asks} {removes}");
        }
    }
}
