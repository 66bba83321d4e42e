//! Failovers, repairs and restores of linked tables. `e2e/run link-recovery` adds forced recoveries and full disks.
//!
//! Each scenario has its own table. The scenarios of one test run concurrently, and share two sites and their crashes.

mod active;
mod catch_up;
mod compare;
mod lost_writes;
mod relayed;
mod transactions;

use crate::harness::{Cluster, Result, Role, Shape, Site, TempDev, http, must, unused_address};
use futures::FutureExt;
use futures::future::{LocalBoxFuture, join_all};
use serde_json::{Value, json};
use std::panic::AssertUnwindSafe;
use std::path::Path;
use tokio::sync::{mpsc, oneshot};
use undb_test_support::roles;

/// The name of a table, and what happens to it.
type Scenario = (&'static str, for<'a> fn(&'a Stage<'a>) -> LocalBoxFuture<'a, Result<()>>);

/// A client of a site that has a single store.
struct TestSite {
    site: Site,
    http: String,
    graph_http: String,
    link_address: String,
    /// The address that serves the metrics of the link process.
    link_metrics: String,
}

impl std::ops::Deref for TestSite {
    type Target = Site;

    fn deref(&self) -> &Site {
        &self.site
    }
}

impl TestSite {
    /// East is one process, so that it can be lost at one instant.
    async fn start_east(dir: &Path) -> Result<(TempDev, Self)> {
        let (graph_http, link_address) = (unused_address()?, unused_address()?);
        let dev =
            TempDev::start_with(&["--stores", "1", "--graph-http", &graph_http, "--link", &link_address])
                .await?;
        let (site, http) = (Site::new("east", &dev.api, &dev.resp, dir)?, dev.http.clone());
        let link_metrics = dev.admin.clone();
        Ok((dev, Self { site, link_metrics, http, graph_http, link_address }))
    }

    /// West has a process for each role, so that its link process can be configured.
    async fn start_west(dir: &Path, link_settings: &str) -> Result<(Cluster, Self)> {
        let shape = Shape { members: 1, stores: 1, tokens: None, descriptors: None };
        let mut cluster = Cluster::start_changed(shape, serve_all_tables).await?;
        let mut link = roles::plain_link(cluster.addresses())?;
        link.config += link_settings;
        cluster.add(&link).await?;
        let graph_http = cluster.add_graph("graph", |_| {}).await?.http;
        let (site, http) =
            (Site::new("west", cluster.endpoint(), cluster.resp(), dir)?, cluster.http().into());
        Ok((cluster, Self { site, http, graph_http, link_address: link.listen, link_metrics: link.admin }))
    }

    /// Returns the compressed bytes that have arrived for a table, including those that are not applied yet.
    async fn received_bytes(&self, table: &str) -> Result<u64> {
        let (page, label) = (http(&self.link_metrics, "GET /metrics", "").await?, format!("table={table:?}"));
        let lines = page
            .lines()
            .filter(|line| line.starts_with("undb_link_received_bytes_total") && line.contains(&label));
        Ok(lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum())
    }

    /// Runs a Cypher query, and returns its rows.
    async fn cypher(&self, table: &str, query: &str) -> Result<Value> {
        self.cypher_with(table, query, json!({})).await
    }

    async fn cypher_with(&self, table: &str, query: &str, parameters: Value) -> Result<Value> {
        let body = json!({"query": query, "parameters": parameters}).to_string();
        let response = http(&self.graph_http, &format!("POST /v1/graphs/{table}/cypher"), &body).await?;
        Ok(must(serde_json::from_str::<Value>(&response))["rows"].take())
    }
}

fn serve_all_tables(role: &mut Role) {
    if role.role == "proxy" {
        role.config += "tables = [\"default\", \"*\"]\n";
    }
}

/// What happens to the process of site east.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    Kill,
    Start,
    Restart,
    /// The scenarios only wait for each other.
    Nothing,
}

/// One scenario's view of the two sites. East is the first primary.
struct Stage<'a> {
    east: &'a TestSite,
    west: &'a TestSite,
    table: &'static str,
    events: mpsc::UnboundedSender<(Event, oneshot::Sender<()>)>,
}

