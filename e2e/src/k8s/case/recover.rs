//! All volumes of metadata are deleted under load, twice: without a cold backup, and with one in a real PostgreSQL. Each
//! time nothing happens until the command is given that the ControlPlane names, and then all comes back.
//!
//! The second loss finds the approval of the first still there, and its operator is killed as it is approved.

use super::{Runs, found, judge, runs, runs_of, start_load};
use crate::case::{Failure, Run};
use crate::harness::{HarnessError, PASSWORD, Postgres, Result};
use crate::k8s::machine::Machines;
use crate::k8s::objects::{CONTROL_PLANE, STORES};
use crate::k8s::{LoadPod, Stage, state};
use serde_json::{Value, json};
use std::time::Duration;

const CASE: &str = "k8s-recover";
const RATE: u32 = 40;
const WAIT: Duration = Duration::from_secs(300);
/// Several passes of the operator, and several rounds of the members.
const LEFT_ALONE: Duration = Duration::from_secs(10);
const SECRET: &str = "e2e-database";
/// Its split keys are known to no store.
const RANGES: &str = "ranges";
const CLIENT: &str =
    "--endpoint undb-access:7380 --ca-file /etc/undb/tls/ca.crt --token-file /etc/undb/token";

/// Runs the case.
pub async fn run(run: Run) -> Result<String, Failure> {
    super::played(CASE, run, play).await
}

async fn play(stage: &Stage, run: Run) -> Result<String, Failure> {
    let mut ranges = crate::k8s::objects::table(RANGES, STORES, 1);
    ranges["spec"]["partitioning"] = json!({"type": "range", "splitKeys": ["m"]});
    ranges["spec"]["quota"] = json!({"bytes": "1Gi"});
    stage.kube.apply(&ranges).await?;
    stage.object_settled("table", RANGES, WAIT).await?;
    undb(stage, &format!("kv put --table {RANGES} greeting hello")).await?;
    let (load, _) = start_load(stage, RATE, run.seed).await?;
    let before = (runs(stage, STORES).await?, table_ids(stage).await?);

    let command =
        load.during(stage, "all volumes lost, no SQL", lose(stage, "There is no cold backup")).await?;
    load.during(stage, "access, routers start anew", restart_around(stage)).await?;
    load.during(stage, "approved, back from stores", recover(stage, &command, &before)).await?;
    let second = match stage.machines {
        Some(machines) => with_postgres(stage, &load, machines, &before).await?,
        None => "skipped: Pods of this cluster reach no database of this machine".into(),
    };
    stage.kube.kubectl(&["delete", "table", RANGES]).await?;
    let figure = judge(stage, &load, false, 1).await?;
    let first = stage.steps.seconds("approved, back from stores");
    Ok(format!("all ready {first:.0} s after the approval without SQL; with PostgreSQL {second}; {figure}"))
}

type Before = (Runs, Vec<(String, Value)>);

/// Whatever happens, the next case finds no cold backup.
async fn with_postgres(
    stage: &Stage,
    load: &LoadPod,
    machines: Machines,
    before: &Before,
) -> Result<String, Failure> {
    let nodes = stage.nodes().await?;
    let host = machines.host(&super::first(nodes.clone())?).await?;
    let postgres = Postgres::start_at(&host).map_err(HarnessError::Other)?;
    let postgres = postgres
        .ok_or_else(|| Failure::Missing("PostgreSQL is missing: apt-get install postgresql".into()))?;
    machines.lead_to_host(&nodes, &host, "-I").await?;
    let played = async {
        load.during(stage, "a cold backup is set", set_cold_backup(stage, &postgres)).await?;
        load.during(stage, "its database is down", database_down(stage, &postgres)).await?;
        let command =
            load.during(stage, "all volumes lost, with SQL", lose(stage, "The cold backup in")).await?;
        let killed = async {
            kubectl(stage, &command).await?;
            let operators = "app.kubernetes.io/name=undb-operator";
            stage.kube.kubectl(&["delete", "pods", "-l", operators, "--grace-period=0", "--force"]).await?;
            recover(stage, &command, before).await?;
            Ok::<_, Failure>(condition_is(stage, "ColdBackupCurrent", "Written").await?)
        };
        load.during(stage, "approved, operator killed, back", killed).await
    };
    let played = played.await;
    let without = json!({"spec": {"metadata": {"coldBackup": null}}});
    stage.kube.patch("controlplane", CONTROL_PLANE, &without).await?;
    machines.lead_to_host(&nodes, &host, "-D").await?;
    played?;
    Ok(format!("{:.0} s", stage.steps.seconds("approved, operator killed, back")))
}

