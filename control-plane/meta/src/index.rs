//! The records of shards and of tables, with the ways to find them. An index is a function of the records: it is in no
//! image, and whoever writes a record keeps it true without knowing of it.

use crate::State;
use crate::apply::replicas;
use crate::id_map::{IdMap, IdSet};
use crate::state::shard_of;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Deref;
use undb_proto::v1::{self, Role};

/// By id. It is read as the map that it is.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Shards {
    records: IdMap<v1::ShardRecord>,
    by_table: IdMap<IdSet>,
    by_store: IdMap<IdSet>,
    by_replica: IdMap<u64>,
    /// Those that are bootstrapping, by table.
    new: IdMap<IdSet>,
    /// Of those, by the store that is listed first.
    new_by_founder: IdMap<IdSet>,
    with_learner: IdSet,
}

impl Shards {
    pub fn insert(&mut self, id: u64, record: v1::ShardRecord) {
        self.remove(&id);
        let table_id = shard_of(&record).table_id;
        list(&mut self.by_table, table_id, id);
        for replica in replicas(&record) {
            list(&mut self.by_store, replica.store_id, id);
            self.by_replica.insert(replica.replica_id, id);
            if replica.role() == Role::Learner {
                self.with_learner.insert(id);
            }
        }
        if record.bootstrapping {
            list(&mut self.new, table_id, id);
            if let Some(founder) = replicas(&record).first() {
                list(&mut self.new_by_founder, founder.store_id, id);
            }
        }
        self.records.insert(id, record);
    }

    pub fn remove(&mut self, id: &u64) -> Option<v1::ShardRecord> {
        let record = self.records.remove(id)?;
        unlist(&mut self.by_table, shard_of(&record).table_id, id);
        unlist(&mut self.new, shard_of(&record).table_id, id);
        self.with_learner.remove(id);
        for replica in replicas(&record) {
            unlist(&mut self.by_store, replica.store_id, id);
            unlist(&mut self.new_by_founder, replica.store_id, id);
            self.by_replica.remove(&replica.replica_id);
        }
        Some(record)
    }

    fn of<'a>(&'a self, ids: Option<&'a IdSet>) -> impl Iterator<Item = &'a v1::ShardRecord> + Clone {
        ids.into_iter().flat_map(IdSet::iter).filter_map(|id| self.records.get(id))
    }
}

/// By id. It is read as the map that it is.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Tables {
    records: IdMap<v1::TableRecord>,
    /// By a hash of the name.
    by_name: IdMap<IdSet>,
}

impl Tables {
    pub fn insert(&mut self, id: u64, record: v1::TableRecord) {
        self.remove(&id);
        list(&mut self.by_name, hash(&record.name), id);
        self.records.insert(id, record);
    }

    pub fn remove(&mut self, id: &u64) -> Option<v1::TableRecord> {
        let record = self.records.remove(id)?;
        unlist(&mut self.by_name, hash(&record.name), id);
        Some(record)
    }

    /// Deleted ones too, by id.
    pub fn named(&self, name: &str) -> impl Iterator<Item = &v1::TableRecord> {
        let ids = self.by_name.get(&hash(name)).into_iter().flat_map(IdSet::iter);
        ids.filter_map(|id| self.records.get(id)).filter(move |table| table.name == name)
    }
}

/// Each costs what it gives. Shards come by id.
impl State {
    pub fn shard_count(&self) -> usize {
        self.shards.len()
    }

    /// The shards of a table; `table_shards` has them in the order of their keys.
    pub fn shards_of_table(&self, table_id: u64) -> impl Iterator<Item = &v1::ShardRecord> + Clone {
        self.shards.of(self.shards.by_table.get(&table_id))
    }

    /// The shards that list a replica on a store.
    pub fn shards_on(&self, store_id: u64) -> impl Iterator<Item = &v1::ShardRecord> + Clone {
        self.shards.of(self.shards.by_store.get(&store_id))
    }

    /// How many they are, at no cost.
    pub fn replica_count(&self, store_id: u64) -> usize {
        self.shards.by_store.get(&store_id).map_or(0, IdSet::len)
    }

    /// The shard that lists a replica.
    pub fn shard_of_replica(&self, replica_id: u64) -> Option<u64> {
        self.shards.by_replica.get(&replica_id).copied()
    }

    pub fn shards_with_learner(&self) -> impl Iterator<Item = &v1::ShardRecord> + Clone {
        self.shards.of(Some(&self.shards.with_learner))
    }

    /// True while a shard of the table is bootstrapping.
    pub fn has_new_shards(&self, table_id: u64) -> bool {
        self.shards.new.contains_key(&table_id)
    }

    /// The bootstrapping shards that list this store first.
    pub fn founded_by(&self, store_id: u64) -> impl Iterator<Item = &v1::ShardRecord> + Clone {
        self.shards.of(self.shards.new_by_founder.get(&store_id))
    }

    /// What was written or removed since `old` was a copy of this state; everything, if it never was.
    pub fn changed_since(&self, old: &Self) -> Changed {
        Changed {
            stores: self.stores.changed_since(&old.stores),
            tables: self.tables.changed_since(&old.tables),
            shards: self.shards.changed_since(&old.shards),
            replica_moves: self.replica_moves.changed_since(&old.replica_moves),
        }
    }
}

/// Ids of records, ascending.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changed {
    pub stores: Vec<u64>,
    pub tables: Vec<u64>,
    pub shards: Vec<u64>,
    /// By shard.
    pub replica_moves: Vec<u64>,
}

fn list(index: &mut IdMap<IdSet>, key: u64, id: u64) {
    index.get_or_insert_with(key, IdSet::default).insert(id);
}

/// No empty set stays: two states with the same records are equal.
fn unlist(index: &mut IdMap<IdSet>, key: u64, id: &u64) {
    let Some(ids) = index.get_mut(&key) else { return };
    ids.remove(id);
    if ids.is_empty() {
        index.remove(&key);
    }
}

fn hash(name: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    name.hash(&mut hasher);
    hasher.finish()
}

impl Deref for Shards {
    type Target = IdMap<v1::ShardRecord>;

    fn deref(&self) -> &Self::Target {
        &self.records
    }
}

impl Deref for Tables {
    type Target = IdMap<v1::TableRecord>;

    fn deref(&self) -> &Self::Target {
        &self.records
    }
}

impl FromIterator<(u64, v1::ShardRecord)> for Shards {
    fn from_iter<I: IntoIterator<Item = (u64, v1::ShardRecord)>>(records: I) -> Self {
        let mut shards = Self::default();
        records.into_iter().for_each(|(id, record)| shards.insert(id, record));
        shards
    }
}

impl FromIterator<(u64, v1::TableRecord)> for Tables {
    fn from_iter<I: IntoIterator<Item = (u64, v1::TableRecord)>>(records: I) -> Self {
        let mut tables = Self::default();
        records.into_iter().for_each(|(id, record)| tables.insert(id, record));
        tables
    }
}
