//! The hashes of earlier releases are converted to trees, so they are compared by their fields and not by their records.

use super::{Endpoints, fixtures, read, records, unpack};
use crate::harness::{Dev, connect, must, until};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use serde_json::Value;
use std::collections::BTreeMap;
use undb_redis::collection::Header;
use undb_redis::export::{ReadError, ValueReader};
use undb_sdk::{Key, Table};
use undb_types::redis_kind::{BOOKKEEPING, FIELD, HASH, PAGE};

fn bytes(record: &Value, name: &str) -> Bytes {
    let decoded = record[format!("{name}_base64")].as_str().map(|text| must(BASE64_STANDARD.decode(text)));
    decoded.unwrap_or_else(|| record[name].as_str().unwrap_or_default().into()).into()
}

pub fn key_of(record: &Value) -> Key {
    Key::new(bytes(record, "key"), bytes(record, "sort_key"))
}

fn old_hashes(records: &[Value]) -> Vec<(&Value, Header)> {
    let hashes = records.iter().filter(|record| record["kind"] == HASH);
    hashes.filter_map(|record| Some((record, Header::decode(&bytes(record, "value"))?))).collect()
}

/// Removes the records that a conversion of the hashes among `stored` changes.
pub fn without_old_hashes(stored: &[Value], mut records: Vec<Value>) -> Vec<Value> {
    let tops: Vec<Key> = old_hashes(stored).into_iter().map(|(top, _)| key_of(top)).collect();
    let names: Vec<Bytes> = tops.iter().map(|top| undb_redis::client_key(top.clone()).hash).collect();
    records.retain(|record| match record["kind"].as_u64().unwrap_or(0) as u32 {
        HASH | PAGE => !names.contains(&undb_redis::client_key(key_of(record)).hash),
        BOOKKEEPING => !names.iter().any(|name| bytes(record, "value").get(8..) == Some(name)),
        kind => kind != FIELD || undb_redis::RedisPart::of(&key_of(record), FIELD).is_none(),
    });
    records
}

/// Returns the expiry and the fields of a hash in either form.
async fn read_hash(table: &Table, key: &Key) -> Result<(u64, BTreeMap<Bytes, Bytes>), ReadError> {
    let top = table.get(key).await?.expect("the hash exists");
    let (mut reader, mut fields) = (ValueReader::new(table, key.clone(), top, &[])?, BTreeMap::new());
    while let Some(batch) = reader.next_batch().await? {
        for piece in batch.pieces {
            let undb_rdb::Value::Hash(some) = piece else { panic!("{piece:?} is no hash") };
            fields.extend(some);
        }
    }
    Ok((reader.finish().await?.0.expire_at_ms, fields))
}

/// Checks that each hash among the `stored` records has its fields and its expiry.
#[tokio::main]
pub async fn assert_same_hashes(cluster: &Endpoints, table: &str, stored: &[Value]) {
    for (top, header) in old_hashes(stored) {
        let (key, table) = (key_of(top), must(connect(&cluster.api).await.table(table).await).reading_raw());
        let prefix = [&key.sort[..], &header.prefix()].concat();
        let field = |record: &Value| {
            let Key { hash, sort } = key_of(record);
            (hash == key.hash && sort.starts_with(&prefix))
                .then(|| (sort.slice(prefix.len()..), bytes(record, "value")))
        };
        let mut found = read_hash(&table, &key).await;
        // A large hash changes twice: it is marked, and then replaced.
        for _ in 0..2 {
            if matches!(found, Err(ReadError::Changed)) {
                found = read_hash(&table, &key).await;
            }
        }
        assert_eq!(
            must(found),
            (top["expire_at_ms"].as_u64().unwrap_or(0), stored.iter().filter_map(field).collect()),
            "{key:?}"
        );
    }
}

fn assert_converted_through_kills(release: &str, archive: &std::path::Path, kills: usize) {
    let fixture = unpack(archive);
    let (data, stored) =
        (fixture.path().join("data"), records(&read(fixture.path().join("records/default.jsonl")), None));
    let scan = |dev: &Dev| records(&dev.run(&["kv", "scan", "--json", "--allow-inconsistent"]).text(), None);
    let (mut dev, mut left) = (Dev::start(&data), old_hashes(&stored).len());
    assert!(left > 0, "{release} has no hash");
    for _ in 0..kills {
        let before = left;
        until("the conversion of a hash", || {
            let found = scan(&dev);
            left = if found.is_empty() { left } else { old_hashes(&found).len() };
            left < before || left == 0
        });
        dev = dev.kill_and_restart(&data);
    }
    until("the end of the conversions", || {
        // The status says nothing about conversions until the cluster has level 6.
        let (found, status) = (scan(&dev), dev.run(&["status"]));
        !found.is_empty()
            && old_hashes(&found).is_empty()
            && status.code == 0
            && !status.text().contains("yet to be converted")
    });
    assert!(scan(&dev).iter().all(|record| record["kind"] != FIELD), "{release}");
    super::assert_same_records(&Endpoints::of(&dev), release, fixture.path(), None);
}

#[test]
fn the_hashes_of_the_latest_release_are_converted() {
    let (release, archive) =
        fixtures().into_iter().find(|(release, _)| release == "51b3e8f5").expect("a fixture");
    assert_converted_through_kills(&release, &archive, 0);
}

#[test]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
fn the_hashes_of_each_release_are_converted_although_the_cluster_is_killed() {
    for (release, archive) in fixtures().into_iter().filter(|(release, _)| release != "level-6") {
        assert_converted_through_kills(&release, &archive, 2);
    }
}
