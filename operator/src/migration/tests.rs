//! A TableMigration and its Table against a scripted API server and a fake control plane, pass by pass.

use super::Migrations;
use crate::control::fake::FakeControl;
use crate::ctx::{Ctx, Settings};
use crate::driver::reconcile;
use crate::read::by_name;
use crate::table::Tables;
use crate::table::place::MARK;
use crate::testing::ApiServer;
use serde_json::{Value, json};
use std::sync::Arc;
use undb_crd::{Table, TableMigration};

const NS: &str = "ns";
const TABLES: &str = "tables.undb.io";
const MIGRATIONS: &str = "tablemigrations.undb.io";

struct World {
    server: ApiServer,
    control: FakeControl,
    ctx: Arc<Ctx>,
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": {"name": name, "namespace": NS}, "spec": spec})
}

/// `orders` lies on `old` in three copies that must all stay; `m` sends it to `new` in five.
async fn world() -> World {
    let server = ApiServer::default();
    server.put("namespaces", json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NS}}));
    server.put("controlplanes.undb.io", object("ControlPlane", "undb", json!({})));
    server.put(TABLES, object("Table", "orders", before()));
    let spec = json!({"table": "orders", "to": "new", "replicationFactor": 5, "paused": true});
    server.put(MIGRATIONS, object("TableMigration", "m", spec));
    let control = FakeControl::default();
    let settings = Settings { namespace: NS.into(), ..Settings::default() };
    let world =
        World { ctx: Ctx::new(server.client(NS).0, settings, Arc::new(control.clone())), server, control };
    world.has_table(before());
    world.table_pass().await;
    world
}

fn before() -> Value {
    json!({"storeCluster": "old", "replication": {"factor": 3, "minAvailable": 3}})
}

fn after() -> Value {
    json!({"storeCluster": "new", "replication": {"factor": 5}})
}

impl World {
    /// By a move that is newer than all before.
    fn has_table(&self, spec: Value) {
        let shown = self.control.with(|c| c.objects.first().and_then(|json| json.parse::<Value>().ok()));
        let before = shown.and_then(|shown| shown["status"]["placedAtRevision"].as_u64());
        self.has_table_since(spec, before.map_or(0, |revision| revision + 1));
    }

    fn has_table_since(&self, spec: Value, revision: u64) {
        let mut status = json!({"ready": true, "tableId": 9, "shards": 1, "shardsAvailable": 1});
        status["storeCluster"] = spec["storeCluster"].clone();
        status["placedAtRevision"] = revision.into();
        let shown = json!({"spec": spec, "status": status});
        self.control.with(|c| c.objects = vec![shown.to_string()]);
    }

    fn has_migration(&self, phase: &str) {
        let spec =
            json!({"table": "orders", "to": "new", "cancel": matches!(phase, "Returning" | "Cancelled")});
        let ready = matches!(phase, "Done" | "Cancelled");
        let status =
            json!({"phase": phase, "ready": ready, "from": "old", "fromReplicationFactor": 3, "percent": 40});
        self.control.with(|c| c.migrations = vec![json!({"spec": spec, "status": status}).to_string()]);
    }

    /// What it applied.
    async fn table_pass(&self) -> Vec<Value> {
        let table: Table = serde_json::from_value(self.table()).expect("a Table");
        reconcile::<Tables>(by_name(&table), self.ctx.clone()).await.expect("a pass");
        self.applied()
    }

    /// Of the migration of this name; its status afterwards.
    async fn pass_of(&self, name: &str) -> Value {
        let read = || self.server.get(MIGRATIONS, NS, name).expect("there");
        let migration: TableMigration = serde_json::from_value(read()).expect("a TableMigration");
        reconcile::<Migrations>(by_name(&migration), self.ctx.clone()).await.expect("a pass");
        read()["status"].clone()
    }

    async fn pass(&self) -> Value {
        self.pass_of("m").await
    }

    /// Until the control plane moves the table, and the mark is gone.
    async fn begin(&self) {
        self.pass().await;
        self.table_pass().await;
        self.has_table(after());
        // A real control plane shows the new place in the pass that applies it, and the status has it from then on.
        self.table_pass().await;
        self.has_migration("Moving");
        self.pass().await;
        self.pass().await;
        self.applied();
    }

