//! All sites of a run, with their tables, links and clients.

use super::journal::Journal;
use super::mirror::Mirror;
use super::plan::{FaultKind, Layout, Plan, TRANSACTIONS};
use super::site::{STORE_CLUSTER, Site, manifest};
use super::tls::Tls;
use super::wan::Wan;
use super::workload::ledger::snapshots::{self, SnapshotReaders};
use super::workload::{Client, Load, Watchers, allow_full_disks, ledger};
use super::{CASE, Result, eventually};
use crate::case::Failure;
use crate::case::sdks::processes::SdkPrograms;
use crate::harness::{HarnessError, apply};
use futures::future::try_join_all;
use serde_json::json;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use tempfile::TempDir;

/// The table of the key-value and Redis workloads.
pub const DATA: &str = "data";
pub const GRAPH: &str = "graph";
/// The table of the transactions and the locks. It always has several shards.
pub const LEDGER: &str = "ledger";

pub struct World {
    pub plan: Plan,
    pub sites: Vec<Site>,
    pub tables: Vec<&'static str>,
    /// The site to which clients connect.
    pub primary: Cell<usize>,
    /// When every site was last found to agree with the model.
    pub checked_ms: Cell<u64>,
    /// A backup during faults has said that it is no consistent cut.
    pub owes_cut: Cell<bool>,
    /// A forced operation has begun since the last check. Only then may a change stream lose its cursor.
    pub is_forced: Cell<bool>,
    pub wan: Wan,
    pub load: Load,
    pub mirror: Mirror,
    pub watchers: Watchers,
    pub snapshots: SnapshotReaders,
    pub journal: Rc<Journal>,
    pub tls: Option<Rc<Tls>>,
    clients: BTreeMap<(usize, &'static str), Client>,
    dir: TempDir,
}

impl World {
    pub fn new(plan: Plan) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix(&format!("undb-chaos-{}-", plan.seed)).tempdir();
        let dir = dir.map_err(HarnessError::io("making a directory"))?;
        let (journal, load) = (Rc::new(Journal::create(dir.path())?), Load::new(&plan, dir.path()));
        journal.note(&plan);
        let tls = plan.has_tls().then(|| Tls::create(dir.path())).transpose()?.map(Rc::new);
        let fills = |kind| plan.disaster_site(kind).is_some();
        allow_full_disks(fills(FaultKind::FullDisks) || fills(FaultKind::OneFullDisk));
        let mut tables = vec![DATA];
        tables.extend(plan.workloads.contains(&GRAPH).then_some(GRAPH));
        tables.extend(plan.workloads.contains(&TRANSACTIONS).then_some(LEDGER));
        let (sites, primary, checked_ms, owes_cut, is_forced, wan, mirror, watchers, clients) =
            Default::default();
        Ok(Self {
            plan,
            sites,
            tables,
            primary,
            checked_ms,
            owes_cut,
            is_forced,
            wan,
            load,
            mirror,
            watchers,
            snapshots: SnapshotReaders::default(),
            journal,
            tls,
            clients,
            dir,
        })
    }

    pub async fn start(&mut self) -> Result {
        if self.tables.contains(&LEDGER) {
            self.load.ledger.build_checker().await?;
        }
        let numbers = 0..self.plan.sites.len();
        let start =
            |site| Site::start(&self.plan, site, self.dir.path(), self.tls.clone(), self.journal.clone());
        let build_clients = async {
            if !self.plan.workloads.contains(&snapshots::NAME) {
                return Ok(None);
            }
            SdkPrograms::build().await.map(Some).map_err(|error| {
                Failure::Missing(format!(
                    "snapshots need Go and Python; install them, or add --without snapshots: {error}"
                ))
            })
        };
        let (sites, programs) = tokio::try_join!(try_join_all(numbers.clone().map(start)), build_clients)?;
        self.sites = sites;
        try_join_all(numbers.clone().map(|site| self.create_tables(site))).await?;
        for site in numbers {
            if self.sites.len() > 1 {
                self.link(site).await?;
            }
            for table in self.tables.clone() {
                self.clients.insert((site, table), self.connect(site, table).await?);
            }
        }
        try_join_all(self.sites.iter().map(Site::await_health)).await?;
        if let Some(programs) = programs {
            self.snapshots = SnapshotReaders::start(&self.sites, self.tls.as_deref(), &programs).await?;
        }
        self.journal.note("the sites are running");
        Ok(())
    }

