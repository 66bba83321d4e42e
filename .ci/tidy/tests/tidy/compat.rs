//! The interfaces that can be read from the source tree include those of every release (compat/README.md).

#[path = "../../../../compat/tests/lists.rs"]
mod lists;

use super::{code, files, metric_names, product_lines, root, test_modules, words};
use protox::prost_reflect::FieldDescriptor;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))
}

fn files_in(dir: &str, extension: &str) -> Vec<PathBuf> {
    let dir = root().join(dir);
    files(extension).into_iter().filter(|path| path.starts_with(&dir)).collect()
}

fn describe_field(field: &FieldDescriptor) -> String {
    let repeated = if field.is_list() { "repeated " } else { "" };
    let oneof = field.containing_oneof().map(|oneof| format!(" in {}", oneof.name())).unwrap_or_default();
    format!("field {} = {}: {repeated}{:?}{oneof}", field.full_name(), field.number(), field.kind())
}

#[test]
fn every_released_protobuf_definition_exists() {
    let folders = ["base/proto/proto", "base/gateway/proto", "base/relay/proto"];
    let mut compiler =
        protox::Compiler::new(folders.map(|folder| root().join(folder))).expect("include paths");
    let pool = compiler
        .open_files(folders.into_iter().flat_map(|folder| files_in(folder, "proto")))
        .expect("valid files")
        .descriptor_pool();
    let mut entries = BTreeSet::new();
    for message in pool.all_messages() {
        entries.insert(format!("message {}", message.full_name()));
        entries.extend(message.fields().map(|field| describe_field(&field)));
    }
    for enumeration in pool.all_enums() {
        let name = enumeration.full_name();
        entries.extend(enumeration.values().map(|v| format!("enum {name}.{} = {}", v.name(), v.number())));
    }
    let stream = |is_stream| if is_stream { "stream " } else { "" };
    for service in pool.services() {
        for method in service.methods() {
            let request = format!("{}{}", stream(method.is_client_streaming()), method.input().full_name());
            let response = format!("{}{}", stream(method.is_server_streaming()), method.output().full_name());
            entries.insert(format!("rpc {}({request}) returns ({response})", method.full_name()));
        }
    }
    lists::check("protobuf.txt", &entries);
}

/// The items of an array, or a single value as one item.
fn one_or_many(value: &Value) -> Vec<&str> {
    let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    items.iter().filter_map(Value::as_str).collect()
}

/// Adds the types and enumerated values of a JSON schema and of all fields below it. References point into `document`.
fn add_schema(document: &Value, schema: &Value, path: &str, entries: &mut BTreeSet<String>) {
    let items = |key: &str| schema[key].as_array().into_iter().flatten();
    if let Some(reference) = schema["$ref"].as_str() {
        let target = document.pointer(reference.trim_start_matches('#')).expect("a local reference");
        add_schema(document, target, path, entries);
    }
    for alternative in ["allOf", "anyOf", "oneOf"].into_iter().flat_map(items) {
        add_schema(document, alternative, path, entries);
    }
    let mut types = one_or_many(&schema["type"]);
    if schema["x-kubernetes-int-or-string"] == true {
        types.extend(["integer", "string"]);
    }
    entries.extend(types.iter().map(|kind| format!("{path}: {kind}")));
    entries.extend(items("enum").map(|value| format!("{path} = {value}")));
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        add_schema(document, field, &format!("{path}.{name}"), entries);
    }
    for (key, step) in [("items", "[]"), ("additionalProperties", ".*")] {
        if schema[key].is_object() {
            add_schema(document, &schema[key], &format!("{path}{step}"), entries);
        }
    }
}

/// The operator's tests check that these files are generated from the current types.
#[test]
fn every_released_crd_field_exists() {
    let mut entries = BTreeSet::new();
    for file in files_in("charts/undb-crds/templates", "yaml") {
        let crd: Value = serde_yaml::from_str(&read(&file)).expect("a CRD in YAML");
        let names = &crd["spec"]["names"];
        for version in crd["spec"]["versions"].as_array().expect("versions") {
            let parts = [&crd["spec"]["group"], &version["name"], &names["kind"]];
            let kind = parts.map(|part| part.as_str().expect("a name")).join("/");
            if version["served"] == true {
                add_schema(&crd, &version["schema"]["openAPIV3Schema"], &kind, &mut entries);
            }
            for key in ["plural", "singular", "shortNames", "categories"] {
                entries.extend(one_or_many(&names[key]).iter().map(|name| format!("{kind} {key} {name}")));
            }
            let subresources = version["subresources"].as_object().into_iter().flatten();
            entries.extend(subresources.map(|(name, _)| format!("{kind} subresource {name}")));
        }
    }
    lists::check("crds.txt", &entries);
}

#[test]
fn every_released_chart_value_exists() {
    let schema: Value =
        serde_json::from_str(&read(&root().join("charts/undb/values.schema.json"))).expect("JSON");
    let mut entries = BTreeSet::new();
    add_schema(&schema, &schema, "undb", &mut entries);
    lists::check("chart-values.txt", &entries);
}

/// The code of the released programs and libraries, without tests and comments.
fn product_code() -> String {
    let sources: Vec<PathBuf> = ["base", "control-plane", "data-plane", "operator", "router", "undb"]
        .into_iter()
        .flat_map(|dir| files_in(dir, "rs"))
        .collect();
    let of_tests: Vec<PathBuf> = sources.iter().flat_map(|path| test_modules(path)).collect();
    let mut text = String::new();
    for path in sources.iter().map(|path| path.strip_prefix(root()).expect("of the workspace")) {
        let module = root().join(path).with_extension("");
        if !path.iter().any(|part| part == "tests") && !of_tests.iter().any(|test| module.starts_with(test)) {
            text.extend(
                product_lines(&read(&root().join(path))).into_iter().flat_map(|line| [code(line), "\n"]),
            );
        }
    }
    text
}

#[test]
fn every_released_metric_exists() {
    lists::check("metrics.txt", &metric_names(&product_code(), '"'));
}

/// The lists of commands also tie each variable of a flag to that flag.
#[test]
fn every_released_environment_variable_exists() {
    let source = product_code();
    let literals = source.split('"').filter(|text| text.starts_with("UNDB_") && words(text).count() == 1);
    lists::check("environment.txt", &literals.map(str::to_owned).collect());
}
