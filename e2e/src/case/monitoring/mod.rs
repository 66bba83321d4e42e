//! A real Prometheus scrapes a cluster with the shipped rules and intervals, while the cluster is maintained and broken.
//!
//! 1. A rolling update and a change of the control lease's holder fire no alert.
//! 2. A killed majority of stores, a full disk and a killed majority of metadata each page.
//! 3. Every panel's query has returned data.
//!
//! A second cluster shares the Prometheus and the namespace. It is a lone metadata member whose certificate expires soon,
//! and it is killed early. Its alerts must fire meanwhile, and must not be mixed with those of the first.

mod panels;
mod processes;
mod prometheus;

use super::{Failure, Run, ask_until, say};
use crate::harness::{Cluster, HarnessError, Process, Role, Shape, Speaks, hash_table, unused_address};
use prometheus::{Prometheus, Target};
use rand::{Rng, SeedableRng};
use std::time::{Duration, Instant};
use undb_proto::v1::{self, DisruptionKind, DisruptionPhase, ErrorCode};
use undb_sdk::{Admin, Options, Table};

const CASE: &str = "monitoring";
const SHAPE: Shape = Shape { members: 3, stores: 3, tokens: None, descriptors: None };
/// The `control_plane` labels of the two clusters.
const MAIN: &str = "main";
const OTHER: &str = "other";
const STANDBY: &str = "control-2";
const STORE_BYTES: u64 = 256 << 20;
const VALUE_BYTES: usize = 256 << 10;
/// Longer than it takes any outage to page.
const SLOW_RESTART: Duration = Duration::from_secs(105);
const PAGES_WITHIN: Duration = Duration::from_secs(120);
const PATIENCE: Duration = Duration::from_secs(240);
const POLL: Duration = Duration::from_secs(1);

/// Runs the case. The alerts' own delays decide how long it takes.
pub async fn run(run: Run) -> Result<String, Failure> {
    Prometheus::check_installed()?;
    let copies = tempfile::tempdir().map_err(HarnessError::io("making a directory"))?;
    let standby = unused_address()?;
    let change = |role: &mut Role| match role.role {
        "meta" => {
            let url = format!("sqlite:{}", copies.path().join(&role.name).display());
            role.config.insert_str(0, &format!("cold_backup_url = {url:?}\n"));
        }
        // The harness shortens the lease, and the alerts' delays are meant for the default.
        "control" => role.config = role.config.replace("lease_ttl_ms = 3000\n", ""),
        "store" => {
            role.config = role.config.replace("control = [", &format!("control = [{standby:?}, "));
            role.config += &format!("capacity_bytes = {STORE_BYTES}\n");
        }
        _ => {}
    };
    let mut cluster = Cluster::start_changed(SHAPE, change).await?;
    let found = observe(&mut cluster, &standby, run.seed).await;
    cluster.end(CASE, found)
}

async fn observe(cluster: &mut Cluster, standby_address: &str, seed: u64) -> Result<String, Failure> {
    let (options, dir) = (Options::new([cluster.endpoint()]), cluster.dir().to_owned());
    let table = hash_table(&options, "graph", 4).await?;
    let graph = cluster.add_graph("graph", |_| {}).await?;
    let first = std::fs::read_to_string(dir.join("control.toml"))
        .map_err(HarnessError::io("reading a configuration"))?;
    let (_listen, rest) = first.split_once('\n').unwrap_or_default();
    let config = format!("listen = {standby_address:?}\n{rest}");
    let (_standby, standby_metrics) = processes::start(&dir, "control", STANDBY, &config).await?;
    let (other, other_metrics) =
        processes::start(&dir, "meta", "meta-other", &processes::expiring_member(&dir)?).await?;

    let target = |control_plane, name: &str, address: &str| Target {
        control_plane,
        name: name.into(),
        address: address.into(),
    };
    let ports = cluster.ports().iter().filter(|port| port.speaks == Speaks::Http);
    let mut targets: Vec<Target> = ports.map(|port| target(MAIN, &port.process, &port.address)).collect();
    targets.extend([target(MAIN, STANDBY, &standby_metrics), target(OTHER, &other.name, &other_metrics)]);
    let prometheus = Prometheus::start(&dir, &targets).await?;

    let admin = Admin::new(&options).map_err(HarnessError::client("reaching the admin API"))?;
    let clients = tokio::spawn(processes::send_requests(cluster.resp().into(), graph.bolt));
    let found = Scenario { cluster, prometheus, admin }.play(other, &table, seed).await;
    clients.abort();
    found
}

