//! What changes and reads mean, on vertices and edges that are at hand: for the graph in memory and for transactions.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use crate::{Compare, Direction, Edge, EdgeChange, EdgeId, Fields, Filter, Lookup, Name, Properties, Step};
use crate::{Value, Vertex, VertexChange, VertexId};

pub fn changed_vertex(id: &VertexId, before: Option<Vertex>, change: &VertexChange) -> Option<Vertex> {
    match change {
        VertexChange::Put { labels, properties, .. } => Some(Vertex {
            id: id.clone(),
            labels: labels.iter().cloned().collect(),
            properties: properties.clone(),
        }),
        VertexChange::Update { labels, properties } => before.map(|mut vertex| {
            vertex.labels.retain(|label| !labels.contains_key(label));
            vertex.labels.extend(labels.iter().filter(|(_, has)| **has).map(|(label, _)| label.clone()));
            update(&mut vertex.properties, properties);
            vertex
        }),
        VertexChange::Delete => None,
    }
}

pub fn changed_edge(id: &EdgeId, before: Option<Edge>, change: &EdgeChange) -> Option<Edge> {
    match change {
        EdgeChange::Put { properties, .. } => Some(Edge { id: id.clone(), properties: properties.clone() }),
        EdgeChange::Update { properties } => before.map(|mut edge| {
            update(&mut edge.properties, properties);
            edge
        }),
        EdgeChange::Delete => None,
    }
}

pub fn update(fields: &mut Fields, updates: &BTreeMap<Name, Value>) {
    for (name, value) in updates {
        match value {
            Value::Null => fields.remove(name),
            _ => fields.insert(name.clone(), value.clone()),
        };
    }
}

pub fn keep(fields: &mut Fields, wanted: &Properties) {
    match wanted {
        Properties::None => fields.clear(),
        Properties::Named(names) => fields.retain(|name, _| names.contains(name)),
        Properties::All => {}
    }
}

/// The vertex has all of its properties.
pub fn is_found(vertex: &Vertex, lookup: &Lookup) -> bool {
    let is_equal = |(name, value): &(Name, Value)| {
        Filter::Compare(name.clone(), Compare::Equal, value.clone()).passes(&vertex.properties)
    };
    lookup.labels.iter().all(|label| vertex.labels.contains(label))
        && lookup.equal.iter().all(is_equal)
        && passes(&lookup.filter, &vertex.properties)
}

pub fn passes(filter: &Option<Filter>, fields: &Fields) -> bool {
    filter.as_ref().is_none_or(|filter| filter.passes(fields))
}

/// By direction and type alone.
pub fn is_on_step(edge: &EdgeId, from: &VertexId, step: &Step) -> bool {
    let leads = match step.direction {
        Direction::Out => edge.from == *from,
        Direction::In => edge.to == *from,
        Direction::Both => edge.from == *from || edge.to == *from,
    };
    leads && (step.types.is_empty() || step.types.contains(&edge.edge_type))
}

/// The limit, the sample and the properties of a step, on the edges of one vertex that have passed its filter.
pub fn cut(edges: &mut Vec<Edge>, step: &Step) {
    if let Some(limit) = step.limit {
        if let Some(seed) = step.sample {
            edges.sort_by_cached_key(|edge| hash(&(seed, &edge.id)));
        }
        edges.truncate(limit as usize);
    }
    edges.iter_mut().for_each(|edge| keep(&mut edge.properties, &step.properties));
}

pub fn hash(of: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    of.hash(&mut hasher);
    hasher.finish()
}
