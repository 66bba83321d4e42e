//! The control plane is away, or wrong.

use super::load::Load;
use super::{CASE, SHAPE, TABLE, expect, named, status_when, tool, until};
use crate::case::{Failure, Run, say};
use crate::harness::{Cluster, HarnessError, hash_table, unused_address};
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use undb_load::graph::{Bolt, BoltOptions};
use undb_sdk::{Admin, Client, ErrorCode, Options, Table};

const CONTROL_PLANE: [&str; 4] = ["meta-1", "control", "router", "access"];
const ROUTES: &str = "router-last-good";

fn stores() -> Vec<String> {
    (1..=SHAPE.stores).map(|number| format!("store-{number}")).collect()
}

/// Kills them all, then starts them, and says how many they are.
async fn restart(cluster: &mut Cluster, names: &[impl AsRef<str>]) -> Result<usize, Failure> {
    for name in names {
        named(cluster, name.as_ref())?.kill();
    }
    for name in names {
        named(cluster, name.as_ref())?.start()?;
    }
    for name in names {
        named(cluster, name.as_ref())?.wait_ready().await?;
    }
    Ok(names.len())
}

/// Hints are written a moment after they were heard.
async fn until_written(file: &Path, text: &str) -> Result<(), Failure> {
    until(&format!("{text} in {}", file.display()), async || {
        let bytes = std::fs::read(file).map_err(|error| error.to_string())?;
        bytes.windows(text.len()).any(|part| part == text.as_bytes()).then_some(()).ok_or("not there".into())
    })
    .await
}

/// Every store gets another address, so that none of those in the members of groups is right any more.
pub(super) async fn move_stores(cluster: &mut Cluster, admin: &Admin) -> Result<(), Failure> {
    let mut addresses = Vec::new();
    for name in stores() {
        let (path, address) = (cluster.dir().join(format!("{name}.toml")), unused_address()?);
        let config = std::fs::read_to_string(&path).map_err(HarnessError::io("reading a configuration"))?;
        let rest: Vec<&str> = config.lines().filter(|line| !line.starts_with("listen")).collect();
        let config = format!("listen = {address:?}\n{}\n", rest.join("\n"));
        std::fs::write(&path, config).map_err(HarnessError::io("writing a configuration"))?;
        addresses.push(address);
    }
    restart(cluster, &stores()).await?;
    status_when(admin, "a healthy cluster", |status| status.healthy).await?;
    for address in &addresses {
        until_written(&cluster.dir().join(ROUTES), address).await?;
        for name in stores() {
            until_written(&cluster.dir().join(name).join("addresses.json"), address).await?;
        }
    }
    say(CASE, "all stores have moved to other addresses");
    Ok(())
}

async fn open(options: &Options) -> Result<Table, undb_sdk::Error> {
    Client::connect(options.clone()).await?.table(TABLE).await
}

