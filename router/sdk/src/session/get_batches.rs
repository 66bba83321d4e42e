//! Combines the gets of one message into batches.
//!
//! Each get keeps its id and its deadline. So gets of different callers can share a batch, and none waits for another. A batch
//! holds only what is already in the message, and never waits for more.

use undb_proto::GET_BATCH_LEN_MAX;
use undb_proto::v1::{self, kv_request::Op};

/// Gets that have the same header, apart from their shards and deadlines, and the same options.
struct Batch {
    header: v1::Header,
    options: v1::GetRequest,
    gets: Vec<v1::BatchedGet>,
}

/// Only the most recent batches are searched, which bounds the cost of a message for many tables.
const OPEN_BATCHES_MAX: usize = 8;

/// Replaces gets of single keys and small batches with fewer batches. These come last, behind the requests that present access
/// tokens.
pub(super) fn combine(requests: Vec<v1::KvRequest>) -> Vec<v1::KvRequest> {
    if requests.iter().filter(|request| can_join(request)).nth(1).is_none() {
        return requests;
    }
    let capacity = requests.iter().map(super::requests_in).sum::<usize>().min(GET_BATCH_LEN_MAX);
    let (mut combined, mut batches) = (Vec::new(), Vec::<Batch>::new());
    for request in requests {
        let joins = can_join(&request);
        let (id, mut header, mut options) = match request {
            v1::KvRequest { id, header: Some(header), op: Some(Op::Get(get)) } if joins => (id, header, get),
            other => {
                combined.push(other);
                continue;
            }
        };
        let shard_id = std::mem::take(&mut header.shard_id);
        let epoch_version = header.epoch.take().map_or(0, |epoch| epoch.version);
        let deadline_ms = std::mem::take(&mut header.deadline_ms);
        let single =
            options.keys.pop().map(|key| v1::BatchedGet { id, shard_id, epoch_version, deadline_ms, key });
        let several = std::mem::take(&mut options.batch);
        let len = several.len().max(1);
        let fits = |batch: &&mut Batch| {
            batch.gets.len() + len <= GET_BATCH_LEN_MAX && batch.header == header && batch.options == options
        };
        let joining = several.into_iter().chain(single);
        match batches.iter_mut().rev().take(OPEN_BATCHES_MAX).find(fits) {
            Some(batch) => batch.gets.extend(joining),
            None => {
                let mut gets = Vec::with_capacity(capacity);
                gets.extend(joining);
                batches.push(Batch { header, options, gets });
            }
        }
    }
    combined.extend(batches.into_iter().map(|Batch { header, options, gets }| v1::KvRequest {
        // No request has this id. The gets are answered under their own.
        id: 0,
        header: Some(header),
        op: Some(Op::Get(v1::GetRequest { batch: gets, ..options })),
    }));
    combined
}

/// Returns true for a get of one key, or a batch, whose answer a store can share with others.
fn can_join(request: &v1::KvRequest) -> bool {
    let (Some(header), Some(Op::Get(get))) = (&request.header, &request.op) else { return false };
    let is_plain = (get.keys.len() == 1 || !get.batch.is_empty()) && !get.wants_checks && !get.is_probe;
    let is_plain = is_plain && get.consistency != v1::Consistency::Pinned as i32;
    is_plain && header.ticket.is_empty() && header.traceparent.is_empty() && header.after_ms.is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn get(id: u64, table_id: u64) -> v1::KvRequest {
        let epoch = Some(v1::Epoch { version: 200 + id, conf: 1 });
        let header =
            v1::Header { table_id, shard_id: 100 + id, epoch, deadline_ms: 300, ..Default::default() };
        let get = v1::GetRequest { keys: vec![id.to_string().into()], ..Default::default() };
        v1::KvRequest { id, header: Some(header), op: Some(Op::Get(get)) }
    }

    fn batch_of(request: &v1::KvRequest) -> &[v1::BatchedGet] {
        match &request.op {
            Some(Op::Get(get)) => &get.batch,
            _ => &[],
        }
    }

    fn ids(requests: &[v1::KvRequest]) -> Vec<(u64, Vec<u64>)> {
        requests.iter().map(|one| (one.id, batch_of(one).iter().map(|get| get.id).collect())).collect()
    }

    #[test]
    fn a_get_keeps_its_shard_epoch_deadline_and_key_in_a_batch_of_limited_length() {
        let combined = combine((1..=40).map(|id| get(id, 1)).collect());
        assert_eq!(ids(&combined), [(0, (1..=32).collect()), (0, (33..=40).collect())]);
        let expected =
            v1::BatchedGet { id: 33, shard_id: 133, epoch_version: 233, deadline_ms: 300, key: "33".into() };
        assert_eq!(batch_of(&combined[1])[0], expected);
        assert_eq!(combine(vec![get(1, 1)]), [get(1, 1)]);
    }

    #[test]
    fn a_caller_s_batch_joins_others_as_a_whole() {
        let batch = |ids: std::ops::Range<u64>| combine(ids.map(|id| get(id, 1)).collect()).remove(0);
        let combined = combine(vec![batch(1..31), batch(31..34), get(34, 1), batch(35..37)]);
        assert_eq!(ids(&combined), [(0, (1..31).collect()), (0, (31..37).collect())]);
    }

    #[test]
    fn only_gets_with_the_same_table_and_options_share_a_batch_and_tokens_come_first() {
        let mut requests: Vec<_> =
            [1, 2, 1, 2, 1, 1, 1].into_iter().zip(1..).map(|(table, id)| get(id, table)).collect();
        requests[4].header.as_mut().expect("a header").ticket = b"signed".to_vec().into();
        for (position, consistency, wants_checks) in
            [(5, v1::Consistency::Any, false), (6, v1::Consistency::Linearizable, true)]
        {
            let Some(Op::Get(get)) = &mut requests[position].op else { unreachable!() };
            (get.consistency, get.wants_checks) = (consistency.into(), wants_checks);
        }
        let expected = [(5, vec![]), (7, vec![]), (0, vec![1, 3]), (0, vec![2, 4]), (0, vec![6])];
        assert_eq!(ids(&combine(requests)), expected);
    }
}
