//! What an expression gives.
//!
//! **Invariants.** A clone shares. A list or a map knows its depth and its weight, and neither passes its bound: so
//! whatever walks a value (comparing, writing, dropping it) needs little stack and ends, although sharing lets sixty
//! steps of `reduce` describe 2^60 items.

mod id;
mod order;
mod temporal;
mod text;

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use undb_graph_model::{Edge, Fields, Name, Vertex, VertexId};
use undb_rows::Value as Property;
use undb_temporal::{Kind as TemporalKind, Temporal};

pub use self::id::{edge_element_id, edge_number, vertex_element_id, vertex_of_element_id};
use crate::error::{Error, Kind, Result};

const DEPTH_MAX: u8 = 64;
const WEIGHT_MAX: usize = 512 << 20;

/// What a value takes as an item of a list, beside what it points to.
pub const VALUE_BYTES: usize = size_of::<Value>();
const LIST_BYTES: usize = 2 * VALUE_BYTES;
/// The smallest tree has room for eleven entries.
pub const MAP_BYTES: usize = 12 * VALUE_BYTES;

/// `==`, `Ord` and `Hash` are those of `DISTINCT` and `ORDER BY`; the operator `=` is [`Value::equals`].
#[derive(Clone, Debug, Default)]
pub enum Value {
    #[default]
    Null,
    Bool(bool),
    Int(i64),
    Float(f64),
    Text(Arc<str>),
    Bytes(Bytes),
    Temporal(Arc<Temporal>),
    List(List),
    Map(Map),
    Vertex(Arc<Vertex>),
    Edge(Arc<Edge>),
    Path(Arc<Path>),
}

#[derive(Clone, Debug)]
pub struct List(Arc<(Vec<Value>, Measures)>);

#[derive(Clone, Debug)]
pub struct Map(Arc<(BTreeMap<Name, Value>, Measures)>);

/// It has one vertex more than edges. An edge may point either way.
#[derive(Clone, Debug, PartialEq)]
pub struct Path {
    pub vertices: Vec<Arc<Vertex>>,
    pub edges: Vec<Arc<Edge>>,
}

#[derive(Clone, Copy, Debug)]
struct Measures {
    weight: usize,
    depth: u8,
    has_elements: bool,
}

impl Value {
    pub fn list(items: Vec<Value>) -> Result<Value> {
        let measures = Measures::around(LIST_BYTES, items.iter().map(|item| (0, item)))?;
        Ok(Value::List(List(Arc::new((items, measures)))))
    }

    pub fn map(entries: BTreeMap<Name, Value>) -> Result<Value> {
        let measures =
            Measures::around(MAP_BYTES, entries.iter().map(|(key, value)| (VALUE_BYTES + key.len(), value)))?;
        Ok(Value::Map(Map(Arc::new((entries, measures)))))
    }

    /// About its bytes if it shared nothing, which is what it takes once it is sent.
    pub fn weight(&self) -> usize {
        let vertex = |vertex: &Arc<Vertex>| {
            let labels: usize = vertex.labels.iter().map(|label| label.len()).sum();
            VALUE_BYTES + id_weight(&vertex.id) + labels + fields_weight(&vertex.properties)
        };
        let edge = |edge: &Arc<Edge>| {
            let id = id_weight(&edge.id.from) + edge.id.edge_type.len() + id_weight(&edge.id.to);
            VALUE_BYTES + id + fields_weight(&edge.properties)
        };
        match self {
            Value::Null | Value::Bool(_) | Value::Int(_) | Value::Float(_) => VALUE_BYTES,
            Value::Text(text) => VALUE_BYTES + text.len(),
            Value::Bytes(bytes) => VALUE_BYTES + bytes.len(),
            Value::Temporal(_) => VALUE_BYTES + size_of::<Temporal>(),
            Value::List(list) => list.0.1.weight,
            Value::Map(map) => map.0.1.weight,
            Value::Vertex(it) => vertex(it),
            Value::Edge(it) => edge(it),
            Value::Path(path) => path.vertices.iter().map(vertex).chain(path.edges.iter().map(edge)).sum(),
        }
    }

    /// Whether a vertex, an edge or a path is anywhere in it.
    pub fn has_elements(&self) -> bool {
        let is_element = matches!(self, Value::Vertex(_) | Value::Edge(_) | Value::Path(_));
        is_element || self.measures().is_some_and(|measures| measures.has_elements)
    }

    pub fn is_null(&self) -> bool {
        matches!(self, Value::Null)
    }

    /// `None`: unknown.
    pub fn truth(&self) -> Result<Option<bool>> {
        match self {
            Value::Null => Ok(None),
            Value::Bool(truth) => Ok(Some(*truth)),
            other => Err(Error::wrong_type(format!(
                "a condition must be a boolean, not {}; compare it with something",
                other.type_name()
            ))),
        }
    }

    pub(crate) fn number(&self) -> Option<f64> {
        match self {
            Value::Int(number) => Some(*number as f64),
            Value::Float(number) => Some(*number),
            _ => None,
        }
    }

    /// What `toString` makes of it.
    pub(crate) fn as_text(&self) -> Option<Arc<str>> {
        match self {
            Value::Text(text) => Some(text.clone()),
            Value::Bool(_) | Value::Int(_) | Value::Float(_) => Some(self.to_string().into()),
            Value::Temporal(temporal) => Some(temporal.to_string().into()),
            _ => None,
        }
    }

