//! The tickets of one user: one for each table, and one that only says who it is (docs/operate/access-control.md).
//!
//! ```text
//! none --Login--> held --half of its time is over, or somebody refuses it--Login--> another
//!   `-- access is away: from the route cache      access says no: none; access is away: it stays
//! ```
//! ## Invariants
//! - The user's secret goes to access and to nobody else.
//! - No clock here says that a ticket has expired: without the control plane it counts for as long as that lasts.
//! - For one table one login runs at a time, and at most two a second.

mod access;
mod deputy;

pub(crate) use access::Access;
pub use deputy::Deputy;

use access::Asker;
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use tonic::Request;
use tonic::service::Interceptor;
use undb_access::{Pass, read_unverified, ticket_text};
use undb_proto::v1::{self, ErrorCode};
use undb_runtime::{Bearer, Credentials};

use crate::{Error, Kind, Result};

/// For so long the outcome of a login is the answer to all who ask for another.
const FRESH_FOR: Duration = Duration::from_millis(500);
/// After a renewal that has not reached access.
const RETRY_AFTER: Duration = Duration::from_secs(20);
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// No table has one as long.
const NAME_BYTES_MAX: usize = 253;

/// A ticket, as its holder has it.
pub struct Issued {
    pub signed: Bytes,
    /// Not verified.
    pub says: v1::Ticket,
    /// For a proxy, which checks the signature once.
    pub verified: OnceLock<Arc<Pass>>,
    bearer: Bearer,
}

impl Issued {
    fn new(signed: Bytes) -> Option<Arc<Self>> {
        let says = read_unverified(&signed).filter(|says| !says.subject.is_empty())?;
        let bearer = Bearer::new(Some(&ticket_text(&signed))).ok()?;
        Some(Arc::new(Self { signed, says, verified: OnceLock::new(), bearer }))
    }

    /// True when both open the same keys.
    pub fn opens_as(&self, other: &Self) -> bool {
        let (a, b) = (&self.says, &other.says);
        (a.table_id, &a.read_prefixes, &a.write_prefixes) == (b.table_id, &b.read_prefixes, &b.write_prefixes)
    }
}

/// What a connection shows: the ticket if there is one, else what `plain` has.
pub(crate) fn credentials(plain: &Credentials, issued: Option<&Issued>) -> Credentials {
    let bearer = issued.map_or(&plain.bearer, |issued| &issued.bearer);
    Credentials::new(bearer.clone(), plain.tls.clone())
}

/// A call that shows the ticket, if there is one.
pub(crate) fn showing<T>(issued: Option<&Issued>, message: T) -> Request<T> {
    let head = issued.and_then(|issued| issued.bearer.clone().call(Request::new(())).ok());
    head.unwrap_or_else(|| Request::new(())).map(|()| message)
}

/// One user's tickets.
pub struct Login {
    access: Arc<Access>,
    /// With the secret of a proxy's client; empty for a client that is a user itself.
    asks: v1::LoginRequest,
    /// Its name in the route cache.
    owner: String,
    /// By table. Leaf lock.
    slots: Mutex<HashMap<String, Arc<Slot>>>,
    has_news: AtomicBool,
}

#[derive(Default)]
struct Slot {
    held: ArcSwapOption<Issued>,
    // Leaf lock.
    renew_at: Mutex<Option<Instant>>,
    /// How the last login ended, and when. Held while one runs.
    last: tokio::sync::Mutex<Option<(Instant, Result<Arc<Issued>>)>>,
}

impl std::fmt::Debug for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Login")
    }
}

impl Login {
    pub(crate) fn new(access: Arc<Access>, asks: v1::LoginRequest, owner: String) -> Arc<Self> {
        Arc::new(Self { access, asks, owner, slots: Mutex::default(), has_news: AtomicBool::new(false) })
    }

    /// The ticket that it has for a table; the empty name: for none.
    pub fn held(&self, table: &str) -> Option<Arc<Issued>> {
        self.slots.lock().get(table)?.held.load_full()
    }

    /// The same, after a login if it has none.
    pub async fn ticket(self: &Arc<Self>, table: &str) -> Result<Arc<Issued>> {
        match self.held(table) {
            Some(held) => Ok(held),
            None => self.renew(table, None).await,
        }
    }

