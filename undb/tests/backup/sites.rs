//! Backups and point-in-time restores at a site that receives a table through a link, and of tables that come and go.

use crate::backup::times::Follower;
use crate::harness::{Dev, Poll, Result, Site, command, connect, eventually};
use serde_json::{Value, json};
use std::ops::Range;
use std::path::Path;
use std::time::Duration;
use undb_spec::job::{Order, Target, Work};

fn start(name: &'static str, dir: &Path) -> Result<(Dev, Site)> {
    let dev = Dev::start_at(&dir.join(name), ["127.0.0.1:0"; 3], &["--stores", "1"]);
    let site = Site::new(name, &dev.api, &dev.resp, dir)?;
    Ok((dev, site))
}

fn tracked() -> Value {
    json!({"replication": {"factor": 1}, "changes": {}})
}

/// Saves a site's changes in the location `SITE-backups`.
fn follow(site: &Site, dir: &Path) -> Follower {
    let line = format!("backup follow {}-backups --all --interval 1 --endpoint {}", site.name, site.api);
    Follower(command().args(line.split(' ')).current_dir(dir).spawn().expect("started"))
}

/// Writes records, and returns a time after that.
async fn write(site: &Site, table: &str, keys: Range<u32>, len: usize) -> u64 {
    let client = connect(&site.api).await;
    let table =
        eventually("a route", async || client.table(table).await.map_err(|error| error.to_string())).await;
    crate::backup::world::put(&table, keys, 0, len).await;
    moment().await
}

/// Returns a time that is clearly apart from earlier and later writes.
async fn moment() -> u64 {
    tokio::time::sleep(Duration::from_millis(200)).await;
    let now_ms = undb_runtime::Clock::real().now_ms();
    tokio::time::sleep(Duration::from_millis(200)).await;
    now_ms
}

/// Waits until a time after the present can be restored exactly, and returns it.
async fn restorable(site: &Site, table: &str) -> Result<u64> {
    let (now_ms, poll) = (moment().await, Poll::new("a restorable time").every(Duration::from_millis(500)));
    loop {
        let listed = site.good(&format!("backup list {}-backups --times --json", site.name)).await?;
        let spans = listed.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
        match spans.filter(|span| span["table"] == table).filter_map(|span| span["toMs"].as_u64()).max() {
            Some(to_ms) if to_ms > now_ms => return Ok(to_ms),
            _ => poll.pause(&listed).await?,
        }
    }
}

fn restore(site: &Site, table: &str, time_ms: u64) -> String {
    format!(
        "restore {}-backups --at {time_ms} --table {table} --as {table}-{time_ms} --allow-inconsistent",
        site.name
    )
}

async fn count_at(site: &Site, table: &str, time_ms: u64, flags: &str) -> Result<usize> {
    site.good(&format!("{} {flags}", restore(site, table, time_ms))).await?;
    Ok(site.records(&format!("{table}-{time_ms}")).await?.len())
}

/// In the gate, the tests of `undb_backup::changes::link` decide these times. `chaos` restores at every site.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn a_linked_copy_is_backed_up_only_if_complete_and_restored_only_to_times_that_it_covers() -> Result<()>
{
    let dir = tempfile::tempdir().expect("temp dir");
    let ((_east, east), (_west, west)) = (start("east", dir.path())?, start("west", dir.path())?);
    for table in ["standby", "active", "failed", "slow"] {
        east.table(table, tracked()).await?;
        write(&east, table, 0..100, if table == "slow" { 60_000 } else { 10 }).await;
    }
    for link in ["standby", "active --active", "failed"] {
        east.good(&format!("link add {link} --to {} --site east --to-site west", west.api)).await?;
    }
    let _followers = [&east, &west].map(|site| follow(site, dir.path()));
    tokio::try_join!(
        Box::pin(lagging(&east, &west, "standby")),
        Box::pin(lagging(&east, &west, "active")),
        Box::pin(failover_and_repair(&east, &west)),
    )?;

    // The command waits for the copy, and is killed when the copy has begun.
    let add = format!("link add slow --to {} --rate 64Ki", west.api);
    tokio::select! {
        ran = east.run(&add) => panic!("the copy ended too early: {}", ran?),
        copying = west.await_phase("slow", "Copying") => copying?,
    }
    west.refuses("backup create copying --table slow", "in the phase Copying").await?;
    assert_eq!(
        west.refuses("backup create copying --all", "table slow is NOT in the backup").await?.code,
        10
    );
    assert!(west.good("backup list copying").await?.contains("WATERMARK"));
    Ok(())
}

