//! Warns about majorities that one zone or one node can take down. It is pure.
//!
//! These are warnings, because a cluster with two zones cannot avoid them, and rebalancing removes the others in time.
//!
//! The verdict warns if one zone or node holds a majority of a shard's replicas, or one node a majority of the metadata
//! members, although the cluster has more zones or nodes. A process's node is the environment variable `UNDB_NODE`, or else
//! its host name. On Kubernetes, the operator adds a warning if one zone runs a majority of the metadata members, or if a
//! volume claim is being deleted.

use super::problem::some_of;
use crate::control::census::Census;
use std::collections::{BTreeMap, BTreeSet};
use undb_meta::plan::View;
use undb_proto::v1::{self, Role};

const WARNINGS_MAX: usize = 10;
/// With fewer zones or nodes, one of them holds a majority of every shard.
const DOMAINS_NEEDED: usize = 3;

/// The node of each store that has reported one.
pub(in crate::control) type Nodes = BTreeMap<u64, String>;

/// What can fail as a whole.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::control) enum FailureDomain {
    Zone(String),
    Node(String),
}

/// Returns the zones and nodes that hold a majority of the voters of a replicated shard of the table.
pub(in crate::control) fn majorities(
    view: &View<'_>,
    table: &v1::TableRecord,
    nodes: &Nodes,
) -> BTreeSet<FailureDomain> {
    let (mut zones, mut hosts) = (BTreeSet::new(), BTreeSet::new());
    for shard in view.table_shards(table.table_id).iter().filter_map(|record| record.shard.as_ref()) {
        let voters = || shard.replicas.iter().filter(|r| r.role() == Role::Voter).map(|r| r.store_id);
        zones.extend(majority(
            voters().map(|id| view.state.store(id).map_or("", |store| store.zone.as_str())),
        ));
        hosts.extend(majority(voters().map(|id| nodes.get(&id).map_or("", String::as_str))));
    }
    let zones = zones.into_iter().map(|zone| FailureDomain::Zone(zone.into()));
    zones.chain(hosts.into_iter().map(|node| FailureDomain::Node(node.into()))).collect()
}

/// Returns the name that more than half of at least two places have. An empty name is unknown.
fn majority<'a>(places: impl Iterator<Item = &'a str> + Clone) -> Option<&'a str> {
    let needed = (places.clone().count() / 2 + 1).max(2);
    places
        .clone()
        .find(|name| !name.is_empty() && places.clone().filter(|other| other == name).count() >= needed)
}

/// Returns one warning for each zone or node, unless the cluster has no other.
pub(in crate::control) fn warnings<'a>(
    view: &View<'_>,
    nodes: &Nodes,
    tables: impl Iterator<Item = (&'a str, &'a BTreeSet<FailureDomain>)>,
) -> Vec<String> {
    let mut by_domain: BTreeMap<&FailureDomain, Vec<&str>> = BTreeMap::new();
    for (name, domains) in tables {
        domains.iter().for_each(|domain| by_domain.entry(domain).or_default().push(name));
    }
    let zone_count = distinct(view.part().map(|store| store.zone.as_str()));
    let node_count = distinct(view.part().filter_map(|store| nodes.get(&store.store_id).map(String::as_str)));
    let warning = |(domain, tables): (&FailureDomain, Vec<&str>)| {
        let (noun, name, count) = match domain {
            FailureDomain::Zone(name) => ("zone", name, zone_count),
            FailureDomain::Node(name) => ("node", name, node_count),
        };
        let advice = match count {
            0 | 1 => return None,
            DOMAINS_NEEDED.. => {
                format!("their StoreCluster needs stores in at least {DOMAINS_NEEDED} {noun}s")
            }
            _ => format!("the cluster needs a third {noun} to avoid that"),
        };
        Some(format!(
            "{noun} {name} holds a majority of the replicas of shards of {}, which would be unavailable \
             without it; {advice}",
            some_of("table", tables)
        ))
    };
    by_domain.into_iter().filter_map(warning).take(WARNINGS_MAX).collect()
}

/// Returns the warnings for all tables of users.
pub(in crate::control) fn table_warnings(view: &View<'_>, census: &Census) -> Vec<String> {
    warnings(
        view,
        census.nodes(),
        census.tables.values().map(|table| (table.usage.name.as_str(), &table.majorities)),
    )
}

/// `members` has the node of each metadata member, and `all` that of every process.
pub(super) fn metadata_warning<'a>(members: &[&str], all: impl Iterator<Item = &'a str>) -> Option<String> {
    let node = majority(members.iter().copied()).filter(|_| distinct(all) > 1)?;
    Some(format!(
        "node {node} runs a majority of the metadata members, so nothing could be repaired without it; \
         spread the members over {DOMAINS_NEEDED} nodes"
    ))
}

fn distinct<'a>(names: impl Iterator<Item = &'a str>) -> usize {
    names.filter(|name| !name.is_empty()).collect::<BTreeSet<_>>().len()
}
