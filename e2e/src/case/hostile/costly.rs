//! Questions of a few bytes that cost much. In the long form each is as large as one that once stopped a cluster; the
//! short form only keeps this code working.

use super::{Failure, LONG, Run, TABLE, TOKENS};
use crate::harness::HarnessError;
use futures::future::{join_all, try_join_all};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, copy, sink};
use tokio::net::TcpStream;
use tokio::time::timeout;
use undb_sdk::{Client, Options, ScanOptions, Table};
use undb_types::VALUE_BYTES_MAX;

const SMALL: Costly =
    Costly { key_bytes: 2_000, value_bytes: 1 << 20, gets: 4, scanners: 2, unread_for: Duration::ZERO };
const FULL: Costly = Costly {
    key_bytes: 60_000,
    value_bytes: VALUE_BYTES_MAX,
    gets: 255,
    scanners: 100,
    unread_for: Duration::from_secs(5),
};
const KEYS: usize = 4;
/// More than a small proxy has threads.
const MATCHERS: usize = 6;
/// A proxy refuses the first; the second is the longest that it matches.
const PATTERNS_BYTES: [usize; 2] = [30_000, 1_024];
/// With backtracking one pattern took 87 s.
const MATCHED_WITHIN: Duration = Duration::from_secs(20);
/// For 4 GiB.
const READ_WITHIN: Duration = Duration::from_secs(180);
const LARGEST: &str = "largest";

/// How much is asked for.
pub struct Costly {
    key_bytes: usize,
    value_bytes: usize,
    gets: usize,
    scanners: usize,
    unread_for: Duration,
}

impl Costly {
    /// Writes what will be asked for.
    pub async fn prepare(options: &Options, run: Run) -> Result<Self, Failure> {
        let costly = if run.duration < LONG { SMALL } else { FULL };
        let table = open(options).await?;
        let keys = (0..KEYS).map(|n| ("a".repeat(costly.key_bytes + n), 1));
        for (key, len) in keys.chain([(LARGEST.to_owned(), costly.value_bytes)]) {
            table.put(key, vec![0u8; len]).await.map_err(HarnessError::client("writing a large record"))?;
        }
        Ok(costly)
    }

    /// SCAN with patterns that fit the long keys everywhere, but for their last byte.
    pub async fn patterns(&self, resp: &str) -> Result<String, Failure> {
        let asking = PATTERNS_BYTES.repeat(MATCHERS).into_iter().map(|bytes| is_matched(resp, bytes));
        let answers = within(MATCHED_WITHIN, "SCAN with a long pattern", try_join_all(asking)).await?;
        let matched = answers.iter().filter(|matched| **matched).count();
        let found = format!(
            "{matched} scans over keys of {} bytes, {} refused",
            self.key_bytes,
            answers.len() - matched
        );
        if matched < MATCHERS { Err(Failure::Found(found)) } else { Ok(found) }
    }

    /// One pipeline that asks for the largest value again and again, and is read late.
    pub async fn gets(&self, resp: &str) -> Result<String, Failure> {
        let reading = async {
            let mut stream = logged_in(resp).await?;
            stream.write_all(format!("GET {LARGEST}\r\n").repeat(self.gets).as_bytes()).await?;
            tokio::time::sleep(self.unread_for).await;
            let mut values = 0;
            for _ in 0..self.gets {
                if line(&mut stream).await? == format!("${}", self.value_bytes) {
                    copy(&mut (&mut stream).take(self.value_bytes as u64 + 2), &mut sink()).await?;
                    values += 1;
                }
            }
            Ok(values)
        };
        let values = within(READ_WITHIN, "a pipeline of GETs", reading).await?;
        let found = format!(
            "{values} of {} values of {} MiB read in one pipeline",
            self.gets,
            self.value_bytes >> 20
        );
        // A store may be too busy for some.
        if values < self.gets / 2 { Err(Failure::Found(found)) } else { Ok(found) }
    }

    /// Scans of the whole table at the same time. Each has a client of its own, since a store bounds each connection.
    pub async fn scanners(&self, options: &Options) -> Result<String, Failure> {
        let mut tables = Vec::new();
        for _ in 0..self.scanners {
            tables.push(open(options).await?);
        }
        // All stay connected to the end: one that is done must cost its store nothing.
        let scans = tables.iter().map(|table| async move {
            let mut scan = table.scan(ScanOptions::all())?;
            while scan.next_page().await?.is_some() {}
            Ok::<_, undb_sdk::Error>(())
        });
        let whole = join_all(scans).await.into_iter().flatten().count();
        let found = format!("{whole} of {} came to the end of the table", self.scanners);
        // Being refused is an answer too, but not for all of them.
        if whole == 0 { Err(Failure::Found(found)) } else { Ok(found) }
    }
}

async fn open(options: &Options) -> Result<Table, HarnessError> {
    let client = Client::connect(options.clone()).await.map_err(HarnessError::client("connecting"))?;
    client.table(TABLE).await.map_err(HarnessError::client("opening the table"))
}

async fn within<T>(
    time: Duration,
    what: &str,
    run: impl Future<Output = io::Result<T>>,
) -> Result<T, Failure> {
    let ended = timeout(time, run).await.map_err(|_| Failure::Found(format!("{what} took over {time:?}")))?;
    ended.map_err(|error| Failure::Found(format!("{what}: {error}")))
}

/// Scans the whole table with a pattern of so many bytes. False: that was refused.
async fn is_matched(resp: &str, bytes: usize) -> io::Result<bool> {
    let (mut stream, mut cursor) = (logged_in(resp).await?, "0".to_owned());
    let pattern = format!("*{}b", "a".repeat(bytes - 2));
    loop {
        stream.write_all(format!("SCAN {cursor} MATCH {pattern} COUNT 1000\r\n").as_bytes()).await?;
        if line(&mut stream).await?.starts_with('-') {
            return Ok(false);
        }
        let _cursor_len = line(&mut stream).await?;
        cursor = line(&mut stream).await?;
        let _no_keys = line(&mut stream).await?;
        if cursor == "0" {
            return Ok(true);
        }
    }
}

async fn logged_in(resp: &str) -> io::Result<BufReader<TcpStream>> {
    let mut stream = BufReader::with_capacity(256 << 10, TcpStream::connect(resp).await?);
    stream.write_all(format!("AUTH {}\r\n", TOKENS.client).as_bytes()).await?;
    line(&mut stream).await?;
    Ok(stream)
}

async fn line(stream: &mut BufReader<TcpStream>) -> io::Result<String> {
    stream.lines().next_line().await?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}
