//! What the consumers of queues and streams see when the producer uses another proxy.

use super::stage::{Stage, exec};
use crate::harness::{HarnessError, Poll, RedisClient, Result, ensure};
use redis::Value;
use std::collections::HashMap;
use std::time::Duration;

/// A proxy counts a client as blocked before it has looked at the keys. A check is right either way, but tests more if the look is over.
const SETTLE: Duration = Duration::from_millis(100);

/// Waits until the proxy of `observer` has this many blocked clients.
async fn await_blocked(observer: &RedisClient, count: usize) -> Result<()> {
    let (poll, expected) =
        (Poll::new(format!("{count} blocked clients")), format!("blocked_clients:{count}"));
    loop {
        let info: String = observer.query("INFO clients").await?;
        if info.lines().any(|line| line == expected) {
            tokio::time::sleep(SETTLE).await;
            return Ok(());
        }
        poll.pause(info).await?;
    }
}

/// `BRPOP high low` must take from `high` while it has an element, even if another client has blocked on `high` first.
pub async fn priority(stage: &Stage<'_>) -> Result<String> {
    let clients = stage.clients(7).await?;
    let (observer, ahead, behind) = (&clients[2], &clients[4], &clients[6]);
    for (nth, producer) in clients[..2].iter().enumerate() {
        let (high, low) = (format!("{{priority-{nth}}}:high"), format!("{{priority-{nth}}}:low"));
        let pop_high = async { ahead.query::<(String, String)>(&format!("BRPOP {high} 30")).await };
        let pop_either = async {
            await_blocked(observer, 1).await?;
            behind.query::<(String, String)>(&format!("BRPOP {high} {low} 30")).await
        };
        let push = async {
            await_blocked(observer, 2).await?;
            exec::<()>(producer, &[&format!("LPUSH {high} first second"), &format!("LPUSH {low} third")])
                .await
        };
        let ((_, first), (_, second), ()) = tokio::try_join!(pop_high, pop_either, push)?;
        ensure!(first == "first" && second == "second", "the clients have got {first:?} and {second:?}");
    }
    Ok("both clients were served from the first list, with a producer at either proxy".into())
}

/// A blocked reader must get the last entry of a stream whose producer then gives it a TTL, as the manual advises. If the
/// producer deletes the stream instead, the reader may miss the entry, but must then get the next one.
pub async fn reader(stage: &Stage<'_>) -> Result<String> {
    const ROUNDS: usize = 4;
    /// The keys and entries in a reply of `XREAD`.
    type Entries = Vec<(String, Vec<(String, Vec<String>)>)>;
    let ((producer, reader), (_, observer)) = (stage.pair().await?, stage.pair().await?);
    let mut missed = 0;
    for (nth, deletes) in [false, true].repeat(ROUNDS).into_iter().enumerate() {
        let key = format!("events-{nth}");
        let read = format!("XREAD COUNT 1 BLOCK 30000 STREAMS {key} 0");
        let produce = async {
            await_blocked(&observer, 1).await?;
            producer.run(&format!("XADD {key} 1-0 event last")).await?;
            if deletes {
                producer.run(&format!("DEL {key}")).await?;
                producer.run(&format!("XADD {key} 2-0 event next")).await?;
            }
            producer.run(&format!("EXPIRE {key} 600")).await
        };
        let (streams, ()) = tokio::try_join!(reader.query::<Value>(&read), produce)?;
        let entries = redis::from_redis_value::<Entries>(streams.clone()).unwrap_or_default();
        let id = entries.first().and_then(|(_, entries)| entries.first()).map(|(id, _)| id.as_str());
        let has_missed = deletes && id == Some("2-0");
        ensure!(id == Some("1-0") || has_missed, "the reader of {key} has got {streams:?}");
        missed += usize::from(has_missed);
    }
    Ok(format!(
        "the reader has got every entry that stayed, and has missed {missed} of {ROUNDS} deleted entries"
    ))
}

/// A group that has read everything has no lag, also if a trim has removed entries that it had not read.
pub async fn stream_lag(stage: &Stage<'_>) -> Result<String> {
    let (producer, consumer) = stage.pair().await?;
    producer.run("XGROUP CREATE trimmed workers 0 MKSTREAM").await?;
    producer.grow("stream", "trimmed", 6, 10).await?;
    for (trim, count, expected) in [(6, 2, 4), (2, 1, 1), (2, 10, 0)] {
        producer.run(&format!("XTRIM trimmed MAXLEN {trim}")).await?;
        consumer.run(&format!("XREADGROUP GROUP workers worker COUNT {count} STREAMS trimmed >")).await?;
        let groups: Vec<HashMap<String, Value>> = producer.query("XINFO GROUPS trimmed").await?;
        let lag = groups.first().and_then(|group| group.get("lag"));
        let lag = lag.ok_or_else(|| HarnessError::Other(format!("XINFO GROUPS returns {groups:?}")))?;
        ensure!(*lag == Value::Int(expected), "the lag is {lag:?}, with {expected} entries left to read");
    }
    Ok("the lag is the number of entries that are left to read".into())
}
