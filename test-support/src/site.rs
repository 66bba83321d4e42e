//! Operates one site of a link as an administrator does: with the CLI and the admin API.

use crate::{HarnessError, Poll, Ran, RedisClient, Result, apply, binary, command_for, ensure};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use undb_sdk::{Admin, Options};

const INTERVAL: Duration = Duration::from_millis(250);

/// A client of a cluster without tokens and TLS. It does not own the cluster's processes.
pub struct Site {
    pub name: &'static str,
    pub api: String,
    pub admin: Admin,
    /// The `undb` that runs the commands.
    pub program: PathBuf,
    resp: String,
    dir: PathBuf,
}

impl Site {
    /// Commands run in `dir`, so sites that share a directory can exchange files by their names.
    pub fn new(name: &'static str, api: &str, resp: &str, dir: &Path) -> Result<Self> {
        let admin =
            Admin::new(&Options::new([api])).map_err(HarnessError::client("reaching the admin API"))?;
        Ok(Self { name, api: api.into(), admin, program: binary()?, resp: resp.into(), dir: dir.into() })
    }

    /// Runs `undb` with arguments that are separated by spaces.
    pub async fn run(&self, line: &str) -> Result<Ran> {
        let program = std::path::absolute(&self.program).map_err(HarnessError::io("finding undb"))?;
        let mut command = tokio::process::Command::from(command_for(&program));
        command.args(line.split_whitespace()).env("UNDB_ENDPOINT", &self.api).current_dir(&self.dir);
        // The default is too short for a busy machine. Some other commands have no such flag.
        if line.starts_with("link ") || line.starts_with("kv ") {
            command.args(["--timeout", &crate::PATIENCE.as_secs().to_string()]);
        }
        let output = command.stdin(std::process::Stdio::null()).kill_on_drop(true).output().await;
        Ok(output.map_err(HarnessError::io("running undb"))?.into())
    }

    /// Runs a command that must succeed, and returns its output.
    pub async fn good(&self, line: &str) -> Result<String> {
        let ran = self.run(line).await?;
        ensure!(ran.code == 0, "`undb {line}` at {} failed with {ran}", self.name);
        Ok(ran.text())
    }

    /// Repeats a command until it succeeds, and returns its output.
    pub async fn repeat(&self, line: &str) -> Result<String> {
        Ok(Poll::new("a command to succeed").every(4 * INTERVAL).run(async || self.good(line).await).await?)
    }

    /// Runs a command that must fail with `words` in its output.
    pub async fn refuses(&self, line: &str, words: &str) -> Result<Ran> {
        let ran = self.run(line).await?;
        ensure!(
            ran.code > 0 && ran.says(words),
            "`undb {line}` at {} must fail with {words:?}; {ran}",
            self.name
        );
        Ok(ran)
    }

    pub async fn redis(&self, table: &str) -> Result<RedisClient> {
        RedisClient::connect(&self.resp, table).await
    }

