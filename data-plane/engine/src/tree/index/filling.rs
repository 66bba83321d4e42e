//! Pairs on their way into a content that nobody sees yet: a few at a time, since all who write share a store's memory.

use super::content::{Changes, Content, State};
use crate::error::Result;
use crate::tree::SystemChanges;
use crate::tree::shared::Shared;
use std::sync::Arc;

/// So much is written at once.
const BATCH_BYTES: u64 = 1 << 20;

/// Fills a content.
pub struct Filling<'a> {
    shared: &'a Shared,
    /// What is filled.
    pub content: Arc<Content>,
    changes: Changes,
}

impl<'a> Filling<'a> {
    /// Begins to fill a content.
    pub fn new(shared: &'a Shared, content: Arc<Content>) -> Filling<'a> {
        Filling { shared, content, changes: Changes::default() }
    }

    /// Adds a pair.
    pub fn add(&mut self, key: Vec<u8>, value: Vec<u8>) -> Result<()> {
        self.changes.add(&[self.content.prefix(), &key], Some(&[&value]));
        if self.changes.bytes >= BATCH_BYTES { self.write() } else { Ok(()) }
    }

    /// Writes what waits.
    pub fn write(&mut self) -> Result<()> {
        self.shared.help_out()?;
        self.content.fill(std::mem::take(&mut self.changes));
        Ok(())
    }

    /// Writes what waits, together with what the content reflects.
    pub fn end(&mut self, reflect: impl FnOnce(&mut State)) {
        self.content.write(std::mem::take(&mut self.changes), &SystemChanges::default(), reflect);
    }
}
