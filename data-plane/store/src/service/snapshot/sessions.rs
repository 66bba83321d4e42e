//! The snapshots that this store has opened for clients, and their renewal.
//!
//! Clients that wait for the same shards share the next opening, so many readers delay writers no more than one does. Each gets an
//! id and a lease of its own, and the views are dropped when the last one has left.
//!
//! A reader can spend hours at one store before it reaches the next. So each renewal asks all stores whether they were read, and
//! only the store that has opened a snapshot ends it for lack of reads.

use super::LEASE;
use super::coordinator::{Failed, SnapshotCoordinator};
use super::participant::ids_of;
use crate::protocol::Answer;
use crate::protocol::wire::{busy, snapshot_expired};
use crate::replica::locks::halfway;
use bytes::Bytes;
use foldhash::{HashMap, HashSet};
use parking_lot::Mutex;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use undb_proto::v1::snapshot_request::Action;
use undb_proto::v1::snapshot_step::Kind;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;

const SHARDS_MAX: usize = 16_384;
/// Bounds the memory of clients that share openings. The limits on views are those of `views.rs`.
const SESSIONS_MAX: usize = 65_536;
const UNREAD_MAX: Duration = Duration::from_secs(3600);

/// The table id, shard id and range of each shard of a snapshot.
type Scope = Vec<((u64, u64), Bytes, Bytes)>;

/// An opening that has succeeded. Its views are discarded when it is dropped.
struct Opened {
    coordinator: Arc<SnapshotCoordinator>,
    described: v1::SnapshotResponse,
    /// When a store last reported a read, or else the time of the opening. Leaf lock.
    last_read: Mutex<Instant>,
}

impl Opened {
    fn response(&self, id: v1::SnapshotId, table_checksums: Vec<u32>) -> v1::SnapshotResponse {
        v1::SnapshotResponse { id: Some(id), table_checksums, ..self.described.clone() }
    }

    fn store_ids(&self) -> Vec<u64> {
        self.described.stores.iter().map(|store| store.store_id).collect()
    }
}

impl Drop for Opened {
    fn drop(&mut self) {
        if !self.described.stores.is_empty() {
            self.coordinator.discard(self.described.view_id, self.store_ids());
        }
    }
}

/// One client's snapshot.
pub struct Session {
    opened: Arc<Opened>,
    renewed: Instant,
    table_checksums: Vec<u32>,
}

/// A request that waits for the next opening of its shards.
pub struct Waiter {
    opening: v1::OpenSnapshot,
    deadline: Instant,
    answer: oneshot::Sender<Result<Arc<Opened>, Failed>>,
}

/// Opens, renews and closes the snapshots of clients.
pub struct SnapshotSessions {
    pub coordinator: Arc<SnapshotCoordinator>,
    /// A scope is here while a task opens it. Leaf lock.
    pub waiting: Mutex<HashMap<Scope, Vec<Waiter>>>,
    /// By nonce. Leaf lock.
    pub sessions: Mutex<HashMap<u64, Session>>,
}

impl SnapshotSessions {
    pub(super) async fn open(
        self: &Arc<Self>,
        mut opening: v1::OpenSnapshot,
        deadline: Instant,
    ) -> Answer<v1::SnapshotResponse> {
        let scope = scope_of(&opening)?;
        if self.sessions.lock().len() >= SESSIONS_MAX {
            return Err(busy(&format!("a store already has {SESSIONS_MAX} open snapshots; close some"), 100));
        }
        opening.shards.iter_mut().for_each(|shard| shard.ticket.clear());
        let table_checksums: Vec<u32> =
            opening.table_checksums.drain(..).take(opening.shards.len()).collect();
        // The client must get the answer before its own timeout, or it would take this store for unavailable.
        let deadline = deadline - (deadline - halfway(deadline)) / 4;
        let (answer, opened) = oneshot::channel();
        // IMPORTANT: never the opening in progress, whose moment may precede this request.
        let waiter = Waiter { opening, deadline, answer };
        match self.waiting.lock().entry(scope) {
            Entry::Occupied(mut waiting) => waiting.get_mut().push(waiter),
            Entry::Vacant(idle) => {
                let opener = self.clone().open_for_waiters(idle.key().clone());
                idle.insert(vec![waiter]);
                self.coordinator.lifecycle.spawn_until_closing("open snapshot", opener);
            }
        }
        let late =
            || Failed { table_id: 0, error: busy("the stores of the snapshot have not answered in time", 0) };
        match timeout_at(deadline, opened).await.ok().and_then(Result::ok).unwrap_or_else(|| Err(late())) {
            Ok(opened) => {
                let id = v1::SnapshotId { store_id: self.coordinator.names.store_id, nonce: rand::random() };
                let response = opened.response(id, table_checksums.clone());
                self.sessions
                    .lock()
                    .insert(id.nonce, Session { opened, renewed: Instant::now(), table_checksums });
                Ok(response)
            }
            Err(Failed { table_id, error }) => Ok(v1::SnapshotResponse {
                failure: Some(error),
                failed_table_id: table_id,
                ..Default::default()
            }),
        }
    }

    async fn open_for_waiters(self: Arc<Self>, scope: Scope) {
        while let Some(waiters) = self.take_waiters(&scope) {
            let Some(most_tried) = waiters.iter().max_by_key(|waiter| waiter.opening.attempt) else { return };
            // The coordinator gives up a little before its waiters do, so that they learn why.
            let latest = waiters.iter().map(|waiter| waiter.deadline).fold(most_tried.deadline, Instant::max);
            let deadline = latest - (latest - halfway(latest)) / 4;
            let opened = self.coordinator.open(most_tried.opening.clone(), deadline).await;
            let (store, result) =
                (self.coordinator.names.label.clone(), if opened.is_ok() { "ok" } else { "failed" });
            metrics::counter!("undb_store_snapshot_openings_total", "store" => store, "result" => result)
                .increment(1);
            let opened = opened.map(|described| {
                let last_read = Mutex::new(Instant::now());
                Arc::new(Opened { coordinator: self.coordinator.clone(), described, last_read })
            });
            for waiter in waiters {
                let _has_left = waiter.answer.send(opened.clone());
            }
        }
    }

