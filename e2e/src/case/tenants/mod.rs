//! Router groups (docs/operate/tenant-isolation.md).
//!
//! ```text
//! first core   quiet tenant: its client, router and proxy (group a); stores, control, metadata
//! last core    loud tenant: its client, router and proxy (group b, which it shares with a neighbour); access
//! ```
//! Whatever the loud tenant does to stores, control or metadata shows in the quiet one's figures. Access answers its loop,
//! so on the quiet core the two would not have a core each; the long form shows that too, without a verdict.
//!
//! 1. Each group refuses the other's tenant, and says where to go.
//! 2. The loud tenant takes all connections that it may and loops; the quiet one is measured (`rounds`).
//! 3. The loud tenant is refused more, and its neighbour is served; likewise with memory and commands (`greedy`).
//! 4. The quiet tenant moves to the other group under load (`remap`).
//!
//! ## Measurement
//!
//! Rounds of 250 ms with and without the loud tenant alternate. *Rise* is the median change in the quiet tenant's p99. The
//! test needs an otherwise idle machine, and gives no verdict with `--seconds` below 60.

mod clients;
mod greedy;
pub mod loud;
mod remap;
mod rounds;

use super::{Failure, Run, say};
use crate::harness::{Cluster, HarnessError, Process, Role, Shape, Tokens, apply, hash_table};
use clients::{Redis, Routes, User};
use rounds::Cores;
use serde_json::{Value, json};
use std::time::Duration;
use undb_proto::v1::{self, change_access_request::Change};
use undb_sdk::{Admin, Options};

const CASE: &str = "tenants";
const TOKENS: Tokens = Tokens { client: "token-of-clients", admin: "token-of-administrators" };
const SHAPE: Shape = Shape { members: 1, stores: 3, tokens: Some(TOKENS), descriptors: None };
const LONG: Duration = Duration::from_secs(60);
const PATIENCE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(50);
/// Connections and streams of tenants.
const OPEN: &str = "undb_tenant_open";

/// A router and a proxy.
struct Group {
    name: &'static str,
    router: String,
    proxy: String,
    http: String,
}

/// What the steps share.
struct Stage {
    access: String,
    /// Of the administrator.
    options: Options,
    a: Group,
    b: Group,
    is_long: bool,
}

/// Runs the case; below 60 seconds with 300 connections, and without a verdict on latency.
pub async fn run(run: Run) -> Result<String, Failure> {
    let cores = Cores::take()?;
    if run.duration >= LONG && cores.quiet == cores.loud {
        return Err(Failure::Missing(
            "the two tenants need a core each; run it on two, or with --seconds 1".into(),
        ));
    }
    // All that is started inherits the quiet core.
    let mut cluster = Cluster::start(SHAPE).await?;
    let found = steps(&mut cluster, &cores, run).await;
    cluster.end(CASE, found)
}

async fn steps(cluster: &mut Cluster, cores: &Cores, run: Run) -> Result<String, Failure> {
    let stage = Stage {
        access: cluster.endpoint().to_owned(),
        options: Options::new([cluster.endpoint()]).token(Some(TOKENS.admin.into())),
        a: add_group(cluster, "a", &cores.quiet).await?,
        b: add_group(cluster, "b", &cores.loud).await?,
        is_long: run.duration >= LONG,
    };
    let (at_proxy, at_router) = if stage.is_long { (8_500, 1_500) } else { (250, 50) };
    let (quiet, loud, neighbour) =
        (stage.tenant("quiet").await?, stage.tenant("loud").await?, stage.tenant("neighbour").await?);
    // Neither is slowed in its own group: the loud one is to fill its core.
    let limits = json!({"connections": at_proxy, "requestsPerSecond": 1_000_000});
    stage.apply("RouterGroup", "default", json!({"graceSeconds": 0})).await?;
    stage.put(&stage.a, json!({"tenants": ["quiet"], "limits": limits})).await?;
    stage.put(&stage.b, json!({"tenants": ["loud", "neighbour"], "limits": limits})).await?;
    keep_apart(&stage, &quiet, &loud).await?;

    let mut noise = loud::start(cluster, &stage, &loud, [at_proxy, at_router], &cores.loud).await?;
    move_access(cluster, &cores.loud)?;
    let measured = rounds::measure(cluster, &stage, &quiet, &noise, cores, run.duration).await?;
    move_access(cluster, &cores.quiet)?;
    stage
        .apply("RouterGroup", "default", json!({"graceSeconds": 0, "limits": {"requestsPerSecond": 5}}))
        .await?;
    if stage.is_long {
        say(CASE, "once more, not judged: access on the quiet core, 5 requests a second");
        rounds::measure(cluster, &stage, &quiet, &noise, cores, run.duration / 2).await?;
    }
    let held = until("the loud tenant's connections", async || {
        let held = open(cluster, "proxy-b").await? + open(cluster, "router-b").await?;
        if held >= at_proxy + at_router { Ok(()) } else { Err(format!("{held} are open")) }
    });
    held.await?;
    only_itself(cluster, &stage, &loud, &neighbour).await?;
    noise.kill();

    stage.apply("RouterGroup", "default", json!({"graceSeconds": 0})).await?;
    greedy::inside_a_group(cluster, &stage, &loud, &neighbour).await?;
    let moved = remap::under_load(cluster, &stage, &quiet).await?;
    let figure =
        format!("beside {} connections and a loop: {}; {moved}", at_proxy + at_router, measured.words);
    if stage.is_long && measured.rise_percent >= 10.0 {
        return Err(Failure::Found(format!("the quiet tenant's p99 rose by 10 % or more: {figure}")));
    }
    Ok(figure)
}

