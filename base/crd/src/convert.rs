//! Our small structs to those of Kubernetes.

use k8s_openapi::api::core::v1::{PodTemplateSpec, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use std::collections::BTreeMap;
use undb_spec::{Amount, PodTemplate, ResourcesSpec};

/// The requests and limits of a container.
pub fn resource_requirements(spec: &ResourcesSpec) -> ResourceRequirements {
    let amounts = |from: &BTreeMap<String, Amount>| {
        let all: BTreeMap<_, _> = from.iter().map(|(k, v)| (k.clone(), Quantity(v.0.clone()))).collect();
        (!all.is_empty()).then_some(all)
    };
    ResourceRequirements {
        requests: amounts(&spec.requests),
        limits: amounts(&spec.limits),
        ..Default::default()
    }
}

/// As a partial template of Kubernetes, or what is wrong with it. A Pod's `containers` is a
/// required field there; here it may be left out.
pub fn partial_pod_template(template: &PodTemplate) -> Result<PodTemplateSpec, String> {
    let mut spec = template.spec.clone();
    spec.entry("containers").or_insert_with(|| serde_json::json!([]));
    let template = serde_json::json!({ "metadata": template.metadata, "spec": spec });
    serde_json::from_value(template).map_err(|e| format!("podTemplate: {e}"))
}
