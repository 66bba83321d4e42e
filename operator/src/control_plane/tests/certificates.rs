//! Extra names, and certificates that the user or cert-manager provides.

use super::*;
use crate::certs::{Authority, SPREAD_SECONDS, covers};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use std::time::Duration;
use undb_runtime::Clock;

const NOW: u64 = 1_800_000_000;
const NAMES: [&str; 4] = ["*.ns.svc", "*.undb-meta.ns.svc", "*.undb-control.ns.svc", "*.fast-stores.ns.svc"];

fn with_tls(tls: Value) -> World {
    let world = world(json!({"tls": tls}));
    World { ctx: Arc::new(Ctx { clock: Clock::manual(NOW * 1000), ..Ctx::clone(&world.ctx) }), ..world }
}

fn authority() -> Authority {
    Authority::make("the user", NOW).expect("a CA")
}

/// The entries of a Secret with a new certificate.
fn issue(authority: &Authority, names: &[&str]) -> Value {
    let leaf = authority.sign(&Vec::from_iter(names.iter().map(ToString::to_string)), NOW).expect("signed");
    let entry = |text: &str| ByteString(text.as_bytes().to_vec());
    json!({"tls.crt": entry(&leaf.cert_pem), "tls.key": entry(&leaf.key_pem), "ca.crt": entry(&authority.cert_pem)})
}

fn bundle(secret: &Value) -> String {
    let bundle: ByteString = serde_json::from_value(secret["data"]["ca.crt"].clone()).expect("a bundle");
    String::from_utf8_lossy(&bundle.0).trim().to_owned()
}

impl World {
    fn provide(&self, name: &str, data: &Value, labels: &Value) {
        let metadata = json!({"name": name, "namespace": NS, "labels": labels});
        self.server.put(
            "secrets",
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data}),
        );
    }

    fn mounted(&self) -> Value {
        self.server.get("secrets", NS, "undb-tls").expect("there")
    }

    fn trusted_by_clients(&self) -> usize {
        let secret = self.server.get("secrets", NS, "undb-client").expect("there");
        assert_eq!(bundle(&secret), bundle(&self.mounted()));
        bundle(&secret).matches("BEGIN").count()
    }

    pub(super) fn stalled_message(&self) -> String {
        let status = self.parent().status.expect("a status");
        crate::conditions::find(&status.conditions, "Stalled").expect("reported").message.clone()
    }

    /// Judges by the certificate itself.
    fn has_name(&self, host: &str) -> bool {
        let secret = json!({"metadata": {}, "data": {"tls.crt": self.mounted()["data"]["tls.crt"]}});
        covers(&serde_json::from_value::<Secret>(secret).expect("a Secret"), host)
    }
}

#[tokio::test]
async fn extra_names_and_addresses_are_in_the_certificate() {
    let world = with_tls(
        json!({"extraDnsNames": ["db.example.com"], "extraIpAddresses": ["192.0.2.7", "2001:db8::1"]}),
    );
    world.pass().await;
    for host in ["db.example.com", "192.0.2.7", "2001:db8::1", "undb-access.ns.svc", "127.0.0.1", "::1"] {
        assert!(world.has_name(host), "{host}");
    }
    assert!(!world.has_name("192.0.2.8"));
    let wrong = with_tls(json!({"extraIpAddresses": ["db.example.com"]}));
    wrong.pass().await;
    assert!(wrong.stalled_message().starts_with("spec.tls.extraIpAddresses"));
}

#[tokio::test]
async fn orphaned_stores_keep_their_name_in_the_certificate() {
    let world = with_tls(json!({}));
    let labels = json!({"undb.io/control-plane": "undb", "undb.io/component": "store"});
    let metadata = json!({"name": "fast-stores", "namespace": NS, "labels": labels});
    world.server.put("services", json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata}));
    world.pass().await;
    assert!(world.has_name("fast-7.fast-stores.ns.svc"));
}

