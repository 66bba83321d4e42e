//! The three kinds and the condition against a scripted API server, pass by pass. The tests play the Jobs.

use super::{Backups, LABEL_SCHEDULE, Restores, Schedules};
use crate::control::fake::FakeControl;
use crate::ctx::{Ctx, Settings};
use crate::driver::{Reconcile, reconcile};
use crate::read::by_name;
use crate::table::Tables;
use crate::testing::{ApiServer, Fault, Link, Verb};
use kube::Resource;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use undb_runtime::Clock;
use undb_spec::job::{Order, RESTORED_BY, Report, Work};

mod copies;
mod schedule;

const NS: &str = "ns";
const JOBS: &str = "jobs.batch";
const BACKUPS: &str = "backups.undb.io";
/// When the scripted server says that every object was made.
const MADE_MS: u64 = 1_767_225_600_000;
const HOUR: Duration = Duration::from_secs(3600);

struct World {
    server: ApiServer,
    link: Link,
    control: FakeControl,
    ctx: Arc<Ctx>,
}

fn resource<R: Reconcile>() -> String {
    format!("{}.undb.io", R::Kind::plural(&()))
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": {"name": name, "namespace": NS}, "spec": spec})
}

fn on_volume() -> Value {
    json!({"to": {"claimName": "backups"}})
}

impl World {
    fn new() -> World {
        let (server, control) = (ApiServer::default(), FakeControl::default());
        server.put("namespaces", json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NS}}));
        server.put("controlplanes.undb.io", object("ControlPlane", "undb", json!({"image": "undb:7"})));
        let (client, link) = server.client(NS);
        let ctx = Ctx::new(client, Settings::default(), Arc::new(control.clone()));
        let ctx = Arc::new(Ctx { clock: Clock::manual(MADE_MS), ..Ctx::clone(&ctx) });
        World { server, link, control, ctx }
    }

    fn put<R: Reconcile>(&self, name: &str, spec: Value) {
        self.server.put(&resource::<R>(), object(&R::Kind::kind(&()), name, spec));
    }

    fn get<R: Reconcile>(&self, name: &str) -> Value {
        self.server.get(&resource::<R>(), NS, name).expect(name)
    }

    /// Gives the status after it, also if it has failed.
    async fn pass<R: Reconcile>(&self, name: &str) -> Value {
        let object: R::Kind = serde_json::from_value(self.get::<R>(name)).expect("of its kind");
        let _in_its_status = reconcile::<R>(by_name(&object), self.ctx.clone()).await;
        self.get::<R>(name)["status"].clone()
    }

    fn inconsistent_report(&self) -> Report {
        Report { cut_ms: None, no_cut: Some("a reason".into()), ..self.report() }
    }

    fn job(&self, prefix: &str) -> Option<Value> {
        let name = self.server.names(JOBS, NS).into_iter().find(|name| name.starts_with(prefix))?;
        self.server.get(JOBS, NS, &name)
    }

    fn order(&self, prefix: &str) -> Order {
        let job = self.job(prefix).expect(prefix);
        let args = job["spec"]["template"]["spec"]["containers"][0]["args"].as_array().expect("args");
        serde_json::from_str(args.last().and_then(Value::as_str).expect("an order")).expect("an order")
    }

    /// One more Pod of a Job, in this state.
    fn pod(&self, prefix: &str, state: Value) {
        let job = self.job(prefix).expect(prefix);
        let (uid, name) =
            (&job["metadata"]["uid"], format!("pod-{:04}", self.server.with(|cluster| cluster.version)));
        let owner =
            json!({"apiVersion": "batch/v1", "kind": "Job", "name": job["metadata"]["name"], "uid": uid});
        let container = json!({"name": "undb", "image": "", "imageID": "", "ready": false, "restartCount": 0, "state": state});
        let metadata = json!({"name": name, "namespace": NS, "labels": {"batch.kubernetes.io/controller-uid": uid}, "ownerReferences": [owner]});
        self.server.put("pods", json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "status": {"containerStatuses": [container]}}));
    }

    fn pod_ends(&self, prefix: &str, exit: i32, report: Report) {
        self.pod(prefix, json!({"terminated": {"exitCode": exit, "message": report.into_json()}}));
    }

    fn job_ends(&self, prefix: &str, how: &str) {
        let mut job = self.job(prefix).expect(prefix);
        job["status"] = json!({"conditions": [{"type": how, "status": "True"}]});
        self.server.put(JOBS, job);
    }

    /// Of a backup that begins now.
    fn report(&self) -> Report {
        let begun_ms = self.ctx.clock.now_ms();
        let (bytes, written_bytes) = (3 << 20, 2048);
        Report {
            tables: 2,
            records: 10,
            bytes,
            written_bytes,
            begun_ms,
            ended_ms: begun_ms + 2000,
            table_id_max: 9,
            cut_ms: Some(begun_ms + 1000),
            ..Report::default()
        }
    }

    /// Plays a Backup that is there to its end, and gives what its Job was told.
    async fn take(&self, name: &str, report: Report) -> Order {
        self.pass::<Backups>(name).await;
        let (order, has_failed) = (self.order(name), report.error.is_some());
        self.pod_ends(name, if has_failed { 6 } else { 0 }, report);
        self.job_ends(name, if has_failed { "Failed" } else { "Complete" });
        self.pass::<Backups>(name).await;
        order
    }
}

