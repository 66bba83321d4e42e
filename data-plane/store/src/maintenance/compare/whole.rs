//! A whole shard, compared because cluster control asks for it: before an old copy of a table that moves goes.
//!
//! The rounds are those of the background comparison, one slice after the other, with two differences: learners take part,
//! and everybody who is named *must* give a sum. What comes of it stands in the leader's reports. It is only in memory, and
//! is forgotten when it cannot be finished: control asks again.

use super::round::{Finding, Round};
use super::{Chosen, ConsistencyChecker, choose};
use crate::replica::{Open, Replica};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_engine::shard::SliceSize;
use undb_proto::v1::{self, ComparisonState, ErrorCode};
use undb_proto::wire_error;
use undb_raft::{CopyWork, GroupStatus};
use undb_types::KeyRange;

/// A slice holds what the store's copy rate allows in a quarter of a second, within these bounds.
const SLICE_BYTES_MIN: u64 = 4 << 20;
const SLICE_BYTES_MAX: u64 = 32 << 20;
/// All replicas read a slice at the same time, and the rate can pause only between slices.
const SLICE_ROWS_MAX: u64 = 32 << 10;
/// A slice is tried for so long: stores hold only a few at a time. Then somebody is away.
const SLICE_WITHIN: Duration = Duration::from_secs(10);
const TRY_AGAIN_AFTER: Duration = Duration::from_millis(100);

/// What one slice has shown.
enum Sliced {
    Equal { records: u64, next: Bytes },
    Different(String),
}

impl ConsistencyChecker {
    /// Begins it, unless it is under way or done. It takes the place of any other.
    pub fn compare_whole(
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
        self.replicas.notes.note(replica.id.shard.0);
        let checker = self.clone();
        self.lifecycle.tasks.spawn("compare whole", async move {
            let found = tokio::select! {
                found = checker.compare_slices(&replica, &order) => found,
                () = checker.lifecycle.closing.cancelled() => None,
            };
            let mut known = replica.comparison.lock();
            if known.as_ref() == Some(&order) {
                *known = found;
            }
            drop(known);
            checker.replicas.notes.note(replica.id.shard.0);
            checker.lifecycle.beat_now.notify_one();
        });
        Ok(())
    }

    /// None: it could not be finished.
    async fn compare_slices(&self, replica: &Replica, order: &v1::Comparison) -> Option<v1::Comparison> {
        await_replicas(replica, &order.replica_ids).await?;
        let (mut start, mut found, mut since) = (Bytes::new(), order.clone(), Instant::now());
        let (rate, mut bytes_max, mut ahead) = (self.host.copy_rate(), SLICE_BYTES_MAX, None::<Chosen>);
        loop {
            let open = replica.serving().ok().filter(|open| open.group.status().is_leader)?;
            let is_wanted = replica.comparison.lock().as_ref() == Some(order);
            if !is_wanted || replica.shard().epoch != order.epoch || since.elapsed() > SLICE_WITHIN {
                return None;
            }
            let slice_bytes =
                rate.bytes_per_s().map_or(bytes_max, |rate| rate / 4).clamp(SLICE_BYTES_MIN, bytes_max);
            let max = SliceSize { bytes: slice_bytes, rows: SLICE_ROWS_MAX };
            let chosen = match ahead.take().filter(|ahead| ahead.range.start == start) {
                None => choose(&open, start.clone(), max).await,
                chosen => chosen,
            };
            let Some(Chosen { range, size: SliceSize { bytes, rows } }) = chosen else {
                drop(open);
                tokio::time::sleep(TRY_AGAIN_AFTER).await;
                continue;
            };
            // The leader reads its index for the next slice while all replicas read this one.
            let choose_next = async {
                if range.end.is_empty() { None } else { choose(&open, range.end.clone(), max).await }
            };
            let (sliced, chosen) = tokio::join!(compare(&open, &range, &order.replica_ids), choose_next);
            ahead = chosen;
            // The replica may be destroyed meanwhile.
            drop(open);
            match sliced {
                None => {
                    // A slow disk may not have read the slice in time.
                    bytes_max = SLICE_BYTES_MIN.max(slice_bytes / 4);
                    tokio::time::sleep(TRY_AGAIN_AFTER).await;
                }
                Some(Sliced::Different(difference)) => {
                    tracing::error!(
                        shard = replica.id.shard.0,
                        difference,
                        in_status = true,
                        "replica checksums differ; halting the table's move"
                    );
                    self.differences().increment(1);
                    found.set_state(ComparisonState::ComparisonDifferent);
                    return Some(v1::Comparison { difference, ..found });
                }
                Some(Sliced::Equal { records, next }) => {
                    let labels = [("store", self.names.label.clone()), ("among", "move".into())];
                    metrics::counter!("undb_store_compared_bytes_total", &labels).increment(bytes);
                    found.records += records;
                    if next.is_empty() {
                        found.set_state(ComparisonState::ComparisonEqual);
                        return Some(found);
                    }
                    // No faster than it was copied.
                    rate.take(CopyWork::Compare, bytes, rows).await;
                    bytes_max = SLICE_BYTES_MAX.min(bytes_max + bytes_max / 8);
                    (start, since) = (next, Instant::now());
                }
            }
        }
    }
}

/// Waits until these replicas have the leader's present log. A learner may still be receiving its snapshot, and the others
/// would read their slices in vain.
async fn await_replicas(replica: &Replica, replica_ids: &[u64]) -> Option<()> {
    let mut watch = replica.serving().ok()?.group.watch();
    let last_index = watch.status().last_index;
    let have_log = |status: &GroupStatus| status.awaits_none_of(replica_ids, last_index);
    watch.wait_for("the compared replicas are not caught up", SLICE_WITHIN, have_log).await.ok().map(drop)
}

/// None: not all have given a sum.
async fn compare(open: &Open, range: &KeyRange, replica_ids: &[u64]) -> Option<Sliced> {
    // With room for what is written until the mark.
    let round = Round::run_among(open, replica_ids.to_vec(), range, 2 * SLICE_BYTES_MAX).await?;
    round.end(None, None).await;
    let records = round.records_of_all(replica_ids)?;
    Some(match round.finding() {
        Finding::Equal => Sliced::Equal { records, next: round.next().unwrap_or_else(|| range.end.clone()) },
        _ => Sliced::Different(format!("at log index {}, {}", round.index, round.describe())),
    })
}
