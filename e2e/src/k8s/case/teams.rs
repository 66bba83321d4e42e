//! Two teams share one database from their own namespaces, with different limits. The operator watches neither namespace.

use super::{first, found};
use crate::case::{Failure, Run};
use crate::harness::Result;
use crate::k8s::kube::{Ended, must};
use crate::k8s::objects::{self, CONTROL_PLANE, Caller, STORES};
use crate::k8s::stage::SETTLE_WAIT;
use crate::k8s::{Stage, state};
use serde_json::{Value, json};
use std::time::Duration;

const CASE: &str = "k8s-teams";
/// The name of each team's ServiceAccount and Pod.
const APP: &str = "web";
const ORDERS: &str = "shop-orders";
const POSTS: &str = "blog-posts";
const TOKEN_FILE: &str = "/etc/undb/token";
/// The exit code of `undb` for a denied request, as kubectl reports it.
const DENIED: &str = "exit code 4";
const WAIT: Duration = Duration::from_secs(180);

/// A tenant and its namespace.
struct Team<'a> {
    name: &'static str,
    database: &'a Stage,
    own: Stage,
}

/// Runs the case.
pub async fn run(_: Run) -> Result<String, Failure> {
    let stage = Stage::bare(CASE).await?;
    let [shop, blog] = ["shop", "blog"].map(|name| Team { name, database: &stage, own: stage.beside(name) });
    let result = play(&stage, &shop, &blog).await;
    // Other cases refuse to run while another namespace has Tables.
    let cleared = tokio::try_join!(shop.own.clear_namespace(), blog.own.clear_namespace());
    let result = result.and_then(|figure| cleared.map(|_| figure).map_err(Failure::from));
    stage.finish(result).await
}

async fn play(stage: &Stage, shop: &Team<'_>, blog: &Team<'_>) -> Result<String, Failure> {
    let steps = &stage.steps;
    steps.step("clear", clear(stage, shop, blog)).await?;
    steps.step("install", install(stage)).await?;
    let node = first(stage.nodes().await?)?;
    let start = async { tokio::try_join!(shop.start(1, ORDERS, &node), blog.start(3, POSTS, &node)) };
    steps.step("each team creates a table and writes to it", start).await?;
    steps.step("one team is refused at its limit, and the other is not", reach_limit(shop, blog)).await?;
    steps.step("neither Pod reaches the other's table", isolate_pods(shop, blog)).await?;
    steps.step("no other Table changes or deletes it", isolate_tables(shop, blog)).await?;
    steps.step("withdraw a namespace, and list it again", withdraw(shop)).await?;
    steps.step("delete a namespace", delete_namespace(shop)).await?;
    Ok("one team was refused at 1 table while the other created 3; neither read or changed the other's table; \
        withdrawing and deleting a namespace kept its data"
        .into())
}

async fn clear(stage: &Stage, shop: &Team<'_>, blog: &Team<'_>) -> Result<()> {
    tokio::try_join!(shop.own.clear_namespace(), blog.own.clear_namespace())?;
    stage.clear().await
}

async fn install(stage: &Stage) -> Result<()> {
    let parts = ["metadata", "control", "access"].map(|part| format!("controlPlane.spec.{part}.replicas=1"));
    let small = format!(
        "{},operator.replicas=1,router.spec.routing.replicas=1,router.spec.proxy.replicas=1",
        parts.join(",")
    );
    stage
        .install(&["--set", &small, "--set", "teams.enabled=true,router.spec.proxy.tables={default,*}"])
        .await?;
    stage.settled(SETTLE_WAIT).await
}

async fn reach_limit(shop: &Team<'_>, blog: &Team<'_>) -> Result<(), Failure> {
    shop.own.kube.apply(&shop.table("shop-carts")).await?;
    await_refusal(&shop.own, "shop-carts", "tenant shop uses 1 of its limit of 1").await?;
    tokio::try_join!(blog.create_table("blog-comments"), blog.create_table("blog-tags"))?;
    Ok(delete_table(&shop.own, "shop-carts").await?)
}

