//! The tokens of a ControlPlane: several lines, rotation, the user's own Secret, and loss.

use super::*;
use crate::certs::SPREAD_SECONDS;
use crate::control::{Connector, KubeConnector};
use crate::testing::Key;
use k8s_openapi::ByteString;
use std::time::Duration;
use undb_runtime::Clock;

const HOUR: Duration = Duration::from_secs(SPREAD_SECONDS);

fn with_tokens(tokens: Value) -> World {
    let world = world(json!({"tls": {"enabled": false}, "tokens": tokens}));
    World {
        ctx: Arc::new(Ctx { clock: Clock::manual(1_800_000_000_000), ..Ctx::clone(&world.ctx) }),
        ..world
    }
}

fn encoded(text: &str) -> Value {
    json!(ByteString(text.as_bytes().to_vec()))
}

impl World {
    fn entry(&self, secret: &str, key: &str) -> String {
        let secret = self.server.get("secrets", NS, secret).expect("the Secret exists");
        let entry: ByteString = serde_json::from_value(secret["data"][key].clone()).expect("an entry");
        String::from_utf8(entry.0).expect("text")
    }

    fn set_entry(&self, secret: &str, key: &str, text: &str) {
        self.server.change("secrets", NS, secret, |secret| secret["data"][key] = encoded(text));
    }

    /// The files that the Pods mount, for clients and for administrators.
    fn accepted(&self) -> [String; 2] {
        ["token", "admin-token"].map(|key| self.entry("undb-token", key))
    }

    fn published(&self) -> [String; 2] {
        ["undb-client", "undb-admin"].map(|secret| self.entry(secret, "token"))
    }

    fn request_rotation(&self, value: Value) {
        self.server.change(CRD, NS, "undb", |object| object["metadata"]["annotations"] = value);
    }

    async fn pass_after(&self, time: Duration) {
        self.ctx.clock.advance(time);
        self.pass().await;
    }

    fn has_warning(&self, reason: &str) -> bool {
        let events = self.server.with(|cluster| cluster.all(&Key::new("events.events.k8s.io", NS, "")));
        events.iter().any(|(_, event)| event["type"] == "Warning" && event["reason"] == reason)
    }

    fn provide_tokens(&self, client: &str, admin: &str) {
        let data = json!({"token": encoded(client), "admin-token": encoded(admin)});
        let metadata = json!({"name": "own", "namespace": NS});
        self.server.put(
            "secrets",
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data}),
        );
    }
}

fn joined(first: &[String; 2], second: &[String; 2]) -> [String; 2] {
    [0, 1].map(|index| format!("{}\n{}", first[index], second[index]))
}

#[tokio::test]
async fn only_the_first_of_several_lines_is_sent_or_given_to_callers() {
    let world = with_tokens(json!({}));
    world.pass().await;
    let old = world.published();
    let second = ["second-client-token", "second-admin-token"].map(String::from);
    world.set_entry("undb-token", "token", &format!("{}\r\n{}\n", old[0], second[0]));
    world.set_entry("undb-token", "admin-token", &format!("\nnot a token\n{}\n{}", old[1], second[1]));
    let connector = KubeConnector::new(world.ctx.client.clone(), false);
    assert!(connector.members(NS, "undb").await.is_ok(), "the operator has a token that can be sent");
    world.pass_after(HOUR * 3).await;
    assert_eq!((world.published(), world.accepted()), (old.clone(), joined(&old, &second)));
    assert!(world.has_warning("InvalidTokenRemoved"));
}

