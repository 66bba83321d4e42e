//! Three clusters with TLS and tokens, each in a network namespace of its own, with a round trip of 50 ms between them.
//!
//! ```text
//! switchover.rs   planned switchovers under load and faults; the history must be linearizable
//! failover.rs     a forced failover; every write before the watermark survives, and a repair saves the others
//! active.rs       writes at all sites, with partitions and skewed clocks; the sites must end identical
//! ```

mod active;
mod failover;
mod switchover;
mod wan;

use super::{Failure, Run, ask_until, say};
use crate::harness::{
    Certificates, Cluster, HarnessError, Machines, Shape, Tokens, apply, binary, wait_for_table,
};
use rand::SeedableRng;
use rand::rngs::StdRng;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use undb_sdk::{Admin, Client, Key, Options, Record, ScanOptions, Table, TlsFiles};
use wan::{Namespaces, Wan};

const CASE: &str = "sites";
const NAMES: [&str; 3] = ["east", "west", "south"];
/// Stores and replicas of each site. Each has a spare store to move replicas to.
const STORES: [(u64, u32); 3] = [(4, 3), (2, 1), (2, 1)];
/// The clock of the last site is ahead by this much from the start.
const SKEW_SECONDS: i64 = 3;
const TOKENS: Tokens = Tokens { client: "client-token-of-sites", admin: "admin-token-of-sites" };
const PATIENCE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(50);
/// Names the hub's namespace to the process that runs in it.
const HUB_VARIABLE: &str = "UNDB_E2E_SITES_HUB";

/// Creates the namespaces, and runs this program again inside the hub.
pub async fn run(run: Run) -> Result<String, Failure> {
    if let Ok(hub) = std::env::var(HUB_VARIABLE) {
        return run_in_hub(&hub, run).await;
    }
    let hub = format!("undb-sites-{}", std::process::id());
    let _namespaces = Namespaces::create(&hub, NAMES.len())?;
    let mut inner = Command::new("ip");
    inner
        .args(["netns", "exec", &hub])
        .arg(std::env::current_exe().map_err(HarnessError::io("finding this program"))?);
    inner.args([CASE, "--seconds", &run.duration.as_secs().to_string(), "--seed", &run.seed.to_string()]);
    let mut inner = inner
        .env(HUB_VARIABLE, &hub)
        .stdout(Stdio::piped())
        .spawn()
        .map_err(HarnessError::io("entering the hub"))?;
    let (mut lines, mut last) = (inner.stdout.take().map(|out| BufReader::new(out).lines()), String::new());
    while let Some(reader) = &mut lines
        && let Ok(Some(line)) = reader.next_line().await
    {
        println!("{line}");
        last = line.trim_start_matches("sites: ").trim_start_matches("FAILED: ").to_owned();
    }
    let status = inner.wait().await.map_err(HarnessError::io("waiting for the case"))?;
    if status.success() { Ok(last) } else { Err(Failure::Found(last)) }
}

async fn run_in_hub(hub: &str, run: Run) -> Result<String, Failure> {
    let (mut world, mut rng) = (World::start(hub).await?, StdRng::seed_from_u64(run.seed));
    let is_short = run.duration < Duration::from_secs(60);
    let found = async {
        let switched = Box::pin(switchover::run(&mut world, is_short, &mut rng)).await?;
        let failed_over = Box::pin(failover::run(&world)).await?;
        let converged = Box::pin(active::run(&mut world, is_short, &mut rng)).await?;
        Ok(format!("{switched}; {failed_over}; {converged}"))
    };
    let found = found.await;
    world.sites.into_iter().fold(found, |found, site| site.cluster.end(CASE, found))
}

struct Site {
    cluster: Cluster,
    /// With the administrators' token.
    options: Options,
    admin: Admin,
    /// Where the other sites reach its link process.
    endpoint: String,
}

struct World {
    sites: Vec<Site>,
    wan: Wan,
    machines: Machines,
    secrets: tempfile::TempDir,
}

impl World {
    async fn start(hub: &str) -> Result<Self, Failure> {
        let secrets = tempfile::tempdir().map_err(HarnessError::io("making a directory"))?;
        let mut world =
            Self { sites: Vec::new(), wan: Wan::default(), machines: Machines::build()?, secrets };
        for (site, name) in NAMES.into_iter().enumerate() {
            let (namespace, ip) = (wan::site_namespace(hub, site), wan::site_ip(site));
            let certificates = Certificates::issue_for(vec![ip.clone(), wan::HUB_IP.into()])?;
            let secret = world.secrets.path().join(name);
            let written = std::fs::create_dir(&secret)
                .and_then(|()| std::fs::write(secret.join("token"), format!("link-token-of-{name}")))
                .and_then(|()| std::fs::write(secret.join("ca.crt"), &certificates.ca));
            written.map_err(HarnessError::io("writing a Secret"))?;
            let env = world.machines.env(name)?;
            world.machines.set_clock(name, if site == NAMES.len() - 1 { SKEW_SECONDS } else { 0 })?;
            let shape = Shape { members: 1, stores: STORES[site].0, tokens: Some(TOKENS), descriptors: None };
            let (cluster, link) =
                Cluster::start_site(shape, &certificates, (&namespace, &ip), world.secrets.path(), &env)
                    .await?;
            let tls = TlsFiles { ca_file: secret.join("ca.crt"), cert_file: None, key_file: None };
            let options =
                Options::new([cluster.endpoint()]).token(Some(TOKENS.admin.into())).tls(Some(tls.into()));
            let admin = Admin::new(&options).map_err(HarnessError::client("reaching the admin API"))?;
            world.sites.push(Site { cluster, options, admin, endpoint: world.wan.relay(site, link).await? });
        }
        say(CASE, "three sites are running");
        Ok(world)
    }

