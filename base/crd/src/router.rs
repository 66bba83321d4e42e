//! Router: the processes that hand out routes, the proxies that speak Redis and HTTP, and those of graphs.

use super::Condition;
use super::control_plane::default_component_replicas;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use undb_spec::is_default;
use undb_spec::{ControlPlaneRef, PodTemplate, ResourcesSpec, TenantLimits};

/// What is wanted of a router group.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "undb.io",
    version = "v1alpha1",
    kind = "Router",
    plural = "routers",
    shortname = "urt",
    category = "undb",
    namespaced,
    derive = "PartialEq",
    status = "RouterStatus"
)]
#[serde(rename_all = "camelCase")]
pub struct RouterSpec {
    /// Which ControlPlane; unset: the oldest of the namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control_plane_ref: Option<ControlPlaneRef>,
    /// The container image; unset: that of the ControlPlane when the first Pod began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// The tenants that it serves, and no other Router does; unset: all that no Router names. The list may change, but cannot be
    /// added or left out later.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tenants: Vec<String>,
    /// What each of these tenants may take of each process.
    #[serde(default, skip_serializing_if = "is_default")]
    pub limits: TenantLimits,
    /// A tenant that was struck from `tenants` is refused so many seconds after its move, or after this was changed. Unset: it
    /// is served on, since its Redis, HTTP and Bolt clients may know no other proxies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grace_seconds: Option<u32>,
    /// The processes that hand out routes to SDKs and proxies.
    #[serde(default)]
    pub routing: RoutingSpec,
    /// The proxies, which speak the Redis protocol and HTTP.
    #[serde(default)]
    pub proxy: ProxySpec,
    /// The graph proxies, which speak openCypher over Bolt, and HTTP; unset: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub graph: Option<ProxySpec>,
    /// What else the Pods should have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_template: Option<PodTemplate>,
    /// The operator changes nothing while it is true; unset: false.
    #[serde(default, skip_serializing_if = "is_default")]
    pub paused: bool,
}

/// The processes that hand out routes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RoutingSpec {
    /// How many.
    #[serde(default = "default_component_replicas")]
    pub replicas: u32,
    /// CPU and memory of each.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourcesSpec>,
}

impl Default for RoutingSpec {
    fn default() -> Self {
        Self { replicas: default_component_replicas(), resources: None }
    }
}

/// Proxies of one kind: for keys, or for graphs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ProxySpec {
    /// How many.
    #[serde(default = "default_component_replicas")]
    pub replicas: u32,
    /// CPU and memory of each.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourcesSpec>,
    /// The Tables that are served; the first is that of `SELECT 0`, or of a Bolt client that names no database. Unset:
    /// `default`, and for graph proxies `graph`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tables: Vec<String>,
    /// TLS towards their clients.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tls: ProxyTlsSpec,
    /// How the Service of the proxies is reached; unset: ClusterIP.
    #[serde(default, skip_serializing_if = "is_default")]
    pub service_type: ServiceType,
    /// Annotations of the Service, for example for a load balancer.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub service_annotations: BTreeMap<String, String>,
}

impl Default for ProxySpec {
    fn default() -> Self {
        Self {
            replicas: default_component_replicas(),
            resources: None,
            tables: Vec::new(),
            tls: ProxyTlsSpec::default(),
            service_type: ServiceType::default(),
            service_annotations: BTreeMap::new(),
        }
    }
}

/// TLS towards the clients of a proxy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ProxyTlsSpec {
    /// Whether these clients must speak TLS.
    #[serde(default)]
    pub enabled: bool,
}

/// The type of a Service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ServiceType {
    /// Inside the cluster.
    #[default]
    #[serde(rename = "ClusterIP")]
    ClusterIp,
    /// On a port of every node.
    NodePort,
    /// Through a load balancer.
    LoadBalancer,
}

impl ServiceType {
    /// As it is written.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::ClusterIp => "ClusterIP",
            Self::NodePort => "NodePort",
            Self::LoadBalancer => "LoadBalancer",
        }
    }
}

/// What is.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RouterStatus {
    /// The generation of the spec that this status is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The image in use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// Where Redis clients connect: HOST:PORT inside the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// Where Bolt clients connect: HOST:PORT inside the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub graph_endpoint: Option<String>,
    /// Routing and proxy processes that are ready.
    pub ready_replicas: u32,
    /// Of them, routing.
    pub routing_ready_replicas: u32,
    /// Of them, proxies.
    pub proxy_ready_replicas: u32,
    /// Of them, graph proxies; unset without `spec.graph`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub graph_ready_replicas: Option<u32>,
    /// Labels of the proxies' Pods, as one selector.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub selector: Option<String>,
    /// Ready, Reconciling, Stalled; with tenants also TenantsServed.
    pub conditions: Vec<Condition>,
}
