//! Reads the keys of a running Redis with SCAN, DUMP and PTTL, which managed services allow even if they forbid SYNC.
//!
//! Each key is copied at one moment, but different keys are copied at different moments. So the copy is consistent only if the
//! server gets no writes, which its count of changes shows.

use super::connection::{Connection, Endpoint};
use super::slots::SlotCoverage;
use super::{Batch, Remainder, value_bytes_max};
use crate::expired::now_ms;
use crate::failure::{Failure, FailureKind, Outcome};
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

/// Refuses a server that may lack keys or cannot tell, and returns its slots if it is a node of a cluster.
pub async fn check_complete(name: &str, connection: &mut Connection<'_>) -> Outcome<SlotCoverage> {
    let refusal = |kind, problem: &str, remedy: &str| {
        Failure::new(kind, format!("{name}: {problem}; {remedy}, or add --allow-incomplete"))
    };
    if let Err(error) = &connection.info {
        let problem = format!(
            "INFO failed ({error}), so the import cannot tell whether other databases or nodes have keys"
        );
        return Err(refusal(FailureKind::Denied, &problem, "allow INFO for this user"));
    }
    if connection.reports("master_link_status:down") {
        let problem = "this replica is disconnected from its primary, so it may lack the latest writes";
        return Err(refusal(FailureKind::Unavailable, problem, "import from the primary"));
    }
    if !connection.reports("cluster_enabled:1") {
        return Ok(SlotCoverage::default());
    }
    let nodes = connection.cluster_nodes().await.map_err(|error| {
        let problem =
            format!("CLUSTER NODES failed ({error}), so the import cannot tell which slots this node has");
        refusal(FailureKind::Denied, &problem, "allow CLUSTER NODES for this user")
    })?;
    SlotCoverage::of_node(&nodes)
        .map_err(|problem| refusal(FailureKind::Unavailable, problem, "try again later"))
}

/// Sends every key of the database. `changes` is the server's count of changes at the start of the import.
pub async fn read(
    endpoint: &Endpoint,
    changes: Option<u64>,
    table: &Table,
    batches: Sender<Batch>,
) -> Outcome<Remainder> {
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
            connection.refresh_info().await?;
            // A save resets the count.
            remainder.was_written = connection.changes().is_some_and(|now| now != 0 && Some(now) != changes);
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
    let sizes = connection.info_lines().filter_map(|line| {
        let (database, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
        Some((database.parse::<u64>().ok()?, rest.split(',').next()?.parse::<u64>().ok()?))
    });
    let selected = u64::from(selected);
    remainder.other_databases.extend(sizes.filter(|(database, keys)| *database != selected && *keys > 0));
    remainder
}
