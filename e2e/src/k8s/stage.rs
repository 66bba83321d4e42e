//! A cluster with UNDB on it: found or brought up, installed, asked, changed.

use super::images::{Images, TAG};
use super::kube::Kube;
use super::machine::Machines;
use super::objects::{self, CONTROL_PLANE, OWN_LABEL, PROXY_TABLES, ROUTER, STORES};
use super::{keep, state, steps::Steps};
use crate::case::Failure;
use crate::harness::{HarnessError, Result};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;

const NAMESPACE: &str = "undb-e2e";
const RELEASE: &str = "undb";
/// The chart of the operator.
pub const CHART: &str = "charts/undb";
/// What the chart runs.
pub const OPERATOR: &str = "deployment/undb-operator";
const CRDS_CHART: &str = "charts/undb-crds";
const POD_WAIT: Duration = Duration::from_secs(120);
/// Until an installation is ready, a roll of some stores has ended, a store is replaced.
pub const SETTLE_WAIT: Duration = Duration::from_secs(600);

/// What a case plays on.
pub struct Stage {
    /// The cluster.
    pub kube: Kube,
    /// Its machines, where they may be hurt.
    pub machines: Option<Machines>,
    /// The time of everything.
    pub steps: Steps,
    /// The images.
    pub images: Images,
    case: &'static str,
}

impl Stage {
    /// A cluster with the images on it; nothing is installed.
    pub async fn bare(case: &'static str) -> Result<Stage> {
        let steps = Steps::new(case);
        let kube = connect()?;
        let machines = Machines::of(&kube.list(&["nodes"]).await?);
        let stage = Stage { kube, machines, steps, images: Images::new(), case };
        stage.steps.step("images", stage.images.bring(machines)).await?;
        Ok(stage)
    }

    /// The same with UNDB installed and ready, in the form that the suite uses.
    pub async fn prepare(case: &'static str) -> Result<Stage> {
        let stage = Stage::bare(case).await?;
        let started = std::time::Instant::now();
        let result = stage.ensure_installed().await;
        let failure = result.as_ref().err().map(ToString::to_string);
        stage.steps.ended("installed", started.elapsed(), failure);
        match result {
            Ok(()) => Ok(stage),
            Err(error) => Err(stage.kept(error).await),
        }
    }

    async fn ensure_installed(&self) -> Result<()> {
        // What a case leaves when it fails: the short one a single metadata member, k8s-lifecycle a release without any,
        // and k8s-upgrade another image.
        if self.kube.find(&["crd", "controlplanes.undb.io"]).await?.is_some() {
            let found = self.kube.find(&["controlplane", CONTROL_PLANE]).await?;
            let is_unusual = |found: Value| {
                found["spec"]["metadata"]["replicas"] == 1
                    || found["spec"]["databaseImage"].is_string()
                    || found["status"]["image"] != self.image(TAG)
            };
            if found.is_none_or(is_unusual) {
                self.clear().await?;
            }
        }
        if !self.is_installed().await? {
            self.install(&[]).await?;
        }
        self.uncordon_all().await?;
        self.restore().await?;
        self.settled(SETTLE_WAIT).await
    }

    /// Whether the release is there.
    pub async fn is_installed(&self) -> Result<bool> {
        let args = ["-n", &self.kube.namespace, "status", RELEASE];
        Ok(self.kube.try_run("helm", &args, None, POD_WAIT).await?.ok)
    }

    /// `helm install`, with the suite's values and others; waits for nothing.
    pub async fn install(&self, more: &[&str]) -> Result<()> {
        // Helm brings missing definitions and leaves those that are there as they are, however old.
        if self.kube.find(&["crd", "tables.undb.io"]).await?.is_some() {
            self.upgrade_crds().await?;
        }
        self.chart_command("install", CHART, more).await
    }

    /// Brings the definitions to those of this tree.
    pub async fn upgrade_crds(&self) -> Result<()> {
        let flags = "--install --create-namespace --take-ownership --wait";
        let args = ["upgrade", "undb-crds", CRDS_CHART].into_iter().chain(flags.split(' '));
        self.kube.helm(&args.collect::<Vec<_>>()).await.map(|_| ())
    }

    /// `helm install|upgrade RELEASE CHART` with the suite's values.
    pub async fn chart_command(&self, verb: &str, chart: &str, more: &[&str]) -> Result<()> {
        let dir = tempfile::tempdir().map_err(HarnessError::io("making a directory"))?;
        let values = dir.path().join("values.json");
        std::fs::write(&values, self.values().to_string()).map_err(HarnessError::io("writing values"))?;
        let values = values.display().to_string();
        let create: &[&str] = if verb == "install" { &["--create-namespace"] } else { &[] };
        let args: Vec<&str> = [verb, RELEASE, chart, "-f", &values]
            .into_iter()
            .chain(create.iter().copied())
            .chain(more.iter().copied())
            .collect();
        self.kube.helm(&args).await.map(|_| ())
    }

