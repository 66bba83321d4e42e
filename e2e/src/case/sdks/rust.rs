//! Runs the requests of the conformance suite through the Rust SDK.

use super::adapter::Config;
use super::rust_locks::Locks;
use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::OnceCell;
use undb_sdk::{
    Change, ChangeStream, ChangesFrom, Client, Consistency, Error, Expect, Expiry, Key, Kind, Mutation,
    Options, PutOptions, Record, Result, ScanOptions, Snapshot, Span, Table, TableOptions, TlsFiles,
    Transaction, WriteOutcome,
};

pub(super) struct RustAdapter {
    options: Options,
    client: OnceCell<Client>,
    streams: Mutex<HashMap<String, Arc<tokio::sync::Mutex<ChangeStream>>>>,
    snapshots: Mutex<HashMap<String, Snapshot>>,
    locks: Locks,
}

impl RustAdapter {
    pub fn new(config: &Config, use_gateway: bool) -> Self {
        let mut options = match use_gateway {
            true => Options::gateway(&config.gateways),
            false => config
                .sites
                .iter()
                .fold(Options::new(&config.endpoints), |options, site| options.site(Options::new([site]))),
        };
        options.token.clone_from(&config.token);
        options.tls = config
            .ca_file
            .clone()
            .map(|ca_file| TlsFiles { ca_file, cert_file: None, key_file: None }.into());
        let timeout = Duration::from_millis(config.timeout_ms);
        (options.timeouts.connect, options.timeouts.read, options.timeouts.write) =
            (timeout, timeout, timeout);
        Self {
            options,
            client: OnceCell::new(),
            streams: Mutex::default(),
            snapshots: Mutex::default(),
            locks: Locks::default(),
        }
    }

    pub async fn answer(&self, request: &Value) -> Value {
        self.run(request).await.unwrap_or_else(|error| show_error(&error))
    }

    async fn run(&self, request: &Value) -> Result<Value> {
        let client = self.client.get_or_try_init(|| Client::connect(self.options.clone())).await?;
        let name = request["table"].as_str().unwrap_or_default();
        if let Some(response) = administer(client, name, request).await? {
            return Ok(response);
        }
        let table = client.table(name).await?.reading(match request["stale_ms"].as_i64() {
            None => Consistency::Linearizable,
            Some(ms) => u64::try_from(ms)
                .map_or(Consistency::Any, |ms| Consistency::BoundedStale(Duration::from_millis(ms))),
        });
        let table = match &request["snapshot"] {
            Value::Null => table,
            name => table.at(&self.snapshot(name)?)?,
        };
        let (asked, mutations) = (key(&request["key"]), each(&request["mutations"], mutation));
        let keys: Vec<Key> = mutations.iter().map(|mutation| mutation.key().clone()).collect();
        Ok(match request["op"].as_str().unwrap_or_default() {
            "get" if request["meta"] == true => {
                json!({"record": show_record(&asked, table.meta(&asked).await?)})
            }
            "get" => json!({"record": show_record(&asked, table.get(&asked).await?)}),
            "get_many" => {
                let keys = each(&request["keys"], key);
                let records = keys
                    .iter()
                    .zip(table.get_many(&keys).await?)
                    .map(|(key, record)| show_record(key, record));
                json!({"records": Vec::from_iter(records)})
            }
            "write" => show_outcome(&keys, table.write(mutations.into_iter().collect()).await?),
            "write_many" => {
                let shown = table.mutate_many(mutations).await.into_iter().zip(keys).map(|(outcome, key)| {
                    match outcome {
                        Ok(WriteOutcome::Applied(mut changes)) => show_change(&key, changes.remove(0)),
                        Ok(failed) => show_outcome(&[key], failed),
                        Err(error) => show_error(&error),
                    }
                });
                json!({"results": Vec::from_iter(shown)})
            }
            "delete_range" => json!({"deleted": table.delete_range(span(request)).await?}),
            "delete_prefix" => json!({"deleted": table.delete_prefix(&asked.hash).await?}),
            "scan" => scan(&table, request).await?,
            "transact" => transact(client, &table, &self.locks, request).await?,
            "snapshot" => self.open_snapshot(client, table, request).await?,
            "close_snapshot" => {
                self.snapshot(&request["name"])?.close().await?;
                json!({})
            }
            "read_snapshot" => read_snapshot(client, &table, request).await?,
            "watch" => self.watch(&table, request).await?,
            "next" => self.next(request).await?,
            _ => self.locks.run(&table, asked, request).await?,
        })
    }

