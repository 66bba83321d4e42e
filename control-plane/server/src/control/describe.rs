//! Objects as people see them: {apiVersion, kind, metadata, spec, status}; a status says whether it
//! is fine, and if not why.

use super::deleted::DeletedTables;
use super::kind::Kind;
use super::usage::system::is_system;
use super::{migrations, restoring};
use serde_json::{Value, json};
use undb_meta::destruction::is_superseded;
use undb_meta::migration::class_of;
use undb_meta::plan::{Lost, View, move_step};
use undb_proto::v1::{self, ErrorCode, Role, StoreState, TableState};
use undb_proto::wire_error;
use undb_spec::API_VERSION;
use undb_types::counted;

/// The objects of a kind, or the one of a name; `table` narrows shards down.
pub(super) fn objects(
    view: &View<'_>,
    links: &parking_lot::Mutex<super::links::LinkReports>,
    kind: Kind,
    name: &str,
    table: &str,
) -> Result<Vec<Value>, v1::Error> {
    match kind {
        Kind::Tables => tables(view, name),
        Kind::DeletedTables => Ok(DeletedTables::find(view, name).objects(view.now.wall_ms)),
        Kind::Stores => stores(view, name),
        Kind::Shards => shards(view, name, table),
        Kind::StoreClusters => store_clusters(view, name),
        Kind::RouterGroups => {
            let found = super::groups::objects(view.state.router_groups(), name, view.now.wall_ms);
            named(found, ErrorCode::NotFound, "routergroup", name)
        }
        Kind::Tenants => {
            let (mut tenants, deleted) =
                (super::rights::tenants(view.state, name)?, DeletedTables::find(view, ""));
            tenants.iter_mut().for_each(|tenant| deleted.add_to_tenant(tenant));
            Ok(tenants)
        }
        Kind::AccessPolicies => super::rights::policies(view.state, name),
        Kind::Users => super::rights::users(view.state, name),
        Kind::Leases => leases(view, name),
        Kind::Plans => named(super::plans::objects(view, name)?, ErrorCode::NotFound, "plan", name),
        Kind::Links => {
            named(super::links::objects(view, &links.lock(), name), ErrorCode::NotFound, "link", name)
        }
        Kind::Migrations => {
            named(migrations::objects(view, name, table), ErrorCode::NotFound, "migration", name)
        }
    }
}

pub(super) fn object(kind: &str, name: impl Into<String>, spec: Value, status: Value) -> Value {
    json!({
        "apiVersion": API_VERSION, "kind": kind, "metadata": {"name": name.into()}, "spec": spec, "status": status,
    })
}

/// An object whose spec is what was applied.
fn applied(spec_json: &str, status: Value) -> Value {
    let mut object: Value = serde_json::from_str(spec_json).unwrap_or_else(|_| json!({}));
    object["status"] = status;
    object
}

fn named<T>(found: Vec<T>, code: ErrorCode, kind: &str, name: &str) -> Result<Vec<T>, v1::Error> {
    if found.is_empty() && !name.is_empty() {
        return Err(wire_error(code, format!("there is no {kind} {name}")));
    }
    Ok(found)
}

/// The one of a name, without a look at the others: the operator asks for each by itself. No name: all.
fn live_tables<'a>(view: &View<'a>, name: &str) -> Vec<&'a v1::TableRecord> {
    match name {
        "" => view.state.tables().filter(|t| t.state() != TableState::TableDeleted).collect(),
        name => Vec::from_iter(view.state.live_table(name)),
    }
}

fn tables(view: &View<'_>, name: &str) -> Result<Vec<Value>, v1::Error> {
    let listed = live_tables(view, name).into_iter().filter(|t| !name.is_empty() || !is_system(t));
    let found: Vec<Value> = listed.map(|t| table(view, t)).collect();
    if found.is_empty()
        && let Some(deleted) = view.state.deleted_table(name)
    {
        let left_h = deleted.purge_after_ms.saturating_sub(view.now.wall_ms).div_ceil(3_600_000);
        let message = match left_h {
            0 => format!("table {name} was deleted and its data is being removed"),
            _ => format!(
                "table {name} was deleted; `undb undelete table {name}` can restore it within {left_h} hours"
            ),
        };
        return Err(wire_error(ErrorCode::TableNotFound, message));
    }
    named(found, ErrorCode::TableNotFound, "table", name)
}