    /// Small, so that everything fits on one machine.
    pub fn values(&self) -> Value {
        let small = json!({"requests": {"cpu": "20m", "memory": "48Mi"}});
        json!({
            "operator": {
                "image": {"repository": self.images.repository("undb-operator"), "tag": TAG},
                "replicas": 2,
            },
            "image": {"repository": self.images.repository("undb"), "tag": TAG},
            // Cases count shards, and the planner would add one after five minutes. `k8s-plan` enables it.
            "planner": {"enabled": false},
            "controlPlane": {"create": true, "name": CONTROL_PLANE, "spec": {
                "metadata": {"replicas": 3, "storage": {"size": "1Gi"}, "resources": small},
                "control": {"replicas": 2, "resources": small},
                "access": {"replicas": 2, "resources": small},
                // Cases put replicas where they need them.
                "tuning": {"balanceReplicas": false, "disconnectedSeconds": 10, "downSeconds": 60},
            }},
            "storeCluster": {"create": true, "name": STORES, "spec": {
                "replicas": 3,
                "storage": {"size": "1Gi"},
                "engine": {"memory": "64Mi"},
                "resources": {"requests": {"cpu": "50m", "memory": "128Mi"}, "limits": {"memory": "768Mi"}},
            }},
            "router": {"create": true, "name": ROUTER, "spec": {
                "routing": {"replicas": 2, "resources": small},
                // The suite's Redis client has no TLS. The quickstart and `k8s-install` test proxies with it.
                "proxy": {"replicas": 2, "resources": small, "tables": PROXY_TABLES, "tls": {"enabled": false}},
            }},
        })
    }

    /// Waits until everything of the installation is ready about its present spec.
    pub async fn settled(&self, wait: Duration) -> Result<()> {
        for (kind, name) in [("controlplane", CONTROL_PLANE), ("storecluster", STORES), ("router", ROUTER)] {
            self.object_settled(kind, name, wait).await?;
        }
        Ok(())
    }

    /// Waits until an object is ready about its present spec.
    pub async fn object_settled(&self, kind: &str, name: &str, wait: Duration) -> Result<()> {
        let ask = || async {
            let Some(object) = self.kube.find(&[kind, name]).await? else {
                return Ok(Err(format!("{kind} {name} is not there")));
            };
            let fine = if kind == "storecluster" {
                state::stores_settled(&object)
            } else {
                state::is_settled(&object)
            };
            Ok(if fine { Ok(()) } else { Err(state::shown(&object)) })
        };
        self.kube.until(&format!("{kind} {name} ready"), wait, ask).await
    }

    /// Brings the StoreCluster back to what the suite installs, whatever an earlier case did to it.
    async fn restore(&self) -> Result<()> {
        if self.kube.find(&["storecluster", STORES]).await?.is_some() {
            let spec =
                json!({"replicas": 3, "image": self.image(TAG), "paused": false, "replacementPolicy": null});
            self.kube.patch("storecluster", STORES, &json!({"spec": spec})).await?;
        }
        // A case that was cut short may have left the gate off.
        self.kube.kubectl(&["set", "env", OPERATOR, "UNDB_UNSAFE_GATE-"]).await.map(|_| ())
    }

    /// Waits until all Pods of the operator are of its newest template.
    pub async fn operator_rolled_out(&self) -> Result<()> {
        self.kube.kubectl(&["rollout", "status", OPERATOR, "--timeout=110s"]).await.map(|_| ())
    }

    /// The image of the roles.
    pub fn image(&self, tag: &str) -> String {
        self.images.name("undb", tag)
    }

    /// The image of the suite's own Pods.
    pub fn client_image(&self) -> String {
        self.images.name("undb-e2e", TAG)
    }

    /// A Pod of the suite's own, made anew, once it runs.
    pub async fn restart_pod(&self, name: &str, pod: &Value) -> Result<()> {
        self.kube
            .kubectl(&["delete", "pod", name, "--ignore-not-found", "--wait", "--grace-period=1"])
            .await?;
        self.kube.apply(pod).await?;
        let ask = || async {
            let pod = self.kube.get(&["pod", name]).await?;
            let phase = pod["status"]["phase"].as_str().unwrap_or_default().to_owned();
            Ok(if phase == "Running" {
                Ok(())
            } else {
                Err(format!("{phase} {}", pod["status"]["containerStatuses"]))
            })
        };
        self.kube.until(&format!("Pod {name} runs"), POD_WAIT, ask).await
    }

