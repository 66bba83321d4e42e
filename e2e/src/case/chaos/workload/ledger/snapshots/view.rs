//! Opens and reads a snapshot of the ledger through one of the product's interfaces.

use crate::case::chaos::PATIENCE;
use crate::case::chaos::site::Site;
use crate::case::chaos::workload::client::{CallError, Client, Reply, require};
use crate::case::chaos::workload::ledger::history::Call;
use crate::case::chaos::workload::ledger::intent::{Name, Values, all_keys};
use crate::case::chaos::workload::ledger::interface::{number, numbers, paired, scanned, scanned_records};
use crate::case::chaos::world::LEDGER;
use crate::case::sdks::processes::SdkProcess;
use crate::harness::Ran;
use futures::TryStreamExt;
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::{Value, json};
use std::time::Duration;
use undb_sdk::{ErrorCode, Key, Record, ScanOptions, Snapshot, SnapshotTable, Table};

/// A scan of the ledger's table takes several pages.
const PAGE_LEN: u32 = 16;
/// It is far above the number of records.
const SCAN_LIMIT: u32 = 1000;
const PAUSE_MS_MAX: u64 = 150;

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("expired: {0}")]
    Expired(String),
    /// The engine or the build has no snapshots.
    #[error("not supported: {0}")]
    Unsupported(String),
    #[error(transparent)]
    Call(#[from] CallError),
}

impl From<undb_sdk::Error> for ReadError {
    fn from(error: undb_sdk::Error) -> Self {
        match error.code() {
            ErrorCode::SnapshotExpired => Self::Expired(error.to_string()),
            ErrorCode::NotSupported => Self::Unsupported(error.to_string()),
            _ => Self::Call(error.into()),
        }
    }
}

type Result<T> = std::result::Result<T, ReadError>;

/// How all keys are read.
#[derive(Clone, Copy, Debug)]
pub enum Method {
    Gets,
    MultiGet,
    Scan,
}

impl Method {
    pub fn choose(rng: &mut StdRng) -> Self {
        [Self::Gets, Self::MultiGet, Self::Scan][rng.random_range(0..3)]
    }
}

/// The first read of a snapshot gets one key, pauses so that others can commit, and then reads all keys.
#[derive(Clone, Copy)]
pub struct Steps {
    first: Name,
    pause: Duration,
    pub method: Method,
}

impl Steps {
    pub fn choose(rng: &mut StdRng) -> Self {
        let keys = all_keys();
        Self {
            first: keys[rng.random_range(0..keys.len())],
            pause: Duration::from_millis(rng.random_range(0..PAUSE_MS_MAX)),
            method: Method::choose(rng),
        }
    }
}

/// An open snapshot.
pub enum View<'a> {
    Sdk(Snapshot, Box<SnapshotTable>),
    /// `path` is that of the snapshot at the proxy with this address.
    Http {
        client: &'a Client,
        address: &'a str,
        path: String,
    },
    /// The process knows the snapshot by this name.
    Process(&'a SdkProcess, &'static str),
}

/// Reads all keys with `Client::read`. The call ends with the first result of the last run.
pub async fn read_repeatedly(client: &Client, steps: Steps, call: &Call) -> Result<Values> {
    let table = &client.primary;
    let work = |snapshot: Snapshot| async move {
        let view = View::of_snapshot(snapshot, table)?;
        view.read_in_steps(steps, call).await
    };
    client.sdk.read(&[table], work).await
}

/// Reads all keys with `undb export --snapshot`. The call ends with the command.
pub async fn export(site: &Site, call: &Call) -> Result<Values> {
    let mut command = site.command(&format!("export --snapshot --quiet --table {LEDGER}"));
    let output = tokio::time::timeout(PATIENCE, command.output()).await;
    let output = output.map_err(|_| CallError::Wrong("the export hangs".into()))?;
    let ran = Ran::from(output.map_err(|error| CallError::Wrong(format!("cannot run undb: {error}")))?);
    let failure = format!("exit code {}: {}", ran.code, ran.stderr.trim());
    match ran.code {
        0 => call.acknowledge(),
        // An old build does not know the flag.
        2 | 9 => return Err(ReadError::Unsupported(failure)),
        // The table is unavailable, metadata is being recovered, or the site is no longer the primary.
        3 | 5 | 6 => return Err(CallError::Refused(failure).into()),
        _ => return Err(CallError::Wrong(failure).into()),
    }
    let records: serde_json::Result<Vec<Value>> = ran.text().lines().map(serde_json::from_str).collect();
    let records =
        records.map_err(|error| CallError::Wrong(format!("{error} in the export {}", ran.text())))?;
    Ok(scanned_json(&records)?)
}

