//! Checks the order of pipelines: a reader that sees one write of a pipeline must see the earlier ones too.
//!
//! Each round writes new keys in one order, while another connection reads them in the opposite order.

use crate::harness::{HarnessError, PATIENCE, Result, ensure};
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::{AsyncConnectionConfig, Value};
use std::cell::Cell;

/// Writes of the key `_`, each with the read that sees it. Some rounds mix them.
const FORMS: [(&str, &str); 4] =
    [("SET _ 1", "GET _"), ("INCR _", "GET _"), ("HSET _ f 1", "HGET _ f"), ("RPUSH _ 1", "LINDEX _ 0")];
/// Short pipelines run one shard after the other, and longer ones as a transaction.
const LENS: [usize; 3] = [2, 3, 12];

/// A connection whose replies are kept apart, also if some are errors.
pub struct Pipelines(MultiplexedConnection);

impl Pipelines {
    /// Connects to a proxy that already serves the table.
    pub async fn connect(address: &str, table: &str) -> Result<Self> {
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(PATIENCE))
            .set_response_timeout(Some(PATIENCE));
        let client = redis::Client::open(format!("redis://{address}")).map_err(failed)?;
        let pipelines =
            Self(client.get_multiplexed_async_connection_with_config(&config).await.map_err(failed)?);
        let replies = pipelines.send(&[format!("SELECT {table}")]).await?;
        ensure!(replies == [Value::Okay], "SELECT {table} has replied {replies:?}");
        Ok(pipelines)
    }

    /// Sends the commands in one write, and returns their replies.
    pub async fn send(&self, lines: &[String]) -> Result<Vec<Value>> {
        let mut pipeline = redis::pipe();
        for line in lines {
            pipeline.add_command(redis::Cmd::new()).arg(line.split(' ').collect::<Vec<_>>());
        }
        self.0.clone().req_packed_commands(&pipeline, 0, lines.len()).await.map_err(failed)
    }
}

fn failed(error: redis::RedisError) -> HarnessError {
    HarnessError::Other(format!("a pipeline has failed: {error}"))
}

/// Returns true if a command has failed.
pub fn is_error(reply: &Value) -> bool {
    matches!(reply, Value::ServerError(_))
}

/// Runs a round, and returns how many reads have met its writes in flight. A command that fails proves nothing.
pub async fn check_round(writer: &Pipelines, reader: &Pipelines, round: usize) -> Result<usize> {
    let (len, kind) = (LENS[round % LENS.len()], round % (FORMS.len() + 1));
    let lines = |form: fn((&'static str, &'static str)) -> &'static str| -> Vec<String> {
        let line = |nth: usize| {
            let pair = FORMS.get(kind).unwrap_or(&FORMS[nth % FORMS.len()]);
            form(*pair).replace('_', &format!("order:{round}:{nth}"))
        };
        (0..len).map(line).collect()
    };
    let (writes, mut reads, is_written) = (lines(|pair| pair.0), lines(|pair| pair.1), Cell::new(false));
    reads.reverse();
    let write = async { writer.send(&writes).await.inspect(|_| is_written.set(true)) };
    let read = async {
        let mut seen = Vec::new();
        loop {
            let is_last = is_written.get();
            seen.push((is_last, reader.send(&reads).await?));
            if is_last {
                return Ok(seen);
            }
        }
    };
    let (written, seen) = tokio::try_join!(write, read)?;
    for (is_last, replies) in &seen {
        let mut is_due = *is_last;
        for (reply, write) in replies.iter().zip(written.iter().rev()).filter(|(reply, _)| !is_error(reply)) {
            ensure!(
                *reply != Value::Nil || !is_due || is_error(write),
                "{writes:?} has replied {written:?}, but {reads:?} has replied {replies:?}"
            );
            is_due |= *reply != Value::Nil;
        }
    }
    Ok(seen.len() - 1)
}
