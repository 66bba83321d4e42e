//! Kills the proxy during large commands on every Redis type. Each value must be intact afterwards, and no record may leak.
//!
//! Each command first runs undisturbed on other keys. That rehearsal yields the states before and after the command, and its
//! duration. The commands on all types are then started so that one kill meets each of them at a random point of its duration.

use super::plan::rng_for;
use super::site::{STORE_CLUSTER, Site, manifest};
use super::world::World;
use super::{Result, ensure, eventually, now_ms};
use crate::case::{Failure, ask_until, redis_parts};
use crate::harness::{HarnessError, REDIS_TYPES, RedisClient, RedisValue, wait_for_table};
use futures::future::{join_all, try_join_all};
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::json;
use std::cell::Cell;
use std::ops::Range;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};
use undb_sdk::{Span, Table};

/// The name of this step for `--without`, and of its table.
pub const NAME: &str = "large-commands";
/// The rounds end this much earlier, so that the step does not make a run longer.
pub const TYPICAL_DURATION: Duration = Duration::from_secs(10);
/// The collector waits five minutes for an entry, and can take as long again to visit a table.
const COLLECTOR_PATIENCE: Duration = Duration::from_secs(20 * 60);
const HOUR_MS: u64 = 3_600_000;

/// More elements than an ordinary batch has mutations.
const SHORT: Size = Size { len: 1200, element_bytes: 100 };
/// More bytes than any batch can have.
const FULL: Size = Size { len: 2500, element_bytes: 4000 };

#[derive(Clone, Copy)]
struct Size {
    len: usize,
    element_bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Command {
    Create,
    /// Overwrites half of a string or hash, and extends a value of any type.
    Grow,
    /// Removes half of the elements, or sets a bit of a string that was written with `SET`.
    Change,
    Expire,
    Rename,
    Copy,
    Delete,
    Overwrite,
}

const COMMANDS: [Command; 8] = [
    Command::Create,
    Command::Grow,
    Command::Change,
    Command::Expire,
    Command::Rename,
    Command::Copy,
    Command::Delete,
    Command::Overwrite,
];

/// The source and the target of a command.
type Keys = [String; 2];
type State = [Option<RedisValue>; 2];

/// One command on one type. It does the same to any pair of keys.
#[derive(Clone, Copy)]
struct Script {
    command: Command,
    kind: &'static str,
    size: Size,
    expire_at_ms: u64,
}

impl Script {
    fn element(self, number: usize) -> String {
        format!("{number:010}").repeat(self.size.element_bytes / 10)
    }

    /// Returns the commands that write the elements with these numbers. `first` is the position of the first element.
    fn add(self, key: &str, first: usize, numbers: Range<usize>) -> Vec<String> {
        let elements = (first..).zip(numbers.map(|number| self.element(number)));
        if self.kind == "stream" {
            let add = |(at, text): (usize, String)| format!("XADD {key} {}-0 field {text}", at + 1);
            return elements.map(add).collect();
        }
        let mut line = match self.kind {
            "string" => format!("SETRANGE {key} {} ", first * self.size.element_bytes),
            "hash" => format!("HSET {key}"),
            "list" => format!("RPUSH {key}"),
            "set" => format!("SADD {key}"),
            _ => format!("ZADD {key}"),
        };
        line.extend(elements.map(|(at, text)| match self.kind {
            "string" => text,
            "hash" | "zset" => format!(" {at} {text}"),
            _ => format!(" {text}"),
        }));
        vec![line]
    }

    async fn prepare(self, client: &RedisClient, [source, target]: &Keys) -> Result {
        let len = self.size.len;
        match (self.command, self.kind) {
            (Command::Create, _) => return Ok(()),
            (Command::Change, "string") => {
                let text: String = (0..len).map(|number| self.element(number)).collect();
                client.run(&format!("SET {source} {text}")).await?;
            }
            _ => send(client, &self.add(source, 0, 0..len)).await?,
        }
        match self.command {
            Command::Expire => client.run(&format!("PEXPIREAT {source} {}", self.expire_at_ms)).await?,
            Command::Rename => send(client, &self.add(target, 0, len..2 * len)).await?,
            _ => {}
        }
        Ok(())
    }

