//! The cluster of the checks, its clients, and steady writers.

use crate::harness::{Cluster, HarnessError, Poll, Process, RedisClient, Result, wait_for_table};
use futures::future::try_join_all;
use redis::FromRedisValue;
use serde_json::Value;
use std::cell::Cell;
use std::time::Duration;
use undb_sdk::{Client, Options, Table};

const TABLE: &str = "default";
const SECOND_PROXY: &str = "proxy-2";
/// A process serves the same page of metrics for a second.
const METRICS_CACHED_FOR: Duration = Duration::from_millis(1100);

/// Three stores and two proxies, with a table of one shard.
pub struct Stage<'a> {
    pub table: Table,
    cluster: &'a mut Cluster,
    pub proxies: [String; 2],
}

impl<'a> Stage<'a> {
    pub async fn new(cluster: &'a mut Cluster) -> Result<Self> {
        let table = wait_for_table(&Options::new([cluster.endpoint()]), TABLE).await?;
        let first = cluster.resp().to_owned();
        let proxies = [first, cluster.add_proxy(SECOND_PROXY).await?];
        Ok(Self { table, cluster, proxies })
    }

    /// Opens connections that alternate between the proxies, beginning with the first.
    pub async fn clients(&self, count: usize) -> Result<Vec<RedisClient>> {
        try_join_all((0..count).map(|nth| RedisClient::connect(&self.proxies[nth % 2], TABLE))).await
    }

    /// Opens one connection to each proxy.
    pub async fn pair(&self) -> Result<(RedisClient, RedisClient)> {
        let first = RedisClient::connect(&self.proxies[0], TABLE).await?;
        Ok((first, RedisClient::connect(&self.proxies[1], TABLE).await?))
    }

    /// Connects a new client of the SDK.
    pub async fn client(&self) -> Result<Client> {
        Client::connect(Options::new([self.cluster.endpoint()]))
            .await
            .map_err(HarnessError::client("connecting"))
    }

    /// Opens the table through separate clients of the SDK.
    pub async fn sdk_clients(&self, count: usize) -> Result<Vec<Table>> {
        let mut tables = Vec::new();
        for _ in 0..count {
            let table = self.client().await?.table(TABLE).await;
            tables.push(table.map_err(HarnessError::client("opening the table"))?);
        }
        Ok(tables)
    }

    pub fn second_proxy(&mut self) -> Result<&mut Process> {
        self.cluster.process(SECOND_PROXY)
    }

    pub fn kill_a_store(&mut self) {
        let mut processes = self.cluster.processes().iter_mut();
        if let Some(store) = processes.find(|process| process.name.starts_with("store")) {
            store.kill();
        }
    }

    /// Fails if a process has exited without being killed.
    pub async fn restart_killed_processes(&mut self) -> Result<()> {
        self.cluster.processes().iter_mut().try_for_each(Process::check_running)?;
        self.cluster.wait_ready().await
    }

    /// Starts to watch a counter of the shard's leader. A follower's counters could still include earlier writes.
    pub async fn meter(&self, name: &'static str) -> Result<Meter<'_>> {
        let poll = Poll::new("a store to lead the shard");
        loop {
            for store in self.cluster.iter().filter(|process| process.name.starts_with("store")) {
                let page = store.page("/replicas").await.unwrap_or_default();
                let replicas: Vec<Value> = serde_json::from_str(&page).unwrap_or_default();
                if replicas.iter().any(|replica| replica["is_leader"] == true) {
                    let meter = Meter { store, name, start: 0 };
                    return Ok(Meter { start: meter.growth().await?, ..meter });
                }
            }
            poll.pause("none does").await?;
        }
    }
}

/// A counter of one store.
pub struct Meter<'a> {
    store: &'a Process,
    name: &'static str,
    start: u64,
}

impl Meter<'_> {
    /// Returns how much the counter has grown since the meter was started.
    pub async fn growth(&self) -> Result<u64> {
        tokio::time::sleep(METRICS_CACHED_FOR).await;
        let now = self.store.counter(self.name).await;
        Ok(now.ok_or_else(|| self.store.failed(&format!("does not report {}", self.name)))? - self.start)
    }
}

/// Runs commands between `MULTI` and `EXEC`, and returns their replies. Nothing else may use the connection meanwhile.
pub async fn exec<T: FromRedisValue>(client: &RedisClient, lines: &[&str]) -> Result<T> {
    client.run("MULTI").await?;
    for line in lines {
        client.run(line).await?;
    }
    client.query("EXEC").await
}

/// Returns an `EVAL` command. The script gets tabs for its spaces, so that it is one word.
pub fn eval(script: &str, key: &str) -> String {
    format!("EVAL {} 1 {key}", script.replace(' ', "\t"))
}

/// Returns the arguments of `HSET` for fields with these numbers, each after a space.
pub fn fields(numbers: std::ops::Range<u64>, value: u64) -> String {
    numbers.map(|number| format!(" {number:05} {value}")).collect()
}

/// Runs `work` while each of the writers repeats `write` without a pause. Every write gets another number, and must succeed.
/// Returns the result of `work`, and the number of writes.
pub async fn during_writes<W, T>(
    writers: &[W],
    write: impl AsyncFn(&W, u64) -> Result<()>,
    work: impl Future<Output = Result<T>>,
) -> Result<(T, u64)> {
    let (writes, is_over) = (Cell::new(0_u64), Cell::new(false));
    let repeat = async |writer: &W| {
        while !is_over.get() {
            write(writer, writes.replace(writes.get() + 1)).await?;
        }
        Ok::<(), HarnessError>(())
    };
    let work = async {
        let poll = Poll::new("the writers to start");
        while writes.get() < 3 * writers.len() as u64 {
            poll.pause(writes.get()).await?;
        }
        let result = work.await;
        is_over.set(true);
        result
    };
    let (_, result) = tokio::try_join!(try_join_all(writers.iter().map(repeat)), work)?;
    Ok((result, writes.get()))
}