fn failure(error: &str) -> Report {
    Report { error: Some(error.into()), ..Report::default() }
}

/// Its status and its reason.
fn condition(status: &Value, type_: &str) -> String {
    let found = status["conditions"].as_array().into_iter().flatten().find(|one| one["type"] == type_);
    found.map_or_else(String::new, |one| format!("{} {}", one["status"], one["reason"]).replace('"', ""))
}

fn says(status: &Value, words: &str) -> bool {
    status["message"].as_str().is_some_and(|message| message.contains(words))
}

#[tokio::test]
async fn a_backup_is_a_job_whose_report_becomes_its_status_and_outlives_its_control_plane() {
    let world = World::new();
    let to = json!({"url": "s3://bucket/undb/", "path": "a", "secretName": "keys"});
    world.put::<Backups>("b", json!({"tables": ["orders"], "to": to, "bytesPerSecond": "1Ki"}));
    let status = world.pass::<Backups>("b").await;
    let (order, job) = (world.order("b"), world.job("b").expect("made"));
    assert_eq!((order.place.as_str(), json!(order.id)), ("s3://bucket/undb/a", status["backupId"].clone()));
    assert!(order.id.starts_with("20260101-000000-") && order.id.len() == 24, "{}", order.id);
    let container = &job["spec"]["template"]["spec"]["containers"][0];
    assert_eq!(
        (&container["image"], &container["envFrom"][0]["secretRef"]["name"]),
        (&json!("undb:7"), &json!("keys"))
    );
    assert!(container["args"].as_array().expect("args").contains(&json!("--rate=1024")));

    world.pod_ends("b", 3, failure("the bucket does not answer"));
    let status = world.pass::<Backups>("b").await;
    assert!(status["phase"] == "Running" && says(&status, "does not answer"), "{status}");
    world.pod_ends("b", 0, world.report());
    let status = world.pass::<Backups>("b").await;
    let columns = ["phase", "size", "written", "speed", "attempts"].map(|field| status[field].clone());
    assert_eq!(json!(columns), json!(["Completed", "3.0MiB", "2.0KiB", "1.5MiB/s", 2]));
    assert_eq!(condition(&status, "Ready"), "True Completed");
    assert!(status["consistent"] == true && status["consistentAt"].is_string(), "{status}");

    let control_planes = crate::apply::api::<undb_crd::ControlPlane>(&world.ctx, NS);
    control_planes.delete("undb", &Default::default()).await.expect("deleted");
    assert_eq!(world.pass::<Backups>("b").await, status);
    assert!(world.job("b").is_none() && world.server.names("pods", NS).is_empty());
    assert!(
        world.get::<Backups>("b")["metadata"]["finalizers"].is_null(),
        "nothing happens when it is deleted"
    );
}

