//! A BackupSchedule with `continuous`, and a Restore to a time between two writes.

use super::backup::{apply, ended};
use super::{first, found};
use crate::case::{Failure, Run};
use crate::harness::Result;
use crate::k8s::objects::STORES;
use crate::k8s::{Client, Stage, state};
use serde_json::{Value, json};
use std::time::Duration;

const TABLE: &str = "followed";
const RESTORED: &str = "followed-before";
const NAME: &str = "continuous";
const WAIT: Duration = Duration::from_secs(180);

/// Runs the case.
pub async fn run(run: Run) -> Result<String, Failure> {
    super::played("k8s-restore-at", run, async |stage, _| play(stage).await).await
}

async fn play(stage: &Stage) -> Result<String, Failure> {
    clear(stage).await?;
    let client = Client::start(stage, &first(stage.nodes().await?)?).await?;
    stage.steps.step("a continuous schedule", schedule(stage)).await?;
    let kv = async |words: &[&str]| client.exec(stage, &[&["/undb", "kv"], words].concat()).await;
    kv(&["put", "k", "wanted", "--table", TABLE]).await?;
    let time =
        (chrono::Utc::now() + Duration::from_secs(1)).to_rfc3339_opts(chrono::SecondsFormat::Secs, true);
    tokio::time::sleep(Duration::from_secs(2)).await;
    kv(&["put", "k", "too late", "--table", TABLE]).await?;
    stage.steps.step("both writes are saved", saved(stage)).await?;
    apply(stage, "Restore", NAME, json!({"from": {"schedule": NAME, "time": time}, "newName": RESTORED}))
        .await?;
    stage.steps.step("a Restore to a time", ended(stage, "restore", NAME, "Completed")).await?;
    let value = kv(&["get", "k", "--table", RESTORED]).await?;
    if value.trim() != "wanted" {
        return Err(found(format!("the table as of {time} has the value {value:?}")));
    }
    clear(stage).await?;
    Ok("a Restore has the write before its time, which no backup had, and not the write after it".into())
}

async fn schedule(stage: &Stage) -> Result<()> {
    apply(stage, "Table", TABLE, json!({"storeCluster": STORES, "changes": {}, "deletionPolicy": "Delete"}))
        .await?;
    stage.object_settled("table", TABLE, WAIT).await?;
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    stage.kube.apply(&json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": NAME}, "spec": spec})).await?;
    let backup = json!({"tables": [TABLE], "to": {"claimName": NAME}});
    apply(
        stage,
        "BackupSchedule",
        NAME,
        json!({"schedule": "0 0 1 1 *", "keep": {"last": 1}, "continuous": true, "backup": backup}),
    )
    .await?;
    let is_running = || async {
        let schedule = stage.kube.get(&["backupschedule", NAME]).await?;
        let holds = state::condition(&schedule, "Continuous") == Some("True")
            && schedule["status"]["lastSuccessful"].is_string();
        Ok(if holds { Ok(()) } else { Err(state::shown(&schedule)) })
    };
    stage.kube.until("a first Backup, and a follower", WAIT, is_running).await
}

/// Waits until the follower has saved every change up to now.
async fn saved(stage: &Stage) -> Result<()> {
    let now_ms = crate::load::report::wall_ms();
    let place = format!("/backups/{}/{NAME}", stage.kube.namespace);
    let command = format!("exec deploy/{NAME}-changes -- /undb backup list {place} --times --json");
    let args: Vec<&str> = command.split(' ').collect();
    let is_saved = || async {
        let output = stage.kube.kubectl(&args).await?;
        let end_ms = |line: &str| serde_json::from_str::<Value>(line).ok()?["toMs"].as_u64();
        let is_saved = output.lines().filter_map(end_ms).any(|end_ms| end_ms > now_ms);
        Ok(if is_saved { Ok(()) } else { Err(format!("the restorable times are {output:?}")) })
    };
    stage.kube.until("the follower has saved the latest changes", WAIT, is_saved).await
}

async fn clear(stage: &Stage) -> Result<()> {
    stage.kube.kubectl(&["delete", "backupschedules,restores,backups", "--all"]).await?;
    stage.kube.kubectl(&["delete", "table", TABLE, RESTORED, "--ignore-not-found", "--timeout=100s"]).await?;
    stage.kube.kubectl(&["delete", "pvc", NAME, "--ignore-not-found", "--timeout=100s"]).await.map(drop)
}
