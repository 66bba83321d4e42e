//! Writes a whole key, for RESTORE and for `undb import`.

use crate::Failure;
use crate::collection::{
    FieldChange, Group, GroupState, Hash, List, Pending, Set, SortedSet, Stream, StreamEntry, StreamId,
};
use crate::command::model::top;
use crate::command::{Context, Job, Work};
use crate::resp::Reply;
use bytes::Bytes;
use std::sync::Arc;
use undb_rdb::{self as rdb, Value};
use undb_sdk::{Batch, Expiry, Mutation};
use undb_types::VALUE_BYTES_MAX;

/// A value with more elements is never one record.
const SINGLE_RECORD_LEN_MAX: usize = 2048;

/// What happens if the key exists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Existing {
    /// It is replaced, whatever its type.
    Replace,
    /// The command fails.
    Refuse,
}

impl Existing {
    pub(super) async fn check(self, cx: &Context, key: &Bytes) -> Result<(), Failure> {
        if self == Self::Refuse && cx.heads(std::slice::from_ref(key)).await?.pop().flatten().is_some() {
            return Err(Failure::new("BUSYKEY Target key name already exists."));
        }
        Ok(())
    }
}

/// Stores a value under a key, inside the context's transaction if it has one.
pub async fn restore_value(
    cx: &Context,
    key: &Bytes,
    value: Arc<Value>,
    expiry: Expiry,
    existing: Existing,
) -> Result<(), Failure> {
    let name = key.clone();
    let work: Work = Box::new(move |cx| {
        let (key, value) = (name.clone(), value.clone());
        Box::pin(async move {
            existing.check(&cx, &key).await?;
            replace(&cx, &key, &value, expiry).await.map(|()| Reply::OK)
        })
    });
    let done = if cx.is_staged() {
        work(cx.clone()).await
    } else {
        Job::new(cx.clone(), vec![(key.clone(), false)], work).run().await
    };
    done.map(drop)
}

/// Returns the put that replaces a key by a value, if one record holds it. It makes no request.
pub async fn single_record(cx: &Context, key: &Bytes, value: &Value, expiry: Expiry) -> Option<Mutation> {
    let len = match value {
        Value::String(_) => 1,
        Value::List(elements) | Value::Set(elements) => elements.len(),
        Value::SortedSet(members) => members.len(),
        Value::Hash(fields) => fields.len(),
        Value::ExpiringHash(fields) => fields.len(),
        Value::Stream(stream) => stream.entries.len(),
    };
    if len > SINGLE_RECORD_LEN_MAX {
        return None;
    }
    let staged = cx.begin(Arc::default(), Arc::default());
    staged.assume_read(top(key), None);
    replace(&cx.inside(&staged), key, value, expiry).await.ok()?;
    staged.only_put()
}

async fn replace_by_hash(
    cx: &Context,
    key: &Bytes,
    fields: Vec<FieldChange>,
    expiry: Expiry,
) -> Result<(), Failure> {
    let mut hash = Hash::new(cx, key)?;
    hash.expire(expiry).await?;
    hash.change(fields).await?;
    hash.save().await
}

async fn replace(cx: &Context, key: &Bytes, value: &Value, expiry: Expiry) -> Result<(), Failure> {
    let field =
        |name: &Bytes, value: &Bytes, expire_at_ms: u64| (name.clone(), Some((value.clone(), expire_at_ms)));
    match value {
        Value::String(string) => return cx.put_string(key, string.clone(), expiry, VALUE_BYTES_MAX).await,
        Value::Hash(fields) => {
            return replace_by_hash(
                cx,
                key,
                fields.iter().map(|(name, value)| field(name, value, 0)).collect(),
                expiry,
            )
            .await;
        }
        Value::ExpiringHash(fields) => {
            let fields = fields.iter().map(|(name, value, at_ms)| field(name, value, *at_ms)).collect();
            return replace_by_hash(cx, key, fields, expiry).await;
        }
        Value::List(elements) => {
            let mut list = List::new(cx, key)?;
            list.insert(0, elements).await?;
            list.save(cx).await?;
        }
        Value::Set(members) => {
            let mut set = Set::new(cx, key)?;
            set.add(members).await?;
            set.save(cx).await?;
        }
        Value::SortedSet(members) => {
            let mut set = SortedSet::new(cx, key)?;
            set.add(members.clone()).await?;
            set.save(cx).await?;
        }
        Value::Stream(source) => {
            let mut stream = Stream::new(cx, key)?;
            fill_stream(&mut stream, source).await?;
            stream.save(cx).await?;
        }
    }
    if !matches!(expiry, Expiry::Never) {
        cx.keys.write(Batch::new().and(Mutation::set_expiry(top(key), expiry))).await?;
    }
    Ok(())
}

fn own_id(id: rdb::StreamId) -> StreamId {
    StreamId { ms: id.ms, sequence: id.seq }
}

fn own_entry(entry: &rdb::StreamEntry) -> StreamEntry {
    (
        own_id(entry.id),
        entry.fields.iter().flat_map(|(field, value)| [field.clone(), value.clone()]).collect(),
    )
}

async fn fill_stream(stream: &mut Stream, source: &rdb::Stream) -> Result<(), Failure> {
    let entries: Vec<StreamEntry> = source.entries.iter().map(own_entry).collect();
    stream.add(&entries).await?;
    (stream.last_id, stream.max_deleted_id) = (own_id(source.last_id), own_id(source.max_deleted_id));
    stream.entries_added = source.entries_added;
    let groups: Vec<GroupState> = source.groups.iter().map(own_group).collect();
    stream.add_groups(&groups).await
}

fn own_group(group: &rdb::Group) -> GroupState {
    let pending = group.consumers.iter().flat_map(|consumer| {
        consumer.pending.iter().map(|&rdb::Pending { id, delivered_ms, deliveries }| Pending {
            id: own_id(id),
            consumer: consumer.name.clone(),
            delivered_ms,
            deliveries,
        })
    });
    GroupState {
        name: group.name.clone(),
        group: Group { last_id: own_id(group.last_id), entries_read: group.entries_read },
        consumers: group.consumers.iter().map(|consumer| (consumer.name.clone(), consumer.seen_ms)).collect(),
        pending: pending.collect(),
    }
}
