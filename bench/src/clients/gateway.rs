//! Reads through one proxy: its gateway takes turns with unpipelined GETs at its Redis port.

use super::{KEYS, Stage, compare};
use crate::Result;
use crate::shards::cpu::calm;
use crate::shards::proxy::redis_benchmark;
use std::collections::HashSet;
use std::path::Path;
use undb_gateway::v1::{GetRequest, gateway_client::GatewayClient};
use undb_sdk::{Client, Options, Table};

const MANY_CLIENTS: usize = 500;

pub(super) async fn measure(stage: &Stage, dir: &Path) -> Result<()> {
    let gateway = undb_runtime::listen::unused_address()?.to_string();
    let proxy = stage.cluster.start_proxy_with(&stage.table, dir, &format!("grpc = {gateway:?}\n")).await?;
    let mut tables = connect(stage, &gateway, 1).await?;
    let with_one = store_connections(stage, proxy.pid()).await?;
    tables.extend(connect(stage, &gateway, MANY_CLIENTS - 1).await?);
    let with_many = store_connections(stage, proxy.pid()).await?;
    println!(
        "| Connections from the proxy to the stores, with 1 and {MANY_CLIENTS} gateway clients | {with_one} and {with_many} |"
    );
    tables.truncate(stage.args.callers.into());

    let (mut redis, mut shared, mut separate, mut unary) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    let get = |requests: f64| {
        redis_benchmark("GET", proxy.port(), stage.args.callers.into(), 1, KEYS, requests as u64)
    };
    let estimate = get(20_000.0).await?;
    for _ in 0..stage.args.rounds {
        calm(&stage.cluster.pids()).await?;
        redis.push(get(estimate * stage.args.seconds as f64).await?);
        shared.push(stage.reads(&tables[..1]).await?);
        separate.push(stage.reads(&tables).await?);
        unary.push(unary_gets(stage, &gateway).await?);
    }
    compare("Rust SDK through the gateway, one client / Redis port", &shared, &redis);
    compare("The same, with a client and a connection for each caller", &separate, &redis);
    compare("Unary `Get` calls on one connection / Redis port", &unary, &redis);
    Ok(())
}

/// Each client reads from all stores, and stays connected.
async fn connect(stage: &Stage, gateway: &str, clients: usize) -> Result<Vec<Table>> {
    let mut tables = Vec::new();
    for _ in 0..clients {
        let table = Client::connect(Options::gateway([gateway])).await?.table(stage.table.name()).await?;
        table.get_many(&stage.keys[..100]).await?;
        table.get(&stage.keys[0]).await?;
        tables.push(table);
    }
    Ok(tables)
}

async fn unary_gets(stage: &Stage, gateway: &str) -> Result<f64> {
    let (client, table) =
        (GatewayClient::new(undb_runtime::rpc::channel(gateway)?), stage.table.name().to_owned());
    let get = move |_, key| {
        let (mut client, request) =
            (client.clone(), GetRequest { table: table.clone(), key, ..Default::default() });
        async move {
            client
                .get(request)
                .await?
                .into_inner()
                .record
                .map(drop)
                .ok_or_else(|| "a record is missing".into())
        }
    };
    stage.turn(get).await
}

/// Counts the sockets of a process whose remote port is that of a store.
async fn store_connections(stage: &Stage, pid: u32) -> Result<usize> {
    let mut ports = HashSet::new();
    for store in stage.cluster.status().await?.into_iter().filter_map(|status| status.store) {
        ports.insert(format!("{:04X}", store.address.parse::<std::net::SocketAddr>()?.port()));
    }
    let links = std::fs::read_dir(format!("/proc/{pid}/fd"))?
        .filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok());
    let own: HashSet<String> = links.map(|link| link.display().to_string()).collect();
    let is_to_store = |line: &&str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, _, remote, _, _, _, _, _, _, inode, ..] => {
            remote.rsplit(':').next().is_some_and(|port| ports.contains(port))
                && own.contains(&format!("socket:[{inode}]"))
        }
        _ => false,
    };
    Ok(std::fs::read_to_string("/proc/net/tcp")?.lines().filter(is_to_store).count())
}
