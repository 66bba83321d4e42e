//! Router groups, and the one that each tenant is in.
//!
//! A tenant stays with its group for as long as that names it. So a move is "name it in the new one, strike it from the
//! old one", in either order, and two groups that name the same tenant never pull it to and fro.
//!
//! A group that a tenant has left serves it on until a person sets a grace: no timer of ours cuts off clients that cannot be
//! sent elsewhere.

use super::{Done, unchanged};
use crate::{DEFAULT_NAME, Feature, Reject, State};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use undb_proto::v1;

/// Of a group that was deleted without one. Nobody could set one any more.
const DELETED_GRACE_SECONDS: u32 = 600;
/// The record goes to watchers and proxies in one message.
const RECORD_BYTES_MAX: usize = 2 << 20;

impl State {
    /// Who serves which tenant.
    pub fn router_groups(&self) -> &Arc<v1::RouterGroups> {
        &self.router_groups
    }

    /// The groups to which tenants would be sent if this one were applied, or whose tenants would get other routers.
    pub fn router_groups_gaining(&self, group: &v1::RouterGroup) -> Vec<v1::RouterGroup> {
        let old = &*self.router_groups;
        let groups = replaced(&old.groups, &group.name, Some(group.clone()));
        let had: BTreeSet<(&str, &str)> =
            old.homes.iter().map(|home| (home.tenant.as_str(), home.group.as_str())).collect();
        let is_readdressed = find(&old.groups, &group.name).is_none_or(|old| old.routers != group.routers);
        let mut homes = self.homes(&groups);
        homes.retain(|home| {
            !had.contains(&(home.tenant.as_str(), home.group.as_str()))
                || (is_readdressed && home.group == group.name)
        });
        let gaining: BTreeSet<String> = homes.into_iter().map(|home| home.group).collect();
        groups.into_iter().filter(|group| gaining.contains(&group.name)).collect()
    }

    pub(super) fn put_router_group(&mut self, op: v1::PutRouterGroup) -> Done {
        self.require(Feature::RouterGroups, "a RouterGroup")?;
        let group = op.group.filter(|group| !group.name.is_empty());
        let group = group.ok_or_else(|| Reject::invalid("the request names no router group"))?;
        let name = group.name.clone();
        let groups = replaced(&self.router_groups.groups, &name, (!op.delete).then_some(group));
        if groups == self.router_groups.groups {
            return unchanged(v1::MetaResult::default());
        }
        let homes = self.homes(&groups);
        let record = v1::RouterGroups { revision: self.next_revision(), groups, homes };
        if !op.delete && record.encoded_len() > RECORD_BYTES_MAX {
            let message = "all router groups together must not exceed 2 MiB; tenants of the group \
                           `default` need not be listed";
            return Err(Reject::invalid(message));
        }
        self.router_groups = Arc::new(record.clone());
        Ok((v1::MetaResult::default(), v1::MetaChange { router_groups: Some(record), ..Default::default() }))
    }

    /// Where tenants are once the groups are these.
    fn homes(&self, groups: &[v1::RouterGroup]) -> Vec<v1::TenantHome> {
        let old = &*self.router_groups;
        let mut named: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for group in groups {
            for tenant in &group.tenants {
                named.entry(tenant.as_str()).or_default().push(group.name.as_str());
            }
        }
        let had: BTreeMap<&str, &v1::TenantHome> =
            old.homes.iter().map(|home| (home.tenant.as_str(), home)).collect();
        let tenants: BTreeSet<&str> = named.keys().chain(had.keys()).copied().collect();
        let mut homes = Vec::new();
        for tenant in tenants {
            let was = had.get(tenant).map_or(DEFAULT_NAME, |home| home.group.as_str());
            let offered = named.get(tenant).map(Vec::as_slice).unwrap_or_default();
            let group =
                if offered.contains(&was) { was } else { offered.first().copied().unwrap_or(DEFAULT_NAME) };
            let mut former = had.get(tenant).map(|home| home.former.clone()).unwrap_or_default();
            former.retain(|former| former.until_ms > self.now_ms);
            for former in &mut former {
                former.until_ms = self.served_until_ms(groups, &former.group, Some(former.until_ms));
            }
            if group != was {
                former.push(v1::FormerGroup {
                    group: was.into(),
                    until_ms: self.served_until_ms(groups, was, None),
                });
            }
            // One that does not exist has no clients.
            let exists = self.tenants().contains_key(tenant);
            former.retain(|former| exists && former.until_ms > self.now_ms && former.group != group);
            if group != DEFAULT_NAME || !former.is_empty() {
                homes.push(v1::TenantHome { tenant: tenant.into(), group: group.into(), former });
            }
        }
        homes
    }

    /// Of a tenant that has left this group. `so_far`: none if it leaves now.
    fn served_until_ms(&self, groups: &[v1::RouterGroup], name: &str, so_far: Option<u64>) -> u64 {
        let known = find(&self.router_groups.groups, name);
        let before = known.and_then(|group| group.grace_seconds);
        let after = |seconds: u32| self.now_ms.saturating_add(u64::from(seconds) * 1000);
        let Some(group) = find(groups, name) else {
            // One that was deleted earlier has had its time set then, and its grace is no longer known.
            let unset = known.filter(|_| name != DEFAULT_NAME).map(|_| DELETED_GRACE_SECONDS);
            return before.or(unset).map_or(u64::MAX, after).min(so_far.unwrap_or(u64::MAX));
        };
        let kept = so_far.filter(|_| group.grace_seconds == before);
        kept.unwrap_or_else(|| group.grace_seconds.map_or(u64::MAX, after))
    }
}

