//! Writes a whole key, for RESTORE and for `undb import`.
//!
//! One transaction replaces the key. A hash that exceeds one commit then grows part by part only inside a transaction, or in
//! the import of a user who may not write the collector's registry.

use crate::Failure;
use crate::collection::{Group, GroupState, List, Pending, Set, SortedSet, Stream, StreamEntry, StreamId};
use crate::command::hash::expiry::field_expiry;
use crate::command::hash::{new_hash, part_len, rewrite};
use crate::command::model::{Hash, HashFormat, Item, any_field, top};
use crate::command::{Contender, Context, FIELDS_MAX, Job, Outcome};
use crate::keyspace::Fields;
use crate::resp::Reply;
use bytes::Bytes;
use std::sync::Arc;
use undb_rdb::{self as rdb, Value};
use undb_sdk::{Batch, ErrorCode, Expect, Expiry, Mutation};
use undb_types::VALUE_BYTES_MAX;

type Field = (Bytes, Bytes);

/// What the transaction that replaces the key writes of a hash.
#[derive(Clone, Copy)]
struct FirstPart {
    len: usize,
    /// The generation that a copy should keep.
    original: Option<u64>,
}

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
    restore(cx, key, value, expiry, existing, None).await
}

/// Replaces a key by a copy of a hash. A small copy keeps the generation of the `original` if the table has no trace of the key,
/// so that a copy of a table has the same records. Otherwise another client could be removing the fields of that generation.
pub async fn restore_hash(
    cx: &Context,
    key: &Bytes,
    original: Hash,
    fields: Vec<Field>,
    expiry: Expiry,
) -> Result<(), Failure> {
    let any = Fields { hash: key.clone(), prefix: any_field(), from: None, values: false };
    let keeps_generation =
        original.format == HashFormat::ExpiringFields && cx.keys.fields(any, 1).await?.0.is_empty();
    let original = keeps_generation.then_some(original.generation);
    restore(cx, key, Arc::new(Value::Hash(fields)), expiry, Existing::Replace, original).await
}

async fn restore(
    cx: &Context,
    key: &Bytes,
    value: Arc<Value>,
    expiry: Expiry,
    existing: Existing,
    original: Option<u64>,
) -> Result<(), Failure> {
    let first_len = match &*value {
        Value::Hash(fields) => part_len(key, fields, field_bytes),
        _ => 0,
    };
    if matches!(&*value, Value::Hash(fields) if first_len < fields.len())
        && !cx.is_staged()
        && cx.allows_large_hashes().await
    {
        let name = key.clone();
        let work = move |cx: Context| {
            let (key, value) = (name.clone(), value.clone());
            async move {
                existing.check(&cx, &key).await?;
                if let Value::Hash(fields) = &*value {
                    rewrite::replace(&cx, &key, fields, expiry).await?;
                }
                Ok(Reply::OK)
            }
        };
        return cx.job(key, work).run_alone().await.map(drop);
    }
    let first = FirstPart { len: first_len, original };
    let created = if cx.is_staged() {
        create(cx.clone(), key.clone(), value.clone(), expiry, existing, first).await?
    } else {
        let (keys, key, value) = (vec![(key.clone(), false)], key.clone(), value.clone());
        Job::new(
            cx.clone(),
            keys,
            Box::new(move |cx| Box::pin(create(cx, key.clone(), value.clone(), expiry, existing, first))),
        )
        .run()
        .await?
    };
    let (Value::Hash(fields), Reply::Int(generation)) = (&*value, created) else { return Ok(()) };
    let hash = Hash::empty(generation as u64);
    let grown = grow_hash(cx, key, hash, &fields[first.len..]).await;
    if let Err(failure) = &grown {
        if let Some(staged) = &cx.staged {
            staged.fail(failure.clone());
        } else if matches!(failure.1, ErrorCode::TooLarge | ErrorCode::InvalidArgument) {
            // The hash can never be completed, and a part of it must not pass for the whole.
            let name = key.clone();
            let discard = move |cx: Context| {
                let key = name.clone();
                async move {
                    let delete = Mutation::delete(top(&key));
                    cx.update(&key, |item| Ok((item.is_generation(hash).then_some(delete), Reply::OK))).await
                }
            };
            cx.job(key, discard).run_on_key().await?;
        }
    }
    grown
}