#[tokio::test]
async fn a_bad_renewal_is_reported_and_never_reaches_the_pods() {
    let (world, ca) = (with_tls(json!({"secretName": "own"})), authority());
    let good = issue(&ca, &NAMES);
    world.provide("own", &good, &json!({}));
    let labels = json!({"undb.io/control-plane": "undb", "undb.io/component": "store"});
    let metadata = json!({"name": "fast-stores", "namespace": NS, "labels": labels});
    world.server.put("services", json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata}));
    world.pass().await;
    assert!(world.has_name("fast-7.fast-stores.ns.svc"));
    let with = |key: &str, value: &Value| {
        let mut data = good.clone();
        data[key] = value.clone();
        data
    };
    let other = issue(&authority(), &NAMES);
    for (data, problem) in [
        (issue(&ca, &NAMES[..2]), "lacks the DNS names *.undb-control.ns.svc, *.fast-stores.ns.svc"),
        (with("tls.key", &other["tls.key"]), "tls.key is not the key"),
        (with("ca.crt", &other["ca.crt"]), "no CA in ca.crt has signed"),
        (with("ca.crt", &json!("")), "no entry ca.crt"),
        (with("tls.crt", &good["tls.key"]), "tls.crt holds no PEM certificate"),
    ] {
        world.provide("own", &data, &json!({}));
        world.pass().await;
        assert_eq!(world.condition("Stalled"), ("True".into(), "CertificateUnusable".into()));
        assert!(world.stalled_message().contains(problem), "{}", world.stalled_message());
        assert_eq!(world.mounted()["data"]["tls.crt"], good["tls.crt"]);
    }
    let renewed = issue(&ca, &NAMES);
    world.provide("own", &renewed, &json!({}));
    world.pass().await;
    assert_eq!(world.mounted()["data"]["tls.crt"], renewed["tls.crt"]);
    assert_eq!(world.condition("Stalled").0, "False");
    world.ctx.clock.advance(Duration::from_secs(91 * 24 * 3600));
    world.pass().await;
    assert!(world.stalled_message().contains("has expired"));
}

#[tokio::test]
async fn another_ca_is_trusted_before_its_certificate_is_used_in_both_directions() {
    let world = with_tls(json!({}));
    world.pass().await;
    world.provide("own", &issue(&authority(), &NAMES), &json!({}));
    for tls in [json!({"secretName": "own"}), json!({})] {
        let old = world.mounted()["data"]["tls.crt"].clone();
        world.server.change(CRD, NS, "undb", |object| object["spec"]["tls"] = tls.clone());
        for expected in [(true, 2), (false, 2), (false, 1)] {
            world.pass().await;
            let before = world.mounted();
            world.pass().await;
            assert_eq!(world.mounted(), before, "{tls}");
            assert_eq!((before["data"]["tls.crt"] == old, world.trusted_by_clients()), expected, "{tls}");
            world.ctx.clock.advance(Duration::from_secs(SPREAD_SECONDS));
        }
    }
}

#[tokio::test]
async fn cert_manager_is_asked_for_all_names_and_no_pod_starts_before_it_has_answered() {
    let world = with_tls(json!({"issuerRef": {"name": "corp"}, "extraIpAddresses": ["192.0.2.7"]}));
    let waiting = reconcile::<ControlPlanes>(by_name(&world.parent()), world.ctx.clone()).await;
    assert!(waiting.expect_err("no Secret yet").to_string().contains("waiting for cert-manager"));
    assert_eq!(world.server.names("statefulsets.apps", NS), Vec::<String>::new());
    let spec = world.server.get("certificates.cert-manager.io", NS, "undb-tls-issued").expect("made")["spec"]
        .clone();
    assert_eq!((&spec["issuerRef"], &spec["ipAddresses"]), (&json!({"name": "corp"}), &json!(["192.0.2.7"])));
    let names: Vec<&str> =
        spec["dnsNames"].as_array().expect("names").iter().filter_map(Value::as_str).collect();
    let issued = issue(&authority(), &names);
    world.provide(spec["secretName"].as_str().expect("a name"), &issued, &spec["secretTemplate"]["labels"]);
    world.pass().await;
    assert_eq!(world.mounted()["data"]["tls.crt"], issued["tls.crt"]);
    assert_eq!(world.server.names("statefulsets.apps", NS).len(), 2);
}

#[tokio::test]
async fn the_common_name_duration_and_key_type_are_requested_only_if_they_are_set() {
    let requested = async |certificate: Value| {
        let world = with_tls(json!({"issuerRef": {"name": "vault"}, "certificate": certificate}));
        let waiting = reconcile::<ControlPlanes>(by_name(&world.parent()), world.ctx.clone()).await;
        assert!(waiting.is_err());
        let found = world.server.get("certificates.cert-manager.io", NS, "undb-tls-issued").expect("made");
        json!(["commonName", "duration", "privateKey"].map(|field| found["spec"][field].clone()))
    };
    assert_eq!(requested(json!({})).await, json!([null, null, null]));
    let settings = json!({"commonName": "undb.example.com", "duration": "720h", "keyType": "ECDSA384"});
    let key = json!({"algorithm": "ECDSA", "size": 384, "rotationPolicy": "Always"});
    assert_eq!(requested(settings).await, json!(["undb.example.com", "720h", key]));
}
