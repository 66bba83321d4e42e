//! The `Kv` service by hand and not generated, so that what a message takes in memory is known before it is decoded.
//! An empty request has two bytes on the wire and hundreds in memory, and no budget counts it before it is there.

use super::session::{self, KvService};
use crate::admission::seats::CallerLimits;
use bytes::Bytes;
use futures::StreamExt;
use futures::future::{Ready, ready};
use prost::Message;
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;
use undb_engine::tree::TREE_KEY_BYTES_MAX;
use undb_guard::Caller;
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::{
    BatchedGet, Check, KvRequest, KvRequests, Mutation, QueryPart, QueryRange, SnapshotShard,
    TransactionPart, kv_server,
};
use undb_runtime::listen::Peer;
use undb_runtime::rpc::{Halves, framing};
use undb_types::{TRANSACTION_BYTES_MAX, TRANSACTION_RECORDS_MAX, VALUE_BYTES_MAX};

const SESSION: &str = "/undb.v1.Kv/Session";
/// The largest request, a value that replaces another of the same size, behind 1 MiB of smaller ones.
const REQUESTS_BYTES_MAX: usize = 2 * (VALUE_BYTES_MAX + TREE_KEY_BYTES_MAX) + (2 << 20);
/// What the parts of a message may take beside their bytes. Clients of ours send 1 MiB of small requests at most.
const PARTS_BYTES_MAX: usize = 16 << 20;
/// The largest transaction, with the encoding of its mutations and checks.
const COMMIT_BYTES_MAX: usize = TRANSACTION_BYTES_MAX + 64 * TRANSACTION_RECORDS_MAX;
/// What the mutations and checks of transactions may take in addition. It leaves room to refuse one that is too large by name.
const COMMIT_PARTS_BYTES_MAX: usize = TRANSACTION_RECORDS_MAX * size_of::<Mutation>() / 4 * 5;

/// The server's half of the service. Clones are the same.
#[derive(Clone)]
pub struct KvServer {
    pub(crate) kv: Arc<KvService>,
}

impl NamedService for KvServer {
    const NAME: &'static str = kv_server::SERVICE_NAME;
}

impl Service<http::Request<Body>> for KvServer {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        if request.uri().path() != SESSION {
            return ready(Ok(Status::unimplemented("Kv has one method: Session").into_http()));
        }
        let peer = request.extensions().get::<Peer>().cloned();
        let caller = match Caller::of(request.extensions()) {
            Ok(caller) => caller,
            Err(status) => return ready(Ok(status.into_http())),
        };
        let Some(limits) = request.extensions().get::<CallerLimits>().cloned() else {
            return ready(Ok(
                Status::internal("the call has not passed the store's access check").into_http()
            ));
        };
        let messages = framing::messages(request.into_body(), REQUESTS_BYTES_MAX.max(COMMIT_BYTES_MAX));
        let answers =
            session::begin(&self.kv, peer, caller, limits, messages.map(|message| decode(message?)).boxed());
        let mut response = answers.map_or_else(Status::into_http, framing::response);
        for feature in [undb_proto::SHORT_HEADERS, undb_proto::GET_BATCHES] {
            response.headers_mut().insert(feature, http::HeaderValue::from_static("1"));
        }
        ready(Ok(response))
    }
}

/// For the largest message, beside the writes that may wait for this budget of requests.
pub(crate) fn room_for_held_up(request_bytes: u64) -> Halves {
    Halves::new(REQUESTS_BYTES_MAX + PARTS_BYTES_MAX + (request_bytes / 2) as usize)
}

/// With what they take in memory.
fn decode(message: Bytes) -> Result<(KvRequests, usize), Status> {
    let bytes = parts_bytes(&message);
    if bytes > PARTS_BYTES_MAX
        && bytes > PARTS_BYTES_MAX + transaction_bytes(&message).min(COMMIT_PARTS_BYTES_MAX)
    {
        return Err(Status::resource_exhausted(format!(
            "the requests in one message need {bytes} bytes of memory in addition to their keys and values, \
             but the limit is {PARTS_BYTES_MAX}: send them in several messages"
        )));
    }
    let bytes = bytes + message.len();
    let mut decoded = KvRequests::decode(message).map_err(|e| Status::invalid_argument(e.to_string()))?;
    for request in &mut decoded.requests {
        // Only older builds treat the two operations differently.
        if let Some(Op::GuardedWrite(write)) = &mut request.op {
            request.op = Some(Op::Write(std::mem::take(write)));
        }
    }
    Ok((decoded, bytes))
}