    /// Returns the requests that still wait for a scope. If there are none, the next request starts a new task.
    fn take_waiters(&self, scope: &Scope) -> Option<Vec<Waiter>> {
        let mut waiting = self.waiting.lock();
        let mut waiters = std::mem::take(waiting.get_mut(scope)?);
        waiters.retain(|waiter| !waiter.answer.is_closed());
        if waiters.is_empty() {
            waiting.remove(scope);
            return None;
        }
        Some(waiters)
    }

    /// Renews a snapshot at all its stores, and returns where its views are.
    pub(super) async fn renew(&self, id: v1::SnapshotId, deadline: Instant) -> Answer<v1::SnapshotResponse> {
        if id.store_id != self.coordinator.names.store_id {
            return self.pass_on(id, Action::Renew(id), deadline).await;
        }
        let opened = self.sessions.lock().get_mut(&id.nonce).map(|session| {
            session.renewed = Instant::now();
            (session.opened.clone(), session.table_checksums.clone())
        });
        let (opened, table_checksums) = opened.ok_or_else(unknown)?;
        let (view_id, store_ids) = (opened.described.view_id, opened.store_ids());
        if opened.last_read.lock().elapsed() > UNREAD_MAX {
            // The other stores end their views when the lease is over.
            return Err(self.coordinator.participant.views.end_unread(view_id));
        }
        let answers = self.coordinator.tell(Kind::Extend, view_id, &store_ids, halfway(deadline)).await;
        if answers.iter().flatten().any(|answer| answer.view_id == view_id) {
            *opened.last_read.lock() = Instant::now();
        }
        match answers
            .into_iter()
            .filter_map(Result::err)
            .max_by_key(|error| error.code() == ErrorCode::SnapshotExpired)
        {
            None => Ok(opened.response(id, table_checksums)),
            Some(error) => Err(of_other_store(error)),
        }
    }

    pub(super) async fn close(&self, id: v1::SnapshotId, deadline: Instant) -> Answer<v1::SnapshotResponse> {
        if id.store_id != self.coordinator.names.store_id {
            let closed = self.pass_on(id, Action::Close(id), deadline).await;
            return closed.or_else(|error| match error.code() {
                ErrorCode::SnapshotExpired => Ok(v1::SnapshotResponse::default()),
                _ => Err(error),
            });
        }
        let session = self.sessions.lock().remove(&id.nonce);
        if let Some(mut opened) = session.and_then(|session| Arc::into_inner(session.opened)) {
            // The client waits for this, so that its next snapshot does not meet the limit on their number.
            let (view_id, store_ids) = (opened.described.view_id, opened.store_ids());
            opened.described.stores.clear();
            let _answers = self.coordinator.tell(Kind::Discard, view_id, &store_ids, halfway(deadline)).await;
        }
        Ok(v1::SnapshotResponse::default())
    }

    /// Sends a request to the store that has opened the snapshot.
    async fn pass_on(
        &self,
        id: v1::SnapshotId,
        action: Action,
        deadline: Instant,
    ) -> Answer<v1::SnapshotResponse> {
        self.coordinator.addresses.get(id.store_id).ok_or_else(unknown)?;
        let deadline = deadline - (deadline - halfway(deadline)) / 4;
        self.coordinator.ask(id.store_id, action, deadline).await.map_err(of_other_store)
    }

    pub(super) fn clear(&self) {
        let _sessions = std::mem::take(&mut *self.sessions.lock());
    }

    /// Forgets the snapshots that their clients have abandoned.
    pub(super) fn sweep(&self) {
        let abandoned: Vec<_> =
            self.sessions.lock().extract_if(|_, session| session.renewed.elapsed() > LEASE).collect();
        for (_, session) in abandoned {
            // The stores end these views themselves, and remember why.
            if let Some(mut opened) = Arc::into_inner(session.opened) {
                opened.described.stores.clear();
            }
        }
    }
}

fn scope_of(opening: &v1::OpenSnapshot) -> Answer<Scope> {
    if opening.shards.len() > SHARDS_MAX {
        let message = format!(
            "a snapshot of {} shards is too large; at most {SHARDS_MAX} are allowed",
            opening.shards.len()
        );
        return Err(wire_error(ErrorCode::TooLarge, message));
    }
    let shard_ids: HashSet<u64> = opening.shards.iter().map(|shard| ids_of(shard).1).collect();
    if shard_ids.is_empty() || shard_ids.len() < opening.shards.len() {
        return Err(wire_error(
            ErrorCode::InvalidArgument,
            "a snapshot must name at least one shard, and none twice",
        ));
    }
    let entry = |shard: &v1::SnapshotShard| {
        let v1::KeyRange { start, end } = shard.range.clone().unwrap_or_default();
        (ids_of(shard), start, end)
    };
    Ok(opening.shards.iter().map(entry).collect())
}

fn unknown() -> v1::Error {
    snapshot_expired(
        "the snapshot is unknown: it was closed or not renewed for 30 seconds, or a store has restarted",
    )
}

/// Keeps the client from trying other replicas of its own shard, which would meet the same store.
fn of_other_store(error: v1::Error) -> v1::Error {
    if error.code() == ErrorCode::SnapshotExpired { error } else { busy(&error.message, 50) }
}