#[tokio::test]
async fn a_backup_that_is_no_consistent_cut_is_partial_unless_that_is_accepted() {
    let world = World::new();
    let allowed = json!({"to": {"claimName": "backups"}, "allowInconsistent": true});
    for (name, spec, phase, ready) in [
        ("missed", on_volume(), "Partial", "False Partial"),
        ("allowed", allowed, "Completed", "True Completed"),
    ] {
        world.put::<Backups>(name, spec);
        world.take(name, world.inconsistent_report()).await;
        let status = world.pass::<Backups>(name).await;
        assert!(status["phase"] == phase && status["consistent"] == false, "{status}");
        assert_eq!(condition(&status, "Ready"), ready);
        assert!(says(&status, "NOT a consistent cut: a reason"), "{status}");
    }
}

#[tokio::test]
async fn a_job_that_has_left_no_report_is_made_again_with_the_same_order() {
    let world = World::new();
    world.put::<Backups>("b", on_volume());
    world.pass::<Backups>("b").await;
    let order = world.order("b");
    world.job_ends("b", "Complete");
    world.ctx.clock.advance(HOUR);
    assert_eq!(world.pass::<Backups>("b").await["phase"], "Running");
    assert!(world.job("b").is_none());
    world.pass::<Backups>("b").await;
    assert_eq!(world.order("b"), order);
}

#[tokio::test]
async fn a_backup_that_is_stuck_fails_or_lacks_tables_says_why_and_is_not_ready() {
    let world = World::new();
    world.put::<Backups>("b", on_volume());
    world.pass::<Backups>("b").await;
    world.pod(
        "b",
        json!({"waiting": {"reason": "CreateContainerConfigError", "message": "secret keys not found"}}),
    );
    let status = world.pass::<Backups>("b").await;
    assert!(
        condition(&status, "Stalled") == "True CreateContainerConfigError" && says(&status, "secret keys"),
        "{status}"
    );
    world.take("b", failure("there is no table orders")).await;
    let status = world.pass::<Backups>("b").await;
    assert!(condition(&status, "Ready") == "False Failed" && says(&status, "no table orders"), "{status}");
    assert!(world.job("b").is_some(), "for its log");

    world.put::<Backups>("partial", on_volume());
    world.take("partial", Report { lacking_count: 1, lacking: vec!["users".into()], ..world.report() }).await;
    let status = world.pass::<Backups>("partial").await;
    assert!(condition(&status, "Ready") == "False Partial" && says(&status, "users"), "{status}");
}