impl<'a> View<'a> {
    fn of_snapshot(snapshot: Snapshot, table: &Table) -> Result<Self> {
        let table = snapshot.table(table)?;
        Ok(Self::Sdk(snapshot, Box::new(table)))
    }

    pub async fn open_sdk(sdk: &undb_sdk::Client, table: &Table) -> Result<Self> {
        Self::of_snapshot(sdk.snapshot(&[table]).await?, table)
    }

    pub async fn open_http(client: &'a Client, opens_at: &str, reads_at: &'a str) -> Result<Self> {
        let body = json!({"tables": [LEDGER]}).to_string();
        let opened = http_json(client, opens_at, "POST /v1/snapshots", &body).await?;
        let token = opened["snapshot"].as_str().ok_or_else(|| lacks("a token", &opened))?;
        Ok(Self::Http { client, address: reads_at, path: format!("/v1/snapshots/{token}") })
    }

    pub async fn open_in(process: &'a SdkProcess, name: &'static str) -> Result<Self> {
        ask(process, json!({"op": "snapshot", "name": name})).await?;
        Ok(Self::Process(process, name))
    }

    /// Returns all keys. `call` ends with the first result.
    pub async fn read_in_steps(&self, steps: Steps, call: &Call) -> Result<Values> {
        let first = self.get(steps.first).await?;
        call.acknowledge();
        tokio::time::sleep(steps.pause).await;
        let values = self.read(steps.method).await?;
        require(values[steps.first] == first, || {
            format!("{} was {first:?}, but {:?} then returns {values:?}", steps.first, steps.method)
        })?;
        Ok(values)
    }

    /// Returns all keys.
    pub async fn read(&self, method: Method) -> Result<Values> {
        match method {
            Method::Gets => {
                let mut values = Values::new();
                for key in all_keys() {
                    values.insert(key, self.get(key).await?);
                }
                Ok(values)
            }
            Method::MultiGet => self.get_many(&all_keys()).await,
            Method::Scan => self.scan().await,
        }
    }

    async fn get(&self, key: Name) -> Result<Option<i64>> {
        let found = match self {
            Self::Sdk(_, table) => table.get(key).await?.map(|record| number(key, &record.value)),
            Self::Http { client, address, path } => {
                let value =
                    http(client, address, &format!("GET {path}/tables/{LEDGER}/kv/{key}"), "").await?;
                value.map(|value| number(key, value.as_bytes()))
            }
            Self::Process(process, name) => {
                let response = ask(process, json!({"op": "get", "snapshot": name, "key": key})).await?;
                number_in(key, &response["record"])
            }
        };
        Ok(found.transpose()?)
    }

    async fn get_many(&self, keys: &[Name]) -> Result<Values> {
        let response = match self {
            Self::Sdk(_, table) => return Ok(numbers(keys, table.get_many(keys.to_vec()).await?)?),
            Self::Http { client, address, path } => {
                let request = format!("POST {path}/tables/{LEDGER}/get?encoding=text");
                http_json(client, address, &request, &json!({"keys": keys}).to_string()).await?
            }
            Self::Process(process, name) => {
                ask(process, json!({"op": "get_many", "snapshot": name, "keys": keys})).await?
            }
        };
        let found = keys.iter().zip(records_in(&response)?).map(|(key, it)| number_in(key, it).transpose());
        Ok(paired(keys, found.collect::<Reply<_>>()?)?)
    }

