//! The chart's values are checked by the same schemas as the resources. `UPDATE=1 cargo test -p
//! undb-operator chart::` writes them again.

use serde_json::{Map, Value, json};
use std::path::Path;

const KINDS: [&str; 4] = ["ControlPlane", "StoreCluster", "Router", "Table"];

/// A schema of a resource as Helm reads it: plain JSON Schema, and nothing unknown passes.
fn plain(node: &Value) -> Value {
    let Value::Object(map) = node else { return node.clone() };
    let flag = |name: &str| map.get(name).and_then(Value::as_bool) == Some(true);
    let mut out: Map<String, Value> = Map::new();
    for key in ["type", "enum", "pattern", "minimum", "maximum", "minLength", "maxLength", "maxItems"] {
        if let Some(value) = map.get(key) {
            out.insert(key.into(), value.clone());
        }
    }
    for key in ["description", "required", "maxProperties"] {
        if let Some(value) = map.get(key) {
            out.insert(key.into(), value.clone());
        }
    }
    if flag("x-kubernetes-int-or-string") {
        out.insert("type".into(), json!(["integer", "string"]));
    }
    if let Some(Value::Object(fields)) = map.get("properties") {
        let fields: Map<String, Value> = fields.iter().map(|(name, of)| (name.clone(), plain(of))).collect();
        out.insert("properties".into(), Value::Object(fields));
        out.insert("additionalProperties".into(), json!(flag("x-kubernetes-preserve-unknown-fields")));
    } else if let Some(of) = map.get("additionalProperties") {
        out.insert("additionalProperties".into(), plain(of));
    }
    if let Some(items) = map.get("items") {
        out.insert("items".into(), plain(items));
    }
    Value::Object(out)
}

#[test]
fn values_of_the_first_database_are_checked_like_the_resources() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../charts/undb/values.schema.json");
    let text = std::fs::read_to_string(&path).expect("committed");
    let mut schema: Value = serde_json::from_str(&text).expect("JSON");
    for kind in KINDS {
        let of = undb_crd::crds::schema(kind).expect("a kind of ours");
        schema["definitions"][kind] = plain(&of["properties"]["spec"]);
    }
    let made = format!("{}\n", serde_json::to_string_pretty(&schema).expect("plain data"));
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&path, &made).expect("written");
    } else {
        assert!(
            text == made,
            "charts/undb/values.schema.json differs from base/spec; run this test with UPDATE=1"
        );
    }
}

#[test]
fn the_operator_has_no_right_that_is_not_listed() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../charts/undb/templates");
    for file in ["rbac.yaml", "finalizer-rbac.yaml", "teams-rbac.yaml", "token-review.yaml", "_helpers.tpl"] {
        let text = std::fs::read_to_string(root.join(file)).expect("committed");
        for line in
            text.lines().filter(|l| ["verbs:", "resources:", "apiGroups:"].iter().any(|k| l.contains(k)))
        {
            assert!(!line.contains('*'), "{file}: {line}");
        }
    }
}

/// The admission policies of the chart: those documents of the template with values of a release in namespace
/// `db`, without what only narrows them to namespaces.
fn policies() -> Vec<Value> {
    let read = |file: &str| {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../charts/undb/templates");
        std::fs::read_to_string(root.join(file)).expect("committed")
    };
    let helpers = read("_helpers.tpl");
    let (_, person) = helpers.split_once("define \"undb.aPerson\" -}}\n").expect("defined");
    let (person, _) = person.split_once("{{- end }}").expect("it ends");
    let person: String = person.lines().map(|line| format!("    {line}\n")).collect();
    let text: String = read("admission-policy.yaml")
        .lines()
        .map(|line| match line.contains("undb.aPerson") {
            true => person.clone(),
            false if line.contains("{{-") && !line.contains("labels:") => String::new(),
            false => format!("{}\n", line.split("{{- include").next().unwrap_or_default()),
        })
        .collect();
    let text = text.replace("{{ .Release.Namespace }}", "db").replace("  matchResources:\n", "");
    let documents = text.split("\n---\n").map(|one| serde_yaml::from_str::<Value>(one).expect("YAML"));
    documents.filter(|one| one["kind"] == "ValidatingAdmissionPolicy").collect()
}

