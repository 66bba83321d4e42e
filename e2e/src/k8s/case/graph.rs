//! `spec.graph` of a Router: its proxies come, serve openCypher to who has the token, and go with the field.

use super::found;
use crate::case::{Failure, Run};
use crate::harness::HarnessError;
use crate::k8s::Stage;
use crate::k8s::objects::{CONTROL_PLANE, ROUTER, STORES};
use serde_json::json;
use std::collections::HashMap;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use undb_load::graph::{Bolt, BoltOptions};

const WAIT: Duration = Duration::from_secs(180);

/// Runs the case.
pub async fn run(run: Run) -> Result<String, Failure> {
    super::played("k8s-graph", run, async |stage, _| play(stage).await).await
}

async fn play(stage: &Stage) -> Result<String, Failure> {
    let steps = &stage.steps;
    steps.step("a table", stage.table("graph", STORES, 2)).await?;
    steps.step("spec.graph", add(stage)).await?;
    steps.step("write and read over Bolt", ask(stage)).await?;
    steps.step("without spec.graph", remove(stage)).await?;
    Ok("graph proxies come and go with spec.graph, and serve only who has the token".into())
}

async fn add(stage: &Stage) -> Result<(), Failure> {
    stage
        .kube
        .patch("router", ROUTER, &json!({"spec": {"graph": {"replicas": 1, "tls": {"enabled": false}}}}))
        .await?;
    let ready = ["wait", "--for=jsonpath={.status.graphReadyReplicas}=1", "router", ROUTER, "--timeout=100s"];
    stage.kube.kubectl(&ready).await?;
    Ok(stage.object_settled("router", ROUTER, WAIT).await?)
}

async fn ask(stage: &Stage) -> Result<(), Failure> {
    let secret = format!("{CONTROL_PLANE}-client");
    let token = stage
        .kube
        .kubectl(&["get", "secret", &secret, "-o", "go-template={{.data.token | base64decode}}"])
        .await?;
    let mut command = stage.kube.command("kubectl");
    command.args(["-n", &stage.kube.namespace, "port-forward", &format!("service/{ROUTER}-graph"), ":7687"]);
    let mut child = command.stdout(Stdio::piped()).spawn().map_err(HarnessError::io("forwarding a port"))?;
    let mut out = BufReader::new(child.stdout.as_mut().ok_or_else(|| found("kubectl has no output"))?);
    let mut line = String::new();
    out.read_line(&mut line).await.map_err(HarnessError::io("forwarding a port"))?;
    // "Forwarding from 127.0.0.1:PORT -> 7687"
    let address =
        line.split(' ').nth(2).ok_or_else(|| found(format!("kubectl port-forward said {line:?}")))?;
    let client = |password: &str| {
        let user = Some(("neo4j".into(), password.trim().into()));
        Bolt::new(BoltOptions { address: address.into(), database: None, user })
    };
    let (bolt, failed) = (client(&token), |error: undb_load::TargetError| found(error.0));
    bolt.execute("MERGE (:Pod {name: 'a'})-[:CALLS]->(:Pod {name: 'b'})").await.map_err(failed)?;
    let rows =
        bolt.run("MATCH (:Pod {name: 'a'})-->(b) RETURN b.name", HashMap::new()).await.map_err(failed)?;
    if rows != [["b".into()]] {
        return Err(found(format!("what was written reads {rows:?}")));
    }
    match client("wrong").execute("RETURN 1").await {
        Err(error) if error.0.contains("token is wrong") => Ok(()),
        other => Err(found(format!("a wrong password got {other:?}"))),
    }
}

async fn remove(stage: &Stage) -> Result<(), Failure> {
    stage.kube.patch("router", ROUTER, &json!({"spec": {"graph": null}})).await?;
    let left = || async {
        let kinds = "deployments,pods,services,configmaps,poddisruptionbudgets,networkpolicies";
        let left = stage.kube.list(&[kinds, "-l", "undb.io/component=graph"]).await?.len();
        Ok(if left == 0 { Ok(()) } else { Err(format!("{left} objects are left")) })
    };
    stage.kube.until("the graph proxies gone", WAIT, left).await?;
    Ok(stage.object_settled("router", ROUTER, WAIT).await?)
}
