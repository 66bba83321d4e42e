//! Router: the processes that hand out routes, the proxies that speak Redis and HTTP, and those of graphs.

use super::control_plane::default_component_replicas;
use super::{Condition, RouterNetworkPolicySpec, ServiceOptions};
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use undb_spec::is_default;
use undb_spec::{ControlPlaneRef, PodTemplate, ResourcesSpec, ServerSettings, TenantLimits};

/// Desired state of the Router.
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
    /// The ControlPlane to use. Default: the oldest in the namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control_plane_ref: Option<ControlPlaneRef>,
    /// Container image. Default: the ControlPlane's `databaseImage`, or its image when the first Pod started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// Tenants that only this Router serves. The list may change, but the field cannot be added or removed later.
    /// Default: all tenants that no Router lists.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tenants: Vec<String>,
    /// Limits for each listed tenant, per process.
    #[serde(default, skip_serializing_if = "is_default")]
    pub limits: TenantLimits,
    /// A tenant removed from `tenants` is rejected this long after its move, or after this field changed. Default: it
    /// is still served, because its Redis, HTTP and Bolt clients may know no other proxies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grace_seconds: Option<u32>,
    /// The processes that serve routes to SDKs and proxies.
    #[serde(default)]
    pub routing: RoutingSpec,
    /// The Redis, HTTP and gRPC proxies. `kubectl scale` and a HorizontalPodAutoscaler set their `replicas`.
    #[serde(default)]
    pub proxy: ProxySpec,
    /// The graph proxies, which serve openCypher over Bolt, and HTTP. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub graph: Option<ProxySpec>,
    /// The other sites of linked tables, to which the proxies follow a switchover. Their routing services and stores
    /// must be reachable. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 6))]
    pub sites: Vec<crate::OtherSiteSpec>,
    /// Restricts who may connect, instead of the ControlPlane's `networkPolicy`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub network_policy: RouterNetworkPolicySpec,
    /// Additions to the Pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_template: Option<PodTemplate>,
    /// Stops the operator from making changes. Default: false.
    #[serde(default, skip_serializing_if = "is_default")]
    pub paused: bool,
}

/// The processes that hand out routes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RoutingSpec {
    /// Number of Pods.
    #[serde(default = "default_component_replicas")]
    pub replicas: u32,
    /// CPU and memory of each Pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourcesSpec>,
    /// Server settings, as `undb run router --print-config` lists them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: ServerSettings,
}

impl Default for RoutingSpec {
    fn default() -> Self {
        Self { replicas: default_component_replicas(), resources: None, settings: ServerSettings::default() }
    }
}

/// Proxies of one kind: for keys, or for graphs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ProxySpec {
    /// Number of Pods.
    #[serde(default = "default_component_replicas")]
    pub replicas: u32,
    /// CPU and memory of each Pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourcesSpec>,
    /// The Tables to serve. The first is used for `SELECT 0` and for Bolt clients that name no database. Default:
    /// `default`, or `graph` for graph proxies. In `proxy`, the entry `*` serves all other tables by name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tables: Vec<String>,
    /// TLS for client connections.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tls: ProxyTlsSpec,
    /// Type of the proxies' Service. Default: ClusterIP.
    #[serde(default, skip_serializing_if = "is_default")]
    pub service_type: ServiceType,
    /// Annotations of the Service, for example for a load balancer.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub service_annotations: BTreeMap<String, String>,
    /// Load balancer and IP family options of the Service.
    #[serde(default, skip_serializing_if = "is_default")]
    pub service: ServiceOptions,
    /// How long a terminating proxy keeps accepting connections, so that a load balancer can stop sending them. The
    /// Pod's grace period becomes at least 37 seconds longer than this. Default: 3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shutdown_delay_seconds: Option<u32>,
    /// Server settings, as `undb run ROLE --print-config` lists them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: ServerSettings,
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
            service: ServiceOptions::default(),
            shutdown_delay_seconds: None,
            settings: ServerSettings::default(),
        }
    }
}

/// TLS towards the clients of a proxy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ProxyTlsSpec {
    /// Whether clients must use TLS. Default: running proxies keep their mode, and new ones require TLS if the
    /// ControlPlane has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enabled: Option<bool>,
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

/// Observed state of the Router.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RouterStatus {
    /// The spec generation that this status describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The image in use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// HOST:PORT for Redis clients inside Kubernetes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// HOST:PORT for Bolt clients inside Kubernetes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub graph_endpoint: Option<String>,
    /// Whether Redis, HTTP and gRPC clients must use TLS.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxy_tls: Option<bool>,
    /// Whether the graph proxies' clients must use TLS.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub graph_tls: Option<bool>,
    /// Ready routing and proxy processes.
    pub ready_replicas: u32,
    /// Ready routing processes.
    pub routing_ready_replicas: u32,
    /// All proxies, ready or not.
    pub proxy_replicas: u32,
    /// Ready proxies.
    pub proxy_ready_replicas: u32,
    /// Ready graph proxies. Unset without `spec.graph`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub graph_ready_replicas: Option<u32>,
    /// Label selector of the proxy Pods.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub selector: Option<String>,
    /// Ready, Reconciling, Stalled; with tenants also TenantsServed.
    pub conditions: Vec<Condition>,
}