/// What the policies say to the deletion of an object by somebody, with one Table in its namespace.
fn refusals(user: &str, resource: &str, object: &Value, table: &Value) -> Vec<String> {
    use kube_cel::{AdmissionRequest, GroupVersionResource, VapEvaluator, VapExpression};
    let expressions = |list: &Value| -> Vec<VapExpression> {
        let all = list.as_array().cloned().unwrap_or_default();
        all.into_iter().map(|one| serde_json::from_value(one).expect("an expression")).collect()
    };
    let request = AdmissionRequest {
        operation: "DELETE".into(),
        username: user.into(),
        name: object["metadata"]["name"].as_str().unwrap_or_default().into(),
        namespace: "db".into(),
        resource: GroupVersionResource {
            group: "undb.io".into(),
            version: "v1alpha1".into(),
            resource: resource.into(),
        },
        ..Default::default()
    };
    let evaluator =
        VapEvaluator::builder().old_object(object.clone()).params(table.clone()).request(request).build();
    let is_about = |policy: &&Value| {
        let rules =
            policy["spec"]["matchConstraints"]["resourceRules"].as_array().cloned().unwrap_or_default();
        let names = |rule: &Value, field: &str, name: &str| {
            rule[field].as_array().is_some_and(|all| all.iter().any(|one| one == name))
        };
        rules.iter().any(|rule| names(rule, "resources", resource) && names(rule, "operations", "DELETE"))
    };
    let mut found = Vec::new();
    for policy in policies().iter().filter(is_about) {
        let conditions = evaluator.evaluate(&expressions(&policy["spec"]["matchConditions"]));
        if conditions.iter().all(|one| one.passed) {
            let results = evaluator.evaluate(&expressions(&policy["spec"]["validations"]));
            found.extend(results.into_iter().filter(|one| !one.passed).filter_map(|one| one.message));
        }
    }
    found
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": "undb.io/v1alpha1", "kind": kind, "metadata": {"name": name, "namespace": "db"},
           "spec": spec})
}

#[test]
fn what_tables_are_on_is_not_deleted_by_a_slip() {
    let on = |store_cluster: &str| object("Table", "orders", json!({"storeCluster": store_cluster}));
    let (stores, control_plane) =
        (object("StoreCluster", "fast", json!({})), object("ControlPlane", "undb", json!({})));
    let messages = refusals("alice", "storeclusters", &stores, &on("fast"));
    assert!(messages.len() == 1 && messages[0].contains("kubectl delete table orders"), "{messages:?}");
    assert_eq!(refusals("alice", "storeclusters", &stores, &on("slow")), Vec::<String>::new());
    let messages = refusals("alice", "controlplanes", &control_plane, &on("fast"));
    assert!(messages.len() == 1 && messages[0].contains("Delete the Table first"), "{messages:?}");
    let mut elsewhere = on("fast");
    elsewhere["spec"]["controlPlaneRef"] = json!({"name": "other"});
    assert!(refusals("alice", "controlplanes", &control_plane, &elsewhere).is_empty());

    // One that goes keeps nobody, and who collects a whole namespace is not held up.
    let mut leaving = on("fast");
    leaving["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    assert!(refusals("alice", "storeclusters", &stores, &leaving).is_empty());
    for user in
        ["system:serviceaccount:kube-system:namespace-controller", "system:serviceaccount:db:undb-operator"]
    {
        assert!(refusals(user, "storeclusters", &stores, &on("fast")).is_empty(), "{user}");
    }

    // Tables of `undb apply` have no object; the operator's word is read.
    let mut stores = stores;
    let reason = undb_operator::store_cluster::status::TABLES_WITHOUT_OBJECT;
    stores["status"] = json!({"conditions": [{"type": "InUse", "status": "True", "reason": reason}]});
    let messages = refusals("alice", "storeclusters", &stores, &on("slow"));
    assert!(messages.len() == 1 && messages[0].contains("undb delete table"), "{messages:?}");
    stores["status"] = json!({"conditions": [{"type": "InUse", "status": "False", "reason": "NoTables"}]});
    assert!(refusals("alice", "storeclusters", &stores, &on("slow")).is_empty());
}

#[test]
fn a_control_plane_is_not_deleted_while_a_tenant_shares_it_with_other_namespaces() {
    let control_plane = object("ControlPlane", "undb", json!({}));
    // The helper also evaluates the policy for Tables, whose messages are left out here.
    let is_refused = |spec: Value| {
        let messages = refusals("alice", "controlplanes", &control_plane, &object("Tenant", "shop", spec));
        messages.iter().any(|message| message.contains("Delete the Tenant first"))
    };
    assert!(is_refused(json!({"namespaces": ["shop"]})));
    assert!(!is_refused(json!({})) && !is_refused(json!({"namespaces": []})));
    assert!(!is_refused(json!({"namespaces": ["shop"], "controlPlaneRef": {"name": "other"}})));
}

#[test]
fn a_store_cluster_is_not_deleted_before_a_table_has_left_it() {
    let mut stores = object("StoreCluster", "old", json!({}));
    let refused = |stores: &Value, status: Value| {
        let mut table = object("Table", "orders", json!({"storeCluster": "new"}));
        table["status"] = status;
        refusals("alice", "storeclusters", stores, &table).len()
    };
    assert_eq!(refused(&stores, json!({"storeCluster": "old"})), 1, "it was just edited");
    assert_eq!(refused(&stores, json!({"storeCluster": "new", "migration": {"from": "old"}})), 1);
    assert_eq!(refused(&stores, json!({"storeCluster": "new"})), 0);
    // After a cancel, and for tables without an object, only the control plane knows.
    let reason = undb_operator::store_cluster::status::TABLES_LEAVING;
    stores["status"] = json!({"conditions": [{"type": "InUse", "status": "True", "reason": reason}]});
    assert_eq!(refused(&stores, json!({"storeCluster": "new"})), 1);
}

#[test]
fn a_store_goes_only_when_it_is_drained() {
    let (mut store, table) = (object("Store", "fast-0", json!({})), object("Table", "t", json!({})));
    assert_eq!(refusals("alice", "stores", &store, &table).len(), 1);
    store["status"] = json!({"conditions": [{"type": "Drained", "status": "True"}]});
    assert!(refusals("alice", "stores", &store, &table).is_empty());
    store["status"] = json!({"conditions": [{"type": "Drained", "status": "False"}]});
    assert_eq!(refusals("alice", "stores", &store, &table).len(), 1);
}

/// What reads Secrets of others rules the cluster: only where somebody said so, and never a list of them.
#[test]
fn the_operator_reads_secrets_only_where_it_looks_after_databases() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../charts/undb");
    let helpers = std::fs::read_to_string(root.join("templates/_helpers.tpl")).expect("committed");
    let (_, rule) = helpers.split_once("resources: [secrets]").expect("a rule");
    assert_eq!(rule.lines().nth(1).map(str::trim), Some("verbs: [get, create, update, delete]"));
    assert!(helpers.contains("watchNamespaces | default (list .Release.Namespace)"), "unset: its own");
    let values: Value =
        serde_yaml::from_str(&std::fs::read_to_string(root.join("values.yaml")).expect("committed"))
            .expect("YAML");
    assert_eq!(values["operator"]["watchNamespaces"], json!([]));
}

