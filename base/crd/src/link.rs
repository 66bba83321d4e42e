//! What Kubernetes has of links between sites, beside the TableLink's spec.

use super::{Condition, ServiceOptions, ServiceType};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use undb_spec::{LinkProgress, ResourcesSpec, ServerSettings, is_default};

/// Observed state of the TableLink.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TableLinkStatus {
    /// The spec generation that this status describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The state as reported by the control plane.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<LinkProgress>,
    /// Ready (the table is replicating), Primary (this site is the primary), Reconciling, Stalled.
    pub conditions: Vec<Condition>,
}

/// The link processes of a ControlPlane.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LinkProcessSpec {
    /// Number of Pods. Default: 2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 64))]
    pub replicas: Option<u32>,
    /// The Secrets that TableLinks may name. Each has `token`, and `ca.crt` of its site.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(regex(pattern = "^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$")))]
    pub secret_names: Vec<String>,
    /// The type of the Service `NAME-link`, through which other sites connect.
    #[serde(default, skip_serializing_if = "is_default")]
    pub service_type: ServiceType,
    /// Annotations of that Service.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub service_annotations: BTreeMap<String, String>,
    /// Load balancer and IP family options of the Service.
    #[serde(default, skip_serializing_if = "is_default")]
    pub service: ServiceOptions,
    /// HOST:PORT at which other sites reach the Service, for `undb link add` and the certificate. Default: its name inside Kubernetes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "^[-A-Za-z0-9._:\\[\\]]{1,253}:[0-9]{1,5}$"))]
    pub endpoint: Option<String>,
    /// CPU and memory of each Pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourcesSpec>,
    /// Server settings, as `undb run link --print-config` lists them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: ServerSettings,
}

/// Another site of linked tables, as the proxies of a Router reach it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OtherSiteSpec {
    /// HOST:PORT of that cluster's access service.
    #[schemars(regex(pattern = "^[-A-Za-z0-9._:\\[\\]]{1,253}:[0-9]{1,5}$"))]
    pub endpoint: String,
    /// A copy of that cluster's client Secret, with `token` and `ca.crt`.
    #[schemars(regex(pattern = "^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$"))]
    pub secret_name: String,
    /// That cluster does not use TLS. Default: false.
    #[serde(default, skip_serializing_if = "is_default")]
    pub plaintext: bool,
}
