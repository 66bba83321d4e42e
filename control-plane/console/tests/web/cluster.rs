//! A simulated control plane that enforces rights as the access service does.

use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::sync::Arc;
use undb_console::web::{AdminCalls, RecordPage, RecordQuery};
use undb_proto::v1::{self, ErrorCode, change_plan_request::Change};
use undb_sdk::{Error, Result};

pub const ADMIN: &str = "admin-token";
pub const CLIENT: &str = "client-token";
/// A whole number of days.
pub const START_MS: u64 = 20_000 * 86_400_000;

/// A user administers the tables whose names begin with the user's name.
pub fn user_token(user: &str) -> String {
    undb_access::new_token(user, [7; 32])
}

#[derive(Clone, Copy, Default, PartialEq)]
pub enum Control {
    #[default]
    Answers,
    Hangs,
    Fails,
}

#[derive(Clone, Default)]
pub struct Cluster {
    pub tables: Vec<v1::TableUsage>,
    pub stores: Vec<v1::StoreStatus>,
    pub problems: Vec<String>,
    /// Used for every message, key and holder.
    pub text: String,
    pub control: Control,
    pub revoked: Vec<String>,
    pub calls: Vec<String>,
    pub is_plan_approved: bool,
}

pub fn table(table_id: u64, name: &str, shards: u64) -> v1::TableUsage {
    v1::TableUsage {
        table_id,
        name: name.into(),
        store_cluster: "default".into(),
        replication: 3,
        state: v1::TableState::TableReady as i32,
        partitioning: v1::Partitioning::Range as i32,
        shards,
        shards_available: shards,
        shards_reported: shards,
        live_bytes: table_id << 20,
        live_keys: table_id * 1000,
        reads_per_s: table_id * 7 % 1000,
        writes_per_s: 10,
        quota: Some(v1::Quota { bytes: 100 << 30, ..Default::default() }),
        ..Default::default()
    }
}

/// Returns adjacent ranges from their first keys and their reads. `None` stands for shards that have not reported.
pub fn heat<K: AsRef<[u8]>>(ranges: &[(K, Option<u64>)]) -> Vec<v1::RangeLoad> {
    let key = |at: usize| match ranges.get(at).map(|range| range.0.as_ref()) {
        None | Some(b"") => bytes::Bytes::new(),
        Some(key) => undb_types::split_point(key),
    };
    let range = |at: usize| v1::RangeLoad {
        range: Some(v1::KeyRange { start: key(at), end: key(at + 1) }),
        first_shard_id: 1000 + at as u64,
        shards: 1,
        shards_reported: ranges[at].1.is_some().into(),
        reads_per_s: ranges[at].1.unwrap_or(0),
        ..Default::default()
    };
    (0..ranges.len()).map(range).collect()
}

impl Cluster {
    pub fn new(tables: Vec<v1::TableUsage>, stores: u64) -> Self {
        let store = |store_id| v1::StoreStatus {
            store: Some(v1::StoreRecord {
                store_id,
                address: format!("store-{store_id}.undb:7400"),
                store_cluster: "default".into(),
                state: v1::StoreState::StoreUp as i32,
                ..Default::default()
            }),
            alive: true,
            stats: Some(v1::StoreStats {
                disk_bytes: 1 << 30,
                capacity_bytes: 1 << 40,
                free_bytes: (1 << 40) - (1 << 30),
                ..Default::default()
            }),
            ..Default::default()
        };
        Self { tables, stores: (1..=stores).map(store).collect(), text: "text".into(), ..Default::default() }
    }

    pub fn sample(&self, now_ms: u64) -> v1::ReadUsageResponse {
        let (tables, stores) = (self.tables.clone(), self.stores.clone());
        v1::ReadUsageResponse { cluster_id: "test".into(), now_ms, tables, stores, ..Default::default() }
    }

    fn status(&self) -> v1::StatusResponse {
        v1::StatusResponse {
            healthy: self.problems.is_empty(),
            problems: self.problems.clone(),
            stores: self.stores.clone(),
            tables: self.tables.len() as u64,
            shards: self.tables.iter().map(|table| table.shards).sum(),
            shards_available: self.tables.iter().map(|table| table.shards_available).sum(),
            ..Default::default()
        }
    }