async fn isolate_pods(shop: &Team<'_>, blog: &Team<'_>) -> Result<(), Failure> {
    for (team, own, other) in [(shop, ORDERS, POSTS), (blog, POSTS, ORDERS)] {
        for words in [format!("kv get k --table {other}"), format!("kv put k changed --table {other}")] {
            let ended = team.undb(&words).await?;
            if !ended.err.contains(DENIED) {
                return Err(found(format!("team {} ran `undb {words}`: {}", team.name, ended.text())));
            }
        }
        let connection = team.own.kube.get(&["configmap", &team.connection()]).await?;
        let gateway = connection["data"]["gateway"].as_str().unwrap_or_default();
        let get = |table| ["exec", APP, "--", "/e2e", "gateway-get", gateway, TOKEN_FILE, table, "k"];
        let value = team.own.kube.kubectl(&get(own)).await?;
        let denied = team.own.kube.try_kubectl(&get(other)).await?;
        if value.trim() != team.name || !denied.err.contains("PERMISSION_DENIED") {
            return Err(found(format!(
                "the gateway said {value:?} of {own}, and {:?} of {other}",
                denied.text()
            )));
        }
    }
    Ok(())
}

/// Each intruding Table would set a TTL, and would delete the table when it is deleted.
async fn isolate_tables(shop: &Team<'_>, blog: &Team<'_>) -> Result<(), Failure> {
    let mut intruder = blog.table(ORDERS);
    intruder["spec"]["ttlSeconds"] = json!(1);
    for (stage, reason) in [(&blog.own, "NameNotAllowed"), (shop.database, "NameInUse")] {
        stage.kube.apply(&intruder).await?;
        await_refusal(stage, ORDERS, reason).await?;
        delete_table(stage, ORDERS).await?;
    }
    shop.reads(ORDERS).await
}

async fn withdraw(shop: &Team<'_>) -> Result<(), Failure> {
    shop.list_namespaces(json!([])).await?;
    // The annotation only saves the wait for the next reconciliation.
    shop.own.kube.kubectl(&["annotate", "table", ORDERS, "undb-e2e/wake=1"]).await?;
    await_refusal(&shop.own, ORDERS, "NamespaceNotAllowed").await?;
    delete_table(&shop.own, ORDERS).await?;
    shop.list_namespaces(json!([shop.own.kube.namespace])).await?;
    shop.create_table(ORDERS).await?;
    shop.reads(ORDERS).await
}

async fn delete_namespace(shop: &Team<'_>) -> Result<(), Failure> {
    let kube = &shop.database.kube;
    kube.kubectl(&["delete", "namespace", &shop.own.kube.namespace, "--timeout=110s"]).await?;
    let value = kube.plugin(&["kv", "get", "k", "--table", ORDERS], None).await?;
    match value.trim() == shop.name {
        true => Ok(()),
        false => Err(found(format!("after its namespace was deleted, {ORDERS} had {value:?}"))),
    }
}

/// Waits until a Table is stalled, with these words in its conditions.
async fn await_refusal(stage: &Stage, table: &str, words: &str) -> Result<()> {
    let ask = || async {
        let object = stage.kube.get(&["table", table]).await?;
        let shown = state::shown(&object);
        let is_refused = state::condition(&object, "Stalled") == Some("True")
            && state::condition(&object, "Ready") == Some("False");
        Ok(if is_refused && shown.contains(words) { Ok(()) } else { Err(shown) })
    };
    stage.kube.until(&format!("Table {table} is refused with {words:?}"), WAIT, ask).await
}

async fn delete_table(stage: &Stage, table: &str) -> Result<()> {
    stage.kube.kubectl(&["delete", "table", table, "--timeout=100s"]).await.map(|_| ())
}

