//! XINFO, and the counters from which it derives how far a consumer group is behind.

use super::group::{bad_options, help, no_group};
use super::{entries_reply, entry_reply, id_reply};
use crate::Failure;
use crate::collection::{Group, Pending, Stream, StreamId};
use crate::command::args::{integer, is};
use crate::command::positions::number;
use crate::command::{Context, Outcome, subcommand};
use crate::resp::Reply;
use bytes::Bytes;

/// What tells how many entries were added up to an id. Deleted entries can make that unknown.
pub struct Counters {
    len: u64,
    added: u64,
    first_id: StreamId,
    last_id: StreamId,
    max_deleted_id: StreamId,
}

impl Counters {
    pub async fn of(stream: &mut Stream) -> Result<Self, Failure> {
        let first_id = stream.range(0..1).await?.pop().map_or(StreamId::MIN, |(id, _)| id);
        let Stream { entries_added: added, last_id, max_deleted_id, .. } = *stream;
        Ok(Self { len: stream.len(), added, first_id, last_id, max_deleted_id })
    }

    /// Returns true if XDEL has removed an entry at or after this id.
    fn has_gap_from(&self, id: StreamId) -> bool {
        self.len > 0 && self.max_deleted_id != StreamId::MIN && id <= self.max_deleted_id
    }

    fn added_up_to(&self, id: StreamId) -> Option<u64> {
        if self.added == 0 || id == self.last_id || (self.len == 0 && id < self.last_id) {
            return Some(self.added);
        }
        let is_known = id < self.last_id && id <= self.first_id && !self.has_gap_from(self.first_id);
        is_known.then(|| self.added.saturating_sub(self.len) + u64::from(id == self.first_id))
    }

    /// Returns the group's own count, unless entries that it has not read may have been trimmed or deleted.
    fn trusted_count(&self, group: Group) -> Option<u64> {
        group.entries_read.filter(|_| group.last_id >= self.first_id && !self.has_gap_from(group.last_id))
    }

    /// Returns the state of a group after it has been given the entry with this id.
    pub fn after_delivery(&self, group: Group, id: StreamId) -> Group {
        let counted = self.trusted_count(group).map(|read| read + 1);
        Group { last_id: id, entries_read: counted.or_else(|| self.added_up_to(id)) }
    }

    fn lag(&self, group: Group) -> Reply {
        if self.len == 0 || group.last_id.max(self.max_deleted_id) < self.first_id {
            return number(self.len);
        }
        let read = self.trusted_count(group).or_else(|| self.added_up_to(group.last_id));
        read.map_or(Reply::Null, |read| number(self.added.saturating_sub(read)))
    }

    fn progress(&self, group: Group) -> Fields {
        let read = group.entries_read.map_or(Reply::Null, number);
        vec![("last-delivered-id", id_reply(group.last_id)), ("entries-read", read), ("lag", self.lag(group))]
    }
}

type Fields = Vec<(&'static str, Reply)>;

fn map(fields: Fields) -> Reply {
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::text(name), value)).collect())
}

/// Returns the number of pending entries of a group or consumer, and up to `count` of them.
async fn pending(
    stream: &mut Stream,
    group: &[u8],
    consumer: Option<&[u8]>,
    count: u64,
) -> Result<(Reply, Reply), Failure> {
    let all = stream.pending_positions(group, consumer, StreamId::MIN, StreamId::MAX).await?;
    let listed = stream.pending_at(group, all.start..all.end.min(all.start.saturating_add(count))).await?;
    let describe = |Pending { id, consumer: owner, delivered_ms, deliveries }| {
        let owner = consumer.is_none().then_some(Reply::Bulk(owner));
        Reply::Array(
            [id_reply(id)]
                .into_iter()
                .chain(owner)
                .chain([number(delivered_ms), number(deliveries)])
                .collect(),
        )
    };
    Ok((number(all.end - all.start), Reply::Array(listed.into_iter().map(describe).collect())))
}

