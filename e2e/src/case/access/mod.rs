//! Users, tickets and the audit log, with real processes (docs/operate/access-control.md).
//!
//! 1. Two tenants; each user gets what its policy says, by the SDK, redis-cli, HTTP and tickets made by hand (`confined`).
//! 2. Under load a token is revoked and a policy withdrawn; policies of others change, and no request fails. The audit log has it all.
//! 3. The control plane is killed; stores, proxy and a client restart, and the last known rights hold.
//! 4. It comes back, and no request fails. In the long form: tickets have expired, a token file has changed, a certificate logs in.

mod clients;
mod confined;
mod files;

use super::{Failure, Run, say};
use crate::harness::{Certificates, Cluster, HarnessError, Shape, Speaks, Tokens, apply, wait_for_table};
use clients::{Load, Tally, enter, http, open, resolve, text, ticket};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use undb_access::{new_token, ticket_text, token_hash, token_id};
use undb_proto::v1::{self, change_access_request::Change};
use undb_sdk::{Admin, Options, TlsOptions, TlsPem};

const CASE: &str = "access";
const TOKENS: Tokens = Tokens { client: "token-of-clients", admin: "token-of-administrators" };
const SHAPE: Shape = Shape { members: 1, stores: 3, tokens: Some(TOKENS), descriptors: None };
const SHOP: &str = "shop-carts";
const BANK: &str = "bank-accounts";
const CONTROL_PLANE: [&str; 4] = ["meta-1", "control", "router", "access"];
/// The least that access allows: tickets are renewed while the case runs.
const TICKET_SECONDS: u64 = 30;
const LONG: Duration = Duration::from_secs(60);
const PATIENCE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(20);

/// Where things are.
struct Stage {
    access: String,
    router: String,
    stores: Vec<String>,
    resp: String,
    http: String,
    /// Of the administrator.
    admin: Options,
    /// For route caches and a token file.
    dir: PathBuf,
}

/// Their tokens. Bob is of the bank, the others of the shop.
struct Users {
    /// Writes all of its tenant, as do `bob`, `eve` and `max`.
    ada: String,
    /// Writes `cart:`, reads `price:`.
    till: String,
    bob: String,
    /// Loses her token.
    eve: String,
    /// Loses his policy.
    max: String,
}

/// Runs the case. From 60 seconds on the control plane is away for half of them, and a certificate logs in too.
pub async fn run(run: Run) -> Result<String, Failure> {
    let dir = tempfile::tempdir().map_err(HarnessError::io("making a directory"))?;
    let cache = dir.path().join("proxy").display().to_string();
    let mut cluster = Cluster::start_changed(SHAPE, |role| match role.role {
        "access" => role.config += &format!("ticket_seconds = {TICKET_SECONDS}\n"),
        "proxy" => role.config += &format!("cache_dir = {cache:?}\ntables = [\"default\", \"*\"]\n"),
        _ => {}
    })
    .await?;
    let found = steps(&mut cluster, dir.path(), run).await;
    let figure = cluster.end(CASE, found)?;
    if run.duration >= LONG {
        by_certificate().await?;
    }
    Ok(figure)
}

