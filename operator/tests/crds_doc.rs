//! The tables of docs/reference/crds.md are generated from the definitions.
//! `UPDATE=1 cargo test -p undb-operator` regenerates them.

use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

const KINDS: [&str; 13] = [
    "ControlPlane",
    "StoreCluster",
    "Router",
    "Table",
    "TableMigration",
    "TableLink",
    "Plan",
    "Tenant",
    "AccessPolicy",
    "Backup",
    "BackupSchedule",
    "Restore",
    "Store",
];

/// Objects that several kinds have. Their fields are listed once, under "Shared fields".
const SHARED: [&str; 4] = ["controlPlaneRef", "encryption", "podTemplate", "resources"];
/// Objects whose fields are listed under Backup.
const NOT_EXPANDED: [&str; 2] = ["backup", "place"];
/// Lists of a Plan that only the planner writes. Like those of a status, their nested fields are only named.
const PLANNER_OUTPUT: [&str; 3] = ["advice", "shortfalls", "steps"];
const DESCRIBED_STATUS: [&str; 2] = ["conditions", "phase"];
const HEADER: &str = "| Field | Type | Description |\n|---|---|---|";

fn range(of: &Value) -> String {
    let bound = |name: &str| of.get(name).and_then(Value::as_f64).map(|n| format!("{n}"));
    match (bound("minimum"), bound("maximum")) {
        (Some(min), Some(max)) => format!("number, {min} to {max}"),
        (Some(min), None) if min != "0" => format!("number, from {min}"),
        (None, Some(max)) => format!("number, up to {max}"),
        _ => "number".into(),
    }
}

/// Kubernetes documents the fields of a peer.
fn is_peer(of: &Value) -> bool {
    of["properties"].get("ipBlock").is_some()
}

fn type_of(of: &Value) -> String {
    if of["x-kubernetes-int-or-string"] == true {
        return "quantity".into();
    }
    if let Some(words) = of["enum"].as_array() {
        let words: Vec<String> = words.iter().filter_map(Value::as_str).map(|w| format!("`{w}`")).collect();
        return words.join(", ");
    }
    match of["type"].as_str().unwrap_or_default() {
        "integer" | "number" => range(of),
        "boolean" => "boolean".into(),
        "array" => format!("list of {}", type_of(&of["items"])),
        "object" if is_peer(of) => "NetworkPolicy peer".into(),
        "object" if of.get("additionalProperties").is_some() => "map".into(),
        "object" if of["x-kubernetes-preserve-unknown-fields"] == true => "Kubernetes object".into(),
        "object" => "object".into(),
        _ if of["format"] == "date-time" => "time".into(),
        _ => "string".into(),
    }
}

fn default_of(of: &Value) -> String {
    match of.get("default") {
        None | Some(Value::Object(_)) => String::new(),
        Some(Value::String(text)) if text.is_empty() => String::new(),
        Some(Value::String(text)) => format!(" Default: `{text}`."),
        Some(other) => format!(" Default: `{other}`."),
    }
}

fn description(of: &Value) -> String {
    of["description"].as_str().unwrap_or_default().replace('\n', " ")
}

/// Returns the fields of an object with their names and paths.
fn children<'a>(path: &str, of: &'a Value) -> Vec<(&'a str, String, &'a Value)> {
    let prefix = if path.is_empty() { String::new() } else { format!("{path}.") };
    let fields = of["properties"].as_object().filter(|_| !is_peer(of)).into_iter().flatten();
    fields.map(|(name, field)| (name.as_str(), format!("{prefix}{name}"), field)).collect()
}

/// An object whose fields the page has already listed.
struct ListedObject {
    kind: &'static str,
    path: String,
    properties: Value,
}

/// One row per field, followed by the rows of its nested fields, unless an earlier object has the same ones.
fn rows(kind: &'static str, path: &str, of: &Value, listed: &mut Vec<ListedObject>, out: &mut String) {
    for (name, path, field) in children(path, of) {
        let mut about = format!("{}{}", description(field).replace('|', "\\|"), default_of(field));
        let mut is_expanded = !SHARED.contains(&name) && !NOT_EXPANDED.contains(&name);
        if kind == "Plan" && PLANNER_OUTPUT.contains(&name) {
            let mut nested = Vec::new();
            leaves("", &field["items"], &mut nested);
            let _ = write!(about, " Each has {}.", nested.join(", "));
            is_expanded = false;
        }
        // A single field is as short as a reference to it.
        if is_expanded && children(&path, field).len() > 1 {
            let properties = &field["properties"];
            if let Some(first) = listed.iter().find(|object| object.properties == *properties) {
                let anchor = first.kind.to_lowercase();
                let _ = write!(about, " It has the fields of [`{}`](#{anchor}-spec).", first.path);
                is_expanded = false;
            } else {
                listed.push(ListedObject { kind, path: path.clone(), properties: properties.clone() });
            }
        }
        let type_name = if name == "settings" { "object".into() } else { type_of(field) };
        let _ = writeln!(out, "| `{path}` | {type_name} | {about} |");
        if is_expanded {
            rows(kind, &path, field, listed, out);
            rows(kind, &format!("{path}[]"), &field["items"], listed, out);
        }
    }
}

/// Collects the paths of the fields at or below `path` that have no nested fields.
fn leaves(path: &str, of: &Value, found: &mut Vec<String>) {
    let mut nested = children(path, of);
    nested.extend(children(&format!("{path}[]"), &of["items"]));
    if nested.is_empty() {
        found.push(format!("`{path}`"));
    }
    for (_, path, field) in nested {
        leaves(&path, field, found);
    }
}