/// XINFO STREAM key [FULL [COUNT count]], XINFO GROUPS key and XINFO CONSUMERS key group
pub async fn xinfo(cx: Context, args: Vec<Bytes>) -> Outcome {
    let action = subcommand(&args)?;
    if action == "help" {
        return Ok(help(&[
            "XINFO STREAM key [FULL [COUNT count]]",
            "XINFO GROUPS key",
            "XINFO CONSUMERS key group",
        ]));
    }
    let mut stream = Stream::open(&cx, &args[2]).await?.ok_or(Failure::NO_SUCH_KEY)?;
    match (action, &args[3..]) {
        ("groups", _) => groups(&mut stream).await,
        ("consumers", [group]) if stream.group(group).await?.is_none() => Err(no_group(&args[2], group)),
        ("consumers", [group]) => consumers(&mut stream, group, cx.now_ms()).await,
        (_, []) => describe(&mut stream, None).await,
        (_, [full]) if is(full, "FULL") => describe(&mut stream, Some(10)).await,
        (_, [full, name, count]) if is(full, "FULL") && is(name, "COUNT") => {
            let count = u64::try_from(integer(count)?).unwrap_or(10);
            describe(&mut stream, Some(if count == 0 { u64::MAX } else { count })).await
        }
        _ => Err(bad_options(&args)),
    }
}

async fn groups(stream: &mut Stream) -> Outcome {
    let (counters, mut replies) = (Counters::of(stream).await?, Vec::new());
    for (name, group) in stream.groups().await? {
        let (consumers, (pending, _)) =
            (stream.consumer_count(&name).await?, pending(stream, &name, None, 0).await?);
        let counts =
            vec![("name", Reply::Bulk(name)), ("consumers", number(consumers)), ("pending", pending)];
        replies.push(map([counts, counters.progress(group)].concat()));
    }
    Ok(Reply::Array(replies))
}

async fn consumers(stream: &mut Stream, group: &[u8], now_ms: u64) -> Outcome {
    let mut replies = Vec::new();
    for (name, seen_ms) in stream.consumers(group).await? {
        let (pending, _) = pending(stream, group, Some(&name), 0).await?;
        replies.push(map(vec![
            ("name", Reply::Bulk(name)),
            ("pending", pending),
            ("idle", number(now_ms.saturating_sub(seen_ms))),
        ]));
    }
    Ok(Reply::Array(replies))
}

/// With `full`, it lists up to that many entries, and as many pending ones of each group and consumer.
async fn describe(stream: &mut Stream, full: Option<u64>) -> Outcome {
    let counters = Counters::of(stream).await?;
    let mut fields = vec![
        ("length", number(counters.len)),
        // There is no radix tree, but clients require these fields.
        ("radix-tree-keys", number(0)),
        ("radix-tree-nodes", number(0)),
        ("last-generated-id", id_reply(counters.last_id)),
        ("max-deleted-entry-id", id_reply(counters.max_deleted_id)),
        ("entries-added", number(counters.added)),
        ("recorded-first-entry-id", id_reply(counters.first_id)),
    ];
    let Some(count) = full else {
        fields.push(("groups", number(stream.group_count().await?)));
        for (name, at) in [("first-entry", 0), ("last-entry", counters.len.saturating_sub(1))] {
            let entry = stream.range(at..at + 1).await?.pop();
            fields.push((name, entry.map_or(Reply::Null, |(id, words)| entry_reply(id, Some(words)))));
        }
        return Ok(map(fields));
    };
    fields.push(("entries", entries_reply(stream.range(0..count.min(counters.len)).await?)));
    let mut described = Vec::new();
    for (name, group) in stream.groups().await? {
        let mut consumers = Vec::new();
        for (consumer, seen_ms) in stream.consumers(&name).await? {
            let (len, listed) = pending(stream, &name, Some(&consumer), count).await?;
            consumers.push(map(vec![
                ("name", Reply::Bulk(consumer)),
                ("seen-time", number(seen_ms)),
                ("pel-count", len),
                ("pending", listed),
            ]));
        }
        let (len, listed) = pending(stream, &name, None, count).await?;
        let rest = vec![("pel-count", len), ("pending", listed), ("consumers", Reply::Array(consumers))];
        described.push(map([vec![("name", Reply::Bulk(name))], counters.progress(group), rest].concat()));
    }
    fields.push(("groups", Reply::Array(described)));
    Ok(map(fields))
}