    fn snapshot(&self, name: &Value) -> Result<Snapshot> {
        let snapshot = self.snapshots.lock().get(&name.to_string()).cloned();
        snapshot.ok_or_else(|| Error::InvalidArgument { message: format!("there is no snapshot {name}") })
    }

    async fn open_snapshot(&self, client: &Client, first: Table, request: &Value) -> Result<Value> {
        let mut opened = vec![first];
        for name in request["with"].as_array().map_or(&[][..], Vec::as_slice) {
            opened.push(client.table(name.as_str().unwrap_or_default()).await?);
        }
        let tables: Vec<&Table> = opened.iter().collect();
        let snapshot = client.snapshot(&tables).await?;
        self.snapshots.lock().insert(request["name"].to_string(), snapshot);
        Ok(json!({}))
    }

    async fn watch(&self, table: &Table, request: &Value) -> Result<Value> {
        let from = match (request["cursor"].as_str(), request["from_ms"].as_u64()) {
            (Some(cursor), _) => ChangesFrom::Cursor(cursor.parse()?),
            (_, Some(time_ms)) => ChangesFrom::TimeMs(time_ms),
            _ if request["from_start"] == true => ChangesFrom::Start,
            _ => ChangesFrom::Now,
        };
        let stream = table.changes(span(request), from).await?;
        let opened = json!({"cursor": stream.cursor().to_string()});
        self.streams.lock().insert(request["name"].to_string(), Arc::new(stream.into()));
        Ok(opened)
    }

    async fn next(&self, request: &Value) -> Result<Value> {
        let stream = self.streams.lock().get(&request["name"].to_string()).cloned();
        let stream =
            stream.ok_or_else(|| Error::InvalidArgument { message: format!("cannot run {request}") })?;
        let (mut stream, mut events) = (stream.lock().await, Vec::new());
        loop {
            let batch = stream.next().await?;
            for event in batch.events {
                let mut shown = show_record(&event.key, Some(event.record));
                (shown["type"], shown["coalesced"]) = (event.kind.name().into(), batch.coalesced.into());
                events.push(shown);
            }
            if events.len() as u64 >= request["count"].as_u64().unwrap_or(0) {
                return Ok(
                    json!({"events": events, "cursor": stream.cursor().to_string(), "watermark_ms": stream.watermark_ms()}),
                );
            }
        }
    }
}

/// Reads each key with a get of its own, so that only the snapshot keeps them consistent. Dropping it closes it.
async fn read_snapshot(client: &Client, table: &Table, request: &Value) -> Result<Value> {
    let (snapshot, mut records) = (client.snapshot(&[table]).await?, Vec::new());
    for asked in each(&request["keys"], key) {
        records.push(show_record(&asked, snapshot.get(table, asked.clone()).await?));
    }
    Ok(json!({"records": records}))
}