/// Describes the fields that scripts wait for, and names the others, which `kubectl explain` describes.
fn status(of: &Value, out: &mut String) {
    let mut others = Vec::new();
    for (name, path, field) in children("", of) {
        if DESCRIBED_STATUS.contains(&name) {
            let _ = writeln!(out, "- `{name}`: {}", description(field));
        } else {
            leaves(&path, field, &mut others);
        }
    }
    let _ = writeln!(out, "- Other fields: {}.", others.join(", "));
}

fn kinds() -> String {
    let definitions = undb_crd::crds::all();
    assert_eq!(definitions.len(), KINDS.len(), "add the new kind to KINDS");
    let mut out = String::from("\n| Kind | Short name | Purpose |\n|---|---|---|\n");
    for kind in KINDS {
        let mut all_names = definitions.iter().map(|definition| &definition.spec.names);
        let names = all_names.find(|names| names.kind == kind).expect("a kind of ours");
        let short = names.short_names.clone().unwrap_or_default().join(", ");
        let schema = undb_crd::crds::schema(kind).expect("a kind of ours");
        let about = schema["description"].as_str().unwrap_or_default();
        let _ = writeln!(out, "| [{kind}](#{}-spec) | {short} | {about} |", kind.to_lowercase());
    }
    out
}

/// Collects the wanted validation rules at and below `path`, as fields by message.
fn find_rules(
    path: &str,
    of: &Value,
    is_wanted: fn(&str) -> bool,
    found: &mut BTreeMap<String, Vec<String>>,
) {
    for validation in of["x-kubernetes-validations"].as_array().into_iter().flatten() {
        let text = |name: &str| validation[name].as_str().unwrap_or_default();
        if is_wanted(text("rule")) {
            let mut field = format!("{path}{}", text("fieldPath"));
            // Kubernetes allows a rule for the name only at the root of the object.
            if field.is_empty() {
                assert!(text("rule").contains("self.metadata.name"), "set fieldPath in {validation}");
                field = "metadata.name".into();
            }
            let fields = found.entry(text("message").to_owned()).or_default();
            fields.push(format!("`{}`", field.trim_start_matches('.')));
        }
    }
    for (name, field) in of["properties"].as_object().into_iter().flatten() {
        find_rules(&format!("{path}.{name}"), field, is_wanted, found);
    }
    if let Some(items) = of.get("items") {
        find_rules(&format!("{path}[]"), items, is_wanted, found);
    }
}

/// Whether a rule compares an object with its previous state.
fn is_transition(rule: &str) -> bool {
    rule.contains("oldSelf")
}

/// One row per message, with the kinds and fields that it applies to.
fn rules(is_wanted: fn(&str) -> bool) -> String {
    // Each entry has a message, fields, and the kinds in which those fields have that message.
    let mut entries: Vec<(String, String, Vec<&str>)> = Vec::new();
    for kind in KINDS {
        let mut found = BTreeMap::new();
        find_rules("", &undb_crd::crds::schema(kind).expect("a kind of ours"), is_wanted, &mut found);
        let mut lines =
            Vec::from_iter(found.into_iter().map(|(message, fields)| (fields.join(", "), message)));
        lines.sort();
        for (fields, message) in lines {
            match entries.iter_mut().find(|entry| entry.0 == message && entry.1 == fields) {
                Some((_, _, kinds)) => kinds.push(kind),
                None => entries.push((message, fields, vec![kind])),
            }
        }
    }
    let mut out = String::from("\n| Kind and field | Rule |\n|---|---|\n");
    let mut printed = BTreeSet::new();
    for (message, ..) in &entries {
        if printed.insert(message) {
            let same = entries.iter().filter(|entry| entry.0 == *message);
            let places: Vec<String> =
                same.map(|(_, fields, kinds)| format!("{} {fields}", kinds.join(", "))).collect();
            let _ = writeln!(out, "| {} | {} |", places.join("; "), escaped(message));
        }
    }
    out
}

fn escaped(message: &str) -> String {
    message.replace('|', "\\|").replace('<', "\\<")
}

fn fields() -> String {
    let mut out = format!("\n### Shared fields\n\n{HEADER}\n");
    let with_all = undb_crd::crds::schema("StoreCluster").expect("a kind of ours");
    for name in SHARED {
        let shared = &with_all["properties"]["spec"]["properties"][name];
        rows("StoreCluster", name, shared, &mut Vec::new(), &mut out);
    }
    let mut listed = Vec::new();
    for kind in KINDS {
        let schema = undb_crd::crds::schema(kind).expect("a kind of ours");
        let _ = writeln!(out, "\n### {kind}: spec\n\n{HEADER}");
        rows(kind, "", &schema["properties"]["spec"], &mut listed, &mut out);
        let _ = writeln!(out, "\n### {kind}: status\n");
        status(&schema["properties"]["status"], &mut out);
    }
    out
}

fn between(text: &str, mark: &str, content: &str) -> String {
    let (begin, end) = (format!("<!-- {mark}: begin -->\n"), format!("<!-- {mark}: end -->"));
    let (before, rest) = text.split_once(&begin).expect("the mark is in the document");
    let (_, after) = rest.split_once(&end).expect("the mark is in the document");
    format!("{before}{begin}{content}\n{end}{after}")
}

#[test]
fn the_documented_fields_and_refusals_are_those_of_the_code() {
    let path = root().join("docs/reference/crds.md");
    let text = std::fs::read_to_string(&path).expect("committed");
    let tables = [
        ("kinds", kinds()),
        ("immutable", rules(is_transition)),
        ("fields", fields()),
        ("validation", rules(|rule| !is_transition(rule))),
    ];
    let made = tables.iter().fold(text.clone(), |page, (mark, table)| between(&page, mark, table));
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&path, &made).expect("written");
    } else {
        assert!(text == made, "docs/reference/crds.md differs from base/spec; run this test with UPDATE=1");
    }
}
