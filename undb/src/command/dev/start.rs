//! Starting the parts in order, waiting until they work, and ending them in the other order.

use super::Args;
use super::addresses::Addresses;
use super::directory::Directory;
use crate::command::run::role::{planner_failed, proxy_failed, server_failed, store_failed};
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use futures::future::{join_all, select_all};
use serde_json::json;
use std::time::Duration;
use tokio::time::Instant;
use undb_runtime::admin::{self, Readiness};
use undb_runtime::{Shutdown, rpc};
use undb_sdk::{Admin, Options};
use undb_server::embedded;
use undb_server::report::{self, Process};

const READY_TIMEOUT: Duration = Duration::from_secs(120);
const ASK_INTERVAL: Duration = Duration::from_millis(100);
const PATIENCE_NOTE: Duration = Duration::from_secs(5);
const GRACE: Duration = Duration::from_secs(20);
/// Nobody is left to take leaders over when all stores end together.
const STORE_STOP_MS: u64 = 4_000;
/// Charts should fill while somebody tries the console.
const SAMPLE_SECONDS: u32 = 5;

/// What runs.
pub struct Cluster {
    pub api: String,
    pub resp: String,
    pub http: String,
    pub grpc: String,
    pub bolt: String,
    pub graph_http: String,
    pub console: String,
    pub admin: String,
    admin_port: Part,
    proxy: Part,
    graph: Part,
    planner: Part,
    link: Part,
    stores: Vec<Part>,
    control: Part,
}

/// A part, its end, and the watcher that waits for it.
struct Part {
    shutdown: Shutdown,
    ended: tokio::sync::watch::Receiver<Option<Result<(), String>>>,
    name: String,
}

impl Part {
    fn new(
        name: String,
        shutdown: Shutdown,
        join: impl Future<Output = Outcome<()>> + Send + 'static,
    ) -> Self {
        let (sender, ended) = tokio::sync::watch::channel(None);
        // Detached: the process's main task owns the parts and waits for each in `stop`.
        tokio::spawn(async move {
            let result = join.await.map_err(|failure| failure.message);
            sender.send_replace(Some(result));
        });
        Self { shutdown, ended, name }
    }

    /// Completes when the part has ended.
    async fn ended(&self) -> Result<(), String> {
        let mut ended = self.ended.clone();
        let result = ended.wait_for(Option::is_some).await;
        match result {
            Ok(value) => value.clone().unwrap_or(Ok(())),
            Err(_) => Err("its task was lost".into()),
        }
    }

    async fn stop(&self) -> Result<(), String> {
        self.shutdown.begin();
        self.ended().await.map_err(|reason| format!("{}: {reason}", self.name))
    }
}

/// Starts everything and returns when a client can use it.
pub async fn start(args: &Args, addresses: &Addresses, directory: &Directory) -> Outcome<Cluster> {
    let readiness = Readiness::default();
    let (admin_port, admin_address) = start_admin_port(addresses, &readiness).await?;
    let (control, api) = start_control(args, addresses, directory, &readiness).await?;
    let stores = start_stores(args, directory, &api, &readiness).await?;
    let admin = admin(args, &api)?;
    wait_for_tables(args, &admin, &stores).await?;
    // Before the proxy, whose /readyz says that everything is there.
    let (graph, [bolt, graph_http]) =
        start_graph(args, addresses, directory, &api, admin, &readiness).await?;
    let (planner, console) = start_planner(args, addresses, &api, &readiness).await?;
    let shutdown = Shutdown::new(GRACE);
    let running = super::link::start(args, directory, &api, shutdown.clone()).await?;
    let link_address = running.address.to_string();
    let link =
        Part::new("link".into(), shutdown, async move { running.join().await.map_err(Failure::local) });
    let shutdown = Shutdown::new(GRACE);
    let config = undb_proxy::Config {
        sites: other_sites(args),
        resp: addresses.resp.clone(),
        http: addresses.http.clone(),
        grpc: Some(addresses.grpc.clone()),
        endpoints: vec![api.clone()],
        token_file: args.token_file.clone(),
        cache_dir: Some(directory.path.join("proxy")),
        // This cluster is one person's: whatever they make is served.
        tables: args.tables.iter().cloned().chain([undb_proxy::ALL_TABLES.to_owned()]).collect(),
        ..undb_proxy::Config::default()
    };
    let proxy = undb_proxy::start(config, readiness.clone(), shutdown.clone()).await.map_err(proxy_failed)?;
    readiness.register("started", || Ok(()));
    let (resp, http, grpc) = (proxy.resp.clone(), proxy.http.clone(), proxy.grpc.clone().unwrap_or_default());
    let proxy =
        Part::new("proxy".into(), shutdown, async move { proxy.join().await.map_err(Failure::local) });
    let of_control = ["meta", "router", "access"].map(|role| (role, &api, &control));
    let others = [
        ("proxy", &resp, &proxy),
        ("graph", &bolt, &graph),
        ("planner", &console, &planner),
        ("link", &link_address, &link),
    ];
    for (role, address, part) in of_control.into_iter().chain(others) {
        report_part(
            args,
            &api,
            Process { role, address: address.clone(), ..Process::default() },
            &part.shutdown,
        )?;
    }
    Ok(Cluster {
        api,
        resp,
        http,
        grpc,
        bolt,
        graph_http,
        console,
        admin: admin_address,
        admin_port,
        proxy,
        graph,
        planner,
        link,
        stores,
        control,
    })
}

