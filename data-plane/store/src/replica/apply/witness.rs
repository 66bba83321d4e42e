//! A replica's side of a comparison. It takes part in one round at a time, the latest; all of this is in memory.

use super::compare_message::{End, Expect, Progress, Reply, STEP_WITHIN, Step, mark};
use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use undb_engine::shard::{SUM_FORMAT_VERSION, Shard, ShardError, Slice, Sum};
use undb_types::KeyRange;

/// Slices that a store holds or reads at once, however many leaders ask.
pub const SLICES_MAX: usize = 8;

pub struct Witness {
    /// Of the store.
    places: Arc<Semaphore>,
    /// Whether `State::outvoted_from` is set. Every request reads it.
    is_outvoted: AtomicBool,
    /// Has the store look at this replica: questions do not wake its group.
    asked: Box<dyn Fn() + Send + Sync>,
    // Rank: before the locks of the engine. Never held while a tree is read.
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    token: Option<u64>,
    /// When its round began, until that is over or late.
    since: Option<Instant>,
    held: Option<Held>,
    progress: Option<Progress>,
    /// The keys for which this replica has given a sum in this round.
    summed: Option<KeyRange>,
    /// The first key of the slice on which this replica was outvoted, until it has agreed with the others on that key again.
    outvoted_from: Option<Bytes>,
    /// It lasts until the replicas have agreed on a slice again.
    has_difference: bool,
}

struct Held {
    mark: Bytes,
    range: KeyRange,
    /// From the mark on.
    slice: Option<Result<Slice, ShardError>>,
    place: OwnedSemaphorePermit,
}

impl Witness {
    /// `outvoted_from` is the verdict from before a restart.
    pub fn new(
        places: Arc<Semaphore>,
        outvoted_from: Option<Bytes>,
        asked: Box<dyn Fn() + Send + Sync>,
    ) -> Self {
        let is_outvoted = AtomicBool::new(outvoted_from.is_some());
        Self { places, is_outvoted, asked, state: Mutex::new(State { outvoted_from, ..State::default() }) }
    }

    /// Answers the leader. Blocks while it reads a slice.
    pub fn answer(&self, token: u64, step: Step) -> Result<Reply, ShardError> {
        let reply = self.take_step(token, step);
        (self.asked)();
        reply
    }

    fn take_step(&self, token: u64, step: Step) -> Result<Reply, ShardError> {
        let mut state = self.state.lock();
        let mut reply = Reply::default();
        match step {
            Step::Expect(Expect { format_version: SUM_FORMAT_VERSION, start, end }) => {
                (state.token, state.since, state.held) = (Some(token), Some(Instant::now()), None);
                state.summed = None;
                let (mark, range) = (mark(token), KeyRange { start, end });
                let place = self.places.clone().try_acquire_owned().ok();
                (reply.expects, reply.ask_again) = (place.is_some(), place.is_none());
                state.held = place.map(|place| Held { mark, range, slice: None, place });
            }
            Step::Expect(_) => {}
            // IMPORTANT: also a verdict that comes late. In the round since, this replica may have outvoted another.
            _ if state.token != Some(token) => {}
            Step::Read(bytes_max) => match state.held.take_if(|held| held.slice.is_some()) {
                Some(Held { slice: Some(slice), range, place: _place, .. }) => {
                    drop(state);
                    let slice = slice?;
                    let index = slice.log_id.map(|id| id.index);
                    let Sum { hash, records, next } = slice.sum(bytes_max)?;
                    let mut state = self.state.lock();
                    if state.token == Some(token) {
                        state.summed = Some(KeyRange { end: next.clone().unwrap_or(range.end), ..range });
                    }
                    return Ok(Reply { index, hash, records, next, ..reply });
                }
                _ => reply.ask_again = state.held.is_some(),
            },
            Step::End(End { progress, outvoted_at }) => {
                let summed = state.summed.take();
                let has_agreed = |key: &Bytes| {
                    progress.is_some() && summed.as_ref().is_some_and(|range| range.contains(key))
                };
                let outvoted_from = match outvoted_at {
                    Some(_) => Some(summed.as_ref().map(|range| range.start.clone()).unwrap_or_default()),
                    None => state.outvoted_from.take().filter(|key| !has_agreed(key)),
                };
                let has_difference = state.has_difference && progress.is_none();
                let progress = progress.or(state.progress.take());
                self.is_outvoted.store(outvoted_from.is_some(), Ordering::Relaxed);
                *state = State { progress, outvoted_from, has_difference, ..State::default() };
            }
        }
        Ok(reply)
    }

    /// True when `applied` will take a slice behind this entry.
    pub fn awaits(&self, payload: &Bytes) -> bool {
        self.state.lock().held.as_ref().is_some_and(|held| held.mark == payload)
    }

    /// By the shard's writer, behind each entry with commands.
    pub fn applied(&self, payload: &Bytes, shard: &Shard) {
        let range = match &self.state.lock().held {
            Some(held) if held.mark == payload => held.range.clone(),
            _ => return,
        };
        let slice = shard.slice(&range);
        if let Some(held) = self.state.lock().held.as_mut().filter(|held| held.mark == payload) {
            held.slice = Some(slice);
        }
    }

