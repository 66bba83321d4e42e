//! The resources that a Tenant's limits bound. One type describes the limits, their use, and one table's part of that use.

use crate::{ByteSize, QuotaSpec};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Totals over the tables of a tenant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TenantResources {
    /// Number of tables.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tables: Option<u64>,
    /// Number of shards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shards: Option<u64>,
    /// Sum of `quota.bytes`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<ByteSize>,
    /// Sum of `quota.requestsPerSecond`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests_per_second: Option<u64>,
    /// Sum of `quota.bytesPerSecond`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<ByteSize>,
}

/// One field of [`TenantResources`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TenantResource {
    Tables,
    Shards,
    Bytes,
    RequestsPerSecond,
    BytesPerSecond,
}

impl TenantResource {
    pub const ALL: [Self; 5] =
        [Self::Tables, Self::Shards, Self::Bytes, Self::RequestsPerSecond, Self::BytesPerSecond];

    /// Returns the name of the field in a manifest.
    pub fn field(self) -> &'static str {
        match self {
            Self::Tables => "tables",
            Self::Shards => "shards",
            Self::Bytes => "bytes",
            Self::RequestsPerSecond => "requestsPerSecond",
            Self::BytesPerSecond => "bytesPerSecond",
        }
    }

    /// Formats an amount as a manifest would have it.
    pub fn format(self, amount: u64) -> String {
        match self {
            Self::Bytes | Self::BytesPerSecond => ByteSize(amount).to_string(),
            Self::Tables | Self::Shards | Self::RequestsPerSecond => amount.to_string(),
        }
    }
}

impl TenantResources {
    /// Returns the fields of a table's quota whose sums these limits do not bound.
    pub fn unlimited_part(&self, quota: QuotaSpec) -> QuotaSpec {
        QuotaSpec {
            bytes: quota.bytes.filter(|_| self.bytes.is_none()),
            soft_bytes: quota.soft_bytes.filter(|_| self.bytes.is_none()),
            requests_per_second: quota.requests_per_second.filter(|_| self.requests_per_second.is_none()),
            bytes_per_second: quota.bytes_per_second.filter(|_| self.bytes_per_second.is_none()),
        }
    }

    /// Returns the amount of a resource, if its field is set.
    pub fn get(&self, resource: TenantResource) -> Option<u64> {
        match resource {
            TenantResource::Tables => self.tables,
            TenantResource::Shards => self.shards,
            TenantResource::Bytes => self.bytes.map(ByteSize::bytes),
            TenantResource::RequestsPerSecond => self.requests_per_second,
            TenantResource::BytesPerSecond => self.bytes_per_second.map(ByteSize::bytes),
        }
    }

    /// Returns the sums, with every field set. An unset field counts as 0.
    pub fn plus(&self, other: &Self) -> Self {
        let sum = |resource: TenantResource| {
            self.get(resource).unwrap_or(0).saturating_add(other.get(resource).unwrap_or(0))
        };
        Self {
            tables: Some(sum(TenantResource::Tables)),
            shards: Some(sum(TenantResource::Shards)),
            bytes: Some(ByteSize(sum(TenantResource::Bytes))),
            requests_per_second: Some(sum(TenantResource::RequestsPerSecond)),
            bytes_per_second: Some(ByteSize(sum(TenantResource::BytesPerSecond))),
        }
    }

    /// Returns the resource, its use and its limit, for each field that `limits` sets.
    pub fn against(&self, limits: &Self) -> Vec<(TenantResource, u64, u64)> {
        let row = |resource: TenantResource| {
            Some((resource, self.get(resource).unwrap_or(0), limits.get(resource)?))
        };
        TenantResource::ALL.into_iter().filter_map(row).collect()
    }
}
