//! The cost of a command must follow the size of its change. The stores' metrics say what it has cost.

use super::stage::{Meter, Stage, fields};
use crate::harness::{HarnessError, Poll, RedisClient, Result, ensure};
use futures::future::try_join_all;
use std::time::Duration;
use undb_sdk::Table;

const LOG_BYTES: &str = "undb_log_payload_bytes_total";
const LOG_ENTRIES: &str = "undb_log_entries_total";
const READ_COMPACTIONS: &str = "undb_store_read_compactions_total";
/// A store compacts a range once reads have skipped 4,096 deleted keys in it.
const DELETED: u64 = 5000;
const DELETED_AT_ONCE: u64 = 500;

/// Runs a write, and returns the bytes that it has added to the log. Fails if they exceed `bytes_max`.
async fn logged_bytes(stage: &Stage<'_>, client: &RedisClient, line: &str, bytes_max: u64) -> Result<u64> {
    let meter = stage.meter(LOG_BYTES).await?;
    client.run(line).await?;
    let bytes = meter.growth().await?;
    ensure!((1..=bytes_max).contains(&bytes), "{line} has logged {bytes} bytes; expected 1 to {bytes_max}");
    Ok(bytes)
}

pub async fn expire(stage: &Stage<'_>) -> Result<String> {
    const LEN: u64 = 10_000;
    const BYTES_MAX: u64 = 2048;
    let (first, second) = stage.pair().await?;
    first.run(&format!("HSET expiring{}", fields(0..LEN, 0))).await?;
    let mut most = 0;
    for (client, line) in
        [(&first, "EXPIRE expiring 1000"), (&second, "EXPIRE expiring 2000"), (&first, "PERSIST expiring")]
    {
        most = most.max(logged_bytes(stage, client, line, BYTES_MAX).await?);
    }
    let (ttl, len): (i64, u64) = (second.query("TTL expiring").await?, second.query("HLEN expiring").await?);
    ensure!((ttl, len) == (-1, LEN), "after PERSIST, the TTL is {ttl} and HLEN is {len}");
    Ok(format!("changing the TTL of {LEN} fields logs at most {most} bytes"))
}

pub async fn setbit(stage: &Stage<'_>) -> Result<String> {
    const BYTES: u64 = 4_000_000;
    const BYTES_MAX: u64 = BYTES / 64;
    let clients = stage.clients(2).await?;
    // One bitmap is empty, and the other has been written as a whole. The first SETBIT may change how a string is stored.
    clients[0].run(&format!("SET bitmap-dense {}", "@".repeat(BYTES as usize))).await?;
    let mut most = 0;
    for (key, bits_before) in [("bitmap-sparse", 0), ("bitmap-dense", BYTES)] {
        clients[0].run(&format!("SETBIT {key} {} 1", 8 * BYTES - 1)).await?;
        for nth in 0..4 {
            let line = format!("SETBIT {key} {} 1", 2 * BYTES * nth);
            most = most.max(logged_bytes(stage, &clients[nth as usize % 2], &line, BYTES_MAX).await?);
        }
        let bits: u64 = clients[0].query(&format!("BITCOUNT {key}")).await?;
        let len: u64 = clients[0].query(&format!("STRLEN {key}")).await?;
        ensure!((len, bits) == (BYTES, bits_before + 5), "{key} has {len} bytes with {bits} set bits");
    }
    Ok(format!("SETBIT in a string of {BYTES} bytes logs at most {most} bytes"))
}

/// Concurrent increments of one key must each return another sum, and must share log entries.
pub async fn sdk_increments(stage: &Stage<'_>) -> Result<String> {
    const CALLERS: usize = 64;
    const CALLS: usize = 20;
    let (tables, meter) = (stage.sdk_clients(4).await?, stage.meter(LOG_ENTRIES).await?);
    let count = async |table: &Table| {
        let mut sums = Vec::new();
        for _ in 0..CALLS {
            sums.push(table.increment("shared", 1).await.map_err(HarnessError::client("an increment"))?);
        }
        ensure!(sums.is_sorted(), "one caller has got the sums {sums:?}");
        Ok::<Vec<i64>, HarnessError>(sums)
    };
    let callers = (0..CALLERS).map(|nth| count(&tables[nth % tables.len()]));
    let mut sums = try_join_all(callers).await?.concat();
    let (entries, total) = (meter.growth().await?, sums.len() as u64);
    sums.sort_unstable();
    let wrong = sums.iter().zip(1_i64..).find(|(sum, expected)| *sum != expected);
    ensure!(wrong.is_none(), "the sorted sums are not consecutive; the sum and its position are {wrong:?}");
    let stored: u64 = stage.pair().await?.0.query("GET shared").await?;
    ensure!(stored == total, "the counter is {stored} after {total} increments");
    ensure!((1..=total / 4).contains(&entries), "{total} increments have taken {entries} log entries");
    Ok(format!("{total} increments have taken {entries} log entries"))
}

/// Repeats a read until the store has compacted the deleted keys that the read skips.
async fn read_until_compacted(compactions: &Meter<'_>, read: impl AsyncFn() -> Result<()>) -> Result<String> {
    let poll = Poll::new("a compaction of the deleted keys")
        .within(Duration::from_secs(30))
        .every(Duration::from_millis(200));
    while compactions.growth().await? == 0 {
        read().await?;
        poll.pause("there has been none").await?;
    }
    read().await?;
    Ok(format!("reads over {DELETED} deleted records have triggered a compaction"))
}

pub async fn deleted_keys(stage: &Stage<'_>) -> Result<String> {
    let ((writer, reader), compactions) = (stage.pair().await?, stage.meter(READ_COMPACTIONS).await?);
    writer.run("SET survivor 1").await?;
    for first in (0..DELETED).step_by(DELETED_AT_ONCE as usize) {
        let numbers = first..first + DELETED_AT_ONCE;
        writer.run(&format!("MSET{}", fields(numbers.clone(), 1))).await?;
        writer.run(&format!("DEL{}", names(numbers))).await?;
    }
    let read = async || -> Result<()> {
        let (_, keys): (String, Vec<String>) = reader.query("SCAN 0").await?;
        let size: u64 = reader.query("DBSIZE").await?;
        ensure!(keys == ["survivor"] && size == 1, "SCAN returns {keys:?}, and DBSIZE returns {size}");
        Ok(())
    };
    read_until_compacted(&compactions, read).await
}

/// Returns the names that [`fields`] gives these numbers, each after a space.
fn names(numbers: std::ops::Range<u64>) -> String {
    numbers.map(|number| format!(" {number:05}")).collect()
}
