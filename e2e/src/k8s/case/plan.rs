//! A table outgrows its StoreCluster. The planner proposes more stores for another StoreCluster and a move there, the plan is
//! approved with `kubectl`, and the operator is killed in each step. No request fails.

use super::{first, found, judge, rate_or};
use crate::case::{Failure, Run};
use crate::harness::Result;
use crate::k8s::images::TAG;
use crate::k8s::objects::{self, CONTROL_PLANE};
use crate::k8s::{Client, LoadPod, LoadShape, Stage, state};
use serde_json::{Value, json};
use std::time::Duration;

const CASE: &str = "k8s-plan";
const RATE: u32 = 40;
const SOURCE: &str = "tight";
const TARGET: &str = "roomy";
/// Only the second may move. Together they need more than 80 % of the source's disks.
const TABLES: [(&str, u64); 2] = [("fixed", 116 << 20), ("growing", 16 << 20)];
const TABLE: &str = TABLES[1].0;
const VALUE_BYTES: u64 = 64 << 10;
const STEPS: &str = "scale roomy from 1 to 3 stores; move growing from tight to roomy";
const WAIT: Duration = Duration::from_secs(300);

/// Runs the case.
pub async fn run(run: Run) -> Result<String, Failure> {
    super::played(CASE, run, play).await
}

async fn play(stage: &Stage, run: Run) -> Result<String, Failure> {
    stage.steps.step("what an earlier run left", delete(stage)).await?;
    stage.steps.step("a planner, stores and tables", create(stage)).await?;
    let node = first(stage.nodes().await?)?;
    let client = Client::start(stage, &node).await?;
    stage.steps.step("fill the table that stays", fill(stage, &client, TABLES[0])).await?;
    if let Some(plan) = proposed(stage).await? {
        return Err(found(format!("a plan was proposed while the tables fit: {plan}")));
    }
    stage.steps.step("the other table grows", fill(stage, &client, TABLES[1])).await?;
    let (table, stores) = (TABLE.into(), format!("{SOURCE},{TARGET}"));
    let shape =
        LoadShape { name: "e2e-plan-load", table, stores, resp: false, rate: rate_or(RATE), keys: 1000 };
    let load = LoadPod::start(stage, &node, &shape, run.seed).await?;
    let name = load.during(stage, "the planner proposes", proposal(stage)).await?;
    let carried_out = load.during(stage, "the plan is carried out", carry_out(stage, &name)).await;
    if carried_out.is_err() {
        println!("{}", load.table());
    }
    carried_out?;
    load.calm(stage, 6).await?;
    stage.steps.say(format_args!("\n{}", stage.kube.kubectl(&["get", "plans,tablemigrations"]).await?));
    let figure = judge(stage, &load, false, 1).await?;
    stage.steps.step("delete tables, stores and planner", delete(stage)).await?;
    Ok(format!("{STEPS}, with the operator killed in each step; {figure}"))
}

async fn create(stage: &Stage) -> Result<()> {
    let planner = json!({"spec": {"planner": {"planSeconds": 5}}});
    stage.kube.patch("controlplane", CONTROL_PLANE, &planner).await?;
    for (name, replicas, size) in [(SOURCE, 3, "256Mi"), (TARGET, 1, "1Gi")] {
        let mut stores = objects::store_cluster(name, replicas, "", &stage.image(TAG));
        (stores["spec"]["podTemplate"], stores["spec"]["storage"]["size"]) = (json!({}), json!(size));
        if name == TARGET {
            stores["spec"]["planning"] = json!({"minReplicas": 1, "maxReplicas": 4});
        }
        stage.kube.apply(&stores).await?;
    }
    for name in [SOURCE, TARGET] {
        stage.object_settled("storecluster", name, WAIT).await?;
    }
    for (name, _) in TABLES {
        stage.table(name, SOURCE, 2).await?;
    }
    stage.kube.patch("table", TABLE, &json!({"spec": {"planning": {"storeClusters": [TARGET]}}})).await?;
    stage.kube.kubectl(&["rollout", "status", "deployment/undb-planner", "--timeout=100s"]).await.map(drop)
}

