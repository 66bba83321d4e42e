//! Commands on the entries of streams. `read` has XREAD and XREADGROUP, `group` the other commands on consumer groups, and `info` XINFO.

mod group;
mod info;
mod read;

use super::args::{integer, is};
use super::positions::number;
use super::table::command_list;
use super::{Command, Context, Outcome};
use crate::Failure;
use crate::collection::{End, Stream, StreamEntry, StreamId};
use crate::resp::Reply;
use bytes::Bytes;

/// Approximate trimming removes multiples of this many entries, so that most calls rewrite no old page.
const TRIM_STEP: u64 = 100;

pub fn commands() -> Vec<Command> {
    command_list! {
        "xadd" -5 (1,1,1) Atomic xadd; "xdel" -3 (1,1,1) Atomic xdel;
        "xtrim" -4 (1,1,1) Atomic xtrim;
        "xsetid" -3 (1,1,1) Atomic xsetid; "xlen" 2 (1,1,1) Snapshot xlen;
        "xrange" -4 (1,1,1) Snapshot xrange; "xrevrange" -4 (1,1,1) Snapshot xrange;
        "xread" -4 (0,0,0) Blocks [ReadOnly Streams] read::xread;
        "xreadgroup" -7 (0,0,0) Blocks [Streams] read::xread;
        "xgroup" -2 (2,2,1) Atomic group::xgroup; "xack" -4 (1,1,1) Atomic group::xack;
        "xpending" -3 (1,1,1) Snapshot group::xpending; "xclaim" -6 (1,1,1) Atomic group::xclaim;
        "xautoclaim" -6 (1,1,1) Atomic group::xautoclaim; "xinfo" -2 (2,2,1) Snapshot info::xinfo;
    }
}

fn invalid_id() -> Failure {
    Failure::new("ERR Invalid stream ID specified as stream command argument")
}

/// Parses `ms-sequence`, or `ms` with a default sequence.
fn id_with(word: &[u8], sequence: u64) -> Result<StreamId, Failure> {
    let parse = || {
        let text = std::str::from_utf8(word).ok()?;
        Some(match text.split_once('-') {
            Some((ms, sequence)) => StreamId { ms: ms.parse().ok()?, sequence: sequence.parse().ok()? },
            None => StreamId { ms: text.parse().ok()?, sequence },
        })
    };
    parse().ok_or_else(invalid_id)
}

fn id(word: &[u8]) -> Result<StreamId, Failure> {
    id_with(word, 0)
}

fn ids(words: &[Bytes]) -> Result<Vec<StreamId>, Failure> {
    words.iter().map(|word| id(word)).collect()
}

/// Parses the bound at one end of an interval, and returns the outermost id that it includes.
fn bound(word: &[u8], end: End) -> Result<StreamId, Failure> {
    match (word, end) {
        (b"-", _) => Ok(StreamId::MIN),
        (b"+", _) => Ok(StreamId::MAX),
        ([b'(', open @ ..], End::Left) => {
            id(open)?.next().ok_or(Failure::new("ERR invalid start ID for the interval"))
        }
        ([b'(', open @ ..], End::Right) => {
            id_with(open, u64::MAX)?.previous().ok_or(Failure::new("ERR invalid end ID for the interval"))
        }
        (_, End::Left) => id(word),
        (_, End::Right) => id_with(word, u64::MAX),
    }
}

fn id_reply(id: StreamId) -> Reply {
    Reply::Bulk(id.to_string().into())
}

/// `words` is `None` for a pending entry that has been deleted.
fn entry_reply(id: StreamId, words: Option<Vec<Bytes>>) -> Reply {
    Reply::Array(vec![id_reply(id), words.map_or(Reply::NullArray, super::positions::bulks)])
}

fn entries_reply(entries: Vec<StreamEntry>) -> Reply {
    Reply::Array(entries.into_iter().map(|(id, words)| entry_reply(id, Some(words))).collect())
}

/// Returns up to `count` entries at one end of an interval, the outermost first.
async fn entries(
    stream: &mut Stream,
    first: StreamId,
    last: StreamId,
    end: End,
    count: u64,
) -> Result<Vec<StreamEntry>, Failure> {
    let all = stream.positions(first, last).await?;
    let part = end.positions(all.end - all.start, count);
    let mut entries = stream.range(all.start + part.start..all.start + part.end).await?;
    if end == End::Right {
        entries.reverse();
    }
    Ok(entries)
}