struct Scenario<'a> {
    cluster: &'a mut Cluster,
    prometheus: Prometheus,
    admin: Admin,
}

impl Scenario<'_> {
    async fn play(&mut self, other: Process, table: &Table, seed: u64) -> Result<String, Failure> {
        self.wait_for(r#"undb_control_stores{state="up"} == 3"#).await?;
        self.replace_lease_holder().await?;
        self.rolling_update().await?;
        self.expect_fired(MAIN, &[]).await?;
        self.expect_fired(OTHER, &["UndbCertificateExpiring", "UndbNoControlLease"]).await?;
        drop(other);

        let stores = self.kill_until_paged(["store-2", "store-3"], "UndbShardUnavailable").await?;
        self.cluster.wait_ready().await?;
        self.wait_until_healthy().await?;
        fill(table, seed).await?;
        self.wait_for(&format!("absent({})", firing(MAIN, "UndbShardUnavailable"))).await?;
        self.wait_for(r#"ALERTS{alertname="UndbUnhealthy", cause="store"}"#).await?;
        self.wait_for(&firing(MAIN, "UndbDiskFull")).await?;
        let members = self.kill_until_paged(["meta-2", "meta-3"], "UndbNoControlLease").await?;
        self.wait_for(&firing(OTHER, "UndbMetricsAbsent")).await?;
        self.expect_fired(MAIN, &["UndbDiskFull", "UndbNoControlLease", "UndbShardUnavailable"]).await?;

        let (with_data, exempt) = panels::check(&self.prometheus).await?;
        Ok(format!(
            "a rolling update fired no alert; a killed majority paged after {} s (stores) and {} s (metadata); \
             {with_data} panel queries returned data, and {exempt} more are valid",
            stores.as_secs(),
            members.as_secs()
        ))
    }

    /// Pauses the holder of the control lease until the standby has taken over. Only the new holder may report then.
    async fn replace_lease_holder(&mut self) -> Result<(), Failure> {
        say(CASE, "pausing the holder of the control lease");
        self.process("control")?.freeze().await?;
        self.wait_for(&format!(r#"undb_control_stores{{instance="{STANDBY}", state="up"}} == 3"#)).await?;
        self.process("control")?.thaw()?;
        let shards = r#"undb_control_shards{instance="control", state="available"}"#;
        // Only NaN differs from itself.
        self.wait_for(&format!("{shards} != {shards}")).await?;
        // On a busy machine, a single shard can really be in an election.
        let unavailable = self.prometheus.history(r#"undb_control_shards{state="available"} == 0"#).await;
        match unavailable.map_err(Failure::Found)?.first() {
            Some(series) => {
                Err(Failure::Found(format!("the new holder reported all shards as unavailable: {series}")))
            }
            None => Ok(()),
        }
    }

    /// Restarts the metadata members, and then each store under a disruption lease. The first store is slow to return.
    async fn rolling_update(&mut self) -> Result<(), Failure> {
        say(CASE, "rolling update");
        for name in ["meta-1", "meta-2", "meta-3", "control", "router", "access"] {
            self.process(name)?.stop().await?;
            self.cluster.wait_ready().await?;
            self.wait_until_healthy().await?;
        }
        let stores = self.wait_until_healthy().await?.stores.into_iter().filter_map(|status| status.store);
        for (number, store) in stores.enumerate() {
            let request = v1::AcquireDisruptionRequest {
                kind: DisruptionKind::Restart as i32,
                stores: vec![store.store_id],
                holder: CASE.into(),
                ttl_ms: 600_000,
                max_duration_ms: 600_000,
                ..Default::default()
            };
            let lease =
                until_done("a lease", async || self.admin.acquire_disruption(request.clone()).await).await?;
            self.advance(&lease, DisruptionPhase::SafeToStop).await?;
            let process = self.cluster.process_at(&store.address);
            process
                .ok_or_else(|| Failure::Found(format!("no process is at {}", store.address)))?
                .stop()
                .await?;
            if number == 0 {
                tokio::time::sleep(SLOW_RESTART).await;
                // These alerts take 15 minutes to fire, so they must not even be pending.
                let query = r#"undb_control_under_replicated_shards > 0
                    and on () undb_control_problems{cause="maintenance"} > 0
                    unless on () ALERTS{alertname=~"UndbShardUnderReplicated|UndbUnhealthy"}"#;
                self.wait_for(query).await?;
            }
            self.cluster.wait_ready().await?;
            self.advance(&lease, DisruptionPhase::CatchingUp).await?;
            until_done("the release", async || {
                self.admin.release_disruption(lease.lease_id, lease.token).await
            })
            .await?;
        }
        Ok(())
    }

    async fn advance(&self, lease: &v1::DisruptionLease, phase: DisruptionPhase) -> Result<(), Failure> {
        let (lease_id, token, wanted) = (lease.lease_id, lease.token, phase as i32);
        let request = v1::DisruptionStatusRequest { lease_id, token, wanted, ..Default::default() };
        until_done(phase.as_str_name(), async || self.admin.disruption_status(request.clone()).await)
            .await
            .map(drop)
    }

    /// Returns the time from the kill to the firing alert.
    async fn kill_until_paged(&mut self, names: [&str; 2], alert: &str) -> Result<Duration, Failure> {
        let began = Instant::now();
        for name in names {
            self.process(name)?.kill();
        }
        self.wait_for(&firing(MAIN, alert)).await?;
        let took = began.elapsed();
        say(CASE, format_args!("{alert} fired {} s after {names:?} were killed", took.as_secs()));
        match took <= PAGES_WITHIN {
            true => Ok(took),
            false => {
                Err(Failure::Found(format!("{alert} took {took:?}, which is longer than {PAGES_WITHIN:?}")))
            }
        }
    }

    /// Checks that exactly these alerts, in alphabetical order, have fired for a cluster so far.
    async fn expect_fired(&self, control_plane: &str, expected: &[&str]) -> Result<(), Failure> {
        let fired = self.prometheus.fired(control_plane).await?;
        match fired.iter().map(String::as_str).eq(expected.iter().copied()) {
            true => Ok(()),
            false => Err(Failure::Found(format!(
                "the cluster {control_plane} fired {fired:?} instead of {expected:?}"
            ))),
        }
    }

    /// Waits until a query yields a series.
    async fn wait_for(&self, query: &str) -> Result<(), Failure> {
        ask_until(query, PATIENCE, POLL, async || {
            self.prometheus
                .query(query)
                .await?
                .first()
                .map(drop)
                .ok_or_else(|| "the result is empty".to_owned())
        })
        .await
    }

    async fn wait_until_healthy(&self) -> Result<v1::StatusResponse, Failure> {
        ask_until("a healthy cluster", PATIENCE, POLL, async || {
            let status = self.admin.status().await.map_err(|error| error.to_string())?;
            if status.healthy { Ok(status) } else { Err(status.problems.join("; ")) }
        })
        .await
    }

    fn process(&mut self, name: &str) -> Result<&mut Process, Failure> {
        let found = self.cluster.processes().iter_mut().find(|process| process.name == name);
        found.ok_or_else(|| Failure::Found(format!("the cluster has no process {name}")))
    }
}

fn firing(control_plane: &str, alert: &str) -> String {
    format!(r#"ALERTS{{alertname="{alert}", alertstate="firing", control_plane="{control_plane}"}}"#)
}

/// Repeats a call to the availability gate until it is granted.
async fn until_done(
    what: &str,
    call: impl AsyncFn() -> undb_sdk::Result<v1::DisruptionResponse>,
) -> Result<v1::DisruptionLease, Failure> {
    ask_until(what, PATIENCE, POLL, async || match call().await {
        Ok(answer) if answer.done => Ok(answer.lease.unwrap_or_default()),
        other => Err(format!("{other:?}")),
    })
    .await
}

/// Writes values that cannot be compressed, until the stores have refused them for a while. A single refusal is not
/// enough, because a store then frees what it can.
async fn fill(table: &Table, seed: u64) -> Result<(), Failure> {
    say(CASE, "filling the disks");
    let mut random = rand::rngs::StdRng::seed_from_u64(seed);
    let (began, mut accepted) = (Instant::now(), Instant::now());
    while began.elapsed() < PATIENCE {
        let mut value = vec![0; VALUE_BYTES];
        random.fill_bytes(&mut value);
        match table.put(format!("filler-{}", random.next_u64()), value).await {
            Ok(_) => accepted = Instant::now(),
            Err(error) if error.code() == ErrorCode::DiskFull && accepted.elapsed() > 15 * POLL => {
                return Ok(());
            }
            Err(_) => tokio::time::sleep(POLL).await,
        }
    }
    Err(Failure::Found(format!("the disks were not full after {PATIENCE:?}")))
}
