//! The resource definitions, as the API server takes them: what the derive makes, made structural, with
//! the rules of `rules` and the columns of `columns`.

use super::backup::{self, Backup, BackupSchedule, Restore};
use super::columns::face;
use super::rules::{RULES, bounds};
use super::{
    AccessPolicy, ControlPlane, Plan, Router, Store, StoreCluster, Table, TableLink, TableMigration, Tenant,
};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::CustomResourceExt;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::sync::LazyLock;
use undb_spec::unknown::{self, Unknown};

/// All definitions.
pub fn all() -> Vec<CustomResourceDefinition> {
    let derived = [
        Backup::crd(),
        BackupSchedule::crd(),
        ControlPlane::crd(),
        Restore::crd(),
        Router::crd(),
        Store::crd(),
        StoreCluster::crd(),
        Table::crd(),
        TableLink::crd(),
        TableMigration::crd(),
        Tenant::crd(),
        AccessPolicy::crd(),
        Plan::crd(),
    ];
    derived.iter().map(finish).collect()
}

/// Each definition as a file: name and YAML.
pub fn files() -> Vec<(String, String)> {
    let file = |crd: &CustomResourceDefinition| {
        let name = format!("undb.io_{}.yaml", crd.spec.names.plural);
        let yaml = serde_yaml::to_string(crd).expect("definitions are plain data");
        let yaml: String = yaml.lines().flat_map(|line| [without_fraction(line), "\n"]).collect();
        (name, format!("# Made by `undb-operator crds`; change base/spec instead.\n{yaml}"))
    };
    all().iter().map(file).collect()
}

/// Bounds are floats in the Kubernetes types, but the API server returns `315576000.0` as a whole number.
fn without_fraction(line: &str) -> &str {
    let is_bound = ["minimum: ", "maximum: "].iter().any(|key| line.trim_start().starts_with(key));
    line.strip_suffix(".0").filter(|_| is_bound).unwrap_or(line)
}

/// The schema of a kind, as JSON, with its rules. None: no such kind.
pub fn schema(kind: &str) -> Option<Value> {
    SCHEMAS.get(kind).cloned()
}

static SCHEMAS: LazyLock<BTreeMap<String, Value>> = LazyLock::new(|| {
    let schema = |crd: CustomResourceDefinition| {
        let version = crd.spec.versions.into_iter().next()?;
        let schema = serde_json::to_value(version.schema?.open_api_v3_schema?).ok()?;
        Some((crd.spec.names.kind, schema))
    };
    all().into_iter().filter_map(schema).collect()
});

/// What a newer version wrote into the spec of an object and this one does not know.
pub fn unknown(kind: &str, object: &Value) -> Vec<Unknown> {
    let Some(spec) = SCHEMAS.get(kind).and_then(|schema| schema.pointer("/properties/spec")) else {
        return Vec::new();
    };
    let mut found = unknown::fields(spec, &object["spec"]);
    found.iter_mut().for_each(|field| field.path.insert(0, "spec".into()));
    found
}

fn about(kind: &str) -> &'static str {
    match kind {
        "Backup" => {
            "A single backup of tables, taken by a Job. Deleting the object does not delete the \
             backup data."
        }
        "BackupSchedule" => {
            "Creates Backups on a schedule, one at a time, and deletes those that its retention \
             policy does not keep."
        }
        "Restore" => {
            "Restores tables from a backup with a Job, and creates a Table for each. It never \
             overwrites data."
        }
        "ControlPlane" => "The metadata service, cluster control and access service of one UNDB cluster.",
        "Tenant" => {
            "A team or business that owns a set of tables. Its AccessPolicies apply only to those tables."
        }
        "AccessPolicy" => {
            "Grants roles on the tables of a Tenant, and can create a Secret with credentials for an \
             application."
        }
        "Router" => {
            "Routing processes that serve shard routes, and proxies for Redis, HTTP, gRPC and graph clients."
        }
        "Plan" => {
            "Steps that add or remove stores and move tables, as proposed by the planner. The operator \
             creates the object, and carries out the steps once spec.approved is true."
        }
        "Store" => "One store of a StoreCluster, created by the operator. Only spec.offline may be changed.",
        "StoreCluster" => "A group of stores that have the same storage engine and volumes.",
        "TableLink" => "Replicates a Table between sites, and names its primary site.",
        "TableMigration" => {
            "Moves a Table to another StoreCluster: it updates the Table, limits the pace of the \
             move, and reports progress."
        }
        _ => {
            "A table of records addressed by hash key and sort key, divided into shards that are \
             replicated across stores."
        }
    }
}