    /// A table, once all its shards are available.
    pub async fn table(&self, name: &str, stores: &str, shards: u32) -> Result<()> {
        self.kube.apply(&objects::table(name, stores, shards)).await?;
        self.object_settled("table", name, Duration::from_secs(120)).await
    }

    /// Names of the nodes that take Pods, those that are ready first.
    pub async fn nodes(&self) -> Result<Vec<String>> {
        let mut nodes = self.kube.list(&["nodes"]).await?;
        nodes.retain(|node| !state::is_control_plane(node));
        nodes.sort_by_key(|node| (state::condition(node, "Ready") != Some("True"), state::name(node)));
        Ok(nodes.iter().map(state::name).collect())
    }

    /// How many stores a StoreCluster is to have. Its Pods are fewer for a moment after a drain, before its status says so.
    pub async fn stores_wanted(&self, name: &str) -> Result<usize> {
        let replicas = self.kube.get(&["storecluster", name]).await?["spec"]["replicas"].as_u64();
        Ok(replicas.unwrap_or(0) as usize)
    }

    /// Pods of a StoreCluster, by name.
    pub async fn store_pods(&self, stores: &str) -> Result<Vec<Value>> {
        let selector = format!("undb.io/component=store,undb.io/store-cluster={stores}");
        let mut pods = self.kube.list(&["pods", "-l", &selector]).await?;
        pods.sort_by_key(state::name);
        Ok(pods)
    }

    /// Pods of a component: meta, control, access, routing, proxy; `operator` is the operator's.
    pub async fn pods_of(&self, component: &str) -> Result<Vec<Value>> {
        let selector = format!("undb.io/component={component}");
        self.kube.list(&["pods", "-l", &selector]).await
    }

    /// `kubectl drain`, as a person types it; the suite's own Pods stay. Repeated until it is through.
    pub async fn drain(&self, node: &str, wait: Duration) -> Result<String> {
        self.drain_selected(node, &format!("!{OWN_LABEL}"), wait).await
    }