async fn start_admin_port(addresses: &Addresses, readiness: &Readiness) -> Outcome<(Part, String)> {
    let listener = rpc::bind(&addresses.admin, "--admin").await?;
    let address = listener.local_addr().map_err(Failure::local)?.to_string();
    readiness.register("started", || Err("the cluster is starting".into()));
    let shutdown = Shutdown::new(GRACE);
    let serving = admin::serve(listener, admin::router(readiness.clone()), shutdown.clone());
    Ok((Part::new("admin port".into(), shutdown, async move { Ok(serving.await?) }), address))
}

/// Lists a part among the cluster's processes.
fn report_part(args: &Args, api: &str, process: Process, shutdown: &Shutdown) -> Outcome<()> {
    let credentials =
        report::credentials(args.token_file.as_deref(), args.admin_token_file.as_deref(), None)?;
    Process { is_embedded: true, ..process }.start_reporting(vec![api.to_owned()], credentials, shutdown);
    Ok(())
}

fn other_sites(args: &Args) -> Vec<undb_proxy::OtherSite> {
    let site = |(nth, api): (usize, &String)| undb_proxy::OtherSite {
        endpoints: vec![api.clone()],
        token_file: args.other_site_token_file.get(nth).cloned(),
        ca_file: None,
    };
    args.other_site.iter().enumerate().map(site).collect()
}

async fn start_planner(
    args: &Args,
    addresses: &Addresses,
    api: &str,
    readiness: &Readiness,
) -> Outcome<(Part, String)> {
    let config = undb_console::Config {
        listen: addresses.console.clone(),
        endpoints: vec![api.to_owned()],
        admin_token_file: args.admin_token_file.clone(),
        sample_seconds: SAMPLE_SECONDS,
        ..undb_console::Config::default()
    };
    let shutdown = Shutdown::new(GRACE);
    let running =
        undb_console::start(config, readiness.clone(), shutdown.clone()).await.map_err(planner_failed)?;
    let console = running.address.to_string();
    let join = async move {
        // The cluster does not need the planner, and keeps running without it.
        if let Err(error) = running.join().await {
            output::note(format_args!("the planner and its console have stopped: {error}"));
        }
        Ok(())
    };
    Ok((Part::new("planner".into(), shutdown, join), console))
}

