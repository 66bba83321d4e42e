//! A tenant goes from group a to b under load, and no request fails.

use super::clients::{Redis, User};
use super::{CASE, POLL, Stage, expect, named, open, refusal, until};
use crate::case::{Failure, say};
use crate::harness::{Cluster, HarnessError, binary};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use undb_sdk::{Client, Options, Timeouts};

const OPEN_EVERY: Duration = Duration::from_millis(100);

/// Tasks that end only when a request of theirs has failed, and say why.
struct Load {
    tasks: JoinSet<Result<(), undb_sdk::Error>>,
    done: Arc<AtomicU64>,
}

impl Load {
    /// So many clients that stay, and ever new ones that begin cold.
    async fn start(access: &str, user: &User, clients: u64) -> Result<Self, undb_sdk::Error> {
        let patient = Duration::from_secs(30);
        let timeouts = Timeouts { connect: patient, read: patient, write: patient, ..Timeouts::default() };
        let options = Options::new([access]).token(Some(user.token.clone())).timeouts(timeouts);
        let mut load = Self { tasks: JoinSet::new(), done: Arc::default() };
        for number in 0..clients {
            let table = Client::connect(options.clone()).await?.table(&user.name).await?;
            let done = load.done.clone();
            load.tasks.spawn(async move {
                loop {
                    table.put(format!("client-{number}"), "value").await?;
                    table.get("key").await?;
                    done.fetch_add(2, Ordering::Relaxed);
                    tokio::time::sleep(POLL).await;
                }
            });
        }
        let (name, done) = (user.name.clone(), load.done.clone());
        load.tasks.spawn(async move {
            loop {
                Client::connect(options.clone()).await?.table(&name).await?.get("key").await?;
                done.fetch_add(1, Ordering::Relaxed);
                tokio::time::sleep(OPEN_EVERY).await;
            }
        });
        Ok(load)
    }
}

/// Its figure.
pub(super) async fn under_load(cluster: &mut Cluster, stage: &Stage, user: &User) -> Result<String, Failure> {
    let (clients, spread_seconds) = if stage.is_long { (50, 10) } else { (10, 1) };
    let failed = |why: String| Failure::Found(format!("a request has failed in the remap: {why}"));
    stage.put(&stage.a, json!({"tenants": ["quiet"], "spreadSeconds": spread_seconds})).await?;
    let mut load =
        Load::start(&stage.access, user, clients).await.map_err(|error| failed(error.to_string()))?;
    let mut old = Redis::open(&stage.a.proxy, user).await.map_err(failed)?;
    // A connection and a stream each.
    let are_at = async |cluster: &mut Cluster, router: &str| {
        let open = open(cluster, router).await?;
        expect(open >= 2 * clients, format!("{router} has {open} connections and streams"))
    };
    until("the clients at their group", async || are_at(cluster, "router-a").await).await?;
    until("the loud tenant's end", async || {
        expect(open(cluster, "router-b").await? == 0, "it is there".into())
    })
    .await?;

    stage.put(&stage.b, json!({"tenants": ["quiet"], "graceSeconds": 0})).await?;
    stage.put(&stage.a, json!({"spreadSeconds": spread_seconds})).await?;
    let (began, mut first, mut commands) = (Instant::now(), None, 0);
    say(CASE, format_args!("the quiet tenant moves; `undb get routergroups`:\n{}", listed(stage)?));
    let left = until("the clients to leave the old router", async || {
        if let Err(why) = old.ask(&["SET", "key", "value"]).await {
            return Ok(Err(why));
        }
        commands += 1;
        let updates = named(cluster, "router-a")?.counter("undb_router_goaways_total").await;
        first = first.or((updates > Some(0)).then(|| began.elapsed()));
        let open = open(cluster, "router-a").await?;
        expect(open == 0, format!("it has {open} connections and streams")).map(Ok)
    });
    left.await?.map_err(failed)?;
    let (first, last) = (first.unwrap_or_default(), began.elapsed());
    until("the clients at their new group", async || are_at(cluster, "router-b").await).await?;
    let mut new = until("the new proxy", async || Redis::open(&stage.b.proxy, user).await).await?;
    for redis in [&mut old, &mut new] {
        redis.ask(&["SET", "key", "value"]).await.map_err(failed)?;
    }
    Redis::open(&stage.a.proxy, user).await.map_err(failed)?;

    // And back, without a grace: that is what its end is like.
    stage.put(&stage.a, json!({"tenants": ["quiet"]})).await?;
    stage.put(&stage.b, json!({"graceSeconds": 0})).await?;
    let told =
        until("the end of a grace", async || refusal(new.ask(&["PING"]).await, &stage.a.proxy)).await?;
    say(CASE, format_args!("after its grace a Redis client is told: {told}"));
    until("the clients back at their group", async || are_at(cluster, "router-a").await).await?;
    if let Some(ended) = load.tasks.try_join_next() {
        return Err(failed(format!("{ended:?}")));
    }
    let requests = load.done.load(Ordering::Relaxed) + commands;
    Ok(format!(
        "remap: {clients} clients left between {first:.1?} and {last:.1?}, 0 of {requests} requests failed"
    ))
}

fn listed(stage: &Stage) -> Result<String, Failure> {
    let mut get = std::process::Command::new(binary()?);
    get.args(["get", "routergroups", "--endpoint", &stage.access]).env("UNDB_TOKEN", super::TOKENS.admin);
    let ran = get.output().map_err(HarnessError::io("running undb"))?;
    let listed = String::from_utf8_lossy(&ran.stdout).trim_end().to_owned();
    let why = format!(
        "`undb get routergroups` names nobody who leaves: {listed}{}",
        String::from_utf8_lossy(&ran.stderr)
    );
    expect(listed.matches("quiet").count() == 2, why).map_err(Failure::Found)?;
    Ok(listed)
}
