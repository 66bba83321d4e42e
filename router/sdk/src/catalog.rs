//! Creating, listing and deleting tables (docs/develop/tables.md).
//!
//! Each call consists of steps that are safe to repeat. [`Admin`] runs them, either in this process or in the proxy behind a gateway.

use crate::{Admin, Client, Error, ErrorCode, Kind, Result, Table};
use futures::future::BoxFuture;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use undb_gateway::v1 as gw;
use undb_proto::v1;

/// The annotation by which a repeated request recognizes the table that it has created.
const CREATION_ID: &str = "undb.io/creation-id";
const CREATION_ID_BYTES_MAX: usize = 128;
const READY_WITHIN: Duration = Duration::from_secs(60);
const READY_POLL: Duration = Duration::from_millis(100);

/// The settings of a new table. The cluster supplies the defaults, and validates the rest.
#[derive(Clone, Debug, Default)]
pub struct TableOptions {
    settings: gw::TableSettings,
    ttl: Duration,
    change_retention: Option<Duration>,
    if_not_exists: bool,
    wait: Option<Duration>,
}

impl TableOptions {
    /// Returns the defaults: a range table with one shard and three replicas.
    pub fn new() -> Self {
        Self::default()
    }

    /// Spreads the keys by their hash instead of keeping them in order.
    pub fn hashed(mut self) -> Self {
        self.settings.hashed = true;
        self
    }

    /// Makes it a hash table with this many shards. The default is 8.
    pub fn shards(mut self, shards: u32) -> Self {
        self.settings.shards = Some(shards);
        self
    }

    /// Sets the keys at which the shards of a range table begin, in ascending order.
    pub fn split_keys<K: Into<String>>(mut self, keys: impl IntoIterator<Item = K>) -> Self {
        self.settings.split_keys = keys.into_iter().map(Into::into).collect();
        self
    }

    /// Stores every key under its own name even while an upgrade from version 0.1.2 is not finalized. Otherwise it has no effect.
    pub fn literal_keys(mut self) -> Self {
        self.settings.literal_keys = true;
        self
    }

    /// Sets the number of replicas of each shard: 1, 3, 5 or 7.
    pub fn replicas(mut self, replicas: u32) -> Self {
        self.settings.replicas = Some(replicas);
        self
    }

    /// Sets the StoreCluster that stores the table.
    pub fn store_cluster(mut self, name: impl Into<String>) -> Self {
        self.settings.store_cluster = name.into();
        self
    }

    /// Sets the TTL of records that set none, in whole seconds.
    pub fn ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// Sets the size at which writes are rejected.
    pub fn quota_bytes(mut self, bytes: u64) -> Self {
        self.settings.quota_bytes = Some(bytes);
        self
    }

    /// Records the table's changes, and keeps them for this long, which must be at least an hour.
    pub fn changes(self, retention: Duration) -> Self {
        Self { change_retention: Some(retention), ..self }
    }

    /// Accepts an existing table, whatever its settings are, unless it lacks the [literal keys](Self::literal_keys) that are requested.
    pub fn if_not_exists(self) -> Self {
        Self { if_not_exists: true, ..self }
    }

    /// Sets how long to wait until the table is ready. The default is 60 seconds.
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait: Some(wait), ..self }
    }

    fn to_request(&self, table: &str) -> Result<gw::CreateTableRequest> {
        let seconds = |time: Duration| match time.subsec_nanos() {
            0 => Ok(time.as_secs()),
            _ => Err(Error::invalid(format!("the times of a table must be whole seconds, not {time:?}"))),
        };
        let settings = gw::TableSettings {
            ttl_seconds: seconds(self.ttl)?,
            change_retention_seconds: self.change_retention.map(seconds).transpose()?,
            ..self.settings.clone()
        };
        Ok(gw::CreateTableRequest {
            table: table.into(),
            settings: Some(settings),
            creation_id: creation_id(),
        })
    }
}

/// The properties and the state of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TableInfo {
    /// Its name.
    pub name: String,
    /// A table that is created again under the same name has another id.
    pub id: u64,
    /// True for range partitioning, and false for hash partitioning.
    pub ordered: bool,
    /// The current number of shards.
    pub shards: u32,
    /// The replication factor.
    pub replicas: u32,
    /// True if all its shards serve requests.
    pub ready: bool,
    /// Why it is not ready, or another problem. It is empty if there is none.
    pub reason: String,
}

