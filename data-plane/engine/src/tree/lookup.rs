//! Gets in two steps: each get looks up its keys, and then the values of all gets are read from the disk together.
//!
//! A get of one key that is served alone takes neither step, and so needs no pin (`separated.rs: get_one`).
//!
//! ## Invariants
//! - A lookup with unread values holds a pin, so they stay readable even if garbage collection moves them.
//! - A value that cannot be read fails only the lookups that want it.
//! - A thread that must not wait reads each value during the lookup, and so gives up at the first one that is not in memory.

use super::entry::Entry;
use super::separated::IndexTree;
use super::{Found, Row, Wants};
use crate::error::Result;
use crate::gc::pins::Pin;
use bytes::Bytes;

/// The rows of one get as of one moment, before [`Tree::read_values`](super::Tree::read_values) completes them.
/// It keeps files from being deleted, so it must be short-lived.
#[derive(Default)]
pub struct Lookup {
    /// One element for each key.
    pub(crate) rows: Vec<Option<Row>>,
    /// The values that are still to be read, each with the index of its row.
    unread: Vec<(usize, Found)>,
    _pin: Option<Pin>,
}

impl Lookup {
    /// Wraps rows that already have their values.
    pub(crate) fn complete(rows: Vec<Option<Row>>) -> Lookup {
        Lookup { rows, unread: Vec::new(), _pin: None }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.unread.is_empty()
    }
}

pub(super) fn look_up(tree: &IndexTree, keys: &[Bytes], wants: &mut Wants<'_>) -> Result<Lookup> {
    tree.health.check_readable()?;
    // IMPORTANT: the pin comes first, or a file that an entry points into may be gone.
    let pin = tree.shared.pins.pin();
    let content = tree.content();
    let view = (keys.len() > 1).then(|| content.view());
    let defers_values = undb_vfs::is_waiting_allowed();
    let (mut rows, mut unread) = (Vec::with_capacity(keys.len()), Vec::new());
    for (nth, key) in keys.iter().enumerate() {
        let entry = match &view {
            Some(view) => view.get_user(key)?,
            None => content.get_user(key)?,
        };
        let Some(entry) = entry else {
            rows.push(None);
            continue;
        };
        let mut row = Row { key: key.clone(), meta: entry.meta, value: None };
        if wants(&entry.meta) {
            if defers_values && entry.pointer().is_some() {
                unread.push((nth, (key.clone(), entry)));
            } else {
                row.value = Some(tree.shared.values.read(tree.group, key, &entry)?);
            }
        }
        rows.push(Some(row));
    }
    let pin = (!unread.is_empty()).then_some(pin);
    Ok(Lookup { rows, unread, _pin: pin })
}

pub(super) fn read_values(tree: &IndexTree, lookups: Vec<Lookup>) -> Vec<Result<Vec<Option<Row>>>> {
    let wanted: Vec<Found> =
        lookups.iter().flat_map(|lookup| &lookup.unread).map(|(_, found)| found.clone()).collect();
    let mut values = tree.shared.values.read_points(tree.group, &wanted).into_iter();
    let complete = |mut lookup: Lookup| -> Result<Vec<Option<Row>>> {
        // A lookup that fails early must not leave its other values to the next lookup.
        let own_values: Vec<_> = values.by_ref().take(lookup.unread.len()).collect();
        for ((nth, (key, entry)), value) in lookup.unread.iter().zip(own_values) {
            let value = value.or_else(|error| read_moved(tree, key, entry).unwrap_or(Err(error)))?;
            lookup.rows[*nth] = Some(Row { key: key.clone(), meta: entry.meta, value: Some(value) });
        }
        Ok(lookup.rows)
    };
    lookups.into_iter().map(complete).collect()
}

/// Reads an unreadable value at its new location, if a repair or garbage collection has moved it since the lookup.
fn read_moved(tree: &IndexTree, key: &[u8], old: &Entry) -> Option<Result<Bytes>> {
    let new = tree.entry(key).ok()??;
    (new.meta == old.meta && new.place != old.place).then(|| tree.shared.values.read(tree.group, key, &new))
}