/// The node of the only operator is drained: its Pod is no store's, its budget lets it go, and while it is
/// away the API server asks nobody. A new one gets no calls before it can answer them.
#[test]
fn an_operator_that_is_away_holds_up_no_eviction_and_is_ready_once_its_webhook_is() {
    let template = |file: &str| {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../charts/undb/templates");
        std::fs::read_to_string(root.join(file)).expect("committed")
    };
    let webhook = template("webhook.yaml");
    assert!(webhook.contains("failurePolicy: Ignore"), "{webhook}");
    assert!(webhook.contains("resources: [pods/eviction]"), "nothing else passes by it: {webhook}");
    let deployment = template("deployment.yaml");
    let (_, budget) = deployment.split_once("kind: PodDisruptionBudget").expect("the operator has a budget");
    assert!(budget.contains("maxUnavailable: 1"), "{budget}");
    assert!(budget.contains("unhealthyPodEvictionPolicy: AlwaysAllow"), "{budget}");
    let (_, probe) = deployment.split_once("readinessProbe:").expect("it is asked");
    assert!(probe.trim_start().starts_with("httpGet: {path: /readyz"), "{probe}");
    let fresh = undb_operator::webhook::Identity::default();
    assert!(fresh.ready().is_err(), "no certificate, no calls");
}

/// The charts and the quickstart name images by the version that `images/build` reads from Cargo.toml.
#[test]
fn everything_that_is_released_has_the_version_of_the_programs() {
    let version = env!("CARGO_PKG_VERSION");
    let dependency = format!("<artifactId>undb-client</artifactId><version>{version}</version>");
    let chart = format!("\nversion: {version}\nappVersion: {version}\n");
    for (file, expected) in [
        ("charts/undb/Chart.yaml", chart.clone()),
        ("charts/undb-crds/Chart.yaml", chart),
        ("examples/kubernetes/quickstart/application.yaml", format!("/undb-example:{version}\n")),
        ("examples/kubernetes/teams/pom.xml", format!("undb-client</artifactId><version>{version}<")),
        ("router/sdk-python/pyproject.toml", format!("\nversion = \"{version}\"\n")),
        ("router/sdk-java/pom.xml", format!("\n  <version>{version}</version>\n")),
        ("examples/clients/java-sdk/pom.xml", dependency),
        ("docs/develop/java-sdk.md", format!("`undb:undb-client:{version}`")),
    ] {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file);
        let text = std::fs::read_to_string(path).expect("committed");
        assert!(text.contains(&expected), "{file} does not contain {expected:?}");
    }
}
