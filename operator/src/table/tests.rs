//! A Table against a scripted API server and a fake control plane, pass by pass.

mod teams;

use super::reconcile::object_json;
use super::status::{of_table, shown};
use super::{FINALIZER, Tables};
use crate::conditions;
use crate::control::fake::FakeControl;
use crate::ctx::{Ctx, Settings};
use crate::driver::{Reported, reconcile};
use crate::error::Error;
use crate::read::by_name;
use crate::testing::{ApiServer, Key, Link};
use serde_json::{Value, json};
use std::sync::Arc;
use undb_crd::{Table, TableStatus};
use undb_sdk::ErrorCode;

const NS: &str = "ns";
const CRD: &str = "tables.undb.io";

struct World {
    server: ApiServer,
    link: Link,
    control: FakeControl,
    ctx: Arc<Ctx>,
}

fn world(spec: Value) -> World {
    let server = ApiServer::default();
    let object = |kind: &str, name: &str, spec: Value| {
        json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": {"name": name, "namespace": NS},
               "spec": spec})
    };
    server.put("namespaces", json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NS}}));
    server.put("controlplanes.undb.io", object("ControlPlane", "undb", json!({})));
    server.put(CRD, object("Table", "orders", spec));
    let control = FakeControl::default();
    control.with(|state| state.objects = vec![shown_json(2, 2, 0)]);
    let (client, link) = server.client(NS);
    let ctx =
        Ctx::new(client, Settings { namespace: NS.into(), ..Settings::default() }, Arc::new(control.clone()));
    World { server, link, control, ctx }
}

fn shown_json(shards: u32, available: u32, lacking: u32) -> String {
    json!({"metadata": {"name": "orders"}, "status": {
        "ready": shards == available, "reason": "UnderReplicated: some lack a replica", "state": "Ready",
        "tableId": 9, "shards": shards, "shardsAvailable": available, "shardsUnderReplicated": lacking,
    }})
    .to_string()
}

impl World {
    fn table(&self) -> Option<Table> {
        Some(serde_json::from_value(self.server.get(CRD, NS, "orders")?).expect("a Table"))
    }

    async fn pass(&self) -> crate::error::Result<()> {
        reconcile::<Tables>(by_name(&self.table().expect("there")), self.ctx.clone()).await.map(|_| ())
    }

    async fn delete(&self) {
        let api: kube::Api<Table> = kube::Api::namespaced(self.ctx.client.clone(), NS);
        api.delete("orders", &Default::default()).await.expect("deleted");
    }

    fn calls(&self) -> Vec<String> {
        self.control.with(|state| std::mem::take(&mut state.calls))
    }
}

#[tokio::test]
async fn a_table_that_did_not_come_back_with_metadata_is_not_made_anew() {
    let world = world(json!({}));
    world.pass().await.expect("a pass");
    let table = world.control.with(|state| std::mem::take(&mut state.objects));
    // The ControlPlane reports no recovery, as after one that the operator has not observed.
    for objects in [Vec::new(), Vec::new(), table] {
        let is_lost = objects.is_empty();
        world.control.with(|state| state.objects = objects);
        world.calls();
        world.pass().await.expect("a pass");
        assert_eq!(world.calls().iter().any(|call| call.starts_with("apply")), !is_lost);
        let status = world.table().and_then(|table| table.status).expect("a status");
        assert_eq!(conditions::is_true(&status.conditions, "Stalled"), is_lost);
        assert_eq!(conditions::is_true(&status.conditions, "Ready"), !is_lost);
    }
}

#[tokio::test]
async fn a_table_is_applied_and_its_state_reported() {
    let world = world(json!({"replication": {"factor": 3}}));
    world.pass().await.expect("a pass");
    let table = world.table().expect("there");
    assert_eq!(table.metadata.finalizers.as_deref(), Some(&[FINALIZER.to_string()][..]));
    let status = table.status.expect("a status");
    assert_eq!((status.table_id, status.phase.as_deref()), (Some(9), Some("Available")));
    assert!(crate::conditions::is_true(&status.conditions, "FullyReplicated"));
    assert!(world.calls().iter().any(|call| call.starts_with("apply") && call.contains("orders")));
}

