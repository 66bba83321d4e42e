//! The door of a routing process, a proxy or an access process: which tenants it serves, and how much of it each may take
//! (docs/operate/tenant-isolation.md).
//!
//! ```text
//! call of a tenant --> is this its group? --> a seat for its connection --> a stream --> its turn --> Pass
//!                          `-- where to go          `------- at its limit -----'            `-- waits, or is refused late
//! ```
//! Invariants: all that is counted is counted for one tenant, and given back by `Drop`. Who asks too often waits, since a
//! refusal at once costs as much as an answer and brings the next question sooner. The cluster's own tokens have no tenant,
//! and pass everywhere.

mod terms;
#[cfg(test)]
mod tests;

pub use terms::{DEFAULT_GROUP, Limit, Place, group_of, named};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use terms::Debt;
use tokio::time::{Instant, sleep};
use undb_proto::v1::{self, ErrorCode};
use undb_runtime::listen::Peer;
use undb_runtime::{Clock, Unlogged};

/// Less than a client waits for a router.
const WAIT_MAX: Duration = Duration::from_millis(800);
/// Time for a refusal to leave before its connection is closed.
const LINGER: Duration = Duration::from_millis(200);
const REFUSED: &str = "undb_tenant_refused_total";
const OTHER_GROUP: &str = "group";

/// Why a tenant is not served.
#[derive(Clone, Debug, PartialEq)]
pub struct Refusal {
    /// Which limit it has reached; none: another group serves it.
    pub limit: Option<Limit>,
    /// What, and what to do.
    pub message: String,
}

impl From<Refusal> for v1::Error {
    fn from(refusal: Refusal) -> Self {
        let code = if refusal.limit.is_some() { ErrorCode::ServerBusy } else { ErrorCode::Unavailable };
        undb_proto::wire_error(code, refusal.message)
    }
}

/// Whose door it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Host {
    /// It serves all tenants, by the limits of `default`: those of a group are about what only that group loses.
    Access,
    /// Of this group.
    Router(String),
    /// Of this group.
    Proxy(String),
}

/// One for a process.
#[derive(Debug)]
pub struct Door {
    host: Host,
    groups: ArcSwap<v1::RouterGroups>,
    clock: Clock,
    // Leaf lock. Only tenants that have proven who they are have one.
    accounts: Mutex<HashMap<String, Arc<Account>>>,
}

#[derive(Debug, Default)]
struct Account {
    tenant: String,
    /// By `Limit`.
    used: [AtomicU64; 5],
    debts: Mutex<[Debt; 5]>,
    unlogged: Unlogged,
    stragglers: Unlogged,
}

/// What a door keeps with a connection.
#[derive(Default)]
struct Seats {
    passes: Mutex<Vec<Pass>>,
    is_closing: AtomicBool,
}

impl Door {
    /// It knows no groups yet: all tenants are of `default`.
    pub fn new(host: Host) -> Arc<Self> {
        let door =
            Self { host, groups: ArcSwap::default(), clock: Clock::real(), accounts: Mutex::default() };
        for why in Limit::ALL.map(Limit::name).into_iter().chain([OTHER_GROUP]) {
            metrics::counter!(REFUSED, "role" => door.role(), "reason" => why).increment(0);
        }
        Arc::new(door)
    }