async fn steps(cluster: &mut Cluster, dir: &Path, run: Run) -> Result<String, Failure> {
    let stage = Stage::of(cluster, dir, None);
    let users = stage.declare().await?;
    let first = until("a ticket", async || ticket(&stage.access, &users.bob, BANK).await).await?;
    stage.until_all_stores(&first, "to know the key", Result::is_ok).await?;
    confined::by_sdk(&stage, &users).await?;
    confined::by_redis(&stage, &users).await?;
    confined::by_http(&stage, &users).await?;
    confined::by_hand(&stage, &users).await?;
    say(CASE, "each user gets its tables and prefixes and no more; forged and foreign tickets get nothing");

    let (old_token, file) = (stage.add_token("ada").await?, dir.join("token"));
    std::fs::write(&file, &old_token).map_err(found)?;
    let from_file = Options { token_file: Some(file.clone()), ..Options::new([&stage.access]) };
    let steady = until("a new token", async || Load::direct(&from_file, SHOP).await).await?;
    std::fs::write(dir.join("next"), &users.ada)
        .and_then(|()| std::fs::rename(dir.join("next"), file))
        .map_err(found)?;

    let (seconds, withdrawn) = take_away(&stage, &users).await?;
    stage.has_audited().await?;
    let restarts = without_control_plane(cluster, &stage, &users, &steady, &withdrawn, run).await?;
    if run.duration >= LONG {
        let is_expired =
            |answer: &Result<(), String>| answer.as_ref().is_err_and(|why| why.contains("expired"));
        stage.until_all_stores(&first, "to refuse a ticket that has expired", is_expired).await?;
        // By now the file was read again.
        let shown = ticket(&stage.access, &old_token, SHOP).await.map_err(found)?;
        stage.revoke("ada", &old_token).await?;
        stage.until_all_stores(&shown, "to hear of the revoked token", Result::is_err).await?;
        steady.goes_on("with the next token of a file").await?;
        say(CASE, "an old ticket has expired; a client has gone on with the next token of its file");
    }
    let Tally { written, failed, last_failure } = steady.tallies().remove(0);
    // While all stores start together a write may be late, but it is never refused.
    expect(!last_failure.starts_with("UNAUTH") && !last_failure.starts_with("PERMISSION"), &last_failure)?;
    Ok(format!(
        "a revoked token stopped after {:.1} s, a withdrawn policy after {:.1} s; {restarts} restarts without the control plane; \
         a user wrote {written} times throughout, {failed} failed",
        seconds[0], seconds[1]
    ))
}

/// Says after how many seconds nothing passed any more, on connections that were open; and gives a withdrawn ticket.
async fn take_away(stage: &Stage, users: &Users) -> Result<([f64; 2], bytes::Bytes), Failure> {
    let load =
        async |token: &str| Load::start(stage, &stage.options(token), token, SHOP).await.map_err(found);
    let (ada, eve, max) = (load(&users.ada).await?, load(&users.eve).await?, load(&users.max).await?);
    let (mut seconds, mut shown) = ([0.0; 2], bytes::Bytes::new());
    for (number, load, token, words) in [
        (0, eve, &users.eve, ["UNAUTHENTICATED", "-NOAUTH", "HTTP/1.1 401"]),
        (1, max, &users.max, ["PERMISSION_DENIED", "-NOPERM", "HTTP/1.1 403"]),
    ] {
        load.is_unharmed("before anything is taken away").await?;
        shown = ticket(&stage.access, token, SHOP).await.map_err(found)?;
        let began = Instant::now();
        if number == 0 {
            stage.revoke("eve", token).await?;
        } else {
            stage.client()?.delete("accesspolicy", "max", false).await.map_err(found)?;
        }
        // Not as expired: then the withdrawal would not have been needed.
        let is_withdrawn =
            |answer: &Result<(), String>| answer.as_ref().is_err_and(|why| why.contains("changed"));
        stage.until_all_stores(&shown, "to hear of the withdrawal", is_withdrawn).await?;
        let stopped = until("refusals on every way", async || {
            let now = load.tallies();
            let is_refused = now.iter().zip(words).all(|(tally, word)| tally.last_failure.starts_with(word));
            if is_refused { Ok(now) } else { Err(format!("{now:?}")) }
        });
        let stopped = stopped.await?;
        seconds[number] = began.elapsed().as_secs_f64();
        ada.is_unharmed("while another user is shut out").await?;
        let is_still = load.tallies().iter().zip(&stopped).all(|(now, then)| now.written == then.written);
        expect(is_still, &format!("writes pass after the first refusal: {:?}", load.tallies()))?;
    }
    say(
        CASE,
        format_args!(
            "revoked: all ways refuse after {:.1} s; withdrawn: after {:.1} s",
            seconds[0], seconds[1]
        ),
    );

    // The last one withdraws Ada's own tickets, and leaves her all that she needs.
    stage.policy("bank", "bob", json!([{"tables": [BANK], "allKeys": true, "role": "write"}])).await?;
    let own = ticket(&stage.access, &users.ada, SHOP).await.map_err(found)?;
    stage.policy("shop", "ada", json!([{"tables": [SHOP], "allKeys": true, "role": "write"}])).await?;
    stage.until_all_stores(&own, "to hear of the new policy", Result::is_err).await?;
    let written = ada.is_unharmed("while policies change").await?;
    say(CASE, format_args!("policies have changed, her own too: none of a user's {written} writes failed"));
    Ok((seconds, shown))
}