async fn redis(address: &str, command: &str, wanted: &str) -> Result<(), Failure> {
    let talk = async || {
        let mut stream = tokio::net::TcpStream::connect(address).await?;
        stream.write_all(format!("{command}\r\nQUIT\r\n").as_bytes()).await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.map(|_| answer)
    };
    until(&format!("the proxy's answer to {command}"), async || match talk().await {
        Ok(answer) if answer.starts_with(wanted) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await
}

/// Until the statement is done, and has so many rows.
async fn cypher(address: &str, statement: &str, rows: u64) -> Result<(), Failure> {
    until(&format!("the graph proxy's answer to {statement}"), async || {
        let bolt = Bolt::new(BoltOptions { address: address.into(), database: None, user: None });
        let found = bolt.execute(statement).await.map_err(|error| error.0)?;
        (found == rows).then_some(()).ok_or_else(|| format!("{found} rows"))
    })
    .await
}

/// Says how many processes were restarted while metadata and control were away.
pub(super) async fn restart_all(
    cluster: &mut Cluster,
    load: &Load,
    cache: &Path,
    run: Run,
) -> Result<usize, Failure> {
    let plain = Options::new([cluster.endpoint()]);
    let mut cached = Options { cache_dir: Some(cache.join("client")), ..plain.clone() };
    drop(open(&cached).await.map_err(HarnessError::client("filling a route cache"))?);
    redis(cluster.resp(), "SET greeting hello", "+OK").await?;
    hash_table(&plain, "graph", 1).await?;
    let keeps_routes = format!("cache_dir = {:?}\n", cache.join("graph").display().to_string());
    let graph = cluster.add_graph("graph", |role| role.config += &keeps_routes).await?.bolt;
    cypher(&graph, "MERGE (n:Kept {n: 1}) RETURN n.n", 1).await?;
    for user in ["proxy", "graph", "client"] {
        until_written(&cache.join(user).join("db"), "route/").await?;
    }
    for name in CONTROL_PLANE {
        named(cluster, name)?.kill();
    }
    load.goes_on("without the control plane").await?;
    let mut restarts = 0;
    let one_by_one = if run.duration < Duration::from_secs(60) { 1 } else { usize::MAX };
    for name in stores().into_iter().take(one_by_one) {
        restarts += restart(cluster, &[&name]).await?;
        load.goes_on(&format!("after a restart of {name}")).await?;
    }
    restarts += restart(cluster, &[stores(), vec!["proxy".into(), "graph".into()]].concat()).await?;
    load.goes_on("after a restart of all stores").await?;
    redis(cluster.resp(), "GET greeting", "$5\r\nhello").await?;
    redis(cluster.resp(), "SET greeting again", "+OK").await?;
    cypher(&graph, "MERGE (n:Kept {n: 2}) RETURN n.n", 1).await?;
    cypher(&graph, "MATCH (n:Kept) RETURN DISTINCT n.n", 2).await?;
    cached.timeouts.connect = Duration::from_secs(1);
    let count = load
        .verify(&open(&cached).await.map_err(HarnessError::client("starting from the route cache"))?)
        .await?;
    say(
        CASE,
        format_args!(
            "without the control plane all stores, both proxies and a client restarted; {count} keys read"
        ),
    );

    restarts += restart(cluster, &["router"]).await? + 1;
    let access = named(cluster, "access")?;
    access.start()?;
    let table =
        until("a client without a cache", async || open(&plain).await.map_err(|error| error.to_string()))
            .await?;
    access.wait_ready().await?;
    let count = load.verify(&table).await?;
    say(CASE, format_args!("router and access started without metadata; a new client has read {count} keys"));
    Ok(restarts)
}

/// For `forget_table`. The copy is frozen, because cluster control would otherwise adopt the forgotten tables within seconds.
pub(super) async fn copy_metadata(cluster: &mut Cluster) -> Result<(), Failure> {
    set_mode(cluster, "frozen").await?;
    named(cluster, "meta-1")?.kill();
    let mut copy = std::process::Command::new("cp");
    let copied = copy.args(["-a", "meta-1", "meta-copy"]).current_dir(cluster.dir()).status();
    expect(copied.is_ok_and(|status| status.success()), "the directory of metadata was not copied")?;
    named(cluster, "meta-1")?.start()?;
    set_mode(cluster, "lively").await
}

async fn set_mode(cluster: &Cluster, mode: &str) -> Result<(), Failure> {
    let arguments = ["mode", mode, "--who", "ada", "--reason", "metadata is copied and restored"];
    let set = async || tool(cluster, &arguments).map(drop).map_err(|error| error.to_string());
    until(&format!("the mode {mode}"), set).await
}

/// Scenario 22: metadata goes back to before the table.
pub(super) async fn forget_table(cluster: &mut Cluster, load: &Load) -> Result<(), Failure> {
    let (options, dir) = (Options::new([cluster.endpoint()]), cluster.dir().to_owned());
    named(cluster, "meta-1")?.kill();
    let put_back = std::fs::remove_dir_all(dir.join("meta-1"))
        .and_then(|()| std::fs::rename(dir.join("meta-copy"), dir.join("meta-1")));
    put_back.map_err(HarnessError::io("putting the old metadata back"))?;
    restart(cluster, &["meta-1"]).await?;
    // A client that starts has nothing to compare with: if the router had let go, it would find no table.
    let router = named(cluster, "router")?;
    until("the router to hold the table", async || {
        let held = router.counter("undb_router_held_tables").await;
        held.filter(|held| *held > 0).ok_or("it holds none".into())
    })
    .await?;
    super::told::let_route_go(cluster).await?;
    load.goes_on("while the router holds the table").await?;
    load.verify(&open(&options).await.map_err(HarnessError::client("opening a table that is held"))?).await?;
    say(CASE, "metadata is from before the table; the router keeps its route, since the stores serve it");

    named(cluster, "router")?.kill();
    std::fs::remove_file(dir.join(ROUTES)).map_err(HarnessError::io("removing the last good routes"))?;
    restart(cluster, &["router"]).await?;
    until("a router that does not know the table", async || match open(&options).await {
        Err(error) if error.code() == ErrorCode::TableNotFound => Ok(()),
        other => Err(format!("{:?}", other.map(drop))),
    })
    .await?;
    // The client of the load comes back to the router after a pause of up to five seconds.
    let router = named(cluster, "router")?;
    until("the router to tell the client", async || {
        let told = router.counter("undb_router_updates_total").await;
        told.filter(|told| *told > 0).ok_or("it has not".into())
    })
    .await?;
    load.goes_on("while the client holds the table").await?;
    say(CASE, "a router without its file knows no such table; the client that has the route goes on");
    Ok(())
}

/// Ends the freeze of the restored metadata. Cluster control then adopts the table, and a new client finds all of its keys.
pub(super) async fn adopt_table(cluster: &Cluster, load: &Load) -> Result<(), Failure> {
    set_mode(cluster, "lively").await?;
    let options = Options::new([cluster.endpoint()]);
    let table =
        until("the adopted table", async || open(&options).await.map_err(|error| error.to_string())).await?;
    load.goes_on("after the adoption").await?;
    let count = load.verify(&table).await?;
    say(CASE, format_args!("cluster control has adopted the table; a new client has read {count} keys"));
    Ok(())
}