fn move_access(cluster: &mut Cluster, core: &str) -> Result<(), Failure> {
    let id = named(cluster, "access").map_err(Failure::Found)?.id();
    expect(id.is_some_and(|id| rounds::pin(id, core)), format!("access is not on core {core}"))
        .map_err(Failure::Found)
}

async fn add_group(cluster: &mut Cluster, name: &'static str, core: &str) -> Result<Group, Failure> {
    let change = |role: &mut Role| {
        role.limits.push(format!("taskset -p -c {core} $$ >/dev/null"));
        if role.role == "proxy" {
            role.config += "tables = [\"default\", \"*\"]\n";
        }
    };
    let (router, proxy, http) = cluster.add_group(name, &TOKENS, change).await?;
    Ok(Group { name, router, proxy, http })
}

impl Stage {
    async fn apply(&self, kind: &str, name: &str, spec: Value) -> Result<(), Failure> {
        let object =
            json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec});
        // A new cluster refuses it until its level has risen.
        until(kind, async || {
            apply(&self.options, &object.to_string()).await.map_err(|error| error.to_string())
        })
        .await
    }

    async fn put(&self, group: &Group, mut spec: Value) -> Result<(), Failure> {
        (spec["routers"], spec["proxies"]) = (json!([group.router]), json!([group.proxy]));
        self.apply("RouterGroup", group.name, spec).await
    }

    /// A tenant, its table and its user, all of this name.
    async fn tenant(&self, name: &'static str) -> Result<User, Failure> {
        hash_table(&self.options, name, 1).await?;
        self.apply("Tenant", name, json!({"tables": [name]})).await?;
        let admin = Admin::new(&self.options).map_err(HarnessError::client("reaching the admin API"))?;
        let token = undb_access::new_token(name, rand::random());
        let hash = undb_access::token_hash(&token);
        for change in [
            Change::PutUser(v1::PutUser { name: name.into(), tenant: name.into(), ..Default::default() }),
            Change::AddToken(v1::AddToken { user: name.into(), hash, ..Default::default() }),
        ] {
            admin.change_access(change).await.map_err(HarnessError::client("making a user"))?;
        }
        let rules = json!([{"tables": [name], "allKeys": true, "role": "write"}]);
        self.apply(
            "AccessPolicy",
            name,
            json!({"tenant": name, "subjects": [{"user": name}], "rules": rules}),
        )
        .await?;
        Ok(User { name: name.into(), token })
    }
}

async fn keep_apart(stage: &Stage, quiet: &User, loud: &User) -> Result<(), Failure> {
    for (user, own, other) in [(quiet, &stage.a, &stage.b), (loud, &stage.b, &stage.a)] {
        until("a tenant's own group", async || {
            let routers = clients::discover(&stage.access, user).await?.routers;
            expect(routers == [own.router.clone()], format!("Discover names {routers:?}"))?;
            Routes::open(&stage.access, &own.router, user).await?.ask().await?;
            Redis::open(&own.proxy, user).await?.ask(&["SET", "key", "value"]).await
        })
        .await?;
        let refused = until("the other group's refusal", async || {
            let mut routes = Routes::open(&stage.access, &other.router, user).await?;
            refusal(routes.ask().await, &own.router)?;
            refusal(Redis::login(&other.proxy, user).await, &own.proxy)
        });
        say(CASE, refused.await?);
    }
    Ok(())
}

/// The loud tenant is at its limit, in a group that it shares.
async fn only_itself(
    cluster: &mut Cluster,
    stage: &Stage,
    loud: &User,
    neighbour: &User,
) -> Result<(), Failure> {
    let refused = refusal(Redis::login(&stage.b.proxy, loud).await, "spec.limits.connections");
    say(CASE, format_args!("one more connection: {}", refused.map_err(Failure::Found)?));
    let served = async {
        Routes::open(&stage.access, &stage.b.router, neighbour).await?.ask().await?;
        Redis::open(&stage.b.proxy, neighbour).await?.ask(&["SET", "key", "value"]).await
    };
    served.await.map_err(|why| Failure::Found(format!("the loud tenant's neighbour: {why}")))?;
    until("access to slow the loud tenant", async || {
        let waits = named(cluster, "access")?.counter("undb_tenant_waits_total").await;
        expect(waits > Some(0), "nobody has waited".into())
    })
    .await
}

/// Its words, if it is one that has these.
fn refusal<T>(answer: Result<T, String>, words: &str) -> Result<String, String> {
    match answer {
        Ok(_) => Err(format!("served, and not told `{words}`")),
        Err(why) if why.contains(words) => Ok(why),
        Err(why) => Err(format!("not told `{words}`, but: {why}")),
    }
}

fn named<'a>(cluster: &'a mut Cluster, name: &str) -> Result<&'a mut Process, String> {
    let found = cluster.processes().iter_mut().find(|process| process.name == name);
    found.ok_or_else(|| format!("the cluster has no process {name}"))
}

async fn open(cluster: &mut Cluster, process: &str) -> Result<u64, String> {
    named(cluster, process)?.counter(OPEN).await.ok_or_else(|| format!("{process} shows no metrics"))
}

fn expect(is_so: bool, otherwise: String) -> Result<(), String> {
    if is_so { Ok(()) } else { Err(otherwise) }
}

async fn until<T>(what: &str, ask: impl AsyncFnMut() -> Result<T, String>) -> Result<T, Failure> {
    super::ask_until(what, PATIENCE, POLL, ask).await
}
