//! The table that a backup goes into: what it is to be, and making it.
//!
//! A new table gets more shards if it would exceed 512 MiB per shard: up to 64 shards of 256 MiB, or one for every 2 GiB or
//! half a million records if that is more. A `range` table with text hash keys is divided into shards of equal size.

use super::Restore;
use crate::chunk::bytes_of;
use crate::format::{Part, Size, TableDone};
use crate::table_state::TableState;
use crate::{Error, Place, Result, boundaries, read};
use serde_json::Value;
use std::collections::BTreeSet;
use undb_sdk::{Client, ErrorCode, Partitioning, Table};
use undb_spec::{
    Metadata, PartitioningSpec, PartitioningType, QuotaSpec, ReplicationSpec, Table as TableObject,
    matches_table,
};
use undb_types::{KeyRange, RESTORE_INSPECTION, decode_key};

/// By default, cluster control splits a shard at this size on small disks.
const SHARD_BYTES_MAX: u64 = 512 << 20;
/// Half of the size and of the records at which it splits a shard on large disks.
const LARGE_SHARD_BYTES: u64 = 2 << 30;
const SHARD_RECORDS: u64 = 1 << 19;
/// A restore does not know the disks. It makes this many small shards before it makes larger ones, so that each shard is
/// a small part of the table and finds a store.
const SMALL_SHARDS_MAX: u64 = 64;
/// That a table can be made with.
const SHARDS_MAX: u32 = 1024;
const SPLIT_KEY_CHARS_MAX: usize = 256;

/// The Table of a backup, without what tied it to where it was.
pub(super) fn adapted(stored: TableObject, done: &TableDone, wanted: &Restore) -> TableObject {
    let Metadata { name, labels, .. } = stored.metadata;
    let mut object = TableObject::new(TableObject::KIND, wanted.name.as_ref().unwrap_or(&name), stored.spec);
    object.metadata.labels = labels;
    // The Table resource that managed the original does not manage a copy.
    if object.name() != name {
        object.metadata.labels.remove(undb_spec::TEAM_NAMESPACE);
    }
    object.metadata.labels.extend(wanted.labels.iter().cloned());
    // A table without them would be another one, and nobody be told.
    object.newer = stored.newer;
    object.spec.control_plane_ref = None;
    // The spec of a table can omit its naming.
    if !done.hash_tags && !wanted.ignores_hash_tags {
        object.spec.literal_keys = Some(true);
    } else if done.hash_tags && object.spec.literal_keys == Some(true) {
        // An older control plane has saved the field without applying it.
        object.spec.literal_keys = None;
    }
    if object.spec.partitioning.kind == PartitioningType::Hash {
        object.spec.partitioning.shards = Some(object.spec.partitioning.shard_count());
    }
    if done.splits_blocked {
        object.spec.split_policy = Some(undb_spec::SplitPolicy::Never);
    }
    if let Some(store_cluster) = &wanted.store_cluster {
        object.spec.store_cluster = store_cluster.clone();
    }
    if let Some(factor) = wanted.replication {
        object.spec.replication = ReplicationSpec { factor, min_available: None };
    }
    object
}

/// Leaves the spec as it is where that will do: its owner's YAML then still applies.
pub(super) async fn partition(
    place: &Place,
    done: &TableDone,
    parts: &[Part],
    shards: Option<u32>,
    spec: &mut PartitioningSpec,
) -> Result<()> {
    let size = parts.iter().map(|part| part.size).sum::<Size>();
    let bytes = size.bytes;
    let is_too_large = bytes / u64::from(spec.shard_count().max(1)) > SHARD_BYTES_MAX;
    let shards = match shards {
        Some(shards) => shards,
        None if done.splits_blocked => {
            boundaries::keep(spec, &done.split_keys, is_too_large);
            return Ok(());
        }
        None if !is_too_large || shards_for(size) <= spec.shard_count() => return Ok(()),
        None => shards_for(size),
    };
    if !(1..=SHARDS_MAX).contains(&shards) {
        return Err(Error::Invalid(format!(
            "cannot create {shards} shards; give a number from 1 to {SHARDS_MAX}"
        )));
    }
    match spec.kind {
        PartitioningType::Hash => spec.shards = Some(shards),
        PartitioningType::Range => spec.split_keys = split_keys(place, parts, bytes, shards).await?,
    }
    Ok(())
}

