//! Tenant and AccessPolicy as custom resources: what `undb apply` takes, and what only Kubernetes has beside it.

use super::Condition;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use undb_spec::{AccessRule, ControlPlaneRef, Subject};

/// A team or a business with tables of its own.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "undb.io",
    version = "v1alpha1",
    kind = "Tenant",
    plural = "tenants",
    shortname = "utn",
    category = "undb",
    namespaced,
    derive = "PartialEq",
    status = "DeclaredStatus"
)]
#[serde(rename_all = "camelCase")]
pub struct TenantSpec {
    /// Which ControlPlane; unset: the oldest of the namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control_plane_ref: Option<ControlPlaneRef>,
    /// Its tables: names, or beginnings such as `shop-*`. No policy of the tenant reaches beyond them.
    pub tables: Vec<String>,
}

/// Who may do what. Policies only add to one another.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "undb.io",
    version = "v1alpha1",
    kind = "AccessPolicy",
    plural = "accesspolicies",
    shortname = "uap",
    category = "undb",
    namespaced,
    derive = "PartialEq",
    status = "DeclaredStatus"
)]
#[serde(rename_all = "camelCase")]
pub struct AccessPolicySpec {
    /// Which ControlPlane; unset: the oldest of the namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control_plane_ref: Option<ControlPlaneRef>,
    /// The tenant of the subjects and the tables; it cannot be changed later.
    pub tenant: String,
    /// Who gets the rights. Each is of one tenant.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subjects: Vec<Subject>,
    /// A Secret to make, with `endpoint`, `ca.crt`, `user` and a `token` that has the rights too. It goes with the policy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_name: Option<String>,
    /// What they may do.
    pub rules: Vec<AccessRule>,
}

/// What is, of an object that the control plane only has to know.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct DeclaredStatus {
    /// The generation of the spec that this status is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The last generation that was taken as a whole. If a later one is refused, this one stays in force.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applied_generation: Option<i64>,
    /// Ready, Reconciling, Stalled.
    pub conditions: Vec<Condition>,
}