/// Its table is made when a client first asks for it: who uses no graph sees none.
async fn start_graph(
    args: &Args,
    addresses: &Addresses,
    directory: &Directory,
    api: &str,
    admin: Admin,
    readiness: &Readiness,
) -> Outcome<(Part, [String; 2])> {
    let mut config = undb_graph_proxy::Config {
        bolt: addresses.bolt.clone(),
        sites: other_sites(args),
        http: addresses.graph_http.clone(),
        endpoints: vec![api.to_owned()],
        token_file: args.token_file.clone(),
        cache_dir: Some(directory.path.join("graph")),
        ..undb_graph_proxy::Config::default()
    };
    config.tables.push(undb_proxy::ALL_TABLES.to_owned());
    let maker: undb_graph_proxy::Maker = Box::new(move |name| {
        let admin = admin.clone();
        Box::pin(async move {
            make_table(&admin, &name, json!({"partitioning": {"type": "hash"}}))
                .await
                .map_err(|failure| failure.message)?;
            wait_for_table(&admin, &name, &[]).await.map_err(|failure| failure.message)
        })
    });
    let shutdown = Shutdown::new(GRACE);
    let running = undb_graph_proxy::start(config, Some(maker), readiness.clone(), shutdown.clone())
        .await
        .map_err(proxy_failed)?;
    let ports = [running.bolt.clone(), running.http.clone()];
    let join = async move { running.join().await.map_err(Failure::local) };
    Ok((Part::new("graph proxy".into(), shutdown, join), ports))
}

async fn start_control(
    args: &Args,
    addresses: &Addresses,
    directory: &Directory,
    readiness: &Readiness,
) -> Outcome<(Part, String)> {
    let shutdown = Shutdown::new(GRACE);
    let mut config = embedded::Config {
        listen: addresses.api.clone(),
        advertise: addresses.api_advertise.clone(),
        dir: directory.path.join("control"),
        token_file: args.token_file.clone(),
        admin_token_file: args.admin_token_file.clone(),
        cold_backup_url: Some(format!("sqlite:{}", directory.path.join("metadata.sqlite").display())),
        encryption_key_file: key_file_of_metadata(args, directory)?,
        ..embedded::Config::default()
    };
    config.tuning.stores_expected = directory.stores.min(3);
    let running = embedded::start(config, shutdown.clone()).await.map_err(server_failed)?;
    let (checks, known) = (running.readiness.clone(), running.readiness.clone());
    readiness.register("control plane", move || control_is_ready(&known));
    let api = addresses.api_advertise.clone().unwrap_or_else(|| running.address.to_string());
    let (address, concerns) = (api.clone(), running.concerns.clone());
    report_part(args, &api, Process { role: "control", address, concerns, ..Process::default() }, &shutdown)?;
    let part =
        Part::new(
            "control plane".into(),
            shutdown,
            async move { running.join().await.map_err(Failure::local) },
        );
    let mut patience = Patience::new("the control plane".into());
    while let Err(reason) = control_is_ready(&checks) {
        refuse_ended(std::slice::from_ref(&part))?;
        patience.wait(&reason).await?;
    }
    Ok((part, api))
}

/// Earlier releases encrypted only the stores. Such a directory goes on as it is.
fn key_file_of_metadata(args: &Args, directory: &Directory) -> Outcome<Option<std::path::PathBuf>> {
    let dir = directory.path.join("control/meta");
    let is_known = args.encryption_key_file.is_some() && dir.join("identity.json").exists();
    if is_known && undb_server::meta::encryption_of(&dir).map_err(server_failed)?.is_none() {
        output::note(format_args!("{} was created without a key and remains unencrypted", dir.display()));
        return Ok(None);
    }
    Ok(args.encryption_key_file.clone())
}

/// With the reason of metadata first: the other roles only say that they wait for it.
fn control_is_ready(checks: &Readiness) -> Result<(), String> {
    let reasons = checks.not_ready();
    let of_meta = reasons.iter().find(|(name, _)| name == "meta");
    of_meta.or(reasons.first()).map_or(Ok(()), |(_, reason)| Err(reason.clone()))
}

/// Stores that are known all at once, because they need each other; new ones in order, so that store-1
/// is store 1.
async fn start_stores(
    args: &Args,
    directory: &Directory,
    api: &str,
    readiness: &Readiness,
) -> Outcome<Vec<Part>> {
    let is_new = |n: &u32| !directory.path.join(format!("store-{n}/identity.json")).exists();
    let (new, known): (Vec<u32>, Vec<u32>) = (1..=directory.stores).partition(is_new);
    let starting = known.into_iter().map(|n| start_store(n, args, directory, api, readiness));
    let mut stores: Vec<Part> = join_all(starting).await.into_iter().collect::<Outcome<_>>()?;
    for n in new {
        stores.push(start_store(n, args, directory, api, readiness).await?);
    }
    Ok(stores)
}

