//! Tenants and AccessPolicies against a scripted API server and a fake control plane, pass by pass.

use super::{AccessPolicies, Tenants, sweep};
use crate::control::fake::FakeControl;
use crate::ctx::{Ctx, Settings};
use crate::declared::{POLICIES, ROUTER_GROUPS, TENANTS, USERS};
use crate::driver::reconcile;
use crate::error::Result;
use crate::read::by_name;
use crate::testing::{ApiServer, Link};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use std::sync::Arc;
use undb_crd::{AccessPolicy, ControlPlane, Tenant};

const NS: &str = "ns";
const POLICY: &str = "accesspolicies.undb.io";
const TENANT: &str = "tenants.undb.io";
const USER: &str = "secret-web";

struct World {
    server: ApiServer,
    link: Link,
    control: FakeControl,
    ctx: Arc<Ctx>,
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": {"name": name, "namespace": NS}, "spec": spec})
}

fn secret(name: &str, data: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name, "namespace": NS}, "data": data})
}

fn policy() -> Value {
    let rules = json!([{"tables": ["orders"], "prefixes": ["eu/"], "role": "write"}]);
    object("AccessPolicy", "web", json!({"tenant": "shop", "secretName": "web-undb", "rules": rules}))
}

/// With a Tenant that has been applied, and a policy that has not.
async fn world() -> World {
    let server = ApiServer::default();
    server.put("namespaces", json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NS}}));
    server.put("controlplanes.undb.io", object("ControlPlane", "undb", json!({})));
    let of_all = ["there:7380", "PEM", "opens all tables"].map(|text| STANDARD.encode(text));
    let of_all = json!({"endpoint": of_all[0], "ca.crt": of_all[1], "token": of_all[2]});
    server.put("secrets", secret("undb-client", of_all));
    server.put(TENANT, object("Tenant", "shop", json!({"tables": ["orders"]})));
    server.put(POLICY, policy());
    let (control, (client, link)) = (FakeControl::default(), server.client(NS));
    let ctx = Ctx::new(client, Settings::default(), Arc::new(control.clone()));
    let world = World { server, link, control, ctx };
    let tenant: Tenant = world.read(TENANT, "shop");
    reconcile::<Tenants>(by_name(&tenant), world.ctx.clone()).await.expect("a pass");
    world
}

impl World {
    fn read<K: serde::de::DeserializeOwned>(&self, resource: &str, name: &str) -> K {
        serde_json::from_value(self.server.get(resource, NS, name).expect("there")).expect("of its kind")
    }

    async fn pass(&self) -> Result<()> {
        let policy: AccessPolicy = self.read(POLICY, "web");
        reconcile::<AccessPolicies>(by_name(&policy), self.ctx.clone()).await.map(|_| ())
    }

    async fn delete(&self) {
        let api: kube::Api<AccessPolicy> = kube::Api::namespaced(self.ctx.client.clone(), NS);
        api.delete("web", &Default::default()).await.expect("deleted");
    }

    fn shown(&self, kind: &str, name: &str) -> Option<Value> {
        self.control.with(|state| state.declared.0.get(&(kind.to_owned(), name.to_owned())).cloned())
    }

    fn in_secret(&self, key: &str) -> String {
        let secret: Value = self.read("secrets", "web-undb");
        let bytes = STANDARD.decode(secret["data"][key].as_str().expect(key)).expect("base64");
        String::from_utf8(bytes).expect("text")
    }

    /// That of the Secret, which must be the only one that works.
    fn token(&self) -> String {
        let token = self.in_secret("token");
        let id = undb_access::token_id(&undb_access::token_hash(&token));
        assert_eq!(self.control.with(|state| state.declared.tokens(USER).clone()), [json!({"id": id})]);
        token
    }

    fn ready(&self) -> String {
        let status = self.read::<AccessPolicy>(POLICY, "web").status.expect("a status");
        let ready = crate::conditions::find(&status.conditions, "Ready").expect("said");
        format!("{} {}", ready.status, ready.reason)
    }
}

#[tokio::test]
async fn a_policy_is_applied_gets_a_secret_of_its_own_and_then_is_still() {
    let world = world().await;
    world.pass().await.expect("a pass");
    let applied = json!({"tenant": "shop", "subjects": [{"user": USER}], "rules": policy()["spec"]["rules"]});
    assert_eq!(world.shown(POLICIES, "web").expect("applied")["spec"], applied);
    assert_eq!(["endpoint", "ca.crt", "user"].map(|key| world.in_secret(key)), ["there:7380", "PEM", USER]);
    let token = world.token();
    assert_eq!(undb_access::user_of_token(&token), Some(USER));
    assert_eq!(world.ready(), "True Reconciled");
    let told = world.link.calls().into_iter().filter(|call| call.target.key.plural != "secrets");
    assert!(
        !told.map(|call| call.body.to_string()).any(|body| body.contains(&token)),
        "in no event or status"
    );

    world.link.clear();
    world.control.with(|state| state.calls.clear());
    world.pass().await.expect("a pass");
    assert_eq!(world.link.writes(), Vec::<String>::new());
    assert!(world.control.with(|state| state.calls.iter().all(|call| call.starts_with("get "))));
}

