//! What a client needs to keep the order of its own writes in an active-active table (docs/internals/read-your-writes.md).

use super::read::ReadExecutor;
use crate::protocol::wire::busy;
use crate::replica::read::pass;
use crate::replica::read::stale::Freshness;
use crate::replica::response::Reply;
use crate::replica::site::{check_read, is_forwardable};
use crate::replica::{Open, Replica};
use bytes::Bytes;
use std::sync::Arc;
use tokio::time::Instant;
use undb_engine::shard::ShardError;
use undb_engine::tree::{Caching, Found, TREE_KEY_BYTES_MAX, TreeReader};
use undb_proto::v1::{self, Consistency, ErrorCode};
use undb_proto::wire_error;
use undb_types::{BATCH_BYTES_MAX, BATCH_LEN_MAX, KeyRange, LinkMarks, next_stamp};

/// The most keys that one request examines.
const EXAMINED_MAX: usize = 64_000;

impl ReadExecutor {
    /// Answers which writes of another site have arrived, and reads the records that a client may bring to the primary.
    pub async fn site_writes(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        open: &Arc<Open>,
        asked: v1::SiteWritesRequest,
        deadline: Instant,
        reply: &mut Reply,
    ) -> Result<v1::SiteWritesResponse, v1::Error> {
        let range = KeyRange::from(asked.range.clone().unwrap_or_default());
        let is_valid = |key: &Bytes| key.len() <= TREE_KEY_BYTES_MAX && range.contains(key);
        if range.is_empty() || asked.keys.len() > BATCH_LEN_MAX || !asked.keys.iter().all(is_valid) {
            let message =
                format!("the request needs a key range, and at most {BATCH_LEN_MAX} keys within it");
            return Err(wire_error(ErrorCode::InvalidArgument, message));
        }
        pass(open, Freshness::Now, deadline).await?;
        check_read(open, Consistency::Linearizable, asked.sites())?;
        let tracking = open.machine.shard().tracking().unwrap_or_default();
        let marks = open
            .machine
            .shard()
            .link_marks(&range)
            .map_err(|error| self.repair.shard_failed(replica, error))?;
        let mark = u8::try_from(asked.source_site)
            .ok()
            .and_then(|site| LinkMarks::decode(&marks)?.sites.remove(&site))
            .unwrap_or_default();
        let mut response = v1::SiteWritesResponse {
            received_position: mark.positions.within(&range).map_or(0, |positions| positions.lowest()),
            received_ms: mark.watermark_ms,
            // A prepared transaction may commit with any version above its receipt.
            next_version: next_stamp(tracking.clock, self.host.now_ms())
                .min(open.machine.shard().resolved().oldest_receipt.unwrap_or(u64::MAX)),
            term: tracking.link.term,
            ..Default::default()
        };
        let Some(after) = asked.records_after else { return Ok(response) };
        // The client may be asking for its writes in a transaction that this shard has not finished yet.
        open.locks.await_none_below(tracking.clock.saturating_add(1), deadline).await?;
        let _permit = self.intake.scan_permits(&reply.outlet.scans, deadline).await?;
        let machine = open.machine.clone();
        let read = move || {
            machine.shard().read_many(
                0,
                |own| own.covers(&range),
                |reader, _| read_records(reader, &range, &asked.keys, after, &mut response),
            )?;
            Ok(response)
        };
        let response = self.repair.read_on_thread(replica, open, read).await?;
        let bytes: usize = response.records.iter().map(|record| record.key.len() + record.value.len()).sum();
        if bytes == 0 || reply.bytes.add(bytes as u64) {
            Ok(response)
        } else {
            Err(busy("the store's request memory is all in use", 100))
        }
    }
}

/// Reads as many records as fit one batch into the response.
fn read_records(
    reader: &dyn TreeReader,
    range: &KeyRange,
    keys: &[Bytes],
    after: u64,
    response: &mut v1::SiteWritesResponse,
) -> Result<(), ShardError> {
    let entries: Box<dyn Iterator<Item = _>> = if keys.is_empty() {
        reader.range(range)?
    } else {
        Box::new(keys.iter().filter_map(|key| reader.find(key).transpose()))
    };
    let (mut found, mut bytes, mut examined) = (Vec::new(), 0, 0);
    for entry in entries {
        let (key, entry) = entry?;
        let meta = entry.meta;
        let is_wanted = meta.position() > after && is_forwardable(meta.kind, meta.version, response.term);
        if is_wanted {
            bytes += key.len() + meta.value_len as usize;
        }
        if examined >= EXAMINED_MAX
            || found.len() == BATCH_LEN_MAX
            || (!found.is_empty() && bytes > BATCH_BYTES_MAX / 2)
        {
            response.next = key;
            break;
        }
        examined += meta.deleted_keys().unwrap_or(1);
        found.extend(is_wanted.then_some((key, entry)));
    }
    let values = reader.values(&found, Caching::Pass)?;
    let record = |((key, entry), value): (Found, Bytes)| v1::SiteRecord {
        key,
        value,
        version: entry.meta.version,
        expire_at_ms: if entry.meta.is_tombstone() { 0 } else { entry.meta.expire_at_ms },
        kind: entry.meta.kind,
        presence: entry.meta.presence as i32,
        ..Default::default()
    };
    response.records = found.into_iter().zip(values).map(record).collect();
    Ok(())
}
