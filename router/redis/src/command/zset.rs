//! Commands on the members of sorted sets. `range` has those on ranges, and `combine` those on several sorted sets.

mod combine;
mod range;

pub use combine::count_common_in_sets;

use super::args::{float, is};
use super::blocking::{Look, Wait, block, timeout};
use super::keyspace::{ScanOptions, cursor, page_reply};
use super::positions::{bulks, draw, draw_count, multi_pop, number, pop_count};
use super::table::command_list;
use super::transaction::check_key_count;
use super::{Command, Context, Outcome};
use crate::Failure;
use crate::collection::{End, Scored, SortedSet};
use crate::resp::{Reply, double_text};
use bytes::Bytes;
use std::collections::HashMap;

const ENDS: [&str; 2] = ["MIN", "MAX"];

pub fn commands() -> Vec<Command> {
    command_list! {
        "zadd" -4 (1,1,1) Atomic zadd; "zincrby" 4 (1,1,1) Atomic zincrby;
        "zrem" -3 (1,1,1) Atomic zrem;
        "zcard" 2 (1,1,1) Snapshot zcard; "zscore" 3 (1,1,1) Snapshot zscore;
        "zmscore" -3 (1,1,1) Snapshot zmscore;
        "zrank" 3 (1,1,1) Snapshot zrank; "zrevrank" 3 (1,1,1) Snapshot zrank;
        "zrandmember" -2 (1,1,1) Snapshot zrandmember; "zscan" -3 (1,1,1) Snapshot zscan;
        "zpopmin" -2 (1,1,1) Atomic zpop; "zpopmax" -2 (1,1,1) Atomic zpop;
        "zmpop" -4 (0,0,0) Atomic [CountFirst] zmpop;
        "bzpopmin" -3 (1,-2,1) Blocks bzpop; "bzpopmax" -3 (1,-2,1) Blocks bzpop;
        "bzmpop" -5 (0,0,0) Blocks [CountSecond] bzmpop;

        "zrange" -4 (1,1,1) Snapshot range::zrange; "zrevrange" -4 (1,1,1) Snapshot range::zrange;
        "zrangebyscore" -4 (1,1,1) Snapshot range::zrange;
        "zrevrangebyscore" -4 (1,1,1) Snapshot range::zrange;
        "zrangebylex" -4 (1,1,1) Snapshot range::zrange; "zrevrangebylex" -4 (1,1,1) Snapshot range::zrange;
        "zrangestore" -5 (1,2,1) Atomic range::zrangestore;
        "zcount" 4 (1,1,1) Snapshot range::zcount; "zlexcount" 4 (1,1,1) Snapshot range::zcount;
        "zremrangebyrank" 4 (1,1,1) Atomic range::zremrange;
        "zremrangebyscore" 4 (1,1,1) Atomic range::zremrange;
        "zremrangebylex" 4 (1,1,1) Atomic range::zremrange;

        "zunion" -3 (0,0,0) Snapshot [CountFirst] combine::combine;
        "zinter" -3 (0,0,0) Snapshot [CountFirst] combine::combine;
        "zdiff" -3 (0,0,0) Snapshot [CountFirst] combine::combine;
        "zintercard" -3 (0,0,0) Snapshot [CountFirst] combine::zintercard;
        "zunionstore" -4 (1,1,1) Atomic [CountSecond] combine::store;
        "zinterstore" -4 (1,1,1) Atomic [CountSecond] combine::store;
        "zdiffstore" -4 (1,1,1) Atomic [CountSecond] combine::store;
    }
}

fn members_reply(members: Vec<Scored>, with_scores: bool) -> Reply {
    match with_scores {
        true => Reply::Pairs(
            members.into_iter().map(|(member, score)| (Reply::Bulk(member), Reply::Double(score))).collect(),
        ),
        false => bulks(members.into_iter().map(|(member, _)| member).collect()),
    }
}

fn score_reply(score: Option<f64>) -> Reply {
    score.map_or(Reply::Null, Reply::Double)
}

/// Replaces whatever a key holds by a sorted set, and replies with its size.
async fn replace(cx: &Context, key: &Bytes, members: Vec<Scored>) -> Outcome {
    let mut set = SortedSet::new(cx, key)?;
    set.add(members).await?;
    let len = set.len();
    set.save(cx).await?;
    Ok(number(len))
}

/// ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]
async fn zadd(cx: Context, args: Vec<Bytes>) -> Outcome {
    const OPTIONS: [&str; 6] = ["NX", "XX", "GT", "LT", "CH", "INCR"];
    let option_count = args[2..].iter().take_while(|word| OPTIONS.iter().any(|name| is(word, name))).count();
    let (options, pairs) = args[2..].split_at(option_count);
    let [nx, xx, gt, lt, counts_changes, increments] =
        OPTIONS.map(|name| options.iter().any(|word| is(word, name)));
    if pairs.is_empty() || !pairs.len().is_multiple_of(2) {
        return Err(Failure::SYNTAX);
    } else if nx && xx {
        return Err(Failure::new("ERR XX and NX options at the same time are not compatible"));
    } else if [nx, gt, lt].into_iter().filter(|is_given| *is_given).count() > 1 {
        return Err(Failure::new("ERR GT, LT, and/or NX options at the same time are not compatible"));
    } else if increments && pairs.len() > 2 {
        return Err(Failure::new("ERR INCR option supports a single increment-element pair"));
    }
    let scores: Vec<f64> =
        pairs.iter().step_by(2).map(|word| float(word)).collect::<Option<_>>().ok_or(Failure::NOT_A_FLOAT)?;
    let members: Vec<Bytes> = pairs[1..].iter().step_by(2).cloned().collect();

    let mut set = SortedSet::open_or_new(&cx, &args[1]).await?;
    let stored = set.scores(&members).await?;
    let (mut changes, mut counted, mut last) = (HashMap::new(), 0, None);
    for ((member, given), stored) in members.into_iter().zip(scores).zip(stored) {
        let old: Option<f64> = changes.get(&member).copied().or(stored);
        let new = old.filter(|_| increments).map_or(given, |old| old + given);
        if if old.is_some() { nx } else { xx } {
            continue;
        } else if new.is_nan() {
            return Err(Failure::new("ERR resulting score is not a number (NaN)"));
        } else if old.is_some_and(|old| (gt && new <= old) || (lt && new >= old)) {
            continue;
        }
        last = Some(new);
        if old != Some(new) {
            counted += u64::from(old.is_none() || counts_changes);
            changes.insert(member, new);
        }
    }
    if !changes.is_empty() {
        set.add(changes.into_iter().collect()).await?;
        set.save(&cx).await?;
    }
    Ok(if increments { score_reply(last) } else { number(counted) })
}

/// ZINCRBY key increment member
async fn zincrby(cx: Context, mut args: Vec<Bytes>) -> Outcome {
    args.insert(2, Bytes::from_static(b"INCR"));
    zadd(cx, args).await
}

/// ZREM key member [member ...]
async fn zrem(cx: Context, args: Vec<Bytes>) -> Outcome {
    let mut set = SortedSet::open_or_new(&cx, &args[1]).await?;
    let before = set.len();
    set.change(args[2..].iter().map(|member| (member.clone(), None)).collect()).await?;
    let removed = before - set.len();
    if removed > 0 {
        set.save(&cx).await?;
    }
    Ok(number(removed))
}

/// ZCARD key
async fn zcard(cx: Context, args: Vec<Bytes>) -> Outcome {
    Ok(number(SortedSet::open_or_new(&cx, &args[1]).await?.len()))
}

/// ZSCORE key member
async fn zscore(cx: Context, args: Vec<Bytes>) -> Outcome {
    Ok(score_reply(SortedSet::open_or_new(&cx, &args[1]).await?.scores(&args[2..]).await?.pop().flatten()))
}

/// ZMSCORE key member [member ...]
async fn zmscore(cx: Context, args: Vec<Bytes>) -> Outcome {
    let scores = SortedSet::open_or_new(&cx, &args[1]).await?.scores(&args[2..]).await?;
    Ok(Reply::Array(scores.into_iter().map(score_reply).collect()))
}

/// ZRANK and ZREVRANK key member
async fn zrank(cx: Context, args: Vec<Bytes>) -> Outcome {
    let mut set = SortedSet::open_or_new(&cx, &args[1]).await?;
    let Some(score) = set.scores(&args[2..]).await?.pop().flatten() else { return Ok(Reply::Null) };
    let rank = set.rank(&args[2], score).await?;
    Ok(number(if is(&args[0], "zrank") { rank } else { set.len().saturating_sub(rank + 1) }))
}

/// ZRANDMEMBER key [count [WITHSCORES]]
async fn zrandmember(cx: Context, args: Vec<Bytes>) -> Outcome {
    let count = args.get(2).map(|word| draw_count(word)).transpose()?;
    let with_scores = match args.get(3..).unwrap_or_default() {
        [] => false,
        [word] if is(word, "WITHSCORES") => true,
        _ => return Err(Failure::SYNTAX),
    };
    if with_scores && count > Some(i64::MAX / 2) {
        return Err(Failure::new("ERR value is out of range"));
    }
    let mut set = SortedSet::open_or_new(&cx, &args[1]).await?;
    let mut members = set.at(&draw(count.unwrap_or(1), set.len())?).await?;
    Ok(if count.is_some() {
        members_reply(members, with_scores)
    } else {
        Reply::maybe(members.pop().map(|(member, _)| member))
    })
}

