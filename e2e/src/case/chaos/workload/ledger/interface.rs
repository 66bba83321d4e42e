//! Runs an intent through one of the product's interfaces.

use super::history::Call;
use super::intent::{Effects, Intent, Name, Values, all_keys};
use crate::case::chaos::workload::client::{CallError, Client, Reply, require};
use crate::case::chaos::workload::{locks, msets};
use redis::aio::MultiplexedConnection;
use redis::{cmd, pipe};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::sleep;
use undb_sdk::{Batch, Commit, Expect, Key, Mutation, Record, ScanOptions, Table, Transaction};

/// It is far above the number of records.
const SCAN_LIMIT: usize = 200;

/// Reads the first ARGV[1] keys, and writes the others if the former have the expected values. It returns what it has read, with an
/// empty string for an absent key. If ARGV[2] is a pattern, only KEYS tells it which keys are absent.
const SCRIPT: &str = "local reads, seen, listed, holds = tonumber(ARGV[1]), {}, {}, true \
    if ARGV[2] ~= '' then for _, key in ipairs(redis.call('KEYS', ARGV[2])) do listed[key] = true end end \
    for i = 1, reads do \
        seen[i] = (ARGV[2] == '' or listed[KEYS[i]]) and redis.call('GET', KEYS[i]) or '' \
        holds = holds and seen[i] == ARGV[i + 2] \
    end \
    if not holds then return seen end \
    for i = reads + 1, #KEYS do \
        local write = ARGV[i + 2] \
        if write == '' then redis.call('DEL', KEYS[i]) \
        elseif string.sub(write, 1, 1) == '+' then redis.call('INCRBY', KEYS[i], string.sub(write, 2)) \
        else redis.call('SET', KEYS[i], write) end \
    end \
    return seen";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Interface {
    /// `Client::transact`.
    Closure,
    /// Reads with checks, and a `Commit`.
    Stateless,
    /// `get_atomic`, and `write_atomic` with conditions.
    AtomicBatch,
    /// `Client::transact` through the gateway.
    Gateway,
    Http,
    /// `MGET`, `WATCH` and `MULTI`.
    RedisMulti,
    RedisScript,
}

pub const INTERFACES: [Interface; 7] = [
    Interface::Closure,
    Interface::Stateless,
    Interface::AtomicBatch,
    Interface::Gateway,
    Interface::Http,
    Interface::RedisMulti,
    Interface::RedisScript,
];

pub fn number(key: &str, text: &[u8]) -> Reply<i64> {
    let text = String::from_utf8_lossy(text);
    text.parse().map_err(|_| CallError::Wrong(format!("{key} is {text:?}, which nobody wrote")))
}

/// Pairs keys with the numbers that a read has returned for them.
pub fn paired(keys: &[Name], found: Vec<Option<i64>>) -> Reply<Values> {
    require(found.len() == keys.len(), || format!("a read of {keys:?} has returned {found:?}"))?;
    Ok(keys.iter().copied().zip(found).collect())
}

pub fn numbers(keys: &[Name], records: Vec<Option<Record>>) -> Reply<Values> {
    let parse = |(key, record): (&Name, Option<Record>)| record.map(|it| number(key, &it.value)).transpose();
    paired(keys, keys.iter().zip(records).map(parse).collect::<Reply<_>>()?)
}

/// Returns the values of all keys, from the names and values that a scan of the table has found.
pub fn scanned<'a>(found: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Reply<Values> {
    let mut values: Values = all_keys().into_iter().map(|key| (key, None)).collect();
    let is_own = |name: &[u8]| {
        ![locks::KEY_PREFIX, msets::KEY_PREFIX].iter().any(|it| name.starts_with(it.as_bytes()))
    };
    for (name, text) in found.filter(|(name, _)| is_own(name)) {
        let name = String::from_utf8_lossy(name);
        let value = values.get_mut(&*name).filter(|value| value.is_none());
        let unexpected = || CallError::Wrong(format!("a scan returns {name:?} twice, or nobody wrote it"));
        *value.ok_or_else(unexpected)? = Some(number(&name, text)?);
    }
    Ok(values)
}

pub fn scanned_records(records: &[(Key, Record)]) -> Reply<Values> {
    scanned(records.iter().map(|(key, record)| (&key.hash[..], &record.value[..])))
}

fn mutations(effects: &Effects) -> impl Iterator<Item = Mutation> {
    let puts = effects.puts.iter().map(|(key, value)| match value {
        Some(value) => Mutation::put(*key, value.to_string()),
        None => Mutation::delete(*key),
    });
    puts.chain(effects.adds.iter().map(|(key, by)| Mutation::increment(*key, *by)))
}

fn text(value: &Option<i64>) -> String {
    value.map(|number| number.to_string()).unwrap_or_default()
}

/// One transaction.
pub struct Task<'a> {
    pub client: &'a Client,
    pub intent: Intent,
    /// The pause between its reads and its commit.
    pub think: Duration,
    pub call: &'a Call,
    /// Redis reads outside a transaction may be stale.
    pub has_local_reads: bool,
}

