//! Directories of older builds, with an index for each tree: copied into the store's index at the first start.
//!
//! ```text
//!   trees/11-101-3/ INDEX, *.tbl              an index of a tree; or
//!                   current, v7, tables/      one of the `lsm-tree` crate, which trees had before
//!   index/                                    the store's in the making; a crash leaves it, and it is made again
//!   MANIFEST of format 3                      from here on that is the one, and the directories are deleted
//! ```
//! Until then nothing of the old changes, so the older build can still start. It is kept out by the format of the manifest, and
//! only where there is room for the copies.
//!
//! A tree that cannot be read is damaged afterwards as it was before, and its directory stays until it is dropped.

use super::{Content, Filling};
use crate::error::{EngineError, Result};
use crate::manifest::{Manifest, TreeRecord};
use crate::tree::shared::{INDEX_DIR, Shared, TREES_DIR, damage, side_by_side, tree_name};
use lsm_tree::{AbstractTree, Config, Guard, SequenceNumberCounter};
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use undb_index::{Index, IndexOptions, IndexShared, LIST_FILE};
use undb_types::GroupId;
use undb_vfs::{Fs, OpenHow};

/// An index of the `lsm-tree` crate has this file.
const OLD_LIST_FILE: &str = "current";
/// Where that has its tables.
const OLD_TABLES_DIR: &str = "tables";
/// What merges of the new index take beside it for a moment, at most.
const MERGE_BYTES: u64 = 128 << 20;

fn failed(error: std::io::Error) -> EngineError {
    EngineError::io("convert the indexes of an older build", error)
}

fn own_trees(manifest: &Manifest) -> impl Iterator<Item = (GroupId, TreeRecord)> {
    manifest.trees.iter().filter(|(_, tree)| tree.kind.is_indexed()).map(|(group, tree)| (*group, *tree))
}

/// Refuses where the old indexes would not fit a second time, and deletes what a conversion that broke off has left.
pub fn prepare(fs: &dyn Fs, engine_dir: &Path, manifest: &Manifest) -> Result<()> {
    let new_dir = engine_dir.join(INDEX_DIR);
    if fs.exists(&new_dir).map_err(failed)? {
        fs.remove_dir_all(&new_dir).map_err(failed)?;
    }
    let mut bytes = 0;
    for (group, tree) in own_trees(manifest) {
        let dir = engine_dir.join(TREES_DIR).join(tree_name(group, tree.generation));
        bytes += table_bytes(fs, &dir)? + table_bytes(fs, &dir.join(OLD_TABLES_DIR))?;
    }
    let (needed, free) = (bytes + bytes.min(MERGE_BYTES), fs.space(engine_dir).map_err(failed)?.free);
    if bytes == 0 || needed <= free {
        return Ok(());
    }
    let what = format!(
        "converting the indexes of an older build: it needs {needed} bytes, but only {free} are free. \
         Nothing was changed: free some space, or start the older build"
    );
    Err(EngineError::DiskFull { what })
}

/// Bytes of the tables in a directory, which may not be there.
fn table_bytes(fs: &dyn Fs, dir: &Path) -> Result<u64> {
    if !fs.exists(dir).map_err(failed)? {
        return Ok(0);
    }
    let mut bytes = 0;
    let is_table = |name: &String| name.ends_with(".tbl") || dir.ends_with(OLD_TABLES_DIR);
    for name in fs.list(dir).map_err(failed)?.into_iter().filter(is_table) {
        // What cannot be opened is met again, and said, when it is read.
        bytes += fs.open(&dir.join(&name), OpenHow::Read).and_then(|file| file.len()).unwrap_or(0);
    }
    Ok(bytes)
}

/// Copies all old indexes, and makes the manifest say so.
pub fn convert(shared: &Arc<Shared>) -> Result<()> {
    let begin = std::time::Instant::now();
    let trees: Vec<_> = own_trees(&shared.manifest()).collect();
    let count = trees.len();
    side_by_side(trees, |(group, tree)| {
        let content = Arc::new(Content::new(&shared.index, group, tree.generation));
        match copy(shared, &shared.tree_dir(group, tree.generation), &content) {
            Err(EngineError::Corrupt { what, detail }) => {
                tracing::error!(%group, what, detail, "corrupted tree was not converted");
                content.condemn(&format!("{what}: {detail}"));
                Ok(())
            }
            copied => copied,
        }
    })?;
    // IMPORTANT: all of it, before the manifest says that it is there.
    shared.flush()?;
    shared.change_manifest(|_| {})?;
    if count > 0 {
        tracing::info!(trees = count, took = ?begin.elapsed(), "indexes converted into one");
    }
    Ok(())
}

/// Copies one tree, with what it reflects: that is written as it was.
fn copy(shared: &Shared, dir: &Path, content: &Arc<Content>) -> Result<()> {
    let mut filling = Filling::new(shared, Arc::clone(content));
    let exists = |path: PathBuf| shared.fs.exists(&path).map_err(failed);
    if exists(dir.join(LIST_FILE))? {
        let caches = IndexShared::new(0, 16);
        let old = Index::open_in(Arc::clone(&shared.fs), dir, &caches, IndexOptions::default());
        for pair in old.map_err(|e| damage(dir, e.into()))?.range(Bound::Unbounded, Bound::Unbounded) {
            let (key, value) = pair.map_err(|e| damage(dir, e.into()))?;
            filling.add(&[&key], &[&value])?;
        }
    } else if exists(dir.join(OLD_LIST_FILE))? {
        let unreadable = |error: lsm_tree::Error| match error {
            lsm_tree::Error::Io(source) => damage(dir, EngineError::io("read an old index", source)),
            other => EngineError::corrupt(dir.display().to_string(), format!("old index: {other:?}")),
        };
        let numbers = (SequenceNumberCounter::new(1), SequenceNumberCounter::default());
        let native = shared.fs.native_dir(dir).map_err(failed)?;
        let old = Config::new(native, numbers.0, numbers.1).open().map_err(unreadable)?;
        for guard in old.range::<Vec<u8>, _>(.., lsm_tree::SeqNo::MAX, None) {
            let (key, value) = guard.into_inner().map_err(unreadable)?;
            filling.add(&[&key], &[&value])?;
        }
    } else {
        return Err(EngineError::corrupt(dir.display().to_string(), "the tree's index is missing"));
    }
    filling.write()
}
