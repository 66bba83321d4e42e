//! This version beside the one before, as docs/operate/upgrade.md tells it.
//!
//! ```text
//! old --> mixed --> all new, the level held --> all old again --> all new --> the level rises --> no old one starts
//! ```
//! At each stage clients read and write, and metadata is made to write its usual records: a member of the older version
//! ends at one that it cannot read.

pub(super) mod before;

use super::moving::load::Load;
use super::{Failure, Run, say};
use crate::harness::{Cluster, Env, HarnessError, Process, Shape, apply, binary, wait_for_table};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;
use undb_proto::v1::change_plan_request::Change;
use undb_proto::v1::{self, DisruptionKind, DisruptionPhase, StatusResponse, StoreAction};
use undb_sdk::{Admin, Options};

const CASE: &str = "upgrade";
const SHAPE: Shape = Shape { members: 3, stores: 4, tokens: None, descriptors: None };
const TABLE: &str = "kept";
const BYTES: u64 = 8 << 20;
/// In the order of an upgrade; the last three are left for later at first.
const ORDER: [&str; 11] = [
    "meta-1", "meta-2", "control", "access", "store-1", "store-2", "store-4", "proxy", "meta-3", "router",
    "store-3",
];
const LEFT: usize = 3;
const HOLD: &str = "UNDB_HOLD_LEVEL";
const PATIENCE: Duration = Duration::from_secs(120);
/// Longer than the level waits after an election in metadata.
const WOULD_RISE_WITHIN: Duration = Duration::from_secs(12);

struct Stage<'a> {
    cluster: &'a mut Cluster,
    options: Options,
    admin: Admin,
    load: Load,
    old: PathBuf,
    old_level: u32,
    new: PathBuf,
    requests: u64,
    tables: u32,
}

/// Runs the case; it takes what it takes.
pub async fn run(run: Run) -> Result<String, Failure> {
    let old = before::program(crate::harness::LATEST_RELEASE)?;
    let mut cluster = Cluster::start_changed(SHAPE, |role| {
        role.program = Some(old.clone());
        if role.role == "control" {
            role.config += "suspect_ms = 1000\nleader_cooldown_ms = 1000\n";
        }
    })
    .await?;
    let found = work(&mut cluster, old, run.seed).await;
    cluster.end(CASE, found)
}

async fn work(cluster: &mut Cluster, old: PathBuf, seed: u64) -> Result<String, Failure> {
    let options = Options::new([cluster.endpoint()]);
    let admin = Admin::new(&options).map_err(HarnessError::client("reaching the admin API"))?;
    apply(&options, &table(TABLE, json!({"partitioning": {"type": "hash", "shards": 4}}))).await?;
    let load = Load::fill(wait_for_table(&options, TABLE).await?, "k", BYTES, seed).await?;
    let mut stage =
        Stage { cluster, options, admin, load, old, old_level: 0, new: binary()?, requests: 0, tables: 0 };
    stage.old_level = stage.until("the old level", |s| s.level > 0 && s.level == s.level_wanted).await?.level;
    stage.mixed().await?;
    stage.held_and_taken_back().await?;
    stage.upgraded().await?;
    stage.no_old_one_starts().await?;
    Ok(format!(
        "mixed, taken back and upgraded from level {} to {}; {} requests, 0 failed",
        stage.old_level,
        undb_types::LEVEL,
        stage.requests
    ))
}

