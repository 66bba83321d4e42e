//! Checkpoints of the store's totals, which spare a start from reading the counts of every tree in every file.
//!
//! ```text
//! engine/trees/totals/<batch>    the totals as of that batch of the index, in 16 hexadecimal digits
//!
//! format u8 = 1 | batch | count { generation } | for log segments, then data files: count { id, live bytes } | crc32c u32 LE
//! ```
//! Numbers are varints. Generations and ids ascend, and each is stored as the difference from the one before.
//!
//! A checkpoint is only a cache. If the one for the index's last durable batch is missing or unreadable, the start recounts.
//!
//! ## Invariants
//! - A flush saves its checkpoint before it commits, and deletes the previous checkpoint afterwards. A crash leaves the right one.
//! - A crash makes the index use batch numbers again, so a start durably deletes all other checkpoints.
//! - IMPORTANT: the directory is below `trees/`, where builds without checkpoints durably delete every unknown directory
//!   before they change the index. A checkpoint therefore never survives a rollback.

use crate::error::{EngineError, Result};
use crate::tree::entry::{Input, put_varint};
use crate::tree::{Origin, SegmentRef};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use undb_vfs::{Fs, create_dir, is_disk_full, read_file, write_file_atomic};

const FORMAT: u8 = 1;

/// The totals at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Checkpoint {
    /// The contents that are counted, in order.
    pub generations: Vec<u64>,
    /// Their live bytes, in the order of the files.
    pub live: Vec<(SegmentRef, u64)>,
}

impl Checkpoint {
    fn encode(&self, batch: u64) -> Vec<u8> {
        let mut out = vec![FORMAT];
        put_varint(&mut out, batch);
        put_varint(&mut out, self.generations.len() as u64);
        let mut last = 0;
        for generation in &self.generations {
            put_varint(&mut out, generation - std::mem::replace(&mut last, *generation));
        }
        for origin in [Origin::Log, Origin::Data] {
            let files = || self.live.iter().filter(|(file, _)| file.origin == origin);
            put_varint(&mut out, files().count() as u64);
            let mut last = 0;
            for (file, bytes) in files() {
                put_varint(&mut out, file.id - std::mem::replace(&mut last, file.id));
                put_varint(&mut out, *bytes);
            }
        }
        out.extend_from_slice(&crc32c::crc32c(&out).to_le_bytes());
        out
    }

    fn decode(bytes: &[u8], batch: u64) -> Result<Checkpoint> {
        let bad = |detail: &str| EngineError::corrupt("checkpoint of live bytes", detail);
        let (body, sum) = bytes.split_last_chunk::<4>().ok_or_else(|| bad("truncated"))?;
        if crc32c::crc32c(body) != u32::from_le_bytes(*sum) {
            return Err(bad("checksum differs"));
        }
        let mut input = Input(body);
        if input.byte()? != FORMAT || input.varint()? != batch {
            return Err(bad("it has another format, or belongs to another batch"));
        }
        let (mut checkpoint, mut generation) = (Checkpoint::default(), 0u64);
        for _ in 0..input.varint()? {
            generation = generation.wrapping_add(input.varint()?);
            checkpoint.generations.push(generation);
        }
        for origin in [Origin::Log, Origin::Data] {
            let mut id = 0u64;
            for _ in 0..input.varint()? {
                id = id.wrapping_add(input.varint()?);
                checkpoint.live.push((SegmentRef { origin, id }, input.varint()?));
            }
        }
        input.end().map(|()| checkpoint)
    }
}

/// The directory of checkpoints.
pub(super) struct TotalsFile {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    /// The batch at which the index was last sealed or opened.
    batch: u64,
    /// The totals as of that batch, until they are saved.
    unsaved: Option<Checkpoint>,
    /// The batches that have a file.
    saved: Vec<u64>,
}

impl TotalsFile {
    /// Reads the checkpoint of `batch`, if there is a usable one, and deletes all others.
    pub fn open(fs: &Arc<dyn Fs>, dir: PathBuf, batch: u64) -> Result<(TotalsFile, Option<Checkpoint>)> {
        let failed = |e| EngineError::io("open the checkpoint of live bytes", e);
        let mut file = TotalsFile { fs: Arc::clone(fs), dir, batch, unsaved: None, saved: Vec::new() };
        if !fs.exists(&file.dir).map_err(failed)? {
            return Ok((file, None));
        }
        let mut found = None;
        for path in fs.list(&file.dir).map_err(failed)?.iter().map(|name| file.dir.join(name)) {
            if path == file.path(batch) {
                match read_file(&**fs, &path).map_err(failed).and_then(|b| Checkpoint::decode(&b, batch)) {
                    Ok(checkpoint) => {
                        found = Some(checkpoint);
                        file.saved.push(batch);
                        continue;
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot use the saved totals; recounting live bytes")
                    }
                }
            }
            fs.remove_file(&path).map_err(failed)?;
        }
        fs.sync_dir(&file.dir).map_err(failed)?;
        Ok((file, found))
    }

    fn path(&self, batch: u64) -> PathBuf {
        self.dir.join(format!("{batch:016x}"))
    }

    pub fn batch(&self) -> u64 {
        self.batch
    }

    /// Sets what [`save`](Self::save) writes next.
    pub fn stage(&mut self, batch: u64, checkpoint: Option<Checkpoint>) {
        (self.batch, self.unsaved) = (batch, checkpoint);
    }

    /// Makes the staged checkpoint durable. A full disk is no error: it only makes the next start slower.
    pub fn save(&mut self) -> Result<()> {
        let Some(checkpoint) = self.unsaved.take() else { return Ok(()) };
        if self.saved.contains(&self.batch) {
            return Ok(());
        }
        match self.write(&checkpoint) {
            Ok(()) => self.saved.push(self.batch),
            Err(error) if is_disk_full(&error) => {}
            Err(error) => return Err(EngineError::io("write the checkpoint of live bytes", error)),
        }
        Ok(())
    }

    fn write(&self, checkpoint: &Checkpoint) -> io::Result<()> {
        if self.saved.is_empty() {
            create_dir(&*self.fs, &self.dir)?;
        }
        write_file_atomic(&*self.fs, &self.path(self.batch), &checkpoint.encode(self.batch))
    }

    /// Deletes the older checkpoints, once the index is durable through the staged batch.
    pub fn delete_older(&mut self) {
        for batch in std::mem::take(&mut self.saved) {
            if batch == self.batch {
                self.saved.push(batch);
            } else if let Err(error) = self.fs.remove_file(&self.path(batch)) {
                tracing::warn!(batch, %error, "failed to delete an old checkpoint; it is removed at the next start");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_keeps_its_format_and_is_refused_if_damaged_or_of_another_batch() {
        let live = [(Origin::Log, 5, 300), (Origin::Log, 7, 1), (Origin::Data, 2, 9)];
        let live = live.map(|(origin, id, bytes)| (SegmentRef { origin, id }, bytes));
        let checkpoint = Checkpoint { generations: vec![3, 4], live: live.into() };
        let good = checkpoint.encode(8);
        assert_eq!(good[..good.len() - 4], [1, 8, 2, 3, 1, 2, 5, 0xAC, 2, 2, 1, 1, 2, 9]);
        assert_eq!(Checkpoint::decode(&good, 8).expect("our own encoding"), checkpoint);
        assert!(Checkpoint::decode(&good, 9).is_err());
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(Checkpoint::decode(&bad, 8).is_err(), "bit {bit}");
            assert!(Checkpoint::decode(&good[..bit / 8], 8).is_err(), "{} bytes", bit / 8);
        }
    }
}