#[tokio::test]
async fn a_setting_that_the_resource_lacks_is_removed_with_an_event() {
    let world = world(json!({"quota": {"requestsPerSecond": 9}}));
    let mut before: Value = serde_json::from_str(&shown_json(2, 2, 0)).expect("JSON");
    before["spec"] = json!({"ttlSeconds": 60, "quota": {"bytes": "1Gi", "requestsPerSecond": 5}});
    world.control.with(|state| state.objects = vec![before.to_string()]);
    world.pass().await.expect("a pass");
    let events = world.server.with(|cluster| cluster.all(&Key::new("events.events.k8s.io", NS, "")));
    let (_, event) = events.iter().find(|(_, event)| event["reason"] == "SettingsRemoved").expect("an event");
    let note = event["note"].as_str().expect("a note");
    assert!(note.ends_with(": spec.ttlSeconds: 60 -> 0, spec.quota.bytes: 1Gi -> unset"), "{note}");
}

#[tokio::test]
async fn a_table_of_which_nothing_changes_costs_the_api_server_nothing() {
    let world = world(json!({}));
    for _ in 0..2 {
        world.pass().await.expect("a pass");
    }
    let calls_of_pass = async || {
        let before = world.link.calls().len();
        world.pass().await.expect("a pass");
        world.link.calls().len() - before
    };
    assert_eq!([calls_of_pass().await, calls_of_pass().await], [0, 0]);
    world.control.with(|state| state.objects = vec![shown_json(2, 2, 1)]);
    assert!(calls_of_pass().await > 0);
    assert_eq!(world.table().and_then(|t| t.status?.phase).as_deref(), Some("Degraded"));
    calls_of_pass().await;
    assert_eq!(calls_of_pass().await, 0, "also while it lacks copies");
    world.server.change(CRD, NS, "orders", |table| table["spec"]["deletionPolicy"] = json!("Delete"));
    assert!(calls_of_pass().await > 0);
}

#[tokio::test]
async fn a_table_that_moves_is_ready_and_not_placed() {
    let world = world(json!({}));
    let mut shown: Value = serde_json::from_str(&shown_json(2, 2, 0)).expect("JSON");
    shown["status"]["migration"] =
        json!({"name": "m", "from": "old", "phase": "Moving", "percent": 40, "shards": 2});
    shown["status"]["migration"]["bytesPerSecond"] = json!(1000);
    shown["status"]["migration"]["secondsLeft"] = json!(90);
    world.control.with(|state| state.objects = vec![shown.to_string()]);
    world.pass().await.expect("a pass");
    let status = world.table().and_then(|table| table.status).expect("a status");
    assert!(
        conditions::is_true(&status.conditions, "Ready")
            && !conditions::is_true(&status.conditions, "Placed")
    );
    let shown = status.migration.map(|m| (m.from, m.percent, m.bytes_per_second, m.seconds_left));
    assert_eq!(shown, Some(("old".into(), 40, 1000, Some(90))));
}

#[tokio::test]
async fn a_deleted_table_is_kept_or_removed_as_its_policy_says() {
    for (policy, now) in [("Retain", false), ("Delete", true)] {
        let world = world(json!({"deletionPolicy": policy}));
        world.pass().await.expect("a pass");
        world.delete().await;
        world.calls();
        world.pass().await.expect("a pass");
        assert_eq!(world.calls(), ["get tables orders ".into(), format!("delete table orders now={now}")]);
        assert!(world.table().is_none(), "{policy}");
    }
}

#[tokio::test]
async fn a_table_that_was_never_the_objects_outlives_it() {
    let world = world(json!({"deletionPolicy": "Delete"}));
    world.pass().await.expect("a pass");
    // Another one has the name by now.
    world
        .control
        .with(|state| state.objects = vec![shown_json(2, 2, 0).replace("\"tableId\":9", "\"tableId\":10")]);
    world.delete().await;
    world.calls();
    world.pass().await.expect("a pass");
    assert_eq!(world.calls(), ["get tables orders "]);
    assert!(world.table().is_none(), "the object goes");
}

#[tokio::test]
async fn a_table_stays_while_its_control_plane_does_not_answer_and_goes_when_that_goes() {
    let world = world(json!({}));
    world.pass().await.expect("a pass");
    world.delete().await;
    world.control.with(|state| state.down = true);
    assert!(world.pass().await.is_err());
    assert!(world.table().is_some());
    let api: kube::Api<undb_crd::ControlPlane> = kube::Api::namespaced(world.ctx.client.clone(), NS);
    api.delete("undb", &Default::default()).await.expect("deleted");
    world.pass().await.expect("a pass");
    assert!(world.table().is_none());
}

