//! The files of a continuous backup. Each has the header, compression and encryption of a backup's head.
//!
//! ```text
//! changes/CLUSTER_ID/TABLE_ID/SEQUENCE-FROM-TO-LAST-GAP_FROM-GAP_TO        decimal; the times are in ms since 1970
//! changes/CLUSTER_ID/TABLE_ID/link-...                                     empty; a sample of the table's link (`link.rs`)
//! changes/CLUSTER_ID/TABLE_ID/table-CREATED, dropped-TIME                  the table's name and lifetime (`tables.rs`)
//! ```
//! The name repeats the summary of the segment, so that listing and pruning read no file.

use super::link::LinkSample;
use super::tables::{CREATED, DROPPED};
use crate::format::{Body, Done, Head, TRANSACTIONS_VERSION, TableDone};
use crate::{Error, Place, Result};
use bytes::Bytes;
use futures::TryStreamExt;
use object_store::path::Path;
use prost::Message;
use std::collections::BTreeMap;
use undb_sdk::{ChangeCursor, ChangeEvent, ChangeKind};
use undb_types::{Partitioning, encode_key};

pub(crate) const FOLDER: &str = "changes";

/// The table whose changes a folder holds.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Source {
    pub cluster_id: String,
    pub table_id: u64,
}

/// The summary of a segment. All times are by the stores' clocks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub(super) struct Name {
    #[prost(uint64, tag = "1")]
    pub sequence: u64,
    /// The watermark before the segment, or the time at which the stream began.
    #[prost(uint64, tag = "2")]
    pub from_ms: u64,
    /// The watermark after the segment.
    #[prost(uint64, tag = "3")]
    pub to_ms: u64,
    /// Neither the watermark nor any position in the segment is later.
    #[prost(uint64, tag = "4")]
    pub last_ms: u64,
    /// The follower was behind or a clock was wrong, so the times strictly between these two cannot be restored. Both are 0 otherwise.
    #[prost(uint64, tag = "5")]
    pub gap_from_ms: u64,
    #[prost(uint64, tag = "6")]
    pub gap_to_ms: u64,
}

impl Name {
    /// Widens the gap, so that it includes the times strictly between these two.
    pub fn add_gap(&mut self, from_ms: u64, to_ms: u64) {
        self.gap_from_ms = if self.gap_to_ms == 0 { from_ms } else { self.gap_from_ms.min(from_ms) };
        self.gap_to_ms = self.gap_to_ms.max(to_ms);
    }
}

/// The changes between two cursors.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Segment {
    #[prost(message, required, tag = "1")]
    pub name: Name,
    /// A cursor in its text form.
    #[prost(string, tag = "2")]
    pub before: String,
    #[prost(string, tag = "3")]
    pub after: String,
    /// In the order of the stream.
    #[prost(message, repeated, tag = "4")]
    pub changes: Vec<Change>,
    #[prost(enumeration = "Closure", tag = "5")]
    pub closure: i32,
    /// Every coalesced change of the segment was made before this time. It is 0 if there is none.
    #[prost(uint64, tag = "6")]
    pub coalesced_ms: u64,
    /// For a table that other sites write to: a cursor, at most `after`, up to which the changes contain only whole transactions. It is
    /// empty if the follower has found none, and absent if the follower was too old to look.
    #[prost(string, optional, tag = "7")]
    pub settled: Option<String>,
}

/// Whether a segment ends at a consistent cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub(super) enum Closure {
    /// The follower or the cluster cannot close a cut. Transactional changes may not be marked.
    Unsupported = 0,
    /// The follower could not close the cut in time. A later segment may close it.
    Pending = 1,
    /// The changes up to the cursor `after` include all that were committed before `to_ms`.
    Closed = 2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
pub(super) enum Effect {
    Put = 0,
    Remove = 1,
    SetExpiry = 2,
}

/// One change of one record.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Change {
    /// Encoded.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    #[prost(uint64, tag = "2")]
    pub position: u64,
    #[prost(enumeration = "Effect", tag = "3")]
    pub effect: i32,
    #[prost(bytes = "bytes", tag = "4")]
    pub value: Bytes,
    #[prost(uint32, tag = "5")]
    pub kind: u32,
    #[prost(uint64, tag = "6")]
    pub expire_at_ms: u64,
    /// The commit stamp of the transaction that made the change, or 0.
    #[prost(uint64, tag = "7")]
    pub commit_stamp: u64,
}

/// A segment as a listing shows it.
#[derive(Clone, Debug)]
pub(super) struct SegmentFile {
    pub name: Name,
    pub path: Path,
    pub bytes: u64,
    /// When the file was written, by the clock of the storage.
    pub stored_ms: u64,
}

/// What a listing shows of one table's folder.
#[derive(Debug, Default)]
pub(super) struct TableFiles {
    /// Oldest first.
    pub segments: Vec<SegmentFile>,
    /// Oldest first.
    pub samples: Vec<LinkSample>,
    pub created_ms: Option<u64>,
    /// When each follower found the table deleted.
    pub dropped_ms: Vec<u64>,
}

impl Change {
    pub fn of(event: ChangeEvent, partitioning: Partitioning) -> Result<Self> {
        let effect = match event.kind {
            ChangeKind::Put => Effect::Put,
            ChangeKind::Delete | ChangeKind::Expire => Effect::Remove,
            ChangeKind::SetExpiry => Effect::SetExpiry,
            other => {
                return Err(Error::Invalid(format!(
                    "a backup cannot hold a change of type {}",
                    other.name()
                )));
            }
        };
        Ok(Self {
            key: encode_key(partitioning, &event.key.hash, &event.key.sort),
            position: event.position,
            commit_stamp: if event.is_transactional { event.record.version } else { 0 },
            effect: effect.into(),
            value: event.record.value,
            kind: event.record.kind,
            expire_at_ms: event.record.expire_at_ms,
        })
    }

