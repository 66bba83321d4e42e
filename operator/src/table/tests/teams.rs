//! Tables in the namespaces of teams. The database is in `db`, and its Tenant lists `shop` and `shop-test`.

use super::CRD;
use crate::access::Tenants;
use crate::conditions;
use crate::control::fake::FakeControl;
use crate::ctx::{Ctx, Settings};
use crate::driver::reconcile;
use crate::migration::Migrations;
use crate::read::by_name;
use crate::table::{Tables, place, scope};
use crate::testing::{ApiServer, Link, Verb};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use undb_crd::{Table, TableMigration, Tenant};
use undb_runtime::Clock;
use undb_spec::TEAM_NAMESPACE;

const DB: &str = "db";
const SHOP: &str = "shop";
const NAME: &str = "shop-orders";
const TENANTS: &str = "tenants.undb.io";
const MIGRATIONS: &str = "tablemigrations.undb.io";
/// The time at which the scripted API server creates every object.
const CREATED_MS: u64 = 1_767_225_600_000;
const READY: &str = "True Reconciled";
const NOTHING: [&str; 0] = [];

struct World {
    server: ApiServer,
    link: Link,
    control: FakeControl,
    ctx: Arc<Ctx>,
}

fn object(kind: &str, namespace: &str, name: &str, spec: Value) -> Value {
    let metadata = json!({"name": name, "namespace": namespace});
    json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": metadata, "spec": spec})
}

/// A table as the control plane shows it.
fn existing(labels: Value) -> String {
    let status =
        json!({"ready": true, "tableId": 9, "shards": 1, "shardsAvailable": 1, "storeCluster": "default"});
    json!({"metadata": {"name": NAME, "labels": labels}, "status": status}).to_string()
}

impl World {
    async fn new() -> World {
        World::with_teams(true).await
    }

