//! Three stores and a control plane, each a process of its own, with the settings that they have by default.

use super::say;
use crate::Result;
use crate::servers::peers::{self, Process};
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
    let mut stream = tokio::net::TcpStream::connect(admin).await?;
    let request = format!("GET /readyz HTTP/1.1\r\nHost: {admin}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer.starts_with("HTTP/1.1 200"))
}

fn address() -> Result<String> {
    Ok(undb_runtime::listen::unused_address()?.to_string())
}

/// Its processes end when it is dropped.
pub struct Cluster {
    pub client: Client,
    pub stores: Vec<Role>,
    control_plane: Vec<Role>,
}

impl Cluster {
    /// Below `dir`; returns when all are ready.
    pub async fn start(program: &str, dir: &Path) -> Result<Self> {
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
            let config = format!("dir = \"data\"\ncontrol = [{control:?}]\nzone = \"zone-{number}\"\n");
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
        let mut options = Options::new([access]);
        (options.timeouts.connect, options.timeouts.read, options.timeouts.write) =
            (PATIENCE, PATIENCE, PATIENCE);
        let cluster = Self { client: Client::connect(options).await?, stores, control_plane };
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

    /// A new table, each shard with a leader.
    pub async fn table(&self, shards: u32) -> Result<Table> {
        let name = format!("shards-{shards}");
        undb_load::make_table(&self.client.admin(), &name, shards).await?;
        say(format_args!("table {name} is ready"));
        Ok(self.client.table(name).await?)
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