    /// Returns true if the change belongs to the cut at a stamp. A transaction reaches its shards at different positions.
    pub fn is_before(&self, stamp: u64) -> bool {
        stamp > if self.commit_stamp == 0 { self.position } else { self.commit_stamp }
    }

    /// Applies another change of the same key. One that is not newer is a repeat.
    pub fn absorb(&mut self, next: Change) {
        if next.position <= self.position {
            return;
        }
        match next.effect() {
            Effect::SetExpiry => (self.position, self.expire_at_ms) = (next.position, next.expire_at_ms),
            Effect::Put | Effect::Remove => *self = next,
        }
    }

    /// Returns about how much memory the change takes.
    pub fn bytes(&self) -> usize {
        2 * size_of::<Self>() + self.key.len() + self.value.len()
    }
}

impl Source {
    fn folder(&self) -> Path {
        Path::from_iter([FOLDER, &self.cluster_id, &self.table_id.to_string()])
    }

    pub fn marker(&self, prefix: &str, time_ms: u64) -> Path {
        self.folder().join(format!("{prefix}{time_ms}"))
    }

    pub fn sample_path(&self, sample: &LinkSample) -> Path {
        self.folder().join(sample.file_name())
    }

    /// Returns the table's name in a backup that is meant to have it.
    pub fn name_in<'a>(&self, head: &'a Head) -> Option<&'a str> {
        let table = head.tables.iter().find(|table| table.table_id == self.table_id)?;
        (head.cluster_id == self.cluster_id).then_some(&table.name)
    }

    /// Returns the table in a backup to which its changes can be applied.
    pub fn in_backup<'a>(&self, head: &Head, done: &'a Done) -> Option<&'a TableDone> {
        let name = self.name_in(head)?;
        done.tables.iter().find(|table| table.name == name && table.changes_from_ms > 0)
    }

    pub async fn list(&self, place: &Place) -> Result<TableFiles> {
        Ok(list_below(place, &self.folder()).await?.remove(self).unwrap_or_default())
    }

    pub async fn write(&self, place: &Place, segment: &Segment) -> Result<()> {
        let Name { sequence, from_ms, to_ms, last_ms, gap_from_ms, gap_to_ms } = segment.name;
        let name = format!("{sequence:012}-{from_ms}-{to_ms}-{last_ms}-{gap_from_ms}-{gap_to_ms}");
        let mut body = Body::of(segment);
        if segment.changes.iter().any(|change| change.commit_stamp != 0) {
            body.version = TRANSACTIONS_VERSION;
        }
        place.write_alone(&self.folder().join(name), body).await
    }
}

impl SegmentFile {
    /// Returns the cursor before the segment, the segment, and the cursor after it.
    pub async fn read(&self, place: &Place) -> Result<(ChangeCursor, Segment, ChangeCursor)> {
        let segment: Segment = place.read_alone(&self.path).await?;
        let is_known = segment.changes.iter().all(|change| Effect::try_from(change.effect).is_ok());
        match (segment.before.parse(), segment.after.parse()) {
            (Ok(before), Ok(after)) if is_known && segment.name == self.name => Ok((before, segment, after)),
            _ => Err(Error::Damaged(format!(
                "{} does not contain the changes that its name describes",
                self.path
            ))),
        }
    }
}

/// Returns the files of every table.
pub(super) async fn list_all(place: &Place) -> Result<BTreeMap<Source, TableFiles>> {
    list_below(place, &Path::from(FOLDER)).await
}

async fn list_below(place: &Place, folder: &Path) -> Result<BTreeMap<Source, TableFiles>> {
    let (mut found, mut files) = (BTreeMap::<_, TableFiles>::new(), place.files(folder));
    while let Some(file) = files.try_next().await? {
        let [_, cluster_id, table_id, name] = file.location.as_ref().split('/').collect::<Vec<_>>()[..]
        else {
            continue;
        };
        let Ok(table_id) = table_id.parse() else { continue };
        let table = found.entry(Source { cluster_id: cluster_id.into(), table_id }).or_default();
        if let Some([sequence, from_ms, to_ms, last_ms, gap_from_ms, gap_to_ms]) = numbers(name, "") {
            let name = Name { sequence, from_ms, to_ms, last_ms, gap_from_ms, gap_to_ms };
            let stored_ms = u64::try_from(file.last_modified.timestamp_millis()).unwrap_or(0);
            table.segments.push(SegmentFile { name, path: file.location, bytes: file.size, stored_ms });
        } else if let Some([created_ms]) = numbers(name, CREATED) {
            table.created_ms = Some(created_ms.min(table.created_ms.unwrap_or(u64::MAX)));
        } else if let Some([dropped_ms]) = numbers(name, DROPPED) {
            table.dropped_ms.push(dropped_ms);
        } else {
            table.samples.extend(LinkSample::parse(name));
        }
    }
    for table in found.values_mut() {
        table.segments.sort_by_key(|file| file.name);
        table.samples.sort_by_key(|sample| sample.time_ms);
    }
    Ok(found)
}

/// Parses a file name that consists of a prefix and `N` numbers.
pub(super) fn numbers<const N: usize>(name: &str, prefix: &str) -> Option<[u64; N]> {
    let numbers = name.strip_prefix(prefix)?.split('-').map(|number| number.parse().ok());
    numbers.collect::<Option<Vec<u64>>>()?.try_into().ok()
}
