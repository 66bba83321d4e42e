//! A map by name whose copies share all that they have in common: an [`IdMap`] by a hash of the name.

use crate::IdMap;
use std::collections::{BTreeMap, BTreeSet};

/// The methods are those of `BTreeMap<String, V>`, and `changed_since`.
#[derive(Clone, Debug, PartialEq)]
pub struct NameMap<V> {
    /// The names of one hash; none is empty.
    buckets: IdMap<BTreeMap<String, V>>,
}

impl<V> Default for NameMap<V> {
    fn default() -> Self {
        Self { buckets: IdMap::new() }
    }
}

impl<V: Clone> NameMap<V> {
    pub fn is_empty(&self) -> bool {
        self.buckets.is_empty()
    }

    pub fn get(&self, name: &str) -> Option<&V> {
        self.buckets.get(&hash(name))?.get(name)
    }

    pub fn contains_key(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// By name. It sorts them all first.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.buckets.values().flatten().collect::<BTreeMap<_, _>>().into_values()
    }

    /// At least the names that were written or removed since `old` was a copy of this.
    pub(crate) fn changed_since<'a>(&'a self, old: &'a Self) -> BTreeSet<&'a String> {
        let hashes = self.buckets.changed_since(&old.buckets);
        let buckets = hashes.iter().flat_map(|hash| [old.buckets.get(hash), self.buckets.get(hash)]);
        buckets.flatten().flat_map(BTreeMap::keys).collect()
    }

    pub(crate) fn insert(&mut self, name: String, value: V) {
        self.buckets.get_or_insert_with(hash(&name), BTreeMap::new).insert(name, value);
    }

    pub(crate) fn remove(&mut self, name: &str) -> Option<V> {
        let bucket = self.buckets.get_mut(&hash(name))?;
        let removed = bucket.remove(name);
        if bucket.is_empty() {
            self.buckets.remove(&hash(name));
        }
        removed
    }
}

/// FNV-1a. It is never written down, and names that collide only share a bucket.
fn hash(name: &str) -> u64 {
    name.bytes()
        .fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3))
}