fn find<'a>(groups: &'a [v1::RouterGroup], name: &str) -> Option<&'a v1::RouterGroup> {
    groups.get(groups.binary_search_by(|group| group.name.as_str().cmp(name)).ok()?)
}

fn replaced(groups: &[v1::RouterGroup], name: &str, by: Option<v1::RouterGroup>) -> Vec<v1::RouterGroup> {
    let mut groups: Vec<_> = groups.iter().filter(|other| other.name != name).cloned().chain(by).collect();
    groups.sort_by(|a, b| a.name.cmp(&b.name));
    groups
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cold::{Backup, Head, changes};

    fn state() -> State {
        let cluster = v1::ClusterRecord { cluster_id: "c".into(), level: 2, ..Default::default() };
        let mut state = State { cluster, ..State::default() };
        let shop = v1::TenantRecord { name: "shop".into(), ..Default::default() };
        state.rights.declared.tenants.insert("shop".into(), shop);
        state
    }

    fn group(name: &str, tenants: &[&str]) -> v1::PutRouterGroup {
        with_grace(name, tenants, None)
    }

    fn with_grace(name: &str, tenants: &[&str], grace_seconds: Option<u32>) -> v1::PutRouterGroup {
        let tenants = tenants.iter().map(|tenant| (*tenant).to_owned()).collect();
        let group = v1::RouterGroup { name: name.into(), tenants, grace_seconds, ..Default::default() };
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
    fn a_tenant_is_in_one_group_and_those_it_has_left_serve_it_until_a_person_sets_a_grace() {
        let mut state = state();
        let until_ms = |state: &State| state.router_groups.homes[0].former[0].until_ms;
        assert_eq!(put(&mut state, group("b", &["shop"])), ["b", "default"]);
        state.now_ms = 1_000_000_000;
        assert_eq!(put(&mut state, group("a", &["shop"])), ["b", "default"], "named twice, it stays");
        put(&mut state, with_grace("default", &[], Some(5)));
        assert_eq!(until_ms(&state), 1_000_005_000);
        state.now_ms += 4000;
        put(&mut state, group("c", &[]));
        assert_eq!(until_ms(&state), 1_000_005_000, "what others do changes nothing");
        put(&mut state, with_grace("default", &[], Some(9)));
        assert_eq!(until_ms(&state), 1_000_013_000, "it was given more time");
        state.now_ms += 9000;
        assert_eq!(put(&mut state, with_grace("b", &[], Some(5))), ["a", "b"]);
        let delete = v1::PutRouterGroup { delete: true, ..group("a", &[]) };
        assert_eq!(put(&mut state, delete), ["default", "b", "a"]);
        state.now_ms += 600_000;
        assert!(put(&mut state, group("d", &[])).is_empty(), "nothing is kept of a deleted group for ever");
    }

    #[test]
    fn the_grace_of_a_deleted_group_is_not_cut_short_by_a_change_of_another() {
        let mut state = state();
        put(&mut state, with_grace("a", &["shop"], Some(3600)));
        put(&mut state, v1::PutRouterGroup { delete: true, ..group("a", &[]) });
        assert_eq!(put(&mut state, group("b", &[])), ["default", "a"]);
        assert_eq!(state.router_groups.homes[0].former[0].until_ms, 3_600_000);
    }

    #[test]
    fn a_tenant_that_is_named_before_it_exists_was_never_in_another_group() {
        let mut state = state();
        put(&mut state, group("a", &["bank"]));
        assert_eq!(state.router_groups.homes[0].former, []);
    }

    #[test]
    fn a_group_gains_by_its_own_change_and_by_that_of_the_one_it_waits_for() {
        let mut state = state();
        let gaining = |state: &State, op: v1::PutRouterGroup| -> Vec<String> {
            let gaining = state.router_groups_gaining(&op.group.expect("there"));
            gaining.into_iter().map(|group| group.name).collect()
        };
        assert_eq!(gaining(&state, group("a", &["shop"])), ["a"]);
        put(&mut state, group("a", &["shop"]));
        assert!(gaining(&state, group("b", &["shop"])).is_empty(), "it waits");
        put(&mut state, group("b", &["shop"]));
        assert!(gaining(&state, with_grace("a", &["shop"], Some(1))).is_empty());
        assert_eq!(gaining(&state, group("a", &[])), ["b"]);
        let mut readdressed = group("a", &["shop"]);
        readdressed.group.as_mut().expect("there").routers = vec!["new:1".into()];
        assert_eq!(gaining(&state, readdressed), ["a"]);
    }

    #[test]
    fn groups_wait_for_their_level_and_reach_images_mirrors_and_the_cold_backup() {
        State::default().put_router_group(group("a", &["shop"])).expect_err("level 0");
        let without_tenants = State { rights: Default::default(), ..state() };
        let (mut state, mut mirror) = (without_tenants.clone(), without_tenants);
        let (_, change) = state.put_router_group(group("a", &["shop"])).expect("allowed");
        mirror.absorb(0, change);
        assert_eq!(mirror, state);
        assert_eq!(State::decode(&state.encode()).expect("whole"), state);
        let rows = changes(&State::default(), &state).into_iter().filter_map(|(key, row)| Some((key, row?)));
        let backup = Backup::decode(&Head::of(&state), &rows.collect()).expect("whole");
        assert_eq!(backup.image.router_groups.as_ref(), Some(&*state.router_groups));
    }
}
