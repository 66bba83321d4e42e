//! The records of shards, tables and stores, with the ways to find them. An index is a function of the records: it is in no
//! image, and whoever writes a record keeps it true without knowing of it.

use crate::State;
use crate::apply::replicas;
use crate::id_map::{IdMap, IdSet};
use crate::state::shard_of;
use crate::tenant_limits::TableTerms;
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
    /// The shards that have a planned split, by table.
    splitting: IdMap<IdSet>,
}

impl Shards {
    pub fn insert(&mut self, id: u64, record: v1::ShardRecord) {
        self.reindex(id, self.records.get(&id).map(places).unwrap_or_default(), places(&record));
        self.records.insert(id, record);
    }

    pub fn remove(&mut self, id: &u64) -> Option<v1::ShardRecord> {
        let record = self.records.remove(id)?;
        self.reindex(*id, places(&record), Vec::new());
        Some(record)
    }

    /// Only where they differ: every process that mirrors metadata does this for every write.
    fn reindex(&mut self, id: u64, old: Vec<Place>, new: Vec<Place>) {
        for place in old.iter().filter(|place| !new.contains(place)) {
            match *place {
                Place::Table(table_id) => unlist(&mut self.by_table, table_id, &id),
                Place::Store(store_id) => unlist(&mut self.by_store, store_id, &id),
                Place::Replica(replica_id) => drop(self.by_replica.remove(&replica_id)),
                Place::New(table_id) => unlist(&mut self.new, table_id, &id),
                Place::Founder(store_id) => unlist(&mut self.new_by_founder, store_id, &id),
                Place::Learner => self.with_learner.remove(&id),
                Place::Splitting(table_id) => unlist(&mut self.splitting, table_id, &id),
            }
        }
        for place in new.iter().filter(|place| !old.contains(place)) {
            match *place {
                Place::Table(table_id) => list(&mut self.by_table, table_id, id),
                Place::Store(store_id) => list(&mut self.by_store, store_id, id),
                Place::Replica(replica_id) => self.by_replica.insert(replica_id, id),
                Place::New(table_id) => list(&mut self.new, table_id, id),
                Place::Founder(store_id) => list(&mut self.new_by_founder, store_id, id),
                Place::Learner => self.with_learner.insert(id),
                Place::Splitting(table_id) => list(&mut self.splitting, table_id, id),
            }
        }
    }

    fn of<'a>(&'a self, ids: Option<&'a IdSet>) -> impl Iterator<Item = &'a v1::ShardRecord> + Clone {
        ids.into_iter().flat_map(IdSet::iter).filter_map(|id| self.records.get(id))
    }
}

/// Where a shard is listed.
#[derive(Clone, Copy, PartialEq)]
enum Place {
    Table(u64),
    Store(u64),
    Replica(u64),
    New(u64),
    Founder(u64),
    Learner,
    Splitting(u64),
}

fn places(record: &v1::ShardRecord) -> Vec<Place> {
    let (table_id, replicas) = (shard_of(record).table_id, replicas(record));
    let mut places = Vec::with_capacity(2 * replicas.len() + 4);
    places.push(Place::Table(table_id));
    places.extend(replicas.iter().flat_map(|r| [Place::Store(r.store_id), Place::Replica(r.replica_id)]));
    places.extend(replicas.iter().any(|r| r.role() == Role::Learner).then_some(Place::Learner));
    places.extend(record.split.is_some().then_some(Place::Splitting(table_id)));
    if record.bootstrapping {
        places.push(Place::New(table_id));
        places.extend(replicas.first().map(|founder| Place::Founder(founder.store_id)));
    }
    places
}

/// By id. It is read as the map that it is.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Tables {
    records: IdMap<v1::TableRecord>,
    /// By a hash of the name.
    by_name: IdMap<IdSet>,
    /// Parsed from the specs, so that a sum over tables parses nothing.
    terms: IdMap<TableTerms>,
}

impl Tables {
    pub fn insert(&mut self, id: u64, record: v1::TableRecord) {
        let terms = self.terms_of(&record);
        self.remove(&id);
        self.terms.insert(id, terms);
        list(&mut self.by_name, hash(&record.name), id);
        self.records.insert(id, record);
    }

    pub fn remove(&mut self, id: &u64) -> Option<v1::TableRecord> {
        let record = self.records.remove(id)?;
        unlist(&mut self.by_name, hash(&record.name), id);
        self.terms.remove(id);
        Some(record)
    }

    /// Parses the spec only if it is not the stored one.
    pub fn terms_of(&self, table: &v1::TableRecord) -> TableTerms {
        let is_stored =
            self.records.get(&table.table_id).is_some_and(|known| known.spec_json == table.spec_json);
        match self.terms.get(&table.table_id) {
            Some(terms) if is_stored => terms.clone(),
            _ => TableTerms::parse(&table.spec_json),
        }
    }

    /// Deleted ones too, by id.
    pub fn named(&self, name: &str) -> impl Iterator<Item = &v1::TableRecord> {
        let ids = self.by_name.get(&hash(name)).into_iter().flat_map(IdSet::iter);
        ids.filter_map(|id| self.records.get(id)).filter(move |table| table.name == name)
    }
}

/// By id. It is read as the map that it is.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Stores {
    records: IdMap<v1::StoreRecord>,
    revision_max: u64,
}

impl Stores {
    pub fn insert(&mut self, id: u64, record: v1::StoreRecord) {
        self.revision_max = self.revision_max.max(record.revision);
        self.records.insert(id, record);
    }
}

/// Each costs what it gives. Shards come by id.
impl State {
    /// The address book for a store that has it up to a revision (0: not at all), and the revision that it has then.
    pub fn stores_since(&self, revision: u64) -> (Vec<v1::StoreRecord>, u64) {
        let newest = self.stores.revision_max;
        if revision == newest && revision > 0 {
            return (Vec::new(), newest);
        }
        // A later one is of another history.
        let known = if revision > newest { 0 } else { revision };
        let is_due = |s: &&v1::StoreRecord| s.revision > known && s.state() != v1::StoreState::StoreRemoved;
        (self.stores.values().filter(is_due).cloned().collect(), newest)
    }

    pub fn shard_count(&self) -> usize {
        self.shards.len()
    }

    /// The shards of a table; `table_shards` has them in the order of their keys.
    pub fn shards_of_table(&self, table_id: u64) -> impl Iterator<Item = &v1::ShardRecord> + Clone {
        self.shards.of(self.shards.by_table.get(&table_id))
    }

    /// Returns the number of shards that a table has once its planned splits have finished.
    pub(crate) fn planned_shard_count(&self, table_id: u64) -> usize {
        let count = |index: &IdMap<IdSet>| index.get(&table_id).map_or(0, IdSet::len);
        count(&self.shards.by_table) + count(&self.shards.splitting)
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

pub(crate) fn list(index: &mut IdMap<IdSet>, key: u64, id: u64) {
    index.get_or_insert_with(key, IdSet::default).insert(id);
}

/// No empty set stays: two states with the same records are equal.
pub(crate) fn unlist(index: &mut IdMap<IdSet>, key: u64, id: &u64) {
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

impl Deref for Stores {
    type Target = IdMap<v1::StoreRecord>;

    fn deref(&self) -> &Self::Target {
        &self.records
    }
}

impl FromIterator<(u64, v1::StoreRecord)> for Stores {
    fn from_iter<I: IntoIterator<Item = (u64, v1::StoreRecord)>>(records: I) -> Self {
        let mut stores = Self::default();
        records.into_iter().for_each(|(id, record)| stores.insert(id, record));
        stores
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