    /// The shards of table N have the ids from N * 1000.
    fn objects(&self, kind: &str, table: &v1::TableUsage) -> Vec<Value> {
        let text = &self.text;
        let object =
            |name: String, spec, status| json!({"metadata": {"name": name}, "spec": spec, "status": status});
        let shard = |at: u64| {
            let replica =
                |id: u64| json!({"replica": id, "store": id, "role": text, "answers": true, "fault": text});
            let status = json!({
                "ready": at < table.shards_available, "reason": text, "leader": null, "liveBytes": at,
                "move": {"from": 1, "to": 2, "step": text}, "replicas": ([1, 2, 3].map(replica)),
            });
            object(
                (table.table_id * 1000 + at).to_string(),
                json!({"table": table.name, "start": text, "end": text}),
                status,
            )
        };
        match kind {
            "tables" => {
                let status = json!({
                    "tableId": table.table_id, "ready": true, "shards": table.shards, "hotKeys": [text],
                    "shardsAvailable": table.shards_available, "quota": {"message": text},
                });
                vec![object(table.name.clone(), json!({"storeCluster": "default"}), status)]
            }
            "shards" => (0..table.shards).map(shard).collect(),
            "plans" if table.table_id == 1 => {
                let change = json!({"table": table.name, "tableId": 1, "from": text, "to": text, "window": text, "bytesPerSecond": 1});
                let effect = json!({"storeCluster": text, "before": {"stores": 3, "diskPercent": 90}, "after": {"stores": 3}});
                let step = json!({"action": {"move": change}, "reason": text, "bytes": 1, "durationSeconds": 1, "effects": [effect]});
                let spec = json!({"steps": [step], "shortfalls": [{"message": text}], "approved": self.is_plan_approved});
                let phase = if self.is_plan_approved { "Approved" } else { "Proposed" };
                vec![object("plan-1".into(), spec, json!({"phase": phase, "reason": text}))]
            }
            _ if kind == "plans" || table.table_id > 100 => Vec::new(),
            "links" => {
                let status = json!({"phase": "NeedsRepair", "reason": text, "role": text, "primary": text, "lagMs": 1500});
                vec![object(text.clone(), json!({"table": table.name, "site": text}), status)]
            }
            "tenants" => {
                let spec = json!({"limits": {"tables": 4, "bytes": "10Gi"}});
                vec![object(text.clone(), spec, json!({"used": {"tables": 3, "shards": 7, "bytes": "1Gi"}}))]
            }
            "processes" => vec![object(
                text.clone(),
                json!({"role": text, "group": text, "host": text, "node": text, "address": text, "storeId": 1}),
                json!({"state": "NotReady", "reason": text, "version": text}),
            )],
            "storerequests" | "tablerequests" => {
                let name = if kind == "storerequests" { "1".into() } else { table.name.clone() };
                vec![object(
                    name,
                    json!({}),
                    json!({"readP99Seconds": 0.565, "errorsPerSecond": 2, "topError": text}),
                )]
            }
            "events" | "backupreports" => {
                vec![object(text.clone(), json!({}), json!({"message": text, "reason": text}))]
            }
            "migrations" => {
                vec![object(text.clone(), json!({"table": table.name, "to": text}), json!({"reason": text}))]
            }
            _ => vec![object(
                table.table_id.to_string(),
                json!({"holder": text, "stores": [1]}),
                json!({"phase": text}),
            )],
        }
    }
}

pub struct Client {
    pub cluster: Arc<Mutex<Cluster>>,
    /// None: the cluster has no tokens.
    pub token: Option<String>,
}

fn rejected<T>(code: ErrorCode) -> Result<T> {
    Err(Error::Rejected { code, message: code.as_str_name().into() })
}

impl Client {
    /// `answer` gets the prefix of the caller's tables, which is empty for an administrator.
    async fn call<T>(
        &self,
        name: String,
        for_users: bool,
        answer: impl FnOnce(&Cluster, &str) -> Result<T>,
    ) -> Result<T> {
        self.cluster.lock().calls.push(name);
        let control = self.cluster.lock().control;
        if control == Control::Hangs {
            tokio::time::sleep(std::time::Duration::from_secs(16)).await;
        }
        if control != Control::Answers {
            let message = "no process holds the control lease".into();
            return Err(Error::Unavailable { code: ErrorCode::Unavailable, message });
        }
        let (cluster, token) = (self.cluster.lock(), self.token.as_deref().unwrap_or(ADMIN));
        match undb_access::user_of_token(token) {
            _ if cluster.revoked.iter().any(|revoked| revoked == token) => {
                rejected(ErrorCode::Unauthenticated)
            }
            Some(user) if for_users => answer(&cluster, user),
            None if token == ADMIN => answer(&cluster, ""),
            None if token != CLIENT => rejected(ErrorCode::Unauthenticated),
            _ => rejected(ErrorCode::PermissionDenied),
        }
    }
}

