//! A real Kubernetes control plane for tests of scheduling, admission and server-side apply.
//!
//! The first test that needs it starts `e2e/kind/api-server` and installs the CRDs. All tests of this program share
//! it, each in its own [`Namespace`]. The script stops when its standard input closes, so it never outlives this
//! program. There is no kubelet: a test writes the status of Nodes and Pods itself.
//!
//! `e2e/kind/cluster install` installs the programs. Without them the tests are skipped, or fail if UNDB_REQUIRE_ALL
//! is set.

use async_trait::async_trait;
use k8s_openapi::api::core::v1::{self as core, ServiceAccount};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{Patch, PatchParams};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::core::PartialObjectMetaExt;
use kube::{Api, Client, Config, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::fmt::Debug;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use undb_operator::apply::Object;
use undb_operator::control::{Connector, ControlApi};
use undb_operator::ctx::{Ctx, Settings};
use undb_operator::driver::{self, Reconcile};
use undb_operator::error::{Error, Result};
use undb_runtime::Shutdown;

/// How long a test waits before it fails. Only a failing test waits this long.
const PATIENCE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(50);
/// The script's exit code when the programs are not installed.
const NOT_INSTALLED: i32 = 3;
/// What kube-controller-manager runs. The node lifecycle controller is left out, so Nodes stay as a test wrote them.
const CONTROLLERS: &str = "namespace,resourcequota,garbagecollector,deployment,replicaset,statefulset,\
                           disruption,persistentvolume-binder,pvc-protection";

struct Server {
    kubeconfig: Kubeconfig,
    /// Keeps the script's standard input open.
    _script: Child,
}

/// Returns None if the programs are not installed.
fn start() -> Result<Option<Server>, String> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../e2e/kind/api-server");
    let dir = tempfile::Builder::new().prefix("undb-api-server").tempdir().expect("a directory").keep();
    let log = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("api-server.log");
    let output = File::create(&log).expect("a log file");
    // A static value is never dropped, so the shell removes the directory.
    let mut child = Command::new("sh")
        .args(["-c", r#"trap : INT TERM; "$0" "$1" --controllers "$2"; code=$?; rm -rf "$1"; exit $code"#])
        .args([&script, &dir])
        .arg(CONTROLLERS)
        .stdin(Stdio::piped())
        .stdout(output.try_clone().expect("a second handle"))
        .stderr(output)
        .spawn()
        .expect("sh starts");
    let deadline = Instant::now() + PATIENCE;
    let cause = loop {
        let kubeconfig = Kubeconfig::read_from(dir.join("kubeconfig")).ok();
        if let Some(kubeconfig) = kubeconfig.filter(|found| found.current_context.is_some()) {
            return Ok(Some(Server { kubeconfig, _script: child }));
        }
        match child.try_wait().expect("the script's state") {
            Some(status) if status.code() == Some(NOT_INSTALLED) => return Ok(None),
            Some(status) => break status.to_string(),
            None if Instant::now() > deadline => break "it is not ready".to_owned(),
            None => std::thread::sleep(POLL),
        }
    };
    Err(format!("{}: {cause}\n{}", script.display(), std::fs::read_to_string(log).unwrap_or_default()))
}

/// A client belongs to the runtime that made it, so each test makes its own.
async fn connect() -> Option<Client> {
    static SERVER: OnceLock<Result<Option<Server>, String>> = OnceLock::new();
    let Some(server) = SERVER.get_or_init(start).as_ref().expect("the API server starts") else {
        let why = "kube-apiserver is not installed; run `e2e/kind/cluster install`";
        assert!(std::env::var_os("UNDB_REQUIRE_ALL").is_none(), "{why}");
        eprintln!("SKIPPED: {why}");
        return None;
    };
    undb_runtime::tls::install_default_provider();
    let config =
        Config::from_custom_kubeconfig(server.kubeconfig.clone(), &KubeConfigOptions::default()).await;
    let mut config = config.expect("a kubeconfig");
    // Like the operator's own client, it does not repeat a refused request.
    config.default_retry = false;
    config.proxy_url = None;
    let client = Client::try_from(config).expect("a client");
    static DEFINITIONS: tokio::sync::OnceCell<()> = tokio::sync::OnceCell::const_new();
    DEFINITIONS.get_or_init(|| install_definitions(&client)).await;
    Some(client)
}

async fn install_definitions(client: &Client) {
    let api: Api<CustomResourceDefinition> = Api::all(client.clone());
    let install = async |(_, yaml): (String, String)| {
        let name = apply(&api, serde_yaml::from_str(&yaml).expect("YAML")).await.expect("a CRD").name_any();
        eventually(&format!("{name} is established"), async || {
            let conditions = api.get(&name).await.ok()?.status?.conditions?;
            conditions.iter().any(|c| c.type_ == "Established" && c.status == "True").then_some(())
        })
        .await;
    };
    futures::future::join_all(undb_operator::crds::render().into_iter().map(install)).await;
}

/// Applies an object as a user would. Its `apiVersion` and `kind` are filled in.
pub async fn apply<K>(api: &Api<K>, mut object: Value) -> kube::Result<K>
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned,
{
    object["apiVersion"] = json!(K::api_version(&()));
    object["kind"] = json!(K::kind(&()));
    let name = object["metadata"]["name"].as_str().expect("the object has a name");
    api.patch(name, &PatchParams::apply("test").force(), &Patch::Apply(&object)).await
}

/// Polls until `check` returns a value. `what` completes the sentence "waited in vain until".
pub async fn eventually<T>(what: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + PATIENCE;
    loop {
        if let Some(value) = check().await {
            return value;
        }
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        tokio::time::sleep(POLL).await;
    }
}

/// The namespace of one test, with an administrator's client.
pub struct Namespace {
    pub name: String,
    pub client: Client,
}

impl Namespace {
    /// Creates the namespace, whose name no other test may use. Returns None if the test must be skipped.
    pub async fn new(name: &str) -> Option<Self> {
        let namespace = Self { name: name.into(), client: connect().await? };
        let named = |name: &str| json!({"metadata": {"name": name}});
        apply(&namespace.all::<core::Namespace>(), named(name)).await.expect("a namespace");
        // Admission refuses Pods until this exists.
        namespace.apply::<ServiceAccount>(named("default")).await;
        Some(namespace)
    }

    pub fn api<K: Object>(&self) -> Api<K> {
        Api::namespaced(self.client.clone(), &self.name)
    }

    /// The API of a kind that has no namespace. Other tests see these objects too.
    pub fn all<K: Resource<DynamicType = ()>>(&self) -> Api<K> {
        Api::all(self.client.clone())
    }

    /// Applies an object that the API server must accept.
    pub async fn apply<K: Object>(&self, object: Value) -> K {
        apply(&self.api(), object).await.expect("the object is accepted")
    }

    /// The context of an operator that watches only this namespace and reaches control planes through `control`.
    pub fn ctx(&self, control: impl Connector + 'static) -> Arc<Ctx> {
        let settings = Settings {
            image: "undb:test".into(),
            namespace: self.name.clone(),
            pod_name: "undb-operator".into(),
            watch_namespaces: vec![self.name.clone()],
            ..Settings::default()
        };
        Ctx::new(self.client.clone(), settings, Arc::new(control))
    }

    /// Reconciles one object once, and returns the object as it is afterwards. A failure shows in its status.
    pub async fn reconcile<R: Reconcile>(&self, ctx: &Arc<Ctx>, name: &str) -> R::Kind {
        let api = self.api::<R::Kind>();
        let metadata = api.get(name).await.expect("the object exists").meta().clone();
        let named = Arc::new(metadata.into_response_partial());
        if let Err(error) = driver::reconcile::<R>(named, ctx.clone()).await {
            eprintln!("reconciling {name} failed: {error}");
        }
        api.get(name).await.expect("the object still exists")
    }
}

/// Runs the controller of one kind, with its watches, until the result is dropped.
pub fn run<R: Reconcile>(ctx: &Arc<Ctx>) -> JoinSet<Result<()>> {
    let mut running = JoinSet::new();
    running.spawn(driver::run::<R>(ctx.clone(), Shutdown::new(Duration::ZERO)));
    running
}

/// A connector for tests in which no UNDB control plane answers.
pub struct NoControlPlane;

#[async_trait]
impl Connector for NoControlPlane {
    async fn connect(&self, namespace: &str, control_plane: &str) -> Result<Arc<dyn ControlApi>> {
        Err(Error::ControlPlaneUnreachable {
            namespace: namespace.into(),
            control_plane: control_plane.into(),
            cause: "this test runs none".into(),
        })
    }
}

#[tokio::test]
async fn the_operator_runs_against_the_real_api_server() {
    use undb_crd::{ControlPlane, Store, StoreCluster};
    use undb_operator::store_cluster::StoreClusters;
    let Some(ns) = Namespace::new("harness").await else { return };
    let ctx = ns.ctx(NoControlPlane);
    ns.apply::<ControlPlane>(json!({"metadata": {"name": "undb"}, "spec": {}})).await;
    ns.apply::<StoreCluster>(json!({"metadata": {"name": "main"}, "spec": {"replicas": 1}})).await;
    let cluster = ns.reconcile::<StoreClusters>(&ctx, "main").await;
    assert_eq!(cluster.status.expect("a status").next_ordinal, 1);

    let _running = run::<StoreClusters>(&ctx);
    ns.apply::<StoreCluster>(json!({"metadata": {"name": "main"}, "spec": {"replicas": 2}})).await;
    eventually("the second Store exists", async || ns.api::<Store>().get("main-1").await.ok()).await;
}