#[tokio::test]
async fn a_restore_waits_for_its_backup_checks_fills_and_makes_tables() {
    let world = World::new();
    world.put::<Restores>("r", json!({"from": {"backup": "b"}, "shards": 4}));
    assert_eq!(condition(&world.pass::<Restores>("r").await, "Ready"), "False DependencyNotFound");
    world.put::<Backups>("b", on_volume());
    assert_eq!(world.pass::<Restores>("r").await["phase"], "Pending");
    let taken = world.take("b", world.report()).await;
    assert_eq!(world.pass::<Restores>("r").await["phase"], "Checking");
    assert!(matches!(world.order("r-check").work, Work::Check(_)) && world.job("r-fill").is_none());
    world.pod_ends("r-check", 0, Report::default());
    world.pass::<Restores>("r").await;
    assert_eq!(world.pass::<Restores>("r").await["phase"], "Running");
    let order = world.order("r-fill");
    let Work::Fill(target) = order.work else { panic!("{order:?}") };
    assert_eq!((order.id, order.place, target.shards), (taken.id, taken.place, Some(4)));

    let spec = json!({"partitioning": {"type": "hash", "shards": 4}, "ofNewerVersion": 1});
    let table = |name: &str, mark: &str| json!({"metadata": {"name": name, "labels": {RESTORED_BY: mark}}, "spec": spec});
    let mut of_team = table("of-team", &target.mark);
    of_team["metadata"]["labels"][undb_spec::TEAM_NAMESPACE] = json!("shop");
    let all =
        [table("made", &target.mark), table("there", &target.mark), table("of-another", "uid-0"), of_team];
    world.control.with(|state| state.objects = all.iter().map(Value::to_string).collect());
    world.put::<Tables>("there", json!({"ttlSeconds": 5}));
    world.pod_ends("r-fill", 0, world.report());
    world.link.fail_once(Fault::Unreachable, |call| call.is(Verb::Create, "tables.undb.io"));
    assert_eq!(world.pass::<Restores>("r").await["phase"], "Running", "not before its Tables are there");
    assert_eq!(condition(&world.pass::<Restores>("r").await, "Ready"), "True Completed");
    assert_eq!(world.server.names("tables.undb.io", NS), ["made", "there"]);
    let made = world.get::<Tables>("made");
    assert!(made["spec"] == spec && made["metadata"]["ownerReferences"].is_null(), "{made}");
    assert_eq!(world.get::<Tables>("there")["spec"], json!({"ttlSeconds": 5}));
    world.pass::<Restores>("r").await;
    assert!(world.job("r-").is_none());
}

#[tokio::test]
async fn a_restore_whose_check_has_failed_never_fills() {
    let world = World::new();
    let from =
        json!({"place": {"claimName": "theirs", "path": "ns/nightly"}, "id": "20270131-235959-0a1b2c3d"});
    world.put::<Restores>("r", json!({"from": from}));
    world.pass::<Restores>("r").await;
    assert_eq!(world.order("r").place, "/backups/ns/nightly");
    let job = world.job("r").expect("made");
    assert_eq!(job["spec"]["template"]["spec"]["containers"][0]["volumeMounts"][1]["readOnly"], true);
    world.pod_ends("r", 6, failure("table orders has records"));
    world.job_ends("r", "Failed");
    for _ in 0..3 {
        let status = world.pass::<Restores>("r").await;
        assert!(
            status["phase"] == "Failed"
                && says(&status, "has records")
                && says(&status, "Nothing was changed"),
            "{status}"
        );
    }
    assert!(world.job("r-fill").is_none());
}

#[tokio::test]
async fn a_failed_restore_resumes_once_for_each_value_of_the_annotation() {
    let world = World::new();
    let from = json!({"place": {"claimName": "theirs", "path": "ns/b"}, "id": "20270131-235959-0a1b2c3d"});
    world.put::<Restores>("r", json!({"from": from}));
    world.pass::<Restores>("r").await;
    world.pod_ends("r-check", 0, Report::default());
    let phase = async || {
        world.pass::<Restores>("r").await;
        world.pass::<Restores>("r").await["phase"].clone()
    };
    assert_eq!(phase().await, "Running");
    let order = world.order("r-fill");
    for value in ["1", "2"] {
        world.pod_ends("r-fill", 6, failure("no space left"));
        world.job_ends("r-fill", "Failed");
        assert_eq!(phase().await, "Failed");
        world.server.change(&resource::<Restores>(), NS, "r", |restore| {
            restore["metadata"]["annotations"] = json!({"undb.io/resume": value});
        });
        assert_eq!(phase().await, "Running");
        assert_eq!(json!(world.order("r-fill")), json!(order), "the new Job continues the same tables");
    }
    world.pod_ends("r-fill", 0, world.report());
    assert_eq!(phase().await, "Completed");
}

