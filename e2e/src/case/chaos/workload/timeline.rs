//! The model of a value with one writer. It knows each state that the value may have had, and when.
//!
//! A write with an unknown outcome may take effect at any later time, or never, so the model keeps a set of candidates. Each read
//! must match a candidate, and removes the others. This is a linearizability check that runs while the history grows.

use super::client::{CallError, Client, Reply, require};
use super::{Atomicity, Model, Period, State, abridged};
use crate::case::chaos::now_ms;
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use rand::RngExt;
use rand::rngs::StdRng;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

/// Each write may use this many numbers from its ID on, which no other write of its value uses.
pub const IDS_PER_WRITE: u64 = 1000;

/// What a workload implements.
pub trait Value {
    type Write: Clone + Debug + Ord;
    /// Each number of its state is a record that may be in a shard of its own. 0 stands for an absent record.
    const SPANS_SHARDS: bool = false;

    /// Chooses a write. It must be valid in any state, because `likely` can be out of date.
    fn choose(&self, likely: &State, id: u64, rng: &mut StdRng) -> Self::Write;
    /// Applies a write to the model.
    fn apply(&self, state: &mut State, write: &Self::Write);
    /// Applies a write to the product, atomically.
    async fn write(&self, client: &Client, write: &Self::Write) -> Reply;
    /// Reads the whole value atomically, and checks its structure.
    async fn read(&self, client: &Client) -> Reply<State>;
    /// Forgets what it knows outside its state, because a forced operation may have lost it.
    fn note_forced_operation(&self) {}
}

/// A possible state, and the writes that may still take effect.
type Candidate<W> = (State, Vec<(u64, W)>);

pub struct Timeline<V: Value> {
    value: V,
    candidates: RefCell<BTreeSet<Candidate<V::Write>>>,
    /// The states of the candidates, with the times since which they have been possible.
    current: RefCell<BTreeMap<State, u64>>,
    past: RefCell<Vec<(State, Period)>>,
    last_id: Cell<u64>,
    acknowledged: RefCell<Vec<u64>>,
    /// After an error, the client reads until the value is available, which keeps unknown outcomes few.
    has_failed: Cell<bool>,
    prefers_write: Cell<bool>,
}

impl<V: Value> Timeline<V> {
    pub fn new(value: V) -> Self {
        let (candidates, current, past, last_id, acknowledged, has_failed, prefers_write) =
            Default::default();
        let timeline =
            Self { value, candidates, current, past, last_id, acknowledged, has_failed, prefers_write };
        timeline.restart(State::new());
        timeline
    }

    /// Replaces the candidates with these, and with all that their outstanding writes can lead to.
    fn set(&self, mut unexplored: Vec<Candidate<V::Write>>) {
        let mut candidates = BTreeSet::new();
        while let Some(candidate) = unexplored.pop() {
            if candidates.insert(candidate.clone()) {
                unexplored.extend((0..candidate.1.len()).map(|nth| {
                    let (mut state, mut outstanding) = candidate.clone();
                    self.value.apply(&mut state, &outstanding.remove(nth).1);
                    (state, outstanding)
                }));
            }
        }
        let (to_ms, before) = (now_ms(), self.current.take());
        let since = |state: &State| (state.clone(), before.get(state).copied().unwrap_or(to_ms));
        let current: BTreeMap<State, u64> = candidates.iter().map(|(state, _)| since(state)).collect();
        let ended = before.into_iter().filter(|(state, _)| !current.contains_key(state));
        self.past.borrow_mut().extend(ended.map(|(state, from_ms)| (state, Period { from_ms, to_ms })));
        self.current.replace(current);
        self.candidates.replace(candidates);
    }

    fn begin(&self, id: u64, write: &V::Write) {
        let mut candidates = Vec::from_iter(self.candidates.take());
        candidates.iter_mut().for_each(|(_, outstanding)| outstanding.push((id, write.clone())));
        self.set(candidates);
    }

    fn resolve(&self, id: u64, is_applied: bool) {
        let mut candidates = Vec::from_iter(self.candidates.take());
        candidates
            .retain_mut(|(_, outstanding)| outstanding.pop_if(|last| last.0 == id).is_none() == is_applied);
        self.set(candidates);
    }

