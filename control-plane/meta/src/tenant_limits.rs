//! A tenant's limits on its tables, and the default quota of those tables (docs/operate/quotas.md).
//!
//! No use is stored. Limits and quotas are read from the specs in the records, and the use is their sum over the live
//! tables that a tenant matches. It therefore cannot drift, and whatever recovers the records recovers the limits.
//!
//! ## Invariants
//! - A command is refused only for a resource that it increases, so a tenant above its limit keeps everything that it has.
//! - Repairs, automatic splits and the adoption of a table are never checked. System tables count against no tenant.
//! - Below the level of [`Feature::TenantQuotas`] nothing here has any effect, so members of older builds decide alike.
//!   Only the fields that matter are parsed, so a spec from a later build gives the same result.
//!
//! ## Cost
//! A check of a table that grows, and a report of the use, cost one pass over the tables and none over the shards.

use crate::{Feature, NameMap, Reject, State};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use undb_proto::v1::{self, TableState};
use undb_spec::{QuotaSpec, SYSTEM_TABLE, TenantResource, TenantResources, matches_table};

/// The part of a table's spec that limits depend on.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct TableTerms {
    quota: Option<QuotaSpec>,
    is_system: bool,
}

impl TableTerms {
    pub fn parse(spec_json: &str) -> Self {
        if !spec_json.contains("\"quota\"") && !spec_json.contains(SYSTEM_TABLE) {
            return Self::default();
        }
        let object: Value = serde_json::from_str(spec_json).unwrap_or_default();
        Self {
            quota: serde_json::from_value(object["spec"]["quota"].clone()).ok(),
            is_system: object["metadata"]["annotations"].get(SYSTEM_TABLE).is_some(),
        }
    }
}

/// A tenant that has limits or a default quota.
#[derive(Clone, Debug, PartialEq)]
struct LimitedTenant {
    name: String,
    patterns: Vec<String>,
    limits: TenantResources,
    default_quota: Option<QuotaSpec>,
}

impl LimitedTenant {
    fn parse(record: &v1::TenantRecord) -> Option<Self> {
        let object: Value = serde_json::from_str(&record.spec_json).ok()?;
        let limits: Option<TenantResources> = serde_json::from_value(object["spec"]["limits"].clone()).ok();
        let default_quota: Option<QuotaSpec> =
            serde_json::from_value(object["spec"]["defaultQuota"].clone()).ok();
        if limits.is_none() && default_quota.is_none() {
            return None;
        }
        let (name, patterns) = (record.name.clone(), record.tables.clone());
        Some(Self { name, patterns, limits: limits.unwrap_or_default(), default_quota })
    }

    fn matches(&self, table: &str) -> bool {
        self.patterns.iter().any(|pattern| matches_table(pattern, table))
    }

    fn prefixes(&self) -> impl Iterator<Item = &str> {
        self.patterns.iter().map(|pattern| pattern.trim_end_matches('*'))
    }
}

/// An index of the tenant records, which finds the tenants of a table without visiting the others.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct LimitedTenants {
    by_name: NameMap<LimitedTenant>,
    /// The names of the tenants, by each of their patterns without its `*`.
    by_prefix: NameMap<BTreeSet<String>>,
}

impl LimitedTenants {
    pub fn insert(&mut self, record: &v1::TenantRecord) {
        self.remove(&record.name);
        let Some(tenant) = LimitedTenant::parse(record) else { return };
        for prefix in tenant.prefixes() {
            let mut names = self.by_prefix.remove(prefix).unwrap_or_default();
            names.insert(tenant.name.clone());
            self.by_prefix.insert(prefix.to_owned(), names);
        }
        self.by_name.insert(tenant.name.clone(), tenant);
    }

    pub fn remove(&mut self, name: &str) {
        let Some(tenant) = self.by_name.remove(name) else { return };
        for prefix in tenant.prefixes() {
            let mut names = self.by_prefix.remove(prefix).unwrap_or_default();
            names.remove(name);
            if !names.is_empty() {
                self.by_prefix.insert(prefix.to_owned(), names);
            }
        }
    }

    /// Returns the tenants that match a table, in the order of their names.
    fn matching(&self, table: &str) -> Vec<&LimitedTenant> {
        let prefixes = (0..=table.len()).filter_map(|len| table.get(..len));
        let names: BTreeSet<&String> =
            prefixes.filter_map(|prefix| self.by_prefix.get(prefix)).flatten().collect();
        let tenants = names.into_iter().filter_map(|name| self.by_name.get(name));
        tenants.filter(|tenant| tenant.matches(table)).collect()
    }
}

/// How much of its limits a tenant uses.
#[derive(Clone, Debug, PartialEq)]
pub struct TenantUsage {
    pub limits: TenantResources,
    /// Every field is set.
    pub used: TenantResources,
    /// The first table that lacks a quota whose sum is limited. It existed before the limit, or has lost its default.
    pub unbounded: Option<(String, TenantResource)>,
}

