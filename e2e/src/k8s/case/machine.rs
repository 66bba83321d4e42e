//! Machines that die, come back with their disk or without, are cut off, stand still, and stay away; a Pod
//! that is deleted directly.

use super::{found, judge, start_load};
use crate::case::{Failure, Run};
use crate::harness::{HarnessError, Result};
use crate::k8s::objects::STORES;
use crate::k8s::{LoadPod, Machines, Stage, state};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

const CASE: &str = "k8s-machine";
const NODES_MIN: usize = 4;
const RATE: u32 = 60;
/// Longer than a store may be silent before its leaders are elsewhere.
const AWAY: Duration = Duration::from_secs(20);
const WAIT: Duration = Duration::from_secs(600);
/// The least that a StoreCluster takes.
const REPLACE_AFTER_SECONDS: u32 = 60;
/// In which nothing may fail, after each fault.
const QUIET: Duration = Duration::from_secs(5);

/// What happens to a machine with a store on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Dies,
    LosesTheDisk,
    IsCutOff,
    StandsStill,
    StaysAway,
}

impl Fault {
    const ALL: [Fault; 5] =
        [Fault::Dies, Fault::LosesTheDisk, Fault::IsCutOff, Fault::StandsStill, Fault::StaysAway];

    fn name(self) -> &'static str {
        match self {
            Fault::Dies => "a machine dies and comes back",
            Fault::LosesTheDisk => "a machine comes back without the store's disk",
            Fault::IsCutOff => "a machine is cut off",
            Fault::StandsStill => "a machine stands still",
            Fault::StaysAway => "a machine dies for good",
        }
    }
}

/// Runs the case.
pub async fn run(run: Run) -> Result<String, Failure> {
    super::played(CASE, run, play).await
}

async fn play(stage: &Stage, run: Run) -> Result<String, Failure> {
    if stage.nodes().await?.len() < NODES_MIN {
        return Err(Failure::Missing(format!(
            "the case needs {NODES_MIN} nodes: unset KUBECONFIG for a kind cluster"
        )));
    }
    let (load, node) = start_load(stage, RATE, run.seed).await?;
    load.during(stage, "a Pod is deleted directly", deleted(stage, &load)).await?;
    quiet(stage, &load, "quiet after the Pod").await?;
    let mut did = vec!["a Pod deleted"];
    match stage.machines {
        Some(machines) => {
            for fault in Fault::ALL {
                let name = fault.name();
                load.during(stage, name, hurt(stage, machines, &load, &node, fault)).await?;
                felt(stage, &load, name).await?;
                did.push(name);
            }
        }
        None => did.push("machines skipped: they are not kind's"),
    }
    // Requests may fail while leaders are gone; what was acknowledged may not be lost.
    let figure = judge(stage, &load, true, 1).await?;
    Ok(format!("{}; {figure}", did.join(", ")))
}

/// A fault that no store felt proves nothing; and when it is over, nothing fails any more.
async fn felt(stage: &Stage, load: &LoadPod, name: &str) -> Result<(), Failure> {
    if load.met(name).unavailable == 0 {
        return Err(found(format!("{name}: no replica was ever unavailable; nothing has happened")));
    }
    quiet(stage, load, &format!("quiet: {name}")).await
}

async fn quiet(stage: &Stage, load: &LoadPod, name: &str) -> Result<(), Failure> {
    let wait = async {
        tokio::time::sleep(QUIET).await;
        Ok::<_, HarnessError>(())
    };
    load.during(stage, name, wait).await?;
    let failed = load.met(name).counts.bad();
    if failed > 0 {
        return Err(found(format!("{name}: {failed} requests failed after the fault was over")));
    }
    Ok(())
}

/// A node with a store on it and without the load.
async fn victim(stage: &Stage, spared: &str) -> Result<(String, String), Failure> {
    let pods = stage.store_pods(STORES).await?;
    let pod = pods.iter().find(|pod| state::node(pod) != spared && !state::node(pod).is_empty());
    let pod = pod.ok_or_else(|| found("no node but the load's has a store"))?;
    Ok((state::node(pod), state::name(pod)))
}

async fn deleted(stage: &Stage, load: &LoadPod) -> Result<()> {
    let pods = stage.store_pods(STORES).await?;
    let Some(pod) = pods.first().map(state::name) else {
        return Err(HarnessError::Other("no store".into()));
    };
    stage.kube.kubectl(&["delete", "pod", &pod, "--wait"]).await?;
    whole(stage, load).await
}

/// The StoreCluster is ready, and its stores say that every replica is.
async fn whole(stage: &Stage, load: &LoadPod) -> Result<()> {
    stage.object_settled("storecluster", STORES, WAIT).await?;
    calm(stage, load).await
}