/// Returns the number of shards for a table that has outgrown its spec.
fn shards_for(size: Size) -> u32 {
    let small = size.bytes.div_ceil(SHARD_BYTES_MAX / 2).min(SMALL_SHARDS_MAX);
    let large = size.bytes.div_ceil(LARGE_SHARD_BYTES).max(size.records.div_ceil(SHARD_RECORDS));
    small.max(large).min(SHARDS_MAX.into()) as u32
}

/// Hash keys that cut the records into equal bytes. Fewer where they are not text, or one has more than its share.
async fn split_keys(place: &Place, parts: &[Part], bytes: u64, shards: u32) -> Result<Vec<String>> {
    let mut marks = (1..u64::from(shards)).map(|n| bytes / u64::from(shards) * n).peekable();
    let (mut keys, mut passed) = (BTreeSet::new(), 0_u64);
    for part in parts {
        for chunk in read::chunks(place, part).await? {
            let end = passed.saturating_add(chunk.size.bytes);
            if marks.peek().is_some_and(|mark| *mark < end) {
                for record in read::records(place, chunk).await? {
                    passed = passed.saturating_add(bytes_of(&record));
                    while marks.next_if(|mark| *mark < passed).is_some() {
                        keys.extend(as_text(&record.key));
                    }
                }
            }
            passed = end;
        }
    }
    Ok(keys.into_iter().collect())
}

/// As much of the hash key as is text.
fn as_text(key: &[u8]) -> Option<String> {
    let (hash_key, _) = decode_key(Partitioning::Range, key).ok()?;
    let text: String = hash_key.utf8_chunks().next()?.valid().chars().take(SPLIT_KEY_CHARS_MAX).collect();
    (!text.is_empty()).then_some(text)
}

/// Refuses a size quota that is below the size of the backup. The stores would refuse the last shards, after hours.
pub(super) fn check_quota(table: &str, quota: Option<u64>, size: Size) -> Result<()> {
    let Some(quota) = quota.filter(|quota| (1..size.bytes).contains(quota)) else { return Ok(()) };
    Err(Error::Invalid(format!(
        "table {table} would get {} bytes, but its quota or its tenant's default quota is {quota}; delete the table if \
         it exists, create it with `undb apply` and a larger spec.quota.bytes, then restore again",
        size.bytes
    )))
}

/// Returns the size quota that a new table would get: its own, or else the smallest default of its tenants.
pub(super) async fn quota_of_new(client: &Client, object: &TableObject) -> Option<u64> {
    if let Some(bytes) = object.spec.quota.as_ref().and_then(|quota| quota.bytes) {
        return Some(bytes.bytes());
    }
    // A user may not see every tenant, so the default is checked again once the table exists.
    let tenants = client.admin().get("tenants", "", "").await.ok()?;
    let default = |json: &String| {
        let tenant: Value = serde_json::from_str(json).ok()?;
        let mut patterns = tenant["spec"]["tables"].as_array()?.iter().filter_map(Value::as_str);
        // The status has `used` only while the tenant's quotas are in force.
        let applies = !tenant["status"]["used"].is_null()
            && patterns.any(|pattern| matches_table(pattern, object.name()));
        quota_bytes(&tenant["spec"]["defaultQuota"]).filter(|_| applies)
    };
    tenants.iter().filter_map(default).min()
}

/// Returns the size quota that an existing table has from its tenants.
pub(super) fn default_quota(state: &TableState) -> Option<u64> {
    quota_bytes(&state.status["quota"]["effective"])
        .filter(|_| state.object["spec"]["quota"]["bytes"].is_null())
}

