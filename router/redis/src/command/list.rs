//! Commands on lists.

use super::args::{integer, is};
use super::blocking::{Look, Wait, block, timeout};
use super::positions::{at_least, between, bulks, end, multi_pop, number, pop_count};
use super::table::command_list;
use super::transaction::check_key_count;
use super::{Command, Context, Outcome};
use crate::Failure;
use crate::collection::{End, List};
use crate::resp::Reply;
use bytes::Bytes;

const ENDS: [&str; 2] = ["LEFT", "RIGHT"];
/// A search reads twice as many elements each time, until they are this large.
const SEARCH_BYTES: usize = 1 << 20;

pub fn commands() -> Vec<Command> {
    command_list! {
        "lpush" -3 (1,1,1) Atomic push; "rpush" -3 (1,1,1) Atomic push;
        "lpushx" -3 (1,1,1) Atomic push; "rpushx" -3 (1,1,1) Atomic push;
        "lpop" -2 (1,1,1) Atomic pop; "rpop" -2 (1,1,1) Atomic pop;
        "lmpop" -4 (0,0,0) Atomic [CountFirst] lmpop;
        "llen" 2 (1,1,1) Snapshot llen; "lrange" 4 (1,1,1) Snapshot lrange;
        "lindex" 3 (1,1,1) Snapshot lindex; "lpos" -3 (1,1,1) Snapshot lpos;
        "lset" 4 (1,1,1) Atomic lset; "linsert" 5 (1,1,1) Atomic linsert;
        "lrem" 4 (1,1,1) Atomic lrem; "ltrim" 4 (1,1,1) Atomic ltrim;
        "lmove" 5 (1,2,1) Atomic lmove; "rpoplpush" 3 (1,2,1) Atomic lmove;
        "blpop" -3 (1,-2,1) Blocks bpop; "brpop" -3 (1,-2,1) Blocks bpop;
        "blmpop" -5 (0,0,0) Blocks [CountSecond] blmpop;
        "blmove" 6 (1,2,1) Blocks blmove; "brpoplpush" 4 (1,2,1) Blocks blmove;
    }
}

/// Returns the end that a letter of a command's name stands for.
fn named_end(letter: u8) -> End {
    if letter.eq_ignore_ascii_case(&b'l') { End::Left } else { End::Right }
}

/// LPUSH, RPUSH, LPUSHX and RPUSHX key element [element ...]
async fn push(cx: Context, args: Vec<Bytes>) -> Outcome {
    let mut list = List::open_or_new(&cx, &args[1]).await?;
    if list.len() == 0 && args[0].len() == "lpushx".len() {
        return Ok(number(0));
    }
    list.push(named_end(args[0][0]), &args[2..]).await?;
    let len = list.len();
    list.save(&cx).await?;
    Ok(number(len))
}

/// Pops from the first key that holds a list.
async fn pop_first(
    cx: &Context,
    look: &Look,
    end: End,
    count: u64,
) -> Result<Option<(Bytes, Vec<Bytes>)>, Failure> {
    check_key_count(&look.keys)?;
    for key in &look.keys {
        let Some(mut list) = look.found(List::open(cx, key).await)? else { continue };
        let elements = list.pop(end, count).await?;
        if count > 0 {
            list.save(cx).await?;
        }
        return Ok(Some((key.clone(), elements)));
    }
    Ok(None)
}

fn at_once(keys: &[Bytes]) -> Look {
    Look { keys: keys.to_vec(), has_waited: false }
}

fn waiting(keys: &[Bytes], destination: Option<&Bytes>, seconds: &[u8]) -> Result<Wait, Failure> {
    let contest = Some(Bytes::from_static(b"list"));
    Ok(Wait { keys: keys.to_vec(), destination: destination.cloned(), contest, timeout: timeout(seconds)? })
}

/// LPOP and RPOP key [count]
async fn pop(cx: Context, args: Vec<Bytes>) -> Outcome {
    if args.len() > 3 {
        return Err(Failure::wrong_arity(&args[0]));
    }
    let count = args.get(2).map(|word| pop_count(word)).transpose()?;
    let popped = pop_first(&cx, &at_once(&args[1..2]), named_end(args[0][0]), count.unwrap_or(1)).await?;
    Ok(match count {
        None => Reply::maybe(popped.and_then(|(_, mut elements)| elements.pop())),
        Some(_) => popped.map_or(Reply::NullArray, |(_, elements)| bulks(elements)),
    })
}