    pub async fn apply(&self, kind: &str, name: &str, spec: Value) -> Result<()> {
        let object =
            json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec});
        apply(&Options::new([&self.api]), &object.to_string()).await
    }

    /// Returns the objects of a kind, or the one with this name if `name` is not empty.
    pub async fn objects(&self, kind: &str, name: &str) -> Result<Vec<Value>> {
        let found =
            self.admin.get(kind, name, "").await.map_err(HarnessError::client(format!("getting {kind}")))?;
        found.iter().map(|text| parse(text)).collect()
    }

    /// Waits until the status of an object satisfies `holds`, and returns the object.
    async fn await_status(
        &self,
        kind: &str,
        name: &str,
        what: &str,
        holds: impl Fn(&Value) -> bool,
    ) -> Result<Value> {
        let poll = Poll::new(format!("{what} of {kind}/{name} at {}", self.name)).every(INTERVAL);
        loop {
            match self.objects(kind, name).await.map(|mut found| found.pop().unwrap_or_default()) {
                Ok(object) if holds(&object["status"]) => return Ok(object),
                Ok(object) => poll.pause(&object["status"]).await?,
                Err(error) => poll.pause(error).await?,
            }
        }
    }

    /// Applies a Table, and waits until it is ready. It writes nothing, because a tombstone would prevent a link.
    pub async fn table(&self, name: &str, spec: Value) -> Result<()> {
        self.apply("Table", name, spec).await?;
        self.await_status("tables", name, "the shards", |status| status["ready"] == true).await.map(drop)
    }

    /// Waits until the status of a TableLink satisfies `holds`, and returns the TableLink.
    pub async fn await_link(&self, table: &str, what: &str, holds: impl Fn(&Value) -> bool) -> Result<Value> {
        self.await_status("links", table, what, holds).await
    }

    /// Returns the TableLink of a table.
    pub async fn link(&self, table: &str) -> Result<Value> {
        self.await_link(table, "the status", Value::is_object).await
    }

    pub async fn await_phase(&self, table: &str, phase: &str) -> Result<()> {
        self.await_link(table, &format!("the phase {phase}"), |status| status["phase"] == phase)
            .await
            .map(drop)
    }

    /// Makes an active link of three sites, with this one as the primary, and waits until it replicates.
    pub async fn link_active(&self, table: &str, second: &Site, third: &Site) -> Result<()> {
        self.repeat(&format!("link add {table} --to {} --active --wait 120", second.api)).await?;
        for site in [second, self] {
            // The first of these commands ends before every site has confirmed the new spec.
            site.run(&format!(
                "link add {table} --to {} --to-site {} --active --wait 1",
                third.api, third.name
            ))
            .await?;
        }
        for site in [self, second, third] {
            site.await_phase(table, "Replicating").await?;
        }
        Ok(())
    }

    /// Waits until the site reports that it has every write that the other site has acknowledged so far.
    pub async fn catch_up(&self, table: &str) -> Result<()> {
        let now_ms = undb_runtime::Clock::real().now_ms();
        let has_passed = |status: &Value| status["peers"][0]["watermarkMs"].as_u64() > Some(now_ms);
        self.await_link(table, "the watermark", has_passed).await.map(drop)
    }

    /// Catches up, and then stops receiving. Tests use this in place of replication lag.
    pub async fn pause(&self, table: &str) -> Result<()> {
        self.catch_up(table).await?;
        self.good(&format!("link pause {table}")).await?;
        self.await_phase(table, "Paused").await
    }

    /// Resumes a paused link, and limits it to `rate` bytes per second.
    pub async fn resume_at(&self, table: &str, rate: &str) -> Result<()> {
        let mut spec = self.link(table).await?["spec"].take();
        (spec["paused"], spec["bytesPerSecond"]) = (false.into(), rate.into());
        self.apply("TableLink", table, spec).await
    }

    /// Waits until the cluster is unhealthy, and one of its problems names the link of this table.
    pub async fn await_problem(&self, table: &str) -> Result<()> {
        let poll = Poll::new(format!("{} to report the link {table}", self.name)).within(2 * crate::PATIENCE);
        let is_reported = async || {
            let status = self.admin.status().await.map_err(|error| error.to_string())?;
            let is_named =
                status.problems.iter().any(|problem| problem.contains("link") && problem.contains(table));
            if is_named && !status.healthy { Ok(()) } else { Err(format!("{:?}", status.problems)) }
        };
        Ok(poll.every(INTERVAL).run(is_reported).await?)
    }

    /// Repairs a table from another site, and saves to `TABLE.jsonl`. Returns the keys that are marked as lost writes.
    pub async fn repair(&self, table: &str, from: &Site) -> Result<BTreeSet<String>> {
        self.good(&format!("link repair {table} --from {} --save {table}.jsonl", from.name)).await?;
        let lost = self.saved(table)?.into_iter().filter(|line| line["written_here"] == true);
        Ok(lost.map(|line| line["key"].as_str().map_or_else(|| line.to_string(), String::from)).collect())
    }

    /// Returns the lines that `repair` has saved.
    pub fn saved(&self, table: &str) -> Result<Vec<Value>> {
        let text = std::fs::read_to_string(self.dir.join(format!("{table}.jsonl")));
        text.map_err(HarnessError::io("reading the saved records"))?.lines().map(parse).collect()
    }

    /// Returns every record that is stored at this site, formatted as text.
    pub async fn records(&self, table: &str) -> Result<BTreeSet<String>> {
        let failed = || HarnessError::client(format!("scanning table {table} at {}", self.name));
        let client =
            undb_sdk::Client::connect(Options::new([&self.api]).with_raw_records()).await.map_err(failed())?;
        let table = client.table(table).await.map_err(failed())?.at_this_site();
        let (mut scan, mut records) =
            (table.scan(undb_sdk::ScanOptions::all()).map_err(failed())?, BTreeSet::new());
        while let Some(record) = scan.next().await.map_err(failed())? {
            records.insert(format!("{record:?}"));
        }
        Ok(records)
    }

    /// Waits until this site replicates and has caught up. It must then have the same records as the other site, and
    /// `link verify` must agree.
    pub async fn expect_copy_of(&self, table: &str, other: &Site) -> Result<()> {
        self.await_phase(table, "Replicating").await?;
        self.catch_up(table).await?;
        let (here, there) = (self.records(table).await?, other.records(table).await?);
        if let Some(record) = here.symmetric_difference(&there).next() {
            let counts =
                format!("{} records at {} and {} at {}", here.len(), self.name, there.len(), other.name);
            return Err(HarnessError::Other(format!("{table} has {counts}; only one has {record:.300}")));
        }
        self.good(&format!("link verify {table}")).await.map(drop)
    }
}

fn parse(text: &str) -> Result<Value> {
    serde_json::from_str(text).map_err(|error| HarnessError::Other(format!("{error}: {text:.300}")))
}