#[tokio::test]
async fn a_deleted_policy_stays_until_it_is_withdrawn_and_takes_its_secret_along() {
    let world = world().await;
    world.pass().await.expect("a pass");
    world.delete().await;
    world.control.with(|state| state.down = true);
    assert!(world.pass().await.is_err());
    assert_eq!(world.ready(), "Unknown ControlPlaneUnreachable");
    world.control.with(|state| state.down = false);
    world.pass().await.expect("a pass");
    assert_eq!((world.shown(POLICIES, "web"), world.shown(USERS, USER)), (None, None));
    assert_eq!(
        (world.server.get(POLICY, NS, "web"), world.server.get("secrets", NS, "web-undb")),
        (None, None)
    );
}

#[tokio::test(start_paused = true)]
async fn an_operator_that_dies_at_any_write_leaves_no_policy_unheld_and_no_second_token() {
    // The finalizer, the Secret, the status.
    for (write, is_done) in (0..3).flat_map(|write| [(write, false), (write, true)]) {
        let mut world = world().await;
        let (client, link) = world.server.client(NS);
        let dying = Ctx::new(client, Settings::default(), Arc::new(world.control.clone()));
        let next = std::mem::replace(&mut world.ctx, dying);
        link.die_at_write(write, is_done);
        let _dead = tokio::time::timeout(std::time::Duration::from_secs(60), world.pass()).await;
        assert!(link.is_dead(), "write {write}");
        let is_held = crate::finalizer::is_held(&world.read::<AccessPolicy>(POLICY, "web"));
        assert!(is_held || world.shown(POLICIES, "web").is_none(), "write {write}");
        let given = world.server.get("secrets", NS, "web-undb").map(|_| world.token());
        world.ctx = next;
        world.pass().await.expect("a pass");
        let token = world.token();
        assert!(
            given.is_none_or(|given| given == token),
            "write {write}: what was given out goes on working"
        );
    }
}

#[tokio::test]
async fn a_revoked_token_never_comes_back_and_a_new_authority_changes_no_token() {
    let world = world().await;
    world.pass().await.expect("a pass");
    let first = world.token();
    let renewed = json!(STANDARD.encode("NEW"));
    world.server.change("secrets", NS, "undb-client", |secret| secret["data"]["ca.crt"] = renewed);
    world.pass().await.expect("a pass");
    assert_eq!((world.in_secret("ca.crt"), world.token()), ("NEW".to_owned(), first.clone()));
    world.control.with(|state| state.declared.tokens(USER).clear());
    world.pass().await.expect("a pass");
    assert_ne!(world.token(), first);
}

#[tokio::test]
async fn a_secret_of_somebody_else_is_left_alone_and_keeps_no_rule_from_changing() {
    let world = world().await;
    world.server.put("secrets", secret("web-undb", json!({"token": STANDARD.encode("theirs")})));
    world.pass().await.expect("reported");
    assert_eq!([world.ready(), world.in_secret("token")], ["False InvalidSpec", "theirs"]);
    world.server.change(POLICY, NS, "web", |policy| policy["spec"]["rules"][0]["role"] = json!("read"));
    world.pass().await.expect("reported");
    assert_eq!(world.shown(POLICIES, "web").expect("applied")["spec"]["rules"][0]["role"], "read");
}

#[tokio::test]
async fn a_tenant_passes_its_limits_on_and_is_ready_only_once_the_control_plane_reports_their_use() {
    let world = world().await;
    let spec = json!({"tables": ["team-*"], "limits": {"tables": 3}, "defaultQuota": {"bytes": "1Gi"}});
    world.server.put(TENANT, object("Tenant", "team", spec.clone()));
    let pass = async || {
        let tenant: Tenant = world.read(TENANT, "team");
        reconcile::<Tenants>(by_name(&tenant), world.ctx.clone()).await.expect("a pass");
        let status = world.read::<Tenant>(TENANT, "team").status.expect("a status");
        (crate::conditions::is_true(&status.conditions, "Ready"), status.used.and_then(|used| used.tables))
    };
    assert_eq!(pass().await, (false, None));
    assert_eq!(world.shown(TENANTS, "team").expect("applied")["spec"], spec);
    world.control.with(|state| {
        let shown = state.declared.0.get_mut(&(TENANTS.to_owned(), "team".to_owned())).expect("applied");
        shown["status"]["used"] = json!({"tables": 2});
    });
    assert_eq!(pass().await, (true, Some(2)));
}

