//! A tree in memory that loses what was not flushed: the simplest thing that keeps the contract of `Tree`.

use bytes::Bytes;
use parking_lot::Mutex;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use undb_engine::Result;
use undb_engine::tree::entry::{Entry, Place};
use undb_engine::tree::*;
use undb_types::{KeyRange, LogId};

#[derive(Clone, Default)]
struct Content {
    rows: BTreeMap<Bytes, (RecordMeta, Bytes)>,
    system: BTreeMap<Bytes, Bytes>,
    applied: Applied,
}

/// What survives.
#[derive(Default)]
pub struct MemDisk(Mutex<Content>);

pub struct MemTree {
    disk: Arc<MemDisk>,
    content: Mutex<Content>,
    /// Behind which keys system records were scanned for.
    pub system_scans: Mutex<Vec<Option<Bytes>>>,
    /// How often a key was looked up.
    pub looks: Mutex<u32>,
    /// How often a system record was looked up.
    pub system_looks: Mutex<u32>,
    /// Makes the next write fail.
    pub fails_once: Mutex<bool>,
}

impl MemTree {
    pub fn open(disk: Arc<MemDisk>) -> MemTree {
        let content = Mutex::new(disk.0.lock().clone());
        let (system_scans, looks, system_looks, fails_once) = Default::default();
        MemTree { disk, content, system_scans, looks, system_looks, fails_once }
    }
}

/// A moment inside [`Tree::write`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WritePoint {
    BeforeChange,
    AfterChange,
}

type Interruption = (WritePoint, Box<dyn FnOnce()>);

thread_local! {
    static INTERRUPTION: RefCell<Option<Interruption>> = const { RefCell::new(None) };
}

/// Runs `work` inside this thread's next write, as another thread could.
pub fn interrupt_next_write(point: WritePoint, work: impl FnOnce() + 'static) {
    let interruption: Interruption = (point, Box::new(work));
    INTERRUPTION.set(Some(interruption));
}

fn reach(point: WritePoint) {
    if let Some((_, work)) = INTERRUPTION.with_borrow_mut(|next| next.take_if(|(at, _)| *at == point)) {
        work();
    }
}

fn row(key: &Bytes, (meta, value): &(RecordMeta, Bytes), keys_only: bool) -> Row {
    Row { key: key.clone(), meta: *meta, value: (!keys_only).then(|| value.clone()) }
}

impl Content {
    fn system_page(&self, prefix: &[u8], start_after: Option<&[u8]>, limit: usize) -> Vec<(Bytes, Bytes)> {
        let from = match start_after {
            Some(key) => Bound::Excluded(Bytes::copy_from_slice(key)),
            None => Bound::Included(Bytes::copy_from_slice(prefix)),
        };
        let records = self.system.range((from, Bound::Unbounded));
        let under = records.skip_while(|(k, _)| &k[..] < prefix).take_while(|(k, _)| k.starts_with(prefix));
        under.take(limit).map(|(k, v)| (k.clone(), v.clone())).collect()
    }
}

impl Tree for MemTree {
    fn applied(&self) -> Applied {
        self.content.lock().applied.clone()
    }

    fn durable(&self) -> Option<LogId> {
        self.disk.0.lock().applied.log_id
    }

    fn get(&self, key: &[u8]) -> Result<Option<Row>> {
        let content = self.content.lock();
        Ok(content.rows.get_key_value(key).map(|(key, record)| row(key, record, false)))
    }

    fn get_all(&self, keys: &[Bytes], wants: &mut Wants<'_>) -> Result<Vec<Option<Row>>> {
        let content = self.content.lock();
        let mut found = |key: &Bytes| content.rows.get(key).map(|record| row(key, record, !wants(&record.0)));
        Ok(keys.iter().map(&mut found).collect())
    }

    fn meta(&self, key: &[u8]) -> Result<Option<RecordMeta>> {
        *self.looks.lock() += 1;
        Ok(self.content.lock().rows.get(key).map(|(meta, _)| *meta))
    }

