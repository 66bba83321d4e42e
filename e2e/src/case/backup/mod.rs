//! Backups under load, to a directory and to S3; increments, of which one is killed and meets a split and the death of a store;
//! the full ones pruned; both increments restored into an empty cluster with other numbers of shards, and every key compared.

mod records;
mod tool;

use super::{Failure, Run, say};
use crate::harness::{Cluster, Dev, HarnessError, Shape, hash_table};
use records::{Records, VALUE_BYTES};
use serde_json::Value;
use std::time::{Duration, Instant};
use tool::{S3, Tool};
use undb_sdk::{Client, Options, Table};

const CASE: &str = "backup";
const TABLE: &str = "orders";
const SHARDS: u32 = 8;
/// For each second that the case is given; below ten of them an eighth of it.
const BYTES_PER_SECOND: u64 = 34_000_000;
/// At the rate of a run that is to be killed, all would take so long.
const SLOW_SECONDS: u64 = 20;
const PATIENCE: Duration = Duration::from_secs(120);

/// Runs the case.
pub async fn run(run: Run) -> Result<String, Failure> {
    let seconds = run.duration.as_secs();
    let bytes = seconds * BYTES_PER_SECOND / if seconds < 10 { 8 } else { 1 };
    let records = Records::new((bytes / VALUE_BYTES as u64) as u32, run.seed);
    let dir = tempfile::Builder::new().prefix("undb-e2e-backup-").tempdir();
    let dir = dir.map_err(HarnessError::io("making a directory"))?;
    let directory = dir.path().join("backups").display().to_string();
    let case = Case { tool: Tool::start(dir.path()).await?, records, directory, bytes };
    let mut cluster =
        Cluster::start(Shape { members: 1, stores: 3, tokens: None, descriptors: None }).await?;
    let taken = Box::pin(case.under_load(&mut cluster)).await;
    // From here on the backups are all that is left.
    let [full, full_s3, increment, increment_s3] = cluster.end(CASE, taken)?;
    for (place, kept) in [(case.directory.as_str(), &increment), (S3, &increment_s3)] {
        case.tool.run(&["backup", "prune", place, "--keep-last", "1"]).await?;
        if case.listed(place).await?.len() != 1 || kept.written_bytes > bytes / 5 {
            return Err(Failure::Found(format!(
                "{place}: not one backup is left, or it is no increment: {kept:?}"
            )));
        }
        say(CASE, case.tool.run(&["backup", "verify", place]).await?.trim());
    }
    let (keys, restore_mb_per_s) = Box::pin(case.restore(&increment, &increment_s3)).await?;
    Ok(format!(
        "{} MB under load: {:.1} MB/s to a directory, {:.1} to S3; an increment wrote {:.1} % at {:.1} MB/s; restored from \
         {SHARDS} shards into 5 at {restore_mb_per_s:.1} MB/s; {keys} keys are equal",
        bytes / 1_000_000,
        full.mb_per_s,
        full_s3.mb_per_s,
        increment_s3.written_bytes as f64 * 100.0 / bytes as f64,
        increment_s3.mb_per_s,
    ))
}

struct Case {
    tool: Tool,
    records: Records,
    directory: String,
    bytes: u64,
}

/// A backup that is whole.
#[derive(Debug)]
struct Taken {
    id: String,
    written_bytes: u64,
    mb_per_s: f64,
    /// Those of the load before it began, and when it had ended.
    writes: (u32, u32),
}

impl Case {
    async fn under_load(&self, cluster: &mut Cluster) -> Result<[Taken; 4], Failure> {
        let options = Options::new([cluster.endpoint()]);
        let table = hash_table(&options, TABLE, SHARDS).await?;
        self.records.fill(&table).await?;
        say(CASE, format_args!("{} records of {VALUE_BYTES} bytes are written", self.records.count));
        tokio::select! {
            failure = self.records.load(&table) => Err(failure),
            taken = self.take_all(cluster, &table) => taken,
        }
    }

    async fn take_all(&self, cluster: &mut Cluster, table: &Table) -> Result<[Taken; 4], Failure> {
        let endpoint = cluster.endpoint().to_owned();
        let anew = ["--table", TABLE, "--endpoint", &endpoint];
        let full = self.take(&self.directory, &anew, self.records.acknowledged()).await?;
        let full_s3 = self.take(S3, &anew, self.records.acknowledged()).await?;
        // Else a fast machine might have nothing for the increments.
        while self.records.acknowledged() < full_s3.writes.1 + 20 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let increment_s3 = self.take(S3, &anew, self.records.acknowledged()).await?;

        let (before, rate) = (self.records.acknowledged(), self.slow_rate());
        let slow = ["backup", "create", &self.directory, "--parallel", "1", "--rate", &rate];
        self.tool.cut_off(&[&slow[..], &anew[..]].concat()).await?;
        let cut_off = self.listed(&self.directory).await?.pop().unwrap_or_default();
        let id = cut_off["id"].as_str().unwrap_or_default();
        if cut_off["state"] != "unfinished"
            || self.tool.run(&["backup", "verify", &self.directory, id]).await.is_ok()
        {
            return Err(Failure::Found(format!("a backup that was killed is not refused: {cut_off}")));
        }
        self.split_last(&endpoint, table).await?;
        // Slow enough to be under way when the store dies.
        let rate = (3 * self.bytes / SLOW_SECONDS).to_string();
        let resume = ["--resume", id, "--rate", &rate, "--endpoint", &endpoint];
        let sent = exported(cluster).await;
        let (increment, ()) =
            tokio::try_join!(self.take(&self.directory, &resume, before), kill_a_store(cluster, &sent))?;
        Ok([full, full_s3, increment, increment_s3])
    }