/// ZSCAN key cursor [MATCH pattern] [COUNT count]
async fn zscan(cx: Context, args: Vec<Bytes>) -> Outcome {
    let cursor = cursor(&args[2])?;
    let Some(mut set) = SortedSet::open(&cx, &args[1]).await? else { return Ok(page_reply(0, Vec::new())) };
    let options = ScanOptions::parse(&args[3..], false)?;
    let (mut members, next) = set.scan(cursor, options.count_for(set.len())).await?;
    members.sort_by(by_score);
    let members = options.matching(members, |(member, _)| member).await?;
    let pair = |(member, score): Scored| [Reply::Bulk(member), Reply::text(&double_text(score))];
    Ok(page_reply(next, members.into_iter().flat_map(pair).collect()))
}

fn by_score((a, a_score): &Scored, (b, b_score): &Scored) -> std::cmp::Ordering {
    (a_score + 0.0).total_cmp(&(b_score + 0.0)).then_with(|| a.cmp(b))
}

/// Pops from the first key that holds a sorted set.
async fn pop_first(
    cx: &Context,
    look: &Look,
    end: End,
    count: u64,
) -> Result<Option<(Bytes, Vec<Scored>)>, Failure> {
    check_key_count(&look.keys)?;
    for key in &look.keys {
        let Some(mut set) = look.found(SortedSet::open(cx, key).await)? else { continue };
        let mut members = set.remove(end.positions(set.len(), count)).await?;
        if end == End::Right {
            members.reverse();
        }
        if count > 0 {
            set.save(cx).await?;
        }
        return Ok(Some((key.clone(), members)));
    }
    Ok(None)
}

/// Returns the end of a command whose name ends in MIN or MAX.
fn named_end(name: &[u8]) -> End {
    if name.last().is_some_and(|letter| letter.eq_ignore_ascii_case(&b'n')) { End::Left } else { End::Right }
}

fn flat((member, score): Scored) -> [Reply; 2] {
    [Reply::Bulk(member), Reply::Double(score)]
}

fn waiting(keys: &[Bytes], seconds: &[u8]) -> Result<Wait, Failure> {
    Ok(Wait {
        keys: keys.to_vec(),
        destination: None,
        contest: Some(Bytes::from_static(b"zset")),
        timeout: timeout(seconds)?,
    })
}

/// ZPOPMIN and ZPOPMAX key [count]
async fn zpop(cx: Context, args: Vec<Bytes>) -> Outcome {
    if args.len() > 3 {
        return Err(Failure::SYNTAX);
    }
    let count = args.get(2).map(|word| pop_count(word)).transpose()?;
    let look = Look { keys: args[1..2].to_vec(), has_waited: false };
    let (_, members) =
        pop_first(&cx, &look, named_end(&args[0]), count.unwrap_or(1)).await?.unwrap_or_default();
    Ok(if count.is_some() {
        members_reply(members, true)
    } else {
        Reply::Array(members.into_iter().flat_map(flat).collect())
    })
}

/// BZPOPMIN and BZPOPMAX key [key ...] timeout
async fn bzpop(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (end, last) = (named_end(&args[0]), args.len() - 1);
    block(cx, waiting(&args[1..last], &args[last])?, move |cx, look| {
        Box::pin(async move {
            let Some((key, members)) = pop_first(&cx, &look, end, 1).await? else {
                return Ok(Reply::NullArray);
            };
            Ok(Reply::Array(
                [Reply::Bulk(key)].into_iter().chain(members.into_iter().flat_map(flat)).collect(),
            ))
        })
    })
    .await
}

async fn pop_many(cx: Context, look: Look, end: End, count: u64) -> Outcome {
    let Some((key, members)) = pop_first(&cx, &look, end, count).await? else { return Ok(Reply::NullArray) };
    let members = members.into_iter().map(|member| Reply::Array(flat(member).into()));
    Ok(Reply::Array(vec![Reply::Bulk(key), Reply::Array(members.collect())]))
}

/// ZMPOP numkeys key [key ...] MIN | MAX [COUNT count]
async fn zmpop(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (keys, end, count) = multi_pop(&args[1..], ENDS)?;
    pop_many(cx, Look { keys, has_waited: false }, end, count).await
}

/// BZMPOP timeout numkeys key [key ...] MIN | MAX [COUNT count]
async fn bzmpop(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (keys, end, count) = multi_pop(&args[2..], ENDS)?;
    block(cx, waiting(&keys, &args[1])?, move |cx, look| Box::pin(pop_many(cx, look, end, count))).await
}