async fn without_control_plane(
    cluster: &mut Cluster,
    stage: &Stage,
    users: &Users,
    steady: &Load,
    withdrawn: &[u8],
    run: Run,
) -> Result<usize, Failure> {
    let mut cached = Options { cache_dir: Some(stage.dir.join("client")), ..stage.options(&users.ada) };
    Load::start(stage, &cached, &users.ada, SHOP)
        .await
        .map_err(found)?
        .is_unharmed("with a route cache")
        .await?;
    files::until_written(cluster, stage).await?;
    let (before, began) = (ticket(&stage.access, &users.ada, SHOP).await.map_err(found)?, Instant::now());
    cluster
        .processes()
        .iter_mut()
        .filter(|p| CONTROL_PLANE.contains(&p.name.as_str()))
        .for_each(|p| p.kill());
    steady.is_unharmed("without the control plane").await?;
    let mut restarts = restart_others(cluster, steady).await?;
    if run.duration >= LONG {
        tokio::time::sleep(run.duration / 2).await;
        // What lies on their disks is that old now.
        restarts += restart_others(cluster, steady).await?;
    }
    stage.until_all_stores(&before, "to take a ticket, however old", Result::is_ok).await?;
    cached.timeouts.connect = Duration::from_secs(1);
    let anew = Load::start(stage, &cached, &users.ada, SHOP).await.map_err(found)?;
    anew.is_unharmed("after all has restarted without the control plane").await?;
    stage.until_all_stores(withdrawn, "to remember the withdrawal", Result::is_err).await?;
    // Who has lost a right has no ticket, and nobody can be asked for one.
    for (token, path, status) in
        [(&users.till, "wage:1", 403), (&users.max, "cart:1", 503), (&users.eve, "cart:1", 503)]
    {
        let answer =
            http(&stage.http, token, &format!("GET /v1/tables/{SHOP}/kv/{path}")).await.map_err(found)?;
        let is_refused = answer.starts_with(&format!("HTTP/1.1 {status}"));
        expect(is_refused, &format!("{path} without the control plane: {answer}"))?;
    }
    for router in cluster.processes().iter_mut().filter(|process| process.name == "router") {
        router.start()?;
        router.wait_ready().await?;
    }
    resolve(&stage.router, &before, SHOP).await.map_err(found)?;
    expect(resolve(&stage.router, withdrawn, SHOP).await.is_err(), "a router has forgotten a withdrawal")?;
    let away = began.elapsed().as_secs();
    say(
        CASE,
        format_args!(
            "{away} s without the control plane: stores, proxy, a client and the router restarted, and rights hold"
        ),
    );
    cluster.wait_ready().await?;
    until("a ticket", async || ticket(&stage.access, &users.ada, SHOP).await).await?;
    if run.duration >= LONG {
        // All tickets expire at once, when the time moves on.
        stage.until_all_stores(&before, "to hear the time", Result::is_err).await?;
    }
    anew.is_unharmed("when the control plane comes back").await?;
    Ok(restarts + 1)
}

