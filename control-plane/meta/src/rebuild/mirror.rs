//! What the mirror of a control process is good for. It and the cold backup are the same metadata at two moments.
//!
//! | the mirror is | it gives |
//! |---|---|
//! | no later than the backup | shards as hints, like a router's file, and the floor of the control lease |
//! | later, and the last word | also all that people have declared |
//! | later, but more may have come after it | the same, but no right that the backup lacks; a table that the backup lacks only if a store may have it |
//!
//! Every change by a person goes through the holder of the control lease, which answers when its own mirror has it. So that
//! one is the last word, unless a store has seen a later holder.

use super::{Sources, finding, stores};
use crate::State;
use crate::cold::Backup;
use crate::state::shard_of;
use std::collections::{BTreeMap, BTreeSet};
use undb_proto::v1::{self, StoreState, TableState};

/// Of the objects that the report names.
const NAMED_MAX: usize = 20;

/// What a control process last saw of metadata.
#[derive(Clone, Debug)]
pub struct ControlMirror {
    pub head: v1::MirrorHead,
    pub state: State,
}

/// What came of it, for a person.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MirrorUse {
    pub lines: Vec<String>,
    /// `KIND NAME` of what is not as the cold backup alone would have it.
    pub changed: BTreeSet<String>,
}

/// The sources with the mirror worked into backup and routes. One of another history is left out.
pub(super) fn work_in(mut sources: Sources, findings: &mut Vec<v1::Finding>) -> (Sources, MirrorUse) {
    let Some(mirror) = sources.control.take() else { return (sources, MirrorUse::default()) };
    let whose = format!("mirror of the control process at {}", mirror.head.address);
    if !is_ours(&mirror.state, &sources) {
        findings.push(finding(
            "Ignored",
            format!("the {whose} belongs to another cluster, or predates its cold backup"),
        ));
        return (sources, MirrorUse::default());
    }
    let (revision, age_s) =
        (mirror.state.revision(), sources.now_ms.saturating_sub(mirror.head.as_of_ms) / 1000);
    let mut used = MirrorUse::default();
    used.lines.push(format!("The {whose} is as of revision {revision}, about {age_s} s ago."));
    let moment =
        |image: &v1::MetaImage| (image.cluster.as_ref().map_or(0, |c| c.incarnation), image.revision);
    let mut later = Backup::of(&mirror.state);
    if sources.backup.as_ref().is_some_and(|kept| moment(&kept.image) >= moment(&later.image)) {
        used.lines.push("It is no later than the cold backup, and is used only to identify shards.".into());
    } else {
        let is_last_word = is_last_word(&mirror, &sources);
        let kept = sources.backup.take().unwrap_or_default();
        later.left_over = kept.left_over;
        if !is_last_word {
            let left_out = take_no_more_than(&kept.image, &mut later);
            used.lines.push(format!(
                "Metadata may have changed since then. Permissions that differ from the cold backup are \
                 left out: {}.",
                named(&left_out)
            ));
        }
        used.changed = differing(&kept.image, &later.image);
        used.lines.push(format!("Taken from the mirror, not from a cold backup: {}.", named(&used.changed)));
        sources.backup = Some(later);
    }
    sources.mirrors.push(as_routes(&mirror.state));
    sources.control = Some(mirror);
    (sources, used)
}

/// A cluster of the same id that began empty has given the same ids to other stores and tables.
fn is_ours(state: &State, sources: &Sources) -> bool {
    let kept = sources.backup.as_ref().and_then(|backup| backup.image.cluster.as_ref());
    let stocks = Vec::from_iter(sources.stocks.iter().filter(|stock| stock.cluster_id == sources.cluster_id));
    state.cluster().cluster_id == sources.cluster_id
        && kept.is_none_or(|kept| {
            kept.cluster_id == sources.cluster_id && kept.history == state.cluster().history
        })
        && stores::refuse_other_history(&stocks, &Vec::from_iter(state.stores().cloned())).is_ok()
}

fn is_last_word(mirror: &ControlMirror, sources: &Sources) -> bool {
    let stocks = sources.stocks.iter().filter(|stock| stock.cluster_id == sources.cluster_id);
    let seen = stocks.map(|stock| (stock.seen_incarnation, stock.seen_control_lease)).max();
    let own = (mirror.state.cluster().incarnation, mirror.state.control_lease().epoch);
    mirror.head.is_holder && seen.is_some_and(|seen| seen <= own)
}

/// What only `later` has may have been withdrawn or dropped since. Says which rights are left out.
fn take_no_more_than(kept: &v1::MetaImage, later: &mut Backup) -> BTreeSet<String> {
    let whole = later.image.clone();
    let known: BTreeSet<u64> = kept.tables.iter().map(|table| table.table_id).collect();
    let is_sure = |t: &v1::TableRecord| known.contains(&t.table_id) || t.state() == TableState::TableDeleted;
    let (sure, unsure): (Vec<_>, Vec<_>) = whole.tables.iter().cloned().partition(is_sure);
    later.image.tables = sure;
    later.left_over.tables.extend(unsure);
    // A backup that could not be read may be later still, and must not be written over.
    later.image.cluster.get_or_insert_default().history = kept.cluster.as_ref().map_or(0, |c| c.history);

    let (kept, rights) =
        (kept.rights.clone().unwrap_or_default(), later.image.rights.get_or_insert_default());
    let tenants: BTreeMap<_, _> = kept.tenants.iter().map(|tenant| (&tenant.name, tenant)).collect();
    let policies: BTreeMap<_, _> = kept.policies.iter().map(|policy| (&policy.name, policy)).collect();
    let users: BTreeMap<_, _> = kept.users.iter().map(|user| (&user.name, user)).collect();
    // Only a tenant's patterns grant rights. Leaving it out for a changed limit would leave its tables without any limit.
    rights
        .tenants
        .retain_mut(|tenant| tenants.get(&tenant.name).is_some_and(|old| keep_common_patterns(tenant, old)));
    rights.policies.retain(|policy| policies.get(&policy.name).is_some_and(|old| *old == policy));
    rights.users.retain_mut(|user| {
        let Some(old) = users.get(&user.name).filter(|old| old.tenant == user.tenant) else { return false };
        user.tokens.retain(|token| old.tokens.contains(token));
        true
    });
    differing_rights(&whole, &later.image)
}

