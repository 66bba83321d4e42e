//! The example of access, as a user applies it: an application reads its table and no other, by its ServiceAccount and by its
//! Secret; its tenant is served while the Router of everybody is down; a policy that is deleted stops what is open.

use super::{first, found};
use crate::case::{Failure, Run};
use crate::harness::{HarnessError, Result};
use crate::k8s::kube::Ended;
use crate::k8s::objects::{self, CONTROL_PLANE, Caller, ROUTER, STORES};
use crate::k8s::stage::{OPERATOR, SETTLE_WAIT};
use crate::k8s::{Client, Stage, state};
use redis::aio::MultiplexedConnection;
use serde_json::{Value, json};
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Child;

const CASE: &str = "k8s-access";
const EXAMPLE: &str = "examples/kubernetes/access.yaml";
/// Of the policy, the ServiceAccount and the Pod.
const APP: &str = "shop-web";
const SECRET: &str = "shop-web-undb";
/// Of the Tenant and its Router.
const TENANT: &str = "shop";
const OWN: &str = "shop-orders";
/// One of its tenant that its policy does not name, and one of nobody.
const OTHERS: [&str; 2] = ["shop-payments", "default"];
const TOKENS: &str = "/etc/undb/account";
/// The exit code of `undb` for "not allowed", as kubectl tells it.
const DENIED: &str = "exit code 4";
const WAIT: Duration = Duration::from_secs(180);
const WITHDRAWN_WITHIN: Duration = Duration::from_secs(10);

/// Runs the case.
pub async fn run(_: Run) -> Result<String, Failure> {
    let stage = Stage::bare(CASE).await?;
    let result = play(&stage).await;
    stage.finish(result).await
}

async fn play(stage: &Stage) -> Result<String, Failure> {
    let steps = &stage.steps;
    steps.step("clear", stage.clear()).await?;
    steps.step("install", install(stage)).await?;
    steps.step("apply the example", apply(stage)).await?;
    let admin = steps.step("start the application", start(stage)).await?;
    steps.step("its ServiceAccount opens its table and no other", by_account(stage)).await?;
    steps.step("so does its Secret, through Redis", by_secret(stage)).await?;
    steps.step("and through the gRPC gateway", through_gateway(stage)).await?;
    let pod = application(stage, &first(stage.nodes().await?)?);
    steps
        .step(
            "a Go application logs in with its ServiceAccount",
            super::go_app::run(stage, pod, OWN, OTHERS[0]),
        )
        .await?;
    steps.step("its tenant has its own Router", own_router(stage, &admin)).await?;
    let (open, anew) = steps.step("delete the policy", withdraw(stage)).await?;
    steps.step("delete it while no operator runs", withdraw_later(stage)).await?;
    steps.step("delete Router and Tenant", delete(stage, &admin)).await?;
    Ok(format!(
        "its table and no other, by ServiceAccount (also from Go and through the gateway) and by Secret; served by its own Router alone; after `kubectl delete` an \
         open Redis connection was refused in {:.1} s, the ServiceAccount in {:.1} s",
        open.as_secs_f64(),
        anew.as_secs_f64()
    ))
}

/// One of each, but for stores.
async fn install(stage: &Stage) -> Result<()> {
    let parts = ["metadata", "control", "access"].map(|part| format!("controlPlane.spec.{part}.replicas=1"));
    let values = format!(
        "{},operator.replicas=1,router.spec.routing.replicas=1,router.spec.proxy.replicas=1",
        parts.join(",")
    );
    stage.install(&["--set", &values]).await?;
    stage.settled(SETTLE_WAIT).await
}

