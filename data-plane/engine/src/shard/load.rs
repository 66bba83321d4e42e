//! An entry that fills an empty shard with rows that did not come through the log. They are installed as a snapshot is: all or
//! none, and durable at once.

use super::expiry::{self, index_key};
use super::state::State;
use super::{Result, Shard};
use crate::error::EngineError;
use crate::tree::entry::{Entry, Place};
use crate::tree::{Applied, Item, RecordMeta, Row, system_records};
use bytes::Bytes;
use std::sync::atomic::Ordering;
use undb_types::{KeyRange, LogId};

/// What the entry says of its rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// The leader's time.
    pub now_ms: u64,
    /// Rows.
    pub keys: u64,
    /// Of their keys and values.
    pub bytes: u64,
    /// Rows with an expiry.
    pub timed_keys: u64,
}

impl Shard {
    /// Returns true if the shard has no keys, or only tombstones that nobody needs because it no longer records its changes. Blocks.
    pub fn is_empty_for_load(&self) -> Result<bool> {
        self.is_empty_with(self.stats().keys, self.tracking().is_some())
    }

    fn is_empty_with(&self, keys: u64, is_tracked: bool) -> Result<bool> {
        if keys == 0 || is_tracked {
            return Ok(keys == 0);
        }
        for row in self.tree.scan(&KeyRange::all(), false, true)? {
            if !row?.meta.is_tombstone() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Applies such an entry, under the rules of [`Shard::apply`]. Rows come in key order, and get the entry's version. False:
    /// nothing has changed, since the entry was applied before, the shard has records or locks, or another site is its primary. Blocks.
    pub fn load(
        &self,
        id: LogId,
        load: Load,
        rows: &mut dyn Iterator<Item = Result<(Bytes, Entry), EngineError>>,
    ) -> Result<bool> {
        let mut inner = self.inner.lock();
        let is_tracked = inner.state.tracking.is_some_and(|tracking| tracking.is_on());
        let may_load = self.link().access.is_primary()
            && self.locks.stats().locks == 0
            && self.is_empty_with(inner.state.keys, is_tracked)?;
        let Some(applied) = self.position_before(&inner, id)?.filter(|_| may_load) else {
            return Ok(false);
        };
        let Load { keys, bytes, timed_keys, now_ms } = load;
        let mut state =
            State { now_ms: inner.state.now_ms.max(now_ms), keys, bytes, timed_keys, ..inner.state.clone() };
        let version = state.next_version(self.version_base(&inner) + id.index);
        if let Some(tracking) = &mut state.tracking {
            tracking.changed = version;
        }
        let applied = Applied { log_id: Some(id), state: state.encode(inner.shape.as_deref()), ..applied };
        let tree = self.tree.as_ref();
        // The request ids stay. The expiry index has only tombstones, which the load removes.
        let system = system_records(tree, b"")
            .filter(|record| !matches!(record, Ok((key, _)) if key.starts_with(expiry::PREFIX)))
            .map(|record| record.map(|(key, value)| Item::System(key, value)));
        // A row with an expiry becomes two items, and waits here while the first is taken.
        let mut waiting = None;
        let items = std::iter::from_fn(|| {
            waiting.take().or_else(|| {
                Some(rows.next()?.map(|(key, entry)| match expiry_of(&key, &entry) {
                    Some(expiry) => {
                        waiting = Some(Ok(item(key, entry, version)));
                        expiry
                    }
                    None => item(key, entry, version),
                }))
            })
        });
        let _pending = self.recent.announce_all();
        let installed = tree.install(applied, &mut system.chain(items));
        self.first_expiry.forget();
        installed?;
        inner.names = super::names::NameCount::new(state.keys);
        inner.state = state;
        self.key_marks.clear();
        self.removals.written(id.index, false);
        self.publish(&inner);
        self.history.reset(inner.state.tracking);
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(true)
    }
}

fn item(key: Bytes, Entry { meta, place }: Entry, version: u64) -> Item {
    let meta = RecordMeta { version, ..meta };
    match place {
        Place::Inline(value) => Item::Row(Row { key, meta, value: Some(value) }),
        Place::At(pointer) => Item::Staged(key, meta, pointer),
    }
}

fn expiry_of(key: &Bytes, entry: &Entry) -> Option<Item> {
    let at_ms = Some(entry.meta.expire_at_ms).filter(|at_ms| *at_ms != 0)?;
    Some(Item::System(Bytes::copy_from_slice(&index_key(at_ms, key)), key.clone()))
}
