//! What a client needs to keep the order of its own writes in an active-active table (docs/internals/read-your-writes.md).

use super::read::pass;
use super::reply::Reply;
use super::site::{check_read, not_primary};
use super::stale::Freshness;
use super::writer::busy;
use crate::replica::{Open, Replica};
use crate::store::Store;
use bytes::Bytes;
use std::sync::{Arc, Weak};
use tokio::time::Instant;
use undb_engine::shard::ShardError;
use undb_engine::tree::{Caching, Found, TREE_KEY_BYTES_MAX, TreeReader};
use undb_proto::v1::{self, Consistency, ErrorCode};
use undb_proto::wire_error;
use undb_types::redis_kind::is_composite;
use undb_types::{
    BATCH_BYTES_MAX, BATCH_LEN_MAX, Feature, KeyRange, LinkMarks, Replication, SiteAccess, next_stamp,
    site_of, stamp_time_ms,
};

/// The most keys that one request examines.
const EXAMINED_MAX: usize = 64_000;
/// A record that is further in the future is left to the link, which knows how much clock skew the table allows.
const AHEAD_MS_MAX: u64 = 5000;

impl Store {
    /// Returns true if the responses to this shard's writes carry a position.
    pub(super) fn reports_positions(&self, open: &Open) -> bool {
        open.machine.shard().link().access.is_active() && self.knows_link_progress()
    }

    /// It uses the level on disk, so that the answer stays the same across a restart.
    fn knows_link_progress(&self) -> bool {
        self.home.level.kept() >= Feature::LinkMarks.level()
    }

    /// Checks the records that a client brings from a secondary site, and gives them the shard's fence.
    pub(super) fn admit_forwarded(&self, open: &Open, write: &mut v1::WriteRequest) -> Result<(), v1::Error> {
        for mutation in &mut write.mutations {
            let Some(v1::mutation::Op::Replicate(replicate)) = &mut mutation.op else { continue };
            if replicate.forwarded_term == 0 {
                continue;
            }
            let link = open.machine.shard().link();
            if link.access != SiteAccess::ActivePrimary {
                return Err(not_primary(link.refusal(), link.is_named_primary()));
            }
            let is_admitted = |record: &v1::SiteRecord| {
                is_forwardable(record.kind, record.version, link.term)
                    && stamp_time_ms(record.version) <= self.host.now_ms() + AHEAD_MS_MAX
            };
            if replicate.forwarded_term != link.term
                || !replicate.mark.is_empty()
                || !replicate.record.as_ref().is_some_and(is_admitted)
            {
                return Err(wire_error(
                    ErrorCode::Conflict,
                    "only the table's link can bring this record here",
                ));
            }
            (replicate.fence, replicate.rule) = (link.fence, Replication::Follow as u32);
        }
        Ok(())
    }

    /// Answers which writes of another site have arrived, and reads the records that a client may bring to the primary.
    pub(super) async fn site_writes(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        open: &Arc<Open>,
        asked: v1::SiteWritesRequest,
        deadline: Instant,
        reply: &mut Reply,
    ) -> Result<v1::SiteWritesResponse, v1::Error> {
        if !self.knows_link_progress() {
            let message = Feature::LinkMarks.refusal("the progress of a link", self.home.level.kept());
            return Err(wire_error(ErrorCode::NotSupported, message));
        }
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
        let marks =
            open.machine.shard().link_marks(&range).map_err(|error| self.shard_failed(replica, error))?;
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
        let _turn = self.scan_turn(&reply.outlet, deadline).await?;
        let machine = open.machine.clone();
        let read = move || {
            machine.shard().read_many(
                0,
                |own| own.covers(&range),
                |reader, _| read_records(reader, &range, &asked.keys, after, &mut response),
            )?;
            Ok(response)
        };
        let response = self.read_on_thread(replica, open, read).await?;
        let bytes: usize = response.records.iter().map(|record| record.key.len() + record.value.len()).sum();
        if bytes == 0 || reply.bytes.add(bytes as u64) {
            Ok(response)
        } else {
            Err(busy("the store's request memory is all in use", 100))
        }
    }
}

/// Adds the position to the response of a write that has been applied.
pub(super) fn with_position(
    open: &Weak<Open>,
    response: v1::WriteResponse,
) -> Result<v1::WriteResponse, v1::Error> {
    let closed = || wire_error(ErrorCode::Ambiguous, "the replica has closed");
    let tracking = open.upgrade().ok_or_else(closed)?.machine.shard().tracking();
    Ok(v1::WriteResponse { position: tracking.map_or(0, |tracking| tracking.changed), ..response })
}

fn is_forwardable(kind: u32, version: u64, term: u64) -> bool {
    !is_composite(kind) && ![0, site_of(term)].contains(&site_of(version))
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
