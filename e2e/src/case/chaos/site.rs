//! The processes and the command line of one site.

use super::fast_path::FastPathModes;
use super::journal::Journal;
use super::plan::FaultKind::{
    BrokenLink, ClientLink, ClockJump, FailingSyncs, FullDisks, HungSyncs, MetaLink, OneFullDisk, OneWayLink,
    PowerCut, SiteClockJump, SlowLink, SlowSyncs,
};
use super::plan::{FaultKind, Plan, SITE_NAMES};
use super::tls::{TOKENS, Tls};
use super::{PATIENCE, POLL, Result, ensure, eventually};
use crate::case::Failure;
use crate::harness::{
    Cluster, Env, HarnessError, Machines, Network, Process, Role, Setup, Shape, SmallDisk, apply, binary,
    roles, unused_address,
};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Instant;
use tokio::process::Command;
use tokio::sync::{MappedMutexGuard, Mutex, MutexGuard};
use undb_sdk::{Admin, Options};

pub const STORE_CLUSTER: &str = "main";
/// Tables move to this StoreCluster and back. Its processes are named `spare-N`.
pub const SPARE_STORE_CLUSTER: &str = "spare";
const SMALL_DISK_BYTES: u64 = 2 << 30;
/// The exit codes for "unavailable", "a condition was not met" and "unknown outcome".
const RETRYABLE_EXITS: [i32; 3] = [3, 7, 8];
pub const EXIT_NOT_FOUND: i32 = 5;
pub const EXIT_PARTIAL: i32 = 10;

/// These settings continue a store's section `raft`. They keep a busy machine from causing endless elections.
const RELAXED_TIMING: &str = "heartbeat_ms = 600\nelection_min_ms = 2000\nelection_max_ms = 3500\n\
    [engine]\nmaintain_ms = 1000\n";

pub struct Site {
    pub name: &'static str,
    pub cluster: Mutex<Cluster>,
    pub network: Network,
    pub admin: Admin,
    /// How an administrator's SDK client connects.
    pub options: Options,
    /// It exists if the plan has a clock jump or faulty syncs at this site.
    machines: Option<Machines>,
    pub fast_path: FastPathModes,
    /// The file system of each store, if the plan fills them or cuts their power.
    pub disks: BTreeMap<String, SmallDisk>,
    tls: Option<Rc<Tls>>,
    pub dir: PathBuf,
    /// The address of each process, by its name.
    pub addresses: BTreeMap<String, String>,
    /// The proxy's other two addresses.
    pub http: String,
    pub gateway: String,
    /// The binary that runs commands.
    pub program: RefCell<PathBuf>,
    /// A process is listed once for each fault or operation that keeps it down.
    down: RefCell<Vec<String>>,
    journal: Rc<Journal>,
}

/// How a command ended.
pub struct Output {
    pub code: i32,
    pub text: String,
}

pub fn manifest(kind: &str, name: &str, spec: Value) -> String {
    json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec})
        .to_string()
}