    async fn scan(&self) -> Result<Values> {
        let values = match self {
            Self::Sdk(_, table) => {
                let scan = table.scan(ScanOptions::all().page_len(PAGE_LEN))?;
                let records: Vec<(Key, Record)> = scan.into_stream().try_collect().await?;
                scanned_records(&records)
            }
            Self::Http { client, address, path } => {
                let request = format!("GET {path}/tables/{LEDGER}/scan?encoding=text&limit={PAGE_LEN}");
                let (mut records, mut cursor) = (Vec::new(), String::new());
                loop {
                    let page = http_json(client, address, &format!("{request}{cursor}"), "").await?;
                    records.extend_from_slice(records_in(&page)?);
                    let Some(next) = page["cursor"].as_str() else { break };
                    cursor = format!("&cursor={next}");
                }
                scanned_json(&records)
            }
            Self::Process(process, name) => {
                let request =
                    json!({"op": "scan", "snapshot": name, "page_size": PAGE_LEN, "limit": SCAN_LIMIT});
                let response = ask(process, request).await?;
                scanned_json(records_in(&response)?)
            }
        };
        Ok(values?)
    }

    /// If a fault keeps the snapshot from being closed, it ends when its time is over.
    pub async fn close(self) {
        let _is_closed = match self {
            Self::Sdk(snapshot, _) => snapshot.close().await.is_ok(),
            Self::Http { client, address, path } => {
                http(client, address, &format!("DELETE {path}"), "").await.is_ok()
            }
            Self::Process(process, name) => {
                ask(process, json!({"op": "close_snapshot", "name": name})).await.is_ok()
            }
        };
    }
}

/// Returns the body of the response, or `None` for an absent record.
async fn http(client: &Client, address: &str, request: &str, json: &str) -> Result<Option<String>> {
    let response = client.http_at(address, request, json, &[200, 201, 204, 404, 410, 501]).await?;
    if response.status < 300 {
        return Ok(Some(response.body));
    }
    let problem: Value = serde_json::from_str(&response.body).unwrap_or_default();
    let text = format!("{request} has the status {}: {}", response.status, response.body);
    match problem["code"].as_str() {
        Some("NOT_FOUND") => Ok(None),
        Some("SNAPSHOT_EXPIRED") => Err(ReadError::Expired(text)),
        // An old proxy does not know the path.
        Some("NOT_SUPPORTED" | "INVALID_ARGUMENT") => Err(ReadError::Unsupported(text)),
        _ => Err(CallError::Wrong(text).into()),
    }
}

async fn http_json(client: &Client, address: &str, request: &str, json: &str) -> Result<Value> {
    let body = http(client, address, request, json).await?.unwrap_or_default();
    serde_json::from_str(&body).map_err(|_| CallError::Wrong(format!("{request} returns {body:?}")).into())
}

async fn ask(process: &SdkProcess, request: Value) -> Result<Value> {
    let response = process.ask(LEDGER, request).await;
    let text = response.to_string();
    Err(match response["error"].as_str() {
        None => return Ok(response),
        Some("SNAPSHOT_EXPIRED") => ReadError::Expired(text),
        Some("NOT_SUPPORTED") => ReadError::Unsupported(text),
        // The adapters have no name for NOT_PRIMARY or DISK_FULL.
        Some("UNAVAILABLE" | "OTHER") => CallError::Refused(text).into(),
        Some(_) => CallError::Wrong(text).into(),
    })
}

fn lacks(what: &str, response: &Value) -> CallError {
    CallError::Wrong(format!("a response lacks {what}: {response}"))
}

fn records_in(response: &Value) -> Reply<&[Value]> {
    response["records"].as_array().map(Vec::as_slice).ok_or_else(|| lacks("its records", response))
}

fn value_in(record: &Value) -> &[u8] {
    record["value"].as_str().unwrap_or("").as_bytes()
}

fn number_in(key: &str, record: &Value) -> Option<Reply<i64>> {
    (!record.is_null()).then(|| number(key, value_in(record)))
}

fn scanned_json(records: &[Value]) -> Reply<Values> {
    scanned(records.iter().map(|record| {
        // The adapters list the hash key and the sort key.
        let key = record["key"].as_str().or(record["key"][0].as_str());
        (key.unwrap_or("").as_bytes(), value_in(record))
    }))
}
