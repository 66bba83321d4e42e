//! The rules that the API server checks, evaluated here: each refuses something with its own sentence,
//! and what is documented passes. The same files are applied to a real API server by the e2e suite.

use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// The YAML files of a folder, by name.
fn files(folder: &str) -> Vec<(String, String)> {
    let mut paths: Vec<PathBuf> = std::fs::read_dir(root().join(folder))
        .expect("a folder")
        .map(|entry| entry.expect("entry").path())
        .filter(|path| path.extension().is_some_and(|e| e == "yaml"))
        .collect();
    paths.sort();
    let read = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        (name, std::fs::read_to_string(path).expect("text"))
    };
    paths.iter().map(read).collect()
}

fn documents(text: &str) -> Vec<Value> {
    text.split("\n---\n").map(|document| serde_yaml::from_str(document).expect("YAML")).collect()
}

/// What the rules say to one object, as kind and sentence.
fn refused(object: &Value, old: Option<&Value>) -> BTreeSet<(String, String)> {
    let kind = object["kind"].as_str().expect("kind");
    let schema = undb_crd::crds::schema(kind).expect("a kind of ours");
    let validator = kube_cel::Validator::new();
    let failed = validator.validate(&schema, object, old).err().into_iter().flat_map(|e| e.into_vec());
    failed.map(|e| (kind.to_owned(), e.message)).collect()
}

fn sentences(kind: &str, node: &Value, found: &mut BTreeSet<(String, String)>) {
    match node {
        Value::Object(map) => {
            let rules = map.get("x-kubernetes-validations").and_then(Value::as_array);
            for rule in rules.into_iter().flatten() {
                found.insert((kind.into(), rule["message"].as_str().expect("a sentence").into()));
            }
            map.values().for_each(|below| sentences(kind, below, found));
        }
        Value::Array(items) => items.iter().for_each(|below| sentences(kind, below, found)),
        _ => {}
    }
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec})
}

/// Pairs of before and after that no file shows: the same rule at another kind.
fn more() -> Vec<(Option<Value>, Value)> {
    let greedy = json!({"requests": {"memory": "2Gi"}, "limits": {"memory": "1Gi"}});
    let tiny = json!({"limits": {"memory": "512m"}});
    let backup = json!({"to": {"claimName": "backups"}, "resources": tiny});
    let ours = json!({"metadata": {"labels": {"undb.io/component": "mine"}}});
    let members = |storage: Value| object("ControlPlane", "undb", json!({"metadata": {"storage": storage}}));
    let plan = |field: &str, value: Value| object("Plan", "p", json!({field: value}));
    let steps = |to: u32| json!([{"action": {"scale": {"storeCluster": "a", "from": 3, "to": to}}}]);
    let image = |image: Value| object("ControlPlane", "undb", json!({"databaseImage": image}));
    let tenant =
        |quota: Value| object("Tenant", "shop", json!({"tables": ["shop-*"], "defaultQuota": quota}));
    let upgraded = |upgrade: Value| {
        let mut parent = image(json!("undb:2"));
        parent["status"] = json!({"upgrade": upgrade});
        Some(parent)
    };
    vec![
        (upgraded(json!({"retiredImages": ["undb:1"]})), image(json!("undb:1"))),
        (upgraded(json!({"images": ["undb:1", "undb:2"]})), object("ControlPlane", "undb", json!({}))),
        (Some(plan("steps", steps(4))), plan("steps", steps(40))),
        (Some(plan("approved", json!(true))), plan("approved", json!(false))),
        (Some(plan("cancelled", json!(true))), plan("cancelled", json!(false))),
        (None, object("StoreCluster", "a", json!({"planning": {"minReplicas": 5, "maxReplicas": 3}}))),
        (None, object("ControlPlane", "Undb", json!({}))),
        (None, object("ControlPlane", "undb", json!({"access": {"resources": greedy}}))),
        (None, object("ControlPlane", "undb", json!({"podTemplate": ours}))),
        (None, members(json!({"size": "1Mi"}))),
        (Some(members(json!({"size": "2Gi"}))), members(json!({"size": "10GB"}))),
        (
            Some(object("StoreCluster", "a", json!({"storage": {"size": "1Gi"}}))),
            object("StoreCluster", "a", json!({"storage": {"size": "10GB"}})),
        ),
        (Some(members(json!({"size": "2Gi"}))), members(json!({"size": "1Gi"}))),
        (Some(members(json!({"class": "a"}))), members(json!({"class": "b"}))),
        (
            None,
            object("ControlPlane", "undb", json!({"tls": {"secretName": "a", "issuerRef": {"name": "b"}}})),
        ),
        (None, object("ControlPlane", "undb", json!({"tls": {"enabled": false, "extraDnsNames": ["a"]}}))),
        (None, object("Router", "1undb", json!({}))),
        (None, object("Router", "undb", json!({"proxy": {"resources": greedy}}))),
        (None, object("Router", "undb", json!({"graph": {"resources": greedy}}))),
        (None, object("Router", "undb", json!({"podTemplate": ours}))),
        (None, object("ControlPlane", "undb", json!({"planner": {"resources": tiny}}))),
        (None, object("Router", "undb", json!({"routing": {"resources": tiny}}))),
        (None, object("Restore", "a", json!({"from": {"backup": "nightly"}, "resources": tiny}))),
        (
            None,
            object(
                "BackupSchedule",
                "a",
                json!({"schedule": "@daily", "keep": {"last": 3}, "backup": backup}),
            ),
        ),
        (None, object("Backup", "a", backup)),
        (None, object("Table", "packages", json!({"storeCluster": "Small"}))),
        (None, tenant(json!({"bytes": 0}))),
        (None, tenant(json!({"bytesPerSecond": 0}))),
        (None, tenant(json!({"bytes": "1Gi", "softBytes": "2Gi"}))),
        (None, object("TableMigration", "a.b", json!({"table": "t", "to": "fast"}))),
        (None, object("TableMigration", "a", json!({"table": "t", "to": "fast", "replicationFactor": 2}))),
    ]
}

