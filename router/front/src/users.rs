//! The users among the clients (docs/operate/access-control.md).
//!
//! ```text
//! a client's secret --> access --tickets--> User --pass--> the table, by the proxy's own token
//! routers --trust, each second--> Guard              refusals --> access
//! ```
//! **Invariant.** All who have the same secret share one `User`, so a pool of connections costs one login.

use crate::Refusal;
use bytes::Bytes;
use futures::StreamExt;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use undb_access::{Pass, Refused, Verb, token_hash};
use undb_guard::Guard;
use undb_runtime::{Tasks, TokenCheck};
use undb_sdk::login::{Deputy, Issued, Login};
use undb_sdk::{Error, ErrorCode, Kind};

/// How late a withdrawal may be here.
const TRUST_EVERY: Duration = Duration::from_secs(1);
/// For a ticket that counts, while access and routers hear the news.
const PATIENCE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(50);
/// The tickets of a user without a connection are renewed for so long, and its secret is kept for that. It is the control
/// plane's time, which stands still while that is away: who was forgotten then could not log in again.
const IDLE_MS_MAX: u64 = 3_600_000;
/// With more, those without a connection are forgotten at once.
const USERS_MAX: usize = 10_000;
const RENEWALS_MAX: usize = 8;
const SWEEP_EVERY: Duration = Duration::from_secs(600);

/// True when [`Users`] must be asked about this secret; else `token` judges it.
pub fn is_of_user(token: &TokenCheck, secret: &str) -> bool {
    // The proxy's own token may look like that of a ServiceAccount, and so may what is sent where none is asked for.
    let is_account = undb_access::is_service_account_token(secret) && !token.matches(secret);
    is_account || undb_access::user_of_token(secret).is_some()
}

/// Whoever has one secret.
pub struct User {
    /// As policies write it.
    pub name: String,
    pub tenant: String,
    login: Arc<Login>,
    guard: Arc<Guard>,
}

impl User {
    /// Its ticket for a table that counts now; refuses a user without any right on it.
    pub async fn pass(&self, table: &str) -> Result<Arc<Pass>, Refusal> {
        pass(&self.login, &self.guard, table).await
    }

    /// Refuses unless the user's ticket for the table counts now, and `opens` says yes to it.
    pub async fn allow(
        &self,
        table: &str,
        from: Option<IpAddr>,
        verb: Verb,
        opens: impl Fn(&Pass) -> bool,
    ) -> Result<(), Refusal> {
        let pass = self.pass(table).await?;
        if opens(&pass) {
            return Ok(());
        }
        let (verb, why) = match verb {
            Verb::Write if pass.ticket().write_prefixes.is_empty() => ("write", "it may only read"),
            Verb::Write => ("write", "a key is outside its prefixes"),
            Verb::Read => ("read", "a key is outside its prefixes"),
        };
        self.guard.deny(&pass, from, &format!("{verb} table {table}"), why);
        Err(Refusal::Denied(why))
    }
}

/// A ticket that counts now; a new one if the old one does not.
async fn pass(login: &Arc<Login>, guard: &Guard, table: &str) -> Result<Arc<Pass>, Refusal> {
    let held = login.held(table);
    if let Some(pass) = held.as_ref().and_then(|held| judge(guard, held, table).ok()) {
        return Ok(pass);
    }
    // Boxed: every command would carry what few need.
    Box::pin(renewed(login, guard, table, held)).await
}

async fn renewed(
    login: &Arc<Login>,
    guard: &Guard,
    table: &str,
    mut old: Option<Arc<Issued>>,
) -> Result<Arc<Pass>, Refusal> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let why = match login.renew(table, old.clone()).await {
            Ok(issued) => match judge(guard, old.insert(issued), table) {
                Ok(pass) => return Ok(pass),
                Err(refused) => refused.to_string(),
            },
            // Who had a ticket waits for access to come back; a stranger does not hold a connection for that.
            Err(error) if error.kind() == Kind::Reject || old.is_none() => return Err(refusal(error)),
            Err(error) => error.to_string(),
        };
        if Instant::now() >= deadline {
            return Err(Refusal::NotKnown(why));
        }
        sleep(PAUSE).await;
    }
}

fn judge(guard: &Guard, issued: &Issued, table: &str) -> Result<Arc<Pass>, Refused> {
    if let Some(pass) = issued.verified.get() {
        return guard.check(pass).map(|()| pass.clone());
    }
    let pass = guard.verify(&issued.signed, None)?;
    if pass.ticket().table != table {
        return Err(Refused::Forged);
    }
    Ok(issued.verified.get_or_init(|| pass).clone())
}

fn refusal(error: Error) -> Refusal {
    match error.code() {
        ErrorCode::Unauthenticated => Refusal::LoggedOut,
        _ => error.into(),
    }
}

/// All of a proxy.
pub struct Users {
    deputy: Deputy,
    guard: Arc<Guard>,
    // Leaf lock.
    known: Mutex<Known<User>>,
}

/// By the hash of the secret, with the control plane's time when somebody last gave it or had a connection.
type Known<T> = HashMap<Bytes, (Arc<T>, u64)>;

fn forget_idle<T>(known: &mut Known<T>, now_ms: u64) {
    known.retain(|_, (user, seen_ms)| {
        if Arc::strong_count(user) > 1 {
            *seen_ms = now_ms;
        }
        now_ms.saturating_sub(*seen_ms) < IDLE_MS_MAX
    });
}

