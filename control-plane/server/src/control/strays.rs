//! Adopts the tables that only stores know, and deletes the replicas of unknown shards for an administrator.
//!
//! `undb_meta::rebuild::found` makes the decisions.

use super::execute::authority;
use super::health::problem::{Cause, some_of};
use super::shared::Control;
use futures::StreamExt;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;
use undb_meta::State;
use undb_meta::rebuild::{FoundTable, found_tables, is_of_unknown_table, refuse_deletion};
use undb_proto::v1::{self, ErrorCode, inventory_client::InventoryClient, meta_command::Op};
use undb_proto::wire_error;
use undb_runtime::rpc::MESSAGE_BYTES_MAX;
use undb_types::counted;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Stores are asked again this often while nothing changes.
const INVENTORY_INTERVAL: Duration = Duration::from_secs(15);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const CALLS_AT_ONCE: usize = 8;

/// Adopts found tables, or lists them in the verdict, while this process holds the control lease. It never returns.
pub(super) async fn keep(control: Control) {
    let (mut last, mut due) = (Default::default(), Instant::now());
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let state = control.0.meta.state();
        // Only metadata that was rebuilt or restored can lack a table.
        let Some(epoch) = control.0.lease.held().filter(|_| state.cluster().incarnation > 1) else {
            continue;
        };
        let now = (control.unknown_replicas(&state), state.mode() as i32);
        if now == last && Instant::now() < due {
            continue;
        }
        let mut problems = Vec::new();
        for found in control.find_tables(&now.0).await {
            let obstacle = match &found.obstacle {
                Some(obstacle) => Some(obstacle.clone()),
                None => control.adopt(epoch, found.clone()).await.err().map(|error| error.message),
            };
            problems.extend(obstacle.map(|obstacle| problem(&found, &obstacle)));
        }
        *control.0.health.found_tables.lock() = problems;
        (last, due) = (now, Instant::now() + INVENTORY_INTERVAL);
    }
}

fn problem(found: &FoundTable, obstacle: &str) -> v1::HealthProblem {
    let (name, stores) = (&found.table.name, some_of("store", &found.store_ids));
    let flag = if found.lacks_key_layout { " --hash-tags true|false" } else { "" };
    let message = format!(
        "table {name} is on {stores} but not in the metadata, and was not adopted automatically because \
         {obstacle}; `undb undelete table {name}{flag}` adopts it"
    );
    Cause::Table.problem(format!("table {name}"), message)
}

impl Control {
    /// Returns the store and the shard of each replica whose table is unknown.
    fn unknown_replicas(&self, state: &State) -> BTreeSet<(u64, u64)> {
        self.settled_view(state, |view| {
            let mut census = self.0.census.lock();
            census.update(view);
            let mut unknown = BTreeSet::new();
            for &shard_id in census.replica_problems.keys() {
                let reports = view.observations.reports_of(shard_id);
                let reports =
                    reports.filter(|(id, report)| view.is_fresh(*id) && is_of_unknown_table(state, report));
                unknown.extend(reports.map(|(store_id, _)| (store_id, shard_id)));
            }
            unknown
        })
    }

    async fn find_tables(&self, replicas: &BTreeSet<(u64, u64)>) -> Vec<FoundTable> {
        if replicas.is_empty() {
            return Vec::new();
        }
        let store_ids: BTreeSet<u64> = replicas.iter().map(|(store_id, _)| *store_id).collect();
        let calls = futures::stream::iter(store_ids).map(|store_id| self.inventory(store_id));
        let stocks: Vec<Option<v1::Stock>> = calls.buffer_unordered(CALLS_AT_ONCE).collect().await;
        found_tables(&self.0.meta.state(), stocks.into_iter().flatten().collect())
    }

    async fn inventory(&self, store_id: u64) -> Option<v1::Stock> {
        let channel = self.0.stores.channel(&self.0.meta.state().store(store_id)?.address).ok()?;
        let mut client = InventoryClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let stock = tokio::time::timeout(CALL_TIMEOUT, client.take_stock(v1::Empty {})).await.ok()?.ok()?;
        Some(stock.into_inner()).filter(|stock| stock.error.is_none())
    }

