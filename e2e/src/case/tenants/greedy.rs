//! Inside one group: a tenant at its connections, its memory or its rate of commands, beside its neighbour.

use super::clients::{Redis, Routes, User, http_status};
use super::{Stage, expect, named, open, refusal, until};
use crate::case::Failure;
use crate::harness::Cluster;
use serde_json::json;

const VALUE_BYTES: usize = 8 << 10;
/// Of such values, a little less than 1 MiB.
const FIT: usize = 100;

pub(super) async fn inside_a_group(
    cluster: &mut Cluster,
    stage: &Stage,
    loud: &User,
    neighbour: &User,
) -> Result<(), Failure> {
    let put =
        async |limits| stage.put(&stage.b, json!({"tenants": ["loud", "neighbour"], "limits": limits})).await;
    put(json!({"connections": 3})).await?;
    until("a router to count three connections, whatever they call", async || {
        let (routes, mut leaked) = (Routes::open(&stage.access, &stage.b.router, loud).await?, Vec::new());
        for _ in 0..5 {
            let mut routes = routes.another()?;
            routes.report().await?;
            leaked.push(routes);
        }
        let counted = open(cluster, "router-b").await?;
        expect(counted == 3, format!("it counts {counted}"))?;
        refusal(routes.another()?.ask().await, "spec.limits.connections")?;
        Routes::open(&stage.access, &stage.b.router, neighbour).await?.ask().await
    })
    .await?;

    put(json!({"memory": "1Mi"})).await?;
    until("a tenant's memory to end", async || {
        let _first = transaction(stage, loud).await?;
        refusal(transaction(stage, loud).await, "spec.limits.memory")?;
        transaction(stage, neighbour).await.map(drop)
    })
    .await?;

    put(json!({"commandsPerSecond": 5})).await?;
    let mut redis = until("a connection", async || Redis::login(&stage.b.proxy, loud).await).await?;
    let mut waits =
        async || Ok::<_, String>(named(cluster, "proxy-b")?.counter("undb_tenant_waits_total").await);
    let before = waits().await.map_err(Failure::Found)?;
    until("commands to wait", async || {
        for _ in 0..4 {
            redis.ask(&["PING"]).await?;
        }
        expect(waits().await? > before, "none has".into())
    })
    .await?;
    redis.ask(&["PING"]).await.map_err(|why| Failure::Found(format!("after a wait: {why}")))?;

    for (proxy, wanted) in [(&stage.b.http, "200"), (&stage.a.http, "421")] {
        let status = http_status(proxy, neighbour).await.map_err(Failure::Found)?;
        expect(status == wanted, format!("HTTP at {proxy}: {status}, and not {wanted}"))
            .map_err(Failure::Found)?;
    }
    Ok(())
}

/// One that stays open.
async fn transaction(stage: &Stage, user: &User) -> Result<Redis, String> {
    let (mut redis, value) = (Redis::open(&stage.b.proxy, user).await?, "x".repeat(VALUE_BYTES));
    redis.ask(&["MULTI"]).await?;
    for _ in 0..FIT {
        redis.ask(&["SET", "key", &value]).await?;
    }
    Ok(redis)
}
