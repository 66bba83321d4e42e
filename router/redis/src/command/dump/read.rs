//! Reads a whole key for DUMP.

use super::encoded;
use crate::Failure;
use crate::collection::{
    Hash, KIND_HASH, KIND_LIST, KIND_SET, KIND_SORTED_SET, List, Set, SortedSet, Stream, StreamId, hash_value,
};
use crate::command::model::{Item, is_paged_string};
use crate::command::{Context, Outcome};
use crate::resp::Reply;
use bytes::Bytes;
use std::collections::HashMap;
use undb_rdb::{self as rdb, Value};

/// Returns the payload of a key, or null. It runs inside a transaction.
pub async fn payload(cx: &Context, key: &Bytes) -> Outcome {
    match cx.item(key).await? {
        Item::Collection(record) if !is_paged_string(&record) => {
            collection_payload(cx.clone(), key.clone(), record.kind).await
        }
        _ => Ok(cx.text(key).await?.map_or(Reply::Null, |text| encoded(&Value::String(text.value)))),
    }
}

async fn collection_payload(cx: Context, key: Bytes, kind: u32) -> Outcome {
    let value = match kind {
        KIND_HASH => {
            let fields = Hash::open_or_new(&cx, &key).await?.all(true).await?;
            let has_expiries = fields.iter().any(|field| field.expire_at_ms != 0);
            hash_value(fields, has_expiries)
        }
        KIND_LIST => {
            let Some(mut list) = List::open(&cx, &key).await? else { return Ok(Reply::Null) };
            Value::List(list.range(0..list.len()).await?)
        }
        KIND_SET => {
            let Some(mut set) = Set::open(&cx, &key).await? else { return Ok(Reply::Null) };
            Value::Set(set.members().await?)
        }
        KIND_SORTED_SET => {
            let Some(mut set) = SortedSet::open(&cx, &key).await? else { return Ok(Reply::Null) };
            Value::SortedSet(set.range(0..set.len()).await?)
        }
        _ => {
            let Some(mut stream) = Stream::open(&cx, &key).await? else { return Ok(Reply::Null) };
            Value::Stream(read_stream(&mut stream).await?)
        }
    };
    let chosen = cx.collections.dump_stream_encoding.get().copied();
    if chosen.is_none() && rdb::StreamEncoding::matters_for(&value) {
        return Err(Failure::new(
            "ERR the stream has a field or value of 16,378 or 2,097,146 bytes, and the wrong encoding of it crashes the server \
             that restores it; set the proxy's dump_stream_encoding to \"padded\" for Redis 7.0 or to \"compact\" for Redis 8.8, \
             Valkey 9.1 and later, or use `undb export --stream-encoding`",
        ));
    }
    Ok(Reply::Bulk(rdb::encode_payload_with(&value, chosen.unwrap_or_default()).into()))
}

fn rdb_id(id: StreamId) -> rdb::StreamId {
    rdb::StreamId { ms: id.ms, seq: id.sequence }
}

async fn read_stream(stream: &mut Stream) -> Result<rdb::Stream, Failure> {
    let entry = |(id, words): (StreamId, Vec<Bytes>)| rdb::StreamEntry {
        id: rdb_id(id),
        fields: words
            .as_chunks::<2>()
            .0
            .iter()
            .map(|[field, value]| (field.clone(), value.clone()))
            .collect(),
    };
    let entries = stream.range(0..stream.len()).await?.into_iter().map(entry).collect();
    let mut groups = Vec::new();
    for (name, group) in stream.groups().await? {
        let positions = stream.pending_positions(&name, None, StreamId::MIN, StreamId::MAX).await?;
        let mut owned: HashMap<Bytes, Vec<rdb::Pending>> = HashMap::new();
        for one in stream.pending_at(&name, positions).await? {
            let pending = rdb::Pending {
                id: rdb_id(one.id),
                delivered_ms: one.delivered_ms,
                deliveries: one.deliveries,
            };
            owned.entry(one.consumer).or_default().push(pending);
        }
        let consumers = stream.consumers(&name).await?.into_iter().map(|(name, seen_ms)| {
            let pending = owned.remove(&name).unwrap_or_default();
            rdb::Consumer { name, seen_ms, pending }
        });
        let consumers = consumers.collect();
        groups.push(rdb::Group {
            name,
            last_id: rdb_id(group.last_id),
            entries_read: group.entries_read,
            consumers,
        });
    }
    let (last_id, max_deleted_id) = (rdb_id(stream.last_id), rdb_id(stream.max_deleted_id));
    Ok(rdb::Stream { entries, last_id, max_deleted_id, entries_added: stream.entries_added, groups })
}
