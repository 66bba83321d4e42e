//! Wrong wall clocks in real processes, and the versions of a table whose name was used before.

use crate::harness::{Ran, command, eventually, undb, until};
use serde_json::{Value, json};
use std::time::Duration;
use undb_runtime::Clock;
use undb_sdk::{Admin, Options, PutOptions, Table};
use undb_test_support::{Cluster, Machines, Process, Ready, Setup, Shape, apply, must, wait_for_table};
use undb_types::{SHARD_AHEAD_MS_MAX, stamp_time_ms};

const HOUR: Duration = Duration::from_secs(3600);
const DAY_S: i64 = 24 * 3600;

/// A cluster of one store, in which every process has its own clock.
struct World {
    cluster: Cluster,
    machines: Machines,
    dir: tempfile::TempDir,
}

impl World {
    async fn start(ahead_s: i64) -> Self {
        let machines = must(Machines::build());
        let shape = Shape { members: 1, stores: 1, tokens: None, descriptors: None };
        let setup = Setup { without_proxy: true, ..Setup::default() };
        let launch = Cluster::launch(shape, setup, |role| {
            machines.set_clock(&role.name, ahead_s)?;
            machines.env(&role.name)
        });
        let cluster = must(launch.await);
        let admin = must(Admin::new(&Options::new([cluster.endpoint()])));
        eventually("the level of this build", async || match admin.status().await {
            Ok(status) if status.level == undb_types::LEVEL => Ok(()),
            other => Err(format!("{other:?}")),
        })
        .await;
        Self { cluster, machines, dir: tempfile::tempdir().expect("a directory") }
    }

    fn options(&self) -> Options {
        Options::new([self.cluster.endpoint()])
    }

    /// `BACKUPS` stands for the backup location.
    fn arguments(&self, line: &str) -> Vec<String> {
        let backups = self.dir.path().join("backups").display().to_string();
        let words = line.split(' ').chain(["--endpoint", self.cluster.endpoint()]);
        words.map(|word| word.replace("BACKUPS", &backups)).collect()
    }

    fn run(&self, line: &str) -> Ran {
        undb(&self.arguments(line).iter().map(String::as_str).collect::<Vec<_>>())
    }

    fn good(&self, line: &str) -> Ran {
        let ran = self.run(line);
        assert_eq!(ran.code, 0, "{line}: {ran}");
        ran
    }

    async fn create(&self, name: &str, is_tracked: bool) -> Table {
        let mut spec = json!({"replication": {"factor": 1}});
        if is_tracked {
            spec["changes"] = json!({});
        }
        let table = json!({"apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": name}, "spec": spec});
        must(apply(&self.options(), &table.to_string()).await);
        self.open(name).await
    }

    /// Waits for the live table of this name. Routers can still have a deleted one.
    async fn open(&self, name: &str) -> Table {
        let described = must(must(Admin::new(&self.options())).get("table", name, "").await).remove(0);
        let table_id = must(serde_json::from_str::<Value>(&described))["status"]["tableId"].as_u64();
        eventually("the live table", async || {
            let table = must(wait_for_table(&self.options(), name).await);
            let is_live = table_id == Some(table.id());
            if is_live { Ok(table) } else { Err(format!("table {} instead of {described}", table.id())) }
        })
        .await
    }

    fn follow(&self) -> Process {
        let mut follow = command();
        follow.args(self.arguments("backup follow BACKUPS --table t --interval 1"));
        let mut follower = Process::from_command("follower", follow, self.dir.path(), Ready::Started);
        must(follower.start());
        follower
    }

    async fn await_problem(&self, words: &str) {
        eventually(words, async || {
            let status = self.run("status");
            if status.code != 0 && status.says(words) { Ok(()) } else { Err(status.to_string()) }
        })
        .await
    }

    async fn await_health(&self) {
        eventually("a healthy cluster", async || {
            let status = self.run("status");
            if status.code == 0 { Ok(()) } else { Err(status.to_string()) }
        })
        .await
    }
}

async fn next_version(table: &Table) -> u64 {
    must(table.put("lock", "holder").await).version
}

fn is_ahead(version: u64) -> bool {
    stamp_time_ms(version) > Clock::real().now_ms() + SHARD_AHEAD_MS_MAX
}

