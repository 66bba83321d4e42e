//! Three stores and a control plane, each a process of its own.

use super::{VALUE_BYTES, say};
use crate::Result;
use crate::servers::peers::{self, Process, Redis};
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use undb_proto::v1::StoreStatus;
use undb_sdk::{Client, Options, Table};

pub const STORES: usize = 3;
/// For whatever is waited for. A slow build shall get a bad figure, not none.
pub const PATIENCE: Duration = Duration::from_secs(300);
const READY_INTERVAL: Duration = Duration::from_millis(50);
/// Stores report every second, and cluster control plans as often.
const BALANCE_INTERVAL: Duration = Duration::from_millis(2500);
const BALANCE_PATIENCE: Duration = Duration::from_secs(60);

pub const DEFAULT_SETTINGS: &str = "";

/// Returns settings with which the cache of one store holds the values of `keys` records.
pub fn settings_to_cache(keys: u64) -> String {
    // Values get a quarter of the engine's memory. The other factor is for the cache's overhead and uneven partitions.
    let bytes = keys.saturating_mul(4 * 2 * VALUE_BYTES as u64).clamp(256 << 20, 1 << 40);
    format!("[engine]\nmemory_bytes = {bytes}\n")
}

/// For each shard id, the highest term of its replicas, and whether a replica leads in that term.
pub type Leaders = HashMap<u64, (u64, bool)>;

/// A replica in a store's `/replicas`.
#[derive(serde::Deserialize)]
struct Replica {
    shard: u64,
    term: u64,
    is_leader: bool,
}

/// One process, which can be started again.
pub struct Role {
    program: String,
    args: Vec<String>,
    dir: PathBuf,
    listen: String,
    admin: String,
    process: Process,
}

impl Role {
    fn start(program: &str, role: &str, dir: PathBuf, listen: &str, config: &str) -> Result<Self> {
        std::fs::create_dir_all(&dir)?;
        std::fs::write(dir.join("config.toml"), format!("listen = {listen:?}\n{config}"))?;
        let admin = address()?;
        let args = ["run", role, "--config", "config.toml", "--admin", &admin].map(String::from).to_vec();
        let process = peers::start(program, &args, &dir)?;
        Ok(Self { program: program.into(), args, dir, listen: listen.into(), admin, process })
    }

    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// `kill -9`.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// After a kill. It does not wait.
    pub fn start_again(&mut self) -> Result<()> {
        self.process = peers::start(&self.program, &self.args, &self.dir)?;
        Ok(())
    }

    /// A store is ready when each of its replicas has caught up.
    pub async fn wait_ready(&mut self) -> Result<()> {
        let since = Instant::now();
        while !matches!(tokio::time::timeout(PATIENCE, is_ready(&self.admin)).await, Ok(Ok(true))) {
            if self.process.has_ended() || since.elapsed() > PATIENCE {
                let log = std::fs::read_to_string(self.dir.join("output.log")).unwrap_or_default();
                let lines: Vec<&str> = log.lines().collect();
                let tail = lines[lines.len().saturating_sub(10)..].join("\n");
                return Err(format!("undb {} does not get ready:\n{tail}", self.args.join(" ")).into());
            }
            tokio::time::sleep(READY_INTERVAL).await;
        }
        Ok(())
    }
}

async fn is_ready(admin: &str) -> std::io::Result<bool> {
    Ok(get(admin, "/readyz").await?.is_some())
}

/// Returns the body of an HTTP response if its status is 200.
async fn get(admin: &str, path: &str) -> std::io::Result<Option<String>> {
    let mut stream = tokio::net::TcpStream::connect(admin).await?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {admin}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    let parts = answer.split_once("\r\n\r\n").filter(|(head, _)| head.starts_with("HTTP/1.1 200"));
    Ok(parts.map(|(_, body)| body.into()))
}

fn address() -> Result<String> {
    Ok(undb_runtime::listen::unused_address()?.to_string())
}

/// Its processes end when it is dropped.
pub struct Cluster {
    pub client: Client,
    pub stores: Vec<Role>,
    control_plane: Vec<Role>,
    access: String,
}

impl Cluster {
    /// Below `dir`; returns when all are ready. `store_settings` is TOML that is appended to each store's configuration.
    pub async fn start(program: &str, dir: &Path, store_settings: &str) -> Result<Self> {
        let (meta, control, router, access) = (address()?, address()?, address()?, address()?);
        let start =
            |role, listen: &str, config: &str| Role::start(program, role, dir.join(role), listen, config);
        let to_meta = format!("meta = [{meta:?}]\n");
        let member = format!("members = [{{ id = 1, address = {meta:?} }}]\n");
        let mut control_plane = vec![
            start(
                "meta",
                &meta,
                &format!("dir = \"data\"\ncluster_id = \"bench\"\nmember_id = 1\n{member}"),
            )?,
            start("control", &control, &to_meta)?,
            start("router", &router, &to_meta)?,
            start("access", &access, &format!("{to_meta}routers = [{router:?}]\n"))?,
        ];
        let mut stores = Vec::new();
        for number in 1..=STORES {
            let config = format!(
                "dir = \"data\"\ncontrol = [{control:?}]\nzone = \"zone-{number}\"\n{store_settings}"
            );
            stores.push(Role::start(
                program,
                "store",
                dir.join(format!("store-{number}")),
                &address()?,
                &config,
            )?);
        }
        for role in control_plane.iter_mut().chain(&mut stores) {
            role.wait_ready().await?;
        }
        let mut options = Options::new([&access]);
        (options.timeouts.connect, options.timeouts.read, options.timeouts.write) =
            (PATIENCE, PATIENCE, PATIENCE);
        let cluster = Self { client: Client::connect(options).await?, stores, control_plane, access };
        say(format_args!(
            "pids: stores {:?}, meta, control, router, access {:?}, load {}; files in {}",
            cluster.store_pids(),
            cluster.control_plane_pids(),
            std::process::id(),
            dir.display()
        ));
        Ok(cluster)
    }

