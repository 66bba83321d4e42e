//! Clients who write the largest values, more of them at a time than there is memory or disk for.

use super::{Failure, TABLE};
use crate::harness::HarnessError;
use bytes::Bytes;
use std::time::Duration;
use tokio::time::Instant;
use undb_sdk::{Client, Options};
use undb_types::VALUE_BYTES_MAX;

const WRITERS: usize = 64;
/// A collapse begins after the first few writes, when their retries queue up: so each period is judged by itself.
const PERIOD: Duration = Duration::from_secs(10);
const PERIODS: usize = 3;
/// In a period: what the SDK has under way to one store at a time, or 6.4 MiB a second.
const WRITTEN_MIN: usize = 4;

/// All of them write until the time is over. Most writes may be refused, but some get through all the time, and so does
/// the next one afterwards.
pub async fn come(options: &Options) -> Result<String, Failure> {
    let client = Client::connect(options.clone()).await.map_err(HarnessError::client("connecting"))?;
    let table = client.table(TABLE).await.map_err(HarnessError::client("opening the table"))?;
    let value = Bytes::from(vec![0; VALUE_BYTES_MAX]);
    let began = Instant::now();
    let period = || (began.elapsed().as_secs() / PERIOD.as_secs()) as usize;
    let writers = (0..WRITERS).map(|n| {
        let (table, value) = (&table, &value);
        async move {
            let mut acknowledged_in = Vec::new();
            while period() < PERIODS {
                let written = table.put(format!("largest {n}"), value.clone()).await;
                acknowledged_in.push(written.is_ok().then(period));
            }
            acknowledged_in
        }
    });
    let all = futures::future::join_all(writers).await.concat();
    let count = |wanted| all.iter().filter(|period| **period == wanted).count();
    let (written, refused): ([usize; PERIODS], _) = (std::array::from_fn(|n| count(Some(n))), count(None));
    let found = format!(
        "{WRITERS} writers of 16 MiB: {written:?} writes acknowledged in {PERIOD:?} each, {refused} not"
    );
    if written.iter().any(|written| *written < WRITTEN_MIN) {
        return Err(Failure::Found(format!("{found}; it must be {WRITTEN_MIN} each time")));
    }
    match table.put("largest 0", value).await {
        Ok(_) => Ok(found),
        Err(error) => Err(Failure::Found(format!("{found}; nor was one write afterwards: {error}"))),
    }
}