    fn role(&self) -> &'static str {
        match self.host {
            Host::Access => "access",
            Host::Router(_) => "router",
            Host::Proxy(_) => "proxy",
        }
    }

    /// Its group; access has none.
    pub fn group(&self) -> Option<&str> {
        match &self.host {
            Host::Access => None,
            Host::Router(group) | Host::Proxy(group) => Some(group),
        }
    }

    /// What it goes by.
    pub fn groups(&self) -> Arc<v1::RouterGroups> {
        self.groups.load_full()
    }

    /// From now on it goes by these.
    pub fn follow(&self, groups: &Arc<v1::RouterGroups>) {
        if self.groups.load().revision != groups.revision {
            self.groups.store(groups.clone());
        }
    }

    /// Where a tenant's clients find routes.
    pub fn goaway(&self, tenant: &str) -> v1::Goaway {
        let all = self.groups();
        let endpoints = named(&all, group_of(&all, tenant)).map(|group| group.routers.clone());
        v1::Goaway { endpoints: endpoints.unwrap_or_default(), after_ms: 0 }
    }

    /// In this time the clients of a tenant that has left are sent on.
    pub fn spread(&self) -> Duration {
        terms::spread(&self.groups(), self.group().unwrap_or(DEFAULT_GROUP))
    }

    /// One of a tenant's connections or streams.
    pub fn take(self: &Arc<Self>, tenant: &str, what: Limit) -> Result<Pass, Refusal> {
        let new = || Arc::new(Account { tenant: tenant.into(), ..Account::default() });
        let account = self.accounts.lock().entry(tenant.into()).or_insert_with(new).clone();
        let used = account.used[what as usize].fetch_add(1, Ordering::Relaxed) + 1;
        // Made in any case, so that its end subtracts again.
        let pass = Pass { door: self.clone(), account, what, bytes: 0 };
        pass.gauge().increment(1.0);
        pass.check()?;
        pass.require(what, used)?;
        Ok(pass)
    }

    /// Counts a connection for a tenant until it ends, unless it counts already.
    pub fn seat(self: &Arc<Self>, tenant: &str, peer: &Peer) -> Result<(), Refusal> {
        let Some(seats) = peer.keep(Seats::default) else { return Ok(()) };
        let mut passes = seats.passes.lock();
        // Several roles may share a port.
        if !passes.iter().any(|pass| pass.tenant() == tenant && Arc::ptr_eq(&pass.door, self)) {
            passes.push(self.take(tenant, Limit::Connections)?);
        }
        Ok(())
    }

    /// A call or an HTTP request that counts for `rate`, once it is its turn. Its connection counts until it ends.
    pub async fn enter(
        self: &Arc<Self>,
        tenant: &str,
        peer: Option<&Peer>,
        rate: Limit,
    ) -> Result<Pass, Refusal> {
        if let Some(peer) = peer {
            self.seat(tenant, peer)?;
        }
        let pass = self.take(tenant, Limit::Streams)?;
        let waited = pass.account.debts.lock()[rate as usize].wait(Instant::now().into_std());
        if waited > WAIT_MAX {
            sleep(WAIT_MAX).await;
            return Err(pass.refuse(rate));
        }
        let wait = pass.charge(rate, 1);
        if !wait.is_zero() {
            sleep(wait).await;
        }
        Ok(pass)
    }

    /// The same for gRPC, where a refusal leaves a connection open: it is closed unless it only has to wait, or serves
    /// others too. No tenant: the cluster's own tokens.
    pub async fn call(
        self: &Arc<Self>,
        tenant: Option<&str>,
        peer: Option<&Peer>,
    ) -> Result<Option<Pass>, Refusal> {
        let Some(tenant) = tenant else { return Ok(None) };
        let refusal = match self.enter(tenant, peer, Limit::Requests).await {
            Ok(pass) => return Ok(Some(pass)),
            Err(refusal) => refusal,
        };
        let Some((peer, seats)) = peer.and_then(|peer| Some((peer.clone(), peer.keep(Seats::default)?)))
        else {
            return Err(refusal);
        };
        let is_shared = seats.passes.lock().iter().any(|pass| pass.tenant() != tenant);
        if is_shared || refusal.limit == Some(Limit::Requests) {
            return Err(refusal);
        }
        if seats.is_closing.swap(true, Ordering::Relaxed) {
            // It was told. More answers would only bring more questions.
            sleep(WAIT_MAX).await;
        } else {
            // Detached: it ends by itself in a moment.
            tokio::spawn(async move {
                sleep(LINGER).await;
                peer.give_up();
            });
        }
        Err(refusal)
    }
}

/// A connection or a stream of a tenant, and the memory that it holds; given back when this is dropped.
#[derive(Debug)]
pub struct Pass {
    door: Arc<Door>,
    account: Arc<Account>,
    what: Limit,
    bytes: u64,
}

impl Pass {
    /// Whose it is.
    pub fn tenant(&self) -> &str {
        &self.account.tenant
    }

    /// Whether the tenant is served here now.
    pub fn place(&self) -> Place {
        let Some(group) = self.door.group() else { return Place::Here };
        terms::place(&self.door.groups.load(), group, self.tenant(), || self.door.clock.now_ms())
    }