impl Client {
    /// Creates a table, waits until it is ready, and opens it. This needs the right to administer the table.
    ///
    /// An existing table is never changed. It is an error with the code `ALREADY_EXISTS`, unless the options have
    /// [`if_not_exists`](TableOptions::if_not_exists). If the wait runs out, the error is [`Error::DeadlineExceeded`], and the
    /// table remains.
    pub fn create_table<'a>(&'a self, name: &'a str, options: TableOptions) -> BoxFuture<'a, Result<Table>> {
        Box::pin(async move {
            let (request, timeout) = (options.to_request(name)?, self.core.options.timeouts.admin);
            let is_created = match self.find_table(name).await {
                Ok(_) => false,
                Err(Error::TableNotFound { .. }) => match &self.core.gateway {
                    Some(gateway) => {
                        gateway.create_table(&request, timeout).await.map_err(unknown_outcome)?
                    }
                    None => self.admin().create_table(&request).await?,
                },
                Err(error) => return Err(error),
            };
            if !is_created && !options.if_not_exists {
                let message = format!(
                    "table {name:?} exists, and was not changed; use `if_not_exists`, or change it with `undb set`"
                );
                return Err(Error::Rejected { code: ErrorCode::AlreadyExists, message });
            }
            let table = self.open_when_ready(name, options.wait.unwrap_or(READY_WITHIN)).await?;
            if options.settings.literal_keys && table.hash_tags() {
                return Err(lacks_literal_keys(name));
            }
            Ok(table)
        })
    }

    /// Returns the tables that the client may administer, in the order of their names.
    pub fn list_tables(&self) -> BoxFuture<'_, Result<Vec<TableInfo>>> {
        Box::pin(self.describe_tables(""))
    }

    /// Deletes a table. Its data is kept for seven days, during which `undb undelete table` brings it back.
    pub fn delete_table<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.remove_table(name, false))
    }

    /// Deletes a table and its data immediately and permanently.
    pub fn delete_table_now<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.remove_table(name, true))
    }

    async fn remove_table(&self, name: &str, now: bool) -> Result<()> {
        let request =
            gw::DeleteTableRequest { table: name.into(), table_id: self.find_table(name).await?.id, now };
        match &self.core.gateway {
            Some(gateway) => gateway
                .delete_table(&request, self.core.options.timeouts.admin)
                .await
                .map_err(unknown_outcome)?,
            None => self.admin().delete_table(&request).await?,
        }
        self.core.close_table(name);
        Ok(())
    }

    async fn describe_tables(&self, name: &str) -> Result<Vec<TableInfo>> {
        let tables = match &self.core.gateway {
            Some(gateway) => gateway.list_tables(name, self.core.options.timeouts.admin).await?,
            None => self.admin().list_tables(name).await?,
        };
        let convert = |table: gw::TableInfo| {
            let gw::TableInfo { name, id, ordered, shards, replicas, ready, reason } = table;
            TableInfo { name, id, ordered, shards, replicas, ready, reason }
        };
        Ok(tables.into_iter().map(convert).collect())
    }

    async fn find_table(&self, name: &str) -> Result<TableInfo> {
        require_name(name)?;
        self.describe_tables(name).await?.pop().ok_or_else(|| Error::TableNotFound { table: name.into() })
    }

    async fn open_when_ready(&self, name: &str, wait: Duration) -> Result<Table> {
        let began = Instant::now();
        loop {
            let reason = match self.find_table(name).await {
                Ok(info) if info.ready => match self.table(name).await {
                    Ok(table) if table.id() == info.id => return Ok(table),
                    Ok(_) | Err(Error::TableNotFound { .. }) => {
                        // The route can be that of a deleted table with the same name.
                        self.core.close_table(name);
                        "its route has not arrived".to_owned()
                    }
                    Err(error) if error.kind() == Kind::Retry => error.to_string(),
                    Err(error) => return Err(error),
                },
                Ok(info) => info.reason,
                Err(error) if error.kind() == Kind::Retry => error.to_string(),
                Err(error) => return Err(error),
            };
            if began.elapsed() >= wait {
                let last = format!(
                    "table {name:?} exists, but is not ready yet: {reason}; `undb describe table {name}` shows its progress"
                );
                return Err(Error::DeadlineExceeded { waited: began.elapsed(), last });
            }
            sleep(READY_POLL).await;
        }
    }
}

fn lacks_literal_keys(table: &str) -> Error {
    let message = format!(
        "table {table:?} exists without literal keys, and its naming cannot be changed; create a table with another name"
    );
    Error::Rejected { code: ErrorCode::AlreadyExists, message }
}

fn require_name(name: &str) -> Result<()> {
    if name.is_empty() { Err(Error::invalid("the table name must not be empty")) } else { Ok(()) }
}

fn creation_id() -> String {
    format!("{:032x}", rand::random::<u128>())
}

/// An administrative call that has run out of time or lost its connection may still have taken effect.
fn unknown_outcome(error: Error) -> Error {
    if error.kind() == Kind::Retry { Error::Ambiguous { reason: error.to_string() } } else { error }
}