async fn set_cold_backup(stage: &Stage, postgres: &Postgres) -> Result<()> {
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": SECRET},
        "stringData": {"url": postgres.url() + "?sslmode=disable", "password": PASSWORD}});
    stage.kube.apply(&secret).await?;
    let with = json!({"spec": {"metadata": {"coldBackup": {"secretName": SECRET}}}});
    stage.kube.patch("controlplane", CONTROL_PLANE, &with).await?;
    stage.object_settled("controlplane", CONTROL_PLANE, WAIT).await?;
    condition_is(stage, "ColdBackupCurrent", "Written").await.map(drop)
}

async fn database_down(stage: &Stage, postgres: &Postgres) -> Result<()> {
    postgres.stop().map_err(HarnessError::Other)?;
    stage.kube.patch("table", RANGES, &json!({"spec": {"quota": {"bytes": "2Gi"}}})).await?;
    stage.object_settled("table", RANGES, WAIT).await?;
    stage.steps.say(condition_is(stage, "ColdBackupCurrent", "Behind").await?);
    stage.object_settled("controlplane", CONTROL_PLANE, WAIT).await?;
    postgres.resume().map_err(HarnessError::Other)?;
    condition_is(stage, "ColdBackupCurrent", "Written").await.map(drop)
}

/// The command that the ControlPlane names. `source`: what its report must say.
async fn lose(stage: &Stage, source: &str) -> Result<String, Failure> {
    let members = "undb.io/component=meta";
    stage.kube.kubectl(&["delete", "pvc", "-l", members, "--wait=false"]).await?;
    stage.kube.kubectl(&["delete", "pods", "-l", members, "--grace-period=1"]).await?;
    condition_is(stage, "MetadataLost", "AwaitsApproval").await?;
    // The id of the report may change when it arrives.
    let has_mirror =
        |status: &Value| status["recovery"]["report"].to_string().contains("The mirror of").then_some(());
    status_has(stage, "the report has the mirror of cluster control", has_mirror).await?;
    tokio::time::sleep(LEFT_ALONE).await;
    let message = condition_is(stage, "MetadataLost", "AwaitsApproval").await?;
    let object = stage.kube.get(&["controlplane", CONTROL_PLANE]).await?;
    let report = &object["status"]["recovery"]["report"];
    report.as_array().into_iter().flatten().flat_map(Value::as_str).for_each(|line| stage.steps.say(line));
    stage.steps.say(&message);
    if stage.pods_of("meta").await?.iter().any(state::is_pod_ready) {
        return Err(found("a member of metadata serves, and nobody has said so"));
    }
    if !report.to_string().contains(source) || message.contains("Warning:") {
        return Err(found(format!("the report should say `{source}`, and have no doubt")));
    }
    Ok(command_in(&message)?)
}

/// While metadata is away: new Pods of access serve a new client, and routers that were killed have their routes.
async fn restart_around(stage: &Stage) -> Result<(), Failure> {
    stage.kube.kubectl(&["delete", "pods", "-l", "undb.io/component=access"]).await?;
    all_ready(stage, "access", &Runs::new()).await?;
    greeting_is_there(stage).await?;
    let Some(machines) = stage.machines else { return Ok(()) };
    let routers = runs_of(&stage.pods_of("routing").await?);
    for pod in routers.keys() {
        machines.freeze(&stage.kube, pod).await?.kill().await?;
    }
    Ok(all_ready(stage, "routing", &routers).await?)
}

