//! New data files, one after the other: for values that are moved, installed or mended.

use super::codec::Codec;
use super::data_file::{DataHead, DataWriter};
use crate::error::Result;
use crate::manifest::DataRecord;
use crate::tree::entry::Pointer;
use crate::tree::shared::Shared;
use undb_types::GroupId;
use undb_vfs::FileKind;

/// IMPORTANT: drop it only when the pointers into its files are in their trees. Until then nobody takes the files for dead; then
/// those that the manifest does not name are deleted.
pub(crate) struct Output<'a> {
    shared: &'a Shared,
    /// Of each file, but for its id.
    head: DataHead,
    kind: FileKind,
    open: Option<(u64, DataWriter)>,
    begun: Vec<u64>,
    synced: Vec<(u64, DataRecord)>,
}

impl<'a> Output<'a> {
    /// For values that come from another store.
    pub fn new(shared: &'a Shared, class: u8, created_ms: u64, codec: Codec) -> Self {
        let head = DataHead { id: 0, class, created_ms, codec };
        Output {
            shared,
            head,
            kind: FileKind::InstalledValues,
            open: None,
            begun: Vec::new(),
            synced: Vec::new(),
        }
    }

    /// For values that are moved from other files of this store.
    pub fn for_moved_values(shared: &'a Shared, class: u8, created_ms: u64, codec: Codec) -> Self {
        let mut output = Output::new(shared, class, created_ms, codec);
        output.kind = FileKind::MovedValues;
        output
    }

    /// Groups come one after the other, keys in order within each.
    pub fn append(&mut self, group: GroupId, key: &[u8], value: &[u8]) -> Result<Pointer> {
        if self.open.as_ref().is_some_and(|(_, writer)| writer.bytes() >= self.shared.options.data_file_bytes)
        {
            self.sync()?;
        }
        let (_, writer) = match &mut self.open {
            Some(open) => open,
            none => {
                let (id, writer) = self.shared.create_data(|id| DataHead { id, ..self.head.clone() })?;
                writer.set_kind(self.kind);
                self.begun.push(id);
                none.insert((id, writer))
            }
        };
        writer.append(group, key, value)
    }

    /// Ends the file that is open. Returns all files so far, for the manifest.
    pub fn sync(&mut self) -> Result<&[(u64, DataRecord)]> {
        if let Some((id, writer)) = self.open.take() {
            let size = writer.finish().map_err(|e| self.shared.poison_unless_full(e))?;
            let DataHead { created_ms, class, .. } = self.head;
            self.synced.push((
                id,
                DataRecord { bytes: size.bytes, record_bytes: size.record_bytes, created_ms, class },
            ));
        }
        Ok(&self.synced)
    }
}

impl Drop for Output<'_> {
    fn drop(&mut self) {
        // After a panic the manifest may name a content whose live bytes nobody has counted: the next open decides.
        if !std::thread::panicking() {
            self.shared.finished(self.begun.drain(..));
        }
    }
}