/// Not as many as there are Pods or records: those of a store that was replaced stay until their machine is back.
async fn calm(stage: &Stage, load: &LoadPod) -> Result<()> {
    load.calm(stage, stage.stores_wanted(STORES).await?).await
}

/// Hurts a machine and waits until nothing is left of it. Whatever comes of it, the machine is well again
/// for the cases behind this one.
async fn hurt(
    stage: &Stage,
    machines: Machines,
    load: &LoadPod,
    spared: &str,
    fault: Fault,
) -> Result<(), Failure> {
    let (node, pod) = victim(stage, spared).await?;
    stage.steps.say(format_args!("{node} with {pod}"));
    match fault {
        Fault::Dies => {
            machines.kill(&node).await?;
            let noticed = node_is(stage, &node, "Unknown").await;
            machines.start(&node).await?;
            noticed?;
        }
        Fault::LosesTheDisk => {
            let directory = directory_of(stage, &pod).await?;
            machines.kill(&node).await?;
            let wiped = machines.wipe(&node, &directory).await;
            machines.start(&node).await?;
            wiped?;
        }
        Fault::IsCutOff => {
            machines.cut(&node).await?;
            tokio::time::sleep(AWAY).await;
            machines.heal(&node).await?;
        }
        Fault::StandsStill => {
            machines.pause(&node).await?;
            tokio::time::sleep(AWAY).await;
            machines.resume(&node).await?;
        }
        Fault::StaysAway => {
            let before = stores(stage).await?;
            replaced_soon(stage).await?;
            machines.kill(&node).await?;
            let replaced = replaced(stage, load, &before, &pod).await;
            machines.start(&node).await?;
            replaced?;
        }
    }
    node_is(stage, &node, "True").await?;
    whole(stage, load).await?;
    if fault == Fault::StaysAway && stores(stage).await?.contains(&pod) {
        return Err(found(format!("{pod} was replaced and is still there")));
    }
    Ok(())
}

/// Where the volume of a store is on its node.
async fn directory_of(stage: &Stage, pod: &str) -> Result<String, Failure> {
    let object = stage.kube.get(&["pod", pod]).await?;
    let volumes = object["spec"]["volumes"].as_array().cloned().unwrap_or_default();
    let claim = volumes.iter().find_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str());
    let claim = claim.ok_or_else(|| found(format!("{pod} has no volume claim")))?;
    let claim = stage.kube.get(&["pvc", claim]).await?;
    let volume = claim["spec"]["volumeName"].as_str().unwrap_or_default();
    let volume = stage.kube.get(&["pv", volume]).await?;
    let path = volume["spec"]["local"]["path"].as_str().or(volume["spec"]["hostPath"]["path"].as_str());
    path.map(str::to_owned).ok_or_else(|| found(format!("the volume of {pod} is no directory: {volume}")))
}

async fn replaced_soon(stage: &Stage) -> Result<()> {
    let policy = json!({"mode": "Automatic", "afterSeconds": REPLACE_AFTER_SECONDS});
    stage.kube.patch("storecluster", STORES, &json!({"spec": {"replacementPolicy": policy}})).await
}

/// The store of a machine that stays away gets a successor under another name, with all replicas.
async fn replaced(stage: &Stage, load: &LoadPod, before: &BTreeSet<String>, pod: &str) -> Result<()> {
    let new = || async {
        let now = stores(stage).await?;
        let cluster = stage.kube.get(&["storecluster", STORES]).await?;
        let fresh: Vec<&String> = now.difference(before).collect();
        Ok(if fresh.is_empty() { Err(state::shown(&cluster)) } else { Ok(format!("{fresh:?}")) })
    };
    let fresh = stage.kube.until("a new store takes its place", WAIT, new).await?;
    stage.steps.say(format_args!("{fresh} takes the place of {pod}"));
    stage.object_settled("table", "load", WAIT).await?;
    let full = || async {
        let table = stage.kube.get(&["table", "load"]).await?;
        let full = state::condition(&table, "FullyReplicated") == Some("True");
        Ok(if full { Ok(()) } else { Err(state::shown(&table)) })
    };
    stage.kube.until("every shard has all its replicas again", WAIT, full).await?;
    calm(stage, load).await
}

async fn stores(stage: &Stage) -> Result<BTreeSet<String>> {
    let all = stage.kube.list(&["stores.undb.io"]).await?;
    Ok(all.iter().filter(|store| store["spec"]["storeCluster"] == STORES).map(state::name).collect())
}

async fn node_is(stage: &Stage, node: &str, ready: &str) -> Result<()> {
    let ask = || async {
        let object = stage.kube.get(&["node", node]).await?;
        let now = state::condition(&object, "Ready").unwrap_or_default().to_owned();
        Ok(if now == ready { Ok(()) } else { Err(format!("Ready is {now}")) })
    };
    stage.kube.until(&format!("{node} Ready={ready}"), WAIT, ask).await
}