/// In other runs than those of `before`.
async fn all_ready(stage: &Stage, component: &str, before: &Runs) -> Result<()> {
    let ask = || async {
        let pods = stage.pods_of(component).await?;
        let is_new = runs_of(&pods).iter().all(|(name, run)| before.get(name) != Some(run));
        let is_ready = is_new && !pods.is_empty() && pods.iter().all(state::is_pod_ready);
        Ok(if is_ready { Ok(()) } else { Err(pods.iter().map(state::shown).collect::<String>()) })
    };
    stage.kube.until(&format!("{component} is ready without metadata"), WAIT, ask).await
}

async fn recover(stage: &Stage, command: &str, before: &Before) -> Result<(), Failure> {
    kubectl(stage, command).await?;
    condition_is(stage, "MetadataLost", "MetadataServes").await?;
    stage.settled(WAIT).await?;
    // A change of its spec, so that what a Table says is from after the loss.
    for (table, _) in before.1.iter().filter(|(table, _)| [RANGES, "load"].contains(&table.as_str())) {
        for policy in ["Retain", "Delete"] {
            stage.kube.patch("table", table, &json!({"spec": {"deletionPolicy": policy}})).await?;
            stage.object_settled("table", table, WAIT).await?;
        }
    }
    greeting_is_there(stage).await?;
    let now = (runs(stage, STORES).await?, table_ids(stage).await?);
    if now != *before {
        return Err(found(format!("stores were restarted, or tables made anew: {before:?}, then {now:?}")));
    }
    mode_is(stage, "frozen").await?;
    let message = condition_is(stage, "MetadataLost", "MetadataServes").await?;
    kubectl(stage, &command_in(&message)?).await?;
    Ok(mode_is(stage, "lively").await?)
}

async fn greeting_is_there(stage: &Stage) -> Result<()> {
    let ask = || async {
        let value = undb(stage, &format!("kv get --table {RANGES} greeting")).await?;
        Ok(if value.trim() == "hello" { Ok(()) } else { Err(value) })
    };
    stage.kube.until("a new client reads", WAIT, ask).await
}

async fn undb(stage: &Stage, args: &str) -> Result<String> {
    kubectl(stage, &format!("exec deploy/undb-access -- /undb {args} {CLIENT}")).await
}

async fn kubectl(stage: &Stage, args: &str) -> Result<String> {
    stage.kube.kubectl(&args.split(' ').collect::<Vec<_>>()).await
}

/// What follows the last `kubectl`, as a person would copy it.
fn command_in(message: &str) -> Result<String> {
    let command = message.rsplit_once(": kubectl ").map(|(_, command)| command.to_owned());
    command.ok_or_else(|| HarnessError::Other(format!("it names no command: {message}")))
}

async fn table_ids(stage: &Stage) -> Result<Vec<(String, Value)>> {
    let tables = stage.kube.list(&["tables"]).await?;
    Ok(tables.iter().map(|table| (state::name(table), table["status"]["tableId"].clone())).collect())
}

/// Its message, once it has this reason.
async fn condition_is(stage: &Stage, type_: &str, reason: &str) -> Result<String> {
    let message = |status: &Value| {
        let mut all = status["conditions"].as_array()?.iter();
        all.find(|c| c["type"] == type_ && c["reason"] == reason)?["message"].as_str().map(String::from)
    };
    status_has(stage, &format!("{type_} is {reason}"), message).await
}

async fn mode_is(stage: &Stage, mode: &str) -> Result<()> {
    status_has(stage, &format!("the mode is {mode}"), |status| (status["mode"] == mode).then_some(())).await
}

async fn status_has<T>(stage: &Stage, what: &str, look: impl Fn(&Value) -> Option<T>) -> Result<T> {
    let ask = || async {
        let object = stage.kube.get(&["controlplane", CONTROL_PLANE]).await?;
        let seen = look(&object["status"]);
        if seen.is_none() {
            // One that is at rest is looked at twice a minute, and at once when it changes.
            let poke = format!("e2e/asked={}", crate::load::report::wall_ms() / 5000);
            stage.kube.kubectl(&["annotate", "--overwrite", "controlplane", CONTROL_PLANE, &poke]).await?;
        }
        Ok(seen.ok_or_else(|| state::shown(&object)))
    };
    stage.kube.until(what, WAIT, ask).await
}
