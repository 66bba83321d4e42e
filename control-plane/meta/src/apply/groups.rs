//! Router groups, and the one that each tenant is in.
//!
//! A tenant stays with its group for as long as that names it. So a move is "name it in the new one, strike it from the
//! old one", in either order, and two groups that name the same tenant never pull it to and fro.

use super::{Done, unchanged};
use crate::{DEFAULT_NAME, Feature, Reject, State};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use undb_proto::v1;

const GRACE_SECONDS: u32 = 600;
/// The record goes to watchers and proxies in one message.
const RECORD_BYTES_MAX: usize = 2 << 20;

impl State {
    /// Who serves which tenant.
    pub fn router_groups(&self) -> &Arc<v1::RouterGroups> {
        &self.router_groups
    }

    pub(super) fn put_router_group(&mut self, op: v1::PutRouterGroup) -> Done {
        self.require(Feature::RouterGroups, "a RouterGroup")?;
        let group = op.group.filter(|group| !group.name.is_empty());
        let group = group.ok_or_else(|| Reject::invalid("it names no router group"))?;
        let old = &*self.router_groups;
        let mut groups: Vec<_> =
            old.groups.iter().filter(|other| other.name != group.name).cloned().collect();
        groups.extend((!op.delete).then_some(group));
        groups.sort_by(|a, b| a.name.cmp(&b.name));
        if groups == old.groups {
            return unchanged(v1::MetaResult::default());
        }
        let homes = homes(old, &groups, self.now_ms);
        let record = v1::RouterGroups { revision: self.next_revision(), groups, homes };
        if !op.delete && record.encoded_len() > RECORD_BYTES_MAX {
            let message = "all router groups together may take 2 MiB; tenants of `default` need not be named";
            return Err(Reject::invalid(message));
        }
        self.router_groups = Arc::new(record.clone());
        Ok((v1::MetaResult::default(), v1::MetaChange { router_groups: Some(record), ..Default::default() }))
    }
}

/// Where tenants are once the groups are these.
fn homes(old: &v1::RouterGroups, groups: &[v1::RouterGroup], now_ms: u64) -> Vec<v1::TenantHome> {
    let mut named: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for group in groups {
        for tenant in &group.tenants {
            named.entry(tenant.as_str()).or_default().push(group.name.as_str());
        }
    }
    let had: BTreeMap<&str, &v1::TenantHome> =
        old.homes.iter().map(|home| (home.tenant.as_str(), home)).collect();
    // As it is applied together with the move; of a deleted group, as it was.
    let grace_ms = |name: &str| {
        let group = groups.iter().chain(&old.groups).find(|group| group.name == name);
        u64::from(group.and_then(|group| group.grace_seconds).unwrap_or(GRACE_SECONDS)) * 1000
    };
    let tenants: BTreeSet<&str> = named.keys().chain(had.keys()).copied().collect();
    let mut homes = Vec::new();
    for tenant in tenants {
        let was = had.get(tenant).map_or(DEFAULT_NAME, |home| home.group.as_str());
        let offered = named.get(tenant).map(Vec::as_slice).unwrap_or_default();
        let group =
            if offered.contains(&was) { was } else { offered.first().copied().unwrap_or(DEFAULT_NAME) };
        let mut former = had.get(tenant).map(|home| home.former.clone()).unwrap_or_default();
        if group != was {
            former
                .push(v1::FormerGroup { group: was.into(), until_ms: now_ms.saturating_add(grace_ms(was)) });
        }
        former.retain(|former| former.until_ms > now_ms && former.group != group);
        if group != DEFAULT_NAME || !former.is_empty() {
            homes.push(v1::TenantHome { tenant: tenant.into(), group: group.into(), former });
        }
    }
    homes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cold::{Backup, Head, changes};

    fn state() -> State {
        let cluster = v1::ClusterRecord { cluster_id: "c".into(), level: 2, ..Default::default() };
        State { cluster, ..State::default() }
    }

    fn group(name: &str, tenants: &[&str]) -> v1::PutRouterGroup {
        let tenants = tenants.iter().map(|tenant| (*tenant).to_owned()).collect();
        let group =
            v1::RouterGroup { name: name.into(), tenants, grace_seconds: Some(5), ..Default::default() };
        v1::PutRouterGroup { group: Some(group), delete: false }
    }

    /// The group of `shop`, then those that still serve it.
    fn put(state: &mut State, op: v1::PutRouterGroup) -> Vec<String> {
        state.put_router_group(op).expect("allowed");
        let home = state.router_groups.homes.iter().find(|home| home.tenant == "shop");
        let former = home.iter().flat_map(|home| &home.former).map(|former| former.group.clone());
        home.map(|home| home.group.clone()).into_iter().chain(former).collect()
    }

    #[test]
    fn a_tenant_is_in_one_group_and_those_it_has_left_serve_it_for_their_grace() {
        let mut state = state();
        assert_eq!(put(&mut state, group("b", &["shop"])), ["b", "default"]);
        state.now_ms = 600_000;
        assert_eq!(put(&mut state, group("a", &["shop"])), ["b"], "named twice, it stays");
        assert_eq!(put(&mut state, group("b", &[])), ["a", "b"]);
        assert_eq!(state.router_groups.homes[0].former[0].until_ms, 605_000);
        let delete = v1::PutRouterGroup { delete: true, ..group("a", &[]) };
        assert_eq!(put(&mut state, delete), ["default", "b", "a"]);
        state.now_ms = 605_000;
        assert!(put(&mut state, group("c", &[])).is_empty(), "nothing is kept of it for ever");
    }

    #[test]
    fn groups_wait_for_their_level_and_reach_images_mirrors_and_the_cold_backup() {
        State::default().put_router_group(group("a", &["shop"])).expect_err("level 0");
        let (mut state, mut mirror) = (state(), state());
        let (_, change) = state.put_router_group(group("a", &["shop"])).expect("allowed");
        mirror.absorb(0, change);
        assert_eq!(mirror, state);
        assert_eq!(State::decode(&state.encode()).expect("whole"), state);
        let rows = changes(&State::default(), &state).into_iter().filter_map(|(key, row)| Some((key, row?)));
        let backup = Backup::decode(&Head::of(&state), &rows.collect()).expect("whole");
        assert_eq!(backup.image.router_groups.as_ref(), Some(&*state.router_groups));
    }
}