/// How well a table's shards are.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Health {
    pub shards: u64,
    pub available: u64,
    pub under_replicated: u64,
    pub live_keys: u64,
    pub live_bytes: u64,
}

pub(super) fn health(view: &View<'_>, table: &v1::TableRecord) -> Health {
    let mut health = Health::default();
    for record in view.table_shards(table.table_id) {
        health.shards += 1;
        let id = record.shard.as_ref().map_or(0, |s| s.shard_id);
        health.available += u64::from(!record.bootstrapping && view.serving_leader(id).is_some());
        if let Some(leader) = view.leader(id) {
            health.live_keys += leader.report.live_keys;
            health.live_bytes += leader.report.live_bytes;
        }
        health.under_replicated +=
            u64::from((view.live_voters(record) as u64) < u64::from(table.replication));
    }
    health
}

fn table(view: &View<'_>, record: &v1::TableRecord) -> Value {
    let health = health(view, record);
    let unled = health.shards - health.available;
    let backup = restoring::backup_of(record);
    let ready = record.state() == TableState::TableReady && unled == 0 && backup.is_none();
    let reason = match () {
        () if !record.condition.is_empty() => record.condition.clone(),
        () if record.state() == TableState::TableCreating => "Creating: replicas are being created".into(),
        () if unled > 0 => {
            format!("ShardsUnavailable: {unled} of {} have no leader with a majority", health.shards)
        }
        () if backup.is_some() => {
            format!("Restoring: {}", restoring::words(backup.as_deref().unwrap_or_default()))
        }
        () if health.under_replicated > 0 => {
            format!("UnderReplicated: {} of {} shards lack a replica", health.under_replicated, health.shards)
        }
        () => String::new(),
    };
    let mut status = json!({
        "ready": ready, "reason": reason, "state": state_word(record.state()), "tableId": record.table_id,
        "shards": health.shards, "shardsAvailable": health.available,
        "shardsUnderReplicated": health.under_replicated, "liveKeys": health.live_keys,
        "liveBytes": health.live_bytes, "replication": record.replication,
        "storeCluster": record.store_cluster, "createdAtMs": record.created_at_ms,
    });
    let shards = view.table_shards(record.table_id).iter().filter_map(|s| s.shard.as_ref());
    let behind =
        shards.filter(|s| record.options_revision > 0 && view.lacks_options(record, s.shard_id)).count();
    if let Some(backup) = backup {
        status["restoring"] = backup.into();
    }
    if let fence @ 1.. = undb_meta::restore_fence(record) {
        status["restoreFence"] = fence.to_string().into();
    }
    if !undb_meta::conversion::uses_hash_tags(record) {
        status["literalKeys"] = true.into();
    }
    if undb_meta::conversion::key_conversion(record).is_some() {
        status["convertingKeys"] = true.into();
    }
    if super::encryption::is_encrypted(view, &record.store_cluster) {
        status["encrypted"] = true.into();
    }
    if behind > 0 {
        status["shardsWithOldOptions"] = behind.into();
    }
    // By it the operator tells a move that is new from an old place that has come back with restored metadata.
    if let Some(last) = record.migrations.last() {
        status["placedAtRevision"] = last.attempt.into();
    }
    if let Some(migration) = migrations::of_table(view, record) {
        status["migration"] = migration;
    }
    super::usage::describe(view, record, &mut status);
    applied(&record.spec_json, status)
}

fn state_word(state: TableState) -> &'static str {
    match state {
        TableState::TableCreating => "Creating",
        TableState::TableReady => "Ready",
        TableState::TableDeleted => "Deleted",
        TableState::Unspecified => "Unknown",
    }
}

/// A store's condition in a word, and why it is not fine.
pub(super) fn store_condition(view: &View<'_>, store: &v1::StoreRecord) -> (&'static str, String) {
    let (condition, reason) = life(view, store);
    let mut reasons = Vec::from_iter(Some(reason).filter(|reason| !reason.is_empty()));
    reasons.extend(is_full(view, store.store_id).then(|| DISK_FULL.to_owned()));
    reasons.extend(super::health::impaired::reasons(view, store.store_id));
    (condition, reasons.join("; "))
}