async fn start_store(
    n: u32,
    args: &Args,
    directory: &Directory,
    api: &str,
    readiness: &Readiness,
) -> Outcome<Part> {
    let name = format!("store-{n}");
    let shutdown = Shutdown::new(GRACE);
    let mut config = undb_store::Config::new(directory.path.join(&name), vec![api.to_owned()]);
    config.listen = "127.0.0.1:0".into();
    config.storage = args.storage.of_store(&directory.path, &name);
    let dirs = [Some(config.dir.clone()), config.storage.log.clone(), config.storage.values.clone()];
    config.zone = format!("zone-{n}");
    config.token_file = args.token_file.clone();
    config.admin_token_file = args.admin_token_file.clone();
    config.encryption_key_file = args.encryption_key_file.clone();
    config.label = name.clone();
    config.stop_deadline_ms = STORE_STOP_MS;
    // On a machine that also compiles, a slow moment must not look like a lost leader.
    config.raft.heartbeat_ms = 400;
    config.raft.election_min_ms = 2_000;
    config.raft.election_max_ms = 3_000;
    let running = undb_store::start(config, shutdown.child()).await.map_err(store_failed)?;
    let checks = running.readiness.clone();
    readiness.register(name.clone(), move || checks.check());
    let (address, store_id) = (running.address.clone(), running.store_id);
    let requests = Some(std::sync::Arc::new(running.request_stats()) as _);
    report_part(
        args,
        api,
        Process {
            role: "store",
            address,
            store_id,
            requests,
            concerns: running.concerns.clone(),
            ..Process::default()
        },
        &shutdown,
    )?;
    let (part, end) = (name.clone(), shutdown.clone());
    let join = async move {
        match running.join().await {
            // What somebody asked for is no failure: the others go on without it.
            Err(undb_store::StoreError::Removed { .. }) => {
                dirs.iter().flatten().for_each(|dir| set_aside(dir, &part));
                end.begun().await;
                Ok(())
            }
            ended => ended.map_err(store_failed),
        }
    };
    Ok(Part::new(name, shutdown, join))
}

/// A removed store never returns: its directory is kept under another name, and the next start begins an
/// empty store in its place.
fn set_aside(dir: &std::path::Path, name: &str) {
    let free = (1..).map(|n| dir.with_extension(format!("removed-{n}"))).find(|path| !path.exists());
    let Some(aside) = free else { return };
    output::note(match std::fs::rename(dir, &aside) {
        Ok(()) => format!("{name} was removed; its data was moved to {}", aside.display()),
        Err(error) => format!(
            "{name} was removed, but its directory could not be renamed; move it away manually: {error}"
        ),
    });
}

fn admin(args: &Args, api: &str) -> Outcome<Admin> {
    let mut options = Options::new([api]);
    options.token_file = args.admin_token_file.clone();
    options.timeouts.admin = Duration::from_secs(2);
    Ok(Admin::new(&options)?)
}

/// Waits until the table that is there from the start can be used, then makes the others.
async fn wait_for_tables(args: &Args, admin: &Admin, stores: &[Part]) -> Outcome<()> {
    wait_for_table(admin, "default", stores).await?;
    for name in args.tables.iter().filter(|name| *name != "default") {
        make_table(admin, name, json!({})).await?;
        wait_for_table(admin, name, stores).await?;
    }
    Ok(())
}

async fn find_table(admin: &Admin, name: &str) -> Outcome<Option<String>> {
    match admin.get("tables", name, "").await {
        Err(error) if error.code() == undb_sdk::ErrorCode::TableNotFound => Ok(None),
        found => Ok(found?.into_iter().next()),
    }
}

/// Makes a table with as many copies as the default one, unless there is one.
async fn make_table(admin: &Admin, name: &str, mut spec: serde_json::Value) -> Outcome<()> {
    if find_table(admin, name).await?.is_some() {
        return Ok(());
    }
    let model = find_table(admin, "default").await?.unwrap_or_default();
    let model: serde_json::Value = serde_json::from_str(&model).map_err(Failure::internal)?;
    spec["replication"] = model["spec"]["replication"].clone();
    let object = json!({
        "apiVersion": model["apiVersion"], "kind": "Table", "metadata": {"name": name},
        "spec": spec,
    });
    admin.apply_if_absent(object.to_string()).await?;
    Ok(())
}

