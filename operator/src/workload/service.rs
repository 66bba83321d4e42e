//! Services, disruption budgets and network policies of a part of an instance.

use super::names::{ADMIN_PORT, Instance, Role, labels, selector};
use super::{LABEL_COMPONENT, LABEL_CONTROL_PLANE};
use k8s_openapi::DeepMerge;
use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::api::networking::v1::{
    NetworkPolicy, NetworkPolicyIngressRule, NetworkPolicyPeer, NetworkPolicyPort, NetworkPolicySpec,
};
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, LabelSelectorRequirement, ObjectMeta};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde_json::json;
use std::collections::BTreeMap;
use undb_crd::{NetworkPeer, ServiceOptions, ServiceType};

fn metadata(instance: &Instance, role: Role, name: &str) -> ObjectMeta {
    ObjectMeta {
        name: Some(name.into()),
        namespace: Some(instance.namespace.clone()),
        labels: Some(labels(instance, role)),
        ..ObjectMeta::default()
    }
}

fn grpc(role: Role) -> ServicePort {
    ServicePort {
        name: Some(role.port_name().into()),
        port: role.port(),
        target_port: Some(IntOrString::String(role.port_name().into())),
        ..ServicePort::default()
    }
}

/// A Service in front of the Pods that `selects` names.
pub fn service(instance: &Instance, role: Role, selects: BTreeMap<String, String>) -> Service {
    Service {
        metadata: metadata(instance, role, &super::names::service_name(&instance.name, role)),
        spec: Some(ServiceSpec {
            selector: Some(selects),
            ports: Some(vec![grpc(role)]),
            ..ServiceSpec::default()
        }),
        status: None,
    }
}

/// Gives a Service for clients what the user has chosen. The API server refuses options that do not suit its type.
pub fn expose(
    service: &mut Service,
    type_: ServiceType,
    annotations: &BTreeMap<String, String>,
    options: &ServiceOptions,
) -> crate::error::Result<()> {
    service.metadata.annotations = Some(annotations.clone()).filter(|annotations| !annotations.is_empty());
    let chosen: ServiceSpec = serde_json::from_value(json!(options)).map_err(kube::Error::SerdeError)?;
    let spec = service.spec.get_or_insert_default();
    spec.merge_from(chosen);
    spec.type_ = Some(type_.as_str().into());
    Ok(())
}

/// A Service that only names Pods, ready or not: members find one another before anybody is ready,
/// or a cold start would never end.
pub fn headless_service(instance: &Instance, role: Role) -> Service {
    let mut service = service(instance, role, selector(instance, role));
    let spec = service.spec.get_or_insert_default();
    spec.cluster_ip = Some("None".into());
    spec.publish_not_ready_addresses = Some(true);
    service
}

/// At most one of these Pods may be away on purpose.
pub fn budget(instance: &Instance, role: Role) -> PodDisruptionBudget {
    let name = super::names::service_name(&instance.name, role);
    let keeps_data = matches!(role, Role::Meta | Role::Store);
    PodDisruptionBudget {
        metadata: metadata(instance, role, &name),
        spec: Some(PodDisruptionBudgetSpec {
            max_unavailable: Some(IntOrString::Int(1)),
            selector: Some(LabelSelector {
                match_labels: Some(selector(instance, role)),
                ..LabelSelector::default()
            }),
            // A Pod that keeps no data and is not ready must not block a drain.
            unhealthy_pod_eviction_policy: Some(
                if keeps_data { "IfHealthyBudget" } else { "AlwaysAllow" }.into(),
            ),
            ..PodDisruptionBudgetSpec::default()
        }),
        status: None,
    }
}