    fn lines(self, [source, target]: &Keys) -> Vec<String> {
        let (len, half) = (self.size.len, self.size.len / 2);
        let line = match (self.command, self.kind) {
            (Command::Create, _) => return self.add(source, 0, 0..len),
            (Command::Grow, "string" | "hash") => return self.add(source, half, len..2 * len),
            (Command::Grow, _) => return self.add(source, len, len..2 * len),
            (Command::Change, "string") => format!("SETBIT {source} 1 1"),
            (Command::Change, "hash") => {
                (0..half).fold(format!("HDEL {source}"), |line, at| line + &format!(" {at}"))
            }
            (Command::Change, "list") => format!("LTRIM {source} {half} -1"),
            (Command::Change, "set") => {
                (0..half).fold(format!("SREM {source}"), |line, at| line + " " + &self.element(2 * at))
            }
            (Command::Change, "zset") => format!("ZREMRANGEBYRANK {source} 0 {half}"),
            (Command::Change, _) => format!("XTRIM {source} MAXLEN {half}"),
            (Command::Expire, _) => format!("PEXPIREAT {source} {}", self.expire_at_ms + HOUR_MS),
            (Command::Rename, _) => format!("RENAME {source} {target}"),
            (Command::Copy, _) => format!("COPY {source} {target}"),
            (Command::Delete, _) => format!("DEL {source}"),
            (Command::Overwrite, _) => format!("SET {source} small"),
        };
        vec![line]
    }
}

/// Runs one command, or several in a transaction.
async fn send(client: &RedisClient, lines: &[String]) -> Result<(), HarnessError> {
    match lines {
        [line] => client.run(line).await,
        _ => client.transaction(lines).await,
    }
}

async fn read(client: &RedisClient, [source, target]: &Keys) -> Result<State> {
    Ok([client.value(source).await?, client.value(target).await?])
}

/// A command that has been rehearsed, and whose own keys are ready for it.
struct Trial {
    name: String,
    client: RedisClient,
    keys: Keys,
    lines: Vec<String>,
    before: State,
    after: State,
    /// How long before the kill the command starts.
    lead: Duration,
}

impl Trial {
    /// The kill is planned for this `fraction` of the command's duration.
    async fn rehearse(site: &Site, script: Script, is_tagged: bool, fraction: f64) -> Result<Self> {
        let name = format!("{:?}-{}", script.command, script.kind).to_lowercase();
        let prefix = if is_tagged { format!("{{{name}}}") } else { name.clone() };
        let [rehearsed, keys] = ["rehearsed", "killed"]
            .map(|run| ["source", "target"].map(|role| format!("{prefix}:{run}:{role}")));
        let client = RedisClient::connect(&site.redis_address(), NAME).await?;
        script.prepare(&client, &rehearsed).await?;
        script.prepare(&client, &keys).await?;
        let (before, lines) = (read(&client, &keys).await?, script.lines(&rehearsed));
        let began = Instant::now();
        send(&client, &lines).await?;
        let (lead, after) = (began.elapsed().mul_f64(fraction), read(&client, &rehearsed).await?);
        ensure(before != after, || format!("{name} has changed nothing: {after:?}"))?;
        Ok(Self { name, client, lines: script.lines(&keys), keys, before, after, lead })
    }

    /// Returns whether the command was acknowledged.
    async fn run(&self, kill_time: Instant, is_killed: &Cell<bool>) -> Result<bool> {
        sleep_until(kill_time - self.lead).await;
        match send(&self.client, &self.lines).await {
            Err(error) if !is_killed.get() => Err(error.into()),
            reply => Ok(reply.is_ok()),
        }
    }

