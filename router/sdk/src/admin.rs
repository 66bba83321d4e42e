//! Calls that change or show what exists: for tools, not for the path of data.

mod calls;

use futures::future::BoxFuture;
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::{self, tickets_client::TicketsClient};
use undb_runtime::{Clock, Credentials, rpc};

use crate::error::has_no_answer;
use crate::route::{ExpectedPort, PortCheck};
use crate::{Error, Options, Result};

/// The admin calls. Each tries all endpoints until its time is over; all are idempotent.
#[derive(Clone, Debug)]
pub struct Admin {
    endpoints: Vec<String>,
    credentials: Credentials,
    timeout: Duration,
}

/// What an apply did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApplyOutcome {
    /// `created`, `configured` or `unchanged`.
    pub result: String,
    /// Fields that have no effect here, and the like.
    pub warnings: Vec<String>,
}

type Answered<T> = Result<(Option<v1::Error>, T), tonic::Status>;

macro_rules! call {
    ($self:ident, $method:ident, $request:expr) => {
        calls::$method($self, $request).await
    };
}

impl Admin {
    /// Without looking for the cluster first: also works while it has no router.
    pub fn new(options: &Options) -> Result<Self> {
        if options.endpoints.is_empty() {
            return Err(Error::invalid("no endpoint given; give HOST:PORT of an access address"));
        }
        Ok(Self::of(options, options.credentials()?))
    }

    pub(crate) fn of(options: &Options, credentials: Credentials) -> Self {
        Self { endpoints: options.endpoints.clone(), credentials, timeout: options.timeouts.admin }
    }

    /// Creates or changes one object, given as JSON {apiVersion, kind, metadata, spec}.
    pub async fn apply(&self, object_json: impl Into<String>, dry_run: bool) -> Result<ApplyOutcome> {
        self.send_apply(v1::ApplyRequest { object_json: object_json.into(), dry_run, ..Default::default() })
            .await
    }

    /// Creates a table from its manifest. A table that exists stays as it is, and the result is then `unchanged`.
    #[doc(hidden)]
    pub async fn apply_if_absent(&self, object_json: String) -> Result<ApplyOutcome> {
        self.send_apply(v1::ApplyRequest { object_json, create_only: true, ..Default::default() }).await
    }

    /// Applies an object unless it differs from `expected_json`, which is what [`Admin::get`] returned, without the status.
    #[doc(hidden)]
    pub async fn compare_and_apply(
        &self,
        object_json: String,
        expected_json: String,
        dry_run: bool,
    ) -> Result<v1::ApplyResponse> {
        call!(self, apply, v1::ApplyRequest { object_json, expected_json, dry_run, ..Default::default() })
    }

    pub(crate) async fn send_apply(&self, request: v1::ApplyRequest) -> Result<ApplyOutcome> {
        let response = call!(self, apply, request.clone())?;
        Ok(ApplyOutcome { result: response.result, warnings: response.warnings })
    }

    /// Begins or ends the restore of a table.
    #[doc(hidden)]
    pub async fn mark_restore(
        &self,
        object_json: String,
        mark: v1::RestoreMark,
        dry_run: bool,
    ) -> Result<()> {
        let request = v1::ApplyRequest { object_json, dry_run, restore: Some(mark), ..Default::default() };
        self.send_apply(request).await.map(drop)
    }

    /// Objects of a kind (tables, stores, shards, storeclusters) as JSON. An empty name: all; `table`
    /// narrows shards down.
    pub async fn get(&self, kind: &str, name: &str, table: &str) -> Result<Vec<String>> {
        let request = v1::GetObjectsRequest {
            kind: kind.into(),
            name: name.into(),
            table: table.into(),
            ..Default::default()
        };
        Ok(call!(self, get, request.clone())?.objects_json)
    }

    /// A table, or with an empty name all. The audit log says that a backup of them to `place` begins.
    pub async fn tables_to_back_up(&self, name: &str, place: &str) -> Result<Vec<String>> {
        let (kind, name, backup_place) = ("tables".into(), name.into(), place.into());
        let request = v1::GetObjectsRequest { kind, name, backup_place, ..Default::default() };
        Ok(call!(self, get, request)?.objects_json)
    }

    /// Deletes an object; the answer says what happens with its data. `now`: without the grace time.
    pub async fn delete(&self, kind: &str, name: &str, now: bool) -> Result<String> {
        let request =
            v1::DeleteObjectRequest { kind: kind.into(), name: name.into(), now, ..Default::default() };
        Ok(call!(self, delete, request.clone())?.message)
    }

