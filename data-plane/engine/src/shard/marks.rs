//! The link marks in a shard's state, and what link processes read in order to compare sites.

use super::{Result, Shape, Shard};
use crate::command::{FormatError, Reader, put_bytes};
use bytes::Bytes;
use undb_types::{KeyRange, LinkMarks, LinkRole};

/// Marks in their encoding, because every entry writes the state and few entries change the marks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct StoredMarks(Bytes);

impl StoredMarks {
    pub fn bytes(&self) -> &Bytes {
        &self.0
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self) -> LinkMarks {
        LinkMarks::decode(&self.0).expect("marks are validated when they are read")
    }

    pub fn change(&mut self, change: impl FnOnce(&mut LinkMarks)) {
        let mut marks = self.get();
        change(&mut marks);
        self.0 = marks.encode();
    }

    pub fn within(&self, range: &KeyRange) -> Self {
        Self(self.get().within(range).encode())
    }

    /// Follows a change of the shard's role. A new fence ends all streams, and their positions remain as the fork point. A site
    /// that becomes the primary accepts its data as it is. Any other site stays unsettled until it has caught up or is repaired.
    pub fn follow_role(&mut self, before: LinkRole, after: LinkRole) {
        if after.site == 0 {
            *self = Self::default();
        } else if after.fence != before.fence && after.access.is_primary() {
            self.change(|marks| marks.sites.values_mut().for_each(|mark| mark.is_unsettled = false));
        }
    }

    /// Writes the marks and then the fence of transactions. It writes nothing if there is neither, so that older formats stay in use.
    pub fn put_with_fence(&self, out: &mut Vec<u8>, fence: Option<u64>) {
        if !self.is_empty() || fence.is_some() {
            put_bytes(out, &self.0);
        }
        out.extend(fence.iter().flat_map(|fence| fence.to_le_bytes()));
    }

    pub fn read_if(is_present: bool, reader: &mut Reader<'_>) -> Result<Self, FormatError> {
        let bytes = if is_present { reader.bytes()? } else { Bytes::new() };
        let marks = LinkMarks::decode(&bytes).ok_or_else(|| reader.bad("link marks", 0, bytes.len()))?;
        Ok(Self(marks.encode()))
    }
}

impl Shard {
    /// Returns the encoded link marks of a range as of the last applied entry. It never waits for an apply.
    pub fn link_marks(&self, range: &KeyRange) -> Result<Bytes> {
        self.shape.read(|shape| shape.serves_all(range), || Ok(self.marks.lock().bytes().clone()))
    }

    /// Returns the version of each key's record or tombstone, or 0 if it has neither. It blocks.
    pub fn last_versions(&self, keys: &[Bytes]) -> Result<Vec<u64>> {
        let version = |key: &Bytes| Ok(self.tree.look(key)?.meta().map_or(0, |meta| meta.version));
        let fits = |shape: &Shape| keys.iter().all(|key| shape.serves(key));
        self.shape.read(fits, || keys.iter().map(version).collect())
    }
}
