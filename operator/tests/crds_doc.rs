//! The tables of docs/reference/crds.md are generated from the definitions.
//! `UPDATE=1 cargo test -p undb-operator` regenerates them.

use serde_json::Value;
use std::collections::BTreeMap;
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
/// Objects whose fields are listed elsewhere: in the page's text, or under Backup.
const NOT_EXPANDED: [&str; 3] = ["conditions", "backup", "place"];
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
        "integer" => range(of),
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

/// One row per field, followed by the rows of its nested fields.
fn rows(path: &str, of: &Value, out: &mut String) {
    let Some(fields) = of["properties"].as_object().filter(|_| !is_peer(of)) else { return };
    for (name, field) in fields {
        let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
        let about = field["description"].as_str().unwrap_or_default().replace('\n', " ").replace('|', "\\|");
        let kind = if name == "settings" { "object".into() } else { type_of(field) };
        let default = default_of(field);
        let _ = writeln!(out, "| `{path}` | {kind} | {about}{default} |");
        if !SHARED.contains(&name.as_str()) && !NOT_EXPANDED.contains(&name.as_str()) {
            rows(&path, field, out);
            rows(&format!("{path}[]"), &field["items"], out);
        }
    }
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
        let sentence = about.split(". ").next().unwrap_or_default().trim_end_matches('.');
        let _ = writeln!(out, "| [{kind}](#{}-spec) | {short} | {sentence}. |", kind.to_lowercase());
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

fn rules(is_wanted: fn(&str) -> bool) -> String {
    let mut out = String::from("\n| Kind | Field | Rule |\n|---|---|---|\n");
    for kind in KINDS {
        let mut found = BTreeMap::new();
        find_rules("", &undb_crd::crds::schema(kind).expect("a kind of ours"), is_wanted, &mut found);
        let mut lines =
            Vec::from_iter(found.into_iter().map(|(message, fields)| (fields.join(", "), message)));
        lines.sort();
        for (fields, message) in lines {
            let _ = writeln!(out, "| {kind} | {fields} | {} |", escaped(&message));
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
        rows(name, &with_all["properties"]["spec"]["properties"][name], &mut out);
    }
    for kind in KINDS {
        let schema = undb_crd::crds::schema(kind).expect("a kind of ours");
        let about = schema["description"].as_str().unwrap_or_default();
        for part in ["spec", "status"] {
            let _ = writeln!(out, "\n### {kind}: {part}\n");
            if part == "spec" {
                let _ = writeln!(out, "{about}\n");
            }
            let _ = writeln!(out, "{HEADER}");
            rows("", &schema["properties"][part], &mut out);
        }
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