/// What a table waits for, by its condition, and what a person can do about it.
pub(super) fn short_words(condition: &str) -> String {
    match condition.split_once(": ") {
        Some(("InsufficientStores", _)) => format!("{condition}; start more stores"),
        _ => condition.to_owned(),
    }
}

/// Of shards whose stores are all there and none of which leads.
pub(super) const ELECTS: &str =
    "the stores are up, and will elect a leader as soon as a majority of them can reach each other";

/// Reads and deletes go on, so that it is ready nevertheless.
const DISK_FULL: &str =
    "DiskFull: the store rejects writes because its disk is full; remove data, or add disk space or stores";

/// By its own word of now.
pub(super) fn is_full(view: &View<'_>, store_id: u64) -> bool {
    view.fresh(store_id).is_some_and(|seen| seen.stats.disk_full)
}

/// The same whatever its disk says.
fn life(view: &View<'_>, store: &v1::StoreRecord) -> (&'static str, String) {
    let silent_ms = view.waited_ms(store.store_id);
    let silent = || format!("no heartbeat for {} s", silent_ms / 1000);
    match store.state() {
        StoreState::StoreRemoved if store.superseded_by.is_empty() => ("Removed", "it was removed".into()),
        StoreState::StoreRemoved => ("Removed", "it was replaced by a store with an empty disk".into()),
        _ if is_superseded(store) => {
            let reason = "it was replaced by a store with an empty disk; it can rejoin if its disk returns \
                          before all its replicas are recreated";
            ("Superseded", reason.into())
        }
        // Silence comes before what somebody wants of the store: no drain goes on while it is away.
        _ if silent_ms >= view.settings.down_ms => ("Down", silent()),
        _ if silent_ms >= view.settings.disconnected_ms => ("Disconnected", silent()),
        StoreState::StoreDraining => ("Draining", draining(view, store.store_id)),
        _ if view.observations.store(store.store_id).is_none() => {
            ("Unknown", "no heartbeat received yet".into())
        }
        _ if view.fresh(store.store_id).is_some_and(|seen| seen.stopping) => {
            ("Stopping", "it is transferring its leaders and shutting down".into())
        }
        StoreState::StoreCordoned => ("Cordoned", "it gets no new replicas and no leaders".into()),
        _ => ("Up", String::new()),
    }
}

fn draining(view: &View<'_>, store_id: u64) -> String {
    match store_counts(view, store_id) {
        (0, _) => format!("it is empty; remove it with `undb remove store {store_id}`"),
        (replicas, leaders) => {
            format!("{} and {} are still to move", counted(replicas, "replica"), counted(leaders, "leader"))
        }
    }
}

/// Kind, phase and holder of a lease.
pub(super) fn lease_words(lease: &v1::DisruptionLease) -> String {
    let kind = lease.kind().as_str_name().trim_start_matches("DISRUPTION_KIND_");
    let phase = lease.phase().as_str_name().trim_start_matches("DISRUPTION_PHASE_");
    format!("{kind}, {phase}, held by {}", lease.holder)
}

/// (replicas by metadata or by its own word, leaders) of a store. For people: no look at its replicas.
pub(super) fn store_counts(view: &View<'_>, store_id: u64) -> (u64, u64) {
    let said = view.fresh(store_id).filter(|seen| seen.reported).map_or(0, |seen| seen.replicas.len());
    (view.state.replica_count(store_id).max(said) as u64, view.led_count(store_id))
}

fn stores(view: &View<'_>, name: &str) -> Result<Vec<Value>, v1::Error> {
    let found = view.state.stores().filter(|s| name.is_empty() || s.store_id.to_string() == name);
    let objects = found.map(|store| {
        let (condition, reason) = store_condition(view, store);
        let (replicas, leaders) = store_counts(view, store.store_id);
        let stats = view.observations.store(store.store_id).map(|s| s.stats).unwrap_or_default();
        let spec = json!({
            "uuid": store.uuid, "address": store.address, "zone": store.zone, "storeCluster": store.store_cluster,
        });
        let status = json!({
            "ready": matches!(condition, "Up" | "Cordoned"), "reason": reason, "state": condition,
            "lease": view.lease(store.store_id).map(|l| format!("{}: {}", l.lease_id, lease_words(l))),
            "silentMs": view.silent_ms(store.store_id), "replicas": replicas, "leaders": leaders,
            "liveBytes": stats.live_bytes, "diskBytes": stats.disk_bytes,
            "capacityBytes": stats.capacity_bytes, "freeBytes": stats.free_bytes,
            "memoryBytes": stats.memory_bytes, "supersededBy": store.superseded_by,
            "encrypted": super::encryption::of_store(view, store.store_id),
        });
        object("Store", store.store_id.to_string(), spec, status)
    });
    named(objects.collect(), ErrorCode::NotFound, "store", name)
}

