//! Writes consecutive plain SETs and MSETs at one moment. The write reads nothing, so it cannot lose a conflict.

use super::{Call, RUNS_MAX, troubles};
use crate::Failure;
use crate::command::model::put_text;
use crate::command::set::plain_put;
use crate::command::{Command, Context, Job};
use crate::resp::Reply;
use bytes::Bytes;
use std::sync::Arc;
use undb_sdk::{Expiry, Key, Mutation};

/// A transaction with this many puts gains little from sharing its commit with other connections.
const SHARED_LEN_MAX: usize = 256;

/// Returns true for a valid command that only overwrites its keys.
pub(super) fn is_plain(command: &Command, args: &[Bytes], now_ms: u64) -> bool {
    match command.name {
        "set" if args.len() == 3 => true,
        "mset" => args.len() % 2 == 1,
        name => plain_put(name, args, now_ms).is_some(),
    }
}

fn add_puts(call: &Call, now_ms: u64, puts: &mut Vec<Mutation>) {
    let Call::Command(command, args) = call else { return };
    match command.name {
        "mset" => puts.extend(
            args[1..]
                .as_chunks::<2>()
                .0
                .iter()
                .map(|pair| put_text(&pair[0], pair[1].clone(), Expiry::Never)),
        ),
        name => puts.extend(plain_put(name, args, now_ms)),
    }
}

/// Runs the first commands, and returns their replies.
pub(super) async fn write(cx: &Context, calls: &[&Arc<Call>]) -> Result<Vec<Reply>, Failure> {
    let (mut puts, now_ms) = (Vec::with_capacity(calls.len()), cx.now_ms());
    calls.iter().for_each(|call| add_puts(call, now_ms, &mut puts));
    let shards = cx.keys.shards(&puts.iter().map(Mutation::key).cloned().collect::<Vec<Key>>());
    let runs: Vec<usize> = shards.chunk_by(usize::eq).map(<[usize]>::len).take(RUNS_MAX + 1).collect();
    let is_one_for_each = puts.len() == calls.len();
    let len = if is_one_for_each && runs.len() <= RUNS_MAX { runs[0] } else { calls.len() };
    if is_one_for_each {
        puts.truncate(len);
    }
    // A job would move the puts to the primary site of an active-active table.
    if puts.len() <= runs[0] || puts.len() > SHARED_LEN_MAX || cx.keys.at_primary().is_some() {
        cx.put_in_order(puts).await?;
    } else {
        Job::put_across_shards(cx.clone(), puts).await?;
    }
    troubles::note_success(cx);
    Ok(vec![Reply::OK; len])
}