    fn applied(&self) -> Vec<Value> {
        let calls = self.control.with(|c| std::mem::take(&mut c.calls));
        calls.iter().filter_map(|call| serde_json::from_str(call.strip_prefix("apply ")?).ok()).collect()
    }

    fn table(&self) -> Value {
        self.server.get(TABLES, NS, "orders").expect("there")
    }

    async fn edit(&self, spec: Value) {
        let tables: kube::Api<Table> = kube::Api::namespaced(self.ctx.client.clone(), NS);
        let edit = kube::api::Patch::Merge(json!({"spec": spec}));
        tables.patch("orders", &Default::default(), &edit).await.expect("edited");
    }

    /// A pass that tells the control plane, and never learns that it was heard.
    async fn table_pass_without_an_end(&self, taken: Value) {
        let table: Table = serde_json::from_value(self.table()).expect("a Table");
        self.control.with(|c| c.ends_at_apply = true);
        let _failed = reconcile::<Tables>(by_name(&table), self.ctx.clone()).await;
        self.control.with(|c| (c.ends_at_apply, c.down) = (false, false));
        assert!(!self.applied().is_empty());
        self.has_table(taken);
    }

    fn cancel(&self) {
        self.server.change(MIGRATIONS, NS, "m", |m| m["spec"]["cancel"] = json!(true));
    }
}

#[tokio::test]
async fn the_table_is_edited_first_and_its_own_pass_hands_the_pace_over_before_the_place() {
    let world = world().await;
    assert_eq!(world.pass().await["phase"], "Pending");
    assert_eq!(world.table()["spec"], after());
    world.pass().await;
    assert!(world.applied().is_empty(), "the control plane has been told nothing");
    let applied = world.table_pass().await;
    assert_eq!([&applied[0]["kind"], &applied[1]["kind"]], ["TableMigration", "Table"]);
    assert_eq!(applied[0]["spec"]["paused"], true);
}

#[tokio::test]
async fn progress_is_reported_and_one_that_is_done_does_nothing_any_more() {
    let world = world().await;
    world.begin().await;
    assert!(world.table()["metadata"]["annotations"].get(MARK).is_none());
    let status = world.pass().await;
    assert_eq!((&status["phase"], &status["progress"]["percent"]), (&json!("Moving"), &json!(40)));
    world.has_migration("Done");
    let status = world.pass().await;
    assert_eq!([&status["conditions"][0]["type"], &status["conditions"][0]["status"]], ["Ready", "True"]);

    // The table has been sent elsewhere so often that the control plane has forgotten this one.
    world.control.with(|c| (c.migrations, c.calls) = (Vec::new(), Vec::new()));
    world.server.change(TABLES, NS, "orders", |table| table["spec"] = before());
    world.cancel();
    assert_eq!(world.pass().await["phase"], "Done");
    assert!(world.table()["spec"] == before() && world.control.with(|c| c.calls.is_empty()));
}

#[tokio::test]
async fn a_cancel_puts_the_table_back_as_it_was_and_only_the_table_tells_the_control_plane() {
    let world = world().await;
    world.begin().await;
    world.cancel();
    world.pass().await;
    assert_eq!(world.table()["spec"], before());
    world.pass().await;
    assert!(world.applied().iter().all(|object| object["spec"].get("cancel").is_none()));
    assert_eq!(world.table_pass().await[0]["spec"]["storeCluster"], "old");
    world.has_migration("Returning");
    world.server.change(TABLES, NS, "orders", |table| table["spec"] = after());
    assert_eq!(world.pass().await["phase"], "Returning");
    assert_eq!(world.table()["spec"], after(), "it is put back once: who sends it again is not overruled");
}

#[tokio::test]
async fn a_cancel_before_the_control_plane_has_it_puts_the_table_back_too() {
    let world = world().await;
    world.pass().await;
    world.cancel();
    world.pass().await;
    assert_eq!(world.pass().await["phase"], "Cancelled");
    assert_eq!(world.table()["spec"], before());
    assert!(world.table_pass().await.iter().all(|object| object["kind"] == "Table"));
}

#[tokio::test]
async fn who_undoes_the_edit_is_not_overruled() {
    let world = world().await;
    world.pass().await;
    world.server.change(TABLES, NS, "orders", |table| table["spec"] = before());
    assert!(world.table_pass().await.iter().all(|object| object["kind"] == "Table"));
    world.pass().await;
    assert_eq!(world.pass().await["phase"], "Superseded");
    assert_eq!(world.table()["spec"], before());
}

