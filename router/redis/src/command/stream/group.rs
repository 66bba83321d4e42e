//! Commands that manage consumer groups and their pending entries.

use super::{bound, entry_reply, id, id_reply, ids, save_if_changed};
use crate::Failure;
use crate::collection::{End, Group, Pending, Stream, StreamId};
use crate::command::args::{integer, is, parse_integer, shown};
use crate::command::positions::number;
use crate::command::{Context, Outcome, subcommand};
use crate::resp::Reply;
use bytes::Bytes;
use std::collections::BTreeMap;

/// XPENDING with IDLE looks at this many entries at a time.
const PENDING_AT_ONCE: u64 = 1000;

/// The error for a group that is missing in a stream that exists.
pub fn no_group(key: &[u8], group: &[u8]) -> Failure {
    Failure::new(format!("NOGROUP No such consumer group '{}' for key name '{}'", shown(group), shown(key)))
}

/// The reply to HELP.
pub fn help(lines: &[&'static str]) -> Reply {
    Reply::Array(lines.iter().map(|line| Reply::Simple(line)).collect())
}

/// The error for options that a subcommand does not have.
pub fn bad_options(args: &[Bytes]) -> Failure {
    let (command, name) = (shown(&args[0]).to_uppercase(), shown(&args[1]));
    Failure::new(format!(
        "ERR unknown subcommand or wrong number of arguments for '{name}'. Try {command} HELP."
    ))
}

/// Opens the stream and the group that are a command's first two arguments.
async fn open(cx: &Context, args: &[Bytes]) -> Result<(Stream, Group), Failure> {
    if let Some(mut stream) = Stream::open(cx, &args[1]).await?
        && let Some(group) = stream.group(&args[2]).await?
    {
        return Ok((stream, group));
    }
    Err(Failure::new(format!(
        "NOGROUP No such key '{}' or consumer group '{}'",
        shown(&args[1]),
        shown(&args[2])
    )))
}

/// XGROUP CREATE, SETID, DESTROY, CREATECONSUMER and DELCONSUMER key group ...
pub async fn xgroup(cx: Context, args: Vec<Bytes>) -> Outcome {
    let action = subcommand(&args)?;
    if action == "help" {
        return Ok(help(&[
            "XGROUP CREATE key group id|$ [MKSTREAM] [ENTRIESREAD count]",
            "XGROUP SETID key group id|$ [ENTRIESREAD count]",
            "XGROUP DESTROY key group",
            "XGROUP CREATECONSUMER key group consumer",
            "XGROUP DELCONSUMER key group consumer",
        ]));
    }
    let (key, name, mut creates_stream, mut entries_read) = (&args[2], &args[3], false, None::<u64>);
    let mut options = args.get(5..).unwrap_or_default();
    while !options.is_empty() {
        options = match options {
            [option, rest @ ..] if action == "create" && is(option, "MKSTREAM") => {
                creates_stream = true;
                rest
            }
            [option, count, rest @ ..] if is(option, "ENTRIESREAD") => match integer(count)? {
                ..-1 => return Err(Failure::new("ERR value for ENTRIESREAD must be positive or -1")),
                count => {
                    entries_read = u64::try_from(count).ok();
                    rest
                }
            },
            _ => return Err(bad_options(&args)),
        };
    }
    let mut stream = match Stream::open(&cx, key).await? {
        Some(stream) => stream,
        None if creates_stream => Stream::new(&cx, key)?,
        None => {
            return Err(Failure::new(
                "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM \
                 option to create an empty stream automatically.",
            ));
        }
    };
    let exists = stream.group(name).await?.is_some();
    let reply = match action {
        "destroy" if !exists => return Ok(number(0)),
        "destroy" => stream.remove_group(name).await.map(|()| number(1))?,
        _ if !exists && action != "create" => return Err(no_group(key, name)),
        "createconsumer" if stream.consumer(name, &args[4]).await?.is_some() => return Ok(number(0)),
        "createconsumer" => stream.set_consumer(name, &args[4], cx.now_ms()).await.map(|()| number(1))?,
        "delconsumer" => number(stream.remove_consumer(name, &args[4]).await?),
        _ => {
            let last_id = match &args[4][..] {
                b"$" => stream.last_id,
                b"-" | b"+" if action == "setid" => bound(&args[4], End::Left)?,
                word => id(word)?,
            };
            if exists && action == "create" {
                return Err(Failure::new("BUSYGROUP Consumer Group name already exists"));
            }
            let entries_read = entries_read.map(|read| read.min(stream.entries_added));
            stream.set_group(name, Group { last_id, entries_read }).await.map(|()| Reply::OK)?
        }
    };
    stream.save(&cx).await?;
    Ok(reply)
}

/// XACK key group id [id ...]
pub async fn xack(cx: Context, args: Vec<Bytes>) -> Outcome {
    let Some(mut stream) = Stream::open(&cx, &args[1]).await? else { return Ok(number(0)) };
    if stream.group(&args[2]).await?.is_none() {
        return Ok(number(0));
    }
    let acknowledged = stream.change_pending(&args[2], &ids(&args[3..])?, Vec::new()).await?;
    save_if_changed(&cx, stream, acknowledged).await
}

async fn pending_summary(stream: &mut Stream, group: &[u8]) -> Outcome {
    let all = stream.pending_positions(group, None, StreamId::MIN, StreamId::MAX).await?;
    if all.is_empty() {
        return Ok(Reply::Array(vec![number(0), Reply::Null, Reply::Null, Reply::NullArray]));
    }
    let mut summary = vec![number(all.end - all.start)];
    for at in [all.start, all.end - 1] {
        summary.extend(stream.pending_at(group, at..at + 1).await?.pop().map(|pending| id_reply(pending.id)));
    }
    let mut owners = Vec::new();
    for (name, _) in stream.consumers(group).await? {
        let owned = stream.pending_positions(group, Some(&name), StreamId::MIN, StreamId::MAX).await?;
        if !owned.is_empty() {
            owners.push(Reply::Array(vec![
                Reply::Bulk(name),
                Reply::text(&(owned.end - owned.start).to_string()),
            ]));
        }
    }
    summary.push(Reply::Array(owners));
    Ok(Reply::Array(summary))
}

/// XPENDING key group [[IDLE ms] start end count [consumer]]
pub async fn xpending(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (idle_ms, words) = match &args[3..] {
        [] => return pending_summary(&mut open(&cx, &args).await?.0, &args[2]).await,
        [name, ms, rest @ ..] if is(name, "IDLE") && !rest.is_empty() => (integer(ms)?.max(0) as u64, rest),
        words => (0, words),
    };
    let ([first, last, count] | [first, last, count, _]) = words else { return Err(Failure::SYNTAX) };
    let (count, first, last) =
        (integer(count)?.max(0) as u64, bound(first, End::Left)?, bound(last, End::Right)?);
    let (mut stream, _) = open(&cx, &args).await?;
    let mut rest =
        stream.pending_positions(&args[2], words.get(3).map(|name| &name[..]), first, last).await?;
    let (now_ms, mut found) = (cx.now_ms(), Vec::new());
    while !rest.is_empty() && (found.len() as u64) < count {
        let end = rest.end.min(rest.start + if idle_ms == 0 { count.min(rest.end) } else { PENDING_AT_ONCE });
        for Pending { id, consumer, delivered_ms, deliveries } in
            stream.pending_at(&args[2], rest.start..end).await?
        {
            let idle = now_ms.saturating_sub(delivered_ms);
            if idle >= idle_ms && (found.len() as u64) < count {
                found.push(Reply::Array(vec![
                    id_reply(id),
                    Reply::Bulk(consumer),
                    number(idle),
                    number(deliveries),
                ]));
            }
        }
        rest.start = end;
    }
    Ok(Reply::Array(found))
}

/// Gives pending entries to a consumer, for XCLAIM and XAUTOCLAIM.
struct Claim {
    consumer: Bytes,
    now_ms: u64,
    idle_ms: u64,
    delivered_ms: u64,
    deliveries: Option<u64>,
    only_ids: bool,
    claimed: BTreeMap<StreamId, Pending>,
    /// Pending entries that the stream no longer has.
    deleted: Vec<StreamId>,
    replies: Vec<Reply>,
}

fn argument(word: &[u8], what: &str, command: &str) -> Result<i64, Failure> {
    parse_integer(word).ok_or_else(|| Failure::new(format!("ERR Invalid {what} argument for {command}")))
}

impl Claim {
    fn new(args: &[Bytes], command: &str, now_ms: u64) -> Result<Self, Failure> {
        Ok(Self {
            consumer: args[3].clone(),
            now_ms,
            idle_ms: argument(&args[4], "min-idle-time", command)?.max(0) as u64,
            delivered_ms: now_ms,
            deliveries: None,
            only_ids: false,
            claimed: BTreeMap::new(),
            deleted: Vec::new(),
            replies: Vec::new(),
        })
    }

    fn consider(&mut self, pending: Pending, words: Option<Vec<Bytes>>) {
        let Pending { id, delivered_ms, deliveries, .. } =
            self.claimed.get(&pending.id).cloned().unwrap_or(pending);
        if words.is_none() {
            self.deleted.push(id);
        } else if self.now_ms.saturating_sub(delivered_ms) >= self.idle_ms {
            let deliveries = self.deliveries.unwrap_or(deliveries.saturating_add(u64::from(!self.only_ids)));
            self.claimed.insert(
                id,
                Pending { id, consumer: self.consumer.clone(), delivered_ms: self.delivered_ms, deliveries },
            );
            self.replies.push(if self.only_ids { id_reply(id) } else { entry_reply(id, words) });
        }
    }

    /// Returns true if it has changed the stream.
    async fn apply(&mut self, stream: &mut Stream, group: &[u8]) -> Result<bool, Failure> {
        let claimed: Vec<Pending> = std::mem::take(&mut self.claimed).into_values().collect();
        if !claimed.is_empty() {
            stream.set_consumer(group, &self.consumer, self.now_ms).await?;
        }
        stream.change_pending(group, &self.deleted, claimed).await?;
        Ok(!self.replies.is_empty() || !self.deleted.is_empty())
    }
}

/// XCLAIM key group consumer min-idle-time id [id ...] [IDLE ms] [TIME ms] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]
pub async fn xclaim(cx: Context, args: Vec<Bytes>) -> Outcome {
    let ((mut stream, group), name, now_ms) = (open(&cx, &args).await?, &args[2], cx.now_ms());
    let mut claim = Claim::new(&args, "XCLAIM", now_ms)?;
    let ids: Vec<StreamId> = args[5..].iter().map_while(|word| id(word).ok()).collect();
    let (mut options, mut is_forced, mut last_id, mut time_ms) =
        (args[5 + ids.len()..].iter(), false, group.last_id, -1);
    while let Some(option) = options.next() {
        let unknown = || Failure::new(format!("ERR Unrecognized XCLAIM option '{}'", shown(option)));
        let mut value = || options.next().ok_or_else(unknown);
        match &option.to_ascii_uppercase()[..] {
            b"FORCE" => is_forced = true,
            b"JUSTID" => claim.only_ids = true,
            b"IDLE" => time_ms = (now_ms as i64).saturating_sub(argument(value()?, "IDLE option", "XCLAIM")?),
            b"TIME" => time_ms = argument(value()?, "TIME option", "XCLAIM")?,
            b"RETRYCOUNT" => {
                claim.deliveries = u64::try_from(argument(value()?, "RETRYCOUNT option", "XCLAIM")?).ok()
            }
            b"LASTID" => last_id = last_id.max(id(value()?)?),
            _ => return Err(unknown()),
        }
    }
    claim.delivered_ms = now_ms.min(time_ms as u64);
    let pending = stream.pending(name, &ids).await?;
    for ((id, pending), words) in ids.iter().zip(pending).zip(stream.get(&ids).await?) {
        let forced = Pending { id: *id, consumer: Bytes::new(), delivered_ms: 0, deliveries: 1 };
        if let Some(pending) = pending.or((is_forced && words.is_some()).then_some(forced)) {
            claim.consider(pending, words);
        }
    }
    if claim.apply(&mut stream, name).await? || last_id > group.last_id {
        stream.set_group(name, Group { last_id, ..group }).await?;
        stream.save(&cx).await?;
    }
    Ok(Reply::Array(claim.replies))
}

/// XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]
pub async fn xautoclaim(cx: Context, args: Vec<Bytes>) -> Outcome {
    /// Redis looks at no more than this many pending entries for each that may be claimed.
    const LOOKS: u64 = 10;
    let mut claim = Claim::new(&args, "XAUTOCLAIM", 0)?;
    let (first, mut count, mut options) = (bound(&args[5], End::Left)?, 100, args[6..].iter());
    while let Some(option) = options.next() {
        if is(option, "JUSTID") {
            claim.only_ids = true;
        } else {
            let value = options.next().filter(|_| is(option, "COUNT")).ok_or(Failure::SYNTAX)?;
            let valid = parse_integer(value).filter(|count| (1..=i64::MAX / 16).contains(count));
            count = valid.ok_or(Failure::new("ERR COUNT must be > 0"))? as u64;
        }
    }
    let ((mut stream, _), name) = (open(&cx, &args).await?, &args[2]);
    (claim.now_ms, claim.delivered_ms) = (cx.now_ms(), cx.now_ms());
    let all = stream.pending_positions(name, None, first, StreamId::MAX).await?;
    let (mut at, end) = (all.start, all.end.min(all.start + count * LOOKS));
    loop {
        let wanted = count - (claim.replies.len() + claim.deleted.len()) as u64;
        let pending = stream.pending_at(name, at..end.min(at + wanted)).await?;
        if pending.is_empty() {
            break;
        }
        let ids: Vec<StreamId> = pending.iter().map(|pending| pending.id).collect();
        at += ids.len() as u64;
        pending
            .into_iter()
            .zip(stream.get(&ids).await?)
            .for_each(|(pending, words)| claim.consider(pending, words));
    }
    let next = stream
        .pending_at(name, at..all.end.min(at + 1))
        .await?
        .pop()
        .map_or(StreamId::MIN, |pending| pending.id);
    if claim.apply(&mut stream, name).await? {
        stream.save(&cx).await?;
    }
    let deleted = claim.deleted.into_iter().map(id_reply).collect();
    Ok(Reply::Array(vec![id_reply(next), Reply::Array(claim.replies), Reply::Array(deleted)]))
}
