//! Asks stores for what the availability gate decides by (`undb_meta::gate::Inquiry` says whom, and for what).
//!
//! It takes a quarter of a second, and a third of `gate_fresh_ms` where a store does not answer. No copy of metadata
//! is held meanwhile: the mirror would be copied whole at its next change.
//!
//! Heartbeats, where this process gets them, can only make the answer stricter.
//!
//! The availability gate asks followers as well as leaders. Only the follower knows that it is shutting down, or that it is
//! still applying entries that it has acknowledged.

use super::execute::{authority, client};
use super::shared::Control;
use futures::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};
use undb_meta::gate::{Call, Inquiry, Question};
use undb_proto::v1::{self, ErrorCode};

/// Between the two reports of a leader: one that was about to fall says so in the second.
const REPORTS_APART: Duration = Duration::from_millis(250);

/// Two heartbeats and a little: that a store's process does not run is not believed sooner after its last one.
const STOPPED_SILENT_MS: u64 = 2_500;

/// What came of a call.
enum Heard {
    Answer(v1::ListReplicasResponse),
    /// The store is there, and says nothing of its replicas.
    Refusal,
    /// Nobody answers at its address, or another one.
    Nothing,
}

impl Control {
    /// `stopped`: of the stores asked for, those that the caller sees not running.
    pub(super) async fn inquire(&self, epoch: u64, question: &Question, stopped: &[u64]) -> Inquiry {
        let mut inquiry = Inquiry::new(question, self.monotonic_ms());
        let second_at = Instant::now() + REPORTS_APART;
        let calls = inquiry.first_calls(&self.0.meta.state());
        let refusing = self.call_all(epoch, &mut inquiry, &calls).await;
        let calls = inquiry.second_calls(&self.0.meta.state());
        if !calls.is_empty() {
            sleep_until(second_at).await;
            self.call_all(epoch, &mut inquiry, &calls).await;
        }
        let now_ms = self.monotonic_ms();
        for store_id in stopped.iter().filter(|id| !refusing.contains(id)) {
            if self.0.reports.read(|seen| seen.silent_ms(*store_id, now_ms)) >= STOPPED_SILENT_MS {
                inquiry.note_stopped(*store_id, now_ms);
            }
        }
        inquiry
    }

    /// The stores that run and refuse to answer.
    async fn call_all(&self, epoch: u64, inquiry: &mut Inquiry, calls: &[Call]) -> BTreeSet<u64> {
        let asked_ms = self.monotonic_ms();
        let heard = join_all(calls.iter().map(|call| self.call_store(epoch, call))).await;
        let (state, mut refusing) = (self.0.meta.state(), BTreeSet::new());
        for (call, heard) in calls.iter().zip(heard) {
            let outcome = match heard {
                Heard::Answer(answer) => {
                    inquiry.note(&state, &self.0.gate, call, asked_ms, &answer);
                    "answered"
                }
                Heard::Refusal => {
                    refusing.insert(call.store_id);
                    "refused"
                }
                Heard::Nothing => "silent",
            };
            metrics::counter!("undb_control_gate_calls_total", "outcome" => outcome).increment(1);
        }
        refusing
    }

    async fn call_store(&self, epoch: u64, call: &Call) -> Heard {
        let Ok(mut client) = client(self, call.store_id) else { return Heard::Nothing };
        let request = v1::ListReplicasRequest {
            authority: Some(authority(self, epoch, call.store_id)),
            only: call.shards.as_ref().map(|ids| v1::ShardIds { shard_ids: ids.iter().copied().collect() }),
            with_room: call.with_room,
            ..Default::default()
        };
        // Both rounds may wait so long, and what the first has heard is still fresh.
        let within = Duration::from_millis(self.0.gate.fresh_ms / 3);
        let Ok(Ok(answer)) = timeout(within, client.list_replicas(request)).await else {
            return Heard::Nothing;
        };
        let answer = answer.into_inner();
        match answer.error.as_ref().map(v1::Error::code) {
            // IMPORTANT: it may be about to end, and answers all the same.
            None if answer.store.is_none() => Heard::Refusal,
            None => Heard::Answer(answer),
            Some(ErrorCode::StoreMismatch | ErrorCode::ClusterMismatch) => Heard::Nothing,
            Some(_) => Heard::Refusal,
        }
    }
}