impl Task<'_> {
    /// Returns true if it has done what it has last proposed to `call`, and false after a conflict.
    pub async fn run(&self, interface: Interface) -> Reply<bool> {
        match interface {
            Interface::Closure => self.closure(&self.client.sdk, &self.client.primary).await,
            Interface::Stateless => self.stateless(&self.client.primary).await,
            Interface::AtomicBatch => self.atomic_batch(&self.client.primary).await,
            Interface::Gateway => {
                let (sdk, table) = self.client.gateway().await?;
                self.closure(sdk, table).await
            }
            Interface::Http => self.http().await,
            Interface::RedisMulti => self.multi().await,
            Interface::RedisScript => self.script().await,
        }
    }

    async fn decide(&self, reads: Values) -> Effects {
        let effects = self.intent.decide(reads);
        if effects.has_writes() {
            sleep(self.think).await;
        }
        self.call.propose(effects.clone());
        effects
    }

    async fn closure(&self, sdk: &undb_sdk::Client, table: &Table) -> Reply<bool> {
        sdk.transact(|tx: Transaction| async move {
            // The closure runs again only after a conflict.
            self.call.withdraw();
            let keys = self.intent.keys();
            let reads = match self.intent.scans() {
                true => scanned_records(&tx.scan(table, ScanOptions::all(), SCAN_LIMIT).await?)?,
                false if keys.is_empty() => Values::new(),
                false => numbers(&keys, tx.get_many(table, keys.clone()).await?)?,
            };
            let effects = self.decide(reads).await;
            mutations(&effects).try_for_each(|mutation| tx.write(table, mutation))?;
            Ok(true)
        })
        .await
    }

    async fn stateless(&self, table: &Table) -> Reply<bool> {
        let (keys, mut checks) = (self.intent.keys(), Vec::new());
        let reads = if self.intent.scans() {
            let (mut scan, mut records) = (table.scan(ScanOptions::all())?, Vec::new());
            while let Some((page, check)) = scan.next_page_checked().await? {
                records.extend(page);
                checks.push(check);
            }
            scanned_records(&records)?
        } else if keys.is_empty() {
            Values::new()
        } else {
            let records;
            (records, checks) = table.get_checked(keys.clone()).await?.into_iter().unzip();
            numbers(&keys, records)?
        };
        let effects = self.decide(reads).await;
        let commit = checks.into_iter().fold(Commit::new(), |commit, check| commit.check(table, check));
        let commit = mutations(&effects).fold(commit, |commit, mutation| commit.write(table, mutation));
        Ok(commit.run().await?.is_committed())
    }

    async fn atomic_batch(&self, table: &Table) -> Reply<bool> {
        let keys = self.intent.keys();
        let records = if keys.is_empty() { Vec::new() } else { table.get_atomic(keys.clone(), true).await? };
        let effects = self.decide(numbers(&keys, records)?).await;
        if !effects.has_writes() {
            return Ok(true);
        }
        let conditions = effects.reads.iter().map(|(key, value)| {
            Mutation::check(
                *key,
                value.map_or(Expect::Absent, |number| Expect::Value(number.to_string().into())),
            )
        });
        let batch: Batch = conditions.chain(mutations(&effects)).collect();
        Ok(table.write_atomic(batch).await?.is_applied())
    }

    async fn http_scan(&self, checks: &mut Vec<Value>) -> Reply<Values> {
        let request = format!("GET /v1/tables/{}/scan?check=true&encoding=text", self.client.table.name());
        let (mut records, mut cursor) = (Vec::new(), String::new());
        loop {
            let response = self.client.http(&format!("{request}{cursor}"), "", &[200]).await?;
            let page: Value = serde_json::from_str(&response.body).unwrap_or_default();
            let lists = page["records"].as_array().zip(page["checks"].as_array());
            let lacking = || CallError::Wrong(format!("{request} returns {}", response.body));
            let (found, page_checks) = lists.ok_or_else(lacking)?;
            records.extend(found.iter().cloned());
            checks.extend(page_checks.iter().cloned());
            let Some(next) = page["cursor"].as_str() else { break };
            cursor = format!("&cursor={next}");
        }
        scanned(records.iter().map(|record| {
            let [key, value] = ["key", "value"].map(|field| record[field].as_str().unwrap_or("").as_bytes());
            (key, value)
        }))
    }

    async fn http_get(&self, key: Name, checks: &mut Vec<Value>) -> Reply<Option<i64>> {
        let request = format!("GET /v1/tables/{}/kv/{key}?check=true", self.client.table.name());
        let response = self.client.http(&request, "", &[200, 404]).await?;
        let lacking = || CallError::Wrong(format!("{request} returns no check: {response:?}"));
        checks.push(response.header("x-undb-check").ok_or_else(lacking)?.into());
        (response.status == 200).then(|| number(key, response.body.as_bytes())).transpose()
    }

    async fn http(&self) -> Reply<bool> {
        let (table, mut checks, mut reads) = (self.client.table.name(), Vec::new(), Values::new());
        if self.intent.scans() {
            reads = self.http_scan(&mut checks).await?;
        } else {
            for key in self.intent.keys() {
                reads.insert(key, self.http_get(key, &mut checks).await?);
            }
        }
        let effects = self.decide(reads).await;
        let puts = effects.puts.iter().map(|(key, value)| match value {
            Some(_) => json!({"table": table, "op": "put", "key": key, "value": text(value)}),
            None => json!({"table": table, "op": "delete", "key": key}),
        });
        let adds = effects
            .adds
            .iter()
            .map(|(key, by)| json!({"table": table, "op": "increment", "key": key, "by": by}));
        let body = json!({"checks": checks, "mutations": puts.chain(adds).collect::<Vec<_>>()});
        let response = self.client.http("POST /v1/commit", &body.to_string(), &[200, 409]).await?;
        require(response.status == 200 || response.body.contains("\"CONFLICT\""), || {
            format!("{response:?}")
        })?;
        Ok(response.status == 200)
    }

    async fn mget(connection: &mut MultiplexedConnection, keys: &[Name]) -> Reply<Values> {
        paired(keys, cmd("MGET").arg(keys).query_async(connection).await?)
    }

    async fn multi(&self) -> Reply<bool> {
        let keys = self.intent.keys();
        match (self.intent, self.has_local_reads) {
            (Intent::Audit { scans: false }, false) => {
                let read = self.client.with_redis(async |connection| Self::mget(connection, &keys).await);
                self.call.propose(Effects::reading(read.await?));
                Ok(true)
            }
            (Intent::Audit { .. } | Intent::Transfer { is_blind: true, .. }, _) => self.blind_multi().await,
            (_, true) => self.script().await,
            (_, false) => {
                self.client.with_redis(async |connection| self.watched(connection, &keys).await).await
            }
        }
    }

    /// Reads every key between MULTI and EXEC, and then makes the intent's increments.
    async fn blind_multi(&self) -> Reply<bool> {
        let (keys, effects, mut commands) = (all_keys(), self.decide(Values::new()).await, pipe());
        for key in &keys {
            commands.get(*key);
        }
        for (key, by) in &effects.adds {
            commands.cmd("INCRBY").arg(*key).arg(*by);
        }
        let replies: Option<Vec<Option<i64>>> = self.client.transaction(&mut commands).await?;
        let mut replies = replies.ok_or_else(|| CallError::Wrong("EXEC without WATCH was aborted".into()))?;
        replies.truncate(keys.len());
        self.call.propose(Effects { reads: paired(&keys, replies)?, ..effects });
        Ok(true)
    }

    async fn watched(&self, connection: &mut MultiplexedConnection, keys: &[Name]) -> Reply<bool> {
        let read = async {
            cmd("WATCH").arg(keys).exec_async(connection).await?;
            Self::mget(connection, keys).await
        };
        // An unknown outcome closes the connection, which may still watch keys.
        let reads = read.await.map_err(|error| match error {
            CallError::Refused(why) => CallError::Ambiguous(why),
            other => other,
        })?;
        let (effects, mut commands) = (self.decide(reads).await, pipe());
        commands.cmd("MULTI").ignore();
        for (key, value) in &effects.puts {
            match value {
                Some(number) => commands.set(*key, *number).ignore(),
                None => commands.del(*key).ignore(),
            };
        }
        let (replies,): (redis::Value,) = commands.cmd("EXEC").query_async(connection).await?;
        Ok(replies != redis::Value::Nil)
    }

    async fn script(&self) -> Reply<bool> {
        let keys = self.intent.keys();
        let guess = match self.intent {
            Intent::Audit { .. } | Intent::Transfer { is_blind: true, .. } => {
                keys.iter().map(|key| (*key, None)).collect()
            }
            _ => self.client.with_redis(async |connection| Self::mget(connection, &keys).await).await?,
        };
        let Effects { reads, puts, adds } = self.decide(guess).await;
        let read: Vec<Name> = reads.keys().copied().collect();
        let names: Vec<Name> = read.iter().chain(puts.keys()).chain(adds.keys()).copied().collect();
        let values = reads.values().chain(puts.values()).map(text);
        let values: Vec<String> = values.chain(adds.values().map(|by| format!("+{by}"))).collect();
        let pattern = if matches!(self.intent, Intent::Book { .. }) { "slot-*" } else { "" };
        let mut command = cmd("EVAL");
        command.arg(SCRIPT).arg(names.len()).arg(&names).arg(read.len()).arg(pattern).arg(&values);
        let run = async |connection: &mut MultiplexedConnection| Ok(command.query_async(connection).await?);
        let seen: Vec<String> = self.client.with_redis(run).await?;
        let parse = |(key, text): (&Name, &String)| (!text.is_empty()).then(|| number(key, text.as_bytes()));
        let seen = read.iter().zip(&seen).map(|pair| parse(pair).transpose()).collect::<Reply<_>>()?;
        let seen = paired(&read, seen)?;
        if seen == reads {
            return Ok(true);
        }
        // The script has only read. What KEYS lists is validated only in a script that creates a key.
        self.call.propose(Effects::reading(seen));
        Ok(pattern.is_empty())
    }
}