    async fn create_tables(&self, number: usize) -> Result {
        let (site, plan) = (&self.sites[number], &self.plan.sites[number]);
        // Its StoreCluster has no stores, so it would keep the site from being healthy.
        eventually("the default table", async || site.admin.delete("table", "default", true).await).await?;
        for table in &self.tables {
            let partitioning = match (*table, self.plan.layout) {
                (DATA, Layout::OneShard) => json!({"type": "range"}),
                (DATA, Layout::Range) => {
                    json!({"type": "range", "splitKeys": (["document-3", "list"][..plan.shards - 1])})
                }
                (LEDGER, _) => json!({"type": "hash", "shards": ledger::SHARDS}),
                _ => json!({"type": "hash", "shards": plan.shards}),
            };
            let spec = json!({
                "storeCluster": STORE_CLUSTER, "replication": {"factor": plan.factor}, "partitioning": partitioning,
                "changes": {},
            });
            let object = manifest("Table", table, spec);
            eventually("a new table", async || site.admin.apply(&object, false).await).await?;
        }
        Ok(())
    }

    async fn link(&mut self, number: usize) -> Result {
        let (site, mut entries) = (&self.sites[number], Vec::new());
        for (to, other) in self.sites.iter().enumerate() {
            let endpoint = self.wan.relay(number, to, other.addresses["link"].clone()).await?;
            entries.push(json!({"name": other.name, "id": to + 1, "endpoint": endpoint}));
            if self.tls.is_some() {
                entries[to]["secretName"] = other.name.into();
            }
        }
        for table in &self.tables {
            let spec = json!({
                "table": table, "site": site.name, "primary": {"site": self.sites[0].name, "epoch": 1},
                "mode": if self.plan.is_active { "Active" } else { "Standby" }, "sites": entries,
                "allowUnencrypted": true,
            });
            apply(&site.options, &manifest("TableLink", table, spec)).await?;
        }
        site.introduce(&self.others(number).map(|other| &self.sites[other]).collect::<Vec<_>>()).await
    }

    pub fn others(&self, site: usize) -> impl Iterator<Item = usize> + use<> {
        (0..self.sites.len()).filter(move |other| *other != site)
    }

    /// Opens a table at a site, with a client that can follow the primary to the other sites.
    pub async fn connect(&self, site: usize, table: &str) -> Result<Client> {
        let options = |site: usize| {
            let mut options = self.sites[site].options.clone();
            // On a busy machine, quick retries would only add load.
            options.timeouts.attempt *= 3;
            options
        };
        let options = self.others(site).fold(options(site), |own, other| own.site(options(other)));
        let open = async || {
            let sdk = undb_sdk::Client::connect(options.clone().with_raw_records()).await?;
            sdk.table(table).await.map(|table| Client::new(sdk, options.clone(), table, &self.sites[site]))
        };
        eventually(&format!("table {table} to open"), open).await
    }

    pub fn client(&self, site: usize, table: &'static str) -> &Client {
        &self.clients[&(site, table)]
    }

    /// Stops everything. After a failure, the journal, the logs and the data are kept.
    pub fn end(self, found: Result<String>) -> Result<String> {
        self.journal.note(format_args!("overlapped: {}", self.journal.overlaps().join(" ")));
        let found =
            self.sites.into_iter().fold(found, |found, site| site.cluster.into_inner().end(CASE, found));
        if let Err(failure) = &found {
            self.journal.detail(failure);
            self.journal
                .note(format_args!("the schedule and the history are kept in {}", self.dir.keep().display()));
        }
        found
    }
}
