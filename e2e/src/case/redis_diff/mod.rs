//! Random commands, to redis-server and to the proxy of `undb dev`, the answers compared.
//!
//! Two workloads run at the same time, each with its own database and random numbers: strings, hashes and expiry here,
//! and all types in `collections`. A change to one workload therefore does not change what a seed means to the other.

mod collections;
mod compare;
mod resp;
mod script;
mod templates;

use super::{Failure, Run, say};
use crate::harness::{Dev, HarnessError, Process, Ready, unused_address, wait_for_table};
use compare::{difference, known};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use resp::{Connection, Reply};
use script::{Command, KEYS, shown};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const CASE: &str = "redis-diff";
const TABLES: [&str; 2] = ["default", "collections"];
const SHOWN_MAX: usize = 20;
const STATE_EVERY: usize = 400;
const REPORT_EVERY: Duration = Duration::from_secs(10);

/// Runs the case.
pub async fn run(run: Run) -> Result<String, Failure> {
    let Some(program) = find("redis-server") else {
        return Err(Failure::Missing(
            "redis-server is not in PATH: install it (Debian: apt-get install redis-server), then run this again"
                .into(),
        ));
    };
    let dev = Dev::start_with(&["--tables", &TABLES.join(",")]).await?;
    for table in TABLES {
        wait_for_table(&undb_sdk::Options::new([dev.endpoint()]), table).await?;
    }
    let address = unused_address()?;
    let port = address.rsplit(':').next().unwrap_or_default().to_string();
    let data = dev.dir().display().to_string();
    let args = ["--port", &port, "--save", "", "--appendonly", "no", "--dir", &data, "--bind", "127.0.0.1"];
    let args = args.into_iter().map(String::from).collect();
    let mut redis = Process::new("redis", &program, args, dev.dir(), Ready::Accepts(address.clone()));
    redis.start()?;
    redis.wait_ready().await?;
    crate_smoke(dev.resp()).await?;
    let mut first = Pair::open(&address, dev.resp(), "0").await?;
    let mut second = Pair::open(&address, dev.resp(), "1").await?;
    let found = tokio::try_join!(work(&mut first, run), collections::work(&mut second, run));
    let found = found.and_then(|(strings, collections)| report(strings, collections));
    if found.is_err() {
        drop(redis);
        say(CASE, format_args!("the log is kept in {}", dev.keep().display()));
    }
    found
}

fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|dir| dir.join(program)).find(|file| file.is_file())
}

/// The most used Rust client, as its users would use it.
async fn crate_smoke(address: &str) -> Result<(), Failure> {
    let wrong = |e: redis::RedisError| Failure::Found(format!("the redis crate failed: {e}"));
    let client = redis::Client::open(format!("redis://{address}/")).map_err(wrong)?;
    // The crate's default allows a reply half a second, which a busy machine can exceed.
    let patience = Some(crate::harness::PATIENCE);
    let config =
        redis::AsyncConnectionConfig::new().set_connection_timeout(patience).set_response_timeout(patience);
    let mut connection = client.get_multiplexed_async_connection_with_config(&config).await.map_err(wrong)?;
    let mut pipe = redis::pipe();
    pipe.cmd("SET").arg("crate").arg(b"\x00\xff".as_slice()).ignore();
    pipe.cmd("HSET").arg("crate:h").arg("f").arg(1).ignore();
    pipe.cmd("GET").arg("crate").cmd("HGET").arg("crate:h").arg("f");
    let (value, field): (Vec<u8>, i64) = pipe.query_async(&mut connection).await.map_err(wrong)?;
    if (value.as_slice(), field) != (b"\x00\xff".as_slice(), 1) {
        return Err(Failure::Found(format!("the redis crate read {value:?} and {field}")));
    }
    let mut delete = redis::cmd("DEL");
    let removed: i64 =
        delete.arg("crate").arg("crate:h").query_async(&mut connection).await.map_err(wrong)?;
    if removed != 2 {
        return Err(Failure::Found(format!("the redis crate removed {removed} of 2 keys")));
    }
    say(CASE, "the redis crate talks to the proxy");
    Ok(())
}

/// Both servers.
struct Pair {
    redis: Connection,
    undb: Connection,
}

impl Pair {
    async fn open(redis: &str, undb: &str, database: &str) -> Result<Pair, Failure> {
        let mut pair = Pair { redis: Connection::open(redis).await?, undb: Connection::open(undb).await? };
        match pair.send(&[script::words(["SELECT", database])]).await?.remove(0) {
            (Reply::Simple(_), Reply::Simple(_)) => Ok(pair),
            (redis, undb) => Err(Failure::Found(format!("SELECT {database} returned {redis} and {undb}"))),
        }
    }

    /// Sends a pipeline to both servers, and returns true if a reply differs. The items of EXEC are compared as the
    /// replies of the queued commands.
    async fn compare(&mut self, commands: &[Command], tally: &mut Tally) -> Result<bool, Failure> {
        let (mut differs, mut queued) = (false, Vec::new());
        tally.sent += commands.len();
        for (command, (redis, undb)) in commands.iter().zip(self.send(commands).await?) {
            match (redis.items(), undb.items()) {
                (Some(a), Some(b))
                    if script::is(command, "EXEC") && [a.len(), b.len()] == [queued.len(); 2] =>
                {
                    for ((command, a), b) in queued.iter().copied().zip(a).zip(b) {
                        differs |= tally.judge(command, a, b);
                    }
                }
                _ => differs |= tally.judge(command, &redis, &undb),
            }
            if matches!(&redis, Reply::Simple(text) if text == "QUEUED") {
                queued.push(command);
            }
        }
        Ok(differs)
    }

