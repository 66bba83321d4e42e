//! Commands on ranges of a sorted set, by rank, by score or by member. Each first turns its range into ranks.

use super::{members_reply, replace};
use crate::Failure;
use crate::collection::{Scored, SortedSet};
use crate::command::args::{float, integer, is};
use crate::command::positions::{between, number};
use crate::command::{Context, Outcome};
use crate::resp::Reply;
use bytes::Bytes;
use std::ops::Range;

#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Member,
}

/// A place between two members.
enum Cut {
    Start,
    End,
    BeforeScore(f64),
    AfterScore(f64),
    BeforeMember(Bytes),
}

enum Bounds {
    Indexes(i64, i64),
    Cuts(Cut, Cut),
}

impl Cut {
    fn of_score(word: &[u8], is_upper: bool) -> Option<Self> {
        let (is_open, number) = word.strip_prefix(b"(").map_or((false, word), |number| (true, number));
        // Redis reads an empty bound as 0.
        let score = if number.is_empty() { 0.0 } else { float(number)? };
        Some(if is_open == is_upper { Self::BeforeScore(score) } else { Self::AfterScore(score) })
    }

    fn of_member(word: &[u8], is_upper: bool) -> Option<Self> {
        match word {
            b"-" => Some(Self::Start),
            b"+" => Some(Self::End),
            [bracket @ (b'(' | b'['), member @ ..] => {
                let after: &[u8] = if (*bracket == b'(') == is_upper { &[] } else { &[0] };
                Some(Self::BeforeMember([member, after].concat().into()))
            }
            _ => None,
        }
    }

    async fn rank(&self, set: &mut SortedSet) -> Result<u64, Failure> {
        match self {
            Self::Start => Ok(0),
            Self::End => Ok(set.len()),
            Self::BeforeScore(score) => set.count_below(*score, false).await,
            Self::AfterScore(score) => set.count_below(*score, true).await,
            Self::BeforeMember(member) => set.count_before(member).await,
        }
    }
}

impl Bounds {
    fn parse(by: By, min: &[u8], max: &[u8]) -> Result<Self, Failure> {
        let (cuts, message) = match by {
            By::Rank => return Ok(Self::Indexes(integer(min)?, integer(max)?)),
            By::Score => {
                (Cut::of_score(min, false).zip(Cut::of_score(max, true)), "ERR min or max is not a float")
            }
            By::Member => (
                Cut::of_member(min, false).zip(Cut::of_member(max, true)),
                "ERR min or max not valid string range item",
            ),
        };
        cuts.map(|(min, max)| Self::Cuts(min, max)).ok_or(Failure::new(message))
    }

    async fn ranks(&self, set: &mut SortedSet) -> Result<Range<u64>, Failure> {
        match self {
            Self::Indexes(start, stop) => Ok(between(*start, *stop, set.len())),
            Self::Cuts(min, max) => {
                let start = min.rank(set).await?;
                Ok(start..max.rank(set).await?.max(start))
            }
        }
    }
}

/// Returns what a command's name selects by, if it says so.
fn named_by(name: &[u8]) -> Option<By> {
    let name = name.to_ascii_lowercase();
    let has = |part: &[u8]| name.windows(part.len()).any(|window| window == part);
    [(&b"score"[..], By::Score), (b"lex", By::Member), (b"rank", By::Rank)]
        .into_iter()
        .find(|(part, _)| has(part))
        .map(|(_, by)| by)
}

/// Runs `key min max [options]` for ZRANGE or one of its relatives. Returns the members, and whether scores were asked for.
async fn select(cx: &Context, name: &[u8], words: &[Bytes]) -> Result<(Vec<Scored>, bool), Failure> {
    let is_store = is(name, "zrangestore");
    let is_general = is_store || is(name, "zrange");
    let (mut by, mut is_reversed) = (named_by(name), name.get(..4).is_some_and(|start| is(start, "zrev")));
    let (mut with_scores, mut offset, mut limit, mut options) = (false, 0, -1, &words[3..]);
    while let [option, rest @ ..] = options {
        options = rest;
        match rest {
            _ if !is_store && is(option, "WITHSCORES") => with_scores = true,
            [first, count, rest @ ..] if is(option, "LIMIT") => {
                (offset, limit, options) = (integer(first)?, integer(count)?, rest)
            }
            _ if is_general && !is_reversed && is(option, "REV") => is_reversed = true,
            _ if is_general && by.is_none() && is(option, "BYSCORE") => by = Some(By::Score),
            _ if is_general && by.is_none() && is(option, "BYLEX") => by = Some(By::Member),
            _ => return Err(Failure::SYNTAX),
        }
    }
    let by = by.unwrap_or(By::Rank);
    if limit != -1 && by == By::Rank {
        return Err(Failure::new(
            "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
        ));
    } else if with_scores && by == By::Member {
        return Err(Failure::new("ERR syntax error, WITHSCORES not supported in combination with BYLEX"));
    }
    let (min, max) =
        if is_reversed && by != By::Rank { (&words[2], &words[1]) } else { (&words[1], &words[2]) };
    let bounds = Bounds::parse(by, min, max)?;

    let mut set = SortedSet::open_or_new(cx, &words[0]).await?;
    let len = set.len();
    let mirror = |ranks: Range<u64>| if is_reversed { len - ranks.end..len - ranks.start } else { ranks };
    // These count in the direction of the reply.
    let mut wanted = bounds.ranks(&mut set).await?;
    if by != By::Rank {
        // As unsigned numbers, a negative offset skips everything and a negative limit takes everything.
        wanted = mirror(wanted);
        wanted.start = wanted.start.saturating_add(offset as u64).min(wanted.end);
        wanted.end = wanted.start.saturating_add(limit as u64).min(wanted.end);
    }
    let mut members = set.range(mirror(wanted)).await?;
    if is_reversed {
        members.reverse();
    }
    Ok((members, with_scores))
}

/// ZRANGE, ZREVRANGE, and their forms BYSCORE and BYLEX
pub async fn zrange(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (members, with_scores) = select(&cx, &args[0], &args[1..]).await?;
    Ok(members_reply(members, with_scores))
}

/// ZRANGESTORE destination source min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]
pub async fn zrangestore(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (members, _) = select(&cx, &args[0], &args[2..]).await?;
    replace(&cx, &args[1], members).await
}

async fn open_range(cx: &Context, args: &[Bytes]) -> Result<(SortedSet, Range<u64>), Failure> {
    let bounds = Bounds::parse(named_by(&args[0]).unwrap_or(By::Score), &args[2], &args[3])?;
    let mut set = SortedSet::open_or_new(cx, &args[1]).await?;
    let ranks = bounds.ranks(&mut set).await?;
    Ok((set, ranks))
}

/// ZCOUNT and ZLEXCOUNT key min max
pub async fn zcount(cx: Context, args: Vec<Bytes>) -> Outcome {
    open_range(&cx, &args).await.map(|(_, ranks)| number(ranks.end - ranks.start))
}

/// ZREMRANGEBYRANK, ZREMRANGEBYSCORE and ZREMRANGEBYLEX key min max
pub async fn zremrange(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (mut set, ranks) = open_range(&cx, &args).await?;
    if ranks.is_empty() {
        return Ok(Reply::Int(0));
    } else if ranks == (0..set.len()) {
        cx.remove(&args[1]).await?;
    } else {
        set.remove(ranks.clone()).await?;
        set.save(&cx).await?;
    }
    Ok(number(ranks.end - ranks.start))
}