    /// Deletes the table with this id, so that a repeated call cannot delete a later table with the same name.
    pub(crate) async fn delete_table_by_id(&self, name: &str, table_id: u64, now: bool) -> Result<()> {
        let (kind, name) = ("tables".into(), name.into());
        call!(self, delete, v1::DeleteObjectRequest { kind, name, now, table_id, kept: false }).map(drop)
    }

    /// Removes what is still kept of deleted tables of a name; a live one stays.
    pub async fn delete_kept(&self, name: &str) -> Result<String> {
        let (kind, name) = ("tables".into(), name.into());
        let request = v1::DeleteObjectRequest { kind, name, now: true, kept: true, ..Default::default() };
        Ok(call!(self, delete, request.clone())?.message)
    }

    /// Brings a deleted table back while its data is still kept.
    pub async fn undelete(&self, name: &str) -> Result<String> {
        self.undelete_with(name, None).await
    }

    /// Also adopts a table that only stores know. `hash_tags` is needed if no store records whether it uses hash tags.
    #[doc(hidden)]
    pub async fn undelete_with(&self, name: &str, hash_tags: Option<bool>) -> Result<String> {
        let request = v1::UndeleteTableRequest { name: name.into(), hash_tags };
        Ok(call!(self, undelete, request.clone())?.message)
    }

    /// Is it fine, and if not, why.
    pub async fn status(&self) -> Result<v1::StatusResponse> {
        call!(self, status, v1::Empty {})
    }

    /// Returns the size and load of every table and store, and the load by key range of the `heat_tables` busiest tables.
    pub async fn read_usage(&self, heat_tables: u32) -> Result<v1::ReadUsageResponse> {
        call!(self, read_usage, v1::ReadUsageRequest { heat_tables })
    }

    /// Delivers the reports of a link process, and returns all links.
    #[doc(hidden)]
    pub async fn exchange_links(
        &self,
        request: v1::ExchangeLinksRequest,
    ) -> Result<v1::ExchangeLinksResponse> {
        call!(self, exchange_links, request)
    }

    /// Records a step of a link.
    #[doc(hidden)]
    pub async fn change_link(&self, request: v1::ChangeLinkRequest) -> Result<v1::ChangeLinkResponse> {
        call!(self, change_link, request)
    }

    /// Proposes, approves or cancels a capacity plan, or records its progress. Returns false if that had already been done.
    pub async fn change_plan(&self, name: &str, change: v1::change_plan_request::Change) -> Result<bool> {
        Ok(call!(self, change_plan, v1::ChangePlanRequest { name: name.into(), change: Some(change) })?
            .changed)
    }

    /// Asks for the right to have stores down. `done` is false when shards would not bear it: the
    /// answer names them.
    pub async fn acquire_disruption(
        &self,
        request: v1::AcquireDisruptionRequest,
    ) -> Result<v1::DisruptionResponse> {
        call!(self, acquire_disruption, request.clone())
    }

    /// Looks at a lease, keeps it alive, and moves it on. `done`: it has the phase that was wanted.
    pub async fn disruption_status(
        &self,
        request: v1::DisruptionStatusRequest,
    ) -> Result<v1::DisruptionResponse> {
        call!(self, disruption_status, request.clone())
    }

    /// Gives a lease back. `done` is false while its stores are not proven up.
    pub async fn release_disruption(&self, lease_id: u64, token: u64) -> Result<v1::DisruptionResponse> {
        let request = v1::ReleaseDisruptionRequest { lease_id, token };
        call!(self, release_disruption, request)
    }

    /// All leases, with their times by the clock of this process: that of metadata may be another.
    pub async fn list_disruptions(&self) -> Result<Vec<v1::DisruptionLease>> {
        let v1::ListDisruptionsResponse { mut leases, now_ms, .. } =
            call!(self, list_disruptions, v1::Empty {})?;
        let here_ms = Clock::real().now_ms();
        let here = |at_ms: u64| at_ms.saturating_add(here_ms).saturating_sub(now_ms);
        for lease in &mut leases {
            lease.granted_at_ms = here(lease.granted_at_ms);
            lease.expires_at_ms = here(lease.expires_at_ms);
            lease.phase_since_ms = here(lease.phase_since_ms);
        }
        Ok(leases)
    }

    /// Which stores could restart together. It begins nothing, and each store still needs its lease.
    pub async fn plan_rollout(&self, request: v1::PlanRolloutRequest) -> Result<v1::PlanRolloutResponse> {
        call!(self, plan_rollout, request)
    }

