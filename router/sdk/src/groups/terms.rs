//! What the record of router groups says of one tenant, and what a rate says of one request. Pure.

use std::time::{Duration, Instant};
use undb_proto::v1;

/// The group of all tenants that no other names, and of the cluster's own tokens.
pub const DEFAULT_GROUP: &str = "default";

/// So much of a rate may be used at once.
const BURST: Duration = Duration::from_secs(1);
const SPREAD_SECONDS: u32 = 30;

/// Whether a group serves a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// It is the tenant's own.
    Here,
    /// It has left, and is served until its grace is over, if there is one.
    Leaving,
    /// No.
    Elsewhere,
}

fn home<'a>(all: &'a v1::RouterGroups, tenant: &str) -> Option<&'a v1::TenantHome> {
    all.homes.get(all.homes.binary_search_by(|home| home.tenant.as_str().cmp(tenant)).ok()?)
}

/// The name of a tenant's group.
pub fn group_of<'a>(all: &'a v1::RouterGroups, tenant: &str) -> &'a str {
    home(all, tenant).map_or(DEFAULT_GROUP, |home| home.group.as_str())
}

/// The group of this name, if it was applied.
pub fn named<'a>(all: &'a v1::RouterGroups, name: &str) -> Option<&'a v1::RouterGroup> {
    all.groups.get(all.groups.binary_search_by(|group| group.name.as_str().cmp(name)).ok()?)
}

pub(super) fn place(all: &v1::RouterGroups, group: &str, tenant: &str, now_ms: impl Fn() -> u64) -> Place {
    if group_of(all, tenant) == group {
        return Place::Here;
    }
    let mut former = home(all, tenant).into_iter().flat_map(|home| &home.former);
    match former.any(|former| former.group == group && former.until_ms > now_ms()) {
        true => Place::Leaving,
        false => Place::Elsewhere,
    }
}

pub(super) fn spread(all: &v1::RouterGroups, group: &str) -> Duration {
    let seconds = named(all, group).and_then(|group| group.spread_seconds);
    Duration::from_secs(seconds.unwrap_or(SPREAD_SECONDS).into())
}

/// What of a process is counted for each tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// Open ones.
    Connections,
    /// Subscriptions, and calls under way.
    Streams,
    /// Bytes.
    Memory,
    /// For routes, discoveries and logins, in a second.
    Requests,
    /// At proxies, in a second.
    Commands,
}

impl Limit {
    pub(super) const ALL: [Self; 5] =
        [Self::Connections, Self::Streams, Self::Memory, Self::Requests, Self::Commands];

    /// Its field in `spec.limits`, and its label.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Connections => "connections",
            Self::Streams => "streams",
            Self::Memory => "memory",
            Self::Requests => "requestsPerSecond",
            Self::Commands => "commandsPerSecond",
        }
    }

    /// In this group; none: there is none.
    pub(super) fn of(self, all: &v1::RouterGroups, group: &str) -> Option<u64> {
        let set = named(all, group).and_then(|group| group.limits).unwrap_or_default();
        match self {
            Self::Connections => Some(set.connections.unwrap_or(1000).into()),
            Self::Streams => Some(set.streams.unwrap_or(2000).into()),
            Self::Memory => Some(set.memory_bytes.unwrap_or(128 << 20)),
            Self::Requests => Some(set.requests_per_second.unwrap_or(1000).into()),
            Self::Commands => set.commands_per_second.map(u64::from),
        }
    }
}

/// When what a tenant has asked for so far is paid for.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Debt(Option<Instant>);

impl Debt {
    /// How long the next one has to wait.
    pub fn wait(&self, now: Instant) -> Duration {
        self.0.map_or(Duration::ZERO, |paid| paid.saturating_duration_since(now + BURST))
    }

    pub fn add(&mut self, count: u32, per_second: u64, now: Instant) {
        let cost = Duration::from_nanos(u64::from(count) * 1_000_000_000 / per_second.max(1));
        self.0 = Some(self.0.map_or(now, |paid| paid.max(now)) + cost);
    }
}