    pub fn store_pids(&self) -> Vec<u32> {
        self.stores.iter().map(Role::pid).collect()
    }

    pub fn control_plane_pids(&self) -> Vec<u32> {
        self.control_plane.iter().map(Role::pid).collect()
    }

    pub fn pids(&self) -> Vec<u32> {
        self.stores.iter().chain(&self.control_plane).map(Role::pid).collect()
    }

    pub async fn client_with_default_timeouts(&self) -> Result<Client> {
        Ok(Client::connect(Options::new([&self.access])).await?)
    }

    /// Returns the address of its access server.
    pub fn endpoint(&self) -> &str {
        &self.access
    }

    /// Starts a link process in `dir`, and returns its address.
    pub async fn start_link(&mut self, dir: &Path) -> Result<String> {
        let (listen, config) = (address()?, format!("endpoints = [{:?}]\n", self.access));
        let mut link = Role::start(&self.stores[0].program, "link", dir.into(), &listen, &config)?;
        link.wait_ready().await?;
        self.control_plane.push(link);
        Ok(listen)
    }

    /// Starts a proxy in `dir` that serves `table` as Redis database 0.
    pub async fn start_proxy(&self, table: &Table, dir: &Path) -> Result<Redis> {
        self.start_proxy_with(table, dir, DEFAULT_SETTINGS).await
    }

    /// Like `start_proxy`, with TOML that is appended to the configuration.
    pub async fn start_proxy_with(&self, table: &Table, dir: &Path, settings: &str) -> Result<Redis> {
        let (resp, http) = (undb_runtime::listen::unused_address()?, address()?);
        let (access, table) = (&self.access, table.name());
        let config =
            format!("resp = \"{resp}\"\nhttp = {http:?}\nendpoints = [{access:?}]\ntables = [{table:?}]\n");
        std::fs::create_dir_all(dir)?;
        std::fs::write(dir.join("config.toml"), config + settings)?;
        let args = ["run", "proxy", "--config", "config.toml"].map(String::from);
        Ok(Redis::connect(peers::start(&self.stores[0].program, &args, dir)?, resp.port()).await?)
    }

    /// A new table, each shard with a leader.
    pub async fn table(&self, shards: u32) -> Result<Table> {
        self.named_table(&format!("shards-{shards}"), shards).await
    }

    pub async fn named_table(&self, name: &str, shards: u32) -> Result<Table> {
        undb_load::make_table(&self.client.admin(), name, shards).await?;
        say(format_args!("table {name} is ready"));
        Ok(self.client.table(name).await?)
    }

    /// Asks the stores themselves, because cluster control learns of elections late when the stores are overloaded.
    pub async fn leaders(&self) -> Result<Leaders> {
        let mut leaders = Leaders::new();
        for store in &self.stores {
            let page = tokio::time::timeout(PATIENCE, get(&store.admin, "/replicas")).await??;
            let page =
                page.ok_or_else(|| format!("the store at {} does not serve /replicas", store.admin))?;
            for replica in serde_json::from_str::<Vec<Replica>>(&page)? {
                let known = leaders.entry(replica.shard).or_default();
                *known = (*known).max((replica.term, replica.is_leader));
            }
        }
        Ok(leaders)
    }

    /// What cluster control knows of the stores, in their order here.
    pub async fn status(&self) -> Result<Vec<StoreStatus>> {
        let known = self.client.admin().status().await?.stores;
        let of = |role: &Role| {
            let found =
                known.iter().find(|status| status.store.as_ref().is_some_and(|s| s.address == role.listen));
            found.cloned().ok_or_else(|| format!("cluster control knows no store at {}", role.listen).into())
        };
        self.stores.iter().map(of).collect()
    }

    /// How many shards of a table each store leads.
    pub async fn led(&self, table: &Table) -> Result<Vec<usize>> {
        let mut leaders = Vec::new();
        for shard in self.client.admin().get("shards", "", table.name()).await? {
            leaders.extend(
                serde_json::from_str::<serde_json::Value>(&shard)?["status"]["leader"]["store"].as_u64(),
            );
        }
        let count = |status: &StoreStatus| leaders.iter().filter(|id| **id == store_id(status)).count();
        Ok(self.status().await?.iter().map(count).collect())
    }

    /// Waits until cluster control has spread the leaders.
    pub async fn wait_balanced(&self) -> Result<()> {
        let (since, mut before) = (Instant::now(), Vec::new());
        loop {
            let leaders: Vec<u64> = self.status().await?.iter().map(|status| status.leaders).collect();
            if leaders == before || since.elapsed() > BALANCE_PATIENCE {
                say(format_args!("the stores lead {leaders:?} shards"));
                return Ok(());
            }
            before = leaders;
            tokio::time::sleep(BALANCE_INTERVAL).await;
        }
    }
}

pub fn store_id(status: &StoreStatus) -> u64 {
    status.store.as_ref().map_or(0, |store| store.store_id)
}