    /// Refuses a tenant that another group serves, and says where.
    pub fn check(&self) -> Result<(), Refusal> {
        match self.place() {
            Place::Here => return Ok(()),
            Place::Leaving => {
                self.note_straggler();
                return Ok(());
            }
            Place::Elsewhere => {}
        }
        let (all, tenant) = (self.door.groups(), self.tenant());
        let (own, theirs) = (self.door.group().unwrap_or_default(), group_of(&all, tenant));
        let addresses = named(&all, theirs).map(|group| match self.door.host {
            Host::Proxy(_) => group.proxies.join(", "),
            Host::Access | Host::Router(_) => group.routers.join(", "),
        });
        let next = addresses.filter(|addresses| !addresses.is_empty());
        let next = next.map_or("connect to that group".into(), |addresses| format!("connect to {addresses}"));
        let role = self.door.role();
        let message = format!(
            "this {role} belongs to the router group {own}, but tenant {tenant} is in {theirs}; {next}"
        );
        Err(self.counted(Refusal { limit: None, message }))
    }

    /// So that a person knows whom a grace would cut off.
    fn note_straggler(&self) {
        metrics::counter!("undb_tenant_leaving_total", "role" => self.door.role()).increment(1);
        if let Some(count) = self.account.stragglers.due() {
            tracing::info!(tenant = self.tenant(), count, "tenant of another group still served");
        }
    }

    /// Counts so many for a rate; returns how long they have to wait.
    pub fn charge(&self, rate: Limit, count: u32) -> Duration {
        let Some(per_second) = self.limit(rate) else { return Duration::ZERO };
        let (now, mut debts) = (Instant::now().into_std(), self.account.debts.lock());
        let wait = debts[rate as usize].wait(now);
        debts[rate as usize].add(count, per_second, now);
        drop(debts);
        if !wait.is_zero() {
            metrics::counter!("undb_tenant_waits_total", "role" => self.door.role()).increment(1);
        }
        wait
    }

    /// It holds so many bytes now. Refused if that is more than before, and too much for its tenant.
    pub fn hold(&mut self, bytes: u64) -> Result<(), Refusal> {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes == before {
            return Ok(());
        }
        // Wraps where it holds less, and so subtracts.
        let more = bytes.wrapping_sub(before);
        let used =
            self.account.used[Limit::Memory as usize].fetch_add(more, Ordering::Relaxed).wrapping_add(more);
        if bytes < before { Ok(()) } else { self.require(Limit::Memory, used) }
    }

    fn limit(&self, limit: Limit) -> Option<u64> {
        limit.of(&self.door.groups.load(), self.door.group().unwrap_or(DEFAULT_GROUP))
    }

    fn require(&self, limit: Limit, used: u64) -> Result<(), Refusal> {
        if self.limit(limit).is_some_and(|max| used > max) { Err(self.refuse(limit)) } else { Ok(()) }
    }

    fn refuse(&self, limit: Limit) -> Refusal {
        let (group, tenant) = (self.door.group().unwrap_or(DEFAULT_GROUP), self.tenant());
        let message = format!(
            "tenant {tenant} is at its limit at this {}; reduce its usage, or raise spec.limits.{} ({}) of \
             the RouterGroup {group}",
            self.door.role(),
            limit.name(),
            self.limit(limit).unwrap_or_default(),
        );
        self.counted(Refusal { limit: Some(limit), message })
    }

    fn counted(&self, refusal: Refusal) -> Refusal {
        let reason = refusal.limit.map_or(OTHER_GROUP, Limit::name);
        metrics::counter!(REFUSED, "role" => self.door.role(), "reason" => reason).increment(1);
        if let Some(count) = self.account.unlogged.due() {
            tracing::warn!(tenant = self.tenant(), reason, count, "rejected a tenant's request");
        }
        refusal
    }

    fn gauge(&self) -> metrics::Gauge {
        metrics::gauge!("undb_tenant_open", "role" => self.door.role(), "what" => self.what.name())
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        self.account.used[self.what as usize].fetch_sub(1, Ordering::Relaxed);
        self.account.used[Limit::Memory as usize].fetch_sub(self.bytes, Ordering::Relaxed);
        self.gauge().decrement(1.0);
    }
}