/// Kills all that is not of the control plane, starts it, and says how many that were.
async fn restart_others(cluster: &mut Cluster, steady: &Load) -> Result<usize, Failure> {
    let mut others: Vec<_> =
        cluster.processes().iter_mut().filter(|p| !CONTROL_PLANE.contains(&p.name.as_str())).collect();
    for process in &mut others {
        process.kill();
        process.start()?;
    }
    for process in &mut others {
        process.wait_ready().await?;
    }
    steady.goes_on("when the stores have leaders again").await?;
    Ok(others.len())
}

/// A cluster of its own, with TLS.
async fn by_certificate() -> Result<(), Failure> {
    let certificates = Certificates::issue()?;
    let cluster = Cluster::start_with_tls(SHAPE, &certificates).await?;
    let (cert, key) = certificates.client.clone();
    let tls = TlsOptions::Pem(TlsPem {
        ca: certificates.ca.clone().into(),
        cert: Some(cert.into()),
        key: Some(key.into()),
    });
    let stage = Stage::of(&cluster, cluster.dir(), Some(tls.clone()));
    let steps = async {
        wait_for_table(&stage.admin, "default").await?;
        stage.apply("Tenant", "shop", json!({"tables": ["default"]})).await?;
        let rules = json!([{"tables": ["*"], "prefixes": ["cart:"], "role": "write"}]);
        let policy = json!({"tenant": "shop", "subjects": [{"certificate": "till"}], "rules": rules});
        stage.apply("AccessPolicy", "till", policy).await?;
        let options = Options::new([&stage.access]).tls(Some(tls));
        let table = until("a login", async || open(&options, "default").await.map_err(text)).await?;
        table.put("cart:1", "v").await.map_err(found)?;
        expect(table.get("wage:1").await.is_err(), "a certificate opens more than its policy says")
    };
    let found = steps.await;
    cluster.end(CASE, found).map(|()| say(CASE, "a client with a certificate and no token is confined too"))
}

impl Stage {
    fn of(cluster: &Cluster, dir: &Path, tls: Option<TlsOptions>) -> Self {
        let of = |name: &str| -> Vec<String> {
            let ports = cluster.ports().iter().filter(|port| port.speaks == Speaks::Rpc);
            ports.filter(|port| port.process.starts_with(name)).map(|port| port.address.clone()).collect()
        };
        Self {
            access: cluster.endpoint().into(),
            router: of("router").concat(),
            stores: of("store"),
            resp: cluster.resp().into(),
            http: cluster.http().into(),
            admin: Options::new([cluster.endpoint()]).token(Some(TOKENS.admin.into())).tls(tls),
            dir: dir.into(),
        }
    }

    fn options(&self, token: &str) -> Options {
        Options::new([&self.access]).token(Some(token.into()))
    }

    fn client(&self) -> Result<Admin, Failure> {
        Admin::new(&self.admin).map_err(found)
    }

    async fn declare(&self) -> Result<Users, Failure> {
        self.apply("Table", SHOP, json!({"partitioning": {"type": "range", "splitKeys": ["m"]}})).await?;
        self.apply("Table", BANK, json!({"partitioning": {"type": "hash", "shards": 2}})).await?;
        for tenant in ["shop", "bank"] {
            self.apply("Tenant", tenant, json!({"tables": [format!("{tenant}-*")]})).await?;
        }
        let all = || json!([{"tables": ["*"], "allKeys": true, "role": "write"}]);
        let some = json!([
            {"tables": [SHOP], "prefixes": ["cart:"], "role": "write"},
            {"tables": [SHOP], "prefixes": ["price:"], "role": "read"},
        ]);
        let users = Users {
            ada: self.user("shop", "ada", all()).await?,
            till: self.user("shop", "till", some).await?,
            eve: self.user("shop", "eve", all()).await?,
            max: self.user("shop", "max", all()).await?,
            // Last: when access knows him, it knows all.
            bob: self.user("bank", "bob", all()).await?,
        };
        for table in [SHOP, BANK] {
            wait_for_table(&self.admin, table).await?;
        }
        Ok(users)
    }

