//! From changes to records. Pure: what must be read, and what is written then.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use bytes::Bytes;
use undb_graph_model::{
    Changes, EdgeChange, EdgeId, Fields, Name, Result, Value, Vertex, VertexChange, VertexId,
};
use undb_sdk::Key;

use super::catalog::View;
use super::check;
use super::unique::UniqueValue;
use crate::layout::intent::{Effect, Unit};
use crate::layout::{self, Index, IndexState, Side};

const SIDES: [Side; 2] = [Side::Out, Side::In];

/// What has been read.
#[derive(Default)]
pub(super) struct Found {
    pub values: HashMap<Key, Bytes>,
    /// Halves of spread vertices that lie in their homes.
    pub at_home: HashSet<Key>,
}

#[derive(Default)]
pub(super) struct Resolved {
    pub units: Vec<Unit>,
    pub new_entries: Vec<Key>,
    pub stale_entries: Vec<Key>,
    pub unique_values: Vec<UniqueValue>,
    /// No record grows, so the writes may pass a quota or a full disk.
    pub only_removes: bool,
}

/// The labels of the vertices that may be there.
pub(super) fn labels_wanted(changes: &Changes) -> Vec<Key> {
    let old = changes
        .vertices
        .iter()
        .filter(|(_, change)| !matches!(change, VertexChange::Put { is_new: true, .. }));
    old.map(|(id, _)| layout::labels_key(id)).collect()
}

/// Where the elements would lie that have fresh ids.
pub(super) fn fresh(changes: &Changes, view: &View) -> Vec<Key> {
    let mut keys = Vec::new();
    for (id, change) in &changes.vertices {
        if matches!(change, VertexChange::Put { is_new: true, .. }) {
            keys.push(layout::labels_key(id));
        }
    }
    for (id, change) in &changes.edges {
        if matches!(change, EdgeChange::Put { is_new: true, .. }) {
            keys.extend(places(id, Side::Out, view));
        }
    }
    keys
}

/// The properties of what is updated, and of vertices that have entries by them.
pub(super) fn values_wanted(changes: &Changes, view: &View, found: &Found) -> Result<Vec<Key>> {
    let mut keys = Vec::new();
    for (id, change) in &changes.vertices {
        let Some(labels) = found.values.get(&layout::labels_key(id)) else { continue };
        let labels = layout::decode_labels(labels)?;
        if matches!(change, VertexChange::Update { .. })
            || kept(view).any(|index| labels.contains(&index.label))
        {
            keys.push(layout::properties_key(id));
        }
    }
    for (id, change) in &changes.edges {
        if matches!(change, EdgeChange::Update { .. }) {
            keys.extend(places(id, Side::Out, view));
        }
    }
    Ok(keys)
}

/// The halves of spread vertices, as they would lie at home.
pub(super) fn homes_wanted(changes: &Changes, view: &View) -> Vec<Key> {
    if view.spread.is_empty() {
        return Vec::new();
    }
    let halves = changes.edges.keys().flat_map(|id| SIDES.map(|side| layout::half_key(id, side)));
    halves.filter(|half| view.spread.contains(&half.hash)).collect()
}

pub(super) fn resolve(changes: &Changes, view: &View, found: &Found) -> Result<Resolved> {
    let mut resolved = Resolved { only_removes: super::only_removes(changes), ..Resolved::default() };
    for (id, change) in &changes.vertices {
        let before = vertex_before(id, found)?;
        let had = entries(before.as_ref(), view);
        let unique_before = unique_values(before.as_ref(), view);
        let after = vertex_after(id, change, before);
        for pair in unique_values(after.as_ref(), view) {
            let (is_new, (index, value)) = (!unique_before.contains(&pair), pair);
            resolved.unique_values.push(UniqueValue {
                index: index.clone(),
                vertex: id.clone(),
                value,
                is_new,
            });
        }
        let has = entries(after.as_ref(), view);
        resolved.new_entries.extend(has.difference(&had).cloned());
        resolved.stale_entries.extend(had.difference(&has).cloned());
        let effect = match after {
            Some(vertex) => Effect::PutVertex {
                labels: check::labels(&vertex.labels)?,
                properties: check::properties(&vertex.properties)?,
            },
            None => Effect::DeleteVertex,
        };
        resolved.units.push(Unit::new(layout::labels_key(id), effect));
    }
    for (id, change) in &changes.edges {
        let after = edge_after(id, change, view, found)?;
        for side in SIDES {
            let places = places(id, side, view);
            let chosen = if found.at_home.contains(&places[0]) { 0 } else { places.len() - 1 };
            resolved.units.extend(places.into_iter().enumerate().map(|(place, key)| match &after {
                Some(value) if place == chosen => Unit::new(key, Effect::PutHalf(value.clone())),
                Some(_) => Unit::new(key, Effect::Nothing),
                None => Unit::new(key, Effect::DeleteHalf),
            }));
        }
    }
    Ok(resolved)
}