fn shards(view: &View<'_>, name: &str, table_name: &str) -> Result<Vec<Value>, v1::Error> {
    let mut objects = Vec::new();
    if !table_name.is_empty() && view.state.live_table(table_name).is_none() {
        return Err(wire_error(ErrorCode::TableNotFound, format!("there is no table {table_name}")));
    }
    let is_named = !name.is_empty() || !table_name.is_empty();
    for table in live_tables(view, table_name).into_iter().filter(|t| is_named || !is_system(t)) {
        for record in view.table_shards(table.table_id) {
            if let Some(s) =
                record.shard.as_ref().filter(|s| name.is_empty() || s.shard_id.to_string() == name)
            {
                objects.push(shard(view, table, record, s));
            }
        }
    }
    named(objects, ErrorCode::NotFound, "shard", name)
}

/// Why a shard is not fine; empty when it is.
pub(super) fn shard_reason(
    view: &View<'_>,
    table: &v1::TableRecord,
    record: &v1::ShardRecord,
    shard: &v1::Shard,
) -> String {
    let live = view.live_voters(record);
    match () {
        () if record.bootstrapping && shard.replicas.is_empty() && table.condition.is_empty() => {
            "Creating: no replicas are placed yet".to_owned()
        }
        () if record.bootstrapping && shard.replicas.is_empty() => table.condition.clone(),
        () if record.bootstrapping => "Creating: replicas are being created".into(),
        () if view.leader(shard.shard_id).is_none() => {
            format!("NoLeader: {live} of {} replicas answer", shard.replicas.len())
        }
        () if view.serving_leader(shard.shard_id).is_none() => {
            format!(
                "NoQuorum: the leader cannot reach a majority, {live} of {} replicas answer",
                shard.replicas.len()
            )
        }
        () if live < table.replication as usize => {
            let leader = view.leader(shard.shard_id);
            let running = shard.replicas.iter().filter(|replica| view.is_fresh(replica.store_id));
            let why: String = running
                .filter_map(|replica| view.impairment_of(replica, leader))
                .map(|why| format!("; {why}"))
                .collect();
            format!("UnderReplicated: {live} of {} replicas answer{why}", table.replication)
        }
        () => String::new(),
    }
}

fn shard(view: &View<'_>, table: &v1::TableRecord, record: &v1::ShardRecord, shard: &v1::Shard) -> Value {
    let leader = view.leader(shard.shard_id);
    let reason = shard_reason(view, table, record, shard);
    let range = shard.range.clone().unwrap_or_default();
    let epoch = shard.epoch.unwrap_or_default();
    let spec = json!({
        "table": table.name, "start": readable(table, &range.start), "end": readable(table, &range.end),
    });
    let with_class = |r: &v1::Replica| {
        let (mut object, class) = (replica(view, r, leader), class_of(table, record, r.store_id));
        (object["storeCluster"], object["engine"]) = (class.store_cluster.into(), class.engine.into());
        object
    };
    let status = json!({
        "ready": view.serving_leader(shard.shard_id).is_some() && !record.bootstrapping, "reason": reason,
        "epoch": {"version": epoch.version, "conf": epoch.conf},
        "leader": leader.map(|l| json!({"replica": l.report.replica_id, "store": l.store_id})),
        "term": leader.map(|l| l.report.term), "reshaping": undb_meta::is_reshaping(record),
        "move": view.state.replica_move(shard.shard_id).map(|m| json!({
            "from": m.from_store_id, "to": m.to_store_id, "step": move_step(view, m).to_string(),
        })),
        "liveKeys": leader.map(|l| l.report.live_keys), "liveBytes": leader.map(|l| l.report.live_bytes),
        "replicas": shard.replicas.iter().map(with_class).collect::<Vec<_>>(),
    });
    object("Shard", shard.shard_id.to_string(), spec, status)
}