    /// Another ticket than `old`; `old` again if access has given it a moment ago.
    pub fn renew<'a>(
        self: &'a Arc<Self>,
        table: &'a str,
        old: Option<Arc<Issued>>,
    ) -> BoxFuture<'a, Result<Arc<Issued>>> {
        Box::pin(async move {
            if table.len() > NAME_BYTES_MAX {
                return Err(Error::invalid(format!("a table name must not exceed {NAME_BYTES_MAX} bytes")));
            }
            let slot = self.slots.lock().entry(table.to_owned()).or_default().clone();
            let (login, table) = (self.clone(), table.to_owned());
            // Detached: callers in a hurry must not end it for all, or none would ever get a ticket.
            let renewing = tokio::spawn(async move { login.renew_slot(&slot, &table, old).await });
            renewing.await.unwrap_or_else(|_| Err(again("the login was interrupted".into())))
        })
    }

    async fn renew_slot(&self, slot: &Slot, table: &str, old: Option<Arc<Issued>>) -> Result<Arc<Issued>> {
        let mut last = slot.last.lock().await;
        let is_other = |held: &Arc<Issued>| old.as_ref().is_none_or(|old| !Arc::ptr_eq(old, held));
        if let Some(held) = slot.held.load_full().filter(is_other) {
            return Ok(held);
        }
        if let Some((_, outcome)) = last.as_ref().filter(|(at, _)| at.elapsed() < FRESH_FOR) {
            return outcome.clone();
        }
        let outcome = self.log_in(slot, table).await;
        *last = Some((Instant::now(), outcome.clone()));
        outcome
    }

    async fn log_in(&self, slot: &Slot, table: &str) -> Result<Arc<Issued>> {
        let cache = &self.access.cache;
        let asker = if self.held("").is_some() { Asker::Known } else { Asker::Stranger };
        let answer = self
            .access
            .log_in(v1::LoginRequest { table: table.to_owned(), ..self.asks.clone() }, asker)
            .await;
        let (outcome, after) = match answer {
            Ok(answer) => {
                cache.save_ticket(&self.owner, table, &answer.ticket);
                (Issued::new(answer.ticket).ok_or_else(no_user), Duration::from_millis(answer.renew_after_ms))
            }
            Err(error) if error.kind() == Kind::Reject => {
                cache.forget_ticket(&self.owner, table);
                slot.held.store(None);
                (Err(error), RETRY_AFTER)
            }
            Err(error) if slot.held.load().is_some() => (Err(error), RETRY_AFTER),
            Err(error) => (cache.ticket(&self.owner, table).and_then(Issued::new).ok_or(error), RETRY_AFTER),
        };
        let result = if outcome.is_ok() { "ok" } else { "failed" };
        metrics::counter!("undb_sdk_logins_total", "result" => result).increment(1);
        // Drawn, since many log in together after a change of rights.
        let after = after
            .min(Duration::from_millis(undb_access::TICKET_MS_MAX))
            .mul_f64(1.0 - rand::random::<f64>() / 4.0);
        *slot.renew_at.lock() = Some(Instant::now() + after);
        if let Ok(issued) = &outcome {
            slot.held.store(Some(issued.clone()));
            self.has_news.store(true, Ordering::Relaxed);
        }
        outcome
    }

    /// Renews ahead of time, so that there is a good ticket when the control plane goes away.
    pub async fn renew_due(self: &Arc<Self>) {
        let now = Instant::now();
        let slots: Vec<(String, Arc<Slot>)> = {
            let mut slots = self.slots.lock();
            // Else whoever asks for tables that are not theirs would fill it.
            slots.retain(|_, slot| slot.held.load().is_some() || Arc::strong_count(slot) > 1);
            slots.iter().map(|(table, slot)| (table.clone(), slot.clone())).collect()
        };
        for (table, slot) in slots {
            let is_due = slot.renew_at.lock().is_some_and(|at| at <= now);
            let Some(held) = slot.held.load_full().filter(|_| is_due) else { continue };
            if self.renew(&table, Some(held)).await.is_err_and(|error| error.kind() != Kind::Reject) {
                return;
            }
        }
    }

    /// For a client that is a user; for ever. `renewed` is told of new tickets, of many together.
    pub(crate) async fn keep_fresh(self: Arc<Self>, renewed: Arc<Notify>) {
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            self.access.hang_up();
            self.renew_due().await;
            if self.has_news.swap(false, Ordering::Relaxed) {
                renewed.notify_one();
            }
        }
    }
}

fn again(message: String) -> Error {
    Error::Unavailable { code: ErrorCode::Unavailable, message }
}

fn no_user() -> Error {
    let message =
        "the access service issued no signed access token for these credentials; check that they still \
         belong to a user"
            .into();
    Error::Rejected { code: ErrorCode::Unauthenticated, message }
}
