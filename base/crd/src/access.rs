//! Tenant and AccessPolicy as custom resources: what `undb apply` takes, and what only Kubernetes has beside it.

use super::Condition;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use undb_spec::{AccessRule, ControlPlaneRef, Subject};

/// Desired state of the Tenant.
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
    status = "TenantStatus"
)]
#[serde(rename_all = "camelCase")]
pub struct TenantSpec {
    /// The ControlPlane to use. Default: the oldest in the namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control_plane_ref: Option<ControlPlaneRef>,
    /// Other namespaces whose Table resources may create and manage tables that match `tables`.
    /// Removing a namespace deletes no data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub namespaces: Vec<String>,
    /// Table names, or prefixes such as `shop-*`. The tenant's policies apply only to these tables.
    pub tables: Vec<String>,
    /// Limits on the totals over these tables. Lowering one deletes nothing. Default: no limits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<undb_spec::TenantResources>,
    /// Applies to each quota field that one of these tables omits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_quota: Option<undb_spec::QuotaSpec>,
}

/// Desired state of the AccessPolicy. Policies are additive: none takes a right away.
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
    /// The ControlPlane to use. Default: the oldest in the namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control_plane_ref: Option<ControlPlaneRef>,
    /// The tenant that owns the subjects and the tables. Immutable.
    pub tenant: String,
    /// The identities that get the rights. Each belongs to one tenant.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subjects: Vec<Subject>,
    /// A Secret to create, with `endpoint`, `ca.crt`, `user` and a `token` that has these rights. It is deleted with
    /// the policy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_name: Option<String>,
    /// The rights to grant.
    pub rules: Vec<AccessRule>,
}

/// Observed state of the object.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct DeclaredStatus {
    /// The spec generation that this status describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The last generation that was fully applied. It stays in effect if a later one is rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applied_generation: Option<i64>,
    /// Ready, Reconciling, Stalled.
    pub conditions: Vec<Condition>,
}

/// Observed state of the Tenant.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TenantStatus {
    /// The spec generation that this status describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The last generation that was fully applied. It stays in effect if a later one is rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applied_generation: Option<i64>,
    /// What counts against `spec.limits`. Set only for a Tenant with limits or a default quota.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub used: Option<undb_spec::TenantResources>,
    /// Ready, Reconciling, Stalled.
    pub conditions: Vec<Condition>,
}
