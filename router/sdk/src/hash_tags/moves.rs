//! Moves tagged records to their names.
//!
//! ## Invariants
//! - One transaction puts a record under its name and deletes its tagged form, so a crash loses nothing, and any number of clients
//!   may move the same records.
//! - Nobody writes under a name before all its tagged records have moved. The parts of a large Redis value can therefore move in
//!   several transactions. The top record moves last, because deleting the header of a hash also deletes its fields.
//! - If both forms of a record exist and their values differ, neither is changed.

use super::{POLL_INTERVAL, has_tag, name_of, named, placed};
use crate::{
    Commit, Consistency, ErrorCode, Expect, Expiry, Key, Mutation, PutOptions, Record, Result, ScanOptions,
    Span, Table,
};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeSet;
use tokio::time::{Instant, sleep};
use undb_types::{TRANSACTION_PARTS_MAX, decode_key, redis_kind};

/// Each record of a transaction can be in two shards of its own.
const NAMES_PER_COMMIT: usize = TRANSACTION_PARTS_MAX / 2;
const RECORDS_PER_COMMIT: u32 = 1000;
const BYTES_PER_COMMIT: u32 = 1 << 20;
const NAMES_AT_ONCE: usize = 16;

/// What a page of a scan had in the tagged form.
#[derive(Debug, Default)]
pub struct TaggedRecords {
    /// The names that had tagged records, in the order of the page.
    pub names: Vec<Bytes>,
    /// Those of them that have two different values.
    pub conflicts: Vec<Bytes>,
}

/// Returns the record that both forms of a key merge into, or `None` if their values differ or only one of them expires. It keeps
/// the content type if one form has it, and the later expiry.
pub(super) fn merged(literal: &Record, tagged: &Record) -> Option<Record> {
    let are_plain = !redis_kind::is_composite(literal.kind) && !redis_kind::is_composite(tagged.kind);
    let is_equal = literal.value == tagged.value && (literal.expire_at_ms == 0) == (tagged.expire_at_ms == 0);
    (is_equal && (are_plain || literal.kind == tagged.kind)).then(|| Record {
        kind: literal.kind.max(tagged.kind),
        expire_at_ms: literal.expire_at_ms.max(tagged.expire_at_ms),
        ..literal.clone()
    })
}

/// Returns the span of a name's tagged records.
pub(super) fn tagged_span(name: &Bytes) -> Span {
    let Key { hash, sort } = placed(Key::new(name.clone(), Bytes::new()));
    Span::Within(hash, sort)
}

fn put(name: &Key, record: &Record, expect: Expect) -> Mutation {
    let expiry = if record.expire_at_ms == 0 { Expiry::Forever } else { Expiry::AtMs(record.expire_at_ms) };
    let options = PutOptions::new().kind(record.kind).expiry(expiry).when(expect);
    // The tagged form frees more space than this takes.
    Mutation::put_with(name, record.value.clone(), options).overdrawing()
}

/// Divides the records of a page so that the values of each part fit one transaction.
fn by_size(records: Vec<(Key, u32)>) -> Vec<Vec<Key>> {
    let (mut parts, mut bytes): (Vec<Vec<Key>>, u32) = (Vec::new(), 0);
    for (key, len) in records {
        bytes += len;
        match parts.last_mut() {
            Some(part) if part.len() < NAMES_PER_COMMIT && bytes <= BYTES_PER_COMMIT => part.push(key),
            _ => {
                parts.push(vec![key]);
                bytes = len;
            }
        }
    }
    parts
}

impl Table {
    fn for_moves(&self) -> Self {
        Self { omits_versions: false, ..self.for_converter().at_primary().reading(Consistency::Linearizable) }
    }

