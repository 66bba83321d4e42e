//! The loud tenant: a process of its own, so that it has a core of its own and can be stopped between rounds.

use super::clients::{Redis, Routes, User, discover};
use super::{POLL, Stage};
use crate::case::Failure;
use crate::harness::{Cluster, HarnessError, Process, Ready, unused_address};
use std::path::Path;
use std::time::Duration;
use tokio::task::JoinSet;

/// At each of router and proxy.
const LOOPS: usize = 8;
/// A connection that a saturated core has lost is made again by its next question.
const ASK_EVERY: Duration = Duration::from_secs(30);

/// What `e2e loud` is told.
#[derive(Clone, Debug, clap::Args)]
pub struct LoudArgs {
    /// HOST:PORT of access
    access: String,
    /// HOST:PORT of its router
    router: String,
    /// HOST:PORT of its proxy
    proxy: String,
    /// Connections to the proxy
    at_proxy: usize,
    /// Connections to the router
    at_router: usize,
    /// HOST:PORT to listen on once it has them all
    ready: String,
}

/// Returns when it holds so many connections to proxy and router, and loops.
pub(super) async fn start(
    cluster: &Cluster,
    stage: &Stage,
    user: &User,
    connections: [u64; 2],
    core: &str,
) -> Result<Process, Failure> {
    let own =
        std::env::current_exe().map_err(HarnessError::io("finding this program"))?.display().to_string();
    let (ready, [at_proxy, at_router]) = (unused_address()?, connections.map(|count| count.to_string()));
    let args = [
        "-c",
        core,
        &own,
        "loud",
        &stage.access,
        &stage.b.router,
        &stage.b.proxy,
        &at_proxy,
        &at_router,
        &ready,
    ];
    let args = args.map(String::from).to_vec();
    let mut process = Process::new("loud", Path::new("taskset"), args, cluster.dir(), Ready::Accepts(ready))
        .env(vec![("UNDB_TOKEN".into(), user.token.clone().into())]);
    process.start()?;
    process.wait_ready().await?;
    Ok(process)
}

/// Until it is killed.
pub async fn run(args: LoudArgs) -> Result<bool, String> {
    undb_runtime::listen::raise_descriptor_limit();
    let user = User { name: "loud".into(), token: std::env::var("UNDB_TOKEN").map_err(|e| e.to_string())? };
    let (mut leaked, mut loops) = (Vec::new(), JoinSet::new());
    while leaked.len() < args.at_proxy {
        match Redis::login(&args.proxy, &user).await {
            Ok(redis) => leaked.push(redis),
            // The seat of a connection that the case has just closed is given back in a moment.
            Err(why) if why.contains("limit") => tokio::time::sleep(POLL).await,
            Err(why) => return Err(why),
        }
    }
    let (routes, mut asking) = (Routes::open(&args.access, &args.router, &user).await?, Vec::new());
    for _ in 0..args.at_router {
        let mut routes = routes.another()?;
        routes.ask().await?;
        asking.push(routes);
    }
    for (number, mut routes) in asking.into_iter().enumerate() {
        loops.spawn(async move {
            loop {
                let _whatever = routes.ask().await;
                if number >= LOOPS {
                    tokio::time::sleep(ASK_EVERY).await;
                }
            }
        });
    }
    for mut redis in leaked.drain(..LOOPS.min(args.at_proxy)) {
        loops.spawn(async move { while redis.ask(&["PING"]).await.is_ok() {} });
    }
    let access = args.access.clone();
    loops.spawn(async move {
        loop {
            let _whatever = discover(&access, &user).await;
        }
    });
    let _ready = tokio::net::TcpListener::bind(&args.ready).await.map_err(|e| e.to_string())?;
    loops.join_next().await;
    Err("the proxy has ended a loop".into())
}
