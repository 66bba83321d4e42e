//! The requests that open, renew and close a pinned snapshot, and those that ask stores for marks.

use super::{Anchor, Call, Failed, Progress, Unanswered};
use crate::retry::{Trouble, backoff, leaderless_pause_max};
use crate::route::{RouteTable, ShardRoute};
use crate::table::unfit;
use crate::{Error, ErrorCode, Kind, Result, Table};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::snapshot_request::Action;
use undb_proto::v1::{self, kv_request, kv_response};

/// The pause between attempts to open a snapshot grows up to that of this round.
const BACKOFF_ROUND_MAX: u32 = 7;
/// An opening waits this long for other snapshots to close, or for half of its time if that is shorter.
const ROOM_WITHIN: Duration = Duration::from_secs(1);

/// A table of a snapshot, and some encoded keys if only their shards are needed.
pub(crate) type TableScope = (Table, Option<Vec<Bytes>>);

impl Table {
    /// Sends a request about a snapshot to the leader of the shard that has `key`.
    pub(crate) async fn call_snapshot(&self, key: Bytes, action: Action) -> Result<v1::SnapshotResponse> {
        let op = kv_request::Op::Snapshot(v1::SnapshotRequest { action: Some(action) });
        let call = self.call("snapshot", self.core.options.timeouts.read);
        match call.run(&Anchor::At(key), &|_| Some(op.clone())).await.map_err(Unanswered::into_error)? {
            (kv_response::Result::Snapshot(response), _) => Ok(response),
            _ => Err(unfit()),
        }
    }

    /// Makes a store send a message, which brings its mark.
    pub(crate) async fn ask_for_mark(&self, routes: &RouteTable, store: u64) {
        let op = kv_request::Op::Snapshot(v1::SnapshotRequest { action: Some(Action::Mark(v1::Empty {})) });
        if let Ok(issued) = self.core.ticket(self.name()).await {
            let call = self.call("mark", self.core.options.timeouts.read);
            let _answer = call.attempt(routes, routes.locate(b""), store, op, issued.as_ref(), 0).await;
        }
    }
}

