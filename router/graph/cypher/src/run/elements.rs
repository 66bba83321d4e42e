//! What one statement knows of vertices and edges. Rows hold only ids that count; labels and properties are here, so
//! each is read once, and a write shows in every row.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::Hash;
use std::sync::Arc;

use undb_graph_model::{Direction, Edge, EdgeId, Fields, Graph, Name, Properties, Step, Vertex, VertexId};

use super::row::{self, ELEMENT_BYTES};
use crate::expr::{Flow, Halt, Need};
use crate::plan::widen;
use crate::{Error, Kind, Result, Value};

pub trait Element: Clone {
    type Id: Clone + Ord + Hash;

    fn id(&self) -> &Self::Id;
    fn fields(&mut self) -> &mut Fields;
}

#[derive(Default)]
pub struct Elements {
    pub vertices: Table<Vertex>,
    pub edges: Table<Edge>,
}

pub struct Table<T: Element>(HashMap<T::Id, Known<T>>);

pub struct Known<T> {
    pub element: Arc<T>,
    /// Of these it is known which it has. The names are sorted.
    pub properties: Properties,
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
    pub whole: BTreeSet<T::Id>,
    pub some: BTreeSet<T::Id>,
    properties: Properties,
}

impl Element for Vertex {
    type Id = VertexId;

    fn id(&self) -> &VertexId {
        &self.id
    }

    fn fields(&mut self) -> &mut Fields {
        &mut self.properties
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
            Properties::None => true,
            Properties::Named(names) => names.iter().all(|name| self.has(name)),
            Properties::All => self.properties == Properties::All,
        }
    }
}

impl<T: Element> Default for Table<T> {
    fn default() -> Self {
        Table(HashMap::new())
    }
}

impl<T: Element> Table<T> {
    pub fn get(&self, id: &T::Id) -> Option<&Known<T>> {
        self.0.get(id)
    }

    pub fn get_mut(&mut self, id: &T::Id) -> Option<&mut Known<T>> {
        self.0.get_mut(id)
    }

    pub fn is(&self, id: &T::Id, state: State) -> bool {
        self.get(id).is_some_and(|known| known.state == state)
    }

    /// For an expression. What is lacking is noted.
    pub fn need(&self, id: &T::Id, need: Need, wanted: &mut Wanted<T>) -> Flow<Arc<T>> {
        match (self.get(id), need) {
            (Some(known), _) if known.state == State::Deleted => return Err(deleted().into()),
            (Some(known), Need::Labels) => return Ok(known.element.clone()),
            (Some(known), Need::Property(name)) if known.has(name) => return Ok(known.element.clone()),
            (Some(known), _) if known.covers(&Properties::All) => return Ok(known.element.clone()),
            (_, Need::Labels) => wanted.add(id, &Properties::None),
            (_, Need::Property(name)) => wanted.add(id, &Properties::Named(vec![name.clone()])),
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
        let names = if let Properties::Named(names) = properties { size_of_val(&names[..]) } else { 0 };
        let Some(known) = self.0.get_mut(element.id()) else {
            let known =
                Known { element: element.clone(), properties: properties.clone(), state: State::There };
            self.0.insert(element.id().clone(), known);
            return ELEMENT_BYTES + names;
        };
        if known.covers(properties) {
            return 0;
        }
        Arc::make_mut(&mut known.element).fields().append(T::clone(element).fields());
        widen(&mut known.properties, properties);
        names
    }

    /// Whether it was in another state before.
    pub fn mark(&mut self, element: &Arc<T>, state: State) -> bool {
        let new = || Known { element: element.clone(), properties: Properties::None, state: State::There };
        std::mem::replace(&mut self.0.entry(element.id().clone()).or_insert_with(new).state, state) != state
    }
}

impl<T: Element> Default for Wanted<T> {
    fn default() -> Self {
        Wanted { whole: BTreeSet::new(), some: BTreeSet::new(), properties: Properties::None }
    }
}

impl<T: Element> Wanted<T> {
    pub fn add(&mut self, id: &T::Id, properties: &Properties) {
        if *properties == Properties::All {
            self.whole.insert(id.clone());
        } else {
            self.some.insert(id.clone());
            widen(&mut self.properties, properties);
        }
    }

    pub fn len(&self) -> usize {
        self.whole.len() + self.some.len()
    }

    fn calls(self) -> impl Iterator<Item = (Vec<T::Id>, Properties)> {
        let some = self.some.difference(&self.whole).cloned().collect::<Vec<_>>();
        let calls = [(some, self.properties), (self.whole.into_iter().collect(), Properties::All)];
        calls.into_iter().filter(|(ids, _)| !ids.is_empty())
    }
}

impl Elements {
    pub async fn load_vertices(&mut self, wanted: Wanted<Vertex>, graph: &dyn Graph) -> Result<()> {
        for (ids, properties) in wanted.calls() {
            let (mut found, mut bytes) = (graph.vertices(&ids, &properties).await?.into_iter(), 0);
            for id in ids {
                bytes += match found.next().flatten() {
                    Some(vertex) => self.vertices.learn(&Arc::new(vertex), &properties),
                    None => usize::from(self.vertices.mark(&row::vertex(id), State::Missing)) * ELEMENT_BYTES,
                };
            }
            graph.charge(bytes)?;
        }
        Ok(())
    }

    /// An edge is found only among all of its type at its vertex: hence a plan reads properties along with a hop.
    pub async fn load_edges(&mut self, wanted: Wanted<Edge>, graph: &dyn Graph) -> Result<()> {
        for (ids, properties) in wanted.calls() {
            let mut from: Vec<VertexId> = ids.iter().map(|id| id.from.clone()).collect();
            from.dedup();
            let types =
                ids.iter().map(|id| id.edge_type.clone()).collect::<BTreeSet<_>>().into_iter().collect();
            let step = Step { direction: Direction::Out, types, properties, ..Step::default() };
            let read = graph.edges(&from, &step).await?.into_iter().flatten();
            let mut found: BTreeMap<EdgeId, Fields> = read
                .filter(|edge| ids.binary_search(&edge.id).is_ok())
                .map(|it| (it.id, it.properties))
                .collect();
            graph.charge(ids.len() * 2 * ELEMENT_BYTES)?;
            for id in ids {
                let properties = found.remove(&id).unwrap_or_default();
                self.edges.learn(&Arc::new(Edge { id, properties }), &step.properties);
            }
        }
        Ok(())
    }
}