impl TenantUsage {
    fn new(tenant: &LimitedTenant) -> Self {
        let unset = TenantResources::default();
        Self { limits: tenant.limits, used: unset.plus(&unset), unbounded: None }
    }

    fn add(&mut self, table: &str, amounts: &TenantResources) {
        self.used = self.used.plus(amounts);
        if self.unbounded.is_none() {
            let limits = self.limits;
            let lacks = |resource: &TenantResource| {
                limits.get(*resource).is_some() && amounts.get(*resource).is_none()
            };
            self.unbounded =
                TenantResource::ALL.into_iter().find(lacks).map(|resource| (table.to_owned(), resource));
        }
    }

    /// Returns what an administrator should know, each as a reason of one word and a sentence.
    pub fn warnings(&self) -> Vec<(&'static str, String)> {
        let mut warnings = Vec::new();
        if let Some((table, resource)) = &self.unbounded {
            let field = resource.field();
            let message = format!(
                "table {table} has no spec.quota.{field}, so the limit does not bound it; set that field, or the \
                 tenant's spec.defaultQuota.{field}"
            );
            warnings.push(("QuotaMissing", message));
        }
        for (resource, used, limit) in self.used.against(&self.limits) {
            if used >= limit {
                warnings.push(("LimitReached", format!("it {}", describe_use(resource, used, limit))));
            }
        }
        warnings
    }
}

impl State {
    /// Returns the quota that is in force for a table: its own, completed by the defaults of its tenants.
    pub fn quota_of(&self, table: &v1::TableRecord) -> Option<QuotaSpec> {
        self.tenants_and_quota(table).1
    }

    /// Returns the ids of the tables whose quota has changed with their tenants since `old` was a copy of this state.
    pub fn default_quotas_changed_since(&self, old: &Self) -> Vec<u64> {
        let is_same = match (self.limited_tenants(), old.limited_tenants()) {
            (Some(now), Some(before)) => now.by_name.changed_since(&before.by_name).is_empty(),
            (now, before) => now.is_none() && before.is_none(),
        };
        if is_same {
            return Vec::new();
        }
        let differs = |table: &&v1::TableRecord| {
            old.table(table.table_id).is_some_and(|before| old.quota_of(before) != self.quota_of(table))
        };
        self.tables().filter(differs).map(|table| table.table_id).collect()
    }

    /// Returns the limits that are in force for a tenant.
    pub fn tenant_limits(&self, tenant: &str) -> TenantResources {
        self.limited_tenant(tenant).map(|tenant| tenant.limits).unwrap_or_default()
    }

    /// Returns the use of a tenant, if limits or a default quota are in force for it.
    pub fn tenant_usage(&self, tenant: &str) -> Option<TenantUsage> {
        self.limited_tenant(tenant).map(|tenant| self.usage_of(tenant))
    }

    /// Returns the use of all such tenants, by name.
    pub fn tenant_usages(&self) -> BTreeMap<String, TenantUsage> {
        let Some(limited) = self.limited_tenants() else { return BTreeMap::new() };
        let mut usages: BTreeMap<String, TenantUsage> =
            limited.by_name.values().map(|tenant| (tenant.name.clone(), TenantUsage::new(tenant))).collect();
        for table in self.tables().filter(|table| table.state() != TableState::TableDeleted) {
            let (tenants, amounts) = self.tenants_and_amounts(table, 0);
            for tenant in tenants {
                if let Some(usage) = usages.get_mut(&tenant.name) {
                    usage.add(&table.name, &amounts);
                }
            }
        }
        usages
    }

    /// Refuses to make `table` the live table of its name, with `new_shards` more shards, if that exceeds a limit.
    pub fn check_tenant_limits(&self, table: &v1::TableRecord, new_shards: u64) -> Result<(), Reject> {
        let (tenants, wanted) = self.tenants_and_amounts(table, new_shards);
        let before = self.live_table(&table.name).map(|known| self.tenants_and_amounts(known, 0).1);
        for tenant in tenants {
            let mut usage: Option<TenantUsage> = None;
            for resource in TenantResource::ALL {
                let Some(limit) = tenant.limits.get(resource) else { continue };
                let had = before.and_then(|amounts| amounts.get(resource));
                let more = match wanted.get(resource) {
                    Some(amount) => amount.saturating_sub(had.unwrap_or(0)),
                    None if before.is_some() && had.is_none() => 0,
                    None => return Err(quota_missing(&tenant.name, table, resource)),
                };
                if more == 0 {
                    continue;
                }
                let used = usage.get_or_insert_with(|| self.usage_of(tenant)).used.get(resource).unwrap_or(0);
                if used.saturating_add(more) > limit {
                    return Err(Reject::conflict(format!(
                        "tenant {} {}, and table {} needs {} more; {}, or ask a cluster administrator to raise the limit",
                        tenant.name,
                        describe_use(resource, used, limit),
                        table.name,
                        resource.format(more),
                        remedy(resource)
                    )));
                }
            }
        }
        Ok(())
    }