#[tokio::test]
async fn a_namespace_that_terminates_is_not_kept_waiting() {
    let world = world(json!({}));
    world.pass().await.expect("a pass");
    world.delete().await;
    world.server.put(
        "namespaces",
        json!({"apiVersion": "v1", "kind": "Namespace",
               "metadata": {"name": NS, "deletionTimestamp": "2026-01-01T00:00:00Z"}}),
    );
    world.control.with(|state| state.down = true);
    world.pass().await.expect("a pass");
    assert!(world.table().is_none());
}

#[tokio::test]
async fn an_operator_that_ends_with_its_namespace_lets_the_tables_go_and_takes_none_again() {
    let world = world(json!({}));
    world.pass().await.expect("a pass");
    crate::finalizer::release::<Table>(&world.ctx).await.expect("nothing to do");
    let held = |table: Table| table.metadata.finalizers.unwrap_or_default().contains(&FINALIZER.to_string());
    assert!(world.table().is_some_and(held), "the namespace stays");
    world.server.put(
        "namespaces",
        json!({"apiVersion": "v1", "kind": "Namespace",
               "metadata": {"name": NS, "deletionTimestamp": "2026-01-01T00:00:00Z"}}),
    );
    crate::finalizer::release::<Table>(&world.ctx).await.expect("released");
    assert!(!world.table().is_some_and(held));
    world.pass().await.expect("a pass");
    assert!(!world.table().is_some_and(held), "not taken again");
}

#[test]
fn what_only_kubernetes_has_does_not_reach_the_control_plane() {
    let table: Table = serde_json::from_value(json!({
        "apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": "orders", "namespace": NS},
        "spec": {"controlPlaneRef": {"name": "undb"}, "ttlSeconds": 5},
    }))
    .expect("a Table");
    let sent: Value = serde_json::from_str(&object_json(&table, Vec::new())).expect("JSON");
    assert!(sent["spec"].get("controlPlaneRef").is_none() && sent["metadata"].get("namespace").is_none());
    assert_eq!((&sent["spec"]["ttlSeconds"], &sent["kind"]), (&json!(5), &json!("Table")));
}

#[tokio::test]
async fn what_only_a_newer_control_plane_knows_is_handed_on() {
    let world = world(json!({"ttlSeconds": 5, "replication": {"factor": 3, "learners": 1}}));
    world.pass().await.expect("a pass");
    let calls = world.calls();
    let applied = calls.iter().find_map(|call| call.strip_prefix("apply ")).expect("applied");
    let sent: Value = serde_json::from_str(applied).expect("JSON");
    assert_eq!(sent["spec"]["replication"], json!({"factor": 3, "learners": 1}));
}

#[test]
fn a_refusal_is_stalled_and_silence_is_unknown() {
    let report = |error: &Error| {
        let mut status = TableStatus::default();
        status.set_conditions(conditions::failure(error, &["Ready", "FullyReplicated"]), Some(1), 1000);
        let of = |type_: &str| {
            let found = conditions::find(&status.conditions, type_).expect("said");
            (found.status.clone(), found.message.clone())
        };
        (of("Ready"), of("Stalled"))
    };
    let message = "spec.partitioning: cannot be changed".to_string();
    let refused = Error::Control(undb_sdk::Error::Rejected {
        code: ErrorCode::InvalidArgument,
        message: message.clone(),
    });
    let (ready, stalled) = report(&refused);
    assert!(stalled.0 == "True" && stalled.1.contains(&message), "{stalled:?}");
    assert!(ready.0 == "False" && ready.1.contains(&message), "{ready:?}");
    let silent = Error::ControlPlaneUnreachable {
        namespace: NS.into(),
        control_plane: "undb".into(),
        cause: "x".into(),
    };
    let (ready, stalled) = report(&silent);
    assert_eq!((ready.0, stalled.0), ("Unknown".into(), "False".into()));
}

#[test]
fn a_table_that_lacks_copies_serves_and_is_not_whole() {
    let reported = |json: &str| {
        let mut status = TableStatus::default();
        of_table(Some(&shown(json).expect("readable")), &mut status, Some(1), 1000);
        status
    };
    let status = reported(&shown_json(4, 4, 1));
    assert!(conditions::is_true(&status.conditions, "Ready"));
    let whole = conditions::find(&status.conditions, "FullyReplicated").expect("said");
    assert_eq!((whole.status.as_str(), whole.reason.as_str()), ("False", "UnderReplicated"));
    assert_eq!(status.phase.as_deref(), Some("Degraded"));
    assert_eq!(reported(&shown_json(4, 3, 1)).phase.as_deref(), Some("Unavailable"));
    assert_eq!(shown("{}"), None);
}