async fn lagging(east: &Site, west: &Site, table: &str) -> Result<()> {
    assert_eq!(
        west.refuses(&format!("backup create west-backups --table {table}"), "watermark").await?.code,
        10
    );
    let before = restorable(west, table).await?;
    west.pause(table).await?;
    let behind = write(east, table, 100..200, 10).await;
    west.good(&format!("link resume {table}")).await?;
    west.catch_up(table).await?;
    let after = restorable(west, table).await?;
    west.refuses(&restore(west, table, behind), "--as-received").await?;
    let counts = tokio::try_join!(
        count_at(west, table, before, ""),
        count_at(west, table, behind, "--as-received"),
        count_at(west, table, after, ""),
    )?;
    assert_eq!(counts, (100, 100, 200), "{table}");

    // The Job of a Restore on Kubernetes makes the same distinction.
    let job = |as_received: bool| {
        let target = Target {
            name: Some(format!("{table}-job")),
            time_ms: Some(behind),
            as_received,
            allow_inconsistent: true,
            ..Target::default()
        };
        let order = Order {
            place: "west-backups".into(),
            id: String::new(),
            tables: vec![table.into()],
            work: Work::Fill(target),
        };
        format!("backup job --report {table}-report {}", json!(order))
    };
    west.refuses(&job(false), "may not have arrived").await?;
    west.good(&job(true)).await?;
    assert_eq!(west.records(&format!("{table}-job")).await?.len(), 100);
    Ok(())
}

async fn failover_and_repair(east: &Site, west: &Site) -> Result<()> {
    east.good("backup create east-backups --table failed").await?;
    west.good("backup create west-backups --table failed --allow-inconsistent").await?;
    west.pause("failed").await?;
    let lost = write(east, "failed", 100..110, 10).await;
    restorable(east, "failed").await?;
    west.good("link failover failed --yes").await?;
    west.good("link resume failed").await?;
    east.await_phase("failed", "NeedsRepair").await?;
    let diverged = write(west, "failed", 200..220, 10).await;
    east.refuses("backup create east-backups --table failed", "in the phase NeedsRepair").await?;
    east.repair("failed", west).await?;
    let (repaired, promoted) = tokio::try_join!(restorable(east, "failed"), restorable(west, "failed"))?;
    west.refuses(&restore(west, "failed", lost), "cannot be restored").await?;
    east.refuses(&format!("{} --as-received", restore(east, "failed", diverged)), "cannot be restored")
        .await?;
    let counts = tokio::try_join!(
        count_at(east, "failed", lost, ""),
        count_at(east, "failed", repaired, ""),
        count_at(west, "failed", promoted, ""),
    )?;
    assert_eq!(counts, (110, 120, 120));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_of_all_tables_names_new_and_recreated_tables_and_skips_deleted_ones() -> Result<()> {
    let dir = tempfile::tempdir().expect("temp dir");
    let ((_old, old), (_new, new)) = (start("old", dir.path())?, start("new", dir.path())?);
    for table in ["default", "dropped", "recreated"] {
        old.table(table, tracked()).await?;
        write(&old, table, 0..10, 10).await;
        old.good(&format!("kv watch --table {table} --no-follow")).await?;
    }
    let _follower = follow(&old, dir.path());
    old.good("backup create old-backups --all").await?;
    let before = restorable(&old, "recreated").await?;
    old.good("delete table dropped").await?;
    old.good("delete table recreated").await?;
    old.table("recreated", tracked()).await?;
    old.table("orders", tracked()).await?;
    old.table("untracked", json!({"replication": {"factor": 1}})).await?;
    restorable(&old, "default").await?;
    let after = restorable(&old, "default").await?;
    old.table("later", tracked()).await?;

    let ran = new
        .refuses(
            &format!("restore old-backups --at {after} --allow-inconsistent"),
            "table dropped had been deleted",
        )
        .await?;
    for table in ["orders", "recreated", "untracked"] {
        assert!(ran.code == 10 && ran.says(&format!("table {table} is NOT restored")), "{ran}");
    }
    assert!(!ran.says("table later") && new.objects("tables", "").await?.len() == 1, "{ran}");
    assert_eq!(new.records("default").await?.len(), 10);
    old.refuses(&restore(&old, "recreated", after), "the latest time").await?;
    assert_eq!(count_at(&old, "recreated", before, "").await?, 10);
    let ran = new.run("restore old-backups latest --table default --as stale").await?;
    assert!(ran.code == 0 && ran.says("were saved after this backup"), "{ran}");

    old.good("backup create old-backups --all").await?;
    let restored = new.good("restore old-backups latest --table dropped").await?;
    assert!(!restored.contains("NOT restored"), "{restored}");
    assert_eq!(new.records("dropped").await?.len(), 10);

    old.good("backup create old-backups --table later").await?;
    let ran = new.refuses("restore old-backups latest", "table orders is NOT restored").await?;
    assert!(ran.code == 10 && ran.says("table later is restored") && !ran.says("table dropped"), "{ran}");
    new.refuses("restore old-backups latest --table never", "no finished backup with never").await.map(drop)
}