/// BLPOP and BRPOP key [key ...] timeout
async fn bpop(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (end, last) = (named_end(args[0][1]), args.len() - 1);
    block(cx, waiting(&args[1..last], None, &args[last])?, move |cx, look| {
        Box::pin(async move {
            let popped = pop_first(&cx, &look, end, 1).await?;
            Ok(popped.map_or(Reply::NullArray, |(key, elements)| bulks([vec![key], elements].concat())))
        })
    })
    .await
}

async fn pop_many(cx: Context, look: Look, end: End, count: u64) -> Outcome {
    let popped = pop_first(&cx, &look, end, count).await?;
    Ok(popped
        .map_or(Reply::NullArray, |(key, elements)| Reply::Array(vec![Reply::Bulk(key), bulks(elements)])))
}

/// LMPOP numkeys key [key ...] LEFT | RIGHT [COUNT count]
async fn lmpop(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (keys, end, count) = multi_pop(&args[1..], ENDS)?;
    pop_many(cx, at_once(&keys), end, count).await
}

/// BLMPOP timeout numkeys key [key ...] LEFT | RIGHT [COUNT count]
async fn blmpop(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (keys, end, count) = multi_pop(&args[2..], ENDS)?;
    block(cx, waiting(&keys, None, &args[1])?, move |cx, look| Box::pin(pop_many(cx, look, end, count))).await
}

/// Returns the ends of LMOVE, or those of RPOPLPUSH if the command names none.
fn ends(args: &[Bytes]) -> Result<(End, End), Failure> {
    match args.get(3..5) {
        Some(words) => Ok((end(&words[0], ENDS)?, end(&words[1], ENDS)?)),
        None => Ok((End::Right, End::Left)),
    }
}

async fn move_one(cx: Context, look: Look, destination: Bytes, (from, to): (End, End)) -> Outcome {
    let Some(mut source) = look.found(List::open(&cx, &look.keys[0]).await)? else { return Ok(Reply::Null) };
    let mut popped = source.pop(from, 1).await?;
    if look.keys[0] == destination {
        source.push(to, &popped).await?;
    } else {
        let mut list = List::open_or_new(&cx, &destination).await?;
        list.push(to, &popped).await?;
        list.save(&cx).await?;
    }
    source.save(&cx).await?;
    Ok(Reply::maybe(popped.pop()))
}

/// LMOVE source destination LEFT | RIGHT LEFT | RIGHT, and RPOPLPUSH source destination
async fn lmove(cx: Context, args: Vec<Bytes>) -> Outcome {
    move_one(cx, at_once(&args[1..2]), args[2].clone(), ends(&args)?).await
}

/// BLMOVE and BRPOPLPUSH: the same with a timeout
async fn blmove(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (ends, destination) = (ends(&args)?, args[2].clone());
    let wait = waiting(&args[1..2], Some(&destination), &args[args.len() - 1])?;
    block(cx, wait, move |cx, look| Box::pin(move_one(cx, look, destination.clone(), ends))).await
}

/// LLEN key
async fn llen(cx: Context, args: Vec<Bytes>) -> Outcome {
    Ok(number(List::open_or_new(&cx, &args[1]).await?.len()))
}

/// LRANGE key start stop
async fn lrange(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (start, stop) = (integer(&args[2])?, integer(&args[3])?);
    let mut list = List::open_or_new(&cx, &args[1]).await?;
    Ok(bulks(list.range(between(start, stop, list.len())).await?))
}

/// LINDEX key index
async fn lindex(cx: Context, args: Vec<Bytes>) -> Outcome {
    let Some(mut list) = List::open(&cx, &args[1]).await? else { return Ok(Reply::Null) };
    let index = integer(&args[2])?;
    Ok(Reply::maybe(list.range(between(index, index, list.len())).await?.pop()))
}

/// LSET key index element
async fn lset(cx: Context, args: Vec<Bytes>) -> Outcome {
    let mut list = List::open(&cx, &args[1]).await?.ok_or(Failure::NO_SUCH_KEY)?;
    let index = integer(&args[2])?;
    let at = between(index, index, list.len()).next().ok_or(Failure::new("ERR index out of range"))?;
    list.set(at, &args[3]).await?;
    list.save(&cx).await?;
    Ok(Reply::OK)
}

