//! Tenant and AccessPolicy: whose tables are whose, and who may do what with them (docs/operate/access-control.md).

use crate::Manifest;
use crate::check::{Rules, name};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Of every list here.
const LIST_LEN_MAX: usize = 64;
const PREFIX_BYTES_MAX: usize = 128;
const SUBJECT_BYTES_MAX: usize = 190;

/// The object.
pub type Tenant = Manifest<TenantSpec>;
/// The object.
pub type AccessPolicy = Manifest<AccessPolicySpec>;

impl Tenant {
    /// Its kind.
    pub const KIND: &'static str = "Tenant";
}

impl AccessPolicy {
    /// Its kind.
    pub const KIND: &'static str = "AccessPolicy";
}

/// Desired state of the Tenant.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TenantSpec {
    /// Kubernetes only. Other namespaces whose Table resources may create and manage tables that match `tables`.
    /// Removing a namespace deletes no data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub namespaces: Vec<String>,
    /// Table names, or prefixes such as `shop-*`. The tenant's policies apply only to these tables.
    pub tables: Vec<String>,
    /// Limits on the totals over these tables. Lowering one deletes nothing. Default: no limits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<crate::TenantResources>,
    /// Applies to each quota field that one of these tables omits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_quota: Option<crate::QuotaSpec>,
}

/// Desired state of the AccessPolicy. Policies are additive: none takes a right away.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AccessPolicySpec {
    /// The tenant that owns the subjects and the tables. Immutable.
    pub tenant: String,
    /// The identities that get the rights. Each belongs to one tenant.
    pub subjects: Vec<Subject>,
    /// The rights to grant.
    pub rules: Vec<AccessRule>,
}

/// An identity that gets rights. Set exactly one field.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Subject {
    /// A user who authenticates with a token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The common name of a client certificate issued by the cluster's CA.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<String>,
    /// A Kubernetes ServiceAccount, as `NAMESPACE/NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_account: Option<String>,
}

pub const WHICH_KEYS: &str = "the rule must specify its keys: set either prefixes or allKeys: true";

/// A role on tables, or on some of their keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
// `unknown` does not look into lists, and a field that is misspelt here must not be ignored.
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(!deny_unknown_fields)]
pub struct AccessRule {
    /// Table names, or prefixes such as `shop-*`. `*` means all of the tenant's tables.
    pub tables: Vec<String>,
    /// Limits the rule to keys with these prefixes. A `read` or `write` rule needs either this or `allKeys`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefixes: Option<Vec<String>>,
    /// Applies the rule to every key. The `admin` role always does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all_keys: bool,
    /// `write` includes `read`. `admin` can also apply and delete the tables.
    pub role: AccessRole,
}

/// What a rule allows. Each has all of those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum AccessRole {
    /// Get and scan.
    #[default]
    Read,
    /// Put, delete, load.
    Write,
    /// Apply, describe and delete the table.
    Admin,
}

impl AccessRule {
    /// False also for one from before there was `allKeys`, which opens every key without saying so.
    pub fn names_its_keys(&self) -> bool {
        self.role == AccessRole::Admin || self.prefixes.is_some() != self.all_keys
    }
}

impl Subject {
    /// As tickets and the audit log write it: `NAME`, `cert:NAME` or `sa:NAMESPACE/NAME`. None: not exactly one field
    /// is set.
    pub fn written(&self) -> Option<String> {
        match (&self.user, &self.certificate, &self.service_account) {
            (Some(user), None, None) => Some(user.clone()),
            (None, Some(name), None) => Some(format!("cert:{name}")),
            (None, None, Some(account)) => Some(format!("sa:{account}")),
            _ => None,
        }
    }
}

/// True when `table` is the name, or has the beginning, that `pattern` gives.
pub fn matches_table(pattern: &str, table: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == table, |beginning| table.starts_with(beginning))
}