    async fn check(&self, site: &Site, is_acknowledged: bool) -> Result {
        let Self { name, keys, before, after, .. } = self;
        let client = RedisClient::connect(&site.redis_address(), NAME).await?;
        let outcome = if is_acknowledged { "acknowledged" } else { "interrupted" };
        let found = read(&client, keys).await;
        let found = found.map_err(|error| Failure::Found(format!("after {name} was {outcome}: {error}")))?;
        ensure(found == *after || (found == *before && !is_acknowledged), || {
            format!(
                "{name} was {outcome}, and should turn {before:?} into {after:?}, but {keys:?} are {found:?}"
            )
        })
    }
}

/// Runs one command on every type, and kills the proxy. Returns how many of the commands were interrupted.
async fn kill_during(
    site: &Site,
    table: &Table,
    command: Command,
    size: Size,
    rng: &mut StdRng,
) -> Result<usize> {
    let expire_at_ms = now_ms() + HOUR_MS;
    let copies = matches!(command, Command::Rename | Command::Copy);
    let rehearse = |kind: &'static str| {
        let script = Script { command, kind, size, expire_at_ms };
        // An earlier release stores keys with a hash tag in another form.
        let is_tagged = rng.random() || copies;
        Trial::rehearse(site, script, is_tagged, rng.random_range(0.05..1.0))
    };
    let trials = try_join_all(REDIS_TYPES.map(rehearse)).await?;
    let kill_time = Instant::now() + trials.iter().map(|trial| trial.lead).max().unwrap_or_default();
    let (proxy, is_killed) = (["proxy".to_owned()], Cell::new(false));
    let kill = async {
        sleep_until(kill_time).await;
        is_killed.set(true);
        site.kill(&proxy).await;
    };
    let (replies, ()) =
        tokio::join!(join_all(trials.iter().map(|trial| trial.run(kill_time, &is_killed))), kill);
    let acknowledged = replies.into_iter().collect::<Result<Vec<bool>>>()?;
    site.revive(&proxy).await?;
    site.process(&proxy[0]).await.wait_ready().await?;
    // This write follows any commit that the proxy had sent, so the values do not change while they are read.
    eventually("a write after the kill", async || table.put("fence", "").await).await?;
    try_join_all(
        trials.iter().zip(&acknowledged).map(|(trial, acknowledged)| trial.check(site, *acknowledged)),
    )
    .await?;
    Ok(acknowledged.iter().filter(|acknowledged| !**acknowledged).count())
}

/// Runs the step at the primary site, in a table of its own. With `is_full`, it also waits for the collector.
pub async fn run(world: &World, is_full: bool) -> Result {
    let _paused = world.load.pause(|_| true).await;
    let (site, factor) = (&world.sites[world.primary.get()], world.plan.sites[world.primary.get()].factor);
    let spec = json!({
        "storeCluster": STORE_CLUSTER, "replication": {"factor": factor}, "partitioning": {"type": "range"},
    });
    let object = manifest("Table", NAME, spec);
    eventually("a new table", async || site.admin.apply(&object, false).await).await?;
    let table = wait_for_table(&site.options, NAME).await?;
    let (mut rng, mut interrupted) = (rng_for(world.plan.seed, NAME), 0);
    for command in COMMANDS {
        let count = kill_during(site, &table, command, if is_full { FULL } else { SHORT }, &mut rng).await?;
        world.journal.note(format_args!("  a kill during {command:?} has interrupted {count} commands"));
        interrupted += count;
    }
    ensure(interrupted > 0, || "no kill has interrupted a large command".into())?;
    let parts = redis_parts::check(&table, Span::All).await?;
    ensure(parts > 0, || "the large values have no fields or pages".into())?;

    // Once their values are deleted, all remaining parts must be known to the collector.
    let client = RedisClient::connect(&site.redis_address(), NAME).await?;
    // KEYS needs a snapshot, which the engine sled does not keep.
    let mut cursor = "0".to_owned();
    loop {
        let (next, keys): (String, Vec<String>) = client.query(&format!("SCAN {cursor} COUNT 1000")).await?;
        for key in keys {
            client.run(&format!("DEL {key}")).await?;
        }
        if next == "0" {
            break;
        }
        cursor = next;
    }
    let left = redis_parts::check(&table, Span::All).await?;
    world.journal.note(format_args!(
        "{interrupted} large commands were interrupted; none of {parts} parts has leaked, and {left} await the collector"
    ));
    if is_full {
        let is_empty = async || match table.count(Span::All).await {
            Ok(0) => Ok(()),
            left => Err(format!("the number of records is {left:?}")),
        };
        ask_until("the collector to empty the table", COLLECTOR_PATIENCE, Duration::from_secs(10), is_empty)
            .await?;
        world.journal.note("the collector has removed every record");
    }
    Ok(())
}