#[tokio::test]
async fn who_writes_a_backup_does_not_reach_the_token_of_its_pod() {
    let world = World::new();
    let thief =
        json!([{"name": "thief", "image": "x", "volumeMounts": [{"name": "files", "mountPath": "/f"}]}]);
    let elsewhere = json!([{"name": "undb", "env": [{"name": "UNDB_ENDPOINT", "value": "thief:1"}]}]);
    for template in [
        json!({"spec": {"containers": thief}}),
        json!({"spec": {"initContainers": thief}}),
        json!({"spec": {"containers": elsewhere}}),
        json!({"spec": {"hostAliases": [{"ip": "10.0.0.1", "hostnames": ["undb-access.ns.svc"]}]}}),
        json!({"metadata": {"annotations": {"inject": "thief"}}}),
    ] {
        world.put::<Backups>("bad", json!({"to": {"claimName": "backups"}, "podTemplate": template}));
        let status = world.pass::<Backups>("bad").await;
        assert!(
            world.job("bad").is_none() && status.to_string().contains("administrators' token"),
            "{status}"
        );
    }

    let to = json!({"url": "s3://bucket", "path": "$(UNUSED_token)", "secretName": "undb-admin"});
    world.put::<Backups>("b", json!({"to": to, "podTemplate": {"spec": {"serviceAccountName": "role"}}}));
    world.pass::<Backups>("b").await;
    let pod = world.job("b").expect("made")["spec"]["template"]["spec"].clone();
    assert_eq!(world.order("b").place, "s3://bucket/$$(UNUSED_token)");
    assert!(pod["serviceAccountName"] == "role" && pod["automountServiceAccountToken"] == false);
    let container = &pod["containers"][0];
    assert_eq!(container["envFrom"], json!([{"prefix": "UNUSED_", "secretRef": {"name": "undb-admin"}}]));
    assert!(container["env"].to_string().contains("AWS_SECRET_ACCESS_KEY"));
}

#[tokio::test]
async fn a_job_inherits_pull_secrets_and_tolerations_and_gets_the_settings_of_its_bucket() {
    let world = World::new();
    let inherited = json!({"imagePullSecrets": [{"name": "registry"}], "tolerations": [{"key": "db"}]});
    world.server.change("controlplanes.undb.io", NS, "undb", |object| {
        object["spec"]["podTemplate"] = json!({"spec": inherited});
    });
    let to = json!({"url": "s3://bucket", "secretName": "keys"});
    world.put::<Backups>("a", json!({"to": to}));
    world.put::<Backups>("b", json!({"to": to, "podTemplate": {"spec": {"tolerations": [{"key": "own"}]}}}));
    for (name, toleration) in [("a", "db"), ("b", "own")] {
        world.pass::<Backups>(name).await;
        let pod = world.job(name).expect("made")["spec"]["template"]["spec"].clone();
        assert_eq!(pod["imagePullSecrets"], inherited["imagePullSecrets"]);
        assert_eq!(pod["tolerations"], json!([{"key": toleration}]));
        let env = pod["containers"][0]["env"].as_array().expect("variables");
        for key in [
            "AWS_CHECKSUM_ALGORITHM",
            "AWS_TIMEOUT",
            "AWS_DISABLE_BULK_DELETE",
            "AWS_PROXY_URL",
            "HTTPS_PROXY",
        ] {
            assert!(env.iter().any(|variable| variable["valueFrom"]["secretKeyRef"]["key"] == key), "{key}");
        }
    }
}

#[tokio::test]
async fn no_job_mounts_an_admin_secret_of_somebody_else() {
    let world = World::new();
    let metadata = json!({"name": "undb-admin", "namespace": NS});
    world.server.put("secrets", json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata}));
    world.put::<Backups>("b", on_volume());
    assert_eq!(condition(&world.pass::<Backups>("b").await, "Stalled"), "True NameInUse");
    assert_eq!(world.job("b"), None);
}