/// Removes the patterns that `old` lacks. Returns false if the records have none in common.
fn keep_common_patterns(tenant: &mut v1::TenantRecord, old: &v1::TenantRecord) -> bool {
    if tenant.tables == old.tables {
        return true;
    }
    let Ok(mut object) = serde_json::from_str::<serde_json::Value>(&tenant.spec_json) else { return false };
    let Some(patterns) = object.pointer_mut("/spec/tables") else { return false };
    tenant.tables.retain(|pattern| old.tables.contains(pattern));
    *patterns = tenant.tables.clone().into();
    tenant.spec_json = object.to_string();
    !tenant.tables.is_empty()
}

fn differing(a: &v1::MetaImage, b: &v1::MetaImage) -> BTreeSet<String> {
    let groups = |image: &v1::MetaImage| image.router_groups.clone().unwrap_or_default().groups;
    let mut all = differing_rights(a, b);
    // Not by whole records: those also change without a person.
    let declared = |image: &v1::MetaImage| {
        let each =
            image.tables.iter().map(|t| (t.name.clone(), t.table_id, t.deleted_at_ms, t.spec_json.clone()));
        each.collect::<Vec<_>>()
    };
    all.extend(unequal("table", &declared(a), &declared(b), |table| &table.0));
    all.extend(unequal("StoreCluster", &a.store_clusters, &b.store_clusters, |class| &class.name));
    all.extend(unequal("router group", &groups(a), &groups(b), |group| &group.name));
    all
}

fn differing_rights(a: &v1::MetaImage, b: &v1::MetaImage) -> BTreeSet<String> {
    let none = v1::Rights::default();
    let (a, b) = (a.rights.as_ref().unwrap_or(&none), b.rights.as_ref().unwrap_or(&none));
    let mut all = unequal("tenant", &a.tenants, &b.tenants, |tenant| &tenant.name);
    all.extend(unequal("user", &a.users, &b.users, |user| &user.name));
    all.extend(unequal("policy", &a.policies, &b.policies, |policy| &policy.name));
    all
}

/// Of the records that only one side has like that. Deleted tables may share a name.
fn unequal<R: PartialEq>(kind: &str, a: &[R], b: &[R], name: fn(&R) -> &String) -> BTreeSet<String> {
    let mut sides: BTreeMap<&String, [Vec<&R>; 2]> = BTreeMap::new();
    for (side, records) in [a, b].into_iter().enumerate() {
        records.iter().for_each(|record| sides.entry(name(record)).or_default()[side].push(record));
    }
    sides.retain(|_, [a, b]| a.len() != b.len() || a.iter().any(|record| !b.contains(record)));
    sides.into_keys().map(|name| format!("{kind} {name}")).collect()
}

fn named(objects: &BTreeSet<String>) -> String {
    let first = Vec::from_iter(objects.iter().take(NAMED_MAX).map(String::as_str)).join(", ");
    match objects.len() {
        0 => "none".into(),
        1..=NAMED_MAX => first,
        all => format!("{first}, and {} more", all - NAMED_MAX),
    }
}

/// Without shards that may never have been made, and those that are being destroyed.
fn as_routes(state: &State) -> v1::LastGoodRoutes {
    let route = |table: &v1::TableRecord| {
        let made = state.shards_of_table(table.table_id).filter(|record| !record.bootstrapping);
        let shards = Vec::from_iter(made.map(shard_of));
        let ids: BTreeSet<u64> =
            shards.iter().flat_map(|shard| &shard.replicas).map(|r| r.store_id).collect();
        let stores = ids.into_iter().filter_map(|id| state.store(id));
        let stores = stores.filter(|store| store.state() != StoreState::StoreRemoved).map(|store| {
            v1::RouteStore { store_id: store.store_id, address: store.address.clone(), ..Default::default() }
        });
        let routed = |shard: &v1::Shard| v1::RouteShard { shard: Some(shard.clone()), ..Default::default() };
        v1::TableRoute {
            table_id: table.table_id,
            name: table.name.clone(),
            partitioning: table.partitioning,
            hash_tags: table.hash_tags,
            splits_blocked: crate::splits::are_blocked(table),
            shards: shards.into_iter().map(routed).collect(),
            stores: stores.collect(),
            ..Default::default()
        }
    };
    v1::LastGoodRoutes {
        cluster_id: state.cluster().cluster_id.clone(),
        incarnation: state.cluster().incarnation,
        routes: state.tables().filter(|table| !table.purging).map(route).collect(),
        ..Default::default()
    }
}
