//! A viewer: one token, its rights, and the calls that are made with it.

use super::cache::{Cache, DEADLINE, Panel, RIGHTS, Timing};
use super::objects::{BackupReport, Event, Lease, Link, Migration, Process, Requests, Shard, Table, Tenant};
use super::{AdminCalls, Connect, RecordPage, RecordQuery};
use crate::web::problem::Problem;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use undb_planner::StoredPlan;
use undb_proto::v1::{self, ErrorCode, change_plan_request::Change};
use undb_sdk::Error;

const FRESH_FOR: Duration = Duration::from_secs(2);
/// Less than the minute for which a user's rights are trusted.
const FRESH_FOR_MAX: Duration = Duration::from_secs(50);
/// An answer that costs cluster control a visit to every shard is reused for one second per this many shards.
const SHARDS_PER_SECOND: u64 = 2_000;
/// The wait for each further panel, once a page has waited in vain for the viewer's rights.
const WAIT_DURING_OUTAGE: Duration = Duration::from_millis(250);
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);
const RECORDS_TIMEOUT: Duration = Duration::from_secs(3);
const AUDIT_ENTRIES_MAX: u32 = 1_000;

/// Everything that is cached for a token belongs to its `Viewer`, so no other token can reach it.
pub(in crate::web) struct Viewer {
    pub name: String,
    admin: Arc<dyn AdminCalls>,
    is_administrator: bool,
    has_token: bool,
    cache: Cache,
    cluster_shards: AtomicU64,
    is_in_outage: AtomicBool,
}

/// What the cluster has last answered to the viewer's own token.
pub(in crate::web) enum Rights {
    /// The token may read the status, so it may see everything.
    Administrator(Panel<v1::StatusResponse>),
    /// The tables that the user administers, by id.
    User(Panel<BTreeMap<u64, Table>>),
}

impl Viewer {
    /// Returns the only viewer of a cluster without tokens.
    pub fn anonymous(connect: &Connect) -> Result<Self, Problem> {
        let admin = connect(None).map_err(|error| Problem::unavailable(error.to_string()))?;
        Ok(Self { has_token: false, ..Self::new(admin, String::new(), true) })
    }

    /// Finds out which kind of token this is. [`Self::rights`] must succeed before the token counts as valid.
    pub async fn with_token(connect: &Connect, token: &str) -> Result<Self, Problem> {
        let admin = connect(Some(token)).map_err(|error| Problem::unavailable(error.to_string()))?;
        // Asking for the status with a user's token would write a refusal to the audit log.
        if let Some(user) = undb_access::user_of_token(token) {
            return Ok(Self::new(admin, user.to_owned(), false));
        }
        let status = tokio::time::timeout(LOGIN_TIMEOUT, admin.status()).await;
        match status {
            Ok(Ok(_)) => Ok(Self::new(admin, "administrator".into(), true)),
            Ok(Err(error)) if error.code() == ErrorCode::PermissionDenied => {
                Ok(Self::new(admin, "service account".into(), false))
            }
            Ok(Err(error)) if error.code() == ErrorCode::Unauthenticated => Err(invalid_token()),
            Ok(Err(_)) | Err(_) => Err(unverified()),
        }
    }

    fn new(admin: Arc<dyn AdminCalls>, name: String, is_administrator: bool) -> Self {
        Self {
            name,
            admin,
            is_administrator,
            has_token: true,
            cache: Cache::default(),
            cluster_shards: AtomicU64::new(0),
            is_in_outage: AtomicBool::new(false),
        }
    }

    pub fn set_cluster_size(&self, shards: u64) {
        self.cluster_shards.store(shards, Ordering::Relaxed);
    }

