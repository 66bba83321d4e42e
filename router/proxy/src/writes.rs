//! Writes that follow one another in a pipeline, in few requests.
//!
//! ```text
//! SET a  SET b  INCR a  SET c │ DEL a  DEL d │ SET a
//!   shard 1: SET a, INCR a    │ then these   │ then this
//!   shard 2: SET b, SET c     │              │
//! ```
//! **Invariants.** Those of one shard, and so of one key and of one hash tag, keep their order. What removes something
//! waits for all before it: else what was copied could be lost, and the original be gone.

use crate::Failure;
use crate::command::{
    Command, Context, Flag, Job, Mode, Outcome, Work, parse_integer, plain_put, same_slot, top,
};
use crate::resp::{Args, Reply};
use crate::staged::is_refusal;
use bytes::Bytes;
use futures::future::join_all;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use undb_sdk::{ErrorCode, Key, Mutation};
use undb_types::BATCH_LEN_MAX;

/// A write that may share a request with its neighbours.
#[derive(Clone)]
pub struct Write {
    command: &'static Command,
    args: Args,
}

impl Write {
    /// Gives the words back where the answer could be large, for many of those are not collected, and where they are more
    /// than a batch takes.
    pub fn new(command: &'static Command, args: Args) -> Result<Self, Args> {
        let is_small = (matches!(command.mode, Mode::Sets | Mode::Changes) || command.has(Flag::Pipelined))
            && args.len() <= BATCH_LEN_MAX;
        let gets = command.name == "set" && args[3..].iter().any(|word| word.eq_ignore_ascii_case(b"GET"));
        if is_small && !gets { Ok(Self { command, args }) } else { Err(args) }
    }

    /// The command's name.
    pub fn name(&self) -> &'static str {
        self.command.name
    }

    fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.command.keys_of(&self.args)
    }

    fn plain_put(&self, now_ms: u64) -> Option<Mutation> {
        plain_put(self.command.name, &self.args, now_ms)
    }

    /// True when something may be gone once it is done. What vanishes later does not count: by then its pipeline has
    /// ended.
    fn removes(&self) -> bool {
        self.command.has(Flag::Removes)
            || (self.command.has(Flag::SetsTtl) && parse_integer(&self.args[2]).is_none_or(|time| time <= 0))
    }

    async fn run(&self, cx: &Context) -> Reply {
        self.command
            .call(cx.clone().at_primary_if(self.command.depends_on_reads()), self.args.clone())
            .await
            .unwrap_or_else(|failure| Reply::Error(failure.0))
    }
}

/// A write and the shard of its keys; none: they lie in several.
type Placed<'a> = (Option<usize>, &'a Write);

/// Runs them; an answer for each.
pub async fn write_all(cx: Context, writes: &[Write]) -> Vec<Reply> {
    if let [one] = writes {
        return vec![one.run(&cx).await];
    }
    let mut answers = Vec::with_capacity(writes.len());
    let go_together = |(a, before): &Placed<'_>, (b, next): &Placed<'_>| {
        a.is_some() && b.is_some() && before.removes() == next.removes()
    };
    for part in placed(&cx, writes).chunk_by(go_together) {
        answers.extend(side_by_side(&cx, part).await);
        // The next part must not remove what blocked clients are about to take.
        cx.bus.finish_handovers().await;
    }
    answers
}

fn placed<'a>(cx: &Context, writes: &'a [Write]) -> Vec<Placed<'a>> {
    let keys: Vec<Key> = writes.iter().flat_map(Write::keys).map(top).collect();
    let shards = cx.keys.shards(&keys);
    let mut rest = &shards[..];
    let place = |write: &'a Write| {
        let (own, behind) = rest.split_at(write.keys().count());
        rest = behind;
        let first = own.first().filter(|first| own.iter().all(|shard| shard == *first));
        (first.copied(), write)
    };
    writes.iter().map(place).collect()
}