#[test]
fn every_rule_refuses_something_with_its_sentence() {
    let mut all = BTreeSet::new();
    for crd in undb_crd::crds::all() {
        let kind = crd.spec.names.kind;
        sentences(&kind, &undb_crd::crds::schema(&kind).expect("known"), &mut all);
    }
    let mut seen = BTreeSet::new();
    for (file, text) in files("e2e/manifests/wrong") {
        let first = text.lines().next().unwrap_or_default();
        let want = first.strip_prefix("# refused: ").unwrap_or_else(|| panic!("{file}: {first}"));
        let documents = documents(&text);
        let last = documents.last().expect("an object");
        let before = documents.len().checked_sub(2).and_then(|i| documents.get(i));
        if let Some(before) = before {
            assert_eq!(refused(before, None), BTreeSet::new(), "{file}: the first object is fine");
        }
        let errors = refused(last, before);
        let by_rule = all
            .iter()
            .any(|(kind, message)| Some(kind.as_str()) == last["kind"].as_str() && want.ends_with(message));
        // Types and bounds of the schema refuse the others; no rule is asked then.
        if by_rule {
            assert!(errors.iter().any(|(_, message)| want.ends_with(message)), "{file}: {errors:?}");
            assert_eq!(errors.len(), 1, "{file}: one thing is wrong in it: {errors:?}");
            seen.extend(errors);
        }
    }
    for (before, after) in more() {
        let errors = refused(&after, before.as_ref());
        assert_eq!(errors.len(), 1, "{after}: {errors:?}");
        seen.extend(errors);
    }
    let silent: Vec<_> = all.difference(&seen).collect();
    assert!(silent.is_empty(), "rules that no test breaks: {silent:?}");
    assert!(seen.is_subset(&all), "not evaluated: {:?}", seen.difference(&all));
}

#[test]
fn what_is_documented_passes_here_and_without_kubernetes() {
    for (file, text) in files("examples").into_iter().chain(files("examples/kubernetes")) {
        for object in documents(&text) {
            assert_eq!(refused(&object, None), BTreeSet::new(), "{file}");
            assert_eq!(refused(&object, Some(&object)), BTreeSet::new(), "{file}: applied twice");
        }
    }
    for (file, text) in files("examples") {
        undb_spec::parse_yaml(&text, &file).expect("undb apply takes it");
    }
}

