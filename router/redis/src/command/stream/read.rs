//! XREAD and XREADGROUP.

use super::info::Counters;
use super::{entries, entries_reply, entry_reply, id};
use crate::Failure;
use crate::collection::{End, Pending, Stream, StreamId};
use crate::command::args::{integer, is, parse_integer, shown};
use crate::command::blocking::{Look, Wait, block, timeout_of_ms};
use crate::command::job::Job;
use crate::command::transaction::check_key_count;
use crate::command::{ANSWER_BYTES_MAX, Context, Outcome};
use crate::resp::Reply;
use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// A read that finds nothing writes the consumer's time only if that is older than this.
const SEEN_PRECISION_MS: u64 = 1000;

/// Where a stream is read.
#[derive(Clone, Copy)]
enum Start {
    After(StreamId),
    /// `$`: after the entry that is last when the command first looks.
    Latest,
    /// `>`: after what the group has read.
    Undelivered,
}

#[derive(Default)]
struct Request {
    /// A group and a consumer.
    member: Option<(Bytes, Bytes)>,
    count: u64,
    is_unacknowledged: bool,
    /// `Some(None)` blocks for ever.
    block: Option<Option<Duration>>,
    keys: Vec<Bytes>,
    starts: Mutex<Vec<Start>>,
    /// The index of the first invalid id, and its error. Redis first reports a wrong type or a missing group up to that key.
    invalid: Option<(usize, Failure)>,
}

fn parse(args: &[Bytes]) -> Result<Request, Failure> {
    let (is_group, mut request, mut words) = (is(&args[0], "xreadgroup"), Request::default(), &args[1..]);
    let only_groups = |name: &str| {
        Failure::new(format!(
            "ERR The {name} option is only supported by XREADGROUP. You called XREAD instead."
        ))
    };
    let streams = loop {
        words = match words {
            [name, rest @ ..] if is(name, "STREAMS") && !rest.is_empty() => break rest,
            [name, ms, rest @ ..] if is(name, "BLOCK") => {
                let ms =
                    parse_integer(ms).ok_or(Failure::new("ERR timeout is not an integer or out of range"))?;
                request.block = Some(timeout_of_ms(ms)?);
                rest
            }
            [name, count, rest @ ..] if is(name, "COUNT") => {
                request.count = integer(count)?.max(0) as u64;
                rest
            }
            [name, _, _, ..] if is(name, "GROUP") && !is_group => return Err(only_groups("GROUP")),
            [name, ..] if is(name, "NOACK") && !is_group => return Err(only_groups("NOACK")),
            [name, group, consumer, rest @ ..] if is(name, "GROUP") => {
                request.member = Some((group.clone(), consumer.clone()));
                rest
            }
            [name, rest @ ..] if is(name, "NOACK") => {
                request.is_unacknowledged = true;
                rest
            }
            _ => return Err(Failure::SYNTAX),
        };
    };
    if !streams.len().is_multiple_of(2) {
        return Err(Failure::new(
            "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.",
        ));
    } else if is_group && request.member.is_none() {
        return Err(Failure::new("ERR Missing GROUP option for XREADGROUP"));
    }
    let (keys, starts) = streams.split_at(streams.len() / 2);
    check_key_count(keys)?;
    let start = |word: &Bytes| match (&word[..], is_group) {
        (b"$", false) => Ok(Start::Latest),
        (b">", true) => Ok(Start::Undelivered),
        (b"$", true) => Err(Failure::new(
            "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
             specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set.",
        )),
        (b">", false) => Err(Failure::new(
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
        )),
        _ => id(word).map(Start::After),
    };
    Ok(Request {
        keys: keys.to_vec(),
        starts: Mutex::new(starts.iter().map_while(|word| start(word).ok()).collect()),
        invalid: starts.iter().enumerate().find_map(|(index, word)| Some((index, start(word).err()?))),
        count: if request.count == 0 { u64::MAX } else { request.count },
        ..request
    })
}

/// XREAD [COUNT count] [BLOCK ms] STREAMS key [key ...] id [id ...], and XREADGROUP GROUP group consumer ... [NOACK]
pub async fn xread(cx: Context, args: Vec<Bytes>) -> Outcome {
    let request = Arc::new(parse(&args)?);
    let (keys, blocks) = (request.keys.clone(), request.block);
    let contest = request.member.as_ref().map(|(group, _)| Bytes::from([b"group ", &group[..]].concat()));
    let take = move |cx, look| Box::pin(read(cx, request.clone(), look)) as _;
    if let Some(timeout) = blocks {
        return block(cx, Wait { keys, destination: None, contest, timeout }, take).await;
    }
    let look = Look { keys: keys.clone(), has_waited: false };
    if cx.is_staged() {
        return take(cx, look).await;
    }
    let job = Job::new(
        cx,
        keys.into_iter().map(|key| (key, true)).collect(),
        Box::new(move |cx| take(cx, look.clone())),
    );
    if contest.is_some() { job.run().await } else { job.read().await }
}

