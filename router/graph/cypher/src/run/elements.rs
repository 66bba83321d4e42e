//! What one statement knows of vertices and edges. Rows hold only ids that count; labels and properties are here, so
//! each is usually read once, and a write shows in every row.
//!
//! Until the statement first writes, [`Table::sweep`] may drop what no row refers to. It is read again if it is needed.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hash;
use std::sync::{Arc, Weak};

use foldhash::{HashMap, HashSet};
use undb_graph_model::{
    Direction, Edge, EdgeId, Fields, Graph, Name, Properties, Step, Vertex, VertexId, fields_bytes,
    id_heap_bytes, labels_bytes,
};

use super::charge::released_after;
use super::row::{self, ELEMENT_BYTES};
use crate::expr::{Flow, Halt, Need};
use crate::plan::{widen, widen_by};
use crate::{Error, Kind, Result, Value};

/// The counters of an `Arc`, and an entry of `Table::tracked`.
const TRACKING_BYTES: usize = 32;

pub trait Element: Clone {
    type Id: Clone + Ord + Hash;

    fn id(&self) -> &Self::Id;
    fn fields(&mut self) -> &mut Fields;
    /// Takes the labels of another copy of this element.
    fn copy_labels(&mut self, _other: &Self) {}
    /// The approximate memory that it points to.
    fn heap_bytes(&self) -> usize;
}

#[derive(Default)]
pub struct Elements {
    pub vertices: Table<Vertex>,
    pub edges: Table<Edge>,
}

pub struct Table<T: Element> {
    known: HashMap<T::Id, Known<T>>,
    /// The elements that were read, with the bytes that are charged for each until nothing refers to it.
    tracked: Vec<(Weak<T>, usize)>,
}

pub struct Known<T> {
    pub element: Arc<T>,
    /// Of these it is known which it has. The names are sorted.
    pub properties: Properties,
    /// Only a statement that does not write reads named properties without the labels.
    has_labels: bool,
    pub state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum State {
    There,
    /// An edge may lead to a vertex that is not there. It then has neither labels nor properties.
    Missing,
    /// By this statement.
    Deleted,
}

/// What is to be read. All of `some` are read with the same properties, to make one call of it.
pub struct Wanted<T: Element> {
    pub whole: HashSet<T::Id>,
    pub some: HashSet<T::Id>,
    properties: Properties,
    needs_labels: bool,
}

impl Element for Vertex {
    type Id = VertexId;

    fn id(&self) -> &VertexId {
        &self.id
    }

    fn fields(&mut self) -> &mut Fields {
        &mut self.properties
    }

    fn copy_labels(&mut self, other: &Self) {
        self.labels.clone_from(&other.labels);
    }

    fn heap_bytes(&self) -> usize {
        id_heap_bytes(&self.id) + labels_bytes(&self.labels) + fields_bytes(&self.properties)
    }
}

impl Element for Edge {
    type Id = EdgeId;

    fn id(&self) -> &EdgeId {
        &self.id
    }

    fn fields(&mut self) -> &mut Fields {
        &mut self.properties
    }

    fn heap_bytes(&self) -> usize {
        id_heap_bytes(&self.id.from).max(id_heap_bytes(&self.id.to)) + fields_bytes(&self.properties)
    }
}

fn names_bytes(properties: &Properties) -> usize {
    if let Properties::Named(names) = properties { size_of_val(&names[..]) } else { 0 }
}

fn tracked_bytes<T: Element>(element: &T) -> usize {
    TRACKING_BYTES + size_of::<T>() + element.heap_bytes()
}

pub fn deleted() -> Error {
    let text =
        "the node or relationship was deleted by this statement: read what you need before deleting it";
    Error::new(Kind::EntityNotFound, "DeletedEntityAccess", text)
}

pub fn missing(id: &VertexId) -> Error {
    let text = format!(
        "the node {} does not exist, although a relationship refers to it: import the node first, or \
         DETACH DELETE it",
        Value::from_id(id)
    );
    Error::new(Kind::EntityNotFound, "MissingNode", text)
}

impl<T> Known<T> {
    pub fn has(&self, name: &Name) -> bool {
        match &self.properties {
            Properties::None => false,
            Properties::Named(names) => names.binary_search(name).is_ok(),
            Properties::All => true,
        }
    }