impl Site {
    /// Files that survive the loss of a disk are in `safe_dir`.
    pub async fn start(
        plan: &Plan,
        number: usize,
        safe_dir: &Path,
        tls: Option<Rc<Tls>>,
        journal: Rc<Journal>,
    ) -> Result<Self> {
        let (own, name, network) = (&plan.sites[number], SITE_NAMES[number], Network::default());
        let program = plan.options.upgrade_from.clone().map_or_else(binary, Ok)?;
        let keys = safe_dir.join(format!("{name}.keys"));
        if own.is_encrypted {
            let made = Command::new(&program).args(["key", "new"]).arg(&keys).output().await;
            let made = made.map_err(HarnessError::io("running undb"))?;
            ensure(made.status.success(), || format!("undb key new: {made:?}"))?;
        }
        let has = |kinds: &[FaultKind]| plan.has_any_at(number, kinds);
        let needs_machines = has(&[ClockJump, SiteClockJump, HungSyncs, SlowSyncs, FailingSyncs]);
        let needs_relays = plan.fault_kinds.contains(&FaultKind::Partition)
            || has(&[BrokenLink, OneWayLink, ClientLink, MetaLink, SlowLink]);
        let machines = needs_machines.then(Machines::build).transpose()?;
        let disks = if has(&[FullDisks, OneFullDisk, PowerCut]) {
            mount_disks(name, own.stores, safe_dir)?
        } else {
            BTreeMap::new()
        };
        let (addresses, gateway) = (RefCell::new(BTreeMap::new()), unused_address()?);
        let configure = |role: &mut Role| {
            addresses.borrow_mut().insert(role.name.clone(), role.listen.clone());
            if own.is_encrypted && matches!(role.role, "store" | "meta") {
                role.config.insert_str(0, &format!("encryption_key_file = {keys:?}\n"));
            }
            match role.role {
                "meta" => {
                    let url = format!("sqlite:{}/{name}-{}.sqlite", safe_dir.display(), role.name);
                    role.config = format!(
                        "cold_backup_url = {url:?}\n{}",
                        role.config.replace("\"e2e\"", &format!("{name:?}"))
                    );
                }
                "control" => {
                    role.config = role.config.replace("lease_ttl_ms = 3000", "lease_ttl_ms = 6000");
                    role.config += "disconnected_ms = 10000\nsuspect_ms = 0\n";
                }
                "proxy" => role.config += &format!("tables = [\"data\", \"*\"]\ngrpc = {gateway:?}\n"),
                "link" if plan.has_small_catch_up() => role.config += "catch_up_bytes = 1048576\n",
                "store" => {
                    if let Some(disk) = disks.get(&role.name) {
                        let others = role.config.lines().filter(|line| !line.starts_with("dir ="));
                        let others = others.collect::<Vec<_>>().join("\n");
                        role.config = format!("dir = {:?}\n{others}\n", disk.at.join("data"));
                    }
                    let class =
                        if role.name.starts_with("spare") { SPARE_STORE_CLUSTER } else { STORE_CLUSTER };
                    role.config += &format!("store_cluster = {class:?}\n[raft]\nreads = {:?}\n", own.reads);
                    // The stores share one busy disk, which must not seem slow to only some of them.
                    role.config += if has(&[SlowSyncs]) { "" } else { "slow_sync_ms = 0\n" };
                    role.config += RELAXED_TIMING;
                    // The last section of `RELAXED_TIMING` is `engine`.
                    if let Some(cap) = plan.space_cap(number, &role.name) {
                        role.config += &format!("space_amplification_max = {cap:?}\n");
                    }
                    if own.has_small_log {
                        role.config += "[log]\nsegment_bytes = 1048576\nretained_bytes_per_shard = 4194304\ntail_entries = 50\n";
                    }
                }
                _ => {}
            }
            tls.iter().for_each(|tls| tls.add_to(role));
        };
        let fast_path = FastPathModes::new(plan, number);
        let prepare = |role: &mut Role| {
            configure(role);
            if needs_relays {
                network.relay(role)?;
            }
            Ok(fast_path.env(&role.name))
        };
        let shape =
            Shape { members: plan.members(number), stores: own.stores, tokens: None, descriptors: None };
        let spec = json!({"replicas": own.stores, "engine": {"type": own.engine}});
        let store_clusters = &[manifest("StoreCluster", STORE_CLUSTER, spec)];
        let options =
            |endpoint: &str| tls.iter().fold(Options::new([endpoint]), |plain, tls| tls.secure(plain));
        let setup = Setup {
            store_clusters,
            credentials: Some(&options("")),
            program: Some(&program),
            parent_dir: Some(safe_dir),
            machines: machines.as_ref(),
            ..Setup::default()
        };
        let mut cluster = Cluster::launch(shape, setup, &prepare).await?;
        let (dir, options) = (cluster.dir().to_owned(), options(cluster.endpoint()));
        if plan.table_move_site() == Some(number) {
            let engine = if own.engine == "separated" { "lsm" } else { "separated" };
            let spec = json!({"replicas": own.factor, "engine": {"type": engine}});
            apply(&options, &manifest("StoreCluster", SPARE_STORE_CLUSTER, spec)).await?;
            for nth in 1..=own.factor {
                let mut spare = roles::store(cluster.addresses(), &dir, nth)?;
                let spare_name = format!("spare-{nth}");
                (spare.config, spare.name) = (spare.config.replace(&spare.name, &spare_name), spare_name);
                let env = prepare(&mut spare)?;
                cluster.add_with_env(&spare, env).await?;
            }
        }
        if plan.workloads.contains(&"graph") {
            cluster.add_graph("graph", &configure).await?;
            cluster.add_graph("graph-2", &configure).await?;
        }
        if plan.sites.len() > 1 {
            let mut link = roles::plain_link(cluster.addresses())?;
            configure(&mut link);
            cluster.add(&link).await?;
        }
        let admin = Admin::new(&options).map_err(HarnessError::client("reaching the admin API"))?;
        let addresses = addresses.into_inner();
        let links = disks.iter().map(|(store, disk)| (disk.at.join("data"), dir.join(store)));
        for (target, link) in links.chain([(dir.clone(), safe_dir.join(name))]) {
            std::os::unix::fs::symlink(target, link).map_err(HarnessError::io("linking a directory"))?;
        }
        Ok(Self {
            name,
            http: cluster.http().into(),
            gateway,
            cluster: cluster.into(),
            network,
            admin,
            options,
            machines,
            fast_path,
            disks,
            tls,
            dir,
            addresses,
            program: program.into(),
            down: RefCell::default(),
            journal,
        })
    }