async fn read(cx: Context, request: Arc<Request>, look: Look) -> Outcome {
    let keys = request.invalid.as_ref().map_or(&request.keys[..], |(index, _)| &request.keys[..=*index]);
    let wanted: Vec<(usize, &Bytes)> =
        keys.iter().enumerate().filter(|(_, key)| look.keys.contains(key)).collect();
    for (_, key) in &wanted {
        match &request.member {
            Some((group, _)) => require_group(&cx, key, group, &look).await?,
            None if request.invalid.is_some() => drop(Stream::open(&cx, key).await?),
            None => {}
        }
    }
    if let Some((_, failure)) = &request.invalid {
        return Err(failure.clone());
    }
    let (mut found, mut bytes) = (Vec::new(), 0);
    for (index, key) in wanted {
        let stream = look.found(Stream::open(&cx, key).await)?;
        let start = request.starts.lock()[index];
        let entries = match (stream, start, &request.member) {
            (stream, Start::Latest, _) => {
                // Later looks return what has been added since this one.
                request.starts.lock()[index] =
                    Start::After(stream.map_or(StreamId::MIN, |stream| stream.last_id));
                None
            }
            (Some(stream), start, Some(member)) => {
                read_in_group(&cx, stream, &request, member, start).await?
            }
            (Some(mut stream), Start::After(id), None) => {
                let Some(first) = id.next() else { continue };
                let entries = entries(&mut stream, first, StreamId::MAX, End::Left, request.count).await?;
                (!entries.is_empty()).then(|| entries_reply(entries))
            }
            _ => None,
        };
        // One stream can be named many times.
        bytes += entries.as_ref().map_or(0, Reply::bytes);
        if bytes > ANSWER_BYTES_MAX {
            return Err(Failure::too_much("one command"));
        }
        found.extend(entries.map(|entries| (Reply::Bulk(key.clone()), entries)));
    }
    Ok(if found.is_empty() { Reply::NullArray } else { Reply::Nested(found) })
}

async fn require_group(cx: &Context, key: &Bytes, group: &Bytes, look: &Look) -> Result<(), Failure> {
    let exists = match look.found(Stream::open(cx, key).await)? {
        None if look.has_waited => return Err(Failure::new("UNBLOCKED the stream key no longer exists")),
        None => false,
        Some(mut stream) => stream.group(group).await?.is_some(),
    };
    match exists {
        true => Ok(()),
        false if look.has_waited => {
            Err(Failure::new("NOGROUP the consumer group this client was blocked on no longer exists"))
        }
        false => Err(Failure::new(format!(
            "NOGROUP No such key '{}' or consumer group '{}' in XREADGROUP with GROUP option",
            shown(key),
            shown(group)
        ))),
    }
}

/// Delivers new entries, or again those that the consumer has not acknowledged. Returns `None` if there are no new ones.
async fn read_in_group(
    cx: &Context,
    mut stream: Stream,
    request: &Request,
    (name, consumer): &(Bytes, Bytes),
    start: Start,
) -> Result<Option<Reply>, Failure> {
    let (now_ms, mut group) = (cx.now_ms(), stream.group(name).await?.ok_or(Failure::CORRUPT_COLLECTION)?);
    let (mut delivered, mut replies) = (Vec::new(), Vec::new());
    if let Start::After(after) = start {
        let all = stream
            .pending_positions(name, Some(consumer), after.next().unwrap_or(after), StreamId::MAX)
            .await?;
        let pending =
            stream.pending_at(name, all.start..all.end.min(all.start.saturating_add(request.count))).await?;
        let ids: Vec<StreamId> = pending.iter().map(|pending| pending.id).collect();
        for (pending, words) in pending.into_iter().zip(stream.get(&ids).await?) {
            let (id, deliveries) = (pending.id, pending.deliveries.saturating_add(1));
            delivered.extend(words.is_some().then_some(Pending {
                delivered_ms: now_ms,
                deliveries,
                ..pending
            }));
            replies.push(entry_reply(id, words));
        }
    } else if let Some(first) = group.last_id.next().filter(|first| *first <= stream.last_id) {
        let counters = Counters::of(&mut stream).await?;
        for (id, words) in entries(&mut stream, first, StreamId::MAX, End::Left, request.count).await? {
            group = counters.after_delivery(group, id);
            let pending = Pending { id, consumer: consumer.clone(), delivered_ms: now_ms, deliveries: 1 };
            delivered.extend((!request.is_unacknowledged).then_some(pending));
            replies.push(entry_reply(id, Some(words)));
        }
        stream.set_group(name, group).await?;
    }
    let has_reply = !replies.is_empty() || matches!(start, Start::After(_));
    // As in Redis 7.0, a read that finds nothing new does not create the consumer.
    let seen_ms = stream.consumer(name, consumer).await?;
    let is_due = seen_ms.map_or(has_reply, |seen_ms| now_ms.saturating_sub(seen_ms) >= SEEN_PRECISION_MS);
    if !replies.is_empty() || is_due {
        stream.set_consumer(name, consumer, now_ms).await?;
        stream.change_pending(name, &[], delivered).await?;
        stream.save(cx).await?;
    }
    Ok(has_reply.then_some(Reply::Array(replies)))
}