/// Where a half may lie: at home, or else in a part.
pub(super) fn places(id: &EdgeId, side: Side, view: &View) -> Vec<Key> {
    let half = layout::half_key(id, side);
    let part = view.spread.contains(&half.hash).then(|| layout::in_part(&half));
    std::iter::once(half).chain(part).collect()
}

/// Without properties where [`values_wanted`] has no use for them.
fn vertex_before(id: &VertexId, found: &Found) -> Result<Option<Vertex>> {
    let Some(labels) = found.values.get(&layout::labels_key(id)) else { return Ok(None) };
    let properties = match found.values.get(&layout::properties_key(id)) {
        Some(value) => layout::decode_properties(value)?,
        None => Fields::new(),
    };
    Ok(Some(Vertex { id: id.clone(), labels: layout::decode_labels(labels)?, properties }))
}

fn vertex_after(id: &VertexId, change: &VertexChange, before: Option<Vertex>) -> Option<Vertex> {
    match change {
        VertexChange::Put { labels, properties, .. } => Some(Vertex {
            id: id.clone(),
            labels: labels.iter().cloned().collect(),
            properties: properties.clone(),
        }),
        VertexChange::Update { labels, properties } => {
            let mut vertex = before?;
            for (label, is_added) in labels {
                if *is_added {
                    vertex.labels.insert(label.clone());
                } else {
                    vertex.labels.remove(label);
                }
            }
            update(&mut vertex.properties, properties);
            Some(vertex)
        }
        VertexChange::Delete => None,
    }
}

fn edge_after(id: &EdgeId, change: &EdgeChange, view: &View, found: &Found) -> Result<Option<Bytes>> {
    match change {
        EdgeChange::Put { properties, .. } => check::properties(properties).map(Some),
        EdgeChange::Update { properties } => {
            let Some(before) = places(id, Side::Out, view).iter().find_map(|key| found.values.get(key))
            else {
                return Ok(None);
            };
            let mut fields = layout::decode_properties(before)?;
            update(&mut fields, properties);
            check::properties(&fields).map(Some)
        }
        EdgeChange::Delete => Ok(None),
    }
}

fn update(fields: &mut Fields, changes: &BTreeMap<Name, Value>) {
    for (name, value) in changes {
        match value {
            Value::Null => fields.remove(name),
            _ => fields.insert(name.clone(), value.clone()),
        };
    }
}

/// The indexes that writers keep.
fn kept(view: &View) -> impl Iterator<Item = &Index> {
    view.catalog.indexes.iter().filter(|index| index.state != IndexState::Dropping)
}

fn unique_values<'a>(vertex: Option<&Vertex>, view: &'a View) -> Vec<(&'a Index, Value)> {
    let Some(Vertex { labels, properties, .. }) = vertex else { return Vec::new() };
    let indexes = kept(view).filter(|index| index.is_unique && labels.contains(&index.label));
    let values = indexes.filter_map(|index| Some((index, properties.get(&index.property)?.clone())));
    values.filter(|(_, value)| *value != Value::Null).collect()
}

pub(super) fn entries(vertex: Option<&Vertex>, view: &View) -> BTreeSet<Key> {
    let Some(Vertex { id, labels, properties }) = vertex else { return BTreeSet::new() };
    let mut entries = BTreeSet::from([layout::label_entry(None, id)]);
    entries.extend(labels.iter().map(|label| layout::label_entry(Some(&**label), id)));
    for index in kept(view).filter(|index| labels.contains(&index.label)) {
        let value = properties.get(&index.property).filter(|value| **value != Value::Null);
        entries.extend(value.map(|value| layout::value_entry(index, value, id)));
    }
    entries
}
