//! Turns at a shard's leader, with which a client that has lost a conflict gets ahead of other writers
//! (docs/internals/turns.md). A turn can end at any time, so the holder's commit must still be conditional.
//!
//! ## Protocol
//!
//! The messages are in `base/proto/proto/undb/v1/kv.proto`.
//!
//! 1. The client sends a `TurnRequest` with a random id and its prefixes. After `WAITING` it sends the request again at once,
//!    and keeps its place. After `NONE`, it continues without a turn.
//! 2. After `HELD` it reads. It renews the turn by sending the id again within `lease_ms`.
//! 3. Its writes carry the id in `Header.turn`. The commit also sets `ends_turn`, which saves a round trip. A client that does
//!    not commit sends a request with `releases`.
//!
//! Other clients need to know nothing about turns. A write that has waited for half of its attempt's time gets `SERVER_BUSY`,
//! so that its client is never in doubt about a write that was not proposed. The retry has the same request id, and keeps the
//! place in the queue if it arrives within a second. A waiting write holds its share of the store's request memory, but does
//! not count as overload or towards a split.

use crate::invoke::{Anchor, Unanswered};
use crate::route::ShardRoute;
use crate::table::unfit;
use crate::{Key, Result, Table};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use undb_proto::v1::{self, kv_request, kv_response, turn_response::State};
use undb_types::{KeyPrefixes, KeyRange, TRANSACTION_PARTS_MAX};

/// A renewal or a release that takes longer is useless, because the turn has expired by then.
const UPKEEP_TIMEOUT: Duration = Duration::from_secs(1);
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// A leader grants no turn on more prefixes.
const PREFIXES_MAX: usize = 50_000;

/// What the holder of a turn wants to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TurnMode {
    /// It reads, concurrently with other readers. A leader grants such turns for at most half of its time.
    Shared,
    /// It reads and then writes.
    Exclusive,
}

/// What a holder needs beyond an ordinary turn at its keys. Older stores ignore it.
#[doc(hidden)] // For proxies.
#[derive(Clone, Debug, Default)]
pub struct TurnExtent {
    /// An exclusive turn may last a minute instead of eight seconds.
    pub is_long: bool,
    /// The turn also covers every shard that has a part of these ranges of encoded keys.
    pub ranges: Vec<KeyRange>,
    /// In those shards it covers only these keys.
    pub filter: Option<KeyPrefixes>,
}

/// A turn that was granted. It is renewed until it is dropped, or until the leader's limit.
#[derive(Debug)]
pub struct Turn {
    table: Table,
    was_contended: bool,
    /// One for each shard that has granted it.
    releases: Vec<oneshot::Sender<()>>,
}

impl Turn {
    /// Returns the table for the holder's writes. Its first conditional write ends the turn. A write through another
    /// handle waits for the turn.
    pub fn table(&self) -> &Table {
        &self.table
    }

    /// Returns true if others were using the keys when the turn was requested.
    pub fn was_contended(&self) -> bool {
        self.was_contended
    }
}

#[derive(Debug)]
pub(crate) struct TurnState {
    pub id: u64,
    /// A write ends it only in its own shard, so all shards are told when it is dropped.
    spans_shards: bool,
    has_ended: AtomicBool,
}

impl TurnState {
    /// Records that the leader has answered a write of the holder.
    pub fn note_answered(&self, mutations: &[v1::Mutation]) {
        self.has_ended.fetch_or(ends_turn(mutations) && !self.spans_shards, Relaxed);
    }
}

pub(crate) fn ends_turn(mutations: &[v1::Mutation]) -> bool {
    mutations.iter().any(|mutation| mutation.condition.is_some())
}

impl Table {
    /// Waits for a turn at the records that have the hash key of one of `keys`, and a sort key that begins with its sort key.
    /// Returns `None` if no leader grants one.
    #[doc(hidden)] // For proxies.
    pub async fn take_turn(&self, keys: &[Key], mode: TurnMode) -> Result<Option<Turn>> {
        self.take_extended_turn(keys, mode, &TurnExtent::default()).await
    }

    /// Like [`Table::take_turn`], for a longer time or for whole shards.
    #[doc(hidden)] // For proxies.
    pub async fn take_extended_turn(
        &self,
        keys: &[Key],
        mode: TurnMode,
        extent: &TurnExtent,
    ) -> Result<Option<Turn>> {
        self.move_keys(keys).await?;
        let partitioning = self.partitioning();
        let prefixes = keys.iter().map(|key| Ok((key.encode(partitioning)?, mode))).collect::<Result<_>>()?;
        let (mut shards, routes) = (self.turn_requests(prefixes), self.serving_routes());
        for range in &extent.ranges {
            let mut shard = routes.locate(&range.start).range.clone();
            loop {
                let request = shards.entry(shard.start.clone()).or_default();
                (request.covers_shard, request.is_shared) =
                    (extent.filter.is_none(), mode == TurnMode::Shared);
                request.filter = extent.filter.as_ref().map(Into::into);
                if shard.end.is_empty() || !range.contains(&shard.end) || shards.len() > TRANSACTION_PARTS_MAX
                {
                    break;
                }
                shard = routes.locate(&shard.end).range.clone();
            }
        }
        shards.values_mut().for_each(|request| request.is_long = extent.is_long);
        self.ask_for_turn(shards).await
    }