    fn observe(&self, seen: &State) -> Reply {
        require(self.current.borrow().contains_key(seen), || {
            let expected: Vec<String> = self.current.borrow().keys().map(abridged).collect();
            let held = self.periods(seen).last().map_or("never".into(), Period::to_string);
            format!("expected {}; the value that was read was current {held}", expected.join(" or "))
        })?;
        self.set(self.candidates.take().into_iter().filter(|(state, _)| state == seen).collect());
        Ok(())
    }

    async fn call(&self, client: &Client, rng: &mut StdRng, log: &mut String) -> Reply<bool> {
        let prefers_write = self.prefers_write.take();
        if self.has_failed.get() || (rng.random_bool(0.2) && !prefers_write) {
            *log += "read ";
            let seen = self.value.read(client).await?;
            *log += &abridged(&seen);
            return self.observe(&seen).map(|()| false);
        }
        self.last_id.update(|id| id + IDS_PER_WRITE);
        let likely =
            self.candidates.borrow().iter().max_by_key(|(_, outstanding)| outstanding.len()).cloned();
        let id = self.last_id.get();
        let write = self.value.choose(&likely.unwrap_or_default().0, id, rng);
        *log += &format!("{write:?}");
        self.begin(id, &write);
        let reply = self.value.write(client, &write).await;
        if !matches!(reply, Err(CallError::Ambiguous(_))) {
            self.resolve(id, reply.is_ok());
        }
        reply?;
        self.acknowledged.borrow_mut().push(id);
        Ok(true)
    }
}

impl<V: Value> Model for Timeline<V> {
    fn step<'a>(
        &'a self,
        client: &'a Client,
        rng: &'a mut StdRng,
        log: &'a mut String,
    ) -> LocalBoxFuture<'a, Reply<bool>> {
        self.call(client, rng, log).inspect(|reply| self.has_failed.set(reply.is_err())).boxed_local()
    }

    fn prefer_write(&self) {
        self.prefers_write.set(true);
    }

    fn read<'a>(&'a self, client: &'a Client) -> LocalBoxFuture<'a, Reply<State>> {
        self.value.read(client).boxed_local()
    }

    fn periods(&self, state: &State) -> Vec<Period> {
        let (past, current) =
            (self.past.borrow(), self.current.borrow().get(state).copied().map(Period::since));
        past.iter().filter(|(held, _)| held == state).map(|(_, period)| *period).chain(current).collect()
    }

    fn check_held(&self, state: &State, period: Period, atomicity: Atomicity) -> Option<Result<(), String>> {
        if !V::SPANS_SHARDS || atomicity == Atomicity::Whole || state.is_empty() {
            return None;
        }
        let (past, current) = (self.past.borrow(), self.current.borrow());
        let all = past.iter().map(|(held, when)| (held, *when));
        let all = all.chain(current.iter().map(|(held, since_ms)| (held, Period::since(*since_ms))));
        let held: Vec<&State> = all.filter(|(_, when)| when.overlaps(period)).map(|(held, _)| held).collect();
        let is_held = |nth: &usize| held.iter().any(|held| *held.get(*nth).unwrap_or(&0) == state[*nth]);
        let wrong = (0..state.len()).find(|nth| !is_held(nth));
        Some(
            wrong.map_or(Ok(()), |nth| Err(format!("record {nth} of {state:?} did not have its value then"))),
        )
    }

    fn restart(&self, state: State) {
        self.set(vec![(state, Vec::new())]);
    }

    fn note_forced_operation(&self) {
        self.value.note_forced_operation();
    }

    fn take_acknowledged(&self) -> Vec<u64> {
        self.acknowledged.take()
    }
}

#[cfg(test)]
mod tests {
    use super::super::records::Counter;
    use super::*;

    #[test]
    fn an_unknown_write_applies_at_most_once_and_a_refused_write_never() {
        let timeline = Timeline::new(Counter { key: String::new(), is_local: false });
        let can_be = |sum: u64| timeline.observe(&vec![sum]).is_ok();
        timeline.begin(1, &1);
        timeline.begin(2, &10);
        timeline.resolve(2, true);
        timeline.begin(3, &100);
        timeline.resolve(3, false);
        assert!(!can_be(1) && !can_be(110));
        assert!(can_be(10) && can_be(11));
        assert!(!can_be(10) && !can_be(12));
        assert!(timeline.periods(&vec![10]).iter().all(|period| period.to_ms <= now_ms()));
        assert!(timeline.periods(&vec![12]).is_empty());
    }
}
