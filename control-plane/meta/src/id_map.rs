//! An ordered map by id whose copies share all that they have in common.
//!
//! A copy costs nothing, a write copies one path, and what differs between two copies is found at the cost of the
//! difference. So a reader takes a copy and lets go of the lock, and nobody has to keep a list of changes for it.
//!
//! It is a trie over the digits of the id. An entry lies as high as it is alone.

use std::fmt;
use std::sync::Arc;

const DIGIT_BITS: u32 = 4;
const FANOUT: usize = 1 << DIGIT_BITS;
const LEVELS_MAX: u32 = u64::BITS / DIGIT_BITS;

/// The methods are those of `BTreeMap<u64, V>`, and `changed_since`.
pub struct IdMap<V> {
    root: Slot<V>,
    /// Digits that the greatest id has had.
    levels: u32,
    len: usize,
}

enum Slot<V> {
    Empty,
    Entry(Arc<(u64, V)>),
    Branch(Arc<[Slot<V>; FANOUT]>),
}

impl<V> IdMap<V> {
    pub const fn new() -> Self {
        Self { root: Slot::Empty, levels: 0, len: 0 }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get(&self, id: &u64) -> Option<&V> {
        let (mut slot, mut level) = (&self.root, self.levels);
        loop {
            match slot {
                Slot::Empty => return None,
                Slot::Entry(entry) => return (entry.0 == *id).then_some(&entry.1),
                Slot::Branch(slots) => (slot, level) = (&slots[digit(*id, level)], level - 1),
            }
        }
    }

    pub fn contains_key(&self, id: &u64) -> bool {
        self.get(id).is_some()
    }

    pub fn insert(&mut self, id: u64, value: V) {
        self.grow(levels_of(id));
        let (mut slot, mut level) = (&mut self.root, self.levels);
        loop {
            if let Slot::Entry(other) = slot
                && other.0 != id
            {
                let at = digit(other.0, level);
                *slot = std::mem::replace(slot, Slot::Empty).lowered(at);
            }
            let Slot::Branch(slots) = slot else { break };
            (slot, level) = (&mut Arc::make_mut(slots)[digit(id, level)], level - 1);
        }
        self.len += usize::from(matches!(slot, Slot::Empty));
        *slot = Slot::Entry(Arc::new((id, value)));
    }

    pub fn iter(&self) -> Iter<'_, V> {
        Iter::of(&self.root)
    }

    /// The entries from `first` on.
    pub fn iter_from(&self, first: u64) -> Iter<'_, V> {
        let mut stack = Vec::new();
        if levels_of(first) > self.levels {
            return Iter { stack };
        }
        let (mut slot, mut level) = (&self.root, self.levels);
        while let Slot::Branch(slots) = slot {
            let at = digit(first, level);
            stack.push(slots[at + 1..].iter());
            (slot, level) = (&slots[at], level - 1);
        }
        if matches!(slot, Slot::Entry(entry) if entry.0 >= first) {
            stack.push(std::slice::from_ref(slot).iter());
        }
        Iter { stack }
    }

    pub fn keys(&self) -> impl Iterator<Item = &u64> + Clone {
        self.iter().map(|(id, _)| id)
    }

    pub fn values(&self) -> impl Iterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    /// The ids that were written or removed since `old` was a copy of this, ascending. Of maps that are no copies of
    /// each other: all.
    pub fn changed_since(&self, old: &Self) -> Vec<u64> {
        let (mut old, mut new) = (old.clone(), self.clone());
        old.grow(new.levels);
        new.grow(old.levels);
        let mut ids = Vec::new();
        differ(&old.root, &new.root, &mut ids);
        ids
    }

    fn grow(&mut self, levels: u32) {
        while self.levels < levels {
            if !matches!(self.root, Slot::Empty) {
                self.root = std::mem::replace(&mut self.root, Slot::Empty).lowered(0);
            }
            self.levels += 1;
        }
    }
}

impl<V: Clone> IdMap<V> {
    /// It counts as written.
    pub fn get_mut(&mut self, id: &u64) -> Option<&mut V> {
        self.get(id)?;
        self.root.find_mut(*id, self.levels)
    }

    /// The entry, made first where there is none.
    pub fn get_or_insert_with(&mut self, id: u64, make: impl FnOnce() -> V) -> &mut V {
        if !self.contains_key(&id) {
            self.insert(id, make());
        }
        self.root.find_mut(id, self.levels).expect("it was inserted")
    }

    pub fn remove(&mut self, id: &u64) -> Option<V> {
        self.get(id)?;
        self.len -= 1;
        self.root.take(*id, self.levels).map(|entry| Arc::unwrap_or_clone(entry).1)
    }
}

impl<V> Slot<V> {
    /// A branch that has only this.
    fn lowered(self, at: usize) -> Self {
        let mut slots = std::array::from_fn(|_| Self::Empty);
        slots[at] = self;
        Self::Branch(Arc::new(slots))
    }

    /// Of an id that is there.
    fn take(&mut self, id: u64, level: u32) -> Option<Arc<(u64, V)>> {
        let Self::Branch(slots) = self else {
            let Self::Entry(entry) = std::mem::replace(self, Self::Empty) else { return None };
            return Some(entry);
        };
        let taken = Arc::make_mut(slots)[digit(id, level)].take(id, level - 1);
        if slots.iter().all(|slot| matches!(slot, Self::Empty)) {
            *self = Self::Empty;
        }
        taken
    }
}

impl<V: Clone> Slot<V> {
    /// Of an id that is there.
    fn find_mut(&mut self, id: u64, level: u32) -> Option<&mut V> {
        match self {
            Self::Empty => None,
            Self::Entry(entry) => Some(&mut Arc::make_mut(entry).1),
            Self::Branch(slots) => Arc::make_mut(slots)[digit(id, level)].find_mut(id, level - 1),
        }
    }
}