/// The rule of `metadata.name`, for a name that stands in no object.
pub fn check_name(text: &str) -> Result<(), String> {
    let mut rules = Rules::default();
    name(&mut rules, "name", text);
    rules.0.pop().map_or(Ok(()), |violation| Err(violation.message))
}

pub(crate) fn tenant(rules: &mut Rules, spec: &TenantSpec) {
    spec.namespaces.iter().for_each(|namespace| name(rules, "spec.namespaces", namespace));
    patterns(rules, "spec.tables", &spec.tables);
    if let Some(quota) = &spec.default_quota {
        crate::check::quota_fields(rules, "spec.defaultQuota", quota);
    }
}

pub(crate) fn policy(rules: &mut Rules, spec: &AccessPolicySpec) {
    name(rules, "spec.tenant", &spec.tenant);
    list(rules, "spec.subjects", spec.subjects.len());
    for (i, one) in spec.subjects.iter().enumerate() {
        subject(rules, &format!("spec.subjects[{i}]"), one);
    }
    list(rules, "spec.rules", spec.rules.len());
    for (i, rule) in spec.rules.iter().enumerate() {
        patterns(rules, &format!("spec.rules[{i}].tables"), &rule.tables);
        let path = format!("spec.rules[{i}].prefixes");
        // What is left out never opens anything: `kubectl apply` drops a `prefixes:` with nothing below it.
        rules.require(rule.names_its_keys(), &path, || WHICH_KEYS.into());
        let Some(prefixes) = &rule.prefixes else { continue };
        // An empty list or prefix is what a template with a missing value gives: it must not open every key.
        list(rules, &path, prefixes.len());
        let fit = prefixes.iter().all(|prefix| (1..=PREFIX_BYTES_MAX).contains(&prefix.len()));
        rules.require(fit, &path, || {
            format!(
                "a prefix must be 1 to {PREFIX_BYTES_MAX} bytes long; to allow all keys, set \
                 allKeys: true instead"
            )
        });
        rules.require(rule.role != AccessRole::Admin, &path, || {
            "the admin role cannot be limited to key prefixes; use role: write, or remove prefixes".into()
        });
    }
}

fn subject(rules: &mut Rules, path: &str, subject: &Subject) {
    let written = subject.written();
    rules.require(written.is_some(), path, || "set exactly one of user, certificate, serviceAccount".into());
    let fits = |text: String| text.len() <= SUBJECT_BYTES_MAX && !text.contains(char::is_control);
    rules.require(written.is_none_or(fits), path, || {
        format!("is too long or not printable; use at most {SUBJECT_BYTES_MAX} bytes")
    });
    if let Some(user) = &subject.user {
        name(rules, &format!("{path}.user"), user);
    }
    rules.require(subject.certificate.as_deref() != Some(""), &format!("{path}.certificate"), || {
        "is empty; specify the common name of the certificate".into()
    });
    if let Some(account) = &subject.service_account {
        let parts: Vec<&str> = account.split('/').collect();
        rules.require(parts.len() == 2 && !parts.contains(&""), &format!("{path}.serviceAccount"), || {
            format!("`{account:.80}` is not a ServiceAccount name; use NAMESPACE/NAME")
        });
    }
}

fn patterns(rules: &mut Rules, path: &str, patterns: &[String]) {
    list(rules, path, patterns.len());
    for (i, pattern) in patterns.iter().enumerate() {
        let beginning = pattern.strip_suffix('*').unwrap_or(pattern);
        let fits = beginning.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-');
        rules.require(fits && (1..=64).contains(&pattern.len()), &format!("{path}[{i}]"), || {
            format!("`{pattern:.80}` is not a table pattern; use a table name, or a prefix followed by `*`")
        });
    }
}

fn list(rules: &mut Rules, path: &str, len: usize) {
    rules.require((1..=LIST_LEN_MAX).contains(&len), path, || {
        format!("has {len} entries; it must have 1 to {LIST_LEN_MAX}")
    });
}
