//! A store with volumes for log, values and cache. It is alone, so what is read after its Pod was deleted comes from its volumes
//! and from no peer.

use super::{first, found, runs};
use crate::case::{Failure, Run};
use crate::k8s::images::TAG;
use crate::k8s::{Client, Stage, objects, state};
use serde_json::json;
use std::time::Duration;

const CASE: &str = "k8s-tiers";
/// Of the StoreCluster and of its table.
const NAME: &str = "tiered";
const KEYS: [&str; 3] = ["a", "b", "c"];
const WAIT: Duration = Duration::from_secs(180);

/// Runs the case.
pub async fn run(run: Run) -> Result<String, Failure> {
    super::played(CASE, run, play).await
}

async fn play(stage: &Stage, _: Run) -> Result<String, Failure> {
    stage.steps.step("a store with tiers", create(stage)).await?;
    let pods = stage.store_pods(NAME).await?;
    let pod = pods.first().map(state::name).ok_or_else(|| found("the store has no Pod"))?;
    let made = claims(stage).await?;
    if made
        != [format!("data-{pod}"), format!("log-{pod}"), format!("{pod}-undb-cache"), format!("values-{pod}")]
    {
        return Err(found(format!("{pod} has the claims {made:?}")));
    }
    let client = Client::start(stage, &first(stage.nodes().await?)?).await?;
    let value = |key: &str| key.repeat(4096);
    for key in KEYS {
        client.exec(stage, &["/undb", "kv", "put", "--table", NAME, key, &value(key)]).await?;
    }
    stage.steps.step("delete its Pod", restart(stage, &pod)).await?;
    for key in KEYS {
        if client.exec(stage, &["/undb", "kv", "get", "--table", NAME, key]).await?.trim() != value(key) {
            return Err(found(format!("key {key} has another value")));
        }
    }
    let log =
        stage.kube.kubectl(&["exec", &pod, "--", "/undb", "inspect", "/var/lib/undb-log/store/log"]).await?;
    if !log.contains("sealed") {
        return Err(found(format!("the volume of the log has nothing of the first start: {log}")));
    }
    if stage.kube.kubectl(&["logs", &pod]).await?.contains("without the cache tier") {
        return Err(found("the store cannot use the volume of its cache"));
    }
    stage.steps.step("delete the StoreCluster", delete(stage)).await?;
    Ok(format!("{} values read back from a new Pod; {} claims made and gone", KEYS.len(), made.len()))
}

async fn create(stage: &Stage) -> Result<(), Failure> {
    let mut stores = objects::store_cluster(NAME, 1, "", &stage.image(TAG));
    stores["spec"]["podTemplate"] = json!({});
    stores["spec"]["storage"] = json!({"size": "256Mi", "log": {"size": "256Mi"}, "values": {"size": "1Gi"}, "cache": {"size": "32Mi"}});
    stage.kube.apply(&stores).await?;
    stage.object_settled("storecluster", NAME, WAIT).await?;
    let mut table = objects::table(NAME, NAME, 2);
    table["spec"]["replication"] = json!({"factor": 1});
    stage.kube.apply(&table).await?;
    Ok(stage.object_settled("table", NAME, WAIT).await?)
}

async fn restart(stage: &Stage, pod: &str) -> Result<(), Failure> {
    let before = runs(stage, NAME).await?;
    stage.kube.kubectl(&["delete", "pod", pod, "--wait=false"]).await?;
    let is_back = || async {
        let pods = stage.store_pods(NAME).await?;
        let is_back = super::runs_of(&pods) != before && pods.iter().any(state::is_pod_ready);
        Ok(if is_back { Ok(()) } else { Err(format!("{:?}", pods.first().map(state::shown))) })
    };
    stage.kube.until("a new Pod is ready", WAIT, is_back).await?;
    Ok(stage.object_settled("table", NAME, WAIT).await?)
}

async fn delete(stage: &Stage) -> Result<(), Failure> {
    stage.kube.kubectl(&["delete", "table", NAME, "--timeout=100s"]).await?;
    let is_gone = || async {
        // Refused until its status knows that the table has gone.
        let deleted = stage.kube.try_kubectl(&["delete", "storecluster", NAME, "--ignore-not-found"]).await?;
        let left = claims(stage).await?;
        Ok(if left.is_empty() { Ok(()) } else { Err(format!("{left:?} {}", deleted.err)) })
    };
    Ok(stage.kube.until("no claim is left", WAIT, is_gone).await?)
}

/// Sorted, as the API server lists them.
async fn claims(stage: &Stage) -> crate::harness::Result<Vec<String>> {
    Ok(stage.kube.list(&["pvc"]).await?.iter().map(state::name).filter(|name| name.contains(NAME)).collect())
}
