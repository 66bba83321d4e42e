//! Who may connect to the Pods. Peers are written as in a NetworkPolicy.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The allowed peers of each service of a ControlPlane.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NetworkPolicySpec {
    /// Who may connect to the access service, as SDK clients and the `undb` tool do. Default: everybody.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<Vec<NetworkPeer>>,
    /// Who may connect to the routing processes, as SDK clients do. Default: everybody.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub routing: Option<Vec<NetworkPeer>>,
    /// Who may connect to the stores, as SDK clients do. Default: everybody.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stores: Option<Vec<NetworkPeer>>,
    /// Who may connect to the Redis, HTTP, gRPC and graph proxies. Default: everybody.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxies: Option<Vec<NetworkPeer>>,
    /// Who may connect to the web console. Default: everybody.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub console: Option<Vec<NetworkPeer>>,
    /// Who may connect to port 9090 of every Pod, which serves metrics and health. Default: everybody.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics: Option<Vec<NetworkPeer>>,
}

/// The allowed peers of one Router.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RouterNetworkPolicySpec {
    /// Who may connect to this Router's routing processes. Default: as in the ControlPlane.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub routing: Option<Vec<NetworkPeer>>,
    /// Who may connect to this Router's proxies. Default: as in the ControlPlane.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxies: Option<Vec<NetworkPeer>>,
}

/// A source of connections: Pods, or a range of addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NetworkPeer {
    /// Namespaces. Default: this namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace_selector: Option<Selector>,
    /// Pods in those namespaces. Default: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_selector: Option<Selector>,
    /// Addresses, instead of Pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ip_block: Option<AddressRange>,
}

/// A label selector.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Selector {
    /// Required labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub match_labels: BTreeMap<String, String>,
    /// Further requirements.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub match_expressions: Vec<Requirement>,
}

/// A requirement on one label.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Requirement {
    /// The label.
    pub key: String,
    /// In, NotIn, Exists or DoesNotExist.
    #[schemars(regex(pattern = "^(In|NotIn|Exists|DoesNotExist)$"))]
    pub operator: String,
    /// The values for In and NotIn.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub values: Vec<String>,
}

/// A range of addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AddressRange {
    /// The range, for example 10.0.0.0/8.
    pub cidr: String,
    /// Ranges within it that are excluded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub except: Vec<String>,
}
