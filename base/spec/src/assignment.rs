//! `FIELD=VALUE`: a change to one field of an object's spec, with the meaning of a JSON merge patch.

use crate::wording::excerpt;
use crate::{Object, Parsed, SpecError, parse_yaml, yaml_cause, yaml_options};
use serde_json::{Value, json};
use std::str::FromStr;

/// No spec has fields below this depth.
const DEPTH_MAX: usize = 8;

/// A new value for one field. `null` removes the field, and the fields of a map are merged with the existing ones.
#[derive(Clone, Debug, PartialEq)]
pub struct Assignment {
    patch: Value,
}

impl FromStr for Assignment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (field, value) = text.split_once('=').ok_or("expected FIELD=VALUE, such as ttlSeconds=60")?;
        let names: Vec<&str> = field.strip_prefix("spec.").unwrap_or(field).split('.').collect();
        if names.contains(&"") || names.len() > DEPTH_MAX {
            return Err(format!("`{}` is not a field; write a path such as quota.bytes", excerpt(field, 80)));
        }
        // A name such as `no` or `007` is text.
        let mut options = yaml_options();
        (options.strict_booleans, options.leading_zero_numbers_as_strings) = (true, true);
        let parsed: Value = serde_yaml::from_str_with_options(value, options).map_err(|e| yaml_cause(&e))?;
        // An unset shell variable must not remove the field.
        if parsed.is_null() && value != "null" {
            return Err("the value is missing; write `null` to remove the field".into());
        }
        let spec = names.into_iter().rev().fold(parsed, |below, name| json!({name: below}));
        Ok(Self { patch: json!({"spec": spec}) })
    }
}

/// Returns the object with these assignments, validated like a manifest.
pub fn assign(object: &Object, assignments: &[Assignment]) -> Result<Parsed, SpecError> {
    let mut manifest = json!(object);
    for Assignment { patch } in assignments {
        // A misspelt field that is being removed does not appear in the result.
        crate::parse::refuse_unknown_fields(object, patch)?;
        merge(&mut manifest, patch);
    }
    crate::unknown::put_back(&mut manifest, object.newer());
    let mut parsed = parse_yaml(&manifest.to_string(), "").map_err(|mut error| {
        error.problems.iter_mut().for_each(|problem| problem.at = None);
        error
    })?;
    parsed.pop().ok_or_else(|| SpecError::plain("the object is empty"))
}

fn merge(target: &mut Value, patch: &Value) {
    let Value::Object(fields) = patch else { return patch.clone_into(target) };
    let mut merged = if let Value::Object(existing) = target.take() { existing } else { Default::default() };
    for (name, value) in fields {
        if value.is_null() {
            merged.remove(name);
        } else if merged.contains_key(name) || !only_removes(value) {
            merge(merged.entry(name).or_insert(Value::Null), value);
        }
    }
    *target = Value::Object(merged);
}

/// Such a patch must not create its section, because an empty `changes` starts the recording of changes.
fn only_removes(patch: &Value) -> bool {
    patch
        .as_object()
        .map_or(patch.is_null(), |fields| !fields.is_empty() && fields.values().all(only_removes))
}
