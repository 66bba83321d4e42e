//! Keeps the commands of an unavailable shard out of a step, and remembers what has gone wrong in each table lately.
//!
//! A commit that includes such a shard would hold its locks until it times out, and might end with an unknown outcome. So a step
//! first reads one key of each of its shards, unless the table has just taken a write and has not failed for a while.

use super::Call;
use crate::Failure;
use crate::command::{Context, top};
use crate::staged::is_refusal;
use futures::future::join_all;
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_sdk::Key;

const SUCCESS_COUNTS_FOR: Duration = Duration::from_millis(250);
const FAILURE_COUNTS_FOR: Duration = Duration::from_secs(30);
const CONFLICT_COUNTS_FOR: Duration = Duration::from_secs(5);
const TABLES_MAX: usize = 4096;

/// The recent events of each table.
#[derive(Default)]
pub struct Troubles(Mutex<HashMap<usize, Events>>);

#[derive(Default)]
struct Events {
    success: Option<Instant>,
    failure: Option<Instant>,
    conflict: Option<Instant>,
}

fn events<T>(cx: &Context, visit: impl FnOnce(&mut Events) -> T) -> T {
    let (table, mut tables) = (cx.keys.scope().0, cx.collections.troubles.0.lock());
    if tables.len() > TABLES_MAX {
        tables.clear();
    }
    visit(tables.entry(table).or_default())
}

fn is_within(event: Option<Instant>, time: Duration) -> bool {
    event.is_some_and(|at| at.elapsed() < time)
}

pub(super) fn note_success(cx: &Context) {
    events(cx, |events| events.success = Some(Instant::now()));
}

pub(super) fn note_failure(cx: &Context) {
    events(cx, |events| events.failure = Some(Instant::now()));
}

pub(super) fn note_conflict(cx: &Context) {
    events(cx, |events| events.conflict = Some(Instant::now()));
}

/// Returns true if the steps of different connections have met each other lately.
pub(super) fn has_conflicts(cx: &Context) -> bool {
    events(cx, |events| is_within(events.conflict, CONFLICT_COUNTS_FOR))
}

/// Returns true if a step should probe its shards first. Unless it is blind, its own reads find a new failure in time.
pub(super) fn should_probe(cx: &Context, is_blind: bool) -> bool {
    events(cx, |events| {
        is_within(events.failure, FAILURE_COUNTS_FOR)
            || (is_blind && !is_within(events.success, SUCCESS_COUNTS_FOR))
    })
}

/// Returns the positions of the commands that have a key in an unavailable shard, each with the shard's error.
pub(super) async fn probe(cx: &Context, calls: &[&Arc<Call>]) -> Vec<(usize, Failure)> {
    let (places, keys): (Vec<usize>, Vec<Key>) = calls
        .iter()
        .enumerate()
        .flat_map(|(place, call)| call.keys().map(move |key| (place, top(key))))
        .unzip();
    let shards = cx.whole.shards(&keys);
    let samples: BTreeMap<usize, Key> = shards.iter().copied().zip(keys).collect();
    if samples.len() == 1 && !events(cx, |events| is_within(events.failure, FAILURE_COUNTS_FOR)) {
        // The commands can only fail together.
        return Vec::new();
    }
    let read = |(shard, key)| async move { (shard, cx.whole.get(vec![key], false).await.err()) };
    let errors: BTreeMap<usize, Option<Failure>> =
        join_all(samples.into_iter().map(read)).await.into_iter().collect();
    let error_of = |shard| errors.get(&shard)?.clone().filter(|failure| !is_refusal(failure));
    let mut failed: Vec<_> =
        places.into_iter().zip(shards).filter_map(|(place, shard)| Some((place, error_of(shard)?))).collect();
    failed.dedup_by_key(|(place, _)| *place);
    if !failed.is_empty() {
        note_failure(cx);
    }
    failed
}