impl Team<'_> {
    /// Sets the team up as its platform team would. The team then creates a table, and writes its own name under `k`.
    async fn start(&self, tables_max: u32, table: &str, node: &str) -> Result<()> {
        let (database, namespace) = (self.database, &self.own.kube.namespace);
        database.kube.kubectl(&["create", "namespace", namespace]).await?;
        self.own.kube.kubectl(&["create", "serviceaccount", APP]).await?;
        let tenant = json!({
            "tables": [format!("{}-*", self.name)], "namespaces": [namespace], "limits": {"tables": tables_max},
        });
        let policy = json!({
            "tenant": self.name, "subjects": [{"serviceAccount": format!("{namespace}/{APP}")}],
            "rules": [{"tables": ["*"], "allKeys": true, "role": "write"}],
        });
        for (kind, spec) in [("Tenant", tenant), ("AccessPolicy", policy)] {
            let object = json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": {"name": self.name}, "spec": spec});
            database.kube.apply(&object).await?;
            database.object_settled(kind, self.name, WAIT).await?;
        }
        self.create_table(table).await?;
        self.own.restart_pod(APP, &self.pod(node)).await?;
        let words = format!("kv put k {} --table {table}", self.name);
        must("undb", &[&words], self.undb(&words).await?).map(|_| ())
    }

    /// Its `deletionPolicy` is `Delete`.
    fn table(&self, name: &str) -> Value {
        let mut table = objects::table(name, STORES, 1);
        table["spec"]["controlPlaneRef"] =
            json!({"name": CONTROL_PLANE, "namespace": self.database.kube.namespace});
        table
    }

    async fn create_table(&self, name: &str) -> Result<()> {
        self.own.kube.apply(&self.table(name)).await?;
        self.own.object_settled("table", name, WAIT).await
    }

    async fn list_namespaces(&self, namespaces: Value) -> Result<()> {
        self.database.kube.patch("tenant", self.name, &json!({"spec": {"namespaces": namespaces}})).await?;
        self.database.object_settled("tenant", self.name, WAIT).await
    }

    /// The name of the ConfigMap that the operator maintains in the team's namespace.
    fn connection(&self) -> String {
        format!("{CONTROL_PLANE}.{}", self.database.kube.namespace)
    }

    /// The Pod has only that ConfigMap and the token of its ServiceAccount.
    fn pod(&self, node: &str) -> Value {
        let mut pod =
            objects::client_pod(APP, &self.database.client_image(), node, Caller::Client, &["wait".into()]);
        let audience = format!("{CONTROL_PLANE}-access.{}.svc", self.database.kube.namespace);
        let spec = &mut pod["spec"];
        spec["serviceAccountName"] = json!(APP);
        spec["volumes"] = json!([{"name": "undb", "projected": {"sources": [
            {"configMap": {"name": self.connection()}},
            {"serviceAccountToken": {"path": "token", "audience": audience}},
        ]}}]);
        let container = &mut spec["containers"][0];
        container["volumeMounts"] = json!([{"name": "undb", "mountPath": "/etc/undb"}]);
        container["env"] = json!([
            {"name": "UNDB_ENDPOINT", "valueFrom": {"configMapKeyRef": {"name": self.connection(), "key": "endpoint"}}},
            {"name": "UNDB_CA_FILE", "value": "/etc/undb/ca.crt"},
            {"name": "UNDB_TOKEN_FILE", "value": TOKEN_FILE},
        ]);
        pod
    }

    /// Runs `undb` in the team's Pod.
    async fn undb(&self, words: &str) -> Result<Ended> {
        let args: Vec<&str> = ["exec", APP, "--", "/undb"].into_iter().chain(words.split(' ')).collect();
        self.own.kube.try_kubectl(&args).await
    }

    /// Checks that the table still has the record that `start` wrote.
    async fn reads(&self, table: &str) -> Result<(), Failure> {
        let ended = self.undb(&format!("kv get k --table {table}")).await?;
        match ended.ok && ended.out.trim() == self.name {
            true => Ok(()),
            false => Err(found(format!("{table} has lost its record: {}", ended.text()))),
        }
    }
}