    /// Returns true if complete scans differ.
    async fn compare_scan(
        &mut self,
        head: &Command,
        count: &str,
        tally: &mut Tally,
    ) -> Result<bool, Failure> {
        let redis = self.redis.scan(head, count).await.map_err(HarnessError::io("scanning redis-server"))?;
        let undb = self.undb.scan(head, count).await.map_err(HarnessError::io("scanning the proxy"))?;
        Ok(tally.judge(head, &redis, &undb))
    }

    async fn send(&mut self, commands: &[Command]) -> Result<Vec<(Reply, Reply)>, Failure> {
        let redis = self.redis.pipeline(commands).await.map_err(HarnessError::io("asking redis-server"))?;
        let undb = self.undb.pipeline(commands).await.map_err(HarnessError::io("asking the proxy"))?;
        Ok(redis.into_iter().zip(undb).collect())
    }
}

/// What was found so far.
#[derive(Default)]
struct Tally {
    /// Replies that were compared.
    commands: usize,
    /// Commands that were sent in pipelines.
    sent: usize,
    known: BTreeMap<&'static str, usize>,
    unknown: Vec<String>,
}

impl Tally {
    /// Returns true when the answers differ, so that what is stored may differ too.
    fn judge(&mut self, command: &Command, redis: &Reply, undb: &Reply) -> bool {
        self.commands += 1;
        let Some(difference) = difference(command, redis, undb) else { return false };
        if let Some(reason) = known(command, redis, undb) {
            *self.known.entry(reason).or_default() += 1;
            return true;
        }
        self.unknown.push(format!("{}\n{difference}", shown(command)));
        true
    }
}

async fn work(pair: &mut Pair, run: Run) -> Result<Tally, Failure> {
    let mut rng = StdRng::seed_from_u64(run.seed);
    let mut tally = Tally::default();
    let end = Instant::now() + run.duration;
    let mut next_report = Instant::now() + REPORT_EVERY;
    let mut next_state = STATE_EVERY;
    while Instant::now() < end && tally.unknown.len() < SHOWN_MAX {
        let count = if rng.random_bool(0.2) { rng.random_range(2..30) } else { 1 };
        let mut commands: Vec<Command> = (0..count).map(|_| script::command(&mut rng)).collect();
        if count > 1 {
            // A key that expires soon does so between the commands of a pipeline, for one server sooner; and
            // what a known difference leaves behind is only removed after the pipeline.
            commands.retain(|command| !script::expires_soon(command) && !script::adds_floats(command));
        }
        if rng.random_bool(0.1) {
            commands = script::transaction(&mut rng);
        }
        let mut differ = pair.compare(&commands, &mut tally).await?;
        if commands.iter().any(script::expires_soon) {
            tokio::time::sleep(script::SOON * 4).await;
        }
        // What a known difference has stored is no second difference: the states are compared in the next round.
        if tally.sent >= next_state && !differ {
            next_state += STATE_EVERY;
            differ = compare_state(pair, &mut tally).await?;
        }
        if differ {
            // From different states, everything behind would differ too.
            pair.send(&[script::words(["DEL"].into_iter().chain(KEYS))]).await?;
        }
        if Instant::now() >= next_report {
            next_report += REPORT_EVERY;
            say(CASE, format_args!("{} commands, {} differences", tally.commands, tally.unknown.len()));
        }
    }
    compare_state(pair, &mut tally).await?;
    Ok(tally)
}

async fn compare_state(pair: &mut Pair, tally: &mut Tally) -> Result<bool, Failure> {
    let mut commands: Vec<Command> = Vec::new();
    for key in KEYS {
        // Each lets Redis drop what has expired, which DBSIZE behind it then does not count.
        commands.extend(["TYPE", "GET", "HGETALL", "PTTL"].map(|name| script::words([name, key])));
    }
    commands.push(script::words(["DBSIZE"]));
    let differs = pair.compare(&commands, tally).await?;
    Ok(pair.compare_scan(&script::words(["SCAN"]), "3", tally).await? || differs)
}

fn report(mut tally: Tally, collections: Tally) -> Result<String, Failure> {
    say(
        CASE,
        format_args!(
            "{} replies for strings and hashes, {} for all types",
            tally.commands, collections.commands
        ),
    );
    tally.commands += collections.commands;
    tally.unknown.extend(collections.unknown);
    for (reason, count) in collections.known {
        *tally.known.entry(reason).or_default() += count;
    }
    for (reason, count) in &tally.known {
        say(CASE, format_args!("known difference, {count} times: {reason}"));
    }
    let commands = tally.commands;
    if tally.unknown.is_empty() {
        let known = tally.known.len();
        return Ok(format!("{commands} answers compared, 0 unexplained differences, {known} known kinds"));
    }
    for difference in &tally.unknown {
        say(CASE, difference);
    }
    Err(Failure::Found(format!("{} unexplained differences in {commands} answers", tally.unknown.len())))
}
