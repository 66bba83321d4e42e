//! Walks over a table, in both directions.

use std::sync::Arc;

use bytes::Bytes;

use super::format::Handle;
use super::{Role, Table};
use crate::block::{Block, BlockCursor, Damaged};
use crate::error::{IndexError, Result};

/// Bytes that a compaction reads ahead, of all its runs together: 256 KiB of each at the usual eight, and no more memory when
/// there are hundreds.
const AHEAD_BYTES: usize = 2 << 20;

/// Where a cursor gets its blocks.
pub(crate) enum Feed {
    /// Out of the cache, and into it.
    Cached,
    /// From the disk, many at once, past the cache: for compaction, which reads each block for the last time.
    Ahead {
        /// Where `bytes` begins in the file.
        from: u64,
        /// What was read last.
        bytes: Bytes,
        /// How much is read at once.
        len: usize,
    },
}

impl Feed {
    /// One of so many that are read at the same time.
    pub(crate) fn ahead(runs: usize) -> Feed {
        Feed::Ahead { from: 0, bytes: Bytes::new(), len: AHEAD_BYTES / runs.max(1) }
    }

    fn block(&mut self, table: &Table, handle: Handle, is_data: bool) -> Result<Block> {
        let bytes = match self {
            Feed::Cached => table.fetch(handle)?,
            // An index part lies behind its data.
            Feed::Ahead { .. } if !is_data => table.read(handle)?,
            Feed::Ahead { from, bytes, len } => {
                let span = table.span(handle)?;
                let skipped = handle.offset.checked_sub(*from).and_then(|at| usize::try_from(at).ok());
                let at = match skipped.filter(|at| at.saturating_add(span) <= bytes.len()) {
                    Some(at) => at,
                    None => {
                        let rest = usize::try_from(table.len - handle.offset).unwrap_or(usize::MAX);
                        *bytes = match table.read_span(handle.offset, span.max(rest.min(*len))) {
                            // What lies behind may have been deleted, and is then never asked for.
                            Err(IndexError::Corrupt { .. }) => table.read_span(handle.offset, span)?,
                            read => read?,
                        };
                        *from = handle.offset;
                        0
                    }
                };
                table.unpack(Role::Block, bytes.slice(at..at + span), handle.offset)?
            }
        };
        Block::new(bytes).map_err(table.damaged(handle.offset))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    Forward,
    Back,
}

/// On an entry after a call that says true.
pub(crate) struct TableCursor {
    table: Arc<Table>,
    feed: Feed,
    /// The root of the index first, a data block last; each is below the current entry of the one before it.
    path: Vec<(u64, BlockCursor)>,
}

impl TableCursor {
    pub(crate) fn new(table: Arc<Table>, feed: Feed) -> TableCursor {
        TableCursor { table, feed, path: Vec::new() }
    }

    /// The level of data blocks.
    fn bottom(&self) -> usize {
        self.table.properties.index_levels as usize
    }

    /// Runs a step of one block's cursor.
    fn on(
        &mut self,
        level: usize,
        step: impl FnOnce(&mut BlockCursor) -> std::result::Result<bool, Damaged>,
    ) -> Result<bool> {
        let Some((offset, cursor)) = self.path.get_mut(level) else { return Ok(false) };
        step(cursor).map_err(self.table.damaged(*offset))
    }

    /// Takes the block that the level above points at.
    fn load(&mut self, level: usize) -> Result<()> {
        let handle = match level.checked_sub(1) {
            None => self.table.properties.root,
            Some(above) => {
                let (offset, cursor) = &self.path[above];
                let child = cursor.value().and_then(Handle::decode_child);
                child.ok_or_else(|| self.table.corrupt(*offset, "invalid block handle"))?.0
            }
        };
        let block = self.feed.block(&self.table, handle, level == self.bottom())?;
        match self.path.get_mut(level) {
            Some((offset, cursor)) => {
                *offset = handle.offset;
                cursor.reset(block);
            }
            None => self.path.push((handle.offset, BlockCursor::new(block))),
        }
        Ok(())
    }

    /// The first entry at or above `key`.
    pub(crate) fn seek(&mut self, key: &[u8]) -> Result<bool> {
        if self.bottom() == 0 {
            return Ok(false);
        }
        for level in 0..=self.bottom() {
            self.load(level)?;
            if !self.on(level, |cursor| cursor.seek(key))? {
                // What the index says is not below the last key of a block, but may be above: then the next has it.
                return self.turn(level, Way::Forward);
            }
        }
        Ok(true)
    }

    /// The last entry below `key`; without one the last of all.
    pub(crate) fn seek_below(&mut self, key: Option<&[u8]>) -> Result<bool> {
        match key {
            Some(key) if self.seek(key)? => self.prev(),
            _ if self.bottom() == 0 => Ok(false),
            _ => {
                self.load(0)?;
                Ok(self.on(0, BlockCursor::last)? && self.descend(1, Way::Back)?)
            }
        }
    }

    pub(crate) fn next(&mut self) -> Result<bool> {
        let bottom = self.bottom();
        Ok(self.on(bottom, BlockCursor::next)? || self.turn(bottom, Way::Forward)?)
    }

    pub(crate) fn prev(&mut self) -> Result<bool> {
        let bottom = self.bottom();
        Ok(self.on(bottom, BlockCursor::prev)? || self.turn(bottom, Way::Back)?)
    }

    /// To the neighbour of the block at `level`: up until one has another entry, then down along its edge.
    fn turn(&mut self, level: usize, way: Way) -> Result<bool> {
        for up in (0..level).rev() {
            let stepped = match way {
                Way::Forward => self.on(up, BlockCursor::next)?,
                Way::Back => self.on(up, BlockCursor::prev)?,
            };
            if stepped {
                return self.descend(up + 1, way);
            }
        }
        Ok(false)
    }

    fn descend(&mut self, from: usize, way: Way) -> Result<bool> {
        for level in from..=self.bottom() {
            self.load(level)?;
            let found = match way {
                Way::Forward => self.on(level, BlockCursor::first)?,
                Way::Back => self.on(level, BlockCursor::last)?,
            };
            if !found {
                return Err(self.table.corrupt(self.path[level].0, "an empty block"));
            }
        }
        Ok(true)
    }

    /// The data block that the cursor is in.
    pub(crate) fn entry(&self) -> &BlockCursor {
        let (_, cursor) = self.path.last().expect("a cursor on an entry has a data block");
        cursor
    }
}