/// Returns `None` for a request that does not create, list or delete tables.
async fn administer(client: &Client, name: &str, request: &Value) -> Result<Option<Value>> {
    match request["op"].as_str().unwrap_or_default() {
        "create_table" => {
            let count = |field: &str| request[field].as_u64().map(|count| count as u32);
            let ttl = Duration::from_millis(request["ttl_ms"].as_u64().unwrap_or(0));
            let options =
                count("shards").into_iter().fold(TableOptions::new().ttl(ttl), TableOptions::shards);
            let options = count("replicas").into_iter().fold(options, TableOptions::replicas);
            let options = if request["if_not_exists"] == true { options.if_not_exists() } else { options };
            let options = if request["literal_keys"] == true { options.literal_keys() } else { options };
            client.create_table(name, options).await?;
        }
        "delete_table" if request["now"] == true => client.delete_table_now(name).await?,
        "delete_table" => client.delete_table(name).await?,
        "list_tables" => {
            let tables = client.list_tables().await?;
            let shown = tables.iter().find(|table| table.name == name).map(|table| {
                json!({"id": table.id, "ordered": table.ordered, "shards": table.shards, "replicas": table.replicas})
            });
            return Ok(Some(
                json!({"names": Vec::from_iter(tables.iter().map(|table| &table.name)), "table": shown}),
            ));
        }
        _ => return Ok(None),
    }
    Ok(Some(json!({})))
}

async fn transact(client: &Client, table: &Table, locks: &Locks, request: &Value) -> Result<Value> {
    let (runs, first_reads) = (&AtomicU64::new(0), &std::sync::OnceLock::new());
    let work = |tx: Transaction| async move {
        let mut reads = Vec::new();
        for step in request["steps"].as_array().map_or(&[][..], Vec::as_slice) {
            if step["op"] == "intrude" {
                if runs.load(Ordering::Relaxed) == 0 {
                    table.write(each(&step["mutations"], mutation).into_iter().collect()).await?;
                }
                continue;
            }
            if step["op"] == "fence" {
                locks.fence(&tx, step)?;
                continue;
            }
            let used = client.table(step["table"].as_str().unwrap_or(table.name())).await?;
            reads.extend(run_step(&tx, &used, step).await?);
        }
        let run = runs.fetch_add(1, Ordering::Relaxed) + 1;
        if run == 1 {
            let intruder = each(&request["intruder"], mutation).into_iter().collect();
            table.write(intruder).await?;
        }
        Ok(json!({"runs": run, "first_reads": first_reads.get_or_init(|| reads.clone()), "reads": reads}))
    };
    client.transact(work).await
}

/// Returns the records that the step has read, or `None` for a write.
async fn run_step(tx: &Transaction, table: &Table, step: &Value) -> Result<Option<Vec<Value>>> {
    Ok(match step["op"].as_str().unwrap_or_default() {
        "get_many" => {
            let keys = each(&step["keys"], key);
            let records = tx.get_many(table, keys.clone()).await?;
            Some(keys.iter().zip(records).map(|(key, record)| show_record(key, record)).collect())
        }
        "scan" => {
            let records =
                tx.scan(table, scan_options(step), step["limit"].as_u64().unwrap_or(0) as usize).await?;
            Some(records.into_iter().map(|(key, record)| show_record(&key, Some(record))).collect())
        }
        _ => {
            each(&step["mutations"], mutation).into_iter().try_for_each(|write| tx.write(table, write))?;
            None
        }
    })
}

fn scan_options(request: &Value) -> ScanOptions {
    let mut options =
        ScanOptions::over(span(request)).page_len(request["page_size"].as_u64().unwrap_or(1000) as u32);
    if request["reverse"] == true {
        options = options.reverse();
    }
    if request["keys_only"] == true {
        options = options.keys_only();
    }
    if let Some(limit) = request["limit"].as_u64() {
        options = options.limit(limit as usize);
    }
    if request["cursor"].is_string() {
        options = options.resume(data(&request["cursor"]));
    }
    options
}

async fn scan(table: &Table, request: &Value) -> Result<Value> {
    let (mut scan, mut records, mut pages) =
        (table.scan(scan_options(request))?, Vec::new(), request["pages"].as_u64().unwrap_or(u64::MAX));
    while pages > 0
        && let Some(page) = scan.next_page().await?
    {
        pages -= u64::from(!page.is_empty());
        records.extend(page.into_iter().map(|(key, record)| show_record(&key, Some(record))));
    }
    Ok(json!({"records": records, "cursor": scan.cursor().map(|cursor| text(&cursor))}))
}

fn each<T>(list: &Value, convert: fn(&Value) -> T) -> Vec<T> {
    list.as_array().into_iter().flatten().map(convert).collect()
}