/// Who may connect to the Pods of this role: for roles that only other roles talk to, the Pods of
/// the same control plane; for those that clients talk to, everybody. Health is for everybody.
pub fn network_policy(instance: &Instance, role: Role) -> NetworkPolicy {
    let port = |port: i32| NetworkPolicyPort {
        port: Some(IntOrString::Int(port)),
        protocol: Some("TCP".into()),
        end_port: None,
    };
    let rule = |ports: Vec<NetworkPolicyPort>, from: Option<Vec<NetworkPolicyPeer>>| {
        NetworkPolicyIngressRule { ports: Some(ports), from }
    };
    // Stores are open to everybody too: the SDK reads and writes there, and not through a proxy.
    let main = match role {
        Role::Meta | Role::Control => rule(vec![port(role.port())], Some(vec![roles_of(instance)])),
        Role::Proxy => {
            rule([role.port(), super::names::HTTP_PORT, super::names::GATEWAY_PORT].map(port).to_vec(), None)
        }
        Role::Graph => rule(vec![port(role.port()), port(super::names::HTTP_PORT)], None),
        Role::Access | Role::Routing | Role::GroupRouting | Role::Store | Role::Planner | Role::Link => {
            rule(vec![port(role.port())], None)
        }
    };
    NetworkPolicy {
        metadata: metadata(instance, role, &super::names::service_name(&instance.name, role)),
        spec: Some(NetworkPolicySpec {
            pod_selector: Some(LabelSelector {
                match_labels: Some(selector(instance, role)),
                ..LabelSelector::default()
            }),
            policy_types: Some(vec!["Ingress".into()]),
            ingress: Some(vec![main, rule(vec![port(ADMIN_PORT)], None)]),
            egress: None,
        }),
    }
}

/// Restricts a policy from [`network_policy`] to the peers that the user allows. The Pods of the same database, backup
/// Jobs, and the operator in the namespace `operator` stay allowed.
pub fn narrow(
    policy: &mut NetworkPolicy,
    instance: &Instance,
    role: Role,
    allowed: &undb_crd::NetworkPolicySpec,
    operator: &str,
) -> crate::error::Result<()> {
    let clients = match role {
        Role::Meta | Role::Control | Role::Link => None,
        Role::Access => allowed.access.as_ref(),
        Role::Routing | Role::GroupRouting => allowed.routing.as_ref(),
        Role::Proxy | Role::Graph => allowed.proxies.as_ref(),
        Role::Store => allowed.stores.as_ref(),
        Role::Planner => allowed.console.as_ref(),
    };
    let pods = |key: &str, value: &str| json!({"matchLabels": {key: value}});
    let own = [
        json!({"podSelector": pods(LABEL_CONTROL_PLANE, &instance.control_plane)}),
        json!({"podSelector": pods(LABEL_COMPONENT, "backup")}),
        json!({
            "namespaceSelector": pods("kubernetes.io/metadata.name", operator),
            "podSelector": pods("app.kubernetes.io/name", "undb-operator"),
        }),
    ];
    let rules = policy.spec.iter_mut().flat_map(|spec| spec.ingress.iter_mut().flatten());
    for (rule, peers) in rules.zip([clients, allowed.metrics.as_ref()]) {
        let Some(peers) = peers else { continue };
        // With our own peers the list is never empty, which would allow everybody.
        let all = own.iter().cloned().chain(peers.iter().map(|peer: &NetworkPeer| json!(peer))).collect();
        rule.from = Some(serde_json::from_value(all).map_err(kube::Error::SerdeError)?);
    }
    Ok(())
}

fn roles_of(instance: &Instance) -> NetworkPolicyPeer {
    let roles = Role::TRUSTED.map(|role| role.component().to_string()).to_vec();
    NetworkPolicyPeer {
        pod_selector: Some(LabelSelector {
            match_labels: Some(BTreeMap::from([(
                LABEL_CONTROL_PLANE.to_string(),
                instance.control_plane.clone(),
            )])),
            match_expressions: Some(vec![LabelSelectorRequirement {
                key: LABEL_COMPONENT.into(),
                operator: "In".into(),
                values: Some(roles),
            }]),
        }),
        ..NetworkPolicyPeer::default()
    }
}
