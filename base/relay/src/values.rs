//! Named values that one proxy leaves for the others. The oldest value is evicted first.

use crate::memory::{ENTRY_BYTES, Limit, Reserved};
use bytes::Bytes;
use std::collections::{BTreeMap, HashMap};

pub(crate) struct Values {
    limit: Limit,
    by_name: HashMap<Bytes, Entry>,
    by_age: BTreeMap<u64, Bytes>,
    bytes: usize,
    next: u64,
}

struct Entry {
    value: Bytes,
    order: u64,
    reserved: Reserved,
}

impl Values {
    pub fn new(limit: Limit) -> Self {
        Self { limit, by_name: HashMap::new(), by_age: BTreeMap::new(), bytes: 0, next: 0 }
    }

    /// Returns false if the values of other tables leave no room. One table may use half of the limit.
    pub fn put(&mut self, name: Bytes, value: Bytes) -> bool {
        self.remove(&name);
        let bytes = name.len() + value.len();
        let reserved = loop {
            let fits = self.bytes + bytes + ENTRY_BYTES <= self.limit.bytes / 2;
            if let Some(reserved) = fits.then(|| self.limit.reserve(bytes)).flatten() {
                break reserved;
            }
            let Some((_, oldest)) = self.by_age.pop_first() else { return false };
            self.remove(&oldest);
        };
        self.bytes += reserved.num_permits();
        self.next += 1;
        self.by_age.insert(self.next, name.clone());
        self.by_name.insert(name, Entry { value, order: self.next, reserved });
        true
    }

    pub fn get(&self, name: &[u8]) -> Option<Bytes> {
        self.by_name.get(name).map(|entry| entry.value.clone())
    }

    pub fn forget(&mut self, prefix: &[u8]) {
        let names: Vec<Bytes> =
            self.by_name.keys().filter(|name| name.starts_with(prefix)).cloned().collect();
        names.iter().for_each(|name| self.remove(name));
    }

    fn remove(&mut self, name: &[u8]) {
        if let Some(entry) = self.by_name.remove(name) {
            self.by_age.remove(&entry.order);
            self.bytes -= entry.reserved.num_permits();
        }
    }
}