impl Call<'_> {
    /// Pins tables of one site at one moment. The first of them is the table of this call.
    pub fn open_snapshot<'a>(
        &'a self,
        tables: &'a [TableScope],
    ) -> BoxFuture<'a, Result<v1::SnapshotResponse>> {
        Box::pin(async move {
            let (mut progress, mut attempt) = (Progress::default(), 0);
            loop {
                let began = Instant::now();
                if began >= self.deadline {
                    return Err(self.late(&progress));
                }
                let Some(shards) = self.shards_of(tables, &mut progress).await? else { continue };
                let table_checksums = tables.iter().map(|(table, _)| table.name_checksum()).collect();
                let opening = v1::OpenSnapshot { shards, attempt, table_checksums };
                let Some(response) = self.ask_coordinator(tables, opening, &mut progress).await? else {
                    continue;
                };
                let Some(failure) = response.failure.clone() else { return Ok(response) };
                let trouble = Trouble::Wire(failure.clone());
                metrics::counter!("undb_sdk_retries_total", "reason" => trouble.label()).increment(1);
                let (error, wait) =
                    (Error::from_wire(&failure), Duration::from_millis(failure.retry_after_ms.into()));
                let is_over_quota = error.code() == ErrorCode::QuotaExceeded && began + wait >= self.deadline;
                let patience = ROOM_WITHIN.min(self.deadline.saturating_duration_since(self.started) / 2);
                let is_at_limit = failure.store_is_overloaded && self.started.elapsed() >= patience;
                if matches!(error.kind(), Kind::Reject | Kind::Fatal) || is_over_quota || is_at_limit {
                    return Err(error);
                }
                // The coordinator finds leaders itself, so only a second failure suggests that the route is out of date.
                if let Some((table, _)) =
                    tables.iter().find(|(table, _)| table.id() == response.failed_table_id)
                    && !table.route.learn_shards(&failure.shards)
                    && attempt > 0
                    && failure.code() != ErrorCode::ServerBusy
                {
                    table.route.refresh_soon(&table.core);
                }
                let pause = backoff(attempt.min(BACKOFF_ROUND_MAX), rand::random()).max(wait);
                (progress.last, attempt) = (Some(trouble), attempt + 1);
                tokio::time::sleep_until((Instant::now() + pause).min(self.deadline)).await;
            }
        })
    }

    /// Sends an opening to one replica of its first shard. Returns `None` if it must be built and sent again.
    async fn ask_coordinator(
        &self,
        tables: &[TableScope],
        opening: v1::OpenSnapshot,
        progress: &mut Progress,
    ) -> Result<Option<v1::SnapshotResponse>> {
        let (began, routes) = (Instant::now(), self.route.current());
        let shard = routes.locate(&opening.shards[0].range.clone().unwrap_or_default().start).clone();
        let Some(store) = self.pick(&shard, progress) else {
            self.next_round(progress, Duration::ZERO..=leaderless_pause_max(rand::random())).await;
            return Ok(None);
        };
        let held = |table: &Table| self.core.login.as_ref()?.held(table.name());
        let (issued, others): (_, Vec<_>) =
            (held(self.table), tables[1..].iter().map(|(table, _)| held(table)).collect());
        // Later attempts get more time, as they do after timeouts.
        let patience = progress.timeouts.max(opening.attempt);
        let op = kv_request::Op::Snapshot(v1::SnapshotRequest { action: Some(Action::Open(opening)) });
        let trouble = match self.attempt(&routes, &shard, store, op, issued.as_ref(), patience).await {
            Ok(kv_response::Result::Snapshot(response)) => {
                self.route.prove_leader(shard.id, store);
                progress.asked.clear();
                return Ok(Some(response));
            }
            Ok(_) => return Err(unfit()),
            Err(trouble) => trouble,
        };
        // The store does not say which table's ticket it has refused.
        if let (Trouble::Wire(v1::Error { log_in_again: true, .. }), Some(login)) =
            (&trouble, &self.core.login)
        {
            for ((table, _), shown) in tables[1..].iter().zip(others) {
                let Some(shown) = shown else { continue };
                self.on(table).mend_ticket(login, shown, &trouble, progress).await?;
            }
        }
        let failed = Failed { trouble, shard, store, began, issued, only_asks: false };
        self.recover(failed, progress).await.map(|()| None).map_err(Unanswered::into_error)
    }

    /// Returns the same call on another table of this site.
    fn on<'b>(&'b self, table: &'b Table) -> Call<'b> {
        Call { table, core: &table.core, route: &table.route, ..*self }
    }

    /// Returns the shards by the latest routes, or `None` if the wait for a ticket has taken some time in vain.
    async fn shards_of(
        &self,
        tables: &[TableScope],
        progress: &mut Progress,
    ) -> Result<Option<Vec<v1::SnapshotShard>>> {
        let mut all = Vec::new();
        for (table, keys) in tables {
            table.route.follow_name(&table.core).await;
            if table.route.is_gone() {
                return Err(Error::TableNotFound { table: table.name().into() });
            }
            let (routes, mut ticket) = (table.route.current(), Bytes::new());
            if let Some(login) = &table.core.login {
                let Some(issued) = self.on(table).next_ticket(login, routes.table_id, progress).await? else {
                    return Ok(None);
                };
                ticket = issued.signed.clone();
            }
            let shards: Vec<&Arc<ShardRoute>> = match keys {
                Some(keys) => {
                    let located = keys.iter().map(|key| routes.locate(key)).map(|shard| (shard.id, shard));
                    located.collect::<BTreeMap<_, _>>().into_values().collect()
                }
                None => routes.shards().iter().collect(),
            };
            all.extend(shards.into_iter().map(|shard| v1::SnapshotShard {
                address: Some(shard.address(routes.table_id)),
                range: Some(shard.range.clone().into()),
                ticket: std::mem::take(&mut ticket),
            }));
        }
        Ok(Some(all))
    }
}