#[tokio::test(flavor = "multi_thread")]
async fn a_jump_of_all_clocks_and_a_store_that_starts_ahead_expire_nothing_and_leave_nothing_ahead() {
    let mut world = World::start(0).await;
    let table = world.create("t", true).await;
    must(table.put_with("kept", "v", PutOptions::new().ttl(HOUR)).await);
    world.good("backup create BACKUPS --table t");
    let _follower = world.follow();

    must(world.machines.set_all_clocks(DAY_S));
    world.await_problem("24 h ahead of the cluster's time").await;
    assert!(!is_ahead(next_version(&table).await));
    assert!(must(table.get("kept").await).is_some());

    must(world.machines.set_all_clocks(0));
    must(world.machines.set_clock("store-1", DAY_S));
    world.cluster.processes().iter_mut().filter(|process| process.name == "store-1").for_each(Process::kill);
    must(world.cluster.wait_ready().await);
    world.await_problem("the clock of store 1 ").await;
    assert!(!is_ahead(next_version(&world.open("t").await).await));

    must(world.machines.set_clock("store-1", 0));
    must(table.put_with("short", "v", PutOptions::new().ttl(Duration::from_millis(50))).await);
    eventually("the expiry", async || must(table.get("short").await).map_or(Ok(()), |_| Err("live".into())))
        .await;
    let last = must(table.put("last", "v").await).version;
    assert!(!is_ahead(last));
    let restore = format!(
        "restore BACKUPS --at {} --table t --as restored --allow-inconsistent",
        stamp_time_ms(last) + 1
    );
    until("the restore", || world.run(&restore).code == 0);
    let found = must(world.open("restored").await.get_many(["kept", "lock", "last"]).await);
    assert!(found.iter().all(Option::is_some), "{found:?}");
    world.await_health().await;

    // A backup from a machine whose clock is ahead would otherwise be the latest for a day.
    must(world.machines.set_clock("backup", DAY_S));
    let mut backup = command();
    backup.args(world.arguments("backup create BACKUPS --table t --allow-inconsistent"));
    let output = must(backup.envs(must(world.machines.env("backup"))).output());
    assert!(output.status.success(), "{output:?}");
    let refused = world.run("restore BACKUPS latest --table t --as latest");
    assert!(refused.code == 2 && refused.says("dated in the future"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_that_a_corrected_clock_leaves_ahead_are_reported_and_versions_never_repeat() {
    let world = World::start(DAY_S).await;
    let table = world.create("t", true).await;
    let ahead = next_version(&table).await;
    assert!(is_ahead(ahead));
    world.good("backup create BACKUPS --table t");
    let follower = world.follow();

    must(world.machines.set_all_clocks(0));
    world.await_problem("run `undb clock accept`").await;
    assert!(world.good("clock accept --dry-run").says("would move back by 24 h"));
    world.good("clock accept");
    world.await_problem("has left shards of table t ahead of the time").await;
    let refused =
        world.run(&format!("restore BACKUPS --at {} --table t --as wrong", stamp_time_ms(ahead) + 1_000));
    assert!(refused.code != 0 && refused.says("cannot be restored"), "{refused}");
    drop(follower);
    // The runbook waits ten seconds, because the store learns the accepted time only with its next report.
    eventually("the store's accepted time", async || {
        let version = next_version(&world.create("probe", true).await).await;
        world.good("delete table probe --now");
        world.good("clock reset-versions probe");
        if is_ahead(version) { Err(format!("a new shard has the version {version}")) } else { Ok(()) }
    })
    .await;

    // A purge does not forget that the table was ahead.
    let ahead = next_version(&table).await;
    world.good("delete table t --now");
    let inherited = next_version(&world.create("t", false).await).await;
    assert!(inherited > ahead, "{inherited} follows {ahead}");

    // The way out, as in the runbook.
    assert_ne!(world.run("clock reset-versions t").code, 0);
    world.good("backup create BACKUPS --table t --allow-inconsistent");
    world.good("delete table t");
    world.good("clock reset-versions t");
    world.good("restore BACKUPS latest --table t --allow-inconsistent");
    let restored = world.open("t").await;
    assert!(must(restored.get("lock").await).is_some_and(|record| !is_ahead(record.version)));
    world.await_health().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn versions_grow_across_the_recreation_and_the_undeletion_of_a_table() {
    let world = World::start(0).await;
    let first = next_version(&world.create("t", false).await).await;
    world.good("delete table t");
    let second = next_version(&world.create("t", false).await).await;
    world.good("delete table t --now");
    until("the undeletion of the first table", || world.run("undelete table t").code == 0);
    let third = next_version(&world.open("t").await).await;
    assert!(first < second && second < third && third < 1 << 53, "{first}, {second}, {third}");
}