impl AdminCalls for Client {
    fn status(&self) -> BoxFuture<'_, Result<v1::StatusResponse>> {
        Box::pin(self.call("status".into(), false, |cluster, _| Ok(cluster.status())))
    }

    fn get<'a>(&'a self, kind: &'a str, name: &'a str, table: &'a str) -> BoxFuture<'a, Result<Vec<String>>> {
        let for_users = kind == "tables" || (kind == "shards" && name.is_empty() && !table.is_empty());
        Box::pin(self.call(format!("get {kind} {name}/{table}"), for_users, move |cluster, prefix| {
            let is_meant = |t: &&v1::TableUsage| match (kind, name) {
                ("shards", "") => table.is_empty() || t.name == table,
                ("shards", id) => id.parse::<u64>().is_ok_and(|id| id / 1000 == t.table_id),
                _ => name.is_empty() || t.name == name,
            };
            let tables = cluster.tables.iter().filter(is_meant).filter(|t| t.name.starts_with(prefix));
            let objects = tables.flat_map(|table| cluster.objects(kind, table));
            let objects = objects.filter(|object| name.is_empty() || object["metadata"]["name"] == name);
            let found: Vec<String> = objects.map(|object| object.to_string()).collect();
            if found.is_empty() && !name.is_empty() { rejected(ErrorCode::NotFound) } else { Ok(found) }
        }))
    }

    fn change_plan<'a>(&'a self, name: &'a str, change: Change) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let exists =
                |_: &Cluster, _: &str| if name == "plan-1" { Ok(()) } else { rejected(ErrorCode::NotFound) };
            self.call("change plan".into(), false, exists).await?;
            self.cluster.lock().is_plan_approved |= matches!(change, Change::Approve(_));
            Ok(true)
        })
    }

    fn explain<'a>(&'a self, _: &'a str, _: &'a str) -> BoxFuture<'a, Result<Vec<String>>> {
        Box::pin(self.call("explain".into(), false, |cluster, _| Ok(vec![cluster.text.clone()])))
    }

    fn records(&self, query: RecordQuery) -> BoxFuture<'_, Result<RecordPage>> {
        Box::pin(self.call(
            format!("records {:?} {:?}", query.span, query.cursor),
            true,
            move |cluster, prefix| {
                if !query.table.starts_with(prefix) {
                    return rejected(ErrorCode::PermissionDenied);
                }
                let bytes = bytes::Bytes::from([cluster.text.as_bytes(), b"\\\xff"].concat());
                let record = v1::Record { value: bytes.clone(), ..Default::default() };
                let key = undb_sdk::Key::new(bytes.clone(), bytes.clone());
                Ok(RecordPage {
                    records: vec![(key, record.into())],
                    next: Some(bytes),
                    lacks_tagged_keys: false,
                })
            },
        ))
    }

    fn may_stop(&self, _: u64) -> BoxFuture<'_, Result<v1::DisruptionResponse>> {
        Box::pin(self.call("gate".into(), false, |cluster, _| {
            let (table, message) = (cluster.tables[0].name.clone(), cluster.text.clone());
            let blocking = vec![v1::BlockingShard { shard_id: 1000, table, message, ..Default::default() }];
            Ok(v1::DisruptionResponse {
                done: cluster.problems.is_empty(),
                blocking,
                blocking_count: 1,
                ..Default::default()
            })
        }))
    }

    fn audit(&self, limit: u32) -> BoxFuture<'_, Result<Vec<v1::AuditEntry>>> {
        Box::pin(self.call("audit".into(), false, move |cluster, _| {
            let [who, from, what, result] = [(); 4].map(|()| cluster.text.clone());
            Ok(vec![v1::AuditEntry { who, from, what, result, ..Default::default() }; limit as usize])
        }))
    }
}