/// Replaces the key inside a transaction. For a hash, the reply is its generation.
async fn create(
    cx: Context,
    key: Bytes,
    value: Arc<Value>,
    expiry: Expiry,
    existing: Existing,
    first: FirstPart,
) -> Outcome {
    existing.check(&cx, &key).await?;
    let staged = cx.transaction()?;
    // Half of a key must never be committed.
    replace(&cx, &key, &value, expiry, first).await.map_err(|failure| staged.fail(failure))
}

async fn replace(cx: &Context, key: &Bytes, value: &Value, expiry: Expiry, first: FirstPart) -> Outcome {
    match value {
        Value::String(string) => {
            cx.put_string(key, string.clone(), expiry, VALUE_BYTES_MAX).await?;
            return Ok(Reply::OK);
        }
        Value::Hash(fields) => {
            let is_absent = cx.heads(std::slice::from_ref(key)).await?.pop().flatten().is_none();
            cx.remove(key).await?;
            let mut hash = new_hash(cx, key, fields.len() as u64).await?;
            if let Some(generation) =
                first.original.filter(|_| is_absent && hash.format == HashFormat::ExpiringFields)
            {
                hash.generation = generation;
                cx.transaction()?.assume_empty(key, hash.prefix());
            }
            let fields = fields[..first.len].iter().collect();
            cx.keys
                .write(add_fields(key, hash, fields, [expiry, hash.field_expiry(expiry)], Expect::Absent))
                .await?;
            return Ok(Reply::Int(hash.generation as i64));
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
    Ok(Reply::OK)
}

fn field_bytes((name, value): &Field) -> usize {
    name.len() + value.len()
}

/// Returns a batch that adds fields which the hash does not have.
fn add_fields(
    key: &Bytes,
    hash: Hash,
    fields: Vec<&Field>,
    [of_hash, of_fields]: [Expiry; 2],
    unchanged: Expect,
) -> Batch {
    let grown = Hash { len: hash.len + fields.len() as u64, ..hash };
    let mut batch = Batch::new().and(grown.put(key, of_hash).when(unchanged));
    for (name, value) in fields {
        batch.push(hash.put_field(key, name, value.clone(), of_fields));
    }
    batch
}

/// Adds the remaining fields to a new hash. What other clients do to the key meanwhile counts as having happened later.
async fn grow_hash(cx: &Context, key: &Bytes, created: Hash, mut fields: &[Field]) -> Result<(), Failure> {
    let mut contender = Contender::writer();
    while !fields.is_empty() {
        let (hash, record) = match cx.item(key).await? {
            Item::Hash(hash, record) if hash.generation == created.generation => (hash, record),
            _ => return Ok(()),
        };
        let next = &fields[..fields.len().min(FIELDS_MAX)];
        let (part, rest) = fields.split_at(part_len(key, next, field_bytes));
        let found = cx.keys.get(part.iter().map(|(name, _)| hash.field(key, name)).collect(), false).await?;
        let absent =
            part.iter().zip(found).filter_map(|(field, found)| found.is_none().then_some(field)).collect();
        let expiries = [Expiry::Keep, field_expiry(cx, key, hash, &record).await?];
        let batch = add_fields(key, hash, absent, expiries, Expect::Version(record.version));
        let is_applied = contender.context(cx).keys.write(batch).await?.is_applied();
        if is_applied {
            (fields, contender) = (rest, Contender::writer());
        } else {
            contender.lost(cx, std::slice::from_ref(key)).await?;
        }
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
