//! Commands on sets.

use super::args::{is, parse_integer};
use super::keyspace::{ScanOptions, cursor, page_reply};
use super::positions::{at_least, bulks, draw, draw_count, number, pop_count};
use super::table::command_list;
use super::transaction::check_key_count;
use super::zset::count_common_in_sets;
use super::{ANSWER_BYTES_MAX, Command, Context, Outcome};
use crate::Failure;
use crate::collection::Set;
use crate::resp::Reply;
use bytes::Bytes;
use std::collections::HashSet;

/// Redis returns a set of integers up to this size in numeric order, and programs rely on that by accident.
const ORDERED_LEN_MAX: usize = 512;

pub fn commands() -> Vec<Command> {
    command_list! {
        "sadd" -3 (1,1,1) Atomic sadd; "srem" -3 (1,1,1) Atomic srem;
        "spop" -2 (1,1,1) Atomic spop; "smove" 4 (1,2,1) Atomic smove;
        "scard" 2 (1,1,1) Snapshot scard; "smembers" 2 (1,1,1) Snapshot smembers;
        "sismember" 3 (1,1,1) Snapshot sismember; "smismember" -3 (1,1,1) Snapshot smismember;
        "srandmember" -2 (1,1,1) Snapshot srandmember; "sscan" -3 (1,1,1) Snapshot sscan;
        "sinter" -2 (1,-1,1) Snapshot combine; "sunion" -2 (1,-1,1) Snapshot combine;
        "sdiff" -2 (1,-1,1) Snapshot combine; "sintercard" -3 (0,0,0) Snapshot [CountFirst] sintercard;
        "sinterstore" -3 (1,-1,1) Atomic store; "sunionstore" -3 (1,-1,1) Atomic store;
        "sdiffstore" -3 (1,-1,1) Atomic store;
    }
}

/// How several sets are combined.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Intersection,
    Union,
    Difference,
}

impl Operation {
    /// Returns the operation of a command such as SINTER or ZUNIONSTORE.
    pub fn of(name: &[u8]) -> Self {
        match name[1].to_ascii_lowercase() {
            b'i' => Self::Intersection,
            b'u' => Self::Union,
            _ => Self::Difference,
        }
    }
}

/// The size of a union that is being built.
#[derive(Default)]
pub struct UnionSize(usize);

impl UnionSize {
    /// Counts a new member. Fails once the union is larger than a reply may be.
    pub fn add(&mut self, member: &[u8]) -> Result<(), Failure> {
        self.0 += member.len() + size_of::<Bytes>();
        if self.0 > ANSWER_BYTES_MAX { Err(Failure::too_much("one command")) } else { Ok(()) }
    }
}

fn in_order(mut members: Vec<Bytes>) -> Vec<Bytes> {
    if members.len() <= ORDERED_LEN_MAX && members.iter().all(|member| parse_integer(member).is_some()) {
        members.sort_by_cached_key(|member| parse_integer(member));
    }
    members
}

fn set_reply(members: Vec<Bytes>) -> Reply {
    Reply::Set(in_order(members).into_iter().map(Reply::Bulk).collect())
}

async fn save_if_changed(cx: &Context, set: Set, changed: u64) -> Outcome {
    if changed > 0 {
        set.save(cx).await?;
    }
    Ok(number(changed))
}

/// SADD key member [member ...]
async fn sadd(cx: Context, args: Vec<Bytes>) -> Outcome {
    let mut set = Set::open_or_new(&cx, &args[1]).await?;
    let added = set.add(&args[2..]).await?;
    save_if_changed(&cx, set, added).await
}

/// SREM key member [member ...]
async fn srem(cx: Context, args: Vec<Bytes>) -> Outcome {
    let mut set = Set::open_or_new(&cx, &args[1]).await?;
    let removed = set.remove(&args[2..]).await?;
    save_if_changed(&cx, set, removed).await
}

/// SMOVE source destination member
async fn smove(cx: Context, args: Vec<Bytes>) -> Outcome {
    let Some(mut source) = Set::open(&cx, &args[1]).await? else { return Ok(number(0)) };
    let mut destination = Set::open_or_new(&cx, &args[2]).await?;
    let removed = source.remove(&args[3..]).await?;
    if removed == 0 || args[1] == args[2] {
        return Ok(number(removed));
    }
    let added = destination.add(&args[3..]).await?;
    save_if_changed(&cx, destination, added).await?;
    save_if_changed(&cx, source, removed).await
}

/// SPOP key [count]
async fn spop(cx: Context, args: Vec<Bytes>) -> Outcome {
    if args.len() > 3 {
        return Err(Failure::SYNTAX);
    }
    let count = args.get(2).map(|word| pop_count(word)).transpose()?;
    let mut set = Set::open_or_new(&cx, &args[1]).await?;
    let mut members = set.at(&draw(count.unwrap_or(1) as i64, set.len())?).await?;
    let removed = set.remove(&members).await?;
    save_if_changed(&cx, set, removed).await?;
    Ok(if count.is_some() { set_reply(members) } else { Reply::maybe(members.pop()) })
}