    /// Returns the options of a client that lives at one site, and knows the others.
    fn following(&self, home: usize) -> Options {
        let options = |site: usize| self.sites[site].options.clone().token(Some(TOKENS.client.into()));
        (0..NAMES.len()).filter(|site| *site != home).fold(options(home), |own, site| own.site(options(site)))
    }

    async fn open(&self, options: Options, table: &str) -> Result<Table, Failure> {
        let open = async { Client::connect(options).await?.table(table).await };
        Ok(open.await.map_err(HarnessError::client("opening a table"))?)
    }

    /// Creates a table at every site, with another number of shards at each, and links them. The first site is the primary.
    async fn link(&self, table: &str, mode: &str) -> Result<(), Failure> {
        for (nth, site) in self.sites.iter().enumerate() {
            let spec = json!({"replication": {"factor": STORES[nth].1}, "partitioning": {"type": "hash", "shards": 4 - nth}, "changes": {}});
            apply(&site.options, &object("Table", table, spec)).await?;
            if nth == 0 {
                wait_for_table(&site.options, table).await?;
            }
            self.edit_link(nth, table, json!({"mode": mode})).await?;
        }
        self.settled(table, 0).await
    }

    /// Applies the first TableLink of a table at one site, with some fields replaced.
    async fn edit_link(&self, site: usize, table: &str, fields: Value) -> Result<(), Failure> {
        let entry = |(nth, site): (usize, &Site)| json!({"name": NAMES[nth], "id": nth + 1, "endpoint": site.endpoint, "secretName": NAMES[nth]});
        let sites: Vec<Value> = self.sites.iter().enumerate().map(entry).collect();
        let mut spec = json!({"table": table, "site": NAMES[site], "primary": {"site": NAMES[0], "epoch": 1}, "sites": sites});
        fields.as_object().into_iter().flatten().for_each(|(name, value)| spec[name] = value.clone());
        Ok(apply(&self.sites[site].options, &object("TableLink", table, spec)).await?)
    }

    /// Waits for the status of a link at one site.
    async fn until(
        &self,
        site: usize,
        table: &str,
        what: &str,
        holds: impl Fn(&Value) -> bool,
    ) -> Result<Value, Failure> {
        ask_until(&format!("{what} at site {}", NAMES[site]), PATIENCE, POLL, async || {
            let found =
                self.sites[site].admin.get("links", table, "").await.map_err(|error| error.to_string())?;
            let link: Value =
                found.first().and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default();
            if holds(&link["status"]) { Ok(link["status"].clone()) } else { Err(link["status"].to_string()) }
        })
        .await
    }

    /// Waits until every site replicates, and names this primary.
    async fn settled(&self, table: &str, primary: usize) -> Result<(), Failure> {
        for site in 0..NAMES.len() {
            self.until(site, table, "replication", |status| {
                status["ready"] == true && status["primary"] == NAMES[primary]
            })
            .await?;
        }
        Ok(())
    }

    async fn content(&self, site: usize, table: &str) -> Result<BTreeMap<Key, Record>, Failure> {
        let table = self.open(self.sites[site].options.clone(), table).await?.at_this_site();
        let read = async {
            let (mut scan, mut records) = (table.scan(ScanOptions::all())?, BTreeMap::new());
            while let Some(page) = scan.next_page().await? {
                records.extend(page);
            }
            Ok(records)
        };
        Ok(read.await.map_err(HarnessError::client("scanning a table"))?)
    }

    /// Waits until all sites have the same keys, values and versions, and returns them.
    async fn identical(&self, table: &str) -> Result<BTreeMap<Key, Record>, Failure> {
        ask_until("identical sites", PATIENCE, 10 * POLL, async || {
            let first = self.content(0, table).await.map_err(|failure| failure.to_string())?;
            for (site, name) in NAMES.iter().enumerate().skip(1) {
                let other = self.content(site, table).await.map_err(|failure| failure.to_string())?;
                if let Some(key) =
                    first.keys().chain(other.keys()).find(|key| first.get(key) != other.get(key))
                {
                    return Err(format!(
                        "{key:?} is {:?} at east and {:?} at {name}",
                        first.get(key),
                        other.get(key)
                    ));
                }
            }
            Ok(first)
        })
        .await
    }

    /// Runs `undb link ...` against one site, and returns what it has printed.
    async fn command(&self, site: usize, args: &[&str]) -> Result<String, Failure> {
        let mut command = Command::new(binary()?);
        command.arg("link").args(args).args(["--endpoint", self.sites[site].cluster.endpoint()]);
        command.env("UNDB_TOKEN", TOKENS.admin).env("UNDB_LINK_SECRETS", self.secrets.path());
        command.env("UNDB_CA_FILE", self.secrets.path().join(NAMES[site]).join("ca.crt"));
        let ran = command.output().await.map_err(HarnessError::io("running undb"))?;
        let said = String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat()).into_owned();
        if ran.status.success() {
            Ok(said)
        } else {
            Err(Failure::Found(format!("undb link {}: {said}", args.join(" "))))
        }
    }
}

fn object(kind: &str, name: &str, spec: Value) -> String {
    json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec})
        .to_string()
}