fn data(text: &Value) -> Bytes {
    text.as_str().unwrap_or_default().chars().map(|character| character as u8).collect()
}

/// Returns one character for each byte.
pub(super) fn text(data: &[u8]) -> String {
    data.iter().copied().map(char::from).collect()
}

fn key(written: &Value) -> Key {
    if written.is_array() { Key::new(data(&written[0]), data(&written[1])) } else { data(written).into() }
}

fn span(request: &Value) -> Span {
    match request["span"]
        .as_object()
        .and_then(|span| span.iter().next())
        .map(|(name, bounds)| (name.as_str(), bounds))
    {
        None => Span::All,
        Some(("prefix", prefix)) => Span::Prefix(data(prefix)),
        Some(("between", bounds)) => Span::Between(key(&bounds[0]), Some(key(&bounds[1]))),
        Some(("within", bounds)) => Span::Within(data(&bounds[0]), data(&bounds[1])),
        Some((_, bounds)) => Span::SortBetween(data(&bounds[0]), data(&bounds[1]), Some(data(&bounds[2]))),
    }
}

fn mutation(m: &Value) -> Mutation {
    let (key, repeat) = (key(&m["key"]), m["repeat"].as_u64().unwrap_or(1) as usize);
    let ttl = m["ttl_ms"].as_u64().map(Duration::from_millis);
    let expiry = ttl.map(Expiry::After).or(m["expire_at_ms"].as_u64().map(Expiry::AtMs));
    let expiry = expiry.or((m["keep_ttl"] == true).then_some(Expiry::Keep)).unwrap_or_default();
    let mut mutation = match m["op"].as_str().unwrap_or_default() {
        "put" => Mutation::put_with(key, data(&m["value"]).repeat(repeat), PutOptions::new().expiry(expiry)),
        "delete" => Mutation::delete(Key::new(key.hash.repeat(repeat), key.sort)),
        "increment" => Mutation::increment_from(
            key,
            m["by"].as_i64().unwrap_or(0),
            m["initial"].as_i64().unwrap_or(0),
            ttl,
        ),
        "check" => Mutation::check(key, Expect::Present),
        _ => Mutation::set_expiry(key, expiry),
    };
    if m["return_previous"] == true {
        mutation = mutation.return_previous();
    }
    let exists = m["if_exists"].as_bool().map(|exists| if exists { Expect::Present } else { Expect::Absent });
    let value = m["if_value"].is_string().then(|| Expect::Value(data(&m["if_value"])));
    exists
        .or(m["if_version"].as_u64().map(Expect::Version))
        .or(value)
        .into_iter()
        .fold(mutation, Mutation::when)
}

fn show_record(key: &Key, record: Option<Record>) -> Value {
    record.map_or(Value::Null, |Record { value, version, expire_at_ms, value_len, .. }| {
        json!({
            "key": [text(&key.hash), text(&key.sort)], "value": text(&value[..value.len().min(100)]),
            "length": value.len(), "size": value_len, "version": version, "expire_at_ms": expire_at_ms,
        })
    })
}

fn show_change(key: &Key, Change { version, existed, previous, number }: Change) -> Value {
    json!({"version": version, "existed": existed, "number": number, "previous": show_record(key, previous)})
}

fn show_outcome(keys: &[Key], outcome: WriteOutcome) -> Value {
    match outcome {
        WriteOutcome::Applied(changes) => {
            json!({"results": Vec::from_iter(keys.iter().zip(changes).map(|(key, change)| show_change(key, change)))})
        }
        WriteOutcome::ConditionFailed { index, current } => {
            json!({"error": "CONDITION_FAILED", "index": index, "current": show_record(&keys[index], current)})
        }
    }
}

fn show_error(error: &Error) -> Value {
    let name = match error {
        Error::LockLost { .. } => "LOCK_LOST",
        _ if error.kind() == Kind::Retry => "UNAVAILABLE",
        _ => error.code_name(),
    };
    json!({"error": name, "message": error.to_string()})
}
