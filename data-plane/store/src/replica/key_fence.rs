//! The fence that freezes the records which earlier releases stored under hash tags (docs/internals/conversions.md).
//!
//! A client with an old route, or a program with the tagged handle of an earlier SDK, would miss a record that has moved to its
//! name, and would create a second one. The shards of a table therefore get this fence before any record moves.
//!
//! ## Invariants
//! - Behind the fence, an ordinary request for a tagged key is refused. So a tagged record can only be moved, or expire.
//! - A request of the converter is served only behind the fence, and only after the tagged writes that were admitted before it
//!   have been answered. They may have been waiting for a turn or a lock.

use crate::protocol::wire::busy;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::{self, ErrorCode, KeyAccess};
use undb_proto::wire_error;
use undb_types::hash_tag::is_tagged;
use undb_types::{Partitioning, hash_key_start};

const RETRY_MS: u32 = 50;

/// The state of the fence in one replica.
#[derive(Debug)]
pub struct KeyFence {
    is_raised: AtomicBool,
    /// Each admitted write of a tagged key holds a clone.
    writes: TaggedWrite,
}

/// Keeps the converter waiting until it is dropped.
pub type TaggedWrite = Arc<()>;

/// A range that continues beyond its first hash key belongs to a scan of the table, which may resume at any key.
fn is_tagged_range(partitioning: Partitioning, start: &[u8], end: &[u8]) -> bool {
    is_tagged(partitioning, start) && hash_key_start(partitioning, start) == hash_key_start(partitioning, end)
}

fn part_has_tagged_key(partitioning: Partitioning, checks: &[v1::Check], mutations: &[v1::Mutation]) -> bool {
    let is_checked = |check: &v1::Check| match check.is_point {
        true => is_tagged(partitioning, &check.start),
        false => is_tagged_range(partitioning, &check.start, &check.end),
    };
    let is_written = |mutation: &v1::Mutation| match &mutation.op {
        Some(v1::mutation::Op::DeleteRange(range)) => {
            is_tagged_range(partitioning, &mutation.key, &range.end)
        }
        _ => is_tagged(partitioning, &mutation.key),
    };
    checks.iter().any(is_checked) || mutations.iter().any(is_written)
}

fn has_tagged_key(partitioning: Partitioning, op: &Op) -> bool {
    match op {
        Op::Get(get) => !get.is_probe && get.keys.iter().any(|key| is_tagged(partitioning, key)),
        Op::Scan(scan) => {
            scan.range.as_ref().is_some_and(|range| is_tagged_range(partitioning, &range.start, &range.end))
        }
        Op::Write(write) | Op::GuardedWrite(write) => {
            part_has_tagged_key(partitioning, &[], &write.mutations)
        }
        Op::Validate(validate) => part_has_tagged_key(partitioning, &validate.checks, &[]),
        // The other parts are checked by their own shards.
        Op::Commit(commit) => commit
            .parts
            .first()
            .is_some_and(|part| part_has_tagged_key(partitioning, &part.checks, &part.mutations)),
        _ => false,
    }
}

impl KeyFence {
    pub fn new(is_raised: bool) -> Self {
        Self { is_raised: is_raised.into(), writes: Arc::default() }
    }

    pub fn set(&self, is_raised: bool) {
        self.is_raised.store(is_raised, Ordering::SeqCst);
    }

    pub fn is_raised(&self) -> bool {
        self.is_raised.load(Ordering::SeqCst)
    }

    /// Checks a request of a session. The caller must keep the result until it has answered the request.
    pub fn admit_request(
        &self,
        partitioning: Partitioning,
        header: &v1::Header,
        op: &Op,
    ) -> Result<Option<TaggedWrite>, v1::Error> {
        let access = if header.restore_fence == 0 { header.key_access() } else { KeyAccess::Stored };
        let writes = matches!(op, Op::Write(_) | Op::GuardedWrite(_) | Op::Commit(_));
        Ok(self.admit(access, || has_tagged_key(partitioning, op))?.filter(|_| writes))
    }

    /// Like [`Self::admit_request`], for this shard's part of a transaction.
    pub fn admit_part(
        &self,
        partitioning: Partitioning,
        part: &v1::TransactionPart,
    ) -> Result<Option<TaggedWrite>, v1::Error> {
        self.admit(part.key_access(), || part_has_tagged_key(partitioning, &part.checks, &part.mutations))
    }

