//! A whole shard, compared because cluster control asks for it: before an old copy of a table that moves goes.
//!
//! The rounds are those of the background comparison, one slice after the other, with two differences: learners take part,
//! and everybody who is named *must* give a sum. What comes of it stands in the leader's reports. It is only in memory, and
//! is forgotten when it cannot be finished: control asks again.

use super::round::{Finding, Round};
use crate::replica::{Open, Replica};
use crate::store::Store;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::{self, ComparisonState, ErrorCode};
use undb_proto::wire_error;

const SLICE_BYTES: u64 = 8 << 20;
/// A slice is tried for so long: stores hold only a few at a time. Then somebody is away.
const SLICE_WITHIN: Duration = Duration::from_secs(10);
const TRY_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// What one slice has shown.
enum Sliced {
    Equal { records: u64, bytes: u64, next: Bytes },
    Different(String),
}

impl Store {
    /// Begins it, unless it is under way or done. It takes the place of any other.
    pub(crate) fn compare_whole(
        self: &Arc<Self>,
        replica: Arc<Replica>,
        request: v1::CompareReplicasRequest,
    ) -> Result<(), v1::Error> {
        let v1::CompareReplicasRequest { epoch, attempt, replica_ids, .. } = request;
        if replica.shard().epoch != epoch {
            return Err(wire_error(ErrorCode::EpochNotMatch, "the shard's range or members have changed"));
        }
        if replica_ids.len() < 2 || !replica_ids.contains(&replica.id.replica.0) {
            return Err(wire_error(
                ErrorCode::InvalidArgument,
                "name the leader and at least one other replica",
            ));
        }
        let state = ComparisonState::ComparisonRunning as i32;
        let order = v1::Comparison { state, epoch, attempt, replica_ids, ..Default::default() };
        let mut known = replica.comparison.lock();
        let asks_the_same = |known: &v1::Comparison| {
            (known.epoch, known.attempt, &known.replica_ids) == (epoch, attempt, &order.replica_ids)
        };
        if known.as_ref().is_some_and(asks_the_same) {
            return Ok(());
        }
        *known = Some(order.clone());
        drop(known);
        self.shards.notes.note(replica.id.shard.0);
        let store = self.clone();
        self.lifecycle.tasks.spawn("compare whole", async move {
            let found = tokio::select! {
                found = store.compare_slices(&replica, &order) => found,
                () = store.lifecycle.closing.cancelled() => None,
            };
            let mut known = replica.comparison.lock();
            if known.as_ref() == Some(&order) {
                *known = found;
            }
            drop(known);
            store.shards.notes.note(replica.id.shard.0);
            store.lifecycle.beat_now.notify_one();
        });
        Ok(())
    }

    /// None: it could not be finished.
    async fn compare_slices(&self, replica: &Replica, order: &v1::Comparison) -> Option<v1::Comparison> {
        let (mut start, mut found, mut since) = (Bytes::new(), order.clone(), Instant::now());
        loop {
            let open = replica.serving().ok().filter(|open| open.group.status().is_leader)?;
            let is_wanted = replica.comparison.lock().as_ref() == Some(order);
            if !is_wanted || replica.shard().epoch != order.epoch || since.elapsed() > SLICE_WITHIN {
                return None;
            }
            let sliced = compare_from(&open, start.clone(), &order.replica_ids).await;
            // The replica may be destroyed meanwhile.
            drop(open);
            match sliced {
                None => tokio::time::sleep(TRY_AGAIN_AFTER).await,
                Some(Sliced::Different(difference)) => {
                    tracing::error!(
                        shard = replica.id.shard.0,
                        difference,
                        "replica checksums differ; halting the table's move"
                    );
                    self.differences().increment(1);
                    found.set_state(ComparisonState::ComparisonDifferent);
                    return Some(v1::Comparison { difference, ..found });
                }
                Some(Sliced::Equal { records, bytes, next }) => {
                    let labels = [("store", self.names.label.clone()), ("among", "move".into())];
                    metrics::counter!("undb_store_compared_bytes_total", &labels).increment(bytes);
                    found.records += records;
                    if next.is_empty() {
                        found.set_state(ComparisonState::ComparisonEqual);
                        return Some(found);
                    }
                    // No faster than it was copied.
                    let ms = (bytes * 1000).checked_div(self.config.raft.snapshot_bytes_per_s).unwrap_or(0);
                    tokio::time::sleep_until(since + Duration::from_millis(ms)).await;
                    (start, since) = (next, Instant::now());
                }
            }
        }
    }
}

/// None: not all have given a sum.
async fn compare_from(open: &Open, start: Bytes, replica_ids: &[u64]) -> Option<Sliced> {
    let machine = open.machine.clone();
    let choose = move || machine.noting_damage(machine.shard().next_slice(start, SLICE_BYTES));
    let (range, bytes) = tokio::task::spawn_blocking(choose).await.ok()?.ok()?;
    // With room for what is written until the mark.
    let round = Round::run_among(open, replica_ids.to_vec(), &range, 2 * SLICE_BYTES).await?;
    round.end(None, None).await;
    let records = round.records_of_all(replica_ids)?;
    Some(match round.finding() {
        Finding::Equal => Sliced::Equal { records, bytes, next: round.next().unwrap_or(range.end) },
        _ => Sliced::Different(format!("at log index {}, {}", round.index, round.describe())),
    })
}
