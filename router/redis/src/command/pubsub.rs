//! PUBLISH, SPUBLISH and PUBSUB. The session runs the other commands that are listed here, because they concern the
//! connection or the proxy.

use super::args::is;
use super::glob::Glob;
use super::{Command, Context, Outcome};
use super::{help_reply, unknown_subcommand};
use crate::Failure;
use crate::bus::{TopicKind, topic};
use crate::resp::Reply;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use undb_access::Verb;

/// How many channels of one PUBSUB NUMSUB are counted at a time.
const COUNTS_AT_ONCE: usize = 64;

pub fn commands() -> Vec<Command> {
    super::table::command_list! {
        "publish" 3 (0,0,0) Writes publish; "spublish" 3 (0,0,0) Writes spublish;
        "pubsub" -2 (0,0,0) Reads pubsub;
        "subscribe" -2 (0,0,0) Reads; "psubscribe" -2 (0,0,0) Reads; "ssubscribe" -2 (0,0,0) Reads;
        "unsubscribe" -1 (0,0,0) Reads; "punsubscribe" -1 (0,0,0) Reads; "sunsubscribe" -1 (0,0,0) Reads;

        "cluster" -2 (0,0,0) Reads; "slowlog" -2 (0,0,0) Reads; "latency" -2 (0,0,0) Reads;
        "wait" 3 (0,0,0) Reads; "role" 1 (0,0,0) Reads; "lastsave" 1 (0,0,0) Reads;
    }
}

/// PUBLISH channel message
async fn publish(cx: Context, args: Vec<Bytes>) -> Outcome {
    publish_to(TopicKind::Channel, cx, args).await
}

/// SPUBLISH channel message
async fn spublish(cx: Context, args: Vec<Bytes>) -> Outcome {
    publish_to(TopicKind::ShardChannel, cx, args).await
}

async fn publish_to(kind: TopicKind, cx: Context, args: Vec<Bytes>) -> Outcome {
    let channel = topic(kind, &args[1]);
    // A transaction publishes after its commit, when it is too late to refuse the command.
    cx.bus.check_message(&channel, &args[2]).await?;
    Ok(Reply::Int(cx.publish(channel, args[2].clone()).await? as i64))
}

/// PUBSUB CHANNELS | SHARDCHANNELS [pattern], NUMSUB | SHARDNUMSUB [channel ...], NUMPAT, HELP
async fn pubsub(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (word, rest) = (&args[1], &args[2..]);
    let is_sharded = is(word, "SHARDCHANNELS") || is(word, "SHARDNUMSUB");
    let kind = if is_sharded { TopicKind::ShardChannel } else { TopicKind::Channel };
    if (is(word, "CHANNELS") || is(word, "SHARDCHANNELS")) && rest.len() <= 1 {
        let pattern = rest.first().map_or(&b"*"[..], |pattern| &pattern[..]);
        Glob::new(pattern)?;
        Ok(Reply::Array(cx.bus.channels(topic(kind, pattern)).await?.into_iter().map(Reply::Bulk).collect()))
    } else if is(word, "NUMSUB") || is(word, "SHARDNUMSUB") {
        count_subscribers(&cx, kind, rest.to_vec()).await
    } else if is(word, "NUMPAT") && rest.is_empty() {
        Ok(Reply::Int(cx.bus.patterns().await? as i64))
    } else if is(word, "HELP") {
        let forms = [
            "CHANNELS [pattern]",
            "NUMPAT",
            "NUMSUB [channel ...]",
            "SHARDCHANNELS [pattern]",
            "SHARDNUMSUB [channel ...]",
        ];
        Ok(help_reply("PUBSUB", &forms))
    } else {
        Ok(unknown_subcommand("PUBSUB", word))
    }
}

async fn count_subscribers(cx: &Context, kind: TopicKind, names: Vec<Bytes>) -> Outcome {
    cx.bus.check_channels(Verb::Read, &names).await?;
    let bus = cx.bus.clone();
    let count = move |name: Bytes| {
        let bus = bus.clone();
        async move {
            let count = bus.subscribers(topic(kind, &name)).await?;
            Ok::<_, Failure>(vec![Reply::Bulk(name), Reply::Int(count as i64)])
        }
    };
    Ok(Reply::Array(stream::iter(names).map(count).buffered(COUNTS_AT_ONCE).try_concat().await?))
}