fn quota_bytes(quota: &Value) -> Option<u64> {
    Some(serde_json::from_value::<QuotaSpec>(quota.clone()).ok()?.bytes?.bytes())
}

/// Returns whether a StoreCluster is encrypted, or `None` if the client may not see it.
pub(super) async fn is_encrypted(client: &Client, store_cluster: &str) -> Option<bool> {
    let found = client.admin().get("storeclusters", store_cluster, "").await.ok()?;
    Some(serde_json::from_str::<Value>(found.first()?).ok()?["status"]["encrypted"] == true)
}

/// The refusal to restore a table that was encrypted both in its stores and in its backup.
pub(super) fn unencrypted_target(table: &str) -> Error {
    Error::Invalid(format!(
        "table {table} was on encrypted stores, but would be restored to unencrypted ones; choose an encrypted StoreCluster \
         with --store-cluster, or pass --allow-unencrypted (spec.allowUnencrypted in a Restore)"
    ))
}

/// Keys are encoded for one kind of table.
pub(super) fn check_keys(table: &Table, object: &TableObject) -> Result<()> {
    match (table.partitioning(), object.spec.partitioning.kind) {
        (Partitioning::Hash, PartitioningType::Hash) | (Partitioning::Range, PartitioningType::Range) => {
            Ok(())
        }
        _ => Err(Error::Invalid(format!(
            "table {} has a different partitioning type from the table in the backup; restore under \
             another name with --as",
            table.name()
        ))),
    }
}

/// Returns the table that has this name for cluster control, with a handle that may read under any fence.
pub(super) async fn open(client: &Client, name: &str) -> Result<Option<(Table, TableState)>> {
    let Some(state) = TableState::find(client, name).await? else { return Ok(None) };
    match client.table(name).await {
        Ok(table) if table.id() == state.table_id => {
            Ok(Some((table.with_stored_keys().with_restore_fence(RESTORE_INSPECTION), state)))
        }
        Err(error) if error.code() != ErrorCode::TableNotFound => Err(error.into()),
        _ => Err(Error::unavailable(format!("table {name} has no route yet"))),
    }
}

/// Returns true if a new restore of `backup` may use a table. The table must be absent or empty, unless an unfinished restore of
/// the same backup has fenced it.
pub async fn check_target(client: &Client, name: &str, backup: &str) -> Result<bool> {
    let Some((table, state)) = open(client, name).await? else { return Ok(true) };
    let is_resumable = state.fence() != 0 && state.restoring() == Some(backup);
    Ok(is_resumable || table.scan_encoded(KeyRange::all()).next().await?.is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_default_quota_below_the_size_of_the_backup_is_refused() {
        let check = |spec: &str, bytes| {
            let status = r#"{"tableId": 1, "quota": {"effective": {"bytes": "1Ki"}}}"#;
            let json = format!(r#"{{"metadata": {{"name": "t"}}, "spec": {spec}, "status": {status}}}"#);
            check_quota(
                "t",
                default_quota(&TableState::parse(&json).expect("a table")),
                Size { bytes, ..Size::default() },
            )
        };
        assert!(check("{}", 1024).is_ok() && check(r#"{"quota": {"bytes": "1Ki"}}"#, 1025).is_ok());
        let refusal = check("{}", 1025).expect_err("too large").to_string();
        assert!(refusal.contains("default quota is 1024"), "{refusal}");
    }

    #[test]
    fn a_large_table_gets_large_shards_unless_its_records_are_small() {
        let shards = |gib: u64, record_bytes: u64| {
            shards_for(Size { bytes: gib << 30, records: (gib << 30) / record_bytes, ..Size::default() })
        };
        assert_eq!([2, 16, 100, 512, 4096].map(|gib| shards(gib, 16 << 10)), [8, 64, 64, 256, 1024]);
        assert_eq!(shards(16, 128), 256);
    }
}
