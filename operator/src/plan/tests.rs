//! A plan that adds a store to `fast` and moves `orders` there, against a scripted API server and real metadata logic.

use super::{Plans, mirror::mirror};
use crate::control::fake::FakeControl;
use crate::ctx::{Ctx, Settings};
use crate::driver::reconcile;
use crate::read::by_name;
use crate::testing::{ApiServer, Link, Verb};
use serde_json::{Value, json};
use std::sync::Arc;
use undb_crd::{ControlPlane, Plan};
use undb_proto::v1::{self, change_plan_request::Change};

const NS: &str = "ns";
const PLANS: &str = "plans.undb.io";
const STORES: &str = "storeclusters.undb.io";
const MIGRATIONS: &str = "tablemigrations.undb.io";
const GIB: u64 = 1 << 30;

struct World {
    server: ApiServer,
    control: FakeControl,
    ctx: Arc<Ctx>,
    link: Link,
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": {"name": name, "namespace": NS}, "spec": spec})
}

fn proposal(to: u32, replaces: &str) -> Change {
    let step =
        |action| json!({"action": action, "reason": "", "bytes": 0, "durationSeconds": 0, "effects": []});
    let steps = [
        step(json!({"scale": {"storeCluster": "fast", "from": 3, "to": to}})),
        step(
            json!({"move": {"table": "orders", "tableId": 9, "from": "old", "to": "fast", "bytesPerSecond": 1024}}),
        ),
    ];
    Change::Propose(v1::ProposePlan {
        proposal_json: json!({"steps": steps}).to_string(),
        replaces: replaces.into(),
    })
}

fn store() -> v1::StoreStatus {
    let state = v1::StoreState::StoreUp as i32;
    v1::StoreStatus {
        store: Some(v1::StoreRecord { store_cluster: "fast".into(), state, ..Default::default() }),
        alive: true,
        stats: Some(v1::StoreStats { capacity_bytes: 10 * GIB, free_bytes: 10 * GIB, ..Default::default() }),
        ..Default::default()
    }
}

impl World {
    async fn new() -> Self {
        let (server, control) = (ApiServer::default(), FakeControl::default());
        server.put("controlplanes.undb.io", object("ControlPlane", "undb", json!({})));
        let bounds = json!({"minReplicas": 3, "maxReplicas": 6});
        server.put(STORES, object("StoreCluster", "fast", json!({"replicas": 3, "planning": bounds})));
        let spec = json!({"storeCluster": "old", "planning": {"storeClusters": ["fast"]}});
        server.put("tables.undb.io", object("Table", "orders", spec));
        let (name, store_cluster) = ("orders".into(), "old".into());
        let table = v1::TableUsage {
            table_id: 9,
            name,
            store_cluster,
            replication: 3,
            live_bytes: GIB,
            ..Default::default()
        };
        control.with(|control| {
            (control.usage.tables, control.usage.stores) = (vec![table], vec![store(); 3]);
            control.usage.set_mode(v1::Mode::Lively);
            control.plans.change("p", proposal(4, "")).expect("proposed");
        });
        let (ctx, link) = Self::operator(&server, &control);
        let world = Self { server, control, ctx, link };
        world.mirror().await;
        world
    }

    fn operator(server: &ApiServer, control: &FakeControl) -> (Arc<Ctx>, Link) {
        let (client, link) = server.client(NS);
        (
            Ctx::new(
                client,
                Settings { namespace: NS.into(), ..Settings::default() },
                Arc::new(control.clone()),
            ),
            link,
        )
    }

    async fn mirror(&self) {
        let found = self.server.get("controlplanes.undb.io", NS, "undb").expect("there");
        let control_plane: ControlPlane = serde_json::from_value(found).expect("a ControlPlane");
        mirror(&self.ctx, &by_name(&control_plane)).await.expect("mirrored");
    }

    fn plan(&self) -> Value {
        self.server.get(PLANS, NS, "p").expect("there")
    }

    fn set(&self, field: &str) {
        self.server.change(PLANS, NS, "p", |plan| plan["spec"][field] = json!(true));
    }

    /// Runs passes, and returns the phase and the message.
    async fn passes(&self, count: usize) -> String {
        for _ in 0..count {
            let plan: Plan = serde_json::from_value(self.plan()).expect("a Plan");
            let pass = reconcile::<Plans>(by_name(&plan), self.ctx.clone());
            // The calls of an operator that has been killed fail or are never answered.
            let _ = tokio::time::timeout(std::time::Duration::from_secs(60), pass).await;
        }
        let conditions = self.plan()["status"]["conditions"].as_array().cloned().unwrap_or_default();
        let ready = conditions.iter().find(|condition| condition["type"] == "Ready");
        ready
            .map(|ready| format!("{}: {}", ready["reason"], ready["message"]).replace('"', ""))
            .unwrap_or_default()
    }

    fn replicas(&self) -> u64 {
        self.server.get(STORES, NS, "fast").expect("there")["spec"]["replicas"].as_u64().expect("a number")
    }

