//! A database of the latest release is upgraded, resized, given new tokens and adopted again. No request may fail.

mod probe;
mod tokens;

use super::{Runs, found, judge, runs_of, start_load};
use crate::case::{Failure, Run};
use crate::harness::Result;
use crate::k8s::images::{RELEASED, TAG};
use crate::k8s::objects::{CONTROL_PLANE, ROUTER, STORES};
use crate::k8s::stage::SETTLE_WAIT;
use crate::k8s::{Stage, state};
use probe::{Probe, secret_entry};
use serde_json::{Value, json};
use std::time::Duration;

const RATE: u32 = 50;
const COMPONENTS: &str = "undb.io/component in (meta, control, access, store, routing, proxy)";
/// Every Pod of the database restarts within this time.
const UPGRADE_WAIT: Duration = Duration::from_secs(1800);

/// Runs the case on an installation of its own, and removes it afterwards.
pub async fn run(run: Run) -> Result<String, Failure> {
    let stage = Stage::bare("k8s-upgrade").await?;
    let result = play(&stage, run).await;
    stage.finish(result).await
}

async fn play(stage: &Stage, run: Run) -> Result<String, Failure> {
    stage.steps.step("image of the release", stage.images.bring_release()).await?;
    stage.clear().await?;
    // The admission policy would refuse to delete resources that have tables.
    stage
        .install(&[
            "--set-string",
            &format!("image.tag={RELEASED}"),
            "--set",
            "admissionPolicy.enabled=false",
        ])
        .await?;
    stage.steps.step("installed", stage.settled(SETTLE_WAIT)).await?;
    let (old, new) = (stage.image(RELEASED), stage.image(TAG));

    let (load, _) = start_load(stage, RATE, run.seed).await?;
    load.during(stage, "upgrade", change(stage, "databaseImage", &new, "AwaitingFinalization")).await?;
    // The old stores start only if the cluster level was held.
    load.during(stage, "rollback", change(stage, "databaseImage", &old, "Complete")).await?;
    load.during(stage, "second upgrade", change(stage, "databaseImage", &new, "AwaitingFinalization"))
        .await?;
    load.during(stage, "finalization", change(stage, "finalizedImage", &new, "Complete")).await?;
    let rollback = set(stage, json!({"databaseImage": old})).await;
    if !rollback.as_ref().is_err_and(|error| error.to_string().contains("was finalized")) {
        return Err(found(format!("a rollback after the finalization was not refused: {rollback:?}")));
    }
    for count in [5, 3] {
        load.during(stage, &format!("{count} metadata members"), resize(stage, count)).await?;
    }

    let before = pod_runs(stage).await?;
    load.during(stage, "adoption", orphan_and_adopt(stage)).await?;
    let rotation = load.during(stage, "new tokens", Box::pin(tokens::introduce(stage))).await?;
    let first = judge(stage, &load, false, 1).await?;

    // A load reads its token once, so another one takes over while both tokens are valid.
    drop(load);
    let (load, _) = start_load(stage, RATE, run.seed + 1).await?;
    load.during(stage, "old tokens retired", Box::pin(rotation.retire(stage))).await?;
    stage.settled(SETTLE_WAIT).await?;
    let second = judge(stage, &load, false, 1).await?;
    let after = pod_runs(stage).await?;
    if after != before {
        return Err(found(format!(
            "the adoption or the rotation restarted a Pod: {before:?} became {after:?}"
        )));
    }
    stage.clear().await?;
    Ok(format!("{first}; with the new token: {second}"))
}

async fn set(stage: &Stage, spec: Value) -> Result<()> {
    stage.kube.patch("controlplane", CONTROL_PLANE, &json!({"spec": spec})).await
}

async fn pods(stage: &Stage) -> Result<Vec<Value>> {
    let mut pods = stage.kube.list(&["pods", "-l", COMPONENTS]).await?;
    pods.retain(|pod| pod["metadata"]["deletionTimestamp"].is_null());
    Ok(pods)
}