fn replica(view: &View<'_>, replica: &v1::Replica, leader: Option<undb_meta::plan::LeaderView<'_>>) -> Value {
    let report = view.report(replica.store_id, replica.replica_id);
    let role = if replica.role() == Role::Learner { "Learner" } else { "Voter" };
    let lag = leader.zip(report).map(|(l, r)| l.report.last_index.saturating_sub(r.last_index));
    json!({
        "replica": replica.replica_id, "store": replica.store_id, "role": role, "answers": report.is_some(),
        "lagEntries": lag, "fault": report.map(|r| r.fault.clone()).unwrap_or_default(),
        "lost": view.lost_replica(replica).map(Lost::as_str),
    })
}

/// A bound of a shard as text: the key at which it lies, or in a hash table `#` and the hash. An end without bound is empty.
pub(super) fn readable(table: &v1::TableRecord, bound: &[u8]) -> String {
    if let (v1::Partitioning::Hash, Some(hash)) = (table.partitioning(), bound.first_chunk()) {
        return format!("#{:016x}", u64::from_be_bytes(*hash));
    }
    let key = undb_types::decode_key(undb_types::Partitioning::Range, bound);
    key.as_ref().map_or(bound, |(hash_key, _)| hash_key).escape_ascii().to_string()
}

fn store_clusters(view: &View<'_>, name: &str) -> Result<Vec<Value>, v1::Error> {
    let found = view.state.store_clusters().filter(|s| name.is_empty() || s.name == name);
    let objects = found.map(|record| {
        let part: Vec<&v1::StoreRecord> = view.stores_of(&record.name).collect();
        let up = part.iter().filter(|s| matches!(store_condition(view, s).0, "Up" | "Cordoned")).count();
        let tables = view
            .state
            .tables()
            .filter(|t| t.store_cluster == record.name && t.state() != TableState::TableDeleted)
            .filter(|t| !is_system(t))
            .count();
        let wanted = serde_json::from_str::<Value>(&record.spec_json)
            .ok()
            .and_then(|v| v["spec"]["replicas"].as_u64())
            .unwrap_or(0);
        let ready = up as u64 >= wanted.max(1);
        let reason = match ready {
            true => String::new(),
            false => format!("InsufficientStores: {up} of {wanted} stores are up"),
        };
        let status = json!({
            "ready": ready, "reason": reason, "stores": part.len(), "storesUp": up, "tables": tables,
            "encrypted": super::encryption::is_encrypted(view, &record.name),
        });
        applied(&record.spec_json, status)
    });
    named(objects.collect(), ErrorCode::NotFound, "storecluster", name)
}

fn leases(view: &View<'_>, name: &str) -> Result<Vec<Value>, v1::Error> {
    let found = view.state.disruption_leases().filter(|l| name.is_empty() || l.lease_id.to_string() == name);
    let objects = found.map(|lease| {
        let live = view.now.wall_ms < lease.expires_at_ms;
        let reason = match live {
            true => String::new(),
            false => "Expired: its stores count as down until they are confirmed to be up".into(),
        };
        let kind = lease.kind().as_str_name().trim_start_matches("DISRUPTION_KIND_");
        let phase = lease.phase().as_str_name().trim_start_matches("DISRUPTION_PHASE_");
        let spec = json!({
            "kind": kind, "stores": lease.stores, "holder": lease.holder, "grantedAtMs": lease.granted_at_ms,
            "maxDurationMs": lease.max_duration_ms,
        });
        let status = json!({
            "ready": live, "reason": reason, "phase": phase, "expiresAtMs": lease.expires_at_ms,
            "phaseForMs": view.now.wall_ms.saturating_sub(lease.phase_since_ms),
            "leftMs": lease.expires_at_ms.saturating_sub(view.now.wall_ms),
        });
        object("DisruptionLease", lease.lease_id.to_string(), spec, status)
    });
    named(objects.collect(), ErrorCode::NotFound, "lease", name)
}