async fn wait_for_table(admin: &Admin, name: &str, stores: &[Part]) -> Outcome<()> {
    let mut patience = Patience::new(format!("the table `{name}`"));
    while let Err(reason) = table_is_ready(admin, name).await {
        refuse_ended(stores)?;
        patience.wait(&reason).await?;
    }
    Ok(())
}

/// Waiting that says why, now and then, and does not last for ever.
struct Patience {
    what: String,
    began: Instant,
    next_note: Instant,
}

impl Patience {
    fn new(what: String) -> Self {
        let began = Instant::now();
        Self { what, began, next_note: began + PATIENCE_NOTE }
    }

    /// A moment, for what is not ready for this reason.
    async fn wait(&mut self, reason: &str) -> Outcome<()> {
        if self.began.elapsed() > READY_TIMEOUT {
            let (what, seconds) = (&self.what, READY_TIMEOUT.as_secs());
            let message = format!("{what} is not ready after {seconds}s: {reason}; UNDB_LOG=info shows more");
            return Err(Failure::new(Exit::Unavailable, message));
        }
        if Instant::now() >= self.next_note {
            output::note(format_args!("waiting: {reason}"));
            self.next_note += PATIENCE_NOTE;
        }
        tokio::time::sleep(ASK_INTERVAL).await;
        Ok(())
    }
}

async fn table_is_ready(admin: &Admin, name: &str) -> Result<(), String> {
    let objects = admin.get("tables", name, "").await.map_err(|e| e.to_string())?;
    let Some(json) = objects.first() else { return Err(format!("the table `{name}` does not exist yet")) };
    let object: serde_json::Value = serde_json::from_str(json).map_err(|e| e.to_string())?;
    let status = &object["status"];
    if status["ready"].as_bool() == Some(true) {
        return Ok(());
    }
    Err(status["reason"].as_str().filter(|r| !r.is_empty()).unwrap_or("no reason given").to_owned())
}

/// Nobody need wait for a part that has ended.
fn refuse_ended(parts: &[Part]) -> Outcome<()> {
    let ended = parts.iter().find_map(|part| Some((&part.name, part.ended.borrow().clone()?)));
    let Some((name, result)) = ended else { return Ok(()) };
    let reason = result.err().unwrap_or_else(|| "no reason given".into());
    Err(Failure::local(format!("{name} stopped: {reason}")))
}

impl Cluster {
    /// How many stores run.
    pub fn stores(&self) -> usize {
        self.stores.len()
    }

    /// Completes when a part ends that nobody ended.
    pub async fn failed(&self) -> Failure {
        let parts = self.stores.iter().chain([&self.proxy, &self.graph, &self.link, &self.control]);
        let ends = parts.map(|part| Box::pin(async move { (part.name.clone(), part.ended().await) }));
        let ((name, result), _, _) = select_all(ends).await;
        let reason = result.err().unwrap_or_else(|| "no reason given".into());
        Failure::local(format!("{name} stopped: {reason}"))
    }

    /// Ends what clients use first and what stores need last.
    pub async fn stop(self) -> Outcome<()> {
        let mut failures =
            join_all([self.proxy.stop(), self.graph.stop(), self.planner.stop(), self.link.stop()]).await;
        failures.extend(join_all(self.stores.iter().map(Part::stop)).await);
        failures.extend(join_all([self.control.stop(), self.admin_port.stop()]).await);
        let failures: Vec<String> = failures.into_iter().filter_map(Result::err).collect();
        if failures.is_empty() { Ok(()) } else { Err(Failure::local(failures.join("; "))) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_waits_for_the_control_plane_hears_what_metadata_lacks() {
        let checks = Readiness::default();
        assert_eq!(control_is_ready(&checks), Ok(()));
        checks.register("access", || Err("metadata was not heard of yet".into()));
        assert_eq!(control_is_ready(&checks), Err("metadata was not heard of yet".into()));
        checks.register("meta", || Err("its disk is full".into()));
        assert_eq!(control_is_ready(&checks), Err("its disk is full".into()));
    }
}