#[tokio::test]
async fn a_move_that_the_control_plane_would_refuse_leaves_the_table_alone() {
    let world = world().await;
    world.control.with(|c| c.refusal = Some("5 copies need 5 stores".into()));
    assert!(world.pass().await["conditions"].to_string().contains("5 copies need 5 stores"));
    assert_eq!(world.table()["spec"], before());
    world.control.with(|c| c.refusal = None);
    world.pass().await;
    assert_eq!(world.table()["spec"], after());
}

#[tokio::test]
async fn of_two_for_one_table_the_second_waits() {
    let world = world().await;
    world.server.put(MIGRATIONS, object("TableMigration", "n", json!({"table": "orders", "to": "third"})));
    world.pass().await;
    assert_eq!(world.pass_of("n").await["conditions"][0]["reason"], "WaitingForMigration");
    assert_eq!(world.table()["spec"], after());
}

#[tokio::test]
async fn an_edit_of_something_else_does_not_send_a_table_back() {
    let world = world().await;
    let mut spec = before();
    spec["storeCluster"] = "new".into();
    world.has_table(spec);
    let api: kube::Api<Table> = kube::Api::namespaced(world.ctx.client.clone(), NS);
    let edit = kube::api::Patch::Merge(json!({"spec": {"ttlSeconds": 60}}));
    api.patch("orders", &Default::default(), &edit).await.expect("edited");
    assert_eq!(world.table_pass().await, Vec::<Value>::new());
    let spec = &world.table()["spec"];
    assert_eq!((&spec["storeCluster"], &spec["ttlSeconds"]), (&json!("new"), &json!(60)));
}

#[tokio::test]
async fn a_table_follows_a_move_that_was_begun_in_the_control_plane_and_an_edit_of_its_own_wins() {
    let world = world().await;
    world.has_table(after());
    assert!(world.table_pass().await.is_empty(), "it would be moved back");
    assert_eq!(world.table()["spec"], after());
    world.table_pass().await;
    let tables: kube::Api<Table> = kube::Api::namespaced(world.ctx.client.clone(), NS);
    let edit = kube::api::Patch::Merge(json!({"spec": {"storeCluster": "third"}}));
    tables.patch("orders", &Default::default(), &edit).await.expect("edited");
    assert_eq!(world.table_pass().await[0]["spec"]["storeCluster"], "third");
}

#[tokio::test]
async fn an_edit_that_is_undone_wins_though_the_pass_that_applied_it_never_ended() {
    let world = world().await;
    world.edit(after()).await;
    world.table_pass_without_an_end(after()).await;
    world.edit(before()).await;
    let applied = world.table_pass().await;
    assert_eq!(world.table()["spec"], before());
    assert_eq!(applied[0]["spec"]["storeCluster"], "old");
}

#[tokio::test]
async fn a_cancel_wins_though_the_pass_that_handed_the_move_over_never_ended() {
    let world = world().await;
    world.pass().await;
    world.table_pass_without_an_end(after()).await;
    world.has_migration("Moving");
    world.cancel();
    world.pass().await;
    world.pass().await;
    let applied = world.table_pass().await;
    assert_eq!(world.table()["spec"], before());
    assert_eq!(applied.last().expect("the Table")["spec"]["storeCluster"], "old");
}

#[tokio::test]
async fn the_spec_wins_over_metadata_that_was_restored_and_a_move_after_that_is_followed() {
    let world = world().await;
    world.begin().await;
    world.has_table_since(before(), 0);
    let applied = world.table_pass().await;
    assert_eq!(world.table()["spec"], after());
    assert_eq!(applied[0]["spec"]["storeCluster"], "new");
    world.has_table_since(after(), 1000);
    world.table_pass().await;
    world.has_table(before());
    assert!(world.table_pass().await.is_empty());
    assert_eq!(world.table()["spec"], before());
}

#[tokio::test]
async fn an_edit_of_something_else_does_not_take_a_new_factor_back() {
    let world = world().await;
    world.has_table(json!({"storeCluster": "old", "replication": {"factor": 5}}));
    world.edit(json!({"ttlSeconds": 60})).await;
    assert_eq!(world.table_pass().await, Vec::<Value>::new());
    assert_eq!(world.table()["spec"]["replication"], json!({"factor": 5}));
}