impl Users {
    /// With the trust record of the last run; they are kept fresh from now on.
    pub fn start(deputy: Deputy, tasks: &Tasks) -> Arc<Self> {
        let guard = Arc::new(Guard::new("proxy"));
        if let Some(file) = deputy.kept_trust() {
            guard.recall(&file);
        }
        let users = Arc::new(Self { deputy: deputy.clone(), guard: guard.clone(), known: Mutex::default() });
        let keep = async move { guard.keep(move |file| deputy.keep_trust(file)).await };
        tasks.spawn_until_end("proxy keep trust", keep);
        tasks.spawn_until_end("proxy trust", users.clone().follow_trust());
        tasks.spawn_until_end("proxy refusals", users.clone().report());
        tasks.spawn_until_end("proxy tickets", users.clone().renew());
        users
    }

    /// Whose secret it is. `LoggedOut`: nobody's.
    pub async fn log_in(&self, secret: &str, from: Option<IpAddr>) -> Result<Arc<User>, Refusal> {
        let (hash, now_ms) = (token_hash(secret), self.guard.verifier().now_ms());
        let known = self.known.lock().get_mut(&hash).map(|(user, seen_ms)| {
            *seen_ms = now_ms;
            user.clone()
        });
        if let Some(user) = known {
            return user.pass("").await.map(|_| user);
        }
        let login = self.deputy.login(secret, from.map(|from| from.to_string()).unwrap_or_default());
        let issued = login.ticket("").await.map_err(refusal)?;
        // The first user of a cluster, or the first ticket of a new key. Not by `judge`: that would be a refusal in the audit log.
        let deadline = Instant::now() + PATIENCE / 2;
        while self.guard.verifier().verify(&issued.signed).is_err_and(|why| why == Refused::UnknownKey)
            && Instant::now() < deadline
        {
            self.ask_for_trust().await;
            sleep(PAUSE).await;
        }
        let pass = pass(&login, &self.guard, "").await?;
        let (name, tenant) = (pass.ticket().subject.clone(), pass.ticket().tenant.clone());
        let user = Arc::new(User { name, tenant, login, guard: self.guard.clone() });
        // The first user has brought the time.
        let now_ms = self.guard.verifier().now_ms();
        let mut known = self.known.lock();
        if known.len() >= USERS_MAX {
            known.retain(|_, (user, _)| Arc::strong_count(user) > 1);
        }
        Ok(known.entry(hash).or_insert((user, now_ms)).0.clone())
    }

    /// Who has this secret; none: it is the proxy's token, or none is asked for.
    pub async fn identify(
        &self,
        token: &TokenCheck,
        secret: &str,
        from: Option<IpAddr>,
    ) -> Result<Option<Arc<User>>, Refusal> {
        if is_of_user(token, secret) {
            return self.log_in(secret, from).await.map(Some);
        }
        if token.matches(secret) {
            return Ok(None);
        }
        if !secret.is_empty() {
            self.note_stranger(from, "wrong token");
        }
        Err(Refusal::LoggedOut)
    }

    /// For a refusal that access has not seen.
    pub fn note_stranger(&self, from: Option<IpAddr>, why: &str) {
        self.guard.note_stranger(from, "log in", why);
    }

    async fn ask_for_trust(&self) {
        for trust in self.deputy.trust(self.guard.verifier().version()).await {
            self.guard.learn(&trust);
        }
    }

    async fn follow_trust(self: Arc<Self>) {
        loop {
            // A cluster without tenants has no record, and is not asked again and again: its first user brings one.
            if self.guard.verifier().version().is_some() {
                self.ask_for_trust().await;
            }
            sleep(TRUST_EVERY).await;
        }
    }

    async fn report(self: Arc<Self>) {
        loop {
            sleep(TRUST_EVERY).await;
            let refusals = self.guard.take_refusals();
            if !refusals.is_empty() && self.deputy.report(refusals.clone()).await.is_err() {
                self.guard.put_back(refusals);
            }
        }
    }

    async fn renew(self: Arc<Self>) {
        let mut swept = Instant::now();
        loop {
            sleep(TRUST_EVERY).await;
            let renewals: Vec<_> =
                self.in_use().into_iter().map(|login| async move { login.renew_due().await }).collect();
            futures::stream::iter(renewals).buffer_unordered(RENEWALS_MAX).count().await;
            if swept.elapsed() >= SWEEP_EVERY {
                let (deputy, now_ms) = (self.deputy.clone(), self.guard.verifier().now_ms());
                let _swept = tokio::task::spawn_blocking(move || deputy.forget_expired(now_ms)).await;
                swept = Instant::now();
            }
        }
    }

    /// Forgets the others.
    fn in_use(&self) -> Vec<Arc<Login>> {
        let now_ms = self.guard.verifier().now_ms();
        let mut known = self.known.lock();
        forget_idle(&mut known, now_ms);
        known.values().map(|(user, _)| user.login.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_without_a_connection_is_forgotten_only_when_the_control_plane_has_lived_for_an_hour() {
        let connected = Arc::new(());
        let mut known: Known<()> =
            [("idle".into(), (Arc::new(()), 5)), ("connected".into(), (connected.clone(), 5))].into();
        forget_idle(&mut known, IDLE_MS_MAX);
        assert_eq!(known.len(), 2);
        forget_idle(&mut known, IDLE_MS_MAX + 5);
        assert_eq!(known.keys().collect::<Vec<_>>(), ["connected"]);
    }
}
