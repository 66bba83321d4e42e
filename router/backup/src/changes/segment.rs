//! The files of a continuous backup. Each has the header, compression and encryption of a backup's head.
//!
//! ```text
//! changes/CLUSTER_ID/TABLE_ID/SEQUENCE-FROM-TO-LAST-GAP_FROM-GAP_TO        decimal; the times are in ms since 1970
//! ```
//! The name repeats the summary of the segment, so that listing and pruning read no file.

use crate::format::{Body, Done, Head, TableDone};
use crate::{Error, Place, Result};
use bytes::Bytes;
use futures::TryStreamExt;
use object_store::ObjectMeta;
use object_store::path::Path;
use prost::Message;
use std::collections::BTreeMap;
use undb_sdk::{ChangeCursor, ChangeEvent, ChangeKind};
use undb_types::{Partitioning, encode_key};

const FOLDER: &str = "changes";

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
    /// The follower was behind, so the times strictly between these two cannot be restored. Both are 0 otherwise.
    #[prost(uint64, tag = "5")]
    pub gap_from_ms: u64,
    #[prost(uint64, tag = "6")]
    pub gap_to_ms: u64,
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
}

/// A segment as a listing shows it.
#[derive(Clone, Debug)]
pub(super) struct SegmentFile {
    pub name: Name,
    pub path: Path,
    pub bytes: u64,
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
            effect: effect.into(),
            value: event.record.value,
            kind: event.record.kind,
            expire_at_ms: event.record.expire_at_ms,
        })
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

    /// Returns the segments, oldest first.
    pub async fn list(&self, place: &Place) -> Result<Vec<SegmentFile>> {
        Ok(list_below(place, &self.folder()).await?.remove(self).unwrap_or_default())
    }

    pub async fn write(&self, place: &Place, segment: &Segment) -> Result<()> {
        let Name { sequence, from_ms, to_ms, last_ms, gap_from_ms, gap_to_ms } = segment.name;
        let name = format!("{sequence:012}-{from_ms}-{to_ms}-{last_ms}-{gap_from_ms}-{gap_to_ms}");
        place.write_alone(&self.folder().join(name), Body::of(segment)).await
    }
}

impl SegmentFile {
    /// Returns `None` for a file that is not named like a segment.
    fn of(file: ObjectMeta) -> Option<(Source, Self)> {
        let [_, cluster_id, table_id, name] = file.location.as_ref().split('/').collect::<Vec<_>>()[..]
        else {
            return None;
        };
        let numbers: Vec<u64> = name.split('-').map(|number| number.parse().ok()).collect::<Option<_>>()?;
        let [sequence, from_ms, to_ms, last_ms, gap_from_ms, gap_to_ms] = numbers[..] else { return None };
        let source = Source { cluster_id: cluster_id.into(), table_id: table_id.parse().ok()? };
        let name = Name { sequence, from_ms, to_ms, last_ms, gap_from_ms, gap_to_ms };
        Some((source, Self { name, path: file.location, bytes: file.size }))
    }

    /// Returns the cursor before the changes, the changes, and the cursor after them.
    pub async fn read(&self, place: &Place) -> Result<(ChangeCursor, Vec<Change>, ChangeCursor)> {
        let segment: Segment = place.read_alone(&self.path).await?;
        let is_known = segment.changes.iter().all(|change| Effect::try_from(change.effect).is_ok());
        match (segment.before.parse(), segment.after.parse()) {
            (Ok(before), Ok(after)) if is_known && segment.name == self.name => {
                Ok((before, segment.changes, after))
            }
            _ => Err(Error::Damaged(format!(
                "{} does not contain the changes that its name describes",
                self.path
            ))),
        }
    }
}

/// Returns the segments of every table, oldest first.
pub(super) async fn list_all(place: &Place) -> Result<BTreeMap<Source, Vec<SegmentFile>>> {
    list_below(place, &Path::from(FOLDER)).await
}

async fn list_below(place: &Place, folder: &Path) -> Result<BTreeMap<Source, Vec<SegmentFile>>> {
    let (mut found, mut files) = (BTreeMap::<_, Vec<_>>::new(), place.files(folder));
    while let Some(file) = files.try_next().await? {
        if let Some((source, file)) = SegmentFile::of(file) {
            found.entry(source).or_default().push(file);
        }
    }
    found.values_mut().for_each(|files| files.sort_by_key(|file| file.name));
    Ok(found)
}