fn finish(derived: &CustomResourceDefinition) -> CustomResourceDefinition {
    let kind = derived.spec.names.kind.as_str();
    let mut crd = serde_json::to_value(derived).expect("definitions are plain data");
    let version = &mut crd["spec"]["versions"][0];
    let schema = &mut version["schema"]["openAPIV3Schema"];
    make_structural(schema);
    schema["description"] = json!(about(kind));
    if let Some(status) = find(schema, "status") {
        without_defaults(status);
    }
    if let Some(conditions) = find(schema, "status.conditions") {
        conditions["items"]["properties"].as_object_mut().into_iter().for_each(describe_condition);
        conditions["items"]["description"] = json!("One aspect of the object's state.");
        conditions["maxItems"] = json!(16);
        conditions["x-kubernetes-list-type"] = json!("map");
        conditions["x-kubernetes-list-map-keys"] = json!(["type"]);
    }
    for (of, at, patch) in bounds().into_iter().chain(backup::schema::bounds()) {
        let node = if of.is_empty() || of == kind { find(schema, at) } else { None };
        if let (Some(Value::Object(node)), Value::Object(patch)) = (node, patch) {
            bound(node, patch);
        }
    }
    let rules = [
        RULES,
        backup::schema::RULES,
        super::control_plane::RULES,
        super::plan::RULES,
        super::store_cluster::RULES,
        super::memory::RULES,
        super::upgrade::RULES,
        super::upgrade::STATUS_RULES,
    ];
    for rule in rules.into_iter().flatten().filter(|rule| rule.kind == kind) {
        let node = find(schema, rule.at).expect("a rule is about a field that exists");
        let mut validation = json!({"rule": rule.rule, "message": rule.message});
        if !rule.field.is_empty() {
            validation["fieldPath"] = json!(rule.field);
        }
        match &mut node["x-kubernetes-validations"] {
            Value::Array(rules) => rules.push(validation),
            none => *none = json!([validation]),
        }
    }
    let face = face(kind);
    version["additionalPrinterColumns"] = Value::Array(face.columns);
    // The API server drops an empty list. What it stores would then never equal what is applied, and server-side apply
    // by a second tool would report a conflict.
    if !face.selectable.is_empty() {
        version["selectableFields"] = face.selectable.iter().map(|path| json!({"jsonPath": path})).collect();
    }
    if face.scale {
        let (wanted, present) = match kind {
            "Router" => (".spec.proxy.replicas", ".status.proxyReplicas"),
            _ => (".spec.replicas", ".status.replicas"),
        };
        version["subresources"]["scale"] = json!({
            "specReplicasPath": wanted,
            "statusReplicasPath": present,
            "labelSelectorPath": ".status.selector",
        });
    }
    serde_json::from_value(crd).expect("the derive's shape is kept")
}

/// Bounds of resources go to the two maps in it.
fn bound(node: &mut Map<String, Value>, patch: Map<String, Value>) {
    let maps = ["requests", "limits"];
    let is_resources = node
        .get("properties")
        .and_then(Value::as_object)
        .is_some_and(|p| maps.iter().all(|m| p.contains_key(*m)));
    if !is_resources {
        node.extend(patch);
        return;
    }
    for map in maps {
        if let Some(Value::Object(map)) = node.get_mut("properties").and_then(|p| p.get_mut(map)) {
            map.extend(patch.clone());
        }
    }
}

/// The schema of a field.
fn find<'a>(schema: &'a mut Value, path: &str) -> Option<&'a mut Value> {
    let mut node = schema;
    for part in path.split('.').filter(|part| !part.is_empty()) {
        node = node.get_mut("properties")?.get_mut(part.trim_end_matches("[]"))?;
        if part.ends_with("[]") {
            node = node.get_mut("items")?;
        }
    }
    Some(node)
}

/// Takes out what the API server refuses or warns about. An absent field and `null` are the same.
fn make_structural(node: &mut Value) {
    match node {
        Value::Object(map) => {
            // Only beside a type or another keyword of schemas is it a keyword, not the name of a field.
            if map.get("nullable").is_some_and(Value::is_boolean) {
                map.remove("nullable");
            }
            if map.get("x-kubernetes-int-or-string").is_some_and(Value::is_boolean) {
                map.remove("anyOf");
                map.insert("maxLength".into(), json!(32));
            }
            if map.get("title").is_some_and(Value::is_string) {
                map.remove("title");
            }
            if let Some(format) = map.get("format").and_then(Value::as_str)
                && format.starts_with("uint")
            {
                map.insert("format".into(), json!("int64"));
            }
            for bound in ["minimum", "maximum"] {
                if let Some(whole) = map.get(bound).and_then(Value::as_f64) {
                    map.insert(bound.into(), json!(whole));
                }
            }
            map.values_mut().for_each(make_structural);
        }
        Value::Array(items) => items.iter_mut().for_each(make_structural),
        _ => {}
    }
}

/// A status has what the operator wrote, nothing else.
fn without_defaults(node: &mut Value) {
    if let Value::Object(map) = node {
        if map.contains_key("type") || map.contains_key("x-kubernetes-int-or-string") {
            map.remove("default");
        }
        map.values_mut().for_each(without_defaults);
    }
}

fn describe_condition(fields: &mut Map<String, Value>) {
    let texts = [
        ("type", "Type of the condition."),
        ("status", "True, False or Unknown."),
        ("reason", "Machine-readable reason for the status."),
        ("message", "Human-readable explanation, with any action to take."),
        ("lastTransitionTime", "When the status last changed."),
        ("observedGeneration", "The spec generation that the condition describes."),
    ];
    for (name, text) in texts {
        if let Some(field) = fields.get_mut(name) {
            field["description"] = json!(text);
        }
    }
}