    async fn with_teams(has_teams: bool) -> World {
        let server = ApiServer::default();
        for name in [DB, SHOP, "shop-test", "blog"] {
            server.put(
                "namespaces",
                json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}),
            );
        }
        server.put("controlplanes.undb.io", object("ControlPlane", DB, "undb", json!({})));
        server.put("routers.undb.io", object("Router", DB, "undb", json!({})));
        let [endpoint, ca, token] =
            ["there:7380", "PEM", "opens all tables"].map(|text| STANDARD.encode(text));
        server.put(
            "secrets",
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "undb-client", "namespace": DB},
                   "data": {"endpoint": endpoint, "ca.crt": ca, "token": token}}),
        );
        server.put(TENANTS, object("Tenant", DB, SHOP, json!({"tables": ["shop-*"]})));
        let (control, (client, link)) = (FakeControl::default(), server.client(DB));
        let settings = Settings {
            namespace: DB.into(),
            watch_namespaces: vec![DB.into()],
            has_teams,
            ..Settings::default()
        };
        let mut ctx = Ctx::clone(&Ctx::new(client, settings, Arc::new(control.clone())));
        ctx.clock = Clock::manual(CREATED_MS);
        let world = World { server, link, control, ctx: Arc::new(ctx) };
        world.list_namespaces(&[SHOP, "shop-test"]).await;
        world
    }

    fn read<K: DeserializeOwned>(&self, resource: &str, namespace: &str, name: &str) -> K {
        serde_json::from_value(self.server.get(resource, namespace, name).expect("there"))
            .expect("of its kind")
    }

    /// The status and reason of the condition Ready.
    fn ready(&self, resource: &str, namespace: &str, name: &str) -> String {
        let object: Value = self.read(resource, namespace, name);
        let all: Vec<undb_crd::Condition> =
            serde_json::from_value(object["status"]["conditions"].clone()).unwrap_or_default();
        conditions::find(&all, "Ready")
            .map(|ready| format!("{} {}", ready.status, ready.reason))
            .unwrap_or_default()
    }

    async fn list_namespaces(&self, namespaces: &[&str]) {
        self.server.change(TENANTS, DB, SHOP, |tenant| tenant["spec"]["namespaces"] = json!(namespaces));
        let tenant: Tenant = self.read(TENANTS, DB, SHOP);
        reconcile::<Tenants>(by_name(&tenant), self.ctx.clone()).await.expect("a pass");
        self.writes();
    }

    fn put_table(&self, namespace: &str, name: &str) {
        let spec = json!({"controlPlaneRef": {"name": "undb", "namespace": DB}, "deletionPolicy": "Delete"});
        self.server.put(CRD, object("Table", namespace, name, spec));
    }

    /// Creates the Table `NAME`, and returns its condition Ready after one pass.
    async fn create(&self, namespace: &str) -> String {
        self.put_table(namespace, NAME);
        self.pass(namespace, NAME).await
    }

    async fn pass(&self, namespace: &str, name: &str) -> String {
        let table: Table = self.read(CRD, namespace, name);
        let _shown_in_the_status = reconcile::<Tables>(by_name(&table), self.ctx.clone()).await;
        self.ready(CRD, namespace, name)
    }

    async fn delete(&self, namespace: &str) {
        let api: kube::Api<Table> = kube::Api::namespaced(self.ctx.client.clone(), namespace);
        api.delete(NAME, &Default::default()).await.expect("deleted");
        let table: Table = self.read(CRD, namespace, NAME);
        reconcile::<Tables>(by_name(&table), self.ctx.clone()).await.expect("a pass");
        assert_eq!(self.server.get(CRD, namespace, NAME), None);
    }

    /// Returns the verbs of the changes that the control plane has received since the last call.
    fn writes(&self) -> Vec<String> {
        let calls = self.control.with(|state| std::mem::take(&mut state.calls));
        let verbs = calls.iter().filter_map(|call| call.split(' ').next());
        verbs.filter(|verb| ["create", "apply", "delete"].contains(verb)).map(String::from).collect()
    }

    fn change_shown(&self, change: impl FnOnce(&mut Value)) {
        self.control.with(|state| {
            let mut table: Value = serde_json::from_str(&state.objects[0]).expect("JSON");
            change(&mut table);
            state.objects = vec![table.to_string()];
        });
    }

    fn terminate(&self, namespace: &str) {
        self.server.change("namespaces", "", namespace, |found| {
            found["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        });
    }
}

#[tokio::test]
async fn a_listed_namespace_creates_and_deletes_its_table_and_gets_no_token() {
    let world = World::new().await;
    assert_eq!(world.create(SHOP).await, READY);
    assert_eq!(world.writes(), ["create"]);
    assert_eq!(world.control.with(|state| state.connected_namespace.clone()), DB);
    let connection: Value = world.read("configmaps", SHOP, "undb.db");
    let wanted = json!({"endpoint": "there:7380", "gateway": "undb-proxy.db.svc:7384", "ca.crt": "PEM"});
    assert_eq!(connection["data"], wanted);
    assert_eq!(world.server.names("secrets", SHOP), NOTHING);
    world.delete(SHOP).await;
    assert_eq!(world.writes(), ["delete"]);
}

#[tokio::test]
async fn concurrent_passes_share_a_read_of_the_tenants_and_a_later_pass_reads_them_again() {
    let world = World::new().await;
    let names: Vec<String> = (0..8).map(|nth| format!("posts-{nth}")).collect();
    names.iter().for_each(|name| world.put_table(SHOP, name));
    world.link.clear();
    let ready = futures::future::join_all(names.iter().map(|name| world.pass(SHOP, name))).await;
    assert_eq!(ready, ["False NameNotAllowed"; 8]);
    let lists = world.link.calls().iter().filter(|call| call.is(Verb::List, TENANTS)).count();
    assert!((1..=2).contains(&lists), "{lists} lists");

    world.list_namespaces(&["shop-test"]).await;
    assert_eq!(world.pass(SHOP, &names[0]).await, "False NamespaceNotAllowed");
}

#[tokio::test]
async fn another_namespace_or_name_is_refused_before_anything_is_written() {
    let world = World::new().await;
    // Neither a Tenant in the team's namespace nor one of another database counts.
    let all = json!({"tables": ["*"], "namespaces": ["blog"]});
    world.server.put(TENANTS, object("Tenant", "blog", "own", all.clone()));
    let mut of_another = object("Tenant", DB, "of-another", all);
    of_another["spec"]["controlPlaneRef"] = json!({"name": "other"});
    world.server.put(TENANTS, of_another);
    for (namespace, name, ready) in
        [("blog", NAME, "False NamespaceNotAllowed"), (SHOP, "posts", "False NameNotAllowed")]
    {
        world.put_table(namespace, name);
        assert_eq!(world.pass(namespace, name).await, ready);
        assert_eq!(world.read::<Table>(CRD, namespace, name).metadata.finalizers, None);
        assert_eq!(world.server.names("configmaps", namespace), NOTHING);
    }
    assert_eq!(world.writes(), NOTHING);
}

#[tokio::test]
async fn a_table_with_the_same_name_in_another_namespace_changes_and_deletes_nothing() {
    for second in ["shop-test", DB] {
        let world = World::new().await;
        world.create(SHOP).await;
        assert_eq!(world.create(second).await, "False NameInUse", "{second}");
        world.server.change(CRD, second, NAME, |table| table["status"]["tableId"] = json!(9));
        assert_eq!(world.pass(second, NAME).await, "False NameInUse", "{second}");
        world.delete(second).await;
        assert_eq!(world.pass(SHOP, NAME).await, READY);
        assert_eq!(world.writes(), ["create"], "{second}");
    }
}

#[tokio::test]
async fn a_team_that_loses_the_race_for_a_name_does_not_get_the_table() {
    let world = World::new().await;
    world.control.with(|state| state.rival_table = Some(existing(json!({TEAM_NAMESPACE: "shop-test"}))));
    assert_eq!(world.create(SHOP).await, "False NameInUse");
    world.delete(SHOP).await;
    assert_eq!(world.writes(), ["create"]);
}

#[tokio::test]
async fn an_existing_table_is_adopted_only_after_an_administrator_has_labelled_it() {
    let world = World::new().await;
    world.control.with(|state| state.objects = vec![existing(json!({}))]);
    assert_eq!(world.create(SHOP).await, "False NameInUse");
    assert_eq!(world.writes(), NOTHING);
    world.change_shown(|table| table["metadata"]["labels"][TEAM_NAMESPACE] = json!(SHOP));
    assert_eq!(world.pass(SHOP, NAME).await, READY);
}

#[tokio::test]
async fn a_lost_label_is_restored_unless_the_databases_namespace_has_taken_the_table() {
    let world = World::new().await;
    world.create(SHOP).await;
    world.change_shown(|table| table["metadata"]["labels"] = json!({}));
    assert_eq!(world.pass(SHOP, NAME).await, READY);
    assert_eq!(world.writes(), ["create", "apply"]);
    world.put_table(DB, NAME);
    world.delete(SHOP).await;
    assert_eq!(world.writes(), NOTHING);
}

#[tokio::test]
async fn a_withdrawn_namespace_changes_and_deletes_nothing_until_it_is_listed_again() {
    let world = World::new().await;
    world.create(SHOP).await;
    world.list_namespaces(&[]).await;
    world.server.change(CRD, SHOP, NAME, |table| table["spec"]["ttlSeconds"] = json!(1));
    assert_eq!(world.pass(SHOP, NAME).await, "False NamespaceNotAllowed");
    world.delete(SHOP).await;
    assert_eq!(world.writes(), NOTHING);
    world.list_namespaces(&[SHOP]).await;
    assert_eq!(world.create(SHOP).await, READY);
    assert_eq!(world.writes(), NOTHING, "it has its table back");
}

#[tokio::test]
async fn an_idle_table_costs_no_calls_and_still_notices_a_new_router_and_a_withdrawal() {
    let world = World::new().await;
    world.create(SHOP).await;
    world.pass(SHOP, NAME).await;
    world.link.clear();
    assert_eq!(world.pass(SHOP, NAME).await, READY);
    assert_eq!(world.link.calls().len(), 0);

    world.server.put("routers.undb.io", object("Router", DB, "web", json!({"tenants": [SHOP]})));
    world.ctx.clock.advance(Duration::from_secs(15));
    world.pass(SHOP, NAME).await;
    assert_eq!(
        world.read::<Value>("configmaps", SHOP, "undb.db")["data"]["gateway"],
        "web-proxy.db.svc:7384"
    );

    world.list_namespaces(&[]).await;
    world.ctx.clock.advance(Duration::from_secs(15));
    assert_eq!(world.pass(SHOP, NAME).await, "False NamespaceNotAllowed");
}

#[tokio::test]
async fn a_deleted_namespace_keeps_its_data_and_waits_for_nobody() {
    let world = World::new().await;
    world.create(SHOP).await;
    world.terminate(SHOP);
    world.control.with(|state| state.down = true);
    world.delete(SHOP).await;
    assert_eq!(world.writes(), ["create"]);
}

#[tokio::test]
async fn an_operator_that_ends_with_its_database_releases_the_tables_of_teams() {
    let world = World::new().await;
    world.create(SHOP).await;
    let is_held = || crate::finalizer::is_held(&world.read::<Table>(CRD, SHOP, NAME));
    scope::release_team_tables(&world.ctx).await.expect("nothing to do");
    assert!(is_held());
    world.terminate(DB);
    scope::release_team_tables(&world.ctx).await.expect("released");
    assert!(!is_held());
}

#[tokio::test]
async fn no_table_is_created_before_its_tenants_limits_are_in_force() {
    let world = World::new().await;
    world.server.change(TENANTS, DB, SHOP, |tenant| tenant["spec"]["tables"] = json!(["shop-*", "carts"]));
    assert_eq!(world.create(SHOP).await, "False DependencyNotFound");
    assert_eq!(world.writes(), NOTHING);
    world.list_namespaces(&[SHOP]).await;
    assert_eq!(world.pass(SHOP, NAME).await, READY);
}

#[tokio::test]
async fn a_team_cannot_move_its_table_and_follows_an_administrators_move() {
    let world = World::new().await;
    world.create(SHOP).await;
    let spec = json!({"table": NAME, "to": "default", "bytesPerSecond": "1Gi"});
    world.server.put(MIGRATIONS, object("TableMigration", SHOP, "m", spec));
    let migration: TableMigration = world.read(MIGRATIONS, SHOP, "m");
    // Only an operator that watches the whole namespace would see the TableMigration.
    reconcile::<Migrations>(by_name(&migration), world.ctx.clone()).await.expect("reported");
    assert_eq!(world.ready(MIGRATIONS, SHOP, "m"), "False InvalidSpec");
    world
        .server
        .change(CRD, SHOP, NAME, |table| table["metadata"]["annotations"] = json!({place::MARK: "m"}));
    assert_eq!(world.pass(SHOP, NAME).await, READY);

    world.change_shown(|table| {
        table["spec"]["storeCluster"] = json!("fast");
        table["status"]["storeCluster"] = json!("fast");
        table["status"]["placedAtRevision"] = json!(5);
    });
    world.pass(SHOP, NAME).await;
    assert_eq!(world.read::<Table>(CRD, SHOP, NAME).spec.store_cluster, "fast");
    world.server.change(CRD, SHOP, NAME, |table| table["spec"]["storeCluster"] = json!("default"));
    assert_eq!(world.pass(SHOP, NAME).await, "False InvalidSpec");
    assert_eq!(world.writes(), ["create"]);
}

#[tokio::test]
async fn a_team_changes_a_quota_only_if_its_tenant_limits_the_sum() {
    let world = World::new().await;
    assert_eq!(world.create(SHOP).await, READY);
    world.server.change(CRD, SHOP, NAME, |table| table["spec"]["quota"] = json!({"bytes": "100Ti"}));
    assert_eq!(world.pass(SHOP, NAME).await, "False InvalidSpec");
    assert_eq!(world.writes(), ["create"]);

    world.server.change(TENANTS, DB, SHOP, |tenant| tenant["spec"]["limits"] = json!({"bytes": "200Ti"}));
    world.list_namespaces(&[SHOP]).await;
    assert_eq!(world.pass(SHOP, NAME).await, "False InvalidSpec", "the limit is not in force yet");
    world.control.with(|state| {
        let shown = state.declared.0.get_mut(&("tenants".to_owned(), SHOP.to_owned())).expect("applied");
        shown["status"]["used"] = json!({"bytes": 0});
    });
    world.list_namespaces(&[SHOP]).await;
    assert_eq!(world.pass(SHOP, NAME).await, READY);
    assert_eq!(world.writes(), ["apply"]);
}

#[tokio::test]
async fn a_table_of_an_unwatched_database_is_reported_only_if_no_operator_has() {
    let world = World::new().await;
    let elsewhere = json!({"controlPlaneRef": {"name": "undb", "namespace": "typo"}});
    for (name, spec) in [("misspelt", elsewhere), ("unnamed", json!({})), ("of-another", json!({}))] {
        world.server.put(CRD, object("Table", SHOP, name, spec));
        assert_eq!(world.pass(SHOP, name).await, "");
    }
    world.server.change(CRD, SHOP, "of-another", |table| table["status"] = json!({"tableId": 1}));
    world.ctx.clock.advance(Duration::from_secs(30));
    assert_eq!(world.pass(SHOP, "misspelt").await, "False DatabaseNotWatched");
    assert_eq!(world.pass(SHOP, "unnamed").await, "False DatabaseNotWatched");
    assert_eq!(world.pass(SHOP, "of-another").await, "");
}

#[tokio::test]
async fn a_tenant_reports_a_namespace_that_the_operator_does_not_watch() {
    assert_eq!(World::with_teams(false).await.ready(TENANTS, DB, SHOP), "False NamespaceNotWatched");
    assert_eq!(World::with_teams(true).await.ready(TENANTS, DB, SHOP), READY);
}