    fn admit(
        &self,
        access: KeyAccess,
        is_tagged: impl FnOnce() -> bool,
    ) -> Result<Option<TaggedWrite>, v1::Error> {
        match access {
            KeyAccess::Converter if !self.is_raised() || Arc::strong_count(&self.writes) > 1 => {
                Err(busy("the shard has not begun to convert its keys yet", RETRY_MS))
            }
            KeyAccess::Ordinary if is_tagged() => {
                let write = (!self.is_raised()).then(|| self.writes.clone());
                // IMPORTANT: the write is counted before the fence is read again, so that the converter cannot miss it.
                fence(Ordering::SeqCst);
                let message = "this table now stores every key under its name, and no longer under its hash tag; remove the \
                               call of `tagged()`, or restart the program";
                if self.is_raised() { Err(wire_error(ErrorCode::NotSupported, message)) } else { Ok(write) }
            }
            _ => Ok(None),
        }
    }
}

/// Reduces a page to its tagged records, and returns the size of the others.
pub fn keep_tagged(page: &mut v1::ScanResponse, partitioning: Partitioning) -> u64 {
    let others = page.records.extract_if(.., |record| !is_tagged(partitioning, &record.key));
    others.map(|record| (record.key.len() + record.value.len()) as u64).sum()
}

/// Checks a read of a pinned view. `had_fence` is the state of the fence in the view, and `has_fence` its present state.
pub fn check_view(
    partitioning: Partitioning,
    (had_fence, has_fence): (bool, bool),
    access: KeyAccess,
    op: &Op,
) -> Result<(), v1::Error> {
    let is_outdated = match op {
        _ if access == KeyAccess::Converter => !had_fence,
        _ if !has_fence || access == KeyAccess::Stored => false,
        _ if had_fence => has_tagged_key(partitioning, op),
        // The reader may look under a name for a record that the view has under a tag.
        Op::Get(get) => get.keys.iter().any(|key| key.contains(&b'}')),
        _ => true,
    };
    let message = "the table has begun to convert its keys; repeat the reads in a new snapshot";
    if is_outdated { Err(wire_error(ErrorCode::SnapshotExpired, message)) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_types::encode_key;

    const TAGGED_SORT_KEY: &[u8] = b"\x02cart:{1}\0\x01";

    fn admit(
        fence: &KeyFence,
        access: KeyAccess,
        hash: &[u8],
        sort: &[u8],
    ) -> Result<Option<TaggedWrite>, ErrorCode> {
        let mutation = v1::Mutation { key: encode_key(Partitioning::Hash, hash, sort), ..Default::default() };
        let header = v1::Header { key_access: access.into(), ..Default::default() };
        let op = Op::Write(v1::WriteRequest { mutations: vec![mutation] });
        fence.admit_request(Partitioning::Hash, &header, &op).map_err(|error| error.code())
    }

    #[test]
    fn the_converter_waits_for_the_fence_and_for_earlier_tagged_writes() {
        let fence = KeyFence::new(false);
        let convert = || admit(&fence, KeyAccess::Converter, b"1", TAGGED_SORT_KEY);
        assert_eq!(convert(), Err(ErrorCode::ServerBusy));
        let waiting = admit(&fence, KeyAccess::Ordinary, b"1", TAGGED_SORT_KEY);
        fence.set(true);
        assert_eq!(convert(), Err(ErrorCode::ServerBusy));
        drop(waiting);
        assert_eq!(convert(), Ok(None));
    }

    #[test]
    fn the_fence_refuses_only_ordinary_requests_for_tagged_keys() {
        let fence = KeyFence::new(true);
        assert_eq!(admit(&fence, KeyAccess::Ordinary, b"1", TAGGED_SORT_KEY), Err(ErrorCode::NotSupported));
        assert_eq!(admit(&fence, KeyAccess::Stored, b"1", TAGGED_SORT_KEY), Ok(None));
        assert_eq!(admit(&fence, KeyAccess::Ordinary, b"2", TAGGED_SORT_KEY), Ok(None));
        assert_eq!(admit(&fence, KeyAccess::Ordinary, b"cart:{1}", b""), Ok(None));
    }
}