/// Returns the spec of a Table with only the fields that were given.
fn spec(settings: &gw::TableSettings) -> Value {
    let mut spec = json!({"ttlSeconds": settings.ttl_seconds});
    if settings.hashed || settings.shards.is_some() {
        spec["partitioning"]["type"] = "hash".into();
    }
    if let Some(shards) = settings.shards {
        spec["partitioning"]["shards"] = shards.into();
    }
    if !settings.split_keys.is_empty() {
        spec["partitioning"]["splitKeys"] = json!(settings.split_keys);
    }
    if settings.literal_keys {
        spec["literalKeys"] = true.into();
    }
    if let Some(factor) = settings.replicas {
        spec["replication"]["factor"] = factor.into();
    }
    if !settings.store_cluster.is_empty() {
        spec["storeCluster"] = json!(settings.store_cluster);
    }
    if let Some(bytes) = settings.quota_bytes {
        spec["quota"]["bytes"] = bytes.into();
    }
    if let Some(seconds) = settings.change_retention_seconds {
        spec["changes"]["retentionSeconds"] = seconds.into();
    }
    spec
}

fn describe(object: &Value) -> gw::TableInfo {
    let status = &object["status"];
    let count = |name: &str| status[name].as_u64().and_then(|count| count.try_into().ok()).unwrap_or(0_u32);
    gw::TableInfo {
        name: object["metadata"]["name"].as_str().unwrap_or_default().into(),
        id: status["tableId"].as_u64().unwrap_or(0),
        ordered: object["spec"]["partitioning"]["type"] != "hash",
        shards: count("shards"),
        replicas: count("replication"),
        ready: status["ready"] == true && count("shardsWithOldOptions") == 0,
        reason: status["reason"].as_str().unwrap_or_default().into(),
    }
}

/// The calls of the gateway on tables, as its `.proto` file describes them.
#[doc(hidden)] // For proxies and the command line.
impl Admin {
    pub async fn list_tables(&self, name: &str) -> Result<Vec<gw::TableInfo>> {
        let mut tables: Vec<_> = self.table_objects(name).await?.iter().map(describe).collect();
        tables.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(tables)
    }

    /// Returns true if a request with this creation id has created the table.
    pub async fn create_table(&self, request: &gw::CreateTableRequest) -> Result<bool> {
        Ok(self.create_if_absent(request, false).await?.is_some())
    }

    /// Creates a table without waiting for it. Returns the control plane's warnings, or `None` if the table exists.
    pub fn create_table_with<'a>(
        &'a self,
        name: &'a str,
        options: &'a TableOptions,
        dry_run: bool,
    ) -> BoxFuture<'a, Result<Option<Vec<String>>>> {
        Box::pin(async move { self.create_if_absent(&options.to_request(name)?, dry_run).await })
    }

    async fn create_if_absent(
        &self,
        request: &gw::CreateTableRequest,
        dry_run: bool,
    ) -> Result<Option<Vec<String>>> {
        let (table, settings) = (&request.table, request.settings.clone().unwrap_or_default());
        require_name(table)?;
        crate::op::check_max("bytes of a creation id", request.creation_id.len(), CREATION_ID_BYTES_MAX)?;
        let id = if request.creation_id.is_empty() { creation_id() } else { request.creation_id.clone() };
        let (mut found, mut warnings) = (self.table_objects(table).await?, Vec::new());
        if found.is_empty() {
            let object = json!({
                "apiVersion": "undb.io/v1alpha1", "kind": "Table",
                "metadata": {"name": table, "annotations": {CREATION_ID: id}},
                "spec": spec(&settings),
            });
            let apply = v1::ApplyRequest {
                object_json: object.to_string(),
                dry_run,
                create_only: true,
                ..Default::default()
            };
            let applied = self.send_apply(apply).await;
            if dry_run {
                return applied.map(|outcome| (outcome.result == "created").then_some(outcome.warnings));
            }
            match applied {
                Ok(outcome) => warnings = outcome.warnings,
                Err(error) if error.code() == ErrorCode::AlreadyExists => {}
                Err(error) => return Err(unknown_outcome(error)),
            }
            found = self.table_objects(table).await.map_err(unknown_outcome)?;
        }
        let own = found.iter().find(|object| object["metadata"]["annotations"][CREATION_ID] == id);
        if settings.literal_keys && found.iter().any(|object| object["status"]["literalKeys"] != true) {
            return Err(lacks_literal_keys(table));
        }
        Ok(own.map(|_| warnings))
    }

    pub async fn delete_table(&self, request: &gw::DeleteTableRequest) -> Result<()> {
        require_name(&request.table)?;
        self.delete_table_by_id(&request.table, request.table_id, request.now).await.map_err(unknown_outcome)
    }

    /// Returns the table with this name if there is one, or all tables if the name is empty.
    async fn table_objects(&self, name: &str) -> Result<Vec<Value>> {
        let texts = match self.get("tables", name, "").await {
            Err(error) if error.code() == ErrorCode::TableNotFound => Vec::new(),
            texts => texts?,
        };
        let parse = |text: String| {
            serde_json::from_str(&text).map_err(|error| Error::Fatal {
                code: ErrorCode::Internal,
                message: format!("the control plane sent an invalid table: {error}"),
            })
        };
        texts.into_iter().map(parse).collect()
    }
}