    /// Returns `None` if no limit or default quota is in force.
    fn limited_tenants(&self) -> Option<&LimitedTenants> {
        let limited = &self.rights.declared.limited;
        (self.allows(Feature::TenantQuotas) && !limited.by_name.is_empty()).then_some(limited)
    }

    fn limited_tenant(&self, name: &str) -> Option<&LimitedTenant> {
        self.limited_tenants()?.by_name.get(name)
    }

    fn usage_of(&self, tenant: &LimitedTenant) -> TenantUsage {
        let mut usage = TenantUsage::new(tenant);
        for table in
            self.tables().filter(|t| t.state() != TableState::TableDeleted && tenant.matches(&t.name))
        {
            let (tenants, amounts) = self.tenants_and_amounts(table, 0);
            // A system table has no tenants.
            if !tenants.is_empty() {
                usage.add(&table.name, &amounts);
            }
        }
        usage
    }

    /// Returns the tenants that a table counts against, and its quota. The record need not be stored yet.
    fn tenants_and_quota(&self, table: &v1::TableRecord) -> (Vec<&LimitedTenant>, Option<QuotaSpec>) {
        let TableTerms { quota, is_system } = self.tables.terms_of(table);
        let limited = self.limited_tenants().filter(|_| !is_system);
        let tenants = limited.map(|limited| limited.matching(&table.name)).unwrap_or_default();
        let defaults: Vec<&QuotaSpec> =
            tenants.iter().filter_map(|tenant| tenant.default_quota.as_ref()).collect();
        let quota = if defaults.is_empty() {
            quota
        } else {
            Some(with_defaults(&quota.unwrap_or_default(), &defaults))
        };
        (tenants, quota)
    }

    /// Returns the tenants that a table counts against, and how much it counts.
    fn tenants_and_amounts(
        &self,
        table: &v1::TableRecord,
        new_shards: u64,
    ) -> (Vec<&LimitedTenant>, TenantResources) {
        let (tenants, quota) = self.tenants_and_quota(table);
        let QuotaSpec { bytes, requests_per_second, bytes_per_second, .. } = quota.unwrap_or_default();
        let shards = Some(self.planned_shard_count(table.table_id) as u64 + new_shards);
        (tenants, TenantResources { tables: Some(1), shards, bytes, requests_per_second, bytes_per_second })
    }
}

/// Gives each field that a table omits the smallest of its defaults.
fn with_defaults(own: &QuotaSpec, defaults: &[&QuotaSpec]) -> QuotaSpec {
    let defaults = || defaults.iter();
    // A default warning level was chosen for the default size, and does not fit a size that the table has chosen.
    let soft_bytes = defaults().filter_map(|quota| quota.soft_bytes).min().filter(|_| own.bytes.is_none());
    QuotaSpec {
        bytes: own.bytes.or(defaults().filter_map(|quota| quota.bytes).min()),
        soft_bytes: own.soft_bytes.or(soft_bytes),
        requests_per_second: own
            .requests_per_second
            .or(defaults().filter_map(|quota| quota.requests_per_second).min()),
        bytes_per_second: own
            .bytes_per_second
            .or(defaults().filter_map(|quota| quota.bytes_per_second).min()),
    }
}

fn describe_use(resource: TenantResource, used: u64, limit: u64) -> String {
    let (used, limit) = (resource.format(used), resource.format(limit));
    format!("uses {used} of its limit of {limit} (spec.limits.{})", resource.field())
}

fn remedy(resource: TenantResource) -> &'static str {
    match resource {
        TenantResource::Tables => "delete a table",
        TenantResource::Shards => "use fewer shards, delete a table",
        TenantResource::Bytes | TenantResource::RequestsPerSecond | TenantResource::BytesPerSecond => {
            "lower a table's quota, delete a table"
        }
    }
}

fn quota_missing(tenant: &str, table: &v1::TableRecord, resource: TenantResource) -> Reject {
    let (name, field) = (&table.name, resource.field());
    // The spec of a deleted table cannot be changed.
    let own_remedy = if table.state() == TableState::TableDeleted { "" } else { "set that field, or " };
    Reject::conflict(format!(
        "tenant {tenant} limits the sum of its tables' quotas (spec.limits.{field}), and table {name} would have no \
         spec.quota.{field}; {own_remedy}ask a cluster administrator to set the tenant's spec.defaultQuota.{field}"
    ))
}