    /// Fails with status 401 if the cluster refuses the token. During an outage it returns the last rights.
    pub async fn rights(&self) -> Result<Rights, Problem> {
        let admin = self.admin.clone();
        if self.is_administrator {
            let call = async move { Ok((admin.status().await?, 0)) };
            let timing = Timing { fresh_for: FRESH_FOR, wait: DEADLINE };
            return self
                .confirmed(self.cache.fetch(RIGHTS.into(), timing, call).await)
                .map(Rights::Administrator);
        }
        let call = async move {
            let (tables, _) = parsed::<Table>(admin.get("tables", "", "").await?)?;
            Ok((BTreeMap::from_iter(tables.into_iter().map(|table| (table.status.table_id, table))), 0))
        };
        let timing = Timing { wait: DEADLINE, ..self.expensive() };
        self.confirmed(self.cache.fetch(RIGHTS.into(), timing, call).await).map(Rights::User)
    }

    fn confirmed<T>(&self, panel: Panel<T>) -> Result<Panel<T>, Problem> {
        self.is_in_outage.store(panel.failure.is_some(), Ordering::Relaxed);
        match panel.failure.as_ref().map(|failure| failure.code) {
            Some(ErrorCode::Unauthenticated | ErrorCode::PermissionDenied) if !self.has_token => {
                Err(Problem::forbidden(
                    "The cluster requires a token. Set `admin_token_file` in the planner's configuration.",
                ))
            }
            Some(ErrorCode::Unauthenticated) => Err(invalid_token()),
            Some(ErrorCode::PermissionDenied) => Err(Problem::unauthenticated(
                "This token may not list tables. Use the administrators' token or a user's token, not the \
                 client token.",
            )),
            _ if self.has_token && panel.value.is_none() => Err(unverified()),
            _ => Ok(panel),
        }
    }

    fn cheap(&self) -> Timing {
        let wait = if self.is_in_outage.load(Ordering::Relaxed) { WAIT_DURING_OUTAGE } else { DEADLINE };
        Timing { fresh_for: FRESH_FOR, wait }
    }

    fn expensive(&self) -> Timing {
        let seconds = self.cluster_shards.load(Ordering::Relaxed) / SHARDS_PER_SECOND;
        Timing { fresh_for: Duration::from_secs(seconds).clamp(FRESH_FOR, FRESH_FOR_MAX), ..self.cheap() }
    }

