//! The names of pages, and a cache of recently used ones.

use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::HashMap;
use undb_sdk::Key;

const PAGE_TAG: u8 = 3;
/// The size of each half of the cache.
const HALF_BYTES_MAX: usize = 8 << 20;
/// A larger page holds one large value, and would displace many that are read more often.
const PAGE_BYTES_MAX: usize = 64 << 10;
const ENTRY_BYTES: usize = 96;

/// Both numbers are random, so the pair identifies a page among all tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct PageId {
    /// Identifies the collection. A key gets a new generation each time it is created.
    pub generation: u64,
    /// Identifies the page within its collection.
    pub number: u64,
}

impl PageId {
    /// Returns the prefix of the sort keys of a generation's pages.
    pub fn prefix(generation: u64) -> Bytes {
        [&[PAGE_TAG][..], &generation.to_be_bytes()].concat().into()
    }

    /// Returns the key of the page's record.
    pub fn key(self, collection: &Bytes) -> Key {
        let sort = [&[PAGE_TAG][..], &self.generation.to_be_bytes(), &self.number.to_be_bytes()].concat();
        Key::new(collection.clone(), Bytes::from(sort))
    }
}

/// Keeps pages in two halves. When the newer half is full, it replaces the older one.
#[derive(Default)]
pub struct PageCache(Mutex<Halves>);

#[derive(Default)]
struct Halves {
    newer: HashMap<PageId, Bytes>,
    newer_bytes: usize,
    older: HashMap<PageId, Bytes>,
}

impl Halves {
    fn insert(&mut self, id: PageId, page: Bytes) {
        if self.newer_bytes > HALF_BYTES_MAX {
            self.older = std::mem::take(&mut self.newer);
            self.newer_bytes = 0;
        }
        self.newer_bytes += page.len() + ENTRY_BYTES;
        self.newer.insert(id, page);
    }
}

impl PageCache {
    /// Returns a page if it is cached.
    pub fn get(&self, id: PageId) -> Option<Bytes> {
        let mut halves = self.0.lock();
        if let Some(page) = halves.newer.get(&id) {
            return Some(page.clone());
        }
        let page = halves.older.remove(&id)?;
        halves.insert(id, page.clone());
        Some(page)
    }

    /// Keeps a copy of a page, because a slice would keep the whole response that it came in.
    pub fn insert(&self, id: PageId, page: &[u8]) {
        if page.len() <= PAGE_BYTES_MAX {
            let page = Bytes::copy_from_slice(page);
            self.0.lock().insert(id, page);
        }
    }

    /// Forgets a page that has been replaced.
    pub fn remove(&self, id: PageId) {
        let mut halves = self.0.lock();
        halves.older.remove(&id);
        if let Some(page) = halves.newer.remove(&id) {
            halves.newer_bytes -= page.len() + ENTRY_BYTES;
        }
    }
}