/// What the requests, mutations and keys of an encoded `KvRequests` take once decoded, without what they point at.
fn parts_bytes(message: &[u8]) -> usize {
    const GET: u64 = 3;
    const BATCH: u64 = 6;
    const WRITE: u64 = 5;
    const QUERY: u64 = 170;
    const TURN: u64 = 173;
    const GUARDED_WRITE: u64 = 174;
    const VALIDATE: u64 = 176;
    const SNAPSHOT: u64 = 178;
    // The store ids of an address take one byte each on the wire.
    let snapshot_shard_bytes = |(_, shard)| {
        let addresses = Fields(shard).filter(|(tag, _)| *tag == 1);
        size_of::<SnapshotShard>()
            + addresses.map(|(_, address)| address.len() * size_of::<u64>()).sum::<usize>()
    };
    let part = |(_, part)| size_of::<QueryPart>() + Fields(part).count() * size_of::<QueryRange>();
    let get_field = |(tag, _)| if tag == BATCH { size_of::<BatchedGet>() } else { size_of::<Bytes>() };
    let inside = |(tag, op)| match tag {
        QUERY => Fields(op).filter(|(tag, _)| *tag == 2).map(part).sum(),
        GET => Fields(op).map(get_field).sum(),
        TURN => Fields(op).count() * size_of::<Bytes>(),
        WRITE | GUARDED_WRITE => Fields(op).count() * size_of::<Mutation>(),
        COMMIT | STEP => Fields(op).map(transaction_part_bytes).sum(),
        SNAPSHOT => Fields(op).flat_map(|(_, action)| Fields(action)).map(snapshot_shard_bytes).sum(),
        VALIDATE => Fields(op).count() * size_of::<Check>(),
        _ => 0,
    };
    Fields(message)
        .map(|(_, request)| size_of::<KvRequest>() + Fields(request).map(inside).sum::<usize>())
        .sum()
}

const COMMIT: u64 = 175;
const STEP: u64 = 177;

/// Returns the share of transactions in `parts_bytes`.
fn transaction_bytes(message: &[u8]) -> usize {
    let ops = Fields(message).flat_map(|(_, request)| Fields(request));
    ops.filter(|(tag, _)| [COMMIT, STEP].contains(tag))
        .flat_map(|(_, op)| Fields(op))
        .map(transaction_part_bytes)
        .sum()
}

fn transaction_part_bytes((_, part): (u64, &[u8])) -> usize {
    let field_bytes = |(tag, field): (u64, &[u8])| match tag {
        1 => field.len() * size_of::<u64>(),
        2 => size_of::<Check>(),
        3 => size_of::<Mutation>(),
        4 => field.len() * size_of::<u32>(),
        _ => 0,
    };
    size_of::<TransactionPart>() + Fields(part).map(field_bytes).sum::<usize>()
}

/// The length-delimited fields of a protobuf message, by tag; it ends where the bytes are none.
struct Fields<'a>(&'a [u8]);

impl Fields<'_> {
    fn varint(&mut self) -> Option<u64> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let (byte, rest) = self.0.split_first()?;
            self.0 = rest;
            number |= u64::from(byte & 0x7F) << shift;
            if byte & 0x80 == 0 {
                return Some(number);
            }
        }
        None
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = (u64, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let key = self.varint()?;
            let len = match key & 7 {
                0 => {
                    self.varint()?;
                    continue;
                }
                1 => 8,
                2 => usize::try_from(self.varint()?).ok()?,
                // Groups, which nobody sends and everybody skips: what is in them is counted like the rest.
                3 | 4 => 0,
                5 => 4,
                _ => return None,
            };
            let (field, rest) = self.0.split_at_checked(len)?;
            self.0 = rest;
            if key & 7 == 2 {
                return Some((key >> 3, field));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_proto::v1::kv_request::Op;
    use undb_proto::v1::{GetRequest, Header, WriteRequest};

    #[test]
    fn what_a_message_takes_is_known_before_it_is_decoded() {
        let request = |op| KvRequest { id: 300, header: Some(Header::default()), op: Some(op) };
        let get = Op::Get(GetRequest {
            keys: vec!["k".into(); 7],
            consistency: 1,
            no_value: true,
            staleness_ms: 9,
            moment: 0,
            is_probe: false,
            sites: 0,
            wants_checks: false,
            batch: vec![BatchedGet::default(); 2],
        });
        let write = Op::Write(WriteRequest { mutations: vec![Mutation::default(); 5] });
        let requests = vec![request(get), KvRequest::default(), request(write)];
        let bytes = KvRequests { requests }.encode_to_vec();
        let parts = 3 * size_of::<KvRequest>() + 7 * size_of::<Bytes>() + 5 * size_of::<Mutation>();
        assert_eq!(parts_bytes(&bytes), parts + 2 * size_of::<BatchedGet>());
        let empty = [0x0A, 0x00].repeat(1 << 20);
        assert!(parts_bytes(&empty) > PARTS_BYTES_MAX);
        // Whatever it is, it is looked at and no more.
        for at in 0..bytes.len() {
            let mut wrong = bytes.clone();
            wrong[at] ^= 0xFF;
            parts_bytes(&wrong);
            parts_bytes(&bytes[..at]);
        }
    }
}
