//! What a Pod gets without being asked: resource requests and IPv6 listeners.
//!
//! ## Resource requests
//!
//! A Pod with neither a request nor a limit for CPU or memory gets the request below. These values let a whole database fit
//! on one node with two cores. They take precedence over the default request of a LimitRange. Set `resources` for production,
//! or if your LimitRange has a higher minimum.
//!
//! | Pods | CPU | Memory |
//! |---|---|---|
//! | Stores | 50m | 256Mi |
//! | Metadata members, proxies, graph proxies, link processes, and backup and restore Jobs | 50m | 128Mi |
//! | Control, access, routing and planner | 10m | 64Mi |

use super::{ANNOTATION_TEMPLATE_HASH, Role};
use k8s_openapi::api::core::v1::{PodTemplateSpec, ResourceRequirements};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

/// The variable with which a role may listen without TLS.
pub(super) const ALLOW_PLAINTEXT: &str = "UNDB_ALLOW_PLAINTEXT";

/// Whether Pods that serve plaintext can be told so without an additional restart: they are new, they have been told
/// already, or the wanted `hash` restarts them. Other Pods keep their image, which serves plaintext without being told.
pub fn can_declare_plaintext(existing: Option<&PodTemplateSpec>, hash: &str) -> bool {
    let Some(template) = existing else { return true };
    let annotations = template.metadata.as_ref().and_then(|metadata| metadata.annotations.as_ref());
    let containers = template.spec.iter().flat_map(|spec| &spec.containers);
    annotations.and_then(|all| all.get(ANNOTATION_TEMPLATE_HASH)).is_none_or(|current| current != hash)
        || containers
            .flat_map(|own| own.env.iter().flatten())
            .any(|variable| variable.name == ALLOW_PLAINTEXT)
}

/// The address on which a process accepts all connections to a port. In a Pod, `[::]` accepts IPv4 too.
pub fn listen_address(has_ipv6: bool, port: i32) -> String {
    format!("{}:{port}", if has_ipv6 { "[::]" } else { "0.0.0.0" })
}

/// Adds a request for CPU or memory where there is neither a request nor a limit. A Job has no `role`.
///
/// The requests are small, so that a whole database fits on a node with two cores.
pub fn with_default_requests(
    resources: Option<ResourceRequirements>,
    role: Option<Role>,
) -> ResourceRequirements {
    let (cpu, memory) = match role {
        Some(Role::Store) => ("50m", "256Mi"),
        Some(Role::Meta | Role::Proxy | Role::Graph | Role::Link) | None => ("50m", "128Mi"),
        Some(Role::Control | Role::Access | Role::Routing | Role::GroupRouting | Role::Planner) => {
            ("10m", "64Mi")
        }
    };
    let mut resources = resources.unwrap_or_default();
    for (name, amount) in [("cpu", cpu), ("memory", memory)] {
        // Kubernetes uses a limit as the request.
        if !resources.limits.as_ref().is_some_and(|limits| limits.contains_key(name)) {
            resources
                .requests
                .get_or_insert_default()
                .entry(name.into())
                .or_insert_with(|| Quantity(amount.into()));
        }
    }
    resources
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn a_default_request_never_replaces_a_request_or_a_limit() {
        let requests = |given: Value| {
            let given = serde_json::from_value(given).expect("resources");
            json!(with_default_requests(given, Some(Role::Store)).requests)
        };
        assert_eq!(requests(Value::Null), json!({"cpu": "50m", "memory": "256Mi"}));
        assert_eq!(
            requests(json!({"requests": {"cpu": "2"}, "limits": {"memory": "1Gi"}})),
            json!({"cpu": "2"})
        );
    }
}