#[tokio::test]
async fn a_rotation_trusts_then_switches_then_retires_and_changes_no_pod() {
    let world = with_tokens(json!({}));
    world.pass().await;
    let template =
        || world.server.get("statefulsets.apps", NS, "undb-meta").expect("it exists")["spec"].clone();
    let (old, before) = (world.published(), template());
    world.request_rotation(json!({"undb.io/rotate-tokens": "1"}));
    world.pass().await;
    let new = world.accepted().map(|lines| lines.lines().nth(1).expect("a second line").to_owned());
    assert_ne!(new[0], new[1]);
    world.pass_after(HOUR - Duration::from_secs(1)).await;
    assert_eq!((world.published(), world.accepted()), (old.clone(), joined(&old, &new)));

    world.pass_after(Duration::from_secs(1)).await;
    assert_eq!((world.published(), world.accepted()), (new.clone(), joined(&new, &old)));
    // The operator stopped before it wrote this Secret, and returns much later. Clients still get their hour.
    world.set_entry("undb-client", "token", &old[0]);
    for time in [HOUR * 5, Duration::ZERO, HOUR - Duration::from_secs(1)] {
        world.pass_after(time).await;
        assert_eq!((world.published(), world.accepted()), (new.clone(), joined(&new, &old)));
    }

    world.pass_after(Duration::from_secs(1)).await;
    world.pass().await;
    world.request_rotation(json!({}));
    world.pass().await;
    assert_eq!((world.published(), world.accepted()), (new.clone(), new));
    assert_eq!(template(), before);
}

#[tokio::test]
async fn a_rotation_gives_a_cluster_with_a_single_token_its_second() {
    let world = with_tokens(json!({}));
    world.pass().await;
    world.server.change("secrets", NS, "undb-token", |secret| {
        secret["data"] = json!({"token": encoded("the-only-token")})
    });
    world.pass().await;
    assert!(world.stalled_message().contains("only one token"));
    world.request_rotation(json!({"undb.io/rotate-tokens": "1"}));
    world.pass().await;
    let [client, admin] = world.accepted();
    assert!(client != admin && [client, admin].iter().all(|lines| lines.starts_with("the-only-token\n")));
}

#[tokio::test]
async fn provided_tokens_are_verified_and_their_changes_are_rotated_in() {
    let world = with_tokens(json!({"secretName": "own"}));
    world.pass().await;
    assert_eq!(world.condition("Stalled"), ("True".into(), "TokensUnusable".into()));
    assert_eq!(world.server.names("secrets", NS), Vec::<String>::new());
    let [old, new] =
        [["client-one", "admin-one"], ["client-two", "admin-two"]].map(|pair| pair.map(String::from));
    world.provide_tokens("client-one\n", "admin-one\nignored-line");
    world.pass().await;
    assert_eq!((world.published(), world.accepted()), (old.clone(), old.clone()));

    world.provide_tokens("short", "admin-two");
    world.pass().await;
    assert_eq!((world.condition("Stalled").1.as_str(), world.accepted()), ("TokensUnusable", old.clone()));
    world.provide_tokens("client-typo", "admin-two");
    world.pass().await;
    world.provide_tokens("client-two", "admin-two");
    world.pass_after(HOUR).await;
    assert_eq!((world.published(), world.accepted()), (old.clone(), joined(&old, &new)));
    for _stage in 0..3 {
        world.pass_after(HOUR).await;
    }
    assert_eq!((world.published(), world.accepted()), (new.clone(), new));
    assert_eq!(world.condition("Stalled").0, "False");
}

#[tokio::test]
async fn lost_tokens_are_replaced_with_a_warning() {
    let world = with_tokens(json!({}));
    world.pass().await;
    assert!(!world.has_warning("TokensReplaced"));
    let old = world.published();
    let secrets = kube::Api::<k8s_openapi::api::core::v1::Secret>::namespaced(world.ctx.client.clone(), NS);
    secrets.delete("undb-token", &Default::default()).await.expect("deleted");
    world.pass().await;
    assert!(world.has_warning("TokensReplaced"));
    assert!(world.published() != old && world.published() == world.accepted());

    world.set_entry("undb-token", "admin-token", "short");
    world.pass().await;
    let [client, admin] = world.accepted();
    assert!(admin != client && admin != "short", "the clients' token never becomes the administrators'");
}