    /// Like [`Table::take_turn`], for prefixes of encoded keys. A shard's turn is exclusive if that of any of its prefixes is.
    /// All clients ask the shards in key order, so they cannot deadlock.
    pub(crate) async fn take_turn_at(&self, prefixes: Vec<(Bytes, TurnMode)>) -> Result<Option<Turn>> {
        self.ask_for_turn(self.turn_requests(prefixes)).await
    }

    /// Returns the request for each shard, by the shard's first key.
    fn turn_requests(&self, prefixes: Vec<(Bytes, TurnMode)>) -> BTreeMap<Bytes, v1::TurnRequest> {
        let (mut shards, routes) = (BTreeMap::new(), self.serving_routes());
        for (prefix, mode) in prefixes {
            let request = shards
                .entry(routes.locate(&prefix).range.start.clone())
                .or_insert(v1::TurnRequest { is_shared: true, ..Default::default() });
            if request.prefixes.len() < PREFIXES_MAX {
                request.prefixes.push(prefix);
            }
            request.is_shared &= mode == TurnMode::Shared;
        }
        shards
    }

    async fn ask_for_turn(&self, shards: BTreeMap<Bytes, v1::TurnRequest>) -> Result<Option<Turn>> {
        let state = Arc::new(TurnState {
            id: rand::random_range(1..=u64::MAX),
            spans_shards: shards.len() > 1,
            has_ended: AtomicBool::new(false),
        });
        let table = Self { turn: Some(state.clone()), ..self.clone() };
        let mut turn = Turn { table, was_contended: false, releases: Vec::new() };
        for (start, request) in shards.into_iter().take(TRANSACTION_PARTS_MAX) {
            let anchor = Anchor::At(request.prefixes.first().cloned().unwrap_or(start));
            let holder = Holder { table: self.clone(), anchor, state: state.clone() };
            let ((granted, grant), (release, released)) = (oneshot::channel(), oneshot::channel::<()>());
            // Detached: it ends soon after `release` is dropped, and must outlive its caller to tell the leader.
            tokio::spawn(async move {
                tokio::select! {
                    () = holder.hold(request, granted) => {}
                    _ = released => holder.release().await,
                }
            });
            if let Some(was_contended) = grant.await.unwrap_or(Ok(None))? {
                turn.was_contended |= was_contended;
                turn.releases.push(release);
            }
        }
        Ok((!turn.releases.is_empty()).then_some(turn))
    }
}

struct Holder {
    table: Table,
    anchor: Anchor,
    state: Arc<TurnState>,
}

impl Holder {
    /// Waits for the turn, reports whether it was contended, and renews it until it has ended.
    async fn hold(&self, request: v1::TurnRequest, granted: oneshot::Sender<Result<Option<bool>>>) {
        let deadline = Instant::now() + self.table.core.options.timeouts.write;
        let request = v1::TurnRequest { id: self.state.id, ..request };
        let answer = loop {
            match self.send(&request, deadline.saturating_duration_since(Instant::now())).await {
                Ok(response) if response.state() == State::Waiting => {}
                Ok(response) => break Ok(Some(response).filter(|response| response.state() == State::Held)),
                Err(error) => break Err(error),
            }
        };
        let lease_ms = answer.as_ref().ok().and_then(|held| held.as_ref().map(|held| held.lease_ms));
        let _has_left = granted.send(answer.map(|held| held.map(|held| held.was_contended)));
        let Some(lease_ms) = lease_ms else { return };
        loop {
            tokio::time::sleep((Duration::from_millis(lease_ms.into()) / 4).max(RENEWAL_INTERVAL_MIN)).await;
            if self.state.has_ended.load(Relaxed) {
                return;
            }
            if self
                .send(&self.request(), UPKEEP_TIMEOUT)
                .await
                .is_ok_and(|renewed| renewed.state() != State::Held)
            {
                return;
            }
        }
    }

    async fn release(&self) {
        if !self.state.has_ended.load(Relaxed) {
            let _expires_anyway =
                self.send(&v1::TurnRequest { releases: true, ..self.request() }, UPKEEP_TIMEOUT).await;
        }
    }

    fn request(&self) -> v1::TurnRequest {
        v1::TurnRequest { id: self.state.id, ..Default::default() }
    }

    async fn send(&self, request: &v1::TurnRequest, timeout: Duration) -> Result<v1::TurnResponse> {
        let op = |shard: &ShardRoute| {
            let mut request = request.clone();
            request.prefixes.retain(|prefix| shard.range.contains(prefix));
            Some(kv_request::Op::Turn(request))
        };
        match self.table.call("turn", timeout).run(&self.anchor, &op).await.map_err(Unanswered::into_error)? {
            (kv_response::Result::Turn(response), _) => Ok(response),
            _ => Err(unfit()),
        }
    }
}