    /// Cordons, uncordons, drains or removes a store.
    pub async fn set_store(
        &self,
        store_id: u64,
        action: v1::StoreAction,
        lost: bool,
    ) -> Result<v1::SetStoreResponse> {
        let request = v1::SetStoreRequest { store_id, action: action as i32, lost };
        call!(self, set_store, request)
    }

    /// Has a store flush its index and merge it into one sorted run, unless it does that already. Answers at once.
    pub async fn compact_store(&self, store_id: u64) -> Result<v1::CompactResponse> {
        call!(self, compact_store, v1::CompactStoreRequest { store_id, begin: true })
    }

    /// How far that is.
    pub async fn compaction(&self, store_id: u64) -> Result<v1::CompactResponse> {
        call!(self, compact_store, v1::CompactStoreRequest { store_id, begin: false })
    }

    /// Begins to move one replica of a shard to another store; the answer says how to follow it.
    pub async fn move_replica(&self, shard_id: u64, from: u64, to: u64) -> Result<String> {
        let request =
            v1::MoveReplicaRequest { shard_id, from_store_id: from, to_store_id: to, cancel: false };
        Ok(call!(self, move_replica, request)?.message)
    }

    /// Begins to split a shard before a hash key; none: in the middle of its bytes. Gives the id that the right half will have.
    pub async fn split_shard(&self, shard_id: u64, hash_key: Option<bytes::Bytes>) -> Result<u64> {
        let request = v1::ReshapeShardRequest { shard_id, hash_key, ..Default::default() };
        Ok(call!(self, reshape_shard, request)?.shard_id)
    }

    /// Begins to split the shard of a hash table that has this hash, so that the right half begins with it.
    #[doc(hidden)] // For imports.
    pub async fn split_at_hash(&self, table: &crate::Table, hash: u64) -> Result<()> {
        let shard_id = table.route.current().locate(&hash.to_be_bytes()).id;
        let request = v1::ReshapeShardRequest { shard_id, hash: Some(hash), ..Default::default() };
        call!(self, reshape_shard, request).map(drop)
    }

    /// Begins to merge a small shard into its left neighbour.
    pub async fn merge_shard(&self, shard_id: u64) -> Result<()> {
        let request = v1::ReshapeShardRequest { shard_id, merge: true, ..Default::default() };
        call!(self, reshape_shard, request).map(drop)
    }

    /// Gives up a shard's move, unless its members have begun to change.
    pub async fn cancel_move(&self, shard_id: u64) -> Result<String> {
        let request = v1::MoveReplicaRequest { shard_id, cancel: true, ..Default::default() };
        Ok(call!(self, move_replica, request)?.message)
    }

    /// Reports the shards that have lost their quorum. If `confirmed` is true, it also removes the lost stores
    /// permanently and forces those shards to continue from their best replica, which can lose acknowledged writes.
    /// Repeat a confirmed call while any shard has the outcome `RecoveryPlanned`.
    pub async fn recover_shards(
        &self,
        lost_stores: Vec<u64>,
        confirmed: bool,
    ) -> Result<v1::RecoverShardsResponse> {
        call!(self, recover_shards, v1::RecoverShardsRequest { lost_stores, confirmed })
    }

    /// What is, what is wanted, what is done about it and why: of a shard, a store or a table.
    pub async fn explain(&self, kind: &str, name: &str) -> Result<Vec<String>> {
        let request = v1::ExplainRequest { kind: kind.into(), name: name.into() };
        Ok(call!(self, explain, request.clone())?.lines)
    }

    /// Compares the cold backup of metadata with metadata; what differs is written anew afterwards.
    pub async fn verify_cold_backup(&self) -> Result<v1::VerifyColdBackupResponse> {
        call!(self, verify_cold_backup, v1::Empty {})
    }

    /// Sets how much cluster control does by itself; that also ends a freeze of its own. Who and why are written down.
    pub async fn set_mode(&self, mode: v1::Mode, who: &str, reason: &str) -> Result<String> {
        let (who, reason) = (who.into(), reason.into());
        let request = v1::InterceptRequest { mode: mode as i32, who, reason, ..Default::default() };
        Ok(call!(self, intercept, request)?.message)
    }

    /// For an hour the rule holds no change of this table; without a table: none of cluster control.
    /// Who and why are written down.
    pub async fn allow(&self, rule: v1::Rule, table: &str, who: &str, reason: &str) -> Result<String> {
        let (table, who, reason) = (table.into(), who.into(), reason.into());
        let request = v1::InterceptRequest { rule: rule as i32, table, who, reason, mode: 0 };
        Ok(call!(self, intercept, request)?.message)
    }