async fn pod_runs(stage: &Stage) -> Result<Runs> {
    Ok(runs_of(&pods(stage).await?))
}

/// Sets one field to an image, waits for a phase, and checks that every Pod then has that image.
async fn change(stage: &Stage, field: &str, image: &str, phase: &str) -> Result<(), Failure> {
    set(stage, json!({field: image})).await?;
    let has_phase = || async {
        let parent = stage.kube.get(&["controlplane", CONTROL_PLANE]).await?;
        let upgrade = &parent["status"]["upgrade"];
        Ok(if upgrade["image"] == image && upgrade["phase"] == phase {
            Ok(())
        } else {
            Err(upgrade.to_string())
        })
    };
    stage.kube.until(&format!("the phase is {phase}"), UPGRADE_WAIT, has_phase).await?;
    if let Some(pod) = pods(stage).await?.iter().find(|pod| state::image(pod) != image) {
        return Err(found(format!(
            "in phase {phase}, {} still runs {}",
            state::name(pod),
            state::image(pod)
        )));
    }
    Ok(stage.settled(SETTLE_WAIT).await?)
}

async fn resize(stage: &Stage, count: usize) -> Result<()> {
    set(stage, json!({"metadata": {"replicas": count}})).await?;
    let is_resized = || async {
        let parent = stage.kube.get(&["controlplane", CONTROL_PLANE]).await?;
        let claims = stage.kube.list(&["pvc", "-l", "undb.io/component=meta"]).await?.len();
        let is_done =
            parent["status"]["readyMembers"] == count && claims == count && state::is_settled(&parent);
        Ok(if is_done { Ok(()) } else { Err(format!("{claims} claims; {}", state::shown(&parent))) })
    };
    stage.kube.until(&format!("metadata has {count} members"), UPGRADE_WAIT, is_resized).await?;
    // A member that was added but never promoted is ready too, so the group itself is asked.
    let (probe, token) = (Probe::new(stage).await?, secret_entry(stage, "admin", "token").await?);
    let pod = stage.kube.get(&["pod", &format!("{CONTROL_PLANE}-meta-0")]).await?;
    let all_vote = || async {
        let members = probe.members(&pod, &token).await?;
        let is_done = members.len() == count && members.iter().all(|member| member.voter);
        Ok(if is_done { Ok(()) } else { Err(format!("the members are {members:?}")) })
    };
    stage.kube.until(&format!("metadata has {count} voters"), Duration::from_secs(60), all_vote).await?;
    // The routers restart for their new list of members.
    stage
        .kube
        .kubectl(&["rollout", "status", &format!("deployment/{ROUTER}-routing"), "--timeout=110s"])
        .await?;
    stage.settled(SETTLE_WAIT).await
}

/// Deletes each resource without its objects, applies it again, and waits until it owns them again.
async fn orphan_and_adopt(stage: &Stage) -> Result<()> {
    for (kind, name, child) in [
        ("router", ROUTER, format!("deployment/{ROUTER}-proxy")),
        ("storecluster", STORES, format!("stores.undb.io/{STORES}-0")),
        ("controlplane", CONTROL_PLANE, format!("statefulset/{CONTROL_PLANE}-meta")),
    ] {
        let old = stage.kube.get(&[kind, name]).await?;
        stage.kube.kubectl(&["delete", kind, name, "--cascade=orphan"]).await?;
        let again = json!({"apiVersion": old["apiVersion"], "kind": old["kind"], "metadata": {"name": name}, "spec": old["spec"]});
        stage.kube.apply(&again).await?;
        let uid = state::uid(&stage.kube.get(&[kind, name]).await?);
        let is_adopted = || async {
            let owners = stage.kube.get(&[&child]).await?["metadata"]["ownerReferences"].clone();
            Ok(if owners[0]["uid"] == uid { Ok(()) } else { Err(format!("its owners are {owners}")) })
        };
        stage.kube.until(&format!("{child} is adopted"), SETTLE_WAIT, is_adopted).await?;
        stage.settled(SETTLE_WAIT).await?;
    }
    Ok(())
}
