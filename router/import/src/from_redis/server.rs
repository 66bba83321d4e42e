//! Reads the keys of a running Redis with SCAN, DUMP and PTTL, which managed services allow even if they forbid SYNC.
//!
//! Each key is copied at one moment, but different keys are copied at different moments.

use super::connection::{Connection, Endpoint};
use super::{Batch, Remainder, value_bytes_max};
use crate::expired::now_ms;
use crate::failure::{Failure, Outcome};
use bytes::Bytes;
use redis::Value;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use tokio::sync::mpsc::Sender;
use undb_rdb::decode_payload;
use undb_redis::ImportedKey;
use undb_sdk::Table;

const SCAN_KEYS: usize = 1000;
/// The number of keys in a pipeline adapts, so that its replies have about this size.
const PIPELINE_BYTES: usize = 8 << 20;
const PIPELINE_KEYS_MAX: usize = 250;

/// Returns true if an input is the URL of a server rather than a file.
pub fn is_url(input: &Path) -> bool {
    let schemes = ["redis://", "rediss://", "valkey://", "valkeys://"];
    schemes.iter().any(|scheme| input.as_os_str().as_bytes().starts_with(scheme.as_bytes()))
}

/// Sends every key of the database.
pub async fn read(endpoint: &Endpoint, table: &Table, batches: Sender<Batch>) -> Outcome<Remainder> {
    let mut connection = endpoint.connect().await?;
    let mut remainder = survey(&connection, endpoint.database.unwrap_or(0));
    let (mut batch, mut cursor, mut pipeline_keys) = (Batch::default(), "0".to_owned(), 4);
    loop {
        let mut scan = redis::pipe();
        scan.cmd("SCAN").arg(&cursor).arg("COUNT").arg(SCAN_KEYS);
        let ((next, keys),): ((String, Vec<Vec<u8>>),) = connection.query(&scan).await?;
        let mut keys = &keys[..];
        while !keys.is_empty() {
            let (part, rest) = keys.split_at(pipeline_keys.min(keys.len()));
            let (dumps, now_ms) = (dump(&mut connection, &endpoint.name, part).await?, now_ms(table));
            let bytes: usize = dumps.iter().flatten().map(|(payload, _)| payload.len()).sum();
            let fitting = PIPELINE_BYTES * part.len() / bytes.max(1);
            (keys, pipeline_keys) = (rest, fitting.clamp(1, PIPELINE_KEYS_MAX.min(2 * pipeline_keys)));
            for (key, dump) in part.iter().zip(dumps) {
                let Some((payload, ttl_ms)) = dump else {
                    remainder.expired += 1;
                    continue;
                };
                let (key, expire_at_ms) = (Bytes::copy_from_slice(key), ttl_ms.map(|ttl| now_ms + ttl));
                batch.bytes += (key.len() + payload.len()) as u64;
                // Decoding a large value takes seconds, during which the writes must go on.
                let decoding =
                    tokio::task::spawn_blocking(move || decode_payload(&payload, value_bytes_max()));
                match decoding.await.map_err(Failure::internal)? {
                    Ok(value) => batch.keys.push(ImportedKey { key, value: value.into(), expire_at_ms }),
                    Err(error) => batch.rejected.push((key, error.problem.to_string())),
                }
                if batch.is_full() {
                    batches.send(std::mem::take(&mut batch)).await.map_err(Failure::internal)?;
                }
            }
        }
        if next == "0" {
            batches.send(batch).await.map_err(Failure::internal)?;
            return Ok(remainder);
        }
        cursor = next;
    }
}

/// Returns the payload and the TTL of each key, or `None` for a key that has disappeared since SCAN.
async fn dump(
    connection: &mut Connection<'_>,
    name: &str,
    keys: &[Vec<u8>],
) -> Outcome<Vec<Option<(Vec<u8>, Option<u64>)>>> {
    let mut pipeline = redis::pipe();
    for key in keys {
        pipeline.cmd("DUMP").arg(&key[..]).cmd("PTTL").arg(&key[..]);
    }
    let mut replies = connection.query::<Vec<Value>>(&pipeline).await?.into_iter();
    let next = |_| match (replies.next(), replies.next()) {
        (Some(Value::Nil), _) | (_, Some(Value::Int(-2))) => Ok(None),
        (Some(Value::BulkString(payload)), Some(Value::Int(ttl_ms))) => {
            Ok(Some((payload, ttl_ms.try_into().ok())))
        }
        _ => Err(Failure::invalid(format!("{name}: unexpected reply to DUMP or PTTL"))),
    };
    keys.iter().map(next).collect()
}

/// Finds out what SCAN does not show.
fn survey(connection: &Connection<'_>, selected: u32) -> Remainder {
    let mut remainder = Remainder::default();
    if let Err(error) = &connection.info {
        remainder.warnings.push(format!(
            "INFO failed ({error}), so the import cannot tell whether other databases or other nodes of a cluster \
             have keys; check that yourself"
        ));
    }
    if connection.reports("master_link_status:down") {
        remainder
            .warnings
            .push("this replica is disconnected from its primary, so its keys may be outdated".into());
    }
    if connection.reports("cluster_enabled:1") {
        remainder.warnings.push(
            "this is one node of a Redis Cluster; import from every primary, or from one replica of each"
                .into(),
        );
    }
    let sizes = connection.info_lines().filter_map(|line| {
        let (database, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
        Some((database.parse::<u64>().ok()?, rest.split(',').next()?.parse::<u64>().ok()?))
    });
    let selected = u64::from(selected);
    remainder.other_databases.extend(sizes.filter(|(database, keys)| *database != selected && *keys > 0));
    remainder
}