    fn covers(&self, properties: &Properties) -> bool {
        match properties {
            _ if self.state != State::There => true,
            Properties::None => self.has_labels,
            Properties::Named(names) => names.iter().all(|name| self.has(name)),
            Properties::All => self.properties == Properties::All,
        }
    }
}

impl<T: Element> Default for Table<T> {
    fn default() -> Self {
        Table { known: HashMap::default(), tracked: Vec::new() }
    }
}

impl<T: Element> Table<T> {
    pub fn get(&self, id: &T::Id) -> Option<&Known<T>> {
        self.known.get(id)
    }

    pub fn get_mut(&mut self, id: &T::Id) -> Option<&mut Known<T>> {
        self.known.get_mut(id)
    }

    pub fn is(&self, id: &T::Id, state: State) -> bool {
        self.get(id).is_some_and(|known| known.state == state)
    }

    /// For an expression. What is lacking is noted.
    pub fn need(&self, id: &T::Id, need: Need, wanted: &mut Wanted<T>) -> Flow<Arc<T>> {
        match (self.get(id), need) {
            (Some(known), _) if known.state == State::Deleted => return Err(deleted().into()),
            (Some(known), Need::Labels) if known.has_labels => return Ok(known.element.clone()),
            (Some(known), Need::Property(name)) if known.has(name) => return Ok(known.element.clone()),
            (Some(known), _) if known.covers(&Properties::All) => return Ok(known.element.clone()),
            (_, Need::Labels) => wanted.add(id, &Properties::None),
            (_, Need::Property(name)) => {
                wanted.some.insert(id.clone());
                widen_by(&mut wanted.properties, name);
            }
            (_, Need::All) => wanted.add(id, &Properties::All),
        }
        Err(Halt::Waiting)
    }

    pub fn want(&self, id: &T::Id, properties: &Properties, wanted: &mut Wanted<T>) {
        if !self.get(id).is_some_and(|known| known.covers(properties)) {
            wanted.add(id, properties);
        }
    }

    /// It was just read with these properties, or made. Gives the bytes that this takes.
    pub fn learn(&mut self, element: &Arc<T>, properties: &Properties) -> usize {
        self.learn_part(element, properties, true)
    }

    fn learn_part(&mut self, element: &Arc<T>, properties: &Properties, has_labels: bool) -> usize {
        let names = names_bytes(properties);
        let Some(known) = self.known.get_mut(element.id()) else {
            let (element, properties) = (element.clone(), properties.clone());
            self.known
                .insert(element.id().clone(), Known { element, properties, has_labels, state: State::There });
            return ELEMENT_BYTES + names;
        };
        if has_labels && !known.has_labels {
            Arc::make_mut(&mut known.element).copy_labels(element);
            known.has_labels = true;
        } else if known.covers(properties) {
            return 0;
        }
        Arc::make_mut(&mut known.element).fields().append(T::clone(element).fields());
        widen(&mut known.properties, properties);
        let bytes = tracked_bytes(&*known.element);
        self.tracked.push((Arc::downgrade(&known.element), bytes));
        names + bytes
    }

    /// Adds the element's memory to `bytes`, which the caller charges. A sweep releases it.
    pub fn track(&mut self, element: T, bytes: &mut usize) -> Arc<T> {
        let (own, element) = (tracked_bytes(&element), Arc::new(element));
        self.tracked.push((Arc::downgrade(&element), own));
        *bytes += own;
        element
    }

    /// Drops the elements that nothing else refers to, and returns the bytes that were charged for them.
    pub fn sweep(&mut self) -> usize {
        let unused = self.known.extract_if(|_, known| Arc::strong_count(&known.element) == 1);
        let entries: usize = unused.map(|(_, known)| ELEMENT_BYTES + names_bytes(&known.properties)).sum();
        let dropped = self.tracked.extract_if(.., |(element, _)| element.strong_count() == 0);
        entries + dropped.map(|(_, bytes)| bytes).sum::<usize>()
    }