    async fn apply(&self, kind: &str, name: &str, spec: Value) -> Result<(), Failure> {
        let object =
            json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec});
        // A new cluster refuses some until its level has risen.
        until(kind, async || apply(&self.admin, &object.to_string()).await.map_err(text)).await
    }

    async fn policy(&self, tenant: &str, user: &str, rules: Value) -> Result<(), Failure> {
        self.apply(
            "AccessPolicy",
            user,
            json!({"tenant": tenant, "subjects": [{"user": user}], "rules": rules}),
        )
        .await
    }

    async fn change(&self, change: Change) -> Result<(), Failure> {
        self.client()?.change_access(change).await.map(drop).map_err(found)
    }

    async fn user(&self, tenant: &str, name: &str, rules: Value) -> Result<String, Failure> {
        self.change(Change::PutUser(v1::PutUser {
            name: name.into(),
            tenant: tenant.into(),
            is_service: false,
        }))
        .await?;
        self.policy(tenant, name, rules).await?;
        self.add_token(name).await
    }

    async fn add_token(&self, user: &str) -> Result<String, Failure> {
        let token = new_token(user, rand::random());
        let add = v1::AddToken { user: user.into(), hash: token_hash(&token), ..Default::default() };
        self.change(Change::AddToken(add)).await.map(|()| token)
    }

    async fn revoke(&self, user: &str, token: &str) -> Result<(), Failure> {
        let revoke = v1::RevokeToken { user: user.into(), token_id: token_id(&token_hash(token)) };
        self.change(Change::RevokeToken(revoke)).await
    }

    /// Until each store answers so to whoever shows this ticket.
    async fn until_all_stores(
        &self,
        ticket: &[u8],
        what: &str,
        is_so: impl Fn(&Result<(), String>) -> bool,
    ) -> Result<(), Failure> {
        for store in &self.stores {
            let asked = async || {
                let answer = enter(store, &ticket_text(ticket)).await;
                is_so(&answer).then_some(()).ok_or_else(|| format!("{answer:?}"))
            };
            until(&format!("the store at {store} {what}"), asked).await?;
        }
        Ok(())
    }

    async fn has_audited(&self) -> Result<(), Failure> {
        let wanted = [
            ("access", "(administrator)", "max"),
            ("access", "(administrator)", "revoke"),
            ("access", "ada", "open table bank-accounts"),
            ("store", "till", "write table shop-carts"),
            ("store", "(unknown)", "show a ticket"),
            ("router", "till", "get the route of table bank-accounts"),
            ("router", "(unknown)", "show a ticket"),
            ("proxy", "till", "read table shop-carts"),
            ("proxy", "(unknown)", "log in"),
        ];
        let admin = self.client()?;
        let entries = until("the audit log", async || {
            let all = admin
                .read_audit(v1::ReadAuditRequest { limit: 1000, ..Default::default() })
                .await
                .map_err(text)?;
            let is_missing = |(place, who, what): &&(&str, &str, &str)| {
                !all.iter().any(|e| e.place.starts_with(place) && e.who == *who && e.what.contains(what))
            };
            wanted
                .iter()
                .find(is_missing)
                .map_or(Ok(all.len()), |missing| Err(format!("no {missing:?} in {all:#?}")))
        });
        let entries = entries.await?;
        say(
            CASE,
            format_args!(
                "the audit log has {entries} entries: acts, and refusals of access, stores, router and proxy"
            ),
        );
        Ok(())
    }
}

fn found(error: impl std::fmt::Display) -> Failure {
    Failure::Found(error.to_string())
}

fn expect(is_so: bool, otherwise: &str) -> Result<(), Failure> {
    is_so.then_some(()).ok_or_else(|| found(otherwise))
}

async fn until<T>(what: &str, ask: impl AsyncFnMut() -> Result<T, String>) -> Result<T, Failure> {
    super::ask_until(what, PATIENCE, POLL, ask).await
}
