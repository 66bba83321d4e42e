//! Fills a content that nobody reads yet, in bounded memory.
//!
//! Keys that are higher than all earlier keys form a *sequence*. A sequence that grows large is written directly as tables of
//! the index (`undb_index::Ingestion`). Everything else goes through the memtable, which all contents share: small sequences, so
//! that a small shard has no table of its own, and keys that are out of order.
//!
//! ## Invariants
//! - No other key of the filling lies inside the current sequence. A key that would lie there ends the sequence first, so the
//!   last value of a key always wins.

use super::content::{Changes, Content, State, prefix};
use crate::error::Result;
use crate::tree::SystemChanges;
use crate::tree::shared::Shared;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use undb_index::{IndexError, Ingestion, WhileCompacting};
use undb_vfs::{is_in_background, without_yielding, yield_cpu};

/// The size of a batch for the memtable.
const BATCH_BYTES: u64 = 1 << 20;
/// The same in background mode. All writers of the store wait while a batch is inserted.
const BACKGROUND_BATCH_BYTES: u64 = 16 << 10;
/// A sequence of this size gets its own tables. The size is lower where flushes write smaller tables too.
const INGESTED_BYTES_MIN: u64 = 2 << 20;

/// Fills a content.
pub struct Filling<'a> {
    shared: &'a Shared,
    /// What is filled.
    pub content: Arc<Content>,
    while_compacting: WhileCompacting,
    /// Pairs that wait for the memtable.
    changes: Changes,
    batch_bytes: u64,
    /// The first index key of the current sequence, or empty if there is no sequence.
    first: Vec<u8>,
    /// The highest index key so far.
    highest: Vec<u8>,
    /// The end of the sequence, which is not written yet.
    pending: Pairs,
    pending_bytes_max: usize,
    /// Holds the beginning of a large sequence.
    ingestion: Option<Ingestion<'a>>,
    /// The index key that is being added; kept for its memory.
    key: Vec<u8>,
}

impl<'a> Filling<'a> {
    /// Begins to fill a content.
    pub fn new(shared: &'a Shared, content: Arc<Content>) -> Filling<'a> {
        let memtable_bytes = shared.memtable_bytes.load(Ordering::Relaxed);
        Filling {
            shared,
            content,
            while_compacting: WhileCompacting::Wait,
            changes: Changes::default(),
            batch_bytes: if is_in_background() { BACKGROUND_BATCH_BYTES } else { BATCH_BYTES },
            first: Vec::new(),
            highest: Vec::new(),
            pending: Pairs::default(),
            pending_bytes_max: INGESTED_BYTES_MIN.min(memtable_bytes / 4) as usize,
            ingestion: None,
            key: Vec::new(),
        }
    }

    /// The same for a caller that holds up requests, and so must not wait for a step of compaction.
    pub fn urgent(shared: &'a Shared, content: Arc<Content>) -> Filling<'a> {
        Filling { while_compacting: WhileCompacting::AddOnTop, ..Filling::new(shared, content) }
    }

    /// Adds a pair. The key and the value are the concatenations of their parts.
    pub fn add(&mut self, key: &[&[u8]], value: &[&[u8]]) -> Result<()> {
        self.key.clear();
        self.key.extend_from_slice(self.content.prefix());
        key.iter().for_each(|part| self.key.extend_from_slice(part));
        if self.key > self.highest {
            std::mem::swap(&mut self.key, &mut self.highest);
            self.extend_sequence(value)?;
        } else {
            if self.key >= self.first {
                self.end_sequence()?;
            }
            self.changes.add(&[&self.key], Some(value));
        }
        if self.changes.bytes >= self.batch_bytes { self.write_changes() } else { Ok(()) }
    }

    /// Writes all pairs that wait. They are durable after the next flush.
    pub fn write(&mut self) -> Result<()> {
        self.end_sequence()?;
        self.write_changes()
    }

    /// The same, together with what the content reflects.
    pub fn end(&mut self, reflect: impl FnOnce(&mut State)) -> Result<()> {
        self.write()?;
        self.content.write(Changes::default(), &SystemChanges::default(), reflect);
        Ok(())
    }

    /// Adds the key `highest` to the sequence.
    fn extend_sequence(&mut self, value: &[&[u8]]) -> Result<()> {
        if self.first.is_empty() {
            self.first.extend_from_slice(&self.highest);
        }
        self.pending.push(&self.highest, value);
        if self.pending.bytes.len() < self.pending_bytes_max {
            return Ok(());
        }
        if self.ingestion.is_none() {
            // The index refuses if a split is repeated, or while a range delete from the start of the store is not flushed.
            self.ingestion =
                self.shared.index.index.ingest(&self.first, &prefix(self.content.generation + 1));
        }
        self.write_pending()
    }

    /// Moves the pending pairs to the ingestion. If there is none, they go to the memtable, which ends the sequence.
    fn write_pending(&mut self) -> Result<()> {
        match &mut self.ingestion {
            Some(ingestion) => {
                let added = self.pending.iter().try_for_each(|(key, value)| ingestion.add(key, value));
                self.poison_unless_full(added)?;
            }
            None => {
                let pending = std::mem::take(&mut self.pending);
                for (key, value) in pending.iter() {
                    self.changes.add(&[key], Some(&[value]));
                    if self.changes.bytes >= self.batch_bytes {
                        self.write_changes()?;
                    }
                }
                self.pending = pending;
                self.first.clear();
            }
        }
        self.pending.clear();
        Ok(())
    }

    fn end_sequence(&mut self) -> Result<()> {
        self.write_pending()?;
        self.first.clear();
        let Some(ingestion) = self.ingestion.take() else { return Ok(()) };
        self.shared.check_poison()?;
        // Compactions, flushes and repairs wait for the locks that this holds, so it yields only as maintenance does.
        let (is_urgent, while_compacting) = (!is_in_background(), self.while_compacting);
        let finish = || self.shared.log.in_background(is_urgent, || ingestion.finish(while_compacting)).0;
        self.poison_unless_full(without_yielding(finish))
    }

    fn write_changes(&mut self) -> Result<()> {
        // It has work only when maintenance is behind, and then writers depend on that work.
        without_yielding(|| self.shared.help_out())?;
        self.content.fill(std::mem::take(&mut self.changes));
        yield_cpu();
        Ok(())
    }

    /// An ingestion that fails counts like a flush that fails.
    fn poison_unless_full(&self, result: Result<(), IndexError>) -> Result<()> {
        result.map_err(|error| self.shared.poison_unless_full(error.into()))
    }
}

/// Pairs in one buffer.
#[derive(Default)]
struct Pairs {
    bytes: Vec<u8>,
    /// Where each key and each value ends.
    ends: Vec<(usize, usize)>,
}

impl Pairs {
    fn push(&mut self, key: &[u8], value: &[&[u8]]) {
        self.bytes.extend_from_slice(key);
        let key_end = self.bytes.len();
        value.iter().for_each(|part| self.bytes.extend_from_slice(part));
        self.ends.push((key_end, self.bytes.len()));
    }

    fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut start = 0;
        self.ends.iter().map(move |&(key_end, end)| {
            (&self.bytes[std::mem::replace(&mut start, end)..key_end], &self.bytes[key_end..end])
        })
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
    }
}