    /// Lets go of what a leader has not come back for. True while it may still come.
    pub fn expire(&self, now: Instant) -> bool {
        let mut state = self.state.lock();
        let late =
            state.since.take_if(|since| now > *since + 3 * STEP_WITHIN).and_then(|_| state.held.take());
        let is_in_round = state.since.is_some();
        drop((state, late));
        is_in_round
    }

    /// Returns the first key of the slice on which all other replicas have agreed against this one.
    pub fn outvoted_from(&self) -> Option<Bytes> {
        self.state.lock().outvoted_from.clone()
    }

    /// Returns true if all other replicas have agreed against this one.
    pub fn is_outvoted(&self) -> bool {
        self.is_outvoted.load(Ordering::Relaxed)
    }

    /// Forgets that this replica was outvoted.
    pub fn clear_verdict(&self) {
        let mut state = self.state.lock();
        state.outvoted_from = None;
        self.is_outvoted.store(false, Ordering::Relaxed);
    }

    /// Returns true if a comparison that this replica led has found a difference, and none has succeeded since.
    pub fn has_difference(&self) -> bool {
        self.state.lock().has_difference
    }

    pub fn note_difference(&self) {
        self.state.lock().has_difference = true;
    }

    /// How far its shard is. Where nothing is known, the interval begins now.
    pub fn progress(&self, now_ms: u64) -> Progress {
        self.progress_or(Progress { ended_ms: now_ms, next: Bytes::new() })
    }

    pub fn progress_or(&self, progress: Progress) -> Progress {
        self.state.lock().progress.get_or_insert(progress).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::apply::compare_message::Question;
    use prost::Message;
    use undb_engine::shard::ShardOptions;
    use undb_engine::tree::EngineKind;
    use undb_types::{GroupId, ReplicaId, ShardId};

    fn witness(places: Arc<Semaphore>) -> Witness {
        Witness::new(places, None, Box::new(|| {}))
    }

    fn expect() -> Step {
        Step::Expect(Expect { format_version: SUM_FORMAT_VERSION, ..Expect::default() })
    }

    fn ask(witness: &Witness, token: u64, step: Step) -> Reply {
        witness.answer(token, step).expect("nothing is read")
    }

    #[test]
    fn a_place_comes_back_when_its_leader_does_not() {
        let places = Arc::new(Semaphore::new(1));
        let (one, other) = (witness(places.clone()), witness(places));
        assert!(ask(&one, 1, expect()).expects);
        assert!(one.expire(Instant::now()));
        assert!(ask(&one, 1, Step::Read(1)).ask_again && ask(&other, 2, expect()).ask_again);
        assert!(!one.expire(Instant::now() + 4 * STEP_WITHIN));
        assert_eq!(ask(&one, 1, Step::Read(1)), Reply::default());
        assert!(ask(&other, 2, expect()).expects);
    }

    #[test]
    fn a_late_verdict_does_not_count() {
        let witness = witness(Arc::new(Semaphore::new(1)));
        let verdict = || Step::End(End { progress: None, outvoted_at: Some(9) });
        assert!(ask(&witness, 1, expect()).expects && ask(&witness, 2, expect()).expects);
        ask(&witness, 1, verdict());
        assert!(!witness.is_outvoted());
        ask(&witness, 2, verdict());
        assert!(witness.is_outvoted());
    }

    #[test]
    fn a_comparison_without_its_sum_does_not_clear_an_outvoted_replica() {
        let witness = witness(Arc::new(Semaphore::new(1)));
        let progress = Some(Progress { ended_ms: 1, next: Bytes::new() });
        for (token, end) in
            [End { progress: None, outvoted_at: Some(9) }, End { progress, outvoted_at: None }]
                .into_iter()
                .enumerate()
        {
            assert!(ask(&witness, token as u64, expect()).expects);
            ask(&witness, token as u64, Step::End(end));
            assert!(witness.is_outvoted());
        }
    }

    #[test]
    fn builds_with_no_sums_or_with_others_take_no_part() {
        let newer = Expect { format_version: SUM_FORMAT_VERSION + 1, ..Expect::default() };
        assert_eq!(ask(&witness(Arc::new(Semaphore::new(1))), 1, Step::Expect(newer)), Reply::default());

        let dir = tempfile::tempdir().expect("tempdir");
        let fs = Arc::new(undb_vfs::OsFs::new(dir.path()));
        let log = undb_log::Log::open(fs.clone(), &dir.path().join("log"), Default::default()).expect("log");
        let engine = undb_engine::Engine::open(fs, &dir.path().join("engine"), log, Default::default());
        let (engine, group) = (engine.expect("engine"), GroupId { shard: ShardId(1), replica: ReplicaId(1) });
        let tree = engine.open_tree(group, EngineKind::Lsm, 0).expect("tree");
        let shard = Shard::open(tree, ShardOptions::default()).expect("shard");
        // Older builds give every question to this function.
        let question = Question { token: 1, step: Some(expect()) }.encode_to_vec();
        let answer = crate::replica::mend::answer(&shard, question.into()).expect("an answer");
        assert_eq!(Reply::decode(answer), Ok(Reply::default()));
    }
}