async fn apply(stage: &Stage) -> Result<()> {
    let text = std::fs::read_to_string(EXAMPLE).map_err(HarnessError::io("reading the example"))?;
    let text = text.replace("serviceAccount: undb/", &format!("serviceAccount: {}/", stage.kube.namespace));
    // Its proxies serve all tables, so that only rights keep it from the others.
    // The suite's Redis client has no TLS.
    let proxy = format!("tables: [{OWN}, {}], tls: {{enabled: false}}}}", OTHERS.join(", "));
    let text = text.replace(&format!("tables: [{OWN}]}}"), &proxy);
    crate::k8s::kube::must("kubectl", &["apply", EXAMPLE], stage.kube.try_apply(&text).await?)?;
    for (kind, name) in [("table", OWN), ("tenant", TENANT), ("accesspolicy", APP), ("router", TENANT)] {
        stage.object_settled(kind, name, WAIT).await?;
    }
    let served = ["wait", "--for=condition=TenantsServed", "router", TENANT, "--timeout=100s"];
    stage.kube.kubectl(&served).await.map(|_| ())
}

/// The answer is the administrator's Pod, which has written a record into each table.
async fn start(stage: &Stage) -> Result<Client, Failure> {
    stage.table(OTHERS[0], STORES, 1).await?;
    let node = first(stage.nodes().await?)?;
    let admin = Client::start(stage, &node).await?;
    for table in OTHERS.into_iter().chain([OWN]) {
        admin.exec(stage, &["/undb", "kv", "put", "k", table, "--table", table]).await?;
    }
    stage
        .kube
        .apply(&json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": APP}}))
        .await?;
    stage.restart_pod(APP, &application(stage, &node)).await?;
    Ok(admin)
}

/// It has no token of the cluster. `for-another` is its ServiceAccount's too, for the API server.
fn application(stage: &Stage, node: &str) -> Value {
    let mut pod = objects::client_pod(APP, &stage.client_image(), node, Caller::Client, &["wait".into()]);
    let audience = format!("{CONTROL_PLANE}-access.{}.svc", stage.kube.namespace);
    let spec = &mut pod["spec"];
    spec["serviceAccountName"] = json!(APP);
    spec["volumes"] = json!([
        {"name": "secret", "secret": {"secretName": SECRET}},
        {"name": "account", "projected": {"sources": [
            {"serviceAccountToken": {"path": "token", "audience": audience}},
            {"serviceAccountToken": {"path": "for-another"}},
        ]}},
    ]);
    let container = &mut spec["containers"][0];
    container["volumeMounts"] = json!([{"name": "secret", "mountPath": "/etc/undb/secret"}, {"name": "account", "mountPath": TOKENS}]);
    container["env"] = json!([
        {"name": "UNDB_ENDPOINT", "valueFrom": {"secretKeyRef": {"name": SECRET, "key": "endpoint"}}},
        {"name": "UNDB_CA_FILE", "value": "/etc/undb/secret/ca.crt"},
        {"name": "UNDB_TOKEN_FILE", "value": format!("{TOKENS}/token")},
    ]);
    pod
}

/// `undb` in the application's Pod.
async fn undb(stage: &Stage, words: &str) -> Result<Ended> {
    let args: Vec<&str> = ["exec", APP, "--", "/undb"].into_iter().chain(words.split(' ')).collect();
    stage.kube.try_kubectl(&args).await
}

async fn reads(stage: &Stage, words: &str, value: &str) -> Result<(), Failure> {
    let ended = undb(stage, words).await?;
    match ended.ok && ended.out.trim() == value {
        true => Ok(()),
        false => Err(found(format!("`undb {words}` said {:?} instead of {value}", ended.text()))),
    }
}

/// With this word, so that no other failure passes for a refusal.
async fn is_refused(stage: &Stage, words: &str, with: &str) -> Result<(), Failure> {
    let ended = undb(stage, words).await?;
    stage.steps.say(format_args!("undb {words}: {}", ended.text().lines().next().unwrap_or_default()));
    match !ended.ok && ended.err.contains(with) {
        true => Ok(()),
        false => Err(found(format!("`undb {words}` was not refused with {with:?}: {}", ended.text()))),
    }
}

async fn by_account(stage: &Stage) -> Result<(), Failure> {
    reads(stage, &format!("kv get k --table {OWN}"), OWN).await?;
    for table in OTHERS {
        is_refused(stage, &format!("kv get k --table {table}"), DENIED).await?;
    }
    is_refused(stage, &format!("kv get k --table {OWN} --token-file {TOKENS}/for-another"), DENIED).await
}

fn resp() -> String {
    format!("resp --plain --token-file /etc/undb/secret/token --proxy {TENANT}-proxy:6379")
}

async fn by_secret(stage: &Stage) -> Result<(), Failure> {
    reads(stage, &format!("{} SET mine yes", resp()), "OK").await?;
    reads(stage, &format!("kv get mine --table {OWN} --token-file /etc/undb/secret/token"), "yes").await?;
    for table in OTHERS {
        is_refused(stage, &format!("{} --table {table} GET k", resp()), "NOPERM").await?;
    }
    Ok(())
}

async fn through_gateway(stage: &Stage) -> Result<(), Failure> {
    let (gateway, token_file) = (format!("{TENANT}-proxy:7384"), format!("{TOKENS}/token"));
    let get = |table| ["exec", APP, "--", "/e2e", "gateway-get", &gateway, &token_file, table, "k"];
    let (own, other) = (stage.kube.kubectl(&get(OWN)).await?, stage.kube.try_kubectl(&get(OTHERS[0])).await?);
    match own.trim() == OWN && other.err.contains("PERMISSION_DENIED") {
        true => Ok(()),
        false => {
            Err(found(format!("the gateway said {own:?} of its table, and {:?} of another", other.text())))
        }
    }
}

/// Without the Router of everybody a new client of the cluster finds no route; one of the tenant does.
async fn own_router(stage: &Stage, admin: &Client) -> Result<(), Failure> {
    stage.kube.patch("router", ROUTER, &json!({"spec": {"paused": true}})).await?;
    stage.object_settled("router", ROUTER, WAIT).await?;
    let routing = format!("deployment/{ROUTER}-routing");
    stage.kube.kubectl(&["scale", &routing, "--replicas=0"]).await?;
    let is_down = || async {
        let left = stage.pods_of("routing").await?.len();
        Ok(if left == 0 { Ok(()) } else { Err(format!("{left} Pods")) })
    };
    stage.kube.until("the routing of everybody is down", WAIT, is_down).await?;
    let get = ["/undb", "kv", "get", "k", "--table", OWN, "--timeout", "3"];
    let of_cluster = admin.try_exec(stage, &get, None, WAIT).await?;
    if !of_cluster.err.contains("exit code 3") {
        return Err(found(format!("a client that is of no tenant got a route: {}", of_cluster.text())));
    }
    reads(stage, &format!("kv get k --table {OWN}"), OWN).await?;
    reads(stage, &format!("{} GET k", resp()), OWN).await?;
    stage.kube.kubectl(&["scale", &routing, "--replicas=1"]).await?;
    Ok(stage.kube.patch("router", ROUTER, &json!({"spec": {"paused": false}})).await?)
}

/// How long a connection that was open went on reading, and how long the ServiceAccount did.
async fn withdraw(stage: &Stage) -> Result<(Duration, Duration), Failure> {
    let (_forward, mut open) = connect(stage).await?;
    let get = redis::cmd("GET").arg("k").clone();
    get.query_async::<String>(&mut open).await.map_err(|error| found(format!("before: {error}")))?;
    let began = Instant::now();
    stage.kube.kubectl(&["delete", "accesspolicy", APP, "--wait=false"]).await?;
    let stopped = async {
        while began.elapsed() < WAIT {
            match get.query_async::<String>(&mut open).await {
                Ok(_) => tokio::time::sleep(Duration::from_millis(50)).await,
                Err(error) if matches!(error.code(), Some("NOPERM" | "NOAUTH" | "WRONGPASS")) => break,
                Err(error) => return Err(found(format!("the open connection failed otherwise: {error}"))),
            }
        }
        Ok(began.elapsed())
    };
    let (open, anew) = tokio::join!(stopped, until_denied(stage, began));
    let (open, anew) = (open?, anew?);
    if open.max(anew) > WITHDRAWN_WITHIN {
        return Err(found(format!("an open connection read for {open:?}, the ServiceAccount for {anew:?}")));
    }
    stage.kube.kubectl(&["wait", "--for=delete", "secret", SECRET, "--timeout=100s"]).await?;
    Ok((open, anew))
}

async fn until_denied(stage: &Stage, began: Instant) -> Result<Duration> {
    let is_denied = || async {
        let ended = undb(stage, &format!("kv get k --table {OWN}")).await?;
        Ok(if ended.err.contains(DENIED) { Ok(began.elapsed()) } else { Err(ended.text()) })
    };
    stage.kube.until_closely("the ServiceAccount is refused", WAIT, is_denied).await
}

/// To the tenant's proxy, with the token of the Secret. It lasts as long as the child.
async fn connect(stage: &Stage) -> Result<(Child, MultiplexedConnection), Failure> {
    let token = stage
        .kube
        .kubectl(&["get", "secret", SECRET, "-o", "go-template={{.data.token | base64decode}}"])
        .await?;
    let mut command = stage.kube.command("kubectl");
    command.args(["-n", &stage.kube.namespace, "port-forward", &format!("service/{TENANT}-proxy"), ":6379"]);
    let mut child = command.stdout(Stdio::piped()).spawn().map_err(HarnessError::io("forwarding a port"))?;
    // The pipe stays with the child, which would end at its next line without it.
    let out = child.stdout.as_mut().ok_or_else(|| found("kubectl has no output"))?;
    let mut line = String::new();
    BufReader::new(out).read_line(&mut line).await.map_err(HarnessError::io("forwarding a port"))?;
    // "Forwarding from 127.0.0.1:PORT -> 7379"
    let address =
        line.split(' ').nth(2).ok_or_else(|| found(format!("kubectl port-forward said {line:?}")))?;
    let failed = |error: redis::RedisError| found(format!("the proxy at {address}: {error}"));
    let client = redis::Client::open(format!("redis://:{token}@{address}")).map_err(failed)?;
    let config = redis::AsyncConnectionConfig::new()
        .set_connection_timeout(Some(WAIT))
        .set_response_timeout(Some(WAIT));
    let connection = client.get_multiplexed_async_connection_with_config(&config).await.map_err(failed)?;
    Ok((child, connection))
}

async fn withdraw_later(stage: &Stage) -> Result<(), Failure> {
    apply(stage).await?;
    reads(stage, &format!("kv get k --table {OWN}"), OWN).await?;
    stage.kube.kubectl(&["scale", OPERATOR, "--replicas=0"]).await?;
    let operator =
        ["wait", "--for=delete", "pods", "-l", "app.kubernetes.io/name=undb-operator", "--timeout=100s"];
    stage.kube.kubectl(&operator).await?;
    stage.kube.kubectl(&["delete", "accesspolicy", APP, "--wait=false"]).await?;
    if stage.kube.find(&["accesspolicy", APP]).await?.is_none() {
        return Err(found("the policy went without being withdrawn"));
    }
    stage.kube.kubectl(&["scale", OPERATOR, "--replicas=1"]).await?;
    until_denied(stage, Instant::now()).await?;
    Ok(())
}

async fn delete(stage: &Stage, admin: &Client) -> Result<(), Failure> {
    stage.kube.kubectl(&["delete", "router,tenant", TENANT, "--timeout=100s"]).await?;
    for kind in ["routergroups", "tenants", "accesspolicies", "users"] {
        let left = admin.exec(stage, &["/undb", "get", kind]).await?;
        if left.contains(TENANT) {
            return Err(found(format!("the control plane still has {kind}: {left}")));
        }
    }
    let is_gone = || async {
        let left: Vec<String> = stage.pods_of("routing-group").await?.iter().map(state::name).collect();
        Ok(if left.is_empty() { Ok(()) } else { Err(left.join(", ")) })
    };
    Ok(stage.kube.until("its Pods are gone", WAIT, is_gone).await?)
}
