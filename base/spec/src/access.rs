//! Tenant and AccessPolicy: whose tables are whose, and who may do what with them (docs/access.md).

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

/// A team or a business with tables of its own.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TenantSpec {
    /// Its tables: names, or beginnings such as `shop-*`. No policy of the tenant reaches beyond them.
    pub tables: Vec<String>,
}

/// Who may do what. Policies only add to one another.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AccessPolicySpec {
    /// The tenant of the subjects and the tables; it cannot be changed later.
    pub tenant: String,
    /// Who gets the rights. Each is of one tenant.
    pub subjects: Vec<Subject>,
    /// What they may do.
    pub rules: Vec<AccessRule>,
}

/// Somebody who gets rights: exactly one of the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Subject {
    /// A user, who shows one of its tokens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The common name of a client certificate of the cluster's CA.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<String>,
    /// A ServiceAccount of Kubernetes, as `NAMESPACE/NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_account: Option<String>,
}

pub const WHICH_KEYS: &str = "say which keys: write either prefixes, or allKeys: true";

/// A role on tables, or on some of their keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
// `unknown` does not look into lists, and a field that is misspelt here must not be ignored.
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(!deny_unknown_fields)]
pub struct AccessRule {
    /// Names, or beginnings such as `shop-*`; `*`: all of the tenant.
    pub tables: Vec<String>,
    /// Only keys that begin with one of these. A rule that reads or writes has either this or `allKeys`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefixes: Option<Vec<String>>,
    /// Every key of these tables, which the role `admin` always has.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all_keys: bool,
    /// `read`; `write`, which also reads; `admin`, which also applies and deletes the tables.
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
    patterns(rules, "spec.tables", &spec.tables);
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
            format!("a prefix has 1 to {PREFIX_BYTES_MAX} bytes; for all keys write allKeys: true instead")
        });
        rules.require(rule.role != AccessRole::Admin, &path, || {
            "who may delete a table is not confined to keys; write role: write, or leave prefixes out".into()
        });
    }
}

fn subject(rules: &mut Rules, path: &str, subject: &Subject) {
    let written = subject.written();
    rules
        .require(written.is_some(), path, || "write exactly one of user, certificate, serviceAccount".into());
    let fits = |text: String| text.len() <= SUBJECT_BYTES_MAX && !text.contains(char::is_control);
    rules.require(written.is_none_or(fits), path, || {
        format!("is too long or not printable; write at most {SUBJECT_BYTES_MAX} bytes")
    });
    if let Some(user) = &subject.user {
        name(rules, &format!("{path}.user"), user);
    }
    rules.require(subject.certificate.as_deref() != Some(""), &format!("{path}.certificate"), || {
        "is empty; write the common name of the certificate".into()
    });
    if let Some(account) = &subject.service_account {
        let parts: Vec<&str> = account.split('/').collect();
        rules.require(parts.len() == 2 && !parts.contains(&""), &format!("{path}.serviceAccount"), || {
            format!("`{account:.80}` names no ServiceAccount; write NAMESPACE/NAME")
        });
    }
}

fn patterns(rules: &mut Rules, path: &str, patterns: &[String]) {
    list(rules, path, patterns.len());
    for (i, pattern) in patterns.iter().enumerate() {
        let beginning = pattern.strip_suffix('*').unwrap_or(pattern);
        let fits = beginning.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-');
        rules.require(fits && (1..=64).contains(&pattern.len()), &format!("{path}[{i}]"), || {
            format!("`{pattern:.80}` names no table; write a name, or its beginning and `*`")
        });
    }
}

fn list(rules: &mut Rules, path: &str, len: usize) {
    rules.require((1..=LIST_LEN_MAX).contains(&len), path, || {
        format!("has {len} entries; write 1 to {LIST_LEN_MAX}")
    });
}