    /// Does what the other controllers would do.
    fn follow(&self) {
        self.control.with(|control| control.usage.stores = vec![store(); self.replicas() as usize]);
        for name in self.server.names(MIGRATIONS, NS) {
            self.server.change(MIGRATIONS, NS, &name, |found| found["status"] = json!({"phase": "Done"}));
            self.control.with(|control| control.usage.tables[0].store_cluster = "fast".into());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn each_step_starts_only_after_the_approval_and_after_the_step_before() {
    let world = World::new().await;
    assert!(world.passes(3).await.starts_with("Proposed"));
    assert_eq!(
        world.plan()["status"]["summary"],
        "scale fast from 3 to 4 stores; move orders from old to fast"
    );
    assert_eq!(world.replicas(), 3);
    world.set("approved");
    assert!(world.passes(4).await.starts_with("Running: step 1 of 2"));
    assert_eq!((world.replicas(), world.server.names(MIGRATIONS, NS).len()), (4, 0));
    world.follow();
    assert!(world.passes(3).await.starts_with("Running: step 2 of 2"));
    let migration = world.server.get(MIGRATIONS, NS, "p-2").expect("created");
    assert_eq!(migration["spec"], json!({"table": "orders", "to": "fast", "bytesPerSecond": "1Ki"}));
    world.follow();
    assert!(world.passes(1).await.starts_with("Done"));
}

#[tokio::test(start_paused = true)]
async fn an_operator_that_is_killed_at_any_call_makes_each_change_once() {
    for is_call_done in [false, true] {
        for call in 1.. {
            let mut world = World::new().await;
            world.set("approved");
            world.link.die_at_call(call, is_call_done);
            let mut was_killed = false;
            for _ in 0..8 {
                world.passes(1).await;
                world.follow();
                if world.link.is_dead() {
                    (world.ctx, world.link) = World::operator(&world.server, &world.control);
                    was_killed = true;
                }
            }
            assert!(world.passes(1).await.starts_with("Done"), "call {call}: {}", world.plan());
            let changes = |resource: &str, kind: &str| {
                let is_meant = |change: &&crate::testing::Change| {
                    change.key.resource() == resource && change.kind == kind
                };
                world.server.with(|cluster| cluster.history.iter().filter(is_meant).count())
            };
            assert_eq!((changes(STORES, "MODIFIED"), changes(MIGRATIONS, "ADDED")), (1, 1), "call {call}");
            if !was_killed {
                assert!(call > 20, "only {call} calls");
                break;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_step_that_somebody_reverts_is_not_made_again() {
    let world = World::new().await;
    world.set("approved");
    world.passes(2).await;
    assert_eq!(world.replicas(), 4);
    world.server.change(STORES, NS, "fast", |stores| stores["spec"]["replicas"] = json!(3));
    let status = world.passes(3).await;
    assert!(status.starts_with("Stale") && status.contains("was changed from 4 to 3"), "{status}");
    assert_eq!((world.replicas(), world.server.names(MIGRATIONS, NS).len()), (3, 0));
}

#[tokio::test(start_paused = true)]
async fn a_move_waits_for_a_target_that_has_filled_and_never_starts_after_a_cancellation() {
    let world = World::new().await;
    world.control.with(|control| control.plans.change("p", Change::Approve(v1::Empty {}))).expect("approved");
    world.passes(1).await;
    assert_eq!(world.plan()["spec"]["approved"], true, "an approval from elsewhere is shown");
    world.follow();
    world.control.with(|control| {
        for stats in control.usage.stores.iter_mut().filter_map(|store| store.stats.as_mut()) {
            (stats.disk_bytes, stats.free_bytes) = (9 * GIB, GIB);
        }
    });
    let status = world.passes(2).await;
    assert!(status.starts_with("Waiting: step 2") && status.contains("free disk space"), "{status}");
    world.set("cancelled");
    world.follow();
    assert!(world.passes(3).await.starts_with("Cancelled"));
    assert!(!world.link.calls().iter().any(|call| call.is(Verb::Create, MIGRATIONS)));
}

#[tokio::test(start_paused = true)]
async fn an_approval_counts_only_for_the_steps_that_were_shown() {
    let world = World::new().await;
    world.server.change(PLANS, NS, "p", |plan| plan["spec"]["steps"][0]["action"]["scale"]["to"] = json!(5));
    world.set("approved");
    assert!(world.passes(3).await.starts_with("InvalidSpec: spec.steps"));

    let world = World::new().await;
    world.control.with(|control| control.plans.change("q", proposal(6, "p"))).expect("proposed");
    world.set("approved");
    assert_eq!(world.passes(3).await, "Superseded: replaced by q");
    assert_eq!(world.replicas(), 3);
}

#[tokio::test(start_paused = true)]
async fn the_mirror_deletes_only_its_own_plans() {
    let world = World::new().await;
    world.server.put(PLANS, object("Plan", "by-hand", json!({})));
    world.control.with(|control| control.down = true);
    world.mirror().await;
    assert_eq!(world.server.names(PLANS, NS), ["by-hand", "p"]);
    world.control.with(|control| (control.down, control.plans) = (false, Default::default()));
    world.mirror().await;
    assert_eq!(world.server.names(PLANS, NS), ["by-hand"]);
}