/// Each shard's in their order, all shards at the same time.
async fn side_by_side(cx: &Context, writes: &[Placed<'_>]) -> Vec<Reply> {
    let mut shards: BTreeMap<Option<usize>, (Vec<usize>, Vec<&Write>)> = BTreeMap::new();
    for (place, (shard, write)) in writes.iter().enumerate() {
        let (places, of_shard) = shards.entry(*shard).or_default();
        places.push(place);
        of_shard.push(write);
    }
    let (places, of_shards): (Vec<_>, Vec<_>) = shards.into_values().unzip();
    let answers = join_all(of_shards.iter().map(|writes| in_order(cx, writes))).await;
    let mut answers: Vec<_> = places.into_iter().flatten().zip(answers.into_iter().flatten()).collect();
    answers.sort_by_key(|(place, _)| *place);
    answers.into_iter().map(|(_, answer)| answer).collect()
}

/// Those beside one another are one write, and happen at one moment; before the next ones are sent, they have ended.
async fn in_order(cx: &Context, writes: &[&Write]) -> Vec<Reply> {
    let mut answers = Vec::with_capacity(writes.len());
    let mut at_once = writes.len();
    let is_secondary = cx.is_at_secondary_site();
    while answers.len() < writes.len() {
        let next = &writes[answers.len()..];
        let next = &next[..next.len().min(at_once)];
        let now_ms = cx.now_ms();
        let next = if is_secondary { for_one_site(next, now_ms) } else { next };
        let done = match next {
            [one] => Ok(Some(vec![one.run(cx).await])),
            _ => match next.iter().map(|write| write.plain_put(now_ms)).collect() {
                Some(puts) => put(cx, puts).await.map(Some),
                None => stage(cx, next).await,
            },
        };
        match done {
            // A shard that has just been split, too much, or somebody came between: nothing has happened, and fewer may do.
            Ok(None) => {
                at_once = next.len() / 2;
                continue;
            }
            Err(failure) if may_accept_some(&failure, next, now_ms) => {
                at_once = next.len() / 2;
                continue;
            }
            Ok(Some(replies)) => answers.extend(replies),
            // Perhaps it has happened, or each of them would fail alone, so nothing of it is tried again.
            Err(failure) => answers.extend(next.iter().map(|_| Reply::Error(failure.0.clone()))),
        }
        at_once = 2 * next.len();
    }
    answers
}

/// Returns true if writes that were sent together have had no effect, and some of them may succeed without the others.
fn may_accept_some(failure: &Failure, writes: &[&Write], now_ms: u64) -> bool {
    match failure.1 {
        // A rate limit refuses any request, and each further attempt could wait until its own deadline.
        ErrorCode::QuotaExceeded => false,
        ErrorCode::TableFull => writes.iter().any(|write| write.plain_put(now_ms).is_none()),
        _ => is_refusal(failure),
    }
}

/// Returns the first writes that a secondary site can send together. Plain puts and deletes stay out of transactions, because
/// those need the primary.
fn for_one_site<'a>(writes: &'a [&'a Write], now_ms: u64) -> &'a [&'a Write] {
    let is_put = |write: &Write| write.plain_put(now_ms).is_some();
    let deletes = |write: &Write| write.command.mode == Mode::Sets && write.removes();
    writes.chunk_by(|a, b| is_put(a) == is_put(b) && !deletes(a) && !deletes(b)).next().unwrap_or_default()
}

/// Plain SETs need not know what was there.
async fn put(cx: &Context, puts: Vec<Mutation>) -> Result<Vec<Reply>, Failure> {
    let replies = vec![Reply::OK; puts.len()];
    // A batch names a key once: of several values of one moment the last one stays.
    let last: HashMap<Bytes, Mutation> = puts.into_iter().map(|put| (put.key().hash.clone(), put)).collect();
    cx.overwrite(last.into_values().collect()).await.map(|_| replies)
}

/// As a transaction that nobody asked for. `None`: somebody came between, or they have too many keys.
async fn stage(cx: &Context, writes: &[&Write]) -> Result<Option<Vec<Reply>>, Failure> {
    if writes.iter().flat_map(|write| write.keys()).count() > BATCH_LEN_MAX {
        return Ok(None);
    }
    // Writes of one hash tag share their commit with those of other clients, with which they would otherwise conflict.
    let is_in_lane = writes.iter().any(|write| write.command.mode == Mode::Atomic)
        && same_slot(writes.iter().flat_map(|write| write.keys()));
    let keys: Vec<(Bytes, bool)> =
        writes.iter().flat_map(|write| write.command.keys_to_read(&write.args)).collect();
    let writes: Arc<[Write]> = writes.iter().map(|write| (*write).clone()).collect();
    let work: Work = Box::new(move |cx| Box::pin(run_each(cx, writes.clone(), !is_in_lane)));
    let outcome = if is_in_lane {
        Some(Job::new(cx.clone(), keys, work).run().await)
    } else {
        Job::new(cx.clone(), Vec::new(), work).try_once().await
    };
    match outcome.transpose()? {
        None => Ok(None),
        Some(Reply::Array(replies)) => Ok(Some(replies)),
        Some(_) => Err(Failure::INTERRUPTED),
    }
}

/// Runs inside a transaction. With `reads_first`, all keys are read at once, which is faster than a job's prefetch of many.
async fn run_each(cx: Context, writes: Arc<[Write]>, reads_first: bool) -> Outcome {
    if reads_first {
        for values in [false, true] {
            let reads = writes.iter().filter(|write| (write.command.mode != Mode::Sets) == values);
            let keys: Vec<Key> = reads.flat_map(|write| write.keys()).map(top).collect();
            cx.keys.get(keys, values).await?;
        }
    }
    let mut replies = Vec::with_capacity(writes.len());
    for write in writes.iter() {
        replies.push(write.run(&cx).await);
    }
    Ok(Reply::Array(replies))
}