    async fn take(&self, place: &str, flags: &[&str], writes_before: u32) -> Result<Taken, Failure> {
        let began = Instant::now();
        let said = self.tool.run(&[&["backup", "create", place], flags].concat()).await?;
        let (mb_per_s, writes) = (self.mb_per_s(began), (writes_before, self.records.acknowledged()));
        say(CASE, format_args!("{place}: {}; {} writes meanwhile", said.trim(), writes.1 - writes.0));
        let newest = self.listed(place).await?.pop().unwrap_or_default();
        match (newest["id"].as_str(), newest["writtenBytes"].as_u64()) {
            (Some(id), Some(written_bytes)) => Ok(Taken { id: id.into(), written_bytes, mb_per_s, writes }),
            _ => Err(Failure::Found(format!("{place} does not list it as whole: {newest}"))),
        }
    }

    async fn split_last(&self, endpoint: &str, table: &Table) -> Result<(), Failure> {
        let shards = self
            .tool
            .run(&["get", "shards", "--table", table.name(), "-o", "json", "--endpoint", endpoint])
            .await?;
        let shards: Value = serde_json::from_str(&shards).unwrap_or_default();
        let last = shards["items"][SHARDS as usize - 1]["metadata"]["name"].as_str().unwrap_or_default();
        let began = Instant::now();
        while let Err(failure) = self.tool.run(&["split", "shard", last, "--endpoint", endpoint]).await {
            if began.elapsed() > PATIENCE {
                return Err(failure);
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        say(CASE, format_args!("a backup was killed, and shard {last} split before it goes on"));
        Ok(())
    }

    /// Gives the keys and the speed of the one from S3.
    async fn restore(&self, of_directory: &Taken, of_s3: &Taken) -> Result<(u32, f64), Failure> {
        let dev = Dev::start().await?;
        let began = Instant::now();
        let said =
            self.tool.run(&["restore", S3, &of_s3.id, "--shards", "5", "--endpoint", dev.endpoint()]).await?;
        let mb_per_s = self.mb_per_s(began);
        say(CASE, said.lines().next().unwrap_or_default());
        let keys = self.compare(&dev, (TABLE, 5), of_s3).await?;

        let restore = [
            "restore",
            &self.directory,
            &of_directory.id,
            "--as",
            "again",
            "--shards",
            "11",
            "--endpoint",
            dev.endpoint(),
        ];
        let rate = self.slow_rate();
        self.tool
            .cut_off(&[&restore[..], &["--no-verify", "--parallel", "1", "--rate", &rate]].concat())
            .await?;
        if self.tool.run(&restore).await.is_ok() {
            return Err(Failure::Found("a table with records was restored into".into()));
        }
        let said = self.tool.run(&[&restore[..], &["--resume"]].concat()).await?;
        say(CASE, format_args!("killed and resumed: {}", said.lines().next().unwrap_or_default()));
        self.compare(&dev, ("again", 11), of_directory).await?;
        Ok((keys, mb_per_s))
    }

    async fn compare(&self, dev: &Dev, (name, shards): (&str, usize), taken: &Taken) -> Result<u32, Failure> {
        let client = Client::connect(Options::new([dev.endpoint()]))
            .await
            .map_err(HarnessError::client("connecting"))?;
        let table = client.table(name).await.map_err(HarnessError::client("opening the table"))?;
        if table.shard_count() != shards {
            return Err(Failure::Found(format!(
                "table {name} has {} shards, not {shards}",
                table.shard_count()
            )));
        }
        self.records.compare(&table, taken.writes).await
    }

    async fn listed(&self, place: &str) -> Result<Vec<Value>, Failure> {
        let lines = self.tool.run(&["backup", "list", place, "--json"]).await?;
        Ok(lines.lines().map(|line| serde_json::from_str(line).unwrap_or_default()).collect())
    }

    fn slow_rate(&self) -> String {
        (self.bytes / SLOW_SECONDS).to_string()
    }

    fn mb_per_s(&self, began: Instant) -> f64 {
        self.bytes as f64 / 1e6 / began.elapsed().as_secs_f64()
    }
}

/// Bytes that each process has sent to backups.
async fn exported(cluster: &mut Cluster) -> Vec<Option<u64>> {
    let counters =
        cluster.processes().iter().map(|process| process.counter("undb_store_exported_bytes_total"));
    futures::future::join_all(counters).await
}

/// The first that sends more than `before`; and starts it again.
async fn kill_a_store(cluster: &mut Cluster, before: &[Option<u64>]) -> Result<(), Failure> {
    let began = Instant::now();
    let at = loop {
        match exported(cluster).await.iter().zip(before).position(|(now, before)| now > before) {
            Some(at) => break at,
            None if began.elapsed() > 5 * PATIENCE => {
                return Err(Failure::Found("no store sends anything".into()));
            }
            None => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    };
    cluster.processes()[at].kill();
    say(CASE, "a store was killed while it sent a shard");
    Ok(cluster.wait_ready().await?)
}