enum Threshold {
    MaxLen(u64),
    MinId(StreamId),
}

/// The options of XADD and XTRIM.
#[derive(Default)]
struct Trimming {
    threshold: Option<Threshold>,
    is_approximate: bool,
    limit: Option<u64>,
    needs_stream: bool,
}

impl Trimming {
    /// Returns the options, and the words that follow them.
    fn parse(mut words: &[Bytes], is_xadd: bool) -> Result<(Self, &[Bytes]), Failure> {
        let mut options = Self::default();
        let not_negative = |word: &[u8], name: &str| {
            u64::try_from(integer(word)?)
                .map_err(|_| Failure::new(format!("ERR The {name} argument must be >= 0.")))
        };
        loop {
            words = match words {
                [name, rest @ ..] if !rest.is_empty() && (is(name, "MAXLEN") || is(name, "MINID")) => {
                    if options.threshold.is_some() {
                        return Err(Failure::new(
                            "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
                        ));
                    }
                    let has_operator = rest.len() > 1 && matches!(&rest[0][..], b"~" | b"=");
                    options.is_approximate = has_operator && rest[0] == "~";
                    let rest = &rest[usize::from(has_operator)..];
                    options.threshold = Some(match is(name, "MAXLEN") {
                        true => Threshold::MaxLen(not_negative(&rest[0], "MAXLEN")?),
                        false => Threshold::MinId(id(&rest[0])?),
                    });
                    &rest[1..]
                }
                [name, limit, rest @ ..] if is(name, "LIMIT") => {
                    options.limit = Some(not_negative(limit, "LIMIT")?);
                    rest
                }
                [name, rest @ ..] if is_xadd && is(name, "NOMKSTREAM") => {
                    options.needs_stream = true;
                    rest
                }
                [_, ..] if !is_xadd => return Err(Failure::SYNTAX),
                _ => break,
            };
        }
        let fault = match (&options.threshold, options.limit) {
            (None, Some(1..)) => {
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
            }
            (None, _) if !is_xadd => "ERR syntax error, XTRIM must be called with a trimming strategy",
            (_, Some(_)) if !options.is_approximate => {
                "ERR syntax error, LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok((options, words)),
        };
        Err(Failure::new(fault))
    }

    /// Returns how many entries it has removed.
    async fn trim(&self, stream: &mut Stream) -> Result<u64, Failure> {
        let mut count = match self.threshold {
            None => 0,
            Some(Threshold::MaxLen(len)) => stream.len().saturating_sub(len),
            Some(Threshold::MinId(id)) => stream.positions(id, id).await?.start,
        };
        if self.is_approximate {
            count = count
                .min(self.limit.map_or(100 * TRIM_STEP, |limit| if limit == 0 { u64::MAX } else { limit }));
            if count < stream.len() {
                count -= count % TRIM_STEP;
            }
        }
        stream.trim(count).await?;
        Ok(count)
    }
}

/// XADD key [NOMKSTREAM] [MAXLEN | MINID [= | ~] threshold [LIMIT count]] * | id field value [field value ...]
async fn xadd(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (trimming, words) = Trimming::parse(&args[2..], true)?;
    let (wanted, fields) = words.split_first().ok_or_else(|| Failure::wrong_arity(&args[0]))?;
    let (ms, sequence) = match (&wanted[..], wanted.strip_suffix(b"-*")) {
        (b"*", _) => (None, None),
        (_, Some(ms)) if !ms.contains(&b'-') => (Some(id(ms)?.ms), None),
        _ => id(wanted).map(|id| (Some(id.ms), Some(id.sequence)))?,
    };
    if fields.is_empty() || !fields.len().is_multiple_of(2) {
        return Err(Failure::wrong_arity(&args[0]));
    } else if (ms, sequence) == (Some(0), Some(0)) {
        return Err(Failure::new("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let mut stream = match Stream::open(&cx, &args[1]).await? {
        Some(stream) => stream,
        None if trimming.needs_stream => return Ok(Reply::Null),
        None => Stream::new(&cx, &args[1])?,
    };
    let exhausted =
        Failure::new("ERR The stream has exhausted the last possible ID, unable to add more items");
    let lowest = stream.last_id.next().ok_or(exhausted)?;
    let id = match (ms, sequence) {
        (None, _) => lowest.max(StreamId { ms: cx.now_ms(), sequence: 0 }),
        (Some(ms), None) if ms == lowest.ms => lowest,
        (Some(ms), sequence) => StreamId { ms, sequence: sequence.unwrap_or(0) },
    };
    if id < lowest {
        return Err(Failure::new(
            "ERR The ID specified in XADD is equal or smaller than the target stream top item",
        ));
    }
    stream.add(&[(id, fields.to_vec())]).await?;
    trimming.trim(&mut stream).await?;
    stream.save(&cx).await?;
    Ok(id_reply(id))
}

async fn save_if_changed(cx: &Context, stream: Stream, changed: u64) -> Outcome {
    if changed > 0 {
        stream.save(cx).await?;
    }
    Ok(number(changed))
}

/// XTRIM key MAXLEN | MINID [= | ~] threshold [LIMIT count]
async fn xtrim(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (trimming, _) = Trimming::parse(&args[2..], false)?;
    let Some(mut stream) = Stream::open(&cx, &args[1]).await? else { return Ok(number(0)) };
    let removed = trimming.trim(&mut stream).await?;
    save_if_changed(&cx, stream, removed).await
}

/// XDEL key id [id ...]
async fn xdel(cx: Context, args: Vec<Bytes>) -> Outcome {
    let Some(mut stream) = Stream::open(&cx, &args[1]).await? else { return Ok(number(0)) };
    let removed = stream.delete(&ids(&args[2..])?).await?;
    save_if_changed(&cx, stream, removed).await
}

/// XLEN key
async fn xlen(cx: Context, args: Vec<Bytes>) -> Outcome {
    Ok(number(Stream::open(&cx, &args[1]).await?.map_or(0, |stream| stream.len())))
}

/// XRANGE key start end [COUNT count], and XREVRANGE with the end first
async fn xrange(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (end, first, last) = if is(&args[0], "xrange") {
        (End::Left, &args[2], &args[3])
    } else {
        (End::Right, &args[3], &args[2])
    };
    let (first, last, mut count) = (bound(first, End::Left)?, bound(last, End::Right)?, u64::MAX);
    for option in args[4..].chunks(2) {
        match option {
            [name, value] if is(name, "COUNT") => count = integer(value)?.max(0) as u64,
            _ => return Err(Failure::SYNTAX),
        }
    }
    Ok(match Stream::open(&cx, &args[1]).await? {
        None => Reply::Array(Vec::new()),
        Some(_) if count == 0 => Reply::NullArray,
        Some(mut stream) => entries_reply(entries(&mut stream, first, last, end, count).await?),
    })
}

/// XSETID key last-id [ENTRIESADDED count] [MAXDELETEDID id]
async fn xsetid(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (last_id, mut added, mut max_deleted) = (id(&args[2])?, None, StreamId::MIN);
    for option in args[3..].chunks(2) {
        match option {
            [name, value] if is(name, "ENTRIESADDED") => {
                added = Some(
                    u64::try_from(integer(value)?)
                        .map_err(|_| Failure::new("ERR entries_added must be positive"))?,
                );
            }
            [name, value] if is(name, "MAXDELETEDID") => max_deleted = id(value)?,
            _ => return Err(Failure::SYNTAX),
        }
        if last_id < max_deleted {
            return Err(Failure::new(
                "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
            ));
        }
    }
    let mut stream = Stream::open(&cx, &args[1]).await?.ok_or(Failure::NO_SUCH_KEY)?;
    if stream.positions(StreamId::MIN, last_id).await?.end < stream.len() {
        return Err(Failure::new(
            "ERR The ID specified in XSETID is smaller than the target stream top item",
        ));
    } else if added.is_some_and(|added| added < stream.len()) {
        return Err(Failure::new(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        ));
    }
    (stream.last_id, stream.entries_added) = (last_id, added.unwrap_or(stream.entries_added));
    if max_deleted != StreamId::MIN {
        stream.max_deleted_id = max_deleted;
    }
    stream.save(&cx).await?;
    Ok(Reply::OK)
}