    /// Returns true if a write to these keys must run at the primary site, which may still be moving their tagged records.
    pub(crate) fn needs_move<'a>(&self, mut keys: impl Iterator<Item = &'a Key>) -> bool {
        self.is_converting() && keys.any(|key| has_tag(&key.hash))
    }

    /// Moves the tagged records of these keys' names. Returns true if any of the names can have such records.
    pub(crate) async fn move_keys(&self, keys: &[Key]) -> Result<bool> {
        if !self.needs_move(keys.iter()) || self.is_at_snapshot() {
            return Ok(false);
        }
        let names: BTreeSet<Bytes> =
            keys.iter().map(|key| key.hash.clone()).filter(|name| has_tag(name)).collect();
        self.move_or_await(names.into_iter().collect()).await.map(|()| true)
    }

    /// Like [`Table::move_keys`], for the keys of encoded mutations.
    pub(crate) async fn move_written(&self, mutations: &[undb_proto::v1::Mutation]) -> Result<bool> {
        if !self.is_converting() {
            return Ok(false);
        }
        let decoded = mutations.iter().filter_map(|one| decode_key(self.partitioning(), &one.key).ok());
        let keys: Vec<Key> = decoded.map(|(hash, sort)| Key { hash, sort }).collect();
        self.move_keys(&keys).await
    }

    fn move_or_await(&self, names: Vec<Bytes>) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let (mover, deadline) = (self.for_moves(), self.conversion_deadline());
            // The primary of a link begins last, and this site may hear of the end before it.
            while mover.key_conversion().is_some() {
                match mover.move_each(&names).await {
                    Ok(conflicts) => {
                        return conflicts.first().map_or(Ok(()), |name| Err(self.conflict(name)));
                    }
                    Err(error) if error.code() == ErrorCode::PermissionDenied => {
                        if !mover.serving_routes().expects_tagged_keys {
                            break;
                        }
                    }
                    // The caller's own write has not been sent, and the next attempt finds out what has moved.
                    Err(error) if error.is_ambiguous() => {}
                    Err(error) => return Err(error),
                }
                if Instant::now() >= deadline {
                    return Err(self.still_converting());
                }
                sleep(POLL_INTERVAL).await;
            }
            Ok(())
        })
    }

    /// Returns the names that have two values.
    async fn move_each(&self, names: &[Bytes]) -> Result<Vec<Bytes>> {
        let moves: Vec<_> = names.iter().map(|name| self.move_name(name)).collect();
        let moved: Vec<bool> = stream::iter(moves).buffered(NAMES_AT_ONCE).try_collect().await?;
        Ok(names
            .iter()
            .zip(moved)
            .filter(|(_, has_moved)| !has_moved)
            .map(|(name, _)| name.clone())
            .collect())
    }

    /// Moves all tagged records of a name. Returns false if one of them stays, because the name has two values.
    fn move_name<'a>(&'a self, name: &'a Bytes) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let options = ScanOptions::over(tagged_span(name)).reverse().page_len(RECORDS_PER_COMMIT);
            let mut scan = self.scan(options.page_bytes(BYTES_PER_COMMIT))?;
            let (mut is_first, mut has_moved) = (true, true);
            while let Some(page) = scan.next_page().await? {
                let is_only_top = scan.position().is_none()
                    && page.iter().all(|(key, _)| named(key.clone()).sort.is_empty());
                // The parts of a value must stay with its top record.
                if std::mem::take(&mut is_first) && !is_only_top {
                    let top = placed(Key::new(name.clone(), Bytes::new()));
                    if !self.conflicts_among(vec![top]).await?.is_empty() {
                        return Ok(false);
                    }
                }
                has_moved &= self.move_records(page).await?.is_empty();
            }
            Ok(has_moved)
        })
    }

    /// Moves tagged records, which have their values, in one transaction. Returns the names of those that stay.
    async fn move_records(&self, mut tagged: Vec<(Key, Record)>) -> Result<Vec<Bytes>> {
        while !tagged.is_empty() {
            let names: Vec<Key> = tagged.iter().map(|(key, _)| named(key.clone())).collect();
            let (mut commit, mut conflicts) = (Commit::new(), Vec::new());
            let literal = self.get_many(names.clone()).await?;
            for ((name, literal), (key, record)) in names.iter().zip(literal).zip(&tagged) {
                let is_unmoved = Expect::Version(record.version);
                let written = match literal.map(|literal| merged(&literal, record)) {
                    None => put(name, record, Expect::Absent),
                    Some(Some(merged)) => put(name, &merged, Expect::Version(merged.version)),
                    Some(None) => {
                        // Another client may have moved the record, and written a new value since.
                        commit = commit.write(self, Mutation::check(key, is_unmoved));
                        conflicts.push(name.hash.clone());
                        continue;
                    }
                };
                commit = commit
                    .write(self, written)
                    .write(self, Mutation::delete(key).when(is_unmoved).overdrawing());
            }
            if commit.run().await?.is_committed() {
                return Ok(conflicts);
            }
            let keys = tagged.into_iter().map(|(key, _)| key).collect();
            tagged = self.present(keys).await?;
        }
        Ok(Vec::new())
    }

    async fn present(&self, keys: Vec<Key>) -> Result<Vec<(Key, Record)>> {
        let records = self.get_many(keys.clone()).await?;
        Ok(keys.into_iter().zip(records).filter_map(|(key, record)| Some((key, record?))).collect())
    }

    /// Returns the tagged keys among these whose literal form has another value.
    #[doc(hidden)] // For proxies and tools.
    pub async fn conflicts_among(&self, tagged: Vec<Key>) -> Result<Vec<Key>> {
        let names: Vec<Key> = tagged.iter().cloned().map(named).collect();
        let literal = self.meta_many(names).await?;
        let doubled: Vec<Key> =
            tagged.into_iter().zip(literal).filter_map(|(key, literal)| literal.map(|_| key)).collect();
        let mut conflicts = Vec::new();
        for key in doubled {
            if let [Some(literal), Some(tagged)] =
                &self.get_whole([named(key.clone()), key.clone()], true).await?[..]
                && merged(literal, tagged).is_none()
            {
                conflicts.push(key);
            }
        }
        Ok(conflicts)
    }

    /// Finds the names with two values in a page of stored keys, and changes nothing.
    #[doc(hidden)] // For proxies.
    pub fn survey_page<'a>(&'a self, page: &'a [(Key, Record)]) -> BoxFuture<'a, Result<TaggedRecords>> {
        Box::pin(async move {
            let tagged: Vec<Key> =
                page.iter().map(|(key, _)| key).filter(|key| name_of(key).is_some()).cloned().collect();
            let names = |keys: &[Key]| {
                let mut names: Vec<Bytes> = keys.iter().map(|key| named(key.clone()).hash).collect();
                names.dedup();
                names
            };
            Ok(TaggedRecords {
                names: names(&tagged),
                conflicts: names(&self.conflicts_among(tagged).await?),
            })
        })
    }

    /// Moves the names that have tagged records in a page of stored keys. The records need no values.
    #[doc(hidden)] // For proxies.
    pub fn move_page<'a>(&'a self, page: &'a [(Key, Record)]) -> BoxFuture<'a, Result<TaggedRecords>> {
        Box::pin(async move {
            let tagged: Vec<(Bytes, &(Key, Record))> =
                page.iter().filter_map(|found| Some((name_of(&found.0)?.hash, found))).collect();
            let (mut found, mut single, mut others) = (TaggedRecords::default(), Vec::new(), Vec::new());
            for records in tagged.chunk_by(|a, b| a.0 == b.0) {
                let (name, (key, record)) = &records[0];
                found.names.push(name.clone());
                // The first and the last name can have further records in other pages.
                let is_at_edge =
                    [page.first(), page.last()].into_iter().flatten().any(|(edge, _)| edge == key);
                match records.len() == 1 && !is_at_edge {
                    true => single.push((key.clone(), record.value_len)),
                    false => others.push(name.clone()),
                }
            }
            let mover = self.for_moves();
            for keys in by_size(single) {
                found.conflicts.extend(mover.move_records(mover.present(keys).await?).await?);
            }
            found.conflicts.extend(mover.move_each(&others).await?);
            Ok(found)
        })
    }
}
