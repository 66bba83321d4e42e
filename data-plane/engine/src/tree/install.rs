//! Installing a snapshot: a new content beside the old one, then one atomic switch of the manifest.
//!
//! A crash before the switch leaves the old content, one after it the new; the next open deletes the other. A transfer that
//! breaks off is tried again from its beginning, so what it wrote is deleted at once.

use super::entry::{Entry, Place, SYSTEM_PREFIX, USER_PREFIX};
use super::index::{Content, Filling};
use super::ledger::{Ledger, check_key};
use super::separated::IndexTree;
use super::shared::Switch;
use super::{Applied, Item, Row};
use crate::error::{EngineError, Result};
use crate::gc::codec::Codec;
use crate::gc::output::Output;
use bytes::Bytes;
use std::sync::Arc;
use undb_vfs::RowYielder;

/// Replaces the content of `tree`. Nobody waits for it: items come as slowly as a network.
pub(super) fn install(
    tree: &IndexTree,
    applied: Applied,
    items: &mut dyn Iterator<Item = Result<Item>>,
) -> Result<()> {
    tree.check_usable()?;
    let shared = &tree.shared;
    let generation = shared.reserve_generation()?;
    let mut build = Build::new(tree, generation);
    build.add_all(items)?;
    build.finish(applied)?;
    let Build { filling, mut output, ledger, .. } = build;
    shared.switch(Switch { group: tree.group, from: tree.generation(), to: generation }, output.sync()?)?;
    tree.switch(filling.content, &ledger);
    // IMPORTANT: behind the switch. From here on the tree's counts say what lives in the files.
    drop(output);
    Ok(())
}

/// A content in the making. It is deleted unless it is switched to.
struct Build<'a> {
    tree: &'a IndexTree,
    filling: Filling<'a>,
    ledger: Ledger,
    output: Output<'a>,
    last_row_key: Bytes,
    /// The entry that is being added, without its inline value; kept for its memory.
    head: Vec<u8>,
}

impl<'a> Build<'a> {
    fn new(tree: &'a IndexTree, generation: u64) -> Self {
        let content = Content::new(&tree.shared.index, tree.group, generation);
        content.set_doomed(true);
        let filling = Filling::new(&tree.shared, Arc::new(content));
        Build {
            tree,
            filling,
            ledger: Ledger::default(),
            output: Output::new(&tree.shared, 0, 0, Codec::Raw),
            last_row_key: Bytes::new(),
            head: Vec::new(),
        }
    }

    fn add_all(&mut self, items: &mut dyn Iterator<Item = Result<Item>>) -> Result<()> {
        let mut yielder = RowYielder::default();
        for item in items {
            self.add(item?)?;
            // The writers of data files and tables yield by bytes.
            yielder.count_row(0);
        }
        Ok(())
    }

    fn add(&mut self, item: Item) -> Result<()> {
        match item {
            Item::System(key, value) => {
                check_key(&key)?;
                self.filling.add(&[&SYSTEM_PREFIX, &key], &[&value])
            }
            Item::Row(row) => self.add_row(row),
            Item::Staged(key, meta, pointer) => {
                self.add_entry(key, Entry { meta, place: Place::At(pointer) })
            }
        }
    }

    fn add_row(&mut self, row: Row) -> Result<()> {
        let value = row.value.ok_or_else(|| EngineError::corrupt("snapshot", "row without a value"))?;
        let value_len =
            u32::try_from(value.len()).map_err(|_| EngineError::corrupt("snapshot", "huge value"))?;
        let meta = super::RecordMeta { value_len, ..row.meta };
        let place = if value_len >= self.tree.threshold().max(1) {
            Place::At(self.output.append(self.tree.group, &row.key, &value)?)
        } else {
            Place::Inline(value)
        };
        self.add_entry(row.key, Entry { meta, place })
    }

    fn add_entry(&mut self, key: Bytes, entry: Entry) -> Result<()> {
        check_key(&key)?;
        // A key that came twice would be counted twice.
        if key <= self.last_row_key {
            let position = self.ledger.counts.keys + 1;
            let detail = format!("row {position} is out of order: keys must be ascending and unique");
            return Err(EngineError::corrupt("snapshot", detail));
        }
        self.ledger.add(&key, &entry);
        self.head.clear();
        let inline = entry.encode_head(&mut self.head);
        self.filling.add(&[&USER_PREFIX, &key], &[&self.head, inline])?;
        self.last_row_key = key;
        Ok(())
    }

    /// Makes it durable, with what it reflects.
    fn finish(&mut self, applied: Applied) -> Result<()> {
        self.output.sync()?;
        let (content, counted) = (Arc::clone(&self.filling.content), self.ledger.as_change());
        self.filling.end(|state| {
            state.applied = applied;
            content.accept(state, &counted);
        })?;
        // Only a flush records the position and the counts. Installs that end at about the same time share one.
        let batches = content.batches();
        self.tree.shared.flush_if(|| !content.has_durable(batches))
    }
}