    fn scan(&self, range: &KeyRange, reverse: bool, keys_only: bool) -> Result<Rows<'static>> {
        let content = self.content.lock();
        let inside = content.rows.iter().filter(|(key, _)| range.contains(key));
        let mut rows: Vec<_> = inside.map(|(key, record)| Ok(row(key, record, keys_only))).collect();
        if reverse {
            rows.reverse();
        }
        Ok(Box::new(rows.into_iter()))
    }

    fn pin(&self) -> Result<Option<Box<dyn PinnedTree>>> {
        Ok(Some(Box::new(MemPin(self.content.lock().clone()))))
    }

    fn system(&self, key: &[u8]) -> Result<Option<Bytes>> {
        *self.system_looks.lock() += 1;
        Ok(self.content.lock().system.get(key).cloned())
    }

    fn scan_system(
        &self,
        prefix: &[u8],
        start_after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        self.system_scans.lock().push(start_after.map(Bytes::copy_from_slice));
        Ok(self.content.lock().system_page(prefix, start_after, limit))
    }

    fn write(&self, batch: TreeBatch) -> Result<()> {
        if std::mem::take(&mut *self.fails_once.lock()) {
            return Err(undb_engine::EngineError::DiskFull { what: "a test".into() });
        }
        reach(WritePoint::BeforeChange);
        let mut content = self.content.lock();
        for op in batch.ops {
            match op {
                TreeOp::Put { key, meta, value, .. } => {
                    content.rows.insert(key, (meta, value));
                }
                TreeOp::SetMeta { key, meta } => {
                    if let Some(record) = content.rows.get_mut(&key) {
                        record.0 = meta;
                    }
                }
                TreeOp::Delete { key } => {
                    content.rows.remove(&key);
                }
            }
        }
        for (key, value) in batch.system.iter() {
            match value {
                Some(value) => content.system.insert(key.to_vec().into(), value.to_vec().into()),
                None => content.system.remove(key),
            };
        }
        content.applied = batch.applied;
        drop(content);
        reach(WritePoint::AfterChange);
        Ok(())
    }

    fn flush(&self) -> Result<Option<LogId>> {
        let content = self.content.lock();
        *self.disk.0.lock() = content.clone();
        Ok(content.applied.log_id)
    }

    fn snapshot(&self) -> Result<Arc<dyn TreeSnapshot>> {
        self.flush()?;
        Ok(Arc::new(MemSnapshot(self.content.lock().clone())))
    }

    fn install(&self, applied: Applied, items: &mut dyn Iterator<Item = Result<Item>>) -> Result<()> {
        let mut next = Content { applied, ..Default::default() };
        for item in items {
            match item? {
                Item::Row(Row { key, meta, value }) => {
                    next.rows.insert(key, (meta, value.unwrap_or_default()));
                }
                Item::Staged(..) => unreachable!("this tree has no data files"),
                Item::System(key, value) => {
                    next.system.insert(key, value);
                }
            }
        }
        *self.content.lock() = next;
        self.flush()?;
        Ok(())
    }

    fn stats(&self) -> TreeStats {
        let content = self.content.lock();
        let live_bytes = content.rows.iter().map(|(key, (_, value))| (key.len() + value.len()) as u64).sum();
        TreeStats { keys: content.rows.len() as u64, live_bytes }
    }
}

struct MemPin(Content);

fn found((key, (meta, value)): (&Bytes, &(RecordMeta, Bytes))) -> Found {
    (key.clone(), Entry { meta: *meta, place: Place::Inline(value.clone()) })
}

impl MemPin {
    fn within(&self, range: &KeyRange) -> Vec<Result<Found>> {
        self.0.rows.iter().filter(|(key, _)| range.contains(key)).map(found).map(Ok).collect()
    }
}

impl TreeReader for MemPin {
    fn find(&self, key: &Bytes) -> Result<Option<Found>> {
        Ok(self.0.rows.get_key_value(key).map(found))
    }

    fn range(&self, range: &KeyRange) -> Result<Entries> {
        Ok(Box::new(self.within(range).into_iter()))
    }

    fn values(&self, wanted: &[Found], _: Caching) -> Result<Vec<Bytes>> {
        let value = |(_, entry): &Found| match &entry.place {
            Place::Inline(value) => value.clone(),
            Place::At(_) => unreachable!("this tree has no data files"),
        };
        Ok(wanted.iter().map(value).collect())
    }
}

impl PinnedTree for MemPin {
    fn range_back(&self, range: &KeyRange) -> Result<Entries> {
        Ok(Box::new(self.within(range).into_iter().rev()))
    }
}

struct MemSnapshot(Content);

impl TreeSnapshot for MemSnapshot {
    fn applied(&self) -> Applied {
        self.0.applied.clone()
    }

    fn rows(&self, start_after: Option<&[u8]>) -> Result<Rows<'_>> {
        let from = match start_after {
            Some(key) => Bound::Excluded(Bytes::copy_from_slice(key)),
            None => Bound::Unbounded,
        };
        let rows = self.0.rows.range((from, Bound::Unbounded));
        Ok(Box::new(rows.map(|(key, record)| Ok(row(key, record, false)))))
    }

    fn system(&self, start_after: Option<&[u8]>, limit: usize) -> Result<Vec<(Bytes, Bytes)>> {
        Ok(self.0.system_page(b"", start_after, limit))
    }
}