    /// The members of the metadata group; one that is `lost` has another, empty directory and is to be replaced.
    pub async fn meta_members(&self) -> Result<v1::MetaMembersResponse> {
        call!(self, meta_members, v1::Empty {})
    }

    /// Removes the member with the id `remove` (0: none), adds the process that waits at `add` with an empty
    /// directory (empty: none), or replaces one by the other. Idempotent: asked again, it goes on.
    pub async fn change_meta_members(
        &self,
        remove: u64,
        add: impl Into<String>,
    ) -> Result<v1::MetaMembersResponse> {
        let request = v1::ChangeMetaMembersRequest { remove, add: add.into(), ..Default::default() };
        call!(self, change_meta_members, request.clone())
    }

    /// Makes a user, adds or revokes a token, or replaces the signing key. False: it was so already.
    pub async fn change_access(&self, change: v1::change_access_request::Change) -> Result<bool> {
        Ok(call!(self, change_access, v1::ChangeAccessRequest { change: Some(change) })?.changed)
    }

    /// The newest entries of the audit log that are asked for, oldest first.
    pub async fn read_audit(&self, request: v1::ReadAuditRequest) -> Result<Vec<v1::AuditEntry>> {
        Ok(call!(self, read_audit, request)?.entries)
    }

    /// What access says of the caller's rights: on a table, or with an empty name all its rules. Clients log in by
    /// themselves; this is to show it to a person.
    pub async fn log_in(&self, table: &str) -> Result<v1::LoginResponse> {
        self.on_any(|channel| {
            let request = v1::LoginRequest { table: table.into(), ..Default::default() };
            Box::pin(async move {
                let response = TicketsClient::new(channel).login(request).await?.into_inner();
                Ok((response.error.clone(), response))
            })
        })
        .await
    }

    async fn on_any<T>(
        &self,
        // Boxed, so that the calls can be spawned: the future of an async closure is not known to be Send.
        call: impl Fn(rpc::AuthChannel) -> BoxFuture<'static, Answered<T>>,
    ) -> Result<T> {
        let deadline = Instant::now() + self.timeout;
        let mut last = None;
        let mut attempt: usize = 0;
        let mut port_check = PortCheck::new(ExpectedPort::Access);
        loop {
            let endpoint = &self.endpoints[attempt % self.endpoints.len()];
            let channel = rpc::auth_channel(endpoint, self.credentials.clone())
                .map_err(|e| Error::invalid(e.to_string()))?;
            let error = match tokio::time::timeout_at(deadline, call(channel)).await {
                Err(_) => return Err(self.out_of_time(attempt + 1, last.as_ref())),
                Ok(Ok((None, answer))) => return Ok(answer),
                Ok(Ok((Some(error), _))) => Error::from_wire(&error),
                Ok(Err(status)) if status.code() == tonic::Code::Unavailable || has_no_answer(&status) => {
                    let cause = Error::from_status(&status).to_string();
                    Error::Unreachable { addresses: vec![endpoint.clone()], cause }
                }
                Ok(Err(status)) => Error::from_status(&status),
            };
            let unreachable = matches!(error, Error::Unreachable { .. });
            if !matches!(error.kind(), undb_proto::ErrorKind::Retry | undb_proto::ErrorKind::Redirect) {
                return Err(error);
            }
            attempt += 1;
            if unreachable && attempt.is_multiple_of(self.endpoints.len()) {
                port_check.run(&self.endpoints, &self.credentials, deadline).await?;
            }
            // Nobody listening anywhere is told soon; a cluster in an election is waited for.
            if unreachable && attempt >= self.endpoints.len() * UNREACHABLE_ROUNDS_MAX {
                let cause = match error {
                    Error::Unreachable { cause, .. } => cause,
                    other => other.to_string(),
                };
                return Err(Error::Unreachable { addresses: self.endpoints.clone(), cause });
            }
            let round = u32::try_from(attempt / self.endpoints.len()).unwrap_or(u32::MAX);
            let pause = crate::retry::backoff(round.saturating_add(4), rand::random());
            if Instant::now() + pause >= deadline {
                return Err(error);
            }
            last = Some(error);
            tokio::time::sleep(pause).await;
        }
    }

    /// The time ended while an endpoint was asked, the `asked`-th.
    fn out_of_time(&self, asked: usize, last: Option<&Error>) -> Error {
        let tried = self.endpoints[..asked.min(self.endpoints.len())].join(", ");
        let last = match last {
            Some(error) => format!("tried {tried}; the last error: {error}"),
            None => format!("tried {tried}; none has answered yet"),
        };
        Error::DeadlineExceeded { waited: self.timeout, last }
    }
}

const UNREACHABLE_ROUNDS_MAX: usize = 5;