    async fn objects<T>(&self, kind: &'static str, name: &str, table: &str, timing: Timing) -> Panel<Vec<T>>
    where
        T: DeserializeOwned + Send + Sync + 'static,
    {
        let (admin, name, table) = (self.admin.clone(), name.to_owned(), table.to_owned());
        let key = format!("get {kind} {name:?} {table:?}");
        self.cache.fetch(key, timing, async move { parsed(admin.get(kind, &name, &table).await?) }).await
    }

    pub async fn table(&self, name: &str) -> Panel<Table> {
        first(self.objects("tables", name, "", self.cheap()).await)
    }

    pub async fn shard(&self, shard_id: u64) -> Panel<Shard> {
        first(self.objects("shards", &shard_id.to_string(), "", self.cheap()).await)
    }

    /// Returns the shards of a table, or all shards if `table` is empty.
    pub async fn shards(&self, table: &str) -> Panel<Vec<Shard>> {
        self.objects("shards", "", table, self.expensive()).await
    }

    pub async fn migrations(&self) -> Panel<Vec<Migration>> {
        self.objects("migrations", "", "", self.expensive()).await
    }

    pub async fn links(&self) -> Panel<Vec<Link>> {
        self.objects("links", "", "", self.expensive()).await
    }

    pub async fn tenants(&self) -> Panel<Vec<Tenant>> {
        self.objects("tenants", "", "", self.expensive()).await
    }

    pub async fn leases(&self) -> Panel<Vec<Lease>> {
        self.objects("leases", "", "", self.cheap()).await
    }

    pub async fn processes(&self) -> Panel<Vec<Process>> {
        self.objects("processes", "", "", self.cheap()).await
    }

    pub async fn store_requests(&self) -> Panel<Vec<Requests>> {
        self.objects("storerequests", "", "", self.cheap()).await
    }

    pub async fn table_requests(&self) -> Panel<Vec<Requests>> {
        self.objects("tablerequests", "", "", self.cheap()).await
    }

    pub async fn events(&self) -> Panel<Vec<Event>> {
        self.objects("events", "", "", self.cheap()).await
    }

    pub async fn backup_reports(&self) -> Panel<Vec<BackupReport>> {
        self.objects("backupreports", "", "", self.cheap()).await
    }

    /// The answer is never cached. An error does not reveal whether a table that the viewer may not read exists.
    pub async fn records(&self, query: RecordQuery) -> Result<RecordPage, Problem> {
        let Ok(answer) = tokio::time::timeout(RECORDS_TIMEOUT, self.admin.records(query)).await else {
            return Err(Problem::unavailable(
                "The table has not answered in time. Its shards or the routers may be unavailable.",
            ));
        };
        answer.map_err(|error| match error.code() {
            ErrorCode::Unauthenticated => invalid_token(),
            ErrorCode::PermissionDenied => Problem::forbidden(
                "You may not read these keys. If your policy covers only some keys, enter its prefix or an exact key.",
            ),
            ErrorCode::TableNotFound => Problem::not_found("There is no table of this name."),
            _ if error.kind() == undb_sdk::Kind::Reject => Problem::bad_request(format!("The read was refused: {error}.")),
            _ => Problem::unavailable(format!("The table cannot be read now: {error}.")),
        })
    }

    /// The answer is never reused, so that the page after an approval shows it.
    pub async fn plans(&self) -> Panel<Vec<StoredPlan>> {
        self.objects("plans", "", "", Timing { fresh_for: Duration::ZERO, ..self.cheap() }).await
    }

    pub async fn change_plan(&self, name: &str, change: Change) -> Result<(), Problem> {
        self.admin.change_plan(name, change).await.map(drop).map_err(|error| match error.code() {
            ErrorCode::Unauthenticated => invalid_token(),
            ErrorCode::PermissionDenied => {
                Problem::forbidden("Only cluster administrators may change a plan.")
            }
            ErrorCode::NotFound => Problem::not_found("There is no plan of this name."),
            _ if error.kind() == undb_sdk::Kind::Reject => {
                Problem::conflict(format!("Nothing was changed: {error}."))
            }
            _ => Problem::unavailable(format!("The change is not confirmed: {error}. Reload the plan.")),
        })
    }

    pub async fn explain(&self, kind: &'static str, name: String) -> Panel<Vec<String>> {
        let (admin, key) = (self.admin.clone(), format!("explain {kind} {name}"));
        self.cache
            .fetch(key, self.expensive(), async move { Ok((admin.explain(kind, &name).await?, 0)) })
            .await
    }

    pub async fn may_stop(&self, store_id: u64) -> Panel<v1::DisruptionResponse> {
        let (admin, key) = (self.admin.clone(), format!("gate {store_id}"));
        self.cache.fetch(key, self.cheap(), async move { Ok((admin.may_stop(store_id).await?, 0)) }).await
    }

    pub async fn audit(&self) -> Panel<Vec<v1::AuditEntry>> {
        let admin = self.admin.clone();
        let call = async move { Ok((admin.audit(AUDIT_ENTRIES_MAX).await?, 0)) };
        self.cache.fetch("audit".into(), self.cheap(), call).await
    }
}

/// Returns the objects and the size of their JSON.
fn parsed<T: DeserializeOwned>(objects: Vec<String>) -> Result<(Vec<T>, usize), Error> {
    let all: Result<Vec<T>, _> = objects.iter().map(|object| serde_json::from_str(object)).collect();
    let all = all.map_err(|error| Error::Fatal {
        code: ErrorCode::Internal,
        message: format!("cluster control sent an object that this version cannot read: {error}"),
    })?;
    Ok((all, objects.iter().map(String::len).sum()))
}

fn first<T: Clone>(panel: Panel<Vec<T>>) -> Panel<T> {
    let value = panel.value.and_then(|all| all.first().cloned()).map(Arc::new);
    Panel { value, age: panel.age, failure: panel.failure }
}

fn invalid_token() -> Problem {
    Problem::unauthenticated("The token is unknown, expired or revoked.")
}

fn unverified() -> Problem {
    Problem::unavailable(
        "The token cannot be verified, because the control plane does not answer. Check the access, control \
         and metadata processes, and try again.",
    )
}