    /// Whether it was in another state before.
    pub fn mark(&mut self, element: &Arc<T>, state: State) -> bool {
        let new = || Known {
            element: element.clone(),
            properties: Properties::None,
            has_labels: true,
            state: State::There,
        };
        std::mem::replace(&mut self.known.entry(element.id().clone()).or_insert_with(new).state, state)
            != state
    }
}

impl<T: Element> Default for Wanted<T> {
    fn default() -> Self {
        Wanted {
            whole: HashSet::default(),
            some: HashSet::default(),
            properties: Properties::None,
            needs_labels: false,
        }
    }
}

impl<T: Element> Wanted<T> {
    pub fn add(&mut self, id: &T::Id, properties: &Properties) {
        if *properties == Properties::All {
            self.whole.insert(id.clone());
        } else {
            self.some.insert(id.clone());
            widen(&mut self.properties, properties);
            self.needs_labels |= *properties == Properties::None;
        }
    }

    pub fn len(&self) -> usize {
        self.whole.len() + self.some.len()
    }

    /// The IDs of each call are sorted.
    pub fn calls(self) -> impl Iterator<Item = (Vec<T::Id>, Properties)> {
        let some = self.some.difference(&self.whole).cloned().collect::<Vec<_>>();
        let mut calls = [(some, self.properties), (self.whole.into_iter().collect(), Properties::All)];
        calls.iter_mut().for_each(|(ids, _)| ids.sort_unstable());
        calls.into_iter().filter(|(ids, _)| !ids.is_empty())
    }
}

impl Elements {
    /// Returns a vertex for a row, which has only its ID. Its memory is added to `bytes`, as by [`Table::track`].
    pub fn bare_vertex(&mut self, id: VertexId, bytes: &mut usize) -> Value {
        let vertex = Vertex { id, labels: Default::default(), properties: Default::default() };
        Value::Vertex(self.vertices.track(vertex, bytes))
    }

    pub async fn load_vertices(
        &mut self,
        wanted: Wanted<Vertex>,
        writes: bool,
        graph: &dyn Graph,
    ) -> Result<()> {
        let needs_labels = wanted.needs_labels || writes;
        for (ids, properties) in wanted.calls() {
            let has_labels = needs_labels || properties == Properties::All;
            let read = match has_labels {
                true => graph.vertices(&ids, &properties),
                false => graph.unlabeled_vertices(&ids, &properties),
            };
            let found = released_after(graph, read).await?;
            graph.charge(self.learn_vertices(ids, found, &properties, has_labels))?;
        }
        Ok(())
    }

    /// Notes the answer of [`Graph::vertices`], and returns the bytes that the caller must charge for it.
    pub fn learn_vertices(
        &mut self,
        ids: Vec<VertexId>,
        found: Vec<Option<Vertex>>,
        properties: &Properties,
        has_labels: bool,
    ) -> usize {
        self.vertices.known.reserve(ids.len());
        let (mut found, mut bytes) = (found.into_iter(), 0);
        for id in ids {
            let entry_bytes = match found.next().flatten() {
                Some(vertex) => {
                    // A vertex that is already known is merged into its entry, which tracks the result.
                    let vertex = match self.vertices.get(&id) {
                        Some(_) => Arc::new(vertex),
                        None => self.vertices.track(vertex, &mut bytes),
                    };
                    self.vertices.learn_part(&vertex, properties, has_labels)
                }
                None => usize::from(self.vertices.mark(&row::vertex(id), State::Missing)) * ELEMENT_BYTES,
            };
            bytes += entry_bytes;
        }
        bytes
    }

    /// An edge is found only among all of its type at its vertex: hence a plan reads properties along with a hop.
    pub async fn load_edges(&mut self, wanted: Wanted<Edge>, graph: &dyn Graph) -> Result<()> {
        for (ids, properties) in wanted.calls() {
            let mut from: Vec<VertexId> = ids.iter().map(|id| id.from.clone()).collect();
            from.dedup();
            let types =
                ids.iter().map(|id| id.edge_type.clone()).collect::<BTreeSet<_>>().into_iter().collect();
            let step = Step { direction: Direction::Out, types, properties, ..Step::default() };
            let read = released_after(graph, graph.edges(&from, &step)).await?.into_iter().flatten();
            let mut found: BTreeMap<EdgeId, Fields> = read
                .filter(|edge| ids.binary_search(&edge.id).is_ok())
                .map(|it| (it.id, it.properties))
                .collect();
            let mut bytes = 0;
            for id in ids {
                let properties = found.remove(&id).unwrap_or_default();
                let edge = self.edges.track(Edge { id, properties }, &mut bytes);
                bytes += self.edges.learn(&edge, &step.properties);
            }
            graph.charge(bytes)?;
        }
        Ok(())
    }
}
