//! Whether the installed CRDs have everything that this version of the operator reads and writes.
//!
//! The API server drops fields that its CRD does not know, so an outdated CRD would lose settings such as
//! `spec.encryption` without an error. Fields are never removed, so a newer CRD passes the check.

use crate::run::Failure;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};

/// A message names this many missing kinds and fields.
const NAMED_MAX: usize = 8;

/// Fails with the kinds and fields that the installed CRDs lack.
pub async fn check(client: &Client) -> Result<(), Failure> {
    compare(client, &undb_crd::crds::all()).await
}

/// The same for the given definitions.
pub async fn compare(client: &Client, definitions: &[CustomResourceDefinition]) -> Result<(), Failure> {
    let api: Api<CustomResourceDefinition> = Api::all(client.clone());
    let (mut missing, mut group) = (Vec::new(), String::new());
    for wanted in definitions {
        let (kind, Some(version)) = (&wanted.spec.names.kind, wanted.spec.versions.first()) else { continue };
        group = format!("{}/{}", wanted.spec.group, version.name);
        let installed = match api.get_opt(&wanted.name_any()).await {
            Ok(found) => found.into_iter().flat_map(|found| found.spec.versions),
            Err(kube::Error::Api(status)) if status.code == 403 => {
                tracing::warn!(
                    kind,
                    "cannot check whether the CRD is outdated; allow the operator to get CRDs"
                );
                missing.extend((!is_served(client, &group, kind).await?).then(|| kind.clone()));
                continue;
            }
            Err(error) => return Err(unreachable(error)),
        };
        let Some(found) = installed.into_iter().find(|found| found.name == version.name && found.served)
        else {
            missing.push(kind.clone());
            continue;
        };
        let (found, wanted) = (json!(found), json!(version));
        lacking(
            kind,
            &found["schema"]["openAPIV3Schema"],
            &wanted["schema"]["openAPIV3Schema"],
            &mut missing,
        );
        let subresources = wanted["subresources"].as_object().into_iter().flat_map(|all| all.keys());
        let absent = subresources.filter(|name| found["subresources"].get(name.as_str()).is_none());
        missing.extend(absent.map(|name| format!("{kind}/{name}")));
    }
    if missing.is_empty() {
        return Ok(());
    }
    if missing.len() > NAMED_MAX {
        let more = missing.split_off(NAMED_MAX).len();
        missing.push(format!("and {more} more"));
    }
    Err(Failure::Definitions { missing: missing.join(", "), group })
}

fn unreachable(error: kube::Error) -> Failure {
    Failure::ApiServer(crate::error::Error::from(error).to_string())
}

/// Discovery needs no permission, but knows only the kinds.
async fn is_served(client: &Client, group: &str, kind: &str) -> Result<bool, Failure> {
    match client.list_api_group_resources(group).await {
        Ok(list) => Ok(list.resources.iter().any(|resource| resource.kind == kind)),
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(false),
        Err(error) => Err(unreachable(error)),
    }
}

/// Collects the fields and enum values of the schema `wanted` that the schema `found` does not have.
fn lacking(path: &str, found: &Value, wanted: &Value, missing: &mut Vec<String>) {
    if let (Some(known), Some(values)) = (found["enum"].as_array(), wanted["enum"].as_array()) {
        let unknown = values.iter().filter(|value| !known.contains(value));
        missing.extend(unknown.map(|value| format!("{path}={value}")));
    }
    for (name, field) in wanted["properties"].as_object().into_iter().flatten() {
        let path = format!("{path}.{name}");
        match found["properties"].get(name) {
            Some(known) => lacking(&path, known, field, missing),
            None => missing.push(path),
        }
    }
    for part in ["items", "additionalProperties"].into_iter().filter(|part| wanted[part].is_object()) {
        lacking(&format!("{path}[]"), &found[part], &wanted[part], missing);
    }
}