    async fn adopt(&self, epoch: u64, found: FoundTable) -> Result<(), v1::Error> {
        let state = self.0.meta.state();
        if state.has_outranked_route(&found.table) {
            state.check_route_can_return(&found.table)?;
        }
        let name = found.table.name.clone();
        let op = v1::AdoptTable { table: Some(found.table), shards: found.shards };
        self.0.meta.propose(epoch, Op::AdoptTable(op)).await?;
        self.0.reports.stirred.notify_one();
        tracing::warn!(table = name, "adopted a table that only stores knew");
        Ok(())
    }

    /// Adopts the found table that `undb undelete` names. Returns `None` if there is none.
    pub(super) async fn adopt_by_name(
        &self,
        epoch: u64,
        request: &v1::UndeleteTableRequest,
    ) -> Option<Result<String, v1::Error>> {
        let (state, name) = (self.0.meta.state(), &request.name);
        if state.live_table(name).or(state.deleted_table(name)).is_some() {
            return None;
        }
        let found = self.find_tables(&self.unknown_replicas(&state)).await;
        let mut found = found.into_iter().find(|found| found.table.name == *name)?;
        if found.lacks_key_layout {
            let Some(hash_tags) = request.hash_tags else {
                let message = format!(
                    "no store records whether table {name} uses Redis hash tags; add `--hash-tags false` if the \
                     first release created it, and otherwise `--hash-tags true`"
                );
                return Some(Err(wire_error(ErrorCode::InvalidArgument, message)));
            };
            found.table.hash_tags = hash_tags;
        }
        let done =
            format!("table {name} is adopted from its stores; check its spec, and set its quota again");
        Some(self.adopt(epoch, found).await.map(|()| done))
    }

    /// Destroys the replicas of a shard that is not in the metadata.
    pub(super) async fn delete_shard(
        &self,
        epoch: u64,
        request: &v1::DeleteObjectRequest,
    ) -> Result<String, v1::Error> {
        let invalid = |message: String| wire_error(ErrorCode::InvalidArgument, message);
        let name = &request.name;
        let shard_id: u64 = name.parse().map_err(|_| invalid(format!("`{name:.40}` is not a shard ID")))?;
        let state = self.0.meta.state();
        if state.shard(shard_id).is_some() {
            let message = format!("shard {shard_id} is a part of a table, and is deleted with it");
            return Err(wire_error(ErrorCode::NotSupported, message));
        }
        let replicas = self.view(&state, |view| {
            let reports = Vec::from_iter(view.observations.reports_of(shard_id));
            match reports.iter().find_map(|(_, report)| refuse_deletion(view, report)) {
                Some(why) => Err(wire_error(ErrorCode::Conflict, why)),
                None => {
                    let fresh = reports.into_iter().filter(|(store_id, _)| view.is_fresh(*store_id));
                    Ok(Vec::from_iter(fresh.map(|(store_id, report)| (store_id, report.clone()))))
                }
            }
        })?;
        if replicas.is_empty() {
            return Err(wire_error(ErrorCode::NotFound, format!("no running store has shard {shard_id}")));
        }
        if !request.now {
            return Err(invalid(format!("the data of shard {shard_id} cannot be brought back; add --now")));
        }
        for (store_id, report) in &replicas {
            self.destroy_replica(epoch, *store_id, report).await?;
        }
        Ok(format!(
            "deleted {} of shard {shard_id}; repeat this if a store that is down has another",
            counted(replicas.len(), "replica")
        ))
    }

    async fn destroy_replica(
        &self,
        epoch: u64,
        store_id: u64,
        report: &v1::ReplicaReport,
    ) -> Result<(), v1::Error> {
        let failed = |why: String| {
            wire_error(ErrorCode::Unavailable, format!("store {store_id} does not answer: {why}"))
        };
        let address =
            self.0.meta.state().store(store_id).map(|store| store.address.clone()).unwrap_or_default();
        let mut client = self.0.stores.at(&address).map_err(|error| failed(error.to_string()))?;
        let shard = report.shard.clone().unwrap_or_default();
        let request = v1::DestroyReplicaRequest {
            authority: Some(authority(self, epoch, store_id)),
            shard_id: shard.shard_id,
            replica_id: report.replica_id,
            epoch: shard.epoch,
            trash_ms: 0,
        };
        let answer = tokio::time::timeout(CALL_TIMEOUT, client.destroy_replica(request)).await;
        let answer = answer.map_err(|_| failed("timed out".into()))?;
        answer.map_err(|status| failed(status.message().into()))?.into_inner().error.map_or(Ok(()), Err)
    }
}
