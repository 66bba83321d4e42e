//! The changes of a transaction, merged, weighed and indexed. Without the index, a statement that merges ten thousand
//! vertices would look at each of them ten thousand times.

use std::collections::{BTreeMap, BTreeSet};

use crate::meaning::{hash, update};
use crate::{Changes, EdgeChange, EdgeId, Error, Filter, Lookup, Name, Result, Value};
use crate::{ElementId, VertexChange, VertexId, id_heap_bytes};

/// About what an entry takes in the maps, beside its texts.
const ELEMENT_BYTES: usize = 256;
const ENTRY_BYTES: usize = 96;

#[derive(Clone, Debug, Default)]
pub struct Pending {
    pub changes: Changes,
    pub bytes: usize,
    pub newly_changed: Vec<ElementId>,
    bytes_max: usize,
    edges_at: BTreeMap<VertexId, BTreeSet<EdgeId>>,
    puts: Index,
    updates: Index,
}

/// Changed vertices by the hash of something that their change sets. Who finds one checks it, so hashes may collide.
type Index = BTreeMap<u64, BTreeSet<VertexId>>;

#[derive(Hash)]
enum Key<'a> {
    Any,
    Label(&'a str),
    Property(&'a str),
    Equal(&'a str, u64),
}

impl Pending {
    pub fn new(bytes_max: usize) -> Self {
        Pending { bytes_max, ..Pending::default() }
    }

    pub fn change_vertex(&mut self, id: VertexId, change: VertexChange) -> Result<()> {
        let before = self.changes.vertices.get(&id);
        let after = merged_vertex(before, change);
        let weigh = |change: Option<&VertexChange>| change.map_or(0, |change| vertex_bytes(&id, change));
        self.bytes = self.bytes_with(weigh(before), weigh(after.as_ref()))?;
        if before.is_none() && !matches!(after, Some(VertexChange::Put { is_new: true, .. })) {
            self.newly_changed.push(ElementId::Vertex(id.clone()));
        }
        if let Some(before) = self.changes.vertices.remove(&id) {
            let index = self.index_of(&before);
            keys(&before).iter().for_each(|key| unlist(index, key, &id));
        }
        if let Some(after) = after {
            let index = self.index_of(&after);
            for key in keys(&after) {
                index.entry(key).or_default().insert(id.clone());
            }
            self.changes.vertices.insert(id, after);
        }
        Ok(())
    }

    pub fn change_edge(&mut self, id: EdgeId, change: EdgeChange) -> Result<()> {
        let before = self.changes.edges.get(&id);
        let after = merged_edge(before, change);
        let weigh = |change: Option<&EdgeChange>| change.map_or(0, |change| edge_bytes(&id, change));
        self.bytes = self.bytes_with(weigh(before), weigh(after.as_ref()))?;
        if before.is_none() && !matches!(after, Some(EdgeChange::Put { is_new: true, .. })) {
            self.newly_changed.push(ElementId::Edge(id.clone()));
        }
        for end in [&id.from, &id.to] {
            match after {
                Some(_) => _ = self.edges_at.entry(end.clone()).or_default().insert(id.clone()),
                None => unlist(&mut self.edges_at, end, &id),
            }
        }
        match after {
            Some(after) => self.changes.edges.insert(id, after),
            None => self.changes.edges.remove(&id),
        };
        Ok(())
    }

    pub fn edges_at(&self, end: &VertexId) -> impl Iterator<Item = (&EdgeId, &EdgeChange)> {
        self.edges_at.get(end).into_iter().flatten().filter_map(|id| self.changes.edges.get_key_value(id))
    }

    /// Among them are all that are put and that the lookup finds.
    pub fn put_for(&self, lookup: &Lookup) -> impl Iterator<Item = &VertexId> {
        let sets = asked(lookup).chain([hash(&Key::Any)]).map(|key| self.puts.get(&key));
        sets.min_by_key(|set| set.map_or(0, BTreeSet::len)).flatten().into_iter().flatten()
    }

    /// Among them are all that the lookup finds and whose update [`concerns`] it.
    pub fn updated_for(&self, lookup: &Lookup) -> BTreeSet<&VertexId> {
        let filtered = filtered(lookup).into_iter().map(|name| hash(&Key::Property(name)));
        asked(lookup).chain(filtered).filter_map(|key| self.updates.get(&key)).flatten().collect()
    }

    fn index_of(&mut self, change: &VertexChange) -> &mut Index {
        if matches!(change, VertexChange::Put { .. }) { &mut self.puts } else { &mut self.updates }
    }

    fn bytes_with(&self, before: usize, after: usize) -> Result<usize> {
        let bytes = self.bytes - before + after;
        if bytes <= self.bytes_max {
            return Ok(bytes);
        }
        Err(Error::Invalid(format!(
            "the changes of this transaction take more than {} bytes; write them in several transactions, or with \
             `undb import graph`",
            self.bytes_max
        )))
    }
}

/// Whether the change can decide if the lookup finds its vertex.
pub fn concerns(change: &VertexChange, lookup: &Lookup) -> bool {
    let VertexChange::Update { labels, properties } = change else { return true };
    let mut names = lookup.equal.iter().map(|(name, _)| name).chain(filtered(lookup));
    lookup.labels.iter().any(|label| labels.contains_key(label))
        || names.any(|name| properties.contains_key(name))
}

fn filtered(lookup: &Lookup) -> Vec<&Name> {
    let (mut names, mut open) = (Vec::new(), Vec::from_iter(&lookup.filter));
    while let Some(filter) = open.pop() {
        match filter {
            Filter::Compare(name, ..) | Filter::IsNull(name) => names.push(name),
            Filter::Not(inner) => open.push(inner),
            Filter::All(parts) | Filter::Any(parts) => open.extend(parts),
        }
    }
    names
}

fn asked(lookup: &Lookup) -> impl Iterator<Item = u64> {
    let labels = lookup.labels.iter().map(|label| hash(&Key::Label(label)));
    labels.chain(lookup.equal.iter().map(|(name, value)| hash(&Key::Equal(name, value_hash(value)))))
}

fn keys(change: &VertexChange) -> Vec<u64> {
    let equal = |(name, value): (&Name, &Value)| hash(&Key::Equal(name, value_hash(value)));
    let label = |label: &Name| hash(&Key::Label(label));
    match change {
        VertexChange::Put { labels, properties, .. } => {
            labels.iter().map(label).chain(properties.iter().map(equal)).chain([hash(&Key::Any)]).collect()
        }
        VertexChange::Update { labels, properties } => {
            let names = properties.keys().map(|name| hash(&Key::Property(name)));
            labels.keys().map(label).chain(properties.iter().map(equal)).chain(names).collect()
        }
        VertexChange::Delete => Vec::new(),
    }
}

/// The same for values that a filter finds equal, such as 1 and 1.0.
fn value_hash(value: &Value) -> u64 {
    match value {
        Value::Null => 0,
        Value::Bool(truth) => u64::from(*truth),
        Value::Int(number) => *number as u64,
        Value::Float(number) if number.fract() == 0.0 => *number as i64 as u64,
        Value::Float(number) => number.to_bits(),
        Value::Text(text) => hash(text),
        Value::Bytes(bytes) => hash(bytes),
        Value::Temporal(bytes) => hash(bytes),
        Value::List(items) => items.iter().fold(0, |sum, item| hash(&(sum, value_hash(item)))),
    }
}

fn unlist<K: Ord, V: Ord>(sets: &mut BTreeMap<K, BTreeSet<V>>, key: &K, member: &V) {
    if sets.get_mut(key).is_some_and(|set| set.remove(member) && set.is_empty()) {
        sets.remove(key);
    }
}

/// `None`: the two undo each other.
fn merged_vertex(before: Option<&VertexChange>, change: VertexChange) -> Option<VertexChange> {
    use VertexChange::{Delete, Put, Update};
    let Some(before) = before else { return Some(change) };
    let is_new = matches!(before, Put { is_new: true, .. });
    let (set_labels, set_properties) = match change {
        Put { labels, properties, .. } => return Some(Put { labels, properties, is_new }),
        Delete => return (!is_new).then_some(Delete),
        Update { labels, properties } => (labels, properties),
    };
    let mut merged = before.clone();
    match &mut merged {
        Put { labels, properties, .. } => {
            labels.retain(|label| !set_labels.contains_key(label));
            labels.extend(set_labels.into_iter().filter_map(|(label, has)| has.then_some(label)));
            update(properties, &set_properties);
        }
        Update { labels, properties } => {
            labels.extend(set_labels);
            properties.extend(set_properties);
        }
        Delete => {}
    }
    Some(merged)
}

fn merged_edge(before: Option<&EdgeChange>, change: EdgeChange) -> Option<EdgeChange> {
    use EdgeChange::{Delete, Put, Update};
    let Some(before) = before else { return Some(change) };
    let is_new = matches!(before, Put { is_new: true, .. });
    let set = match change {
        Put { properties, .. } => return Some(Put { properties, is_new }),
        Delete => return (!is_new).then_some(Delete),
        Update { properties } => properties,
    };
    let mut merged = before.clone();
    match &mut merged {
        Put { properties, .. } => update(properties, &set),
        Update { properties } => properties.extend(set),
        Delete => {}
    }
    Some(merged)
}

fn vertex_bytes(id: &VertexId, change: &VertexChange) -> usize {
    let label = |label: &Name| ENTRY_BYTES + label.len();
    let content = match change {
        VertexChange::Put { labels, properties, .. } => {
            labels.iter().map(label).sum::<usize>() + fields_bytes(properties)
        }
        VertexChange::Update { labels, properties } => {
            labels.keys().map(label).sum::<usize>() + fields_bytes(properties)
        }
        VertexChange::Delete => 0,
    };
    ELEMENT_BYTES + id_heap_bytes(id) + content
}

fn edge_bytes(id: &EdgeId, change: &EdgeChange) -> usize {
    let content = match change {
        EdgeChange::Put { properties, .. } | EdgeChange::Update { properties } => fields_bytes(properties),
        EdgeChange::Delete => 0,
    };
    ELEMENT_BYTES + id_heap_bytes(&id.from) + id.edge_type.len() + id_heap_bytes(&id.to) + content
}

fn fields_bytes(fields: &BTreeMap<Name, Value>) -> usize {
    fields.iter().map(|(name, value)| ENTRY_BYTES + name.len() + value_bytes(value)).sum()
}

fn value_bytes(value: &Value) -> usize {
    match value {
        Value::Text(text) => text.len(),
        Value::Bytes(bytes) => bytes.len(),
        Value::Temporal(bytes) => bytes.len(),
        Value::List(items) => items.iter().map(|item| size_of::<Value>() + value_bytes(item)).sum(),
        Value::Null | Value::Bool(_) | Value::Int(_) | Value::Float(_) => 0,
    }
}