fn digit(id: u64, level: u32) -> usize {
    (id >> ((level - 1) * DIGIT_BITS)) as usize % FANOUT
}

fn levels_of(id: u64) -> u32 {
    LEVELS_MAX - id.leading_zeros() / DIGIT_BITS
}

fn differ<V>(old: &Slot<V>, new: &Slot<V>, ids: &mut Vec<u64>) {
    match (old, new) {
        (Slot::Empty, Slot::Empty) => {}
        (Slot::Entry(old), Slot::Entry(new)) if old.0 == new.0 => {
            ids.extend((!Arc::ptr_eq(old, new)).then_some(new.0));
        }
        (Slot::Branch(old), Slot::Branch(new)) if Arc::ptr_eq(old, new) => {}
        (Slot::Branch(old), Slot::Branch(new)) => {
            old.iter().zip(new.iter()).for_each(|(old, new)| differ(old, new, ids));
        }
        // One side has one entry at most, which the other may have further down.
        _ => {
            let mut both: Vec<&u64> = Iter::of(old).chain(Iter::of(new)).map(|(id, _)| id).collect();
            both.sort();
            let is_same = |alike: &[&u64]| matches!(alike, [old, new] if std::ptr::eq(*old, *new));
            ids.extend(both.chunk_by(|a, b| a == b).filter(|alike| !is_same(alike)).map(|alike| *alike[0]));
        }
    }
}

/// Entries by ascending id.
pub struct Iter<'a, V> {
    stack: Vec<std::slice::Iter<'a, Slot<V>>>,
}

impl<'a, V> Iter<'a, V> {
    fn of(slot: &'a Slot<V>) -> Self {
        Self { stack: vec![std::slice::from_ref(slot).iter()] }
    }
}

impl<'a, V> Iterator for Iter<'a, V> {
    type Item = (&'a u64, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.stack.last_mut()?.next() {
                None => drop(self.stack.pop()),
                Some(Slot::Empty) => {}
                Some(Slot::Entry(entry)) => return Some((&entry.0, &entry.1)),
                Some(Slot::Branch(slots)) => self.stack.push(slots.iter()),
            }
        }
    }
}

impl<V> Clone for Iter<'_, V> {
    fn clone(&self) -> Self {
        Self { stack: self.stack.clone() }
    }
}

impl<V> Clone for Slot<V> {
    fn clone(&self) -> Self {
        match self {
            Self::Empty => Self::Empty,
            Self::Entry(entry) => Self::Entry(entry.clone()),
            Self::Branch(slots) => Self::Branch(slots.clone()),
        }
    }
}

impl<V> Clone for IdMap<V> {
    fn clone(&self) -> Self {
        Self { root: self.root.clone(), ..*self }
    }
}

impl<V> Default for IdMap<V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<V: PartialEq> PartialEq for IdMap<V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<V: fmt::Debug> fmt::Debug for IdMap<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<V> FromIterator<(u64, V)> for IdMap<V> {
    fn from_iter<I: IntoIterator<Item = (u64, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        entries.into_iter().for_each(|(id, value)| map.insert(id, value));
        map
    }
}

impl<V> std::ops::Index<&u64> for IdMap<V> {
    type Output = V;

    fn index(&self, id: &u64) -> &V {
        self.get(id).expect("who indexes knows that the id is there")
    }
}

/// The same without values.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct IdSet(IdMap<()>);

impl IdSet {
    pub fn insert(&mut self, id: u64) {
        self.0.insert(id, ());
    }

    pub fn remove(&mut self, id: &u64) {
        self.0.remove(id);
    }

    pub fn contains(&self, id: &u64) -> bool {
        self.0.contains_key(id)
    }

    pub fn iter(&self) -> impl Iterator<Item = &u64> + Clone {
        self.0.keys()
    }

    pub fn iter_from(&self, first: u64) -> impl Iterator<Item = &u64> {
        self.0.iter_from(first).map(|(id, ())| id)
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl FromIterator<u64> for IdSet {
    fn from_iter<I: IntoIterator<Item = u64>>(ids: I) -> Self {
        Self(ids.into_iter().map(|id| (id, ())).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use std::collections::{BTreeMap, BTreeSet};

    #[test]
    fn it_is_an_ordered_map_whose_copies_stay_and_know_what_was_written_since() {
        let mut random = StdRng::seed_from_u64(1);
        let (mut map, mut model) = (IdMap::new(), BTreeMap::new());
        for round in 0..640_u64 {
            let (copy, model_copy, mut written) = (map.clone(), model.clone(), BTreeSet::new());
            for _ in 0..random.random_range(0..12) {
                let bits = random.random_range(0..=round / 10);
                let id = random.random::<u64>() >> (63 - bits);
                let near = model.range(id..).next().map_or(id, |(id, _)| *id);
                match random.random_range(0..4) {
                    0 => assert_eq!(map.remove(&near), model.remove(&near)),
                    1 => assert_eq!(map.get_mut(&near), model.get_mut(&near)),
                    _ => {
                        map.insert(id, round);
                        model.insert(id, round);
                        written.insert(id);
                        continue;
                    }
                }
                written.insert(near);
                assert!(map.iter_from(id).take(3).eq(model.range(id..).take(3)), "from {id}");
            }
            written.retain(|id| model.contains_key(id) || model_copy.contains_key(id));
            assert_eq!(map.changed_since(&copy), Vec::from_iter(written), "round {round}");
            assert!(map.iter().eq(model.iter()) && copy.iter().eq(model_copy.iter()));
            assert_eq!(map.len(), model.len());
        }
    }
}
