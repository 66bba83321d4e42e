//! TableLink: replicates a table between sites. Every site has the same object, apart from `spec.site`.

use crate::check::{Rules, name};
use crate::kubernetes::is_default;
use crate::{ByteSize, ControlPlaneRef, Manifest};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const SITE_ID_MAX: u8 = 7;
const EPOCH_MAX: u32 = 1_000_000_000;
const BYTES_PER_SECOND_MIN: u64 = 64 << 10;

/// The object.
pub type TableLink = Manifest<TableLinkSpec>;

impl TableLink {
    /// Its kind.
    pub const KIND: &'static str = "TableLink";
}

/// Desired state of the TableLink.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct TableLinkSpec {
    /// The Table to replicate. It has this name at every site, and needs `spec.changes`. Immutable.
    pub table: String,
    /// The name of this site in `sites`. Immutable.
    pub site: String,
    /// `Standby`: only the primary takes writes. `Active`: every site does. Immutable.
    #[serde(default)]
    pub mode: LinkMode,
    /// The primary site. The highest epoch at any site wins, so one edit starts a switchover.
    pub primary: LinkPrimary,
    /// All sites, including this one: at most 7.
    pub sites: Vec<LinkSite>,
    /// Limit of the compressed data that this site receives from each other site. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<ByteSize>,
    /// Stops this site from receiving changes. Default: false.
    #[serde(default, skip_serializing_if = "is_default")]
    pub paused: bool,
    /// A change that is further ahead of this site's clock waits. Default: 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_clock_skew_seconds: Option<u32>,
    /// Links the table even if it has literal keys at only some sites. Default: false.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ignore_hash_tags: bool,
    /// Allows the link although the table is on encrypted stores at this site, and on unencrypted stores at another. Default: false.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_unencrypted: bool,
    /// Kubernetes only. The ControlPlane to use. Default: the oldest in the namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub control_plane_ref: Option<ControlPlaneRef>,
}

/// Which sites take writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum LinkMode {
    /// Only the primary.
    #[default]
    Standby,
    /// All of them. The last write wins.
    Active,
}

/// The primary site of a link.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LinkPrimary {
    /// A name in `sites`.
    pub site: String,
    /// Begins at 1. Raise it whenever `site` changes.
    pub epoch: u32,
    /// Fails over without the other sites, which can lose writes. It counts only at the new primary. Default: false.
    #[serde(default, skip_serializing_if = "is_default")]
    pub force: bool,
    /// With `force`, fails over even if this site holds only parts of some values or transactions. Default: false.
    #[serde(default, skip_serializing_if = "is_default")]
    pub accept_damage: bool,
}

/// One site of a link.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LinkSite {
    /// The site's name.
    pub name: String,
    /// From 1 to 7. It becomes part of the versions that the site writes.
    pub id: u8,
    /// HOST:PORT of the site's link processes.
    pub endpoint: String,
    /// The Secret that opens this site: `token`, and `ca.crt` if the endpoint uses TLS. Only a cluster without tokens
    /// may omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_name: Option<String>,
}

impl TableLinkSpec {
    /// Returns the site with this name.
    pub fn site_named(&self, name: &str) -> Option<&LinkSite> {
        self.sites.iter().find(|site| site.name == name)
    }

    /// Returns the name of the site with this id, or its number if it is no longer listed.
    pub fn site_name(&self, id: u8) -> String {
        self.sites.iter().find(|site| site.id == id).map_or_else(|| id.to_string(), |site| site.name.clone())
    }

    /// Returns the other sites.
    pub fn peers(&self) -> impl Iterator<Item = &LinkSite> {
        self.sites.iter().filter(|site| site.name != self.site)
    }

    pub(crate) fn check(&self, rules: &mut Rules) {
        name(rules, "spec.table", &self.table);
        for (path, site) in [("spec.site", &self.site), ("spec.primary.site", &self.primary.site)] {
            rules.require(self.site_named(site).is_some(), path, || {
                "it must be the name of an entry in spec.sites".into()
            });
        }
        rules.require((1..=EPOCH_MAX).contains(&self.primary.epoch), "spec.primary.epoch", || {
            format!("{} is not valid; use 1 to {EPOCH_MAX}", self.primary.epoch)
        });
        rules.require(self.sites.len() <= SITE_ID_MAX.into(), "spec.sites", || {
            format!("{} sites are too many; a link has at most {SITE_ID_MAX}", self.sites.len())
        });
        for (at, site) in self.sites.iter().enumerate().take(SITE_ID_MAX.into()) {
            let path = |field: &str| format!("spec.sites[{at}].{field}");
            name(rules, &path("name"), &site.name);
            site.secret_name.iter().for_each(|secret| name(rules, &path("secretName"), secret));
            rules.require((1..=SITE_ID_MAX).contains(&site.id), &path("id"), || {
                format!("{} is not valid; use 1 to {SITE_ID_MAX}", site.id)
            });
            rules.require(is_endpoint(&site.endpoint), &path("endpoint"), || {
                "it is not HOST:PORT; give the address of the site's link processes, for example link.east:7385".into()
            });
            for (field, is_repeated) in [
                ("name", self.sites[..at].iter().any(|other| other.name == site.name)),
                ("id", self.sites[..at].iter().any(|other| other.id == site.id)),
            ] {
                rules.require(!is_repeated, &path(field), || {
                    format!("another site has this {field}; each needs its own")
                });
            }
        }
        rules.require(
            self.bytes_per_second.is_none_or(|rate| rate.0 >= BYTES_PER_SECOND_MIN),
            "spec.bytesPerSecond",
            || "use 64Ki or more, or omit the field for no limit".into(),
        );
    }
}

fn is_endpoint(text: &str) -> bool {
    let is_host = |host: &str| {
        (1..=253).contains(&host.len())
            && host.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._[]:".contains(&b))
    };
    text.rsplit_once(':')
        .is_some_and(|(host, port)| is_host(host) && port.parse::<u16>().is_ok_and(|port| port > 0))
}

/// The `status` of a TableLink, as cluster control gives it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct LinkProgress {
    /// Pending, Copying, Replicating, Paused, Switching, Interrupted, ClockAhead, NeedsRepair, Repairing or Removed.
    pub phase: String,
    /// Whether the phase is Replicating.
    pub ready: bool,
    /// What the link is waiting for, or why it stopped.
    pub reason: String,
    /// Primary, Standby or Secondary (a site of an active link that is not the primary).
    pub role: String,
    /// The primary site, as far as this site knows.
    pub primary: String,
    /// The highest epoch that this site knows.
    pub epoch: u32,
    /// The highest `lagMs` of the other sites.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag_ms: Option<u64>,
    /// Writes of other sites that lost against a newer write here, since the link process started.
    pub conflicts: u64,
    /// After a forced failover to this site: writes acknowledged before this time, in milliseconds since 1970, are here.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failover_watermark_ms: Option<u64>,
    /// The other sites.
    pub peers: Vec<PeerProgress>,
}

/// How a site receives the changes of another.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct PeerProgress {
    /// The other site.
    pub site: String,
    /// Waiting, Copying, Replicating, Paused, Interrupted, ClockAhead or NeedsRepair.
    pub state: String,
    /// Why no changes arrive, if none do.
    pub reason: String,
    /// Every write that the other site acknowledged before this time, in milliseconds since 1970, is here.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub watermark_ms: Option<u64>,
    /// The age of the watermark. It is up to about 4 seconds while a shard is idle.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lag_ms: Option<u64>,
    /// The highest lag at the other site.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer_lag_ms: Option<u64>,
    /// Records written here, since the link process started.
    pub records: u64,
}