async fn fill(stage: &Stage, client: &Client, (table, bytes): (&str, u64)) -> Result<(), Failure> {
    let keys = bytes / VALUE_BYTES;
    let bench = format!(
        "/undb bench kv --table {table} --workload load --value-size {VALUE_BYTES} --keys {keys} --threads 8"
    );
    let ended = client.try_exec(stage, &bench.split(' ').collect::<Vec<_>>(), None, WAIT).await?;
    if ended.ok { Ok(()) } else { Err(found(format!("{bench}: {}", ended.text()))) }
}

async fn proposed(stage: &Stage) -> Result<Option<Value>> {
    Ok(stage.kube.list(&["plans"]).await?.into_iter().find(|plan| plan["status"]["phase"] == "Proposed"))
}

/// Returns the name of the plan.
async fn proposal(stage: &Stage) -> Result<String, Failure> {
    let ask = || async { Ok(proposed(stage).await?.ok_or_else(|| "no Plan awaits approval".to_owned())) };
    let plan = stage.kube.until("a Plan is proposed", WAIT, ask).await?;
    if plan["status"]["summary"] != STEPS {
        return Err(found(format!("other steps were proposed: {plan}")));
    }
    let (name, edit) =
        (state::name(&plan), r#"[{"op": "replace", "path": "/spec/steps/0/action/scale/to", "value": 4}]"#);
    let edited = stage.kube.try_kubectl(&["patch", "plan", &name, "--type", "json", "-p", edit]).await?;
    if !edited.err.contains("cannot be changed") {
        return Err(found(format!("the API server did not refuse an edit of the steps: {}", edited.text())));
    }
    Ok(name)
}

async fn carry_out(stage: &Stage, name: &str) -> Result<(), Failure> {
    stage.kube.patch("plan", name, &json!({"spec": {"approved": true}})).await?;
    for step in 1..=2 {
        let plan = until(stage, name, |status| status["stepsStarted"].as_u64() >= Some(step)).await?;
        if plan["status"]["phase"] != "Running" || plan["status"]["stepsStarted"] != step {
            return Err(found(format!("step {step} was not seen running: {}", state::shown(&plan))));
        }
        super::moves::kill_operator(stage).await?;
    }
    let plan = until(stage, name, |status| status["phase"] == "Done").await?;
    let migrations =
        stage.kube.list(&["tablemigrations", "--field-selector", &format!("spec.table={TABLE}")]).await?;
    let table = stage.kube.get(&["table", TABLE]).await?;
    let has_moved_once = matches!(&migrations[..], [only] if only["status"]["phase"] == "Done");
    if !has_moved_once || table["spec"]["storeCluster"] != TARGET || stage.stores_wanted(TARGET).await? != 3 {
        return Err(found(format!("{} left {migrations:?} and {table}", state::shown(&plan))));
    }
    Ok(())
}

/// Also returns for a plan that has become stale, since nothing more will happen to it.
async fn until(stage: &Stage, name: &str, holds: impl Fn(&Value) -> bool) -> Result<Value> {
    let ask = || async {
        let plan = stage.kube.get(&["plan", name]).await?;
        Ok(if holds(&plan["status"]) || plan["status"]["phase"] == "Stale" {
            Ok(plan)
        } else {
            Err(state::shown(&plan))
        })
    };
    stage.kube.until_closely("the Plan advances", WAIT, ask).await
}

async fn delete(stage: &Stage) -> Result<()> {
    stage.kube.patch("controlplane", CONTROL_PLANE, &json!({"spec": {"planner": null}})).await?;
    for plan in stage.kube.list(&["plans"]).await?.iter().filter(|plan| plan["status"]["phase"] != "Done") {
        stage.kube.patch("plan", &state::name(plan), &json!({"spec": {"cancelled": true}})).await?;
    }
    stage
        .kube
        .kubectl(&["delete", "tablemigrations", "--field-selector", &format!("spec.table={TABLE}")])
        .await?;
    stage
        .kube
        .kubectl(&["delete", "table", TABLES[0].0, TABLE, "--ignore-not-found", "--timeout=100s"])
        .await?;
    let are_gone = || async {
        // This is refused until their status knows that the tables have gone.
        let deleted =
            stage.kube.try_kubectl(&["delete", "storecluster", SOURCE, TARGET, "--ignore-not-found"]).await?;
        let has_pods =
            !stage.store_pods(SOURCE).await?.is_empty() || !stage.store_pods(TARGET).await?.is_empty();
        Ok(if deleted.ok && !has_pods { Ok(()) } else { Err(deleted.err) })
    };
    stage.kube.until("the stores are gone", WAIT, are_gone).await
}