    /// Drains a node of the Pods that a label selector matches.
    pub async fn drain_selected(&self, node: &str, selector: &str, wait: Duration) -> Result<String> {
        let timeout = format!("--timeout={}s", wait.as_secs());
        let pods = format!("--pod-selector={selector}");
        let args = ["drain", node, "--ignore-daemonsets", "--delete-emptydir-data", &pods, &timeout];
        let started = std::time::Instant::now();
        loop {
            let ended = self.kube.try_kubectl_for(&args, wait + Duration::from_secs(10)).await?;
            // kubectl gives up on a Pod if a call of the webhook fails, as it can when the operator is evicted too.
            if ended.ok || !ended.err.contains("failed calling webhook") || started.elapsed() > wait {
                return super::kube::must("kubectl", &args, ended);
            }
            self.steps.say(format_args!("repeating the drain of {node}: the webhook did not answer"));
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Makes a node usable again.
    pub async fn uncordon(&self, node: &str) -> Result<()> {
        self.kube.kubectl(&["uncordon", node]).await.map(|_| ())
    }

    /// What a case that was cut short left. On a cluster of somebody else nodes may be cordoned on purpose.
    async fn uncordon_all(&self) -> Result<()> {
        if self.machines.is_none() {
            return Ok(());
        }
        for node in self.nodes().await? {
            self.uncordon(&node).await?;
        }
        Ok(())
    }

    /// Returns the same cluster with another namespace, for a second installation.
    pub fn beside(&self, suffix: &str) -> Stage {
        let kube = Kube { namespace: format!("{}-{suffix}", self.kube.namespace), ..self.kube.clone() };
        Stage {
            kube,
            machines: self.machines,
            steps: Steps::new(self.case),
            images: Images::new(),
            case: self.case,
        }
    }

    /// Removes release, objects and namespace, whatever state they are in.
    pub async fn clear_namespace(&self) -> Result<()> {
        if self.kube.find(&["namespace", &self.kube.namespace]).await?.is_some() {
            if self.is_installed().await? {
                self.kube.helm(&["uninstall", RELEASE, "--wait", "--timeout", "100s"]).await?;
            }
            self.forget_finalizers().await?;
            self.kube.kubectl(&["delete", "namespace", &self.kube.namespace, "--wait=false"]).await?;
            // If Kubernetes finds a Pod, it looks at the namespace again only after half of the Pod's grace period.
            self.kube
                .kubectl(&["delete", "pods", "--all", "--grace-period=0", "--force", "--wait=false"])
                .await?;
            let args = [
                "delete",
                "namespace",
                &self.kube.namespace,
                "--ignore-not-found",
                "--wait",
                "--timeout=180s",
            ];
            let ended = self.kube.try_kubectl_for(&args, Duration::from_secs(200)).await?;
            super::kube::must("kubectl", &args, ended)?;
        }
        Ok(())
    }

    /// The same, and the definitions and all that belongs to no namespace.
    pub async fn clear(&self) -> Result<()> {
        self.clear_namespace().await?;
        self.refuse_others().await?;
        let kinds = "clusterroles,clusterrolebindings,validatingwebhookconfigurations,mutatingwebhookconfigurations,\
            priorityclasses,validatingadmissionpolicybindings,validatingadmissionpolicies";
        let label = "app.kubernetes.io/name=undb-operator";
        self.kube.kubectl(&["delete", kinds, "-l", label, "--ignore-not-found"]).await?;
        let crds = self.definitions().await?;
        if crds.is_empty() {
            return Ok(());
        }
        let args: Vec<&str> = ["delete", "crd", "--ignore-not-found"]
            .into_iter()
            .chain(crds.iter().map(String::as_str))
            .collect();
        self.kube.kubectl(&args).await?;
        Ok(())
    }

    /// With the definitions go all objects of the cluster: nobody else's may be among them.
    async fn refuse_others(&self) -> Result<()> {
        let kinds = "controlplanes,storeclusters,stores,routers,tables";
        let namespaces = "jsonpath={.items[*].metadata.namespace}";
        // They are not there at all: nothing goes.
        let found = self.kube.try_kubectl(&["get", kinds, "--all-namespaces", "-o", namespaces]).await?;
        let found = if found.ok { found.out } else { String::new() };
        match found.split_whitespace().find(|namespace| *namespace != self.kube.namespace) {
            None => Ok(()),
            Some(other) => Err(HarnessError::Other(format!(
                "this case removes the resource definitions, and namespace {other} has objects of UNDB; give it \
                 a cluster of its own"
            ))),
        }
    }

    /// The names of our resource definitions that are there.
    async fn definitions(&self) -> Result<Vec<String>> {
        let all = self.kube.kubectl(&["get", "crd", "-o", "jsonpath={.items[*].metadata.name}"]).await?;
        Ok(all.split_whitespace().filter(|name| name.ends_with(".undb.io")).map(String::from).collect())
    }

    /// Takes the finalizer off every object of ours: it is the operator's, which is gone.
    async fn forget_finalizers(&self) -> Result<()> {
        let kinds = self.definitions().await?.join(",");
        if kinds.is_empty() {
            return Ok(());
        }
        for object in self.kube.list(&[&kinds]).await? {
            if object["metadata"]["finalizers"].is_array() {
                let kind = format!("{}.undb.io", object["kind"].as_str().unwrap_or_default());
                let patch = json!({"metadata": {"finalizers": null}}).to_string();
                // It may be gone by now.
                self.kube
                    .try_kubectl(&["patch", &kind, &state::name(&object), "--type", "merge", "-p", &patch])
                    .await?;
            }
        }
        Ok(())
    }

    /// The verdict of a case: its figure, or everything kept and said where.
    pub async fn finish(self, result: Result<String, Failure>) -> Result<String, Failure> {
        let summary = self.steps.summary();
        self.steps.say(format_args!("steps: {summary}"));
        match result {
            Ok(figure) => Ok(figure),
            Err(Failure::Harness(error)) => Err(self.kept(error).await.into()),
            Err(Failure::Found(text)) => {
                let error = self.kept(HarnessError::Other(text)).await;
                Err(Failure::Found(error.to_string()))
            }
            Err(missing) => Err(missing),
        }
    }

    /// The error with the folder where everything is.
    async fn kept(&self, error: HarnessError) -> HarnessError {
        match keep::everything(&self.kube, self.case).await {
            Ok(dir) => HarnessError::Other(format!(
                "{error}\nobjects, events and logs are kept in {}",
                dir.display()
            )),
            Err(problem) => HarnessError::Other(format!("{error}\n(nothing could be kept: {problem})")),
        }
    }
}

/// The cluster of KUBECONFIG, which e2e/run sets.
fn connect() -> Result<Kube> {
    let config = std::env::var_os("KUBECONFIG").map(PathBuf::from).filter(|path| path.is_file());
    let config = config.ok_or_else(|| {
        HarnessError::Other("KUBECONFIG names no file; next: run the case with e2e/kind/run".into())
    })?;
    let namespace = std::env::var("UNDB_E2E_NAMESPACE").unwrap_or_else(|_| NAMESPACE.into());
    Ok(Kube { config, namespace })
}