/// SRANDMEMBER key [count]
async fn srandmember(cx: Context, args: Vec<Bytes>) -> Outcome {
    if args.len() > 3 {
        return Err(Failure::SYNTAX);
    }
    let count = args.get(2).map(|word| draw_count(word)).transpose()?;
    let mut set = Set::open_or_new(&cx, &args[1]).await?;
    let mut members = set.at(&draw(count.unwrap_or(1), set.len())?).await?;
    Ok(if count.is_some() { bulks(members) } else { Reply::maybe(members.pop()) })
}

/// SCARD key
async fn scard(cx: Context, args: Vec<Bytes>) -> Outcome {
    Ok(number(Set::open_or_new(&cx, &args[1]).await?.len()))
}

/// SMEMBERS key
async fn smembers(cx: Context, args: Vec<Bytes>) -> Outcome {
    Ok(set_reply(Set::open_or_new(&cx, &args[1]).await?.members().await?))
}

/// SISMEMBER key member
async fn sismember(cx: Context, args: Vec<Bytes>) -> Outcome {
    Ok(Reply::flag(Set::open_or_new(&cx, &args[1]).await?.contains(&args[2..]).await? == [true]))
}

/// SMISMEMBER key member [member ...]
async fn smismember(cx: Context, args: Vec<Bytes>) -> Outcome {
    let found = Set::open_or_new(&cx, &args[1]).await?.contains(&args[2..]).await?;
    Ok(Reply::Array(found.into_iter().map(Reply::flag).collect()))
}

/// SSCAN key cursor [MATCH pattern] [COUNT count]
async fn sscan(cx: Context, args: Vec<Bytes>) -> Outcome {
    let cursor = cursor(&args[2])?;
    let Some(mut set) = Set::open(&cx, &args[1]).await? else { return Ok(page_reply(0, Vec::new())) };
    let options = ScanOptions::parse(&args[3..], false)?;
    let (members, next) = set.scan(cursor, options.count_for(set.len())).await?;
    let members = options.matching(in_order(members), |member| member).await?;
    Ok(page_reply(next, members.into_iter().map(Reply::Bulk).collect()))
}

async fn open_all(cx: &Context, keys: &[Bytes]) -> Result<Vec<Set>, Failure> {
    check_key_count(keys)?;
    let mut sets = Vec::with_capacity(keys.len());
    for key in keys {
        sets.push(Set::open_or_new(cx, key).await?);
    }
    Ok(sets)
}

/// An intersection reads all of only the smallest set, and a difference all of only the first one.
async fn combined(cx: &Context, operation: Operation, keys: &[Bytes]) -> Result<Vec<Bytes>, Failure> {
    let mut sets = open_all(cx, keys).await?;
    match operation {
        Operation::Union => return union(sets).await,
        Operation::Intersection => sets.sort_by_key(Set::len),
        Operation::Difference => {}
    }
    let mut members = sets.remove(0).members().await?;
    for mut set in sets {
        let mut found = set.contains(&members).await?.into_iter();
        members.retain(|_| found.next() == Some(operation == Operation::Intersection));
        // Pages that are in memory never make the task wait, so other clients of this thread would not be served.
        tokio::task::yield_now().await;
    }
    Ok(members)
}

async fn union(sets: Vec<Set>) -> Result<Vec<Bytes>, Failure> {
    let (mut seen, mut members, mut size) = (HashSet::new(), Vec::new(), UnionSize::default());
    for mut set in sets {
        for member in set.members().await? {
            if seen.insert(member.clone()) {
                size.add(&member)?;
                members.push(member);
            }
        }
        tokio::task::yield_now().await;
    }
    members.sort_unstable();
    Ok(members)
}

/// SINTER, SUNION and SDIFF key [key ...]
async fn combine(cx: Context, args: Vec<Bytes>) -> Outcome {
    Ok(set_reply(combined(&cx, Operation::of(&args[0]), &args[1..]).await?))
}

/// SINTERSTORE, SUNIONSTORE and SDIFFSTORE destination key [key ...]
async fn store(cx: Context, args: Vec<Bytes>) -> Outcome {
    let members = combined(&cx, Operation::of(&args[0]), &args[2..]).await?;
    let mut set = Set::new(&cx, &args[1])?;
    let len = set.add(&members).await?;
    set.save(&cx).await?;
    Ok(number(len))
}

/// SINTERCARD numkeys key [key ...] [LIMIT limit]
async fn sintercard(cx: Context, args: Vec<Bytes>) -> Outcome {
    let count = at_least(&args[1], 1, "ERR numkeys should be greater than 0")?;
    let too_many = Failure::new("ERR Number of keys can't be greater than number of args");
    let (keys, options) = args[2..].split_at_checked(count as usize).ok_or(too_many)?;
    let limit = limit(options)?;
    count_common_in_sets(open_all(&cx, keys).await?, limit).await
}

/// Parses the options of SINTERCARD and ZINTERCARD.
pub fn limit(options: &[Bytes]) -> Result<u64, Failure> {
    let mut limit = 0;
    for option in options.chunks(2) {
        match option {
            [name, value] if is(name, "LIMIT") => limit = at_least(value, 0, "ERR LIMIT can't be negative")?,
            _ => return Err(Failure::SYNTAX),
        }
    }
    Ok(if limit == 0 { u64::MAX } else { limit })
}