impl Stage<'_> {
    /// Old and new replicas share their groups in both proportions, through crashes, leadership transfers, snapshots and splits.
    async fn mixed(&mut self) -> Result<(), Failure> {
        let waves: [&[&str]; 3] =
            [&["meta-1", "store-1"], &ORDER[1..ORDER.len() - LEFT], &ORDER[ORDER.len() - LEFT..]];
        for (number, wave) in waves.into_iter().enumerate() {
            say(CASE, format_args!("upgrading {wave:?}"));
            self.restart(wave, &self.new.clone(), &vec![(HOLD.into(), "1".into())]).await?;
            self.stop_each_replica_in_turn().await?;
            self.empty_a_store().await?;
            self.split().await?;
            self.everyday_work().await?;
            if number == 1 {
                self.old_processes_hold_the_level().await?;
            }
        }
        Ok(())
    }

    /// A graceful stop transfers the leaders, and the clients are served while the process is down.
    async fn stop_each_replica_in_turn(&mut self) -> Result<(), Failure> {
        for name in ORDER.into_iter().filter(|name| name.starts_with("store") || name.starts_with("meta")) {
            self.process(name)?.stop().await?;
            self.serve(Duration::from_millis(500)).await?;
            let process = self.process(name)?;
            process.start()?;
            process.wait_ready().await?;
            self.until("a healthy cluster", |s| s.healthy).await?;
        }
        Ok(())
    }

    async fn old_processes_hold_the_level(&mut self) -> Result<(), Failure> {
        // An old leader would not report the levels of the others.
        self.process("meta-3")?.kill();
        self.until("a new leader of metadata", |s| {
            s.meta.as_ref().is_some_and(|m| [1, 2].contains(&m.leader_member_id))
        })
        .await?;
        self.cluster.wait_ready().await?;
        let names = |s: &StatusResponse, who: &str| s.level_holders.iter().any(|holder| holder.contains(who));
        let old_ones = ["store", "metadata member 3 is at level", "control, router or access"];
        self.until("who holds the level back", |s| old_ones.iter().all(|who| names(s, who))).await?;
        self.stays_at_the_old_level().await
    }

    async fn held_and_taken_back(&mut self) -> Result<(), Failure> {
        self.until("nothing but the hold", |s| matches!(&s.level_holders[..], [only] if only.contains(HOLD)))
            .await?;
        self.serve(WOULD_RISE_WITHIN).await?;
        self.stays_at_the_old_level().await?;
        self.stores_restart_without_control().await?;
        say(CASE, "taking every process back");
        let back: Vec<&str> = ORDER.into_iter().rev().collect();
        self.restart(&back, &self.old.clone(), &Env::new()).await?;
        self.everyday_work().await
    }

    /// A store knows from its directory that it may serve.
    async fn stores_restart_without_control(&mut self) -> Result<(), Failure> {
        self.process("control")?.kill();
        for name in ["store-1", "store-2"] {
            let process = self.process(name)?;
            process.stop().await?;
            process.start()?;
            process.wait_ready().await?;
            self.serve(Duration::from_millis(500)).await?;
        }
        self.cluster.wait_ready().await?;
        self.until("a healthy cluster", |s| s.healthy).await.map(drop)
    }

    async fn upgraded(&mut self) -> Result<(), Failure> {
        say(CASE, "upgrading every process");
        self.restart(&ORDER, &self.new.clone(), &Env::new()).await?;
        self.until("the level", |s| s.level == undb_types::LEVEL).await?;
        retried("a plan", async || self.propose_a_plan().await).await?;
        self.split().await?;
        self.everyday_work().await
    }

    async fn split(&self) -> Result<(), Failure> {
        let shard_id = self.first_shard().await?;
        retried("a split", async || self.admin.split_shard(shard_id, None).await.map_err(|e| e.to_string()))
            .await
            .map(drop)
    }

    async fn no_old_one_starts(&mut self) -> Result<(), Failure> {
        let (old, new) = (self.old.clone(), self.new.clone());
        for name in ["store-3", "meta-3"] {
            let process = self.process(name)?;
            process.start_as(&old, Env::new())?;
            retried("the end of an old process", async || {
                process.ended().ok_or_else(|| format!("{name} runs"))
            })
            .await?;
            let said = process.failed("has ended").to_string();
            if !said.contains("version") {
                return Err(Failure::Found(format!("it does not say why: {said}")));
            }
            say(
                CASE,
                format_args!("{name} of the version before: {}", said.lines().last().unwrap_or_default()),
            );
            self.restart(&[name], &new, &Env::new()).await?;
        }
        let control = self.process("control")?;
        control.start_as(&old, Env::new())?;
        let is_told = async || {
            Some(control.failed("runs").to_string())
                .filter(|log| log.contains("with their version"))
                .ok_or("no word".into())
        };
        retried("the refusal of an old control process", is_told).await?;
        self.restart(&["control"], &new, &Env::new()).await?;
        self.everyday_work().await
    }

    async fn propose_a_plan(&self) -> Result<bool, String> {
        let action = json!({"scale": {"storeCluster": "default", "from": 4, "to": 5}});
        let step = json!({"action": action, "reason": "", "bytes": 0, "durationSeconds": 0, "effects": []});
        let proposal =
            v1::ProposePlan { proposal_json: json!({"steps": [step]}).to_string(), replaces: String::new() };
        self.admin.change_plan("plan", Change::Propose(proposal)).await.map_err(|error| error.to_string())
    }

    async fn stays_at_the_old_level(&self) -> Result<(), Failure> {
        self.until("the old level", |s| s.level == self.old_level).await.map(drop)
    }

    /// Replicas move, and are destroyed, with old and new stores on both ends.
    async fn empty_a_store(&mut self) -> Result<(), Failure> {
        let status = self.until("a healthy cluster", |s| s.healthy).await?;
        let id = status.stores.iter().filter_map(|s| Some(s.store.as_ref()?.store_id)).max().unwrap_or(0);
        let set = async |action| self.admin.set_store(id, action, false).await.map_err(|e| e.to_string());
        let is_empty =
            |answer: v1::SetStoreResponse| answer.store.filter(|s| s.emptied).ok_or(answer.message);
        retried("a drain", async || set(StoreAction::StoreDrain).await.and_then(is_empty)).await?;
        retried("the end of a drain", async || set(StoreAction::StoreUncordon).await).await.map(drop)
    }

    /// A table comes and goes, a store gets a lease and gives it back, and every record is as it was written.
    async fn everyday_work(&mut self) -> Result<(), Failure> {
        self.tables += 1;
        let name = format!("t{}", self.tables);
        apply(&self.options, &table(&name, json!({"quota": {"bytes": "1Gi"}}))).await?;
        wait_for_table(&self.options, &name).await?;
        self.admin.delete("table", &name, true).await.map_err(HarnessError::client("deleting a table"))?;
        let status = self.until("a healthy cluster", |s| s.healthy).await?;
        let store_id = status.stores.iter().find_map(|s| Some(s.store.as_ref()?.store_id)).unwrap_or(0);
        self.pass_the_gate(store_id).await?;
        self.serve(Duration::from_secs(1)).await?;
        self.load.verify().await?;
        match self
            .cluster
            .processes()
            .iter_mut()
            .find_map(|p| p.ended().map(|how| p.failed(&format!("ended with {how}"))))
        {
            Some(ended) => Err(Failure::Found(ended.to_string())),
            None => Ok(()),
        }
    }

    async fn pass_the_gate(&self, store_id: u64) -> Result<(), Failure> {
        let done = |answer: undb_sdk::Result<v1::DisruptionResponse>| match answer {
            Ok(answer) if answer.done => Ok(answer.lease.unwrap_or_default()),
            other => Err(format!("{other:?}")),
        };
        let (kind, holder, ttl_ms) = (DisruptionKind::Restart as i32, CASE.to_owned(), 60_000);
        let stores = vec![store_id];
        let asked = v1::AcquireDisruptionRequest {
            kind,
            stores,
            holder,
            ttl_ms,
            max_duration_ms: 600_000,
            ..Default::default()
        };
        let lease =
            retried("a lease", async || done(self.admin.acquire_disruption(asked.clone()).await)).await?;
        let v1::DisruptionLease { lease_id, token, .. } = lease;
        for phase in [DisruptionPhase::SafeToStop, DisruptionPhase::CatchingUp] {
            let asked = v1::DisruptionStatusRequest {
                lease_id,
                token,
                ttl_ms,
                wanted: phase as i32,
                ..Default::default()
            };
            retried(phase.as_str_name(), async || done(self.admin.disruption_status(asked.clone()).await))
                .await?;
        }
        retried("the end of a lease", async || done(self.admin.release_disruption(lease_id, token).await))
            .await
            .map(drop)
    }

    /// One after the other, and clients are served after each.
    async fn restart(&mut self, names: &[&str], program: &Path, env: &Env) -> Result<(), Failure> {
        for name in names {
            let process = self.process(name)?;
            process.start_as(program, env.clone())?;
            process.wait_ready().await?;
            self.until("a healthy cluster", |s| s.healthy).await?;
            self.serve(Duration::from_millis(300)).await?;
        }
        Ok(())
    }

    async fn serve(&mut self, time: Duration) -> Result<(), Failure> {
        self.requests += self.load.during(tokio::time::sleep(time)).await?.0.count();
        Ok(())
    }

    fn process(&mut self, name: &str) -> Result<&mut Process, Failure> {
        let found = self.cluster.processes().iter_mut().find(|process| process.name == name);
        found.ok_or_else(|| Failure::Found(format!("the cluster has no process {name}")))
    }

    async fn first_shard(&self) -> Result<u64, Failure> {
        let shards =
            self.admin.get("shards", "", TABLE).await.map_err(HarnessError::client("listing shards"))?;
        let first: Value =
            shards.first().and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default();
        let id = first["metadata"]["name"].as_str().and_then(|name| name.parse().ok());
        id.ok_or_else(|| Failure::Found(format!("a shard without a number: {first}")))
    }

    async fn until(
        &self,
        what: &str,
        is: impl Fn(&StatusResponse) -> bool,
    ) -> Result<StatusResponse, Failure> {
        retried(what, async || match self.admin.status().await.map_err(|e| e.to_string())? {
            status if is(&status) => Ok(status),
            s => Err(format!("level {}, held by {:?}; problems: {:?}", s.level, s.level_holders, s.problems)),
        })
        .await
    }
}

/// `Err` says what is missing.
async fn retried<T>(what: &str, ask: impl AsyncFnMut() -> Result<T, String>) -> Result<T, Failure> {
    super::ask_until(what, PATIENCE, Duration::from_millis(200), ask).await
}

fn table(name: &str, spec: Value) -> String {
    json!({"apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": name}, "spec": spec})
        .to_string()
}
