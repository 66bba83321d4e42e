//! Serves a batch of independent gets.
//!
//! Each get passes the same checks as one that is sent alone, so rights, quotas and errors are exact for each key. The small
//! records that are in memory share one answer, and with it the cost of memory permits, metrics and the session's queue. Every
//! other get is split off and answered under its own id, so a slow shard or disk delays no other key.

use super::arrival::{Admitted, Arrival};
use super::read::Reads;
use super::session::{GET_COST_BYTES, KvService};
use crate::admission::rights::Shown;
use crate::protocol::wire::row_to_wire;
use crate::replica::response::Reply;
use crate::replica::router::Message;
use bytes::Bytes;
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::kv_response::Result as Answer;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::{GET_BATCH_LEN_MAX, wire_error};

/// A request with a batch of gets, as its session has received it.
pub(super) struct GetBatch {
    pub header: v1::Header,
    pub request: v1::GetRequest,
    /// The memory that the batch needs, if its session could not reserve it.
    pub lacking_bytes: Option<u64>,
    /// Holds the slots and the memory of all its gets.
    pub reply: Reply,
}

impl GetBatch {
    /// Answers each get, or adds it to `reads`.
    pub fn serve(self, kv: &KvService, shown: &mut Shown, message: &mut Message, reads: &mut Reads) {
        let Self { mut header, request: mut options, lacking_bytes, mut reply } = self;
        let gets = std::mem::take(&mut options.batch);
        if gets.len() > GET_BATCH_LEN_MAX
            || !options.keys.is_empty()
            || options.consistency() == v1::Consistency::Pinned
        {
            let problem = format!(
                "a batch has at most {GET_BATCH_LEN_MAX} gets, reads no pinned snapshot, and its request has no other keys"
            );
            return reply.send(Err(wire_error(ErrorCode::InvalidArgument, problem)));
        }
        // A shared answer has no room for checks or clocks.
        let may_share = !options.wants_checks && header.after_ms.is_none();
        let (mut records, mut batch_ids) = (Vec::with_capacity(gets.len()), Vec::with_capacity(gets.len()));
        // The vector of keys is reused, so that a get in the shared answer needs no allocation here.
        let mut keys = Vec::new();
        for v1::BatchedGet { id, shard_id, epoch_version, deadline_ms, key } in gets {
            (header.shard_id, header.epoch) = (shard_id, Some(v1::Epoch { version: epoch_version, conf: 0 }));
            keys.clear();
            keys.push(key);
            let op = Some(Op::Get(v1::GetRequest { keys: std::mem::take(&mut keys), ..options.clone() }));
            let deadline = kv.deadline(message, deadline_ms);
            let arrival = Arrival { header: &header, op, deadline, lacking_bytes };
            let admitted = kv.checks.check_on_arrival(arrival, shown, message, &mut reply);
            // The session keeps the access token, so its signature is verified only once.
            header.ticket = Default::default();
            let (target, open, get) = match admitted.and_then(Admitted::into_get) {
                Ok(admitted) => admitted,
                Err(error) => {
                    reply.split(id, GET_COST_BYTES).send(Err(error));
                    continue;
                }
            };
            let is_by_leader = reply.tally.as_ref().is_some_and(|tally| !tally.is_by_follower());
            match reads.try_read(&kv.reader, target, &open, &get, &reply) {
                Err(error) => reply.split(id, GET_COST_BYTES).send(Err(error)),
                Ok(None) => reads.defer(target, open, get, deadline, reply.split(id, GET_COST_BYTES)),
                Ok(Some(loaded)) if may_share && is_by_leader && loaded.is_one_small_record() => {
                    let record = loaded.into_row().map(|row| row_to_wire(row, Bytes::new()));
                    if let Some(tally) = reply.tally.take() {
                        tally.found(record.as_ref().map_or(0, |record| record.value.len() as u64));
                    }
                    records.push(v1::MaybeRecord { record });
                    batch_ids.push(id);
                    keys = get.keys;
                }
                Ok(Some(loaded)) => loaded.answer(reply.split(id, GET_COST_BYTES)),
            }
        }
        if !records.is_empty() {
            reply.send(Ok(Answer::Get(v1::GetResponse { records, batch_ids, checks: Vec::new() })));
        }
    }
}