/// LTRIM key start stop
async fn ltrim(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (start, stop) = (integer(&args[2])?, integer(&args[3])?);
    let mut list = List::open_or_new(&cx, &args[1]).await?;
    let kept = between(start, stop, list.len());
    if kept != (0..list.len()) {
        list.remove(kept.end..list.len()).await?;
        list.remove(0..kept.start).await?;
        list.save(&cx).await?;
    }
    Ok(Reply::OK)
}

/// Returns the positions of up to `count` occurrences among the `within` elements at an end, the outermost first.
async fn find(
    list: &mut List,
    element: &Bytes,
    from: End,
    count: u64,
    within: u64,
) -> Result<Vec<u64>, Failure> {
    let (len, mut found, mut searched, mut step) = (list.len(), Vec::new(), 0, 4);
    while searched < within.min(len) && (found.len() as u64) < count {
        let reached = (searched + step).min(within).min(len);
        let positions = if from == End::Left { searched..reached } else { len - reached..len - searched };
        let elements = list.range(positions.clone()).await?;
        let mut matches: Vec<u64> =
            positions.zip(&elements).filter(|(_, other)| *other == element).map(|(at, _)| at).collect();
        if from == End::Right {
            matches.reverse();
        }
        found.extend(matches);
        searched = reached;
        if elements.iter().map(|element| element.len() + 32).sum::<usize>() < SEARCH_BYTES {
            step *= 2;
        }
    }
    found.truncate(usize::try_from(count).unwrap_or(usize::MAX));
    Ok(found)
}

fn direction(count: i64) -> End {
    if count < 0 { End::Right } else { End::Left }
}

fn or_all(count: u64) -> u64 {
    if count == 0 { u64::MAX } else { count }
}

/// LINSERT key BEFORE | AFTER pivot element
async fn linsert(cx: Context, args: Vec<Bytes>) -> Outcome {
    let is_after = end(&args[2], ["BEFORE", "AFTER"])? == End::Right;
    let Some(mut list) = List::open(&cx, &args[1]).await? else { return Ok(number(0)) };
    let Some(pivot) = find(&mut list, &args[3], End::Left, 1, u64::MAX).await?.pop() else {
        return Ok(Reply::Int(-1));
    };
    list.insert(pivot + u64::from(is_after), &args[4..]).await?;
    let len = list.len();
    list.save(&cx).await?;
    Ok(number(len))
}

/// LREM key count element
async fn lrem(cx: Context, args: Vec<Bytes>) -> Outcome {
    let count = integer(&args[2])?;
    let mut list = List::open_or_new(&cx, &args[1]).await?;
    let mut found =
        find(&mut list, &args[3], direction(count), or_all(count.unsigned_abs()), u64::MAX).await?;
    found.sort_unstable();
    for run in found.chunk_by(|a, b| a + 1 == *b).rev() {
        list.remove(run[0]..run[0] + run.len() as u64).await?;
    }
    if !found.is_empty() {
        list.save(&cx).await?;
    }
    Ok(number(found.len() as u64))
}

/// LPOS key element [RANK rank] [COUNT count] [MAXLEN length]
async fn lpos(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (mut rank, mut count, mut within) = (1, None, 0);
    for option in args[3..].chunks(2) {
        match option {
            [name, value] if is(name, "RANK") => rank = integer(value)?,
            [name, value] if is(name, "COUNT") => {
                count = Some(at_least(value, 0, "ERR COUNT can't be negative")?)
            }
            [name, value] if is(name, "MAXLEN") => {
                within = at_least(value, 0, "ERR MAXLEN can't be negative")?
            }
            _ => return Err(Failure::SYNTAX),
        }
        if rank == i64::MIN {
            return Err(Failure::new(format!(
                "ERR value is out of range, value must between {} and {}",
                -i64::MAX,
                i64::MAX
            )));
        } else if rank == 0 {
            return Err(Failure::new(
                "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to \
                 start from the end of the list",
            ));
        }
    }
    let mut list = List::open_or_new(&cx, &args[1]).await?;
    let skipped = rank.unsigned_abs() - 1;
    let wanted = skipped.saturating_add(count.map_or(1, or_all));
    let found = find(&mut list, &args[2], direction(rank), wanted, or_all(within)).await?;
    let mut positions = found.into_iter().skip(skipped as usize).map(number);
    Ok(if count.is_some() {
        Reply::Array(positions.collect())
    } else {
        positions.next().unwrap_or(Reply::Null)
    })
}
