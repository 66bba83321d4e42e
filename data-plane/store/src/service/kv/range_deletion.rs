//! Deletes a range in entries of bounded size. Each entry is atomic, but the whole is not, and a retry continues the work.
//!
//! Replicas compact at different times, so an entry cannot stop after a number of deleted keys. Instead, the leader scans one page
//! ahead, and gives the entry the end of that page. The table's quota of bytes pays for the keys that this scan skips.

use crate::protocol::wire::outcome_to_wire;
use crate::replica::mend::ValueRepair;
use crate::replica::response::Reply;
use crate::replica::{Open, Replica};
use bytes::Bytes;
use std::sync::Arc;
use tokio::time::Instant;
use undb_engine::command::{Command, Mutation, Op, Outcome, REMOVE_LEN_MAX};
use undb_engine::shard::ScanRequest;
use undb_engine::tree::TREE_KEY_BYTES_MAX;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_raft::Host;
use undb_types::{KeyRange, redis_kind};

/// The parts that all range deletions of a store use.
pub struct RangeDeleter {
    pub host: Host,
    pub repair: Arc<ValueRepair>,
}

pub(super) struct RangeDeletion {
    pub deleter: Arc<RangeDeleter>,
    pub replica: Arc<Replica>,
    pub open: Arc<Open>,
    /// The first key that stays, or empty for none.
    pub end: Bytes,
}

impl RangeDeletion {
    pub(super) async fn run(
        self,
        start: Bytes,
        deadline: Instant,
        reply: &Reply,
    ) -> Result<v1::WriteResponse, v1::Error> {
        let is_guarded = reply.audience.is_application();
        let mut unless_kinds = if is_guarded { Mutation::WHOLE_VALUES | redis_kind::PARTS_MASK } else { 0 };
        let (mut next, mut removed) = (Some(start), 0);
        while let Some(key) = next.take() {
            if Instant::now() >= deadline {
                let message = format!("{removed} records were removed, and more remain");
                return Err(wire_error(ErrorCode::DeadlineExceeded, message));
            }
            let (page_end, skipped_bytes) = self.look_ahead(key.clone()).await?;
            let end = page_end.clone().unwrap_or_else(|| self.end.clone());
            let command = Command::write(vec![Mutation {
                unless_kinds,
                ..Mutation::new(key, Op::DeleteRange { end })
            }]);
            let outcome = self.open.writer.write(command, deadline).await?;
            // Later requests wait for this debt. If this one did, it could time out and skip the same keys again.
            if let Some(tally) = &reply.tally {
                tally.charge(skipped_bytes);
            }
            match outcome {
                Outcome::Applied { mut results } if results.len() == 1 => {
                    let result = results.remove(0);
                    removed += result.number;
                    next = result.next.or(page_end);
                }
                other => {
                    outcome_to_wire(other)?;
                    return Err(wire_error(
                        ErrorCode::Internal,
                        "a delete range returned an unexpected outcome",
                    ));
                }
            }
            // A later entry begins inside a live value only if that was created meanwhile, which is no error of the client.
            unless_kinds &= Mutation::WHOLE_VALUES;
        }
        let result = v1::MutationResult { number: removed, existed: removed > 0, ..Default::default() };
        Ok(v1::WriteResponse { applied: true, failed: 0, results: vec![result], position: 0 })
    }

    /// Returns where the next entry ends unless it is the last, and the cost of the keys that it skips. The scan needs no read
    /// barrier, because the entries cover the whole range whatever it finds.
    async fn look_ahead(&self, start: Bytes) -> Result<(Option<Bytes>, u64), v1::Error> {
        let range = KeyRange { start, end: self.end.clone() };
        let request = ScanRequest {
            range: range.clone(),
            reverse: false,
            limit: REMOVE_LEN_MAX,
            bytes_max: 0,
            keys_only: true,
            stops_at_limit: false,
        };
        let (machine, now_ms) = (self.open.machine.clone(), self.deleter.host.now_ms());
        let scan = move || machine.shard().scan(&request, now_ms);
        let page = self.deleter.repair.read_on_thread(&self.replica, &self.open, scan).await?;
        // The successor of a key can be one byte longer than an entry allows.
        let end = page.next.map(|next| next.slice(..next.len().min(TREE_KEY_BYTES_MAX)));
        Ok((end.filter(|end| range.contains(end)), page.skipped_bytes as u64))
    }
}