#[tokio::test]
async fn a_policy_says_what_it_lacks() {
    let world = world().await;
    let accounts = json!([{"serviceAccount": "shop/web"}]);
    world.server.change(POLICY, NS, "web", |policy| policy["spec"]["subjects"] = accounts);
    let key = (TENANTS.to_owned(), "shop".to_owned());
    let tenant = world.control.with(|state| state.declared.0.remove(&key)).expect("applied");
    assert!(world.pass().await.is_err());
    assert_eq!(world.ready(), "False DependencyNotFound");
    world.control.with(|state| state.declared.0.insert(key, tenant));
    world.pass().await.expect("a pass");
    assert_eq!(world.ready(), "False NoTokenReview");
    let review = json!({"serviceAccountName": "undb-access"});
    world.server.change("controlplanes.undb.io", NS, "undb", |parent| parent["spec"]["tokenReview"] = review);
    world.pass().await.expect("a pass");
    assert_eq!(world.ready(), "True Reconciled");
}

#[tokio::test]
async fn what_went_without_its_finalizer_is_withdrawn_and_what_people_applied_stays() {
    let world = world().await;
    world.pass().await.expect("a pass");
    world.server.change(POLICY, NS, "web", |policy| policy["metadata"]["finalizers"] = json!([]));
    world.delete().await;
    for other in [
        object("AccessPolicy", "by-hand", json!({})),
        object("RouterGroup", "by-hand", json!({"routers": ["elsewhere:7392"]})),
        object("RouterGroup", "gone", json!({"routers": ["gone-routing-group.ns.svc:7392"]})),
    ] {
        world.control.with(|state| state.declared.apply(&other.to_string()));
    }
    let parent: ControlPlane = world.read("controlplanes.undb.io", "undb");
    sweep(&world.ctx, &parent, &world.control).await.expect("swept");
    let left: Vec<(String, String)> = world.control.with(|state| state.declared.0.keys().cloned().collect());
    let stays = [(POLICIES, "by-hand"), (ROUTER_GROUPS, "by-hand"), (TENANTS, "shop")];
    assert_eq!(left, stays.map(|(kind, name)| (kind.to_owned(), name.to_owned())));
    world.control.with(|state| state.down = true);
    sweep(&world.ctx, &parent, &world.control).await.expect("not asked again so soon");
}

#[tokio::test]
async fn a_policy_that_a_recovery_brings_back_is_withdrawn_without_waiting_for_the_next_sweep() {
    let world = world().await;
    let mut parent: ControlPlane = world.read("controlplanes.undb.io", "undb");
    sweep(&world.ctx, &parent, &world.control).await.expect("swept");
    let mut revived = object("AccessPolicy", "old", json!({}));
    revived["metadata"]["labels"][crate::workload::LABEL_MANAGED_BY] = json!(crate::workload::FIELD_MANAGER);
    world.control.with(|state| state.declared.apply(&revived.to_string()));
    let recovery = undb_crd::RecoveryStatus { id: Some("1".into()), ..Default::default() };
    parent.status.get_or_insert_default().recovery = Some(recovery);
    sweep(&world.ctx, &parent, &world.control).await.expect("swept");
    assert_eq!(world.shown(POLICIES, "old"), None);
}

#[tokio::test]
async fn each_approval_of_a_recovery_wakes_the_policies_once() {
    let mut parent: ControlPlane = world().await.read("controlplanes.undb.io", "undb");
    let approvals = super::reconcile::Approvals::default();
    assert!(!approvals.is_new(&by_name(&parent)));
    let woken = ["1", "1", "2"].map(|id| {
        parent.metadata.annotations = Some([(crate::control_plane::APPROVAL.into(), id.into())].into());
        approvals.is_new(&by_name(&parent))
    });
    assert_eq!(woken, [true, false, true]);
}

#[tokio::test]
async fn a_policy_from_before_all_keys_keeps_its_secret_and_is_not_ready() {
    let (world, mut old) = (world().await, policy());
    old["spec"]["rules"] = json!([{"tables": ["orders"], "role": "write"}]);
    world.server.put(POLICY, old);
    world.pass().await.expect("a pass");
    assert_eq!((world.ready(), world.in_secret("user")), ("False KeysNotNamed".into(), USER.into()));
}