#[test]
fn what_may_change_later_is_not_refused() {
    let before = object("StoreCluster", "small", json!({"replicas": 3, "storage": {"size": "1Gi"}}));
    let after = object(
        "StoreCluster",
        "small",
        json!({
            "replicas": 5, "storage": {"size": "1024Mi"}, "image": "undb:2", "controlPlaneRef": {"name": "undb"},
            "engine": {"memory": "1Gi", "separation": {"threshold": "2Ki"}}, "paused": true,
        }),
    );
    assert_eq!(refused(&after, Some(&before)), BTreeSet::new());
    let tiered = |log: &str, cache: Value| {
        let storage = json!({"log": {"size": log, "class": "fast"}, "cache": cache});
        object(
            "StoreCluster",
            "small",
            json!({"storage": storage, "resources": {"limits": {"memory": "2Gi"}}}),
        )
    };
    let after = tiered("1024Mi", json!({"size": "1Gi", "inMemory": true}));
    assert_eq!(refused(&after, Some(&tiered("1Gi", json!({"size": "8Gi"})))), BTreeSet::new());
    let sized = |size: &str| {
        object("StoreCluster", "small", json!({"storage": {"size": size, "values": {"size": size}}}))
    };
    assert_eq!(refused(&sized("2Gi"), Some(&sized("1Gi"))), BTreeSet::new());
    let store = |offline: bool, hash: &str| {
        object(
            "Store",
            "small-0",
            json!({"storeCluster": "small", "ordinal": 0, "offline": offline, "templateHash": hash}),
        )
    };
    assert_eq!(refused(&store(true, "b"), Some(&store(false, "a"))), BTreeSet::new());
}

#[test]
fn the_space_amplification_cap_may_change_to_any_number_in_its_range() {
    let capped = |cap: Value| object("StoreCluster", "a", json!({"engine": {"spaceAmplificationMax": cap}}));
    let refusals = |cap| refused(&capped(cap), Some(&capped(json!(1.6)))).len();
    assert_eq!([json!(1.29), json!(1.3), json!(2), json!(3), json!(3.01)].map(refusals), [1, 0, 0, 0, 1]);
}

#[test]
fn a_size_can_be_withdrawn_down_to_the_smallest_volume() {
    let sized = |size: &str| {
        let storage = json!({"size": size, "log": {"size": size}});
        let mut cluster = object("StoreCluster", "small", json!({"storage": storage}));
        cluster["status"] = json!({"smallestVolumeSizes": {"data": "10Gi", "log": "0"}});
        cluster
    };
    for (size, refusals) in [("100Gi", 0), ("10Gi", 0), ("9Gi", 1)] {
        assert_eq!(refused(&sized(size), Some(&sized("100Ti"))).len(), refusals, "{size}");
    }
}

#[test]
fn specs_of_both_worlds_read_the_same_yaml() {
    let text = "replicas: 4\nresources: {requests: {cpu: 2, memory: 1Gi}, limits: {memory: 1.5Gi}}\npodTemplate: {spec: {nodeSelector: {disk: fast}}}\n";
    let spec: undb_spec::StoreClusterSpec = serde_yaml::from_str(text).expect("fits");
    let resources = spec.resources.as_ref().expect("there");
    let theirs = undb_crd::resource_requirements(resources);
    assert_eq!(theirs.requests.expect("requests")["cpu"].0, "2");
    let template = undb_crd::partial_pod_template(&spec.pod_template.expect("there")).expect("a partial Pod");
    assert_eq!(template.spec.expect("spec").node_selector.expect("labels")["disk"], "fast");
    let wrong: undb_spec::PodTemplate =
        serde_yaml::from_str("spec: {tolerations: none}").expect("not looked at");
    assert!(undb_crd::partial_pod_template(&wrong).expect_err("no list").starts_with("podTemplate: "));
}
