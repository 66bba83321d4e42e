//! A rolling update must wait beside a store that is cut off from its peers, and its status must say why.

use super::{found, played};
use crate::case::{Failure, Run};
use crate::harness::Result;
use crate::k8s::images::{NEXT, TAG};
use crate::k8s::{Stage, objects, state};
use serde_json::{Value, json};
use std::time::Duration;

const CASE: &str = "k8s-cut-off";
/// The name of the StoreCluster, and of its table.
const NAME: &str = "cut-off";
const LABEL: &str = "undb-e2e-cut-off";
const WAIT: Duration = Duration::from_secs(300);
/// The update is watched for this long, so that a gate that only waits for a timeout fails the case.
const BLOCKED_FOR: Duration = Duration::from_secs(30);

/// Runs the case.
pub async fn run(run: Run) -> Result<String, Failure> {
    played(CASE, run, play).await
}

fn address(pod: &Value) -> String {
    pod["status"]["podIP"].as_str().unwrap_or_default().to_owned()
}

async fn play(stage: &Stage, _: Run) -> Result<String, Failure> {
    let machines = stage.machines.ok_or_else(|| Failure::Missing("the case needs a kind cluster".into()))?;
    for node in stage.nodes().await? {
        stage.kube.kubectl(&["label", "node", &node, &format!("{LABEL}=yes"), "--overwrite"]).await?;
    }
    stage.kube.apply(&objects::store_cluster(NAME, 3, LABEL, &stage.image(TAG))).await?;
    stage.object_settled("storecluster", NAME, WAIT).await?;
    stage.table(NAME, NAME, 3).await?;

    let pods = stage.store_pods(NAME).await?;
    let (victim, peers) = pods.split_first().ok_or_else(|| found("the StoreCluster has no Pods"))?;
    let node = state::node(victim);
    let all = stage.kube.list(&["pods"]).await?;
    let neighbours =
        all.iter().filter(|pod| state::node(pod) == node && state::uid(pod) != state::uid(victim));
    let spared: Vec<String> = neighbours.map(address).filter(|address| !address.is_empty()).collect();
    let addresses: Vec<String> = peers.iter().map(address).collect();
    machines.separate(&node, &addresses, &spared, "-I").await?;
    let waited = stage.steps.step("the update waits", update_waits(stage, peers)).await;
    machines.separate(&node, &addresses, &spared, "-D").await?;
    let reason = waited?;

    stage.steps.step("the update ends", stage.object_settled("storecluster", NAME, WAIT)).await?;
    if stage.store_pods(NAME).await?.iter().any(|pod| state::image(pod) != stage.image(NEXT)) {
        return Err(found("the update has ended, but a store has the old image"));
    }
    for kind in ["table", "storecluster"] {
        stage.kube.kubectl(&["delete", kind, NAME, "--timeout=100s"]).await?;
    }
    stage.kube.kubectl(&["label", "nodes", "--all", &format!("{LABEL}-")]).await?;
    Ok(format!("the update waited with \"{reason}\", and ended after the repair"))
}

/// Changes the image, and returns the reason for which the update waits.
async fn update_waits(stage: &Stage, peers: &[Value]) -> Result<String, Failure> {
    let is_refused = || async {
        let text = stage.kube.evict(&state::name(&peers[0]), true).await?.text();
        Ok(if text.contains("cannot reach") { Ok(()) } else { Err(text) })
    };
    stage.kube.until("the gate to see the broken links", WAIT, is_refused).await?;
    stage.kube.patch("storecluster", NAME, &json!({"spec": {"image": stage.image(NEXT)}})).await?;
    let reason = || async {
        let stores = stage.kube.get(&["storecluster", NAME]).await?;
        let reason = state::blocked(&stores).into_iter().find(|reason| reason.contains("LinkBroken"));
        Ok(reason.ok_or_else(|| state::shown(&stores)))
    };
    stage.kube.until("the status to name the broken links", WAIT, reason).await?;
    tokio::time::sleep(BLOCKED_FOR).await;
    let uids: Vec<String> = stage.store_pods(NAME).await?.iter().map(state::uid).collect();
    if let Some(peer) = peers.iter().find(|peer| !uids.contains(&state::uid(peer))) {
        return Err(found(format!("{} was restarted beside a store that is cut off", state::name(peer))));
    }
    Ok(stage.kube.until("the status to keep naming the broken links", WAIT, reason).await?)
}