impl Stage<'_> {
    /// Creates the table at east, and links it. A table with one shard is partitioned by range.
    async fn link(&self, shards: u32, flags: &str) -> Result<()> {
        let mut spec = json!({"replication": {"factor": 1}});
        if shards > 1 {
            spec["partitioning"] = json!({"type": "hash", "shards": shards});
        }
        self.east.table(self.table, spec).await?;
        self.east
            .repeat(&format!("link add {} --to {} --wait 120 {flags}", self.table, self.west.api))
            .await
            .map(drop)
    }

    /// Returns after the event, which happens once every scenario has either requested it or ended.
    async fn at_east(&self, event: Event) {
        let (done, has_happened) = oneshot::channel();
        must(self.events.send((event, done)));
        must(has_happened.await);
    }

    /// Kills east, and makes west the primary. West must be paused, so that it lacks the writes since then.
    async fn fail_over(&self) -> Result<()> {
        self.at_east(Event::Kill).await;
        self.west.good(&format!("link resume {}", self.table)).await?;
        self.west.good(&format!("link failover {} --yes", self.table)).await.map(drop)
    }

    /// Starts east again, which must then ask for a repair.
    async fn return_diverged(&self) -> Result<()> {
        self.at_east(Event::Start).await;
        self.east.await_phase(self.table, "NeedsRepair").await
    }
}

/// Runs all scenarios to their end, and then reports every one that failed.
async fn play(scenarios: &[Scenario], west_link_settings: &str) {
    let dir = tempfile::tempdir().expect("temp dir");
    let started = tokio::try_join!(
        TestSite::start_east(dir.path()),
        TestSite::start_west(dir.path(), west_link_settings)
    );
    let ((mut east_dev, east), (west_cluster, west)) = must(started);
    let (mut requests, mut running) = (Vec::new(), Vec::new());
    for &(table, scenario) in scenarios {
        let (events, receiver) = mpsc::unbounded_channel();
        let stage = Stage { east: &east, west: &west, table, events };
        requests.push(receiver);
        running.push(async move {
            match AssertUnwindSafe(scenario(&stage)).catch_unwind().await {
                Ok(result) => result.err().map(|error| format!("{table}: {error}\n")),
                Err(_) => Some(format!("{table}: an assertion failed; see above\n")),
            }
        });
    }
    let carry_out_events = async {
        loop {
            let waiting: Vec<_> = join_all(requests.iter_mut().map(|requests| requests.recv()))
                .await
                .into_iter()
                .flatten()
                .collect();
            let Some(&(event, _)) = waiting.first() else { return };
            must(event.apply_to(&mut east_dev).await);
            for (requested, done) in waiting {
                assert_eq!(requested, event, "the scenarios of a test must request the same events");
                done.send(()).expect("the scenario waits");
            }
        }
    };
    let failures: String =
        tokio::join!(join_all(running), carry_out_events).0.into_iter().flatten().collect();
    if let Err(failures) = west_cluster.end("west", if failures.is_empty() { Ok(()) } else { Err(failures) })
    {
        panic!("{failures}east's log and the saved files are kept in {:?}", [east_dev.keep(), dir.keep()]);
    }
}

impl Event {
    async fn apply_to(self, dev: &mut TempDev) -> Result<()> {
        match self {
            Event::Kill => {
                dev.process.kill();
                return Ok(());
            }
            Event::Restart => dev.process.stop().await?,
            Event::Start => {}
            Event::Nothing => return Ok(()),
        }
        dev.process.start()?;
        dev.process.wait_ready().await
    }
}

#[tokio::test]
async fn lost_writes_are_saved_exactly_and_never_damage_newer_data() {
    play(&[lost_writes::SCENARIOS, transactions::SCENARIOS].concat(), "").await;
}

#[tokio::test]
async fn the_old_primary_of_an_active_link_never_merges_parts_of_a_value() {
    play(active::SCENARIOS, "").await;
}

/// In the gate, the link's `staging::` tests hold a catch-up back, and `chaos` fails over during one.
#[tokio::test]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn a_failover_during_a_catch_up_keeps_the_last_consistent_state() {
    play(catch_up::HELD_BACK, "").await;
}

#[tokio::test]
async fn a_failover_is_refused_during_a_catch_up_that_does_not_fit_in_memory() {
    play(catch_up::PARTLY_APPLIED, "catch_up_bytes = 65536\n").await;
}

#[tokio::test]
async fn sites_that_differ_are_never_called_equal_or_healthy() {
    play(compare::SCENARIOS, "").await;
}
