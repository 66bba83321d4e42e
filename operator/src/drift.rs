//! Whether somebody else has changed an object that the operator applied. Pure.
//!
//! The API server records which manager owns each field, and takes a field from its owner when anybody else changes
//! or removes it. An object has therefore drifted if the operator no longer owns a field that it sets. Comparing
//! values instead would mistake defaults, normalized quantities and the work of mutating webhooks for drift.

use crate::apply::{FIELD_MANAGER, Object};
use kube::ResourceExt;
use serde_json::{Map, Value};

/// Whether `wanted` must be applied again, although `found` was applied from the same content.
pub fn has_drifted<K: Object>(found: &K, wanted: &K) -> bool {
    if wanted.labels().iter().any(|(key, value)| found.labels().get(key) != Some(value)) {
        return true;
    }
    let managers = found.managed_fields();
    if managers.is_empty() {
        return false;
    }
    let ours = managers.iter().find(|entry| {
        entry.manager.as_deref() == Some(FIELD_MANAGER) && entry.operation.as_deref() == Some("Apply")
    });
    let Some(owned) = ours.and_then(|entry| entry.fields_v1.as_ref()).map(|fields| &fields.0) else {
        return true;
    };
    let Ok(Value::Object(mut fields)) = serde_json::to_value(wanted) else { return true };
    // The fields that identify an object have no owner.
    fields.retain(|name, _| name != "apiVersion" && name != "kind");
    if let Some(Value::Object(metadata)) = fields.get_mut("metadata") {
        metadata.retain(|name, _| name != "name" && name != "namespace");
    }
    let owned_labels = owned["f:metadata"]["f:labels"].as_object().map_or(0, Map::len);
    let has_obsolete_labels = owned_labels > wanted.labels().len();
    has_obsolete_labels || !owns(owned, &Value::Object(fields))
}

/// `owned` is in the format FieldsV1, in which an empty object stands for a whole value.
fn owns(owned: &Value, wanted: &Value) -> bool {
    let Some(owned) = owned.as_object().filter(|owned| !owned.is_empty()) else { return true };
    match wanted {
        Value::Object(fields) => fields.iter().all(|(name, value)| match owned.get(&format!("f:{name}")) {
            Some(below) => owns(below, value),
            None => is_empty(value),
        }),
        Value::Array(items) => items
            .iter()
            .all(|item| owned.iter().any(|(key, below)| is_key_of(key, item) && owns(below, item))),
        _ => true,
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.values().all(is_empty),
        Value::Array(items) => items.is_empty(),
        other => other.is_null(),
    }
}

/// The key of a list item may include fields that the API server has defaulted, such as a port's protocol.
fn is_key_of(key: &str, item: &Value) -> bool {
    match key.split_once(':').map(|(kind, json)| (kind, serde_json::from_str(json))) {
        Some(("k", Ok(Value::Object(fields)))) => {
            fields.iter().all(|(name, value)| item.get(name).is_none_or(|own| own == value))
        }
        Some(("v", Ok(value))) => value == *item,
        _ => false,
    }
}