    /// For messages, with its article.
    pub fn type_name(&self) -> &'static str {
        let Value::Temporal(temporal) = self else { return crate::expr::Type::of(self).name() };
        match temporal.kind() {
            TemporalKind::DateTime => "a datetime",
            TemporalKind::LocalDateTime => "a local datetime",
            TemporalKind::Date => "a date",
            TemporalKind::Time => "a time",
            TemporalKind::LocalTime => "a local time",
            TemporalKind::Duration => "a duration",
        }
    }

    pub fn from_property(property: &Property) -> Result<Value> {
        Ok(match property {
            Property::Null => Value::Null,
            Property::Bool(truth) => Value::Bool(*truth),
            Property::Int(number) => Value::Int(*number),
            Property::Float(number) => Value::Float(*number),
            Property::Text(text) => Value::Text(text.clone()),
            Property::Bytes(bytes) => Value::Bytes(bytes.clone()),
            Property::Temporal(bytes) => Value::temporal(Temporal::decode(bytes)?),
            Property::List(items) => {
                Value::list(items.iter().map(Value::from_property).collect::<Result<_>>()?)?
            }
        })
    }

    /// Null, which removes a property, stays null.
    pub fn to_property(&self) -> Result<Property> {
        let plain = |value: &Value| match value {
            Value::Bool(truth) => Ok(Property::Bool(*truth)),
            Value::Int(number) => Ok(Property::Int(*number)),
            Value::Float(number) => Ok(Property::Float(*number)),
            Value::Text(text) => Ok(Property::Text(text.clone())),
            Value::Bytes(bytes) => Ok(Property::Bytes(bytes.clone())),
            Value::Temporal(temporal) => Ok(Property::Temporal(temporal.encode().into())),
            other => {
                let (name, within) = (other.type_name(), matches!(self, Value::List(_)));
                let text = format!(
                    "a property cannot be {}{name}; store a boolean, a number, a string, bytes, a temporal value, \
                     or a list of those",
                    if within { "a list with " } else { "" }
                );
                Err(Error::new(Kind::Type, "InvalidPropertyType", text))
            }
        };
        match self {
            Value::Null => Ok(Property::Null),
            Value::List(items) => items.iter().map(plain).collect::<Result<_>>().map(Property::List),
            other => plain(other),
        }
    }

    pub fn from_id(id: &VertexId) -> Value {
        match id {
            VertexId::Int(number) => Value::Int(*number),
            VertexId::Text(text) => Value::Text(text.clone()),
        }
    }

    /// The id that is `=` to it.
    pub fn to_id(&self) -> Option<VertexId> {
        match self {
            Value::Int(number) => Some(VertexId::Int(*number)),
            Value::Float(number) => order::whole(*number).map(VertexId::Int),
            Value::Text(text) => Some(VertexId::Text(text.clone())),
            _ => None,
        }
    }

    fn measures(&self) -> Option<&Measures> {
        match self {
            Value::List(list) => Some(&list.0.1),
            Value::Map(map) => Some(&map.0.1),
            _ => None,
        }
    }
}

impl Measures {
    /// Each value comes with the weight of its key.
    fn around<'a>(empty: usize, values: impl Iterator<Item = (usize, &'a Value)>) -> Result<Measures> {
        let mut whole = Measures { weight: empty, depth: 1, has_elements: false };
        for (key, value) in values {
            whole.weight += key + value.weight();
            whole.depth = whole.depth.max(value.measures().map_or(0, |measures| measures.depth) + 1);
            whole.has_elements |= value.has_elements();
            check_weight(whole.weight)?;
        }
        if whole.depth > DEPTH_MAX {
            let text = format!("lists and maps nest at most {DEPTH_MAX} deep; make the value flatter");
            return Err(Error::new(Kind::Argument, "ValueTooLarge", text));
        }
        Ok(whole)
    }
}

pub fn check_weight(weight: usize) -> Result<()> {
    if weight <= WEIGHT_MAX {
        return Ok(());
    }
    let text = format!("a value can take at most {} MiB; return its parts as rows", WEIGHT_MAX >> 20);
    Err(Error::new(Kind::Argument, "ValueTooLarge", text))
}

fn id_weight(id: &VertexId) -> usize {
    if let VertexId::Text(text) = id { text.len() } else { 8 }
}

fn fields_weight(fields: &Fields) -> usize {
    fields.iter().map(|(name, property)| name.len() + property_weight(property)).sum()
}

fn property_weight(property: &Property) -> usize {
    match property {
        Property::Text(text) => VALUE_BYTES + text.len(),
        Property::Bytes(bytes) => VALUE_BYTES + bytes.len(),
        Property::Temporal(bytes) => VALUE_BYTES + bytes.len(),
        Property::List(items) => VALUE_BYTES + items.iter().map(property_weight).sum::<usize>(),
        _ => VALUE_BYTES,
    }
}

impl Deref for List {
    type Target = [Value];

    fn deref(&self) -> &[Value] {
        &self.0.0
    }
}

impl Deref for Map {
    type Target = BTreeMap<Name, Value>;

    fn deref(&self) -> &Self::Target {
        &self.0.0
    }
}

impl From<bool> for Value {
    fn from(truth: bool) -> Self {
        Value::Bool(truth)
    }
}

impl From<i64> for Value {
    fn from(number: i64) -> Self {
        Value::Int(number)
    }
}

impl From<f64> for Value {
    fn from(number: f64) -> Self {
        Value::Float(number)
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Value::Text(text.into())
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Value::Text(text.into())
    }
}

impl<T: Into<Value>> From<Option<T>> for Value {
    fn from(known: Option<T>) -> Self {
        known.map_or(Value::Null, Into::into)
    }
}
