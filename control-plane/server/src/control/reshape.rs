//! Splits and merges that a person asks for, and the one step of a split by size that needs a store and metadata both. They
//! are written down here; the plan does the rest (`undb_meta::plan`).

use super::execute;
use super::shared::{Control, again};
use crate::error::CallError;
use bytes::Bytes;
use undb_meta::State;
use undb_meta::plan::MERGE_LEFT_BYTES_MAX;
use undb_proto::v1::reshape_shard::Step;
use undb_proto::v1::{self, ErrorCode, meta_command::Op};
use undb_proto::wire_error;
use undb_types::{
    KeyRange, MERGE_BYTES_MAX, Partitioning, encode_key, merge_bytes, shortest_separator, split_point,
};

fn range_of(record: &v1::ShardRecord) -> KeyRange {
    record.shard.as_ref().and_then(|shard| shard.range.clone()).unwrap_or_default().into()
}

fn id_of(record: &v1::ShardRecord) -> u64 {
    record.shard.as_ref().map_or(0, |shard| shard.shard_id)
}

impl Control {
    /// Writes a split or a merge down. Answers with the shard that comes or goes by it.
    pub(super) async fn reshape_by_hand(&self, request: v1::ReshapeShardRequest) -> Result<u64, v1::Error> {
        let epoch = self.owned().map_err(|(error, _)| error)?;
        let (state, id) = (self.0.meta.state(), request.shard_id);
        let found =
            state.shard(id).and_then(|record| Some((record, state.table(record.shard.as_ref()?.table_id)?)));
        let missing = || {
            wire_error(ErrorCode::NotFound, format!("there is no shard {id}; `undb get shards` lists them"))
        };
        let (record, table) = found.ok_or_else(missing)?;
        if request.merge {
            let left = self.left_for_merge(&state, record, table)?;
            self.propose_reshape(epoch, left, Step::BeginMerge(id), true).await?;
            return Ok(id);
        }
        let is_hash = table.partitioning() == v1::Partitioning::Hash;
        let key = match request.hash_key {
            None if is_hash && let Some(hash) = request.hash => {
                bytes::Bytes::copy_from_slice(&hash.to_be_bytes())
            }
            Some(key) if is_hash => {
                shortest_separator(Partitioning::Hash, b"", &encode_key(Partitioning::Hash, &key, b""))
            }
            Some(key) => split_point(&key),
            None => self.find_middle(epoch, self.led(&state, id)?.0, id).await?,
        };
        if let Some(other) =
            state.shards_of_table(table.table_id).find(|r| id_of(r) != id && range_of(r).contains(&key))
        {
            let message = format!("that key is in shard {}, not in shard {id}", id_of(other));
            return Err(wire_error(ErrorCode::InvalidArgument, message));
        }
        self.led(&state, id)?;
        self.propose_reshape(epoch, record, Step::BeginSplit(key.clone()), true).await?;
        // It may be over already.
        let state = self.0.meta.state();
        let planned =
            state.shard(id).and_then(|record| record.split.as_ref()?.heir.as_ref()).map(|heir| heir.shard_id);
        let made =
            || state.shards_of_table(table.table_id).find(|record| range_of(record).start == key).map(id_of);
        planned.or_else(made).ok_or_else(|| {
            again("the split was aborted immediately; `undb status` shows which store is unavailable")
        })
    }

    /// The store of its leader, and what its records take in a merge.
    fn led(&self, state: &State, id: u64) -> Result<(u64, u64), v1::Error> {
        let of = |leader: undb_meta::plan::LeaderView<'_>| {
            (leader.store_id, merge_bytes(leader.report.live_keys, leader.report.live_bytes))
        };
        let led = self.view(state, |view| view.serving_leader(id).map(of));
        led.ok_or_else(|| again(&format!("shard {id} has no leader; `undb explain shard {id}` shows why")))
    }

    fn left_for_merge<'a>(
        &self,
        state: &'a State,
        right: &v1::ShardRecord,
        table: &v1::TableRecord,
    ) -> Result<&'a v1::ShardRecord, v1::Error> {
        let refuse = |message: String| Err(wire_error(ErrorCode::Conflict, message));
        let (id, start) = (id_of(right), range_of(right).start);
        let is_left = |record: &&v1::ShardRecord| !start.is_empty() && range_of(record).end == start;
        let Some(left) = state.shards_of_table(table.table_id).find(is_left) else {
            return refuse(format!(
                "shard {id} is the first shard of table {}; to merge two adjacent shards, name the \
                 right-hand one",
                table.name
            ));
        };
        for (id, bytes_max) in [(id, MERGE_BYTES_MAX), (id_of(left), MERGE_LEFT_BYTES_MAX)] {
            let bytes = self.led(state, id)?.1;
            if bytes > bytes_max {
                let (has, may) = (bytes.div_ceil(1 << 20), bytes_max >> 20);
                return refuse(format!(
                    "shard {id} has {has} MiB, but the limit for this merge is {may} MiB; only small shards \
                     can be merged"
                ));
            }
        }
        Ok(left)
    }

    /// Asks a leader for the middle of its shard, and writes a split there down.
    pub(super) async fn split_in_the_middle(
        &self,
        epoch: u64,
        store_id: u64,
        request: &v1::ReshapeRequest,
    ) -> Result<(), CallError> {
        // IMPORTANT: read before. The shard must not have been split since it was found too large.
        let state = self.0.meta.state();
        let is_the_same = |record: &&v1::ShardRecord| {
            record.shard.as_ref().and_then(|s| s.epoch).is_some_and(|e| e.version == request.version)
        };
        let Some(record) = state.shard(request.shard_id).filter(is_the_same) else { return Ok(()) };
        let key = self.find_middle(epoch, store_id, request.shard_id).await?;
        self.propose_reshape(epoch, record, Step::BeginSplit(key), false).await
    }

    async fn find_middle(&self, epoch: u64, store_id: u64, shard_id: u64) -> Result<Bytes, CallError> {
        let step = Some(v1::reshape_request::Step::FindMiddle(v1::Empty {}));
        Ok(execute::reshape(
            self,
            epoch,
            store_id,
            v1::ReshapeRequest { shard_id, step, ..Default::default() },
        )
        .await?
        .key)
    }

    async fn propose_reshape(
        &self,
        epoch: u64,
        record: &v1::ShardRecord,
        step: Step,
        by_hand: bool,
    ) -> Result<(), CallError> {
        if self.awaits_stores() {
            return Err(CallError::Refused(again(
                "cluster control has just started and is waiting for the stores to report",
            )));
        }
        let op = v1::ReshapeShard {
            shard_id: id_of(record),
            expected_revision: record.revision,
            by_hand,
            step: Some(step),
        };
        self.propose(epoch, Op::ReshapeShard(op)).await?;
        self.0.reports.stirred.notify_one();
        Ok(())
    }
}
