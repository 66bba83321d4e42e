//! Ending and beginning a segment file. The order of syncs here is what recovery relies on.
//!
//! ```text
//! old segment: footer, sync
//! new segment: header and checkpoint, sync; the mark (an empty frame), sync; sync of the directory
//! or, recycled: header, checkpoint and mark, sync; rename; sync of the directory
//! ```
//! The mark's durable_seq names the checkpoint, so it proves that the beginning had reached the disk. Only
//! when the new segment has come this far may the old one be deleted. A footer is written only after all
//! frames of its segment were synced.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use undb_vfs::{Advice, File, FileKind, Fs, OpenHow};

use crate::active::Begin;
use crate::counters::Counters;
use crate::files::Files;
use crate::format::{Footer, end_marker, is_cold};

/// One of the two ways in which a [`File`] is synced.
pub(crate) type HowToSync = fn(&dyn File) -> io::Result<()>;
pub(crate) const AT_ONCE: HowToSync = |file| file.sync_data();
/// Where a new segment gets its name next. On a device both then share their flushes.
pub(crate) const WITH_NAME: HowToSync = |file| file.sync_with_name();

/// Opens a file that is written as `segment`. A recycled file loses the kind of its earlier segment.
pub(crate) fn open_to_write(
    fs: &dyn Fs,
    path: &Path,
    how: OpenHow,
    segment: u64,
) -> io::Result<Arc<dyn File>> {
    let file = fs.open(path, how)?;
    file.set_kind(if is_cold(segment) { FileKind::ColdLog } else { FileKind::HotLog });
    Ok(file)
}

/// Writes the footer, gives back the space behind it and syncs. All frames must be synced before, since the
/// footer says that they are. Gives the length of the file.
pub(crate) fn seal(
    file: &dyn File,
    footer: &[u8],
    at: u64,
    how: HowToSync,
    counters: &Counters,
) -> io::Result<u64> {
    file.write_all_at(footer, at)?;
    counters.wrote(footer.len());
    let len = at + footer.len() as u64;
    file.set_len(len)?;
    counted(counters, || how(file))?;
    Ok(len)
}

/// What of a segment's beginning is ready to write.
pub(crate) struct FirstBytes {
    log_id: u64,
    pub segment: u64,
    /// Header and checkpoint.
    head: Vec<u8>,
    mark: Vec<u8>,
    pub end: u64,
    pub mark_seq: u64,
}

/// Preallocated is only what is a small part of the free space. On a disk that is nearly full it would take
/// the room that votes, the reserve and the other stores need, at every start anew.
pub(crate) fn may_preallocate(fs: &dyn Fs, dir: &Path, bytes: u64) -> io::Result<bool> {
    Ok(bytes > 0 && fs.space(dir)?.free / 8 >= bytes)
}

impl FirstBytes {
    pub fn new(begin: Begin) -> Self {
        let checkpoint_seq = begin.header.first_seq;
        let (checkpoint, _) = begin.checkpoint.finish(checkpoint_seq - 1);
        // IMPORTANT: the mark claims that the checkpoint is durable. It is what tells a segment whose
        // beginning rotted from one whose beginning never reached the disk.
        let (mark, _) = begin.mark.finish(checkpoint_seq);
        let mut head = begin.header.encode().to_vec();
        checkpoint.put(&mut head);
        let mut mark_bytes = Vec::new();
        mark.put(&mut mark_bytes);
        let (end, mark_seq) = (mark.end(), mark.place.seq);
        FirstBytes {
            log_id: begin.header.log_id,
            segment: begin.header.segment,
            head,
            mark: mark_bytes,
            end,
            mark_seq,
        }
    }

    /// Creates the file and makes it durable. May be tried again after the disk was full.
    pub fn write(&self, files: &Files, preallocate: u64, counters: &Counters) -> io::Result<Arc<dyn File>> {
        let path = files.path(self.segment);
        // From an attempt that a full disk cut short.
        if files.fs.exists(&path)? {
            files.fs.remove_file(&path)?;
        }
        let file = open_to_write(&*files.fs, &path, OpenHow::CreateNew, self.segment)?;
        if may_preallocate(&*files.fs, &files.dir, preallocate)?
            && let Err(error) = file.allocate(preallocate)
            && !undb_vfs::is_disk_full(&error)
        {
            return Err(error);
        }
        file.write_all_at(&self.head, 0)?;
        sync(&*file, counters)?;
        // IMPORTANT: after that sync. Written together with the head it would prove nothing.
        let mark_at = self.head.len() as u64;
        file.write_all_at(&self.mark, mark_at)?;
        sync(&*file, counters)?;
        self.publish(files, counters)?;
        Ok(file)
    }

    /// The same in a spare file. One sync is enough: it is no segment before it has the name of one.
    pub fn write_over(&self, spare: &Path, files: &Files, counters: &Counters) -> io::Result<Arc<dyn File>> {
        let file = open_to_write(&*files.fs, spare, OpenHow::Overwrite, self.segment)?;
        file.advise(0..file.len()?, Advice::DontNeed);
        file.write_parts_at(&[&self.head, &self.mark, &end_marker(self.log_id, self.segment, self.end)], 0)?;
        counted(counters, || file.sync_with_name())?;
        files.fs.rename(spare, &files.path(self.segment))?;
        self.publish(files, counters)?;
        Ok(file)
    }

    fn publish(&self, files: &Files, counters: &Counters) -> io::Result<()> {
        counted(counters, || files.fs.sync_dir(&files.dir))?;
        counters.wrote(self.head.len() + self.mark.len());
        counters.segment();
        Ok(())
    }
}

/// Writes a part of a file once more as it is, so that the next sync takes it along.
pub(crate) fn write_again(file: &dyn File, part: &Range<u64>) -> io::Result<()> {
    let (mut at, end) = (part.start, part.end);
    let mut bytes = vec![0; end.saturating_sub(at).min(1 << 20) as usize];
    while at < end {
        let chunk = (end - at).min(bytes.len() as u64) as usize;
        file.read_exact_at(&mut bytes[..chunk], at)?;
        file.write_all_at(&bytes[..chunk], at)?;
        at += chunk as u64;
    }
    Ok(())
}

pub(crate) fn sync(file: &dyn File, counters: &Counters) -> io::Result<()> {
    counted(counters, || file.sync_data())
}

fn counted(counters: &Counters, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let began = Instant::now();
    sync()?;
    counters.synced(began.elapsed());
    Ok(())
}

/// The footer's bytes and where they go.
pub(crate) fn footer_bytes(footer: &Footer, log_id: u64) -> (Vec<u8>, u64) {
    (footer.encode(log_id), footer.frames_end)
}