    /// Restarts the proxies, so that they follow the primary to these sites.
    pub async fn introduce(&self, others: &[&Site]) -> Result {
        let fields = self.tls.as_deref().map(Tls::site_fields).unwrap_or_default();
        let entries: Vec<String> =
            others.iter().map(|site| format!("{{endpoints = [{:?}]{fields}}}", site.endpoint())).collect();
        let proxies = [self.processes("proxy"), self.processes("graph")].concat();
        for name in &proxies {
            let file = self.dir.join(format!("{name}.toml"));
            std::fs::read_to_string(&file)
                .and_then(|config| {
                    std::fs::write(&file, format!("sites = [{}]\n{config}", entries.join(", ")))
                })
                .map_err(HarnessError::io("editing a configuration"))?;
        }
        self.kill(&proxies).await;
        self.revive(&proxies).await
    }

    pub fn endpoint(&self) -> &str {
        &self.addresses["access"]
    }

    /// Returns the token that the clients of the proxies need.
    pub fn client_token(&self) -> Option<&'static str> {
        self.tls.as_ref().map(|_| TOKENS.client)
    }

    /// Returns the proxy's Redis address as a part of a URL, which includes the token.
    pub fn redis_address(&self) -> String {
        self.client_token().map(|token| format!(":{token}@")).unwrap_or_default() + &self.addresses["proxy"]
    }

    /// Returns the environment that a process needs when it is started with another binary.
    pub fn env(&self, name: &str) -> Result<Env> {
        let mut env =
            self.machines.as_ref().map(|machines| machines.env(name)).transpose()?.unwrap_or_default();
        env.extend(self.fast_path.env(name));
        Ok(env)
    }

    /// Returns the names of the processes that begin with `prefix`.
    pub fn processes(&self, prefix: &str) -> Vec<String> {
        self.addresses.keys().filter(|name| name.starts_with(prefix)).cloned().collect()
    }

    pub async fn process(&self, name: &str) -> MappedMutexGuard<'_, Process> {
        MutexGuard::map(self.cluster.lock().await, |cluster| {
            cluster.process(name).expect("the site has this process")
        })
    }

    /// Kills processes, and keeps them down until the matching call of [`Self::revive`].
    pub async fn kill(&self, names: &[String]) {
        self.journal.detail(format_args!("{}: killing {names:?}", self.name));
        for name in names {
            self.process(name).await.kill();
            self.down.borrow_mut().push(name.clone());
        }
    }

    /// Lets processes exit by themselves until the matching call of [`Self::revive`].
    pub fn allow_exit(&self, names: &[String]) {
        self.down.borrow_mut().extend_from_slice(names);
    }

    pub fn is_down(&self, name: &str) -> bool {
        self.down.borrow().iter().any(|down| down == name)
    }

    pub fn machines(&self) -> Result<&Machines> {
        Ok(self
            .machines
            .as_ref()
            .ok_or_else(|| HarnessError::Other("the site simulates no machines".into()))?)
    }

    /// Starts the processes that nothing else keeps down.
    pub async fn revive(&self, names: &[String]) -> Result {
        for name in names {
            let (mut process, mut down) = (self.process(name).await, self.down.borrow_mut());
            if let Some(at) = down.iter().position(|other| other == name) {
                down.remove(at);
            }
            if !down.contains(name) {
                self.journal.detail(format_args!("{}: starting {name}", self.name));
                process.start()?;
            }
        }
        Ok(())
    }

    /// Kills processes as [`Self::kill`] does, and deletes their data.
    pub async fn destroy(&self, names: &[String]) -> Result {
        self.kill(names).await;
        // The directory may be a link to a small disk.
        let remove = |name| {
            let link = self.dir.join(name);
            std::fs::remove_dir_all(link.read_link().unwrap_or(link))
        };
        let removed = names.iter().try_for_each(remove);
        Ok(removed.map_err(HarnessError::io("removing a data directory"))?)
    }

    /// Returns the ID that a store has on its disk.
    pub fn store_id(&self, name: &str) -> Option<u64> {
        let identity = std::fs::read(self.dir.join(name).join("identity.json")).ok()?;
        serde_json::from_slice::<Value>(&identity).ok()?["store_id"].as_u64()
    }

    pub async fn objects(&self, kind: &str, name: &str, table: &str) -> Result<Vec<Value>, String> {
        let found = self.admin.get(kind, name, table).await.map_err(|error| error.to_string())?;
        found.iter().map(|json| serde_json::from_str(json).map_err(|error| error.to_string())).collect()
    }

    /// Returns the status of a table's link.
    pub async fn link(&self, table: &str) -> Result<Value, String> {
        Ok(self.objects("links", table, "").await?.pop().unwrap_or_default()["status"].take())
    }

    /// Waits until every process is ready, and the site reports that it is healthy with its present stores.
    pub async fn await_health(&self) -> Result {
        eventually(&format!("site {} to be healthy", self.name), async || {
            for name in self.addresses.keys() {
                if !self.process(name).await.is_ready().await {
                    return Err(format!("{name} is not ready"));
                }
            }
            let status = self.admin.status().await.map_err(|error| error.to_string())?;
            let has_level = status.level >= status.level_wanted;
            let is_healthy = status.healthy && status.shards_under_replicated == 0 && has_level;
            if is_healthy { Ok(()) } else { Err([status.problems, status.level_holders].concat().join("; ")) }
        })
        .await
    }

    /// Prepares `undb WORDS`. It runs in the site's directory, so file names can be relative.
    pub fn command(&self, words: &str) -> Command {
        let mut command = Command::new(&*self.program.borrow());
        command.args(words.split_whitespace()).current_dir(&self.dir).kill_on_drop(true);
        command.env("UNDB_ENDPOINT", self.endpoint()).env("UNDB_LINK_SECRETS", &self.dir);
        // A standby gives no cut, and neither does a site during some faults. The checks read what each restore claims.
        command.env("UNDB_BACKUP_ALLOW_INCONSISTENT", "true");
        // Some sites are encrypted, and a backup of one site is restored at any other.
        command.env("UNDB_BACKUP_ALLOW_UNENCRYPTED", "true");
        command.envs(self.tls.iter().flat_map(|tls| tls.env()));
        command
    }

    /// Runs a command once.
    pub async fn attempt(&self, words: &str) -> Result<Output> {
        let ran = tokio::time::timeout(PATIENCE, self.command(words).output()).await;
        let ran = ran.map_err(|_| Failure::Found(format!("`undb {words}` hangs at site {}", self.name)))?;
        let ran = ran.map_err(HarnessError::io("running undb"))?;
        let text = String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat()).trim().to_owned();
        let code = ran.status.code().unwrap_or(-1);
        self.journal.detail(format_args!("{}$ undb {words}  [exit code {code}]\n{text}", self.name));
        ensure(!text.contains("panicked at"), || format!("`undb {words}` has panicked: {text}"))?;
        Ok(Output { code, text })
    }

    /// Repeats a command while its exit code says that a retry may succeed, unless `accepts` its failure.
    pub async fn run_or(&self, words: &str, accepts: impl Fn(&Output) -> bool) -> Result<Output> {
        let began = Instant::now();
        loop {
            let output = self.attempt(words).await?;
            if output.code == 0 || accepts(&output) {
                return Ok(output);
            }
            ensure(RETRYABLE_EXITS.contains(&output.code) && began.elapsed() < PATIENCE, || {
                format!(
                    "`undb {words}` exits with code {} at site {}: {}",
                    output.code, self.name, output.text
                )
            })?;
            tokio::time::sleep(3 * POLL).await;
        }
    }

    pub async fn run(&self, words: &str) -> Result {
        self.run_or(words, |_| false).await.map(drop)
    }
}

fn mount_disks(site: &str, stores: u64, dir: &Path) -> Result<BTreeMap<String, SmallDisk>> {
    let mount = |nth| {
        let disk =
            SmallDisk::mount(&dir.join(format!("{site}-disk-{nth}")), SMALL_DISK_BYTES).map_err(|error| {
                Failure::Missing(format!(
                    "disks need root; run as root, or add --without full-disks,one-full-disk,power-cut: {error}"
                ))
            })?;
        Ok((format!("store-{nth}"), disk))
    };
    (1..=stores).map(mount).collect()
}

/// Returns the time before which a link claims to have every write of the other sites.
pub fn watermark_ms(link: &Value) -> u64 {
    let peers = link["peers"].as_array().into_iter().flatten();
    peers.map(|peer| peer["watermarkMs"].as_u64().unwrap_or(0)).min().unwrap_or(0)
}
